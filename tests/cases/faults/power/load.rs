//! Clients of librdkafka that keep running through power cuts: producers, a consumer of each topic, and transactions.
//!
//! The producers with `acks=all` are idempotent and retry what a cut has interrupted, so a broker that forgets its producers' state
//! stores duplicates. Such a retry could also restore a record that a consumer has seen too early, so one kind of producer uses
//! `acks=1` and never retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::history::{Ledger, parse_value, value};
use odradek_tests::writer::Writer;
use odradek_tests::{ensure_eq, real, wait_for};
use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, Producer};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};

use super::patient_client;
use crate::protocol::transactions::{LIMIT, send};

const SMALL_RECORD_BYTES: usize = 200;
const SMALL_RECORD_INTERVAL: Duration = Duration::from_millis(20);
/// With this many unsynced bytes, a log syncs its own segment instead of using the journal.
const LARGE_RECORD_BYTES: usize = 270 << 10;
const LARGE_RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// After this time, an application gives up a step of a transaction, and replaces its producer.
const TRANSACTION_STEP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlowKind {
    Small,
    Mixed,
    Compacted,
    AcksOfOne,
}

/// A topic, with what its producers were promised and what its consumer has seen.
#[derive(Clone)]
pub struct Flow {
    pub topic: NewTopic,
    kind: FlowKind,
    acknowledged: Arc<Ledger>,
    consumed: Arc<Ledger>,
}

impl Flow {
    pub fn small(topic: NewTopic) -> Self {
        Self::new(topic, FlowKind::Small)
    }

    /// Small and large batches in the same partitions.
    pub fn mixed(topic: NewTopic) -> Self {
        Self::new(topic, FlowKind::Mixed)
    }

    pub fn compacted(topic: NewTopic) -> Self {
        Self::new(topic.config("cleanup.policy", "compact"), FlowKind::Compacted)
    }

    /// Its records may be lost, unless the consumer has seen them.
    pub fn with_acks_of_one(topic: NewTopic) -> Self {
        Self::new(topic, FlowKind::AcksOfOne)
    }

    fn new(topic: NewTopic, kind: FlowKind) -> Self {
        let ledger = if kind == FlowKind::Compacted { Ledger::of_compacted_topic } else { Ledger::default };
        Self { topic, kind, acknowledged: Arc::new(ledger()), consumed: Arc::new(ledger()) }
    }

    pub fn is_compacted(&self) -> bool {
        self.kind == FlowKind::Compacted
    }

    pub fn partitions(&self) -> i32 {
        self.topic.partitions.max(self.topic.assignments.len() as i32)
    }

    fn writer(&self, bootstrap: &str, id: u32, record_bytes: usize, pause: Duration) -> anyhow::Result<Writer> {
        let mut config = client_config(bootstrap);
        // A batch of all records that have piled up during a cut would exceed the size of a small segment.
        config.set("batch.num.messages", "60");
        let mut writer = Writer::with_config(config, id, self.partitions(), &self.topic.name, &self.acknowledged)?;
        writer.record_bytes = record_bytes;
        writer.pause = pause;
        writer.has_keys = self.is_compacted();
        Ok(writer)
    }

    fn produce_with_acks_of_one(&self, bootstrap: &str, stop: &AtomicBool) -> anyhow::Result<()> {
        let mut config = client_config(bootstrap);
        config.set("acks", "1").set("retries", "0").set("max.in.flight", "1").set("linger.ms", "0");
        let producer: BaseProducer = config.create()?;
        for sequence in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let text = String::from_utf8(value(0, sequence, SMALL_RECORD_BYTES))?;
            (0..self.partitions()).try_for_each(|partition| send(&producer, &self.topic.name, partition, &text))?;
            serve_deliveries(&producer, SMALL_RECORD_INTERVAL);
        }
        Ok(producer.flush(LIMIT)?)
    }

    fn consume(&self, bootstrap: &str, stop: &AtomicBool) -> anyhow::Result<()> {
        let consumer = consumer(bootstrap, &self.topic.name, self.partitions(), false)?;
        while !stop.load(Ordering::Relaxed) {
            match consumer.poll(Duration::from_millis(50)) {
                Some(Ok(message)) => {
                    let (producer, sequence) = parse_value(message.payload().unwrap_or_default())?;
                    self.consumed.acknowledge(message.partition(), producer, sequence, message.offset());
                }
                Some(Err(error)) => tolerate_outage(error)?,
                None => {}
            }
        }
        Ok(())
    }

    fn check(&self, bootstrap: &str) -> anyhow::Result<()> {
        let mut client = patient_client(bootstrap);
        if self.kind == FlowKind::AcksOfOne {
            return self.consumed.check_offsets(&mut client, &self.topic.name).context("consumed records");
        }
        self.acknowledged.check(&mut client, &self.topic.name, self.partitions()).context("acknowledged records")?;
        self.consumed.check(&mut client, &self.topic.name, self.partitions()).context("consumed records")?;
        Ok(())
    }
}

/// The running clients. If a case fails before [`Load::finish`], they end when their requests have timed out.
pub struct Load {
    bootstrap: String,
    pub flows: Vec<Flow>,
    /// The transactional ID, and the prefix of the [`order_topics`].
    shop: String,
    orders: Arc<Mutex<Vec<OrderOutcome>>>,
    stop: Arc<AtomicBool>,
    stop_consumers: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    /// The errors that have ended clients.
    failures: Arc<Mutex<Vec<String>>>,
}

impl Load {
    /// Creates the topics, and starts their clients. `replication` is that of the [`order_topics`].
    pub fn start(bootstrap: &str, flows: Vec<Flow>, shop: &str, replication: i16) -> anyhow::Result<Self> {
        let mut client = patient_client(bootstrap);
        flows.iter().try_for_each(|flow| client.create_topic(&flow.topic))?;
        order_topics(shop).iter().try_for_each(|topic| client.create_topic(&NewTopic::new(topic, 1, replication)))?;

        let mut load = Self {
            bootstrap: bootstrap.to_owned(),
            flows: flows.clone(),
            shop: shop.to_owned(),
            orders: Arc::default(),
            stop: Arc::default(),
            stop_consumers: Arc::default(),
            threads: Vec::new(),
            failures: Arc::default(),
        };
        flows.into_iter().try_for_each(|flow| load.start_flow(flow))?;
        let shop = load.shop.clone();
        let orders = load.orders.clone();
        load.spawn("the transactional producer", move |bootstrap, stop| take_orders(bootstrap, &shop, &orders, stop));
        Ok(load)
    }

    fn start_flow(&mut self, flow: Flow) -> anyhow::Result<()> {
        let name = format!("a producer of {}", flow.topic.name);
        if flow.kind == FlowKind::AcksOfOne {
            let flow = flow.clone();
            self.spawn(&name, move |bootstrap, stop| flow.produce_with_acks_of_one(bootstrap, stop));
        } else {
            let writer = flow.writer(&self.bootstrap, 0, SMALL_RECORD_BYTES, SMALL_RECORD_INTERVAL)?;
            self.spawn(&name, move |_, stop| writer.run(stop));
        }
        if flow.kind == FlowKind::Mixed {
            let writer = flow.writer(&self.bootstrap, 1, LARGE_RECORD_BYTES, LARGE_RECORD_INTERVAL)?;
            self.spawn(&name, move |_, stop| writer.run(stop));
        }
        let stop = self.stop_consumers.clone();
        self.spawn(&format!("the consumer of {}", flow.topic.name), move |bootstrap, _| flow.consume(bootstrap, &stop));
        Ok(())
    }

    fn spawn(&mut self, name: &str, client: impl FnOnce(&str, &AtomicBool) -> anyhow::Result<()> + Send + 'static) {
        let name = name.to_owned();
        let bootstrap = self.bootstrap.clone();
        let stop = self.stop.clone();
        let failures = self.failures.clone();
        self.threads.push(std::thread::spawn(move || {
            if let Err(error) = client(&bootstrap, &stop) {
                failures.lock().push(format!("{name}: {error:#}"));
            }
        }));
    }

    pub fn topics(&self) -> Vec<String> {
        self.flows.iter().map(|flow| flow.topic.name.clone()).chain(order_topics(&self.shop)).collect()
    }

    /// Waits until each topic's consumer has received further records, and a further transaction is committed.
    pub fn await_progress(&self) -> anyhow::Result<()> {
        for flow in &self.flows {
            self.await_growth(&format!("records of {} are consumed", flow.topic.name), || flow.consumed.count())?;
        }
        self.await_commit()
    }

    pub fn await_commit(&self) -> anyhow::Result<()> {
        let committed =
            || self.orders.lock().iter().filter(|outcome| **outcome == OrderOutcome::Committed).count() as u64;
        self.await_growth("a transaction is committed", committed)
    }

    fn await_growth(&self, what: &str, count: impl Fn() -> u64) -> anyhow::Result<()> {
        let before = count();
        wait_for(what, LIMIT, || Ok((count() > before || !self.failures.lock().is_empty()).then_some(())))?;
        self.check_clients()
    }

    fn check_clients(&self) -> anyhow::Result<()> {
        let failures = self.failures.lock();
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    pub fn stop_consumers(&self) {
        self.stop_consumers.store(true, Ordering::Relaxed);
    }

    /// Stops the clients, and compares the topics with what was acknowledged and consumed.
    pub fn finish(mut self) -> anyhow::Result<()> {
        self.stop_consumers();
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("a client does not panic"));
        self.flows.iter().try_for_each(|flow| flow.check(&self.bootstrap))?;
        self.check_clients()?;
        check_orders(&self.bootstrap, &self.shop, &self.orders.lock())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop_consumers();
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Writes at least 200 small records to each partition, and returns their acknowledgements.
pub fn write_records(bootstrap: &str, topic: &str, partitions: i32, producer: u32) -> anyhow::Result<Arc<Ledger>> {
    let ledger = Arc::new(Ledger::default());
    let mut writer = Writer::new(bootstrap, producer, partitions, topic, &ledger)?;
    writer.pause = Duration::from_millis(2);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| writer.run(&stop));
        let waited =
            wait_for("acknowledgements", LIMIT, || Ok((ledger.count() >= 200 * partitions as u64).then_some(())));
        stop.store(true, Ordering::Relaxed);
        writing.join().expect("a producer does not panic").and(waited)
    })?;
    Ok(ledger)
}

/// After a cut, brokers name a leader that never returns until its session has expired. librdkafka then keeps trying that broker until
/// its next periodic refresh of the metadata, which by default takes five minutes. With sparse connections, it may also be left without a
/// connection for that refresh.
pub fn client_config(bootstrap: &str) -> ClientConfig {
    let mut config = real::config(bootstrap);
    config.set("topic.metadata.refresh.interval.ms", "1000").set("metadata.max.age.ms", "900000");
    config.set("enable.sparse.connections", "false");
    config
}

/// Waits, and then takes the producer's delivery reports. A poll with a timeout would spin during its last millisecond.
fn serve_deliveries(producer: &BaseProducer, pause: Duration) {
    std::thread::sleep(pause);
    // Such a poll takes one report at most.
    for _ in 0..producer.in_flight_count().min(16) {
        producer.poll(Duration::ZERO);
    }
}

/// A `read_committed` consumer from the beginning. It reports an offset that is no longer in the log, instead of resetting it.
fn consumer(bootstrap: &str, topic: &str, partitions: i32, reports_end: bool) -> anyhow::Result<BaseConsumer> {
    let mut config = client_config(bootstrap);
    config.set("group.id", "unused").set("enable.auto.commit", "false").set("auto.offset.reset", "error");
    config.set("isolation.level", "read_committed").set("check.crcs", "true");
    config.set("fetch.wait.max.ms", "100").set("fetch.error.backoff.ms", "50");
    config.set("enable.partition.eof", reports_end.to_string());
    let consumer: BaseConsumer = config.create()?;
    let mut list = TopicPartitionList::new();
    (0..partitions).try_for_each(|partition| list.add_partition_offset(topic, partition, Offset::Offset(0)))?;
    consumer.assign(&list)?;
    Ok(consumer)
}

/// Fails for the errors of a consumer that mean lost or corrupt records. After the others, librdkafka continues by itself.
fn tolerate_outage(error: KafkaError) -> anyhow::Result<()> {
    use RDKafkaErrorCode::{AutoOffsetReset, BadMessage, InvalidMessage, LogTruncation, OffsetOutOfRange};
    match error.rdkafka_error_code() {
        Some(AutoOffsetReset | BadMessage | InvalidMessage | LogTruncation | OffsetOutOfRange) => Err(error.into()),
        _ => Ok(()),
    }
}

// ---------------------------------------------------------------- transactions

/// The two topics to which each transaction writes its number.
pub fn order_topics(shop: &str) -> [String; 2] {
    ["orders", "payments"].map(|kind| format!("{shop}-{kind}"))
}

/// What a producer knows about its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OrderOutcome {
    Committed,
    Aborted,
    TimedOut,
}

/// Appends the outcome of each order, so that its index is its number.
fn take_orders(
    bootstrap: &str,
    shop: &str,
    outcomes: &Mutex<Vec<OrderOutcome>>,
    stop: &AtomicBool,
) -> anyhow::Result<()> {
    let mut producer = transactional_producer(bootstrap, shop)?;
    for order in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let outcome = commit_order(&producer, shop, order).with_context(|| format!("order {order}"))?;
        outcomes.lock().push(outcome);
        // librdkafka stops looking for a new coordinator if a broker has named the old one again, which may never return.
        if outcome == OrderOutcome::TimedOut {
            producer = transactional_producer(bootstrap, shop)?;
        }
        std::thread::sleep(SMALL_RECORD_INTERVAL);
    }
    Ok(())
}

fn transactional_producer(bootstrap: &str, id: &str) -> anyhow::Result<BaseProducer> {
    wait_for("the producer has an epoch", LIMIT, || {
        let producer: BaseProducer = client_config(bootstrap).set("transactional.id", id).create()?;
        producer.init_transactions(TRANSACTION_STEP_TIMEOUT)?;
        Ok(Some(producer))
    })
}

/// Writes an order and its payment in one transaction.
pub fn commit_order(producer: &BaseProducer, shop: &str, order: usize) -> anyhow::Result<OrderOutcome> {
    producer.begin_transaction()?;
    order_topics(shop).iter().try_for_each(|topic| send(producer, topic, 0, &order.to_string()))?;
    // The flush of the commit would poll in steps of 100 ms.
    let deadline = Instant::now() + TRANSACTION_STEP_TIMEOUT;
    while producer.in_flight_count() > 0 {
        if Instant::now() > deadline {
            return Ok(OrderOutcome::TimedOut);
        }
        serve_deliveries(producer, Duration::from_millis(2));
    }

    let ended = match producer.commit_transaction(TRANSACTION_STEP_TIMEOUT) {
        Err(KafkaError::Transaction(error)) if error.txn_requires_abort() => {
            producer.abort_transaction(TRANSACTION_STEP_TIMEOUT).map(|()| OrderOutcome::Aborted)
        }
        committed => committed.map(|()| OrderOutcome::Committed),
    };
    match ended {
        Err(KafkaError::Transaction(error)) if error.is_retriable() => Ok(OrderOutcome::TimedOut),
        ended => Ok(ended?),
    }
}

/// Checks that a `read_committed` consumer finds each committed order once, no aborted one, and the payments of exactly those that it
/// finds. `outcomes` has one entry for each order, by its number.
pub fn check_orders(bootstrap: &str, shop: &str, outcomes: &[OrderOutcome]) -> anyhow::Result<()> {
    // A commit is acknowledged before its markers are written, and after a cut the coordinator must write them again.
    wait_for("the committed transactions are visible", LIMIT, || {
        let [orders, payments] = order_topics(shop).map(|topic| read_orders(bootstrap, &topic));
        let orders = orders?;
        let is_expected = |order: &usize| match outcomes[*order] {
            OrderOutcome::Committed => true,
            OrderOutcome::Aborted => false,
            OrderOutcome::TimedOut => orders.contains(order),
        };
        let expected = Vec::from_iter((0..outcomes.len()).filter(is_expected));
        for (kind, found) in [("orders", &orders), ("payments", &payments?)] {
            let equal = found.iter().zip(&expected).take_while(|(found, expected)| found == expected).count();
            ensure_eq!(&found[equal..], &expected[equal..], "the {kind} after {equal} expected ones");
        }
        Ok(Some(()))
    })
}

fn read_orders(bootstrap: &str, topic: &str) -> anyhow::Result<Vec<usize>> {
    let consumer = consumer(bootstrap, topic, 1, true)?;
    let mut orders = Vec::new();
    loop {
        match consumer.poll(LIMIT) {
            Some(Ok(message)) => orders.push(std::str::from_utf8(message.payload().unwrap_or_default())?.parse()?),
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(orders),
            Some(Err(error)) => tolerate_outage(error)?,
            None => bail!("{topic} is not read to its end"),
        }
    }
}
