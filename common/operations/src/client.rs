//! [`Client`] selects the cluster to operate on, and creates the connections to its brokers and controllers.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use odradek_client::ClusterOptions;
use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, Denial};
use odradek_client::kafka::TopicClient;
use odradek_client::target::credentials::ClientSettings;
use odradek_client::target::profiles::ProfileStore;
use odradek_client::target::{ClusterTarget, joined};
use odradek_common::config::{ClientSecurity, HostPort, SaslMechanism};
use odradek_common::security::{NodeKind, ScramMechanism, Secret};
use odradek_node::World;
use odradek_node::security::sasl::Dialer;
use odradek_proto::admin::{ListBrokersRequest, QuorumStatusRequest};

use crate::cluster::identity::configured_controllers;
use crate::cluster::identity::reachable_controllers;
use crate::cluster::identity::{NodeIdentity, check_release, identify, probe};
use crate::cluster::{BrokerClient, ClusterAdmin, brokers};
use crate::insight::ReaderClock;
use crate::sign_in::{LoginFile, SignInSession};

/// How long to wait for a node to report its cluster ID before a read-only command. `CHANGE_PROBE_MAX` applies before a
/// change.
const READ_PROBE_MAX: Duration = Duration::from_millis(500);
const CHANGE_PROBE_MAX: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Client {
    pub world: World,
    pub options: ClusterOptions,
    /// The selected cluster. It is resolved only once, so that `profile use` in another shell does not redirect a
    /// running command.
    target: OnceLock<ClusterTarget>,
    /// The broker addresses obtained from the controllers, if the user gave none.
    listed_brokers: OnceLock<Vec<HostPort>>,
    cluster_id: OnceLock<String>,
    /// Overrides the user name of the client settings. Set by [`Self::named`].
    user: Option<String>,
}

impl Client {
    /// Creates a client without credentials.
    pub fn new(options: ClusterOptions) -> Self {
        Self::in_world(World::real(), options)
    }

    pub fn in_world(world: World, options: ClusterOptions) -> Self {
        Self {
            world,
            options,
            target: OnceLock::new(),
            listed_brokers: OnceLock::new(),
            cluster_id: OnceLock::new(),
            user: None,
        }
    }

    /// Selects the cluster, and returns a client that connects with the cluster's TLS and SASL settings. Contacts no
    /// node, but may refresh the token of a stored login.
    pub async fn with_credentials(self) -> Result<Self, ClientError> {
        let Some(settings) = self.target()?.settings else { return Ok(self) };
        self.with_security(&settings.security).await
    }

    /// Like [`Self::with_credentials`], but uses `security` instead of the configured TLS and SASL settings.
    pub async fn with_security(&self, security: &ClientSecurity) -> Result<Self, ClientError> {
        let target = self.target()?;
        let dialer = self.dialer_of(security).await?;
        let sign_in = target.settings.as_ref().and_then(|settings| settings.sign_in.as_ref());
        let Some(sign_in) = sign_in.filter(|_| security.uses_stored_login()) else { return Ok(self.dialing(dialer)) };
        let session = SignInSession::stored(&self.world, sign_in, LoginFile::of_user(sign_in, &target.addresses)?);
        // Refresh the token now, because a command's short probes would time out during a refresh.
        session.current().await?;
        Ok(self.dialing(dialer.with_tokens(Arc::new(session))))
    }

    /// Returns a dialer (trusted certificates and credentials) for the client settings, without the tokens of a stored
    /// login.
    pub async fn dialer(&self) -> Result<Dialer, ClientError> {
        let Some(settings) = self.target()?.settings else { return Ok(Dialer::default()) };
        self.dialer_of(&settings.security).await
    }

    async fn dialer_of(&self, security: &ClientSecurity) -> Result<Dialer, ClientError> {
        let path = self.client_settings().map(|settings| settings.path.clone()).unwrap_or_default();
        let dialer = Dialer::new(&self.world, security).await;
        dialer.map_err(|error| ClientError::usage(format!("{}: {error:#}", path.display())))
    }

    /// Returns a client for the same cluster that connects to both brokers and controllers with `dialer`.
    pub fn dialing(&self, dialer: Dialer) -> Self {
        Self { world: self.world.dialing(dialer.clone(), dialer), ..self.clone() }
    }

    /// Creates a client for a second cluster. The `ODRADEK_*` variables that select a cluster describe the first one,
    /// so they are ignored.
    pub async fn other_cluster(options: ClusterOptions) -> Result<Self, ClientError> {
        let client = Self::new(options);
        let own = ["ODRADEK_BOOTSTRAP", "ODRADEK_ADMIN", "ODRADEK_PROFILE", "ODRADEK_COMMAND_CONFIG"];
        let target = client.choose(|name| if own.contains(&name) { None } else { std::env::var(name).ok() })?;
        let has_addresses = client.options.bootstrap.is_some() || client.options.profile.is_some();
        if !has_addresses && target.settings.as_ref().is_none_or(|settings| settings.bootstrap.is_none()) {
            return Err(ClientError::usage(
                "--to-command-config has no bootstrap.servers; add --to-bootstrap HOST:PORT",
            ));
        }
        Self { target: target.into(), ..client }.with_credentials().await
    }

    /// Returns a client for the same cluster that authenticates as `user`. It trusts the same CAs, but does not use
    /// this client's certificate or login. Contacts no node.
    pub fn as_user(&self, user: &str, password: &Secret) -> Result<Self, ClientError> {
        if self.login_mechanism().is_none() {
            return Err(ClientError::usage("authentication needs a --command-config with SASL_SSL or SASL_PLAINTEXT"));
        }
        let dialer = self.world.dialers.brokers.for_user(user, password.clone());
        Ok(self.dialing(dialer).named(user))
    }

    /// Like [`Self::as_user`], but authenticates with the OAuth tokens of a user who has signed in at the identity
    /// provider.
    pub fn as_bearer(&self, session: &SignInSession) -> Self {
        self.dialing(self.world.dialers.brokers.without_certificate().with_tokens(Arc::new(session.clone())))
    }

    /// Sets the broker addresses to use if the user gave none, so that they need not be listed by the controllers.
    pub fn with_listed_brokers(self, addresses: Vec<HostPort>) -> Self {
        if addresses.is_empty() { self } else { Self { listed_brokers: addresses.into(), ..self } }
    }

    /// Sets the user name that [`Self::user`] returns.
    pub fn named(self, user: &str) -> Self {
        Self { user: Some(user.to_owned()), ..self }
    }

    /// Returns the cluster's client settings, or `None` if it has none or no cluster has been selected yet.
    pub fn client_settings(&self) -> Option<&ClientSettings> {
        self.target.get()?.settings.as_deref()
    }

    /// Returns the SASL mechanism that [`Self::as_user`] uses, or `None` if SASL is not configured.
    pub fn login_mechanism(&self) -> Option<&'static str> {
        Some(match self.client_settings()?.security.sasl.as_ref()?.mechanism() {
            SaslMechanism::OAuthBearer | SaslMechanism::Gssapi => ScramMechanism::Sha512.name(),
            mechanism => mechanism.name(),
        })
    }

    /// Returns the user name with which this client authenticates.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref().or_else(|| self.client_settings()?.user())
    }

    /// Returns a client whose timeout is at most `limit` plus an allowance for the connection handshake. Use it for
    /// information that a command can do without.
    pub fn within(&self, limit: Duration) -> Self {
        Self {
            options: ClusterOptions {
                timeout: self.options.timeout.min(self.world.with_handshake(limit)),
                ..self.options.clone()
            },
            ..self.clone()
        }
    }

    pub fn clock(&self) -> ReaderClock {
        ReaderClock { now_ms: self.world.timestamp().0, format: odradek_client::text::time::brief }
    }

    pub fn target(&self) -> Result<ClusterTarget, ClientError> {
        if let Some(target) = self.target.get() {
            return Ok(target.clone());
        }
        let target = self.choose(|name| std::env::var(name).ok())?;
        Ok(self.target.get_or_init(|| target).clone())
    }

    fn choose(&self, environment: impl Fn(&str) -> Option<String>) -> Result<ClusterTarget, ClientError> {
        let from = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("."));
        ClusterTarget::choose(&self.options, environment, &ProfileStore::of_user(&*self.world.fs), &from)
    }

    /// Returns the broker addresses that the user gave, or else those that [`Self::brokers`] has discovered.
    pub fn bootstrap(&self) -> Result<Vec<HostPort>, ClientError> {
        let ClusterTarget { addresses, source, .. } = self.target()?;
        let brokers =
            Some(addresses.brokers).filter(|named| !named.is_empty()).or_else(|| self.listed_brokers.get().cloned());
        brokers.ok_or_else(|| ClientError::usage(format!("{source} names no broker; give one with -b HOST:PORT")))
    }

    /// Returns an admin client that works with any Kafka cluster. It uses the controllers if the user gave their
    /// addresses, and otherwise the brokers.
    pub fn admin(&self) -> Result<ClusterAdmin, ClientError> {
        Ok(match self.named_controllers()? {
            Some(admin) => ClusterAdmin::Controllers(Box::new(admin)),
            None => {
                ClusterAdmin::Brokers(Box::new(BrokerClient::new(&self.world, self.bootstrap()?, self.options.timeout)))
            }
        })
    }

    /// Returns a client for the brokers. If the user gave only controller addresses, the brokers are discovered through
    /// the controllers.
    pub async fn brokers(&self) -> Result<BrokerClient, ClientError> {
        if let (Err(_), Some(mut admin)) = (self.bootstrap(), self.named_controllers()?) {
            let cluster_id = admin.call("quorum", QuorumStatusRequest { local: true }).await?.cluster_id;
            let protocol = brokers::dialed_protocol(&self.world);
            let registered = admin.call("brokers", ListBrokersRequest::default()).await?.brokers;
            let listed = Vec::from_iter(registered.iter().flat_map(|broker| brokers::addresses_for(broker, protocol)));

            let nodes = identify(&self.world, NodeKind::Broker, &listed, self.options.timeout).await.into_iter();
            let own: Vec<_> = nodes.filter(|node| node.cluster_id == cluster_id).map(|node| node.address).collect();
            if own.is_empty() {
                return Err(ClientError::unreachable(
                    "no broker of these controllers responds; `odradek broker list` shows their addresses",
                ));
            }
            check_release(&mut BrokerClient::new(&self.world, own.clone(), self.options.timeout)).await?;
            self.listed_brokers.get_or_init(|| own);
        }
        Ok(BrokerClient::new(&self.world, self.bootstrap()?, self.options.timeout))
    }

    /// Like [`Self::brokers`], but also fetches the metadata, so that the client knows every broker's address.
    pub async fn each_broker(&self) -> Result<BrokerClient, ClientError> {
        let mut brokers = self.brokers().await?;
        let retries = brokers.retries();
        while let Err(failure) = brokers.refresh().await {
            brokers.pause_or_fail(&retries, "cluster", failure).await?;
        }
        Ok(brokers)
    }

    /// Returns a client with open connections to the brokers that are reachable now.
    pub async fn connected_brokers(&self) -> BrokerClient {
        let mut brokers = BrokerClient::new(&self.world, self.bootstrap().unwrap_or_default(), self.options.timeout);
        brokers.connect_all().await;
        brokers
    }

    /// Returns a client for an existing topic.
    pub async fn topic(&self, name: &str) -> Result<TopicClient, ClientError> {
        TopicClient::open(self.brokers().await?, name).await
    }

    /// Like [`Self::topic`], but lets the cluster auto-create the topic.
    pub async fn topic_to_write(&self, name: &str) -> Result<TopicClient, ClientError> {
        TopicClient::open_or_create(self.brokers().await?, name).await
    }

    /// Returns a client for the controllers' admin API, which only Odradek has. `command` names the command in error
    /// messages.
    pub async fn controllers(&self, command: &str) -> Result<Admin, ClientError> {
        if let Some(admin) = self.named_controllers()? {
            return Ok(admin);
        }

        let mut brokers = self.brokers().await?;
        if let Some(admin) = reachable_controllers(&mut brokers, self.options.timeout).await? {
            return Ok(admin);
        }

        Err(match configured_controllers(&mut brokers).await? {
            Some(found) => match probe(&self.world, NodeKind::Controller, &found.addresses, READ_PROBE_MAX).await.1 {
                Some(refusal) => {
                    ClientError::denied(Denial::Connection, format!("`{command}` needs a controller: {refusal}"))
                }
                None => ClientError::unreachable(format!(
                    "`{command}` needs a controller, and none of this cluster responds at {}; if they have other addresses \
                     from here, give one with --admin",
                    joined(&found.addresses)
                )),
            },
            None => ClientError::failed(format!(
                "`{command}` works only on Odradek, and {} is another kind of Kafka cluster",
                self.target()?.label()
            )),
        })
    }

    fn named_controllers(&self) -> Result<Option<Admin>, ClientError> {
        let controllers = self.target()?.addresses.controllers;
        Ok((!controllers.is_empty()).then(|| {
            let mut admin = Admin::new(&self.world, controllers, self.options.timeout);
            admin.cluster_id = self.cluster_id.get().cloned();
            admin
        }))
    }

    /// Fails if the given addresses lead to two different clusters, or to brokers that are too old for this version.
    pub async fn check_cluster(&self, is_change: bool) -> Result<(), ClientError> {
        let limit = self.options.timeout.min(if is_change { CHANGE_PROBE_MAX } else { READ_PROBE_MAX });
        let mut brokers = BrokerClient::new(&self.world, self.target()?.addresses.brokers, limit);
        let release = Box::pin(self.world.timeout(limit, check_release(&mut brokers)));
        let (release, is_one) = tokio::join!(release, self.check_one_cluster(is_change, limit));
        release.unwrap_or(Ok(())).and(is_one)
    }

    /// Fails if the nodes that respond at the given addresses belong to two different clusters. A read-only command is
    /// checked only if it has both broker and controller addresses.
    async fn check_one_cluster(&self, is_change: bool, limit: Duration) -> Result<(), ClientError> {
        let ClusterTarget { addresses, source, .. } = self.target()?;
        let has_both = !addresses.brokers.is_empty() && !addresses.controllers.is_empty();
        if !(has_both || is_change && addresses.brokers.len() + addresses.controllers.len() > 1) {
            return Ok(());
        }

        let ((brokers, of_brokers), (controllers, of_controllers)) = tokio::join!(
            probe(&self.world, NodeKind::Broker, &addresses.brokers, limit),
            probe(&self.world, NodeKind::Controller, &addresses.controllers, limit)
        );
        if brokers.is_empty()
            && controllers.is_empty()
            && let Some(refusal) = of_brokers.or(of_controllers)
        {
            return Err(refusal);
        }

        // A controller that is joining a quorum reports no cluster ID until it has the metadata.
        let mut nodes = brokers.iter().chain(&controllers).filter(|node| !node.cluster_id.is_empty());
        if let Some(first) = nodes.next() {
            if let Some(other) = nodes.find(|node| node.cluster_id != first.cluster_id) {
                let [first, other] =
                    [first, other].map(|NodeIdentity { address, cluster_id }| format!("{address} is in {cluster_id}"));
                return Err(ClientError::failed(format!(
                    "the addresses from {source} belong to two clusters: {first}, and {other}; give one address with -b"
                )));
            }
            self.cluster_id.get_or_init(|| first.cluster_id.clone());
        }

        if is_change && has_both && brokers.is_empty() {
            self.check_registered(&addresses.brokers).await
        } else {
            Ok(())
        }
    }

    /// Fails unless the controllers have a broker registered at one of the `named` addresses. This replaces the
    /// comparison of cluster IDs when no broker responds.
    async fn check_registered(&self, named: &[HostPort]) -> Result<(), ClientError> {
        let registered = brokers::list(&mut self.admin()?).await?;
        if registered.iter().flat_map(brokers::addresses).any(|address| named.contains(&address)) {
            return Ok(());
        }
        Err(ClientError::unreachable(format!(
            "no broker at {} responds, and the controllers at {} know none there, so these may be two clusters; to change the \
             controllers' cluster, give --admin alone",
            joined(named),
            joined(&self.target()?.addresses.controllers)
        )))
    }
}
