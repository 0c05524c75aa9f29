//! A share group and a streams group that begin under Apache Kafka and go on after the adoption.

use anyhow::{Context, ensure};
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::share::{ACCEPT, REJECT, RELEASE, ShareMember, call, configure_group};
use odradek_tests::{Client, Cluster, ensure_eq, wait_for};
use odradek_wire::streams_group_describe_response::DescribedGroup;
use odradek_wire::streams_group_heartbeat_request::{Subtopology, Topology};
use odradek_wire::{StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest};

use super::LIMIT;

const TOPIC: &str = "jobs";
const WORKERS: &str = "workers";
const APPLICATION: &str = "counting";

/// Apache Kafka must have one broker. Returns its description of the streams group.
pub fn begin(kafka: &str) -> anyhow::Result<DescribedGroup> {
    configure_group(kafka, WORKERS, &[("share.auto.offset.reset", "earliest")])?;
    configure_group(kafka, APPLICATION, &[("streams.initial.rebalance.delay.ms", "0")])?;
    let mut client = Client::new(kafka);
    client.create_topic(&NewTopic::assigned(TOPIC, &[&[1]]))?;
    client.produce(TOPIC, 0, &vec![b"job".to_vec(); 6])?;
    let mut worker = ShareMember::join(kafka, WORKERS, "before", TOPIC)?;
    worker.take(6)?;
    for (offset, kind) in (0..).zip([ACCEPT, RELEASE, ACCEPT, REJECT, RELEASE, ACCEPT]) {
        worker.acknowledge(offset, offset, kind)?;
    }
    client.produce(TOPIC, 0, &[b"job".to_vec()])?;

    let subtopology =
        Subtopology { subtopology_id: "0".into(), source_topics: vec![TOPIC.into()], ..Default::default() };
    let mut request = StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { subtopologies: vec![subtopology], ..Default::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("process".into()),
        ..heartbeat(0)
    };
    wait_for("the streams member has its task", LIMIT, || {
        let response = call(&mut Connection::open(kafka)?, 0, &request)?;
        ensure_eq!(response.error_code, 0, "{response:?}");
        request = heartbeat(response.member_epoch);
        Ok(response.active_tasks.filter(|tasks| !tasks.is_empty()))
    })?;
    describe(kafka)
}

pub fn go_on(cluster: &Cluster, before: &DescribedGroup) -> anyhow::Result<()> {
    let coordinator = cluster.broker(1).advertised();
    let described = wait_for("the streams group is loaded", LIMIT, || describe(coordinator).map(Some))?;
    ensure_eq!((&described.members, &described.topology), (&before.members, &before.topology));
    let response = call(&mut Connection::open(coordinator)?, 0, &heartbeat(before.members[0].member_epoch))?;
    ensure_eq!(response.error_code, 0, "{response:?}");
    ensure_eq!(describe(coordinator)?.members[0].assignment, before.members[0].assignment);

    let said = cluster.cli().ok(&format!("config get group/{WORKERS}"))?;
    ensure!(said.contains("earliest"), "{said}");
    let taken = ShareMember::join(cluster.bootstrap(), WORKERS, "after", TOPIC)?.take(3)?;
    ensure_eq!(Vec::from_iter(taken.iter().map(|one| (one.offset, one.delivery_count))), [(1, 2), (4, 2), (6, 1)]);
    Ok(())
}

fn heartbeat(member_epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: APPLICATION.into(),
        member_id: "m".into(),
        member_epoch,
        ..Default::default()
    }
}

fn describe(coordinator: &str) -> anyhow::Result<DescribedGroup> {
    let request = StreamsGroupDescribeRequest { group_ids: vec![APPLICATION.into()], ..Default::default() };
    let group = call(&mut Connection::open(coordinator)?, 0, &request)?.groups.pop().context("a group")?;
    ensure_eq!(group.error_code, 0, "{group:?}");
    Ok(group)
}
