//! Compares a backup with a running cluster. Secrets are compared and never returned.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::backup::BackupPart;
use odradek_client::backup::contents::{AclEntry, ClusterContents, TopicEntry};
use odradek_client::error::ClientError;
use odradek_client::text::{self, quote};
use odradek_common::security::{AclBinding, QuotaEntity};
use odradek_metadata::quota_entity;
use serde::Serialize;

use crate::Client;

const HIDDEN: &str = "[hidden]";

/// The kinds of items, in the order of the output.
#[derive(Serialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "lowercase")]
pub enum ItemKind {
    Topic,
    Config,
    User,
    Acl,
    Quota,
    Offsets,
}

/// Identifies an item by kind and name. A compound name quotes its parts, so it is unambiguous.
type ItemKey = (ItemKind, String);
/// The values of an item, keyed by field name and, for per-partition fields, partition index.
type ItemFields = BTreeMap<(String, Option<i32>), FieldValue>;

struct FieldValue {
    text: String,
    is_secret: bool,
}

impl FieldValue {
    /// Returns true unless the values are known to differ. Releases disagree on which configs are secret, so one side
    /// may have omitted a value that the other side has.
    fn matches(&self, other: &Self) -> bool {
        let is_omitted = |value: &Self| value.is_secret && value.text.is_empty();
        self.text == other.text || self.is_secret != other.is_secret && (is_omitted(self) || is_omitted(other))
    }
}

#[derive(Serialize)]
pub struct ItemDifference {
    pub kind: ItemKind,
    pub name: String,
    pub change: ItemChange,
    /// The field that differs, or `None` if the whole item exists only in the file or only in the cluster. Configs and
    /// quotas always name a field.
    pub field: Option<String>,
    pub file: Option<String>,
    pub cluster: Option<String>,
}

#[derive(Serialize, Clone, Copy, PartialEq)]
#[serde(rename_all = "snake_case")]
pub enum ItemChange {
    OnlyInFile,
    OnlyInCluster,
    Changed,
}

impl ItemChange {
    pub(crate) fn between(in_file: bool, in_cluster: bool) -> Self {
        match (in_file, in_cluster) {
            (true, true) => Self::Changed,
            (true, false) => Self::OnlyInFile,
            (false, _) => Self::OnlyInCluster,
        }
    }
}

pub async fn compare(client: &Client, saved: &ClusterContents) -> Result<Vec<ItemDifference>, ClientError> {
    let running = super::read_counterpart(saved, client, &mut client.controllers("cluster diff").await?).await?;
    let has_placement = !saved.header.without.contains(&BackupPart::Placement);
    Ok(differences(items(saved, has_placement), items(&running, has_placement)))
}

fn items(contents: &ClusterContents, has_placement: bool) -> BTreeMap<ItemKey, ItemFields> {
    let mut items = BTreeMap::<ItemKey, ItemFields>::new();
    let mut set = |key: ItemKey, field: (&str, Option<i32>), text: String, is_secret: bool| {
        items.entry(key).or_default().insert((field.0.to_owned(), field.1), FieldValue { text, is_secret });
    };
    for TopicEntry { name, id, replicas, configs, .. } in &contents.topics {
        let mut set = |field, text| set((ItemKind::Topic, name.clone()), field, text, false);
        set(("id", None), id.clone());
        set(("partitions", None), replicas.len().to_string());
        configs.iter().for_each(|(name, value)| set((name, None), value.clone()));
        if has_placement {
            (0..).zip(replicas).for_each(|(index, ids)| set(("replicas of partition", Some(index)), text::ids(ids)))
        } else {
            set(("replication factor", None), replicas.first().map_or(0, Vec::len).to_string())
        }
    }

    for config in &contents.configs {
        let text = config.value.clone().unwrap_or_default();
        set((ItemKind::Config, config.owner_text()), (&config.name, None), text, config.secret);
    }

    for user in &contents.users {
        let key = || (ItemKind::User, format!("{} {}", quote(&user.name), user.mechanism));
        set(key(), ("iterations", None), user.iterations.to_string(), false);
        if let Some(keys) = &user.keys {
            set(key(), ("credential", None), [&*keys.salt, &keys.stored_key, &keys.server_key].join(" "), true);
        }
    }

    for acl in &contents.acls {
        set((ItemKind::Acl, acl_name(acl)), ("", None), String::new(), false);
    }
    for quota in &contents.quotas {
        let value = quota.quota().map_or_else(|| quota.value.clone(), |(.., value)| value.to_string());
        set((ItemKind::Quota, entity_name(&quota.entity)), (&quota.key, None), value, false);
    }

    for entry in &contents.offsets {
        let kind = if entry.is_share { "share group " } else { "" };
        let name = format!("{kind}{} in {}", quote(&entry.group), entry.topic);
        for one in &entry.partitions {
            let text = if one.metadata.is_empty() {
                one.offset.to_string()
            } else {
                format!("{} {}", one.offset, quote(&one.metadata))
            };
            set((ItemKind::Offsets, name.clone()), ("partition", Some(one.partition)), text, false);
        }
    }

    items
}

fn acl_name(
    AclEntry { permission, principal, host, operation, resource_type, pattern, resource_name }: &AclEntry,
) -> String {
    let from = if host == "*" { String::new() } else { format!(" from {}", quote(host)) };
    format!("{permission} {}{from} {operation} on {resource_type} {pattern} {}", quote(principal), quote(resource_name))
}

pub(crate) fn name_of_acl(acl: &AclBinding) -> String {
    acl_name(&AclEntry {
        permission: acl.permission.to_string(),
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: acl.operation.to_string(),
        resource_type: acl.resource_kind.to_string(),
        pattern: acl.pattern.to_string(),
        resource_name: acl.resource_name.to_string(),
    })
}

pub(crate) fn name_of_entity(entity: &QuotaEntity) -> String {
    entity_name(&quota_entity::parts(entity).map(|(kind, name)| (kind.to_owned(), name.map(str::to_owned))).collect())
}

fn entity_name(entity: &BTreeMap<String, Option<String>>) -> String {
    let part = |(kind, name): (&String, &Option<String>)| {
        format!("{kind} {}", name.as_deref().map_or("(default)".to_owned(), quote))
    };
    entity.iter().rev().map(part).collect::<Vec<_>>().join(", ")
}

fn differences(saved: BTreeMap<ItemKey, ItemFields>, running: BTreeMap<ItemKey, ItemFields>) -> Vec<ItemDifference> {
    let mut found = Vec::new();
    let none = ItemFields::new();
    for key @ (kind, name) in saved.keys().chain(running.keys()).collect::<BTreeSet<_>>() {
        let kind = *kind;
        let old = saved.get(key);
        let new = running.get(key);
        // Each config and quota is reported separately, even if its owner appears on only one side.
        if old.is_some() != new.is_some() && !matches!(kind, ItemKind::Config | ItemKind::Quota) {
            let change = ItemChange::between(old.is_some(), new.is_some());
            found.push(ItemDifference { kind, name: name.clone(), change, field: None, file: None, cluster: None });
            continue;
        }

        let old = old.unwrap_or(&none);
        let new = new.unwrap_or(&none);
        for field @ (word, number) in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let old = old.get(field);
            let new = new.get(field);
            let is_same = old.zip(new).is_some_and(|(old, new)| old.matches(new));
            // Skip the replicas of a partition that exists on only one side. The partition count already shows that
            // difference.
            if is_same || kind == ItemKind::Topic && number.is_some() && old.is_some() != new.is_some() {
                continue;
            }

            let is_secret = old.into_iter().chain(new).any(|value| value.is_secret);
            let [file, cluster] =
                [old, new].map(|value| value.map(|value| if is_secret { HIDDEN } else { &value.text }.to_owned()));
            let field = Some(number.map_or_else(|| word.clone(), |number| format!("{word} {number}")));
            found.push(ItemDifference {
                kind,
                name: name.clone(),
                change: ItemChange::between(old.is_some(), new.is_some()),
                field,
                file,
                cluster,
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_that_an_older_backup_took_for_a_secret_is_no_difference() {
        let value = |(text, is_secret): (&str, bool)| FieldValue { text: text.to_owned(), is_secret };
        for (saved, running, expected) in [
            (("500", true), ("500", false), true),
            (("", true), ("500", false), true),
            (("400", true), ("500", false), false),
            (("", true), ("password", true), false),
            (("", false), ("500", false), false),
        ] {
            assert_eq!(value(saved).matches(&value(running)), expected, "{saved:?} {running:?}");
        }
    }
}
