//! The logs of mirrored topics: refused writes, leader epochs, producer ids, tiered storage, compaction and queues.

use std::path::Path;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::share::{ShareMember, call, configure_group};
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::DeleteRecordsRequest;
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use rdkafka::producer::Producer;

use super::{LIMIT, await_equal, await_status, create, small, with_clusters};
use crate::protocol::transactions::{producer, read, send};

const TOPIC: &str = "orders";
const HOUR_MS: i64 = 3_600_000;

pub(super) fn tiered(brokers: u16, store: &Path) -> Spec {
    small(brokers)
        .set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("file://{}", store.display()))
        .set("remote.log.manager.task.interval.ms", 100)
        .set("log.retention.check.interval.ms", 100)
}

/// Tiers the topic, and waits until no disk has the segment with this base offset.
pub(super) fn move_to_store(cluster: &Cluster, base: i64) -> anyhow::Result<()> {
    cluster.cli().ok(&format!("config set topic/{TOPIC} remote.storage.enable=true local.retention.ms=1"))?;
    wait_for("all records are remote", LIMIT, || {
        let mut files =
            cluster.brokers().map(|broker| broker.partition_dir("orders-0").join(format!("{base:020}.log")));
        Ok(files.all(|file| !file.exists()).then_some(()))
    })
}

fn await_copy(source: &Cluster, target: &Cluster) -> anyhow::Result<()> {
    await_equal(source.bootstrap(), target.bootstrap(), TOPIC).map(drop)
}

fn delete_records(cluster: &Cluster, offset: i64) -> anyhow::Result<ErrorCode> {
    let partitions = vec![DeleteRecordsPartition { offset, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 10_000, ..Default::default() };
    let (code, ()) = cluster.client().at_leader(TOPIC, 0, |connection| {
        Ok((call(connection, 2, &request)?.topics[0].partitions[0].error_code, ()))
    })?;
    Ok(ErrorCode::from_code(code))
}

/// Writes the first batch of a producer's epoch. Returns the error and the offset.
fn produce_first(cluster: &Cluster, producer_id: i64, producer_epoch: i16) -> anyhow::Result<(ErrorCode, i64)> {
    let batch = Batch { producer_id, producer_epoch, base_sequence: 0, ..Batch::of(&[b"first".to_vec()]) }.encode();
    let (code, offset) = cluster.client().at_leader(TOPIC, 0, |connection| {
        connection.produce(TOPIC, 0, &batch, -1).map(|produced| (produced.error, produced.base_offset))
    })?;
    Ok((ErrorCode::from_code(code), offset))
}

/// With `segment.ms` below an hour, each such batch begins a segment.
fn produce_old(cluster: &Cluster, hours: i64, key: &str) -> anyhow::Result<()> {
    let mut builder = RecordBatchBuilder::new();
    builder.append(Timestamp(now_ms() - hours * HOUR_MS), Some(key.as_bytes()), Some(b"value"));
    cluster.client().produce_batch(TOPIC, 0, &builder.build()?).map(drop)
}

fn new_producer_id(cluster: &Cluster) -> anyhow::Result<i64> {
    wait_for("a producer id", LIMIT, || {
        let (code, id, _) = cluster.client().connection(cluster.broker(1).advertised())?.init_producer_id()?;
        Ok((code == 0).then_some(id))
    })
}

fn epoch_end(cluster: &Cluster, epoch: i32) -> anyhow::Result<(i32, i64)> {
    let (_, found) = cluster.client().at_leader(TOPIC, 0, |connection| {
        connection.epoch_end(TOPIC, 0, epoch).map(|(code, epoch, end)| (code, (epoch, end)))
    })?;
    Ok(found)
}

/// Lets the other of two replicas lead, once it is in sync.
fn stop_leader(cluster: &Cluster) -> anyhow::Result<i32> {
    let leader = cluster.client().wait_isr(TOPIC, 0, &[1, 2])?.leader;
    cluster.broker(leader).stop()?;
    Ok(leader)
}

#[test]
fn writes_wait_for_the_failover_and_no_producer_of_the_source_fences_them() {
    with_clusters(small(2), small(2), |source, target| {
        let id = new_producer_id(target)?;
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 2))?;
        let open = producer(source, "open")?;
        open.begin_transaction()?;
        send(&open, TOPIC, 0, "open")?;
        open.flush(LIMIT)?;
        ensure_eq!(produce_first(source, id + 500, 0)?, (ErrorCode::None, 1));
        ensure_eq!(produce_first(source, id + 501, 7)?, (ErrorCode::None, 2));
        create(target, source.bootstrap(), TOPIC)?;
        await_copy(source, target)?;
        wait_for("an id above the source's", LIMIT, || Ok((new_producer_id(target)? >= 1 << 40).then_some(())))?;

        ensure_eq!(produce_first(target, id, 0)?.0, ErrorCode::PolicyViolation);
        ensure_eq!(delete_records(target, 1)?, ErrorCode::PolicyViolation);
        let refused = producer(target, "refused")?;
        refused.begin_transaction()?;
        send(&refused, TOPIC, 0, "refused")?;
        let error = refused.commit_transaction(LIMIT).err().context("a transaction was committed")?;
        ensure!(error.to_string().contains("Policy violation"), "{error}");
        configure_group(target.bootstrap(), "queue", &[("share.auto.offset.reset", "earliest")])?;
        let delivered = ShareMember::join(target.bootstrap(), "queue", "first", TOPIC)?.take(3)?;
        ensure_eq!(Vec::from_iter(delivered.iter().map(|record| record.offset)), [0, 1, 2]);
        // A consumer may remember an epoch of the source that has no record.
        ensure_eq!(epoch_end(target, 5)?, (0, 3));

        source.kill_all()?;
        target.cli().ok("mirror failover m --execute")?;
        wait_for("the abort marker", LIMIT, || Ok((target.client().end_offset(TOPIC, 0)? == 4).then_some(())))?;
        ensure_eq!(read(target, TOPIC, 0, "read_committed")?, ["first", "first"]);
        ensure_eq!(epoch_end(target, 5)?, (0, 3));
        ensure_eq!(produce_first(target, id + 500, 0)?, (ErrorCode::None, 4));

        // The other replica recovers its producers from the batches, before it has metadata.
        let follower = target.broker(3 - target.client().leader(TOPIC, 0)?.0);
        follower.kill()?;
        follower.start()?;
        target.wait_served()?;
        stop_leader(target)?;
        ensure_eq!(produce_first(target, id + 500, 0)?, (ErrorCode::None, 4));
        ensure_eq!(produce_first(target, id + 501, 0)?, (ErrorCode::None, 5));
        Ok(())
    });
}

#[test]
fn a_tiered_copy_follows_the_start_of_its_source_also_across_a_gap() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    with_clusters(small(2), tiered(2, store.path()), |source, target| {
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 2))?;
        let write = |count| (0..count).try_for_each(|_| produce_old(source, 1, "key"));
        write(6)?;
        ensure_eq!(delete_records(source, 1)?, ErrorCode::None);
        create(target, source.bootstrap(), TOPIC)?;
        await_copy(source, target)?;
        move_to_store(target, 1)?;
        ensure_eq!(delete_records(source, 3)?, ErrorCode::None);
        await_copy(source, target)?;

        target.brokers().try_for_each(|broker| broker.stop().map(drop))?;
        write(6)?;
        ensure_eq!(delete_records(source, 10)?, ErrorCode::None);
        target.brokers().try_for_each(|broker| broker.start())?;
        await_copy(source, target)?;
        await_status(target, "6 to 9")?;
        stop_leader(target)?;
        write(1)?;
        await_copy(source, target)
    });
    Ok(())
}

#[test]
fn every_replica_regains_the_values_that_discarded_records_had_replaced() {
    with_clusters(small(2).set("log.cleaner.backoff.ms", 100), small(2), |former, promoted| {
        let topic = NewTopic::new(TOPIC, 1, 2).config("cleanup.policy", "compact").config("segment.ms", 1_000);
        former.client().create_topic(&topic.config("min.cleanable.dirty.ratio", 0))?;
        produce_old(former, 9, "replaced")?;
        produce_old(former, 8, "kept")?;
        create(promoted, former.bootstrap(), TOPIC)?;
        await_copy(former, promoted)?;
        promoted.cli().ok("mirror promote m --quiet-for 100ms --execute")?;
        wait_for("a write", LIMIT, || produce_old(promoted, 7, "new").map(Some))?;
        produce_old(former, 7, "replaced")?;
        produce_old(former, 6, "last")?;
        let is_compacted = || Ok((former.client().read_all(TOPIC, 0, 0)?.len() == 3).then_some(()));
        wait_for("the leader's compaction", LIMIT, is_compacted)?;
        let absent = stop_leader(former)?;
        wait_for("the other replica's compaction", LIMIT, is_compacted)?;

        former.cli().ok(&format!("mirror reverse m --source {} --topics {TOPIC} --execute", promoted.bootstrap()))?;
        await_copy(promoted, former)?;
        former.broker(absent).start()?;
        ensure_eq!(stop_leader(former)?, 3 - absent);
        await_copy(promoted, former)
    });
}

#[test]
fn a_queue_on_a_tiered_copy_writes_its_dead_letters_to_no_mirror() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    with_clusters(small(1), tiered(1, store.path()), |source, target| {
        let accepts = "errors.deadletterqueue.group.enable";
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        source.client().create_topic(&NewTopic::new("dlq.orders", 1, 1).config(accepts, true))?;
        produce_old(source, 1, "poison")?;
        create(target, source.bootstrap(), "orders,dlq.orders")?;
        await_copy(source, target)?;
        move_to_store(target, 0)?;

        let cli = target.cli();
        cli.ok("config set group/g share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.orders")?;
        cli.ok("config set group/g errors.deadletterqueue.copy.record.enable=true")?;
        cli.says("consume orders --share g -n 1 --ack reject", 0, "value")?;
        let is_held = || Ok(target.broker(1).log_text().contains("dlq.orders is a read-only mirror").then_some(()));
        wait_for("the held record", LIMIT, is_held)?;
        cli.ok("mirror promote m --topics dlq.orders --quiet-for 100ms --execute")?;
        wait_for("the letter", LIMIT, || Ok((target.client().end_offset("dlq.orders", 0)? == 1).then_some(())))?;
        ensure_eq!(target.client().read_all("dlq.orders", 0, 0)?[0].value, b"value");
        cli.says("dlq replay g --execute", 1, "read-only mirror")?;
        cli.ok("mirror promote m --quiet-for 100ms --execute")?;
        cli.says("dlq replay g --execute", 0, "Replayed 1 record")?;
        cli.says("consume orders --share g -n 1 --format %o:%k", 0, "1:poison")
    });
    Ok(())
}
