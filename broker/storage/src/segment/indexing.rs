//! The indexes of a segment: closes them, checks them, and rebuilds them from the batches.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io;
use std::sync::atomic::Ordering;

use odradek_common::Offset;
use odradek_common::fs::is_unreadable;

use super::{Segment, SegmentLengths};
use crate::error::{Corruption, LogError, StorageError};
use crate::index_file::IndexFile;
use crate::offset_index::OffsetIndex;
use crate::partition_dir::PartitionDir;
use crate::scan::{LOOKUP_BUFFER_BYTES, RECOVERY_BUFFER_BYTES, Scan, ScanError};
use crate::time_index::TimeIndex;
use crate::txn_index::{self, AbortedTxn};

/// At startup, the indexes of a segment larger than this are rebuilt if its offset index is empty. A smaller one may
/// consist of a single large batch, which needs no entry.
const UNINDEXED_BYTES_MAX: u64 = 2 << 20;

impl Segment {
    /// Returns true if the lengths of the files show that the offset or time index must be rebuilt. An empty time index
    /// is wrong if the records have timestamps, because lookups by timestamp would skip the segment.
    pub(super) fn lacks_an_index(
        &self,
        dir: &PartitionDir,
        offset_bytes: Option<u64>,
        time_bytes: Option<u64>,
    ) -> Result<bool, StorageError> {
        let (Some(offset_bytes), Some(time_bytes)) = (offset_bytes, time_bytes) else { return Ok(self.size > 0) };
        if self.size == 0 {
            return Ok(false);
        }
        let is_whole = IndexFile::<{ crate::offset_index::ENTRY_BYTES }>::holds_whole_entries(offset_bytes)
            && IndexFile::<{ crate::time_index::ENTRY_BYTES }>::holds_whole_entries(time_bytes);
        if !is_whole || (offset_bytes == 0 && self.size > UNINDEXED_BYTES_MAX) {
            return Ok(true);
        }
        // An empty time index is valid only for records without timestamps, which old producers wrote.
        Ok(time_bytes == 0 && self.first_batch_time(dir)?.is_some())
    }

    /// Returns the lengths of the segment's files, or `None` if a file is unsynced or the next start would rebuild an
    /// index.
    pub fn sound_lengths(&self) -> Option<SegmentLengths> {
        let is_unindexed = self.offset_index.file.count() == 0 && self.size > UNINDEXED_BYTES_MAX;
        let is_sound = !is_unindexed && !self.is_unsynced(false) && !self.index_is_damaged.load(Ordering::Relaxed);
        is_sound.then(|| self.lengths())
    }

    /// Returns true if `segment.index.bytes` allows no further entry in the offset or the time index.
    pub fn is_index_full(&self, segment_index_bytes: u32) -> bool {
        let room = segment_index_bytes as usize;
        // One entry of the time index is reserved, because closing the segment adds one.
        self.offset_index.file.count() >= (room / crate::offset_index::ENTRY_BYTES).max(1)
            || self.time_index.file.count() >= (room / crate::time_index::ENTRY_BYTES).saturating_sub(1).max(1)
    }

    /// Calls [`IndexFile::begin_file`] for the offset and time indexes. Call it after an append.
    pub fn begin_index_files(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        let result = self.offset_index.file.begin_file(dir);
        dir.guard("writing", || self.offset_index.file.path(dir), result)?;
        let result = self.time_index.file.begin_file(dir);
        dir.guard("writing", || self.time_index.file.path(dir), result)
    }

    /// Clears the offset and time indexes and all state derived from the batches, including the size, so that the
    /// batches can be indexed again.
    pub fn begin_rebuild(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        let result = self.offset_index.file.reset(dir);
        dir.guard("truncating", || self.offset_index.file.path(dir), result)?;
        let result = self.time_index.reset(dir);
        dir.guard("truncating", || self.time_index.file.path(dir), result)?;
        self.size = 0;
        // The file needs an fsync, because the writes of a killed process may be only in the page cache.
        self.dirty = true;
        self.first_timestamp = None;
        self.bytes_since_index_entry = 0;
        *self.max_timestamp.get_mut() = Some((-1, self.base));
        self.index_is_damaged.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Rebuilds the offset and time indexes from the batch headers, writing to the files of `indexes`. Returns true if
    /// there are control batches, so that the transaction index may need entries.
    pub fn rebuild_indexes(
        &mut self,
        dir: &PartitionDir,
        indexes: &PartitionDir,
        index_interval_bytes: u32,
    ) -> Result<bool, LogError> {
        let file = self.file(dir)?;
        let size = self.size;
        self.begin_rebuild(indexes)?;

        let mut scan = Scan::new(&*file, 0, size, RECOVERY_BUFFER_BYTES);
        let mut has_control = false;
        let result = loop {
            match scan.next() {
                Ok(None) => break Ok(has_control),
                Ok(Some((_, header))) => {
                    has_control |= header.attributes.is_control();
                    if !self.offset_index.can_hold(header.last_offset().0) {
                        let reason = format!("offset {} does not belong into this segment", header.last_offset());
                        break Err(self.corruption(dir, self.size, self.base, reason));
                    }
                    let result = self.index_batch(indexes, &header, index_interval_bytes);
                    if let Err(error) = dir.guard("writing", || self.offset_index.file.path(indexes), result) {
                        break Err(error.into());
                    }
                }
                Err(ScanError::Io(error)) => {
                    break Err(dir.log_dir.fail("reading", self.path(dir), &error).into());
                }
                Err(ScanError::Batch(position, error)) => {
                    break Err(self.corruption(dir, position, self.base, error.to_string()));
                }
            }
        };

        self.size = size;
        let closed = self.close_indexes(indexes);
        // After a corrupt batch the indexes are as complete as they can be. After any other error they stay flagged, so
        // that the rebuild is retried.
        if closed.is_err() || result.as_ref().is_err_and(|error| !matches!(error, LogError::Corrupt(_))) {
            self.index_is_damaged.store(true, Ordering::Relaxed);
        }
        closed?;
        result
    }

    /// Adds the segment's largest timestamp as the final entry of the time index, and writes the buffered entries of
    /// both indexes.
    pub fn close_indexes(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        // A segment that has had no appends since it was opened already has complete indexes.
        if self.size == 0 || self.max_timestamp.get_mut().is_none() {
            return Ok(());
        }
        let max = self.max_timestamp(dir)?;
        let result =
            self.time_index.maybe_append(dir, max.0, max.1).and_then(|()| self.time_index.file.write_pending(dir));
        dir.guard("writing", || self.time_index.file.path(dir), result)?;
        let result = self.offset_index.file.write_pending(dir);
        dir.guard("writing", || self.offset_index.file.path(dir), result)
    }

    /// Returns true if the offset and time indexes end with whole entries that are plausible for this segment.
    pub fn indexes_look_sound(&self, dir: &PartitionDir) -> Result<bool, StorageError> {
        let reading = || self.offset_index.file.path(dir);
        let (offsets, times) = match self.offset_index.last(dir).and_then(|last| Ok((last, self.time_index.last(dir)?)))
        {
            Err(error) if is_unreadable(&error) => return Ok(false),
            result => dir.guard("reading", reading, result)?,
        };
        let whole = dir.guard("reading", reading, self.offset_index.file.is_whole(dir))?
            && dir.guard("reading", reading, self.time_index.file.is_whole(dir))?;
        Ok(whole
            && offsets.is_none_or(|last| last.position < self.size && self.offset_index.can_hold(last.offset))
            && times.is_none_or(|last| last.0 >= 0 && self.offset_index.can_hold(last.1)))
    }

    /// Returns a copy of the segment with empty offset and time indexes, for rebuilding them in other files.
    pub fn without_indexes(&self) -> Self {
        let offset_index = OffsetIndex::new(self.base);
        let time_index = TimeIndex::new(self.base);
        Self { offset_index, time_index, ..self.clone() }
    }

    /// Writes and syncs the offset and time indexes, creating their files even if they are empty.
    pub fn sync_indexes(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        let offsets = self.offset_index.file.take_unsynced(dir, true);
        let offsets = dir.guard("writing", || self.offset_index.file.path(dir), offsets)?;
        let times = self.time_index.file.take_unsynced(dir, true);
        let times = dir.guard("writing", || self.time_index.file.path(dir), times)?;
        let mut files = offsets.into_iter().chain(times);
        files.try_for_each(|file| file.sync(dir))
    }

    /// Indexes the batches that were appended to `current`, the live segment, since this copy of it was made. Returns
    /// true if they include control batches.
    pub fn catch_up(
        &mut self,
        current: &Self,
        dir: &PartitionDir,
        indexes: &PartitionDir,
        index_interval_bytes: u32,
    ) -> Result<bool, LogError> {
        self.dirty = current.dirty;
        self.is_preallocated = current.is_preallocated;

        let file = current.file(dir)?;
        let mut scan = Scan::new(&*file, self.size, current.size, LOOKUP_BUFFER_BYTES);
        let mut has_control = false;
        loop {
            match scan.next() {
                Ok(None) => return Ok(has_control),
                Ok(Some((_, header))) => {
                    has_control |= header.attributes.is_control();
                    let result = self.index_batch(indexes, &header, index_interval_bytes);
                    dir.guard("writing", || self.offset_index.file.path(indexes), result)?;
                }
                Err(ScanError::Io(error)) => {
                    return Err(dir.log_dir.fail("reading", self.path(dir), &error).into());
                }
                Err(ScanError::Batch(position, error)) => {
                    return Err(self.corruption(dir, position, self.base, error.to_string()));
                }
            }
        }
    }

    /// Converts an error from the transaction index. Malformed content is reported as corruption, and not as a disk
    /// failure.
    pub fn guard_txn_index<T>(&self, dir: &PartitionDir, result: io::Result<T>) -> Result<T, LogError> {
        let file = dir.file(self.base, txn_index::SUFFIX);
        match result {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Corruption { file, position: 0, offset: Offset(self.base), reason: error.to_string() }.into())
            }
            result => Ok(dir.guard("using", || file, result)?),
        }
    }

    pub fn append_aborted(&mut self, dir: &PartitionDir, txn: &AbortedTxn) -> Result<(), StorageError> {
        let result = self.txn_index.append(dir, txn);
        dir.guard("writing", || dir.file(self.base, txn_index::SUFFIX), result)
    }
}
