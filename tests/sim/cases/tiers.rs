//! Tiered storage. `tests/sim/src/scripts/tiers.rs` describes the stories and their rules.

use crate::play;

#[test]
fn a_replaced_leader_commits_no_upload() {
    play("late-upload");
}

#[test]
fn an_outage_of_the_store_loses_nothing_and_stops_no_producer() {
    play("store-outage");
}

#[test]
fn a_new_leader_keeps_the_start_of_a_tiered_log() {
    play("tiered-failover");
}

#[test]
fn aborted_records_in_the_store_stay_hidden() {
    play("tiered-aborts");
}

#[test]
fn a_new_disk_copies_only_what_the_store_lacks() {
    play("tiered-new-disk");
}

#[test]
fn a_leader_that_lacks_tiered_records_goes_on_behind_them() {
    play("tiered-unclean");
}

#[test]
fn retention_removes_tiered_records_and_their_objects() {
    play("tiered-retention");
}

#[test]
fn a_deleted_topic_keeps_its_objects_until_it_is_purged() {
    play("tiered-deletion");
}

#[test]
fn a_lost_object_is_a_retriable_error() {
    play("lost-object");
}

#[test]
fn the_store_of_another_cluster_is_left_alone() {
    play("foreign-bucket");
}

#[test]
fn a_claim_that_has_lost_is_deleted_even_after_a_crash() {
    play("abandoned-claim");
}

#[test]
fn a_restore_from_the_store_equals_its_preview() {
    play("bucket-restore");
}

#[test]
fn paused_uploads_go_on_behind_deleted_records() {
    play("tiered-pause");
}

#[test]
fn the_gaps_of_a_log_that_was_compacted_are_passed_in_the_store() {
    play("tiered-gaps");
}

#[test]
fn a_download_outlives_its_fetch() {
    play("distant-store");
}

#[test]
fn a_moved_log_knows_the_producers_of_its_tiered_records() {
    play("tiered-move");
}

#[test]
fn a_replica_is_rebuilt_without_the_store() {
    play("rebuild-in-outage");
}

#[test]
fn uncommitted_records_after_the_head_are_no_loss() {
    play("tail-in-outage");
}

#[test]
fn lost_records_are_kept_although_the_store_has_their_offsets() {
    play("tiered-last-copy");
}
