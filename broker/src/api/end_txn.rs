//! EndTxn: commits or aborts a transaction. The response is sent once the decision is in the transaction log, and the
//! markers are written afterwards.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::transaction::{Producer, TransactionVersion};
use odradek_broker_services::coordinators::ClientConnection;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId};
use odradek_wire::{ApiKey, EndTxnRequest, EndTxnResponse};

use super::add_partitions_to_txn::PRODUCER_FENCED;
use super::dispatch::ClientRequest;
use super::late_requests::GuardedResponse;
use super::{Api, HandlerOutcome, Operation, Resource};

/// The first EndTxn version of transaction protocol V2 (KIP-890), whose response carries the bumped producer epoch.
const BUMPED_EPOCH: i16 = 5;

impl Api {
    pub(super) fn end_txn(
        self: &Arc<Self>,
        client_request: ClientRequest<EndTxnRequest>,
        connection: ClientConnection,
    ) -> HandlerOutcome<GuardedResponse<EndTxnResponse>> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let id = Resource::TransactionalId(&request.transactional_id);
        if !self.authorize(&context, ApiKey::EndTxn, Operation::Write, id) {
            return HandlerOutcome::Done(failed(ErrorCode::TransactionalIdAuthorizationFailed).into());
        }
        if request.transactional_id.is_empty() {
            return HandlerOutcome::Done(failed(ErrorCode::InvalidRequest).into());
        }

        let producer = Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let protocol = if version >= BUMPED_EPOCH { TransactionVersion::V2 } else { TransactionVersion::V0 };
        let ended: HandlerOutcome<_> =
            self.transactions.end(connection, &request.transactional_id, producer, request.committed, protocol).into();

        let respond = move |ended: Result<Producer, ErrorCode>| match ended {
            Ok(producer) => EndTxnResponse {
                producer_id: producer.id.0,
                producer_epoch: producer.epoch.0,
                ..EndTxnResponse::default()
            },
            Err(ErrorCode::ProducerFenced) if version < PRODUCER_FENCED => failed(ErrorCode::InvalidProducerEpoch),
            Err(error) => failed(error),
        };
        ended.map(move |ended| GuardedResponse::of(ended, respond))
    }
}

fn failed(error: ErrorCode) -> EndTxnResponse {
    EndTxnResponse { error_code: error.code(), ..EndTxnResponse::default() }
}
