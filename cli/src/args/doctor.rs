//! Arguments of `odradek doctor`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek doctor                                      this machine, and the configs in /etc/odradek
  odradek doctor --config controller.properties --config broker.properties
  odradek doctor client -b kafka1:9092                on a client's machine

It checks file systems, kernel, clock, limits, ports, memory, host names, certificates and settings, and changes nothing. In a
broker's object store, it writes, reads and deletes two small objects. It also works beside a running node. Run it as the node's
user, because it checks the permissions and limits of the calling user.

Exit codes: 0 no error; 1 an error, or with --strict a warning; 2 usage error.")]
pub struct DoctorArgs {
    #[command(subcommand)]
    pub command: Option<DoctorCommand>,
    /// The .properties file of a node of this machine. Can be repeated, once for each node.
    #[arg(long, short, value_name = "FILE")]
    pub config: Vec<PathBuf>,
    /// A config that overrides the files.
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
    /// The expected number of replicas on each broker. Default: the number in its log directories.
    #[arg(long, value_name = "N")]
    pub partitions: Option<u64>,
    /// The expected number of connections to each broker. Default: max.connections, or 1000.
    #[arg(long, value_name = "N")]
    pub connections: Option<u64>,
    /// Treat warnings as errors.
    #[arg(long, global = true)]
    pub strict: bool,
    /// Also show the checks that passed.
    #[arg(long, short, global = true)]
    pub verbose: bool,
}

#[derive(Debug, Subcommand)]
pub enum DoctorCommand {
    /// Connect to a cluster from this machine as a client does, and report the step that fails.
    #[command(after_help = "\
Examples:
  odradek doctor client -b kafka1:9092
  odradek doctor client --command-config client.properties --topic orders --group billing

The steps are DNS lookup, connection, TLS, authentication, ApiVersions and Metadata, first for the bootstrap addresses and then for the
advertised address of each broker; then leaders, coordinator and permissions. The command writes no record, creates no topic, ends
within --timeout, and works with Apache Kafka too.

Exit codes: 0 no error; 1 an error, or with --strict a warning; 2 usage error; 3 no bootstrap address accepts a connection.")]
    Client(DoctorClientArgs),
}

#[derive(Debug, ClapArgs)]
pub struct DoctorClientArgs {
    /// Check the leaders of this topic, and the permissions for it. Can be repeated.
    #[arg(long, short, value_name = "TOPIC")]
    pub topic: Vec<String>,
    /// Check the coordinator of this consumer group, and the permissions for it.
    #[arg(long, short, value_name = "GROUP")]
    pub group: Option<String>,
}
