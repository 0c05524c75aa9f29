//! `odradek storage` formats the directories of nodes on this machine, without contacting a cluster.

pub(super) mod first_quorum;
mod first_users;

use std::path::{Path, PathBuf};

use odradek_client::error::ClientError;
use odradek_client::text::input::read_text;
use odradek_common::Uuid;
use odradek_common::config::{
    BrokerConfig, ConfigErrors, ConfigWarning, ControllerConfig, Omissions, Properties, joint_warnings,
    refusal_of_first_users,
};
use odradek_common::fs::Fs;
use odradek_common::meta_properties::{self, MetaProperties};
use odradek_common::security::NodeKind;
use odradek_node::program::config_sources;
use odradek_terminal::output;
use serde::Serialize;

use self::first_quorum::FirstQuorum;
use super::Context;
use crate::args::{StorageCommand, StorageFormatArgs};

/// The size limit for a `.properties` file, far above any real one.
const CONFIG_BYTES_MAX: u64 = 4 << 20;

pub fn execute(context: &Context, command: StorageCommand) -> Result<(), ClientError> {
    match command {
        StorageCommand::RandomUuid => {
            let id = ClusterIdReport { cluster_id: context.world.random_uuid().to_string() };
            output::print(context.output, &id, |id| id.cluster_id.clone())
        }
        StorageCommand::Format(command) => format(context, &command),
    }
}

#[derive(Serialize)]
struct ClusterIdReport {
    cluster_id: String,
}

#[derive(Serialize)]
struct FormatReport {
    cluster_id: String,
    directories: Vec<FormattedDirectory>,
}

#[derive(Serialize)]
struct FormattedDirectory {
    node_id: i32,
    directory: String,
    /// False if the directory was already formatted.
    formatted: bool,
    /// The names of the users from `--add-scram`, if they were written into this directory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    users: Vec<String>,
}

/// The directories that are to be formatted for one node.
struct NodeLocation {
    node_id: i32,
    dirs: Vec<PathBuf>,
    /// The config if the node is a controller, or `None` for a broker.
    controller: Option<ControllerConfig>,
}

fn format(context: &Context, command: &StorageFormatArgs) -> Result<(), ClientError> {
    let cluster_id: Uuid =
        command.cluster_id.parse().map_err(|error| ClientError::usage(format!("--cluster-id: {error}")))?;
    if cluster_id.is_zero() || cluster_id == Uuid::ONE {
        return Err(ClientError::usage(format!("--cluster-id: {cluster_id} is reserved")));
    }

    // All config files are read and validated before anything is written.
    let fs = &*context.world.fs;
    let mut nodes = Vec::new();
    for file in &command.config {
        nodes.extend(directories(fs, file, command)?);
    }
    let mut formatted =
        FormatReport { cluster_id: spelling(fs, &command.cluster_id, cluster_id, &nodes), directories: Vec::new() };
    let first_users = first_users::read(fs, command, &formatted.cluster_id)?;
    let mut controllers = nodes.iter().filter_map(|node| node.controller.as_ref());
    if first_users.is_some() && controllers.any(|config| config.security.is_open_controller()) {
        return Err(ClientError::failed(refusal_of_first_users().to_string()));
    }
    let quorum = |node: &NodeLocation| {
        node.controller.as_ref().map(|config| FirstQuorum::of(&context.world, &command.quorum, config))
    };
    let quorums: Vec<_> = nodes.iter().map(|node| quorum(node).transpose()).collect::<Result<_, _>>()?;

    for (NodeLocation { node_id, dirs, controller }, quorum) in nodes.into_iter().zip(quorums) {
        let mut users = Vec::new();
        // The users are written before `meta.properties`, because a formatted directory without them would start a
        // cluster in which no client can authenticate.
        if let (Some(first_users), true, [dir]) = (&first_users, controller.is_some(), &dirs[..]) {
            match MetaProperties::read(fs, dir).map_err(|error| ClientError::failed(error.to_string()))? {
                None => {
                    first_users::write(fs, dir, first_users, context.world.timestamp().0)?;
                    users.extend(first_users.scram_users().map(ToString::to_string));
                }
                Some(_) => eprintln!("odradek: {} is already formatted, so no user is added to it", dir.display()),
            }
        }

        let mut rng = context.world.rng();
        let written = match (quorum.flatten(), &dirs[..]) {
            (Some(quorum), [dir]) if quorum.format(fs, dir, &formatted.cluster_id, node_id)? => dirs.clone(),
            _ => meta_properties::format_all(
                fs,
                &dirs,
                &formatted.cluster_id,
                node_id,
                command.ignore_formatted,
                &mut rng,
            )
            .map_err(|error| ClientError::failed(error.to_string()))?,
        };

        formatted.directories.extend(dirs.iter().map(|dir| FormattedDirectory {
            node_id,
            directory: dir.display().to_string(),
            formatted: written.contains(dir),
            users: users.clone(),
        }));
    }

    output::print(context.output, &formatted, |formatted| {
        let line = |dir: &FormattedDirectory| {
            if dir.formatted {
                let users =
                    if dir.users.is_empty() { String::new() } else { format!(", with the users {:?}", dir.users) };
                format!(
                    "{} is formatted for node {} of cluster {}{users}\n",
                    dir.directory, dir.node_id, formatted.cluster_id
                )
            } else {
                format!("{} was already formatted\n", dir.directory)
            }
        };
        formatted.directories.iter().map(line).collect::<String>()
    })
}

/// Returns the text of the cluster ID to store, since nodes compare IDs as text and several Base64 strings decode to
/// the same ID.
///
/// Like Kafka, this keeps the spelling that was given. Releases up to 0.2.0 stored the canonical spelling, so that is
/// used if any directory already has it.
fn spelling(fs: &dyn Fs, given: &str, id: Uuid, nodes: &[NodeLocation]) -> String {
    let canonical = id.to_string();
    if given == canonical {
        return canonical;
    }
    let dirs = nodes.iter().flat_map(|node| &node.dirs);
    let found: Vec<String> = dirs.filter_map(|dir| Some(MetaProperties::read(fs, dir).ok()??.cluster_id)).collect();
    if found.contains(&canonical) {
        return canonical;
    }
    if found.is_empty() {
        output::note(&format!(
            "releases up to 0.2.0 stored the id {given} as {canonical}; a node of a cluster that they formatted needs that one"
        ));
    }
    given.to_owned()
}

/// Reads a node's `.properties` file, applies the `NAME=VALUE` overrides in `sets`, and resolves config provider
/// placeholders.
pub(super) fn read_properties(fs: &dyn Fs, file: &Path, sets: &[String]) -> Result<Properties, ClientError> {
    resolved_properties(fs, &read_text(fs, file, CONFIG_BYTES_MAX)?, &file.display().to_string(), sets)
}

/// Like [`read_properties`], but returns one config per role. The file of a combined node is split into a controller
/// and a broker, in that order, as `odradek container` splits it.
pub(super) fn read_roles(fs: &dyn Fs, file: &Path, sets: &[String]) -> Result<Vec<Properties>, ClientError> {
    let properties = read_properties(fs, file, sets)?;
    let roles = properties.get("process.roles").map(|entry| entry.value.as_str()).unwrap_or_default();
    if !["broker", "controller"].iter().all(|role| roles.split(',').any(|other| other.trim() == *role)) {
        return Ok(vec![properties]);
    }
    let texts = odradek_launch::container::combined_texts(file, sets)?;
    texts.iter().map(|text| resolved_properties(fs, text, &file.display().to_string(), &[])).collect()
}

pub(super) fn resolved_properties(
    fs: &dyn Fs,
    text: &str,
    source: &str,
    sets: &[String],
) -> Result<Properties, ClientError> {
    let properties = Properties::load(text, source, sets).map_err(|error| ClientError::failed(error.to_string()))?;
    properties.resolve(&config_sources(fs)).map_err(|errors| ClientError::failed(errors.to_string()))
}

/// Returns the directories to format for each role in `file`. The controller of a combined node comes first, so that an
/// interrupted format never leaves a formatted broker without its controller.
fn directories(fs: &dyn Fs, file: &Path, command: &StorageFormatArgs) -> Result<Vec<NodeLocation>, ClientError> {
    let mut roles = read_roles(fs, file, &command.set)?;
    if command.quorum.no_initial_controllers {
        // The controller's directory may be the replacement for a lost one, beside a broker that has data. A broker's
        // new directories are formatted when the combined node starts.
        roles.truncate(1);
    }
    let (mut nodes, warnings): (Vec<_>, Vec<_>) =
        roles.into_iter().map(|role| location(fs, role)).collect::<Result<_, _>>()?;
    for warning in warnings.into_iter().reduce(joint_warnings).unwrap_or_default() {
        eprintln!("odradek: {warning}");
    }

    // Beside a formatted broker, a missing controller directory may be a lost one, and a new one would start an empty
    // cluster. The node can tell the difference when it starts.
    let is_formatted =
        |node: &NodeLocation| node.dirs.iter().any(|dir| !matches!(MetaProperties::read(fs, dir), Ok(None)));
    if let [controller, broker] = &nodes[..]
        && is_formatted(broker)
        && !is_formatted(controller)
    {
        output::note(&format!(
            "{} is left unformatted, because the node's broker is already formatted",
            controller.dirs[0].display()
        ));
        nodes.remove(0);
    }
    Ok(nodes)
}

fn location(fs: &dyn Fs, properties: Properties) -> Result<(NodeLocation, Vec<ConfigWarning>), ClientError> {
    let properties = properties.without_need_of_secrets();
    let fail = |errors: ConfigErrors| ClientError::failed(errors.to_string());
    let (kind, node, warnings) = if is_controller(&properties) {
        let (config, warnings) = ControllerConfig::from_properties(&properties).map_err(fail)?;
        let dirs = vec![config.metadata_log_dir.clone()];
        (NodeKind::Controller, NodeLocation { node_id: config.node_id.0, dirs, controller: Some(config) }, warnings)
    } else {
        let (config, warnings) = BrokerConfig::from_properties(&properties).map_err(fail)?;
        (
            NodeKind::Broker,
            NodeLocation { node_id: config.node_id.0, dirs: config.log_dirs, controller: None },
            warnings,
        )
    };
    Omissions::read(kind, &properties).check_dirs(fs, &node.dirs).map_err(|error| fail(error.into()))?;
    Ok((node, warnings))
}

/// Returns true if `process.roles` is `controller`. A file without that config belongs to a controller if
/// `controller.quorum.voters` lists its node ID.
pub(super) fn is_controller(properties: &Properties) -> bool {
    let text = |name: &str| properties.get(name).map(|entry| entry.value.trim());
    match text("process.roles") {
        Some(roles) => roles == "controller",
        None => {
            let id = text("node.id").or_else(|| text("broker.id")).unwrap_or_default();
            let voters = text("controller.quorum.voters").unwrap_or_default();
            voters.split(',').any(|voter| voter.trim().split_once('@').is_some_and(|(voter, _)| voter == id))
        }
    }
}
