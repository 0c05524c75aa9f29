//! Finds out how a topic's producers place keys, so that a command writes a key to the partition that has its earlier records.
//!
//! No API reports a producer's partitioner, or that a topic has grown. A sample of the records shows both.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use odradek_common::security::Operation;

use super::client::metadata_request;
use super::consumer::{Consumer, FetchLimits, PartitionRanges};
use super::leaders::{EARLIEST, LATEST};
use super::partitioner::KeyPartitioner;
use super::{Isolation, TopicClient};
use crate::error::ClientError;

/// The first partitions are the oldest.
const PARTITIONS_MAX: usize = 16;
const OFFSETS_PER_PARTITION: i64 = 32;
const LIMITS: FetchLimits = FetchLimits { bytes_max: 1 << 20, partition_bytes_max: 64 << 10 };
/// The longest delay of a command for each sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
/// A sample proves a partitioner if keys in random partitions would fit it at most once in so many topics.
const ODDS_MIN: usize = 1000;
/// Kafka's number for permissions that a broker does not report.
const NOT_REPORTED: i32 = i32::MIN;

/// Distinct keys, each with a partition that it was found in.
type KeySample = BTreeSet<(Bytes, i32)>;

/// The partitioner that a writer should use for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPlacement {
    pub partitioner: KeyPartitioner,
    pub evidence: PlacementEvidence,
}

/// What a sample of a topic's records shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementEvidence {
    /// There are no keys to follow, or there is only one partition.
    NoKeys,
    /// All keys are where the partitioner puts them.
    Consistent,
    /// Some keys are elsewhere: the topic has grown, or its producers place keys in different or unknown ways.
    Inconsistent,
    /// The caller may not read the topic, or its brokers did not respond in time.
    Unreadable,
}

impl KeyPlacement {
    /// Samples the oldest and the newest records of a topic. Without evidence for another partitioner, the result is Java's.
    pub async fn detect(topic: &TopicClient) -> Self {
        let count = topic.partitions.len();
        if count <= 1 {
            return Self::judge(&KeySample::new(), &KeySample::new(), count);
        }
        let world = &topic.brokers.world;
        let Ok(Ok(Some((mut consumer, logs, newest)))) = world.timeout(SAMPLE_TIMEOUT, newest_keys(topic)).await else {
            return Self { partitioner: KeyPartitioner::Murmur2, evidence: PlacementEvidence::Unreadable };
        };
        let ranges = first_offsets(&logs);
        // The oldest records may be slow to read, as in an object store. The newest are enough to choose.
        let oldest = world.timeout(SAMPLE_TIMEOUT, keys(&mut consumer, ranges)).await;
        Self::judge(&oldest.ok().and_then(Result::ok).unwrap_or_default(), &newest, count)
    }

    /// The partitioner that the user has chosen, or else the detected one.
    pub async fn chosen_or_detected(chosen: Option<KeyPartitioner>, topic: &TopicClient) -> Self {
        match chosen {
            Some(partitioner) => Self { partitioner, evidence: PlacementEvidence::NoKeys },
            None => Self::detect(topic).await,
        }
    }

    fn judge(oldest: &KeySample, newest: &KeySample, count: usize) -> Self {
        let all: KeySample = oldest.union(newest).cloned().collect();
        // The newest records decide in a topic that has grown, or whose producers were replaced.
        let proven = prevailing(newest, count).or_else(|| prevailing(&all, count));
        let partitioner = proven.unwrap_or(KeyPartitioner::Murmur2);
        let evidence = match fitting(partitioner, &all, count) {
            _ if all.is_empty() => PlacementEvidence::NoKeys,
            fitting if fitting == all.len() => PlacementEvidence::Consistent,
            _ => PlacementEvidence::Inconsistent,
        };
        Self { partitioner, evidence }
    }

    /// What the user should know before a record is placed by its key.
    pub fn warning(self, topic: &str) -> Option<String> {
        let partitioner = self.partitioner;
        match self.evidence {
            PlacementEvidence::Inconsistent => Some(format!(
                "{topic} has grown, or its producers place keys in different ways; keys are placed by {partitioner}, \
                 so a record may be in another partition than the earlier ones of its key, and does not replace or delete those"
            )),
            PlacementEvidence::Unreadable => Some(format!(
                "{topic} cannot be read to see how its producers place keys; keys are placed by {partitioner}, which \
                 may not be their way"
            )),
            _ => None,
        }
    }
}

fn fitting(partitioner: KeyPartitioner, sample: &KeySample, count: usize) -> usize {
    sample.iter().filter(|(key, partition)| partitioner.partition_of(key, count) == *partition).count()
}

/// The partitioner that explains more keys than chance would. Each key that it does not explain cancels two that it does.
fn prevailing(sample: &KeySample, count: usize) -> Option<KeyPartitioner> {
    // The last of equals wins, which is Java's.
    let candidates = KeyPartitioner::ALL.into_iter().rev().map(|one| (one, fitting(one, sample, count)));
    let (best, fits) = candidates.max_by_key(|(_, fits)| *fits)?;
    let lead = fits.saturating_sub(2 * (sample.len() - fits));
    (count.saturating_pow(lead as u32) >= ODDS_MIN).then_some(best)
}

/// Whether a key among the first records from a time on is not where Java's producer puts it. `false` if they cannot be read.
pub async fn has_misplaced_key(topic: &TopicClient, time: i64) -> bool {
    let sample = async {
        let (mut consumer, logs) = open(topic, time).await?;
        let ranges = first_offsets(&logs);
        keys(&mut consumer, ranges).await
    };
    let Ok(Ok(sample)) = topic.brokers.world.timeout(SAMPLE_TIMEOUT, sample).await else { return false };
    fitting(KeyPartitioner::Murmur2, &sample, topic.partitions.len()) < sample.len()
}

/// `None` if only partitions without a leader may have records, and without the permission to read. That is checked first, because a
/// refused fetch would be audited as a denial.
async fn newest_keys(topic: &TopicClient) -> Result<Option<(Consumer, PartitionRanges, KeySample)>, ClientError> {
    let (mut consumer, logs) = open(topic, EARLIEST).await?;
    if logs.is_empty() {
        let has_leaders = consumer.cluster.partitions.values().all(|partition| partition.leader >= 0);
        return Ok(has_leaders.then(|| (consumer, logs, KeySample::new())));
    }
    let mut request = metadata_request(Some(&[topic.topic.as_str()]), false);
    request.include_topic_authorized_operations = true;
    // Brokers before Kafka 2.3 lack this version.
    let described = consumer.cluster.brokers.call_any_once((8, 12), &request).await.ok();
    let operations = described.and_then(|mut described| described.topics.pop());
    let operations = operations.map_or(NOT_REPORTED, |topic| topic.topic_authorized_operations);
    if operations != NOT_REPORTED && operations & (1_i32 << Operation::Read.code()) == 0 {
        return Ok(None);
    }
    let ranges = last_offsets(&logs);
    let newest = keys(&mut consumer, ranges).await?;
    Ok(Some((consumer, logs, newest)))
}

/// A consumer with connections of its own, and the offsets from `time` on in the first partitions that have a leader and records.
async fn open(topic: &TopicClient, time: i64) -> Result<(Consumer, PartitionRanges), ClientError> {
    let mut topic = TopicClient::open(topic.brokers.sibling(), &topic.topic).await?;
    let led = Vec::from_iter(topic.partitions.keys().copied().filter(|partition| topic.leader(*partition) >= 0));
    let ends = topic.offsets(&led, LATEST).await?;
    let ends: BTreeMap<i32, i64> = ends.into_iter().filter(|(_, end)| *end > 0).collect();
    let starts = topic.offsets_at(time, &ends).await?;
    let logs = starts.into_iter().map(|(partition, start)| (partition, start..ends[&partition]));
    let logs: PartitionRanges = logs.filter(|(_, log)| !log.is_empty()).take(PARTITIONS_MAX).collect();
    let mut consumer = Consumer::new(topic, Isolation::ReadUncommitted);
    consumer.limit(LIMITS);
    Ok((consumer, logs))
}

fn first_offsets(logs: &PartitionRanges) -> PartitionRanges {
    logs.iter()
        .map(|(partition, log)| (*partition, log.start..log.end.min(log.start + OFFSETS_PER_PARTITION)))
        .collect()
}

fn last_offsets(logs: &PartitionRanges) -> PartitionRanges {
    logs.iter().map(|(partition, log)| (*partition, log.start.max(log.end - OFFSETS_PER_PARTITION)..log.end)).collect()
}

async fn keys(consumer: &mut Consumer, ranges: PartitionRanges) -> Result<KeySample, ClientError> {
    consumer.assign(ranges);
    let mut sample = KeySample::new();
    while let Some(found) = consumer.next().await? {
        for fetched in found {
            for record in fetched.records {
                // librdkafka puts an empty key into a random partition. The copy frees the fetched batch.
                if let Some(key) = record.key.filter(|key| !key.is_empty()) {
                    sample.insert((Bytes::copy_from_slice(&key), fetched.partition));
                }
            }
        }
    }
    Ok(sample)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::KeyPartitioner::{Crc32, Murmur2};
    use super::PlacementEvidence::{Consistent, Inconsistent, NoKeys};
    use super::*;

    fn placed(partitioner: KeyPartitioner, keys: Range<u32>, count: usize) -> KeySample {
        let keys = keys.map(|number| Bytes::from(format!("key-{number}")));
        keys.map(|key| (key.clone(), partitioner.partition_of(&key, count))).collect()
    }

    fn judged(oldest: &KeySample, newest: &KeySample) -> (KeyPartitioner, PlacementEvidence) {
        let placement = KeyPlacement::judge(oldest, newest, 6);
        (placement.partitioner, placement.evidence)
    }

    #[test]
    fn each_partitioner_is_recognized_also_after_growth() {
        for partitioner in KeyPartitioner::ALL {
            let newest = placed(partitioner, 30..60, 6);
            assert_eq!(judged(&placed(partitioner, 0..30, 6), &newest), (partitioner, Consistent));
            assert_eq!(judged(&placed(partitioner, 0..30, 4), &newest), (partitioner, Inconsistent));
        }
        assert_eq!(judged(&KeySample::new(), &KeySample::new()), (Murmur2, NoKeys));
    }

    #[test]
    fn a_few_strays_do_not_hide_a_partitioner_and_a_few_keys_prove_none() {
        let mut mixed = placed(Crc32, 0..30, 6);
        mixed.extend(placed(Murmur2, 0..5, 6));
        assert_eq!(judged(&mixed, &mixed), (Crc32, Inconsistent));
        let few = placed(Crc32, 0..3, 6);
        assert_eq!(judged(&few, &few), (Murmur2, Inconsistent));
    }
}
