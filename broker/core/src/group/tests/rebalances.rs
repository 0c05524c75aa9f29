//! Tests of joining, rebalancing and leaving classic groups.

use super::*;

#[test]
fn members_that_join_within_the_delay_are_one_generation() {
    let mut bench = Bench::new(config());
    let (first, first_join) = bench.join_new();
    bench.pass(2_000);
    let (second, second_join) = bench.join_new();
    bench.pass(1_500);
    assert!(bench.answer(first_join).is_none(), "a member has come: the wait grows");
    bench.pass(3_000);
    let (error, leader) = joined(bench.answer(first_join));
    assert_eq!((error, leader.generation_id, leader.members.len()), (ErrorCode::None, 1, 2));
    assert_eq!((leader.leader.as_str(), leader.protocol_name.as_deref()), (first.as_str(), Some("range")));
    let (_, follower) = joined(bench.answer(second_join));
    assert_eq!((follower.members.len(), follower.member_id.as_str()), (0, second.as_str()));
    assert_eq!(bench.group().state(), ClassicState::CompletingRebalance);
    bench.assign(&[first, second], 1);
}

#[test]
fn the_first_wait_lasts_no_longer_than_a_rebalance_may() {
    let mut bench = Bench::new(config());
    let (_, first_join) = bench.join_new();
    // New members keep joining; the rebalance timeout of 20 s ends the wait.
    for _ in 0..9 {
        bench.pass(2_000);
        bench.join_new();
        assert!(bench.answer(first_join).is_none());
    }
    bench.pass(2_500);
    assert_eq!(joined(bench.answer(first_join)).1.members.len(), 10);
}

#[test]
fn a_group_waits_for_an_issued_member_id_until_its_session_expires() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(1);
    let pending = bench.join("", None);
    assert_eq!(joined(bench.answer(pending)).0, ErrorCode::MemberIdRequired);
    let again = bench.join(&ids[0], None);
    bench.pass(9_000);
    assert!(bench.answer(again).is_none());
    bench.pass(1_500);
    assert_eq!(joined(bench.answer(again)).1.generation_id, 2);
}

#[test]
fn generations_wrap() {
    let mut bench = Bench::new(config());
    let last = GroupMetadata { protocol_type: "consumer".into(), generation: i32::MAX, ..GroupMetadata::default() };
    let (key, value) = records::encode(&GroupRecord::Group("g".into(), Some(last))).expect("encoded");
    let mut builder = RecordBatchBuilder::new().base_offset(Offset(0)).leader_epoch(LeaderEpoch(0));
    builder.append(Timestamp(1_000_000), Some(&key), value.as_deref());
    bench.log.batches.push(builder.build().expect("small"));
    let mut bench = bench.failover();
    let ids = bench.stable(1);
    assert_eq!(bench.group().generation, i32::MIN);
    assert_eq!(bench.beat(&ids[0], i32::MIN), ErrorCode::None);
    assert_eq!(bench.beat(&ids[0], i32::MAX), ErrorCode::IllegalGeneration);
}

#[test]
fn a_new_member_makes_the_others_join_again() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(2);
    let (third, third_join) = bench.join_new();
    assert_eq!(bench.beat(&ids[0], 1), ErrorCode::RebalanceInProgress);
    let again: Vec<_> = ids.iter().map(|id| bench.join(id, None)).collect();
    assert_eq!(joined(bench.answer(third_join)).1.generation_id, 2, "all are here: no more waiting");
    assert_eq!(joined(bench.answer(again[0])).1.members.len(), 3);
    joined(bench.answer(again[1]));
    assert_eq!(bench.beat(&ids[0], 1), ErrorCode::IllegalGeneration);
    assert_eq!(bench.beat(&ids[0], 2), ErrorCode::None);
    bench.assign(&[ids, vec![third]].concat(), 2);
}

#[test]
fn members_that_do_not_join_again_are_removed() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(2);
    let (third, join) = bench.join_new();
    // The follower keeps its session and does not join; the leader is silent.
    for _ in 0..4 {
        bench.pass(4_900);
        assert_eq!(bench.beat(&ids[1], 1), ErrorCode::RebalanceInProgress);
    }
    bench.pass(5_000);
    let (error, response) = joined(bench.answer(join));
    assert_eq!((error, response.leader.as_str()), (ErrorCode::None, third.as_str()), "a new leader");
    assert_eq!(response.members.len(), 1);
    assert_eq!(bench.beat(&ids[1], 1), ErrorCode::UnknownMemberId);
}

#[test]
fn heartbeats_keep_a_session_alive() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(2);
    for _ in 0..5 {
        bench.pass(6_000);
        if bench.beat(&ids[1], 1) == ErrorCode::RebalanceInProgress {
            let join = bench.join(&ids[1], None);
            assert_eq!(joined(bench.answer(join)).1.members.len(), 1);
            assert_eq!(bench.beat(&ids[0], 1), ErrorCode::UnknownMemberId);
            return;
        }
    }
    panic!("the silent member is still there");
}

#[test]
fn a_member_that_never_requests_its_assignment_is_removed() {
    let mut bench = Bench::new(config());
    let (first, join) = bench.join_new();
    let (second, _) = bench.join_new();
    bench.pass_until(join);
    let leader = joined(bench.answer(join)).1.leader.to_string();
    let follower = if leader == first { second } else { first };
    let sync = bench.sync(&follower, 1, &[]);
    for _ in 0..3 {
        bench.pass(6_000);
        assert_eq!(bench.beat(&leader, 1), ErrorCode::None, "it lives, and does not assign");
    }
    bench.pass(3_000);
    assert_eq!(synced(bench.answer(sync)).0, ErrorCode::RebalanceInProgress);
    assert_eq!(bench.beat(&leader, 1), ErrorCode::UnknownMemberId);
}

#[test]
fn a_group_is_empty_after_its_last_member_has_left() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(2);
    assert_eq!(bench.leave(&[(&ids[0], None), ("stranger", None)]), [ErrorCode::None, ErrorCode::UnknownMemberId]);
    assert_eq!(bench.beat(&ids[1], 1), ErrorCode::RebalanceInProgress);
    assert_eq!(bench.leave(&[(&ids[1], None)]), [ErrorCode::None]);
    assert_eq!((bench.group().state(), bench.group().generation), (ClassicState::Empty, 2));
    assert_eq!(bench.failover().group().state(), ClassicState::Empty);
}

#[test]
fn refused_joins_state_the_right_error() {
    let mut bench = Bench::new(GroupConfig { size_max: 2, ..config() });
    let ids = bench.stable(2);
    let mut refused = |member: &str, change: &dyn Fn(&mut JoinGroupRequest)| {
        let mut request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            member_id: member.into(),
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol { name: "range".into(), ..Default::default() }],
            ..Default::default()
        };
        change(&mut request);
        let ticket = bench.send(GroupRequest::Join(GroupClient { api_version: 9, ..Default::default() }, request));
        joined(bench.answer(ticket)).0
    };
    assert_eq!(refused("", &|r| r.group_id = "".into()), ErrorCode::InvalidGroupId);
    assert_eq!(refused("", &|r| r.session_timeout_ms = 999), ErrorCode::InvalidSessionTimeout);
    assert_eq!(refused("", &|r| r.session_timeout_ms = 60_001), ErrorCode::InvalidSessionTimeout);
    assert_eq!(refused("x", &|r| r.group_id = "new".into()), ErrorCode::UnknownMemberId);
    assert_eq!(refused("", &|_| ()), ErrorCode::GroupMaxSizeReached);
    assert_eq!(refused(&ids[1], &|r| r.protocol_type = "connect".into()), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(refused(&ids[1], &|r| r.protocols[0].name = "other".into()), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(refused(&ids[1], &|r| r.group_instance_id = Some("i".into())), ErrorCode::UnknownMemberId);
    assert_eq!(
        refused("", &|r| {
            r.group_id = "none".into();
            r.protocols.clear()
        }),
        ErrorCode::InconsistentGroupProtocol
    );
    let sync = bench.sync(&ids[0], 9, &[]);
    assert_eq!(synced(bench.answer(sync)).0, ErrorCode::IllegalGeneration);
    let sync = bench.sync("x", 1, &[]);
    assert_eq!(synced(bench.answer(sync)).0, ErrorCode::UnknownMemberId);
}

#[test]
fn the_group_uses_the_protocol_that_most_members_prefer_among_those_that_all_support() {
    let mut bench = Bench::new(config());
    let offers: [&[(&str, &[&str])]; 3] = [
        &[("sticky", &[]), ("range", &[])],
        &[("range", &[]), ("roundrobin", &[]), ("sticky", &[])],
        &[("roundrobin", &[]), ("range", &[]), ("sticky", &[])],
    ];
    let joins: Vec<_> = offers.iter().map(|offers| bench.join_with("", None, offers, 3)).collect();
    bench.pass_until(joins[0]);
    let (_, response) = joined(bench.answer(joins[0]));
    assert_eq!(response.protocol_name.as_deref(), Some("range"));
}

#[test]
fn an_unused_member_id_expires_with_its_session_timeout() {
    let mut bench = Bench::new(config());
    let first = bench.join("", None);
    let id = joined(bench.answer(first)).1.member_id.to_string();
    assert!(id.starts_with("app-") && id.len() == "app-".len() + 36, "{id}");
    bench.pass(11_000);
    let late = bench.join(&id, None);
    assert_eq!(joined(bench.answer(late)).0, ErrorCode::UnknownMemberId);
}

/// KAFKA-21362.
#[test]
fn a_full_group_does_not_wait_for_a_member_that_it_has_refused() {
    for instance in [None, Some("last")] {
        let mut bench = Bench::new(config());
        let joins = [None, None, instance].map(|instance| bench.join_with("", instance, &[("range", &["t"])], 3));
        bench.pass_until(joins[0]);
        let ids = joins.map(|join| joined(bench.answer(join)).1.member_id.to_string());
        bench.assign(&ids, 1);

        let mut bench = Bench::over(GroupConfig { size_max: 2, ..config() }, bench.log.batches.clone(), bench.now);
        let first = bench.join(&ids[0], None);
        bench.join(&ids[1], None);
        assert!(bench.answer(first).is_none());
        // A static member that has restarted has no member ID.
        let last = bench.join(if instance.is_some() { "" } else { ids[2].as_str() }, instance);
        assert_eq!(joined(bench.answer(last)).0, ErrorCode::GroupMaxSizeReached);
        let (error, response) = joined(bench.answer(first));
        assert_eq!((error, response.members.len()), (ErrorCode::None, 2), "{instance:?}");
    }
}
