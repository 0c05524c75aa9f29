//! A quorum that changes, and one that is recovered. The stories are in `src/scripts/{membership,twins,leadership,recoveries}.rs`.

use crate::play;

#[test]
fn producers_do_not_notice_that_all_controllers_are_replaced() {
    play("new-controllers");
}

#[test]
fn addresses_follow_their_controllers() {
    play("moved-controllers");
}

#[test]
fn a_new_disk_elects_no_controller_that_lags() {
    play("forgetful-voter");
}

#[test]
fn a_new_disk_does_not_campaign_with_a_former_membership() {
    play("former-majority");
}

#[test]
fn a_removed_controller_does_not_count_at_the_address_of_a_voter() {
    play("taken-address");
}

#[test]
fn the_old_machine_of_a_moved_controller_does_not_vote() {
    play("twin-controllers");
}

#[test]
fn a_replaced_broker_does_not_lead_in_the_epoch_of_its_successor() {
    play("replaced-broker");
}

#[test]
fn a_controller_that_is_put_back_elects_no_controller_that_lags() {
    play("outdated-voter");
}

#[test]
fn an_unreachable_address_is_not_registered() {
    play("unreachable-address");
}

#[test]
fn metadata_changes_with_slow_syncs_on_two_of_three_controllers() {
    play("slow-majority");
}

#[test]
fn a_clean_stop_hands_the_leadership_over() {
    play("handover");
}

#[test]
fn an_interrupted_snapshot_transfer_leaves_no_file_and_resumes() {
    play("broken-transfer");
}

#[test]
fn a_recovery_takes_missing_metadata_from_running_brokers() {
    play("lost-majority");
}

#[test]
fn a_recovery_without_running_brokers_keeps_their_records() {
    play("lost-majority-cold");
}

#[test]
fn no_broker_follows_a_controller_that_was_put_back() {
    play("controller-put-back");
}
