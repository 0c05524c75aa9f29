//! `odradek container`: the image's entry point, which accepts the environment variables of Apache Kafka's image.
//!
//! `variables` maps the environment to configs, `settings` layers them over the mounted file and the defaults, and
//! `roles` divides the result between a controller and a broker. `bitnami` and `zookeeper` translate the variables of
//! other images. `mounts` finds the volume, `persistence` checks that it is used, and `volume` formats new storage.
//! This process then execs
//! `odradek container node`, so that the node starts with its own environment and receives the container's signals
//! directly. `companion` runs alongside the node, and does what other images do in the background.
//! `kafka_tools` stands in for Kafka's command-line tools.
//!
//! The configs are passed to the node in an in-memory file. The root file system can therefore be read-only, and the
//! node's command line has no secret.

mod args;
mod bitnami;
mod companion;
mod health;
mod kafka_format;
pub mod kafka_tools;
mod levels;
mod mounts;
mod persistence;
mod roles;
mod settings;
#[cfg(test)]
mod tests;
mod topics;
mod variables;
mod volume;
mod zookeeper;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use odradek_client::error::ClientError;
use odradek_common::config::{ConfigSources, is_secret_config, property_line};
use odradek_common::fs::{RealFs, pipes};
use odradek_node::program::{early_signals, service};
use odradek_node::{World, log, program};
use odradek_terminal::{Context, output};
use rustix::fs::{MemfdFlags, memfd_create};
use serde::Serialize;
use tracing::Level;

pub use self::args::ContainerArgs;
use self::args::{ContainerCommand, SECRETS_DIR};
pub use self::kafka_format::scram_credential;
use self::roles::ContainerNode;
use self::settings::{ContainerSettings, SettingOrigin};
use crate::combined::{REGISTRY_LISTENER, REGISTRY_PORT};
use crate::{CommandFuture, combined, failed};

/// The sources of a node's configs. Each overrides the one before: defaults, the file, the variables, `overrides`.
pub(crate) struct ContainerSources {
    /// The config file. If `None`, the image's mounted file is used, provided that it exists.
    pub config: Option<PathBuf>,
    pub secrets: PathBuf,
    pub variables: BTreeMap<String, String>,
    /// Config names with their literal values, in which no escape sequences are interpreted.
    pub overrides: Vec<(String, String)>,
    /// True in Odradek's image, and false if the command runs directly on a machine.
    pub is_image: bool,
}

impl ContainerSources {
    /// Returns the sources for this process: its environment variables, and the image's default paths.
    pub fn of_process() -> Self {
        let variables = std::env::vars_os();
        let variables = variables.map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into()));
        Self {
            config: None,
            secrets: SECRETS_DIR.into(),
            variables: variables.collect(),
            overrides: Vec::new(),
            is_image: Path::new(volume::REQUESTED_ID_FILE).is_symlink(),
        }
    }

    /// Returns the trimmed value of an environment variable. An empty variable counts as unset, as in Kafka's scripts.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    /// Calls `read` with the files and variables from which config providers read.
    fn with_providers<T>(&self, read: impl FnOnce(&ConfigSources<'_>) -> T) -> T {
        read(&ConfigSources { fs: &RealFs, variable: &|name| self.variables.get(name).cloned() })
    }
}

pub fn execute(context: &Context, args: ContainerArgs) -> CommandFuture<'_> {
    let mut sources = ContainerSources { config: args.config, secrets: args.secrets, ..ContainerSources::of_process() };
    let variable = variables::variable_name(REGISTRY_LISTENER);
    if args.registry && sources.variable(&variable).is_none() {
        sources.variables.insert(variable, format!(":{REGISTRY_PORT}"));
    }
    Box::pin(async move {
        match args.command {
            None => {
                early_signals::hold();
                start(&sources)
            }
            Some(ContainerCommand::Config) => show(context, &sources),
            Some(ContainerCommand::Health { live }) => health::check(context, &sources, live).await,
            Some(ContainerCommand::Node { controller, broker, pipe }) => {
                for [path, copy] in pipe.as_chunks().0 {
                    pipes::take_over(path, copy).map_err(|error| ClientError::of_path(path, error))?;
                }
                run_node(&context.world, &sources, controller.as_deref(), broker.as_deref()).await
            }
        }
    })
}

/// Splits a combined node's config file as `odradek container` does, and returns the texts for the controller and for
/// the broker. Settings from the file keep their line numbers. `sets` are `NAME=VALUE` pairs that override the file.
pub fn combined_texts(file: &Path, sets: &[String]) -> Result<[String; 2], ClientError> {
    let overrides = sets.iter().filter_map(|set| set.split_once('='));
    let sources = ContainerSources {
        config: Some(file.to_owned()),
        variables: BTreeMap::new(),
        overrides: overrides.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect(),
        ..ContainerSources::of_process()
    };
    Ok(roles::combined_texts(&ContainerSettings::read(&sources)?))
}

enum StartError {
    /// The config or the volume is wrong, so a restart will not help.
    Refused(ClientError),
    Failed(ClientError),
}

/// Formats any unformatted storage, and replaces this process with the node. Returns only on failure.
pub(crate) fn start(sources: &ContainerSources) -> Result<(), ClientError> {
    match try_start(sources) {
        Ok(()) => Ok(()),
        Err(StartError::Refused(error)) if service::is_managed() => {
            output::note(&error.message);
            std::process::exit(program::EXIT_CONFIG.into())
        }
        Err(StartError::Refused(error) | StartError::Failed(error)) => Err(error),
    }
}

fn try_start(sources: &ContainerSources) -> Result<(), StartError> {
    let settings = ContainerSettings::read(sources).map_err(StartError::Refused)?;
    let (levels, level_warnings) = levels::directives(sources);
    if let Some(Ok(format)) = settings.get("odradek.logging.format").map(str::parse) {
        log::set_format(format);
    }

    // Log the warnings first, because a mistyped variable name may explain a later error.
    for warning in settings.warnings.iter().chain(&level_warnings).chain(&topics::read(sources).1) {
        log(&log::line(Level::WARN, "container.variable_ignored", warning));
    }

    let node = ContainerNode::of(&settings, sources).map_err(refusal).map_err(StartError::Refused)?;
    node.check_omissions(&settings).map_err(refusal).map_err(StartError::Refused)?;
    let (cluster_id, warning) = volume::cluster_id(sources, &settings, &node).map_err(StartError::Refused)?;
    if let Some(warning) = warning {
        log(&log::line(Level::WARN, "container.variable_ignored", &warning));
    }

    let storage = volume::check(&RealFs, &node, &cluster_id)?;
    if sources.is_image && storage.is_new() && sources.variable(persistence::TEMPORARY_VARIABLE) != Some("true") {
        persistence::check(&settings, &volume::dirs_of(&node)).map_err(StartError::Refused)?;
    }
    for dir in volume::format(&World::real(), &node, &cluster_id, &storage).map_err(StartError::Failed)? {
        let message = format!("formatted {} for node {} of cluster {cluster_id}", dir.display(), node.node_id);
        log(&log::line(Level::INFO, "container.formatted", &message));
    }
    exec(&node, &settings, levels).map_err(StartError::Failed)
}

fn log(line: &str) {
    // A closed standard error must not prevent the start.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Prints all problems except the last, which is returned as the command's error.
fn refusal(problems: Vec<ClientError>) -> ClientError {
    output::fail_with_all(problems).err().unwrap_or_else(output::reported)
}

fn exec(node: &ContainerNode, settings: &ContainerSettings, levels: Option<String>) -> Result<(), ClientError> {
    let own =
        std::env::current_exe().map_err(|error| ClientError::failed(format!("/proc must be mounted: {error}")))?;
    let mut command = Command::new(own);
    command.args(["container", "node"]);

    let mut files = Vec::new();
    for (flag, part) in [("--controller", &node.controller), ("--broker", &node.broker)] {
        let Some(part) = part else { continue };
        let file = file_in_memory(&part.text)
            .map_err(|error| ClientError::failed(format!("cannot create the node's config file in memory: {error}")))?;
        command.arg(flag).arg(format!("/proc/self/fd/{}", file.as_raw_fd()));
        files.push(file);
    }

    // The node reads its JAAS file and the files of config providers again. A pipe can be read only once, so pass on a
    // copy of each.
    for (path, copy) in pipes::hand_over()? {
        command.arg("--pipe").arg(path).arg(format!("/proc/self/fd/{}", copy.as_raw_fd()));
        files.push(copy);
    }

    command.envs(levels.map(|levels| ("RUST_LOG", levels)));
    // Remove secrets from the environment, which `ps e` shows, unless a config provider may still need a variable.
    if settings.get("config.providers").is_none() {
        for setting in settings.entries.iter().filter(|setting| is_secret_config(&setting.name)) {
            if let SettingOrigin::Variable(variable) = &setting.origin {
                command.env_remove(variable);
            }
        }
        for variable in bitnami::password_variables() {
            command.env_remove(variable);
        }
    }

    let error = command.exec();
    Err(ClientError::failed(format!("{} cannot be started: {error}", command.get_program().display())))
}

/// Creates an in-memory file that contains `text`. Its descriptor stays open across `exec`.
fn file_in_memory(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("server.properties", MemfdFlags::empty())?);
    file.write_all(text.as_bytes())?;
    Ok(file)
}

/// Runs a node in this process as `odradek-controller` or `odradek-broker` would, so that the image needs neither
/// binary.
async fn run_node(
    world: &World,
    sources: &ContainerSources,
    controller: Option<&Path>,
    broker: Option<&Path>,
) -> Result<(), ClientError> {
    let read = |file: Option<&Path>| file.map(|file| program::load_properties(&RealFs, file, &[])).transpose();
    let controller = read(controller).map_err(failed)?;
    let broker = read(broker).map_err(failed)?;
    companion::publish_address(controller.as_ref(), broker.as_ref());

    let of_companion = broker.clone();
    let run = move || match (controller, broker) {
        (Some(controller), Some(broker)) => Ok(combined::run(&controller, &broker)),
        (Some(file), None) => {
            Ok(program::run(odradek_controller::load(&file).map_err(Into::into), odradek_controller::serve))
        }
        (None, Some(file)) => Ok(program::run(odradek_broker::load(&file).map_err(Into::into), odradek_broker::serve)),
        (None, None) => Err(ClientError::usage("give --controller, --broker or both")),
    };

    // The node needs its own thread, because it starts a Tokio runtime, which is not allowed inside the CLI's runtime.
    let (sender, mut ended) = tokio::sync::oneshot::channel::<Result<ExitCode, ClientError>>();
    std::thread::spawn(move || drop(sender.send(run())));

    let accompanied = async {
        if let Some(broker) = &of_companion {
            companion::run(world, sources, broker).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = &mut ended => result,
        () = accompanied => ended.await,
    };

    let code = result.unwrap_or(Ok(ExitCode::FAILURE))?;
    if code == ExitCode::from(program::EXIT_CONFIG) {
        // Exit directly, because no kind of `ClientError` maps to this exit status.
        std::process::exit(program::EXIT_CONFIG.into());
    }
    if code == ExitCode::SUCCESS { Ok(()) } else { Err(output::reported()) }
}

#[derive(Serialize)]
struct ContainerReport {
    cluster_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    controller: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<BTreeMap<String, String>>,
}

fn show(context: &Context, sources: &ContainerSources) -> Result<(), ClientError> {
    let settings = ContainerSettings::read(sources)?;
    for warning in settings.warnings.iter().chain(&levels::directives(sources).1).chain(&topics::read(sources).1) {
        output::note(warning);
    }

    let node = ContainerNode::of(&settings, sources).map_err(refusal)?;
    let (cluster_id, warning) = volume::cluster_id(sources, &settings, &node)?;
    warning.iter().for_each(|warning| output::note(warning));
    let report = ContainerReport {
        cluster_id,
        controller: node.controller.map(|part| part.shown),
        broker: node.broker.map(|part| part.shown),
    };

    output::print(context.output, &report, |report| {
        let mut text = String::new();
        for (role, configs) in [("controller", &report.controller), ("broker", &report.broker)] {
            let Some(configs) = configs else { continue };
            text += &format!("# {role} {} of cluster {}\n", node.node_id, report.cluster_id);
            text.extend(configs.iter().map(|(name, value)| property_line(name, value)));
        }
        text
    })
}
