//! Replaces a node's wrong system clock with the cluster's time.

use std::sync::atomic::{AtomicI64, Ordering};

use odradek_common::time::{Now, Timestamp};

use super::World;
use crate::problems::ProblemKind;
use crate::report_problem;

/// A correction is kept while it is this accurate, so that the network's jitter does not move the time back and forth.
const ERROR_MS_MAX: u64 = 1_000;

/// The wall clock time at which the monotonic clock was zero, or 0 while the system clock is used. It is not a
/// difference from the system clock, which would become wrong as soon as somebody corrects that clock.
#[derive(Debug, Default)]
pub struct ClockCorrection(AtomicI64);

impl ClockCorrection {
    /// Makes `time` the time of the reading `system`, and continues from there by the monotonic clock.
    pub fn set(&self, system: Now, time: Timestamp) {
        let origin = time.0.saturating_sub(monotonic_ms(system));
        if self.0.load(Ordering::Relaxed).abs_diff(origin) > ERROR_MS_MAX {
            self.0.store(origin, Ordering::Relaxed);
        }
    }

    pub fn clear(&self) {
        // Requests on all threads read this cache line, so it is written only when it changes.
        if self.0.load(Ordering::Relaxed) != 0 {
            self.0.store(0, Ordering::Relaxed);
        }
    }

    pub fn apply(&self, system: Now) -> Now {
        match self.0.load(Ordering::Relaxed) {
            0 => system,
            origin => Now { wall: Timestamp(origin.saturating_add(monotonic_ms(system))), ..system },
        }
    }
}

fn monotonic_ms(now: Now) -> i64 {
    (now.instant.0 / 1_000_000).cast_signed()
}

impl World {
    /// Reports that this node uses `cluster_time`, because its system clock is far from it.
    pub fn report_wrong_clock(&self, cluster_time: Timestamp) {
        let own = self.clock.now().wall;
        let seconds = own.0.abs_diff(cluster_time.0) / 1_000;
        let side = if own > cluster_time { "ahead of" } else { "behind" };
        report_problem!(
            self,
            WARN,
            ProblemKind::ClockDiffers,
            recurring = "",
            grace_ms = 3_000,
            remedy = "synchronise the clocks of all nodes",
            "the system clock is {seconds} s {side} those of most brokers: this node uses their time instead"
        );
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::time::Instant;

    use super::*;

    #[test]
    fn a_correction_ignores_later_jumps_of_the_system_clock() {
        let at = |millis: u64, wall| Now { instant: Instant(millis * 1_000_000), wall: Timestamp(wall) };
        let correction = ClockCorrection::default();
        correction.set(at(10, 5), Timestamp(900_000));
        correction.set(at(20, 15), Timestamp(899_900));
        assert_eq!(correction.apply(at(30, 900_100)), at(30, 900_020));
        correction.clear();
        assert_eq!(correction.apply(at(30, 900_100)), at(30, 900_100));
    }
}
