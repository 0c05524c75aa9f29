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

use odradek_broker_core::peer_silence::PeerId;
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_node::world::ReceiveBuffer;
use odradek_wire::{ApiKey, Str};

pub(super) use self::link::ClientLink;
use self::permitted_topics::PermittedTopics;
pub(super) use self::refused_batches::{RefusedBatches, RequestedPartition};
use super::quotas::{BusyTime, ClientLimits, ConnectionQuotas};
use super::{Api, RequestOutcome};
use odradek_broker_replica::{HeldSession, PeerContact};

/// The client of a request. Forwarded requests carry it along. Requests clone its names, so no other connection shares them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestContext {
    /// Unique within the process.
    pub connection: u64,
    /// When the connection became ready for requests.
    pub connected_at: Instant,
    pub identity: Identity,
    /// The client has logged in, or has shown a certificate.
    pub is_authenticated: bool,
    /// A super user has named the operator that `identity` and the address of `peer` describe.
    pub is_for_operator: bool,
    /// The name of the listener that received the request.
    pub listener: Arc<str>,
    pub peer: SocketAddr,
    /// Empty if the client sends none.
    pub client_id: Str,
    /// From ApiVersions (KIP-511), once the client has sent it.
    pub software_name: Option<Str>,
    pub software_version: Option<Str>,
}

/// The client of one connection, as far as its requests describe it.
pub struct Client {
    pub(crate) context: Arc<RequestContext>,
    /// Both are boxed, so that the connections of a cluster without quotas and ACLs stay small.
    quotas: Option<Box<ConnectionQuotas>>,
    permitted: Option<Box<PermittedTopics>>,
    /// Present from the first produce or fetch on.
    link: Option<Arc<ClientLink>>,
    pub(super) fetch_session: HeldSession,
    /// When the connection's last request started.
    pub(super) request_began: Instant,
    /// Present from the first fetch of a follower on.
    contact: Option<Box<PeerContact>>,
}

impl Client {
    pub fn new(listener: Arc<str>, peer: SocketAddr) -> Self {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let context = RequestContext {
            connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed),
            connected_at: Instant::default(),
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
            request_began: Instant::default(),
            contact: None,
        }
    }

    /// Call this after the handshakes, and before the first request.
    pub fn on_connected(&mut self, now: Instant) {
        Arc::make_mut(&mut self.context).connected_at = now;
    }

    /// Sets the identity that a certificate or a login has proved. A connection that acts for an operator keeps the operator's.
    pub fn authenticate(&mut self, identity: Identity) {
        if !self.context.is_for_operator {
            let context = self.change_caller();
            context.identity = Identity { principal: Arc::from(&*identity.principal), ..identity };
            context.is_authenticated = true;
        }
    }

    /// From now on, requests have the rights of this operator at this address.
    pub(super) fn act_for(&mut self, operator: Identity, address: IpAddr) {
        let context = self.change_caller();
        context.identity = operator;
        (context.is_authenticated, context.is_for_operator) = (false, true);
        context.peer.set_ip(address);
    }

    /// Notes a follower's fetch, so that the heartbeats report the follower if no further one comes.
    pub(super) fn on_follower_fetch(&mut self, api: &Api, follower: PeerId, wait_max: Duration) {
        self.contact.take_if(|contact| !contact.is_with(follower));
        let contact = self.contact.get_or_insert_with(|| Box::new(api.replicas.contacts.open_for_follower(follower)));
        contact.on_fetch(wait_max, self.request_began);
    }

    /// Drops the decisions about the former caller.
    fn change_caller(&mut self) -> &mut RequestContext {
        self.permitted = None;
        self.quotas.iter_mut().for_each(|quotas| quotas.on_client_changed());
        Arc::make_mut(&mut self.context)
    }

    /// The context of a request with this client id. Requests share it until the id changes.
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

    /// Charges a request of `bytes` whose handler ran between these two times.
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

    /// The clock of the work for this client. `None`: no `request_percentage` applies.
    pub fn busy_time(&self) -> Option<&BusyTime> {
        self.quotas.as_ref()?.busy_time()
    }

    /// Whether a quota keeps the client's further requests unread.
    pub fn is_muted(&self) -> bool {
        self.quotas.as_ref().is_some_and(|quotas| quotas.is_muted())
    }

    /// The size that the quotas need for the socket's receive buffer, if it has another one.
    pub fn take_buffer_change(&mut self, now: Instant) -> Option<ReceiveBuffer> {
        self.quotas.as_mut()?.take_buffer_change(now)
    }

    pub fn poll_unmuted(&mut self, cx: &mut Context<'_>, api: &Api) -> Poll<()> {
        self.quotas.as_mut().map_or(Poll::Ready(()), |quotas| quotas.poll_unmuted(cx, api, &self.context))
    }
}
