//! Two clusters with a mirror. `tests/sim/src/scripts/mirrors.rs` describes the stories and their rules.

use crate::play;

#[test]
fn records_that_the_source_has_lost_stay_until_an_operator_discards_them() {
    play("diverged-source");
}

#[test]
fn a_mirror_that_was_overtaken_names_its_gap_and_goes_on() {
    play("overtaken-mirror");
}

#[test]
fn a_failover_aborts_transactions_and_a_reverse_undoes_what_followed_it() {
    play("failover-and-back");
}

/// In this seed, a leader's disk stalls during a reverse.
#[test]
#[ignore = "long: two clusters with all their clients"]
fn a_cut_stays_permitted_until_the_leader_has_made_it() {
    crate::one("mirror", 290_003);
}

/// In this seed, a follower learns of a reverse after its leader, and the source has compacted the start of its epoch.
#[test]
#[ignore = "long: a long simulated time"]
fn a_late_follower_of_a_compacted_topic_discards_what_its_leader_has_discarded() {
    crate::one("erring-mirror", 14);
}

/// The first seed of this scenario has no reversal.
#[test]
#[ignore = "long: a long simulated time"]
fn an_operator_who_fails_over_and_reverses_is_told_of_each_lost_commit() {
    let output = crate::one("erring-mirror", 2);
    assert!(output.contains("\"topic reversed\""), "{output}");
}
