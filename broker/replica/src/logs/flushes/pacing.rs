//! Limits how often a log directory writes to its journal, and how much of a large flow it writes twice.

use std::time::Duration;

use odradek_common::time::Instant;

/// The average time between two rounds under load. A cloud volume allows only a few thousand writes a second, and on a
/// fast disk a write for each request would waste CPU time. This keeps a disk below 1,000 requests a second, even if
/// each write needs a flush.
const ROUND_INTERVAL: Duration = Duration::from_micros(2100);
/// After a pause, this many rounds may follow each other without waiting.
const BURST_ROUNDS: u32 = 16;

/// From this size on, an entry is worth an fsync of its own if the disk's bandwidth is scarcer than CPU time.
const LARGE_ENTRY_BYTES: u64 = 32 << 10;
/// That is taken to be the case if the large entries of a directory exceed this rate for `LARGE_BURST`.
const LARGE_BYTES_PER_SECOND: f64 = (24 << 20) as f64;
const LARGE_BURST: Duration = Duration::from_millis(100);

/// Two token buckets, each kept as the time at which it is full again.
#[derive(Debug)]
pub struct JournalPacing {
    rounds_until: Instant,
    large_until: Instant,
}

impl JournalPacing {
    pub fn new(now: Instant) -> Self {
        Self { rounds_until: now, large_until: now }
    }

    /// Counts a round that began at `began`, and returns how long after that the next one may begin.
    pub fn on_round(&mut self, began: Instant) -> Duration {
        self.rounds_until = self.rounds_until.max(began) + ROUND_INTERVAL;
        self.rounds_until.saturating_since(began + ROUND_INTERVAL * BURST_ROUNDS)
    }

    /// Returns true if an entry of this size should go to the journal. Refused ones count too, so that a large flow
    /// stays out of the journal altogether.
    pub fn admits(&mut self, bytes: u64, now: Instant) -> bool {
        if bytes < LARGE_ENTRY_BYTES {
            return true;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / LARGE_BYTES_PER_SECOND);
        self.large_until = (self.large_until.max(now) + cost).min(now + 2 * LARGE_BURST);
        self.large_until < now + LARGE_BURST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_rounds_does_not_wait_and_later_ones_keep_the_interval() {
        let mut now = Instant(0);
        let mut pacing = JournalPacing::new(now);
        let mut next_wait = || {
            let wait = pacing.on_round(now);
            now = now + wait;
            wait
        };
        assert!((0..BURST_ROUNDS).all(|_| next_wait().is_zero()));
        assert!((0..100).all(|_| next_wait() == ROUND_INTERVAL));
    }

    #[test]
    fn only_the_large_entries_of_a_large_flow_are_refused() {
        for (bytes, interval_micros, expected) in [(60_000, 5_000, 1000), (60_000, 600, 0), (20_000, 100, 1000)] {
            let mut pacing = JournalPacing::new(Instant(0));
            let admitted =
                Vec::from_iter((0..2000).map(|at| pacing.admits(bytes, Instant(at * interval_micros * 1000))));
            assert_eq!(admitted[1000..].iter().filter(|is_admitted| **is_admitted).count(), expected, "{bytes}");
        }
    }
}
