//! Finds out whether `--key` can rely on one partition.
//!
//! No API reports that a topic has grown, or how its producers place keys. The oldest records show both: their keys then stand in
//! other partitions than today's number of partitions gives.

use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::kafka::consumer::{Consumer, FetchLimits, FetchedRecords};
use odradek_client::kafka::leaders::{EARLIEST, LATEST};
use odradek_client::kafka::partitioner::partition_of;
use odradek_client::kafka::{Isolation, TopicClient};

use crate::args::StartPosition;

/// The first partitions are the oldest.
const PARTITIONS_MAX: usize = 16;
const OFFSETS_PER_PARTITION: i64 = 32;
const LIMITS: FetchLimits = FetchLimits { bytes_max: 1 << 20, partition_bytes_max: 64 << 10 };
/// A partition without a leader must not stop the search in another one.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Samples the first records from `from` on. `false` if they cannot be read.
pub async fn has_misplaced_key(topic: &TopicClient, from: StartPosition) -> bool {
    let time = match from {
        StartPosition::Earliest => EARLIEST,
        StartPosition::Time(time) => time,
        // New records follow today's number, and an offset is meant for the key's partition.
        StartPosition::Latest | StartPosition::Offset(_) => return false,
    };
    matches!(topic.brokers.world.timeout(SAMPLE_TIMEOUT, finds_misplaced_key(topic, time)).await, Ok(Ok(true)))
}

async fn finds_misplaced_key(topic: &TopicClient, time: i64) -> Result<bool, ClientError> {
    let mut topic = TopicClient::open(topic.brokers.sibling(), &topic.topic).await?;
    let count = topic.partitions.len();
    let partitions: Vec<i32> = topic.partitions.keys().copied().take(PARTITIONS_MAX).collect();
    let ends = topic.offsets(&partitions, LATEST).await?;
    let starts = topic.offsets_at(time, &ends).await?;
    let range =
        |(partition, start): (i32, i64)| (partition, start..ends[&partition].min(start + OFFSETS_PER_PARTITION));
    let mut consumer = Consumer::new(topic, Isolation::ReadUncommitted);
    consumer.limit(LIMITS);
    consumer.assign(starts.into_iter().map(range).collect());
    let has_misplaced = |fetched: &FetchedRecords| {
        let mut keys = fetched.records.iter().filter_map(|record| record.key.as_ref());
        keys.any(|key| partition_of(key, count) as i32 != fetched.partition)
    };
    while let Some(found) = consumer.next().await? {
        if found.iter().any(has_misplaced) {
            return Ok(true);
        }
    }
    Ok(false)
}
