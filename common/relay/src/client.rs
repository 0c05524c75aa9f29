//! A Kafka client for the duration of one admin call. It connects to the brokers at their registered endpoints, and retries while
//! there is time.
//!
//! The client reads the metadata image and never calls the decider, so that a slow broker delays only this call.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use odradek_common::config::SecurityProtocol;
use odradek_common::time::Instant;
use odradek_common::{BrokerId, ErrorCode};
use odradek_controller_core::ApiError;
use odradek_metadata::Image;
use odradek_node::{Connection, World};
use odradek_proto::admin::BrokerFailure;
use odradek_wire::{ApiVersionsRequest, ApiVersionsResponse, ListPartitionReassignmentsRequest, Request};

const CLIENT_ID: &str = "odradek-admin";
/// The longest waits for a connection to a broker, and for its response.
const CONNECT_MAX: Duration = Duration::from_secs(1);
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// The items of one call that are in flight together. Each needs a connection.
const ITEMS_AT_ONCE: usize = 16;

/// A broker and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: BrokerId,
    pub host: String,
    pub port: u16,
}

impl Peer {
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// A broker that did not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SilentBroker {
    pub broker: BrokerId,
    pub message: String,
}

impl From<SilentBroker> for ApiError {
    fn from(silent: SilentBroker) -> Self {
        Self::new(ErrorCode::BrokerNotAvailable, silent.message)
    }
}

impl From<SilentBroker> for BrokerFailure {
    fn from(silent: SilentBroker) -> Self {
        Self { broker_id: silent.broker.0, message: silent.message }
    }
}

struct PeerLink {
    connection: Connection,
    versions: ApiVersionsResponse,
}

#[derive(Default)]
struct PeerState {
    idle: Vec<PeerLink>,
    /// The failure of the last attempt.
    silence: Option<SilentBroker>,
}

/// See the module.
pub struct Relay {
    world: World,
    image: Box<dyn Fn() -> Image + Send + Sync>,
    deadline: Instant,
    awaits_metadata: bool,
    peers: Mutex<BTreeMap<BrokerId, PeerState>>,
}

impl Relay {
    /// `image` returns the present metadata. Retries end after `patience`; brokers that respond are still served then.
    pub fn new(world: &World, image: impl Fn() -> Image + Send + Sync + 'static, patience: Duration) -> Self {
        let deadline = world.instant() + patience;
        Self { world: world.clone(), image: Box::new(image), deadline, awaits_metadata: false, peers: Mutex::default() }
    }

    /// Makes each broker catch up with the active controller before its first request.
    pub fn awaiting_metadata(self, awaits_metadata: bool) -> Self {
        Self { awaits_metadata, ..self }
    }

    pub fn image(&self) -> Image {
        (self.image)()
    }

    /// Milliseconds since 1970 UTC.
    pub fn now_ms(&self) -> i64 {
        self.world.timestamp().0
    }

    /// Whether there is time for another attempt.
    pub fn has_time(&self) -> bool {
        !self.left().is_zero()
    }

    pub async fn pause(&self) {
        self.world.sleep(PAUSE.min(self.left())).await;
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_since(self.world.instant())
    }

    /// The live brokers, ascending by id.
    pub fn brokers(&self) -> Vec<Peer> {
        self.image().alive_brokers().filter_map(|broker| peer(broker)).collect()
    }

    /// A registered broker, fenced or not.
    pub(crate) fn broker(&self, id: i32) -> Result<Peer, ApiError> {
        self.image().broker(BrokerId(id)).and_then(|broker| peer(broker)).ok_or_else(|| {
            ApiError::new(
                ErrorCode::BrokerIdNotRegistered,
                format!("broker {id} is not registered with a plaintext listener"),
            )
        })
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<BrokerId, PeerState>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to one broker, once. An older broker receives the highest version that it serves.
    pub async fn ask<R: Request>(&self, peer: &Peer, version: i16, request: &R) -> Result<R::Response, SilentBroker> {
        let exchange = async {
            let mut link = self.link(peer).await?;
            let served = link.versions.api_keys.iter().find(|api| api.api_key == R::API_KEY.code());
            let version = served.map_or(version, |api| api.max_version.min(version));
            let response = link.connection.call(version, request).await?;
            io::Result::Ok((link, response))
        };
        // A broker that has failed before gets only the remaining time, and keeps its first reason when that time ends.
        let silence = self.peers().get(&peer.id).and_then(|state| state.silence.clone());
        let limit = if silence.is_some() { ANSWER_MAX.min(self.left()) } else { ANSWER_MAX };
        let result = match (self.world.timeout(limit, exchange).await, silence) {
            (Err(_), Some(silence)) => return Err(silence),
            (result, _) => result.map_err(io::Error::from).flatten(),
        };
        let mut peers = self.peers();
        let state = peers.entry(peer.id).or_default();
        match result {
            Ok((link, response)) => {
                state.idle.push(link);
                state.silence = None;
                Ok(response)
            }
            Err(error) => {
                let (broker, address) = (peer.id, peer.address());
                let message = format!(
                    "broker {broker} at {address} does not answer ({error}); is it running, and is its address reachable?"
                );
                state.idle.clear();
                Err(state.silence.insert(SilentBroker { broker, message }).clone())
            }
        }
    }

    async fn link(&self, peer: &Peer) -> io::Result<PeerLink> {
        if let Some(idle) = self.peers().get_mut(&peer.id).and_then(|state| state.idle.pop()) {
            return Ok(idle);
        }
        let mut connection = Connection::open(&self.world, &peer.host, peer.port, CLIENT_ID, CONNECT_MAX).await?;
        let versions = connection.call(0, &ApiVersionsRequest::default()).await?;
        if self.awaits_metadata {
            // A broker responds to a forwarded request once it has applied the controller's offset. This request costs the least.
            let nothing = ListPartitionReassignmentsRequest { topics: Some(Vec::new()), ..Default::default() };
            if connection.call(0, &nothing).await?.error_code != 0 {
                return Err(io::Error::other("the broker reaches no active controller"));
            }
        }
        Ok(PeerLink { connection, versions })
    }

    /// Sends a request to the brokers in turn, until one responds.
    pub(crate) async fn ask_any<R: Request>(&self, version: i16, request: &R) -> Result<R::Response, ApiError> {
        let mut trouble = no_broker();
        let mut brokers = self.brokers();
        brokers.sort_by_cached_key(|peer| self.peers().get(&peer.id).is_some_and(|state| state.silence.is_some()));
        for peer in brokers {
            match self.ask(&peer, version, request).await {
                Ok(response) => return Ok(response),
                Err(silent) => trouble.message = silent.message,
            }
        }
        Err(trouble)
    }

    /// Sends a request to each of these brokers, once. Returns the responses, and the brokers without one.
    pub(crate) async fn ask_all<R: Request>(
        &self,
        peers: &[Peer],
        version: i16,
        request: &R,
    ) -> (Vec<(BrokerId, R::Response)>, Vec<BrokerFailure>) {
        let answers = join_all(peers.iter().map(|peer| self.ask(peer, version, request))).await;
        let (mut responses, mut failures) = (Vec::new(), Vec::new());
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(response) => responses.push((peer.id, response)),
                Err(silent) => failures.push(silent.into()),
            }
        }
        (responses, failures)
    }
}

/// Works on some items at a time, and returns the results in the items' order.
pub(crate) fn each<'a, I, F>(items: Vec<I>, work: impl FnMut(I) -> F + Send + 'a) -> BoxFuture<'a, Vec<F::Output>>
where
    I: Send + 'a,
    F: Future<Output: Send> + Send + 'a,
{
    Box::pin(futures::stream::iter(items).map(work).buffered(ITEMS_AT_ONCE).collect())
}

pub(crate) fn no_broker() -> ApiError {
    ApiError::new(ErrorCode::CoordinatorNotAvailable, "no broker serves; `odradek broker list` shows all")
}

/// The broker's plaintext endpoint: the relay is a client without credentials.
pub(crate) fn peer(broker: &odradek_metadata::BrokerRegistration) -> Option<Peer> {
    let plain = broker.endpoints.iter().find(|endpoint| endpoint.security_protocol == SecurityProtocol::Plaintext)?;
    Some(Peer { id: broker.id, host: plain.host.clone(), port: plain.port })
}
