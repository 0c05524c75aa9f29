//! Tests of transaction coordinators whose log moves to another broker, has no room, or has a new leader already.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::coordinator::RequestSource;
use odradek_broker_core::group::{GroupQuery, GroupRequest, GroupResponse, OFFSETS_TOPIC};
use odradek_broker_core::transaction::{
    Producer, TRANSACTIONS_TOPIC, TransactionResponse, TransactionVersion, TwoPhase,
};
use odradek_common::config::BrokerConfig;
use odradek_common::{BrokerId, ErrorCode, ProducerEpoch, TopicIdPartition};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::{Delta, Image, proto};
use odradek_node::world::BoxFuture;
use odradek_test_disks::{MemFs, Operation};
use odradek_wire::HeartbeatRequest;
use odradek_wire::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};

use super::super::{GroupCoordinators, MarkerSender, MarkerWriter, Peers, ProducerIdBlocks, ProducerIds};
use super::TransactionCoordinators;
use crate::coordinators::AllocationError;
use crate::metadata::MetadataCache;
use crate::replica_tests::cluster::{Cluster, LIMIT, tp};
use odradek_broker_replica::Outcome;

const ID: &str = "app";

/// A controller that issues producer ids.
struct Blocks;

impl ProducerIdBlocks for Blocks {
    fn allocate(&self, _: Duration) -> BoxFuture<Result<Range<i64>, AllocationError>> {
        Box::pin(std::future::ready(Ok(1_000..2_000)))
    }
}

/// A connection that has been used under every leadership.
fn source() -> super::ClientConnection {
    let newest = odradek_common::time::Instant(u64::MAX);
    super::ClientConnection {
        source: RequestSource { in_use_at: newest, ..RequestSource::default() },
        close: Default::default(),
    }
}

/// The coordinators of one broker.
struct Broker {
    cache: MetadataCache,
    groups: Arc<GroupCoordinators>,
    transactions: Arc<TransactionCoordinators>,
    seen: Image,
}

struct TransactionBench {
    cluster: Cluster,
    brokers: BTreeMap<i32, Broker>,
    /// The coordinator's partition.
    state: TopicIdPartition,
    /// The partition that transactions write to.
    data: TopicIdPartition,
}

impl TransactionBench {
    /// Creates the coordinators' partitions on all brokers, with the first as leader.
    async fn start(mut cluster: Cluster, ids: &[i32]) -> Self {
        let state = tp(cluster.create_topic(TRANSACTIONS_TOPIC, &[ids], &[]), 0);
        let data = tp(cluster.create_topic("data", &[ids], &[]), 0);
        cluster.create_topic(OFFSETS_TOPIC, &[ids], &[]);
        let brokers = ids.iter().map(|id| (*id, Broker::new(&cluster, *id))).collect();
        let mut bench = Self { cluster, brokers, state, data };
        for id in ids {
            bench.publish(*id);
        }
        bench.until_coordinates(ids[0]).await;
        bench
    }

    fn transactions(&self, id: i32) -> &TransactionCoordinators {
        &self.brokers[&id].transactions
    }

    /// Publishes the current image to a broker's coordinators.
    fn publish(&mut self, id: i32) {
        let image = self.cluster.controller.image();
        let broker = self.brokers.get_mut(&id).expect("a broker");
        broker.cache.set_image(Arc::new(image.clone()));
        let delta = Delta::between(&broker.seen, &image);
        broker.groups.publish(&delta);
        broker.transactions.publish(&delta);
        broker.seen = image;
    }

    async fn until_coordinates(&self, id: i32) {
        let broker = &self.brokers[&id];
        let is_loaded =
            || broker.transactions.describe(ID).is_ok() && broker.groups.query("g", GroupQuery::Assigned).is_ok();
        self.cluster.until("the coordinators are loaded", is_loaded).await;
    }

    async fn init(&self, id: i32) -> Result<Producer, ErrorCode> {
        let initialised = self.transactions(id).init(source(), ID, 60_000, None, TwoPhase::default()).wait().await;
        initialised.map(|(producer, _)| producer)
    }

    async fn add(&self, id: i32, producer: Producer, version: TransactionVersion) {
        let partitions = vec![("data".into(), 0)];
        let added = self.transactions(id).add_partitions(None, ID, producer, partitions, version);
        added.wait().await.expect("added");
    }

    fn end(&self, id: i32, producer: Producer, version: TransactionVersion) -> Outcome<Result<Producer, ErrorCode>> {
        self.transactions(id).end(source(), ID, producer, true, version)
    }

    /// The transaction's state, and the number of topics without a marker.
    fn described(&self, id: i32) -> (String, usize) {
        match self.transactions(id).describe(ID) {
            Ok(TransactionResponse::Described(mut all)) => {
                let one = all.remove(0);
                (one.transaction_state.to_string(), one.topics.len())
            }
            _ => ("none".to_owned(), 0),
        }
    }

    async fn until_complete(&self, id: i32) {
        self.cluster.until("all is told", || self.described(id).0 == "CompleteCommit").await;
    }

    /// Decides a transaction while its partition has no leader, so that the marker has to wait.
    async fn decided(&mut self) {
        let producer = self.init(1).await.expect("a producer");
        self.add(1, producer, TransactionVersion::V2).await;
        self.cluster.elect(self.data, -1, &[1]);
        self.publish(1);
        self.end(1, producer, TransactionVersion::V2).wait().await.expect("committed");
        assert_eq!(self.described(1), ("PrepareCommit".to_owned(), 1));
    }

    /// Lets the partition write its marker while the coordinator's log refuses the record of it.
    async fn until_completion_is_refused(&self) {
        self.cluster.elect(self.data, 1, &[1]);
        // Only the sender of markers receives the image; the coordinator receives it later.
        self.brokers[&1].cache.set_image(Arc::new(self.cluster.controller.image()));
        let is_refused = || self.described(1) == ("PrepareCommit".to_owned(), 0);
        self.cluster.until("the completion is refused", is_refused).await;
    }
}

impl Broker {
    fn new(cluster: &Cluster, id: i32) -> Self {
        let text = format!(
            "node.id={id}\nlog.dirs=d\nlisteners=PLAINTEXT://127.0.0.1:0\n\
             controller.quorum.bootstrap.servers=127.0.0.1:1\n\
             add.partitions.to.txn.retry.backoff.max.ms=30000\n"
        );
        let (config, _) = BrokerConfig::load(&text, "test", &[]).expect("a valid config");
        let world = cluster.world.clone();
        let replicas = cluster.manager(id);
        let cache = MetadataCache::default();
        let local = BrokerId(id);
        let states =
            crate::coordinators::ShareStates::for_test(world.clone(), &config, cache.clone(), replicas.clone());
        let groups = Arc::new(GroupCoordinators::new(world.clone(), &config, replicas.clone(), states));
        let writer = MarkerWriter::new(world.clone(), local, cache.clone(), replicas.clone(), groups.clone(), LIMIT);
        let peers = Arc::new(Peers::new(world.clone(), cache.clone(), "PLAINTEXT".to_owned(), local));
        let sender = MarkerSender::new(world.clone(), local, cache.clone(), Arc::new(writer), peers, LIMIT);
        let ids = Arc::new(ProducerIds::new(world.clone(), cache.clone(), Arc::new(Blocks)));
        let transactions = TransactionCoordinators::new(world, &config, replicas, ids, Arc::new(sender));
        Self { cache, groups, transactions, seen: Image::new() }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_completed_after_its_coordinators_epoch_has_changed() {
    let mut bench = TransactionBench::start(Cluster::start(1, "").await, &[1]).await;
    bench.decided().await;
    bench.cluster.elect(bench.state, 1, &[1]);
    bench.until_completion_is_refused().await;
    bench.publish(1);
    bench.until_complete(1).await;
    bench.init(1).await.expect("the next producer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_completed_after_its_coordinators_disk_was_full() {
    let fs = MemFs::new();
    let mut bench = TransactionBench::start(Cluster::start_in_memory(&fs, 1, "").await, &[1]).await;
    bench.decided().await;
    let fill = || {
        fs.set_fault(Some(Box::new(|operation, path| {
            let is_write = matches!(operation, Operation::Write { .. });
            let is_coordinators = path.to_string_lossy().contains(TRANSACTIONS_TOPIC);
            (is_write && is_coordinators).then(|| std::io::ErrorKind::StorageFull.into())
        })));
    };
    fill();
    bench.until_completion_is_refused().await;
    fs.set_fault(None);
    bench.until_complete(1).await;
    // The disk is full when the client commits.
    let producer = bench.init(1).await.expect("the next producer");
    bench.add(1, producer, TransactionVersion::V2).await;
    fill();
    let refused = bench.end(1, producer, TransactionVersion::V2).wait().await;
    assert_eq!(refused, Err(ErrorCode::NotCoordinator), "the client retries");
    fs.set_fault(None);
    let committed = async {
        while bench.end(1, producer, TransactionVersion::V2).wait().await.is_err() {
            bench.cluster.world.sleep(Duration::from_millis(1)).await;
        }
    };
    bench.cluster.world.timeout(LIMIT, committed).await.expect("there is room again");
    bench.until_complete(1).await;
}

/// Clients of the first protocol add their partitions themselves, perhaps before the previous transaction's markers are written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_of_the_next_transaction_wait_for_the_end_of_the_last() {
    let mut bench = TransactionBench::start(Cluster::start(1, "").await, &[1]).await;
    let producer = bench.init(1).await.expect("a producer");
    bench.add(1, producer, TransactionVersion::V0).await;
    bench.cluster.elect(bench.data, -1, &[1]);
    bench.publish(1);
    bench.end(1, producer, TransactionVersion::V0).wait().await.expect("committed");
    let added =
        bench.transactions(1).add_partitions(None, ID, producer, vec![("data".into(), 0)], TransactionVersion::V0);
    assert!(!added.is_done());
    bench.cluster.elect(bench.data, 1, &[1]);
    bench.publish(1);
    added.wait().await.expect("the last transaction is complete");
    assert_eq!(bench.described(1), ("Ongoing".to_owned(), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_marker_is_sent_to_the_next_leader_while_the_former_one_hangs() {
    let mut bench = TransactionBench::start(Cluster::start(1, "").await, &[1]).await;
    // Accepts connections and never responds.
    let silent = bench.cluster.world.net.bind("127.0.0.1", 0).await.expect("bound");
    let port = u32::from(silent.local_addr().expect("bound").port());
    bench.cluster.controller.apply(vec![Kind::RegisterBroker(proto::RegisterBrokerRecord {
        broker_id: 9,
        incarnation_id: vec![9; 16],
        endpoints: vec![proto::Endpoint {
            listener: "PLAINTEXT".to_owned(),
            host: "127.0.0.1".to_owned(),
            port,
            security_protocol: "PLAINTEXT".to_owned(),
        }],
        ..proto::RegisterBrokerRecord::default()
    })]);
    let producer = bench.init(1).await.expect("a producer");
    bench.add(1, producer, TransactionVersion::V2).await;
    bench.cluster.elect(bench.data, 9, &[1]);
    bench.publish(1);
    bench.end(1, producer, TransactionVersion::V2).wait().await.expect("committed");
    let sent = silent.accept();
    let world = &bench.cluster.world;
    let _held = world.timeout(LIMIT, sent).await.expect("the marker is sent").expect("a connection");
    let repeated = world.timeout(Duration::from_secs(30), silent.accept()).await;
    let _held_too = repeated.expect("it is repeated before `request.timeout.ms`").expect("a connection");
    bench.cluster.elect(bench.data, 1, &[1]);
    bench.publish(1);
    bench.until_complete(1).await;
}

/// After a pause a broker may handle old requests without knowing that another broker leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_coordinator_sends_no_final_error() {
    for version in [TransactionVersion::V0, TransactionVersion::V2] {
        let mut bench = TransactionBench::start(Cluster::start(3, "").await, &[1, 2, 3]).await;
        let mut producer = bench.init(1).await.expect("a producer");
        bench.add(1, producer, version).await;
        producer = bench.end(1, producer, version).wait().await.expect("committed");
        bench.until_complete(1).await;

        bench.cluster.controller.deafen(1);
        bench.cluster.elect(bench.state, 2, &[2, 3]);
        bench.cluster.elect(bench.data, 2, &[2, 3]);
        bench.publish(2);
        bench.cluster.until("the next coordinator is loaded", || bench.described(2).0 == "CompleteCommit").await;
        bench.add(2, producer, version).await;
        let log_end = || bench.cluster.manager(1).describe_partition(bench.state).expect("open").log_end;
        let before = log_end();
        // This coordinator sees the last transaction as complete, and the request as repeated or, in the second protocol,
        // as the commit of an empty transaction.
        let asked = bench.end(1, producer, version);
        assert!(!asked.is_done(), "{version:?}");
        let answer = tokio::spawn(asked.wait());
        bench.cluster.until("it finds out whether it leads", || log_end() > before).await;
        assert!(!answer.is_finished(), "{version:?}");
        bench.cluster.controller.hear(1);
        bench.publish(1);
        assert_eq!(answer.await.expect("no panic"), Err(ErrorCode::NotCoordinator), "{version:?}");
        bench.end(2, producer, version).wait().await.expect("committed where it is known");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leading_coordinator_refuses_fenced_producers() {
    let bench = TransactionBench::start(Cluster::start(2, "").await, &[1, 2]).await;
    let first = bench.init(1).await.expect("a producer");
    let next = bench.init(1).await.expect("the one that fences it");
    assert_eq!(next.epoch, ProducerEpoch(1));
    assert_eq!(bench.end(1, first, TransactionVersion::V2).wait().await, Err(ErrorCode::ProducerFenced));
    let request = HeartbeatRequest { group_id: "g".into(), member_id: "nobody".into(), ..Default::default() };
    match bench.brokers[&1].groups.request("g", GroupRequest::Heartbeat(request)).wait().await {
        Ok(GroupResponse::Heartbeat(answer)) => assert_eq!(answer.error_code, ErrorCode::UnknownMemberId.code()),
        answer => panic!("{answer:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_group_coordinator_sends_no_final_error() {
    let mut bench = TransactionBench::start(Cluster::start(2, "").await, &[1, 2]).await;
    let offsets = bench.cluster.controller.image().topic_id(OFFSETS_TOPIC).expect("a topic");
    bench.cluster.controller.deafen(1);
    bench.cluster.elect(tp(offsets, 0), 2, &[2]);
    let request = HeartbeatRequest { group_id: "g".into(), member_id: "joined-at-2".into(), ..Default::default() };
    let asked = bench.brokers[&1].groups.request("g", GroupRequest::Heartbeat(request));
    assert!(!asked.is_done());
    // Neither does it report that nothing is committed.
    let topic = OffsetFetchRequestTopics { name: "data".into(), partition_indexes: vec![0], ..Default::default() };
    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(vec![topic]), ..Default::default() };
    let fetched = bench.brokers[&1].groups.request("g", GroupRequest::FetchStable(request));
    assert!(!fetched.is_done());
    bench.cluster.controller.hear(1);
    bench.publish(1);
    assert_eq!(asked.wait().await, Err(ErrorCode::NotCoordinator));
    assert_eq!(fetched.wait().await, Err(ErrorCode::NotCoordinator));
}
