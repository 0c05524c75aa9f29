//! Records with `acks=1` at clean stops and planned leader changes without a complete handover.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, Permit, free_port, program};
use odradek_tests::process::Process;
use odradek_tests::real::unfenced_brokers;
use odradek_tests::wire::Batch;
use odradek_tests::{Cli, Client, Cluster, Spec, ensure_eq, wait_for};
use rustix::process::Signal;

const LIMIT: Duration = Duration::from_secs(90);
/// Far more than a stop takes, and less than `odradek.controlled.shutdown.timeout.ms` in these clusters.
const STOP_LIMIT: Duration = Duration::from_secs(60);
const PARTITIONS: i32 = 3;
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Three nodes with both roles, configured as in the guide's compose file.
struct CombinedCluster {
    dir: tempfile::TempDir,
    /// The addresses of each node's broker and controller.
    addresses: [[String; 2]; 3],
    processes: [Option<Process>; 3],
}

impl CombinedCluster {
    fn start() -> anyhow::Result<Self> {
        let addresses = [(); 3].map(|()| [(); 2].map(|()| format!("127.0.0.1:{}", free_port())));
        let mut cluster = Self { dir: tempfile::tempdir()?, addresses, processes: [None, None, None] };
        (0..3).try_for_each(|node| cluster.start_node(node))?;
        cluster.await_brokers()?;
        Ok(cluster)
    }

    fn start_node(&mut self, node: usize) -> anyhow::Result<()> {
        let [broker, controller] = &self.addresses[node];
        let voters = self.addresses.iter().zip(1..).map(|([_, controller], id)| format!("{id}@{controller}"));
        let mut command = program("odradek");
        command.arg("container").env("KAFKA_LOG_DIRS", self.dir.path().join(format!("data-{node}"))).envs([
            ("CLUSTER_ID", "q1Sh-9_ISia_zwGINzRvyQ"),
            ("KAFKA_NODE_ID", &(node + 1).to_string()),
            ("KAFKA_PROCESS_ROLES", "broker,controller"),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", &Vec::from_iter(voters).join(",")),
            ("KAFKA_LISTENERS", &format!("PLAINTEXT://{broker},CONTROLLER://{controller}")),
            ("KAFKA_ADVERTISED_LISTENERS", &format!("PLAINTEXT://{broker}")),
            ("KAFKA_MIN_INSYNC_REPLICAS", "2"),
            ("ODRADEK_METRICS_LISTENER", ""),
            ("ODRADEK_CONTROLLED_SHUTDOWN_TIMEOUT_MS", "600000"),
            // On a crowded machine a broker may not run for half a second.
            ("ODRADEK_FENCE_SILENT_MIN_MS", "3000"),
        ]);
        self.processes[node] = Some(Process::start(command, &self.dir.path().join(format!("log-{node}")))?);
        Ok(())
    }

    fn log(&self, node: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("log-{node}"))).unwrap_or_default()
    }

    /// Calls `on_stopping` when the broker has received the signal.
    fn stop_node(&mut self, node: usize, on_stopping: impl FnOnce()) -> anyhow::Result<()> {
        let mut process = self.processes[node].take().context("a running node")?;
        let earlier = self.log(node).len();
        process.signal(Signal::TERM)?;
        wait_for("the signal", LIMIT, || Ok(self.log(node)[earlier..].contains("broker.stopping").then_some(())))?;
        on_stopping();
        ensure!(process.wait(STOP_LIMIT)?.success());
        Ok(())
    }

    fn bootstrap(&self) -> String {
        self.addresses.each_ref().map(|[broker, _]| broker.as_str()).join(",")
    }

    fn cli(&self) -> Cli {
        Cli::admin(&self.addresses.each_ref().map(|[_, controller]| controller.as_str()).join(","))
    }

    /// Waits until exactly the running brokers are unfenced.
    fn await_brokers(&self) -> anyhow::Result<()> {
        let running = Vec::from_iter((0..3).filter(|node| self.processes[*node].is_some()));
        let expected = Vec::from_iter(running.iter().map(|node| *node as i32 + 1));
        wait_for("the running brokers, and no others", LIMIT, || {
            for node in &running {
                ensure_eq!(&unfenced_brokers(&self.addresses[*node][0])?, &expected);
            }
            Ok(Some(()))
        })
    }
}

#[derive(Debug)]
struct AcknowledgedRecord {
    partition: i32,
    offset: i64,
    value: String,
}

/// Sends one record after another with `acks=1`, until `stops` is set.
fn produce(bootstrap: &str, topic: &str, acknowledged: &Mutex<Vec<AcknowledgedRecord>>, stops: &AtomicBool) {
    let mut client = Client::new(bootstrap);
    client.limit = Duration::from_millis(100);
    for number in (0..).take_while(|_| !stops.load(Ordering::Relaxed)) {
        let partition = number % PARTITIONS;
        let value = format!("<{topic} {number}>");
        let batch = Batch::of(&[value.clone().into_bytes()]).encode();
        if let Ok((_, address)) = client.leader(topic, partition) {
            match client.connection(&address).and_then(|connection| connection.produce(topic, partition, &batch, 1)) {
                Ok(produced) if produced.error == 0 => {
                    let record = AcknowledgedRecord { partition, offset: produced.base_offset, value };
                    acknowledged.lock().expect("no thread panics").push(record);
                }
                _ => client.forget(&address),
            }
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The concatenated segments of the stray logs in a node's log directory.
fn set_aside_bytes(dir: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            bytes.extend(set_aside_bytes(&path)?.into_bytes());
        } else if dir.to_string_lossy().ends_with("-stray") && path.extension().is_some_and(|end| end == "log") {
            bytes.extend(fs::read(path)?);
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The third node to start does so only after the others have taken over all partitions.
fn check_order(cluster: &mut CombinedCluster, stop_order: [usize; 3], start_order: [usize; 3]) -> anyhow::Result<()> {
    let topic = format!("order-{}", stop_order.iter().chain(&start_order).map(usize::to_string).collect::<String>());
    let bootstrap = cluster.bootstrap();
    Client::new(&bootstrap).create_topic(&NewTopic::new(&topic, PARTITIONS, 3))?;

    let acknowledged = Mutex::new(Vec::new());
    let count = || acknowledged.lock().expect("no thread panics").len();
    let stops = AtomicBool::new(false);
    let mut at_last_signal = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| produce(&bootstrap, &topic, &acknowledged, &stops));
        let stopped = stop_order.into_iter().try_for_each(|node| {
            let wanted = count() + 10;
            wait_for("further acknowledgements", LIMIT, || Ok((count() >= wanted).then_some(())))?;
            cluster.stop_node(node, || at_last_signal = count())
        });
        stops.store(true, Ordering::Relaxed);
        stopped
    })?;
    // The response to one earlier request may have been under way.
    ensure!(count() <= at_last_signal + 1, "the last node acknowledged {} records alone", count() - at_last_signal);

    start_order[..2].iter().try_for_each(|node| cluster.start_node(*node))?;
    cluster.await_brokers()?;
    cluster.start_node(start_order[2])?;
    cluster.await_brokers()?;
    let mut client = Client::new(&bootstrap);
    let mut stored = BTreeSet::new();
    for partition in 0..PARTITIONS {
        client.wait_isr(&topic, partition, &[1, 2, 3])?;
        stored.extend(client.read_all(&topic, partition, 0)?.into_iter().map(|record| record.value));
    }

    // Nobody can tell the controllers about the records that the last node has acknowledged between the loss of the quorum and its own
    // signal. If they elect another leader before that node returns, it has to keep and report them.
    let acknowledged = acknowledged.into_inner()?;
    let missing = Vec::from_iter(acknowledged.iter().filter(|record| !stored.contains(record.value.as_bytes())));
    eprintln!("{topic}: {} of {} acknowledged records are not in the topic", missing.len(), acknowledged.len());
    let last = stop_order[2];
    ensure!(missing.is_empty() || start_order[2] == last, "the last leader returned in time, but lost {missing:?}");
    let set_aside = set_aside_bytes(&cluster.dir.path().join(format!("data-{last}")))?;
    wait_for("the ledger", LIMIT, || {
        let listed = cluster.cli().json("loss list --all")?;
        let losses = listed["losses"].as_array().context("losses")?;
        let losses = Vec::from_iter(losses.iter().filter(|loss| loss["topic"] == *topic));
        ensure_eq!(losses.is_empty(), missing.is_empty(), "{losses:?}");
        for record in &missing {
            ensure!(set_aside.contains(&record.value), "{record:?} was not set aside");
            let is_listed = losses.iter().any(|loss| {
                let offsets = loss["from_offset"].as_i64()..loss["to_offset"].as_i64();
                loss["partition"] == record.partition && offsets.contains(&Some(record.offset))
            });
            ensure!(is_listed, "{record:?} is not in {losses:?}");
        }
        Ok(Some(()))
    })
}

fn check_orders(orders: impl IntoIterator<Item = ([usize; 3], [usize; 3])>) -> anyhow::Result<()> {
    let _permit = Permit::take();
    let mut cluster = CombinedCluster::start()?;
    for (stop_order, start_order) in orders {
        check_order(&mut cluster, stop_order, start_order).with_context(|| {
            let logs = [0, 1, 2].map(|node| cluster.log(node)).join("\n");
            format!("{logs}\nstopped in the order {stop_order:?}, and started in the order {start_order:?}")
        })?;
    }
    Ok(())
}

#[test]
fn the_last_of_three_combined_nodes_stops_without_a_quorum_and_drops_no_record_silently() -> anyhow::Result<()> {
    check_orders([(ORDERS[0], ORDERS[0])])
}

#[test]
#[ignore = "long: 36 restarts of a cluster"]
fn three_combined_nodes_stop_and_start_in_every_order() -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let runs = ORDERS.map(|stop| scope.spawn(move || check_orders(ORDERS.map(|start| (stop, start)))));
        runs.into_iter().try_for_each(|run| run.join().expect("no thread panics"))
    })
}

#[test]
fn a_leader_that_is_moved_away_before_its_follower_has_caught_up_keeps_and_reports_its_records() {
    Spec::new(1, 2).set("odradek.fence.silent.min.ms", 60_000).set("broker.session.timeout.ms", 60_000).proxied().run(
        |cluster| {
            cluster.client().create_topic(&NewTopic::assigned("orders", &[&[1, 2]]))?;
            let [leader, follower] = [1, 2].map(|id| cluster.link_end(cluster.broker(id)));
            cluster.network().block(follower, leader);
            cluster.network().block(leader, follower);
            let batch = Batch::of(&[b"<only at the leader>".to_vec()]).encode();
            ensure_eq!(
                cluster.client().connection(&cluster.broker(1).address)?.produce("orders", 0, &batch, 1)?.error,
                0
            );

            cluster.cli().ok("reassign run orders:0=2")?;
            wait_for("the stray log and its entry in the ledger", LIMIT, || {
                ensure!(set_aside_bytes(&cluster.broker(1).data())?.contains("<only at the leader>"));
                let loss = &cluster.cli().json("loss list")?["losses"][0];
                ensure!(loss["topic"] == "orders" && loss["from_offset"] == 0 && loss["to_offset"] == 1, "{loss}");
                Ok(Some(()))
            })
        },
    );
}

/// Stops the controller and then broker 2, writes a record that only broker 1 has, and stops that too.
fn stop_controller_first(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned("orders", &[&[1, 2]]))?;
    client.produce("orders", 0, &[b"<committed>".to_vec()])?;
    cluster.controllers().try_for_each(|controller| controller.stop().map(drop))?;
    cluster.broker(2).stop()?;

    let batch = Batch::of(&[b"<only at the leader>".to_vec()]).encode();
    ensure_eq!(client.connection(&cluster.broker(1).address)?.produce("orders", 0, &batch, 1)?.error, 0);
    cluster.broker(1).stop()?;
    cluster.controllers().try_for_each(Node::start)
}

#[test]
fn a_leader_that_stopped_after_the_controller_keeps_its_records_when_it_starts_before_its_follower() {
    Spec::new(1, 2).set("broker.session.timeout.ms", 60_000).run(|cluster| {
        stop_controller_first(cluster)?;
        cluster.broker(1).start()?;
        cluster.client().wait_isr("orders", 0, &[1])?;
        cluster.broker(2).start()?;
        cluster.client().wait_isr("orders", 0, &[1, 2])?;
        wait_for("both records", LIMIT, || Ok((cluster.client().read_all("orders", 0, 0)?.len() == 2).then_some(())))?;
        ensure_eq!(cluster.cli().json("loss list --all")?["losses"], serde_json::json!([]));
        Ok(())
    });
}

#[test]
fn a_replica_that_is_moved_while_its_broker_is_stopped_keeps_and_reports_its_records() {
    // With this minimum, broker 2 is in the ELR after its restart, and so leads once broker 1 is fenced.
    Spec::new(1, 2).set("broker.session.timeout.ms", 3_000).set("min.insync.replicas", 2).run(|cluster| {
        stop_controller_first(cluster)?;
        cluster.broker(2).start()?;
        cluster.client().wait_isr("orders", 0, &[2])?;
        cluster.cli().ok("reassign run orders:0=2")?;
        // Until broker 2 has checked its log, broker 1 is still a replica, and would truncate instead.
        cluster.cli().ok("reassign watch")?;

        cluster.broker(1).start()?;
        wait_for("the stray log and its entry in the ledger", LIMIT, || {
            ensure!(set_aside_bytes(&cluster.broker(1).data())?.contains("<only at the leader>"));
            let loss = &cluster.cli().json("loss list")?["losses"][0];
            ensure!(loss["topic"] == "orders" && loss["from_offset"] == 1, "{loss}");
            ensure!(["may have lost", "-stray"].iter().all(|text| loss.to_string().contains(text)), "{loss}");
            Ok(Some(()))
        })
    });
}
