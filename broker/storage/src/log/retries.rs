//! Distinguishes a retry of one of a producer's last five batches from new records that reuse its sequences.
//!
//! sarama 1.38 sends the records that it has buffered during a retry with sequence 0. Acknowledging them as a duplicate would lose
//! them. A different checksum proves nothing, because sarama and KafkaJS encode a retry with new timestamps, so the records are
//! compared with the stored ones.
//!
//! The comparison runs under the partition's lock, so it has size limits and does not wait for the disk. If it is not possible, the
//! batch counts as a retry, as in Kafka.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use odradek_common::Offset;
use odradek_common::fs::File;
use odradek_records::{BatchHeader, RawRecord, payload, raw_records};
use parking_lot::Mutex;

use crate::log::{CheckedBatch, Log, ReadOutcome};
use crate::producer_entry::BatchMetadata;
use crate::read_mode::{FileRole, ReadMode};

/// The largest stored batch that is compared.
const STORED_BYTES_MAX: usize = 1 << 20;
/// The limit for decompressing each of the two batches.
const COMPARED_BYTES_MAX: usize = 4 << 20;

impl Log {
    /// Whether `batch` is proven to have other keys, values or headers than `original`, which has the same sequences.
    pub(super) fn has_other_records(&self, batch: &CheckedBatch<'_>, original: BatchMetadata) -> bool {
        original.crc != Some(batch.header.crc)
            && self.read_cached(original).and_then(|stored| records_differ(&stored, batch, original)).unwrap_or(false)
    }

    /// Reads the batch at the offsets of `original`. Returns `None` if it is deleted, unreadable or not in the page cache, and no
    /// bytes if it is too large.
    fn read_cached(&self, original: BatchMetadata) -> Option<Vec<u8>> {
        let from = Offset(original.first_offset());
        let upper = Offset(original.last_offset + 1);
        let Ok(ReadOutcome::Slice(slice)) = self.read_now(from, STORED_BYTES_MAX, upper, false) else { return None };
        let file = slice.file.as_ref()?;
        let missed = Mutex::new(None);
        let mut bytes = vec![0; slice.len];
        ReadMode::CachedOnly(&missed).reader(file, FileRole::Log).read_exact_at(&mut bytes, slice.position).ok()?;
        Some(bytes)
    }
}

/// Returns `None` unless `stored` is the intact original with all its records, and both batches can be decoded.
fn records_differ(stored: &[u8], batch: &CheckedBatch<'_>, original: BatchMetadata) -> Option<bool> {
    let header = BatchHeader::parse(stored).ok()?;
    let stored = stored.get(..header.size)?;
    header.check_crc(stored).ok()?;
    // Compaction may have removed the batch, or some of its records.
    let identity = |it: &BatchHeader| (it.producer_id, it.producer_epoch, it.base_sequence, it.record_count);
    if header.base_offset.0 != original.first_offset() || identity(&header) != identity(&batch.header) {
        return None;
    }
    let stored_payload = payload(&header, stored, COMPARED_BYTES_MAX).ok()?;
    let sent_payload = payload(&batch.header, batch.records, COMPARED_BYTES_MAX).ok()?;
    for (stored, sent) in raw_records(&header, &stored_payload).zip(raw_records(&batch.header, &sent_payload)) {
        if !has_same_content(&stored.ok()?, &sent.ok()?) {
            return Some(true);
        }
    }
    Some(false)
}

fn has_same_content<'a>(stored: &RawRecord<'a>, sent: &RawRecord<'a>) -> bool {
    let (stored_value, stored_headers) = stored.value_and_headers();
    let (sent_value, sent_headers) = sent.value_and_headers();
    stored.key == sent.key && stored_value == sent_value && stored_headers.eq(sent_headers)
}
