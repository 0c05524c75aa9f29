//! `odradek loss`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum LossCommand {
    /// List the losses that nobody has acknowledged, the newest first.
    #[command(visible_alias = "ls")]
    List {
        /// Also the acknowledged ones.
        #[arg(long)]
        all: bool,
    },
    /// Show one loss, and where its records may still be.
    #[command(aliases = ["describe", "info"])]
    Show {
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        id: i64,
    },
    /// Acknowledge losses, so that they no longer make the cluster unhealthy. They stay in the ledger.
    #[command(
        alias = "acknowledge",
        after_help = "\
Examples:
  odradek loss ack 3 4
  odradek loss ack --all

Records that a broker has kept stay on its disk until `odradek broker strays remove`."
    )]
    Ack {
        #[arg(value_name = "ID", value_parser = clap::value_parser!(i64).range(1..), required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<i64>,
        /// All that `odradek loss list` shows.
        #[arg(long)]
        all: bool,
    },
}
