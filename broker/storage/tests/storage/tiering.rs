//! What tiered storage needs of a log: exports of segments, chunks, local retention, and a restart with producers.

use std::io::IoSlice;

use odradek_broker_storage::{
    AppendOrigin, CHUNK_BYTES, ChunkEntry, ChunkError, ChunkFile, Log, LogConfig, LogError, Recovery, RetentionLimits,
    SegmentExport,
};
use odradek_common::crc32c::crc32c;
use odradek_common::fs::OpenMode;
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use odradek_records::{BatchHeader, EndTxnMarker, HEADER_BYTES, RecordBatchBuilder, rewrite};
use odradek_test_disks::MemFs;

use crate::support::{Home, NOW, append, batch, fill, idempotent};

fn new_log() -> (Home, Log) {
    let home = Home::memory(&MemFs::new());
    let log = home.open(&LogConfig::default(), Recovery::NEW);
    (home, log)
}

fn roll(log: &mut Log) {
    log.roll(None, NOW).expect("rolled");
    log.set_high_watermark(log.log_end());
}

/// Exports the segment with `from`, in pieces of `piece_bytes`.
fn export(log: &Log, from: i64, piece_bytes: usize) -> Result<(SegmentExport, Vec<u8>), LogError> {
    let mut export = log.view().export(Offset(from))?.expect("the segment is closed");
    let mut bytes = Vec::new();
    while !export.is_fully_read() {
        bytes.extend(export.read(piece_bytes)?);
    }
    Ok((export, bytes))
}

fn chunk_file(home: &Home, bytes: &[u8], entry: &ChunkEntry) -> Result<ChunkFile, ChunkError> {
    let file = home.fs.open(&home.path.join("chunk"), OpenMode::Create).expect("created");
    let chunk = &bytes[entry.position as usize..][..entry.bytes as usize];
    file.write_all_at(&[IoSlice::new(chunk)], 0).expect("written");
    ChunkFile::check(file, entry)
}

#[test]
fn an_export_has_the_batches_from_its_start_in_chunks_whatever_its_pieces() {
    let (home, mut log) = new_log();
    for number in 0..14 {
        append(&mut log, &batch(2, 450_000, Timestamp(NOW.0 + number))).expect("appended");
    }
    assert!(log.view().export(Offset(3)).expect("readable").is_none(), "the active segment is not exported");
    roll(&mut log);
    let stored = log.load(&log.read(Offset(3), usize::MAX, log.log_end(), true).expect("found")).expect("read");
    for piece_bytes in [333_333, 8 << 20] {
        let (export, bytes) = export(&log, 3, piece_bytes).expect("exported");
        assert!(bytes == stored, "pieces of {piece_bytes}");
        assert_eq!((export.end, export.bytes()), (Offset(28), bytes.len() as u64));
        let ranges: Vec<_> = export.chunks.iter().map(|chunk| (chunk.start.0, chunk.end.0)).collect();
        assert_eq!(ranges, [(2, 14), (14, 26), (26, 28)]);
        assert!(u64::from(export.chunks[0].bytes) >= CHUNK_BYTES);
        for entry in &export.chunks {
            chunk_file(&home, &bytes, entry).expect("the checksum is that of the chunk");
        }
    }
}

#[test]
fn a_chunk_finds_offsets_and_times_and_keeps_the_limits_of_a_fetch() {
    let (home, mut log) = new_log();
    for number in 0..500 {
        let time = if number == 10 { NOW.0 + 9_000 } else { NOW.0 + number };
        append(&mut log, &batch(1, 200, Timestamp(time))).expect("appended");
    }
    roll(&mut log);
    let (export, mut bytes) = export(&log, 0, 1 << 20).expect("exported");
    let size = bytes.len() as u64 / 500;
    let chunk = chunk_file(&home, &bytes, &export.chunks[0]).expect("intact");
    let locate = |from, bytes_max, min_one| chunk.locate(Offset(from), bytes_max, min_one, false).expect("readable");
    assert_eq!(locate(400, 1_000, false), Some(400 * size..400 * size + 1_000));
    assert_eq!(locate(400, 1, true), Some(400 * size..401 * size));
    assert_eq!(locate(400, 1, false), Some(400 * size..400 * size));
    assert_eq!(locate(499, usize::MAX, true), Some(499 * size..500 * size));
    assert_eq!(locate(500, usize::MAX, true), None);
    let since = |from| chunk.first_since(Offset(from), Timestamp(NOW.0 + 300)).expect("readable");
    assert_eq!([0, 11].map(|from| since(from).map(|found| found.offset.0)), [Some(10), Some(300)]);
    let max = |from| chunk.max_timestamp(Offset(from)).expect("readable").0 - NOW.0;
    assert_eq!([10, 11].map(max), [9_000, 499]);

    // The local disk damages any byte of a header afterwards. No read may skip or renumber that batch.
    for position in 300 * size..300 * size + HEADER_BYTES as u64 {
        let intact = bytes[position as usize];
        chunk.file.write_all_at(&[IoSlice::new(&[intact ^ 1])], position).expect("written");
        assert!(matches!(chunk.locate(Offset(300), 1, true, false), Err(ChunkError::Io(_))), "byte {position}");
        assert!(chunk.locate(Offset(0), usize::MAX, true, false).is_err() && chunk.batches_from(Offset(0)).is_err());
        assert!(chunk.first_since(Offset(11), Timestamp(NOW.0 + 300)).is_err());
        chunk.file.write_all_at(&[IoSlice::new(&[intact])], position).expect("written");
    }

    // The base offset of a batch, which its own checksum does not cover.
    bytes[size as usize + 7] ^= 1;
    assert!(matches!(chunk_file(&home, &bytes, &export.chunks[0]), Err(ChunkError::Damaged(_))));
}

#[test]
fn a_damaged_batch_is_not_exported() {
    let (home, mut log) = new_log();
    append(&mut log, &batch(3, 100, NOW)).expect("appended");
    roll(&mut log);
    let file = home.fs.open(&home.file("00000000000000000000.log"), OpenMode::ReadWrite).expect("opened");
    file.write_all_at(&[IoSlice::new(b"damage")], 100).expect("written");
    assert!(matches!(export(&log, 0, 1 << 20), Err(LogError::Corrupt(_))));
}

#[test]
fn an_export_names_an_abort_whose_marker_is_segments_later() {
    let (_home, mut log) = new_log();
    let builder = RecordBatchBuilder::new().producer(ProducerId(5), ProducerEpoch(0), 0).transactional(true);
    append(&mut log, &fill(builder, 2, 10, NOW)).expect("appended");
    for _ in 0..3 {
        roll(&mut log);
        append(&mut log, &batch(1, 10, NOW)).expect("appended");
    }
    let marker = EndTxnMarker { is_commit: false, coordinator_epoch: 0 }.batch(ProducerId(5), ProducerEpoch(0), NOW);
    let origin = AppendOrigin::Marker { bumped: false, decision: None };
    log.append_as_leader(&marker, LeaderEpoch(0), origin, NOW).expect("appended");
    roll(&mut log);
    let (export, _) = export(&log, 0, 1 << 20).expect("exported");
    let aborted: Vec<_> = export.aborted.iter().map(|txn| (txn.first_offset.0, txn.last_offset.0)).collect();
    assert_eq!((export.end, aborted), (Offset(2), vec![(0, 5)]));
}

#[test]
fn a_restarted_log_knows_the_producers_of_an_export_even_without_a_snapshot_file() {
    let (home, mut log) = new_log();
    append(&mut log, &idempotent(9, 0, 0, 3)).expect("appended");
    roll(&mut log);
    append(&mut log, &idempotent(9, 0, 3, 2)).expect("appended");
    let snapshot = export(&log, 0, 1 << 20).expect("exported").0.producer_snapshot;
    home.fs.remove_file(&home.file("00000000000000000003.snapshot")).expect("removed");
    assert_eq!(export(&log, 0, 1 << 20).expect("exported").0.producer_snapshot, snapshot);

    let (other, mut replica) = new_log();
    replica.restart_with_producers(Offset(3), &snapshot, NOW).expect("restarted");
    drop(replica);
    let mut replica = other.reopen_after_crash(&LogConfig::default());
    assert_eq!((replica.log_start(), replica.log_end()), (Offset(3), Offset(3)));
    let repeated = append(&mut replica, &idempotent(9, 0, 0, 3)).expect("recognised");
    assert_eq!((repeated.duplicate, repeated.first_offset), (true, Offset(0)));
}

#[test]
fn local_retention_stops_at_the_uploaded_end_and_ignores_timestamps_of_the_future() {
    let home = Home::real();
    let mut log = home.open(&LogConfig { timestamp_after_max_ms: i64::MAX, ..LogConfig::default() }, Recovery::NEW);
    // Later than the time of any file.
    let later = Timestamp(NOW.0 * 10);
    for time in [Timestamp(later.0 * 2), NOW, NOW] {
        append(&mut log, &batch(1, 10, time)).expect("appended");
        roll(&mut log);
    }
    let count = |uploaded_end: Option<i64>| {
        let limits = RetentionLimits { ms: 1, bytes: -1, uploaded_end: uploaded_end.map(Offset) };
        log.view().count_expired_segments(limits, later, usize::MAX).expect("readable")
    };
    assert_eq!([None, Some(0), Some(2), Some(3)].map(count), [0, 0, 2, 3]);
}

#[test]
fn a_read_of_a_chunk_ends_before_an_emptied_marker_and_continues_after_it() {
    let (home, mut log) = new_log();
    for _ in 0..4 {
        append(&mut log, &batch(1, 200, NOW)).expect("appended");
    }
    roll(&mut log);
    let (export, mut bytes) = export(&log, 0, 1 << 20).expect("exported");
    let size = bytes.len() / 4;
    let marker = EndTxnMarker { is_commit: true, coordinator_epoch: 0 }.batch(ProducerId(7), ProducerEpoch(0), NOW);
    let header = BatchHeader { base_offset: Offset(2), ..BatchHeader::parse(&marker).expect("a header") };
    bytes.splice(2 * size..3 * size, rewrite::without_records(&header));
    let entry = ChunkEntry { bytes: bytes.len() as u32, crc: crc32c(&bytes), ..export.chunks[0] };

    let chunk = chunk_file(&home, &bytes, &entry).expect("intact");
    let locate = |from| chunk.locate(Offset(from), usize::MAX, true, false).expect("readable");
    assert_eq!(locate(0), Some(0..2 * size as u64));
    assert_eq!(locate(2), Some((2 * size + HEADER_BYTES) as u64..bytes.len() as u64));
    for from in [0, 2] {
        let for_mirror = chunk.locate(Offset(from), usize::MAX, true, true).expect("readable");
        assert_eq!(for_mirror, Some(from as u64 * size as u64..bytes.len() as u64));
    }
}
