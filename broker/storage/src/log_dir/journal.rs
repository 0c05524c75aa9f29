//! The journal of a log directory, which makes the appends to many logs durable with one write.
//!
//! The journal is only a cheaper fsync. An entry says that some bytes belong at some position of a segment. Every read
//! goes to the segments, and the journal is read only at a start after a crash ([`replay`]).
//!
//! An entry does not name its segment, but a [`link`]: an empty file beside the segment. The entry counts for as long as
//! that file exists. So there is one rule, which [`Journal::release`] implements: **before anything but an append
//! touches a linked segment, the segment is synced and its link is removed.**
//!
//! The journal has two files, its *halves*. [`writer`] fills one, while a [`checkpoint`] syncs the segments that the
//! other one covers, so that it can be overwritten. A log that cannot use the journal, for example because both halves
//! are full, syncs its own files.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod checkpoint;
mod frame;
pub(crate) mod link;
mod replay;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_common::fs::Fs;
use parking_lot::Mutex;

use self::checkpoint::Checkpoint;
pub use self::frame::check_journal;
use self::link::{JournalLink, LinkId};
pub(crate) use self::replay::replay;
use self::writer::JournalWriter;
pub use self::writer::{JournalEntry, JournalRound};
use crate::error::{SYNCING, StorageError};
use crate::log_dir::LogDir;

/// The names of the two halves. `journal-0` would be a partition's.
const FILES: [&str; 2] = ["journal.0", "journal.1"];

/// A disk that cannot spare this much for each half gets no journal.
const HALF_BYTES_MIN: u64 = 32 << 10;
/// The limit of a half, which bounds the time of a replay.
const HALF_BYTES_MAX: u64 = 128 << 20;
/// A log with more unsynced bytes syncs its segment instead, so that a large flow is written only once.
const ENTRY_BYTES_MAX: u64 = 256 << 10;

/// The journal of one log directory, for one run of a broker.
#[derive(Debug)]
pub(crate) struct Journal {
    fs: Arc<dyn Fs>,
    /// A random number that distinguishes this run's frames and links from those of any other.
    run: u64,
    half_bytes_max: u64,
    /// `None` until the first link is made, so that an idle directory and one with write caching have no journal files.
    writer: Mutex<Option<JournalWriter>>,
    checkpoint: Mutex<Checkpoint>,
    /// The link of each partition directory that has one.
    links: Mutex<BTreeMap<PathBuf, Arc<JournalLink>>>,
    next_link: AtomicU64,
}

impl Journal {
    /// Returns `None` if `bytes_max` is too small for a journal. Touches no file.
    pub fn new(fs: Arc<dyn Fs>, run: u64, bytes_max: u64) -> Option<Self> {
        let half_bytes_max = (bytes_max / 2).min(HALF_BYTES_MAX);
        (half_bytes_max >= HALF_BYTES_MIN).then(|| Self {
            fs,
            run,
            half_bytes_max,
            writer: Mutex::default(),
            checkpoint: Mutex::default(),
            links: Mutex::default(),
            next_link: AtomicU64::new(0),
        })
    }

    pub fn entry_bytes_max(&self) -> u64 {
        ENTRY_BYTES_MAX.min(self.half_bytes_max / 8)
    }

    /// Returns the link of the segment at `base` in the partition directory `path`, in place of the directory's
    /// previous link. It may be used once `path` has been synced. Returns `None` if the disk is full.
    pub fn link(&self, dir: &LogDir, path: &Path, base: i64) -> Result<Option<Arc<JournalLink>>, StorageError> {
        if let Some(link) = self.link_of(path).filter(|link| link.base == base && link.is_open()) {
            return Ok(Some(link));
        }
        self.release(dir, [path])?;

        // A link that finds no frame of its run after a crash counts as a sign of a lost journal.
        if !self.start(dir)? {
            return Ok(None);
        }
        let id = LinkId { run: self.run, number: self.next_link.fetch_add(1, Ordering::Relaxed) };
        let link = Arc::new(JournalLink::new(path, base, id));
        match link.create(&*self.fs) {
            Err(error) if odradek_common::fs::is_full(&error) => return Ok(None),
            created => dir.guard("creating", || link.path(), created)?,
        }
        self.links.lock().insert(path.to_owned(), link.clone());
        Ok(Some(link))
    }

    pub fn link_of(&self, path: &Path) -> Option<Arc<JournalLink>> {
        self.links.lock().get(path).cloned()
    }

    /// Makes these partition directories independent of the journal: syncs their linked segments, and durably removes
    /// the links, which voids their entries.
    pub fn release<'a>(&self, dir: &LogDir, paths: impl IntoIterator<Item = &'a Path>) -> Result<(), StorageError> {
        let links = Vec::from_iter(paths.into_iter().filter_map(|path| self.link_of(path)));
        link::release(&*self.fs, dir, &links)?;

        let mut all = self.links.lock();
        for link in links {
            if all.get(&link.dir).is_some_and(|current| Arc::ptr_eq(current, &link)) {
                all.remove(&link.dir);
            }
        }
        Ok(())
    }

    /// Releases all links and removes the files, for a clean shutdown. All logs must be closed.
    pub fn close(&self, dir: &LogDir) -> Result<(), StorageError> {
        let paths = Vec::from_iter(self.links.lock().keys().cloned());
        self.release(dir, paths.iter().map(PathBuf::as_path))?;
        *self.writer.lock() = None;
        remove_files(&*self.fs, dir)
    }
}

fn remove_files(fs: &dyn Fs, dir: &LogDir) -> Result<(), StorageError> {
    let mut has_removed = false;
    for path in FILES.map(|name| dir.path.join(name)) {
        if dir.guard("looking at", || path.clone(), fs.exists(&path))? {
            dir.guard("removing", || path.clone(), fs.remove_file(&path))?;
            has_removed = true;
        }
    }
    if has_removed { dir.guard(SYNCING, || dir.path.clone(), fs.sync_dir(&dir.path)) } else { Ok(()) }
}

/// Turns a missing file into `None`. Retention may have deleted a linked segment.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl LogDir {
    pub fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Syncs the segments in these partition directories that depend on the journal, and voids their entries. Each
    /// operation that needs this does it itself, but one call for many directories is faster.
    pub fn leave_journal<'a>(&self, paths: impl IntoIterator<Item = &'a Path>) -> Result<(), StorageError> {
        self.journal.as_ref().map_or(Ok(()), |journal| journal.release(self, paths))
    }
}
