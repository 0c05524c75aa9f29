//! The clock by which a broker expires segments, tombstones and idle producers. While it distrusts the wall clock, the
//! periodic expiry of committed offsets and transactional IDs is skipped.
//!
//! A wall clock that jumps a year ahead would expire all of them at once, and a deletion cannot be undone. After a
//! forward jump, this clock continues from the time before the jump, until the wall clock is corrected or has kept its
//! new time for long enough. Unlike [`crate::clock_check`], this needs no other broker.

use std::time::Duration;

use odradek_common::time::{Instant, Now, Timestamp};
use odradek_metadata::CLOCK_SKEW_MS_MAX;

const DAY_MS: i64 = 86_400_000;
/// If the broker appears to have been stopped for longer than this, the wall clock is distrusted.
const ABSENCE_MS_MAX: i64 = 30 * DAY_MS;

#[derive(Clone, Copy, Debug)]
pub struct DeletionClock {
    /// How long a jump of the wall clock is distrusted before it is accepted.
    distrust_period: Duration,
    /// The last reading of the wall clock that was trusted.
    last_trusted: Now,
    doubted_since: Option<Instant>,
}

impl DeletionClock {
    pub fn new(doubt: Duration, now: Now) -> Self {
        Self { distrust_period: doubt, last_trusted: now, doubted_since: None }
    }

    /// Records when the broker's files were last written, so that a clock jump during its downtime is detected too.
    pub fn note_last_run(&mut self, written: Timestamp) {
        if self.last_trusted.wall.0.saturating_sub(written.0) > ABSENCE_MS_MAX {
            self.last_trusted.wall = written;
        }
    }

    /// Returns the wall clock time or, while a jump is distrusted, the time that it would be without the jump.
    pub fn read(&mut self, now: Now) -> Timestamp {
        let passed = now.instant.saturating_since(self.last_trusted.instant).as_millis();
        let expected = self.last_trusted.wall.0.saturating_add(i64::try_from(passed).unwrap_or(i64::MAX));
        if now.wall.0.saturating_sub(expected) > CLOCK_SKEW_MS_MAX.cast_signed() {
            let since = *self.doubted_since.get_or_insert(now.instant);
            if now.instant.saturating_since(since) < self.distrust_period {
                return Timestamp(expected);
            }
        }
        *self = Self::new(self.distrust_period, now);
        now.wall
    }

    /// Returns true if the last call of [`Self::read`] distrusted the wall clock.
    pub fn is_doubting(&self) -> bool {
        self.doubted_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = DAY_MS / 24;
    const YEAR: i64 = 365 * 24;

    /// The readings at pairs of monotonic and wall time. All numbers are hours.
    fn readings(doubt: u64, last_run: i64, times: &[(u64, i64)]) -> Vec<i64> {
        let now = |(passed, wall): (u64, i64)| Now {
            instant: Instant::default() + Duration::from_secs(3_600 * passed),
            wall: Timestamp(wall * HOUR_MS),
        };
        let mut clock = DeletionClock::new(Duration::from_secs(3_600 * doubt), now(times[0]));
        clock.note_last_run(Timestamp(last_run * HOUR_MS));
        times.iter().map(|time| clock.read(now(*time)).0 / HOUR_MS).collect()
    }

    #[test]
    fn a_jump_ahead_counts_only_when_it_lasts() {
        assert_eq!(readings(24, 0, &[(0, 0), (1, YEAR), (2, YEAR + 1), (3, 3)]), [0, 1, 2, 3]);
        assert_eq!(readings(24, 0, &[(0, 0), (1, YEAR), (24, YEAR + 23), (25, YEAR + 24)]), [0, 1, 24, YEAR + 24]);
        assert_eq!(readings(24, 0, &[(0, 0), (1, YEAR), (2, 2), (30, YEAR)]), [0, 1, 2, 30], "each jump by itself");
        assert_eq!(readings(24, 0, &[(0, 0), (1, 2), (24, 25), (25, 26)]), [0, 1, 24, 26], "small");
        assert_eq!(readings(24, 0, &[(0, 0), (1, -YEAR)]), [0, -YEAR], "backward");
        assert_eq!(readings(24, 0, &[(0, 0), (1, 4), (2, 2)]), [0, 1, 2], "small and corrected");
        assert_eq!(readings(0, 0, &[(0, 0), (1, YEAR)]), [0, YEAR]);
    }

    #[test]
    fn a_start_long_after_the_last_run_is_a_jump() {
        assert_eq!(readings(24, 5, &[(0, YEAR), (1, YEAR + 1), (2, 7)]), [5, 6, 7]);
        assert_eq!(readings(24, 5, &[(0, 500)]), [500]);
        assert_eq!(readings(24, YEAR, &[(0, 5)]), [5]);
    }
}
