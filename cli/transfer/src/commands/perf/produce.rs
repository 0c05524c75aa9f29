//! `odradek perf produce`: the equivalent of kafka-producer-perf-test.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::no_partition;
use odradek_client::kafka::partitioner::StickyPartitioner;
use odradek_client::kafka::producer::{Producer, ProducerRecord, ProducerSettings, WrittenBatch};
use odradek_common::fs::read_file;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::Instant;
use odradek_terminal::output;
use serde::Serialize;

use super::{Latencies, LatencySummary, ProgressPrinter, RecordVolume, no_latencies, rounded};
use crate::args::PerfProduceArgs;
use crate::commands::{Context, unasked};

const PAYLOAD_FILE_BYTES_MAX: u64 = 1 << 30;
/// The number of start positions in the pool of random letters that values are sliced from. The pool is at least one
/// value longer than this.
const LETTERS_BYTES: usize = 256 << 10;
/// The number of bytes to append before acknowledgements are processed again.
const TURN_BYTES: usize = 64 << 10;

#[derive(Serialize)]
struct PerfProduceSummary {
    topic: String,
    records: u64,
    bytes: u64,
    seconds: f64,
    records_per_second: f64,
    megabytes_per_second: f64,
    latency_ms: LatencySummary,
}

pub async fn execute(context: &Context, command: PerfProduceArgs) -> Result<(), ClientError> {
    let timeout = context.options.timeout;
    let mut payloads = match &command.payload_file {
        Some(path) => PayloadSource::from_file(context, path)?,
        None => PayloadSource::random(command.record_bytes.unwrap_or(1) as usize, context.world.rng()),
    };

    let cluster = unasked::topic_to_write(context, &command.topic).await?;
    if let Some(wanted) = command.partition.filter(|wanted| !cluster.partitions.contains_key(wanted)) {
        return Err(no_partition(&command.topic, cluster.partitions.len(), wanted));
    }

    let settings = ProducerSettings {
        acks: command.acks.code(),
        codec: command.compression.into(),
        batch_bytes: command.batch_bytes as usize,
        linger: Duration::from_millis(command.linger_ms),
        in_flight: command.in_flight.into(),
        timeout,
    };
    let mut producer = Producer::new(cluster, settings).await?;

    let mut run = ProduceRun {
        begin: context.world.instant(),
        volume: RecordVolume::default(),
        latencies: no_latencies(),
        progress: ProgressPrinter::new(&context.world, command.report_interval),
    };
    if let Err(error) = write_all(context, &command, &mut producer, &mut payloads, &mut run).await {
        run.note(producer.take_written());
        eprintln!("odradek: {} of {} records were acknowledged before it failed", run.volume.records, command.records);
        return Err(error);
    }

    let elapsed = context.world.instant().saturating_since(run.begin);
    let (records_per_second, megabytes_per_second) = run.volume.rates(elapsed);
    let summary = PerfProduceSummary {
        topic: command.topic,
        records: run.volume.records,
        bytes: run.volume.bytes,
        seconds: rounded(elapsed.as_secs_f64()),
        records_per_second: rounded(records_per_second),
        megabytes_per_second: rounded(megabytes_per_second),
        latency_ms: LatencySummary::from(&run.latencies),
    };
    output::print(context.output, &summary, text)
}

fn text(summary: &PerfProduceSummary) -> String {
    format!(
        "{} in {:.2} s: {:.1} records/s, {:.2} MB/s; {}",
        super::records(summary.records),
        summary.seconds,
        summary.records_per_second,
        summary.megabytes_per_second,
        summary.latency_ms.text()
    )
}

struct ProduceRun {
    begin: Instant,
    volume: RecordVolume,
    latencies: Latencies,
    progress: ProgressPrinter,
}

impl ProduceRun {
    fn note(&mut self, written: Vec<WrittenBatch>) {
        for batch in written {
            for volume in [&mut self.volume, &mut self.progress.volume] {
                volume.add(batch.records as u64, batch.bytes as u64);
            }
            for appended in batch.appended {
                let latency = batch.acknowledged.saturating_since(appended);
                self.latencies += latency.as_nanos() as u64;
                self.progress.latencies += latency.as_nanos() as u64;
            }
        }
    }
}

async fn write_all(
    context: &Context,
    command: &PerfProduceArgs,
    producer: &mut Producer,
    payloads: &mut PayloadSource,
    run: &mut ProduceRun,
) -> Result<(), ClientError> {
    let mut places = StickyPartitioner::new(producer.partitions(), context.world.entropy.next_u64());
    let batch_bytes = command.batch_bytes as usize;
    let mut sent = 0;

    loop {
        let now = context.world.instant();
        run.note(producer.take_written());
        run.progress.show_if_due(now);
        if sent == command.records && producer.is_idle() {
            return Ok(());
        }

        // The number of records that the rate allows by now.
        let allowed = match command.throughput.0 {
            None => command.records,
            Some(rate) => {
                let allowed = 1 + (now.saturating_since(run.begin).as_secs_f64() * rate) as u64;
                allowed.min(command.records)
            }
        };

        let mut turn = 0;
        while sent < allowed && turn < TURN_BYTES && producer.has_room() {
            let record = ProducerRecord { value: Some(payloads.next()), ..ProducerRecord::default() };
            let partition = command.partition.unwrap_or_else(|| places.place(record.size(), batch_bytes));
            producer.append(partition, &record)?;
            turn += record.size().max(1);
            sent += 1;
        }
        if sent == command.records {
            producer.stop_lingering();
        }

        // Wait for acknowledgements until the next record or the next progress line is due.
        let next = match command.throughput.0 {
            _ if !producer.has_room() || sent == command.records => run.progress.due(),
            Some(rate) if sent == allowed => run.begin + Duration::from_secs_f64(sent as f64 / rate),
            _ => now,
        };
        producer.step(Some(next.min(run.progress.due()))).await?;
    }
}

/// The values to write.
enum PayloadSource {
    Random { letters: Bytes, size: usize, rng: SplitMix64 },
    Lines { lines: Vec<Bytes>, next: usize },
}

impl PayloadSource {
    fn random(size: usize, mut rng: SplitMix64) -> Self {
        let mut letters = Vec::with_capacity(LETTERS_BYTES + size);
        while letters.len() < LETTERS_BYTES + size {
            let word = rng.next_u64().to_le_bytes();
            letters.extend(word.map(|byte| b'A' + byte % 26));
        }
        Self::Random { letters: letters.into(), size, rng }
    }

    fn from_file(context: &Context, path: &Path) -> Result<Self, ClientError> {
        let text = read_file(&*context.world.fs, path, PAYLOAD_FILE_BYTES_MAX)
            .map_err(|error| ClientError::of_path(path, error))?;
        let text = Bytes::from(text);
        let lines: Vec<Bytes> = text
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
            .map(|line| text.slice_ref(line))
            .collect();
        if lines.is_empty() {
            Err(ClientError::of_path(path, "the file has no lines; each line is the value of a record"))
        } else {
            Ok(Self::Lines { lines, next: 0 })
        }
    }

    fn next(&mut self) -> Bytes {
        match self {
            Self::Random { letters, size, rng } => {
                let at = rng.next_u64() as usize % LETTERS_BYTES;
                letters.slice(at..at + *size)
            }
            Self::Lines { lines, next } => {
                *next += 1;
                lines.get((*next - 1) % lines.len()).cloned().unwrap_or_default()
            }
        }
    }
}
