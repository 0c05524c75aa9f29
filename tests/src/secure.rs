//! Secured clusters: their certificates, users and listeners, and clients that log in to them.
//!
//! `Spec::secured` and `KafkaNode::start_secured` take a [`Security`]; the running cluster has a [`Secured`]. Listeners are named
//! as their protocols. The authorizer denies by default, and `admin` is a super user. A certificate for `CN=alice` stands for
//! `User:alice`.

mod login;
mod provider;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use odradek_common::config::{STANDARD_AUTHORIZER, SaslMechanism, SecurityProtocol};
use odradek_common::security::{NodeKind, NodeName, ScramMechanism};
use odradek_common::time::Timestamp;
use odradek_tls::{Authority, Holder, KeyKind, Validity};

pub use login::Login;
use provider::IdentityProvider;

use crate::cluster::free_port;

/// The users of all mechanisms.
pub const USERS: [&str; 3] = ["admin", "alice", "bob"];
/// `delegation.token.secret.key`.
pub const TOKEN_KEY: &str = "the-key-of-all-tokens";

const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

pub fn password(user: &str) -> String {
    format!("{user}-secret")
}

/// The security that a cluster is to have.
#[derive(Clone, Debug)]
pub struct Security {
    is_closed: bool,
    has_authorizer: bool,
    has_node_certificates: bool,
    of_controllers: SecurityProtocol,
    plain_users: Vec<String>,
}

impl Security {
    /// Nodes and the harness use PLAINTEXT as the super user `ANONYMOUS`. Brokers also listen with the three other protocols.
    pub fn beside_plaintext() -> Self {
        Self {
            is_closed: false,
            has_authorizer: true,
            has_node_certificates: false,
            of_controllers: SecurityProtocol::Plaintext,
            plain_users: Vec::new(),
        }
    }

    /// A broker's own address has SASL_SSL. Nodes use mutual TLS with node certificates. `Cluster::client` cannot connect.
    pub fn closed() -> Self {
        let of_controllers = SecurityProtocol::Ssl;
        Self { is_closed: true, has_node_certificates: true, of_controllers, ..Self::beside_plaintext() }
    }

    pub fn without_authorizer(self) -> Self {
        Self { has_authorizer: false, ..self }
    }

    /// The nodes are super users instead.
    pub fn without_node_certificates(self) -> Self {
        Self { has_node_certificates: false, ..self }
    }

    /// With SASL, nodes log in to controllers as `admin` by PLAIN.
    pub fn controllers_on(self, protocol: SecurityProtocol) -> Self {
        Self { of_controllers: protocol, ..self }
    }

    /// Further users, for PLAIN only.
    pub fn plain_users(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.plain_users.extend(names.into_iter().map(Into::into));
        self
    }

    /// The protocols of a broker. The first is that of its own address.
    fn protocols(&self) -> &'static [SecurityProtocol] {
        use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
        if self.is_closed { &[SaslSsl, Ssl] } else { &[Plaintext, SaslPlaintext, SaslSsl, Ssl] }
    }
}

/// The files and addresses of a secured cluster.
pub struct Secured {
    security: Security,
    dir: PathBuf,
    authority: Authority,
    provider: IdentityProvider,
    nodes: Vec<NodeName>,
    /// The listeners of each broker, in the order of `Security::protocols`.
    listeners: BTreeMap<i32, Vec<SecuredListener>>,
}

struct SecuredListener {
    protocol: SecurityProtocol,
    address: String,
    advertised: String,
}

impl fmt::Debug for Secured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secured").field("security", &self.security).field("dir", &self.dir).finish_non_exhaustive()
    }
}

fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64))
}

impl Secured {
    /// Creates the authority and the users' certificates in `dir`.
    pub(crate) fn create(security: Security, dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let authority = Authority::create("test authority", KeyKind::EcdsaP256, Validity::days(now(), 3650))?;
        let provider = IdentityProvider::create(&dir.join("jwks.json"))?;
        let dir = dir.to_owned();
        let nodes = Vec::new();
        let listeners = BTreeMap::new();
        let secured = Self { security, dir, authority, provider, nodes, listeners };
        fs::write(secured.authority_file(), secured.authority.certificate_pem())?;
        for user in USERS {
            secured.issue(user, &Holder::user(user))?;
        }
        Ok(secured)
    }

    /// Issues a node's certificate as `key_store(name)`, and assigns the further ports of a broker.
    pub(crate) fn add(&mut self, name: &str, node: NodeName, address: &str, advertised: &str) -> anyhow::Result<()> {
        self.issue(name, &Holder::node(node, &HOSTS))?;
        self.nodes.push(node);
        if node.kind == NodeKind::Broker {
            let listener = |(at, &protocol): (usize, &SecurityProtocol)| match at {
                0 => SecuredListener { protocol, address: address.to_owned(), advertised: advertised.to_owned() },
                _ => {
                    let address = format!("127.0.0.1:{}", free_port());
                    SecuredListener { protocol, advertised: address.clone(), address }
                }
            };
            self.listeners.insert(node.id, self.security.protocols().iter().enumerate().map(listener).collect());
        }
        Ok(())
    }

    /// Whether the plaintext clients of the harness are locked out of brokers or controllers.
    pub(crate) fn is_closed_to(&self, kind: NodeKind) -> bool {
        match kind {
            NodeKind::Broker => self.security.is_closed,
            NodeKind::Controller => self.security.of_controllers != SecurityProtocol::Plaintext,
        }
    }

    /// The values of a broker's `listeners` and `advertised.listeners`.
    pub(crate) fn listeners(&self, broker: i32) -> [String; 2] {
        [false, true].map(|is_advertised| {
            let each = self.listeners[&broker].iter().map(|listener| {
                let address = if is_advertised { &listener.advertised } else { &listener.address };
                format!("{}://{address}", listener.protocol.name())
            });
            each.collect::<Vec<_>>().join(",")
        })
    }

    /// The lines of a node's file, without its listeners. A node has only those that it uses, so that it logs no warning.
    pub(crate) fn properties(&self, name: &str, kind: NodeKind) -> String {
        let Security { is_closed, has_authorizer, has_node_certificates, of_controllers, .. } = self.security;
        let is_broker = kind == NodeKind::Broker;
        let protocols = self.security.protocols().iter().map(|protocol| format!("{0}:{0}", protocol.name()));
        let map = protocols.collect::<Vec<_>>().join(",");
        let mut lines = vec![
            format!("listener.security.protocol.map=CONTROLLER:{},{map}", of_controllers.name()),
            format!("inter.broker.listener.name={}", if is_closed { "SSL" } else { "PLAINTEXT" }),
            format!("delegation.token.secret.key={TOKEN_KEY}"),
        ];
        if is_broker || is_closed || of_controllers.has_tls() {
            lines.push(format!("ssl.keystore.type=PEM\nssl.keystore.location={}", self.key_store(name).display()));
            lines.push(format!("ssl.truststore.type=PEM\nssl.truststore.location={}", self.authority_file().display()));
        }
        if is_broker || of_controllers.has_tls() {
            lines.push("ssl.principal.mapping.rules=RULE:^CN=([^,]+).*$/$1/,DEFAULT".to_owned());
        }
        if is_broker {
            lines.push("listener.name.ssl.ssl.client.auth=required".to_owned());
            lines.push(format!(
                "sasl.enabled.mechanisms={}",
                SaslMechanism::BUILT_IN.map(SaslMechanism::name).join(",")
            ));
            lines.push(self.provider.properties());
            let with_sasl = self.security.protocols().iter().filter(|protocol| protocol.has_sasl());
            lines.extend(with_sasl.map(|protocol| self.sasl_lines(&protocol.name().to_ascii_lowercase())));
        } else if of_controllers.has_tls() {
            let client_auth = if of_controllers.has_sasl() { "requested" } else { "required" };
            lines.push(format!("listener.name.controller.ssl.client.auth={client_auth}"));
        }
        if of_controllers.has_sasl() {
            lines.push("sasl.mechanism.controller.protocol=PLAIN".to_owned());
            lines.push(format!("listener.name.controller.plain.sasl.jaas.config={}", self.plain_entry()));
            let mechanisms = "listener.name.controller.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";
            lines.extend((!is_broker).then(|| mechanisms.to_owned()));
        }
        if has_authorizer {
            lines.push(format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users={}", self.super_users()));
        }
        lines.extend(has_node_certificates.then(|| "odradek.node.certificates=true".to_owned()));
        lines.join("\n") + "\n"
    }

    fn super_users(&self) -> String {
        let mut users = vec!["User:admin".to_owned()];
        let has_plaintext = !(self.is_closed_to(NodeKind::Broker) && self.is_closed_to(NodeKind::Controller));
        users.extend(has_plaintext.then(|| "User:ANONYMOUS".to_owned()));
        let nodes = self.nodes.iter().filter(|_| !self.security.has_node_certificates);
        users.extend(nodes.map(|node| format!("User:{}-{}", node.kind.name(), node.id)));
        users.join(";")
    }

    fn plain_entry(&self) -> String {
        let module = SaslMechanism::Plain.login_module();
        let mut entry = format!("{module} required username=\"admin\" password=\"{}\"", password("admin"));
        for user in USERS.into_iter().chain(self.security.plain_users.iter().map(String::as_str)) {
            let _ = write!(entry, " \"user_{user}\"=\"{}\"", password(user));
        }
        entry + ";"
    }

    fn sasl_lines(&self, listener: &str) -> String {
        let line = |mechanism: SaslMechanism| {
            let prefix = format!("listener.name.{listener}.{}", mechanism.name().to_ascii_lowercase());
            let entry = format!("{prefix}.sasl.jaas.config={} required;", mechanism.login_module());
            match mechanism {
                SaslMechanism::Plain => format!("{prefix}.sasl.jaas.config={}", self.plain_entry()),
                SaslMechanism::Scram(_) | SaslMechanism::Gssapi => entry,
                SaslMechanism::OAuthBearer => {
                    let class = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";
                    format!("{entry}\n{prefix}.sasl.server.callback.handler.class={class}")
                }
            }
        };
        SaslMechanism::BUILT_IN.map(line).join("\n")
    }

    /// The arguments with which `storage format` adds the users of SCRAM, for Odradek and for Apache Kafka.
    pub(crate) fn format_arguments(&self) -> Vec<String> {
        let each = USERS.into_iter().flat_map(|user| ScramMechanism::ALL.map(|mechanism| (user, mechanism.name())));
        each.flat_map(|(user, name)| {
            ["--add-scram".to_owned(), format!("{name}=[name={user},password={}]", password(user))]
        })
        .collect()
    }

    /// Where all brokers serve this protocol.
    pub fn bootstrap(&self, protocol: SecurityProtocol) -> String {
        self.listeners.keys().map(|broker| self.address(*broker, protocol)).collect::<Vec<_>>().join(",")
    }

    /// # Panics
    /// If the broker has no such listener.
    pub fn address(&self, broker: i32, protocol: SecurityProtocol) -> String {
        let listener = self.listeners[&broker].iter().find(|listener| listener.protocol == protocol);
        listener.unwrap_or_else(|| panic!("broker {broker} has no listener for {}", protocol.name())).advertised.clone()
    }

    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The authority's certificate, as PEM.
    pub fn authority_file(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// The PEM file with the key and the certificate of a node (`broker-1`, `controller-1`) or of a user.
    pub fn key_store(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.pem"))
    }

    /// Issues a certificate, and replaces `key_store(name)` by one rename.
    pub fn issue(&self, name: &str, holder: &Holder) -> anyhow::Result<PathBuf> {
        let issued = self.authority.issue(holder, Validity::days(now(), 365))?;
        self.replace(self.key_store(name), issued.store_pem().expose())
    }

    /// A token of OAUTHBEARER that is valid for a day.
    pub fn jwt(&self, user: &str) -> anyhow::Result<String> {
        self.provider.token(user, now())
    }

    /// Writes a file so that no reader sees a part of it.
    fn replace(&self, path: PathBuf, text: &str) -> anyhow::Result<PathBuf> {
        let file = tempfile::NamedTempFile::new_in(&self.dir)?;
        fs::write(file.path(), text)?;
        file.persist(&path)?;
        Ok(path)
    }
}
