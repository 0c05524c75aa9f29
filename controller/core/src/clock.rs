//! The cluster's time, which one wrong clock cannot change.
//!
//! Heartbeats carry the brokers' clocks. If more than half of the registered brokers agree, their median is the
//! cluster's time. A broker or an active controller whose clock is far from it uses that time instead, and the
//! controller removes nothing by the wall clock while it is unknown.
//!
//! This controller's clock does not count, because it may be that of a broker on the same machine. The exception is a
//! cluster with at most one broker, which has no other second opinion.

use std::fmt;
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_metadata::CLOCK_SKEW_MS_MAX;

use crate::decider::Decider;

/// How long the clock in a heartbeat counts.
const READING_AGE_MAX: Duration = Duration::from_secs(5);

/// The two clocks that are furthest apart, while no majority says which one is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockDispute {
    /// `None` stands for this controller.
    pub behind: Option<BrokerId>,
    pub ahead: Option<BrokerId>,
    pub seconds: u64,
}

impl fmt::Display for ClockDispute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |node: Option<BrokerId>| node.map_or("this controller".to_owned(), |id| format!("broker {id}"));
        let Self { behind, ahead, seconds } = *self;
        write!(
            f,
            "the clock of {} is {seconds} s ahead of that of {}, and no majority of the brokers says which is right",
            name(ahead),
            name(behind)
        )
    }
}

impl Decider {
    /// Returns `now`, with the cluster's time if the wall clock is far from it.
    pub fn corrected(&self, now: Now) -> Now {
        let time = self.cluster_time.map(|reading| wall_at(reading, now.instant));
        Now { wall: time.filter(|time| !agree(*time, now.wall)).unwrap_or(now.wall), ..now }
    }

    /// Returns the clocks that disagree, unless the cluster's time settles which one is wrong.
    pub fn clock_dispute(&self, now: Now) -> Option<ClockDispute> {
        if self.cluster_time.is_some() {
            return None;
        }
        let clocks = self.clocks(now);
        let (earliest, behind) = *clocks.first()?;
        let (latest, ahead) = *clocks.last()?;
        (!agree(earliest, latest)).then(|| ClockDispute {
            behind,
            ahead,
            seconds: latest.0.abs_diff(earliest.0) / 1_000,
        })
    }

    /// Updates the cluster's time from the latest heartbeats.
    pub(crate) fn compare_clocks(&mut self, now: Now) {
        let clocks = self.clocks(now);
        let brokers = self.overlay.brokers().count();
        let voters = if brokers <= 1 { brokers + 1 } else { brokers };
        let median = clocks.get(clocks.len().saturating_sub(1) / 2).map(|(clock, _)| *clock);
        let votes = |median: Timestamp| clocks.iter().filter(|(clock, _)| agree(*clock, median)).count();
        self.cluster_time = median.filter(|median| 2 * votes(*median) > voters).map(|wall| Now { wall, ..now });
    }

    /// Returns the clocks that count, in ascending order, each with its broker.
    fn clocks(&self, now: Now) -> Vec<(Timestamp, Option<BrokerId>)> {
        let mut clocks = Vec::new();
        for broker in self.overlay.brokers() {
            if let Some(reading) = self.liveness.brokers.get(&broker.id).and_then(|liveness| liveness.clock)
                && now.instant.saturating_since(reading.instant) <= READING_AGE_MAX
            {
                clocks.push((wall_at(reading, now.instant), Some(broker.id)));
            }
        }
        if self.overlay.brokers().count() <= 1 {
            clocks.push((now.wall, None));
        }
        clocks.sort_unstable();
        clocks
    }
}

fn agree(one: Timestamp, other: Timestamp) -> bool {
    one.0.abs_diff(other.0) <= CLOCK_SKEW_MS_MAX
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
