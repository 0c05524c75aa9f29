//! Validates the batches in a mirror source's fetch response, and finds the prefix that may be appended.
//!
//! A batch's CRC covers neither its length, nor its offset, nor its leader epoch. These are compared with the source's
//! other responses, because a wrong offset or epoch in the local log would make it reject every later batch.

use std::ops::Range;

use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset};
use odradek_records::{BatchError, BatchHeader, BatchSlice, slices};

use crate::partition::follower::is_same_history;

/// The facts against which the fetched batches of one partition are validated.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    pub fetch_offset: Offset,
    /// The leader epoch of the last local record, or -1 if there is none.
    pub last_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    /// The epoch of the source's leader, or -1 if it reports none.
    pub leader_epoch: LeaderEpoch,
    /// True if these are the first records in their response, so that no size limit can have truncated the first batch
    /// (KIP-74).
    pub is_first_whole: bool,
    /// Whether to verify CRCs here. The append verifies them too, so this is set only after an append has failed.
    pub checks_crcs: bool,
}

/// The valid batches at the start of a fetch response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UsableBatches {
    pub bytes: usize,
    /// The maximum timestamp of the last valid batch, or -1 if there is none.
    pub timestamp: Timestamp,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchFault {
    /// The offsets of the invalid batch, as far as the response reveals them.
    pub offsets: Range<Offset>,
    pub reason: String,
}

impl BatchFault {
    /// Creates a fault for a batch whose last offset is unknown.
    pub fn damaged_at(offset: Offset, reason: impl ToString) -> Self {
        Self { offsets: offset..Offset(offset.0.saturating_add(1)), reason: reason.to_string() }
    }

    fn up_to(self, end: Offset) -> Self {
        Self { offsets: self.offsets.start..self.offsets.end.max(end), ..self }
    }
}

/// Returns the prefix of `records` that may be appended.
///
/// A batch that skips offsets or raises the leader epoch must be confirmed by its successor. Without one, it is left
/// for the next fetch, which begins with it, unless no batch before it is usable.
///
/// # Errors
///
/// Fails only if the first batch is invalid, or needs confirmation and is contradicted by the second. A later invalid
/// batch is left for a later fetch.
pub fn usable_batches(records: &[u8], limits: BatchLimits) -> Result<UsableBatches, BatchFault> {
    let mut confirmed = UsableBatches { bytes: 0, timestamp: Timestamp::NONE };
    let mut seen = confirmed;
    let mut next = limits.fetch_offset;
    let mut epoch = limits.last_epoch;

    for batch in slices(records) {
        if let Ok(BatchSlice { header, .. }) = &batch
            && seen.bytes > 0
            && (header.base_offset < next || header.leader_epoch < epoch)
        {
            let reason = "the offset or the leader epoch of the batch is beyond that of the next one";
            return if confirmed.bytes > 0 {
                Ok(confirmed)
            } else {
                Err(BatchFault::damaged_at(limits.fetch_offset, reason))
            };
        }

        let is_cut_short = matches!(batch, Err(BatchError::Incomplete { .. })) && !limits.is_first_whole;
        let header = match check_batch(batch, next, limits) {
            Ok(header) => header,
            Err(_) if seen.bytes > 0 || is_cut_short => break,
            Err(fault) => return Err(fault),
        };

        confirmed = seen;
        seen = UsableBatches { bytes: seen.bytes + header.size, timestamp: header.max_timestamp };
        if header.base_offset <= next && header.leader_epoch <= epoch {
            confirmed = seen;
        }
        next = header.next_offset();
        epoch = header.leader_epoch;
    }

    Ok(if confirmed.bytes > 0 { confirmed } else { seen })
}

fn check_batch(
    batch: Result<BatchSlice<'_>, BatchError>,
    next: Offset,
    limits: BatchLimits,
) -> Result<BatchHeader, BatchFault> {
    let BatchSlice { header, bytes } = batch.map_err(|error| BatchFault::damaged_at(next, error))?;
    if let Some(reason) = position_error(&header, next, limits) {
        return Err(BatchFault::damaged_at(next, reason));
    }
    if limits.checks_crcs {
        header.check_crc(bytes).map_err(|error| BatchFault::damaged_at(next, error).up_to(header.next_offset()))?;
    }
    Ok(header)
}

/// Returns an error message if the batch's offsets or leader epoch are implausible.
fn position_error(header: &BatchHeader, next: Offset, limits: BatchLimits) -> Option<String> {
    let BatchLimits { high_watermark, leader_epoch, .. } = limits;
    // Kafka reads its high watermark before the records, so batches may exceed it. That is only suspicious after an
    // offset gap.
    let leaps = header.base_offset > next && header.last_offset() >= high_watermark;
    if leaps || header.last_offset() < next {
        return Some(format!("the batch claims offset {} in a log that ends at {high_watermark}", header.base_offset));
    }
    let is_ahead = leader_epoch != LeaderEpoch::NONE && header.leader_epoch > leader_epoch;
    (is_ahead || header.leader_epoch.0 < 0)
        .then(|| format!("the batch claims leader epoch {}, and its leader has {leader_epoch}", header.leader_epoch))
}

/// Like [`is_same_history`], for a batch that was `found` by a consumer's fetch. That shows an emptied marker at the end
/// of a log as a batch of no producer.
pub fn is_same_original(copied: &BatchHeader, found: &BatchHeader) -> bool {
    let place = |it: &BatchHeader| (it.base_offset, it.last_offset_delta, it.leader_epoch);
    let is_emptied_marker = copied.attributes.is_control() && found.record_count == 0 && !found.has_producer();
    is_emptied_marker && place(found) == place(copied) || is_same_history(copied, found)
}

/// Like [`is_same_history`], for a `found` batch that was converted from an old message format. Compaction changes the
/// offset range of such a message, so only batches with equal ranges are compared.
pub fn is_same_conversion(copied: &BatchHeader, found: &BatchHeader) -> bool {
    let extent = |it: &BatchHeader| (it.base_offset, it.last_offset_delta, it.record_count);
    extent(found) != extent(copied) || found.crc == copied.crc || is_same_history(copied, found)
}

#[cfg(test)]
mod tests {
    use odradek_common::{ProducerEpoch, ProducerId};
    use odradek_records::{EndTxnMarker, HEADER_BYTES};

    use super::*;

    const LIMITS: BatchLimits = BatchLimits {
        fetch_offset: Offset(10),
        high_watermark: Offset(20),
        leader_epoch: LeaderEpoch(3),
        last_epoch: LeaderEpoch(2),
        is_first_whole: false,
        checks_crcs: false,
    };

    /// A header for five offsets, with a wrong checksum.
    fn batch(offset: i64, epoch: i32, magic: u8) -> Vec<u8> {
        let mut bytes = [&offset.to_be_bytes()[..], &49_i32.to_be_bytes(), &epoch.to_be_bytes(), &[magic]].concat();
        bytes.resize(HEADER_BYTES, 0);
        bytes[26] = 4;
        bytes
    }

    /// The number of usable batches, or the offsets of the fault.
    fn judge(batches: &[(i64, i32, u8)], limits: BatchLimits) -> Result<usize, Range<i64>> {
        let bytes: Vec<u8> = batches.iter().flat_map(|(offset, epoch, magic)| batch(*offset, *epoch, *magic)).collect();
        let usable = usable_batches(&bytes, limits).map(|usable| usable.bytes / HEADER_BYTES);
        usable.map_err(|fault| fault.offsets.start.0..fault.offsets.end.0)
    }

    #[test]
    fn batches_before_a_fault_are_usable() {
        assert_eq!(judge(&[], LIMITS), Ok(0));
        assert_eq!(judge(&[(8, 2, 2), (15, 3, 2), (20, 3, 2)], LIMITS), Ok(3));
        for second in [(15, 3, 1), (15, 3, 9), (15, 4, 2), (15, 1, 2), (14, 3, 2), (16, 3, 2)] {
            assert_eq!(judge(&[(10, 2, 2), second], LIMITS), Ok(1), "{second:?}");
        }
        for length in 0..HEADER_BYTES {
            assert_eq!(usable_batches(&batch(10, 3, 2)[..length], LIMITS).map(|usable| usable.bytes), Ok(0));
        }
    }

    #[test]
    fn a_leap_needs_a_successor_that_agrees() {
        let limits = BatchLimits { high_watermark: Offset(100), ..LIMITS };
        for (leap, successor) in [((79, 2, 2), (84, 2, 2)), ((15, 3, 2), (20, 3, 2))] {
            assert_eq!(judge(&[(10, 2, 2), leap, successor], limits), Ok(3));
            assert_eq!(judge(&[(10, 2, 2), leap, (20, 2, 2)], limits), Ok(1));
            assert_eq!(judge(&[(10, 2, 2), leap], limits), Ok(1));
            let again = BatchLimits { fetch_offset: Offset(15), ..limits };
            assert_eq!(judge(&[leap, (20, 2, 2)], again), Err(15..16));
            assert_eq!(judge(&[leap], again), Ok(1));
        }
    }

    #[test]
    fn only_compaction_may_have_changed_a_copied_batch() {
        let copied = BatchHeader { record_count: 5, ..BatchHeader::parse(&batch(10, 0, 2)).unwrap() };
        let check = |found, expected| assert_eq!(is_same_history(&copied, &found), expected, "{found:?}");
        check(copied, true);
        let cleaned = BatchHeader { record_count: 2, ..copied };
        assert!(is_same_history(&cleaned, &BatchHeader { crc: 1, ..cleaned }), "each side has compressed it anew");
        check(BatchHeader { crc: 1, record_count: 2, ..copied }, true);
        check(BatchHeader { crc: 1, base_offset: Offset(15), ..copied }, true);
        check(BatchHeader { crc: 1, ..copied }, false);
        check(BatchHeader { crc: 1, record_count: 6, last_offset_delta: 5, ..copied }, false);
    }

    #[test]
    fn an_emptied_marker_is_recognised_without_its_producer() {
        let marker = EndTxnMarker { is_commit: true, coordinator_epoch: 0 };
        let copied = BatchHeader::parse(&marker.batch(ProducerId(7), ProducerEpoch(0), Timestamp(1))).unwrap();
        let found = BatchHeader { crc: 1, record_count: 0, producer_id: ProducerId(-1), ..copied };
        assert!(is_same_original(&copied, &found));
        assert!(!is_same_original(&copied, &BatchHeader { record_count: 1, ..found }));
        assert!(!is_same_original(&copied, &BatchHeader { leader_epoch: LeaderEpoch(9), ..found }));
    }

    #[test]
    fn compaction_may_have_moved_the_bounds_of_a_converted_message() {
        let copied = BatchHeader { record_count: 5, ..BatchHeader::parse(&batch(10, 0, 2)).unwrap() };
        let shrunk = BatchHeader { crc: 1, base_offset: Offset(13), last_offset_delta: 1, record_count: 2, ..copied };
        assert!(is_same_conversion(&copied, &shrunk) && is_same_conversion(&copied, &copied));
        assert!(!is_same_conversion(&copied, &BatchHeader { crc: 1, ..copied }));
    }

    #[test]
    fn a_fault_is_named_with_its_offsets() {
        assert_eq!(judge(&[(10, 3, 2)], BatchLimits { checks_crcs: true, ..LIMITS }), Err(10..15));
        let short = usable_batches(&batch(10, 3, 2)[..40], BatchLimits { is_first_whole: true, ..LIMITS });
        assert_eq!(short.map_err(|fault| fault.offsets.start), Err(Offset(10)));
        for first in [(10, 3, 9), (10, 4, 2), (10, -1, 2), (1 << 40, 3, 2), (i64::MAX, 3, 2), (0, 3, 2)] {
            assert_eq!(judge(&[first], LIMITS), Err(10..11), "{first:?}");
        }
    }
}
