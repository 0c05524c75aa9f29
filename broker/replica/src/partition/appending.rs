//! Appends by the leader, and produce requests that wait until their batches are acknowledged.
//!
//! A small batch is written in place, with the partition locked, on the task that brought it. A large one takes long to
//! check and to write: it is brought on a thread of the disk pool, and written without the lock, while others read.

use odradek_broker_core::coordinator::AppendKind;
use odradek_broker_storage::{AppendError, AppendInfo, AppendStart, CheckedBatch, LogView};

use super::*;

/// A larger batch is written without the partition's lock, whatever the disk does. Writing so many bytes takes about a
/// millisecond.
pub(crate) const LARGE_BYTES: usize = 1 << 20;

/// `acks=all`.
const ALL: i16 = -1;

/// One batch for the leader.
pub(crate) struct Append<'a> {
    pub records: &'a [u8],
    pub origin: AppendOrigin,
    /// Of the leadership that the batch is meant for; `NONE`: any.
    pub leader_epoch: LeaderEpoch,
    pub acks: i16,
}

/// The part of a produce request that an append belongs to.
pub(crate) struct ProducePart<'a> {
    pub part: usize,
    pub join: &'a mut LazyJoin,
    /// Receives the batch if it has yet to be confirmed as a retry. Its result counts only after that.
    pub unconfirmed: &'a mut Option<Box<UnconfirmedRetry>>,
}

/// A batch with the sequences of a stored one, and with another checksum.
pub(crate) struct UnconfirmedRetry {
    pub view: LogView,
    pub original: AppendInfo,
}

/// What became of an append.
#[derive(Debug)]
pub(crate) enum AppendOutcome {
    /// It is acknowledged, or refused.
    Done(AppendResult),
    /// It waits for its acknowledgement, which the request's join receives.
    Waiting(ProduceWaiterId),
}

enum AppendFailure {
    /// Nothing was tried.
    Refused(AppendResult),
    Log(AppendError),
}

impl Partition {
    /// Whether an append has to wait now, as a large batch is being written.
    pub fn is_writing(&self) -> bool {
        self.inner.lock().end != LogEnd::Free
    }

    /// Appends one batch as the leader; one of more than `in_place_max` bytes on this thread, which must be allowed to
    /// wait. With acks=all the result may have to wait for the high watermark, with acks=1 in a durable topic for the
    /// disk: the waiter is registered under the lock under which the batch was appended.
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

    /// Appends a batch that needs all of the ISR, as the leader of `epoch`, and returns its first offset. Whether it is
    /// committed shows in [`Partition::watch_commits`].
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

    /// As [`Partition::write_in_place`], on a thread that may wait: others read the partition meanwhile.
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
        guard.end = LogEnd::Written;
        drop(guard);
        let written = pending.write(batch);
        let mut guard = self.inner.lock();
        self.free_end(&mut guard);
        let inner = &mut *guard;
        let appended = match (&inner.role, &mut inner.log) {
            (Role::Leader(leader), Some(log)) if leader.leader_epoch() == epoch => {
                log.complete_append(pending, written, now.wall).map_err(AppendFailure::Log)
            }
            // Another broker leads by now, or this one in another epoch.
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

    pub fn forget_produce(&self, id: ProduceWaiterId) {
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
    /// Whether the batch may be appended here now; the epoch in which it is.
    fn check_append(&self, append: &Append<'_>) -> Result<LeaderEpoch, AppendFailure> {
        let refused = |error: PartitionError| AppendFailure::Refused(error.into());
        let (leader, log) = self.leader(append.leader_epoch).map_err(refused)?;
        self.check_writable().map_err(refused)?;
        if let Err(error) = leader.check_append(append.acks) {
            let result = AppendResult::from(PartitionError::new(ErrorCode::NotEnoughReplicas, error.to_string()));
            return Err(AppendFailure::Refused(AppendResult { log_start: self.log_start(log), ..result }));
        }
        let refused_from = if append.origin.is_client() { Room::Little } else { Room::None };
        check_room(log, self.checkpoint_owed, refused_from)
            .map_err(|full| refused(PartitionError::new(ErrorCode::KafkaStorageError, full.to_string())))?;
        if self.restored_epoch.is_some() {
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
        let log_start = log.filter(|_| error.is_of_single_records()).map_or(Offset::NONE, |log| self.log_start(log));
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

    /// The log has grown: moves the leader's own position, and wakes the readers.
    pub(super) fn on_appended(&mut self, info: &AppendInfo, context: PartitionContext<'_>) -> PartitionEffects {
        let (Role::Leader(leader), Some(log)) = (&mut self.role, &self.log) else { return PartitionEffects::default() };
        let acknowledged_end = self.config.acknowledged_end(log);
        let flush_within = flush_within(log, context.now.wall);
        let effects = leader.on_appended(acknowledged_end, context.image, context.now.instant);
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

    /// Answers an append, or registers its request's part as a waiter.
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
            (Role::Leader(leader), _) if acks == ALL => leader.acknowledged(result.next_offset),
            (_, Some(log)) if acks == 1 && self.config.acknowledged_end(log) < result.next_offset => None,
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
            // The batch is appended, and there is no room for another waiter. The client gets the same error as after a
            // timeout.
            Err(full) => AppendOutcome::Done(AppendResult { message: Some(full.to_string()), ..unsettled }),
        }
    }
}

/// The disk is too full for these records.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log directory {} is low on disk space; writes are accepted again when space is freed (odradek.disk.free.*)",
    dir.display()
)]
pub(crate) struct NoRoom {
    dir: std::path::PathBuf,
}

/// Records that are refused from this state of their directory on. `is_owed`: [`PartitionState::checkpoint_owed`].
pub(super) fn check_room(log: &Log, is_owed: bool, refused_from: Room) -> Result<(), NoRoom> {
    if log.log_dir().room() >= refused_from || is_owed {
        return Err(NoRoom { dir: log.log_dir().path.clone() });
    }
    Ok(())
}
