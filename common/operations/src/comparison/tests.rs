//! Comparisons of logs that are written as text. `|` ends a batch, `a1` is a record with the key `a`, `a-` is its tombstone, and `.`
//! is a record that was removed. A batch that begins with `!` is an aborted transaction, whose marker takes one more offset.

use odradek_common::time::Timestamp;
use odradek_common::{Offset, ProducerEpoch, ProducerId};
use odradek_records::{Codec, EndTxnMarker, RecordBatchBuilder, payload, raw_records, rewrite};

use super::*;

#[derive(Default)]
struct WrittenLog {
    batches: Vec<Batch>,
    end: i64,
}

impl WrittenLog {
    fn parse(text: &str) -> Self {
        let mut log = Self::default();
        for batch in text.split('|').map(str::trim) {
            log.append(&Vec::from_iter(batch.trim_start_matches('!').split(' ')), batch.starts_with('!'));
        }
        log
    }

    fn append(&mut self, words: &[&str], is_aborted: bool) {
        let producer = ProducerId(self.end);
        let mut builder = RecordBatchBuilder::new()
            .base_offset(Offset(self.end))
            .producer(producer, ProducerEpoch(0), if is_aborted { 0 } else { -1 })
            .transactional(is_aborted)
            .compression(Codec::Lz4);
        for (key, value) in words.iter().map(|word| word.as_bytes().split_at(1)) {
            builder.append(Timestamp(5), Some(key), Some(value).filter(|value| *value != b"-"));
        }
        let whole = Batch::parse(&builder.build().unwrap()).unwrap();
        let payload = payload(&whole.header, &whole.bytes, 1 << 20).unwrap();
        let kept = Vec::from_iter(raw_records(&whole.header, &payload).flatten().filter(|it| it.key != Some(b".")));
        self.end += words.len() as i64;
        if !kept.is_empty() {
            let horizon = (kept.len() < words.len()).then_some(Timestamp(900));
            let bytes = rewrite::with_records(&whole.header, &kept, horizon, Codec::Lz4.into()).unwrap();
            self.batches.push(Batch::parse(&bytes).unwrap());
            if is_aborted {
                let marker = EndTxnMarker { is_commit: false, coordinator_epoch: 0 }.batch(
                    producer,
                    ProducerEpoch(0),
                    Timestamp(5),
                );
                self.batches.push(Batch::parse(&[&self.end.to_be_bytes(), &marker[8..]].concat().into()).unwrap());
            }
        }
        self.end += i64::from(is_aborted);
    }

    /// Returns some batches, and the beginning of the next one.
    fn fetch(&self, offset: i64, count: usize) -> FetchedBatches {
        let rest = Vec::from_iter(self.batches.iter().filter(|batch| batch.header.next_offset().0 > offset));
        let parts = rest.iter().take(count).map(|it| &it.bytes[..]).chain(rest.get(count).map(|it| &it.bytes[..30]));
        let markers = rest.iter().filter(|it| it.header.attributes.is_control()).map(|it| it.header.producer_id.0);
        FetchedBatches {
            bytes: Vec::from_iter(parts).concat().into(),
            aborted: markers
                .map(|id| AbortedTransaction { producer_id: id, first_offset: id, ..Default::default() })
                .collect(),
            last_stable_offset: self.end,
        }
    }
}

/// The numbers of equal and of compacted records, or the offset of the difference.
type Verdict = Result<(i64, i64), i64>;

fn finish(mut comparison: LogComparison, logs: &[WrittenLog; 2], batch_counts: [usize; 2]) -> Verdict {
    while !comparison.is_done() {
        for side in LogSide::BOTH {
            match comparison.wanted(side).map(|offset| logs[side as usize].fetch(offset, batch_counts[side as usize])) {
                Some(fetched) if fetched.bytes.is_empty() => comparison.on_exhausted(side, fetched.last_stable_offset),
                Some(fetched) => comparison.receive(side, fetched).unwrap(),
                None => {}
            }
        }
        match comparison.advance() {
            Err(ComparisonFailure::Different { offset, .. }) => return Err(offset),
            other => other.unwrap(),
        }
        assert!(comparison.suspect_count() <= comparison.suspects_max);
    }
    Ok((comparison.equal_records, comparison.compacted_records))
}

/// The verdict depends neither on the sides' roles, nor on the sizes of fetches, nor on the limit of suspects.
fn check(is_compacted: bool, one: &str, other: &str, expected: Verdict) {
    for texts in [[one, other], [other, one]] {
        let logs = texts.map(WrittenLog::parse);
        for (batch_counts, suspects_max) in [([1, 1], 1), ([1, 9], 2), ([9, 9], SUSPECTS_MAX)] {
            let comparison =
                LogComparison { suspects_max, ..LogComparison::new(0..logs[0].end.min(logs[1].end), is_compacted) };
            assert_eq!(finish(comparison, &logs, batch_counts), expected, "{texts:?}, {batch_counts:?}");
        }
    }
}

#[test]
fn logs_without_compaction_must_have_the_same_batches() {
    check(false, "a1 b1 | !c1 | a2 | d1", "a1 b1 | !c1 | a2", Ok((5, 0)));
    check(false, "a1 | b1 c1", "a1 | b1 c2", Err(1));
    check(false, "a1 | b1 | b2", "a1 | . | b2", Err(1));
    check(false, "a1 b1", "a1 | b1", Err(0));
}

#[test]
fn each_side_may_have_compacted_other_records() {
    check(true, "a1 b1 c1 d1 | e1 | a2 b2 c2 d2 e2", ". . . . | . | a2 b2 c2 d2 e2", Ok((5, 5)));
    check(true, ". b1 c1 | a2 b2", "a1 . c1 | a2 b2", Ok((3, 2)));
    check(true, "a1 b1", ". b1 | c1 | a2", Ok((1, 1)));
    check(true, "a1 b1 | a- | c1", ". b1 | . | c1", Ok((2, 2)));
    check(true, "a1 | !b1 a2 | c1", "a1 | !. . | c1", Ok((2, 3)));
    check(true, "a1 | b-", "a1 | .", Ok((1, 1)));
}

#[test]
fn compaction_explains_no_lost_value_and_no_lost_deletion() {
    check(true, "a1 b1 c1 d1 | a2 b2 d2", ". . . . | a2 b2 d2", Err(2));
    check(true, "a1 | a2 | b1", "a1 | . | b1", Err(1));
    check(true, "a1 | . | b1", ". | . | b1", Err(0));
    check(true, "a1 | a- | b1", "a1 | . | b1", Err(1));
    check(true, ". | a- | b1", "a1 | . | b1", Err(1));
    check(true, "a1 | !a2 | b1", ". | !a2 | b1", Err(0));
    check(true, "a1 b1 | a2 b3", ". b2 | a2 b3", Err(1));
}

#[test]
fn converted_messages_are_compared_by_their_records() {
    // An old cleaner also moves the first offset of a compressed message.
    let compare = |is_compacted, source: &str, local: &str| {
        let mut comparison = LogComparison::new(0..4, is_compacted);
        let logs = [source, local].map(WrittenLog::parse);
        for (side, log) in LogSide::BOTH.into_iter().zip(&logs) {
            comparison.receive(side, log.fetch(0, 9)).unwrap();
        }
        comparison.cursors[0].unread.iter_mut().for_each(|read| read.is_converted = true);
        finish(comparison, &logs, [9, 9])
    };
    assert_eq!(compare(true, ". | b1 c1 | a2", "a1 b1 c1 | a2"), Ok((3, 1)));
    assert_eq!(compare(true, ". | b2 c1 | a2", "a1 b1 c1 | a2"), Err(1));
    assert_eq!(compare(false, "a1 . c1 | a2", "a1 b1 c1 | a2"), Err(0));
}

#[test]
fn retention_may_overtake_the_comparison() {
    let logs = ["a1 | b1 | c1 | d1", ". | . | c1 | d1"].map(WrittenLog::parse);
    let mut comparison = LogComparison::new(0..4, false);
    comparison.receive(LogSide::Source, logs[0].fetch(0, 3)).unwrap();
    comparison.on_log_start(2);
    assert_eq!(finish(comparison, &logs, [1, 1]), Ok((2, 0)));
}

#[test]
fn a_damaged_batch_is_never_equal() {
    let mut bytes = WrittenLog::parse("a1 | b1").fetch(0, 2).bytes.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let received = LogComparison::new(0..2, false)
        .receive(LogSide::Local, FetchedBatches { bytes: bytes.into(), ..Default::default() });
    assert!(matches!(received, Err(ComparisonFailure::Unreadable { offset: 1, .. })), "{received:?}");
}
