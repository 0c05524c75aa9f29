//! One share group's view of one partition, at its leader (KIP-932).
//!
//! Only unfinished records take memory. Each is in exactly one place, and the start offset is the lowest of them:
//!
//! ```text
//! end, unscanned --> waiting --> available <--> locks --> archiving --> finished
//!                                    ^-- backing off --'
//! ```
//!
//! A record that is deleted from the log before it is finished is *lost*. It counts as unfinished in the stored state until the ledger
//! of losses names it, so that a new leader finds it again.
//!
//! A change applies at once and is never rolled back. The shell stores it with [`SharePartition::take_write`], repeats that write until
//! it succeeds, and answers an acknowledgement when its [`StateRevision`] is committed. Locks and due times are not stored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::ShareGroupSettings;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{LeaderEpoch, Offset};

use super::delays::LongestDelays;
use super::outage::StoreOutage;
use super::range_map::{RangeMap, Span};
use super::tally::ShareEvents;
use super::waiting::WaitingRecords;
use crate::share_state::{DeliveryState, ShareStateWrite, StateRange, StoredShareState};

/// Stored offsets are cut to this, so that sums do not overflow.
const OFFSET_MAX: i64 = i64::MAX - u32::MAX as i64;

/// The rules of a group's deliveries.
#[derive(Clone, PartialEq, Debug)]
pub struct SharePolicy {
    pub settings: ShareGroupSettings,
    /// The group names a dead-letter topic, and `share.version` allows it.
    pub has_dead_letters: bool,
}

impl SharePolicy {
    /// Whether records may wait for a due time or a backoff.
    pub fn holds_records_back(&self) -> bool {
        self.settings.delay_enable || !self.settings.retry_backoff.is_zero()
    }

    /// The pause after a record's delivery with this count.
    fn backoff(&self, count: i16) -> Duration {
        let ShareGroupSettings { retry_backoff, retry_backoff_max, retry_backoff_multiplier, .. } = self.settings;
        if retry_backoff.is_zero() {
            return Duration::ZERO;
        }
        let millis = retry_backoff.as_millis() as f64 * retry_backoff_multiplier.powi(i32::from(count) - 1);
        Duration::from_millis(millis as u64).min(retry_backoff_max).max(retry_backoff)
    }
}

/// Numbers the writes of one [`SharePartition`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct StateRevision(u64);

/// The deliveries of a record so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Deliveries {
    pub count: i16,
    /// The size of the range in which it was first delivered. Redeliveries shrink from it.
    pub first_size: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RecordLock {
    /// The low bits of the monotonic clock in ms. They are unambiguous for 24 days, and a lock lasts at most an hour.
    expiry_ms: u32,
    pub deliveries: Deliveries,
}

impl RecordLock {
    fn time_left(self, now: Instant) -> Duration {
        let left = self.expiry_ms.wrapping_sub((now.0 / 1_000_000) as u32).cast_signed();
        Duration::from_millis(u64::try_from(left).unwrap_or(0))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PendingLetter {
    count: i16,
    is_rejected: bool,
    /// The write that stores the state Archiving.
    revision: StateRevision,
}

/// Records that wait for their dead letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchivingRange {
    pub first: Offset,
    pub last: Offset,
    pub delivery_count: i16,
    /// Otherwise they have reached the delivery limit.
    pub is_rejected: bool,
}

/// Numbers of unfinished records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShareCounts {
    /// The offsets from the start offset to the last one that was read.
    pub in_flight: i64,
    pub locked: i64,
    /// For a due time or a backoff.
    pub waiting: i64,
    pub archiving: i64,
}

/// Separates the records that wait on purpose from those that are late.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DelayStanding {
    pub waiting: i64,
    /// The lowest unfinished offset that does not wait.
    pub first_ready: Offset,
}

#[derive(Clone, Debug)]
pub struct SharePartition {
    pub(super) policy: Arc<SharePolicy>,
    state_epoch: i32,
    leader_epoch: LeaderEpoch,
    pub(super) log_start: i64,
    /// No offset from here on was read or delivered.
    pub(super) end: i64,
    /// Undelivered offsets below `end` whose due times are unknown. Empty without delays.
    pub(super) unscanned: RangeMap<()>,
    pub(super) waiting: WaitingRecords,
    pub(super) longest_delays: LongestDelays,
    pub(super) outage: StoreOutage,
    pub(super) available: RangeMap<Deliveries>,
    /// By member. Invariant: no map is empty.
    pub(super) locks: BTreeMap<Arc<str>, RangeMap<RecordLock>>,
    /// No lock expires earlier.
    next_expiry: Option<Instant>,
    backing_off: RangeMap<Deliveries>,
    /// The end of each backoff, with its first and last offset.
    backoff_ends: BTreeSet<(Instant, i64, i64)>,
    archiving: RangeMap<PendingLetter>,
    /// With their delivery counts.
    lost: RangeMap<i16>,
    /// States and delivery counts for the next write.
    unwritten: RangeMap<(DeliveryState, i16)>,
    has_changes: bool,
    written: StateRevision,
    committed: StateRevision,
    pub(super) events: ShareEvents,
}

impl SharePartition {
    /// `stored` must have a start offset.
    pub fn load(stored: &StoredShareState, leader_epoch: LeaderEpoch, policy: Arc<SharePolicy>, now: Instant) -> Self {
        let mut partition = Self {
            policy,
            state_epoch: stored.state_epoch,
            leader_epoch,
            log_start: 0,
            end: stored.start_offset.0.clamp(0, OFFSET_MAX),
            unscanned: RangeMap::default(),
            waiting: WaitingRecords::default(),
            longest_delays: LongestDelays::new(),
            outage: StoreOutage::default(),
            available: RangeMap::default(),
            locks: BTreeMap::new(),
            next_expiry: None,
            backing_off: RangeMap::default(),
            backoff_ends: BTreeSet::new(),
            archiving: RangeMap::default(),
            lost: RangeMap::default(),
            unwritten: RangeMap::default(),
            has_changes: false,
            written: StateRevision::default(),
            committed: StateRevision::default(),
            events: ShareEvents::default(),
        };
        stored.ranges.iter().for_each(|range| partition.restore(range, now));
        partition.has_changes = partition.start_offset() > stored.start_offset;
        partition
    }

    fn restore(&mut self, range: &StateRange, now: Instant) {
        let span = Span { first: range.first.0.max(self.end), last: range.last.0.min(OFFSET_MAX), value: () };
        if span.first > span.last {
            return;
        }
        if self.end < span.first {
            self.add_undelivered(Span { first: self.end, last: span.first - 1, value: () });
        }
        self.end = span.last + 1;
        let count = range.delivery_count;
        match range.state {
            DeliveryState::Available | DeliveryState::Acquired if count <= 0 => self.add_undelivered(span),
            DeliveryState::Available | DeliveryState::Acquired => {
                let first_size = u16::try_from(span.offsets()).unwrap_or(u16::MAX);
                self.offer_again(span.with(Deliveries { count, first_size }), now);
            }
            DeliveryState::Archiving => {
                let is_rejected = count < self.policy.settings.delivery_count_max;
                self.archiving.insert(span.with(PendingLetter { count, is_rejected, revision: self.committed }));
            }
            DeliveryState::Acknowledged | DeliveryState::Archived => {}
        }
    }

    pub fn policy(&self) -> &Arc<SharePolicy> {
        &self.policy
    }

    /// Locks keep their ends. So do backoffs, unless they are turned off.
    pub fn set_policy(&mut self, policy: Arc<SharePolicy>) {
        let former = std::mem::replace(&mut self.policy, policy);
        if former.settings.delay_enable != self.policy.settings.delay_enable {
            self.on_delays_switched();
        }
        if self.policy.settings.retry_backoff.is_zero() {
            self.end_backoffs(Instant(u64::MAX));
        }
        if !self.policy.holds_records_back() {
            self.outage = StoreOutage::default();
        }
    }

    /// Applies the passing of time, and the deletion of the records below `log_start`. A deleted record keeps its lock, and is lost
    /// if it is released.
    pub fn advance(&mut self, log_start: Offset, now: Now) {
        if self.next_expiry.is_some_and(|expiry| expiry <= now.instant) {
            self.expire_locks(now.instant);
        }
        self.end_backoffs(now.instant);
        self.lose_deleted(log_start.0.min(OFFSET_MAX), now.wall);
        self.offer_due(now.wall);
    }

    /// When [`SharePartition::advance`] has something to do.
    pub fn next_deadline(&self, now: Now) -> Option<Instant> {
        let backoff = self.backoff_ends.first().map(|(end, ..)| *end);
        [self.next_expiry, backoff, self.next_due(now)].into_iter().flatten().min()
    }

    /// Releases the records of a member whose session has ended. Their deliveries count.
    pub fn release_member(&mut self, member: &str, now: Instant) {
        for span in self.locks.remove(member).unwrap_or_default().iter() {
            self.release(span.with(span.value.deliveries), now);
        }
    }

    pub fn start_offset(&self) -> Offset {
        let waiting = [self.waiting.first(), self.backing_off.first()];
        Offset(waiting.into_iter().flatten().fold(self.first_ready(), i64::min))
    }

    /// The offset behind the last one that was read.
    pub fn end_offset(&self) -> Offset {
        Offset(self.end)
    }

    fn first_ready(&self) -> i64 {
        let locked = self.locks.values().map(RangeMap::first).filter(|_| !active(Bug::ShareStartPassesUnfinished));
        let others = [self.unscanned.first(), self.available.first(), self.archiving.first()];
        locked.chain(others).flatten().fold(self.end, i64::min)
    }

    pub fn counts(&self) -> ShareCounts {
        ShareCounts {
            in_flight: self.end - self.start_offset().0,
            locked: self.locks.values().map(RangeMap::offsets).sum(),
            waiting: self.waiting.count() + self.backing_off.offsets(),
            archiving: self.archiving.offsets(),
        }
    }

    /// The unfinished records that have had a failed delivery.
    pub fn retrying(&self) -> i64 {
        let available = self.available.iter().filter(|span| span.value.count > 0).map(|span| span.offsets());
        let locked = self.locks.values().flat_map(RangeMap::iter).filter(|span| span.value.deliveries.count > 1);
        available.chain(locked.map(|span| span.offsets())).sum::<i64>() + self.backing_off.offsets()
    }

    pub fn delay_standing(&self) -> DelayStanding {
        DelayStanding { waiting: self.counts().waiting, first_ready: Offset(self.first_ready()) }
    }

    pub fn take_events(&mut self) -> ShareEvents {
        std::mem::take(&mut self.events)
    }

    /// Whether it may leave the memory. A load starts each backoff again, so members that come and go would never see its end.
    pub fn is_idle(&self) -> bool {
        let is_retrying = self.policy.holds_records_back() && self.available.iter().any(|span| span.value.count > 0);
        let ShareCounts { locked, waiting, archiving, .. } = self.counts();
        locked + waiting + archiving == 0 && self.lost.is_empty() && !is_retrying && self.is_committed(self.revision())
    }
}

// ---- stored state ----

impl SharePartition {
    pub fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// The write that includes all changes so far.
    pub fn revision(&self) -> StateRevision {
        StateRevision(self.written.0 + u64::from(self.has_changes))
    }

    pub fn is_committed(&self, revision: StateRevision) -> bool {
        revision <= self.committed
    }

    /// The changes since the last write. `None` without any, and until the last write is committed.
    pub fn take_write(&mut self) -> Option<ShareStateWrite> {
        if !self.has_changes || self.committed < self.written {
            return None;
        }
        self.written = self.revision();
        self.has_changes = false;
        let start_offset = Offset(self.lost.first().unwrap_or(i64::MAX)).min(self.start_offset());
        let unwritten = std::mem::take(&mut self.unwritten);
        let ranges = unwritten.within(start_offset.0, i64::MAX).map(|Span { first, last, value }| StateRange {
            first: Offset(first),
            last: Offset(last),
            state: value.0,
            delivery_count: value.1,
        });
        let ShareCounts { locked, waiting, archiving, .. } = self.counts();
        let undelivered = self.available.offsets() + self.unscanned.offsets() + self.lost.offsets();
        let complete = self.end - start_offset.0 - locked - waiting - archiving - undelivered;
        Some(ShareStateWrite {
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset,
            delivery_complete_count: i32::try_from(complete.max(0)).unwrap_or(i32::MAX),
            ranges: ranges.collect(),
        })
    }

    /// The last write is committed.
    pub fn on_committed(&mut self) {
        self.committed = self.written;
    }

    /// The records whose dead letters may be written. Before their state is committed, a new leader would deliver them again.
    pub fn dead_letters(&self) -> impl Iterator<Item = ArchivingRange> {
        self.archiving.iter().filter(|span| self.is_committed(span.value.revision)).map(|span| ArchivingRange {
            first: Offset(span.first),
            last: Offset(span.last),
            delivery_count: span.value.count,
            is_rejected: span.value.is_rejected,
        })
    }

    pub fn on_dead_letters_written(&mut self, range: &ArchivingRange) {
        while let Some(span) = self.archiving.take_first(range.first.0, range.last.0) {
            self.store(span.with((DeliveryState::Archived, span.value.count)));
        }
    }

    /// Any number of finished records may follow one that waits. They are stored alike, so that the coordinator joins their ranges.
    pub(super) fn store(&mut self, mut span: Span<(DeliveryState, i16)>) {
        let is_finished = matches!(span.value.0, DeliveryState::Acknowledged | DeliveryState::Archived);
        if is_finished && self.policy.holds_records_back() {
            span.value = (DeliveryState::Archived, i16::MAX);
        }
        self.unwritten.insert(span);
        self.has_changes = true;
    }
}

// ---- losses ----

impl SharePartition {
    fn lose_deleted(&mut self, log_start: i64, now: Timestamp) {
        let former_start = self.log_start;
        self.log_start = former_start.max(log_start);
        let last = self.log_start - 1;
        let known = self.lost.offsets();
        while let Some(deleted) = self.waiting.take_below(self.log_start) {
            for (offset, due) in deleted {
                self.events.deleted_before_due += u64::from(due > now);
                self.lost.insert(Span { first: offset, last: offset, value: 0 });
            }
        }
        // A member may still reject a record that was deleted under its lock. That one gets its letter.
        while let Some(span) = self.archiving.take_first(former_start, last) {
            self.lost.insert(span.with(span.value.count));
        }
        while let Some(span) = self.take_open(0, last) {
            self.lost.insert(span);
        }
        self.events.lost += (self.lost.offsets() - known) as u64;
        if active(Bug::DeletedJobsForgotten) {
            self.on_loss_recorded(Offset::ZERO..Offset(self.log_start));
        }
    }

    /// The offsets from the first lost record to the last one, of those that the ledger does not name yet.
    pub fn unrecorded_loss(&self) -> Option<Range<Offset>> {
        Some(Offset(self.lost.first()?)..Offset(self.lost.last()? + 1))
    }

    /// The ledger names these offsets.
    pub fn on_loss_recorded(&mut self, offsets: Range<Offset>) {
        while let Some(span) = self.lost.take_first(offsets.start.0, offsets.end.0.saturating_sub(1)) {
            self.store(span.with((DeliveryState::Archived, span.value)));
        }
    }
}

// ---- moves of records ----

impl SharePartition {
    pub(super) fn add_undelivered(&mut self, span: Span<()>) {
        if self.policy.settings.delay_enable {
            self.unscanned.insert(span);
        } else {
            self.available.insert(span.with(Deliveries::default()));
        }
    }

    pub(super) fn lock(&mut self, member: &Arc<str>, span: Span<Deliveries>, now: Instant) {
        let expiry = now + self.policy.settings.lock_duration;
        let lock = RecordLock { expiry_ms: expiry.0.div_ceil(1_000_000) as u32, deliveries: span.value };
        self.locks.entry(member.clone()).or_default().insert(span.with(lock));
        self.next_expiry = Some(self.next_expiry.map_or(expiry, |next| next.min(expiry)));
    }

    /// Removes and returns a member's first lock between two offsets.
    pub(super) fn unlock(&mut self, member: &str, first: i64, last: i64) -> Option<Span<Deliveries>> {
        let locks = self.locks.get_mut(member)?;
        let span = locks.take_first(first, last)?;
        if locks.is_empty() {
            self.locks.remove(member);
        }
        Some(span.with(span.value.deliveries))
    }

    fn expire_locks(&mut self, now: Instant) {
        let mut expired = Vec::new();
        for (member, locks) in &self.locks {
            let spans = locks.iter().filter(|span| span.value.time_left(now).is_zero());
            expired.extend(spans.map(|span| span.with(member.clone())));
        }
        for Span { first, last, value: member } in expired {
            if let Some(span) = self.unlock(&member, first, last) {
                self.events.locks_expired += span.offsets() as u64;
                self.release(span, now);
            }
        }
        let left = self.locks.values().flat_map(RangeMap::iter).map(|span| span.value.time_left(now));
        self.next_expiry = left.min().map(|left| now + left);
    }

    /// Ends a delivery that has not succeeded.
    pub(super) fn release(&mut self, span: Span<Deliveries>, now: Instant) {
        if span.value.count >= self.policy.settings.delivery_count_max {
            self.events.limit_reached += span.offsets() as u64;
            self.give_up(span, false);
        } else {
            self.store(span.with((DeliveryState::Available, span.value.count)));
            self.events.retried += span.offsets() as u64;
            self.offer_again(span, now);
        }
    }

    fn offer_again(&mut self, span: Span<Deliveries>, now: Instant) {
        let pause = self.policy.backoff(span.value.count);
        if pause.is_zero() {
            self.available.insert(span);
        } else {
            self.backing_off.insert(span);
            self.backoff_ends.insert((now + pause, span.first, span.last));
        }
    }

    fn end_backoffs(&mut self, now: Instant) {
        while let Some((_, first, last)) = self.backoff_ends.first().copied().filter(|(end, ..)| *end <= now) {
            self.backoff_ends.pop_first();
            while let Some(span) = self.backing_off.take_first(first, last) {
                self.available.insert(span);
            }
        }
    }

    pub(super) fn give_up(&mut self, span: Span<Deliveries>, is_rejected: bool) {
        let count = span.value.count;
        if self.policy.has_dead_letters {
            self.store(span.with((DeliveryState::Archiving, count)));
            self.archiving.insert(span.with(PendingLetter { count, is_rejected, revision: self.revision() }));
        } else {
            self.store(span.with((DeliveryState::Archived, count)));
            let dropped = span.offsets() as u64;
            self.events.dropped += dropped;
            if !is_rejected {
                let exhausted_among = Some(Offset(span.first)..=Offset(span.last));
                self.events += &ShareEvents { exhausted: dropped, exhausted_among, ..ShareEvents::default() };
            }
        }
    }

    /// Archives offsets at which the log has nothing to deliver. Locked ones are left to their members.
    pub(super) fn discard(&mut self, first: i64, last: i64) {
        while let Some(span) = self.take_open(first, last) {
            self.store(span.with((DeliveryState::Archived, span.value)));
        }
    }

    /// Removes and returns a span between two offsets that is available, backing off or unread, with its delivery count.
    fn take_open(&mut self, first: i64, last: i64) -> Option<Span<i16>> {
        let offered = self.available.take_first(first, last).or_else(|| self.backing_off.take_first(first, last));
        offered.map(|span| span.with(span.value.count)).or_else(|| Some(self.take_unread(first, last)?.with(0)))
    }

    /// Removes and returns the first span between two offsets that is unscanned, or begins at the end.
    pub(super) fn take_unread(&mut self, first: i64, last: i64) -> Option<Span<()>> {
        self.unscanned.take_first(first, last).or_else(|| {
            let has_end = (first..=last).contains(&self.end);
            has_end.then(|| Span { first: std::mem::replace(&mut self.end, last + 1), last, value: () })
        })
    }

    /// Assumes that the nodes of the B-trees are a third full.
    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let member_bytes = 3 * size_of::<(Arc<str>, RangeMap<RecordLock>)>();
        let locks: usize = self.locks.values().map(|locks| member_bytes + locks.heap_bytes()).sum();
        let backoffs = self.backing_off.heap_bytes() + 3 * self.backoff_ends.len() * size_of::<(Instant, i64, i64)>();
        let undelivered = self.unscanned.heap_bytes() + self.waiting.heap_bytes() + self.available.heap_bytes();
        locks + backoffs + undelivered + self.archiving.heap_bytes() + self.unwritten.heap_bytes()
    }
}
