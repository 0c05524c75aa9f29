//! Renames the directory of a log that is no longer used. A deleted log gets the suffix `-delete` and is removed later.
//! A log that cannot safely be deleted, such as one of an unknown topic, gets `-stray`. It is kept for an operator, but
//! may expire if its replica was reassigned.
//!
//! The names are Kafka's, `<topic>-<partition>.<unique>-<kind>`. A long topic name is shortened to fit.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::fs::Fs;
use odradek_common::remote::keys::hex;
use odradek_common::{TopicId, TopicPartition, Uuid};

use crate::checkpoints;
use crate::error::{LogError, SYNCING, StorageError};
use crate::log::{DeferredDelete, Log};
use crate::log_dir::LogDir;
use crate::names::{
    DELETE_SUFFIX, NAME_BYTES_ENCRYPTED, NAME_BYTES_MAX, STRAY_SUFFIX, is_lost_file, suffixed_dir_name,
};
use crate::partition_dir::PartitionDir;

/// The failure to delete a log: the log, whose directory could not be renamed, and the error.
pub type DeleteFailure = (Box<Log>, LogError);

/// Renames a partition's directory within its log directory. Returns the new path.
pub(crate) fn rename(
    fs: &dyn Fs,
    dir: &LogDir,
    from: &Path,
    partition: &TopicPartition,
    unique: &str,
    suffix: &str,
) -> io::Result<PathBuf> {
    dir.leave_journal([from]).map_err(|error| io::Error::new(error.kind, error))?;
    let renamed = |bytes_max| {
        let to = from.with_file_name(suffixed_dir_name(partition, unique, suffix, bytes_max));
        if fs.exists(&to)? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs.rename(from, &to).map(|()| to)
    };
    match renamed(NAME_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::InvalidFilename => renamed(NAME_BYTES_ENCRYPTED),
        result => result,
    }
}

/// Returns true if a log's directory has a file with records that were given up, or cannot be listed. No copy of the
/// log includes such a file, so a move sets the directory aside instead of deleting it.
pub(crate) fn may_have_lost_files(fs: &dyn Fs, dir: &Path) -> bool {
    match fs.read_dir(dir) {
        Ok(entries) => entries.iter().any(|entry| is_lost_file(&entry.name)),
        Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
    }
}

/// Durably renames the directory of a partition that has moved to another log directory to `-delete`. It is removed by
/// this process or after the next start ([`LogDirs::deleted_logs`](crate::LogDirs::deleted_logs)).
pub(crate) fn retire(fs: &dyn Fs, dir: &LogDir, partition: &TopicPartition) -> Result<(), StorageError> {
    let from = dir.path.join(partition.to_string());
    // An earlier `-delete` directory of this partition may still exist, so names are tried until one is free.
    let mut uniques = (0_u128..).map(|count| hex(Uuid(count.to_be_bytes())));
    let renamed = loop {
        match rename(fs, dir, &from, partition, &uniques.next().unwrap_or_default(), DELETE_SUFFIX) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => break result,
        }
    };
    dir.guard("renaming", || from, renamed)?;
    dir.guard(SYNCING, || dir.path.clone(), fs.sync_dir(&dir.path))
}

/// Durably renames the directory of a log to `-stray`. Returns the new path.
pub(crate) fn set_aside(
    fs: &dyn Fs,
    dir: &LogDir,
    from: PathBuf,
    partition: &TopicPartition,
    topic_id: TopicId,
) -> Result<PathBuf, StorageError> {
    // An earlier stray of the same partition and topic ID may exist, so names are tried until one is free.
    let mut uniques = (0..).map(|count| if count == 0 { topic_id.to_string() } else { format!("{topic_id}-{count}") });
    let renamed = loop {
        let unique = uniques.next().unwrap_or_default();
        match rename(fs, dir, &from, partition, &unique, STRAY_SUFFIX) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => break result,
        }
    };
    let to = dir.guard("setting aside", || from, renamed)?;
    dir.guard(SYNCING, || dir.path.clone(), fs.sync_dir(&dir.path))?;

    let dir = dir.path.display();
    let reason = if may_have_lost_files(fs, &to) {
        "is no longer used, but may have records that were given up"
    } else {
        "belongs to no topic of this broker"
    };
    tracing::warn!(
        event = "log.stray",
        remedy = "`odradek broker strays` lists such logs, and adopts or removes them",
        "the log {partition} in {dir} {reason}: it is kept as {}",
        to.display()
    );
    Ok(to)
}

/// Renames the directory of a deleted topic's log, which is not open, to `-delete`. The rename is not synced. Returns
/// the job that removes the directory, or `None` if it does not hold a log with this topic ID.
pub(crate) fn delete_unopened(
    dir: PartitionDir,
    partition: &TopicPartition,
    topic_id: TopicId,
    unique: Uuid,
    delay_ms: i64,
) -> Result<Option<DeferredDelete>, StorageError> {
    let path = || dir.path.clone();
    if dir.guard("reading", path, checkpoints::read_topic_id(&*dir.fs, &dir.path))? != Some(topic_id) {
        return Ok(None);
    }
    let renamed = rename(&*dir.fs, &dir.log_dir, &dir.path, partition, &hex(unique), DELETE_SUFFIX);
    let renamed = Some(dir.guard("renaming", path, renamed)?);
    Ok(Some(DeferredDelete { dir: Arc::new(dir), files: Vec::new(), renamed, delay_ms }))
}

impl Log {
    /// Durably renames the log's directory to `-delete`, and returns the job that removes it. If the rename fails, the
    /// error contains the log, so that the deletion can be retried.
    pub fn delete(self, unique: Uuid) -> Result<DeferredDelete, DeleteFailure> {
        let fs = self.dir.fs.clone();
        let log_dir = self.dir.log_dir.clone();
        let deleted = self.delete_unsynced(unique)?;
        // The error can be ignored: a failed fsync takes the log directory offline, and the next start finds the log
        // under its old or its new name.
        let _ = log_dir.guard(SYNCING, || log_dir.path.clone(), fs.sync_dir(&log_dir.path));
        Ok(deleted)
    }

    /// Like [`Log::delete`], but does not sync the log directory, so that one fsync can cover many logs.
    pub fn delete_unsynced(self, unique: Uuid) -> Result<DeferredDelete, DeleteFailure> {
        let dir = self.dir.clone();
        match self.rename_deleted_dir(&dir, unique) {
            Ok(renamed) => {
                let delay_ms = self.config.file_delete_delay_ms;
                Ok(DeferredDelete { dir, files: Vec::new(), renamed, delay_ms })
            }
            Err(error) => Err((Box::new(self), error.into())),
        }
    }

    /// Like [`Log::delete_unsynced`], for a log that its copy has replaced. If the log may have files with records
    /// that were given up, it is set aside instead, and the returned job is empty.
    pub(super) fn delete_moved(self, unique: Uuid) -> Result<DeferredDelete, DeleteFailure> {
        let dir = self.dir.clone();
        // A repair must not add such a file after the listing.
        drop(dir.end_cleaning());
        if !may_have_lost_files(&*dir.fs, &dir.path) {
            return self.delete_unsynced(unique);
        }

        let rename = |()| set_aside(&*dir.fs, &dir.log_dir, dir.path.clone(), &self.partition, self.topic_id);
        if let Err(error) = dir.log_dir.check().and_then(rename) {
            return Err((Box::new(self), error.into()));
        }
        // This makes the broker list its strays again.
        dir.log_dir.findings.report_new_tail();
        Ok(DeferredDelete { dir, files: Vec::new(), renamed: None, delay_ms: 0 })
    }

    /// Renames the log's directory to `-delete`, and returns the new path. Returns `None` if the directory is missing
    /// or if the log's files are unverified and belong to another topic.
    fn rename_deleted_dir(&self, dir: &PartitionDir, unique: Uuid) -> Result<Option<PathBuf>, StorageError> {
        // A log that has failed can still be deleted, as long as its log directory is online.
        dir.log_dir.check()?;
        let _no_step = dir.end_cleaning();
        if dir.has_unverified_files() {
            // The files have not been verified since the start. The directory may have been replaced with another
            // topic's log, which must not be deleted.
            let found = dir.guard("reading", || dir.path.clone(), checkpoints::read_topic_id(&*dir.fs, &dir.path))?;
            if found.is_some_and(|found| found != self.topic_id) {
                return Ok(None);
            }
        }
        match rename(&*dir.fs, &dir.log_dir, &dir.path, &self.partition, &hex(unique), DELETE_SUFFIX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => dir.guard("renaming", || dir.path.clone(), result).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_a_deleted_log_is_named_as_in_kafka() {
        let unique = hex(Uuid([0xab; 16]));
        let short = suffixed_dir_name(&TopicPartition::new("a.b-c", 12), &unique, DELETE_SUFFIX, NAME_BYTES_MAX);
        assert_eq!(short, format!("a.b-c-12.{}-delete", "ab".repeat(16)));
        let long = TopicPartition::new("x".repeat(249), 99_999);
        for suffix in [DELETE_SUFFIX, STRAY_SUFFIX] {
            for bytes_max in [NAME_BYTES_MAX, NAME_BYTES_ENCRYPTED] {
                let name = suffixed_dir_name(&long, &unique, suffix, bytes_max);
                assert!(name.len() == bytes_max && name.ends_with(&format!("-99999.{unique}{suffix}")), "{name}");
            }
        }
    }
}
