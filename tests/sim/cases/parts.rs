//! Parts of the simulation itself: its randomness, its clients' codec, the check of linearizability, and its reports.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use odradek_sim::client::{assigned, assignment};
use odradek_sim::entropy::on_seeded_thread;
use odradek_sim::oracle::linear::{TopicCall, TopicOperation, TopicOutcome, Verdict, check};
use odradek_sim::report::{Report, hash_lines};

#[test]
fn a_seed_decides_hashes_and_random_numbers() {
    let draw = |seed| {
        on_seeded_thread(seed, || {
            let map: HashMap<u32, u32> = (0..100).map(|n| (n, n)).collect();
            (RandomState::new().hash_one(7), map.into_keys().collect::<Vec<_>>(), std::time::SystemTime::now())
        })
    };
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1), draw(2));
}

#[test]
fn an_assignment_is_read_as_it_was_written() {
    assert_eq!(assigned(assignment("topic", &[2, 0]), "topic"), [2, 0]);
    assert_eq!(assigned(bytes::Bytes::new(), "topic"), [0; 0]);
}

fn call(op: TopicOperation, outcome: TopicOutcome, invoked: u64, answered: u64) -> TopicCall {
    TopicCall { op, outcome, invoked, answered }
}

fn verdict(calls: &[TopicCall], expected: Verdict) {
    assert_eq!(check(calls), expected, "{calls:?}");
}

#[test]
fn orders_are_found_and_missed() {
    use TopicOutcome::{Done, Exists, Missing, NotMore, Unknown};
    let create = call(TopicOperation::Create(1), Done, 0, 10);
    verdict(&[create, call(TopicOperation::Create(1), Exists, 20, 30)], Verdict::Linearizable);
    // Created twice, never deleted.
    verdict(&[create, call(TopicOperation::Create(1), Done, 20, 30)], Verdict::NotLinearizable);
    // Deleted in between, by a call that may or may not have happened.
    verdict(
        &[create, call(TopicOperation::Delete, Unknown, 5, 6), call(TopicOperation::Create(1), Done, 20, 30)],
        Verdict::Linearizable,
    );
    // The deletion is answered before the creation begins.
    verdict(
        &[call(TopicOperation::Delete, Done, 0, 5), call(TopicOperation::Create(1), Done, 10, 20)],
        Verdict::NotLinearizable,
    );
    // Both at the same time: the creation comes first, although it was invoked later.
    verdict(
        &[call(TopicOperation::Delete, Done, 0, 15), call(TopicOperation::Create(1), Done, 10, 20)],
        Verdict::Linearizable,
    );
    let sets = [call(TopicOperation::Set(1), Done, 20, 40), call(TopicOperation::Set(2), Done, 30, 50)];
    let found = |value| call(TopicOperation::Find(Some((3, Some(value)))), Done, 90, 91);
    let grown = [create, call(TopicOperation::Grow(3), Done, 11, 12), call(TopicOperation::Grow(2), NotMore, 60, 61)];
    verdict(&[&grown[..], &sets, &[found(1)]].concat(), Verdict::Linearizable);
    verdict(&[&grown[..], &sets, &[found(2)]].concat(), Verdict::Linearizable);
    verdict(&[&grown[..], &sets, &[found(3)]].concat(), Verdict::NotLinearizable);
    verdict(&[create, call(TopicOperation::Set(1), Missing, 20, 30)], Verdict::NotLinearizable);
    verdict(&[create, call(TopicOperation::Find(None), Done, 20, 30)], Verdict::NotLinearizable);
}

#[test]
fn figures_of_two_runs_are_summed() {
    let run = |faults: &[(&str, u64)]| Report {
        acknowledged: 10,
        faults: faults.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect(),
        ..Report::default()
    };
    let mut sum = run(&[("kill", 2)]);
    sum.add(&run(&[("kill", 1), ("part", 4)]));
    assert_eq!(sum, Report { acknowledged: 20, ..run(&[("kill", 3), ("part", 4)]) });
}

#[test]
fn the_hash_is_the_published_one() {
    // The published hash of the empty input.
    assert_eq!(hash_lines([]), 0xcbf2_9ce4_8422_2325);
    assert_ne!(hash_lines(["a".to_owned()].iter()), hash_lines(["b".to_owned()].iter()));
}
