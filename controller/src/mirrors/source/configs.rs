//! The configs that a mirrored topic takes from the source.
//!
//! These are the topic's own configs, and some that it inherits from the source's brokers. A source that keeps records for ever by
//! `log.retention.ms` would otherwise have a copy that deletes them after a week.

use std::collections::BTreeMap;

use odradek_client::cluster::configs::describe;
use odradek_client::kafka::BrokerClient;
use odradek_client::relay::Relay;
use odradek_client::relay::configs::describe_configs;
use odradek_common::ErrorCode;
use odradek_proto::admin::{ConfigResource, ConfigResourceType, ConfigSource, DescribeConfigsRequest};
use odradek_wire::describe_configs_response::DescribeConfigsResourceResult;

use super::{SourceError, SourceState};
use crate::mirrors::remarks::{on_topic, remark};

/// A response lists all configs of each topic, of which few are kept.
const TOPICS_AT_ONCE: usize = 500;

/// The configs that decide which records a topic accepts and keeps, with their names at a broker.
const INHERITED: [(&str, &str); 8] = [
    ("cleanup.policy", "log.cleanup.policy"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
    ("max.message.bytes", "message.max.bytes"),
    ("message.timestamp.type", "log.message.timestamp.type"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
];
/// In the order of their precedence below `log.retention.ms`, with their milliseconds.
const RETENTION_UNITS: [(&str, i64); 2] = [("log.retention.minutes", 60_000), ("log.retention.hours", 3_600_000)];

type ConfigValues = BTreeMap<String, String>;

/// Fills in the configs of the topics in `state`, or names the reason why they stay unknown.
pub(super) async fn read(source: &mut BrokerClient, local: &Relay, state: &mut SourceState) -> Result<(), SourceError> {
    let Some(defaults) = local_defaults(local).await else {
        let message = "topics and configs do not follow the source, because no broker of this cluster answers";
        state.remarks.problems.push(remark("unknown", message, "`odradek status` shows the brokers"));
        return Ok(());
    };
    for topics in state.topics.chunks_mut(TOPICS_AT_ONCE) {
        let resources = Vec::from_iter(topics.iter().map(|topic| (ConfigResourceType::Topic, topic.name.clone())));
        let results = describe(source, &resources, &[]).await?;
        let results = BTreeMap::from_iter(results.iter().map(|result| (result.resource_name.as_str(), result)));
        for topic in topics {
            // Every topic has configs. An empty list would remove the retention that was copied before.
            match results.get(topic.name.as_str()).filter(|it| it.error_code != 0 || !it.configs.is_empty()) {
                Some(result) if result.error_code == 0 => topic.configs = Some(copied(&result.configs, &defaults)),
                refusal => {
                    let reason = refusal.map_or("no answer", |result| ErrorCode::from_code(result.error_code).name());
                    let message = format!("the configs of topic {} cannot be read at the source: {reason}", topic.name);
                    let remedy = "grant DESCRIBE_CONFIGS on the topic there; no topic is created without its configs";
                    state.remarks.problems.push(on_topic(&topic.name, remark("topic", message, remedy)));
                }
            }
        }
    }
    Ok(())
}

/// The values of [`INHERITED`] for a topic of this cluster that sets none. Only brokers know their files.
async fn local_defaults(local: &Relay) -> Option<ConfigValues> {
    let mut names = Vec::from(INHERITED.map(|(_, name)| name.to_owned()));
    names.extend(RETENTION_UNITS.map(|(name, _)| name.to_owned()));
    let request = DescribeConfigsRequest { names, ..Default::default() };
    for peer in local.brokers() {
        let broker = ConfigResource { r#type: ConfigResourceType::Broker.into(), name: Some(peer.id.to_string()) };
        let described = describe_configs(local, vec![broker], &request).await.pop()?;
        if described.error.is_empty() {
            let values = described.configs.into_iter().filter_map(|config| Some((config.name, config.value?)));
            return Some(topic_defaults(&values.collect()));
        }
    }
    None
}

fn topic_defaults(broker: &ConfigValues) -> ConfigValues {
    let millis = |(name, unit): (&str, i64)| Some(broker.get(name)?.parse::<i64>().ok()?.saturating_mul(unit).max(-1));
    let retention = RETENTION_UNITS.into_iter().find_map(millis);
    let mut defaults = ConfigValues::from_iter(retention.map(|millis| ("retention.ms".to_owned(), millis.to_string())));
    defaults.extend(INHERITED.into_iter().filter_map(|(name, key)| Some((name.to_owned(), broker.get(key)?.clone()))));
    defaults
}

/// An inherited value is judged by itself, because Kafka reports one from `log.retention.hours` as its built-in default.
fn copied(configs: &[DescribeConfigsResourceResult], defaults: &ConfigValues) -> ConfigValues {
    let copied = configs.iter().filter_map(|config| {
        let value = config.value.as_deref()?;
        let is_own = config.config_source == ConfigSource::DynamicTopicConfig as i8;
        let differs = defaults.get(config.name.as_str()).is_some_and(|default| default != value);
        // Tools leave these behind, and they have no effect.
        let is_idle = value.is_empty() && config.name.ends_with(".throttled.replicas");
        (is_own && !is_idle || differs).then(|| (config.name.to_string(), value.to_owned()))
    });
    copied.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_config_is_copied_if_the_copy_would_keep_other_records() {
        let at_source = [
            ("retention.ms", "7200000", ConfigSource::DefaultConfig),
            ("segment.bytes", "2000000", ConfigSource::StaticBrokerConfig),
            ("segment.ms", "5", ConfigSource::DynamicTopicConfig),
        ]
        .map(|(name, value, source)| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some(value.into()),
            config_source: source as i8,
            ..Default::default()
        });
        for (here, expected) in [
            (&[("log.retention.hours", "2")][..], "segment.ms"),
            (&[("log.retention.hours", "-1")], "retention.ms segment.ms"),
            (&[("log.retention.hours", "1"), ("log.retention.minutes", "120")], "segment.ms"),
            (&[("log.retention.hours", "2"), ("log.retention.ms", "1")], "retention.ms segment.ms"),
        ] {
            let broker = here.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
            let names = Vec::from_iter(copied(&at_source, &topic_defaults(&broker)).into_keys());
            assert_eq!(names.join(" "), expected, "{here:?}");
        }
    }
}
