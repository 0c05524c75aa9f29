//! The state of one partition in a search: its unread offsets, its window in the current round, and its rows that wait
//! to be merged.
//!
//! Brokers read only forwards. A backward search therefore scans each window forwards, and releases its rows once the
//! window is complete. A *sort key* is a timestamp or an offset, and a *rank* is a sort key ordered in the direction
//! of the search: the row with the highest rank comes first.

use std::collections::VecDeque;
use std::ops::Range;

const STEP_GROWTH: i64 = 4;
/// In a backward search, a record lends its sort key to this many later ones that have lower keys. These would otherwise
/// hold back the rows before them. The limit keeps a clock that is ahead from promoting a whole window.
const LATE_RECORDS_MAX: usize = 16;

pub struct PendingRow {
    pub offset: i64,
    pub sort_key: i64,
    pub bytes: Vec<u8>,
}

pub struct PartitionSearch {
    is_backward: bool,
    unread: Range<i64>,
    window: Option<ScanWindow>,
    /// The length of the next window, in offsets.
    step: i64,
    /// The estimated size of the next window.
    pub expected_bytes: u64,
    pub has_advanced: bool,
    /// The sort key of the scanned record that is adjacent to `unread`. It serves as an estimate for the unread
    /// records.
    edge_key: Option<i64>,
    /// The rows that wait to be merged, in the order of the search.
    rows: VecDeque<PendingRow>,
    /// The total size of `rows` and of the current window's rows.
    row_bytes: usize,
}

struct ScanWindow {
    /// The offsets that this window covers. The range shrinks if its rows exceed their limits, and the rest is left to
    /// a later window.
    offsets: Range<i64>,
    /// The next offset to scan.
    position: i64,
    scanned_bytes: u64,
    is_full: bool,
    /// In a backward search, the window's matches, oldest first. `first_key` is then the sort key at the start
    /// of `offsets`.
    rows: VecDeque<PendingRow>,
    first_key: Option<i64>,
    /// The highest recent sort key, and the number of later records that may still take it.
    peak_key: i64,
    peak_uses: usize,
}

impl PartitionSearch {
    pub fn new(unread: Range<i64>, is_backward: bool, step: i64) -> Self {
        Self {
            is_backward,
            unread,
            window: None,
            step,
            expected_bytes: 0,
            has_advanced: false,
            edge_key: None,
            rows: VecDeque::new(),
            row_bytes: 0,
        }
    }

    pub fn open_window(&mut self) -> Range<i64> {
        let Range { start, end } = self.unread;
        let offsets = if self.is_backward {
            end.saturating_sub(self.step).max(start)..end
        } else {
            start..start.saturating_add(self.step).min(end)
        };
        self.window = Some(ScanWindow {
            offsets: offsets.clone(),
            position: offsets.start,
            scanned_bytes: 0,
            is_full: false,
            rows: VecDeque::new(),
            first_key: None,
            peak_key: i64::MIN,
            peak_uses: 0,
        });
        offsets
    }

    /// Returns the offsets of the current window that have not been scanned yet, if any.
    #[inline]
    pub fn wanted(&self) -> Option<Range<i64>> {
        self.window.as_ref().map(|window| window.position..window.offsets.end).filter(|range| !range.is_empty())
    }

    /// Records that the current window has been scanned up to, but not including, `offset`.
    #[inline]
    pub fn advance(&mut self, offset: i64) {
        let Some(window) = &mut self.window else { return };
        window.position = window.position.max(offset.min(window.offsets.end));
        if !self.is_backward {
            self.has_advanced |= window.position > self.unread.start;
            self.unread.start = window.position;
        }
    }

    /// Raises the length from which the next window grows to that of a batch that spans `offsets` offsets, because a
    /// broker sends whole batches anyway.
    pub fn note_batch(&mut self, offsets: i64) {
        self.step = self.step.max(offsets);
    }

    /// Records that a record has been scanned, and returns the sort key for its row.
    #[inline]
    pub fn note_record(&mut self, offset: i64, sort_key: i64, bytes: usize) -> i64 {
        self.advance(offset.saturating_add(1));
        let Some(window) = &mut self.window else { return sort_key };
        window.scanned_bytes += bytes as u64;
        if !self.is_backward {
            self.edge_key = Some(sort_key);
            return sort_key;
        }

        window.first_key = window.first_key.or(Some(sort_key));
        if sort_key < window.peak_key && window.peak_uses > 0 {
            window.peak_uses -= 1;
        } else {
            window.peak_key = sort_key;
            window.peak_uses = LATE_RECORDS_MAX;
        }
        window.peak_key
    }

    /// Adds the row for the record last passed to `note_record`. If the rows exceed the limits, the window shrinks, and
    /// the excess offsets are left to a later window.
    pub fn add_row(&mut self, row: PendingRow, rows_max: usize, bytes_max: usize) {
        let Some(window) = &mut self.window else { return };
        self.row_bytes += row.bytes.len();
        if !self.is_backward {
            self.rows.push_back(row);
            if self.rows.len() >= rows_max || self.row_bytes >= bytes_max {
                (window.offsets.end, window.is_full) = (window.position, true);
            }
            return;
        }

        // Going backwards, the newest rows come first, so drop the oldest ones.
        window.rows.push_back(row);
        while window.rows.len() > rows_max.max(1) || self.row_bytes > bytes_max && window.rows.len() > 1 {
            let Some(dropped) = window.rows.pop_front() else { break };
            self.row_bytes -= dropped.bytes.len();
            (window.offsets.start, window.is_full) = (dropped.offset + 1, true);
            window.first_key = Some(dropped.sort_key);
        }

        // At this density of matches, only rows near the window's end will be kept. Skip ahead, so that earlier ones
        // are not formatted for nothing.
        let near_end = window.offsets.end.saturating_sub((window.position - window.offsets.start).saturating_mul(2));
        if window.is_full && near_end > window.position {
            self.row_bytes -= window.rows.drain(..).map(|row| row.bytes.len()).sum::<usize>();
            (window.offsets.start, window.position, window.first_key) = (near_end, near_end, None);
        }
    }

    /// Marks the window as scanned, and lets the next one grow towards `bytes_goal` bytes. If the window has reached
    /// its row limits, the next one gets the same length instead.
    pub fn close_window(&mut self, bytes_goal: u64) {
        let Some(window) = self.window.take() else { return };
        self.has_advanced = true;
        if self.is_backward {
            self.unread.end = window.offsets.start;
            self.edge_key = window.first_key.or(self.edge_key);
            self.rows.extend(window.rows.into_iter().rev());
        } else {
            self.unread.start = window.offsets.end;
        }

        let length = window.offsets.end.saturating_sub(window.offsets.start).max(1);
        let offset_bytes = window.scanned_bytes as f64 / length as f64;
        // A window without records gives an infinite quotient, which the cast saturates to `i64::MAX`.
        let fitting = (bytes_goal as f64 / offset_bytes) as i64;
        let grown = self.step.saturating_mul(STEP_GROWTH).min(fitting).max(1);
        self.step = if window.is_full { length } else { grown };
        self.expected_bytes = (self.step as f64 * offset_bytes) as u64;
    }

    pub fn take_row(&mut self) -> Option<Vec<u8>> {
        let row = self.rows.pop_front()?;
        self.row_bytes -= row.bytes.len();
        Some(row.bytes)
    }

    pub fn next_rank(&self) -> Option<i64> {
        self.rows.front().map(|row| self.rank(row.sort_key))
    }

    /// Returns the highest rank that an unread record is expected to have. Returns `None` if this partition already has
    /// a row waiting, or has nothing left to read.
    pub fn unread_rank(&self) -> Option<i64> {
        let rank = self.edge_key.map_or(i64::MAX, |sort_key| self.rank(sort_key));
        (self.rows.is_empty() && !self.unread.is_empty()).then_some(rank)
    }

    pub fn rest(&self) -> Range<i64> {
        match self.rows.front() {
            None => self.unread.clone(),
            Some(row) if self.is_backward => self.unread.start..row.offset + 1,
            Some(row) => row.offset..self.unread.end,
        }
    }

    fn rank(&self, sort_key: i64) -> i64 {
        if self.is_backward { sort_key } else { sort_key.saturating_neg() }
    }
}
