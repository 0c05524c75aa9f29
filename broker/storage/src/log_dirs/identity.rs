//! Evidence that a broker sends with its registration, so that the controller can distinguish a restarted broker from a
//! copy of it, and a killed process from lost writes (`docs/decisions/0036-losses.md`). It must be read before the
//! registration.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use odradek_common::TopicPartition;
use odradek_common::fs::{OpenMode, read_file, write_file_atomically};

use super::found::is_deleted;
use super::{LogDirs, parse_kept};
use crate::checkpoints::{overwrite, read_offsets};
use crate::log_dir::LogDir;
use crate::names::{CACHE_MARK, parse_partition};

/// [`CACHE_MARK`] describes the last registered process in three words: [`DURABLE`] or [`CACHED`], the modification time
/// of `meta.properties` in milliseconds, and [`RUNNING`] or [`LEAVING`]. Release 0.6.0 writes a boot ID and the time. It
/// must not understand today's line, because it would claim to have all synced records while it ignores the journal.
const CACHE_MARK_BYTES_MAX: u64 = 128;
const DURABLE: &str = "durable";
const CACHED: &str = "cached";
const RUNNING: &str = "running";
/// As long as [`RUNNING`], so that a power failure cannot leave the file with a wrong length.
const LEAVING: &str = "leaving";
/// A file with the `files_id` under which the controller first rejected this broker as a duplicate since its last
/// successful registration, as 16 hexadecimal digits and a line feed.
const REFUSAL: &str = "registration-refused";
const REFUSAL_BYTES_MAX: u64 = 64;

/// What the log directories say about the last process that registered from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRun {
    /// True if the process synced the records of every topic for which no dynamic config enables write caching.
    pub had_durable_default: bool,
    /// True if the process had begun its graceful shutdown.
    pub was_leaving: bool,
}

impl LogDirs {
    /// Returns true if a backup seems to have been restored into a log directory, judging by the high watermark
    /// checkpoint and the file `name`. Call it before either is written.
    pub fn has_copied_files(&self, name: &str) -> bool {
        let mut files =
            self.online().flat_map(|dir| [crate::checkpoints::HIGH_WATERMARKS, name].map(|name| dir.path.join(name)));
        files.any(|file| self.fs.is_copy(&file).unwrap_or(false))
    }

    /// Syncs used directories that another program may have written, such as a copy or Kafka's. Records that are appended
    /// to them are durable only if the older files are. A failure takes the directory offline.
    pub fn sync_copied_files(&self) {
        if self.has_copied_files(CACHE_MARK) || self.last_run().is_none() {
            let is_used = |dir: &&Arc<LogDir>| {
                self.fs.exists(&dir.path.join(crate::checkpoints::HIGH_WATERMARKS)).unwrap_or(true)
            };
            self.online().filter(is_used).for_each(|dir| drop(dir.sync_file_system()));
        }
    }

    /// Rewrites high watermark checkpoints that were restored from a copy. Call it after a clean shutdown, when such a
    /// copy is complete. Otherwise the next crash of an idle broker would be mistaken for a restored backup.
    pub fn accept_copied_files(&self) {
        for file in self.online().map(|dir| dir.path.join(crate::checkpoints::HIGH_WATERMARKS)) {
            if self.fs.is_copy(&file).unwrap_or(false) {
                // A failure is ignored. At worst it causes a false entry in the data loss ledger.
                let read = read_file(&*self.fs, &file, u64::from(u32::MAX));
                let _ = read.and_then(|bytes| write_file_atomically(&*self.fs, &file, &bytes));
            }
        }
    }

    /// Returns a number that identifies the files of the online directories during this boot of the machine, or 0 if
    /// that is unknown. A copy of the directories gets a different number.
    pub fn files_id(&self) -> u64 {
        let of_dir = |dir: &Arc<LogDir>| {
            self.fs.identity(&dir.path.join(odradek_common::meta_properties::FILE_NAME)).unwrap_or(0)
        };
        let mut ids: Vec<u64> = self.online().map(of_dir).collect();
        ids.sort_unstable();
        if ids.contains(&0) { 0 } else { odradek_common::rng::mix(ids) }
    }

    /// Returns true if all writes of the last registered process are known to have survived it, even unsynced ones. An
    /// unchanged [`LogDirs::files_id`] does not prove that, because a file system can fail and be mounted again without
    /// a reboot.
    pub fn has_kept_page_cache(&self) -> bool {
        self.online().all(|dir| dir.has_cache_mark(&*self.fs))
    }

    /// Returns what the last registered process has stored about itself. Returns `None` if a directory lacks that, or is
    /// a copy with new modification times, such as `cp -r` makes. [`LogDirs::has_copied_files`] detects copies that
    /// preserve the times.
    pub fn last_run(&self) -> Option<LastRun> {
        let mut run = LastRun { had_durable_default: true, was_leaving: true };
        for dir in self.online() {
            let line = self.read_mark(dir)?;
            let mut words = line.split_whitespace();
            run.had_durable_default &= words.next()? == DURABLE;
            if words.next()?.parse() != Ok(self.format_time(dir)?) {
                return None;
            }
            run.was_leaving &= words.next() == Some(LEAVING);
        }
        Some(run)
    }

    /// Stores [`LastRun::was_leaving`]. Call it before asking for a controlled shutdown, because the controller takes
    /// directories from before a shutdown for a restored snapshot.
    pub fn record_leaving(&self) {
        for dir in self.online() {
            let (Some(file), Some(line)) = (dir.cache_mark.get(), self.read_mark(dir)) else { continue };
            let line = line.replace(RUNNING, LEAVING);
            if let Err(error) = overwrite(&**file, line.as_bytes()).and_then(|()| file.sync_data()) {
                warn_unmarked(dir, CACHE_MARK, &error);
            }
        }
    }

    /// Returns the partitions that have had committed records and have left no directory, if the log directories have
    /// been through a power failure and are no copy. Call it before the registration, and before any checkpoint is
    /// written.
    ///
    /// The log of any other partition may be missing because its creation had not reached the disk. If its topic is
    /// durable, that has lost no committed record.
    pub fn used_before_power_failure(&self) -> Option<BTreeSet<TopicPartition>> {
        if self.was_clean() || self.has_kept_page_cache() || self.has_copied_files(CACHE_MARK) {
            return None;
        }
        self.last_run()?;
        let mut used = BTreeSet::new();
        for dir in self.online() {
            let high_watermarks = read_offsets(&*self.fs, &dir.path.join(crate::checkpoints::HIGH_WATERMARKS)).ok()?;
            // Checkpoints have no topic IDs, so a line may belong to a deleted topic whose directory is still there.
            let entries = self.fs.read_dir(&dir.path).ok()?;
            let present = BTreeSet::from_iter(entries.iter().filter(|entry| entry.is_dir).filter_map(|entry| {
                let has_departed = is_deleted(&entry.name) || parse_kept(&entry.name).is_some();
                parse_partition(if has_departed { entry.name.rsplit_once('.')?.0 } else { &entry.name })
            }));
            let lines = high_watermarks.into_iter().filter(|(name, offset)| offset.0 > 0 && !present.contains(name));
            used.extend(lines.map(|(name, _)| name));
        }
        Some(used)
    }

    fn read_mark(&self, dir: &LogDir) -> Option<String> {
        String::from_utf8(read_file(&*self.fs, &dir.path.join(CACHE_MARK), CACHE_MARK_BYTES_MAX).ok()?).ok()
    }

    /// Returns the modification time of the directory's `meta.properties`, or 0 if the file system keeps no times.
    fn format_time(&self, dir: &LogDir) -> Option<i64> {
        let path = dir.path.join(odradek_common::meta_properties::FILE_NAME);
        Some(self.fs.open(&path, OpenMode::Read).ok()?.modified().map_or(0, |modified| modified.0))
    }

    /// Returns the `files_id` under which the controller rejected these directories as a duplicate broker, perhaps
    /// before a reboot. Returns `None` if they have been registered since.
    pub fn refused_files_id(&self) -> Option<u64> {
        self.online().find_map(|dir| {
            let bytes = read_file(&*self.fs, &dir.path.join(REFUSAL), REFUSAL_BYTES_MAX).ok()?;
            u64::from_str_radix(str::from_utf8(&bytes).ok()?.trim_end(), 16).ok()
        })
    }

    /// Records a rejected registration for [`LogDirs::refused_files_id`], in as many directories as possible.
    pub fn record_refusal(&self, files_id: u64) {
        let text = format!("{files_id:016x}\n");
        for dir in self.online() {
            if let Err(error) = write_file_atomically(&*self.fs, &dir.path.join(REFUSAL), text.as_bytes()) {
                warn_unmarked(dir, REFUSAL, &error);
            }
        }
    }

    /// Clears any recorded rejection and sets the page cache mark. Call it only after the controller has accepted the
    /// registration: a process that dies before the controller knows of lost writes must leave the evidence for the
    /// next one. `has_durable_default` is stored for [`LogDirs::last_run`].
    pub fn record_registration(&self, has_durable_default: bool) {
        for dir in self.online() {
            if let Err(error) = self.clear_refusal(dir) {
                warn_unmarked(dir, REFUSAL, &error);
            }
            if let Err(error) = self.mark_page_cache(dir, has_durable_default) {
                warn_unmarked(dir, CACHE_MARK, &error);
                if !has_durable_default && self.read_mark(dir).is_none_or(|line| !line.starts_with(CACHED)) {
                    // The old content may claim that this process syncs its records.
                    let _ = self.fs.remove_file(&dir.path.join(CACHE_MARK)).and_then(|()| self.fs.sync_dir(&dir.path));
                }
            }
        }
    }

    fn clear_refusal(&self, dir: &LogDir) -> io::Result<()> {
        let path = dir.path.join(REFUSAL);
        if self.fs.exists(&path)? {
            self.fs.remove_file(&path)?;
            self.fs.sync_dir(&dir.path)?;
        }
        Ok(())
    }

    /// Sets the page cache mark, and describes this process in its file. The file stays open, so that the kernel keeps
    /// the mark.
    fn mark_page_cache(&self, dir: &LogDir, has_durable_default: bool) -> io::Result<()> {
        let file = self.fs.open(&dir.path.join(CACHE_MARK), OpenMode::Create)?;
        let file = dir.cache_mark.get_or_init(|| file);
        // Both steps are tried even if one fails: some file systems do not support the mark, and a full one may reject
        // the write.
        let marked = file.set_cache_mark(true);

        let policy = if has_durable_default { DURABLE } else { CACHED };
        let line = format!("{policy} {} {RUNNING}\n", self.format_time(dir).unwrap_or(0));
        // An equal line is not written again, which saves a write after a crash. A copied file is, or the directory
        // would count as a copy for good.
        if self.read_mark(dir).as_ref() != Some(&line) || self.fs.is_copy(&dir.path.join(CACHE_MARK)).unwrap_or(false) {
            overwrite(&**file, line.as_bytes())?;
        }
        file.sync_data()?;
        self.fs.sync_dir(&dir.path)?;
        marked
    }
}

fn warn_unmarked(dir: &LogDir, name: &str, error: &io::Error) {
    tracing::warn!(
        event = "disk.not_marked", %error,
        remedy = "check the free space of the disk, and that the broker's user owns the file",
        "{} cannot be updated; the controllers may misjudge this broker's next start",
        dir.path.join(name).display()
    );
}
