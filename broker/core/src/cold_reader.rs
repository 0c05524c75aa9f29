//! The page cache around a reader far behind a log's end: which ranges to read ahead of it, and which to drop behind
//! it.
//!
//! Without this, a consumer that reads a week of records would fill the page cache with them and push out the logs'
//! ends, which all others read. A reader that goes through a log in order and finds records that are not in memory has
//! the next ones read ahead. Ranges that were loaded for this reader alone are dropped behind it, if memory is short.
//! Ranges that were in memory before stay, and so do those that another reader, a little behind, is about to read.
//!
//! Pure: the inputs are the ranges that are read and those that had to be loaded from the disk; the results are ranges
//! of files.

use std::cmp::Ordering;
use std::collections::VecDeque;

use odradek_common::fs::FOLIO_BYTES;

/// A range of a segment's file, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SegmentRange {
    /// Its base offset.
    pub segment: i64,
    pub from: u64,
    pub to: u64,
}

impl SegmentRange {
    /// The end of the part that lies before `place`.
    fn end_before(&self, place: SegmentPosition) -> u64 {
        match self.segment.cmp(&place.0) {
            Ordering::Less => self.to,
            Ordering::Equal => place.1.clamp(self.from, self.to),
            Ordering::Greater => self.from,
        }
    }
}

/// A segment by its base offset, and a position in its file.
pub type SegmentPosition = (i64, u64);

/// This many ranges, each beginning where the one before ended, show that the reader goes through the log in order.
const RUNS_MIN: u32 = 2;
/// How far to read ahead. Twice a consumer's usual fetch from all partitions of a broker takes a disk a few
/// milliseconds.
const AHEAD_BYTES: u64 = 4 << 20;
/// A reader that has found this much in memory is served like any other again. It is more than is ever read ahead.
const WARM_AFTER_BYTES: u64 = 4 * AHEAD_BYTES;
/// Loaded ranges are kept for other readers behind, up to this size; the oldest is dropped first.
const KEPT_BYTES_MAX: u64 = 32 << 20;
/// The number of ranges that are kept; adjacent ranges count as one.
const KEPT_SPANS_MAX: usize = 64;

/// What to load into the page cache, and what to drop.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CachePlan {
    /// To be loaded; parts that were not in memory are reported to [`ColdReader::on_brought`].
    pub ahead: Option<SegmentRange>,
    /// To be dropped if memory is short.
    pub behind: Vec<SegmentRange>,
}

impl CachePlan {
    pub fn is_empty(&self) -> bool {
        self.ahead.is_none() && self.behind.is_empty()
    }
}

/// One reader of one log.
#[derive(Clone, Debug, Default)]
pub struct ColdReader {
    last: Option<SegmentRange>,
    /// Consecutive ranges after the first.
    runs: u32,
    /// What it still has to find in memory before it counts as warm.
    cold_bytes: u64,
    /// The end of the range read ahead in its segment.
    ahead_to: u64,
    /// Ranges loaded for it and not dropped yet, in the order of the log.
    brought: VecDeque<SegmentRange>,
}

impl ColdReader {
    /// It reads `span`, and has read everything before.
    pub fn on_read(&mut self, span: SegmentRange) {
        let Some(last) = self.last.replace(span) else {
            self.ahead_to = span.to;
            return;
        };
        if last == span {
            return;
        }
        // A range may end inside a batch, with which the next one begins.
        let goes_on = span.segment == last.segment && (last.from..=last.to).contains(&span.from);
        let is_next = span.segment > last.segment && span.from == 0;
        if !goes_on && !is_next {
            // It has jumped. The kernel decides on the ranges that were loaded.
            *self = Self { last: Some(span), ahead_to: span.to, ..Self::default() };
            return;
        }
        self.runs = self.runs.saturating_add(1);
        // One large range does not end it, as its pages are not looked up yet.
        self.cold_bytes = self.cold_bytes.saturating_sub(span.to.saturating_sub(span.from).min(AHEAD_BYTES));
        self.ahead_to = if is_next { span.to } else { self.ahead_to.max(span.to) };
    }

    /// `span` was not in memory, and has been loaded.
    pub fn on_brought(&mut self, span: SegmentRange) {
        self.cold_bytes = WARM_AFTER_BYTES;
        // A range read ahead and one loaded by the reader itself may overlap.
        let at = self.brought.partition_point(|known| *known < span);
        self.brought.insert(at, span);
        let mut merged: VecDeque<SegmentRange> = VecDeque::with_capacity(self.brought.len());
        for span in self.brought.drain(..) {
            match merged.back_mut() {
                Some(last) if last.segment == span.segment && span.from <= last.to => last.to = last.to.max(span.to),
                _ => merged.push_back(span),
            }
        }
        self.brought = merged;
        if self.brought.len() > KEPT_SPANS_MAX {
            self.brought.pop_front();
        }
    }

    /// Where it reads. It needs nothing before that.
    pub fn place(&self) -> Option<SegmentPosition> {
        self.last.map(|last| (last.segment, last.from))
    }

    /// Whether some of its last records had to be loaded from the disk.
    pub fn is_cold(&self) -> bool {
        self.cold_bytes > 0
    }

    /// Whether no range is left to be dropped.
    pub fn is_done(&self) -> bool {
        self.brought.is_empty()
    }

    /// What to load and drop now. `ahead_max` bounds the reading ahead in its segment; `others` are the positions of
    /// the log's other readers.
    pub fn plan(&mut self, ahead_max: u64, others: &[SegmentPosition]) -> CachePlan {
        let Some(last) = self.last.filter(|_| self.runs >= RUNS_MIN) else {
            return CachePlan::default();
        };
        let ahead = if self.is_cold() { self.ahead_of(last, ahead_max) } else { None };
        CachePlan { ahead, behind: self.behind(last, others) }
    }

    fn ahead_of(&mut self, last: SegmentRange, ahead_max: u64) -> Option<SegmentRange> {
        let to = (last.to + AHEAD_BYTES).min(ahead_max);
        // In large steps, as each costs a call.
        if self.ahead_to >= to || (self.ahead_to > last.to + AHEAD_BYTES / 2 && to < ahead_max) {
            return None;
        }
        let from = std::mem::replace(&mut self.ahead_to, to);
        Some(SegmentRange { segment: last.segment, from, to })
    }

    fn behind(&mut self, last: SegmentRange, others: &[SegmentPosition]) -> Vec<SegmentRange> {
        let place = (last.segment, last.from);
        // Of the readers that are behind, the one farthest behind.
        let wanted_from = others.iter().copied().filter(|other| *other < place).min().unwrap_or(place);
        let mut kept_bytes: u64 = self.brought.iter().map(|span| span.end_before(place) - span.from).sum();
        let mut dropped = Vec::new();
        while let Some(span) = self.brought.front_mut() {
            let mut to = span.end_before(wanted_from);
            if to == span.from {
                let excess = kept_bytes.saturating_sub(KEPT_BYTES_MAX);
                to = span.end_before(place).min(span.from + excess);
            }
            // The kernel drops no part of a folio.
            if to < span.to {
                to -= to % FOLIO_BYTES;
            }
            if to <= span.from {
                break;
            }
            dropped.push(SegmentRange { to, ..*span });
            kept_bytes -= to - span.from;
            if to == span.to {
                self.brought.pop_front();
            } else {
                span.from = to;
            }
        }
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn span(segment: i64, from: u64, to: u64) -> SegmentRange {
        SegmentRange { segment, from: from * MIB, to: to * MIB }
    }

    /// Reads MiB after MiB of a segment of 100 MiB, all of which has to be fetched.
    fn read(reader: &mut ColdReader, from: u64, to: u64, others: &[SegmentPosition]) -> Vec<CachePlan> {
        let mut plans = Vec::new();
        for at in from..to {
            reader.on_read(span(0, at, at + 1));
            reader.on_brought(span(0, at, at + 1));
            plans.push(reader.plan(100 * MIB, others));
        }
        plans
    }

    #[test]
    fn a_cold_reader_in_order_is_read_ahead_and_dropped_behind() {
        let mut reader = ColdReader::default();
        let plans = read(&mut reader, 0, 6, &[]);
        assert_eq!(
            plans[..2],
            [CachePlan::default(), CachePlan::default()],
            "who reads two ranges need not read a third"
        );
        assert_eq!(plans[2], CachePlan { ahead: Some(span(0, 3, 7)), behind: vec![span(0, 0, 2)] });
        // Not again before half of it is used.
        assert_eq!(plans[3], CachePlan::default());
        assert_eq!(plans[4], CachePlan { ahead: Some(span(0, 7, 9)), behind: vec![span(0, 2, 4)] });
        assert_eq!(plans[5].behind, [], "half a folio");
    }

    #[test]
    fn what_was_in_memory_before_it_came_stays() {
        let mut reader = ColdReader::default();
        for at in 0..10 {
            reader.on_read(span(0, at, at + 1));
            assert_eq!(reader.plan(100 * MIB, &[]), CachePlan::default(), "it finds all in memory");
        }
        // One range of those to come was not there.
        reader.on_read(span(0, 10, 11));
        reader.on_brought(span(0, 10, 11));
        assert_eq!(reader.plan(100 * MIB, &[]).behind, []);
        reader.on_read(span(0, 11, 12));
        assert_eq!(reader.plan(100 * MIB, &[]).behind, [span(0, 10, 11)]);
        assert!(reader.is_done());
    }

    #[test]
    fn a_reader_that_reaches_cached_records_is_warm_again() {
        let mut reader = ColdReader::default();
        read(&mut reader, 0, 6, &[]);
        for at in 6..40 {
            reader.on_read(span(0, at, at + 1));
            let plan = reader.plan(100 * MIB, &[]);
            assert_eq!(reader.is_cold(), at < 21, "at {at}");
            assert!(reader.is_cold() || plan.is_empty(), "the disk pool has no work at {at}");
        }
        assert_eq!(read(&mut reader, 40, 41, &[])[0].ahead, Some(span(0, 41, 45)));
    }

    #[test]
    fn who_jumps_is_no_reader_in_order() {
        let mut reader = ColdReader::default();
        for at in [5, 3, 90, 17, 40, 2] {
            reader.on_read(span(0, at, at + 1));
            reader.on_brought(span(0, at, at + 1));
            assert_eq!(reader.plan(100 * MIB, &[]), CachePlan::default());
        }
        // The same range once more, as when an answer was lost, is no jump; nor is a range that begins with the batch
        // in which the former ended.
        reader.on_read(span(0, 2, 3));
        reader.on_read(SegmentRange { segment: 0, from: 3 * MIB - 100, to: 4 * MIB });
        reader.on_read(span(0, 4, 5));
        assert!(reader.plan(100 * MIB, &[]).ahead.is_some());
    }

    #[test]
    fn what_another_reader_is_about_to_read_is_kept_within_bounds() {
        let mut reader = ColdReader::default();
        let plans = read(&mut reader, 0, 20, &[(0, 0)]);
        assert!(plans.iter().all(|plan| plan.behind.is_empty()), "it is 20 MiB behind at most");
        // It comes closer: what it has read goes.
        reader.on_read(span(0, 20, 21));
        assert_eq!(reader.plan(100 * MIB, &[(0, 18 * MIB)]).behind, [span(0, 0, 18)]);
        // And gets ahead.
        reader.on_read(span(0, 21, 22));
        assert_eq!(reader.plan(100 * MIB, &[(0, 30 * MIB)]).behind, [span(0, 18, 20)]);

        let mut reader = ColdReader::default();
        read(&mut reader, 0, 40, &[(0, 0)]);
        let kept: u64 = reader.brought.iter().map(|span| span.to - span.from).sum();
        assert!(kept <= KEPT_BYTES_MAX + FOLIO_BYTES + MIB, "one that is far behind does not fill the memory: {kept}");
    }

    #[test]
    fn it_goes_on_in_the_next_segment() {
        let mut reader = ColdReader::default();
        read(&mut reader, 95, 100, &[]);
        reader.on_read(span(7, 0, 1));
        let plan = reader.plan(2 * MIB, &[]);
        assert_eq!(plan.behind, [span(0, 98, 100)], "the rest of the one before");
        assert_eq!(plan.ahead, Some(span(7, 1, 2)), "no farther than the segment goes");
        assert_eq!(reader.place(), Some((7, 0)));
    }
}
