//! The reasons for which a plan may erase committed records. Each carries its evidence, and releases only the offsets that the
//! evidence covers, so a plan cannot justify a deletion with a label alone.

use std::ops::Range;

use odradek_common::Offset;

use super::{LocalLog, StoreEvidence, Upstream};

const ALL_OFFSETS: Range<Offset> = Offset(i64::MIN)..Offset(i64::MAX);

/// Why the records before an offset are no longer needed on this disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartEvidence {
    /// The log starts here at the leader, at an in-sync replica, at a mirror's source or in the partition's head, because of
    /// retention or DeleteRecords.
    Deleted(Offset),
    /// The partition's head covers the records before `head_end`, and the object store has just shown those before `stored_end`.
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
    /// The records were never committed, so no committed one may be erased.
    Uncommitted,
    Start(StartEvidence),
    /// The log starts again after uploaded records. `elected_end` is the end of the log that an unclean election has continued.
    Uploaded {
        store: StoreEvidence,
        elected_end: Option<Offset>,
    },
    /// A mirror discards the records from `from` on, which its source has lost, and copies the earlier ones again.
    MirrorCut {
        upstream: Upstream,
        from: Offset,
    },
    /// The log is a copy between two disks, and its original decides what is kept.
    Duplicate(Upstream),
    /// The log is copied again. `copy_end` is the offset that an earlier copy was to reach.
    FullResync {
        copy_end: Option<Offset>,
    },
}

impl DeletionReason {
    /// The offsets of `local` that may be erased although they are committed.
    pub fn released(self, local: &LocalLog<'_>) -> Vec<Range<Offset>> {
        let all_if = |is_proven: bool| Vec::from_iter(is_proven.then_some(ALL_OFFSETS));
        match self {
            Self::Uncommitted => Vec::new(),
            Self::Start(evidence) => vec![ALL_OFFSETS.start..evidence.start()],
            Self::Uploaded { store, elected_end } => {
                let uploaded_end = store.restart.max(store.head.end);
                let stored_end = store.unstored.map_or(uploaded_end, |unstored| unstored.min(uploaded_end));
                // A leader that has refused the fetch has the later records, and so has an elected log as far as it reached.
                let leader_end = if store.is_refused { Some(ALL_OFFSETS.end) } else { elected_end };
                vec![ALL_OFFSETS.start..stored_end, uploaded_end..leader_end.unwrap_or(uploaded_end)]
            }
            // A follower repeats the cut of its leader, which has needed an operator's permission.
            Self::MirrorCut { upstream, from } => all_if(local.mirror.is_some_and(|mirrored| {
                upstream != Upstream::Source
                    || mirrored.discardable_from().is_some_and(|first| first <= from.max(Offset::ZERO))
            })),
            Self::Duplicate(upstream) => all_if(upstream == Upstream::Original),
            Self::FullResync { copy_end } => all_if(!local.is_electable && Some(local.end) < copy_end),
        }
    }
}
