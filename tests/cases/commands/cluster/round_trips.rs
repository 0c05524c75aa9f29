//! Commands on 200 topics or groups take a few requests, and print what the commands on single names print.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context, ensure};
use odradek_tests::cli::Cli;
use odradek_tests::commits::commit;
use odradek_tests::faults::LinkEnd;
use odradek_tests::share::call;
use odradek_tests::{Cluster, ensure_eq};
use odradek_wire::CreateTopicsRequest;
use odradek_wire::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use serde_json::Value;

use super::spec;
use crate::monitoring::metrics::scraped;

const NAMES: usize = 200;
/// The most requests of one command, including those that open connections and find the nodes.
const REQUESTS_MAX: usize = 60;

#[test]
fn many_names_take_few_requests_to_a_controller() {
    spec(1, 2).set("odradek.metrics.listener", "127.0.0.1:0").run(|cluster| {
        let writes = Arc::new(AtomicUsize::new(0));
        let address = count_writes(cluster.admin(), writes.clone())?;
        check_commands(cluster, &Cli::admin(&address), &writes)
    });
}

#[test]
fn many_names_take_few_requests_to_the_brokers() {
    spec(1, 2).set("odradek.metrics.listener", "127.0.0.1:0").proxied().run(|cluster| {
        let controller = cluster.nodes().iter().position(|node| node.address == cluster.admin());
        cluster.network().block(LinkEnd::Clients, LinkEnd::Node(controller.context("a controller")?));
        check_commands(cluster, &Cli::bootstrap(cluster.broker(1).advertised()), &AtomicUsize::new(0))
    });
}

/// Creates the topics `t000` and so on, and as many groups with a lag of 2 in that topic.
fn create_names(cluster: &Cluster) -> anyhow::Result<()> {
    let topics = (0..NAMES).map(|number| CreatableTopic {
        name: format!("t{number:03}").into(),
        num_partitions: 1,
        replication_factor: 1,
        configs: vec![CreatableTopicConfig {
            name: "retention.ms".into(),
            value: Some((100_000_000 + number).to_string().into()),
            ..Default::default()
        }],
        ..Default::default()
    });
    let request = CreateTopicsRequest { topics: topics.collect(), timeout_ms: 60_000, ..Default::default() };
    let mut client = cluster.client();
    let created = call(client.connection(cluster.broker(1).advertised())?, 7, &request)?;
    ensure!(created.topics.iter().all(|topic| topic.error_code == 0), "{created:?}");
    client.produce("t000", 0, &vec![b"unread".to_vec(); 3])?;

    // The command waits until the only coordinator has loaded.
    Cli::bootstrap(cluster.bootstrap()).ok("group reset-offsets g000 --topic t000 --to-offset 1 --execute")?;
    let (_, coordinator) = client.leader("__consumer_offsets", 0)?;
    let connection = client.connection(&coordinator)?;
    for number in 1..NAMES {
        let committed = call(connection, 8, &commit(&format!("g{number:03}"), "t000", [0], 1))?;
        ensure_eq!(committed.topics[0].partitions[0].error_code, 0);
    }
    Ok(())
}

fn check_commands(cluster: &Cluster, cli: &Cli, to_controller: &AtomicUsize) -> anyhow::Result<()> {
    create_names(cluster)?;

    // Replication cannot be told from the command's fetches, so neither is counted.
    let requests = |skipped: &[&str]| -> anyhow::Result<usize> {
        let text = scraped(cluster.broker(1))? + &scraped(cluster.broker(2))?;
        let series = text.lines().filter(|line| line.starts_with("kafka_network_requestmetrics_requests_total{"));
        let counted = series.filter(|line| !skipped.iter().any(|api| line.contains(&format!("request=\"{api}"))));
        let of_brokers: f64 = counted.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
        Ok(of_brokers as usize + to_controller.load(Ordering::Relaxed))
    };
    let run = |line: &str, exit: i32, skipped: &[&str]| -> anyhow::Result<String> {
        let before = requests(skipped)?;
        let text = cli.run(line)?.expect(exit, "")?;
        let count = requests(skipped)? - before;
        eprintln!("{line}: {count} requests");
        ensure!((1..=REQUESTS_MAX).contains(&count), "{line}: {count} requests");
        Ok(text)
    };
    let run_json = |line: &str| -> anyhow::Result<Vec<Value>> {
        let text = run(&format!("{line} -o json"), 0, &["Fetch"])?;
        let reports = serde_json::Deserializer::from_str(&text).into_iter().collect::<Result<Vec<Value>, _>>()?;
        ensure_eq!(reports.len(), NAMES, "{line}");
        Ok(reports)
    };

    ensure_eq!(run_json("topic describe t*")?[7], cli.json("topic describe t007")?);
    cli.says("topic describe t001 absent t002", 4, "absent")?;
    cli.says("topic describe t001 absent t002", 4, "topic t002")?;

    let [mut of_batch, mut alone] = [run_json("group describe g*")?.remove(7), cli.json("group describe g007")?];
    for report in [&mut of_batch, &mut alone] {
        ensure!(report["lag"] == 2 && report["lag_seconds"].take().as_f64() > Some(0.0), "{report}");
        report["partitions"][0]["lag_seconds"].take();
    }
    ensure_eq!(of_batch, alone);
    cli.says("group describe g001 absent g002", 4, "g002")?;

    // The controllers' batch call has no histories.
    let histories = "group describe g* --history -o json";
    let has_controller = to_controller.load(Ordering::Relaxed) > 0;
    let printed = if has_controller { cli.ok(histories)? } else { run(histories, 0, &["Fetch"])? };
    ensure_eq!(printed.matches("\"rebalances\"").count(), NAMES);

    let verified = run("topic verify t*", 0, &["Fetch"])?;
    ensure!(verified.contains("200 replicas of 200 partitions"), "{verified}");

    // A topic that cannot grow does not keep the others from it.
    cli.ok("topic alter t005 --partitions 3")?;
    let altered = run("topic alter t* --partitions 2", 1, &["Fetch"])?;
    ensure_eq!(altered.matches("has 2 partitions, 1 before").count(), NAMES - 1, "{altered}");
    for report in run_json("topic alter t* --replication-factor 2 --dry-run")? {
        ensure_eq!(report["partitions_reassigned"], report["partitions"], "{report}");
    }
    Ok(())
}

/// Starts a proxy for `target`, and returns its address. It counts the client's writes, of which each request that waits
/// for an earlier one needs at least one.
fn count_writes(target: String, writes: Arc<AtomicUsize>) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || -> io::Result<()> {
        for client in listener.incoming() {
            let client = client?;
            let server = TcpStream::connect(&target)?;
            forward(server.try_clone()?, client.try_clone()?, Arc::default());
            forward(client, server, writes.clone());
        }
        Ok(())
    });
    Ok(address)
}

fn forward(mut from: TcpStream, mut to: TcpStream, writes: Arc<AtomicUsize>) {
    thread::spawn(move || -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let bytes @ 1.. = from.read(&mut buffer)? {
            writes.fetch_add(1, Ordering::Relaxed);
            to.write_all(&buffer[..bytes])?;
        }
        to.shutdown(Shutdown::Write)
    });
}
