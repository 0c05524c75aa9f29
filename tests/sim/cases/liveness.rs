//! Full service within 30 seconds after a fault, without a restart. The stories are in `src/scripts/liveness.rs`, and
//! `src/oracle/liveness.rs` has the conditions; the oracle also ends all other runs.

use crate::{one, play};

#[test]
fn coordinators_continue_when_their_epochs_rise() {
    play("raised-epochs");
}

#[test]
fn members_that_left_during_an_outage_lose_their_partitions() {
    play("silent-member");
}

#[test]
fn a_member_gets_the_assignment_whose_response_it_has_lost() {
    one("silent-member", 7);
}

#[test]
fn new_partitions_get_a_reader_after_a_downgrade_of_the_protocol() {
    play("downgraded-group");
}

#[test]
fn members_survive_a_pause_of_their_coordinator() {
    play("woken-coordinator");
}

#[test]
fn a_transaction_is_completed_after_its_coordinator_had_no_room() {
    play("refused-completion");
}

#[test]
fn partitions_recover_from_a_stalled_disk() {
    play("stalled-disk");
}

#[test]
fn a_raised_throttle_takes_effect_at_once() {
    play("raised-throttle");
}

#[test]
fn a_replaced_coordinator_refuses_no_transaction_for_good() {
    play("paused-coordinator");
}

#[test]
fn an_old_duplicate_batch_is_recognised() {
    play("old-batches");
}

#[test]
fn a_partition_recovers_when_its_files_are_unlocked() {
    play("locked-log");
}

#[test]
fn brokers_leave_a_controller_without_a_quorum() {
    play("lonely-controller");
}

#[test]
fn a_full_leader_hands_over() {
    play("full-leader");
}

#[test]
fn a_decommission_survives_the_death_of_a_target() {
    play("dead-target");
}

#[test]
fn a_frozen_broker_is_replaced_within_a_second() {
    play("frozen-broker");
}

#[test]
fn a_broker_that_is_killed_with_the_active_controller_is_replaced_soon() {
    play("killed-machine");
}

#[test]
fn a_handover_that_cannot_end_delays_nothing_for_long() {
    play("stuck-handovers");
}

#[test]
fn one_sign_of_silence_fences_no_broker() {
    play("single-signs");
}

/// In this seed, a broker is 300 ms away.
#[test]
#[ignore = "long: a long simulated time"]
fn many_partitions_are_served_in_time_beside_a_far_broker() {
    one("admin", 15);
}

#[test]
fn each_node_reports_its_own_problems_until_they_end() {
    play("reported-problems");
}

#[test]
fn a_transaction_that_stays_prepared_is_reported() {
    play("stalled-transaction");
}

#[test]
fn a_broker_that_refuses_writes_by_its_clock_is_reported() {
    play("slow-clock");
}

#[test]
fn no_firewall_stalls_the_cluster() {
    play("firewalls");
}

#[test]
fn neither_a_cut_between_two_brokers_nor_a_slow_clock_stalls_the_cluster() {
    play("cut-link");
}

#[test]
fn no_node_that_half_works_stalls_the_cluster() {
    play("half-working-nodes");
}

#[test]
#[ignore = "long: other stories have each of these faults"]
fn no_failing_node_stalls_the_cluster() {
    play("failing-nodes");
}

#[test]
fn no_single_fault_stalls_the_cluster() {
    play("any-single-fault");
}
