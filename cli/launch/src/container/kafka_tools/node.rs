//! `kafka-storage` and `kafka-server-start`, which prepare and start the node of this container.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use odradek_client::error::ClientError;
use odradek_terminal::output;

use super::{assignment, read_properties, refuse};
use crate::container::ContainerSources;
use crate::container::variables::variable_name;
use crate::container::volume::{OTHER_ID_VARIABLES, REQUESTED_ID_FILE};

#[derive(clap::Subcommand)]
pub enum StorageCommand {
    RandomUuid,
    Format {
        #[arg(long, short = 't', allow_hyphen_values = true)]
        cluster_id: String,
        #[arg(long, short)]
        config: Option<PathBuf>,
        #[arg(long, short = 'g')]
        ignore_formatted: bool,
        #[arg(long, short)]
        standalone: bool,
    },
}

#[derive(clap::Args)]
pub struct ServerStartArgs {
    file: PathBuf,
    #[arg(long = "override", value_parser = assignment)]
    overrides: Vec<(String, String)>,
}

pub fn storage(command: StorageCommand) -> Result<Option<Vec<String>>, ClientError> {
    let StorageCommand::Format { cluster_id: id, config, ignore_formatted, standalone } = command else {
        return Ok(Some(vec!["storage".into(), "random-uuid".into()]));
    };
    let sources = ContainerSources::of_process();
    let of_variable = ["CLUSTER_ID"].iter().chain(&OTHER_ID_VARIABLES).find_map(|name| sources.variable(name));
    if let Some(other) = of_variable.filter(|other| *other != id) {
        refuse(&format!("the id differs from {other} in CLUSTER_ID or its synonyms, which the node uses"));
    }

    // A node cannot format its own storage as the founder of a dynamic quorum, because any other controller has the
    // same configs.
    if standalone
        && let Some(file) = config
        && read_properties(&file)?.get("controller.quorum.bootstrap.servers").is_some()
    {
        let mut format = Command::new(std::env::current_exe()?);
        format.args(["storage", "format", "--standalone", &format!("--cluster-id={id}"), "--config"]).arg(file);
        return Err(format.args(ignore_formatted.then_some("--ignore-formatted")).stdout(io::stderr()).exec().into());
    }
    std::fs::write(REQUESTED_ID_FILE, &id).map_err(|error| ClientError::of_path(REQUESTED_ID_FILE.as_ref(), error))?;
    output::note(&format!(
        "a node that starts in this container formats new storage with the id {id}; one in another needs CLUSTER_ID"
    ));
    Ok(None)
}

/// Becomes `odradek container`, with the overrides as variables, and returns only if that fails.
pub fn start(args: &ServerStartArgs) -> io::Result<io::Error> {
    let variables = args.overrides.iter().map(|(name, value)| (variable_name(name), value.replace('\\', r"\\")));
    Ok(Command::new(std::env::current_exe()?).args(["container", "--config"]).arg(&args.file).envs(variables).exec())
}
