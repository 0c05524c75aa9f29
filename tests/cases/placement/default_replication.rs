//! Topics whose replication factor nobody chose, in a cluster that grows and shrinks.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::{Node, bin_dir, format_storage_by, released_bin_dir};
use odradek_tests::wire::{Batch, error};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

use crate::migration::compat::requests::find_coordinators;

const LIMIT: Duration = Duration::from_secs(60);
const ACKS_ALL: i16 = -1;
const OFFSETS: &str = "__consumer_offsets";
const FOLLOWING: [&str; 7] =
    ["orders", "automatic", "copied", OFFSETS, "__transaction_state", "__share_group_state", "_schemas"];

fn spec(brokers: u16) -> Spec {
    let topics = ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"];
    topics.into_iter().fold(Spec::new(1, brokers), |spec, topic| spec.set(&format!("{topic}.num.partitions"), 2))
}

/// Waits until each partition of these topics has `count` replicas, all in sync.
fn await_replicas(cluster: &Cluster, topics: &[&str], count: usize) -> Result<()> {
    wait_for(&format!("{count} replicas"), LIMIT, || {
        for topic in topics {
            let described = cluster.cli().json(&format!("topic describe {topic}"))?;
            for partition in described["partitions"].as_array().context("partitions")? {
                let counts = ["replicas", "isr"].map(|list| partition[list].as_array().map(Vec::len));
                ensure_eq!(counts, [Some(count); 2], "{topic}");
            }
        }
        Ok(Some(()))
    })
}

fn await_status(cluster: &Cluster, code: i32, words: &str) -> Result<String> {
    wait_for(words, LIMIT, || cluster.cli().run("status")?.expect(code, words).map(Some))
}

fn use_every_kind_of_topic(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    cli.ok("topic create orders")?;
    cli.ok("topic create scratch --replication-factor 1")?;
    cluster.client().produce("orders", 0, &[b"first".to_vec()])?;
    cli.ok("topic copy orders copied")?;
    Connection::open(&cluster.broker(1).address)?.metadata(Some(&["automatic"]), true)?;

    find_coordinators(cluster)?;
    cli.ok("config set group/workers share.auto.offset.reset=earliest")?;
    cli.says("consume orders --share workers -n 1", 0, "first")?;
    wait_for("a schema", LIMIT, || cluster.registry(1).register("orders-value", r#""string""#).map(Some)).map(drop)
}

/// Writes to broker 1 without any retry until `stop`, and returns the number of records.
fn write_without_error(cluster: &Cluster, stop: &AtomicBool) -> Result<i64> {
    let mut connection = Connection::open(&cluster.broker(1).address)?;
    let batch = Batch::of(&[b"order".to_vec()]).encode();
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        ensure_eq!(connection.produce("orders", 0, &batch, ACKS_ALL)?.error, error::NONE);
        written += 1;
    }
    Ok(written)
}

#[test]
fn topics_follow_a_cluster_from_one_broker_to_three_and_back() {
    spec(3).with_registry().run(|cluster| {
        let cli = cluster.cli();
        for id in [2, 3] {
            cluster.broker(id).stop()?;
            cli.ok(&format!("broker unregister {id}"))?;
        }
        use_every_kind_of_topic(cluster)?;
        await_replicas(cluster, &FOLLOWING, 1)?;

        let stop = AtomicBool::new(false);
        let written = std::thread::scope(|scope| {
            let writer = scope.spawn(|| write_without_error(cluster, &stop));
            let grown = [2, 3].into_iter().try_for_each(|id| {
                cluster.broker(id).start()?;
                await_replicas(cluster, &FOLLOWING, id as usize)
            });
            stop.store(true, Ordering::Relaxed);
            grown.and(writer.join().expect("the writer does not panic"))
        })?;
        ensure_eq!(cluster.client().end_offset("orders", 0)?, 1 + written);
        await_replicas(cluster, &["scratch"], 1)?;
        await_status(cluster, 0, "; 1 topic has one replica")?;
        let exported = cli.ok("cluster export")?;
        ensure_eq!(exported.matches("replication-factor").count(), 1, "{exported}");

        // A minimum ISR size that nobody set is 2.
        [2, 3].into_iter().try_for_each(|id| cluster.broker(id).stop().map(drop))?;
        cluster.client().wait_isr("orders", 0, &[1])?;
        let batch = Batch::of(&[b"refused".to_vec()]).encode();
        let produced = Connection::open(&cluster.broker(1).address)?.produce("orders", 0, &batch, ACKS_ALL)?;
        ensure_eq!(produced.error, error::NOT_ENOUGH_REPLICAS);
        await_status(cluster, 1, "too few replicas for acks=all")?;
        await_status(cluster, 1, "odradek broker decommission ID --no-wait")?;
        cli.says("broker decommission 3 --no-wait", 0, "it waits for broker 2, which is down")?;
        cli.ok("broker recommission 3")?;

        [2, 3].into_iter().try_for_each(|id| cluster.broker(id).start())?;
        await_replicas(cluster, &FOLLOWING, 3)?;
        for (id, left) in [(3, 2), (2, 1)] {
            cli.ok(&format!("broker decommission {id}"))?;
            await_replicas(cluster, &FOLLOWING, left)?;
        }
        cluster.client().produce("orders", 0, &[b"last".to_vec()]).map(drop)
    });
}

#[test]
fn status_names_the_only_copy_of_an_internal_topic_and_a_command_that_adds_another() {
    spec(2).set("offsets.topic.replication.factor", 1).run(|cluster| {
        find_coordinators(cluster)?;
        let command = "topic alter __consumer_offsets --replication-factor 2";
        let status = await_status(cluster, 1, "some data has only one copy")?;
        ensure!(Vec::from_iter(status.split_whitespace()).join(" ").contains(command), "{status}");
        cluster.cli().ok(command)?;
        await_status(cluster, 0, "all data is safe").map(drop)
    });
}

#[test]
fn internal_topics_of_the_last_release_grow_after_the_upgrade_and_users_topics_stay() {
    let Some(released) = released_bin_dir() else { return };
    let prepare = |cluster: &Cluster| {
        cluster.nodes().iter().try_for_each(|node: &Node| {
            node.set_bin(&released);
            format_storage_by(Some(&released), &cluster.cluster_id, &node.config())
        })
    };
    let factors = ["offsets.topic.replication.factor", "transaction.state.log.replication.factor"];
    factors.into_iter().fold(spec(2), |spec, name| spec.set(name, 1)).run_prepared(prepare, |cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 1, -1))?;
        find_coordinators(cluster)?;

        for node in cluster.controllers().chain(cluster.brokers()) {
            node.stop()?;
            let text = fs::read_to_string(node.config())?;
            let kept = Vec::from_iter(text.lines().filter(|line| !line.contains("replication.factor")));
            fs::write(node.config(), kept.join("\n"))?;
            node.set_bin(&bin_dir());
            node.start()?;
        }
        await_replicas(cluster, &[OFFSETS, "__transaction_state"], 2)?;
        await_replicas(cluster, &["orders"], 1)
    });
}
