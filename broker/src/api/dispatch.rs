//! Decodes a request frame and dispatches it to its handler.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use bytes::Bytes;
use odradek_broker_services::coordinators::ClientConnection;
use odradek_common::time::Instant;
use odradek_node::log::audit;
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use odradek_wire::frame::RequestFrame;
use odradek_wire::{ApiKey, Request};

use super::late_requests::{self, GuardedResponse};
use super::response::{Envelope, ResponseBody, encode};
use super::{Api, Client, HandlerOutcome, RequestContext, RequestOutcome, table};
use crate::memory::MemoryPermit;

/// A decoded request with everything that its handler needs to know about it.
pub struct ClientRequest<R> {
    pub context: Arc<RequestContext>,
    pub version: i16,
    pub body: R,
    /// Accounts for the frame in the request memory limit until the handler drops it.
    pub permit: MemoryPermit,
}

impl Api {
    /// Runs the handler of a request until it finishes or has to wait. `frame` excludes the length prefix.
    pub fn handle(
        self: &Arc<Self>,
        client: &mut Client,
        frame: Bytes,
        permit: MemoryPermit,
        now: Instant,
    ) -> HandlerOutcome<RequestOutcome> {
        client.request_began = now;
        let frame = match RequestFrame::parse(frame) {
            Ok(frame) => frame,
            Err(error) => return refuse(client, &error),
        };
        client.on_request(frame.correlation_id);
        let key = frame.api_key;
        let version = frame.api_version;
        let envelope = Envelope { api_key: key, version, correlation_id: frame.correlation_id };
        let context = client.context(frame.client_id.as_ref());
        if client.next_request_by.take().is_some_and(|limit| self.world.instant() >= limit) {
            let RequestContext { peer, client_id, .. } = &*context;
            tracing::info!(
                event = "request.expired", recurring = %key, %peer, %client_id,
                "{key} was dropped and its connection closed, because it has arrived later than its sender allows"
            );
            return HandlerOutcome::Done(RequestOutcome::Close);
        }
        client.refresh_quotas(self);

        let served = table::served_api(key).filter(|api| self.versions(api).contains(&version));
        let Some(served) = served else {
            if key == ApiKey::ApiVersions {
                let envelope = Envelope { version: 0, ..envelope };
                return HandlerOutcome::Done(encode(envelope, &self.unsupported_version().into()));
            }
            report_refused_write(&self.world, &context, key, version);
            return refuse(client, &format_args!("{key} v{version} is not served"));
        };

        let audited = audit::kafka_change(&frame, (&context.identity, context.peer.ip()));
        let outcome = (served.handler)(Call { api: self, envelope, frame, context, permit }, client);
        match audited {
            None => outcome,
            Some(audited) => outcome.map(|outcome| {
                if let RequestOutcome::Send(response) = &outcome {
                    audited.finish_with_codes(response.errors.counts().map(|(code, _)| code));
                }
                outcome
            }),
        }
    }
}

/// A request whose header has been parsed. Its `run` methods decode the body, call the handler and encode the response.
pub struct Call<'a> {
    api: &'a Arc<Api>,
    envelope: Envelope,
    frame: RequestFrame,
    context: Arc<RequestContext>,
    permit: MemoryPermit,
}

impl Call<'_> {
    fn decode<R: Request>(self, client: &Client) -> Option<(ClientRequest<R>, Envelope)> {
        match self.frame.decode::<R>() {
            Ok(body) => {
                let version = self.envelope.version;
                Some((ClientRequest { context: self.context, version, body, permit: self.permit }, self.envelope))
            }
            Err(error) => {
                log_invalid(client, &error);
                None
            }
        }
    }

    pub fn run<R: Request, A: Into<ResponseBody<R::Response>> + Send + 'static>(
        self,
        client: &mut Client,
        handler: impl FnOnce(&Arc<Api>, ClientRequest<R>) -> HandlerOutcome<A>,
    ) -> HandlerOutcome<RequestOutcome> {
        let encode = |envelope, answer: A| encode(envelope, &answer.into());
        self.run_with(client, |api, _, client_request| handler(api, client_request), encode)
    }

    /// Like `run`, for a request that the coordinator may reject as a late duplicate from an abandoned connection.
    pub fn run_guarded<R: Request<Response: Send + 'static>>(
        self,
        client: &mut Client,
        handler: impl FnOnce(&Arc<Api>, ClientRequest<R>, ClientConnection) -> HandlerOutcome<GuardedResponse<R::Response>>,
    ) -> HandlerOutcome<RequestOutcome> {
        let context = self.context.clone();
        let connection = client.on_transactional_request(self.envelope.correlation_id);
        let encode = move |envelope, response| late_requests::encode(&context, envelope, response);
        self.run_with(client, |api, _, request| handler(api, request, connection), encode)
    }

    /// Like `run`, for a handler that needs the connection's state or a custom response encoder.
    pub fn run_with<R: Request, A: Send + 'static>(
        self,
        client: &mut Client,
        handler: impl FnOnce(&Arc<Api>, &mut Client, ClientRequest<R>) -> HandlerOutcome<A>,
        encode: impl FnOnce(Envelope, A) -> RequestOutcome + Send + 'static,
    ) -> HandlerOutcome<RequestOutcome> {
        let api = self.api;
        let Some((client_request, envelope)) = self.decode(client) else {
            return HandlerOutcome::Done(RequestOutcome::Close);
        };
        handler(api, client, client_request).map(move |answer| encode(envelope, answer))
    }

    /// Like `run`, for a handler that encodes its own response, which saves one future per delayed request.
    pub fn run_to_frame<R: Request>(
        self,
        client: &mut Client,
        handler: impl FnOnce(&Arc<Api>, &mut Client, ClientRequest<R>, Envelope) -> HandlerOutcome<RequestOutcome>,
    ) -> HandlerOutcome<RequestOutcome> {
        let api = self.api;
        let Some((client_request, envelope)) = self.decode(client) else {
            return HandlerOutcome::Done(RequestOutcome::Close);
        };
        handler(api, client, client_request, envelope)
    }

    /// Like `run`, for a handler that also needs the encoded request body, to forward it to the controller or to key a
    /// shared response.
    pub fn run_with_body<R: Request>(
        self,
        client: &Client,
        handler: impl FnOnce(&Arc<Api>, ClientRequest<R>, Bytes, Envelope) -> HandlerOutcome<RequestOutcome>,
    ) -> HandlerOutcome<RequestOutcome> {
        let api = self.api;
        let body = self.frame.body.clone().take_rest();
        let Some((client_request, envelope)) = self.decode(client) else {
            return HandlerOutcome::Done(RequestOutcome::Close);
        };
        handler(api, client_request, body, envelope)
    }

    /// Like `run`, for a handler that updates the client's context and never waits.
    pub fn run_for_client<R: Request>(
        self,
        client: &mut Client,
        handler: impl FnOnce(&Api, &mut Client, ClientRequest<R>) -> R::Response,
    ) -> HandlerOutcome<RequestOutcome> {
        let api = self.api;
        let Some((client_request, envelope)) = self.decode(client) else {
            return HandlerOutcome::Done(RequestOutcome::Close);
        };
        HandlerOutcome::Done(encode(envelope, &handler(api, client, client_request).into()))
    }
}

fn refuse(client: &Client, cause: &dyn std::fmt::Display) -> HandlerOutcome<RequestOutcome> {
    log_invalid(client, cause);
    HandlerOutcome::Done(RequestOutcome::Close)
}

fn log_invalid(client: &Client, cause: &dyn std::fmt::Display) {
    let RequestContext { peer, client_id, .. } = &*client.context;
    tracing::warn!(
        event = "request.invalid", recurring = "", %peer, %client_id, %cause,
        remedy = "check the version and the security.protocol of this client",
        "connections are closed because of requests that this broker cannot serve"
    );
}

/// Reports a produce or offset commit request of an unsupported version, because some clients hide this failure from
/// the application.
fn report_refused_write(world: &World, context: &RequestContext, key: ApiKey, version: i16) {
    let (writes, remedy) = match key {
        ApiKey::OffsetCommit => (
            "offset commits",
            "upgrade the client, or set Consumer.Offsets.Retention in sarama, which then uses OffsetCommit v2",
        ),
        ApiKey::Produce => ("produce requests", "upgrade the client, or set Version to 0.11 or later in sarama"),
        ApiKey::TxnOffsetCommit => ("transactional offset commits", "let the client negotiate its API versions"),
        _ => return,
    };
    let RequestContext { peer, client_id, .. } = context;
    report_problem!(
        world,
        WARN,
        ProblemKind::RequestVersionRefused,
        recurring = key,
        grace_ms = 3_000,
        peer = *peer,
        client_id = client_id,
        remedy = remedy,
        "{writes} are refused, because {key} v{version} is not supported"
    );
}
