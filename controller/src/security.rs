//! What a controller needs to authenticate and authorise its callers, and its own credentials for other nodes.
//!
//! The listener uses this to establish a connection's identity, and the gRPC access control to admit each call.
//! `probation` limits the connections that have not authenticated yet.

pub mod probation;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use odradek_client::relay::BrokerRoute;
use odradek_common::config::{
    Admission, Authorization, ClientAuth, ConfigError, ControllerConfig, HostPort, ListenerSecurity, MissingAuthorizer,
    SaslServerSettings, SecurityConfig, SecurityProtocol,
};
use odradek_common::security::{Identity, NodeName};
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::Image;
use odradek_node::metrics::Metric;
use odradek_node::security::authorizer::{Authorizer, groups_claims};
use odradek_node::security::sasl::{
    AuthenticationCounters, Dialer, HttpLogins, ImageSource, SaslServer, authentication_metrics,
};
use odradek_node::security::tls::{TlsAcceptor, expiry_metric};
use odradek_node::{Shutdown, World, program};
use odradek_proto::admin::{GroupsClaim, NodeCondition};
use parking_lot::Mutex;

use self::probation::Probation;
use crate::raft::RaftNode;
use crate::raft::types::WatchReceiver;
use crate::raft::view::MetadataView;

/// The size limit of a SASL message on a listener without SASL settings. SCRAM needs a few hundred bytes.
const SCRAM_BYTES_MAX: usize = 16 * 1024;

/// The maximum number of principals that a controller without an authorizer remembers as those of nodes.
const NODE_PRINCIPALS_MAX: usize = 4096;

const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a `World` that connects to brokers and other controllers with this controller's credentials.
pub async fn dialing(world: &World, node: &ControllerConfig) -> anyhow::Result<World> {
    let config = &node.security;
    let controllers = Dialer::named(world, "to-controllers", &config.to_controllers).await;
    let controllers = controllers.context("the credentials for other controllers cannot be used")?;
    let brokers = if config.to_brokers == config.to_controllers {
        controllers.clone()
    } else {
        Dialer::named(world, "to-brokers", &config.to_brokers)
            .await
            .context("the credentials for brokers cannot be used")?
    };

    if let Some(tls) = controllers.tls() {
        tls.check_start(world, &peers(node)).await.context("the credentials for other nodes cannot be used")?;
    }
    if let Some(tls) = brokers.tls().filter(|_| config.to_brokers != config.to_controllers) {
        tls.check_start(world, &[]).await.context("the credentials for brokers cannot be used")?;
    }

    let controllers = if config.has_node_certificates { controllers.requiring_controller() } else { controllers };
    Ok(world.dialing(brokers, controllers))
}

/// Returns the addresses of the other controllers in the config. A single bootstrap server is left out, because it may
/// be an alias of this controller.
fn peers(config: &ControllerConfig) -> Vec<HostPort> {
    let voters = config.voters.iter().filter(|voter| voter.id != config.node_id.0).map(|voter| &voter.address);
    let servers = config.bootstrap_servers.iter().filter(|_| config.bootstrap_servers.len() > 1);
    voters.chain(servers).filter(|address| **address != config.advertised).cloned().collect()
}

/// The encryption and authentication that the listener requires of a peer.
#[derive(Clone, Copy, Debug)]
pub struct ListenerDemands {
    pub needs_tls: bool,
    /// True if the peer must authenticate with SASL or an `authorization` header. A client certificate alone is not
    /// enough.
    pub needs_login: bool,
    pub accepts_anonymous: bool,
}

impl ListenerDemands {
    fn of(protocol: SecurityProtocol, config: &SecurityConfig) -> Self {
        let is_strict = protocol != SecurityProtocol::Plaintext && !config.accepts_controller_plaintext;
        let needs_login = is_strict && protocol.has_sasl();
        // A listener that requests certificates lets operators use a password instead. A peer with neither would get
        // the permissions that ACLs give to `User:*`.
        let mut handshakes = config.listeners.iter().filter_map(|listener| listener.tls.as_ref());
        let expects_identity = config.has_node_certificates
            || !config.trusts_anonymous() && handshakes.any(|tls| tls.client_auth != ClientAuth::None);
        let accepts_anonymous = !(needs_login || is_strict && expects_identity);
        Self { needs_tls: is_strict && protocol.has_tls(), needs_login, accepts_anonymous }
    }

    /// Returns the identity of a peer that has presented no password or token, or `None` if the listener does not
    /// accept such a peer.
    pub fn without_login(self, of_certificate: Identity) -> Option<Identity> {
        Some(of_certificate).filter(|identity| self.accepts_anonymous || !self.needs_login && !identity.is_anonymous())
    }
}

/// The ways in which a controller can allow what its cluster's brokers deny.
#[derive(Debug, thiserror::Error)]
pub enum WeakSecurity {
    #[error(transparent)]
    OpenListener(#[from] ConfigError),
    #[error(transparent)]
    NoAuthorizer(#[from] MissingAuthorizer),
}

/// The controller's TLS, SASL and ACL state, which its listener and all of its services share.
pub struct ControllerSecurity {
    pub listener: String,
    pub demands: ListenerDemands,
    pub has_node_certificates: bool,
    /// See [`SecurityConfig::is_open_controller`].
    is_open: bool,
    pub tls: Option<TlsAcceptor>,
    /// The SASL server. It is also present on every TLS listener, whether or not SASL is configured.
    pub sasl: Option<Arc<SaslServer>>,
    /// Verifies `authorization` headers. Present whenever `sasl` is.
    pub http_logins: Option<HttpLogins>,
    pub authorizer: Authorizer,
    pub authorization: Authorization,
    /// If the authorizer is missing: the principals that acted as a broker or a controller while the cluster was open.
    /// They are exempt from an adopted policy, whose super users may omit them, or one broker's file could stop the
    /// quorum.
    node_principals: Mutex<BTreeSet<Arc<str>>>,
    pub route: Arc<BrokerRoute>,
    /// True if the credentials for connecting to brokers differ from those for connecting to controllers.
    has_credentials_for_brokers: bool,
    pub world: World,
    view: Arc<MetadataView>,
    images: ImageSource,
}

impl ControllerSecurity {
    /// Loads the listener's certificates. Call this before anything else is started, so that a bad keystore fails the
    /// startup early.
    pub async fn open_tls(world: &World, config: &ControllerConfig) -> anyhow::Result<Option<TlsAcceptor>> {
        let listener = own_listener(&config.security)?;
        let Some(settings) = listener.handshake_settings() else { return Ok(None) };
        let tls = TlsAcceptor::open(world, &listener.name, &settings).await?.with_alpn("h2");
        tls.check_start(world, &peers(config)).await?;
        tls.follow([&world.dialers.controllers, &world.dialers.brokers].into_iter().filter_map(Dialer::tls));
        Ok(Some(tls))
    }

    /// Sets up authentication and authorization. `bootstrap` supplies the users and ACLs until this controller has
    /// metadata, so that a new quorum can form with them.
    pub async fn start(
        world: &World,
        config: &SecurityConfig,
        tls: Option<TlsAcceptor>,
        view: Arc<MetadataView>,
        bootstrap: Option<Image>,
    ) -> anyhow::Result<Arc<Self>> {
        let listener = own_listener(config)?;
        *view.activity().groups_claims.own.lock() = groups_claims(config);

        let applied = view.clone();
        let bootstrap = Arc::new(bootstrap.unwrap_or_default());
        let images: ImageSource = Arc::new(move || match applied.image() {
            image if image.cluster_id().is_empty() => bootstrap.clone(),
            image => Arc::new(image),
        });

        let settings = listener.sasl.clone().or_else(|| tls.is_some().then(|| scram_settings(config)));
        let sasl = match &settings {
            Some(settings) => Some(SaslServer::start(world, &listener.name, settings, config, images.clone()).await?),
            None => None,
        };
        sasl.iter().for_each(|sasl| sasl.set_own_logins(&config.to_controllers.sasl));

        if config.accepts_controller_plaintext && listener.protocol != SecurityProtocol::Plaintext {
            tracing::warn!(
                event = "listener.plaintext_accepted", listener = %listener.name,
                remedy = "remove odradek.controller.plaintext.enable once all nodes and operators have credentials",
                "the controller's listener also serves peers without TLS or authentication"
            );
        }

        Ok(Arc::new(Self {
            listener: listener.name.clone(),
            demands: ListenerDemands::of(listener.protocol, config),
            has_node_certificates: config.has_node_certificates,
            is_open: config.is_open_controller(),
            tls,
            http_logins: sasl.clone().map(HttpLogins::new),
            sasl,
            authorizer: Authorizer::new(config.authorizer.as_ref()),
            authorization: config.authorization(),
            node_principals: Mutex::default(),
            route: Arc::new(BrokerRoute {
                listener: config.broker_listener.clone(),
                protocol: config.to_brokers.protocol(),
            }),
            has_credentials_for_brokers: config.to_brokers != config.to_controllers,
            world: world.clone(),
            view,
            images,
        }))
    }

    /// Fails if this controller would obey strangers whom the broker `id` rejects.
    pub fn check_broker(&self, id: i32, admission: &Admission) -> Result<(), ConfigError> {
        if self.is_open { admission.check_open_controller(id) } else { Ok(()) }
    }

    /// Returns true if the listener offers neither TLS nor SASL.
    pub fn is_listener_open(&self) -> bool {
        self.sasl.is_none()
    }

    /// Returns the image with the current users and ACLs, which is the bootstrap image until this controller has
    /// metadata.
    pub fn image(&self) -> Arc<Image> {
        (self.images)()
    }

    /// Returns true once this controller has metadata from its quorum. Until then, a failed authentication or an ACL
    /// denial is not final.
    pub fn has_metadata(&self) -> bool {
        !self.view.image().cluster_id().is_empty()
    }

    /// Completes if this controller is less secure than its cluster, according to its stored metadata or to the
    /// metadata with which it first catches up. A missing authorizer is checked again once there is a broker.
    ///
    /// Later changes do not stop it, or one broker's file could stop the whole quorum. [`Self::check_operators`] covers
    /// those.
    pub async fn refused(&self, node: &RaftNode) -> WeakSecurity {
        let is_caught_up = || {
            let committed = node.raft.metrics().borrow_watched().cluster_committed.as_ref().map(|id| id.index);
            let applied = u64::try_from(self.view.progress().offset).ok();
            committed.is_some() && applied >= committed && node.hears_majority(self.world.instant())
        };
        if (self.authorization == Authorization::Missing || self.is_open) && self.check_cluster().is_ok() {
            while !is_caught_up() {
                self.world.sleep(CATCH_UP_CHECK_INTERVAL).await;
            }
        }

        let mut checked = self.check_cluster();
        if checked.is_ok() && self.authorization == Authorization::Missing {
            // Only the first broker of a new cluster tells whether it enforces ACLs.
            let mut progress = self.view.subscribe();
            while self.image().brokers().next().is_none() && progress.changed().await.is_ok() {}
            checked = self.check_authorizer(&self.image());
        }

        let Err(weakness) = checked else { return std::future::pending().await };
        program::refuse_restart();
        weakness
    }

    /// Fails while this controller must serve no operators, because it is less secure than its cluster.
    pub fn check_operators(&self) -> Result<(), ApiError> {
        self.check_cluster().map_err(|weakness| {
            tracing::error!(
                event = "controller.unsecured", recurring = "", remedy = %weakness,
                "this controller refuses operators"
            );
            ApiError::new(ErrorCode::ClusterAuthorizationFailed, format!("the controller refuses the call: {weakness}"))
        })
    }

    fn check_cluster(&self) -> Result<(), WeakSecurity> {
        let image = self.image();
        if self.is_open {
            image.broker_admissions().try_for_each(|(id, admission)| admission.check_open_controller(id))?;
        }
        self.check_authorizer(&image)
    }

    fn check_authorizer(&self, image: &Image) -> Result<(), WeakSecurity> {
        if self.authorization != Authorization::Missing || image.admits_missing_authorizers() {
            return Ok(());
        }
        Ok(self.authorization.check(image.broker_authorizations(), image.acl_count() > 0)?)
    }

    /// Returns the authorizer for a call of `identity`. If this controller's own is missing, that has the policy of
    /// the brokers that enforce ACLs.
    pub fn authorizer_for(&self, identity: &Identity) -> Authorizer {
        let adopted = if self.may_adopt_policy(identity) { self.image().enforced_policy() } else { None };
        adopted.map_or_else(|| self.authorizer.clone(), |policy| self.authorizer.with_policy(Arc::new(policy)))
    }

    /// Remembers the caller of a method that only brokers or only controllers use, which no policy has checked.
    pub fn note_node(&self, identity: &Identity) {
        let mut known = self.node_principals.lock();
        if self.authorization == Authorization::Missing && known.len() < NODE_PRINCIPALS_MAX {
            known.insert(identity.principal.clone());
        }
    }

    /// Completes when [`Self::authorizer_for`] returns an adopted policy for `identity`.
    pub async fn policy_adopted(&self, identity: &Identity) {
        let mut progress = self.view.subscribe();
        while self.may_adopt_policy(identity) {
            if self.image().enforced_policy().is_some() {
                return;
            }
            // `changed` cannot fail, because `self` keeps the sender alive.
            let _ = progress.changed().await;
        }
        std::future::pending().await
    }

    fn may_adopt_policy(&self, identity: &Identity) -> bool {
        self.authorization == Authorization::Missing && !self.node_principals.lock().contains(&identity.principal)
    }

    /// Completes when the ACLs differ from those of `known`.
    pub async fn acls_changed(&self, known: &Image) {
        let mut progress = self.view.subscribe();
        // `changed` cannot fail, because `self` keeps the sender alive.
        while self.image().acls_version() == known.acls_version() && progress.changed().await.is_ok() {}
    }

    /// Records the conditions and the OAuth groups claims that a broker has reported.
    pub fn report_conditions(&self, node: NodeName, conditions: Vec<NodeCondition>, claims: Vec<GroupsClaim>) {
        self.view.activity().groups_claims.report(node, claims, self.world.instant(), self.world.timestamp());
        self.view.activity().node_conditions.report(node, conditions, self.world.instant());
    }

    /// Returns the counters of authentications and TLS handshakes, or `None` if the listener has neither TLS nor SASL.
    pub fn counters(&self) -> Option<&AuthenticationCounters> {
        self.sasl.as_deref().map(SaslServer::counters)
    }

    pub fn metrics(&self, world: &World) -> Vec<Metric> {
        let mut metrics = authentication_metrics(self.counters().map(|counters| (self.listener.as_str(), counters)));
        let mut expiries = world.dialers.controllers.expiry();
        if self.has_credentials_for_brokers {
            expiries.extend(world.dialers.brokers.expiry());
        }
        expiries.extend(self.tls.iter().flat_map(TlsAcceptor::expiry));
        metrics.push(expiry_metric(expiries, world.timestamp()));
        metrics.extend(self.authorizer.metrics());
        metrics
    }
}

/// The peer and the authentication state of one accepted connection.
pub struct ListenerConnection {
    pub peer: SocketAddr,
    pub has_tls: bool,
    /// The connection's authenticated identity. If it is `None`, each call other than a health check must carry a
    /// password or a token.
    pub identity: Option<Identity>,
    /// The limits that apply until the peer has authenticated. `None` on a listener without TLS or SASL.
    pub probation: Option<Arc<Probation>>,
    /// The identity of the last call that carried a password or a token. A login is written to the audit trail only
    /// when this changes.
    pub last_by_header: Mutex<Option<Identity>>,
    /// Triggered by a call that is meant for another controller or cluster. The connection is then closed.
    pub misdirected: Shutdown,
}

fn own_listener(config: &SecurityConfig) -> anyhow::Result<&ListenerSecurity> {
    config.listeners.first().context("the controller's listener has no security settings")
}

fn scram_settings(config: &SecurityConfig) -> SaslServerSettings {
    SaslServerSettings { mechanisms: config.implicit_mechanisms.clone(), receive_bytes_max: SCRAM_BYTES_MAX }
}

#[cfg(test)]
mod tests {
    use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};

    use super::*;

    #[test]
    fn the_protocol_decides_who_needs_a_login() {
        // The last three: TLS is needed; a peer without a certificate is served; a peer with one is served.
        for (protocol, has_node_certificates, accepts_controller_plaintext, expected) in [
            (Plaintext, false, false, (false, true, true)),
            (Ssl, false, false, (true, true, true)),
            (Ssl, true, false, (true, false, true)),
            (Ssl, true, true, (false, true, true)),
            (SaslPlaintext, false, false, (false, false, false)),
            (SaslSsl, true, false, (true, false, false)),
            (SaslSsl, false, true, (false, true, true)),
        ] {
            let config = SecurityConfig { has_node_certificates, accepts_controller_plaintext, ..Default::default() };
            let demands = ListenerDemands::of(protocol, &config);
            let [anonymous, named] = [Identity::anonymous(), Identity::of_user("CN=alice")]
                .map(|peer| demands.without_login(peer).is_some());
            assert_eq!((demands.needs_tls, anonymous, named), expected, "{protocol:?} {config:?}");
        }
    }
}
