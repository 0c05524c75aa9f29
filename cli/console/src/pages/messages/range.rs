//! Resolves a search's start, end and query to an offset range in each partition.
//!
//! Producers set the timestamps, so these can be in any order. An end time therefore does not shorten a range.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use odradek_client::kafka::bounds::{LEADER_CHANGE_TIMEOUT, ReadGap, ReadGaps, TopicBounds};
use odradek_client::kafka::consumer::ENDLESS;
use odradek_client::kafka::{Isolation, TopicClient};
use odradek_search::OffsetRanges;
use odradek_search::sql::QueryBounds;

use super::request::{SearchCursor, SearchRequest, SearchStart};
use crate::prelude::*;

/// How long an export waits for the transactions that hide committed records, and how often it looks.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
const TRANSACTION_INTERVAL: Duration = Duration::from_millis(200);

pub struct SearchRange {
    /// For each selected partition whose bounds are known, the offset range that is readable at the search's isolation
    /// level.
    pub logs: OffsetRanges,
    /// For each partition, the offset range that the whole search covers, as resolved for this request. A range may be
    /// empty.
    pub wanted: OffsetRanges,
    /// The offset and time bounds set by the form and the query.
    pub bounds: QueryBounds,
    /// The search's progress at the start of this HTTP request.
    pub cursor: SearchCursor,
    /// The selected partitions that cannot be read, or whose newest records in the range cannot.
    pub gaps: ReadGaps,
}

impl SearchRange {
    pub async fn resolve(v: &Visit, request: &SearchRequest, cluster: &mut TopicClient) -> PageResult<Self> {
        let mut by_partition = chosen(v, request, cluster)?;
        let partitions = Vec::from_iter(by_partition.keys().copied());
        let mut found = cluster.bounds(request.reading.isolation, &partitions, LEADER_CHANGE_TIMEOUT).await?;
        by_partition.retain(|index, _| found.logs.contains_key(index));
        let hiding = if request.exported.is_some() {
            await_transactions(v, cluster, &mut found, &by_partition).await?
        } else {
            behind_transactions(&found, &by_partition).into_keys().collect()
        };
        let logs: OffsetRanges = found.logs.iter().map(|(index, log)| (*index, log.start..log.end)).collect();
        let mut gaps = found.gaps.clone();

        let mut bounds = by_partition.values().cloned().reduce(QueryBounds::hull).unwrap_or(QueryBounds::ALL);
        bounds.times.end = bounds.times.end.min(request.until_ms.unwrap_or(i64::MAX));
        match request.start {
            SearchStart::Time(time) => bounds.times.start = bounds.times.start.max(time),
            SearchStart::Offset(offset) if !request.follows() => {
                if gaps.is_empty() {
                    check_offset(v, offset, &logs)?;
                }
                bounds.offsets.start = bounds.offsets.start.max(offset);
            }
            _ => {}
        }

        let mut wanted = OffsetRanges::new();
        if request.follows() {
            wanted.extend(logs.iter().map(|(index, log)| (*index, log.end..ENDLESS)));
        } else {
            // Do not look up a time of 0 or less, because negative timestamps are special values in `ListOffsets`.
            let firsts = match bounds.times.start {
                ..=0 => BTreeMap::new(),
                time => cluster.offsets_within(&found, time).await?,
            };
            for (index, own) in &by_partition {
                let log = &logs[index];
                let first = firsts.get(index).map_or(log.start, |first| log.end.min(*first));
                let start = first.max(own.offsets.start).max(bounds.offsets.start);
                wanted.insert(*index, start..log.end.min(own.offsets.end));
                // An unconfirmed end hides nothing from a search that ends before it.
                if own.offsets.end <= log.end {
                    gaps.remove(index);
                }
            }
        }
        for index in hiding {
            gaps.entry(index).or_insert(ReadGap::OpenTransaction);
        }

        let mut cursor = match &request.cursor {
            Some(cursor) => resumed(v, request, cluster, cursor, &logs)?,
            None => SearchCursor {
                topic_id: cluster.topic_id.to_string(),
                partition_count: cluster.partitions.len() as u64,
                offsets: if request.follows() { 0 } else { offset_count(&wanted) },
                rest: wanted.clone().into_iter().filter(|(_, range)| !range.is_empty()).collect(),
                started_ms: Some(v.now_ms),
                ..Default::default()
            },
        };
        // A transaction that began after the search hides none of its records.
        cursor.has_gaps |= gaps.values().any(|gap| request.cursor.is_none() || *gap != ReadGap::OpenTransaction);
        Ok(Self { logs, wanted, bounds, cursor, gaps })
    }
}

/// Returns the offsets that the query allows, but that lie at or after the first record of an open transaction.
fn behind_transactions(found: &TopicBounds, by_partition: &BTreeMap<i32, QueryBounds>) -> OffsetRanges {
    let behind = found
        .logs
        .iter()
        .map(|(index, log)| (*index, log.end..log.high_watermark.min(by_partition[index].offsets.end)));
    behind.filter(|(_, offsets)| !offsets.is_empty()).collect()
}

/// Waits for the transactions that hide committed records, and advances the ends in `found` up to its high watermarks.
/// Returns the partitions that still have such a transaction.
async fn await_transactions(
    v: &Visit,
    cluster: &mut TopicClient,
    found: &mut TopicBounds,
    by_partition: &BTreeMap<i32, QueryBounds>,
) -> PageResult<BTreeSet<i32>> {
    let deadline = Instant::now() + TRANSACTION_TIMEOUT;
    loop {
        let hiding = cluster.hiding_transactions(behind_transactions(found, by_partition)).await?;
        if hiding.is_empty() || Instant::now() >= deadline {
            return Ok(hiding);
        }
        v.console.world.sleep(TRANSACTION_INTERVAL).await;
        let partitions = Vec::from_iter(hiding);
        let later = cluster.bounds(Isolation::ReadCommitted, &partitions, LEADER_CHANGE_TIMEOUT).await?;
        for (index, log) in &mut found.logs {
            log.end = later.logs.get(index).map_or(log.end, |later| later.end.min(log.high_watermark));
        }
    }
}

pub fn offset_count(ranges: &OffsetRanges) -> u64 {
    let length = |range: &Range<i64>| range.end.saturating_sub(range.start).max(0) as u64;
    ranges.values().map(length).fold(0, u64::saturating_add)
}

/// Returns the partitions that both the form and the query allow, each with the query's bounds for it.
fn chosen(v: &Visit, request: &SearchRequest, cluster: &TopicClient) -> PageResult<BTreeMap<i32, QueryBounds>> {
    let last = cluster.partitions.len() as i32 - 1;
    if request.partitions.iter().any(|range| *range.end() > last) {
        let message = tr!(v, "The topic's partitions are 0 to {last}.", "该主题的分区为 0 到 {last}。");
        return Err(PageError::field("partition", message));
    }
    let is_named = |index: &i32| request.partitions.iter().any(|range| range.contains(index));
    let bounds = |index| request.query.as_ref().map_or(Some(QueryBounds::ALL), |query| query.bounds(index));
    let named = cluster.partitions.keys().filter(|index| request.partitions.is_empty() || is_named(index));
    Ok(named.filter_map(|index| Some((*index, bounds(*index)?))).collect())
}

fn check_offset(v: &Visit, offset: i64, logs: &OffsetRanges) -> PageResult<()> {
    match logs.values().map(|log| log.end).max().filter(|end| *end < offset).map(|end| v.number(end)) {
        Some(end) => {
            Err(PageError::field("at", tr!(v, "The records end before offset {end}.", "记录止于偏移量 {end} 之前。")))
        }
        None => Ok(()),
    }
}

/// Adjusts the cursor of a continued search to the current partitions and their current offset ranges.
fn resumed(
    v: &Visit,
    request: &SearchRequest,
    cluster: &TopicClient,
    cursor: &SearchCursor,
    logs: &OffsetRanges,
) -> PageResult<SearchCursor> {
    super::check_identity(v, cluster, &cursor.topic_id)?;
    let mut rest = cursor.rest.clone();
    rest.retain(|index, _| cluster.partitions.contains_key(index));
    for (index, log) in logs {
        match rest.get_mut(index) {
            Some(range) if request.follows() => *range = range.start.max(log.start)..ENDLESS,
            Some(range) => *range = range.start.max(log.start)..range.end.min(log.end),
            None if request.follows() && *index as u64 >= cursor.partition_count => {
                rest.insert(*index, log.start..ENDLESS);
            }
            None => {}
        }
    }
    rest.retain(|_, range| !range.is_empty());
    Ok(SearchCursor { partition_count: cluster.partitions.len() as u64, rest, ..cursor.clone() })
}
