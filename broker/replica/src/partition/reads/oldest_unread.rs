//! Finds the timestamp of a consumer's oldest unread record, from which its lag in seconds is computed.
//!
//! That record is the first one at or after an offset that the consumer may read. Transaction markers and aborted
//! records are skipped, because a consumer that has read everything may commit an offset before them.
//!
//! Usually one batch header has the timestamp, and it is read outside the partition's lock. A batch's records are
//! decoded only if their timestamps are far apart, or if compaction may have removed the first one.

use odradek_broker_core::partition::{Isolation, Reader};
use odradek_broker_storage::{AbortedTxn, LogError, ReadOutcome, ReadSlice};
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};
use odradek_records::{Batch, BatchError, BatchHeader, DECOMPRESSED_BYTES_MAX, HEADER_BYTES, RecordError};
use odradek_wire::own;

use crate::partition::Partition;
use crate::requests::PartitionError;

/// The maximum number of consecutive transaction markers to skip. Applications never see markers.
const MARKERS_MAX: usize = 64;
/// The maximum number of aborted batches to skip. The next one counts as unread.
const ABORTED_MAX: usize = 1_024;
/// If the timestamps in a batch span less than this, its base timestamp stands for all its records.
const SPREAD_MS_MAX: i64 = 1_000;
/// How many times missing pages are loaded outside the partition's lock. If memory pressure keeps evicting them, a
/// batch is then read under the lock, and a lookup of aborted transactions gives up.
const WARMED_MAX: usize = 4;

/// The oldest record that a consumer has not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldestUnread {
    AllRead,
    /// The record's timestamp, which is negative if it has none.
    At(Timestamp),
}

impl OldestUnread {
    /// Returns the encoding that nodes send to each other.
    pub fn number(self) -> i64 {
        match self {
            Self::AllRead => own::ALL_READ,
            Self::At(Timestamp(at)) if at >= 0 => at,
            Self::At(_) => own::NO_TIMESTAMP,
        }
    }
}

impl Partition {
    /// Finds the oldest unread record at or after `offset`, or after the log start if that is higher. It may block on
    /// the disk.
    pub fn oldest_unread(
        &self,
        current_leader_epoch: LeaderEpoch,
        offset: Offset,
        isolation: Isolation,
    ) -> Result<OldestUnread, PartitionError> {
        let mut from = offset;
        let mut markers = 0;
        let mut aborted = 0;
        let mut transactions = Vec::new();
        while markers < MARKERS_MAX {
            let slice = self.first_batch(current_leader_epoch, from, Reader::Client(isolation))?;
            let Some(slice) = slice else { return Ok(OldestUnread::AllRead) };
            from = from.max(slice.from);

            let failed = |error: Unreadable| {
                let message = format!("the batch at offset {} cannot be read: {error}", slice.base_offset);
                PartitionError::new(ErrorCode::KafkaStorageError, message)
            };
            let header = header_of(&slice).map_err(failed)?;

            if aborted < ABORTED_MAX && self.is_aborted(&slice, &header, &mut transactions) {
                aborted += 1;
                markers = 0;
                from = header.next_offset();
                continue;
            }

            match timestamp_in(&slice, header, from).map_err(failed)? {
                InBatch::At(timestamp) => return Ok(OldestUnread::At(timestamp)),
                InBatch::ContinueAt(next) => from = next,
            }
            markers += 1;
        }
        // A run of this many markers is taken to mean that nothing is left to read.
        Ok(OldestUnread::AllRead)
    }

    /// Returns true if the batch belongs to an aborted transaction. `known` caches the aborted transactions of the
    /// previous lookup. If the outcome cannot be read, the batch counts as not aborted.
    fn is_aborted(&self, slice: &ReadSlice, header: &BatchHeader, known: &mut Vec<AbortedTxn>) -> bool {
        if !header.attributes.is_transactional() || header.attributes.is_control() {
            return false;
        }
        if !known.iter().any(|txn| txn.contains(header)) {
            *known = self.aborted_in(slice).unwrap_or_default();
        }
        known.iter().any(|txn| txn.contains(header))
    }

    fn aborted_in(&self, slice: &ReadSlice) -> Option<Vec<AbortedTxn>> {
        for _ in 0..WARMED_MAX {
            let found = self.inner.lock().log.as_ref()?.aborted_transactions_nonblocking(slice).ok()?;
            match found {
                Ok(aborted) => return Some(aborted),
                Err(cold) => cold.warm(),
            }
        }
        None
    }

    /// Locates the batch with the first record at or after `from`. Returns `None` if there is none that `reader` may
    /// read.
    pub(in crate::partition) fn first_batch(
        &self,
        epoch: LeaderEpoch,
        from: Offset,
        reader: Reader,
    ) -> Result<Option<ReadSlice>, PartitionError> {
        let failed = |error: LogError| PartitionError::new(error.code(), error.to_string());
        let mut warmed = 0;
        loop {
            let cold = {
                let inner = self.inner.lock();
                let log = if reader == Reader::Debugger { inner.replica(epoch)?.1 } else { inner.leader(epoch)?.1 };
                let bound = inner.bound(log, reader);
                let from = from.max(log.log_start());
                if from >= bound {
                    return Ok(None);
                }

                let found = if warmed < WARMED_MAX {
                    log.read_nonblocking(from, 1, bound, true)
                } else {
                    log.read(from, 1, bound, true).map(ReadOutcome::Slice)
                };
                match found.map_err(failed)? {
                    ReadOutcome::Slice(slice) => return Ok((!slice.is_empty()).then_some(slice)),
                    ReadOutcome::Cold(range) => range,
                }
            };

            cold.warm();
            warmed += 1;
        }
    }
}

enum InBatch {
    At(Timestamp),
    /// The batch has no unread record. The search continues at this offset.
    ContinueAt(Offset),
}

/// A batch could not be read.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Record(#[from] RecordError),
}

fn read_start(slice: &ReadSlice, bytes: &mut [u8]) -> std::io::Result<()> {
    slice.file.as_ref().ok_or(std::io::ErrorKind::NotFound)?.read_exact_at(bytes, slice.position)
}

fn header_of(slice: &ReadSlice) -> Result<BatchHeader, Unreadable> {
    let mut head = [0; HEADER_BYTES];
    read_start(slice, &mut head)?;
    Ok(BatchHeader::parse(&head)?)
}

fn timestamp_in(slice: &ReadSlice, header: BatchHeader, from: Offset) -> Result<InBatch, Unreadable> {
    if header.attributes.is_control() {
        return Ok(InBatch::ContinueAt(header.next_offset()));
    }
    if header.attributes.is_log_append_time() {
        return Ok(InBatch::At(header.max_timestamp));
    }

    // The header is enough, unless compaction has changed the batch or its records are far apart in time.
    let is_whole = header.record_count == header.last_offset_delta.saturating_add(1);
    let has_base = is_whole && !header.attributes.has_delete_horizon();
    let spread_ms = header.max_timestamp.0.saturating_sub(header.base_timestamp.0);
    if has_base && (from <= header.base_offset || (0..SPREAD_MS_MAX).contains(&spread_ms)) {
        return Ok(InBatch::At(header.base_timestamp));
    }

    if header.size > slice.len {
        // The log was truncated meanwhile, and the bytes are those of another batch.
        return Err(BatchError::Incomplete { have: slice.len, need: header.size }.into());
    }
    let mut bytes = vec![0; header.size];
    read_start(slice, &mut bytes)?;
    let batch = Batch { header, bytes: bytes.into() };
    for record in batch.records(DECOMPRESSED_BYTES_MAX)? {
        let record = record?;
        if record.offset >= from {
            return Ok(InBatch::At(record.timestamp));
        }
    }
    Ok(InBatch::ContinueAt(header.next_offset()))
}
