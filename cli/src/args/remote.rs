//! Arguments of `odradek remote`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum RemoteCommand {
    /// Compare the object store with the metadata: find missing, damaged and orphaned objects.
    #[command(after_help = "\
Examples:
  odradek remote verify --config broker.properties                     manifests and footers of all topics
  odradek remote verify orders --config broker.properties --records    also downloads all records of one topic

Nothing is written or deleted. The exit code is 1 if an object is missing or damaged. Orphans alone are no failure, because brokers
delete them by themselves.")]
    Verify(RemoteVerifyArgs),
}

#[derive(Debug, Args)]
pub struct RemoteVerifyArgs {
    /// Names, or patterns with * and ?. Default: all topics, and the objects that belong to none.
    #[arg(value_name = "TOPIC")]
    pub topics: Vec<String>,
    /// A broker's config file. It names the store and its credentials.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Override a config of the file. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
    /// Download all records, and compare them with their checksums.
    #[arg(long, short)]
    pub records: bool,
}
