//! Logs that do not simply have every offset on a local disk: compaction, transactions, retention and tiered storage.

use odradek_common::config::DELIVER_AFTER_HEADER;
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::share::{ACCEPT, RELEASE, ShareMember, configure_group, delivered};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, ensure_eq, wait_for};
use rdkafka::producer::Producer;

use super::{TIMEOUT, produce, queue, spec, take};
use crate::monitoring::metrics::wait_value;
use crate::protocol::transactions::{producer, send};

const HOUR_MS: i64 = 3_600_000;

#[test]
fn every_record_that_a_log_still_has_is_delivered() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    let spec = spec(1)
        .set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("file://{}", store.path().display()))
        .set("remote.log.manager.task.interval.ms", 100)
        .set("odradek.remote.max.loss.ms", -1)
        .set("log.retention.check.interval.ms", 100)
        .set("log.cleaner.backoff.ms", 100);
    spec.run(|cluster| {
        [compaction, compacted_delays, transactions, retention, tiers, start_offsets].iter().try_for_each(|story| {
            story(cluster)?;
            // Each start offset has passed everything.
            wait_value(cluster.broker(1), "kafka_server_sharepartitionmetrics_inflightmessagecount", 0.0)
        })
    });
    Ok(())
}

/// With `segment.ms` below an hour, each such batch begins a segment.
fn produce_old(cluster: &Cluster, topic: &str, hours: i64, keys: &[&str]) -> anyhow::Result<()> {
    let mut builder = RecordBatchBuilder::new();
    keys.iter()
        .for_each(|key| builder.append(Timestamp(now_ms() - hours * HOUR_MS), Some(key.as_bytes()), Some(b"job")));
    cluster.client().produce_batch(topic, 0, &builder.build()?).map(drop)
}

fn segmented(name: &str) -> NewTopic {
    NewTopic::new(name, 1, 1).config("segment.ms", 1_000)
}

fn compaction(cluster: &Cluster) -> anyhow::Result<()> {
    let topic = segmented("compacted").config("cleanup.policy", "compact").config("min.cleanable.dirty.ratio", 0);
    let mut member = queue(cluster, &topic, &[])?;
    produce_old(cluster, "compacted", 5, &["a"])?;
    ensure_eq!(take(&mut member, 1)?, [(0, 1)]);
    member.acknowledge(0, 0, RELEASE)?;
    for (hours, keys) in [(4, &["b", "a", "c"][..]), (3, &["a"]), (2, &["a"]), (1, &["d"])] {
        produce_old(cluster, "compacted", hours, keys)?;
    }
    wait_for("the topic is compacted", TIMEOUT, || {
        Ok((cluster.client().read_all("compacted", 0, 0)?.len() == 4).then_some(()))
    })?;
    ensure_eq!(take(&mut member, 4)?, [(1, 1), (3, 1), (5, 1), (6, 1)]);
    ensure_eq!(member.try_acknowledge(&[(1, 1, &[ACCEPT]), (3, 3, &[ACCEPT]), (5, 6, &[ACCEPT])])?.code(), 0);
    Ok(())
}

/// The first and the last record of a batch wait for their time, and are compacted meanwhile.
fn compacted_delays(cluster: &Cluster) -> anyhow::Result<()> {
    let topic = segmented("replaced").config("cleanup.policy", "compact").config("min.cleanable.dirty.ratio", 0);
    let mut member = queue(cluster, &topic, &[("odradek.share.delay.enable", "true")])?;
    let mut builder = RecordBatchBuilder::new();
    let delay = (24 * HOUR_MS).to_string();
    for (key, delay) in [("a", &*delay), ("b", "0"), ("c", &delay)] {
        let headers = [(DELIVER_AFTER_HEADER.as_bytes(), Some(delay.as_bytes()))];
        builder.append_with_headers(Timestamp(now_ms() - 5 * HOUR_MS), Some(key.as_bytes()), Some(b"job"), &headers);
    }
    cluster.client().produce_batch("replaced", 0, &builder.build()?)?;
    ensure_eq!(take(&mut member, 1)?, [(1, 1)]);
    member.acknowledge(1, 1, ACCEPT)?;
    produce_old(cluster, "replaced", 3, &["a", "c"])?;
    produce_old(cluster, "replaced", 1, &["d"])?;
    wait_for("the topic is compacted", TIMEOUT, || {
        Ok((cluster.client().read_all("replaced", 0, 0)?.len() == 4).then_some(()))
    })?;
    configure_group(cluster.bootstrap(), "replaced", &[("odradek.share.delay.enable", "false")])?;
    ensure_eq!(take(&mut member, 3)?, [(3, 1), (4, 1), (5, 1)]);
    member.acknowledge(3, 5, ACCEPT)
}

fn transactions(cluster: &Cluster) -> anyhow::Result<()> {
    let mut committed = queue(cluster, &NewTopic::new("aborts", 1, 1), &[("share.isolation.level", "read_committed")])?;
    configure_group(cluster.bootstrap(), "uncommitted", &[("share.auto.offset.reset", "earliest")])?;
    let mut uncommitted = ShareMember::join(cluster.bootstrap(), "uncommitted", "first", "aborts")?;
    let producer = producer(cluster, "aborts")?;
    // Each round writes a record of a transaction, a plain record, and a marker.
    for (first, commits) in [(0, false), (3, true), (6, false)] {
        producer.begin_transaction()?;
        send(&producer, "aborts", 0, "job")?;
        producer.flush(TIMEOUT)?;
        produce(cluster, "aborts", 1)?;
        ensure_eq!(take(&mut uncommitted, 2)?, [(first, 1), (first + 1, 1)]);
        uncommitted.acknowledge(first, first + 1, ACCEPT)?;
        ensure_eq!(committed.fetch(10)?.len(), 0, "the transaction is open");
        if commits {
            producer.commit_transaction(TIMEOUT)?;
            ensure_eq!(take(&mut committed, 1)?, [(first, 1)]);
        } else {
            producer.abort_transaction(TIMEOUT)?;
        }
        ensure_eq!(take(&mut committed, 1)?, [(first + 1, 1)]);
        committed.acknowledge(first, first + 1, ACCEPT)?;
    }
    Ok(())
}

fn retention(cluster: &Cluster) -> anyhow::Result<()> {
    let mut member = queue(cluster, &segmented("expiring"), &[])?;
    produce_old(cluster, "expiring", 5, &["a", "b", "c"])?;
    produce_old(cluster, "expiring", 0, &["d"])?;
    ensure_eq!(take(&mut member, 2)?, [(0, 1), (1, 1)]);
    let mut client = cluster.client();
    crate::protocol::compaction::alter_topic(
        &mut client,
        cluster.bootstrap(),
        "expiring",
        "retention.ms",
        &HOUR_MS.to_string(),
    )?;
    let connection = client.connection(cluster.bootstrap())?;
    wait_for("retention has passed the locks", TIMEOUT, || {
        Ok((connection.fetch("expiring", 0, 3, FetchOptions::default())?.log_start == 3).then_some(()))
    })?;
    ensure_eq!(member.try_acknowledge(&[(0, 1, &[ACCEPT, RELEASE])])?.code(), 0);
    ensure_eq!(take(&mut member, 1)?, [(3, 1)]);
    member.acknowledge(3, 3, ACCEPT)
}

fn tiers(cluster: &Cluster) -> anyhow::Result<()> {
    let topic = segmented("tiered").config("remote.storage.enable", true).config("local.retention.ms", HOUR_MS);
    let mut member = queue(cluster, &topic, &[])?;
    [5, 4, 0].into_iter().try_for_each(|hours| produce_old(cluster, "tiered", hours, &["a", "b"]))?;
    let dir = cluster.broker(1).partition_dir("tiered-0");
    wait_for("two segments are only in the store", TIMEOUT, || {
        Ok([0, 2].iter().all(|base| !dir.join(format!("{base:020}.log")).exists()).then_some(()))
    })?;
    // KAFKA-18936: a batch above MaxBytes is delivered, also from the store.
    let oversized = member.fetch_with(|request| {
        request.max_bytes = 1;
        request.max_wait_ms = i32::MAX;
    })?;
    ensure_eq!(delivered(&oversized)?.iter().flat_map(|delivered| &delivered.record).count(), 2);
    member.acknowledge(1, 1, RELEASE)?;
    ensure_eq!(take(&mut member, 5)?, [(1, 2), (2, 1), (3, 1), (4, 1), (5, 1)]);
    member.acknowledge(0, 5, ACCEPT)?;

    configure_group(
        cluster.bootstrap(),
        "scanning",
        &[("share.auto.offset.reset", "earliest"), ("odradek.share.delay.enable", "true")],
    )?;
    let mut scanning = ShareMember::join(cluster.bootstrap(), "scanning", "first", "tiered")?;
    ensure_eq!(take(&mut scanning, 6)?, Vec::from_iter((0..6).map(|offset| (offset, 1))));
    scanning.acknowledge(0, 5, ACCEPT)
}

fn start_offsets(cluster: &Cluster) -> anyhow::Result<()> {
    for (name, reset, first) in
        [("latest", "latest", 2), ("recent", "by_duration:PT3H", 1), ("none", "by_duration:PT1H", 2)]
    {
        let mut member = queue(cluster, &NewTopic::new(name, 1, 1), &[("share.auto.offset.reset", reset)])?;
        [4, 2].into_iter().try_for_each(|hours| produce_old(cluster, name, hours, &["a"]))?;
        // The first fetch fixes the start offset. Only a loaded share partition knows that offset 0 is below it.
        let early = member.fetch(1)?.len();
        wait_for("the start offset is fixed", TIMEOUT, || member.acknowledge(0, 0, ACCEPT).map(Some))?;
        produce(cluster, name, 1)?;
        ensure_eq!(take(&mut member, 3 - first - early)?.last(), Some(&(2, 1)), "{reset}");
        member.acknowledge(first as i64, 2, ACCEPT)?;
    }
    Ok(())
}
