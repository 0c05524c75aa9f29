//! Batches with the sequences of one of their producer's last five: retries are acknowledged, and new records are refused.

use bytes::Bytes;
use odradek_broker_storage::{Log, LogConfig, Recompression, Recovery};
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, Offset, ProducerEpoch, ProducerId};
use odradek_records::{Codec, RecordBatchBuilder, TimestampType};
use odradek_test_disks::MemFs;

use crate::cleaning::{CLEANER, content, try_clean};
use crate::support::{Home, NOW, append, fill, idempotent};

const LATER: Timestamp = Timestamp(NOW.0 + 300);
const REFUSED: Result<i64, ErrorCode> = Err(ErrorCode::OutOfOrderSequenceNumber);

fn builder() -> RecordBatchBuilder {
    RecordBatchBuilder::new().producer(ProducerId(9), ProducerEpoch(0), 0)
}

/// Two records from sequence 0. The second one has this key, value and header value.
fn pair(codec: Codec, time: Timestamp, key: &str, value: Option<&str>, header: &str) -> Bytes {
    let mut builder = builder().compression(codec);
    builder.append(time, Some(b"first"), Some(b"unchanged"));
    let headers = [("trace".as_bytes(), Some(header.as_bytes()))];
    builder.append_with_headers(time, Some(key.as_bytes()), value.map(str::as_bytes), &headers);
    builder.build().expect("a batch")
}

/// Returns the first offset of the stored batch.
fn send(log: &mut Log, batch: &[u8]) -> Result<i64, ErrorCode> {
    let info = append(log, batch).map_err(|error| error.code())?;
    if info.is_unconfirmed {
        log.view().confirm_retry(batch, &info).map_err(|error| error.code())?;
    }
    Ok(info.first_offset.0)
}

#[test]
fn new_records_with_the_sequences_of_a_recent_batch_are_refused() {
    let recompressed = LogConfig { compression: Recompression::To(Codec::Gzip.into()), ..LogConfig::default() };
    for (name, config) in [
        ("stored as sent", LogConfig::default()),
        ("log append time", LogConfig { timestamp_type: TimestampType::LogAppendTime, ..LogConfig::default() }),
        ("recompressed", recompressed),
    ] {
        let check = |log: &mut Log, when: &str| {
            let end = log.log_end();
            for (case, batch, expected) in [
                ("the same bytes", pair(Codec::None, NOW, "k", Some(""), "h"), Ok(0)),
                ("new timestamps", pair(Codec::None, LATER, "k", Some(""), "h"), Ok(0)),
                ("another codec", pair(Codec::Lz4, LATER, "k", Some(""), "h"), Ok(0)),
                ("another key", pair(Codec::None, NOW, "x", Some(""), "h"), REFUSED),
                ("another value", pair(Codec::Lz4, NOW, "k", Some("x"), "h"), REFUSED),
                ("a null value", pair(Codec::None, NOW, "k", None, "h"), REFUSED),
                ("another header", pair(Codec::None, NOW, "k", Some(""), "x"), Ok(0)),
            ] {
                assert_eq!(send(log, &batch), expected, "{case}, {name}, {when}");
            }
            assert_eq!(log.log_end(), end);
        };
        let home = Home::memory(&MemFs::new());
        let mut log = home.open(&config, Recovery::NEW);
        assert_eq!(send(&mut log, &pair(Codec::None, NOW, "k", Some(""), "h")), Ok(0));
        check(&mut log, "the last batch");
        assert_eq!(send(&mut log, &idempotent(9, 0, 2, 1)), Ok(2));
        check(&mut log, "an earlier batch");
        log.roll(None, NOW).expect("rolled");
        check(&mut log, "in a closed segment");
        log.close(NOW).expect("closed");
        drop(log);
        let mut log = home.open(&config, Recovery { clean: true, ..Recovery::NEW });
        check(&mut log, "after a restart");
        assert_eq!(send(&mut log, &idempotent(9, 0, 3, 1)), Ok(3), "the producer continues, {name}");
    }
}

#[test]
fn after_compaction_a_retry_is_confirmed_by_the_remaining_records_or_by_its_timestamp() {
    let config = LogConfig { cleanup_compact: true, ..LogConfig::default() };
    // A later batch replaces the first record of the original, or both.
    for replaced in [1, 2] {
        let home = Home::memory(&MemFs::new());
        let mut log = home.open(&config, Recovery::NEW);
        assert_eq!(send(&mut log, &fill(builder(), 2, 10, NOW)), Ok(0));
        assert_eq!(send(&mut log, &idempotent(9, 0, 2, replaced)), Ok(2));
        log.roll(None, NOW).expect("rolled");
        log.flush(NOW).expect("flushed");
        log.set_high_watermark(log.log_end());
        try_clean(&mut log, None, CLEANER, NOW).expect("cleaned").expect("something to clean");
        assert_eq!(content(&log).len(), 2);
        let restamped = if replaced == 1 { Ok(0) } else { REFUSED };
        for (case, batch, expected) in [
            ("the same bytes", fill(builder(), 2, 10, NOW), Ok(0)),
            ("another codec", fill(builder().compression(Codec::Lz4), 2, 10, NOW), Ok(0)),
            ("new timestamps", fill(builder(), 2, 10, LATER), restamped),
            ("other records", fill(builder(), 2, 11, LATER), REFUSED),
        ] {
            assert_eq!(send(&mut log, &batch), expected, "{case}, {replaced} compacted");
        }
    }
}

#[test]
fn a_corrupt_batch_confirms_only_a_retry_with_its_checksum() {
    let fs = MemFs::new();
    let home = Home::memory(&fs);
    let mut log = home.open(&LogConfig::default(), Recovery::NEW);
    let original = fill(builder(), 1, 10, NOW);
    assert_eq!(send(&mut log, &original), Ok(0));
    // The last byte of the value.
    let position = original.len() - 2;
    fs.corrupt(&home.file("00000000000000000000.log"), |bytes| bytes[position] ^= 1).expect("changed");
    assert_eq!(send(&mut log, &original), Ok(0));
    assert_eq!(send(&mut log, &fill(builder(), 1, 10, LATER)), Err(ErrorCode::KafkaStorageError));
}

#[test]
fn large_batches_are_compared_too() {
    let config = LogConfig { max_message_bytes: 8 << 20, ..LogConfig::default() };
    for (codec, bytes) in [(Codec::None, 2 << 20), (Codec::Lz4, 5 << 20)] {
        let home = Home::memory(&MemFs::new());
        let mut log = home.open(&config, Recovery::NEW);
        for (bytes, time, expected) in [(bytes, NOW, Ok(0)), (bytes, LATER, Ok(0)), (10, NOW, REFUSED)] {
            assert_eq!(send(&mut log, &fill(builder().compression(codec), 1, bytes, time)), expected, "{codec:?}");
        }
        assert_eq!(log.log_end(), Offset(1));
    }
}
