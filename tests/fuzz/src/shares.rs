//! What a share partition reads: its stored state, and the due times in the headers of records.

use std::sync::Arc;

use bytes::Bytes;
use odradek_broker_core::coordinator::Shard;
use odradek_broker_core::share::{AcquireLimits, DelayScan, LogBatch, SharePartition, SharePolicy, due_time};
use odradek_broker_core::share_state::{DeliveryState, ShareStateShard, StateRange, StateRanges, StoredShareState};
use odradek_common::config::{DELIVER_AFTER_HEADER, DELIVER_AT_HEADER, GroupLimits, ShareGroupSettings};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{LeaderEpoch, Offset};
use odradek_records::{Batches, RecordBatchBuilder};

use crate::coordinators::{halves, seeds};

const NOW: Now = Now { instant: Instant(0), wall: Timestamp(1_700_000_000_000) };
const RECORDS_MAX: usize = 100;

fn load(start_offset: Offset, ranges: Vec<StateRange>, delay_enable: bool) -> SharePartition {
    let settings = ShareGroupSettings { delay_enable, ..GroupLimits::default().share(|_| None) };
    let policy = Arc::new(SharePolicy { settings, has_dead_letters: true });
    SharePartition::load(
        &StoredShareState { state_epoch: 1, start_offset, ranges },
        LeaderEpoch(1),
        policy,
        NOW.instant,
    )
}

/// The offsets that a member gets from a log with this batch.
fn acquire(partition: &mut SharePartition, batch: LogBatch, now: Now) -> Vec<Offset> {
    partition.advance(Offset::ZERO, now);
    partition.next_deadline(now);
    let records_max = RECORDS_MAX as i64;
    let mut limits = AcquireLimits { records_max, batch_size: records_max, is_exact: true, has_records: false };
    let acquired = partition.acquire(&"member".into(), batch.first, [batch], &mut limits, now.instant);
    acquired.iter().flat_map(|range| range.first.0..=range.last.0).map(Offset).collect()
}

/// A record of `__share_group_state` is decoded, merged, and loaded by a leader, which delivers no finished offset.
pub fn share_state(data: &[u8]) {
    let Some((key, value)) = halves(data) else { return };
    let Some(value) = ShareStateShard::decode(Some(key), value).ok().and_then(|record| record.value) else { return };
    let mut ranges = StateRanges::default();
    value.ranges.iter().for_each(|range| ranges.merge(*range));
    assert_eq!(ranges, StateRanges::from(value.ranges), "the order of the merges does not matter");
    ranges.drop_below(value.start_offset);
    for has_delays in [false, true] {
        let mut partition = load(value.start_offset, ranges.iter().collect(), has_delays);
        let batch = LogBatch { first: Offset::ZERO, last: Offset(RECORDS_MAX as i64), is_deliverable: true };
        for offset in acquire(&mut partition, batch, NOW) {
            let stored = ranges.iter().find(|range| (range.first..=range.last).contains(&offset));
            let is_open = stored.is_none_or(|range| range.state <= DeliveryState::Acquired);
            assert!(is_open && offset >= value.start_offset, "{offset} is delivered in spite of {stored:?}");
        }
        partition.release_member("member", NOW.instant);
        partition.counts();
        partition.take_write();
    }
}

/// Records with arbitrary numbers, and the same with small ranges of every state.
pub fn share_state_seeds() -> Vec<Vec<u8>> {
    let range = |id: i8| {
        let first = Offset(i64::from(id) * 8);
        Some(StateRange { first, last: first.plus(10), state: DeliveryState::from_id(id)?, delivery_count: 1 })
    };
    let with_small_ranges = |seed: &Vec<u8>| {
        let (key, value) = halves(seed)?;
        let mut record = ShareStateShard::decode(Some(key), value).ok()?;
        let value = record.value.as_mut()?;
        value.start_offset = Offset(2);
        value.ranges = (0..i8::MAX).map_while(range).collect();
        let (key, value) = ShareStateShard::encode(&record).ok()?;
        Some([&(key.len() as u16).to_be_bytes()[..], &key, &value?].concat())
    };
    let filled = seeds(&[("ShareSnapshot", 0), ("ShareUpdate", 1)]);
    let small = filled.iter().map(|seed| with_small_ranges(seed).expect("a valid record")).collect();
    [small, filled].concat()
}

/// A record is delivered if its headers name no time in the future, and never before such a time.
///
/// The input is the records' timestamp (64 bits), and a line for each record. Commas separate its headers, and `@` begins an
/// absolute time.
pub fn due_times(data: &[u8]) {
    let Some(bytes) = delayed_batch(data) else { return };
    let batch = Batches::new(bytes).next().expect("one batch").expect("a valid batch");
    let outline = LogBatch { first: Offset::ZERO, last: batch.header.next_offset().plus(-1), is_deliverable: true };
    let mut scan = DelayScan::default();
    scan.add(outline, &batch, NOW.wall);
    for passed_ms in [0, 10_000, 1 << 40] {
        let now = Now { wall: Timestamp(NOW.wall.0 + passed_ms), ..NOW };
        let mut partition = load(Offset::ZERO, Vec::new(), true);
        partition.on_scanned(&scan);
        let records = batch.records(1 << 20).expect("no compression").map_while(Result::ok);
        let due = records.filter(|record| !matches!(due_time(record), Ok(Some(due)) if due > now.wall));
        assert_eq!(acquire(&mut partition, outline, now), Vec::from_iter(due.map(|record| record.offset)));
    }
}

fn delayed_batch(data: &[u8]) -> Option<Bytes> {
    let (timestamp, lines) = data.split_first_chunk()?;
    let mut builder = RecordBatchBuilder::new();
    for line in lines.split(|byte| *byte == b'\n').take(RECORDS_MAX) {
        let headers = line.split(|byte| *byte == b',').map(|value| match value {
            [] => (DELIVER_AT_HEADER.as_bytes(), None),
            [b'@', time @ ..] => (DELIVER_AT_HEADER.as_bytes(), Some(time)),
            delay => (DELIVER_AFTER_HEADER.as_bytes(), Some(delay)),
        });
        builder.append_with_headers(Timestamp(i64::from_be_bytes(*timestamp)), None, None, &Vec::from_iter(headers));
    }
    builder.build().ok()
}

pub fn due_times_seeds() -> Vec<Vec<u8>> {
    let lines = format!("5000\n@1700000020000, 1 \nsoon,-3\n\n{0}\n@{0}\n@{1}\n99999999999", i64::MAX, i64::MIN);
    [NOW.wall, Timestamp::NONE].map(|timestamp| [&timestamp.0.to_be_bytes(), lines.as_bytes()].concat()).into()
}
