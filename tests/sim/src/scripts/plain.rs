//! Steps that most scripts share: records of producers without an id, one per batch and all of the same size, and requests
//! of operators.

use std::collections::BTreeMap;

use odradek_common::rng::Rng;
use odradek_common::{ErrorCode, Uuid};
use odradek_node::World;

use super::{LONG, ask};
use crate::client::{BatchOptions, Client, FetchPosition, FetchedRecord, RecordToSend, RequestFailure};
use crate::cluster::Cluster;
use crate::workload::RETRY_PAUSE;

/// The configs of a topic whose records are neither synced nor journaled.
pub(super) const WRITE_CACHING: &[(&str, &str)] = &[("odradek.write.caching", "true")];

/// Sends this number of records to partition 0, each until it is acknowledged. Returns their offsets. A retry may store a
/// record twice.
pub(super) fn send(cluster: &mut Cluster<'_>, topic: &'static str, acks: i16, count: usize) -> Vec<i64> {
    send_padded(cluster, topic, acks, count, 20)
}

/// As [`send`], with the number in each value padded to `width` bytes.
pub(super) fn send_padded(
    cluster: &mut Cluster<'_>,
    topic: &'static str,
    acks: i16,
    count: usize,
    width: usize,
) -> Vec<i64> {
    let hosts = cluster.bootstrap();
    ask(cluster, "records are acknowledged", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        let mut offsets = Vec::new();
        while offsets.len() < count {
            let record = RecordToSend::of_value(format!("record {:>width$}", world.rng().next_u64()));
            let sending = BatchOptions { acks, records: vec![record], ..Default::default() };
            match client.send(topic, 0, &sending).await {
                Ok(offset) => offsets.push(offset),
                Err(_) => {
                    world.sleep(RETRY_PAUSE).await;
                    let _ = client.refresh(topic).await;
                }
            }
        }
        offsets
    })
}

/// Creates a topic with one partition on these replicas. The first one is preferred.
pub(super) fn create_assigned(
    cluster: &mut Cluster<'_>,
    name: &'static str,
    replicas: &'static [i32],
    configs: &'static [(&'static str, &'static str)],
) {
    let hosts = cluster.bootstrap();
    // In a new cluster, a broker that is unfenced a moment late would not lead, and would not be in the first ISR.
    let is_new = cluster.elapsed().is_zero();
    let starting = hosts.iter().filter(|(host, _)| is_new && cluster.is_up(host)).count();
    ask(cluster, "a topic is created", move |world| async move {
        let (host, port) = hosts[0].clone();
        let mut client = Client::new(world.clone(), hosts);
        while is_new && !client.metadata_of(&host, port).await.is_ok_and(|known| known.brokers.len() >= starting) {
            world.sleep(RETRY_PAUSE).await;
        }
        loop {
            match client.create_assigned(name, replicas, configs).await {
                Ok(_) | Err(RequestFailure::Kafka(ErrorCode::TopicAlreadyExists)) => return,
                Err(_) => world.sleep(RETRY_PAUSE).await,
            }
        }
    });
}

/// Requests the election of the preferred replica of partition 0. An unclean election takes any live replica if none in
/// sync is alive. Does not wait for a new leader.
pub(super) fn elect(cluster: &mut Cluster<'_>, topic: &'static str, is_unclean: bool) {
    let hosts = cluster.bootstrap();
    ask(cluster, "an election is asked for", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        while let Err(RequestFailure::Io(_)) = client.elect(topic, 0, is_unclean).await {
            world.sleep(RETRY_PAUSE).await;
        }
    });
}

/// Repeats a request until it succeeds, and returns its result.
pub(super) fn insist<T: 'static>(
    cluster: &mut Cluster<'_>,
    what: &str,
    topic: &'static str,
    request: impl AsyncFn(&mut Client) -> Result<T, RequestFailure> + 'static,
) -> T {
    let hosts = cluster.bootstrap();
    ask(cluster, what, move |world| async move {
        repeat(&world, &mut Client::new(world.clone(), hosts), topic, request).await
    })
}

/// As [`insist`], within a client. Each client is a host, and many hosts make a run slow.
pub(crate) async fn repeat<T>(
    world: &World,
    client: &mut Client,
    topic: &str,
    request: impl AsyncFn(&mut Client) -> Result<T, RequestFailure>,
) -> T {
    loop {
        let _ = client.refresh(topic).await;
        match request(client).await {
            Ok(answer) => return answer,
            Err(failure) => {
                tracing::debug!(?failure, "not yet");
                client.forget_coordinators();
                world.sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Deletes a topic and recreates it at once, as `create_assigned` does, through these brokers. Returns the id of the new
/// topic.
pub(super) fn recreate(
    cluster: &mut Cluster<'_>,
    hosts: Vec<(String, u16)>,
    name: &'static str,
    replicas: &'static [i32],
    configs: &'static [(&'static str, &'static str)],
) -> Uuid {
    let history = cluster.history.clone();
    ask(cluster, "the topic is made again", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        while !matches!(
            client.delete(name).await,
            Ok(()) | Err(RequestFailure::Kafka(ErrorCode::UnknownTopicOrPartition))
        ) {
            world.sleep(RETRY_PAUSE).await;
        }
        let id = client.create_assigned(name, replicas, configs).await.expect("the new topic is made");
        history.note(format_args!("{name} is made again: {id}"));
        id
    })
}

/// Sends batches one after the other, each until it is acknowledged. Returns their offsets.
pub(super) fn send_each(cluster: &mut Cluster<'_>, topic: &'static str, batches: Vec<BatchOptions>) -> Vec<i64> {
    insist(cluster, "batches are acknowledged", topic, async move |client| {
        let mut offsets = Vec::new();
        for batch in &batches {
            offsets.push(client.send(topic, 0, batch).await?);
        }
        Ok(offsets)
    })
}

/// The records of partition 0, by offset.
pub(super) fn found(cluster: &mut Cluster<'_>, topic: &'static str) -> BTreeMap<i64, FetchedRecord> {
    let hosts = cluster.bootstrap();
    let read = ask(cluster, "the partition is read to its end", move |world| async move {
        let mut client = Client::new(world, hosts);
        client.read_to_end(topic, 0, FetchPosition::offset(0), LONG / 2).await
    });
    let records = read.unwrap_or_else(|| panic!("liveness: {topic}-0 cannot be read in the end"));
    records.into_iter().map(|record| (record.offset, record)).collect()
}

/// Checks rule 1: the records with these offsets were acknowledged, and must be there.
pub(super) fn check_kept(cluster: &mut Cluster<'_>, topic: &'static str, acknowledged: &[i64]) {
    let found = found(cluster, topic);
    let lost: Vec<i64> = acknowledged.iter().copied().filter(|offset| !found.contains_key(offset)).collect();
    cluster.history.count_checked(acknowledged.len() as u64);
    assert!(
        lost.is_empty(),
        "rule 1: {topic}-0 begins at {:?}, ends at {:?}, and lacks {} records that were acknowledged, from {:?} on",
        found.keys().next(),
        found.keys().next_back(),
        lost.len(),
        lost.first(),
    );
}
