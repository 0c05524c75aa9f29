//! The server side of SASL on one connection, like Kafka's `SaslServerAuthenticator`, with re-authentication (KIP-368).
//!
//! 1. At most one ApiVersions request, apart from those of an unsupported version.
//! 2. SaslHandshake selects the mechanism.
//! 3. The mechanism's messages follow: in SaslAuthenticate, or as bare frames after version 0 of the handshake.
//! 4. A session with a lifetime begins again at step 2, for the same principal and mechanism. Any other request after
//!    its end closes the connection.
//!
//! Every failure closes the connection.

use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_sasl::SaslError;
use odradek_wire::frame::{LENGTH_BYTES, RequestFrame, check_length, encode_response};
use odradek_wire::{
    ApiKey, ApiVersionsResponse, Message, MessagePart, Request, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse, Str,
};
use tokio::io::AsyncReadExt;

use super::kerberos::KerberosExchange;
use super::leases::SessionLease;
use super::server::{Mechanism, SaslServer};
use super::verifier::{AwaitedProof, Caller, Verdict, Verifier};
use crate::connection::{receive_body, send_parts};
use crate::log::audit::AuditedLogin;
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::security::tls::HANDSHAKE_BYTE;
use crate::world::{SocketReader, SocketWriter};

/// The timeout of a connection's first authentication.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the server waits for a rejected client to close the connection first. kafka-python discards a response that
/// arrives together with the end of the stream.
const LINGER: Duration = Duration::from_secs(1);
/// The size limit of a frame during authentication. Only a bearer token or a Kerberos ticket may be larger, up to
/// `sasl.server.max.receive.size`.
const FRAME_BYTES_MAX: usize = 64 << 10;
/// The minimum time between two re-authentications, as in Kafka.
pub(super) const REAUTHENTICATION_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The cap on token and session lifetimes that come from outside this process.
pub(super) const LIFETIME_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The caller's next action after [`SaslSession::step`].
pub enum SaslStep {
    /// Send this frame, unless it is empty.
    Respond(Vec<MessagePart>),
    /// Respond to this ApiVersions request as usual. Occurs only before the first authentication.
    ApiVersions(RequestFrame),
    /// Send this frame, unless it is empty, and then close the connection.
    Close(Vec<MessagePart>),
}

/// The server's SASL state machine for one connection.
pub struct SaslSession {
    server: Arc<SaslServer>,
    peer: SocketAddr,
    phase: SessionPhase,
    login: Option<EstablishedLogin>,
    reauthenticated_at: Option<Instant>,
    /// The mechanism and the user name that the client has claimed in the current exchange, for log lines.
    named_mechanism: String,
    named_user: String,
    /// The mechanism's advice for the operator after a failed authentication, for the log line.
    remedy: Option<&'static str>,
}

struct EstablishedLogin {
    lease: Arc<SessionLease>,
    expires_at: Option<Instant>,
}

enum SessionPhase {
    Handshake { may_ask_versions: bool },
    Exchange(Exchange),
    LoggedIn,
    Failed,
}

struct Exchange {
    mechanism: Arc<Mechanism>,
    /// True if SASL messages are raw length-prefixed frames instead of SaslAuthenticate requests, as after
    /// SaslHandshake v0.
    is_bare: bool,
    stage: ExchangeStage,
}

enum ExchangeStage {
    First,
    Proof(Box<AwaitedProof>),
    Kerberos(Box<KerberosExchange>),
    /// The token was rejected, and the failure has been logged. The client receives this error message if its next
    /// frame is a SaslAuthenticate request.
    Refused(String),
}

/// The header fields of a request that are needed to encode its response.
#[derive(Clone, Copy)]
struct ReplyTo {
    api_key: ApiKey,
    version: i16,
    correlation_id: i32,
}

impl ReplyTo {
    fn of(request: &RequestFrame) -> Self {
        Self { api_key: request.api_key, version: request.api_version, correlation_id: request.correlation_id }
    }

    fn with(self, body: &impl Message) -> Vec<MessagePart> {
        encode_response(self.api_key, self.version, self.correlation_id, body).unwrap_or_default()
    }
}

impl SaslSession {
    pub(super) fn new(server: Arc<SaslServer>, peer: SocketAddr) -> Self {
        Self {
            server,
            peer,
            phase: SessionPhase::Handshake { may_ask_versions: true },
            login: None,
            reauthenticated_at: None,
            named_mechanism: String::new(),
            named_user: String::new(),
            remedy: None,
        }
    }

    /// Runs the connection's first authentication, and reads no byte beyond it. `api_versions` encodes the response to
    /// an ApiVersions request. Returns the client's identity, or `None` if the connection must be closed.
    pub async fn log_in(
        &mut self,
        reader: &mut dyn SocketReader,
        writer: &mut dyn SocketWriter,
        api_versions: impl FnMut(RequestFrame) -> Option<Vec<MessagePart>> + Send,
    ) -> Option<Identity> {
        let server = self.server.clone();
        let timeout = LOGIN_TIMEOUT.saturating_add(server.failure_delay);
        let outcome = server.world.timeout(timeout, Box::pin(self.serve_login(reader, writer, api_versions))).await;
        if outcome.is_err() {
            self.report(&format!("the client has not authenticated within {LOGIN_TIMEOUT:?}"));
        }
        outcome.ok().flatten()
    }

    async fn serve_login(
        &mut self,
        reader: &mut dyn SocketReader,
        writer: &mut dyn SocketWriter,
        mut api_versions: impl FnMut(RequestFrame) -> Option<Vec<MessagePart>> + Send,
    ) -> Option<Identity> {
        while self.login.is_none() {
            let mut prefix = [0; LENGTH_BYTES];
            reader.read_exact(&mut prefix).await.ok()?;
            let step = match check_length(prefix, self.frame_bytes_max()) {
                Ok(len) => self.step(receive_body(reader, len, 1 << 10).await.ok()?).await,
                Err(_) if prefix[0] == HANDSHAKE_BYTE => {
                    self.fail("the client starts a TLS handshake where SASL is expected", vec![]).await
                }
                Err(_) => self.fail_for_size().await,
            };

            let response = match step {
                SaslStep::Respond(response) => response,
                SaslStep::ApiVersions(request) => api_versions(request)?,
                SaslStep::Close(response) => {
                    if !response.is_empty() && send_parts(writer, &response).await.is_ok() {
                        let _ = self.server.world.timeout(LINGER, reader.read_u8()).await;
                    }
                    return None;
                }
            };
            send_parts(writer, &response).await.ok()?;
        }
        self.identity().cloned()
    }

    /// Returns true if `frame`, given without its length prefix, must be passed to [`Self::step`] instead of being
    /// served as a request.
    pub fn intercepts(&self, frame: &[u8]) -> bool {
        if !matches!(self.phase, SessionPhase::LoggedIn) {
            return true;
        }
        self.expires_at().is_some_and(|end| {
            let now = self.server.world.instant();
            now >= end || self.begins_reauthentication(frame, now)
        })
    }

    /// Processes a frame, given without its length prefix. Waits for `connection.failed.authentication.delay.ms` before
    /// it returns `Close` for a failed authentication, unless the failure is a change of mechanism.
    pub async fn step(&mut self, frame: Bytes) -> SaslStep {
        if matches!(self.phase, SessionPhase::LoggedIn) {
            let now = self.server.world.instant();
            if !self.begins_reauthentication(&frame, now) {
                return self.close_expired();
            }
            self.reauthenticated_at = Some(now);
            self.phase = SessionPhase::Handshake { may_ask_versions: false };
        }

        if frame.len() > self.frame_bytes_max() {
            return self.fail_for_size().await;
        }

        // The phase is `Failed` while the step runs, so a cancelled step leaves the session failed.
        match mem::replace(&mut self.phase, SessionPhase::Failed) {
            SessionPhase::Handshake { may_ask_versions } => self.on_handshake(frame, may_ask_versions).await,
            SessionPhase::Exchange(exchange) if exchange.is_bare => self.on_message(exchange, &frame, None).await,
            SessionPhase::Exchange(exchange) => self.on_authenticate(exchange, frame).await,
            SessionPhase::LoggedIn | SessionPhase::Failed => SaslStep::Close(Vec::new()),
        }
    }

    pub fn identity(&self) -> Option<&Identity> {
        self.lease().map(|lease| &lease.identity)
    }

    /// Returns the session's lease once it is authenticated. The connection must hold this session or the lease, and
    /// close when the lease is revoked. A handler registered on one lease also covers later re-authentications.
    pub fn lease(&self) -> Option<&Arc<SessionLease>> {
        self.login.as_ref().map(|login| &login.lease)
    }

    /// Returns when the session expires, or `None` before authentication and for a session with unlimited lifetime.
    pub fn expires_at(&self) -> Option<Instant> {
        self.login.as_ref()?.expires_at
    }

    fn frame_bytes_max(&self) -> usize {
        let configured = self.server.offer().settings.receive_bytes_max;
        match &self.phase {
            SessionPhase::Exchange(exchange) if exchange.mechanism.verifier.takes_tokens() => configured,
            _ => configured.min(FRAME_BYTES_MAX),
        }
    }

    fn begins_reauthentication(&self, frame: &[u8], now: Instant) -> bool {
        frame.starts_with(&ApiKey::SaslHandshake.code().to_be_bytes())
            && self.reauthenticated_at.is_none_or(|at| now >= at + REAUTHENTICATION_INTERVAL_MIN)
    }

    async fn on_handshake(&mut self, frame: Bytes, may_ask_versions: bool) -> SaslStep {
        let Ok(request) = RequestFrame::parse(frame) else {
            return self.fail("the client does not speak Kafka's protocol", Vec::new()).await;
        };
        if request.api_key == ApiKey::ApiVersions && may_ask_versions {
            // A client that gets UNSUPPORTED_VERSION retries with a lower version, so allow another request.
            self.phase = SessionPhase::Handshake { may_ask_versions: !request.is_version_known() };
            return SaslStep::ApiVersions(request);
        }

        let reply = ReplyTo::of(&request);
        let Some(handshake) = decode::<SaslHandshakeRequest>(request) else {
            let reason =
                format!("the client does not use SASL: it sent {} before authenticating", reply.api_key.name());
            return self.fail(&reason, Vec::new()).await;
        };

        self.named_mechanism = handshake.mechanism.chars().take(32).collect();
        if let Some(reason) = self.server.why_withheld(&handshake.mechanism) {
            // Close without a response, because clients retry after a disconnect but not after an error. The cause is
            // logged elsewhere.
            self.audited(&self.named_mechanism).refused("", reason);
            return self.close(Vec::new()).await;
        }

        let offer = self.server.offer();
        let mechanisms: Vec<Str> = offer.mechanisms.iter().map(|offered| Str::from_static(offered.name)).collect();
        let Some(mechanism) = offer.mechanisms.iter().find(|offered| handshake.mechanism == offered.name) else {
            let response = SaslHandshakeResponse { error_code: ErrorCode::UnsupportedSaslMechanism.code(), mechanisms };
            return self.fail("the mechanism is not in sasl.enabled.mechanisms", reply.with(&response)).await;
        };

        if let Some(previous) = self.lease().map(|lease| lease.mechanism).filter(|name| *name != mechanism.name) {
            // Kafka accepts the handshake, and closes the connection at the next request.
            self.report(&format!("the client changed its mechanism: it authenticated with {previous}"));
        } else {
            let mechanism = mechanism.clone();
            let is_bare = reply.version == 0;
            self.phase = SessionPhase::Exchange(Exchange { mechanism, is_bare, stage: ExchangeStage::First });
        }
        SaslStep::Respond(reply.with(&SaslHandshakeResponse { error_code: 0, mechanisms }))
    }

    async fn on_authenticate(&mut self, exchange: Exchange, frame: Bytes) -> SaslStep {
        let request = RequestFrame::parse(frame).ok().filter(RequestFrame::is_version_known);
        let Some(request) = request else {
            return self.fail("a request during authentication is malformed", vec![]).await;
        };

        let reply = ReplyTo::of(&request);
        if let Some(request) = decode::<SaslAuthenticateRequest>(request) {
            return self.on_message(exchange, &request.auth_bytes, Some(reply)).await;
        }

        let error_code = ErrorCode::IllegalSaslState.code();
        let response = match reply.api_key {
            ApiKey::SaslHandshake => reply.with(&SaslHandshakeResponse { error_code, mechanisms: Vec::new() }),
            ApiKey::ApiVersions => reply.with(&ApiVersionsResponse { error_code, ..Default::default() }),
            // Other requests get no response, because their bodies are not decoded for an unauthenticated client.
            _ => Vec::new(),
        };
        self.fail(&format!("the client interrupted its authentication: it sent {}", reply.api_key.name()), response)
            .await
    }

    /// Processes one message of the SASL mechanism. `reply` is `None` if it came as a raw frame, after SaslHandshake
    /// v0.
    async fn on_message(&mut self, mut exchange: Exchange, message: &[u8], reply: Option<ReplyTo>) -> SaslStep {
        let verdict = match exchange.stage {
            ExchangeStage::First => {
                exchange.mechanism.verifier.begin(&self.server, message, &mut self.named_user).await
            }
            ExchangeStage::Proof(proof) => proof.finish(&self.server, message),
            ExchangeStage::Kerberos(negotiation) => negotiation.step(message).map(Verdict::from),
            ExchangeStage::Refused(message) => return self.close(refusal(reply, message)).await,
        };
        self.remedy = verdict.as_ref().err().and_then(SaslError::remedy);

        let is_kerberos = matches!(exchange.mechanism.verifier, Verifier::Kerberos(_));
        let (response, lifetime) = match verdict.and_then(|verdict| self.with_same_principal(verdict)) {
            Ok(Verdict::Accepted(caller, response)) => {
                let can_reauthenticate = reply.is_some_and(|reply| reply.version > 0);
                (response, self.establish(caller, &exchange.mechanism, can_reauthenticate))
            }
            Ok(Verdict::Challenged(proof, response)) => {
                exchange.stage = ExchangeStage::Proof(proof);
                self.phase = SessionPhase::Exchange(exchange);
                (response, None)
            }
            Ok(Verdict::Negotiating(negotiation, response)) => {
                exchange.stage = ExchangeStage::Kerberos(negotiation);
                self.phase = SessionPhase::Exchange(exchange);
                (response, None)
            }
            Ok(Verdict::TokenRefused(refusal)) => {
                // Log the failure now, because many clients disconnect without acknowledging the error status.
                self.report(&refusal.to_string());
                exchange.stage = ExchangeStage::Refused(refusal.status());
                self.phase = SessionPhase::Exchange(exchange);
                (refusal.status().into_bytes(), None)
            }
            Err(error) if error.is_transient() => return self.fail(&error.to_string(), Vec::new()).await,
            Err(error) => {
                let again = if self.login.is_some() { "re-" } else { "" };
                let general = format!(
                    "Authentication failed during {again}authentication due to invalid credentials with SASL mechanism {}",
                    exchange.mechanism.name
                );
                return self
                    .fail(&error.to_string(), refusal(reply, error.for_client().map_or(general, Into::into)))
                    .await;
            }
        };

        SaslStep::Respond(match reply {
            Some(reply) => reply.with(&SaslAuthenticateResponse {
                auth_bytes: response.into(),
                session_lifetime_ms: lifetime.map_or(0, |lifetime| lifetime.as_millis() as i64),
                ..Default::default()
            }),
            // With raw frames, the final GSSAPI message gets no response.
            None if is_kerberos && response.is_empty() => Vec::new(),
            None => vec![MessagePart::Bytes([&(response.len() as u32).to_be_bytes(), &response[..]].concat().into())],
        })
    }

    fn with_same_principal(&self, verdict: Verdict) -> Result<Verdict, SaslError> {
        match (&verdict, self.identity()) {
            (Verdict::Accepted(caller, _), Some(previous)) if caller.identity.principal != previous.principal => {
                let [from, to] = [previous, &caller.identity].map(|identity| identity.principal.replacen(':', ".", 1));
                Err(SaslError::shown(
                    format!("the client changed its principal: it authenticated as {}", previous.principal),
                    format!("Cannot change principals during re-authentication from {from}: {to}"),
                ))
            }
            _ => Ok(verdict),
        }
    }

    /// Completes a successful authentication or re-authentication. Returns the session's lifetime, if it is limited.
    fn establish(&mut self, caller: Caller, mechanism: &Mechanism, can_reauthenticate: bool) -> Option<Duration> {
        let now = self.server.world.now();
        let counters = self.server.counters();
        // Use at least 1 ms, because the client would read a lifetime of 0 as unlimited.
        let valid_ms = caller.credential_expires_at.map(|end| end.0.saturating_sub(now.wall.0).max(1).unsigned_abs());
        let lifetime = valid_ms.map(Duration::from_millis).into_iter().chain(mechanism.session_max).min();
        let lifetime = lifetime.map(|lifetime| lifetime.min(LIFETIME_MAX));

        if self.login.is_some() {
            counters.successful_again.increment();
        } else {
            counters.successful.increment();
            counters.successful_without_reauthentication.add(u64::from(!can_reauthenticate));
        }

        let identity = caller.identity;
        let expires_at = lifetime.map(|lifetime| now.instant + lifetime);
        tracing::debug!(peer = %self.peer, principal = &*identity.principal, mechanism = mechanism.name, "logged in");
        self.audited(mechanism.name).accepted(&identity);

        let end = self.lease().map(|lease| lease.end.clone()).unwrap_or_default();
        let lease =
            SessionLease { peer: self.peer, mechanism: mechanism.name, identity, credential: caller.credential, end };
        self.login = Some(EstablishedLogin { lease: self.server.watch(lease), expires_at });
        (self.phase, self.named_mechanism, self.named_user) = (SessionPhase::LoggedIn, String::new(), String::new());
        lifetime
    }

    fn audited<'a>(&'a self, mechanism: &'a str) -> AuditedLogin<'a> {
        AuditedLogin { listener: &self.server.listener, peer: self.peer, mechanism }
    }

    fn close_expired(&mut self) -> SaslStep {
        self.phase = SessionPhase::Failed;
        self.server.counters().expired_killed.increment();
        let listener = self.server.listener.as_str();
        report_problem!(
            self.server.world,
            WARN,
            ProblemKind::SaslSessionExpired,
            recurring = listener,
            [listener, principal = self.identity().map(|identity| &*identity.principal)],
            peer = self.peer,
            remedy = "use a client that re-authenticates, or raise connections.max.reauth.ms or the token's lifetime",
            "closed a connection that sent a request after its session expired"
        );
        SaslStep::Close(Vec::new())
    }

    async fn fail_for_size(&mut self) -> SaslStep {
        let reason = format!("a frame during authentication is too long: {} bytes are allowed", self.frame_bytes_max());
        self.fail(&reason, Vec::new()).await
    }

    async fn fail(&mut self, reason: &str, response: Vec<MessagePart>) -> SaslStep {
        self.report(reason);
        self.close(response).await
    }

    async fn close(&mut self, response: Vec<MessagePart>) -> SaslStep {
        self.phase = SessionPhase::Failed;
        self.server.world.sleep(self.server.failure_delay).await;
        SaslStep::Close(response)
    }

    /// Counts, logs and audits a failed authentication, unless a rejected token has already been reported. The part of
    /// `reason` before any colon groups the log lines, so it must not contain client-supplied text.
    fn report(&self, reason: &str) {
        if matches!(self.phase, SessionPhase::Exchange(Exchange { stage: ExchangeStage::Refused(_), .. })) {
            return;
        }

        let listener = self.server.listener.as_str();
        let counters = self.server.counters();
        if self.login.is_some() { &counters.failed_again } else { &counters.failed }.increment();
        let [mechanism, user] =
            [&self.named_mechanism, &self.named_user].map(|text| (!text.is_empty()).then_some(text.as_str()));
        report_problem!(
            self.server.world, WARN, ProblemKind::SaslLoginFailed,
            recurring = format_args!("{listener} {}", reason.split(':').next().unwrap_or("")),
            [listener, mechanism, user], peer = self.peer, because reason = reason,
            remedy = self.remedy.unwrap_or("correct this client's security.protocol, sasl.mechanism or credentials"),
            "refused a login"
        );
        self.audited(&self.named_mechanism).refused(&self.named_user, reason);
    }
}

fn decode<R: Request>(request: RequestFrame) -> Option<R> {
    (request.api_key == R::API_KEY && request.is_version_known()).then(|| request.decode().ok())?
}

/// Encodes a SASL_AUTHENTICATION_FAILED response. It is empty if `reply` is `None`, because raw SASL frames cannot
/// carry an error.
fn refusal(reply: Option<ReplyTo>, message: String) -> Vec<MessagePart> {
    let error_code = ErrorCode::SaslAuthenticationFailed.code();
    let error_message = Some(message.into());
    let response = SaslAuthenticateResponse { error_code, error_message, ..Default::default() };
    reply.map(|reply| reply.with(&response)).unwrap_or_default()
}
