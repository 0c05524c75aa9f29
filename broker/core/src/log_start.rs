//! Relates a leader's log to the log start offset that is committed in the metadata
//! (`docs/decisions/0049-log-start.md`).
//!
//! DeleteRecords commits the new start first, and whichever replica leads applies it, so the deletion happens on all
//! replicas or on none. Retention moves the start first and commits it afterwards, so it needs no controller. Followers
//! take their start from the leader, which lets `reconcile` keep records that an unclean election has lost.

use odradek_common::{LeaderEpoch, Offset};
use odradek_metadata::CommittedStart;

/// Returns the offset at which a leader's log must start, given the first offset of each of its leader `epochs`.
///
/// ```text
/// offset            0 ....... 50 ....... 80
/// former leader                           |-- e1     committed the start 80 in epoch 1
/// current leader    |-- e1 ---|-- e2 -------         elected uncleanly at 50
/// ```
///
/// Nobody has asked to delete the records of epoch 2, so this log starts at 50.
pub fn start_in_log(
    committed: CommittedStart,
    epochs: impl IntoIterator<Item = (LeaderEpoch, Offset)>,
    log_end: Offset,
) -> Offset {
    let later = epochs.into_iter().find(|(epoch, _)| *epoch > committed.leader_epoch);
    committed.offset.min(later.map_or(log_end, |(_, start)| start))
}

/// Returns true if a leader whose log starts at `log_start` must commit `wanted`. A new leader epoch alone needs no
/// commit, or every election would write one for each partition.
pub fn must_commit(committed: Option<CommittedStart>, wanted: CommittedStart, log_start: Offset) -> bool {
    committed
        .is_none_or(|committed| wanted > committed && (wanted.offset != committed.offset || wanted.offset > log_start))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start((epoch, offset): (i32, i64)) -> CommittedStart {
        CommittedStart { leader_epoch: LeaderEpoch(epoch), offset: Offset(offset) }
    }

    #[test]
    fn a_committed_start_spares_the_records_of_later_epochs() {
        let epochs = [(LeaderEpoch(1), Offset(0)), (LeaderEpoch(3), Offset(50))];
        for (committed, expected) in
            [((1, 20), 20), ((1, 80), 50), ((2, 80), 50), ((3, 80), 80), ((4, 200), 100), ((0, 9), 0)]
        {
            assert_eq!(start_in_log(start(committed), epochs, Offset(100)), Offset(expected), "{committed:?}");
        }
    }

    #[test]
    fn a_start_is_committed_only_if_that_changes_something() {
        for (committed, wanted, log_start, expected) in [
            (None, (0, 0), 0, true),
            (Some((1, 5)), (1, 5), 5, false),
            (Some((1, 5)), (1, 9), 5, true),
            (Some((1, 5)), (2, 5), 5, false),
            // After an unclean election at offset 3, and then after a DeleteRecords for the same offset as before.
            (Some((1, 5)), (2, 3), 3, true),
            (Some((1, 5)), (2, 5), 3, true),
            // A mirror has discarded its log.
            (Some((1, 5)), (1, 0), 0, false),
        ] {
            let found = must_commit(committed.map(start), start(wanted), Offset(log_start));
            assert_eq!(found, expected, "{wanted:?} after {committed:?}");
        }
    }
}
