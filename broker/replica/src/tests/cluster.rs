//! A cluster of replica managers in one process: real files and sockets, a controller made of an image, and no more of
//! a broker's network than Fetch and ListOffsets by followers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::fetch_session::{FetchSessionCache, HIGH_WATERMARK_UNWANTED};
use odradek_broker_replica::{
    AppendEntry, AppendResult, FetchEntry, FetchParams, FetchResult, Isolation, Outcome, Reader, ReplicaManager,
};
use odradek_broker_storage::{IdentityError, LogDirs, LogDirsConfig};
use odradek_common::config::BrokerConfig;
use odradek_common::fs::Fs;
use odradek_common::meta_properties::format_all;
use odradek_common::time::Timestamp;
use odradek_common::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicIdPartition, Uuid,
};
use odradek_metadata::{Delta, Image, proto};
use odradek_node::World;
use odradek_node::world::TaskHandle;
use odradek_records::RecordBatchBuilder;
use odradek_test_disks::MemFs;
use parking_lot::Mutex;
use proto::record::Kind;

use super::controller::{BrokerClient, Controller, Managers};
use super::follower_server::FollowerServer;

/// All that a test waits for is there within this, even where a disk or another program holds the machine up.
pub const LIMIT: Duration = Duration::from_secs(30);
/// The broker config for tests that need an append to be committed at once, or that damage a log's last records.
pub const WRITE_CACHING: &str = "odradek.write.caching=true";

struct ClusterNode {
    /// Removed at the end; `None`: the files are in memory.
    _dir: Option<tempfile::TempDir>,
    dirs: Vec<PathBuf>,
    port: u16,
    server: Option<TaskHandle>,
    connections: Arc<Mutex<Vec<TaskHandle>>>,
}

pub struct Cluster {
    pub world: World,
    pub controller: Arc<Controller>,
    /// How many fetches of followers have opened a session, or tried to.
    pub sessions_opened: Arc<AtomicUsize>,
    managers: Managers,
    nodes: BTreeMap<i32, ClusterNode>,
    config: String,
    next_id: u8,
}

impl Cluster {
    /// `config`: lines for every broker's properties.
    pub async fn start(brokers: i32, config: &str) -> Self {
        Self::start_in(World::real(), false, brokers, config).await
    }

    /// As [`Cluster::start`], each broker with two log directories, `/1/a` and `/1/b` for broker 1, in memory.
    pub async fn start_in_memory(fs: &MemFs, brokers: i32, config: &str) -> Self {
        Self::start_on(Arc::new(fs.clone()), brokers, config).await
    }

    /// As [`Cluster::start_in_memory`], on a file system that has one of those below.
    pub async fn start_on(fs: Arc<dyn Fs>, brokers: i32, config: &str) -> Self {
        Self::start_in(World { fs, ..World::real() }, true, brokers, config).await
    }

    /// `is_in_memory`: on the world's file system, else in temporary directories.
    pub async fn start_in(world: World, is_in_memory: bool, brokers: i32, config: &str) -> Self {
        let managers = Managers::default();
        let controller = Controller::new(managers.clone());
        let mut cluster = Self {
            world,
            controller,
            sessions_opened: Arc::default(),
            managers,
            nodes: BTreeMap::new(),
            config: config.to_owned(),
            next_id: 1,
        };
        for id in 1..=brokers {
            let dir = (!is_in_memory).then(|| tempfile::tempdir().expect("a directory"));
            let dirs = match &dir {
                Some(dir) => vec![dir.path().to_owned()],
                None => ["a", "b"].map(|name| PathBuf::from(format!("/{id}/{name}"))).to_vec(),
            };
            let mut rng = cluster.world.rng();
            format_all(&*cluster.world.fs, &dirs, "cluster", id, false, &mut rng).expect("formatted");
            let node = ClusterNode { _dir: dir, dirs, port: 0, server: None, connections: Arc::default() };
            cluster.nodes.insert(id, node);
            cluster.start_broker(id).await;
        }
        cluster
    }

    /// Lines for the properties of brokers that are started from now on.
    pub fn set_config(&mut self, config: &str) {
        config.clone_into(&mut self.config);
    }

    pub fn manager(&self, id: i32) -> Arc<ReplicaManager> {
        self.managers.lock().get(&id).cloned().expect("the broker is up")
    }

    /// Starts a broker on what its directory holds, registers it and lets it lead and follow.
    pub async fn start_broker(&mut self, id: i32) {
        let node = self.nodes.get_mut(&id).expect("a broker of the cluster");
        let listener = self.world.net.bind("127.0.0.1", node.port).await.expect("bound");
        node.port = listener.local_addr().expect("bound").port();
        let text = format!(
            "node.id={id}\nlog.dirs={}\nlisteners=PLAINTEXT://127.0.0.1:{}\ncontroller.quorum.bootstrap.servers=127.0.0.1:1\n{}",
            node.dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(","),
            node.port,
            self.config
        );
        let (config, _) = BrokerConfig::load(&text, "test", &[]).expect("a valid config");
        let dirs = LogDirsConfig {
            dirs: config.log_dirs.clone(),
            node_id: BrokerId(id),
            cluster_id: None,
            open_files_max: 64,
        };
        // The last tasks of a broker that was killed may hold its directories for a moment.
        let dirs = loop {
            match LogDirs::open(self.world.fs.clone(), &dirs, &mut self.world.rng()) {
                Err(IdentityError::InUse { .. }) => self.world.sleep(Duration::from_millis(1)).await,
                opened => break opened.expect("opened"),
            }
        };
        let client = Arc::new(BrokerClient { controller: self.controller.clone(), broker: id });
        let manager = ReplicaManager::start(self.world.clone(), Arc::new(config), Arc::new(dirs), client, None).await;
        let connections = node.connections.clone();
        let served = Arc::new(FollowerServer {
            world: self.world.clone(),
            manager: manager.clone(),
            sessions: Mutex::new(FetchSessionCache::new(100, usize::MAX)),
            sessions_opened: self.sessions_opened.clone(),
        });
        node.server = Some(self.world.spawn("test server", async move {
            while let Ok(socket) = listener.accept().await {
                let connection = u64::from(socket.peer.port());
                let served = served.clone();
                let task = served.world.clone().spawn("test connection", async move {
                    let _ = served.serve(connection, socket).await;
                    served.sessions.lock().on_disconnect(connection);
                });
                connections.lock().push(task);
            }
        }));
        let port = u32::from(node.port);
        let registration = proto::RegisterBrokerRecord {
            broker_id: id,
            incarnation_id: self.world.random_uuid().0.to_vec(),
            endpoints: vec![proto::Endpoint {
                listener: "PLAINTEXT".to_owned(),
                host: "127.0.0.1".to_owned(),
                port,
                security_protocol: "PLAINTEXT".to_owned(),
            }],
            rack: Some(format!("rack-{id}")),
            fenced: true,
            ..proto::RegisterBrokerRecord::default()
        };
        self.controller.apply(vec![Kind::RegisterBroker(registration)]);
        let image = self.controller.image();
        manager.set_broker_epoch(image.broker(BrokerId(id)).expect("registered").epoch);
        manager.publish(&Arc::new(image.clone()), &Delta::between(&Image::new(), &image));
        self.managers.lock().insert(id, manager);
        self.set_fenced(id, false);
    }

    pub fn set_fenced(&self, id: i32, fenced: bool) {
        let image = self.controller.image();
        let epoch = image.broker(BrokerId(id)).expect("registered").epoch;
        self.controller.apply(vec![Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
            broker_id: id,
            broker_epoch: epoch.0,
            fenced: Some(fenced),
            ..proto::BrokerRegistrationChangeRecord::default()
        })]);
    }

    /// Ends a broker's tasks and sockets. With `clean` as a shutdown does it, else its logs stay as they are.
    pub async fn stop_broker(&mut self, id: i32, clean: bool) {
        let manager = self.managers.lock().remove(&id).expect("the broker is up");
        self.set_fenced(id, true);
        let node = self.nodes.get_mut(&id).expect("a broker of the cluster");
        if let Some(server) = node.server.take() {
            server.abort();
        }
        for task in node.connections.lock().drain(..) {
            task.abort();
        }
        if clean {
            let epoch = self.controller.image().broker(BrokerId(id)).map(|broker| broker.epoch);
            manager.shut_down(epoch).await;
        } else {
            manager.abandon();
        }
        // The locks of the directories go with the last task that works on them.
        let dirs = Arc::downgrade(manager.log_dirs());
        drop(manager);
        let gone = async {
            while dirs.strong_count() > 0 {
                tokio::task::yield_now().await;
            }
        };
        self.world.timeout(LIMIT, gone).await.expect("all tasks of the broker end");
    }

    pub fn create_topic(&mut self, name: &str, partitions: &[&[i32]], configs: &[(&str, &str)]) -> TopicId {
        let id = TopicId::from_random([self.next_id; 16]);
        self.next_id += 1;
        let mut kinds: Vec<_> = configs
            .iter()
            .map(|(key, value)| {
                Kind::Config(proto::ConfigRecord {
                    resource_type: 2,
                    resource_name: name.to_owned(),
                    name: (*key).to_owned(),
                    value: Some((*value).to_owned()),
                })
            })
            .collect();
        kinds.push(Kind::Topic(proto::TopicRecord { name: name.to_owned(), topic_id: id.0.to_vec() }));
        for (index, replicas) in partitions.iter().enumerate() {
            kinds.push(Kind::Partition(proto::PartitionRecord {
                topic_id: id.0.to_vec(),
                partition: index as i32,
                replicas: replicas.to_vec(),
                directories: vec![vec![0; 16]; replicas.len()],
                isr: replicas.to_vec(),
                leader: replicas[0],
                log_start: Some(proto::LogStart::default()),
                ..proto::PartitionRecord::default()
            }));
        }
        self.controller.apply(kinds);
        id
    }

    pub fn delete_topic(&self, id: TopicId) {
        self.controller.apply(vec![Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id: id.0.to_vec() })]);
    }

    pub fn elect(&self, partition: TopicIdPartition, leader: i32, isr: &[i32]) {
        self.controller.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
            topic_id: partition.topic_id.0.to_vec(),
            partition: partition.partition.0,
            leader: Some(leader),
            isr: Some(proto::Ids { ids: isr.to_vec() }),
            ..proto::PartitionChangeRecord::default()
        })]);
    }

    /// Registers the directory of the partition's only replica, as if its broker had reported it.
    pub fn set_directory(&self, partition: TopicIdPartition, dir: Uuid) {
        self.controller.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
            topic_id: partition.topic_id.0.to_vec(),
            partition: partition.partition.0,
            directories: Some(proto::Directories { ids: vec![dir.0.to_vec()] }),
            ..proto::PartitionChangeRecord::default()
        })]);
    }

    /// A dynamic config of a topic; `None` takes it away.
    pub fn set_topic_config(&self, topic: &str, name: &str, value: Option<&str>) {
        self.controller.apply(vec![Kind::Config(proto::ConfigRecord {
            resource_type: 2,
            resource_name: topic.to_owned(),
            name: name.to_owned(),
            value: value.map(str::to_owned),
        })]);
    }

    /// A dynamic config of one broker.
    pub fn set_broker_config(&self, broker: i32, name: &str, value: &str) {
        self.controller.apply(vec![Kind::Config(proto::ConfigRecord {
            resource_type: 4,
            resource_name: broker.to_string(),
            name: name.to_owned(),
            value: Some(value.to_owned()),
        })]);
    }

    /// Gives a partition other replicas; the leader leads on in a new epoch.
    pub fn assign(&self, partition: TopicIdPartition, replicas: &[i32], isr: &[i32]) {
        let image = self.controller.image();
        let leader = image.partition(partition.topic_id, partition.partition).map(|partition| partition.leader.0);
        self.move_to(partition, leader, replicas, isr);
    }

    /// As the end of a reassignment: the partition has other replicas, and another leader, at once.
    pub fn move_to(&self, partition: TopicIdPartition, leader: Option<i32>, replicas: &[i32], isr: &[i32]) {
        self.controller.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
            topic_id: partition.topic_id.0.to_vec(),
            partition: partition.partition.0,
            leader,
            replicas: Some(proto::Ids { ids: replicas.to_vec() }),
            isr: Some(proto::Ids { ids: isr.to_vec() }),
            ..proto::PartitionChangeRecord::default()
        })]);
    }

    pub fn isr(&self, partition: TopicIdPartition) -> Vec<i32> {
        let image = self.controller.image();
        let partition = image.partition(partition.topic_id, partition.partition).expect("the partition exists");
        let mut isr: Vec<i32> = partition.isr.iter().map(|id| id.0).collect();
        isr.sort_unstable();
        isr
    }

    /// Waits, for at most [`LIMIT`], until `condition` holds.
    pub async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let holds = async {
            while !condition() {
                self.world.sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(self.world.timeout(LIMIT, holds).await.is_ok(), "not within {LIMIT:?}: {what}");
    }

    /// Waits until a broker leads the partition.
    pub async fn until_leads(&self, id: i32, partition: TopicIdPartition) {
        let manager = self.manager(id);
        let what = format!("broker {id} leads {partition}");
        self.until(&what, || manager.describe_partition(partition).is_some_and(|found| found.is_leader)).await;
        // After a crash, a sole replica's records are committed again only once it has synced them.
        let image = self.controller.image();
        if image.partition(partition.topic_id, partition.partition).is_some_and(|found| found.replicas.len() == 1) {
            let is_synced = || manager.describe_partition(partition).is_some_and(|it| it.high_watermark == it.log_end);
            self.until(&format!("{partition} is synced"), is_synced).await;
        }
    }

    /// Waits until a broker's log ends at `log_end`.
    pub async fn until_log_ends(&self, id: i32, partition: TopicIdPartition, log_end: i64) {
        let manager = self.manager(id);
        let ends_so = || manager.describe_partition(partition).is_some_and(|found| found.log_end.0 == log_end);
        self.until(&format!("the log of {partition} ends at {log_end} on broker {id}"), ends_so).await;
    }

    /// Waits until the logs of these brokers end at `log_end` and are committed so far.
    pub async fn until_equal(&self, brokers: &[i32], partition: TopicIdPartition, log_end: i64) {
        for id in brokers {
            let manager = self.manager(*id);
            self.until(&format!("broker {id} has {log_end} records of {partition}"), || {
                manager
                    .describe_partition(partition)
                    .is_some_and(|found| found.log_end.0 == log_end && found.high_watermark.0 == log_end)
            })
            .await;
        }
        let logs: Vec<Vec<u8>> = brokers.iter().map(|id| self.log_bytes(*id, partition)).collect();
        assert!(logs.windows(2).all(|pair| pair[0] == pair[1]), "the logs of {brokers:?} differ");
    }

    /// All segments of a replica, one after another.
    pub fn log_bytes(&self, id: i32, partition: TopicIdPartition) -> Vec<u8> {
        let found = self.manager(id).describe_partition(partition).expect("the replica is open");
        let dir = found.log_dir.join(format!("{}-{}", found.topic, found.index));
        let entries = self.world.fs.read_dir(&dir).expect("readable");
        let logs = entries.iter().filter(|entry| entry.name.ends_with(".log"));
        logs.flat_map(|entry| odradek_common::fs::read_file(&*self.world.fs, &dir.join(&entry.name), 1 << 30))
            .flatten()
            .collect()
    }

    pub fn produce(
        &self,
        id: i32,
        partition: TopicIdPartition,
        records: Bytes,
        acks: i16,
    ) -> Outcome<Vec<AppendResult>> {
        let entries = vec![AppendEntry::new(partition, records)];
        self.manager(id).append(entries, acks, LIMIT)
    }

    pub async fn produced(&self, id: i32, partition: TopicIdPartition, records: Bytes, acks: i16) -> AppendResult {
        self.produce(id, partition, records, acks).wait().await.remove(0)
    }

    pub fn fetch(&self, id: i32, entries: Vec<FetchEntry>, wait_ms: u64, bytes_min: u64) -> Outcome<Vec<FetchResult>> {
        self.manager(id).fetch(params(wait_ms, bytes_min), entries)
    }

    /// Waits only for the check of bytes that the broker has not just written.
    pub fn fetch_checked(&self, id: i32, entries: Vec<FetchEntry>) -> Vec<FetchResult> {
        match self.fetch(id, entries, 0, 1) {
            Outcome::Done(results) => results,
            Outcome::Waiting(results) => {
                tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(results))
            }
        }
    }
}

pub fn params(wait_ms: u64, bytes_min: u64) -> FetchParams {
    FetchParams {
        replica: None,
        reader: Reader::Client(Isolation::ReadUncommitted),
        any_replica: false,
        wants_empty_batches: false,
        client_rack: None,
        wait_max: Duration::from_millis(wait_ms),
        bytes_min,
        bytes_max: 1 << 20,
        is_bytes_max_hard: false,
        peer: None,
        waits_for_disk: false,
    }
}

pub fn entry(partition: TopicIdPartition, offset: i64) -> FetchEntry {
    FetchEntry {
        partition,
        fetch_offset: Offset(offset),
        log_start: Offset::NONE,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        known_high_watermark: HIGH_WATERMARK_UNWANTED,
        bytes_max: 1 << 20,
    }
}

pub fn tp(topic_id: TopicId, partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id, partition: PartitionIndex(partition) }
}

/// A batch of one record for each value.
pub fn batch(values: &[&str]) -> Bytes {
    let mut builder = RecordBatchBuilder::new();
    for value in values {
        builder.append(Timestamp(1_700_000_000_000), None, Some(value.as_bytes()));
    }
    builder.build().expect("a small batch")
}

pub fn idempotent_batch(value: &str, producer: i64, sequence: i32) -> Bytes {
    let mut builder = RecordBatchBuilder::new().producer(ProducerId(producer), ProducerEpoch(0), sequence);
    builder.append(Timestamp(1_700_000_000_000), None, Some(value.as_bytes()));
    builder.build().expect("a small batch")
}

pub fn read(result: &FetchResult) -> Vec<u8> {
    let Some(range) = &result.records else { return Vec::new() };
    let mut bytes = vec![0; range.len];
    range.file.read_exact_at(&mut bytes, range.position).expect("the range is there");
    bytes
}
