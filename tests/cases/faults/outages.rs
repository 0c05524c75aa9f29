//! Ten outages, as their logs show them: the cause, few lines on every node, and the end.
//!
//! Each lasts some seconds, or ten minutes in a long run. Only a long run requires the cause within ten seconds, because
//! other runs share their machine.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::Node;
use odradek_tests::disk::SmallDisk;
use odradek_tests::slow_disk::SlowDisk;
use odradek_tests::wire::Batch;
use odradek_tests::{Cluster, Spec, ensure_eq, is_long, wait_for};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use crate::faults::disks::restart_on;
use crate::monitoring::logs::{join_and_leave, wait_line, wait_line_after};
use crate::values;

const NAMED_WITHIN: Duration = Duration::from_secs(10);
/// Long enough for one line for each request of a client to exceed `LINES_MAX`.
const SHORT_OUTAGE: Duration = Duration::from_secs(4);
const LONG_OUTAGE: Duration = Duration::from_secs(600);
const LINES_MAX: usize = 100;
const BYTES_MAX: usize = 64 << 10;

/// One line for each partition would exceed `LINES_MAX`.
const PARTITIONS: i32 = 120;
const CLIENT_PAUSE: Duration = Duration::from_millis(20);

/// A line that a node must log: the name of its event, and words in it.
type ExpectedLine<'a> = (&'a Node, &'a str, &'a [&'a str]);

struct Outage<'a> {
    cluster: &'a Cluster,
    began: Instant,
    /// The length of each node's log at the beginning.
    marks: Vec<usize>,
    /// The conditions that were logged, and must end.
    open: Vec<(&'a Node, String)>,
}

impl<'a> Outage<'a> {
    fn begin(cluster: &'a Cluster) -> Self {
        let marks = cluster.nodes().iter().map(|node| node.log_text().len()).collect();
        Self { cluster, began: Instant::now(), marks, open: Vec::new() }
    }

    /// Repeats `client`, whose requests may fail, while the outage lasts. The first of `lines` names the cause.
    fn lasts(
        &mut self,
        lines: &[ExpectedLine<'_>],
        client: impl Fn() -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<()> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let _ = client();
                    std::thread::sleep(CLIENT_PAUSE);
                }
            });
            let result = self.expect(lines);
            is_over.store(true, Ordering::Relaxed);
            result
        })
    }

    fn expect(&mut self, lines: &[ExpectedLine<'_>]) -> anyhow::Result<()> {
        for (index, (node, event, words)) in lines.iter().enumerate() {
            let line = wait_line_after(node, self.mark(node), event, words)?;
            let after = self.began.elapsed();
            println!("{}, by {after:.1?}: {line}", node.name);
            ensure!(index > 0 || !is_long() || after <= NAMED_WITHIN, "{event} is logged after {after:?}");
            if line.contains("state=began") || line.contains("state=lasts") {
                ensure!(line.contains(" since=") && line.contains(" remedy="), "{line}");
                self.open.push((self.cluster.node(&node.name), (*event).to_owned()));
            }
        }
        let duration = if is_long() { LONG_OUTAGE } else { SHORT_OUTAGE };
        std::thread::sleep(duration.saturating_sub(self.began.elapsed()));
        if is_long() { self.expect_state("state=lasts") } else { Ok(()) }
    }

    fn expect_state(&self, state: &str) -> anyhow::Result<()> {
        self.open.iter().try_for_each(|(node, event)| wait_line_after(node, self.mark(node), event, &[state]).map(drop))
    }

    /// Waits for the end of each condition, and checks the size of all logs.
    fn has_ended(self) -> anyhow::Result<()> {
        self.expect_state("state=ended")?;
        for node in self.cluster.nodes().iter().filter(|_| is_long()) {
            wait_for(&format!("every condition of {} ends", node.name), LONG_OUTAGE, || {
                let text = &node.log_text()[self.mark(node)..];
                Ok((text.matches("state=began").count() <= text.matches("state=ended").count()).then_some(()))
            })?;
        }
        for node in self.cluster.nodes() {
            let text = &node.log_text()[self.mark(node)..];
            let size = format!("{}: {} lines, {} bytes", node.name, text.lines().count(), text.len());
            println!("{size}\n{text}");
            ensure!(text.lines().count() < LINES_MAX && text.len() < BYTES_MAX, "{size}");
        }
        Ok(())
    }

    fn mark(&self, node: &Node) -> usize {
        self.cluster.nodes().iter().zip(&self.marks).find(|(one, _)| one.id == node.id).map_or(0, |(_, mark)| *mark)
    }
}

fn create_orders(cluster: &Cluster, replicas: &[i32]) -> anyhow::Result<()> {
    cluster.client().create_topic(&NewTopic::assigned("orders", &[replicas; PARTITIONS as usize]))
}

/// Sends a record to each partition of `orders`, then pauses.
fn produce(broker: &Node) -> anyhow::Result<()> {
    let mut connection = Connection::open(&broker.address)?;
    connection.set_answer_timeout(Duration::from_secs(2))?;
    let batch = Batch::of(&values("order", 1, 10)).encode();
    (0..PARTITIONS).try_for_each(|partition| connection.produce("orders", partition, &batch, 1).map(drop))?;
    std::thread::sleep(Duration::from_secs(1));
    Ok(())
}

fn restart_with_slow_disk(cluster: &Cluster, broker: &Node) -> anyhow::Result<Option<SlowDisk>> {
    let Some(disk) = SlowDisk::build(&cluster.scratch("library")?)? else { return Ok(None) };
    broker.set_environment(disk.environment());
    restart_on(cluster, broker.id, &[&broker.data()])?;
    Ok(Some(disk))
}

#[test]
fn a_dead_broker() {
    Spec::new(1, 2).run(|cluster| {
        create_orders(cluster, &[2, 1])?;
        cluster.client().create_topic(&NewTopic::assigned("single", &[&[2]]))?;
        let controller = cluster.node("controller-1");
        let mut outage = Outage::begin(cluster);
        cluster.broker(2).kill()?;
        let lines: &[ExpectedLine] = &[
            (controller, "broker.down", &["WARN", "broker 2", "partitions=121"]),
            (controller, "partitions.under_replicated", &["partitions=121 topics=2 missing_brokers=2", "orders:0-119"]),
            (controller, "partitions.offline", &["ERROR", "list=single:0 "]),
        ];
        outage.lasts(lines, || produce(cluster.broker(1)))?;
        cluster.broker(2).start()?;
        outage.has_ended()
    });
}

/// An election timeout that a loaded machine does not reach, so that the leader stays the same.
fn three_controllers() -> Spec {
    Spec::new(3, 1).set("controller.quorum.election.timeout.ms", 2000)
}

#[test]
fn a_dead_controller() {
    three_controllers().run(|cluster| {
        create_orders(cluster, &[1])?;
        let dead = cluster.active_controller()?;
        let mut outage = Outage::begin(cluster);
        dead.kill()?;
        let words = ["WARN", &format!("controller {} does not answer", dead.id), &dead.address];
        outage.lasts(&[(cluster.active_controller()?, "controller.down", &words)], || produce(cluster.broker(1)))?;
        dead.start()?;
        outage.has_ended()
    });
}

#[test]
fn a_lost_majority() {
    Spec::new(3, 1).run(|cluster| {
        create_orders(cluster, &[1])?;
        let broker = cluster.broker(1);
        let survivor = cluster.node("controller-2");
        let mut outage = Outage::begin(cluster);
        cluster.controllers().filter(|controller| controller.id != survivor.id).try_for_each(Node::kill)?;
        let lines: &[ExpectedLine] =
            &[(survivor, "quorum.lost", &["ERROR", "needed=2"]), (broker, "quorum.unreachable", &["ERROR"])];
        outage.lasts(lines, || produce(broker))?;
        cluster.start_all()?;
        outage.has_ended()
    });
}

#[test]
fn a_full_disk() {
    if !SmallDisk::is_available() {
        return;
    }
    Spec::new(1, 1).run(|cluster| {
        let disk = SmallDisk::mount(cluster.scratch("disk")?, 48)?;
        let broker = cluster.broker(1);
        let data = disk.path().join("data");
        // A broker formats a new directory only beside one that it has.
        restart_on(cluster, 1, &[&data, &broker.data()])?;
        restart_on(cluster, 1, &[&data])?;
        create_orders(cluster, &[1])?;
        let path = data.display().to_string();
        let mut outage = Outage::begin(cluster);
        disk.fill()?;
        let lines: &[ExpectedLine] = &[
            (broker, "disk.full", &["ERROR", &path, "partitions=120"]),
            (broker, "produce.refused", &["KAFKA_STORAGE_ERROR", &path]),
        ];
        outage.lasts(lines, || produce(broker))?;
        disk.clear()?;
        outage.has_ended()?;
        broker.kill()
    });
}

#[test]
fn a_frozen_disk() {
    Spec::new(1, 2).run(|cluster| {
        let broker = cluster.broker(1);
        let Some(disk) = restart_with_slow_disk(cluster, broker)? else { return Ok(()) };
        create_orders(cluster, &[1, 2])?;
        produce(broker)?;
        let path = broker.data().display().to_string();
        let mut outage = Outage::begin(cluster);
        disk.stall(&broker.data())?;
        outage.lasts(&[(broker, "disk.stalled", &["ERROR", &path, "partitions=120"])], || produce(broker))?;
        disk.recover()?;
        outage.has_ended()
    });
}

#[test]
fn no_descriptors() {
    Spec::new(1, 1).run(|cluster| {
        create_orders(cluster, &[1])?;
        let broker = cluster.broker(1);
        let mut outage = Outage::begin(cluster);
        let pid = broker.pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).context("a process")?;
        let before = prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) })?;
        let connect = || {
            let mut connection = Connection::open(&broker.address)?;
            connection.set_answer_timeout(Duration::from_secs(2))?;
            connection.api_versions().map(drop)
        };
        outage.lasts(&[(broker, "descriptors.exhausted", &["ERROR", "ulimit -n"])], connect)?;
        prlimit(Some(pid), Resource::Nofile, before)?;
        outage.has_ended()
    });
}

#[test]
fn a_client_in_a_loop() {
    crate::monitoring::logs::with_groups().run(|cluster| {
        let broker = cluster.broker(1);
        cluster.client().create_topic(&NewTopic::new("small", 1, 1).config("max.message.bytes", 100))?;
        join_and_leave(broker, "calm", "done")?;
        let mut outage = Outage::begin(cluster);
        let lines: &[ExpectedLine] = &[
            (broker, "produce.refused", &["MESSAGE_TOO_LARGE", "partition=small-0", "peer=127.0.0.1:", "client_id="]),
            (broker, "group.changed", &["group=crashing", "state=repeated"]),
        ];
        outage.lasts(lines, || {
            Connection::open(&broker.address)?.produce("small", 0, &Batch::of(&values("v", 1, 200)).encode(), 1)?;
            join_and_leave(broker, "crashing", "the application has failed")
        })?;
        join_and_leave(broker, "calm", "still logged")?;
        wait_line(broker, "group.changed", &["group=calm", "still logged"])?;
        outage.has_ended()
    });
}

#[test]
fn a_wrong_listener() {
    const TLS_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    Spec::new(1, 1).run(|cluster| {
        let broker = cluster.broker(1);
        let controller = cluster.node("controller-1");
        let mut outage = Outage::begin(cluster);
        let lines: &[ExpectedLine] = &[
            (broker, "listener.wrong_protocol", &["speaks TLS", "security.protocol=PLAINTEXT", "peer=127.0.0.1:"]),
            (controller, "listener.wrong_protocol", &["speaks TLS"]),
            (controller, "listener.wrong_protocol", &["the address of a broker"]),
        ];
        outage.lasts(lines, || {
            Connection::open(&broker.address)?.send_raw(TLS_HELLO)?;
            Connection::open(&controller.address)?.send_raw(TLS_HELLO)?;
            Connection::open(&controller.address)?.metadata(Some(&["orders"]), false).map(drop)
        })?;
        ensure!(!broker.log_text().contains("socket.request.max.bytes"), "the size is not the problem");
        outage.has_ended()
    });
}

#[test]
fn a_deleted_topic() {
    Spec::new(1, 1).run(|cluster| {
        create_orders(cluster, &[1])?;
        let broker = cluster.broker(1);
        let mut outage = Outage::begin(cluster);
        ensure_eq!(Connection::open(&broker.address)?.delete_topic("orders")?, 0, "the topic is deleted");
        let lines: &[ExpectedLine] = &[
            (broker, "topic.deleted", &["topic=orders"]),
            (broker, "produce.refused", &["UNKNOWN_TOPIC_OR_PARTITION", "topics=1 clients=1"]),
            (broker, "topic.unknown", &["topic=orders"]),
            (cluster.node("controller-1"), "metadata.changed", &["deleted topic orders", "127.0.0.1"]),
        ];
        outage.lasts(lines, || {
            Connection::open(&broker.address)?.metadata(Some(&["orders"]), false)?;
            produce(broker)
        })?;
        create_orders(cluster, &[1])?;
        outage.has_ended()
    });
}

#[test]
fn a_slow_follower() {
    Spec::new(1, 2).run(|cluster| {
        let leader = cluster.broker(1);
        let follower = cluster.broker(2);
        let Some(disk) = restart_with_slow_disk(cluster, follower)? else { return Ok(()) };
        create_orders(cluster, &[1, 2])?;
        produce(leader)?;
        let mut outage = Outage::begin(cluster);
        disk.slow(&follower.data(), Duration::from_millis(300))?;
        outage.lasts(&[(leader, "follower.lagging", &["WARN", "broker 2 lags", "partitions="])], || produce(leader))?;
        disk.recover()?;
        outage.has_ended()
    });
}
