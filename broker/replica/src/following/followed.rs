//! The partitions that one fetcher follows: which of them it is fetching, and why the others wait.
//!
//! Every state change goes through [`FollowedPartitions::set_state`], which keeps the fetch session and the sets of
//! waiting partitions consistent. The cost of a fetch therefore depends on the number of changed partitions, not on the
//! number of idle ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_broker_core::fetch_session::{ClientPartition, FetchSessionClient, HIGH_WATERMARK_UNWANTED};
use odradek_broker_core::partition::EpochEnd;
use odradek_broker_core::reconcile::has_epoch_gap;
use odradek_common::time::Instant;
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};
use odradek_node::Backoff;

use crate::partition::{FetchPosition, FetchedFrom, Following, Partition};

/// The leader and the position from which a partition is fetched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchTarget {
    pub following: Following,
    pub position: FetchPosition,
    /// For a mirrored partition, the leader epoch in the source cluster.
    pub source_epoch: Option<LeaderEpoch>,
}

impl FetchTarget {
    /// Returns the leader epoch to put into requests: the source's for a mirrored partition, and otherwise this
    /// cluster's.
    pub fn leader_epoch(self) -> LeaderEpoch {
        self.source_epoch.unwrap_or(self.following.epoch)
    }

    pub fn end(self) -> EpochEnd {
        EpochEnd { epoch: self.position.last_epoch, end: self.position.log_end }
    }

    pub fn fetched_from(self) -> FetchedFrom {
        FetchedFrom { fetch_offset: self.position.log_end, last_epoch: self.position.last_epoch }
    }
}

/// One partition in a fetcher.
#[derive(Debug)]
pub struct FollowedPartition {
    pub partition: Arc<Partition>,
    pub following: Following,
    position: FetchPosition,
    source_epoch: Option<LeaderEpoch>,
    /// True if the log has been compared with the leader's. An error, a truncation, or falling below the compaction
    /// horizon resets it. At a mirror's source, it lasts only for one connection.
    is_checked: bool,
    /// True if this log ends below the leader's compaction horizon, so the leader may have dropped tombstones or
    /// markers that it never received.
    is_below_compaction_horizon: bool,
    /// The leader's high watermark in the last response that was appended, or -1 before the first and for a mirrored
    /// partition.
    pub high_watermark: Offset,
    state: FollowedState,
    backoff: Backoff,
}

impl FollowedPartition {
    fn target(&self) -> FetchTarget {
        FetchTarget { following: self.following, position: self.position, source_epoch: self.source_epoch }
    }

    fn needs_check(&self) -> bool {
        let may_be_forked = has_epoch_gap(self.position.last_epoch, self.following.epoch);
        !self.is_checked
            && (self.source_epoch.is_some()
                || may_be_forked
                || self.is_below_compaction_horizon
                || self.position.lacks_start)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FollowedState {
    Fetching,
    /// The log must be compared with the leader's before fetching: at a mirror's source, after a recovery of the
    /// controller quorum, if its first segments are missing, or if it ends below the leader's compaction horizon.
    Unchecked,
    /// In a durable topic, the next fetch waits until the log is on disk, because its fetch offset acknowledges the
    /// records.
    Syncing,
    /// Like `Syncing`, but the flush takes long, and the fetcher no longer waits for it.
    SyncingAside,
    /// Fetching resumes at this time, usually after an error.
    Paused(Instant),
    /// A replication quota is used up. The wait is recomputed each time, because the quota may change.
    Throttled,
    /// The replica is offline. It is added again when its log is open.
    Offline,
}

#[derive(Debug)]
pub struct FollowedPartitions {
    all: BTreeMap<TopicIdPartition, FollowedPartition>,
    /// Invariant: `paused`, `syncing`, `throttled` and `unchecked` contain exactly the partitions of `all` that are in
    /// that state.
    paused: BTreeSet<(Instant, TopicIdPartition)>,
    syncing: BTreeSet<TopicIdPartition>,
    throttled: BTreeSet<TopicIdPartition>,
    unchecked: BTreeSet<TopicIdPartition>,
    pub session: FetchSessionClient,
    /// True if all partitions have left since the last request, so that its response is of no use.
    pub was_emptied: bool,
    /// The fetch size limit per partition. A change applies to each partition when it is next set to `Fetching`.
    pub bytes_max: i32,
    /// The initial backoff, which each added partition starts with.
    backoff: Backoff,
}

impl FollowedPartitions {
    /// Creates an empty set. `bytes_max` is the fetch size limit per partition.
    pub fn new(bytes_max: i32, backoff: Backoff) -> Self {
        Self {
            all: BTreeMap::new(),
            paused: BTreeSet::new(),
            syncing: BTreeSet::new(),
            throttled: BTreeSet::new(),
            unchecked: BTreeSet::new(),
            session: FetchSessionClient::new(),
            was_emptied: false,
            bytes_max,
            backoff,
        }
    }

    /// Adds a partition, or replaces its target. Returns false if it is already followed with this target. A changed
    /// position must be sent to the leader, which would otherwise return records that do not continue the log.
    pub fn add(&mut self, partition: &Arc<Partition>, target: FetchTarget) -> bool {
        let id = partition.id;
        if self.target(id) == Some(target) {
            return false;
        }
        self.remove_from_state_set(id);
        if !target.position.is_flushed {
            self.session.remove(id);
        }
        let followed = FollowedPartition {
            partition: partition.clone(),
            following: target.following,
            position: target.position,
            source_epoch: target.source_epoch,
            is_checked: false,
            is_below_compaction_horizon: false,
            high_watermark: Offset::NONE,
            state: FollowedState::Fetching,
            backoff: self.backoff,
        };
        self.all.insert(id, followed);
        self.advance(id);
        true
    }

    pub fn remove(&mut self, id: TopicIdPartition) {
        self.remove_from_state_set(id);
        self.all.remove(&id);
        self.was_emptied |= self.all.is_empty();
        self.session.remove(id);
    }

    /// Removes the partition from the set that belongs to its current state.
    fn remove_from_state_set(&mut self, id: TopicIdPartition) {
        match self.all.get(&id).map(|followed| followed.state) {
            Some(FollowedState::Paused(until)) => _ = self.paused.remove(&(until, id)),
            Some(FollowedState::Syncing) => _ = self.syncing.remove(&id),
            Some(FollowedState::Throttled) => _ = self.throttled.remove(&id),
            Some(FollowedState::Unchecked) => _ = self.unchecked.remove(&id),
            Some(FollowedState::Fetching | FollowedState::SyncingAside | FollowedState::Offline) | None => {}
        }
    }

    fn set_state(&mut self, id: TopicIdPartition, state: FollowedState) {
        self.remove_from_state_set(id);
        let Some(followed) = self.all.get_mut(&id) else { return };
        followed.state = state;
        match state {
            FollowedState::Fetching => {
                let is_awaited = followed.partition.is_awaited();
                let partition = ClientPartition {
                    fetch_offset: followed.position.log_end,
                    log_start: followed.position.log_start,
                    current_leader_epoch: followed.target().leader_epoch(),
                    last_fetched_epoch: followed.position.last_epoch,
                    known_high_watermark: if is_awaited { followed.high_watermark } else { HIGH_WATERMARK_UNWANTED },
                    bytes_max: self.bytes_max,
                };
                return self.session.set(id, partition);
            }
            FollowedState::Paused(until) => _ = self.paused.insert((until, id)),
            FollowedState::Syncing => {
                // The fetcher syncs before its next request. Leaving the session would cost another round trip.
                self.syncing.insert(id);
                return;
            }
            FollowedState::Throttled => _ = self.throttled.insert(id),
            FollowedState::Unchecked => _ = self.unchecked.insert(id),
            FollowedState::SyncingAside | FollowedState::Offline => {}
        }
        self.session.remove(id);
    }

    /// Moves the partition to the next state on its way to fetching: it is compared first, then synced, then fetched.
    fn advance(&mut self, id: TopicIdPartition) {
        let state = match self.all.get(&id) {
            Some(followed) if followed.needs_check() => FollowedState::Unchecked,
            Some(followed) if followed.position.is_flushed => FollowedState::Fetching,
            _ => FollowedState::Syncing,
        };
        self.set_state(id, state);
    }

    pub fn target(&self, id: TopicIdPartition) -> Option<FetchTarget> {
        self.all.get(&id).map(FollowedPartition::target)
    }

    /// For a mirror's source: returns the partition if the last request fetched it at its current position. Only the
    /// fetcher's task readmits a changed partition to the session.
    pub fn as_sent(&self, id: TopicIdPartition) -> Option<(Arc<Partition>, FetchTarget)> {
        let followed = self.fetching(id)?;
        let is_current = self.session.sent(id)?.fetch_offset == followed.position.log_end;
        is_current.then(|| (followed.partition.clone(), followed.target()))
    }

    /// Returns up to `count_max` partitions whose logs must be compared with the leader's, sorted by ID.
    pub fn unchecked(&self, count_max: usize) -> Vec<(Arc<Partition>, FetchTarget)> {
        let unchecked = self.unchecked.iter().take(count_max).filter_map(|id| self.all.get(id));
        unchecked.map(|followed| (followed.partition.clone(), followed.target())).collect()
    }

    /// Returns when the fetcher must next attend to a paused or unchecked partition.
    pub fn next_check(&self, now: Instant) -> Option<Instant> {
        if self.unchecked.is_empty() { self.paused.first().map(|(until, _)| *until) } else { Some(now) }
    }

    /// Records that the leader's log continues the local one, and lets the partition fetch, unless its `target` has
    /// changed since.
    pub fn on_checked(&mut self, id: TopicIdPartition, target: FetchTarget) {
        if let Some(followed) = self.all.get_mut(&id).filter(|followed| followed.target() == target) {
            followed.is_checked = true;
            self.advance(id);
        }
    }

    /// Records whether the latest response says that the log ends below the leader's compaction horizon. Returns false
    /// if that is new, in which case the logs must be compared before anything is appended.
    pub fn set_below_compaction_horizon(&mut self, id: TopicIdPartition, is_below_compaction_horizon: bool) -> bool {
        let Some(followed) = self.all.get_mut(&id) else { return true };
        let is_news = !std::mem::replace(&mut followed.is_below_compaction_horizon, is_below_compaction_horizon)
            && is_below_compaction_horizon;
        if is_news {
            followed.is_checked = false;
            self.advance(id);
        }
        !is_news
    }

    pub fn is_below_compaction_horizon(&self, id: TopicIdPartition) -> bool {
        self.all.get(&id).is_some_and(|followed| followed.is_below_compaction_horizon)
    }

    /// Resets the fetch session after a disconnect. Mirrored logs are compared again, because the next connection may
    /// reach a different log.
    pub fn on_disconnect(&mut self) {
        self.session.on_disconnect();
        let mirrored = self.all.iter_mut().filter(|(_, it)| it.source_epoch.is_some());
        let checked = mirrored.filter_map(|(id, it)| std::mem::take(&mut it.is_checked).then_some(*id));
        for id in checked.collect::<Vec<_>>() {
            self.advance(id);
        }
    }

    /// Makes the next fetch request the leader's high watermark, because a consumer has begun to wait for it. A
    /// partition that is not being fetched does so when it resumes.
    pub fn on_high_watermark_awaited(&mut self, id: TopicIdPartition) {
        if self.fetching(id).is_some() {
            self.set_state(id, FollowedState::Fetching);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        self.all.values().map(|followed| followed.partition.clone()).collect()
    }

    /// Returns the partition if it is currently being fetched.
    pub fn fetching(&self, id: TopicIdPartition) -> Option<&FollowedPartition> {
        self.all.get(&id).filter(|followed| followed.state == FollowedState::Fetching)
    }

    /// Returns the partition if it still has the leader and epoch of `following`, so that results from another leader
    /// epoch are ignored.
    fn followed_as(&mut self, id: TopicIdPartition, following: Following) -> Option<&mut FollowedPartition> {
        self.all.get_mut(&id).filter(|followed| followed.following == following)
    }

    /// Stores the leader's high watermark, and returns the previous one.
    pub fn replace_high_watermark(&mut self, id: TopicIdPartition, high_watermark: Offset) -> Option<Offset> {
        let followed = self.all.get_mut(&id)?;
        Some(std::mem::replace(&mut followed.high_watermark, high_watermark))
    }

    /// Continues fetching from `position`, which the log has reached, and resets the backoff.
    pub fn continue_from(&mut self, id: TopicIdPartition, following: Following, position: FetchPosition) {
        if let Some(followed) = self.followed_as(id, following) {
            // After a truncation, the new last batch has not been compared with the leader's.
            followed.is_checked &= position.log_end >= followed.position.log_end;
            followed.position = position;
            followed.backoff.reset();
            self.advance(id);
        }
    }

    /// Pauses the partition after an error, with a growing backoff.
    pub fn pause(&mut self, id: TopicIdPartition, following: Following, now: Instant) {
        let Some(followed) = self.followed_as(id, following) else { return };
        let until = now + followed.backoff.next_pause();
        followed.is_checked = false;
        self.set_state(id, FollowedState::Paused(until));
    }

    /// Pauses the partition until the given time, without counting an error.
    pub fn pause_until(&mut self, id: TopicIdPartition, until: Instant) {
        self.set_state(id, FollowedState::Paused(until));
    }

    /// Stops fetching the partition until its replication quota allows more.
    pub fn throttle(&mut self, id: TopicIdPartition) {
        let state = self.all.get(&id).map(|followed| followed.state);
        if matches!(state, Some(FollowedState::Fetching | FollowedState::Syncing)) {
            self.set_state(id, FollowedState::Throttled);
        }
    }

    pub fn set_offline(&mut self, id: TopicIdPartition, following: Following) {
        if self.followed_as(id, following).is_some() {
            self.set_state(id, FollowedState::Offline);
        }
    }

    pub fn throttled(&self) -> Vec<Arc<Partition>> {
        self.throttled.iter().filter_map(|id| Some(self.all.get(id)?.partition.clone())).collect()
    }

    pub fn is_throttled(&self, id: TopicIdPartition) -> bool {
        self.throttled.contains(&id)
    }

    /// Resumes the partitions that their quota has `released`, and those whose pause has expired. Returns when the next
    /// pause expires.
    pub fn resume(&mut self, now: Instant, released: &[TopicIdPartition]) -> Option<Instant> {
        for id in released.iter().filter(|id| self.throttled.contains(id)).copied().collect::<Vec<_>>() {
            self.advance(id);
        }
        while let Some((until, id)) = self.paused.first().copied() {
            if until > now {
                return Some(until);
            }
            self.paused.remove(&(until, id));
            self.advance(id);
        }
        None
    }

    pub fn syncing(&self) -> Vec<(Arc<Partition>, Following)> {
        let syncing = self.syncing.iter().filter_map(|id| self.all.get(id));
        syncing.map(|followed| (followed.partition.clone(), followed.following)).collect()
    }

    /// Lets the fetcher continue without a partition that is still syncing.
    pub fn sync_aside(&mut self, id: TopicIdPartition, following: Following) {
        if self.followed_as(id, following).is_some_and(|followed| followed.state == FollowedState::Syncing) {
            self.set_state(id, FollowedState::SyncingAside);
        }
    }

    /// Records the log's `position` after a sync. Returns false if the partition was waiting for the sync and its log
    /// is still not flushed, so that fetching cannot continue.
    pub fn on_synced(&mut self, id: TopicIdPartition, following: Following, position: FetchPosition) -> bool {
        match self.followed_as(id, following) {
            Some(followed) if matches!(followed.state, FollowedState::Syncing | FollowedState::SyncingAside) => {
                followed.position = position
            }
            _ => return true,
        }
        self.advance(id);
        position.is_flushed
    }

    /// Returns true if the fetcher has work that should not wait for the response to the open poll.
    pub fn needs_request(&self) -> bool {
        self.session.has_unsent() || !self.syncing.is_empty() || !self.unchecked.is_empty()
    }
}
