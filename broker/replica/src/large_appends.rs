//! Large appends run on the disk pool, and so do appends that have to wait for one: a thread that serves others must
//! not block.
//!
//! Which batches are large depends on the disk. A write into the page cache takes microseconds while the kernel keeps
//! up with writing back. When the kernel falls behind, it blocks each writer for tens or hundreds of milliseconds. So
//! after an append that was blocked, all but small batches count as large, until no append has been blocked for a
//! while. On a disk that keeps up they are written in place, since the detour over another thread costs as much as the
//! write. They are also written in place while no client sends small batches, as no client would gain by the detour.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use odradek_common::time::Instant;
use thread_local::ThreadLocal;

use crate::last_moment::LastMoment;
use crate::partition::LARGE_BYTES;
use crate::requests::AppendEntry;

/// A batch of more bytes is large while the disk blocks writers.
const LARGE_BYTES_ON_SLOW_DISK: usize = 16 * 1024;
/// An append that takes this long was blocked by the disk. One that only waited for a processor takes less.
const BLOCKED: Duration = Duration::from_millis(10);
/// The disk counts as slow for this long after the last blocked append. The kernel writes back every 5 s.
const SLOW_FOR: Duration = Duration::from_secs(15);
/// Clients that send small batches send another one within this time.
const SMALL_BATCHES_LAST: Duration = Duration::from_secs(2);

/// The broker counts as busy for this long after the last append that a client or an acknowledgement waits for.
const BUSY_FOR: Duration = Duration::from_millis(100);

/// The appends that a client or an acknowledgement waits for.
#[derive(Debug, Default)]
pub struct RecentAppends {
    last: LastMoment,
    /// The nanoseconds that they have taken. Each thread writes only its own sum.
    work: ThreadLocal<CachePadded<AtomicU64>>,
}

impl RecentAppends {
    pub fn note(&self, now: Instant) {
        self.last.note(now);
    }

    pub fn is_busy(&self, now: Instant) -> bool {
        self.last.is_within(BUSY_FOR, now)
    }

    pub fn add_work(&self, time: Duration) {
        let sum = self.work.get_or_default();
        sum.store(sum.load(Ordering::Relaxed).wrapping_add(time.as_nanos() as u64), Ordering::Relaxed);
    }

    /// The time that all of them have taken.
    pub fn work(&self) -> Duration {
        self.work.iter().map(|sum| Duration::from_nanos(sum.load(Ordering::Relaxed))).sum()
    }
}

#[derive(Debug, Default)]
pub struct LargeAppends {
    /// Large appends under way. While there are none, small appends need not look at their partitions.
    count: AtomicUsize,
    /// The last blocked append.
    blocked: LastMoment,
    /// The last small batches.
    small: LastMoment,
}

/// A large append, counted until it is dropped.
#[derive(Debug)]
pub struct LargeAppend<'a>(&'a LargeAppends);

impl LargeAppends {
    /// The largest batch that is written in place now.
    pub fn in_place_max(&self, now: Instant) -> usize {
        let is_slow = self.blocked.is_within(SLOW_FOR, now) && self.small.is_within(SMALL_BATCHES_LAST, now);
        if is_slow { LARGE_BYTES_ON_SLOW_DISK } else { LARGE_BYTES }
    }

    /// Whether a batch is not written in place now. Small batches need no clock.
    pub fn is_large(&self, bytes: usize, now: impl FnOnce() -> Instant) -> bool {
        bytes > LARGE_BYTES_ON_SLOW_DISK && bytes > self.in_place_max(now())
    }

    /// An append has ended. `client_bytes` is the largest batch of a client's append; `None`: a follower's.
    pub fn note(&self, client_bytes: Option<usize>, began: Instant, now: Instant) {
        if client_bytes.is_some_and(|bytes| bytes <= LARGE_BYTES_ON_SLOW_DISK) {
            self.small.note(began);
        }
        if now.saturating_since(began) >= BLOCKED {
            self.blocked.note(now);
        }
    }

    pub fn are_under_way(&self) -> bool {
        self.count.load(Ordering::Acquire) > 0
    }

    /// `None`: appends with this largest batch are small.
    pub fn begin(&self, largest_bytes: usize, in_place_max: usize) -> Option<LargeAppend<'_>> {
        (largest_bytes > in_place_max).then(|| {
            self.count.fetch_add(1, Ordering::AcqRel);
            LargeAppend(self)
        })
    }
}

impl Drop for LargeAppend<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The bytes of the largest batch.
pub fn largest_bytes(entries: &[AppendEntry]) -> usize {
    entries.iter().map(|entry| entry.records.len()).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_blocked_append_only_small_ones_are_made_in_place_for_a_while() {
        let appends = LargeAppends::default();
        let at = |millis| Instant(0) + Duration::from_millis(millis);
        appends.note(Some(100), at(1), at(10));
        assert_eq!(appends.in_place_max(at(10)), LARGE_BYTES);
        appends.note(None, at(10), at(20));
        assert_eq!(appends.in_place_max(at(20)), LARGE_BYTES_ON_SLOW_DISK);
        assert_eq!(appends.in_place_max(at(2_001)), LARGE_BYTES, "nobody sends small ones any more");
        appends.note(Some(100), at(15_000), at(15_001));
        assert_eq!(appends.in_place_max(at(15_019)), LARGE_BYTES_ON_SLOW_DISK);
        assert_eq!(appends.in_place_max(at(15_020)), LARGE_BYTES);
    }
}
