//! The partitions that this broker has a replica of, and the context of every operation on one: the published metadata, this
//! broker's epoch and the time.
//!
//! Owners beside it (logs that are opened, flushed, cleaned, moved, deleted) look partitions up here and keep no list of
//! their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use imbl::OrdMap;
use odradek_broker_core::deletion_clock::DeletionClock;
use odradek_broker_core::missed_records::RefusedReads;
use odradek_common::config::BrokerConfig;
use odradek_common::time::Timestamp;
use odradek_common::unread::HarmlessDeletions;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, TopicIdPartition, Uuid};
use odradek_metadata::{Image, PartitionRegistration};
use odradek_node::{World, log};
use parking_lot::Mutex;

use super::partition::{FetchResult, Partition, PartitionContext, PartitionPass, PassLists};
use super::pending_losses::PendingLosses;
use super::requests::{CurrentLeader, PartitionError};
use super::traffic::{ReplicaCounters, TrafficLedger};
use odradek_node::thread_copies::ThreadCopies;

/// Partitions that a task visits without a break: some tens of microseconds.
const VISITED_AT_ONCE: usize = 256;
/// A second for 20,000 partitions. A visit takes less than a hundredth of this.
const PASS_INTERVAL_PER_PARTITION: Duration = Duration::from_micros(50);

pub(super) struct PartitionRegistry {
    world: World,
    local: BrokerId,
    lag_max: Duration,
    local_epoch: AtomicI64,
    image: ThreadCopies<Image>,
    partitions: ThreadCopies<OrdMap<TopicIdPartition, Arc<Partition>>>,
    listed: Mutex<ListedPartitions>,
    pub passes: Arc<PassLists>,
    pub counters: Arc<ReplicaCounters>,
    /// Locked for new partitions and for metrics, never for a request.
    pub ledger: Mutex<TrafficLedger>,
    pub losses: Arc<PendingLosses>,
    /// Few partitions have any, so they take no room in each.
    pub refused_reads: Mutex<BTreeMap<TopicIdPartition, RefusedReads>>,
    pub harmless_deletions: Mutex<BTreeMap<TopicIdPartition, HarmlessDeletions>>,
    /// The last DeleteRecords that this broker has applied as the leader of a partition. The next leader may lack it.
    pub applied_deletions: Mutex<BTreeMap<TopicIdPartition, AppliedDeletion>>,
    clock: Mutex<DeletionClock>,
}

/// The leader of `leader_epoch` has deleted the records before `offset`, on a client's request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct AppliedDeletion {
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

/// The result of [`PartitionRegistry::all`], kept until a partition is added or removed.
#[derive(Default)]
struct ListedPartitions {
    list: Option<Arc<[Arc<Partition>]>>,
    changes: u64,
}

impl PartitionRegistry {
    pub fn new(world: World, config: &BrokerConfig) -> Self {
        Self {
            clock: Mutex::new(DeletionClock::new(config.log.clock_doubt, world.now())),
            world,
            local: config.node_id,
            lag_max: config.replication.lag_time_max,
            local_epoch: AtomicI64::new(BrokerEpoch::NONE.0),
            image: ThreadCopies::default(),
            partitions: ThreadCopies::default(),
            listed: Mutex::default(),
            passes: Arc::default(),
            counters: Arc::default(),
            ledger: Mutex::default(),
            losses: Arc::default(),
            refused_reads: Mutex::default(),
            harmless_deletions: Mutex::default(),
            applied_deletions: Mutex::default(),
        }
    }

    pub fn local(&self) -> BrokerId {
        self.local
    }

    /// The epoch of this broker's registration; [`BrokerEpoch::NONE`] before there is one.
    pub fn local_epoch(&self) -> BrokerEpoch {
        BrokerEpoch(self.local_epoch.load(Ordering::Acquire))
    }

    pub fn set_local_epoch(&self, epoch: BrokerEpoch) {
        self.local_epoch.store(epoch.0, Ordering::Release);
    }

    /// The metadata that was published last.
    pub fn image(&self) -> Arc<Image> {
        self.image.get()
    }

    pub fn set_image(&self, image: Arc<Image>) {
        self.image.replace(Arc::unwrap_or_clone(image));
    }

    pub fn context<'a>(&self, image: &'a Image) -> PartitionContext<'a> {
        PartitionContext {
            local: self.local,
            local_epoch: self.local_epoch(),
            image,
            now: self.world.now(),
            lag_max: self.lag_max,
        }
    }

    /// The time by which old data is deleted. It is behind the wall clock after a large jump of that.
    pub fn deletion_time(&self) -> Timestamp {
        let mut clock = self.clock.lock();
        let was_doubting = clock.is_doubting();
        let now = self.world.now();
        let time = clock.read(now);
        let is_doubting = clock.is_doubting();
        drop(clock);
        if is_doubting && !was_doubting {
            tracing::warn!(
                event = "clock.jumped",
                ongoing = "",
                days = now.wall.0.saturating_sub(time.0) / 86_400_000,
                remedy = "correct the clock; if it is right, wait for odradek.clock.doubt.ms",
                "the clock has jumped ahead: retention and expiry ignore the jump"
            );
        } else if was_doubting && !is_doubting {
            log::ended("clock.jumped", "", format_args!("retention and expiry follow the clock again"));
        }
        time
    }

    /// The log directories were last written at this time.
    pub fn note_last_run(&self, written: Timestamp) {
        self.clock.lock().note_last_run(written);
    }

    // ---- partitions ----

    pub fn get(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.partitions.read(|partitions| partitions.get(&id).cloned())
    }

    /// Looks several partitions up at once. The results are in the order of the ids.
    pub fn get_each(&self, ids: impl Iterator<Item = TopicIdPartition>) -> Vec<Option<Arc<Partition>>> {
        let partitions = self.partitions.get();
        ids.map(|id| partitions.get(&id).cloned()).collect()
    }

    pub fn insert(&self, partition: Arc<Partition>) {
        let id = partition.id;
        self.partitions.change(|partitions| partitions.insert(id, partition));
        self.forget_list();
        self.passes.add_new(id);
    }

    pub fn take(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        // Most changes of the metadata concern partitions of other brokers, and must leave the copies in place.
        self.get(id)?;
        let taken = self.partitions.change(|partitions| partitions.remove(&id))?;
        self.forget_list();
        self.refused_reads.lock().remove(&id);
        self.harmless_deletions.lock().remove(&id);
        self.applied_deletions.lock().remove(&id);
        Some(taken)
    }

    fn forget_list(&self) {
        let mut listed = self.listed.lock();
        listed.changes += 1;
        let list = listed.list.take();
        drop(listed);
        drop(list);
    }

    /// All partitions, in the order of their ids. Those of one topic lie side by side in memory, so a pass in this order is quick.
    pub fn all(&self) -> Arc<[Arc<Partition>]> {
        let changes = match &*self.listed.lock() {
            ListedPartitions { list: Some(list), .. } => return list.clone(),
            ListedPartitions { changes, .. } => *changes,
        };
        let list: Arc<[_]> = self.partitions.get().values().cloned().collect();
        let mut listed = self.listed.lock();
        if listed.changes == changes {
            listed.list = Some(list.clone());
        }
        list
    }

    /// Visits all partitions from a task, and lets the thread's other tasks run in between.
    pub async fn visit_all(&self, visit: impl FnMut(&Arc<Partition>)) {
        visit_each(&self.all(), visit).await;
    }

    /// The least time between two passes of a check over all partitions, so that idle partitions cost little.
    pub fn pass_interval(&self) -> Duration {
        let count = self.partitions.read(|partitions| partitions.len());
        PASS_INTERVAL_PER_PARTITION * u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// The partitions whose logs are in this log directory.
    pub fn in_dir(&self, dir: Uuid) -> Vec<Arc<Partition>> {
        self.all().iter().filter(|partition| partition.is_saved_in(dir)).cloned().collect()
    }

    /// # Errors
    /// Of a partition that has no replica here. Never UNKNOWN_TOPIC_ID: most requests name their topics, and an id that the
    /// metadata lacks is refused by the API. An id that is unknown here belongs to a topic that is published next.
    pub fn required(&self, id: TopicIdPartition) -> Result<Arc<Partition>, PartitionError> {
        self.get(id).ok_or_else(|| absent(id, &self.image()))
    }

    // ---- periodic passes ----

    /// The partitions that have changed since this pass has unlisted them, and those that it has kept. Some may be gone.
    pub fn listed(&self, pass: PartitionPass) -> Vec<TopicIdPartition> {
        self.passes.of(pass, || self.all())
    }

    /// Visits the list of a pass from a task, and lets the thread's other tasks run in between.
    pub async fn visit_listed(&self, pass: PartitionPass, mut visit: impl FnMut(TopicIdPartition)) {
        visit_each(&self.listed(pass), |id| visit(*id)).await;
    }

    /// Removes a partition from the list of a pass, which has to look at it afterwards. `None`: it is gone.
    pub fn unlist(&self, pass: PartitionPass, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.passes.unlist(pass, id, || self.get(id))
    }

    /// Unlists and returns the partitions whose logs are in this log directory.
    pub fn take_listed_in(&self, pass: PartitionPass, dir: Uuid) -> Vec<Arc<Partition>> {
        let is_elsewhere = |id| self.get(id).is_some_and(|partition| !partition.is_saved_in(dir));
        self.listed(pass).into_iter().filter(|id| !is_elsewhere(*id)).filter_map(|id| self.unlist(pass, id)).collect()
    }

    /// Returns a listed partition if it `needs` the pass, and otherwise unlists it. Only a change may make `needs` true again.
    pub fn if_needing(
        &self,
        pass: PartitionPass,
        id: TopicIdPartition,
        needs: impl Fn(&Partition) -> bool,
    ) -> Option<Arc<Partition>> {
        self.get(id).filter(|partition| needs(partition)).or_else(|| {
            // A change since that look has found the partition still listed.
            let partition = self.unlist(pass, id).filter(|partition| needs(partition))?;
            partition.list_for(pass);
            Some(partition)
        })
    }

    /// As [`PartitionRegistry::if_needing`], for the whole list.
    pub fn needing(&self, pass: PartitionPass, needs: impl Fn(&Partition) -> bool) -> Vec<Arc<Partition>> {
        self.listed(pass).into_iter().filter_map(|id| self.if_needing(pass, id, &needs)).collect()
    }

    /// As [`PartitionRegistry::needing`], for one log directory. It waits for no partition of another, whose disk may hang.
    pub fn needing_in(&self, pass: PartitionPass, dir: Uuid, needs: fn(&Partition) -> bool) -> Vec<Arc<Partition>> {
        let mut partitions = self.needing(pass, |partition| !partition.is_saved_in(dir) || needs(partition));
        partitions.retain(|partition| partition.is_saved_in(dir));
        partitions
    }

    /// The partitions whose topics are compacted.
    pub fn compacted(&self) -> Vec<Arc<Partition>> {
        self.needing(PartitionPass::Cleaning, Partition::is_compacted)
    }

    // ---- what metadata says of this broker's replica ----

    pub fn is_led_elsewhere(&self, id: TopicIdPartition) -> bool {
        let image = self.image();
        let registration = image.partition(id.topic_id, id.partition);
        registration.is_some_and(|found| found.leader != BrokerId::NONE && found.leader != self.local)
    }

    /// Whether the replica is in the ISR, and not alone there.
    pub fn is_in_sync_with_others(&self, id: TopicIdPartition) -> bool {
        let image = self.image();
        let registration = image.partition(id.topic_id, id.partition);
        registration.is_some_and(|found| found.isr.len() > 1 && found.isr.contains(&self.local))
    }

    /// Whether the replica counts as one that has all records: it leads, or is in the ISR or the ELR.
    pub fn counts_as_whole(&self, registration: &PartitionRegistration) -> bool {
        let PartitionRegistration { isr, elr, last_known_elr, .. } = registration;
        registration.leader == self.local || [isr, elr, last_known_elr].iter().any(|ids| ids.contains(&self.local))
    }

    /// Whether the controller must learn of this log's loss before the log is replaced. The ledger would take the new log of a witness
    /// as proof that an election has lost nothing.
    pub fn is_relied_on(&self, id: TopicIdPartition, image: &Image) -> bool {
        let mut doubts = image.losses().of_partition(id).filter(|loss| !loss.is_acknowledged);
        image.partition(id.topic_id, id.partition).is_some_and(|found| self.counts_as_whole(found))
            || doubts.any(|loss| loss.witnesses.contains(&self.local))
    }

    /// How many partitions this broker leads.
    pub fn leader_count(&self) -> usize {
        let image = self.image();
        let leads = |id: &&TopicIdPartition| {
            image.partition(id.topic_id, id.partition).is_some_and(|found| found.leader == self.local)
        };
        self.partitions.get().keys().filter(leads).count()
    }
}

async fn visit_each<T>(items: &[T], mut visit: impl FnMut(&T)) {
    for (number, some) in items.chunks(VISITED_AT_ONCE).enumerate() {
        if number > 0 {
            tokio::task::yield_now().await;
        }
        some.iter().for_each(&mut visit);
    }
}

/// Why this broker has no such partition.
pub(super) fn absent(id: TopicIdPartition, image: &Image) -> PartitionError {
    match image.partition(id.topic_id, id.partition) {
        Some(registration) => PartitionError {
            current_leader: Some(CurrentLeader { leader: registration.leader, epoch: registration.leader_epoch }),
            ..PartitionError::new(ErrorCode::NotLeaderOrFollower, "this broker is not a replica of the partition")
        },
        None => ErrorCode::UnknownTopicOrPartition.into(),
    }
}

/// As [`absent`], for a fetch.
pub(super) fn absent_result(id: TopicIdPartition, image: &Image) -> FetchResult {
    let error = absent(id, image);
    FetchResult { current_leader: error.current_leader, ..FetchResult::failed(error.code) }
}
