//! Mirrors, which copy topics from another cluster, and the state of their topics.
//!
//! The state of a mirrored topic is a part of its [`Topic`]. So it is deleted and restored with the topic, and a promotion outlives
//! its mirror. `replay` has the effects of the records, `records` builds them, and `patterns` selects names.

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

/// The identity of a mirror. A mirror that is created again under the same name has another one.
pub type MirrorId = Uuid;

/// One source cluster, and what is copied from it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Mirror {
    pub id: MirrorId,
    pub name: Arc<str>,
    pub source_addresses: Vec<HostPort>,
    /// It never changes.
    pub source_cluster_id: Arc<str>,
    pub source_settings: PackedSettings,
    pub topics: NamePatterns,
    pub excluded_topics: NamePatterns,
    /// The groups whose offsets are copied.
    pub groups: NamePatterns,
    pub copies_acls: bool,
    pub copies_quotas: bool,
    /// 0: no limit.
    pub throttle_bytes_per_second: u64,
    pub is_paused: bool,
    /// The mirror was promoted as a whole, and copies nothing any more.
    pub is_promoted: bool,
    pub stop: Option<MirrorStop>,
    pub created_at: Timestamp,
    /// Only a [`MirrorEntry`] changes these.
    pub entries: MirrorEntries,
}

/// What a mirror remembers of this cluster.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct MirrorEntries {
    /// The ACLs that the mirror has created. An operator may have removed them since.
    pub acls: OrdSet<AclId>,
    /// The quotas that the mirror has set. An operator may have changed them since.
    pub quotas: OrdMap<(QuotaEntity, QuotaKey), f64>,
    /// The mirror's topics that an operator has deleted here. The mirror does not create them again.
    pub deleted_topics: OrdSet<Arc<str>>,
}

impl Mirror {
    /// Whether it is neither paused, nor stopped, nor promoted.
    pub fn is_running(&self) -> bool {
        !self.is_paused && !self.is_promoted && self.stop.is_none()
    }

    /// Whether the patterns select a topic of the source. Only its full name selects a topic that starts with `__`, because
    /// brokers keep their own state in such topics.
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

/// The part of a topic that a mirror writes, or has written. The topic has the same name at the source.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MirroredTopic {
    /// Invariant: the mirror exists, unless the topic is promoted or deleted.
    pub mirror_id: MirrorId,
    /// `None`: the source has no topic ids.
    pub source_topic_id: Option<TopicId>,
    pub state: MirroredState,
    /// When this mirror has created the topic, or has taken it over.
    pub since: Timestamp,
    /// No record was copied before this time. `None`: unknown, as after a take-over.
    pub emptied_at: Option<Timestamp>,
    pub former_retention: Option<FormerDeleteRetention>,
    /// At some time, this cluster has compacted the topic and the source has not.
    pub is_compacted_alone: bool,
    /// The configs that the mirror has set. An operator may have changed them since.
    pub copied_configs: Configs,
    /// Only the partitions with a gap or a cut.
    pub partitions: BTreeMap<PartitionIndex, MirroredPartition>,
}

/// The lowest `delete.retention.ms` that a mirrored topic had before its last raise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FormerDeleteRetention {
    pub ms: i64,
    pub until: Timestamp,
}

impl FormerDeleteRetention {
    /// The retention is raised from `ms`. A raise that is older than that concerns only copies that are too old for `ms` too.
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
    /// The ends of the partitions before the promotion, by index. An end that is negative or absent is unknown.
    pub ends: Vec<Offset>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MirroredPartition {
    /// The offsets that the source deleted before they were copied, ascending. Only the latest gaps are kept.
    pub gaps: Vec<Range<Offset>>,
    pub cut: Option<PermittedCut>,
}

/// An operator's permission to discard records that the source does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PermittedCut {
    /// No record below this offset may be discarded.
    pub from: Offset,
    /// No batch with a higher leader epoch may be discarded.
    pub epoch_max: LeaderEpoch,
}

impl PermittedCut {
    /// The partition is copied again. Its new records have the epochs of the discarded ones, so a replica that missed the cut would
    /// never notice it. The leader therefore copies nothing until all replicas are empty, and this permission is withdrawn.
    pub const WHOLE: Self = Self { from: Offset::ZERO, epoch_max: LeaderEpoch(i32::MAX) };
}

impl MirroredTopic {
    /// Whether a partition has yet to discard all its records.
    pub fn is_emptying(&self) -> bool {
        self.partitions.values().any(|partition| partition.cut == Some(PermittedCut::WHOLE))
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

    pub fn cut(&self, partition: PartitionIndex) -> Option<PermittedCut> {
        self.partitions.get(&partition)?.cut
    }
}

impl Topic {
    /// `Some` while only a mirror may write the topic, also if that is paused or stopped.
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
    /// Ordered by id.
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

    /// The mirror of a topic, if the topic's leaders are to fetch from its source now.
    pub fn running_mirror_of(&self, topic: &Topic) -> Option<&Arc<Mirror>> {
        let mirrored = topic.mirror.as_ref().filter(|mirrored| mirrored.state == MirroredState::Mirroring)?;
        self.mirror(mirrored.mirror_id).filter(|mirror| mirror.is_running())
    }

    /// A source may use the producer ids below this one, so no producer may get them any more. 0: there has never been a mirror.
    pub fn producer_id_floor(&self) -> i64 {
        self.producer_id_floor
    }
}
