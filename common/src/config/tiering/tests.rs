//! The rules of tiered topics with Kafka's messages, and what a broker makes of stored configs that break them.

use super::*;
use crate::config::TopicDefaults;

const ENABLE: &str = "remote.storage.enable";

/// `configs` are separated by blanks.
fn pairs(configs: &str) -> impl Iterator<Item = (&str, &str)> {
    configs.split(' ').filter_map(|config| config.split_once('='))
}

fn tiered(configs: &str) -> impl Iterator<Item = (&str, &str)> {
    pairs(configs).chain([(ENABLE, "true")])
}

/// Configs that a tiered topic must not have, the one among them that a broker ignores, and a part of the message.
const CONFLICTS: &[(&str, &str, &str)] = &[
    ("cleanup.policy=compact", "cleanup.policy", "Remote log storage only supports topics with cleanup.policy=delete"),
    ("cleanup.policy=delete,compact", "cleanup.policy", "or cleanup.policy being an empty list."),
    (
        "retention.ms=5 local.retention.ms=6",
        "local.retention.ms",
        "Invalid value 6 for configuration local.retention.ms: Value must not be more than retention.ms property value: 5",
    ),
    ("retention.bytes=0 local.retention.bytes=1", "local.retention.bytes", "than retention.bytes property value: 0"),
    ("retention.ms=5 local.retention.ms=-1", "local.retention.ms", "must not be -1 as retention.ms value is set as 5."),
    ("retention.bytes=5 local.retention.bytes=-1", "local.retention.bytes", "must not be -1 as retention.bytes"),
    (
        "retention.ms=5 remote.copy.lag.ms=6",
        "remote.copy.lag.ms",
        "remote.copy.lag.ms: Value must not exceed local.retention.ms (effective value: 5)",
    ),
    ("local.retention.bytes=0 remote.copy.lag.bytes=1", "remote.copy.lag.bytes", "bytes (effective value: 0)"),
    (
        "remote.log.copy.disable=true local.retention.ms=5",
        "local.retention.ms",
        "the `local.retention.ms` and `retention.ms` must be set to the identical value",
    ),
    ("remote.log.copy.disable=true local.retention.bytes=5", "local.retention.bytes", "and `retention.bytes` must be"),
];

#[test]
fn a_conflict_is_refused_whichever_of_its_configs_changes() {
    let defaults = TopicDefaults::default();
    for (configs, _, expected) in CONFLICTS {
        let error = defaults.resolve(tiered(configs)).expect_err(configs);
        assert!(error.to_string().contains(expected), "{configs}: {error}");
        for (changed, _) in tiered(configs) {
            let checked = defaults.check_change(tiered(configs), |name| name == changed);
            assert_eq!(checked, Err(error.clone()), "{configs}: {changed}");
        }
        assert_eq!(defaults.check_change(tiered(configs), |name| name == "segment.ms"), Ok(()), "{configs}");
    }
}

#[test]
fn the_rules_do_not_bind_a_topic_without_tiering() {
    let defaults = TopicDefaults::default();
    for (configs, ..) in CONFLICTS {
        assert_eq!(defaults.resolve(pairs(configs)).err(), None, "{configs}");
        assert_eq!(defaults.check_change(pairs(configs), |_| true), Ok(()), "{configs}");
        assert_eq!(defaults.effective_config(pairs(configs)).ignored_configs, [], "{configs}");
    }
}

#[test]
fn a_stored_conflict_leaves_the_topic_tiered_with_its_retention() {
    let defaults = TopicDefaults::default();
    for (configs, ignored, _) in CONFLICTS {
        let effective = defaults.effective_config(tiered(configs).chain([("segment.bytes", "x")]));
        let names: Vec<&str> = effective.ignored_configs.iter().map(|ignored| ignored.name.as_str()).collect();
        assert_eq!(names, ["segment.bytes", *ignored], "{configs}");
        let mut config = effective.config;
        let plain = defaults.effective_config(pairs(configs)).config;
        assert!(config.remote_storage_enable && !config.cleanup_policy.compact, "{configs}");
        assert_eq!(config.cleanup_policy.delete, plain.cleanup_policy.delete, "{configs}");
        assert_eq!((config.retention_ms, config.retention_bytes), (plain.retention_ms, plain.retention_bytes));
        assert_eq!(config.settle_tiering(), [], "{configs}");
    }
}

#[test]
fn effective_values_follow_the_next_limit() {
    for (configs, expected) in [
        ("retention.ms=9", [9, -1, 0, -1]),
        ("retention.ms=9 retention.bytes=8 remote.copy.lag.ms=-1", [9, 8, 9, 8]),
        ("local.retention.ms=7 local.retention.bytes=6 remote.copy.lag.ms=-1", [7, 6, 7, 6]),
        ("retention.ms=-1 retention.bytes=-2 remote.copy.lag.ms=-1 cleanup.policy=", [-1, -1, -1, -1]),
        ("retention.ms=-1 local.retention.ms=-1 remote.copy.lag.ms=5 remote.copy.lag.bytes=4", [-1, -1, 5, 4]),
        ("retention.ms=3 local.retention.ms=3 remote.copy.lag.ms=3 remote.log.copy.disable=true", [3, -1, 3, -1]),
    ] {
        let config = TopicDefaults::default().resolve(tiered(configs)).expect(configs);
        let effective = [
            config.effective_local_retention_ms(),
            config.effective_local_retention_bytes(),
            config.effective_remote_copy_lag_ms(),
            config.effective_remote_copy_lag_bytes(),
        ];
        assert_eq!(effective, expected, "{configs}");
    }
}

#[test]
fn tiering_ends_only_with_the_deletion_of_its_records() {
    let config = |configs: &str| TopicDefaults::default().resolve(pairs(configs)).expect(configs);
    let on = "remote.storage.enable=true";
    let refused = Err(InvalidConfig::RemoteDisabledWithoutDeletion);
    for (before, after, expected) in [
        (on, "remote.storage.enable=false", refused.clone()),
        (on, "", refused.clone()),
        ("remote.storage.enable=true remote.log.delete.on.disable=true", "", refused),
        (on, "remote.log.delete.on.disable=true", Ok(())),
        (on, on, Ok(())),
        ("", on, Ok(())),
        ("", "remote.storage.enable=false", Ok(())),
    ] {
        assert_eq!(check_remote_change(&config(before), &config(after)), expected, "{before} to {after}");
    }
}
