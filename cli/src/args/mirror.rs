//! Arguments of `odradek mirror`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use odradek_client::text::units;
use odradek_operations::cluster::partitions::throttle::ThrottleRate;

use super::ArgError::{self, Expected, Rule};
use super::partitions::throttle;

#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Start replicating topics from another cluster, with their offsets, groups, configs, ACLs and quotas.
    #[command(
        alias = "add",
        after_help = "\
Examples:
  odradek mirror create old --source kafka1:9092 --topics '*' --dry-run
  odradek mirror create old --source kafka1:9093 --source-config client.properties --topics 'orders,billing.*'

Run it against the cluster that receives the copy. Its brokers and controllers must reach all brokers of the source. Nothing is
written to the source. Clients can read mirrored topics, and can write them after `odradek mirror promote`."
    )]
    Create {
        #[command(flatten)]
        mirror: NewMirrorArgs,
        /// Only show what would be copied, what cannot be, and the ACLs that the source must grant.
        #[arg(long, alias = "validate-only")]
        dry_run: bool,
    },
    /// List the mirrors with their lag.
    #[command(visible_alias = "ls")]
    List,
    /// Show the lag and the problems of a mirror's topics. Fails if there is a problem.
    #[command(aliases = ["describe", "show"])]
    Status {
        #[command(flatten)]
        selection: MirrorSelection,
        /// Show each partition.
        #[arg(long)]
        partitions: bool,
    },
    /// Pause replication until `resume`. Retention continues to delete records at the source.
    Pause {
        #[arg(value_name = "MIRROR")]
        name: String,
    },
    /// Resume a paused mirror, and retry its stopped topics.
    #[command(after_help = "\
Examples:
  odradek mirror resume old
  odradek mirror resume old --truncate                   shows the records that only this cluster still has
  odradek mirror resume old --truncate --execute         discards them, and follows the source again")]
    Resume(MirrorResumeArgs),
    /// Limit the rate of a mirror, or remove the limit.
    Throttle {
        #[arg(value_name = "MIRROR")]
        name: String,
        /// The total bytes per second across all brokers, such as 50MiB/s, or off.
        #[arg(value_name = "RATE", value_parser = throttle)]
        rate: ThrottleRate,
    },
    /// Change the topics and groups that a mirror selects, or its connection settings for the source.
    #[command(after_help = "\
Examples:
  odradek mirror alter old --topics 'orders,billing.*,audit'
  odradek mirror alter old --source-config client.properties        after a new password or certificate

A list replaces the former one. A topic that is mirrored already stays so until it is promoted or deleted.")]
    Alter(MirrorAlterArgs),
    /// Compare the records on both sides. Fails unless they are equal.
    Verify {
        #[command(flatten)]
        selection: MirrorSelection,
        /// Only this many offsets at the end of each partition.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
        last: Option<u64>,
    },
    /// Cut over: make mirrored topics writable once the source is idle and all records are replicated.
    #[command(after_help = "\
Examples:
  odradek mirror promote old                             shows what it would wait for, and who still writes to the source
  odradek mirror promote old --topics 'billing.*' --execute

Stop the topics' producers and consumers at the source first. A promoted topic receives nothing from the source any more.")]
    Promote(MirrorPromoteArgs),
    /// Fail over: make mirrored topics writable when the source is down. Aborts open transactions, and may lose data.
    Failover {
        #[command(flatten)]
        selection: MirrorSelection,
        #[command(flatten)]
        mode: ExecuteFlags,
    },
    /// Fail back: make the former source mirror the promoted cluster, without copying everything again.
    #[command(after_help = "\
Example, after a failover from east to west:
  odradek -b east1:9092 mirror reverse back --source west1:9092 --topics '*'

Run it against the former source, which must be Odradek. Its topics become read-only, and lose the records that the promoted cluster
does not have. The preview lists those.")]
    Reverse {
        #[command(flatten)]
        mirror: NewMirrorArgs,
        #[command(flatten)]
        mode: ExecuteFlags,
    },
    /// Delete a mirror with its secrets. Its topics and their records stay.
    #[command(visible_alias = "rm")]
    Delete {
        #[arg(value_name = "MIRROR")]
        name: String,
        /// Delete the mirror even if topics are not promoted. They become writable, as in a failover.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: super::LossFlags,
    },
}

impl MirrorCommand {
    pub fn is_read(&self) -> bool {
        matches!(self, Self::List | Self::Status { .. } | Self::Verify { .. })
    }
}

#[derive(Debug, Args)]
pub struct SourceFlags {
    /// Brokers of the cluster to copy from. A new mirror defaults to bootstrap.servers of --source-config.
    #[arg(long, value_name = "HOST:PORT,...")]
    pub source: Option<String>,
    /// A client.properties with the source's settings for TLS and SASL. The cluster stores it with the files that it names.
    #[arg(long, value_name = "FILE")]
    pub source_config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct NewMirrorArgs {
    /// The name of the new mirror.
    pub name: String,
    #[command(flatten)]
    pub source: SourceFlags,
    /// Names, or patterns with * and ?. Topics that appear later are copied too.
    #[arg(long, alias = "topic", value_name = "PATTERN,...", value_delimiter = ',', value_parser = topic_pattern, required = true)]
    pub topics: Vec<String>,
    /// Exclude these topics.
    #[arg(long, value_name = "PATTERN,...", value_delimiter = ',', value_parser = topic_pattern)]
    pub exclude_topics: Vec<String>,
    /// The groups whose committed offsets and configs are copied.
    #[arg(long, alias = "group", value_name = "PATTERN,...", value_delimiter = ',', value_parser = pattern, default_value = "*")]
    pub groups: Vec<String>,
    /// Do not copy committed offsets or group configs.
    #[arg(long, conflicts_with = "groups")]
    pub no_groups: bool,
    /// Do not copy ACLs.
    #[arg(long)]
    pub no_acls: bool,
    /// Do not copy quotas.
    #[arg(long)]
    pub no_quotas: bool,
    /// Copy from a source with an authorizer although this cluster has none, or allows everyone where it finds no ACL.
    #[arg(long)]
    pub allow_unprotected: bool,
    /// The total bytes per second across all brokers, such as 50MiB/s.
    #[arg(long, value_name = "RATE", value_parser = throttle, default_value = "off")]
    pub throttle: ThrottleRate,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(["source", "source_config"])))]
pub struct MirrorAlterArgs {
    #[arg(value_name = "MIRROR")]
    pub name: String,
    #[command(flatten)]
    pub source: SourceFlags,
    /// Names, or patterns with * and ?.
    #[arg(long, group = "change", value_name = "PATTERN,...", value_delimiter = ',', value_parser = topic_pattern)]
    pub topics: Option<Vec<String>>,
    /// Exclude these topics. '' excludes none.
    #[arg(long, group = "change", value_name = "PATTERN,...", value_delimiter = ',', value_parser = topic_pattern_or_none)]
    pub exclude_topics: Option<Vec<String>>,
    /// The groups whose committed offsets and configs are copied.
    #[arg(long, group = "change", value_name = "PATTERN,...", value_delimiter = ',', value_parser = pattern)]
    pub groups: Option<Vec<String>>,
    /// Stop copying committed offsets and group configs.
    #[arg(long, group = "change", conflicts_with = "groups")]
    pub no_groups: bool,
    /// Copy ACLs.
    #[arg(long, group = "change")]
    pub acls: bool,
    /// Stop copying ACLs.
    #[arg(long, group = "change", conflicts_with = "acls")]
    pub no_acls: bool,
    /// Copy quotas.
    #[arg(long, group = "change")]
    pub quotas: bool,
    /// Stop copying quotas.
    #[arg(long, group = "change", conflicts_with = "quotas")]
    pub no_quotas: bool,
    /// Copy from a source with an authorizer although this cluster has none, or allows everyone where it finds no ACL.
    #[arg(long, group = "change")]
    pub allow_unprotected: bool,
}

#[derive(Debug, Args)]
pub struct MirrorSelection {
    #[arg(value_name = "MIRROR")]
    pub name: String,
    /// Only these topics: names, or patterns with * and ?.
    #[arg(long, alias = "topic", value_name = "TOPIC,...", value_delimiter = ',', value_parser = topic_pattern)]
    pub topics: Vec<String>,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct ExecuteFlags {
    /// Make the change.
    #[arg(long)]
    pub execute: bool,
    /// Only show the change; the default.
    #[arg(long, alias = "validate-only", conflicts_with = "execute")]
    pub dry_run: bool,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("cut").multiple(true).args(["topics", "execute", "dry_run"]).requires("truncate")))]
pub struct MirrorResumeArgs {
    #[command(flatten)]
    pub selection: MirrorSelection,
    /// Truncate records that the source has lost from stopped topics, or copy a compacted topic again. The other flags require
    /// this one.
    #[arg(long)]
    pub truncate: bool,
    #[command(flatten)]
    pub mode: ExecuteFlags,
}

#[derive(Debug, Args)]
pub struct MirrorPromoteArgs {
    #[command(flatten)]
    pub selection: MirrorSelection,
    /// How long the source must be idle, with no new records or offset commits. Raise it for producers that pause for longer.
    #[arg(long, value_name = "DURATION", value_parser = time_or_zero, default_value = "1s")]
    pub quiet_for: Duration,
    /// Give up after this time, and change nothing. 0 makes one attempt.
    #[arg(long, value_name = "DURATION", value_parser = time_or_zero, default_value = "5m")]
    pub wait: Duration,
    /// Promote even if this cluster has deleted records that the source still has, or a group is behind its offsets at the
    /// source.
    #[arg(long)]
    pub accept_differences: bool,
    #[command(flatten)]
    pub mode: ExecuteFlags,
}

fn time_or_zero(text: &str) -> Result<Duration, ArgError> {
    if units::milliseconds(text) == Ok(0) {
        return Ok(Duration::ZERO);
    }
    units::seconds(text).map_err(|problem| ArgError::from(problem).or("0"))
}

/// Parses a name or a glob pattern. An empty pattern is rejected, so that an unset variable in a script cannot select
/// everything.
fn pattern(text: &str) -> Result<String, ArgError> {
    match text.trim() {
        "" => Err(Expected("names, or patterns with * and ?")),
        ".*" | ".+" => Err(Rule("patterns are not regular expressions; '*' selects all")),
        text => Ok(text.to_owned()),
    }
}

fn topic_pattern(text: &str) -> Result<String, ArgError> {
    let text = pattern(text)?;
    let is_valid = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-*?".contains(letter));
    is_valid
        .then_some(text)
        .ok_or(Expected("comma-separated topic names, in which * matches any text and ? one character"))
}

fn topic_pattern_or_none(text: &str) -> Result<String, ArgError> {
    if text.is_empty() { Ok(String::new()) } else { topic_pattern(text) }
}
