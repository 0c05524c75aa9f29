//! Handles one connection to the controller's listener: TLS, SASL and Kafka requests, until the connection ends or
//! turns out to be gRPC.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture, Shared};
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_node::connection::{ABANDONED_REQUESTS_TIMEOUT, receive_frame, send_parts};
use odradek_node::grpc::ServerSocket;
use odradek_node::log::audit::AuditedLogin;
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;
use odradek_node::security::sasl::{Revocation, SaslServer, SaslSession, SaslStep};
use odradek_node::security::tls::{HANDSHAKE_BYTE, HANDSHAKE_TIMEOUT, HandshakeFailure, TlsAcceptor, TlsPeer};
use odradek_node::world::Socket;
use odradek_wire::{ApiKey, MessagePart};
use tokio::io::AsyncReadExt;
use tokio::sync::SemaphorePermit;

use super::{ControllerListener, GrpcSocket};
use crate::grpc::access_control::ListenerCaller;
use crate::grpc::misdirection::MisdirectionReader;
use crate::security::ListenerConnection;
use crate::security::probation::{LimitedReader, Probation};

const HTTP2_BYTE: u8 = b'P';
const FRAME_BYTE: u8 = 0;
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// How long a new connection may stay silent. In every protocol served here, the client sends first.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for one request, and for the idle time before it. Kafka's `connections.max.idle.ms` has the same
/// default.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// How often a long-running request checks whether its client has disconnected.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Handles a new connection. Returns its socket if it turns out to be gRPC, and `None` once any other connection has
/// ended.
pub async fn lead(listener: &ControllerListener, socket: Socket) -> Option<GrpcSocket> {
    if listener.security.is_listener_open() {
        return ConnectionHandler::lead(listener, socket, None).await;
    }
    let probation = listener.probations.enter(socket.peer, listener.world.instant());
    tokio::select! {
        biased;
        false = probation.outcome(&listener.world) => None,
        routed = ConnectionHandler::lead(listener, socket, Some(probation.clone())) => routed,
    }
}

/// A future that completes when the credential of a SASL session is revoked.
type SessionRevoked = Shared<BoxFuture<'static, Revocation>>;

struct ConnectionHandler<'a> {
    listener: &'a ControllerListener,
    socket: Socket,
    connection: ListenerConnection,
    /// The identity from the peer's TLS client certificate, or the anonymous one if it has none.
    certified: Identity,
    session: Option<Box<SaslSession>>,
    /// Completes when the credential of `session` is revoked. Set together with `session`.
    revoked: Option<SessionRevoked>,
    permit: Option<SemaphorePermit<'a>>,
    /// The time at which sending a response first failed, which means that the client has disconnected.
    left_at: Option<Instant>,
}

impl<'a> ConnectionHandler<'a> {
    async fn lead(
        listener: &'a ControllerListener,
        mut socket: Socket,
        probation: Option<Arc<Probation>>,
    ) -> Option<GrpcSocket> {
        let security = &listener.security;
        let mut tls_peer = None;
        let mut first = next_byte(listener, &mut socket, FIRST_BYTE_TIMEOUT).await?;
        if let Some(tls) = security.tls.as_ref().filter(|_| first == HANDSHAKE_BYTE || security.demands.needs_tls) {
            let (secured, peer) = Box::pin(shake_hands(listener, tls, socket.unread(vec![first]))).await?;
            (socket, tls_peer) = (secured, Some(peer));
        }

        let has_tls = tls_peer.is_some();
        let certified = tls_peer.unwrap_or_default().identity(security.has_node_certificates);
        let identity = security.demands.without_login(certified.clone());
        let connection = ListenerConnection {
            peer: socket.peer,
            has_tls,
            identity,
            probation,
            last_by_header: Default::default(),
            misdirected: Default::default(),
        };
        let mut this =
            Self { listener, socket, connection, certified, session: None, revoked: None, permit: None, left_at: None };

        if has_tls {
            if let Some(identity) = this.connection.identity.as_ref().filter(|identity| !identity.is_anonymous()) {
                audited(listener, this.socket.peer, AuditedLogin::CERTIFICATE).accepted(identity);
                this.pass();
                security.counters().inspect(|counters| counters.successful.increment());
            }
            first = next_byte(listener, &mut this.socket, EXCHANGE_TIMEOUT).await?;
        }

        while first == FRAME_BYTE {
            let revoked = this.revoked.clone();
            this = unless(revoked, listener.world.timeout(EXCHANGE_TIMEOUT, this.exchange())).await?.ok()??;
            let next = unless(this.revoked.clone(), next_byte(listener, &mut this.socket, EXCHANGE_TIMEOUT));
            let Some(next) = next.await.flatten() else {
                tracing::debug!(peer = %this.socket.peer, "closed a Kafka connection");
                return None;
            };
            first = next;
        }

        if first != HTTP2_BYTE {
            tracing::warn!(
                event = "listener.wrong_protocol", recurring = "", peer = %this.socket.peer,
                remedy = "correct the address in this client, or turn its TLS off",
                "a client speaks TLS or another protocol that this controller does not serve"
            );
            return None;
        }
        Some(this.into_grpc())
    }

    fn pass(&self) {
        self.connection.probation.iter().for_each(|probation| probation.pass());
    }

    /// Serves one frame, whose first byte has been read. Returns `None` when the connection ends.
    async fn exchange(mut self) -> Option<Self> {
        // An unsecured listener does not track unauthenticated connections, so only the permits limit their number.
        if self.connection.probation.is_none() {
            self.take_permit()?;
        }

        let mut reader = [FRAME_BYTE].as_slice().chain(&mut *self.socket.reader);
        let frame = match receive_frame(&mut reader, REQUEST_BYTES_MAX).await {
            Ok(frame) => frame,
            Err(error) => {
                tracing::debug!(peer = %self.socket.peer, %error, "closed a Kafka connection");
                return None;
            }
        };

        let is_of = |key: ApiKey| frame.starts_with(&key.code().to_be_bytes());
        let response = match (&mut self.session, &self.listener.security.sasl) {
            (None, Some(sasl)) if is_of(ApiKey::SaslHandshake) => return self.log_in(sasl, &frame).await,
            (Some(session), _) if session.intercepts(&frame) => match session.step(frame).await {
                SaslStep::Respond(response) => response,
                SaslStep::ApiVersions(request) => self.listener.requests.versions(&request).ok()?,
                SaslStep::Close(response) => {
                    let _ = send_parts(&mut *self.socket.writer, &response).await;
                    return None;
                }
            },
            _ => self.respond(is_of(ApiKey::ApiVersions), frame).await?,
        };

        // Keep reading for a while after a send error, to serve the requests that the client sent before it
        // disconnected.
        if send_parts(&mut *self.socket.writer, &response).await.is_err() {
            let now = self.listener.world.instant();
            if now.saturating_since(*self.left_at.get_or_insert(now)) >= ABANDONED_REQUESTS_TIMEOUT {
                return None;
            }
        }
        Some(self)
    }

    fn take_permit(&mut self) -> Option<()> {
        if self.permit.is_none() {
            self.permit = Some(self.listener.kafka_permits.try_acquire().ok()?);
        }
        Some(())
    }

    async fn log_in(mut self, sasl: &Arc<SaslServer>, handshake: &[u8]) -> Option<Self> {
        let length = u32::try_from(handshake.len()).ok()?.to_be_bytes();
        let mut session = sasl.session(self.socket.peer);
        self.socket = self.socket.unread([&length, handshake].concat());
        let Socket { reader, writer, .. } = &mut self.socket;
        let requests = &self.listener.requests;
        let identity = session.log_in(&mut **reader, &mut **writer, |request| requests.versions(&request).ok()).await?;
        self.connection.identity = Some(Identity { node: self.certified.node, ..identity });
        let lease = session.lease()?;
        if self.certified.node.is_some() {
            lease.mark_as_node();
        }
        self.revoked = Some(lease.revoked().boxed().shared());
        self.session = Some(session);
        self.pass();
        Some(self)
    }

    /// Handles a request, and returns its response, or `None` to close the connection. Only ApiVersions is allowed
    /// before authentication.
    async fn respond(&mut self, is_api_versions: bool, frame: Bytes) -> Option<Vec<MessagePart>> {
        let listener = self.listener;
        let peer = self.socket.peer;
        if !is_api_versions {
            if self.connection.identity.is_none() {
                tracing::warn!(
                    event = "listener.unauthenticated", recurring = "request", %peer,
                    reason = "the peer sent a request without authenticating by SASL or a sufficient certificate",
                    "the controller closed a connection that was not authenticated"
                );
                audited(listener, peer, "").refused("", "the peer sent a request without authenticating");
                return None;
            }
            self.take_permit()?;
            self.pass();
        }

        let identity = self.connection.identity.as_ref().unwrap_or(&self.certified);
        // Only DescribeCluster, which may sample stack traces for a long time, is cancelled on a disconnect. Other
        // requests are completed, because the client may have closed only its sending half.
        let may_sample_stacks = frame.starts_with(&ApiKey::DescribeCluster.code().to_be_bytes());
        let disconnected = async {
            listener.world.sleep(DISCONNECT_CHECK_INTERVAL).await;
            while !self.socket.writer.is_closed_by_peer() {
                listener.world.sleep(DISCONNECT_CHECK_INTERVAL).await;
            }
        };
        let response = tokio::select! {
            biased;
            response = listener.requests.handle(frame, identity, peer.ip()) => response,
            () = disconnected, if may_sample_stacks => return None,
        };

        if let Err(error) = &response {
            tracing::warn!(
                event = "listener.wrong_protocol", recurring = "Kafka", %peer, %error,
                remedy = "give this client the address of a broker",
                "a Kafka client sends requests that a controller does not serve"
            );
        }
        response.ok()
    }

    fn into_grpc(self) -> GrpcSocket {
        if self.connection.identity.is_some() {
            self.pass();
        }
        let mut socket = self.socket.unread(vec![HTTP2_BYTE]);
        let expires_at = self.session.as_ref().and_then(|session| session.expires_at());
        let lease = self.session.and_then(|session| session.lease().cloned());
        if let Some(probation) = self.connection.probation.clone().filter(|one| !one.has_passed() || lease.is_some()) {
            // gRPC cannot re-authenticate, so close the connection when the session expires or is revoked. The peer's
            // channel reconnects.
            let security = self.listener.security.clone();
            let revoked = self.revoked;
            let end = async move {
                let expiry = async {
                    let Some(expires_at) = expires_at else { return std::future::pending().await };
                    security.world.clock.sleep_until(expires_at).await;
                    security.counters().inspect(|counters| counters.expired_killed.increment());
                };
                unless(revoked, expiry).await;
                drop(lease);
            };
            socket.reader = Box::new(LimitedReader::new(&self.listener.world, socket.reader, probation, Box::pin(end)));
        }
        let misdirected = self.connection.misdirected.clone();
        socket.reader = Box::new(MisdirectionReader::new(&self.listener.world, socket.reader, misdirected));
        ServerSocket::new(socket, ListenerCaller::of(self.connection))
    }
}

/// Runs `work` and returns its result, or `None` if the session is revoked first.
async fn unless<T>(revoked: Option<SessionRevoked>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        Some(_) = OptionFuture::from(revoked) => None,
        done = work => Some(done),
    }
}

fn audited<'a>(listener: &'a ControllerListener, peer: SocketAddr, mechanism: &'a str) -> AuditedLogin<'a> {
    AuditedLogin { listener: &listener.security.listener, peer, mechanism }
}

async fn next_byte(listener: &ControllerListener, socket: &mut Socket, timeout: Duration) -> Option<u8> {
    listener.world.timeout(timeout, socket.read_u8()).await.ok()?.ok()
}

async fn shake_hands(listener: &ControllerListener, tls: &TlsAcceptor, socket: Socket) -> Option<(Socket, TlsPeer)> {
    let peer = socket.peer;
    let error = match tls.accept(&listener.world, socket, HANDSHAKE_TIMEOUT).await {
        Ok(accepted) => return Some(accepted),
        Err(error) => error,
    };
    if error.kind != HandshakeFailure::Closed {
        listener.security.counters().inspect(|counters| counters.failed.increment());
        report_problem!(
            listener.world, WARN, ProblemKind::TlsHandshakeFailed, recurring = error.cause(),
            grace_ms = error.grace_ms(), [listener = %listener.security.listener], peer = peer, because reason = error,
            remedy = error.remedy(),
            "a TLS handshake failed"
        );
        audited(listener, peer, AuditedLogin::CERTIFICATE).refused("", error);
    }
    None
}
