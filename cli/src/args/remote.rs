//! Arguments of `odradek remote`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum RemoteCommand {
    /// Compare the object store with the metadata: find missing, corrupt and orphaned objects.
    #[command(after_help = "\
Examples:
  odradek remote verify --config broker.properties                     manifests and footers of all topics
  odradek remote verify orders --config broker.properties --records    also downloads all records of one topic

Nothing is written or deleted. The exit code is 1 if an object is missing or corrupt. Orphans alone do not fail the check, because
brokers delete them automatically.")]
    Verify(RemoteVerifyArgs),
    /// After `cluster restore --from-bucket`, take ownership of all other clusters' objects in the object store.
    #[command(after_help = "\
Examples:
  odradek remote take-over --config broker.properties              shows the clusters, and what would be deleted
  odradek remote take-over --config broker.properties --execute

Until then, a restored cluster reads the objects of the former one and deletes none of them. Afterwards the other clusters can neither
use the store nor be restored from it. A cluster that still writes backups is not taken over. Records that this cluster may lack
are listed, and need --delete-records.")]
    TakeOver(RemoteTakeOverArgs),
    /// After the cluster was rolled back to an earlier state, delete its newer backups so that it can use its object store again.
    #[command(after_help = "\
Examples:
  odradek remote discard-newer --config broker.properties              shows the backups
  odradek remote discard-newer --config broker.properties --execute

It also deletes the records that were uploaded after the state of this cluster. To keep those, start an empty cluster instead,
and run `odradek cluster restore --from-bucket`.")]
    DiscardNewer(RemoteDiscardNewerArgs),
}

#[derive(Debug, Args)]
pub struct RemoteVerifyArgs {
    /// Names, or patterns with * and ?. Default: all topics, and the objects that belong to none.
    #[arg(value_name = "TOPIC")]
    pub topics: Vec<String>,
    #[command(flatten)]
    pub store: StoreConfigArgs,
    /// Download all records, and compare them with their checksums.
    #[arg(long, short)]
    pub records: bool,
}

#[derive(Debug, Args)]
pub struct RemoteTakeOverArgs {
    #[command(flatten)]
    pub store: StoreConfigArgs,
    /// Take the objects over. Without it, nothing changes.
    #[arg(long)]
    pub execute: bool,
    /// Confirm the deletion of records that this cluster may not have.
    #[arg(long)]
    pub delete_records: bool,
}

#[derive(Debug, Args)]
pub struct RemoteDiscardNewerArgs {
    #[command(flatten)]
    pub store: StoreConfigArgs,
    /// Delete them. Without it, nothing changes.
    #[arg(long)]
    pub execute: bool,
}

#[derive(Debug, Args)]
pub struct StoreConfigArgs {
    /// A broker's config file. It names the store and its credentials.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Override a config of the file. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}
