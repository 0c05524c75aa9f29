//! The lifecycle of a partition's log: it is opened, may go offline and be reopened, and is closed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_broker_storage::{FlushJob, Log, LogError};
use odradek_common::ErrorCode;
use odradek_common::time::Now;
use odradek_metadata::PartitionRegistration;

use crate::partition::state::log_end::LogEnd;
use crate::partition::state::role::Role;
use crate::partition::state::subscribers::PartitionEvent;
use crate::partition::state::waiters::Wake;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};
use crate::requests::DeletedRecords;

impl Partition {
    /// Installs the opened log, and assumes the role that the metadata assigns. Gives the log back as an error if the
    /// partition was removed in the meantime.
    pub fn on_log_opened(&self, mut log: Log, context: PartitionContext<'_>) -> Result<PartitionEffects, Box<Log>> {
        self.recover_mirrored(&mut log, context.now.wall);
        log.drop_recovery_report();

        let mut inner = self.inner.lock();
        if matches!(inner.role, Role::Gone { .. }) {
            return Err(Box::new(log));
        }

        log.set_config(inner.config.log.clone());
        let head_start = inner.binding_head().map(|head| head.start);
        log.settle_start(inner.registration.log_start.map(|start| start.offset).max(head_start));
        self.cache_checkpoint(&log);
        self.may_be_unchecked.store(log.is_unchecked(), Ordering::Relaxed);
        inner.log = Some(log);
        inner.checkpoint_owed = false;
        Ok(inner.assume_role(&self.name, context))
    }

    /// Takes the partition offline because its log cannot be used. Returns `None` if the partition has been removed.
    pub fn take_offline(&self, reason: String) -> Option<PartitionEffects> {
        let mut inner = self.inner.lock();
        match inner.role {
            Role::Gone { .. } => None,
            _ => Some(inner.go_offline(reason)),
        }
    }

    /// Takes the partition offline if its log or its log directory has failed. Returns `None` otherwise.
    pub fn take_offline_if_log_failed(&self, reason: String) -> Option<PartitionEffects> {
        let mut inner = self.inner.lock();
        let has_ended = inner.log.as_ref().is_some_and(|log| log.failure().is_some());
        has_ended.then(|| inner.go_offline(reason))
    }

    /// Returns true if the log has failed although its log directory is still online.
    pub fn has_lost_log(&self) -> bool {
        self.inner.lock().log.as_ref().is_some_and(|log| log.failure().is_some() && log.log_dir().failure().is_none())
    }

    /// Returns true if the partition has memory to release, a transaction that may be hanging, or a failed log that has
    /// not taken it offline yet.
    pub fn needs_tidying(&self) -> bool {
        let inner = self.inner.lock();
        let is_offline = matches!(inner.role, Role::Offline(_));
        let needs_care = |log: &Log| if log.failure().is_some() { !is_offline } else { log.is_in_use() };
        inner.cold_readers.is_some() || inner.log.as_ref().is_some_and(needs_care)
    }

    /// Returns an offline partition without a log to the opening state, as after a full disk. Returns true if the
    /// caller must now open the log.
    pub fn retry_opening(&self) -> bool {
        let mut inner = self.inner.lock();
        let again = inner.log.is_none() && matches!(inner.role, Role::Offline(_));
        if again {
            inner.role = Role::Opening;
        }
        again
    }

    pub fn is_opening(&self) -> bool {
        matches!(self.inner.lock().role, Role::Opening)
    }

    pub fn is_offline(&self) -> bool {
        matches!(self.inner.lock().role, Role::Offline(_))
    }

    pub fn is_gone(&self) -> bool {
        matches!(self.inner.lock().role, Role::Gone { .. })
    }

    /// Returns true if this broker has replayed the metadata record that reassigned the partition to other brokers, and
    /// no acknowledged records were lost in the handover.
    pub fn has_seen_move(&self) -> bool {
        matches!(self.inner.lock().role, Role::Gone { is_moved: true, is_replayed: true })
    }

    /// Closes a partition that was deleted or reassigned to other brokers. After a reassignment, `moved` is the new
    /// registration, from which waiting requests learn the new leader.
    ///
    /// Returns the log if it was open, whether it is still being opened, and the requests to wake.
    pub fn close(&self, moved: Option<&Arc<PartitionRegistration>>, is_replayed: bool) -> (Option<Log>, bool, Wake) {
        let mut inner = self.inner.lock();
        let was_opening = matches!(inner.role, Role::Opening);
        inner.role = Role::Gone { is_moved: moved.is_some(), is_replayed };
        if let Some(registration) = moved {
            inner.registration = registration.clone();
        }
        self.forget_checkpoint();
        let error = inner.refusal().code;
        let wake = inner.fail_waiters(error);
        (inner.log.take(), was_opening, wake)
    }

    /// Runs a maintenance operation on the open log. Returns `None` if the log is not open or `work` fails. An error
    /// that leaves the log unusable takes the partition offline. Call it on the blocking pool.
    pub fn with_log<T>(&self, work: impl FnOnce(&mut Log) -> Result<T, LogError>) -> Option<T> {
        self.with_log_and(|_| (), |log, ()| work(log))
    }

    /// Like [`Partition::with_log`], for work that only releases memory. The periodic passes do not see it as a change,
    /// unless it fails.
    pub fn tidy_log(&self, work: impl FnOnce(&mut Log) -> Result<(), LogError>) {
        let result = self.lock_end().unlisted().log.as_mut().map(work);
        if let Some(failed @ Err(_)) = result {
            self.with_log(|_| failed);
        }
    }

    /// Like [`Partition::with_log`], but also passes `work` the result of `fact`, which is read under the same lock.
    pub(in crate::partition) fn with_log_and<F, T>(
        &self,
        fact: impl FnOnce(&PartitionState) -> F,
        work: impl FnOnce(&mut Log, F) -> Result<T, LogError>,
    ) -> Option<T> {
        let mut guard = self.lock_end();
        let fact = fact(&guard);
        let log = guard.log.as_mut()?;
        let log_start = log.log_start();

        match work(log, fact) {
            Ok(value) => {
                self.cache_checkpoint(log);
                if log.log_start() != log_start {
                    guard.notify_quietly();
                }
                Some(value)
            }
            Err(error) => {
                if log.failure().is_some() {
                    let effects = guard.go_offline(error.to_string());
                    drop(guard);
                    effects.wake.fire();
                } else {
                    tracing::error!(
                        event = "log.upkeep_failed", partition = %self.name, %error,
                        "log maintenance failed"
                    );
                }
                None
            }
        }
    }

    /// Closes the log for a clean shutdown. Returns the final flush, whose result the caller passes to
    /// [`Partition::on_flushed`].
    pub fn shut_down(&self, now: Now) -> Result<Option<FlushJob>, LogError> {
        let mut inner = self.lock_end();
        inner.store_acknowledged_end(&self.name);
        let result = match &mut inner.log {
            Some(log) => {
                let result = log.begin_close(now.wall);
                self.cache_checkpoint(log);
                result
            }
            None => Ok(None),
        };

        let wake = inner.fail_waiters(ErrorCode::NotLeaderOrFollower);
        inner.role = Role::offline("the broker is shutting down");
        drop(inner);
        wake.fire();
        result
    }
}

impl PartitionState {
    pub fn go_offline(&mut self, reason: String) -> PartitionEffects {
        let wake = self.fail_waiters(ErrorCode::KafkaStorageError);
        self.role = Role::offline(reason);
        PartitionEffects { wake, ..PartitionEffects::default() }
    }

    /// Fails all waiting requests with `error`. Waiting fetches are woken, and get the error when they read again.
    pub fn fail_waiters(&mut self, error: ErrorCode) -> Wake {
        let produces = self.produces.drain().into_iter().chain(self.flushes.drain());
        let produces = produces.map(|waiter| (waiter, error)).collect();
        let deletions = self.deletions.drain().into_iter();
        let deletions = deletions.map(|waiter| (waiter, DeletedRecords::failed(error))).collect();
        Wake { produces, deletions, fetches: self.notify(PartitionEvent::Role) }
    }
}

/// Reopening a log that has failed, or could not be opened, although its log directory is online.
impl Partition {
    /// Returns true if the partition is offline. Also returns true, without blocking, if it is locked.
    pub fn may_be_offline(&self) -> bool {
        self.inner.try_lock().is_none_or(|inner| matches!(inner.role, Role::Offline(_)))
    }

    /// Returns true if the partition is offline without a log, or with one that has failed while its log directory is
    /// online. Returns false, without blocking, if the partition is locked, or during a large write or a truncation.
    pub fn is_to_be_reopened(&self) -> bool {
        self.inner.try_lock().is_some_and(|inner| inner.can_reopen())
    }

    /// Returns the path of the log if it has failed while its log directory is online, and can be reopened now.
    pub fn failed_log_path(&self) -> Option<std::path::PathBuf> {
        let inner = self.inner.lock();
        let log = inner.log.as_ref().filter(|_| inner.can_reopen())?;
        Some(log.dir().to_owned())
    }

    /// Removes and returns a failed log so that it can be reopened, and puts the partition in the opening state.
    pub fn take_failed_log(&self) -> Option<Log> {
        let mut inner = self.inner.lock();
        if !inner.can_reopen() {
            return None;
        }
        let log = inner.log.take()?;
        inner.role = Role::Opening;
        Some(log)
    }
}

impl PartitionState {
    fn can_reopen(&self) -> bool {
        let has_ended = |log: &Log| log.failure().is_some() && log.log_dir().failure().is_none();
        // A large write or a truncation may still be using the log's files.
        let is_free = self.end == LogEnd::Free;
        matches!(self.role, Role::Offline(_)) && is_free && self.log.as_ref().is_none_or(has_ended)
    }
}
