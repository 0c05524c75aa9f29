//! The clean end of a broker's logs: each is flushed and closed, the checkpoints are written, and each directory for which all
//! of that has succeeded is marked, so that the next start need not recover it. Many logs get summaries, so that it need not
//! open their files either.

use std::collections::HashMap;
use std::sync::Arc;

use odradek_broker_storage::{FlushJob, LogDir, LogDirs, LogSummary};
use odradek_common::{BrokerEpoch, TopicPartition, Uuid};
use odradek_metadata::Topic;
use odradek_node::World;
use odradek_node::world::DiskWork;

use super::checkpoints::DirectoryCheckpoints;
use super::found_logs::FoundLogs;
use crate::partition::Partition;
use crate::registry::PartitionRegistry;

/// Jobs into which the closing of all logs is split.
const CLOSING_JOBS: usize = 4;

/// Up to so many files are synced one by one at a clean shutdown. The sync of a whole file system writes other programs' data,
/// too, and pays off only for many files.
const SYNCED_ALONE_MAX: usize = 64;

/// Fewer logs get no summaries. Their start is short anyway, and finds damage before any of them serves.
pub const SUMMARIZED_LOGS_MIN: usize = 500;

pub struct LogCloser {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub registry: Arc<PartitionRegistry>,
    pub found: Arc<FoundLogs>,
    pub checkpoints: Arc<DirectoryCheckpoints>,
}

/// A log that was closed, with the files that are still to be synced.
struct ClosingLog {
    partition: Arc<Partition>,
    dir: Option<Uuid>,
    job: Result<Option<FlushJob>, ()>,
}

impl LogCloser {
    /// Flushes and closes every log, writes the checkpoints and, with a broker epoch, the marker of a clean shutdown (KIP-966).
    pub async fn close_all(self: Arc<Self>, broker_epoch: Option<BrokerEpoch>) {
        let partitions = self.registry.all();
        let jobs = partitions.chunks(partitions.len().div_ceil(CLOSING_JOBS).max(1)).map(|batch| {
            let closer = self.clone();
            let batch = batch.to_vec();
            self.world
                .on_lane(DiskWork::Open, move || batch.into_iter().map(|partition| closer.close(partition)).collect())
        });
        let closed: Vec<Vec<ClosingLog>> = futures::future::join_all(jobs).await;
        let closer = self.clone();
        self.world
            .on_lane(DiskWork::Open, move || closer.sync(closed.into_iter().flatten().collect(), broker_epoch))
            .await;
    }

    fn close(&self, partition: Arc<Partition>) -> ClosingLog {
        let job = partition.shut_down(self.world.now());
        if let Err(error) = &job {
            log_not_closed(&partition.name, error);
        }
        ClosingLog { dir: partition.saved_dir().map(|dir| dir.id), partition, job: job.map_err(drop) }
    }

    /// Makes all closed logs durable, and marks each directory in which that has succeeded.
    fn sync(&self, closed: Vec<ClosingLog>, broker_epoch: Option<BrokerEpoch>) {
        let mut failed: Vec<Uuid> = closed.iter().filter(|log| log.job.is_err()).filter_map(|log| log.dir).collect();
        let mut jobs: HashMap<Uuid, Vec<(Arc<Partition>, FlushJob)>> = HashMap::new();
        for log in closed {
            if let (Some(dir), Ok(Some(job))) = (log.dir, log.job) {
                jobs.entry(dir).or_default().push((log.partition, job));
            }
        }
        // Only a broker that is stopped as it starts has logs that metadata never claimed.
        let now = self.world.timestamp();
        self.found.for_each_open(|log| {
            if let Err(error) = log.close(now) {
                log_not_closed(log.partition(), &error);
                failed.push(log.log_dir().id);
            }
        });
        let unproven = self.found.unproven_dirs();
        for dir in self.dirs.online() {
            let is_synced = self.sync_dir(dir, jobs.remove(&dir.id).unwrap_or_default());
            let written = self.checkpoints.write(dir, LogDirs::write_all_checkpoints);
            if !is_synced || written.is_err() || failed.contains(&dir.id) || unproven.contains(&dir.id) {
                continue;
            }
            let epoch = broker_epoch.unwrap_or(BrokerEpoch::NONE);
            if let Err(error) = self.dirs.write_summarized_shutdown(dir, epoch.0, &self.summaries(dir)) {
                tracing::error!(event = "log.not_closed", %error, "the next start recovers the logs of this directory");
            }
        }
    }

    /// The summaries of a directory's closed logs.
    fn summaries(&self, dir: &LogDir) -> Vec<(TopicPartition, LogSummary)> {
        let mut summaries = Vec::new();
        let mut count = self.registry.all().len();
        self.found.for_each_open(|_| count += 1);
        if count < SUMMARIZED_LOGS_MIN {
            return summaries;
        }
        for partition in self.registry.in_dir(dir.id) {
            summaries.extend(partition.summary().map(|summary| (partition.name.clone(), summary)));
        }
        self.found.for_each_open(|log| {
            let summary = (log.log_dir().id == dir.id).then(|| log.summary()).flatten();
            summaries.extend(summary.map(|summary| (log.partition().clone(), summary)));
        });
        // Coordinators append in place, and must not wait for a check of the files.
        summaries.retain(|(name, _)| !Topic::is_internal_name(&name.topic));
        summaries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        summaries
    }

    /// Syncs closed logs: a few one by one, many with the whole file system. Whether all are durable.
    fn sync_dir(&self, dir: &LogDir, jobs: Vec<(Arc<Partition>, FlushJob)>) -> bool {
        let count: usize = jobs.iter().map(|(_, job)| job.count()).sum();
        let is_whole = count > SYNCED_ALONE_MAX && dir.sync_whole().unwrap_or(false);
        let image = self.registry.image();
        let mut all = true;
        for (partition, job) in jobs {
            let flushed = if is_whole { Ok(job.was_synced_whole()) } else { job.run() };
            match flushed {
                // The partition serves no more, and nobody waits on it.
                Ok(flushed) => partition.flushed(flushed, self.registry.context(&image)).wake.fire(),
                Err(error) => {
                    log_not_closed(&partition.name, &error);
                    all = false;
                }
            }
        }
        all
    }
}

fn log_not_closed(partition: &TopicPartition, error: &dyn std::error::Error) {
    tracing::error!(event = "log.not_closed", %partition, %error, "a log was not closed cleanly");
}
