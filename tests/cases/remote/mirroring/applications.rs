//! Applications that begin on Apache Kafka, and go on here after the promotion with no other change than the address.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::java::{class_path, java};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::process::{Process, run_ok};
use odradek_tests::real::{GroupMember, config};
use odradek_tests::{Client, ensure_eq, wait_for};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::OwnedMessage;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Message, Offset, TopicPartitionList};
use rustix::process::Signal;

use super::kafka::SMALL_KAFKA;
use super::{LIMIT, await_equal, create, small};
use crate::clients::frameworks::OPENED_TO_FLINK;

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// A transactional producer of librdkafka. Each record has a number as its key, and that number many times as its value.
pub struct NumberWriter(ThreadedProducer<DefaultProducerContext>);

impl NumberWriter {
    /// The codec is also the transactional id.
    pub fn open(bootstrap: &str, codec: &str) -> anyhow::Result<Self> {
        let mut config = config(bootstrap);
        config.set("transactional.id", codec).set("compression.type", codec).set("transaction.timeout.ms", "900000");
        let writer = Self(config.set("retry.backoff.ms", "10").create()?);
        writer.0.init_transactions(LIMIT)?;
        Ok(writer)
    }

    /// Leaves the transaction open.
    pub fn begin(&self, topic: &str, numbers: std::ops::Range<u32>) -> anyhow::Result<()> {
        self.0.begin_transaction()?;
        for key in numbers.map(|number| number.to_string()) {
            self.0.send(BaseRecord::to(topic).key(&key).payload(&key.repeat(50))).map_err(|(error, _)| error)?;
        }
        Ok(self.0.flush(LIMIT)?)
    }

    /// Writes the numbers twice: aborted, and then committed.
    pub fn write(&self, topic: &str, numbers: std::ops::Range<u32>) -> anyhow::Result<()> {
        self.begin(topic, numbers.clone())?;
        self.0.abort_transaction(LIMIT)?;
        self.begin(topic, numbers)?;
        Ok(self.0.commit_transaction(LIMIT)?)
    }
}

/// The committed records of partition 0, up to its last stable offset.
pub fn committed(bootstrap: &str, topic: &str) -> anyhow::Result<Vec<OwnedMessage>> {
    let mut config = config(bootstrap);
    config.set("group.id", "unused").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
    let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "10").create()?;
    let mut start = TopicPartitionList::new();
    start.add_partition_offset(topic, 0, Offset::Beginning)?;
    consumer.assign(&start)?;
    let mut records = Vec::new();
    loop {
        match next_record(&consumer)? {
            Err(KafkaError::PartitionEOF(_)) => return Ok(records),
            record => records.push(record?),
        }
    }
}

pub fn key(record: &OwnedMessage) -> String {
    String::from_utf8_lossy(record.key().unwrap_or_default()).into_owned()
}

fn next_record(consumer: &BaseConsumer) -> anyhow::Result<Result<OwnedMessage, KafkaError>> {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(record) = consumer.poll(POLL_TIMEOUT) {
            return Ok(record.map(|record| record.detach()));
        }
        ensure!(Instant::now() < deadline, "no record within {LIMIT:?}");
    }
}

/// One round of Java's and librdkafka's clients, each on a topic of its name. A transactional producer counts on. A group of each
/// protocol must receive exactly the numbers behind its last commit, and leaves some for the next round.
pub fn run_clients(bootstrap: &str, round: u32, protocols: &[&str]) -> anyhow::Result<()> {
    if round == 0 {
        Client::new(bootstrap).create_topic(&NewTopic::new("java", 2, 1))?;
        Client::new(bootstrap).create_topic(&NewTopic::new("librdkafka", 1, 1))?;
    }
    let mut command = java(&class_path("java").context("no Java")?, "interop.Moving", &[bootstrap, &round.to_string()]);
    command.args(protocols);
    run_ok(command, 2 * LIMIT)?;

    NumberWriter::open(bootstrap, "lz4")?.write("librdkafka", round * 100..(round + 1) * 100)?;
    for protocol in protocols {
        let mut config = config(bootstrap);
        config.set("group.id", format!("librdkafka-{protocol}")).set("group.protocol", *protocol);
        config
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", if round == 0 { "earliest" } else { "error" });
        let member: GroupMember = GroupMember::subscribe(config.create()?, &["librdkafka"])?;
        for due in (round * 100).saturating_sub(30)..round * 100 + 70 {
            ensure_eq!(key(&next_record(&member)??), due.to_string(), "round {round} with the protocol {protocol}");
        }
        member.commit_consumer_state(CommitMode::Sync)?;
    }
    Ok(())
}

/// Runs round 0 on Kafka under a mirror, and round 1 here when Kafka is gone.
fn check_move([input, output]: [&str; 2], round: impl Fn(&str, u32) -> anyhow::Result<()>) {
    let Some(tools) = KafkaTools::new() else { return };
    let undelayed = ("group.streams.initial.rebalance.delay.ms", "0");
    small(1).set(undelayed.0, undelayed.1).run(|target| {
        let kafka = KafkaNode::start(&tools, &[SMALL_KAFKA, &[undelayed]].concat())?;
        let mut client = Client::new(&kafka.bootstrap);
        client.create_topic(&NewTopic::new(input, 2, 1))?;
        client.create_topic(&NewTopic::new(output, 1, 1))?;
        create(target, &kafka.bootstrap, "*")?;
        round(&kafka.bootstrap, 0).context("on Kafka")?;
        await_equal(&kafka.bootstrap, target.bootstrap(), output)?;
        target.cli().ok("mirror promote m --wait 1m --execute")?;
        drop(kafka);
        round(target.bootstrap(), 1).context("after the promotion")
    });
}

/// Waits until each of `keys` keys has the counts from 1 to `count` in the topic, each once.
fn await_counts(
    (bootstrap, topic): (&str, &str),
    (keys, count): (usize, u32),
    parse: fn(&OwnedMessage) -> Option<(String, u64)>,
) -> anyhow::Result<()> {
    wait_for("the counts", 2 * LIMIT, || {
        let mut counts = BTreeMap::<String, Vec<u64>>::new();
        for record in committed(bootstrap, topic)? {
            let (key, count) = parse(&record).context("no count")?;
            counts.entry(key).or_default().push(count);
        }
        ensure_eq!(Vec::from_iter(counts.into_values()), vec![Vec::from_iter(1..=u64::from(count)); keys]);
        Ok(Some(()))
    })
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn a_flink_job_resumes_from_a_checkpoint_that_it_took_on_kafka() -> anyhow::Result<()> {
    let Some(class_path) = class_path("flink") else { return Ok(()) };
    let checkpoints = tempfile::tempdir()?;
    check_move(["numbers", "tallies"], |bootstrap, round| {
        let writer = NumberWriter::open(bootstrap, "zstd")?;
        writer.write("numbers", round * 20..50)?;
        let mut job = java(&class_path, "interop.Resuming", &[bootstrap, &checkpoints.path().to_string_lossy(), "50"]);
        job.env("JDK_JAVA_OPTIONS", OPENED_TO_FLINK);
        run_ok(job, 3 * LIMIT)?;
        // These are behind the checkpoint, and belong to the next round.
        writer.write("numbers", 0..20)?;
        await_counts((bootstrap, "tallies"), (50, round + 1), |record| {
            let (value, count) = record.payload_view::<str>()?.ok()?.split_once(' ')?;
            Some((value.to_owned(), count.parse().ok()?))
        })
    });
    Ok(())
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn kafka_streams_restores_its_state_from_the_mirrored_changelog() {
    let Some(class_path) = class_path("streams") else { return };
    for protocol in ["group.protocol=classic", "group.protocol=streams"] {
        check_move(["lines", "counts"], |bootstrap, round| {
            let writer = NumberWriter::open(bootstrap, "zstd")?;
            writer.write("lines", round * 20..50)?;
            let dir = tempfile::tempdir()?;
            let state = format!("state.dir={}", dir.path().display());
            let arguments = [bootstrap, protocol, &state, "repartition.purge.interval.ms=200"];
            let mut instance =
                Process::start(java(&class_path, "interop.WordCount", &arguments), &dir.path().join("log"))?;
            let counted = await_counts((bootstrap, "counts"), (50, round + 1), |record| {
                Some((key(record), u64::from_be_bytes(record.payload()?.try_into().ok()?)))
            });
            counted.with_context(|| std::fs::read_to_string(instance.log()).unwrap_or_default())?;
            instance.signal(Signal::TERM)?;
            instance.wait(LIMIT)?;
            // These belong to the next round.
            writer.write("lines", 0..20)
        });
    }
}
