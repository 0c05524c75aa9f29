//! Replays the metadata records of mirrors. Each function validates its record before it changes the image.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::security::QuotaKey;
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, PartitionEpoch, PartitionIndex};
use odradek_proto::metadata as proto;
use odradek_proto::metadata::mirror_entry_record::Entry;
use odradek_proto::metadata::mirrored_topic_record::State;

use super::{
    Mirror, MirroredPartition, MirroredState, MirroredTopic, NamePatterns, PackedSettings, PermittedTruncation,
    TopicPromotion,
};
use crate::replay::{raised, uuid};
use crate::{Configs, Image, ReplayError, Topic, quota_entity};

impl Image {
    pub(crate) fn replay_mirror(&mut self, record: &proto::MirrorRecord) -> Result<(), ReplayError> {
        let id = uuid("mirror_id", &record.mirror_id)?;
        let address = |text: &String| text.parse().map_err(|_| ReplayError::Address(text.clone()));
        let settings = record.source_settings.as_ref().map(|secret| PackedSettings::new(&secret.packed));
        let mut group_configs = BTreeMap::<Arc<str>, Configs>::new();
        for proto::MirroredGroupConfig { group, name, value } in &record.group_configs {
            group_configs.entry(group.as_str().into()).or_default().insert(name.as_str().into(), value.as_str().into());
        }
        let mirror = Mirror {
            id,
            name: record.name.as_str().into(),
            source_addresses: record.source_addresses.iter().map(address).collect::<Result<_, _>>()?,
            source_cluster_id: record.source_cluster_id.as_str().into(),
            source_settings: settings.unwrap_or_default(),
            topics: NamePatterns::new(&record.topics),
            excluded_topics: NamePatterns::new(&record.excluded_topics),
            groups: NamePatterns::new(&record.groups),
            group_configs,
            allows_unprotected: record.allows_unprotected,
            copies_acls: record.copies_acls,
            copies_quotas: record.copies_quotas,
            throttle_bytes_per_second: record.throttle_bytes_per_second,
            is_paused: record.is_paused,
            is_promoted: record.is_promoted,
            stop: record.stop.clone(),
            created_at: Timestamp(record.created_timestamp_ms),
            entries: self.mirror(id).map(|former| former.entries.clone()).unwrap_or_default(),
        };
        self.mirrors.insert(id, Arc::new(mirror));
        Ok(())
    }

    pub(crate) fn replay_remove_mirror(&mut self, record: &proto::RemoveMirrorRecord) -> Result<(), ReplayError> {
        let id = uuid("mirror_id", &record.mirror_id)?;
        self.mirrors.remove(&id).map(drop).ok_or(ReplayError::UnknownMirror(id))
    }

    pub(crate) fn replay_mirror_entry(&mut self, record: &proto::MirrorEntryRecord) -> Result<(), ReplayError> {
        let id = uuid("mirror_id", &record.mirror_id)?;
        let entries = &mut Arc::make_mut(self.mirrors.get_mut(&id).ok_or(ReplayError::UnknownMirror(id))?).entries;
        match record.entry.as_ref().ok_or(ReplayError::UnknownKind)? {
            Entry::AclId(id) if record.is_removed => drop(entries.acls.remove(&uuid("acl_id", id)?)),
            Entry::AclId(id) => drop(entries.acls.insert(uuid("acl_id", id)?)),
            Entry::DeletedTopic(name) if record.is_removed => drop(entries.deleted_topics.remove(name.as_str())),
            Entry::DeletedTopic(name) => drop(entries.deleted_topics.insert(name.as_str().into())),
            Entry::Quota(quota) => {
                let entity = quota_entity::of_record(quota).ok_or(ReplayError::QuotaEntity)?;
                let key =
                    QuotaKey::from_name(&quota.key).ok_or_else(|| ReplayError::UnknownQuota(quota.key.clone()))?;
                let value = quota.value.filter(|value| value.is_finite()).ok_or(ReplayError::QuotaValue)?;
                if record.is_removed {
                    entries.quotas.remove(&(entity, key));
                } else {
                    entries.quotas.insert((entity, key), value);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn replay_mirrored_topic(&mut self, record: &proto::MirroredTopicRecord) -> Result<(), ReplayError> {
        let id = uuid("topic_id", &record.topic_id)?;
        let mut topic = Topic::clone(self.topic(id).ok_or(ReplayError::UnknownTopic(id))?);
        topic.mirror = Some(Arc::new(mirrored_topic(record)?));
        if let Some(epoch) = record.raised_leader_epoch.map(LeaderEpoch) {
            for partition in topic.partitions.iter_mut().filter(|partition| partition.leader_epoch < epoch) {
                let partition = Arc::make_mut(partition);
                partition.leader_epoch = epoch;
                partition.partition_epoch = PartitionEpoch(raised(partition.partition_epoch.0, true)?);
            }
        }
        self.topics.insert(id, Arc::new(topic));
        Ok(())
    }

    pub(crate) fn replay_producer_id_floor(&mut self, record: &proto::ProducerIdFloorRecord) {
        self.producer_id_floor = record.floor;
        self.next_producer_id = self.next_producer_id.max(record.floor);
    }
}

fn mirrored_topic(record: &proto::MirroredTopicRecord) -> Result<MirroredTopic, ReplayError> {
    let state = match &record.state {
        None => MirroredState::Mirroring,
        Some(State::Stop(stop)) => MirroredState::Stopped(stop.clone()),
        Some(State::Promotion(promotion)) => MirroredState::Promoted(TopicPromotion {
            is_failover: promotion.is_failover,
            at: Timestamp(promotion.timestamp_ms),
            leader_epoch: LeaderEpoch(promotion.leader_epoch),
            ends: promotion.ends.iter().copied().map(Offset).collect(),
        }),
    };

    let configs = record.copied_configs.iter();
    let partitions = record.partitions.iter().map(|partition| {
        let gaps = partition.gaps.iter().map(|gap| Offset(gap.start)..Offset(gap.end)).collect();
        let cut = partition
            .cut
            .map(|cut| PermittedTruncation { from: Offset(cut.from_offset), epoch_max: LeaderEpoch(cut.epoch_max) });
        (PartitionIndex(partition.partition), MirroredPartition { gaps, permitted_truncation: cut })
    });

    Ok(MirroredTopic {
        mirror_id: uuid("mirror_id", &record.mirror_id)?,
        source_topic_id: record.source_topic_id.as_ref().map(|id| uuid("source_topic_id", id)).transpose()?,
        state,
        since: Timestamp(record.since_timestamp_ms),
        emptied_at: record.emptied_timestamp_ms.map(Timestamp),
        former_retention: record.former_retention.map(|former| super::FormerDeleteRetention {
            ms: former.retention_ms,
            until: Timestamp(former.until_timestamp_ms),
        }),
        is_compacted_alone: record.is_compacted_alone,
        copied_configs: configs.map(|(name, value)| (name.as_str().into(), value.as_str().into())).collect(),
        partitions: partitions.collect(),
    })
}
