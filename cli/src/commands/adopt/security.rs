//! Migrates the ACLs, SCRAM credentials, delegation tokens and quotas in Kafka's metadata.
//!
//! Only their final state is translated, not each record. `--without-security` therefore works whatever they contain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use odradek_common::security::{QuotaEntity, QuotaKey, QuotaName};
use odradek_launch::container::scram_credential;
use odradek_metadata::acls::{host_address, host_text};
use odradek_metadata::features::{ACL_RANGE_LEVEL, METADATA_VERSION};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::{Image, quota_entity, quota_record};
use odradek_wire::{self as wire, MetadataFrame, Str, TypedRecord, Uuid};

use super::kafka_metadata::KafkaRecordError;

pub type EntityParts = BTreeMap<Str, Option<Str>>;

/// The ACLs, SCRAM credentials, delegation tokens and quotas that result from replaying Kafka's metadata records.
#[derive(Debug, Default)]
pub struct KafkaSecurity {
    acls: BTreeMap<Uuid, proto::AclRecord>,
    credentials: BTreeMap<(Str, i8), proto::ScramCredentialRecord>,
    tokens: BTreeMap<Str, proto::DelegationTokenRecord>,
    quotas: BTreeMap<(EntityParts, Str), f64>,
}

impl KafkaSecurity {
    /// Replays one of Kafka's records about an ACL, a SCRAM credential, a delegation token or a quota.
    ///
    /// # Errors
    ///
    /// Fails if the record is corrupt or has any other type.
    pub fn replay(&mut self, frame: MetadataFrame) -> Result<(), KafkaRecordError> {
        match frame.kind {
            wire::AccessControlEntryRecord::RECORD_TYPE => {
                let record: wire::AccessControlEntryRecord = frame.decode()?;
                self.acls.insert(record.id, acl(&record));
            }
            wire::RemoveAccessControlEntryRecord::RECORD_TYPE => {
                self.acls.remove(&frame.decode::<wire::RemoveAccessControlEntryRecord>()?.id);
            }
            wire::UserScramCredentialRecord::RECORD_TYPE => {
                let record: wire::UserScramCredentialRecord = frame.decode()?;
                self.credentials.insert((record.name.detached(), record.mechanism), scram_credential(&record));
            }
            wire::RemoveUserScramCredentialRecord::RECORD_TYPE => {
                let record: wire::RemoveUserScramCredentialRecord = frame.decode()?;
                self.credentials.remove(&(record.name, record.mechanism));
            }
            wire::DelegationTokenRecord::RECORD_TYPE => {
                let record: wire::DelegationTokenRecord = frame.decode()?;
                self.tokens.insert(record.token_id.detached(), token(&record));
            }
            wire::RemoveDelegationTokenRecord::RECORD_TYPE => {
                self.tokens.remove(&frame.decode::<wire::RemoveDelegationTokenRecord>()?.token_id);
            }
            wire::ClientQuotaRecord::RECORD_TYPE => {
                let record: wire::ClientQuotaRecord = frame.decode()?;
                let key =
                    (record.entity.into_iter().map(|part| (part.entity_type, part.entity_name)).collect(), record.key);
                if record.remove {
                    self.quotas.remove(&key);
                } else {
                    self.quotas.insert(key, record.value);
                };
            }
            other => return Err(KafkaRecordError::UnknownType(other)),
        }
        Ok(())
    }

    /// Returns the numbers of ACLs, credentials, tokens and quotas, omitting the kinds that have none.
    pub fn counts(&self) -> BTreeMap<&'static str, i64> {
        let counts = [
            ("ACLs", self.acls.len()),
            ("SCRAM credentials", self.credentials.len()),
            ("delegation tokens", self.tokens.len()),
            ("client quotas", self.quotas.len()),
        ];
        counts.into_iter().filter(|(_, count)| *count > 0).map(|(kind, count)| (kind, count as i64)).collect()
    }

    /// Adds all ACLs, credentials, tokens and quotas to `image`.
    ///
    /// # Errors
    ///
    /// Fails if an entry has a type that this version does not know.
    pub fn add_to(&self, image: &mut Image) -> Result<(), KafkaRecordError> {
        // Kafka may store the same ACL under several IDs, so duplicates are removed.
        let mut seen = BTreeSet::new();
        let acls = self.acls.values().filter(|acl| {
            let codes = [acl.resource_type, acl.pattern_type, acl.operation, acl.permission_type];
            seen.insert((codes, [&acl.resource_name, &acl.principal, &acl.host]))
        });
        let kinds = (acls.cloned().map(Kind::Acl))
            .chain(self.credentials.values().cloned().map(Kind::ScramCredential))
            .chain(self.tokens.values().cloned().map(Kind::DelegationToken));
        let quotas = self.quotas.iter().map(|((parts, key), value)| quota(parts, key, *value));
        for kind in kinds.map(Ok).chain(quotas) {
            let record = proto::Record { kind: Some(kind?) };
            image.replay(&record, image.offset())?;
        }
        Ok(())
    }
}

/// Returns warnings about the migrated ACLs and quotas that behave differently in Odradek than they did in Kafka.
pub fn notes(image: &Image) -> Vec<String> {
    let had_ranges = image.feature_level(METADATA_VERSION) >= ACL_RANGE_LEVEL;
    let ranges = image.acls().filter(|(_, acl)| !had_ranges && acl.host.contains('/')).map(|(_, acl)| {
        format!(
            "the host {:?} in an ACL of {:?} matched no client in this Kafka; here it is a range of addresses",
            acl.host, acl.principal
        )
    });
    let is_respelt = |host: &str| !host.contains('%') && host_address(host).is_some_and(|it| host_text(it) != host);
    let addresses = image.acls().filter(|(_, acl)| is_respelt(&acl.host)).map(|(_, acl)| {
        format!(
            "the host {:?} in an ACL of {:?} matched no client in this Kafka; here it matches",
            acl.host, acl.principal
        )
    });
    let hosts = image.all_quotas().filter_map(|(entity, _)| match entity {
        QuotaEntity::Ip(QuotaName::Named(host)) if host.parse::<IpAddr>().is_err() => {
            Some(format!("the quota of the host {host:?} has no effect here: set it for the host's address"))
        }
        _ => None,
    });
    Vec::from_iter(BTreeSet::from_iter(ranges.chain(addresses).chain(hosts)))
}

fn acl(record: &wire::AccessControlEntryRecord) -> proto::AclRecord {
    proto::AclRecord {
        id: record.id.0.to_vec(),
        resource_type: record.resource_type.into(),
        resource_name: record.resource_name.to_string(),
        pattern_type: record.pattern_type.into(),
        principal: record.principal.to_string(),
        host: record.host.to_string(),
        operation: record.operation.into(),
        permission_type: record.permission_type.into(),
    }
}

fn token(record: &wire::DelegationTokenRecord) -> proto::DelegationTokenRecord {
    proto::DelegationTokenRecord {
        token_id: record.token_id.to_string(),
        owner: record.owner.to_string(),
        requester: record.requester.to_string(),
        renewers: record.renewers.iter().map(ToString::to_string).collect(),
        issue_timestamp_ms: record.issue_timestamp,
        expiry_timestamp_ms: record.expiration_timestamp,
        max_timestamp_ms: record.max_timestamp,
    }
}

fn quota(parts: &EntityParts, key: &Str, value: f64) -> Result<Kind, KafkaRecordError> {
    let entity = quota_entity::of_parts(parts.iter().map(|(kind, name)| (kind.as_str(), name.as_deref())));
    let (entity, key) = entity
        .zip(QuotaKey::from_name(key))
        .ok_or_else(|| KafkaRecordError::UnknownQuota { key: key.clone(), entity: parts.clone() })?;
    // Older versions of Kafka accept infinity and NaN as quotas, which limit nothing. `min` turns both into `f64::MAX`.
    Ok(quota_record(&entity, key, Some(value.min(f64::MAX))))
}

#[cfg(test)]
mod tests {
    use odradek_common::security::ScramMechanism;
    use odradek_wire::client_quota_record::EntityData;

    use super::super::kafka_metadata::tests::framed;
    use super::*;

    fn replay(security: &mut KafkaSecurity, record: &impl TypedRecord) {
        security.replay(MetadataFrame::open(framed(record, 0)).expect("a frame")).expect("understood");
    }

    fn acl(id: u8, host: &str) -> wire::AccessControlEntryRecord {
        wire::AccessControlEntryRecord {
            id: Uuid([id; 16]),
            resource_type: 2,
            resource_name: "orders".into(),
            pattern_type: 3,
            principal: "User:alice".into(),
            host: host.into(),
            operation: 3,
            permission_type: 3,
            ..Default::default()
        }
    }

    fn quota(kind: &str, key: &str, value: f64) -> wire::ClientQuotaRecord {
        let entity =
            vec![EntityData { entity_type: kind.into(), entity_name: Some("gateway".into()), ..Default::default() }];
        wire::ClientQuotaRecord { entity, key: key.into(), value, ..Default::default() }
    }

    fn image(security: &KafkaSecurity) -> Result<Image, KafkaRecordError> {
        let mut image = Image::new();
        security.add_to(&mut image).map(|()| image)
    }

    #[test]
    fn the_final_state_is_taken_over_with_notes() {
        let mut security = KafkaSecurity::default();
        for record in [acl(1, "*"), acl(2, "*"), acl(3, "*"), acl(4, "10.0.0.0/8")] {
            replay(&mut security, &record);
        }
        replay(&mut security, &wire::RemoveAccessControlEntryRecord { id: Uuid([1; 16]), ..Default::default() });
        for iterations in [4096, 8192] {
            let name = "alice".into();
            replay(
                &mut security,
                &wire::UserScramCredentialRecord { name, mechanism: 2, iterations, ..Default::default() },
            );
        }
        replay(&mut security, &quota("ip", "connection_creation_rate", 5.0));
        replay(&mut security, &quota("user", "request_percentage", f64::INFINITY));
        let image = image(&security).expect("known kinds");
        assert_eq!(image.acl_count(), 2);
        assert_eq!(image.scram_credential("alice", ScramMechanism::Sha512).map(|found| found.iterations), Some(8192));
        let user = QuotaEntity::User(QuotaName::Named("gateway".into()));
        assert_eq!(image.quota(&user, QuotaKey::RequestPercentage), Some(f64::MAX));
        let notes = notes(&image);
        assert!(notes.len() == 2 && notes[0].contains("10.0.0.0/8") && notes[1].contains("gateway"), "{notes:?}");
    }

    #[test]
    fn removed_entries_leave_no_record_and_unknown_ones_are_errors() {
        let mut security = KafkaSecurity::default();
        replay(&mut security, &quota("tenant", "request_percentage", 1.0));
        assert!(image(&security).expect_err("an unknown type").to_string().contains("tenant"));
        replay(&mut security, &wire::ClientQuotaRecord { remove: true, ..quota("tenant", "request_percentage", 0.0) });
        assert!(security.counts().is_empty() && image(&security).expect("empty").to_records().count() == 0);
        replay(&mut security, &wire::AccessControlEntryRecord { operation: 99, ..acl(1, "*") });
        assert!(image(&security).expect_err("an unknown operation").to_string().contains("operation 99"));
    }
}
