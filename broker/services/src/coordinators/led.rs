//! The partitions of a coordinator's topic that this broker leads, and their drivers.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_broker_core::coordinator::{REQUEST_DELAY_MAX, RuntimeConfig, partition_for};
use odradek_common::time::Instant;
use odradek_common::{BrokerId, ErrorCode, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::{Delta, Image};
use odradek_node::World;
use parking_lot::RwLock;

use super::counters::CoordinatorCounters;
use super::driver::{CoordinatedPartition, CoordinatorReply, DrivenShard, Driver, EffectSink, ShardMaker};
use super::late_requests::ClientConnection;
use odradek_broker_replica::{Outcome, ReplicaManager};

/// The settings of all coordinators of a topic.
pub(super) struct TopicSettings {
    pub topic: &'static str,
    /// The partition count to assume until the topic exists, which is the count that it will be created with.
    pub partitions_default: i32,
    pub runtime: RuntimeConfig,
    pub load_bytes: usize,
}

struct LedPartitions<S: DrivenShard> {
    topic: Option<TopicId>,
    /// The number of the topic's partitions, once the topic exists.
    partition_count: Option<i32>,
    drivers: BTreeMap<PartitionIndex, Arc<Driver<S>>>,
    /// When this broker last stopped leading each partition.
    resigned_at: BTreeMap<PartitionIndex, Instant>,
}

/// The coordinators that this broker runs for one internal topic, one per partition that it leads. Every method may be
/// called from any task.
pub(super) struct Leaderships<S: DrivenShard> {
    world: World,
    local: BrokerId,
    replicas: Arc<ReplicaManager>,
    settings: TopicSettings,
    led: RwLock<LedPartitions<S>>,
    pub counters: Arc<CoordinatorCounters>,
}

impl<S: DrivenShard> Leaderships<S> {
    pub fn new(world: World, local: BrokerId, replicas: Arc<ReplicaManager>, settings: TopicSettings) -> Self {
        let led = RwLock::new(LedPartitions {
            topic: None,
            partition_count: None,
            drivers: BTreeMap::new(),
            resigned_at: BTreeMap::new(),
        });
        Self { world, local, replicas, settings, led, counters: Arc::default() }
    }

    /// Returns the partition of the internal topic that owns `key`, such as a group ID or transactional ID.
    pub fn partition_for(&self, key: &str) -> PartitionIndex {
        let partitions = self.led.read().partition_count;
        PartitionIndex(partition_for(key, partitions.unwrap_or(self.settings.partitions_default)))
    }

    /// The driver of a key, if this broker coordinates it.
    pub fn driver(&self, key: &str) -> Result<Arc<Driver<S>>, ErrorCode> {
        let led = self.led.read();
        let partitions = led.partition_count.ok_or(ErrorCode::NotCoordinator)?;
        let index = PartitionIndex(partition_for(key, partitions));
        led.drivers.get(&index).cloned().ok_or(ErrorCode::NotCoordinator)
    }

    /// Returns true if this broker coordinates `key`, and its partition's ISR is smaller than both
    /// `min.insync.replicas` and the replication factor.
    pub fn is_under_min_isr(&self, key: &str) -> bool {
        let Some(topic_id) = self.led.read().topic else { return false };
        self.replicas.leads_under_min_isr(TopicIdPartition { topic_id, partition: self.partition_for(key) })
    }

    /// The driver of a partition, if this broker leads it.
    pub fn driver_of(&self, index: PartitionIndex) -> Option<Arc<Driver<S>>> {
        self.led.read().drivers.get(&index).cloned()
    }

    pub fn drivers(&self) -> Vec<Arc<Driver<S>>> {
        self.led.read().drivers.values().cloned().collect()
    }

    /// Sends a request to the coordinator of a key, if that is this broker.
    pub fn request(&self, key: &str, request: S::Request) -> Outcome<CoordinatorReply<S>> {
        match self.driver(key) {
            Ok(driver) => driver.request(request),
            Err(error) => Outcome::Done(Err(error)),
        }
    }

    /// Like [`Leaderships::request`], for a client's request that may be a late duplicate from an abandoned connection.
    pub fn request_from(
        &self,
        connection: &ClientConnection,
        key: &str,
        request: S::Request,
    ) -> Outcome<CoordinatorReply<S>> {
        match self.driver(key) {
            Ok(driver) => driver.request_from(connection, request),
            Err(error) => Outcome::Done(Err(error)),
        }
    }

    /// Queries every coordinator on this broker. Skips those that have just been stopped, and fails if one is still
    /// loading.
    pub fn query_all(&self, query: &S::Query) -> Result<Vec<S::Response>, ErrorCode>
    where
        S::Query: Clone,
    {
        let mut answers = Vec::new();
        for driver in self.drivers() {
            match driver.query(query.clone()) {
                Ok(answer) => answers.push(answer),
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(answers)
    }

    /// Starts and ends drivers as the leaderships in the metadata change.
    pub fn publish(&self, delta: &Delta, make: &ShardMaker<S>, sink: &EffectSink<S>) {
        let image = &delta.after;
        let topic = image.topic_by_name(self.settings.topic);
        let ended = {
            let mut led = self.led.write();
            let mut ended = Vec::new();
            if led.topic != topic.map(|topic| topic.id) {
                ended.extend(std::mem::take(&mut led.drivers).into_values());
                led.topic = topic.map(|topic| topic.id);
            }
            led.partition_count = topic.map(|topic| i32::try_from(topic.partitions().count()).unwrap_or(i32::MAX));
            if let Some(topic) = topic
                && let Some(changed) = delta.topics.get(&topic.id)
            {
                for index in &changed.partitions {
                    ended.extend(self.follow(&mut led, image, topic.id, *index, make, sink));
                }
            }
            ended
        };
        for driver in ended {
            driver.stop();
        }
    }

    /// Starts, keeps or removes the driver of one partition according to its leader in `image`. Returns a removed or
    /// replaced driver, which the caller must stop.
    fn follow(
        &self,
        led: &mut LedPartitions<S>,
        image: &Image,
        topic_id: TopicId,
        index: PartitionIndex,
        make: &ShardMaker<S>,
        sink: &EffectSink<S>,
    ) -> Option<Arc<Driver<S>>> {
        let registration = image.partition(topic_id, index)?;
        let now = self.world.instant();
        if registration.leader != self.local {
            let ended = led.drivers.remove(&index)?;
            led.resigned_at.insert(index, now);
            return Some(ended);
        }

        let epoch = registration.leader_epoch;
        if let Some(driver) = led.drivers.get(&index)
            && (driver.epoch() == epoch && !driver.has_ended() || driver.carry_on(epoch))
        {
            return None;
        }

        let partition = CoordinatedPartition {
            name: format!("{}-{index}", self.settings.topic),
            id: TopicIdPartition { topic_id, partition: index },
            runtime: self.settings.runtime,
            load_bytes: self.settings.load_bytes,
            counters: self.counters.clone(),
        };
        let has_returned = led.drivers.contains_key(&index)
            || led.resigned_at.get(&index).is_some_and(|resigned| now.saturating_since(*resigned) < REQUEST_DELAY_MAX);
        let driver = Driver::start(
            self.world.clone(),
            self.replicas.clone(),
            partition,
            epoch,
            has_returned,
            make.clone(),
            sink.clone(),
        );
        led.drivers.insert(index, driver)
    }

    /// Ends all drivers, because the broker stops.
    pub fn stop(&self) {
        let drivers = std::mem::take(&mut self.led.write().drivers);
        for driver in drivers.into_values() {
            driver.stop();
        }
    }
}
