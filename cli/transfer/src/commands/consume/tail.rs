//! `--tail`: finds the newest records of several partitions without reading them from their start.
//!
//! A range of offsets does not tell how many records it yields: transaction markers, aborted transactions, compaction
//! and filters leave gaps. The search therefore reads backwards, in rounds of growing ranges. Each partition
//! contributes its last matches, as many as it has among the newest timestamps. One wrong timestamp therefore shifts at
//! most one place to another partition.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::Range;

use bytes::{Buf, Bytes};
use odradek_client::kafka::consumer::{FetchedRecords, PartitionRanges};
use odradek_common::Offset;
use odradek_common::time::Timestamp;
use odradek_records::{Record, RecordHeader};

const FIRST_STEP_MIN: usize = 16;
const STEP_GROWTH: usize = 4;
/// A round aims at a part of the wanted matches, but may always find this many. Its matches are in memory beside those
/// that they may replace.
const ROUND_MATCHES_MIN: usize = 4096;
const ROUNDS_MIN: usize = 8;
/// The number of records that are unpacked and printed at once.
const PART_RECORDS: usize = 1024;

pub struct TailSearch {
    wanted: usize,
    /// The number of offsets to read from each partition in the next round.
    step: usize,
    round_matches_max: usize,
    partitions: BTreeMap<i32, PartitionTail>,
}

#[derive(Default)]
struct PartitionTail {
    unsearched: Range<i64>,
    /// The last matches of earlier rounds, the last one first.
    kept: Vec<PackedRecord>,
    /// The newest timestamps of all matches, including those that are not kept. They descend between rounds.
    times: Vec<Timestamp>,
    /// The matches of this round, the oldest first.
    round: VecDeque<PackedRecord>,
}

impl PartitionTail {
    fn keep_newest_times(&mut self, count: usize) {
        self.times.sort_by_key(|time| Reverse(*time));
        self.times.truncate(count);
    }
}

impl TailSearch {
    pub fn new(wanted: usize, ranges: PartitionRanges) -> Self {
        let round_matches_max = (wanted / ROUNDS_MIN).max(ROUND_MATCHES_MIN);
        let step = wanted.min(round_matches_max).div_ceil(ranges.len().max(1)).max(FIRST_STEP_MIN);
        let tail = |(partition, unsearched)| (partition, PartitionTail { unsearched, ..Default::default() });
        Self { wanted, step, round_matches_max, partitions: ranges.into_iter().map(tail).collect() }
    }

    /// Returns the offset ranges for the next round, or `None` if the search is complete.
    pub fn next_round(&mut self) -> Option<PartitionRanges> {
        if self.is_complete() {
            return None;
        }
        let mut ranges = PartitionRanges::new();
        for (partition, tail) in &mut self.partitions {
            if !tail.unsearched.is_empty() {
                let start = tail.unsearched.end.saturating_sub_unsigned(self.step as u64).max(tail.unsearched.start);
                ranges.insert(*partition, start..tail.unsearched.end);
                tail.unsearched.end = start;
            }
        }
        Some(ranges)
    }

    /// Adds the matches of one fetch.
    pub fn add(&mut self, fetched: &FetchedRecords) {
        let Some(tail) = self.partitions.get_mut(&fetched.partition) else { return };
        tail.times.extend(fetched.records.iter().map(|record| record.timestamp));
        if tail.times.len() > 2 * self.wanted {
            tail.keep_newest_times(self.wanted);
        }
        let room = self.wanted - tail.kept.len();
        tail.round.extend(fetched.records[fetched.records.len().saturating_sub(room)..].iter().map(PackedRecord::of));
        tail.round.drain(..tail.round.len().saturating_sub(room));
    }

    /// Ends a round. If the search has `wanted` matches and is not complete, returns the oldest timestamp that can still
    /// change its result, which the caller looks up for [`Self::skip_before`].
    pub fn end_round(&mut self) -> Option<Timestamp> {
        let matches: usize = self.partitions.values().map(|tail| tail.round.len()).sum();
        if matches * STEP_GROWTH < self.round_matches_max {
            self.step = self.step.saturating_mul(STEP_GROWTH);
        }
        for tail in self.partitions.values_mut() {
            tail.keep_newest_times(self.wanted);
            tail.kept.extend(tail.round.drain(..).rev());
        }
        self.drop_surplus();

        if self.is_complete() {
            return None;
        }
        let (oldest, holder) = self.newest().nth(self.wanted.checked_sub(1)?)?;
        // Of equal timestamps, that of the higher partition counts as newer.
        let wins_ties = self.unfinished().all(|partition| partition <= holder);
        // Negative timestamps have special meanings in a lookup.
        Some(Timestamp(oldest.0.saturating_add(i64::from(wins_ties)).max(0)))
    }

    /// Iterates over the partitions that have unsearched offsets.
    fn unfinished(&self) -> impl Iterator<Item = i32> {
        self.partitions.iter().filter(|(_, tail)| !tail.unsearched.is_empty()).map(|(partition, _)| *partition)
    }

    /// Returns true if no partition can gain a place in the result any more.
    fn is_complete(&self) -> bool {
        self.unfinished().all(|open| self.newest().filter(|(_, partition)| *partition == open).count() == self.wanted)
    }

    /// Cuts each partition that has been searched completely to its share, which can only shrink from then on.
    fn drop_surplus(&mut self) {
        let mut shares = BTreeMap::<i32, usize>::new();
        self.newest().for_each(|(_, partition)| *shares.entry(partition).or_default() += 1);
        for (partition, tail) in self.partitions.iter_mut().filter(|(_, tail)| tail.unsearched.is_empty()) {
            let share = shares.get(partition).copied().unwrap_or(0);
            tail.kept.truncate(share);
            tail.times.truncate(share);
        }
    }

    /// Leaves out the offsets before `starts`, whose records are too old to change the result.
    pub fn skip_before(&mut self, starts: &BTreeMap<i32, i64>) {
        for (partition, tail) in &mut self.partitions {
            tail.unsearched.start = tail.unsearched.start.max(starts.get(partition).copied().unwrap_or(0));
        }
    }

    pub fn finish(mut self) -> TailRecords {
        self.drop_surplus();
        let order = self.newest().map(|(_, partition)| partition).collect();
        TailRecords { order, kept: self.partitions.into_iter().map(|(index, tail)| (index, tail.kept)).collect() }
    }

    /// Iterates over the newest `wanted` timestamps with their partitions, newest first.
    fn newest(&self) -> impl Iterator<Item = (Timestamp, i32)> {
        let entry = |partition: i32, index: usize| {
            self.partitions[&partition].times.get(index).map(|time| (*time, partition, index))
        };
        let mut heads: BinaryHeap<_> = self.partitions.keys().filter_map(|partition| entry(*partition, 0)).collect();
        let merged = std::iter::from_fn(move || {
            let (time, partition, index) = heads.pop()?;
            heads.extend(entry(partition, index + 1));
            Some((time, partition))
        });
        merged.take(self.wanted)
    }
}

/// The result of a [`TailSearch`].
#[derive(Default)]
pub struct TailRecords {
    /// The partition of each record, and each partition's records, the newest first.
    order: Vec<i32>,
    kept: BTreeMap<i32, Vec<PackedRecord>>,
}

impl TailRecords {
    /// Removes and returns the oldest records, or `None` if none are left.
    pub fn next_part(&mut self) -> Option<Vec<FetchedRecords>> {
        let take = |partition| {
            let record = self.kept.get_mut(&partition)?.pop()?.unpack();
            Some(FetchedRecords { partition, offsets: record.offset.0..record.offset.0 + 1, records: vec![record] })
        };
        let oldest = self.order.drain(self.order.len().saturating_sub(PART_RECORDS)..).rev();
        Some(Vec::from_iter(oldest.filter_map(take))).filter(|part| !part.is_empty())
    }
}

/// A copy of a record in one allocation. A [`Record`] is larger, and keeps its whole fetch response in memory.
struct PackedRecord {
    offset: Offset,
    timestamp: Timestamp,
    /// The key, the value, and each header's name and value, each after its length, which is -1 for null.
    contents: Box<[u8]>,
}

impl PackedRecord {
    fn of(record: &Record) -> Self {
        let of_headers = record.headers.iter().flat_map(|header| [Some(&header.key), header.value.as_ref()]);
        let parts = [record.key.as_ref(), record.value.as_ref()].into_iter().chain(of_headers);
        let sizes = parts.clone().map(|part| size_of::<i32>() + part.map_or(0, Bytes::len));
        let mut contents = Vec::with_capacity(sizes.sum());
        for part in parts {
            contents.extend_from_slice(&part.map_or(-1, |bytes| bytes.len() as i32).to_be_bytes());
            contents.extend_from_slice(part.map(|bytes| &bytes[..]).unwrap_or_default());
        }
        Self { offset: record.offset, timestamp: record.timestamp, contents: contents.into() }
    }

    fn unpack(self) -> Record {
        let take = |rest: &mut Bytes| usize::try_from(rest.get_i32()).ok().map(|length| rest.split_to(length));
        let mut rest = Bytes::from(self.contents);
        let key = take(&mut rest);
        let value = take(&mut rest);
        let mut headers = Vec::new();
        while !rest.is_empty() {
            headers.push(RecordHeader { key: take(&mut rest).unwrap_or_default(), value: take(&mut rest) });
        }
        Record { offset: self.offset, timestamp: self.timestamp, sequence: -1, key, value, headers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(offset: i64, timestamp: i64) -> Record {
        let timestamp = Timestamp(timestamp);
        Record { offset: Offset(offset), timestamp, sequence: -1, key: None, value: None, headers: vec![] }
    }

    /// Searches logs of timestamps for multiples of `divisor`. Returns them, and the number of records that were read.
    fn search(logs: &[Vec<i64>], wanted: usize, divisor: i64) -> (Vec<i64>, usize) {
        let mut search = TailSearch::new(wanted, (0..).zip(logs.iter().map(|log| 0..log.len() as i64)).collect());
        let mut read = 0;
        while let Some(ranges) = search.next_round() {
            for (partition, offsets) in ranges {
                let records = offsets.clone().map(|offset| record(offset, logs[partition as usize][offset as usize]));
                let records = records.filter(|record| record.timestamp.0 % divisor == 0).collect();
                read += offsets.clone().count();
                search.add(&FetchedRecords { partition, records, offsets });
            }
            if let Some(oldest) = search.end_round() {
                let starts = logs.iter().map(|log| log.iter().take_while(|time| **time < oldest.0).count() as i64);
                search.skip_before(&(0..).zip(starts).collect());
            }
        }
        let mut found = search.finish();
        let found = std::iter::from_fn(|| found.next_part()).flatten();
        (found.map(|found| found.records[0].timestamp.0).collect(), read)
    }

    #[test]
    fn the_result_is_the_end_of_the_merged_partitions() {
        let logs = [(0..30_000).step_by(3).collect(), (1..9000).step_by(3).collect(), vec![], vec![2, 29_999]];
        for (wanted, divisor) in [0, 1, 5, 100, 8000, 50_000].into_iter().flat_map(|n| [1, 7, 499].map(|d| (n, d))) {
            let mut all: Vec<i64> = logs.concat().into_iter().filter(|time| time % divisor == 0).collect();
            all.sort_unstable();
            assert_eq!(search(&logs, wanted, divisor).0, all[all.len().saturating_sub(wanted)..], "{wanted} {divisor}");
        }
    }

    #[test]
    fn a_partition_without_matches_is_not_read_to_its_start() {
        let (found, read) = search(&[(0..100_000).step_by(2).collect(), (1..100_000).step_by(2).collect()], 2, 2);
        assert!(found == [99_996, 99_998] && read < 200, "{found:?} {read}");
    }

    #[test]
    fn a_recent_match_is_found_before_older_records() {
        let late = std::iter::once(5000).chain((1..2000).step_by(2)).collect();
        assert_eq!(search(&[vec![3000, 4000], late], 2, 2).0, [4000, 5000]);
    }

    #[test]
    fn a_partition_keeps_its_order_whatever_its_timestamps_are() {
        assert_eq!(search(&[vec![9, 5, 7, 1]], 3, 1).0, [5, 7, 1]);
    }

    #[test]
    fn one_wrong_timestamp_hides_no_partition() {
        let logs = |last| [(100..120).collect(), (200..220).chain([last]).collect(), vec![210]];
        assert_eq!(search(&logs(1), 3, 1).0, [218, 219, 1]);
        assert_eq!(search(&logs(1), 1, 1).0, [1]);
        assert_eq!(search(&[vec![1, 900, 2, 3], (100..120).collect()], 3, 1).0, [118, 119, 3]);
    }

    #[test]
    fn any_number_of_old_timestamps_hides_no_partition() {
        for replayed in [25, 10_000] {
            let late = (200..220).chain(std::iter::repeat_n(1, replayed)).chain([2, 3, 4]).collect();
            assert_eq!(search(&[(100..120).collect(), late], 3, 1).0, [2, 3, 4]);
        }
    }

    #[test]
    fn a_search_ends_once_no_partition_can_gain_a_place() {
        for logs in [vec![(0..10_000).rev().collect()], vec![vec![7; 10_000]; 3]] {
            let (found, read) = search(&logs, 3, 1);
            assert!(found.len() == 3 && read < 100, "{found:?} {read}");
        }
    }

    #[test]
    fn packing_keeps_null_and_empty_contents_apart() {
        let headers = [None, Some(Bytes::new())].map(|value| RecordHeader { key: "h".into(), value }).into();
        let record = Record { value: Some("v".into()), headers, ..record(3, 4) };
        assert_eq!(PackedRecord::of(&record).unpack(), record);
    }
}
