//! Topic configs. The effective value is the topic's override, else that of the corresponding broker config (its
//! synonym), else the built-in default.
//!
//! `SYNONYMS` is Kafka's table (`ServerTopicConfigSynonyms`): `retention.ms` falls back to `log.retention.ms`, then
//! `log.retention.minutes`, then `log.retention.hours`, each converted to milliseconds. `TopicDefaults` holds the
//! broker's values, and combines them with a topic's overrides into a `TopicConfig`.
//!
//! `resolve` and `check_change` validate a change before it is made. The metadata may still hold invalid values,
//! because another version wrote them or the broker's defaults have changed. A broker therefore uses
//! `effective_config`, which never fails: it ignores an invalid value, and never deletes records because of one.

use std::collections::BTreeMap;

use super::definition::{list, parse_double, topic_definition};
use super::ignored::{IgnoredConfig, KEEPING, MAX_COMPACTION_LAG, MIN_COMPACTION_LAG};
use super::invalid::InvalidConfig;
use super::properties::Properties;
use super::reader::ConfigReader;
use super::registry::SubjectStrategy;
use super::tiering;

const MINUTE_MS: i64 = 60 * 1000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// A topic config with the broker configs that provide its default, in order of precedence. Each broker config has a
/// factor that converts it to the topic config's unit.
type Synonym = (&'static str, &'static [(&'static str, i64)]);

const SYNONYMS: &[Synonym] = &[
    ("cleanup.policy", &[("log.cleanup.policy", 1)]),
    ("compression.gzip.level", &[("compression.gzip.level", 1)]),
    ("compression.lz4.level", &[("compression.lz4.level", 1)]),
    ("compression.type", &[("compression.type", 1)]),
    ("compression.zstd.level", &[("compression.zstd.level", 1)]),
    ("delete.retention.ms", &[("log.cleaner.delete.retention.ms", 1)]),
    ("file.delete.delay.ms", &[("log.segment.delete.delay.ms", 1)]),
    ("flush.messages", &[("log.flush.interval.messages", 1)]),
    ("flush.ms", &[("log.flush.interval.ms", 1), ("log.flush.scheduler.interval.ms", 1)]),
    ("index.interval.bytes", &[("log.index.interval.bytes", 1)]),
    ("local.retention.bytes", &[("log.local.retention.bytes", 1)]),
    ("local.retention.ms", &[("log.local.retention.ms", 1)]),
    ("max.compaction.lag.ms", &[("log.cleaner.max.compaction.lag.ms", 1)]),
    ("max.decompressed.message.bytes", &[("max.decompressed.message.bytes", 1)]),
    ("max.message.bytes", &[("message.max.bytes", 1)]),
    ("message.timestamp.after.max.ms", &[("log.message.timestamp.after.max.ms", 1)]),
    ("message.timestamp.before.max.ms", &[("log.message.timestamp.before.max.ms", 1)]),
    ("message.timestamp.type", &[("log.message.timestamp.type", 1)]),
    ("min.cleanable.dirty.ratio", &[("log.cleaner.min.cleanable.ratio", 1)]),
    ("min.compaction.lag.ms", &[("log.cleaner.min.compaction.lag.ms", 1)]),
    ("min.insync.replicas", &[("min.insync.replicas", 1)]),
    ("odradek.write.caching", &[("odradek.write.caching", 1)]),
    ("preallocate", &[("log.preallocate", 1)]),
    ("remote.copy.lag.bytes", &[("log.remote.copy.lag.bytes", 1)]),
    ("remote.copy.lag.ms", &[("log.remote.copy.lag.ms", 1)]),
    ("retention.bytes", &[("log.retention.bytes", 1)]),
    (
        "retention.ms",
        &[("log.retention.ms", 1), ("log.retention.minutes", MINUTE_MS), ("log.retention.hours", HOUR_MS)],
    ),
    ("segment.bytes", &[("log.segment.bytes", 1)]),
    ("segment.index.bytes", &[("log.index.size.max.bytes", 1)]),
    ("segment.jitter.ms", &[("log.roll.jitter.ms", 1), ("log.roll.jitter.hours", HOUR_MS)]),
    ("segment.ms", &[("log.roll.ms", 1), ("log.roll.hours", HOUR_MS)]),
    ("unclean.leader.election.enable", &[("unclean.leader.election.enable", 1)]),
];

/// Returns the broker configs that provide the default for `topic_config`, in order of precedence.
pub fn broker_synonym(topic_config: &str) -> impl Iterator<Item = &'static str> {
    synonyms(topic_config).iter().map(|(name, _)| *name)
}

/// Returns the broker config that sets the default for `topic_config`, and its value in the topic config's unit.
/// `of_broker` looks up the broker's values.
pub fn topic_default<'a>(
    topic_config: &str,
    mut of_broker: impl FnMut(&'static str) -> Option<&'a str>,
) -> Option<(&'static str, String)> {
    let (name, unit, text) =
        synonyms(topic_config).iter().find_map(|(name, unit)| Some((*name, *unit, of_broker(name)?.trim())))?;
    match text.parse::<i64>() {
        Ok(number) if unit > 1 && number > 0 => Some((name, number.saturating_mul(unit).to_string())),
        _ => Some((name, text.to_owned())),
    }
}

fn synonyms(topic_config: &str) -> &'static [(&'static str, i64)] {
    SYNONYMS.iter().find(|(name, _)| *name == topic_config).map_or(&[], |(_, synonyms)| synonyms)
}

/// Validates one topic config. The error is Kafka's message for INVALID_CONFIG.
pub fn validate_topic_config(name: &str, value: &str) -> Result<(), InvalidConfig> {
    let unknown = || InvalidConfig::UnknownName { resource: "topic", name: name.to_owned() };
    topic_definition(name).ok_or_else(unknown)?.validate(value)
}

/// `compression.type`: the compression of stored batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CompressionType {
    /// Keeps the compression that the producer used.
    #[default]
    Producer,
    Uncompressed,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// `message.timestamp.type`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MessageTimestampType {
    /// The timestamp that the producer set.
    #[default]
    CreateTime,
    /// The broker's time when it appends the batch.
    LogAppendTime,
}

macro_rules! topic_config {
    ($($(#[$doc:meta])* $field:ident: $type:ty = $name:literal,)*) => {
        /// The effective configs of one topic. `i64::MAX` and negative numbers have the same meaning as in Kafka.
        #[derive(Clone, Debug, PartialEq)]
        pub struct TopicConfig {
            $(
                #[doc = concat!("`", $name, "`.")]
                $(#[$doc])*
                pub $field: $type,
            )*
        }

        impl TopicConfig {
            /// Names of the configs in these fields.
            pub const NAMES: &'static [&'static str] = &[$($name),*];

            /// Builds the config from `value`, which returns validated text, or `None` for an unset config without a
            /// default (`internal.segment.bytes`).
            fn read(value: impl Fn(&'static str) -> Option<String>) -> Self {
                Self { $($field: <$type as TopicConfigValue>::read(value($name).as_deref()),)* }
            }
        }
    };
}

topic_config! {
    balance_enable: bool = "odradek.balance.enable",
    cleanup_policy: CleanupPolicy = "cleanup.policy",
    compression: CompressionType = "compression.type",
    compression_gzip_level: i32 = "compression.gzip.level",
    compression_lz4_level: i32 = "compression.lz4.level",
    compression_zstd_level: i32 = "compression.zstd.level",
    /// How long a compacted log keeps a tombstone.
    delete_retention_ms: i64 = "delete.retention.ms",
    /// The delay between renaming a deleted segment's files and removing them.
    file_delete_delay_ms: i64 = "file.delete.delay.ms",
    errors_deadletterqueue_group_enable: bool = "errors.deadletterqueue.group.enable",
    /// The number of records after which the log is fsynced.
    flush_messages: i64 = "flush.messages",
    /// The time since the last fsync after which appended records are fsynced.
    flush_ms: i64 = "flush.ms",
    /// The next batch gets an entry in the offset index once more than this many bytes have been written since the last
    /// entry.
    index_interval_bytes: i32 = "index.interval.bytes",
    /// Overrides `segment.bytes`, and may be below its minimum of 1 MiB.
    internal_segment_bytes: Option<i32> = "internal.segment.bytes",
    key_schema_validation: bool = "confluent.key.schema.validation",
    key_subject_strategy: SubjectStrategy = "confluent.key.subject.name.strategy",
    /// -2 means the same as `retention.bytes`. Use [`Self::effective_local_retention_bytes`] for the resolved value.
    local_retention_bytes: i64 = "local.retention.bytes",
    /// -2 means the same as `retention.ms`. Use [`Self::effective_local_retention_ms`] for the resolved value.
    local_retention_ms: i64 = "local.retention.ms",
    max_compaction_lag_ms: i64 = "max.compaction.lag.ms",
    /// The maximum uncompressed size of a record in a compressed batch.
    max_decompressed_message_bytes: i32 = "max.decompressed.message.bytes",
    /// The maximum size of a record batch, after compression.
    max_message_bytes: i32 = "max.message.bytes",
    message_timestamp_after_max_ms: i64 = "message.timestamp.after.max.ms",
    message_timestamp_before_max_ms: i64 = "message.timestamp.before.max.ms",
    message_timestamp_type: MessageTimestampType = "message.timestamp.type",
    min_cleanable_dirty_ratio: f64 = "min.cleanable.dirty.ratio",
    min_compaction_lag_ms: i64 = "min.compaction.lag.ms",
    min_insync_replicas: i32 = "min.insync.replicas",
    preallocate: bool = "preallocate",
    /// -1 means the same as the local retention. Use [`Self::effective_remote_copy_lag_bytes`] for the resolved value.
    remote_copy_lag_bytes: i64 = "remote.copy.lag.bytes",
    /// -1 means the same as the local retention. Use [`Self::effective_remote_copy_lag_ms`] for the resolved value.
    remote_copy_lag_ms: i64 = "remote.copy.lag.ms",
    remote_log_copy_disable: bool = "remote.log.copy.disable",
    remote_log_delete_on_disable: bool = "remote.log.delete.on.disable",
    remote_storage_enable: bool = "remote.storage.enable",
    dead_letters_enable: bool = "errors.deadletterqueue.group.enable",
    /// The size limit of a partition, or -1 for no limit.
    retention_bytes: i64 = "retention.bytes",
    /// The age limit of records, or -1 for no limit.
    retention_ms: i64 = "retention.ms",
    segment_bytes: i32 = "segment.bytes",
    segment_index_bytes: i32 = "segment.index.bytes",
    segment_jitter_ms: i64 = "segment.jitter.ms",
    segment_ms: i64 = "segment.ms",
    unclean_leader_election_enable: bool = "unclean.leader.election.enable",
    value_schema_validation: bool = "confluent.value.schema.validation",
    value_subject_strategy: SubjectStrategy = "confluent.value.subject.name.strategy",
    /// True if a replica has a record as soon as it is in the page cache, unless `flush.messages` is 1.
    write_caching: bool = "odradek.write.caching",
}

impl TopicConfig {
    /// Returns the size at which a segment is rolled.
    pub fn segment_bytes(&self) -> i32 {
        self.internal_segment_bytes.unwrap_or(self.segment_bytes)
    }

    fn check_lags(&self) -> Result<(), InvalidConfig> {
        if self.min_compaction_lag_ms <= self.max_compaction_lag_ms {
            return Ok(());
        }
        Err(InvalidConfig::CompactionLags { min: self.min_compaction_lag_ms, max: self.max_compaction_lag_ms })
    }
}

impl Default for TopicConfig {
    fn default() -> Self {
        TopicDefaults::default().config
    }
}

/// The value of `cleanup.policy`, which may contain `delete`, `compact`, both or neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CleanupPolicy {
    pub delete: bool,
    pub compact: bool,
}

/// A broker's defaults for topic configs.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicDefaults {
    config: TopicConfig,
    /// The defaults that the broker's properties set, by topic config name. Each entry has the name of the broker
    /// config, and its value in the topic config's unit.
    set: BTreeMap<&'static str, (&'static str, String)>,
}

impl TopicDefaults {
    /// Reads the broker configs that provide topic defaults. Invalid values are skipped, and reported unless
    /// `check_all` has already done so.
    pub(super) fn read(reader: &mut ConfigReader<'_>) -> Self {
        for name in ["log.retention.ms", "log.retention.minutes", "log.retention.hours"] {
            let number = reader.get(name).and_then(|entry| entry.value.trim().parse::<i64>().ok());
            if number.is_some_and(|number| number == 0 || number < -1) {
                reader.refuse(name, "Value must be at least 1, or -1 for no limit");
            }
        }

        let mut set = BTreeMap::new();
        for (topic_config, _) in SYNONYMS {
            let Some((name, value)) = topic_default(topic_config, |name| Some(reader.get(name)?.value.as_str())) else {
                continue;
            };
            match validate_topic_config(topic_config, &value) {
                Ok(()) => {
                    set.insert(*topic_config, (name, value));
                }
                Err(problem) => {
                    let text = reader.get(name).map_or("", |entry| entry.value.trim());
                    let known = super::definition::broker_definition(name).is_some_and(|d| d.check(text).is_err());
                    if !known {
                        reader.refuse(name, format!("stands for the topics' {topic_config}: {problem}"));
                    }
                }
            }
        }

        let config = TopicConfig::read(|name| match set.get(name) {
            Some((_, value)) => Some(value.clone()),
            None => topic_definition(name)?.default.map(str::to_owned),
        });
        if let Err(problem) = config.check_lags() {
            reader.refuse("log.cleaner.min.compaction.lag.ms", problem);
        }
        Self { config, set }
    }

    /// Returns the configs of a topic that has no overrides.
    pub fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// Validates `overrides` and returns the resulting configs of a topic. The error is Kafka's message for
    /// INVALID_CONFIG.
    pub fn resolve<'a>(
        &self,
        overrides: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<TopicConfig, InvalidConfig> {
        let overrides: BTreeMap<&str, &str> = overrides.into_iter().collect();
        if overrides.is_empty() {
            return Ok(self.config.clone());
        }
        overrides.iter().try_for_each(|(name, value)| validate_topic_config(name, value))?;
        let mut config = TopicConfig::read(|name| match overrides.get(name) {
            Some(value) => Some((*value).to_owned()),
            None => self.get(name).map(|(value, _)| value.to_owned()),
        });
        config.check_lags()?;
        let conflict = config.settle_tiering().into_iter().next();
        conflict.map_or(Ok(config), |conflict| Err(conflict.problem))
    }

    /// Returns the effective configs of a topic whose `overrides` may be invalid, and the values that are ignored.
    ///
    /// An ignored value falls back to the broker's default, with two exceptions that protect records. If the config
    /// controls record deletion, all records are retained. If `max.compaction.lag.ms` conflicts with
    /// `min.compaction.lag.ms`, the maximum is ignored, even if the topic sets it and only inherits the minimum. A
    /// tiered topic stays tiered, and ignores the values that conflict with tiering.
    pub fn effective_config<'a>(
        &self,
        overrides: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> EffectiveTopicConfig {
        let mut ignored_configs = Vec::new();
        let mut counting = BTreeMap::new();
        for (name, value) in overrides {
            let problem = match validate_topic_config(name, value) {
                Ok(()) => {
                    counting.insert(name, value);
                    continue;
                }
                Err(problem) => problem,
            };
            let keeping = KEEPING.iter().find(|(keeping, _)| *keeping == name).map(|(_, value)| *value);
            counting.extend(keeping.map(|value| (name, value)));
            let in_force = keeping.or_else(|| self.get(name).map(|(value, _)| value));
            ignored_configs.push(IgnoredConfig::new(name, problem, in_force));
        }

        let mut config = TopicConfig::read(|name| match counting.get(name) {
            Some(value) => Some((*value).to_owned()),
            None => self.get(name).map(|(value, _)| value.to_owned()),
        });

        if let Err(problem) = config.check_lags() {
            config.max_compaction_lag_ms = i64::MAX;
            // An unlimited default only suspends compaction while a broker's file is unknown. The topic is not at fault.
            if config.min_compaction_lag_ms < i64::MAX || counting.contains_key("min.compaction.lag.ms") {
                ignored_configs.push(IgnoredConfig::new(MAX_COMPACTION_LAG, problem, Some(UNLIMITED)));
            }
        }
        ignored_configs.extend(config.settle_tiering());
        EffectiveTopicConfig { config, ignored_configs }
    }

    /// Validates a change to a topic's configs. `after` is the complete set of overrides, and `changed` selects the
    /// names that changed. Values that were already invalid do not block the change. The error is Kafka's message for
    /// INVALID_CONFIG.
    pub fn check_change<'a>(
        &self,
        after: impl IntoIterator<Item = (&'a str, &'a str)>,
        changed: impl Fn(&str) -> bool,
    ) -> Result<(), InvalidConfig> {
        let EffectiveTopicConfig { config, ignored_configs } = self.effective_config(after);
        let is_new = |ignored: &IgnoredConfig| {
            changed(&ignored.name)
                || ignored.name == MAX_COMPACTION_LAG && changed(MIN_COMPACTION_LAG)
                || config.remote_storage_enable && tiering::is_caused_by(ignored, &changed)
        };
        let ignored = ignored_configs.into_iter().find(is_new);
        ignored.map_or(Ok(()), |ignored| Err(ignored.problem))
    }

    /// Returns the names of the topic configs whose defaults differ between `self` and `other`.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'static str> + 'a {
        let names = SYNONYMS.iter().map(|(name, _)| *name);
        names.filter(|name| self.get(name).map(|(value, _)| value) != other.get(name).map(|(value, _)| value))
    }

    /// Returns the default for `topic_config` in the topic config's unit, and the broker config that sets it. The
    /// broker config is `None` if Kafka's built-in default applies.
    pub fn get(&self, topic_config: &str) -> Option<(&str, Option<&'static str>)> {
        match self.set.get(topic_config) {
            Some((synonym, value)) => Some((value, Some(*synonym))),
            None => topic_definition(topic_config)?.default.map(|value| (value, None)),
        }
    }
}

impl Default for TopicDefaults {
    /// Returns Kafka's built-in defaults.
    fn default() -> Self {
        Self::read(&mut ConfigReader::new(&Properties::default()))
    }
}

const UNLIMITED: &str = "9223372036854775807";

/// The effective configs of a topic, and the configs that could not be applied.
#[derive(Clone, Debug, PartialEq)]
pub struct EffectiveTopicConfig {
    pub config: TopicConfig,
    /// Overrides of the topic and defaults of the broker that are ignored.
    pub ignored_configs: Vec<IgnoredConfig>,
}

/// A type that a field of `TopicConfig` can be parsed into.
trait TopicConfigValue {
    fn read(text: Option<&str>) -> Self;
}

macro_rules! parsed {
    ($($type:ty),*) => {$(
        impl TopicConfigValue for $type {
            fn read(text: Option<&str>) -> Self {
                // The value has been validated and every field of these types has a default, so parsing does not fail.
                text.and_then(|text| text.trim().parse().ok()).unwrap_or_default()
            }
        }
    )*};
}

parsed!(i32, i64);

impl TopicConfigValue for f64 {
    fn read(text: Option<&str>) -> Self {
        text.and_then(parse_double).unwrap_or_default()
    }
}

impl TopicConfigValue for Option<i32> {
    fn read(text: Option<&str>) -> Self {
        text.and_then(|text| text.trim().parse().ok())
    }
}

impl TopicConfigValue for bool {
    fn read(text: Option<&str>) -> Self {
        text.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
    }
}

impl TopicConfigValue for CleanupPolicy {
    fn read(text: Option<&str>) -> Self {
        let has = |policy| list(text.unwrap_or_default()).any(|item| item == policy);
        Self { delete: has("delete"), compact: has("compact") }
    }
}

impl TopicConfigValue for CompressionType {
    fn read(text: Option<&str>) -> Self {
        match text.map(str::trim) {
            Some("uncompressed") => Self::Uncompressed,
            Some("gzip") => Self::Gzip,
            Some("snappy") => Self::Snappy,
            Some("lz4") => Self::Lz4,
            Some("zstd") => Self::Zstd,
            _ => Self::Producer,
        }
    }
}

impl TopicConfigValue for SubjectStrategy {
    fn read(text: Option<&str>) -> Self {
        match text.and_then(|text| text.trim().rsplit('.').next()) {
            Some("RecordNameStrategy") => Self::Record,
            Some("TopicRecordNameStrategy") => Self::TopicAndRecord,
            _ => Self::Topic,
        }
    }
}

impl TopicConfigValue for MessageTimestampType {
    fn read(text: Option<&str>) -> Self {
        match text.map(str::trim) {
            Some("LogAppendTime") => Self::LogAppendTime,
            _ => Self::CreateTime,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{broker_definition, topic_definitions};

    fn defaults(text: &str) -> Result<TopicDefaults, String> {
        let properties = Properties::parse(text, "f").expect("parsed");
        let mut reader = ConfigReader::new(&properties);
        reader.check_all();
        let defaults = TopicDefaults::read(&mut reader);
        match reader.errors.first() {
            None => Ok(defaults),
            Some(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn every_topic_config_has_a_field_and_every_synonym_exists() {
        for definition in topic_definitions() {
            if definition.name.ends_with(".replication.throttled.replicas") {
                continue;
            }
            assert!(TopicConfig::NAMES.contains(&definition.name), "{}", definition.name);
        }
        for (topic_config, synonyms) in SYNONYMS {
            let topic = topic_definition(topic_config).expect("a topic config");
            for (name, unit) in *synonyms {
                let broker = broker_definition(name).expect("a broker config");
                if *unit == 1 && *name != "log.flush.interval.ms" && !name.ends_with(".ms") {
                    assert_eq!(topic.default, broker.default, "{topic_config} {name}");
                }
            }
        }
    }

    #[test]
    fn a_topic_falls_back_to_the_broker_and_then_to_kafka() {
        let kafka = TopicConfig::default();
        assert_eq!((kafka.retention_ms, kafka.segment_ms), (7 * 24 * HOUR_MS, 7 * 24 * HOUR_MS));
        assert_eq!((kafka.segment_bytes(), kafka.max_message_bytes), (1 << 30, 1_048_588));
        assert_eq!(kafka.cleanup_policy, CleanupPolicy { delete: true, compact: false });

        let broker =
            defaults("log.retention.hours=1\nlog.retention.minutes=2\nlog.roll.jitter.hours=0").expect("valid");
        assert_eq!(broker.config().retention_ms, 2 * MINUTE_MS);
        assert_eq!(broker.get("retention.ms"), Some(("120000", Some("log.retention.minutes"))));
        assert_eq!(broker.get("segment.bytes"), Some(("1073741824", None)));
        assert_eq!(broker.get("internal.segment.bytes"), None);

        let topic = broker.resolve([("retention.ms", "-1"), ("cleanup.policy", "compact,delete")]).expect("valid");
        assert_eq!(topic.retention_ms, -1);
        assert_eq!(topic.cleanup_policy, CleanupPolicy { delete: true, compact: true });
        assert_eq!(defaults("log.retention.hours=-1").expect("valid").config().retention_ms, -1);
        assert_eq!(broker.resolve([("internal.segment.bytes", "100")]).expect("valid").segment_bytes(), 100);
    }

    #[test]
    fn invalid_values_get_kafkas_messages() {
        let message = |name, value| validate_topic_config(name, value).unwrap_err().to_string();
        assert_eq!(message("nope", "1"), "Unknown topic config name: nope");
        assert_eq!(
            message("retention.ms", "soon"),
            "Invalid value soon for configuration retention.ms: Not a number of type LONG"
        );
        let broker = TopicDefaults::default();
        let conflict = [("cleanup.policy", "compact"), ("min.compaction.lag.ms", "5"), ("max.compaction.lag.ms", "4")];
        assert!(broker.resolve(conflict).unwrap_err().to_string().contains("(5) > max.compaction.lag.ms (4)"));
        assert!(broker.resolve([("segment.bytes", "10")]).is_err());
        assert!(defaults("log.retention.hours=0").unwrap_err().starts_with("f:1: log.retention.hours"));
        assert!(defaults("log.segment.bytes=10").unwrap_err().contains("Value must be at least 1048576"));
    }

    fn names(effective: &EffectiveTopicConfig) -> Vec<&str> {
        effective.ignored_configs.iter().map(|ignored| ignored.name.as_str()).collect()
    }

    #[test]
    fn an_invalid_config_affects_no_other() {
        let broker = defaults("log.cleaner.max.compaction.lag.ms=100\nlog.segment.bytes=2000000").expect("valid");
        let kept = [("retention.ms", "-1"), ("cleanup.policy", "compact"), ("min.insync.replicas", "2")];
        for (ignored, value, expected) in [
            ("min.compaction.lag.ms", "200", "max.compaction.lag.ms"),
            // Written by Kafka 3.9, and smaller than 4.x allows.
            ("message.downconversion.enable", "false", "message.downconversion.enable"),
            ("segment.bytes", "500000", "segment.bytes"),
        ] {
            let effective = broker.effective_config(kept.into_iter().chain([(ignored, value)]));
            assert_eq!(names(&effective), [expected]);
            let config = &effective.config;
            assert_eq!((config.retention_ms, config.min_insync_replicas), (-1, 2), "{ignored}");
            assert_eq!(config.cleanup_policy, CleanupPolicy { delete: false, compact: true }, "{ignored}");
            assert_eq!(config.segment_bytes, 2_000_000, "{ignored}");
        }
        let effective = broker.effective_config([("min.compaction.lag.ms", "200")]);
        assert_eq!((effective.config.min_compaction_lag_ms, effective.config.max_compaction_lag_ms), (200, i64::MAX));
        assert_eq!(names(&broker.effective_config(kept)), Vec::<&str>::new());
    }

    #[test]
    fn an_invalid_value_deletes_no_records() {
        let broker = defaults("log.retention.ms=1\nlog.retention.bytes=1").expect("valid");
        let effective = broker.effective_config(KEEPING.iter().map(|(name, _)| (*name, "soon")));
        assert_eq!(effective.ignored_configs.len(), KEEPING.len());
        let config = effective.config;
        assert_eq!((config.retention_ms, config.retention_bytes), (-1, -1));
        assert_eq!(config.cleanup_policy, CleanupPolicy { delete: false, compact: false });
        assert_eq!((config.delete_retention_ms, config.min_compaction_lag_ms), (i64::MAX, i64::MAX));
    }

    #[test]
    fn a_change_is_checked_without_the_unchanged_configs() {
        let broker = TopicDefaults::default();
        let after = [("segment.bytes", "500000"), ("no.such", "1"), ("retention.ms", "-1")];
        let check = |changed: &str| broker.check_change(after, |name| name == changed);
        assert_eq!(check("retention.ms"), Ok(()));
        assert!(check("segment.bytes").unwrap_err().to_string().contains("at least 1048576"));
        assert_eq!(check("no.such").unwrap_err().to_string(), "Unknown topic config name: no.such");
        let after = [("min.compaction.lag.ms", "5"), ("max.compaction.lag.ms", "4"), ("flush.ms", "1")];
        for (changed, is_refused) in
            [("min.compaction.lag.ms", true), ("max.compaction.lag.ms", true), ("flush.ms", false)]
        {
            assert_eq!(broker.check_change(after, |name| name == changed).is_err(), is_refused, "{changed}");
        }
    }
}
