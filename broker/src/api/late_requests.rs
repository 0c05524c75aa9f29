//! Responds to late requests: those that a coordinator rejects because the client has abandoned their connection
//! and may have retried on a newer one.
//!
//! The response has a retriable error, and the connection is closed after it. A client that still uses the connection
//! reconnects and retries, whereas an abandoned request is never applied.
//! `odradek_broker_core::coordinator::NewestConnections` makes the decision.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use odradek_broker_core::coordinator::LATE_REQUEST;
use odradek_common::ErrorCode;
use odradek_wire::Message;

use super::response::{self, Envelope};
use super::{RequestContext, RequestOutcome};

/// The response to a request that the coordinator may reject as a late duplicate from an abandoned connection.
pub struct GuardedResponse<M> {
    pub message: M,
    /// True if the request was rejected as late, so the connection must be closed after the response.
    pub is_late: bool,
}

impl<M> From<M> for GuardedResponse<M> {
    fn from(message: M) -> Self {
        Self { message, is_late: false }
    }
}

impl<M> GuardedResponse<M> {
    /// Builds the message from the coordinator's reply.
    pub fn of<T>(reply: Result<T, ErrorCode>, build: impl FnOnce(Result<T, ErrorCode>) -> M) -> Self {
        if matches!(reply, Err(LATE_REQUEST)) {
            // After this error, most clients drop the connection themselves instead of retrying on it.
            return Self { message: build(Err(ErrorCode::NotCoordinator)), is_late: true };
        }
        build(reply).into()
    }

    pub fn map<N>(self, change: impl FnOnce(M) -> N) -> GuardedResponse<N> {
        GuardedResponse { message: change(self.message), is_late: self.is_late }
    }
}

pub(super) fn encode<M: Message>(
    context: &RequestContext,
    envelope: Envelope,
    response: GuardedResponse<M>,
) -> RequestOutcome {
    let mut outcome = response::encode(envelope, &response.message.into());
    if response.is_late
        && let RequestOutcome::Send(encoded) = &mut outcome
    {
        encoded.closes_connection = true;
        let RequestContext { peer, client_id, .. } = context;
        tracing::info!(
            event = "request.late", recurring = %envelope.api_key, %peer, %client_id,
            "{} was refused and its connection closed, because the client may have repeated it on another one",
            envelope.api_key
        );
    }
    outcome
}
