//! The ranges behind a start offset that no member receives again: finished ones, and those that wait for their dead letters.
//!
//! One delayed record pins the start offset, so a start offset alone would repeat all later work after a restore or a failover.

use std::ops::Range;

use odradek_common::Offset;
use odradek_wire::{RawTaggedField, own};

use super::ranges::StateRanges;
use super::types::{DeliveryState, StateRange};

/// Bounds a message at 1.6 MB for each partition. The records of further ranges count as unfinished.
const SETTLED_RANGES_MAX: usize = 100_000;

/// All finished ranges have the same state and count, so that neighbours join.
fn settled_range(offsets: Range<i64>, is_held: bool) -> StateRange {
    let state = if is_held { DeliveryState::Archiving } else { DeliveryState::Archived };
    StateRange { first: Offset(offsets.start), last: Offset(offsets.end - 1), state, delivery_count: i16::MAX }
}

fn offsets(range: &StateRange) -> Range<i64> {
    range.first.0..range.last.0.saturating_add(1)
}

pub(super) fn settled_among(stored: &StateRanges) -> Vec<StateRange> {
    let mut settled = StateRanges::default();
    for range in stored.iter().filter(|range| range.state > DeliveryState::Acquired && !offsets(range).is_empty()) {
        settled.merge(settled_range(offsets(&range), range.state == DeliveryState::Archiving));
    }
    settled.iter().take(SETTLED_RANGES_MAX).collect()
}

/// The start offset and the settled ranges of a state whose log has lost its records from `lost` on. New records take those offsets, and
/// must not pass for finished. `None`: the state says nothing about them.
pub fn rewound(start: Offset, settled: &[StateRange], lost: Offset) -> Option<(Offset, Vec<StateRange>)> {
    if start <= lost && settled.iter().all(|range| range.last < lost) {
        return None;
    }
    let kept = settled.iter().filter(|range| range.first < lost);
    Some((start.min(lost), kept.map(|range| StateRange { last: range.last.min(lost.plus(-1)), ..*range }).collect()))
}

/// The fields [`own::SHARE_FINISHED`] and [`own::SHARE_HELD`].
pub fn settled_fields(settled: &[StateRange]) -> Vec<RawTaggedField> {
    let field = |(tag, state)| own::ranges_field(tag, settled.iter().filter(|range| range.state == state).map(offsets));
    let kinds = [(own::SHARE_FINISHED, DeliveryState::Archived), (own::SHARE_HELD, DeliveryState::Archiving)];
    kinds.into_iter().filter_map(field).collect()
}

pub fn settled_of_fields(fields: &[RawTaggedField]) -> Vec<StateRange> {
    let held = own::ranges(fields, own::SHARE_HELD).into_iter().map(|offsets| settled_range(offsets, true));
    finished_of_fields(fields).into_iter().chain(held).collect()
}

pub fn finished_of_fields(fields: &[RawTaggedField]) -> Vec<StateRange> {
    let finished = own::ranges(fields, own::SHARE_FINISHED).into_iter().take(SETTLED_RANGES_MAX);
    finished.map(|offsets| settled_range(offsets, false)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_forgets_the_offsets_that_its_log_has_lost() {
        let settled = [settled_range(12..20, false), settled_range(25..30, true)];
        let after = |lost| rewound(Offset(10), &settled, Offset(lost));
        assert_eq!(after(30), None);
        assert_eq!(after(15), Some((Offset(10), vec![settled_range(12..15, false)])));
        assert_eq!(after(4), Some((Offset(4), Vec::new())));
    }
}
