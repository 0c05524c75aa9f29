//! One segment: a `.log` file of batches and its three indexes.
//!
//! Only the last segment of a log is written. An unused segment has no open files once they are synced, because
//! [`OpenFiles`](crate::OpenFiles) closes idle ones.
//!
//! A [`LogView`](crate::LogView) shares the log's segments. While it does, the log modifies a copy of a segment's
//! state, so that the view always sees the segment as it was when the view was taken.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod indexing;
mod lookup;

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_common::fs::{File, OpenMode, is_unreadable};
use odradek_common::time::Timestamp;
use odradek_records::BatchHeader;
use parking_lot::Mutex;

use crate::empty_batches::HiddenBatches;
use crate::error::{LogError, StorageError};
use crate::log_file::{LazyFile, LogFile};
pub(crate) use crate::names::LOG_SUFFIX;
use crate::offset_index::OffsetIndex;
use crate::partition_dir::{PartitionDir, UnsyncedFile};
use crate::scan::{LOOKUP_BUFFER_BYTES, Scan, ScanError};
use crate::time_index::TimeIndex;
use crate::txn_index::{self, TxnIndex};

/// Position and offsets of a batch in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchPosition {
    pub position: u64,
    pub size: usize,
    pub base_offset: i64,
    pub last_offset: i64,
    /// False for batches that compaction has emptied.
    pub has_records: bool,
}

impl BatchPosition {
    pub fn new(position: u64, header: &BatchHeader) -> Self {
        let base_offset = header.base_offset.0;
        let last_offset = header.last_offset().0;
        Self { position, size: header.size, base_offset, last_offset, has_records: header.record_count > 0 }
    }
}

/// The lengths of a segment's files. An index is `None` if its file does not exist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentLengths {
    pub log: u64,
    pub offset_index: Option<u64>,
    pub time_index: Option<u64>,
    pub txn_index: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub base: i64,
    /// The number of bytes of batches in the `.log` file, without preallocated space.
    pub size: u64,
    log: LazyFile,
    pub offset_index: OffsetIndex,
    pub time_index: TimeIndex,
    pub txn_index: TxnIndex,
    /// True if `txnindex-checksums` lists a later segment with aborted transactions that was not found at startup. It
    /// was either lost or merged into this one by compaction.
    pub lacks_successor: bool,
    /// True if the segment was longer when `txnindex-checksums` was written, so that it may have lost markers.
    pub was_longer: bool,
    /// The segment's largest timestamp and the last offset of the batch that has it, or `None` if not loaded yet. The
    /// timestamp is -1 if no record has one.
    max_timestamp: Mutex<Option<(i64, i64)>>,
    /// The largest timestamp of the first batch, from which `segment.ms` is measured.
    first_timestamp: Option<i64>,
    /// When this process created or opened the segment. A compacted or repaired segment takes the time over from the
    /// last segment that it replaces.
    pub created: Timestamp,
    bytes_since_index_entry: u32,
    /// True if the `.log` file needs an fsync.
    dirty: bool,
    /// True if this process created the file with the length of a full segment (`preallocate`), until it is truncated.
    is_preallocated: bool,
    /// True if the offset or time index was found missing, unreadable or corrupt, and must be rebuilt.
    pub index_is_damaged: AtomicBool,
    /// True once retention, compaction or a repair has begun to remove the segment from its log. Views may still hold
    /// it, but its files may be deleted or belong to its replacement.
    is_retired: AtomicBool,
}

impl Clone for Segment {
    fn clone(&self) -> Self {
        let Self { base, size, created, first_timestamp, bytes_since_index_entry, dirty, is_preallocated, .. } = *self;
        Self {
            base,
            size,
            log: self.log.clone(),
            offset_index: self.offset_index.clone(),
            time_index: self.time_index.clone(),
            txn_index: self.txn_index.clone(),
            lacks_successor: self.lacks_successor,
            was_longer: self.was_longer,
            max_timestamp: Mutex::new(*self.max_timestamp.lock()),
            first_timestamp,
            created,
            bytes_since_index_entry,
            dirty,
            is_preallocated,
            index_is_damaged: AtomicBool::new(self.index_is_damaged.load(Ordering::Relaxed)),
            is_retired: AtomicBool::new(self.is_retired()),
        }
    }
}

impl Segment {
    fn with(base: i64, size: u64, created: Timestamp, offset_index: OffsetIndex, time_index: TimeIndex) -> Self {
        Self {
            base,
            size,
            log: LazyFile::default(),
            offset_index,
            time_index,
            txn_index: TxnIndex::new(base),
            lacks_successor: false,
            was_longer: false,
            max_timestamp: Mutex::default(),
            first_timestamp: None,
            created,
            bytes_since_index_entry: 0,
            dirty: false,
            is_preallocated: false,
            index_is_damaged: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
        }
    }

    /// Marks the segment as removed from its log, so that a missing or different index no longer counts as corruption.
    /// Call it before the files are renamed.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
    }

    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Creates an empty segment, discarding any existing `.log` and index files with its base offset.
    pub fn create(dir: &PartitionDir, base: i64, preallocated: u64, now: Timestamp) -> Result<Self, StorageError> {
        for suffix in [crate::offset_index::SUFFIX, crate::time_index::SUFFIX, txn_index::SUFFIX] {
            dir.remove(&dir.file(base, suffix))?;
        }
        Self::create_first(dir, base, preallocated, now)
    }

    /// Like [`Segment::create`], when no index files can exist. The `.log` file gets `preallocated` bytes of zeros,
    /// which never parse as a valid batch.
    pub fn create_first(
        dir: &PartitionDir,
        base: i64,
        preallocated: u64,
        now: Timestamp,
    ) -> Result<Self, StorageError> {
        let mut segment = Self::with(base, 0, now, OffsetIndex::new(base), TimeIndex::new(base));
        let path = || segment.path(dir);
        let file = segment.open(dir, OpenMode::Create)?;
        let len = dir.guard("reading", path, file.len())?;
        if len > 0 {
            dir.guard("truncating", path, file.set_len(0))?;
        }
        if preallocated > 0 {
            dir.guard("preallocating", path, file.set_len(preallocated))?;
        }
        // A new empty file needs no fsync of its own, because its name is synced with the directory.
        segment.dirty = len > 0 || preallocated > 0;
        segment.is_preallocated = preallocated > 0;
        *segment.max_timestamp.get_mut() = Some((-1, base));
        Ok(segment)
    }

    /// Opens an existing segment from the lengths of its files. `has` returns true if the file with a given suffix
    /// exists.
    pub fn existing(
        dir: &PartitionDir,
        base: i64,
        has: impl Fn(&str) -> bool,
        now: Timestamp,
    ) -> Result<Self, StorageError> {
        let bytes_of = |suffix: &str| {
            let path = dir.file(base, suffix);
            let bytes = has(suffix).then(|| dir.fs.len(&path)).transpose();
            dir.guard("opening", || path, bytes)
        };
        let offset_index = bytes_of(crate::offset_index::SUFFIX)?;
        let time_index = bytes_of(crate::time_index::SUFFIX)?;
        let path = dir.file(base, LOG_SUFFIX);
        let log = dir.guard("opening", || path.clone(), dir.fs.len(&path))?;
        let lengths = SegmentLengths { log, offset_index, time_index, txn_index: bytes_of(txn_index::SUFFIX)? };
        let segment = Self::of_lengths(base, lengths, now);
        let is_damaged = segment.lacks_an_index(dir, offset_index, time_index)?;
        segment.index_is_damaged.store(is_damaged, Ordering::Relaxed);
        Ok(segment)
    }

    /// Creates the state of a segment whose files have these lengths, without disk access.
    pub fn of_lengths(base: i64, lengths: SegmentLengths, now: Timestamp) -> Self {
        let SegmentLengths { log, offset_index, time_index, txn_index } = lengths;
        let offsets = offset_index.map_or_else(|| OffsetIndex::new(base), |bytes| OffsetIndex::existing(base, bytes));
        let times = time_index.map_or_else(|| TimeIndex::new(base), |bytes| TimeIndex::existing(base, bytes));
        let is_new = log == 0 && txn_index.is_none();
        let txn_index = if is_new { TxnIndex::new(base) } else { TxnIndex::existing(base, txn_index) };
        Self { txn_index, ..Self::with(base, log, now, offsets, times) }
    }

    /// Returns the lengths of the segment's files, not counting preallocated space and buffered index entries.
    pub fn lengths(&self) -> SegmentLengths {
        SegmentLengths {
            log: self.size,
            offset_index: self.offset_index.file.stored_bytes(),
            time_index: self.time_index.file.stored_bytes(),
            txn_index: self.txn_index.stored_bytes(),
        }
    }

    pub fn path(&self, dir: &PartitionDir) -> PathBuf {
        dir.file(self.base, LOG_SUFFIX)
    }

    pub fn file(&self, dir: &PartitionDir) -> Result<Arc<dyn File>, StorageError> {
        Ok(self.log_file(dir)?)
    }

    pub fn log_file(&self, dir: &PartitionDir) -> Result<Arc<LogFile>, StorageError> {
        self.open(dir, OpenMode::ReadWrite)
    }

    fn open(&self, dir: &PartitionDir, mode: OpenMode) -> Result<Arc<LogFile>, StorageError> {
        let opened = self.log.get_log_file(&dir.log_dir, || dir.open(self.base, LOG_SUFFIX, mode));
        let operation = if mode == OpenMode::Create { "creating" } else { "opening" };
        dir.guard(operation, || self.path(dir), opened)
    }

    /// Closes the files and releases unused buffers.
    pub fn release(&mut self) {
        self.log.release();
        self.offset_index.file.release();
        self.time_index.file.release();
        self.offset_index.file.shrink();
        self.time_index.file.shrink();
    }

    /// Writes the buffered index entries, and frees their buffers.
    pub fn release_idle_memory(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        let result = self.offset_index.file.write_pending(dir);
        dir.guard("writing", || self.offset_index.file.path(dir), result)?;
        let result = self.time_index.file.write_pending(dir);
        dir.guard("writing", || self.time_index.file.path(dir), result)?;
        self.offset_index.file.shrink();
        self.time_index.file.shrink();
        Ok(())
    }

    /// Truncates unused preallocated space from the end of the file.
    pub fn trim(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        if self.is_preallocated {
            let cut = self.file(dir)?.set_len(self.size);
            dir.guard("truncating", || self.path(dir), cut)?;
            self.is_preallocated = false;
            self.dirty = true;
        }
        Ok(())
    }

    /// Appends complete batches, whose headers are `headers`, with one write.
    pub fn append(
        &mut self,
        dir: &PartitionDir,
        buffers: &[IoSlice<'_>],
        headers: &[BatchHeader],
        index_interval_bytes: u32,
    ) -> Result<(), StorageError> {
        let written = self.write(dir, buffers);
        self.record_write(dir, written, headers, index_interval_bytes)
    }

    /// Writes bytes after the last batch of the active segment. They become part of the segment only with
    /// [`Segment::record_write`].
    pub fn write(&self, dir: &PartitionDir, buffers: &[IoSlice<'_>]) -> Result<(), StorageError> {
        let written = self.file(dir)?.write_all_at(buffers, self.size);
        dir.guard("writing", || self.path(dir), written)
    }

    /// Adds batches that were just written after the last one to the segment's size and indexes, or returns the error
    /// in `written`.
    pub fn record_write(
        &mut self,
        dir: &PartitionDir,
        written: Result<(), StorageError>,
        headers: &[BatchHeader],
        index_interval_bytes: u32,
    ) -> Result<(), StorageError> {
        written?;
        self.dirty = true;
        let mut hidden = HiddenBatches::default();
        for header in headers {
            hidden.visit(self.size, header);
            let result = self.index_batch(dir, header, index_interval_bytes);
            dir.guard("writing", || self.offset_index.file.path(dir), result)?;
        }
        if !hidden.is_empty() {
            self.log_file(dir)?.checked.lock().hidden.extend(hidden);
        }
        Ok(())
    }

    /// Updates size, timestamps and indexes for a batch at the end of the log file.
    pub fn index_batch(
        &mut self,
        dir: &PartitionDir,
        header: &BatchHeader,
        index_interval_bytes: u32,
    ) -> io::Result<()> {
        let last_offset = header.last_offset().0;
        self.first_timestamp.get_or_insert(header.max_timestamp.0);
        let max = self.max_timestamp.get_mut();
        let max = match *max {
            Some(max) if max.0 >= header.max_timestamp.0 => max,
            None if self.size > 0 => {
                let known = self.time_index.last(dir)?.unwrap_or((-1, self.base));
                let larger =
                    if known.0 >= header.max_timestamp.0 { known } else { (header.max_timestamp.0, last_offset) };
                *max.insert(larger)
            }
            _ => *max.insert((header.max_timestamp.0, last_offset)),
        };

        if self.bytes_since_index_entry > index_interval_bytes {
            self.offset_index.append(dir, last_offset, self.size)?;
            self.time_index.maybe_append(dir, max.0, max.1)?;
            self.bytes_since_index_entry = 0;
        }
        self.bytes_since_index_entry = self.bytes_since_index_entry.saturating_add(header.size as u32);
        self.size += header.size as u64;
        Ok(())
    }

    /// Returns the segment's age for `segment.ms`: the time from its first batch's timestamp to `timestamp`, or the
    /// wall-clock time since `created` if that batch has none.
    pub fn age_ms(&mut self, dir: &PartitionDir, now: Timestamp, timestamp: Timestamp) -> Result<i64, StorageError> {
        if self.first_timestamp.is_none() && self.size > 0 {
            let file = self.file(dir)?;
            self.first_timestamp = match Scan::new(&*file, 0, self.size, LOOKUP_BUFFER_BYTES).next() {
                Ok(first) => first.map(|(_, header)| header.max_timestamp.0),
                // An unreadable first block must not block appends, so the age then counts from the segment's creation.
                Err(ScanError::Io(error)) if is_unreadable(&error) => Some(-1),
                Err(ScanError::Io(error)) => return Err(dir.log_dir.fail("reading", self.path(dir), &error)),
                Err(ScanError::Batch(..)) => None,
            };
        }
        // Times in the future must not keep the segment active, and so exempt from retention and compaction.
        let since_creation = now.0.saturating_sub(self.created.0).saturating_abs();
        Ok(match self.first_timestamp {
            Some(first) if first > now.0 => timestamp.0.saturating_sub(first).max(since_creation),
            Some(first) if first >= 0 => timestamp.0.saturating_sub(first),
            _ => since_creation,
        })
    }

    pub(crate) fn corruption(&self, dir: &PartitionDir, position: u64, offset: i64, reason: String) -> LogError {
        dir.corruption(self.base, position, offset, reason)
    }

    /// Truncates the log file to `size`, and the indexes to `offset`.
    pub fn truncate(&mut self, dir: &PartitionDir, offset: i64, size: u64) -> Result<(), LogError> {
        let file = self.file(dir)?;
        dir.guard("truncating", || self.path(dir), file.set_len(size))?;
        self.is_preallocated = false;
        self.size = size;
        self.dirty = true;
        self.bytes_since_index_entry = 0;

        let result = self.offset_index.truncate_to(dir, offset);
        dir.guard("truncating", || self.offset_index.file.path(dir), result)?;
        let result = self.time_index.truncate_to(dir, offset);
        dir.guard("truncating", || self.time_index.file.path(dir), result)?;
        let result = self.txn_index.truncate_to(dir, offset);
        self.guard_txn_index(dir, result)?;

        if size == 0 {
            self.first_timestamp = None;
        }
        *self.max_timestamp.get_mut() = Some(self.largest_timestamp(dir)?);
        Ok(())
    }

    /// Marks all files as unsynced, for example after a sync was abandoned.
    pub fn mark_unsynced(&mut self) {
        self.dirty = true;
        self.offset_index.file.mark_unsynced();
        self.time_index.file.mark_unsynced();
        self.txn_index.mark_unsynced();
    }

    /// Cancels the pending fsyncs of the segment's files. Call it before the segment is deleted.
    pub fn discard_unsynced(&mut self) {
        self.dirty = false;
        self.offset_index.file.discard_unsynced();
        self.time_index.file.discard_unsynced();
        self.txn_index.discard_unsynced();
    }

    /// Returns true if [`Segment::take_unsynced`] has anything to write or sync.
    pub fn is_unsynced(&self, make_all: bool) -> bool {
        let make = make_all || self.size > 0;
        self.dirty
            || self.offset_index.file.is_unsynced(make)
            || self.time_index.file.is_unsynced(make)
            || self.txn_index.is_unsynced()
    }

    /// Adds the `.log` file to `files` if it needs an fsync.
    pub fn take_unsynced_log(&mut self, dir: &PartitionDir, files: &mut Vec<UnsyncedFile>) {
        if std::mem::take(&mut self.dirty) {
            files.push(self.log.unsynced(self.path(dir)));
        }
    }

    /// Writes the buffered index entries, and adds all files that need an fsync to `files`. Missing offset and time
    /// index files are created if the segment has records, or if `make_all` is true.
    pub fn take_unsynced(
        &mut self,
        dir: &PartitionDir,
        make_all: bool,
        files: &mut Vec<UnsyncedFile>,
    ) -> Result<(), StorageError> {
        let make = make_all || self.size > 0;
        self.take_unsynced_log(dir, files);
        let result = self.offset_index.file.take_unsynced(dir, make);
        files.extend(dir.guard("writing", || self.offset_index.file.path(dir), result)?);
        let result = self.time_index.file.take_unsynced(dir, make);
        files.extend(dir.guard("writing", || self.time_index.file.path(dir), result)?);
        files.extend(self.txn_index.take_unsynced(dir));
        Ok(())
    }
}
