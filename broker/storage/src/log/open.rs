//! Opens and closes logs.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::fs::{Fs, write_temporary};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{Offset, TopicId, TopicPartition, time::Timestamp};

use crate::checkpoints::{self, PARTITION_METADATA, PartitionCheckpoint, encode_topic_id, write_file_unsynced};
use crate::config::{LogConfig, ProducerStateConfig};
use crate::error::LogError;
use crate::log::{FlushJob, Log, LogSummary, summary};
use crate::log_dir::LogDir;
use crate::partition_dir::PartitionDir;
use crate::recovery::{Loader, Recovery, RecoveryReport};
use crate::segment::Segment;

/// Location of a log: a partition in a log directory.
#[derive(Clone, Debug)]
pub struct LogLocation {
    pub fs: Arc<dyn Fs>,
    pub log_dir: Arc<LogDir>,
    pub partition: TopicPartition,
}

impl LogLocation {
    /// `<log dir>/<topic>-<partition>`
    pub fn dir(&self) -> PathBuf {
        self.log_dir.path.join(self.partition.to_string())
    }
}

/// A partition's directory that has to be opened.
#[derive(Clone, Debug)]
pub struct LoadRequest {
    pub location: LogLocation,
    /// `None`: `partition.metadata` is missing or damaged.
    pub topic_id: Option<TopicId>,
    pub recovery: Recovery,
    pub high_watermark: Offset,
    /// The log end when this process had the log open; 0 if it had not.
    pub log_end: Offset,
    /// The reason why the directory cannot be read, and the remedy.
    pub fault: Option<String>,
    /// From the last clean stop, for [`Log::from_summary`]. `topic_id` is then that of the summary, and not read from the directory.
    pub summary: Option<LogSummary>,
}

impl LoadRequest {
    /// Tries again to read a directory that could not be read.
    pub fn look_again(&mut self) {
        let dir = self.location.dir();
        if self.fault.is_some()
            && self.location.fs.exists(&dir).unwrap_or(false)
            && let Ok(topic_id) = checkpoints::read_topic_id(&*self.location.fs, &dir)
        {
            (self.topic_id, self.fault) = (topic_id, None);
        }
    }

    /// Whether the directory exists, or may exist.
    pub fn is_there(&self) -> bool {
        self.fault.is_some() || self.location.fs.exists(&self.location.dir()).unwrap_or(true)
    }

    /// The offsets from the checkpoint files, which keep them while the log is not open.
    pub fn checkpoint(&self) -> PartitionCheckpoint {
        let Recovery { recovery_point, log_start, is_start_stored, cleaned_to, .. } = self.recovery;
        PartitionCheckpoint {
            partition: self.location.partition.clone(),
            recovery_point,
            high_watermark: self.high_watermark,
            log_start: (is_start_stored || log_start.0 > 0).then_some(log_start),
            cleaned_to,
        }
    }
}

impl Log {
    /// Opens or creates a partition's log. The high watermark is the log's start until the caller sets it from the
    /// checkpoint. `recovery()` has the result of the recovery.
    pub fn open(
        location: LogLocation,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        recovery: Recovery,
        now: Timestamp,
    ) -> Result<Self, LogError> {
        Self::open_in(location.dir(), location, topic_id, None, config, producers, recovery, now)
    }

    /// As [`Log::open`], for a directory with another name, or whose topic id was `found` before.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn open_in(
        path: PathBuf,
        location: LogLocation,
        topic_id: TopicId,
        found: Option<TopicId>,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        mut recovery: Recovery,
        now: Timestamp,
    ) -> Result<Self, LogError> {
        let LogLocation { fs, log_dir, partition } = location;
        log_dir.check()?;
        let dir = Arc::new(PartitionDir::new(fs, path, log_dir));
        let path = || dir.path.clone();
        let is_new = found.is_none() && !dir.guard("opening", path, dir.fs.exists(&dir.path))?;
        if is_new {
            dir.guard("creating", path, dir.fs.create_dir_all(&dir.path))?;
        }
        let found = match found {
            None if !is_new => dir.guard("reading", path, checkpoints::read_topic_id(&*dir.fs, &dir.path))?,
            found => found,
        };
        match found {
            Some(found) if found != topic_id => {
                return Err(LogError::TopicId { dir: dir.path.clone(), found, expected: topic_id });
            }
            Some(_) => {}
            None => {
                // The power failed before the directory's first sync, so its files may be incomplete.
                recovery.clean &= is_new;
                let path = dir.path.join(PARTITION_METADATA);
                let text = encode_topic_id(topic_id);
                let result = if is_new {
                    write_temporary(&*dir.fs, &path, text.as_bytes(), false)
                } else {
                    write_file_unsynced(&*dir.fs, &path, text.as_bytes())
                };
                dir.guard("writing", || path, result)?;
            }
        }
        let (loader, log_end) = Loader::load(dir, config, producers, recovery, is_new, now)?;
        let mut log = Self::of_loader(loader, log_end, partition, topic_id, recovery, is_new);
        if !log.dir.has_stored_gaps() {
            log.record_gaps(is_new)?;
        }
        log.note_inherited_compaction();
        Ok(log)
    }

    pub(super) fn of_loader(
        loader: Loader,
        log_end: Offset,
        partition: TopicPartition,
        topic_id: TopicId,
        recovery: Recovery,
        is_new: bool,
    ) -> Self {
        let Loader { dir, config, mut segments, mut epochs, mut producers, report, has_changed, now, .. } = loader;
        // A log that is not used yet has no open files.
        segments.iter_mut().for_each(Segment::release);
        let first = segments.first().map_or(log_end, |segment| Offset(segment.base));
        let first_present = recovery.log_start.max(first);
        // Without a stored start, the first leader epoch shows it. Only a clean stop has brought that file up to date.
        let of_epochs = epochs.entries().first().map(|entry| entry.start.max(recovery.log_start));
        let log_start = match of_epochs {
            _ if active(Bug::FirstFileIsStart) => first_present,
            _ if recovery.is_start_stored => recovery.log_start,
            Some(start) if recovery.clean && start < recovery.committed => start.min(first_present),
            _ => first_present,
        };
        epochs.truncate_start(first_present);
        producers.on_log_start(first_present.0);
        let recovery_point =
            if recovery.clean && report.damage.is_none() { log_end } else { recovery.recovery_point.min(log_end) };
        dir.unmark_from(log_end);
        if !dir.has_stored_gaps() {
            dir.assume_horizon(log_end);
        }
        let marked = dir.read_marks(|marks| marks.damaged().next().map(|mark| mark.offsets.start)).flatten();
        marked.into_iter().chain((log_start < first).then_some(log_start)).for_each(|offset| dir.suspect(offset));
        let mut segments: Vec<_> = segments.into_iter().map(Arc::new).collect();
        // `collect` has reused a larger allocation.
        segments.shrink_to_fit();
        Self {
            dir,
            partition,
            topic_id,
            config,
            segments,
            leaving: None,
            changes: 0,
            recent: VecDeque::new(),
            epochs,
            producers,
            log_start,
            log_end,
            high_watermark: log_start,
            recovery_point,
            last_flush: now,
            idle_end: Offset::NONE,
            names_unsynced: has_changed || is_new || !recovery.clean,
            dir_unsynced: is_new || !recovery.clean,
            // Recovery may have truncated the log. The records that it then fetches again have not been compacted.
            cleaned_to: recovery.cleaned_to.map(|cleaned_to| if cleaned_to > log_end { log_start } else { cleaned_to }),
            recovery: (report != RecoveryReport::NOTHING).then(|| Box::new(report)),
        }
    }

    /// Converts a failed log to a request that opens it again as after a crash. Waits for the current step of a cleaning.
    pub fn into_request(self) -> LoadRequest {
        self.end_cleaning();
        LoadRequest { topic_id: Some(self.topic_id).filter(|_| !self.dir.is_unconfirmed()), ..self.request() }
    }

    /// Waits for the current step of a cleaning, and prevents further ones.
    pub fn end_cleaning(&self) {
        drop(self.dir.end_cleaning());
    }

    /// The request that would open this log again as after a crash.
    pub fn request(&self) -> LoadRequest {
        let fs = self.dir.fs.clone();
        let log_dir = self.dir.log_dir.clone();
        // The check has removed the traces of the damage. A log that had one record more counts as one that has lost some.
        let is_damaged =
            self.dir.is_unconfirmed() && self.failure().is_some_and(|error| error.kind == summary::DAMAGED);
        LoadRequest {
            location: LogLocation { fs, log_dir, partition: self.partition.clone() },
            topic_id: Some(self.topic_id),
            recovery: Recovery {
                recovery_point: self.recovery_point,
                log_start: self.log_start,
                is_start_stored: true,
                clean: false,
                cleaned_to: self.cleaned_to,
                ..Recovery::NEW
            },
            high_watermark: self.high_watermark,
            log_end: self.log_end.plus(is_damaged.into()),
            fault: None,
            summary: None,
        }
    }

    /// Makes everything durable for a clean shutdown: log, indexes and a producer snapshot. Ends a running cleaning. Write
    /// the checkpoints and the marker of the log directory after all logs are closed.
    pub fn close(&mut self, now: Timestamp) -> Result<(), LogError> {
        if let Some(job) = self.begin_close(now)? {
            let flushed = job.run()?;
            self.complete_flush(flushed);
        }
        Ok(())
    }

    /// As [`Log::close`], without the sync, so that thousands of logs can be synced together. Returns `None` if everything is
    /// durable.
    pub fn begin_close(&mut self, now: Timestamp) -> Result<Option<FlushJob>, LogError> {
        self.dir.check_failure()?;
        let dir = self.dir.clone();
        if let Some(swap) = &mut *dir.end_cleaning() {
            swap.complete(&dir)?;
        }
        if dir.is_unconfirmed() {
            // Its files are as the last clean stop has left them.
            return Ok(dir.check_failure().map(|()| None)?);
        }
        self.keep_leaving();
        let active = self.active_mut();
        active.close_indexes(&dir)?;
        active.trim(&dir)?;
        self.take_snapshot()?;
        if self.has_unstored_txn_checksums() {
            self.store_txn_checksums()?;
        }
        self.flush_job_of_all(now)
    }
}
