//! Per-group configs (Kafka's `GroupConfig`), and the broker configs that bound them.

use std::collections::{BTreeMap, BTreeSet};

use super::definition::{broker_definition, group_definition, group_definitions, list};
use super::invalid::InvalidConfig;
use super::reader::{ConfigReader, ConfigValue};

/// Builds a row of `BOUNDS`. For example, `consumer.session.timeout.ms` is bounded by
/// `group.consumer.min.session.timeout.ms` and `group.consumer.max.session.timeout.ms`.
macro_rules! range {
    ($kind:literal, $rest:literal) => {
        (
            concat!($kind, ".", $rest),
            Some(concat!("group.", $kind, ".min.", $rest)),
            concat!("group.", $kind, ".max.", $rest),
        )
    };
}
/// Each bounded group config with the broker configs for its minimum and maximum, in the order in which Kafka checks
/// them.
const BOUNDS: &[(&str, Option<&str>, &str)] = &[
    range!("consumer", "heartbeat.interval.ms"),
    range!("consumer", "session.timeout.ms"),
    range!("consumer", "assignment.interval.ms"),
    range!("share", "heartbeat.interval.ms"),
    range!("share", "session.timeout.ms"),
    range!("share", "record.lock.duration.ms"),
    range!("share", "delivery.count.limit"),
    range!("share", "partition.max.record.locks"),
    range!("share", "assignment.interval.ms"),
    range!("streams", "heartbeat.interval.ms"),
    range!("streams", "session.timeout.ms"),
    ("streams.num.standby.replicas", None, "group.streams.max.standby.replicas"),
    range!("streams", "assignment.interval.ms"),
];

/// Pairs of a session timeout and the heartbeat interval that must be shorter than it. Each group config is listed with
/// the broker config that provides its default.
const SESSIONS: &[[(&str, &str); 2]] = &[
    [
        ("consumer.session.timeout.ms", "group.consumer.session.timeout.ms"),
        ("consumer.heartbeat.interval.ms", "group.consumer.heartbeat.interval.ms"),
    ],
    [
        ("share.session.timeout.ms", "group.share.session.timeout.ms"),
        ("share.heartbeat.interval.ms", "group.share.heartbeat.interval.ms"),
    ],
    [
        ("streams.session.timeout.ms", "group.streams.session.timeout.ms"),
        ("streams.heartbeat.interval.ms", "group.streams.heartbeat.interval.ms"),
    ],
];

const RACK_TAGS: &str = "streams.rack.aware.assignment.tags";
const ASSIGNOR: &str = "streams.assignor.name";
const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";

/// Returns the broker config that provides the default for `group_config`, if any (Kafka's
/// `GroupConfig.brokerSynonym`).
pub fn group_synonym(group_config: &str) -> Option<&'static str> {
    let of_node = match group_config {
        // The first assignor in this list is the default.
        ASSIGNOR => "group.streams.assignors",
        name => &format!("group.{name}"),
    };
    broker_definition(of_node).map(|definition| definition.name)
}

/// The broker configs that bound per-group configs or provide their defaults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupLimits {
    /// The numeric bounds and defaults, by broker config name.
    numbers: BTreeMap<&'static str, i64>,
    /// `group.streams.assignors`.
    assignors: Vec<String>,
    /// The broker's default values, by group config name.
    defaults: BTreeMap<&'static str, String>,
}

impl Default for GroupLimits {
    /// Returns the limits that result from Kafka's default configs.
    fn default() -> Self {
        Self::with(&[])
    }
}

/// The effective configs of one consumer group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerGroupSettings {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
}

impl GroupLimits {
    /// Returns the limits of a node that sets only `configs` and uses the defaults otherwise.
    pub fn with(configs: &[(&str, &str)]) -> Self {
        let set = |name: &str| configs.iter().find(|(set, _)| *set == name).map(|(_, value)| *value);
        Self::from(|name| set(name).or_else(|| broker_definition(name)?.default))
    }

    /// Returns the effective settings of a consumer group. `own` looks up a config that is set on the group.
    pub fn consumer<'a>(&self, own: impl Fn(&str) -> Option<&'a str>) -> ConsumerGroupSettings {
        let own = &own;
        ConsumerGroupSettings {
            session_timeout_ms: self.value(own, "consumer.session.timeout.ms"),
            heartbeat_interval_ms: self.value(own, "consumer.heartbeat.interval.ms"),
            assignment_interval_ms: self.value(own, "consumer.assignment.interval.ms"),
        }
    }

    pub(super) fn read(reader: &ConfigReader<'_>) -> Self {
        Self::from(|name| reader.text(name))
    }

    fn from<'a>(text: impl Fn(&str) -> Option<&'a str>) -> Self {
        let bounds = BOUNDS.iter().flat_map(|(_, min, max)| [*min, Some(*max)]).flatten();
        let names = bounds.chain(SESSIONS.iter().flatten().map(|(_, default)| *default));
        let default = |name| Some((name, text(group_synonym(name)?)?.to_owned()));
        Self {
            defaults: group_definitions().iter().filter_map(|definition| default(definition.name)).collect(),
            numbers: names.filter_map(|name| Some((name, text(name)?.trim().parse().ok()?))).collect(),
            assignors: text("group.streams.assignors").into_iter().flat_map(list).map(str::to_owned).collect(),
        }
    }

    /// Returns the names of the broker configs that `read` uses.
    #[cfg(test)]
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.numbers.keys().copied().chain(self.defaults.keys().filter_map(|name| group_synonym(name)))
    }

    /// Returns the effective value of a group config: the group's own value, else the broker's, else the default. The
    /// group's value is clamped to this node's bounds, which may be narrower than when it was set.
    pub(super) fn value<'a, T: ConfigValue>(&self, own: &dyn Fn(&str) -> Option<&'a str>, name: &str) -> T {
        let definition = group_definition(name).expect("a config of groups");
        let own = own(name).filter(|text| definition.check(text).is_ok());
        let bounded = own.and_then(|text| {
            let (_, min, max) = BOUNDS.iter().find(|(bounded, ..)| *bounded == name)?;
            let least = min.and_then(|min| self.numbers.get(min)).copied().unwrap_or(i64::MIN);
            Some(text.trim().parse::<i64>().ok()?.max(least).min(*self.numbers.get(max)?).to_string())
        });
        let of_node = self.defaults.get(name).map(String::as_str);
        T::read(definition, bounded.as_deref().or(own).or(of_node).or(definition.default)).unwrap_or_default()
    }

    /// Validates the complete set of a group's configs. The error is Kafka's message for INVALID_CONFIG.
    pub fn check<'a>(&self, configs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<(), InvalidConfig> {
        let configs: BTreeMap<&str, &str> = configs.into_iter().collect();
        if let Some(unknown) = configs.keys().find(|name| group_definition(name).is_none()) {
            return Err(InvalidConfig::UnknownName { resource: "group", name: (*unknown).to_owned() });
        }

        let tags = || configs.get(RACK_TAGS).into_iter().flat_map(|tags| list(tags));
        if tags().collect::<BTreeSet<_>>().len() < tags().count() {
            return Err(InvalidConfig::rule(RACK_TAGS, " must not contain duplicate tag keys."));
        }
        for (definition, value) in configs.iter().filter_map(|(name, value)| Some((group_definition(name)?, value))) {
            definition.validate(value)?;
        }

        let number = |name: &str| configs.get(name).and_then(|value| value.trim().parse::<i64>().ok());
        for (name, min, max) in BOUNDS {
            let Some(value) = number(name) else { continue };
            let greatest = self.numbers.get(max).copied().unwrap_or(i64::MAX);
            match min {
                Some(min) => {
                    let least = self.numbers.get(min).copied().unwrap_or(i64::MIN);
                    if !(least..=greatest).contains(&value) {
                        return Err(InvalidConfig::OutsideBounds { name, least, greatest });
                    }
                }
                None if value > greatest => return Err(InvalidConfig::AboveBound { name, greatest }),
                None => {}
            }
        }

        if let Some(assignor) = configs.get(ASSIGNOR).filter(|name| !self.assignors.iter().any(|known| known == *name))
        {
            let assignor = (*assignor).to_owned();
            return Err(InvalidConfig::UnknownAssignor { name: ASSIGNOR, assignor, known: self.assignors.clone() });
        }

        for [session, heartbeat] in SESSIONS {
            if number(session.0).or(number(heartbeat.0)).is_none() {
                continue;
            }
            let of = |(name, default): &(&str, &str)| number(name).or_else(|| self.numbers.get(default).copied());
            if let (Some(timeout), Some(interval)) = (of(session), of(heartbeat))
                && timeout <= interval
            {
                return Err(InvalidConfig::ShortSession { timeout: session.0, interval: heartbeat.0 });
            }
        }

        let dead_letters = configs.get(DEAD_LETTERS).map_or("", |topic| topic.trim());
        if dead_letters.starts_with("__") {
            return Err(InvalidConfig::rule(DEAD_LETTERS, ": DLQ topic name must not start with '__'"));
        }
        if !dead_letters.is_empty() && !crate::topic_name::is_valid(dead_letters) {
            let rule = ": DLQ topic name is not valid; use up to 249 ASCII letters, digits, '.', '_' and '-'";
            return Err(InvalidConfig::rule(DEAD_LETTERS, rule));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_inherit_the_nodes_configs() {
        for definition in group_definitions() {
            let name = definition.name;
            let own = ["errors.", "odradek.", "share.auto.", "share.isolation.", "share.renew."];
            let expected = match name {
                "streams.assignor.name" => Some("group.streams.assignors".to_owned()),
                name if own.iter().any(|start| name.starts_with(start)) => None,
                name => Some(format!("group.{name}")),
            };
            assert_eq!(group_synonym(name), expected.as_deref(), "{name}");
        }
    }

    #[test]
    fn bounds_are_configs_of_the_node() {
        for (name, min, max) in BOUNDS {
            assert!(group_definitions().iter().any(|definition| definition.name == *name), "{name}");
            for bound in min.iter().chain([max]) {
                assert!(broker_definition(bound).is_some(), "{bound}");
            }
        }
        for (name, default) in SESSIONS.iter().flatten() {
            assert!(group_definition(name).is_some() && broker_definition(default).is_some(), "{name}, {default}");
        }
    }

    #[test]
    fn refusals_are_worded_as_kafka_words_them() {
        let limits = GroupLimits::default();
        for (configs, expected) in [
            (&[("consumer.session.timeout.ms", "50000")][..], ""),
            (
                &[("consumer.session.timeout.ms", "1")],
                "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
            ),
            (
                &[("consumer.session.timeout.ms", "900000"), ("consumer.heartbeat.interval.ms", "1")],
                "consumer.heartbeat.interval.ms must be in the range 5000 to 15000 inclusive.",
            ),
            (
                &[("consumer.session.timeout.ms", "x")],
                "Invalid value x for configuration consumer.session.timeout.ms: Not a number of type INT",
            ),
            (&[("streams.num.standby.replicas", "9")], "streams.num.standby.replicas must be less than or equal to 2"),
            (
                &[("streams.assignor.name", "nobodys")],
                "streams.assignor.name 'nobodys' is not a registered task assignor. Registered assignors are: [sticky].",
            ),
            (&[("streams.assignor.name", "sticky")], ""),
            (
                &[("streams.rack.aware.assignment.tags", "a, b ,a")],
                "streams.rack.aware.assignment.tags must not contain duplicate tag keys.",
            ),
            (
                &[("errors.deadletterqueue.topic.name", "__letters")],
                "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'",
            ),
            (
                &[("errors.deadletterqueue.topic.name", "dead letters")],
                "errors.deadletterqueue.topic.name: DLQ topic name is not valid; use up to 249 ASCII letters, digits, '.', '_' and '-'",
            ),
            (&[("errors.deadletterqueue.topic.name", " ")], ""),
            (&[("nope", "1"), ("consumer.session.timeout.ms", "x")], "Unknown group config name: nope"),
        ] {
            assert_eq!(
                limits.check(configs.iter().copied()).err().map(|error| error.to_string()).unwrap_or_default(),
                expected
            );
        }
    }

    #[test]
    fn a_session_is_longer_than_the_nodes_heartbeat_interval() {
        let limits = GroupLimits::with(&[("group.consumer.heartbeat.interval.ms", "50000")]);
        assert_eq!(limits.check([]), Ok(()));
        let expected = "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms";
        assert_eq!(limits.check([("consumer.session.timeout.ms", "46000")]).unwrap_err().to_string(), expected);
    }
}
