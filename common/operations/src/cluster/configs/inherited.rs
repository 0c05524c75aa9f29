//! Finds the value that a config falls back to when its override is removed. Only a broker can supply that value,
//! because it may come from the broker's config file.

use std::collections::BTreeSet;

use futures::future::join_all;
use odradek_client::error::ClientError;
use odradek_client::relay::Relay;
use odradek_common::BrokerId;
use odradek_common::config::{broker_synonym, dynamic_definition, topic_definition, unit_synonyms};
use odradek_metadata::replication::{MIN_INSYNC_REPLICAS, MinIsr};
use odradek_proto::admin::{ConfigResourceType, ConfigSource, ConfigSynonym, EffectiveConfig};

use crate::cluster::{BrokerClient, Image};

/// The value that a config inherits if no source of higher precedence sets it.
#[derive(Debug, PartialEq)]
pub struct InheritedValue {
    pub value: Option<String>,
    pub source: ConfigSource,
}

impl InheritedValue {
    /// Returns the value of the topic config `name` for a topic with this replication factor, on which the default of
    /// `min.insync.replicas` depends.
    pub fn for_factor(self, name: &str, replication_factor: usize) -> Option<String> {
        if name == MIN_INSYNC_REPLICAS && self.source == ConfigSource::DefaultConfig {
            return Some(MinIsr::Unset.of(replication_factor).to_string());
        }
        self.value
    }
}

/// All configs of one broker, each with its value from every config source.
pub struct BrokerConfigs(pub Vec<EffectiveConfig>);

impl BrokerConfigs {
    pub async fn of(brokers: &mut BrokerClient, id: i32) -> Result<Self, ClientError> {
        brokers.relayed(async |relay| Self::read(relay, Some(id)).await).await?
    }

    /// Reads the configs of the first broker that responds.
    pub async fn of_any(brokers: &mut BrokerClient) -> Result<Self, ClientError> {
        brokers.relayed(async |relay| Self::read(relay, None).await).await?
    }

    /// Like [`Self::of_any`], but returns `None` if the user may not describe the cluster's configs.
    pub async fn if_allowed(brokers: &mut BrokerClient) -> Result<Option<Self>, ClientError> {
        match Self::of_any(brokers).await {
            Err(error) if error.lacks_permission() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Reads the configs of every broker, since their config files may differ. A broker that is down or returns an
    /// error yields `None`.
    pub(crate) async fn of_each(relay: &Relay) -> Vec<Option<Self>> {
        let image = relay.image();
        let mut all = Vec::new();
        let mut reads = Vec::new();
        for id in known_brokers(&image) {
            if image.is_alive(id) {
                reads.push(Self::read(relay, Some(id.0)));
            } else {
                all.push(None);
            }
        }
        let found = join_all(reads).await;
        all.extend(found.into_iter().map(Result::ok));
        all
    }

    /// Reads the configs of `broker`, or of the first broker that responds if it is `None`.
    pub(super) async fn read(relay: &Relay, broker: Option<i32>) -> Result<Self, ClientError> {
        let ids = broker.map_or_else(|| relay.brokers().iter().map(|peer| peer.id.0).collect(), |id| vec![id]);
        let mut found = Err(ClientError::unreachable("no broker is serving"));
        for id in ids {
            found = super::read_sources(relay, (ConfigResourceType::Broker, id.to_string())).await;
            if found.is_ok() {
                break;
            }
        }
        found.map(Self)
    }

    /// Returns the value that `name` inherits from the sources with lower precedence than `above`, converted to the
    /// unit of `name`. If `above` is the topic source, `name` is a topic config.
    ///
    /// The config's own synonyms are not enough, because they omit `log.retention.hours` unless `log.retention.ms` is
    /// set.
    pub fn below(&self, above: ConfigSource, name: &str) -> InheritedValue {
        let (names, definition): (Vec<&str>, _) = match above {
            ConfigSource::DynamicTopicConfig => (broker_synonym(name).collect(), topic_definition(name)),
            _ if name.ends_with(".ms") => (unit_synonyms(name), dynamic_definition(name)),
            _ => (vec![name], dynamic_definition(name)),
        };
        let rank = |name: &String| names.iter().position(|known| known == name);
        let values = self.0.iter().filter(|config| rank(&config.name).is_some()).flat_map(|config| &config.synonyms);
        let values = values.filter(|one| one.source > above.into() && rank(&one.name).is_some());
        match values.min_by_key(|one| (one.source, rank(&one.name))) {
            Some(strongest) => InheritedValue { value: in_unit_of(name, strongest), source: strongest.source() },
            None => InheritedValue {
                value: definition.and_then(|known| known.default).map(str::to_owned),
                source: ConfigSource::DefaultConfig,
            },
        }
    }
}

/// Returns all brokers, including those that are down. Before Kafka 4.0, a broker that is down appears only in replica
/// assignments.
pub(crate) fn known_brokers(image: &Image) -> BTreeSet<BrokerId> {
    let holders = image.partitions().flat_map(|(_, _, partition)| partition.replicas.iter().copied());
    image.brokers().map(|broker| broker.id).chain(holders).collect()
}

fn in_unit_of(name: &str, found: &ConfigSynonym) -> Option<String> {
    let factor: i64 = match found.name.rsplit('.').next() {
        Some("hours") if name.ends_with(".ms") => 3_600_000,
        Some("minutes") if name.ends_with(".ms") => 60_000,
        _ => return found.value.clone(),
    };
    Some(found.value.as_ref()?.trim().parse::<i64>().ok()?.saturating_mul(factor).max(-1).to_string())
}

#[cfg(test)]
mod tests {
    use ConfigSource::*;

    use super::*;

    #[test]
    fn a_broker_that_is_down_is_known_by_its_replicas() {
        use odradek_wire::metadata_response::{
            MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
        };
        let broker = |node_id| MetadataResponseBroker { node_id, host: "a".into(), port: 9092, ..Default::default() };
        let partition = MetadataResponsePartition {
            leader_id: 1,
            replica_nodes: vec![1, 3],
            isr_nodes: vec![1],
            ..Default::default()
        };
        let topic = MetadataResponseTopic { name: Some("t".into()), partitions: vec![partition], ..Default::default() };
        let metadata = odradek_wire::MetadataResponse {
            brokers: vec![broker(1), broker(2)],
            topics: vec![topic],
            ..Default::default()
        };
        let image = odradek_client::kafka::image::of_metadata(metadata).expect("consistent");
        assert_eq!(known_brokers(&image), BTreeSet::from([1, 2, 3].map(BrokerId)));
    }

    #[test]
    fn the_default_is_the_strongest_weaker_value_in_the_configs_unit() {
        let config = |name: &str, values: &[(ConfigSource, &str)]| {
            let synonyms = values.iter().map(|(source, value)| ConfigSynonym {
                name: name.to_owned(),
                value: Some(value.to_string()),
                source: (*source).into(),
            });
            EffectiveConfig { name: name.to_owned(), synonyms: synonyms.collect(), ..Default::default() }
        };
        let broker = BrokerConfigs(vec![
            config("log.retention.hours", &[(StaticBrokerConfig, "24"), (DefaultConfig, "168")]),
            config("log.retention.ms", &[(DynamicDefaultBrokerConfig, "5000")]),
        ]);
        for (above, name, value, source) in [
            (DynamicTopicConfig, "retention.ms", "5000", DynamicDefaultBrokerConfig),
            (DynamicDefaultBrokerConfig, "log.retention.ms", "86400000", StaticBrokerConfig),
            (DynamicBrokerConfig, "log.retention.hours", "24", StaticBrokerConfig),
            (DynamicTopicConfig, "cleanup.policy", "delete", DefaultConfig),
        ] {
            assert_eq!(broker.below(above, name), InheritedValue { value: Some(value.to_owned()), source }, "{name}");
        }
    }
}
