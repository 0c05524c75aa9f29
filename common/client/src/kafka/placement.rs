//! Detects which partitioner a topic's producers use, so that a command writes a key to the partition that has its
//! earlier records.
//!
//! No API reports a producer's partitioner, or that partitions were added to a topic. A sample of the records reveals
//! both.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::security::Operation;

use super::bounds::{LEADER_CHANGE_TIMEOUT, check_gaps};
use super::client::metadata_request;
use super::consumer::{Consumer, FetchLimits, PartitionRanges};
use super::partitioner::KeyPartitioner;
use super::{Isolation, TopicClient};
use crate::error::ClientError;

/// The most partitions to sample. The lowest-numbered ones are used, because they are the oldest.
const PARTITIONS_MAX: usize = 16;
const OFFSETS_PER_PARTITION: i64 = 32;
const LIMITS: FetchLimits = FetchLimits { bytes_max: 1 << 20, partition_bytes_max: 64 << 10 };
/// The timeout for reading one sample, which limits how long a command is delayed.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
/// A sample proves a partitioner if the odds against randomly placed keys matching it are at least this to one.
const ODDS_MIN: usize = 1000;
/// The highest partition count to try when the count at the time of writing is unknown.
const FORMER_COUNT_MAX: usize = 256;
/// Kafka's value for authorized operations that a broker did not report.
const NOT_REPORTED: i32 = i32::MIN;

/// A sample of distinct pairs of a key and a partition in which it was found.
pub type KeySample = BTreeSet<(Bytes, i32)>;

/// The partitioner that a writer should use for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPlacement {
    pub partitioner: KeyPartitioner,
    pub evidence: PlacementEvidence,
    /// True if the sampled keys rule out that the partitioner matches them by chance.
    is_proven: bool,
}

/// What a sample of a topic's records shows about its partitioner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementEvidence {
    /// No sample is needed: there is only one partition, or the partitioner is known from the user or from the records'
    /// source.
    NotNeeded,
    /// The sample has no records with non-empty keys.
    NoKeys,
    /// There are too few keys to be sure, and Java's partitioner is in doubt, because it does not match or the records
    /// come from another topic.
    Guessed,
    /// All sampled keys are in the partition that the partitioner chooses.
    Consistent,
    /// Some keys are in other partitions, because partitions were added, or the producers use different or unknown
    /// partitioners.
    Inconsistent,
    /// The caller may not read the topic, or reading the sample failed or timed out.
    Unreadable,
}

impl KeyPlacement {
    /// The placement for records whose source reveals nothing about its partitioner.
    pub const UNKNOWN: Self = Self::unproven(KeyPartitioner::Murmur2, PlacementEvidence::Guessed);

    const fn unproven(partitioner: KeyPartitioner, evidence: PlacementEvidence) -> Self {
        Self { partitioner, evidence, is_proven: false }
    }

    /// Detects the partitioner from a sample of the topic's oldest and newest records. Without evidence for another
    /// one, it returns that of the Java client.
    pub async fn detect(topic: &TopicClient) -> Self {
        let count = topic.partitions.len();
        if count <= 1 {
            return Self::unproven(KeyPartitioner::Murmur2, PlacementEvidence::NotNeeded);
        }
        let world = &topic.brokers.world;
        let Ok(Ok(Some((mut consumer, logs, newest)))) = world.timeout(SAMPLE_TIMEOUT, newest_keys(topic)).await else {
            return Self::unproven(KeyPartitioner::Murmur2, PlacementEvidence::Unreadable);
        };
        let ranges = first_offsets(&logs);
        // Tolerate a failure here: the oldest records may be slow to read, as from an object store, and the newest are
        // enough to choose.
        let oldest = world.timeout(SAMPLE_TIMEOUT, keys(&mut consumer, ranges)).await;
        Self::judge(&oldest.ok().and_then(Result::ok).unwrap_or_default(), &newest, count)
    }

    /// Returns the partitioner that the user has chosen, or else detects it.
    pub async fn chosen_or_detected(chosen: Option<KeyPartitioner>, topic: &TopicClient) -> Self {
        match chosen {
            Some(partitioner) => Self::unproven(partitioner, PlacementEvidence::NotNeeded),
            None => Self::detect(topic).await,
        }
    }

    /// Returns the placement for a topic that has no keys yet and receives the records of `source`, whose producers are
    /// likely to move to it.
    pub async fn inherited_from(source: &TopicClient) -> Self {
        Self::detect(source).await.inherited()
    }

    /// Like [`Self::inherited_from`], for exported records. Their partition numbers give only a lower bound for the
    /// source topic's partition count.
    pub fn inherited_from_export(sample: &KeySample) -> Self {
        let count = sample.iter().map(|(_, partition)| usize::try_from(*partition).unwrap_or(0) + 1).max().unwrap_or(1);
        let mut origin = Self::judge(sample, sample, count);
        if !origin.is_proven
            && let Some(partitioner) =
                KeyPartitioner::ALL.into_iter().find(|one| is_proven_by_any(*one, sample, 2..FORMER_COUNT_MAX + 1))
        {
            origin = Self { partitioner, is_proven: true, ..origin };
        }
        origin.inherited()
    }

    fn inherited(self) -> Self {
        let evidence = if self.is_proven { PlacementEvidence::NotNeeded } else { PlacementEvidence::Guessed };
        Self { evidence, ..self }
    }

    fn judge(oldest: &KeySample, newest: &KeySample, count: usize) -> Self {
        let all: KeySample = oldest.union(newest).cloned().collect();
        if all.is_empty() {
            return Self::unproven(KeyPartitioner::Murmur2, PlacementEvidence::NoKeys);
        }

        // For each partitioner, find the keys that only an earlier partition count could explain. Java's comes first,
        // and so wins a tie.
        let strays = KeyPartitioner::ALL.map(|one| (one, strays_of(one, &all, count)));
        let former = 2..count.min(FORMER_COUNT_MAX + 1);

        // Prefer the newest records, in case partitions were added or the producers were replaced.
        let proven = prevailing(newest, count).or_else(|| prevailing(&all, count)).or_else(|| {
            strays.iter().find(|(one, keys)| is_proven_by_any(*one, keys, former.clone())).map(|(one, _)| *one)
        });
        let partitioner = proven.unwrap_or_else(|| {
            let of_today = strays.iter().find(|(_, keys)| keys.is_empty());
            let fitted = of_today.or_else(|| {
                strays.iter().find(|(one, keys)| (1..former.end).any(|count| fitting(*one, keys, count) == keys.len()))
            });
            fitted.map_or(KeyPartitioner::Murmur2, |(one, _)| *one)
        });

        let evidence = if fitting(partitioner, &all, count) < all.len() {
            PlacementEvidence::Inconsistent
        } else if proven.is_some() || partitioner == KeyPartitioner::Murmur2 {
            PlacementEvidence::Consistent
        } else {
            PlacementEvidence::Guessed
        };
        Self { partitioner, evidence, is_proven: proven.is_some() }
    }

    /// Returns a warning to show before records are partitioned by key, if the partitioner is uncertain.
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
            PlacementEvidence::Guessed => Some(format!(
                "the existing keys do not prove how the producers of {topic} place keys; keys are placed by \
                 {partitioner}, which is a guess"
            )),
            _ => None,
        }
    }
}

fn fitting(partitioner: KeyPartitioner, sample: &KeySample, count: usize) -> usize {
    sample.iter().filter(|(key, partition)| partitioner.partition_of(key, count) == *partition).count()
}

fn strays_of(partitioner: KeyPartitioner, sample: &KeySample, count: usize) -> KeySample {
    sample.iter().filter(|(key, partition)| partitioner.partition_of(key, count) != *partition).cloned().collect()
}

/// Returns the odds against the partitioner matching the sample by chance. Each key that does not match cancels two
/// that do.
fn odds(partitioner: KeyPartitioner, sample: &KeySample, count: usize) -> usize {
    let fits = fitting(partitioner, sample, count);
    count.saturating_pow(fits.saturating_sub(2 * (sample.len() - fits)) as u32)
}

/// Returns the partitioner that matches the most keys, if it matches clearly more than chance would.
fn prevailing(sample: &KeySample, count: usize) -> Option<KeyPartitioner> {
    // `max_by_key` returns the last maximum, so reverse the order to let Java's partitioner win a tie.
    let best = KeyPartitioner::ALL.into_iter().rev().max_by_key(|one| fitting(*one, sample, count))?;
    (odds(best, sample, count) >= ODDS_MIN).then_some(best)
}

/// Returns true if the sample proves the partitioner for any partition count in `counts`. Each count is another
/// opportunity for a match by chance, so the required odds grow with their number.
fn is_proven_by_any(partitioner: KeyPartitioner, sample: &KeySample, mut counts: Range<usize>) -> bool {
    let odds_min = ODDS_MIN * counts.len();
    counts.any(|count| odds(partitioner, sample, count) >= odds_min)
}

/// Samples the keys of the newest records. Returns `None` if only leaderless partitions may have records, or the caller
/// may not read the topic. The permission is checked first, because a rejected fetch would appear in the audit log.
async fn newest_keys(topic: &TopicClient) -> Result<Option<(Consumer, PartitionRanges, KeySample)>, ClientError> {
    let (mut consumer, logs) = open(topic).await?;
    if logs.is_empty() {
        let has_leaders = consumer.cluster.partitions.values().all(|partition| partition.leader >= 0);
        return Ok(has_leaders.then(|| (consumer, logs, KeySample::new())));
    }

    let mut request = metadata_request(Some(&[topic.topic.as_str()]), false);
    request.include_topic_authorized_operations = true;
    // Ignore a failure, because brokers before Kafka 2.3 do not support this version.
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

/// Returns a consumer with its own connections, and the offset ranges of the first few partitions that have a
/// leader and records.
async fn open(topic: &TopicClient) -> Result<(Consumer, PartitionRanges), ClientError> {
    let mut topic = TopicClient::open(topic.brokers.sibling(), &topic.topic).await?;
    let bounds = topic.bounds(Isolation::ReadUncommitted, &topic.led_partitions(), LEADER_CHANGE_TIMEOUT).await?;
    let logs = bounds.logs.iter().map(|(partition, log)| (*partition, log.start..log.end));
    let logs: PartitionRanges = logs.filter(|(_, log)| !log.is_empty()).take(PARTITIONS_MAX).collect();
    if logs.is_empty() {
        // The topic is not known to be empty.
        check_gaps(&topic.topic, &bounds.gaps)?;
    }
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
                // Skip empty keys, which librdkafka sends to a random partition. Copying the key lets the fetched batch
                // be freed.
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
    use super::KeyPartitioner::{Crc32, Murmur2};
    use super::PlacementEvidence::{Consistent, Guessed, Inconsistent, NoKeys, NotNeeded};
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
        assert_eq!(judged(&few, &few), (Crc32, Guessed));
    }

    #[test]
    fn records_from_before_the_growth_prove_a_partitioner() {
        for partitioner in KeyPartitioner::ALL {
            let old = placed(partitioner, 0..30, 3);
            assert_eq!(judged(&old, &old), (partitioner, Inconsistent));
            assert_eq!(KeyPlacement::judge(&old, &old, 6).inherited().evidence, NotNeeded);
        }
    }

    #[test]
    fn an_export_shows_its_partitioner_even_by_its_first_partition() {
        for partitioner in KeyPartitioner::ALL {
            let mut first = placed(partitioner, 0..200, 6);
            first.retain(|(_, partition)| *partition == 0);
            for sample in [placed(partitioner, 0..30, 6), first] {
                let found = KeyPlacement::inherited_from_export(&sample);
                assert_eq!((found.partitioner, found.evidence), (partitioner, NotNeeded));
            }
        }
        for sample in [KeySample::new(), placed(Crc32, 0..30, 1)] {
            assert_eq!(KeyPlacement::inherited_from_export(&sample), KeyPlacement::UNKNOWN);
        }
    }
}
