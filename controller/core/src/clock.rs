//! The cluster's time, which one wrong clock cannot change.
//!
//! Heartbeats carry the brokers' clocks. If more than half of the registered brokers agree, their median is the
//! cluster's time. A broker or an active controller whose clock is far from it uses that time instead, and the
//! controller removes nothing by the wall clock while it is unknown.
//!
//! This controller's clock does not count, because it may be that of a broker on the same machine. The exception is a
//! cluster with at most one broker, which has no other second opinion.

use std::time::Duration;

use odradek_common::time::{Instant, Now, Timestamp};

use crate::decider::Decider;

/// Clocks that differ by no more than this agree.
const SKEW_MS_MAX: u64 = 60_000;
/// How long the clock in a heartbeat counts.
const READING_AGE_MAX: Duration = Duration::from_secs(5);

impl Decider {
    /// Returns `now`, with the cluster's time if the wall clock is far from it.
    pub fn corrected(&self, now: Now) -> Now {
        let time = self.cluster_time.map(|reading| wall_at(reading, now.instant));
        Now { wall: time.filter(|time| !agree(*time, now.wall)).unwrap_or(now.wall), ..now }
    }

    /// Updates the cluster's time from the latest heartbeats.
    pub(crate) fn compare_clocks(&mut self, now: Now) {
        let readings = self.overlay.brokers().filter_map(|broker| self.liveness.brokers.get(&broker.id)?.clock);
        let fresh = readings.filter(|reading| now.instant.saturating_since(reading.instant) <= READING_AGE_MAX);
        let mut clocks = Vec::from_iter(fresh.map(|reading| wall_at(reading, now.instant)));
        let mut voters = self.overlay.brokers().count();
        if voters <= 1 {
            clocks.push(now.wall);
            voters += 1;
        }

        clocks.sort_unstable();
        let median = clocks.get(clocks.len().saturating_sub(1) / 2).copied();
        let agreed = median.filter(|median| 2 * clocks.iter().filter(|clock| agree(**clock, *median)).count() > voters);
        self.cluster_time = agreed.map(|wall| Now { wall, ..now });
    }
}

fn agree(one: Timestamp, other: Timestamp) -> bool {
    one.0.abs_diff(other.0) <= SKEW_MS_MAX
}

/// Returns what the wall clock of `reading` shows at the later time `instant`, if it does not jump.
pub(crate) fn wall_at(reading: Now, instant: Instant) -> Timestamp {
    let passed = i64::try_from(instant.saturating_since(reading.instant).as_millis()).unwrap_or(i64::MAX);
    Timestamp(reading.wall.0.saturating_add(passed))
}

/// Returns the wall clock time, without any forward jump that the clock has made since the reading `earlier`. This
/// guards against a jump of all clocks.
pub(crate) fn without_jump_since(earlier: Now, now: Now) -> Timestamp {
    now.wall.min(wall_at(earlier, now.instant))
}
