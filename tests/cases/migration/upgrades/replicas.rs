//! Logs of a release that a later version might take for corrupt.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_records::{Batches, RecordBatchBuilder};
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::cluster::Node;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, ensure_eq, wait_for};
use serde_json::json;

use crate::protocol::transactions::LIMIT;
use crate::values;

const COMPACTED: &str = "compacted";
const TRIMMED: &str = "trimmed";
/// The brokers of the compacted topic.
const REPLICAS: [i32; 3] = [1, 2, 3];

type LastValues = BTreeMap<Bytes, Bytes>;

/// Overwrites ten keys all the time. Other keys are written once, and half of those are deleted once.
fn write_keys(cluster: &Cluster, stops: &AtomicBool) -> Result<LastValues> {
    let mut client = cluster.client();
    let mut last = LastValues::new();
    for number in (0i64..).take_while(|_| !stops.load(Relaxed)) {
        let (key, value) = match number % 10 {
            0 | 5 => (format!("single-{number}"), Some(number.to_string())),
            7 => (format!("single-{}", number - 7), None),
            _ => (format!("shared-{}", number % 10), Some(number.to_string())),
        };
        let mut batch = RecordBatchBuilder::new();
        batch.append(Timestamp(now_ms()), Some(key.as_bytes()), value.as_ref().map(String::as_bytes));
        client.produce_batch(COMPACTED, 0, &batch.build()?)?;
        match value {
            Some(value) => last.insert(key.into(), value.into()),
            None => last.remove(key.as_bytes()),
        };
        std::thread::sleep(Duration::from_millis(30));
    }
    Ok(last)
}

/// The keys and values that a consumer gets from this replica.
fn read_keys(cluster: &Cluster, broker: &Node) -> Result<Vec<(Bytes, Option<Bytes>)>> {
    let mut client = cluster.client();
    let end = client.end_offset(COMPACTED, 0)?;
    let mut found = Vec::new();
    let mut next = 0;
    while next < end {
        let fetched = client.connection(broker.advertised())?.fetch(COMPACTED, 0, next, FetchOptions::default())?;
        ensure!(!fetched.data.is_empty(), "{} has nothing at {next}: error {}", broker.name, fetched.error);
        for batch in Batches::new(fetched.data.into()).map_while(Result::ok) {
            for record in batch.records(1 << 20)? {
                let record = record?;
                found.push((record.key.unwrap_or_default(), record.value));
            }
            next = batch.header.next_offset().0;
        }
    }
    Ok(found)
}

/// Lets the release leave what a later one might take for damage: holes without their tombstones, and a start inside a segment.
fn age_logs(cluster: &Cluster) -> Result<()> {
    cluster.client().produce(TRIMMED, 0, &values("trimmed", 100, 20))?;
    cluster.cli().ok(&format!("records delete {TRIMMED} --before 30"))?;
    for broker in REPLICAS.map(|id| cluster.broker(id)) {
        wait_for("the release forgets a tombstone", LIMIT, || {
            let keys = Vec::from_iter(read_keys(cluster, broker)?.into_iter().map(|(key, _)| key));
            Ok((keys.contains(&"single-15".into()) && !keys.contains(&"single-0".into())).then_some(()))
        })?;
    }
    // A broker that misses a tombstone during its restart would have a reason to copy the log.
    cluster.cli().ok(&format!("config set topic/{COMPACTED} delete.retention.ms=86400000")).map(drop)
}

fn check_untouched(cluster: &Cluster) -> Result<()> {
    for broker in cluster.brokers() {
        let log = broker.log_text();
        let is_of_logs = |line: &&str| {
            [" WARN log.", " ERROR log.", " index.damaged", " repair."].iter().any(|event| line.contains(event))
        };
        ensure_eq!(Vec::from_iter(log.lines().filter(is_of_logs)), [""; 0], "{}", broker.name);
        for entry in fs::read_dir(broker.data())? {
            let name = entry?.file_name();
            ensure!(!name.to_string_lossy().ends_with("-stray"), "{} has set {name:?} aside", broker.name);
        }
    }
    ensure_eq!(cluster.cli().json("loss list --all")?["losses"], json!([]));
    Ok(())
}

/// Runs `body` while a compacted topic is written. No broker may copy a log again or report it as corrupt.
pub fn with_aged_logs(cluster: &Cluster, body: impl FnOnce() -> Result<()>) -> Result<()> {
    let compacted = NewTopic::assigned(COMPACTED, &[&REPLICAS]).config("cleanup.policy", "compact");
    let compacted = compacted.config("min.cleanable.dirty.ratio", 0).config("delete.retention.ms", 100);
    cluster.client().create_topic(&compacted.config("segment.ms", 500).config("min.insync.replicas", 2))?;
    cluster.client().create_topic(&NewTopic::new(TRIMMED, 1, 3))?;
    let stops = AtomicBool::new(false);
    let expected = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_keys(cluster, &stops));
        let outcome = age_logs(cluster).and_then(|()| body());
        stops.store(true, Relaxed);
        outcome.and(writer.join().expect("no panic"))
    })?;
    for broker in REPLICAS.map(|id| cluster.broker(id)) {
        let last = BTreeMap::from_iter(wait_for("a replica is read", LIMIT, || read_keys(cluster, broker).map(Some))?);
        let live = LastValues::from_iter(last.into_iter().filter_map(|(key, value)| Some((key, value?))));
        ensure_eq!(&live, &expected, "{}", broker.name);
    }
    ensure_eq!(cluster.client().read_all(TRIMMED, 0, 30)?.len(), 70);
    check_untouched(cluster)
}

/// Waits until each broker has checked all of its logs since its last start.
pub fn await_scrubs(cluster: &Cluster) -> Result<()> {
    cluster.brokers().try_for_each(|broker| {
        wait_for("a whole scrub", LIMIT, || {
            let log = broker.log_text();
            Ok((log.rfind("scrub.completed") > log.rfind("node.started")).then_some(()))
        })
    })
}
