//! Producer snapshots (`{offset:020}.snapshot`): the producer state before `offset`, in Kafka's format, version 1:
//!
//! ```text
//! version i16 | CRC-32C u32 (of all that follows) | count i32 | entries of 46 bytes:
//! producer id i64 | epoch i16 | last sequence i32 | last offset i64 | offset delta i32 | timestamp i64 |
//! coordinator epoch i32 | current txn first offset i64 (-1: none)
//! ```
//!
//! Kafka writes one entry per producer, with its last batch. Odradek writes one entry for each remembered batch, oldest
//! first, so that it still recognises retries of the last five batches after a restart. Kafka can read this, and uses
//! the last entry. Releases up to 0.4.0 wrote a sixth entry before those five, which is not a batch. Decoding keeps
//! only five batches, and so drops it.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use odradek_common::crc32c;
use odradek_common::fs::{File, OpenMode, is_full};

use crate::checkpoints::{overwrite, read_derived_file};
use crate::partition_dir::PartitionDir;
use crate::producer_entry::{ActiveProducer, BatchMetadata, ProducerEntry};

pub(crate) const SUFFIX: &str = ".snapshot";
const VERSION: i16 = 1;
const HEAD_BYTES: usize = 6;
const ENTRY_BYTES: usize = 46;
/// The size limit of a snapshot, enough for four million producers with five batches each. A larger file counts as
/// corrupt.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 30;

pub(crate) fn encode(producers: &BTreeMap<i64, ProducerEntry>) -> Vec<u8> {
    let count: usize = producers.values().map(|entry| entry.batches.len().max(1)).sum();
    let mut body = Vec::with_capacity(4 + count * ENTRY_BYTES);
    body.extend_from_slice(&(count as i32).to_be_bytes());

    // A producer without remembered batches gets this placeholder batch, as in Kafka.
    let none = BatchMetadata { last_sequence: -1, last_offset: -1, offset_delta: 0, timestamp: -1, crc: None };
    for (producer, entry) in producers {
        let mut batches = entry.batches.iter().chain(entry.batches.is_empty().then_some(&none)).peekable();
        while let Some(batch) = batches.next() {
            let timestamp = if batches.peek().is_none() { entry.last_timestamp } else { batch.timestamp };
            body.extend_from_slice(&producer.to_be_bytes());
            body.extend_from_slice(&entry.epoch.to_be_bytes());
            body.extend_from_slice(&batch.last_sequence.to_be_bytes());
            body.extend_from_slice(&batch.last_offset.to_be_bytes());
            body.extend_from_slice(&batch.offset_delta.to_be_bytes());
            body.extend_from_slice(&timestamp.to_be_bytes());
            body.extend_from_slice(&entry.coordinator_epoch.to_be_bytes());
            body.extend_from_slice(&entry.txn_first_offset.unwrap_or(-1).to_be_bytes());
        }
    }

    let mut out = Vec::with_capacity(HEAD_BYTES + body.len());
    out.extend_from_slice(&VERSION.to_be_bytes());
    out.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
    out.extend_from_slice(&body);
    out
}

/// Parses a producer snapshot into the producers by ID. Returns `None` if it is corrupt.
pub(crate) fn decode(bytes: &[u8]) -> Option<BTreeMap<i64, ProducerEntry>> {
    let (version, rest) = bytes.split_first_chunk()?;
    let (crc, body) = rest.split_first_chunk()?;
    if i16::from_be_bytes(*version) != VERSION || u32::from_be_bytes(*crc) != crc32c::crc32c(body) {
        return None;
    }
    let (count, entries) = body.split_first_chunk()?;
    if usize::try_from(i32::from_be_bytes(*count)).ok()?.checked_mul(ENTRY_BYTES)? != entries.len() {
        return None;
    }

    let mut producers: BTreeMap<i64, ProducerEntry> = BTreeMap::new();
    for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
        let (producer, rest) = entry.split_first_chunk()?;
        let (epoch, rest) = rest.split_first_chunk()?;
        let (last_sequence, rest) = rest.split_first_chunk()?;
        let (last_offset, rest) = rest.split_first_chunk()?;
        let (offset_delta, rest) = rest.split_first_chunk()?;
        let (timestamp, rest) = rest.split_first_chunk()?;
        let (coordinator_epoch, rest) = rest.split_first_chunk()?;
        let (txn_first_offset, _) = rest.split_first_chunk()?;

        let last_offset = i64::from_be_bytes(*last_offset);
        let timestamp = i64::from_be_bytes(*timestamp);
        let target = producers.entry(i64::from_be_bytes(*producer)).or_default();
        target.epoch = i16::from_be_bytes(*epoch);
        target.coordinator_epoch = i32::from_be_bytes(*coordinator_epoch);
        target.last_timestamp = timestamp;
        target.txn_first_offset = Some(i64::from_be_bytes(*txn_first_offset)).filter(|first| *first >= 0);
        if last_offset >= 0 {
            let last_sequence = i32::from_be_bytes(*last_sequence);
            let offset_delta = i32::from_be_bytes(*offset_delta);
            target.push_batch(BatchMetadata { last_sequence, last_offset, offset_delta, timestamp, crc: None });
        }
    }
    Some(producers)
}

/// Returns true if `bytes` is an intact producer snapshot.
pub fn is_producer_snapshot(bytes: &[u8]) -> bool {
    decode(bytes).is_some()
}

/// Returns the producers in a snapshot, or `None` if it is corrupt.
pub fn snapshot_producers(bytes: &[u8]) -> Option<Vec<ActiveProducer>> {
    Some(decode(bytes)?.iter().map(|(id, entry)| entry.describe(*id)).collect())
}

/// Writes the producer snapshot for `offset`, without an fsync, and returns the open file.
pub(crate) fn write(
    dir: &PartitionDir,
    offset: i64,
    producers: &BTreeMap<i64, ProducerEntry>,
) -> io::Result<Arc<dyn File>> {
    let file = dir.fs.open(&dir.file(offset, SUFFIX), OpenMode::Create)?;
    let bytes = encode(producers);
    if let Err(error) = overwrite(&*file, &bytes) {
        if is_full(&error) {
            let _ = dir.fs.remove_file(&dir.file(offset, SUFFIX));
        }
        return Err(error);
    }
    Ok(file)
}

/// Reads the producer snapshot for `offset`. Returns `None` if the file is missing or corrupt.
pub(crate) fn read(dir: &PartitionDir, offset: i64) -> io::Result<Option<BTreeMap<i64, ProducerEntry>>> {
    match read_derived_file(&*dir.fs, &dir.file(offset, SUFFIX), FILE_BYTES_MAX) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => Ok(None),
        result => result.map(|bytes| decode(&bytes)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_kafkas_format_and_keeps_five_batches() {
        let batch = |n: i64| BatchMetadata {
            last_sequence: n as i32,
            last_offset: 100 + n,
            offset_delta: 0,
            timestamp: n,
            crc: None,
        };
        let full = ProducerEntry {
            epoch: 3,
            coordinator_epoch: 8,
            last_timestamp: 4,
            txn_first_offset: Some(101),
            batches: (0..5).map(batch).collect(),
            ..Default::default()
        };
        let marker_only = ProducerEntry { epoch: 1, coordinator_epoch: 2, last_timestamp: 77, ..Default::default() };
        let producers = BTreeMap::from([(1000, full), (2000, marker_only)]);
        let bytes = encode(&producers);
        assert_eq!(&bytes[..2], [0, 1]);
        assert_eq!(bytes[6..10], 6i32.to_be_bytes());
        assert_eq!(bytes.len(), 10 + 6 * ENTRY_BYTES);
        assert_eq!(decode(&bytes), Some(producers));
        for position in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[position] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {position}");
            assert_eq!(decode(&bytes[..position]), None, "{position} bytes");
        }
    }

    #[test]
    fn the_sixth_entry_of_earlier_releases_is_dropped() {
        let batch = |n: i32| BatchMetadata {
            last_sequence: 10 * n + 9,
            last_offset: i64::from(20 * n + 9),
            offset_delta: 9,
            timestamp: i64::from(n),
            crc: None,
        };
        let producers = |batches| {
            BTreeMap::from([(1000, ProducerEntry { epoch: 3, last_timestamp: 8, batches, ..Default::default() })])
        };
        let earlier_sequences = BatchMetadata { offset_delta: 39, ..batch(3) };
        let bytes = encode(&producers([earlier_sequences].into_iter().chain((4..9).map(batch)).collect()));
        assert_eq!(bytes[6..10], 6i32.to_be_bytes());
        assert_eq!(decode(&bytes), Some(producers((4..9).map(batch).collect())));
    }
}
