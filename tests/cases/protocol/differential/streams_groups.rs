//! Streams groups (KIP-1071): members, their tasks and their offsets. `topologies` has the cases of topics and descriptions.
//!
//! Apache Kafka 4.4 documents STREAMS_TOPOLOGY_FENCED, and never sends it. The cases in
//! `security::acls` compare denials.

mod group;
mod topologies;

use odradek_common::ErrorCode::{
    self, FencedInstanceId, FencedMemberEpoch, GroupIdNotFound, GroupMaxSizeReached, IllegalGeneration,
    InconsistentGroupProtocol, InvalidRequest, NonEmptyGroup, None as Success, StaleMemberEpoch, UnknownMemberId,
    UnreleasedInstanceId, UnsupportedVersion,
};
use odradek_common::Uuid;
use odradek_tests::differential::{ComparedCluster, Pair};
use odradek_tests::wait_for;
use odradek_wire::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use odradek_wire::streams_group_heartbeat_request::{Endpoint, TaskOffset};
use odradek_wire::txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
use odradek_wire::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, DescribeGroupsRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListGroupsRequest, ListGroupsResponse, OffsetDeleteRequest, StreamsGroupDescribeRequest,
    StreamsGroupHeartbeatRequest as Heartbeat, TxnOffsetCommitRequest,
};

use self::group::{INPUT, LIMIT, NARROW, StreamsGroup, key_value, names, tasks};
use super::groups::{Group, Join, fetch_request};
use super::{prepare, topic};

/// The settings of both brokers. Apache Kafka needs the plugin to store descriptions of topologies.
pub const PROPERTIES: [(&str, &str); 4] = [
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.max.size", "3"),
    (
        "group.streams.topology.description.plugin.class",
        "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
    ),
];

const SHUTDOWN_APPLICATION: i8 = 4;
const ASSIGNMENT_DELAYED: i8 = 5;
const MISSING_CLIENT_TAGS: i8 = 6;

type StreamsCase = fn(&mut StreamsGroup<'_>) -> anyhow::Result<()>;

pub fn compare(pair: &mut Pair) -> anyhow::Result<()> {
    prepare(pair, vec![topic(INPUT, 4, 1), topic(NARROW, 2, 1)])?;
    let cases: &[(&str, StreamsCase)] = &[
        ("refused", refused),
        ("fencing", fencing),
        ("sharing", sharing),
        ("standbys", standbys),
        ("static", static_members),
        ("shutdown", shutdown),
        ("delayed", delayed),
        ("offsets", offsets),
        ("types", other_types),
        ("invalid", topologies::invalid),
        ("changed", topologies::changed),
        ("sources", topologies::missing_sources),
        ("partitions", topologies::wrong_partitions),
        ("internal", topologies::internal_topics),
        ("described", topologies::descriptions),
    ];
    for (what, case) in cases {
        for version in pair.asked_versions::<Heartbeat>()? {
            if let Err(error) = case(&mut StreamsGroup::new(pair, what, version)) {
                pair.fail(&format!("{what}, version {version}"), &error);
            }
        }
    }
    Ok(())
}

fn refused(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let joining = || group.joining("a");
    let some = || Some(vec![tasks("0", &[0])]);
    let invalid = [
        ("no member id", group.joining("")),
        ("no group id", Heartbeat { group_id: "".into(), ..joining() }),
        ("a blank instance id", Heartbeat { instance_id: Some(" ".into()), ..joining() }),
        ("an empty rack", Heartbeat { rack_id: Some("".into()), ..joining() }),
        ("no rebalance timeout", Heartbeat { rebalance_timeout_ms: -1, ..joining() }),
        ("no topology", Heartbeat { topology: None, ..joining() }),
        ("no list of tasks", Heartbeat { active_tasks: None, ..joining() }),
        ("active tasks", Heartbeat { active_tasks: some(), ..joining() }),
        ("standby tasks", Heartbeat { standby_tasks: some(), ..joining() }),
        ("warm-up tasks", Heartbeat { warmup_tasks: some(), ..joining() }),
        ("a topology after the join", Heartbeat { member_epoch: 1, ..joining() }),
        ("one list of three", Heartbeat { active_tasks: some(), ..group.at("a", 1) }),
        ("a dynamic member pauses", group.at("a", -2)),
        ("an epoch below -2", group.at("a", -3)),
    ];
    for (what, request) in invalid {
        group.beat(what, request, InvalidRequest)?;
    }
    group.beat("no such group", group.at("a", 1), GroupIdNotFound)?;
    group.beat("leaves no such group", group.at("a", -1), GroupIdNotFound)?;
    for ids in [names(&[]), names(&[""]), names(&["absent", "absent"])] {
        let request = StreamsGroupDescribeRequest { group_ids: ids, ..Default::default() };
        group.same("odd lists", group.version, &request)?;
    }
    group.describe("nothing has created it", "")
}

fn fencing(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.join("a")?;
    let first = group.epoch("a");
    let cases = [
        ("no change", group.at("a", first), Success),
        ("a stranger", group.at("x", first), UnknownMemberId),
        ("a stranger leaves", group.at("x", -1), UnknownMemberId),
        ("a later epoch", group.at("a", first + 1), FencedMemberEpoch),
        ("an unknown subtopology", group.owning("a", first, vec![tasks("9", &[0])]), InvalidRequest),
        ("an unknown task", group.owning("a", first, vec![tasks("0", &[4])]), InvalidRequest),
        ("a negative task", group.owning("a", first, vec![tasks("0", &[-1])]), InvalidRequest),
        ("a rack", Heartbeat { rack_id: Some("north".into()), ..group.at("a", first) }, Success),
        ("the former epoch without tasks", group.at("a", first), FencedMemberEpoch),
        ("the former epoch with its tasks", group.owning("a", first, vec![tasks("0", &[0, 1, 2, 3])]), Success),
        // A join without the rack would remove it here, but not in Kafka 4.4.0 (KAFKA-21212).
        ("joins again", Heartbeat { rack_id: Some("north".into()), ..group.joining("a") }, Success),
        ("the second", group.joining("b"), Success),
        ("the third", group.joining("c"), Success),
        ("one too many", group.joining("d"), GroupMaxSizeReached),
        ("joins the full group again", group.joining("c"), Success),
    ];
    cases.into_iter().try_for_each(|(what, request, expected)| group.beat(what, request, expected).map(drop))
}

fn sharing(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.join("a")?;
    group.describe("of one", "Stable")?;
    group.join("b")?;
    group.confirm("a is to revoke", &["a", "b"])?;
    group.describe_revocation("before the revocation", [2, 4])?;
    group.confirm("a has revoked", &["a", "b", "b"])?;
    group.describe("of two", "Stable")?;
    classic(group).delete("a streams group with members", NonEmptyGroup)?;
    group.leave("a")?;
    group.describe("after a leave", "Assigning")?;
    group.confirm("b inherits", &["b", "b"])?;
    group.leave("b")?;
    group.describe("without members", "Empty")?;
    classic(group).delete("an empty streams group", Success)?;
    group.describe("deleted", "")
}

fn standbys(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.configure(&[("streams.num.standby.replicas", "1"), ("streams.heartbeat.interval.ms", "6000")])?;
    group.add_store()?;
    for (member, port) in [("a", 1), ("b", 2)] {
        let request = Heartbeat {
            user_endpoint: Some(Endpoint { host: "instance.invalid".into(), port, ..Default::default() }),
            client_tags: Some(vec![key_value("zone", member)]),
            ..group.joining(member)
        };
        group.has_status(&format!("{member} joins with an endpoint"), request, &[])?;
    }
    group.confirm("both get standby tasks", &["a", "a", "b", "b", "a"])?;
    let at = |offset| Some(vec![TaskOffset { subtopology_id: "0".into(), partition: 1, offset, ..Default::default() }]);
    let progress = Heartbeat { task_offsets: at(5), task_end_offsets: at(9), ..group.at("a", group.epoch("a")) };
    group.beat("offsets of a task, and an old epoch of the endpoints", progress, Success)?;
    group.describe("with standby tasks", "Stable")?;
    group.leave("a")?;
    group.confirm("standby tasks become active", &["b", "b", "b"])?;
    group.configure(&[("streams.rack.aware.assignment.tags", "zone,hall")])?;
    let statuses: &[i8] = if group.version > 0 { &[MISSING_CLIENT_TAGS] } else { &[] };
    group.has_status("a tag is missing", group.at("b", group.epoch("b")), statuses)
}

fn static_members(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let of = |instance: &str, request| Heartbeat { instance_id: Some(instance.into()), ..request };
    group.beat("joins", of("i", group.joining("a")), Success)?;
    let epoch = group.epoch("a");
    group.beat("the instance is taken", of("i", group.joining("b")), UnreleasedInstanceId)?;
    group.beat("another member of the instance", of("i", group.at("b", epoch)), FencedInstanceId)?;
    group.beat("an unknown instance", of("j", group.at("a", epoch)), UnknownMemberId)?;
    group.beat("another member pauses", of("i", group.at("b", -2)), FencedInstanceId)?;
    group.beat("pauses", of("i", group.at("a", -2)), Success)?;
    group.describe("paused", "Reconciling")?;
    group.beat("returns", of("i", Heartbeat { member_id: "b".into(), ..group.joining("a") }), Success)?;
    group.beat("the replaced member", of("i", group.at("a", epoch)), FencedInstanceId)?;
    group.describe("returned", "Stable")?;
    group.beat("pauses again", of("i", group.at("b", -2)), Success)?;
    group.beat("returns as another process", of("i", group.joining("c")), Success)?;
    group.beat("leaves", of("i", group.at("c", -1)), Success)?;
    group.describe("left", "Empty")
}

fn shutdown(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.join("a")?;
    group.join("b")?;
    group.beat("requests it", Heartbeat { shutdown_application: true, ..group.at("b", -1) }, Success)?;
    group.has_status("the other learns it", group.at("a", group.epoch("a")), &[SHUTDOWN_APPLICATION])?;
    group.has_status("a new member learns it", group.joining("c"), &[SHUTDOWN_APPLICATION])?;
    group.leave("a")?;
    group.leave("c")?;
    group.join("d")
}

fn delayed(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.configure(&[("streams.initial.rebalance.delay.ms", "600000")])?;
    group.has_status("the first waits", group.joining("a"), &[ASSIGNMENT_DELAYED])?;
    group.confirm("it waits on", &["a"])?;
    group.describe("before the first assignment", "Assigning")?;
    let mut group = StreamsGroup::new(group.pair, "interval", group.version);
    group.configure(&[("streams.assignment.interval.ms", "15000")])?;
    group.join("a")?;
    group.has_status("the second waits", group.joining("b"), &[ASSIGNMENT_DELAYED])?;
    group.describe("within the interval", "Assigning")
}

fn offsets(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.join("a")?;
    let first = group.epoch("a");
    group.beat("a new epoch", Heartbeat { rack_id: Some("north".into()), ..group.at("a", first) }, Success)?;
    let epoch = group.epoch("a");
    // The errors of OffsetCommit, and of TxnOffsetCommit.
    let commits = [
        ("in its epoch", "a", epoch, INPUT, [Success; 2]),
        ("of another topic", "a", epoch, NARROW, [Success; 2]),
        ("in the epoch that gave it the task", "a", first, INPUT, [Success; 2]),
        ("of another topic in that epoch", "a", first, NARROW, [StaleMemberEpoch, IllegalGeneration]),
        ("before it had the task", "a", first - 1, INPUT, [StaleMemberEpoch, IllegalGeneration]),
        ("in a later epoch", "a", epoch + 1, INPUT, [StaleMemberEpoch, IllegalGeneration]),
        ("by a stranger", "x", epoch, INPUT, [UnknownMemberId; 2]),
        ("by no member", "", -1, INPUT, [UnknownMemberId, Success]),
    ];
    for (what, member, epoch, topic, [expected, _]) in commits {
        let theirs = group.same(what, 9, &group.committing(member, epoch, topic))?;
        group.expect(what, ErrorCode::from_code(theirs.topics[0].partitions[0].error_code), expected);
        let mut fetch = fetch_request(&group.id, 9, topic, Uuid::ZERO, &[0, 1]);
        fetch.groups[0].member_id = (!member.is_empty()).then(|| member.into());
        fetch.groups[0].member_epoch = epoch;
        group.same(what, 9, &fetch)?;
    }
    let theirs = group.same("an old version", 8, &group.committing("a", epoch, INPUT))?;
    group.expect("an old version", theirs.topics[0].partitions[0].error_code, UnsupportedVersion.code());
    for name in [INPUT, NARROW] {
        let partitions = vec![OffsetDeleteRequestPartition::default()];
        let topics = vec![OffsetDeleteRequestTopic { name: name.into(), partitions }];
        group.same(name, 0, &OffsetDeleteRequest { group_id: group.id.as_str().into(), topics })?;
    }
    let producers = start_producers(group)?;
    for (what, member, epoch, topic, [_, expected]) in commits {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: 8, ..Default::default() }];
        let topics = vec![TxnOffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }];
        let request = |side: &ComparedCluster| TxnOffsetCommitRequest {
            transactional_id: group.id.as_str().into(),
            group_id: group.id.as_str().into(),
            member_id: member.into(),
            generation_id_or_member_epoch: epoch,
            topics: topics.clone(),
            ..producers[usize::from(!side.is_kafka())].clone()
        };
        let (theirs, _) = group.pair.same_in_own_names(what, 5, request, |_, _| (), |_| ())?;
        group.expect(what, ErrorCode::from_code(theirs.topics[0].partitions[0].error_code), expected);
    }
    // This aborts the transactions, which other families would list.
    start_producers(group).map(drop)
}

/// Requests with a new epoch of the group's transactional producer: Apache Kafka's, and ours.
fn start_producers(group: &mut StreamsGroup<'_>) -> anyhow::Result<[TxnOffsetCommitRequest; 2]> {
    let id = group.id.as_str();
    group.pair.both(3, &FindCoordinatorRequest { key: id.into(), key_type: 1, ..Default::default() })?;
    let request = InitProducerIdRequest {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let answers = wait_for("producer ids", LIMIT, || {
        let (theirs, ours) = group.pair.both(4, &request)?;
        Ok((theirs.error_code == 0 && ours.error_code == 0).then_some([theirs, ours]))
    })?;
    Ok(answers.map(|answer| TxnOffsetCommitRequest {
        producer_id: answer.producer_id,
        producer_epoch: answer.producer_epoch,
        ..Default::default()
    }))
}

fn classic<'a>(group: &'a mut StreamsGroup<'_>) -> Group<'a> {
    Group { pair: group.pair, id: group.id.clone(), version: 9 }
}

/// Only an empty group changes its type, and it keeps its offsets.
fn other_types(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let id = group.id.clone();
    let fetch = fetch_request(&id, 9, INPUT, Uuid::ZERO, &[0]);
    group.same("creates a classic group", 9, &group.committing("", -1, INPUT))?;
    group.describe("a classic group", "")?;
    group.join("a")?;
    let theirs = group.same("the offsets of the classic group", 9, &fetch)?;
    group.expect("kept", theirs.groups[0].topics[0].partitions[0].committed_offset, 7);

    let list = ListGroupsRequest { types_filter: names(&["streams"]), ..Default::default() };
    let level = |answer: &mut ListGroupsResponse| answer.groups.retain(|listed| listed.group_id == id.as_str());
    group.pair.same_at("a streams group", 5, &list, &list, level)?;
    for version in [5, 6] {
        group.same("as classic", version, &DescribeGroupsRequest { groups: names(&[&id]), ..Default::default() })?;
    }
    group.same("as consumers", 1, &ConsumerGroupDescribeRequest { group_ids: names(&[&id]), ..Default::default() })?;
    let consumer = ConsumerGroupHeartbeatRequest {
        group_id: id.as_str().into(),
        member_id: "consumer".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(Vec::new()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    group.same("a consumer joins", 1, &consumer)?;
    classic(group).join("a streams group with members", "", Join::default(), InconsistentGroupProtocol)?;
    classic(group).heartbeat("in a streams group", ("x", None), 1, UnknownMemberId)?;

    group.leave("a")?;
    group.same("a consumer joins the empty group", 1, &consumer)?;
    let entering = classic(group).enter("old", Join::default())?;
    classic(group).joined("an empty streams group", "old", entering, Success)?;
    group.same("the offsets of the streams group", 9, &fetch)?;
    group.beat("a classic group with members", group.joining("a"), GroupIdNotFound)?;
    classic(group).leave("the classic member", &[("old", None)], Success)?;
    group.same("a consumer joins the classic group", 1, &consumer)?;
    group.beat("a consumer group", group.joining("a"), GroupIdNotFound).map(drop)
}
