//! What compaction has removed from a log without a trace.
//!
//! A value that a later one replaces is no loss to a follower, which receives the later one. A dropped tombstone or transaction marker
//! is, and so is the first batch of a leader epoch. The log knows an upper bound of such offsets.
//!
//! The bound is not stored, so no crash and no earlier release can leave it too low. A log that is opened takes its end. That costs
//! little, because a follower gives its log up only if it also finds offsets missing before the bound.

use odradek_common::Offset;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_records::BatchHeader;

use crate::log::Log;

impl Log {
    /// From this offset on, the log has every tombstone, marker and start of an epoch that was ever written and still matters.
    pub fn forgotten_to(&self) -> Offset {
        self.forgotten_to.min(self.log_end)
    }

    /// Whether a cleaner may have removed records, here or in a log that this one was copied from.
    pub fn was_compacted(&self) -> bool {
        self.config.cleanup_compact || self.cleaned_to.is_some()
    }

    /// Call before these batches are appended. Whatever they skip may have been a deletion, or the start of an epoch.
    pub(super) fn note_received(&mut self, headers: &[BatchHeader]) {
        let mut end = self.log_end;
        for header in headers {
            let is_thinned = header.record_count <= header.last_offset_delta;
            if is_thinned || header.base_offset > end {
                if !active(Bug::CompactionHidesEpochs) {
                    self.forgotten_to = self.forgotten_to.max(header.next_offset());
                }
                // An empty batch may also stand for records that damage has destroyed, and a mirror's source may have lost some.
                let is_gap = header.base_offset > end && self.first_own_epoch().is_none();
                if self.config.cleanup_compact || is_gap || (is_thinned && header.record_count > 0) {
                    self.cleaned_to.get_or_insert(self.log_start);
                }
            }
            end = header.next_offset();
        }
    }
}
