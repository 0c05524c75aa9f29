//! The contents of a backup, and how they are assembled from a running cluster.
//!
//! The entries are serialised into the backup file as they are, so changing a field changes the format, which
//! docs/guide/backups.md describes.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use odradek_common::security::{AclBinding, QuotaEntity, QuotaKey};
use odradek_metadata::quota_entity;
use odradek_proto::admin::{self as proto, ConfigResourceType};
use serde::{Deserialize, Serialize};

use super::BackupPart;
use super::logs::LogEntry;
use crate::access::messages;
use crate::error::ClientError;
use crate::relay::groups::backup::TopicOffsets;
use crate::text::counted;

#[derive(Default, Clone)]
pub struct ClusterContents {
    pub header: BackupHeader,
    /// The topics, sorted by name.
    pub topics: Vec<TopicEntry>,
    pub configs: Vec<ConfigEntry>,
    pub users: Vec<UserEntry>,
    pub acls: Vec<AclEntry>,
    pub quotas: Vec<QuotaEntry>,
    /// The committed offsets, sorted by group and topic. Invariant: each belongs to a partition in `topics`.
    pub offsets: Vec<OffsetsEntry>,
}

#[derive(Serialize, Deserialize, Default, Clone)]
pub struct BackupHeader {
    pub cluster_id: String,
    /// When the backup was taken, in RFC 3339 format.
    pub created: String,
    pub metadata_offset: i64,
    /// The parts that were excluded from this backup.
    pub without: Vec<BackupPart>,
    /// Identifies the metadata log, also among clusters with the same ID. Empty if it is unknown, and in the object
    /// store.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub origin: String,
    /// The time until the cluster writes its next backup. Set only for backups in the object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// The incarnation (object store ID) from which this cluster was restored. This and all following fields are set
    /// only for backups in the object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ancestor: Option<String>,
    /// The broker's defaults for topic configs, which apply where a topic sets no value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_defaults: BTreeMap<String, String>,
    /// The time at which the safe offsets (see [`OffsetEntry::safe_offset`]) were read, or `None` if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub safe_at: Option<String>,
    /// The names of the cluster's mirrors. Like its delegation tokens, they are noted here because the backup does not
    /// include them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub delegation_tokens: usize,
}

/// Returns true if these topic configs enable tiered storage.
pub fn enables_tiering(configs: &BTreeMap<String, String>) -> bool {
    configs.get("remote.storage.enable").is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

#[derive(Serialize, Deserialize, Clone)]
pub struct TopicEntry {
    pub name: String,
    pub id: String,
    /// The replica assignment of each partition, with the preferred leader first.
    pub replicas: Vec<Vec<i32>>,
    /// True if nobody chose the replication factor, so that it follows the number of brokers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_factor_default: bool,
    pub configs: BTreeMap<String, String>,
    /// The state of each partition's log. Present only in backups in the object store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<LogEntry>,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct ConfigEntry {
    pub owner: ConfigEntryOwner,
    /// The broker ID, or the name of the group or client metrics subscription. Empty for the default of all brokers.
    pub owner_name: String,
    pub name: String,
    /// The config value, or `None` for a secret that was excluded from the backup.
    pub value: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "kebab-case")]
pub enum ConfigEntryOwner {
    Broker,
    Group,
    ClientMetrics,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct UserEntry {
    pub name: String,
    pub mechanism: String,
    pub iterations: u32,
    /// The SCRAM keys, or `None` if secrets were excluded from the backup.
    pub keys: Option<UserKeys>,
}

/// A user's SCRAM salt and keys, encoded in base64.
#[derive(Serialize, Deserialize, Clone, PartialEq)]
pub struct UserKeys {
    pub salt: String,
    pub stored_key: String,
    pub server_key: String,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclEntry {
    pub permission: String,
    pub principal: String,
    pub host: String,
    pub operation: String,
    pub resource_type: String,
    pub pattern: String,
    pub resource_name: String,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct QuotaEntry {
    /// The entity's names by entity type. `None` stands for the default entity of that type.
    pub entity: BTreeMap<String, Option<String>>,
    pub key: String,
    /// The limit, stored as a string because JSON parsers round large numbers.
    pub value: String,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct OffsetsEntry {
    pub group: String,
    /// True if the group is a share group, whose start offsets these are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_share: bool,
    pub topic: String,
    pub topic_id: String,
    pub partitions: Vec<OffsetEntry>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Default)]
pub struct OffsetEntry {
    pub partition: i32,
    pub offset: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// The offset as of the header's `safe_at` (0 if there was none), from which the group skips no input after a
    /// restore. Set only for backups in the object store, and only if the group has advanced since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub safe_offset: Option<i64>,
    /// The half-open offset ranges after `offset` that a share group has already finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finished: Vec<(i64, i64)>,
    /// The ranges that a share group had finished as of `safe_offset`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub safe_finished: Vec<(i64, i64)>,
}

impl OffsetEntry {
    /// Returns this entry rewound to [`Self::safe_offset`], or unchanged if that is not set.
    pub fn safe(&self) -> Self {
        let Some(offset) = self.safe_offset else { return self.clone() };
        Self { offset, finished: self.safe_finished.clone(), ..self.clone() }
    }

    /// Returns true if the group has finished a record in this entry that it has not finished in `other`.
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        let is_within = |(start, end): &(i64, i64)| {
            let next = other.finished.partition_point(|(_, other_end)| other_end < end);
            *end <= other.offset
                || other.finished.get(next).is_some_and(|(first, _)| *first <= other.offset.max(*start))
        };
        self.offset > other.offset || !self.finished.iter().all(is_within)
    }
}

/// The number of items of each kind in a backup, as commands report them.
#[derive(Serialize, Default, PartialEq)]
pub struct ContentCounts {
    pub topics: usize,
    pub partitions: usize,
    pub configs: usize,
    pub users: usize,
    pub acls: usize,
    pub quotas: usize,
    pub groups: usize,
    pub offsets: usize,
}

impl ClusterContents {
    pub fn add(&mut self, part: proto::ExportMetadataResponse) -> Result<(), ClientError> {
        self.header.cluster_id.push_str(&part.cluster_id);
        self.header.origin.push_str(&part.origin);
        self.header.metadata_offset = part.metadata_offset;

        for proto::ExportedTopic { name, topic_id: id, assignments, configs, is_factor_default, .. } in part.topics {
            let replicas = assignments.into_iter().map(|one| one.brokers);
            match self.topics.last_mut().filter(|last| last.id == id) {
                Some(last) => last.replicas.extend(replicas),
                None => self.topics.push(TopicEntry {
                    name,
                    id,
                    replicas: replicas.collect(),
                    is_factor_default,
                    configs,
                    logs: Vec::new(),
                }),
            }
        }

        for proto::ExportedConfig { resource, name, value, sensitive: secret } in part.configs {
            let resource = resource.unwrap_or_default();
            let owner = ConfigEntryOwner::ALL.into_iter().find(|owner| owner.resource_type() == resource.r#type());
            let owner =
                owner.ok_or_else(|| ClientError::failed("the cluster has configs of a newer kind; upgrade odradek"))?;
            self.configs.push(ConfigEntry { owner, owner_name: resource.name().to_owned(), name, value, secret });
        }

        self.users.extend(part.credentials.into_iter().map(|one| {
            let [salt, stored_key, server_key] =
                [one.salt, one.stored_key, one.server_key].map(|key| BASE64.encode(key));
            let keys = (!stored_key.is_empty()).then_some(UserKeys { salt, stored_key, server_key });
            UserEntry { name: one.user, mechanism: one.mechanism, iterations: one.iterations, keys }
        }));

        self.acls.extend(part.acls.into_iter().map(|acl| {
            let proto::ExportedAcl { resource_type, resource_name, pattern, principal, host, operation, permission } =
                acl;
            AclEntry { permission, principal, host, operation, resource_type, pattern, resource_name }
        }));
        self.quotas.extend(part.quotas.into_iter().map(|quota| {
            let entity = quota.entity.into_iter().map(|part| (part.r#type, part.name)).collect();
            QuotaEntry { entity, key: quota.key, value: quota.value.to_string() }
        }));
        Ok(())
    }

    pub fn add_offsets(&mut self, offsets: Vec<TopicOffsets>) {
        let topics: BTreeMap<&str, &TopicEntry> = self.topics.iter().map(|topic| (topic.id.as_str(), topic)).collect();
        for TopicOffsets { group, is_share, topic_id, partitions, finished, .. } in offsets {
            let Some(topic) = topics.get(topic_id.to_string().as_str()) else { continue };
            let partitions = partitions.into_iter().filter(|(partition, _)| topic.has_partition(*partition));
            let partitions: Vec<_> = partitions
                .map(|(partition, (offset, metadata))| {
                    let finished = finished.get(&partition).into_iter().flatten().map(|range| (range.start, range.end));
                    OffsetEntry { partition, offset, metadata, finished: finished.collect(), ..Default::default() }
                })
                .collect();
            if !partitions.is_empty() {
                self.offsets.push(OffsetsEntry {
                    group,
                    is_share,
                    topic: topic.name.clone(),
                    topic_id: topic.id.clone(),
                    partitions,
                });
            }
        }
        self.offsets.sort_by(|a, b| (&a.group, &a.topic).cmp(&(&b.group, &b.topic)));
    }

    /// Removes `parts` from the backup, and records that in the header. Excluding the placement keeps the replica
    /// lists, because they also give the replication factor.
    pub fn leave_out(&mut self, parts: &[BackupPart]) {
        for part in parts {
            match part {
                BackupPart::Placement => {}
                BackupPart::Configs => self.configs.clear(),
                BackupPart::Users => self.users.clear(),
                BackupPart::Acls => self.acls.clear(),
                BackupPart::Quotas => self.quotas.clear(),
                BackupPart::Offsets => self.offsets.clear(),
                BackupPart::Secrets => {
                    self.users.iter_mut().for_each(|user| user.keys = None);
                    self.configs.iter_mut().filter(|config| config.secret).for_each(|config| config.value = None);
                }
            }
        }
        self.header.without.extend(parts);
        self.header.without.sort();
        self.header.without.dedup();
    }

    pub fn has_secrets(&self) -> bool {
        self.users.iter().any(|user| user.keys.is_some())
            || self.configs.iter().any(|one| one.secret && one.value.is_some())
    }

    pub fn counts(&self) -> ContentCounts {
        ContentCounts {
            topics: self.topics.len(),
            partitions: self.topics.iter().map(|topic| topic.replicas.len()).sum(),
            configs: self.configs.len(),
            users: self.users.chunk_by(|a, b| a.name == b.name).count(),
            acls: self.acls.len(),
            quotas: self.quotas.len(),
            groups: self.offsets.chunk_by(|a, b| a.group == b.group).count(),
            offsets: self.offsets.iter().map(|entry| entry.partitions.len()).sum(),
        }
    }
}

impl TopicEntry {
    pub fn has_partition(&self, partition: i32) -> bool {
        usize::try_from(partition).is_ok_and(|index| index < self.replicas.len())
    }
}

impl ConfigEntryOwner {
    const ALL: [Self; 3] = [Self::Broker, Self::Group, Self::ClientMetrics];

    pub fn resource_type(self) -> ConfigResourceType {
        match self {
            Self::Broker => ConfigResourceType::Broker,
            Self::Group => ConfigResourceType::Group,
            Self::ClientMetrics => ConfigResourceType::ClientMetrics,
        }
    }
}

impl ConfigEntry {
    /// Formats the config's resource as `odradek config` names it, such as `broker/1`.
    pub fn owner_text(&self) -> String {
        match self.owner {
            ConfigEntryOwner::Broker if self.owner_name.is_empty() => "brokers".to_owned(),
            ConfigEntryOwner::Broker => format!("broker/{}", self.owner_name),
            ConfigEntryOwner::Group => format!("group/{}", self.owner_name),
            ConfigEntryOwner::ClientMetrics => format!("client-metrics/{}", self.owner_name),
        }
    }
}

impl UserEntry {
    /// Returns the credential as an admin API message, or `None` if it has no keys or they are not valid base64.
    pub fn credential(&self) -> Option<proto::ExportedCredential> {
        let keys = self.keys.as_ref()?;
        Some(proto::ExportedCredential {
            user: self.name.clone(),
            mechanism: self.mechanism.clone(),
            iterations: self.iterations,
            salt: BASE64.decode(&keys.salt).ok()?,
            stored_key: BASE64.decode(&keys.stored_key).ok()?,
            server_key: BASE64.decode(&keys.server_key).ok()?,
        })
    }
}

impl AclEntry {
    /// Converts the entry to an ACL. Returns `None` if it has an unknown resource type, pattern type, operation or
    /// permission.
    pub fn binding(&self) -> Option<AclBinding> {
        let Self { permission, principal, host, operation, resource_type, pattern, resource_name } = self.clone();
        let message =
            proto::ExportedAcl { resource_type, resource_name, pattern, principal, host, operation, permission };
        messages::acl(&message)
    }
}

impl QuotaEntry {
    /// Parses the entry as a quota. Returns `None` for an unknown entity or key, or a value that is not a number.
    pub fn quota(&self) -> Option<(QuotaEntity, QuotaKey, f64)> {
        let parts = self.entity.iter().map(|(kind, name)| (kind.as_str(), name.as_deref()));
        Some((quota_entity::of_parts(parts)?, QuotaKey::from_name(&self.key)?, self.value.parse().ok()?))
    }
}

/// Formats the counts as in `2 topics (9 partitions), 1 user, 6 offsets of 2 groups`.
impl std::fmt::Display for ContentCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut items = vec![format!("{} ({})", counted(self.topics, "topic"), counted(self.partitions, "partition"))];
        let others = [(self.configs, "config"), (self.users, "user"), (self.acls, "ACL"), (self.quotas, "quota")];
        items.extend(others.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)));
        if self.offsets > 0 {
            items.push(format!("{} of {}", counted(self.offsets, "offset"), counted(self.groups, "group")));
        }
        f.write_str(&items.join(", "))
    }
}
