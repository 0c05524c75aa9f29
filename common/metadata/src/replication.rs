//! The replication factor and the minimum ISR size that apply where nobody has chosen one.
//!
//! Brokers, controllers and tools all use these rules. The brokers register the values in their config files as
//! [shared configs](crate::shared_configs).

use odradek_common::config::{BrokerConfig, SharedConfig, TopicDefaults};

use crate::schema_registry::SCHEMAS_TOPIC;
use crate::shared_configs::shared_value;
use crate::{BrokerRegistration, Image, PartitionRegistration, Topic};

/// The default replication factor in a cluster that has enough brokers.
pub const DEFAULT_FACTOR_MAX: usize = 3;

pub const MIN_INSYNC_REPLICAS: &str = SharedConfig::MIN_ISR.name;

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
        // Like any config of type INT, the value must fit into an `i32`.
        let valid = value.and_then(|value| value.trim().parse::<i32>().ok()).filter(|minimum| *minimum >= 1);
        valid.map_or(Self::Unset, |minimum| Self::Set(u16::try_from(minimum).unwrap_or(u16::MAX)))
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

/// Returns the configs that set the replication factor of an internal topic, in order of precedence. The state of share
/// groups falls back to the factor of the offsets, because older files set only that.
fn factor_configs(topic: &str) -> &'static [SharedConfig] {
    match topic {
        "__consumer_offsets" | SCHEMAS_TOPIC => &[SharedConfig::OFFSETS_FACTOR],
        "__share_group_state" => &[SharedConfig::SHARE_STATE_FACTOR, SharedConfig::OFFSETS_FACTOR],
        "__transaction_state" => &[SharedConfig::TRANSACTIONS_FACTOR],
        _ => &[],
    }
}

impl BrokerRegistration {
    /// Returns the `min.insync.replicas` that this broker enforces at least where the metadata has no value. That is 1
    /// if its config file is unknown.
    pub fn min_isr(&self) -> MinIsr {
        shared_value(&self.features, SharedConfig::MIN_ISR).map_or(MinIsr::Set(1), |value| MinIsr::parse(Some(value)))
    }
}

impl Image {
    /// Returns the highest replication factor that a broker's config file sets for an internal topic, with the name of
    /// that config. A broker passes its `own` file, because this image may lack its registration.
    pub fn configured_factor(&self, topic: &str, own: Option<&BrokerConfig>) -> Option<(&'static str, i16)> {
        factor_configs(topic).iter().find_map(|config| {
            let own = own.and_then(|file| file.shared_value(*config));
            let registered = self.brokers().map(|broker| shared_value(&broker.features, *config));
            Some((config.name, config.safest(registered.chain([own.as_deref()]))?.parse().ok()?))
        })
    }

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
        if !self.is_system_topic(&topic.name) || self.brokers_with_unknown_configs().next().is_some() {
            return None;
        }
        match self.configured_factor(&topic.name, None) {
            Some((_, factor)) => Some(WantedFactor::Configured(factor.unsigned_abs().into())),
            None => Some(WantedFactor::Default),
        }
    }

    /// Returns true if nobody has chosen the replication factor of any partition of the topic.
    pub fn has_default_factor(&self, topic: &Topic) -> bool {
        topic.partitions().all(|(_, partition)| self.wanted_factor(topic, partition) == Some(WantedFactor::Default))
    }
}
