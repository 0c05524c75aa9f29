//! The checkpoint of the journal, which syncs the segments that a full half covers, so that it can be overwritten.
//!
//! The fsyncs are spread over the time in which the other half fills up to its middle. So they follow the load without
//! a timer, and never come as a burst that delays the journal's own writes.

use std::sync::{Arc, Weak};

use odradek_common::fs::File;

use super::link::JournalLink;
use crate::error::StorageError;
use crate::log_dir::LogDir;

/// The most segments that one call syncs, which keeps a job on the blocking pool short.
const SEGMENTS_AT_ONCE: usize = 32;

/// A segment that has entries in a half.
#[derive(Clone, Debug)]
pub(super) struct JournaledSegment {
    pub link: Arc<JournalLink>,
    pub file: Weak<dyn File>,
}

#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    /// The segments that have yet to be synced. One is removed only after its sync has succeeded, because the journal
    /// may have the only good copy of its bytes.
    pending: Vec<JournaledSegment>,
    total: usize,
    /// How many segments may still be pending at this point.
    allowed: usize,
    is_running: bool,
}

impl Checkpoint {
    pub fn begin(&mut self, segments: Vec<JournaledSegment>) {
        assert!(self.is_complete(), "a half is overwritten only after its checkpoint");
        self.total = segments.len();
        self.allowed = self.total;
        self.pending = segments;
    }

    pub fn is_complete(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records that the writer has used `written` of the `half_bytes` in its half.
    pub fn advance(&mut self, written: u64, half_bytes: u64) {
        let due = self.total as u64 * 2 * written / half_bytes;
        self.allowed = self.allowed.min(self.total.saturating_sub(due as usize));
    }

    fn next_due(&self) -> Option<&JournaledSegment> {
        self.pending.last().filter(|_| self.pending.len() > self.allowed)
    }
}

impl LogDir {
    /// Returns true if the journal's checkpoint is behind, in which case the caller must call
    /// [`LogDir::checkpoint_journal`]. Until that has returned, it returns false.
    pub fn claim_journal_checkpoint(&self) -> bool {
        let Some(journal) = &self.journal else { return false };
        let mut checkpoint = journal.checkpoint.lock();
        checkpoint.next_due().is_some() && !std::mem::replace(&mut checkpoint.is_running, true)
    }

    /// Syncs some of the segments that are due. Waits for the disk.
    pub fn checkpoint_journal(&self) -> Result<(), StorageError> {
        let Some(journal) = &self.journal else { return Ok(()) };
        let next = || journal.checkpoint.lock().next_due().cloned();
        let synced = std::iter::from_fn(next).take(SEGMENTS_AT_ONCE).try_for_each(|segment| {
            segment.link.sync_segment(&*journal.fs, self, Some(&segment.file))?;
            journal.checkpoint.lock().pending.pop();
            Ok(())
        });
        journal.checkpoint.lock().is_running = false;
        synced
    }
}
