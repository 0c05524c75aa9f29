//! Arguments of `odradek dlq`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args as ClapArgs, Subcommand};
use odradek_client::kafka::consumer::ENDLESS;
use odradek_operations::dead_letters::LetterRange;

use super::reading::{copy_rate, partition};
use super::{CopyRate, DecodingArgs, FilterArgs, StartPosition, end, start};
use crate::args::ArgError::{self, Expected};

#[derive(Debug, Subcommand)]
pub enum DlqCommand {
    /// List the records in a share group's dead-letter queue, or the groups that have one.
    #[command(
        visible_alias = "ls",
        after_help = "\
Examples:
  odradek dlq list
  odradek dlq list workers --from -1h
  odradek dlq list workers --where customer=7 -n 1000"
    )]
    List {
        /// The share group. Without it, the groups are listed.
        #[arg(value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
        group: Option<String>,
        #[command(flatten)]
        selection: Box<LetterSelection>,
    },
    /// Show dead letters with their original records.
    #[command(aliases = ["describe", "get"], after_help = "\
Examples:
  odradek dlq show workers 0:17
  odradek dlq show workers 0:17 --decode
  odradek dlq show workers --key user7 -o json")]
    Show {
        /// The share group.
        #[arg(value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
        group: String,
        #[command(flatten)]
        selection: Box<LetterSelection>,
    },
    /// Append the original records of dead letters to their topics again, with their keys, headers and timestamps.
    #[command(aliases = ["redrive", "retry"], after_help = "\
Examples:
  odradek dlq replay workers                            shows what would be written
  odradek dlq replay workers --from -2h --rate 100 --execute
  odradek dlq replay workers 0:17 0:20-29 --execute
  odradek dlq replay workers --to-topic jobs-retry --execute

Every group that reads the topic receives the records again. The dead letters are not removed, so a second run replays them again.
One run writes each job once, and no record of an aborted transaction.")]
    Replay(DlqReplayArgs),
}

#[derive(Debug, ClapArgs)]
pub struct DlqReplayArgs {
    /// The share group.
    #[arg(value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    pub group: String,
    /// Write the records. Without it, the command shows what it would write.
    #[arg(long)]
    pub execute: bool,
    #[arg(long = "dry-run", hide = true, conflicts_with = "execute")]
    _dry_run: bool,
    /// The highest rate: records per second (500), or bytes (10MiB/s).
    #[arg(long, aliases = ["rate-limit", "throttle"], value_name = "RATE", value_parser = copy_rate)]
    pub rate: Option<CopyRate>,
    /// Write to this existing topic instead of each record's own.
    #[arg(long, value_name = "TOPIC")]
    pub to_topic: Option<String>,
    /// Give the records the current time, so that retention counts from now.
    #[arg(long)]
    pub new_timestamps: bool,
    #[command(flatten)]
    pub selection: Box<LetterSelection>,
}

#[derive(Debug, ClapArgs)]
#[command(mut_arg("key", |arg| arg.help("The original's key is this text")))]
pub struct LetterSelection {
    /// Dead letters by their partition and offset, as `list` shows them: 0:17, 0:17-20, or 0:17- for all from there on.
    /// Default: all.
    #[arg(value_name = "LETTER", value_parser = letters)]
    pub letters: Vec<LetterRange>,
    /// The first dead letter: a time (-1h, 'yesterday 14:00', '2026-01-31 12:00'), or an offset.
    #[arg(long, alias = "since", value_name = "WHERE", allow_hyphen_values = true, value_parser = start, requires = "group")]
    pub from: Option<StartPosition>,
    /// Stop before this time or offset.
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true, value_parser = end, requires = "group")]
    pub until: Option<StartPosition>,
    /// Stop after this many dead letters. Default: 100, but all for a replay.
    #[arg(long, short = 'n', alias = "max-messages", value_name = "N", requires = "group",
          value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Only dead letters in these partitions.
    #[arg(long, short, value_name = "N,...", value_delimiter = ',', value_parser = partition, requires = "group",
          conflicts_with = "letters")]
    pub partition: Vec<i32>,
    /// The dead-letter topic. Default: the group's errors.deadletterqueue.topic.name.
    #[arg(long, value_name = "TOPIC", requires = "group")]
    pub dlq_topic: Option<String>,
    #[command(flatten)]
    pub filter: FilterArgs,
    #[command(flatten)]
    pub decoding: DecodingArgs,
}

fn letters(text: &str) -> Result<LetterRange, ArgError> {
    let parse = || {
        let (index, offsets) = text.split_once(':')?;
        let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
        let end = if last.is_empty() { ENDLESS } else { last.parse::<i64>().ok()?.checked_add(1)? };
        Some(LetterRange { partition: partition(index).ok()?, offsets: first.parse().ok()?..end })
    };
    let range = parse().filter(|range| !range.offsets.is_empty());
    range.ok_or(Expected("letters as in the first column of `odradek dlq list GROUP`: 0:17, 0:17-20 or 0:17-"))
}
