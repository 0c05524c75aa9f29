//! The topologies of streams groups: their checks, their topics, and their descriptions (KIP-1331).

use odradek_common::ErrorCode::{
    self, GroupIdNotFound, InvalidRequest, None as Success, StreamsInvalidTopology, UnknownMemberId,
};
use odradek_tests::wire::resource;
use odradek_wire::streams_group_heartbeat_request::{CopartitionGroup, Subtopology, TopicInfo, Topology};
use odradek_wire::streams_group_topology_description_update_request::{
    TopologyDescription, TopologyDescriptionGlobalStore, TopologyDescriptionNode, TopologyDescriptionSubtopology,
};
use odradek_wire::{StreamsGroupHeartbeatRequest as Heartbeat, StreamsGroupTopologyDescriptionUpdateRequest};

use super::super::{prepare, topic};
use super::classic;
use super::group::{INPUT, NARROW, StreamsGroup, internal, key_value, names, reading};

const STALE_TOPOLOGY: i8 = 0;
const MISSING_SOURCE_TOPICS: i8 = 1;
const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
const MISSING_INTERNAL_TOPICS: i8 = 3;

const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;

fn with_changelog(name: &str, partitions: i32) -> Subtopology {
    Subtopology { state_changelog_topics: vec![internal(name, partitions)], ..reading("0", &[INPUT]) }
}

/// Apache Kafka's coordinator learns of a topic after the rest of its broker, and before that learns of the next change.
fn await_coordinator(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.configure(&[("streams.session.timeout.ms", "59000")])
}

pub fn invalid(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let unwritten = Subtopology { repartition_source_topics: vec![internal("unwritten", 0)], ..reading("0", &[]) };
    let cases = [
        ("a changelog with partitions", with_changelog("changelog", 4)),
        ("an invalid name", with_changelog("no topic", 0)),
        ("a topic of the brokers", reading("0", &["__consumer_offsets"])),
        ("a loop", Subtopology { repartition_sink_topics: names(&["unwritten"]), ..unwritten.clone() }),
        ("a repartition topic without a writer", unwritten),
        ("a store without a source", Subtopology { source_topics: Vec::new(), ..with_changelog("changelog", 0) }),
    ];
    for (what, subtopology) in cases {
        group.subtopologies = vec![subtopology];
        group.beat(what, group.joining("a"), StreamsInvalidTopology)?;
    }
    group.subtopologies = vec![Subtopology { source_topic_regex: names(&["s.*"]), ..reading("0", &[]) }];
    group.beat("a regular expression", group.joining("a"), InvalidRequest)?;
    group.describe("nothing has created it", "")?;
    group.subtopologies = Vec::new();
    group.join("a")?;
    group.describe("without subtopologies", "Stable")
}

pub fn changed(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    group.join("a")?;
    let joining = group.joining("b");
    let with = |epoch, source| Heartbeat {
        topology: Some(Topology { epoch, subtopologies: vec![reading("0", &[source])], ..Default::default() }),
        ..joining.clone()
    };
    let version = group.version;
    let other = with(1, NARROW);
    group.refuse_topology_epoch("another topology in the same epoch", version, &other, |answer| answer.error_code)?;
    group.beat("another topology in the next epoch", with(2, NARROW), InvalidRequest)?;
    group.beat("the same topology in the next epoch", with(2, INPUT), InvalidRequest)?;
    group.has_status("an earlier epoch", with(0, NARROW), &[STALE_TOPOLOGY])?;
    group.describe("with a stale member", "Reconciling")?;
    group.leave("a")?;
    group.leave("b")?;
    group.refuse_topology_epoch("another topology in the empty group", version, &other, |answer| answer.error_code)
}

pub fn missing_sources(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let late = format!("{}-late", group.id);
    group.subtopologies = vec![reading("0", &[INPUT, &late])];
    group.has_status("joins", group.joining("a"), &[MISSING_SOURCE_TOPICS])?;
    group.describe("without a source", "NotReady")?;
    prepare(group.pair, vec![topic(&late, 6, 1)])?;
    await_coordinator(group)?;
    group.confirm("the widest source decides", &["a", "a"])?;
    group.describe("with all sources", "Stable")
}

pub fn wrong_partitions(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let together = |source_topics, repartition_source_topics| {
        vec![CopartitionGroup { source_topics, repartition_source_topics, ..Default::default() }]
    };
    let joined = Subtopology { copartition_groups: together(vec![0, 1], vec![]), ..reading("0", &[INPUT, NARROW]) };
    let fixed = Subtopology {
        repartition_source_topics: vec![internal("fixed", 3)],
        copartition_groups: together(vec![0], vec![0]),
        ..reading("0", &[INPUT])
    };
    for (what, subtopology) in [("joined", joined), ("fixed", fixed), ("narrow", with_changelog(NARROW, 0))] {
        let mut group = StreamsGroup::new(group.pair, what, group.version);
        group.subtopologies = vec![subtopology];
        group.has_status("joins", group.joining("a"), &[INCORRECTLY_PARTITIONED_TOPICS])?;
        group.describe("with wrong partitions", "NotReady")?;
    }
    Ok(())
}

/// The repartition topic gets the partitions of the topic that it is joined with, and the changelog follows.
pub fn internal_topics(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    let repartition = format!("{}-repartition", group.id);
    let changelog = format!("{}-changelog", group.id);
    let configs = [(&repartition, ("retention.ms", "-1")), (&changelog, ("cleanup.policy", "compact"))];
    let [repartition_source_topics, state_changelog_topics] = configs.map(|(topic, (name, value))| {
        vec![TopicInfo { topic_configs: vec![key_value(name, value)], ..internal(topic, 0) }]
    });
    let copartition_groups =
        vec![CopartitionGroup { source_topics: vec![0], repartition_source_topics: vec![0], ..Default::default() }];
    group.subtopologies = vec![
        Subtopology { repartition_sink_topics: names(&[&repartition]), ..reading("0", &[INPUT]) },
        Subtopology {
            repartition_source_topics,
            state_changelog_topics,
            copartition_groups,
            ..reading("1", &[NARROW])
        },
    ];
    group.has_status("joins", group.joining("a"), &[MISSING_INTERNAL_TOPICS])?;
    for (topic, config) in configs {
        group.await_config(resource::TOPIC, topic, config)?;
    }
    await_coordinator(group)?;
    group.confirm("the topics exist", &["a", "a"])?;
    group.describe("with its topics", "Stable")
}

fn node(name: &str, node_type: i8, successors: &[&str]) -> TopologyDescriptionNode {
    TopologyDescriptionNode {
        name: name.into(),
        node_type,
        source_topics: Vec::from_iter((node_type == SOURCE).then(|| INPUT.into())),
        stores: Vec::from_iter((node_type == PROCESSOR).then(|| "store".into())),
        sink_topic: (node_type == SINK).then(|| NARROW.into()),
        successors: names(successors),
        ..Default::default()
    }
}

/// A valid one has a `PROCESSOR` in both places.
fn description(middle: i8, global: i8) -> TopologyDescription {
    let nodes = vec![node("read", SOURCE, &["count"]), node("count", middle, &["write"]), node("write", SINK, &[])];
    let store = TopologyDescriptionGlobalStore {
        source: node("read all", SOURCE, &["keep"]),
        processor: node("keep", global, &[]),
        ..Default::default()
    };
    TopologyDescription {
        subtopologies: vec![TopologyDescriptionSubtopology { subtopology_id: "0".into(), nodes, ..Default::default() }],
        global_stores: vec![store],
        ..Default::default()
    }
}

pub fn descriptions(group: &mut StreamsGroup<'_>) -> anyhow::Result<()> {
    type Update = StreamsGroupTopologyDescriptionUpdateRequest;
    group.join("a")?;
    let valid = || Update {
        group_id: group.id.as_str().into(),
        member_id: "a".into(),
        topology_epoch: 1,
        topology_description: description(PROCESSOR, PROCESSOR),
        ..Default::default()
    };
    let other = Update { topology_epoch: 2, ..valid() };
    let cases = [
        ("no group id", Update { group_id: "".into(), ..valid() }, InvalidRequest),
        ("no member id", Update { member_id: "".into(), ..valid() }, InvalidRequest),
        ("no such group", Update { group_id: "absent".into(), ..valid() }, GroupIdNotFound),
        ("a stranger", Update { member_id: "x".into(), ..valid() }, UnknownMemberId),
        ("an unknown node", Update { topology_description: description(9, PROCESSOR), ..valid() }, InvalidRequest),
        ("a global sink", Update { topology_description: description(PROCESSOR, SINK), ..valid() }, InvalidRequest),
        ("valid", valid(), Success),
        ("repeated", valid(), Success),
    ];
    group.refuse_topology_epoch("another epoch", 0, &other, |answer| answer.error_code)?;
    for (what, request, expected) in cases {
        let theirs = group.same(what, 0, &request)?;
        group.expect(what, ErrorCode::from_code(theirs.error_code), expected);
        group.describe(what, "Stable")?;
    }
    group.is_described = true;
    group.confirm("it is not requested again", &["a"])?;
    group.leave("a")?;
    group.describe("it outlasts the members", "Empty")?;
    classic(group).delete("a group with a description", Success)?;
    group.join("b")?;
    group.describe("a new group of that name has none", "Stable")
}
