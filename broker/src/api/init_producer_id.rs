//! InitProducerId: allocates a producer ID for an idempotent producer (KIP-98). A transactional producer receives its
//! next epoch from its coordinator, which fences older producers with the same transactional ID (KIP-360). With version
//! 6 or later, which requires two-phase commit to be enabled, the new producer may take over the open transaction
//! (KIP-939).

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::transaction::{Producer, TwoPhase};
use odradek_broker_services::coordinators::ClientConnection;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId};
use odradek_wire::ApiKey;
use odradek_wire::init_producer_id_request::InitProducerIdRequest;
use odradek_wire::init_producer_id_response::InitProducerIdResponse;

use super::dispatch::ClientRequest;
use super::late_requests::GuardedResponse;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};
use odradek_broker_replica::VERIFICATION_VALIDITY;

const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i16 = -1;

/// Extra time to wait for the previous producer's transaction verifications to expire. It covers a batch that was
/// verified at the last moment, and clock drift between brokers.
const VERIFICATION_MARGIN: Duration = Duration::from_millis(200);

/// The first version whose clients understand PRODUCER_FENCED.
const PRODUCER_FENCED: i16 = 4;

impl Api {
    pub(super) fn init_producer_id(
        self: &Arc<Self>,
        client_request: ClientRequest<InitProducerIdRequest>,
        connection: ClientConnection,
    ) -> HandlerOutcome<GuardedResponse<InitProducerIdResponse>> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let two_phase = TwoPhase { enable: request.enable2_pc, keep_prepared: request.keep_prepared_txn };
        if let Err(error) = self.authorize_producer(&context, request.transactional_id.as_deref(), two_phase) {
            return HandlerOutcome::Done(failed(error).into());
        }
        let has_id = request.producer_id != NO_PRODUCER_ID;
        let has_epoch = request.producer_epoch != NO_PRODUCER_EPOCH;
        if request.transactional_id.as_ref().is_some_and(|id| id.is_empty()) || has_id != has_epoch {
            return HandlerOutcome::Done(failed(ErrorCode::InvalidRequest).into());
        }

        let Some(id) = request.transactional_id else { return self.next_producer_id() };
        let expected = has_id
            .then_some(Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) });
        let mut initialised: HandlerOutcome<_> =
            self.transactions.init(connection, &id, request.transaction_timeout_ms, expected, two_phase).into();
        if two_phase.keep_prepared {
            let world = self.world.clone();
            initialised = HandlerOutcome::waiting(async move {
                let initialised = initialised.wait().await;
                if matches!(initialised, Ok((_, Some(_)))) {
                    // Wait until the previous producer's verifications have expired, so that no leader accepts its
                    // records any more.
                    world.sleep(VERIFICATION_VALIDITY + VERIFICATION_MARGIN).await;
                }
                initialised
            });
        }

        let respond = move |initialised| match initialised {
            Ok((producer, ongoing)) => answer(producer, ongoing),
            Err(ErrorCode::ProducerFenced) if version < PRODUCER_FENCED => failed(ErrorCode::InvalidProducerEpoch),
            Err(error) => failed(error),
        };
        initialised.map(move |initialised| GuardedResponse::of(initialised, respond))
    }

    fn authorize_producer(
        &self,
        context: &RequestContext,
        transactional_id: Option<&str>,
        two_phase: TwoPhase,
    ) -> Result<(), ErrorCode> {
        let may = |operation, resource| self.authorize(context, ApiKey::InitProducerId, operation, resource);
        let Some(id) = transactional_id.map(Resource::TransactionalId) else {
            // WRITE on any topic suffices (KIP-679).
            let is_allowed =
                self.authorizer.may_write_some_topic(context) || may(Operation::IdempotentWrite, Resource::Cluster);
            return is_allowed.then_some(()).ok_or(ErrorCode::ClusterAuthorizationFailed);
        };
        let is_allowed =
            may(Operation::Write, id) && (two_phase == TwoPhase::default() || may(Operation::TwoPhaseCommit, id));
        is_allowed.then_some(()).ok_or(ErrorCode::TransactionalIdAuthorizationFailed)
    }

    fn next_producer_id(&self) -> HandlerOutcome<GuardedResponse<InitProducerIdResponse>> {
        let fresh = |id| answer(Producer { id, epoch: ProducerEpoch(0) }, None);
        if let Some(id) = self.producer_ids.try_next() {
            return HandlerOutcome::Done(fresh(id).into());
        }
        let ids = self.producer_ids.clone();
        HandlerOutcome::waiting(async move { ids.next().await.map_or_else(failed, fresh).into() })
    }
}

fn answer(producer: Producer, ongoing: Option<Producer>) -> InitProducerIdResponse {
    InitProducerIdResponse {
        producer_id: producer.id.0,
        producer_epoch: producer.epoch.0,
        ongoing_txn_producer_id: ongoing.map_or(NO_PRODUCER_ID, |ongoing| ongoing.id.0),
        ongoing_txn_producer_epoch: ongoing.map_or(NO_PRODUCER_EPOCH, |ongoing| ongoing.epoch.0),
        ..InitProducerIdResponse::default()
    }
}

fn failed(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse {
        error_code: error.code(),
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        ..InitProducerIdResponse::default()
    }
}
