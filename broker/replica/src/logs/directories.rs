//! Reports each replica's log directory to the controller (KIP-858), so that the controller knows which partitions a
//! failed directory affects.
//!
//! A replica whose directory is reported as lost leaves the ISR at once. So that report is also used for a log that has
//! failed individually and for a full disk, provided that other replicas are in sync. When the resulting metadata
//! arrives, the real directory is reported again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use odradek_broker_storage::LogDir;
use odradek_common::{ErrorCode, TopicIdPartition, TopicPartition, Uuid};
use odradek_metadata::directory;
use odradek_node::{Backoff, World};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::controller::ControllerChannel;
use crate::partition::{Partition, PartitionPass};
use crate::partition_map::PartitionMap;

/// The most replicas in one request, which keeps each of the controller's decisions small.
const REPLICAS_MAX: usize = 2_000;
/// The most log directory choices that are remembered for partitions that this broker does not have yet.
const CHOSEN_MAX: usize = 100_000;

pub struct ReplicaDirectories {
    world: World,
    partition_map: Arc<PartitionMap>,
    /// The reports that wait for the next request, at most one for each replica.
    waiting: Mutex<BTreeMap<TopicIdPartition, Uuid>>,
    notify: Notify,
    /// The directories that AlterReplicaLogDirs has chosen for partitions that this broker does not have yet.
    chosen: Mutex<HashMap<TopicPartition, Uuid>>,
}

impl ReplicaDirectories {
    pub fn new(world: World, partition_map: Arc<PartitionMap>) -> Self {
        Self { world, partition_map, waiting: Mutex::default(), notify: Notify::new(), chosen: Mutex::default() }
    }

    /// Remembers the log directory in which to create a partition that this broker does not have yet.
    pub fn choose(&self, partition: TopicPartition, dir: Uuid) {
        let mut chosen = self.chosen.lock();
        if chosen.len() < CHOSEN_MAX || chosen.contains_key(&partition) {
            chosen.insert(partition, dir);
        } else {
            tracing::warn!(
                event = "move.refused", %partition,
                "too many partitions that are not here were given a log directory"
            );
        }
    }

    pub fn take_chosen(&self, partition: &TopicPartition) -> Option<Uuid> {
        self.chosen.lock().remove(partition)
    }

    // ---- reports ----

    /// Queues a report of a replica's directory, unless the metadata already has that directory or assigns no replica
    /// to this broker.
    pub fn report(&self, id: TopicIdPartition, directory: Uuid) {
        let image = self.partition_map.image();
        let registration = image.partition(id.topic_id, id.partition);
        let registered = registration.and_then(|found| found.directory(self.partition_map.local()));
        if registered.is_some_and(|registered| registered != directory) {
            self.waiting.lock().insert(id, directory);
            self.notify.notify_one();
        }
    }

    /// Reports as lost the replicas whose logs have failed in a healthy directory, if others are in sync, so that one
    /// of those becomes the leader. The log is later reopened (`reopening`), or recreated outside the ISR.
    pub fn report_failed_logs(&self, dir: &LogDir) {
        // A log can fail without its partition's lock being held, so the partition may not be listed for these passes
        // yet.
        if dir.findings.take_failed_log() {
            for partition in self.partition_map.in_dir(dir.id).iter().filter(|partition| partition.has_lost_log()) {
                partition.list_for(PartitionPass::EndedLogs);
                partition.list_for(PartitionPass::Tidying);
            }
        }
        for partition in self.partition_map.needing_in(PartitionPass::EndedLogs, dir.id, Partition::has_lost_log) {
            if partition.has_lost_log() && self.partition_map.is_in_sync_with_others(partition.id) {
                self.report(partition.id, directory::LOST);
            }
        }
    }

    /// Makes a replica leave the ISR because its disk has no space, or the process no descriptor, for the log or for
    /// the leader's records. Otherwise produce requests with `acks=all` would wait until it had lagged for
    /// `replica.lag.time.max.ms`. Does nothing if no other replica is in sync.
    pub fn leave_isr_without_room(&self, partition: &Partition) {
        if self.partition_map.is_in_sync_with_others(partition.id) {
            tracing::warn!(
                event = "isr.left_full_disk", partition = %partition.name,
                dir = partition.saved_dir().map(|dir| dir.path.display().to_string()),
                "the disk is full, or no file descriptor is free: leaving the ISR"
            );
            self.report(partition.id, directory::LOST);
        }
    }

    // ---- sending ----

    fn take(&self) -> Vec<(TopicIdPartition, Uuid)> {
        let mut waiting = self.waiting.lock();
        let mut taken = Vec::with_capacity(waiting.len().min(REPLICAS_MAX));
        while taken.len() < REPLICAS_MAX
            && let Some(next) = waiting.pop_first()
        {
            taken.push(next);
        }
        taken
    }

    /// Queues failed reports again, unless a newer report for the same replica is waiting.
    fn put_back(&self, replicas: Vec<(TopicIdPartition, Uuid)>) {
        let mut waiting = self.waiting.lock();
        for (partition, directory) in replicas {
            waiting.entry(partition).or_insert(directory);
        }
    }

    /// Sends the queued reports to the controller, until the broker shuts down.
    pub async fn run(self: Arc<Self>, controller: Arc<dyn ControllerChannel>) {
        let mut backoff = Backoff::REQUEST;
        loop {
            let replicas = self.take();
            if replicas.is_empty() {
                self.notify.notified().await;
                continue;
            }

            match controller.assign_directories(replicas.clone()).await {
                Ok(codes) => {
                    backoff.reset();
                    for ((partition, directory), code) in replicas.iter().zip(codes) {
                        // An error code means that the replica has been reassigned or deleted in the meantime.
                        tracing::debug!(%partition, %directory, %code, "reported a replica's log directory");
                    }
                }
                Err(error) => {
                    tracing::info!(
                        event = "replica.report_failed", recurring = "directories", %error, replicas = replicas.len(),
                        "the log directories of replicas were not reported"
                    );
                    if error != ErrorCode::StaleBrokerEpoch {
                        self.put_back(replicas);
                    }
                    self.world.back_off(&mut backoff).await;
                }
            }
        }
    }
}
