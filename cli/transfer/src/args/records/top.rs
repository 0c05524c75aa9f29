//! Arguments of `odradek top`.

use std::time::Duration;

use clap::{Args as ClapArgs, ValueEnum};
use odradek_client::text::units;

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek top
  odradek top producers --topic orders
  odradek top partitions --topic orders
  odradek top topics --interval 10s -n 1 -o json

At a terminal the tables are refreshed until Ctrl-C; in a pipe they are printed once. A client is a client id at an address. Bytes
are those of record batches, as compressed, without replication.

Apache Kafka does not report its clients. There the rates come from end offsets, log sizes and the commits of groups.")]
pub struct TopArgs {
    /// Show only this table.
    #[arg(value_enum)]
    pub view: Option<TopView>,
    /// Count only the traffic of these topics.
    #[arg(long, short, value_name = "TOPIC,...", value_delimiter = ',')]
    pub topic: Vec<String>,
    /// The time over which rates are measured. Default: 2s, and 5s on Apache Kafka, where groups commit that often.
    #[arg(long, short, short_alias = 'd', value_name = "SECONDS", value_parser = units::seconds)]
    pub interval: Option<Duration>,
    /// Stop after this many measurements.
    #[arg(long, short = 'n', alias = "count", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub iterations: Option<u64>,
    /// The same as -n 1.
    #[arg(long, conflicts_with = "iterations")]
    pub once: bool,
    /// The maximum number of rows in each table. Default: as many as fit a terminal that is refreshed, otherwise all.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TopView {
    #[value(alias = "topic")]
    Topics,
    #[value(alias = "producer")]
    Producers,
    #[value(alias = "consumer")]
    Consumers,
    #[value(alias = "broker")]
    Brokers,
    /// Shown only on request, because it reads the offsets of all partitions.
    #[value(alias = "partition")]
    Partitions,
}

impl TopView {
    pub const USUAL: &[Self] = &[Self::Topics, Self::Producers, Self::Consumers, Self::Brokers];
}
