//! Creates and opens the logs of partitions on disk. Roles, leaders and metadata that arrives in the meantime are
//! handled by `opening`.

use std::sync::Arc;

use odradek_broker_core::log_source::{self, AssignedDir, LogFacts, LogSource, OfflineReason, Suspicion};
use odradek_broker_storage::{LoadRequest, Log, LogDir, LogDirs, LogError};
use odradek_common::fs::DiskSpace;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, Offset, TopicIdPartition, Uuid};
use odradek_node::World;

use super::checkpoints::DirectoryCheckpoints;
use super::found_logs::FoundLogs;
use super::kept_logs::KeptLogs;
use super::removal::LogRemover;
use crate::config::ReplicaConfigs;
use crate::partition::Partition;
use crate::partition_map::PartitionMap;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the log that was found at the start is gone")]
    Gone,
    #[error("the log is still kept as that of a deleted topic, or set aside")]
    Kept,
    #[error("no log directory is usable")]
    NoDirectory,
    #[error("records are missing from it: it is opened once the controller has been notified")]
    Lost,
    #[error(transparent)]
    Offline(OfflineReason),
    #[error("{0}")]
    Unreadable(String),
    #[error(transparent)]
    Log(#[from] LogError),
}

pub struct LogStore {
    pub world: World,
    pub partition_map: Arc<PartitionMap>,
    pub configs: Arc<ReplicaConfigs>,
    pub dirs: Arc<LogDirs>,
    pub found: Arc<FoundLogs>,
    pub checkpoints: Arc<DirectoryCheckpoints>,
    pub kept: Arc<KeptLogs>,
    pub deletion: Arc<LogRemover>,
}

impl LogStore {
    /// Reserves a log directory if the partition needs a new log, preferring the `chosen` one. Returns `None` if it
    /// needs none, or no directory is usable.
    pub fn place_new(&self, partition: &Partition, chosen: impl FnOnce() -> Option<Uuid>) -> Option<Arc<LogDir>> {
        match log_source::decide(&self.facts(partition)) {
            LogSource::New(dir) if self.returning_in(partition).is_none() => {
                self.dirs.place(chosen().or(dir).or_else(|| self.roomiest_for(partition)))
            }
            _ => None,
        }
    }

    /// Chooses the directory for a replica that the balancer or a decommission moves here, because both assume that it
    /// lands on the file system with the most free space. Returns `None` for other replicas, or if there is only one
    /// file system.
    fn roomiest_for(&self, partition: &Partition) -> Option<Uuid> {
        let image = self.partition_map.image();
        let registration = image.partition(partition.id.topic_id, partition.id.partition)?;
        let is_retiring = |id: &BrokerId| image.broker(*id).is_some_and(|broker| broker.decommissioning);
        let is_planned = registration.balance_goal.is_some() || registration.removing.iter().any(is_retiring);
        if !is_planned || !registration.adding.contains(&self.partition_map.local()) {
            return None;
        }

        let open = self.dirs.online().filter(|dir| !dir.is_cordoned() && !dir.is_hung());
        let spaces: Vec<_> = open.filter_map(|dir| Some((dir, dir.last_space()?))).collect();
        let spared_percent = 100 - self.configs.live().balance.disk_percent.min(100);
        let room = |space: &DiskSpace| i128::from(space.available) - i128::from(space.total / 100 * spared_percent);
        let device = spaces.iter().max_by_key(|(_, space)| room(space))?.1.device;
        if spaces.iter().all(|(_, space)| space.device == device) {
            return None;
        }
        let on_device = spaces.iter().filter(|(_, space)| space.device == device);
        on_device.min_by_key(|(dir, _)| self.dirs.log_count(dir)).map(|(dir, _)| dir.id)
    }

    /// Releases a reservation that [`LogStore::place_new`] has made.
    pub fn release_place(&self, dir: &LogDir) {
        self.dirs.on_deleted(dir);
    }

    /// Opens or creates the partition's log. `new_in` is the directory that was reserved for a new log, if any.
    pub fn open(&self, partition: &Partition, new_in: Option<Arc<LogDir>>) -> Result<Log, OpenError> {
        if let Some(dir) = new_in {
            return self.create(partition, dir);
        }
        if self.returning_in(partition).is_some() {
            return Err(OpenError::Kept);
        }
        match log_source::decide(&self.facts(partition)) {
            LogSource::Open => self.found.claim(partition).ok_or(OpenError::Gone),
            LogSource::Closed(index) => self.open_found(partition, index),
            // No directory was available earlier, or the decision has changed since.
            LogSource::New(dir) => self.create(partition, self.dirs.place(dir).ok_or(OpenError::NoDirectory)?),
            LogSource::Lost => Err(OpenError::Lost),
            LogSource::Offline(reason) => Err(OpenError::Offline(reason)),
        }
    }

    fn create(&self, partition: &Partition, dir: Arc<LogDir>) -> Result<Log, OpenError> {
        let name = partition.name.clone();
        let topic_id = partition.id.topic_id;
        let config = partition.log_config();
        let producers = self.configs.producer_state();
        Ok(self.dirs.create_in(dir, name, topic_id, config, producers, self.world.timestamp())?)
    }

    /// Collects the facts from which `log_source::decide` chooses the partition's log.
    pub(super) fn facts(&self, partition: &Partition) -> LogFacts {
        let image = self.partition_map.image();
        let registration = image.partition(partition.id.topic_id, partition.id.partition);
        let registered = registration.and_then(|found| found.directory(self.partition_map.local()));
        let is_online = |id| self.dirs.online_dir(id).is_some();
        LogFacts {
            is_open: self.found.is_open(partition),
            closed: self.found.closed_facts(partition),
            home: AssignedDir::of(registered, is_online),
            suspicion: self.found.suspicion(partition.id),
            is_presumed_complete: self.partition_map.is_relied_on(partition.id, &image)
                || registration.is_some_and(|found| found.is_contested()),
            is_led_elsewhere: self.partition_map.is_led_elsewhere(partition.id),
            has_failed_dir: self.dirs.has_failed(),
            has_new_dir: self.dirs.has_new(),
        }
    }

    /// Opens the partition's closed log at `index`, and sets its other closed logs aside.
    fn open_found(&self, partition: &Partition, index: usize) -> Result<Log, OpenError> {
        let mut closed = self.found.closed(partition);
        if index >= closed.len() {
            return Err(OpenError::Gone);
        }
        let request = closed.swap_remove(index);
        if let Some(fault) = request.fault {
            return Err(OpenError::Unreadable(fault));
        }

        let producers = self.configs.producer_state();
        let now = self.world.timestamp();
        let mut log = LogDirs::load(request.clone(), partition.id.topic_id, partition.log_config(), producers, now)?;
        if self.found.take_adopted(partition.id) {
            // The metadata may have reassigned this stray's producer IDs, and the new producers' batches would look
            // like duplicates.
            log.expire_producers(Timestamp(i64::MAX));
        }
        self.suspect_short(&log, &request);

        for other in closed {
            let home = request.location.log_dir.path.display();
            tracing::warn!(
                event = "log.stray",
                "{} is a copy: metadata has the partition in {home}",
                other.location.dir().display()
            );
            self.deletion.set_aside(&other);
        }
        self.found.remove_closed(&partition.name);

        let is_short = matches!(self.found.suspicion(partition.id), Some(Suspicion::Short { .. }));
        let is_cut =
            log.recovery_point() < request.recovery.recovery_point || log.cleaned_to() < request.recovery.cleaned_to;
        if !is_short && !is_cut {
            return Ok(log);
        }

        self.found.add_open(log);
        if is_cut {
            // Lower the checkpoints before anything is appended, as at startup.
            let dir = &request.location.log_dir;
            let written = self.checkpoints.write(dir, LogDirs::write_recovered);
            if let Err(error) = written {
                // Close the log again, so that the next attempt also detects the truncation.
                drop(self.found.claim(partition));
                self.found.add_closed(request);
                return Err(LogError::from(error).into());
            }
        }

        // Decide again, now that the log end offset is known.
        match log_source::decide(&self.facts(partition)) {
            LogSource::Open => self.found.claim(partition).ok_or(OpenError::Gone),
            _ => Err(OpenError::Lost),
        }
    }

    /// Marks a log as incomplete if it ends below its high watermark, lacks its journal, or was damaged after a clean
    /// shutdown. Other replicas may then have more records.
    pub(super) fn suspect_short(&self, log: &Log, request: &LoadRequest) {
        let high_watermark =
            request.high_watermark.max(request.log_end).max(log.recovery().valid_end.unwrap_or(Offset::ZERO));
        let is_damaged = log.recovery().damage.is_some();
        let is_short = log.log_end() < high_watermark || log.recovery().lacks_journal;
        if is_damaged || is_short {
            self.dirs.record_loss();
        }

        // After a crash, a torn write at the end is expected, unless the log is already known to lack records.
        let id = TopicIdPartition { topic_id: log.topic_id(), partition: log.partition().partition };
        let may_be_torn = !request.recovery.clean && !matches!(self.found.suspicion(id), Some(Suspicion::Short { .. }));
        if is_short || (is_damaged && !may_be_torn) {
            // The log had at least one more record, whatever its high watermark was.
            let high_watermark: Offset = high_watermark.max(log.log_end().plus(1));
            self.found.suspect(id, Suspicion::Short { high_watermark });
        }
    }
}
