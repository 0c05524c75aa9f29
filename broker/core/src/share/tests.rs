//! Memory bounds, and the structures against plain tables. The scripts in `tests/scripts/share_partitions` have the rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::{GroupLimits, ShareGroupSettings};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition, Uuid};

use super::range_map::{RangeMap, Span};
use super::waiting::WaitingRecords;
use super::*;
use crate::share_state::StoredShareState;

fn at(millis: i64) -> Now {
    Now { instant: Instant::default() + Duration::from_millis(millis as u64), wall: Timestamp(millis) }
}

fn partition(delay_enable: bool) -> SharePartition {
    let settings = ShareGroupSettings { delay_enable, locks_max: 10_000, ..GroupLimits::default().share(|_| None) };
    let stored = StoredShareState { state_epoch: 1, start_offset: Offset::ZERO, ranges: Vec::new() };
    SharePartition::load(
        &stored,
        LeaderEpoch(0),
        Arc::new(SharePolicy { settings, has_dead_letters: false }),
        at(0).instant,
    )
}

fn batch(first: i64, last: i64) -> LogBatch {
    LogBatch { first: Offset(first), last: Offset(last), is_deliverable: true }
}

fn acquire(partition: &mut SharePartition, member: &Arc<str>, records_max: i64, now: Now) -> Vec<AcquiredRange> {
    let Some(wanted) = partition.wanted(Offset::ZERO, records_max) else { return Vec::new() };
    let mut limits = AcquireLimits { records_max, batch_size: records_max, is_exact: true, has_records: false };
    partition.acquire(member, *wanted.start(), [batch(wanted.start().0, wanted.end().0)], &mut limits, now.instant)
}

#[test]
fn a_locked_record_takes_at_most_32_bytes_even_with_a_lock_of_its_own() {
    let members: Vec<Arc<str>> = (0..16).map(|number| format!("member-{number}").into()).collect();
    for (fetch_size, bytes_max) in [(1, 32), (500, 1)] {
        // A partition has at most 10,000 locks, so 100,000 take ten such partitions.
        let mut partition = partition(false);
        for (member, millis) in members.iter().cycle().zip(0..10_000 / fetch_size) {
            acquire(&mut partition, member, fetch_size, at(millis));
        }
        assert_eq!(partition.counts().locked, 10_000);
        let bytes = size_of::<SharePartition>() + partition.heap_bytes();
        assert!(bytes <= 10_000 * bytes_max, "{bytes} bytes with fetches of {fetch_size}");
    }
}

#[test]
fn a_million_delayed_records_take_at_most_16_mib_and_are_delivered_when_due() {
    const COUNT: i64 = 1_000_000;
    const BYTES_MAX: usize = 16 << 20;
    let due = |offset: i64| Timestamp(1 + SplitMix64::new(offset as u64).below(60_000) as i64);
    let mut partition = partition(true);
    while let Some(from) = partition.next_scan().filter(|from| from.0 < COUNT) {
        let due_times = (from.0..from.0 + 1_000).map(|offset| (Offset(offset), due(offset))).collect();
        partition.on_scanned(&DelayScan {
            from,
            batches: vec![batch(from.0, from.0 + 999)],
            due_times,
            ..DelayScan::default()
        });
    }
    assert_eq!(partition.counts().waiting, COUNT);
    assert!(partition.heap_bytes() <= BYTES_MAX, "{} bytes", partition.heap_bytes());

    let member = Arc::from("member");
    let mut delivered = 0;
    for now in (0..=500).map(at) {
        partition.advance(Offset::ZERO, now);
        while let [range] = acquire(&mut partition, &member, 1, now)[..] {
            assert_eq!(due(range.first.0), now.wall, "offset {}", range.first);
            delivered += 1;
        }
    }
    assert_eq!(delivered, (0..COUNT).filter(|offset| due(*offset).0 <= 500).count());

    // Half of them become due while no member fetches.
    let now = at(30_000);
    while partition.next_deadline(now).is_some_and(|deadline| deadline <= now.instant) {
        partition.advance(Offset::ZERO, now);
    }
    assert!(partition.heap_bytes() <= BYTES_MAX, "{} bytes", partition.heap_bytes());
}

#[test]
fn a_lock_lasts_its_duration_when_the_low_bits_of_the_clock_wrap() {
    let began = i64::from(u32::MAX) - 30_500;
    let mut partition = partition(false);
    for millis in [0, 1_000] {
        acquire(&mut partition, &"member".into(), 1, at(began + millis));
    }
    for (millis, locked) in [(29_999, 2), (30_000, 1), (30_999, 1), (31_000, 0)] {
        partition.advance(Offset::ZERO, at(began + millis));
        assert_eq!(partition.counts().locked, locked, "after {millis} ms");
    }
}

#[test]
fn a_range_map_equals_a_table_of_offsets() {
    let mut rng = SplitMix64::new(1);
    let mut map = RangeMap::default();
    let mut table = BTreeMap::new();
    for round in 0..6_000 {
        let first = rng.below(3_000) as i64;
        let last = first + rng.below(if round % 500 == 0 { 2_000 } else { 5 }) as i64;
        match rng.below(3) {
            0 => {
                while map.take_first(first, last).is_some() {}
                (first..=last).for_each(|offset| _ = table.remove(&offset));
            }
            value => {
                map.insert(Span { first, last, value });
                table.extend((first..=last).map(|offset| (offset, value)));
            }
        }
        let near =
            map.within(first - 20, last + 20).flat_map(|span| (span.first..=span.last).map(move |at| (at, span.value)));
        let expected = table.range(first - 20..=last + 20).map(|(offset, value)| (*offset, *value));
        assert_eq!(near.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "round {round}");
        assert_eq!(map.offsets(), table.len() as i64, "round {round}");
    }
    assert_eq!(
        map.span_count(),
        table.iter().filter(|(offset, value)| table.get(&(*offset - 1)) != Some(value)).count()
    );
}

#[test]
fn waiting_records_may_be_added_in_any_order() {
    let mut rng = SplitMix64::new(1);
    let mut waiting = WaitingRecords::default();
    let mut table = BTreeMap::new();
    for now in 0..5_000 {
        let offset = rng.below(2_000) as i64;
        assert_eq!(waiting.contains(offset), table.contains_key(&offset), "{offset}");
        table.entry(offset).or_insert_with(|| {
            let due = Timestamp(now + rng.below(1_000) as i64);
            waiting.insert(offset, due);
            due
        });
        let mut taken = Vec::from_iter(std::iter::from_fn(|| waiting.take_due(Timestamp(now))).flatten());
        taken.sort();
        assert_eq!(taken, Vec::from_iter(table.extract_if(.., |_, due| due.0 <= now)));
        assert_eq!((waiting.first(), waiting.count()), (table.keys().next().copied(), table.len() as i64));
    }
}

#[test]
fn a_session_that_is_opened_again_keeps_its_slot_and_leaves_its_former_connection() {
    let key = |member: &str| ShareMemberKey { group: "jobs".into(), member: member.into() };
    let mut sessions = ShareSessions::<u8>::new(1);
    sessions.open(&key("a"), 1).expect("room").shell = 7;
    assert_eq!(sessions.open(&key("b"), 2).err(), Some(ErrorCode::ShareSessionLimitReached));
    assert_eq!(sessions.open(&key("a"), 3).map(|session| session.shell), Ok(7));
    assert_eq!([1, 2, 3].map(|connection| sessions.opened_by(connection).len()), [0, 0, 1]);
    assert_eq!(["job", "jobs"].map(|group| sessions.has_group(&group.into())), [false, true]);
    assert_eq!(sessions.close(&key("a")), Some(7));
    assert_eq!(sessions.resume(&key("a"), 3, 1).err(), Some(ErrorCode::ShareSessionNotFound));
}

#[test]
fn another_connection_can_neither_continue_nor_close_a_session() {
    let key = ShareMemberKey { group: "jobs".into(), member: "a".into() };
    let mut sessions = ShareSessions::<()>::new(1);
    sessions.open(&key, 1).expect("room");
    for epoch in [1, -1] {
        assert_eq!(sessions.resume(&key, 2, epoch).err(), Some(ErrorCode::ShareSessionNotFound));
    }
    assert_eq!(sessions.resume(&key, 1, 1).err(), None);
}

#[test]
fn the_partitions_of_a_session_take_turns_whatever_its_other_requests() {
    let key = ShareMemberKey { group: "jobs".into(), member: "a".into() };
    let mut sessions = ShareSessions::<()>::new(1);
    let session = sessions.open(&key, 1).expect("room");
    (0..2).for_each(|index| session.add(TopicIdPartition { topic_id: Uuid::ONE, partition: PartitionIndex(index) }));
    let firsts = [1, 3, 5].map(|epoch| {
        sessions.resume(&key, 1, epoch).expect("an acknowledgement");
        sessions.resume(&key, 1, epoch + 1).expect("a fetch").begin_fetch()[0].0.partition.0
    });
    assert_eq!(firsts, [0, 1, 0]);
}
