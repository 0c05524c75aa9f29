//! TxnOffsetCommit: stores offsets that take effect when their transaction commits (KIP-98, KIP-447).

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::coordinator::InTransaction;
use odradek_broker_core::group::{GroupRequest, OFFSETS_TOPIC};
use odradek_broker_core::transaction::Producer;
use odradek_broker_services::coordinators::ClientConnection;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId, TopicIdPartition, VerificationGuard};
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_commit_response::OffsetCommitResponseTopic;
use odradek_wire::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use odradek_wire::txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic};
use odradek_wire::{ApiKey, OffsetCommitRequest, TxnOffsetCommitRequest, TxnOffsetCommitResponse};

use super::dispatch::ClientRequest;
use super::enlist::{Enlisting, VERIFICATIONS_MAX};
use super::late_requests::GuardedResponse;
use super::offset_commit::{committed, refused};
use super::{Api, HandlerOutcome, Operation, Resource};
use odradek_broker_replica::UnverifiedBatch;

/// The first version whose clients understand COORDINATOR_LOAD_IN_PROGRESS.
const LOAD_IN_PROGRESS: i16 = 2;

/// The first TxnOffsetCommit version whose clients understand TRANSACTION_ABORTABLE. From the next version on, the
/// broker adds the group's `__consumer_offsets` partition to the transaction.
const TRANSACTION_ABORTABLE: i16 = 4;

/// The first version that names topics by id.
const TOPIC_IDS: i16 = 6;

impl Api {
    pub(super) fn txn_offset_commit(
        self: &Arc<Self>,
        client_request: ClientRequest<TxnOffsetCommitRequest>,
        connection: ClientConnection,
    ) -> HandlerOutcome<GuardedResponse<TxnOffsetCommitResponse>> {
        let ClientRequest { context, version, body: mut request, permit } = client_request;
        let mut topics: Vec<_> = std::mem::take(&mut request.topics).into_iter().map(to_commit).collect();
        let may = |operation, resource| self.authorize(&context, ApiKey::TxnOffsetCommit, operation, resource);
        let refusal = if !may(Operation::Write, Resource::TransactionalId(&request.transactional_id)) {
            Some(ErrorCode::TransactionalIdAuthorizationFailed)
        } else if !may(Operation::Read, Resource::Group(&request.group_id)) {
            Some(ErrorCode::GroupAuthorizationFailed)
        } else {
            None
        };
        if let Some(error) = refusal {
            return HandlerOutcome::Done(
                response(version, topics.iter().map(|topic| refused(topic, error)).collect()).into(),
            );
        }

        let draft = self.draft_commit(&context, ApiKey::TxnOffsetCommit, version >= TOPIC_IDS, &mut topics);
        if topics.is_empty() {
            return HandlerOutcome::Done(response(version, draft.topics).into());
        }
        if request.group_id.is_empty() {
            return HandlerOutcome::Done(
                response(version, draft.filled(&self.cache.image(), Err(ErrorCode::InvalidGroupId))).into(),
            );
        }

        let api = self.clone();
        HandlerOutcome::waiting(async move {
            let committed = api.commit_in_transaction(&connection, version, &request, topics).await;
            drop(permit);
            GuardedResponse::of(committed, |committed| response(version, draft.filled(&api.cache.image(), committed)))
        })
    }

    async fn commit_in_transaction(
        self: &Arc<Self>,
        connection: &ClientConnection,
        version: i16,
        request: &TxnOffsetCommitRequest,
        topics: Vec<OffsetCommitRequestTopic>,
    ) -> Result<Vec<OffsetCommitResponseTopic>, ErrorCode> {
        let transaction = InTransaction {
            producer: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
            guard: self.enlist_offsets(version, request).await?,
        };
        let commit = OffsetCommitRequest {
            group_id: request.group_id.clone(),
            generation_id_or_member_epoch: request.generation_id_or_member_epoch,
            member_id: request.member_id.clone(),
            group_instance_id: request.group_instance_id.clone(),
            retention_time_ms: -1,
            topics,
            ..OffsetCommitRequest::default()
        };
        let commit = GroupRequest::CommitInTransaction { transaction, request: commit, api_version: version };
        self.groups.commit_in_transaction(connection, &request.group_id, commit).wait().await.and_then(committed)
    }

    /// Ensures that the group's `__consumer_offsets` partition is part of the transaction. Returns the verification
    /// guard for the append, or `None` if the partition is already known to be part of it, or if verification is
    /// disabled and `version` is below 5.
    async fn enlist_offsets(
        self: &Arc<Self>,
        version: i16,
        request: &TxnOffsetCommitRequest,
    ) -> Result<Option<VerificationGuard>, ErrorCode> {
        let index = self.groups.partition_for(&request.group_id);
        let topic_id = self.cache.image().topic_id(OFFSETS_TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let enlisting = Enlisting::of_version(version, TRANSACTION_ABORTABLE);
        let producer = Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let batch = UnverifiedBatch {
            producer: producer.id,
            epoch: producer.epoch,
            sequence: -1,
            bumps_epoch: enlisting.bumps_epoch(),
        };

        let begin = || {
            let begun = self.replicas.begin_verification(TopicIdPartition { topic_id, partition: index }, batch);
            begun.map_err(|error| of_coordinator(error.code))
        };
        let mut guard = begin()?;
        for _ in 0..VERIFICATIONS_MAX {
            if guard.is_none() {
                return Ok(None);
            }

            let partition = (Arc::from(OFFSETS_TOPIC), index.0);
            let errors = self.enlist(&request.transactional_id, producer, vec![partition], enlisting).await;
            match errors.first() {
                Some(ErrorCode::None) => {}
                Some(error) => return Err(of_coordinator(*error)),
                None => return Err(ErrorCode::UnknownServerError),
            }
            // A marker of the previous transaction may have invalidated the verification meanwhile, which changes the
            // guard.
            let now = begin()?;
            if now == guard {
                return Ok(guard);
            }
            guard = now;
        }
        // Clients retry after this error. `response` translates it for those that do not know it.
        if guard.is_none() { Ok(None) } else { Err(ErrorCode::CoordinatorLoadInProgress) }
    }
}

/// Translates a partition's error into one that a group coordinator returns.
fn of_coordinator(error: ErrorCode) -> ErrorCode {
    match error {
        // Older clients do not retry after NETWORK_EXCEPTION.
        ErrorCode::NetworkException => ErrorCode::CoordinatorLoadInProgress,
        error => odradek_broker_core::coordinator::response_error(error),
    }
}

/// Converts a topic to its form in OffsetCommit.
fn to_commit(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
        ..OffsetCommitRequestPartition::default()
    });
    OffsetCommitRequestTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..OffsetCommitRequestTopic::default()
    }
}

fn response(version: i16, topics: Vec<OffsetCommitResponseTopic>) -> TxnOffsetCommitResponse {
    let known = |error_code: i16| {
        let is_unknown = version < LOAD_IN_PROGRESS && error_code == ErrorCode::CoordinatorLoadInProgress.code();
        if is_unknown { ErrorCode::CoordinatorNotAvailable.code() } else { error_code }
    };
    let topics = topics.into_iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: (topic.partitions.into_iter())
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: known(partition.error_code),
                ..TxnOffsetCommitResponsePartition::default()
            })
            .collect(),
        ..TxnOffsetCommitResponseTopic::default()
    });
    TxnOffsetCommitResponse { topics: topics.collect(), ..TxnOffsetCommitResponse::default() }
}
