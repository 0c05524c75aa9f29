//! Flushes: make the records below the recovery point durable.
//!
//! A sync may take long, so a flush has three parts. `flush_job` collects the files to sync, with the partition's lock.
//! `FlushJob::run` syncs them, without the lock, while appends continue. `complete_flush` moves the recovery point, with the lock
//! again. Only one job per log may run at a time: a second one would find fewer files, because the first has taken them, and
//! would move the recovery point too early.
//!
//! **Synced files.** Of the active segment only the log file is synced: recovery after a crash reads the segment of the recovery
//! point from its start and rebuilds its indexes. So a flush of a few records takes one sync instead of three. Of all other
//! segments every changed file is synced, because recovery does not read them once the recovery point is behind them. A segment
//! that is closed when all its records are durable syncs its indexes at that time.

use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::{Offset, optional_assert, time::Timestamp};

use crate::checkpoints::PARTITION_METADATA;
use crate::error::{LogError, SYNCING, StorageError};
use crate::log::Log;
use crate::partition_dir::{PartitionDir, Unsynced};
use crate::{gaps, producer_snapshot};

/// A job that makes the log durable up to an offset.
#[must_use = "nothing is synced before the job is run"]
#[derive(Debug)]
pub struct FlushJob {
    dir: Arc<PartitionDir>,
    files: Vec<Unsynced>,
    snapshot: Option<PathBuf>,
    /// The names in the partition's directory have to be synced.
    sync_names: bool,
    /// The directory is new: its own name has to be synced.
    is_new: bool,
    until: Offset,
    active: Offset,
    truncations: u64,
}

/// The result of a successful job.
#[must_use = "hand it to `Log::complete_flush`"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedFlush {
    /// All records below were synced.
    pub until: Offset,
    /// Base offset of the segment that was active then, whose indexes were not synced.
    active: Offset,
    truncations: u64,
}

impl FlushJob {
    /// The number of files and directories to sync.
    pub fn count(&self) -> usize {
        let of_new_dir = if self.is_new { 2 } else { 0 };
        self.files.len() + usize::from(self.snapshot.is_some()) + usize::from(self.sync_names) + of_new_dir
    }

    /// Replaces [`FlushJob::run`] if the whole file system was synced after the job was created
    /// ([`LogDir::sync_whole`](crate::LogDir)).
    pub fn was_synced_whole(self) -> CompletedFlush {
        CompletedFlush { until: self.until, active: self.active, truncations: self.truncations }
    }

    /// Syncs. A failure takes the log directory offline.
    pub fn run(self) -> Result<CompletedFlush, StorageError> {
        let dir = &self.dir;
        dir.check()?;
        let path = || dir.path.clone();
        // These files are created without a sync.
        let first_files = self.is_new.then_some(PARTITION_METADATA).into_iter();
        let first_files = first_files.chain((self.is_new && dir.has_stored_gaps()).then_some(gaps::FILE));
        // Retention may have removed a snapshot meanwhile.
        let others = self.snapshot.into_iter().chain(first_files.map(|name| dir.path.join(name))).map(Unsynced::new);
        for file in self.files.into_iter().chain(others) {
            file.sync(dir)?;
        }
        if self.sync_names {
            match dir.fs.sync_dir(&dir.path) {
                // The log was deleted meanwhile, and its directory renamed.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound && dir.is_gone() => {}
                result => dir.guard(SYNCING, path, result)?,
            }
        }
        if self.is_new {
            dir.guard(SYNCING, || dir.log_dir.path.clone(), dir.fs.sync_dir(&dir.log_dir.path))?;
        }
        Ok(CompletedFlush { until: self.until, active: self.active, truncations: self.truncations })
    }
}

impl Log {
    /// Whether `flush.messages` or `flush.ms` requires a flush.
    pub fn is_flush_due(&self, now: Timestamp) -> bool {
        let unflushed = self.log_end.0 - self.recovery_point.0;
        unflushed > 0
            && (unflushed >= self.config.flush_messages
                || now.0.saturating_sub(self.last_flush.0) >= self.config.flush_ms)
    }

    /// Time in milliseconds until `flush.ms` requires a flush. `None`: never, or all records are durable.
    pub fn flush_wait_ms(&self, now: Timestamp) -> Option<i64> {
        let waits = self.recovery_point < self.log_end && self.config.flush_ms < i64::MAX;
        waits.then(|| (self.last_flush.0.saturating_add(self.config.flush_ms)).saturating_sub(now.0).max(0))
    }

    /// Creates a job that makes all records durable. Returns `None` if they are.
    pub fn flush_job(&mut self, now: Timestamp) -> Result<Option<FlushJob>, LogError> {
        self.collect(now, false)
    }

    /// As [`Log::flush_job`], including the indexes of the active segment, which a start after a clean shutdown uses.
    pub(super) fn flush_job_of_all(&mut self, now: Timestamp) -> Result<Option<FlushJob>, LogError> {
        self.collect(now, true)
    }

    fn collect(&mut self, now: Timestamp, with_all_indexes: bool) -> Result<Option<FlushJob>, LogError> {
        self.dir.check_failure()?;
        self.last_flush = now;
        if self.dir.is_unconfirmed() {
            // Nothing was written since the last clean stop.
            return Ok(None);
        }
        let dir = self.dir.clone();
        let (mut files, epochs) = match self.take_unsynced(with_all_indexes) {
            Err(error) => {
                // None of the files will be synced now, so all of them are marked again.
                let first = self.segment_index(self.recovery_point);
                let leaving = self.leaving.as_ref().map_or(i64::MIN, |leaving| leaving.end);
                let kept = self.segments.iter_mut().skip(first).filter(|segment| segment.base >= leaving);
                kept.for_each(|segment| Arc::make_mut(segment).mark_unsynced());
                self.epochs.mark_unsynced();
                self.names_unsynced = true;
                return Err(error.into());
            }
            Ok(taken) => taken,
        };
        let sync_names = std::mem::take(&mut self.names_unsynced) | epochs.is_some();
        files.extend(epochs);
        let is_new = std::mem::take(&mut self.dir_unsynced);
        if files.is_empty() && !sync_names && !is_new && self.recovery_point == self.log_end {
            return Ok(None);
        }
        let snapshot = (sync_names && self.producers.snapshot > self.log_start.0)
            .then(|| dir.file(self.producers.snapshot, producer_snapshot::SUFFIX));
        let until = self.log_end;
        let active = self.active_segment_base();
        optional_assert!(active <= until, "the active segment begins within the log");
        let truncations = self.dir.truncations();
        Ok(Some(FlushJob { dir, files, snapshot, sync_names, is_new, until, active, truncations }))
    }

    /// Collects the files of segments that have to be synced, and that of the epochs.
    fn take_unsynced(&mut self, with_all_indexes: bool) -> Result<(Vec<Unsynced>, Option<Unsynced>), StorageError> {
        let mut files = Vec::new();
        if let Some((active, closed)) = self.segments.split_last_mut() {
            // Segments without changes stay shared with lookups.
            for segment in closed.iter_mut().filter(|segment| segment.is_unsynced(false)) {
                Arc::make_mut(segment).take_unsynced(&self.dir, false, &mut files)?;
            }
            let active = Arc::make_mut(active);
            if with_all_indexes {
                active.take_unsynced(&self.dir, false, &mut files)?
            } else {
                active.take_unsynced_log(&self.dir, &mut files)
            }
        }
        Ok((files, self.epochs.take_unsynced(&self.dir)?))
    }

    /// Moves the recovery point to the end of a job, with three exceptions. (1) The log was truncated meanwhile. (2) The
    /// former active segment was closed exactly at that offset: recovery would not read it, but its indexes are not durable
    /// yet. The next flush syncs them. (3) Segments that were never synced are being removed, and might reappear after a
    /// crash.
    pub fn complete_flush(&mut self, flushed: CompletedFlush) {
        let begins_there = self
            .segments
            .get(self.segment_index(flushed.until))
            .is_some_and(|segment| segment.base == flushed.until.0 && segment.base > flushed.active.0);
        let may_bring_back = self.leaving.as_ref().is_some_and(|leaving| leaving.is_unsynced);
        if flushed.truncations == self.dir.truncations() && !begins_there && !may_bring_back {
            self.recovery_point = self.recovery_point.max(flushed.until);
            self.check_offsets();
        }
    }

    /// Makes all records durable. Waits for the disk.
    pub fn flush(&mut self, now: Timestamp) -> Result<(), LogError> {
        if let Some(job) = self.flush_job(now)? {
            let flushed = job.run()?;
            self.complete_flush(flushed);
        }
        Ok(())
    }
}
