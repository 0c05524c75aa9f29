//! The checkpoint files of a log directory: offsets of all its logs, one line each, in Kafka's format.
//!
//! A line has a partition's name and remains until the file is written again, even if the log was deleted, moved or set aside. A
//! new log with the same name must not start with these offsets, so it is created only after its lines are removed from all files
//! ([`LogDirs::create`]). This removes the lines of all other missing logs as well: thousands of deletions cause one rewrite.
//! Kafka rewrites the files with each deletion.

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
    /// The last time at which a directory's high watermarks were written, as a measure of when its broker last ran.
    pub fn last_written(&self) -> Option<Timestamp> {
        let modified = |dir: &LogDir| self.fs.open(&dir.path.join(HIGH_WATERMARKS), OpenMode::Read).ok()?.modified();
        self.online().filter_map(|dir| modified(dir)).max()
    }

    /// Writes all checkpoint files of a directory, for all its logs. This and the following functions replace whole files:
    /// hold [`LogDir::order_checkpoints`] if others may write them at the same time.
    pub fn write_all_checkpoints(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoints(dir, logs)?;
        self.write_cleaned_to(dir, logs)
    }

    /// Writes the offsets that the recovery of a log may have lowered. Call it before anything is appended.
    pub fn write_recovered(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_cleaned_to(dir, logs)?;
        self.write_recovery_points(dir, logs)
    }

    /// Writes the three checkpoint files that are written periodically.
    pub fn write_checkpoints(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, RECOVERY_POINTS, logs, |log| Some(log.recovery_point))?;
        self.write_checkpoint(dir, HIGH_WATERMARKS, logs, |log| Some(log.high_watermark))?;
        self.write_log_starts(dir, logs)
    }

    /// Writes only the log starts. They are also written while logs are being opened, and for a moment such a log is in no list of its
    /// owner. So a log that `logs` lacks keeps its line while its directory exists.
    pub fn write_log_starts(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        dir.check()?;
        let mut unlisted = self.read_lines(dir, &dir.path.join(LOG_STARTS))?;
        logs.iter().for_each(|log| _ = unlisted.remove(&log.partition));
        if !unlisted.is_empty() {
            let present = self.present(dir)?;
            unlisted.retain(|partition, _| present.contains(partition));
        }
        let listed = logs.iter().filter_map(|log| Some((&log.partition, log.log_start?)));
        let lines = listed.chain(unlisted.iter().map(|(partition, start)| (partition, *start)));
        self.replace_lines(dir, LOG_STARTS, OffsetLines::new(lines, true))
    }

    /// Writes only the recovery points, for truncations.
    pub fn write_recovery_points(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, RECOVERY_POINTS, logs, |log| Some(log.recovery_point))
    }

    /// Writes only the high watermarks.
    pub fn write_high_watermarks(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, HIGH_WATERMARKS, logs, |log| Some(log.high_watermark))
    }

    /// Writes the ends of the last cleanings: after each cleaning, and after a truncation below one.
    pub fn write_cleaned_to(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<(), StorageError> {
        self.write_checkpoint(dir, CLEANED_TO, logs, |log| log.cleaned_to)
    }

    /// As [`LogDirs::write_high_watermarks`], with only the logs that may have changed since. Nothing is written if none has.
    /// Returns `false` if the other lines are not known: then write those of all logs.
    pub fn update_high_watermarks(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, HIGH_WATERMARKS, logs, |log| Some(log.high_watermark))
    }

    /// As [`LogDirs::update_high_watermarks`], for the log starts.
    pub fn update_log_starts(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, LOG_STARTS, logs, |log| log.log_start)
    }

    /// As [`LogDirs::update_high_watermarks`], for the recovery points.
    pub fn update_recovery_points(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, RECOVERY_POINTS, logs, |log| Some(log.recovery_point))
    }

    /// As [`LogDirs::update_high_watermarks`], for the ends of the last cleanings.
    pub fn update_cleaned_to(&self, dir: &LogDir, logs: &[PartitionCheckpoint]) -> Result<bool, StorageError> {
        self.update_checkpoint(dir, CLEANED_TO, logs, |log| log.cleaned_to)
    }

    /// As [`LogDirs::update_high_watermarks`], for all files.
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
        // After a failure, the old or the new file may exist.
        dir.checkpoint_lines.lock().take(name);
        let written = dir.calls.syncs.count(|| checkpoints::write_lines(&*self.fs, &path, &lines));
        dir.guard("writing", || path.clone(), written)?;
        dir.checkpoint_lines.lock().set(name, lines);
        Ok(())
    }

    /// Call before a log is created. If a checkpoint file has a line for the partition, durably removes it and the lines of
    /// all other logs that are not in the directory. On a full disk nothing changes, and the log is created later.
    pub(super) fn forget_lines(&self, dir: &LogDir, partition: &TopicPartition) -> Result<(), StorageError> {
        let _order = dir.order_checkpoints();
        let mut present = None;
        for name in FILES {
            if !self.has_line(dir, name, partition)? || active(Bug::OldCheckpointLinesStay) {
                continue;
            }
            let present = match &present {
                Some(present) => present,
                None => present.insert(self.present(dir)?),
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

    /// Treats a damaged file as empty, as a start does.
    fn read_lines(&self, dir: &LogDir, path: &Path) -> Result<BTreeMap<TopicPartition, Offset>, StorageError> {
        let lines = match checkpoints::read_offsets(&*self.fs, path) {
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => Ok(Default::default()),
            result => result,
        };
        dir.guard("reading", || path.to_owned(), lines)
    }

    /// The partitions with a log in the directory, or a copy that may replace a log.
    fn present(&self, dir: &LogDir) -> Result<BTreeSet<TopicPartition>, StorageError> {
        let entries = dir.guard("listing", || dir.path.clone(), self.fs.read_dir(&dir.path))?;
        let partition = |name: &str| parse_partition(name).or_else(|| parse_future(name));
        Ok(entries.iter().filter_map(|entry| partition(&entry.name)).collect())
    }
}
