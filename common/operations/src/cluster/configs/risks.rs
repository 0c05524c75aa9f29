//! Decides what a config change does to a topic's records and producers. It does no I/O.
//!
//! The previews of `odradek config set`, the console and the admin API, and the plan of `odradek cluster apply`, all
//! use these rules. A risk follows from the configs and the ISRs, not from the records that exist at the moment.

use std::collections::BTreeMap;

use odradek_common::config::{ConfigType, topic_definition};
use odradek_proto::admin::{ConfigChange, ConfigOperation, ConfigSource, ExpectedConfigs};
use odradek_wire::describe_configs_response::DescribeConfigsResult;

use super::inherited::BrokerConfigs;
use super::loss::{ConfigEdits, ConfigValues, POLICY_CONFIGS, TIERED, UNCLEAN, has_policy, is_on};
use crate::cluster::record_loss::KeptRecords;

const POLICY: &str = "cleanup.policy";
const MIN_ISR: &str = "min.insync.replicas";
const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];
/// The configs for which a lower value lets compaction remove records sooner.
const COMPACTION: [&str; 3] = ["delete.retention.ms", "max.compaction.lag.ms", "min.compaction.lag.ms"];
const MESSAGE_BYTES: &str = "max.message.bytes";
/// Kafka's default of `max.message.bytes`. If a topic has a higher limit, a producer is assumed to need it.
const MESSAGE_BYTES_DEFAULT: u64 = 1_048_588;
/// The limits on what a topic accepts, each with the value that a producer with Kafka's defaults can reach:
/// its `max.request.size`, its `delivery.timeout.ms`, and as much for a clock that runs ahead.
const PRODUCER_LIMITS: [(&str, u64); 3] = [
    (MESSAGE_BYTES, 1_048_576),
    ("message.timestamp.before.max.ms", 120_000),
    ("message.timestamp.after.max.ms", 120_000),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigRisk {
    ShorterRetention,
    Compaction,
    SoonerCompaction,
    Untiering,
    UncleanElections,
    TooFewInSync,
    RefusedRecords,
    SingleCopy,
    UnreadableLimit,
    UnknownDefault,
}

impl ConfigRisk {
    /// Describes the risk as a phrase that follows "the change".
    pub fn text(self) -> &'static str {
        match self {
            Self::ShorterRetention => "deletes older records",
            Self::Compaction => "deletes all records of a key but the last",
            Self::SoonerCompaction => "compacts records away sooner",
            Self::Untiering => "deletes the records in the object store",
            Self::UncleanElections => "lets elections lose records",
            Self::TooFewInSync => "stops writes with acks=all, because too few replicas are in sync",
            Self::RefusedRecords => "refuses records that producers can send now",
            Self::SingleCopy => "acknowledges records that have only one copy",
            Self::UnreadableLimit => "may delete records, because a limit is not a number",
            Self::UnknownDefault => "may delete records or stop writes, because the default of a broker cannot be read",
        }
    }

    pub fn concerns_only_writes(self) -> bool {
        matches!(self, Self::TooFewInSync | Self::RefusedRecords | Self::SingleCopy)
    }
}

/// The configs of a topic, as one DescribeConfigs response reports them.
#[derive(Default)]
pub struct TopicConfigs {
    /// The configs that are set on the topic itself.
    pub own: ConfigValues,
    /// The other [`POLICY_CONFIGS`], each with the code of its source.
    pub inherited: BTreeMap<String, (String, i8)>,
}

impl TopicConfigs {
    pub fn of(result: &DescribeConfigsResult) -> Self {
        let mut configs = Self::default();
        // Sensitive configs are reported without a value, and are skipped.
        for (config, value) in result.configs.iter().filter_map(|config| Some((config, config.value.as_ref()?))) {
            if config.config_source == ConfigSource::DynamicTopicConfig as i8 {
                configs.own.insert(config.name.to_string(), value.to_string());
            } else if POLICY_CONFIGS.contains(&config.name.as_str()) {
                configs.inherited.insert(config.name.to_string(), (value.to_string(), config.config_source));
            }
        }
        configs
    }

    /// Returns the condition that the configs on which a risk depends, and the `others`, are still as they were read.
    pub fn expected<'a>(&self, others: impl Iterator<Item = &'a str>) -> ExpectedConfigs {
        let mut expected = ExpectedConfigs::default();
        for name in others.filter(|name| !POLICY_CONFIGS.contains(name)).chain(POLICY_CONFIGS) {
            match self.own.get(name) {
                Some(value) => drop(expected.values.insert(name.to_owned(), value.clone())),
                None => expected.unset.push(name.to_owned()),
            }
        }
        expected
    }

    /// Returns the code of the source from which a config has its value. A lower code has a higher precedence.
    fn source(&self, name: &str) -> i8 {
        if self.own.contains_key(name) {
            return ConfigSource::DynamicTopicConfig as i8;
        }
        self.inherited.get(name).map_or(ConfigSource::DefaultConfig as i8, |(_, source)| *source)
    }

    /// Returns the effective [`POLICY_CONFIGS`], with the defaults of `broker` if there is one.
    fn effective(&self, broker: Option<&BrokerConfigs>, replication_factor: usize) -> ConfigValues {
        let values = POLICY_CONFIGS.into_iter().filter_map(|name| {
            let inherited = || {
                let (reported, _) = self.inherited.get(name)?;
                let default = broker.and_then(|known| {
                    known.below(ConfigSource::DynamicTopicConfig, name).for_factor(name, replication_factor)
                });
                Some(default.unwrap_or_else(|| reported.clone()))
            };
            Some((name.to_owned(), as_read(name, &self.own.get(name).cloned().or_else(inherited)?)))
        });
        values.collect()
    }
}

/// The replicas of one partition.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaCounts {
    pub replicas: usize,
    pub in_sync: usize,
}

/// A topic that a config change affects.
#[derive(Debug, Default)]
pub struct ReachedTopic {
    pub name: String,
    /// The effective [`POLICY_CONFIGS`] before and after the change.
    pub before: ConfigValues,
    pub after: ConfigValues,
    /// The risks with the topic config that causes each, in the order of [`ConfigRisk`].
    pub risks: Vec<(ConfigRisk, &'static str)>,
    /// The new retention limits, if they are lower. They are the lowest that any broker would apply.
    pub kept: Option<KeptRecords>,
    /// True if `after` may not hold on every broker.
    pub is_partial: bool,
    /// The topic's own configs on which all this depends.
    pub expected: ExpectedConfigs,
}

impl ReachedTopic {
    /// Judges `edits` for one topic, or returns `None` if they do not affect its [`POLICY_CONFIGS`]. `defaults` has the
    /// configs of each broker, if they could be read. Only the deletion of a config needs them.
    pub fn judge(
        name: &str,
        configs: &TopicConfigs,
        partitions: &[ReplicaCounts],
        edits: ConfigEdits<'_>,
        defaults: &[Option<BrokerConfigs>],
    ) -> Option<Self> {
        let source = edits.source();
        let mut changes = edits.of_topics();
        changes.retain(|(config, _)| configs.source(config) >= source as i8);
        if changes.is_empty() {
            return None;
        }

        let factor = partitions.iter().map(|one| one.replicas).max().unwrap_or(1);
        // The brokers' config files may differ, so the change is judged once for each. `None` comes last.
        let mut brokers = Vec::from_iter(defaults.iter().flatten().map(Some));
        brokers.extend((brokers.is_empty() || brokers.len() < defaults.len()).then_some(None));
        let mut topic = Self { name: name.to_owned(), expected: configs.expected([].into_iter()), ..Self::default() };
        for (position, broker) in brokers.into_iter().enumerate() {
            let before = configs.effective(broker.filter(|_| source == ConfigSource::DynamicTopicConfig), factor);
            let mut after = before.clone();
            for (config, change) in &changes {
                let is_set_here = configs.source(config) == source as i8;
                match new_value(config, change, before.get(*config).filter(|_| is_set_here), source, broker, factor) {
                    NewValue::Known(value) => drop(after.insert((*config).to_owned(), as_read(config, &value))),
                    NewValue::Unchanged => {}
                    NewValue::Unknown => topic.add_unknown_default(config, &before, partitions),
                }
            }

            for (config, _) in &changes {
                topic.risks.extend(risks_of(config, &before, &after, partitions).map(|risk| (risk, *config)));
            }
            topic.shorten(KeptRecords::of(&before), KeptRecords::of(&after));
            if position == 0 {
                (topic.before, topic.after) = (before, after);
            } else {
                topic.is_partial |= changes.iter().any(|(config, _)| after.get(*config) != topic.after.get(*config));
            }
        }

        topic.risks.sort();
        topic.risks.dedup();
        topic.is_partial |= topic.has(ConfigRisk::UnreadableLimit);
        Some(topic)
    }

    pub fn has(&self, risk: ConfigRisk) -> bool {
        self.risks.iter().any(|(found, _)| *found == risk)
    }

    /// Returns true if the records that retention deletes cannot be counted. Brokers report only their local log sizes,
    /// so the effect of a size limit on a tiered topic is unknown.
    pub fn is_unmeasured(&self) -> bool {
        is_on(&self.after, TIERED) && self.kept.is_some_and(|kept| kept.bytes.is_some())
    }

    fn shorten(&mut self, before: KeptRecords, after: KeptRecords) {
        if after.is_less_than(before) {
            let least = self.kept.get_or_insert_default();
            least.ms = least.ms.into_iter().chain(after.ms).min();
            least.bytes = least.bytes.into_iter().chain(after.bytes).min();
        }
    }

    /// Records that `config` falls back to an unknown default, which is a risk unless no plausible default has one.
    fn add_unknown_default(&mut self, config: &'static str, before: &ConfigValues, partitions: &[ReplicaCounts]) {
        let has_risk_at = |value: &str| {
            let after = ConfigValues::from([(config.to_owned(), value.to_owned())]);
            risks_of(config, before, &after, partitions).next().is_some()
        };
        let is_risk = match config {
            MIN_ISR => has_risk_at("1") || has_risk_at("32767"),
            _ if COMPACTION.contains(&config) || RETENTION.contains(&config) => true,
            _ => [POLICY, TIERED, UNCLEAN, MESSAGE_BYTES].contains(&config),
        };
        self.is_partial = true;
        self.risks.extend(is_risk.then_some((ConfigRisk::UnknownDefault, config)));
    }
}

enum NewValue {
    Known(String),
    Unchanged,
    Unknown,
}

/// Returns the value that `change` gives to the topic config `name`. `stored` is its present value, if that comes from
/// the edited `source`.
fn new_value(
    name: &str,
    change: &ConfigChange,
    stored: Option<&String>,
    source: ConfigSource,
    broker: Option<&BrokerConfigs>,
    replication_factor: usize,
) -> NewValue {
    match change.operation() {
        ConfigOperation::Set => NewValue::Known(change.value().to_owned()),
        ConfigOperation::Delete if stored.is_none() => NewValue::Unchanged,
        ConfigOperation::Delete => broker
            .and_then(|known| known.below(source, &change.name).for_factor(name, replication_factor))
            .map_or(NewValue::Unknown, NewValue::Known),
        // For append and subtract, Kafka starts from the built-in default if the resource has no value of its own.
        operation => {
            let list = stored.map(String::as_str).or_else(|| topic_definition(name)?.default).unwrap_or_default();
            let named = Vec::from_iter(change.value().split(',').map(str::trim));
            let mut items = Vec::from_iter(list.split(',').map(str::trim).filter(|item| !named.contains(item)));
            if operation == ConfigOperation::Append {
                items.extend(named);
            }
            NewValue::Known(items.join(","))
        }
    }
}

/// Returns the risks of changing one config, given the effective values of all [`POLICY_CONFIGS`].
fn risks_of(
    config: &str,
    before: &ConfigValues,
    after: &ConfigValues,
    partitions: &[ReplicaCounts],
) -> impl Iterator<Item = ConfigRisk> + use<> {
    use ConfigRisk::*;
    // A negative limit means unlimited. `as_read` has already turned -0 into 0.
    let limit = |values: &ConfigValues| values.get(config).and_then(|it| it.parse::<u64>().ok()).unwrap_or(u64::MAX);
    let is_lower = limit(after) < limit(before);
    let gains = |policy| config == POLICY && has_policy(after, policy) && !has_policy(before, policy);
    let keeps_less = KeptRecords::of(after).is_less_than(KeptRecords::of(before));
    let batch_bytes_max = before.get(MESSAGE_BYTES).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);

    // Brokers cap `min.insync.replicas` at the replication factor.
    let required = |values: &ConfigValues, one: &ReplicaCounts| limit(values).min(one.replicas as u64) as usize;
    let newly = |holds: fn(usize, &ReplicaCounts) -> bool| {
        config == MIN_ISR
            && partitions.iter().any(|one| holds(required(after, one), one) && !holds(required(before, one), one))
    };

    let risks = [
        (keeps_less && (gains("delete") || RETENTION.contains(&config) && is_lower), ShorterRetention),
        (gains("compact"), Compaction),
        (COMPACTION.contains(&config) && is_lower && has_policy(after, "compact"), SoonerCompaction),
        (config == TIERED && is_on(before, TIERED) && !is_on(after, TIERED), Untiering),
        (config == UNCLEAN && is_on(after, UNCLEAN) && !is_on(before, UNCLEAN), UncleanElections),
        (newly(|required, one| one.in_sync < required), TooFewInSync),
        (
            is_lower && PRODUCER_LIMITS.iter().any(|(name, least)| *name == config && limit(after) < *least),
            RefusedRecords,
        ),
        // A batch must also fit into one segment.
        (
            is_lower
                && [MESSAGE_BYTES, "segment.bytes"].contains(&config)
                && batch_bytes_max > MESSAGE_BYTES_DEFAULT
                && limit(after) < batch_bytes_max,
            RefusedRecords,
        ),
        (newly(|required, _| required == 1), SingleCopy),
        (
            [before, after].iter().any(|values| values.get(config).is_some_and(|it| is_unreadable(config, it))),
            UnreadableLimit,
        ),
    ];
    risks.into_iter().filter_map(|(applies, risk)| applies.then_some(risk))
}

/// Normalises a topic config value as a broker would parse it, such as `-0` to `0`.
pub(crate) fn as_read(name: &str, value: &str) -> String {
    topic_definition(name).map_or_else(|| value.to_owned(), |definition| definition.printed(value))
}

/// Returns true if a topic config of type `Long` has a value that cannot be parsed here, so its effect is unknown.
/// Apache Kafka also accepts non-ASCII digits.
pub(super) fn is_unreadable(name: &str, value: &str) -> bool {
    topic_definition(name).is_some_and(|definition| definition.kind == ConfigType::Long)
        && value.trim().parse::<i64>().is_err()
}

#[cfg(test)]
mod tests {
    use super::ConfigRisk::*;
    use super::*;
    use crate::cluster::configs::ConfigOwnerKind;
    use crate::cluster::configs::changes::set_or_delete;

    fn pairs(text: &str) -> impl Iterator<Item = (String, String)> {
        text.split(' ').filter_map(|pair| pair.split_once('=')).map(|(name, value)| (name.into(), value.into()))
    }

    /// Judges `NAME=VALUE`, or the deletion of `NAME`, for a topic that has two replicas, of which one lags.
    fn risks(own: &str, change: &str) -> Vec<ConfigRisk> {
        let inherited = "cleanup.policy=delete retention.ms=604800000 retention.bytes=-1 delete.retention.ms=86400000 \
                         min.insync.replicas=1 max.message.bytes=1048588";
        let inherited = pairs(inherited).map(|(name, value)| (name, (value, ConfigSource::DefaultConfig as i8)));
        let configs = TopicConfigs { own: pairs(own).collect(), inherited: inherited.collect() };
        let (name, value) = pairs(change).next().unzip();
        let changes = [set_or_delete(name.as_deref().unwrap_or(change), value)];
        let edits = ConfigEdits { kind: ConfigOwnerKind::Topic, owners: &[], changes: &changes };
        let partitions = [ReplicaCounts { replicas: 2, in_sync: 1 }];
        let judged = ReachedTopic::judge("t", &configs, &partitions, edits, &[Some(BrokerConfigs(Vec::new()))]);
        judged.expect("a config with risks").risks.into_iter().map(|(risk, _)| risk).collect()
    }

    #[test]
    fn every_change_that_can_lose_records_or_stop_writes_has_a_risk() {
        for (own, change, expected) in [
            ("", "retention.ms=-1", None),
            ("", "retention.ms=518400000", Some(ShorterRetention)),
            ("", "retention.ms=-0", Some(ShorterRetention)),
            ("", "retention.bytes=-00", Some(ShorterRetention)),
            ("retention.ms=?", "retention.ms=-1", Some(UnreadableLimit)),
            ("retention.ms=-1", "retention.ms=77760000000", Some(ShorterRetention)),
            ("retention.ms=-1", "retention.ms", Some(ShorterRetention)),
            ("retention.ms=1000", "retention.ms", None),
            ("", "cleanup.policy=compact", Some(Compaction)),
            ("cleanup.policy=compact", "cleanup.policy", Some(ShorterRetention)),
            ("cleanup.policy=compact", "cleanup.policy=compact,delete", Some(ShorterRetention)),
            ("cleanup.policy=compact,delete", "cleanup.policy=compact", None),
            ("cleanup.policy=compact", "retention.ms=1", None),
            ("cleanup.policy=compact", "delete.retention.ms=1", Some(SoonerCompaction)),
            ("cleanup.policy=compact", "delete.retention.ms=-0", Some(SoonerCompaction)),
            ("remote.storage.enable=true", "remote.storage.enable=false", Some(Untiering)),
            ("", "unclean.leader.election.enable=true", Some(UncleanElections)),
            ("", "min.insync.replicas=2", Some(TooFewInSync)),
            ("min.insync.replicas=2", "min.insync.replicas=3", None),
            ("min.insync.replicas=2", "min.insync.replicas", Some(SingleCopy)),
            ("", "max.message.bytes=1048576", None),
            ("max.message.bytes=9000000", "max.message.bytes", Some(RefusedRecords)),
            ("", "max.message.bytes=102400", Some(RefusedRecords)),
        ] {
            assert_eq!(risks(own, change), Vec::from_iter(expected), "{change} with {own}");
        }
        assert_ne!(risks("remote.storage.enable=true", "remote.storage.enable"), []);
    }
}
