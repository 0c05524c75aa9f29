//! The response to DescribeQuorum.

use odradek_common::{BrokerId, ControllerId, ErrorCode};
use odradek_controller_core::quorum::*;
use odradek_controller_core::topic_name::CLUSTER_METADATA;
use odradek_wire::DescribeQuorumRequest;
use odradek_wire::DescribeQuorumResponse;
use odradek_wire::describe_quorum_request as request;
use odradek_wire::{ApiKey, Decoder, Encoder, Message};

fn ask(version: i16, topic: &str, index: i32) -> DescribeQuorumResponse {
    let partition = request::PartitionData { partition_index: index, ..Default::default() };
    let topic = request::TopicData { topic_name: topic.into(), partitions: vec![partition], ..Default::default() };
    let request = DescribeQuorumRequest { topics: vec![topic], ..Default::default() };
    let quorum = Quorum {
        leader: Some(ControllerId(101)),
        term: 3,
        committed: 41,
        controllers: vec![Controller {
            id: ControllerId(101),
            host: "localhost".to_owned(),
            port: 9093,
            directory: Some(odradek_common::Uuid([9; 16])),
            is_voter: true,
            progress: FollowerProgress { offset: 41, last_fetch: 7, last_caught_up: 7 },
        }],
        observers: vec![Observer {
            id: BrokerId(1),
            directory: odradek_common::Uuid([7; 16]),
            progress: FollowerProgress { offset: 40, last_fetch: 6, last_caught_up: 5 },
        }],
        diverged_brokers: Vec::new(),
    };
    let mut body = Encoder::new();
    answer(&quorum, "CONTROLLER", version, &request).encode(&mut body, version).expect("encodable");
    let bytes = body.into_bytes().expect("no holes");
    DescribeQuorumResponse::decode(&mut Decoder::new(bytes), version).expect("decodable")
}

#[test]
fn the_quorum_is_told_at_every_version() {
    for version in ApiKey::DescribeQuorum.versions() {
        let told = ask(version, CLUSTER_METADATA, 0);
        let partition = told.topics.first().and_then(|topic| topic.partitions.first()).expect("the partition");
        assert_eq!((told.error_code, partition.error_code), (0, 0), "version {version}");
        assert_eq!((partition.leader_id, partition.leader_epoch, partition.high_watermark), (101, 3, 42));
        assert_eq!(partition.current_voters.first().map(|voter| voter.log_end_offset), Some(42));
        assert_eq!(partition.observers.first().map(|observer| observer.log_end_offset), Some(41));
        assert_eq!(told.nodes.len(), usize::from(version >= 2));
        let told = ask(version, "another", 0);
        let partition = told.topics.first().and_then(|topic| topic.partitions.first()).expect("the partition");
        assert_eq!(partition.error_code, ErrorCode::UnknownTopicOrPartition.code(), "version {version}");
    }
}
