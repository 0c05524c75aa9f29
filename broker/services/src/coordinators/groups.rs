//! The group coordinators of this broker: one for each partition of `__consumer_offsets` that it leads.

mod shares;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::coordinator::{RuntimeConfig, TransactionEnd};
use odradek_broker_core::group::{
    Assignor, ConsumerConfig, GroupConfig, GroupQuery, GroupRequest, GroupResponse, GroupShard, MigrationPolicy,
    OFFSETS_TOPIC, OffsetKey, TopicCommits,
};
use odradek_common::config::BrokerConfig;
use odradek_common::time::Instant;
use odradek_common::{ApiError, ErrorCode, PartitionIndex, TopicId};
use odradek_metadata::{Delta, Image};
use odradek_node::World;
use odradek_node::metrics::Metric;
use odradek_records::{Codec, Compression};
use parking_lot::RwLock;

use self::shares::ShareStateKeeper;
use super::driver::{CoordinatorReply, EffectSink, ShardMaker};
use super::late_requests::ClientConnection;
use super::led::{Leaderships, TopicSettings};
use super::{BATCH_BYTES_MAX, ShareStates};
use odradek_broker_replica::{Outcome, ReplicaManager};

/// Routes each group's requests to its coordinator on this broker. All methods may be called from any task.
pub struct GroupCoordinators {
    groups: Arc<GroupConfig>,
    led: Leaderships<GroupShard>,
    /// The latest metadata image, with which new shards are created.
    image: Arc<RwLock<Arc<Image>>>,
    make: ShardMaker<GroupShard>,
    sink: EffectSink<GroupShard>,
    keeper: Arc<ShareStateKeeper>,
}

impl GroupCoordinators {
    pub fn new(
        world: World,
        config: &BrokerConfig,
        replicas: Arc<ReplicaManager>,
        share_states: Arc<ShareStates>,
    ) -> Self {
        let offsets = &config.offsets;
        let settings = TopicSettings {
            topic: OFFSETS_TOPIC,
            partitions_default: offsets.topic_partitions,
            runtime: RuntimeConfig {
                write_timeout: offsets.commit_timeout,
                batch_bytes_max: BATCH_BYTES_MAX,
                compression: compression(offsets.topic_compression_codec),
            },
            load_bytes: offsets.load_buffer_bytes,
        };

        let groups = Arc::new(group_config(config));
        let image = Arc::new(RwLock::new(Arc::new(Image::new())));
        let of_shards = groups.clone();
        let seen = image.clone();
        let clock = world.clone();
        let make = move || {
            let image = seen.read().clone();
            GroupShard::new(of_shards.clone(), clock.timestamp().0, image)
        };

        let keeper = ShareStateKeeper::new(world.clone(), share_states, image.clone());
        Self {
            groups,
            led: Leaderships::new(world, config.node_id, replicas, settings),
            image,
            make: Arc::new(make),
            sink: keeper.clone().into_sink(),
            keeper,
        }
    }

    /// The partition of `__consumer_offsets` that a group belongs to.
    pub fn partition_for(&self, group: &str) -> PartitionIndex {
        self.led.partition_for(group)
    }

    /// Returns true if this broker coordinates the group, and its `__consumer_offsets` partition is below
    /// `min.insync.replicas`.
    pub fn is_under_min_isr(&self, group: &str) -> bool {
        self.led.is_under_min_isr(group)
    }

    pub fn metrics(&self, now: Instant) -> Vec<Metric> {
        super::counters::group_metrics(&self.led, now)
    }

    // ---- requests ----

    /// Passes a request to the group's coordinator, if that is this broker. An invalid request that every coordinator
    /// would reject is rejected first.
    pub fn request(&self, group: &str, request: GroupRequest) -> Outcome<CoordinatorReply<GroupShard>> {
        if let Some(refusal) = request.refusal(&self.groups) {
            return Outcome::Done(Ok(refusal));
        }
        self.led.request(group, request)
    }

    /// Like [`GroupCoordinators::request`], for a TxnOffsetCommit, which may be a late duplicate from an abandoned
    /// connection.
    pub fn commit_in_transaction(
        &self,
        connection: &ClientConnection,
        group: &str,
        request: GroupRequest,
    ) -> Outcome<CoordinatorReply<GroupShard>> {
        if let Some(refusal) = request.refusal(&self.groups) {
            return Outcome::Done(Ok(refusal));
        }
        self.led.request_from(connection, group, request)
    }

    /// Like [`GroupCoordinators::request`], but returns both the group's and the coordinator's errors as an `ApiError`.
    pub fn ask(&self, group: &str, request: GroupRequest) -> Outcome<Result<GroupResponse, ApiError>> {
        self.request(group, request).map(accepted)
    }

    /// Runs a read-only query on the group's coordinator, without waiting for a commit.
    pub fn query(&self, group: &str, query: GroupQuery) -> CoordinatorReply<GroupShard> {
        self.led.driver(group)?.query(query)
    }

    /// Returns the offsets in existing partitions committed by the groups that this broker coordinates, except on
    /// coordinators that are still loading. Each page is read only when the iterator reaches it.
    pub fn committed(&self, image: &Arc<Image>) -> impl Iterator<Item = Vec<TopicCommits>> + use<> {
        let image = image.clone();
        self.led.drivers().into_iter().flat_map(move |driver| {
            let image = image.clone();
            let mut next = Some(None);
            std::iter::from_fn(move || {
                let query = GroupQuery::Committed { image: image.clone(), after: next.take()? };
                let Ok(GroupResponse::Committed(page)) = driver.query(query) else { return None };
                next = page.continues_after.map(Some);
                Some(page.topics)
            })
        })
    }

    /// Returns the topics in which the groups on this broker's loaded coordinators may have committed offsets.
    pub fn committed_topics(&self, image: &Arc<Image>) -> BTreeSet<TopicId> {
        let mut topics = BTreeSet::new();
        for driver in self.led.drivers() {
            if let Ok(GroupResponse::CommittedTopics(ids)) = driver.query(GroupQuery::CommittedTopics(image.clone())) {
                topics.extend(ids);
            }
        }
        topics
    }

    /// Returns the partitions that are assigned to members of the classic, consumer and streams groups on this broker's
    /// loaded coordinators.
    pub fn assigned(&self) -> Vec<OffsetKey> {
        let answers = self.led.drivers().into_iter().filter_map(|driver| driver.query(GroupQuery::Assigned).ok());
        let keys = answers.filter_map(|answer| match answer {
            GroupResponse::Assigned(keys) => Some(keys),
            _ => None,
        });
        keys.flatten().collect()
    }

    /// Runs a query on all of this broker's group coordinators. See [`Leaderships::query_all`].
    pub fn query_all(&self, query: &GroupQuery) -> Result<Vec<GroupResponse>, ErrorCode> {
        self.led.query_all(query)
    }

    /// Appends a transaction marker to a partition of `__consumer_offsets` and applies it. The outcome is ready once
    /// the marker is committed. Coordinator errors are mapped to NOT_LEADER_OR_FOLLOWER, which is what senders of
    /// markers expect.
    pub fn end_transaction(&self, index: PartitionIndex, end: TransactionEnd) -> Outcome<Result<(), ErrorCode>> {
        let Some(driver) = self.led.driver_of(index) else {
            return Outcome::Done(Err(ErrorCode::NotLeaderOrFollower));
        };
        driver.end_transaction(end, GroupResponse::Done).map(|answer| match answer {
            Ok(_) => Ok(()),
            Err(
                ErrorCode::CoordinatorNotAvailable | ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator,
            ) => Err(ErrorCode::NotLeaderOrFollower),
            Err(error) => Err(error),
        })
    }

    // ---- metadata ----

    /// Applies a metadata delta: starts and stops coordinators, and notifies them of topic changes. Only the metadata
    /// publisher calls this, after it has updated the replicas.
    pub fn publish(&self, delta: &Delta) {
        let image = Arc::new(delta.after.clone());
        *self.image.write() = image.clone();
        self.led.publish(delta, &self.make, &self.sink);
        self.notify_of_topics(delta, &image);
        self.remove_offsets_of_deleted(delta);
        self.hide_offsets_of_kept(delta, &image);
    }

    /// Notifies consumer groups of changed topics. Groups that are being loaded check all topics anyway.
    fn notify_of_topics(&self, delta: &Delta, image: &Arc<Image>) {
        let changed = delta.topics.keys().filter_map(|id| image.topic(*id));
        let names: BTreeSet<Arc<str>> = changed.chain(&delta.removed_topics).map(|topic| topic.name.clone()).collect();
        let has_new = delta.topics.values().any(|topic| topic.created);
        if names.is_empty() && delta.configs.is_empty() && delta.kept_topics.is_empty() {
            return;
        }
        let names = Arc::new(names);
        for driver in self.led.drivers().into_iter().filter(|driver| driver.is_active()) {
            let image = image.clone();
            let names = names.clone();
            drop(driver.request(GroupRequest::TopicsChanged { image, names, has_new }));
        }
    }

    /// Removes the committed offsets of topics that the metadata records as deleted. A topic that is merely absent
    /// keeps its offsets, because it may be adopted again.
    ///
    /// A deleted topic that can still be restored keeps its offsets under its ID. Offsets that were stored by name only
    /// are given that ID now, because another topic may take the name.
    fn remove_offsets_of_deleted(&self, delta: &Delta) {
        let is_gone = |id: &TopicId| delta.after.is_removed_topic(*id);
        let is_known = |id: &TopicId| is_gone(id) || delta.after.existing_or_kept_topic(*id).is_some();
        let removed = delta.removed_topics.iter().filter(|topic| is_known(&topic.id));
        let removed = removed.map(|topic| (Some(topic.id).filter(is_gone).unwrap_or_default(), topic.name.clone()));
        let purged = delta.kept_topics.iter().copied().filter(is_gone).map(|id| (id, Arc::from("")));
        let deleted: Arc<[_]> = removed.chain(purged).collect();
        if deleted.is_empty() {
            return;
        }
        for driver in self.led.drivers() {
            let deleted = deleted.clone();
            driver.insist("offsets of deleted topics", move || GroupRequest::TopicsDeleted(deleted.clone()));
        }
    }

    /// Hides the offsets of deleted topics that can still be restored. The periodic offset
    /// expiry catches up on deletions that no coordinator saw.
    fn hide_offsets_of_kept(&self, delta: &Delta, image: &Arc<Image>) {
        if delta.kept_topics.iter().any(|id| image.kept_topic(*id).is_some()) {
            for driver in self.led.drivers() {
                let image = image.clone();
                driver.insist("offsets of kept topics", move || GroupRequest::TopicsKept(image.clone()));
            }
        }
    }

    /// Ends all coordinators, because the broker stops.
    pub fn stop(&self) {
        self.led.stop();
    }
}

/// Converts both a group's rejection and a coordinator's error code, which has no message, into an `ApiError`.
fn accepted(reply: CoordinatorReply<GroupShard>) -> Result<GroupResponse, ApiError> {
    match reply {
        Ok(GroupResponse::Refused(refusal)) => Err(refusal),
        reply => reply.map_err(|code| ApiError::new(code, "")),
    }
}

/// Converts the codec ID in `offsets.topic.compression.codec` to a compression setting. An unknown ID means no
/// compression.
pub(super) fn compression(codec: i32) -> Compression {
    let codec = u8::try_from(codec).ok().and_then(Codec::from_id).unwrap_or(Codec::None);
    Compression { codec, level: None }
}

fn group_config(config: &BrokerConfig) -> GroupConfig {
    let groups = &config.groups;
    GroupConfig {
        broker_id: config.node_id,
        initial_rebalance_delay_ms: millis(groups.initial_rebalance_delay),
        session_timeout_min_ms: millis(groups.session_timeout_min),
        session_timeout_max_ms: millis(groups.session_timeout_max),
        size_max: groups.size_max,
        metadata_max: config.offsets.metadata_bytes_max,
        retention_ms: i64::try_from(config.offsets.retention.as_millis()).unwrap_or(i64::MAX),
        retention_check_interval: config.offsets.retention_check_interval,
        consumer: consumer_config(groups),
        share_size_max: config.share.size_max,
        streams_size_max: config.streams.size_max,
        limits: config.group_limits.clone(),
        journal_entries_max: groups.journal_entries_max,
        journal_bytes_max: groups.journal_bytes_max,
        journal_shard_bytes_max: usize::try_from(config.memory.journal_shard_bytes).unwrap_or(usize::MAX),
    }
}

/// How often subscription regexes are resolved again even if nothing has changed, as in Kafka.
const REGEX_REFRESH_INTERVAL_MS: i64 = 10 * 60 * 1_000;

fn consumer_config(groups: &odradek_common::config::GroupConfig) -> ConsumerConfig {
    ConsumerConfig {
        assignors: groups.assignor_names().filter_map(Assignor::by_name).collect(),
        size_max: groups.consumer_size_max,
        migration: match groups.consumer_migration_policy.to_ascii_lowercase().as_str() {
            "upgrade" => MigrationPolicy::Upgrade,
            "downgrade" => MigrationPolicy::Downgrade,
            "disabled" => MigrationPolicy::Disabled,
            _ => MigrationPolicy::Bidirectional,
        },
        regex_refresh_interval_ms: REGEX_REFRESH_INTERVAL_MS,
    }
}

fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

#[cfg(test)]
#[path = "groups_tests.rs"]
mod tests;
