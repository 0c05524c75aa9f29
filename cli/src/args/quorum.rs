//! Arguments of `odradek quorum`, and the flags of `odradek storage format` that define the initial quorum.

use std::path::PathBuf;

use clap::{Args, value_parser};
use odradek_common::config::HostPort;

#[derive(Debug, Args)]
#[command(after_help = "\
Example, with controller.quorum.bootstrap.servers in the new controller's file:
  odradek storage format --cluster-id $id --config controller.properties --no-initial-controllers
  odradek-controller --config controller.properties &
  odradek quorum add 104")]
pub struct QuorumAddArgs {
    /// The controller's node.id.
    #[arg(value_parser = value_parser!(i32).range(0..))]
    pub id: i32,
    /// Check the request without changing the quorum.
    #[arg(long, visible_alias = "validate-only")]
    pub dry_run: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  odradek quorum remove 101

An active controller transfers its leadership first. A removed controller follows the metadata as an observer until you stop it.")]
pub struct QuorumRemoveArgs {
    /// The controller's node.id.
    #[arg(value_parser = value_parser!(i32).range(0..))]
    pub id: i32,
    /// Check the request without changing the quorum.
    #[arg(long, visible_alias = "validate-only")]
    pub dry_run: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  odradek quorum move 102 --to controller-b.example.com:9093

A controller announces the address in its own file, so most moves need no command. Use this one if the others reach the
controller under another address, or before you move the only controller, so that the brokers find it afterwards.")]
pub struct QuorumMoveArgs {
    /// The controller's node.id.
    #[arg(value_parser = value_parser!(i32).range(0..))]
    pub id: i32,
    /// The new address.
    #[arg(long, value_name = "HOST:PORT")]
    pub to: HostPort,
    /// Check the request without changing the quorum.
    #[arg(long, visible_alias = "validate-only")]
    pub dry_run: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  odradek quorum recover --config controller.properties                    shows what may be missing
  odradek quorum recover --config controller.properties --execute          replaces the quorum
  odradek quorum recover --config controller.properties -b broker-1:9092   after the loss of all controllers' disks

Run it on the controller with the newest log, while that controller is stopped. Its directory may also be empty, or restored from
a backup. Leave the brokers running: their metadata fills in the changes that this controller lacks. On a combined node,
the command reads the metadata of the node's own broker from its log directories.")]
pub struct QuorumRecoverArgs {
    /// The .properties file of the surviving controller.
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// A config that overrides the file.
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
    /// The .properties file of a stopped broker whose log directories are on this machine. Its metadata is used, and topics found
    /// only in these directories are recovered. Can be repeated; give all brokers.
    #[arg(long, value_name = "FILE")]
    pub broker_config: Vec<PathBuf>,
    /// A copy of metadata.image from the log directory of a stopped broker on another machine. Can be repeated.
    #[arg(long, value_name = "FILE")]
    pub broker_metadata: Vec<PathBuf>,
    /// Replace the quorum. This cannot be undone.
    #[arg(long)]
    pub execute: bool,
    /// Only show the recovery. This is the default.
    #[arg(long, conflicts_with = "execute")]
    pub dry_run: bool,
}

/// A controller without `controller.quorum.voters` needs one of these.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct InitialQuorumFlags {
    /// This controller forms a new quorum alone. Further controllers join it.
    #[arg(long, short = 's')]
    pub standalone: bool,
    /// These controllers form a new quorum together, each as ID@HOST:PORT:DIRECTORY_ID. Give all of them the same list.
    #[arg(long, short = 'I', value_name = "LIST")]
    pub initial_controllers: Option<String>,
    /// This controller joins an existing quorum. Use it for every later controller, and for every replaced disk.
    #[arg(long, short = 'N')]
    pub no_initial_controllers: bool,
}
