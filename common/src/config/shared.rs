//! The broker configs that belong to the whole cluster, although each broker reads them from its own file.
//!
//! Leadership moves between brokers, so the shortest retention in any file would sooner or later apply to every
//! partition, and likewise to every group and transactional ID. Each broker therefore registers its values of
//! [`SHARED_CONFIGS`], and uses the safest value among all registered brokers, including those that are down. A longer
//! retention thus applies once the first broker has it, and a shorter one once the last broker has it.
//!
//! This module has the rules. `odradek_metadata::shared_configs` stores the values and collects them.

use super::broker::BrokerConfig;
use super::definition::{broker_definition, items};
use super::dynamic::Overrides;
use super::group::GroupLimits;
use super::properties::Properties;
use super::reader::ConfigReader;
use super::security::STANDARD_AUTHORIZER;
use super::topic::TopicDefaults;
use crate::crc32c::crc32c;

const RETENTION: &str = "log.retention.ms";
const MIN_COMPACTION_LAG: &str = "log.cleaner.min.compaction.lag.ms";
const OFFSETS_RETENTION: &str = "offsets.retention.minutes";
const PRODUCER_EXPIRATION: &str = "producer.id.expiration.ms";
const TRANSACTIONAL_EXPIRATION: &str = "transactional.id.expiration.ms";

const NO_LIMIT: &str = "-1";
const INT_MAX: &str = "2147483647";
const LONG_MAX: &str = "9223372036854775807";

/// A config that should have the same value on all brokers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SharedConfig {
    pub name: &'static str,
    pub rule: SharingRule,
}

/// Which value applies if the brokers' values differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SharingRule {
    /// A limit after which data is deleted. The longest applies, and `unlimited` while any broker's value is unknown.
    Longest { unlimited: &'static str },
    /// The cleanup policies that all known values contain. A policy deletes only by a limit, which is either shared
    /// or the topic's own.
    CommonPolicies,
    /// A limit above which records are refused, or a replication factor. The largest known value applies.
    Largest,
    /// No value is safe for all brokers, so each keeps its own, and the difference is reported.
    Own,
    /// As `Own`, for a config of the authorizer. [`super::Authorization`] refuses a missing authorizer. The other
    /// configs allow more only if they are set, and the strictest value would let one omission lock everybody out.
    OwnSecurity,
}

pub const SHARED_CONFIGS: &[SharedConfig] = &[
    shared(RETENTION, SharingRule::Longest { unlimited: NO_LIMIT }),
    shared("log.retention.bytes", SharingRule::Longest { unlimited: NO_LIMIT }),
    shared("log.cleaner.delete.retention.ms", SharingRule::Longest { unlimited: LONG_MAX }),
    shared(MIN_COMPACTION_LAG, SharingRule::Longest { unlimited: LONG_MAX }),
    shared(OFFSETS_RETENTION, SharingRule::Longest { unlimited: INT_MAX }),
    shared(PRODUCER_EXPIRATION, SharingRule::Longest { unlimited: INT_MAX }),
    shared(TRANSACTIONAL_EXPIRATION, SharingRule::Longest { unlimited: INT_MAX }),
    shared("log.cleanup.policy", SharingRule::CommonPolicies),
    shared("message.max.bytes", SharingRule::Largest),
    shared("group.share.delivery.count.limit", SharingRule::Largest),
    shared("group.share.max.delivery.count.limit", SharingRule::Largest),
    shared("log.message.timestamp.type", SharingRule::Own),
    shared("log.message.timestamp.before.max.ms", SharingRule::Own),
    shared("log.message.timestamp.after.max.ms", SharingRule::Own),
    SharedConfig::MIN_ISR,
    SharedConfig::DEFAULT_FACTOR,
    SharedConfig::OFFSETS_FACTOR,
    SharedConfig::SHARE_STATE_FACTOR,
    SharedConfig::TRANSACTIONS_FACTOR,
    SharedConfig::AUTHORIZER,
    SharedConfig::ALLOW_EVERYONE,
    SharedConfig::SUPER_USERS,
];

const fn shared(name: &'static str, rule: SharingRule) -> SharedConfig {
    SharedConfig { name, rule }
}

impl SharedConfig {
    /// This and the four replication factors are empty unless they are set, because their defaults depend on the number
    /// of brokers.
    pub const MIN_ISR: Self = shared("min.insync.replicas", SharingRule::Own);
    pub const DEFAULT_FACTOR: Self = shared("default.replication.factor", SharingRule::Own);
    pub const OFFSETS_FACTOR: Self = shared("offsets.topic.replication.factor", SharingRule::Largest);
    pub const SHARE_STATE_FACTOR: Self =
        shared("share.coordinator.state.topic.replication.factor", SharingRule::Largest);
    pub const TRANSACTIONS_FACTOR: Self = shared("transaction.state.log.replication.factor", SharingRule::Largest);

    /// Empty for a broker without an authorizer, and absent if `odradek.authorizer.required` waives it.
    pub const AUTHORIZER: Self = shared("authorizer.class.name", SharingRule::OwnSecurity);
    /// Absent for a broker without an authorizer.
    pub const ALLOW_EVERYONE: Self = shared("allow.everyone.if.no.acl.found", SharingRule::OwnSecurity);
    /// A checksum, because the list may be long, and DescribeConfigs hides it. Absent without an authorizer.
    pub const SUPER_USERS: Self = shared("super.users", SharingRule::OwnSecurity);

    /// Returns true if the config decides when data is deleted. A dynamic value for one broker then counts like a value
    /// in that broker's file. For other configs, it is a deliberate exception that applies to that broker alone.
    pub fn deletes(self) -> bool {
        matches!(self.rule, SharingRule::Longest { .. } | SharingRule::CommonPolicies)
    }

    /// Returns `value` in a form in which equivalent values are equal.
    pub fn normalized(self, value: &str) -> String {
        let value = value.trim();
        match (self.rule, value.parse::<i64>()) {
            (SharingRule::CommonPolicies, _) => {
                let mut policies = Vec::from_iter(items(value));
                policies.sort_unstable();
                policies.join(",")
            }
            (_, Ok(number)) => number.max(-1).to_string(),
            (_, Err(_)) => value.to_owned(),
        }
    }

    /// Returns the value that applies to brokers with these `values`, in which `None` is an unknown value. Returns
    /// `None` if each broker keeps its own.
    pub fn safest<'a>(self, values: impl IntoIterator<Item = Option<&'a str>>) -> Option<String> {
        let values = values.into_iter();
        let number = |value: Option<&str>| value?.trim().parse::<i64>().ok();
        match self.rule {
            SharingRule::Longest { unlimited } => {
                let limits: Option<Vec<i64>> = values.map(|value| number(value).filter(|limit| *limit >= 0)).collect();
                let Some(limits) = limits else { return Some(unlimited.to_owned()) };
                limits.iter().max().map(i64::to_string)
            }
            SharingRule::CommonPolicies => {
                let known = Vec::from_iter(values.flatten());
                let is_common = |policy: &&str| known.iter().all(|value| items(value).any(|item| item == *policy));
                let common = Vec::from_iter(items(known.first()?).filter(is_common));
                Some(self.normalized(&common.join(",")))
            }
            SharingRule::Largest => values.filter_map(number).max().map(|largest| largest.to_string()),
            SharingRule::Own | SharingRule::OwnSecurity => None,
        }
    }
}

impl BrokerConfig {
    /// Returns this broker's own value of a shared config, normalized, or `None` if the config does not apply to it.
    pub fn shared_value(&self, config: SharedConfig) -> Option<String> {
        let authorizer = self.security.authorizer.as_ref();
        match config {
            SharedConfig::AUTHORIZER if authorizer.is_some() => Some(STANDARD_AUTHORIZER.to_owned()),
            SharedConfig::AUTHORIZER => (!self.security.waives_authorizer).then(String::new),
            SharedConfig::ALLOW_EVERYONE => Some(authorizer?.allows_if_no_acl.to_string()),
            SharedConfig::SUPER_USERS => {
                let mut users = authorizer?.super_users.clone();
                users.sort_unstable();
                users.dedup();
                Some(format!("a list with the checksum {:08x}", crc32c(users.join(";").as_bytes())))
            }
            SharedConfig::MIN_ISR
            | SharedConfig::DEFAULT_FACTOR
            | SharedConfig::OFFSETS_FACTOR
            | SharedConfig::SHARE_STATE_FACTOR
            | SharedConfig::TRANSACTIONS_FACTOR => {
                Some(config.normalized(self.effective.get(config.name).map_or("", String::as_str)))
            }
            // The file may give the retention in hours or minutes.
            SharedConfig { name: RETENTION, .. } => Some(config.normalized(self.topics.get("retention.ms")?.0)),
            SharedConfig { name, .. } => {
                let own = self.effective.get(name).map(String::as_str);
                Some(config.normalized(own.or_else(|| broker_definition(name)?.default)?))
            }
        }
    }

    /// Replaces each own value for which `of_cluster` has a safer one, and returns the replacements. `effective` keeps
    /// the broker's own values.
    pub fn apply_shared(&mut self, of_cluster: &Overrides) -> Overrides {
        let mut replacements = Overrides::new();
        for config in SHARED_CONFIGS {
            let is_exception = !config.deletes() && self.dynamic.own.contains_key(config.name);
            if !is_exception
                && let Some(own) = self.shared_value(*config)
                && let Some(other) = of_cluster.get(config.name)
                && let Some(safest) = config.safest([Some(own.as_str()), Some(other.as_str())])
                && safest != own
            {
                replacements.insert(config.name.to_owned(), safest);
            }
        }
        if replacements.is_empty() {
            return replacements;
        }

        let mut merged = self.effective.0.clone();
        merged.extend(replacements.clone());
        let min_lag = replacements.get(MIN_COMPACTION_LAG).and_then(|lag| lag.parse::<i64>().ok());
        if min_lag.is_some_and(|lag| lag > self.topics.config().max_compaction_lag_ms) {
            merged.remove("log.cleaner.max.compaction.lag.ms");
        }

        let properties = Properties::from_pairs(&merged, "cluster");
        let mut reader = ConfigReader::new(&properties);
        self.topics = TopicDefaults::read(&mut reader);
        self.group_limits = GroupLimits::read(&reader);
        self.offsets.retention = reader.value(OFFSETS_RETENTION);
        self.log.producer_id_expiration = reader.value(PRODUCER_EXPIRATION);
        self.transactions.id_expiration = reader.value(TRANSACTIONAL_EXPIRATION);
        replacements
    }
}
