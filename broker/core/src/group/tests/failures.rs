//! Tests of refused records and of new leaders.

use super::*;

#[test]
fn an_assignment_whose_record_is_refused_is_not_returned() {
    let mut bench = Bench::new(config());
    let (id, join) = bench.join_new();
    bench.pass(3_000);
    joined(bench.answer(join));
    bench.log.refuse = Some(ErrorCode::NotLeaderOrFollower);
    let sync = bench.sync(&id, 1, &[(&id, "all")]);
    assert_eq!(synced(bench.answer(sync)), (ErrorCode::NotCoordinator, String::new()));
    assert_eq!(bench.group().state(), ClassicState::PreparingRebalance);
    bench.log.refuse = None;
    let join = bench.join(&id, None);
    assert_eq!(joined(bench.answer(join)).1.generation_id, 2);
    bench.assign(&[id], 2);
}

#[test]
fn an_assignment_is_returned_once_it_is_committed() {
    let mut bench = Bench::new(config());
    let (id, join) = bench.join_new();
    bench.pass(3_000);
    joined(bench.answer(join));
    bench.holds = true;
    let sync = bench.sync(&id, 1, &[(&id, "all")]);
    assert!(bench.answer(sync).is_none());
    assert_eq!(bench.group().state(), ClassicState::CompletingRebalance);
    bench.holds = false;
    bench.take(Vec::new());
    assert_eq!(synced(bench.answer(sync)), (ErrorCode::None, "all".to_owned()));
}

#[test]
fn a_group_whose_first_record_is_refused_does_not_exist() {
    let mut bench = Bench::new(config());
    bench.log.refuse = Some(ErrorCode::NotEnoughReplicas);
    let join = bench.join_with("", None, &[("range", &["t"])], 3);
    assert_eq!(joined(bench.answer(join)).0, ErrorCode::CoordinatorNotAvailable);
    assert!(bench.runtime.shard().group("g").is_none());
}

#[test]
fn members_keep_their_sessions_under_a_new_leader() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(3);
    let mut other = bench.failover();
    other.pass(9_000);
    for id in &ids {
        assert_eq!(other.beat(id, 1), ErrorCode::None);
    }
    let sync = other.sync(&ids[2], 1, &[]);
    assert_eq!(synced(other.answer(sync)), (ErrorCode::None, ids[2].clone()));
    assert_eq!(other.group().leader.as_deref(), Some(ids[0].as_str()));
    other.pass(30_000);
    assert_eq!(other.group().state(), ClassicState::Empty, "silent members are gone after their sessions");
}

#[test]
fn a_group_that_is_too_large_after_a_load_rebalances() {
    let mut bench = Bench::new(config());
    bench.stable(3);
    let smaller = GroupConfig { size_max: 2, ..config() };
    let other = Bench::over(smaller, bench.log.batches.clone(), bench.now);
    assert_eq!(other.group().state(), ClassicState::PreparingRebalance);
}

/// KAFKA-21583.
#[test]
fn a_commit_that_exceeds_the_batch_size_gets_the_error_for_commits() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(1);
    bench.log.bytes_max = Some(10);
    assert_eq!(bench.commit(&ids[0], 1, 7), Err(ErrorCode::InvalidCommitOffsetSize));
    bench.log.refuse = Some(ErrorCode::NotEnoughReplicas);
    assert_eq!(bench.commit(&ids[0], 1, 7), Err(ErrorCode::CoordinatorNotAvailable));
}
