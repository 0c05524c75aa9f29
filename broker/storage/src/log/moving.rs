//! Moves a log to another log directory (KIP-113). A copy is made under the name of a future replica,
//! `<topic>-<partition>.<32 hex digits>-future`, and replaces the log once it has caught up. This corresponds to
//! Kafka's `LogManager.replaceCurrentWithFutureLog`.
//!
//! The two directories may be on different disks, so a single rename is not enough. These steps ensure that the log or
//! a complete copy has the partition's name at all times:
//!
//! 1. The copy is made durable, with a `moved-from` file that names the old log directory
//!    ([`Log::prepare_to_replace`]).
//! 2. The copy is renamed to the partition's name.
//! 3. The old log is renamed to `-delete`, or to `-stray` if it has a file with records that were given up.
//! 4. The `moved-from` file is removed.
//!
//! If a start after a crash finds the partition in both directories, `moved-from` shows which log is the new one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::fs::{Fs, read_file, write_file_atomically};
use odradek_common::{Offset, Uuid, time::Timestamp};

use crate::checkpoints::{self, read_derived_file, write_file_unsynced};
use crate::error::{LogError, SYNCING, StorageError};
use crate::log::check::{CheckScope, SegmentCheck};
use crate::log::{DeferredDelete, DeleteFailure, Log, LogLocation, departure};
use crate::partition_dir::PartitionDir;

/// A marker file in a moved log's directory while it replaces the old log. It holds the `directory.id` of the old log
/// directory.
const MOVED_FROM: &str = "moved-from";
/// A marker file in a log's directory while the log is being copied to another log directory. See [`CopyMark`].
const COPIED_TO: &str = "copied-to";
const MARK_BYTES_MAX: u64 = 1024;

/// Returns the ID of the log directory from which the log in `dir` was moved, if the move may be unfinished.
pub(crate) fn read_moved_from(fs: &dyn Fs, dir: &Path) -> Option<Uuid> {
    let bytes = read_file(fs, &dir.join(MOVED_FROM), MARK_BYTES_MAX).ok()?;
    std::str::from_utf8(&bytes).ok()?.trim().parse().ok()
}

/// Removes the `moved-from` file after a completed move. If that fails, it is removed after the next start.
pub(crate) fn remove_moved_from(fs: &dyn Fs, location: &LogLocation) {
    let dir = location.dir();
    match fs.remove_file(&dir.join(MOVED_FROM)).and_then(|()| fs.sync_dir(&dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(event = "log.not_deleted", %error, "the mark of a move stays in {}", dir.display())
        }
        Ok(()) => {}
    }
}

/// The file `copied-to` in a log's directory, which names the future replica that is being copied from the log.
///
/// ```text
/// version: 0
/// copy: orders-0.0123456789abcdef0123456789abcdef-future
/// ```
///
/// Compaction removes the file before it changes the log. A copy that the file names has therefore missed no
/// compaction. Any other copy may have missed tombstones and transaction markers for records that it holds, and must
/// start over.
#[derive(Debug)]
pub struct CopyMark {
    dir: Arc<PartitionDir>,
}

impl CopyMark {
    fn path(&self) -> PathBuf {
        self.dir.path.join(COPIED_TO)
    }

    fn text(copy: &Log) -> String {
        let name = copy.dir().file_name().unwrap_or_default();
        format!("version: 0\ncopy: {}\n", name.to_string_lossy())
    }

    /// Returns true if the `copied-to` file names `copy`, which proves that the log has not been compacted since that
    /// copy began.
    pub fn refers_to(&self, copy: &Log) -> Result<bool, StorageError> {
        let bytes = match read_derived_file(&*self.dir.fs, &self.path(), MARK_BYTES_MAX) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => return Ok(false),
            result => self.dir.guard("reading", || self.path(), result)?,
        };
        Ok(bytes == Self::text(copy).as_bytes())
    }

    /// Writes the name of `copy`, which must be empty, to the `copied-to` file. The file is not synced, because its
    /// loss only makes the copy start over.
    pub fn store(&self, copy: &Log) -> Result<(), StorageError> {
        let written = write_file_unsynced(&*self.dir.fs, &self.path(), Self::text(copy).as_bytes());
        self.dir.guard("writing", || self.path(), written)
    }
}

/// Durably removes the `copied-to` file, so that a partial copy of the log is not resumed, not even after a crash. Call
/// it before compacting the log, which may drop tombstones that the copy still needs.
pub(super) fn invalidate_partial_copy(dir: &Arc<PartitionDir>) -> Result<(), StorageError> {
    let path = CopyMark { dir: dir.clone() }.path();
    if dir.guard("looking at", || path.clone(), dir.fs.exists(&path))? {
        dir.remove(&path)?;
        dir.sync_dir()?;
    }
    Ok(())
}

/// Verifies a future replica by reading it back from its disk, in steps. The replica must not change meanwhile.
pub struct CopyCheck {
    segment: SegmentCheck,
}

impl CopyCheck {
    /// Verifies the next part of the copy. Returns true when everything is verified, and fails if it finds corruption.
    pub fn step(&mut self) -> Result<bool, LogError> {
        self.segment.step()?;
        if let Some(damage) = self.segment.first_damage() {
            return Err(damage.clone().into());
        }
        if !self.segment.is_complete() {
            return Ok(false);
        }
        let Some(next) = self.segment.next_segment() else { return Ok(true) };
        self.segment = self.segment.view.begin_check(next, CheckScope::Disk)?;
        Ok(false)
    }
}

impl Log {
    /// Syncs this future replica, and starts verifying it. `cleaned_to` is the original log's cleaner offset, which
    /// explains gaps in the copied offsets.
    pub fn begin_copy_check(&mut self, cleaned_to: Option<Offset>, now: Timestamp) -> Result<CopyCheck, LogError> {
        self.flush(now)?;
        self.cleaned_to = cleaned_to;
        Ok(CopyCheck { segment: self.view().begin_check(self.log_start, CheckScope::Disk)? })
    }

    pub fn copy_mark(&self) -> CopyMark {
        CopyMark { dir: self.dir.clone() }
    }

    /// Makes this future replica durable, and writes its `moved-from` file with `replaced`, the ID of the original's
    /// log directory.
    ///
    /// The original was not compacted while it was copied, so the copy takes over its cleaner offset, `cleaned_to`.
    pub fn prepare_to_replace(
        &mut self,
        replaced: Uuid,
        cleaned_to: Option<Offset>,
        now: Timestamp,
    ) -> Result<(), LogError> {
        self.flush(now)?;
        self.cleaned_to = cleaned_to;
        let path = self.dir.path.join(MOVED_FROM);
        let written = write_file_atomically(&*self.dir.fs, &path, replaced.to_string().as_bytes());
        Ok(self.dir.guard("writing", || path, written)?)
    }

    /// Makes this future replica the partition's log, in place of `current`, from which it was copied. On failure, the
    /// error contains `current` unchanged. The inner result is that of deleting the old log.
    pub fn replace(
        &mut self,
        current: Log,
        unique: Uuid,
    ) -> Result<Result<DeferredDelete, DeleteFailure>, (Box<Log>, StorageError)> {
        assert_eq!(self.topic_id, current.topic_id, "a copy replaces a log of its own topic");
        assert_eq!(self.partition, current.partition, "a copy replaces the log of its own partition");
        self.producers.take_over_markers(&current.producers);

        let dir = self.dir.clone();
        let from = dir.path.clone();
        let root = dir.log_dir.path.clone();
        let to = root.join(self.partition.to_string());
        let cleared = dir
            .guard("looking at", || to.clone(), dir.fs.exists(&to))
            .and_then(|exists| if exists { self.set_aside_existing(&to) } else { Ok(()) });
        let renamed = cleared.and_then(|()| dir.guard("renaming", || from.clone(), dir.fs.rename(&from, &to)));
        if let Err(error) = renamed {
            return Err((Box::new(current), error));
        }

        let moved = PartitionDir::new(dir.fs.clone(), to.clone(), dir.log_dir.clone());
        // A higher truncation count keeps a still running flush of the old log from advancing this log's recovery
        // point.
        moved.start_truncations_at(dir.truncations().max(current.dir.truncations()) + 1);
        moved.take_over_gaps(&dir);
        self.dir = Arc::new(moved);
        self.names_unsynced = true;
        self.dir_unsynced = true;
        if let Err(error) = dir.guard(SYNCING, || root.clone(), dir.fs.sync_dir(&root)) {
            return Err((Box::new(current), error));
        }

        let left = current.dir.log_dir.clone();
        let fs = dir.fs.clone();
        let deleted = current.delete_moved(unique);
        let synced = deleted.is_ok().then(|| left.guard(SYNCING, || left.path.clone(), fs.sync_dir(&left.path)));
        // The `moved-from` file must stay until the deletion is durable. Before that, a crash may bring the old log
        // back.
        if synced.is_some_and(|synced| synced.is_ok()) {
            let location =
                LogLocation { fs: dir.fs.clone(), log_dir: dir.log_dir.clone(), partition: self.partition.clone() };
            remove_moved_from(&*dir.fs, &location);
        }
        Ok(deleted)
    }

    /// Renames a directory that already has the partition's name in this log directory to `-stray`.
    fn set_aside_existing(&self, path: &Path) -> Result<(), StorageError> {
        let PartitionDir { fs, log_dir, .. } = &*self.dir;
        let found = log_dir.guard("reading", || path.to_owned(), checkpoints::read_topic_id(&**fs, path))?;
        let from = log_dir.path.join(self.partition.to_string());
        departure::set_aside(&**fs, log_dir, from, &self.partition, found.unwrap_or(self.topic_id)).map(drop)
    }

    /// Advances a future replica's high watermark and log start offset to those of the original log. The high watermark
    /// stops at the copy's end, and the start moves only once the high watermark has reached it.
    pub fn follow_bounds(&mut self, log_start: Offset, high_watermark: Offset) -> Result<(), LogError> {
        if high_watermark > self.high_watermark {
            self.set_high_watermark(high_watermark);
        }
        if log_start > self.log_start && log_start <= self.high_watermark {
            self.delete_records_before(log_start)?;
        }
        Ok(())
    }
}
