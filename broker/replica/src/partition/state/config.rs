//! The configs of a topic, as its partitions apply them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_broker_storage::{Log, LogConfig};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, ErrorCode, Offset};
use odradek_metadata::replication::MinIsr;

use super::role::Role;
use crate::partition::{Partition, PartitionContext, PartitionEffects};
use crate::throttle::ThrottledPartitions;

/// The topic configs that a partition needs. The partitions of a topic usually share one instance.
#[derive(Debug)]
pub(crate) struct PartitionConfig {
    pub log: Arc<LogConfig>,
    pub min_insync_replicas: MinIsr,
    pub leader_throttled: ThrottledPartitions,
    pub follower_throttled: ThrottledPartitions,
    /// `None` unless `remote.storage.enable` is set.
    pub tiering: Option<TieringConfig>,
    /// True if the topic is compacted and its logs are backed up to the object store.
    pub is_backed_up: bool,
    /// The local retention if it differs from the topic's total retention, whether or not the topic is tiered now.
    pub local_retention: Option<odradek_broker_core::tiering::TotalRetention>,
}

impl PartitionConfig {
    /// Returns true if a replica has a record only once it is on its disk.
    pub fn is_durable(&self) -> bool {
        !self.log.write_caching || self.flushes_each_record()
    }

    /// Returns true if `acks=1` waits for the disk too. That is the case with `flush.messages=1`, with which Kafka
    /// flushes inside the append.
    pub(in crate::partition) fn flushes_each_record(&self) -> bool {
        self.log.flush_messages <= 1
    }

    /// Returns the offset up to which this replica counts as having the records: the durable end, or with write caching
    /// the log end offset. Committed records always count, although a reopened log does not know yet that they are
    /// durable.
    pub(in crate::partition) fn acknowledged_end(&self, log: &Log) -> Offset {
        if self.is_durable() && !active(Bug::AcknowledgedBeforeSync) {
            log.durable_end().max(log.high_watermark())
        } else {
            log.log_end()
        }
    }

    pub(in crate::partition) fn has_throttle(&self) -> bool {
        self.leader_throttled != ThrottledPartitions::None || self.follower_throttled != ThrottledPartitions::None
    }
}

/// The configs of a topic with `remote.storage.enable`. A retention of -1 means no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TieringConfig {
    /// True if segments are uploaded, that is, unless `remote.log.copy.disable` is set.
    pub copies: bool,
    pub local_retention_ms: i64,
    pub local_retention_bytes: i64,
    pub copy_lag_ms: i64,
    pub copy_lag_bytes: i64,
}

impl TieringConfig {
    pub fn copies_at_once(self) -> bool {
        self.copy_lag_ms == 0 || (self.copy_lag_ms < 0 && self.copy_lag_bytes < 0)
    }
}

/// Indicates that a follower's fetch counts against the leader's replication quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaderThrottle {
    /// True if the follower is in the ISR. An in-sync follower is never throttled.
    pub is_in_sync: bool,
}

impl Partition {
    pub fn set_config(&self, config: Arc<PartitionConfig>, context: PartitionContext<'_>) -> PartitionEffects {
        let mut inner = self.inner.lock();
        let min_insync_replicas = config.min_insync_replicas;
        if let Some(log) = &mut inner.log {
            log.set_config(config.log.clone());
        }
        self.is_throttled.store(config.has_throttle() || inner.registration.balance_goal.is_some(), Ordering::Relaxed);

        let was_durable = inner.config.is_durable();
        inner.config = config;
        let is_durable = inner.config.is_durable();
        let ends = inner.log.as_ref().map(|log| (log.durable_end(), log.log_end()));
        // If the topic stops being durable, unflushed records count as written from now on.
        let counted = ends.filter(|_| was_durable && !is_durable).map(|(_, log_end)| log_end);
        let mut effects = inner.step_leader(|leader| {
            let now = context.now.instant;
            let mut effects = leader.set_min_insync_replicas(min_insync_replicas, context.image, now);
            if let Some(log_end) = counted {
                let more = leader.on_appended(log_end, context.image, now);
                effects.high_watermark = more.high_watermark.or(effects.high_watermark);
            }
            effects
        });

        if !inner.config.flushes_each_record() {
            let waiting = inner.flushes.drain();
            effects.wake.produces.extend(waiting.into_iter().map(|waiter| (waiter, ErrorCode::None)));
        }
        effects.flush = is_durable && ends.is_some_and(|(flushed, log_end)| flushed < log_end);
        effects
    }

    pub fn log_config(&self) -> Arc<LogConfig> {
        self.inner.lock().config.log.clone()
    }

    /// `min.insync.replicas`
    #[cfg(test)]
    pub fn min_insync_replicas(&self) -> MinIsr {
        self.inner.lock().config.min_insync_replicas
    }

    /// Returns `Some` if this broker leads and its replication quota applies to fetches by `replica`.
    pub fn leader_throttle(&self, replica: BrokerId) -> Option<LeaderThrottle> {
        if !self.is_throttled.load(Ordering::Relaxed) {
            return None;
        }
        let inner = self.inner.lock();
        let Role::Leader(leader) = &inner.role else { return None };
        let is_throttled = inner.config.leader_throttled.contains(self.name.partition.0);
        is_throttled.then(|| LeaderThrottle { is_in_sync: leader.state.isr().contains(&replica) })
    }

    /// Returns true if this replica's fetches count against the follower replication quota.
    pub fn is_follower_throttled(&self) -> bool {
        self.is_throttled.load(Ordering::Relaxed)
            && self.inner.lock().config.follower_throttled.contains(self.name.partition.0)
    }
}
