//! Power cuts of all nodes at once, on a real kernel: nothing that was acknowledged or consumed is lost, and the cluster returns
//! without an operator.
//!
//! `load` has the clients that keep running through a cut, and `promises` the requests that are acknowledged right before one.

mod load;
mod local_cluster;
mod promises;
mod releases;
mod repeated;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use odradek_tests::cli::Cli;
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::cluster::{Node, Permit, format_storage, repository};
use odradek_tests::power::{FileSystem, Machines};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rustix::process::Signal;

use self::load::{Flow, Load, OrderOutcome, check_orders, commit_order, write_records};
use self::promises::Promises;
use crate::protocol::transactions::{LIMIT, producer};

fn one_broker() -> Spec {
    Spec::new(1, 1).small_internal_topics().with_registry()
}

/// Also marks the calling case as heavy. The 150 partitions that the internal topics have by default would only make it slower.
fn three_brokers() -> Spec {
    Permit::count_as_heavy();
    Spec::new(3, 3)
        .with_registry()
        .set("offsets.topic.num.partitions", 3)
        .set("transaction.state.log.num.partitions", 3)
        .set("share.coordinator.state.topic.num.partitions", 3)
}

/// A client that waits for a cluster which is still recovering.
fn patient_client(bootstrap: &str) -> Client {
    let mut client = Client::new(bootstrap);
    client.limit = LIMIT;
    client
}

fn start(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.start_all()?;
    cluster.wait_served()
}

/// Stops all nodes gracefully, the controllers last.
fn stop(cluster: &Cluster) -> anyhow::Result<()> {
    for node in cluster.brokers().chain(cluster.controllers()) {
        let status = node.stop()?;
        ensure!(status.success(), "{} ended with {status}", node.name);
    }
    Ok(())
}

fn check_no_loss_reported(cli: &Cli) -> anyhow::Result<()> {
    let listed = wait_for("the loss ledger is read", LIMIT, || cli.json("loss list --all").map(Some))?;
    ensure_eq!(listed["losses"], serde_json::json!([]));
    Ok(())
}

/// A repair from another replica would hide damage from the clients, so the nodes must not have found any.
fn check_no_damage_logged(cluster: &Cluster) -> anyhow::Result<()> {
    const EVENTS: [&str; 5] =
        [" log.damaged", " log.records_skipped", " repair.", " replica.records_lost", " disk.offline"];
    for node in cluster.nodes() {
        let log = node.log_text();
        let line = log.lines().find(|line| EVENTS.iter().any(|event| line.contains(event)));
        ensure_eq!(line, None::<&str>, "the log of {}", node.name);
    }
    Ok(())
}

/// The files of a broker's log directories and their partitions whose names satisfy `is_wanted`.
fn find_files(broker: &Node, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let list = |dir: &PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths = Vec::from_iter(broker.log_dirs().iter().flat_map(list));
    paths.extend(Vec::from_iter(paths.iter().flat_map(list)));
    paths.retain(|path| path.file_name().is_some_and(|name| is_wanted(&name.to_string_lossy())));
    paths
}

fn is_journal(name: &str) -> bool {
    name.starts_with("journal.")
}

/// Whether this is a link to a segment whose end may be only in the journal.
fn is_journal_link(name: &str) -> bool {
    name.ends_with(".journal.tmp")
}

/// Checks the directories of brokers that have stopped gracefully.
fn check_stopped_directories(cluster: &Cluster) -> anyhow::Result<()> {
    for broker in cluster.brokers() {
        ensure_eq!(find_files(broker, |name| is_journal(name) || is_journal_link(name)), Vec::<PathBuf>::new());
        for dir in broker.log_dirs() {
            Cli::default().ok(&format!("log verify {} --records", dir.display()))?;
        }
    }
    Ok(())
}

/// Starts every kind of client, and waits until each has been acknowledged something.
fn start_clients(cluster: &Cluster) -> anyhow::Result<(Load, Promises<'_>)> {
    let replication = cluster.brokers().count() as i16;
    let mut promises = Promises::new(cluster, replication)?;
    let flows = vec![
        Flow::small(NewTopic::new("small", 3, replication)),
        Flow::mixed(NewTopic::new("mixed", 1, replication)),
        Flow::with_acks_of_one(NewTopic::new("unconfirmed", 3, replication)),
    ];
    let load = Load::start(cluster.bootstrap(), flows, "shop", replication)?;
    // The first requests create the internal topics, which syncs much. The second ones are an ordinary append.
    promises.obtain()?;
    load.await_progress()?;
    promises.obtain()?;
    Ok((load, promises))
}

/// Cuts the power under load. All nodes return with their disks, and the clients continue.
fn check_cut_of_all(machines: &Machines) -> anyhow::Result<()> {
    let cluster = machines.cluster;
    let (load, mut promises) = start_clients(cluster)?;
    machines.cut_power()?;
    start(cluster)?;
    promises.check()?;
    load.await_progress()?;
    load.finish()?;
    check_no_damage_logged(cluster)?;
    check_no_loss_reported(&cluster.cli())
}

/// Cuts the power under load, and loses a disk. `restart` starts the nodes that return.
///
/// Only the producers continue, because a consumer of librdkafka 2.16 may deadlock when it drops a leader from its brokers.
fn check_cut_and_lost_disk(machines: &Machines, restart: fn(&Cluster) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let cluster = machines.cluster;
    let (load, mut promises) = start_clients(cluster)?;
    machines.cut_power()?;
    load.stop_consumers();
    restart(cluster)?;
    promises.check()?;
    load.await_commit()?;
    load.finish()?;
    check_no_loss_reported(&cluster.cli())
}

#[test]
fn one_broker_loses_nothing() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(one_broker(), &ext4, |machines| {
        check_cut_of_all(machines)?;
        stop(machines.cluster)?;
        check_stopped_directories(machines.cluster)
    });
}

#[test]
fn one_broker_loses_nothing_on_xfs() {
    let Some(xfs) = FileSystem::xfs() else { return };
    Machines::run(one_broker(), &xfs, check_cut_of_all);
}

#[test]
fn a_cut_during_a_graceful_shutdown_is_not_reported_as_a_loss() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(one_broker(), &ext4, |machines| {
        let cluster = machines.cluster;
        cluster.client().create_topic(&NewTopic::new("t", 1, 1))?;
        let ledger = write_records(cluster.bootstrap(), "t", 1, 0)?;

        // The nodes take turns, so that the controller grants a shutdown of which the broker learns nothing.
        let broker = cluster.broker(1);
        cluster.controllers().try_for_each(Node::pause)?;
        broker.signal(Signal::TERM)?;
        wait_for("the broker is stopping", LIMIT, || Ok(broker.log_text().contains("broker.stopping").then_some(())))?;
        std::thread::sleep(std::time::Duration::from_millis(300));
        broker.pause()?;
        cluster.controllers().try_for_each(Node::resume)?;
        wait_for("it is fenced", LIMIT, || Ok((cluster.controllers_logged("broker 1 is fenced") > 0).then_some(())))?;

        machines.cut_power()?;
        start(cluster)?;
        ledger.check_offsets(&mut patient_client(cluster.bootstrap()), "t")?;
        check_no_loss_reported(&cluster.cli())
    });
}

#[test]
fn three_brokers_lose_nothing() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(three_brokers(), &ext4, check_cut_of_all);
}

#[test]
fn three_brokers_lose_nothing_if_one_machine_never_returns() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(three_brokers().set("min.insync.replicas", 2), &ext4, |machines| {
        check_cut_and_lost_disk(machines, |cluster| {
            cluster.nodes().iter().filter(|node| !node.name.ends_with("-1")).try_for_each(Node::start)
        })
    });
}

#[test]
fn three_brokers_lose_nothing_if_one_returns_with_an_empty_disk() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(three_brokers().set("min.insync.replicas", 2), &ext4, |machines| {
        check_cut_and_lost_disk(machines, |cluster| {
            let emptied = cluster.broker(1);
            let data = fs::canonicalize(emptied.data())?;
            fs::remove_dir_all(&data)?;
            fs::create_dir(&data)?;
            format_storage(&cluster.cluster_id, &emptied.config())?;
            start(cluster)
        })
    });
}

/// Replaces the nodes' configs with those of the Debian package, except for the ports and the directories.
fn configure_as_debian_package(cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let controller = cluster.node("controller-1");
    for (role, node) in [("broker", broker), ("controller", controller)] {
        let packaged = fs::read_to_string(repository().join(format!("deploy/packaging/debian/{role}.properties")))?;
        let data = format!("/var/lib/odradek/{role}");
        ensure!(packaged.contains(&data), "the package no longer stores its data in {data}");
        let config = packaged
            .replace("127.0.0.1:9092", &broker.address)
            .replace("127.0.0.1:9093", &controller.address)
            .replace(&data, node.data().to_str().context("a path in UTF-8")?);
        fs::write(node.config(), config)?;
    }
    Ok(())
}

#[test]
fn the_configs_of_the_debian_package_keep_each_order_with_its_payment() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run_prepared(Spec::new(1, 1), &ext4, 1, configure_as_debian_package, |machines| {
        let cluster = machines.cluster;
        for topic in load::order_topics("shop") {
            cluster.client().create_topic(&NewTopic::new(&topic, 1, 1))?;
        }
        let producer = producer(cluster, "shop")?;
        let orders = [OrderOutcome::Committed; 150];
        for (order, outcome) in orders.iter().enumerate() {
            ensure_eq!(commit_order(&producer, "shop", order)?, *outcome, "order {order}");
        }

        machines.cut_power()?;
        start(cluster)?;
        check_orders(cluster.bootstrap(), "shop", &orders)?;
        check_no_loss_reported(&cluster.cli())
    });
}

/// The control for all other cases: without it, they might pass on a disk that forgets nothing.
#[test]
fn write_caching_loses_acknowledged_records() {
    let Some(ext4) = FileSystem::ext4() else { return };
    let spec = Spec::new(1, 2).set_broker(2, "odradek.write.caching", true);
    Machines::run(spec, &ext4, |machines| {
        let cluster = machines.cluster;
        let topics = [
            (NewTopic::assigned("durable", &[&[1]]), false),
            (NewTopic::assigned("cached-by-topic", &[&[1]]).config("odradek.write.caching", true), true),
            (NewTopic::assigned("cached-by-broker", &[&[2]]), true),
            (NewTopic::assigned("durable-by-topic", &[&[2]]).config("odradek.write.caching", false), false),
        ];
        topics.iter().try_for_each(|(topic, _)| cluster.client().create_topic(topic))?;
        let mut ledgers = Vec::new();
        for (topic, _) in &topics {
            ledgers.push(write_records(cluster.bootstrap(), &topic.name, 1, 0)?);
        }

        machines.cut_power()?;
        start(cluster)?;
        for ((topic, is_cached), ledger) in topics.iter().zip(ledgers) {
            let kept = patient_client(cluster.bootstrap()).read_all(&topic.name, 0, 0)?.len() as u64;
            let acknowledged = ledger.count();
            ensure_eq!(kept < acknowledged, *is_cached, "{} has {kept} of {acknowledged} records", topic.name);
        }
        Ok(())
    });
}
