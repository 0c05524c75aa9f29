//! A single node grows to three combined nodes, and is then lost.
//!
//! The nodes find each other in both usual ways. The file of node 2 lists three static voters, and that of node 3 has
//! only node 1 as a bootstrap server. Node 1 keeps the file with which it ran alone.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Permit, free_port};
use odradek_tests::process::Process;
use odradek_tests::registry::RegistryClient;
use odradek_tests::{Cli, ensure_eq, real, wait_for};
use rdkafka::producer::{BaseProducer, Producer};

use super::{LIMIT, Service};
use crate::clients::exactly_once::{CopyWorker, WAYS, topics};
use crate::protocol::transactions::{read_at, send};

const START: &str = "exec odradek container --config server.properties";
const PARTITIONS: usize = 3;
const ORDER_INTERVAL: Duration = Duration::from_millis(10);

struct GrowingCluster {
    services: [Service; 3],
    registries: [String; 3],
}

impl GrowingCluster {
    /// Writes the nodes' files. That of node 1 has only what a test needs to keep off shared ports and directories.
    fn new() -> anyhow::Result<Self> {
        let services = [Service::new()?, Service::new()?, Service::new()?];
        let registries = [free_port(), free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
        let [first, second, third] = services.each_ref().map(|service| &service.controller);
        let roles = "process.roles=broker,controller";
        let quorums = [
            String::new(),
            format!("{roles}\nnode.id=2\ncontroller.quorum.voters=1@{first},2@{second},3@{third}\n"),
            format!("{roles}\nnode.id=3\ncontroller.quorum.bootstrap.servers={first}\n"),
        ];
        for ((Service { dir, address, controller }, registry), quorum) in services.iter().zip(&registries).zip(quorums)
        {
            let config = format!(
                "{quorum}listeners=PLAINTEXT://{address},CONTROLLER://{controller}\nlog.dirs={}\n\
                 odradek.registry.listener={registry}\nodradek.metrics.listener=\n",
                dir.path().join("data").display()
            );
            fs::write(dir.path().join("server.properties"), config)?;
        }
        Ok(Self { services, registries })
    }

    fn node(&self, id: usize) -> &Service {
        &self.services[id - 1]
    }

    fn registry(&self, id: usize) -> RegistryClient {
        RegistryClient::new(&format!("http://{}", self.registries[id - 1]))
    }

    /// Runs a line of bash as the operator of a cluster that had only node 1.
    fn run(&self, line: &str) -> anyhow::Result<CliOutput> {
        let mut bash = self.node(1).bash(line)?;
        bash.env("ODRADEK_BOOTSTRAP", &self.node(1).address);
        CliOutput::of(bash)
    }

    fn wait_for_observers(&self) -> anyhow::Result<()> {
        wait_for("a status that names both observers", LIMIT, || {
            let status = self.run("odradek status")?.expect(1, "some data has only one copy")?;
            for id in [2, 3] {
                let named = status.lines().find(|line| line.contains(&format!("controller {id} does not vote")));
                ensure!(named.is_some_and(|line| line.ends_with(&format!("odradek quorum add {id}"))), "{status}");
            }
            Ok(Some(()))
        })
    }

    /// Runs every command that `odradek status` prints, until it reports three healthy nodes.
    fn obey_status(&self) -> anyhow::Result<()> {
        wait_for("a healthy cluster of three nodes", LIMIT, || {
            let status = self.run("odradek status")?;
            if status.code == Some(0) {
                status.expect(0, "all data is safe")?;
                return status.expect(0, "3 brokers, 3 controllers").map(|_| Some(()));
            }
            for (_, words) in status.out.lines().filter_map(|line| line.split_once("odradek ")) {
                let words = words.split('`').next().unwrap_or_default();
                self.run(&format!("odradek {words}"))?.expect(0, "")?;
            }
            anyhow::bail!("{status}")
        })
    }

    fn destroy_first(&self, first: &mut Process) -> anyhow::Result<()> {
        first.kill();
        Ok(fs::remove_dir_all(self.node(1).dir.path().join("data"))?)
    }
}

/// Produces numbered orders until `stop`, and returns those of each partition.
fn place_orders(bootstrap: &str, topic: &str, stop: &AtomicBool) -> anyhow::Result<Vec<Vec<String>>> {
    let producer: BaseProducer = real::config(bootstrap).set("enable.idempotence", "true").create()?;
    let mut orders = vec![Vec::new(); PARTITIONS];
    for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let order = format!("order-{number}");
        send(&producer, topic, i32::try_from(number % PARTITIONS)?, &order)?;
        orders[number % PARTITIONS].push(order);
        producer.poll(Duration::ZERO);
        std::thread::sleep(ORDER_INTERVAL);
    }
    producer.flush(LIMIT)?;
    Ok(orders)
}

/// Sets a flag when it is dropped, so that a failed test ends its threads.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn one_node_grows_to_three_under_load_and_its_loss_costs_nothing() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let cluster = GrowingCluster::new()?;
    let bootstrap = cluster.services.each_ref().map(|service| service.address.as_str()).join(",");
    let survivors = format!("{},{}", cluster.node(2).address, cluster.node(3).address);
    let way = WAYS[0];
    let [orders, bills] = topics(way);

    let mut first = cluster.node(1).start(START)?;
    for topic in [&orders, &bills] {
        cluster.node(1).until(&format!("topic create {topic} --partitions {PARTITIONS} --if-not-exists"))?;
    }
    let schema = r#""string""#;
    let schema_id = wait_for("a schema", LIMIT, || cluster.registry(1).register("orders-value", schema).map(Some))?;

    let copied = AtomicUsize::new(0);
    let stop_orders = AtomicBool::new(false);
    let stop_bills = AtomicBool::new(false);
    let bill_more = || {
        let count = copied.load(Ordering::Relaxed) + 50;
        wait_for("further bills", LIMIT, || Ok((copied.load(Ordering::Relaxed) >= count).then_some(())))
    };
    let mut others = Vec::new();
    let placed = std::thread::scope(|scope| -> anyhow::Result<Vec<Vec<String>>> {
        let stops = [StopOnDrop(&stop_orders), StopOnDrop(&stop_bills)];
        let ordering = scope.spawn(|| place_orders(&bootstrap, &orders, &stop_orders));
        let billing = scope.spawn(|| CopyWorker::new(&bootstrap, way, 0)?.run(&copied, &stop_bills));
        bill_more()?;
        // This group never commits again, so only replication can keep its offset.
        cluster.node(1).until(&format!("group reset-offsets audit --from-file <(echo {orders},0,7) --execute"))?;
        cluster.run("odradek status")?.expect(0, "all data is safe")?;

        others.extend([cluster.node(2).start(START)?, cluster.node(3).start(START)?]);
        cluster.wait_for_observers()?;
        let doctor = "odradek doctor --strict --timeout 60 --config server.properties";
        cluster.node(2).says(doctor, 1, "remedy: run `odradek quorum add 3`")?;
        cluster.obey_status()?;
        cluster.destroy_first(&mut first)?;
        bill_more()?;

        stop_orders.store(true, Ordering::Relaxed);
        let placed = ordering.join().expect("the producer does not panic")?;
        for (partition, expected) in (0..).zip(&placed) {
            wait_for("the last bill", LIMIT, || {
                Ok(read_at(&survivors, &bills, partition, "read_committed")?
                    .last()
                    .filter(|last| Some(*last) == expected.last())
                    .map(drop))
            })?;
        }
        drop(stops);
        billing.join().expect("the worker does not panic")?;
        Ok(placed)
    })?;

    for (partition, expected) in (0..).zip(&placed) {
        for topic in [&orders, &bills] {
            ensure_eq!(&read_at(&survivors, topic, partition, "read_committed")?, expected);
        }
    }
    let survivor = Cli::bootstrap(&cluster.node(2).address);
    wait_for("the idle group's offset", LIMIT, || {
        let group = survivor.json("group describe audit")?;
        ensure!(group["partitions"][0]["committed"] == 7, "{group}");
        Ok(Some(()))
    })?;
    ensure_eq!(cluster.registry(2).get(&format!("/schemas/ids/{schema_id}"))?["schema"].as_str(), Some(schema));
    let next_id =
        wait_for("a new schema", LIMIT, || cluster.registry(3).register("bills-value", r#""long""#).map(Some))?;
    ensure!(next_id > schema_id, "the id {next_id} follows {schema_id}");
    survivor.says("loss list --all", 0, "no data loss has been recorded")
}

#[test]
fn files_that_name_only_the_lost_node_neither_stop_nor_split_the_cluster() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let cluster = GrowingCluster::new()?;
    let mut first = cluster.node(1).start(START)?;
    cluster.node(1).until("topic create orders --if-not-exists")?;
    let _second = cluster.node(2).start(START)?;
    let mut third = cluster.node(3).start(START)?;
    cluster.obey_status()?;

    let fourth = Service::new()?;
    let start_fourth = format!(
        "KAFKA_PROCESS_ROLES=broker KAFKA_NODE_ID=4 KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS={} \
         KAFKA_LISTENERS=PLAINTEXT://{} exec odradek container",
        cluster.node(1).controller,
        fourth.address
    );
    let mut broker = fourth.start(&start_fourth)?;
    fourth.until("topic describe orders")?;
    broker.kill();
    cluster.destroy_first(&mut first)?;

    // A broker finds the controllers in its copy of the metadata.
    let _broker = fourth.start(&start_fourth)?;
    fourth.until("topic describe orders")?;

    // Without that copy, a combined node's broker has its own controller.
    third.kill();
    fs::remove_file(cluster.node(3).dir.path().join("data/metadata.image"))?;
    let _third = cluster.node(3).start(START)?;
    cluster.node(3).until("topic create refunds --if-not-exists")?;

    // On an empty disk, the first node's file describes a new cluster.
    let mut first = cluster.node(1).start(START)?;
    ensure!(!first.wait(LIMIT)?.success());
    let log = fs::read_to_string(first.log()).context("the log of node 1")?;
    ensure!(log.contains("has formed a second quorum"), "{log}");
    cluster.node(2).until("topic describe orders")
}
