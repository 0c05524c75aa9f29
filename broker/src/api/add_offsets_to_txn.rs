//! AddOffsetsToTxn: adds a group's partition of `__consumer_offsets` to a transaction.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::group::OFFSETS_TOPIC;
use odradek_broker_core::transaction::{Producer, TransactionVersion};
use odradek_broker_services::coordinators::ClientConnection;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId};
use odradek_wire::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey};

use super::add_partitions_to_txn::PRODUCER_FENCED;
use super::dispatch::ClientRequest;
use super::late_requests::GuardedResponse;
use super::{Api, HandlerOutcome, Operation, Resource};

impl Api {
    pub(super) fn add_offsets_to_txn(
        self: &Arc<Self>,
        client_request: ClientRequest<AddOffsetsToTxnRequest>,
        connection: ClientConnection,
    ) -> HandlerOutcome<GuardedResponse<AddOffsetsToTxnResponse>> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let id = Resource::TransactionalId(&request.transactional_id);
        if !self.authorize(&context, ApiKey::AddOffsetsToTxn, Operation::Write, id) {
            return HandlerOutcome::Done(answer(ErrorCode::TransactionalIdAuthorizationFailed).into());
        }
        if !self.authorize(&context, ApiKey::AddOffsetsToTxn, Operation::Read, Resource::Group(&request.group_id)) {
            return HandlerOutcome::Done(answer(ErrorCode::GroupAuthorizationFailed).into());
        }
        if request.transactional_id.is_empty() {
            return HandlerOutcome::Done(answer(ErrorCode::InvalidRequest).into());
        }

        let producer = Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let partition = (Arc::from(OFFSETS_TOPIC), self.groups.partition_for(&request.group_id).0);
        let added: HandlerOutcome<_> = self
            .transactions
            .add_partitions(
                Some(&connection),
                &request.transactional_id,
                producer,
                vec![partition],
                TransactionVersion::V0,
            )
            .into();

        let respond = move |added| match added {
            Ok(()) => answer(ErrorCode::None),
            Err(ErrorCode::ProducerFenced) if version < PRODUCER_FENCED => answer(ErrorCode::InvalidProducerEpoch),
            Err(error) => answer(error),
        };
        added.map(move |added| GuardedResponse::of(added, respond))
    }
}

fn answer(error: ErrorCode) -> AddOffsetsToTxnResponse {
    AddOffsetsToTxnResponse { error_code: error.code(), ..AddOffsetsToTxnResponse::default() }
}
