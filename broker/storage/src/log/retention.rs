//! Removes the first segments of a log: retention by time and size, and DeleteRecords.
//!
//! 1. Without the partition's lock, [`LogView::count_old`] counts the segments to remove.
//! 2. With the lock, [`Log::expire`] moves the log's start behind them. From now on nobody reads them. The owner stores the new start,
//!    because a start takes files that are missing after the stored one for damage.
//! 3. After [`Log::begin_removal`], and without the lock, [`SegmentRemoval::run`] renames their files, the oldest segment first, and of
//!    each segment the log first, so that a crash leaves a log without a gap.
//! 4. With the lock, [`Log::complete_removal`] removes the renamed segments from the log. After a failure the others are below
//!    the log's start, and the next removal includes them.
//!
//! A [`DeferredDelete`] deletes the files later, because deleting a large file takes time. A reader with an open file can finish.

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

/// Renamed files or a renamed directory, to be deleted after `file.delete.delay.ms`. If this is dropped, the next start
/// deletes them.
#[must_use = "the files stay until it is run"]
#[derive(Debug)]
pub struct DeferredDelete {
    pub(super) dir: Arc<PartitionDir>,
    pub(super) files: Vec<PathBuf>,
    pub(super) renamed: Option<PathBuf>,
    pub delay_ms: i64,
}

impl DeferredDelete {
    /// A directory without an open log, to be deleted at once.
    pub(crate) fn of_dir(fs: Arc<dyn Fs>, log_dir: Arc<LogDir>, path: PathBuf) -> Self {
        let dir = Arc::new(PartitionDir::new(fs, path.clone(), log_dir));
        Self { dir, files: Vec::new(), renamed: Some(path), delay_ms: 0 }
    }

    /// The log directory of the files.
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

/// What retention keeps of a log's segments. `-1`: no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionLimits {
    pub ms: i64,
    pub bytes: i64,
    /// In a tiered partition: the end of the records in the store. Later ones stay, whatever their age.
    pub uploaded_end: Option<Offset>,
}

impl RetentionLimits {
    /// The limits of a partition that is not tiered.
    pub fn of(config: &LogConfig) -> Self {
        let limit = |limit| if config.cleanup_delete { limit } else { -1 };
        Self { ms: limit(config.retention_ms), bytes: limit(config.retention_bytes), uploaded_end: None }
    }
}

impl LogView {
    /// How many whole segments retention no longer keeps: below the high watermark, and beyond the limits or below the log's
    /// start. No more than `count_max` are counted.
    pub fn count_old(&self, limits: RetentionLimits, now: Timestamp, count_max: usize) -> Result<usize, LogError> {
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
            // The log shrinks, whatever the reason for the removal.
            excess = excess.saturating_sub(segment.size);
            count += 1;
        }
        Ok(count)
    }

    /// How many closed segments end at or before `offset` and the log's start.
    pub fn count_before(&self, offset: Offset) -> usize {
        self.segments.iter().skip(1).take_while(|next| next.base <= offset.min(self.log_start).0).count()
    }

    /// The offsets of the first `count` segments that are still readable.
    pub fn offsets_of_first(&self, count: usize) -> std::ops::Range<Offset> {
        self.log_start..self.segments.get(count).map_or(self.log_end, |next| Offset(next.base))
    }

    /// Whether the active segment alone is beyond the limits. A tiered partition then closes it, so that it is uploaded.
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
        if !is_old()? {
            return Ok(false);
        }
        segment.confirm_max_timestamp(&self.dir)?;
        is_old()
    }

    /// The largest timestamp of a segment. If no record has one, the time of the file counts, as in Kafka.
    pub(super) fn retention_timestamp(&self, segment: &Segment) -> Result<Timestamp, LogError> {
        match segment.max_timestamp(&self.dir)?.0 {
            max @ 0.. => Ok(Timestamp(max)),
            _ => self.modified(segment),
        }
    }

    /// As [`LogView::retention_timestamp`], for decisions that lose no record. A timestamp in the future would keep the segment
    /// and all later ones on the disk (KAFKA-20609).
    pub(super) fn local_timestamp(&self, segment: &Segment, now: Timestamp) -> Result<Timestamp, LogError> {
        let newest = self.retention_timestamp(segment)?;
        if newest > now { self.modified(segment) } else { Ok(newest) }
    }

    fn modified(&self, segment: &Segment) -> Result<Timestamp, LogError> {
        Ok(segment.file(&self.dir)?.modified().unwrap_or(segment.created))
    }
}

/// Segments whose files are being renamed for deletion.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeavingSegments {
    /// All segments below this offset.
    pub end: i64,
    /// Some were never synced. The recovery point must not pass them before they are removed, because they might reappear
    /// after a crash.
    pub is_unsynced: bool,
}

/// A job that renames the files of removed segments.
#[must_use = "the files keep their names before it is run"]
#[derive(Debug)]
pub struct SegmentRemoval {
    dir: Arc<PartitionDir>,
    /// Base offsets of the segments, ascending.
    bases: Vec<i64>,
    /// The new start of the log.
    start: i64,
    truncations: u64,
    delay_ms: i64,
    /// Number of `bases` whose files are renamed, to `files`.
    done: usize,
    files: Vec<PathBuf>,
}

impl SegmentRemoval {
    /// Renames the files. Call [`Log::complete_removal`] afterwards, also after an error.
    pub fn run(&mut self) -> Result<(), StorageError> {
        for base in &self.bases {
            let _step = self.dir.hold_cleaning();
            if self.is_superseded() {
                return Ok(());
            }
            rename_deleted(&self.dir, *base, &mut self.files)?;
            self.done += 1;
        }
        let _step = self.dir.hold_cleaning();
        if self.is_superseded() { Ok(()) } else { remove_snapshots(&self.dir, |offset| offset < self.start) }
    }

    /// After a truncation or after closing the log, new files may have the same names.
    fn is_superseded(&self) -> bool {
        self.dir.is_gone() || self.dir.truncations() != self.truncations
    }
}

/// Renames the files of a segment for deletion.
pub(super) fn rename_deleted(dir: &PartitionDir, base: i64, files: &mut Vec<PathBuf>) -> Result<(), StorageError> {
    for suffix in [LOG_SUFFIX, offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX] {
        let from = dir.file(base, suffix);
        let to = dir.file(base, &format!("{suffix}.deleted"));
        match dir.fs.rename(&from, &to) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            // A longer name may need disk space; removing the file frees some.
            Err(error) if is_full(&error) => dir.remove(&from)?,
            result => {
                dir.guard("renaming", || from, result)?;
                files.push(to);
            }
        }
    }
    Ok(())
}

/// Removes the producer snapshots whose offsets `which` selects.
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
    /// Removes the segments that retention no longer keeps and moves the log's start. For a log without concurrent users.
    pub fn delete_old_segments(&mut self, now: Timestamp) -> Result<DeferredDelete, LogError> {
        self.check_online()?;
        self.rebuild_damaged_indexes()?;
        let view = self.view();
        let count = view.count_old(RetentionLimits::of(&self.config), now, usize::MAX)?;
        let Some(mut removal) = self.begin_removal(&view, count, now)? else {
            return Ok(DeferredDelete { dir: self.dir.clone(), files: Vec::new(), renamed: None, delay_ms: 0 });
        };
        let result = removal.run();
        let deferred = self.complete_removal(removal);
        result.map(|()| deferred).map_err(LogError::from)
    }

    /// Moves the log's start behind the first `count` segments of the view, and returns how many it has passed. That is none if the
    /// log or its config has changed since the view.
    pub fn expire(&mut self, view: &LogView, mut count: usize, now: Timestamp) -> Result<usize, LogError> {
        self.check_online()?;
        let first = |segments: &[Arc<Segment>]| segments.first().map(|segment| segment.base);
        let is_current = self.is_as_viewed(view)
            && first(&self.segments) == first(&view.segments)
            && *self.config == *view.config
            && self.leaving.is_none();
        if count == 0 || !is_current {
            return Ok(0);
        }
        // A log always has an active segment. If all segments are to be removed, a new one is created. On a full disk the
        // last one is kept until the others are removed.
        if count == view.segments.len() {
            // The last segment may have newer records than the view.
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

    /// As [`Log::expire`], and returns the job that renames the files of those segments.
    pub fn begin_removal(
        &mut self,
        view: &LogView,
        count: usize,
        now: Timestamp,
    ) -> Result<Option<SegmentRemoval>, LogError> {
        let count = self.expire(view, count, now)?;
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
                Arc::make_mut(segment).forget_unsynced();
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

    /// Removes the segments whose files are renamed from the log. The returned job deletes the files.
    pub fn complete_removal(&mut self, removal: SegmentRemoval) -> DeferredDelete {
        let SegmentRemoval { dir, bases, truncations, delay_ms, done, files, .. } = removal;
        if Arc::ptr_eq(&dir, &self.dir) && truncations == dir.truncations() {
            let gone = bases.get(..done).unwrap_or_default();
            assert!(gone.is_sorted(), "segments are removed oldest first");
            self.segments.retain(|segment| gone.binary_search(&segment.base).is_err());
            assert!(!self.segments.is_empty(), "the active segment is never removed");
            self.keep_leaving();
            self.names_unsynced = true;
        }
        DeferredDelete { dir, files, renamed: None, delay_ms }
    }

    /// Ends an interrupted removal: the remaining segments are synced like all others.
    pub(super) fn keep_leaving(&mut self) {
        let Some(LeavingSegments { end, is_unsynced: true }) = self.leaving.take().map(|leaving| *leaving) else {
            return;
        };
        let left = self.segments.iter_mut().take_while(|segment| segment.base < end);
        left.for_each(|segment| Arc::make_mut(segment).mark_unsynced());
    }

    /// Whether the segment at `base` is being removed.
    pub(super) fn is_leaving(&self, base: i64) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| base < leaving.end)
    }

    /// Moves the log's start to `offset`, for DeleteRecords and for a follower whose leader's log start has moved. The next
    /// `delete_old_segments` removes the segments below it. Returns whether the start has moved.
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

    /// Moves the log's start past the missing offsets before `offset`, which tiered storage has. No record is deleted.
    pub fn skip_missing_before(&mut self, offset: Offset) {
        if let Some(missing) = self.missing_start() {
            self.move_log_start(offset.min(missing.end));
        }
    }

    /// The next append or flush writes the file of the epochs, because a start removes outdated ones as well.
    fn move_log_start(&mut self, offset: Offset) {
        if offset > self.log_start {
            self.log_start = offset;
            self.high_watermark = self.high_watermark.max(offset);
            self.epochs.truncate_start(offset);
            self.producers.on_log_start(offset.0);
            self.check_offsets();
        }
    }
}
