//! Pauses of the fetchers for replicas that are not in sync, so that catching up takes second place.
//!
//! Such replicas have fetchers of their own and fetch in small pieces: a large response would delay the replicas that
//! acknowledgements wait for. While this broker appends records that clients or in-sync replication wait for, a fetcher
//! pauses after each piece for a multiple of the time that the piece took. The multiple is small while those appends
//! are little work. It halves, down to zero, while the replicas gain too slowly on their leaders. So they catch up under any load.

use std::time::Duration;

use odradek_broker_core::fetch_window::BACKLOG_BYTES;
use odradek_common::Offset;
use odradek_common::time::Instant;

use crate::large_appends::RecentAppends;

/// The size of a near leader's response while the broker is busy. Its transfer takes some milliseconds.
pub const PIECE_BYTES: u32 = 1 << 20;
/// With this factor a fetcher works a seventh of the time.
const PAUSE_FACTOR_MAX: f64 = 6.0;
/// The pauses have their full length while the appends that others wait for take this share of one core's time.
const FULL_LOAD: f64 = 0.1;
/// A smaller factor becomes zero.
const PAUSE_FACTOR_MIN: f64 = 0.25;
/// The longest pause. After a stalled transfer the measured time says little about the cost of a piece.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The time between two adjustments of the factor.
const WINDOW: Duration = Duration::from_millis(500);
/// Replicas gain fast enough if they append this many offsets for each hundred that their leaders append.
const GAIN_PERCENT: u64 = 150;

/// The pauses of one fetcher.
#[derive(Debug)]
pub struct CatchUpPause {
    factor: f64,
    window_start: Instant,
    /// Offsets that the replicas appended in this window, and those that their leaders appended.
    appended: u64,
    grown: u64,
    /// The work of other appends until this window began.
    work: Duration,
    /// Their load in the last window, as a part of `FULL_LOAD`.
    load: f64,
}

impl CatchUpPause {
    pub fn new(now: Instant, recent_appends: &RecentAppends) -> Self {
        let work = recent_appends.work();
        Self { factor: PAUSE_FACTOR_MAX, window_start: now, appended: 0, grown: 0, work, load: 1.0 }
    }

    /// Whether a piece is appended on a bulk thread. Replicas that gain too slowly even without pauses give way to nobody.
    pub fn is_bulk(&self, bytes: usize) -> bool {
        bytes >= BACKLOG_BYTES && self.factor > 0.0
    }

    /// A replica's log end has moved from one offset to another, and its leader's high watermark as well
    /// (`Offset::NONE`: not known before).
    pub fn on_appended(&mut self, replica: (Offset, Offset), leader: (Offset, Offset)) {
        let gained = |(from, to): (Offset, Offset)| u64::try_from(to.0.saturating_sub(from.0)).unwrap_or(0);
        self.appended = self.appended.saturating_add(gained(replica));
        if leader.0 != Offset::NONE {
            self.grown = self.grown.saturating_add(gained(leader));
        }
    }

    /// The pause after a response of `bytes` that took `piece` from the request to the end of the append.
    pub fn after(&mut self, bytes: usize, piece: Duration, now: Instant, recent_appends: &RecentAppends) -> Duration {
        if now.saturating_since(self.window_start) >= WINDOW {
            self.factor = if self.appended.saturating_mul(100) < self.grown.saturating_mul(GAIN_PERCENT) {
                let less = self.factor / 2.0;
                if less < PAUSE_FACTOR_MIN { 0.0 } else { less }
            } else {
                (self.factor + PAUSE_FACTOR_MIN).min(PAUSE_FACTOR_MAX)
            };
            let before = std::mem::replace(&mut self.work, recent_appends.work());
            let share = self.work.saturating_sub(before).div_duration_f64(now.saturating_since(self.window_start));
            self.load = (share / FULL_LOAD).min(1.0);
            (self.window_start, self.appended, self.grown) = (now, 0, 0);
        }
        if bytes < BACKLOG_BYTES || !recent_appends.is_busy(now) {
            return Duration::ZERO;
        }
        piece.mul_f64(self.factor * self.load).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: Duration = Duration::from_millis(5);

    fn at(millis: u64) -> Instant {
        Instant(0) + Duration::from_millis(millis)
    }

    /// The pause after a full piece at `now`, of `taken` offsets while the leader's log grew by `grown`.
    fn pause(
        pauses: &mut CatchUpPause,
        now: Instant,
        recent_appends: &RecentAppends,
        taken: i64,
        grown: i64,
    ) -> Duration {
        recent_appends.add_work(WINDOW);
        pauses.on_appended((Offset(0), Offset(taken)), (Offset(1_000), Offset(1_000 + grown)));
        pauses.after(BACKLOG_BYTES, PIECE, now, recent_appends)
    }

    #[test]
    fn a_fetcher_pauses_while_somebody_waits_for_records() {
        let recent_appends = RecentAppends::default();
        let mut fetcher = CatchUpPause::new(at(0), &recent_appends);
        assert_eq!(pause(&mut fetcher, at(1), &recent_appends, 100, 0), Duration::ZERO);
        recent_appends.note(at(50));
        assert_eq!(pause(&mut fetcher, at(149), &recent_appends, 100, 0), PIECE * 6);
        assert_eq!(fetcher.after(BACKLOG_BYTES - 1, PIECE, at(149), &recent_appends), Duration::ZERO);
        assert_eq!(fetcher.after(BACKLOG_BYTES, Duration::from_secs(9), at(149), &recent_appends), PAUSE_MAX);
        assert_eq!(pause(&mut fetcher, at(150), &recent_appends, 100, 0), Duration::ZERO);
    }

    #[test]
    fn pauses_shrink_while_the_leader_is_faster() {
        let recent_appends = RecentAppends::default();
        let mut fetcher = CatchUpPause::new(at(0), &recent_appends);
        let pauses: Vec<_> = (1..8)
            .map(|n| {
                recent_appends.note(at(n * 500));
                pause(&mut fetcher, at(n * 500), &recent_appends, 149, 100).as_micros()
            })
            .collect();
        assert_eq!(pauses, [15_000, 7_500, 3_750, 1_875, 0, 0, 0]);
        assert!(!fetcher.is_bulk(BACKLOG_BYTES));
        recent_appends.note(at(4_000));
        assert_eq!(pause(&mut fetcher, at(4_000), &recent_appends, 150, 100).as_micros(), 1_250);
        assert!(fetcher.is_bulk(BACKLOG_BYTES) && !fetcher.is_bulk(BACKLOG_BYTES - 1));
    }

    #[test]
    fn pauses_follow_the_load_of_other_appends() {
        for (work_millis, pause_millis) in [(0, 0), (5, 3), (25, 15), (400, 30)] {
            let recent_appends = RecentAppends::default();
            let mut fetcher = CatchUpPause::new(at(0), &recent_appends);
            recent_appends.note(at(500));
            recent_appends.add_work(Duration::from_millis(work_millis));
            let pause = fetcher.after(BACKLOG_BYTES, PIECE, at(500), &recent_appends);
            assert_eq!((pause.as_micros() + 1) / 1_000, pause_millis, "{work_millis} ms of work");
        }
    }

    #[test]
    fn records_that_the_leader_held_before_are_no_growth() {
        let recent_appends = RecentAppends::default();
        let mut fetcher = CatchUpPause::new(at(0), &recent_appends);
        recent_appends.note(at(500));
        recent_appends.add_work(WINDOW);
        fetcher.on_appended((Offset(0), Offset(10)), (Offset::NONE, Offset(1_000_000)));
        assert_eq!(fetcher.after(BACKLOG_BYTES, PIECE, at(500), &recent_appends), PIECE * 6);
    }
}
