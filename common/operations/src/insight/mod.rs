//! Explains the state of a cluster: its health, the reasons for lag, and the time until a disk is full.
//!
//! The functions map facts to findings. They read no clock, socket or file, so every front end gives the same answer for the same
//! facts. A finding serialises as data, and also has a sentence and the next command to type.

pub mod disks;
pub mod evidence;
pub mod group_findings;
pub mod group_watch;
pub mod health;
pub mod integrity;
pub mod lag;
pub mod node_troubles;
pub mod queue;
pub mod quorum;
pub mod skew;

use std::time::Duration;

/// The present, and the reader's way to write a time.
#[derive(Clone, Copy)]
pub struct ReaderClock {
    /// Milliseconds since 1970 UTC.
    pub now_ms: i64,
    /// Writes its first argument, given the present as the second.
    pub format: fn(i64, i64) -> String,
}

impl ReaderClock {
    fn at(self, time_ms: i64) -> String {
        (self.format)(time_ms, self.now_ms)
    }

    /// ` since 02:07`, or nothing for an unknown time.
    fn since(self, time_ms: Option<i64>) -> String {
        time_ms.map(|time_ms| format!(" since {}", self.at(time_ms))).unwrap_or_default()
    }
}

/// Milliseconds as `14 min`. A negative number, which differing clocks cause, counts as 0.
pub fn span(milliseconds: i64) -> String {
    odradek_client::text::units::span(Duration::from_millis(milliseconds.max(0) as u64))
}

#[cfg(test)]
const CLOCK: ReaderClock =
    ReaderClock { now_ms: 100_000_000, format: |time, now| format!("{:+}s", (time - now) / 1000) };
