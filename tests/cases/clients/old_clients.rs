//! Producers that are two to four years old during a rolling restart: sarama 1.38.1, aiokafka 0.12, KafkaJS 2.2 and librdkafka 2.0.
//!
//! Each program in `interop/` produces the values `NAME:0`, `NAME:1` and so on until a file exists, and prints these lines:
//!
//! | line | meaning |
//! | --- | --- |
//! | `ACKED VALUE` | the client has reported the record as delivered, or its transaction as committed |
//! | `ABORTED VALUE` | the application has aborted the record's transaction |
//! | `FAILED VALUE ERROR` | the client has reported an error; the record may be in the log all the same |
//! | `FATAL NAME ERROR` | a transactional producer cannot continue |
//! | `DONE` | every record has its delivery report |

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::repository;
use odradek_tests::history::compare_replicas;
use odradek_tests::install::install;
use odradek_tests::process::Process;
use odradek_tests::scripts::node;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

pub(super) const BROKERS: [i32; 3] = [1, 2, 3];
const PARTITIONS: i32 = 6;
const ROLLS: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The acknowledgements of each program between two changes of leaders.
const STEP_RECORDS: usize = 100;

/// Each row has a topic of its own.
const PRODUCERS: [(&str, &str); 9] = [
    ("sarama", "idempotent"),
    ("sarama", "acks1"),
    ("aiokafka", "idempotent"),
    ("aiokafka", "acks1"),
    ("aiokafka", "transactional"),
    ("kafkajs", "idempotent"),
    ("kafkajs", "acks1"),
    ("librdkafka", "idempotent"),
    ("librdkafka", "acks1"),
];

#[test]
#[ignore = "long: further clients and frameworks"]
fn a_rolling_restart_loses_no_record_of_old_clients() {
    let commands = PRODUCERS.iter().map(|(client, _)| command_of(client));
    let Some(commands) = commands.collect::<Option<Vec<_>>>() else { return };
    let spec = Spec::new(1, 3).set("min.insync.replicas", 2).set("transaction.state.log.num.partitions", PARTITIONS);
    // The product's default, which other cases switch off. aiokafka's transactions depend on it.
    let spec = spec.set("odradek.controlled.shutdown.linger.ms", 2_000);
    spec.run(|cluster| {
        let files = tempfile::tempdir()?;
        let end_file = files.path().join("end");
        let mut producers = Vec::new();
        for ((client, mode), mut command) in PRODUCERS.into_iter().zip(commands) {
            let topic = format!("{client}-{mode}");
            command.args([cluster.bootstrap(), &topic, &topic, mode]);
            producers.push(OldProducer::start(cluster, command, &topic, mode == "acks1", &end_file)?);
        }
        wait_for_progress(&mut producers)?;
        for _ in 0..ROLLS {
            for id in BROKERS {
                restart(cluster, id, &mut producers).with_context(|| format!("the restart of broker {id}"))?;
            }
        }
        fs::write(&end_file, "")?;
        let checked = producers.iter_mut().map(|one| one.check(cluster).with_context(|| one.topic.clone()));
        let problems = Vec::from_iter(checked.filter_map(Result::err).map(|error| format!("{error:#}")));
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    });
}

/// `None`, reported as skipped, on a machine that lacks the client's language.
fn command_of(client: &str) -> Option<Command> {
    match client {
        "sarama" => install("go-old").map(|_| Command::new(repository().join("target/go-old/bin/go-old"))),
        "kafkajs" => node("produce.js", &[]),
        _ => {
            let project = install("python-old")?;
            let mut command = Command::new(repository().join("target/interop/python-old/bin/python"));
            command.arg("-B").arg(project.join("produce.py")).arg(client);
            Some(command)
        }
    }
}

/// Stops a broker cleanly, starts it, and returns its partitions to it.
pub(super) fn restart(cluster: &Cluster, id: i32, producers: &mut [OldProducer]) -> anyhow::Result<()> {
    let status = cluster.broker(id).stop()?;
    ensure!(status.success(), "the broker ended with {status}");
    wait_for_progress(producers)?;
    cluster.broker(id).start()?;
    cluster.wait_served()?;
    let mut client = cluster.client();
    wait_for("all replicas are in sync", TIMEOUT, || {
        let topics = client.metadata(None)?.topics;
        let mut partitions = topics.values().flat_map(|topic| topic.partitions.values());
        Ok(partitions.all(|one| one.isr.len() == one.replicas.len()).then_some(()))
    })?;
    cluster.cli().ok("elect preferred --all")?;
    wait_for_progress(producers)
}

pub(super) fn wait_for_progress(producers: &mut [OldProducer]) -> anyhow::Result<()> {
    let before = Vec::from_iter(producers.iter().map(OldProducer::acknowledged_count));
    for (producer, before) in producers.iter_mut().zip(before) {
        wait_for(&format!("{} has further acknowledgements", producer.topic), TIMEOUT, || {
            let has_ended = producer.process.exited().is_some();
            Ok((has_ended || producer.acknowledged_count() >= before + STEP_RECORDS).then_some(()))
        })
        .with_context(|| producer.other_lines())?;
        ensure!(producer.process.exited().is_none(), "{} has ended:\n{}", producer.topic, producer.other_lines());
    }
    Ok(())
}

pub(super) struct OldProducer {
    topic: String,
    /// Without idempotence, a retry may store a record twice.
    may_duplicate: bool,
    process: Process,
}

impl OldProducer {
    /// Creates the topic, and starts the program with `end_file` as its last argument.
    pub fn start(
        cluster: &Cluster,
        mut command: Command,
        topic: &str,
        may_duplicate: bool,
        end_file: &Path,
    ) -> anyhow::Result<Self> {
        cluster.client().create_topic(&NewTopic::new(topic, PARTITIONS, 3))?;
        command.arg(end_file);
        let process = Process::start(command, &end_file.with_file_name(topic))?;
        Ok(Self { topic: topic.to_owned(), may_duplicate, process })
    }

    fn output(&self) -> String {
        fs::read_to_string(self.process.log()).unwrap_or_default()
    }

    fn acknowledged_count(&self) -> usize {
        acknowledged(&self.output()).count()
    }

    /// The last lines that are no acknowledgements.
    fn other_lines(&self) -> String {
        let output = self.output();
        let lines =
            Vec::from_iter(output.lines().filter(|line| !line.starts_with("ACKED ") && !line.starts_with("ABORTED ")));
        lines[lines.len().saturating_sub(30)..].join("\n")
    }

    /// Waits for the end of the program, and compares its delivery reports with the committed records of its topic.
    pub fn check(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let status = self.process.wait(TIMEOUT).with_context(|| self.other_lines())?;
        let output = self.output();
        ensure!(status.success() && output.lines().any(|line| line == "DONE"), "{status}:\n{}", self.other_lines());
        // The markers of the last transactions may follow the responses to their commits.
        let copies = wait_for("the log has every acknowledged record", Duration::from_secs(5), || {
            let copies = self.stored_copies(cluster)?;
            let lost = Vec::from_iter(acknowledged(&output).filter(|value| !copies.contains_key(*value)));
            ensure!(lost.is_empty(), "{} are lost, first {}", lost.len(), lost[0]);
            Ok(Some(copies))
        })?;
        let mut aborted = output.lines().filter_map(|line| line.strip_prefix("ABORTED "));
        ensure_eq!(
            aborted.find(|value| copies.contains_key(*value)),
            None,
            "an aborted record of {} is visible",
            self.topic
        );
        let repeated = Vec::from_iter(copies.iter().filter(|(_, count)| **count > 1).map(|(value, _)| value));
        let failed = output.lines().filter(|line| line.starts_with("FAILED ")).count();
        let count = acknowledged(&output).count();
        eprintln!("{}: {count} acknowledged, {failed} failed, {} duplicated", self.topic, repeated.len());
        ensure!(self.may_duplicate || repeated.is_empty(), "{} are duplicated, first {}", repeated.len(), repeated[0]);
        compare_replicas(cluster, &mut cluster.client(), &self.topic, PARTITIONS).map(drop)
    }

    /// How often the topic has each value, for a consumer with `read_committed`.
    fn stored_copies(&self, cluster: &Cluster) -> anyhow::Result<BTreeMap<String, usize>> {
        let text = cluster.cli().ok(&format!("consume {} --from 0 --exit-at-end --output json", self.topic))?;
        let mut copies = BTreeMap::new();
        for line in text.lines() {
            let record: serde_json::Value = serde_json::from_str(line)?;
            let value = record["value"].as_str().with_context(|| format!("no value in {line}"))?;
            *copies.entry(value.to_owned()).or_default() += 1;
        }
        Ok(copies)
    }
}

fn acknowledged(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter_map(|line| line.strip_prefix("ACKED "))
}
