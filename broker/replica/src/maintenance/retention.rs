//! Deletes the segments that have exceeded their retention, every `log.retention.check.interval.ms` in each log
//! directory. As in Kafka, the cleaner does this for compacted logs, between cleanings. The uploaded segments of a
//! tiered partition are left to tiered storage, which first verifies their objects.
//!
//! Each pass advances the log start offsets of its logs, checkpoints them with one write, and only then deletes files.
//! After a crash, segments that are missing above the checkpointed start would look like damage. On a full disk, files
//! are deleted even if the checkpoint fails. A leader also commits its start to the metadata, without waiting for that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::DeferredDelete;
use odradek_common::time::Timestamp;
use odradek_common::{Offset, TopicIdPartition, Uuid};
use odradek_node::World;
use odradek_node::world::DiskWork;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::logs::{DirectoryCheckpoints, FIRST_ROUND_AFTER, LogFlusher, remove_later};
use crate::partition::Partition;
use crate::partition_map::PartitionMap;

/// After this time, a retention job begins no further partition, and yields to the directory's other work.
const JOB_DURATION_MAX: Duration = Duration::from_millis(500);

/// The most partitions that one job on the blocking pool handles.
const PARTITIONS_PER_JOB_MAX: usize = 64;

/// A log whose segments before `start` have expired.
pub struct ExpiredLog {
    partition: Arc<Partition>,
    start: Offset,
}

/// An expired log whose files may now be deleted, because its new start offset has been checkpointed or the disk is
/// full.
pub struct RemovableLog(ExpiredLog);

pub struct Retention {
    world: World,
    partition_map: Arc<PartitionMap>,
    flusher: Arc<LogFlusher>,
    checkpoints: Arc<DirectoryCheckpoints>,
    /// The tiered partitions with segments that have exceeded their local retention.
    evictions: Mutex<BTreeSet<TopicIdPartition>>,
    has_evictions: Notify,
}

impl Retention {
    pub fn new(
        world: World,
        partition_map: Arc<PartitionMap>,
        flusher: Arc<LogFlusher>,
        checkpoints: Arc<DirectoryCheckpoints>,
    ) -> Self {
        Self { world, partition_map, flusher, checkpoints, evictions: Mutex::default(), has_evictions: Notify::new() }
    }

    pub fn request_eviction(&self, partition: TopicIdPartition) {
        self.evictions.lock().insert(partition);
        self.has_evictions.notify_one();
    }

    /// Waits for eviction requests, then removes and returns all of them.
    pub async fn next_evictions(&self) -> BTreeSet<TopicIdPartition> {
        self.has_evictions.notified().await;
        std::mem::take(&mut self.evictions.lock())
    }

    /// Applies retention to one log directory every `interval`, until the broker shuts down.
    pub async fn run(self: Arc<Self>, dir: Uuid, interval: Duration) {
        let mut pause = interval.min(FIRST_ROUND_AFTER);
        loop {
            self.world.sleep(pause).await;
            pause = interval;
            let mut partitions = self.partition_map.in_dir(dir);
            while !partitions.is_empty() {
                partitions = self.run_pass(dir, partitions).await;
            }
        }
    }

    /// Deletes some of the expired segments of these partitions. Returns the partitions that may have more.
    async fn run_pass(self: &Arc<Self>, dir: Uuid, partitions: Vec<Arc<Partition>>) -> Vec<Arc<Partition>> {
        let expire = |own: &Self, partition: Arc<Partition>, now: Timestamp| {
            let expired = if partition.is_compacted() { None } else { own.expire(&partition, now) };
            // This also commits a start that the metadata lacks for another reason, as after an upgrade.
            own.commit_start(&partition);
            expired
        };
        let expired = self.in_pieces(dir, partitions, expire).await;
        if expired.is_empty() {
            return Vec::new();
        }

        let own = self.clone();
        let stored =
            self.world.spawn_blocking_on(DiskWork::Maintenance.on(dir), move || own.store_starts(expired)).await;
        let remove = |own: &Self, log: RemovableLog, now: Timestamp| Some((own.remove(&log, now)?, log.0.partition));
        let mut left = Vec::new();
        for (deferred, partition) in self.in_pieces(dir, stored, remove).await {
            self.remove_later(deferred);
            left.push(partition);
        }
        left
    }

    /// Runs `work` for each item on the blocking pool, in short jobs, so that the directory's other work can run in
    /// between.
    async fn in_pieces<T: Send + 'static, U: Send + 'static>(
        self: &Arc<Self>,
        dir: Uuid,
        items: Vec<T>,
        work: fn(&Self, T, Timestamp) -> Option<U>,
    ) -> Vec<U> {
        let mut items = items.into_iter();
        let mut results = Vec::new();
        while items.len() > 0 {
            let own = self.clone();
            let piece = move || {
                let now = own.partition_map.deletion_time();
                let end = own.world.instant() + JOB_DURATION_MAX;
                for item in items.by_ref().take(PARTITIONS_PER_JOB_MAX) {
                    results.extend(work(&own, item, now));
                    if own.world.instant() >= end {
                        break;
                    }
                }
                (items, results)
            };
            (items, results) = self.world.spawn_blocking_on(DiskWork::Maintenance.on(dir), piece).await;
        }
        results
    }

    /// Advances a log's start offset past some of its expired segments. Returns `None` if there are none, or on a
    /// failure. Like the next three functions, it blocks, so call it on the blocking pool.
    pub fn expire(&self, partition: &Arc<Partition>, now: Timestamp) -> Option<ExpiredLog> {
        if partition.close_old_segment(now) {
            self.flusher.flush_later(partition);
        }
        if partition.evictable(now).is_some() {
            self.request_eviction(partition.id);
        }
        let start = partition.expire(now, Offset::ZERO, |offsets| self.record_harmless_deletion(partition, offsets))?;
        self.commit_start(partition);
        Some(ExpiredLog { start, partition: partition.clone() })
    }

    fn commit_start(&self, partition: &Partition) {
        if partition.start_to_commit().is_some() {
            self.partition_map.start_commits.push(partition.id);
        }
    }

    /// Checkpoints the start offsets of these logs, with one write per directory, and returns those whose files may be
    /// deleted. On a full disk they may be deleted without the checkpoint, because a crash in between only causes an
    /// unnecessary repair.
    pub fn store_starts(&self, expired: Vec<ExpiredLog>) -> Vec<RemovableLog> {
        let mut dirs = BTreeMap::new();
        let may_remove = |log: &ExpiredLog| {
            let Some(dir) = log.partition.saved_dir() else { return false };
            *dirs
                .entry(dir.id)
                .or_insert_with(|| self.checkpoints.store_starts(&dir).err().is_none_or(|it| it.is_full()))
        };
        expired.into_iter().filter(may_remove).map(RemovableLog).collect()
    }

    /// Removes some of the segments before the log's new start offset, and returns their files for deletion. Returns
    /// `None` if there are none, if the log changes meanwhile, or on a failure.
    pub fn remove(&self, RemovableLog(log): &RemovableLog, now: Timestamp) -> Option<DeferredDelete> {
        self.after_removal(&log.partition, log.partition.remove_expired(log.start, now)?)
    }

    /// Removes some expired local segments of a tiered partition whose objects have just been verified up to
    /// `stored_end`.
    pub fn delete_stored_segments(
        &self,
        partition: &Arc<Partition>,
        stored_end: Offset,
        now: Timestamp,
    ) -> Option<DeferredDelete> {
        let start = partition.expire(now, stored_end, |offsets| self.record_harmless_deletion(partition, offsets))?;
        let stored = self.store_starts(vec![ExpiredLog { start, partition: partition.clone() }]);
        self.remove(stored.first()?, now)
    }

    /// Records that the deleted `offsets` held only markers and aborted records, so that they are no data loss for
    /// consumers.
    fn record_harmless_deletion(&self, partition: &Partition, offsets: Range<Offset>) {
        let mut known = self.partition_map.harmless_deletions.lock();
        let known = known.entry(partition.id).or_default();
        // Skip segments that DeleteRecords has already deleted, or they would overwrite what is recorded about that
        // request.
        if known.first_due(offsets.end.0, offsets.end.0) == offsets.end.0 {
            known.note_empty(offsets.start.0..offsets.end.0);
        }
    }

    fn after_removal(&self, partition: &Arc<Partition>, deferred: DeferredDelete) -> Option<DeferredDelete> {
        // A flush that finished during the removal may not have counted, so request another if one is still needed.
        if partition.owes_flush() {
            self.flusher.flush_later(partition);
        }
        Some(deferred).filter(|deferred| !deferred.is_empty())
    }

    /// Deletes the files of removed segments after `file.delete.delay.ms`.
    pub fn remove_later(&self, deferred: DeferredDelete) {
        self.world.spawn("segment deletion", remove_later(self.world.clone(), vec![deferred]));
    }
}
