//! The console's messages pages. librdkafka writes the records that the pages read, and reads those that they write.

pub mod registry;
mod scanning;
mod schemas;
mod searching;
mod serializers;
mod writing;

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use odradek_tests::client::NewTopic;
use odradek_tests::console::{Console, WebPage, url};
use odradek_tests::{Cluster, Spec, real};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(60);
/// Markup, a formula, quotes and right-to-left marks.
const HOSTILE: &str = "=cmd|' /C calc'!A0 <script>alert(\"x\")</script> \u{202e}\u{200f}北京";
const LARGE_BYTES: usize = 5_000_000;

#[test]
fn records_are_searched_exported_and_followed() {
    let settings =
        ["replication.factor", "num.partitions", "min.isr"].map(|name| format!("transaction.state.log.{name}"));
    settings.iter().fold(Spec::new(1, 2), |spec, name| spec.set(name, 1)).run(|cluster| {
        let console = Console::start(cluster, &["--searches", "1"])?;
        searching::write_orders(cluster)?;
        searching::pages_start_anywhere_and_lose_nothing(&console)?;
        searching::filters_and_queries_select_what_their_commands_select(&console)?;
        searching::a_link_keeps_its_time_zone(&console)?;
        searching::mistakes_are_explained(&console)?;
        searching::exports_are_complete(cluster, &console)?;
        searching::only_committed_records_are_read(cluster, &console)?;
        searching::an_export_waits_for_hidden_records_or_fails(cluster, &console)?;
        searching::a_tail_follows_and_ends_with_its_reader(cluster, &console)?;
        searching::a_search_ends_at_its_budget_and_continues(cluster)?;
        searching::links_do_not_lead_into_a_new_topic(cluster, &console)
    });
}

#[test]
fn records_are_decoded_written_and_sent_again() {
    Spec::new(1, 1).run(|cluster| {
        let console = Console::start(cluster, &[])?;
        writing::users_text_stays_text(cluster, &console)?;
        writing::a_large_value_is_cut_and_downloadable(cluster, &console)?;
        writing::tombstones_and_refusals(cluster, &console)?;
        writing::keys_follow_the_producers(cluster, &console)?;
        writing::headers_of_spring_are_readable(cluster, &console)?;
        schemas::a_registry_decodes_and_encodes(cluster, &console)?;
        schemas::a_failing_registry_hides_nothing_silently(cluster)?;
        schemas::files_decode_in_a_read_only_console(cluster)
    });
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct TestRecord {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

impl TestRecord {
    fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self { key: Some(key.as_ref().to_vec()), value: Some(value.as_ref().to_vec()), headers: Vec::new() }
    }

    fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.to_owned(), Some(value.as_ref().to_vec())));
        self
    }

    fn send(&self, producer: &BaseProducer, topic: &str, partition: i32, timestamp: Option<i64>) -> Result<()> {
        let add = |all: OwnedHeaders, (key, value): &(String, Option<Vec<u8>>)| {
            all.insert(Header { key, value: value.as_ref() })
        };
        let headers = self.headers.iter().fold(OwnedHeaders::new(), add);
        let base = BaseRecord::to(topic).partition(partition).headers(headers);
        let record = BaseRecord { key: self.key.as_ref(), payload: self.value.as_ref(), timestamp, ..base };
        producer.send(record).map_err(|(error, _)| anyhow!(error))
    }
}

/// Creates a topic that keeps old records.
fn create(cluster: &Cluster, topic: &str, partitions: i32) -> Result<()> {
    cluster.client().create_topic(&NewTopic::new(topic, partitions, 1).config("retention.ms", -1))
}

fn producer(cluster: &Cluster, settings: &[(&str, &str)]) -> Result<BaseProducer> {
    let mut config = real::config(cluster.bootstrap());
    config.set("enable.idempotence", "true");
    config.extend(settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    Ok(config.create()?)
}

fn write(cluster: &Cluster, topic: &str, partition: i32, records: &[TestRecord]) -> Result<()> {
    let producer = producer(cluster, &[])?;
    records.iter().try_for_each(|record| record.send(&producer, topic, partition, None))?;
    Ok(producer.flush(WAIT_MAX)?)
}

/// All records of a partition without transactions.
fn read(cluster: &Cluster, topic: &str, partition: i32) -> Result<Vec<TestRecord>> {
    let mut config = real::config(cluster.bootstrap());
    let consumer: BaseConsumer =
        config.set("group.id", "unused").set("enable.auto.commit", "false").set("fetch.wait.max.ms", "10").create()?;
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(topic, partition, Offset::Offset(0))?;
    let end = consumer.fetch_watermarks(topic, partition, WAIT_MAX)?.1;
    consumer.assign(&assignment)?;
    let next = |_| {
        let message = consumer.poll(WAIT_MAX).context("a record is missing")??;
        let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
        Ok(TestRecord {
            key: message.key().map(Vec::from),
            value: message.payload().map(Vec::from),
            headers: headers.map(|header| (header.key.to_owned(), header.value.map(Vec::from))).collect(),
        })
    };
    (0..end).map(next).collect()
}

/// The page of a search that has run to its end, however slow the machine is.
fn search(console: &Console, topic: &str, parameters: &[(&str, &str)]) -> Result<WebPage> {
    console.get(&url("/messages", &[&[("topic", topic), ("wait", "1")], parameters].concat()))
}

/// The keys in a list of whole records.
fn keys(page: &WebPage) -> Vec<String> {
    page.rows().into_iter().map(|row| row[3].clone()).collect()
}
