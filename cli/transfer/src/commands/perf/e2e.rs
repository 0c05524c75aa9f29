//! `odradek perf e2e`: the equivalent of kafka-e2e-latency. It measures the time from creating a record until it is
//! consumed.

use std::time::Duration;

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::consumer::{Consumer, ENDLESS};
use odradek_client::kafka::leaders::LATEST;
use odradek_client::kafka::no_partition;
use odradek_client::kafka::producer::{Producer, ProducerRecord, ProducerSettings};
use odradek_records::Codec;
use odradek_terminal::output;
use serde::Serialize;

use super::{LatencySummary, ProgressPrinter, no_latencies};
use crate::args::PerfE2eArgs;
use crate::args::records::Isolation;
use crate::commands::{Context, unasked};

#[derive(Serialize)]
struct PerfE2eSummary {
    topic: String,
    partition: i32,
    records: u64,
    latency_ms: LatencySummary,
}

pub async fn execute(context: &Context, command: PerfE2eArgs) -> Result<(), ClientError> {
    let world = &context.world;
    let timeout = context.options.timeout;
    let bytes = command.record_bytes as usize;
    let settings = ProducerSettings {
        acks: command.acks.code(),
        codec: Codec::None,
        batch_bytes: bytes,
        linger: Duration::ZERO,
        in_flight: 1,
        timeout,
    };
    let mut producer = Producer::new(unasked::topic_to_write(context, &command.topic).await?, settings).await?;

    let partitions = producer.partitions();
    let partition = command.partition.or(partitions.first().copied()).unwrap_or(0);
    if !partitions.contains(&partition) {
        return Err(no_partition(&command.topic, partitions.len(), partition));
    }

    let mut consumer = Consumer::new(context.topic(&command.topic).await?, Isolation::ReadUncommitted);
    let ends = consumer.cluster.offsets(&[partition], LATEST).await?;
    consumer.assign(ends.into_iter().map(|(partition, end)| (partition, end..ENDLESS)).collect());

    let mut latencies = no_latencies();
    let mut progress = ProgressPrinter::new(world, command.report_interval);
    // Other producers may write to the partition, so each value begins with a unique marker, counted up from a random
    // start.
    let mut mark = world.entropy.next_u64();
    let begin = world.instant();
    for count in 0..command.records {
        if let Some(rate) = command.rate {
            world.clock.sleep_until(begin + Duration::from_secs_f64(count as f64 / rate)).await;
        }

        mark = mark.wrapping_add(1);
        let value = Bytes::from(format!("{mark:016x}{}", "x".repeat(bytes - 16)));
        let sent = world.instant();
        producer.append(partition, &ProducerRecord { value: Some(value.clone()), ..ProducerRecord::default() })?;
        // Fetch while the record is being written, like a consumer that is waiting for new records.
        let consumed = consumed(context, &mut consumer, &value);
        tokio::try_join!(producer.flush(), consumed)?;

        let now = world.instant();
        let latency = now.saturating_since(sent);
        latencies += latency.as_nanos() as u64;
        progress.latencies += latency.as_nanos() as u64;
        progress.volume.add(1, bytes as u64);
        progress.show_if_due(now);
        producer.take_written();
    }

    let summary = PerfE2eSummary {
        topic: command.topic.clone(),
        partition,
        records: latencies.len(),
        latency_ms: LatencySummary::from(&latencies),
    };
    output::print(context.output, &summary, |summary| {
        format!("{}, produced and consumed; {}", super::records(summary.records), summary.latency_ms.text())
    })
}

async fn consumed(context: &Context, consumer: &mut Consumer, value: &Bytes) -> Result<(), ClientError> {
    let deadline = context.world.instant() + context.options.timeout;
    loop {
        let found = consumer.next().await?.unwrap_or_default();
        if found.iter().flat_map(|fetched| &fetched.records).any(|record| record.value.as_ref() == Some(value)) {
            return Ok(());
        }
        if context.world.instant() >= deadline {
            return Err(ClientError::failed(format!(
                "a record was not consumed within {} s; does the partition have all its in-sync replicas (`odradek topic \
                 describe`)?",
                context.options.timeout.as_secs_f64()
            )));
        }
    }
}
