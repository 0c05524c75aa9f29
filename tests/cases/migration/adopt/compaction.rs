//! Logs that Apache Kafka has compacted. Its cleaner leaves holes between segments, and each replica is compacted at its own times.
//! Such holes are not damage, and real damage beside them is repaired as in any other log.
//!
//! ```text
//! segment     0          8          16         24         32         40
//! broker 1    -xxxxx--   xxxxxx--   xxxxxx--   xxxxxxx-   -xxxxxx-   xxxxxxxx     compacted twice
//! broker 2    -xxxxxx-   xxxxxxx-   xxxxxxx-   xxxxxxx-   xxxxxxxx   xxxxxxxx     compacted once
//! ```

use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::history::stored_batches;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::process::run_ok;
use odradek_tests::wire::{error, now_ms, resource};
use odradek_tests::{Client, Cluster, Spec, ensure_eq, wait_for};

use super::{LIMIT, adopt, json};

const COMPACTED: &str = "compacted";
/// Its `cleanup.policy` is changed back to `delete` before the adoption.
const REVERTED: &str = "reverted";
/// It has a replica only on broker 1.
const SOLE: &str = "sole";

/// A segment has eight batches of one record. Enough of them survive that Kafka's cleaner merges no segments.
const SEGMENT_BYTES: usize = 9_000;
const VALUE_BYTES: usize = 1_000;
/// These keys are written first, each at the offset of its number.
const KEYS: Range<i64> = 0..48;
/// The keys that are written again before the first compaction, and before the second one.
const UPDATES: [&[i64]; 2] = [&[0, 7, 15, 23, 31], &[6, 14, 22, 32, 39]];
/// Each round of updates is followed by new keys, which close the segments that have the updates.
const ROUND_RECORDS: i64 = 17;
const LOG_END: i64 = KEYS.end + 2 * ROUND_RECORDS;

const COMPACTION_LAG: &str = "log.cleaner.min.compaction.lag.ms";
const DAY_MS: &str = "86400000";

#[derive(Clone, Copy)]
enum Damage {
    /// In the last batch of the segment at offset 8.
    FlippedBitBeforeHole,
    /// The segment at offset 16, which has a hole on either side.
    RemovedSegment,
}

/// The damaged broker and the damage, by partition.
const DAMAGES: [(i32, Damage); 4] = [
    (1, Damage::FlippedBitBeforeHole),
    (1, Damage::RemovedSegment),
    (2, Damage::FlippedBitBeforeHole),
    (2, Damage::RemovedSegment),
];

struct TestPartition {
    topic: &'static str,
    index: i32,
    replicas: &'static [i32],
}

impl TestPartition {
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for (topic, count, replicas) in [(COMPACTED, 4, &[1, 2][..]), (REVERTED, 4, &[1, 2]), (SOLE, 2, &[1])] {
            all.extend((0..count).map(|index| Self { topic, index, replicas }));
        }
        all
    }

    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }
}

#[test]
#[ignore = "long: two JVMs, and several restarts"]
fn holes_that_apache_kafka_has_left_are_not_damage() {
    let Some(tools) = KafkaTools::new() else { return };
    let mut first = KafkaNode::start(&tools, &[]).expect("Apache Kafka starts");
    let mut second = first.join(&tools, 2).expect("a second broker starts");
    let data = [first.data(), second.data()];
    let data = [data[0].as_path(), data[1].as_path()];
    let spec = Spec::new(1, 2)
        .set("odradek.scrub.interval.ms", 1_000)
        .set_broker(1, "log.dirs", data[0].display())
        .set_broker(2, "log.dirs", data[1].display());

    let prepare = |cluster: &Cluster| {
        compact_differently(&first.bootstrap, data)?;
        second.stop()?;
        first.stop()?;
        run_ok(adopt(cluster, &[]), LIMIT).map(drop)
    };
    spec.run_prepared(prepare, |cluster| {
        check_no_findings(cluster, data)?;
        restart_brokers(cluster, || Ok(()))?;
        check_no_findings(cluster, data)?;

        restart_brokers(cluster, || damage_partitions(data))?;
        wait_for("the damage is repaired", LIMIT * 2, || check_repaired(cluster, data).map(Some))?;
        check_ledger(cluster)
    });
}

fn compact_differently(kafka: &str, data: [&Path; 2]) -> anyhow::Result<()> {
    let mut client = Client::new(kafka);
    client.limit = LIMIT;
    wait_for("both brokers", LIMIT, || Ok((client.metadata(None)?.brokers.len() == 2).then_some(())))?;
    configure(&mut client, kafka, (resource::BROKER, ""), ("log.cleaner.backoff.ms", "200"))?;
    for partitions in TestPartition::all().chunk_by(|a, b| a.topic == b.topic) {
        let assignment = Vec::from_iter(partitions.iter().map(|partition| partition.replicas));
        let topic = NewTopic::assigned(partitions[0].topic, &assignment)
            .config("cleanup.policy", "compact")
            .config("min.cleanable.dirty.ratio", 0.01)
            .config("internal.segment.bytes", SEGMENT_BYTES);
        client.create_topic(&topic)?;
    }

    produce(&mut client, KEYS)?;
    produce(&mut client, round_keys(0))?;
    wait_for("both brokers have compacted", LIMIT, || check_compactions(data, [1, 1]).map(Some))?;

    // Broker 2 stops compacting. It has applied that config once it serves a topic that was created later.
    let second = client.metadata(None)?.brokers.remove(&2).context("broker 2")?;
    configure(&mut client, &second, (resource::BROKER, "2"), (COMPACTION_LAG, DAY_MS))?;
    client.create_topic(&NewTopic::assigned("later", &[&[2]]))?;
    produce(&mut client, round_keys(1))?;
    wait_for("broker 1 has compacted again", LIMIT, || check_compactions(data, [2, 1]).map(Some))?;

    // Our own cleaner would close the holes.
    configure(&mut client, kafka, (resource::BROKER, ""), (COMPACTION_LAG, DAY_MS))?;
    configure(&mut client, kafka, (resource::TOPIC, REVERTED), ("cleanup.policy", "delete"))
}

fn configure(client: &mut Client, address: &str, resource: (i8, &str), config: (&str, &str)) -> anyhow::Result<()> {
    let (code, message) = client.connection(address)?.alter_config(resource, config, false)?;
    ensure_eq!(code, error::NONE, "{config:?}: {message}");
    Ok(())
}

fn round_keys(round: usize) -> impl Iterator<Item = i64> + Clone {
    let new_keys = KEYS.end + round as i64 * ROUND_RECORDS..;
    UPDATES[round].iter().copied().chain(new_keys).take(ROUND_RECORDS as usize)
}

/// Writes a batch for each key to all partitions.
fn produce(client: &mut Client, keys: impl Iterator<Item = i64> + Clone) -> anyhow::Result<()> {
    for partition in TestPartition::all() {
        client.wait_isr(partition.topic, partition.index, partition.replicas)?;
        for key in keys.clone() {
            let mut batch = RecordBatchBuilder::new();
            batch.append(Timestamp(now_ms()), Some(&key.to_be_bytes()), Some(&[b'v'; VALUE_BYTES]));
            client.produce_batch(partition.topic, partition.index, &batch.build().context("a batch")?)?;
        }
    }
    Ok(())
}

/// The offsets before `end` that this number of compactions leaves.
fn surviving_offsets(compactions: usize, end: i64) -> Vec<i64> {
    let removed = UPDATES[..compactions].concat();
    (0..end).filter(|offset| !removed.contains(offset)).collect()
}

/// Checks how often each broker has compacted its replicas, by the offsets in their files.
fn check_compactions(data: [&Path; 2], compactions: [usize; 2]) -> anyhow::Result<()> {
    for partition in TestPartition::all() {
        for (dir, compactions) in data.into_iter().zip(compactions).take(partition.replicas.len()) {
            let dir = dir.join(partition.name());
            let offsets = Vec::from_iter(stored_batches(&dir)?.into_keys().filter(|offset| KEYS.contains(offset)));
            ensure_eq!(offsets, surviving_offsets(compactions, KEYS.end), "{}", dir.display());
        }
    }
    Ok(())
}

fn restart_brokers(cluster: &Cluster, while_stopped: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    cluster.brokers().try_for_each(|broker| broker.stop().map(drop))?;
    while_stopped()?;
    cluster.start_all()?;
    cluster.wait_served()
}

/// Checks that neither the scrub, consumers nor `topic verify` find damage, and that no replica has changed.
fn check_no_findings(cluster: &Cluster, data: [&Path; 2]) -> anyhow::Result<()> {
    wait_for_scrubs(cluster)?;
    check_events(cluster)?;

    let mut client = cluster.client();
    for partition in TestPartition::all() {
        let leader = client.wait_isr(partition.topic, partition.index, partition.replicas)?.leader;
        let records = client.read_all(partition.topic, partition.index, 0)?;
        let offsets = Vec::from_iter(records.iter().map(|record| record.offset));
        let compactions = if leader == 1 { 2 } else { 1 };
        ensure_eq!(offsets, surviving_offsets(compactions, LOG_END), "{} on broker {leader}", partition.name());
    }
    verify_topics(cluster)?;

    check_events(cluster)?;
    ensure_eq!(ledger(cluster)?, []);
    check_compactions(data, [2, 1])
}

fn check_events(cluster: &Cluster) -> anyhow::Result<()> {
    for broker in cluster.brokers() {
        let log = broker.log_text();
        let events = ["log.damaged", "log.copied_again", "index.damaged", " repair."];
        let findings = Vec::from_iter(log.lines().filter(|line| events.iter().any(|event| line.contains(event))));
        ensure!(findings.is_empty(), "{}:\n{}", broker.name, findings.join("\n"));
    }
    Ok(())
}

/// Waits until each broker has completed a scrub that began after this call, which is the second one that ends.
fn wait_for_scrubs(cluster: &Cluster) -> anyhow::Result<()> {
    for _ in 0..2 {
        let since = now_ms();
        wait_for("a scrub of each directory", LIMIT, || {
            let report = json(cluster, "broker log-dirs")?;
            let directories = report["directories"].as_array().context("directories")?;
            let ends = directories.iter().map(|directory| directory["integrity"]["last_scrub_timestamp_ms"].as_i64());
            Ok((ends.min().flatten() > Some(since)).then_some(()))
        })?;
    }
    Ok(())
}

fn verify_topics(cluster: &Cluster) -> anyhow::Result<()> {
    let verify = |topic| cluster.cli().says(&format!("topic verify {topic}"), 0, "intact");
    [COMPACTED, REVERTED, SOLE].into_iter().try_for_each(verify)
}

fn damage_partitions(data: [&Path; 2]) -> anyhow::Result<()> {
    for partition in TestPartition::all() {
        let (broker, damage) = DAMAGES[partition.index as usize];
        let segment = |base: i64| data[broker as usize - 1].join(partition.name()).join(format!("{base:020}.log"));
        match damage {
            Damage::FlippedBitBeforeHole => {
                let mut bytes = fs::read(segment(8))?;
                let position = bytes.len() - 10;
                bytes[position] ^= 8;
                fs::write(segment(8), bytes)?;
            }
            Damage::RemovedSegment => {
                for extension in ["log", "index", "timeindex"] {
                    fs::remove_file(segment(16).with_extension(extension))?;
                }
            }
        }
    }
    Ok(())
}

/// Checks that every replica that had a peer has the latest record of each key again.
fn check_repaired(cluster: &Cluster, data: [&Path; 2]) -> anyhow::Result<()> {
    for partition in TestPartition::all().into_iter().filter(|partition| partition.topic != SOLE) {
        for dir in data.map(|dir| dir.join(partition.name())) {
            let stored = stored_batches(&dir)?;
            let mut missing = surviving_offsets(2, LOG_END);
            missing.retain(|offset| !stored.contains_key(offset));
            ensure!(missing.is_empty(), "{} lacks the offsets {missing:?}", dir.display());
        }
        cluster.client().wait_isr(partition.topic, partition.index, partition.replicas)?;
    }
    verify_topics(cluster)
}

/// Checks that only the sole replicas have lost records, and that the holes beside them do not count as lost.
fn check_ledger(cluster: &Cluster) -> anyhow::Result<()> {
    let lost = [13..14, 16..22];
    ensure_eq!(ledger(cluster)?, [(format!("{SOLE}-0"), lost[0].clone()), (format!("{SOLE}-1"), lost[1].clone())]);
    for (partition, lost) in (0..).zip(lost) {
        let mut expected = surviving_offsets(2, LOG_END);
        expected.retain(|offset| !lost.contains(offset));
        let records = cluster.client().read_all(SOLE, partition, 0)?;
        ensure_eq!(Vec::from_iter(records.iter().map(|record| record.offset)), expected);
    }
    Ok(())
}

/// The partition and the offsets of each entry of the data loss ledger, by partition.
fn ledger(cluster: &Cluster) -> anyhow::Result<Vec<(String, Range<i64>)>> {
    let report = json(cluster, "loss list --all")?;
    let mut entries = Vec::new();
    for loss in report["losses"].as_array().context("losses")? {
        let [from, to] = ["from_offset", "to_offset"].map(|field| loss[field].as_i64().unwrap_or(-1));
        entries.push((format!("{}-{}", loss["topic"].as_str().unwrap_or_default(), loss["partition"]), from..to));
    }
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(entries)
}
