//! The replication factor and the minimum ISR size that apply where nobody has chosen one.
//!
//! Brokers, controllers and tools all use these rules. The controller also needs the values that only a broker's config
//! file has. A broker advertises them as feature ranges in its registration, because controllers of all releases store
//! those. The value is the range's highest level, and 0 stands for an unset config. Brokers of 0.6.0 advertise none.

use odradek_common::config::{BrokerConfig, TopicDefaults, validate_topic_config};

use crate::schema_registry::SCHEMAS_TOPIC;
use crate::{BrokerRegistration, FeatureRange, Image, PartitionRegistration, Topic};

/// The default replication factor in a cluster that has enough brokers.
pub const DEFAULT_FACTOR_MAX: usize = 3;

pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
const MIN_ISR_FEATURE: &str = "odradek.min.insync.replicas";

const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
/// Each internal topic, with the broker config that sets its replication factor and the feature that advertises it.
const INTERNAL_TOPICS: [(&str, &str, &str); 4] = [
    ("__consumer_offsets", OFFSETS_FACTOR, "odradek.replicas.offsets"),
    ("__share_group_state", "share.coordinator.state.topic.replication.factor", "odradek.replicas.share"),
    ("__transaction_state", "transaction.state.log.replication.factor", "odradek.replicas.transactions"),
    (SCHEMAS_TOPIC, OFFSETS_FACTOR, "odradek.replicas.schemas"),
];

/// The `min.insync.replicas` of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinIsr {
    /// Neither the topic nor the brokers set it.
    #[default]
    Unset,
    Set(u16),
}

impl MinIsr {
    /// Returns the minimum ISR size of a partition with this replication factor.
    ///
    /// The default is 2 from three replicas on. With two replicas it is 1, because either broker's restart would
    /// otherwise stop all `acks=all` writes. A configured value is capped at the replication factor.
    pub fn of(self, replication_factor: usize) -> usize {
        match self {
            Self::Unset if replication_factor >= DEFAULT_FACTOR_MAX => 2,
            Self::Unset => 1,
            Self::Set(minimum) => usize::from(minimum).min(replication_factor).max(1),
        }
    }

    /// Parses a config value. A missing or invalid value is unset.
    pub fn parse(value: Option<&str>) -> Self {
        let valid = value.filter(|value| validate_topic_config(MIN_INSYNC_REPLICAS, value).is_ok());
        // A valid value that does not fit is above any replication factor.
        valid.map_or(Self::Unset, |value| Self::Set(value.trim().parse().unwrap_or(u16::MAX)))
    }

    /// Returns the value that a node's configs set for all topics.
    pub fn of_defaults(defaults: &TopicDefaults) -> Self {
        Self::parse(defaults.get(MIN_INSYNC_REPLICAS).and_then(|(value, synonym)| synonym.and(Some(value))))
    }

    /// Returns this value, or `fallback` if it is unset.
    pub fn or(self, fallback: Self) -> Self {
        if self == Self::Unset { fallback } else { self }
    }
}

/// The replication factor that the controller raises a partition to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WantedFactor {
    /// A replica for each broker, up to [`DEFAULT_FACTOR_MAX`].
    Default,
    /// The highest value that a broker's config file has for an internal topic.
    Configured(usize),
}

impl WantedFactor {
    pub fn replicas_max(self) -> usize {
        match self {
            Self::Default => DEFAULT_FACTOR_MAX,
            Self::Configured(replicas) => replicas,
        }
    }
}

/// Returns the replication factor that a broker's config file sets for an internal topic, with the name of that config.
/// The state of share groups falls back to the factor of the offsets, because older files set only that.
pub fn configured_factor(config: &BrokerConfig, topic: &str) -> Option<(&'static str, i16)> {
    let written = |name: &'static str| Some((name, config.written.get(name)?.trim().parse::<i16>().ok()?));
    let (_, name, _) = INTERNAL_TOPICS.into_iter().find(|(internal, ..)| *internal == topic)?;
    written(name).or_else(|| if topic == "__share_group_state" { written(OFFSETS_FACTOR) } else { None })
}

/// Returns the feature ranges with which a broker advertises the values in its config file.
pub fn advertised_features(config: &BrokerConfig) -> Vec<FeatureRange> {
    let min_isr = match MinIsr::of_defaults(&config.topics) {
        MinIsr::Unset => 0,
        MinIsr::Set(minimum) => i16::try_from(minimum).unwrap_or(i16::MAX),
    };
    let factors = INTERNAL_TOPICS
        .map(|(topic, _, feature)| (feature, configured_factor(config, topic).map_or(0, |(_, factor)| factor)));
    let levels = factors.into_iter().chain([(MIN_ISR_FEATURE, min_isr)]);
    levels.map(|(name, max_level)| FeatureRange { name: name.to_owned(), min_level: 0, max_level }).collect()
}

impl BrokerRegistration {
    fn advertised(&self, feature: &str) -> Option<u16> {
        self.features.iter().find(|range| range.name == feature).map(|range| range.max_level.unsigned_abs())
    }

    /// Returns the `min.insync.replicas` that this broker enforces at least where the metadata has no value.
    pub fn min_isr(&self) -> MinIsr {
        match self.advertised(MIN_ISR_FEATURE) {
            None => MinIsr::Set(1),
            Some(0) => MinIsr::Unset,
            Some(minimum) => MinIsr::Set(minimum),
        }
    }
}

impl Image {
    /// Returns true for the topics of the coordinators and of the schema registry.
    pub fn is_system_topic(&self, name: &str) -> bool {
        Topic::is_internal_name(name) || self.is_schema_registry_topic(name)
    }

    /// Returns the replication factor that a partition grows to, or `None` if it keeps the one that it has. An internal
    /// topic keeps it while the config file of some broker is unknown.
    pub fn wanted_factor(&self, topic: &Topic, partition: &PartitionRegistration) -> Option<WantedFactor> {
        if let Some(is_default) = partition.is_factor_default {
            return is_default.then_some(WantedFactor::Default);
        }
        if !self.is_system_topic(&topic.name) {
            return None;
        }

        let (.., feature) = INTERNAL_TOPICS.into_iter().find(|(name, ..)| **name == *topic.name)?;
        let highest =
            self.brokers().try_fold(0_u16, |highest, broker| Some(highest.max(broker.advertised(feature)?)))?;
        Some(if highest == 0 { WantedFactor::Default } else { WantedFactor::Configured(highest.into()) })
    }

    /// Returns true if nobody has chosen the replication factor of any partition of the topic.
    pub fn has_default_factor(&self, topic: &Topic) -> bool {
        topic.partitions().all(|(_, partition)| self.wanted_factor(topic, partition) == Some(WantedFactor::Default))
    }
}
