//! Classifies each environment variable: it sets a config, names a secret file, or has no effect.
//!
//! A warning names the variable but never includes its value, which may be a password under a mistyped name.

use std::collections::BTreeMap;

use odradek_client::text::names::near_misses;
use odradek_common::config::{
    JVM_VARIABLES, Properties, broker_definitions, confluent_counterpart, dynamic_definition, is_jvm_security_option,
};

use super::settings::{BOOTSTRAP_SERVERS, PROTOCOL_MAP, ROLES, VOTERS};
use super::{bitnami, levels, topics, volume, zookeeper};

const KAFKA_PREFIX: &str = "KAFKA_";
const OWN_PREFIX: &str = "ODRADEK_";
pub const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

/// Configs without which a node would start as its own cluster or without security. A variable that looks like a typo
/// of one of them prevents the start, unless that config is set in another way.
const GUARDED: [&str; 6] = [ROLES, VOTERS, BOOTSTRAP_SERVERS, PROTOCOL_MAP, "authorizer.class.name", "ssl.client.auth"];

const NO_COMMANDS: &str = "commands in variables are not run";

/// Variables with shell commands by which other images compute a node's ID or voters, each with the config that it
/// computes.
const PLACE_COMMANDS: [(&str, &str); 4] = [
    ("BROKER_ID_COMMAND", "broker.id"),
    ("KAFKA_BROKER_ID_COMMAND", "broker.id"),
    ("KAFKA_NODE_ID_COMMAND", "node.id"),
    ("KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND", VOTERS),
];

/// Other variables with shell commands, each with the variable to set instead.
const OTHER_COMMANDS: [(&str, &str); 3] = [
    ("HOSTNAME_COMMAND", "KAFKA_ADVERTISED_LISTENERS"),
    ("PORT_COMMAND", "KAFKA_ADVERTISED_LISTENERS"),
    ("RACK_COMMAND", "KAFKA_BROKER_RACK"),
];

/// Variables that name a key store or trust store in the secrets directory, each with the config that receives its
/// path.
pub const STORE_FILES: [(&str, &str); 2] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
];

/// Variables that name a password file in the secrets directory, each with the config that receives its contents.
pub const PASSWORD_FILES: [(&str, &str); 3] = [
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];

/// Variables of the CLI and the console, which may run in the same container.
const OF_TOOLS: [&str; 9] = [
    "ODRADEK_ADMIN",
    "ODRADEK_ALARM_SECRET",
    "ODRADEK_ALARM_URL",
    "ODRADEK_APPLY",
    "ODRADEK_APPLY_FLAGS",
    "ODRADEK_BOOTSTRAP",
    "ODRADEK_COMMAND_CONFIG",
    "ODRADEK_PROFILE",
    "ODRADEK_SCHEMA_REGISTRY",
];

const OF_JVM: [&str; 9] = [
    "JAVA_OPTS",
    "JAVA_TOOL_OPTIONS",
    "KAFKA_DEBUG",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
];

/// The effect of one variable.
#[derive(PartialEq, Eq, Debug)]
pub enum VariableEffect {
    /// The variable sets the config of this name.
    Config(String),
    /// The variable has no effect. Holds the warning to log.
    Ignored(String),
    /// The variable has no effect, and the node must not start unless `config` is set in another way.
    Needs { config: String, reason: String },
    /// The variable is read elsewhere, or is not meant for a node.
    None,
}

pub fn effect(name: &str, variables: &BTreeMap<String, String>) -> VariableEffect {
    let ignored = |reason: &str| VariableEffect::Ignored(format!("{name} is ignored: {reason}"));
    let options = || variables.get(name).into_iter().flat_map(|options| options.split_whitespace());

    // Variables that other images use for the JVM or for shell commands.
    if JVM_VARIABLES.contains(&name) && (name == "KAFKA_OPTS" || options().any(is_jvm_security_option)) {
        if options().all(|word| word.starts_with("-D")) && options().any(is_jvm_security_option) {
            return VariableEffect::None;
        }
        return VariableEffect::Ignored(format!(
            "{name} has options for a JVM; Odradek reads only -Djava.security.auth.login.config=FILE and Java's other \
             properties of security"
        ));
    }
    if OF_JVM.contains(&name) {
        return ignored("Odradek runs no JVM");
    }
    if name.starts_with("KAFKA_JMX_") || name == "JMX_PORT" {
        return ignored("Odradek has no JMX; ODRADEK_METRICS_LISTENER=:9404 serves the metrics to Prometheus");
    }
    if let Some((_, config)) = PLACE_COMMANDS.into_iter().find(|(command, _)| *command == name) {
        return VariableEffect::Needs { config: config.to_owned(), reason: NO_COMMANDS.to_owned() };
    }
    if let Some((_, other)) = OTHER_COMMANDS.iter().find(|(command, _)| *command == name) {
        return ignored(&format!("{NO_COMMANDS}; write the result into {other}"));
    }

    let Some(config) = config_name(name) else { return VariableEffect::None };
    if is_service_link(name, variables) {
        return ignored("Kubernetes sets it for a service; enableServiceLinks: false in the pod removes it");
    }
    if special_names().any(|special| special == name) || bitnami::reads(name) {
        return VariableEffect::None;
    }
    if is_config(&config) {
        let own = variable_name(&config);
        let is_overridden = name.starts_with(BITNAMI_PREFIX) && variables.contains_key(&own);
        return if is_overridden { ignored(&format!("{own} overrides it")) } else { VariableEffect::Config(config) };
    }

    if config.starts_with("zookeeper.") {
        return ignored("there is no ZooKeeper; KAFKA_CONTROLLER_QUORUM_VOTERS names the controllers");
    }
    if let Some(counterpart) = confluent_counterpart(&config) {
        return ignored(&format!("it is a config of Confluent Platform; in Odradek, {counterpart}"));
    }

    let Some(near) = nearest(&variable_name(&config), &config) else { return ignored("it names no config") };
    // If the lengths differ by much, the name is merely a part of the other one and not a typo.
    let is_slip = |meant: &String| GUARDED.contains(&meant.as_str()) && meant.len().abs_diff(config.len()) <= 5;
    match config_name(&near).filter(is_slip) {
        Some(config) => VariableEffect::Needs { config, reason: "it names no config".to_owned() },
        None => ignored(&format!("it names no config; did you mean {near}?")),
    }
}

/// Returns the variables that have a config prefix, such as `KAFKA_`, but are read elsewhere instead of being mapped to
/// a config. Those that `bitnami` reads are not included.
fn special_names() -> impl Iterator<Item = &'static str> {
    let files = STORE_FILES.into_iter().chain(PASSWORD_FILES).map(|(variable, _)| variable);
    files
        .chain([levels::ROOT_LEVEL, levels::LOGGERS, topics::TOPICS, topics::SEPARATOR])
        .chain([super::persistence::TEMPORARY_VARIABLE])
        .chain(OF_TOOLS)
        .chain(volume::OTHER_ID_VARIABLES)
        .chain(zookeeper::ADDRESS_VARIABLES)
}

/// Maps a variable to its config name by the rules of Kafka's image: `_` becomes a dot, `__` an underscore and `___` a
/// hyphen. Returns `None` for a variable without a config prefix.
pub fn config_name(variable: &str) -> Option<String> {
    let own = variable.starts_with(OWN_PREFIX).then_some(variable);
    let of_bitnami = variable.strip_prefix(BITNAMI_PREFIX);
    let words = of_bitnami.or(variable.strip_prefix(KAFKA_PREFIX)).or(own)?;
    let name = words.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    // Bitnami's image keeps the underscore in the names of these two listeners.
    Some(if of_bitnami.is_some() {
        name.replace("sasl.ssl", "sasl_ssl").replace("sasl.plaintext", "sasl_plaintext")
    } else {
        name
    })
}

/// Returns the name of the environment variable that sets `config`.
pub fn variable_name(config: &str) -> String {
    let words = config.to_uppercase().replace('_', "__").replace('-', "___").replace('.', "_");
    if words.starts_with(OWN_PREFIX) { words } else { format!("{KAFKA_PREFIX}{words}") }
}

/// Returns true if `name` is a known config. Any provider or listener config is accepted: those contain user-chosen
/// names, and the node validates them itself.
fn is_config(name: &str) -> bool {
    dynamic_definition(name).is_some() || name.starts_with("config.providers") || name.starts_with("listener.name.")
}

/// Returns true if Kubernetes has injected the variable `name` to describe a service. For a service NAME, it sets
/// `NAME_SERVICE_HOST`, `NAME_SERVICE_PORT*` and `NAME_PORT*`.
pub fn is_service_link(name: &str, variables: &BTreeMap<String, String>) -> bool {
    let services = variables.keys().filter_map(|other| other.strip_suffix("_SERVICE_HOST"));
    let mut rests = services.filter_map(|service| name.strip_prefix(service));
    rests.any(|rest| rest == "_PORT" || rest.starts_with("_PORT_") || rest.starts_with("_SERVICE_"))
}

fn nearest(variable: &str, config: &str) -> Option<String> {
    // First try adding or removing `odradek.`, because only Odradek's own configs have that prefix.
    let shorter = config.strip_prefix("odradek.").map(str::to_owned);
    let mut spellings = shorter.into_iter().chain([format!("odradek.{config}")]);
    if let Some(meant) = spellings.find(|name| is_config(name)) {
        return Some(variable_name(&meant));
    }
    let configs = broker_definitions().iter().map(|definition| variable_name(definition.name));
    near_misses(variable, configs.chain(special_names().map(str::to_owned))).into_iter().next()
}

/// Interprets the escape sequences in a value as a properties file would, because Kafka's image writes values into one.
/// A line break stays part of the value, unless a backslash escapes it.
pub fn unescaped(value: &str) -> Result<String, &'static str> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err("is not UTF-8");
    }
    let mut line = "value=".to_owned();
    let mut follows_backslash = false;
    for character in value.replace("\r\n", "\n").chars() {
        match character {
            '\n' | '\r' if !follows_backslash => line.push_str("\\n"),
            other => line.push(other),
        }
        follows_backslash = character == '\\' && !follows_backslash;
    }
    let properties =
        Properties::parse(&line, "").map_err(|_| "has an invalid \\u escape; write a backslash as \\\\")?;
    Ok(properties.get("value").map(|entry| entry.value.clone()).unwrap_or_default())
}
