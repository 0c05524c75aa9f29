//! The life of a partition's log: opened, offline, closed.

use super::*;

impl Partition {
    /// The log is open, and the partition assumes its role from the metadata. A partition that was removed meanwhile
    /// returns the log.
    pub fn opened(&self, mut log: Log, context: PartitionContext<'_>) -> Result<PartitionEffects, Box<Log>> {
        self.recover_mirrored(&mut log, context.now.wall);
        log.forget_recovery();
        let mut inner = self.inner.lock();
        if matches!(inner.role, Role::Gone { .. }) {
            return Err(Box::new(log));
        }
        log.set_config(inner.config.log.clone());
        self.save(&log);
        self.may_be_unchecked.store(log.is_unchecked(), Ordering::Relaxed);
        inner.log = Some(log);
        inner.checkpoint_owed = false;
        Ok(inner.assume_role(&self.name, context))
    }

    /// The log cannot be used. `None`: the partition has been removed.
    pub fn failed(&self, reason: String) -> Option<PartitionEffects> {
        let mut inner = self.inner.lock();
        match inner.role {
            Role::Gone { .. } => None,
            _ => Some(inner.go_offline(reason)),
        }
    }

    /// The log has ended, by itself or with its directory: the partition is offline. `None`: it has not.
    pub fn failed_with_log(&self, reason: String) -> Option<PartitionEffects> {
        let mut inner = self.inner.lock();
        let has_ended = inner.log.as_ref().is_some_and(|log| log.failure().is_some());
        has_ended.then(|| inner.go_offline(reason))
    }

    /// Whether the log has ended by itself, in a directory that serves on.
    pub fn has_lost_log(&self) -> bool {
        self.inner.lock().log.as_ref().is_some_and(|log| log.failure().is_some() && log.log_dir().failure().is_none())
    }

    /// Whether the partition has memory to give back, a transaction that may hang, or a failure of its log that it has not noticed.
    pub fn needs_tidying(&self) -> bool {
        let inner = self.inner.lock();
        let is_offline = matches!(inner.role, Role::Offline(_));
        let needs_care = |log: &Log| if log.failure().is_some() { !is_offline } else { log.is_in_use() };
        inner.cold_readers.is_some() || inner.log.as_ref().is_some_and(needs_care)
    }

    /// Returns whether the log, which could not be opened for lack of room, is to be opened again.
    pub fn try_again(&self) -> bool {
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

    /// Whether this broker has replayed the record that moved the partition to other brokers.
    pub fn has_seen_move(&self) -> bool {
        matches!(self.inner.lock().role, Role::Gone { is_moved: true, is_replayed: true })
    }

    /// Closes a partition that was deleted, or moved to other brokers: then `moved` is its present registration, by
    /// which requests that wait find its leader. Returns the log, if it was open, and whether it is being opened at
    /// this moment.
    pub fn close(&self, moved: Option<&Arc<PartitionRegistration>>, is_replayed: bool) -> (Option<Log>, bool, Wake) {
        let mut inner = self.inner.lock();
        let was_opening = matches!(inner.role, Role::Opening);
        inner.role = Role::Gone { is_moved: moved.is_some(), is_replayed };
        if let Some(registration) = moved {
            inner.registration = registration.clone();
        }
        self.forget_checkpoint();
        let error = inner.refusal().code;
        let wake = inner.drain(error);
        (inner.log.take(), was_opening, wake)
    }

    /// Runs an upkeep operation on the open log, on the disk pool. A storage error takes the partition offline.
    pub fn with_log<T>(&self, work: impl FnOnce(&mut Log) -> Result<T, LogError>) -> Option<T> {
        self.with_log_and(|_| (), |log, ()| work(log))
    }

    /// As [`Partition::with_log`], for work that only gives memory back. The periodic passes take no notice, unless it fails.
    pub fn tidy_log(&self, work: impl FnOnce(&mut Log) -> Result<(), LogError>) {
        let result = self.lock_end().unlisted().log.as_mut().map(work);
        if let Some(failed @ Err(_)) = result {
            self.with_log(|_| failed);
        }
    }

    /// As [`Partition::with_log`], with a `fact` about the partition at the same moment.
    pub(super) fn with_log_and<F, T>(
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
                self.save(log);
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

    /// Closes the log for a clean shutdown. Returns the last flush, which `flushed` completes.
    pub fn shut_down(&self, now: Now) -> Result<Option<FlushJob>, LogError> {
        let mut inner = self.lock_end();
        inner.store_acknowledged_end(&self.name);
        let result = match &mut inner.log {
            Some(log) => {
                let result = log.begin_close(now.wall);
                self.save(log);
                result
            }
            None => Ok(None),
        };
        let wake = inner.drain(ErrorCode::NotLeaderOrFollower);
        inner.role = Role::offline("the broker is shutting down");
        drop(inner);
        wake.fire();
        result
    }
}

impl PartitionState {
    pub(super) fn go_offline(&mut self, reason: String) -> PartitionEffects {
        let wake = self.drain(ErrorCode::KafkaStorageError);
        self.role = Role::offline(reason);
        PartitionEffects { wake, ..PartitionEffects::default() }
    }

    /// Answers all requests that wait. Fetches read again, and get the error.
    pub(super) fn drain(&mut self, error: ErrorCode) -> Wake {
        self.commits = None;
        let produces = self.produces.drain().into_iter().chain(self.flushes.drain());
        let produces = produces.map(|waiter| (waiter, error)).collect();
        let deletions = self.deletions.drain().into_iter();
        let deletions = deletions.map(|waiter| (waiter, DeletedRecords::failed(error))).collect();
        Wake { produces, deletions, fetches: self.notify(PartitionEvent::Role) }
    }
}
