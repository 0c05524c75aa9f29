//! The share consumers of Java, Spring, librdkafka and franz-go, while each broker is killed in turn.
//!
//! Each client has a worker in `interop`, which reads the topic `jobs` in the group `workers`. It releases the first delivery of a
//! job whose name begins with `release`, rejects one that begins with `reject`, and accepts all others. It prints
//! `DELIVERED NAME COUNT` for each delivery, and `CONFIRMED NAME` when the broker has confirmed an acceptance or a rejection.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::java::{class_path, java};
use odradek_tests::process::Process;
use odradek_tests::share::configure_group;
use odradek_tests::{Client, Cluster, Spec, ensure_eq, go, real, scripts, wait_for};
use rdkafka::producer::{BaseProducer, Producer};

use crate::protocol::transactions::send;

const LIMIT: Duration = Duration::from_secs(90);
const PARTITIONS: i32 = 3;
const BATCH: [&str; 6] = ["accept", "release", "accept", "accept", "reject", "release"];
const BATCHES_A_STEP: i32 = 18;
const DEAD_LETTERS: &str = "dlq.jobs";

fn franz_go() -> Option<Command> {
    let mut worker = Command::new(go::program()?);
    worker.args(["franz-go", "share-worker"]);
    Some(worker)
}

fn librdkafka() -> Option<Command> {
    scripts::python("share_worker.py", &[])
}

fn java_client() -> Option<Command> {
    class_path("java").map(|path| java(&path, "interop.ShareWorker", &[]))
}

#[test]
fn franz_go_finishes_every_job() {
    check(franz_go(), survive_kills);
}

#[test]
fn librdkafka_finishes_every_job() {
    check(librdkafka(), survive_kills);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn java_finishes_every_job() {
    check(java_client(), survive_kills);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn spring_finishes_every_job() {
    check(class_path("spring").map(|path| java(&path, "jobs.ShareWorker", &[])), survive_kills);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn each_library_finishes_every_job_where_delivery_differs_from_kafkas() {
    for worker in [franz_go(), librdkafka(), java_client()] {
        check(worker, meet_differences);
    }
}

fn survive_kills(run: &mut WorkerRun<'_>) -> anyhow::Result<()> {
    run.without_faults()?;
    run.with_kills()
}

/// A throttled member still gets its records, a retry comes in a batch that has only the acquired records, the last attempt comes
/// alone, and the client never sees the offsets of markers and of aborted records.
fn meet_differences(run: &mut WorkerRun<'_>) -> anyhow::Result<()> {
    let configs = [
        ("odradek.share.retry.backoff.ms", "200"),
        ("share.delivery.count.limit", "2"),
        ("share.isolation.level", "read_committed"),
    ];
    configure_group(run.cluster.bootstrap(), "workers", &configs)?;
    run.cluster.cli().ok("quota set --default-client-id consumer_byte_rate=500")?;

    let producer: BaseProducer = real::config(run.cluster.bootstrap()).set("transactional.id", "writer").create()?;
    producer.init_transactions(LIMIT)?;
    for (job, commits) in [("accept-committed", true), ("accept-aborted", false)] {
        producer.begin_transaction()?;
        send(&producer, "jobs", 0, job)?;
        producer.flush(LIMIT)?;
        if commits {
            producer.commit_transaction(LIMIT)?;
            run.jobs.insert(job.to_owned());
        } else {
            producer.abort_transaction(LIMIT)?;
        }
    }
    run.without_faults()
}

fn check(worker: Option<Command>, steps: fn(&mut WorkerRun<'_>) -> anyhow::Result<()>) {
    let Some(mut worker) = worker else { return };
    let spec =
        Spec::new(1, 3).set("offsets.topic.num.partitions", 1).set("share.coordinator.state.topic.num.partitions", 3);
    spec.run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("jobs", PARTITIONS, 3))?;
        client.create_topic(&NewTopic::new(DEAD_LETTERS, 1, 3).config("errors.deadletterqueue.group.enable", true))?;
        let configs = [
            ("share.auto.offset.reset", "earliest"),
            ("errors.deadletterqueue.topic.name", DEAD_LETTERS),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        configure_group(cluster.bootstrap(), "workers", &configs)?;
        worker.arg(cluster.bootstrap());
        let worker = Process::start(worker, &cluster.scratch("worker")?.join("log"))?;
        let mut run = WorkerRun { cluster, client, worker, jobs: BTreeSet::new() };
        steps(&mut run).with_context(|| run.report().remarks)
    });
}

/// What a worker has printed.
#[derive(Default)]
struct WorkerReport {
    /// The delivery counts of each job.
    deliveries: BTreeMap<String, Vec<String>>,
    confirmed: BTreeSet<String>,
    /// Jobs that were delivered after their confirmation.
    returned: Vec<String>,
    remarks: String,
}

struct WorkerRun<'a> {
    cluster: &'a Cluster,
    client: Client,
    worker: Process,
    jobs: BTreeSet<String>,
}

impl WorkerRun<'_> {
    fn without_faults(&mut self) -> anyhow::Result<()> {
        self.produce()?;
        wait_for("all confirmations", LIMIT, || Ok((self.report().confirmed == self.jobs).then_some(())))?;
        for (job, counts) in self.report().deliveries {
            ensure_eq!(counts.join(" "), if job.starts_with("release") { "1 2" } else { "1" }, "{job}");
        }
        ensure_eq!(self.finish()?, BATCHES_A_STEP as usize, "one dead letter for each rejection");
        Ok(())
    }

    /// So the leader of each partition dies once, and each coordinator does.
    fn with_kills(&mut self) -> anyhow::Result<()> {
        for id in 1..=3 {
            self.produce()?;
            self.cluster.broker(id).kill()?;
            self.produce()?;
            self.finish().with_context(|| format!("without broker {id}"))?;
            self.cluster.broker(id).start()?;
            for (topic, partitions) in
                [("jobs", PARTITIONS), (DEAD_LETTERS, 1), ("__consumer_offsets", 1), ("__share_group_state", 3)]
            {
                for partition in 0..partitions {
                    self.client.wait_isr(topic, partition, &[1, 2, 3])?;
                }
            }
        }
        Ok(())
    }

    fn produce(&mut self) -> anyhow::Result<()> {
        for batch in 0..BATCHES_A_STEP {
            let names: Vec<_> =
                BATCH.iter().zip(self.jobs.len()..).map(|(kind, number)| format!("{kind}-{number}")).collect();
            self.jobs.extend(names.clone());
            let values: Vec<_> = names.into_iter().map(String::into_bytes).collect();
            self.client.produce("jobs", batch % PARTITIONS, &values)?;
        }
        Ok(())
    }

    /// Waits until every job is done, and returns the number of dead letters. A kill may lose a confirmation.
    fn finish(&mut self) -> anyhow::Result<usize> {
        let letters = wait_for("the end of all jobs", LIMIT, || {
            let deliveries = self.report().deliveries;
            for job in &self.jobs {
                let counts = deliveries.get(job).with_context(|| format!("{job} was not delivered"))?;
                ensure!(
                    !job.starts_with("release") || counts.iter().any(|count| count != "1"),
                    "{job} has not returned"
                );
            }
            let group = self.cluster.broker_cli().json("group describe workers")?;
            ensure_eq!(group["lag"], 0, "{group}");
            Ok(Some(self.client.read_all(DEAD_LETTERS, 0, 0)?))
        })?;
        let dead: BTreeSet<_> =
            letters.iter().map(|letter| String::from_utf8_lossy(&letter.value).into_owned()).collect();
        ensure_eq!(dead, self.jobs.iter().filter(|job| job.starts_with("reject")).cloned().collect::<BTreeSet<_>>());
        let returned = self.report().returned;
        ensure!(returned.is_empty(), "delivered after their confirmation: {returned:?}");
        Ok(letters.len())
    }

    fn report(&self) -> WorkerReport {
        let text = std::fs::read_to_string(self.worker.log()).unwrap_or_default();
        let mut report = WorkerReport::default();
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["DELIVERED", job, count] => {
                    report.returned.extend(report.confirmed.get(job).cloned());
                    report.deliveries.entry(job.to_owned()).or_default().push(count.to_owned());
                }
                ["CONFIRMED", job] => _ = report.confirmed.insert(job.to_owned()),
                _ => report.remarks += line,
            }
        }
        report
    }
}
