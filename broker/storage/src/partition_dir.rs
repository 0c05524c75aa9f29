//! The directory of one partition's log. It names and opens the log's files, and turns their I/O errors into a failure
//! of this log or of the whole log directory.
//!
//! Segments are compacted and deleted without the partition lock. This module also holds the state through which that
//! background work and the log's own operations exclude each other.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use odradek_common::Offset;
use odradek_common::fs::{File, Fs, OpenMode, is_unreadable, write_file_atomically};
use parking_lot::{Mutex, MutexGuard};

use crate::checkpoints::has_unreadable_end;
use crate::descriptors::retry_until_descriptor_is_free;
use crate::error::{Corruption, LogError, OPENING, READING, SYNCING, StorageError};
use crate::gaps::{self, LogGaps};
use crate::log_dir::LogDir;
use crate::log_dir::journal::link::JournalLink;
use crate::marks::DamageMarks;
use crate::names::{CLEANED_SUFFIX, SWAP_SUFFIX};

/// An offset gap between segments of at least this size does not count as missing records. A follower of a compacted
/// log leaves such a gap when the skipped offsets exceed what one segment can span.
const SKIPPED_OFFSETS_MIN: i64 = 1 << 30;

/// Access to the files of one log.
#[derive(Debug)]
pub(crate) struct PartitionDir {
    pub fs: Arc<dyn Fs>,
    pub path: PathBuf,
    pub log_dir: Arc<LogDir>,
    /// A suffix for all segment file names. It is empty, except in a handle for temporary files such as a compaction's
    /// `.cleaned` segment.
    name_suffix: &'static str,
    state: Arc<PartitionDirState>,
}

/// The state that a log shares with background work on its files, such as compaction, retention and flushes.
#[derive(Debug)]
struct PartitionDirState {
    /// True once the log was closed or deleted. Its directory may have been renamed, and another log may use the path.
    is_closed: AtomicBool,
    /// The number of truncations so far. The result of a flush or compaction that began before a truncation is
    /// discarded.
    truncations: AtomicU64,
    /// The compaction horizon. For a log without a gaps file, this is the only copy.
    horizon: AtomicI64,
    /// Failure, damage marks and offset gaps. They are allocated on first use, because few logs have any.
    faults: OnceLock<Box<LogFaults>>,
    /// The cleaning lock, held during each step of a compaction or segment deletion, which run without the partition
    /// lock. While it is held, the directory is not renamed and the log is not truncated. The value is the pending
    /// swap: a segment that has replaced others in memory, but not yet on disk.
    cleaning: Mutex<Option<Box<SegmentSwap>>>,
    /// The base offset of the segment whose swap is pending, or -1 if there is none.
    swapping: AtomicI64,
    /// True if the log was opened from its clean shutdown summary, and its files have not passed verification yet.
    has_unverified_files: AtomicBool,
    /// The deferred verification of the files, until it has succeeded. The lock is held while it runs.
    check: Mutex<Option<Box<dyn FileCheck>>>,
    /// Held while a flush makes a journal link, which must not appear after a truncation has begun, or in a directory
    /// that belongs to another log by then.
    linking: Mutex<()>,
}

#[derive(Debug, Default)]
struct LogFaults {
    /// The error that took this log offline, while its log directory stayed online.
    failure: OnceLock<StorageError>,
    marks: Mutex<DamageMarks>,
    /// The marks as stored in the file `damaged-offsets`, or `None` if its content is unknown.
    stored_marks: Mutex<Option<DamageMarks>>,
    /// The content of `log-gaps.tmp`, or `None` if the log has no valid one.
    gaps: Mutex<Option<LogGaps>>,
}

/// A deferred check that compares a log's files with the summary from which the log was opened.
pub(crate) trait FileCheck: Send + std::fmt::Debug {
    fn run(&self, dir: &PartitionDir) -> Result<(), StorageError>;
}

/// A segment swap whose file renames are still pending. `log::swap` performs them.
#[derive(Debug)]
pub(crate) struct SegmentSwap {
    /// The base offset of the new segment, which is also that of the first segment that it replaces.
    pub base: i64,
    pub sources: Vec<i64>,
    /// For a repair, the path under which the old `.log` file is kept instead of being deleted.
    pub kept_as: Option<PathBuf>,
    /// The `.deleted` files of the replaced segments, or `None` until all their files have been renamed.
    pub moved_sources: Option<Vec<PathBuf>>,
    pub is_complete: bool,
}

impl Default for PartitionDirState {
    fn default() -> Self {
        Self {
            is_closed: AtomicBool::default(),
            truncations: AtomicU64::default(),
            horizon: AtomicI64::default(),
            faults: OnceLock::default(),
            cleaning: Mutex::default(),
            swapping: AtomicI64::new(-1),
            has_unverified_files: AtomicBool::default(),
            check: Mutex::default(),
            linking: Mutex::default(),
        }
    }
}

impl PartitionDir {
    pub fn new(fs: Arc<dyn Fs>, mut path: PathBuf, log_dir: Arc<LogDir>) -> Self {
        // The path stays in memory for every partition, even an idle one, so spare capacity is freed.
        path.shrink_to_fit();
        Self { fs, path, log_dir, name_suffix: "", state: Arc::default() }
    }

    /// Returns a handle for the same directory that appends `tail` to all segment file names.
    pub fn with_name_suffix(&self, tail: &'static str) -> Self {
        let Self { fs, path, log_dir, state, .. } = self;
        Self { fs: fs.clone(), path: path.clone(), log_dir: log_dir.clone(), name_suffix: tail, state: state.clone() }
    }

    /// Returns how often the log has been truncated. Background work compares this count to detect that its result is
    /// outdated.
    pub fn truncations(&self) -> u64 {
        self.state.truncations.load(Ordering::Acquire)
    }

    /// Sets the truncation count. A log that replaces another starts above that log's count, so that flushes of the old
    /// log that are still running are discarded.
    pub fn start_truncations_at(&self, count: u64) {
        self.state.truncations.store(count, Ordering::Release);
    }

    /// Aborts a running compaction, which would otherwise read past the end of a truncated file and report a disk
    /// failure. Call it before a truncation, and hold the returned lock during it.
    pub fn begin_truncation(&self) -> MutexGuard<'_, Option<Box<SegmentSwap>>> {
        let guard = self.lock_cleaning();
        let _no_link = self.state.linking.lock();
        self.state.truncations.fetch_add(1, Ordering::AcqRel);
        guard
    }

    /// Marks the log as closed, waits for the current compaction step, and prevents further ones, which could create
    /// files in the directory of a new topic with the same name. Call it before the log is closed or deleted.
    pub fn end_cleaning(&self) -> MutexGuard<'_, Option<Box<SegmentSwap>>> {
        self.state.is_closed.store(true, Ordering::Release);
        // The deferred verification may modify files too, so it is waited for or cancelled.
        drop(self.state.check.lock().take());
        drop(self.state.linking.lock());
        self.lock_cleaning()
    }

    pub fn journal_link(&self) -> Option<Arc<JournalLink>> {
        self.log_dir.journal.as_ref()?.link_of(&self.path)
    }

    /// Links the segment at `base` to the journal, unless the log is closed or has been truncated more than
    /// `truncations` times. The link may be used once the directory has been synced.
    pub fn link_to_journal(&self, base: i64, truncations: u64) -> Result<Option<Arc<JournalLink>>, StorageError> {
        let Some(journal) = &self.log_dir.journal else { return Ok(None) };
        let _linking = self.state.linking.lock();
        // Another file system may not be mounted yet when the journal is replayed.
        if self.is_closed() || self.truncations() != truncations || !self.is_in_log_dir() {
            return Ok(None);
        }
        match journal.link(&self.log_dir, &self.path, base) {
            Err(error) if error.is_full() => Ok(None),
            linked => linked.inspect_err(|error| self.fail_log(error)),
        }
    }

    /// Syncs the segment that depends on the journal, if any, and voids its entries. Call it before anything but an
    /// append or a deletion changes that segment.
    pub fn leave_journal(&self) -> Result<(), StorageError> {
        self.log_dir.leave_journal([&*self.path]).inspect_err(|error| self.fail_log(error))
    }

    /// Returns false if the directory is a symbolic link to another place, or if that is unknown.
    pub fn is_in_log_dir(&self) -> bool {
        let paths = self.fs.real_path(&self.path).ok().zip(self.fs.real_path(&self.log_dir.path).ok());
        paths.is_some_and(|(own, log_dir)| own.parent() == Some(&log_dir))
    }

    /// Returns true if the log was closed or deleted.
    pub fn is_closed(&self) -> bool {
        self.state.is_closed.load(Ordering::Acquire)
    }

    /// Takes the cleaning lock, which keeps the log from being truncated, closed or renamed. It guards the pending
    /// segment swap, if any.
    pub fn lock_cleaning(&self) -> MutexGuard<'_, Option<Box<SegmentSwap>>> {
        self.state.cleaning.lock()
    }

    /// Sets the base offset of the segment whose files are being renamed by a swap, or `None` when the swap is
    /// complete.
    pub fn set_swapping(&self, base: Option<i64>) {
        self.state.swapping.store(base.unwrap_or(-1), Ordering::Release);
    }

    /// Opens a file of a segment. During a swap, the file may be named `.cleaned`, `.swap` or have its final name. The
    /// names are tried in the order of the renames, so that a concurrent rename cannot hide the file.
    pub fn open(&self, base: i64, suffix: &str, mode: OpenMode) -> io::Result<(Arc<dyn File>, PathBuf)> {
        if self.name_suffix.is_empty() && self.state.swapping.load(Ordering::Acquire) == base {
            for tail in [CLEANED_SUFFIX, SWAP_SUFFIX] {
                let path = self.path.join(format!("{base:020}{suffix}{tail}"));
                match self.fs.open(&path, OpenMode::ReadWrite) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    result => return Ok((result?, path)),
                }
            }
        }
        let path = self.file(base, suffix);
        Ok((self.fs.open(&path, mode)?, path))
    }

    /// Returns the path of a segment's file, such as `00000000000000000042.log`.
    pub fn file(&self, base: i64, suffix: &str) -> PathBuf {
        self.path.join(format!("{base:020}{suffix}{}", self.name_suffix))
    }

    pub fn sync_dir(&self) -> Result<(), StorageError> {
        self.guard("syncing", || self.path.clone(), self.fs.sync_dir(&self.path))
    }

    /// Converts the result of an I/O operation like [`LogDir::guard`]. An error that affects only this partition takes
    /// its log offline, because the state in memory may be ahead of the files. A segment that merely cannot be opened
    /// or read does not.
    pub fn guard<T>(
        &self,
        operation: &'static str,
        path: impl FnOnce() -> PathBuf,
        result: io::Result<T>,
    ) -> Result<T, StorageError> {
        let result = match result {
            Err(error) if operation == "writing" && is_unreadable(&error) => {
                return Err(self.fail_write(path(), &error));
            }
            result => self.log_dir.guard(operation, path, result),
        };
        if let Err(error) = &result
            && error.affects_only_partition()
            && !self.lacks_only_a_segment(error)
        {
            self.fail_log(error);
        }
        result
    }

    /// Handles a write that failed with a read error. An append reads the file's last block unless it is cached. If
    /// that block is unreadable, only this log goes offline, and otherwise the whole log directory.
    fn fail_write(&self, path: PathBuf, error: &io::Error) -> StorageError {
        // One call appends to both indexes and reports the offset index's path, so the time index may be the cause.
        let time_index = path.extension().is_some_and(|it| it == "index").then(|| path.with_extension("timeindex"));
        let is_cause = |path: &PathBuf| self.fs.open(path, OpenMode::Read).is_ok_and(|file| has_unreadable_end(&*file));
        let failure = match [path.clone()].into_iter().chain(time_index).find(is_cause) {
            Some(unreadable) => self.log_dir.fail(READING, unreadable, error),
            None => self.log_dir.fail("writing", path, error),
        };
        self.fail_log(&failure);
        failure
    }

    /// Returns true if the error only means that one segment cannot be opened or read. That fails the segment's readers
    /// but not the log, unless the partition's whole directory is missing.
    fn lacks_only_a_segment(&self, error: &StorageError) -> bool {
        let is_segment = error.path.extension().is_some_and(|extension| extension == "log");
        [OPENING, READING].contains(&error.operation) && is_segment && self.fs.exists(&self.path).unwrap_or(false)
    }

    /// Takes this log offline if `failure` affects only this partition. Use it when the files may no longer match the
    /// state in memory, as after an interrupted change.
    pub fn fail_log(&self, failure: &StorageError) {
        if failure.affects_only_partition() {
            self.take_offline(failure);
        }
    }

    /// Takes this log offline until it is reopened, whatever the kind of `failure`.
    pub(crate) fn take_offline(&self, failure: &StorageError) {
        if self.faults().failure.set(failure.clone()).is_ok() {
            self.log_dir.findings.report_failed_log();
            tracing::error!(event = "replica.failed", "{failure}");
        }
    }

    /// Returns the error that took this log or its whole log directory offline.
    pub fn failure(&self) -> Option<&StorageError> {
        self.log_dir.failure().or_else(|| self.state.faults.get()?.failure.get())
    }

    /// Fails if the log or its log directory is offline. This is sufficient before an operation that uses no file.
    pub fn check_failure(&self) -> Result<(), StorageError> {
        self.failure().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// Fails if the log or its log directory is offline. Call it before an operation on the files. If the log was
    /// opened from its summary, the first call blocks while the files are verified.
    pub fn check(&self) -> Result<(), StorageError> {
        if self.has_unverified_files() {
            self.run_deferred_check()?;
        }
        self.check_failure()
    }

    /// Defers the verification of the log's files until their first use.
    pub fn defer_file_check(&self, check: Box<dyn FileCheck>) {
        *self.state.check.lock() = Some(check);
        self.state.has_unverified_files.store(true, Ordering::Release);
    }

    /// Returns true if the log was opened from its summary, and its files have not been verified yet or have failed
    /// verification.
    pub fn has_unverified_files(&self) -> bool {
        self.state.has_unverified_files.load(Ordering::Acquire)
    }

    /// Runs the deferred verification of the files. A mismatch takes the log offline. If disk space or file descriptors
    /// were lacking, the next call retries.
    fn run_deferred_check(&self) -> Result<(), StorageError> {
        let mut check = self.state.check.lock();
        self.check_failure()?;
        match &*check {
            Some(check) => check.run(self).inspect_err(|error| self.fail_log(error))?,
            None if self.has_unverified_files() => {
                let closed = io::Error::other("the log is closed");
                return Err(self.log_dir.error(OPENING, self.path.clone(), &closed));
            }
            None => {}
        }
        *check = None;
        self.state.has_unverified_files.store(false, Ordering::Release);
        Ok(())
    }

    fn faults(&self) -> &LogFaults {
        self.state.faults.get_or_init(Box::default)
    }

    /// Calls `read` with the log's damage marks. May return `None` instead if the log has never had any.
    pub fn read_marks<T>(&self, read: impl FnOnce(&DamageMarks) -> T) -> Option<T> {
        self.state.faults.get().map(|faults| read(&faults.marks.lock()))
    }

    pub fn has_marks(&self) -> bool {
        self.read_marks(|marks| !marks.is_empty()).unwrap_or(false)
    }

    pub fn change_marks(&self, change: impl FnOnce(&mut DamageMarks)) {
        change(&mut self.faults().marks.lock());
    }

    /// Removes the damage marks from `offset` on, after a truncation has removed those records.
    pub fn unmark_from(&self, offset: Offset) {
        if self.has_marks() {
            self.change_marks(|marks| marks.replace(offset..Offset(i64::MAX), Vec::new()));
        }
    }

    /// Returns the damage marks if they differ from the stored ones and need to be written.
    pub fn unstored_marks(&self) -> Option<DamageMarks> {
        let marks = self.read_marks(DamageMarks::clone)?;
        (self.faults().stored_marks.lock().as_ref() != Some(&marks)).then_some(marks)
    }

    pub fn set_stored_marks(&self, marks: Option<DamageMarks>) {
        *self.faults().stored_marks.lock() = marks;
    }

    pub fn horizon(&self) -> Offset {
        Offset(self.state.horizon.load(Ordering::Acquire))
    }

    /// Sets the compaction horizon in memory only, as for a log that has no stored one.
    pub fn assume_horizon(&self, horizon: Offset) {
        self.state.horizon.store(horizon.0, Ordering::Release);
    }

    /// Calls `read` with the log's compaction horizon and the offset gaps that Kafka's compaction left. Returns `None`
    /// if the gaps file is missing or unreadable.
    pub fn read_gaps<T>(&self, read: impl FnOnce(&LogGaps) -> T) -> Option<T> {
        self.state.faults.get()?.gaps.lock().as_ref().map(read)
    }

    pub fn has_stored_gaps(&self) -> bool {
        self.read_gaps(|_| ()).is_some()
    }

    pub fn gaps(&self) -> LogGaps {
        self.read_gaps(LogGaps::clone).unwrap_or_else(|| LogGaps { horizon: self.horizon(), ..LogGaps::default() })
    }

    /// Sets the in-memory copy of the gaps file, including the compaction horizon.
    pub fn set_gaps(&self, gaps: LogGaps) {
        self.assume_horizon(gaps.horizon);
        *self.faults().gaps.lock() = Some(gaps);
    }

    /// Copies the gaps and the compaction horizon from `other`, another handle for the same log's files.
    pub fn take_over_gaps(&self, other: &Self) {
        match other.read_gaps(LogGaps::clone) {
            Some(gaps) => self.set_gaps(gaps),
            None => self.assume_horizon(other.horizon()),
        }
    }

    /// Writes the gaps file durably unless the log is closed, and then updates the in-memory copy. The caller must hold
    /// the cleaning lock, which serialises the file's writers.
    pub fn store_gaps(&self, gaps: LogGaps) -> Result<(), StorageError> {
        // A closed or deleted log's directory may belong to another topic by now.
        if !self.is_closed() {
            let path = self.path.join(gaps::FILE);
            self.guard("writing", || path.clone(), write_file_atomically(&*self.fs, &path, gaps.encode().as_bytes()))?;
        }
        self.set_gaps(gaps);
        Ok(())
    }

    /// Requests a corruption check of the segment that contains `offset`.
    pub fn request_check(&self, offset: Offset) {
        self.log_dir.findings.request_check(&self.path, offset);
    }

    /// Returns true if `hole`, an offset range that no segment holds, may be lost records: it is not empty, not
    /// inherited from Kafka, and not a follower's jump beyond a segment's offset range.
    pub fn is_unexplained(&self, hole: &Range<Offset>) -> bool {
        (1..SKIPPED_OFFSETS_MIN).contains(&(hole.end.0 - hole.start.0))
            && !self.read_gaps(|gaps| gaps.is_inherited(hole)).unwrap_or(false)
    }

    /// Fails with a corruption error and requests a check if `hole`, an offset range that no segment holds, may be lost
    /// records.
    pub fn check_hole(&self, hole: Range<Offset>) -> Result<(), LogError> {
        if !self.is_unexplained(&hole) {
            return Ok(());
        }
        let reason = format!("the records from offset {} to {} are missing", hole.start, hole.end);
        Err(self.corruption(hole.start.0, 0, hole.start.0, reason))
    }

    /// Builds the error for corruption in the segment at `base`, and requests a check of that segment.
    pub fn corruption(&self, base: i64, position: u64, offset: i64, reason: String) -> LogError {
        self.request_check(Offset(offset));
        Corruption { file: self.file(base, ".log"), position, offset: Offset(offset), reason }.into()
    }

    /// Removes a file, if it exists.
    pub fn remove(&self, path: &Path) -> Result<(), StorageError> {
        match self.fs.remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => self.guard("removing", || path.to_owned(), result),
        }
    }
}

/// A file that needs an fsync.
#[derive(Debug)]
pub(crate) struct UnsyncedFile {
    path: PathBuf,
    /// The open file, if it has not been closed meanwhile. Otherwise it is reopened by path, and the kernel reports a
    /// failed write-back to the new descriptor if it still has the inode in memory.
    open: Option<Weak<dyn File>>,
}

impl UnsyncedFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path, open: None }
    }

    pub fn open(path: PathBuf, file: &Arc<dyn File>) -> Self {
        Self { path, open: Some(Arc::downgrade(file)) }
    }

    /// Syncs the file. A failure takes at least its log offline. A file that has been deleted meanwhile is skipped.
    pub fn sync(&self, dir: &PartitionDir) -> Result<(), StorageError> {
        let path = || self.path.clone();
        let file = match self.open.as_ref().and_then(Weak::upgrade) {
            Some(file) => file,
            None => match retry_until_descriptor_is_free(&self.path, || dir.fs.open(&self.path, OpenMode::ReadWrite)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                opened => dir.guard(OPENING, path, opened).inspect_err(|error| dir.fail_log(error))?,
            },
        };
        dir.guard(SYNCING, path, dir.log_dir.calls.syncs.count(|| file.sync_data()))
    }
}
