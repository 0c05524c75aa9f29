//! Verifies the replicas of topics. Each broker checks its own files, and the intact replicas are then compared with
//! one of them.
//!
//! This module changes nothing. A broker marks and repairs any corruption that it finds, as after any other check.
//! Valid replicas that differ are only reported, because a majority vote could not determine which one is right.

mod calls;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use odradek_client::error::ClientError;
use odradek_client::kafka::leaders::EARLIEST;
use odradek_client::kafka::replica_check::CHECKS_MAX;
use odradek_client::kafka::{AttemptFailure, TopicClient};
use odradek_client::text::some_of;
use odradek_common::ErrorCode;
use odradek_metadata::{PartitionRegistration, Topic};
use odradek_wire::Records;
use odradek_wire::fetch_response::PartitionData;
use serde::Serialize;

use self::calls::{PROBE_BYTES, ReplicaCalls};
use crate::cluster::BrokerClient;
use crate::comparison::{ComparisonFailure, FetchedBatches, LogComparison, LogSide};

const GROUPS_AT_ONCE: usize = 4;
/// Small partitions cost round trips rather than disk reads, so they are verified in groups whose replicas have at most
/// this many bytes in all.
const GROUP_BYTES_MAX: u64 = 32 << 20;
const FETCH_BYTES: i32 = 4 << 20;
/// The ListOffsets timestamp for the first offset on the broker's local disk. Older records are in the object store,
/// which all replicas share.
const EARLIEST_LOCAL: i64 = -4;
/// The allowance for a broker whose clock is ahead, and which therefore expires records early.
const CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaVerdict {
    /// The replica's files are valid, and it matches the other intact replicas.
    Intact,
    Corrupt,
    /// The replica's files are valid, but its records differ from those of the replica that it was compared with.
    Different,
    Unverified,
}

#[derive(Clone, Debug, Serialize)]
pub struct VerifiedReplica {
    pub topic: String,
    pub partition: i32,
    pub broker: i32,
    pub verdict: ReplicaVerdict,
    /// The explanation of the verdict. Empty for an intact replica.
    pub reason: String,
    pub checked_bytes: u64,
    /// The number of records that match the partition's first intact replica. It is 0 for that replica itself, and
    /// unless the verdict is `Intact`.
    pub equal_records: i64,
    #[serde(skip)]
    may_be_compacted: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct VerificationProgress {
    pub finished_partitions: usize,
    pub checked_bytes: u64,
    pub compared_bytes: u64,
}

pub struct TopicVerifier<'a> {
    /// A client that already knows the addresses of the live brokers.
    pub brokers: &'a BrokerClient,
    pub progress: &'a Cell<VerificationProgress>,
}

impl VerifiedReplica {
    fn judge(&mut self, verdict: ReplicaVerdict, reason: String) {
        self.verdict = verdict;
        self.reason = reason;
    }
}

impl TopicVerifier<'_> {
    /// Verifies the replicas of these partitions, and returns them sorted by topic, partition and broker.
    /// `sizes` has the bytes of all replicas of a partition, where they are known.
    pub async fn verify(
        &self,
        partitions: Vec<(&Topic, i32, &PartitionRegistration)>,
        sizes: &BTreeMap<(&str, i32), u64>,
    ) -> Vec<VerifiedReplica> {
        let mut groups: Vec<(u64, Vec<_>)> = Vec::new();
        for (topic, index, partition) in partitions {
            let bytes = sizes.get(&(&*topic.name, index)).copied().unwrap_or(GROUP_BYTES_MAX);
            match groups.last_mut() {
                Some((total, group)) if *total + bytes <= GROUP_BYTES_MAX && group.len() < CHECKS_MAX => {
                    *total += bytes;
                    group.push((topic, index, partition));
                }
                _ => groups.push((bytes, vec![(topic, index, partition)])),
            }
        }

        let verified = stream::iter(groups).map(async |(_, group)| {
            let verifier = GroupVerifier {
                brokers: self.brokers,
                progress: self.progress,
                calls: ReplicaCalls::new(self.brokers),
            };
            let each = group.into_iter().map(|(topic, index, one)| verifier.verify_partition(&topic.name, index, one));
            join_all(each).await.concat()
        });
        let mut replicas = verified.buffer_unordered(GROUPS_AT_ONCE).concat().await;
        replicas.sort_by(|a, b| (&a.topic, a.partition, a.broker).cmp(&(&b.topic, b.partition, b.broker)));
        replicas
    }
}

/// Verifies a group of partitions, which share their requests.
struct GroupVerifier<'a> {
    brokers: &'a BrokerClient,
    progress: &'a Cell<VerificationProgress>,
    calls: ReplicaCalls<'a>,
}

impl GroupVerifier<'_> {
    fn advance(&self, change: impl FnOnce(&mut VerificationProgress)) {
        let mut progress = self.progress.get();
        change(&mut progress);
        self.progress.set(progress);
    }

    async fn verify_partition(
        &self,
        topic: &str,
        index: i32,
        partition: &PartitionRegistration,
    ) -> Vec<VerifiedReplica> {
        let mut ids = partition.replicas.to_vec();
        ids.sort_by_key(|id| (*id != partition.leader, !partition.isr.contains(id)));
        let mut replicas = join_all(ids.iter().map(|id| self.check(topic, index, id.0))).await;

        let mut intact = replicas.iter_mut().filter(|replica| replica.verdict == ReplicaVerdict::Intact);
        if let Some(first) = intact.next() {
            for other in intact {
                match self.compare([&*first, &*other], partition.leader.0).await {
                    Ok(equal_records) => other.equal_records = equal_records,
                    Err(ComparisonFailure::Different { offset, reason }) => {
                        let reason = format!("it differs from broker {} at offset {offset}: {reason}", first.broker);
                        other.judge(ReplicaVerdict::Different, reason);
                    }
                    Err(ComparisonFailure::Unreadable { side, offset, reason }) => {
                        let broker = [first.broker, other.broker][side as usize];
                        let reason =
                            format!("not compared, because broker {broker} does not serve offset {offset}: {reason}");
                        other.judge(ReplicaVerdict::Unverified, reason);
                    }
                }
            }
        }

        self.advance(|progress| progress.finished_partitions += 1);
        replicas
    }

    async fn check(&self, topic: &str, partition: i32, broker: i32) -> VerifiedReplica {
        let mut replica = VerifiedReplica {
            topic: topic.to_owned(),
            partition,
            broker,
            verdict: ReplicaVerdict::Intact,
            reason: String::new(),
            checked_bytes: 0,
            equal_records: 0,
            may_be_compacted: false,
        };

        let mut corrupt = Vec::new();
        let mut next = Some(0);
        while let Some(offset) = next.take() {
            match self.calls.check_segment(&replica, offset).await {
                Ok(Some(check)) => {
                    self.advance(|progress| progress.checked_bytes += check.read_bytes);
                    replica.checked_bytes += check.read_bytes;
                    replica.may_be_compacted |= check.may_be_compacted;
                    corrupt.extend(check.corrupt);
                    next = check.next.filter(|next| *next > offset);
                }
                Ok(None) => replica
                    .judge(ReplicaVerdict::Unverified, "the broker cannot check replicas, as in Apache Kafka".into()),
                Err(AttemptFailure::Refused(ErrorCode::TopicAuthorizationFailed)) => {
                    let grant = format!("odradek acl grant USER --operation read --topic {topic}");
                    let reason = format!("you may not read the topic; an administrator can allow it with `{grant}`");
                    replica.judge(ReplicaVerdict::Unverified, reason);
                }
                Err(failure) => replica.judge(ReplicaVerdict::Unverified, self.describe(broker, failure)),
            }
        }

        if !corrupt.is_empty() {
            replica.judge(ReplicaVerdict::Corrupt, describe_ranges(corrupt));
        }
        replica
    }

    /// Compares two replicas over the committed offsets that both have on their local disks, and returns the number of
    /// equal records.
    async fn compare(&self, replicas: [&VerifiedReplica; 2], leader: i32) -> Result<i64, ComparisonFailure> {
        let is_compacted = replicas.iter().any(|replica| replica.may_be_compacted);
        let unreadable = |side: LogSide, offset, failure| {
            ComparisonFailure::unreadable(side, offset, self.describe(replicas[side as usize].broker, failure))
        };
        let end_of = |data: &PartitionData| if is_compacted { data.last_stable_offset } else { data.high_watermark };

        let mut offsets = 0..i64::MAX;
        let mut log_starts = [0; 2];
        for (side, replica) in LogSide::BOTH.into_iter().zip(replicas) {
            let start = self.local_start(replica).await.map_err(|failure| unreadable(side, 0, failure))?;
            let data = self
                .calls
                .fetch(replica, start, PROBE_BYTES, is_compacted)
                .await
                .map_err(|failure| unreadable(side, start, failure))?;
            offsets = offsets.start.max(start)..offsets.end.min(end_of(&data));
            log_starts[side as usize] = data.log_start_offset;
        }

        let names = replicas.map(|replica| format!("broker {}", replica.broker));
        let mut comparison = LogComparison::new(offsets.start.min(offsets.end)..offsets.end, is_compacted).named(names);

        while !comparison.is_done() {
            for (side, replica) in LogSide::BOTH.into_iter().zip(replicas) {
                let Some(offset) = comparison.wanted(side) else { continue };
                let steps = comparison.step_count;
                match self.calls.fetch(replica, offset, FETCH_BYTES, is_compacted).await {
                    Ok(data) => {
                        let end = end_of(&data);
                        let bytes = data.records.and_then(Records::into_bytes).unwrap_or_default();
                        self.advance(|progress| progress.compared_bytes += bytes.len() as u64);
                        if bytes.is_empty() {
                            comparison.on_exhausted(side, end);
                        } else {
                            let aborted = data.aborted_transactions.unwrap_or_default();
                            comparison.receive(side, FetchedBatches { bytes, aborted, last_stable_offset: end })?;
                        }
                    }
                    Err(AttemptFailure::Refused(ErrorCode::OffsetOutOfRange)) => {
                        let start =
                            self.local_start(replica).await.map_err(|failure| unreadable(side, offset, failure))?;
                        if start > offset {
                            comparison.on_log_start(start);
                        }
                    }
                    Err(failure) => return Err(unreadable(side, offset, failure)),
                }
                if comparison.step_count == steps {
                    return Err(ComparisonFailure::unreadable(side, offset, "it returns no batch"));
                }
            }
            comparison.advance()?;
        }

        let [longer, shorter] = if log_starts[0] < log_starts[1] { [0, 1] } else { [1, 0] };
        let start = log_starts[shorter];
        // A follower adopts the leader's log start offset with its next fetch, so a later start on the leader is fine.
        // On a follower, only retention can explain it.
        if log_starts[longer] < start && replicas[shorter].broker != leader {
            let retained = self.first_retained(replicas[longer], replicas[shorter]).await;
            let retained =
                retained.map_err(|failure| unreadable(LogSide::BOTH[longer], log_starts[longer], failure))?;
            if let Some(offset) = retained.filter(|offset| *offset < start) {
                let reason = format!(
                    "the log of broker {} starts at offset {start}, although retention keeps the records before it",
                    replicas[shorter].broker
                );
                return Err(ComparisonFailure::Different { offset, reason });
            }
        }
        Ok(comparison.equal_records)
    }

    /// Returns the first offset of the `longer` log that retention cannot have deleted from the `shorter` one. Each
    /// replica applies retention to its own segments, so their log start offsets may differ.
    async fn first_retained(
        &self,
        longer: &VerifiedReplica,
        shorter: &VerifiedReplica,
    ) -> Result<Option<i64>, AttemptFailure> {
        let mut topic =
            TopicClient::open(self.brokers.sibling(), &longer.topic).await.map_err(AttemptFailure::Final)?;
        let Some(policy) = topic.topic_config("cleanup.policy").await else {
            let message = "the logs start at different offsets, and the topic's retention cannot be read; this needs DESCRIBE_CONFIGS";
            return Err(AttemptFailure::Final(ClientError::failed(message)));
        };
        let limit = |value: Option<String>| value?.parse::<u64>().ok().filter(|_| policy.contains("delete"));
        if limit(topic.topic_config("retention.bytes").await).is_some_and(|bytes| shorter.checked_bytes >= bytes) {
            return Ok(None);
        }
        let now_ms = self.brokers.world.timestamp().0;
        let kept_from = limit(topic.topic_config("retention.ms").await)
            .map(|ms| now_ms.saturating_sub_unsigned(ms) + CLOCK_SKEW_MS);
        let offset = self.calls.list_offset(longer, kept_from.filter(|time| *time > 0).unwrap_or(EARLIEST)).await?;
        Ok((offset >= 0).then_some(offset))
    }

    async fn local_start(&self, replica: &VerifiedReplica) -> Result<i64, AttemptFailure> {
        self.calls.list_offset(replica, EARLIEST_LOCAL).await
    }

    fn describe(&self, broker: i32, failure: AttemptFailure) -> String {
        match failure {
            _ if !self.brokers.addresses.contains_key(&broker) => format!("broker {broker} is not serving"),
            AttemptFailure::Refused(code) => format!("the broker returns {code}"),
            AttemptFailure::NoResponse(reason) => format!("no response from {reason}"),
            AttemptFailure::Final(error) => error.message,
        }
    }
}

fn describe_ranges(mut ranges: Vec<Range<i64>>) -> String {
    ranges.sort_by_key(|range| (range.start, range.end));
    ranges.dedup();
    let words = ranges.iter().map(|range| format!("{} to {}", range.start, range.start.max(range.end - 1)));
    format!("damage at the offsets {}", some_of(words))
}
