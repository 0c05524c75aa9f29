//! The configs of a topic, as its partitions apply them.

use super::*;

/// The configs of a topic that its partitions need. They share one.
#[derive(Debug)]
pub(crate) struct PartitionConfig {
    pub log: Arc<LogConfig>,
    pub min_insync_replicas: usize,
    pub leader_throttled: Throttled,
    pub follower_throttled: Throttled,
    /// `None` without `remote.storage.enable`.
    pub tiering: Option<TieringConfig>,
    /// The topic is compacted, and the store gets backups of its logs.
    pub is_backed_up: bool,
    /// Set if the disks keep less than the topic, or did so while it was tiered.
    pub local_retention: Option<odradek_broker_core::tiering::TotalRetention>,
}

impl PartitionConfig {
    /// With `flush.messages=1` a record counts when it is on disk, as Kafka flushes within the append.
    pub fn is_durable(&self) -> bool {
        self.log.flush_messages <= 1
    }

    /// The acknowledged end: the offset before which this replica has all records for good. In a durable topic they
    /// must be on its disk.
    pub(super) fn acknowledged_end(&self, log: &Log) -> Offset {
        if self.is_durable() { log.recovery_point() } else { log.log_end() }
    }

    pub(super) fn has_throttle(&self) -> bool {
        self.leader_throttled != Throttled::None || self.follower_throttled != Throttled::None
    }
}

/// A follower's fetch counts for the leader's quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaderThrottle {
    /// Such a follower is never held back.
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
        let ends = inner.log.as_ref().map(|log| (log.recovery_point(), log.log_end()));
        // Records that are not on disk count from now on.
        let counted = ends.filter(|_| was_durable && !is_durable).map(|(_, log_end)| log_end);
        let mut effects = inner.lead(|leader| {
            let now = context.now.instant;
            let mut effects = leader.set_min_insync_replicas(min_insync_replicas, context.image, now);
            if let Some(log_end) = counted {
                let more = leader.on_appended(log_end, context.image, now);
                effects.high_watermark = more.high_watermark.or(effects.high_watermark);
            }
            effects
        });
        if counted.is_some() {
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
    pub fn min_insync_replicas(&self) -> usize {
        self.inner.lock().config.min_insync_replicas
    }

    /// Whether fetches by `replica` count for the leader's quota.
    pub fn leader_throttle(&self, replica: BrokerId) -> Option<LeaderThrottle> {
        if !self.is_throttled.load(Ordering::Relaxed) {
            return None;
        }
        let inner = self.inner.lock();
        let Role::Leader(leader) = &inner.role else { return None };
        let is_throttled = inner.config.leader_throttled.contains(self.name.partition.0);
        is_throttled.then(|| LeaderThrottle { is_in_sync: leader.isr().contains(&replica) })
    }

    /// Whether fetches by this follower count for its quota.
    pub fn is_follower_throttled(&self) -> bool {
        self.is_throttled.load(Ordering::Relaxed)
            && self.inner.lock().config.follower_throttled.contains(self.name.partition.0)
    }
}
