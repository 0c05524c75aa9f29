//! Sends requests to individual brokers over pooled connections. [`BrokerClient::call_peer`] reports any failure as a
//! [`SilentBroker`].
//!
//! Nothing here retries. The caller decides whether to, using [`AttemptFailure::is_final`] and its `Retries`.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::config::HostPort;
use odradek_common::{ApiError, BrokerId, ErrorCode};
use odradek_proto::admin::BrokerFailure;
use odradek_wire::{ApiKey, Request};

use super::{BrokerClient, BrokerConnection};
use crate::error::ClientError;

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

/// The failure of one attempt.
#[derive(Clone, Debug)]
pub enum AttemptFailure {
    /// A broker returned this error code, or the client derived it, such as LEADER_NOT_AVAILABLE for an unknown broker.
    Refused(ErrorCode),
    /// No response was received, for this reason.
    NoResponse(String),
    /// The connection or the authentication was rejected, the credentials cannot be obtained, or the request cannot be
    /// sent to this broker.
    Final(ClientError),
}

impl From<io::Error> for AttemptFailure {
    fn from(error: io::Error) -> Self {
        match (ClientError::of_refused(&error), error.kind()) {
            (Some(refusal), _) => Self::Final(refusal),
            (None, io::ErrorKind::Unsupported) => {
                Self::Final(ClientError::failed(format!("{error}; this command needs a newer broker")))
            }
            (None, io::ErrorKind::InvalidInput) => Self::Final(error.into()),
            (None, _) => Self::NoResponse(error.to_string()),
        }
    }
}

impl AttemptFailure {
    /// Converts an I/O error from a broker whose ID is unknown, naming its address instead.
    pub(super) fn at(address: &HostPort, error: io::Error) -> Self {
        match error.into() {
            Self::NoResponse(reason) => Self::NoResponse(format!("{address}: {reason}")),
            failure => failure,
        }
    }

    /// Returns true if the failure is not retriable.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Refused(code) => !code.is_retriable(),
            Self::NoResponse(_) => false,
            Self::Final(_) => true,
        }
    }
}

/// The error for a broker that did not respond, rejected the connection or the authentication, or cannot be sent the
/// request.
#[derive(Clone, Debug)]
pub struct SilentBroker {
    pub broker: BrokerId,
    pub message: String,
    pub cause: Box<AttemptFailure>,
}

impl SilentBroker {
    fn new(peer: &Peer, cause: AttemptFailure) -> Self {
        let place = format!("broker {} at {}", peer.id, peer.address());
        let (message, cause) = match cause {
            AttemptFailure::NoResponse(reason) => (
                format!("{place} does not answer ({reason}); is it running, and is its address reachable?"),
                AttemptFailure::NoResponse(format!("{place}: {reason}")),
            ),
            AttemptFailure::Refused(code) => (format!("{place} cannot be asked: {code}"), cause),
            AttemptFailure::Final(ref error) => (format!("{place} cannot be asked: {error}"), cause),
        };
        Self { broker: peer.id, message, cause: Box::new(cause) }
    }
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

/// The client's idle connections to one broker, and what it knows about that broker.
#[derive(Default)]
pub(super) struct PeerState {
    idle: Vec<BrokerConnection>,
    /// The minimum and maximum version of each API key, as reported on the most recent connection.
    versions: Option<HashMap<i16, (i16, i16)>>,
    /// The latest error of [`BrokerClient::call_peer`]. A successful call clears it, as does `forget_failures`.
    silence: Option<SilentBroker>,
}

impl BrokerClient {
    /// Sends a request to one broker, without retries, in the highest version from `min` to `max` that it supports. If
    /// a new connection is needed, the time for its handshakes is added to `within`.
    pub async fn call_peer<R: Request>(
        &self,
        peer: &Peer,
        within: Duration,
        (min, max): (i16, i16),
        request: &R,
    ) -> Result<R::Response, SilentBroker> {
        self.late_copies.await_expiry(&self.world, R::API_KEY).await;
        let (idle, silence) = self.with_state(peer.id, |state| (state.idle.pop(), state.silence.clone()));
        let mut limit = if idle.is_some() { within } else { self.world.with_handshake(within) };
        // A broker that has already failed gets only the time left for retries. If that runs out, its earlier error is
        // reported.
        let earlier = silence.zip(self.retry_deadline);
        if let Some((_, deadline)) = &earlier {
            limit = limit.min(deadline.saturating_since(self.world.instant()));
        }

        let exchange = async {
            let mut link = match idle {
                Some(link) => link,
                None => self.open(peer).await?,
            };
            let version = link.version(R::API_KEY, min, max)?;
            let pending = self.late_copies.announce(&self.world, &mut link, R::API_KEY).await?;
            let response = link.connection.call(version, request).await?;
            pending.on_response();
            Ok::<_, AttemptFailure>((link, response))
        };
        let outcome = match (self.world.timeout(limit, exchange).await, earlier) {
            (Ok(outcome), _) => outcome,
            (Err(_), Some((silence, _))) => return Err(silence),
            (Err(elapsed), None) => Err(io::Error::from(elapsed).into()),
        };

        self.with_state(peer.id, |state| match outcome {
            Ok((link, response)) => {
                state.idle.push(link);
                state.silence = None;
                Ok(response)
            }
            Err(cause) => {
                state.idle.clear();
                Err(state.silence.insert(SilentBroker::new(peer, cause)).clone())
            }
        })
    }

    /// Like [`Self::call_peer`], but looks the broker up by ID in [`Self::addresses`].
    pub async fn call_broker<R: Request>(
        &self,
        id: i32,
        within: Duration,
        versions: (i16, i16),
        request: &R,
    ) -> Result<R::Response, AttemptFailure> {
        self.call_peer(&self.peer(id)?, within, versions, request).await.map_err(|silent| *silent.cause)
    }

    /// Calls several brokers at once. Brokers whose call fails or times out are missing from the result.
    pub async fn call_each<R: Request>(
        &self,
        within: Duration,
        versions: (i16, i16),
        requests: impl IntoIterator<Item = (i32, R)>,
    ) -> BTreeMap<i32, R::Response> {
        let calls = requests.into_iter().map(|(id, request)| async move {
            let response = self.world.timeout(within, self.call_broker(id, within, versions, &request)).await;
            Some((id, response.ok()?.ok()?))
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Like [`Self::call_each`], but sends the same request to all live brokers.
    pub async fn call_all<R: Request + Clone>(
        &self,
        within: Duration,
        versions: (i16, i16),
        request: &R,
    ) -> BTreeMap<i32, R::Response> {
        self.call_each(within, versions, self.broker_ids().into_iter().map(|id| (id, request.clone()))).await
    }

    /// Looks up a broker by ID in [`Self::addresses`].
    pub fn peer(&self, id: i32) -> Result<Peer, AttemptFailure> {
        let address = self.addresses.get(&id).ok_or(AttemptFailure::Refused(ErrorCode::LeaderNotAvailable))?;
        Ok(Peer { id: BrokerId(id), host: address.host.clone(), port: address.port })
    }

    /// Takes a connection out of the pool, for a request that outlives the borrow of `self`. Return it with `put_back`
    /// unless the request failed.
    pub(super) async fn take(&self, id: i32) -> Result<BrokerConnection, AttemptFailure> {
        if let Some(link) = self.with_state(BrokerId(id), |state| state.idle.pop()) {
            return Ok(link);
        }
        let peer = self.peer(id)?;
        self.open(&peer).await.map_err(|cause| *SilentBroker::new(&peer, cause).cause)
    }

    pub(super) fn put_back(&self, id: i32, link: BrokerConnection) {
        self.with_state(BrokerId(id), |state| state.idle.push(link));
    }

    /// Returns the highest version of an API that a broker supports, or -1 if it lacks the API. Returns `None` before
    /// the first connection.
    pub fn highest_version(&self, id: BrokerId, key: ApiKey) -> Option<i16> {
        self.with_state(id, |state| Some(state.versions.as_ref()?.get(&key.code()).map_or(-1, |(_, high)| *high)))
    }

    pub(super) fn is_connected(&self, id: i32) -> bool {
        self.with_state(BrokerId(id), |state| !state.idle.is_empty())
    }

    /// Returns true if the last [`Self::call_peer`] to this broker since `forget_failures` failed.
    pub(crate) fn is_silent(&self, id: BrokerId) -> bool {
        self.with_state(id, |state| state.silence.is_some())
    }

    /// Returns true if the last call to any of the brokers failed because access was denied.
    pub(crate) fn is_refused(&self) -> bool {
        let peers = self.peers.lock();
        let mut failures = peers.values().filter_map(|state| state.silence.as_ref());
        failures.any(|silent| matches!(&*silent.cause, AttemptFailure::Final(error) if error.denial().is_some()))
    }

    pub(crate) fn forget_failures(&mut self) {
        self.peers.get_mut().values_mut().for_each(|state| state.silence = None);
    }

    async fn open(&self, peer: &Peer) -> Result<BrokerConnection, AttemptFailure> {
        let link = self.opener.open(&self.world, peer).await?;
        self.with_state(peer.id, |state| state.versions = Some(link.versions.clone()));
        Ok(link)
    }

    fn with_state<T>(&self, id: BrokerId, work: impl FnOnce(&mut PeerState) -> T) -> T {
        work(self.peers.lock().entry(id).or_default())
    }
}
