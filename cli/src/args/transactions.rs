//! Arguments of `odradek txn`.

use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args as ClapArgs, Subcommand};

/// The states of a transaction, as Kafka names them.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

#[derive(Debug, Subcommand)]
pub enum TxnCommand {
    /// List transactional ids with their producers, states and coordinators.
    #[command(after_help = "\
Examples:
  odradek txn list
  odradek txn list --state ongoing --longer-than 5m      transactions open for more than five minutes
  odradek txn list --pattern 'payments-.*' --output json")]
    #[command(visible_alias = "ls")]
    List(TxnListArgs),
    /// Show the state, timeout, start and partitions of transactions.
    #[command(after_help = "\
Example:
  odradek txn describe payments-1 payments-2")]
    #[command(aliases = ["show", "info", "desc"])]
    Describe {
        #[arg(value_name = "TRANSACTIONAL-ID", required = true)]
        ids: Vec<String>,
    },
    /// Find hanging transactions: those that are open in a partition but unknown to their coordinator.
    #[command(after_help = "\
Examples:
  odradek txn find-hanging                                  in all topics
  odradek txn find-hanging --topic orders --longer-than 1h

Only producers whose last record is older than --longer-than are checked. A running transaction is listed too if you may not describe
its transactional id. A hanging transaction stops read-committed consumers and compaction at its first record; `odradek txn abort`
ends it.")]
    FindHanging(TxnFindHangingArgs),
    /// Abort the open transactions of transactional ids in all partitions, and fence their producers.
    #[command(after_help = "\
Example:
  odradek txn fence payments-1

A fenced producer gets a fatal error with its next request. A new producer with the same id can start at once.")]
    Fence {
        #[arg(value_name = "TRANSACTIONAL-ID", required = true, value_parser = NonEmptyStringValueParser::new())]
        ids: Vec<String>,
        #[command(flatten)]
        flags: super::LossFlags,
    },
    /// Abort the transaction that is open in a partition.
    #[command(after_help = "\
Examples:
  odradek txn abort orders 3 --start-offset 1711             the transaction that starts there
  odradek txn abort orders 3 --producer-id 7 --producer-epoch 2 --coordinator-epoch 5

A hanging transaction is aborted in this partition. One that its coordinator still runs is aborted in all its partitions, and its
producer is fenced, as by `odradek txn fence`.")]
    Abort(TxnAbortArgs),
}

#[derive(Debug, ClapArgs)]
pub struct TxnListArgs {
    /// Only transactions in these states.
    #[arg(long, value_name = "STATE,...", value_delimiter = ',', ignore_case = true,
        value_parser = PossibleValuesParser::new(STATES).map(canonical))]
    pub state: Vec<String>,
    /// Only transactions of these producer ids.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    pub producer_id: Vec<i64>,
    /// Only transactions older than this, such as 30s, 5m or 2h.
    #[arg(long, value_name = "DURATION", value_parser = odradek_client::text::units::duration)]
    pub longer_than: Option<Duration>,
    /// Only ids that this regular expression matches completely.
    #[arg(long, value_name = "REGEX")]
    pub pattern: Option<String>,
}

#[derive(Debug, ClapArgs)]
pub struct TxnFindHangingArgs {
    /// Only transactions in this topic.
    #[arg(long)]
    pub topic: Option<String>,
    /// Only transactions in this partition of the topic.
    #[arg(long, value_name = "N", requires = "topic", value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: Option<i32>,
    /// Check only producers that have been idle for this long, preferably at least transaction.max.timeout.ms.
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = odradek_client::text::units::duration)]
    pub longer_than: Duration,
}

#[derive(Debug, ClapArgs)]
pub struct TxnAbortArgs {
    pub topic: String,
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: i32,
    /// The offset at which the transaction starts in the partition.
    #[arg(long, value_name = "OFFSET", required_unless_present = "producer_id", conflicts_with = "producer_id")]
    pub start_offset: Option<i64>,
    /// The id of the transaction's producer.
    #[arg(long, value_name = "ID", requires = "producer_epoch")]
    pub producer_id: Option<i64>,
    #[arg(long, value_name = "EPOCH", requires = "producer_id")]
    pub producer_epoch: Option<i16>,
    /// The epoch of the coordinator that last knew the transaction. Default: 0.
    #[arg(long, value_name = "EPOCH", requires = "producer_id")]
    pub coordinator_epoch: Option<i32>,
    /// Abort it in this partition alone, without asking a coordinator. A running transaction may then commit its other
    /// records.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub flags: super::LossFlags,
}

/// Returns Kafka's spelling of a transaction state, which the user may have typed in upper or lower case.
fn canonical(typed: String) -> String {
    STATES.iter().find(|state| state.eq_ignore_ascii_case(&typed)).map_or(typed, |state| (*state).to_owned())
}
