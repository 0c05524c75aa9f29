//! Moves a partition to another log directory (KIP-113): it copies the log into a *future log*, which then replaces it.
//!
//! The future log follows the current log like a replica. It appends whole batches, truncates where the two diverge,
//! and adopts the high watermark and the log start offset. Reads and writes happen outside the partition's lock, except
//! for the last pieces.
//!
//! As in Kafka, the log is not compacted during the move. Otherwise the copy could keep values whose tombstones or
//! transaction markers were removed before they were copied. A copy that an earlier process began is resumed only if
//! the log was not compacted since, which a [`CopyMark`](odradek_broker_storage::CopyMark) in the log's directory
//! proves. Any other copy starts over.
//!
//! The log may be the only replica, so a copy that has caught up is read back from its disk before it replaces the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_broker_core::partition::EpochEnd;
use odradek_broker_core::partition::follower::{self, Divergence};
use odradek_broker_core::reconcile::TruncationCause;
use odradek_broker_storage::{
    AppendError, ColdRange, CopyCheck, DeferredDelete, DeleteFailure, EpochEndOffset, Log, LogDir, LogError, LogView,
    ReadOutcome, ReplicatedBatches, StorageError, UpstreamLog,
};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, Uuid};

use super::truncation::truncate_future_log;
use crate::partition::state::role::Role;
use crate::partition::state::upstream::{FetchPosition, fetch_position};
use crate::partition::{Partition, PartitionState};
use crate::requests::{FileRange, PartitionError};

/// The most bytes that one step copies, unless a single batch is larger.
const PIECE_BYTES: usize = 1 << 20;

/// Limits the pieces that the final swap copies under the partition's lock. Copying under the lock lets a move finish
/// even if the log is written to continuously.
const LAST_PIECES_MAX: usize = 2;

/// How many times a lookup loads a range into the page cache outside the partition's lock. If memory pressure keeps
/// evicting it, the lookup then waits for the disk under the lock.
const WARMED_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// The future log has been removed, or replaced by another one.
    #[error("the move was cancelled")]
    Superseded,
    /// The current log is not online, is being truncated, or has no records at or after the offset to copy next.
    #[error("the log is not open")]
    NotOpen,
    /// The current log is corrupt or unreadable. The read that has found this has requested a check, which marks it.
    #[error("the log is corrupt, and awaits its repair")]
    AwaitsRepair,
    #[error("the copy's end cannot be written: {0}")]
    Append(#[from] AppendError),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl CopyError {
    /// Converts an error from reading the current log's records. Errors of the copy never wait for a repair.
    fn of_original(error: LogError) -> Self {
        match error {
            LogError::Corrupt(_) => Self::AwaitsRepair,
            LogError::Storage(error) if error.affects_only_partition() => Self::AwaitsRepair,
            error => Self::Log(error),
        }
    }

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

/// The outcome of an attempt to replace the current log with the future log.
pub(crate) enum SwapOutcome {
    /// The future log has not caught up, or has not been verified yet.
    NotYet,
    /// The partition now lives in `to`. The old log in `from` was renamed for deletion, unless `deleted` holds an
    /// error.
    Done { from: Arc<LogDir>, to: Arc<LogDir>, deleted: Result<DeferredDelete, DeleteFailure> },
}

/// A future log: the copy of a log in the directory that it is moving to.
pub struct LogCopy {
    log: Log,
    /// True if the current log's `CopyMark` names this copy, which proves that the log was not compacted or replaced
    /// since the copy began.
    is_named: bool,
    check: CopyCheckState,
}

/// The progress of reading a future log back from its disk, once it has caught up.
#[derive(Default)]
enum CopyCheckState {
    #[default]
    Due,
    /// Nothing is appended to the copy while the check runs.
    Running(Box<CopyCheck>),
    Passed,
}

/// The next step of a copy.
enum CopyStep {
    Append(FileRange),
    /// The copy diverges from the current log, and must be truncated.
    Truncate(EpochEnd),
    /// The copy must restart at this offset, because it cannot be continued from the local log, as after retention. The
    /// view supplies the producer state at that offset.
    StartAt(Offset, LogView),
    /// This range must be loaded into the page cache first.
    Warm(ColdRange),
    CaughtUp,
}

/// The offsets of the current log that its future log adopts.
struct LogBounds {
    log_start: Offset,
    high_watermark: Offset,
    first_own_epoch: Option<LeaderEpoch>,
    cleaned_to: Option<Offset>,
    compaction_horizon: Offset,
}

impl LogBounds {
    /// Passes the boundary between mirrored and own leader epochs to the copy. Call it before appending more batches.
    fn mark_mirrored(&self, copy: &mut Log, now: Timestamp) -> Result<(), LogError> {
        self.first_own_epoch.map_or(Ok(()), |epoch| copy.recover_first_own_epoch(epoch, now))
    }
}

impl Partition {
    /// Returns the log directory that holds the log. Fails unless the replica is online.
    pub fn current_dir(&self) -> Result<Arc<LogDir>, PartitionError> {
        let inner = self.inner.lock();
        match (&inner.role, &inner.log) {
            (Role::Leader(_) | Role::Follower(_), Some(log)) => Ok(log.log_dir().clone()),
            _ => Err(inner.refusal()),
        }
    }

    /// Returns the log directory that the log is being moved to, if any.
    pub fn future_dir(&self) -> Option<Arc<LogDir>> {
        self.future.lock().as_ref().map(|copy| copy.log.log_dir().clone())
    }

    /// Installs a future log, or gives it back if the partition is removed or already has one. Compaction is suspended
    /// until the move completes or is cancelled.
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

    /// Makes the future log start over, because the current log was restarted at a new offset. Call it during the
    /// truncation, without the partition's lock.
    pub(in crate::partition) fn disown_future(&self) {
        if let Some(copy) = &mut *self.future.lock() {
            copy.is_named = false;
        }
    }

    /// Returns true if the partition has a future log. The flag is set under the partition's lock, but may be cleared
    /// without it.
    pub fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Acquire) && !active(Bug::CompactedWhileMoved)
    }

    /// Returns the future log's directory, its size in bytes, and its lag in offsets.
    pub fn describe_future(&self) -> Option<(Arc<LogDir>, u64, i64)> {
        let (dir, size, log_end) = {
            let future = self.future.lock();
            let log = &future.as_ref()?.log;
            (log.log_dir().clone(), log.size_bytes(), log.log_end())
        };
        let current = self.inner.lock().log.as_ref().map_or(log_end, Log::log_end);
        Some((dir, size, current.0 - log_end.0))
    }

    /// Records the future log in the current log's `CopyMark`, before the first piece is copied.
    ///
    /// A copy that the mark already names was begun by an earlier process, with no compaction since, and is resumed.
    /// Any other copy is emptied first, and so is one that has lost its first records.
    fn name_copy(&self, now: Timestamp) -> Result<(), CopyError> {
        let found = self.inner.lock().log.as_ref().map(|log| (log.copy_mark(), log.log_start()));
        let (mark, log_start) = found.ok_or(CopyError::NotOpen)?;
        let mut future = self.future.lock();
        let copy = future.as_mut().ok_or(CopyError::Superseded)?;

        if !mark.refers_to(&copy.log)? || copy.log.log_start() > log_start {
            if copy.log.log_end() > Offset::ZERO {
                tracing::info!(
                    event = "move.restarted", partition = %self.name,
                    "the copy is incomplete, or the log was compacted or replaced since it was begun: copying it again"
                );
                truncate_future_log(&mut copy.log, TruncationCause::StartsAt(Offset::ZERO), &[], now)?;
            }
            mark.store(&copy.log)?;
        }

        copy.is_named = true;
        copy.check = CopyCheckState::Due;
        Ok(())
    }

    /// Copies or verifies the next piece of the future log. Returns the number of bytes copied, and whether the copy
    /// has caught up and been verified.
    pub fn copy_piece(&self, now: Timestamp) -> Result<(usize, bool), CopyError> {
        if !self.future.lock().as_ref().ok_or(CopyError::Superseded)?.is_named {
            self.name_copy(now)?;
        }
        if self.continue_copy_check()? {
            return Ok((0, false));
        }

        // Read from the current log without holding the future log's lock.
        let (dir, position) = {
            let future = self.future.lock();
            let log = &future.as_ref().ok_or(CopyError::Superseded)?.log;
            (log.dir().to_owned(), fetch_position(log, false))
        };
        let (next, bounds) = self.next_copy_step_warmed(position)?;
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
            // Flush each segment, so that a move of many gigabytes does not end in one huge sync.
            log.flush(now)?;
        }

        if is_caught_up && matches!(copy.check, CopyCheckState::Due) {
            copy.check = CopyCheckState::Running(Box::new(log.begin_copy_check(bounds.cleaned_to, now)?));
            return Ok((0, false));
        }
        Ok((records.map_or(0, |records| records.len()), is_caught_up))
    }

    /// Runs the next step of reading the future log back, without holding a lock. Returns false if no check is running.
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

    /// Decides the next step of the copy. File ranges that are not in the page cache are loaded outside the partition's
    /// lock, up to [`WARMED_MAX`] times.
    fn next_copy_step_warmed(&self, position: FetchPosition) -> Result<(CopyStep, LogBounds), CopyError> {
        for _ in 0..WARMED_MAX {
            // The lock must be released before the `match`, which reads the disk.
            let next = self.inner.lock().next_copy_step(position, false)?;
            match next {
                (CopyStep::Warm(range), _) => range.warm(),
                next => return Ok(next),
            }
        }
        self.inner.lock().next_copy_step(position, true)
    }

    /// Makes the future log durable and ready to replace the current log, and returns its directory.
    ///
    /// From now on, that directory's checkpoints include the partition. Write them before the swap, so that the high
    /// watermark, the log start offset and the cleaner's offset survive a crash right after it.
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

    /// Replaces the current log with the future log, if that has caught up and been verified. Call
    /// [`Partition::prepare_swap`] first.
    pub fn swap(&self, unique: Uuid, now: Timestamp) -> Result<SwapOutcome, CopyError> {
        let mut guard = self.lock_end();
        let inner = &mut *guard;
        let mut slot = self.future.lock();
        let LogCopy { log: future, is_named: true, check: CopyCheckState::Passed } =
            &mut **slot.as_mut().ok_or(CopyError::Superseded)?
        else {
            return Ok(SwapOutcome::NotYet);
        };

        // Copy the last pieces under the lock, so that no append can get in between.
        let mut is_caught_up = false;
        for _ in 0..=LAST_PIECES_MAX {
            let (next, bounds) = inner.next_copy_step(fetch_position(future, false), true)?;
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
                self.cache_checkpoint(&future.log);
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
    /// Decides what the future log at position `copy` must do next to catch up with the current log.
    fn next_copy_step(&self, copy: FetchPosition, waits_for_disk: bool) -> Result<(CopyStep, LogBounds), CopyError> {
        let (Role::Leader(_) | Role::Follower(_), Some(log), false) = (&self.role, &self.log, self.is_truncating())
        else {
            return Err(CopyError::NotOpen);
        };
        let bounds = LogBounds {
            log_start: log.log_start(),
            high_watermark: log.high_watermark(),
            first_own_epoch: log.first_own_epoch(),
            cleaned_to: log.cleaned_to(),
            compaction_horizon: log.compaction_horizon(),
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
                    log.read_nonblocking(copy.log_end, PIECE_BYTES, log.log_end(), true)
                };
                let slice = match found.map_err(CopyError::of_original)? {
                    ReadOutcome::Slice(slice) => slice,
                    ReadOutcome::Cold(range) => return Ok((CopyStep::Warm(range), bounds)),
                };

                let file = slice.file.filter(|_| slice.len > 0);
                // If compaction has removed all remaining records, the copy resumes when the next one is appended.
                let file = file.ok_or(CopyError::NotOpen)?;
                CopyStep::Append(FileRange { file, position: slice.position, len: slice.len, stream: None })
            }
        };
        Ok((next, bounds))
    }
}

/// Applies one step to the future log. Returns true if it rolled a segment.
fn advance(
    copy: &mut Log,
    next: CopyStep,
    bounds: &LogBounds,
    records: &[u8],
    now: Timestamp,
) -> Result<bool, CopyError> {
    match next {
        CopyStep::Append(range) => {
            let original = UpstreamLog { horizon: Some(bounds.compaction_horizon), ..UpstreamLog::default() };
            let batches = match ReplicatedBatches::check(records) {
                // The lookup does not verify bytes that were written or verified a moment ago.
                Err(AppendError::Corrupt(_)) => {
                    range.file.report_corruption();
                    return Err(CopyError::AwaitsRepair);
                }
                batches => batches?.with_upstream(original),
            };
            Ok(copy.append_replicated(&batches, None, LeaderEpoch(i32::MAX), now)?.is_some_and(|info| info.rolled))
        }
        CopyStep::Truncate(end) => {
            truncate_future_log(copy, TruncationCause::Diverges(end), &[], now)?;
            Ok(false)
        }
        CopyStep::StartAt(offset, log) => {
            truncate_future_log(copy, TruncationCause::StartsAt(offset), &log.producers_at_start(offset)?, now)?;
            Ok(false)
        }
        CopyStep::CaughtUp | CopyStep::Warm(_) => Ok(false),
    }
}

impl FileRange {
    fn load(&self) -> Result<Vec<u8>, CopyError> {
        let mut bytes = vec![0; self.len];
        // The file logs a failed read itself, and requests a check of its segment.
        self.file.read_exact_at(&mut bytes, self.position).map_err(|_| CopyError::AwaitsRepair)?;
        Ok(bytes)
    }
}
