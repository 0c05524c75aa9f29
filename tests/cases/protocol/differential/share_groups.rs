//! The membership of share groups (KIP-932): ShareGroupHeartbeat and ShareGroupDescribe, with what the other APIs say of such
//! groups.

use std::time::Duration;

use odradek_common::ErrorCode::{
    self, FencedMemberEpoch, GroupIdNotFound, InvalidRequest, NonEmptyGroup, None as Success, UnknownMemberId,
};
use odradek_tests::commits;
use odradek_tests::differential::Pair;
use odradek_tests::{ensure_eq, wait_for};
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, DescribeGroupsRequest,
    HeartbeatRequest, JoinGroupRequest, ListGroupsRequest, OffsetCommitRequest, OffsetDeleteRequest,
    OffsetFetchRequest, ShareGroupDescribeRequest, ShareGroupHeartbeatRequest, Str,
};

use super::{prepare, topic};

/// With one partition, both assignors have one possible result.
const TOPIC: &str = "share-members";
const GROUP: &str = "share-members";
const CLASSIC_GROUP: &str = "share-members-classic";

const VERSION: i16 = 1;
const TIMEOUT: Duration = Duration::from_secs(60);

pub fn compare(pair: &mut Pair) -> anyhow::Result<()> {
    prepare(pair, vec![topic(TOPIC, 1, 1)])?;
    pair.topic_ids(TOPIC)?;
    refusals(pair)?;
    members(pair)?;
    other_apis(pair)?;
    delete(pair, NonEmptyGroup)?;
    beat(pair, "the last member leaves", &heartbeat("a", -1), Success)?;
    describe(pair, "empty")?;
    other_apis(pair)?;
    delete(pair, Success)?;
    delete(pair, GroupIdNotFound)?;
    describe(pair, "deleted")
}

fn heartbeat(member: &str, member_epoch: i32) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest { group_id: GROUP.into(), member_id: member.into(), member_epoch, ..Default::default() }
}

fn subscribing(member: &str, epoch: i32, topics: &[&str]) -> ShareGroupHeartbeatRequest {
    let subscribed_topic_names = Some(topics.iter().map(|name| Str::from(*name)).collect());
    ShareGroupHeartbeatRequest { subscribed_topic_names, ..heartbeat(member, epoch) }
}

fn commit(group: &str) -> OffsetCommitRequest {
    commits::commit(group, TOPIC, [0], 0)
}

fn beat(pair: &mut Pair, what: &str, request: &ShareGroupHeartbeatRequest, expected: ErrorCode) -> anyhow::Result<()> {
    let (theirs, _) = pair.same_in_own_names(what, VERSION, |_| request.clone(), |_, _| {}, |_| {})?;
    ensure_eq!(ErrorCode::from_code(theirs.error_code), expected, "{what}");
    Ok(())
}

fn describe(pair: &mut Pair, what: &str) -> anyhow::Result<()> {
    for include_authorized_operations in [false, true] {
        let group_ids = [GROUP, CLASSIC_GROUP, ""].map(Str::from).to_vec();
        let request = ShareGroupDescribeRequest { group_ids, include_authorized_operations, ..Default::default() };
        pair.same_at(what, VERSION, &request, &request, |answer| {
            answer.groups.sort_by_key(|group| group.group_id.clone());
            answer.groups.iter_mut().for_each(|group| group.members.sort_by_key(|member| member.member_id.clone()));
        })?;
    }
    Ok(())
}

fn delete(pair: &mut Pair, expected: ErrorCode) -> anyhow::Result<()> {
    let request = DeleteGroupsRequest { groups_names: vec![GROUP.into()], ..Default::default() };
    let (theirs, _) = pair.same_in_own_names("deletion", 3, |_| request.clone(), |_, _| {}, |_| {})?;
    ensure_eq!(ErrorCode::from_code(theirs.results[0].error_code), expected);
    Ok(())
}

fn refusals(pair: &mut Pair) -> anyhow::Result<()> {
    pair.both(9, &commit(CLASSIC_GROUP))?;
    let in_group = |id: &str, request| ShareGroupHeartbeatRequest { group_id: id.into(), ..request };
    let joining = subscribing("a", 0, &[TOPIC]);
    for (what, request, expected) in [
        ("no member id", subscribing("", 0, &[TOPIC]), InvalidRequest),
        ("a blank member id", subscribing(" ", 0, &[TOPIC]), InvalidRequest),
        ("a long member id", subscribing(&"m".repeat(37), 0, &[TOPIC]), InvalidRequest),
        ("no group id", in_group("", joining.clone()), InvalidRequest),
        ("an empty rack", ShareGroupHeartbeatRequest { rack_id: Some("".into()), ..joining.clone() }, InvalidRequest),
        ("no subscription", heartbeat("a", 0), InvalidRequest),
        ("an empty subscription", subscribing("a", 0, &[]), InvalidRequest),
        ("the epoch of static members", heartbeat("a", -2), InvalidRequest),
        ("no group", heartbeat("a", 1), GroupIdNotFound),
        ("no group to leave", heartbeat("a", -1), GroupIdNotFound),
        ("joining a classic group", in_group(CLASSIC_GROUP, joining), GroupIdNotFound),
        ("leaving a classic group", in_group(CLASSIC_GROUP, heartbeat("a", -1)), GroupIdNotFound),
    ] {
        beat(pair, what, &request, expected)?;
    }
    Ok(())
}

fn members(pair: &mut Pair) -> anyhow::Result<()> {
    let first = subscribing("a", 0, &[TOPIC]);
    // Our interval is short until the partition has its state.
    pair.same_at("the first member", VERSION, &first, &first, |answer| answer.heartbeat_interval_ms = 0)?;
    wait_for("the partition is assigned", TIMEOUT, || {
        let (theirs, ours) = pair.both(VERSION, &heartbeat("a", 2))?;
        Ok((theirs.member_epoch == 3 && ours.member_epoch == 3).then_some(()))
    })?;
    for (what, request, expected) in [
        ("nothing new", heartbeat("a", 3), Success),
        ("a full heartbeat", subscribing("a", 3, &[TOPIC]), Success),
        ("the previous epoch", subscribing("a", 2, &[TOPIC]), Success),
        ("an older epoch", heartbeat("a", 1), FencedMemberEpoch),
        ("a later epoch", heartbeat("a", 4), FencedMemberEpoch),
        ("a stranger", heartbeat("x", 3), UnknownMemberId),
        ("a stranger leaves", heartbeat("x", -1), UnknownMemberId),
        ("joining again", first.clone(), Success),
        ("a rack", ShareGroupHeartbeatRequest { rack_id: Some("r".into()), ..heartbeat("a", 3) }, Success),
        ("a second member", subscribing("b", 0, &[TOPIC]), Success),
        ("the next epoch", heartbeat("a", 3), Success),
        ("an unknown topic", subscribing("b", 4, &["share-members-unknown"]), Success),
        ("no topics", subscribing("b", 5, &[]), Success),
        ("a member leaves", heartbeat("b", -1), Success),
        ("alone again", heartbeat("a", 4), Success),
    ] {
        beat(pair, what, &request, expected)?;
        describe(pair, what)?;
    }
    Ok(())
}

fn other_apis(pair: &mut Pair) -> anyhow::Result<()> {
    let what = "of a share group";
    let id = || Str::from(GROUP);
    let request = ListGroupsRequest { types_filter: vec!["Share".into()], ..Default::default() };
    pair.same_at(what, 5, &request, &request, |answer| answer.groups.retain(|group| group.group_id == GROUP))?;
    let request = DescribeGroupsRequest { groups: vec![id()], ..Default::default() };
    pair.same_at(what, 6, &request, &request, |_| {})?;
    let request = ConsumerGroupDescribeRequest { group_ids: vec![id()], ..Default::default() };
    pair.same_at(what, 1, &request, &request, |_| {})?;
    let request = ConsumerGroupHeartbeatRequest {
        group_id: id(),
        member_id: "c".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    pair.same_at(what, 1, &request, &request, |_| {})?;
    let request = JoinGroupRequest {
        group_id: id(),
        session_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), ..Default::default() }],
        ..Default::default()
    };
    pair.same_at(what, 9, &request, &request, |_| {})?;
    let request = HeartbeatRequest { group_id: id(), member_id: "a".into(), ..Default::default() };
    pair.same_at(what, 4, &request, &request, |_| {})?;
    for version in [8, 9] {
        pair.same_at(what, version, &commit(GROUP), &commit(GROUP), |_| {})?;
    }
    let groups = vec![OffsetFetchRequestGroup { group_id: id(), topics: None, ..Default::default() }];
    let request = OffsetFetchRequest { groups, ..Default::default() };
    pair.same_at(what, 9, &request, &request, |_| {})?;
    let request = OffsetDeleteRequest { group_id: id(), topics: Vec::new() };
    pair.same_at(what, 0, &request, &request, |_| {})?;
    Ok(())
}
