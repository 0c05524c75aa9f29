//! Config definitions (type, default and valid values), and the validation of values against them.
//!
//! Kafka's definitions are in `common/schema/*.json`, which is embedded in the binary and parsed on first use.
//! Odradek's own configs are defined in `own`. They have the prefix `odradek.`, except for Confluent's topic configs
//! and those that can be set per listener.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use regex::Regex;
use serde::Deserialize;

use super::invalid::{InvalidConfig, ValueProblem};
use super::own;

/// Kafka's `ConfigDef.Type`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ConfigType {
    Boolean,
    String,
    Int,
    Short,
    Long,
    Double,
    /// Items separated by commas.
    List,
    /// A Java class name. Odradek never loads classes.
    Class,
    /// A secret, whose value is never displayed.
    Password,
}

impl ConfigType {
    /// Returns Kafka's name for the type, such as `INT`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Short => "SHORT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
            Self::Class => "CLASS",
            Self::Password => "PASSWORD",
        }
    }
}

/// Definition of one config.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct ConfigDefinition {
    pub name: &'static str,
    #[serde(rename = "type")]
    pub kind: ConfigType,
    /// The default value, or `None` if the default is null or the config is required.
    #[serde(deserialize_with = "default_value")]
    pub default: Option<&'static str>,
    /// Kafka's description of the valid values, such as `[1,...]`.
    pub valid: Option<&'static str>,
    /// A description of the config. Only Odradek's own configs have one.
    #[serde(skip)]
    pub about: Option<&'static str>,
}

/// Deserializes a default value. The schema's `<required>`, which marks a config without a default, becomes `None`.
fn default_value<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<&'de str>, D::Error> {
    Ok(Option::<&'de str>::deserialize(deserializer)?.filter(|text| *text != "<required>"))
}

impl ConfigDefinition {
    /// Validates `value` like [`Self::check`], but returns an error with Kafka's full message.
    pub fn validate(&self, value: &str) -> Result<(), InvalidConfig> {
        self.check(value).map_err(|problem| self.invalid(value, problem))
    }

    pub fn check(&self, value: &str) -> Result<(), ValueProblem> {
        let value = value.trim();
        match self.kind {
            ConfigType::Boolean => match value.to_ascii_lowercase().as_str() {
                "true" | "false" => Ok(()),
                _ => Err(ValueProblem::NotBoolean),
            },
            ConfigType::Int => self.check_number(value.parse::<i32>().ok().map(f64::from)),
            ConfigType::Short => self.check_number(value.parse::<i16>().ok().map(f64::from)),
            ConfigType::Long => self.check_long(value),
            ConfigType::Double => self.check_number(parse_double(value)),
            ConfigType::List => self.check_list(value),
            ConfigType::String | ConfigType::Class | ConfigType::Password => self.check_text(value),
        }
    }

    /// Describes the valid values for use in messages, for example `INT, [1,...]`.
    pub fn allowed(&self) -> String {
        match self.valid {
            Some(valid) if !valid.is_empty() => format!("{}, {valid}", self.kind.name()),
            _ if self.kind == ConfigType::Boolean => "true or false".to_owned(),
            _ => self.kind.name().to_owned(),
        }
    }

    /// Builds Kafka's message for a problem that `check` has found: `Invalid value X for configuration Y: ...`. For a
    /// password, X is hidden, and for a list of choices, X is the invalid item. The message for an empty list item has
    /// no such prefix.
    pub(super) fn invalid(&self, value: &str, problem: ValueProblem) -> InvalidConfig {
        if matches!(problem, ValueProblem::EmptyItem { .. }) {
            return InvalidConfig::WholeList(problem);
        }
        let value = match self.kind {
            ConfigType::Password => "[hidden]",
            ConfigType::List => list(value).find(|item| self.check_choice(item).is_err()).unwrap_or(value),
            _ => value,
        };
        InvalidConfig::Value { name: self.name, shown: value.to_owned(), problem }
    }

    /// Formats a valid value as Kafka shows it: numbers and booleans in canonical form, lists without blanks and
    /// duplicates.
    pub fn printed(&self, value: &str) -> String {
        let value = value.trim();
        let number = |number: Option<i64>| number.map_or_else(|| value.to_owned(), |number| number.to_string());
        match self.kind {
            ConfigType::Boolean => value.to_ascii_lowercase(),
            ConfigType::Int | ConfigType::Short | ConfigType::Long => number(value.parse().ok()),
            ConfigType::Double => parse_double(value).map_or_else(|| value.to_owned(), java_double),
            ConfigType::List => distinct(list(value)).collect::<Vec<_>>().join(","),
            ConfigType::String | ConfigType::Class | ConfigType::Password => value.to_owned(),
        }
    }

    /// Returns true if the valid `value` is equivalent to the default, as `FALSE` is to `false`. An empty value is
    /// equivalent to a missing default.
    pub(super) fn is_default(&self, value: &str) -> bool {
        self.printed(value) == self.printed(self.default.unwrap_or_default())
    }

    fn check_number(&self, number: Option<f64>) -> Result<(), ValueProblem> {
        let number = number.ok_or(ValueProblem::NotNumber(self.kind))?;
        match self.range() {
            Some(ValueRange { min, max: Some(max), or: Some(or) }) => {
                let fits = number == or as f64 || (min as f64..=max as f64).contains(&number);
                if fits { Ok(()) } else { Err(ValueProblem::Outside { min, max, or }) }
            }
            Some(range) if number < range.min as f64 => Err(ValueProblem::Below(range.min)),
            Some(ValueRange { max: Some(max), .. }) if number > max as f64 => Err(ValueProblem::Above(max)),
            _ => Ok(()),
        }
    }

    /// Validates a `LONG` value. It cannot use `check_number`, because an `f64` cannot represent every `i64`.
    fn check_long(&self, value: &str) -> Result<(), ValueProblem> {
        let number = value.parse::<i64>().map_err(|_| ValueProblem::NotNumber(self.kind))?;
        match self.range() {
            Some(range) if number < range.min => Err(ValueProblem::Below(range.min)),
            Some(ValueRange { max: Some(max), .. }) if number > max => Err(ValueProblem::Above(max)),
            _ => Ok(()),
        }
    }

    fn check_text(&self, value: &str) -> Result<(), ValueProblem> {
        if self.valid == Some("non-empty string") && value.is_empty() {
            return Err(ValueProblem::Empty);
        }
        self.check_choice(value)
    }

    fn check_list(&self, value: &str) -> Result<(), ValueProblem> {
        let items: Vec<&str> = list(value).collect();
        if self.valid.is_some_and(|valid| valid.starts_with("[partitionId]")) {
            return check_throttled_replicas(self.name, &items);
        }
        if self.choices().is_some() && items.iter().any(|item| item.is_empty()) {
            return Err(ValueProblem::EmptyItem { name: self.name });
        }
        items.iter().try_for_each(|item| self.check_choice(item))
    }

    fn check_choice(&self, value: &str) -> Result<(), ValueProblem> {
        let Some((choices, ignores_case)) = self.choices() else { return Ok(()) };
        let mut choices_split = choices.split(", ");
        let fits = choices_split.any(|choice| match choice.split_once(":P") {
            // A choice that takes an ISO 8601 duration, written as `by_duration:PnDTnHnMn.nS`.
            Some((prefix, _)) => {
                value.split_once(':').is_some_and(|(start, rest)| start == prefix && parse_duration(rest).is_some())
            }
            None if ignores_case => choice.eq_ignore_ascii_case(value),
            None => choice == value,
        });
        if fits {
            Ok(())
        } else if choices.contains(":P") {
            Err(ValueProblem::NotOffsetReset { name: self.name, value: value.to_owned() })
        } else {
            Err(ValueProblem::NotChoice(choices))
        }
    }

    /// Returns the choices if `valid` has the form `[a, b]`, and whether they are case-insensitive.
    fn choices(&self) -> Option<(&'static str, bool)> {
        let valid = self.valid?;
        if matches!(self.kind, ConfigType::Int | ConfigType::Short | ConfigType::Long | ConfigType::Double) {
            return None;
        }
        let (ignores_case, list) = match valid.strip_prefix("(case insensitive) ") {
            Some(list) => (true, list),
            None => (false, valid),
        };
        let list = list.strip_prefix('[')?.strip_suffix(']')?;
        (!list.contains("...")).then_some((list, ignores_case))
    }

    /// Parses `valid` as a numeric range of the form `[1,...]`, `[1,...,9]` or `[1,...,9] or -1`.
    fn range(&self) -> Option<ValueRange> {
        let valid = self.valid?;
        let (bounds, or) = match valid.split_once(" or ") {
            Some((bounds, or)) => (bounds, or.parse().ok()),
            None => (valid, None),
        };
        let (min, max) = bounds.strip_prefix('[')?.strip_suffix(']')?.split_once(",...")?;
        Some(ValueRange { min: min.parse().ok()?, max: max.strip_prefix(',').and_then(|max| max.parse().ok()), or })
    }
}

/// Parses a decimal number. Like Java, it accepts the suffix of a literal, as in `0.5f`.
pub(super) fn parse_double(text: &str) -> Option<f64> {
    let text = text.trim();
    let digits = text.strip_suffix(['d', 'D', 'f', 'F']).filter(|digits| !digits.ends_with(char::is_alphabetic));
    digits.unwrap_or(text).parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Parses an ISO 8601 duration like Java's `Duration.parse`. Each part can have a sign, but a negative total returns
/// `None`.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    static DURATION: LazyLock<Regex> = LazyLock::new(|| {
        let number = "[-+]?[0-9]+";
        let time = format!("(?:({number})H)?(?:({number})M)?(?:({number}(?:[.,][0-9]{{0,9}})?)S)?");
        Regex::new(&format!("^(?i-u)[-+]?P(?:({number})D)?(?:T{time})?$")).expect("a valid expression")
    });
    let parts = DURATION.captures(text).filter(|_| !text.ends_with(['P', 'p', 'T', 't']))?;
    let in_seconds =
        parts.iter().skip(1).zip([86_400.0, 3600.0, 60.0, 1.0]).filter_map(|(part, unit)| {
            part?.as_str().replace(',', ".").parse::<f64>().ok().map(|number| number * unit)
        });
    let seconds = in_seconds.sum::<f64>() * if text.starts_with('-') { -1.0 } else { 1.0 };
    (0.0..i64::MAX as f64).contains(&seconds).then(|| Duration::from_secs_f64(seconds.abs()))
}

/// Formats a number like Java's `Double.toString`, for example `0.5` or `1.0E7`.
fn java_double(number: f64) -> String {
    if number == 0.0 || !number.is_finite() || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}").replace("inf", "Infinity");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

#[derive(Clone, Copy)]
struct ValueRange {
    min: i64,
    max: Option<i64>,
    /// An additional valid value outside the range, such as -1.
    or: Option<i64>,
}

/// Splits a comma-separated list into trimmed items. An empty string has no items.
pub(super) fn list(value: &str) -> impl Iterator<Item = &str> {
    let value = value.trim();
    value.split(',').map(str::trim).filter(move |_| !value.is_empty())
}

/// Splits a list like `list`, but skips empty items and, as in Kafka, duplicates.
pub(super) fn items(value: &str) -> impl Iterator<Item = &str> {
    distinct(list(value).filter(|item| !item.is_empty()))
}

fn distinct<'a>(items: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    let mut seen = BTreeSet::new();
    items.filter(move |item| seen.insert(*item))
}

/// The maximum size of a config value. Kafka's protocol encodes string lengths as `i16`, so DescribeConfigs could not
/// return a longer value.
pub const VALUE_BYTES_MAX: usize = i16::MAX as usize;

/// Checks that a new value for any config fits into [`VALUE_BYTES_MAX`]. The error has Kafka's message for
/// INVALID_CONFIG.
pub fn check_value_size(value: &str) -> Result<(), InvalidConfig> {
    if value.len() <= VALUE_BYTES_MAX { Ok(()) } else { Err(InvalidConfig::TooLarge) }
}

/// Applies an APPEND (if `adds`) or a SUBTRACT of the items in `edit` to a list config, and returns the new value.
///
/// `current` is the config's value, or else its default. Items already present are not added again. An empty item is
/// appended too, so that validation rejects the result, but trailing empty items are dropped as by Java's `split`.
pub fn edit_list(current: &str, edit: &str, adds: bool) -> String {
    let mut edited: Vec<&str> = items(current).collect();
    let trimmed = edit.trim_end_matches(',');
    if trimmed.is_empty() && !edit.is_empty() {
        return edited.join(",");
    }
    let named = trimmed.split(',').map(str::trim);
    if adds {
        let mut present: BTreeSet<&str> = edited.iter().copied().collect();
        edited.extend(named.filter(|item| present.insert(item)));
    } else {
        let removed: BTreeSet<&str> = named.collect();
        edited.retain(|item| !removed.contains(item));
    }
    edited.join(",")
}

/// Validates a list of throttled replicas. As in Kafka, empty items are skipped, since scripts produce them when they
/// join lists. Unlike Kafka, this also accepts `none` and a leading plus sign.
fn check_throttled_replicas(name: &'static str, items: &[&str]) -> Result<(), ValueProblem> {
    let is_number = |text: &str| {
        let digits = text.strip_prefix('+').unwrap_or(text);
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    let is_pair =
        |item: &str| item.split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker));
    if items.concat() == "*" || items == ["none"] || items.iter().all(|item| item.is_empty() || is_pair(item)) {
        Ok(())
    } else {
        Err(ValueProblem::NotReplicas { name })
    }
}

fn parse(json: &'static str, mut more: Vec<ConfigDefinition>) -> Vec<ConfigDefinition> {
    // The schema files are embedded in the binary, and a test parses each of them.
    let mut definitions: Vec<ConfigDefinition> = serde_json::from_str(json).expect("the schema is valid JSON");
    definitions.append(&mut more);
    definitions.sort_by_key(|definition| definition.name);
    definitions.shrink_to_fit();
    definitions
}

static BROKER: LazyLock<Vec<ConfigDefinition>> = LazyLock::new(|| {
    let own = [&[PRODUCER_EXPIRATION_CHECK_INTERVAL][..], own::CONFIGS].concat();
    parse(include_str!("../../schema/broker-configs-4.4.0.json"), own)
});
static TOPIC: LazyLock<Vec<ConfigDefinition>> = LazyLock::new(|| {
    let own = [&[INTERNAL_SEGMENT_BYTES][..], own::TOPIC_CONFIGS].concat();
    parse(include_str!("../../schema/topic-configs-4.4.0.json"), own)
});
static GROUP: LazyLock<Vec<ConfigDefinition>> =
    LazyLock::new(|| parse(include_str!("../../schema/group-configs-4.4.0.json"), own::GROUP_CONFIGS.to_vec()));

/// The configs of a client metrics subscription (KIP-714).
const CLIENT_METRICS: &[ConfigDefinition] = &[
    ConfigDefinition { name: "interval.ms", kind: ConfigType::Int, default: Some("300000"), valid: None, about: None },
    ConfigDefinition { name: "match", kind: ConfigType::List, default: Some(""), valid: None, about: None },
    ConfigDefinition { name: "metrics", kind: ConfigType::List, default: Some(""), valid: None, about: None },
];

/// Returns the config definitions for a client metrics subscription, sorted by name.
pub fn client_metrics_definitions() -> &'static [ConfigDefinition] {
    CLIENT_METRICS
}

pub fn group_definition(name: &str) -> Option<&'static ConfigDefinition> {
    find(&GROUP, name)
}

/// Returns the config definitions for brokers and controllers, including Odradek's own, sorted by name.
pub fn broker_definitions() -> &'static [ConfigDefinition] {
    &BROKER
}

/// Returns the topic config definitions, sorted by name.
pub fn topic_definitions() -> &'static [ConfigDefinition] {
    &TOPIC
}

/// Returns the group config definitions, sorted by name.
pub fn group_definitions() -> &'static [ConfigDefinition] {
    &GROUP
}

pub fn broker_definition(name: &str) -> Option<&'static ConfigDefinition> {
    find(&BROKER, name)
}

pub fn topic_definition(name: &str) -> Option<&'static ConfigDefinition> {
    find(&TOPIC, name)
}

fn find(definitions: &'static [ConfigDefinition], name: &str) -> Option<&'static ConfigDefinition> {
    definitions.binary_search_by_key(&name, |definition| definition.name).ok().and_then(|at| definitions.get(at))
}

/// An internal config that, as in Kafka, lets tests use segments below the 1 MiB minimum of `segment.bytes`.
const INTERNAL_SEGMENT_BYTES: ConfigDefinition = ConfigDefinition {
    name: "internal.segment.bytes",
    kind: ConfigType::Int,
    default: None,
    valid: Some("[1,...]"),
    about: None,
};

/// Kafka defines this config as internal, so it is missing from the published list of configs.
const PRODUCER_EXPIRATION_CHECK_INTERVAL: ConfigDefinition = ConfigDefinition {
    name: "producer.id.expiration.check.interval.ms",
    kind: ConfigType::Int,
    default: Some("600000"),
    valid: Some("[1,...]"),
    about: None,
};

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str, expected: &str) {
        let definition = broker_definition(name).or_else(|| topic_definition(name)).expect("a known name");
        assert_eq!(
            definition.check(value).err().map(|problem| problem.to_string()).unwrap_or_default(),
            expected,
            "{name}={value}"
        );
    }

    #[test]
    fn kafkas_descriptions_of_valid_values_are_parsed() {
        check("num.io.threads", " 8 ", "");
        check("num.io.threads", "0", "Value must be at least 1");
        check("num.io.threads", "eight", "Not a number of type INT");
        check("num.io.threads", "3000000000", "Not a number of type INT");
        check("group.share.max.size", "1001", "Value must be no more than 1000");
        check("compression.gzip.level", "-1", "");
        check("compression.gzip.level", "0", "Value must be between 1 and 9 or equal to -1");
        check("compression.gzip.level", "10", "Value must be between 1 and 9 or equal to -1");
        check("log.cleaner.min.cleanable.ratio", "0.5", "");
        check("log.cleaner.min.cleanable.ratio", "1.5", "Value must be no more than 1");
        check("log.cleaner.min.cleanable.ratio", "NaN", "Not a number of type DOUBLE");
        check("log.flush.interval.messages", "9223372036854775807", "");
        check("retention.ms", "-2", "Value must be at least -1");
        check("auto.create.topics.enable", "TRUE", "");
        check("auto.create.topics.enable", "yes", "Expected value to be either true or false");
        check("cleanup.policy", "compact, delete", "");
        check("cleanup.policy", "compact,shred", "String must be one of: compact, delete");
        check("cleanup.policy", "compact,compact", "");
        check("log.dirs", "/a,/b,/a", "");
        check("cleanup.policy", "compact,,delete", "Configuration 'cleanup.policy' values must not be empty.");
        check("message.timestamp.type", "createtime", "String must be one of: CreateTime, LogAppendTime");
        check("group.consumer.migration.policy", "upgrade", "");
        check("leader.replication.throttled.replicas", "0:1,1:2", "");
        check("leader.replication.throttled.replicas", "*", "");
        check("leader.replication.throttled.replicas", ",0:1,,0:1", "");
        assert!(topic_definition("leader.replication.throttled.replicas").expect("known").check("0-1").is_err());
        check("advertised.listeners", "", "");
    }

    #[test]
    fn errors_name_the_invalid_item_and_values_are_printed_in_canonical_form() {
        let definition = |name| topic_definition(name).expect("a known name");
        let refused = |name, value: &str| {
            let definition = definition(name);
            definition.validate(value).expect_err("wrong").to_string()
        };
        let expected = "Invalid value shred for configuration cleanup.policy: String must be one of: compact, delete";
        assert_eq!(refused("cleanup.policy", "compact,shred"), expected);
        let appended = edit_list("compact", "", true);
        assert_eq!(refused("cleanup.policy", &appended), "Configuration 'cleanup.policy' values must not be empty.");
        assert_eq!((edit_list("", "", true), edit_list("a,b", "", false)), (String::new(), "a,b".to_owned()));
        assert_eq!(edit_list("delete", "compact,", true), "delete,compact");
        for (name, value, printed) in [
            ("min.cleanable.dirty.ratio", "0.5f", "0.5"),
            ("retention.ms", " 7000 ", "7000"),
            ("max.message.bytes", "+5000", "5000"),
            ("preallocate", "TRUE", "true"),
            ("min.cleanable.dirty.ratio", " 0.250", "0.25"),
            ("min.cleanable.dirty.ratio", "1", "1.0"),
            ("cleanup.policy", " compact , delete ", "compact,delete"),
            ("cleanup.policy", "delete,delete", "delete"),
            ("compression.type", " zstd ", "zstd"),
        ] {
            assert_eq!(definition(name).printed(value), printed, "{name}={value}");
        }
        let rate = broker_definition("log.cleaner.io.max.bytes.per.second").expect("known");
        assert_eq!(rate.printed(rate.default.expect("a default")), "1.7976931348623157E308");
        for (value, printed) in [("10000000", "1.0E7"), ("9999999", "9999999.0"), ("0.00025", "2.5E-4"), ("0", "0.0")] {
            assert_eq!(rate.printed(value), printed);
        }
    }

    #[test]
    fn every_default_passes_its_own_check() {
        for definition in broker_definitions().iter().chain(topic_definitions()).chain(group_definitions()) {
            let Some(default) = definition.default else { continue };
            assert_eq!(definition.check(default), Ok(()), "{}", definition.name);
        }
        assert_eq!(broker_definition("node.id").and_then(|definition| definition.default), None);
        assert!(broker_definitions().is_sorted_by_key(|definition| definition.name));
    }
}
