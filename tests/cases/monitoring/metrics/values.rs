//! Known traffic, errors, groups and transactions, and the values that they must leave in the metrics.
//!
//! Broker 1 leads the topics of these checks, and broker 2 follows.

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{Connection, FetchOptions, NewTopic};
use odradek_tests::real::GroupMember;
use odradek_tests::share::{ACCEPT, REJECT, ShareMember, configure_group};
use odradek_tests::wire::Batch;
use odradek_tests::{Cluster, ensure_eq, real, wait_for};
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};

use super::LIMIT;
use super::scrape::{Scrape, wait_value, wait_values};
use crate::protocol::transactions::{producer, send};

/// The positions of fields in a batch.
const MAGIC: usize = 16;
const LAST_RECORD_BYTE: usize = 70;

/// Replaces the abbreviations of long prefixes.
fn expand(selector: &str) -> String {
    let (prefix, rest) = match selector.split_once('_') {
        Some(("TOPIC", rest)) => ("kafka_server_brokertopicmetrics", rest),
        Some(("REQUEST", rest)) => ("kafka_network_requestmetrics", rest),
        Some(("GROUP", rest)) => ("kafka_server_group_coordinator_metrics", rest),
        Some(("MANAGER", rest)) => ("kafka_coordinator_group_groupmetadatamanager", rest),
        _ => return selector.to_owned(),
    };
    format!("{prefix}_{rest}")
}

fn expect(cluster: &Cluster, broker: i32, values: &[(&str, f64)]) -> anyhow::Result<Scrape> {
    let selectors: Vec<_> = values.iter().map(|(selector, _)| expand(selector)).collect();
    let values: Vec<_> = selectors.iter().zip(values).map(|(selector, (_, value))| (&**selector, *value)).collect();
    wait_values(cluster.broker(broker), &values)
}

/// Creates a topic, and waits until broker 1 serves it.
fn create(cluster: &Cluster, topic: &NewTopic) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(topic)?;
    client.end_offset(&topic.name, 0).map(drop)
}

pub(super) fn traffic(cluster: &Cluster) -> anyhow::Result<()> {
    create(cluster, &NewTopic::assigned("orders", &[&[1, 2]]).config("retention.bytes", 1000))?;
    let mut connection = Connection::open(&cluster.broker(1).address)?;
    let batch = Batch::of(&vec![vec![b'x'; 100]; 4]).encode();
    for _ in 0..3 {
        ensure_eq!(connection.produce("orders", 0, &batch, -1)?.error, 0, "a batch is refused");
    }
    // This fetch reads the records at once, waits in vain for more, and reads them again.
    let wait = FetchOptions { wait_ms: 200, min_bytes: 1 << 19, ..FetchOptions::default() };
    let fetched = connection.fetch("orders", 0, 4, wait)?.data.len() as f64;
    let bytes = 3.0 * batch.len() as f64;
    ensure!(fetched == 2.0 * batch.len() as f64, "{fetched} bytes were fetched");
    let scrape = expect(
        cluster,
        1,
        &[
            ("TOPIC_bytesin_total{topic=orders}", bytes),
            ("TOPIC_bytesin_total{topic=}", bytes),
            ("TOPIC_messagesin_total{topic=orders}", 12.0),
            ("TOPIC_totalproducerequests_total{topic=orders}", 3.0),
            ("TOPIC_bytesout_total{topic=orders}", fetched),
            ("TOPIC_replicationbytesout_total", bytes),
            ("TOPIC_reassignmentbytesout_total", 0.0),
            ("REQUEST_requests_total{request=Produce,version=8}", 3.0),
            ("REQUEST_requests_total{request=FetchConsumer}", 1.0),
            ("REQUEST_errors_total{request=Produce,error=NONE}", 3.0),
            ("REQUEST_totaltimems_count{request=Produce}", 3.0),
            ("REQUEST_localtime_seconds_bucket{request=Produce,le=+Inf}", 3.0),
            ("REQUEST_totaltime_seconds_bucket{request=FetchConsumer,le=0.1}", 0.0),
            ("kafka_log_log_size{topic=orders,partition=0}", bytes),
            ("kafka_log_log_logendoffset{topic=orders,partition=0}", 12.0),
            ("kafka_log_log_retentionsizeinpercent{topic=orders}", (bytes / 10.0).floor()),
            ("odradek_topic_size_bytes{topic=orders}", bytes),
            ("odradek_log_directory_logs_bytes", bytes),
            ("odradek_broker_id", 1.0),
        ],
    )?;
    let value = |selector: &str| scrape.sum(&expand(selector));
    ensure!(value("REQUEST_requestbytes_sum{request=Produce}")? > bytes);
    ensure!(value("odradek_response_bytes_total{request=FetchConsumer}")? > fetched);
    let of_followers = value("REQUEST_requests_total{request=FetchFollower}")?;
    ensure!(of_followers >= 3.0 && value("REQUEST_requests_total{request=Fetch}")? >= of_followers + 1.0);
    // The fetch has spent its wait in the remote phase, and the phases add up to the whole, except for rounding.
    let time = |phase: &str| value(&format!("REQUEST_{phase}time_seconds_sum{{request=FetchConsumer}}"));
    let phases = ["requestqueue", "local", "remote", "responsequeue", "responsesend"].map(time);
    let phases = phases.into_iter().sum::<anyhow::Result<f64>>()?;
    ensure!(time("remote")? >= 0.2 && (time("total")? - phases).abs() < 1e-5, "{phases}\n{}", scrape.text);
    let of_follower = [
        ("TOPIC_replicationbytesin_total", bytes),
        ("TOPIC_bytesin_total{topic=}", 0.0),
        ("kafka_server_fetcherlagmetrics_consumerlag{topic=orders,clientId=ReplicaFetcherThread-0-1}", 0.0),
    ];
    expect(cluster, 2, &of_follower).map(drop)
}

pub(super) fn errors(cluster: &Cluster) -> anyhow::Result<()> {
    let topic = NewTopic::assigned("strict", &[&[1, 2]]).config("cleanup.policy", "compact");
    create(cluster, &topic.config("max.message.bytes", 500))?;
    let mut connection = Connection::open(&cluster.broker(1).address)?;
    let values = [vec![b'x'; 20]];
    let without_key = Batch::of(&values).encode();
    let large = Batch::of(&[vec![0; 600]]).encode();
    let changed = |at: usize| {
        let mut batch = without_key.clone();
        batch[at] ^= 7;
        batch
    };
    let bad_sequence = Batch { producer_id: 5, producer_epoch: 0, base_sequence: -3, ..Batch::of(&values) }.encode();
    for batch in [&without_key, &large, &changed(LAST_RECORD_BYTE), &changed(MAGIC), &bad_sequence] {
        ensure!(connection.produce("strict", 0, batch, 1)?.error != 0, "a bad batch is accepted");
    }
    connection.produce("absent", 0, &without_key, 1)?;
    connection.fetch("orders", 0, 1_000, FetchOptions::default())?;
    // The controller's response is passed on as it is.
    connection.create_topic(&NewTopic::new("strict", 1, 1))?;
    // A request of an unknown API closes the connection.
    connection.send_raw(&[0, 0, 0, 10, 0x7f, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff])?;
    let expected = [
        ("TOPIC_nokeycompactedtopicrecords_total", 1.0),
        ("TOPIC_bytesrejected_total{topic=strict}", large.len() as f64),
        ("TOPIC_invalidmessagecrcrecords_total", 1.0),
        ("TOPIC_invalidmagicnumberrecords_total", 1.0),
        ("TOPIC_invalidoffsetorsequencerecords_total", 1.0),
        ("TOPIC_totalproducerequests_total{topic=strict}", 5.0),
        ("TOPIC_failedproducerequests_total{topic=strict}", 2.0),
        ("TOPIC_bytesin_total{topic=strict}", 0.0),
        ("REQUEST_errors_total{request=Produce,error=INVALID_RECORD}", 2.0),
        ("REQUEST_errors_total{request=Produce,error=CORRUPT_MESSAGE}", 2.0),
        ("REQUEST_errors_total{request=Produce,error=MESSAGE_TOO_LARGE}", 1.0),
        ("REQUEST_errors_total{request=Produce,error=UNKNOWN_TOPIC_OR_PARTITION}", 1.0),
        ("REQUEST_errors_total{request=Fetch,error=OFFSET_OUT_OF_RANGE}", 1.0),
        ("REQUEST_errors_total{request=CreateTopics,error=TOPIC_ALREADY_EXISTS}", 1.0),
        ("odradek_requests_refused_total", 1.0),
    ];
    expect(cluster, 1, &expected).map(drop)
}

/// The broker that leads the only partition of a coordinator's topic.
fn coordinator(cluster: &Cluster, topic: &str) -> anyhow::Result<i32> {
    Ok(cluster.client().leader(topic, 0)?.0)
}

fn join_and_commit(cluster: &Cluster, protocol: &str) -> anyhow::Result<GroupMember> {
    let mut config = real::config(cluster.bootstrap());
    config.set("group.id", protocol).set("group.protocol", protocol).set("enable.auto.commit", "false");
    let consumer = GroupMember::subscribe(config.create()?, &["orders"])?;
    wait_for("an assignment", LIMIT, || {
        consumer.poll(Duration::from_millis(50));
        Ok((consumer.assignment()?.count() == 1).then_some(()))
    })?;
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset("orders", 0, Offset::Offset(5))?;
    consumer.commit(&offsets, CommitMode::Sync)?;
    Ok(consumer)
}

pub(super) fn groups(cluster: &Cluster) -> anyhow::Result<()> {
    let members = [join_and_commit(cluster, "classic")?, join_and_commit(cluster, "consumer")?];
    let broker = coordinator(cluster, "__consumer_offsets")?;
    let expected = [
        ("GROUP_num_partitions{state=active}", 1.0),
        ("GROUP_group_count{protocol=classic}", 1.0),
        ("GROUP_consumer_group_count{state=stable}", 1.0),
        ("GROUP_offset_commit_count", 2.0),
        ("MANAGER_numgroupsstable", 1.0),
        ("MANAGER_numoffsets", 2.0),
        ("odradek_group_lag_sum_records{group=classic}", 7.0),
        ("odradek_group_lag_sum_records{group=consumer}", 7.0),
    ];
    let stable = expect(cluster, broker, &expected)?;
    ensure!(stable.sum("odradek_group_lag_max_seconds{group=consumer}")? > 0.0);
    ensure!(stable.sum(&expand("GROUP_event_processing_time_ms_max"))? > 0.0);
    // The departure of its member is one more rebalance of each group.
    let rebalances = ["GROUP_group_completed_rebalance_count", "GROUP_consumer_group_rebalance_count"];
    let [classic, consumer] = rebalances.map(|name| stable.sum(&expand(name)));
    let classic = classic?;
    let consumer = consumer?;
    ensure!(classic >= 1.0 && consumer >= 1.0, "{classic} and {consumer} rebalances");
    drop(members);
    let expected = [(rebalances[0], classic + 1.0), (rebalances[1], consumer + 1.0), ("MANAGER_numgroupsempty", 1.0)];
    expect(cluster, broker, &expected)?;
    cluster.broker_cli().json("group delete classic")?;
    let expected = [("GROUP_offset_deletion_count", 1.0), ("MANAGER_numgroups", 0.0), ("MANAGER_numoffsets", 1.0)];
    expect(cluster, broker, &expected).map(drop)
}

pub(super) fn transactions(cluster: &Cluster) -> anyhow::Result<()> {
    let producer = producer(cluster, "counted")?;
    let begin = || {
        producer.begin_transaction()?;
        send(&producer, "orders", 0, "value")?;
        anyhow::Ok(producer.flush(LIMIT)?)
    };
    begin()?;
    let broker = coordinator(cluster, "__transaction_state")?;
    wait_for("an open transaction with an age", LIMIT, || {
        let open = expect(cluster, broker, &[("odradek_transactional_ids{state=Ongoing}", 1.0)])?;
        Ok((open.sum("odradek_transactions_oldest_seconds")? > 0.0).then_some(()))
    })?;
    wait_value(cluster.broker(1), "kafka_cluster_partition_laststableoffsetlag{topic=orders}", 1.0)?;
    producer.commit_transaction(LIMIT)?;
    for _ in 0..2 {
        begin()?;
        producer.abort_transaction(LIMIT)?;
    }
    let expected = [
        ("odradek_transactions_completed_total{result=commit}", 1.0),
        ("odradek_transactions_completed_total{result=abort}", 2.0),
        ("odradek_transactions_timed_out_total", 0.0),
        ("odradek_transactional_ids{state=CompleteAbort}", 1.0),
        ("odradek_transactions_oldest_seconds", 0.0),
        ("kafka_server_transaction_coordinator_metrics_num_partitions{state=active}", 1.0),
    ];
    expect(cluster, broker, &expected)?;
    let verifications = "kafka_server_addpartitionstotxnmanager_verificationtimems_count";
    ensure!(Scrape::of(cluster.broker(1))?.sum(verifications)? >= 3.0);
    Ok(())
}

/// Gives a topic with records a second replica.
pub(super) fn reassignment(cluster: &Cluster) -> anyhow::Result<()> {
    create(cluster, &NewTopic::assigned("moved", &[&[1]]))?;
    let batch = Batch::of(&[vec![b'x'; 100]]).encode();
    cluster.client().produce_batch("moved", 0, &batch)?;
    cluster.broker_cli().json("topic alter moved --replication-factor 2")?;
    expect(cluster, 1, &[("TOPIC_reassignmentbytesout_total", batch.len() as f64)])?;
    expect(cluster, 2, &[("TOPIC_reassignmentbytesin_total", batch.len() as f64)]).map(drop)
}

pub(super) fn share_groups(cluster: &Cluster) -> anyhow::Result<()> {
    create(cluster, &NewTopic::assigned("jobs", &[&[1]]))?;
    cluster.client().produce("jobs", 0, &crate::values("job", 6, 10))?;
    configure_group(cluster.bootstrap(), "workers", &[("share.auto.offset.reset", "earliest")])?;
    let mut member = ShareMember::join(cluster.bootstrap(), "workers", "worker", "jobs")?;
    member.take(6)?;
    member.acknowledge(0, 2, ACCEPT)?;
    member.acknowledge(3, 3, REJECT)?;
    let expected = [
        ("kafka_server_sharegroupmetrics_recordacknowledgements_total{acktype=Accept}", 3.0),
        ("kafka_server_sharegroupmetrics_recordacknowledgements_total{acktype=Reject}", 1.0),
        ("kafka_server_sharesessioncache_sharesessionscount", 1.0),
        ("odradek_share_records{state=locked}", 2.0),
        ("odradek_share_group_records{group=workers,state=locked}", 2.0),
        ("odradek_share_group_events_total{group=workers,event=dropped}", 1.0),
    ];
    expect(cluster, 1, &expected)?;
    member.leave()
}

/// On a broker with no other client, and room for two topics and three replicas.
pub(super) fn connections_and_bounds(cluster: &Cluster) -> anyhow::Result<()> {
    let topics = ["a", "b", "c", "d"];
    topics.iter().try_for_each(|topic| create(cluster, &NewTopic::new(topic, 2, 1)))?;
    let mut connection = Connection::open(&cluster.broker(1).address)?;
    let mut total = 0.0;
    let mut before = Scrape::of(cluster.broker(1))?;
    // Each topic is far busier than the ones before, and displaces one of them.
    for (topic, bytes) in [("a", 100), ("b", 1_000), ("c", 10_000), ("d", 100_000), ("a", 900_000), ("a", 1)] {
        let batch = Batch::of(&[vec![0; bytes]]).encode();
        ensure_eq!(connection.produce(topic, 0, &batch, 1)?.error, 0, "a batch is refused");
        total += batch.len() as f64;
        let after = expect(cluster, 1, &[("TOPIC_bytesin_total{topic=}", total), ("kafka_log_log_size", total)])?;
        let bytes_in = expand("TOPIC_bytesin_total");
        after.sum(&format!("{bytes_in}{{topic={topic}}}")).context("the busiest topic has a series")?;
        ensure!(after.select(&bytes_in).count() <= 4, "two topics, the others, and the total:\n{}", after.text);
        ensure_eq!(after.select("kafka_log_log_size").count(), 4);
        ensure_eq!(after.sum("odradek_topic_size_bytes")?, total);
        for series in before.select(&bytes_in) {
            let mut later = after.select(&bytes_in).filter(|later| later.labels == series.labels);
            ensure!(later.all(|later| later.value >= series.value), "{:?} fell:\n{}", series.labels, after.text);
        }
        before = after;
    }
    ensure_eq!(connection.delete_topic("a")?, 0, "the topic is not deleted");
    wait_for("the deleted topic has no series", LIMIT, || {
        let scrape = expect(cluster, 1, &[("TOPIC_bytesin_total{topic=}", total)])?;
        Ok((!scrape.text.contains("topic=\"a\"")).then_some(()))
    })?;

    // A fetch waits until its connection is closed.
    let mut request = connection.request(1, 4);
    request.i32(-1).i32(600_000).i32(1).i32(1 << 20).i8(0).i32(1).string("b").i32(1).i32(1).i64(0).i32(1 << 20);
    connection.send(request)?;
    let waiting = "kafka_server_delayedoperationpurgatory_purgatorysize{delayedOperation=Fetch}";
    let open = "kafka_server_socket_server_metrics_connection_count{listener=PLAINTEXT}";
    expect(cluster, 1, &[(waiting, 1.0), (open, 1.0)])?;
    drop(connection);
    let responses = "kafka_network_requestchannel_responsequeuesize";
    expect(cluster, 1, &[(waiting, 0.0), (open, 0.0), (responses, 0.0)]).map(drop)
}
