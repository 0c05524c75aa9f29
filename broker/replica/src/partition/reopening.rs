//! A partition whose log is not open although its log directory serves: it is opened again.

use super::*;

impl Partition {
    /// Whether the partition is offline. `true` while it is locked by others.
    pub fn may_be_offline(&self) -> bool {
        self.inner.try_lock().is_none_or(|inner| matches!(inner.role, Role::Offline(_)))
    }

    /// Whether the log could not be opened, or has ended by itself. `false` while the partition is locked by others.
    pub fn is_to_be_reopened(&self) -> bool {
        self.inner.try_lock().is_some_and(|inner| inner.is_offline_alone())
    }

    /// The directory of a log that has ended by itself, while its log directory serves on.
    pub fn ended_dir(&self) -> Option<std::path::PathBuf> {
        let inner = self.inner.lock();
        let log = inner.log.as_ref().filter(|_| inner.is_offline_alone())?;
        Some(log.dir().to_owned())
    }

    /// Takes out a log that has ended by itself. From now on the partition counts as being opened.
    pub fn take_ended(&self) -> Option<Log> {
        let mut inner = self.inner.lock();
        if !inner.is_offline_alone() {
            return None;
        }
        let log = inner.log.take()?;
        inner.role = Role::Opening;
        Some(log)
    }
}

impl PartitionState {
    fn is_offline_alone(&self) -> bool {
        let has_ended = |log: &Log| log.failure().is_some() && log.log_dir().failure().is_none();
        // A writer at the log's end works on its files.
        let is_free = self.end == LogEnd::Free;
        matches!(self.role, Role::Offline(_)) && is_free && self.log.as_ref().is_none_or(has_ended)
    }
}
