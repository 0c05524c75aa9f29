//! The command-line arguments. `--help` prints the doc comments of clap's types in this module, so they are written for
//! users.

mod acl;
mod balance;
mod cert;
mod cert_revoke;
pub mod cluster;
pub mod doctor;
pub mod features;
pub mod log;
pub mod login;
mod loss;
pub mod manual;
pub mod mirror;
mod overview;
mod partitions;
mod profile;
pub mod quorum;
mod quota;
pub mod remote;
pub mod schema;
mod token;
mod user;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use odradek_common::security::Secret;

use odradek_transfer::args::error::ArgError::{self, Expected};
use odradek_transfer::args::pair;

pub use odradek_terminal::GlobalArgs;
pub use odradek_transfer::args::{ConsumeArgs, PerfCommand, ProduceArgs, StartPosition, records};

pub use self::acl::{AclChangeArgs, AclCheckArgs, AclCommand, AclListArgs, AclRevokeArgs};
pub use self::balance::{BalanceArgs, BalanceCommand, MaintenanceArgs};
pub use self::cert::{CertCommand, CertIssueArgs, CertRenewArgs, CertificateName};
pub use self::cert::{CertRotateArgs, RotationStep};
pub use self::cert_revoke::CertRevokeArgs;
pub use self::log::{DecoderFlags, LogCommand, LogDumpArgs, LogVerifyArgs};
pub use self::loss::LossCommand;
pub use self::overview::LossFlags;
pub use self::partitions::{
    DecommissionArgs, ElectCommand, ElectUncleanArgs, ReassignCancelArgs, ReassignCommand, ReassignDiskArgs,
    ReassignPlanArgs, ReassignRunArgs, RecordsCommand, RecordsDeleteArgs, TopicOrPartition,
};
pub use self::profile::ProfileCommand;
pub use self::quota::QuotaCommand;
pub use self::token::{TokenCommand, TokenCreateArgs};
pub use self::user::{ClientFileFlags, ClientFileFormat, UserCommand, UserPasswordArgs};

pub mod adopt;
pub mod config;
mod group;
mod status;
pub mod strays;
mod topic;
mod transactions;
pub mod undelete;
mod undo;

pub use adopt::AdoptArgs;
pub use config::{ConfigChangeFlags, ConfigCommand, ConfigEdit, ConfigOwner, ConfigOwnerKind};
pub use group::{
    GroupCommand, GroupDescribeArgs, GroupLagArgs, GroupListArgs, GroupSelection, PartitionSelection, ResetOffsetsArgs,
    ResetTarget,
};
pub use status::{ChangesArgs, StatusArgs};
pub use topic::{
    ReplicaLists, TopicAlterArgs, TopicCommand, TopicCreateArgs, TopicDeleteArgs, TopicListArgs, TopicOrder,
};
pub use transactions::{TxnAbortArgs, TxnCommand, TxnFindHangingArgs, TxnListArgs};
pub use undo::UndoArgs;

/// Operates a cluster of Odradek or Apache Kafka, produces to it and consumes from it.
#[derive(Debug, Parser)]
#[command(
    name = "odradek",
    version = odradek_node::version::text(),
    help_template = overview::HELP,
    mut_subcommands = overview::with_both_modes,
    after_help = "\
The cluster is selected by the first of these that is present: -b, --admin or --profile; ODRADEK_BOOTSTRAP, ODRADEK_ADMIN or
ODRADEK_PROFILE in the environment; BOOTSTRAP or ADMIN in the environment; `odradek profile use`; the file .odradek/env of
`deploy/cluster up`, in this directory or a parent; a running `odradek dev`.

A secured cluster needs a client.properties: from --command-config or ODRADEK_COMMAND_CONFIG, or the one that the profile or
.odradek/env names. Its bootstrap.servers selects the cluster unless a flag does.

Exit codes: 0 success; 1 failed, refused or unhealthy; 2 usage error; 3 no broker or controller responds; 4 the topic, partition, group,
broker, user, token, mirror or subject does not exist; 5 the topic, user, mirror or certificate exists already.

Examples:
  odradek -b kafka1:9092 status
  odradek group lag
  odradek topic create orders --partitions 6 --replication-factor 3 --config retention.ms=7d
  echo 'key1:hello' | odradek produce orders --key-separator :
  odradek consume orders --from earliest --exit-at-end
  odradek perf produce orders --records 100000 --record-bytes 100
  odradek quorum status --output json"
)]
pub struct Args {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a whole cluster in this process, for development and tests.
    Dev(odradek_launch::dev::DevArgs),
    /// Check the cluster's health, and suggest the next command for each problem.
    #[command(alias = "health")]
    Status(StatusArgs),
    /// Check this machine and its configs, or test a client's connectivity to a cluster.
    Doctor(doctor::DoctorArgs),
    /// Show live rates by topic, producer, consumer and broker.
    Top(records::TopArgs),
    /// Show who changed topics, configs and brokers, and when.
    #[command(alias = "history")]
    Changes(ChangesArgs),
    /// Undo a config change or an offset reset from the last seven days.
    #[command(aliases = ["revert", "rollback"])]
    Undo(UndoArgs),
    /// Serve the web console. `odradek console --help` shows its options.
    #[command(disable_help_flag = true)]
    Console {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        arguments: Vec<OsString>,
    },
    /// Create, list, describe and delete topics.
    #[command(subcommand, aliases = ["topics"])]
    Topic(TopicCommand),
    /// Show, set and unset configs of topics, brokers, groups and client metrics.
    #[command(subcommand, aliases = ["configs"])]
    Config(ConfigCommand),
    /// List, fence, decommission and unregister brokers, and show their disks.
    #[command(subcommand, aliases = ["brokers"])]
    Broker(BrokerCommand),
    /// Show consumer groups with their members and consumer lag, reset their offsets, and delete them.
    #[command(subcommand, aliases = ["groups", "consumer-group", "consumer-groups"])]
    Group(GroupCommand),
    /// Register, check, compare and import schemas, in the cluster's registry or another one.
    #[command(aliases = ["schemas", "registry", "subject", "subjects"])]
    Schema(schema::SchemaCommandArgs),
    /// List, show and replay the dead-letter queues (DLQ) of share groups.
    #[command(subcommand, aliases = ["dead-letters"])]
    Dlq(records::DlqCommand),
    /// Show transactions, find hanging transactions, and abort them.
    #[command(subcommand, aliases = ["txns", "transaction", "transactions"])]
    Txn(TxnCommand),
    /// Run a preferred or an unclean leader election.
    #[command(subcommand)]
    Elect(ElectCommand),
    /// Reassign partitions to other brokers or disks, or change their replication factor.
    #[command(subcommand, aliases = ["reassignments"])]
    Reassign(ReassignCommand),
    /// Show or pause the balancer, which replaces lost replicas and rebalances partitions across brokers.
    #[command(alias = "balancer")]
    Balance(BalanceArgs),
    /// Delete records.
    #[command(subcommand)]
    Records(RecordsCommand),
    /// List, show and acknowledge data loss events.
    #[command(subcommand, aliases = ["losses"])]
    Loss(LossCommand),
    /// Check the object store of tiered storage.
    #[command(subcommand)]
    Remote(remote::RemoteCommand),
    /// Show, add, remove and recover controllers, and show the cluster's features.
    #[command(subcommand)]
    Quorum(QuorumCommand),
    /// Back up, restore and compare the cluster's metadata, and run a rolling restart.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Sign in to a cluster at its identity provider (single sign-on).
    Login(login::LoginArgs),
    /// Delete the tokens that `login` has stored for a cluster.
    Logout,
    /// Create, list and delete SCRAM users.
    #[command(subcommand, aliases = ["users"])]
    User(UserCommand),
    /// Grant, deny, revoke and check ACLs.
    #[command(subcommand, aliases = ["acls"])]
    Acl(AclCommand),
    /// Show the user and the groups that the brokers see for this command's credentials.
    Whoami,
    /// Manage quotas for users, client ids and IP addresses.
    #[command(subcommand, aliases = ["quotas"])]
    Quota(QuotaCommand),
    /// Create, list, renew and expire delegation tokens.
    #[command(subcommand, aliases = ["tokens", "delegation-token", "delegation-tokens"])]
    Token(TokenCommand),
    /// Create a certificate authority (CA), issue and renew TLS certificates, and show when they expire.
    #[command(subcommand, aliases = ["certs", "certificate", "certificates"])]
    Cert(CertCommand),
    /// Save connection profiles for clusters, and switch between them.
    #[command(subcommand, aliases = ["profiles", "context"])]
    Profile(ProfileCommand),
    /// Generate cluster ids and format the storage directories of nodes.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Replicate topics from a running Kafka cluster with the same offsets, for migration or disaster recovery.
    #[command(subcommand, aliases = ["mirrors"])]
    Mirror(mirror::MirrorCommand),
    /// Migrate a stopped Apache Kafka cluster in place, with its topics, configs, records and committed offsets.
    Adopt(AdoptArgs),
    /// Dump or verify the files of a log directory offline.
    #[command(subcommand)]
    Log(LogCommand),
    /// Produce each line of standard input to a topic as a record.
    Produce(ProduceArgs),
    /// Consume records from topics, and print one per line.
    Consume(ConsumeArgs),
    /// Measure the throughput and latency of a cluster.
    #[command(subcommand)]
    Perf(PerfCommand),
    #[command(flatten)]
    Report(crate::commands::report::ReportCommand),
    /// Run a node from KAFKA_* variables, as the entry point of the container image.
    Container(odradek_launch::container::ContainerArgs),
    /// Run the steps of the Helm chart's pods and hooks.
    #[command(hide = true)]
    Pod(odradek_launch::pod::PodArgs),
    /// Write the man pages into a directory.
    Manual(manual::ManualArgs),
    /// Print a shell completion script.
    #[command(after_help = "\
To install it:
  odradek completions bash > ~/.local/share/bash-completion/completions/odradek
  odradek completions zsh > ~/.zfunc/_odradek          with `fpath+=~/.zfunc` before `compinit` in ~/.zshrc
  odradek completions fish > ~/.config/fish/completions/odradek.fish
For the current shell only: source <(odradek completions bash)")]
    Completions {
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the completions of a command line. The scripts of `completions` call this.
    #[command(name = "__complete", hide = true)]
    Complete {
        shell: Shell,
        #[arg(last = true)]
        words: Vec<String>,
    },
}

/// Shells with completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

#[derive(Debug, Subcommand)]
pub enum BrokerCommand {
    /// List all brokers.
    #[command(visible_alias = "ls")]
    List,
    /// Show one broker.
    #[command(aliases = ["show", "info", "desc"])]
    Describe {
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
    },
    /// Show the log directories of brokers with their size and free space, or the replicas in them.
    #[command(after_help = "\
Examples:
  odradek broker log-dirs
  odradek broker log-dirs 1 2 --topic orders        each replica of the topic, with its size and lag")]
    LogDirs {
        /// Only these brokers. Default: all that are serving.
        #[arg(value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        ids: Vec<i32>,
        /// Show the replicas of this topic. Can be repeated.
        #[arg(long, value_name = "TOPIC")]
        topic: Vec<String>,
    },
    /// List stray logs (partition directories that brokers have set aside), adopt them as topics, or remove them.
    Strays(strays::StraysArgs),
    /// Remove a broker that will not return. Move its replicas away first. Its id can be used again.
    Unregister {
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
        /// Unregister the broker even if it is running, which shuts it down, or if the others have a shorter retention.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: LossFlags,
    },
    /// Take a broker out of service without stopping it. Other brokers lead its partitions until `unfence`.
    #[command(after_help = "\
Examples:
  odradek broker fence 3
  odradek broker unfence 3

No replicas are moved. The broker's replicas follow the new leaders, and are in sync again soon after it is unfenced. It stays fenced
when it or the controllers restart.")]
    Fence {
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
        /// Fence the broker even if it has the only in-sync replica of a partition. That partition goes offline.
        #[arg(long)]
        force: bool,
    },
    /// Return a broker to service after `fence`.
    Unfence {
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
    },
    /// Wait until brokers are serving, for scripts that start a cluster.
    Wait {
        /// The number of brokers that must be serving.
        #[arg(long, value_name = "N", default_value_t = 1)]
        count: usize,
    },
    /// Move all replicas of a broker to others, then remove it from the cluster.
    #[command(after_help = "\
Examples:
  odradek broker decommission 3 --dry-run
  odradek broker decommission 3

The cluster continues if the command is interrupted; run it again to see the progress. When everything has moved, the broker is
unregistered and its process ends. If it is started again, it joins the cluster without replicas.")]
    Decommission(DecommissionArgs),
    /// Put a broker into maintenance mode, so that the balancer does not replace its replicas while it is down.
    Maintenance(MaintenanceArgs),
    /// Cancel the decommissioning of a broker, or let a broker that you have emptied receive replicas again.
    Recommission {
        #[arg(value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
    },
}

#[derive(Debug, Subcommand)]
pub enum QuorumCommand {
    /// Show the active controller and the metadata lag of the other controllers and the brokers. Fails without a majority.
    #[command(alias = "describe")]
    Status,
    /// Make a running controller a voter, once it has caught up.
    Add(quorum::QuorumAddArgs),
    /// Remove a controller from the quorum, unless the quorum would lose its majority.
    #[command(alias = "rm")]
    Remove(quorum::QuorumRemoveArgs),
    /// Register a new address for a controller.
    Move(quorum::QuorumMoveArgs),
    /// Form a new quorum from one stopped controller, after a majority of the controllers is permanently lost.
    Recover(quorum::QuorumRecoverArgs),
    /// Show the finalized features of the cluster, or change one.
    Features(features::FeaturesArgs),
}

#[derive(Debug, Subcommand)]
pub enum StorageCommand {
    /// Print a new cluster id.
    RandomUuid,
    /// Prepare a node's directories for its first start, by writing meta.properties into each.
    #[command(after_help = "\
Example, for each node of a new cluster with the same id:
  id=$(odradek storage random-uuid)
  odradek storage format --cluster-id $id --config /etc/odradek/broker.properties")]
    Format(StorageFormatArgs),
}

#[derive(Debug, ClapArgs)]
pub struct StorageFormatArgs {
    /// The id of the node's cluster.
    #[arg(long, short = 't', value_name = "ID")]
    pub cluster_id: String,
    /// The node's .properties file. Can be repeated.
    #[arg(long, short, value_name = "FILE", required = true)]
    pub config: Vec<PathBuf>,
    /// A config that overrides the files.
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
    /// Skip directories that are already formatted for this node and cluster.
    #[arg(long, short = 'g')]
    pub ignore_formatted: bool,
    /// An initial user, as SCRAM-SHA-512=[name=admin,password=secret]. Further keys: iterations, salt, and
    /// saltedpassword in place of password. Can be repeated. Give all controllers the same users; brokers ignore them.
    #[arg(long, short = 'S', value_name = "CREDENTIAL", value_parser = |text: &str| Ok::<_, std::convert::Infallible>(Secret::new(text)))]
    pub add_scram: Vec<Secret>,
    /// A file with one value of --add-scram in each line, which keeps passwords out of the process list. `-` is
    /// standard input.
    #[arg(long, value_name = "FILE")]
    pub add_scram_file: Option<PathBuf>,
    #[command(flatten)]
    pub quorum: quorum::InitialQuorumFlags,
}

fn assignment(text: &str) -> Result<ReplicaLists, ArgError> {
    let replicas =
        |partition: &str| partition.split(':').map(|id| id.trim().parse().ok()).collect::<Option<Vec<i32>>>();
    let partitions: Option<Vec<Vec<i32>>> = text.split(',').map(replicas).collect();
    partitions
        .filter(|all| all.iter().flatten().all(|id| *id >= 0))
        .map(ReplicaLists)
        .ok_or(Expected("broker ids, as 1:2:3,2:3:1 for two partitions of three replicas"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Args, clap::Error> {
        Args::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_command_line_holds_together() {
        Args::command().debug_assert();
    }

    #[test]
    fn assignments_are_read() {
        assert_eq!(assignment("1:2,2:1"), Ok(ReplicaLists(vec![vec![1, 2], vec![2, 1]])));
        assert!(assignment("1:x").is_err() && assignment("").is_err() && assignment("1:-2").is_err());
    }

    #[test]
    fn invalid_command_lines_are_refused() {
        for line in [
            "odradek",
            "odradek topic",
            "odradek topic create",
            "odradek topic create t --partitions 0",
            "odradek topic create t --partitions 1 --assignment 1:2",
            "odradek topic create t --config x",
            "odradek consume t --follow --exit-at-end",
            "odradek produce t --acks 2",
            "odradek topic list --timeout 0",
            "odradek config set topic/t",
            "odradek config unset topic/t",
            "odradek config get t",
            "odradek broker unregister -1",
            "odradek quorum features --downgrade",
            "odradek topic alter t",
            "odradek consume t --format %z",
            "odradek consume t --format %v --print value",
            "odradek perf produce t --records 5",
            "odradek perf produce t --records 5 --record-bytes 1 --throughput 0",
            "odradek perf e2e t --record-bytes 15",
            "odradek completions csh",
            "odradek adopt",
            "odradek undo --execute",
            "odradek undo orders",
            "odradek undo 5 --execute --dry-run",
            "odradek schema show",
            "odradek schema show s --id 1",
            "odradek schema show s --version 0",
            "odradek schema diff s 1 2 3",
            "odradek schema config s --level strict",
            "odradek schema register s f --reference a",
            "odradek log dump",
            "odradek log verify",
            "odradek log dump f --offsets-decoder --transaction-log-decoder",
            "odradek log dump f --from -1",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
        assert!(parse("odradek topic create t -p 3 -r 1 -c a=b --output json").is_ok());
        assert!(parse("odradek perf produce t --records 5 --record-bytes 1 --throughput -1").is_ok());
        assert!(parse("odradek --admin a:1 broker wait --count 3 --timeout 60").is_ok());
    }
}
