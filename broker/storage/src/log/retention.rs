//! Deletes the oldest segments of a log, for retention by time and size and for DeleteRecords.
//!
//! 1. Without the partition lock, [`LogView::count_expired_segments`] counts the segments to delete.
//! 2. Under the lock, [`Log::expire_segments`] advances the log start offset past them, so that they can no longer be
//!    read. The log's owner checkpoints the new start offset before step 3, because a restart treats files that are
//!    missing after the stored offset as corruption.
//! 3. After [`Log::begin_removal`], and without the lock, [`SegmentRemoval::run`] renames their files. It takes the
//!    oldest segment first, and each segment's `.log` file first, so that a crash leaves no gap in the log.
//! 4. Under the lock, [`Log::complete_removal`] drops the renamed segments from the log. After a failure, the remaining
//!    ones lie below the log start offset, and the next removal includes them.
//!
//! A [`DeferredDelete`] unlinks the files later, because deleting a large file takes time. A reader that has a file
//! open can finish.

use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::fs::{Fs, is_full};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{Offset, time::Timestamp};

use crate::config::LogConfig;
use crate::error::{LogError, StorageError};
use crate::log::{Log, LogView};
use crate::log_dir::LogDir;
use crate::partition_dir::PartitionDir;
use crate::segment::{LOG_SUFFIX, Segment};
use crate::{offset_index, producer_snapshot, time_index, txn_index};

/// A job that deletes renamed files or a renamed directory, to be run after `file.delete.delay.ms`. If it is dropped
/// instead, the next start deletes them.
#[must_use = "the files stay until it is run"]
#[derive(Debug)]
pub struct DeferredDelete {
    pub(super) dir: Arc<PartitionDir>,
    pub(super) files: Vec<PathBuf>,
    pub(super) renamed: Option<PathBuf>,
    pub delay_ms: i64,
}

impl DeferredDelete {
    /// Creates a job that deletes the directory of a log that is not open, without a delay.
    pub(crate) fn of_dir(fs: Arc<dyn Fs>, log_dir: Arc<LogDir>, path: PathBuf) -> Self {
        let dir = Arc::new(PartitionDir::new(fs, path.clone(), log_dir));
        Self { dir, files: Vec::new(), renamed: Some(path), delay_ms: 0 }
    }

    /// Returns the log directory that holds the files.
    pub fn log_dir(&self) -> &Arc<LogDir> {
        &self.dir.log_dir
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.renamed.is_none()
    }

    pub fn run(self) -> Result<(), StorageError> {
        for file in &self.files {
            self.dir.remove(file)?;
        }
        if let Some(path) = self.renamed {
            let result = match self.dir.fs.remove_dir_all(&path) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                result => result,
            };
            self.dir.guard("removing", || path, result)?;
        }
        Ok(())
    }
}

/// The time and size limits by which retention deletes local segments. -1 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionLimits {
    pub ms: i64,
    pub bytes: i64,
    /// For a tiered partition, the offset up to which records are in remote storage. Later records are kept, whatever
    /// their age.
    pub uploaded_end: Option<Offset>,
}

impl RetentionLimits {
    /// Returns the limits of a partition that is not tiered. There are none unless `cleanup.policy` contains `delete`.
    pub fn of(config: &LogConfig) -> Self {
        let limit = |limit| if config.cleanup_delete { limit } else { -1 };
        Self { ms: limit(config.retention_ms), bytes: limit(config.retention_bytes), uploaded_end: None }
    }
}

impl LogView {
    /// Counts the oldest segments that retention may delete, up to `count_max`. They end at or below the high
    /// watermark, and either exceed a retention limit or lie below the log start offset.
    pub fn count_expired_segments(
        &self,
        limits: RetentionLimits,
        now: Timestamp,
        count_max: usize,
    ) -> Result<usize, LogError> {
        self.dir.check()?;
        let size: u64 = self.segments.iter().map(|segment| segment.size).sum();
        let mut excess = u64::try_from(limits.bytes).map_or(0, |limit| size.saturating_sub(limit));
        let uploaded_end = limits.uploaded_end.filter(|_| !active(Bug::EarlyLocalDeletion));

        let mut count = 0;
        for (index, segment) in self.segments.iter().enumerate().take(count_max) {
            let is_active = index + 1 == self.segments.len();
            let end = self.segments.get(index + 1).map_or(self.log_end.0, |next| next.base);
            if end > self.high_watermark.0 || (is_active && segment.size == 0) {
                break;
            }

            let by_size = excess > 0 && excess >= segment.size;
            let below_start = !is_active && end <= self.log_start.0;
            let is_only_copy = uploaded_end.is_some_and(|uploaded| end > uploaded.0);
            if !below_start && (is_only_copy || !(by_size || self.is_too_old(segment, limits, now)?)) {
                break;
            }
            // Every deleted segment reduces the size excess, even if it is deleted for another reason.
            excess = excess.saturating_sub(segment.size);
            count += 1;
        }
        Ok(count)
    }

    /// Counts the closed segments that end at or before both `offset` and the log start offset.
    pub fn count_before(&self, offset: Offset) -> usize {
        self.segments.iter().skip(1).take_while(|next| next.base <= offset.min(self.log_start).0).count()
    }

    /// Returns the offsets from the log start offset to the end of the first `count` segments.
    pub fn offsets_of_first(&self, count: usize) -> std::ops::Range<Offset> {
        self.log_start..self.segments.get(count).map_or(self.log_end, |next| Offset(next.base))
    }

    /// Returns true if the active segment has records, and is older than the time limit or the size limit is 0. A
    /// tiered partition then rolls it, so that it can be uploaded.
    pub fn is_active_segment_old(&self, limits: RetentionLimits, now: Timestamp) -> Result<bool, LogError> {
        self.dir.check()?;
        let Some(last) = self.segments.last().filter(|last| last.size > 0) else { return Ok(false) };
        Ok(limits.bytes == 0 || self.is_too_old(last, limits, now)?)
    }

    fn is_too_old(&self, segment: &Segment, limits: RetentionLimits, now: Timestamp) -> Result<bool, LogError> {
        if limits.ms < 0 {
            return Ok(false);
        }
        let is_old = || -> Result<bool, LogError> {
            let newest = match limits.uploaded_end {
                Some(_) => self.local_timestamp(segment, now)?,
                None => self.retention_timestamp(segment)?,
            };
            Ok(now.0.saturating_sub(newest.0) > limits.ms)
        };

        // The largest timestamp comes from the time index, which has no checksum. It is verified before records are
        // deleted because of it.
        if !is_old()? {
            return Ok(false);
        }
        segment.confirm_max_timestamp(&self.dir)?;
        is_old()
    }

    /// Returns the time from which a segment's retention is measured: its largest timestamp, or the file's modification
    /// time if no record has one, as in Kafka.
    pub(super) fn retention_timestamp(&self, segment: &Segment) -> Result<Timestamp, LogError> {
        match segment.max_timestamp(&self.dir)?.0 {
            max @ 0.. => Ok(Timestamp(max)),
            _ => self.modified(segment),
        }
    }

    /// Like [`LogView::retention_timestamp`], but uses the file's modification time if the largest timestamp is in the
    /// future. Such a timestamp would keep this segment and all later ones on local disk (KAFKA-20609). Use it only for
    /// decisions that lose no record.
    pub(super) fn local_timestamp(&self, segment: &Segment, now: Timestamp) -> Result<Timestamp, LogError> {
        let newest = self.retention_timestamp(segment)?;
        if newest > now { self.modified(segment) } else { Ok(newest) }
    }

    fn modified(&self, segment: &Segment) -> Result<Timestamp, LogError> {
        Ok(segment.file(&self.dir)?.modified().unwrap_or(segment.created))
    }
}

/// The oldest segments of a log, while their files are being renamed for deletion.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeavingSegments {
    /// All segments below this offset are being deleted.
    pub end: i64,
    /// True if some of these segments were never synced. The recovery point must not pass them before they are gone,
    /// because they could reappear incomplete after a crash.
    pub is_unsynced: bool,
}

/// A job that renames the files of expired segments to `.deleted`.
#[must_use = "the files keep their names before it is run"]
#[derive(Debug)]
pub struct SegmentRemoval {
    dir: Arc<PartitionDir>,
    /// Base offsets of the segments, ascending.
    bases: Vec<i64>,
    /// The offset after the deleted segments. Producer snapshots before it are deleted too.
    start: i64,
    truncations: u64,
    delay_ms: i64,
    /// How many of the segments in `bases` have been renamed so far. `files` lists the new names.
    done: usize,
    files: Vec<PathBuf>,
}

impl SegmentRemoval {
    /// Renames the segments' files, and deletes obsolete producer snapshots. Call [`Log::complete_removal`] afterwards,
    /// even after an error.
    pub fn run(&mut self) -> Result<(), StorageError> {
        for base in &self.bases {
            let step = self.dir.lock_cleaning();
            if self.is_superseded() {
                return Ok(());
            }
            rename_deleted(&self.dir, *base, &mut self.files)?;
            self.done += 1;
            // Otherwise this thread would take the lock again at once, and a truncation would wait for the whole job.
            parking_lot::MutexGuard::unlock_fair(step);
        }
        let _step = self.dir.lock_cleaning();
        if self.is_superseded() { Ok(()) } else { remove_snapshots(&self.dir, |offset| offset < self.start) }
    }

    /// Returns true if the log was truncated or closed meanwhile. The job must then stop, because new files may have
    /// the same names.
    fn is_superseded(&self) -> bool {
        self.dir.is_closed() || self.dir.truncations() != self.truncations
    }
}

/// Renames a segment's files to `.deleted`, and adds the new paths to `files`.
pub(super) fn rename_deleted(dir: &PartitionDir, base: i64, files: &mut Vec<PathBuf>) -> Result<(), StorageError> {
    for suffix in [LOG_SUFFIX, offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX] {
        let from = dir.file(base, suffix);
        let to = dir.file(base, &format!("{suffix}.deleted"));
        match dir.fs.rename(&from, &to) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            // The longer name may need disk space, so on a full disk the file is deleted at once.
            Err(error) if is_full(&error) => dir.remove(&from)?,
            result => {
                dir.guard("renaming", || from, result)?;
                files.push(to);
            }
        }
    }
    Ok(())
}

/// Deletes the producer snapshots for whose offsets `which` returns true.
pub(super) fn remove_snapshots(dir: &PartitionDir, which: impl Fn(i64) -> bool) -> Result<(), StorageError> {
    for offset in snapshot_offsets(dir)?.into_iter().filter(|offset| which(*offset)) {
        dir.remove(&dir.file(offset, producer_snapshot::SUFFIX))?;
    }
    Ok(())
}

/// Lists the offsets of the producer snapshots on disk, ascending.
pub(super) fn snapshot_offsets(dir: &PartitionDir) -> Result<Vec<i64>, StorageError> {
    let entries = dir.guard("listing", || dir.path.clone(), dir.fs.read_dir(&dir.path))?;
    let suffix = producer_snapshot::SUFFIX;
    Ok(entries.iter().filter_map(|entry| entry.name.strip_suffix(suffix)?.parse().ok()).collect())
}

impl Log {
    /// Applies retention in one call: advances the log start offset and renames the expired segments. It is meant for a
    /// log without concurrent users.
    pub fn delete_old_segments(&mut self, now: Timestamp) -> Result<DeferredDelete, LogError> {
        self.check_online()?;
        self.rebuild_damaged_indexes()?;
        let view = self.view();
        let count = view.count_expired_segments(RetentionLimits::of(&self.config), now, usize::MAX)?;
        let Some(mut removal) = self.begin_removal(&view, count, now)? else {
            return Ok(DeferredDelete { dir: self.dir.clone(), files: Vec::new(), renamed: None, delay_ms: 0 });
        };
        let result = removal.run();
        let deferred = self.complete_removal(removal);
        result.map(|()| deferred).map_err(LogError::from)
    }

    /// Advances the log start offset past the first `count` segments of `view`, and returns how many segments it has
    /// passed. Returns 0 if a removal is in progress, if the config has changed, or if segments were truncated,
    /// replaced or removed since the view was taken.
    pub fn expire_segments(&mut self, view: &LogView, mut count: usize, now: Timestamp) -> Result<usize, LogError> {
        self.check_online()?;
        let first = |segments: &[Arc<Segment>]| segments.first().map(|segment| segment.base);
        let is_current = self.is_view_current(view)
            && first(&self.segments) == first(&view.segments)
            && *self.config == *view.config
            && self.leaving.is_none();
        if count == 0 || !is_current {
            return Ok(0);
        }

        // A log always needs an active segment, so it rolls before all segments are deleted. If the disk is too full to
        // roll, the last segment is kept until the others are gone.
        if count == view.segments.len() {
            // Records appended since the view was taken have not expired, and keep the last segment alive.
            let is_closed = self.log_end == view.log_end
                && match self.roll(None, now) {
                    Err(error) if error.is_full() => false,
                    result => result.map(|()| true)?,
                };
            count -= usize::from(!is_closed);
        }

        if count > 0 {
            self.move_log_start(self.base_after(count));
        }
        Ok(count)
    }

    fn base_after(&self, count: usize) -> Offset {
        self.segments.get(count).map_or(self.log_end, |segment| Offset(segment.base))
    }

    /// Calls [`Log::expire_segments`], and returns the job that renames the expired segments' files, or `None` if there
    /// are none.
    pub fn begin_removal(
        &mut self,
        view: &LogView,
        count: usize,
        now: Timestamp,
    ) -> Result<Option<SegmentRemoval>, LogError> {
        let count = self.expire_segments(view, count, now)?;
        if count == 0 {
            return Ok(None);
        }

        let start = self.base_after(count);
        assert!(start <= self.log_start, "only segments before the log's start are removed");
        let mut bases = Vec::with_capacity(count);
        let mut leaving = LeavingSegments { end: start.0, is_unsynced: false };
        for segment in self.segments.iter_mut().take(count) {
            bases.push(segment.base);
            segment.retire();
            if segment.is_unsynced(true) {
                leaving.is_unsynced = true;
                Arc::make_mut(segment).discard_unsynced();
            }
        }

        self.leaving = Some(Box::new(leaving));
        Ok(Some(SegmentRemoval {
            dir: self.dir.clone(),
            bases,
            start: start.0,
            truncations: self.dir.truncations(),
            delay_ms: self.config.file_delete_delay_ms,
            done: 0,
            files: Vec::new(),
        }))
    }

    /// Drops the segments whose files have been renamed from the log, and returns the job that deletes those files.
    pub fn complete_removal(&mut self, removal: SegmentRemoval) -> DeferredDelete {
        let SegmentRemoval { dir, bases, truncations, delay_ms, done, files, .. } = removal;
        if Arc::ptr_eq(&dir, &self.dir) && truncations == dir.truncations() {
            let gone = bases.get(..done).unwrap_or_default();
            assert!(gone.is_sorted(), "segments are removed oldest first");
            self.segments.retain(|segment| gone.binary_search(&segment.base).is_err());
            assert!(!self.segments.is_empty(), "the active segment is never removed");
            self.end_removal();
            self.names_unsynced = true;
        }
        DeferredDelete { dir, files, renamed: None, delay_ms }
    }

    /// Ends a segment removal. If it included unsynced segments, those that it did not get to, for example after an
    /// error, are marked to be synced again.
    pub(super) fn end_removal(&mut self) {
        let Some(LeavingSegments { end, is_unsynced: true }) = self.leaving.take().map(|leaving| *leaving) else {
            return;
        };
        let left = self.segments.iter_mut().take_while(|segment| segment.base < end);
        left.for_each(|segment| Arc::make_mut(segment).mark_unsynced());
    }

    /// Returns true if the segment with this base offset is being deleted.
    pub(super) fn is_being_removed(&self, base: i64) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| base < leaving.end)
    }

    /// Advances the log start offset to `offset`, for DeleteRecords or to follow the leader's log start offset.
    /// Retention later deletes the segments below it. Returns true if the offset has moved, and fails if `offset` is
    /// above the high watermark.
    pub fn delete_records_before(&mut self, offset: Offset) -> Result<bool, LogError> {
        self.dir.check_failure()?;
        if offset > self.high_watermark {
            let log_start = self.log_start;
            let bound = self.high_watermark;
            return Err(LogError::OffsetOutOfRange { requested: offset, log_start, bound });
        }
        if offset <= self.log_start {
            return Ok(false);
        }
        self.move_log_start(offset);
        Ok(true)
    }

    /// Advances the log start offset past missing first segments, but no further than `offset`, up to which tiered
    /// storage has the records. No record is deleted.
    pub fn skip_missing_before(&mut self, offset: Offset) {
        if let Some(missing) = self.missing_start() {
            self.move_log_start(offset.min(missing.end));
        }
    }

    /// Advances the log start offset in memory. `leader-epoch-checkpoint` can wait for the next append or flush,
    /// because a restart also drops outdated epochs.
    fn move_log_start(&mut self, offset: Offset) {
        if offset > self.log_start {
            self.log_start = offset;
            self.high_watermark = self.high_watermark.max(offset);
            self.epochs.truncate_start(offset);
            self.producers.on_log_start(offset.0);
            self.assert_offset_order();
        }
    }
}
