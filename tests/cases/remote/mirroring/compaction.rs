//! A source whose cleaner removes markers and tombstones while its mirror is away.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Result, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::wire::{batches, now_ms};
use odradek_tests::{Cluster, ensure_eq, wait_for};
use rdkafka::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::applications::{committed, key};
use super::{LIMIT, ServedLog, await_status, create, small, with_clusters};
use crate::protocol::transactions::producer;

const TOPIC: &str = "accounts";

fn compacted(replicas: i16) -> NewTopic {
    rolling(replicas).config("cleanup.policy", "compact")
}

fn rolling(replicas: i16) -> NewTopic {
    let topic = NewTopic::new(TOPIC, 1, replicas);
    topic.config("segment.ms", 100).config("min.cleanable.dirty.ratio", 0)
}

fn write(cluster: &Cluster, key: &str, value: Option<&str>) -> Result<i64> {
    let mut builder = RecordBatchBuilder::new();
    builder.append(Timestamp(now_ms()), Some(key.as_bytes()), value.map(str::as_bytes));
    cluster.client().produce_batch(TOPIC, 0, &builder.build()?)
}

fn begin(writer: &BaseProducer, key: &str, value: &str) -> Result<()> {
    writer.begin_transaction()?;
    writer.send(BaseRecord::to(TOPIC).key(key).payload(value)).map_err(|(error, _)| error)?;
    Ok(writer.flush(LIMIT)?)
}

fn await_end(source: &Cluster, target: &Cluster) -> Result<i64> {
    wait_for("the last record", LIMIT, || {
        let end = source.client().end_offset(TOPIC, 0)?;
        ensure_eq!(target.client().end_offset(TOPIC, 0)?, end);
        Ok(Some(end))
    })
}

/// Only a second compaction removes a tombstone or a marker, and it needs new records.
fn await_removal(source: &Cluster, offset: i64) -> Result<()> {
    wait_for("the removal of a batch", LIMIT, || {
        write(source, "filler", Some("1"))?;
        let bytes = ServedLog::read(&mut source.client(), TOPIC, 0)?.batches.concat();
        Ok(batches(&bytes)?.iter().all(|batch| batch.base_offset != offset).then_some(()))
    })
}

/// Leaves the logs as Kafka's cleaner would, which does not keep the emptied first batch of a leader epoch.
fn remove_first_batch_of_epoch(source: &Cluster, offset: i64) -> Result<()> {
    let first_segment = |broker: &Node| broker.partition_dir("accounts-0").join(format!("{:020}.log", 0));
    wait_for("the batch is emptied, inside the first segment", LIMIT, || {
        write(source, "filler", Some("1"))?;
        for broker in source.brokers() {
            let bytes = fs::read(first_segment(broker))?;
            ensure!(
                batches(&bytes)?.iter().any(|batch| batch.base_offset > offset),
                "{} has not cleaned it",
                broker.name
            );
        }
        Ok(Some(()))
    })?;
    for broker in source.brokers() {
        broker.stop()?;
        let path = first_segment(broker);
        let bytes = fs::read(&path)?;
        let others = batches(&bytes)?.into_iter().filter(|batch| batch.base_offset != offset);
        fs::write(&path, others.flat_map(|batch| batch.bytes).copied().collect::<Vec<u8>>())?;
        for index in ["index", "timeindex"] {
            // A short segment has none.
            let _ = fs::remove_file(path.with_extension(index));
        }
    }
    source.brokers().try_for_each(Node::start)?;
    source.client().wait_isr(TOPIC, 0, &[1, 2])?;
    await_removal(source, offset)
}

/// The last committed value of each key but the filler.
fn state(address: &str) -> Result<String> {
    let mut values = BTreeMap::new();
    for record in committed(address, TOPIC)? {
        values.insert(key(&record), record.payload().map(|value| String::from_utf8_lossy(value).into_owned()));
    }
    values.remove("filler");
    Ok(Vec::from_iter(values.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?)))).join(" "))
}

/// The status shows a leader's finding before the controller has stopped the topic.
fn copy_again(target: &Cluster) -> Result<String> {
    wait_for("the topic is stopped", LIMIT, || target.cli().ok("mirror resume m --truncate --execute").map(Some))
}

#[test]
fn an_aborted_record_stays_aborted_although_its_marker_is_gone() {
    with_clusters(small(1).set("log.cleaner.backoff.ms", 100), small(1), |source, target| {
        let cli = target.cli();
        source.client().create_topic(&compacted(1).config("delete.retention.ms", 1_000))?;
        let writer = producer(source, "writer")?;
        begin(&writer, "alice", "100")?;
        writer.commit_transaction(LIMIT)?;
        begin(&writer, "alice", "X")?;
        create(target, source.bootstrap(), TOPIC)?;
        let marker = await_end(source, target)?;
        cli.ok("mirror pause m")?;
        await_status(target, "paused")?;
        writer.abort_transaction(LIMIT)?;
        begin(&writer, "bob", "5")?;
        writer.commit_transaction(LIMIT)?;
        await_removal(source, marker)?;

        // Neither a longer retention nor a plain resumption changes anything.
        for cluster in [source, target] {
            cluster.cli().ok("config set topic/accounts delete.retention.ms=1d")?;
        }
        for (code, words) in [(0, "is resumed"), (1, "the mirror skips 1 topic (accounts)")] {
            cli.says("mirror resume m", code, words)?;
            await_status(target, "copy it again with `odradek mirror resume m --truncate`")?;
            ensure_eq!(
                (state(target.bootstrap())?.as_str(), target.client().end_offset(TOPIC, 0)?),
                ("alice=100", marker)
            );
        }
        cli.says("mirror promote m --wait 0 --execute", 1, "topic accounts is stopped")?;
        cli.says("mirror failover m", 0, "topic accounts is stopped")?;
        cli.says("mirror resume m --truncate", 0, "would discard the records at 3 offsets")?;
        copy_again(target)?;
        cli.ok("mirror promote m --quiet-for 100ms --execute")?;
        ensure_eq!(state(target.bootstrap())?, "alice=100 bob=5");
        cli.says("mirror verify m", 0, "1 partition is equal")
    });
}

#[test]
fn every_replica_forgets_a_key_whose_tombstone_is_gone() {
    with_clusters(small(2).set("log.cleaner.backoff.ms", 100), small(2), |source, target| {
        let cli = target.cli();
        source.client().create_topic(&compacted(2))?;
        write(source, "alice", Some("100"))?;
        write(source, "bob", Some("5"))?;
        create(target, source.bootstrap(), TOPIC)?;
        await_end(source, target)?;
        let leader = target.client().wait_isr(TOPIC, 0, &[1, 2])?.leader;
        cli.ok("mirror pause m")?;
        target.broker(3 - leader).stop()?;
        // A paused mirror does not copy this config.
        source.cli().ok("config set topic/accounts delete.retention.ms=500")?;
        await_removal(source, write(source, "alice", None)?)?;
        cli.ok("mirror resume m")?;
        await_status(target, "it may lack tombstones")?;

        copy_again(target)?;
        await_status(target, "as soon as all its replicas have discarded their records")?;
        let preview = cli.ok("mirror promote m")?;
        ensure!(preview.contains("is about to be copied again"), "{preview}");
        target.broker(3 - leader).start()?;
        await_end(source, target)?;
        ensure_eq!(state(target.bootstrap())?, "bob=5");
        let leader = target.client().wait_isr(TOPIC, 0, &[1, 2])?.leader;
        target.broker(leader).stop()?;
        await_end(source, target)?;
        ensure_eq!(state(target.broker(3 - leader).advertised())?, "bob=5");
        Ok(())
    });
}

#[test]
fn a_reverse_that_an_absent_follower_could_not_notice_is_refused() {
    with_clusters(small(2), small(2).set("log.cleaner.backoff.ms", 100), |east, west| {
        east.client().create_topic(&compacted(2))?;
        write(east, "alice", Some("100"))?;
        create(west, east.bootstrap(), TOPIC)?;
        await_end(east, west)?;
        west.cli().ok("mirror failover m --execute")?;
        let first_own = wait_for("the failover", LIMIT, || write(west, "filler", Some("1")).map(Some))?;
        ensure_eq!(write(east, "alice", Some("X"))?, first_own);
        // In a new copy, the east's epoch now seems to include that offset.
        remove_first_batch_of_epoch(west, first_own)?;
        let follower = east.broker(3 - east.client().wait_isr(TOPIC, 0, &[1, 2])?.leader);
        follower.stop()?;

        let reverse = format!("mirror reverse m --source {} --topics {TOPIC} --execute", west.bootstrap());
        east.cli().says(&reverse, 1, &format!("its replica on broker {} is out of sync", follower.id))?;
        ensure_eq!(state(east.broker(3 - follower.id).advertised())?, "alice=X");
        follower.start()?;
        east.client().wait_isr(TOPIC, 0, &[1, 2])?;
        let advice =
            "`odradek mirror verify` when the copy has caught up. If a topic differs, save what only this cluster has";
        east.cli().says(&reverse, 0, advice)?;
        await_end(west, east)?;
        east.client().wait_isr(TOPIC, 0, &[1, 2])?;
        east.broker(3 - follower.id).stop()?;
        await_end(west, east)?;
        ensure_eq!(state(follower.advertised())?, "alice=100");
        Ok(())
    });
}

#[test]
fn records_that_only_the_cleaner_here_has_removed_are_a_difference() {
    with_clusters(small(1), small(1).set("log.cleaner.backoff.ms", 100), |source, target| {
        let cli = target.cli();
        source.client().create_topic(&rolling(1))?;
        write(source, "alice", Some("1"))?;
        write(source, "alice", Some("2"))?;
        create(target, source.bootstrap(), TOPIC)?;
        await_end(source, target)?;
        cli.ok("config set topic/accounts cleanup.policy=compact")?;
        wait_for("the compaction", LIMIT, || {
            write(source, "filler", Some("1"))?;
            cli.says("mirror verify m", 1, "1 partition is different").map(Some)
        })?;

        let promotion = "mirror promote m --quiet-for 100ms --wait 0 --execute";
        cli.says(promotion, 1, "topic accounts is or was compacted here")?;
        cli.ok("config set topic/accounts cleanup.policy=delete")?;
        cli.says(promotion, 1, "topic accounts is or was compacted here")?;
        cli.says("mirror promote m --quiet-for 100ms --accept-differences --execute", 0, "compacted here")
    });
}

#[test]
fn a_record_from_the_future_hides_no_missed_tombstone_after_a_restart() {
    with_clusters(small(1).set("log.cleaner.backoff.ms", 100), small(1), |source, target| {
        const AHEAD_MS: i64 = 4_000;
        source.client().create_topic(&compacted(1).config("delete.retention.ms", 3_000))?;
        write(source, "alice", Some("100"))?;
        let mut ahead = RecordBatchBuilder::new();
        ahead.append(Timestamp(now_ms() + AHEAD_MS), Some(b"bob"), Some(b"5"));
        source.client().produce_batch(TOPIC, 0, &ahead.build()?)?;
        create(target, source.bootstrap(), TOPIC)?;
        await_end(source, target)?;
        let copied_ms = now_ms();
        target.broker(1).stop()?;
        await_removal(source, write(source, "alice", None)?)?;
        wait_for("the record's time", LIMIT, || Ok((now_ms() > copied_ms + AHEAD_MS).then_some(())))?;
        target.broker(1).start()?;
        await_status(target, "it may lack tombstones").map(drop)
    });
}

#[test]
fn a_restart_inside_a_transaction_that_was_compacted_before_stops_nothing() {
    with_clusters(small(1).set("log.cleaner.backoff.ms", 100), small(1), |source, target| {
        source.client().create_topic(&compacted(1))?;
        let writer = producer(source, "writer")?;
        // It does not fit into the response with its successors, and holds the throttled mirror up.
        begin(&writer, "alice", &"1".repeat(990_000))?;
        writer.send(BaseRecord::to(TOPIC).key("bob").payload(&"2".repeat(990_000))).map_err(|(error, _)| error)?;
        writer.commit_transaction(LIMIT)?;
        await_removal(source, write(source, "filler", Some("0"))?)?;
        let throttled = format!("mirror create m --source {} --topics {TOPIC} --throttle 10KiB/s", source.bootstrap());
        target.cli().ok(&throttled)?;
        wait_for("the first batch", LIMIT, || Ok((target.client().end_offset(TOPIC, 0)? == 1).then_some(())))?;
        target.broker(1).stop()?;
        target.cli().ok("mirror throttle m off")?;
        target.broker(1).start()?;
        target.cli().ok("mirror promote m --quiet-for 100ms --execute")?;
        ensure!(state(target.bootstrap())? == state(source.bootstrap())?, "the copy differs");
        Ok(())
    });
}
