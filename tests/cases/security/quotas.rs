//! Throttled clients.
//!
//! Most cases average over windows of an hour. Their throttle times are then exact, and far longer than any delay of the test.

mod backlog;
mod compared;
mod muting;
mod requests;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::real::{self, block_on};
use odradek_tests::secure::Security;
use odradek_tests::tool_shell::ToolShell;
use odradek_tests::wire::Writer;
use odradek_tests::{Client, Cluster, Spec, ensure_eq};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::requests::{Entity, QuotaTarget};
use crate::monitoring::metrics::{check_secured, scraped, wait_value};

const LIMIT: Duration = Duration::from_secs(60);
const HOURS: [(&str, &str); 2] = [("quota.window.num", "2"), ("quota.window.size.seconds", "3600")];

fn security() -> Security {
    Security::beside_plaintext().without_authorizer().plain_users(compared::users())
}

#[test]
#[ignore = "long: Apache Kafka"]
fn clients_are_throttled_as_by_apache_kafka() {
    let spec = HOURS.iter().fold(Spec::new(1, 1), |spec, (name, value)| spec.set(name, value));
    spec.secured(security()).set("odradek.metrics.listener", "127.0.0.1:0").run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(requests::TOPIC, 1, 1))?;
        let ours = QuotaTarget { plaintext: cluster.bootstrap(), secured: cluster.secured() };
        let observed = block_on(compared::observe(&ours))?;
        ensure!(observed == compared::expected(), "{observed:#?}");
        metrics_name_the_throttled(cluster)?;
        check_secured(cluster.broker(1))?;
        block_on(muting::check(&ours))?;

        let Some(tools) = KafkaTools::new() else { return Ok(()) };
        kafka_configs_sets_a_quota(&tools, &ours)?;
        let kafka = KafkaNode::start_secured(&tools, security(), &HOURS)?;
        Client::new(&kafka.bootstrap).create_topic(&NewTopic::new(requests::TOPIC, 1, 1))?;
        let theirs =
            block_on(compared::observe(&QuotaTarget { plaintext: &kafka.bootstrap, secured: kafka.secured() }))?;
        ensure!(theirs == observed, "Apache Kafka: {theirs:#?}");
        Ok(())
    });
}

fn metrics_name_the_throttled(cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    wait_value(broker, r#"odradek_quota_limit{quota="producer_byte_rate",user="u3",client_id=""}"#, 3.0)?;
    wait_value(broker, r#"odradek_quota_throttled_total{quota="producer_byte_rate",user="u3",client_id=""}"#, 2.0)?;
    let text = scraped(broker)?;
    for series in [
        r#"kafka_server_produce_byte_rate{user="u1",client_id="c1"}"#,
        r#"kafka_server_produce_throttle_time{user="",client_id="c7"}"#,
        r#"kafka_server_fetch_throttle_time{user="reader",client_id=""}"#,
        r#"kafka_server_request_throttle_time{user="busy",client_id=""}"#,
        r#"kafka_network_requestmetrics_throttletimems_count{request="Produce"}"#,
    ] {
        let value = text.lines().find_map(|line| line.strip_prefix(series)).with_context(|| format!("no {series}"))?;
        ensure!(value.trim().parse::<f64>()? > 0.0, "{series} {value}");
    }
    Ok(())
}

fn kafka_configs_sets_a_quota(tools: &KafkaTools, target: &QuotaTarget<'_>) -> anyhow::Result<()> {
    let shell = ToolShell::start(tools)?;
    let configs = |more: &[&str]| {
        let entity = ["--bootstrap-server", target.plaintext, "--entity-type", "clients", "--entity-name", "by-tool"];
        shell.ok("org.apache.kafka.tools.ConfigCommand", &[&entity, more].concat())
    };
    let throttle_ms =
        || block_on(async { requests::produce(&mut target.connect("alice", "by-tool").await?, 10_000).await });
    configs(&["--alter", "--add-config", "producer_byte_rate=1"])?;
    let described = configs(&["--describe"])?;
    ensure!(described.contains("producer_byte_rate=1.0"), "{described}");
    ensure!(throttle_ms()? > 0);
    configs(&["--alter", "--delete-config", "producer_byte_rate"])?;
    ensure_eq!(throttle_ms()?, 0);
    Ok(())
}

/// Windows of a second, so that pauses end within the test.
#[test]
fn librdkafka_and_addresses_are_held_to_their_rates_and_followers_are_not() {
    let spec = Spec::new(1, 2).set("quota.window.num", 2).set("odradek.metrics.listener", "127.0.0.1:0");
    spec.run(|cluster| {
        let topic = NewTopic::assigned("held", &[&[1, 2]]).config("min.insync.replicas", 2);
        cluster.client().create_topic(&topic)?;
        let leader = &cluster.broker(1).address;
        let quotas = [
            // A follower that this applied to would never receive a record.
            (Entity::client(None), "consumer_byte_rate", Some(1.0)),
            (Entity::client(Some("held")), "producer_byte_rate", Some(RATE)),
            (Entity::client(Some("held")), "consumer_byte_rate", Some(RATE)),
            (Entity::address("127.0.0.7"), "connection_creation_rate", Some(1.0)),
        ];
        block_on(requests::alter(leader, &quotas))?;
        librdkafka_is_held(cluster)?;
        block_on(an_address_is_held(leader))?;
        ensure!(cluster.broker(1).log_text().contains("connections.over_quota"));
        Ok(())
    });
}

const RATE: f64 = 200_000.0;
const RECORDS: usize = 100;
const RECORD_BYTES: usize = 10_000;

/// A busy machine only makes the clients slower, so only the least time is checked.
fn librdkafka_is_held(cluster: &Cluster) -> anyhow::Result<()> {
    // Up to three samples of a second pass without a pause.
    let least = Duration::from_secs_f64((RECORDS * RECORD_BYTES) as f64 / RATE - 3.0);
    let mut config = real::config(cluster.bootstrap());
    config.set("client.id", "held");
    let producer: BaseProducer = config.clone().set("acks", "all").set("batch.num.messages", "1").create()?;
    config.set("group.id", "by-hand").set("enable.auto.commit", "false").set("max.partition.fetch.bytes", "20000");
    let consumer: BaseConsumer = config.create()?;

    let began = Instant::now();
    for _ in 0..RECORDS {
        let record = BaseRecord::<(), _>::to("held").partition(0).payload(&[7u8; RECORD_BYTES]);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    producer.flush(LIMIT)?;
    ensure!(began.elapsed() >= least, "produced in {:?}", began.elapsed());
    ensure_eq!(cluster.client().end_offset("held", 0)?, RECORDS as i64, "the follower has all records");

    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset("held", 0, Offset::Beginning)?;
    let began = Instant::now();
    consumer.assign(&partitions)?;
    for offset in 0..RECORDS as i64 {
        let record = consumer.poll(LIMIT).context("a record")??;
        ensure_eq!(rdkafka::Message::offset(&record), offset, "throttled fetches lose and repeat nothing");
    }
    ensure!(began.elapsed() >= least, "consumed in {:?}", began.elapsed());
    Ok(())
}

async fn an_address_is_held(broker: &str) -> anyhow::Result<()> {
    let served_of_twenty = async |source: &str| {
        let mut streams = Vec::new();
        for _ in 0..20 {
            let socket = tokio::net::TcpSocket::new_v4()?;
            socket.bind(format!("{source}:0").parse()?)?;
            streams.push(socket.connect(broker.parse()?).await?);
        }
        let mut served = 0;
        for stream in &mut streams {
            let is_sent = stream.write_all(&Writer::request(18, 0, 1).frame()).await.is_ok();
            served += usize::from(is_sent && tokio::time::timeout(LIMIT, stream.read_i32()).await?.is_ok());
        }
        anyhow::Ok(served)
    };
    let served = served_of_twenty("127.0.0.7").await?;
    ensure!((1..20).contains(&served), "{served} connections are served");
    ensure_eq!(served_of_twenty("127.0.0.8").await?, 20, "another address has no quota");
    Ok(())
}
