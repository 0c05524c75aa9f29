//! Replicas that stay equal, and repair each other. The stories are in `src/scripts/{returns,repairs,healthy}.rs`.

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
fn a_deletion_that_an_election_interrupts_reaches_all_replicas() {
    play("interrupted-deletion");
}

#[test]
fn a_returning_replica_keeps_the_last_copy_of_lost_records() {
    play("lost-records-erased");
}

#[test]
fn records_that_a_remount_loses_are_in_the_ledger() {
    play("remount");
}

#[test]
fn damage_is_not_served_and_a_whole_replica_leads() {
    play("unchecked-bytes-served");
    play("marked-leader-stays");
}

#[test]
fn a_repair_takes_only_intact_batches_of_in_sync_replicas() {
    play("stale-replica-repairs");
    play("damaged-source-copied");
    play("marked-peer-denies");
}

#[test]
fn records_are_given_up_only_when_all_replicas_lack_them_and_the_ledger_says_so() {
    play("silence-is-denial");
    play("skipped-before-ledger");
}

#[test]
fn a_compacted_log_is_copied_again_only_from_a_whole_leader_and_without_stopping_producers() {
    play("copy-from-unchecked-leader");
    play("repair-leaves-small-isr");
    play("compacted-log-spliced");
}

#[test]
fn a_repair_undoes_no_deletion() {
    play("repair-undoes-deletion");
    play("repair-of-changed-log");
}

#[test]
fn neither_a_move_nor_a_power_failure_makes_damage_worse() {
    play("move-ends-despite-damage");
    play("move-to-unknown-damage");
    play("repair-not-synced");
}

#[test]
fn repairs_respect_the_daily_limit_and_the_free_space() {
    play("repairs-unlimited");
    play("repair-without-room");
}

#[test]
fn a_compacted_segment_that_has_lost_its_end_is_repaired() {
    play("cut-compacted-segment");
}

#[test]
fn a_move_of_a_log_without_tombstones_survives_a_rolling_restart() {
    play("move-during-roll");
}

#[test]
#[ignore = "long: a long simulated time"]
fn copies_of_compacted_logs_fit_on_a_disk_with_room_for_the_largest() {
    play("tight-disk");
    play("superseded-copy");
}

#[test]
fn segments_that_local_retention_has_removed_are_no_damage_after_a_crash() {
    play("evicted-before-kill");
}

#[test]
fn the_tail_of_crash_recovery_is_erased_once_the_replica_is_complete() {
    play("refetched-tail");
}
