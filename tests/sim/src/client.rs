//! A small Kafka client for the workloads: finds leaders, creates topics, produces one batch with a sequence, and reads a
//! partition from its start. Retries and their bookkeeping belong to the workload that is checked.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use odradek_common::{ErrorCode, Uuid};
use odradek_node::{Connection, World};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::{InitProducerIdRequest, MetadataRequest, Request, Str};

mod admin;
mod backups;
mod data;
mod groups;
mod operator;
mod quorum;
mod replicas;
mod shares;
mod transactions;

pub(crate) use admin::Admin;
pub use data::{
    BatchOptions, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, FetchPosition, FetchResult, FetchedRecord, LATEST,
    LATEST_TIERED, MAX_TIMESTAMP, PROBE, RecordToSend,
};
pub use groups::{CommittedOffset, CoordinatorType, Membership, assigned, assignment};
pub use replicas::ReplicaReading;
pub use shares::{AcknowledgeType, Acknowledgements, AcquiredOffset, ShareSession};
pub use transactions::Transactional;

/// Time limit of a request. After that, its connection is closed.
const TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    /// Time and type of the last unanswered request on a new connection. A simulation runs in one thread.
    static UNANSWERED: Cell<Option<(Duration, &'static str)>> = const { Cell::new(None) };
}

/// Describes an unanswered request that was sent after `since`.
pub fn unanswered_since(since: Duration) -> Option<String> {
    let last = UNANSWERED.get().filter(|(sent, _)| *sent > since);
    last.map(|(sent, request)| format!("no answer to the {request} sent at {:.3} s", sent.as_secs_f64()))
}

/// The leader of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leader {
    pub broker: i32,
    pub epoch: i32,
}

/// One partition as a broker describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionView {
    pub partition: i32,
    pub leader: i32,
    pub epoch: i32,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
}

/// The failure of a request: a broken connection, or an error code of Kafka.
#[derive(Debug)]
pub enum RequestFailure {
    Io(io::Error),
    Kafka(ErrorCode),
}

impl From<io::Error> for RequestFailure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl RequestFailure {
    pub(crate) fn check(code: i16) -> Result<(), RequestFailure> {
        match ErrorCode::from_code(code) {
            ErrorCode::None => Ok(()),
            code => Err(RequestFailure::Kafka(code)),
        }
    }
}

/// A producer's identity.
#[derive(Clone, Copy, Debug)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// A client that keeps a connection to each broker that it has used.
pub struct Client {
    pub(crate) world: World,
    bootstrap: Vec<(String, u16)>,
    brokers: BTreeMap<i32, (String, u16)>,
    connections: BTreeMap<i32, Connection>,
    next_bootstrap: usize,
    coordinators: BTreeMap<(CoordinatorType, String), i32>,
    timeout: Duration,
    pub leaders: BTreeMap<i32, Leader>,
    /// The newest known leader epoch of each partition. Metadata with an older epoch is outdated (KIP-320).
    epochs: BTreeMap<i32, i32>,
    /// The leader epoch of the last record read from each partition, or of the committed offset at which reading resumed.
    /// The next commit includes it.
    read_epochs: BTreeMap<i32, i32>,
    pub topic_id: Uuid,
}

impl Client {
    pub fn new(world: World, bootstrap: Vec<(String, u16)>) -> Self {
        Self {
            world,
            bootstrap,
            brokers: BTreeMap::new(),
            connections: BTreeMap::new(),
            next_bootstrap: 0,
            coordinators: BTreeMap::new(),
            timeout: TIMEOUT,
            leaders: BTreeMap::new(),
            epochs: BTreeMap::new(),
            read_epochs: BTreeMap::new(),
            topic_id: Uuid::ZERO,
        }
    }

    /// Sends a request on a new connection to the next bootstrap broker.
    pub async fn ask_any<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response, RequestFailure> {
        let (host, port) = self.bootstrap[self.next_bootstrap % self.bootstrap.len()].clone();
        self.next_bootstrap += 1;
        let mut connection = Connection::open(&self.world, &host, port, "sim", TIMEOUT).await?;
        self.call(&mut connection, version, request, TIMEOUT, true).await
    }

    /// `is_new`: the connection was opened for this request. Only such a request counts as unanswered: an older
    /// connection may have lost a message long ago.
    async fn call<R: Request>(
        &self,
        connection: &mut Connection,
        version: i16,
        request: &R,
        timeout: Duration,
        is_new: bool,
    ) -> Result<R::Response, RequestFailure> {
        let sent = turmoil::sim_elapsed().unwrap_or_default();
        let response = self.world.timeout(timeout, connection.call(version, request)).await;
        if response.is_err() && is_new {
            let name = std::any::type_name::<R>().rsplit("::").next().unwrap_or_default();
            UNANSWERED.set(Some((sent, name)));
        }
        Ok(response.map_err(io::Error::from)??)
    }

    /// Sends a request to one broker, on the kept connection if there is one. A failure closes the connection.
    pub async fn ask<R: Request>(
        &mut self,
        broker: i32,
        version: i16,
        request: &R,
    ) -> Result<R::Response, RequestFailure> {
        let is_new = !self.connections.contains_key(&broker);
        let mut connection = self.connection(broker).await?;
        let response = self.call(&mut connection, version, request, self.timeout, is_new).await?;
        self.connections.insert(broker, connection);
        Ok(response)
    }

    /// Takes the kept connection to a broker, or a new one.
    async fn connection(&mut self, broker: i32) -> Result<Connection, RequestFailure> {
        if let Some(connection) = self.connections.remove(&broker) {
            return Ok(connection);
        }
        let (host, port) = self.brokers.get(&broker).cloned().ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        Ok(Connection::open(&self.world, &host, port, "sim", TIMEOUT).await?)
    }

    /// Updates the known brokers and the leaders of a topic.
    pub async fn refresh(&mut self, topic: &str) -> Result<(), RequestFailure> {
        self.views(topic).await.map(drop)
    }

    /// Like `refresh`, and returns the partitions as the broker describes them.
    pub async fn views(&mut self, topic: &str) -> Result<Vec<PartitionView>, RequestFailure> {
        let requested = MetadataRequestTopic { name: Some(Str::from(topic)), ..Default::default() };
        let request =
            MetadataRequest { topics: Some(vec![requested]), allow_auto_topic_creation: false, ..Default::default() };
        let response = self.ask_any(12, &request).await?;
        for broker in &response.brokers {
            self.brokers.insert(broker.node_id, (broker.host.to_string(), broker.port as u16));
        }
        let mut views = Vec::new();
        for topic in response.topics {
            RequestFailure::check(topic.error_code)?;
            if self.topic_id != topic.topic_id {
                // Epochs known before the first topic come from its committed offsets and stay valid. Another topic of
                // the name counts its epochs anew.
                if self.topic_id != Uuid::ZERO {
                    self.forget_leaders();
                }
                self.topic_id = topic.topic_id;
            }
            for partition in topic.partitions {
                let leader = Leader { broker: partition.leader_id, epoch: partition.leader_epoch };
                if self.saw_epoch(partition.partition_index, leader.epoch) {
                    self.leaders.insert(partition.partition_index, leader);
                }
                views.push(PartitionView {
                    partition: partition.partition_index,
                    leader: leader.broker,
                    epoch: leader.epoch,
                    replicas: partition.replica_nodes,
                    isr: partition.isr_nodes,
                });
            }
        }
        Ok(views)
    }

    /// Records a leader epoch and returns whether it is the newest one known. A leader with an older epoch is forgotten:
    /// it may have been paused, and may lack records that were read from its successor.
    fn saw_epoch(&mut self, partition: i32, epoch: i32) -> bool {
        let newest = self.epochs.entry(partition).or_insert(epoch);
        *newest = epoch.max(*newest);
        let newest = *newest;
        if self.leaders.get(&partition).is_some_and(|leader| leader.epoch < newest) {
            self.leaders.remove(&partition);
        }
        epoch == newest
    }

    /// Records the leader epoch of the last record before the offset at which reading continues. A negative epoch is
    /// unknown.
    pub fn know_read_epoch(&mut self, partition: i32, epoch: i32) {
        if epoch >= 0 {
            self.read_epochs.insert(partition, epoch);
            self.saw_epoch(partition, epoch);
        }
    }

    pub fn read_epoch(&self, partition: i32) -> Option<i32> {
        self.read_epochs.get(&partition).copied()
    }

    pub fn forget_leaders(&mut self) {
        self.leaders.clear();
        self.epochs.clear();
        self.read_epochs.clear();
    }

    pub async fn init_producer(&mut self) -> Result<Producer, RequestFailure> {
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: 60_000,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        let response = self.ask_any(4, &request).await?;
        RequestFailure::check(response.error_code)?;
        Ok(Producer { id: response.producer_id, epoch: response.producer_epoch })
    }
}

/// Asks the brokers in turn, until all of them in a row report a leader for each partition and all replicas in sync.
/// Brokers that have left are skipped.
pub async fn until_in_sync(world: &World, bootstrap: &[(String, u16)], has_left: impl Fn(&str) -> bool) {
    let mut agreed = 0;
    for (host, port) in bootstrap.iter().cycle() {
        agreed = if has_left(host) || all_in_sync(world, host, *port).await { agreed + 1 } else { 0 };
        if agreed == bootstrap.len() {
            return;
        }
        world.sleep(Duration::from_millis(if agreed == 0 { 200 } else { 5 })).await;
    }
}

async fn all_in_sync(world: &World, host: &str, port: u16) -> bool {
    let ask = async {
        let mut connection = Connection::open(world, host, port, "sim", TIMEOUT).await?;
        connection.call(12, &MetadataRequest { topics: None, ..Default::default() }).await
    };
    let Ok(Ok(response)) = world.timeout(TIMEOUT, ask).await else { return false };
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.all(|partition| partition.leader_id >= 0 && partition.isr_nodes.len() == partition.replica_nodes.len())
}
