//! Describes the metadata records of ACLs, credentials, quotas and tokens for the change history. Salts, keys and HMACs
//! are never included.

use odradek_client::relay::status::shortened;
use odradek_common::Uuid;
use odradek_common::security::{AclBinding, PatternKind, QuotaKey, ResourceKind, ScramMechanism};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::proto::{ClientQuotaRecord, DelegationTokenRecord};
use odradek_metadata::{Image, quota_entity};
use odradek_proto::admin::{Change, ChangeKind};

use super::describe::{TEXT_BYTES_MAX, change};

/// Describes a security or quota record. Returns `None` for a record of another kind.
pub(super) fn of_record(record: &Kind, before: &Image, after: &Image) -> Option<Change> {
    let id = |bytes: &[u8]| bytes.try_into().ok().map(Uuid);
    let mechanism = |code: i32| ScramMechanism::from_code(code.try_into().ok()?);
    Some(match record {
        Kind::Acl(record) => of_acl(ChangeKind::AclCreated, "created", after.acl(id(&record.id)?)?),
        Kind::RemoveAcl(record) => of_acl(ChangeKind::AclDeleted, "deleted", before.acl(id(&record.id)?)?),
        Kind::ScramCredential(record) => {
            let mechanism = mechanism(record.mechanism)?;
            let verb = if before.scram_credential(&record.name, mechanism).is_some() { "replaced" } else { "created" };
            of_credential(verb, &record.name, mechanism)
        }
        Kind::RemoveScramCredential(record) => of_credential("deleted", &record.name, mechanism(record.mechanism)?),
        Kind::DelegationToken(record) => of_token_record(record, before),
        Kind::RemoveDelegationToken(record) => {
            of_token("removed", &record.token_id, &before.delegation_token(&record.token_id)?.owner)
        }
        Kind::ClientQuota(record) => of_quota(record, before)?,
        _ => return None,
    })
}

fn short(text: &str) -> String {
    shortened(text, TEXT_BYTES_MAX)
}

fn of_acl(kind: ChangeKind, verb: &str, acl: &AclBinding) -> Change {
    let AclBinding { resource_kind, pattern, operation, permission, .. } = acl;
    let [name, principal, host] = [&acl.resource_name, &acl.principal, &acl.host].map(|text| short(text));
    let summary =
        format!("{verb} ACL: {permission} {principal} {operation} on {resource_kind} {name} ({pattern}) from {host}");
    let end = if *pattern == PatternKind::Prefixed { "*" } else { "" };
    let resource = format!("{}/{name}{end}", resource_kind.to_string().to_lowercase().replace('_', "-"));
    let mut subjects = vec![of_principal(&principal)];
    subjects.extend((*resource_kind != ResourceKind::Cluster).then_some(resource));
    Change { subjects, ..change(kind, "acls".to_owned(), summary) }
}

/// Returns a principal in the form of `Change::subjects`.
fn of_principal(principal: &str) -> String {
    principal.strip_prefix("User:").map_or_else(|| format!("principal/{principal}"), |user| format!("user/{user}"))
}

fn of_credential(verb: &str, user: &str, mechanism: ScramMechanism) -> Change {
    let summary = format!("{verb} the {} credential of user {}", mechanism.name(), short(user));
    change(ChangeKind::CredentialChanged, format!("user/{user}"), summary)
}

fn of_token_record(record: &DelegationTokenRecord, before: &Image) -> Change {
    let verb = match before.delegation_token(&record.token_id) {
        None => "created",
        Some(former) if former.expires_at.0 <= record.expiry_timestamp_ms => "renewed",
        Some(_) => "shortened",
    };
    of_token(verb, &record.token_id, &record.owner)
}

fn of_token(verb: &str, id: &str, owner: &str) -> Change {
    let summary = format!("{verb} delegation token {} of {}", short(id), short(owner));
    Change {
        subjects: vec![of_principal(&short(owner))],
        ..change(ChangeKind::TokenChanged, format!("token/{id}"), summary)
    }
}

fn of_quota(record: &ClientQuotaRecord, before: &Image) -> Option<Change> {
    let entity = quota_entity::of_record(record)?;
    let key = QuotaKey::from_name(&record.key)?;
    let parts = quota_entity::parts(&entity).map(|(kind, name)| match name {
        Some(name) => format!("{kind} {}", short(name)),
        None => format!("the default {kind}"),
    });
    let holder = Vec::from_iter(parts).join(" with ");
    let [old_value, new_value] =
        [before.quota(&entity, key), record.value].map(|value| value.map(|value| value.to_string()));
    let was = old_value.as_ref().map(|old| format!(" (was {old})")).unwrap_or_default();
    let summary = match &new_value {
        Some(new) => format!("set {}={new} for {holder}{was}", key.name()),
        None => format!("unset {} for {holder}{was}", key.name()),
    };
    let config = record.key.clone();
    let subjects =
        quota_entity::parts(&entity).filter_map(|(kind, name)| Some(format!("{kind}/{}", short(name?)))).collect();
    Some(Change {
        config,
        old_value,
        new_value,
        subjects,
        ..change(ChangeKind::QuotaChanged, "quotas".to_owned(), summary)
    })
}

#[cfg(test)]
mod tests {
    use odradek_common::security::{QuotaEntity, QuotaName};
    use odradek_metadata::proto::{self, Record};
    use odradek_metadata::quota_record;

    use super::*;

    #[test]
    fn a_summary_depends_on_the_former_state() {
        let credential = || {
            let name = "alice".to_owned();
            let stored_key = b"secret".to_vec();
            Kind::ScramCredential(proto::ScramCredentialRecord { name, mechanism: 1, stored_key, ..Default::default() })
        };
        let token = |expiry_timestamp_ms| {
            let token_id = "id".to_owned();
            let owner = "User:bob".to_owned();
            Kind::DelegationToken(DelegationTokenRecord { token_id, owner, expiry_timestamp_ms, ..Default::default() })
        };
        let quota = |value| quota_record(&QuotaEntity::User(QuotaName::Default), QuotaKey::RequestPercentage, value);
        let acl = proto::AclRecord {
            id: vec![1; 16],
            resource_type: 2,
            resource_name: "ord".to_owned(),
            pattern_type: 4,
            principal: "User:bob".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 2,
        };
        let steps = [
            (Kind::Acl(acl), "acls: created ACL: DENY User:bob READ on TOPIC ord (PREFIXED) from *"),
            (
                Kind::RemoveAcl(proto::RemoveAclRecord { id: vec![1; 16] }),
                "acls: deleted ACL: DENY User:bob READ on TOPIC ord (PREFIXED) from *",
            ),
            (credential(), "user/alice: created the SCRAM-SHA-256 credential of user alice"),
            (credential(), "user/alice: replaced the SCRAM-SHA-256 credential of user alice"),
            (token(5), "token/id: created delegation token id of User:bob"),
            (token(9), "token/id: renewed delegation token id of User:bob"),
            (token(7), "token/id: shortened delegation token id of User:bob"),
            (
                Kind::RemoveDelegationToken(proto::RemoveDelegationTokenRecord { token_id: "id".to_owned() }),
                "token/id: removed delegation token id of User:bob",
            ),
            (quota(Some(12.5)), "quotas: set request_percentage=12.5 for the default user"),
            (quota(None), "quotas: unset request_percentage for the default user (was 12.5)"),
        ];
        let mut image = Image::new();
        for (kind, expected) in steps {
            let before = image.clone();
            image.replay(&Record { kind: Some(kind.clone()) }, 0).expect("valid");
            let change = of_record(&kind, &before, &image).expect(expected);
            assert_eq!(format!("{}: {}", change.resource, change.summary), expected);
        }
    }
}
