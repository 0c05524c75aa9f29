//! DescribeTransactions (KIP-664): returns the state of transactional ids that this broker coordinates.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::transaction::TransactionResponse;
use odradek_common::ErrorCode;
use odradek_wire::describe_transactions_response::TransactionState;
use odradek_wire::{ApiKey, DescribeTransactionsRequest, DescribeTransactionsResponse, Str};

use super::dispatch::ClientRequest;
use super::repeats::RepeatLimit;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};

impl Api {
    pub(super) fn describe_transactions(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeTransactionsRequest>,
    ) -> HandlerOutcome<DescribeTransactionsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let mut repeats = RepeatLimit::new();
        let states = request.transactional_ids.iter().filter(|id| repeats.admits(*id)).map(|id| {
            self.describe_transaction(&context, id).unwrap_or_else(|error| TransactionState {
                transactional_id: id.detached(),
                error_code: error.code(),
                ..TransactionState::default()
            })
        });
        HandlerOutcome::Done(DescribeTransactionsResponse {
            transaction_states: states.collect(),
            ..DescribeTransactionsResponse::default()
        })
    }

    fn describe_transaction(&self, context: &RequestContext, id: &Str) -> Result<TransactionState, ErrorCode> {
        if !self.authorize(context, ApiKey::DescribeTransactions, Operation::Describe, Resource::TransactionalId(id)) {
            return Err(ErrorCode::TransactionalIdAuthorizationFailed);
        }
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let TransactionResponse::Described(described) = self.transactions.describe(id)? else {
            return Err(ErrorCode::UnknownServerError);
        };
        let mut state = described.into_iter().next().ok_or(ErrorCode::UnknownServerError)?;
        state.topics.retain(|topic| self.allows(context, Operation::Describe, Resource::Topic(&topic.topic)));
        Ok(state)
    }
}
