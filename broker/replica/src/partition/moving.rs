//! Copies a partition's log into another log directory (KIP-113) and puts the copy in the log's place.
//!
//! The copy is a follower of the log beside it: it appends whole batches, truncates where the histories part, and takes
//! over high watermark and log start. Reading and writing happen without the partition's lock, except for the last piece.
//!
//! Meanwhile the log is not compacted, as in Kafka: the copy would keep values whose tombstones and markers were taken away
//! before they were copied. A copy that an earlier process has begun goes on only if the log was not compacted since then (a
//! [`CopyMark`](odradek_broker_storage::CopyMark) in the log's directory shows that); else it is emptied and begins anew.
//!
//! The log may be the only replica, so a copy that has caught up is read back from its disk before it replaces the log.

use odradek_broker_storage::{
    AppendError, ColdRange, CopyCheck, DeferredDelete, DeleteFailure, LogView, ReplicatedBatches, UpstreamLog,
};
use odradek_common::Uuid;

use super::*;

/// Bytes that are copied in one step.
const PIECE_BYTES: usize = 1 << 20;

/// Pieces that may be copied with the partition's lock held, so that a log that is written to without pause is caught up
/// with at last.
const LAST_PIECES_MAX: usize = 2;

/// How often a range that is not in memory is warmed without the partition's lock. Then it is read with it: something else
/// uses up the memory.
const WARMED_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// There is no copy any more, or another one.
    #[error("the move was cancelled")]
    Superseded,
    /// For now, or until the next start.
    #[error("the log is not open")]
    NotOpen,
    #[error("the log is corrupt, and awaits its repair")]
    AwaitsRepair,
    #[error("the copy's end cannot be written: {0}")]
    Append(#[from] AppendError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("the log cannot be read: {0}")]
    Read(#[from] std::io::Error),
}

impl CopyError {
    pub fn is_full(&self) -> bool {
        match self {
            Self::Append(AppendError::Log(error)) | Self::Log(error) => error.is_full(),
            _ => false,
        }
    }
}

impl From<StorageError> for CopyError {
    fn from(error: StorageError) -> Self {
        Self::Log(error.into())
    }
}

/// The outcome of an attempt to put the copy in the log's place.
pub(crate) enum SwapOutcome {
    /// The log has moved on.
    NotYet,
    /// The partition is in `to`. The log that was in `from` is out of sight, or stays there with the error in `deleted`.
    Done { from: Arc<LogDir>, to: Arc<LogDir>, deleted: Result<DeferredDelete, DeleteFailure> },
}

/// A copy of the log, in the log directory that it is to move to.
pub(super) struct LogCopy {
    log: Log,
    /// The log's directory names this copy: the copy has nothing that the log did not have at the same time.
    is_named: bool,
    check: CopyCheckState,
}

#[derive(Default)]
enum CopyCheckState {
    #[default]
    Due,
    /// Nothing is appended meanwhile.
    Running(Box<CopyCheck>),
    Passed,
}

/// The next step of a copy.
enum CopyStep {
    Append(FileRange),
    /// Its history parts from the log's.
    Truncate(EpochEnd),
    /// The next records were deleted, or are only in the store. The log still knows their producers.
    StartAt(Offset, LogView),
    /// This has to be in memory first.
    Warm(ColdRange),
    CaughtUp,
}

struct LogBounds {
    log_start: Offset,
    high_watermark: Offset,
    first_own_epoch: Option<LeaderEpoch>,
    cleaned_to: Option<Offset>,
    compaction_horizon: Offset,
}

impl LogBounds {
    /// Tells the copy which batches are a mirror's, before it gets any more.
    fn mark_mirrored(&self, copy: &mut Log, now: Timestamp) -> Result<(), LogError> {
        self.first_own_epoch.map_or(Ok(()), |epoch| copy.recover_first_own_epoch(epoch, now))
    }
}

impl Partition {
    /// Where the log is; KAFKA_STORAGE_ERROR when it is offline.
    pub fn current_dir(&self) -> Result<Arc<LogDir>, PartitionError> {
        let inner = self.inner.lock();
        match (&inner.role, &inner.log) {
            (Role::Leader(_) | Role::Follower(_), Some(log)) => Ok(log.log_dir().clone()),
            _ => Err(inner.refusal()),
        }
    }

    /// Where a copy of the log is being made.
    pub fn future_dir(&self) -> Option<Arc<LogDir>> {
        self.future.lock().as_ref().map(|copy| copy.log.log_dir().clone())
    }

    /// Takes a copy that is to be completed, unless the partition is gone or there is one. From now on the log is not
    /// compacted, until the copy has its place or is given up.
    pub fn set_future(&self, log: Log) -> Result<(), Box<Log>> {
        let inner = self.inner.lock();
        let mut future = self.future.lock();
        if matches!(inner.role, Role::Gone { .. }) || future.is_some() {
            return Err(Box::new(log));
        }
        *future = Some(Box::new(LogCopy { log, is_named: false, check: CopyCheckState::Due }));
        self.is_moving.store(true, Ordering::Release);
        Ok(())
    }

    pub fn take_future(&self) -> Option<Log> {
        self.take_future_if(|_| true)
    }

    pub fn take_future_if(&self, is_meant: impl FnOnce(&Log) -> bool) -> Option<Log> {
        let mut future = self.future.lock();
        let copy = future.take_if(|copy| is_meant(&copy.log))?;
        self.is_moving.store(false, Ordering::Release);
        self.set_arriving(None);
        Some(copy.log)
    }

    /// The log has started again, so its copy does too. Call it while the log is being cut, without the partition's lock.
    pub(super) fn disown_future(&self) {
        if let Some(copy) = &mut *self.future.lock() {
            copy.is_named = false;
        }
    }

    /// Whether a copy of the log is made. It changes under the partition's lock, but for the end.
    pub fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Acquire) && !active(Bug::CompactedWhileMoved)
    }

    /// Size and log end of the copy, and how much it lacks.
    pub fn describe_future(&self) -> Option<(Arc<LogDir>, u64, i64)> {
        let (dir, size, log_end) = {
            let future = self.future.lock();
            let log = &future.as_ref()?.log;
            (log.log_dir().clone(), log.size_bytes(), log.log_end())
        };
        let current = self.inner.lock().log.as_ref().map_or(log_end, Log::log_end);
        Some((dir, size, current.0 - log_end.0))
    }

    /// Has the log's directory name the copy, before the first piece is copied. One that it names already has been begun
    /// by the last process, and the log was not compacted since. Any other copy is of no use, and neither is one that has lost its start.
    fn name_copy(&self, now: Timestamp) -> Result<(), CopyError> {
        let found = self.inner.lock().log.as_ref().map(|log| (log.copy_mark(), log.log_start()));
        let (mark, log_start) = found.ok_or(CopyError::NotOpen)?;
        let mut future = self.future.lock();
        let copy = future.as_mut().ok_or(CopyError::Superseded)?;
        if !mark.names(&copy.log)? || copy.log.log_start() > log_start {
            if copy.log.log_end() > Offset::ZERO {
                tracing::info!(
                    event = "move.restarted", partition = %self.name,
                    "the copy is incomplete, or the log was compacted or replaced since it was begun: copying it again"
                );
                cut_future(&mut copy.log, CutReason::StartsAt(Offset::ZERO), &[], now)?;
            }
            mark.name(&copy.log)?;
        }
        copy.is_named = true;
        copy.check = CopyCheckState::Due;
        Ok(())
    }

    /// Copies or checks the next piece. Returns the copied bytes, and whether there was nothing left to do.
    pub fn copy_piece(&self, now: Timestamp) -> Result<(usize, bool), CopyError> {
        if !self.future.lock().as_ref().ok_or(CopyError::Superseded)?.is_named {
            self.name_copy(now)?;
        }
        if self.continue_copy_check()? {
            return Ok((0, false));
        }
        let (dir, position) = {
            let future = self.future.lock();
            let log = &future.as_ref().ok_or(CopyError::Superseded)?.log;
            (log.dir().to_owned(), position(log, false))
        };
        let (next, bounds) = self.warmed_next_of_copy(position)?;
        let records = match &next {
            CopyStep::Append(range) => Some(range.load()?),
            _ => None,
        };
        let mut future = self.future.lock();
        let copy = future.as_mut().filter(|copy| copy.log.dir() == dir).ok_or(CopyError::Superseded)?;
        let log = &mut copy.log;
        let is_caught_up = matches!(next, CopyStep::CaughtUp);
        bounds.mark_mirrored(log, now)?;
        let rolled = advance(log, next, &bounds, records.as_deref().unwrap_or_default(), now)?;
        log.follow_bounds(bounds.log_start, bounds.high_watermark)?;
        if rolled {
            // A move of many gigabytes must not end in one sync of them all.
            log.flush(now)?;
        }
        if is_caught_up && matches!(copy.check, CopyCheckState::Due) {
            copy.check = CopyCheckState::Running(Box::new(log.begin_copy_check(bounds.cleaned_to, now)?));
            return Ok((0, false));
        }
        Ok((records.map_or(0, |records| records.len()), is_caught_up))
    }

    /// Takes the next step of the copy's check, without a lock. `false`: no check is running.
    fn continue_copy_check(&self) -> Result<bool, CopyError> {
        let mut future = self.future.lock();
        let copy = future.as_mut().ok_or(CopyError::Superseded)?;
        let mut check = match std::mem::take(&mut copy.check) {
            CopyCheckState::Running(check) => check,
            other => {
                copy.check = other;
                return Ok(false);
            }
        };
        let dir = copy.log.dir().to_owned();
        drop(future);
        let stepped = check.step();
        let mut future = self.future.lock();
        let copy = future.as_mut().filter(|copy| copy.log.dir() == dir).ok_or(CopyError::Superseded)?;
        copy.check = if stepped? { CopyCheckState::Passed } else { CopyCheckState::Running(check) };
        Ok(true)
    }

    /// Ranges that are not in memory are warmed without the partition's lock.
    fn warmed_next_of_copy(&self, position: FetchPosition) -> Result<(CopyStep, LogBounds), CopyError> {
        for _ in 0..WARMED_MAX {
            match self.inner.lock().next_of_copy(position, false)? {
                (CopyStep::Warm(range), _) => range.warm(),
                next => return Ok(next),
            }
        }
        self.inner.lock().next_of_copy(position, true)
    }

    /// Makes the copy durable and ready to replace the log. From now on the checkpoints of its directory, which is returned,
    /// have a line for it: write them before the swap, so that a crash right after finds how far the log is committed, where it
    /// begins and how far it is clean.
    pub fn prepare_swap(&self, now: Timestamp) -> Result<Arc<LogDir>, CopyError> {
        let (replaced, cleaned_to) = {
            let inner = self.inner.lock();
            let log = inner.log.as_ref().ok_or(CopyError::NotOpen)?;
            (log.log_dir().id, log.cleaned_to())
        };
        let mut future = self.future.lock();
        let log = &mut future.as_mut().ok_or(CopyError::Superseded)?.log;
        log.prepare_to_replace(replaced, cleaned_to, now)?;
        self.set_arriving(Some((log.log_dir().clone(), log.checkpoint_offsets())));
        Ok(log.log_dir().clone())
    }

    /// Puts the copy, which [`Partition::prepare_swap`] has made ready, in the log's place, if it is complete.
    pub fn swap(&self, unique: Uuid, now: Timestamp) -> Result<SwapOutcome, CopyError> {
        let mut guard = self.lock_end();
        let inner = &mut *guard;
        let mut slot = self.future.lock();
        let LogCopy { log: future, is_named: true, check: CopyCheckState::Passed } =
            &mut **slot.as_mut().ok_or(CopyError::Superseded)?
        else {
            return Ok(SwapOutcome::NotYet);
        };
        let mut is_caught_up = false;
        for _ in 0..=LAST_PIECES_MAX {
            let (next, bounds) = inner.next_of_copy(position(future, false), true)?;
            is_caught_up = matches!(next, CopyStep::CaughtUp);
            bounds.mark_mirrored(future, now)?;
            match next {
                CopyStep::Append(range) => {
                    let records = range.load()?;
                    advance(future, CopyStep::Append(range), &bounds, &records, now)?;
                }
                CopyStep::CaughtUp => {}
                CopyStep::Truncate(_) | CopyStep::StartAt(..) | CopyStep::Warm(_) => break,
            }
            future.follow_bounds(bounds.log_start, bounds.high_watermark)?;
            if is_caught_up {
                break;
            }
        }
        if !is_caught_up {
            return Ok(SwapOutcome::NotYet);
        }
        if inner.config.is_durable() {
            future.flush(now)?;
        }
        let (Some(current), Some(mut future)) = (inner.log.take(), slot.take()) else { return Err(CopyError::NotOpen) };
        let from = current.log_dir().clone();
        match future.log.replace(current, unique) {
            Ok(deleted) => {
                future.log.set_config(inner.config.log.clone());
                let to = future.log.log_dir().clone();
                self.save(&future.log);
                self.set_arriving(None);
                self.is_moving.store(false, Ordering::Release);
                inner.log = Some(future.log);
                Ok(SwapOutcome::Done { from, to, deleted })
            }
            Err((current, error)) => {
                inner.log = Some(*current);
                *slot = Some(future);
                Err(error.into())
            }
        }
    }
}

impl PartitionState {
    fn next_of_copy(&self, copy: FetchPosition, waits_for_disk: bool) -> Result<(CopyStep, LogBounds), CopyError> {
        let (Role::Leader(_) | Role::Follower(_), Some(log), false) = (&self.role, &self.log, self.is_being_cut())
        else {
            return Err(CopyError::NotOpen);
        };
        let bounds = LogBounds {
            log_start: log.log_start(),
            high_watermark: log.high_watermark(),
            first_own_epoch: log.first_own_epoch(),
            cleaned_to: log.cleaned_to(),
            compaction_horizon: log.forgotten_to(),
        };
        let own = log.leader_epoch_end_offset(copy.last_epoch);
        let own = (own != EpochEndOffset::UNKNOWN).then_some(EpochEnd { epoch: own.epoch, end: own.end });
        let next = match follower::divergence(copy.last_epoch, copy.log_end, own, log.log_start()) {
            Divergence::At(end) => CopyStep::Truncate(end),
            Divergence::OutOfRange => CopyStep::StartAt(log.log_start(), log.view()),
            Divergence::None if copy.log_end < log.log_start() || copy.log_end > log.log_end() => {
                CopyStep::StartAt(log.log_start(), log.view())
            }
            Divergence::None if copy.log_end == log.log_end() => CopyStep::CaughtUp,
            Divergence::None => {
                let found = if waits_for_disk {
                    log.read(copy.log_end, PIECE_BYTES, log.log_end(), true).map(ReadOutcome::Slice)
                } else {
                    log.read_now(copy.log_end, PIECE_BYTES, log.log_end(), true)
                };
                let slice = match found {
                    Ok(ReadOutcome::Slice(slice)) => slice,
                    Ok(ReadOutcome::Cold(range)) => return Ok((CopyStep::Warm(range), bounds)),
                    Err(LogError::Corrupt(_)) => return Err(CopyError::AwaitsRepair),
                    Err(error) => return Err(error.into()),
                };
                let file = slice.file.filter(|_| slice.len > 0);
                // Nothing there below the end: compaction has taken all of it. It goes on with the next record.
                let file = file.ok_or(CopyError::NotOpen)?;
                CopyStep::Append(FileRange { file, position: slice.position, len: slice.len, stream: None })
            }
        };
        Ok((next, bounds))
    }
}

/// Whether a segment of the copy was closed.
fn advance(
    copy: &mut Log,
    next: CopyStep,
    bounds: &LogBounds,
    records: &[u8],
    now: Timestamp,
) -> Result<bool, CopyError> {
    match next {
        CopyStep::Append(_) => {
            let original = UpstreamLog { horizon: Some(bounds.compaction_horizon), ..UpstreamLog::default() };
            let batches = ReplicatedBatches::check(records)?.with_upstream(original);
            Ok(copy.append_replicated(&batches, None, LeaderEpoch(i32::MAX), now)?.is_some_and(|info| info.rolled))
        }
        CopyStep::Truncate(end) => {
            cut_future(copy, CutReason::Diverges(end), &[], now)?;
            Ok(false)
        }
        CopyStep::StartAt(offset, log) => {
            cut_future(copy, CutReason::StartsAt(offset), &log.producers_at_start(offset)?, now)?;
            Ok(false)
        }
        CopyStep::CaughtUp | CopyStep::Warm(_) => Ok(false),
    }
}

impl FileRange {
    fn load(&self) -> std::io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len];
        self.file.read_exact_at(&mut bytes, self.position)?;
        Ok(bytes)
    }
}
