//! Searches several partitions forwards or backwards, and merges their matches by time or by offset.
//!
//! A search proceeds in rounds. Each round reads a window of offsets from the partitions that might contain the next
//! row. Windows grow while they yield few matches, so a first page reads little, and a rare text is searched at full
//! speed. Rows from one partition stay in offset order, whatever their timestamps are. After any call, [`Search::rest`]
//! covers exactly the matches that have been neither returned nor dropped.

mod partition;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BinaryHeap};
use std::error::Error;
use std::ops::Range;

use odradek_records::{Batch, payload, raw_records};
use odradek_schemas::MissingSchema;

use self::partition::{PartitionSearch, PendingRow};
use crate::{DecodedRecord, RecordMatcher, RecordView};

/// The maximum decompressed size of a batch. Larger batches are skipped.
pub const BATCH_BYTES_MAX: usize = 64 << 20;
/// The bytes that a round aims to read in all partitions together.
const ROUND_BYTES: u64 = 128 << 20;
/// The lower bound for one partition's share of a round. Small windows are wasteful, because the batches at both ends
/// of a window are fetched twice.
const WINDOW_BYTES_MIN: u64 = 4 << 20;
/// The memory for rows that wait to be merged, which is divided among the partitions. Each partition may always hold 64
/// KiB, or one row of any size. A live tail is limited only by its row allowance.
const PENDING_BYTES: usize = 16 << 20;
/// The bytes of one batch that are scanned between two calls of `must_stop`.
const CHECK_BYTES: u64 = 64 << 10;

/// A range of offsets for each partition.
pub type OffsetRanges = BTreeMap<i32, Range<i64>>;
/// Converts a match to the bytes of its row.
pub type RowWriter = Box<dyn Fn(&DecodedRecord<'_>) -> Vec<u8> + Send>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SearchOrder {
    OldestFirst,
    NewestFirst,
    /// A live tail: a single endless round, in which rows are returned as they arrive, without waiting for other
    /// partitions.
    Arrival,
}

/// The offsets to fetch in a round.
#[derive(Debug)]
pub struct SearchRound {
    pub ranges: OffsetRanges,
    /// A fetch size that wastes little beyond the ends of the ranges.
    pub partition_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScanOutcome {
    Done,
    /// The caller must add this schema to the matcher, and then pass the same batches again.
    NeedsSchema(MissingSchema),
    /// `must_stop` returned true.
    Stopped,
}

#[derive(Clone, Debug, Default)]
pub struct SearchCounts {
    /// The total decompressed size of the batches scanned so far.
    pub bytes: u64,
    /// The number of rows returned or, if the search only counts, the number of matches.
    pub found: u64,
    /// The number of matches that a live tail dropped because its row allowance was used up.
    pub omitted: u64,
    /// The timestamp of the record that was scanned last.
    pub reached: Option<i64>,
    pub skipped_batches: u64,
    pub first_skipped: Option<SkippedBatch>,
}

/// A batch that the search skipped because it is corrupt, or larger than [`BATCH_BYTES_MAX`].
#[derive(Clone, Debug)]
pub struct SkippedBatch {
    pub partition: i32,
    pub offset: i64,
    pub reason: String,
}

pub struct Search {
    pub matcher: RecordMatcher,
    pub counts: SearchCounts,
    /// Converts each match to a row. If `None`, the search only counts the matches.
    writer: Option<RowWriter>,
    order: SearchOrder,
    /// True if the partitions are merged by offset rather than by time.
    pub merges_by_offset: bool,
    /// The number of rows that may still be returned.
    rows_left: usize,
    partitions: BTreeMap<i32, PartitionSearch>,
}

impl Search {
    /// Creates a search. Without `writer`, it only counts the matches.
    pub fn new(
        matcher: RecordMatcher,
        writer: Option<RowWriter>,
        ranges: OffsetRanges,
        order: SearchOrder,
        limit: usize,
    ) -> Self {
        let step = match order {
            SearchOrder::Arrival => i64::MAX,
            _ => limit.div_ceil(ranges.len().max(1)).clamp(4, 64) as i64,
        };
        let is_backward = order == SearchOrder::NewestFirst;
        let partition = |(index, unread)| (index, PartitionSearch::new(unread, is_backward, step));
        let partitions = ranges.into_iter().map(partition).collect();
        Self {
            matcher,
            counts: SearchCounts::default(),
            writer,
            order,
            merges_by_offset: false,
            rows_left: limit,
            partitions,
        }
    }

    /// Sets the number of rows that a live tail may return from now on.
    pub fn allow(&mut self, rows: usize) {
        self.rows_left = rows;
    }

    /// Starts the next round, and returns the offsets to fetch. Call it after `end_round` and `take_rows`. Returns
    /// `None` if the row limit is reached or all offsets have been searched.
    pub fn next_round(&mut self) -> Option<SearchRound> {
        if self.rows_left == 0 {
            return None;
        }
        let next_rank = self.partitions.values().filter_map(PartitionSearch::next_rank).max();
        let mut round = SearchRound { ranges: OffsetRanges::new(), partition_bytes: 64 << 10 };
        for (index, partition) in &mut self.partitions {
            if partition.unread_rank().is_some_and(|rank| next_rank.is_none_or(|next| rank > next)) {
                round.ranges.insert(*index, partition.open_window());
                round.partition_bytes = round.partition_bytes.max((partition.expected_bytes / 4).min(2 << 20) as usize);
            }
        }
        (!round.ranges.is_empty()).then_some(round)
    }

    /// Ends a round after all its ranges have been fetched. Offsets that no fetch returned are treated as deleted.
    pub fn end_round(&mut self) {
        let share = self.window_bytes();
        self.partitions.values_mut().for_each(|partition| partition.close_window(share));
    }

    /// Returns true if the current round still needs batches from `partition`.
    pub fn is_reading(&self, partition: i32) -> bool {
        self.partitions.get(&partition).is_some_and(|partition| partition.wanted().is_some())
    }

    /// Scans the batches of one fetch from partition `index`, which end before the offset `end`. `must_stop` is polled
    /// with the decompressed bytes scanned so far.
    pub fn scan(&mut self, index: i32, batches: &[Batch], end: i64, must_stop: &dyn Fn(u64) -> bool) -> ScanOutcome {
        for batch in batches {
            let Some(wanted) = self.partitions.get(&index).and_then(PartitionSearch::wanted) else { break };
            if batch.header.next_offset().0 <= wanted.start {
                continue;
            }

            match self.scan_batch(index, batch, must_stop) {
                Ok(ScanOutcome::Done) => {}
                Ok(outcome) => return outcome,
                Err(error) => {
                    self.counts.skipped_batches += 1;
                    let offset = batch.header.base_offset.0;
                    self.counts.first_skipped.get_or_insert(SkippedBatch {
                        partition: index,
                        offset,
                        reason: error.to_string(),
                    });
                }
            }
            self.advance(index, batch.header.next_offset().0);
        }

        self.advance(index, end);
        ScanOutcome::Done
    }

    /// Returns the rows that are ready: those that no unread record is expected to precede.
    pub fn take_rows(&mut self) -> Vec<Vec<u8>> {
        self.merge(self.order != SearchOrder::Arrival)
    }

    /// Returns the rows found so far without waiting for other partitions, for a search that ends early. A backward
    /// search withholds the rows of an incomplete window.
    pub fn take_all_rows(&mut self) -> Vec<Vec<u8>> {
        self.merge(false)
    }

    /// Returns the non-empty offset ranges that a new search must read to continue this one.
    pub fn rest(&self) -> OffsetRanges {
        let ranges = self.partitions.iter().map(|(index, partition)| (*index, partition.rest()));
        ranges.filter(|(_, range)| !range.is_empty()).collect()
    }

    /// Returns true if the row limit has been reached.
    pub fn is_full(&self) -> bool {
        self.rows_left == 0
    }

    /// Returns true if all offsets have been searched and all rows returned.
    pub fn is_exhausted(&self) -> bool {
        self.partitions.values().all(|partition| partition.rest().is_empty())
    }

    /// Returns true if the search has made progress that [`Search::rest`] reflects. If it were stopped before that,
    /// each continuation could start at the same place forever.
    pub fn has_advanced(&self) -> bool {
        self.partitions.values().any(|partition| partition.has_advanced)
    }

    fn window_bytes(&self) -> u64 {
        (ROUND_BYTES / self.partitions.len().max(1) as u64).max(WINDOW_BYTES_MIN)
    }

    fn advance(&mut self, index: i32, offset: i64) {
        let share = self.window_bytes();
        if let Some(partition) = self.partitions.get_mut(&index) {
            partition.advance(offset);
            if partition.wanted().is_none() {
                partition.close_window(share);
            }
        }
    }

    fn scan_batch(
        &mut self,
        index: i32,
        batch: &Batch,
        must_stop: &dyn Fn(u64) -> bool,
    ) -> Result<ScanOutcome, Box<dyn Error>> {
        let pending_bytes_max = (PENDING_BYTES / self.partitions.len().max(1)).max(64 << 10);
        let Some(partition) = self.partitions.get_mut(&index) else { return Ok(ScanOutcome::Done) };
        if must_stop(self.counts.bytes) {
            return Ok(ScanOutcome::Stopped);
        }

        batch.check_crc()?;
        let records = payload(&batch.header, &batch.bytes, BATCH_BYTES_MAX)?;
        self.counts.bytes += records.len() as u64;
        partition.note_batch(i64::from(batch.header.last_offset_delta) + 1);

        let mut unchecked_bytes = 0;
        for raw in raw_records(&batch.header, &records) {
            let raw = raw?;
            let Some(wanted) = partition.wanted().filter(|wanted| raw.offset.0 < wanted.end) else { break };
            if raw.offset.0 < wanted.start {
                continue;
            }

            let view = RecordView::of(index, &batch.header, &raw);
            let writer = self.writer.as_ref().filter(|_| self.rows_left > 0 || self.order != SearchOrder::Arrival);
            let mut record = DecodedRecord::plain(view);
            let matches = match self.matcher.test(&mut record, writer.is_some()) {
                Ok(matches) => matches,
                Err(missing) => return Ok(ScanOutcome::NeedsSchema(missing)),
            };
            let sort_key = if self.merges_by_offset { view.offset } else { view.timestamp };
            let sort_key = partition.note_record(view.offset, sort_key, raw.bytes.len());
            self.counts.reached = Some(view.timestamp);
            unchecked_bytes += raw.bytes.len() as u64;

            match writer {
                _ if !matches => {}
                Some(writer) => {
                    let row = PendingRow { offset: view.offset, sort_key, bytes: writer(&record) };
                    unchecked_bytes += row.bytes.len() as u64;
                    if self.order == SearchOrder::Arrival {
                        self.rows_left -= 1;
                        partition.add_row(row, usize::MAX, usize::MAX);
                    } else {
                        partition.add_row(row, self.rows_left, pending_bytes_max);
                    }
                }
                None if self.writer.is_some() => self.counts.omitted += 1,
                None => self.counts.found += 1,
            }

            // Charge a fixed extra cost per record, because a decoded value may be far larger than its record.
            unchecked_bytes += 256;
            if unchecked_bytes >= CHECK_BYTES {
                unchecked_bytes = 0;
                if must_stop(self.counts.bytes) {
                    return Ok(ScanOutcome::Stopped);
                }
            }
        }
        Ok(ScanOutcome::Done)
    }

    fn merge(&mut self, waits: bool) -> Vec<Vec<u8>> {
        let head = |(index, partition): (&i32, &PartitionSearch)| Some((partition.next_rank()?, *index));
        let mut heads: BinaryHeap<_> = self.partitions.iter().filter_map(head).collect();
        let mut unread_rank = self.partitions.values().filter_map(PartitionSearch::unread_rank).max();
        let limit = if self.order == SearchOrder::Arrival { usize::MAX } else { self.rows_left };

        let mut rows = Vec::new();
        while let Some((rank, index)) = heads.pop() {
            if rows.len() == limit || waits && unread_rank > Some(rank) {
                break;
            }
            let Some(partition) = self.partitions.get_mut(&index) else { break };
            rows.extend(partition.take_row());
            heads.extend(partition.next_rank().map(|rank| (rank, index)));
            unread_rank = unread_rank.max(partition.unread_rank());
        }

        if self.order != SearchOrder::Arrival {
            self.rows_left -= rows.len();
        }
        self.counts.found += rows.len() as u64;
        rows
    }
}
