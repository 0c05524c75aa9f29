//! Arguments of `odradek status` and `changes`.

use std::time::Duration;

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Checks the controller quorum, the brokers, leaders and replicas, the disks, consumer lag, and security settings that a node
cannot apply. Each problem is printed with the command to type next, or with its remedy.

Data is safe only if an active controller confirms the metadata, and every broker with a replica responds to this command.

A disk is a problem when it is offline or nearly full, or is about to fill up at its current growth rate or that of the last hour
or day. A group without members counts only for about an hour after they left; `odradek group lag` shows every group.

Exit codes: 0 healthy; 1 something needs attention; 3 no node responds.")]
pub struct StatusArgs {
    /// Report groups whose consumer lag is at least this long.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = odradek_client::text::units::duration)]
    pub late: Duration,
}

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek changes --since yesterday
  odradek changes topic/orders --since 7d
  odradek changes 'broker/*' --since 'yesterday 22:00' --until 06:00")]
pub struct ChangesArgs {
    /// Only changes of topic/NAME, broker/ID, group/NAME or user/NAME. A name alone and patterns work too.
    #[arg(value_name = "WHAT")]
    pub of: Option<String>,
    /// The start, such as 2h, yesterday, 14:00 or '2026-01-31 12:00', in local time.
    #[arg(long, alias = "from", value_name = "TIME", default_value = "24h", allow_hyphen_values = true, value_parser = odradek_client::text::time::since)]
    pub since: i64,
    /// The end. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = odradek_client::text::time::since)]
    pub until: Option<i64>,
    /// Include automatic leader and ISR changes.
    #[arg(long, short)]
    pub all: bool,
}
