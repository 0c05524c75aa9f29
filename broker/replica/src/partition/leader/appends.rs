//! Appends by the leader, and produce requests that wait until their batches are acknowledged.
//!
//! Small batches and coordinators' batches are written in place, under the partition's lock. A large produced batch
//! takes long to validate and write, so it is appended on the blocking pool and written outside the lock, while reads
//! continue.

use odradek_broker_core::coordinator::AppendKind;
use odradek_broker_storage::{AppendError, AppendInfo, AppendOrigin, AppendStart, CheckedBatch, LogView, Room};
use odradek_common::time::Now;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};

use crate::partition::state::disk_space::check_room;
use crate::partition::state::log_end::LogEnd;
use crate::partition::state::passes::StateGuard;
use crate::partition::state::role::Role;
use crate::partition::state::subscribers::PartitionEvent;
use crate::partition::state::waiters::{LazyJoin, ProduceWaiter, ProduceWaiterId};
use crate::partition::storage::flush::flush_within;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};
use crate::requests::{AppendResult, PartitionError};
use crate::traffic::TopicCount;

/// `acks=all`.
const ALL: i16 = -1;

/// A request to append one batch as the leader.
pub(crate) struct Append<'a> {
    pub records: &'a [u8],
    pub origin: AppendOrigin,
    /// The leader epoch that the batch is meant for, or `NONE` to accept any epoch.
    pub leader_epoch: LeaderEpoch,
    pub acks: i16,
}

/// The part of a produce request that an append belongs to.
pub(crate) struct ProducePart<'a> {
    pub part: usize,
    pub join: &'a mut LazyJoin,
    /// Output: set if the batch looks like a retry but has yet to be compared with the original. The append's result is
    /// valid only after that check.
    pub unconfirmed: &'a mut Option<Box<UnconfirmedRetry>>,
}

/// A batch that has the sequence numbers of a stored batch whose checksum differs or is unknown, so it may or may not
/// be a retry.
pub(crate) struct UnconfirmedRetry {
    pub view: LogView,
    pub original: AppendInfo,
}

/// The immediate outcome of an append.
#[derive(Debug)]
pub(crate) enum AppendOutcome {
    /// The result is final, unless `ProducePart::unconfirmed` is set. With some errors, such as
    /// NOT_ENOUGH_REPLICAS_AFTER_APPEND, the batch is in the log.
    Done(AppendResult),
    /// The batch awaits replication or a flush. The result is delivered to the produce request's `ProducePart::join`.
    Waiting(ProduceWaiterId),
}

enum AppendFailure {
    /// The append was refused, and the log end offset is unchanged.
    Refused(AppendResult),
    Log(AppendError),
}

impl Partition {
    /// Returns true if a large write or a truncation is in progress, for which an append may have to wait.
    pub fn is_writing(&self) -> bool {
        self.inner.lock().end != LogEnd::Free
    }

    /// Appends one batch as the leader. A batch of more than `in_place_max` bytes is written outside the lock, so the
    /// calling thread must be allowed to block.
    ///
    /// The result may have to wait for the high watermark (`acks=all`) or for a flush (`acks=1` with `flush.messages=1`).
    /// The waiter is registered before the lock is released, so it cannot miss its event.
    pub fn append(
        &self,
        append: &Append<'_>,
        part: ProducePart<'_>,
        in_place_max: usize,
        context: PartitionContext<'_>,
    ) -> (AppendOutcome, PartitionEffects) {
        let is_large = append.records.len() > in_place_max;
        let (mut inner, appended) =
            if is_large { self.write_large(append, context.now) } else { self.write_in_place(append, context.now) };
        self.count_append(append, &appended);
        match appended {
            Ok(info) => inner.acknowledge(&info, append.acks, part, context),
            Err(failure) => {
                let (refused, effects) = inner.refuse_append(failure);
                (AppendOutcome::Done(refused), effects)
            }
        }
    }

    /// Appends a coordinator's batch with `acks=all`, as the leader of `epoch`, and returns its first offset. Use
    /// [`Partition::watch_commits`] to wait until it is committed.
    pub fn append_as_coordinator(
        &self,
        epoch: LeaderEpoch,
        records: &[u8],
        kind: AppendKind,
        context: PartitionContext<'_>,
    ) -> (Result<Offset, PartitionError>, PartitionEffects) {
        let origin = match kind {
            AppendKind::Records => AppendOrigin::Coordinator,
            AppendKind::Verified(guard) => AppendOrigin::VerifiedCoordinator(guard),
            AppendKind::Marker { bumped, decision } => AppendOrigin::Marker { bumped, decision },
        };
        let append = Append { records, origin, leader_epoch: epoch, acks: ALL };

        let (mut inner, appended) = self.write_in_place(&append, context.now);
        self.count_append(&append, &appended);
        match appended {
            Ok(info) => (Ok(info.first_offset), inner.on_appended(&info, context)),
            Err(failure) => {
                let (AppendResult { error, message, current_leader, .. }, effects) = inner.refuse_append(failure);
                let message = message.unwrap_or_else(|| error.name().to_owned());
                (Err(PartitionError { code: error, message, current_leader }), effects)
            }
        }
    }

    fn count_append(&self, append: &Append<'_>, appended: &Result<AppendInfo, AppendFailure>) {
        let traffic = &self.traffic;
        traffic.add(TopicCount::Produces, 1);
        match appended {
            Ok(info) if info.duplicate => {}
            Ok(info) => {
                traffic.add(TopicCount::BytesIn, info.bytes as u64);
                traffic.add(TopicCount::MessagesIn, u64::try_from(info.record_count).unwrap_or(0));
            }
            Err(AppendFailure::Refused(refused)) => traffic.count_failed_produce(refused.error),
            Err(AppendFailure::Log(error)) => {
                traffic.count_failed_produce(error.code());
                traffic.count_invalid_batch(error, append.records);
            }
        }
    }

    fn write_in_place(&self, append: &Append<'_>, now: Now) -> (StateGuard<'_>, Result<AppendInfo, AppendFailure>) {
        let mut guard = self.lock_end_as_leader();
        let appended = guard.check_append(append).and_then(|epoch| {
            let log = guard.log.as_mut().ok_or_else(|| AppendFailure::Refused(ErrorCode::KafkaStorageError.into()))?;
            log.append_as_leader(append.records, epoch, append.origin, now.wall).map_err(AppendFailure::Log)
        });
        (guard, appended)
    }

    /// Like [`Partition::write_in_place`], but releases the lock during the write so that reads continue. Call it on a
    /// thread that may block.
    fn write_large(&self, append: &Append<'_>, now: Now) -> (StateGuard<'_>, Result<AppendInfo, AppendFailure>) {
        let batch = CheckedBatch::with_records(append.records, append.origin, &self.log_config(), now.wall);

        let mut guard = self.lock_end_as_leader();
        let begun = guard.check_append(append).and_then(|epoch| {
            let batch = batch.as_ref().map_err(|error| AppendFailure::Log(error.clone()))?;
            let log = guard.log.as_mut().ok_or_else(|| AppendFailure::Refused(ErrorCode::KafkaStorageError.into()))?;
            let begun = log.begin_append(batch, epoch, append.origin, now.wall).map_err(AppendFailure::Log)?;
            Ok((begun, batch, epoch))
        });
        let (pending, batch, epoch) = match begun {
            Ok((AppendStart::Pending(pending), batch, epoch)) => (pending, batch, epoch),
            Ok((AppendStart::Duplicate(info), ..)) => return (guard, Ok(info)),
            Err(failure) => return (guard, Err(failure)),
        };

        // Reserve the end of the log, and write without the lock.
        guard.end = LogEnd::Writing;
        drop(guard);
        let written = pending.write(batch);
        let mut guard = self.inner.lock();
        self.free_end(&mut guard);

        let inner = &mut *guard;
        let appended = match (&inner.role, &mut inner.log) {
            (Role::Leader(leader), Some(log)) if leader.state.leader_epoch() == epoch => {
                log.complete_append(pending, written, now.wall).map_err(AppendFailure::Log)
            }
            // Leadership moved, or the leader epoch changed, during the write.
            (_, Some(log)) => {
                if let Err(error) = log.abandon_append() {
                    tracing::error!(
                        event = "log.not_truncated", partition = %self.name, %error,
                        "a batch that was given up stays at the log's end"
                    );
                }
                let refused = AppendResult::failed(ErrorCode::NotLeaderOrFollower);
                Err(AppendFailure::Refused(AppendResult { current_leader: Some(inner.current_leader()), ..refused }))
            }
            (_, None) => Err(AppendFailure::Refused(inner.refusal().into())),
        };
        (guard, appended)
    }

    pub fn cancel_produce_waiter(&self, id: ProduceWaiterId) {
        let mut inner = self.inner.lock();
        let taken = match id {
            ProduceWaiterId::Commit(id) => inner.produces.remove(id),
            ProduceWaiterId::Flush(id) => inner.flushes.remove(id),
        };
        drop(inner);
        drop(taken);
    }
}

impl PartitionState {
    /// Checks that the batch may be appended now, and returns the leader epoch to append it in.
    fn check_append(&self, append: &Append<'_>) -> Result<LeaderEpoch, AppendFailure> {
        let refused = |error: PartitionError| AppendFailure::Refused(error.into());
        let (leader, log) = self.leader(append.leader_epoch).map_err(refused)?;
        self.check_writable().map_err(refused)?;
        if let Err(error) = leader.check_append(append.acks) {
            let result = AppendResult::from(PartitionError::new(ErrorCode::NotEnoughReplicas, error.to_string()));
            return Err(AppendFailure::Refused(AppendResult { log_start: self.log_start(log), ..result }));
        }

        // Produced batches are refused at the soft limit of free disk space, coordinators' batches and markers only at
        // the hard limit.
        let refused_from = if append.origin.is_client() { Room::Little } else { Room::None };
        check_room(log, self.checkpoint_owed, refused_from)
            .map_err(|full| refused(PartitionError::new(ErrorCode::KafkaStorageError, full.to_string())))?;

        if matches!(&self.role, Role::Leader(role) if role.restored_epoch.is_some()) {
            let message = "transactions from before the topic's deletion or promotion are being aborted: try again";
            return Err(refused(PartitionError::new(ErrorCode::NotLeaderOrFollower, message)));
        }
        Ok(leader.leader_epoch())
    }

    fn refuse_append(&mut self, failure: AppendFailure) -> (AppendResult, PartitionEffects) {
        let error = match failure {
            AppendFailure::Refused(refused) => return (refused, PartitionEffects::default()),
            AppendFailure::Log(error) => error,
        };

        let log = self.log.as_ref();
        let faults = error.faults().iter().map(|fault| (fault.batch_index, fault.message.clone()));
        let log_start = log.filter(|_| error.is_validation_error()).map_or(Offset::NONE, |log| self.log_start(log));
        let result = AppendResult {
            message: Some(error.to_string()),
            record_errors: faults.collect(),
            log_start,
            ..AppendResult::failed(error.code())
        };

        let has_ended = log.is_some_and(|log| log.failure().is_some());
        let effects = if has_ended { self.go_offline(error.to_string()) } else { PartitionEffects::default() };
        (result, effects)
    }

    /// Updates the leader's own position after an append, and wakes the readers.
    pub fn on_appended(&mut self, info: &AppendInfo, context: PartitionContext<'_>) -> PartitionEffects {
        let (Role::Leader(leader), Some(log)) = (&mut self.role, &self.log) else { return PartitionEffects::default() };
        let acknowledged_end = self.config.acknowledged_end(log);
        let flush_within = flush_within(log, context.now.wall);
        let effects = leader.state.on_appended(acknowledged_end, context.image, context.now.instant);
        self.appended_bytes += info.bytes as u64;
        let mut effects = self.apply_effects(effects);

        // A duplicate of a batch that is not flushed yet needs a flush, too.
        effects.flush = info.rolled || info.flush_due || acknowledged_end < info.log_end;
        effects.flush_within = flush_within;
        if info.bytes > 0 {
            effects.wake.fetches.extend(self.notify(PartitionEvent::Appended));
        }
        effects
    }

    /// Acknowledges an append at once if `acks` allows that, and otherwise registers a waiter for it.
    fn acknowledge(
        &mut self,
        info: &AppendInfo,
        mut acks: i16,
        part: ProducePart<'_>,
        context: PartitionContext<'_>,
    ) -> (AppendOutcome, PartitionEffects) {
        if let Some(pause) = self.active_pause(context.now.instant) {
            // The handover may be confirmed already, so only a commit proves that the next leader has the batch.
            pause.produced_end = info.log_end;
            if acks == 1 {
                acks = ALL;
            }
        }
        if acks == 1 {
            self.may_be_sole_holder = true;
            self.acknowledged.latest = info.log_end;
        }

        if let Some(log) = self.log.as_ref().filter(|_| info.is_unconfirmed) {
            *part.unconfirmed = Some(Box::new(UnconfirmedRetry { view: log.view(), original: *info }));
        }

        let effects = self.on_appended(info, context);
        let log_start = odradek_broker_core::tiering::log_start(self.head(), info.log_start);
        let result = AppendResult { log_start, ..AppendResult::appended(info) };

        let acknowledged = match (&self.role, &self.log) {
            (Role::Leader(leader), _) if acks == ALL => leader.state.acknowledged(result.next_offset),
            (_, Some(log))
                if acks == 1 && self.config.flushes_each_record() && log.durable_end() < result.next_offset =>
            {
                None
            }
            _ => Some(Ok(())),
        };
        let outcome = match acknowledged {
            Some(Ok(())) => AppendOutcome::Done(result),
            Some(Err(failure)) => {
                let error = ErrorCode::NotEnoughReplicasAfterAppend;
                let message = Some(failure.to_string());
                AppendOutcome::Done(AppendResult { error, message, ..result })
            }
            None => self.await_acknowledgement(result, acks, part),
        };
        (outcome, effects)
    }

    fn await_acknowledgement(&mut self, result: AppendResult, acks: i16, part: ProducePart<'_>) -> AppendOutcome {
        let required = result.next_offset;
        let join = part.join.get();
        let waiter = ProduceWaiter { join: join.clone(), part: part.part };
        let unsettled = AppendResult { error: ErrorCode::RequestTimedOut, ..result };
        let registered = match acks {
            ALL => self.produces.register(required, waiter).map(ProduceWaiterId::Commit),
            _ => self.flushes.register(required, waiter).map(ProduceWaiterId::Flush),
        };
        match registered {
            Ok(id) => {
                join.preset(part.part, unsettled);
                AppendOutcome::Waiting(id)
            }
            // The batch is appended, but the list of waiters is full. The client gets the same error as after a
            // timeout.
            Err(full) => AppendOutcome::Done(AppendResult { message: Some(full.to_string()), ..unsettled }),
        }
    }
}
