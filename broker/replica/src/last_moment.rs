//! The time of the last event of a kind, which all threads note for each request.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use odradek_common::time::Instant;

/// Events this close to the noted one are not stored. Each store takes the cache line from the other threads.
const PRECISION: Duration = Duration::from_millis(10);

/// Nanoseconds of the world's clock; 0: no event yet.
#[derive(Debug, Default)]
pub struct LastMoment(AtomicU64);

impl LastMoment {
    pub fn note(&self, now: Instant) {
        if !self.is_within(PRECISION, now) {
            self.0.store(now.0, Relaxed);
        }
    }

    /// Whether the last event is less than `time` ago.
    pub fn is_within(&self, time: Duration, now: Instant) -> bool {
        let at = self.0.load(Relaxed);
        at != 0 && now.saturating_since(Instant(at)) < time
    }
}
