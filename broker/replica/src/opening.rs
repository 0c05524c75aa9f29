//! Brings partitions into service: opens or creates their logs on the blocking pool, and gives each the role that the
//! metadata assigns to it by then. A log that cannot be opened yet waits for disk space, the controller, a free
//! directory name, or a backoff (`held_logs`).
//!
//! `reopening` retries such logs, at the pace that `opening_attempts` allows. `losses` reports missing and incomplete
//! logs to the controller. `file_checks` verifies the files of logs that were opened from a summary. `unreadable`
//! handles logs that the disk cannot read.

pub(super) mod file_checks;
pub(super) mod held_logs;
pub(super) mod losses;
mod opening_attempts;
mod reopening;
mod unreadable;

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_broker_core::log_source::{OfflineReason, Suspicion};
use odradek_broker_storage::{Log, LogDir};
use odradek_common::{LeaderEpoch, Offset, Uuid};
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane};

use self::held_logs::HeldLogs;
use self::opening_attempts::OpeningAttempts;
pub(super) use self::unreadable::UnreadableLogs;
use super::following::Fetchers;
use super::logs::{FreedPartitions, LogRemover, LogStore, OpenError, ReplicaDirectories};
use super::partition::Partition;
use super::partition_map::PartitionMap;

/// The number of parallel jobs that open the logs of one disk.
const OPENING_JOBS: usize = 4;

pub(super) struct LogOpener {
    pub(super) world: World,
    pub(super) partition_map: Arc<PartitionMap>,
    pub(super) store: Arc<LogStore>,
    fetchers: Arc<Fetchers>,
    pub(super) directories: Arc<ReplicaDirectories>,
    deletion: Arc<LogRemover>,
    repairs: Arc<dyn UnreadableLogs>,
    pub(super) held: HeldLogs,
    pub(super) attempts: OpeningAttempts,
}

struct OpeningJob {
    partition: Arc<Partition>,
    /// The log directory that was reserved, if the log is to be created.
    new_in: Option<Arc<LogDir>>,
}

impl LogOpener {
    pub fn new(
        world: World,
        partition_map: Arc<PartitionMap>,
        store: Arc<LogStore>,
        fetchers: Arc<Fetchers>,
        directories: Arc<ReplicaDirectories>,
        deletion: Arc<LogRemover>,
        repairs: Arc<dyn UnreadableLogs>,
    ) -> Self {
        let held = HeldLogs::default();
        let attempts = OpeningAttempts::default();
        Self { world, partition_map, store, fetchers, directories, deletion, repairs, held, attempts }
    }

    /// Opens the partitions' logs in the background, each on the threads of its own disk.
    pub fn open_all(self: &Arc<Self>, partitions: Vec<Arc<Partition>>) {
        let mut by_disk: BTreeMap<Option<Uuid>, Vec<OpeningJob>> = BTreeMap::new();
        for partition in partitions {
            if !self.deletion.wait_if_name_reserved(&partition) {
                let new_in = self.store.place_new(&partition, || self.directories.take_chosen(&partition.name));
                let found_in = || self.store.returning_in(&partition).or_else(|| self.store.found.dir_of(&partition));
                let disk = new_in.as_ref().map(|dir| dir.id).or_else(found_in);
                by_disk.entry(disk).or_default().push(OpeningJob { partition, new_in });
            }
        }

        for (disk, mut jobs) in by_disk {
            let batch = jobs.len().div_ceil(OPENING_JOBS);
            while !jobs.is_empty() {
                let opener = self.clone();
                let batch = jobs.split_off(jobs.len().saturating_sub(batch));
                let work = move || {
                    if let Some(dir) = disk {
                        opener.store.restore_all(dir, batch.iter().map(|job| &job.partition));
                    }
                    batch.into_iter().for_each(|job| opener.open(job));
                };
                self.world.disk.execute(Lane { work: DiskWork::Open, disk }, Box::new(work));
            }
        }
    }

    /// Retries those of the partitions whose logs could not be opened earlier.
    pub fn open_again(self: &Arc<Self>, mut partitions: Vec<Arc<Partition>>) {
        partitions.retain(|partition| partition.retry_opening());
        self.open_all(partitions);
    }

    /// Opens partitions as their directory names become free, until the broker shuts down.
    pub async fn open_freed(self: Arc<Self>, mut freed: FreedPartitions) {
        while let Some(partitions) = freed.recv().await {
            self.open_all(partitions);
        }
    }

    /// Takes a partition offline after its log directory has failed. Returns false if the partition has already been
    /// removed.
    pub fn take_offline(&self, partition: &Arc<Partition>, reason: &str) -> bool {
        let Some(effects) = partition.take_offline(reason.to_owned()) else { return false };
        self.fetchers.on_role_changed(partition, effects);
        true
    }

    fn open(self: &Arc<Self>, job: OpeningJob) {
        let OpeningJob { partition, new_in } = job;
        if partition.is_gone() {
            if let Some(dir) = new_in {
                self.store.release_place(&dir);
            }
            return self.delete_found(&partition);
        }

        let opened = self.store.open(&partition, new_in).or_else(|error| self.open_salvaged(&partition, error));
        let opened = opened.inspect(|log| {
            // A failure takes the log offline, or at worst causes a second report of the same loss.
            let _ = log.forget_missing_journal();
        });
        let log = match opened {
            Ok(log) => log,
            Err(error) => return self.on_failure(&partition, &error),
        };

        let image = self.partition_map.image();
        let directory = log.log_dir().id;
        match partition.on_log_opened(log, self.partition_map.context(&image)) {
            Ok(effects) => {
                if self.attempts.on_open(partition.id) {
                    tracing::info!(event = "log.reopened", partition = %partition.name, "the log is open again");
                }
                let is_current =
                    || self.partition_map.get(partition.id).is_some_and(|now| Arc::ptr_eq(&now, &partition));
                self.store.found.clear_suspicion(partition.id, is_current);
                self.fetchers.on_role_changed(&partition, effects);
                self.directories.report(partition.id, directory);
                self.store.checkpoints.request_starts(directory);
                self.held.on_change();
            }
            // The partition was removed while its log was being opened.
            Err(log) => self.delete(&partition, Some(log)),
        }
    }

    /// Hands over for removal the log that was found for a partition that has been removed before it was opened.
    fn delete_found(&self, partition: &Partition) {
        self.delete(partition, self.store.found.claim(partition).map(Box::new));
    }

    fn delete(&self, partition: &Partition, log: Option<Box<Log>>) {
        self.deletion.delete(vec![self.deletion.depart(partition, log)]);
    }

    fn on_failure(self: &Arc<Self>, partition: &Arc<Partition>, error: &OpenError) {
        let cause = error.to_string();
        if self.attempts.on_failure(partition.id, &cause, self.world.instant()) {
            tracing::error!(
                event = "log.not_opened", partition = %partition.name, %error,
                "a log cannot be opened: it is tried again"
            );
        }
        let Some(effects) = partition.take_offline(cause) else { return self.delete_found(partition) };
        effects.wake.fire();
        self.hold(partition, error);
    }

    /// Registers the partition to wait for whichever event may allow its log to be opened.
    fn hold(&self, partition: &Arc<Partition>, error: &OpenError) {
        let found = &self.store.found;
        match error {
            OpenError::Log(error) if error.is_full() => {
                self.held.hold_for_room(partition);
                self.directories.leave_isr_without_room(partition);
            }
            OpenError::Offline(OfflineReason::DirectoryOmitted(_)) => self.held.hold_omitted(partition),
            OpenError::Lost => {
                let (last_epoch, log_end) = found.reach(partition).unwrap_or((LeaderEpoch::NONE, Offset::ZERO));
                self.held.hold_lost(partition, last_epoch, log_end);
            }
            // Do not report an unreadable log yet: that would record data loss, although the disk may recover.
            _ if self.awaits_operator(partition, error) => {}
            // The log is damaged or belongs to another topic. Report it, so that another replica can lead. This is
            // skipped while any log directory has failed, because a failed directory is reported as a whole.
            OpenError::Log(_) | OpenError::Unreadable(_)
                if !self.store.dirs.has_failed() && found.suspicion(partition.id) != Some(Suspicion::Reported) =>
            {
                self.held.hold_lost(partition, LeaderEpoch::NONE, Offset::NONE);
            }
            _ => {}
        }
    }
}
