//! The directory of one partition's log: names and opens its files, and turns their errors into the failure of the log, or of the
//! whole log directory.
//!
//! Segments are compacted and removed without the partition's lock. This module also has the state by which that work and the
//! log's own operations exclude each other.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use odradek_common::Offset;
use odradek_common::fs::{File, Fs, OpenMode, is_unreadable, write_file_atomically};
use parking_lot::{Mutex, MutexGuard};

use crate::checkpoints::has_unreadable_end;
use crate::descriptors::insist;
use crate::error::{Corruption, LogError, OPENING, READING, SYNCING, StorageError};
use crate::gaps::{self, LogGaps};
use crate::log_dir::LogDir;
use crate::marks::DamageMarks;
use crate::names::{CLEANED_SUFFIX, SWAP_SUFFIX};

/// A replica of a compacted log skips offsets that no segment can span. That is no hole.
const SKIPPED_OFFSETS_MIN: i64 = 1 << 30;

/// Access to the files of one log.
#[derive(Debug)]
pub(crate) struct PartitionDir {
    pub fs: Arc<dyn Fs>,
    pub path: PathBuf,
    pub log_dir: Arc<LogDir>,
    /// Suffix of all file names: empty, except for the segment that a compaction writes.
    tail: &'static str,
    state: Arc<PartitionDirState>,
}

/// State that a log shares with the compaction of its segments.
#[derive(Debug)]
struct PartitionDirState {
    /// The log was closed or deleted. The directory may have lost its name.
    is_gone: AtomicBool,
    /// Number of truncations. Flushes and compactions that started before a truncation are discarded.
    truncations: AtomicU64,
    /// The compaction horizon. A log without stored gaps has it only here.
    horizon: AtomicI64,
    /// Few logs have any.
    faults: OnceLock<Box<LogFaults>>,
    /// Held during each step of a compaction or removal, which run without the partition's lock. While it is held, the directory
    /// keeps its name and its files their content. The value is the compacted segment that has replaced others in memory, but not
    /// yet in the directory.
    cleaning: Mutex<Option<Box<SegmentSwap>>>,
    /// Base offset of that segment; -1: none.
    swapping: AtomicI64,
    /// The log was opened without its files, and they have not passed their check.
    is_unconfirmed: AtomicBool,
    /// That check, until it has a result. Held while it runs.
    check: Mutex<Option<Box<dyn FileCheck>>>,
}

#[derive(Debug, Default)]
struct LogFaults {
    /// The failure that ended this log, while the log directory is intact.
    failure: OnceLock<StorageError>,
    marks: Mutex<DamageMarks>,
    /// The content of their file; `None`: unknown.
    stored_marks: Mutex<Option<DamageMarks>>,
    /// `None`: the log has no file of its gaps.
    gaps: Mutex<Option<LogGaps>>,
}

/// Compares the files of a log with the state that it was opened with.
pub(crate) trait FileCheck: Send + std::fmt::Debug {
    fn run(&self, dir: &PartitionDir) -> Result<(), StorageError>;
}

/// A swap whose renames are not complete. `log::swap` completes it.
#[derive(Debug)]
pub(crate) struct SegmentSwap {
    /// Base offset of the new segment and of the first source.
    pub base: i64,
    pub sources: Vec<i64>,
    /// The name that the first source's log file keeps after a repair.
    pub kept_as: Option<PathBuf>,
    /// The renamed files of the sources; `None`: no file was renamed yet.
    pub deleted: Option<Vec<PathBuf>>,
}

impl Default for PartitionDirState {
    fn default() -> Self {
        Self {
            is_gone: AtomicBool::default(),
            truncations: AtomicU64::default(),
            horizon: AtomicI64::default(),
            faults: OnceLock::default(),
            cleaning: Mutex::default(),
            swapping: AtomicI64::new(-1),
            is_unconfirmed: AtomicBool::default(),
            check: Mutex::default(),
        }
    }
}

impl PartitionDir {
    pub fn new(fs: Arc<dyn Fs>, mut path: PathBuf, log_dir: Arc<LogDir>) -> Self {
        // Every idle partition keeps it.
        path.shrink_to_fit();
        Self { fs, path, log_dir, tail: "", state: Arc::default() }
    }

    /// The same directory, with a suffix for all file names.
    pub fn with_tail(&self, tail: &'static str) -> Self {
        let Self { fs, path, log_dir, state, .. } = self;
        Self { fs: fs.clone(), path: path.clone(), log_dir: log_dir.clone(), tail, state: state.clone() }
    }

    /// The number of truncations.
    pub fn truncations(&self) -> u64 {
        self.state.truncations.load(Ordering::Acquire)
    }

    /// Continues the count of a log that this one replaces, of which flushes may still be running.
    pub fn start_truncations_at(&self, count: u64) {
        self.state.truncations.store(count, Ordering::Release);
    }

    /// Call before a truncation and hold the guard during it. Ends a running compaction, which would otherwise read behind the
    /// end of a file and report a disk failure.
    pub fn begin_truncation(&self) -> MutexGuard<'_, Option<Box<SegmentSwap>>> {
        let guard = self.hold_cleaning();
        self.state.truncations.fetch_add(1, Ordering::AcqRel);
        guard
    }

    /// Call before the log is closed or deleted. Waits for the current step of a compaction and prevents further ones, which
    /// might create files in the directory of a new topic with the same name.
    pub fn end_cleaning(&self) -> MutexGuard<'_, Option<Box<SegmentSwap>>> {
        self.state.is_gone.store(true, Ordering::Release);
        // A check of the files may change them, too.
        drop(self.state.check.lock().take());
        self.hold_cleaning()
    }

    /// Whether the log was closed or deleted.
    pub fn is_gone(&self) -> bool {
        self.state.is_gone.load(Ordering::Acquire)
    }

    pub fn hold_cleaning(&self) -> MutexGuard<'_, Option<Box<SegmentSwap>>> {
        self.state.cleaning.lock()
    }

    /// Sets the segment whose files are being renamed one by one; `None`: there is none.
    pub fn set_swapping(&self, base: Option<i64>) {
        self.state.swapping.store(base.unwrap_or(-1), Ordering::Release);
    }

    /// Opens a file of a segment. While the segment is swapped in, its files have one of three names, which they get in this
    /// order.
    pub fn open(&self, base: i64, suffix: &str, mode: OpenMode) -> io::Result<(Arc<dyn File>, PathBuf)> {
        if self.tail.is_empty() && self.state.swapping.load(Ordering::Acquire) == base {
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

    /// The path of a segment's file, as `00000000000000000042.log`.
    pub fn file(&self, base: i64, suffix: &str) -> PathBuf {
        self.path.join(format!("{base:020}{suffix}{}", self.tail))
    }

    pub fn sync_dir(&self) -> Result<(), StorageError> {
        self.guard("syncing", || self.path.clone(), self.fs.sync_dir(&self.path))
    }

    /// As [`LogDir::guard`]. An error that concerns only this partition ends its log, because the state in memory may be ahead of
    /// the files.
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
            && error.is_of_partition()
            && !self.lacks_only_a_segment(error)
        {
            self.end(error);
        }
        result
    }

    /// An append reads the last block of its file, unless that is in memory. If the disk cannot read the block, only this log ends.
    fn fail_write(&self, path: PathBuf, error: &io::Error) -> StorageError {
        // One call appends to both indexes.
        let time_index = path.extension().is_some_and(|it| it == "index").then(|| path.with_extension("timeindex"));
        let is_cause = |path: &PathBuf| self.fs.open(path, OpenMode::Read).is_ok_and(|file| has_unreadable_end(&*file));
        let failure = match [path.clone()].into_iter().chain(time_index).find(is_cause) {
            Some(unreadable) => self.log_dir.fail(READING, unreadable, error),
            None => self.log_dir.fail("writing", path, error),
        };
        self.end(&failure);
        failure
    }

    /// A segment that cannot be opened or read fails only its readers, unless the whole directory is missing.
    fn lacks_only_a_segment(&self, error: &StorageError) -> bool {
        let is_segment = error.path.extension().is_some_and(|extension| extension == "log");
        [OPENING, READING].contains(&error.operation) && is_segment && self.fs.exists(&self.path).unwrap_or(false)
    }

    /// Ends the log if the failure concerns this partition, as after a change that was interrupted: the files no longer match the
    /// state in memory.
    pub fn end(&self, failure: &StorageError) {
        if failure.is_of_partition() && self.faults().failure.set(failure.clone()).is_ok() {
            self.log_dir.findings.note_ended_log();
            tracing::error!(event = "replica.failed", "{failure}");
        }
    }

    /// The failure that ended this log or its whole log directory.
    pub fn failure(&self) -> Option<&StorageError> {
        self.log_dir.failure().or_else(|| self.state.faults.get()?.failure.get())
    }

    /// Fails if the log or its log directory has failed. Enough for an operation that uses no file.
    pub fn check_failure(&self) -> Result<(), StorageError> {
        self.failure().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// As [`PartitionDir::check_failure`], before an operation on the files. The first call waits for their check, if one is owed.
    pub fn check(&self) -> Result<(), StorageError> {
        if self.is_unconfirmed() {
            self.confirm()?;
        }
        self.check_failure()
    }

    /// Has the files checked before their first use.
    pub fn check_later(&self, check: Box<dyn FileCheck>) {
        *self.state.check.lock() = Some(check);
        self.state.is_unconfirmed.store(true, Ordering::Release);
    }

    /// Whether the files have yet to pass their check, or have failed it.
    pub fn is_unconfirmed(&self) -> bool {
        self.state.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Files that fail the check end the log. A check without space or descriptors is repeated by the next call.
    fn confirm(&self) -> Result<(), StorageError> {
        let mut check = self.state.check.lock();
        self.check_failure()?;
        match &*check {
            Some(check) => check.run(self).inspect_err(|error| self.end(error))?,
            None if self.is_unconfirmed() => {
                let closed = io::Error::other("the log is closed");
                return Err(self.log_dir.error(OPENING, self.path.clone(), &closed));
            }
            None => {}
        }
        *check = None;
        self.state.is_unconfirmed.store(false, Ordering::Release);
        Ok(())
    }

    fn faults(&self) -> &LogFaults {
        self.state.faults.get_or_init(Box::default)
    }

    /// `None`: the log has never had marks.
    pub fn read_marks<T>(&self, read: impl FnOnce(&DamageMarks) -> T) -> Option<T> {
        self.state.faults.get().map(|faults| read(&faults.marks.lock()))
    }

    pub fn has_marks(&self) -> bool {
        self.read_marks(|marks| !marks.is_empty()).unwrap_or(false)
    }

    pub fn change_marks(&self, change: impl FnOnce(&mut DamageMarks)) {
        change(&mut self.faults().marks.lock());
    }

    /// Removes the marks of records that a truncation has removed.
    pub fn unmark_from(&self, offset: Offset) {
        if self.has_marks() {
            self.change_marks(|marks| marks.replace(offset..Offset(i64::MAX), Vec::new()));
        }
    }

    /// The marks, unless their file has them.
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

    /// Sets the horizon of a log that has not stored one.
    pub fn assume_horizon(&self, horizon: Offset) {
        self.state.horizon.store(horizon.0, Ordering::Release);
    }

    /// `None`: the log has no file of its gaps.
    pub fn read_gaps<T>(&self, read: impl FnOnce(&LogGaps) -> T) -> Option<T> {
        self.state.faults.get()?.gaps.lock().as_ref().map(read)
    }

    pub fn has_stored_gaps(&self) -> bool {
        self.read_gaps(|_| ()).is_some()
    }

    pub fn gaps(&self) -> LogGaps {
        self.read_gaps(LogGaps::clone).unwrap_or_else(|| LogGaps { horizon: self.horizon(), ..LogGaps::default() })
    }

    /// Takes the contents of the file into memory.
    pub fn set_gaps(&self, gaps: LogGaps) {
        self.assume_horizon(gaps.horizon);
        *self.faults().gaps.lock() = Some(gaps);
    }

    /// Continues with the gaps of `other`, which stands for the same files.
    pub fn take_over_gaps(&self, other: &Self) {
        match other.read_gaps(LogGaps::clone) {
            Some(gaps) => self.set_gaps(gaps),
            None => self.assume_horizon(other.horizon()),
        }
    }

    /// Makes the gaps durable, and then uses them. The caller holds the cleaning, which orders the writers of the file.
    pub fn store_gaps(&self, gaps: LogGaps) -> Result<(), StorageError> {
        // The directory may belong to another topic by now.
        if !self.is_gone() {
            let path = self.path.join(gaps::FILE);
            self.guard("writing", || path.clone(), write_file_atomically(&*self.fs, &path, gaps.encode().as_bytes()))?;
        }
        self.set_gaps(gaps);
        Ok(())
    }

    /// Has the segment with this offset checked.
    pub fn suspect(&self, offset: Offset) {
        self.log_dir.findings.suspect(&self.path, offset);
    }

    /// Whether records may be missing at these offsets, which no segment has.
    pub fn is_unexplained(&self, hole: &Range<Offset>) -> bool {
        (1..SKIPPED_OFFSETS_MIN).contains(&(hole.end.0 - hole.start.0))
            && !self.read_gaps(|gaps| gaps.is_inherited(hole)).unwrap_or(false)
    }

    /// Fails, and has the place checked, unless readers may pass these offsets.
    pub fn check_hole(&self, hole: Range<Offset>) -> Result<(), LogError> {
        if !self.is_unexplained(&hole) {
            return Ok(());
        }
        let reason = format!("the records from offset {} to {} are missing", hole.start, hole.end);
        Err(self.corruption(hole.start.0, 0, hole.start.0, reason))
    }

    /// The error for damage in the segment at `base`, which is then checked.
    pub fn corruption(&self, base: i64, position: u64, offset: i64, reason: String) -> LogError {
        self.suspect(Offset(offset));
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

/// A file that has to be synced.
#[derive(Debug)]
pub(crate) struct Unsynced {
    path: PathBuf,
    /// Dangling if the file was closed meanwhile. The kernel then reports a failed write to the next descriptor.
    open: Option<Weak<dyn File>>,
}

impl Unsynced {
    pub fn new(path: PathBuf) -> Self {
        Self { path, open: None }
    }

    pub fn open(path: PathBuf, file: &Arc<dyn File>) -> Self {
        Self { path, open: Some(Arc::downgrade(file)) }
    }

    /// Makes the file durable. A failure ends at least its log. A file that does not exist any more needs no sync.
    pub fn sync(&self, dir: &PartitionDir) -> Result<(), StorageError> {
        let path = || self.path.clone();
        let file = match self.open.as_ref().and_then(Weak::upgrade) {
            Some(file) => file,
            None => match insist(&self.path, || dir.fs.open(&self.path, OpenMode::ReadWrite)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                opened => dir.guard(OPENING, path, opened).inspect_err(|error| dir.end(error))?,
            },
        };
        dir.guard(SYNCING, path, dir.log_dir.calls.syncs.count(|| file.sync_data()))
    }
}
