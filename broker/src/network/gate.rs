//! The TLS handshake and the SASL login of a listener, which a connection passes before its first request is handled.
//!
//! Both run on the connection's task and have a deadline. The connection counts against the limits meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use odradek_common::config::{ListenerSecurity, SaslMechanism, SecurityConfig};
use odradek_common::security::Identity;
use odradek_node::World;
use odradek_node::log::audit::AuditedLogin;
use odradek_node::security::sasl::{AuthenticationCounters, ImageSource, SaslServer, SaslSession, SessionLease};
use odradek_node::security::tls::{HANDSHAKE_TIMEOUT, HandshakeFailure, TlsAcceptor};
use odradek_node::world::Socket;

use crate::api::{Api, Client};

/// The security of one listener that is not PLAINTEXT.
pub struct ListenerGate {
    pub name: Arc<str>,
    pub tls: Option<TlsAcceptor>,
    pub sasl: Option<Arc<SaslServer>>,
    /// Only the brokers' listener believes a certificate that names a node: others may trust the authority of customers.
    has_node_certificates: bool,
    /// For a listener without SASL.
    tls_counters: AuthenticationCounters,
    /// The listener's dynamic configs are not in force.
    is_closed: AtomicBool,
}

/// A connection that has passed the gate.
pub(super) struct AdmittedClient {
    pub socket: Socket,
    pub client: Client,
    /// Only if the login expires.
    pub session: Option<Box<SaslSession>>,
    /// Only after a login by SASL.
    pub lease: Option<Arc<SessionLease>>,
}

impl ListenerGate {
    /// Loads the stores and keys of a listener.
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

    /// Refuses all new connections and re-authentications, in a way that clients retry.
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

    /// `None`: the client is refused or gone, and the reason is logged.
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
            // A probe of a load balancer.
            Err(error) if error.kind == HandshakeFailure::Closed => {
                tracing::debug!(%peer, %error, "a connection ended")
            }
            Err(error) => {
                self.counters().failed.increment();
                tracing::warn!(
                    event = "tls.handshake_failed", recurring = format_args!("{listener} {}", error.cause()), listener,
                    %peer, reason = %error, remedy = error.remedy(), grace_ms = error.grace_ms(),
                    "TLS handshakes fail on the listener {listener}"
                );
                AuditedLogin { listener, peer, mechanism: AuditedLogin::CERTIFICATE }.refused("", error);
            }
        }
        None
    }
}
