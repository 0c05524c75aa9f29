//! Open and hanging transactions on the console's pages, and their aborts as a Kafka client sees them.

use std::time::Duration;

use anyhow::{Result, ensure};
use odradek_common::time::Timestamp;
use odradek_common::{ProducerEpoch, ProducerId};
use odradek_records::RecordBatchBuilder;
use odradek_tests::cli::Cli;
use odradek_tests::console::{Console, url};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::real::GroupMember;
use odradek_tests::wire::now_ms;
use odradek_tests::{Spec, client, ensure_eq, real, wait_for};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};

use crate::protocol::transactions::{LIMIT, send};

const OWNER: &str = "-<script>=cmd|'\"../?\u{202e}";
const SETTINGS: [(&str, &str); 8] = [
    ("offsets.topic.replication.factor", "1"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("transaction.partition.verification.enable", "false"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("auto.create.topics.enable", "false"),
];

#[test]
fn open_and_hanging_transactions_are_aborted() {
    let spec = SETTINGS.iter().fold(Spec::new(1, 1), |spec, (name, value)| spec.set(name, value));
    spec.run(|cluster| check(cluster.bootstrap()));
}

#[test]
#[ignore = "long: Apache Kafka"]
fn transactions_of_apache_kafka_are_aborted() -> Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    check(&KafkaNode::start(&tools, &SETTINGS)?.bootstrap)
}

fn check(bootstrap: &str) -> Result<()> {
    real::create_topic(bootstrap, "orders", 2, 1, &[])?;
    let console = Console::start_at(bootstrap, &["--interval", "200ms"])?;
    let mut config = real::config(bootstrap);
    config.set("group.id", "billing").set("isolation.level", "read_committed").set("enable.auto.commit", "false");
    let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "50").set("auto.offset.reset", "earliest").create()?;
    let mut start = TopicPartitionList::new();
    start.add_partition_offset("orders", 0, Offset::Offset(0))?;
    wait_for("the commit", LIMIT, || Ok(Some(consumer.commit(&start, CommitMode::Sync)?)))?;
    let consumer = GroupMember::subscribe(consumer, &["orders"])?;
    an_open_transaction_is_fenced(bootstrap, &console, &consumer)?;
    a_hanging_transaction_is_aborted(bootstrap, &console, &consumer)?;
    the_command_aborts_a_running_transaction_whole(bootstrap, &consumer)?;
    let audit = console.audit()?.join("\n");
    ensure!(audit.contains("transaction.fence") && audit.contains("transaction.abort"), "{audit}");
    for path in
        ["/transactions/transaction?id=nobody", "/transactions/producers?topic=x", "/transactions/hanging?topic=x"]
    {
        ensure_eq!(console.get(path)?.status, 404, "{path}");
    }
    console.get("/transactions/hanging?topic=x")?.form("Search")?;
    let mistyped = console.submit(&console.get("/cluster/moves/plan")?, "Show the plan", &[("topics", "ordres")])?;
    ensure!(mistyped.expect("There is no topic ordres")?.body.contains(r#"value="ordres""#), "{mistyped}");
    Ok(())
}

/// A producer with an open transaction of two records in partition 0, and one in partition 1.
fn begin(bootstrap: &str) -> Result<BaseProducer> {
    let mut config = real::config(bootstrap);
    let producer: BaseProducer =
        config.set("transactional.id", OWNER).set("transaction.timeout.ms", "600000").create()?;
    producer.init_transactions(LIMIT)?;
    producer.begin_transaction()?;
    [0, 0, 1].into_iter().try_for_each(|partition| send(&producer, "orders", partition, "discarded"))?;
    producer.flush(LIMIT)?;
    Ok(producer)
}

fn write(bootstrap: &str, value: &str) -> Result<()> {
    client::Client::new(bootstrap).produce("orders", 0, &[value.as_bytes().to_vec()]).map(drop)
}

fn poll(consumer: &BaseConsumer) -> Result<Option<String>, KafkaError> {
    let message = consumer.poll(Duration::from_millis(50)).transpose()?;
    Ok(message.map(|message| String::from_utf8_lossy(message.payload().unwrap_or_default()).into_owned()))
}

fn expect_next(consumer: &BaseConsumer, expected: &str) -> Result<()> {
    let value = wait_for("a record", LIMIT, || Ok(poll(consumer)?))?;
    ensure!(value == expected, "{value}");
    Ok(())
}

fn an_open_transaction_is_fenced(bootstrap: &str, console: &Console, consumer: &BaseConsumer) -> Result<()> {
    let producer = begin(bootstrap)?;
    write(bootstrap, "behind the open one")?;
    let mut early = None;
    wait_for("the group has its partitions", LIMIT, || {
        early = early.take().or(poll(consumer)?);
        Ok((consumer.assignment()?.count() == 2).then_some(()))
    })?;
    ensure!(early.is_none(), "{early:?}");
    let list = console.wait_for("/transactions", "billing")?;
    let page = console.follow(&list, "=cmd|")?;
    page.expect("holds up 1 group")?;
    let producers = console.get(&url("/transactions/producers", &[("topic", "orders")]))?;
    producers.expect("=cmd|")?.expect("open in 2 partitions")?;
    console.get(&url("/transactions/hanging", &[("silent", "0s")]))?.expect("No hanging transactions")?;
    let partial = console.get("/transactions/abort?topic=orders&partition=0&offset=0")?;
    partial.expect("does not hang")?;

    let preview = console.follow(&page, "Abort and fence")?;
    preview.expect("Discards 3 records in 2 partitions")?.expect("no longer holds up billing")?;
    for page in [&list, &page, &producers, &partial, &preview] {
        ensure!(!page.body.contains("<script>=") && !page.body.contains('\u{202e}'), "{}", page.body);
    }
    console.confirm(&preview, OWNER)?.expect("is fenced")?;
    expect_next(consumer, "behind the open one")?;
    ensure!(producer.commit_transaction(LIMIT).is_err(), "the fenced producer committed");

    let successor = begin(bootstrap)?;
    write(bootstrap, "behind the second one")?;
    Cli::bootstrap(bootstrap).says(&format!("txn fence --dry-run -- {OWNER}"), 0, "aborts the open transaction")?;
    ensure!(console.run(&preview.command()?)?.contains("aborted its transaction"));
    expect_next(consumer, "behind the second one")?;
    ensure!(successor.commit_transaction(LIMIT).is_err(), "the fenced producer committed");
    Ok(())
}

/// A marker in one partition would let the producer commit the other half.
fn the_command_aborts_a_running_transaction_whole(bootstrap: &str, consumer: &BaseConsumer) -> Result<()> {
    let cli = Cli::bootstrap(bootstrap);
    let (_, start) = consumer.fetch_watermarks("orders", 0, LIMIT)?;
    let producer = begin(bootstrap)?;
    cli.says(&format!("txn abort orders 0 --start-offset {start} --dry-run"), 0, "still runs")?;
    let aborted = cli.json(&format!("txn abort orders 0 --start-offset {start}"))?;
    ensure_eq!(aborted["transactional_id"], OWNER);
    ensure!(producer.commit_transaction(LIMIT).is_err(), "the fenced producer committed");
    // The consumer reads past the aborted records of both partitions.
    for partition in [0, 1] {
        client::Client::new(bootstrap).produce("orders", partition, &[b"after the abort".to_vec()])?;
        expect_next(consumer, "after the abort")?;
    }
    Ok(())
}

fn a_hanging_transaction_is_aborted(bootstrap: &str, console: &Console, consumer: &BaseConsumer) -> Result<()> {
    for (producer, by_command) in [(777, false), (778, true)] {
        hang(bootstrap, producer)?;
        write(bootstrap, "behind the hanging one")?;
        let page = console.wait_for("/transactions/hanging", "1 transaction hangs")?;
        ensure!(console.run(&page.command()?)?.contains(&producer.to_string()));
        let preview = console.follow(&page, "Abort…")?;
        preview.expect("Discards 1 record")?;
        if by_command {
            console.run(&preview.command()?)?;
        } else {
            console.confirm(&preview, "orders")?.expect("The transaction is aborted")?;
        }
        expect_next(consumer, "behind the hanging one")?;
    }
    console.wait_for("/transactions/hanging", "No hanging transactions").map(drop)
}

/// Writes an hour-old record of a transaction that no coordinator knows.
fn hang(bootstrap: &str, producer: i64) -> Result<()> {
    let mut builder = RecordBatchBuilder::new().producer(ProducerId(producer), ProducerEpoch(0), 0).transactional(true);
    builder.append(Timestamp(now_ms() - 3_600_000), None, Some(b"discarded"));
    let batch = builder.build()?;
    let mut connection = client::Connection::open(bootstrap)?;
    // Produce, version 7: the transactional id, acks, the timeout, and one topic with partition 0.
    let mut request = connection.request(0, 7);
    request.string("hangs").i16(-1).i32(30_000).i32(1).string("orders").i32(1).i32(0).bytes(&batch);
    connection.send(request)?;
    let produced = connection.receive_produced()?;
    ensure!(produced.error == 0, "{produced:?}");
    Ok(())
}
