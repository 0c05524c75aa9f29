//! `odradek dlq replay`: appends the originals of dead letters to their topics. A preview takes the same way without a producer.
//!
//! One run writes each original once, even if a failover has repeated its letter. Nothing is stored between runs, so each ends with
//! the letters at which the next one continues.

use std::collections::{BTreeMap, HashSet};

use odradek_client::dead_letters::{self, DeadLetter, LetterOrigin, LetterOriginal};
use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::partitioner::partition_of;
use odradek_client::kafka::producer::Producer;
use odradek_terminal::output::{self, Page, Table, counted};
use serde::Serialize;

use super::reader::LetterReader;
use crate::args::records::DlqReplayArgs;
use crate::args::{Acks, CodecName};
use crate::commands::consume::interrupt::Interrupt;
use crate::commands::copy::{CopyPacer, copy_of};
use crate::commands::unasked::RetentionWarning;
use crate::commands::{Context, produce};

/// Bounds the records that the next run may repeat after a failure.
const UNCONFIRMED_MAX: u64 = 1000;

#[derive(Clone, Default, Serialize)]
struct ReplayReport {
    dry_run: bool,
    /// By the topic that is written.
    topics: BTreeMap<String, ReplayVolume>,
    /// Letters for a record that had an earlier one.
    repeated: usize,
    /// Letters without a copy whose record is deleted.
    deleted: usize,
    /// Records of which only the key and the value are left.
    without_headers: usize,
    /// The arguments with which the next run continues.
    next_letters: Vec<String>,
}

#[derive(Clone, Default, Serialize)]
struct ReplayVolume {
    records: usize,
    bytes: u64,
}

pub async fn run(context: &Context, command: &DlqReplayArgs) -> Result<(), ClientError> {
    let reader = LetterReader::open(context, &command.group, &command.selection).await?;
    let report = ReplayReport { dry_run: !command.execute, ..Default::default() };
    let mut replay = LetterReplay {
        context,
        command,
        targets: BTreeMap::new(),
        seen: HashSet::new(),
        pacer: command.rate.map(|rate| CopyPacer::new(rate, context.world.instant())),
        positions: reader.starts.clone(),
        confirmed: report.clone(),
        report,
        reader,
    };
    if let Some(name) = &command.to_topic {
        if name == replay.reader.topic() {
            return Err(ClientError::usage(format!(
                "{name} has the letters themselves; name another topic with --to-topic"
            )));
        }
        replay.targets.insert(name.clone(), ReplayTarget::new(context, command, context.topic(name).await?).await?);
    }
    let mut interrupt = if command.execute { Interrupt::catch()? } else { Interrupt::default() };
    let outcome = match interrupt.or(replay.write_all()).await {
        Some(Err(error)) => Err(error),
        _ => replay.confirm().await,
    };
    replay.reader.note_skipped();
    let report = &replay.confirmed;
    if outcome.is_ok() || command.execute && !report.topics.is_empty() {
        output::print_verdict(context.output, report, |report| page(context, report))?;
    }
    outcome?;
    interrupt.exit_if_caught();
    if command.execute && report.deleted > 0 { Err(output::reported()) } else { Ok(()) }
}

struct LetterReplay<'a> {
    context: &'a Context,
    command: &'a DlqReplayArgs,
    reader: LetterReader,
    targets: BTreeMap<String, ReplayTarget>,
    /// With the record's timestamp, if it is known: a restore or a failover may use an offset again.
    seen: HashSet<(LetterOrigin, Option<i64>)>,
    pacer: Option<CopyPacer>,
    /// Behind the last letter that `report` includes.
    positions: BTreeMap<i32, i64>,
    report: ReplayReport,
    /// `report` at the last time when brokers had acknowledged all of its records.
    confirmed: ReplayReport,
}

struct ReplayTarget {
    partition_count: usize,
    /// `None` in a preview.
    producer: Option<Producer>,
    expiry: RetentionWarning,
}

impl LetterReplay<'_> {
    async fn write_all(&mut self) -> Result<(), ClientError> {
        for count in 1..=self.command.selection.limit.unwrap_or(u64::MAX) {
            let Some((letter, original)) = self.reader.next().await? else { break };
            self.write(&letter, &original).await?;
            self.positions.insert(letter.partition, letter.record.offset.0 + 1);
            let is_full =
                self.targets.values().flat_map(|target| &target.producer).any(|producer| !producer.has_room());
            if is_full || count % UNCONFIRMED_MAX == 0 {
                self.confirm().await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self, letter: &DeadLetter, original: &LetterOriginal) -> Result<(), ClientError> {
        let Self { context, command, .. } = *self;
        let Some(mut record) = original.record().cloned().map(copy_of) else {
            self.report.deleted += 1;
            return Ok(());
        };
        let is_whole = matches!(original, LetterOriginal::Whole(_));
        if !self.seen.insert((letter.origin.clone(), record.timestamp.filter(|_| is_whole).map(|time| time.0))) {
            self.report.repeated += 1;
            return Ok(());
        }
        record.timestamp.take_if(|_| command.new_timestamps);
        let pacer = self.pacer.as_mut().filter(|_| command.execute);
        if let Some(due) = pacer.and_then(|pacer| pacer.admit(record.size(), context.world.instant())) {
            self.confirm().await?;
            context.world.clock.sleep_until(due).await;
        }
        let name = command.to_topic.as_ref().unwrap_or(&letter.origin.topic);
        let target = match self.targets.get_mut(name) {
            Some(target) => target,
            None => {
                let topic = dead_letters::find_topic(context, name).await?;
                let topic = topic.ok_or_else(|| ClientError::no_topic(name).with_remedy("--to-topic names another"))?;
                let target = ReplayTarget::new(context, command, topic).await?;
                self.targets.entry(name.clone()).or_insert(target)
            }
        };
        let own = letter.origin.partition as usize;
        let partition = match &record.key {
            Some(key) if *name != letter.origin.topic || own >= target.partition_count => {
                partition_of(key, target.partition_count)
            }
            _ => own % target.partition_count,
        };
        target.expiry.check_timestamp(record.timestamp.filter(|timestamp| timestamp.0 >= 0));
        if let Some(producer) = &mut target.producer {
            producer.append(partition as i32, &record)?;
        }
        let volume = self.report.topics.entry(name.clone()).or_default();
        volume.records += 1;
        volume.bytes += record.size() as u64;
        self.report.without_headers += usize::from(!is_whole);
        Ok(())
    }

    async fn confirm(&mut self) -> Result<(), ClientError> {
        for producer in self.targets.values_mut().flat_map(|target| &mut target.producer) {
            let remedy = "some of the last records may be written although they are not counted";
            producer
                .flush()
                .await
                .map_err(|error| if error.lacks_permission() { error } else { error.with_remedy(remedy) })?;
            producer.take_written();
        }
        self.confirmed = ReplayReport { next_letters: self.reader.remainder(&self.positions), ..self.report.clone() };
        Ok(())
    }
}

impl ReplayTarget {
    async fn new(context: &Context, command: &DlqReplayArgs, mut topic: TopicClient) -> Result<Self, ClientError> {
        if topic.topic_config("cleanup.policy").await.is_some_and(|policy| policy.contains("compact")) {
            output::note(&format!(
                "warning: {} is compacted, so a replayed record replaces newer values of its key",
                topic.topic
            ));
        }
        let expiry = RetentionWarning::new(&mut topic, "--new-timestamps prevents that").await;
        let partition_count = topic.partitions.len();
        let settings = produce::settings(&mut topic, Acks::All, CodecName::None, context.options.timeout).await;
        let producer = if command.execute { Some(Producer::new(topic, settings).await?) } else { None };
        Ok(Self { partition_count, producer, expiry })
    }
}

fn page(context: &Context, report: &ReplayReport) -> Page {
    let rows = report
        .topics
        .iter()
        .map(|(name, one)| [name.clone(), one.records.to_string(), context.output.bytes(one.bytes)]);
    let notes = [
        (report.repeated, "Left out, because an earlier letter has the same record"),
        (report.deleted, "Left out, because the record is deleted and was not copied"),
        (report.without_headers, "Without headers and timestamp, because the record is deleted"),
    ];
    let notes = notes
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, note)| format!("{note}: {}.", counted(*count, "letter")));
    let page = Page::from(Table::new(&["TOPIC", "RECORDS", "SIZE"], rows).if_empty("Found no records to replay."))
        .lines(notes);
    let records = counted(report.topics.values().map(|one| one.records).sum(), "record");
    if report.topics.is_empty() {
        page
    } else if report.dry_run {
        page.line(format!("This appends {records}, for all groups that read there."))
            .line("Nothing is written yet. Repeat with --execute.")
    } else {
        let next = report.next_letters.join(" ");
        page.line(format!("Replayed {records}. The letters stay, so the same command would repeat that."))
            .lines((!next.is_empty()).then(|| format!("To continue behind them, name these letters: {next}")))
    }
}
