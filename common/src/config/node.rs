//! Parsing of the configs that brokers and controllers have in common.

use std::path::PathBuf;

use super::definition::items;
use super::listener::{self, AddressError, HostPort, SecurityProtocol, Voter};
use super::reader::{ConfigErrors, ConfigReader};

/// The address of a node's ports if its config has no listeners.
pub(super) const LOOPBACK: &str = "127.0.0.1";

pub(super) fn is_set(reader: &ConfigReader<'_>, name: &str) -> bool {
    reader.get(name).is_some_and(|entry| !entry.value.trim().is_empty())
}

/// Returns true if the config does not say where other machines reach this node, which then listens only on loopback.
pub(super) fn is_confined(reader: &ConfigReader<'_>) -> bool {
    reader.get("listeners").is_none() && !is_set(reader, "advertised.listeners")
}

/// Gives `address` the loopback host if it has none, and the node [`is_confined`].
pub(super) fn confined(reader: &ConfigReader<'_>, address: HostPort) -> HostPort {
    if address.host.is_empty() && is_confined(reader) {
        HostPort { host: LOOPBACK.to_owned(), ..address }
    } else {
        address
    }
}

/// Reads `odradek.metrics.listener`; an empty value means no listener.
pub(super) fn metrics_listener(reader: &mut ConfigReader<'_>) -> Option<HostPort> {
    let text = reader.text("odradek.metrics.listener").map(str::trim).filter(|text| !text.is_empty())?;
    match text.parse() {
        Ok(address) => Some(confined(reader, address)),
        Err(problem) => {
            reader.refuse("odradek.metrics.listener", problem);
            None
        }
    }
}

/// Fails unless `process.roles` is unset or equals `role`, the role of this binary.
pub(super) fn check_role(reader: &mut ConfigReader<'_>, role: &str, program: &str) -> Result<(), ConfigErrors> {
    let Some(text) = reader.text("process.roles") else { return Ok(()) };
    let roles: Vec<&str> = items(text).collect();
    let problem = match roles.as_slice() {
        [only] if *only == role => return Ok(()),
        ["broker", "controller"] | ["controller", "broker"] => "this binary runs only one role. To run a broker and a \
            controller from this file, use `odradek container --config FILE`. To run them as separate processes, split \
            the file in two: in the first process.roles=controller, a node.id of its own, `listeners` with the \
            controller's listener only, and start it with `odradek-controller --config FILE`; in the second \
            process.roles=broker, another node.id, another log.dirs, `listeners` without the controller's, and start \
            it with `odradek-broker --config FILE`. Both keep the same controller.quorum.voters. `deploy/cluster up` \
            shows such files."
            .to_owned(),
        ["broker"] => format!("this is {program}; start a broker's config file with `odradek-broker --config FILE`"),
        ["controller"] => {
            format!("this is {program}; start a controller's config file with `odradek-controller --config FILE`")
        }
        _ => format!("Invalid value {text} for configuration process.roles: it takes {role} here"),
    };
    reader.refuse("process.roles", problem);
    Err(ConfigErrors(std::mem::take(&mut reader.errors)))
}

pub(super) fn node_id(reader: &mut ConfigReader<'_>) -> i32 {
    let old: Option<i32> = reader.value("broker.id");
    match (reader.get("node.id").is_some(), old) {
        (false, Some(old)) => old,
        (true, Some(old)) => {
            let node_id: i32 = reader.value("node.id");
            if node_id != old {
                let problem = format!("is {old} and node.id is {node_id}: write only node.id");
                reader.refuse("broker.id", problem);
            }
            node_id
        }
        _ => reader.value("node.id"),
    }
}

pub(super) fn voters(reader: &mut ConfigReader<'_>) -> Vec<Voter> {
    let name = "controller.quorum.voters";
    let parsed: Result<Vec<Voter>, _> = items(reader.text(name).unwrap_or_default()).map(str::parse).collect();
    match parsed {
        Err(problem) => {
            reader.refuse(name, problem);
            Vec::new()
        }
        Ok(voters) => {
            for (at, voter) in voters.iter().enumerate() {
                if voters.iter().take(at).any(|other| other.id == voter.id || other.address == voter.address) {
                    reader
                        .refuse(name, format!("{}@{} shares its id or address with another", voter.id, voter.address));
                }
            }
            voters
        }
    }
}

pub(super) fn bootstrap_servers(reader: &mut ConfigReader<'_>) -> Vec<HostPort> {
    let name = "controller.quorum.bootstrap.servers";
    let parsed: Result<Vec<HostPort>, _> =
        items(reader.text(name).unwrap_or_default()).map(listener::controller_address).collect();
    parsed.unwrap_or_else(|problem| {
        reader.refuse(name, problem);
        Vec::new()
    })
}

const PROTOCOL_MAP: &str = "listener.security.protocol.map";

/// Returns a function that looks up a listener's protocol in `listener.security.protocol.map`. As in Kafka, a
/// controller listener that is not in the map defaults to PLAINTEXT, unless it is named after another protocol.
pub(super) fn protocols(
    reader: &mut ConfigReader<'_>,
) -> impl Fn(&str) -> Result<SecurityProtocol, AddressError> + use<> {
    let map = listener::protocol_map(reader.text(PROTOCOL_MAP).unwrap_or_default()).unwrap_or_else(|problem| {
        reader.refuse(PROTOCOL_MAP, problem);
        Vec::new()
    });
    let of_controllers = controller_listener_names(reader);
    move |listener: &str| match map.iter().find(|(name, _)| name == listener) {
        Some((_, protocol)) => Ok(*protocol),
        // A controller listener named after a protocol, such as SSL, must not fall back to plaintext.
        None if of_controllers.iter().any(|name| name == listener) => {
            Ok(listener.parse().unwrap_or(SecurityProtocol::Plaintext))
        }
        None => Err(AddressError::NoProtocol(listener.to_owned())),
    }
}

/// Returns the protocol that `listener.security.protocol.map` assigns to `listener`, if any.
pub(super) fn mapped_protocol(reader: &ConfigReader<'_>, listener: &str) -> Option<SecurityProtocol> {
    let map = listener::protocol_map(reader.text(PROTOCOL_MAP)?).ok()?;
    map.into_iter().find(|(name, _)| name == listener).map(|(_, protocol)| protocol)
}

pub(super) fn controller_listener_names(reader: &ConfigReader<'_>) -> Vec<String> {
    items(reader.text("controller.listener.names").unwrap_or("CONTROLLER")).map(str::to_ascii_uppercase).collect()
}

pub(super) fn log_dirs(reader: &mut ConfigReader<'_>) -> Vec<PathBuf> {
    let name = if reader.get("log.dirs").is_some() { "log.dirs" } else { "log.dir" };
    let mut dirs: Vec<PathBuf> = Vec::new();
    for dir in items(reader.text(name).unwrap_or_default()).map(PathBuf::from) {
        if dirs.contains(&dir) {
            reader.refuse(name, format!("{} appears twice", dir.display()));
        }
        dirs.push(dir);
    }
    if dirs.is_empty() {
        reader.refuse(name, "must not be empty");
    }
    dirs
}
