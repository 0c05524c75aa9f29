//! Collects the failures of a soak test, and watches the nodes' logs and `odradek status` for reports of corruption.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::Cluster;
use odradek_tests::cluster::Node;
use parking_lot::Mutex;
use serde_json::Value;

use super::load::WITHOUT_TOMBSTONES;
use super::report;

const WATCH_INTERVAL: Duration = Duration::from_secs(15);
/// The events, or their prefixes, that report corruption or data loss. A disk can only fill up if the broker leaks files.
const FORBIDDEN_EVENTS: [&str; 13] = [
    "log.damaged",
    "log.records_skipped",
    "index.damaged",
    "repair.",
    "replica.records_lost",
    "replica.offsets_skipped",
    "loss.recorded",
    "remote.gap",
    "remote.object_lost",
    "disk.checkpoint_damaged",
    "disk.full",
    "move.failed",
    "node.panicked",
];
/// Without these events, the run would have proved nothing.
const REQUIRED_EVENTS: [&str; 2] = ["scrub.completed", "move.completed"];

#[derive(Default)]
pub struct Findings {
    failures: Mutex<Vec<String>>,
    /// The number of bytes that were read of each node's log.
    positions: Mutex<BTreeMap<i32, u64>>,
    event_counts: Mutex<BTreeMap<String, usize>>,
}

impl Findings {
    /// Records and prints a failure, unless it repeats an earlier one.
    pub fn check(&self, outcome: anyhow::Result<()>) {
        let Err(error) = outcome else { return };
        let failure = format!("{error:#}");
        let mut failures = self.failures.lock();
        if !failures.contains(&failure) {
            report(&format!("FINDING: {failure}"));
            failures.push(failure);
        }
    }

    pub fn watch(&self, cluster: &Cluster, stop: &AtomicBool) {
        while !stop.load(Ordering::Relaxed) {
            std::thread::sleep(WATCH_INTERVAL);
            cluster.nodes().iter().for_each(|node| self.check(self.read_log(node)));
            // The command may fail while brokers restart. Its last run, in `conclude`, has to succeed.
            if let Ok(status) = status(cluster) {
                self.check(check_status(&status));
            }
        }
    }

    /// Makes the last checks, and fails if there has been any finding.
    pub fn conclude(self, cluster: &Cluster) -> anyhow::Result<()> {
        self.check(status(cluster).and_then(|status| check_status(&status)));
        self.check(check_ledger(cluster));
        cluster.nodes().iter().for_each(|node| self.check(self.read_log(node)));

        let counts = self.event_counts.into_inner();
        report(&format!("events: {counts:?}"));
        let failures = self.failures.into_inner();
        ensure!(failures.is_empty(), "{} findings, of which the first is: {}", failures.len(), failures[0]);
        for event in REQUIRED_EVENTS {
            ensure!(counts.contains_key(event), "no node has logged {event}");
        }
        Ok(())
    }

    /// Checks the complete lines that a node has logged since the last call.
    fn read_log(&self, node: &Node) -> anyhow::Result<()> {
        let mut positions = self.positions.lock();
        let position = positions.entry(node.id).or_default();
        let mut log = BufReader::new(File::open(node.dir.join("log"))?);
        log.seek(SeekFrom::Start(*position))?;

        let mut line = String::new();
        while log.read_line(&mut line)? > 0 && line.ends_with('\n') {
            *position += line.len() as u64;
            if let Some(event) = event_of(&line) {
                *self.event_counts.lock().entry(event.to_owned()).or_default() += 1;
                self.check(check_event(event, line.trim_end()).context(node.name.clone()));
            }
            line.clear();
        }
        Ok(())
    }
}

/// A line begins with the time, the level and the event.
fn event_of(line: &str) -> Option<&str> {
    line.split_whitespace().nth(2)?.strip_suffix(':')
}

fn check_event(event: &str, line: &str) -> anyhow::Result<()> {
    let is_needless_copy = event == "log.copied_again" && line.contains(&format!("{WITHOUT_TOMBSTONES}-"));
    ensure!(!is_needless_copy && !FORBIDDEN_EVENTS.iter().any(|prefix| event.starts_with(prefix)), "{line}");
    Ok(())
}

/// The exit code is ignored, because a cluster in which a broker is down is not healthy.
fn status(cluster: &Cluster) -> anyhow::Result<Value> {
    let output = cluster.cli().run("status --output json")?;
    serde_json::from_str(&output.out).with_context(|| output.to_string())
}

/// A broker can mark a replica as corrupt without logging an event.
fn check_status(status: &Value) -> anyhow::Result<()> {
    for (list, kind) in [("findings", "corrupt"), ("notes", "repaired")] {
        let entries = status[list].as_array().context(list)?;
        if let Some(entry) = entries.iter().find(|entry| entry["kind"] == kind) {
            anyhow::bail!("odradek status: {entry}");
        }
    }
    Ok(())
}

fn check_ledger(cluster: &Cluster) -> anyhow::Result<()> {
    let ledger = cluster.cli().json("loss list --all")?;
    ensure!(ledger["losses"].as_array().is_some_and(Vec::is_empty), "the data loss ledger has entries: {ledger}");
    Ok(())
}
