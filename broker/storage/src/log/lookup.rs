//! Reads by offset, which return byte ranges of segment files. A read fails at offsets that are marked as corrupt and
//! at unexplained holes between segments, and returns only bytes that were recently verified or written
//! (`read_check`). Lookups by timestamp are in [`LogView`](crate::LogView).

use std::sync::Arc;

use bytes::Bytes;
use odradek_common::Offset;
use odradek_common::fs::File;
use odradek_records::{BatchHeader, HEADER_BYTES};
use parking_lot::Mutex;

use crate::empty_batches::ClosingBatch;
use crate::error::LogError;
use crate::log::Log;
use crate::log::damage::{first_marked, marked_error};
use crate::read_mode::{ColdRange, ReadMode};
use crate::segment::BatchPosition;
use crate::txn_index::AbortedTxn;

/// A range of a segment's file with the requested records. It starts with the batch that contains `from` or with a
/// later one (see `base_offset`), and may end inside a batch.
#[derive(Clone, Debug)]
pub struct ReadSlice {
    /// The segment file, or `None` if there is nothing to read.
    pub file: Option<Arc<dyn File>>,
    pub position: u64,
    pub len: usize,
    /// The requested offset.
    pub from: Offset,
    /// The base offset of the first batch. It may be below `from`, or above it after a compaction gap or skipped empty
    /// batches.
    pub base_offset: Offset,
    /// Base offset of the segment.
    pub segment_base: Offset,
    /// True if the first batch exceeds the size limit and `min_one` was not set, so that the slice is empty.
    pub first_batch_incomplete: bool,
    /// The number of bytes in this segment from `position` up to the read's upper offset, or up to an earlier offset
    /// that is marked as corrupt. The size limit may make `len` smaller.
    pub available_bytes: usize,
    /// Whether the first batch has records.
    pub has_records: bool,
    /// True if a consumer's slice was shortened, so that it ends before an empty batch.
    pub ends_at_empty_batch: bool,
    /// Set if no records follow in a consumer's read: a file of `len` bytes, to be sent instead of the segment's.
    pub closing_batch: Option<Arc<dyn File>>,
    /// True if the closing batch stands for lost records, and is not one that compaction has emptied.
    pub closes_lost_records: bool,
}

impl ReadSlice {
    fn empty(from: Offset, segment_base: i64) -> Self {
        let segment_base = Offset(segment_base);
        Self {
            file: None,
            position: 0,
            len: 0,
            from,
            base_offset: from,
            segment_base,
            first_batch_incomplete: false,
            available_bytes: 0,
            has_records: false,
            ends_at_empty_batch: false,
            closing_batch: None,
            closes_lost_records: false,
        }
    }

    /// Returns the slice of a segment file that `range` is going to verify, or `None` if `range` is not a batch
    /// verification.
    pub fn pending_verification(range: &ColdRange) -> Option<Self> {
        let bytes = range.unchecked()?;
        let empty = Self::empty(bytes.segment_base, bytes.segment_base.0);
        Some(Self { file: Some(bytes.file.clone()), position: bytes.position, len: bytes.len, ..empty })
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

/// The result of a non-blocking read: either the slice, or the range that must be loaded from disk before a retry.
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    Slice(ReadSlice),
    Cold(ColdRange),
}

/// Runs a lookup in non-blocking mode, and turns a cache miss into [`ReadOutcome::Cold`].
fn look_up_nonblocking(
    look_up: impl FnOnce(ReadMode<'_>) -> Result<ReadSlice, LogError>,
) -> Result<ReadOutcome, LogError> {
    let missed = Mutex::new(None);
    match look_up(ReadMode::CachedOnly(&missed)) {
        Ok(slice) => Ok(ReadOutcome::Slice(slice)),
        Err(error) => match missed.into_inner() {
            Some(range) => Ok(ReadOutcome::Cold(range)),
            None => Err(error),
        },
    }
}

impl Log {
    /// Returns the range of one segment from the batch that contains `from` up to offset `upper` (the high watermark,
    /// last stable offset or log end), limited to `bytes_max` bytes. With `min_one`, it includes the first batch
    /// whatever its size.
    pub fn read(&self, from: Offset, bytes_max: usize, upper: Offset, min_one: bool) -> Result<ReadSlice, LogError> {
        self.read_with(ReadMode::Blocking, from, bytes_max, upper, min_one)
    }

    /// Like [`Log::read`], but does not wait for file contents, although it may open a file. If the data is not in
    /// memory or not verified, returns the range to load before a retry.
    pub fn read_nonblocking(
        &self,
        from: Offset,
        bytes_max: usize,
        upper: Offset,
        min_one: bool,
    ) -> Result<ReadOutcome, LogError> {
        look_up_nonblocking(|mode| self.read_with(mode, from, bytes_max, upper, min_one))
    }

    /// Like [`Log::read_nonblocking`], but for consumers, which are spared empty batches (`empty_batches`). Leading ones
    /// are all skipped, because some clients continue after the last record of a response, and would fetch them forever.
    /// Followers need every batch, because empty ones carry leader epochs and producer state.
    pub fn read_records_nonblocking(
        &self,
        from: Offset,
        bytes_max: usize,
        upper: Offset,
        min_one: bool,
    ) -> Result<ReadOutcome, LogError> {
        look_up_nonblocking(|mode| {
            let slice = self.read_with(mode, from, bytes_max, upper, min_one)?;
            if slice.has_records || slice.is_empty() {
                return self.before_hidden_batch(slice);
            }
            let mut last_empty = None;
            if let Some(next) = self.next_records(mode, from, upper, &mut last_empty)? {
                let slice = self.read_with(mode, next, bytes_max, upper, min_one)?;
                return self.before_hidden_batch(ReadSlice { from, ..slice });
            }
            let Some(last) = last_empty else { return Ok(ReadSlice::empty(from, slice.segment_base.0)) };
            Ok(ReadSlice {
                len: HEADER_BYTES,
                closing_batch: Some(Arc::new(ClosingBatch::new(last))),
                closes_lost_records: last.stands_for_lost_records(),
                ..slice
            })
        })
    }

    /// Shortens a slice that starts with records and has just been verified, so that it has no hidden batch.
    fn before_hidden_batch(&self, slice: ReadSlice) -> Result<ReadSlice, LogError> {
        if slice.is_empty() {
            return Ok(slice);
        }
        let file = self.segments[self.segment_index(slice.segment_base)].log_file(&self.dir)?;
        let end = file.checked.lock().hidden.visible_end(slice.position..slice.position + slice.len as u64);
        let len = (end - slice.position) as usize;
        Ok(ReadSlice { len, ends_at_empty_batch: len < slice.len, ..slice })
    }

    /// Returns the base offset of the first non-empty batch from `from` on, below `upper` and before any offset that is
    /// marked as corrupt, and leaves the last batch that it skips in `last_empty`. The skipped batches are verified,
    /// because corruption can make a batch look empty.
    fn next_records(
        &self,
        mode: ReadMode<'_>,
        from: Offset,
        upper: Offset,
        last_empty: &mut Option<BatchHeader>,
    ) -> Result<Option<Offset>, LogError> {
        let marked = first_marked(&self.dir, from..upper);
        let upper = marked.unwrap_or(upper).min(self.log_end);
        for (index, segment) in self.segments.iter().enumerate().skip(self.segment_index(from)) {
            if segment.base >= upper.0 {
                break;
            }
            let start = from.max(Offset(segment.base));
            let found = segment.locate_records(&self.dir, mode, start.0, |empty| {
                if empty.base_offset < upper {
                    *last_empty = Some(*empty);
                }
            })?;
            if let Some(first) = self.locate(mode, index, start)? {
                let skipped = found.map_or(segment.size, |found| found.position).saturating_sub(first.position);
                self.checked_len(mode, (index, &segment.log_file(&self.dir)?), start, &first, skipped as usize)?;
            }
            if let Some(found) = found {
                return Ok(Some(Offset(found.base_offset)).filter(|next| *next < upper));
            }
            self.check_hole_after_segment(index, Offset(segment.end_offset(&self.dir, mode)?).max(from))?;
        }
        Ok(None)
    }

    /// Checks that a reader may continue in the next segment, given that the segment with this index has no batch from
    /// `from` on. Fails if records are missing in between.
    fn check_hole_after_segment(&self, index: usize, from: Offset) -> Result<(), LogError> {
        self.segments.get(index + 1).map_or(Ok(()), |next| self.dir.check_hole(from..Offset(next.base)))
    }

    fn read_with(
        &self,
        mode: ReadMode<'_>,
        from: Offset,
        bytes_max: usize,
        upper: Offset,
        min_one: bool,
    ) -> Result<ReadSlice, LogError> {
        self.dir.check_failure()?;
        if from < self.log_start || from > self.log_end {
            let log_start = self.log_start;
            let bound = self.log_end;
            return Err(LogError::OffsetOutOfRange { requested: from, log_start, bound });
        }

        let upper = upper.min(self.log_end);
        let first = self.segment_index(from);
        if from >= upper {
            return Ok(ReadSlice::empty(from, self.segments.get(first).map_or(from.0, |segment| segment.base)));
        }

        mode.check_files(&self.dir)?;
        let marked = first_marked(&self.dir, from..upper);
        if marked == Some(from) {
            return Err(marked_error(&self.dir, from));
        }

        for (index, segment) in self.segments.iter().enumerate().skip(first) {
            if index == 0 {
                self.dir.check_hole(from..Offset(segment.base))?;
            }
            let start = from.max(Offset(segment.base));
            let Some(located) = self.locate(mode, index, start)? else {
                self.check_hole_after_segment(index, start)?;
                continue;
            };

            let file = segment.log_file(&self.dir)?;
            if index + 1 < self.segments.len() {
                let (len, modified) = (segment.stored_bytes(&self.dir)?, file.modified());
                file.checked.lock().on_stat(len, modified);
            }

            if let Some(marked) = marked.filter(|marked| located.base_offset >= marked.0) {
                return Err(marked_error(&self.dir, marked));
            }
            if located.base_offset >= upper.0 {
                if located.base_offset >= self.log_end.0 {
                    // The batch claims an offset beyond the log end. The CRC does not cover base offsets, so this is
                    // corruption even in verified bytes.
                    self.dir.request_check(from);
                }
                self.checked_len(mode, (index, &file), start, &located, located.size)?;
                return Ok(ReadSlice::empty(from, segment.base));
            }

            let end = match marked {
                Some(marked) => self.position_of_damage(mode, index, marked, located)?,
                None => self.end_position(mode, index, upper, located)?,
            };
            let available = usize::try_from(end - located.position).unwrap_or(usize::MAX);
            let first_batch_incomplete = located.size > bytes_max && !min_one;
            let limit = if min_one { bytes_max.max(located.size) } else { bytes_max };
            let len = if first_batch_incomplete { 0 } else { available.min(limit) };
            let len = self.checked_len(mode, (index, &file), start, &located, len)?;
            return Ok(ReadSlice {
                file: Some(file),
                position: located.position,
                len,
                from,
                base_offset: Offset(located.base_offset),
                segment_base: Offset(segment.base),
                first_batch_incomplete,
                available_bytes: available,
                has_records: located.has_records,
                ends_at_empty_batch: false,
                closing_batch: None,
                closes_lost_records: false,
            });
        }
        Ok(ReadSlice::empty(from, self.active().base))
    }

    /// Finds the batch that contains `offset`, or else the next batch, in the segment with this index.
    fn locate(&self, mode: ReadMode<'_>, index: usize, offset: Offset) -> Result<Option<BatchPosition>, LogError> {
        let Some(segment) = self.segments.get(index) else { return Ok(None) };
        if index + 1 == self.segments.len() && self.recent.front().is_some_and(|oldest| oldest.base_offset <= offset.0)
        {
            let at = self.recent.partition_point(|batch| batch.last_offset < offset.0);
            return Ok(self.recent.get(at).copied());
        }
        segment.locate(&self.dir, mode, offset.0)
    }

    /// Returns the byte position in the segment at which the records below `upper` end.
    fn end_position(
        &self,
        mode: ReadMode<'_>,
        index: usize,
        upper: Offset,
        first: BatchPosition,
    ) -> Result<u64, LogError> {
        let Some(segment) = self.segments.get(index) else { return Ok(first.position) };
        let ends_here = match self.segments.get(index + 1) {
            Some(next) => next.base > upper.0,
            None => upper < self.log_end,
        };
        if !ends_here {
            return Ok(segment.size);
        }

        match self.locate(mode, index, upper) {
            Ok(located) => Ok(located.map_or(segment.size, |located| located.position.max(first.position))),
            // Some batch before `upper` is corrupt or unreadable, so only the first batch is returned.
            Err(LogError::Storage(failure)) if failure.affects_only_partition() => {
                Ok(first.position + first.size as u64)
            }
            Err(LogError::Corrupt(_)) => Ok(first.position + first.size as u64),
            Err(error) => Err(error),
        }
    }

    /// Returns the byte position at which the intact batches before the corrupt offset `marked` end. Unlike
    /// [`Log::end_position`], it does not look up the corrupt batch itself.
    fn position_of_damage(
        &self,
        mode: ReadMode<'_>,
        index: usize,
        marked: Offset,
        first: BatchPosition,
    ) -> Result<u64, LogError> {
        if self.segments.get(index + 1).is_some_and(|next| next.base <= marked.0) {
            return self.end_position(mode, index, marked, first);
        }
        let last = match self.locate(mode, index, marked.plus(-1)) {
            Err(LogError::Corrupt(_)) => None,
            located => located?,
        };
        let last = last.filter(|last| last.position > first.position && last.last_offset < marked.0).unwrap_or(first);
        Ok(last.position + last.size as u64)
    }

    /// Returns the size of the slice's segment, and the total size of all later segments, capped at `enough`.
    pub fn segment_and_later_bytes(&self, slice: &ReadSlice, enough: u64) -> (u64, u64) {
        let index = self.segment_index(slice.segment_base);
        let segment_bytes = self.segments.get(index).map_or(0, |segment| segment.size);
        let mut later = 0;
        for segment in self.segments.iter().skip(index + 1) {
            if later >= enough {
                break;
            }
            later += segment.size;
        }
        (segment_bytes, later.min(enough))
    }

    /// Returns true if a segment after the slice's has offsets below `upper`.
    pub fn has_later_segment_below(&self, slice: &ReadSlice, upper: Offset) -> bool {
        let next = self.segments.get(self.segment_index(slice.segment_base) + 1);
        next.is_some_and(|next| next.base < upper.0)
    }

    /// Reads the slice's bytes into memory.
    pub fn load(&self, slice: &ReadSlice) -> Result<Bytes, LogError> {
        let Some(file) = &slice.file else { return Ok(Bytes::new()) };
        let mut bytes = vec![0; slice.len];
        let result = file.read_exact_at(&mut bytes, slice.position);
        self.dir.guard("reading", || self.dir.file(slice.segment_base.0, crate::segment::LOG_SUFFIX), result)?;
        Ok(bytes.into())
    }

    /// Returns the aborted transactions that a `read_committed` consumer of this slice must skip.
    pub fn aborted_transactions(&self, slice: &ReadSlice) -> Result<Vec<AbortedTxn>, LogError> {
        self.aborted_with(ReadMode::Blocking, slice)
    }

    /// Like [`Log::aborted_transactions`], but does not wait for transaction indexes. The inner error is the range to
    /// load before a retry. The lookup in the offset index may block.
    pub fn aborted_transactions_nonblocking(
        &self,
        slice: &ReadSlice,
    ) -> Result<Result<Vec<AbortedTxn>, ColdRange>, LogError> {
        let missed = Mutex::new(None);
        match self.aborted_with(ReadMode::CachedOnly(&missed), slice) {
            Ok(aborted) => Ok(Ok(aborted)),
            Err(error) => match missed.into_inner() {
                Some(range) => Ok(Err(range)),
                None => Err(error),
            },
        }
    }

    fn aborted_with(&self, mode: ReadMode<'_>, slice: &ReadSlice) -> Result<Vec<AbortedTxn>, LogError> {
        if slice.is_empty() {
            return Ok(Vec::new());
        }
        let index = self.segment_index(slice.segment_base);
        let upper = self.upper_bound(index, slice);
        self.aborted_between(mode, index, slice.from..upper)
    }

    /// Returns an upper bound for the offsets in the slice, as tight as the offset index allows.
    fn upper_bound(&self, index: usize, slice: &ReadSlice) -> Offset {
        let next = self.segments.get(index + 1).map_or(self.log_end, |next| Offset(next.base));
        let Some(segment) = self.segments.get(index) else { return next };
        let end = slice.position + slice.len as u64;
        let entry = segment.offset_index.first_at_or_after(&self.dir, end);
        // If the index cannot be read, the segment's end is used. That only adds unneeded transactions to the response.
        entry.ok().flatten().map_or(next, |entry| Offset(entry.offset).min(next))
    }
}
