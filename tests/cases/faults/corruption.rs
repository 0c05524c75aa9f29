//! Corrupt and missing segments: they are not served, another replica leads, and the damaged one is repaired.

pub mod damage;
mod every_file;
mod failing_disk;
mod internal_topics;
mod load;
mod moves;
mod reports;
mod unreadable;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{Connection, FetchOptions, NewTopic};
use odradek_tests::install::tool;
use odradek_tests::secure::{Login, Security};
use odradek_tests::wire::{StoredRecord, batches};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};

use self::damage::{Damage, overwrite, segments};
use crate::remote::tiering::files;
use crate::values;

const LIMIT: Duration = Duration::from_secs(60);
const RECORDS: usize = 1_200;
/// A segment has three batches of 40 records.
const SEGMENT_BYTES: usize = 16_384;

/// Only readers and commands find damage.
fn without_scrub(brokers: u16) -> Spec {
    Spec::new(1, brokers)
        .set("odradek.scrub.interval.ms", 0)
        .set("odradek.repair.partitions.per.day", 1_000)
        .set("odradek.metrics.listener", "127.0.0.1:0")
}

fn with_scrub(brokers: u16) -> Spec {
    without_scrub(brokers).set("odradek.scrub.interval.ms", 1_000).set("odradek.scrub.bytes.per.second", 1 << 30)
}

fn written() -> Vec<Vec<u8>> {
    values("amount=1000", RECORDS, 100)
}

/// Creates a topic of one partition with ten segments, which the first of these brokers leads.
pub fn fill(cluster: &Cluster, topic: &str, replicas: &[i32]) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned(topic, &[replicas]).config("internal.segment.bytes", SEGMENT_BYTES))?;
    client.wait_isr(topic, 0, replicas)?;
    written().chunks(40).try_for_each(|batch| client.produce(topic, 0, batch).map(drop))
}

fn check_records(found: &[StoredRecord]) -> anyhow::Result<()> {
    ensure_eq!(found.len(), RECORDS);
    for ((record, value), offset) in found.iter().zip(written()).zip(0..) {
        ensure_eq!((record.offset, &record.value), (offset, &value));
    }
    Ok(())
}

/// The committed records of one broker's replica, whether or not it leads.
fn read_replica(cluster: &Cluster, broker: i32, topic: &str, partition: i32) -> anyhow::Result<Vec<StoredRecord>> {
    let mut client = cluster.client();
    let connection = client.connection(&cluster.broker(broker).address)?;
    let mut records = Vec::new();
    let mut next = 0;
    loop {
        let fetched =
            connection.fetch(topic, partition, next, FetchOptions { wait_ms: 0, ..FetchOptions::default() })?;
        ensure_eq!(fetched.error, 0, "broker {broker} at offset {next} of {topic}-{partition}");
        records.extend(fetched.records(next)?);
        match batches(&fetched.data)?.last() {
            Some(last) => next = last.last_offset + 1,
            None => return Ok(records),
        }
    }
}

/// Waits until these replicas have all records of [`fill`], and nothing is marked.
pub fn wait_whole(cluster: &Cluster, topic: &str, replicas: &[i32]) -> anyhow::Result<()> {
    wait_for(&format!("{topic} is whole"), LIMIT, || {
        replicas.iter().try_for_each(|broker| check_records(&read_replica(cluster, *broker, topic, 0)?))?;
        cluster.cli().ok(&format!("topic verify {topic}")).map(Some)
    })
    .map(drop)
}

/// Asks for another preferred leader, and an election. A replica that is marked already may be passed over.
fn offer_leadership(cluster: &Cluster, topic: &str, replicas: &str) -> anyhow::Result<()> {
    cluster.cli().ok(&format!("reassign run {topic}:0={replicas}"))?;
    cluster.cli().run(&format!("elect preferred {topic}")).map(drop)
}

fn check_no_loss(cluster: &Cluster) -> anyhow::Result<()> {
    wait_for("the cluster is healthy", LIMIT, || cluster.cli().says("status", 0, "all data is safe").map(Some))
}

#[test]
fn damage_on_the_disk_of_a_leader_is_never_served_and_is_repaired() {
    without_scrub(3).run(|cluster| {
        for damage in Damage::ALL {
            fill(cluster, damage.name(), &[1, 2, 3])?;
        }
        cluster.broker(1).stop()?;
        for damage in Damage::ALL {
            damage.apply(&segments(cluster, 1, damage.name(), 0)?[3])?;
        }
        cluster.broker(1).start()?;
        let mut client = cluster.client();
        for topic in Damage::ALL.map(Damage::name) {
            client.wait_isr(topic, 0, &[1, 2, 3])?;
            offer_leadership(cluster, topic, "1,2,3")?;
            // This client fails at a wrong checksum, and would not notice a gap.
            check_records(&client.read_all(topic, 0, 0)?)?;
            wait_whole(cluster, topic, &[1, 2, 3])?;
        }
        check_no_loss(cluster)
    });
}

#[test]
fn consume_prints_every_record_although_the_leaders_page_cache_is_corrupt() {
    without_scrub(2).run(|cluster| {
        for damage in Damage::ALL {
            let topic = damage.name();
            fill(cluster, topic, &[1, 2])?;
            damage.apply(&segments(cluster, 1, topic, 0)?[3])?;
            let consumed = cluster.cli().run(&format!("consume {topic} --from-beginning --exit-at-end"))?;
            ensure_eq!(consumed.code, Some(0), "{topic}: {}", consumed.err);
            ensure_eq!(Vec::from_iter(consumed.out.lines().map(|line| line.as_bytes().to_vec())), written(), "{topic}");
            wait_whole(cluster, topic, &[1, 2])?;
        }
        check_no_loss(cluster)
    });
}

/// The page cache has the altered byte, as it has after an eviction and a read by another program.
#[test]
fn an_altered_record_in_the_page_cache_is_not_served() {
    /// Longer than a broker trusts the records that it has written.
    const AGE: Duration = Duration::from_millis(3_100);
    without_scrub(1).run(|cluster| {
        for (topic, value_bytes, age) in [("small", 100, Duration::ZERO), ("large", 10_000, AGE)] {
            let mut client = cluster.client();
            client.create_topic(&NewTopic::assigned(topic, &[&[1]]))?;
            let written = values("amount=1000", 20, value_bytes);
            client.produce(topic, 0, &written)?;
            ensure_eq!(client.read_all(topic, 0, 0)?.len(), written.len());

            let segment = segments(cluster, 1, topic, 0)?.swap_remove(0);
            let amount = std::fs::read(&segment)?.windows(4).position(|bytes| bytes == b"1000").context("an amount")?;
            overwrite(&segment, amount, b"9")?;
            std::thread::sleep(age);
            for _ in 0..10 {
                // The broker closes the connection if it finds the corruption while it sends.
                let mut connection = Connection::open(&cluster.broker(1).address)?;
                let fetched = connection.fetch(topic, 0, 0, FetchOptions::default());
                let data = fetched.map(|fetched| fetched.data).unwrap_or_default();
                ensure!(!data.windows(11).any(|bytes| bytes == b"amount=9000"), "{topic} has served it");
            }
            wait_for("status shows it", LIMIT, || cluster.cli().says("status", 1, topic).map(Some))?;
        }
        Ok(())
    });
}

/// The recipe of `docs/guide/corruption.md`. kcat verifies no checksums.
#[test]
fn kcat_gets_every_record_right_after_a_segment_was_overwritten() {
    let Some(kcat) = tool("kcat") else { return };
    without_scrub(3).run(|cluster| {
        cluster.cli().ok("topic create orders --assignment 1:2:3 --config segment.bytes=1048576")?;
        let written = Vec::from_iter((1..=200_000).map(|number| number.to_string()));
        for batch in written.chunks(10_000) {
            cluster.client().produce(
                "orders",
                0,
                &Vec::from_iter(batch.iter().map(|value| value.clone().into_bytes())),
            )?;
        }
        overwrite(&segments(cluster, 1, "orders", 0)?[0], 5_000, b"CORRUPT!")?;

        let mut consume = std::process::Command::new(kcat);
        consume.args(["-C", "-b", cluster.bootstrap(), "-t", "orders", "-e", "-q"]);
        let consumed = odradek_tests::cli::CliOutput::of(consume)?;
        ensure!(consumed.out.lines().eq(&written), "kcat has printed other records: {}", consumed.err);
        check_no_loss(cluster)
    });
}

/// Cuts the last segment of broker 1 inside its last page, which stays in the page cache.
fn cut_active_segment(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    let active = segments(cluster, 1, topic, 0)?.pop().context("a segment")?;
    let end: usize = batches(&std::fs::read(&active)?)?.iter().map(|batch| batch.bytes.len()).sum();
    Ok(std::fs::File::options().write(true).open(active)?.set_len(end as u64 - 1)?)
}

#[test]
fn a_consumer_or_a_follower_makes_a_leader_find_that_its_active_segment_is_cut() {
    without_scrub(3).run(|cluster| {
        fill(cluster, "consumed", &[1, 2])?;
        cut_active_segment(cluster, "consumed")?;
        let consumed = cluster.cli().ok("consume consumed --from-beginning --exit-at-end")?;
        ensure_eq!(consumed.lines().count(), RECORDS);
        ensure_eq!(cluster.client().leader("consumed", 0)?.0, 2);
        wait_whole(cluster, "consumed", &[1, 2])?;

        fill(cluster, "copied", &[1, 2])?;
        cut_active_segment(cluster, "copied")?;
        cluster.cli().ok("reassign run copied:0=1,2,3")?;
        cluster.client().wait_isr("copied", 0, &[1, 2, 3])?;
        wait_whole(cluster, "copied", &[1, 2, 3])?;
        check_no_loss(cluster)
    });
}

#[test]
fn a_leader_finds_that_its_active_segment_is_cut_while_it_sends_with_tls() {
    without_scrub(2).secured(Security::closed()).run(|cluster| {
        let admin = cluster.secured().client_properties(&Login::certificate("admin")).map(Cli::logged_in)?;
        admin.ok("topic create orders --assignment 1:2")?;
        admin.ok("perf produce orders --records 100 --record-bytes 10")?;
        cut_active_segment(cluster, "orders")?;
        admin.ok("consume orders --from-beginning --exit-at-end")?;
        wait_for("the replica is repaired", LIMIT, || {
            admin.says("status", 0, "has repaired 1 corrupt replica").map(Some)
        })
    });
}

#[test]
fn a_new_replica_copies_no_damage_and_catches_up() {
    without_scrub(3).run(|cluster| {
        for damage in Damage::ALL {
            let topic = damage.name();
            fill(cluster, topic, &[1, 2])?;
            damage.apply(&segments(cluster, 1, topic, 0)?[3])?;
            // The only whole replica leaves.
            cluster.cli().ok(&format!("reassign run {topic}:0=1,3"))?;
            cluster.client().wait_isr(topic, 0, &[1, 3])?;
            wait_whole(cluster, topic, &[1, 3])?;
        }
        check_no_loss(cluster)
    });
}

#[test]
fn a_follower_with_unknown_damage_is_repaired_before_it_becomes_the_only_replica() {
    without_scrub(2).run(|cluster| {
        for damage in Damage::ALL {
            let topic = damage.name();
            fill(cluster, topic, &[1, 2])?;
            damage.apply(&segments(cluster, 2, topic, 0)?[3])?;
            cluster.cli().ok(&format!("reassign run {topic}:0=2"))?;
            cluster.client().wait_isr(topic, 0, &[2])?;
            wait_whole(cluster, topic, &[2])?;
        }
        Ok(())
    });
}

#[test]
fn two_replicas_with_the_same_unknown_damage_are_repaired_before_the_third_is_removed() {
    without_scrub(3).run(|cluster| {
        for damage in Damage::ALL {
            let topic = damage.name();
            fill(cluster, topic, &[3, 2, 1])?;
            for broker in [1, 2] {
                damage.apply(&segments(cluster, broker, topic, 0)?[3])?;
            }
            cluster.cli().ok(&format!("reassign run {topic}:0=1,2"))?;
            cluster.client().wait_isr(topic, 0, &[1, 2])?;
            // The high watermark of a former follower lags by one fetch. No replica is left from which lost records could return.
            wait_whole(cluster, topic, &[1, 2])?;
        }
        Ok(())
    });
}

#[test]
fn the_scrub_repairs_replicas_that_are_all_damaged_in_different_places() {
    with_scrub(3).run(|cluster| {
        fill(cluster, "orders", &[1, 2, 3])?;
        let mut damaged = Vec::new();
        cluster.brokers().try_for_each(|broker| broker.pause())?;
        for (broker, damage, segment) in [
            (1, Damage::ZeroedBlock, 2),
            (2, Damage::BaseOffset, 3),
            (3, Damage::MissingSegment, 4),
            (1, Damage::FlippedBit, 5),
        ] {
            let path = segments(cluster, broker, "orders", 0)?.swap_remove(segment);
            damaged.push((std::fs::read(&path)?, path.clone()));
            damage.apply(&path)?;
        }
        cluster.brokers().try_for_each(|broker| broker.resume())?;
        // No client reads meanwhile.
        wait_for("the scrubs have found all damage", LIMIT, || {
            for (original, path) in &damaged {
                let stored = files(path.parent().unwrap_or(path), "log")?.into_iter().map(std::fs::read);
                let stored = stored.collect::<Result<Vec<_>, _>>()?.concat();
                ensure!(stored.windows(original.len()).any(|bytes| bytes == original), "{}", path.display());
            }
            Ok(Some(()))
        })?;
        wait_whole(cluster, "orders", &[1, 2, 3])?;
        check_no_loss(cluster)
    });
}

#[test]
fn records_that_no_replica_has_enter_the_ledger_and_fail_consume() {
    without_scrub(2).run(|cluster| {
        fill(cluster, "orders", &[1, 2])?;
        for broker in [1, 2] {
            Damage::FlippedBit.apply(&segments(cluster, broker, "orders", 0)?[3])?;
        }
        cluster.cli().says("topic verify orders", 1, "2 replicas are corrupt")?;
        wait_for("the loss is recorded", LIMIT, || cluster.cli().says("status", 1, "records are lost").map(Some))?;
        wait_for("the marks have ended", LIMIT, || cluster.cli().ok("topic verify orders").map(Some))?;
        let consumed = cluster.cli().run("consume orders --from-beginning --exit-at-end")?;
        consumed.expect(1, "orders-0: offsets 400 to 439 are missing")?;
        ensure_eq!(consumed.out.lines().count(), RECORDS - 40);
        Ok(())
    });
}

#[test]
fn uploads_go_on_after_a_repair() {
    let store = tempfile::tempdir().expect("a directory");
    let spec = without_scrub(2)
        .set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("file://{}", store.path().display()))
        .set("remote.log.manager.task.interval.ms", 100)
        .set("log.retention.check.interval.ms", 100);
    spec.run(|cluster| {
        fill(cluster, "orders", &[1, 2])?;
        Damage::FlippedBit.apply(&segments(cluster, 1, "orders", 0)?[3])?;
        cluster.cli().ok("config set topic/orders remote.storage.enable=true local.retention.ms=1")?;
        wait_for("the closed segments are in the store alone", LIMIT, || {
            [1, 2].into_iter().try_fold(Some(()), |done, broker| {
                let left = segments(cluster, broker, "orders", 0)?;
                ensure!(left.len() <= 2, "{left:?}");
                Ok(done)
            })
        })?;
        check_records(&cluster.client().read_all("orders", 0, 0)?)?;
        check_no_loss(cluster)
    });
}
