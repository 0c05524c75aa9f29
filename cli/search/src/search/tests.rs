//! Searches generated logs page by page, with interruptions, and compares the rows with the logs.

use std::cell::Cell;

use odradek_common::Offset;
use odradek_common::time::Timestamp;
use odradek_filter::{FilterTerms, RecordFilter};
use odradek_records::RecordBatchBuilder;
use proptest::prelude::*;

use super::*;
use crate::record::tests::seeded;

/// The timestamp of each record of a partition, and whether the record matches.
type Log = Vec<(i64, bool)>;
/// Partition, offset and timestamp.
type Row = [i64; 3];

const BATCH_RECORDS: usize = 7;

fn batches(log: &Log) -> Vec<Batch> {
    let batch = |(index, records): (usize, &[(i64, bool)])| {
        let mut builder = RecordBatchBuilder::new().base_offset(Offset((index * BATCH_RECORDS) as i64));
        for (time, matches) in records {
            builder.append(Timestamp(*time), None, Some(if *matches { b"a needle" } else { b"only hay" }));
        }
        Batch::parse(&builder.build().unwrap()).unwrap()
    };
    log.chunks(BATCH_RECORDS).enumerate().map(batch).collect()
}

fn search(ranges: OffsetRanges, order: SearchOrder, limit: usize, row_bytes: usize) -> Search {
    let filter = RecordFilter::new(FilterTerms { patterns: vec!["needle".into()], ..Default::default() }).unwrap();
    let writer = move |record: &DecodedRecord<'_>| {
        let mut row =
            [record.view.partition.into(), record.view.offset, record.view.timestamp].map(i64::to_be_bytes).concat();
        row.resize(row_bytes.max(24), 0);
        row
    };
    Search::new(RecordMatcher::new(filter, None), Some(Box::new(writer)), ranges, order, limit)
}

/// Runs a search until it ends, or has advanced and opened `batches_max` batches.
fn page(search: &mut Search, logs: &[Vec<Batch>], batches_max: usize) -> Vec<Row> {
    let mut rows = Vec::new();
    let opened = Cell::new(0);
    'rounds: while let Some(round) = search.next_round() {
        for (partition, range) in round.ranges {
            let may_stop = search.has_advanced();
            let must_stop = |_| opened.replace(opened.get() + 1) >= batches_max && may_stop;
            if search.scan(partition, &logs[partition as usize], range.end, &must_stop) == ScanOutcome::Stopped {
                break 'rounds;
            }
            rows.extend(search.take_rows());
        }
        search.end_round();
        rows.extend(search.take_rows());
    }
    rows.extend(search.take_all_rows());
    rows.iter().map(|row| std::array::from_fn(|at| i64::from_be_bytes(row.as_chunks().0[at]))).collect()
}

fn all_pages(logs: &[Log], order: SearchOrder, limit: usize, batches_max: usize, row_bytes: usize) -> Vec<Row> {
    let stored: Vec<_> = logs.iter().map(batches).collect();
    let mut rest: OffsetRanges = (0..).zip(logs.iter().map(|log| 0..log.len() as i64)).collect();
    let mut rows = Vec::new();
    while !rest.is_empty() {
        let mut search = search(rest.clone(), order, limit, row_bytes);
        let found = page(&mut search, &stored, batches_max);
        assert!(found.len() <= limit && search.rest() != rest);
        rows.extend(found);
        rest = search.rest();
    }
    if order == SearchOrder::NewestFirst {
        rows.reverse();
    }
    rows
}

fn matches(logs: &[Log]) -> Vec<Row> {
    let of_log = |(partition, log): (i64, &Log)| -> Vec<Row> {
        (0..).zip(log).filter(|(_, record)| record.1).map(|(offset, record)| [partition, offset, record.0]).collect()
    };
    (0..).zip(logs).flat_map(of_log).collect()
}

fn logs() -> impl Strategy<Value = Vec<Log>> {
    let log =
        (0.0..1.0).prop_flat_map(|share| prop::collection::vec((0..1000_i64, prop::bool::weighted(share)), 0..120));
    prop::collection::vec(log, 1..4)
}

fn orders() -> impl Strategy<Value = SearchOrder> {
    prop::sample::select(vec![SearchOrder::OldestFirst, SearchOrder::NewestFirst])
}

proptest! {
    #![proptest_config(seeded(100))]

    #[test]
    fn pages_contain_each_match_once_in_its_partitions_order(
        logs in logs(), order in orders(), limit in 1..40_usize, batches_max in 0..20_usize,
    ) {
        let mut rows = all_pages(&logs, order, limit, batches_max, 0);
        rows.sort_by_key(|row| row[0]);
        prop_assert_eq!(rows, matches(&logs));
    }

    #[test]
    fn a_time_range_is_sorted_by_offset_as_in_a_plain_scan(
        logs in logs(), order in orders(), start in 0..1000_i64, length in 0..1000_i64,
    ) {
        let mut search = search((0..).zip(logs.iter().map(|log| 0..log.len() as i64)).collect(), order, 1000, 0);
        search.matcher.times = start..start + length;
        search.merges_by_offset = true;
        let mut rows = page(&mut search, &Vec::from_iter(logs.iter().map(batches)), usize::MAX);
        let direction = if order == SearchOrder::NewestFirst { -1 } else { 1 };
        prop_assert!(rows.is_sorted_by_key(|row| direction * row[1]));

        rows.sort_unstable();
        let mut expected = matches(&logs);
        expected.retain(|row| search.matcher.times.contains(&row[2]));
        prop_assert_eq!(rows, expected);
    }

    #[test]
    fn partitions_are_merged_by_time(mut logs in logs(), order in orders(), limit in 1..40_usize) {
        logs.iter_mut().for_each(|log| log.sort_by_key(|record| record.0));
        let rows = all_pages(&logs, order, limit, usize::MAX, 0);
        prop_assert!(rows.len() == matches(&logs).len() && rows.is_sorted_by_key(|row| row[2]));
    }
}

#[test]
fn rows_beyond_the_memory_limit_are_found_by_later_windows() {
    let logs = [(0..12).map(|time| (time, true)).collect()];
    for order in [SearchOrder::OldestFirst, SearchOrder::NewestFirst] {
        assert_eq!(all_pages(&logs, order, 100, usize::MAX, PENDING_BYTES / 3), matches(&logs));
    }
}

#[test]
fn a_late_record_does_not_hold_back_its_partition() {
    let log = |times: Vec<i64>| batches(&times.into_iter().map(|time| (time, true)).collect());
    let stored = [log((100..120).collect()), log((200..220).chain([1]).collect())];
    let mut search = search([(0, 0..20), (1, 0..21)].into(), SearchOrder::NewestFirst, 3, 0);
    assert_eq!(page(&mut search, &stored, usize::MAX), [[1, 20, 1], [1, 19, 219], [1, 18, 218]]);
}

#[test]
fn a_first_page_reads_little() {
    let stored = [batches(&(0..7000).map(|time| (time, true)).collect())];
    let mut search = search([(0, 0..7000)].into(), SearchOrder::NewestFirst, 3, 0);
    assert_eq!(page(&mut search, &stored, usize::MAX), [6999, 6998, 6997].map(|at| [0, at, at]));
    assert!(search.counts.bytes < 500 && search.rest() == [(0, 0..6997)].into());
}

#[test]
fn a_damaged_batch_is_skipped_and_named() {
    let mut stored = [batches(&vec![(0, true); 21])];
    let mut bytes = stored[0][1].bytes.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    stored[0][1].bytes = bytes.into();
    let mut search = search([(0, 0..21)].into(), SearchOrder::OldestFirst, 100, 0);
    assert_eq!(page(&mut search, &stored, usize::MAX).len(), 14);
    assert_eq!(search.counts.first_skipped.map(|batch| batch.offset), Some(7));
}

#[test]
fn a_live_tail_counts_the_matches_beyond_its_allowance() {
    let mut search = search([(0, 0..i64::MAX), (1, 0..i64::MAX)].into(), SearchOrder::Arrival, 4, 0);
    search.next_round();
    search.scan(0, &batches(&vec![(0, true); 10]), 10, &|_| false);
    assert_eq!((search.take_rows().len(), search.counts.omitted, search.rest()[&0].start), (4, 6, 10));
}
