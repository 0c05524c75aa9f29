//! Sets records aside that the object store does not return, in a group that holds records back.
//!
//! Such a group keeps single old records unfinished on purpose. Fetches and the scan begin at the lowest offset, so one of them would
//! block all new records. The shell probes the offsets that are set aside, one range after the other, until they can be read.

use std::ops::Range;
use std::time::Duration;

use odradek_common::Offset;
use odradek_common::time::Instant;

use super::partition::SharePartition;
use super::range_map::Span;

/// A slow download sets nothing aside.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct StoreOutage {
    /// The first offset on the local disk, and the time since which reads below it have failed.
    failing: Option<(i64, Instant)>,
    /// No fetch and no scan begins within these offsets.
    pub aside: Range<i64>,
}

impl StoreOutage {
    pub fn on_read(&mut self, from: Offset) {
        self.failing.take_if(|(local_start, _)| from.0 < *local_start);
    }

    /// The offset from which to look for work, if the lowest one with work is `first`.
    pub fn pass(&self, first: i64) -> i64 {
        if self.aside.contains(&first) { self.aside.end } else { first }
    }
}

impl SharePartition {
    /// A read at `offset` has failed, or has timed out.
    pub fn on_unreadable(&mut self, offset: Offset, local_start: Offset, now: Instant) {
        if !self.policy.holds_records_back() || !(self.log_start..local_start.0).contains(&offset.0) {
            return;
        }
        let (_, since) = *self.outage.failing.get_or_insert((local_start.0, now));
        if now < since + GRACE {
            return;
        }
        let former = &self.outage.aside;
        let first = if former.is_empty() { offset.0 } else { former.start.min(offset.0) };
        self.outage = StoreOutage { failing: None, aside: first..local_start.0 };
        if self.end < local_start.0 {
            let first = std::mem::replace(&mut self.end, local_start.0);
            self.add_undelivered(Span { first, last: local_start.0 - 1, value: () });
        }
    }

    /// The first offset of the next range to probe behind `after`, or else of the first one. `None`: nothing is set aside.
    pub fn next_probe(&self, after: Offset) -> Option<Offset> {
        let Range { start, end } = self.outage.aside;
        let behind = |after: i64| {
            let available = self.available.within(start, end - 1).map(|span| span.first).find(|first| *first > after);
            let unscanned = self.unscanned.within(start, end - 1).map(|span| span.first).find(|first| *first > after);
            available.into_iter().chain(unscanned).min()
        };
        behind(after.0).or_else(|| behind(-1)).map(Offset)
    }

    /// A probe has succeeded. The offsets below it stay aside, because a single object may be lost.
    pub fn on_readable(&mut self, offset: Offset) {
        self.outage.aside.end = self.outage.aside.end.min(offset.0);
        if self.next_probe(Offset::NONE).is_none() {
            self.outage.aside = 0..0;
        }
    }
}
