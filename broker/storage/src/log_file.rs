//! The open files of logs, with a bounded number of descriptors for any number of segments.
//!
//! A segment does not keep its files open. Each is a [`LazyFile`], which opens the file when it is used. `OpenFiles` keeps the
//! files that were used last and closes others if there are too many. A reader can finish with a file that was closed here.
//!
//! ```text
//! LazyFile (in a segment) --weak--> LogFile <--strong-- OpenFiles (one of the process)
//!                                      ^-----strong---- readers, for as long as they read
//! ```
//!
//! Access to an open file takes only the lock of its `LazyFile`.
//!
//! Readers read without locks, possibly long after the lookup. Their failures are stored with the file ([`FileFailures`]), which
//! then stays open, so that the next lookup knows them.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use odradek_common::Uuid;
use odradek_common::fs::{Advice, File, is_full};
use odradek_common::time::Timestamp;
use parking_lot::Mutex;

use crate::error::KNOWN_FAILURE;
use crate::file_failures::FileFailures;
use crate::log_dir::LogDir;
use crate::open_files::{FileUsage, OpenFile};
use crate::partition_dir::Unsynced;

/// An open file of a log.
#[derive(Debug)]
pub(crate) struct LogFile {
    file: Arc<dyn File>,
    path: PathBuf,
    log_dir: Arc<LogDir>,
    usage: FileUsage,
    /// Written since the last sync.
    is_unsynced: AtomicBool,
    refusals: FileFailures,
    /// Number of `LazyFile`s that refer to this file. The last one closes it.
    slots: AtomicUsize,
}

/// A file of a segment that is opened on demand.
#[derive(Debug, Default)]
pub(crate) struct LazyFile(Mutex<LazyFileState>);

#[derive(Debug, Default)]
struct LazyFileState {
    file: Weak<LogFile>,
    /// Failures of a file that cannot be opened.
    refusals: Option<Arc<FileFailures>>,
}

impl LazyFile {
    /// Returns the file. Calls `open` if it is not open.
    pub fn get(
        &self,
        log_dir: &Arc<LogDir>,
        open: impl Fn() -> io::Result<(Arc<dyn File>, PathBuf)>,
    ) -> io::Result<Arc<dyn File>> {
        let mut slot = self.0.lock();
        if let Some(file) = slot.file.upgrade() {
            file.usage.is_used.store(true, Ordering::Relaxed);
            return Ok(file);
        }
        let (file, path) = match open() {
            Err(error) if is_full(&error) => return Err(error),
            Err(error) => {
                slot.refusals.get_or_insert_with(|| Arc::new(FileFailures::of_unopened())).on_open_failed(log_dir);
                return Err(error);
            }
            Ok(opened) => opened,
        };
        slot.refusals = None;
        let file = Arc::new(LogFile {
            refusals: FileFailures::new(file.page_bytes()),
            file,
            path,
            log_dir: log_dir.clone(),
            usage: FileUsage::default(),
            is_unsynced: AtomicBool::new(false),
            slots: AtomicUsize::new(1),
        });
        slot.file = Arc::downgrade(&file);
        log_dir.files.insert(file.clone());
        Ok(file)
    }

    /// Whether the file cannot be opened although its log directory works.
    pub fn is_given_up(&self) -> bool {
        self.0.lock().refusals.as_ref().is_some_and(|refusals| refusals.is_given_up())
    }

    /// The end of the first unreadable page from `position` on, if it is given up.
    pub fn end_of_gap(&self, position: u64) -> Option<u64> {
        let file = self.0.lock().file.upgrade()?;
        file.refusals.end_of_gap(position)
    }

    /// The first position in this range that must not be read now.
    pub fn forbidden(&self, log_dir: &LogDir, offset: u64, len: usize) -> Option<u64> {
        let file = self.0.lock().file.upgrade()?;
        file.refusals.forbidden(log_dir, offset, len)
    }

    /// A handle for a later sync of this file, whose path is `path`. The file may be closed before.
    pub fn unsynced(&self, path: PathBuf) -> Unsynced {
        match self.0.lock().file.upgrade() {
            Some(file) => Unsynced::open(path, &(file as Arc<dyn File>)),
            None => Unsynced::new(path),
        }
    }

    /// Closes the file, once its last reader has finished.
    pub fn release(&self) {
        let file = std::mem::take(&mut self.0.lock().file).upgrade();
        if let Some(file) = file
            && file.slots.fetch_sub(1, Ordering::AcqRel) == 1
        {
            file.log_dir.files.remove(&*file);
        }
    }
}

impl Clone for LazyFile {
    /// Both refer to the same open file.
    fn clone(&self) -> Self {
        let slot = self.0.lock();
        if let Some(file) = slot.file.upgrade() {
            file.slots.fetch_add(1, Ordering::AcqRel);
        }
        Self(Mutex::new(LazyFileState { file: slot.file.clone(), refusals: slot.refusals.clone() }))
    }
}

impl Drop for LazyFile {
    /// The file may be deleted. Its disk space is freed when the descriptor is closed.
    fn drop(&mut self) {
        self.release();
    }
}

impl OpenFile for LogFile {
    fn usage(&self) -> &FileUsage {
        &self.usage
    }

    fn must_stay_open(&self) -> bool {
        self.is_unsynced.load(Ordering::Relaxed) || self.refusals.is_any()
    }
}

impl LogFile {
    /// Reads up to the first unreadable page.
    fn read(
        &self,
        buffer: &mut [u8],
        offset: u64,
        read: impl FnOnce(&mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let readable = match self.refusals.forbidden(&self.log_dir, offset, buffer.len()) {
            Some(from) if from <= offset => {
                return Err(io::Error::new(KNOWN_FAILURE, "the disk could not read these bytes before"));
            }
            Some(from) => (from - offset) as usize,
            None => buffer.len(),
        };
        let result = read(buffer.split_at_mut(readable).0);
        match &result {
            Ok(len) => self.refusals.on_read(offset, *len),
            Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Err(error) => {
                tracing::error!(
                    event = "disk.read_failed",
                    "reading {} at byte {offset} failed: {error}",
                    self.path.display()
                );
                self.refusals.on_read_failed(&self.log_dir, offset);
            }
        }
        result
    }
}

impl File for LogFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read(buffer, offset, |buffer| self.log_dir.calls.reads.count(|| self.file.read_at(buffer, offset)))
    }

    fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read(buffer, offset, |buffer| self.file.read_at_now(buffer, offset))
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.is_unsynced.store(true, Ordering::Relaxed);
        self.log_dir.calls.writes.count(|| self.file.write_all_at(buffers, offset))?;
        let len: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        self.log_dir.write_backs.note(&self.file, &self.path, offset..offset + len as u64);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.is_unsynced.store(true, Ordering::Relaxed);
        self.log_dir.calls.writes.count(|| self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        // Reset before the sync, because it may not include concurrent writes.
        self.is_unsynced.store(false, Ordering::Relaxed);
        self.log_dir.calls.syncs.count(|| self.file.sync_data())
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) -> io::Result<()> {
        self.file.advise(offset, len, advice)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.file.next_data(offset)
    }

    fn page_bytes(&self) -> u64 {
        self.file.page_bytes()
    }

    fn growth_step(&self) -> u64 {
        self.file.growth_step()
    }

    fn is_cached(&self, offset: u64, len: usize) -> bool {
        self.file.is_cached(offset, len)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.descriptor()
    }

    fn disk(&self) -> Option<Uuid> {
        Some(self.log_dir.id)
    }

    fn modified(&self) -> Option<Timestamp> {
        self.file.modified()
    }
}
