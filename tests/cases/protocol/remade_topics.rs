//! Committed offsets in topics that are deleted and made again at once, while the coordinator of the group stands still.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_common::Uuid;
use odradek_node::{Connection, World};
use odradek_tests::client::NewTopic;
use odradek_tests::commits;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use odradek_wire::{FindCoordinatorRequest, MetadataRequest, OffsetFetchRequest, Request};

const TOPIC: &str = "orders";
const LIMIT: Duration = Duration::from_secs(30);
/// The last versions that name topics.
const COMMIT: i16 = 9;
const FETCH: i16 = 9;
const METADATA: i16 = 12;
/// Longer than the coordinator needs to hear of a deletion.
const SETTLED: Duration = Duration::from_millis(300);

fn ask<R: Request>(address: &str, version: i16, request: &R) -> anyhow::Result<R::Response> {
    let (host, port) = address.split_once(':').context("HOST:PORT")?;
    real::block_on(async {
        let mut connection = Connection::open(&World::real(), host, port.parse()?, "by hand", LIMIT).await?;
        anyhow::Ok(connection.call(version, request).await?)
    })
}

/// As a consumer without a membership; sent again for as long as it is told to.
fn commit(coordinator: &str, offset: i64) -> anyhow::Result<()> {
    let request = commits::commit("g", TOPIC, [0], offset);
    let deadline = Instant::now() + LIMIT;
    loop {
        let error = ask(coordinator, COMMIT, &request)?.topics[0].partitions[0].error_code;
        if error == 0 {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "no commit: error {error}");
    }
}

fn committed(coordinator: &str) -> anyhow::Result<i64> {
    let topic = OffsetFetchRequestTopics { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() };
    let group = OffsetFetchRequestGroup {
        group_id: "g".into(),
        member_epoch: -1,
        topics: Some(vec![topic]),
        ..Default::default()
    };
    let fetched = ask(coordinator, FETCH, &OffsetFetchRequest { groups: vec![group], ..Default::default() })?;
    Ok(fetched.groups[0].topics[0].partitions[0].committed_offset)
}

/// The id that the topic's name has at one broker.
fn topic_id(broker: &str) -> anyhow::Result<Option<Uuid>> {
    let topic = MetadataRequestTopic { name: Some(TOPIC.into()), ..Default::default() };
    let request = MetadataRequest { topics: Some(vec![topic]), allow_auto_topic_creation: false, ..Default::default() };
    Ok(Some(ask(broker, METADATA, &request)?.topics[0].topic_id).filter(|id| !id.is_zero()))
}

fn round(cluster: &Cluster, offset: i64) -> anyhow::Result<()> {
    let (id, coordinator) = cluster.client().leader("__consumer_offsets", 0)?;
    let other = cluster.brokers().find(|broker| broker.id != id).context("another broker")?;
    let mut other = odradek_tests::client::Connection::open(other.advertised())?;
    let former = wait_for("the topic at the coordinator", LIMIT, || topic_id(&coordinator))?;
    cluster.broker(id).pause()?;
    other.delete_topic(TOPIC)?;
    let made = other.create_topic(&NewTopic::new(TOPIC, 1, 1));
    cluster.broker(id).resume()?;
    ensure_eq!(made?.0, 0, "the topic is not made again");
    // An earlier commit by name is one to the former topic, and ends with it. There is no pause between two questions, so
    // that the commit comes while the coordinator still removes the former topic's offsets.
    let deadline = Instant::now() + LIMIT;
    while topic_id(&coordinator)?.is_none_or(|known| known == former) {
        ensure!(Instant::now() < deadline, "the coordinator does not know the successor of {former}");
    }
    commit(&coordinator, offset)?;
    let until = Instant::now() + SETTLED;
    while Instant::now() < until {
        let found = committed(&coordinator)?;
        ensure!(found == offset, "{offset} was committed, and {found} is there");
    }
    Ok(())
}

#[test]
fn a_commit_to_a_topic_that_was_made_again_stays() {
    let spec = Spec::new(1, 3).set("offsets.topic.num.partitions", 1).set("offsets.topic.replication.factor", 3);
    spec.run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        // The topic of offsets is made when somebody looks for a coordinator.
        let request = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
        let address = cluster.broker(1).advertised();
        wait_for("a coordinator", LIMIT, || {
            let found = ask(address, 4, &request)?;
            Ok((found.coordinators[0].error_code == 0).then_some(()))
        })?;
        (1..=8).try_for_each(|offset| round(cluster, offset))
    });
}
