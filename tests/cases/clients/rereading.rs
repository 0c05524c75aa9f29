//! Every client library reads logs with batches that Kafka's would not have, and seeks back after its coordinator has been away.
//!
//! Each program in `interop/` takes `BOOTSTRAP TOPIC GROUP GO_FILE`. It reads the committed records up to the value `last`, commits,
//! prints `WAITING`, and polls until the file exists. It then seeks to offset 0, and reads up to `last` again. It prints `READ VALUE`
//! for each record, and ends at the first error that its library reports.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::{BatchHeader, RecordBatchBuilder, slices};
use odradek_tests::client::NewTopic;
use odradek_tests::process::Process;
use odradek_tests::scripts::{node, python};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, ensure_eq, go, java, real, wait_for};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

const LIMIT: Duration = Duration::from_secs(120);
pub const TOPIC: &str = "aged";
const OFFSETS: &str = "__consumer_offsets";
/// The key and the value of the records that close segments for the cleaner.
const FILLER: &str = "filler";

const WITHOUT_JVM: [&str; 7] = ["aiokafka", "kafka-python", "librdkafka", "kafkajs", "franz-go", "sarama", "kafka-go"];
const JAVA: [&str; 4] = ["2.1", "2.8", "3.9", "4.4"];

/// `None`, reported as skipped, on a machine that lacks the client's language.
fn program(client: &str) -> Option<Command> {
    let of_java = |class_path: String| java::java(&class_path, "interop.Reread", &[]);
    match client {
        "aiokafka" | "kafka-python" | "librdkafka" => python("reread.py", &[client]),
        "kafkajs" => node("reread.js", &[]),
        "franz-go" | "sarama" | "kafka-go" => {
            let mut command = Command::new(go::program()?);
            command.args([client, "reread"]);
            Some(command)
        }
        // The first jars in the class path are used.
        "4.4" => Some(of_java(format!("{}:{}", java::class_path("java")?, java::class_path("java-old/3.9")?))),
        version => java::class_path(&format!("java-old/{version}")).map(of_java),
    }
}

/// `prepare` writes the topic and returns the values that it has, and `meanwhile` runs between the two passes.
fn check(
    clients: &[&str],
    prepare: fn(&Cluster) -> anyhow::Result<Vec<&'static str>>,
    meanwhile: fn(&Cluster) -> anyhow::Result<()>,
) {
    let commands = Vec::from_iter(clients.iter().filter_map(|client| Some((*client, program(client)?))));
    if commands.is_empty() {
        return;
    }
    let spec = Spec::new(1, 2).small_internal_topics().set("offsets.topic.replication.factor", 2);
    spec.set("group.initial.rebalance.delay.ms", 0).set("log.cleaner.backoff.ms", 50).run(|cluster| {
        let expected = prepare(cluster)?.repeat(2);
        let files = cluster.scratch("consumers")?;
        let mut consumers = Vec::new();
        for (client, mut command) in commands {
            command.args([cluster.bootstrap(), TOPIC, client]).arg(files.join("go"));
            consumers.push((client, Process::start(command, &files.join(client))?));
        }
        let output = |client: &str| fs::read_to_string(files.join(client)).unwrap_or_default();
        for (client, process) in &mut consumers {
            let has_read = || Ok((process.exited().is_some() || output(client).contains("WAITING")).then_some(()));
            wait_for("the first pass", LIMIT, has_read).with_context(|| format!("{client}:\n{}", output(client)))?;
        }

        meanwhile(cluster)?;
        fs::write(files.join("go"), "")?;
        for (client, process) in &mut consumers {
            let status = process.wait(LIMIT);
            let output = output(client);
            ensure!(status.is_ok_and(|status| status.success()), "{client}:\n{output}");
            let values = output.lines().filter_map(|line| line.strip_prefix("READ ")).filter(|value| *value != FILLER);
            ensure_eq!(Vec::from_iter(values), expected, "{client}");
        }
        Ok(())
    });
}

fn write(cluster: &Cluster, key: &str, value: &str) -> anyhow::Result<()> {
    let mut builder = RecordBatchBuilder::new();
    builder.append(Timestamp(now_ms()), Some(key.as_bytes()), Some(value.as_bytes()));
    cluster.client().produce_batch(TOPIC, 0, &builder.build()?).map(drop)
}

/// Lets the other broker lead the only partition of a topic, while all connections stay open.
pub fn move_leader(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    let former = cluster.client().wait_isr(topic, 0, &[1, 2])?.leader;
    let next = 3 - former;
    cluster.cli().ok(&format!("reassign run {topic}:0={next},{former}"))?;
    wait_for("the new leader", LIMIT, || {
        cluster.cli().ok(&format!("elect preferred {topic}"))?;
        Ok((cluster.client().leader(topic, 0)?.0 == next).then_some(()))
    })
}

fn segments(cluster: &Cluster, broker: i32) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(cluster.broker(broker).partition_dir(&format!("{TOPIC}-0")))?;
    let paths = entries.flatten().map(|entry| entry.path());
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect())
}

pub fn empty_batches(cluster: &Cluster) -> anyhow::Result<Vec<BatchHeader>> {
    let mut headers = Vec::new();
    for path in segments(cluster, cluster.client().leader(TOPIC, 0)?.0)? {
        let bytes = fs::read(path)?;
        headers.extend(slices(&bytes).map_while(Result::ok).map(|batch| batch.header));
    }
    headers.retain(|header| header.record_count == 0);
    Ok(headers)
}

/// A compacted log whose leader epochs began with a commit marker, an abort marker and two replaced records, all long gone.
pub fn age_topic(cluster: &Cluster) -> anyhow::Result<Vec<&'static str>> {
    cluster.client().create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2]]))?;
    let producer: BaseProducer = real::config(cluster.bootstrap()).set("transactional.id", "writer").create()?;
    producer.init_transactions(LIMIT)?;
    let transact = |key: &str, value: &str, moves_leader: bool| -> anyhow::Result<()> {
        producer.begin_transaction()?;
        producer.send(BaseRecord::to(TOPIC).key(key).payload(value)).map_err(|(error, _)| error)?;
        producer.flush(LIMIT)?;
        if moves_leader {
            move_leader(cluster, TOPIC)?;
        }
        let ended =
            if value == "aborted" { producer.abort_transaction(LIMIT) } else { producer.commit_transaction(LIMIT) };
        Ok(ended?)
    };

    write(cluster, "a", "first")?;
    transact("b", "replaced", true)?;
    transact("c", "second", false)?;
    transact("c", "aborted", true)?;
    // The next transaction begins only when the marker is written.
    transact("d", "third", false)?;
    for _ in 0..2 {
        move_leader(cluster, TOPIC)?;
        write(cluster, "b", "replaced")?;
    }
    transact("b", "fourth", false)?;

    let configs = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0 delete.retention.ms=1";
    cluster.cli().ok(&format!("config set topic/{TOPIC} {configs}"))?;
    wait_for("both markers are emptied", LIMIT, || {
        write(cluster, FILLER, FILLER)?;
        let markers = empty_batches(cluster)?.into_iter().filter(|header| header.attributes.is_control());
        Ok((markers.count() == 2).then_some(()))
    })?;
    cluster.cli().ok(&format!("config set topic/{TOPIC} segment.ms=3600000"))?;
    transact("e", "aborted", false)?;
    write(cluster, "f", "last")?;
    Ok(vec!["first", "second", "third", "fourth", "last"])
}

/// A log that has lost records of two consecutive leader epochs, and its last record. The broker replaces them as it does after
/// `odradek loss give-up`.
pub fn lose_records(cluster: &Cluster) -> anyhow::Result<Vec<&'static str>> {
    cluster.client().create_topic(&NewTopic::assigned(TOPIC, &[&[1]]))?;
    let broker = cluster.broker(1);
    for values in [&["first", "second", "lost"][..], &["lost", "third", "last", "lost"]] {
        for value in values {
            write(cluster, "key", value)?;
        }
        broker.stop()?;
        if values.contains(&"last") {
            let segment = segments(cluster, 1)?.pop().context("a segment")?;
            let mut bytes = fs::read(&segment)?;
            while let Some(at) = bytes.windows(4).position(|window| window == b"lost") {
                bytes[at] = b'm';
            }
            fs::write(segment, bytes)?;
        }
        broker.start()?;
        cluster.wait_served()?;
    }
    cluster.cli().run(&format!("topic verify {TOPIC}"))?;
    wait_for("the lost records are replaced", LIMIT, || Ok((empty_batches(cluster)?.len() == 3).then_some(())))?;
    Ok(vec!["first", "second", "third", "last"])
}

/// The records are too young for the cleaner.
fn lose_records_of_compacted_topic(cluster: &Cluster) -> anyhow::Result<Vec<&'static str>> {
    let values = lose_records(cluster)?;
    cluster.cli().ok(&format!("config set topic/{TOPIC} cleanup.policy=compact min.compaction.lag.ms=3600000"))?;
    Ok(values)
}

fn move_coordinator_and_back(cluster: &Cluster) -> anyhow::Result<()> {
    move_leader(cluster, OFFSETS)?;
    move_leader(cluster, OFFSETS)?;
    cluster.cli().ok("group list").map(drop)
}

/// Gives the consumers time for a few fetches at the empty end of the log.
fn idle(_: &Cluster) -> anyhow::Result<()> {
    std::thread::sleep(Duration::from_secs(2));
    Ok(())
}

#[test]
fn clients_read_an_aged_topic_and_seek_back_after_their_coordinator_has_returned() {
    check(&WITHOUT_JVM, age_topic, move_coordinator_and_back);
}

#[test]
fn clients_read_past_lost_records() {
    check(&WITHOUT_JVM, lose_records, idle);
}

#[test]
fn kafka_go_reads_a_compacted_topic_that_has_lost_its_last_records_only_once() {
    check(&["kafka-go"], lose_records_of_compacted_topic, idle);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn java_reads_an_aged_topic_and_seeks_back_after_its_coordinator_has_returned() {
    check(&JAVA, age_topic, move_coordinator_and_back);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn java_reads_past_lost_records() {
    check(&JAVA[1..], lose_records, idle);
    // With Fetch version 10, the position passes lost records at the end of the log only once another record follows.
    check(&JAVA[..1], lose_records, |cluster| write(cluster, FILLER, FILLER));
}
