//! Mirrors: copies of another cluster's topics at the same offsets, and the move of applications to them.
//!
//! The source is a second Odradek where its kind does not matter, because that starts within a second. Logs are compared through
//! the harness's own codec, so that `mirror verify` is not its own witness.

mod applications;
mod commands;
mod compaction;
mod cutover;
mod fetching;
mod kafka;
mod logins;
mod logs;
mod metadata;
mod protection;
mod settings;
mod standby;
mod steps;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::FetchOptions;
use odradek_tests::wire::batches;
use odradek_tests::{Client, Cluster, Spec, ensure_eq, wait_for};

const LIMIT: Duration = Duration::from_secs(90);

/// One controller, and internal topics with one replica.
fn small(brokers: u16) -> Spec {
    Spec::new(1, brokers).small_internal_topics().set("group.initial.rebalance.delay.ms", 0)
}

/// Runs `body` with a source and a target.
fn with_clusters(source: Spec, target: Spec, body: impl FnOnce(&Cluster, &Cluster) -> anyhow::Result<()>) {
    source.run(|source| target.run_beside(source, |target| body(source, target)));
}

/// Creates the mirror `m`. Further flags may follow the patterns.
fn create(target: &Cluster, source: &str, topics: &str) -> anyhow::Result<String> {
    target.cli().ok(&format!("mirror create m --source {source} --topics {topics}"))
}

/// Waits until the status of `m` has these words, and returns it.
fn await_status(target: &Cluster, words: &str) -> anyhow::Result<String> {
    wait_for(&format!("a status with {words:?}"), LIMIT, || {
        let status = target.cli().run("mirror status m")?.text();
        ensure!(status.contains(words), "{status}");
        Ok(Some(status))
    })
}

/// A partition as a consumer of uncommitted records receives it.
#[derive(PartialEq, Debug)]
struct ServedLog {
    start: i64,
    end: i64,
    batches: Vec<Vec<u8>>,
}

impl ServedLog {
    fn read(client: &mut Client, topic: &str, partition: i32) -> anyhow::Result<Self> {
        let (_, start) = client.at_leader(topic, partition, |connection| {
            connection.list_offset(topic, partition, -2).map(|(code, _, offset, _)| (code, offset))
        })?;
        let mut log = Self { start, end: client.end_offset(topic, partition)?, batches: Vec::new() };
        let mut next = start;
        while next < log.end {
            let (code, data) = client.at_leader(topic, partition, |connection| {
                let fetched = connection.fetch(topic, partition, next, FetchOptions::default())?;
                Ok((fetched.error, fetched.data))
            })?;
            let found = batches(&data)?;
            next = found.last().with_context(|| format!("no batch at offset {next}: error {code}"))?.last_offset + 1;
            log.batches.extend(found.iter().map(|batch| batch.bytes.to_vec()));
        }
        Ok(log)
    }
}

/// Waits until all partitions of a topic have the same start, end and bytes at both addresses. Returns them.
fn await_equal(source: &str, target: &str, topic: &str) -> anyhow::Result<Vec<ServedLog>> {
    let mut source = Client::new(source);
    let mut target = Client::new(target);
    wait_for(&format!("equal logs of {topic}"), LIMIT, || {
        let known = source.metadata(Some(&[topic]))?.topics.remove(topic).context("no topic")?;
        ensure_eq!(known.error, 0);
        let mut logs = Vec::new();
        for partition in known.partitions.into_keys() {
            let copy = ServedLog::read(&mut target, topic, partition)?;
            let original = ServedLog::read(&mut source, topic, partition)?;
            ensure_eq!(copy.start..copy.end, original.start..original.end, "the offsets of partition {partition}");
            for at in 0..copy.batches.len().max(original.batches.len()) {
                ensure_eq!(copy.batches.get(at), original.batches.get(at), "batch {at} of partition {partition}");
            }
            logs.push(copy);
        }
        Ok(Some(logs))
    })
}
