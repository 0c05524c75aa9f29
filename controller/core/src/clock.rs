//! The time by which the controller removes what has expired, which a short jump of its wall clock must not bring forward.

use odradek_common::time::{Now, Timestamp};

/// Returns the wall clock time, without any forward jump that the clock has made since the reading `earlier`.
pub(crate) fn without_jump_since(earlier: Now, now: Now) -> Timestamp {
    let passed = i64::try_from(now.instant.saturating_since(earlier.instant).as_millis()).unwrap_or(i64::MAX);
    Timestamp(now.wall.0.min(earlier.wall.0.saturating_add(passed)))
}
