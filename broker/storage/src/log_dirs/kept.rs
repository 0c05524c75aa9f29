//! Kept logs: the logs of deleted topics that can still be restored.
//!
//! A kept log is closed, and its directory is named `<topic>-<partition>.<topic id in hex>-kept`. The checkpoint files
//! are keyed by topic name, which a new topic may reuse, so the log's offsets are stored in a file of its own:
//!
//! ```text
//! kept.checkpoint:
//!     0                      version
//!     2                      number of lines that follow
//!     recovery-point 1200
//!     high-watermark 1234    also log-start and cleaned-to, if the log has them
//! ```
//!
//! That file is made durable before the directory is renamed, and is the first to be removed. A directory without it is
//! left over from an interrupted removal. A restored log is opened with crash recovery.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::fs::{Fs, OpenMode, write_temporary};
use odradek_common::remote::keys::hex;
use odradek_common::{Offset, PartitionIndex, TopicId, TopicIdPartition, TopicPartition, Uuid};

use super::LogDirs;
use crate::checkpoints::{self, PartitionCheckpoint, parse_lines, read_derived_file};
use crate::error::{SYNCING, StorageError};
use crate::log::{LoadRequest, LogLocation, departure};
use crate::log_dir::LogDir;
use crate::names::KEPT_SUFFIX;
use crate::recovery::Recovery;

pub(super) const OFFSETS: &str = "kept.checkpoint";
const OFFSETS_BYTES_MAX: u64 = 1024;

/// A marker file in a stray log, written when this broker creates a new log for the same partition.
pub(super) const SUPERSEDED: &str = "superseded";

/// A marker file in a stray log that was a replica until a reassignment removed it from this broker.
pub(super) const MOVED: &str = "moved";

/// Up to this many kept logs are synced file by file. For more, the whole file system is synced, if that is supported.
const SYNCED_ALONE_MAX: usize = 16;

/// The directory of a log that is kept aside: that of a deleted topic that can still be restored, or a stray.
#[derive(Clone, Debug)]
pub struct KeptLog {
    pub id: TopicIdPartition,
    pub dir: Arc<LogDir>,
    pub path: PathBuf,
}

/// Parses the topic ID and partition from the name of a kept log's directory.
pub(crate) fn parse_kept(name: &str) -> Option<TopicIdPartition> {
    let (partition, id) = name.strip_suffix(KEPT_SUFFIX)?.rsplit_once('.')?;
    let topic_id = Uuid(u128::from_str_radix(id, 16).ok()?.to_be_bytes());
    let partition = PartitionIndex(partition.rsplit_once('-')?.1.parse().ok()?);
    (hex(topic_id) == id).then_some(TopicIdPartition { topic_id, partition })
}

impl LogDirs {
    /// Lists the kept logs of the online directories, and deletes what interrupted removals have left.
    pub fn kept_logs(&self) -> Vec<KeptLog> {
        let found = self.other_dirs(parse_kept).map(|(dir, path, id)| KeptLog { id, dir, path });
        let (whole, rests): (Vec<_>, Vec<_>) =
            found.partition(|log| self.fs.exists(&log.path.join(OFFSETS)).unwrap_or(true));
        for rest in rests {
            if let Err(error) = self.remove_kept(&rest) {
                tracing::error!(event = "log.not_deleted", %error, "the files of a deleted log could not be removed");
            }
        }
        whole
    }

    /// Renames closed logs of deleted topics in one directory to `-kept`, and returns one result per log, in order.
    /// Call [`LogDirs::sync_names`] afterwards, and then [`LogDirs::sync_kept`].
    pub fn keep(&self, dir: &Arc<LogDir>, logs: &[(TopicId, &LoadRequest)]) -> Vec<Result<KeptLog, StorageError>> {
        let write = |(_, request): &(TopicId, &LoadRequest)| {
            dir.check()?;
            let path = request.location.dir().join(OFFSETS);
            let written = write_temporary(&*self.fs, &path, encode_offsets(&request.checkpoint()).as_bytes(), false);
            dir.guard("writing", || path, written)
        };
        let written: Vec<_> = logs.iter().map(write).collect();
        let is_synced = logs.len() > SYNCED_ALONE_MAX && dir.sync_file_system().unwrap_or(false);

        let rename = |(written, (topic_id, request)): (Result<(), StorageError>, &(TopicId, &LoadRequest))| {
            written?;
            let from = request.location.dir();
            let partition = &request.location.partition;
            let id = TopicIdPartition { topic_id: *topic_id, partition: partition.partition };
            if !is_synced {
                self.sync_files(dir, &from, [OFFSETS])?;
            }

            let rename = || departure::rename(&*self.fs, dir, &from, partition, &hex(*topic_id), KEPT_SUFFIX);
            let renamed = rename().or_else(|error| {
                // A kept log from an earlier deletion of the same topic may have the name. This log supersedes it.
                let is_copy = |log: &KeptLog| log.dir.id == dir.id && log.id == id;
                let copy =
                    (error.kind() == ErrorKind::AlreadyExists).then(|| self.kept_logs().into_iter().find(is_copy));
                self.remove_kept(&copy.flatten().ok_or(error)?).map_err(|error| io::Error::from(error.kind))?;
                rename()
            });

            let path = dir.guard("renaming", || from, renamed)?;
            self.count(dir, -1);
            Ok(KeptLog { id, dir: dir.clone(), path })
        };

        written.into_iter().zip(logs).map(rename).collect()
    }

    /// Makes the records of kept logs of one directory durable.
    pub fn sync_kept(&self, dir: &LogDir, logs: &[KeptLog]) -> Result<(), StorageError> {
        if logs.len() > SYNCED_ALONE_MAX && dir.sync_file_system()? {
            return Ok(());
        }
        for log in logs {
            let entries = dir.guard("listing", || log.path.clone(), unless_missing(self.fs.read_dir(&log.path)))?;
            self.sync_files(dir, &log.path, entries.iter().filter(|entry| !entry.is_dir).map(|entry| &*entry.name))?;
        }
        Ok(())
    }

    /// Syncs the named files and their directory `path`. Missing files are ignored, because the log may be restored or
    /// removed meanwhile.
    fn sync_files<'a>(
        &self,
        dir: &LogDir,
        path: &Path,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), StorageError> {
        for file in names.into_iter().map(|name| path.join(name)) {
            let opened = unless_missing(self.fs.open(&file, OpenMode::ReadWrite).map(Some));
            if let Some(opened) = dir.guard("opening", || file.clone(), opened)? {
                dir.guard(SYNCING, || file.clone(), opened.sync_data())?;
            }
        }
        dir.guard(SYNCING, || path.to_owned(), unless_missing(self.fs.sync_dir(path)))
    }

    /// Returns the request that opens a kept log once it has been renamed back. If its stored offsets are missing or
    /// corrupt, recovery scans all records.
    pub fn request_of_kept(&self, log: &KeptLog, partition: TopicPartition) -> Result<LoadRequest, StorageError> {
        log.dir.check()?;
        let path = log.path.join(OFFSETS);
        let bytes = match read_derived_file(&*self.fs, &path, OFFSETS_BYTES_MAX) {
            Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) => Vec::new(),
            result => log.dir.guard("reading", || path, result)?,
        };
        let (recovery, high_watermark) = decode_offsets(&bytes);

        // A missing topic ID is not an error, because opening the log writes it again.
        let topic_id =
            log.dir.guard("reading", || log.path.clone(), checkpoints::read_topic_id(&*self.fs, &log.path))?;
        Ok(LoadRequest {
            location: LogLocation { fs: self.fs.clone(), log_dir: log.dir.clone(), partition },
            topic_id,
            recovery,
            high_watermark,
            log_end: Offset::ZERO,
            fault: None,
            summary: None,
        })
    }

    /// Renames a kept log back to the partition's name. Write the request's offsets to the checkpoint files beforehand,
    /// and call [`LogDirs::sync_names`] afterwards.
    pub fn restore_kept(&self, log: &KeptLog, request: &LoadRequest) -> Result<(), StorageError> {
        let dir = &log.dir;
        let to = request.location.dir();
        if dir.guard("looking at", || to.clone(), self.fs.exists(&to))? {
            let found = dir.guard("reading", || to.clone(), checkpoints::read_topic_id(&*self.fs, &to))?;
            self.set_aside(dir, &request.location.partition, found.unwrap_or_default())?;
        }
        dir.guard("renaming", || log.path.clone(), self.fs.rename(&log.path, &to))?;
        self.count(dir, 1);
        Ok(())
    }

    /// Removes `kept.checkpoint` and the stray marker files from a restored log, once its rename is durable. Failures
    /// are ignored, because the files are harmless.
    pub fn remove_kept_markers(&self, request: &LoadRequest) {
        for name in [OFFSETS, SUPERSEDED, MOVED] {
            let _ = self.fs.remove_file(&request.location.dir().join(name));
        }
    }

    /// Returns the total size of a kept log's files.
    pub fn kept_bytes(&self, log: &KeptLog) -> u64 {
        file_sizes(&*self.fs, &log.path).iter().map(|(_, bytes)| bytes).sum()
    }

    /// Permanently deletes a kept log and its records. This works on a full disk.
    pub fn remove_kept(&self, log: &KeptLog) -> Result<(), StorageError> {
        let dir = &log.dir;
        let path = || log.path.clone();
        dir.check()?;
        dir.guard("removing", path, unless_missing(self.fs.remove_file(&log.path.join(OFFSETS))))?;
        self.sync_files(dir, &log.path, [])?;
        dir.guard("removing", path, unless_missing(self.fs.remove_dir_all(&log.path)))
    }

    /// Returns true if the kept log is still intact, which it may be after a failed removal.
    pub fn is_kept(&self, log: &KeptLog) -> bool {
        self.fs.exists(&log.path.join(OFFSETS)).unwrap_or(true)
    }
}

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

/// Parses `kept.checkpoint` into the recovery parameters and the high watermark. An offset that is missing or corrupt
/// counts as 0, or as `None` for `cleaned-to`.
fn decode_offsets(bytes: &[u8]) -> (Recovery, Offset) {
    let lines = parse_lines(bytes).unwrap_or_default();
    let offset = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).map(Offset);
    let recovery = Recovery {
        clean: false,
        recovery_point: offset("recovery-point").unwrap_or_default(),
        log_start: offset("log-start").unwrap_or_default(),
        is_start_stored: offset("log-start").is_some(),
        cleaned_to: offset("cleaned-to"),
        ..Recovery::NEW
    };
    (recovery, offset("high-watermark").unwrap_or_default())
}

pub(super) fn encode_offsets(offsets: &PartitionCheckpoint) -> String {
    let named = [
        ("recovery-point", Some(offsets.recovery_point)),
        ("high-watermark", Some(offsets.high_watermark)),
        ("log-start", offsets.log_start),
        ("cleaned-to", offsets.cleaned_to),
    ];
    let lines: Vec<_> = named.iter().filter_map(|(name, offset)| Some(format!("{name} {}\n", (*offset)?))).collect();
    format!("0\n{}\n{}", lines.len(), lines.concat())
}

/// Returns the names and sizes of the files in `dir`, leaving out those that cannot be read.
pub(super) fn file_sizes(fs: &dyn Fs, dir: &Path) -> Vec<(String, u64)> {
    let files = fs.read_dir(dir).unwrap_or_default().into_iter().filter(|entry| !entry.is_dir);
    files.filter_map(|entry| fs.len(&dir.join(&entry.name)).ok().map(|bytes| (entry.name, bytes))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_0_of_the_offsets_is_read_and_written_unchanged() {
        const GOLDEN: &str = "0\n4\nrecovery-point 30\nhigh-watermark 40\nlog-start 10\ncleaned-to 20\n";
        let (recovery, high_watermark) = decode_offsets(GOLDEN.as_bytes());
        let Recovery { recovery_point, log_start, cleaned_to, .. } = recovery;
        let partition = crate::parse_partition("t-0").expect("a partition");
        let read =
            PartitionCheckpoint { partition, recovery_point, high_watermark, log_start: Some(log_start), cleaned_to };
        assert_eq!(encode_offsets(&read), GOLDEN);
        assert_eq!(decode_offsets(&GOLDEN.as_bytes()[..20]), (Recovery::default(), Offset::ZERO));
    }
}
