//! Loads for slow and far links, which cases and the benchmark share.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientConfig, ClientContext};

use crate::client::{Connection, NewTopic};
use crate::faults::LinkShape;
use crate::wire::Batch;
use crate::{Client, ensure_eq, wait_for};

/// A link of 1 Mbit/s.
pub const MEGABIT: LinkShape = LinkShape { round_trip: Duration::ZERO, bytes_per_second: Some(125_000) };

#[derive(Default)]
struct DeliveryCount(AtomicUsize);

impl ClientContext for DeliveryCount {}

impl ProducerContext for DeliveryCount {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        self.0.fetch_add(usize::from(result.is_ok()), Ordering::Relaxed);
    }
}

/// Each of these librdkafka producers, with its defaults, has a backlog of records of 1,000 bytes for partition 0. Returns the time
/// until all were delivered.
pub fn deliver_backlogs(
    bootstrap: &str,
    topic: &str,
    (producers, records): (usize, usize),
    limit: Duration,
) -> anyhow::Result<Duration> {
    let create =
        |_| ClientConfig::new().set("bootstrap.servers", bootstrap).create_with_context(DeliveryCount::default());
    let producers: Vec<BaseProducer<DeliveryCount>> = (0..producers).map(create).collect::<Result<_, _>>()?;
    let began = Instant::now();
    for producer in &producers {
        for _ in 0..records {
            let record = BaseRecord::<(), _>::to(topic).partition(0).payload(&[b'.'; 1_000]);
            producer.send(record).map_err(|(error, _)| error)?;
        }
    }
    wait_for("all records are delivered", limit, || {
        std::thread::sleep(Duration::from_millis(50));
        producers.iter().for_each(|producer| producer.poll(Duration::ZERO));
        let delivered: usize = producers.iter().map(|one| one.context().0.load(Ordering::Relaxed)).sum();
        ensure_eq!(delivered, producers.len() * records);
        Ok(Some(began.elapsed()))
    })
}

/// Runs `work` while a producer sends a record of 10 KB to partition 0 every few milliseconds, at the leader's own address. Returns
/// its outcome, and the producer's latencies in ascending order.
pub fn beside_producer<T>(
    address: &str,
    topic: &str,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, Vec<Duration>)> {
    let is_over = AtomicBool::new(false);
    let produce = || {
        let mut connection = Connection::open(address)?;
        let batch = Batch::of(&[vec![b'.'; 10_000]]).encode();
        let mut latencies = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            ensure_eq!(connection.produce(topic, 0, &batch, -1)?.error, 0);
            latencies.push(began.elapsed());
            std::thread::sleep(Duration::from_millis(5));
        }
        latencies.sort();
        Ok(latencies)
    };
    std::thread::scope(|scope| {
        let producer = scope.spawn(produce);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_over.store(true, Ordering::Relaxed);
        let latencies = producer.join().ok().context("the producer panicked")?;
        Ok((outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?, latencies?))
    })
}

/// Creates a topic with one partition on broker 1, and writes this many MiB to it, in batches of 256 KiB.
pub fn fill(client: &mut Client, address: &str, topic: &str, mebibytes: usize) -> anyhow::Result<()> {
    client.create_topic(&NewTopic::assigned(topic, &[&[1]]))?;
    let mut connection = Connection::open(address)?;
    let batch = Batch::of(&vec![vec![b'.'; 64 << 10]; 4]).encode();
    for remaining in (0..4 * mebibytes).rev() {
        // The last batch waits until all are on disk, so that the end offset is final.
        let error = connection.produce(topic, 0, &batch, if remaining == 0 { -1 } else { 1 })?.error;
        ensure!(error == 0, "a batch is refused with error {error}");
    }
    Ok(())
}

/// Adds broker 2 to the replicas of such a topic. Returns the time until it is in the ISR.
pub fn add_replica(address: &str, topic: &str, limit: Duration) -> anyhow::Result<Duration> {
    use odradek_wire::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
    let partitions = vec![ReassignablePartition { replicas: Some(vec![1, 2]), ..Default::default() }];
    let topics = vec![ReassignableTopic { name: topic.into(), partitions, ..Default::default() }];
    let request = odradek_wire::AlterPartitionReassignmentsRequest { topics, ..Default::default() };
    let (host, port) = address.split_once(':').context("HOST:PORT")?;
    let response = crate::real::block_on(async {
        let world = odradek_node::World::real();
        anyhow::Ok(
            odradek_node::Connection::open(&world, host, port.parse()?, "mover", limit)
                .await?
                .call(0, &request)
                .await?,
        )
    })?;
    ensure_eq!(response.error_code, 0);
    let began = Instant::now();
    let mut connection = Connection::open(address)?;
    wait_for("the new replica is in sync", limit, || {
        let metadata = connection.metadata(Some(&[topic]), false)?;
        Ok(metadata.partition(topic, 0).context("the partition")?.isr.contains(&2).then(|| began.elapsed()))
    })
}
