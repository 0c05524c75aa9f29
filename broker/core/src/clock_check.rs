//! Compares this broker's system clock with the cluster's time, which the responses to its heartbeats carry.
//!
//! A leader whose clock is behind would refuse every record as coming from the future. One whose clock is ahead would
//! expire records, offsets and transactional IDs early. Such a broker uses the cluster's time instead.

use std::time::Duration;

use odradek_common::time::{Instant, Now, Timestamp};
use odradek_metadata::CLOCK_SKEW_MS_MAX;

/// How long a difference must last. If all clocks jump together, as when their machine resumes, the cluster's time
/// follows only after the next heartbeats.
const CONFIRMATION_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockVerdict {
    Right,
    /// The previous verdict stays in effect.
    Unknown,
    /// The broker must use this time instead.
    Wrong(Timestamp),
}

#[derive(Debug, Default)]
pub struct ClockCheck {
    differs_since: Option<Instant>,
}

impl ClockCheck {
    pub fn judge(&mut self, system: Now, cluster_time: Option<Timestamp>) -> ClockVerdict {
        let Some(time) = cluster_time.filter(|time| time.0.abs_diff(system.wall.0) > CLOCK_SKEW_MS_MAX) else {
            self.differs_since = None;
            return if cluster_time.is_some() { ClockVerdict::Right } else { ClockVerdict::Unknown };
        };
        let lasted = system.instant.saturating_since(*self.differs_since.get_or_insert(system.instant));
        if lasted >= CONFIRMATION_TIME { ClockVerdict::Wrong(time) } else { ClockVerdict::Unknown }
    }
}

#[cfg(test)]
mod tests {
    use super::ClockVerdict::{Right, Unknown, Wrong};
    use super::*;

    #[test]
    fn only_a_large_and_lasting_difference_replaces_the_clock() {
        let mut check = ClockCheck::default();
        for (second, cluster_ms, expected) in [
            (0, Some(60_000), Right),
            (1, Some(60_001), Unknown),
            (3, Some(0), Right),
            (4, Some(60_001), Unknown),
            (7, Some(60_001), Wrong(Timestamp(60_001))),
            (8, Some(-60_001), Wrong(Timestamp(-60_001))),
            (9, None, Unknown),
            (10, Some(60_001), Unknown),
            (11, Some(0), Right),
        ] {
            let system = Now { instant: Instant::default() + Duration::from_secs(second), wall: Timestamp(0) };
            assert_eq!(check.judge(system, cluster_ms.map(Timestamp)), expected, "after {second} s");
        }
    }
}
