//! Selects the batches of a fetch response, dropping control batches and those of aborted transactions (KIP-98).
//!
//! The broker sends aborted batches too, and gives a `read_committed` consumer the first offset of each aborted
//! transaction. The transaction extends from there to its producer's next abort marker.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;

use bytes::Bytes;
use odradek_records::{Batch, BatchError, Batches, DECOMPRESSED_BYTES_MAX, EndTxnMarker, Record};
use odradek_wire::fetch_response::AbortedTransaction;

/// Returns the data batches that may have records in `wanted`, except aborted ones, and the offset at which to continue
/// reading. Only control batches are decoded.
pub fn select(
    bytes: Bytes,
    mut aborted: Vec<AbortedTransaction>,
    wanted: &Range<i64>,
) -> Result<(Vec<Batch>, i64), Box<dyn Error>> {
    aborted.sort_unstable_by_key(|transaction| Reverse(transaction.first_offset));
    let mut aborted_producers = BTreeSet::new();
    let mut batches = Vec::new();
    let mut next = wanted.start;

    for batch in Batches::new(bytes) {
        let batch = match batch {
            _ if next >= wanted.end => break,
            // The last batch may be incomplete; the next fetch returns it in full.
            Err(BatchError::Incomplete { .. }) => break,
            Err(_) if next > wanted.start => break,
            batch => batch?,
        };

        let header = batch.header;
        next = next.max(header.next_offset().0);
        while let Some(begun) = aborted.pop_if(|transaction| transaction.first_offset <= header.last_offset().0) {
            aborted_producers.insert(begun.producer_id);
        }

        let is_aborted = header.attributes.is_transactional() && aborted_producers.contains(&header.producer_id.0);
        if header.attributes.is_control() {
            batch.check_crc()?;
            if is_aborted && EndTxnMarker::of_batch(&batch)?.is_some_and(|(marker, _)| !marker.is_commit) {
                aborted_producers.remove(&header.producer_id.0);
            }
        } else if !is_aborted {
            batches.push(batch);
        }
    }
    Ok((batches, next.min(wanted.end)))
}

/// Verifies the checksums of `batches`, and returns their records that lie in `wanted`.
///
/// This is inlined so that the optimised crate of its caller compiles the loop.
#[inline]
pub fn decode(batches: &[Batch], wanted: &Range<i64>) -> Result<Vec<Record>, Box<dyn Error>> {
    // A corrupt count must not reserve much more memory than its batch has.
    let counts = batches.iter().map(|batch| (batch.header.record_count as usize).min(batch.bytes.len() / 16));
    let wanted_count = usize::try_from(wanted.end.abs_diff(wanted.start)).unwrap_or(usize::MAX);
    let mut records = Vec::with_capacity(counts.sum::<usize>().min(wanted_count));
    for batch in batches {
        batch.check_crc()?;
        for record in batch.records(DECOMPRESSED_BYTES_MAX)? {
            let record = record?;
            if wanted.contains(&record.offset.0) {
                records.push(record);
            }
        }
    }
    Ok(records)
}
