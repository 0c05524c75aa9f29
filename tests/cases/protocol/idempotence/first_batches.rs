//! The first batch of a producer that a partition does not know: none overtakes it, and real clients get on.

use std::io::Write;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::faults::LinkEnd;
use odradek_tests::java::{class_path, java};
use odradek_tests::process::spawn;
use odradek_tests::wire::{Batch, error};
use odradek_tests::{Cluster, Spec, real, wait_for};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord};

use super::Producer;
use crate::placement::reassignment::ok;
use crate::values;

const TOPIC: &str = "t";
const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn only_a_partition_that_never_held_a_record_insists_on_sequence_0() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        let address = cluster.broker(1).advertised();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        let mut first_batch = |sequence| {
            let batch = Producer::new(&mut client, address)?.batch(sequence, &values("v", 1, 10));
            anyhow::Ok(client.connection(address)?.produce(TOPIC, 0, &batch, -1)?.error)
        };
        assert_eq!(first_batch(1)?, error::OUT_OF_ORDER_SEQUENCE_NUMBER, "a new partition");
        assert_eq!(first_batch(0)?, error::NONE);
        assert_eq!(first_batch(5)?, error::NONE, "the producer may have expired");
        ok(cluster, "records delete t --before 2")?;
        assert_eq!(first_batch(5)?, error::NONE, "the producer's records may have been deleted");
        Ok(())
    });
}

/// aiokafka does not reuse the sequences of a failed batch.
#[test]
fn a_producer_continues_in_an_empty_partition_after_its_first_batch_has_failed() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        let address = cluster.broker(1).advertised();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1).config("max.message.bytes", 1_000))?;
        let producer = Producer::new(&mut client, address)?;
        let mut send = |sequence, bytes| {
            let batch = producer.batch(sequence, &values("v", 1, bytes));
            anyhow::Ok(client.connection(address)?.produce(TOPIC, 0, &batch, -1)?.error)
        };
        let too_large = error::MESSAGE_TOO_LARGE;
        assert_eq!([send(0, 2_000)?, send(1, 2_000)?, send(2, 10)?, send(3, 10)?], [too_large, too_large, 0, 0]);
        Ok(())
    });
}

#[test]
fn a_batch_that_came_before_its_topic_is_not_overtaken_although_another_producer_has_written() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        let address = cluster.broker(1).advertised();
        let producer = Producer::new(&mut client, address)?;
        let mut send = |sequence| {
            let batch = producer.batch(sequence, &values("v", 1, 10));
            anyhow::Ok(client.connection(address)?.produce(TOPIC, 0, &batch, -1)?.error)
        };
        assert_eq!(send(0)?, error::UNKNOWN_TOPIC_OR_PARTITION);
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        cluster.client().produce(TOPIC, 0, &values("other", 1, 10))?;
        let held = error::UNKNOWN_TOPIC_OR_PARTITION;
        assert_eq!([send(1)?, send(2)?, send(0)?, send(1)?, send(2)?], [held, held, 0, 0, 0]);
        Ok(())
    });
}

/// librdkafka raises its epoch after a gap, and then stores the unacknowledged batches of other partitions twice.
#[test]
fn a_known_producer_hears_of_no_gap_behind_a_refused_batch() {
    Spec::new(1, 2).run(|cluster| {
        let mut client = cluster.client();
        let address = cluster.broker(1).advertised();
        client.create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2]]).config("min.insync.replicas", 2))?;
        let producer = Producer::new(&mut client, address)?;
        let connection = client.connection(address)?;
        let mut send = |sequence| {
            anyhow::Ok(connection.produce(TOPIC, 0, &producer.batch(sequence, &values("v", 1, 10)), -1)?.error)
        };
        assert_eq!(send(0)?, error::NONE);
        cluster.broker(2).stop()?;
        wait_for("the refusal", LIMIT, || Ok((send(5)? == error::NOT_ENOUGH_REPLICAS).then_some(())))?;
        assert_eq!(send(1)?, error::NOT_ENOUGH_REPLICAS);
        cluster.broker(2).start()?;
        wait_for("the next batch meets the gap", LIMIT, || {
            assert_eq!(send(2)?, error::NOT_ENOUGH_REPLICAS);
            Ok(cluster.broker(1).log_text().contains(" produce.held_back: ").then_some(()))
        })?;
        assert_eq!([send(1)?, send(2)?, send(4)?], [0, 0, error::OUT_OF_ORDER_SEQUENCE_NUMBER]);
        Ok(())
    });
}

/// An idempotent producer that sends each record at once.
trait RealProducer {
    fn send(&mut self, partition: i32, value: &str) -> anyhow::Result<()>;

    /// Waits until all records are reported as delivered.
    fn wait_delivered(&mut self) -> anyhow::Result<()>;
}

struct LibrdkafkaProducer {
    producer: FutureProducer,
    sent: Vec<DeliveryFuture>,
}

impl LibrdkafkaProducer {
    fn new(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut config = real::config(cluster.bootstrap());
        config.set("enable.idempotence", "true").set("linger.ms", "0").set("message.timeout.ms", "60000");
        Ok(Self { producer: config.create()?, sent: Vec::new() })
    }
}

impl RealProducer for LibrdkafkaProducer {
    fn send(&mut self, partition: i32, value: &str) -> anyhow::Result<()> {
        let record = FutureRecord::<(), str>::to(TOPIC).partition(partition).payload(value);
        self.sent.push(self.producer.send_result(record).map_err(|(error, _)| error)?);
        Ok(())
    }

    fn wait_delivered(&mut self) -> anyhow::Result<()> {
        for delivery in self.sent.drain(..) {
            real::block_on(delivery)?.map_err(|(error, _)| error)?;
        }
        Ok(())
    }
}

struct JavaProducer {
    program: Child,
    output: tempfile::NamedTempFile,
    sent: usize,
}

impl JavaProducer {
    fn new(cluster: &Cluster, class_path: &str) -> anyhow::Result<Self> {
        let output = tempfile::NamedTempFile::new()?;
        let mut command = java(class_path, "interop.Main", &["lines", cluster.bootstrap(), TOPIC]);
        command.stdin(Stdio::piped()).stdout(output.reopen()?);
        Ok(Self { program: spawn(command)?, output, sent: 0 })
    }
}

impl RealProducer for JavaProducer {
    fn send(&mut self, partition: i32, value: &str) -> anyhow::Result<()> {
        self.sent += 1;
        Ok(writeln!(self.program.stdin.as_mut().context("its input")?, "{partition} {value}")?)
    }

    fn wait_delivered(&mut self) -> anyhow::Result<()> {
        wait_for("all records are delivered", LIMIT, || {
            let said = std::fs::read_to_string(self.output.path())?;
            ensure!(said.matches("DELIVERED").count() == self.sent, "{said}");
            Ok(Some(()))
        })
    }
}

impl Drop for JavaProducer {
    fn drop(&mut self) {
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}

fn stored(cluster: &Cluster, partition: i32) -> anyhow::Result<Vec<String>> {
    let records = cluster.client().read_all(TOPIC, partition, 0)?;
    records.into_iter().map(|record| Ok(String::from_utf8(record.value)?)).collect()
}

/// The first batch finds too few replicas in sync, and the second finds enough. The producer learns of both afterwards.
fn outlive_a_refusal(cluster: &Cluster, producer: &mut dyn RealProducer, before: &[&str]) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2], &[1, 2]]).config("min.insync.replicas", 2))?;
    for value in before {
        client.produce_batch(TOPIC, 0, &Batch::of(&[value.as_bytes().to_vec()]).encode())?;
    }
    producer.send(1, "finds the leader")?;
    producer.wait_delivered()?;
    cluster.broker(2).stop()?;
    client.wait_isr(TOPIC, 0, &[1])?;

    let leader = cluster.broker(1);
    let place = cluster.nodes().iter().position(|node| node.name == leader.name).context("the leader")?;
    cluster.network().block(LinkEnd::Node(place), LinkEnd::Clients);
    let direct = client.connection(&leader.address)?;
    producer.send(0, "first")?;
    wait_for("the first batch is refused", LIMIT, || {
        Ok(leader.log_text().contains("NOT_ENOUGH_REPLICAS").then_some(()))
    })?;
    cluster.broker(2).start()?;
    wait_for("both replicas are in sync", LIMIT, || {
        let metadata = direct.metadata(Some(&[TOPIC]), false)?;
        Ok(metadata.partition(TOPIC, 0).filter(|partition| partition.isr.len() == 2).map(drop))
    })?;
    producer.send(0, "second")?;
    wait_for("the second batch has arrived", LIMIT, || {
        let (_, _, end, _) = direct.list_offset(TOPIC, 0, -1)?;
        Ok((end > before.len() as i64 || leader.log_text().contains(" produce.held_back: ")).then_some(()))
    })?;
    cluster.network().heal(false);

    producer.wait_delivered()?;
    producer.send(0, "third")?;
    producer.wait_delivered()?;
    assert_eq!(stored(cluster, 0)?, [before, &["first", "second", "third"]].concat());
    Ok(())
}

/// The producer's sequence is above 0 when it reaches the next topic of the name.
fn outlive_a_deletion(cluster: &Cluster, producer: &mut dyn RealProducer) -> anyhow::Result<()> {
    for (deletion, value) in [("topic delete t", "kept"), ("topic delete t --purge", "purged")] {
        ok(cluster, deletion)?;
        cluster.client().create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2], &[1, 2]]))?;
        producer.send(0, value)?;
        producer.wait_delivered()?;
        assert_eq!(stored(cluster, 0)?, [value]);
    }
    Ok(())
}

#[test]
fn librdkafka_gets_on_after_a_refusal_in_a_new_partition_and_after_a_deletion() {
    Spec::new(1, 2).proxied().run(|cluster| {
        let mut producer = LibrdkafkaProducer::new(cluster)?;
        outlive_a_refusal(cluster, &mut producer, &[])?;
        outlive_a_deletion(cluster, &mut producer)
    });
}

#[test]
fn librdkafka_gets_on_after_a_refusal_in_a_partition_with_records_of_others() {
    Spec::new(1, 2)
        .proxied()
        .run(|cluster| outlive_a_refusal(cluster, &mut LibrdkafkaProducer::new(cluster)?, &["other"]));
}

#[test]
fn java_gets_on_after_a_refusal_in_a_new_partition_and_after_a_deletion() {
    let Some(class_path) = class_path("java") else { return };
    Spec::new(1, 2).proxied().run(|cluster| {
        let mut producer = JavaProducer::new(cluster, &class_path)?;
        outlive_a_refusal(cluster, &mut producer, &[])?;
        outlive_a_deletion(cluster, &mut producer)
    });
}
