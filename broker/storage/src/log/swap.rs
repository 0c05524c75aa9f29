//! Swaps a cleaned segment in for its source segments: at once in memory, under the partition lock, and on disk by
//! renames that run without the lock.
//!
//! A crash between two renames must neither lose a source nor leave it beside the segment that replaces it. In this
//! example, the segments 0 and 100 are merged:
//!
//! ```text
//!                 old 0           old 100           new 0           recovery after a crash
//! before          0.log           100.log           0.log.cleaned   deletes the new segment
//! after step 1    0.log           100.log           0.log.swap      completes the swap
//! after step 2    0.log.deleted   100.log.deleted   0.log.swap      completes the swap
//! after step 3    0.log.deleted   100.log.deleted   0.log           deletes the old files
//! ```
//!
//! 1. Every `.cleaned` file is renamed to `.swap`, and the directory is synced. This is the commit point.
//! 2. The sources are renamed to `.deleted` and the new indexes to their final names, and the directory is synced.
//! 3. The new `.log` file gets its final name. It comes last because the `.swap` log is what shows recovery that a swap
//!    is unfinished.
//!
//! Meanwhile, readers of the new segment find its files under whichever name they have ([`PartitionDir::open`]).
//! Readers that have a source open continue to use it. A pending swap is completed before the log is truncated or
//! closed.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::error::StorageError;
use crate::log::{DeferredDelete, retention};
use crate::names::{CLEANED_SUFFIX, SWAP_SUFFIX};
use crate::partition_dir::{PartitionDir, SegmentSwap};
use crate::segment::LOG_SUFFIX;
use crate::{offset_index, producer_snapshot, time_index, txn_index};

/// The suffixes of a segment's files, in the order of renaming. The `.log` file is last, so that once it is renamed,
/// the indexes are too.
const SUFFIXES: [&str; 4] = [offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX, LOG_SUFFIX];

impl SegmentSwap {
    /// Performs the renames of the swap, unless they are already done. A failure other than a full disk or a lack of
    /// file descriptors takes the log or its log directory offline.
    pub fn complete(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        if self.is_complete {
            return Ok(());
        }
        assert_eq!(self.sources.first(), Some(&self.base), "a cleaned segment begins where its first source does");

        let rename = |from: String, to: String| {
            let from = dir.file(self.base, &from);
            let to = dir.file(self.base, &to);
            match dir.fs.rename(&from, &to) {
                // An earlier attempt already renamed this file, and then failed on a full disk.
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                result => dir.guard("renaming", || from, result),
            }
        };

        // After a failure, these steps must not be repeated once the new files have the first source's names, because
        // the new segment would then be deleted.
        if self.moved_sources.is_none() {
            if dir.journal_link().is_some_and(|link| self.sources.contains(&link.base)) {
                dir.leave_journal()?;
            }

            // Step 1: commit the swap.
            for suffix in SUFFIXES {
                rename(format!("{suffix}{CLEANED_SUFFIX}"), format!("{suffix}{SWAP_SUFFIX}"))?;
            }
            dir.sync_dir()?;

            // Step 2: move the sources away. A repair keeps the corrupt file instead of deleting it.
            if let Some(kept_as) = &self.kept_as {
                let old = dir.file(self.base, LOG_SUFFIX);
                match dir.fs.rename(&old, kept_as) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    result => dir.guard("renaming", || old, result)?,
                }
            }
            let mut moved = Vec::new();
            for source in &self.sources {
                retention::rename_deleted(dir, *source, &mut moved)?;
            }
            self.moved_sources = Some(moved);
        }
        for suffix in SUFFIXES.iter().filter(|suffix| **suffix != LOG_SUFFIX) {
            rename(format!("{suffix}{SWAP_SUFFIX}"), (*suffix).to_owned())?;
        }
        dir.sync_dir()?;

        // Step 3: give the new log file its final name.
        rename(format!("{LOG_SUFFIX}{SWAP_SUFFIX}"), LOG_SUFFIX.to_owned())?;
        dir.sync_dir()?;
        dir.set_swapping(None);
        self.is_complete = true;

        // The producer snapshots at the base offsets of the merged segments are no longer at a segment boundary.
        let merged = self.sources.iter().filter(|source| **source != self.base);
        merged.into_iter().try_for_each(|source| dir.remove(&dir.file(*source, producer_snapshot::SUFFIX)))
    }
}

/// A job that performs the renames of a segment swap, without the partition lock.
#[must_use = "the new segment's files have no names before it is run"]
#[derive(Debug)]
pub struct PendingSwap {
    pub(super) dir: Arc<PartitionDir>,
    pub(super) delay_ms: i64,
}

impl PendingSwap {
    /// Renames the files, and returns the job that deletes the source segments' files.
    pub fn run(self) -> Result<DeferredDelete, StorageError> {
        let Self { dir, delay_ms } = self;
        let mut step = dir.lock_cleaning();
        let mut files = Vec::new();
        if let Some(swap) = &mut *step {
            // If the log was deleted, its directory has been renamed, and there is nothing to swap.
            if !dir.is_closed() {
                swap.complete(&dir)?;
            }
            files = swap.moved_sources.take().unwrap_or_default();
        }
        *step = None;
        drop(step);
        Ok(DeferredDelete { dir, files, renamed: None, delay_ms })
    }
}
