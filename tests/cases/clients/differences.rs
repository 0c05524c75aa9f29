//! Every client library meets the deliberate differences from Kafka in quotas, writes, tiered storage and mirrors.

mod libraries;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::disk::SmallDisk;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

use self::libraries::{
    CLIENTS, LIMIT, TOPIC, check_consumer, check_producer, check_with_step, for_all_clients_at_once, for_each_client,
    run,
};
use super::rereading::move_leader;
use crate::faults::disks::restart_on;
use crate::monitoring::metrics::{Scrape, wait_value};

fn one_broker() -> Spec {
    Spec::new(1, 1).small_internal_topics().set("group.initial.rebalance.delay.ms", 0)
}

fn with_metrics() -> Spec {
    one_broker().set("odradek.metrics.listener", "127.0.0.1:0")
}

fn write(cluster: &Cluster, values: &[String]) -> anyhow::Result<()> {
    values.iter().try_for_each(|value| cluster.client().produce(TOPIC, 0, &[value.clone().into_bytes()]).map(drop))
}

fn segment_objects(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(segment_objects(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "segment") {
            found.push(path);
        }
    }
    Ok(found)
}

/// Six values of 10 kB, and `last`.
fn large_values() -> Vec<String> {
    (0..6).map(|digit| digit.to_string().repeat(10_000)).chain(["last".to_owned()]).collect()
}

/// Gives each client ID these quotas. Every client writes `values` to a topic of its own, all but the first and the last without
/// waiting, and then reads them from a common topic unless it is in `only_writing`. Returns the broker's metrics.
fn check_throttled(
    cluster: &Cluster,
    quotas: &str,
    values: &[String],
    only_writing: &[&str],
) -> anyhow::Result<Scrape> {
    for topic in CLIENTS.into_iter().chain([TOPIC]) {
        cluster.client().create_topic(&NewTopic::new(topic, 1, 1))?;
    }
    write(cluster, values)?;
    cluster.cli().ok("quota set --client-id odradek-tests consumer_byte_rate=1GiB/s request_percentage=1000")?;
    // The default also covers kafka-go, whose producer has an empty client ID.
    cluster.cli().ok(&format!("quota set --default-client-id {quotas}"))?;

    let [first, pipelined @ .., last] = values else { anyhow::bail!("too few values") };
    let pipelined = pipelined.join(" ");
    for_all_clients_at_once(|client| {
        check_producer(cluster, client, client, &[first, &pipelined, last].map(|line| (line.as_str(), true)))?;
        if only_writing.contains(&client) { Ok(()) } else { check_consumer(cluster, client, values) }
    })?;
    Scrape::of(cluster.broker(1))
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn throttled_clients_write_and_read_each_record_once() {
    run(with_metrics().set("quota.window.num", 2), |cluster| {
        let quotas = "producer_byte_rate=20000 consumer_byte_rate=20000";
        let metrics = check_throttled(cluster, quotas, &large_values(), &[])?;
        for quota in ["producer_byte_rate", "consumer_byte_rate"] {
            let selector = format!("odradek_quota_throttled_total{{quota={quota}}}");
            let throttled = metrics.select(&selector).filter(|sample| sample.value > 0.0);
            let throttled = Vec::from_iter(throttled.map(|sample| sample.labels.get("client_id")));
            ensure_eq!(throttled.len(), CLIENTS.len(), "{quota} has throttled {throttled:?}");
        }
        Ok(())
    });
}

/// Every request exceeds this quota, and is followed by a pause of one window. With a single window, its time is forgotten by then,
/// so that the next fetch gets records.
#[test]
#[ignore = "long: further clients and frameworks"]
fn clients_beyond_their_request_percentage_write_and_read_each_record_once() {
    run(with_metrics().set("quota.window.num", 1), |cluster| {
        let values = ["first", "second", "third", "last"].map(str::to_owned);
        // kafka-python sends no SyncGroup during a pause, and joins again instead. It reads nothing from Kafka either.
        let metrics = check_throttled(cluster, "request_percentage=0.000001", &values, &["kafka-python"])?;
        for (request, least_each) in [("Produce", 3), ("Fetch", 2)] {
            let pauses =
                metrics.sum(&format!("kafka_network_requestmetrics_throttletimems_count{{request={request}}}"))?;
            ensure!(
                pauses as usize >= least_each * CLIENTS.len(),
                "{pauses} responses to {request} had a throttle time"
            );
        }
        Ok(())
    });
}

/// The error is NOT_LEADER_OR_FOLLOWER up to Produce version 7. Batches that are in flight behind a refused one get the same.
#[test]
#[ignore = "long: further clients and frameworks"]
fn producers_retry_until_a_full_disk_has_room_again() {
    if !SmallDisk::is_available() {
        return;
    }
    run(with_metrics(), |cluster| {
        let broker = cluster.broker(1);
        let disk = SmallDisk::mount(cluster.scratch("disk")?, 48)?;
        let data = disk.path().join("data");
        fs::create_dir(&data)?;
        restart_on(cluster, 1, &[&data, &broker.data()])?;
        restart_on(cluster, 1, &[&data])?;
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        let values = large_values();
        write(cluster, &values)?;
        let refusals = || -> anyhow::Result<f64> {
            let metrics = Scrape::of(broker)?;
            let responses = metrics.select("kafka_network_requestmetrics_errors_total{request=Produce}");
            Ok(responses.filter(|sample| sample.labels["error"] != "NONE").map(|sample| sample.value).sum())
        };

        for_each_client(|client| {
            disk.fill()?;
            wait_value(broker, "odradek_log_directory_full", 1.0)?;
            let before = refusals()?;
            // kafka-python pipelines without idempotence, so that its retries may change the order.
            let lines = if client == "kafka-python" { values.clone() } else { vec![values.join(" ")] };
            let lines = Vec::from_iter(lines.iter().map(|line| (line.as_str(), true)));
            check_with_step(
                || check_producer(cluster, client, TOPIC, &lines),
                "a refused write",
                || Ok(refusals()? > before),
                || disk.clear(),
            )
        })
    });
}

/// Writes wait for the handover, so that producers without idempotence or with `acks=1` lose and repeat nothing either.
#[test]
#[ignore = "long: further clients and frameworks"]
fn producers_write_each_record_once_through_a_planned_leader_change() {
    run(Spec::new(1, 2).set("quota.window.num", 2), |cluster| {
        cluster.client().create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2]]))?;
        // This keeps a producer busy for several seconds on any machine.
        cluster.cli().ok("quota set --default-client-id producer_byte_rate=15000")?;
        let values = Vec::from_iter((0..600).map(|number| number.to_string()));
        let lines = Vec::from_iter(values.iter().map(|value| (value.as_str(), true)));
        for_each_client(|client| {
            let start = cluster.client().end_offset(TOPIC, 0)?;
            let written = || anyhow::Ok(cluster.client().end_offset(TOPIC, 0)? - start);
            check_with_step(
                || check_producer(cluster, client, TOPIC, &lines),
                "a first record",
                || Ok(written()? > 0),
                || {
                    move_leader(cluster, TOPIC)?;
                    ensure!(written()? < lines.len() as i64, "it has finished before the leader changed");
                    Ok(())
                },
            )
        })
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn producers_report_a_record_without_a_schema_and_continue() {
    run(one_broker().with_registry(), |cluster| {
        ensure_eq!(cluster.registry(1).register("orders-value", r#""string""#)?, 1);
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1).config("confluent.value.schema.validation", true))?;
        let values = [("plain", false), ("\0\0\0\0\x01a", true), ("\0\0\0\0\x02b", false), ("\0\0\0\0\x01c", true)];
        for_each_client(|client| check_producer(cluster, client, TOPIC, &values))
    });
}

/// Downloads outlast a fetch, so clients get empty responses, or NOT_LEADER_OR_FOLLOWER up to Fetch version 10.
#[test]
#[ignore = "long: further clients and frameworks"]
fn consumers_skip_nothing_while_the_object_store_is_slow_or_lacks_an_object() {
    let store = tempfile::tempdir().expect("a directory");
    let spec = one_broker()
        .set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("file://{}", store.path().display()))
        .set("remote.log.manager.task.interval.ms", 100)
        .set("log.retention.check.interval.ms", 100)
        .set("odradek.remote.max.loss.ms", -1)
        .set("remote.fetch.max.wait.ms", 1)
        .set("remote.log.manager.fetch.max.bytes.per.second", 20_000);
    run(spec, |cluster| {
        let topic = NewTopic::new(TOPIC, 1, 1).config("remote.storage.enable", true).config("segment.ms", 1);
        cluster.client().create_topic(&topic.config("local.retention.ms", 1))?;
        let values = large_values();
        write(cluster, &values)?;
        let first_segment = cluster.broker(1).partition_dir(&format!("{TOPIC}-0")).join(format!("{:020}.log", 0));
        wait_for("the first records are only remote", LIMIT, || Ok((!first_segment.exists()).then_some(())))?;
        let object = segment_objects(store.path())?.into_iter().min().context("an object")?;
        let hidden = cluster.scratch("hidden")?.join("object");
        fs::copy(&object, &hidden)?;
        let losses = || cluster.broker(1).log_text().matches("remote.object_lost").count();

        for_each_client(|client| {
            // This empties the cache.
            cluster.broker(1).stop()?;
            cluster.broker(1).start()?;
            cluster.wait_served()?;
            let before = losses();
            fs::remove_file(&object)?;
            // The broker logs the loss only after 3 s of failed reads.
            let outcome = check_with_step(
                || check_consumer(cluster, client, &values),
                "failed reads of the object",
                || Ok(losses() > before),
                || Ok(fs::copy(&hidden, &object).map(drop)?),
            );
            // These two pass the error to the application, and the program ends at it.
            let is_reported = |error: &anyhow::Error| error.to_string().contains("trying to access log file");
            if ["sarama", "kafka-go"].contains(&client) && outcome.as_ref().is_err_and(is_reported) {
                // The broker remembers a failed download for 500 ms.
                std::thread::sleep(Duration::from_secs(1));
                return check_consumer(cluster, client, &values);
            }
            outcome
        })
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn clients_read_a_mirrored_topic_and_write_to_it_only_after_its_promotion() {
    run(one_broker(), |source| {
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        let values = ["first", "last"].map(str::to_owned);
        write(source, &values)?;
        one_broker().run_beside(source, |copy| {
            copy.cli().ok(&format!("mirror create m --source {} --topics {TOPIC}", source.bootstrap()))?;
            wait_for("the copy", LIMIT, || Ok((copy.client().end_offset(TOPIC, 0)? == 2).then_some(())))?;
            for_each_client(|client| check_consumer(copy, client, &values))?;
            for_each_client(|client| check_producer(copy, client, TOPIC, &[("early", false)]))?;
            copy.cli().ok("mirror promote m --quiet-for 100ms --execute")?;
            for_each_client(|client| check_producer(copy, client, TOPIC, &[("promoted", true)]))
        })
    });
}
