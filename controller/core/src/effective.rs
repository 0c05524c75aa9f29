//! The effective settings of a topic. Its own configs take precedence over the cluster's dynamic defaults, and those
//! over the nodes' files. Invalid values are ignored, as on brokers.

use odradek_common::config::validate_topic_config;
use odradek_common::{TopicId, TopicIdPartition};
use odradek_metadata::features::ELIGIBLE_LEADER_REPLICAS;
pub use odradek_metadata::replication::MIN_INSYNC_REPLICAS;
use odradek_metadata::replication::MinIsr;
use odradek_metadata::{ConfigResource, Image, PartitionRegistration, Topic};

use crate::partition_change::Election;
use crate::settings::Settings;

pub const UNCLEAN_LEADER_ELECTION_ENABLE: &str = "unclean.leader.election.enable";
pub(crate) const FLUSH_MESSAGES: &str = "flush.messages";
pub(crate) const BROKER_FLUSH_MESSAGES: &str = "log.flush.interval.messages";
pub(crate) const WRITE_CACHING: &str = "odradek.write.caching";

/// The settings that the elections of a topic's partitions depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// The `min.insync.replicas` in the metadata. [`Self::min_in_sync_of`] returns the minimum of a partition.
    pub min_insync_replicas: MinIsr,
    pub unclean_leader_election: bool,
    pub elr_enabled: bool,
}

impl TopicSettings {
    /// The election that the topic allows for a partition that needs a leader.
    pub(crate) fn election(self) -> Election {
        if self.unclean_leader_election { Election::Unclean } else { Election::Online }
    }

    /// Returns the minimum ISR size of a partition. A topic has no single minimum, because its partitions may differ in
    /// their replication factors (KAFKA-21266).
    ///
    /// The ELR is safe only if the result does not exceed the minimum that the leader enforces. Without a value in the
    /// metadata, that depends on the leader's config file and release, so the lowest minimum of all replicas counts.
    pub fn min_in_sync_of(self, partition: &PartitionRegistration, image: &Image) -> usize {
        let factor = partition.replication_factor();
        if self.min_insync_replicas != MinIsr::Unset {
            return self.min_insync_replicas.of(factor);
        }
        let brokers = partition.replicas.iter().filter_map(|id| image.broker(*id));
        brokers.map(|broker| broker.min_isr().of(factor)).min().unwrap_or(1)
    }

    pub fn of(topic: &Topic, image: &Image, settings: &Settings) -> Self {
        Self {
            min_insync_replicas: configured_min_insync(topic, image),
            unclean_leader_election: lookup(topic, UNCLEAN_LEADER_ELECTION_ENABLE, image, settings)
                .is_some_and(|value| value.trim().eq_ignore_ascii_case("true")),
            elr_enabled: image.feature_level(ELIGIBLE_LEADER_REPLICAS) >= 1,
        }
    }
}

/// Returns the `min.insync.replicas` that the metadata has for a topic. The controller's file does not count, because
/// the leaders do not know it.
pub fn configured_min_insync(topic: &Topic, image: &Image) -> MinIsr {
    let own = MinIsr::parse(image.topic_config(&topic.name, MIN_INSYNC_REPLICAS));
    own.or(MinIsr::parse(image.config(&ConfigResource::cluster(), MIN_INSYNC_REPLICAS)))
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
        self.0 = Some((at.topic_id, found));
        Some(found)
    }
}
