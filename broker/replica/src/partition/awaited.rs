//! Whether a consumer waits for a follower's high watermark (KIP-392).
//!
//! A leader sends its high watermark with the next records, or when a poll ends. For an awaited partition the follower names the
//! high watermark that it knows in its fetches (KIP-1166), and the leader responds as soon as it has a higher one. That costs a
//! round trip for each append, so other partitions name none.
//!
//! A partition becomes awaited when a consumer's read finds too little. It stays so while a consumer waits, and for [`LINGER`]
//! after that. The end is noticed at the next response for the partition, so a quiet partition needs no timer.

use std::sync::atomic::AtomicU64;

use super::*;

/// Covers the time between two fetches of a consumer. One that takes longer has the fetcher's open poll ended when it returns.
const LINGER: Duration = Duration::from_secs(5);

/// The last time at which a consumer was seen waiting, in nanoseconds; 0: the partition is not awaited. It changes under the
/// partition's lock. Fetchers read it under their own lock, so that their session always has the latest state.
#[derive(Debug, Default)]
pub(super) struct AwaitedAt(AtomicU64);

impl AwaitedAt {
    /// A consumer waits. Returns whether the partition was not awaited before.
    pub fn note(&self, now: Instant) -> bool {
        self.0.swap(now.0.max(1), Ordering::AcqRel) == 0
    }

    /// Ends the state if no consumer has waited lately.
    pub fn review(&self, now: Instant, has_waiting_client: impl FnOnce() -> bool) {
        let at = self.0.load(Ordering::Acquire);
        if at == 0 {
            return;
        }
        if has_waiting_client() {
            self.note(now);
        } else if now.saturating_since(Instant(at)) > LINGER {
            self.0.store(0, Ordering::Release);
        }
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire) != 0
    }
}

impl Partition {
    /// Whether this follower needs the leader's high watermark at once.
    pub fn is_awaited(&self) -> bool {
        self.awaited_at.is_set()
    }

    /// Notes a read that makes a consumer wait at a follower. Returns whether the fetcher must tell the leader now. Without
    /// records above the high watermark it need not: the next records end its poll anyway.
    pub(super) fn note_waiting(&self, inner: &PartitionState, params: &FetchParams, read: usize, now: Instant) -> bool {
        let (Role::Follower(_), Reader::Client(_), Some(log)) = (&inner.role, params.reader, &inner.log) else {
            return false;
        };
        let waits = (read as u64) < params.bytes_min.max(1);
        waits && self.awaited_at.note(now) && log.high_watermark() < log.log_end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_awaited_while_a_consumer_waits_and_a_little_longer() {
        let at = |seconds| Instant(0) + Duration::from_secs(seconds);
        let awaited = AwaitedAt::default();
        assert_eq!([awaited.note(at(0)), awaited.note(at(1))], [true, false]);
        let reviewed = [(6, false), (60, true), (65, false), (66, false)].map(|(seconds, waits)| {
            awaited.review(at(seconds), || waits);
            awaited.is_set()
        });
        assert_eq!(reviewed, [true, true, true, false]);
        assert!(awaited.note(at(67)));
    }
}
