//! Divides a container's settings between its controller and its broker, and validates them as the nodes will.
//!
//! In Kafka, both roles of a combined node share the node ID and the log directory. Here they share the ID, but the
//! controller uses a subdirectory unless it is given a directory of its own, because each role locks its directory and
//! keeps its own `meta.properties`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use odradek_client::error::ClientError;
use odradek_common::config::{
    BrokerConfig, ConfigErrors, ConfigWarning, ControllerConfig, HostPort, OPEN_CONTROLLERS, Omissions, Properties,
};
use odradek_common::fs::RealFs;
use odradek_common::meta_properties::CONTROLLER_SUBDIR;
use odradek_common::security::NodeKind;

use super::bitnami::FirstUser;
use super::settings::{
    ADVERTISED, BOOTSTRAP_SERVERS, ContainerSettings, LISTENERS, METRICS_LISTENER, ROLES, VOTERS, items,
    listener_address, listener_name,
};
use super::variables::variable_name;
use super::{ContainerSources, zookeeper};
use crate::combined::REGISTRY_LISTENER;

const METADATA_DIR: &str = "metadata.log.dir";

/// The validated configs of a container's roles. At least one role is set.
pub struct ContainerNode {
    pub node_id: i32,
    pub controller: Option<RoleFile>,
    pub broker: Option<RoleFile>,
}

/// The config file of one role.
pub struct RoleFile {
    /// The file's contents, including secrets.
    pub text: String,
    /// The settings that differ from their defaults, without secrets.
    pub shown: BTreeMap<String, String>,
    pub dirs: Vec<PathBuf>,
    /// True for a controller that is listed in `controller.quorum.voters`. With an empty directory it may form a new
    /// quorum, whereas any other controller can only join one.
    pub is_founder: bool,
    /// True for a controller that has no voters and is its own only bootstrap server, as in Kafka's
    /// `server.properties`. It can neither form a quorum nor join one, unless it was formatted with `--standalone`.
    pub is_alone: bool,
    /// The SCRAM users that a founding controller creates in a new cluster.
    pub first_users: Vec<FirstUser>,
    omissions: Omissions,
}

type ConfigRead<C> = fn(&Properties) -> Result<(C, Vec<ConfigWarning>), ConfigErrors>;

impl ContainerNode {
    /// Splits the settings by role and validates them. On failure, returns the problems of the first role that has any,
    /// each with the variable or file line that caused it.
    pub fn of(settings: &ContainerSettings, sources: &ContainerSources) -> Result<Self, Vec<ClientError>> {
        zookeeper::check_alone(settings)?;
        let mut roles: Vec<&str> = items(settings.get(ROLES)).collect();
        roles.sort_unstable();
        match roles[..] {
            ["broker"] => {
                let (node_id, broker) = broker_file(settings, sources)?;
                Ok(Self { node_id, controller: None, broker: Some(broker) })
            }
            ["controller"] => {
                let (node_id, controller) = controller_file(settings, sources)?;
                Ok(Self { node_id, controller: Some(controller), broker: None })
            }
            ["broker", "controller"] => {
                // Validate the controller first. The broker's settings lack the voters, so only the controller's errors
                // can explain a mistake in them.
                controller_file(&controller_part(settings, &[]), sources)?;
                let (node_id, broker) = broker_file(&broker_part(settings), sources)?;
                let (_, controller) = controller_file(&controller_part(settings, &broker.dirs), sources)?;
                Ok(Self { node_id, controller: Some(controller), broker: Some(broker) })
            }
            _ => Err(vec![ClientError::failed(format!(
                "set {} to broker, controller or broker,controller",
                variable_name(ROLES)
            ))]),
        }
    }

    /// Fails if a role would refuse to start for a missing setting. Call this before its directories are formatted.
    pub fn check_omissions(&self, settings: &ContainerSettings) -> Result<(), Vec<ClientError>> {
        let mut roles = self.broker.iter().chain(&self.controller);
        let checked = roles.try_for_each(|role| role.omissions.clone().check_start(&RealFs, &role.dirs));
        checked.map_err(|errors| problems(settings, errors))
    }
}

/// Returns the config files of a combined node's controller and broker, without validating them.
pub fn combined_texts(settings: &ContainerSettings) -> [String; 2] {
    let dirs: Vec<PathBuf> = items(settings.get("log.dirs").or(settings.get("log.dir"))).map(PathBuf::from).collect();
    [controller_part(settings, &dirs), broker_part(settings)].map(|part| part.text_on_own_lines())
}

/// Moves the open controller of a secured single node to loopback, where only its container reaches it. Compose files
/// for Kafka commonly secure the clients' listener alone, and their node would otherwise be refused. For the
/// same reason, an SSL listener without `ssl.client.auth` only causes a warning here.
pub fn close_single_controller(settings: &mut ContainerSettings) {
    let omissions = |kind, part: ContainerSettings| {
        Properties::parse(&part.text(), "container").map(|properties| Omissions::read(kind, &properties))
    };
    let Some((name, address)) = single_controller(settings) else { return };
    let Ok(Omissions { admission, .. }) = omissions(NodeKind::Broker, broker_part(settings)) else { return };
    for open in admission.open_listeners() {
        settings.warnings.push(format!("{} is not set, so that listener admits anybody", open.name));
        settings.set(&open.name, "none");
    }
    let controller = omissions(NodeKind::Controller, controller_part(settings, &[]));
    if !(admission.is_closed && controller.is_ok_and(|found| found.is_open_controller)) {
        return;
    }

    settings.set(OPEN_CONTROLLERS, "true");
    if address.is_loopback() {
        return;
    }
    if settings.protocol_of(&name) == "SSL" {
        // The certificate is not valid for the new address, which no other machine can take.
        settings.set(&format!("listener.name.{}.ssl.endpoint.identification.algorithm", name.to_ascii_lowercase()), "");
    }
    let address = HostPort::text("127.0.0.1", address.port);
    for list in [LISTENERS, ADVERTISED] {
        let moved = items(settings.get(list)).map(|item| match listener_name(item) {
            own if own.eq_ignore_ascii_case(&name) => format!("{own}://{address}"),
            _ => item.to_owned(),
        });
        let moved = moved.collect::<Vec<_>>().join(",");
        if !moved.is_empty() {
            settings.set(list, &moved);
        }
    }
    for (list, value) in
        [(VOTERS, format!("{}@{address}", settings.node_id().unwrap_or_default())), (BOOTSTRAP_SERVERS, address)]
    {
        if settings.get(list).is_some() {
            settings.set(list, &value);
        }
    }
}

/// Returns the name and the address of the controller listener, if this is a combined node that names no other
/// controller.
fn single_controller(settings: &ContainerSettings) -> Option<(String, HostPort)> {
    let listener = items(settings.get(LISTENERS)).find(|item| settings.is_of_controllers(item))?;
    let address = listener_address(listener)?;
    let own = || items(settings.get(LISTENERS)).chain(items(settings.get(ADVERTISED))).filter_map(listener_address);
    let is_own = |server: HostPort| {
        server.port == address.port && (server.is_loopback() || own().any(|own| own.host == server.host))
    };
    let is_single = match items(settings.get(VOTERS)).count() {
        0 => items(settings.get(BOOTSTRAP_SERVERS)).map(|server| server.parse().is_ok_and(is_own)).eq([true]),
        1 => settings.own_voter().is_some() && items(settings.get(BOOTSTRAP_SERVERS)).count() <= 1,
        _ => false,
    };
    let found = (listener_name(listener).to_owned(), address);
    (is_single && settings.has_role("broker") && settings.has_role("controller")).then_some(found)
}

fn broker_file(settings: &ContainerSettings, sources: &ContainerSources) -> Result<(i32, RoleFile), Vec<ClientError>> {
    let (config, file) = checked(settings, sources, NodeKind::Broker, BrokerConfig::from_properties)?;
    Ok((config.node_id.0, RoleFile { dirs: config.log_dirs, ..file }))
}

fn controller_file(
    settings: &ContainerSettings,
    sources: &ContainerSources,
) -> Result<(i32, RoleFile), Vec<ClientError>> {
    let (config, file) = checked(settings, sources, NodeKind::Controller, ControllerConfig::from_properties)?;
    let is_founder = config.voters.iter().any(|voter| voter.id == config.node_id.0);
    let first_users = if is_founder { settings.first_users.clone() } else { Vec::new() };
    let own_hosts = [config.advertised.host.as_str(), "localhost", "127.0.0.1"];
    let is_own = |server: &HostPort| server.port == config.advertised.port && own_hosts.contains(&server.host.as_str());
    let is_alone = config.voters.is_empty() && config.bootstrap_servers.iter().all(is_own);
    Ok((config.node_id.0, RoleFile { dirs: vec![config.metadata_log_dir], is_founder, is_alone, first_users, ..file }))
}

/// Validates the settings of one role. Warnings are dropped, because the node logs them itself.
fn checked<C>(
    settings: &ContainerSettings,
    sources: &ContainerSources,
    kind: NodeKind,
    read: ConfigRead<C>,
) -> Result<(C, RoleFile), Vec<ClientError>> {
    let located = |errors| problems(settings, errors);
    let properties = resolved(settings, sources)?;
    let (config, _) = read(&properties).map_err(located)?;
    let shown = properties.public_changes();
    Ok((
        config,
        RoleFile {
            text: settings.text(),
            shown,
            dirs: Vec::new(),
            is_founder: false,
            is_alone: false,
            first_users: Vec::new(),
            omissions: Omissions::read(kind, &properties),
        },
    ))
}

/// Returns the settings with their references to config providers resolved.
pub fn resolved(settings: &ContainerSettings, sources: &ContainerSources) -> Result<Properties, Vec<ClientError>> {
    let properties = Properties::parse(&settings.text(), "container").map_err(ConfigErrors::from);
    let properties = properties.and_then(|properties| sources.with_providers(|files| properties.resolve(files)));
    properties.map_err(|errors| problems(settings, errors))
}

fn problems(settings: &ContainerSettings, errors: ConfigErrors) -> Vec<ClientError> {
    let errors = errors.0.into_iter().map(|mut error| {
        error.position = None;
        if odradek_common::config::JVM_VARIABLES.contains(&error.name.as_str()) {
            return ClientError::failed(error.to_string());
        }
        let place = settings.find(&error.name).map_or_else(|| variable_name(&error.name), ToString::to_string);
        ClientError::failed(format!("{place}: {error}"))
    });
    errors.collect()
}

fn broker_part(settings: &ContainerSettings) -> ContainerSettings {
    let mut broker = with_listeners(settings, false);
    broker.set(ROLES, "broker");
    broker.remove(METADATA_DIR);
    // A broker that gave up would end the process, and with it a voter that the other nodes need for their majority.
    broker.set_if_unset("initial.broker.registration.timeout.ms", &i32::MAX.to_string());
    // A broker rejects a voter list that contains its own ID. It needs only the addresses, so pass them as bootstrap
    // servers.
    let addresses = items(settings.get(VOTERS)).filter_map(|voter| Some(voter.split_once('@')?.1));
    let mut servers: Vec<&str> = items(settings.get(BOOTSTRAP_SERVERS)).collect();
    for address in addresses {
        if !servers.contains(&address) {
            servers.push(address);
        }
    }
    broker.set(BOOTSTRAP_SERVERS, &servers.join(","));
    broker.remove(VOTERS);
    broker
}

fn controller_part(settings: &ContainerSettings, log_dirs: &[PathBuf]) -> ContainerSettings {
    let mut controller = with_listeners(settings, true);
    controller.set(ROLES, "controller");
    // A process has only one metrics listener, which the broker serves.
    controller.remove(METRICS_LISTENER);
    controller.remove(REGISTRY_LISTENER);
    // The first active controller would store it for the whole cluster. The broker registers it, so that `status` can
    // report files that differ.
    controller.remove("min.insync.replicas");
    let dir = settings.get(METADATA_DIR).map(PathBuf::from).or_else(|| log_dirs.first().cloned());
    if let Some(shared) = dir.filter(|dir| log_dirs.contains(dir)) {
        controller.set(METADATA_DIR, &shared.join(CONTROLLER_SUBDIR).display().to_string());
    }
    controller
}

/// Returns the settings with only the controller's listeners if `of_controller` is true, and with only the broker's
/// otherwise.
fn with_listeners(settings: &ContainerSettings, of_controller: bool) -> ContainerSettings {
    let mut part = settings.clone();
    for name in [LISTENERS, ADVERTISED] {
        let own = items(settings.get(name)).filter(|item| settings.is_of_controllers(item) == of_controller);
        match own.collect::<Vec<_>>().join(",").as_str() {
            "" => part.remove(name),
            listeners => part.set(name, listeners),
        }
    }
    part
}
