//! `odradek loss`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum LossCommand {
    /// List unacknowledged data loss events, newest first.
    #[command(visible_alias = "ls")]
    List {
        /// Include acknowledged events.
        #[arg(long)]
        all: bool,
    },
    /// Show one data loss event, and where copies of its records may remain.
    #[command(aliases = ["describe", "info"])]
    Show {
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        id: i64,
    },
    /// Acknowledge data loss events, so that they no longer make the cluster unhealthy. They stay in the ledger.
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
        /// Acknowledge all events that `odradek loss list` shows.
        #[arg(long)]
        all: bool,
    },
}
