//! One share group's state for one partition, kept by the partition's leader (KIP-932).
//!
//! Only unfinished records take memory. Each is in exactly one of these places, and the start offset is the lowest of
//! them:
//!
//! ```text
//! end, unscanned --> waiting --> available <--> locks --> archiving --> finished
//!                                    ^-- backing off --'
//! ```
//!
//! A record that is deleted from the log before it is finished is *lost*. It remains unfinished in the persisted state
//! until it has been entered in the cluster's data loss ledger, so that a new leader detects the loss again. If the
//! ledger is full, the loss is logged instead.
//!
//! A change takes effect immediately and is never rolled back. The caller persists it with
//! [`SharePartition::take_write`], retries that write unless it is refused for good, and responds to an acknowledgement
//! once its [`StateRevision`] is committed. Locks and due times are not persisted.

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

/// Offsets from the persisted state are clamped to this value, so that arithmetic on them cannot overflow.
const OFFSET_MAX: i64 = i64::MAX - u32::MAX as i64;

/// The delivery settings of a share group.
#[derive(Clone, PartialEq, Debug)]
pub struct SharePolicy {
    pub settings: ShareGroupSettings,
    /// True if the group has a dead-letter topic configured and `share.version` enables the feature.
    pub has_dead_letters: bool,
}

impl SharePolicy {
    /// Returns true if the group can delay records, either until a due time or by a retry backoff.
    pub fn holds_records_back(&self) -> bool {
        self.settings.delay_enable || !self.settings.retry_backoff.is_zero()
    }

    /// Returns the retry backoff after a record's delivery number `count` has failed.
    fn backoff(&self, count: i16) -> Duration {
        let ShareGroupSettings { retry_backoff, retry_backoff_max, retry_backoff_multiplier, .. } = self.settings;
        if retry_backoff.is_zero() {
            return Duration::ZERO;
        }
        let millis = retry_backoff.as_millis() as f64 * retry_backoff_multiplier.powi(i32::from(count) - 1);
        Duration::from_millis(millis as u64).min(retry_backoff_max).max(retry_backoff)
    }
}

/// The sequence number of a [`SharePartition`]'s write to the share coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct StateRevision(u64);

/// A record's delivery history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Deliveries {
    pub count: i16,
    /// The number of records in the range in which the record was first delivered, or was loaded from the persisted
    /// state. Late redeliveries use fractions of this size.
    pub first_size: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RecordLock {
    /// When the lock expires, as the low 32 bits of the monotonic clock in milliseconds. These are unambiguous for 24
    /// days, and a lock lasts at most an hour.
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
    /// The write that persists the record's `Archiving` state.
    revision: StateRevision,
}

/// A range of records that are waiting to be written to the dead-letter topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchivingRange {
    pub first: Offset,
    pub last: Offset,
    pub delivery_count: i16,
    /// True if a consumer rejected the records, and false if they reached the delivery limit. This is not persisted, so
    /// a new leader infers it from the delivery count.
    pub is_rejected: bool,
}

/// Counts of a share partition's unfinished records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShareCounts {
    /// The number of offsets from the start offset to the last one that was read.
    pub in_flight: i64,
    pub locked: i64,
    /// The number of records that are waiting for a due time or a retry backoff.
    pub waiting: i64,
    pub archiving: i64,
}

/// Distinguishes records that are deliberately delayed from those on which consumers are lagging.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DelayStanding {
    pub waiting: i64,
    /// The lowest unfinished offset that is not waiting for a due time or a backoff.
    pub first_ready: Offset,
}

#[derive(Clone, Debug)]
pub struct SharePartition {
    pub(super) policy: Arc<SharePolicy>,
    state_epoch: i32,
    leader_epoch: LeaderEpoch,
    pub(super) log_start: i64,
    /// The offset after the last one that has been read or skipped. Nothing from here on has been delivered since the
    /// load.
    pub(super) end: i64,
    /// Undelivered offsets below `end` that have not been scanned for due times yet. Empty unless delays are enabled.
    pub(super) unscanned: RangeMap<()>,
    pub(super) waiting: WaitingRecords,
    pub(super) longest_delays: LongestDelays,
    pub(super) outage: StoreOutage,
    pub(super) available: RangeMap<Deliveries>,
    /// The acquisition locks, by member ID. A member without locks has no entry.
    pub(super) locks: BTreeMap<Arc<str>, RangeMap<RecordLock>>,
    /// A lower bound on the next lock expiry, if there are locks.
    next_expiry: Option<Instant>,
    backing_off: RangeMap<Deliveries>,
    /// `(end time, first offset, last offset)` for each running backoff. Its records may have left `backing_off`.
    backoff_ends: BTreeSet<(Instant, i64, i64)>,
    archiving: RangeMap<PendingLetter>,
    /// Records that were deleted from the log while unfinished, with their delivery counts, until the loss has been
    /// recorded.
    lost: RangeMap<i16>,
    /// The changed states and delivery counts that the next write will persist.
    unwritten: RangeMap<(DeliveryState, i16)>,
    has_changes: bool,
    written: StateRevision,
    committed: StateRevision,
    pub(super) events: ShareEvents,
}

impl SharePartition {
    /// Builds the share partition from its persisted state, which must have a start offset.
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

    /// Applies new group settings. Existing locks keep their expiry times. So do running backoffs, unless backoff is
    /// now disabled.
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

    /// Expires locks, ends backoffs, makes due records available, and treats unfinished records below `log_start` as
    /// lost. A deleted record that is locked keeps its lock, and is lost only if it would be delivered again.
    pub fn advance(&mut self, log_start: Offset, now: Now) {
        if self.next_expiry.is_some_and(|expiry| expiry <= now.instant) {
            self.expire_locks(now.instant);
        }
        self.end_backoffs(now.instant);
        self.lose_deleted(log_start.0.min(OFFSET_MAX), now.wall);
        self.offer_due(now.wall);
    }

    /// Returns when [`SharePartition::advance`] should be called next.
    pub fn next_deadline(&self, now: Now) -> Option<Instant> {
        let backoff = self.backoff_ends.first().map(|(end, ..)| *end);
        [self.next_expiry, backoff, self.next_due(now)].into_iter().flatten().min()
    }

    /// Releases all records of a member whose session has ended. These deliveries still count towards the delivery
    /// limit.
    pub fn release_member(&mut self, member: &str, now: Instant) {
        for span in self.locks.remove(member).unwrap_or_default().iter() {
            self.release(span.with(span.value.deliveries), now);
        }
    }

    pub fn start_offset(&self) -> Offset {
        let waiting = [self.waiting.first(), self.backing_off.first()];
        Offset(waiting.into_iter().flatten().fold(self.first_ready(), i64::min))
    }

    /// Returns the offset after the last one that has been read or skipped.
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

    /// Returns the number of records that are being retried after a failed delivery.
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

    /// Returns true if the share partition can be evicted from memory. It must stay while records are being retried
    /// with a backoff, because a load restarts every backoff, which might then never end for short-lived members.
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

    /// Returns the revision of the write that includes all changes so far.
    pub fn revision(&self) -> StateRevision {
        StateRevision(self.written.0 + u64::from(self.has_changes))
    }

    pub fn is_committed(&self, revision: StateRevision) -> bool {
        revision <= self.committed
    }

    /// Returns the changes to persist since the last write. Returns `None` if there are none, or if the last write is
    /// not committed yet.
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

    /// Notes that the share coordinator has committed the last write.
    pub fn on_committed(&mut self) {
        self.committed = self.written;
    }

    /// Returns the records that may now be written to the dead-letter topic. Their `Archiving` state must be committed
    /// first, or a new leader would deliver them again.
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

    /// Queues a state change for the next write. In a group that delays records, any number of finished records may
    /// follow an unfinished one. They are all stored with the same state and count, so that the coordinator can merge
    /// their ranges.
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

        // Only newly deleted offsets are lost here. A member may still reject a record that was deleted while it was
        // locked, and that record does get a dead letter.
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

    /// Returns the offset range spanning all lost records that have not yet been entered in the data loss ledger.
    pub fn unrecorded_loss(&self) -> Option<Range<Offset>> {
        Some(Offset(self.lost.first()?)..Offset(self.lost.last()? + 1))
    }

    /// Archives the lost records among `offsets`, once their loss has been entered in the data loss ledger or logged.
    pub fn on_loss_recorded(&mut self, offsets: Range<Offset>) {
        while let Some(span) = self.lost.take_first(offsets.start.0, offsets.end.0.saturating_sub(1)) {
            self.store(span.with((DeliveryState::Archived, span.value)));
        }
    }
}

// ---- state transitions of records ----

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

    /// Removes and returns the member's first locked range within `first..=last`.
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

    /// Handles a failed delivery. The records are offered again, unless they have reached the delivery limit.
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

    /// Archives offsets at which the log has nothing to deliver. Locked offsets are left to the members that hold them.
    pub(super) fn discard(&mut self, first: i64, last: i64) {
        while let Some(span) = self.take_open(first, last) {
            self.store(span.with((DeliveryState::Archived, span.value)));
        }
    }

    /// Removes and returns a range within `first..=last` that is available, backing off or unread, with its delivery
    /// count.
    fn take_open(&mut self, first: i64, last: i64) -> Option<Span<i16>> {
        let offered = self.available.take_first(first, last).or_else(|| self.backing_off.take_first(first, last));
        offered.map(|span| span.with(span.value.count)).or_else(|| Some(self.take_unread(first, last)?.with(0)))
    }

    /// Removes and returns the first unread range within `first..=last`: either an unscanned one, or the one that
    /// starts at `end`, which then advances.
    pub(super) fn take_unread(&mut self, first: i64, last: i64) -> Option<Span<()>> {
        self.unscanned.take_first(first, last).or_else(|| {
            let has_end = (first..=last).contains(&self.end);
            has_end.then(|| Span { first: std::mem::replace(&mut self.end, last + 1), last, value: () })
        })
    }

    /// Estimates the heap memory in use, assuming that B-tree nodes are a third full.
    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let member_bytes = 3 * size_of::<(Arc<str>, RangeMap<RecordLock>)>();
        let locks: usize = self.locks.values().map(|locks| member_bytes + locks.heap_bytes()).sum();
        let backoffs = self.backing_off.heap_bytes() + 3 * self.backoff_ends.len() * size_of::<(Instant, i64, i64)>();
        let undelivered = self.unscanned.heap_bytes() + self.waiting.heap_bytes() + self.available.heap_bytes();
        locks + backoffs + undelivered + self.archiving.heap_bytes() + self.unwritten.heap_bytes()
    }
}
