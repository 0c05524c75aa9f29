//! Replicas that stay equal. The stories are in `src/scripts/returns.rs`.

use crate::play;

#[test]
fn a_long_absence_brings_back_no_deleted_key_and_no_aborted_record() {
    play("forgotten-deletions-ignored");
    play("missed-abort");
}

#[test]
fn an_uncommitted_value_does_not_survive_compaction_at_the_next_leader() {
    play("compaction-hides-epochs");
}

#[test]
fn a_slow_copy_misses_no_tombstone() {
    play("cleaner-overtakes-copy");
}

#[test]
fn a_compacted_replica_gets_older_values_back_after_an_unclean_election() {
    play("compacted-log-cut-in-place");
}

#[test]
fn a_removed_oldest_segment_deletes_nothing_at_the_other_replicas() {
    play("first-file-is-start");
}

#[test]
fn a_returning_replica_keeps_the_last_copy_of_lost_records() {
    play("lost-records-erased");
}

#[test]
fn records_that_a_remount_loses_are_in_the_ledger() {
    play("remount");
}
