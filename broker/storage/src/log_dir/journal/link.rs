//! A journal link: the empty file `<base offset>.<run>.<number>.journal.tmp` in a partition's directory. It says that
//! the journal entries with this run and number belong to the segment at that base offset.
//!
//! Storing this fact beside the segment keeps an entry from reaching any other file:
//!
//! - A log that is deleted and created again has no such link.
//! - Release 0.6.0 ignores the journal, but removes `.tmp` files when it opens a log, which voids the entries.
//! - A link for which the journal has no frames shows that the directory was separated from its journal.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use odradek_common::fs::{File, Fs, OpenMode};
use odradek_common::seeded_bugs::{Bug, active};
use parking_lot::{Mutex, MutexGuard};

use super::if_present;
use crate::descriptors::retry_until_descriptor_is_free;
use crate::error::{OPENING, SYNCING, StorageError};
use crate::log_dir::LogDir;
use crate::names::LOG_SUFFIX;

const SUFFIX: &str = ".journal.tmp";

/// Up to this many links are released with fsyncs of their own. More share two syncs of the whole file system.
const SYNCED_ALONE_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkId {
    pub run: u64,
    pub number: u64,
}

/// Returns the segment's base offset and the ID if `name` is that of a journal link.
pub(crate) fn parse(name: &str) -> Option<(i64, LinkId)> {
    let (base, rest) = name.strip_suffix(SUFFIX)?.split_once('.')?;
    let (run, number) = rest.split_once('.')?;
    Some((base.parse().ok()?, LinkId { run: u64::from_str_radix(run, 16).ok()?, number: number.parse().ok()? }))
}

#[derive(Debug)]
pub(crate) struct JournalLink {
    /// The partition's directory.
    pub dir: PathBuf,
    pub base: i64,
    pub id: LinkId,
    /// Cleared before the segment's last sync, which therefore covers the bytes of every entry that was collected
    /// while this was set.
    is_open: AtomicBool,
    /// True once that sync has succeeded. The lock is held during each sync of the segment, because the kernel reports
    /// a failed write to only one of two concurrent syncs.
    is_synced: Mutex<bool>,
    /// The first sequence number of the last half in which the link has an entry.
    pub(super) listed_in: AtomicU64,
}

impl JournalLink {
    pub(super) fn new(dir: &Path, base: i64, id: LinkId) -> Self {
        Self {
            dir: dir.to_owned(),
            base,
            id,
            is_open: AtomicBool::new(true),
            is_synced: Mutex::new(false),
            listed_in: AtomicU64::new(u64::MAX),
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.dir.join(format!("{:020}.{:016x}.{}{SUFFIX}", self.base, self.id.run, self.id.number))
    }

    pub(super) fn segment_path(&self) -> PathBuf {
        self.dir.join(format!("{:020}{LOG_SUFFIX}", self.base))
    }

    pub(super) fn create(&self, fs: &dyn Fs) -> io::Result<()> {
        fs.open(&self.path(), OpenMode::Create).map(drop)
    }

    /// Returns true if new entries may refer to this link.
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::SeqCst)
    }

    /// Excludes other syncs of the segment.
    pub fn lock_syncs(&self) -> MutexGuard<'_, bool> {
        self.is_synced.lock()
    }

    /// Syncs the segment, through `open` if it is still open, unless the link no longer needs that.
    pub(super) fn sync_segment(
        &self,
        fs: &dyn Fs,
        dir: &LogDir,
        open: Option<&Weak<dyn File>>,
    ) -> Result<(), StorageError> {
        let is_synced = self.lock_syncs();
        dir.check()?;
        if *is_synced {
            return Ok(());
        }
        let path = self.segment_path();
        let reopen = || retry_until_descriptor_is_free(&path, || fs.open(&path, OpenMode::ReadWrite));
        let file = open.and_then(Weak::upgrade).map_or_else(reopen, Ok);
        let Some(file) = dir.guard(OPENING, || path.clone(), if_present(file))? else { return Ok(()) };
        let synced = dir.calls.syncs.count(|| file.sync_data());
        if active(Bug::FailedCheckpointFrees) && open.is_some() {
            return Ok(());
        }
        dir.guard(SYNCING, || path, synced)
    }
}

/// Syncs the links' segments, and then removes the links durably. It may be repeated after a failure.
pub(super) fn release(fs: &dyn Fs, dir: &LogDir, links: &[Arc<JournalLink>]) -> Result<(), StorageError> {
    links.iter().for_each(|link| link.is_open.store(false, Ordering::SeqCst));
    let is_whole = links.len() > SYNCED_ALONE_MAX && dir.sync_file_system()?;
    for link in links {
        if !is_whole {
            link.sync_segment(fs, dir, None)?;
        }
        *link.lock_syncs() = true;
    }
    remove(fs, dir, links, is_whole)
}

/// Removes the links durably, with one sync of the whole file system if `is_whole` is true.
pub(super) fn remove(
    fs: &dyn Fs,
    dir: &LogDir,
    links: &[Arc<JournalLink>],
    is_whole: bool,
) -> Result<(), StorageError> {
    for link in links {
        dir.guard("removing", || link.path(), if_present(fs.remove_file(&link.path())))?;
        if !is_whole {
            dir.guard(SYNCING, || link.dir.clone(), if_present(fs.sync_dir(&link.dir)))?;
        }
    }
    if is_whole { dir.sync_file_system().map(drop) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_found_by_its_name() {
        let id = LinkId { run: 0xab, number: 7 };
        let path = JournalLink::new(Path::new("t-0"), 42, id).path();
        assert_eq!(path, Path::new("t-0/00000000000000000042.00000000000000ab.7.journal.tmp"));
        assert_eq!(path.file_name().and_then(|name| parse(name.to_str()?)), Some((42, id)));
        assert_eq!(parse("log-gaps.tmp"), None);
    }
}
