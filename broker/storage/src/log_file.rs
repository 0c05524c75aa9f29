//! The open files of logs, with a bounded number of descriptors for any number of segments.
//!
//! A segment does not keep its files open. Each is a [`LazyFile`], which opens the file when it is used. `OpenFiles`
//! keeps the most recently used files open, and closes others if there are too many. A reader can finish with a file
//! that was evicted.
//!
//! ```text
//! LazyFile (in a segment) --weak--> LogFile <--strong-- OpenFiles (one per broker)
//!                                      ^-----strong---- readers, for as long as they read
//! ```
//!
//! Looking up a file that is already open takes only the lock of its `LazyFile`.
//!
//! Readers read without that lock, possibly long after the lookup. An open file knows which of its bytes may be sent
//! without a CRC check ([`CheckedBytes`]). A short or failed read triggers a check of the segment.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use odradek_common::Uuid;
use odradek_common::fs::{Advice, File, is_full};
use odradek_common::time::{Instant, Timestamp};
use parking_lot::Mutex;

use crate::checked_bytes::CheckedBytes;
use crate::log_dir::LogDir;
use crate::open_files::{FileUsage, OpenFile};
use crate::partition_dir::UnsyncedFile;

/// An open file of a log.
#[derive(Debug)]
pub(crate) struct LogFile {
    file: Arc<dyn File>,
    path: PathBuf,
    log_dir: Arc<LogDir>,
    usage: FileUsage,
    /// True if the file was written since its last fsync.
    is_unsynced: AtomicBool,
    pub checked: Mutex<CheckedBytes>,
    /// True if a short read has already requested a check of the segment. Later readers hit the same end of file, and
    /// must not request another.
    was_found_short: AtomicBool,
    /// The number of `LazyFile`s that refer to this file. Releasing the last one closes it.
    slots: AtomicUsize,
}

/// A file of a segment that is opened on demand.
#[derive(Debug, Default)]
pub(crate) struct LazyFile(Mutex<LazyFileState>);

#[derive(Debug, Default)]
struct LazyFileState {
    file: Weak<LogFile>,
}

impl LazyFile {
    /// Returns the file, calling `open` if it is not open yet.
    pub fn get(
        &self,
        log_dir: &Arc<LogDir>,
        open: impl Fn() -> io::Result<(Arc<dyn File>, PathBuf)>,
    ) -> io::Result<Arc<dyn File>> {
        Ok(self.get_log_file(log_dir, open)?)
    }

    pub fn get_log_file(
        &self,
        log_dir: &Arc<LogDir>,
        open: impl Fn() -> io::Result<(Arc<dyn File>, PathBuf)>,
    ) -> io::Result<Arc<LogFile>> {
        let mut slot = self.0.lock();
        if let Some(file) = slot.file.upgrade() {
            file.usage.is_used.store(true, Ordering::Relaxed);
            return Ok(file);
        }
        let (file, path) = match open() {
            Err(error) if is_full(&error) => return Err(error),
            Err(error) => {
                // The whole disk may be gone, so the log directory is probed.
                log_dir.probes.request();
                return Err(error);
            }
            Ok(opened) => opened,
        };

        let file = Arc::new(LogFile {
            checked: Mutex::default(),
            file,
            path,
            log_dir: log_dir.clone(),
            usage: FileUsage::default(),
            is_unsynced: AtomicBool::new(false),
            was_found_short: AtomicBool::new(false),
            slots: AtomicUsize::new(1),
        });
        slot.file = Arc::downgrade(&file);
        log_dir.files.insert(file.clone());
        Ok(file)
    }

    /// Returns a handle for a later fsync of this file, which reopens it at `path` if it has been closed by then.
    pub fn unsynced(&self, path: PathBuf) -> UnsyncedFile {
        match self.0.lock().file.upgrade() {
            Some(file) => UnsyncedFile::open(path, &(file as Arc<dyn File>)),
            None => UnsyncedFile::new(path),
        }
    }

    /// Drops this reference to the file. The file is closed when no other `LazyFile` and no reader uses it.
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
    /// Returns a second `LazyFile` that shares the open file.
    fn clone(&self) -> Self {
        let slot = self.0.lock();
        if let Some(file) = slot.file.upgrade() {
            file.slots.fetch_add(1, Ordering::AcqRel);
        }
        Self(Mutex::new(LazyFileState { file: slot.file.clone() }))
    }
}

impl Drop for LazyFile {
    /// Closes the file promptly, because a deleted file's disk space is freed only when its descriptor is closed.
    fn drop(&mut self) {
        self.release();
    }
}

impl OpenFile for LogFile {
    fn usage(&self) -> &FileUsage {
        &self.usage
    }

    fn must_stay_open(&self) -> bool {
        self.is_unsynced.load(Ordering::Relaxed)
    }
}

impl LogFile {
    pub fn now(&self) -> Instant {
        self.log_dir.now()
    }

    fn handle_read_result(&self, offset: u64, len: usize, result: io::Result<usize>) -> io::Result<usize> {
        let bytes = offset..offset.saturating_add(len as u64);
        match &result {
            // Readers request only bytes that the log had at their lookup, so end of file means that the file was
            // truncated, possibly from outside.
            Ok(0) if len > 0 => {
                self.checked.lock().invalidate(offset..u64::MAX);
                if !self.was_found_short.swap(true, Ordering::Relaxed) {
                    self.log_dir.request_check_of_file(&self.path);
                }
            }
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.checked.lock().invalidate(bytes),
            Err(error) => {
                tracing::error!(
                    event = "disk.read_failed", recurring = %self.path.display(),
                    "reading {} at byte {offset} failed: {error}", self.path.display()
                );
                self.checked.lock().invalidate(bytes);
                self.log_dir.probes.request();
                self.log_dir.request_check_of_file(&self.path);
            }
        }
        result
    }
}

impl File for LogFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.handle_read_result(
            offset,
            buffer.len(),
            self.log_dir.calls.reads.count(|| self.file.read_at(buffer, offset)),
        )
    }

    fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.handle_read_result(offset, buffer.len(), self.file.read_at_now(buffer, offset))
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.is_unsynced.store(true, Ordering::Relaxed);
        self.log_dir.calls.writes.count(|| self.file.write_all_at(buffers, offset))?;
        self.checked.lock().on_write(offset, self.now());
        let len: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        self.log_dir.write_backs.queue_completed_pieces(&self.file, &self.path, offset..offset + len as u64);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.is_unsynced.store(true, Ordering::Relaxed);
        self.checked.lock().on_truncate(len);
        self.log_dir.calls.writes.count(|| self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        // The flag is cleared before the fsync, so that a concurrent write, which the fsync may miss, sets it again.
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

    fn is_cached(&self, offset: u64, len: usize) -> bool {
        self.file.is_cached(offset, len)
    }

    fn is_verified(&self, offset: u64, len: usize) -> bool {
        self.checked.lock().covers(offset..offset + len as u64, self.now())
    }

    /// Stops trusting the file's bytes and requests a check. The next read then verifies its range, and marks the
    /// corruption.
    fn report_corruption(&self) {
        self.checked.lock().invalidate(0..u64::MAX);
        self.log_dir.request_check_of_file(&self.path);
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
