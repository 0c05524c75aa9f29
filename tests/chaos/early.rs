//! Idempotent producers that pipeline batches into a partition while it is created. As librdkafka does, they take the
//! acknowledgement of a batch as that of all earlier ones.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::client::{NewTopic, Produced};
use odradek_tests::history::{Ledger, value};
use odradek_tests::wire::{Batch, error};
use odradek_tests::{Client, Cluster};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::LIVE_LIMIT;
use crate::admin::{KEPT, asked};
use crate::history::History;
use crate::producers::identity;

/// The second producer may find the partition written already.
const PRODUCERS: u32 = 2;
const BATCHES: usize = 8;
/// The most batches in flight.
const WINDOW: usize = 5;
/// For so long a producer sends to a broker that may become the leader, without a pause, to be there when the partition appears.
const EAGER_FOR: Duration = Duration::from_millis(500);
const BROKERS: i32 = 4;

/// Creates, fills, checks and deletes one topic after the other. Each name is used once.
pub fn run(cluster: &Cluster, history: &History, seed: u64) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut client = cluster.client();
    client.limit = LIVE_LIMIT;
    for number in 0.. {
        if history.stops() {
            break;
        }
        let name = format!("early-{number}");
        let topic = KEPT.iter().fold(NewTopic::new(&name, 1, 3), |topic, (name, value)| topic.config(name, value));
        let guess = cluster.broker(random.random_range(1..=BROKERS)).advertised();
        let identities = (0..PRODUCERS).map(|_| identity(&mut client, cluster)).collect::<anyhow::Result<Vec<_>>>()?;
        let ledger = Ledger::default();
        history.creations.watch(cluster, &name, || {
            std::thread::scope(|scope| {
                let name = &name;
                let ledger = &ledger;
                let producers = (0..).zip(identities).map(|(id, identity)| {
                    scope.spawn(move || EarlyProducer { cluster, ledger, topic: name, id }.deliver(identity, guess))
                });
                let producers: Vec<_> = producers.collect();
                let done = [error::NONE, error::TOPIC_ALREADY_EXISTS];
                asked(&mut client, cluster, &format!("create {name}"), &done, |one| Ok(one.create_topic(&topic)?.0))?;
                producers
                    .into_iter()
                    .try_for_each(|producer| producer.join().ok().context("a producer has panicked")?)
            })
        })?;
        let found = ledger.check(&mut client, &name, 1).context("rule 1")?;
        history.count("records pipelined into new partitions, all there, once and in order", found.acknowledged);
        let done = [error::NONE, error::UNKNOWN_TOPIC_OR_PARTITION];
        asked(&mut client, cluster, &format!("delete {name}"), &done, |one| one.delete_topic(&name))?;
        std::thread::sleep(Duration::from_millis(random.random_range(200..2_000)));
    }
    Ok(())
}

struct EarlyProducer<'a> {
    cluster: &'a Cluster,
    ledger: &'a Ledger,
    topic: &'a str,
    id: u32,
}

impl EarlyProducer<'_> {
    /// Sends its batches until all count as delivered, at first to `guess`.
    fn deliver(&self, (producer_id, producer_epoch): (i64, i16), guess: &str) -> anyhow::Result<()> {
        let mut client = self.cluster.client();
        client.limit = LIVE_LIMIT;
        let batches = Vec::from_iter((0..BATCHES as i32).map(|base_sequence| {
            let values = [value(self.id, base_sequence as u64, 50)];
            Batch { producer_id, producer_epoch, base_sequence, ..Batch::of(&values) }.encode()
        }));
        let began = Instant::now();
        let mut next = 0;
        while next < BATCHES {
            ensure!(began.elapsed() < 2 * LIVE_LIMIT, "liveness: {} takes no batch from {next} on", self.topic);
            let address = if began.elapsed() < EAGER_FOR {
                guess.to_owned()
            } else {
                std::thread::sleep(Duration::from_millis(50));
                client.leader(self.topic, 0)?.1
            };
            let Ok(results) = self.pipeline(&mut client, &address, &batches[next..BATCHES.min(next + WINDOW)]) else {
                client.forget(&address);
                std::thread::sleep(Duration::from_millis(50));
                continue;
            };
            let errors = Vec::from_iter(results.iter().map(|result| result.error));
            let is_gap = errors.first() == Some(&error::OUT_OF_ORDER_SEQUENCE_NUMBER);
            ensure!(!is_gap, "rule 6: {} refuses the oldest batch as a gap: {errors:?}", self.topic);
            let stored = errors.iter().rposition(|code| *code == error::NONE);
            for result in &results[..stored.map_or(0, |last| last + 1)] {
                let offset = if result.error == error::NONE { result.base_offset } else { -1 };
                self.ledger.acknowledge(0, self.id, next as u64, offset);
                next += 1;
            }
        }
        Ok(())
    }

    fn pipeline(&self, client: &mut Client, address: &str, batches: &[Vec<u8>]) -> anyhow::Result<Vec<Produced>> {
        let connection = client.connection(address)?;
        for batch in batches {
            connection.send_produce(self.topic, 0, batch, -1)?;
            std::thread::sleep(Duration::from_millis(2));
        }
        batches.iter().map(|_| connection.receive_produced()).collect()
    }
}
