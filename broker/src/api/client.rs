//! The client of a connection, and the context that its requests carry.

mod link;
mod permitted_topics;
mod refused_batches;
mod refused_writes;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use odradek_broker_core::coordinator::{ConnectionOpening, RequestSource};
use odradek_broker_core::peer_silence::PeerId;
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_node::world::ReceiveBuffer;
use odradek_wire::{ApiKey, Str};

pub(super) use self::link::ClientLink;
use self::permitted_topics::PermittedTopics;
pub(super) use self::refused_batches::{RefusedBatches, RequestedPartition};
use super::destruction::StandaloneCommits;
use super::quotas::{BusyTime, ClientLimits, ConnectionQuotas};
use super::{Api, RequestOutcome};
use odradek_broker_replica::{HeldSession, PeerContact};
use odradek_broker_services::coordinators::{ClientConnection, CloseWatch};

/// Identifies the client that sent a request, also when the request is forwarded. Each connection has its own copies of
/// the strings, so that cloning them does not contend with other connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestContext {
    /// The connection's ID, which is unique within the process.
    pub connection: u64,
    pub identity: Identity,
    /// True if the client has authenticated with SASL or a TLS certificate. False once it acts for an operator.
    pub is_authenticated: bool,
    /// True if a super user, usually a controller, acts on behalf of an operator. `identity` and the IP address of
    /// `peer` are then the operator's.
    pub is_for_operator: bool,
    /// The name of the listener that received the request.
    pub listener: Arc<str>,
    pub peer: SocketAddr,
    /// The `client.id` from the request header, or empty if the client sends none.
    pub client_id: Str,
    /// From ApiVersions (KIP-511), once the client has sent it at version 3 or later.
    pub software_name: Option<Str>,
    pub software_version: Option<Str>,
}

/// The per-connection state that request handlers need.
pub struct Client {
    pub(crate) context: Arc<RequestContext>,
    /// `quotas` and `permitted` are boxed, so that connections stay small in a cluster without quotas and ACLs.
    quotas: Option<Box<ConnectionQuotas>>,
    permitted: Option<Box<PermittedTopics>>,
    /// Created when a Produce, Fetch, ShareFetch or ShareAcknowledge request first needs it.
    link: Option<Arc<ClientLink>>,
    pub(super) fetch_session: HeldSession,
    /// When the connection became ready for requests.
    connected_at: Instant,
    first_correlation_id: Option<i32>,
    /// See the fields of the same names in [`RequestSource`].
    silent_since: Instant,
    in_use_at: Instant,
    /// Created by the first request that a coordinator may refuse as late.
    pub(crate) close_watch: Option<Arc<CloseWatch>>,
    /// When the connection's last request started.
    pub(super) request_began: Instant,
    /// The time after which the connection's next request must not be executed, if the client has set one.
    pub(super) next_request_by: Option<Instant>,
    /// When the `client.rack` in this connection's fetches is checked again.
    pub(super) next_rack_check: Instant,
    /// Tracks the fetches of the follower on this connection. Created by its first Fetch request.
    contact: Option<Box<PeerContact>>,
    pub(super) standalone_commits: Option<Box<StandaloneCommits>>,
}

impl Client {
    pub fn new(listener: Arc<str>, peer: SocketAddr) -> Self {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let context = RequestContext {
            connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed),
            identity: Identity::anonymous(),
            is_authenticated: false,
            is_for_operator: false,
            listener: Arc::from(&*listener),
            peer,
            client_id: Str::default(),
            software_name: None,
            software_version: None,
        };
        Self {
            context: Arc::new(context),
            quotas: None,
            permitted: None,
            link: None,
            fetch_session: HeldSession::default(),
            connected_at: Instant::default(),
            first_correlation_id: None,
            silent_since: Instant::default(),
            in_use_at: Instant::default(),
            close_watch: None,
            request_began: Instant::default(),
            next_request_by: None,
            next_rack_check: Instant::default(),
            contact: None,
            standalone_commits: None,
        }
    }

    /// Records when the connection became ready. Call it after the handshakes and before the first request.
    pub fn on_connected(&mut self, now: Instant) {
        self.connected_at = now;
        self.silent_since = now;
        self.in_use_at = now;
    }

    pub(super) fn on_request(&mut self, correlation_id: i32) {
        self.first_correlation_id.get_or_insert(correlation_id);
    }

    /// Records that all the requests that the connection has received are answered.
    pub(crate) fn on_answered(&mut self, now: Instant) {
        self.silent_since = now;
    }

    /// Records a transactional request, and describes its connection so that a coordinator can recognise a late one.
    pub(super) fn on_transactional_request(&mut self, correlation_id: i32) -> ClientConnection {
        let source = RequestSource {
            opening: ConnectionOpening {
                at: self.connected_at,
                correlation_id: self.first_correlation_id.unwrap_or(correlation_id),
            },
            correlation_id,
            silent_since: self.silent_since,
            in_use_at: std::mem::replace(&mut self.in_use_at, self.request_began),
            repeats_end_txn: self.context.software_name.is_some(),
            client_id_hash: RequestSource::hash_client_id(&self.context.client_id),
        };
        ClientConnection { source, close: self.close_watch.get_or_insert_default().clone() }
    }

    /// Sets the identity that TLS or SASL has authenticated. Does nothing on a connection that acts for an operator.
    pub fn authenticate(&mut self, identity: Identity) {
        if !self.context.is_for_operator {
            let context = self.change_caller();
            context.identity = Identity { principal: Arc::from(&*identity.principal), ..identity };
            context.is_authenticated = true;
        }
    }

    /// Authorizes all later requests of the connection as coming from `operator` at `address`.
    pub(super) fn act_for(&mut self, operator: Identity, address: IpAddr) {
        let context = self.change_caller();
        context.identity = operator;
        (context.is_authenticated, context.is_for_operator) = (false, true);
        context.peer.set_ip(address);
    }

    /// Records a follower's fetch, so that this broker's heartbeats can report the follower as unresponsive if it stops
    /// fetching.
    pub(super) fn on_follower_fetch(&mut self, api: &Api, follower: PeerId, wait_max: Duration) {
        self.contact.take_if(|contact| !contact.is_with(follower));
        let contact = self.contact.get_or_insert_with(|| Box::new(api.replicas.contacts.open_for_follower(follower)));
        contact.on_fetch(wait_max, self.request_began);
    }

    /// Invalidates the cached authorization results and quotas, and returns the context so that its identity can be
    /// changed.
    fn change_caller(&mut self) -> &mut RequestContext {
        self.permitted = None;
        self.quotas.iter_mut().for_each(|quotas| quotas.on_client_changed());
        Arc::make_mut(&mut self.context)
    }

    /// Returns the context for a request with this client ID. Requests share one context until the ID changes.
    pub(super) fn context(&mut self, client_id: Option<&Str>) -> Arc<RequestContext> {
        let client_id = client_id.map_or("", |id| id.as_str());
        if self.context.client_id != *client_id {
            Arc::make_mut(&mut self.context).client_id = Str::from(client_id);
            self.quotas.iter_mut().for_each(|quotas| quotas.on_client_changed());
        }
        self.context.clone()
    }

    /// Resolves the quotas for the next request, if they or the client have changed.
    pub(super) fn refresh_quotas(&mut self, api: &Api) {
        if self.quotas.is_some() || api.cache.quotas_version() != 0 {
            self.quotas.get_or_insert_default().refresh(api, &self.context);
        }
    }

    pub(super) fn link(&mut self, api: &Arc<Api>) -> Arc<ClientLink> {
        let new = || Arc::new(ClientLink { api: api.clone(), refused_batches: RefusedBatches::default() });
        self.link.get_or_insert_with(new).clone()
    }

    pub(super) fn limits(&self) -> Option<Arc<ClientLimits>> {
        self.quotas.as_ref()?.limits().cloned()
    }

    /// Charges a request of `bytes` to the client's quotas. `times` holds the start and end time of its handler.
    pub fn on_handled(&mut self, api: &Api, key: ApiKey, bytes: usize, times: (Instant, Instant)) {
        if let Some(quotas) = &mut self.quotas {
            quotas.on_handled(api, key, bytes, times);
        }
    }

    /// Applies the quotas to the outcome of a request of this API and version.
    pub fn on_ready(&mut self, api: &Api, request: (ApiKey, i16), outcome: &mut RequestOutcome, now: Instant) {
        if let Some(quotas) = &mut self.quotas {
            quotas.on_ready(api, &self.context, request, outcome, now);
        }
    }

    /// Returns the counter of the time spent on this client's requests, or `None` if no `request_percentage` quota
    /// applies.
    pub fn busy_time(&self) -> Option<&BusyTime> {
        self.quotas.as_ref()?.busy_time()
    }

    /// Returns true if the connection is muted: no further requests are read while the client is throttled.
    pub fn is_muted(&self) -> bool {
        self.quotas.as_ref().is_some_and(|quotas| quotas.is_muted())
    }

    /// Returns the size to which the quotas require the socket's receive buffer to be set, or `None` if no change is
    /// needed or the connection is muted.
    pub fn take_buffer_change(&mut self, now: Instant) -> Option<ReceiveBuffer> {
        self.quotas.as_mut()?.take_buffer_change(now)
    }

    pub fn poll_unmuted(&mut self, cx: &mut Context<'_>, api: &Api) -> Poll<()> {
        self.quotas.as_mut().map_or(Poll::Ready(()), |quotas| quotas.poll_unmuted(cx, api, &self.context))
    }
}
