//! Flushes logs. It also carries out `PartitionEffects`, because a flush is one of those effects, and its completion
//! causes further ones.
//!
//! 1. A partition that needs a flush joins the next round of its log directory, only once however many callers request
//!    it.
//! 2. A round copies the new bytes of all its logs into one frame of the directory's journal, and writes that (group
//!    commit). Records that are appended in the meantime wait for the next round.
//! 3. A log that the journal cannot serve syncs its own files on another thread, for which no round waits.
//! 4. As soon as a log is durable, the leader's contribution to the high watermark advances, or the follower fetches
//!    again.
//!
//! So the busier a disk is, the more records share a write, and an idle disk starts at once. A failed sync takes the
//! directory offline (rule 13 of `docs/RELIABILITY.md`), unless the failure affects only that log. In an offline
//! directory, the other flushes fail too, and their waiters are released.
//!
//! `docs/decisions/0004-flush-policy.md` says which records wait for the disk.

mod pacing;
mod queue;
mod threads;

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::LogDirs;
use odradek_node::World;
use tokio::sync::oneshot;

use self::queue::FlushQueue;
use crate::controller::IsrQueue;
use crate::partition::{Partition, PartitionEffects};
use crate::partition_map::PartitionMap;

pub struct LogFlusher {
    world: World,
    partition_map: Arc<PartitionMap>,
    /// The leaders' ISR proposals that wait to be sent to the controller.
    pub isr_changes: IsrQueue,
    /// Keeps the log directories locked for as long as a flush may run.
    _dirs: Arc<LogDirs>,
    queues: Vec<Arc<FlushQueue>>,
}

impl LogFlusher {
    pub fn new(world: World, dirs: Arc<LogDirs>, partition_map: Arc<PartitionMap>) -> Self {
        let queues = dirs.dirs().map(|dir| FlushQueue::new(dir.clone(), world.instant())).collect();
        Self { world, partition_map, isr_changes: IsrQueue::default(), _dirs: dirs, queues }
    }

    /// Prevents further flushes, and waits for the running ones to finish.
    pub async fn stop(&self) {
        for queue in &self.queues {
            queue.stop().await;
        }
    }

    /// Carries out the effects of a partition's state change. The partition's lock must not be held.
    pub fn carry_out(self: &Arc<Self>, partition: &Arc<Partition>, effects: PartitionEffects) {
        effects.wake.fire();
        if let Some(proposal) = effects.proposal {
            self.isr_changes.push(partition.id, proposal);
        }
        if effects.flush {
            self.flush_later(partition);
        } else if let Some(wait) = effects.flush_within {
            self.flush_within(partition, wait);
        }
    }

    /// Queues a log for the next flush round of its directory.
    pub fn flush_later(self: &Arc<Self>, partition: &Arc<Partition>) {
        if partition.flushing.request(None) {
            self.enqueue(partition.clone());
        }
    }

    /// Queues a log for a flush. The result completes when everything that the log contains now is on disk, or the flush
    /// has failed or was abandoned.
    pub fn flush(self: &Arc<Self>, partition: &Arc<Partition>) -> oneshot::Receiver<()> {
        let (waiter, flushed) = oneshot::channel();
        if partition.flushing.request(Some(waiter)) {
            self.enqueue(partition.clone());
        }
        flushed
    }

    /// Starts a timer that flushes the log after `wait`, if a flush is due by then. Does nothing if a timer is already
    /// running.
    fn flush_within(self: &Arc<Self>, partition: &Arc<Partition>, wait: Duration) {
        if !partition.flushing.arm() {
            return;
        }
        // The timer holds only weak references, because a live flusher keeps the log directories locked.
        let world = self.world.clone();
        let flusher = Arc::downgrade(self);
        let partition = Arc::downgrade(partition);
        self.world.spawn("log flush by flush.ms", async move {
            world.sleep(wait).await;
            let (Some(flusher), Some(partition)) = (flusher.upgrade(), partition.upgrade()) else { return };
            partition.flushing.disarm();
            let now = flusher.world.timestamp();
            if partition.is_flush_due(now) || partition.owes_flush() {
                flusher.flush_later(&partition);
            } else if let Some(wait) = partition.flush_within(now) {
                flusher.flush_within(&partition, wait);
            }
        });
    }

    /// Flushes the logs that are due under `flush.ms`, every `log.flush.scheduler.interval.ms`, until the broker shuts
    /// down. Returns at once if the interval is negative or `i64::MAX`.
    pub async fn run_by_time(self: Arc<Self>, interval_ms: i64) {
        let Ok(interval) = u64::try_from(interval_ms) else { return };
        if interval >= i64::MAX as u64 {
            return;
        }
        loop {
            self.world.sleep(Duration::from_millis(interval.max(1))).await;
            let now = self.world.timestamp();
            let flush_if_due = |partition: &Arc<Partition>| {
                if partition.is_flush_due(now) {
                    self.flush_later(partition);
                }
            };
            self.partition_map.visit_all(flush_if_due).await;
        }
    }
}
