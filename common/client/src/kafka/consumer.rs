//! A consumer that fetches from all partition leaders concurrently, and follows leader changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_common::ErrorCode;
use odradek_common::time::Instant;
use odradek_node::Backoff;
use odradek_records::{Batch, Codec, Record};
use odradek_wire::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use odradek_wire::fetch_response::{FetchResponse, PartitionData};
use odradek_wire::{ApiKey, Str, Uuid, own};

use super::continuity::{self, Continuity};
use super::leaders::{EARLIEST, LATEST};
use super::{AttemptFailure, BrokerConnection, TopicClient, batches};
use crate::error::{ClientError, ErrorKind};
use crate::kafka::Isolation;

/// The Fetch versions that identify topics by name.
const FETCH: (i16, i16) = (4, 12);

/// How long a leader may hold a fetch while there are no new records.
const WAIT: Duration = Duration::from_millis(500);
/// The end of a range that includes all future records.
pub const ENDLESS: i64 = i64::MAX;

/// A range of offsets for each partition.
pub type PartitionRanges = BTreeMap<i32, Range<i64>>;

/// The records of one partition from one fetch.
pub struct FetchedRecords {
    pub partition: i32,
    pub records: Vec<Record>,
    /// The offset range that was read, including markers and aborted or compacted records.
    pub offsets: Range<i64>,
}

impl FetchedRecords {
    /// Keeps only the first `count` records. The rest count as not read.
    pub fn truncate(&mut self, count: usize) {
        if let Some(first_dropped) = self.records.get(count) {
            self.offsets.end = first_dropped.offset.0;
            self.records.truncate(count);
        }
    }
}

/// The batches of one partition from one fetch. Their checksums have not been verified yet.
pub struct FetchedBatches {
    pub partition: i32,
    /// The first and the last batch may also contain records outside `offsets`.
    pub batches: Vec<Batch>,
    /// The offset range that was read, including markers and aborted or compacted records.
    pub offsets: Range<i64>,
    /// The size of the record data that the broker sent for this partition.
    pub received_bytes: usize,
}

/// The size limits of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// The limit for all partitions of one leader together.
    pub bytes_max: i32,
    pub partition_bytes_max: i32,
}

impl Default for FetchLimits {
    fn default() -> Self {
        Self { bytes_max: 8 << 20, partition_bytes_max: 1 << 20 }
    }
}

type FetchOutcome = (i32, BrokerConnection, io::Result<FetchResponse>);
type PendingFetch = Pin<Box<dyn Future<Output = FetchOutcome> + Send>>;

pub struct Consumer {
    pub cluster: TopicClient,
    pub isolation: Isolation,
    /// The ID of the topic that the offsets belong to, to detect that it was recreated.
    topic_id: Uuid,
    limits: FetchLimits,
    /// The offsets that are still to be read. No range is empty.
    unread: PartitionRanges,
    /// Partitions that have not been read to their current end yet.
    behind: BTreeSet<i32>,
    fetches: FuturesUnordered<PendingFetch>,
    /// The leaders with a fetch in flight.
    busy: BTreeSet<i32>,
    /// The time after which failures are no longer retried. Each successful response extends it.
    deadline: Instant,
    backoff: Backoff,
    /// When `next_batches` last completed a fetch.
    returned_at: Instant,
    /// The compression codec last seen in each partition. See [`Self::codec`].
    codecs: BTreeMap<i32, Codec>,
    /// Whether the topic may be compacted, which makes offset gaps normal. `None` until a gap, an empty batch or a
    /// faulty batch is seen.
    may_be_compacted: Option<bool>,
    /// The number of offsets found missing without compaction to explain it. See [`Self::check_complete`].
    missing_offsets: u64,
    /// For each partition, the last offset that was fetched again because its data was faulty.
    refetched: BTreeMap<i32, i64>,
}

impl Consumer {
    /// Creates a consumer, which reads nothing until partitions are assigned.
    pub fn new(cluster: TopicClient, isolation: Isolation) -> Self {
        Self {
            isolation,
            topic_id: cluster.topic_id,
            limits: FetchLimits::default(),
            unread: PartitionRanges::new(),
            behind: BTreeSet::new(),
            fetches: FuturesUnordered::new(),
            busy: BTreeSet::new(),
            deadline: cluster.brokers.world.instant() + cluster.brokers.timeout,
            backoff: Backoff::REQUEST,
            returned_at: cluster.brokers.world.instant(),
            codecs: BTreeMap::new(),
            may_be_compacted: None,
            missing_offsets: 0,
            refetched: BTreeMap::new(),
            cluster,
        }
    }

    /// Replaces the offsets to read, and abandons the fetches for the previous ones.
    pub fn assign(&mut self, ranges: PartitionRanges) {
        self.unread = ranges;
        self.unread.retain(|_, range| !range.is_empty());
        self.behind = self.unread.keys().copied().collect();
        self.fetches.clear();
        self.busy.clear();
    }

    pub fn stop_reading(&mut self, partition: i32) {
        self.unread.remove(&partition);
    }

    /// Whether every partition has been read to its current end at least once.
    pub fn is_caught_up(&self) -> bool {
        self.behind.is_empty()
    }

    pub fn unread(&self) -> &PartitionRanges {
        &self.unread
    }

    /// Returns the codec of the largest batch in the last fetch that returned batches of the partition. Compressed
    /// batches take precedence, because producers leave small batches uncompressed.
    pub fn codec(&self, partition: i32) -> Codec {
        self.codecs.get(&partition).copied().unwrap_or_default()
    }

    pub fn limit(&mut self, limits: FetchLimits) {
        self.limits = limits;
    }

    /// Returns the records of the next response from one leader, by partition and in order. There may be none. Returns
    /// `None` once all assigned ranges have been read.
    pub async fn next(&mut self) -> Result<Option<Vec<FetchedRecords>>, ClientError> {
        let Some(found) = self.next_batches().await? else { return Ok(None) };
        let mut decoded = Vec::with_capacity(found.len());
        for FetchedBatches { partition, batches, offsets, .. } in found {
            match batches::decode(&batches, &offsets).map_err(|error| error.to_string()) {
                Ok(records) => decoded.push(FetchedRecords { partition, records, offsets }),
                Err(error) => {
                    self.await_whole_leader(partition, &offsets, &error).await?;
                    let end = self.unread.get(&partition).map_or(offsets.end, |unread| unread.end);
                    self.unread.insert(partition, offsets.start..end);
                    self.behind.insert(partition);
                }
            }
        }
        Ok(Some(decoded))
    }

    /// Fails if the consumer has passed offsets that are missing from a topic without compaction. Each gap was already
    /// printed when it was found.
    pub fn check_complete(&self) -> Result<(), ClientError> {
        if self.missing_offsets == 0 {
            return Ok(());
        }
        Err(ClientError::failed(format!(
            "{} has no records at {} of those that were read; see `odradek loss list` and `odradek topic verify {0}`",
            self.cluster.topic,
            crate::text::counted(self.missing_offsets as usize, "offset")
        )))
    }

    /// Like `next`, but leaves verifying and decoding the batches to the caller.
    pub async fn next_batches(&mut self) -> Result<Option<Vec<FetchedBatches>>, ClientError> {
        if self.unread.is_empty() {
            return Ok(None);
        }
        // Extend the deadline by the time spent in the caller, so that a slow reader of the output, such as a pager,
        // does not use up the timeout.
        self.deadline = self.deadline + self.cluster.brokers.world.instant().saturating_since(self.returned_at);
        let found = self.fetch().await?;
        self.returned_at = self.cluster.brokers.world.instant();
        Ok(Some(found))
    }

    /// Fails if `topic_id` shows that the topic was recreated, which makes the consumer's offsets meaningless.
    pub fn check_topic(&self, topic_id: Uuid) -> Result<(), ClientError> {
        if topic_id == self.topic_id || topic_id.is_zero() || self.topic_id.is_zero() {
            return Ok(());
        }
        let topic = &self.cluster.topic;
        let message = format!("{topic} was deleted and created again; repeat the command to read the new topic");
        Err(ClientError::new(ErrorKind::NotFound, message))
    }

    async fn fetch(&mut self) -> Result<Vec<FetchedBatches>, ClientError> {
        self.start_fetches().await?;
        let Some((leader, broker, answer)) = self.fetches.next().await else {
            return Ok(Vec::new());
        };
        self.busy.remove(&leader);

        let answer = match answer {
            Ok(answer) => {
                self.cluster.brokers.put_back(leader, broker);
                answer
            }
            Err(error) => {
                self.recover(AttemptFailure::NoResponse(format!("broker {leader}: {error}"))).await?;
                return Ok(Vec::new());
            }
        };
        if answer.error_code != 0 {
            self.recover(AttemptFailure::Refused(ErrorCode::from_code(answer.error_code))).await?;
            return Ok(Vec::new());
        }

        let mut found = Vec::new();
        for data in answer.responses.into_iter().flat_map(|topic| topic.partitions) {
            found.extend(self.batches_of(data).await?);
        }
        self.unread.retain(|_, range| !range.is_empty());
        Ok(found)
    }

    /// Sends a fetch to each leader that has none in flight.
    async fn start_fetches(&mut self) -> Result<(), ClientError> {
        let mut by_leader: BTreeMap<i32, Vec<FetchPartition>> = BTreeMap::new();
        for (partition, range) in &self.unread {
            let leader = self.cluster.leader(*partition);
            by_leader.entry(leader).or_default().push(FetchPartition {
                partition: *partition,
                fetch_offset: range.start,
                partition_max_bytes: self.limits.partition_bytes_max,
                ..Default::default()
            });
        }

        for (leader, partitions) in by_leader {
            if self.busy.contains(&leader) {
                continue;
            }
            let mut broker = match self.cluster.brokers.take(leader).await {
                Ok(broker) => broker,
                Err(failure) => {
                    self.recover(failure).await?;
                    continue;
                }
            };

            let topic = FetchTopic { topic: Str::from(self.cluster.topic.as_str()), partitions, ..Default::default() };
            let request = FetchRequest {
                replica_id: -1,
                max_wait_ms: WAIT.as_millis() as i32,
                min_bytes: 1,
                isolation_level: self.isolation as i8,
                max_bytes: self.limits.bytes_max,
                session_epoch: -1,
                topics: vec![topic],
                unknown_tagged_fields: own::empty_batches_fields(
                    broker.version(ApiKey::Fetch, FETCH.0, FETCH.1).unwrap_or(FETCH.0),
                ),
                ..Default::default()
            };

            let world = self.cluster.brokers.world.clone();
            let within = WAIT + self.cluster.brokers.timeout;
            self.busy.insert(leader);
            self.fetches.push(Box::pin(async move {
                let answer = broker.call(&world, within, FETCH.0, FETCH.1, &request).await;
                (leader, broker, answer)
            }));
        }
        Ok(())
    }

    /// Returns the batches in one partition's response from the current position on, and advances that position.
    async fn batches_of(&mut self, data: PartitionData) -> Result<Option<FetchedBatches>, ClientError> {
        let partition = data.partition_index;
        let Some(wanted) = self.unread.get(&partition).cloned() else { return Ok(None) };
        let name = format!("{}-{partition}", self.cluster.topic);
        match ErrorCode::from_code(data.error_code) {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => return self.skip_deleted(partition, wanted).await.map(|()| None),
            code if code.is_retriable() => return self.recover(AttemptFailure::Refused(code)).await.map(|()| None),
            code => return Err(ClientError::kafka(code, &name, None)),
        }

        let bytes = data.records.and_then(odradek_wire::Records::into_bytes).unwrap_or_default();
        let received_bytes = bytes.len();
        let Some(bytes) = self.continuous(partition, &wanted, bytes, data.high_watermark).await? else {
            return Ok(None);
        };
        let selected = batches::select(bytes, data.aborted_transactions.unwrap_or_default(), &wanted);
        let (batches, next) = match selected.map_err(|error| error.to_string()) {
            Ok(selected) => selected,
            Err(error) => {
                return self
                    .await_whole_leader(partition, &(wanted.start..wanted.start + 1), &error)
                    .await
                    .map(|()| None);
            }
        };

        // Brokers replace records that no replica has any more with an empty batch, so report those offsets as missing.
        // A mirror copies that batch. Compaction leaves one that looks the same if the records had no timestamps.
        for header in batches.iter().map(|batch| batch.header).filter(|header| header.stands_for_lost_records()) {
            let offsets = header.base_offset.0.max(wanted.start)..header.next_offset().0.min(next);
            if offsets.is_empty() {
                continue;
            }
            if self.has_compact_policy().await == Some(true) {
                eprintln!(
                    "odradek: {name}: offsets {} to {} are missing, unless they had no timestamps and were compacted; \
                     see `odradek loss list`",
                    offsets.start,
                    offsets.end - 1
                );
            } else {
                self.note_missing(partition, offsets);
            }
        }

        self.deadline = self.cluster.brokers.world.instant() + self.cluster.brokers.timeout;
        self.backoff.reset();
        self.unread.insert(partition, next..wanted.end);
        let rank = |batch: &&Batch| (batch.header.attributes.is_compressed(), batch.bytes.len());
        let codec = batches.iter().max_by_key(rank).and_then(|batch| batch.header.attributes.codec());
        self.codecs.extend(codec.map(|codec| (partition, codec)));

        let current_end = match self.isolation {
            Isolation::ReadCommitted => data.last_stable_offset,
            Isolation::ReadUncommitted => data.high_watermark,
        };
        if next >= current_end {
            self.behind.remove(&partition);
        }
        Ok((next > wanted.start).then_some(FetchedBatches {
            partition,
            batches,
            offsets: wanted.start..next,
            received_bytes,
        }))
    }

    /// Returns the part of `bytes` whose offsets can be trusted, or `None` if the partition must be fetched again.
    async fn continuous(
        &mut self,
        partition: i32,
        wanted: &Range<i64>,
        bytes: Bytes,
        high_watermark: i64,
    ) -> Result<Option<Bytes>, ClientError> {
        let mut from = wanted.start;
        loop {
            let gap = match continuity::judge(&bytes, from, high_watermark, self.may_be_compacted == Some(true)) {
                Continuity::Trusted(length) => return Ok(Some(bytes.slice(..length))),
                Continuity::Misplaced(base) => {
                    let error = format!("the next batch claims offset {base}, so the log is corrupt");
                    return self.await_whole_leader(partition, &(from..from + 1), &error).await.map(|()| None);
                }
                Continuity::Gap(base) => from..base,
            };

            if self.meets_corruption(partition, from).await
                || self.may_be_compacted == Some(false) && self.is_first_fault(partition, from)
            {
                return self.recover(AttemptFailure::Refused(ErrorCode::KafkaStorageError)).await.map(|()| None);
            }
            if !*self.may_be_compacted.get_or_insert(true) {
                self.note_missing(partition, from..gap.end.min(wanted.end));
                from = gap.end;
            }
        }
    }

    /// Returns true if offsets without records at `offset` are due to corruption on the leader. The leader is not asked
    /// if the topic is known to allow compaction, which could explain them.
    async fn meets_corruption(&mut self, partition: i32, offset: i64) -> bool {
        if self.may_be_compacted.is_none() {
            self.may_be_compacted = self.has_compact_policy().await;
        }
        // The leader's own check also knows whether the topic was compacted in the past, and needs no permission to
        // read configs.
        self.may_be_compacted != Some(true) && self.is_leader_corrupt(partition, &(offset..offset + 1)).await
    }

    async fn has_compact_policy(&mut self) -> Option<bool> {
        Some(self.cluster.topic_config("cleanup.policy").await?.contains("compact"))
    }

    fn note_missing(&mut self, partition: i32, offsets: Range<i64>) {
        let topic = &self.cluster.topic;
        eprintln!("odradek: {topic}-{partition}: offsets {} to {} are missing", offsets.start, offsets.end - 1);
        self.missing_offsets += offsets.end.abs_diff(offsets.start);
    }

    /// Handles unreadable batches by preparing a retry if the leader confirms the corruption, since it will then be
    /// replaced or repaired. Otherwise it retries once, and then fails with `error`.
    async fn await_whole_leader(
        &mut self,
        partition: i32,
        offsets: &Range<i64>,
        error: &str,
    ) -> Result<(), ClientError> {
        if self.is_leader_corrupt(partition, offsets).await || self.is_first_fault(partition, offsets.start) {
            return self.recover(AttemptFailure::Refused(ErrorCode::KafkaStorageError)).await;
        }
        Err(ClientError::failed(format!("{}-{partition}, from offset {}: {error}", self.cluster.topic, offsets.start)))
    }

    /// Returns true the first time that a fault occurs at this offset. Each fault is retried once, because the leader
    /// may have been repaired between the fetch and its check.
    fn is_first_fault(&mut self, partition: i32, offset: i64) -> bool {
        self.refetched.insert(partition, offset) != Some(offset)
    }

    /// Asks the leader to check the segments that hold `offsets` and the preceding offset, and returns true if it
    /// reports corruption anywhere from `offsets.start` on. A missing segment is detected at the end of its
    /// predecessor.
    async fn is_leader_corrupt(&mut self, partition: i32, offsets: &Range<i64>) -> bool {
        let cluster = &self.cluster;
        let mut next = Some((offsets.start - 1).max(0));
        while let Some(offset) = next.filter(|offset| *offset < offsets.end) {
            let checked =
                cluster.brokers.check_segment(cluster.leader(partition), &cluster.topic, partition, offset).await;
            let Ok(Some(check)) = checked else { return false };
            self.may_be_compacted = Some(check.may_be_compacted);
            if check.corrupt.iter().any(|range| range.end > offsets.start) {
                return true;
            }
            next = check.next;
        }
        false
    }

    /// Backs off and refreshes the partition leaders. Fails if there has been no successful response for the whole
    /// `--timeout`, or if the topic was deleted or recreated.
    async fn recover(&mut self, failure: AttemptFailure) -> Result<(), ClientError> {
        if self.cluster.brokers.world.instant() >= self.deadline {
            return Err(self.cluster.error_for(failure));
        }
        self.cluster.brokers.world.back_off(&mut self.backoff).await;
        self.cluster.refresh_leaders().await?;
        self.check_topic(self.cluster.topic_id)
    }

    /// Handles OFFSET_OUT_OF_RANGE: continues at the log start offset if the records at the current position were
    /// deleted, and fails otherwise.
    async fn skip_deleted(&mut self, partition: i32, wanted: Range<i64>) -> Result<(), ClientError> {
        if self.cluster.refresh(false).await.is_ok() {
            self.check_topic(self.cluster.topic_id)?;
        }
        let position = wanted.start;
        let earliest = self.cluster.offsets(&[partition], EARLIEST).await?.get(&partition).copied().unwrap_or(0);
        if earliest <= position {
            let latest = self.cluster.offsets(&[partition], LATEST).await?.get(&partition).copied().unwrap_or(0);
            return Err(no_offset(&self.cluster.topic, partition, position, earliest..latest));
        }
        eprintln!(
            "odradek: {}-{partition}: offsets {position} to {} are deleted; continuing at {earliest}",
            self.cluster.topic,
            earliest - 1
        );
        self.unread.insert(partition, earliest..wanted.end);
        Ok(())
    }
}

/// Returns the error for an offset outside a partition's log.
pub fn no_offset(topic: &str, partition: i32, offset: i64, log: Range<i64>) -> ClientError {
    let remedy = if offset > log.end && offset >= crate::text::time::EPOCH_SECONDS.start {
        format!("write @{offset} if the number is a time")
    } else {
        "choose with --from, and the partition with --partition".to_owned()
    };
    let Range { start, end } = log;
    ClientError::failed(format!(
        "{topic}-{partition} has no offset {offset}: it begins at {start} and ends before {end}; {remedy}"
    ))
}
