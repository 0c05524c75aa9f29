//! Waits until a cluster is ready to serve, from a client's point of view.
//!
//! The controllers' broker list is not enough: after all nodes were killed, it still shows the dead brokers as serving.
//! A broker responds only once its metadata contains its new registration, so its own response never describes its
//! previous incarnation.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::try_join_all;
use odradek_client::error::ClientError;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_common::security::NodeKind;
use odradek_metadata::is_under_replicated;
use odradek_node::diagnostics::{NodeIdentity, NodeQuery};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::describe_quorum_request::{PartitionData, TopicData};
use odradek_wire::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use odradek_wire::{
    DescribeConfigsRequest, DescribeQuorumRequest, ListPartitionReassignmentsRequest, MetadataResponse,
};

use super::discovery::{NodeAddress, NodeClient, check};
use super::facts::{MinIsr, min_isr_of};
use super::identity::wrong_protocol;
use crate::Client;

/// The initial polling interval. It grows to `POLL_INTERVAL_MAX`, because each attempt reads the metadata of all
/// partitions.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Kafka's `ConfigResource.Type`.
const TOPIC_RESOURCE: i8 = 2;

/// Waits until the bootstrap brokers are serving, reach an active controller, and no partition is offline, or both
/// under-replicated and below `min.insync.replicas`. With `in_sync`, it also waits until no partition is
/// under-replicated.
pub async fn wait(cluster: &Client, in_sync: bool) -> Result<(), ClientError> {
    let brokers = BTreeSet::from_iter(cluster.target()?.addresses.brokers);
    let timeout = cluster.options.timeout;
    if brokers.is_empty() {
        return Err(ClientError::usage("name the brokers to wait for with --bootstrap HOST:PORT,..."));
    }

    let client = NodeClient::new(&cluster.world, timeout);
    let mut obstacle = None;
    while let Err(error) = check_cluster(&client, &brokers, in_sync).await {
        if error.denial().is_some() {
            return Err(error);
        }
        if client.remaining().is_zero() {
            // The deadline interrupted the last attempt, so report the error of the previous one.
            let seconds = timeout.as_secs_f64();
            let late = |cause: &str| format!("not ready after {seconds} s: {cause}; `odradek status` shows more");
            return Err(obstacle.unwrap_or(error).reworded(late));
        }
        obstacle = Some(error);
        cluster.world.sleep(((timeout - client.remaining()) / 32).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
    Ok(())
}

async fn check_cluster(client: &NodeClient, brokers: &BTreeSet<HostPort>, in_sync: bool) -> Result<(), ClientError> {
    let views = try_join_all(brokers.iter().map(|address| async move {
        match client.metadata(address).await {
            Ok(view) => Ok(view),
            Err(error) => Err(explain(client, address, error).await),
        }
    }));
    let views = views.await?;

    let serving = |view: &MetadataResponse| view.brokers.iter().map(|broker| broker.node_id).collect::<BTreeSet<_>>();
    for (address, view) in brokers.iter().zip(&views) {
        let ids = serving(view);
        let count = brokers.len();
        let problem = match broker_id(client, address).await {
            Some(id) if !ids.contains(&id) => Some(format!("broker {id} is fenced")),
            None if ids.len() < count => Some(format!("only {} of {count} brokers are serving", ids.len())),
            _ => (ids != serving(&views[0])).then(|| "the brokers disagree on which of them are serving".to_owned()),
        };
        if let Some(problem) = problem {
            return Err(ClientError::failed(problem));
        }
        check_partitions(client, address, view, in_sync).await.map_err(ClientError::into_failure)?;
    }

    let quorum = try_join_all(brokers.iter().map(|address| check_quorum(client, address))).await;
    quorum.map(drop).map_err(|error| ClientError::failed(format!("a broker reaches no active controller: {error}")))
}

async fn explain(client: &NodeClient, address: &HostPort, error: io::Error) -> ClientError {
    let mut refusal = ClientError::of_refused(&error);
    // A broker that is starting refuses the connection or lets it time out. One with another security protocol closes
    // it.
    if refusal.is_none() && !matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut) {
        let probe = wrong_protocol(&client.world, std::slice::from_ref(address));
        refusal = client.world.timeout(client.remaining(), probe).await.ok().flatten();
    }
    refusal.unwrap_or_else(|| ClientError::unreachable(format!("the broker at {address} does not respond: {error}")))
}

/// Returns the ID of the broker at `address`, or `None` if the diagnostic query fails, is denied or is not supported.
async fn broker_id(client: &NodeClient, address: &HostPort) -> Option<i32> {
    let node = NodeAddress { role: NodeKind::Broker, id: None, address: address.clone() };
    let answer = client.query(&node, NodeQuery::Identity).await.ok()?;
    serde_json::from_slice(&answer).ok().map(|identity: NodeIdentity| identity.node_id)
}

async fn check_partitions(
    client: &NodeClient,
    broker: &HostPort,
    view: &MetadataResponse,
    in_sync: bool,
) -> Result<(), ClientError> {
    let leaderless = view.topics.iter().flat_map(|topic| names(topic, |partition| partition.leader_id < 0));
    refuse_any(leaderless, "no leader")?;
    let mut all = view.topics.iter().flat_map(|topic| &topic.partitions);
    if all.all(|partition| partition.isr_nodes.len() >= partition.replica_nodes.len()) {
        return Ok(());
    }

    let adding = added_replicas(client, broker).await?;
    let is_short = |topic: &MetadataResponseTopic, partition: &MetadataResponsePartition| {
        let of_topic = adding.get(topic.name.as_deref().unwrap_or_default());
        let adding = of_topic.and_then(|all| all.get(&partition.partition_index)).map_or(&[][..], Vec::as_slice);
        is_under_replicated(partition.isr_nodes.len(), &partition.replica_nodes, adding)
    };
    if in_sync {
        let short = view.topics.iter().flat_map(|topic| names(topic, move |partition| is_short(topic, partition)));
        return refuse_any(short, "replicas out of sync");
    }

    let short = view.topics.iter().filter(|topic| topic.partitions.iter().any(|partition| is_short(topic, partition)));
    let short = Vec::from_iter(short);
    let resources = short.iter().map(|topic| DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: topic.name.clone().unwrap_or_default(),
        configuration_keys: Some(vec!["min.insync.replicas".into()]),
        ..Default::default()
    });
    let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
    let results = if short.is_empty() { Vec::new() } else { client.call(broker, 4, &request).await?.results };

    let refusing = short.into_iter().zip(results).flat_map(|(topic, result)| {
        let min_isr = min_isr_of(&result).unwrap_or(MinIsr::Set(1));
        names(topic, move |partition| {
            is_short(topic, partition) && partition.isr_nodes.len() < min_isr.of(partition.replica_nodes.len())
        })
    });
    refuse_any(refusing, "fewer replicas in sync than min.insync.replicas")
}

/// Returns the replicas that running reassignments are adding, by topic and partition. An error response yields none,
/// so those replicas then count as out of sync.
async fn added_replicas(
    client: &NodeClient,
    broker: &HostPort,
) -> Result<BTreeMap<String, BTreeMap<i32, Vec<i32>>>, ClientError> {
    let timeout_ms = i32::try_from(client.remaining().as_millis()).unwrap_or(i32::MAX);
    let request = ListPartitionReassignmentsRequest { timeout_ms, topics: None, ..Default::default() };
    let mut adding = BTreeMap::new();
    for topic in client.call(broker, 0, &request).await?.topics {
        let partitions = topic.partitions.into_iter().map(|one| (one.partition_index, one.adding_replicas));
        adding.insert(topic.name.to_string(), partitions.collect());
    }
    Ok(adding)
}

/// Checks that a broker reaches an active controller, which is needed to create topics and allocate producer IDs.
async fn check_quorum(client: &NodeClient, broker: &HostPort) -> Result<(), ClientError> {
    let partitions = vec![PartitionData::default()];
    let topic = TopicData { topic_name: "__cluster_metadata".into(), partitions, ..Default::default() };
    let response = client.call(broker, 0, &DescribeQuorumRequest { topics: vec![topic], ..Default::default() }).await?;
    let of_partitions =
        response.topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    // Ignore an authorization error, so that a user who may not describe the quorum can still wait for the rest.
    let is_known = |code: &i16| ErrorCode::from_code(*code) != ErrorCode::ClusterAuthorizationFailed;
    of_partitions.chain([response.error_code]).filter(is_known).try_for_each(|code| check(code, None))
}

fn names(
    topic: &MetadataResponseTopic,
    select: impl Fn(&MetadataResponsePartition) -> bool,
) -> impl Iterator<Item = String> {
    let selected = topic.partitions.iter().filter(move |partition| select(partition));
    selected.map(|partition| format!("{}-{}", topic.name.as_deref().unwrap_or_default(), partition.partition_index))
}

fn refuse_any(mut partitions: impl Iterator<Item = String>, problem: &str) -> Result<(), ClientError> {
    let Some(first) = partitions.next() else { return Ok(()) };
    Err(ClientError::failed(match partitions.count() {
        0 => format!("partition {first} has {problem}"),
        others => format!("partition {first} and {others} more have {problem}"),
    }))
}
