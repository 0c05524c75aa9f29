//! Clients of librdkafka that work through an upgrade: an idempotent and a transactional producer, and a group of each protocol.
//! Any error that the library does not retry by itself fails the case.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::history::{Ledger, compare_replicas, parse_value};
use odradek_tests::real::GroupMember;
use odradek_tests::writer::Writer;
use odradek_tests::{Cluster, ensure_eq, real, wait_for};
use rdkafka::Message;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::Producer;

use crate::protocol::transactions::{LIMIT, producer, read, send};

pub const PARTITIONS: i32 = 3;
const PLAIN: &str = "plain";
const TRANSACTIONAL: &str = "transactional";
const PROTOCOLS: [&str; 2] = ["classic", "consumer"];
const PAUSE: Duration = Duration::from_millis(20);

/// The progress of the clients.
#[derive(Default)]
pub struct UpgradeLoad {
    ledger: Arc<Ledger>,
    transactions: AtomicU64,
    /// The records that each group has read, without repetitions.
    consumed: [AtomicU64; 2],
    stops_producers: AtomicBool,
    stops_consumers: AtomicBool,
}

impl UpgradeLoad {
    /// Runs `body` while the clients work, and then checks all that they were promised.
    pub fn during(cluster: &Cluster, body: impl FnOnce(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        for topic in [PLAIN, TRANSACTIONAL] {
            cluster.client().create_topic(&NewTopic::new(topic, PARTITIONS, 3).config("min.insync.replicas", 2))?;
        }
        let load = &Self::default();
        let mut writer = Writer::new(cluster.bootstrap(), 1, PARTITIONS, PLAIN, &load.ledger)?;
        writer.pause = PAUSE;
        let committed = std::thread::scope(|scope| {
            let writing = scope.spawn(|| writer.run(&load.stops_producers));
            let transacting = scope.spawn(|| load.transact(cluster));
            let consuming = [0, 1].map(|group| scope.spawn(move || load.consume(cluster, group)));
            let outcome = load.await_progress().and_then(|()| body(load));
            load.stops_producers.store(true, Relaxed);
            let written = writing.join().expect("no panic");
            let committed = transacting.join().expect("no panic");
            let has_read_all = || load.consumed.iter().all(|count| count.load(Relaxed) == load.ledger.count());
            let has_ended = || consuming.iter().any(|consumer| consumer.is_finished());
            let read = wait_for("the groups to read all", LIMIT, || Ok((has_read_all() || has_ended()).then_some(())));
            load.stops_consumers.store(true, Relaxed);
            // The failure of a client is the cause of any other.
            for (consumer, protocol) in consuming.into_iter().zip(PROTOCOLS) {
                consumer.join().expect("no panic").with_context(|| format!("the {protocol} group"))?;
            }
            let committed = written.and(committed.context("the transactional producer"))?;
            outcome.and(read).map(|()| committed)
        })?;
        let mut client = cluster.client();
        let stored = load.ledger.check(&mut client, PLAIN, PARTITIONS)?;
        for partition in 0..PARTITIONS {
            let found = read(cluster, TRANSACTIONAL, partition, "read_committed")?;
            ensure!(
                found == committed,
                "partition {partition} has {} of {} transactions",
                found.len(),
                committed.len()
            );
        }
        for topic in [PLAIN, TRANSACTIONAL] {
            compare_replicas(cluster, &mut client, topic, PARTITIONS)?;
        }
        eprintln!("{} records and {} committed transactions are complete", stored.acknowledged, committed.len());
        Ok(())
    }

    /// Waits until every client has got further.
    pub fn await_progress(&self) -> anyhow::Result<()> {
        let counts = || {
            let [classic, consumer] = self.consumed.each_ref().map(|count| count.load(Relaxed));
            [self.ledger.count(), self.transactions.load(Relaxed), classic, consumer]
        };
        let before = counts();
        wait_for("the clients' progress", LIMIT, || {
            let now = counts();
            ensure!(now.iter().zip(before).all(|(now, before)| *now > before + 1), "from {before:?} to {now:?}");
            Ok(Some(()))
        })
    }

    /// Writes to all partitions in each transaction, and aborts every fourth. Returns the committed values.
    fn transact(&self, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
        let producer = producer(cluster, "through-the-upgrade")?;
        let mut committed = Vec::new();
        while !self.stops_producers.load(Relaxed) {
            let number = self.transactions.load(Relaxed);
            producer.begin_transaction()?;
            (0..PARTITIONS).try_for_each(|partition| send(&producer, TRANSACTIONAL, partition, &number.to_string()))?;
            producer.flush(LIMIT)?;
            if number % 4 == 3 {
                producer.abort_transaction(LIMIT)?;
            } else {
                producer.commit_transaction(LIMIT)?;
                committed.push(number.to_string());
            }
            self.transactions.fetch_add(1, Relaxed);
            std::thread::sleep(PAUSE);
        }
        Ok(committed)
    }

    /// Reads without a gap. Records may repeat after a rebalance. At the end, the group has committed all of them.
    fn consume(&self, cluster: &Cluster, group: usize) -> anyhow::Result<()> {
        let mut config = real::config(cluster.bootstrap());
        config.set("group.id", PROTOCOLS[group]).set("group.protocol", PROTOCOLS[group]);
        config.set("auto.offset.reset", "earliest").set("auto.commit.interval.ms", "200");
        let consumer: GroupMember = GroupMember::subscribe(config.create()?, &[PLAIN])?;
        let mut next = BTreeMap::<i32, u64>::new();
        while !self.stops_consumers.load(Relaxed) {
            match consumer.poll(PAUSE) {
                Some(Ok(message)) => {
                    let (_, sequence) = parse_value(message.payload().unwrap_or_default())?;
                    let next = next.entry(message.partition()).or_default();
                    ensure!(sequence <= *next, "partition {} skips from {next} to {sequence}", message.partition());
                    if sequence == *next {
                        *next += 1;
                        self.consumed[group].fetch_add(1, Relaxed);
                    }
                }
                // The library reports a closed connection, and opens another one.
                None | Some(Err(KafkaError::MessageConsumption(RDKafkaErrorCode::BrokerTransportFailure))) => {}
                Some(Err(error)) => bail!(error),
            }
        }
        match consumer.commit_consumer_state(CommitMode::Sync) {
            Ok(()) | Err(KafkaError::ConsumerCommit(RDKafkaErrorCode::NoOffset)) => {}
            Err(error) => bail!(error),
        }
        let committed = consumer.committed(LIMIT)?;
        let sum: i64 = committed.elements().iter().filter_map(|partition| partition.offset().to_raw()).sum();
        ensure_eq!(u64::try_from(sum), Ok(next.values().sum()), "it has read {next:?}, and committed {committed:?}");
        Ok(())
    }
}
