//! Describes topics. The number of requests does not depend on the number of topics.

use std::collections::BTreeMap;

use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, Denial, ErrorKind};
use odradek_client::kafka::relaying::check;
use odradek_common::ErrorCode;
use odradek_proto::admin::{
    ConfigResourceType, DescribeTopicRequest, DescribeTopicResponse, DescribeTopicsRequest, PartitionDescription,
};
use odradek_wire::describe_topic_partitions_request::{Cursor, TopicRequest};
use odradek_wire::metadata_response::MetadataResponsePartition;
use odradek_wire::{ApiKey, DescribeTopicPartitionsRequest};

use super::unanswered;
use crate::cluster::identity::{is_for_brokers, reachable_controllers};
use crate::cluster::partitions::ongoing_if_known;
use crate::cluster::{BrokerClient, ClusterAdmin, ClusterCall, DETOUR_MAX, NAMES_AT_ONCE, configs};

pub type TopicOutcome = Result<DescribeTopicResponse, ClientError>;

/// Partitions by topic name and index.
pub(crate) type PartitionsByTopic = BTreeMap<String, BTreeMap<i32, PartitionDescription>>;

impl ClusterCall for DescribeTopicRequest {
    const PREFERS_CONTROLLERS: bool = true;

    async fn through_brokers(self, brokers: &mut BrokerClient) -> TopicOutcome {
        let mut found = at_brokers(brokers, &[&self.name]).await?;
        found.remove(&self.name).unwrap_or_else(|| Err(unanswered(&self.name)))
    }
}

/// Returns the outcome of each name, in order.
///
/// # Errors
///
/// Fails as a whole if the cluster cannot be reached.
pub async fn describe_each(admin: &mut ClusterAdmin, names: &[String]) -> Result<Vec<TopicOutcome>, ClientError> {
    let mut outcomes = Vec::new();
    for batch in names.chunks(NAMES_AT_ONCE) {
        let found = if batch.len() > 1 { describe_batch(admin, batch).await? } else { BTreeMap::new() };
        for name in batch {
            // Controllers leave a topic out of a batch without saying whether it is missing or hidden.
            let outcome = match found.get(name) {
                Some(outcome) => outcome.clone(),
                None => admin.call(name, DescribeTopicRequest { name: name.clone(), ..Default::default() }).await,
            };
            match outcome {
                Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                outcome => outcomes.push(outcome),
            }
        }
    }
    Ok(outcomes)
}

/// Like [`ClusterAdmin::call`], this prefers the controllers, and leaves to the brokers what controllers do not show.
async fn describe_batch(
    admin: &mut ClusterAdmin,
    names: &[String],
) -> Result<BTreeMap<String, TopicOutcome>, ClientError> {
    let brokers = match admin {
        ClusterAdmin::Controllers(controllers) => return at_controllers(controllers, names).await,
        ClusterAdmin::Brokers(brokers) => brokers,
    };

    let mut found = BTreeMap::new();
    if let Some(mut controllers) = reachable_controllers(brokers, DETOUR_MAX).await? {
        match at_controllers(&mut controllers, names).await {
            Err(error) if is_for_brokers(&error) => {}
            result => found = result?,
        }
        brokers.known.lacks_active_controller = controllers.lacks_active;
    }
    let rest = Vec::from_iter(names.iter().filter(|name| !found.contains_key(*name)).map(String::as_str));
    if !rest.is_empty() {
        found.extend(at_brokers(brokers, &rest).await?);
    }
    Ok(found)
}

async fn at_controllers(admin: &mut Admin, names: &[String]) -> Result<BTreeMap<String, TopicOutcome>, ClientError> {
    let request = DescribeTopicsRequest { names: names.to_vec(), ..Default::default() };
    let mut found = BTreeMap::<String, TopicOutcome>::new();
    for topic in admin.call_stream("topics", request).await?.into_iter().flat_map(|part| part.topics) {
        // A large topic takes several entries.
        if let Some(Ok(first)) = found.get_mut(&topic.name) {
            first.partitions.extend(topic.partitions);
        } else {
            found.insert(topic.name.clone(), Ok(topic));
        }
    }
    Ok(found)
}

async fn at_brokers(brokers: &mut BrokerClient, names: &[&str]) -> Result<BTreeMap<String, TopicOutcome>, ClientError> {
    let mut outcomes = BTreeMap::new();
    let mut partitions = PartitionsByTopic::new();
    for topic in brokers.metadata(Some(names)).await?.topics {
        let name = topic.name.map(String::from).unwrap_or_default();
        let outcome = if ErrorCode::from_code(topic.error_code) == ErrorCode::InvalidTopicException {
            Err(ClientError::no_topic(&name))
        } else {
            check(&name, topic.error_code, None)
        };
        if outcome.is_ok() {
            partitions.insert(name.clone(), topic.partitions.into_iter().map(indexed_partition).collect());
        }
        let described = DescribeTopicResponse {
            name: name.clone(),
            topic_id: topic.topic_id.to_string(),
            internal: topic.is_internal,
            ..Default::default()
        };
        outcomes.insert(name, outcome.map(|()| described));
    }
    add_eligible_leaders(brokers, &mut partitions).await?;
    add_reassignments(brokers, &mut partitions).await;

    let resources = Vec::from_iter(partitions.keys().map(|name| (ConfigResourceType::Topic, name.clone())));
    for result in configs::describe(brokers, &resources, &[]).await? {
        let Some(outcome) = outcomes.get_mut(result.resource_name.as_str()) else { continue };
        let Ok(topic) = outcome else { continue };
        match configs::own_in(result) {
            Ok(own) => topic.configs = own.configs,
            Err(error) if error.denial() == Some(Denial::Permission) => topic.configs_hidden = true,
            Err(error) => *outcome = Err(error),
        }
    }

    for topic in outcomes.values_mut().flatten() {
        topic.partitions = partitions.remove(&topic.name).unwrap_or_default().into_values().collect();
    }
    Ok(outcomes)
}

fn indexed_partition(partition: MetadataResponsePartition) -> (i32, PartitionDescription) {
    let described = PartitionDescription {
        partition: partition.partition_index,
        leader: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        partition_epoch: -1,
        replicas: partition.replica_nodes,
        isr: partition.isr_nodes,
        ..Default::default()
    };
    (described.partition, described)
}

async fn add_reassignments(brokers: &mut BrokerClient, topics: &mut PartitionsByTopic) {
    // A running reassignment normally has a replica outside the ISR. Skipping the query otherwise lets a topic be
    // described without a controller.
    if topics.values().flat_map(BTreeMap::values).all(|one| one.isr.len() >= one.replicas.len()) {
        return;
    }
    for one in ongoing_if_known(brokers).await.unwrap_or_default() {
        if let Some(partition) = topics.get_mut(&one.topic).and_then(|topic| topic.get_mut(&one.partition)) {
            partition.adding_replicas = one.adding;
            partition.removing_replicas = one.removing;
        }
    }
}

pub(crate) async fn add_eligible_leaders(
    brokers: &mut BrokerClient,
    topics: &mut PartitionsByTopic,
) -> Result<(), ClientError> {
    let asked = topics.keys().map(|name| TopicRequest { name: name.as_str().into(), ..Default::default() });
    let mut request = DescribeTopicPartitionsRequest { topics: asked.collect(), ..Default::default() };
    // A request without topics would describe all of them.
    while !topics.is_empty() && brokers.serves(ApiKey::DescribeTopicPartitions, 0).await? {
        let page = brokers.call((0, 0), &request).await?;
        for topic in page.topics {
            let Some(partitions) = topics.get_mut(topic.name.as_deref().unwrap_or_default()) else { continue };
            for one in topic.partitions {
                if let Some(partition) = partitions.get_mut(&one.partition_index) {
                    partition.elr = one.eligible_leader_replicas.unwrap_or_default();
                    partition.last_known_elr = one.last_known_elr.unwrap_or_default();
                }
            }
        }
        let Some(next) = page.next_cursor else { break };
        request.cursor =
            Some(Cursor { topic_name: next.topic_name, partition_index: next.partition_index, ..Default::default() });
    }
    Ok(())
}
