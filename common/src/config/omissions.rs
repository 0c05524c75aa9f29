//! The states in which a missing line would leave a node open to strangers, or its data in `/tmp`.
//!
//! A node checks them when it starts. `odradek doctor` and `odradek cluster roll` run the same checks before an
//! upgrade. The roll knows only a running node's settings without their secrets, so reading never fails here: all other
//! faults of a config are left to `BrokerConfig` and `ControllerConfig`.

use std::path::PathBuf;

use super::admission::Admission;
use super::listener::SecurityProtocol;
use super::node::{LOOPBACK, controller_listener_names, is_confined, is_set, node_id, protocols, voters};
use super::properties::Properties;
use super::reader::{ConfigError, ConfigErrors, ConfigReader};
use super::security::{Authorization, ClientAuth, ListenerSecurity, SecurityConfig};
use super::{broker, controller};
use crate::fs::Fs;
use crate::meta_properties::MetaProperties;
use crate::security::{Identity, NodeKind};

/// The config with which an operator accepts that controllers serve callers without credentials.
pub const OPEN_CONTROLLERS: &str = "odradek.controller.plaintext.enable";

/// What the lines that a node's config lacks mean for that node.
#[derive(Clone, Debug, Default)]
pub struct Omissions {
    /// The reasons why the node does not start.
    pub refusals: Vec<ConfigError>,
    /// The reason why the node must not format its default data directory. A node that has data there still starts.
    pub default_dir: Option<ConfigError>,
    /// Set for a broker that listens only on loopback because its config has no listeners.
    pub loopback: Option<ConfigError>,
    /// Set if nobody can scrape the node's metrics, because they require credentials and none are configured.
    pub closed_metrics: Option<ConfigError>,
    /// What a broker requires of its clients, which the other nodes must not undercut.
    pub admission: Admission,
    /// True for a broker that connects to its controllers without TLS and SASL.
    pub has_plaintext_controllers: bool,
    /// See [`SecurityConfig::is_open_controller`].
    pub is_open_controller: bool,
    /// Whether a missing authorizer prevents the start depends on the other nodes, as [`Authorization::check`] decides.
    pub authorization: Authorization,
}

impl Omissions {
    pub fn read(kind: NodeKind, properties: &Properties) -> Self {
        let reader = &mut ConfigReader::new(properties);
        let mut found = match kind {
            NodeKind::Broker => Self::of_broker(reader),
            NodeKind::Controller => Self::of_controller(reader),
        };
        found.refusals.extend(reader.errors.iter().filter(|error| reader.omitted.contains(&error.name)).cloned());
        let of_metrics = reader.warnings.iter().find(|warning| warning.name == "odradek.metrics.listener");
        found.closed_metrics = of_metrics.map(|warning| omission(&warning.name, warning.problem.clone()));
        found
    }

    /// Fails if the node must not start on its data directories `dirs`.
    pub fn check_start(self, fs: &dyn Fs, dirs: &[PathBuf]) -> Result<(), ConfigErrors> {
        let errors = Vec::from_iter(self.check_dirs(fs, dirs).err().into_iter().chain(self.refusals));
        if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
    }

    /// Fails if this node would admit strangers whom the broker `id`, with this `admission`, rejects.
    pub fn check_beside(&self, id: i32, admission: &Admission) -> Result<(), ConfigError> {
        if self.is_open_controller {
            admission.check_open_controller(id)
        } else {
            self.admission.check_beside(id, admission)
        }
    }

    /// Fails if `dirs` is the default directory, and no node has used it yet.
    pub fn check_dirs(&self, fs: &dyn Fs, dirs: &[PathBuf]) -> Result<(), ConfigError> {
        match &self.default_dir {
            Some(error) if dirs.iter().all(|dir| matches!(MetaProperties::read(fs, dir), Ok(None))) => {
                Err(error.clone())
            }
            _ => Ok(()),
        }
    }

    fn of_broker(reader: &mut ConfigReader<'_>) -> Self {
        let (listeners, advertised, inter_broker) = broker::all_listeners(reader);
        let security = SecurityConfig::of_broker(reader, &listeners, &inter_broker);
        let admission = Admission::read(&security, &advertised, &inter_broker, |name| is_set(reader, name));

        // A broker without credentials can join only a cluster whose controllers serve anybody.
        let to_controllers = &security.to_controllers;
        let has_certificate = to_controllers.tls.as_ref().is_some_and(|tls| tls.key_store.is_some());
        let protocol = controller_listener_names(reader).first().and_then(|name| protocols(reader)(name).ok());
        let has_credentials = has_certificate || protocol.is_some_and(SecurityProtocol::has_sasl);
        let is_refused = admission.is_closed && !has_credentials && !security.accepts_controller_plaintext;
        let refusal = is_refused.then(|| {
            open_controllers("this broker authenticates its clients, but has no credentials for the controllers")
        });

        let loopback = is_confined(reader).then(|| {
            let problem = format!(
                "is missing, so the broker listens only at {LOOPBACK}; to serve other machines, write \
                 listeners=PLAINTEXT://:9092"
            );
            omission("listeners", problem)
        });
        let default_dir = default_dir(reader, &["log.dirs", "log.dir"]);
        let authorization = security.authorization();
        let refusals = refusal.into_iter().chain(admission.open_listeners()).collect();
        let has_plaintext_controllers = protocol == Some(SecurityProtocol::Plaintext);
        Self { refusals, default_dir, loopback, admission, has_plaintext_controllers, authorization, ..Self::default() }
    }

    fn of_controller(reader: &mut ConfigReader<'_>) -> Self {
        let id = node_id(reader);
        let own = voters(reader).into_iter().find(|voter| voter.id == id);
        let default_dir = default_dir(reader, &["metadata.log.dir", "log.dirs", "log.dir"]);
        let mut found = Self { default_dir, ..Self::default() };
        let Some(listener) = controller::controller_listener(reader, own.as_ref()) else { return found };

        // On loopback, the other nodes would not find this controller at its address in the voters.
        if is_confined(reader) && !listener.address.is_loopback() {
            let problem = format!(
                "is missing, and a node without it listens only on loopback; to serve other machines, write \
                 listeners={listener}"
            );
            found.refusals.push(omission("listeners", problem));
        }
        let security = SecurityConfig::of_controller(reader, &listener, false);
        Self { is_open_controller: security.is_open_controller(), authorization: security.authorization(), ..found }
    }
}

/// Returns the refusal of an open controller that is to be formatted with the keys of users.
pub fn refusal_of_first_users() -> ConfigError {
    open_controllers("the cluster is to have users, but this controller serves callers without credentials")
}

pub(super) fn open_controllers(cause: &str) -> ConfigError {
    let problem = format!(
        "{cause}, so anybody who reaches a controller could read the users' keys and delete topics. Give the \
         controllers' listener a SASL protocol in listener.security.protocol.map, or SSL with ssl.client.auth=required. \
         If only trusted machines reach that port, write {OPEN_CONTROLLERS}=true on all brokers and controllers"
    );
    omission(OPEN_CONTROLLERS, problem)
}

/// Returns an error about the first of `names`, unless one of them is set.
fn default_dir(reader: &ConfigReader<'_>, names: &[&str]) -> Option<ConfigError> {
    let name = names.first().filter(|_| !names.iter().any(|name| is_set(reader, name)))?;
    let problem = format!(
        "is missing or misspelt, so the data would go to /tmp/kafka-logs, which the system cleans; write {name}=DIRECTORY"
    );
    Some(omission(name, problem))
}

pub(super) fn omission(name: &str, problem: String) -> ConfigError {
    ConfigError { name: name.to_owned(), position: None, problem }
}

impl SecurityConfig {
    /// Returns true if a caller without credentials has permissions that no ACL has granted.
    pub fn trusts_anonymous(&self) -> bool {
        self.authorizer.as_ref().is_none_or(|authorizer| {
            let anonymous = Identity::anonymous().principal.to_string();
            authorizer.allows_if_no_acl || authorizer.super_users.contains(&anonymous)
        })
    }

    /// Returns true if these are the settings of a controller that obeys callers without credentials, although
    /// [`OPEN_CONTROLLERS`] is not set.
    pub fn is_open_controller(&self) -> bool {
        let admits_anonymous = !self.has_node_certificates && !self.listeners.iter().all(requires_credentials);
        admits_anonymous && self.trusts_anonymous() && !self.accepts_controller_plaintext
    }
}

pub(super) fn requires_credentials(listener: &ListenerSecurity) -> bool {
    let requires_certificate = listener.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required);
    listener.protocol.has_sasl() || listener.protocol.has_tls() && requires_certificate
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{BrokerConfig, ControllerConfig, STANDARD_AUTHORIZER};
    use crate::fs::RealFs;

    const BROKER: &str = "node.id=1\ncontroller.quorum.voters=9@c:1\n";
    const CONTROLLER: &str = "node.id=9\ncontroller.quorum.voters=9@localhost:1\n";
    const STORES: &str = "ssl.keystore.location=/k\nssl.truststore.location=/t\n";

    fn read(kind: NodeKind, more: &str) -> Omissions {
        let first = if kind == NodeKind::Broker { BROKER } else { CONTROLLER };
        Omissions::read(kind, &Properties::parse(&format!("{first}{more}"), "f").expect("parsed"))
    }

    fn refused(kind: NodeKind, more: &str) -> String {
        Vec::from_iter(read(kind, more).refusals.into_iter().map(|error| error.name)).join(" ")
    }

    #[test]
    fn a_broker_that_authenticates_clients_needs_credentials_for_its_controllers() {
        let acls = format!("authorizer.class.name={STANDARD_AUTHORIZER}\n");
        let anonymous = format!("{acls}super.users=User:ANONYMOUS");
        let waiver = format!("{OPEN_CONTROLLERS}=true");
        // The first listener is that of the brokers.
        for (map, of_controllers, more, is_refused) in [
            ("A:SASL_PLAINTEXT", "PLAINTEXT", "", true),
            ("A:SASL_PLAINTEXT", "PLAINTEXT", anonymous.as_str(), true),
            ("A:SASL_PLAINTEXT", "PLAINTEXT", waiver.as_str(), false),
            ("A:SASL_PLAINTEXT", "SASL_PLAINTEXT", "", false),
            ("A:SASL_SSL", "SSL", "", false),
            ("A:SASL_PLAINTEXT", "SSL", "ssl.keystore.location=", true),
            ("A:SSL", "PLAINTEXT", "", false),
            ("A:SSL", "PLAINTEXT", "ssl.client.auth=required", true),
            ("A:PLAINTEXT", "PLAINTEXT", acls.as_str(), false),
            ("A:PLAINTEXT,B:SASL_SSL", "PLAINTEXT", "", true),
            ("A:SASL_SSL,B:PLAINTEXT", "PLAINTEXT", "", false),
            ("A:SASL_SSL,B:PLAINTEXT", "PLAINTEXT", acls.as_str(), true),
            ("PLAINTEXT:PLAINTEXT,B:SASL_SSL", "PLAINTEXT", "", false),
            ("PLAINTEXT:PLAINTEXT,B:SASL_SSL", "PLAINTEXT", anonymous.as_str(), false),
        ] {
            let names = Vec::from_iter(map.split(',').filter_map(|item| item.split(':').next()));
            let listeners = Vec::from_iter(names.iter().map(|name| format!("{name}://:0"))).join(",");
            let text = format!(
                "{STORES}listeners={listeners}\ninter.broker.listener.name={}\n\
                 listener.security.protocol.map={map},CONTROLLER:{of_controllers}\n{more}",
                names[0]
            );
            assert_eq!(refused(NodeKind::Broker, &text), if is_refused { OPEN_CONTROLLERS } else { "" }, "{text}");
        }
    }

    #[test]
    fn an_ssl_listener_beside_sasl_admits_anybody_only_on_request() {
        let name = "listener.name.ssl.ssl.client.auth";
        for (more, expected) in [
            (String::new(), name),
            (format!("{name}=none"), ""),
            ("ssl.client.auth=required".to_owned(), ""),
            (format!("authorizer.class.name={STANDARD_AUTHORIZER}"), ""),
        ] {
            let text = format!(
                "{STORES}listeners=SSL://:1,SASL_SSL://:2\ninter.broker.listener.name=SSL\n{OPEN_CONTROLLERS}=true\n{more}"
            );
            assert_eq!(refused(NodeKind::Broker, &text), expected, "{more}");
        }
    }

    #[test]
    fn a_controller_is_open_if_it_obeys_callers_without_credentials() {
        let acls = format!("authorizer.class.name={STANDARD_AUTHORIZER}\n");
        for (protocol, more, is_open) in [
            ("PLAINTEXT", String::new(), true),
            ("PLAINTEXT", format!("{OPEN_CONTROLLERS}=true"), false),
            ("PLAINTEXT", acls.clone(), false),
            ("PLAINTEXT", format!("{acls}super.users=User:a;User:ANONYMOUS"), true),
            ("PLAINTEXT", format!("{acls}allow.everyone.if.no.acl.found=true"), true),
            ("SSL", String::new(), true),
            ("SSL", "ssl.client.auth=requested".to_owned(), true),
            ("SSL", "ssl.client.auth=requested\nodradek.node.certificates=true".to_owned(), false),
            ("SSL", "ssl.client.auth=required".to_owned(), false),
            ("SASL_PLAINTEXT", String::new(), false),
        ] {
            let text = format!("{STORES}listener.security.protocol.map=CONTROLLER:{protocol}\n{more}");
            assert_eq!(read(NodeKind::Controller, &text).is_open_controller, is_open, "{text}");
        }
    }

    #[test]
    fn unsigned_tokens_and_public_authorities_are_refused_despite_hidden_secrets() {
        let bearer = "listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2\nsasl.enabled.mechanisms=OAUTHBEARER\n\
                      listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=[hidden]\n";
        let keys = "sasl.oauthbearer.jwks.endpoint.url";
        assert_eq!(refused(NodeKind::Broker, bearer), format!("listener.name.sasl_plaintext.oauthbearer.{keys}"));
        assert_eq!(refused(NodeKind::Broker, &format!("{bearer}{keys}=[hidden]")), "");

        let mutual =
            "listener.security.protocol.map=CONTROLLER:SSL\nssl.keystore.location=/k\nssl.client.auth=required\n";
        assert_eq!(refused(NodeKind::Controller, mutual), "listener.name.controller.ssl.truststore.location");
        assert!(ControllerConfig::load(&format!("{CONTROLLER}{mutual}"), "f", &[]).is_err());
        assert_eq!(refused(NodeKind::Controller, &format!("{mutual}ssl.truststore.location=/t")), "");
    }

    #[test]
    fn only_a_first_start_needs_a_data_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = [dir.path().to_owned()];
        let starts = |kind, more| read(kind, more).check_start(&RealFs, &dirs).is_ok();
        for (kind, more, expected) in [
            (NodeKind::Broker, "", false),
            (NodeKind::Broker, "logs.dirs=/a", false),
            (NodeKind::Broker, "metadata.log.dir=/a", false),
            (NodeKind::Broker, "log.dir=/tmp/kafka-logs", true),
            (NodeKind::Controller, "metadata.log.dirs=/a", false),
            (NodeKind::Controller, "metadata.log.dir=/a", true),
            (NodeKind::Controller, "log.dirs=/a", true),
        ] {
            assert_eq!(starts(kind, more), expected, "{kind} {more}");
        }
        let meta = MetaProperties { cluster_id: "c".to_owned(), node_id: 1, directory_id: None };
        meta.write(&RealFs, dir.path()).expect("written");
        assert!(starts(NodeKind::Broker, ""));
    }

    #[test]
    fn a_node_without_listeners_has_all_its_ports_on_loopback() {
        let ports = "odradek.metrics.listener=:9404\nodradek.registry.listener=:8081\n";
        for (more, host) in
            [("", LOOPBACK), ("listeners=PLAINTEXT://:9092", ""), ("advertised.listeners=PLAINTEXT://a:9092", "")]
        {
            let (config, _) = BrokerConfig::load(&format!("{BROKER}{ports}{more}"), "f", &[]).expect("valid");
            let registry = config.schema_registry.expect("a registry").address;
            let bound = [config.listeners[0].address.clone(), config.metrics_listener.expect("metrics"), registry];
            assert_eq!(bound.map(|address| address.host), [host; 3], "{more}");
            assert_eq!(read(NodeKind::Broker, more).loopback.is_some(), host == LOOPBACK);
        }

        let (config, _) = ControllerConfig::load(&format!("{CONTROLLER}{ports}"), "f", &[]).expect("valid");
        assert_eq!(config.metrics_listener.expect("metrics").host, LOOPBACK);
        assert_eq!(refused(NodeKind::Controller, ""), "");
        assert_eq!(refused(NodeKind::Controller, "controller.quorum.voters=9@c:1"), "listeners");
        assert_eq!(refused(NodeKind::Controller, "controller.quorum.voters=9@c:1\nlisteners=CONTROLLER://:1"), "");
    }
}
