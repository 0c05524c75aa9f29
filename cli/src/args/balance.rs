//! Arguments of `odradek balance` and `odradek broker maintenance`.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use odradek_client::text::units;

use super::ArgError::{self, Expected};

const HOLD_MAX: Duration = Duration::from_secs(366 * 86_400);

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek balance                                             its state, and the reason for any wait
  odradek config set brokers odradek.balance.mode=repair      fixes lost replicas, rack placement and full disks
  odradek config set brokers odradek.balance.mode=full        also balances data across brokers
  odradek balance pause --for 2h

By default the balancer only recommends moves. `odradek reassign plan` lists the moves.")]
pub struct BalanceArgs {
    #[command(subcommand)]
    pub command: Option<BalanceCommand>,
}

#[derive(Debug, Subcommand)]
pub enum BalanceCommand {
    /// Show the state of the balancer. The default.
    #[command(alias = "show")]
    Status,
    /// Start no new moves. Moves in progress continue.
    Pause {
        /// The length of the pause, such as 2h. Default: until `resume`.
        #[arg(long = "for", value_name = "DURATION", value_parser = hold)]
        duration: Option<Duration>,
    },
    /// Resume the balancer, also for partitions that it skips after a manual reassignment or cancellation.
    Resume,
}

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek broker maintenance 3 --for 4h
  odradek broker maintenance 3 --end

The broker keeps its replicas meanwhile, and the balancer moves none to it. The command does not stop the broker.")]
pub struct MaintenanceArgs {
    /// The broker that will be down.
    #[arg(value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    pub id: i32,
    /// The length of the maintenance, such as 4h.
    #[arg(long = "for", value_name = "DURATION", value_parser = hold, required_unless_present = "end")]
    pub duration: Option<Duration>,
    /// End the maintenance now.
    #[arg(long, conflicts_with = "duration")]
    pub end: bool,
}

fn hold(text: &str) -> Result<Duration, ArgError> {
    let duration = units::duration(text)?;
    let is_valid = (Duration::from_secs(1)..=HOLD_MAX).contains(&duration);
    if is_valid { Ok(duration) } else { Err(Expected("a duration from 1s to a year, such as 2h")) }
}
