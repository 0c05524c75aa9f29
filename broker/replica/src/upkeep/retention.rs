//! Deletes the segments that retention no longer keeps: every `log.retention.check.interval.ms` in each log directory. Compacted
//! logs are looked at by the cleaner instead, between cleanings, as in Kafka. The uploaded segments of a tiered partition are
//! left to tiered storage, which looks at their objects first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::DeferredDelete;
use odradek_common::time::Timestamp;
use odradek_common::{Offset, TopicIdPartition, Uuid};
use odradek_node::World;
use odradek_node::world::DiskWork;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::logs::{FIRST_ROUND_AFTER, LogFlusher, remove_later};
use crate::partition::Partition;
use crate::registry::PartitionRegistry;

/// Other work of the directory has its turn after this.
const PIECE: Duration = Duration::from_millis(500);

/// Partitions that are looked at in one go on the disk pool.
const LOOKED_AT_ONCE: usize = 64;

pub struct Retention {
    world: World,
    registry: Arc<PartitionRegistry>,
    flusher: Arc<LogFlusher>,
    /// The tiered partitions with segments beyond their local retention.
    evictions: Mutex<BTreeSet<TopicIdPartition>>,
    has_evictions: Notify,
}

impl Retention {
    pub fn new(world: World, registry: Arc<PartitionRegistry>, flusher: Arc<LogFlusher>) -> Self {
        Self { world, registry, flusher, evictions: Mutex::default(), has_evictions: Notify::new() }
    }

    pub fn request_eviction(&self, partition: TopicIdPartition) {
        self.evictions.lock().insert(partition);
        self.has_evictions.notify_one();
    }

    /// Waits for requests, and takes them all.
    pub async fn next_evictions(&self) -> BTreeSet<TopicIdPartition> {
        self.has_evictions.notified().await;
        std::mem::take(&mut self.evictions.lock())
    }

    /// Runs for as long as the broker.
    pub async fn run(self: Arc<Self>, dir: Uuid, interval: Duration) {
        let lane = DiskWork::Upkeep.on(dir);
        let mut pause = interval.min(FIRST_ROUND_AFTER);
        loop {
            self.world.sleep(pause).await;
            pause = interval;
            for batch in self.registry.in_dir(dir).chunks(LOOKED_AT_ONCE) {
                let mut batch = batch.to_vec();
                while !batch.is_empty() {
                    let own = self.clone();
                    let deferred;
                    (batch, deferred) = self.world.on_lane(lane, move || own.run_piece(batch)).await;
                    deferred.into_iter().for_each(|deferred| self.remove_later(deferred));
                }
            }
        }
    }

    /// Returns the logs in which there may be more to do, and the files that are to be removed.
    fn run_piece(&self, partitions: Vec<Arc<Partition>>) -> (Vec<Arc<Partition>>, Vec<DeferredDelete>) {
        let now = self.registry.deletion_time();
        let end = self.world.instant() + PIECE;
        let mut left = Vec::new();
        let mut all = Vec::new();
        for partition in partitions {
            if self.world.instant() >= end {
                left.push(partition);
            } else if !partition.is_compacted()
                && let Some(deferred) = self.delete_old_segments(&partition, now)
            {
                all.push(deferred);
                left.push(partition);
            }
        }
        (left, all)
    }

    /// Drops some of the segments that retention no longer keeps. `None`: there are none. Call it on the disk pool.
    pub fn delete_old_segments(&self, partition: &Arc<Partition>, now: Timestamp) -> Option<DeferredDelete> {
        if partition.close_old_segment(now) {
            self.flusher.flush_later(partition);
        }
        if partition.evictable(now).is_some() {
            self.request_eviction(partition.id);
        }
        self.delete_stored_segments(partition, Offset::ZERO, now)
    }

    /// As [`Retention::delete_old_segments`], for a tiered partition whose objects up to `stored_end` were just read.
    pub fn delete_stored_segments(
        &self,
        partition: &Arc<Partition>,
        stored_end: Offset,
        now: Timestamp,
    ) -> Option<DeferredDelete> {
        let deferred = partition.delete_old_segments(now, stored_end, |offsets| {
            let mut known = self.registry.harmless_deletions.lock();
            known.entry(partition.id).or_default().note_empty(offsets.start.0..offsets.end.0);
        })?;
        // A flush that ended meanwhile may have been in vain.
        if partition.owes_flush() {
            self.flusher.flush_later(partition);
        }
        Some(deferred).filter(|deferred| !deferred.is_empty())
    }

    /// Removes the files of segments after `file.delete.delay.ms`.
    pub fn remove_later(&self, deferred: DeferredDelete) {
        self.world.spawn("segment deletion", remove_later(self.world.clone(), vec![deferred]));
    }
}
