//! Apache Kafka as the source: its current release over SASL_SSL, and two older ones with ZooKeeper.
//!
//! The mirror's user may only read and describe, so the cases also show that a mirror needs no other right.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, TryRecvError};

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::client::NewTopic;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::real::{block_on, config};
use odradek_tests::secure::{Login, Security};
use odradek_tests::wire::batches;
use odradek_tests::{Cli, Client, Cluster, Spec, ensure_eq, wait_for};
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::message::OwnedMessage;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};

use super::applications::{NumberWriter, committed, key, run_clients};
use super::{LIMIT, ServedLog, await_equal, await_status, create, small};
use crate::values;

pub const SMALL_KAFKA: &[(&str, &str)] = &[
    ("transaction.state.log.num.partitions", "1"),
    ("log.cleaner.dedupe.buffer.size", "4000000"),
    ("log.cleaner.backoff.ms", "200"),
];
/// In the order of their numbers in a batch.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const PROTOCOLS: &[&str] = &["classic", "consumer"];
const TOPICS: &str = "codecs,compacted,java,librdkafka";

/// Writes `codecs`, which starts inside a batch, and `compacted`, which has gaps.
fn write_history(source: &str) -> anyhow::Result<()> {
    let cli = Cli::bootstrap(source);
    let mut client = Client::new(source);
    client.create_topic(&NewTopic::new("codecs", 1, 1).config("message.timestamp.type", "LogAppendTime"))?;
    client.produce("codecs", 0, &values("early", 10, 10))?;
    for codec in CODECS {
        NumberWriter::open(source, codec)?.write("codecs", 0..20)?;
    }
    let mut start = TopicPartitionList::new();
    start.add_partition_offset("codecs", 0, Offset::Offset(3))?;
    block_on(config(source).create::<AdminClient<_>>()?.delete_records(&start, &AdminOptions::new()))?;

    let compacted = NewTopic::new("compacted", 1, 1).config("cleanup.policy", "compact").config("segment.ms", 100);
    client.create_topic(&compacted.config("min.cleanable.dirty.ratio", 0))?;
    let writer = NumberWriter::open(source, "zstd")?;
    writer.write("compacted", 0..20)?;
    wait_for("a gap between two batches", LIMIT, || {
        writer.write("compacted", 5..15)?;
        let bytes = ServedLog::read(&mut client, "compacted", 0)?.batches.concat();
        Ok(batches(&bytes)?.windows(2).any(|pair| pair[0].last_offset + 1 < pair[1].base_offset).then_some(()))
    })?;
    // Each side compacts by itself. Their bytes stay equal only if neither goes on.
    cli.ok("config set topic/compacted min.compaction.lag.ms=86400000").map(drop)
}

fn await_history(source: &str, target: &Cluster) -> anyhow::Result<()> {
    let log = await_equal(source, target.bootstrap(), "codecs")?.remove(0);
    let codecs: BTreeSet<u8> = log.batches.iter().map(|batch| batch[22] & 7).collect();
    ensure_eq!((log.start, codecs.len()), (3, CODECS.len()));
    await_equal(source, target.bootstrap(), "compacted")?;
    ["codecs", "compacted"].into_iter().try_for_each(|topic| await_same_commits(source, target, topic))
}

/// Equal bytes do not show that the brokers know which transactions are aborted.
fn await_same_commits(source: &str, target: &Cluster, topic: &str) -> anyhow::Result<()> {
    let offsets = |address| anyhow::Ok(Vec::from_iter(committed(address, topic)?.iter().map(Message::offset)));
    wait_for("the same committed records", LIMIT, || {
        ensure_eq!(offsets(target.bootstrap())?, offsets(source)?, "{topic}");
        Ok(Some(()))
    })
}

/// Mirrors all topics as `alice`.
fn create_secured(kafka: &KafkaNode, target: &Cluster) -> anyhow::Result<()> {
    let cli = Cli::bootstrap(&kafka.bootstrap);
    cli.ok("acl grant alice --observer --cluster --topic * --group *")?;
    cli.ok("acl grant alice --operation read --topic *")?;
    let file = kafka.secured().client_properties(&Login::scram("alice"))?;
    let address = kafka.secured().bootstrap(SecurityProtocol::SaslSsl);
    create(target, &address, &format!("* --allow-unprotected --source-config {}", file.display())).map(drop)
}

/// Moves the clients by a promotion. Then Kafka dies within a transaction, and the remaining topics fail over.
fn leave(mut kafka: KafkaNode, target: &Cluster, protocols: &[&str]) -> anyhow::Result<()> {
    let source = &kafka.bootstrap.clone();
    Client::new(source).create_topic(&NewTopic::new("unfinished", 1, 1))?;
    let writer = NumberWriter::open(source, "gzip")?;
    writer.write("unfinished", 0..2)?;
    writer.begin("unfinished", 10..20)?;
    run_clients(source, 0, protocols).context("on Kafka")?;
    for topic in ["unfinished", "java", "librdkafka"] {
        await_equal(source, target.bootstrap(), topic)?;
    }
    target.cli().ok(&format!("mirror verify m --topics {TOPICS}"))?;
    target.cli().ok(&format!("mirror promote m --topics {TOPICS} --wait 1m --execute"))?;
    let preview = target.cli().run("mirror promote m --topics unfinished")?;
    ensure!(preview.text().contains("transaction"), "{preview}");

    kafka.kill();
    drop(writer);
    run_clients(target.bootstrap(), 1, protocols).context("after the promotion")?;
    target.cli().ok("mirror failover m --execute")?;
    NumberWriter::open(target.bootstrap(), "gzip")?.write("unfinished", 2..4)?;
    wait_for("the records around the aborted transaction", LIMIT, || {
        ensure_eq!(Vec::from_iter(committed(target.bootstrap(), "unfinished")?.iter().map(key)), ["0", "1", "2", "3"]);
        Ok(Some(()))
    })
}

#[test]
#[ignore = "long: Apache Kafka"]
fn batches_settings_and_clients_move_from_a_secured_kafka() {
    let Some(tools) = KafkaTools::new() else { return };
    small(1).secured(Security::beside_plaintext()).run(|target| {
        let properties = [SMALL_KAFKA, &[("connections.max.reauth.ms", "5000")]].concat();
        let kafka = KafkaNode::start_secured(&tools, Security::beside_plaintext(), &properties)?;
        write_history(&kafka.bootstrap)?;
        let cli = Cli::bootstrap(&kafka.bootstrap);
        cli.ok("acl grant shop --producer --topic codecs")?;
        cli.ok("quota set --user shop producer_byte_rate=1048576")?;
        create_secured(&kafka, target)?;
        await_history(&kafka.bootstrap, target)?;
        for (line, words) in [("acl list", "shop"), ("quota list", "shop"), ("topic describe codecs", "LogAppendTime")]
        {
            wait_for(line, LIMIT, || target.cli().says(line, 0, words).map(Some))?;
        }
        let id = |dir: std::path::PathBuf| std::fs::read_to_string(dir.join("codecs-0/partition.metadata"));
        ensure_eq!(id(target.broker(1).data())?.trim(), id(kafka.data())?.trim());
        leave(kafka, target, PROTOCOLS)
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn batches_stay_equal_through_kills_and_elections_on_both_sides() {
    let Some(tools) = KafkaTools::new() else { return };
    let spec = Spec::new(3, 3).small_internal_topics().set("default.replication.factor", 3);
    spec.set("group.initial.rebalance.delay.ms", 0).run(|target| {
        let checkpoints =
            [("log.initial.task.delay.ms", "0"), ("log.flush.start.offset.checkpoint.interval.ms", "500")];
        let properties = [SMALL_KAFKA, &checkpoints].concat();
        let mut first = KafkaNode::start_secured(&tools, Security::beside_plaintext(), &properties)?;
        let source = &first.bootstrap.clone();
        write_history(source)?;
        // A kill before this would bring the deleted records back.
        wait_for("Kafka has stored the log start", LIMIT, || {
            let starts = std::fs::read_to_string(first.data().join("log-start-offset-checkpoint"))?;
            Ok(starts.lines().any(|line| line == "codecs 0 3").then_some(()))
        })?;
        // The groups must outlive the second broker.
        Client::new(source).create_topic(&NewTopic::new("__consumer_offsets", 3, 1))?;
        let mut second = first.join_secured(&tools, 2)?;
        let mut client = Client::new(source);
        client.limit = LIMIT;
        client.create_topic(&NewTopic::assigned("busy", &[&[2, 1], &[1, 2]]))?;
        // The clients will remember leader epochs above 0.
        client.create_topic(&NewTopic::assigned("java", &[&[2, 1], &[1, 2]]))?;
        client.create_topic(&NewTopic::assigned("librdkafka", &[&[2, 1]]))?;
        create_secured(&first, target)?;
        std::thread::scope(|scope| {
            let (_running, stopped) = mpsc::channel::<()>();
            scope.spawn(move || write_until(source, &stopped));
            break_both_sides([&mut first, &mut second], &tools, target)
        })?;
        let bytes = await_equal(source, target.bootstrap(), "busy")?[0].batches.concat();
        let epochs: BTreeSet<i32> = batches(&bytes)?.iter().map(|batch| batch.leader_epoch).collect();
        ensure!(epochs.len() >= 3, "the batches have the leader epochs {epochs:?}");
        // Other replicas serve the same.
        for broker in target.brokers() {
            await_replicas(target.bootstrap(), "busy")?;
            broker.stop()?;
            await_equal(source, target.bootstrap(), "busy")?;
            broker.start()?;
            target.wait_served()?;
        }
        await_same_commits(source, target, "busy")?;
        await_history(source, target)?;
        second.stop()?;
        lose_tail(&mut first, &tools, target)?;
        target.cli().ok("mirror resume m --truncate --execute")?;
        await_equal(source, target.bootstrap(), "cut")?;
        leave(first, target, PROTOCOLS)
    });
}

/// Writes transactions with all codecs to `busy`. One that fails is aborted by the next producer of its id.
fn write_until(source: &str, stopped: &mpsc::Receiver<()>) {
    for codec in CODECS.into_iter().cycle() {
        let write = |writer: NumberWriter| (0..5).try_for_each(|_| writer.write("busy", 0..50));
        if let Err(error) = NumberWriter::open(source, codec).and_then(write) {
            eprintln!("a transaction has failed: {error:#}");
        }
        if stopped.try_recv() == Err(TryRecvError::Disconnected) {
            return;
        }
    }
}

/// After each fault, records that are written later must arrive.
fn break_both_sides([first, second]: [&mut KafkaNode; 2], tools: &KafkaTools, target: &Cluster) -> anyhow::Result<()> {
    let source = &first.bootstrap.clone();
    let goes_on = |after: &str| {
        (0..2).try_for_each(|partition| {
            let end = wait_for(after, LIMIT, || Client::new(source).end_offset("busy", partition).map(Some))?;
            wait_for(after, LIMIT, || Ok((target.client().end_offset("busy", partition)? > end + 100).then_some(())))
        })
    };
    let leader = |partition| anyhow::Ok(target.broker(target.client().leader("busy", partition)?.0));
    goes_on("the start")?;

    leader(0)?.kill()?;
    second.kill();
    goes_on("the death of both leaders")?;
    target.start_all()?;
    second.restart(tools)?;
    for address in [source, target.bootstrap()] {
        await_replicas(address, "busy")?;
        wait_for("an election", LIMIT, || Cli::bootstrap(address).ok("elect preferred --all").map(Some))?;
        goes_on("an election")?;
    }

    target.active_controller()?.kill()?;
    leader(1)?.kill()?;
    first.restart(tools)?;
    goes_on("the death of both controllers")?;

    target.start_all()?;
    target.kill_all()?;
    target.start_all()?;
    goes_on("the death of all nodes here")
}

fn await_replicas(address: &str, topic: &str) -> anyhow::Result<()> {
    wait_for("all replicas in sync", LIMIT, || {
        let known = Client::new(address).metadata(Some(&[topic]))?.topics.remove(topic).context("no topic")?;
        let is_whole = known.partitions.values().all(|partition| partition.isr.len() == partition.replicas.len());
        ensure!(known.error == 0 && is_whole, "{known:?}");
        Ok(Some(()))
    })
}

fn check_release(release: &str, more: impl FnOnce(&str, &Cluster) -> anyhow::Result<()>) {
    let Some(tools) = KafkaTools::of_release(release) else { return };
    small(1).run(|target| {
        let mut kafka = KafkaNode::start_with_zookeeper(&tools, SMALL_KAFKA)?;
        let source = &kafka.bootstrap.clone();
        write_history(source)?;
        // Kafka 4 knows neither this config nor so small a segment.
        Cli::bootstrap(source)
            .ok("config set topic/codecs message.downconversion.enable=false segment.bytes=100000")?;
        let plan = create(target, source, "* --dry-run")?;
        ensure!(plan.contains("message.downconversion.enable"), "{plan}");
        create(target, source, "*")?;
        await_history(source, target)?;
        lose_tail(&mut kafka, &tools, target)?;
        // With ZooKeeper, the only broker keeps its epoch.
        target.cli().says("mirror resume m --truncate --execute", 1, "without a new leader epoch")?;
        target.cli().ok("topic delete cut")?;
        target.cli().ok("mirror alter m --topics *,cut")?;
        await_equal(source, target.bootstrap(), "cut")?;
        NumberWriter::open(source, "none")?.write("codecs", 0..20)?;
        await_history(source, target)?;
        more(source, target)?;
        remake_topic(source, target)?;
        leave(kafka, target, &["classic"])
    });
}

/// The only replica loses its last batch, as by a power cut. Other records take those offsets before the mirror looks again.
fn lose_tail(kafka: &mut KafkaNode, tools: &KafkaTools, target: &Cluster) -> anyhow::Result<()> {
    let source = &kafka.bootstrap.clone();
    let mut client = Client::new(source);
    client.create_topic(&NewTopic::assigned("cut", &[&[1]]))?;
    let mut write = |prefix| (0..2).try_for_each(|_| client.produce("cut", 0, &values(prefix, 5, 10)).map(drop));
    write("first")?;
    let copy = await_equal(source, target.bootstrap(), "cut")?.remove(0);
    target.cli().ok("mirror pause m")?;
    kafka.stop()?;
    std::fs::write(kafka.data().join("cut-0/00000000000000000000.log"), &copy.batches[0])?;
    std::fs::remove_file(kafka.data().join(".kafka_cleanshutdown"))?;
    kafka.restart(tools)?;
    write("second")?;
    target.cli().ok("mirror resume m")?;
    await_status(target, "stopped")?;
    ensure_eq!(ServedLog::read(&mut target.client(), "cut", 0)?, copy);
    Ok(())
}

/// A topic is made again while the mirror pauses, and grows beyond the copy. Before Kafka 2.8, no id or epoch shows that.
fn remake_topic(source: &str, target: &Cluster) -> anyhow::Result<()> {
    let mut client = Client::new(source);
    let topic = NewTopic::new("remade", 1, 1);
    client.create_topic(&topic)?;
    client.produce("remade", 0, &values("first", 5, 10))?;
    let copy = await_equal(source, target.bootstrap(), "remade")?.remove(0);
    target.cli().ok("mirror pause m")?;
    ensure_eq!(client.connection(source)?.delete_topic("remade")?, 0);
    wait_for("the new topic", LIMIT, || Ok((client.connection(source)?.create_topic(&topic)?.0 == 0).then_some(())))?;
    for _ in 0..2 {
        client.produce("remade", 0, &values("second", 5, 10))?;
    }
    target.cli().ok("mirror resume m")?;
    await_status(target, "stopped")?;
    ensure_eq!(ServedLog::read(&mut target.client(), "remade", 0)?, copy);
    Ok(())
}

#[test]
#[ignore = "long: Apache Kafka"]
fn batches_and_clients_move_from_kafka_3_9() {
    check_release("3.9", |_, _| Ok(()));
}

#[test]
#[ignore = "long: Apache Kafka"]
fn batches_and_clients_move_from_kafka_2_4_with_its_older_formats() {
    check_release("2.4", |source, target| {
        move_old_messages(source, target, "old", &["0.9.0", "0.10.2"])?;
        move_old_messages(source, target, "upgraded", &["0.9.0", "0.10.2", "2.4"])?;

        // This release has neither topic IDs nor tagged fields in DeleteRecords.
        let cli = Cli::bootstrap(source);
        Client::new(source).create_topic(&NewTopic::new("trimmed", 1, 1))?;
        cli.ok("perf produce trimmed --records 5 --record-bytes 1")?;
        cli.ok("records delete trimmed --before 3 --execute")?;
        ensure_eq!(cli.ok("consume trimmed --count")?.trim(), "2");
        Ok(())
    });
}

/// A compacted topic gets messages of each format with each codec. The next batch replaces the first and the last record of each.
fn move_old_messages(source: &str, target: &Cluster, topic: &str, formats: &[&str]) -> anyhow::Result<()> {
    let cli = Cli::bootstrap(source);
    let mut client = Client::new(source);
    let compacted = NewTopic::new(topic, 1, 1).config("cleanup.policy", "compact").config("segment.ms", 100);
    client
        .create_topic(&compacted.config("min.cleanable.dirty.ratio", 0).config("message.format.version", formats[0]))?;
    for format in formats {
        cli.ok(&format!("config set topic/{topic} message.format.version={format}"))?;
        for codec in &CODECS[..4] {
            let writer: BaseProducer =
                config(source).set("compression.type", *codec).set("linger.ms", "100").create()?;
            for key in ["first", &format!("{format}-{codec}"), &format!("{codec}-{format}"), "last"] {
                let value = key.repeat(50);
                writer.send(BaseRecord::to(topic).key(key).payload(&value)).map_err(|(error, _)| error)?;
            }
            writer.flush(LIMIT)?;
        }
    }
    let read = |address| -> anyhow::Result<BTreeMap<_, _>> {
        let facts =
            |it: &OwnedMessage| (key(it), (it.offset(), it.timestamp().to_millis(), it.payload().map(<[u8]>::to_vec)));
        Ok(committed(address, topic)?.iter().map(facts).collect())
    };
    wait_for("a compaction", LIMIT, || Ok((committed(source, topic)?[0].offset() > 0).then_some(())))?;
    let expected = read(source)?;
    ensure_eq!(expected.len(), 2 + 8 * formats.len());
    // The second round compares the last batch, and fetches from a log that may have no leader epochs.
    for command in ["pause", "resume"] {
        wait_for("the converted records", LIMIT, || Ok((read(target.bootstrap())? == expected).then_some(())))?;
        target.cli().ok(&format!("mirror {command} m"))?;
    }
    target.cli().says(&format!("mirror verify m --topics {topic}"), 0, "1 partition is equal")?;
    target.cli().ok(&format!("mirror promote m --topics {topic} --wait 1m --execute")).map(drop)
}
