//! A Kafka client for the duration of one admin call. It connects to the brokers at their registered endpoints, and retries while
//! there is time.
//!
//! The client reads the metadata image and never calls the decider, so that a slow broker delays only this call.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, join_all};
use odradek_common::ApiError;
use odradek_common::config::HostPort;
use odradek_common::security::{NodeKind, Operation, Resource};
use odradek_common::{BrokerId, ErrorCode};
use odradek_metadata::{BrokerRegistration, Image};
use odradek_node::security::sasl::{DialRefusal, Dialer};
use odradek_node::{Connection, World};
use odradek_proto::admin::BrokerFailure;
use odradek_wire::{ApiKey, ApiVersionsRequest, ListPartitionReassignmentsRequest, Request, own};
use parking_lot::Mutex;

use crate::kafka::BrokerConnection;
use crate::relay::{BrokerRoute, CallRights};
use crate::retries::Retries;

const CLIENT_ID: &str = "odradek-admin";
/// The first version of ApiVersions with tagged fields.
const TAGGED_API_VERSIONS: i16 = 3;
/// The longest wait for a broker's response. A new connection may take half of it, and the time for its handshakes.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(2);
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
        HostPort { host: self.host.clone(), port: self.port }.to_string()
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

#[derive(Default)]
struct PeerState {
    idle: Vec<BrokerConnection>,
    /// The versions that the newest connection offered, by API.
    versions: Option<HashMap<i16, (i16, i16)>>,
    /// The failure of the last attempt.
    silence: Option<SilentBroker>,
}

/// See the module.
pub struct Relay {
    world: World,
    image: Box<dyn Fn() -> Image + Send + Sync>,
    retries: Retries,
    answer_timeout: Duration,
    awaits_metadata: bool,
    route: Option<Arc<BrokerRoute>>,
    /// `None`: the relay acts with the world's own credentials.
    operator: Option<CallRights>,
    /// The operator was granted an operation that changes something.
    is_authorized: AtomicBool,
    /// A broker has refused the relay itself, which no retry overcomes.
    is_refused: AtomicBool,
    peers: Mutex<BTreeMap<BrokerId, PeerState>>,
}

impl Relay {
    /// `image` returns the present metadata. Retries end after `timeout`; brokers that respond are still served then.
    pub fn new(world: &World, image: impl Fn() -> Image + Send + Sync + 'static, timeout: Duration) -> Self {
        Self {
            world: world.clone(),
            image: Box::new(image),
            retries: Retries::new(world, timeout),
            answer_timeout: ANSWER_MAX,
            awaits_metadata: false,
            route: None,
            operator: None,
            is_authorized: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
            peers: Mutex::default(),
        }
    }

    /// Makes a controller's relay act with an operator's rights.
    pub fn acting_for(self, operator: CallRights, route: Arc<BrokerRoute>) -> Self {
        Self { operator: Some(operator), route: Some(route), ..self }
    }

    /// Makes a broker's relay use the listener between brokers.
    pub fn by_route(self, route: BrokerRoute) -> Self {
        Self { route: Some(Arc::new(route)), ..self }
    }

    /// Waits this long for each response, for brokers that are far away.
    pub fn with_answer_timeout(self, answer_timeout: Duration) -> Self {
        Self { answer_timeout, ..self }
    }

    /// Starts the time for retries again, and keeps the connections.
    pub fn renew(&mut self, timeout: Duration) {
        self.retries = Retries::new(&self.world, timeout);
        *self.is_refused.get_mut() = false;
        self.peers.lock().values_mut().for_each(|state| state.silence = None);
    }

    /// Such a relay is a controller's, and its image has all metadata.
    pub(crate) fn acts_for_operator(&self) -> bool {
        self.operator.is_some()
    }

    /// Checks the operator's permission on a resource that the request names.
    pub(crate) fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        self.operator.as_ref().map_or(Ok(()), |operator| operator.authorize(&self.image(), operation, resource))?;
        self.is_authorized.fetch_or(operation != Operation::Describe, Ordering::Relaxed);
        Ok(())
    }

    /// As [`Self::authorize`], without a line in the audit log.
    pub(crate) fn permits(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        let denied = self.operator.as_ref().filter(|operator| !operator.allows(image, operation, resource));
        denied.map_or(Ok(()), |operator| Err(operator.denial(operation, resource)))
    }

    /// Whether a plan has found anything that the operator may change.
    pub fn is_authorized(&self) -> bool {
        self.is_authorized.load(Ordering::Relaxed)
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
        !self.retries.is_over() && !self.is_refused.load(Ordering::Relaxed)
    }

    pub async fn pause(&self) {
        self.retries.pause().await;
    }

    /// The live brokers, ascending by id.
    pub fn brokers(&self) -> Vec<Peer> {
        self.image().alive_brokers().filter_map(|broker| self.peer(broker)).collect()
    }

    /// A registered broker, fenced or not.
    pub fn broker(&self, id: i32) -> Result<Peer, ApiError> {
        self.image()
            .broker(BrokerId(id))
            .and_then(|broker| self.peer(broker))
            .ok_or_else(|| ApiError::new(ErrorCode::BrokerIdNotRegistered, format!("broker {id} is not registered")))
    }

    pub(crate) fn peer(&self, broker: &BrokerRegistration) -> Option<Peer> {
        let endpoint = self.route.as_deref().unwrap_or(&BrokerRoute::default()).choose(&broker.endpoints)?;
        Some(Peer { id: broker.id, host: endpoint.host.clone(), port: endpoint.port })
    }

    /// Sends a request to one broker, once. An older broker receives the highest version that it serves.
    pub async fn ask<R: Request>(&self, peer: &Peer, version: i16, request: &R) -> Result<R::Response, SilentBroker> {
        let exchange = async {
            let mut link = self.link(peer).await?;
            let version = link.version(R::API_KEY, 0, version).unwrap_or(version);
            let response = link.connection.call(version, request).await?;
            io::Result::Ok((link, response))
        };
        // A broker that has failed before gets only the remaining time, and keeps its first reason when that time ends.
        let silence = self.peers.lock().get(&peer.id).and_then(|state| state.silence.clone());
        let is_connected = self.peers.lock().get(&peer.id).is_some_and(|state| !state.idle.is_empty());
        let whole = if is_connected { self.answer_timeout } else { self.world.with_handshake(self.answer_timeout) };
        let limit = if silence.is_some() { whole.min(self.retries.left()) } else { whole };
        let result = match (self.world.timeout(limit, exchange).await, silence) {
            (Err(_), Some(silence)) => return Err(silence),
            (result, _) => result.map_err(io::Error::from).flatten(),
        };
        let mut peers = self.peers.lock();
        let state = peers.entry(peer.id).or_default();
        match result {
            Ok((link, response)) => {
                state.idle.push(link);
                state.silence = None;
                Ok(response)
            }
            Err(error) => {
                let broker = peer.id;
                let address = peer.address();
                let message = if is_refusal(&error) {
                    self.is_refused.store(true, Ordering::Relaxed);
                    format!("broker {broker} at {address} cannot be asked: {error}")
                } else {
                    format!(
                        "broker {broker} at {address} does not answer ({error}); is it running, and is its address reachable?"
                    )
                };
                state.idle.clear();
                Err(state.silence.insert(SilentBroker { broker, message }).clone())
            }
        }
    }

    /// The highest version of an API at a broker, or -1 if it lacks the API. `None` before the first connection.
    pub fn highest_version(&self, peer: &Peer, key: ApiKey) -> Option<i16> {
        Some(self.peers.lock().get(&peer.id)?.versions.as_ref()?.get(&key.code()).map_or(-1, |(_, high)| *high))
    }

    async fn link(&self, peer: &Peer) -> io::Result<BrokerConnection> {
        if let Some(idle) = self.peers.lock().get_mut(&peer.id).and_then(|state| state.idle.pop()) {
            return Ok(idle);
        }
        let mut link = BrokerConnection::negotiate(self.connect(peer).await?).await?;
        self.peers.lock().entry(peer.id).or_default().versions = Some(link.versions.clone());
        if self.awaits_metadata {
            // A broker responds to a forwarded request once it has applied the controller's offset. This request costs the least.
            let nothing = ListPartitionReassignmentsRequest { topics: Some(Vec::new()), ..Default::default() };
            match ErrorCode::from_code(link.connection.call(0, &nothing).await?.error_code) {
                ErrorCode::None => {}
                ErrorCode::ClusterAuthorizationFailed => return Err(no_super_user()),
                _ => return Err(io::Error::other("the broker reaches no active controller")),
            }
        }
        if let Some(operator) = self.operator.as_ref().filter(|operator| self.must_name(operator)) {
            name_operator(&mut link.connection, operator).await?;
        }
        Ok(link)
    }

    async fn connect(&self, peer: &Peer) -> io::Result<Connection> {
        let world = self.world.clone();
        let dialer = self.dialer(peer)?;
        let Peer { host, port, .. } = peer.clone();
        let is_plaintext = dialer.is_plaintext();
        let timeout = self.answer_timeout / 2;
        let opening = async move { Connection::open_with(&world, &dialer, &host, port, CLIENT_ID, timeout).await };
        if is_plaintext {
            return opening.await;
        }
        // A controller's calls share their thread with Raft, which must not wait for handshakes.
        let (opened, connection) = oneshot::channel();
        self.world.spawn("relay handshake", async move { drop(opened.send(opening.await)) });
        connection.await.map_err(io::Error::other)?
    }

    /// The credentials for the listener at this address.
    fn dialer(&self, peer: &Peer) -> io::Result<Dialer> {
        let image = self.image();
        let mut endpoints = image.broker(peer.id).into_iter().flat_map(|broker| &broker.endpoints);
        match self
            .route
            .as_ref()
            .zip(endpoints.find(|endpoint| endpoint.host == peer.host && endpoint.port == peer.port))
        {
            Some((route, endpoint)) if !route.reaches(endpoint) => Err(refusal(format!(
                "its listener {} uses {}, and this controller has credentials only for {}; set inter.broker.listener.name, \
                 listener.security.protocol.map and that listener's credentials in the controller's file",
                endpoint.listener,
                endpoint.security_protocol.name(),
                route.protocol.name()
            ))),
            Some((route, endpoint)) if endpoint.security_protocol != route.protocol => Ok(Dialer::default()),
            _ => Ok(self.world.dialers.brokers.clone()),
        }
    }

    /// False where the operator has the same rights as this controller: in an open cluster, and for another controller.
    fn must_name(&self, operator: &CallRights) -> bool {
        let is_open = !operator.authorizer.is_enabled() && self.world.dialers.brokers.is_plaintext();
        let is_controller = operator.identity.node.is_some_and(|node| node.kind == NodeKind::Controller);
        !(is_controller || is_open && operator.identity.is_anonymous())
    }

    /// Sends a request to the brokers in turn, until one responds.
    pub async fn ask_any<R: Request>(&self, version: i16, request: &R) -> Result<R::Response, ApiError> {
        let mut trouble = no_broker();
        let mut brokers = self.brokers();
        brokers.sort_by_cached_key(|peer| self.peers.lock().get(&peer.id).is_some_and(|state| state.silence.is_some()));
        for peer in brokers {
            match self.ask(&peer, version, request).await {
                Ok(response) => return Ok(response),
                Err(silent) => trouble.message = silent.message,
            }
        }
        Err(trouble)
    }

    /// Sends a request to each of these brokers, once. Returns the responses, and the brokers without one.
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

/// Works on some items at a time, and returns the results in the items' order.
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

/// Makes the broker check all later requests of this connection against the operator's rights.
async fn name_operator(connection: &mut Connection, operator: &CallRights) -> io::Result<()> {
    let field = own::on_behalf_field(operator.address, &operator.identity.principal);
    let request = ApiVersionsRequest {
        client_software_name: CLIENT_ID.into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        unknown_tagged_fields: vec![field.clone()],
        ..Default::default()
    };
    let response = connection.call(TAGGED_API_VERSIONS, &request).await?;
    let is_confirmed = own::field(&response.unknown_tagged_fields, own::ON_BEHALF_OF) == Some(&field.data);
    match ErrorCode::from_code(response.error_code) {
        // An older broker ignores the field, and checks no rights.
        ErrorCode::None if is_confirmed || operator.is_super_user() => Ok(()),
        ErrorCode::None => Err(refusal("it cannot check an operator's rights; upgrade it".to_owned())),
        ErrorCode::ClusterAuthorizationFailed => Err(no_super_user()),
        code => Err(refusal(format!("it refuses to act for {} with {code}", operator.identity.principal))),
    }
}

fn no_super_user() -> io::Error {
    refusal("this node is no super user there; add its principal to the broker's super.users".to_owned())
}

fn refusal(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied || DialRefusal::of(error).is_some()
}
