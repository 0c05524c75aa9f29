//! Closes a broker's logs at a clean shutdown. Each log is flushed and closed, and the checkpoints are written. If all
//! of that succeeds in a directory, and no log in it awaits recovery, it gets the clean shutdown marker, so that the
//! next startup can skip recovery. If there are many logs, summaries are stored too, so that it need not even open
//! their files.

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
use crate::partition_map::PartitionMap;

/// The number of parallel jobs that close the logs.
const CLOSING_JOBS: usize = 4;

/// Up to this many files are synced individually at shutdown. Syncing a whole file system also writes other programs'
/// data, and pays off only for many files.
const SYNCED_ALONE_MAX: usize = 64;

/// A broker with fewer logs stores no summaries. Its startup is quick anyway, and opening the files detects damage
/// before a log is served.
pub const SUMMARIZED_LOGS_MIN: usize = 500;

pub struct LogCloser {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub partition_map: Arc<PartitionMap>,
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
    /// Flushes and closes every log, and writes the checkpoints and the clean shutdown marker, which holds
    /// `broker_epoch` if there is one (KIP-966).
    pub async fn close_all(self: Arc<Self>, broker_epoch: Option<BrokerEpoch>) {
        let partitions = self.partition_map.all();
        let jobs = partitions.chunks(partitions.len().div_ceil(CLOSING_JOBS).max(1)).map(|batch| {
            let closer = self.clone();
            let batch = batch.to_vec();
            self.world.spawn_blocking_on(DiskWork::Open, move || {
                batch.into_iter().map(|partition| closer.close(partition)).collect()
            })
        });
        let closed: Vec<Vec<ClosingLog>> = futures::future::join_all(jobs).await;
        let closer = self.clone();
        self.world
            .spawn_blocking_on(DiskWork::Open, move || {
                closer.sync(closed.into_iter().flatten().collect(), broker_epoch)
            })
            .await;
    }

    fn close(&self, partition: Arc<Partition>) -> ClosingLog {
        let job = partition.shut_down(self.world.now());
        if let Err(error) = &job {
            log_not_closed(&partition.name, error);
        }
        ClosingLog { dir: partition.saved_dir().map(|dir| dir.id), partition, job: job.map_err(drop) }
    }

    /// Makes all closed logs durable, and writes the clean shutdown marker in each directory where that has succeeded.
    fn sync(&self, closed: Vec<ClosingLog>, broker_epoch: Option<BrokerEpoch>) {
        let mut failed: Vec<Uuid> = closed.iter().filter(|log| log.job.is_err()).filter_map(|log| log.dir).collect();
        let mut jobs: HashMap<Uuid, Vec<(Arc<Partition>, FlushJob)>> = HashMap::new();
        for log in closed {
            if let (Some(dir), Ok(Some(job))) = (log.dir, log.job) {
                jobs.entry(dir).or_default().push((log.partition, job));
            }
        }

        // Close the open logs that no partition has claimed yet, for example if the broker is stopped during startup.
        let now = self.world.timestamp();
        self.found.for_each_open(|log| {
            if let Err(error) = log.close(now) {
                log_not_closed(log.partition(), &error);
                failed.push(log.log_dir().id);
            }
        });

        let unproven = self.found.unrecovered_dirs();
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

    /// Returns the summaries of a directory's closed logs, or none if the broker has few logs.
    fn summaries(&self, dir: &LogDir) -> Vec<(TopicPartition, LogSummary)> {
        let mut summaries = Vec::new();
        let mut count = self.partition_map.all().len();
        self.found.for_each_open(|_| count += 1);
        if count < SUMMARIZED_LOGS_MIN {
            return summaries;
        }

        for partition in self.partition_map.in_dir(dir.id) {
            summaries.extend(partition.summary().map(|summary| (partition.name.clone(), summary)));
        }
        self.found.for_each_open(|log| {
            let summary = (log.log_dir().id == dir.id).then(|| log.summary()).flatten();
            summaries.extend(summary.map(|summary| (log.partition().clone(), summary)));
        });

        // Internal topics get no summary, because coordinators append inline and must not wait for a deferred check of
        // the files.
        summaries.retain(|(name, _)| !Topic::is_internal_name(&name.topic));
        summaries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        summaries
    }

    /// Syncs closed logs, individually if there are few, and otherwise with the whole file system. Returns true if all
    /// are durable.
    fn sync_dir(&self, dir: &LogDir, jobs: Vec<(Arc<Partition>, FlushJob)>) -> bool {
        let (partitions, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
        let image = self.partition_map.image();
        let mut all = true;
        for (partition, flushed) in partitions.into_iter().zip(FlushJob::run_together(dir, jobs, SYNCED_ALONE_MAX)) {
            match flushed {
                // The other effects are dropped, because the partition no longer serves requests.
                Ok(flushed) => partition.on_flushed(flushed, self.partition_map.context(&image)).wake.fire(),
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
