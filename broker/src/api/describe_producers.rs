//! DescribeProducers (KIP-664): returns a partition's active producers and their open transactions.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_common::security::NodeKind;
use odradek_common::topic_name;
use odradek_common::{ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_wire::describe_producers_request::DescribeProducersRequest;
use odradek_wire::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use odradek_wire::{ApiKey, Str};

use super::dispatch::ClientRequest;
use super::repeats::RepeatLimit;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};
use odradek_broker_replica::ActiveProducer;

/// A partition's error code and optional error message.
type ProducersRefusal = (ErrorCode, Option<Str>);

impl Api {
    pub(super) fn describe_producers(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeProducersRequest>,
    ) -> HandlerOutcome<DescribeProducersResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let mut repeats = RepeatLimit::new();
        let topics = request.topics.into_iter().map(|topic| {
            let checked = self.check_producers_topic(&context, &topic.name);
            let indexes = topic.partition_indexes.iter().filter(|index| repeats.admits((topic.name.clone(), **index)));
            let partitions = indexes.map(|index| {
                let producers = checked.clone().and_then(|()| self.producers(&topic.name, *index));
                partition_response(*index, producers)
            });
            let partitions = partitions.collect();
            TopicResponse { name: topic.name, partitions, ..TopicResponse::default() }
        });
        HandlerOutcome::Done(DescribeProducersResponse {
            topics: topics.collect(),
            ..DescribeProducersResponse::default()
        })
    }

    fn check_producers_topic(&self, context: &RequestContext, name: &str) -> Result<(), ProducersRefusal> {
        if let Some(problem) = topic_name::problem(name) {
            return Err(refused(ErrorCode::InvalidTopicException, &problem));
        }
        // A broker with a node certificate needs no READ permission. Brokers use this request to name the transactional
        // producers in backups in the object store.
        let is_broker = context.identity.node.is_some_and(|node| node.kind == NodeKind::Broker);
        if !is_broker && !self.authorize(context, ApiKey::DescribeProducers, Operation::Read, Resource::Topic(name)) {
            return Err(refused(ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."));
        }
        Ok(())
    }

    fn producers(&self, name: &str, index: i32) -> Result<Vec<ActiveProducer>, ProducersRefusal> {
        let image = self.cache.image();
        let Some(topic) = image.topic_by_name(name) else {
            let message = "This server does not host this topic-partition.";
            return Err(refused(ErrorCode::UnknownTopicOrPartition, message));
        };
        let partition = PartitionIndex(index);
        if topic.partition(partition).is_none() {
            return Err((ErrorCode::UnknownTopicOrPartition, None));
        }
        let id = TopicIdPartition { topic_id: topic.id, partition };
        self.replicas.active_producers(id).map_err(|error| (error.code, None))
    }
}

fn refused(code: ErrorCode, message: &str) -> ProducersRefusal {
    (code, Some(Str::from(message)))
}

fn partition_response(
    partition_index: i32,
    producers: Result<Vec<ActiveProducer>, ProducersRefusal>,
) -> PartitionResponse {
    match producers {
        Ok(producers) => PartitionResponse {
            partition_index,
            active_producers: producers.iter().map(producer_state).collect(),
            ..PartitionResponse::default()
        },
        Err((error, error_message)) => PartitionResponse {
            partition_index,
            error_code: error.code(),
            error_message,
            ..PartitionResponse::default()
        },
    }
}

fn producer_state(producer: &ActiveProducer) -> ProducerState {
    ProducerState {
        producer_id: producer.producer_id.0,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_timestamp.0,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.txn_start_offset.map_or(-1, |offset| offset.0),
        ..ProducerState::default()
    }
}
