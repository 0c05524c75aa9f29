//! DeleteRecords and the committed log start: the leader commits a new start, applies it once its metadata shows it,
//! and waits until its followers have done the same.

use std::ops::Range;

use odradek_broker_core::log_start::{must_commit, start_in_log};
use odradek_broker_core::purgatory::WaiterId;
use odradek_broker_core::reconcile::StartEvidence;
use odradek_broker_storage::Log;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};
use odradek_metadata::CommittedStart;

use crate::partition::state::role::Role;
use crate::partition::state::waiters::DeleteWaiter;
use crate::partition::storage::truncation::move_start;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};
use crate::requests::{DeletedRecords, PartitionError};

/// A log start offset that DeleteRecords has requested, and that the caller must have committed.
pub struct RequestedStart {
    /// The offsets to delete.
    pub offsets: Range<Offset>,
    /// True if the start is part of the remote head. Otherwise [`Partition::start_to_commit`] returns it.
    pub is_tiered: bool,
}

impl Partition {
    /// Handles DeleteRecords: requests `offset` as the log start offset, or the high watermark if that is -1. `waiter`
    /// is completed when all live replicas have reached it. If they have not yet, the waiter's ID is returned.
    ///
    /// `commit` is called if there are records to delete.
    pub fn delete_records(
        &self,
        offset: Offset,
        waiter: DeleteWaiter,
        commit: impl FnOnce(RequestedStart),
        context: PartitionContext<'_>,
    ) -> Result<Option<WaiterId>, PartitionError> {
        let mut guard = self.inner.lock();
        guard.leader(LeaderEpoch::NONE)?;
        guard.check_writable()?;
        let is_tiered = guard.starts_by_head();
        let start = guard.log.as_ref().map_or(Offset::ZERO, |log| guard.log_start(log));
        let Some(log) = &guard.log else { return Err(ErrorCode::KafkaStorageError.into()) };

        // An empty `cleanup.policy` protects records from retention, but not from DeleteRecords.
        if log.config().cleanup_compact && !log.config().cleanup_delete {
            return Err(PartitionError::new(
                ErrorCode::PolicyViolation,
                "cleanup.policy is compact alone, so records cannot be deleted: add delete to it",
            ));
        }
        let offset = if offset == Offset::NONE { log.high_watermark() } else { offset };
        if !(Offset::ZERO..=log.high_watermark()).contains(&offset) {
            let message = format!("offset {offset} is not between 0 and the high watermark {}", log.high_watermark());
            return Err(PartitionError::new(ErrorCode::OffsetOutOfRange, message));
        }

        if start < offset {
            if !is_tiered && let Role::Leader(leader) = &mut guard.role {
                leader.requested_start = leader.requested_start.max(offset);
            }
            commit(RequestedStart { offsets: start..offset, is_tiered });
        }

        // Wait for the commit and the followers, unless all have already reached the offset.
        let inner = &mut *guard;
        let low_watermark = inner.low_watermark(context).unwrap_or(Offset::NONE);
        if low_watermark >= offset {
            drop(guard);
            waiter.settle(DeletedRecords { error: ErrorCode::None, low_watermark });
            return Ok(None);
        }
        let id = inner.deletions.register(offset, waiter);
        id.map(Some).map_err(|full| PartitionError::new(ErrorCode::RequestTimedOut, full.to_string()))
    }

    pub fn cancel_delete_waiter(&self, id: WaiterId) {
        drop(self.inner.lock().deletions.remove(id));
    }

    /// Returns the log start that this leader has or was asked for, if the metadata lacks it.
    pub fn start_to_commit(&self) -> Option<CommittedStart> {
        let inner = self.inner.lock();
        let (Role::Leader(leader), Some(log)) = (&inner.role, &inner.log) else { return None };
        let log_start = inner.log_start(log);
        let offset = log_start.max(inner.committed_start(log)).max(leader.requested_start);
        let wanted = CommittedStart { leader_epoch: leader.state.leader_epoch(), offset };
        let is_in_head = inner.starts_by_head() && inner.head().is_some_and(|head| head.start >= offset);
        (!is_in_head && must_commit(inner.registration.log_start, wanted, log_start)).then_some(wanted)
    }

    /// Applies the requested start without a commit, as Kafka does, because the controller cannot store it.
    pub fn apply_requested_start(&self, context: PartitionContext<'_>) -> PartitionEffects {
        let mut effects = PartitionEffects::default();
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        if let (Role::Leader(leader), Some(log)) = (&inner.role, &mut inner.log)
            && move_start(log, StartEvidence::Deleted(leader.requested_start)).unwrap_or(false)
        {
            self.cache_checkpoint(log);
            effects.has_new_start = true;
            inner.notify_quietly();
            inner.complete_deletions(context, &mut effects);
        }
        effects
    }
}

impl PartitionState {
    /// Returns the offset at which the committed start makes `log` start, if this replica leads.
    fn committed_start(&self, log: &Log) -> Offset {
        // A mirror's log has its source's epochs and starts where its source does. What it commits deletes nothing.
        let first_own_epoch = self.mirror.as_ref().map_or(LeaderEpoch::NONE, |mirror| mirror.first_own_epoch());
        match self.registration.log_start {
            Some(committed) if committed.offset > log.log_start() && committed.leader_epoch >= first_own_epoch => {
                let epochs = log.epoch_entries().iter().map(|entry| (entry.epoch, entry.start));
                start_in_log(committed, epochs, log.log_end())
            }
            _ => Offset::ZERO,
        }
    }

    /// Deletes a leader's records before the committed start. A new leader's high watermark may be lower than that, so
    /// this is repeated whenever it advances.
    pub fn follow_committed_start(&mut self) {
        let start = self.log.as_ref().map_or(Offset::ZERO, |log| self.committed_start(log));
        // This fails only if the log has already failed, which other operations report.
        if let Some(log) = self.log.as_mut().filter(|log| log.log_start() < start)
            && move_start(log, StartEvidence::Deleted(start)).unwrap_or(false)
        {
            self.notify_quietly();
        }
    }

    /// Returns the lowest log start offset among the live replicas, or `None` if this replica does not lead.
    pub fn low_watermark(&self, context: PartitionContext<'_>) -> Option<Offset> {
        let (Role::Leader(leader), Some(log)) = (&self.role, &self.log) else { return None };
        Some(leader.state.low_watermark(self.log_start(log), context.image))
    }

    /// Completes the DeleteRecords requests whose offset the low watermark has reached.
    pub fn complete_deletions(&mut self, context: PartitionContext<'_>, effects: &mut PartitionEffects) {
        if self.deletions.is_empty() {
            return;
        }
        let Some(low_watermark) = self.low_watermark(context) else { return };
        let result = DeletedRecords { error: ErrorCode::None, low_watermark };
        effects.wake.deletions.extend(self.deletions.reached(low_watermark).into_iter().map(|waiter| (waiter, result)));
    }
}
