//! Three brokers, and the requests of two sides. Broker 1 serves both sides; side 0 also uses broker 2, and side 1 broker 3.

use std::time::Duration;

use odradek_common::Uuid;
use odradek_common::config::{ClientConfig, Properties};
use odradek_common::time::Timestamp;
use odradek_node::security::sasl::Dialer;
use odradek_node::{Connection, World};
use odradek_records::RecordBatchBuilder;
use odradek_tls::{Authority, Holder, KeyKind, Validity};
use odradek_wire::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use odradek_wire::create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{FetchRequest, FetchResponse, ProduceRequest, Records};

use crate::node::{CLUSTER, Node, TIMEOUT};
use crate::solo::Solo;

const TOPIC: &str = "shared";
/// The replicas of each partition. A side's own are those from `LED` and `FOLLOWED` plus its number.
const REPLICAS: [[i32; 2]; 4] = [[1, 2], [1, 3], [2, 1], [3, 1]];
const LED: i32 = 0;
const FOLLOWED: i32 = 2;

/// Longer than a whole trace on a busy machine. While the clock is held all requests have one deadline, so the timer of an early
/// request ends a later one.
const WAIT_MS: i32 = 600_000;
const FETCH_VERSION: i16 = 17;
/// A frame of this size takes memory from the budget. Its batch stays below 16 KiB, so it is appended in place even if a
/// late append before the trace has made the disk look slow.
const LARGE_BYTES: usize = 16_250;
/// More records than this are sent from their file. A small and a large batch together exceed it.
const COPIED_BYTES_MAX: usize = 16 * 1024;

pub struct Cluster {
    _solo: Solo,
    _stores: tempfile::TempDir,
    nodes: Vec<Node>,
    topic_id: Uuid,
    sides: Vec<Side>,
}

struct Side {
    producer: Connection,
    consumer: Connection,
    /// To the leader of the partition that broker 1 follows.
    far_producer: Connection,
    /// The id and the next epoch.
    session: (i32, i32),
    /// The end of the partition that the session reads.
    end: i64,
}

impl Cluster {
    /// `is_secured`: clients of broker 1 use TLS, and ACLs and quotas apply to all.
    pub async fn start(world: &World, is_secured: bool) -> Self {
        let solo = Solo::start(world, CLUSTER).await;
        let stores = tempfile::tempdir().expect("a directory");
        let (settings, dialer) =
            if is_secured { security(world, stores.path()).await } else { (String::new(), Dialer::default()) };
        // Near these limits each write is subtracted from the room at once.
        let settings = format!("{settings}\nodradek.disk.free.soft.bytes=0\nodradek.disk.free.hard.bytes=0");
        // The partitions of a log directory share its journal on purpose.
        let settings = settings + "\nodradek.write.caching=true";
        // A follower whose fetch times out works in the other side's turn, and its thread could then count for that side.
        let waits = ["replica.fetch.wait.max.ms", "replica.lag.time.max.ms", "replica.socket.timeout.ms"];
        let settings = settings + &waits.map(|name| format!("\n{name}={WAIT_MS}")).concat();
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(Node::start(world, &solo, id, &settings).await);
        }
        let mut admin = nodes[0].connect().await;
        let topic_id = create_topic(&mut admin).await;
        let mut port = nodes[0].port;
        if is_secured {
            set_quotas(&mut admin).await;
            port = solo.port_of_listener(1, "SSL");
        }
        let connect = async || {
            Connection::open_with(world, &dialer, "127.0.0.1", port, "test", TIMEOUT).await.expect("connected")
        };
        let mut sides = Vec::new();
        for (number, far) in (0..).zip(&nodes[1..]) {
            let producer = connect().await;
            let consumer = connect().await;
            let mut side = Side { producer, consumer, far_producer: far.connect().await, session: (0, 0), end: 0 };
            side.end = first_append(world, &mut side.producer, topic_id, LED + number).await + 1;
            first_append(world, &mut side.far_producer, topic_id, FOLLOWED + number).await;
            sides.push(side);
        }
        Self { _solo: solo, _stores: stores, nodes, topic_id, sides }
    }

    /// One request of each kind.
    pub async fn turn(&mut self, side: usize) {
        let topic_id = self.topic_id;
        let number = side as i32;
        let Side { producer, consumer, far_producer, session, end } = &mut self.sides[side];

        // A long poll of a session, which a small batch ends once the follower has it.
        let (session_id, session_epoch) = *session;
        let poll = FetchRequest { session_id, session_epoch, ..fetch(topic_id, LED + number, *end) };
        let (polled, appended) =
            tokio::join!(consumer.call(FETCH_VERSION, &poll), produce(producer, (12, -1), topic_id, LED + number, 100));
        assert_eq!(appended, (0, *end));
        *session = (with_records(polled.expect("an answer"), 0), session_epoch + 1);
        assert_ne!(session.0, 0);
        *end += 1;

        // A large batch that does not wait for the follower, and fetches without a session: of it, and of both batches.
        assert_eq!(produce(producer, (13, 1), topic_id, LED + number, LARGE_BYTES).await, (0, *end));
        for (offset, bytes) in [(*end, LARGE_BYTES), (*end - 1, COPIED_BYTES_MAX)] {
            let fetched = consumer.call(FETCH_VERSION, &fetch(topic_id, LED + number, offset)).await;
            with_records(fetched.expect("an answer"), bytes);
        }
        *end += 1;

        // A batch that a fetcher of broker 1 appends.
        assert_eq!(produce(far_producer, (13, -1), topic_id, FOLLOWED + number, 100).await.0, 0);
    }

    pub async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

/// The brokers' settings, and the dialer of their clients.
async fn security(world: &World, dir: &std::path::Path) -> (String, Dialer) {
    let validity = Validity::days(world.timestamp(), 1);
    let authority = Authority::create("test", KeyKind::EcdsaP256, validity).expect("created");
    let server = authority.issue_for_server(&Holder::server("broker", &["127.0.0.1"]), validity).expect("issued");
    std::fs::write(dir.join("ca.pem"), authority.certificate_pem()).expect("written");
    std::fs::write(dir.join("server.pem"), server.store_pem().expose()).expect("written");
    let dir = dir.display();
    let settings = format!(
        "listeners=PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0\nssl.keystore.type=PEM\n\
         ssl.keystore.location={dir}/server.pem\nallow.everyone.if.no.acl.found=true\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    );
    let client = Properties::parse(&format!("security.protocol=SSL\nssl.ca.location={dir}/ca.pem"), "client");
    let (client, _) = ClientConfig::from_properties(&client.expect("parsed")).expect("valid");
    (settings, Dialer::new(world, &client.security).await.expect("a dialer"))
}

/// All clients share one bucket of each quota, and stay far below it.
async fn set_quotas(admin: &mut Connection) {
    let keys = ["producer_byte_rate", "consumer_byte_rate", "request_percentage"];
    let ops = keys.map(|key| OpData { key: key.into(), value: 1e9, ..OpData::default() }).into();
    let entity = vec![EntityData { entity_type: "client-id".into(), entity_name: None, ..EntityData::default() }];
    let entries = vec![EntryData { entity, ops, ..EntryData::default() }];
    let response = admin.call(1, &AlterClientQuotasRequest { entries, ..Default::default() }).await;
    assert_eq!(response.expect("an answer").entries[0].error_code, 0);
}

async fn create_topic(admin: &mut Connection) -> Uuid {
    let assignments = (0..).zip(REPLICAS).map(|(partition_index, replicas)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: replicas.to_vec(),
        ..Default::default()
    });
    let topic = CreatableTopic {
        name: TOPIC.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: assignments.collect(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 5000, ..Default::default() };
    let created = admin.call(7, &request).await.expect("an answer").topics.remove(0);
    assert_eq!(created.error_code, 0, "{:?}", created.error_message);
    created.topic_id
}

/// Repeats a batch until the partition's log is open. Returns its offset.
async fn first_append(world: &World, connection: &mut Connection, topic_id: Uuid, index: i32) -> i64 {
    let appended = async {
        loop {
            match produce(connection, (13, -1), topic_id, index, 1).await {
                (0, offset) => return offset,
                _ => world.sleep(Duration::from_millis(10)).await,
            }
        }
    };
    world.timeout(TIMEOUT, appended).await.expect("a leader")
}

/// Version 12 names the topic, and 13 has its id. Returns the error code and the offset.
async fn produce(
    connection: &mut Connection,
    (version, acks): (i16, i16),
    topic_id: Uuid,
    index: i32,
    bytes: usize,
) -> (i16, i64) {
    let mut batch = RecordBatchBuilder::new();
    batch.append(Timestamp(1_700_000_000_000), None, Some(&vec![7; bytes]));
    let records = Some(Records::Bytes(batch.build().expect("a batch")));
    let partition_data = vec![PartitionProduceData { index, records, ..Default::default() }];
    let topic_data = vec![TopicProduceData { name: TOPIC.into(), topic_id, partition_data, ..Default::default() }];
    let request = ProduceRequest { acks, timeout_ms: WAIT_MS, topic_data, ..Default::default() };
    let response = connection.call(version, &request).await.expect("an answer");
    let result = &response.responses[0].partition_responses[0];
    (result.error_code, result.base_offset)
}

fn fetch(topic_id: Uuid, partition: i32, fetch_offset: i64) -> FetchRequest {
    let partition = FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
    let topics = vec![FetchTopic { topic_id, partitions: vec![partition], ..Default::default() }];
    FetchRequest {
        max_wait_ms: WAIT_MS,
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics,
        ..Default::default()
    }
}

/// Checks that the response has more than `bytes` of records. Returns the session's id.
fn with_records(response: FetchResponse, bytes: usize) -> i32 {
    let records = response.responses[0].partitions[0].records.as_ref().and_then(Records::as_bytes);
    assert!(records.is_some_and(|records| records.len() > bytes), "{response:?}");
    response.session_id
}
