//! Delivers the records of this broker's partitions to share groups (KIP-932). The decision logic is in
//! `odradek_broker_core::share`.
//!
//! [`ShareManager`] holds the share sessions and the share partitions that they use. `partition` wraps one share
//! partition in a lock, and `task` loads it, stores its changes and runs its timers. `fetch` acquires records, which
//! `reading` finds in the log. `tallies` counts what happened to them.
//!
//! **Invariant:** locks are taken in this order: the manager's table, one share partition, its replica. Under these
//! locks, a waiting request may be woken but is never run (KAFKA-20505).

mod counters;
mod fetch;
mod partition;
mod reading;
mod tallies;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::partition::Isolation;
use odradek_broker_core::share::{
    Acknowledgement, DelayStanding, RecentEvents, SHARE_EPOCH_OPEN, ShareMemberKey, SharePolicy, ShareSession,
    ShareSessions,
};
use odradek_broker_core::share_state::ShareKey;
use odradek_common::config::BrokerConfig;
use odradek_common::{ApiError, ErrorCode, PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::Image;
use odradek_node::World;
use odradek_node::log::LogWatch;
use odradek_node::metrics::Metric;
use odradek_node::world::TaskHandle;
use odradek_proto::admin::QueueStanding;
use parking_lot::Mutex;

use self::counters::ShareCounters;
use self::fetch::FetchSignal;
pub use self::fetch::{FetchedShare, ShareFetch, ShareFetchParams};
use self::partition::LedSharePartition;
pub use self::partition::PendingCommit;
pub use self::reading::ShareRecords;
use crate::coordinators::ShareStates;
use crate::dead_letters::DeadLetters;
use crate::metadata::MetadataCache;
use odradek_broker_replica::ReplicaManager;

/// Arguments of [`ShareManager::new`].
pub struct ShareParts {
    pub world: World,
    pub config: Arc<BrokerConfig>,
    pub cache: MetadataCache,
    pub replicas: Arc<ReplicaManager>,
    pub states: Arc<ShareStates>,
    pub dead_letters: Arc<DeadLetters>,
}

impl ShareParts {
    fn policy(&self, image: &Image, group: &str) -> Arc<SharePolicy> {
        let settings = self.replicas.live_config().group_limits.share(image.group_configs(self.config.node_id, group));
        Arc::new(SharePolicy { settings, has_dead_letters: self.dead_letters.is_enabled(group) })
    }
}

pub struct ShareManager {
    parts: Arc<ShareParts>,
    counters: Arc<ShareCounters>,
    table: Mutex<ShareTable>,
    _findings: LogWatch,
}

struct ShareTable {
    sessions: ShareSessions<SessionShell>,
    partitions: BTreeMap<ShareKey, (Arc<LedSharePartition>, TaskHandle)>,
    is_stopped: bool,
}

#[derive(Default)]
struct SessionShell {
    signal: Arc<FetchSignal>,
    /// The metadata offset at which `lock_duration` was read.
    configured_at: Option<i64>,
    lock_duration: Duration,
}

/// The changes that a ShareFetch request makes to its share session.
pub struct SessionChange {
    pub added: Vec<TopicIdPartition>,
    pub forgotten: Vec<TopicIdPartition>,
    pub wants_records: bool,
}

/// A request that its session has accepted.
pub struct SessionRequest {
    pub key: ShareMemberKey,
    pub lock_duration: Duration,
    /// The partitions to fetch, each with a flag that is true if it is new in the session or failed in the last fetch.
    pub partitions: Vec<(TopicIdPartition, bool)>,
    signal: Arc<FetchSignal>,
    number: u64,
}

impl ShareManager {
    pub fn new(parts: ShareParts) -> Arc<Self> {
        let sessions = ShareSessions::new(parts.config.share.sessions_max);
        let table = Mutex::new(ShareTable { sessions, partitions: BTreeMap::new(), is_stopped: false });
        let parts = Arc::new(parts);
        let counters = Arc::<ShareCounters>::default();
        let watched = (counters.clone(), parts.clone());
        let _findings = parts.world.watch(move || watched.0.tallies.report(&watched.1));
        Arc::new(Self { parts, counters, table, _findings })
    }

    /// Opens or resumes the share session for a request, checks its epoch, and ends the wait of the session's earlier
    /// fetch. `change` is `None` for ShareAcknowledge.
    pub fn begin(
        &self,
        key: ShareMemberKey,
        connection: u64,
        epoch: i32,
        change: Option<SessionChange>,
    ) -> Result<SessionRequest, ErrorCode> {
        let image = self.parts.cache.image();
        let mut table = self.table.lock();
        let session = match &change {
            Some(_) if epoch == SHARE_EPOCH_OPEN => table.sessions.open(&key, connection)?,
            _ => table.sessions.resume(&key, connection, epoch)?,
        };

        let partitions = change.map_or_else(Vec::new, |change| {
            change.added.into_iter().for_each(|id| session.add(id));
            change.forgotten.into_iter().for_each(|id| session.forget(id));
            if change.wants_records { session.begin_fetch() } else { Vec::new() }
        });

        let SessionShell { signal, configured_at, lock_duration } = &mut session.shell;
        if configured_at.replace(image.offset()) != Some(image.offset()) {
            *lock_duration = self.parts.policy(&image, &key.group).settings.lock_duration;
        }
        let number = signal.begin_request();
        Ok(SessionRequest { key, lock_duration: *lock_duration, partitions, signal: signal.clone(), number })
    }

    /// Applies the acknowledgements of one partition. The response must wait for their commit.
    pub fn acknowledge(
        &self,
        key: &ShareMemberKey,
        id: TopicIdPartition,
        acknowledgements: &[Acknowledgement],
    ) -> Result<PendingCommit, ApiError> {
        if let Some(partition) = self.loaded(&ShareKey { group: key.group.clone(), partition: id }) {
            return partition.acknowledge(&key.member, acknowledgements);
        }
        Err(match self.parts.replicas.leader_bounds(id, Isolation::ReadUncommitted) {
            Ok(_) => {
                ApiError::new(ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition.")
            }
            Err(error) => ApiError::new(error.code, error.message),
        })
    }

    /// Records that a partition's fetch failed, so that the session's next response includes it and the client sees
    /// when the error clears.
    pub fn on_fetch_failed(&self, key: &ShareMemberKey, id: TopicIdPartition) {
        if let Some(session) = self.table.lock().sessions.get_mut(key) {
            session.on_failed(id);
        }
    }

    /// Ends a session, and releases its member's records.
    pub fn close(&self, key: &ShareMemberKey) {
        self.table.lock().close(key);
    }

    pub fn on_disconnect(&self, connection: u64) {
        let mut table = self.table.lock();
        for key in table.sessions.opened_by(connection) {
            table.close(&key);
            self.counters.sessions_dropped.increment();
        }
    }

    /// Loads a share partition without a member's fetch, so that it reports records that were deleted before delivery.
    /// It is unloaded again once idle.
    pub fn look_for_losses(self: &Arc<Self>, key: ShareKey) {
        // An error is ignored, because the group's coordinator will ask the then current leader again.
        let _ = self.load(key, false);
    }

    /// Returns the state of a share partition's delayed records, or `None` if it is not loaded on this broker.
    pub fn delay_standing(&self, key: &ShareKey) -> Option<DelayStanding> {
        self.loaded(key)?.inspect(|core| core.delay_standing())
    }

    /// Returns a share partition's current record counts and its recent events. The current counts are 0 if it is not
    /// loaded on this broker.
    pub fn standing(&self, key: &ShareKey) -> QueueStanding {
        let present = self.loaded(key).and_then(|partition| partition.inspect(|core| (core.counts(), core.retrying())));
        let (counts, retrying) = present.unwrap_or_default();
        let now = self.parts.world.instant();
        let short = self.counters.tallies.within(key, RecentEvents::SHORT, now);
        let long = self.counters.tallies.within(key, RecentEvents::LONG, now);
        QueueStanding {
            locked: counts.locked,
            retrying,
            held: counts.archiving,
            retried: short.retried as i64,
            expired: short.locks_expired as i64,
            letters: short.letters as i64,
            dropped: long.dropped as i64,
            lost: long.lost as i64,
        }
    }

    pub fn metrics(&self) -> Vec<Metric> {
        let table = self.table.lock();
        let session_sizes: Vec<_> = table.sessions.iter().map(ShareSession::partition_count).collect();
        let partitions: Vec<_> = table.partitions.values().map(|(partition, _)| partition.clone()).collect();
        drop(table);
        let counts = partitions.iter().filter_map(|one| one.inspect(|core| (one.key.group.clone(), core.counts())));
        let counts = Vec::from_iter(counts);
        let mut metrics = self.counters.metrics(&session_sizes, &counts);
        metrics.extend(self.parts.dead_letters.metrics());
        metrics
    }

    pub fn stop(&self) {
        let mut table = self.table.lock();
        table.is_stopped = true;
        for (partition, task) in std::mem::take(&mut table.partitions).into_values() {
            task.abort();
            partition.end(ErrorCode::NotLeaderOrFollower);
        }
    }

    fn loaded(&self, key: &ShareKey) -> Option<Arc<LedSharePartition>> {
        self.table.lock().partitions.get(key).map(|(partition, _)| partition.clone())
    }

    /// Returns a share partition, and starts to load it if necessary.
    ///
    /// A leader is not notified when a group's offsets are reset or deleted. That requires an empty group, so a
    /// partition that `is_new` in a session is verified against the share coordinator before its next delivery.
    fn load(self: &Arc<Self>, key: ShareKey, is_new: bool) -> Result<Arc<LedSharePartition>, ErrorCode> {
        let mut table = self.table.lock();
        if let Some((partition, _)) = table.partitions.get(&key) {
            if is_new {
                partition.request_verification();
            }
            return Ok(partition.clone());
        }
        if table.is_stopped {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let partition = Arc::new(LedSharePartition::new(key.clone(), self.parts.clone(), self.counters.clone())?);
        let task = self.parts.world.spawn_serving("share partition", task::run(self.clone(), partition.clone()));
        table.partitions.insert(key, (partition.clone(), task));
        Ok(partition)
    }

    fn has_sessions(&self, group: &Arc<str>) -> bool {
        self.table.lock().sessions.has_group(group)
    }

    /// Unloads a share partition if its group has no session here and nothing is pending. Returns true if it did.
    fn unload_if_idle(&self, partition: &LedSharePartition) -> bool {
        let mut table = self.table.lock();
        let is_idle =
            !table.sessions.has_group(&partition.key.group) && partition.inspect(|core| core.is_idle()) != Some(false);
        if is_idle {
            table.partitions.remove(&partition.key);
        }
        is_idle
    }
}

impl ShareTable {
    /// Closes a session, and releases its member's records in all of the group's partitions, including those that have
    /// since left the session.
    fn close(&mut self, key: &ShareMemberKey) {
        let Some(shell) = self.sessions.close(key) else { return };
        shell.signal.close();
        let lowest = TopicIdPartition { topic_id: Uuid::ZERO, partition: PartitionIndex(0) };
        let from_group = self.partitions.range(ShareKey { group: key.group.clone(), partition: lowest }..);
        for (_, (partition, _)) in from_group.take_while(|(other, _)| other.group == key.group) {
            partition.change(|core, now| core.release_member(&key.member, now.instant));
        }
    }
}
