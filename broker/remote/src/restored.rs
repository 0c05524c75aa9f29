//! What the partitions of a restored cluster got in their last restore, by its ledger of losses.

use std::ops::Range;

use odradek_common::Offset;

/// A partition got all records before `end`, except those that are `lost`.
#[derive(Clone, Debug, Default)]
pub struct RestoredOffsets {
    pub end: Offset,
    pub lost: Vec<Range<Offset>>,
}

impl RestoredOffsets {
    pub fn has_all(&self, offsets: &Range<Offset>) -> bool {
        offsets.end <= self.end && !self.lost.iter().any(|lost| lost.start < offsets.end && offsets.start < lost.end)
    }
}
