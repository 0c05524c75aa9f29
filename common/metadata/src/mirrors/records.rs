//! Builds the metadata records of mirrors, for controller decisions and for snapshots.

use odradek_common::security::{QuotaEntity, QuotaKey};
use odradek_common::{LeaderEpoch, TopicId};
use odradek_proto::metadata::mirror_entry_record::Entry;
use odradek_proto::metadata::mirrored_topic_record::State;
use odradek_proto::metadata::{self as proto, record::Kind};

use super::{Mirror, MirrorId, MirroredState, MirroredTopic};
use crate::security::client_quota_record;
use crate::{AclId, Image};

impl Image {
    /// Returns the snapshot records of all mirrors. There are none if the cluster has never had a mirror, so that older
    /// versions can still read its snapshots.
    pub(crate) fn mirror_records(&self) -> impl Iterator<Item = Kind> + Send {
        let floor = (self.producer_id_floor != 0).then(|| producer_id_floor_record(self.producer_id_floor));
        let mirrors = self.mirrors.values().flat_map(|mirror| {
            let entries = &mirror.entries;
            let acls = entries.acls.iter().map(|id| MirrorEntry::Acl(*id));
            let quotas = entries.quotas.iter().map(|((entity, key), value)| MirrorEntry::Quota(entity, *key, *value));
            let deleted = entries.deleted_topics.iter().map(|name| MirrorEntry::DeletedTopic(name));
            let entries = acls.chain(quotas).chain(deleted).map(|entry| entry.addition(mirror.id));
            std::iter::once(mirror.record()).chain(entries)
        });
        floor.into_iter().chain(mirrors)
    }
}

pub fn producer_id_floor_record(floor: i64) -> Kind {
    Kind::ProducerIdFloor(proto::ProducerIdFloorRecord { floor })
}

impl Mirror {
    /// Returns the record that stores this mirror, except for its `entries`.
    pub fn record(&self) -> Kind {
        let group_configs = self.group_configs.iter().flat_map(|(group, configs)| {
            configs.iter().map(move |(name, value)| proto::MirroredGroupConfig {
                group: group.to_string(),
                name: name.to_string(),
                value: value.to_string(),
            })
        });
        Kind::Mirror(Box::new(proto::MirrorRecord {
            mirror_id: self.id.0.to_vec(),
            name: self.name.to_string(),
            source_addresses: self.source_addresses.iter().map(ToString::to_string).collect(),
            source_cluster_id: self.source_cluster_id.to_string(),
            source_settings: Some(proto::MirrorSecret { packed: self.source_settings.expose().to_vec() }),
            topics: self.topics.to_vec(),
            excluded_topics: self.excluded_topics.to_vec(),
            groups: self.groups.to_vec(),
            group_configs: group_configs.collect(),
            allows_unprotected: self.allows_unprotected,
            copies_acls: self.copies_acls,
            copies_quotas: self.copies_quotas,
            throttle_bytes_per_second: self.throttle_bytes_per_second,
            is_paused: self.is_paused,
            is_promoted: self.is_promoted,
            stop: self.stop.clone(),
            created_timestamp_ms: self.created_at.0,
        }))
    }
}

/// One ACL, quota or deleted topic that a mirror tracks in its [`super::MirrorEntries`].
#[derive(Clone, Copy, Debug)]
pub enum MirrorEntry<'a> {
    Acl(AclId),
    Quota(&'a QuotaEntity, QuotaKey, f64),
    DeletedTopic(&'a str),
}

impl MirrorEntry<'_> {
    pub fn addition(self, mirror: MirrorId) -> Kind {
        Kind::MirrorEntry(self.record(mirror))
    }

    pub fn removal(self, mirror: MirrorId) -> Kind {
        Kind::MirrorEntry(proto::MirrorEntryRecord { is_removed: true, ..self.record(mirror) })
    }

    fn record(self, mirror: MirrorId) -> proto::MirrorEntryRecord {
        let entry = match self {
            Self::Acl(id) => Entry::AclId(id.0.to_vec()),
            Self::Quota(entity, key, value) => Entry::Quota(client_quota_record(entity, key, Some(value))),
            Self::DeletedTopic(name) => Entry::DeletedTopic(name.to_owned()),
        };
        proto::MirrorEntryRecord { mirror_id: mirror.0.to_vec(), is_removed: false, entry: Some(entry) }
    }
}

impl MirroredTopic {
    /// Returns the record that stores this mirroring state. It also raises each partition's leader epoch to
    /// `raised_epoch`, if that is given and higher.
    pub fn record(&self, topic_id: TopicId, raised_epoch: Option<LeaderEpoch>) -> Kind {
        let state = match &self.state {
            MirroredState::Mirroring => None,
            MirroredState::Stopped(stop) => Some(State::Stop(stop.clone())),
            MirroredState::Promoted(promotion) => Some(State::Promotion(proto::TopicPromotion {
                is_failover: promotion.is_failover,
                timestamp_ms: promotion.at.0,
                leader_epoch: promotion.leader_epoch.0,
                ends: promotion.ends.iter().map(|end| end.0).collect(),
            })),
        };

        let configs = self.copied_configs.iter();
        let partitions = self.partitions.iter().map(|(index, partition)| proto::MirroredPartition {
            partition: index.0,
            gaps: partition.gaps.iter().map(|gap| proto::MirrorGap { start: gap.start.0, end: gap.end.0 }).collect(),
            cut: partition
                .permitted_truncation
                .map(|cut| proto::PermittedCut { from_offset: cut.from.0, epoch_max: cut.epoch_max.0 }),
        });

        Kind::MirroredTopic(proto::MirroredTopicRecord {
            topic_id: topic_id.0.to_vec(),
            mirror_id: self.mirror_id.0.to_vec(),
            source_topic_id: self.source_topic_id.map(|id| id.0.to_vec()),
            state,
            since_timestamp_ms: self.since.0,
            emptied_timestamp_ms: self.emptied_at.map(|at| at.0),
            former_retention: self.former_retention.map(|former| proto::FormerDeleteRetention {
                retention_ms: former.ms,
                until_timestamp_ms: former.until.0,
            }),
            is_compacted_alone: self.is_compacted_alone,
            copied_configs: configs.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            partitions: partitions.collect(),
            raised_leader_epoch: raised_epoch.map(|epoch| epoch.0),
        })
    }
}
