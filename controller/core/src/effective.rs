//! The effective settings of a topic. Its own configs take precedence over the cluster's dynamic defaults, and those
//! over the controller's file. Invalid values are ignored, as on brokers.

use odradek_common::config::validate_topic_config;
use odradek_common::{PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::features::ELIGIBLE_LEADER_REPLICAS;
use odradek_metadata::{ConfigResource, Image, PartitionRegistration, Topic};

use crate::partition_change::Election;
use crate::settings::Settings;

pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub const UNCLEAN_LEADER_ELECTION_ENABLE: &str = "unclean.leader.election.enable";
pub(crate) const FLUSH_MESSAGES: &str = "flush.messages";
pub(crate) const BROKER_FLUSH_MESSAGES: &str = "log.flush.interval.messages";
pub(crate) const WRITE_CACHING: &str = "odradek.write.caching";

/// The settings that the elections of a topic's partitions depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// The effective `min.insync.replicas`, capped at the number of replicas of partition 0.
    pub min_insync_replicas: usize,
    pub unclean_leader_election: bool,
    pub elr_enabled: bool,
}

impl TopicSettings {
    /// The election that the topic allows for a partition that needs a leader.
    pub(crate) fn election(self) -> Election {
        if self.unclean_leader_election { Election::Unclean } else { Election::Online }
    }

    /// Returns `min.insync.replicas` capped at this partition's replication factor. If ELR is enabled, the result must
    /// not exceed the minimum that the leader enforces, because the safety of the ELR depends on that.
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

/// Returns a topic's configured `min.insync.replicas`, without capping it at the replication factor.
pub fn configured_min_insync(topic: &Topic, image: &Image, settings: &Settings) -> usize {
    lookup(topic, MIN_INSYNC_REPLICAS, image, settings).and_then(|value| value.trim().parse().ok()).unwrap_or(1)
}

/// The value of a config that has the same name for topics and for brokers.
fn lookup<'a>(topic: &Topic, name: &'static str, image: &'a Image, settings: &'a Settings) -> Option<&'a str> {
    let fits = |value: &&str| validate_topic_config(name, value).is_ok();
    let own = image.topic_config(&topic.name, name).filter(fits);
    let dynamic = own.or_else(|| image.config(&ConfigResource::cluster(), name).filter(fits));
    dynamic.or_else(|| settings.topics.get(name).map(|(value, _)| value))
}

/// Caches the settings of the most recently used topic, for a decision that changes many partitions but no config.
#[derive(Default)]
pub(crate) struct TopicSettingsCache(Option<(TopicId, TopicSettings)>);

impl TopicSettingsCache {
    /// Returns the settings of the partition's topic, or `None` if the topic does not exist.
    pub fn get(&mut self, at: TopicIdPartition, image: &Image, settings: &Settings) -> Option<TopicSettings> {
        let found = match self.0 {
            Some((id, cached)) if id == at.topic_id => cached,
            _ => TopicSettings::of(image.topic(at.topic_id)?, image, settings),
        };
        // Do not cache across a change of partition 0. Its replica count may change, and that caps
        // `min_insync_replicas`.
        self.0 = (at.partition != PartitionIndex(0)).then_some((at.topic_id, found));
        Some(found)
    }
}
