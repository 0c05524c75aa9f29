//! Translates the variables of Bitnami's image that do not map directly to a config: its users and passwords, its key
//! stores and its initial controllers.
//!
//! `variables` handles `KAFKA_CFG_*`. A config that the user has set is never overwritten. Bitnami's default password
//! is never assumed: a listener for which no users are given gets no JAAS entry. If it needs one, the node's own
//! validation refuses to start.

use std::path::{Path, PathBuf};

use odradek_client::error::ClientError;
use odradek_client::text::input::read_text;
use odradek_common::config::SaslMechanism;
use odradek_common::fs::RealFs;
use odradek_common::security::{ScramMechanism, Secret};

use super::ContainerSources;
use super::settings::{
    ContainerSettings, FILE_BYTES_MAX, LISTENERS, PROTOCOL_MAP, SettingOrigin, VOTERS, items, listener_name,
};
use super::variables::BITNAMI_PREFIX;

/// Pairs of variable names, one for the users and one for their passwords. A second pair has the names that older
/// images use.
type LoginVariables = &'static [(&'static str, &'static str)];

const OF_CLIENTS: LoginVariables =
    &[("KAFKA_CLIENT_USERS", "KAFKA_CLIENT_PASSWORDS"), ("KAFKA_CLIENT_USER", "KAFKA_CLIENT_PASSWORD")];
const OF_BROKERS: LoginVariables =
    &[("KAFKA_INTER_BROKER_USER", "KAFKA_INTER_BROKER_PASSWORD"), ("KAFKA_BROKER_USER", "KAFKA_BROKER_PASSWORD")];
const OF_CONTROLLERS: LoginVariables = &[("KAFKA_CONTROLLER_USER", "KAFKA_CONTROLLER_PASSWORD")];

const STORE_PASSWORD: &str = "KAFKA_CERTIFICATE_PASSWORD";
const STORE_TYPE: &str = "KAFKA_TLS_TYPE";
const TRUST_STORE: &str = "KAFKA_TLS_TRUSTSTORE_FILE";
const CLIENT_AUTH: &str = "KAFKA_TLS_CLIENT_AUTH";
const FIRST_CONTROLLERS: &str = "KAFKA_INITIAL_CONTROLLERS";

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const STORE_DIRS: [&str; 2] = ["/opt/bitnami/kafka/config/certs", "/bitnami/kafka/config/certs"];

/// A SCRAM user that is created together with a new cluster.
#[derive(Clone)]
pub struct FirstUser {
    pub name: String,
    pub password: Secret,
    pub mechanism: ScramMechanism,
}

/// The users and passwords that one pair of environment variables defines.
#[derive(Default)]
struct GivenLogins {
    /// The name of the environment variable that holds the passwords.
    variable: &'static str,
    users: Vec<(String, Secret)>,
}

fn login_variables() -> impl Iterator<Item = (&'static str, &'static str)> {
    [OF_CLIENTS, OF_BROKERS, OF_CONTROLLERS].into_iter().flatten().copied()
}

pub fn password_variables() -> impl Iterator<Item = &'static str> {
    login_variables().map(|(_, passwords)| passwords).chain([STORE_PASSWORD])
}

/// Returns true if `variable` is one of the Bitnami variables that this module translates.
pub fn reads(variable: &str) -> bool {
    let names = login_variables().map(|(users, _)| users).chain(password_variables());
    let mut names = names.chain([STORE_TYPE, TRUST_STORE, CLIENT_AUTH, FIRST_CONTROLLERS]);
    names.any(|name| matches!(variable.strip_prefix(name), Some("" | "_FILE")))
        || client_auth_listener(variable).is_some()
}

fn client_auth_listener(variable: &str) -> Option<&str> {
    variable.strip_prefix("KAFKA_TLS_")?.strip_suffix("_CLIENT_AUTH")
}

pub fn translate(settings: &mut ContainerSettings, sources: &ContainerSources) -> Result<(), ClientError> {
    if let Some(list) = value(sources, FIRST_CONTROLLERS)? {
        // Each item ends with a directory ID, which `controller.quorum.voters` does not take.
        let voters = items(Some(&list)).map(|item| item.rsplit_once(':').map_or(item, |(voter, _)| voter));
        settings.derive(FIRST_CONTROLLERS, VOTERS, &voters.collect::<Vec<_>>().join(","));
    }
    add_logins(settings, sources)?;
    add_tls(settings, sources)
}

/// Returns the contents of the file that `NAME_FILE` names if that variable is set, and otherwise the value of the
/// variable `name`.
fn value(sources: &ContainerSources, name: &str) -> Result<Option<String>, ClientError> {
    let Some(file) = sources.variable(&format!("{name}_FILE")) else {
        return Ok(sources.variable(name).map(str::to_owned));
    };
    // The error does not include the path, in case the user has put the password itself there.
    let text = read_text(&RealFs, Path::new(file), FILE_BYTES_MAX);
    Ok(Some(text.map_err(|_| ClientError::failed(format!("{name}_FILE names no readable file")))?.trim().to_owned()))
}

/// Returns true if the listeners or their protocols are set by Bitnami's `KAFKA_CFG_*` variables. Bitnami's defaults
/// then apply.
fn has_own_listeners(settings: &ContainerSettings) -> bool {
    let mut origins = [LISTENERS, PROTOCOL_MAP].into_iter().filter_map(|name| Some(&settings.find(name)?.origin));
    origins.any(|origin| matches!(origin, SettingOrigin::Variable(name) if name.starts_with(BITNAMI_PREFIX)))
}

fn logins(sources: &ContainerSources, variables: LoginVariables, user: &str) -> Result<GivenLogins, ClientError> {
    for &(of_users, variable) in variables {
        let names = value(sources, of_users)?;
        let passwords = value(sources, variable)?;
        if names.is_none() && passwords.is_none() {
            continue;
        }

        let split = |list: &str| -> Vec<String> {
            let is_list = variable.ends_with("PASSWORDS");
            let parts = list.split(|letter: char| is_list && (letter.is_whitespace() || ",;".contains(letter)));
            parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
        };
        let names = split(names.as_deref().unwrap_or(user));
        let passwords = split(passwords.as_deref().unwrap_or_default());

        if names.len() != passwords.len() {
            return Err(ClientError::failed(format!(
                "{variable} needs one password for each user of {of_users}; there is no default password"
            )));
        }
        return Ok(GivenLogins {
            variable,
            users: names.into_iter().zip(passwords.into_iter().map(Secret::new)).collect(),
        });
    }
    Ok(GivenLogins::default())
}

fn add_logins(settings: &mut ContainerSettings, sources: &ContainerSources) -> Result<(), ClientError> {
    let clients = logins(sources, OF_CLIENTS, "user")?;
    let brokers = logins(sources, OF_BROKERS, "user")?;
    let controllers = logins(sources, OF_CONTROLLERS, "controller_user")?;
    let all = [&clients, &brokers, &controllers];

    let mut listeners = settings.listener_names();
    listeners.retain(|name| settings.protocol_of(name).starts_with("SASL"));
    if !listeners.is_empty() && has_own_listeners(settings) {
        settings.set_if_unset(MECHANISMS, "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512");
    }

    let Some(given) = all.iter().find(|logins| !logins.users.is_empty()) else { return Ok(()) };
    // A controller-only node has no client listener, but still needs the clients' users in order to store their
    // credentials.
    let is_only_controller = settings.has_role("controller") && !settings.has_role("broker");
    if listeners.is_empty() && !is_only_controller {
        let name = items(settings.get(LISTENERS)).map(listener_name).next().unwrap_or("PLAINTEXT");
        return Err(ClientError::failed(format!(
            "{} is set, but no listener requires authentication: write {name}:SASL_PLAINTEXT into \
             KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP, or remove the users and passwords for an open node",
            given.variable
        )));
    }

    let inter_broker = settings.get("inter.broker.listener.name").or(settings.get("security.inter.broker.protocol"));
    let inter_broker = inter_broker.unwrap_or_default().to_ascii_lowercase();
    let none = GivenLogins::default();
    for listener in &listeners {
        if settings.is_of_controllers(listener) {
            if let Some(mechanism) = settings.get("sasl.mechanism.controller.protocol").map(str::to_owned) {
                settings.set_if_unset(&format!("listener.name.{listener}.{MECHANISMS}"), &mechanism);
            }
            add_entries(settings, listener, &controllers, &none);
        } else {
            add_entries(settings, listener, if *listener == inter_broker { &brokers } else { &none }, &clients);
        }
    }

    // Create credentials for both SCRAM mechanisms, because a controller does not know which ones the brokers enable.
    for (name, password) in all.iter().flat_map(|logins| &logins.users) {
        let user = |mechanism| FirstUser { name: name.clone(), password: password.clone(), mechanism };
        settings.first_users.extend([ScramMechanism::Sha256, ScramMechanism::Sha512].map(user));
    }
    Ok(())
}

/// Sets the JAAS entries of a listener. `node` holds the credentials with which other nodes connect to it.
fn add_entries(settings: &mut ContainerSettings, listener: &str, node: &GivenLogins, clients: &GivenLogins) {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let Some(given) = [clients, node].into_iter().find(|logins| !logins.users.is_empty()) else { return };
    let enabled = settings.get(&format!("listener.name.{listener}.{MECHANISMS}")).or(settings.get(MECHANISMS));
    let mechanisms: Vec<_> = items(enabled).filter_map(|name| SaslMechanism::from_name(&name.to_uppercase())).collect();
    for mechanism in
        mechanisms.into_iter().filter(|mechanism| matches!(mechanism, SaslMechanism::Plain | SaslMechanism::Scram(_)))
    {
        let mut entry = format!("{} required", mechanism.login_module());
        for (name, password) in &node.users {
            entry += &format!(" username={} password={}", quoted(name), quoted(password.expose()));
        }
        if mechanism == SaslMechanism::Plain {
            for (name, password) in clients.users.iter().chain(&node.users) {
                entry += &format!(" {}={}", quoted(&format!("user_{name}")), quoted(password.expose()));
            }
        }
        let config = format!("listener.name.{listener}.{}.sasl.jaas.config", mechanism.name().to_ascii_lowercase());
        settings.derive(given.variable, &config, &(entry + ";"));
    }
}

fn add_tls(settings: &mut ContainerSettings, sources: &ContainerSources) -> Result<(), ClientError> {
    if !settings.has_tls() {
        let unused = [STORE_PASSWORD, STORE_TYPE, TRUST_STORE, CLIENT_AUTH].into_iter();
        let unused = unused.filter(|name| sources.variable(name).is_some());
        settings.warnings.extend(unused.map(|name| format!("{name} is ignored: no listener uses TLS")));
        return Ok(());
    }

    let default = has_own_listeners(settings).then(|| "required".to_owned());
    if let Some(demand) = value(sources, CLIENT_AUTH)?.or(default) {
        settings.derive(CLIENT_AUTH, "ssl.client.auth", &demand);
    }
    for (variable, demand) in &sources.variables {
        if let Some(listener) = client_auth_listener(variable) {
            settings.derive(variable, &format!("listener.name.{}.ssl.client.auth", listener.to_lowercase()), demand);
        }
    }

    let kind = value(sources, STORE_TYPE)?.map(|kind| kind.to_uppercase());
    let is_pem = kind.as_deref() == Some("PEM");
    let password = value(sources, STORE_PASSWORD)?;
    for store in ["keystore", "truststore"] {
        if let Some(kind) = &kind {
            settings.derive(STORE_TYPE, &format!("ssl.{store}.type"), kind);
        }
        if let Some(password) = password.as_ref().filter(|_| !is_pem) {
            settings.derive(STORE_PASSWORD, &format!("ssl.{store}.password"), password);
        }
    }
    if let Some(password) = &password {
        settings.derive(STORE_PASSWORD, "ssl.key.password", password);
    }
    add_stores(settings, sources, is_pem)
}

/// Applies `KAFKA_TLS_TRUSTSTORE_FILE`. If Bitnami's defaults apply, also configures the key store and trust store that
/// are mounted where its image expects them, or in the secrets directory.
fn add_stores(settings: &mut ContainerSettings, sources: &ContainerSources, is_pem: bool) -> Result<(), ClientError> {
    if let Some(path) = value(sources, TRUST_STORE)? {
        settings.derive(TRUST_STORE, "ssl.truststore.location", &path);
    }
    if !has_own_listeners(settings) {
        return Ok(());
    }

    let mounted = |name: &str| {
        let dirs = STORE_DIRS.map(PathBuf::from).into_iter().chain([sources.secrets.clone()]);
        dirs.map(|dir| dir.join(name)).find(|path| path.exists())
    };
    if let Some(path) = mounted(if is_pem { "kafka.truststore.pem" } else { "kafka.truststore.jks" }) {
        settings.derive(STORE_TYPE, "ssl.truststore.location", &path.display().to_string());
    }

    if !is_pem {
        if let Some(path) = mounted("kafka.keystore.jks") {
            settings.derive(STORE_TYPE, "ssl.keystore.location", &path.display().to_string());
        }
    } else if settings.get("ssl.keystore.location").is_none() {
        for (name, config) in
            [("kafka.keystore.key", "ssl.keystore.key"), ("kafka.keystore.pem", "ssl.keystore.certificate.chain")]
        {
            if let Some(path) = mounted(name) {
                settings.derive(STORE_TYPE, config, &read_text(&RealFs, &path, FILE_BYTES_MAX)?);
            }
        }
    }
    Ok(())
}
