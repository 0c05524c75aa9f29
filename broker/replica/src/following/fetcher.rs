//! The replica fetchers, which copy records from leaders. For each leader broker and fetcher index there is a task with
//! one connection and one fetch session, and a second task for out-of-sync replicas (`catch_up`). Busy fetchers start
//! extra ones ([`splitting`]).
//!
//! The task ([`task`]) sends an incremental Fetch, which the leader holds until it has records (a long poll). The task
//! appends the records of the response ([`applying`]) and sends the next Fetch. A lost connection, the first sign of a
//! leader's death, ends the poll at once.
//!
//! Metadata changes add and remove partitions through [`Fetchers::update_assignment`]. The first record of a partition
//! that is added during a poll would wait for up to `replica.fetch.wait.max.ms`. So a second request (`EPOCH_END_POLL`)
//! ends the poll early, and the next Fetch adds the partition. The connection and session are kept, because a new
//! session would list all partitions again, and there may be thousands. A leader that does not support this request
//! responds when the poll times out. The poll is ended in the same way when a consumer begins to wait for the high
//! watermark to advance.
//!
//! In a durable topic, a partition is fetched again only once its log is on disk, because its fetch offset is its
//! flushed end (rule 3 of `docs/RELIABILITY.md`). The partitions of one response are synced together.
//!
//! Truncation follows the diverging epochs in the responses (KIP-595). A response is applied only if the log end offset
//! and the leader epoch are still the same as when the request was sent.
//!
//! The leader of a mirrored partition fetches from another cluster with the same task ([`sources`], [`mirroring`]).

mod applying;
mod forks;
mod mirroring;
mod requests;
mod sources;
mod splitting;
mod syncing;
mod task;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odradek_broker_core::reconcile::Upstream;
use odradek_common::config::BrokerConfig;
use odradek_common::time::Instant;
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::mirrors::MirrorId;
use odradek_node::{Backoff, World};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::sources::SourceKey;
use super::followed::{FetchTarget, FollowedPartitions};
use super::lost_leaders::LostLeaders;
use super::refused_batches::RefusedBatches;
use super::restart_requests::RestartRequests;
use super::source::{MirrorSource, SOURCE_BACKOFF};
use super::truncation::truncate_logs;
use crate::background::BackgroundTasks;
use crate::contacts::PeerContacts;
use crate::large_appends::{LargeAppends, RecentAppends};
use crate::logs::{DirectoryCheckpoints, LogFlusher, ReplicaDirectories};
use crate::partition::{Following, Partition, PartitionEffects, Truncation};
use crate::partition_map::PartitionMap;
use crate::throttle::{Quotas, ReplicationSide};

/// Identifies a fetcher.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct FetcherId {
    /// Set if `leader` is a broker of a mirror's source cluster, and not of this cluster.
    source: Option<SourceKey>,
    leader: BrokerId,
    /// The fetcher's number among those for the same leader. Regular fetchers are used only below
    /// `num.replica.fetchers`, and extra ones are numbered from there.
    index: usize,
    /// True if this fetcher was started to take partitions over from a busy one.
    is_extra: bool,
    /// True if this fetcher serves only out-of-sync replicas.
    is_catching_up: bool,
}

impl FetcherId {
    fn regular(leader: BrokerId, index: usize) -> Self {
        Self { source: None, leader, index, is_extra: false, is_catching_up: false }
    }
}

/// The parts of the broker that fetchers use.
pub struct FetcherContext {
    pub world: World,
    pub config: Arc<BrokerConfig>,
    pub tasks: Arc<BackgroundTasks>,
    pub partition_map: Arc<PartitionMap>,
    pub flusher: Arc<LogFlusher>,
    pub checkpoints: Arc<DirectoryCheckpoints>,
    pub directories: Arc<ReplicaDirectories>,
    pub quotas: Arc<Quotas>,
    pub recent_appends: Arc<RecentAppends>,
    pub large_appends: Arc<LargeAppends>,
    pub lost_leaders: Arc<LostLeaders>,
    pub contacts: PeerContacts,
}

impl FetcherContext {
    /// Returns the backoff after fetch errors, which grows up to `replica.fetch.backoff.ms` within the cluster. It
    /// starts short, because a follower often learns of a new leader before that leader does.
    fn backoff(&self, fetcher: FetcherId) -> Backoff {
        if fetcher.source.is_some() {
            return SOURCE_BACKOFF;
        }
        Backoff::new(Duration::from_millis(5), self.config.replication.fetch_backoff)
    }
}

/// All replica fetchers of a broker. A fetcher without partitions stays idle, without a connection.
pub struct Fetchers {
    context: Arc<FetcherContext>,
    /// `num.replica.fetchers`
    count: AtomicUsize,
    /// The number of CPU cores. The index of an extra fetcher is below this.
    cores: usize,
    map: Mutex<FetcherMap>,
    restart_requests: RestartRequests,
    refused_batches: RefusedBatches,
    /// A counter of the connections to mirror sources, each of which holds a clone. They divide the memory for
    /// responses among them.
    source_links: Arc<()>,
}

#[derive(Debug, Default)]
struct FetcherMap {
    fetchers: BTreeMap<FetcherId, Arc<Fetcher>>,
    sources: BTreeMap<MirrorId, Arc<MirrorSource>>,
    assigned: HashMap<TopicIdPartition, FetcherId>,
    /// The replicas whose fetching is suspended while they leave the ISR.
    suspended: BTreeSet<TopicIdPartition>,
    /// For each leader, the time before which no extra fetcher is started.
    splits_paused: HashMap<BrokerId, Instant>,
    is_stopped: bool,
}

impl Fetchers {
    pub fn new(context: FetcherContext) -> Self {
        let count = AtomicUsize::new(context.config.replication.fetchers.max(1));
        Self {
            cores: context.world.cores(),
            context: Arc::new(context),
            count,
            map: Mutex::default(),
            restart_requests: RestartRequests::default(),
            refused_batches: RefusedBatches::default(),
            source_links: Arc::default(),
        }
    }

    /// Carries out the `effects` of a change of a partition's role or fetch position, and updates its fetcher.
    pub fn on_role_changed(self: &Arc<Self>, partition: &Arc<Partition>, effects: PartitionEffects) {
        if effects.is_behind_head {
            self.restart_requests.push(partition.id, None);
        }
        if effects.has_new_start
            && let Some(dir) = partition.saved_dir()
        {
            self.context.checkpoints.request_starts(dir.id);
        }
        self.context.flusher.carry_out(partition, effects);
        self.update_assignment(partition);
    }

    pub fn restart_requests(&self) -> &RestartRequests {
        &self.restart_requests
    }

    pub fn refused_batches(&self) -> &RefusedBatches {
        &self.refused_batches
    }

    /// Suspends or resumes fetching for a follower.
    pub fn set_suspended(self: &Arc<Self>, partition: &Arc<Partition>, is_held: bool) {
        let mut map = self.map.lock();
        if is_held {
            map.suspended.insert(partition.id)
        } else {
            map.suspended.remove(&partition.id)
        };
        self.assign(&mut map, partition, None);
    }

    /// Truncates the log of a follower whose fetching is suspended.
    pub async fn truncate(self: &Arc<Self>, partition: &Arc<Partition>, following: Following, truncation: Truncation) {
        truncate_logs(&self.context, vec![(partition.clone(), following, truncation)]).await;
        self.apply_metadata(partition);
    }

    /// Applies the latest metadata to a partition, in case it arrived while the partition could not apply it.
    pub fn apply_metadata(self: &Arc<Self>, partition: &Arc<Partition>) {
        let partition_map = &self.context.partition_map;
        let image = partition_map.image();
        match image.partition(partition.id.topic_id, partition.id.partition) {
            Some(registration) => {
                let effects = partition.on_metadata(registration, partition_map.context(&image));
                self.on_role_changed(partition, effects);
            }
            None => self.update_assignment(partition),
        }
    }

    /// Sets the number of fetchers per leader. Returns true if it has changed, in which case the caller must call
    /// [`Fetchers::update_assignment`] for every partition.
    pub fn set_count(&self, count: usize) -> bool {
        self.count.swap(count.max(1), Ordering::Relaxed) != count.max(1)
    }

    /// Assigns a partition to the fetcher that its current role calls for, or to none. The role is read under the map's
    /// lock, so the last of several concurrent calls sees the latest role.
    pub fn update_assignment(self: &Arc<Self>, partition: &Arc<Partition>) {
        let mut map = self.map.lock();
        let assigned = map.assigned.get(&partition.id).copied();
        self.assign(&mut map, partition, assigned);
    }

    /// Like [`Fetchers::update_assignment`], but prefers the fetcher `extra` if it is an extra fetcher for the right
    /// leader and sync state.
    fn assign(self: &Arc<Self>, map: &mut FetcherMap, partition: &Arc<Partition>, extra: Option<FetcherId>) {
        let local = self.context.partition_map.local();
        let followed = partition.following().filter(|_| !map.suspended.contains(&partition.id)).and_then(
            |(following, position)| {
                let Upstream::Leader(leader) = following.upstream else { return None };
                let is_catching_up = !partition.is_in_sync(local);
                let extra =
                    extra.filter(|id| id.is_extra && id.leader == leader && id.is_catching_up == is_catching_up);
                let regular = FetcherId { is_catching_up, ..FetcherId::regular(leader, self.index(partition.id)) };
                Some((extra.unwrap_or(regular), FetchTarget { following, position, source_epoch: None }))
            },
        );
        let wanted = self.route(map, partition).or(followed);

        // Remove the partition from its previous fetcher.
        if let Some(old) = map.assigned.get(&partition.id).copied()
            && Some(old) != wanted.map(|(id, _)| id)
        {
            map.assigned.remove(&partition.id);
            if let Some(fetcher) = map.fetchers.get(&old) {
                fetcher.followed.lock().remove(partition.id);
            }
        }

        // Add it to the wanted fetcher, which is started on first use.
        let Some((id, target)) = wanted else { return };
        if map.is_stopped {
            return;
        }
        map.assigned.insert(partition.id, id);
        let fetcher = map.fetchers.entry(id).or_insert_with(|| {
            let bytes_max = self.context.config.replication.fetch_partition_bytes_max;
            let followed =
                FollowedPartitions::new(i32::try_from(bytes_max).unwrap_or(i32::MAX), self.context.backoff(id));
            let source = id.source.and_then(|key| map.sources.get(&key.mirror)).cloned();
            let fetcher = Arc::new(Fetcher { id, source, followed: Mutex::new(followed), changed: Notify::new() });
            self.context.tasks.spawn_serving("replica fetcher", task::run(fetcher.clone(), self.clone()));
            fetcher
        });
        fetcher.add(partition, target);
    }

    /// Makes the partition's fetcher request the leader's high watermark now, because a consumer has begun to wait for
    /// it.
    pub fn on_high_watermark_awaited(&self, id: TopicIdPartition) {
        let map = self.map.lock();
        if let Some(fetcher) = map.assigned.get(&id).and_then(|fetcher| map.fetchers.get(fetcher)) {
            fetcher.followed.lock().on_high_watermark_awaited(id);
            fetcher.changed.notify_one();
        }
    }

    /// Stops fetching a partition that was deleted or reassigned away.
    pub fn remove(&self, id: TopicIdPartition) {
        let mut map = self.map.lock();
        map.sources.values().for_each(|source| source.remove_partition(id));
        if let Some(fetcher) = map.assigned.remove(&id)
            && let Some(fetcher) = map.fetchers.get(&fetcher)
        {
            fetcher.followed.lock().remove(id);
        }
    }

    /// Wakes the fetchers for a broker whose registration has changed, so that they retry at once.
    pub fn on_broker_changed(&self, broker: BrokerId) {
        let mut map = self.map.lock();
        map.splits_paused.remove(&broker);
        for (id, fetcher) in &map.fetchers {
            if id.leader == broker && id.source.is_none() {
                fetcher.changed.notify_one();
            }
        }
    }

    pub fn wake_all(&self) {
        for fetcher in self.map.lock().fetchers.values() {
            fetcher.changed.notify_one();
        }
    }

    #[cfg(test)]
    pub fn followed_count(&self) -> usize {
        self.map.lock().assigned.len()
    }

    /// Accepts no more partitions. The tasks end with [`BackgroundTasks`].
    pub fn stop(&self) {
        let mut map = self.map.lock();
        map.is_stopped = true;
        map.assigned.clear();
        map.fetchers.clear();
    }

    /// Returns the index of the partition's regular fetcher.
    pub fn index(&self, id: TopicIdPartition) -> usize {
        let [.., a, b] = id.topic_id.0;
        (usize::from(a) + usize::from(b) * 31 + id.partition.0 as usize) % self.count.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
struct Fetcher {
    id: FetcherId,
    source: Option<Arc<MirrorSource>>,
    followed: Mutex<FollowedPartitions>,
    /// Wakes the task, for example when a partition is added, a consumer awaits a high watermark, a quota changes, or
    /// the leader may be back.
    changed: Notify,
}

impl Fetcher {
    fn add(&self, partition: &Arc<Partition>, target: FetchTarget) {
        let mut followed = self.followed.lock();
        // Also wake the task for a partition that waits for a quota, because it may no longer be throttled.
        let is_changed = followed.add(partition, target) || followed.is_throttled(partition.id);
        drop(followed);
        if is_changed {
            self.changed.notify_one();
        }
    }

    /// Resumes the partitions whose backoff has expired or whose quota allows fetching again. Returns when to call this
    /// next.
    fn resume(&self, context: &FetcherContext, now: Instant) -> Option<Instant> {
        let held = self.followed.lock().throttled();
        if held.is_empty() {
            return self.followed.lock().resume(now, &[]);
        }

        let of_throttle = context.quotas.lock(ReplicationSide::Follower).wait(now);
        let of_balancer = context.quotas.balancer_fetched.lock().wait(now);
        let mut released = Vec::new();
        let mut due = Vec::new();
        for partition in &held {
            let waits = [
                partition.is_follower_throttled().then_some(of_throttle),
                partition.is_balancer_target(context.partition_map.local()).then_some(of_balancer),
            ];
            match waits.into_iter().flatten().max().filter(|wait| !wait.is_zero()) {
                Some(wait) => due.push(now + wait),
                None => released.push(partition.id),
            }
        }

        let next = self.followed.lock().resume(now, &released);
        next.into_iter().chain(due).min()
    }
}
