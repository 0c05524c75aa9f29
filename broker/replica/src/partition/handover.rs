//! The pause of a leader before a planned change of leaders.
//!
//! Produce requests wait outside the partition while it is paused (`serving::handovers`). One that has passed that check just before
//! the pause is appended, and is acknowledged only when it is committed. Coordinators continue to append, because they acknowledge
//! only committed records anyway.

use super::*;

/// Dropped when the metadata brings an epoch after `leader_epoch`. It has no effect from `until` on.
#[derive(Debug)]
pub(super) struct AppendPause {
    pub leader_epoch: LeaderEpoch,
    until: Instant,
    /// The end of the last batch that a producer has appended.
    pub produced_end: Offset,
}

impl Partition {
    /// Pauses the leadership that ends with `leader_epoch`, even if the metadata has not begun it here yet. Returns whether
    /// `successor` can take over without a loss; until then the caller repeats the call.
    pub fn hand_over(&self, leader_epoch: LeaderEpoch, successor: BrokerId, until: Instant) -> bool {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        if inner.registration.leader_epoch > leader_epoch {
            return true;
        }
        let log_end = inner.log.as_ref().map_or(Offset::ZERO, Log::log_end);
        inner.pause.take_if(|pause| pause.until < until);
        let pause =
            inner.pause.get_or_insert_with(|| Box::new(AppendPause { leader_epoch, until, produced_end: log_end }));
        let Role::Leader(leader) = &inner.role else { return true };
        // A mirror may have truncated the log since.
        inner.end != LogEnd::Written && leader.is_replicated(pause.produced_end.min(log_end), successor)
    }

    /// Whether this replica is the only one in sync, and may have acknowledged records that the eligible leader replicas lack.
    pub fn is_sole_copy(&self) -> bool {
        let inner = self.inner.lock();
        inner.registration.isr.len() == 1 && inner.may_be_sole_holder && !inner.is_all_committed()
    }

    /// The time at which the present pause ends by itself.
    pub fn pause_end(&self, now: Instant) -> Option<Instant> {
        self.inner.lock().active_pause(now).map(|pause| pause.until)
    }
}

impl PartitionState {
    /// Call this before the registration is replaced. A follower of a leader that cannot commit receives its records with `acks=1`.
    pub(super) fn review_sole_holder(&mut self, local: BrokerId) {
        let PartitionRegistration { leader, isr, elr, .. } = &*self.registration;
        let follows_below_minimum = *leader != local && isr.contains(&local) && !elr.is_empty();
        self.may_be_sole_holder = (self.may_be_sole_holder || follows_below_minimum) && !self.is_all_committed();
    }

    fn is_all_committed(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.high_watermark() >= log.log_end())
    }

    pub(super) fn active_pause(&mut self, now: Instant) -> Option<&mut AppendPause> {
        let pause = self.pause.as_deref_mut()?;
        (now < pause.until && matches!(self.role, Role::Leader(_))).then_some(pause)
    }
}
