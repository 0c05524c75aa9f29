//! Implements the admin calls on topics over the Kafka protocol.

pub mod changes;
pub mod deleted;
pub mod descriptions;
pub mod logs;
pub mod tiers;
pub mod verification;

use std::collections::BTreeMap;

use odradek_client::error::ClientError;
use odradek_client::kafka::relaying::{check_outcome, only, outcome};
use odradek_common::{ErrorCode, Uuid};
use odradek_metadata::is_under_replicated;
use odradek_proto::admin as proto;
use odradek_wire::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use odradek_wire::create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig};
use odradek_wire::delete_topics_request::DeleteTopicState;
use odradek_wire::{CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, own};
use prost::Message;

use super::{BrokerClient, ClusterCall};

impl ClusterCall for proto::CreateTopicRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let created = only(create_batch(brokers, &[&self], self.validate_only).await?)??;
        if !self.validate_only {
            await_partitions(brokers, &self.name, created.partitions).await;
        }
        Ok(created)
    }
}

/// Creates topics with one request, and returns the outcome of each, in order. `claims` is absent only if the cluster
/// does not report claims.
async fn create_batch(
    brokers: &mut BrokerClient,
    topics: &[&proto::CreateTopicRequest],
    validate_only: bool,
) -> Result<Vec<Result<proto::CreateTopicResponse, ClientError>>, ClientError> {
    let request = CreateTopicsRequest {
        topics: topics.iter().copied().map(creatable).collect(),
        timeout_ms: brokers.timeout_ms(),
        validate_only,
        unknown_tagged_fields: vec![own::numbers_field(own::TOPIC_NAME_CLAIMS, [])],
    };
    let response = brokers.call((5, 7), &request).await?;
    let results = BTreeMap::from_iter(response.topics.iter().map(|result| (result.name.as_str(), result)));

    let outcomes = topics.iter().map(|proto::CreateTopicRequest { name, .. }| {
        let created = results.get(name.as_str()).ok_or_else(|| unanswered(name))?;
        check_outcome(&request, name, created.error_code, created.error_message.clone())
            .map_err(|error| with_throttle_time(error, response.throttle_time_ms))?;
        let claims = own::field(&created.unknown_tagged_fields, own::TOPIC_NAME_CLAIMS);
        Ok(proto::CreateTopicResponse {
            claims: claims.and_then(|field| proto::TopicNameClaims::decode(&field[..]).ok()),
            topic_id: created.topic_id.to_string(),
            partitions: created.num_partitions,
            replication_factor: created.replication_factor.into(),
            ..Default::default()
        })
    });
    Ok(outcomes.collect())
}

pub(super) fn unanswered(topic: &str) -> ClientError {
    ClientError::failed(format!("the cluster's response lacks topic {topic}"))
}

fn creatable(request: &proto::CreateTopicRequest) -> CreatableTopic {
    let assignments = request.assignments.iter().map(|one| CreatableReplicaAssignment {
        partition_index: one.partition(),
        broker_ids: one.brokers.clone(),
        ..Default::default()
    });
    let configs = request.configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    });
    CreatableTopic {
        name: request.name.as_str().into(),
        num_partitions: request.partitions.unwrap_or(-1),
        replication_factor: request.replication_factor.unwrap_or(-1) as i16,
        assignments: assignments.collect(),
        configs: configs.collect(),
        ..Default::default()
    }
}

impl ClusterCall for proto::CreatePartitionsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let request = CreatePartitionsRequest {
            topics: vec![added_partitions(&self)],
            timeout_ms: brokers.timeout_ms(),
            validate_only: self.validate_only,
            ..Default::default()
        };

        let response = brokers.call((0, 3), &request).await?;
        let result = only(response.results)?;
        check_outcome(&request, &self.name, result.error_code, result.error_message)
            .map_err(|error| with_throttle_time(error, response.throttle_time_ms))?;
        if !self.validate_only {
            await_partitions(brokers, &self.name, self.partitions).await;
        }
        Ok(Default::default())
    }
}

impl ClusterCall for proto::BatchCreatePartitionsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let request = CreatePartitionsRequest {
            topics: self.topics.iter().map(added_partitions).collect(),
            timeout_ms: brokers.timeout_ms(),
            validate_only: self.validate_only,
            ..Default::default()
        };
        let results = brokers.call((0, 3), &request).await?.results.into_iter().map(|one| {
            let (error, message) = outcome(one.error_code, one.error_message);
            proto::TopicOutcome { name: one.name.into(), error, message, ..Default::default() }
        });
        let topics = Vec::from_iter(results);

        // The topics grow in one change of the metadata, so a broker that knows one of them knows all.
        let is_grown = |name: &str| topics.iter().any(|one| one.name == name && one.error.is_empty());
        if !self.validate_only
            && let Some(last) = self.topics.iter().rfind(|topic| is_grown(&topic.name))
        {
            let in_doubt = brokers.in_doubt;
            await_partitions(brokers, &last.name, last.partitions).await;
            brokers.in_doubt = in_doubt;
        }
        Ok(proto::TopicOutcomes { topics, ..Default::default() })
    }
}

fn added_partitions(request: &proto::CreatePartitionsRequest) -> CreatePartitionsTopic {
    let assignments = request
        .assignments
        .iter()
        .map(|one| CreatePartitionsAssignment { broker_ids: one.brokers.clone(), ..Default::default() });
    CreatePartitionsTopic {
        name: request.name.as_str().into(),
        count: request.partitions,
        assignments: (!request.assignments.is_empty()).then(|| assignments.collect()),
        ..Default::default()
    }
}

fn with_throttle_time(error: ClientError, throttle_time_ms: i32) -> ClientError {
    ClientError { throttle_time_ms: throttle_time_ms.try_into().unwrap_or(0), ..error }
}

/// Waits until the connected broker reports `count` partitions for the topic. Apache Kafka responds before the broker
/// has learned of the change, so the next command in a script could otherwise miss the partitions.
async fn await_partitions(brokers: &mut BrokerClient, topic: &str, count: i32) {
    let world = brokers.world.clone();
    let limit = brokers.timeout;
    let visible = async {
        while let Ok(metadata) = brokers.metadata(Some(&[topic])).await
            && metadata.topics.iter().any(|topic| (topic.partitions.len() as i32) < count)
        {
            world.sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    // Ignore a timeout, because the change has been made whether or not this broker catches up.
    let _ = world.timeout(limit, visible).await;
}

impl ClusterCall for proto::ListTopicsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let topics = brokers.metadata(None).await?.topics;
        let mut all = topics.iter().flat_map(|topic| &topic.partitions);
        let may_move = all.any(|one| one.isr_nodes.len() < one.replica_nodes.len());
        let moves =
            if may_move { super::partitions::ongoing_if_known(brokers).await.unwrap_or_default() } else { Vec::new() };
        let adding: BTreeMap<_, _> = moves.iter().map(|one| ((&*one.topic, one.partition), &one.adding[..])).collect();

        let topics = topics.into_iter().filter(|topic| self.include_internal || !topic.is_internal).map(|topic| {
            let name = topic.name.map(String::from).unwrap_or_default();
            let partitions = || topic.partitions.iter();
            let adding = |index: i32| adding.get(&(&*name, index)).copied().unwrap_or_default();
            let short = partitions().filter(|one| {
                is_under_replicated(one.isr_nodes.len(), &one.replica_nodes, adding(one.partition_index))
            });
            let under_replicated = short.count() as i32;
            let first = partitions().find(|one| one.partition_index == 0);
            let settled = first.iter().flat_map(|first| &first.replica_nodes).filter(|id| !adding(0).contains(id));
            let replication_factor = settled.count() as i32;

            proto::TopicListing {
                topic_id: topic.topic_id.to_string(),
                partitions: partitions().len() as i32,
                replication_factor,
                internal: topic.is_internal,
                under_replicated,
                offline: partitions().filter(|one| one.leader_id < 0).count() as i32,
                name,
            }
        });

        let mut topics: Vec<_> = topics.collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(proto::ListTopicsResponse { topics, ..Default::default() })
    }
}

impl ClusterCall for proto::DeleteTopicRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        assert!(!self.validate_only, "Kafka's DeleteTopics has no dry run");
        let request = DeleteTopicsRequest {
            topic_names: vec![self.name.as_str().into()],
            timeout_ms: brokers.timeout_ms(),
            ..Default::default()
        };
        let result = only(brokers.call((1, 5), &request).await?.responses)?;
        check_outcome(&request, &self.name, result.error_code, result.error_message).map(|()| Default::default())
    }
}

/// Deletes the topics by ID, not by name.
impl ClusterCall for proto::BatchDeleteTopicsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        assert!(!self.validate_only, "Kafka's DeleteTopics has no dry run");
        let id = |topic: &proto::DeleteTopicRequest| topic.topic_id.parse::<Uuid>().unwrap_or_default();
        let topics =
            self.topics.iter().map(|topic| DeleteTopicState { name: None, topic_id: id(topic), ..Default::default() });
        let request =
            DeleteTopicsRequest { topics: topics.collect(), timeout_ms: brokers.timeout_ms(), ..Default::default() };
        let results = brokers.call((6, 6), &request).await?.responses.into_iter();
        let mut results: BTreeMap<_, _> =
            results.map(|one| (one.topic_id, outcome(one.error_code, one.error_message))).collect();
        let topics = self.topics.into_iter().map(|topic| {
            let (error, message) =
                results.remove(&id(&topic)).unwrap_or_else(|| outcome(ErrorCode::UnknownServerError.code(), None));
            proto::TopicOutcome { name: topic.name, topic_id: topic.topic_id, error, message }
        });
        Ok(proto::TopicOutcomes { topics: topics.collect(), ..Default::default() })
    }
}
