//! `odradek topic copy`: writes the selected records of one topic to another, with their keys, headers and timestamps.
//! Without `--compression`, the codec is chosen from the source batches of each fetch.
//!
//! The producer is idempotent if the target cluster supports that, so one run writes each record once. Records that
//! share their source and target partitions keep their order.

use std::time::Duration;

use odradek_client::ClusterOptions;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::kafka::placement::{KeyPlacement, PlacementEvidence};
use odradek_client::kafka::producer::{Producer, ProducerRecord};
use odradek_client::kafka::watcher::TopicWatcher;
use odradek_client::text::units;
use odradek_common::security::NodeKind;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_operations::Client;
use odradek_operations::cluster::identity::wrong_port;
use odradek_records::Record;
use odradek_terminal::output;
use serde::Serialize;

use super::consume::interrupt::Interrupt;
use super::consume::reader::TopicReader;
use super::consume::window::ReadWindow;
use super::routing::KeyRouter;
use super::schema_ids::SchemaComparison;
use super::unasked::RetentionWarning;
use super::{Context, denials, produce};
use crate::args::records::{CopyRate, TopicCopyArgs};
use crate::args::{Acks, CodecName, StartPosition};

/// A record may be sent this much ahead of its scheduled time, so that rate-limited records still form batches.
const PACE_AHEAD: Duration = Duration::from_millis(20);
/// The most time that the rate limiter catches up on after a stall, so that a longer pause does not cause a longer
/// burst.
const PACE_BEHIND: Duration = Duration::from_millis(250);
const DECODED_COPY: &str =
    "pipe `odradek consume --decode -o json` with this filter into `odradek produce --format json --encode`";

#[derive(Default, Serialize)]
struct CopySummary {
    source: String,
    target: String,
    /// True if the target topic did not exist before the copy.
    target_is_new: bool,
    dry_run: bool,
    records: u64,
    /// The total size of the keys, values and headers.
    bytes: u64,
}

pub async fn run(context: &Context, command: TopicCopyArgs) -> Result<(), ClientError> {
    let from = command.selection.start().unwrap_or(StartPosition::Earliest);
    let window = ReadWindow { from, until: command.selection.until, follows: command.follow };
    let mut reader = TopicReader::open(context, &command.source, &command.selection, window).await?;
    if !command.follow {
        // Fail before anything is written, because repeating a partial copy would duplicate its records.
        reader.await_gaps().await?;
        reader.check_gaps()?;
    }

    let target_context = &target_context(context, &command).await?;
    let of_target = |error: ClientError| {
        let grant = format!("--operation create,write,describe-configs {}", denials::topics([&command.target]));
        let is_other =
            command.to_bootstrap.is_some() || command.to_profile.is_some() || command.to_command_config.is_some();
        denials::explain(
            target_context,
            error,
            &grant,
            if is_other { "--to-command-config" } else { "--command-config" },
        )
    };

    let bootstrap = target_context.bootstrap()?;
    let existing = tokio::select! {
        found = find_target(target_context, &command.target, &reader.consumer.cluster) => found,
        error = wrong_port(&target_context.world, NodeKind::Broker, &bootstrap) => Err(error),
    };
    let existing = existing.map_err(of_target)?;

    let brokers = target_context.each_broker().await.map_err(of_target)?;
    let is_same_cluster = brokers.cluster_id == reader.consumer.cluster.brokers.cluster_id;
    let mut schemas = if is_same_cluster {
        None
    } else {
        SchemaComparison::new(context, &reader.consumer.cluster, target_context, &command).await?
    };

    let mut summary = CopySummary {
        source: command.source.clone(),
        target: command.target.clone(),
        target_is_new: existing.is_none(),
        dry_run: command.dry_run,
        ..Default::default()
    };

    let mut interrupt = Interrupt::default();
    if command.dry_run {
        count(&mut reader, &mut schemas, &mut summary).await?;
    } else {
        // A copy that its first records show to be impossible leaves no empty topic behind.
        let may_be_refused = schemas.is_some() || !command.selection.filter.is_empty();
        let first =
            if may_be_refused && !command.follow { next_records(&mut reader, &mut schemas).await? } else { None };
        let target = match existing {
            Some(target) => target,
            None => {
                let created = TopicClient::create_like(brokers, &command.target, &mut reader.consumer.cluster).await;
                // An error with missing rights comes from reading the source's configs. Clear them, so that the remedy
                // suggests the full grant for the source.
                created.map_err(|error| {
                    if error.missing_rights.is_empty() { of_target(error) } else { error.for_lack_of([]) }
                })?
            }
        };

        let placement = placement(&command, &reader.consumer.cluster, &target).await;
        let mut writer =
            CopyWriter::new(context, &command, target, placement, &mut summary).await.map_err(of_target)?;

        interrupt = Interrupt::catch()?;
        let copied = interrupt.or(writer.copy(first.unwrap_or_default(), &mut reader, &mut schemas)).await;
        reader.progress.clear();
        writer.finish(copied.unwrap_or(Ok(()))).await.map_err(|failure| match failure {
            CopyFailure::Source(error) => error,
            CopyFailure::Target(error) => of_target(error),
        })?;
    }

    reader.progress.clear();
    output::print(context.output, &summary, text)?;
    interrupt.exit_if_caught();
    if !command.follow || command.selection.until.is_some() {
        reader.check_gaps()?;
    }
    reader.consumer.check_complete()
}

async fn target_context(context: &Context, command: &TopicCopyArgs) -> Result<Context, ClientError> {
    let bootstrap = command.to_bootstrap.clone();
    let profile = command.to_profile.clone();
    let command_config = command.to_command_config.clone();
    if bootstrap.is_none() && profile.is_none() && command_config.is_none() {
        return Ok(context.clone());
    }
    let options = ClusterOptions { bootstrap, profile, command_config, admin: None, ..context.options.clone() };
    Ok(Context { client: Client::other_cluster(options).await?, output: context.output })
}

async fn find_target(context: &Context, name: &str, source: &TopicClient) -> Result<Option<TopicClient>, ClientError> {
    match context.topic(name).await {
        Ok(target) if target.topic == source.topic && target.brokers.cluster_id == source.brokers.cluster_id => {
            Err(ClientError::usage(format!(
                "{name} is both source and target; name another topic, or another cluster with --to-profile"
            )))
        }
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        target => target.map(Some),
    }
}

/// Chooses how keys are partitioned in the target. Without `--partitioner`, a target that has no keyed records and a
/// different partition count inherits the source's partitioner, because the source's producers are likely to write to
/// it next.
async fn placement(command: &TopicCopyArgs, source: &TopicClient, target: &TopicClient) -> KeyPlacement {
    let placement = KeyPlacement::chosen_or_detected(command.partitioner, target).await;
    if placement.evidence != PlacementEvidence::NoKeys {
        placement
    } else if source.partitions.len() == target.partitions.len() {
        // No partitioner is needed: records keep their partition numbers, unless a topic grows during the copy.
        KeyPlacement::UNKNOWN
    } else {
        KeyPlacement::inherited_from(source).await
    }
}

/// Returns the next records, unless the filter cannot read them or they would mean something else in the target.
async fn next_records(
    reader: &mut TopicReader,
    schemas: &mut Option<SchemaComparison>,
) -> Result<Option<Vec<FetchedRecords>>, ClientError> {
    let found = reader.next().await?;
    reader.filter.check_readable(DECODED_COPY)?;
    if let Some((schemas, found)) = schemas.as_mut().zip(found.as_ref()) {
        schemas.check(found).await?;
    }
    Ok(found)
}

async fn count(
    reader: &mut TopicReader,
    schemas: &mut Option<SchemaComparison>,
    summary: &mut CopySummary,
) -> Result<(), ClientError> {
    while let Some(found) = next_records(reader, schemas).await? {
        for record in found.into_iter().flat_map(|fetched| fetched.records) {
            summary.records += 1;
            summary.bytes += copy_of(record).size() as u64;
        }
    }
    Ok(())
}

pub fn copy_of(record: Record) -> ProducerRecord {
    let headers = record.headers.into_iter().map(|header| (header.key, header.value)).collect();
    ProducerRecord { key: record.key, value: record.value, headers, timestamp: Some(record.timestamp) }
}

fn text(summary: &CopySummary) -> String {
    format!(
        "{} {} ({}) from {} to {}{}",
        if summary.dry_run { "would copy" } else { "copied" },
        output::counted(summary.records as usize, "record"),
        output::bytes(summary.bytes),
        summary.source,
        if summary.target_is_new { "the new topic " } else { "" },
        summary.target
    )
}

/// The side on which a copy failed. The two clusters need different remedies in the error message.
enum CopyFailure {
    Source(ClientError),
    Target(ClientError),
}

struct CopyWriter<'a> {
    world: World,
    producer: Producer,
    watcher: TopicWatcher,
    pacer: Option<CopyPacer>,
    keeps_codec: bool,
    router: KeyRouter,
    /// True if keys are repartitioned even if the topics have the same number of partitions.
    repartitions: bool,
    expiry: RetentionWarning,
    summary: &'a mut CopySummary,
}

impl<'a> CopyWriter<'a> {
    async fn new(
        context: &Context,
        command: &TopicCopyArgs,
        mut target: TopicClient,
        placement: KeyPlacement,
        summary: &'a mut CopySummary,
    ) -> Result<Self, ClientError> {
        if target.topic_config("message.timestamp.type").await.is_some_and(|kind| kind == "LogAppendTime") {
            output::note(&format!("{} has LogAppendTime, so its records get the time of the copy", target.topic));
        }
        let expiry = RetentionWarning::new(&mut target, "a copy keeps the timestamps").await;

        let codec = command.compression.unwrap_or(CodecName::None);
        let keeps_codec = command.compression.is_none();
        let settings = produce::settings(&mut target, Acks::All, codec, context.options.timeout).await;
        let watcher = TopicWatcher::start(&target);
        let router = KeyRouter::new(&target.topic, placement);
        let repartitions = command.partitioner.is_some();
        let producer = Producer::new(target, settings).await?;
        let pacer = command.rate.map(|rate| CopyPacer::new(rate, context.world.instant()));

        Ok(Self {
            world: context.world.clone(),
            producer,
            watcher,
            pacer,
            keeps_codec,
            router,
            repartitions,
            expiry,
            summary,
        })
    }

    async fn copy(
        &mut self,
        first: Vec<FetchedRecords>,
        reader: &mut TopicReader,
        schemas: &mut Option<SchemaComparison>,
    ) -> Result<(), CopyFailure> {
        let mut next = Some(first);
        while let Some(found) = next {
            let partition_count = self.watcher.partition_count();
            self.producer.grow_to(partition_count);
            let is_alike = !self.repartitions && partition_count == reader.consumer.cluster.partitions.len();

            for fetched in found {
                if self.keeps_codec {
                    self.producer.compress_with(reader.consumer.codec(fetched.partition));
                }
                for record in fetched.records.into_iter().map(copy_of) {
                    let own = fetched.partition % partition_count as i32;
                    let partition = if is_alike {
                        self.router.keep(&record, own, partition_count);
                        own
                    } else {
                        self.router.place(&record, partition_count).unwrap_or(own)
                    };

                    self.wait_for_turn(reader, record.size()).await.map_err(CopyFailure::Target)?;
                    self.producer.append(partition, &record).map_err(CopyFailure::Target)?;
                }
            }
            self.flush(reader).await.map_err(CopyFailure::Target)?;
            next = next_records(reader, schemas).await.map_err(CopyFailure::Source)?;
        }
        Ok(())
    }

    async fn wait_for_turn(&mut self, reader: &mut TopicReader, bytes: usize) -> Result<(), ClientError> {
        let due = self.pacer.as_mut().and_then(|pacer| pacer.admit(bytes, self.world.instant()));
        if due.is_some() || !self.producer.has_room() {
            self.flush(reader).await?;
        }
        if let Some(due) = due {
            self.world.clock.sleep_until(due).await;
        }
        Ok(())
    }

    async fn flush(&mut self, reader: &mut TopicReader) -> Result<(), ClientError> {
        self.producer.flush().await?;
        self.count_written();
        self.expiry.check(&self.producer);
        if reader.progress.is_due() {
            let records = units::count(self.summary.records);
            let bytes = output::bytes(self.summary.bytes);
            let total = reader.progress.offsets_total.map(|total| format!(" of at most {}", units::count(total)));
            reader.progress.show(&format!("copied {records}{} records, {bytes}", total.unwrap_or_default()));
        }
        Ok(())
    }

    /// Flushes the remaining records, also after an interrupt. If the copy failed, it instead reports how much had been
    /// written.
    async fn finish(mut self, mut outcome: Result<(), CopyFailure>) -> Result<(), CopyFailure> {
        if outcome.is_ok() {
            outcome = self.producer.flush().await.map_err(CopyFailure::Target);
        }
        self.count_written();
        self.router.warn_of_strays("--partitioner places records anew");
        if outcome.is_err() && self.summary.records > 0 {
            output::note(&format!("{} before the failure; another run appends them again", text(self.summary)));
        }
        outcome
    }

    fn count_written(&mut self) {
        for batch in self.producer.take_written() {
            self.summary.records += batch.records as u64;
            self.summary.bytes += batch.bytes as u64;
        }
    }
}

/// A rate limiter that spreads records evenly over time.
pub struct CopyPacer {
    rate: CopyRate,
    next_at: Instant,
}

impl CopyPacer {
    pub fn new(rate: CopyRate, now: Instant) -> Self {
        Self { rate, next_at: now }
    }

    /// Accounts for one record of `bytes` bytes. Returns the time until which it must wait, or `None` if it may be sent
    /// now.
    pub fn admit(&mut self, bytes: usize, now: Instant) -> Option<Instant> {
        let seconds = match self.rate {
            CopyRate::Records(per_second) => 1.0 / per_second,
            CopyRate::Bytes(per_second) => bytes as f64 / per_second as f64,
        };
        let due = self.next_at.max(now - PACE_BEHIND);
        self.next_at = due + Duration::from_secs_f64(seconds);
        (due > now + PACE_AHEAD).then_some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_holds_and_a_pause_earns_only_a_short_burst() {
        for rate in [CopyRate::Records(10.0), CopyRate::Bytes(1000)] {
            let mut pacer = CopyPacer { rate, next_at: Instant(0) };
            let mut send = |start: Instant| {
                (0..101).fold(start, |now, _| pacer.admit(100, now).unwrap_or(now)).saturating_since(start)
            };
            assert_eq!(send(Instant(0)), Duration::from_secs(10));
            assert_eq!(send(Instant(0) + Duration::from_secs(3600)), Duration::from_secs(10) - PACE_BEHIND);
        }
    }
}
