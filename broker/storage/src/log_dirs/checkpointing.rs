//! The checkpoint files of a log directory, which hold one offset per log, in Kafka's format.
//!
//! A line is keyed by the partition's name, and remains until the file is rewritten, even if the log was deleted, moved
//! or set aside. A new log with the same name must not inherit these offsets, so it is created only after its lines are
//! removed from all files ([`LogDirs::create`]). That also removes the lines of all other missing logs, so thousands of
//! deletions cause one rewrite. Kafka rewrites the files for each deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use odradek_common::fs::OpenMode;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Timestamp;
use odradek_common::{Offset, TopicPartition};

use super::LogDirs;
use crate::checkpoints::{
    self, CLEANED_TO, FILES, HIGH_WATERMARKS, LOG_STARTS, OffsetLines, PartitionCheckpoint, RECOVERY_POINTS,
};
use crate::error::StorageError;
use crate::log_dir::LogDir;
use crate::names::{parse_future, parse_partition};

impl LogDirs {
    /// Returns when a high watermark checkpoint was last written in any online directory, as an estimate of when the
    /// broker last ran.
    pub fn last_written(&self) -> Option<Timestamp> {
        let modified = |dir: &LogDir| self.fs.open(&dir.path.join(HIGH_WATERMARKS), OpenMode::Read).ok()?.modified();
        self.online().filter_map(|dir| modified(dir)).max()
    }

    /// Writes all four checkpoint files of a directory. `logs` must list all its logs, because each file is replaced as
    /// a whole. Hold [`LogDir::lock_checkpoints`] if other threads may write the files too.
    pub fn write_all_checkpoints(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoints(dir, logs)?;
        self.write_cleaned_to(dir, logs)
    }

    /// Writes the cleaner offsets and the recovery points, which log recovery may have lowered. Call it before anything
    /// is appended.
    pub fn write_recovered(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_cleaned_to(dir, logs)?;
        self.write_recovery_points(dir, logs)
    }

    /// Writes the three periodic checkpoints: recovery points, high watermarks and log start offsets.
    pub fn write_checkpoints(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, RECOVERY_POINTS, logs, |log| Some(log.recovery_point))?;
        self.write_checkpoint(dir, HIGH_WATERMARKS, logs, |log| Some(log.high_watermark))?;
        self.write_log_starts(dir, logs)
    }

    /// Writes only the log start offsets. A partition that `logs` lacks keeps its line as long as its directory exists,
    /// because this also runs while logs are being opened, when the caller briefly does not list them.
    pub fn write_log_starts(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        dir.check()?;
        let mut unlisted = self.read_lines(dir, &dir.path.join(LOG_STARTS))?;
        logs.iter().for_each(|log| _ = unlisted.remove(&log.partition));
        if !unlisted.is_empty() {
            let present = self.list_present_partitions(dir)?;
            unlisted.retain(|partition, _| present.contains(partition));
        }
        let listed = logs.iter().filter_map(|log| Some((&log.partition, log.log_start?)));
        let lines = listed.chain(unlisted.iter().map(|(partition, start)| (partition, *start)));
        self.replace_lines(dir, LOG_STARTS, OffsetLines::new(lines, true))
    }

    /// Writes only the recovery points, as is needed after a truncation.
    pub fn write_recovery_points(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, RECOVERY_POINTS, logs, |log| Some(log.recovery_point))
    }

    /// Writes only the high watermarks.
    pub fn write_high_watermarks(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, HIGH_WATERMARKS, logs, |log| Some(log.high_watermark))
    }

    /// Writes only the cleaner offsets, as is needed after each compaction and after a truncation below such an offset.
    pub fn write_cleaned_to(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, CLEANED_TO, logs, |log| log.cleaned_to)
    }

    /// Like [`LogDirs::write_high_watermarks`], but `logs` lists only the logs that may have changed. Nothing is
    /// written if none has. Returns `false` if the other lines are not cached, in which case the caller must write the
    /// lines of all logs.
    pub fn update_high_watermarks(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, HIGH_WATERMARKS, logs, |log| Some(log.high_watermark))
    }

    /// Like [`LogDirs::update_high_watermarks`], for the log start offsets.
    pub fn update_log_starts(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, LOG_STARTS, logs, |log| log.log_start)
    }

    /// Like [`LogDirs::update_high_watermarks`], for the recovery points.
    pub fn update_recovery_points(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, RECOVERY_POINTS, logs, |log| Some(log.recovery_point))
    }

    /// Like [`LogDirs::update_high_watermarks`], for the cleaner offsets.
    pub fn update_cleaned_to(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, CLEANED_TO, logs, |log| log.cleaned_to)
    }

    /// Like [`LogDirs::update_high_watermarks`], for all four checkpoint files.
    pub fn update_all_checkpoints(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        Ok(self.update_recovery_points(dir, logs)?
            && self.update_high_watermarks(dir, logs)?
            && self.update_log_starts(dir, logs)?
            && self.update_cleaned_to(dir, logs)?)
    }

    fn update_checkpoint(
        &self,
        dir: &LogDir,
        name: &str,
        logs: &[PartitionCheckpoint],
        offset: impl Fn(&PartitionCheckpoint) -> Option<Offset>,
    ) -> Result<bool, StorageError> {
        dir.check()?;
        let known = dir.checkpoint_lines.lock().take(name);
        let Some(mut lines) = known.filter(|lines| lines.is_complete) else { return Ok(false) };
        if lines.update(&logs.iter().map(|log| (&log.partition, offset(log))).collect()) {
            self.replace_lines(dir, name, lines)?;
        } else {
            dir.checkpoint_lines.lock().set(name, lines);
        }
        Ok(true)
    }

    fn write_checkpoint(
        &self,
        dir: &LogDir,
        name: &str,
        logs: &[PartitionCheckpoint],
        offset: impl Fn(&PartitionCheckpoint) -> Option<Offset>,
    ) -> Result<(), StorageError> {
        let lines = logs.iter().filter_map(|log| Some((&log.partition, offset(log)?)));
        self.replace_lines(dir, name, OffsetLines::new(lines, true))
    }

    fn replace_lines(&self, dir: &LogDir, name: &str, lines: OffsetLines) -> Result<(), StorageError> {
        dir.check()?;
        let path = dir.path.join(name);
        // The cached lines are dropped first, because after a failed write it is unknown whether the old or the new
        // file is on disk.
        dir.checkpoint_lines.lock().take(name);
        let written = dir.calls.syncs.count(|| checkpoints::write_lines(&*self.fs, &path, &lines));
        dir.guard("writing", || path.clone(), written)?;
        dir.checkpoint_lines.lock().set(name, lines);
        Ok(())
    }

    /// Durably removes the partition's line from each checkpoint file that has one, together with the lines of all logs
    /// that no longer exist. Call it before creating a log, which must not inherit an earlier log's offsets. On a full
    /// disk it fails, and the log is created later.
    pub(super) fn remove_stale_lines(&self, dir: &LogDir, partition: &TopicPartition) -> Result<(), StorageError> {
        let _order = dir.lock_checkpoints();
        let mut present = None;
        for name in FILES {
            if !self.has_line(dir, name, partition)? || active(Bug::OldCheckpointLinesStay) {
                continue;
            }
            let present = match &present {
                Some(present) => present,
                None => present.insert(self.list_present_partitions(dir)?),
            };
            let lines = self.read_lines(dir, &dir.path.join(name))?;
            let kept = lines.iter().filter(|(line, _)| *line != partition && present.contains(line));
            self.replace_lines(dir, name, OffsetLines::new(kept.map(|(line, offset)| (line, *offset)), false))?;
        }
        Ok(())
    }

    fn has_line(&self, dir: &LogDir, name: &str, partition: &TopicPartition) -> Result<bool, StorageError> {
        if let Some(has) = dir.checkpoint_lines.lock().has(name, partition) {
            return Ok(has);
        }
        let lines = self.read_lines(dir, &dir.path.join(name))?;
        dir.checkpoint_lines
            .lock()
            .set(name, OffsetLines::new(lines.iter().map(|(line, offset)| (line, *offset)), false));
        Ok(lines.contains_key(partition))
    }

    /// Reads a checkpoint file. A corrupt one is replaced by its copy or counts as empty, as at startup.
    fn read_lines(&self, dir: &LogDir, path: &Path) -> Result<BTreeMap<TopicPartition, Offset>, StorageError> {
        let lines = match checkpoints::read_offsets(&*self.fs, path) {
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => checkpoints::read_copy(&*self.fs, path),
            result => result,
        };
        dir.guard("reading", || path.to_owned(), lines)
    }

    /// Lists the partitions that have a log or a future replica in the directory.
    fn list_present_partitions(&self, dir: &LogDir) -> Result<BTreeSet<TopicPartition>, StorageError> {
        let entries = dir.guard("listing", || dir.path.clone(), self.fs.read_dir(&dir.path))?;
        let partition = |name: &str| parse_partition(name).or_else(|| parse_future(name));
        Ok(entries.iter().filter_map(|entry| partition(&entry.name)).collect())
    }
}
