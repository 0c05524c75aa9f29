//! `odradek perf consume`: the equivalent of kafka-consumer-perf-test.

use odradek_client::error::ClientError;
use odradek_client::kafka::bounds::check_gaps;
use odradek_client::kafka::consumer::{Consumer, FetchLimits};
use odradek_terminal::output;
use serde::Serialize;

use super::{ProgressPrinter, RecordVolume, milliseconds, rounded};
use crate::args::PerfConsumeArgs;
use crate::args::records::Isolation;
use crate::commands::Context;
use crate::commands::consume::window::ReadWindow;

#[derive(Serialize)]
struct PerfConsumeSummary {
    topic: String,
    records: u64,
    /// The size of keys and values.
    bytes: u64,
    seconds: f64,
    records_per_second: f64,
    megabytes_per_second: f64,
    /// The time until the first record arrived, or `None` if there was none.
    first_record_ms: Option<f64>,
}

pub async fn execute(context: &Context, command: PerfConsumeArgs) -> Result<(), ClientError> {
    let world = &context.world;
    let timeout = context.options.timeout;
    let begin = world.instant();
    let mut progress = ProgressPrinter::new(world, command.report_interval);

    let mut cluster = context.topic(&command.topic).await?;
    let partitions = cluster.select_partitions(&command.partition)?;
    let window = ReadWindow { from: command.from, until: None, follows: command.records.is_some() };
    let bounds = cluster.bounds(Isolation::ReadUncommitted, &partitions, timeout).await?;
    check_gaps(&command.topic, &bounds.gaps)?;
    let (ranges, _) = window.resolve(&mut cluster, bounds).await?;
    let mut consumer = Consumer::new(cluster, Isolation::ReadUncommitted);
    consumer.assign(ranges);
    consumer.limit(FetchLimits { bytes_max: command.fetch_bytes, partition_bytes_max: command.partition_bytes });

    let wanted = command.records.unwrap_or(u64::MAX);
    let mut volume = RecordVolume::default();
    let mut first = None;
    let mut last = world.instant();
    while volume.records < wanted {
        let Some(found) = consumer.next().await? else { break };
        let now = world.instant();
        progress.show_if_due(now);
        if found.is_empty() && now.saturating_since(last) >= timeout {
            break;
        }

        for records in found.iter().map(|fetched| &fetched.records).filter(|records| !records.is_empty()) {
            (first, last) = (first.or(Some(now)), now);
            for record in records.iter().take(usize::try_from(wanted - volume.records).unwrap_or(usize::MAX)) {
                let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
                let bytes = len(&record.key) + len(&record.value);
                volume.add(1, bytes);
                progress.volume.add(1, bytes);
            }
        }
    }

    // Exclude the wait after the last record from the elapsed time.
    let elapsed = if volume.records == 0 { world.instant() } else { last }.saturating_since(begin);
    let (records_per_second, megabytes_per_second) = volume.rates(elapsed);
    let summary = PerfConsumeSummary {
        topic: command.topic,
        records: volume.records,
        bytes: volume.bytes,
        seconds: rounded(elapsed.as_secs_f64()),
        records_per_second: rounded(records_per_second),
        megabytes_per_second: rounded(megabytes_per_second),
        first_record_ms: first.map(|first| milliseconds(first.saturating_since(begin).as_nanos() as f64)),
    };
    output::print(context.output, &summary, text)?;

    match command.records {
        Some(wanted) if volume.records < wanted => Err(ClientError::failed(format!(
            "received only {} of {wanted} records, and none in the last {} s; without --records the command stops at the end",
            volume.records,
            timeout.as_secs_f64()
        ))),
        _ => Ok(()),
    }
}

fn text(summary: &PerfConsumeSummary) -> String {
    let first = summary.first_record_ms.map_or_else(String::new, |ms| format!("; the first after {ms:.2} ms"));
    format!(
        "{} in {:.2} s: {:.1} records/s, {:.2} MB/s{first}",
        super::records(summary.records),
        summary.seconds,
        summary.records_per_second,
        summary.megabytes_per_second
    )
}
