//! `odradek produce`: writes lines of standard input as records.

mod charset;
mod csv;
mod encoding;
mod lines;
mod plain_text;

use std::collections::BTreeMap;
use std::io;
use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::partitioner::{KeyPartitioner, StickyPartitioner};
use odradek_client::kafka::placement::{KeyPlacement, KeySample, PlacementEvidence};
use odradek_client::kafka::producer::{
    IDEMPOTENT_IN_FLIGHT_MAX, Producer, ProducerRecord, ProducerSettings, WrittenBatch,
};
use odradek_client::kafka::watcher::TopicWatcher;
use odradek_client::kafka::{TopicClient, no_partition};
use odradek_client::text::json::{self, ParsedLine};
use odradek_terminal::output;
use serde::Serialize;

use self::csv::CsvRows;
use self::encoding::RecordEncoder;
use self::lines::{LineRounds, TextOptions};
use super::routing::KeyRouter;
use super::unasked::RetentionWarning;
use super::{Context, unasked};
use crate::args::{Acks, CodecName, ProduceArgs, ProduceFormat};

/// The batch size limit, unless the topic's `max.message.bytes` requires a lower one. It is about half of Kafka's
/// default for that config.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Sampling the start of an export, to detect its partitioner, stops at this many keys, or after the round of lines
/// that reaches `SAMPLE_BYTES_MAX`.
const SAMPLE_KEYS_MAX: usize = 256;
const SAMPLE_BYTES_MAX: usize = 16 << 20;
/// How long sampling an export may delay the first record.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
const REPARTITION: &str = "--repartition places records by their keys";

#[derive(Serialize)]
struct ProduceSummary {
    topic: String,
    records: i64,
    partitions: Vec<WrittenPartition>,
}

#[derive(Serialize)]
struct WrittenPartition {
    partition: i32,
    records: i64,
    /// `None` if the broker returned no offset, as with acks=0.
    first_offset: Option<i64>,
    last_offset: Option<i64>,
}

pub async fn execute(context: &Context, command: ProduceArgs) -> Result<(), ClientError> {
    if command.format == ProduceFormat::Json && (command.key_separator.is_some() || command.null_value.is_some()) {
        let problem =
            "lines of --format json contain keys and nulls themselves; leave out --key-separator and --null-value";
        return Err(ClientError::usage(problem));
    }
    if command.format == ProduceFormat::Csv && command.key.is_some() {
        return Err(ClientError::usage("rows of --format csv contain their keys; leave out --key"));
    }

    let input = InputParser::new(&command)?;
    // Load the schema files first, so that a mistyped file name does not auto-create the topic.
    let store = encoding::open_store(context, &command)?;
    let timeout = context.options.timeout;
    let topic = command.topic().to_owned();
    let mut cluster = unasked::topic_to_write(context, &topic).await?;
    if let Some(wanted) = command.partition.filter(|wanted| !cluster.partitions.contains_key(wanted)) {
        return Err(no_partition(&topic, cluster.partitions.len(), wanted));
    }

    let encoder = RecordEncoder::new(context, &command, store, &cluster).await?;
    let settings = settings(&mut cluster, command.acks, command.compression, timeout).await;
    let watcher = TopicWatcher::start(&cluster);
    let expiry = RetentionWarning::new(&mut cluster, "--new-timestamps gives records the current time").await;
    let mut router = KeyRouter::new(&topic, placement(&command, &cluster).await);
    let mut producer = Producer::new(cluster, settings).await?;

    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        eprintln!("Each line becomes a record of {topic}. Ctrl-D ends the input.");
    }
    let mut summary = BTreeMap::new();
    let writer = LineWriter { input, encoder, router: &mut router };
    let outcome = write_all(context, writer, &watcher, expiry, &mut producer, &mut summary).await;
    router.warn_of_kept(producer.partitions().len(), REPARTITION);
    note(&mut summary, producer.take_written());

    let partitions: Vec<WrittenPartition> = summary.into_values().collect();
    let records = partitions.iter().map(|partition| partition.records).sum();
    let summary = ProduceSummary { topic, records, partitions };
    match outcome {
        Ok(()) => output::print(context.output, &summary, text),
        Err(error) => {
            if summary.records > 0 {
                let written = if summary.records == 1 { "record was" } else { "records were" };
                eprintln!("odradek: {} {written} written before it failed", summary.records);
            }
            Err(error)
        }
    }
}

/// Chooses how keys are mapped to partitions. The topic is sampled to detect its partitioner only if keys may decide
/// the partitions.
async fn placement(command: &ProduceArgs, topic: &TopicClient) -> KeyPlacement {
    let has_keys = command.key.is_some() || command.key_separator.is_some() || command.format != ProduceFormat::Lines;
    let unused = (!has_keys || command.partition.is_some()).then_some(KeyPartitioner::Murmur2);
    KeyPlacement::chosen_or_detected(command.partitioner.or(unused), topic).await
}

/// Samples the keys and partitions at the start of an export, without consuming the lines. Invalid lines are skipped
/// here, and reported when they are produced.
async fn sample_export(context: &Context, rounds: &mut LineRounds) -> KeySample {
    let mut sample = KeySample::new();
    let mut bytes = rounds.look_ahead().await.map_or(0, |lines| add_keys(&mut sample, lines));
    let further = async {
        while sample.len() < SAMPLE_KEYS_MAX && bytes < SAMPLE_BYTES_MAX {
            let Some(lines) = rounds.look_ahead().await else { break };
            bytes += add_keys(&mut sample, lines);
        }
    };
    // If the input arrives slowly, use the sample collected so far.
    let _ = context.world.timeout(SAMPLE_TIMEOUT, further).await;
    sample
}

/// Adds the keys and partitions in these JSON lines to `sample`, and returns the lines' size in bytes.
fn add_keys(sample: &mut KeySample, lines: &[Bytes]) -> usize {
    let records = lines.iter().filter_map(|line| json::read(line).ok());
    let keys = records.filter_map(|line| line.record.key.filter(|key| !key.is_empty()).zip(line.partition));
    for key in keys {
        if sample.len() == SAMPLE_KEYS_MAX {
            break;
        }
        sample.insert(key);
    }
    lines.iter().map(|line| line.len() + 1).sum()
}

/// Returns the settings for a producer that does not linger, with a batch size below the topic's size limit if that
/// config can be read.
pub(super) async fn settings(
    cluster: &mut TopicClient,
    acks: Acks,
    codec: CodecName,
    timeout: Duration,
) -> ProducerSettings {
    let limit = cluster.topic_config("max.message.bytes").await.and_then(|limit| limit.parse::<usize>().ok());
    ProducerSettings {
        acks: acks.code(),
        codec: codec.into(),
        // Using half of the limit leaves room for the last record's framing, and for a codec that expands its input.
        batch_bytes: limit.map_or(BATCH_BYTES_MAX, |limit| BATCH_BYTES_MAX.min(limit / 2)),
        linger: Duration::ZERO,
        in_flight: IDEMPOTENT_IN_FLIGHT_MAX,
        timeout,
    }
}

/// Produces lines until standard input ends. If a line is invalid, the records that were already appended are still
/// written.
async fn write_all(
    context: &Context,
    mut writer: LineWriter<'_>,
    watcher: &TopicWatcher,
    mut expiry: RetentionWarning,
    producer: &mut Producer,
    summary: &mut BTreeMap<i32, WrittenPartition>,
) -> Result<(), ClientError> {
    let mut partitions = producer.partitions();
    // Records without a key or a given partition go to one partition per round of input lines, rotating through the
    // partitions.
    let mut turns = StickyPartitioner::new(partitions.clone(), context.world.entropy.next_u64());

    let mut rounds = lines::read_stdin(&context.world, TextOptions::of(writer.input.command));
    if let Some(rows) = &mut writer.input.csv {
        rows.find_separator(&mut rounds).await?;
    }
    let command = writer.input.command;
    let is_export = command.repartition && command.format == ProduceFormat::Json;
    if is_export && writer.router.placement.evidence == PlacementEvidence::NoKeys {
        writer.router.placement = KeyPlacement::inherited_from_export(&sample_export(context, &mut rounds).await);
    }

    let mut line_number = 0;
    loop {
        note(summary, producer.take_written());
        if !producer.has_room() {
            producer.step(None).await?;
            continue;
        }

        // Finish a due metadata refresh first, because a steady stream of lines would keep cancelling it below.
        if producer.is_refresh_due() {
            producer.step(Some(context.world.instant())).await?;
            continue;
        }

        let lines = tokio::select! {
            biased;
            lines = rounds.recv() => lines,
            stepped = producer.step(None) => {
                stepped?;
                continue;
            }
        };
        let lines = match lines {
            None => {
                producer.flush().await?;
                return writer.input.csv.as_ref().map_or(Ok(()), CsvRows::finish);
            }
            Some(Ok(lines)) => lines,
            Some(Err(error)) => {
                producer.flush().await?;
                return Err(ClientError::failed(format!("standard input, {error}")));
            }
        };

        if watcher.partition_count() > partitions.len() {
            producer.grow_to(watcher.partition_count());
            partitions = producer.partitions();
            turns = StickyPartitioner::new(partitions.clone(), context.world.entropy.next_u64());
        }

        turns.next();
        for line in lines {
            line_number += 1;
            if let Err(problem) = writer.append(producer, line, partitions.len(), turns.current()).await {
                producer.flush().await?;
                return Err(problem
                    .into_failure()
                    .reworded(|cause| format!("standard input, line {line_number}: {cause}")));
            }
            expiry.check(producer);
        }
    }
}

/// Parses and encodes an input line, and appends the record to its partition.
struct LineWriter<'a> {
    input: InputParser<'a>,
    encoder: RecordEncoder<'a>,
    router: &'a mut KeyRouter,
}

impl LineWriter<'_> {
    async fn append(
        &mut self,
        producer: &mut Producer,
        line: Bytes,
        partition_count: usize,
        keyless_partition: i32,
    ) -> Result<(), ClientError> {
        let Self { input, encoder, router } = self;
        let command = input.command;
        if input.csv.is_none() && (is_filler(&line, command) || encoder.skips(&line)) {
            return Ok(());
        }
        let Some(ParsedLine { mut record, partition: named, encodings }) = input.record(line)? else { return Ok(()) };
        encoder.encode(&mut record, encodings).await?;

        match (command.partition, named) {
            (Some(partition), _) => producer.append(partition, &record),
            (None, Some(partition)) if !command.repartition => {
                if usize::try_from(partition).is_ok_and(|index| index >= partition_count) {
                    return producer.append(partition, &record).map_err(|error| error.with_remedy(REPARTITION));
                }
                producer.append(partition, &record)?;
                router.keep(&record, partition, partition_count);
                Ok(())
            }
            _ => producer.append(router.place(&record, partition_count).unwrap_or(keyless_partition), &record),
        }
    }
}

fn note(summary: &mut BTreeMap<i32, WrittenPartition>, written: Vec<WrittenBatch>) {
    for written in written {
        let first = (written.base_offset >= 0).then_some(written.base_offset);
        let new = WrittenPartition { partition: written.partition, records: 0, first_offset: first, last_offset: None };
        let partition = summary.entry(written.partition).or_insert(new);
        partition.records += written.records;
        partition.last_offset = first.map(|first| first + written.records - 1);
    }
}

fn text(summary: &ProduceSummary) -> String {
    let place = |partition: &WrittenPartition| match (partition.first_offset, partition.last_offset) {
        (Some(first), Some(last)) if first == last => format!("{} at offset {first}", partition.partition),
        (Some(first), Some(last)) => format!("{} at offsets {first} to {last}", partition.partition),
        _ => format!("{} without acknowledgement", partition.partition),
    };
    let places: Vec<String> = summary.partitions.iter().map(place).collect();
    match summary.records {
        0 => format!("nothing was written to {}", summary.topic),
        1 => format!("1 record is in {}: partition {}", summary.topic, places.join("; partition ")),
        n => format!("{n} records are in {}: partition {}", summary.topic, places.join("; partition ")),
    }
}

impl From<CodecName> for odradek_records::Codec {
    fn from(codec: CodecName) -> Self {
        match codec {
            CodecName::None => Self::None,
            CodecName::Gzip => Self::Gzip,
            CodecName::Snappy => Self::Snappy,
            CodecName::Lz4 => Self::Lz4,
            CodecName::Zstd => Self::Zstd,
        }
    }
}

/// Turns lines into records.
struct InputParser<'a> {
    command: &'a ProduceArgs,
    csv: Option<CsvRows>,
    has_warned: bool,
}

impl<'a> InputParser<'a> {
    fn new(command: &'a ProduceArgs) -> Result<Self, ClientError> {
        let csv = (command.format == ProduceFormat::Csv).then(|| CsvRows::new(command.key_separator.as_deref()));
        Ok(Self { command, csv: csv.transpose()?, has_warned: false })
    }

    /// Returns the record that `line` completes, if any.
    fn record(&mut self, line: Bytes) -> Result<Option<ParsedLine>, ClientError> {
        let command = self.command;
        let separator = command.key_separator.as_deref();
        let mut parsed = if let Some(rows) = &mut self.csv {
            let Some((key, value)) = rows.push(&line)? else { return Ok(None) };
            self.with_nulls(Some(key), value)
        } else if command.format == ProduceFormat::Json {
            json::read(&line).map_err(|error| ClientError::failed(error.to_string()))?
        } else {
            if !self.has_warned && separator.is_some_and(|separator| csv::is_suspected(&line, separator)) {
                self.has_warned = true;
                output::note(
                    "warning: this looks like CSV; its quotes and a line `sep=` are stored without --format csv",
                );
            }
            let (key, value) = split(line, separator)?;
            self.with_nulls(key, value)
        };

        let record = &mut parsed.record;
        record.key = record.key.take().or_else(|| command.key.clone());
        if command.new_timestamps {
            record.timestamp = None;
        }
        let headers = command.header.iter();
        record.headers.extend(headers.map(|(name, value)| (name.clone().into(), Some(value.clone().into()))));
        Ok(Some(parsed))
    }

    fn with_nulls(&self, key: Option<Bytes>, value: Bytes) -> ParsedLine {
        let null = self.command.null_value.as_deref().map(str::as_bytes);
        let [key, value] = [key, Some(value)].map(|part| part.filter(|bytes| null != Some(bytes.as_ref())));
        ParsedLine { record: ProducerRecord { key, value, ..ProducerRecord::default() }, ..ParsedLine::default() }
    }
}

/// Returns true if a line is blank and cannot be a record. Without JSON or a key separator, a blank line is a valid
/// value.
fn is_filler(line: &Bytes, command: &ProduceArgs) -> bool {
    line.trim_ascii().is_empty()
        && (command.format == ProduceFormat::Json || split(line.clone(), command.key_separator.as_deref()).is_err())
}

/// Splits a line at the first separator.
fn split(line: Bytes, separator: Option<&[u8]>) -> Result<(Option<Bytes>, Bytes), ClientError> {
    let Some(separator) = separator.filter(|separator| !separator.is_empty()) else { return Ok((None, line)) };
    match memchr::memmem::find(&line, separator) {
        Some(at) => Ok((Some(line.slice(..at)), line.slice(at + separator.len()..))),
        None => Err(ClientError::failed(format!(
            "the key separator {:?} is missing; for a record without a key, write the text of --null-value as its key",
            String::from_utf8_lossy(separator)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_split_at_the_first_separator() {
        for (line, separator, key, value) in [
            ("a:b:c", Some(":"), Some("a"), "b:c"),
            ("a=>b", Some("=>"), Some("a"), "b"),
            (":b", Some(":"), Some(""), "b"),
            ("a:b", None, None, "a:b"),
            ("a:b", Some(""), None, "a:b"),
        ] {
            let found = split(Bytes::from(line), separator.map(str::as_bytes));
            assert_eq!(found.expect(line), (key.map(Bytes::from), Bytes::from(value)), "{line}");
        }
        assert!(split("b".into(), Some(b":")).is_err() && split(Bytes::new(), Some(b":")).is_err());
    }
}
