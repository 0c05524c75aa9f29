//! A log directory, its health and its free space.
//!
//! The first failed operation takes the directory offline until the process restarts and recovers. After a failed write
//! or fsync, the state of the disk is unknown (rule 13 of `docs/RELIABILITY.md`), so nothing is retried.
//!
//! Some errors do not take the directory offline. If a write finds the disk full, the directory stays usable within the
//! limits of its [`Room`]. It also stays usable after a lack of file descriptors. An error that affects only one
//! partition ([`StorageError::affects_only_partition`]), such as deleted files, fails at most that log.

mod copies;
mod findings;
pub(crate) mod journal;
mod probes;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use odradek_common::fs::{DiskSpace, File, Fs, OpenMode, WholeFs, is_full, is_out_of_descriptors, is_unreadable};
use odradek_common::time::Instant;
use odradek_common::{TopicIdPartition, Uuid, meta_properties};
use parking_lot::{Mutex, MutexGuard};
use thread_local::ThreadLocal;

use self::copies::CopyReservation;
pub use self::copies::NoRoomForCopy;
pub use self::findings::LogFindings;
use self::journal::Journal;
use self::probes::DirProbes;
use crate::checkpoints::CheckpointLines;
use crate::disk_calls::{DiskCalls, DiskProgress};
use crate::error::{READING, SYNCING, StorageError};
use crate::names::CACHE_MARK;
use crate::open_files::OpenFiles;
use crate::write_back::WriteBackQueue;

/// Which writes a log directory accepts, depending on its free space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Room {
    Enough = 0,
    /// Free space is below the soft limit. Producers' records are rejected and mirrors stop copying, but replication
    /// and the coordinators' writes continue.
    Little = 1,
    /// Free space is below the hard limit, or a write has failed on a full disk. No records are appended.
    None = 2,
}

/// How many written bytes a thread accumulates at most before it subtracts them from the directory's shared free-space
/// counter.
const WRITTEN_STEP_BYTES_MAX: i64 = 1 << 20;
/// Near the soft limit, threads report their written bytes sooner, so that one unreported amount is at most this
/// fraction (1/1024) of the remaining space.
const STEPS_LEFT_MIN: i64 = 1024;

type FailureHook = Box<dyn Fn() + Send + Sync>;

/// One directory of `log.dirs`, with its health and free space.
pub struct LogDir {
    pub path: PathBuf,
    /// `directory.id` (KIP-858).
    pub id: Uuid,
    failure: OnceLock<StorageError>,
    room: AtomicU8,
    /// The bytes that may still be written before the soft limit is reached. `soft_to_hard_bytes` is the distance from
    /// the soft to the hard limit. Both are set by each disk space check, and logs subtract what they write from the
    /// first, because a fast writer could pass both limits between two checks.
    bytes_to_soft_limit: AtomicI64,
    soft_to_hard_bytes: AtomicI64,
    /// The bytes that each thread has written but not yet subtracted from `bytes_to_soft_limit`.
    written: ThreadLocal<CachePadded<AtomicI64>>,
    on_failure: OnceLock<FailureHook>,
    clock: OnceLock<Box<dyn Fn() -> Instant + Send + Sync>>,
    /// The file that carries the page cache mark, which shows the next process that this process's unsynced writes are
    /// still in the page cache. A failed fsync clears the mark.
    pub(crate) cache_mark: OnceLock<Arc<dyn File>>,
    /// True while I/O on the directory hangs.
    is_hung: AtomicBool,
    is_cordoned: AtomicBool,
    is_filling: AtomicBool,
    /// The open files of all logs, shared by all directories.
    pub(crate) files: Arc<OpenFiles>,
    /// A handle for syncing the directory's whole file system at once (`syncfs`), or `None` if that is not supported.
    /// The lock is held during a sync, because the kernel reports a failed write to only one of two concurrent ones.
    whole: Option<Mutex<Arc<dyn WholeFs>>>,
    pub(crate) journal: Option<Journal>,
    /// The number of bytes that log recovery has scanned in this directory.
    scanned: AtomicU64,
    /// The number of logs in this directory that the starting broker has yet to open.
    pub logs_to_load: AtomicU64,
    last_space: Mutex<Option<DiskSpace>>,
    /// The disk space reserved for logs that are being copied again from their leaders.
    copies: Mutex<BTreeMap<TopicIdPartition, CopyReservation>>,
    /// Serialises the writers of the checkpoint files. See [`LogDir::lock_checkpoints`].
    checkpoint_order: Mutex<()>,
    /// The cached content of the checkpoint files. This lock is taken after `checkpoint_order`, and is never held
    /// during disk access.
    pub(crate) checkpoint_lines: Mutex<CheckpointLines>,
    pub(crate) probes: DirProbes,
    pub(crate) calls: DiskCalls,
    pub write_backs: WriteBackQueue,
    pub findings: LogFindings,
}

impl fmt::Debug for LogDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogDir")
            .field("path", &self.path)
            .field("id", &self.id)
            .field("failed", &self.failure())
            .finish()
    }
}

impl LogDir {
    /// Creates a directory with its own cache of open files, for tools and tests.
    pub fn new(path: impl Into<PathBuf>, id: Uuid) -> Arc<Self> {
        Self::with_shared_files(path, id, OpenFiles::new(OpenFiles::COUNT_DEFAULT), None, None)
    }

    pub(crate) fn with_shared_files(
        path: impl Into<PathBuf>,
        id: Uuid,
        files: Arc<OpenFiles>,
        whole: Option<Arc<dyn WholeFs>>,
        journal: Option<Journal>,
    ) -> Arc<Self> {
        Arc::new(Self {
            path: path.into(),
            id,
            failure: OnceLock::new(),
            room: AtomicU8::new(Room::Enough as u8),
            bytes_to_soft_limit: AtomicI64::new(i64::MAX),
            soft_to_hard_bytes: AtomicI64::new(0),
            written: ThreadLocal::new(),
            on_failure: OnceLock::new(),
            clock: OnceLock::new(),
            cache_mark: OnceLock::new(),
            is_hung: AtomicBool::new(false),
            is_cordoned: AtomicBool::new(false),
            is_filling: AtomicBool::new(false),
            files,
            whole: whole.map(Mutex::new),
            journal,
            scanned: AtomicU64::new(0),
            logs_to_load: AtomicU64::new(0),
            last_space: Mutex::default(),
            copies: Mutex::default(),
            checkpoint_order: Mutex::default(),
            checkpoint_lines: Mutex::default(),
            probes: DirProbes::default(),
            calls: DiskCalls::default(),
            write_backs: WriteBackQueue::default(),
            findings: LogFindings::default(),
        })
    }

    /// Locks this directory's checkpoint files for writing. Hold the lock from before reading the logs' offsets until
    /// the file is written, so that an older state never replaces a newer one and lines of deleted logs do not
    /// reappear.
    pub fn lock_checkpoints(&self) -> MutexGuard<'_, ()> {
        self.checkpoint_order.lock()
    }

    /// Returns the cache of open files, which all log directories share.
    pub fn open_files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    /// Returns the number of bytes that log recovery has scanned so far.
    pub fn scanned_bytes(&self) -> u64 {
        self.scanned.load(Ordering::Relaxed)
    }

    pub(crate) fn count_scanned(&self, bytes: u64) {
        self.scanned.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns true if the page cache has kept all writes to this directory since the last registration.
    pub(crate) fn has_cache_mark(&self, fs: &dyn Fs) -> bool {
        fs.open(&self.path.join(CACHE_MARK), OpenMode::Read).is_ok_and(|file| file.has_cache_mark())
    }

    pub fn can_sync_file_system(&self) -> bool {
        self.whole.is_some()
    }

    /// Syncs the directory's whole file system, and with it all files of its logs. Returns `false` if that is not
    /// supported, so that each file must be synced separately.
    pub fn sync_file_system(&self) -> Result<bool, StorageError> {
        let whole = self.whole.as_ref().map(Mutex::lock);
        self.check()?;
        let Some(whole) = whole else { return Ok(false) };
        self.guard(SYNCING, || self.path.clone(), self.calls.syncs.count(|| whole.sync())).map(|()| true)
    }

    /// Writes up to `pieces_max` queued ranges of segment files from the page cache to the disk, and flushes the disk's
    /// write cache after each. Returns how many ranges it took from the queue. A failure is treated like a failed
    /// fsync.
    pub fn write_back(&self, fs: &dyn Fs, pieces_max: usize) -> Result<usize, StorageError> {
        // Syncing a file without changes only flushes the disk's write cache. Syncing the segment file would also
        // commit the file system's journal, which blocks appends.
        let unchanged_path = self.path.join(meta_properties::FILE_NAME);
        let mut unchanged = None;
        for taken in 0..pieces_max {
            self.check()?;
            let Some(piece) = self.write_backs.pop() else { return Ok(taken) };
            let Some(file) = piece.file.upgrade() else { continue };
            let written = self.calls.syncs.count(|| file.write_back(piece.offset));
            if self.guard(SYNCING, || piece.path, written)?
                && let Ok(unchanged) = unchanged.get_or_insert_with(|| fs.open(&unchanged_path, OpenMode::ReadWrite))
            {
                self.guard(SYNCING, || unchanged_path.clone(), self.calls.syncs.count(|| unchanged.sync_data()))?;
            }
        }
        Ok(pieces_max)
    }

    /// Sets a hook that is called once when the directory goes offline, on the thread that detects the failure. Later
    /// hooks are ignored.
    pub fn on_failure(&self, hook: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_failure.set(Box::new(hook));
    }

    /// Sets the clock that determines when recently written or verified bytes need a new CRC check. Without a clock, as
    /// in tools, they never do.
    pub fn set_clock(&self, clock: impl Fn() -> Instant + Send + Sync + 'static) {
        let _ = self.clock.set(Box::new(clock));
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.get().map_or(Instant(0), |clock| clock())
    }

    /// Sets whether I/O on the directory currently hangs. Other directories are then preferred for new logs.
    pub fn set_hung(&self, is_still: bool) {
        self.is_hung.store(is_still, Ordering::Relaxed);
    }

    /// Returns a snapshot of this directory's I/O counters, for detecting a hung disk.
    pub fn progress(&self) -> DiskProgress {
        self.calls.progress()
    }

    /// Returns the result of the last disk space check, or `None` before the first check and while the directory is
    /// offline.
    pub fn last_space(&self) -> Option<DiskSpace> {
        self.last_space.lock().filter(|_| self.failure().is_none())
    }

    pub fn set_last_space(&self, space: DiskSpace) {
        *self.last_space.lock() = Some(space);
    }

    /// Returns true if the directory is listed in `cordoned.log.dirs`. It then gets a new log only if no other
    /// directory can, or if it is asked for by its ID.
    pub fn is_cordoned(&self) -> bool {
        self.is_cordoned.load(Ordering::Relaxed)
    }

    pub fn set_cordoned(&self, is_cordoned: bool) {
        self.is_cordoned.store(is_cordoned, Ordering::Relaxed);
    }

    /// Returns true if the file system's usage is above `odradek.balance.disk.percent`, or it will soon be full. Other
    /// directories are then preferred for new logs.
    pub fn is_filling(&self) -> bool {
        self.is_filling.load(Ordering::Relaxed)
    }

    pub fn set_filling(&self, is_filling: bool) {
        self.is_filling.store(is_filling, Ordering::Relaxed);
    }

    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    pub fn room(&self) -> Room {
        match self.room.load(Ordering::Relaxed) {
            0 => Room::Enough,
            1 => Room::Little,
            _ => Room::None,
        }
    }

    /// Returns true if `bytes` more can be written without reaching the soft limit, at which producers are rejected.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let left = u64::try_from(self.bytes_to_soft_limit.load(Ordering::Relaxed)).unwrap_or(0);
        let available = self.last_space().map_or(u64::MAX, |space| space.available);
        self.room() == Room::Enough && bytes < left.min(available)
    }

    /// Stores the result of a disk space check: the new level, and how many bytes may be written before the soft and
    /// the hard limit are reached. Returns the previous level.
    pub fn set_room(&self, room: Room, left_to_soft: u64, left_to_hard: u64) -> Room {
        let clamped = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        // The new measurement already includes the bytes that threads have not reported yet.
        self.written.iter().for_each(|written| written.store(0, Ordering::Relaxed));
        self.bytes_to_soft_limit.store(clamped(left_to_soft), Ordering::Relaxed);
        self.soft_to_hard_bytes.store(clamped(left_to_hard.saturating_sub(left_to_soft)), Ordering::Relaxed);
        self.replace_room(room)
    }

    fn replace_room(&self, room: Room) -> Room {
        let before = self.room();
        self.room.store(room as u8, Ordering::Relaxed);
        before
    }

    /// Subtracts bytes that a log has written from the estimated free space, and restricts writes if that passes a
    /// limit.
    pub(crate) fn count_written(&self, bytes: usize) {
        let written = self.written.get_or_default();
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX).saturating_add(written.load(Ordering::Relaxed));
        if bytes < WRITTEN_STEP_BYTES_MAX.min(self.bytes_to_soft_limit.load(Ordering::Relaxed) / STEPS_LEFT_MIN) {
            return written.store(bytes, Ordering::Relaxed);
        }

        written.store(0, Ordering::Relaxed);
        let left = self.bytes_to_soft_limit.fetch_sub(bytes, Ordering::Relaxed).saturating_sub(bytes);
        if left >= 0 {
            return;
        }
        let room = if left.saturating_add(self.soft_to_hard_bytes.load(Ordering::Relaxed)) < 0 {
            Room::None
        } else {
            Room::Little
        };
        if self.room() < room {
            self.replace_room(room);
            tracing::warn!(
                event = "disk.filling",
                "the log directory {} has passed a limit of odradek.disk.free.*",
                self.path.display()
            );
        }
    }

    /// Returns the failure that took the directory offline, if any.
    pub fn failure(&self) -> Option<&StorageError> {
        self.failure.get()
    }

    /// Fails if the directory is offline.
    pub fn check(&self) -> Result<(), StorageError> {
        self.failure.get().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// Handles an I/O error by taking the directory offline, and returns it as a `StorageError`. Only the first failure
    /// is kept and logged. The directory stays online if a non-blocking read would have blocked
    /// ([`ReadMode`](crate::read_mode::ReadMode)), if no file descriptor was free, or if only one partition is
    /// affected.
    pub fn fail(&self, operation: &'static str, path: PathBuf, error: &io::Error) -> StorageError {
        let failure = self.error(operation, path, error);
        if error.kind() == io::ErrorKind::WouldBlock || failure.lacks_descriptor {
            return failure;
        }

        if operation == SYNCING
            && !failure.affects_only_partition()
            && let Some(file) = self.cache_mark.get()
        {
            // After a failed fsync, the kernel has dropped the pages that it could not write, so the next process must
            // not trust the page cache. Clearing the mark succeeds wherever setting it did.
            let _ = file.set_cache_mark(false);
        }

        if failure.affects_only_partition() {
            self.investigate_failure(&failure);
            return failure;
        }

        if self.failure.set(failure.clone()).is_ok() {
            tracing::error!(
                event = "disk.offline", ongoing = %self.path.display(),
                remedy = "mount, repair or replace the disk, then restart this broker",
                "{failure}"
            );
            if let Some(hook) = self.on_failure.get() {
                hook();
            }
        }
        failure
    }

    pub(crate) fn error(&self, operation: &'static str, path: PathBuf, error: &io::Error) -> StorageError {
        StorageError {
            dir: self.path.clone(),
            path,
            operation,
            kind: error.kind(),
            lacks_descriptor: is_out_of_descriptors(error),
            is_unreadable: operation == READING && is_unreadable(error),
            message: error.to_string(),
        }
    }

    /// Converts the result of an I/O operation. An error goes to [`LogDir::fail`], which may take the directory
    /// offline, unless it is a full disk outside an fsync. That only stops further writes of records.
    pub(crate) fn guard<T>(
        &self,
        operation: &'static str,
        path: impl FnOnce() -> PathBuf,
        result: io::Result<T>,
    ) -> Result<T, StorageError> {
        result.map_err(|error| {
            if !is_full(&error) || operation == SYNCING {
                return self.fail(operation, path(), &error);
            }
            let full = self.error(operation, path(), &error);
            // Running out of file descriptors also counts as "full", but says nothing about free space.
            if !full.lacks_descriptor && self.replace_room(Room::None) != Room::None {
                tracing::warn!(
                    event = "disk.write_failed",
                    remedy = "free space or inodes, or raise the quota",
                    "{full}"
                );
            }
            full
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_writes_reach_the_soft_limit_at_the_exact_byte() {
        const WRITE_BYTES: usize = 1 << 16;
        let dir = LogDir::new("logs", Uuid::ZERO);
        let room = 2_u64 << 30;
        dir.count_written(WRITE_BYTES);
        dir.set_room(Room::Enough, room, 2 * room);
        (0..room).step_by(WRITE_BYTES).for_each(|_| dir.count_written(WRITE_BYTES));
        assert_eq!(dir.room(), Room::Enough);
        dir.count_written(1);
        assert_eq!(dir.room(), Room::Little);
    }
}
