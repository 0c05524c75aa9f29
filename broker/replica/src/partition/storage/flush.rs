//! Flushes of a partition's log: which files to sync, and which produce requests to complete afterwards.

use std::time::Duration;

use odradek_broker_storage::{FlushJob, FlushMethod, Log, LogDir};
use odradek_common::ErrorCode;
use odradek_common::time::{Now, Timestamp};

use crate::partition::state::role::Role;
use crate::partition::{Partition, PartitionContext, PartitionEffects};

impl Partition {
    pub fn is_flush_due(&self, now: Timestamp) -> bool {
        self.inner.lock().log.as_ref().is_some_and(|log| log.is_flush_due(now))
    }

    /// Returns how much longer unflushed records may wait for a flush, according to `flush.ms`.
    pub fn flush_within(&self, now: Timestamp) -> Option<Duration> {
        self.inner.lock().log.as_ref().and_then(|log| flush_within(log, now))
    }

    /// Returns true if this is an online replica of a durable topic with unflushed records, for which produce requests
    /// may be waiting.
    pub fn owes_flush(&self) -> bool {
        let inner = self.inner.lock();
        let has_unflushed = inner.log.as_ref().is_some_and(|log| log.durable_end() < log.log_end());
        let serves = matches!(inner.role, Role::Leader(_) | Role::Follower(_));
        serves && inner.config.is_durable() && has_unflushed
    }

    /// Decides how a round of `dir` flushes the log. It never waits for a large write or a truncation.
    pub fn flush_method(&self, dir: &LogDir, now: Timestamp) -> FlushMethod {
        let mut inner = self.inner.lock();
        let is_truncating = inner.is_truncating();
        match &mut inner.log {
            None => FlushMethod::Nothing,
            // The log may have moved to another directory since it was queued.
            Some(log) if is_truncating || log.log_dir().id != dir.id => FlushMethod::Files,
            Some(log) => log.flush_method(now),
        }
    }

    /// Starts a flush, and returns the files to sync.
    pub fn flush_job(&self, now: Now) -> Option<FlushJob> {
        self.with_log(|log| log.flush_job(now.wall)).flatten()
    }

    /// Records a successful flush. In a durable topic, this advances the leader's own position. It also completes the
    /// produce requests with `acks=1` that wait for it.
    pub fn on_flushed(
        &self,
        flushed: odradek_broker_storage::CompletedFlush,
        context: PartitionContext<'_>,
    ) -> PartitionEffects {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let is_truncating = inner.is_truncating();
        let Some(log) = inner.log.as_mut().filter(|_| !is_truncating) else { return PartitionEffects::default() };
        log.complete_flush(flushed);
        self.cache_checkpoint(log);

        let position = log.durable_end();
        let acknowledged_end = inner.config.acknowledged_end(log);
        let flush_within = flush_within(log, context.now.wall);
        let mut effects = if inner.config.is_durable() {
            inner.step_leader(|leader| leader.on_appended(acknowledged_end, context.image, context.now.instant))
        } else {
            PartitionEffects::default()
        };

        let done = inner.flushes.reached(position).into_iter();
        effects.wake.produces.extend(done.map(|waiter| (waiter, ErrorCode::None)));
        effects.flush_within = flush_within;
        effects
    }
}

/// Returns how much longer unflushed records may wait for a flush, according to `flush.ms`.
pub fn flush_within(log: &Log, now: Timestamp) -> Option<Duration> {
    let wait = log.flush_wait_ms(now)?;
    Some(Duration::from_millis(u64::try_from(wait).unwrap_or(0)))
}
