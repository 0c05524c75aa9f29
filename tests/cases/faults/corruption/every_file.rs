//! A block of each kind of file that a node stores becomes unreadable in turn: before a start, and while the node runs.
//!
//! The kinds are those that the node's directory has, so a new kind of file is covered as soon as the workload creates one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use odradek_tests::cluster::{Node, Role, format_storage};
use odradek_tests::commits::commit;
use odradek_tests::share::call;
use rdkafka::producer::Producer;

use super::failing_disk::{FailingDisk, run_on_disk};
use super::*;
use crate::protocol::transactions::{producer, read, send};

const TOPIC: &str = "orders";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    AfterStop,
    AfterKill,
    WhileRunning,
}

/// A cluster with the values that it has acknowledged.
struct Workload<'a> {
    cluster: &'a Cluster,
    committed: Vec<String>,
}

impl<'a> Workload<'a> {
    fn begin(cluster: &'a Cluster) -> anyhow::Result<Self> {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2, 3]]).config("internal.segment.bytes", 32_768))?;
        let compacted = NewTopic::assigned("__consumer_offsets", &[&[1, 2, 3]])
            .config("cleanup.policy", "compact")
            .config("internal.segment.bytes", 1_024);
        client.create_topic(&compacted)?;

        let mut workload = Self { cluster, committed: Vec::new() };
        (0..4).try_for_each(|_| workload.write())?;
        Ok(workload)
    }

    /// Writes to every kind of file: a committed and an aborted transaction, offsets of a group, and metadata.
    fn write(&mut self) -> anyhow::Result<()> {
        let producer = producer(self.cluster, "payments")?;
        for is_committed in [true, false] {
            producer.begin_transaction()?;
            let values = Vec::from_iter((0..3).map(|n| format!("{:x<5000}", self.committed.len() + n)));
            for value in &values {
                send(&producer, TOPIC, 0, value)?;
                producer.flush(LIMIT)?;
            }
            if is_committed {
                producer.commit_transaction(LIMIT)?;
                self.committed.extend(values);
            } else {
                producer.abort_transaction(LIMIT)?;
            }
        }

        let mut client = self.cluster.client();
        let request = commit("billing", TOPIC, [0], client.end_offset(TOPIC, 0)?);
        for _ in 0..5 {
            let answer = client.at_leader("__consumer_offsets", 0, |connection| {
                Ok((call(connection, 5, &request)?.topics[0].partitions[0].error_code, ()))
            })?;
            ensure_eq!(answer.0, 0);
        }
        let config = format!("config set topic/{TOPIC} retention.ms={}", 999_999_000 + self.committed.len());
        self.cluster.cli().ok(&config).map(drop)
    }

    /// Every replica is whole, broker 1 serves the committed records as a leader, and the ledger is empty.
    fn check(&self) -> anyhow::Result<()> {
        let cli = self.cluster.cli();
        for topic in [TOPIC, "__consumer_offsets", "__transaction_state"] {
            self.cluster.client().wait_isr(topic, 0, &[1, 2, 3])?;
            wait_for(&format!("{topic} is whole"), LIMIT, || cli.ok(&format!("topic verify {topic}")).map(Some))?;
        }
        wait_for("broker 1 leads", LIMIT, || {
            cli.run(&format!("elect preferred {TOPIC}"))?;
            Ok((self.cluster.client().leader(TOPIC, 0)?.0 == 1).then_some(()))
        })?;
        ensure!(read(self.cluster, TOPIC, 0, "read_committed")? == self.committed, "the committed records differ");
        cli.says("loss list --all", 0, "no data loss has been recorded")?;
        check_no_loss(self.cluster)
    }
}

/// The newest file of each kind that has content. The names of one kind differ only in their numbers. The files of a closed segment
/// are other kinds than those of the active one.
fn kinds(data: &Path) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let mut files = Vec::new();
    let mut dirs = vec![data.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)?.flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => dirs.push(entry.path()),
                Ok(found) if found.len() > 0 => files.push(entry.path()),
                _ => {}
            }
        }
    }
    files.sort();

    let mut kinds = BTreeMap::new();
    for path in files {
        let name = path.strip_prefix(data)?.to_string_lossy();
        // Tails and replaced files are copies that no node reads again.
        if name.contains("-stray") || name.ends_with(".segment") || name.ends_with(".deleted") {
            continue;
        }
        // The other partitions have the same files, so only their segments count.
        if name.starts_with("__") && !name.ends_with(".log") {
            continue;
        }
        let kind = name.replace(|letter: char| letter.is_ascii_digit(), "");
        if let Some(older) = kinds.insert(kind.clone(), path).filter(|_| kind.contains("/.")) {
            kinds.insert(format!("{kind}, closed"), older);
        }
    }
    Ok(kinds)
}

fn wait_serving_or_stopped(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    wait_for(&format!("{} serves or stops", node.name), LIMIT, || {
        if node.is_running() {
            cluster.cli().says("status", 0, "3 brokers, 3 controllers")?;
        }
        Ok(Some(()))
    })
}

/// A node that stops must name the file, and is then rebuilt as its message says.
fn heal_or_rebuild(cluster: &Cluster, node: &Node, file: &Path, logged_before: usize) -> anyhow::Result<()> {
    wait_serving_or_stopped(cluster, node)?;
    if node.is_running() {
        return Ok(());
    }

    let log = node.log_text().split_off(logged_before);
    let name = file.file_name().context("a name")?.to_string_lossy();
    let last_lines = Vec::from_iter(log.lines().rev().take(3)).join("\n");
    ensure!(node.role == Role::Controller || name == "meta.properties", "the broker has stopped: {last_lines}");
    ensure!(log.contains(&*name) && log.contains("format"), "it names no file, or no remedy: {last_lines}");
    for entry in fs::read_dir(node.data())? {
        let path = entry?.path();
        fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path))?;
    }
    format_storage(&cluster.cluster_id, &node.config())?;
    node.start()
}

/// Returns whether the node had a file of this kind at that moment.
fn spoil(
    workload: &mut Workload<'_>,
    disk: &FailingDisk,
    node: &Node,
    kind: &str,
    moment: Moment,
) -> anyhow::Result<bool> {
    match moment {
        Moment::AfterStop => drop(node.stop()?),
        Moment::AfterKill => node.kill()?,
        Moment::WhileRunning => {}
    }
    let logged_before = node.log_text().len();
    let file = kinds(&node.data())?.remove(kind);
    if let Some(file) = &file {
        disk.spoil_last_data(file)?;
    }
    node.start()?;

    let file_name = file.clone().unwrap_or_default();
    if moment == Moment::WhileRunning {
        workload.write()?;
        wait_serving_or_stopped(workload.cluster, node)?;
        // A controller stops when a write to its log fails. Its next start finds the file and the remedy.
        if node.role == Role::Controller {
            node.start()?;
        }
    }
    heal_or_rebuild(workload.cluster, node, &file_name, logged_before)?;
    workload.write()?;
    workload.check()?;
    // The next case has one fault only, also if nothing has read this block yet.
    disk.recover();
    Ok(file.is_some())
}

fn spoil_each_kind(name: &str, expected: &[&str]) {
    let spec = Spec::new(3, 3)
        .set("odradek.scrub.interval.ms", 0)
        .set("odradek.repair.partitions.per.day", 1_000)
        .set("transaction.state.log.num.partitions", 1)
        .set("log.cleaner.backoff.ms", 200)
        .set("metadata.log.max.record.bytes.between.snapshots", 1_024)
        .set("metadata.log.max.snapshot.interval.ms", 1_000);
    run_on_disk(spec, &[name], |cluster, disk| {
        let node = cluster.node(name);
        let mut workload = Workload::begin(cluster)?;
        // Snapshots and compactions run by the clock.
        let all = wait_for(&format!("{name} has written each kind of file"), LIMIT, || {
            workload.write()?;
            workload.check()?;
            node.stop()?;
            let all = kinds(&node.data());
            node.start()?;
            let all = all?;
            for ending in expected {
                ensure!(all.keys().any(|kind| kind.ends_with(ending)), "no file ends with {ending}: {:?}", all.keys());
            }
            Ok(Some(all))
        })?;

        for kind in all.keys() {
            let mut was_spoiled = false;
            for moment in [Moment::AfterStop, Moment::AfterKill, Moment::WhileRunning] {
                workload.check()?;
                // A rebuilt controller has none until its next one is due.
                if kind.starts_with("snapshots/") {
                    wait_for("a snapshot", LIMIT, || Ok(kinds(&node.data())?.remove(kind)))?;
                }
                eprintln!("{kind} {moment:?}");
                was_spoiled |=
                    spoil(&mut workload, disk, node, kind, moment).with_context(|| format!("{kind} {moment:?}"))?;
            }
            ensure!(was_spoiled, "{name} had no {kind}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "long: three faults for each of about twenty kinds of files"]
fn a_broker_loses_nothing_whichever_file_has_an_unreadable_block() {
    let of_partition = [".log", ".log, closed", ".index", ".timeindex", ".txnindex", ".snapshot", "partition.metadata"];
    let of_directory =
        ["meta.properties", ".kafka_cleanshutdown", "cleaner-offset-checkpoint", "leader-epoch-checkpoint"];
    spoil_each_kind("broker-1", &[&of_partition[..], &of_directory].concat());
}

#[test]
#[ignore = "long: three faults for each kind of file"]
fn a_controller_loses_nothing_whichever_file_has_an_unreadable_block() {
    spoil_each_kind("controller-1", &["meta.properties", ".snapshot", "db"]);
}
