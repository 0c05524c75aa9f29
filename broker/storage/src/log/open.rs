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
use crate::recovery::{LogLoader, Recovery, RecoveryReport};
use crate::segment::Segment;

/// The location of a log: a partition in a log directory.
#[derive(Clone, Debug)]
pub struct LogLocation {
    pub fs: Arc<dyn Fs>,
    pub log_dir: Arc<LogDir>,
    pub partition: TopicPartition,
}

impl LogLocation {
    /// Returns the path `<log dir>/<topic>-<partition>`.
    pub fn dir(&self) -> PathBuf {
        self.log_dir.path.join(self.partition.to_string())
    }
}

/// Everything needed to open the existing log of a partition.
#[derive(Clone, Debug)]
pub struct LoadRequest {
    pub location: LogLocation,
    /// The topic ID, or `None` if `partition.metadata` is missing or corrupt, or has not been read.
    pub topic_id: Option<TopicId>,
    pub recovery: Recovery,
    pub high_watermark: Offset,
    /// The log end offset when this process last had the log open, or 0 if it never had or the log was set aside. It is
    /// one higher if the deferred file check found corruption.
    pub log_end: Offset,
    /// If the directory cannot be read, a message with the reason and the remedy.
    pub fault: Option<String>,
    /// The log's summary from the last clean shutdown, for [`Log::from_summary`]. If present, `topic_id` comes from the
    /// summary and was not read from the directory.
    pub summary: Option<LogSummary>,
}

impl LoadRequest {
    /// Retries reading the topic ID of a directory that could not be read, and clears `fault` on success.
    pub fn retry_read(&mut self) {
        let dir = self.location.dir();
        if self.fault.is_some()
            && self.location.fs.exists(&dir).unwrap_or(false)
            && let Ok(topic_id) = checkpoints::read_topic_id(&*self.location.fs, &dir)
        {
            (self.topic_id, self.fault) = (topic_id, None);
        }
    }

    /// Returns true if the directory exists, or if an error leaves that unknown.
    pub fn may_exist(&self) -> bool {
        self.fault.is_some() || self.location.fs.exists(&self.location.dir()).unwrap_or(true)
    }

    /// Returns the partition's entry for the checkpoint files, which must keep its offsets while the log is not open.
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
    /// Opens and recovers a partition's log, or creates it. The high watermark equals the log start offset until the
    /// caller sets it from the checkpoint. `recovery()` returns what recovery did.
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

    /// Like [`Log::open`], but in the directory `path`. `found` is the directory's topic ID if it has already been
    /// read.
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

        // This process may have had the log open before, and recovery may change its segments.
        dir.leave_journal()?;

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
                // If an existing directory lacks a valid `partition.metadata`, the power may have failed before its
                // first fsync. Its other files may be incomplete too, so it is recovered as after a crash.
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

        let (loader, log_end) = LogLoader::load(dir, config, producers, recovery, is_new, now)?;
        let mut log = Self::of_loader(loader, log_end, partition, topic_id, recovery, is_new);
        if !log.dir.has_stored_gaps() {
            log.record_gaps(is_new)?;
        }
        log.mark_compacted_if_gaps_inherited();
        Ok(log)
    }

    /// Settles the start of a log that was opened without a stored one. `committed` is the partition's start in the
    /// metadata. If the files begin later than that, the records in between are missing, and not deleted.
    pub fn settle_start(&mut self, committed: Option<Offset>) {
        if std::mem::take(&mut self.is_start_guessed)
            && let Some(start) = committed.filter(|start| *start < self.log_start)
        {
            self.log_start = start;
            self.dir.request_check(start);
        }
    }

    pub(super) fn of_loader(
        loader: LogLoader,
        log_end: Offset,
        partition: TopicPartition,
        topic_id: TopicId,
        recovery: Recovery,
        is_new: bool,
    ) -> Self {
        let LogLoader { dir, config, mut segments, mut epochs, mut producers, report, has_changed, now, .. } = loader;
        // A log keeps no files open until it is used.
        segments.iter_mut().for_each(Segment::release);

        let first = segments.first().map_or(log_end, |segment| Offset(segment.base));
        let first_present = recovery.log_start.max(first);
        // If the log start offset was not checkpointed, the first leader epoch's start can reveal missing first
        // segments. That file is only reliable after a clean shutdown.
        let of_epochs = epochs.entries().first().map(|entry| entry.start.max(recovery.log_start));
        let known_start = match of_epochs {
            _ if active(Bug::FirstFileIsStart) => Some(first_present),
            _ if recovery.is_start_stored || first_present == recovery.log_start => Some(recovery.log_start),
            Some(start) if recovery.clean && start < recovery.committed => Some(start.min(first_present)),
            _ => None,
        };
        let log_start = known_start.unwrap_or(first_present);
        epochs.truncate_start(first_present);
        producers.on_log_start(first_present.0);

        let recovery_point =
            if recovery.clean && report.damage.is_none() { log_end } else { recovery.recovery_point.min(log_end) };

        dir.unmark_from(log_end);
        if !dir.has_stored_gaps() {
            dir.assume_horizon(log_end);
        }
        let marked = dir.read_marks(|marks| marks.damaged().next().map(|mark| mark.offsets.start)).flatten();
        marked.into_iter().chain((log_start < first).then_some(log_start)).for_each(|offset| dir.request_check(offset));

        let mut segments: Vec<_> = segments.into_iter().map(Arc::new).collect();
        // `collect` may have reused the larger allocation of the old vector.
        segments.shrink_to_fit();
        let mut log = Self {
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
            is_start_guessed: known_start.is_none(),
            log_end,
            high_watermark: log_start,
            recovery_point,
            durable_end: recovery_point,
            opened_end: log_end,
            journaled: None,
            last_flush: now,
            idle_end: Offset::NONE,
            names_unsynced: has_changed || is_new || !recovery.clean,
            dir_unsynced: is_new || !recovery.clean,
            cleaned_to: recovery.cleaned_to,
            recovery: (report != RecoveryReport::NOTHING).then(|| Box::new(report)),
        };

        // Recovery may have truncated the log. The records that it then fetches again have not been compacted.
        if log.cleaned_to > Some(log_end) {
            log.reset_cleaned_to();
        }
        log
    }

    /// Converts a failed log into a request to reopen it with crash recovery. Waits for the current compaction step to
    /// finish.
    pub fn into_request(self) -> LoadRequest {
        self.end_cleaning();
        LoadRequest { topic_id: (!self.dir.has_unverified_files()).then_some(self.topic_id), ..self.reopen_request() }
    }

    /// Waits for the current compaction step to finish, and prevents further ones.
    pub fn end_cleaning(&self) {
        drop(self.dir.end_cleaning());
    }

    /// Returns a request that would reopen this log with crash recovery.
    pub fn reopen_request(&self) -> LoadRequest {
        let fs = self.dir.fs.clone();
        let log_dir = self.dir.log_dir.clone();
        // The deferred file check found corruption and has already removed it, so recovery will not see it. Reporting a
        // log end one higher makes the reopened log count as having lost records.
        let is_damaged =
            self.dir.has_unverified_files() && self.failure().is_some_and(|error| error.kind == summary::DAMAGED);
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

    /// Makes everything durable for a clean shutdown: segments, indexes and a producer snapshot. Stops a running
    /// compaction. After all logs are closed, the caller writes the checkpoints and the clean shutdown marker.
    pub fn close(&mut self, now: Timestamp) -> Result<(), LogError> {
        if let Some(job) = self.begin_close(now)? {
            let flushed = job.run()?;
            self.complete_flush(flushed);
        }
        Ok(())
    }

    /// Like [`Log::close`], but returns the fsyncs as a job, so that thousands of logs can be synced together. Returns
    /// `None` if everything is durable already.
    pub fn begin_close(&mut self, now: Timestamp) -> Result<Option<FlushJob>, LogError> {
        self.dir.check_failure()?;
        let dir = self.dir.clone();
        if let Some(swap) = &mut *dir.end_cleaning() {
            swap.complete(&dir)?;
        }
        if dir.has_unverified_files() {
            // The log was never used, so its files are still as the last clean shutdown left them.
            return Ok(dir.check_failure().map(|()| None)?);
        }

        self.end_removal();
        let active = self.active_mut();
        active.close_indexes(&dir)?;
        active.trim(&dir)?;
        self.take_snapshot()?;
        if self.has_unstored_txn_checksums() {
            self.store_txn_checksums()?;
        }
        self.closing_flush_job(now)
    }
}
