//! Transactions keep their outcomes if a repair gives up some of their batches.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::rng::Rng;
use odradek_records::{Batch, BatchHeader};

use super::*;

/// Three producers whose transactions overlap and span segments. Returns the base offsets of the committed batches.
fn overlapping(log: &mut Log, seed: u64) -> BTreeSet<i64> {
    let mut rng = SplitMix64::new(seed);
    let mut open = BTreeMap::<i64, Vec<i64>>::new();
    let mut committed = BTreeSet::new();
    for step in 0..63 {
        let producer = if step < 60 { rng.below(3) as i64 } else { step - 60 };
        let (id, epoch) = (ProducerId(producer), ProducerEpoch(0));
        let mut batch = if step >= 60 || rng.below(3) == 0 {
            let is_commit = rng.below(2) == 0;
            committed.extend(open.remove(&producer).into_iter().flatten().filter(|_| is_commit));
            EndTxnMarker { is_commit, coordinator_epoch: 0 }.batch(id, epoch, NOW).to_vec()
        } else {
            open.entry(producer).or_default().push(log.log_end().0);
            fill(RecordBatchBuilder::new().producer(id, epoch, 0).transactional(true), 2, 20, NOW).to_vec()
        };
        batch[..8].copy_from_slice(&log.log_end().0.to_be_bytes());
        batch[12..16].fill(0);
        log.append_as_follower(&batch, EVER, NOW).expect("appended");
    }
    log.roll(None, NOW).expect("rolled");
    committed
}

/// The base offsets of the batches that a `read_committed` consumer returns, and the batches that it has fetched.
fn read_committed(log: &Log) -> Result<(BTreeSet<i64>, Vec<u8>), LogError> {
    let mut visible = BTreeSet::new();
    let mut fetched = Vec::new();
    let mut next = log.log_start();
    while next < log.log_end() {
        let slice = log.read(next, 300, log.log_end(), true)?;
        let mut aborted = log.aborted_transactions(&slice)?;
        let mut hidden = BTreeSet::new();
        for batch in slices(&log.load(&slice)?).map_while(Result::ok) {
            let header = batch.header;
            let begun = aborted.extract_if(.., |txn| txn.first_offset <= header.last_offset());
            hidden.extend(begun.map(|txn| txn.producer_id));
            if header.attributes.is_control() {
                let marker = EndTxnMarker::of_batch(&Batch { header, bytes: batch.bytes.to_vec().into() });
                if !marker.expect("valid").expect("a marker").0.is_commit {
                    hidden.remove(&header.producer_id);
                }
            } else if header.record_count > 0 && !hidden.contains(&header.producer_id) {
                visible.insert(header.base_offset.0);
            }
            fetched.extend_from_slice(batch.bytes);
            next = header.next_offset();
        }
    }
    Ok((visible, fetched))
}

/// Repairs a replica that has no peer. Returns what consumers get from it, which a new replica must agree with.
fn visible_after_loss(replica: &Replica, end: Offset, what: &str) -> BTreeSet<i64> {
    let recovery = Recovery { recovery_point: end, ..CLOSED };
    let mut log = replica.open_as(&small(), recovery);
    assert!(!scrub(&mut log).is_empty(), "{what}");
    repair(&mut log, &Replica::of(|_| {}).open_as(&small(), Recovery::NEW)).expect("repaired");
    let (visible, fetched) = read_committed(&log).expect("readable");
    let copy = Replica::of(|log| _ = log.append_as_follower(&fetched, EVER, NOW).expect("appended"));
    let copy = copy.open_as(&small(), recovery);
    assert_eq!(copy.last_stable_offset(), end, "{what}");
    assert_eq!(read_committed(&copy).expect("readable").0, visible, "a new replica, {what}");
    assert_eq!(scrub(&mut log), [], "{what}");
    assert_eq!(read_committed(&log).expect("readable").0, visible, "after a scrub, {what}");
    visible
}

#[test]
fn lost_markers_expose_no_aborted_record_and_leave_no_transaction_open() {
    for seed in 1..=3 {
        let mut committed = BTreeSet::new();
        let whole = Replica::of(|log| committed = overlapping(log, seed));
        let end = Offset(*whole.bases.last().expect("a segment"));
        for number in 0..whole.bases.len() - 2 {
            let content = whole.fs.content(&whole.file(number, ".log")).expect("it exists");
            let headers: Vec<BatchHeader> = slices(&content).map(|batch| batch.expect("valid").header).collect();
            let without = |lost: Range<Offset>| {
                BTreeSet::from_iter(committed.iter().copied().filter(|offset| !lost.contains(&Offset(*offset))))
            };
            let segment_end = whole.offsets(number..number + 1).end;
            let mut position = 0;
            for header in &headers {
                let what = format!("seed {seed}, offset {}", header.base_offset);
                let flipped = whole.copy();
                flipped.damage(number, ".log", |bytes| bytes[position + header.size - 1] ^= 1);
                let expected = without(header.base_offset..header.next_offset());
                assert_eq!(visible_after_loss(&flipped, end, &what), expected, "{what}");
                for length in [position, position + 30] {
                    let what = format!("{what}, cut at {length}");
                    let cut = whole.copy();
                    cut.damage(number, ".log", |bytes| bytes.truncate(length));
                    assert_eq!(
                        visible_after_loss(&cut, end, &what),
                        without(header.base_offset..segment_end),
                        "{what}"
                    );
                }
                // A later batch is damaged too.
                let mut later_end = position + header.size;
                for later in headers.iter().filter(|later| later.base_offset > header.base_offset) {
                    later_end += later.size;
                    let what = format!("{what} and {}", later.base_offset);
                    let twice = whole.copy();
                    for batch_end in [position + header.size, later_end] {
                        twice.damage(number, ".log", |bytes| bytes[batch_end - 1] ^= 1);
                    }
                    let visible = visible_after_loss(&twice, end, &what);
                    assert!(visible.is_subset(&committed), "{what}");
                    assert!(expected.difference(&visible).all(|offset| *offset == later.base_offset.0), "{what}");
                }
                position += header.size;
            }
            let what = format!("seed {seed}, segment {number}");
            let without_log = whole.copy();
            without_log.remove(number, &[".log"]);
            assert_eq!(
                visible_after_loss(&without_log, end, &what),
                without(whole.offsets(number..number + 1)),
                "{what}"
            );
            // Without the index, the outcomes of the transactions that end in the segment are lost.
            let missing = whole.copy();
            missing.remove(number, &[ALL_FILES, &[".txnindex"]].concat());
            let visible = visible_after_loss(&missing, end, &what);
            assert!(visible.is_subset(&committed), "{what}");
            assert!(committed.range(segment_end.0..).all(|offset| visible.contains(offset)), "{what}");
        }
    }
}

#[test]
fn records_are_not_served_as_committed_while_the_segment_with_their_abort_marker_is_missing() {
    let whole = Replica::of(spanning_abort);
    let replica = whole.copy();
    replica.remove(1, &[ALL_FILES, &[".txnindex"]].concat());
    let mut log = replica.open();
    let slice = log.read(Offset(0), 1000, log.log_end(), true).expect("readable");
    assert!(matches!(log.aborted_transactions(&slice), Err(LogError::Corrupt(_))));
    scrub(&mut log);
    repair(&mut log, &whole.open()).expect("repaired");
    assert_eq!(fetched_aborts(&log, 0).0, [1]);
}
