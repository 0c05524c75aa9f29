//! `distance [slow] [far] [catch-up]`: clusters behind proxies that delay and limit their links. Without arguments it runs all.
//!
//! - `slow`: 200 librdkafka producers at 1 Mbit/s deliver 2 MB each, beside a near producer. Apache Kafka gets the same load.
//! - `far`: all nodes are 300 ms apart for ten minutes, under a light load. It counts elections and fencings.
//! - `catch-up`: a broker with a producer of its own copies one partition of 2 GiB from a far leader.
//!
//! It runs the programs of `ODRADEK_BIN_DIR`, or else those of `target/release`.

use std::time::Duration;

use odradek_tests::client::NewTopic;
use odradek_tests::cluster::free_port;
use odradek_tests::faults::{LinkEnd, LinkShape, Network};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::slow_links::{MEGABIT, add_replica, beside_producer, deliver_backlogs, fill};
use odradek_tests::{Client, Spec, seconds_from_env};

const LIMIT: Duration = Duration::from_secs(300);
const PARTS: [(&str, fn()); 3] = [("slow", slow), ("far", far), ("catch-up", catch_up)];

fn main() -> anyhow::Result<()> {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    if let Some(unknown) = wanted.iter().find(|word| PARTS.iter().all(|(name, _)| name != word)) {
        anyhow::bail!("there is no part {unknown}; there are slow, far and catch-up");
    }
    for (name, part) in
        PARTS.into_iter().filter(|(name, _)| wanted.is_empty() || wanted.iter().any(|word| word == name))
    {
        // The harness reports a missing tool in the name of the thread.
        let ran = std::thread::Builder::new().name(name.replace('-', "_")).spawn(part)?.join();
        anyhow::ensure!(ran.is_ok(), "{name} has failed");
    }
    Ok(())
}

/// Returns the time of the slow producers. `address` is the broker's own, and it advertises the proxy of `network`.
fn slow_producers(name: &str, address: &str, network: &Network, node: usize) -> anyhow::Result<Duration> {
    let mut client = Client::new(network.address(node));
    for topic in ["slow", "near"] {
        client.create_topic(&NewTopic::new(topic, 1, 1))?;
    }
    let alone = || {
        std::thread::sleep(Duration::from_secs(15));
        Ok(())
    };
    // The first round warms the broker up.
    beside_producer(address, "near", alone)?;
    let ((), before) = beside_producer(address, "near", alone)?;
    network.shape(LinkEnd::Clients, LinkEnd::Node(node), MEGABIT);
    let backlogs = || deliver_backlogs(network.address(node), "slow", (200, 2_000), LIMIT);
    let (took, beside) = beside_producer(address, "near", backlogs)?;
    let [before, beside] = [before, beside].map(|latencies| latencies[latencies.len() * 99 / 100]);
    let ratio = beside.div_duration_f64(before);
    println!("slow, {name}: {took:.1?}; p99 of the near producer {beside:.2?}, {ratio:.2} times {before:.2?}");
    Ok(took)
}

fn slow() {
    let mut tools = KafkaTools::new();
    // As in Kafka's start script. It holds each request whole.
    tools.iter_mut().for_each(|tools| tools.heap = Some("1G"));
    Spec::new(1, 1).proxied().run(|cluster| {
        let ours = slow_producers("Odradek", &cluster.broker(1).address, cluster.network(), 1)?;
        let Some(tools) = &tools else { return Ok(()) };
        let port = free_port();
        let kafka = KafkaNode::start(tools, &[("advertised.listeners", &format!("PLAINTEXT://127.0.0.1:{port}"))])?;
        let network = Network::start(&[("kafka".to_owned(), port, kafka.bootstrap.clone())])?;
        let theirs = slow_producers("Apache Kafka", &kafka.bootstrap, &network, 0)?;
        println!("slow: {:.2} times Kafka's time", ours.div_duration_f64(theirs));
        Ok(())
    });
}

fn far() {
    let during = seconds_from_env("ODRADEK_FAR_SECONDS", 600);
    // The harness would raise this one above its default.
    Spec::new(3, 3).set("odradek.fence.witnessed.ms", 500).run_shaped(
        |network| network.shape_nodes(LinkShape::far(300)),
        |cluster| {
            cluster.client().create_topic(&NewTopic::assigned("load", &[&[1, 2, 3]]))?;
            let before = cluster.controllers_logged("controller.active");
            let wait = || {
                std::thread::sleep(during);
                Ok(())
            };
            let ((), latencies) = beside_producer(&cluster.broker(1).address, "load", wait)?;
            let elections = cluster.controllers_logged("controller.active") - before;
            let fencings = cluster.controllers_logged("broker.fenced");
            let longest = latencies.last().copied().unwrap_or_default();
            println!(
                "far, {during:?}: {elections} elections, {fencings} fencings; the longest write took {longest:.0?}"
            );
            Ok(())
        },
    );
}

fn catch_up() {
    const MEBIBYTES: usize = 2048;
    for round_trip_ms in [0, 20, 80, 300] {
        Spec::new(1, 2).proxied().run(|cluster| {
            let [leader, follower] = [1, 2].map(|id| cluster.broker(id));
            let mut client = cluster.client();
            fill(&mut client, &leader.address, "moved", MEBIBYTES)?;
            client.create_topic(&NewTopic::assigned("own", &[&[2]]))?;
            cluster.network().shape(
                cluster.link_end(leader),
                cluster.link_end(follower),
                LinkShape::far(round_trip_ms),
            );
            let (took, latencies) =
                beside_producer(&follower.address, "own", || add_replica(&leader.address, "moved", LIMIT))?;
            let rate = MEBIBYTES as f64 / took.as_secs_f64();
            let p99 = latencies[latencies.len() * 99 / 100];
            println!("catch-up at {round_trip_ms} ms: {rate:.0} MiB/s; p99 of the follower's own producer {p99:.1?}");
            Ok(())
        });
    }
}
