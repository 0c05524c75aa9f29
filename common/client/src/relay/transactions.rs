//! Describes producers and transactions, fences producers, and aborts hanging transactions (KIP-664).

use odradek_common::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{ErrorCode, TopicPartition};
use odradek_proto::admin as proto;
use odradek_wire::describe_producers_request::TopicRequest;
use odradek_wire::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use odradek_wire::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest, InitProducerIdRequest,
    ListTransactionsRequest, Str, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use crate::relay::client::each;
use crate::relay::coordinators::{CoordinatorKey, CoordinatorResponse, first_code};
use crate::relay::leaders::{LeaderQuery, selected};
use crate::relay::status::{checked, omitted, outcome, settled};
use crate::relay::{Relay, RelayedChange};

const LIST_TRANSACTIONS: i16 = 2;
const DESCRIBE_TRANSACTIONS: i16 = 0;
const INIT_PRODUCER_ID: i16 = 4;
const TRANSACTIONS_TOPIC: &str = "__transaction_state";

#[derive(Clone, Copy)]
struct ProducersQuery;

impl LeaderQuery for ProducersQuery {
    type Request = DescribeProducersRequest;
    type Answer = Vec<proto::ActiveProducer>;
    const VERSION: i16 = 0;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> DescribeProducersRequest {
        let topics = topics.map(|(name, queries)| TopicRequest {
            name,
            partition_indexes: queries.into_iter().map(|(index, _)| index).collect(),
            ..Default::default()
        });
        DescribeProducersRequest { topics: topics.collect(), ..Default::default() }
    }

    fn answers(response: DescribeProducersResponse, mut report: impl FnMut(&str, i32, i16, Self::Answer)) {
        for topic in response.topics {
            for partition in topic.partitions {
                let producers = partition.active_producers.iter().map(|one| proto::ActiveProducer {
                    producer_id: one.producer_id,
                    producer_epoch: one.producer_epoch,
                    last_sequence: one.last_sequence,
                    last_timestamp_ms: one.last_timestamp,
                    coordinator_epoch: one.coordinator_epoch,
                    transaction_start_offset: Some(one.current_txn_start_offset).filter(|offset| *offset >= 0),
                });
                report(&topic.name, partition.partition_index, partition.error_code, producers.collect());
            }
        }
    }
}

pub async fn describe_producers(
    relay: &Relay,
    request: proto::DescribeProducersRequest,
) -> Result<proto::DescribeProducersResponse, ApiError> {
    let found = relay.ask_leaders(selected(relay, &request.topics, ProducersQuery)).await;
    let partitions = found.partitions.into_iter().map(|(at, result)| {
        let (error, message) = outcome(&result);
        proto::PartitionProducers {
            topic: at.topic,
            partition: at.partition.0,
            producers: result.unwrap_or_default(),
            error,
            message,
        }
    });
    Ok(proto::DescribeProducersResponse { partitions: partitions.collect(), ..Default::default() })
}

pub async fn list_transactions(
    relay: &Relay,
    request: proto::ListTransactionsRequest,
) -> Result<proto::ListTransactionsResponse, ApiError> {
    let request = ListTransactionsRequest {
        state_filters: request.states.iter().map(Str::from).collect(),
        producer_id_filters: request.producer_ids,
        duration_filter: request.longer_than_ms.unwrap_or(-1),
        transactional_id_pattern: (!request.pattern.is_empty()).then(|| request.pattern.into()),
        ..Default::default()
    };
    let (responses, failures) =
        relay.ask_coordinators(TRANSACTIONS_TOPIC, LIST_TRANSACTIONS, &request, |response| response.error_code).await?;

    let mut transactions = Vec::new();
    for (broker, response) in responses {
        if let Some(state) = response.unknown_state_filters.first() {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                format!("`{state}` is not a transaction state, such as `Ongoing`"),
            ));
        }
        transactions.extend(response.transaction_states.into_iter().map(|one| proto::TransactionListing {
            transactional_id: one.transactional_id.into(),
            producer_id: one.producer_id,
            state: one.transaction_state.into(),
            coordinator: broker.0,
        }));
    }

    transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok(proto::ListTransactionsResponse { transactions, failures, ..Default::default() })
}

pub async fn describe_transactions(
    relay: &Relay,
    request: proto::DescribeTransactionsRequest,
) -> Result<proto::DescribeTransactionsResponse, ApiError> {
    let transactions = describe_all(relay, request.transactional_ids, Operation::Describe).await;
    Ok(proto::DescribeTransactionsResponse { transactions, ..Default::default() })
}

/// Describes each transactional ID on which the operator has the `needed` permission, and returns an error row for the
/// others.
async fn describe_all(relay: &Relay, ids: Vec<String>, needed: Operation) -> Vec<proto::TransactionDescription> {
    let described = each(ids, |transactional_id| async move {
        let result = match relay.authorize(needed, Resource::TransactionalId(&transactional_id)) {
            Ok(()) => describe(relay, &transactional_id).await,
            Err(denial) => Err(denial),
        };
        let (error, message) = outcome(&result);
        proto::TransactionDescription { transactional_id, error, message, ..result.unwrap_or_default() }
    });
    described.await
}

async fn describe(relay: &Relay, id: &str) -> Result<proto::TransactionDescription, ApiError> {
    let key = CoordinatorKey::Transaction(id);
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()], ..Default::default() };
    let answer = relay.ask_coordinator(key, DESCRIBE_TRANSACTIONS, &request, |response| {
        first_code(response.transaction_states.iter().map(|state| state.error_code))
    });
    let CoordinatorResponse { coordinator, mut response } = answer.await?;
    let state = response.transaction_states.pop().ok_or_else(|| omitted(key))?;
    checked(state.error_code, key)?;

    let topics = state
        .topics
        .into_iter()
        .map(|one| proto::TopicPartitions { topic: one.topic.into(), partitions: one.partitions });
    Ok(proto::TransactionDescription {
        state: state.transaction_state.into(),
        producer_id: state.producer_id,
        producer_epoch: state.producer_epoch.into(),
        timeout_ms: state.transaction_timeout_ms,
        started_at_ms: Some(state.transaction_start_time_ms).filter(|time| *time >= 0),
        topics: topics.collect(),
        coordinator: coordinator.id.0,
        ..Default::default()
    })
}

impl RelayedChange for proto::FenceProducersRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::FenceProducersResponse, ApiError> {
        let transactions = describe_all(relay, self.transactional_ids.clone(), Operation::Write).await;
        Ok(proto::FenceProducersResponse { transactions, ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::FenceProducersResponse) -> Result<(), ApiError> {
        let rows = plan.transactions.iter_mut().filter(|row| row.error.is_empty()).collect();
        each(rows, |row| fence(relay, row)).await.into_iter().collect()
    }

    fn summary(&self) -> String {
        format!("fence the producers of {}", self.transactional_ids.join(", "))
    }
}

/// Fences the current producer by initialising a new one with the same transactional ID. That producer runs no
/// transaction, so the shortest timeout will do.
async fn fence(relay: &Relay, row: &mut proto::TransactionDescription) -> Result<(), ApiError> {
    let key = CoordinatorKey::Transaction(&row.transactional_id);
    let request = InitProducerIdRequest {
        transactional_id: Some(row.transactional_id.as_str().into()),
        transaction_timeout_ms: 1,
        ..Default::default()
    };
    let answer =
        relay.ask_coordinator(key, INIT_PRODUCER_ID, &request, |response| ErrorCode::from_code(response.error_code));
    (row.error, row.message) = settled(&checked(answer.await?.response.error_code, key))?;
    Ok(())
}

/// A WriteTxnMarkers query that writes an abort marker for this producer.
#[derive(Clone, Copy)]
struct AbortQuery(proto::ActiveProducer);

impl LeaderQuery for AbortQuery {
    type Request = WriteTxnMarkersRequest;
    type Answer = ();
    const VERSION: i16 = 1;
    /// A second marker would abort the producer's next transaction.
    const IS_IDEMPOTENT: bool = false;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> WriteTxnMarkersRequest {
        let markers = topics.flat_map(|(name, queries)| {
            queries.into_iter().map(move |(index, Self(producer))| WritableTxnMarker {
                producer_id: producer.producer_id,
                producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX),
                transaction_result: false,
                coordinator_epoch: producer.coordinator_epoch.max(0),
                topics: vec![WritableTxnMarkerTopic {
                    name: name.clone(),
                    partition_indexes: vec![index],
                    ..Default::default()
                }],
                ..Default::default()
            })
        });
        WriteTxnMarkersRequest { markers: markers.collect(), ..Default::default() }
    }

    fn answers(response: WriteTxnMarkersResponse, mut report: impl FnMut(&str, i32, i16, ())) {
        for topic in response.markers.iter().flat_map(|marker| &marker.topics) {
            topic.partitions.iter().for_each(|one| report(&topic.name, one.partition_index, one.error_code, ()));
        }
    }
}

impl RelayedChange for proto::AbortTransactionRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::AbortTransactionResponse, ApiError> {
        // Brokers accept a marker from a caller with either CLUSTER_ACTION or ALTER on the cluster.
        let for_marker = relay.permits(&relay.image(), Operation::ClusterAction, Resource::Cluster);
        for_marker.or_else(|_| relay.authorize(Operation::Alter, Resource::Cluster))?;
        relay.authorize(Operation::Read, Resource::Topic(&self.topic))?;

        let at = TopicPartition::new(&self.topic, self.partition());
        let offset = self.start_offset();
        let producer = owner(relay, &at, offset).await?.ok_or_else(|| {
            let message =
                format!("{at} has no open transaction from offset {offset}; DescribeProducers lists the open ones");
            ApiError::new(ErrorCode::ResourceNotFound, message)
        })?;

        if !self.force
            && let Some(running) = running_transaction(relay, &at, producer.producer_id).await?
        {
            let message = format!(
                "the transaction of {} does not hang; FenceProducers aborts it in all partitions, and `force` in {at} alone",
                running.transactional_id
            );
            return Err(ApiError::new(ErrorCode::InvalidTxnState, message));
        }
        Ok(proto::AbortTransactionResponse { producer: Some(producer), ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::AbortTransactionResponse) -> Result<(), ApiError> {
        let at = TopicPartition::new(&self.topic, self.partition());
        // Check that the planned transaction is still open, since an earlier attempt may have aborted it. A marker
        // would end any later transaction of the producer too.
        match owner(relay, &at, self.start_offset()).await?.zip(plan.producer) {
            Some((present, planned)) if present.producer_id == planned.producer_id => {
                write_abort_marker(relay, &at, present).await
            }
            _ => Ok(()),
        }
    }

    fn summary(&self) -> String {
        format!("abort the transaction at offset {} of {}-{}", self.start_offset(), self.topic, self.partition())
    }
}

/// Returns the producer whose open transaction starts at `offset`, if there is one.
pub async fn owner(relay: &Relay, at: &TopicPartition, offset: i64) -> Result<Option<proto::ActiveProducer>, ApiError> {
    let producers = relay.ask_leaders([(at.clone(), ProducersQuery)].into()).await.of(at)?;
    Ok(producers.into_iter().find(|producer| producer.transaction_start_offset == Some(offset)))
}

/// Aborts the producer's open transaction in this partition only. Check with [`running_transaction`] first that it is
/// really hanging.
pub async fn write_abort_marker(
    relay: &Relay,
    at: &TopicPartition,
    producer: proto::ActiveProducer,
) -> Result<(), ApiError> {
    let answers = relay.ask_leaders([(at.clone(), AbortQuery(producer))].into()).await;
    match answers.of(at) {
        Err(error) if !answers.silent.is_empty() => {
            let advice = "the transaction may have been aborted, so check with `odradek topic producers` first";
            Err(ApiError::new(error.code, format!("{}; {advice}", error.message)))
        }
        result => result,
    }
}

/// Returns the producer's transaction if it includes this partition and its coordinator is still running it. Writing a
/// marker to one partition would break such a transaction's atomicity.
///
/// # Errors
///
/// Fails if a coordinator does not respond, or if the producer is not listed and the caller lacks DESCRIBE on `*`.
pub async fn running_transaction(
    relay: &Relay,
    at: &TopicPartition,
    producer_id: i64,
) -> Result<Option<proto::TransactionDescription>, ApiError> {
    let of_producer = proto::ListTransactionsRequest { producer_ids: vec![producer_id], ..Default::default() };
    let mut listed = list_transactions(relay, of_producer).await?;
    if let Some(failure) = listed.failures.pop() {
        return Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, failure.message));
    }
    if listed.transactions.is_empty() && !may_describe_all(relay).await? {
        let message = format!(
            "the transactional ID of producer {producer_id} may be hidden, because the caller lacks DESCRIBE on all of them"
        );
        return Err(ApiError::new(ErrorCode::TransactionalIdAuthorizationFailed, message));
    }

    for proto::TransactionListing { transactional_id, .. } in listed.transactions {
        let described = describe(relay, &transactional_id).await?;
        if described.topics.iter().any(|one| one.topic == at.topic && one.partitions.contains(&at.partition.0)) {
            return Ok(Some(proto::TransactionDescription { transactional_id, ..described }));
        }
    }
    Ok(None)
}

/// Returns true if the caller may describe the transactional ID `*`, which no ACL for another name or prefix allows. An
/// ACL for particular IDs can still hide those. Any broker can tell, because it authorizes a request before it checks
/// whether it is the coordinator.
async fn may_describe_all(relay: &Relay) -> Result<bool, ApiError> {
    let request = DescribeTransactionsRequest { transactional_ids: vec!["*".into()], ..Default::default() };
    let state = relay.ask_any(DESCRIBE_TRANSACTIONS, &request).await?.transaction_states.pop();
    let state = state.ok_or_else(|| omitted(CoordinatorKey::Transaction("*")))?;
    Ok(ErrorCode::from_code(state.error_code) != ErrorCode::TransactionalIdAuthorizationFailed)
}
