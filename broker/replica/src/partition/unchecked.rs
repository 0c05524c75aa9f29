//! A partition whose log was opened from its summary, before its files are checked.
//!
//! The log checks them by itself at their first use. Appends do it before they take the partition's lock, on the disk pool.

use odradek_broker_storage::LogSummary;

use super::*;

impl Partition {
    /// Whether the next use of the log's files waits for the disk. Takes no lock once that has been false.
    pub fn is_unchecked(&self) -> bool {
        if !self.may_be_unchecked.load(Ordering::Relaxed) {
            return false;
        }
        let inner = self.inner.lock();
        let is_unchecked = inner.log.as_ref().is_some_and(Log::is_unchecked);
        self.may_be_unchecked.store(is_unchecked, Ordering::Relaxed);
        is_unchecked
    }

    /// Checks the files of an unchecked log, without the partition's lock. The next operation on the log gets a failure again.
    pub fn check_files(&self) {
        if self.is_unchecked() {
            let view = self.inner.lock().log.as_ref().map(Log::view);
            let _ = view.map(|view| view.check_files());
        }
    }

    /// Takes the partition offline if its log has ended and it has not noticed yet.
    pub fn failed_if_ended(&self) -> Option<PartitionEffects> {
        let mut inner = self.lock_end();
        let reason = inner.log.as_ref()?.failure()?.to_string();
        matches!(inner.role, Role::Leader(_) | Role::Follower(_)).then(|| inner.go_offline(reason))
    }

    /// The summary of its log, after a clean shutdown.
    pub fn summary(&self) -> Option<LogSummary> {
        self.inner.lock().log.as_ref()?.summary()
    }
}
