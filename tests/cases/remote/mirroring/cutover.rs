//! The end of a mirror: copied offsets, promotion, failover, the way back, and the comparison of both sides.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::commits;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, ensure_eq, wait_for};
use odradek_wire::OffsetFetchRequest;
use rdkafka::producer::Producer;
use serde_json::{Value, json};

use super::{LIMIT, await_equal, await_status, create, small, with_clusters};
use crate::protocol::transactions::{producer, send};

const TOPIC: &str = "orders";

fn write(cluster: &Cluster, count: usize) -> Result<i64> {
    cluster.client().produce(TOPIC, 0, &vec![b"value".to_vec(); count])
}

fn await_copy(source: &Cluster, target: &Cluster) -> Result<()> {
    await_equal(source.bootstrap(), target.bootstrap(), TOPIC).map(drop)
}

fn call<R: odradek_wire::Request>(cluster: &Cluster, version: i16, request: &R) -> Result<R::Response> {
    odradek_tests::share::call(cluster.client().connection(cluster.broker(1).advertised())?, version, request)
}

/// Commits the same offset in the first partitions, at a cluster with one broker.
fn commit(cluster: &Cluster, group: &str, partition_count: i32, committed_offset: i64) -> Result<()> {
    let request = commits::commit(group, TOPIC, 0..partition_count, committed_offset);
    wait_for("a commit", LIMIT, || {
        call(cluster, 3, &odradek_wire::FindCoordinatorRequest { key: group.into(), ..Default::default() })?;
        Ok((call(cluster, 8, &request)?.topics[0].partitions[0].error_code == 0).then_some(()))
    })
}

fn committed(cluster: &Cluster, group: &str) -> Result<Vec<i64>> {
    let response =
        call(cluster, 7, &OffsetFetchRequest { group_id: group.into(), topics: None, ..Default::default() })?;
    Ok(response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.committed_offset).collect())
}

fn await_committed(cluster: &Cluster, group: &str, offset: i64) -> Result<()> {
    wait_for("a copied offset", LIMIT, || {
        ensure_eq!(committed(cluster, group)?.first(), Some(&offset));
        Ok(Some(()))
    })
}

/// Waits until the preview of a promotion has an obstacle of this kind.
pub(super) fn await_obstacle(target: &Cluster, kind: &str) -> Result<()> {
    wait_for(&format!("an obstacle of the kind {kind}"), LIMIT, || {
        let preview = target.cli().json("mirror promote m --quiet-for 300ms")?;
        ensure!(preview["obstacles"].as_array().context("no list")?.iter().any(|it| it["kind"] == kind), "{preview}");
        Ok(Some(()))
    })
}

/// The verdict of the first partition, with its equal and its compacted records.
fn verified(cluster: &Cluster, arguments: &str) -> Result<Value> {
    let first = &cluster.cli().json(&format!("mirror verify {arguments}"))?["partitions"][0];
    Ok(json!([first["verdict"], first["equal_records"], first["compacted_records"]]))
}

#[test]
fn a_group_counts_as_copied_only_when_its_offset_is_the_sources() {
    with_clusters(small(1), small(1), |source, target| {
        let cli = target.cli();
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        // The first batch holds the throttled mirror up.
        (0..2).try_for_each(|_| source.client().produce(TOPIC, 0, &[vec![b'x'; 990_000]]).map(drop))?;
        commit(source, "g", 1, 2)?;
        create(target, source.bootstrap(), "orders --throttle 10KiB/s")?;
        await_committed(target, "g", 1)?;
        await_status(target, "(0 copied)")?;
        wait_for("a warning", LIMIT, || cli.says("mirror failover m", 0, "group g was ahead of the copy").map(Some))?;

        let await_all_clear = |extent: &str| {
            let words = format!("({extent}); 0 records and");
            wait_for("an all-clear", LIMIT, || cli.says("mirror status m", 0, &words).map(Some))
        };
        cli.ok("mirror throttle m off")?;
        await_all_clear("1 partition")?;
        ensure_eq!(committed(target, "g")?, [2]);

        // The last round of offsets says nothing about a topic that is added later.
        source.client().create_topic(&NewTopic::new("later", 1, 1))?;
        source.client().produce("later", 0, &vec![b"value".to_vec(); 3])?;
        source.cli().ok("group reset-offsets g --topic later --to-offset 2 --execute")?;
        cli.ok("mirror alter m --topics orders,later")?;
        await_all_clear("2 partitions")?;
        ensure_eq!(committed(target, "g")?, [2, 2]);
        cli.says("mirror status m", 0, "(1 copied)")
    });
}

#[test]
fn a_promotion_waits_for_writers_and_brings_the_last_offsets() {
    with_clusters(small(1), small(1), |source, target| {
        let cli = target.cli();
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        source.client().create_topic(&NewTopic::new("idle", 2, 1))?;
        source.client().produce(TOPIC, 0, &[b"a".to_vec(), b"b".to_vec(), b"c".to_vec()])?;
        commit(source, "ahead", 1, 1_000_000)?;
        commit(source, "moved", 1, 1)?;
        create(target, source.bootstrap(), "orders,idle")?;
        await_committed(target, "ahead", 3)?;
        await_committed(target, "moved", 1)?;
        commit(target, "moved", 1, 2)?;

        let writer = producer(source, "writer")?;
        writer.begin_transaction()?;
        std::thread::scope(|scope| {
            let (_running, stopped) = mpsc::channel::<()>();
            let writer = &writer;
            scope.spawn(move || {
                for offset in (0..).take_while(|_| {
                    stopped.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout)
                }) {
                    send(writer, TOPIC, 0, "late").and_then(|_| commit(source, "reader", 1, offset)).expect("a write");
                }
            });
            ["writes", "producer", "commits"].iter().try_for_each(|kind| await_obstacle(target, kind))?;
            cli.says("mirror promote m --topics idle,typo --execute", 4, "has no topic typo")?;
            cli.ok("mirror promote m --topics idle --quiet-for 100ms --execute")?;
            target.client().produce("idle", 1, &[b"own".to_vec()])
        })?;
        cli.says("mirror promote m --quiet-for 100ms --wait 0 --execute", 1, "open transaction")?;
        cli.ok("mirror pause m")?;
        await_obstacle(target, "paused")?;
        writer.commit_transaction(LIMIT)?;
        commit(source, "reader", 1, 2)?;
        source.cli().ok("group reset-offsets queue --share --topic orders --to-offset 1 --execute")?;

        cli.ok(&format!("mirror create empty --source {} --topics typo*", source.bootstrap()))?;
        cli.says("mirror promote empty --quiet-for 100ms --wait 0 --execute", 1, "has no topic")?;
        cli.ok("mirror resume m")?;
        let promoted = cli.run("mirror promote m --execute")?;
        promoted.expect(0, "group moved has consumed in this cluster, and keeps its own offsets: 2 in orders-0")?;
        let end = source.client().end_offset(TOPIC, 0)?;
        ensure_eq!(write(target, 1)?, end);
        for (group, offset) in [("reader", 2), ("moved", 2), ("ahead", end)] {
            ensure_eq!(committed(target, group)?, [offset], "{group}");
        }
        cli.says("consume orders --share queue -n 2", 0, "b\nc\n")?;
        ensure_eq!(verified(target, "m --topics orders")?, json!(["equal", end, 0]));
        ensure_eq!(cli.json("mirror promote m --execute")?["is_promoted"], true);
        Ok(())
    });
}

#[test]
fn a_former_source_follows_after_a_failover_and_is_promoted_again() {
    with_clusters(small(1), small(1), |first, second| {
        first.client().create_topic(&NewTopic::new(TOPIC, 2, 1))?;
        write(first, 5)?;
        commit(first, "g", 1, 4)?;
        create(second, first.bootstrap(), TOPIC)?;
        await_committed(second, "g", 4)?;
        let reverse = format!("mirror reverse back --source {} --topics {TOPIC}", second.bootstrap());
        first.cli().says(&reverse, 1, "is not promoted")?;
        second.cli().ok("mirror pause m")?;
        second.broker(1).stop()?;
        second.broker(1).start()?;
        second.wait_served()?;
        await_copy(first, second)?;
        write(first, 3)?;
        commit(first, "g", 1, 8)?;
        second.cli().says("mirror failover m", 0, "orders-0 lacks 3 records")?;
        first.kill_all()?;
        second.cli().says("mirror verify m", 1, "the source cannot be read")?;
        second.cli().says("mirror failover m --execute", 0, "may be missing")?;
        ensure_eq!(write(second, 2)?, 5);
        commit(second, "g", 1, 6)?;

        first.start_all()?;
        first.wait_served()?;
        ensure_eq!(write(first, 1)?, 8);
        let cuts = json!([{"topic": TOPIC, "partition": 0, "from_offset": 5, "end_offset": 9}]);
        ensure_eq!(first.cli().json(&reverse)?["cuts"], cuts);
        first.cli().says(&reverse, 0, "would skip new records")?;
        ensure_eq!(first.cli().json(&format!("{reverse} --execute"))?["cuts"], cuts);
        first.cli().ok("mirror promote back --quiet-for 100ms --execute")?;
        await_copy(second, first)?;
        ensure_eq!((committed(first, "g")?, write(first, 1)?), (vec![6], 7));
        Ok(())
    });
}

#[test]
fn records_that_the_source_has_lost_go_only_on_request() {
    with_clusters(small(2), small(1), |source, target| {
        let topic = NewTopic::assigned(TOPIC, &[&[1, 2]]).config("unclean.leader.election.enable", true);
        source.client().create_topic(&topic.config("min.insync.replicas", 1))?;
        write(source, 2)?;
        create(target, source.bootstrap(), TOPIC)?;
        source.broker(2).stop()?;
        write(source, 3)?;
        await_copy(source, target)?;
        target.cli().says("mirror resume m --truncate", 1, "nothing to truncate")?;
        source.broker(1).stop()?;
        source.broker(2).start()?;
        ensure_eq!(write(source, 3)?, 2);
        await_status(target, "stopped")?;
        await_obstacle(target, "stopped")?;
        target.cli().says("mirror verify m", 1, "offset 2: the batch has checksum")?;
        let cuts = json!([{"topic": TOPIC, "partition": 0, "from_offset": 2, "end_offset": 5}]);
        ensure_eq!(target.cli().json("mirror resume m --truncate")?["cuts"], cuts);
        ensure_eq!(target.cli().json("mirror resume m --truncate --execute")?["cuts"], cuts);
        await_copy(source, target)?;
        ensure_eq!(verified(target, "m")?, json!(["equal", 5, 0]));
        ensure_eq!(verified(target, "m --last 3")?, json!(["equal", 3, 0]));
        Ok(())
    });
}

/// An empty value is a tombstone. Each batch begins a segment, because its time is minutes after the last one's.
fn write_keyed(cluster: &Cluster, records: &[(&str, &str)]) -> Result<()> {
    let time = Timestamp(now_ms() + (cluster.client().end_offset(TOPIC, 0)? - 2_000) * 120_000);
    let mut builder = RecordBatchBuilder::new();
    for (key, value) in records {
        let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
        builder.append(time, Some(key.as_bytes()), value);
    }
    cluster.client().produce_batch(TOPIC, 0, &builder.build()?).map(drop)
}

#[test]
fn verify_tells_compaction_from_a_missed_deletion() {
    let cleaning = small(1).set("log.cleaner.backoff.ms", 100);
    with_clusters(cleaning, small(1).set("log.cleaner.enable", false), |source, target| {
        // Only a second compaction removes a tombstone, and it needs new records.
        let await_removal = |offset| {
            wait_for("the removal of a tombstone", LIMIT, || {
                write_keyed(source, &[("filler", "1")])?;
                Ok(source.client().read_all(TOPIC, 0, offset)?.iter().all(|it| it.offset != offset).then_some(()))
            })
        };
        let await_end = || {
            let end = source.client().end_offset(TOPIC, 0)?;
            wait_for("the last record", LIMIT, || Ok((target.client().end_offset(TOPIC, 0)? == end).then_some(end)))
        };
        let topic = NewTopic::new(TOPIC, 1, 1).config("segment.ms", 60_000).config("max.message.bytes", 4 << 20);
        source
            .client()
            .create_topic(&topic.config("delete.retention.ms", 3_000).config("min.cleanable.dirty.ratio", 0))?;
        let large = "x".repeat(2 << 20);
        write_keyed(source, &[("a", "1"), ("b", "1"), ("c", &large)])?;
        write_keyed(source, &[("b", "")])?;
        write_keyed(source, &[("a", &large)])?;
        write_keyed(source, &[("d", "1")])?;
        create(target, source.bootstrap(), TOPIC)?;
        await_copy(source, target)?;
        source.cli().ok("config set topic/orders cleanup.policy=compact")?;
        await_removal(3)?;
        let end = await_end()?;
        let result = verified(target, "m")?;
        ensure!(result[0] == "equal" && result[1].as_i64() >= Some(4) && result[2].as_i64() >= Some(3), "{result}");

        target.broker(1).stop()?;
        write_keyed(source, &[("c", "")])?;
        await_removal(end)?;
        // The mirror cannot know that tombstones were kept for a shorter time meanwhile.
        for cluster in [source, target] {
            cluster.cli().ok("config set topic/orders delete.retention.ms=1d")?;
        }
        target.broker(1).start()?;
        await_end()?;
        target.cli().says("mirror verify m", 1, "offset 2: only this cluster has this record")
    });
}

#[test]
#[ignore = "long: takes minutes"]
fn a_thousand_partitions_and_a_hundred_groups_are_verified_and_promoted() {
    with_clusters(small(1), small(1), |source, target| {
        let mut client = source.client();
        client.create_topic(&NewTopic::new(TOPIC, 1_000, 1))?;
        (0..1_000).try_for_each(|partition| client.produce(TOPIC, partition, &[b"first".to_vec()]).map(drop))?;
        (0..600).try_for_each(|index| client.produce(TOPIC, index % 10, &[vec![7; 900_000]]).map(drop))?;
        (0..100).try_for_each(|group| commit(source, &format!("g{group}"), 1_000, 1))?;
        create(target, source.bootstrap(), TOPIC)?;
        wait_for("no obstacle", LIMIT, || {
            Ok((target.cli().json("mirror promote m")?["obstacles"] == json!([])).then_some(()))
        })?;
        let began = Instant::now();
        ensure_eq!(verified(target, "m")?, json!(["equal", 61, 0]));
        let verified_at = Instant::now();
        let promoted = target.cli().json("mirror promote m --execute")?;
        let resident = target.active_controller()?.resident()?;
        println!(
            "verified in {:?}, promoted in {:?}; the controller's memory: {resident}",
            verified_at - began,
            verified_at.elapsed()
        );
        ensure_eq!(json!([promoted["partition_count"], promoted["group_count"]]), json!([1_000, 100]));
        ensure_eq!(committed(target, "g99")?, [1; 1_000]);
        Ok(())
    });
}
