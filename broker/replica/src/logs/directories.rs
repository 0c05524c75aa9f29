//! Reports to the controller in which log directory each replica is (KIP-858), so that a failed directory is tied to the partitions
//! that fail with it.
//!
//! A replica whose directory is reported as lost leaves the ISR at once. So that report also stands for a log that has ended
//! by itself and for a disk without room, as long as others are in sync. The metadata that follows from it has the real
//! directory reported again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::LogDir;
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, TopicIdPartition, TopicPartition, Uuid};
use odradek_metadata::directory;
use odradek_node::{Backoff, World};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::controller::ControllerChannel;
use crate::partition::{Partition, PartitionPass};
use crate::registry::PartitionRegistry;

/// Replicas in one request: a decision of the controller stays small.
const REPLICAS_MAX: usize = 2_000;
/// Directories that are kept for partitions that are not here yet.
const CHOSEN_MAX: usize = 100_000;

pub struct ReplicaDirectories {
    world: World,
    registry: Arc<PartitionRegistry>,
    /// `replica.lag.time.max.ms`
    lag_max: Duration,
    /// Reports that wait for the next request. Bounded by the number of replicas.
    waiting: Mutex<BTreeMap<TopicIdPartition, Uuid>>,
    notify: Notify,
    /// The replicas that have left an ISR for want of room since that time.
    without_room: Mutex<(Instant, BTreeSet<TopicIdPartition>)>,
    /// Directories that AlterReplicaLogDirs has named for partitions that are not here yet.
    chosen: Mutex<HashMap<TopicPartition, Uuid>>,
}

impl ReplicaDirectories {
    pub fn new(world: World, registry: Arc<PartitionRegistry>, lag_max: Duration) -> Self {
        Self {
            world,
            registry,
            lag_max,
            waiting: Mutex::default(),
            notify: Notify::new(),
            without_room: Mutex::default(),
            chosen: Mutex::default(),
        }
    }

    /// Has a partition that is not here yet made in this directory.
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

    /// Reports the directory of a replica unless metadata names it already, or no replica here at all.
    pub fn report(&self, id: TopicIdPartition, directory: Uuid) {
        let image = self.registry.image();
        let registration = image.partition(id.topic_id, id.partition);
        let registered = registration.and_then(|found| found.directory(self.registry.local()));
        if registered.is_some_and(|registered| registered != directory) {
            self.waiting.lock().insert(id, directory);
            self.notify.notify_one();
        }
    }

    /// Reports replicas whose logs have ended by themselves, in a sound directory, while others are in sync: one of those is to
    /// lead. The log is opened again (`reopening`), or made anew out of the ISR.
    pub fn report_ended_logs(&self, dir: &LogDir) {
        // A log may end without the lock of its partition, which is then not listed.
        if dir.findings.take_ended_log() {
            for partition in self.registry.in_dir(dir.id).iter().filter(|partition| partition.has_lost_log()) {
                partition.list_for(PartitionPass::EndedLogs);
                partition.list_for(PartitionPass::Tidying);
            }
        }
        for partition in self.registry.needing_in(PartitionPass::EndedLogs, dir.id, Partition::has_lost_log) {
            if partition.has_lost_log() && self.registry.is_in_sync_with_others(partition.id) {
                self.report(partition.id, directory::LOST);
            }
        }
    }

    /// Has a replica leave the ISR when its disk has no room for the log, or for the leader's records. Otherwise produces with
    /// acks=all would wait until it has lagged for `replica.lag.time.max.ms`.
    pub fn leave_isr_without_room(&self, partition: &Partition) {
        if self.registry.is_in_sync_with_others(partition.id) && self.may_leave(partition.id) {
            tracing::warn!(
                event = "isr.left_full_disk", partition = %partition.name,
                dir = partition.saved_dir().map(|dir| dir.path.display().to_string()),
                "the disk is full: leaving the ISR"
            );
            self.report(partition.id, directory::LOST);
        }
    }

    /// A replica leaves for want of room once in `replica.lag.time.max.ms`. With too few members in the ISR the high watermark
    /// stands still, and the leader takes back a replica that has reached it, with room or without.
    fn may_leave(&self, partition: TopicIdPartition) -> bool {
        let now = self.world.instant();
        let mut guard = self.without_room.lock();
        let (since, left) = &mut *guard;
        if now.saturating_since(*since) >= self.lag_max {
            (*since, *left) = (now, BTreeSet::new());
        }
        left.insert(partition)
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

    /// A newer report of the same replica stays.
    fn put_back(&self, replicas: Vec<(TopicIdPartition, Uuid)>) {
        let mut waiting = self.waiting.lock();
        for (partition, directory) in replicas {
            waiting.entry(partition).or_insert(directory);
        }
    }

    /// Runs for as long as the broker.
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
                        // An error means that the replica was moved away or deleted meanwhile.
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
