//! The decisions of a mirrored partition's leader about its source, whose answers it does not trust.
//!
//! - [`compare`]: whether the source's log continues the copy (KIP-320).
//! - [`usable_batches`]: which of the fetched batches may be stored.
//! - [`DeletionWatch`]: whether the source's cleaner may have removed a tombstone or a marker that the copy needs.
//! - [`CopyLag`]: how far the copy is behind, in time.
//! - [`response_bytes_max`] and [`throttle_share`]: how much a broker fetches.

mod batches;
mod deletions;
mod lag;

use odradek_common::{LeaderEpoch, Offset};

pub use self::batches::{BatchFault, BatchLimits, UsableBatches, is_same_conversion, usable_batches};
pub use self::deletions::{DeletionWatch, first_compacted, lacks_marker};
pub use self::lag::CopyLag;
use crate::partition::EpochEnd;

/// For the responses of all near sources to one broker.
const RESPONSES_BYTES: u64 = 8 << 20;
/// Leaves room for the partitions' headers in a buffer of 4 MiB.
const RESPONSE_BYTES_MAX: u64 = 4_000_000;

/// The answers of a partition's leader at the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceLog {
    pub leader_epoch: LeaderEpoch,
    pub start: Offset,
    /// `None`: a new leader does not tell it yet (KIP-207).
    pub high_watermark: Option<Offset>,
    /// Its largest epoch that is not above the copy's last one. `None`: it knows none.
    pub epoch_end: Option<EpochEnd>,
    /// The topic's id shows that it was not created again.
    pub is_identified: bool,
}

/// How a source's log relates to the copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SourceVerdict {
    Continues,
    /// The histories part at the end of this epoch, or earlier.
    Diverges(EpochEnd),
    /// The source has none of the copy's records from this offset on.
    Lacks(Offset),
    /// The source starts at this offset, after the copy's end.
    StartsAt(Offset),
    /// The leader's epoch is older than the copy's last record. A deposed leader answers so, and proves nothing.
    Outdated,
    /// Only the high watermark can decide, and it is not known.
    Undecided,
}

/// `copy` has the epoch of the copy's last record, -1 without one, and the copy's end.
pub fn compare(copy: EpochEnd, source: SourceLog) -> SourceVerdict {
    if source.leader_epoch != LeaderEpoch::NONE && source.leader_epoch < copy.epoch {
        // A topic that is created again starts at epoch 0. Waiting would let its epochs catch up, and mix two topics.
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

/// The limit of one response while a broker has this many fetchers at sources. A source exceeds it for one larger batch.
pub fn response_bytes_max(fetchers: usize, bytes_per_second: Option<u64>) -> u32 {
    let all = bytes_per_second.map_or(RESPONSES_BYTES, |rate| rate.min(RESPONSES_BYTES));
    (all / fetchers.max(1) as u64).clamp(1, RESPONSE_BYTES_MAX) as u32
}

/// The part of a mirror's throttle for a broker that leads `led` of its `all` partitions.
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
