//! The work of the flusher's threads on the blocking pool: the journal's rounds and checkpoint, and the fsyncs of logs'
//! own files.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::{CompletedFlush, FlushJob, FlushMethod, JournalRound, StorageError};
use odradek_common::time::Instant;
use odradek_node::world::DiskWork;

use super::LogFlusher;
use super::queue::{BegunFlush, FlushQueue};
use crate::partition::Partition;

/// Logs that sync their files together use one sync of the whole file system if they have more files than this.
const SYNCED_ALONE_MAX: usize = 128;

/// The retry interval for a flush that found the disk full, which can happen when it writes a closed segment's index.
/// Produce requests wait for the retry.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(1);

impl LogFlusher {
    /// Queues a partition whose flush has been requested, and starts a thread for it if necessary.
    pub(super) fn enqueue(self: &Arc<Self>, partition: Arc<Partition>) {
        let Some(queue) = self.queues.iter().find(|queue| partition.is_saved_in(queue.dir.id)) else {
            return partition.flushing.give_up();
        };
        if !queue.dir.has_journal() {
            self.sync_files_later(queue, BegunFlush { partition, waiting: Vec::new() });
        } else if queue.add_to_round(partition) {
            self.start(queue, DiskWork::Flush, Self::run_rounds);
        }
    }

    fn start(self: &Arc<Self>, queue: &Arc<FlushQueue>, work: DiskWork, run: fn(&Arc<Self>, &Arc<FlushQueue>)) {
        let flusher = self.clone();
        let queue = queue.clone();
        self.world.disk.execute(work.on(queue.dir.id), Box::new(move || run(&flusher, &queue)));
    }

    /// Notifies a flush's waiters, and queues the partition again if another flush was requested meanwhile.
    fn finish(self: &Arc<Self>, flush: BegunFlush) {
        let BegunFlush { partition, waiting } = flush;
        if partition.flushing.end() {
            self.enqueue(partition);
        }
        for waiter in waiting {
            let _ = waiter.send(());
        }
    }

    fn complete(self: &Arc<Self>, flush: BegunFlush, flushed: Result<CompletedFlush, StorageError>) {
        let partition = &flush.partition;
        match flushed {
            Ok(flushed) => {
                let image = self.partition_map.image();
                let effects = partition.on_flushed(flushed, self.partition_map.context(&image));
                self.carry_out(partition, effects);
            }
            // The error was logged when the log failed. Any sync error is a failure, even for lack of space. If the log
            // has moved to another directory in the meantime, the partition stays online.
            Err(error) => match partition.take_offline_if_log_failed(error.to_string()) {
                Some(effects) => effects.wake.fire(),
                None => {
                    tracing::warn!(
                        event = "move.failed", partition = %partition.name, %error,
                        "a log that was moved was not synced"
                    )
                }
            },
        }
        self.finish(flush);
    }

    fn record_flush_time(&self, began: Instant) {
        self.partition_map.counters.flush_times.record_duration(self.world.instant().saturating_since(began));
    }

    // ---- the journal ----

    /// Runs the journal's rounds until no partition waits.
    fn run_rounds(self: &Arc<Self>, queue: &Arc<FlushQueue>) {
        let mut partitions = Vec::new();
        let mut journaled = Vec::new();
        while queue.take_round(&mut partitions) {
            let now = self.world.now();
            let mut round = None;
            let mut has_written = false;
            for partition in partitions.drain(..) {
                let flush = BegunFlush { waiting: partition.flushing.begin(), partition };
                let entry = match flush.partition.flush_method(&queue.dir, now.wall) {
                    FlushMethod::Journal(entry) => {
                        queue.pacing.lock().admits(entry.size_bytes(), now.instant).then_some(entry)
                    }
                    FlushMethod::Files => None,
                    FlushMethod::Nothing => {
                        self.finish(flush);
                        continue;
                    }
                };
                if entry.is_some() && round.is_none() {
                    round = queue.dir.begin_journal_round();
                }
                match entry.zip(round.as_mut()).and_then(|(entry, round)| round.add(entry)) {
                    Some(flushed) => journaled.push((flush, flushed)),
                    None => self.sync_files_later(queue, flush),
                }
                if let Some(full) = round.take_if(|round| !round.has_room()) {
                    has_written |= self.commit(queue, full, &mut journaled);
                }
            }
            if let Some(round) = round {
                has_written |= self.commit(queue, round, &mut journaled);
            }

            if queue.dir.claim_journal_checkpoint() {
                // A failure is logged, and leaves the journal as it is.
                self.start(queue, DiskWork::Maintenance, |_, queue| drop(queue.dir.checkpoint_journal()));
            }
            if has_written {
                let wait = queue.pacing.lock().on_round(now.instant);
                self.world.clock.block_until(now.instant + wait);
            }
        }
    }

    /// Writes a frame, and completes the flushes in it. Returns false if they must sync their files instead.
    fn commit(
        self: &Arc<Self>,
        queue: &Arc<FlushQueue>,
        round: JournalRound<'_>,
        journaled: &mut Vec<(BegunFlush, CompletedFlush)>,
    ) -> bool {
        let began = self.world.instant();
        let is_durable = round.commit();
        self.record_flush_time(began);
        for (flush, flushed) in journaled.drain(..) {
            if is_durable { self.complete(flush, Ok(flushed)) } else { self.sync_files_later(queue, flush) }
        }
        is_durable
    }

    // ---- the logs' own files ----

    fn sync_files_later(self: &Arc<Self>, queue: &Arc<FlushQueue>, flush: BegunFlush) {
        if queue.add_to_files(flush) {
            self.start(queue, DiskWork::Flush, Self::sync_files);
        }
    }

    /// Syncs the files of waiting logs until none is left.
    fn sync_files(self: &Arc<Self>, queue: &Arc<FlushQueue>) {
        while let Some(flushes) = queue.take_files() {
            let alone_max = if flushes.len() > 1 { SYNCED_ALONE_MAX } else { usize::MAX };
            let (flushes, jobs): (Vec<_>, Vec<_>) = flushes.into_iter().filter_map(|flush| self.collect(flush)).unzip();
            let began = self.world.instant();
            let results = FlushJob::run_together(&queue.dir, jobs, alone_max);
            if !results.is_empty() {
                self.record_flush_time(began);
            }
            flushes.into_iter().zip(results).for_each(|(flush, flushed)| self.complete(flush, flushed));
        }
    }

    /// Collects the files that a log must sync. Returns `None` if it has none, or cannot be flushed now.
    fn collect(self: &Arc<Self>, mut flush: BegunFlush) -> Option<(BegunFlush, FlushJob)> {
        flush.waiting.extend(flush.partition.flushing.begin());
        if let Some(job) = flush.partition.flush_job(self.world.now()) {
            return Some((flush, job));
        }
        if flush.partition.owes_flush() {
            self.flush_within(&flush.partition, FULL_DISK_INTERVAL);
        }
        self.finish(flush);
        None
    }
}
