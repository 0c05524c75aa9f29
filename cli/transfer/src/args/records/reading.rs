//! Arguments of `odradek consume` and `topic copy`, which select records in the same way.

use bytes::Bytes;
use clap::Args as ClapArgs;
use clap::builder::NonEmptyStringValueParser;
use odradek_client::error::ClientError;
pub use odradek_client::kafka::Isolation;
use odradek_client::kafka::partitioner::KeyPartitioner;
use odradek_client::kafka::share::Acknowledgement;
use odradek_client::text::units;
use odradek_filter::FieldCondition;

use super::{CodecName, DecodingArgs, StartPosition, end, literal, replaced_by, separator, start};
use crate::args::ArgError::{self, Expected};
use crate::template::{RecordField, Template, TemplateError};

/// The upper limit of `--tail`, which holds its records in memory.
const TAIL_MAX: i64 = 1_000_000;
/// The flags that conflict with `--share`, because a share group decides which records its members receive.
const NOT_WITH_SHARE: [&str; 6] = ["group", "peek", "tail", "until", "partition", "isolation"];

#[derive(Debug, ClapArgs)]
#[command(override_usage = "odradek consume [OPTIONS] <TOPIC>...")]
#[command(after_help = "\
Examples:
  odradek consume orders                        new records, until Ctrl-C
  odradek consume orders -e                     all current records
  odradek consume orders --tail 5 --follow
  odradek consume orders --key user7
  odradek consume orders --grep Köln --from -1h
  odradek consume orders --where 'total>50 and state=paid' --count
  odradek consume orders --from 'yesterday 14:00' --until today
  odradek consume orders --from 1200 --partition 3 -n 10 -o json
  odradek consume orders --group billing --peek -n 1
  odradek consume jobs --share workers -n 1     takes one record from a queue
  odradek consume orders --format '%p %o %k: %{.city}\\n'
  odradek consume orders refunds -e -o json
  odradek consume orders --schema-registry http://registry:8081
  odradek consume __consumer_offsets --decode --key-separator ' '

A search reads the current records from the earliest on and then ends, unless --follow is given. Filters, --tail, --until, --count
and --peek make a search.")]
pub struct ConsumeArgs {
    /// The topics to read.
    #[arg(required_unless_present = "topic_flag")]
    topic: Vec<String>,
    #[arg(long = "topic", short = 't', value_name = "TOPIC", hide = true)]
    topic_flag: Vec<String>,
    // -f means --follow, and in kcat it takes a template. A word with a % selects kcat's meaning.
    #[arg(short = 'f', hide = true)]
    follow_or_format: bool,
    /// Wait for new records until interrupted; the default, except in a search. Short: -f.
    #[arg(long, conflicts_with = "exit_at_end")]
    pub follow: bool,
    /// Stop at the end that the partitions had when the command started. With --share: after a second without a record.
    #[arg(long, short = 'e')]
    pub exit_at_end: bool,
    /// Join this consumer group: share partitions with its members, start at its offsets, and commit the records that
    /// were read. --from applies to partitions without an offset.
    #[arg(long, short, short_alias = 'G', value_name = "GROUP", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "tail")]
    pub group: Option<String>,
    /// Read the records that --group will read next, without joining or committing.
    #[arg(long, alias = "no-commit", requires = "group")]
    pub peek: bool,
    /// Join this share group, whose members take the records like jobs from a queue. A record is acknowledged once it
    /// is printed.
    #[arg(long, alias = "share-group", value_name = "GROUP", value_parser = NonEmptyStringValueParser::new(),
          conflicts_with_all = NOT_WITH_SHARE)]
    pub share: Option<String>,
    /// How --share acknowledges the printed records.
    #[arg(long, value_enum, value_name = "HOW", default_value = "accept", requires = "share",
          conflicts_with_all = NOT_WITH_SHARE)]
    pub ack: Acknowledgement,
    /// Stop after this long without a record. For the image's `kafka-console-consumer`.
    #[arg(long, hide = true)]
    pub idle_timeout_ms: Option<u64>,
    /// End with the line in which Kafka's tool counts the records. For the image's `kafka-console-consumer`.
    #[arg(long, hide = true)]
    pub report_total: bool,
    /// Print the number of records instead of the records.
    #[arg(long, conflicts_with_all = ["print", "format", "key_separator"])]
    pub count: bool,
    /// Print the key and this text before each value. With --print, separate fields by this text instead of a tab.
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = separator)]
    pub key_separator: Option<Bytes>,
    /// Fields to print of each record, always in the order timestamp, partition, offset, headers, key, value.
    #[arg(long, value_enum, value_name = "FIELD,...", value_delimiter = ',')]
    pub print: Vec<RecordField>,
    /// Print each record with this template, which should end with \n. Directives: %t topic, %p partition, %o offset,
    /// %k key, %v value, %h headers, %T timestamp in milliseconds, %D in UTC, %L in local time, %K and %V sizes of key
    /// and value, %{.FIELD} of a JSON value, %{header:NAME}, %%, and kcat's %s, %S and %R. Escapes: \n, \t, \0, \xNN.
    /// Short: -f.
    #[arg(long, value_name = "TEMPLATE", value_parser = template, conflicts_with_all = ["print", "key_separator"])]
    pub format: Option<Template>,
    /// The text for a null key or value, except in JSON.
    #[arg(long, value_name = "TEXT", default_value = "null")]
    pub null_value: String,
    #[arg(long = "property", alias = "formatter-property", value_name = "PROPERTY", hide = true,
          value_parser = replaced_by("--print key,value or --format"))]
    _property: Option<String>,
    #[arg(long = "timeout-ms", value_name = "MS", hide = true,
          value_parser = replaced_by("--exit-at-end, or --follow --until +5s,"))]
    _timeout_ms: Option<String>,
    #[command(flatten)]
    pub selection: Box<SelectionArgs>,
    #[command(flatten)]
    pub decoding: Box<DecodingArgs>,
}

impl ConsumeArgs {
    /// Returns the topic names, for use in messages. Skips words that contain `%`, which are templates.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        let words = self.topic_flag.iter().chain(&self.topic).filter(|word| !word.contains('%'));
        words.flat_map(|word| word.split(',')).filter(|topic| !topic.is_empty())
    }

    /// Returns the topics without duplicates, and resolves `-f` to either `follow` or `format`.
    pub fn take_topics(&mut self) -> Result<Vec<String>, ClientError> {
        let words = std::mem::take(&mut self.topic_flag).into_iter().chain(std::mem::take(&mut self.topic));
        let (templates, topics): (Vec<_>, Vec<_>) = words.partition(|word| self.follow_or_format && word.contains('%'));
        let has_format = self.format.is_some() || self.key_separator.is_some() || !self.print.is_empty() || self.count;
        match templates.as_slice() {
            [] => self.follow |= self.follow_or_format,
            [template] if !has_format => {
                self.format = Some(Template::parse(template).map_err(|error| ClientError::usage(error.to_string()))?)
            }
            _ => return Err(ClientError::usage("-f TEMPLATE defines the whole output; leave out other output flags")),
        }

        if self.follow && self.exit_at_end {
            return Err(ClientError::usage("--follow cannot be used with --exit-at-end"));
        }

        // Catch values of other flags that have ended up among the topics.
        let later = topics.get(1..).unwrap_or_default();
        if let Some(number) = later.iter().find(|word| self.count && word.parse::<u64>().is_ok()) {
            return Err(ClientError::usage(format!(
                "--count takes no number; -n {number} stops after so many records"
            )));
        }
        if later.iter().any(|word| word.contains(':') || word == "ago") {
            return Err(ClientError::usage("a time with a space needs quotes, as in --from 'yesterday 14:00'"));
        }

        let mut seen = std::collections::BTreeSet::new();
        let names =
            topics.iter().flat_map(|word| word.split(',')).filter(|name| !name.is_empty() && seen.insert(*name));
        let names: Vec<String> = names.map(str::to_owned).collect();
        if names.is_empty() {
            return Err(ClientError::usage("consume needs a topic; `odradek consume --help` shows examples"));
        }
        Ok(names)
    }
}

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek topic copy orders orders-backup
  odradek topic copy orders-dlq orders --from -2h --rate 100
  odradek topic copy orders orders --to-profile staging --rate 10MiB/s

A missing target is created with the partitions, replication factor and configs of the source. Records are appended to an existing
one. They keep their partition if both topics have as many, and are placed by their keys otherwise. Offsets are not kept.")]
pub struct TopicCopyArgs {
    /// The topic to read.
    #[arg(value_name = "TOPIC")]
    pub source: String,
    /// The topic to write.
    #[arg(value_name = "TARGET_TOPIC")]
    pub target: String,
    /// The highest rate: records per second (500), or bytes (10MiB/s).
    #[arg(long, aliases = ["rate-limit", "throttle"], value_name = "RATE", value_parser = copy_rate)]
    pub rate: Option<CopyRate>,
    /// Continue with new records until interrupted.
    #[arg(long, short)]
    pub follow: bool,
    /// The compression codec of the new batches. Default: that of the source's batches.
    #[arg(long, short = 'z', value_enum)]
    pub compression: Option<CodecName>,
    /// Place keys by this hash, even if the topics have the same number of partitions. Default: the hash that the
    /// target's records follow, or else the source's.
    #[arg(long, value_enum, value_name = "HASH")]
    pub partitioner: Option<KeyPartitioner>,
    /// Write to the cluster of these brokers.
    #[arg(long, value_name = "HOST:PORT,...")]
    pub to_bootstrap: Option<String>,
    /// The client.properties for the cluster to write to. The settings of the source are never used for another
    /// cluster.
    #[arg(long, value_name = "FILE")]
    pub to_command_config: Option<std::path::PathBuf>,
    /// Write to the cluster of this profile.
    #[arg(long, value_name = "PROFILE", conflicts_with = "to_bootstrap")]
    pub to_profile: Option<String>,
    /// The schema registry of the source, for a copy to another cluster. Default: ODRADEK_SCHEMA_REGISTRY,
    /// SCHEMA_REGISTRY, or the source cluster's own.
    #[arg(long, value_name = "URL,...")]
    pub schema_registry: Option<String>,
    /// The schema registry of the other cluster, which must have the records' schemas under the same ids; '' turns
    /// that check off. Default: that cluster's own.
    #[arg(long, value_name = "URL,...")]
    pub to_schema_registry: Option<String>,
    /// Count the records without creating or writing anything.
    #[arg(long, conflicts_with = "follow")]
    pub dry_run: bool,
    #[command(flatten)]
    pub selection: Box<SelectionArgs>,
}

/// A rate limit, in records or bytes per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum CopyRate {
    Records(f64),
    Bytes(u64),
}

#[derive(Clone, Debug, ClapArgs)]
#[command(next_help_heading = "Range")]
pub struct SelectionArgs {
    /// The first record: earliest, latest, an offset (1200), or a time (-1h, 'yesterday 14:00', '2026-01-31 12:00',
    /// @SECONDS, @MILLISECONDS). Times are local; a date after @ is UTC. Default: earliest, but latest for a consumer
    /// that follows without --tail.
    #[arg(long, aliases = ["since", "offset"], value_name = "WHERE", allow_hyphen_values = true, value_parser = start)]
    pub from: Option<StartPosition>,
    /// The same as --from earliest.
    #[arg(long, conflicts_with = "from")]
    pub from_beginning: bool,
    /// Stop before this offset, or select only records whose timestamp is before this time.
    #[arg(long, alias = "to", value_name = "WHERE", allow_hyphen_values = true, value_parser = end)]
    pub until: Option<StartPosition>,
    /// Only the newest N matching records of all partitions together, for each topic.
    #[arg(long, alias = "last", value_name = "N", value_parser = clap::value_parser!(u32).range(..=TAIL_MAX))]
    pub tail: Option<u32>,
    /// Stop after this many matching records.
    #[arg(long, short = 'n', short_alias = 'c', aliases = ["num", "limit", "head"], value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..))]
    pub max_messages: Option<u64>,
    /// Read these partitions only.
    #[arg(long, short, alias = "partitions", value_name = "N,...", value_delimiter = ',', value_parser = partition)]
    pub partition: Vec<i32>,
    /// With read-uncommitted, the records of aborted and open transactions are included.
    #[arg(long, alias = "isolation-level", value_enum, value_name = "LEVEL", default_value = "read-committed")]
    pub isolation: Isolation,
    #[command(flatten)]
    pub filter: FilterArgs,
}

impl SelectionArgs {
    pub fn start(&self) -> Option<StartPosition> {
        self.from.or(self.from_beginning.then_some(StartPosition::Earliest))
    }
}

#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Filters, which must all match")]
pub struct FilterArgs {
    /// The key is this text.
    #[arg(long, short, value_name = "KEY", allow_negative_numbers = true, value_parser = literal)]
    key: Option<Bytes>,
    /// Like --key, in hexadecimal digits.
    #[arg(long, value_name = "DIGITS", value_parser = hexadecimal, conflicts_with = "key")]
    key_hex: Option<Bytes>,
    /// Has no effect, because all partitions are searched for a key.
    #[arg(long = "all-partitions", hide = true)]
    _all_partitions: bool,
    /// The key, the value or a header's value contains this regular expression. Can be repeated.
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    pub grep: Vec<String>,
    /// Ignore case in --grep.
    #[arg(long, short, requires = "grep")]
    pub ignore_case: bool,
    /// Take --grep as plain text.
    #[arg(long, short = 'F', requires = "grep")]
    pub fixed_strings: bool,
    /// The record has this header. Can be repeated.
    #[arg(long, short = 'H', value_name = "NAME[=VALUE]")]
    pub header: Vec<String>,
    /// Fields of the JSON value match a condition, such as to.city=Köln or "total>=50 and state in ('new', 'paid')". It
    /// may have and, or, not, parentheses, in, between, like, ilike and is null. Can be repeated.
    #[arg(long = "where", aliases = ["field", "filter"], value_name = "CONDITION", value_parser = condition)]
    pub conditions: Vec<FieldCondition>,
}

impl FilterArgs {
    pub fn key(&self) -> Option<&Bytes> {
        self.key.as_ref().or(self.key_hex.as_ref())
    }

    pub fn has_hex_key(&self) -> bool {
        self.key_hex.is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.key().is_none() && self.grep.is_empty() && self.header.is_empty() && self.conditions.is_empty()
    }
}

fn template(text: &str) -> Result<Template, TemplateError> {
    match text {
        "json" => Err(TemplateError::Json),
        text => Template::parse(text),
    }
}

fn condition(text: &str) -> Result<FieldCondition, ArgError> {
    FieldCondition::parse(text).map_err(|error| {
        let problem = error.english.trim_end_matches('.');
        ArgError::Condition(match &text[error.span.start..] {
            // The shell has probably taken a comparison such as `>50` for a redirection.
            "" if !text.contains([' ', '<', '>']) => format!("{problem}; a shell needs the condition in quotes"),
            "" => problem.to_owned(),
            rest => format!("at `{rest:.20}`: {problem}"),
        })
    })
}

pub(super) fn partition(text: &str) -> Result<i32, ArgError> {
    text.trim().parse().ok().filter(|partition| *partition >= 0).ok_or(Expected("partitions from 0, as 3 or 0,1,2"))
}

fn hexadecimal(text: &str) -> Result<Bytes, ArgError> {
    hex::decode(text).map(Bytes::from).map_err(|_| Expected("two hexadecimal digits for each byte, as 00ff"))
}

pub(super) fn copy_rate(text: &str) -> Result<CopyRate, ArgError> {
    let amount = text.strip_suffix("/s").unwrap_or(text);
    // Only a trailing `B` means bytes, because `10k` could mean records as well as bytes.
    let rate = if amount.ends_with(['B', 'b']) {
        units::bytes(amount).ok().filter(|bytes| *bytes > 0).map(CopyRate::Bytes)
    } else {
        crate::args::perf::rate(amount).ok().map(CopyRate::Records)
    };
    rate.ok_or(Expected("records per second, as 500, or bytes, as 10MiB/s"))
}
