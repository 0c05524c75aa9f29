//! The bytes of an open file that may be sent without a check, because this process has written or verified them in the last few
//! seconds.
//!
//! Trust ends with time, because nothing tells a process that the kernel has evicted a page and read it from the disk again. It ends
//! earlier when a read waits for the disk or fails, and when the file is changed from outside. An idle log has no open file, and so
//! needs no memory for this.

use std::ops::Range;
use std::time::Duration;

use odradek_common::time::{Instant, Timestamp};

/// Long enough for followers and for consumers that keep up, and far shorter than the time that the kernel keeps a page in use.
const TRUST_LASTS: Duration = Duration::from_secs(3);
/// Bytes that are written or verified within this time share one expiry.
const GENERATION: Duration = Duration::from_millis(1_500);
/// Each reader adds up to two runs. The oldest is forgotten first.
const RUNS_MAX: usize = 256;

/// Whole batches that have passed a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckedRun {
    pub bytes: Range<u64>,
    /// The offset after the last batch.
    pub next_offset: i64,
}

#[derive(Debug, Default)]
pub(crate) struct CheckedBytes {
    /// The last two generations of writes, the older one first: all bytes from the position on were written since that time.
    written: [Option<(u64, Instant)>; 2],
    /// Each with the time of its first check.
    runs: Vec<(CheckedRun, Instant)>,
    /// The length and the modification time of a closed segment's file, at its last read.
    stat: Option<(u64, Option<Timestamp>)>,
}

impl CheckedBytes {
    pub fn on_write(&mut self, position: u64, now: Instant) {
        let [_, latest] = self.written;
        if latest.is_none_or(|(_, since)| now.saturating_since(since) >= GENERATION) {
            self.written = [latest, Some((position, now))];
        }
    }

    /// This process has recently written all bytes from here on.
    pub fn written_from(&self, now: Instant) -> u64 {
        let recent = self.written.iter().flatten().find(|(_, since)| now.saturating_since(*since) < TRUST_LASTS);
        recent.map_or(u64::MAX, |(position, _)| *position)
    }

    /// The recently verified bytes from `position` on. They are empty if a run ends there.
    pub fn run_from(&self, position: u64, now: Instant) -> Option<CheckedRun> {
        let recent = self.runs.iter().filter(|(_, since)| now.saturating_since(*since) < TRUST_LASTS);
        let reaching = |at: u64| {
            let runs = recent.clone().map(|(run, _)| run).filter(|run| (run.bytes.start..=run.bytes.end).contains(&at));
            runs.max_by_key(|run| run.bytes.end)
        };

        let mut last = reaching(position)?;
        while let Some(next) = reaching(last.bytes.end).filter(|next| next.bytes.end > last.bytes.end) {
            last = next;
        }
        Some(CheckedRun { bytes: position..last.bytes.end, next_offset: last.next_offset })
    }

    pub fn covers(&self, bytes: Range<u64>, now: Instant) -> bool {
        let end = bytes.end.min(self.written_from(now));
        bytes.start >= end || self.run_from(bytes.start, now).is_some_and(|run| run.bytes.end >= end)
    }

    pub fn add(&mut self, new: CheckedRun, now: Instant) {
        self.runs.retain(|(_, since)| now.saturating_since(*since) < TRUST_LASTS);
        let is_continued = |(run, since): &&mut (CheckedRun, Instant)| {
            run.bytes.end == new.bytes.start && now.saturating_since(*since) < GENERATION
        };
        if let Some((run, _)) = self.runs.iter_mut().find(is_continued) {
            *run = CheckedRun { bytes: run.bytes.start..new.bytes.end, ..new };
            return;
        }

        if self.runs.len() >= RUNS_MAX {
            self.runs.remove(0);
        }
        self.runs.push((new, now));
    }

    /// Ends the trust in these bytes, and in those that were written or verified together with them.
    pub fn forget(&mut self, bytes: Range<u64>) {
        self.written = self.written.map(|written| written.filter(|(position, _)| *position >= bytes.end));
        self.runs.retain(|(run, _)| run.bytes.end <= bytes.start || run.bytes.start >= bytes.end);
    }

    /// This process has truncated the file.
    pub fn on_cut(&mut self, len: u64) {
        self.written = self.written.map(|written| written.map(|(position, since)| (position.min(len), since)));
        self.runs.retain(|(run, _)| run.bytes.end <= len);
    }

    /// Call before each read of a closed segment. This process does not change its file, so a difference is somebody else's work.
    pub fn on_stat(&mut self, len: u64, modified: Option<Timestamp>) {
        if self.stat.replace((len, modified)) != Some((len, modified)) {
            self.forget(0..u64::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    fn run(bytes: Range<u64>) -> CheckedRun {
        CheckedRun { next_offset: bytes.end as i64 / 100, bytes }
    }

    #[test]
    fn written_bytes_are_trusted_for_at_least_one_generation_and_never_longer_than_the_limit() {
        let mut checked = CheckedBytes::default();
        for ms in (0..20_000).step_by(100) {
            checked.on_write(ms, at(ms));
            let age_ms = ms - checked.written_from(at(ms));
            assert!((ms.min(1_500)..3_000).contains(&age_ms), "{age_ms} at {ms}");
        }
        assert_eq!(checked.written_from(at(23_000)), u64::MAX);
    }

    #[test]
    fn a_reader_that_goes_on_does_not_prolong_the_trust_in_what_it_has_passed() {
        let mut checked = CheckedBytes::default();
        for second in 0..4 {
            checked.add(run(second * 100..second * 100 + 100), at(second * 990));
        }
        assert_eq!(checked.run_from(50, at(2_990)), Some(run(50..400)));
        assert_eq!(checked.run_from(50, at(3_000)), None);
        assert_eq!(checked.run_from(400, at(3_000)), Some(run(400..400)));

        checked.on_write(400, at(3_000));
        assert!(checked.covers(200..500, at(3_000)) && !checked.covers(199..500, at(3_000)));
    }

    #[test]
    fn a_read_from_the_disk_or_a_change_from_outside_ends_the_trust_at_once() {
        let mut checked = CheckedBytes::default();
        checked.on_stat(1_000, None);
        checked.add(run(0..100), at(0));
        checked.add(run(200..300), at(0));
        checked.on_write(900, at(0));

        checked.forget(250..260);
        checked.on_stat(1_000, None);
        let covered = |checked: &CheckedBytes| [0..100, 200..210, 900..1_000].map(|bytes| checked.covers(bytes, at(0)));
        assert_eq!(covered(&checked), [true, false, true]);

        checked.on_stat(1_000, Some(Timestamp(5)));
        assert_eq!(covered(&checked), [false; 3]);
    }
}
