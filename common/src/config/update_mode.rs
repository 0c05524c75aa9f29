//! Which configs of brokers can change at runtime, and how.

use super::definition::{ConfigDefinition, ConfigType, broker_definition};
use super::providers::is_of_providers;
use super::security::names::{LISTENER_PREFIX, security_definition};

/// How a broker's config can be changed (Kafka's update mode).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateMode {
    /// Only in the broker's static config, which requires a restart.
    ReadOnly,
    /// At runtime, for a single broker.
    PerBroker,
    /// At runtime, for a single broker or for all.
    ClusterWide,
}

/// The configs with `UpdateMode::PerBroker` that need no listener prefix. In Kafka, these also include `listeners` and
/// `listener.security.protocol.map`, but Odradek binds its sockets only at startup.
const PER_BROKER: &[&str] = &[
    "cordoned.log.dirs",
    "principal.builder.class",
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
    "sasl.kerberos.kinit.cmd",
    "sasl.kerberos.min.time.before.relogin",
    "sasl.kerberos.principal.to.local.rules",
    "sasl.kerberos.service.name",
    "sasl.kerberos.ticket.renew.jitter",
    "sasl.kerberos.ticket.renew.window.factor",
    "sasl.login.refresh.buffer.seconds",
    "sasl.login.refresh.min.period.seconds",
    "sasl.login.refresh.window.factor",
    "sasl.login.refresh.window.jitter",
    "sasl.mechanism.inter.broker.protocol",
];

/// The TLS configs that can be changed dynamically only with the prefix `listener.name.<listener>.`.
pub(super) const PER_LISTENER: &[&str] = &[
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.client.key.password",
    "ssl.client.keystore.certificate.chain",
    "ssl.client.keystore.key",
    "ssl.client.keystore.location",
    "ssl.client.keystore.password",
    "ssl.client.keystore.type",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.engine.factory.class",
    "ssl.key.password",
    "ssl.keymanager.algorithm",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

const CLUSTER_WIDE: &[&str] = &[
    "background.threads",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "errors.deadletterqueue.auto.create.topics.enable",
    "errors.deadletterqueue.topic.name.prefix",
    "follower.fetch.last.tiered.offset.enable",
    "group.consumer.assignment.interval.ms",
    "group.coordinator.cached.buffer.max.bytes",
    "group.share.assignment.interval.ms",
    "group.streams.assignment.interval.ms",
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.io.buffer.load.factor",
    "log.cleaner.io.buffer.size",
    "log.cleaner.io.max.bytes.per.second",
    "log.cleaner.max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio",
    "log.cleaner.min.compaction.lag.ms",
    "log.cleaner.threads",
    "log.cleanup.policy",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.index.interval.bytes",
    "log.index.size.max.bytes",
    "log.local.retention.bytes",
    "log.local.retention.ms",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.preallocate",
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
    "log.retention.bytes",
    "log.retention.ms",
    "log.roll.jitter.ms",
    "log.roll.ms",
    "log.segment.bytes",
    "log.segment.delete.delay.ms",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.connections.per.ip.overrides",
    "max.decompressed.message.bytes",
    "message.max.bytes",
    "metric.reporters",
    "min.insync.replicas",
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "odradek.balance.absence.ms",
    "odradek.balance.bytes.per.second",
    "odradek.balance.disk.percent",
    "odradek.balance.floor.bytes",
    "odradek.balance.mode",
    "odradek.balance.settle.ms",
    "odradek.registry.generation",
    "odradek.repair.partitions.per.day",
    "odradek.scrub.bytes.per.second",
    "odradek.scrub.interval.ms",
    "odradek.topic.undelete.ms",
    "odradek.write.caching",
    "producer.id.expiration.ms",
    "remote.fetch.max.wait.ms",
    "remote.list.offsets.request.timeout.ms",
    "remote.log.index.file.cache.total.size.bytes",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.copy.max.bytes.per.second",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.fetch.max.bytes.per.second",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
    "share.coordinator.cached.buffer.max.bytes",
    "transaction.partition.verification.enable",
    "unclean.leader.election.enable",
];

/// The configs that can only be set dynamically, and not in a config file.
pub(super) const DYNAMIC_ONLY: &[ConfigDefinition] = &[
    dynamic_only("follower.replication.throttled.rate"),
    dynamic_only("leader.replication.throttled.rate"),
    dynamic_only("replica.alter.log.dirs.io.max.bytes.per.second"),
];

const fn dynamic_only(name: &'static str) -> ConfigDefinition {
    ConfigDefinition {
        name,
        kind: ConfigType::Long,
        default: Some("9223372036854775807"),
        valid: Some("[0,...]"),
        about: None,
    }
}

/// Groups of configs that express the same setting, in order of precedence. Except for `log.flush.*`, they differ in
/// their unit.
const UNITS: &[&[&str]] = &[
    &["log.roll.ms", "log.roll.hours"],
    &["log.roll.jitter.ms", "log.roll.jitter.hours"],
    &["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
    &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
];

/// The connection limits that can be set per listener, with the prefix `listener.name.<name in lower case>.`. They
/// cannot be set to 0 dynamically, because no client could then connect to change them back.
pub(super) const OF_LISTENERS: &[&str] = &["max.connection.creation.rate", "max.connections"];

/// Splits `listener.name.<listener>.<config>` into the listener and the config. Returns `None` unless the config is a
/// connection limit.
pub fn listener_config(name: &str) -> Option<(&str, &'static str)> {
    let (listener, rest) = name.strip_prefix("listener.name.")?.split_once('.')?;
    Some((listener, OF_LISTENERS.iter().find(|name| **name == rest)?))
}

/// Returns how the broker config `name` can be changed, or `None` if it is unknown.
pub fn update_mode(name: &str) -> Option<UpdateMode> {
    let name = listener_config(name).map_or(name, |(_, name)| name);
    if CLUSTER_WIDE.contains(&name) || DYNAMIC_ONLY.iter().any(|definition| definition.name == name) {
        return Some(UpdateMode::ClusterWide);
    }
    if PER_BROKER.contains(&name) || PER_LISTENER.contains(&name) {
        return Some(UpdateMode::PerBroker);
    }
    match security_definition(name) {
        Some(definition) if name.starts_with(LISTENER_PREFIX) && !is_fixed(definition.name) => {
            Some(UpdateMode::PerBroker)
        }
        Some(_) => Some(UpdateMode::ReadOnly),
        None => (is_of_providers(name) || broker_definition(name).is_some()).then_some(UpdateMode::ReadOnly),
    }
}

/// Returns true for the security configs that cannot be changed dynamically, even with a listener prefix.
///
/// - With a URL or file config, a client could make the broker send its secrets or a file to any host.
/// - `ssl.allow.*` restricts dynamic changes themselves.
/// - Revocation lists must apply from the first connection on.
/// - The groups claim determines which users an ACL matches.
fn is_fixed(name: &str) -> bool {
    name.ends_with(".url")
        || name.ends_with(".file")
        || name.starts_with("ssl.allow.")
        || matches!(name, "ssl.crl.location" | "sasl.oauthbearer.groups.claim.name")
}

/// Like `broker_definition`, but also finds dynamic-only configs and names with a listener prefix.
pub fn dynamic_definition(name: &str) -> Option<&'static ConfigDefinition> {
    let name = listener_config(name).map_or(name, |(_, name)| name);
    let dynamic_only = DYNAMIC_ONLY.iter().find(|definition| definition.name == name);
    dynamic_only.or_else(|| broker_definition(name)).or_else(|| security_definition(name))
}

/// Returns the configs that express the same setting as `name` in any unit, including `name`, in order of precedence.
///
/// `log.flush.scheduler.interval.ms` has no synonyms. It is the default of `log.flush.interval.ms`, but also a setting
/// in its own right.
pub fn unit_synonyms(name: &str) -> Vec<&str> {
    let group = UNITS.iter().find(|names| names.contains(&name) && name != "log.flush.scheduler.interval.ms");
    group.map_or_else(|| vec![name], |names| names.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker_definitions;

    #[test]
    fn every_dynamic_name_is_a_config() {
        for name in CLUSTER_WIDE.iter().chain(PER_BROKER).chain(PER_LISTENER) {
            assert!(broker_definition(name).is_some(), "{name}");
        }
        let dynamic = broker_definitions().iter().filter(|d| update_mode(d.name) != Some(UpdateMode::ReadOnly));
        assert_eq!(dynamic.count(), CLUSTER_WIDE.len() + PER_BROKER.len() + PER_LISTENER.len());
        assert_eq!(update_mode("no.such"), None);
    }
}
