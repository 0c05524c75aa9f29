//! Replaces segments by a cleaned one: in memory at once, with the partition's lock, and in the directory by renames that run
//! without it.
//!
//! 1. Every `.cleaned` file is renamed to `.swap`, and the directory is synced. From now on recovery completes the swap. Before,
//!    it removes the new segment, and the log is as it was before the cleaning.
//! 2. The sources are renamed to `.deleted` and the new indexes to their final names, and the directory is synced.
//! 3. The new log file is renamed to its final name. As long as a `.swap` log exists, files with its base offset and a final name
//!    are new, and other files in its range are old.
//!
//! Meanwhile readers of the new segment find its files by whichever name they have ([`PartitionDir::open`]). Readers with open
//! sources continue to use them. Before the log is truncated or closed, the swap is completed.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::error::StorageError;
use crate::log::{DeferredDelete, retention};
use crate::names::{CLEANED_SUFFIX, SWAP_SUFFIX};
use crate::partition_dir::{PartitionDir, SegmentSwap};
use crate::segment::LOG_SUFFIX;
use crate::{offset_index, producer_snapshot, time_index, txn_index};

/// All files of a segment. The log is last: once it has its final name, the others have theirs.
const SUFFIXES: [&str; 4] = [offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX, LOG_SUFFIX];

impl SegmentSwap {
    /// Renames the files, unless that is done. A failure ends the log or takes the log directory offline.
    pub fn complete(&mut self, dir: &PartitionDir) -> Result<(), StorageError> {
        if self.deleted.is_some() {
            return Ok(());
        }
        assert_eq!(self.sources.first(), Some(&self.base), "a cleaned segment begins where its first source does");
        let rename = |from: String, to: String| {
            let from = dir.file(self.base, &from);
            let to = dir.file(self.base, &to);
            match dir.fs.rename(&from, &to) {
                // An earlier attempt has renamed this file before the disk was full.
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                result => dir.guard("renaming", || from, result),
            }
        };
        for suffix in SUFFIXES {
            rename(format!("{suffix}{CLEANED_SUFFIX}"), format!("{suffix}{SWAP_SUFFIX}"))?;
        }
        dir.sync_dir()?;
        if let Some(kept_as) = &self.kept_as {
            let old = dir.file(self.base, LOG_SUFFIX);
            match dir.fs.rename(&old, kept_as) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => dir.guard("renaming", || old, result)?,
            }
        }
        let mut deleted = Vec::new();
        for source in &self.sources {
            retention::rename_deleted(dir, *source, &mut deleted)?;
        }
        for suffix in SUFFIXES.iter().filter(|suffix| **suffix != LOG_SUFFIX) {
            rename(format!("{suffix}{SWAP_SUFFIX}"), (*suffix).to_owned())?;
        }
        dir.sync_dir()?;
        rename(format!("{LOG_SUFFIX}{SWAP_SUFFIX}"), LOG_SUFFIX.to_owned())?;
        dir.sync_dir()?;
        dir.set_swapping(None);
        self.deleted = Some(deleted);
        // Removes the producer snapshots at the start of merged segments.
        let merged = self.sources.iter().filter(|source| **source != self.base);
        merged.into_iter().try_for_each(|source| dir.remove(&dir.file(*source, producer_snapshot::SUFFIX)))
    }
}

/// A job that completes a swap without the partition's lock.
#[must_use = "the new segment's files have no names before it is run"]
#[derive(Debug)]
pub struct PendingSwap {
    pub(super) dir: Arc<PartitionDir>,
    pub(super) delay_ms: i64,
}

impl PendingSwap {
    /// Renames the files. Returns a job that deletes those of the sources.
    pub fn run(self) -> Result<DeferredDelete, StorageError> {
        let Self { dir, delay_ms } = self;
        let mut step = dir.hold_cleaning();
        let mut files = Vec::new();
        if let Some(swap) = &mut *step {
            // The directory of a deleted log was renamed.
            if !dir.is_gone() {
                swap.complete(&dir)?;
            }
            files = swap.deleted.take().unwrap_or_default();
        }
        *step = None;
        drop(step);
        Ok(DeferredDelete { dir, files, renamed: None, delay_ms })
    }
}
