//! The bytes of an open file that may be sent without a check: this process has written or checked them, and they have not been
//! seen to leave the page cache since. The knowledge ends when the file is closed, so an idle log needs no memory for it.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// A missing page makes the kernel read ahead, and those pages then look as if they had never left.
const READ_AHEAD_BYTES: u64 = 16 << 20;
/// Each reader extends one run. The oldest is forgotten first.
const RUNS_MAX: usize = 64;

/// Whole batches that have passed a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckedRun {
    pub bytes: Range<u64>,
    /// The offset after the last batch.
    pub next_offset: i64,
}

#[derive(Debug)]
pub(crate) struct CheckedBytes {
    /// This process has written all bytes from here on. It is all that appends and readers at the log's end look at.
    written_from: AtomicU64,
    runs: Mutex<Vec<CheckedRun>>,
}

impl Default for CheckedBytes {
    fn default() -> Self {
        Self { written_from: AtomicU64::new(u64::MAX), runs: Mutex::default() }
    }
}

impl CheckedBytes {
    pub fn on_write(&self, position: u64) {
        if position < self.written_from() {
            self.written_from.store(position, Ordering::Relaxed);
        }
    }

    pub fn written_from(&self) -> u64 {
        self.written_from.load(Ordering::Relaxed)
    }

    /// The run that contains `position` or ends there.
    pub fn run_at(&self, position: u64) -> Option<CheckedRun> {
        let runs = self.runs.lock();
        runs.iter().find(|run| run.bytes.start <= position && position <= run.bytes.end).cloned()
    }

    pub fn add(&self, mut new: CheckedRun) {
        let mut runs = self.runs.lock();
        let Range { start, end } = new.bytes;
        for run in runs.extract_if(.., |run| run.bytes.start <= end && start <= run.bytes.end) {
            new.bytes.start = new.bytes.start.min(run.bytes.start);
            if run.bytes.end > new.bytes.end {
                new.bytes.end = run.bytes.end;
                new.next_offset = run.next_offset;
            }
        }
        if runs.len() >= RUNS_MAX {
            runs.remove(0);
        }
        runs.push(new);
    }

    /// Some of these bytes have to come from the disk.
    pub fn on_miss(&self, position: u64, len: usize) {
        let end = position.saturating_add(len as u64).saturating_add(READ_AHEAD_BYTES);
        self.written_from.fetch_max(end, Ordering::Relaxed);
        self.runs.lock().retain(|run| run.bytes.end <= position || run.bytes.start >= end);
    }

    /// Somebody else has cut the file. What is checked before the cut stays so, or its readers would never get it.
    pub fn on_found_short(&self, len: u64) {
        self.written_from.store(u64::MAX, Ordering::Relaxed);
        self.on_cut(len);
    }

    pub fn on_cut(&self, len: u64) {
        self.runs.lock().retain(|run| run.bytes.end <= len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_runs_merge_and_a_missing_page_ends_the_trust_in_what_follows() {
        let checked = CheckedBytes::default();
        let far = 2 * READ_AHEAD_BYTES;
        for (bytes, next_offset) in [(0..100, 1), (200..300, 3), (100..200, 2), (500..600, 6), (far..far + 1, 9)] {
            checked.add(CheckedRun { bytes, next_offset });
        }
        checked.on_write(1_000);
        checked.on_miss(400, 1);
        assert_eq!(checked.run_at(300), Some(CheckedRun { bytes: 0..300, next_offset: 3 }));
        assert_eq!(checked.run_at(500), None);
        assert!(checked.run_at(far).is_some());
        assert_eq!(checked.written_from(), 401 + READ_AHEAD_BYTES);
        checked.on_write(2_000);
        assert_eq!(checked.written_from(), 2_000);
    }
}
