//! Flushing, which syncs a log's files to disk and advances its recovery point.
//!
//! An fsync may take long, so a flush has three parts. `flush_job` collects the files to sync, under the partition
//! lock. `FlushJob::run` syncs them without the lock, while appends continue. `complete_flush` moves the recovery
//! point, under the lock again. Only one job per log may run at a time: a second one would miss the files that the
//! first has taken, and would move the recovery point too early.
//!
//! Most flushes of a log without write caching take a cheaper way, through the journal (`super::journaling`). A job
//! prepares it, by linking the active segment to the journal.
//!
//! **Synced files.** For the active segment, `flush_job` syncs only the `.log` file, because crash recovery scans the
//! segment that contains the recovery point and rebuilds its indexes. A flush of a few records thus takes one fsync
//! instead of three. For all other segments every changed file is synced, because recovery does not read them once the
//! recovery point has passed them. A segment that is closed exactly at the recovery point syncs its indexes at that
//! time.

use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{Offset, optional_assert, time::Timestamp};

use crate::checkpoints::PARTITION_METADATA;
use crate::error::{LogError, SYNCING, StorageError};
use crate::log::Log;
use crate::log::journaling::JournaledEnd;
use crate::log_dir::LogDir;
use crate::log_dir::journal::link::JournalLink;
use crate::partition_dir::{PartitionDir, UnsyncedFile};
use crate::{gaps, producer_snapshot};

/// A job that makes the log durable up to an offset.
#[must_use = "nothing is synced before the job is run"]
#[derive(Debug)]
pub struct FlushJob {
    dir: Arc<PartitionDir>,
    files: Vec<UnsyncedFile>,
    snapshot: Option<PathBuf>,
    /// True if the partition's directory needs an fsync, because files were created or renamed in it.
    sync_names: bool,
    /// True if the partition's directory is new, so that its entry in the log directory needs an fsync.
    is_new: bool,
    /// True if the active segment is to be linked to the journal.
    needs_link: bool,
    completed: CompletedFlush,
}

/// The result of a successful [`FlushJob`] or journal entry.
#[must_use = "hand it to `Log::complete_flush`"]
#[derive(Clone, Debug)]
pub struct CompletedFlush {
    /// All records below this offset are durable.
    pub until: Offset,
    /// True if they are synced in their segments, and not merely in the journal.
    pub(super) has_synced_files: bool,
    /// The base offset of the segment that was active when the job was created. Its indexes may not have been synced.
    pub(super) active: Offset,
    /// The size of that segment then.
    pub(super) active_bytes: u64,
    /// The journal link of that segment.
    pub(super) link: Option<Arc<JournalLink>>,
    pub(super) truncations: u64,
}

impl FlushJob {
    /// Returns the number of files and directories to sync, without a new log's gaps file.
    pub fn count(&self) -> usize {
        let of_new_dir = if self.is_new { 2 } else { 0 };
        self.files.len() + usize::from(self.snapshot.is_some()) + usize::from(self.sync_names) + of_new_dir
    }

    /// Runs jobs of the log directory `dir`, and returns their results in order. If they have more than `alone_max`
    /// files, one sync of the whole file system serves them all.
    pub fn run_together(
        dir: &LogDir,
        mut jobs: Vec<Self>,
        alone_max: usize,
    ) -> Vec<Result<CompletedFlush, StorageError>> {
        let is_large = jobs.iter().map(Self::count).sum::<usize>() > alone_max;
        let is_whole =
            is_large && jobs.iter_mut().all(|job| job.link().is_ok()) && dir.sync_file_system().unwrap_or(false);
        let is_covered = |job: &Self| is_whole && job.dir.log_dir.id == dir.id && job.dir.is_in_log_dir();
        jobs.into_iter().map(|job| if is_covered(&job) { Ok(job.completed) } else { job.run() }).collect()
    }

    fn link(&mut self) -> Result<(), StorageError> {
        if std::mem::take(&mut self.needs_link) {
            self.completed.link = self.dir.link_to_journal(self.completed.active.0, self.completed.truncations)?;
            self.sync_names |= self.completed.link.is_some();
        }
        Ok(())
    }

    /// Syncs the job's files and directories. A failure takes the log directory offline, or only this log if it affects
    /// nothing else.
    pub fn run(mut self) -> Result<CompletedFlush, StorageError> {
        self.dir.check()?;
        self.link()?;
        let dir = &self.dir;
        let path = || dir.path.clone();

        // A new log's `partition.metadata` and gaps file were written without an fsync, so its first flush syncs them.
        let first_files = self.is_new.then_some(PARTITION_METADATA).into_iter();
        let first_files = first_files.chain((self.is_new && dir.has_stored_gaps()).then_some(gaps::FILE));
        // Retention may have deleted the producer snapshot meanwhile, so it is synced by path.
        let others =
            self.snapshot.into_iter().chain(first_files.map(|name| dir.path.join(name))).map(UnsyncedFile::new);
        let link = dir.journal_link();
        let no_checkpoint = link.as_deref().map(JournalLink::lock_syncs);
        dir.check()?;
        for file in self.files.into_iter().chain(others) {
            file.sync(dir)?;
        }
        drop(no_checkpoint);

        if self.sync_names && !(active(Bug::JournaledBeforeNames) && self.completed.link.is_some()) {
            match dir.fs.sync_dir(&dir.path) {
                // The log was deleted meanwhile, and its directory renamed.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound && dir.is_closed() => {}
                result => dir.guard(SYNCING, path, result)?,
            }
        }
        if self.is_new {
            dir.guard(SYNCING, || dir.log_dir.path.clone(), dir.fs.sync_dir(&dir.log_dir.path))?;
        }
        Ok(self.completed)
    }
}

impl Log {
    /// Returns true if `flush.messages` or `flush.ms` requires a flush now.
    pub fn is_flush_due(&self, now: Timestamp) -> bool {
        let unflushed = self.log_end.0 - self.durable_end.0;
        unflushed > 0 && (unflushed >= self.config.flush_messages || self.flush_age_ms(now) >= self.config.flush_ms)
    }

    /// Returns the time since the last flush. If the clock was set back since, the jump counts as time that has passed.
    fn flush_age_ms(&self, now: Timestamp) -> i64 {
        now.0.saturating_sub(self.last_flush.0).saturating_abs()
    }

    /// Returns the milliseconds until `flush.ms` requires a flush, or `None` if `flush.ms` is unlimited or all records
    /// are durable.
    pub fn flush_wait_ms(&self, now: Timestamp) -> Option<i64> {
        let waits = self.durable_end < self.log_end && self.config.flush_ms < i64::MAX;
        waits.then(|| self.config.flush_ms.saturating_sub(self.flush_age_ms(now)).max(0))
    }

    /// Creates a job that syncs all records in their segments, and lets later flushes use the journal. Returns `None`
    /// if there is nothing to sync.
    pub fn flush_job(&mut self, now: Timestamp) -> Result<Option<FlushJob>, LogError> {
        let needs_link = !self.config.write_caching && self.journaled_end().is_none();
        Ok(self.build_flush_job(now, false)?.map(|job| FlushJob { needs_link, ..job }))
    }

    /// Creates a job that also syncs the active segment's indexes, which a start after a clean shutdown relies on.
    pub(super) fn closing_flush_job(&mut self, now: Timestamp) -> Result<Option<FlushJob>, LogError> {
        self.build_flush_job(now, true)
    }

    fn build_flush_job(&mut self, now: Timestamp, with_all_indexes: bool) -> Result<Option<FlushJob>, LogError> {
        self.dir.check_failure()?;
        self.last_flush = now;
        if self.dir.has_unverified_files() {
            // The log has not been used since the last clean shutdown, so there is nothing to sync.
            return Ok(None);
        }

        let dir = self.dir.clone();
        let (mut files, epochs) = match self.take_unsynced(with_all_indexes) {
            Err(error) => {
                // No job will sync the files that were already taken, so they are all marked as unsynced again.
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
        let completed = self.flush_result(true);
        Ok(Some(FlushJob { dir, files, snapshot, sync_names, is_new, needs_link: false, completed }))
    }

    /// Returns the result of a flush that begins now.
    pub(super) fn flush_result(&self, has_synced_files: bool) -> CompletedFlush {
        let active = self.active_segment_base();
        optional_assert!(active <= self.log_end, "the active segment begins within the log");
        CompletedFlush {
            until: self.log_end,
            has_synced_files,
            active,
            active_bytes: self.active().size,
            link: self.journaled_end().map(|journaled| journaled.link.clone()),
            truncations: self.dir.truncations(),
        }
    }

    /// Collects the segment files that need an fsync, and `leader-epoch-checkpoint` if it does too.
    fn take_unsynced(
        &mut self,
        with_all_indexes: bool,
    ) -> Result<(Vec<UnsyncedFile>, Option<UnsyncedFile>), StorageError> {
        let mut files = Vec::new();
        if let Some((active, closed)) = self.segments.split_last_mut() {
            // Unchanged segments are skipped, because `Arc::make_mut` would copy those that a view shares.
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

    /// Advances the durable end and the recovery point to the offset that a flush has reached, unless that would be
    /// unsafe:
    ///
    /// - The log was truncated meanwhile, so the records below that offset may not be those that were flushed.
    /// - Segments that were never synced are being deleted, and could reappear incomplete after a crash.
    /// - For the recovery point: the segment that was active then has been closed exactly at that offset. Recovery
    ///   would skip it, but its indexes are not durable until the next flush.
    pub fn complete_flush(&mut self, flushed: CompletedFlush) {
        let may_bring_back = self.leaving.as_ref().is_some_and(|leaving| leaving.is_unsynced);
        if flushed.truncations != self.dir.truncations() || may_bring_back {
            return;
        }
        self.durable_end = self.durable_end.max(flushed.until);
        self.journaled = flushed.link.map(|link| JournaledEnd { link, bytes: flushed.active_bytes });

        let begins_there = || {
            let segment = self.segments.get(self.segment_index(flushed.until));
            segment.is_some_and(|segment| segment.base == flushed.until.0 && segment.base > flushed.active.0)
        };
        if flushed.has_synced_files && !begins_there() {
            self.recovery_point = self.recovery_point.max(flushed.until);
        }
        self.assert_offset_order();
    }

    /// Syncs all records in their segments. Waits for the disk.
    pub fn flush(&mut self, now: Timestamp) -> Result<(), LogError> {
        if let Some(job) = self.build_flush_job(now, false)? {
            let flushed = job.run()?;
            self.complete_flush(flushed);
        }
        Ok(())
    }
}
