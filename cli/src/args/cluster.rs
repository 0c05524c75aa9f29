//! Arguments of `odradek cluster`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
pub use odradek_client::backup::BackupPart;
use odradek_client::text::units::seconds;
use odradek_common::Uuid;
pub use odradek_operations::cluster::declared::{OptionalPart, PrunedPart};
use serde::{Deserialize, Serialize};

use super::ArgError::{self, Expected};

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create and change topics, ACLs and quotas so that they match YAML files. Never deletes a topic.
    #[command(after_help = "\
Examples:
  odradek cluster apply topics.yaml --dry-run
  odradek cluster apply teams/ --prune acls,configs
  odradek cluster apply teams/ --check                  fails if the cluster has drifted from the files

A file:
  topics:
    - name: orders
      partitions: 6
      configs: { retention.ms: 7d }
  acls:
    - { principal: alice, roles: [producer], topics: [orders] }
  quotas:
    - { user: alice, producer_byte_rate: 10MiB/s }

Strimzi's KafkaTopic resources are read too. All files are checked before the first change, and the same command resumes an
interrupted run.")]
    Apply(ApplyArgs),
    /// Write the topics, ACLs and quotas as a file for `cluster apply`. The file contains no secrets.
    #[command(after_help = "\
Examples:
  odradek cluster export cluster.yaml
  odradek cluster export --without acls,quotas")]
    Export(ExportArgs),
    /// Back up topics, configs, users, ACLs, quotas and committed offsets to a file. The backup contains no records.
    #[command(after_help = "\
Examples:
  odradek cluster backup shop.backup
  odradek cluster backup shop.backup --without secrets,offsets        for version control
  odradek cluster backup - | gzip >shop.backup.gz")]
    Backup(BackupArgs),
    /// Restore a backup into an empty cluster. The topics keep their ids. Only a backup from the object store has records.
    #[command(after_help = "\
Examples:
  odradek cluster restore shop.backup --dry-run
  odradek cluster restore shop.backup
  odradek cluster restore shop.backup --reduce-replicas --without users,acls      into a small cluster for tests
  odradek cluster restore --from-bucket s3://logs/shop --config broker.properties --dry-run

The same command resumes an interrupted restore. Start the clients after it has finished.")]
    Restore(RestoreArgs),
    /// Compare a backup with the cluster. Fails if they differ.
    #[command(
        alias = "compare",
        after_help = "\
Examples:
  odradek cluster diff shop.backup --without offsets
  odradek cluster diff shop.backup --output json"
    )]
    Diff(BackupSource),
    /// Run a rolling restart, one node at a time, for example for an upgrade.
    #[command(
        alias = "restart",
        after_help = "\
The command runs through `sh -c`, once for each node, and must return. It finds its node in ODRADEK_NODE_ID, ODRADEK_NODE_ROLE
(controller, broker, or combined for a node with both roles), ODRADEK_NODE_HOST and ODRADEK_NODE_PORT. Put it in single quotes, so
that your own shell leaves these variables alone.

The follower controllers restart first, then the active controller, then the brokers. A node is stopped only when the cluster stays
available without it. After a failure or Ctrl-C, the same command line resumes the rolling restart.

Examples:
  odradek cluster roll --dry-run
  odradek cluster roll --command 'ssh \"$ODRADEK_NODE_HOST\" sudo systemctl restart odradek-$ODRADEK_NODE_ROLE'
  odradek cluster roll --role broker --skip 4 --command ./upgrade-node.sh"
    )]
    Roll(RollArgs),
}

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Files in YAML or JSON, or directories of them. `-` is standard input.
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Show the changes and have the cluster validate them, but change nothing.
    #[arg(long, alias = "validate-only")]
    pub dry_run: bool,
    /// Only compare, and exit with 1 if anything would change. This needs no permission to make the changes.
    #[arg(long, alias = "exit-code")]
    pub check: bool,
    /// Also remove what the files do not declare.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    pub prune: Vec<PrunedPart>,
    /// Also make the risky changes, such as those that delete records, stop writes, or take or open access.
    #[arg(long, short)]
    pub yes: bool,
    /// Ignore these parts of the files.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    pub without: Vec<OptionalPart>,
    /// Reduce a new topic's replication factor if the cluster has too few brokers.
    #[arg(long)]
    pub reduce_replicas: bool,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The file to write. Default: standard output.
    pub file: Option<PathBuf>,
    /// Leave these parts out.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    pub without: Vec<OptionalPart>,
    /// Overwrite the file if it exists.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The file to write, with mode 0600. `-` is standard output.
    pub file: PathBuf,
    /// Leave these parts out.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    pub without: Vec<BackupPart>,
    /// Accept metadata from any controller, even if it is stale. Use this when the quorum has no majority.
    #[arg(long)]
    pub allow_stale: bool,
    /// Overwrite the file even if it is not an earlier backup of this cluster.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct BackupSource {
    /// The backup. `-` is standard input.
    pub file: PathBuf,
    /// Leave these parts out.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    pub without: Vec<BackupPart>,
    /// Ignore a checksum mismatch, for a file that you have edited.
    #[arg(long)]
    pub edited: bool,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup. `-` is standard input.
    #[arg(required_unless_present = "from_bucket")]
    pub file: Option<PathBuf>,
    /// Restore the newest backup in this object store, with the records of tiered and compacted topics. The brokers need the same URL
    /// in odradek.remote.url.
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "edited", "zero_offsets"])]
    pub from_bucket: Option<String>,
    /// A broker's config file, for the endpoint and the credentials of the store.
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub config: Option<PathBuf>,
    /// A config of the store, such as odradek.remote.region. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "file")]
    pub set: Vec<String>,
    /// The cluster to restore, if the store has several.
    #[arg(long, value_name = "ID", conflicts_with = "file", value_parser = incarnation)]
    pub incarnation: Option<Uuid>,
    /// Leave these parts out.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    pub without: Vec<BackupPart>,
    /// Ignore a checksum mismatch, for a file that you have edited.
    #[arg(long)]
    pub edited: bool,
    /// Check the restore, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Commit 0 in place of each offset, also where the log has records.
    #[arg(long)]
    pub zero_offsets: bool,
    /// Also restore offsets beyond the end of their log, instead of lowering them. The groups skip the records below them.
    #[arg(long, conflicts_with_all = ["from_bucket", "zero_offsets"])]
    pub keep_offsets: bool,
    /// Rewind these groups to safe offsets, so that jobs reprocess input whose output was lost. Names, or patterns with * and ?.
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',', conflicts_with = "file")]
    pub rewind: Vec<String>,
    /// Reduce a topic's replication factor if the cluster has too few brokers.
    #[arg(long)]
    pub reduce_replicas: bool,
    /// Add the missing items to a cluster that is not empty. Its own items stay as they are.
    #[arg(long)]
    pub merge: bool,
    /// Restore the ACLs even if this command's own user loses ALTER on the cluster.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct RollArgs {
    /// The shell command that restarts one node.
    #[arg(long, value_name = "COMMAND", required_unless_present = "dry_run", value_parser = command)]
    pub command: Option<String>,
    /// Only the nodes with this role.
    #[arg(long, value_enum)]
    pub role: Option<RollRole>,
    /// Only these nodes.
    #[arg(long, alias = "nodes", value_name = "ID,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    pub node: Vec<i32>,
    /// Leave these nodes out.
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    pub skip: Vec<i32>,
    /// Show the restart order and the preflight checks without restarting anything. Fails if the checks fail.
    #[arg(long)]
    pub dry_run: bool,
    /// Add replicas to partitions that would be unavailable with one replica down. The new replicas are permanent.
    #[arg(long)]
    pub add_replicas: bool,
    /// Accept that partitions with too few replicas, or a quorum of two controllers, are unavailable during a restart.
    #[arg(long)]
    pub allow_unavailable: bool,
    /// Confirm that the config files now have the lines that this version needs. The roll sees only the configs with
    /// which the nodes are running. Default: true if $ODRADEK_CONFIGS_UPDATED is `true`.
    #[arg(long)]
    pub configs_updated: bool,
    /// The pause between two nodes, so that clients can reconnect and caches can warm up.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub pause: Option<Duration>,
    /// How long to wait for a node to stop after the command has returned.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = seconds)]
    pub stop_timeout: Duration,
    /// How long to wait for the command, for a node to catch up, and for the cluster to be ready for the next step.
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = seconds)]
    pub step_timeout: Duration,
    /// Resume the unfinished rolling restart even if it used a different command or is more than a day old.
    #[arg(long, conflicts_with = "start_over")]
    pub resume: bool,
    /// Discard the progress of the unfinished rolling restart, and restart all nodes again.
    #[arg(long)]
    pub start_over: bool,
    /// The directory that stores the progress of rolling restarts. Default: $XDG_STATE_HOME/odradek, or ~/.local/state/odradek.
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
}

/// The work of a node's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RollRole {
    #[value(alias = "controllers")]
    Controller,
    #[value(alias = "brokers")]
    Broker,
    /// A controller and a broker that share a node id.
    #[value(skip)]
    Combined,
}

impl RollRole {
    pub fn name(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Broker => "broker",
            Self::Combined => "combined",
        }
    }

    pub fn has(self, role: Self) -> bool {
        self == role || self == Self::Combined
    }
}

fn command(text: &str) -> Result<String, ArgError> {
    if text.trim().is_empty() { Err(Expected("the shell command that restarts one node")) } else { Ok(text.to_owned()) }
}

fn incarnation(text: &str) -> Result<Uuid, ArgError> {
    odradek_remote::uuid(&text.trim().to_ascii_lowercase())
        .ok_or(Expected("32 hexadecimal digits, as a name below owners/ in the store"))
}
