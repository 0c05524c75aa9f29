//! Tracks which bytes of an open segment file may be sent to a reader without a CRC check, because this process has
//! written or verified them in the last few seconds.
//!
//! The trust expires, because a process is not notified when the kernel evicts a page and reads it from the disk again,
//! possibly corrupted. It ends earlier when a read waits for the disk or fails, and when a closed segment is modified
//! from outside. A file that is not open needs no memory for this.

use std::ops::Range;
use std::time::Duration;

use odradek_common::time::{Instant, Timestamp};

use crate::empty_batches::HiddenBatches;

/// How long written or verified bytes may be sent without another CRC check. This is long enough for followers and for
/// consumers that keep up, and far shorter than the kernel keeps a used page in its cache.
const TRUST_DURATION: Duration = Duration::from_secs(3);
/// Consecutive bytes that are written, or that are verified, within this time share one expiry.
const GENERATION: Duration = Duration::from_millis(1_500);
/// The maximum number of verified byte ranges per file. A sequential reader needs two. The oldest is evicted first.
const RUNS_MAX: usize = 256;

/// A contiguous byte range of whole batches that have passed verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckedRun {
    pub bytes: Range<u64>,
    /// The offset after the last batch.
    pub next_offset: i64,
}

#[derive(Debug, Default)]
pub(crate) struct CheckedBytes {
    /// The start position and start time of the last two generations of writes, the older one first. All bytes from
    /// that position on were written since that time.
    written: [Option<(u64, Instant)>; 2],
    /// The verified byte ranges, each with the time at which its first batch was verified.
    runs: Vec<(CheckedRun, Instant)>,
    /// The length and the modification time of a closed segment's file, at its last read.
    stat: Option<(u64, Option<Timestamp>)>,
    /// Includes every hidden batch in the trusted bytes, because both appends and checks see each header.
    pub hidden: HiddenBatches,
}

impl CheckedBytes {
    pub fn on_write(&mut self, position: u64, now: Instant) {
        let [_, latest] = self.written;
        if latest.is_none_or(|(_, since)| now.saturating_since(since) >= GENERATION) {
            self.written = [latest, Some((position, now))];
        }
    }

    /// Returns the position from which all bytes were recently written by this process, or `u64::MAX` if no write is
    /// still trusted.
    pub fn written_from(&self, now: Instant) -> u64 {
        let recent = self.written.iter().flatten().find(|(_, since)| now.saturating_since(*since) < TRUST_DURATION);
        recent.map_or(u64::MAX, |(position, _)| *position)
    }

    /// Returns the recently verified bytes from `position` on, joining adjacent ranges. The range is empty if the
    /// verified bytes end exactly at `position`. Returns `None` if no verified range reaches `position`.
    pub fn run_from(&self, position: u64, now: Instant) -> Option<CheckedRun> {
        let recent = self.runs.iter().filter(|(_, since)| now.saturating_since(*since) < TRUST_DURATION);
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
        self.runs.retain(|(_, since)| now.saturating_since(*since) < TRUST_DURATION);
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

    /// Stops trusting `bytes`, and all bytes that were written or verified together with them.
    pub fn invalidate(&mut self, bytes: Range<u64>) {
        self.written = self.written.map(|written| written.filter(|(position, _)| *position >= bytes.end));
        self.runs.retain(|(run, _)| run.bytes.end <= bytes.start || run.bytes.start >= bytes.end);
    }

    /// Drops the verified ranges that extend past `len`, after this process has truncated the file to that length.
    pub fn on_truncate(&mut self, len: u64) {
        self.written = self.written.map(|written| written.map(|(position, since)| (position.min(len), since)));
        self.runs.retain(|(run, _)| run.bytes.end <= len);
        self.hidden.truncate(len);
    }

    /// Stops trusting all bytes if the file's length or modification time has changed. Call it before each read of a
    /// closed segment: this process does not modify such a file, so any change comes from outside.
    pub fn on_stat(&mut self, len: u64, modified: Option<Timestamp>) {
        if self.stat.replace((len, modified)) != Some((len, modified)) {
            self.invalidate(0..u64::MAX);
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

        checked.invalidate(250..260);
        checked.on_stat(1_000, None);
        let covered = |checked: &CheckedBytes| [0..100, 200..210, 900..1_000].map(|bytes| checked.covers(bytes, at(0)));
        assert_eq!(covered(&checked), [true, false, true]);

        checked.on_stat(1_000, Some(Timestamp(5)));
        assert_eq!(covered(&checked), [false; 3]);
    }
}
