//! Deleted topics that can be restored: their state, their records and their queries.
//!
//! A deleted topic appears in no topic listing, and its name can be reused. Its partitions stay as they were at the
//! deletion. Only what is known about their logs changes afterwards (`docs/decisions/0026-deleted-topics.md`).

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use imbl::OrdSet;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};
use odradek_proto::metadata::{self as proto, record::Kind};

use crate::records::{config_records, topic_records};
use crate::replay::uuid;
use crate::{ConfigResource, Configs, Image, ReplayError, Topic};

/// A deleted topic whose logs the brokers still keep, so that it can be restored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptTopic {
    /// The topic at its deletion.
    pub topic: Arc<Topic>,
    pub configs: Arc<Configs>,
    pub deleted_at: Timestamp,
    /// The metadata offset of the deletion.
    pub deleted_offset: i64,
    /// How long the topic stays restorable, unless a dynamic config overrides it.
    pub period_ms: i64,
    unclean: OrdSet<BrokerId>,
    /// The brokers that have been unregistered, or have restarted after a power failure or with other files, since the
    /// deletion. Invariant: a subset of `unclean`.
    doubtful: OrdSet<BrokerId>,
    lost: OrdSet<(BrokerId, PartitionIndex)>,
}

impl KeptTopic {
    /// Whether the broker had a complete replica, and has stopped uncleanly or been unregistered since the deletion.
    pub fn is_unclean(&self, broker: BrokerId) -> bool {
        self.unclean.contains(&broker)
    }

    /// Returns true if the broker had a complete replica, and has been unregistered, or has restarted with replaced
    /// files or after a power failure, since the deletion.
    pub fn is_doubtful(&self, broker: BrokerId) -> bool {
        self.doubtful.contains(&broker)
    }

    /// Whether the broker has reported that it no longer has the partition's log.
    pub fn is_lost(&self, broker: BrokerId, partition: PartitionIndex) -> bool {
        self.lost.contains(&(broker, partition))
    }

    /// Returns a key that sorts deleted topics by the time of their deletion.
    pub fn order(&self) -> (i64, TopicId) {
        (self.deleted_offset, self.topic.id)
    }

    fn to_records(&self) -> impl Iterator<Item = Kind> + Send {
        let topic_id = self.topic.id.0.to_vec();
        let keep = Kind::KeepTopic(proto::KeepTopicRecord {
            topic_id: topic_id.clone(),
            deleted_timestamp_ms: self.deleted_at.0,
            deleted_offset: self.deleted_offset,
            period_ms: self.period_ms,
        });
        let brokers: OrdSet<BrokerId> = self.lost.iter().map(|(id, _)| *id).chain(self.unclean.clone()).collect();
        let replicas = brokers.into_iter().map(move |broker| {
            let lost = self.lost.range((broker, PartitionIndex(i32::MIN))..=(broker, PartitionIndex(i32::MAX)));
            Kind::KeptReplicas(proto::KeptReplicasRecord {
                topic_id: topic_id.clone(),
                broker_id: broker.0,
                is_unclean: self.is_unclean(broker),
                is_doubtful: self.is_doubtful(broker),
                lost_partitions: lost.map(|(_, index)| index.0).collect(),
            })
        });
        let configs = config_records(ConfigResource::topic(self.topic.name.clone()), &self.configs);
        topic_records(&self.topic).chain(configs).chain([keep]).chain(replicas)
    }
}

impl Image {
    /// The deleted topics that can be restored, ordered by id.
    pub fn kept_topics(&self) -> impl Iterator<Item = &Arc<KeptTopic>> {
        self.kept_topics.values()
    }

    pub fn kept_topic(&self, id: TopicId) -> Option<&Arc<KeptTopic>> {
        self.kept_topics.get(&id)
    }

    /// The topic with this id, whether it exists or can be restored.
    pub fn existing_or_kept_topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topic(id).or_else(|| Some(&self.kept_topic(id)?.topic))
    }

    /// Returns the snapshot records of the restorable deleted topics. They create each topic and delete it again, so
    /// they must precede the records of live topics that now have the same names.
    pub(crate) fn kept_topic_records(&self) -> impl Iterator<Item = Kind> + Send {
        self.kept_topics.values().flat_map(|kept| kept.to_records())
    }

    pub(crate) fn replay_keep_topic(&mut self, record: &proto::KeepTopicRecord) -> Result<(), ReplayError> {
        let (topic, configs) = self.take_topic(&record.topic_id)?;
        let kept = KeptTopic {
            topic,
            configs,
            deleted_at: Timestamp(record.deleted_timestamp_ms),
            deleted_offset: record.deleted_offset,
            period_ms: record.period_ms,
            unclean: OrdSet::new(),
            doubtful: OrdSet::new(),
            lost: OrdSet::new(),
        };
        let twin = self.kept_topics.insert(kept.topic.id, Arc::new(kept));
        assert!(twin.is_none(), "a topic that existed was not kept");
        Ok(())
    }

    pub(crate) fn replay_kept_replicas(&mut self, record: &proto::KeptReplicasRecord) -> Result<(), ReplayError> {
        let id = uuid("topic_id", &record.topic_id)?;
        let broker = BrokerId(record.broker_id);
        let kept = Arc::make_mut(self.kept_topics.get_mut(&id).ok_or(ReplayError::UnknownTopic(id))?);
        if record.is_unclean {
            kept.unclean.insert(broker);
            kept.doubtful.extend(record.is_doubtful.then_some(broker));
        }
        kept.lost.extend(record.lost_partitions.iter().map(|index| (broker, PartitionIndex(*index))));
        Ok(())
    }

    pub(crate) fn replay_restore_topic(&mut self, record: &proto::RestoreTopicRecord) -> Result<(), ReplayError> {
        let id = uuid("topic_id", &record.topic_id)?;
        if let Some(other) = self.topic_id(&record.name) {
            return Err(ReplayError::TopicExists { name: record.name.clone(), id: other });
        }
        let kept = self.kept_topics.remove(&id).ok_or(ReplayError::UnknownTopic(id))?;
        let name: Arc<str> = record.name.as_str().into();
        let restored_epoch = Some(LeaderEpoch(record.leader_epoch));
        let topic = Topic { name: name.clone(), restored_epoch, ..Topic::clone(&kept.topic) };
        self.partition_count += topic.partitions.len();
        let twin = self.topics.insert(id, Arc::new(topic));
        assert!(twin.is_none(), "a topic that was kept did not exist");
        self.topics_by_name.insert(name.clone(), id);
        if !kept.configs.is_empty() {
            self.configs.insert(ConfigResource::topic(name), kept.configs.clone());
        }
        Ok(())
    }

    pub(crate) fn replay_purge_topic(&mut self, record: &proto::PurgeTopicRecord) -> Result<(), ReplayError> {
        let id = uuid("topic_id", &record.topic_id)?;
        let kept = self.kept_topics.remove(&id).ok_or(ReplayError::UnknownTopic(id))?;
        self.removed_topics.insert(id);
        self.remote.note_removal(&kept.topic);
        Ok(())
    }
}

/// Returns the snapshot records that set a topic's `restored_epoch`, or none if it was never undeleted or restored.
pub(crate) fn restoration_records(topic: &Topic) -> impl Iterator<Item = Kind> + Send {
    topic.restored_epoch.into_iter().flat_map(|epoch| {
        let topic_id = topic.id.0.to_vec();
        let name = topic.name.to_string();
        [
            Kind::KeepTopic(proto::KeepTopicRecord { topic_id: topic_id.clone(), ..Default::default() }),
            Kind::RestoreTopic(proto::RestoreTopicRecord { topic_id, name, leader_epoch: epoch.0 }),
        ]
    })
}
