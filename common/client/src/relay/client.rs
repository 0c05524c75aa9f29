//! [`Relay`], the context of one operation on brokers: the metadata by which it routes requests, the operator for whom
//! it acts, and its retry budget.
//!
//! A [`BrokerClient`] sends the requests. The relay only reads the metadata image and never calls the controller's
//! decision logic, so a slow broker delays only this call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use odradek_common::security::{Operation, Resource};
use odradek_common::{ApiError, BrokerId, ErrorCode};
use odradek_metadata::{BrokerRegistration, Image};
use odradek_node::World;
use odradek_proto::admin::BrokerFailure;
use odradek_wire::{ApiKey, Request};

use crate::kafka::opener::ImageSource;
use crate::kafka::{BrokerClient, BrokerRoute, CallRights};
pub use crate::kafka::{Peer, SilentBroker};
use crate::retries::Retries;

/// The timeout for a broker's response. Connecting may take half of it, plus the time for the handshakes.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The most items of one call that are processed concurrently. Each needs its own connection.
const ITEMS_AT_ONCE: usize = 16;

/// Routes the requests of one operation to brokers, partition leaders and coordinators, optionally on behalf of an
/// operator.
pub struct Relay {
    pub(crate) client: BrokerClient,
    image: ImageSource,
    retries: Retries,
    /// True once [`Self::authorize`] has allowed any operation other than DESCRIBE.
    is_authorized: AtomicBool,
}

impl Relay {
    /// Creates a relay. `image` returns the current metadata. Retries stop after `timeout`, but responsive brokers can
    /// still be called after that.
    pub fn new(world: &World, image: impl Fn() -> Image + Send + Sync + 'static, timeout: Duration) -> Self {
        let mut relay = Self {
            client: BrokerClient::new(world, Vec::new(), ANSWER_MAX),
            image: Arc::new(image),
            retries: Retries::new(world, timeout),
            is_authorized: AtomicBool::new(false),
        };
        relay.renew(timeout);
        relay.with_answer_timeout(ANSWER_MAX)
    }

    /// Makes a controller's relay act with an operator's permissions.
    pub fn acting_for(mut self, operator: CallRights, route: Arc<BrokerRoute>) -> Self {
        self.client.opener.operator = Some(operator);
        self.client.opener.route = Some((route, self.image.clone()));
        self
    }

    /// Makes a node's own relay, which acts for no operator, connect to brokers through `route`.
    pub fn by_route(mut self, route: BrokerRoute) -> Self {
        self.client.opener.route = Some((Arc::new(route), self.image.clone()));
        self
    }

    /// Sets the timeout for each response, for brokers that are far away.
    pub fn with_answer_timeout(mut self, timeout: Duration) -> Self {
        self.client.timeout = timeout;
        self.client.opener.server_timeout = Some(timeout / 2);
        self
    }

    /// Restarts the retry timeout and clears past failures, but keeps the connections.
    pub fn renew(&mut self, timeout: Duration) {
        self.retries = Retries::new(&self.client.world, timeout);
        self.client.retry_deadline = Some(self.client.world.instant() + timeout);
        self.client.forget_failures();
    }

    /// Returns the operator for whom the relay acts, or `None` if it uses the process's own identity.
    fn operator(&self) -> Option<&CallRights> {
        self.client.opener.operator.as_ref()
    }

    /// Returns the operator as whom the brokers authorize the requests, or `None` if they see the process's own identity.
    pub fn named_operator(&self) -> Option<&CallRights> {
        self.client.opener.named_operator(&self.client.world)
    }

    /// Returns true if the relay acts for an operator. It then runs in a controller, whose image has the complete
    /// metadata.
    pub(crate) fn acts_for_operator(&self) -> bool {
        self.operator().is_some()
    }

    /// Checks the operator's permission on a resource that the request names.
    pub(crate) fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        self.operator().map_or(Ok(()), |operator| operator.authorize(&self.image(), operation, resource))?;
        self.is_authorized.fetch_or(operation != Operation::Describe, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Self::authorize`], but does not write to the audit log or affect [`Self::is_authorized`].
    pub(crate) fn permits(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        let denied = self.operator().filter(|operator| !operator.allows(image, operation, resource));
        denied.map_or(Ok(()), |operator| Err(operator.denial(operation, resource)))
    }

    /// Returns true if a plan has found anything that the operator is authorized to change.
    pub fn is_authorized(&self) -> bool {
        self.is_authorized.load(Ordering::Relaxed)
    }

    /// Makes each broker catch up with the active controller before its first request.
    pub fn awaiting_metadata(mut self, awaits_metadata: bool) -> Self {
        self.client.opener.awaits_metadata = awaits_metadata;
        self
    }

    pub fn image(&self) -> Image {
        (self.image)()
    }

    /// Returns the current time in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        self.client.world.timestamp().0
    }

    /// Returns true if another attempt is worthwhile: the retry timeout has not expired, and no broker has denied
    /// access.
    pub fn has_time(&self) -> bool {
        !self.retries.is_over() && !self.client.is_refused()
    }

    /// Returns how long to wait for the response to a request that will not be repeated.
    pub(super) fn last_attempt_timeout(&self) -> Duration {
        self.retries.left().max(self.client.timeout)
    }

    pub async fn pause(&self) {
        self.retries.pause().await;
    }

    /// Returns the live brokers, sorted by ID.
    pub fn brokers(&self) -> Vec<Peer> {
        self.image().alive_brokers().filter_map(|broker| self.peer(broker)).collect()
    }

    /// Returns a registered broker, even if it is fenced.
    pub fn broker(&self, id: i32) -> Result<Peer, ApiError> {
        self.image()
            .broker(BrokerId(id))
            .and_then(|broker| self.peer(broker))
            .ok_or_else(|| ApiError::new(ErrorCode::BrokerIdNotRegistered, format!("broker {id} is not registered")))
    }

    pub fn peer(&self, broker: &BrokerRegistration) -> Option<Peer> {
        let route = self.client.opener.route.as_ref().map(|(route, _)| &**route);
        let endpoint = route.unwrap_or(&BrokerRoute::default()).choose(&broker.endpoints)?;
        Some(Peer { id: broker.id, host: endpoint.host.clone(), port: endpoint.port })
    }

    /// Sends a request to one broker, without retries. A broker that does not support `version` gets the highest one
    /// that it does.
    pub async fn ask<R: Request>(&self, peer: &Peer, version: i16, request: &R) -> Result<R::Response, SilentBroker> {
        self.client.call_peer(peer, self.client.timeout, (0, version), request).await
    }

    /// Returns the highest version of an API that a broker supports, or -1 if it lacks the API. Returns `None` before
    /// the first connection.
    pub fn highest_version(&self, peer: &Peer, key: ApiKey) -> Option<i16> {
        self.client.highest_version(peer.id, key)
    }

    /// Sends a request to the brokers in turn, until one responds.
    pub async fn ask_any<R: Request>(&self, version: i16, request: &R) -> Result<R::Response, ApiError> {
        let mut trouble = no_broker();
        let mut brokers = self.brokers();
        brokers.sort_by_cached_key(|peer| self.client.is_silent(peer.id));
        for peer in brokers {
            match self.ask(&peer, version, request).await {
                Ok(response) => return Ok(response),
                Err(silent) => trouble.message = silent.message,
            }
        }
        Err(trouble)
    }

    /// Sends a request to each of these brokers, without retries. Returns the responses, and a failure for each broker
    /// that gave none, for example because it is unreachable or has rejected the authentication.
    pub async fn ask_all<R: Request>(
        &self,
        peers: &[Peer],
        version: i16,
        request: &R,
    ) -> (Vec<(BrokerId, R::Response)>, Vec<BrokerFailure>) {
        let answers = join_all(peers.iter().map(|peer| self.ask(peer, version, request))).await;
        let mut responses = Vec::new();
        let mut failures = Vec::new();
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(response) => responses.push((peer.id, response)),
                Err(silent) => failures.push(silent.into()),
            }
        }
        (responses, failures)
    }
}

/// Runs `work` on the items with limited concurrency, and returns the results in the items' order.
pub fn each<'a, I, F>(items: Vec<I>, work: impl FnMut(I) -> F + Send + 'a) -> BoxFuture<'a, Vec<F::Output>>
where
    I: Send + 'a,
    F: Future<Output: Send> + Send + 'a,
{
    Box::pin(futures::stream::iter(items).map(work).buffered(ITEMS_AT_ONCE).collect())
}

pub(crate) fn no_broker() -> ApiError {
    ApiError::new(ErrorCode::CoordinatorNotAvailable, "no broker serves; `odradek broker list` shows all")
}
