//! The lag of a mirrored partition in time: for how long the source may have had records that cannot be read here.
//!
//! The lag is at most the time since the copy was last complete, which needs no clock of the source. It is also at most the age
//! of the last copied batch, so it falls while a backlog is copied. A source that does not answer may have anything, so its
//! silence counts as lag.

use std::time::Duration;

use odradek_common::Offset;
use odradek_common::time::{Instant, Now, Timestamp};

/// An idle source answers several polls within this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct CopyLag {
    began: Instant,
    /// The source's last answer.
    confirmed: Instant,
    /// The log had all that the source had then.
    is_complete: bool,
    complete_at: Option<Instant>,
    /// Of the last copied batch.
    timestamp: Timestamp,
    /// An end of the log that the followers had not reached, and when it was appended.
    unreplicated: Option<(Offset, Instant)>,
}

impl CopyLag {
    pub fn new(began: Instant) -> Self {
        Self {
            began,
            confirmed: began,
            is_complete: false,
            complete_at: None,
            timestamp: Timestamp::NONE,
            unreplicated: None,
        }
    }

    /// The source has told its end.
    pub fn on_answer(&mut self, is_complete: bool, now: Instant) {
        self.is_complete = is_complete;
        self.on_unchanged(now);
    }

    /// The source has answered a poll without news of this partition.
    pub fn on_unchanged(&mut self, at: Instant) {
        self.confirmed = self.confirmed.max(at);
        if self.is_complete {
            self.complete_at = Some(self.confirmed);
        }
    }

    pub fn on_appended(&mut self, timestamp: Timestamp, log_end: Offset, high_watermark: Offset, now: Instant) {
        self.timestamp = timestamp;
        let older = self.unreplicated.filter(|(end, _)| high_watermark < *end && *end <= log_end);
        self.unreplicated = older.or(Some((log_end, now)));
    }

    /// The log was cut, so its former end is not awaited any more.
    pub fn on_cut(&mut self) {
        self.unreplicated = None;
    }

    /// For how long copied records have waited for this cluster's followers.
    pub fn of_followers(&self, high_watermark: Offset, now: Instant) -> Duration {
        let waiting = self.unreplicated.filter(|(end, _)| high_watermark < *end);
        waiting.map_or(Duration::ZERO, |(_, since)| now.saturating_since(since))
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub fn confirmed_at(&self) -> Instant {
        self.confirmed
    }

    /// The time since the source's last answer.
    pub fn silence(&self, now: Instant) -> Duration {
        now.saturating_since(self.confirmed)
    }

    pub fn total(&self, high_watermark: Offset, now: Now) -> Duration {
        self.of_leader(now).max(self.of_followers(high_watermark, now.instant))
    }

    fn of_leader(&self, now: Now) -> Duration {
        if self.is_complete {
            return Some(self.silence(now.instant)).filter(|silence| *silence > SILENCE_MAX).unwrap_or_default();
        }
        let since_complete = self.complete_at.map(|at| now.instant.saturating_since(at));
        let is_past = (1..=now.wall.0).contains(&self.timestamp.0);
        let batch_age = is_past.then(|| Duration::from_millis(now.wall.0.abs_diff(self.timestamp.0)));
        since_complete.into_iter().chain(batch_age).min().unwrap_or(now.instant.saturating_since(self.began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    fn seconds(lag: &CopyLag, high_watermark: i64, now: u64) -> u64 {
        lag.total(Offset(high_watermark), Now { instant: at(now), wall: Timestamp(now as i64 * 1_000) }).as_secs()
    }

    #[test]
    fn a_backlog_is_as_old_as_its_records() {
        let mut lag = CopyLag::new(at(1_000));
        assert_eq!(seconds(&lag, 0, 1_003), 3);
        lag.on_answer(false, at(1_004));
        for (timestamp, expected) in [(100_000, 904), (900_000, 104), (-1, 4), (i64::MAX, 4)] {
            lag.on_appended(Timestamp(timestamp), Offset(5), Offset(5), at(1_004));
            assert_eq!(seconds(&lag, 5, 1_004), expected, "{timestamp}");
        }
    }

    #[test]
    fn an_idle_source_is_no_lag_and_a_silent_one_is() {
        let mut lag = CopyLag::new(at(0));
        lag.on_answer(true, at(1));
        lag.on_unchanged(at(500));
        assert_eq!([501, 530].map(|now| seconds(&lag, 0, now)), [0, 30]);
        // New records with old timestamps were not there before.
        lag.on_answer(false, at(531));
        lag.on_appended(Timestamp(1), Offset(5), Offset(5), at(531));
        assert_eq!(seconds(&lag, 5, 531), 31);
    }

    #[test]
    fn records_lag_until_the_followers_have_them() {
        let mut lag = CopyLag::new(at(0));
        lag.on_appended(Timestamp(1), Offset(5), Offset(0), at(1));
        lag.on_appended(Timestamp(1), Offset(9), Offset(0), at(8));
        lag.on_answer(true, at(8));
        assert_eq!([0, 9].map(|high_watermark| seconds(&lag, high_watermark, 8)), [7, 0]);
    }
}
