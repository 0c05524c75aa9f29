//! The requests that the table, its preparation and the other cases share.

use bytes::Bytes;
use odradek_tests::commits::commit_of;
use odradek_tests::share::ShareRequests;
use odradek_tests::wire::Batch;
use odradek_wire::create_topics_request::CreatableTopic;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::streams_group_heartbeat_request::{Subtopology, Topology};
use odradek_wire::{
    ConsumerGroupHeartbeatRequest, CreateTopicsRequest, FetchRequest, FindCoordinatorRequest, InitProducerIdRequest,
    MetadataRequest, OffsetCommitRequest, ProduceRequest, Str, StreamsGroupHeartbeatRequest, Uuid,
};

/// A struct with these fields, and defaults in all others.
macro_rules! with {
    ($($type:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update)]
        let value = $($type)::+ { $($field $(: $value)?,)* ..Default::default() };
        value
    }};
}
pub(super) use with;

/// A topic, a group and a transactional id of one name.
#[derive(Clone, Default)]
pub struct Target {
    pub name: String,
    /// Zero while the topic does not exist.
    pub id: Uuid,
}

impl Target {
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), id: Uuid::ZERO }
    }

    pub fn name(&self) -> Str {
        self.name.as_str().into()
    }

    pub fn create(&self, num_partitions: i32) -> CreateTopicsRequest {
        let topic = with!(CreatableTopic { name: self.name(), num_partitions, replication_factor: 1 });
        with!(CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000 })
    }

    pub fn metadata(&self) -> MetadataRequest {
        let topics = Some(vec![with!(MetadataRequestTopic { name: Some(self.name()) })]);
        with!(MetadataRequest { topics, allow_auto_topic_creation: false })
    }

    pub fn produce(&self) -> ProduceRequest {
        self.produce_batch(Batch::of(&[b"value".to_vec()]).encode())
    }

    /// The first batch of a transaction.
    pub fn produce_in_transaction(&self, producer_id: i64, producer_epoch: i16) -> ProduceRequest {
        const CRC: usize = 17;
        const ATTRIBUTES: usize = 21;
        const TRANSACTIONAL: u8 = 0x10;
        let values = [b"value".to_vec()];
        let mut batch = Batch { producer_id, producer_epoch, base_sequence: 0, ..Batch::of(&values) }.encode();
        batch[ATTRIBUTES + 1] |= TRANSACTIONAL;
        let crc = crc32c::crc32c(&batch[ATTRIBUTES..]);
        batch[CRC..ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
        ProduceRequest { transactional_id: Some(self.name()), ..self.produce_batch(batch) }
    }

    fn produce_batch(&self, batch: Vec<u8>) -> ProduceRequest {
        let partition_data = vec![with!(PartitionProduceData { records: Some(Bytes::from(batch).into()) })];
        let topic = with!(TopicProduceData { name: self.name(), topic_id: self.id, partition_data });
        with!(ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: vec![topic] })
    }

    /// Without a session.
    pub fn fetch(&self) -> FetchRequest {
        let partitions = vec![with!(FetchPartition { partition_max_bytes: 1 << 20 })];
        with!(FetchRequest { topics: vec![with!(FetchTopic { topic: self.name(), topic_id: self.id, partitions })] })
    }

    pub fn commit(&self) -> OffsetCommitRequest {
        let topic = commit_of(&self.name(), self.id, &[(0, 0, Some(""))]);
        with!(OffsetCommitRequest { group_id: self.name(), topics: vec![topic] })
    }

    /// 0 is the key type of groups, and 1 that of transactional ids.
    pub fn find_coordinator(&self, key_type: i8) -> FindCoordinatorRequest {
        with!(FindCoordinatorRequest { key_type, coordinator_keys: vec![self.name()] })
    }

    pub fn init_transactions(&self) -> InitProducerIdRequest {
        with!(InitProducerIdRequest { transactional_id: Some(self.name()), transaction_timeout_ms: 600_000 })
    }

    pub fn share_member(&self, partition: i32) -> ShareRequests {
        ShareRequests { group: self.name.clone(), member: Uuid([1; 16]).to_string(), topic_id: self.id, partition }
    }

    /// Joins the streams group, with a topology that reads the topic.
    pub fn join_streams(&self) -> StreamsGroupHeartbeatRequest {
        let subtopologies = vec![with!(Subtopology { subtopology_id: "0".into(), source_topics: vec![self.name()] })];
        with!(StreamsGroupHeartbeatRequest {
            group_id: self.name(),
            member_id: "member".into(),
            process_id: Some("process".into()),
            rebalance_timeout_ms: 60_000,
            topology: Some(with!(Topology { subtopologies })),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
        })
    }

    /// Joins the consumer group, with a subscription of the topic.
    pub fn join(&self) -> ConsumerGroupHeartbeatRequest {
        with!(ConsumerGroupHeartbeatRequest {
            group_id: self.name(),
            member_id: "member".into(),
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec![self.name()]),
            topic_partitions: Some(Vec::new()),
        })
    }
}
