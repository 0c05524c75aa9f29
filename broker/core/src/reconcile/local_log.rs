//! The facts about a replica's log from which its truncations are decided.

use odradek_common::remote::RemoteHead;
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};

use crate::partition::mirrored::MirroredLog;
use crate::partition::{EpochEnd, follower};
use crate::tiering;

/// A leader epoch and the offset of its first record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    pub start: Offset,
}

/// One replica's log. Invariant: `start <= high_watermark <= end`.
#[derive(Clone, Debug)]
pub struct LocalLog<'a> {
    pub id: TopicIdPartition,
    pub start: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    /// This replica acknowledged the records before this offset with `acks=1`, and then stopped cleanly or handed its leadership over.
    /// No fault explains their loss, so they are treated like committed ones.
    pub acknowledged_end: Offset,
    /// Ascending. The last one may have no record yet.
    pub epochs: Vec<EpochStart>,
    /// Whether a cleaner may have removed records, here or in a log that this one was copied from.
    pub is_compacted: bool,
    /// The end of the last cleaning.
    pub cleaned_to: Option<Offset>,
    /// The files of the offsets from `start` to this one are missing.
    pub missing_to: Option<Offset>,
    /// Set while the log is a partial copy: it has not reached this offset, its leader's high watermark when the copy began.
    pub unreached_copy_end: Option<Offset>,
    /// The replica is in the ISR or the ELR.
    pub is_electable: bool,
    /// Set if the topic is mirrored, or has been.
    pub mirror: Option<MirroredLog<'a>>,
}

impl LocalLog<'_> {
    /// The epoch of the last record; -1 in an empty log.
    pub fn last_epoch(&self) -> LeaderEpoch {
        let last = if self.end > self.start { self.epoch_at(self.end.plus(-1)) } else { None };
        last.unwrap_or(LeaderEpoch::NONE)
    }

    /// The largest epoch that is not above `requested`, and its end. `None`: the log does not reach that epoch.
    pub fn epoch_end(&self, requested: LeaderEpoch) -> Option<EpochEnd> {
        if requested == LeaderEpoch::NONE {
            return None;
        }
        let (earlier, later) = self.epochs.split_at(self.epochs.partition_point(|entry| entry.epoch <= requested));
        let floor = earlier.last().map(|entry| entry.epoch);
        match later.first() {
            Some(next) => Some(EpochEnd { epoch: floor.unwrap_or(requested), end: next.start }),
            None => (floor == Some(requested)).then_some(EpochEnd { epoch: requested, end: self.end }),
        }
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.iter().rfind(|entry| entry.start <= offset).map(|entry| entry.epoch)
    }

    /// The end of the records that this log shares with a history that diverges from it at `other`.
    pub(super) fn common_end(&self, other: EpochEnd) -> Offset {
        follower::truncation(other, self.epoch_end(other.epoch), self.end)
    }

    /// The first offset of the last record's epoch.
    pub(super) fn last_epoch_start(&self) -> Option<Offset> {
        let last_epoch = self.last_epoch();
        Some(self.epochs.iter().rfind(|entry| entry.epoch == last_epoch)?.start.max(self.start))
    }

    /// Whether a cleaner may have dropped earlier values because of the records from this offset on.
    pub(super) fn may_have_cleaned_from(&self, offset: Offset) -> bool {
        self.is_compacted && Some(offset) < self.cleaned_to.max(Some(self.high_watermark))
    }

    pub(super) fn continues(&self, head: &RemoteHead) -> bool {
        tiering::continues(head, self.start..self.end, |offset| self.epoch_at(offset))
    }
}
