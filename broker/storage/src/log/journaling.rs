//! Flushing through the log directory's journal (`crate::log_dir::journal`), which needs no fsync of the log's own files.
//!
//! The journal covers only bytes at the end of the active segment. Crash recovery scans that segment, and rebuilds the
//! indexes, the leader epochs and the producer state from it. Everything else must be synced already, so the first
//! flush of a log, and the first after a roll, a truncation or a deletion of segments, is a [`FlushJob`](super::FlushJob).

use std::sync::Arc;

use odradek_common::time::Timestamp;

use crate::error::LogError;
use crate::log::{CompletedFlush, Log};
use crate::log_dir::journal::JournalEntry;
use crate::log_dir::journal::link::{self, JournalLink};

/// How far a linked segment is durable.
#[derive(Clone, Debug)]
pub(super) struct JournaledEnd {
    pub link: Arc<JournalLink>,
    pub bytes: u64,
}

/// What it takes to make a log durable.
#[derive(Debug)]
pub enum FlushMethod {
    Nothing,
    Journal(JournalEntry<CompletedFlush>),
    /// Call [`Log::flush_job`].
    Files,
}

impl Log {
    /// Decides how to flush the log. As with [`Log::flush_job`], only one flush may run at a time.
    pub fn flush_method(&mut self, now: Timestamp) -> FlushMethod {
        let has_only_appends =
            !self.names_unsynced && !self.dir_unsynced && self.recovery_point >= self.active_segment_base();
        let (Some(journal), Some(journaled)) = (&self.dir.log_dir.journal, self.journaled_end()) else {
            return FlushMethod::Files;
        };
        let bytes = journaled.bytes..self.active().size;
        if !has_only_appends || bytes.end - bytes.start >= journal.entry_bytes_max() || self.failure().is_some() {
            return FlushMethod::Files;
        }
        if bytes.is_empty() {
            return FlushMethod::Nothing;
        }

        let Ok(file) = self.active().file(&self.dir) else { return FlushMethod::Files };
        let entry = JournalEntry { link: journaled.link.clone(), file, bytes, completed: self.flush_result(false) };
        self.last_flush = now;
        FlushMethod::Journal(entry)
    }

    /// Returns how far the active segment is durable, if the journal may take its further bytes.
    pub(super) fn journaled_end(&self) -> Option<&JournaledEnd> {
        let journaled = self.journaled.as_ref()?;
        let is_usable = journaled.link.base == self.active().base && journaled.link.is_open();
        (is_usable && !self.config.write_caching).then_some(journaled)
    }

    /// Removes the links that made recovery report [`lacks_journal`](crate::RecoveryReport::lacks_journal). Call it
    /// once the possible loss has been reported, and before the log is used. Waits for the disk.
    pub fn forget_missing_journal(&self) -> Result<(), LogError> {
        if !self.recovery().lacks_journal {
            return Ok(());
        }
        let dir = &self.dir;
        for entry in dir.guard("listing", || dir.path.clone(), dir.fs.read_dir(&dir.path))? {
            if link::parse(&entry.name).is_some() {
                dir.remove(&dir.path.join(entry.name))?;
            }
        }
        Ok(dir.sync_dir()?)
    }
}
