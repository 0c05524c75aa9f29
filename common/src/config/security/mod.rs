//! The security configs of a node: its listeners, its connections to other nodes, its authorizer, delegation tokens and
//! quotas.
//!
//! Names, defaults and precedence are Kafka's. Kafka's own Java classes are accepted by name. A setting that cannot be
//! honoured prevents startup if a listener or connection uses it, and causes a warning otherwise. A controller's
//! settings for connecting to brokers are an exception, and so are a single controller's for connecting to its peers.

mod authorization;
mod client;
mod duty;
pub(super) mod jaas;
pub(super) mod jvm;
pub(super) mod kerberos;
pub(super) mod names;
pub(super) mod oauth;
mod oauth_login;
pub(super) mod purposes;
mod sasl;
mod scope;
mod sign_in;
mod strimzi;
mod tls;
mod unusable;

#[cfg(test)]
mod tests;

use std::time::Duration;

use authorization::AUTHORIZER_REQUIRED;
pub use authorization::{Authorization, MissingAuthorizer};
pub use client::{ClientConfig, ClientSecurity};
pub use duty::{CertificateDemand, TlsDuty};
use kerberos::KerberosLogin;
pub use names::{is_secret_config, is_secret_value};
pub use oauth::{JwtSettings, OAuthHttp, OAuthUrl, UnsecuredJwtSettings};
pub use oauth_login::{Assertion, LoginRefresh, OAuthGrant, OAuthLogin, SignedAssertion, TokenSource};
pub use sasl::{MechanismSettings, SaslLogin, SaslMechanism, SaslServerSettings, SaslVerifier};
use scope::ConfigScope;
pub use sign_in::{SIGN_IN_PREFIX, SignInSettings};
pub use tls::{ClientAuth, KeyStoreSettings, StoreFormat, TlsSettings, TlsVersion, TrustStoreSettings};
pub use unusable::{DependentLogins, UnusableSecurityConfig, is_security_config};

use super::listener::{Listener, SecurityProtocol};
use super::node::{controller_listener_names, mapped_protocol, metrics_listener, protocols};
use super::reader::{ConfigReader, settings};
use crate::security::{ScramMechanism, Secret, group_name};

const KAFKA_SECURITY: &str = "org.apache.kafka.common.security.";
const KAFKA_OAUTH: &str = "org.apache.kafka.common.security.oauthbearer.";

/// The only supported value of `authorizer.class.name`.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

const BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";
const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";
const NODE_CERTIFICATES: &str = "odradek.node.certificates";

/// The security settings of a broker or controller. The default has no listeners and no security.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct SecurityConfig {
    /// The settings of each listener, in the order of the `listeners` config. A controller has exactly one.
    pub listeners: Vec<ListenerSecurity>,
    /// The settings for connecting to brokers. A controller fills gaps in its inter-broker settings from those of its
    /// own listener.
    pub to_brokers: ClientSecurity,
    /// The name of the broker listener that `to_brokers` is for, or `None` if a controller has no usable inter-broker
    /// settings.
    pub broker_listener: Option<String>,
    pub to_controllers: ClientSecurity,
    /// `connection.failed.authentication.delay.ms`.
    pub failed_authentication_delay: Duration,
    /// `odradek.node.certificates`.
    pub has_node_certificates: bool,
    /// `odradek.controller.plaintext.enable`.
    pub accepts_controller_plaintext: bool,
    pub authorizer: Option<AuthorizerSettings>,
    /// True if `odradek.authorizer.required` is false.
    pub waives_authorizer: bool,
    pub tokens: TokenSettings,
    pub metrics: MetricsSecurity,
    /// The SCRAM mechanisms that a controller's listener offers if it has TLS and no SASL settings.
    pub implicit_mechanisms: Vec<MechanismSettings>,
    /// The dynamic security configs that this broker could not apply. For those, the fields above hold the values from
    /// the next source, such as the static file.
    pub unusable: Vec<UnusableSecurityConfig>,
}

/// The TLS and SASL settings of one listener.
///
/// `protocol` is what clients must use. A controller's listener additionally offers TLS if a key store is set under its
/// listener prefix, and SASL if `sasl.enabled.mechanisms` is.
#[derive(Clone, PartialEq, Debug)]
pub struct ListenerSecurity {
    /// The listener name in upper case.
    pub name: String,
    pub protocol: SecurityProtocol,
    pub tls: Option<TlsSettings>,
    pub sasl: Option<SaslServerSettings>,
}

impl ListenerSecurity {
    /// Returns the TLS settings for this listener's handshakes. With SASL, the principal comes from the SASL login, so
    /// the principal mapping rules are reset to keep them from rejecting a certificate.
    pub fn handshake_settings(&self) -> Option<TlsSettings> {
        let mut settings = self.tls.clone()?;
        if self.protocol.has_sasl() {
            settings.principal_mapping_rules = TlsSettings::default().principal_mapping_rules;
        }
        Some(settings)
    }
}

/// The settings of Kafka's `StandardAuthorizer`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct AuthorizerSettings {
    /// The principals from `super.users`, such as `User:admin`.
    pub super_users: Vec<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub allows_if_no_acl: bool,
}

/// The TLS and authentication settings of the metrics listener. By default it has neither.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct MetricsSecurity {
    pub tls: Option<TlsSettings>,
    /// The user name and password for HTTP Basic authentication.
    pub login: Option<(String, Secret)>,
    /// True if `/metrics` refuses a caller that has neither the password nor a client certificate, even if no password
    /// is set. Metrics contain the names of topics, groups and users, which a secured node must not show to strangers.
    pub refuses_anonymous: bool,
}

settings! {
    /// Delegation tokens (KIP-48).
    pub struct TokenSettings {
        /// The key from which token passwords are derived, or `None` if delegation tokens are disabled.
        secret_key: Option<Secret> = "delegation.token.secret.key",
        lifetime_max: Duration = "delegation.token.max.lifetime.ms",
        expiry: Duration = "delegation.token.expiry.time.ms",
        expiry_check_interval: Duration = "delegation.token.expiry.check.interval.ms",
    }
}

settings! {
    /// The sample windows over which rates are measured for quotas.
    pub struct QuotaSettings {
        windows: u32 = "quota.window.num",
        window: Duration = "quota.window.size.seconds",
        controller_windows: u32 = "controller.quota.window.num",
        controller_window: Duration = "controller.quota.window.size.seconds",
    }
}

impl SecurityConfig {
    /// The configs that are read outside the `settings!` structs, except those that `security_definition` knows.
    #[cfg(test)]
    pub(super) const NAMES: &'static [&'static str] = &[
        "authorizer.class.name",
        "config.providers",
        "connection.failed.authentication.delay.ms",
        "odradek.controller.plaintext.enable",
        "odradek.metrics.anonymous.enable",
        "odradek.metrics.password",
        "odradek.metrics.ssl.enable",
        "odradek.metrics.user",
        AUTHORIZER_REQUIRED,
        NODE_CERTIFICATES,
    ];

    pub fn listener(&self, name: &str) -> Option<&ListenerSecurity> {
        self.listeners.iter().find(|listener| listener.name == name)
    }

    pub(super) fn of_broker(reader: &mut ConfigReader<'_>, listeners: &[Listener], inter_broker: &str) -> Self {
        let secured = listeners.iter().map(|listener| ListenerSecurity::read(reader, listener, false)).collect();
        let mut config = Self::of_node(reader, secured);
        config.broker_listener = Some(inter_broker.to_owned());
        if let Some(own) = config.listener(inter_broker).cloned() {
            config.to_brokers = own.client_of_peers(reader, BROKER_MECHANISM);
            config.check_node_certificates(reader, &own);
        }

        let Some(name) = controller_listener_names(reader).into_iter().next() else { return config };
        match protocols(reader)(&name) {
            Ok(protocol) => config.to_controllers = client_of(reader, &name, protocol, CONTROLLER_MECHANISM),
            Err(problem) => reader.refuse("controller.listener.names", problem),
        }

        let is_secured = listeners.iter().any(|listener| listener.protocol != SecurityProtocol::Plaintext);
        if is_secured && mapped_protocol(reader, &name).is_none() {
            let problem =
                format!("listener.security.protocol.map lacks {name}, so connections to controllers use plaintext");
            reader.warn("listeners", problem, true);
        }

        if config.has_node_certificates && config.to_controllers.tls.as_ref().is_none_or(|tls| tls.key_store.is_none())
        {
            reader
                .refuse(NODE_CERTIFICATES, format!("needs TLS with a key store for the controllers' listener {name}"));
        }
        config
    }

    pub(super) fn of_controller(reader: &mut ConfigReader<'_>, listener: &Listener, has_peers: bool) -> Self {
        let own = ListenerSecurity::read(reader, listener, true);
        let mut config = Self::of_node(reader, vec![own.clone()]);
        config.check_node_certificates(reader, &own);
        if own.tls.is_some() && own.sasl.is_none() {
            config.implicit_mechanisms = implicit_mechanisms(&mut ConfigScope::of_listener(reader, &own.name));
        }

        // In Kafka, a single controller connects to no other node, so its file may lack client credentials.
        config.to_controllers = if has_peers {
            own.client_of_peers(reader, CONTROLLER_MECHANISM)
        } else {
            let (mut client, errors) = reader.attempt(|reader| own.client_of_peers(reader, CONTROLLER_MECHANISM));
            client.sasl.take_if(|login| matches!(login, SaslLogin::Kerberos(_)) && !errors.is_empty());
            client
        };

        (config.broker_listener, config.to_brokers) = match controller_to_brokers(reader, &own, &config.to_controllers)
        {
            Some((listener, security)) => (Some(listener), security),
            None => (None, config.to_controllers.clone()),
        };

        if config.accepts_controller_plaintext && own.protocol != SecurityProtocol::Plaintext {
            let problem = "admits callers without TLS or authentication; remove it once all nodes use the new protocol";
            reader.warn("odradek.controller.plaintext.enable", problem, true);
        }
        config
    }

    fn of_node(reader: &mut ConfigReader<'_>, listeners: Vec<ListenerSecurity>) -> Self {
        tls::check_engine(&mut ConfigScope::unprefixed(reader));
        Self {
            failed_authentication_delay: reader.value("connection.failed.authentication.delay.ms"),
            has_node_certificates: reader.value(NODE_CERTIFICATES),
            accepts_controller_plaintext: reader.value("odradek.controller.plaintext.enable"),
            authorizer: AuthorizerSettings::read(reader),
            waives_authorizer: !reader.value::<bool>(AUTHORIZER_REQUIRED),
            tokens: TokenSettings::read(reader),
            metrics: MetricsSecurity::read(reader, &listeners),
            listeners,
            ..Self::default()
        }
    }

    /// Records an error if `odradek.node.certificates` is on but `listener` does not request TLS client certificates,
    /// without which it cannot identify nodes.
    fn check_node_certificates(&self, reader: &mut ConfigReader<'_>, listener: &ListenerSecurity) {
        let asks = listener.tls.as_ref().is_some_and(|tls| tls.client_auth != ClientAuth::None);
        if self.has_node_certificates && !(asks && listener.protocol.has_tls()) {
            let name = ConfigScope::of_listener(reader, &listener.name).own_name("ssl.client.auth");
            let problem = format!("needs TLS on the listener {}, and {name}=required or requested", listener.name);
            reader.refuse(NODE_CERTIFICATES, problem);
        }
    }
}

impl ListenerSecurity {
    fn read(reader: &mut ConfigReader<'_>, listener: &Listener, is_of_controller: bool) -> Self {
        let scope = &mut ConfigScope::of_listener(reader, &listener.name);
        let protocol = listener.protocol;
        let offers = |names: &[&str]| is_of_controller && names.iter().any(|name| scope.has_own(name));
        let has_tls = protocol.has_tls() || offers(&["ssl.keystore.location", "ssl.keystore.key"]);
        let has_sasl = protocol.has_sasl() || offers(&[sasl::ENABLED_MECHANISMS]);
        Self {
            name: listener.name.clone(),
            protocol,
            tls: has_tls.then(|| TlsSettings::of_server(scope, !protocol.has_sasl())),
            sasl: has_sasl.then(|| SaslServerSettings::read(scope, &listener.name)),
        }
    }

    /// Reads the settings for connecting to the same listener on other nodes. `mechanism` names the config that selects
    /// the SASL mechanism.
    fn client_of_peers(&self, reader: &mut ConfigReader<'_>, mechanism: &str) -> ClientSecurity {
        let client = client_of(reader, &self.name, self.protocol, mechanism);
        if let (Some(login), Some(server)) = (&client.sasl, &self.sasl)
            && !server.mechanisms.is_empty()
            && !server.has(login.mechanism())
        {
            let problem = format!("{} is not in sasl.enabled.mechanisms of {}", login.mechanism().name(), self.name);
            reader.refuse(mechanism, problem);
        }
        client
    }
}

/// Returns the SCRAM mechanisms for a controller's listener that has TLS but no SASL settings. Offering them lets
/// operators use one `client.properties` for both brokers and controllers.
fn implicit_mechanisms(scope: &mut ConfigScope<'_, '_>) -> Vec<MechanismSettings> {
    let settings = |mechanism| {
        let limit: Option<Duration> =
            scope.of_mechanism(SaslMechanism::Scram(mechanism)).value("connections.max.reauth.ms");
        MechanismSettings {
            verifier: SaslVerifier::Scram(mechanism),
            reauth_max: limit.filter(|limit| !limit.is_zero()),
        }
    };
    ScramMechanism::ALL.map(settings).into()
}

/// Reads the settings for connecting to `listener` on other nodes. `mechanism` names the config that selects the SASL
/// mechanism.
fn client_of(
    reader: &mut ConfigReader<'_>,
    listener: &str,
    protocol: SecurityProtocol,
    mechanism: &str,
) -> ClientSecurity {
    let tls = protocol.has_tls().then(|| TlsSettings::of_dialer(&mut ConfigScope::of_listener(reader, listener)));
    let login = |reader: &mut ConfigReader<'_>| {
        let node = &mut ConfigScope::unprefixed(reader);
        let name = node.text(mechanism);
        let selected = SaslMechanism::read(node, mechanism, name)?;
        let mut of_listener = ConfigScope::of_listener(reader, listener);
        let scope = &mut of_listener.of_mechanism(selected);
        if selected == SaslMechanism::Gssapi {
            return KerberosLogin::of_node(scope, listener, mechanism)
                .map(|login| SaslLogin::Kerberos(Box::new(login)));
        }
        SaslLogin::read(scope, Some(listener), selected)
    };
    ClientSecurity { tls, sasl: protocol.has_sasl().then(|| login(reader)).flatten() }
}

/// Returns the listener name and the settings with which a controller connects to brokers.
///
/// Kafka's controllers never connect to brokers, so the inter-broker settings in a controller's file may be incomplete.
/// Gaps are filled from the controller's own settings. Returns `None` if there are no inter-broker settings, or if they
/// cannot be completed.
fn controller_to_brokers(
    reader: &mut ConfigReader<'_>,
    own: &ListenerSecurity,
    to_controllers: &ClientSecurity,
) -> Option<(String, ClientSecurity)> {
    let config = ["inter.broker.listener.name", "security.inter.broker.protocol"];
    let config =
        config.into_iter().find(|name| reader.get(name).is_some_and(|entry| !entry.value.trim().is_empty()))?;
    let name = reader.text(config)?.to_ascii_uppercase();
    let protocol = mapped_protocol(reader, &name).or_else(|| name.parse().ok());
    let Some(protocol) = protocol else {
        // A plaintext cluster does not need `listener.security.protocol.map`.
        return (own.protocol == SecurityProtocol::Plaintext).then(|| (name, ClientSecurity::default()));
    };

    let (mut client, errors) = reader.attempt(|reader| client_of(reader, &name, protocol, BROKER_MECHANISM));
    if let (Some(tls), Some(own)) = (&mut client.tls, to_controllers.tls.as_ref().or(own.tls.as_ref())) {
        if tls.key_store.is_none() {
            tls.key_store.clone_from(&own.key_store);
            to_controllers.tls.iter().for_each(|dialing| tls.duty.clone_from(&dialing.duty));
        }
        if tls.trust_store == reader.jvm_options().trust_store() {
            tls.trust_store = own.trust_store.clone();
            if tls.revocation_lists.is_empty() {
                tls.revocation_lists.clone_from(&own.revocation_lists);
            }
        }
    }

    if let Some(SaslLogin::Kerberos(login)) = &mut client.sasl {
        login.is_optional = true;
        // GSSAPI may have been selected only because it is the default. In that case, prefer the mechanism used for
        // controllers.
        let has_other = to_controllers.sasl.as_ref().is_some_and(|login| login.mechanism() != SaslMechanism::Gssapi);
        if !errors.is_empty() || has_other && reader.get(BROKER_MECHANISM).is_none() {
            client.sasl = None;
        }
    }
    if protocol.has_sasl() && client.sasl.is_none() {
        client.sasl.clone_from(&to_controllers.sasl);
    }

    if client.protocol() == protocol {
        return Some((name, client));
    }
    let reason = errors.first().map_or_else(String::new, |error| format!(" ({}: {})", error.name, error.problem));
    let problem = format!("has no credentials{reason}, so admin calls reach brokers with the settings of {}", own.name);
    reader.warn(config, problem, false);
    None
}

impl AuthorizerSettings {
    fn read(reader: &mut ConfigReader<'_>) -> Option<Self> {
        let class = reader.text("authorizer.class.name").filter(|class| !class.is_empty())?;
        if class != STANDARD_AUTHORIZER {
            let problem =
                format!("{class} is not supported, because Java classes cannot be loaded; use {STANDARD_AUTHORIZER}");
            reader.refuse("authorizer.class.name", problem);
        }

        let scope = &mut ConfigScope::unprefixed(reader);
        let users = scope.text("super.users").unwrap_or_default().split(';').map(str::trim);
        let super_users: Vec<String> = users.filter(|user| !user.is_empty()).map(str::to_owned).collect();

        if let Some(user) = super_users.iter().find(|user| !user.contains(':')) {
            scope.refuse("super.users", format!("{user} is not a principal; write User:{user}"));
        }
        if super_users.iter().any(|user| user.split(',').skip(1).any(|part| part.trim().starts_with("User:"))) {
            scope.warn("super.users", "has a comma within a principal; semicolons separate the principals");
        }
        for group in super_users.iter().filter(|user| group_name(user).is_some()) {
            let problem = format!(
                "{group} has no effect, because only users can be super users; list its members as User:NAME, or give \
                 it permissions with `odradek acl grant {group}`"
            );
            scope.warn("super.users", problem);
        }

        Some(Self { super_users, allows_if_no_acl: scope.value("allow.everyone.if.no.acl.found") })
    }
}

impl MetricsSecurity {
    fn read(reader: &mut ConfigReader<'_>, listeners: &[ListenerSecurity]) -> Self {
        const ANONYMOUS: &str = "odradek.metrics.anonymous.enable";
        const ENABLE: &str = "odradek.metrics.ssl.enable";
        const PASSWORD: &str = "odradek.metrics.password";
        const USER: &str = "odradek.metrics.user";
        let has_tls: bool = reader.value(ENABLE);
        let has_tls_settings = reader.entries().iter().any(|entry| entry.name.starts_with("odradek.metrics.ssl."));
        if has_tls_settings && reader.get(ENABLE).is_none() {
            reader.refuse(ENABLE, "is missing, although other odradek.metrics.ssl.* configs are set: set it to true");
        }

        let user: String = reader.value(USER);
        let password: Option<Secret> = reader.value(PASSWORD);
        if password.is_none() && (reader.get(PASSWORD).is_some() || reader.get(USER).is_some()) {
            reader.refuse(PASSWORD, format!("is missing or empty; for open metrics, remove it and {USER}"));
        }
        if user.is_empty() || user.contains(':') {
            reader.refuse(USER, "must not be empty, and must have no colon");
        }
        if password.is_some() && !has_tls {
            reader.warn(PASSWORD, format!("crosses the network unencrypted; set {ENABLE}=true"), true);
        }

        let scope = &mut ConfigScope::prefixed(reader, names::METRICS_PREFIX);
        let tls = has_tls.then(|| TlsSettings::of_server(scope, false));

        let has_authorizer = reader.text("authorizer.class.name").is_some_and(|class| !class.is_empty());
        let has_logins =
            listeners.iter().any(|one| one.sasl.is_some() || one.tls.as_ref().is_some_and(asks_for_certificate));
        // TLS on loopback shows that the operator distrusts the machine's other users.
        let is_exposed = metrics_listener(reader).is_some_and(|address| has_tls || !address.is_loopback());
        let allows_anonymous: bool = reader.value(ANONYMOUS);
        let refuses_anonymous = (has_authorizer || has_logins) && is_exposed && !allows_anonymous;
        if refuses_anonymous && password.is_none() && !tls.as_ref().is_some_and(asks_for_certificate) {
            let problem = format!(
                "serves only /live and /ready, because this node is secured; to scrape /metrics, set {PASSWORD}, or \
                 {ANONYMOUS}=true to show the names of topics, groups and users to anybody"
            );
            reader.warn("odradek.metrics.listener", problem, false);
        }
        Self { tls, login: password.map(|password| (user, password)), refuses_anonymous }
    }
}

fn asks_for_certificate(tls: &TlsSettings) -> bool {
    tls.client_auth != ClientAuth::None
}
