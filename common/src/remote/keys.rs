//! The layout of object keys under the prefix of `odradek.remote.url`.
//!
//! An incarnation is the random ID under which a cluster has claimed the store. IDs are written in hexadecimal, because
//! a store in a local directory may have case-insensitive names.
//!
//! ```text
//! owners/INCARNATION                                        a cluster's claim on the store
//! INCARNATION/TOPIC_ID/PARTITION/GENERATION-EPOCH-RANDOM.segment | .manifest | .page
//! INCARNATION/backups/SEQUENCE-METADATA_OFFSET-RANDOM.backup
//! INCARNATION/inherited/INCARNATION                         the first cluster has taken over the second's objects
//! probes/RANDOM/NAME                                        a temporary object of `odradek doctor`
//! ```

use std::fmt;

use super::RemoteObjectId;
use crate::{LeaderEpoch, PartitionIndex, TopicId, TopicIdPartition, Uuid};

/// The key prefix of the claim objects, which mark the store as belonging to a cluster.
pub const OWNERS: &str = "owners/";

pub fn owner_key(incarnation: Uuid) -> String {
    format!("{OWNERS}{}", hex(incarnation))
}

/// The inverse of [`owner_key`].
pub fn owner_incarnation(key: &str) -> Option<Uuid> {
    key.strip_prefix(OWNERS).and_then(uuid)
}

/// Returns the content of the claim object, which marks the store as belonging to `cluster_id`.
pub fn owner_text(cluster_id: &str) -> String {
    format!("version=1\ncluster.id={cluster_id}\n")
}

pub fn incarnation_prefix(incarnation: Uuid) -> String {
    format!("{}/", hex(incarnation))
}

pub fn topic_prefix(incarnation: Uuid, topic: TopicId) -> String {
    format!("{}{}/", incarnation_prefix(incarnation), hex(topic))
}

pub fn partition_prefix(incarnation: Uuid, partition: TopicIdPartition) -> String {
    format!("{}{}/", topic_prefix(incarnation, partition.topic_id), partition.partition.0)
}

/// Returns the key prefix that lists the former clusters whose objects the cluster `heir` has taken over.
pub fn inherited_prefix(heir: Uuid) -> String {
    format!("{}inherited/", incarnation_prefix(heir))
}

pub fn inherited_key(heir: Uuid, former: Uuid) -> String {
    format!("{}{}", inherited_prefix(heir), hex(former))
}

/// The inverse of [`inherited_key`].
pub fn inherited_incarnation(heir: Uuid, key: &str) -> Option<Uuid> {
    key.strip_prefix(&inherited_prefix(heir)).and_then(uuid)
}

pub fn backups_prefix(incarnation: Uuid) -> String {
    format!("{}backups/", incarnation_prefix(incarnation))
}

/// Formats an ID as 32 hexadecimal digits, as used in object keys.
pub fn hex(id: Uuid) -> String {
    format!("{:032x}", u128::from_be_bytes(id.0))
}

/// The inverse of [`hex`].
pub fn uuid(digits: &str) -> Option<Uuid> {
    u128::from_str_radix(digits, 16).ok().map(|id| Uuid(id.to_be_bytes())).filter(|id| hex(*id) == digits)
}

/// The object key of a cluster backup. A cluster's newer backups sort after its older ones, even if a recovery has
/// rolled back its metadata.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupKey {
    pub incarnation: Uuid,
    pub sequence: u32,
    pub metadata_offset: i64,
    pub random: u64,
}

/// The current position of a cluster's metadata, against which its backups are compared to detect a rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupHorizon {
    /// The highest backup sequence number reserved in the metadata, or 0 if there is none. A number is reserved
    /// before its backup is written.
    pub sequence: u32,
    pub metadata_offset: i64,
}

impl BackupKey {
    /// Returns true if this backup is newer than the metadata at `horizon`, which means that the cluster has been
    /// rolled back.
    pub fn is_beyond(&self, horizon: BackupHorizon) -> bool {
        self.metadata_offset > horizon.metadata_offset || (horizon.sequence > 0 && self.sequence > horizon.sequence)
    }

    /// Parses a backup's key, or returns `None` if no broker would write such a key.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(['/', '-', '.']);
        let key = Self {
            incarnation: uuid(parts.next()?)?,
            sequence: parts.nth(1)?.parse().ok()?,
            metadata_offset: parts.next()?.parse().ok()?,
            random: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        Some(key).filter(|key| key.to_string() == text)
    }
}

impl fmt::Display for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { incarnation, sequence, metadata_offset, random } = self;
        write!(f, "{}{sequence:010}-{metadata_offset}-{random:016x}.backup", backups_prefix(*incarnation))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ObjectKind {
    Segment,
    Manifest,
    Page,
}

impl ObjectKind {
    fn suffix(self) -> &'static str {
        match self {
            Self::Segment => "segment",
            Self::Manifest => "manifest",
            Self::Page => "page",
        }
    }

    pub fn of_suffix(suffix: &str) -> Option<Self> {
        [Self::Segment, Self::Manifest, Self::Page].into_iter().find(|kind| kind.suffix() == suffix)
    }

    /// Returns the file name of the object `id`, which is the last component of its key.
    pub fn name(self, id: RemoteObjectId) -> String {
        format!("{:010}-{}-{:016x}.{}", id.generation, id.leader_epoch.0, id.random, self.suffix())
    }

    pub fn key(self, partition: TopicIdPartition, id: RemoteObjectId) -> ObjectKey {
        ObjectKey { partition, id, kind: self }
    }
}

/// The key of a partition's segment, manifest or manifest page in the object store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ObjectKey {
    pub partition: TopicIdPartition,
    pub id: RemoteObjectId,
    pub kind: ObjectKind,
}

impl ObjectKey {
    /// Parses the key of a segment, manifest or manifest page. Returns `None` for any other key, including those of
    /// claims and backups.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(['/', '-', '.']);
        let incarnation = uuid(parts.next()?)?;
        let topic_id = uuid(parts.next()?)?;
        let partition = PartitionIndex(parts.next()?.parse().ok()?);
        let generation = parts.next()?.parse().ok()?;
        let leader_epoch = LeaderEpoch(parts.next()?.parse().ok()?);
        let random = u64::from_str_radix(parts.next()?, 16).ok()?;
        let kind = ObjectKind::of_suffix(parts.next()?)?;
        let id = RemoteObjectId { incarnation, generation, leader_epoch, random };
        Some(kind.key(TopicIdPartition { topic_id, partition }, id)).filter(|key| key.to_string() == text)
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", partition_prefix(self.id.incarnation, self.partition), self.kind.name(self.id))
    }
}
