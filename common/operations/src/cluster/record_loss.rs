//! Previews the data loss of any operation that removes records from the start of partitions: deleting topics or
//! records, and reducing retention.
//!
//! The preview counts the deleted records, and finds the groups that have not read them. It never fails: whatever
//! cannot be read is marked as unknown. The CLI, the console and the admin API display it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::kafka::offsets::OffsetQuery;
use odradek_client::relay::groups::{SHARE, list_groups, survey};
use odradek_client::relay::{Relay, each, log_dirs};
use odradek_common::TopicPartition;
use odradek_common::security::Operation;
use odradek_proto::admin::{self as proto, DeletedRecords, DescribeGroupResponse, GroupOffset};
use odradek_wire::DescribeClusterRequest;
use serde::Serialize;

use super::configs::loss::{ConfigValues, has_policy};
use crate::Client;
use crate::backlog::{Backlog, UnfinishedCounts};

/// The timeout for a preview's requests. It is short so that a broker that is down does not hold up the user's
/// decision.
pub(crate) const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// The most groups for which the age of the unread records is looked up. Apache Kafka needs a fetch for each of their
/// partitions.
const DATED_GROUPS_MAX: usize = 20;

type PartitionCuts = BTreeMap<TopicPartition, PartitionCut>;

/// The records that an operation would delete. Counts are upper bounds: as offset differences, they include
/// transaction markers and compaction gaps.
#[derive(Debug, Default, Serialize)]
pub struct RecordLoss {
    pub records: u64,
    /// The estimated size of the deleted records on all replicas, or `None` if a size is unknown.
    pub bytes: Option<u64>,
    /// The groups that would lose unread records, longest time span first.
    pub unread: Vec<UnreadRecords>,
    /// The unfinished records that each share group would lose. These groups are not in `unread`. [`Self::read`] leaves
    /// this empty, and lists share groups in `unread`.
    pub unfinished: BTreeMap<String, UnfinishedCounts>,
    /// The number of partitions that may lose more than is counted, because their offsets or sizes cannot be read. A
    /// topic whose partitions are unknown counts as one.
    pub unknown_partitions: usize,
    /// True if some groups were not checked, because they did not respond or the caller may not list all groups.
    pub has_unknown_groups: bool,
    /// The topics that lose records, largest loss first.
    #[serde(skip)]
    pub topics: Vec<String>,
    #[serde(skip)]
    first_kept: BTreeMap<TopicPartition, i64>,
    /// The share groups with offsets in these partitions.
    #[serde(skip)]
    queues: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct UnreadRecords {
    pub group: String,
    pub records: u64,
    /// An estimate of the longest time span over which the lost records of one partition were written.
    pub span_ms: Option<u64>,
}

impl RecordLoss {
    /// Previews the loss of all records of `topics`.
    pub async fn of_topics(client: &Client, topics: &[String]) -> Self {
        let kept = BTreeMap::from_iter(topics.iter().map(|name| (name.clone(), KeptRecords::NOTHING)));
        let Ok(mut brokers) = client.within(PREVIEW_TIMEOUT).brokers().await else {
            return Self::unknown(topics.len());
        };
        let loss = brokers.relayed(async |relay| Self::read(relay, &kept).await).await;
        loss.unwrap_or_else(|_| Self::unknown(topics.len())).with_unfinished(client).await
    }

    /// Previews a planned DeleteRecords operation. `ends` holds the log end offset of each of its partitions.
    pub async fn of_plan(client: &Client, plan: &[DeletedRecords], ends: &BTreeMap<i32, i64>) -> Self {
        let mut cuts = PartitionCuts::new();
        for one in plan.iter().filter(|one| one.error.is_empty()) {
            let end = ends.get(&one.partition).map_or(one.log_start, |end| one.log_start.max(*end));
            let cut = PartitionCut { start: one.old_log_start, first_kept: one.log_start, end, ..Default::default() };
            cuts.insert(TopicPartition::new(&one.topic, one.partition), cut);
        }
        let alone = Self { has_unknown_groups: true, ..Self::of(&cuts, &[]) };
        let Ok(mut brokers) = client.within(PREVIEW_TIMEOUT).brokers().await else { return alone };
        let loss = brokers.relayed(async |relay| Self::with_groups(relay, &cuts).await).await;
        loss.unwrap_or(alone).with_unfinished(client).await
    }

    /// Previews the loss if each topic keeps only what `kept` allows. For a share group, all records from its start
    /// offset on count as unread.
    pub async fn read(relay: &Relay, kept: &BTreeMap<String, KeptRecords>) -> Self {
        let image = relay.image();
        let mut partitions = BTreeMap::new();
        let mut unknown_partitions = 0;
        for (name, kept) in kept {
            let Some(topic) = image.topic_by_name(name) else {
                unknown_partitions += 1;
                continue;
            };
            for (index, partition) in topic.partitions() {
                partitions.insert(TopicPartition::new(name, index.0), (*kept, partition.replicas.len()));
            }
        }

        // Clamp the timestamp to 0, because negative values have special meanings in ListOffsets.
        let times = partitions.iter().filter_map(|(at, (kept, _))| {
            let age_ms = kept.ms.filter(|ms| *ms > 0)?;
            Some((at.clone(), OffsetQuery::at(relay.now_ms().saturating_sub_unsigned(age_ms).max(0))))
        });
        let times = BTreeMap::from_iter(times);
        let for_all = |query: OffsetQuery| BTreeMap::from_iter(partitions.keys().map(|at| (at.clone(), query)));
        let (starts, at_times, ends, sizes) = futures::join!(
            relay.ask_leaders(for_all(OffsetQuery::EARLIEST)),
            relay.ask_leaders(times),
            relay.ask_leaders(for_all(OffsetQuery::LATEST)),
            sizes(relay, kept.keys().cloned().collect())
        );

        let mut cuts = PartitionCuts::new();
        for (at, (kept, replicas)) in partitions {
            let [start, found, end] = [&starts, &at_times, &ends].map(|all| all.of(&at).ok().map(|one| one.offset));
            let at_time = match (kept.ms, found) {
                (None, _) => start,
                (Some(0), _) | (_, Some(-1)) => end,
                _ => found,
            };
            let size = sizes.get(&at).copied();
            let lacks_size = size.is_none() && kept.bytes.is_some_and(|limit| limit > 0);
            let offsets = start.zip(end).zip(at_time);
            unknown_partitions += usize::from(offsets.is_none() || lacks_size);
            cuts.extend(offsets.map(|(range, at_time)| (at, PartitionCut::new(range, at_time, size, replicas, kept))));
        }
        Self { unknown_partitions, ..Self::with_groups(relay, &cuts).await }
    }

    /// Returns true if certainly no record is deleted.
    pub fn is_nothing(&self) -> bool {
        self.records == 0 && self.unknown_partitions == 0
    }

    /// Replaces the estimates for share groups with counts from their stored share state.
    pub(crate) async fn with_unfinished(mut self, client: &Client) -> Self {
        self.unread.retain(|unread| !self.queues.contains(&unread.group));
        for group in &self.queues {
            let counts = Backlog::count(client, group, |at| self.first_kept.get(at).copied()).await;
            self.unfinished.insert(group.clone(), counts);
        }
        self
    }

    fn unknown(unknown_partitions: usize) -> Self {
        Self { unknown_partitions, has_unknown_groups: true, ..Self::default() }
    }

    async fn with_groups(relay: &Relay, cuts: &PartitionCuts) -> Self {
        let alone = Self::of(cuts, &[]);
        if alone.records == 0 {
            return alone;
        }

        let Ok(listed) = list_groups(relay, Default::default()).await else {
            return Self { has_unknown_groups: true, ..alone };
        };
        let mut has_unknown_groups = !listed.failures.is_empty() || !lists_all_groups(relay).await;
        let topics = BTreeSet::from_iter(cuts.keys().map(|at| &at.topic));
        let mut groups = Vec::new();
        for described in survey::describe_all(relay, listed.groups).await.into_values() {
            has_unknown_groups |= described.is_err();
            groups.extend(described.ok().filter(|group| group.offsets.iter().any(|at| topics.contains(&at.topic))));
        }

        let queues = groups.iter().filter(|group| group.r#type == SHARE).map(|group| group.group.clone()).collect();
        let worst =
            Self::of(cuts, &groups).unread.into_iter().take(DATED_GROUPS_MAX).map(|unread| unread.group).collect();
        for dated in each(worst, |group| with_ages(relay, group)).await.into_iter().flatten() {
            groups.retain(|group| group.group != dated.group);
            groups.push(dated);
        }
        Self { has_unknown_groups, queues, ..Self::of(cuts, &groups) }
    }

    fn of(cuts: &PartitionCuts, groups: &[DescribeGroupResponse]) -> Self {
        let lost = |cut: &PartitionCut| (cut.first_kept - cut.start) as u64;
        let bytes = cuts.values().map(|cut| match lost(cut) {
            0 => Some(0),
            lost => Some(share(cut.bytes?, lost, (cut.end - cut.start) as u64)),
        });

        let unread = groups.iter().map(|group| {
            // A group that reads a topic may have read nothing in a partition where it has no offset.
            let offsets = BTreeMap::from_iter(group.offsets.iter().map(|at| (partition_of(at), at)));
            let topics = BTreeSet::from_iter(group.offsets.iter().map(|at| &at.topic));
            let read = topics
                .into_iter()
                .flat_map(|topic| cuts.range(TopicPartition::new(topic, 0)..=TopicPartition::new(topic, i32::MAX)));
            let losses = read.filter_map(|(at, cut)| cut.unread(offsets.get(at).copied()));
            let (records, span_ms) = losses.fold((0, None), |sum, one| (sum.0 + one.0, one.1.max(sum.1)));
            UnreadRecords { group: group.group.clone(), records, span_ms }
        });
        let mut unread: Vec<_> = unread.filter(|unread| unread.records > 0).collect();
        unread.sort_by_key(|unread| Reverse((unread.span_ms, unread.records)));

        let first_kept = cuts.iter().map(|(at, cut)| (at.clone(), cut.first_kept)).collect();
        let mut by_topic = BTreeMap::<&String, u64>::new();
        for (at, cut) in cuts.iter().filter(|(_, cut)| lost(cut) > 0) {
            *by_topic.entry(&at.topic).or_default() += lost(cut);
        }
        let mut topics = Vec::from_iter(by_topic.keys().copied().cloned());
        topics.sort_by_key(|topic| Reverse(by_topic[topic]));
        Self { records: by_topic.values().sum(), bytes: bytes.sum(), unread, topics, first_kept, ..Self::default() }
    }
}

impl From<RecordLoss> for proto::RecordLoss {
    fn from(loss: RecordLoss) -> Self {
        Self {
            records: loss.records as i64,
            bytes: loss.bytes.map(|bytes| bytes as i64),
            unread: loss.unread.into_iter().map(|unread| (unread.group, unread.records as i64)).collect(),
            is_partial: loss.unknown_partitions > 0 || loss.has_unknown_groups,
            ..Default::default()
        }
    }
}

fn partition_of(offset: &GroupOffset) -> TopicPartition {
    TopicPartition::new(&offset.topic, offset.partition)
}

/// Returns true if the caller has DESCRIBE on the cluster. Without it, ListGroups silently omits the groups that the
/// caller may not describe.
async fn lists_all_groups(relay: &Relay) -> bool {
    let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
    let response = relay.ask_any(0, &request).await;
    response.is_ok_and(|cluster| cluster.cluster_authorized_operations & (1 << Operation::Describe.code()) != 0)
}

async fn with_ages(relay: &Relay, group: String) -> Option<DescribeGroupResponse> {
    super::groups::describe(relay, proto::DescribeGroupRequest { group: Some(group), ..Default::default() }).await.ok()
}

/// Returns the size in bytes of the largest replica of each partition of `topics`.
async fn sizes(relay: &Relay, topics: Vec<String>) -> BTreeMap<TopicPartition, u64> {
    let request = proto::DescribeLogDirsRequest { topics, ..Default::default() };
    let (dirs, _) = log_dirs::read(relay, request).await.unwrap_or_default();
    let mut sizes = BTreeMap::<TopicPartition, u64>::new();
    for replica in dirs.into_iter().flat_map(|dir| dir.replicas) {
        let size = sizes.entry(TopicPartition::new(replica.topic, replica.partition)).or_default();
        *size = (*size).max(replica.size_bytes.max(0) as u64);
    }
    sizes
}

/// Retention limits: how much of each partition is kept, by age and by size. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptRecords {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

impl KeptRecords {
    pub const NOTHING: Self = Self { ms: Some(0), bytes: Some(0) };

    /// Reads the limits from a topic's effective configs. There are none unless `cleanup.policy` includes `delete`.
    pub fn of(values: &ConfigValues) -> Self {
        if !has_policy(values, "delete") {
            return Self::default();
        }
        // A negative number means unlimited, but -0 is 0.
        let number = |name: &str| values.get(name)?.trim().parse::<i64>().ok().filter(|limit| *limit < i64::MAX);
        let limit = |name: &str| u64::try_from(number(name)?).ok();
        Self { ms: limit("retention.ms"), bytes: limit("retention.bytes") }
    }

    /// Returns true if either limit is lower than the same limit in `other`.
    pub fn is_less_than(self, other: Self) -> bool {
        [(self.ms, other.ms), (self.bytes, other.bytes)]
            .into_iter()
            .any(|(own, other)| own.unwrap_or(u64::MAX) < other.unwrap_or(u64::MAX))
    }
}

/// The deletion of the offsets `start..first_kept` from a partition. Invariant: `start <= first_kept <= end`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct PartitionCut {
    start: i64,
    first_kept: i64,
    end: i64,
    /// The retention time, if it is what determines `first_kept`, rather than the size limit.
    age_ms: Option<u64>,
    /// The partition's total size on all replicas.
    bytes: Option<u64>,
}

impl PartitionCut {
    /// Computes what retention deletes. `at_time` is the first offset within the retention time. The size limit is
    /// converted to an offset by assuming records of equal size.
    fn new((start, end): (i64, i64), at_time: i64, size: Option<u64>, replicas: usize, kept: KeptRecords) -> Self {
        let end = end.max(start);
        let by_size = match (kept.bytes, size) {
            (Some(0), _) => end,
            (Some(limit), Some(size)) if limit < size => end - share((end - start) as u64, limit, size) as i64,
            _ => start,
        };
        Self {
            start,
            first_kept: at_time.max(by_size).clamp(start, end),
            end,
            age_ms: if at_time >= by_size { kept.ms } else { None },
            bytes: size.map(|size| size * replicas as u64),
        }
    }

    /// Returns the number of unread records that a group loses, and the time span over which they were written. Returns
    /// `None` if it loses none.
    fn unread(&self, offset: Option<&GroupOffset>) -> Option<(u64, Option<u64>)> {
        let next = offset.and_then(|offset| offset.committed).unwrap_or(0).max(self.start);
        let lost = u64::try_from(self.first_kept - next).ok().filter(|lost| *lost > 0)?;
        let span = offset.and_then(|offset| offset.lag_ms).map(|lag_ms| match self.age_ms {
            Some(age_ms) => (lag_ms.max(0) as u64).saturating_sub(age_ms),
            None => share(lag_ms.max(0) as u64, lost, (self.end - next) as u64),
        });
        Some((lost, span))
    }
}

fn share(amount: u64, part: u64, whole: u64) -> u64 {
    (u128::from(amount) * u128::from(part) / u128::from(whole.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The loss of a partition with the offsets 100 to 1,100 in 2 replicas of 10,000 bytes.
    fn loss(kept: KeptRecords, at_time: i64, committed: Option<i64>) -> RecordLoss {
        let cut = PartitionCut::new((100, 1100), at_time, Some(10_000), 2, kept);
        let lag_ms = Some(3 * HOUR_MS as i64);
        let offsets = vec![GroupOffset { topic: "orders".to_owned(), committed, lag_ms, ..Default::default() }];
        let group = DescribeGroupResponse { group: "billing".to_owned(), offsets, ..Default::default() };
        RecordLoss::of(&BTreeMap::from([(TopicPartition::new("orders", 0), cut)]), &[group])
    }

    #[test]
    fn the_topic_that_loses_most_is_named_first() {
        let cuts = [("a", 0, 0), ("b", 0, 5), ("c", 0, 3), ("c", 1, 3)].map(|(topic, index, first_kept)| {
            (TopicPartition::new(topic, index), PartitionCut { first_kept, end: 9, ..Default::default() })
        });
        assert_eq!(RecordLoss::of(&cuts.into(), &[]).topics, ["c", "b"]);
    }

    #[test]
    fn a_group_loses_the_records_between_its_offset_and_the_cut() {
        let one_hour = KeptRecords { ms: Some(HOUR_MS), bytes: None };
        let size = |bytes| KeptRecords { bytes: Some(bytes), ..one_hour };
        for (kept, at_time, committed, records, bytes, unread) in [
            (KeptRecords::NOTHING, 1100, Some(500), 1000, 20_000, Some((600, 3 * HOUR_MS))),
            (KeptRecords::NOTHING, 1100, Some(0), 1000, 20_000, Some((1000, 3 * HOUR_MS))),
            (KeptRecords::NOTHING, 1100, Some(1100), 1000, 20_000, None),
            (one_hour, 900, Some(500), 800, 16_000, Some((400, 2 * HOUR_MS))),
            (one_hour, 900, Some(950), 800, 16_000, None),
            (one_hour, 100, Some(0), 0, 0, None),
            (size(3000), 200, Some(500), 700, 14_000, Some((300, 3 * HOUR_MS / 2))),
            (size(20_000), 200, Some(500), 100, 2000, None),
        ] {
            let loss = loss(kept, at_time, committed);
            let found = loss.unread.first().map(|one| (one.records, one.span_ms.expect("a span")));
            assert_eq!((loss.records, loss.bytes, found), (records, Some(bytes), unread), "{kept:?} {committed:?}");
        }
    }

    #[test]
    fn a_partition_without_an_offset_is_unread_if_the_group_reads_its_topic() {
        let cut = PartitionCut { first_kept: 350, end: 350, ..Default::default() };
        let cuts = [("orders", 0), ("orders", 1), ("orders", 2), ("other", 0)];
        let cuts = cuts.map(|(topic, index)| (TopicPartition::new(topic, index), cut)).into();
        let offset =
            |partition, committed| GroupOffset { topic: "orders".into(), partition, committed, ..Default::default() };
        let group =
            DescribeGroupResponse { offsets: vec![offset(0, Some(322)), offset(1, None)], ..Default::default() };
        assert_eq!(RecordLoss::of(&cuts, &[group]).unread[0].records, 28 + 700);
    }
}
