//! The effective settings of a topic: its own configs, else the cluster's dynamic defaults, else the controller's file. An invalid
//! value is ignored, as on brokers.

use odradek_common::config::validate_topic_config;
use odradek_common::{BrokerId, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::features::ELIGIBLE_LEADER_REPLICAS;
use odradek_metadata::{ConfigResource, Image, PartitionRegistration, Topic};

use crate::partition_change::Election;
use crate::settings::Settings;

pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub const UNCLEAN_LEADER_ELECTION_ENABLE: &str = "unclean.leader.election.enable";
pub(crate) const FLUSH_MESSAGES: &str = "flush.messages";
pub(crate) const BROKER_FLUSH_MESSAGES: &str = "log.flush.interval.messages";

/// The settings that the elections of a topic's partitions depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// At most the replication factor.
    pub min_insync_replicas: usize,
    pub unclean_leader_election: bool,
    pub elr_enabled: bool,
}

impl TopicSettings {
    /// The election that the topic allows for a partition that needs a leader.
    pub(crate) fn election(self) -> Election {
        if self.unclean_leader_election { Election::Unclean } else { Election::Online }
    }

    /// The minimum that this partition's leader goes by, or less. Eligibility must never count on more than that.
    pub fn min_in_sync_of(self, partition: &PartitionRegistration) -> usize {
        self.min_insync_replicas.min(partition.replication_factor())
    }

    pub fn of(topic: &Topic, image: &Image, settings: &Settings) -> Self {
        let replicas = topic.partition(PartitionIndex(0)).map_or(1, |partition| partition.replicas.len());
        Self {
            min_insync_replicas: configured_min_insync(topic, image, settings).clamp(1, replicas.max(1)),
            unclean_leader_election: lookup(topic, UNCLEAN_LEADER_ELECTION_ENABLE, image, settings)
                .is_some_and(|value| value.trim().eq_ignore_ascii_case("true")),
            elr_enabled: image.feature_level(ELIGIBLE_LEADER_REPLICAS) >= 1,
        }
    }
}

/// A topic's `min.insync.replicas`, also if it has fewer replicas.
pub fn configured_min_insync(topic: &Topic, image: &Image, settings: &Settings) -> usize {
    lookup(topic, MIN_INSYNC_REPLICAS, image, settings).and_then(|value| value.trim().parse().ok()).unwrap_or(1)
}

/// Whether this broker syncs each record of the topic before the record counts. Its own file is unknown here, and may have changed.
pub(crate) fn is_durable(topic: TopicId, broker: BrokerId, image: &Image) -> bool {
    let own = image.topic(topic).and_then(|topic| image.topic_config(&topic.name, FLUSH_MESSAGES));
    let value = own
        .or_else(|| image.config(&ConfigResource::broker(broker), BROKER_FLUSH_MESSAGES))
        .or_else(|| image.config(&ConfigResource::cluster(), BROKER_FLUSH_MESSAGES));
    value.is_some_and(|value| value.trim() == "1")
}

/// The value of a config that has the same name for topics and for brokers.
fn lookup<'a>(topic: &Topic, name: &'static str, image: &'a Image, settings: &'a Settings) -> Option<&'a str> {
    let fits = |value: &&str| validate_topic_config(name, value).is_ok();
    let own = image.topic_config(&topic.name, name).filter(fits);
    let dynamic = own.or_else(|| image.config(&ConfigResource::cluster(), name).filter(fits));
    dynamic.or_else(|| settings.topics.get(name).map(|(value, _)| value))
}

/// The settings of the last topic, for a decision that changes many partitions and no config.
#[derive(Default)]
pub(crate) struct TopicSettingsCache(Option<(TopicId, TopicSettings)>);

impl TopicSettingsCache {
    /// The settings for a change of this partition. `None` if its topic does not exist.
    pub fn get(&mut self, at: TopicIdPartition, image: &Image, settings: &Settings) -> Option<TopicSettings> {
        let found = match self.0 {
            Some((id, cached)) if id == at.topic_id => cached,
            _ => TopicSettings::of(image.topic(at.topic_id)?, image, settings),
        };
        // The change of the first partition may change the replication factor, which limits `min_insync_replicas`.
        self.0 = (at.partition != PartitionIndex(0)).then_some((at.topic_id, found));
        Some(found)
    }
}
