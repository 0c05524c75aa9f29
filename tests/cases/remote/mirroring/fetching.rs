//! The leaders' fetches from a source: its elections and outages, damaged batches, the throttle, and the brokers' metrics.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::free_port;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::{Client, Cluster, Spec, ensure_eq, http, wait_for};

use super::kafka::SMALL_KAFKA;
use super::{LIMIT, ServedLog, await_equal, await_status, create, small, with_clusters};
use crate::clients::rereading;
use crate::values;

const TOPIC: &str = "orders";

fn with_metrics() -> Spec {
    small(1).set_broker(1, "odradek.metrics.listener", format!("127.0.0.1:{}", free_port()))
}

fn await_metric(target: &Cluster, name: &str, is_expected: impl Fn(f64) -> bool) -> anyhow::Result<()> {
    let series = format!("odradek_mirror_{name}{{mirror=\"m\"}} ");
    wait_for(name, LIMIT, || {
        let text = http::get(&target.broker(1).metrics_address()?, "/metrics", &[])?.text()?;
        let value = text.lines().find_map(|line| line.strip_prefix(&series)).context("no series")?;
        ensure!(is_expected(value.parse()?), "it is {value}");
        Ok(Some(()))
    })
}

fn await_copy(source: &Cluster, target: &Cluster) -> anyhow::Result<Vec<ServedLog>> {
    await_equal(source.bootstrap(), target.bootstrap(), TOPIC)
}

fn produce(source: &Cluster, partition: i32) -> anyhow::Result<()> {
    source.client().produce(TOPIC, partition, &values("order", 5, 100)).map(drop)
}

#[test]
fn a_copy_shows_which_records_its_source_has_lost() {
    with_clusters(small(1), small(1), |source, target| {
        rereading::lose_records(source)?;
        create(target, source.bootstrap(), rereading::TOPIC)?;
        await_equal(source.bootstrap(), target.bootstrap(), rereading::TOPIC)?;
        ensure_eq!(rereading::empty_batches(target)?, rereading::empty_batches(source)?);
        for cluster in [source, target] {
            let consumed = cluster.cli().run(&format!("consume {} --from-beginning -e", rereading::TOPIC))?;
            for words in ["offsets 2 to 2 are missing", "offsets 6 to 6 are missing", "no records at 3 offsets"] {
                consumed.expect(1, words)?;
            }
        }
        target.cli().says("mirror promote m --quiet-for 100ms --execute", 0, "promoted")?;

        let topic = rereading::TOPIC;
        source.cli().ok(&format!("config set topic/{topic} cleanup.policy=compact min.compaction.lag.ms=3600000"))?;
        let consume = format!("consume {topic} --from-beginning -e");
        wait_for("the report for a compacted topic", LIMIT, || {
            source.cli().says(&consume, 0, "offsets 2 to 2 are missing, unless").map(Some)
        })
    });
}

/// They prove that a marker is gone, if its transaction is open in the copy.
#[test]
fn a_mirror_receives_the_emptied_markers_of_its_source() {
    with_clusters(small(2).set("log.cleaner.backoff.ms", 50), small(1), |source, target| {
        let values = rereading::age_topic(source)?;
        create(target, source.bootstrap(), rereading::TOPIC)?;
        await_equal(source.bootstrap(), target.bootstrap(), rereading::TOPIC)?;
        let empty = rereading::empty_batches(target)?;
        ensure_eq!(empty.iter().filter(|header| header.attributes.is_control()).count(), 2);
        let consumed = target.cli().ok(&format!("consume {} --from-beginning -e", rereading::TOPIC))?;
        ensure!(values.iter().all(|value| consumed.contains(value)), "{consumed}");
        Ok(())
    });
}

#[test]
fn leaders_follow_elections_and_outages_of_the_source_without_a_controller() {
    with_clusters(small(2), with_metrics(), |source, target| {
        source.client().create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2], &[2, 1]]))?;
        let copy_more = || {
            (0..2).try_for_each(|partition| produce(source, partition))?;
            await_copy(source, target)
        };
        // The mirror learns the other address from the source.
        create(target, source.broker(1).advertised(), TOPIC)?;
        copy_more()?;
        target.active_controller()?.kill()?;
        source.broker(1).kill()?;
        copy_more()?;

        source.broker(2).stop()?;
        await_metric(target, "troubled_partitions", |count| count == 2.0)?;
        await_metric(target, "lag_seconds", |seconds| seconds > 0.0)?;
        source.broker(2).start()?;
        let bytes: usize = copy_more()?.iter().flat_map(|log| &log.batches).map(Vec::len).sum();
        for name in ["troubled_partitions", "lag_seconds", "lag_records"] {
            await_metric(target, name, |value| value == 0.0)?;
        }
        await_metric(target, "fetched_bytes_total", |fetched| fetched >= bytes as f64)
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn a_damaged_batch_holds_only_its_partition_until_it_is_repaired() {
    // The source is Apache Kafka, which serves batches that have changed on its disk.
    let Some(tools) = KafkaTools::new() else { return };
    small(1).run(|target| {
        let source = KafkaNode::start(&tools, SMALL_KAFKA)?;
        let mut client = Client::new(&source.bootstrap);
        // In each partition but the last, one byte of the second batch: of its records, its leader epoch, and its offset.
        let damaged = [100, 13, 3];
        client.create_topic(&NewTopic::new(TOPIC, 4, 1))?;
        for batch in 0..12 {
            client.produce(TOPIC, batch % 4, &values("order", 5, 100))?;
        }
        let batch_bytes = ServedLog::read(&mut client, TOPIC, 0)?.batches[0].len() as u64;
        let flip = || {
            damaged.iter().enumerate().try_for_each(|(partition, at)| {
                let dir = source.data().join(format!("{TOPIC}-{partition}"));
                let file = OpenOptions::new().read(true).write(true).open(dir.join(format!("{:020}.log", 0)))?;
                let mut byte = [0];
                file.read_exact_at(&mut byte, batch_bytes + at)?;
                file.write_all_at(&[byte[0] ^ 1], batch_bytes + at)
            })
        };
        flip()?;
        create(target, &source.bootstrap, TOPIC)?;
        await_status(target, "offsets 5 to 9 are not copied: the record batch is corrupt")?;
        await_status(target, "the batch claims leader epoch 65536")?;
        client.produce(TOPIC, 3, &values("order", 5, 100))?;
        wait_for("the good batches", LIMIT, || {
            let ends = (0..4).map(|partition| target.client().end_offset(TOPIC, partition));
            ensure_eq!(ends.collect::<anyhow::Result<Vec<_>>>()?, [5, 5, 5, 20]);
            Ok(Some(()))
        })?;
        flip()?;
        await_equal(&source.bootstrap, target.bootstrap(), TOPIC).map(drop)
    });
}

#[test]
fn a_throttle_and_a_pause_hold_the_copy_and_new_addresses_continue_it() {
    with_clusters(small(2), with_metrics(), |source, target| {
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        for _ in 0..3 {
            source.client().produce(TOPIC, 0, &values("large", 1, 900_000))?;
        }
        // The first batch uses up a quarter of an hour.
        create(target, source.broker(1).advertised(), &format!("{TOPIC} --throttle 1KiB/s"))?;
        await_metric(target, "lag_records", |records| records == 2.0)?;
        await_metric(target, "lag_seconds", |seconds| seconds > 1.0)?;
        ensure_eq!(target.client().end_offset(TOPIC, 0)?, 1);
        target.cli().ok("mirror throttle m off")?;
        await_copy(source, target)?;
        await_metric(target, "lag_seconds", |seconds| seconds == 0.0)?;

        target.cli().ok("mirror pause m")?;
        await_metric(target, "lag_seconds", |seconds| seconds > 0.0)?;
        produce(source, 0)?;
        await_metric(target, "lag_seconds", |seconds| seconds > 3.0)?;
        ensure_eq!(target.client().end_offset(TOPIC, 0)?, 3);
        target.cli().ok("mirror resume m")?;
        await_copy(source, target)?;

        target.cli().ok(&format!("mirror alter m --source {}", source.broker(2).advertised()))?;
        produce(source, 0)?;
        await_copy(source, target).map(drop)
    });
}

#[test]
fn an_unclean_election_at_the_source_stops_the_topic_and_deletes_nothing() {
    with_clusters(small(2), small(1), |source, target| {
        let topic = NewTopic::assigned(TOPIC, &[&[1, 2]]).config("unclean.leader.election.enable", true);
        source.client().create_topic(&topic)?;
        produce(source, 0)?;
        create(target, source.bootstrap(), TOPIC)?;
        source.broker(2).stop()?;
        produce(source, 0)?;
        let copied = await_copy(source, target)?;
        // The other history grows beyond the copy before the mirror sees it, so only the epochs differ.
        target.cli().ok("mirror pause m")?;
        source.broker(1).kill()?;
        source.broker(2).start()?;
        (0..2).try_for_each(|_| produce(source, 0))?;
        target.cli().ok("mirror resume m")?;
        await_status(target, "stopped")?;
        await_status(target, "from offset 5 to 9")?;
        ensure_eq!(&ServedLog::read(&mut target.client(), TOPIC, 0)?, &copied[0]);
        Ok(())
    });
}
