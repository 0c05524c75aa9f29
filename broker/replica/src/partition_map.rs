//! The map of partitions that have a replica on this broker, and the context for every operation on one: the published
//! metadata, this broker's epoch and the time.
//!
//! The components that open, flush, clean, move and delete logs look partitions up here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use imbl::OrdMap;
use odradek_broker_core::deletion_clock::DeletionClock;
use odradek_broker_core::missed_records::RefusedReads;
use odradek_common::config::BrokerConfig;
use odradek_common::time::{Now, Timestamp};
use odradek_common::unread::HarmlessDeletions;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, TopicIdPartition, Uuid};
use odradek_metadata::{Image, PartitionRegistration};
use odradek_node::{World, log};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::partition::{FetchResult, Partition, PartitionContext, PartitionPass, PassLists};
use super::pending_losses::PendingLosses;
use super::requests::{CurrentLeader, PartitionError};
use super::traffic::{ReplicaCounters, TrafficTotals};
use odradek_node::thread_copies::ThreadCopies;

/// The number of partitions that a task visits before it yields, which takes some tens of microseconds.
const VISITED_AT_ONCE: usize = 256;
/// Scales the interval of periodic passes: one second for 20,000 partitions. Visiting a partition takes less than a
/// hundredth of this.
const PASS_INTERVAL_PER_PARTITION: Duration = Duration::from_micros(50);

pub(super) struct PartitionMap {
    world: World,
    local: BrokerId,
    lag_max: Duration,
    local_epoch: AtomicI64,
    image: ThreadCopies<Image>,
    partitions: ThreadCopies<OrdMap<TopicIdPartition, Arc<Partition>>>,
    listed: Mutex<ListedPartitions>,
    pub passes: Arc<PassLists>,
    pub counters: Arc<ReplicaCounters>,
    /// The per-topic traffic counters. Locked for new partitions and for metrics, never for a request.
    pub traffic: Mutex<TrafficTotals>,
    pub losses: Arc<PendingLosses>,
    /// Recent fetch offsets that were refused as below the log start. Few partitions have any, so they are not stored
    /// in each `Partition`.
    pub refused_reads: Mutex<BTreeMap<TopicIdPartition, RefusedReads>>,
    pub harmless_deletions: Mutex<BTreeMap<TopicIdPartition, HarmlessDeletions>>,
    pub start_commits: StartCommits,
    clock: Mutex<DeletionClock>,
}

/// The partitions whose leaders may have a log start offset to commit.
#[derive(Default)]
pub(super) struct StartCommits {
    waiting: Mutex<BTreeSet<TopicIdPartition>>,
    notify: Notify,
}

impl StartCommits {
    pub fn push(&self, id: TopicIdPartition) {
        self.waiting.lock().insert(id);
        self.notify.notify_one();
    }

    /// Waits for a `push`, then removes and returns all partitions.
    pub async fn take(&self) -> BTreeSet<TopicIdPartition> {
        self.notify.notified().await;
        std::mem::take(&mut self.waiting.lock())
    }
}

/// The cached result of [`PartitionMap::all`], valid until a partition is added or removed.
#[derive(Default)]
struct ListedPartitions {
    list: Option<Arc<[Arc<Partition>]>>,
    changes: u64,
}

impl PartitionMap {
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
            traffic: Mutex::default(),
            losses: Arc::default(),
            refused_reads: Mutex::default(),
            harmless_deletions: Mutex::default(),
            start_commits: StartCommits::default(),
        }
    }

    pub fn local(&self) -> BrokerId {
        self.local
    }

    /// Returns the epoch of this broker's registration, or [`BrokerEpoch::NONE`] before it has registered.
    pub fn local_epoch(&self) -> BrokerEpoch {
        BrokerEpoch(self.local_epoch.load(Ordering::Acquire))
    }

    pub fn set_local_epoch(&self, epoch: BrokerEpoch) {
        self.local_epoch.store(epoch.0, Ordering::Release);
    }

    /// Returns the most recently published metadata.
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

    /// Returns the time by which old data expires. It stays behind the wall clock for a while after that has jumped
    /// ahead. It never passes the system clock, from which files have their times.
    pub fn deletion_time(&self) -> Timestamp {
        let mut clock = self.clock.lock();
        let was_doubting = clock.is_doubting();
        let system = self.world.clock.now();
        let now = Now { wall: system.wall.min(self.world.clock_correction.apply(system).wall), ..system };
        let time = clock.read(now);
        let is_doubting = clock.is_doubting();
        drop(clock);

        if is_doubting && !was_doubting {
            tracing::warn!(
                event = "clock.jumped",
                ongoing = "",
                seconds = now.wall.0.saturating_sub(time.0) / 1_000,
                remedy = "correct the clock; if it is right, wait for odradek.clock.doubt.ms",
                "the clock has jumped ahead: retention and expiry ignore the jump"
            );
        } else if was_doubting && !is_doubting {
            log::ended("clock.jumped", "", format_args!("retention and expiry follow the clock again"));
        }
        time
    }

    /// Records when the log directories were last written, so that a clock jump during the downtime is detected.
    pub fn note_last_run(&self, written: Timestamp) {
        self.clock.lock().note_last_run(written);
    }

    // ---- partitions ----

    pub fn get(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.partitions.read(|partitions| partitions.get(&id).cloned())
    }

    /// Looks up several partitions at once. The results are in the order of the IDs.
    pub fn get_each(&self, ids: impl Iterator<Item = TopicIdPartition>) -> Vec<Option<Arc<Partition>>> {
        let partitions = self.partitions.get();
        ids.map(|id| partitions.get(&id).cloned()).collect()
    }

    pub fn insert(&self, partition: Arc<Partition>) {
        let id = partition.id;
        self.partitions.change(|partitions| partitions.insert(id, partition));
        self.invalidate_list();
        self.passes.add_new(id);
    }

    pub fn take(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        // Return early, because most metadata changes concern other brokers' partitions, and must not invalidate the
        // per-thread copies of the map.
        self.get(id)?;
        let taken = self.partitions.change(|partitions| partitions.remove(&id))?;
        self.invalidate_list();
        self.refused_reads.lock().remove(&id);
        self.harmless_deletions.lock().remove(&id);
        Some(taken)
    }

    fn invalidate_list(&self) {
        let mut listed = self.listed.lock();
        listed.changes += 1;
        let list = listed.list.take();
        drop(listed);
        drop(list);
    }

    /// Returns all partitions, sorted by ID. Those that were added to a topic together were also allocated together, so
    /// iterating in this order is fast.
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

    /// Visits all partitions, yielding regularly so that the thread's other tasks can run.
    pub async fn visit_all(&self, visit: impl FnMut(&Arc<Partition>)) {
        visit_each(&self.all(), visit).await;
    }

    /// Returns the minimum interval between periodic passes. It grows with the number of partitions, so that idle ones
    /// cost little CPU time.
    pub fn pass_interval(&self) -> Duration {
        let count = self.partitions.read(|partitions| partitions.len());
        PASS_INTERVAL_PER_PARTITION * u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Returns the partitions whose logs are in this log directory.
    pub fn in_dir(&self, dir: Uuid) -> Vec<Arc<Partition>> {
        self.all().iter().filter(|partition| partition.is_saved_in(dir)).cloned().collect()
    }

    /// Returns a partition that a request refers to.
    ///
    /// # Errors
    ///
    /// Fails if the partition has no replica on this broker. The error is never UNKNOWN_TOPIC_ID: most requests name
    /// their topics, and the API layer rejects IDs that the metadata lacks. An ID that is unknown here belongs to a
    /// topic that is about to be published, or has just been deleted.
    pub fn required(&self, id: TopicIdPartition) -> Result<Arc<Partition>, PartitionError> {
        self.get(id).ok_or_else(|| not_a_replica_error(id, &self.image()))
    }

    // ---- periodic passes ----
    //
    // Each pass has a list of the partitions that it must look at. A change adds a partition, and the pass removes it,
    // so idle partitions are not visited.

    /// Returns the partitions on the list of `pass`: those that have changed since it removed them, and those that it
    /// has kept. Some may no longer exist.
    pub fn listed(&self, pass: PartitionPass) -> Vec<TopicIdPartition> {
        self.passes.of(pass, || self.all())
    }

    /// Visits the partitions on the list of `pass`, yielding regularly so that the thread's other tasks can run.
    pub async fn visit_listed(&self, pass: PartitionPass, mut visit: impl FnMut(TopicIdPartition)) {
        visit_each(&self.listed(pass), |id| visit(*id)).await;
    }

    /// Removes a partition from the list of `pass` and returns it, or `None` if it no longer exists. The caller must
    /// inspect it afterwards, so that no change is missed.
    pub fn unlist(&self, pass: PartitionPass, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.passes.unlist(pass, id, || self.get(id))
    }

    /// Removes from the list of `pass`, and returns, the partitions whose logs are in this log directory.
    pub fn take_listed_in(&self, pass: PartitionPass, dir: Uuid) -> Vec<Arc<Partition>> {
        let is_elsewhere = |id| self.get(id).is_some_and(|partition| !partition.is_saved_in(dir));
        self.listed(pass).into_iter().filter(|id| !is_elsewhere(*id)).filter_map(|id| self.unlist(pass, id)).collect()
    }

    /// Returns a listed partition if `needs` is true for it, and otherwise removes it from the list of `pass`. `needs`
    /// must become true again only through a change that lists the partition.
    pub fn if_needing(
        &self,
        pass: PartitionPass,
        id: TopicIdPartition,
        needs: impl Fn(&Partition) -> bool,
    ) -> Option<Arc<Partition>> {
        self.get(id).filter(|partition| needs(partition)).or_else(|| {
            // Check again after unlisting, because a concurrent change would have found the partition still listed.
            let partition = self.unlist(pass, id).filter(|partition| needs(partition))?;
            partition.list_for(pass);
            Some(partition)
        })
    }

    /// Like [`PartitionMap::if_needing`], for every partition on the list of `pass`.
    pub fn needing(&self, pass: PartitionPass, needs: impl Fn(&Partition) -> bool) -> Vec<Arc<Partition>> {
        self.listed(pass).into_iter().filter_map(|id| self.if_needing(pass, id, &needs)).collect()
    }

    /// Like [`PartitionMap::needing`], for one log directory. It never locks a partition in another directory,
    /// whose disk may hang.
    pub fn needing_in(&self, pass: PartitionPass, dir: Uuid, needs: fn(&Partition) -> bool) -> Vec<Arc<Partition>> {
        let mut partitions = self.needing(pass, |partition| !partition.is_saved_in(dir) || needs(partition));
        partitions.retain(|partition| partition.is_saved_in(dir));
        partitions
    }

    /// Returns the partitions whose topics are compacted.
    pub fn compacted(&self) -> Vec<Arc<Partition>> {
        self.needing(PartitionPass::Cleaning, Partition::is_compacted)
    }

    // ---- what the metadata says about this broker's replica ----

    pub fn is_led_elsewhere(&self, id: TopicIdPartition) -> bool {
        let image = self.image();
        let registration = image.partition(id.topic_id, id.partition);
        registration.is_some_and(|found| found.leader != BrokerId::NONE && found.leader != self.local)
    }

    /// Returns true if this broker's replica is in the ISR together with at least one other.
    pub fn is_in_sync_with_others(&self, id: TopicIdPartition) -> bool {
        let image = self.image();
        let registration = image.partition(id.topic_id, id.partition);
        registration.is_some_and(|found| found.isr.len() > 1 && found.isr.contains(&self.local))
    }

    /// Returns true if this replica is presumed to have all committed records: it leads, or is in the ISR, the ELR or
    /// the last known ELR.
    pub fn is_presumed_complete(&self, registration: &PartitionRegistration) -> bool {
        let PartitionRegistration { isr, elr, last_known_elr, .. } = registration;
        registration.leader == self.local || [isr, elr, last_known_elr].iter().any(|ids| ids.contains(&self.local))
    }

    /// Returns true if the controller must be notified before this replica's log is replaced, because it presumes the
    /// log to be complete.
    ///
    /// That includes a replica that an open entry of the data loss ledger lists as complete. Its new log would
    /// otherwise be taken as proof that the election lost nothing.
    pub fn is_relied_on(&self, id: TopicIdPartition, image: &Image) -> bool {
        let mut doubts = image.losses().of_partition(id).filter(|loss| !loss.is_acknowledged);
        image.partition(id.topic_id, id.partition).is_some_and(|found| self.is_presumed_complete(found))
            || doubts.any(|loss| loss.complete_replicas.contains(&self.local))
    }

    /// Returns the number of partitions that this broker leads.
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

/// Returns the error for a request to a partition that has no replica on this broker.
pub(super) fn not_a_replica_error(id: TopicIdPartition, image: &Image) -> PartitionError {
    match image.partition(id.topic_id, id.partition) {
        Some(registration) => PartitionError {
            current_leader: Some(CurrentLeader { leader: registration.leader, epoch: registration.leader_epoch }),
            ..PartitionError::new(ErrorCode::NotLeaderOrFollower, "this broker is not a replica of the partition")
        },
        None => ErrorCode::UnknownTopicOrPartition.into(),
    }
}

/// Like [`not_a_replica_error`], but as a fetch result.
pub(super) fn not_a_replica_result(id: TopicIdPartition, image: &Image) -> FetchResult {
    let error = not_a_replica_error(id, image);
    FetchResult { current_leader: error.current_leader, ..FetchResult::failed(error.code) }
}
