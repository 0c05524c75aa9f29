//! Decisions that the leader of a mirrored partition makes about the source cluster, whose responses it does not trust.
//! *The copy* is the local log.
//!
//! - [`compare`]: whether the source's log continues the copy (KIP-320).
//! - [`usable_batches`]: which of the fetched batches may be appended.
//! - [`DeletionWatch`]: whether the source's cleaner may have removed a tombstone or a transaction marker that the copy
//!   needs.
//! - [`MirrorLag`]: how far the copy lags behind, in time.
//! - [`response_bytes_max`] and [`throttle_share`]: how much a broker fetches.

mod batches;
mod deletions;
mod lag;

use odradek_common::{LeaderEpoch, Offset};

pub use self::batches::{BatchFault, BatchLimits, UsableBatches, is_same_conversion, is_same_original, usable_batches};
pub use self::deletions::{DeletionWatch, first_compacted, lacks_marker};
pub use self::lag::MirrorLag;
use crate::partition::EpochEnd;

/// The budget that a broker divides among the fetch responses of all its low-latency mirror sources.
const RESPONSES_BYTES: u64 = 8 << 20;
/// The limit for one fetch response, unless the fetch window is larger. It leaves room for the partition headers in a
/// buffer of 4 MiB.
const RESPONSE_BYTES_MAX: u64 = 4_000_000;

/// What the partition's leader in the source cluster has reported about its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceLog {
    pub leader_epoch: LeaderEpoch,
    pub start: Offset,
    /// `None` if the leader did not report it, as while a newly elected one withholds it (KIP-207).
    pub high_watermark: Option<Offset>,
    /// The source's largest leader epoch that is not above the local log's last one, with its end offset. `None` if it
    /// knows no such epoch.
    pub epoch_end: Option<EpochEnd>,
    /// True if the topic ID proves that the source topic has not been deleted and recreated.
    pub is_identified: bool,
}

/// How the source cluster's log relates to the local, mirrored copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SourceVerdict {
    Continues,
    /// The two logs diverge at the end of this epoch, or earlier.
    Diverges(EpochEnd),
    /// The source has none of the local log's records from this offset on.
    Lacks(Offset),
    /// The source's log starts at this offset, which is after the local log end offset.
    StartsAt(Offset),
    /// The source leader's epoch is older than the last local record. It may be a deposed leader, so its response
    /// proves nothing.
    Outdated,
    /// The comparison needs the source's high watermark, which is not known yet.
    Undecided,
}

/// Compares the source's log with the local one. `copy` holds the leader epoch of the last local record (-1 if there is
/// none) and the local log end offset.
pub fn compare(copy: EpochEnd, source: SourceLog) -> SourceVerdict {
    if source.leader_epoch != LeaderEpoch::NONE && source.leader_epoch < copy.epoch {
        // A recreated topic restarts at epoch 0. Waiting would let its epochs catch up, and mix the records of two
        // topics.
        return if source.is_identified { SourceVerdict::Outdated } else { SourceVerdict::Lacks(Offset::ZERO) };
    }
    match (source.epoch_end.filter(|_| copy.epoch != LeaderEpoch::NONE), source.high_watermark) {
        (Some(end), _) if end.epoch < copy.epoch || end.end < copy.end => SourceVerdict::Diverges(end),
        _ if source.start > copy.end => SourceVerdict::StartsAt(source.start),
        (None, Some(end)) if end < copy.end => SourceVerdict::Lacks(end),
        (None, None) if source.start < copy.end => SourceVerdict::Undecided,
        _ => SourceVerdict::Continues,
    }
}

/// Returns the size limit of one fetch response for a broker with this many mirror fetchers. A source exceeds the limit
/// if a single batch is larger.
pub fn response_bytes_max(fetchers: usize, bytes_per_second: Option<u64>) -> u32 {
    let all = bytes_per_second.map_or(RESPONSES_BYTES, |rate| rate.min(RESPONSES_BYTES));
    (all / fetchers.max(1) as u64).clamp(1, RESPONSE_BYTES_MAX) as u32
}

/// Returns the share of a mirror's throttle for a broker that leads `led` of the mirror's `all` partitions.
pub fn throttle_share(bytes_per_second: u64, led: usize, all: usize) -> u64 {
    let share = u128::from(bytes_per_second) * led as u128 / all.max(1) as u128;
    u64::try_from(share).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::SourceVerdict::*;
    use super::*;

    fn end(epoch: i32, end: i64) -> EpochEnd {
        EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) }
    }

    fn source(start: i64, high_watermark: Option<i64>, epoch_end: Option<EpochEnd>) -> SourceLog {
        let high_watermark = high_watermark.map(Offset);
        SourceLog { leader_epoch: LeaderEpoch(5), start: Offset(start), high_watermark, epoch_end, is_identified: true }
    }

    #[test]
    fn epochs_decide_where_the_copy_has_them() {
        let check = |source, expected| assert_eq!(compare(end(3, 20), source), expected, "{source:?}");
        check(source(0, Some(50), Some(end(3, 20))), Continues);
        // A new leader's high watermark lags.
        check(source(0, Some(15), Some(end(3, 20))), Continues);
        check(source(0, None, Some(end(3, 20))), Continues);
        check(source(0, Some(50), Some(end(3, 19))), Diverges(end(3, 19)));
        check(source(0, Some(50), Some(end(2, 30))), Diverges(end(2, 30)));
        check(source(20, Some(50), Some(end(3, 20))), Continues);
        check(source(21, Some(50), Some(end(3, 21))), StartsAt(Offset(21)));
        // A gap must not hide another history.
        check(source(21, Some(50), Some(end(2, 30))), Diverges(end(2, 30)));
    }

    #[test]
    fn offsets_decide_without_epochs() {
        let check = |copy, source, expected| assert_eq!(compare(copy, source), expected, "{source:?}");
        check(end(-1, 0), source(0, None, None), Continues);
        check(end(-1, 0), source(7, None, None), StartsAt(Offset(7)));
        check(end(-1, 20), source(0, None, None), Undecided);
        check(end(-1, 20), source(0, Some(20), Some(end(0, 0))), Continues);
        check(end(3, 20), source(0, Some(19), None), Lacks(Offset(19)));
    }

    #[test]
    fn an_older_leader_proves_nothing_about_an_identified_topic() {
        let older = source(0, Some(10), None);
        assert_eq!(compare(end(6, 20), older), Outdated);
        assert_eq!(compare(end(6, 20), SourceLog { is_identified: false, ..older }), Lacks(Offset::ZERO));
    }

    #[test]
    fn fetchers_share_the_memory_and_brokers_the_throttle() {
        assert_eq!(
            [0, 1, 8, 128].map(|count| response_bytes_max(count, None)),
            [4_000_000, 4_000_000, 1 << 20, 1 << 16]
        );
        assert_eq!([1, 3_000].map(|rate| response_bytes_max(3, Some(rate))), [1, 1_000]);
        assert_eq!([0, 1, 3].map(|led| throttle_share(900, led, 3)), [1, 300, 900]);
        assert_eq!(throttle_share(u64::MAX, 2, 2), u64::MAX);
    }
}
