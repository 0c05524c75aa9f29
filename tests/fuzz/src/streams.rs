//! The topologies with which members join a streams group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::coordinator::memory_log::MemoryLog;
use odradek_broker_core::coordinator::{Runtime, RuntimeConfig, Ticket};
use odradek_broker_core::group::{
    Assignor, ConsumerConfig, GroupClient, GroupConfig, GroupRequest, GroupResponse, GroupShard, MigrationPolicy,
    StreamsRequest,
};
use odradek_common::rng::SplitMix64;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerId, Offset};
use odradek_metadata::Image;
use odradek_metadata::proto::{PartitionRecord, Record, TopicRecord, record::Kind};
use odradek_wire::streams_group_heartbeat_request::{CopartitionGroup, Subtopology, TopicInfo, Topology};
use odradek_wire::{StreamsGroupHeartbeatRequest, decode_versioned, encode_versioned};

const BATCH_BYTES_MAX: usize = 1 << 20;

/// A heartbeat with its version in front. The coordinator checks its topology, stores it, and assigns its tasks.
pub fn topologies(data: &[u8]) {
    respond(data);
}

/// Sends the heartbeat to a new coordinator, and again to one that has loaded the first one's log. Returns the last response.
fn respond(data: &[u8]) -> Option<GroupResponse> {
    let (api_version, heartbeat) =
        decode_versioned::<StreamsGroupHeartbeatRequest>(Bytes::copy_from_slice(data)).ok()?;
    let image = Arc::new(image());
    let config = Arc::new(config());
    let request = |request| GroupRequest::Streams(heartbeat.group_id.as_str().into(), image.clone(), request);
    let client = GroupClient { api_version, ..Default::default() };
    let beat = || request(StreamsRequest::Heartbeat(client.clone(), Box::new(heartbeat.clone())));
    let rng = &mut SplitMix64::new(1);
    let log = &mut MemoryLog::default();
    let now = Now { instant: Instant::default(), wall: Timestamp(1_700_000_000_000) };
    let write_timeout = Duration::from_secs(5);
    let limits = RuntimeConfig { write_timeout, batch_bytes_max: BATCH_BYTES_MAX, compression: Default::default() };
    let mut replies = Vec::new();
    for _ in 0..2 {
        let mut runtime = Runtime::new(GroupShard::new(config.clone(), now.wall.0, image.clone()), limits);
        runtime.load(log.batches.concat().into(), BATCH_BYTES_MAX).expect("a coordinator's own log");
        assert_eq!(runtime.skipped().next(), None);
        runtime.loaded(Offset(log.end), Offset(log.end), now, rng, log);
        replies = runtime.request(Ticket(1), beat(), now, rng, log);
        replies.extend(runtime.on_high_watermark(Offset(log.end), now, rng, log));
        assert_eq!(replies.len(), 1, "a heartbeat has one response");
        runtime.request(Ticket(2), request(StreamsRequest::Describe { with_description: true }), now, rng, log);
    }
    replies.pop()?.1.ok()
}

/// The topics `a` to `d` have two partitions and `e` has three, so one changed bit names another topic or none.
fn image() -> Image {
    let mut records = Vec::new();
    for (letter, partitions) in (b'a'..).zip([2, 2, 2, 2, 3]) {
        let topic_id = vec![letter; 16];
        records.push(Kind::Topic(TopicRecord { name: char::from(letter).into(), topic_id: topic_id.clone() }));
        let first = PartitionRecord { topic_id, replicas: vec![1], isr: vec![1], leader: 1, ..Default::default() };
        records
            .extend((0..partitions).map(|partition| Kind::Partition(PartitionRecord { partition, ..first.clone() })));
    }
    let records = Vec::from_iter(records.into_iter().map(|kind| Record { kind: Some(kind) }));
    let mut image = Image::new();
    image.apply_records(&records, 0).expect("valid records");
    image
}

fn config() -> GroupConfig {
    GroupConfig {
        broker_id: BrokerId(1),
        initial_rebalance_delay_ms: 0,
        session_timeout_min_ms: 1_000,
        session_timeout_max_ms: 60_000,
        size_max: 4,
        metadata_max: 100,
        retention_ms: 1_000_000,
        retention_check_interval: Duration::from_secs(600),
        consumer: ConsumerConfig {
            assignors: Assignor::ALL.to_vec(),
            size_max: 4,
            migration: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        },
        share_size_max: 4,
        streams_size_max: 4,
        limits: Default::default(),
        journal_entries_max: 32,
        journal_bytes_max: 16_384,
        journal_shard_bytes_max: 1 << 20,
    }
}

/// `a` is repartitioned into `b`, and joined with `c` in a store with the changelog `d`.
pub fn topologies_seeds() -> Vec<Vec<u8>> {
    let internal = |name: &str| vec![TopicInfo { name: name.into(), ..Default::default() }];
    let writer = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["a".into()],
        repartition_sink_topics: vec!["b".into()],
        ..Default::default()
    };
    let join = CopartitionGroup { source_topics: vec![0], repartition_source_topics: vec![0], ..Default::default() };
    let reader = Subtopology {
        subtopology_id: "1".into(),
        source_topics: vec!["c".into()],
        repartition_source_topics: internal("b"),
        state_changelog_topics: internal("d"),
        copartition_groups: vec![join],
        ..Default::default()
    };
    let heartbeat = StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        process_id: Some("p".into()),
        rebalance_timeout_ms: 10_000,
        topology: Some(Topology { subtopologies: vec![writer, reader], ..Default::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    vec![encode_versioned(&heartbeat, 0).expect("a valid request").to_vec()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_reaches_the_assignor() {
        let response = respond(&topologies_seeds()[0]);
        let Some(GroupResponse::StreamsHeartbeat(response, _)) = response else { panic!("{response:?}") };
        let tasks: usize = response.active_tasks.iter().flatten().map(|tasks| tasks.partitions.len()).sum();
        assert_eq!(tasks, 4, "{response:?}");
    }
}
