//! Finds the readable offsets of each partition of a topic, for tools that must work during an outage.
//!
//! A retriable error in one partition does not fail the others. It becomes a [`ReadGap`], which the caller must report.
//! A command that changes data uses [`TopicClient::offsets`] instead, which returns all partitions or fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_wire::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use odradek_wire::{FetchResponse, Str};

use super::consumer::{Consumer, FetchedBatches, PartitionRanges};
use super::leaders::LeaderQuery;
use super::offsets::OffsetQuery;
use super::{AttemptFailure, Isolation, TopicClient};
use crate::error::ClientError;
use crate::retries::Retries;
use crate::text::some_of;

/// A retry timeout that covers an ordinary leader change, for callers that must not wait for a broker to return.
pub const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct LogBounds {
    pub start: i64,
    pub high_watermark: i64,
    /// The end of the records that are visible at the requested isolation level.
    pub end: i64,
}

/// The reason why some or all records of a partition cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadGap {
    NoLeader,
    /// The leader does not respond, or returns an error. The text gives the cause.
    LeaderFails(String),
    /// The log can be read, but acknowledged records may lie beyond its high watermark. A new leader has only the high
    /// watermark that it knew as a follower, and cannot advance it while the ISR is below `min.insync.replicas`. Until
    /// then, it answers ListOffsets with OFFSET_NOT_AVAILABLE (KIP-207).
    UnconfirmedEnd,
    /// Committed records may lie after the first record of an open transaction, where a `read_committed` reader must
    /// stop. See [`TopicClient::hiding_transactions`].
    OpenTransaction,
}

pub type ReadGaps = BTreeMap<i32, ReadGap>;

/// Invariant: each requested partition is in `logs` or in `gaps`. It is in both only for an unconfirmed end.
#[derive(Default)]
pub struct TopicBounds {
    pub logs: BTreeMap<i32, LogBounds>,
    pub gaps: ReadGaps,
}

/// Fails if there are any gaps, with an error that names their partitions and causes.
pub fn check_gaps(topic: &str, gaps: &ReadGaps) -> Result<(), ClientError> {
    if gaps.is_empty() {
        return Ok(());
    }
    let mut by_cause = BTreeMap::<&ReadGap, Vec<String>>::new();
    for (partition, gap) in gaps {
        by_cause.entry(gap).or_default().push(format!("{topic}-{partition}"));
    }

    let mut remedies = Vec::new();
    if gaps.values().any(|gap| *gap != ReadGap::OpenTransaction) {
        remedies.push(format!("`odradek topic describe {topic}` shows the replicas"));
    }
    if by_cause.contains_key(&ReadGap::OpenTransaction) {
        remedies.push("`odradek txn list` shows the transaction".to_owned());
    }

    let clauses = by_cause.into_iter().map(|(gap, names)| {
        let verb = if names.len() == 1 { "has" } else { "have" };
        let names = some_of(&names);
        match gap {
            ReadGap::NoLeader => format!("{names} {verb} no leader"),
            ReadGap::LeaderFails(cause) => format!("{names} cannot be read ({cause})"),
            ReadGap::OpenTransaction => format!("an open transaction hides other records of {names}"),
            ReadGap::UnconfirmedEnd => {
                format!("the newest records of {names} cannot be read until enough replicas are in sync")
            }
        }
    });
    let message = Vec::from_iter(clauses.chain(remedies)).join("; ");
    Err(ClientError { code: Some(ErrorCode::OffsetNotAvailable), ..ClientError::failed(message) })
}

impl TopicClient {
    /// Returns the bounds of `partitions`, retrying those with a gap for up to `retry_timeout`.
    ///
    /// # Errors
    ///
    /// Fails only for a cause that a retry would not remove, such as a missing permission.
    pub async fn bounds(
        &mut self,
        isolation: Isolation,
        partitions: &[i32],
        retry_timeout: Duration,
    ) -> Result<TopicBounds, ClientError> {
        let retries = Retries::new(&self.brokers.world, retry_timeout.min(self.brokers.timeout));
        let mut bounds = TopicBounds::default();
        let mut starts = self.add_bounds(isolation, partitions, &mut bounds).await?;
        while !bounds.gaps.is_empty() && !retries.is_over() {
            retries.pause().await;
            self.refresh_leaders().await?;
            let left = Vec::from_iter(std::mem::take(&mut bounds.gaps).into_keys());
            starts = self.add_bounds(isolation, &left, &mut bounds).await?;
        }

        // Unlike ListOffsets, Fetch reports the high watermark of a new leader.
        starts.retain(|partition, _| bounds.gaps.get(partition) == Some(&ReadGap::UnconfirmedEnd));
        let queries = starts.into_iter().map(|(partition, start)| (partition, EndQuery { start, isolation }));
        let queries = BTreeMap::from_iter(queries);
        for (partition, result) in self.ask_leaders(queries.clone()).await {
            match result {
                Ok((high_watermark, last_stable)) => {
                    let end = if isolation == Isolation::ReadCommitted { last_stable } else { high_watermark };
                    bounds.logs.insert(partition, LogBounds { start: queries[&partition].start, high_watermark, end });
                }
                Err(failure) => drop(bounds.gaps.insert(partition, ReadGap::from(failure))),
            }
        }
        Ok(bounds)
    }

    /// Returns the partitions in which an open transaction may hide committed records. `behind` has the offsets to
    /// check, from a last stable offset on. They hide nothing if all are transactional records, without a marker that
    /// ends a transaction.
    pub async fn hiding_transactions(&self, mut behind: PartitionRanges) -> Result<BTreeSet<i32>, ClientError> {
        let mut hiding = BTreeSet::new();
        behind.retain(|_, offsets| !offsets.is_empty());
        if behind.is_empty() {
            return Ok(hiding);
        }

        let topic = Self::open(self.brokers.sibling(), &self.topic).await?;
        let mut consumer = Consumer::new(topic, Isolation::ReadUncommitted);
        consumer.assign(behind);
        while let Some(found) = consumer.next_batches().await? {
            for FetchedBatches { partition, batches, offsets, .. } in found {
                let headers = batches.iter().map(|batch| batch.header);
                let open = headers.filter(|header| header.attributes.is_transactional());
                let lengths = open
                    .map(|header| header.next_offset().0.min(offsets.end) - header.base_offset.0.max(offsets.start));
                if lengths.sum::<i64>() < offsets.end - offsets.start {
                    hiding.insert(partition);
                    consumer.stop_reading(partition);
                }
            }
        }
        Ok(hiding)
    }

    /// Refreshes the leaders, and keeps the known ones if no broker responds. Fails if the topic has been deleted.
    pub async fn refresh_leaders(&mut self) -> Result<(), ClientError> {
        match self.refresh(false).await {
            Err(AttemptFailure::Refused(ErrorCode::UnknownTopicOrPartition)) => Err(ClientError::no_topic(&self.topic)),
            _ => Ok(()),
        }
    }

    /// Returns, for each log in `bounds`, the first offset at or after `time_ms`, or else its high watermark.
    pub async fn offsets_within(
        &mut self,
        bounds: &TopicBounds,
        time_ms: i64,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let ends = bounds.logs.iter().map(|(partition, log)| (*partition, log.high_watermark));
        let (unconfirmed, confirmed): (BTreeMap<_, _>, _) =
            ends.partition(|(index, _)| bounds.gaps.contains_key(index));
        let mut offsets = self.offsets_at(time_ms, &confirmed).await?;

        let queries = unconfirmed.keys().map(|partition| (*partition, OffsetQuery::at(time_ms)));
        for (partition, result) in self.ask_leaders(queries).await {
            let end = unconfirmed[&partition];
            let offset = match result {
                Ok(found) if (0..end).contains(&found.offset) => found.offset,
                // With an unconfirmed end, the error is taken to mean that no record below the high watermark is that
                // recent.
                Ok(_) | Err(AttemptFailure::Refused(ErrorCode::OffsetNotAvailable)) => end,
                Err(failure) => return Err(self.error_for(failure)),
            };
            offsets.insert(partition, offset);
        }
        Ok(offsets)
    }

    /// Makes one attempt to add `partitions` to `bounds`, and returns the log start offsets that it has found.
    async fn add_bounds(
        &self,
        isolation: Isolation,
        partitions: &[i32],
        bounds: &mut TopicBounds,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let gaps = &mut bounds.gaps;
        let starts = self.available_offsets(partitions.iter(), OffsetQuery::EARLIEST, gaps).await?;
        // Read the high watermarks first: a last stable offset that is read later and is still lower proves that a
        // transaction is open.
        let highs = self.available_offsets(starts.keys(), OffsetQuery::LATEST, gaps).await?;
        let visible = OffsetQuery { reads_committed: isolation == Isolation::ReadCommitted, ..OffsetQuery::LATEST };
        for (partition, end) in self.available_offsets(highs.keys(), visible, gaps).await? {
            let high_watermark = highs[&partition];
            bounds.logs.insert(partition, LogBounds { start: starts[&partition], high_watermark, end });
        }
        Ok(starts)
    }

    /// Returns the offsets that the leaders report, and adds the other partitions to `gaps`.
    async fn available_offsets(
        &self,
        partitions: impl Iterator<Item = &i32>,
        query: OffsetQuery,
        gaps: &mut ReadGaps,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let queries = Vec::from_iter(partitions.map(|partition| (*partition, query)));
        let mut offsets = BTreeMap::new();
        for (partition, result) in self.ask_leaders(queries).await {
            match result {
                Ok(found) => drop(offsets.insert(partition, found.offset)),
                Err(failure) if failure.is_final() => return Err(self.error_for(failure)),
                Err(AttemptFailure::Refused(ErrorCode::OffsetNotAvailable)) => {
                    gaps.insert(partition, ReadGap::UnconfirmedEnd);
                }
                Err(failure) => drop(gaps.insert(partition, ReadGap::from(failure))),
            }
        }
        Ok(offsets)
    }
}

impl From<AttemptFailure> for ReadGap {
    fn from(failure: AttemptFailure) -> Self {
        match failure {
            AttemptFailure::Refused(ErrorCode::LeaderNotAvailable) => Self::NoLeader,
            AttemptFailure::Refused(code) => Self::LeaderFails(code.name().to_owned()),
            AttemptFailure::NoResponse(reason) => Self::LeaderFails(reason),
            AttemptFailure::Final(error) => Self::LeaderFails(error.message),
        }
    }
}

/// The smallest possible Fetch, sent for the high watermark and the last stable offset in its response.
#[derive(Clone, Copy)]
struct EndQuery {
    start: i64,
    isolation: Isolation,
}

impl LeaderQuery for EndQuery {
    type Request = FetchRequest;
    type Answer = (i64, i64);
    const VERSION: i16 = 12;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> FetchRequest {
        let mut request = FetchRequest { replica_id: -1, session_epoch: -1, max_bytes: 1, ..Default::default() };
        for (topic, queries) in topics {
            let mut partitions = Vec::new();
            for (partition, Self { start: fetch_offset, isolation }) in queries {
                request.isolation_level = isolation as i8;
                partitions.push(FetchPartition {
                    partition,
                    fetch_offset,
                    partition_max_bytes: 1,
                    ..Default::default()
                });
            }
            request.topics.push(FetchTopic { topic, partitions, ..Default::default() });
        }
        request
    }

    fn answers(response: FetchResponse, mut report: impl FnMut(&str, i32, i16, (i64, i64))) {
        for topic in response.responses {
            for one in topic.partitions {
                report(&topic.topic, one.partition_index, one.error_code, (one.high_watermark, one.last_stable_offset));
            }
        }
    }
}
