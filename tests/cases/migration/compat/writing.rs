//! Fills a cluster with one of everything that nodes keep on disk.

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::{Codec, RecordBatchBuilder};
use odradek_tests::client::NewTopic;
use odradek_tests::commits::commit_of;
use odradek_tests::{Cluster, real, wait_for};
use odradek_wire::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use odradek_wire::consumer_group_heartbeat_request::TopicPartitions;
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::sync_group_request::SyncGroupRequestAssignment;
use odradek_wire::txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
use odradek_wire::{
    AlterReplicaLogDirsRequest, ConsumerGroupHeartbeatRequest, DeleteRecordsRequest, JoinGroupRequest,
    OffsetCommitRequest, SyncGroupRequest, TxnOffsetCommitRequest,
};

use super::RECORDED_AT_MS;
use super::requests::{
    BROKER, CLIENT_METRICS, GROUP, LIMIT, RawProducer, TOPIC, ask, ask_broker, batch, find_coordinators, produce,
    set_config,
};

pub const MOVES_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
pub const CONSUMER_MEMBER: &str = "member-of-the-release";
/// The sequence of the idempotent producer's last batch.
pub const LAST_SEQUENCE: i32 = 21;

pub fn fill(cluster: &Cluster) -> anyhow::Result<()> {
    find_coordinators(cluster)?;
    write_topics(cluster)?;
    write_compacted(cluster)?;
    write_configs(cluster)?;
    write_transactions(cluster)?;
    write_groups(cluster)?;
    begin_move(cluster)?;
    // A deleted topic's directories wait for their removal.
    cluster.client().create_topic(&NewTopic::new("deleted", 1, 3))?;
    produce(cluster, ("deleted", 0), None, batch(0, 3, Codec::None))?;
    real::delete_topic(cluster.bootstrap(), "deleted")
}

/// Segments of a few batches, with an index entry for each batch.
fn small(topic: NewTopic) -> NewTopic {
    topic.config("internal.segment.bytes", 2_000).config("index.interval.bytes", 100).config("retention.ms", -1)
}

/// Every codec, two leader epochs, deleted records, and an idempotent producer with more batches than a broker remembers.
fn write_topics(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&small(NewTopic::assigned("orders", &[&[1, 2, 3], &[2, 3, 1]])))?;
    let codecs = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
    for (number, codec) in (0..20).zip(codecs.into_iter().cycle()) {
        if number == 12 {
            cluster.broker(1).stop()?;
            cluster.broker(1).start()?;
            cluster.wait_served()?;
            client = cluster.client();
            client.wait_isr("orders", 0, &[1, 2, 3])?;
        }
        produce(cluster, ("orders", 0), None, batch(number * 10, 10, codec))?;
    }
    let partitions = vec![DeleteRecordsPartition { offset: 65, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: "orders".into(), partitions, ..Default::default() }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    ask(cluster, 2, &request, |response| response.topics[0].partitions[0].error_code)?;

    let producer = RawProducer::init(cluster, None)?;
    (0..=LAST_SEQUENCE).step_by(3).try_for_each(|sequence| producer.send(cluster, ("orders", 1), sequence).map(drop))
}

/// One replica, because replicas may compact differently. The cleaner has finished when only the last values of the keys are left.
fn write_compacted(cluster: &Cluster) -> anyhow::Result<()> {
    let topic = small(NewTopic::assigned("compacted", &[&[2]])).config("cleanup.policy", "compact");
    let mut client = cluster.client();
    client.create_topic(&topic.config("min.cleanable.dirty.ratio", 0).config("min.insync.replicas", 1))?;
    for number in 0..6 {
        produce(cluster, ("compacted", 0), None, batch(number * 10, 10, Codec::None))?;
    }
    let mut tombstone = RecordBatchBuilder::new();
    tombstone.append(Timestamp(RECORDED_AT_MS), Some(b"key-3"), None);
    produce(cluster, ("compacted", 0), None, tombstone)?;
    // Too large for the rest of any segment.
    let active = produce(cluster, ("compacted", 0), None, batch(100, 25, Codec::None))?;
    wait_for("the compaction", LIMIT, || {
        let records = client.read_all("compacted", 0, 0)?;
        Ok((records.iter().filter(|record| record.offset < active).count() == 7).then_some(()))
    })
}

fn write_configs(cluster: &Cluster) -> anyhow::Result<()> {
    set_config(cluster, (TOPIC, "orders"), "max.message.bytes", "500000")?;
    set_config(cluster, (BROKER, ""), "log.cleaner.delete.retention.ms", "172800000")?;
    set_config(cluster, (BROKER, "2"), "message.max.bytes", "700000")?;
    set_config(cluster, (GROUP, "of-consumers"), "consumer.session.timeout.ms", "600000")?;
    set_config(cluster, (CLIENT_METRICS, "all-clients"), "interval.ms", "60000")
}

fn write_transactions(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.client().create_topic(&small(NewTopic::new("payments", 2, 3)))?;
    RawProducer::init(cluster, Some("empty"))?;
    for (name, offset, outcome) in [("committed", 70, Some(true)), ("aborted", 80, Some(false)), ("open", 90, None)] {
        let mut producer = RawProducer::init(cluster, Some(name))?;
        for partition in 0..2 {
            producer.send(cluster, ("payments", partition), 0)?;
        }
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: name.into(),
            group_id: "of-transactions".into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name: "orders".into(), partitions, ..Default::default() }],
            ..Default::default()
        };
        ask(cluster, 5, &request, |response| response.topics[0].partitions[0].error_code)?;
        if let Some(committed) = outcome {
            producer.end(cluster, committed)?;
        }
    }
    Ok(())
}

fn write_groups(cluster: &Cluster) -> anyhow::Result<()> {
    commit(cluster, "without-members", ("", -1), 100)?;

    // Version 0 of a consumer's subscription to `orders`, and of the assignment of its partitions 0 and 1.
    let subscription = b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff";
    let assignment = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\0\0\0\0\x01\xff\xff\xff\xff";
    let protocol =
        JoinGroupRequestProtocol { name: "range".into(), metadata: subscription[..].into(), ..Default::default() };
    let join = JoinGroupRequest {
        group_id: "classic".into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 30_000,
        group_instance_id: Some("static-member".into()),
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
        ..Default::default()
    };
    let joined = ask(cluster, 5, &join, |response| response.error_code)?;
    let member_id = joined.member_id;
    let assignment = assignment[..].into();
    let sync = SyncGroupRequest {
        group_id: "classic".into(),
        generation_id: joined.generation_id,
        member_id: member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment {
            member_id: member_id.clone(),
            assignment,
            ..Default::default()
        }],
        ..Default::default()
    };
    ask(cluster, 3, &sync, |response| response.error_code)?;
    commit(cluster, "classic", (&member_id, joined.generation_id), 110)?;

    let mut heartbeat = ConsumerGroupHeartbeatRequest {
        group_id: "of-consumers".into(),
        member_id: CONSUMER_MEMBER.into(),
        rebalance_timeout_ms: 30_000,
        subscribed_topic_names: Some(vec!["orders".into()]),
        subscribed_topic_regex: Some("pay.*".into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    wait_for("the assignment of both topics", LIMIT, || {
        let response = ask(cluster, 1, &heartbeat, |response| response.error_code)?;
        let is_complete = heartbeat.topic_partitions.as_ref().is_some_and(|owned| owned.len() == 2);
        heartbeat.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let owned = assignment.topic_partitions.into_iter().map(|topic| TopicPartitions {
                topic_id: topic.topic_id,
                partitions: topic.partitions,
                ..Default::default()
            });
            heartbeat.topic_partitions = Some(owned.collect());
        }
        Ok(is_complete.then_some(()))
    })?;
    commit(cluster, "of-consumers", (CONSUMER_MEMBER, heartbeat.member_epoch), 120)
}

/// Commits an offset of `orders-0`, as a member with its generation or epoch.
pub fn commit(cluster: &Cluster, group: &str, (member, epoch): (&str, i32), offset: i64) -> anyhow::Result<()> {
    let mut topic = commit_of("orders", Default::default(), &[(0, offset, Some(&format!("note of {group}")))]);
    topic.partitions[0].committed_leader_epoch = 0;
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: epoch,
        member_id: member.into(),
        topics: vec![topic],
        ..Default::default()
    };
    ask(cluster, 9, &request, |response| response.topics[0].partitions[0].error_code).map(drop)
}

/// Where broker 1 has two log directories: starts a move between them that its throttle keeps from ending.
fn begin_move(cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let Some(target) = broker.log_dirs().into_iter().find(|dir| !dir.join("orders-0").exists()) else { return Ok(()) };
    set_config(cluster, (BROKER, "1"), MOVES_RATE, "1")?;
    let topics = vec![AlterReplicaLogDirTopic { name: "orders".into(), partitions: vec![0], ..Default::default() }];
    let dirs =
        vec![AlterReplicaLogDir { path: target.to_str().context("a path")?.into(), topics, ..Default::default() }];
    let response = ask_broker(broker, 2, &AlterReplicaLogDirsRequest { dirs, ..Default::default() })?;
    ensure!(response.results[0].partitions[0].error_code == 0, "{response:?}");
    Ok(())
}
