//! Creates, replaces and deletes the state of share groups at the share coordinators, on behalf of the group
//! coordinator.
//!
//! The group's shard decides what must be done, and keeps requesting it until it is done. Admin requests do the same
//! work immediately.
//!
//! **Invariant:** at most one task of this broker works on a group at a time, so that a deletion never overtakes a
//! creation.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use odradek_broker_core::group::{GroupRequest, GroupResponse, GroupShard, ShareRequest, ShareStateWork};
use odradek_broker_core::share_state::ShareKey;
use odradek_common::{ApiError, ErrorCode, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::features::SHARE_VERSION;
use odradek_metadata::mirrors::MirrorId;
use odradek_node::World;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::{GroupCoordinators, accepted};
use crate::coordinators::counters::CoordinatorPhase;
use crate::coordinators::driver::{CoordinatorReply, Driver, EffectSink};
use crate::coordinators::{ShareStart, ShareStates};

impl GroupCoordinators {
    /// Sets the start offsets of a share group that has no members. Returns one result per entry of `offsets`, in
    /// order.
    pub async fn alter_share_offsets(
        &self,
        group: &str,
        offsets: Vec<(TopicIdPartition, ShareStart)>,
        mirror: Option<MirrorId>,
    ) -> Result<Vec<Result<(), ApiError>>, ApiError> {
        let worker = self.worker(group).await?;
        let partitions = offsets.iter().map(|(partition, _)| *partition).collect();
        let request = match mirror {
            Some(mirror) => ShareRequest::AlterMirrored(mirror, partitions),
            None => ShareRequest::AlterOffsets(partitions),
        };
        let GroupResponse::ShareAltering { epoch } = worker.ask(request).await? else { return Err(unexpected()) };
        let results =
            join_all(offsets.iter().map(|(partition, start)| worker.replace(*partition, epoch, start.clone()))).await;
        let replaced = offsets.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let create = replaced.map(|((partition, start), _)| (*partition, Some(start.offset))).collect();
        worker.ask(ShareRequest::Completed(ShareStateWork { create, ..ShareStateWork::default() })).await?;
        Ok(results)
    }

    /// Deletes the state that a share group without members has for these topics. Returns one result per topic, in
    /// order.
    pub async fn delete_share_offsets(
        &self,
        group: &str,
        topics: Vec<TopicId>,
    ) -> Result<Vec<Result<(), ApiError>>, ApiError> {
        let worker = self.worker(group).await?;
        let response = worker.ask(ShareRequest::DeleteOffsets(topics)).await?;
        let GroupResponse::ShareDeleting(have_state) = response else { return Err(unexpected()) };
        let settled = worker.settle().await;
        let nothing = ApiError::new(ErrorCode::UnknownTopicOrPartition, "There is no offset information to delete.");
        Ok(have_state.into_iter().map(|has| if has { settled.clone() } else { Err(nothing.clone()) }).collect())
    }

    /// Deletes a group of any type. If it is an empty share group with state, the shard first answers
    /// COORDINATOR_LOAD_IN_PROGRESS. The state is then deleted, and the request is repeated.
    pub fn delete(self: &Arc<Self>, group: &str) -> impl Future<Output = ErrorCode> + use<> {
        let code = |reply: CoordinatorReply<GroupShard>| match reply? {
            GroupResponse::Delete(results) if results.len() == 1 => Ok(ErrorCode::from_code(results[0].error_code)),
            _ => Err(ErrorCode::UnknownServerError),
        };
        let request = GroupRequest::Delete(vec![group.into()]);
        let first = self.request(group, request.clone());
        let own = self.clone();
        let group = group.to_owned();
        async move {
            let mut result = code(first.wait().await);
            if result == Ok(ErrorCode::CoordinatorLoadInProgress) {
                result = match async { own.worker(&group).await?.settle().await }.await {
                    Ok(()) => code(own.request(&group, request).wait().await),
                    Err(error) => Err(error.code),
                };
            }
            result.unwrap_or_else(|error| error)
        }
    }

    /// Returns the partitions for which a share group has state. The list is empty for an unknown group.
    pub fn share_partitions(&self, group: &str) -> Result<Vec<TopicIdPartition>, ErrorCode> {
        let mut partitions = Vec::new();
        let phase = self.led.driver(group)?.inspect(|shard| {
            partitions
                .extend(shard.share_groups().get(group).iter().flat_map(|own| own.topics.initialized_partitions()));
        });
        match phase {
            Some(CoordinatorPhase::Active) => Ok(partitions),
            Some(_) => Err(ErrorCode::CoordinatorLoadInProgress),
            None => Err(ErrorCode::NotCoordinator),
        }
    }

    /// Like [`GroupCoordinators::share_partitions`], for all share groups on this broker's loaded coordinators.
    pub fn all_share_partitions(&self) -> Vec<ShareKey> {
        let mut keys = Vec::new();
        for driver in self.led.drivers() {
            driver.inspect(|shard| {
                for (id, group) in shard.share_groups() {
                    let partitions = group.topics.initialized_partitions();
                    keys.extend(partitions.map(|partition| ShareKey { group: id.clone(), partition }));
                }
            });
        }
        keys
    }

    pub fn is_share_in_use(&self, group: &str, now_ms: i64) -> bool {
        let Ok(driver) = self.led.driver(group) else { return false };
        let mut is_in_use = false;
        driver.inspect(|shard| is_in_use = shard.share_groups().get(group).is_some_and(|own| own.is_in_use(now_ms)));
        is_in_use
    }

    /// Waits until no other task works on the group's share state, and returns the exclusive right to do so.
    async fn worker(&self, group: &str) -> Result<ShareStateWorker, ApiError> {
        let mut changes = self.keeper.busy.subscribe();
        loop {
            let driver = self.led.driver(group).map_err(|code| ApiError::new(code, ""))?;
            if let Some(worker) = self.keeper.claim(&driver, group.into()) {
                return Ok(worker);
            }
            // This cannot fail, because `self.keeper` owns the sender.
            let _ = changes.changed().await;
        }
    }
}

/// A per-group lock on the group coordinator's changes to share state. It hands out at most one `ShareStateWorker` per
/// group.
pub(super) struct ShareStateKeeper {
    world: World,
    states: Arc<ShareStates>,
    image: Arc<RwLock<Arc<Image>>>,
    /// The groups that have a worker.
    busy: watch::Sender<BTreeSet<Arc<str>>>,
}

impl ShareStateKeeper {
    pub fn new(world: World, states: Arc<ShareStates>, image: Arc<RwLock<Arc<Image>>>) -> Arc<Self> {
        Arc::new(Self { world, states, image, busy: watch::Sender::default() })
    }

    /// Returns the effect callback that starts a worker for each group with pending share state work. Nothing starts
    /// until `share.version` is finalized, because a log adopted from Kafka may contain share groups before that.
    pub fn into_sink(self: Arc<Self>) -> EffectSink<GroupShard> {
        Arc::new(move |driver, _, effects| {
            if self.image.read().feature_level(SHARE_VERSION) == 0 {
                return;
            }
            for worker in effects.into_iter().filter_map(|due| self.claim(driver, due.group)) {
                self.world.spawn("state of a share group", worker.run());
            }
        })
    }

    fn claim(self: &Arc<Self>, driver: &Arc<Driver<GroupShard>>, group: Arc<str>) -> Option<ShareStateWorker> {
        let is_free = self.busy.send_if_modified(|busy| busy.insert(group.clone()));
        is_free.then(|| ShareStateWorker { keeper: self.clone(), driver: driver.clone(), group })
    }
}

/// One group's lock in the [`ShareStateKeeper`], held until this is dropped.
struct ShareStateWorker {
    keeper: Arc<ShareStateKeeper>,
    driver: Arc<Driver<GroupShard>>,
    group: Arc<str>,
}

impl Drop for ShareStateWorker {
    fn drop(&mut self) {
        self.keeper.busy.send_if_modified(|busy| busy.remove(&self.group));
    }
}

impl ShareStateWorker {
    async fn run(self) {
        if let Err(error) = self.settle().await
            && self.driver.is_active()
        {
            tracing::warn!(
                event = "group.share_state_failed", recurring = "", grace_ms = 2_000, group = &*self.group, %error,
                remedy = "bring the partitions of __share_group_state online",
                "the state of a share group cannot be created or deleted; trying again"
            );
        }
    }

    async fn ask(&self, request: ShareRequest) -> Result<GroupResponse, ApiError> {
        let image = self.keeper.image.read().clone();
        accepted(self.driver.request(GroupRequest::Share(self.group.clone(), image, request)).wait().await)
    }

    fn key(&self, partition: TopicIdPartition) -> ShareKey {
        ShareKey { group: self.group.clone(), partition }
    }

    /// Creates and deletes share state as the group's shard requests, until nothing is left or an operation fails. A
    /// topic is reported as done only when all its partitions are.
    async fn settle(&self) -> Result<(), ApiError> {
        let states = &self.keeper.states;
        loop {
            let GroupResponse::ShareWork(mut work) = self.ask(ShareRequest::Work).await? else {
                return Err(unexpected());
            };
            if work.is_empty() {
                return Ok(());
            }

            let epoch = work.epoch;
            let creations = join_all(work.create.iter().map(|&(partition, start)| async move {
                states.ensure(&self.key(partition), epoch, start).await.map_err(|error| (partition.topic_id, error))
            }));
            let deletions = join_all(work.delete.iter().map(|&(topic_id, count)| async move {
                self.delete(topic_id, count).await.map_err(|error| (topic_id, error))
            }));
            let results = [creations.await, deletions.await].concat();

            let (failed, mut errors): (BTreeSet<_>, Vec<_>) = results.into_iter().filter_map(Result::err).unzip();
            work.create.retain(|(partition, _)| !failed.contains(&partition.topic_id));
            work.delete.retain(|(topic_id, _)| !failed.contains(topic_id));
            work.verifies &= failed.is_empty();
            self.ask(ShareRequest::Completed(work)).await?;
            if let Some(error) = errors.pop() {
                return Err(error);
            }
        }
    }

    async fn delete(&self, topic_id: TopicId, partition_count: i32) -> Result<(), ApiError> {
        let keys = (0..partition_count).map(|n| self.key(TopicIdPartition { topic_id, partition: PartitionIndex(n) }));
        join_all(keys.map(|key| async move { self.keeper.states.delete(&key).await })).await.into_iter().collect()
    }

    /// Replaces a share partition's state with a new start offset. The state epoch always increases, which fences a
    /// leader that still has the old state.
    async fn replace(&self, partition: TopicIdPartition, group_epoch: i32, start: ShareStart) -> Result<(), ApiError> {
        let key = self.key(partition);
        let states = &self.keeper.states;
        let offset = start.offset;
        let former = states.summary(&key).await?;
        states.initialize(&key, group_epoch.max(former.state_epoch.saturating_add(1)), start).await?;

        // A late request of an earlier attempt may have taken the same epoch first, which makes this one look like a
        // retry.
        if states.summary(&key).await?.start_offset != offset {
            let message = "Another change of the start offset took effect at the same time. Try again.";
            return Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, message));
        }
        Ok(())
    }
}

fn unexpected() -> ApiError {
    ApiError::new(ErrorCode::UnknownServerError, "The group's coordinator has answered another request.")
}
