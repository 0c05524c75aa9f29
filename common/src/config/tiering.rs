//! A topic's configs of tiered storage: their effective values, and the rules between them (KIP-405, KIP-950, KIP-1241).
//!
//! The rules and their order are those of Kafka's `LogConfig`. They bind only topics with `remote.storage.enable`. A stored topic
//! can break them, because the brokers' defaults change. It then stays tiered, and the other config of the conflict is ignored.
//! The controller knows whether the brokers have a store, so it is the one that returns `InvalidConfig::RemoteStorage`.

use super::ignored::IgnoredConfig;
use super::invalid::{InvalidConfig, ValueProblem};
use super::topic::{TopicConfig, broker_synonym};

#[cfg(test)]
mod tests;

const UNLIMITED: i64 = -1;
/// In `local.retention.*`.
const AS_RETENTION: i64 = -2;
/// In `remote.copy.lag.*`.
const AS_LOCAL_RETENTION: i64 = -1;

const CLEANUP_POLICY: &str = "cleanup.policy";

impl TopicConfig {
    /// The age at which an uploaded segment leaves the local disk; -1: no limit.
    ///
    /// -2 is replaced by `retention.ms`. The limit applies to tiered topics only, and also with an empty `cleanup.policy`. With
    /// `remote.log.copy.disable` it equals `retention.ms`.
    pub fn effective_local_retention_ms(&self) -> i64 {
        self.time_limits().effective_local()
    }

    /// The size of a local log above which its oldest uploaded segments leave the disk; -1: no limit.
    ///
    /// -2 is replaced by `retention.bytes`. All else is as for [`Self::effective_local_retention_ms`].
    pub fn effective_local_retention_bytes(&self) -> i64 {
        self.size_limits().effective_local()
    }

    /// The age of its newest record at which a closed segment is due for its upload; -1: age does not count.
    ///
    /// A segment is due when it reaches either this lag or [`Self::effective_remote_copy_lag_bytes`]. So it is due at once if
    /// one of them is 0. It is also due at once if both are -1. A configured -1 is replaced by the effective local retention.
    pub fn effective_remote_copy_lag_ms(&self) -> i64 {
        self.time_limits().effective_lag()
    }

    /// The bytes of the local log behind a closed segment at which it is due for its upload; -1: size does not count.
    ///
    /// [`Self::effective_remote_copy_lag_ms`] has the rules.
    pub fn effective_remote_copy_lag_bytes(&self) -> i64 {
        self.size_limits().effective_lag()
    }

    fn time_limits(&self) -> TierLimits {
        TierLimits {
            names: TIME,
            total: self.retention_ms,
            local: self.local_retention_ms,
            lag: self.remote_copy_lag_ms,
        }
    }

    fn size_limits(&self) -> TierLimits {
        TierLimits {
            names: SIZE,
            total: self.retention_bytes,
            local: self.local_retention_bytes,
            lag: self.remote_copy_lag_bytes,
        }
    }

    /// Replaces each value that breaks a rule of tiered topics by one that deletes no record earlier.
    pub(super) fn settle_tiering(&mut self) -> Vec<IgnoredConfig> {
        let mut ignored_configs = Vec::new();
        if !self.remote_storage_enable {
            return ignored_configs;
        }
        if std::mem::take(&mut self.cleanup_policy.compact) {
            let in_force = if self.cleanup_policy.delete { "delete" } else { "" };
            ignored_configs.push(IgnoredConfig::new(CLEANUP_POLICY, InvalidConfig::RemoteCompaction, Some(in_force)));
        }
        let mut size = self.size_limits();
        let mut time = self.time_limits();
        ignored_configs.extend([size.settle_local(), time.settle_local()].into_iter().flatten());
        ignored_configs.extend([size.settle_lag(), time.settle_lag()].into_iter().flatten());
        if self.remote_log_copy_disable {
            ignored_configs.extend([size.settle_without_copies(), time.settle_without_copies()].into_iter().flatten());
        }
        self.local_retention_bytes = size.local;
        self.local_retention_ms = time.local;
        self.remote_copy_lag_bytes = size.lag;
        self.remote_copy_lag_ms = time.lag;
        ignored_configs
    }

    /// The conflicts among a broker's defaults, under the broker's names. Those of the local retention come first.
    pub(super) fn conflicts_of_defaults(&self) -> Vec<IgnoredConfig> {
        let mut time = self.time_limits().of_broker();
        let mut size = self.size_limits().of_broker();
        [time.settle_local(), size.settle_local(), time.settle_lag(), size.settle_lag()].into_iter().flatten().collect()
    }
}

/// Checks the one rule that needs a topic's former configs: tiered storage ends only with `remote.log.delete.on.disable`.
///
/// Both are complete configs, so the rule also covers the removal of `remote.storage.enable`. The error is Kafka's message for
/// INVALID_CONFIG.
pub fn check_remote_change(before: &TopicConfig, after: &TopicConfig) -> Result<(), InvalidConfig> {
    let ends = before.remote_storage_enable && !after.remote_storage_enable;
    if ends && !after.remote_log_delete_on_disable { Err(InvalidConfig::RemoteDisabledWithoutDeletion) } else { Ok(()) }
}

/// Whether a change of other configs can be the reason for which a tiered topic ignores `ignored`.
pub(super) fn is_caused_by(ignored: &IgnoredConfig, changed: impl Fn(&str) -> bool) -> bool {
    let enables = changed("remote.storage.enable");
    match [TIME, SIZE].into_iter().find(|names| ignored.name == names.local || ignored.name == names.lag) {
        Some(names) if ignored.name == names.local => {
            enables || changed(names.total) || changed("remote.log.copy.disable")
        }
        Some(names) => enables || changed(names.total) || changed(names.local),
        None => enables && ignored.name == CLEANUP_POLICY,
    }
}

#[derive(Clone, Copy)]
struct TierNames {
    total: &'static str,
    local: &'static str,
    lag: &'static str,
}

const TIME: TierNames = TierNames { total: "retention.ms", local: "local.retention.ms", lag: "remote.copy.lag.ms" };
const SIZE: TierNames =
    TierNames { total: "retention.bytes", local: "local.retention.bytes", lag: "remote.copy.lag.bytes" };

/// The three limits of one unit, as configured.
struct TierLimits {
    names: TierNames,
    total: i64,
    local: i64,
    lag: i64,
}

impl TierLimits {
    fn of_broker(self) -> Self {
        let synonym = |name: &'static str| broker_synonym(name).next().unwrap_or(name);
        let TierNames { total, local, lag } = self.names;
        Self { names: TierNames { total: synonym(total), local: synonym(local), lag: synonym(lag) }, ..self }
    }

    fn effective_local(&self) -> i64 {
        // Every negative `retention.bytes` means no limit.
        if self.local == AS_RETENTION { self.total.max(UNLIMITED) } else { self.local }
    }

    fn effective_lag(&self) -> i64 {
        if self.lag == AS_LOCAL_RETENTION { self.effective_local() } else { self.lag }
    }

    fn settle_local(&mut self) -> Option<IgnoredConfig> {
        let other = self.names.total;
        let problem = match self.local {
            _ if self.total < 0 => return None,
            UNLIMITED => ValueProblem::UnlimitedBeside { other, limit: self.total },
            local if local > self.total => ValueProblem::AboveOther { other, limit: self.total },
            _ => return None,
        };
        let problem = InvalidConfig::Value { name: self.names.local, shown: self.local.to_string(), problem };
        Some(self.ignore_local(problem))
    }

    fn settle_lag(&mut self) -> Option<IgnoredConfig> {
        let limit = self.effective_local();
        if limit == UNLIMITED || self.lag <= limit {
            return None;
        }
        let problem = ValueProblem::AboveEffective { other: self.names.local, limit };
        let problem = InvalidConfig::Value { name: self.names.lag, shown: self.lag.to_string(), problem };
        self.lag = AS_LOCAL_RETENTION;
        Some(IgnoredConfig::new(self.names.lag, problem, Some(&self.lag.to_string())))
    }

    fn settle_without_copies(&mut self) -> Option<IgnoredConfig> {
        let TierNames { total, local, .. } = self.names;
        let differs = self.local != AS_RETENTION && self.local != self.total;
        differs.then(|| self.ignore_local(InvalidConfig::RemoteCopyDisabled { local, total }))
    }

    fn ignore_local(&mut self, problem: InvalidConfig) -> IgnoredConfig {
        self.local = AS_RETENTION;
        IgnoredConfig::new(self.names.local, problem, Some(&self.local.to_string()))
    }
}
