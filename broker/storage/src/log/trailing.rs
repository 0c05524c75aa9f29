//! Finds the last record in segments that retention is about to remove.
//!
//! A consumer commits the offset after the last record that it has received. Markers and aborted records may follow, so the distance
//! from its commit to the log's start does not show whether it has missed anything. Once the segments are gone, nothing does.

use std::ops::Range;

use odradek_common::Offset;
use odradek_records::BatchHeader;

use crate::error::LogError;
use crate::log::LogView;
use crate::segment::Segment;
use crate::txn_index::AbortedTxn;

/// Each step of the search covers this many times the offsets of the one before.
const WINDOW_FACTOR: i64 = 16;

impl AbortedTxn {
    pub fn contains(&self, batch: &BatchHeader) -> bool {
        self.producer_id == batch.producer_id && (self.first_offset..self.last_offset).contains(&batch.base_offset)
    }
}

impl LogView {
    /// The offsets at the end of the first `count` segments that have only markers and aborted records. The search runs backwards,
    /// and usually reads the headers after one index entry.
    pub fn trailing_without_records(&self, count: usize) -> Result<Range<Offset>, LogError> {
        let end = self.offsets_of_first(count).end;
        let mut start = end;
        for (index, segment) in self.segments.iter().enumerate().take(count).rev() {
            let mut window: i64 = 1;
            while start.0 > segment.base {
                let from = Offset(start.0.saturating_sub(window).max(segment.base));
                if let Some(records_end) = self.end_of_records(index, segment, from..start)? {
                    return Ok(records_end..end);
                }
                start = from;
                window = window.saturating_mul(WINDOW_FACTOR);
            }
        }
        Ok(start..end)
    }

    /// The end of the last batch among `offsets` with records that are not aborted.
    fn end_of_records(
        &self,
        index: usize,
        segment: &Segment,
        offsets: Range<Offset>,
    ) -> Result<Option<Offset>, LogError> {
        let mut aborted = None;
        let mut end = None;
        segment.visit_from(&self.dir, offsets.start.0, |_, header| {
            if header.base_offset >= offsets.end {
                return Ok(Some(()));
            }
            if header.attributes.is_control() || header.record_count == 0 {
                return Ok(None);
            }
            let is_transactional = header.attributes.is_transactional();
            if is_transactional && aborted.is_none() {
                aborted = Some(self.aborted_between(index, offsets.clone())?);
            }
            if !is_transactional || !aborted.iter().flatten().any(|txn| txn.contains(header)) {
                end = Some(header.next_offset());
            }
            Ok(None)
        })?;
        Ok(end)
    }
}
