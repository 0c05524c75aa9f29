//! Answers of Produce, Fetch and their like in the cases that only odd requests come to, as Apache Kafka 4.4.0 gives them.

use bytes::Bytes;
use odradek_common::{ErrorCode, Uuid};
use odradek_node::{Connection, World};
use odradek_wire::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use odradek_wire::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use odradek_wire::fetch_response::FetchResponse;
use odradek_wire::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use odradek_wire::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use odradek_wire::{Records, Str};

use crate::cases::{batch, fetch, produce, produce_request};
use crate::node::{CLUSTER, Node, TIMEOUT, create_topic};
use crate::solo::Solo;

fn data(partition: i32, records: Bytes) -> PartitionProduceData {
    PartitionProduceData { index: partition, records: Some(Records::Bytes(records)), ..Default::default() }
}

fn topic_data(name: &str, partition_data: Vec<PartitionProduceData>) -> TopicProduceData {
    TopicProduceData { name: name.into(), partition_data, ..Default::default() }
}

/// Topic, partition, error and offset of all that a Produce is answered with.
async fn produced(connection: &mut Connection, topic_data: Vec<TopicProduceData>) -> Vec<(Str, i32, ErrorCode, i64)> {
    let request = ProduceRequest { acks: -1, timeout_ms: 5000, topic_data, ..Default::default() };
    let response = connection.call(9, &request).await.expect("an answer");
    let mut all = Vec::new();
    for topic in response.responses {
        assert!(!topic.partition_responses.is_empty(), "{} has no answers", topic.name);
        for partition in topic.partition_responses {
            let error = ErrorCode::from_code(partition.error_code);
            all.push((topic.name.clone(), partition.index, error, partition.base_offset));
        }
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_is_produced_to_twice_takes_the_last_batch() {
    let world = World::real();
    let solo = Solo::start(&world, CLUSTER).await;
    let node = Node::start(&world, &solo, 1, "").await;
    let mut connection = node.connect().await;
    let id = create_topic(&mut connection, "t", 2, 1).await;
    produce(&mut connection, 9, "t", id, -1, batch(&["0"])).await;
    let request = produce_request("t", id, 1, -1, batch(&["0"]));
    let led = async { while produced(&mut connection, request.topic_data.clone()).await[0].2.is_error() {} };
    world.timeout(TIMEOUT, led).await.expect("both are led");

    let t = Str::from("t");
    let twice = vec![topic_data("t", vec![data(0, batch(&["1"])), data(0, batch(&["2", "3"]))])];
    assert_eq!(produced(&mut connection, twice).await, [(t.clone(), 0, ErrorCode::None, 1)]);
    assert_eq!(fetch(&mut connection, 12, "t", id, 0).await.high_watermark, 3, "the first batch is not there");
    let apart = vec![
        topic_data("t", vec![data(0, batch(&["4"]))]),
        topic_data("t", vec![data(1, batch(&["4"])), data(0, batch(&["5"]))]),
    ];
    let answers = produced(&mut connection, apart).await;
    assert_eq!(
        answers.iter().map(|answer| (answer.1, answer.2)).collect::<Vec<_>>(),
        [(0, ErrorCode::None), (1, ErrorCode::None)]
    );
    // One that can be no batch is answered, wherever it stands.
    for both in [[batch(&["6"]), Bytes::new()], [Bytes::new(), batch(&["6"])]] {
        let both = both.map(|records| data(0, records)).to_vec();
        let answers = produced(&mut connection, vec![topic_data("t", both)]).await;
        assert_eq!(answers, [(t.clone(), 0, ErrorCode::InvalidRecord, -1)]);
    }
    // A topic without partitions has no answer.
    let none = vec![topic_data("t", vec![]), topic_data("unknown", vec![])];
    assert_eq!(produced(&mut connection, none).await, []);
    node.stop().await;
}

fn partition(partition: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }
}

fn fetch_of(session: (i32, i32), topics: Vec<(Uuid, Vec<FetchPartition>)>) -> FetchRequest {
    let topics =
        topics.into_iter().map(|(topic_id, partitions)| FetchTopic { topic_id, partitions, ..Default::default() });
    FetchRequest {
        max_bytes: 1 << 20,
        session_id: session.0,
        session_epoch: session.1,
        topics: topics.collect(),
        ..Default::default()
    }
}

/// Partition, error, whether aborted transactions are told, and bytes of records.
fn fetched(response: &FetchResponse) -> Vec<(i32, ErrorCode, bool, bool)> {
    assert_eq!(response.error_code, 0);
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let answer = partitions.map(|partition| {
        let has_records = partition.records.as_ref().and_then(Records::as_bytes).is_some_and(|bytes| !bytes.is_empty());
        let error = ErrorCode::from_code(partition.error_code);
        (partition.partition_index, error, partition.aborted_transactions.is_some(), has_records)
    });
    answer.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_knows_a_deleted_topic_by_its_name() {
    let world = World::real();
    let solo = Solo::start(&world, CLUSTER).await;
    let node = Node::start(&world, &solo, 1, "").await;
    let mut connection = node.connect().await;
    let id = create_topic(&mut connection, "t", 1, 1).await;
    produce(&mut connection, 9, "t", id, -1, batch(&["0"])).await;

    // Twice in one request: read once, as it is named last.
    let request =
        fetch_of((0, 0), vec![(id, vec![partition(0, 0), partition(0, 1)]), (Uuid([9; 16]), vec![partition(0, 0)])]);
    let opened = connection.call(13, &request).await.expect("an answer");
    let unknown = (0, ErrorCode::UnknownTopicId, true, false);
    assert_eq!(fetched(&opened), [(0, ErrorCode::None, false, false), unknown]);

    let state = DeleteTopicState { name: Some("t".into()), ..Default::default() };
    let request = DeleteTopicsRequest { topics: vec![state], timeout_ms: 5000, ..Default::default() };
    connection.call(6, &request).await.expect("an answer");
    let mut epoch = 0;
    let mut next = async |connection: &mut Connection, expected: ErrorCode, is_told: bool| {
        let wait = async {
            loop {
                epoch += 1;
                let request = fetch_of((opened.session_id, epoch), vec![]);
                let mut answer = fetched(&connection.call(13, &request).await.expect("an answer"));
                answer.sort_by_key(|answer| answer.1 == ErrorCode::UnknownTopicId);
                if answer == [(0, expected, is_told, false), unknown] {
                    return;
                }
            }
        };
        world.timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("never answered with {expected}"));
    };
    next(&mut connection, ErrorCode::UnknownTopicOrPartition, true).await;
    create_topic(&mut connection, "t", 1, 1).await;
    next(&mut connection, ErrorCode::InconsistentTopicId, false).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn negative_epochs_are_none_to_fetch_and_before_the_first_to_offset_for_leader_epoch() {
    let world = World::real();
    let solo = Solo::start(&world, CLUSTER).await;
    let node = Node::start(&world, &solo, 1, "").await;
    let mut connection = node.connect().await;
    let id = create_topic(&mut connection, "t", 1, 1).await;
    produce(&mut connection, 9, "t", id, -1, batch(&["0"])).await;
    for epoch in [-2, -5] {
        let negative = FetchPartition { current_leader_epoch: epoch, last_fetched_epoch: epoch, ..partition(0, 0) };
        let request = fetch_of((0, -1), vec![(id, vec![negative])]);
        let answer = connection.call(13, &request).await.expect("an answer");
        assert_eq!(fetched(&answer), [(0, ErrorCode::None, false, true)]);
    }
    for (epoch, expected) in [(-2, (-2, 0)), (-1, (-1, -1)), (0, (0, 1)), (1, (-1, -1))] {
        let partition =
            OffsetForLeaderPartition { leader_epoch: epoch, current_leader_epoch: -1, ..Default::default() };
        let topic = OffsetForLeaderTopic { topic: "t".into(), partitions: vec![partition], ..Default::default() };
        let request = OffsetForLeaderEpochRequest { replica_id: -2, topics: vec![topic], ..Default::default() };
        let answer = connection.call(4, &request).await.expect("an answer");
        let end = &answer.topics[0].partitions[0];
        assert_eq!((end.error_code, end.leader_epoch, end.end_offset), (0, expected.0, expected.1), "epoch {epoch}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_is_sent_to_the_replica_of_its_rack_and_served_there() {
    let world = World::real();
    let solo = Solo::start(&world, CLUSTER).await;
    let settings = |id| {
        format!("broker.rack=r{id}\nreplica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector")
    };
    let nodes = [Node::start(&world, &solo, 1, &settings(1)).await, Node::start(&world, &solo, 2, &settings(2)).await];
    let mut connections = [nodes[0].connect().await, nodes[1].connect().await];
    let id = create_topic(&mut connections[0], "t", 1, 2).await;
    crate::node::await_topic(&mut connections[1], "t").await;
    let metadata = crate::node::metadata(&mut connections[0], "t").await;
    let leader = metadata.topics[0].partitions[0].leader_id;
    let (leading, following) = if leader == 1 { (0, 1) } else { (1, 0) };
    assert_eq!(produce(&mut connections[leading], 9, "t", id, -1, batch(&["0"])).await.error_code, 0);
    let request = |rack: i32| FetchRequest {
        rack_id: format!("r{rack}").into(),
        max_wait_ms: 60_000,
        min_bytes: 1,
        ..fetch_of((0, -1), vec![(id, vec![partition(0, 0)])])
    };
    let other = 3 - leader;
    let answer = connections[leading].call(13, &request(other)).await.expect("an answer");
    let answer = &answer.responses[0].partitions[0];
    assert_eq!((answer.error_code, answer.preferred_read_replica, answer.high_watermark), (0, other, 1));
    for (at, rack) in [(leading, leader), (leading, 7), (following, other)] {
        let answer = connections[at].call(13, &request(rack)).await.expect("an answer");
        assert_eq!(fetched(&answer), [(0, ErrorCode::None, false, true)], "rack {rack}");
        assert_eq!(answer.responses[0].partitions[0].preferred_read_replica, -1);
    }
    for node in nodes {
        node.stop().await;
    }
}
