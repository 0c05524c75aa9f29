//! The topics of the soak test. Each has a librdkafka producer, which regularly pauses to read the topic and compare it with what was
//! acknowledged.
//!
//! One rule covers all topics: a `read_committed` consumer ends with the last acknowledged value of each key, unless retention may have
//! deleted that record. In a topic without compaction, every record has its own key. Values are numbered, so duplicates, reordering
//! and aborted records show too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::history::{parse_value, value};
use odradek_tests::{Cluster, ensure_eq, real};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};

use super::findings::Findings;
use super::{TIMEOUT, report};

pub const PARTITIONS: i32 = 2;
pub const TOMBSTONE_RETENTION: Duration = Duration::from_secs(5);
/// The compacted topic that has neither tombstones nor transaction markers. Its replicas never have to copy their logs again.
pub const WITHOUT_TOMBSTONES: &str = "updates";

const RETENTION: Duration = Duration::from_secs(45);
const SEGMENT_BYTES: usize = 48 << 10;
const VALUE_BYTES: usize = 1_000;
/// The keys of one partition of a compacted topic.
const KEYS: u64 = 300;
/// The records that a round writes to each partition. In a topic with transactions, a round is one transaction.
const ROUND_RECORDS: usize = 10;
const ROUND_INTERVAL: Duration = Duration::from_millis(1_500);
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cleanup {
    Retention,
    /// Retention, of which all but the first seconds are spent in the object store.
    Tiering,
    Compaction,
    CompactionWithTombstones,
    CompactionAndRetention,
}

pub struct SoakTopic {
    pub name: &'static str,
    cleanup: Cleanup,
    has_transactions: bool,
}

pub const TOPICS: &[SoakTopic] = &[
    SoakTopic { name: "retained", cleanup: Cleanup::Retention, has_transactions: true },
    SoakTopic { name: "tiered", cleanup: Cleanup::Tiering, has_transactions: true },
    SoakTopic { name: WITHOUT_TOMBSTONES, cleanup: Cleanup::Compaction, has_transactions: false },
    SoakTopic { name: "deletions", cleanup: Cleanup::CompactionWithTombstones, has_transactions: false },
    SoakTopic { name: "changelog", cleanup: Cleanup::CompactionWithTombstones, has_transactions: true },
    SoakTopic { name: "windows", cleanup: Cleanup::CompactionAndRetention, has_transactions: false },
];

impl SoakTopic {
    fn is_compacted(&self) -> bool {
        !matches!(self.cleanup, Cleanup::Retention | Cleanup::Tiering)
    }

    fn may_have_expired(&self, record: &SentRecord) -> bool {
        let has_retention = !matches!(self.cleanup, Cleanup::Compaction | Cleanup::CompactionWithTombstones);
        has_retention && record.sent_at.elapsed() >= RETENTION
    }

    fn definition(&self) -> NewTopic {
        let topic = NewTopic::new(self.name, PARTITIONS, 3)
            .config("internal.segment.bytes", SEGMENT_BYTES)
            .config("retention.ms", RETENTION.as_millis())
            .config("delete.retention.ms", TOMBSTONE_RETENTION.as_millis())
            .config("min.cleanable.dirty.ratio", 0.1);
        match self.cleanup {
            Cleanup::Retention => topic,
            Cleanup::Tiering => topic.config("remote.storage.enable", true).config("local.retention.ms", 3_000),
            Cleanup::Compaction | Cleanup::CompactionWithTombstones => topic.config("cleanup.policy", "compact"),
            Cleanup::CompactionAndRetention => topic.config("cleanup.policy", "compact,delete"),
        }
    }
}

/// A partition, and a key in it.
type RecordKey = (i32, u64);

struct SentRecord {
    /// The number in its value, or `None` for a tombstone.
    sequence: Option<u64>,
    sent_at: Instant,
}

pub struct TopicLoad<'a> {
    cluster: &'a Cluster,
    topic: &'a SoakTopic,
    producer: BaseProducer,
    rng: SmallRng,
    next_sequence: u64,
    /// The last acknowledged record of each key.
    expected: BTreeMap<RecordKey, SentRecord>,
    /// The key of the last acknowledged record of each partition, which is never a tombstone.
    last_keys: BTreeMap<i32, u64>,
    aborted: BTreeSet<u64>,
    checked_records: usize,
}

impl<'a> TopicLoad<'a> {
    pub fn create(cluster: &'a Cluster, topic: &'a SoakTopic, seed: u64) -> anyhow::Result<Self> {
        let mut client = cluster.client();
        client.limit = TIMEOUT;
        client.create_topic(&topic.definition())?;

        let mut config = real::config(cluster.bootstrap());
        // The producer never gives up a record, so one that has been flushed is acknowledged.
        config.set("enable.idempotence", "true").set("message.timeout.ms", "0");
        if topic.has_transactions {
            config.set("transactional.id", topic.name).set("transaction.timeout.ms", TIMEOUT.as_millis().to_string());
        }
        let producer: BaseProducer = config.create()?;
        if topic.has_transactions {
            retry(|| producer.init_transactions(TIMEOUT))?;
        }
        Ok(Self {
            cluster,
            topic,
            producer,
            rng: SmallRng::seed_from_u64(seed),
            next_sequence: 0,
            expected: BTreeMap::new(),
            last_keys: BTreeMap::new(),
            aborted: BTreeSet::new(),
            checked_records: 0,
        })
    }

    pub fn run(mut self, findings: &Findings, stop: &AtomicBool) {
        let name = self.topic.name;
        while !stop.load(Ordering::Relaxed) {
            if let Err(error) = self.write_until(Instant::now() + CHECK_INTERVAL, stop) {
                return findings.check(Err(error.context(format!("the producer of {name} has stopped"))));
            }
            findings.check(self.check().context(name));
        }
        findings.check(self.check_cleanup().context(name));
        let aborted = self.aborted.len();
        report(&format!(
            "{name}: {} records sent, {aborted} aborted, {} checked",
            self.next_sequence, self.checked_records
        ));
    }

    fn write_until(&mut self, end: Instant, stop: &AtomicBool) -> anyhow::Result<()> {
        while Instant::now() < end && !stop.load(Ordering::Relaxed) {
            self.write_round()?;
            std::thread::sleep(ROUND_INTERVAL);
        }
        Ok(())
    }

    fn write_round(&mut self) -> anyhow::Result<()> {
        if self.topic.has_transactions {
            self.producer.begin_transaction()?;
        }
        let first_sequence = self.next_sequence;
        let mut sent = Vec::new();
        for partition in 0..PARTITIONS {
            for index in 1..=ROUND_RECORDS {
                let may_delete = self.topic.cleanup == Cleanup::CompactionWithTombstones && index < ROUND_RECORDS;
                let is_tombstone = may_delete && self.rng.random_bool(0.1);
                sent.push(self.send(partition, is_tombstone)?);
            }
        }
        self.producer.flush(TIMEOUT)?;

        if self.topic.has_transactions && !self.end_transaction()? {
            self.aborted.extend(first_sequence..self.next_sequence);
        } else {
            self.last_keys.extend(sent.iter().map(|(key, _)| *key));
            self.expected.extend(sent);
        }
        Ok(())
    }

    fn send(&mut self, partition: i32, is_tombstone: bool) -> anyhow::Result<(RecordKey, SentRecord)> {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let key = if self.topic.is_compacted() { self.rng.random_range(0..KEYS) } else { sequence };
        let key_bytes = key.to_be_bytes();
        let payload = value(0, sequence, VALUE_BYTES);

        let mut record = BaseRecord::to(self.topic.name).partition(partition).key(&key_bytes);
        record.payload = (!is_tombstone).then_some(&payload);
        let sent_at = Instant::now();
        self.producer.send(record).map_err(|(error, _)| error)?;
        Ok(((partition, key), SentRecord { sequence: (!is_tombstone).then_some(sequence), sent_at }))
    }

    /// Commits most transactions, and aborts the others. Returns whether this one is committed.
    fn end_transaction(&mut self) -> anyhow::Result<bool> {
        if self.rng.random_bool(0.8) {
            match retry(|| self.producer.commit_transaction(TIMEOUT)) {
                Err(KafkaError::Transaction(error)) if error.txn_requires_abort() => {}
                outcome => return outcome.map(|()| true).context("commit"),
            }
        }
        retry(|| self.producer.abort_transaction(TIMEOUT)).map(|()| false).context("abort")
    }

    fn check(&mut self) -> anyhow::Result<()> {
        let (mut found, _) = self.read()?;
        // As in Kafka, a slow consumer may read a value and then miss its tombstone. A key that has really returned is found again.
        if self.expected.iter().any(|(key, record)| record.sequence.is_none() && found.contains_key(key)) {
            (found, _) = self.read()?;
        }

        self.expected.retain(|_, record| !self.topic.may_have_expired(record));
        for (key, record) in &self.expected {
            ensure_eq!(found.get(key).copied(), record.sequence, "the value of (partition, key) {key:?}");
        }
        self.checked_records += self.expected.len();
        Ok(())
    }

    /// Checks that the topic has lost records to compaction or retention, as the test intends.
    fn check_cleanup(&self) -> anyhow::Result<()> {
        let (_, count) = self.read()?;
        let committed = self.next_sequence as usize - self.aborted.len();
        ensure!(count < committed, "all {committed} records are still there");
        Ok(())
    }

    /// Reads each partition from its start to its last acknowledged record. Returns the sequence number of each key that is not
    /// deleted, and the number of records.
    fn read(&self) -> anyhow::Result<(BTreeMap<RecordKey, u64>, usize)> {
        let consumer = self.consumer()?;
        let deadline = Instant::now() + TIMEOUT;
        let mut found = BTreeMap::new();
        let mut count = 0;
        let mut last_sequences = BTreeMap::new();
        while !self.is_read(&last_sequences) {
            ensure!(Instant::now() < deadline, "the last records are not served; read up to {last_sequences:?}");
            let message = match consumer.poll(Duration::from_millis(200)) {
                Some(Ok(message)) => message,
                Some(Err(error @ KafkaError::MessageConsumption(RDKafkaErrorCode::BadMessage))) => bail!(error),
                // The consumer recovers from other errors by itself.
                _ => continue,
            };
            count += 1;
            let place = format!("offset {} of partition {}", message.offset(), message.partition());
            let key = (message.partition(), u64::from_be_bytes(message.key().unwrap_or_default().try_into()?));
            let Some(payload) = message.payload() else {
                found.remove(&key);
                continue;
            };
            let (_, sequence) = parse_value(payload)?;
            ensure!(!self.aborted.contains(&sequence), "{place} has the aborted record {sequence}");
            let previous = last_sequences.insert(message.partition(), sequence);
            ensure!(previous < Some(sequence), "{place} has record {sequence} after {previous:?}");
            found.insert(key, sequence);
        }
        Ok((found, count))
    }

    /// The end of a partition is no proof, because a transaction's markers are written after its commit has returned.
    fn is_read(&self, last_sequences: &BTreeMap<i32, u64>) -> bool {
        self.last_keys.iter().all(|(partition, key)| match self.expected.get(&(*partition, *key)) {
            Some(last) => last_sequences.get(partition).copied() >= last.sequence || self.topic.may_have_expired(last),
            None => true,
        })
    }

    fn consumer(&self) -> anyhow::Result<BaseConsumer> {
        let mut config = real::config(self.cluster.bootstrap());
        config.set("group.id", "soak").set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
        config.set("isolation.level", "read_committed").set("check.crcs", "true");
        let consumer: BaseConsumer = config.create()?;
        let mut partitions = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            partitions.add_partition_offset(self.topic.name, partition, Offset::Beginning)?;
        }
        consumer.assign(&partitions)?;
        Ok(consumer)
    }
}

/// Repeats a transactional call for as long as librdkafka asks for that, up to the timeout.
fn retry(mut call: impl FnMut() -> KafkaResult<()>) -> KafkaResult<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match call() {
            Err(KafkaError::Transaction(error)) if error.is_retriable() && Instant::now() < deadline => {}
            outcome => return outcome,
        }
    }
}
