//! The reasons for which a plan may delete committed records. Each reason carries its evidence, and permits deleting
//! only the offsets that the evidence covers, so a plan cannot justify a deletion with a label alone.

use std::ops::Range;

use odradek_common::Offset;

use super::{LocalLog, StoreEvidence, Upstream};

const ALL_OFFSETS: Range<Offset> = Offset(i64::MIN)..Offset(i64::MAX);

/// Why the records before an offset are no longer needed on this disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartEvidence {
    /// Retention or DeleteRecords has moved the log start to this offset on the leader, on an in-sync replica, at a
    /// mirror's source or in the metadata.
    Deleted(Offset),
    /// The metadata lists the records before `head_end` as uploaded, and the object store was just verified to have
    /// those before `stored_end`.
    Uploaded { head_end: Offset, stored_end: Offset },
}

impl StartEvidence {
    pub(super) fn start(self) -> Offset {
        match self {
            Self::Deleted(start) => start,
            Self::Uploaded { head_end, stored_end } => head_end.min(stored_end),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeletionReason {
    /// The removed records are believed to be uncommitted. This permits deleting no committed record.
    Uncommitted,
    /// The records before an offset were deleted upstream, or are in the object store.
    Start(StartEvidence),
    /// The log restarts after the records in the object store. `elected_end` is the log end offset of the replica that
    /// won a later unclean election, if there was one.
    Uploaded { store: StoreEvidence, elected_end: Option<Offset> },
    /// A mirror discards the records from `from` on, which its source has lost, and copies the earlier ones again.
    MirrorTruncation { upstream: Upstream, from: Offset },
    /// The log is a future log, so the current log still has whatever must be kept.
    Duplicate(Upstream),
    /// The log is fetched again from the start. If it is itself an unfinished copy, `copy_end` is the offset that it
    /// was to reach, and only then may it be deleted.
    FullResync { copy_end: Option<Offset> },
}

impl DeletionReason {
    /// Returns the offsets of `local` that may be deleted even if they are committed.
    pub fn deletable_offsets(self, local: &LocalLog<'_>) -> Vec<Range<Offset>> {
        let all_if = |is_proven: bool| Vec::from_iter(is_proven.then_some(ALL_OFFSETS));
        match self {
            Self::Uncommitted => Vec::new(),
            Self::Start(evidence) => vec![ALL_OFFSETS.start..evidence.start()],
            Self::Uploaded { store, elected_end } => {
                let uploaded_end = store.restart.max(store.head.end);
                let stored_end = store.unstored.map_or(uploaded_end, |unstored| unstored.min(uploaded_end));
                // A leader that refused the fetch has the records after the uploaded ones. So has an uncleanly elected
                // leader, up to the end of its log at the election.
                let leader_end = if store.is_refused { Some(ALL_OFFSETS.end) } else { elected_end };
                vec![ALL_OFFSETS.start..stored_end, uploaded_end..leader_end.unwrap_or(uploaded_end)]
            }
            // A follower only repeats its leader's truncation, for which the leader needed an operator's permission.
            Self::MirrorTruncation { upstream, from } => all_if(local.mirror.is_some_and(|mirrored| {
                upstream != Upstream::Source
                    || mirrored.discardable_from().is_some_and(|first| first <= from.max(Offset::ZERO))
            })),
            Self::Duplicate(upstream) => all_if(upstream == Upstream::Original),
            Self::FullResync { copy_end } => all_if(!local.is_electable && Some(local.end) < copy_end),
        }
    }
}
