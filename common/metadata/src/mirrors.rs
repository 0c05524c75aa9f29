//! Mirrors, which replicate topics from another cluster, and the state of their topics.
//!
//! The state of a mirrored topic is part of its [`Topic`]. It is therefore deleted and restored with the topic, and a
//! promotion outlives its mirror. `replay` applies the metadata records, `records` builds them, and `patterns` matches
//! names.

mod patterns;
mod records;
mod replay;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use odradek_common::config::HostPort;
use odradek_common::security::{QuotaEntity, QuotaKey};
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};
pub use odradek_proto::metadata::{MirrorStop, MirrorStopKind};

pub use self::patterns::{NamePatterns, is_pattern, matches_pattern};
pub use self::records::{MirrorEntry, producer_id_floor_record};
use crate::{AclId, Configs, Image, Topic};

/// The unique ID of a mirror. A mirror that is recreated under the same name gets a new one.
pub type MirrorId = Uuid;

/// One source cluster, and what is copied from it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Mirror {
    pub id: MirrorId,
    pub name: Arc<str>,
    pub source_addresses: Vec<HostPort>,
    /// The ID of the source cluster, which never changes.
    pub source_cluster_id: Arc<str>,
    pub source_settings: PackedSettings,
    pub topics: NamePatterns,
    pub excluded_topics: NamePatterns,
    /// The groups whose offsets and configs are copied.
    pub groups: NamePatterns,
    /// The configs that follow the source, by group. An operator may have changed them since.
    pub group_configs: BTreeMap<Arc<str>, Configs>,
    /// True if an operator lets the mirror copy from a source with an authorizer while this cluster has none.
    pub allows_unprotected: bool,
    pub copies_acls: bool,
    pub copies_quotas: bool,
    /// The replication throttle, or 0 for no limit.
    pub throttle_bytes_per_second: u64,
    pub is_paused: bool,
    /// True if the whole mirror was promoted, and no longer copies anything.
    pub is_promoted: bool,
    pub stop: Option<MirrorStop>,
    pub created_at: Timestamp,
    /// The local ACLs, quotas and deleted topics that the mirror tracks. Only [`MirrorEntry`] records change them.
    pub entries: MirrorEntries,
}

/// The local ACLs, quotas and deleted topics that a mirror keeps track of.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct MirrorEntries {
    /// The ACLs that the mirror has created or adopted. An operator may have removed them since.
    pub acls: OrdSet<AclId>,
    /// The quotas that the mirror has set or adopted. An operator may have changed them since.
    pub quotas: OrdMap<(QuotaEntity, QuotaKey), f64>,
    /// The mirror's topics that an operator has deleted here. The mirror does not create one again until an operator
    /// lists it by name.
    pub deleted_topics: OrdSet<Arc<str>>,
}

impl Mirror {
    /// Whether it is neither paused, nor stopped, nor promoted.
    pub fn is_running(&self) -> bool {
        !self.is_paused && !self.is_promoted && self.stop.is_none()
    }

    /// Returns true if the mirror's patterns select this source topic. A topic that starts with `__` must be listed by
    /// its full name, because brokers keep their own state in such topics.
    pub fn selects_topic(&self, name: &str) -> bool {
        let is_wanted = if name.starts_with("__") { self.topics.has_name(name) } else { self.topics.matches(name) };
        is_wanted && !Topic::is_internal_name(name) && !self.excluded_topics.matches(name)
    }
}

/// The client settings for a source, with its passwords and keys. `Debug` omits them.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct PackedSettings(Arc<[u8]>);

impl PackedSettings {
    pub fn new(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for PackedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// The mirroring state of a topic that a mirror writes or has written. The topic has the same name at the source.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MirroredTopic {
    /// Invariant: the mirror exists, unless the topic is promoted or deleted.
    pub mirror_id: MirrorId,
    /// The topic's ID at the source, or `None` if the source has no topic IDs.
    pub source_topic_id: Option<TopicId>,
    pub state: MirroredState,
    /// When the mirror created or adopted the topic.
    pub since: Timestamp,
    /// When the mirror created the topic, or was last permitted to discard all its records. `None` if neither has
    /// happened, as for an adopted topic.
    pub emptied_at: Option<Timestamp>,
    pub former_retention: Option<FormerDeleteRetention>,
    /// True if compaction has at some time been enabled for the topic in this cluster, but not at the source.
    pub is_compacted_alone: bool,
    /// The configs that the mirror has set or adopted. An operator may have changed them since.
    pub copied_configs: Configs,
    /// The partitions that have an offset gap or a permitted truncation. Others are omitted.
    pub partitions: BTreeMap<PartitionIndex, MirroredPartition>,
}

/// The lowest `delete.retention.ms` that a mirrored topic had before it was last raised, and the time of that raise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FormerDeleteRetention {
    pub ms: i64,
    pub until: Timestamp,
}

impl FormerDeleteRetention {
    /// Returns the value to remember when the retention is raised from `ms`. An `earlier` raise is dropped once it is
    /// older than `ms`, because any copy that it affects is then too old under `ms` as well.
    pub fn after_raise(earlier: Option<Self>, ms: i64, now: Timestamp) -> Self {
        let recent = earlier.filter(|earlier| earlier.until.0.saturating_add(ms) > now.0);
        Self { ms: recent.map_or(ms, |earlier| earlier.ms.min(ms)), until: now }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum MirroredState {
    #[default]
    Mirroring,
    /// Nothing is fetched until an operator resumes the mirror.
    Stopped(MirrorStop),
    /// The topic is writable.
    Promoted(TopicPromotion),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicPromotion {
    pub is_failover: bool,
    pub at: Timestamp,
    /// Every batch with a lower leader epoch was written before the promotion.
    pub leader_epoch: LeaderEpoch,
    /// Each partition's end offset at the promotion, by index. A negative or missing value means unknown.
    pub ends: Vec<Offset>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MirroredPartition {
    /// The offsets that the source deleted before they were copied, ascending. Only the latest gaps are kept.
    pub gaps: Vec<Range<Offset>>,
    pub permitted_truncation: Option<PermittedTruncation>,
}

/// An operator's permission to truncate a mirrored partition, discarding records that the source does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PermittedTruncation {
    /// No record below this offset may be discarded.
    pub from: Offset,
    /// No batch with a higher leader epoch may be discarded.
    pub epoch_max: LeaderEpoch,
}

impl PermittedTruncation {
    /// Permits discarding the whole log, so that the partition is copied again. The new records have the same epochs as
    /// the discarded ones, so a replica that missed the truncation would never notice it. The leader therefore copies
    /// nothing until all replicas are empty and this permission has been withdrawn.
    pub const WHOLE: Self = Self { from: Offset::ZERO, epoch_max: LeaderEpoch(i32::MAX) };
}

impl MirroredTopic {
    /// Returns true if some partition still has to discard all its records before being copied again.
    pub fn is_emptying(&self) -> bool {
        self.partitions.values().any(|partition| partition.permitted_truncation == Some(PermittedTruncation::WHOLE))
    }

    pub fn stop(&self) -> Option<&MirrorStop> {
        match &self.state {
            MirroredState::Stopped(stop) => Some(stop),
            _ => None,
        }
    }

    pub fn gaps(&self, partition: PartitionIndex) -> &[Range<Offset>] {
        self.partitions.get(&partition).map_or(&[], |partition| &partition.gaps)
    }

    pub fn permitted_truncation(&self, partition: PartitionIndex) -> Option<PermittedTruncation> {
        self.partitions.get(&partition)?.permitted_truncation
    }
}

impl Topic {
    /// Returns the mirroring state if only a mirror may write the topic, even if that mirror is paused or stopped.
    /// Returns `None` for ordinary and promoted topics.
    pub fn mirrored(&self) -> Option<&Arc<MirroredTopic>> {
        self.mirror.as_ref().filter(|_| self.promotion().is_none())
    }

    pub fn promotion(&self) -> Option<&TopicPromotion> {
        match &self.mirror.as_ref()?.state {
            MirroredState::Promoted(promotion) => Some(promotion),
            _ => None,
        }
    }
}

impl Image {
    /// Returns all mirrors, ordered by ID.
    pub fn mirrors(&self) -> impl Iterator<Item = &Arc<Mirror>> {
        self.mirrors.values()
    }

    pub fn has_mirrors(&self) -> bool {
        !self.mirrors.is_empty()
    }

    pub fn mirror(&self, id: MirrorId) -> Option<&Arc<Mirror>> {
        self.mirrors.get(&id)
    }

    pub fn mirror_by_name(&self, name: &str) -> Option<&Arc<Mirror>> {
        self.mirrors().find(|mirror| *mirror.name == *name)
    }

    /// The topics of a mirror in every state, ordered by name. This visits all topics.
    pub fn topics_of_mirror(&self, id: MirrorId) -> impl Iterator<Item = (&Arc<Topic>, &Arc<MirroredTopic>)> {
        let mirrored = self.topics_by_name().filter_map(|topic| Some((topic, topic.mirror.as_ref()?)));
        mirrored.filter(move |(_, mirrored)| mirrored.mirror_id == id)
    }

    /// Returns the topic's mirror if the topic's leaders should be fetching from the source now.
    pub fn running_mirror_of(&self, topic: &Topic) -> Option<&Arc<Mirror>> {
        let mirrored = topic.mirror.as_ref().filter(|mirrored| mirrored.state == MirroredState::Mirroring)?;
        self.mirror(mirrored.mirror_id).filter(|mirror| mirror.is_running())
    }

    /// Returns the lowest producer ID that may still be given to a producer, because a mirror's source may use the
    /// lower ones. 0 if there has never been a mirror.
    pub fn producer_id_floor(&self) -> i64 {
        self.producer_id_floor
    }
}
