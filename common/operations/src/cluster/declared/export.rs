//! Exports the topics, ACLs and quotas of a cluster in the format that `files` reads.
//!
//! Applying the export to the same cluster without `--prune` changes nothing. It contains no users and no secret
//! configs.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::access::rights::{self, ResourcePattern};
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::relaying::check;
use odradek_client::text::units::config_text;
use odradek_common::ErrorCode;
use odradek_common::config::topic_definition;
use odradek_common::security::{AclBinding, AclPermission, Operation, PatternKind, QuotaKey, Resource, ResourceKind};
use odradek_metadata::quota_entity;
use serde::Serialize;
use serde_json::Value;

use super::files::{EXACT_NAMES, RESOURCE_KEYS, acl_pattern, acl_principal, quota_name};
use super::state::{self, PresentTopic};
use super::{OptionalPart, is_throttle};
use crate::Client;
use crate::cluster::backup::diff::name_of_acl;
use crate::cluster::quotas::ClusterQuotas;
use crate::cluster::{acls, quotas};

#[derive(Default, Serialize)]
pub struct ExportedFile {
    pub topics: Vec<ExportedEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acls: Vec<ExportedEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<ExportedEntry>,
    /// Notes about items that may be missing, for example because the file format cannot express them.
    #[serde(skip)]
    pub notes: Vec<String>,
}

/// A YAML mapping that preserves the order of its keys.
#[derive(Default)]
pub struct ExportedEntry(Vec<(String, Value)>);

/// Exports the non-internal topics whose configs the caller may describe, and the ACLs and quotas unless `without`
/// excludes them.
pub async fn export(client: &Client, without: &[OptionalPart]) -> Result<ExportedFile, ClientError> {
    let brokers = &mut client.brokers().await?;
    let mut file = ExportedFile::default();
    match state::catch_up(brokers).await {
        Err(error) if error.kind == ErrorKind::Unreachable && brokers.in_doubt => {
            file.notes
                .push("the broker reaches no active controller, so the export may lack the latest changes".into());
        }
        result => result?,
    }

    let mut topics = BTreeMap::new();
    for topic in brokers.metadata_with_factors(None).await?.topics.iter().filter(|topic| !topic.is_internal) {
        let name = topic.name.as_deref().unwrap_or_default();
        check(name, topic.error_code, None)?;
        topics.insert(name.to_owned(), PresentTopic::of(topic));
    }
    state::settle_replicas(brokers, &mut topics).await;

    let names = topics.keys().cloned().collect();
    let refused = state::read_configs(brokers, &mut topics, names, &[]).await?;
    // A topic may have been deleted since it was listed.
    for (name, error) in refused.into_iter().filter(|(_, error)| error.kind != ErrorKind::NotFound) {
        if !error.lacks_permission() || topics.is_empty() {
            return Err(error);
        }
        file.notes.push(format!("topic {name} is left out, because this user may not describe its configs"));
    }

    file.add_topics(&topics);
    if !without.contains(&OptionalPart::Acls) {
        match acls::list(brokers).await {
            Err(error) if error.code == Some(ErrorCode::SecurityDisabled) => {}
            listed => file.add_acls(&listed.map_err(|error| error.with_remedy("`--without acls` leaves them out"))?),
        }
    }
    if !without.contains(&OptionalPart::Quotas) {
        let listed = quotas::list(brokers).await;
        file.add_quotas(&listed.map_err(|error| error.with_remedy("`--without quotas` leaves them out"))?);
    }
    Ok(file)
}

impl ExportedFile {
    pub fn yaml(&self) -> Result<String, ClientError> {
        serde_saphyr::to_string(self).map_err(|error| ClientError::failed(error.to_string()))
    }

    pub(super) fn add_topics(&mut self, topics: &BTreeMap<String, PresentTopic>) {
        for (name, topic) in topics {
            let mut entry = ExportedEntry::default();
            entry.set("name", name.as_str());
            entry.set("partitions", topic.partitions.len());
            // Omit the replication factor if nobody chose it, or if it differs between partitions.
            match topic.partitions.values().find(|one| !topic.is_in_doubt(one)).map(|one| one.replicas as i32) {
                _ if topic.is_factor_default => {}
                Some(factor) if topic.other_factor(factor).is_none() => entry.set("replication-factor", factor),
                Some(_) => {}
                None => {
                    self.notes.push(format!("the replication factor of topic {name} is left out, {}", state::MAY_MOVE))
                }
            }

            let mut configs = serde_json::Map::new();
            for (config, value) in topic.configs.own.iter().filter(|(config, _)| !is_throttle(config)) {
                if topic_definition(config).is_some_and(|definition| definition.check(value).is_ok()) {
                    configs.insert(
                        config.clone(),
                        config_text(config, value).map_or_else(|| unquoted(value), Value::from),
                    );
                } else {
                    self.notes.push(format!("{config} of topic {name} is left out, because Odradek would refuse it"));
                }
            }
            if !configs.is_empty() {
                entry.set("configs", configs);
            }
            self.topics.push(entry);
        }
    }

    /// Adds the ACLs, merging the resources on which a principal has the same operations, permission and host.
    pub(super) fn add_acls(&mut self, acls: &BTreeSet<AclBinding>) {
        let mut operations = BTreeMap::<_, BTreeSet<Operation>>::new();
        for acl in acls {
            if is_expressible(acl) {
                let holder = (&*acl.principal, acl.permission, &*acl.host);
                operations.entry((holder, ResourcePattern::of(acl))).or_default().insert(acl.operation);
            } else {
                self.notes
                    .push(format!("the ACL {} is left out, because `cluster apply` would refuse it", name_of_acl(acl)));
            }
        }

        // Merge the resources that have the same operations. Use the short form `prefix*` wherever it parses back to
        // the same pattern.
        let mut entries = BTreeMap::<_, Vec<(ResourceKind, String)>>::new();
        for ((holder, pattern), operations) in operations {
            let short = if pattern.pattern == PatternKind::Prefixed {
                format!("{}*", pattern.name)
            } else {
                pattern.name.clone()
            };
            let is_short = acl_pattern(pattern.kind, &short, None).as_ref() == Ok(&pattern);
            let (chosen, name) = if is_short { (None, short) } else { (Some(pattern.pattern), pattern.name) };
            entries.entry((holder, operations, chosen)).or_default().push((pattern.kind, name));
        }

        for (((principal, permission, host), operations, chosen), resources) in entries {
            let mut entry = ExportedEntry::default();
            entry.set("principal", principal);
            if acl_principal(principal).is_err() {
                entry.set(EXACT_NAMES, true);
            }
            if permission == AclPermission::Deny {
                entry.set("permission", "deny");
            }
            entry.set("operations", Vec::from_iter(operations.into_iter().map(rights::word)));

            for (key, kind) in RESOURCE_KEYS {
                let names =
                    Vec::from_iter(resources.iter().filter(|(of, _)| *of == kind).map(|(_, name)| name.as_str()));
                if !names.is_empty() {
                    entry.set(key, names);
                }
            }
            if resources.iter().any(|(kind, _)| *kind == ResourceKind::Cluster) {
                entry.set("cluster", true);
            }
            if let Some(chosen) = chosen {
                entry.set("pattern-type", chosen.name().to_lowercase());
            }
            if host != "*" {
                entry.set("hosts", vec![host]);
            }
            self.acls.push(entry);
        }
    }

    pub(super) fn add_quotas(&mut self, quotas: &ClusterQuotas) {
        for entity in BTreeSet::from_iter(quotas.keys().map(|(entity, _)| entity)) {
            let mut entry = ExportedEntry::default();
            let mut is_plain = true;
            for (kind, name) in quota_entity::parts(entity) {
                if let Some(name) = name {
                    is_plain &= !name.is_empty() && quota_name(kind, name).is_ok_and(|read| read == name);
                    entry.set(kind, name);
                } else {
                    entry.set(&format!("default-{kind}"), true);
                }
            }
            if !is_plain {
                entry.set(EXACT_NAMES, true);
            }

            for key in QuotaKey::ALL {
                if let Some(limit) = quotas.get(&(entity.clone(), key)) {
                    entry.set(key.name(), unquoted(&limit.to_string()));
                }
            }
            self.quotas.push(entry);
        }
    }
}

impl ExportedEntry {
    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.0.push((key.to_owned(), value.into()));
    }
}

impl Serialize for ExportedEntry {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}

/// Converts `text` to a number or boolean if that is written identically, and otherwise keeps it as a string.
fn unquoted(text: &str) -> Value {
    let typed = text.parse::<Value>().ok().filter(|value| value.is_number() || value.is_boolean());
    typed.filter(|value| value.to_string().as_str() == text).unwrap_or_else(|| text.into())
}

/// Returns true if the file format can express this ACL. Kafka stores ACLs that `odradek acl grant` rejects, such as
/// WRITE on a group.
fn is_expressible(acl: &AclBinding) -> bool {
    let is_named = match acl.resource_kind {
        ResourceKind::Cluster => ResourcePattern::single(Resource::Cluster).is_of(acl),
        kind => acl_pattern(kind, &acl.resource_name, Some(acl.pattern)).is_ok_and(|read| read.is_of(acl)),
    };
    is_named
        && rights::principal(&acl.principal).is_ok_and(|read| read == *acl.principal)
        && rights::host(&acl.host).is_ok_and(|host| host == *acl.host)
        && rights::has_operation(acl.resource_kind, acl.operation)
}
