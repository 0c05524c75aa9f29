//! Three replicas of one partition, and the decisions of `odradek_broker_core::reconcile`. Each batch has one record, and a replica
//! outside the ISR fetches one batch in a step.
//!
//! Each scope combines elections with some of compaction, retention, lost files, tiering, a mirror's source and a recovery of the quorum.
//!
//! 1. Once all replicas are in sync, they give a reader the same result.
//! 2. Each committed record was deleted on request, is in a log or in the store, or is set aside.
//! 3. After the last fault, all replicas get in sync.
//!
//! With one of the [`Safeguards`] switched off, the search finds the failure which that one prevents.

mod fetching;
mod log;
mod world;

use odradek_models::{check, is_long, search};

use self::log::RecordKind::{Abort, Delete, Put, Transactional};
use self::world::{ReplicatedPartition, Safeguards, Scope};

const STATES_MAX: usize = 1_000_000;
const ALL: Safeguards = Safeguards {
    heeds_forgotten: true,
    keeps_first_batches: true,
    notes_holes: true,
    awaits_copies: true,
    copies_cut_logs: true,
    stores_start: true,
    keeps_lost: true,
};
const NOTHING: Scope = Scope {
    kinds: &[Put(0)],
    writes: 0,
    stops: 0,
    elections: 0,
    unclean_elections: 0,
    wipes: 0,
    cleanings: 0,
    followers_clean: false,
    expiries: 0,
    lost_files: 0,
    uploads: 0,
    forks: 0,
    source_losses: 0,
};

const TOMBSTONES: Scope = Scope { kinds: &[Put(0), Delete(0)], writes: 3, stops: 1, cleanings: 1, wipes: 1, ..NOTHING };
const ABORTS: Scope = Scope { kinds: &[Transactional, Abort], writes: 3, stops: 1, cleanings: 1, wipes: 1, ..NOTHING };
const NEW_REPLICA: Scope =
    Scope { kinds: &[Put(0), Put(1)], writes: 3, stops: 1, elections: 1, cleanings: 1, wipes: 1, ..NOTHING };
const LOST_FILE: Scope = Scope { writes: 3, stops: 1, elections: 1, expiries: 1, lost_files: 1, ..NOTHING };
const UNCLEAN_COMPACTED: Scope = Scope {
    kinds: &[Put(0), Delete(0)],
    writes: 3,
    stops: 1,
    unclean_elections: 1,
    cleanings: 1,
    followers_clean: true,
    ..NOTHING
};
const UNCLEAN_EXPIRED: Scope = Scope { writes: 3, stops: 1, unclean_elections: 1, expiries: 1, ..NOTHING };
const TIERED: Scope = Scope { writes: 3, stops: 1, unclean_elections: 1, uploads: 1, ..NOTHING };
const RECOVERED: Scope = Scope { writes: 3, stops: 1, forks: 1, ..NOTHING };
const MIRRORED: Scope = Scope { writes: 3, stops: 2, elections: 1, source_losses: 1, ..NOTHING };
const MIRRORED_COMPACTED: Scope = Scope {
    kinds: &[Put(0), Delete(0)],
    writes: 3,
    stops: 1,
    cleanings: 1,
    followers_clean: true,
    source_losses: 1,
    ..NOTHING
};

fn holds(name: &str, scope: Scope, safeguards: Safeguards) {
    assert!(check(name, ReplicatedPartition::new(scope, safeguards), STATES_MAX).is_complete);
    if is_long() {
        let larger = Scope { stops: scope.stops + 1, elections: scope.elections + 1, followers_clean: true, ..scope };
        check(name, ReplicatedPartition::new(larger, safeguards), STATES_MAX);
    }
}

/// `steps` are the beginnings of steps on the shortest way to the failure.
fn breaks(scope: Scope, safeguards: Safeguards, rule: &str, steps: &[&str]) {
    let broken = search(ReplicatedPartition::new(scope, safeguards), STATES_MAX).expect_err("a broken rule");
    println!("{broken}");
    assert!(broken.rule.starts_with(rule), "{broken}");
    for step in steps {
        assert!(broken.steps.iter().any(|taken| taken.starts_with(step)), "no {step} in {broken}");
    }
}

#[test]
fn replicas_agree_after_tombstones_and_markers_are_dropped() {
    holds("tombstones", TOMBSTONES, ALL);
    holds("aborts", ABORTS, ALL);
}

#[test]
fn a_follower_that_ignores_forgotten_deletions_revives_keys_and_aborted_records() {
    let safeguards = Safeguards { heeds_forgotten: false, ..ALL };
    breaks(TOMBSTONES, safeguards, "rule 1", &["Write(Delete", "Forget"]);
    breaks(ABORTS, safeguards, "rule 1", &["Write(Abort", "Forget"]);
}

#[test]
fn a_cleaner_that_overtakes_a_copy_revives_keys() {
    breaks(TOMBSTONES, Safeguards { awaits_copies: false, ..ALL }, "rule 1", &["Fetch", "Forget"]);
}

#[test]
#[ignore = "long: many states"]
fn no_uncommitted_record_survives_under_a_leader_that_was_copied_after_compaction() {
    holds("a new replica", NEW_REPLICA, ALL);
    // Each of the two is enough, so one side may be of an earlier release.
    holds("cleaned by an earlier release", NEW_REPLICA, Safeguards { keeps_first_batches: false, ..ALL });
    holds("followed by an earlier release", NEW_REPLICA, Safeguards { heeds_forgotten: false, ..ALL });
}

#[test]
fn one_does_if_compaction_hides_the_start_of_an_epoch() {
    let safeguards = Safeguards { keeps_first_batches: false, notes_holes: false, ..ALL };
    breaks(NEW_REPLICA, safeguards, "rule 1", &["WriteAndDie", "Wipe"]);
}

#[test]
fn a_replica_gets_its_lost_first_file_back() {
    holds("a lost file", LOST_FILE, ALL);
}

#[test]
fn a_log_that_starts_at_its_first_file_makes_the_others_delete_theirs() {
    breaks(LOST_FILE, Safeguards { stores_start: false, ..ALL }, "rule 2", &["LoseFile"]);
}

#[test]
fn replicas_agree_and_lost_records_are_kept_after_an_unclean_election() {
    holds("unclean and compacted", UNCLEAN_COMPACTED, ALL);
    holds("unclean and expired", UNCLEAN_EXPIRED, ALL);
}

#[test]
fn a_compacted_log_that_is_only_truncated_lacks_earlier_values() {
    breaks(UNCLEAN_COMPACTED, Safeguards { copies_cut_logs: false, ..ALL }, "rule 1", &["ElectUncleanly"]);
}

#[test]
fn a_follower_that_ignores_the_ledger_erases_the_last_copy() {
    breaks(UNCLEAN_EXPIRED, Safeguards { keeps_lost: false, ..ALL }, "rule 2", &["ElectUncleanly", "Expire"]);
}

#[test]
fn tiered_replicas_agree_with_the_store() {
    holds("tiered", TIERED, ALL);
}

#[test]
fn replicas_agree_after_an_epoch_was_given_out_twice() {
    holds("recovered", RECOVERED, ALL);
}

#[test]
fn mirrored_replicas_agree_with_a_source_that_has_lost_records() {
    holds("mirrored", MIRRORED, ALL);
    holds("mirrored and compacted", MIRRORED_COMPACTED, ALL);
}
