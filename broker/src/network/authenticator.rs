//! The TLS handshake and SASL authentication that a connection must pass before its first request is handled.
//!
//! Both run on the connection's task, with a timeout. The connection already counts against the connection limits
//! meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use odradek_common::config::{ListenerSecurity, SaslMechanism, SecurityConfig};
use odradek_common::security::Identity;
use odradek_node::log::audit::AuditedLogin;
use odradek_node::problems::ProblemKind;
use odradek_node::security::sasl::{AuthenticationCounters, ImageSource, SaslServer, SaslSession, SessionLease};
use odradek_node::security::tls::{HANDSHAKE_TIMEOUT, HandshakeFailure, TlsAcceptor};
use odradek_node::world::Socket;
use odradek_node::{World, report_problem};

use crate::api::{Api, Client};

/// Performs TLS handshakes and SASL authentication for one listener that is not PLAINTEXT.
pub struct ListenerAuthenticator {
    pub name: Arc<str>,
    pub tls: Option<TlsAcceptor>,
    pub sasl: Option<Arc<SaslServer>>,
    /// True if client certificates may identify a node of the cluster. This is limited to the inter-broker listener,
    /// because other listeners may trust a customer's CA.
    has_node_certificates: bool,
    /// The authentication counters of a listener without SASL. With SASL, those of the `SaslServer` are used.
    tls_counters: AuthenticationCounters,
    /// True while new connections are rejected, because the listener's dynamic configs have not been applied.
    is_closed: AtomicBool,
}

/// A connection that has passed its listener's TLS handshake and SASL authentication, if any.
pub(super) struct AdmittedClient {
    pub socket: Socket,
    pub client: Client,
    /// The SASL session. `None` unless it expires, and so needs re-authentication.
    pub session: Option<Box<SaslSession>>,
    /// The lease through which a SASL session can be revoked. `None` without SASL.
    pub lease: Option<Arc<SessionLease>>,
}

impl ListenerAuthenticator {
    /// Loads the listener's key store and trust store, and starts its SASL server.
    pub async fn open(
        world: &World,
        listener: &ListenerSecurity,
        security: &SecurityConfig,
        is_of_brokers: bool,
        images: ImageSource,
    ) -> anyhow::Result<Self> {
        let name = &listener.name;
        let tls = match listener.handshake_settings() {
            _ if !listener.protocol.has_tls() => None,
            Some(settings) => Some(TlsAcceptor::open(world, name, &settings).await?),
            None => anyhow::bail!("it has no key store"),
        };

        let sasl = if listener.protocol.has_sasl() {
            let settings = listener.sasl.as_ref().context("it has no SASL mechanism")?;
            Some(SaslServer::start(world, name, settings, security, images).await?)
        } else {
            None
        };

        let has_node_certificates = is_of_brokers && security.has_node_certificates;
        Ok(Self {
            name: name.as_str().into(),
            tls,
            sasl,
            has_node_certificates,
            tls_counters: Default::default(),
            is_closed: false.into(),
        })
    }

    /// Rejects all new connections and re-authentications, with failures that clients retry.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.sasl.iter().for_each(|sasl| sasl.withhold(SaslMechanism::ALL.into()));
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub fn open_except(&self, withheld: Vec<SaslMechanism>) {
        if let Some(sasl) = &self.sasl {
            sasl.withhold(withheld);
        }
        self.is_closed.store(false, Ordering::Release);
    }

    pub fn counters(&self) -> &AuthenticationCounters {
        self.sasl.as_ref().map_or(&self.tls_counters, |sasl| sasl.counters())
    }

    /// Runs the TLS handshake and SASL authentication. Returns `None` if the client disconnects or is rejected. A
    /// failed handshake or authentication is logged.
    pub(super) async fn admit(&self, api: &Api, socket: Socket) -> Option<AdmittedClient> {
        let audited = AuditedLogin { listener: &self.name, peer: socket.peer, mechanism: AuditedLogin::CERTIFICATE };
        if self.is_closed() {
            AuditedLogin { mechanism: "", ..audited }.refused("", "the settings of the listener are not applied");
            return None;
        }

        let mut client = Client::new(self.name.clone(), socket.peer);
        let (mut socket, certified) = match &self.tls {
            Some(tls) => self.shake_hands(&api.world, tls, socket).await?,
            None => (socket, Identity::anonymous()),
        };

        let Some(sasl) = &self.sasl else {
            self.tls_counters.successful.increment();
            if !certified.is_anonymous() {
                audited.accepted(&certified);
                client.authenticate(certified);
            }
            return Some(AdmittedClient { socket, client, session: None, lease: None });
        };

        let mut session = sasl.session(socket.peer);
        let versions = |frame| api.api_versions_before_login(&mut client, frame);
        let identity = session.log_in(&mut *socket.reader, &mut *socket.writer, versions).await?;
        client.authenticate(Identity { node: certified.node, ..identity });
        let lease = session.lease().cloned();
        lease.iter().filter(|_| certified.node.is_some()).for_each(|lease| lease.mark_as_node());
        Some(AdmittedClient { socket, client, session: session.expires_at().map(|_| session), lease })
    }

    pub(super) async fn shake_hands(
        &self,
        world: &World,
        tls: &TlsAcceptor,
        socket: Socket,
    ) -> Option<(Socket, Identity)> {
        let peer = socket.peer;
        let listener = &*self.name;
        match tls.accept(world, socket, HANDSHAKE_TIMEOUT).await {
            Ok((socket, certified)) => return Some((socket, certified.identity(self.has_node_certificates))),
            // The peer closed the connection, as a load balancer's health check does.
            Err(error) if error.kind == HandshakeFailure::Closed => {
                tracing::debug!(%peer, %error, "a connection ended")
            }
            Err(error) => {
                self.counters().failed.increment();
                report_problem!(
                    world, WARN, ProblemKind::TlsHandshakeFailed,
                    recurring = format_args!("{listener} {}", error.cause()), grace_ms = error.grace_ms(), [listener],
                    peer = peer, because reason = error,
                    remedy = error.remedy(),
                    "TLS handshakes fail on the listener {listener}"
                );
                AuditedLogin { listener, peer, mechanism: AuditedLogin::CERTIFICATE }.refused("", error);
            }
        }
        None
    }
}
