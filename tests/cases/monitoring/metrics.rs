//! `odradek.metrics.listener`: metrics of running nodes, in health and in trouble.

mod dashboards;
mod monitoring;
mod reference;
mod scrape;
mod values;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::install::tool;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec};

pub(crate) use self::reference::check_secured;
use self::scrape::wait_values;
pub(crate) use self::scrape::{Scrape, scraped, wait_value};
use crate::protocol::compaction::alter_topic;

const LIMIT: Duration = Duration::from_secs(30);
/// Between two batches; `segment.ms` is less, so that each closes the segment of the one before.
const STEP_MS: i64 = 2_000;

#[test]
fn known_work_leaves_known_values_in_documented_metrics() {
    after_known_work(|cluster| {
        let brokers = [Scrape::of(cluster.broker(1))?, Scrape::of(cluster.broker(2))?];
        let controller = Scrape::of(cluster.active_controller()?)?;
        reference::check(&brokers, std::slice::from_ref(&controller))?;
        monitoring::check(&[&brokers[0], &brokers[1], &controller])
    });
}

#[test]
fn prometheus_reads_the_metrics_and_fills_the_dashboards() {
    let Some((prometheus, promtool)) = tool("prometheus").zip(tool("promtool")) else { return };
    after_known_work(|cluster| {
        dashboards::check(&prometheus, cluster).context("dashboards")?;
        let scrapes = cluster.nodes().iter().map(Scrape::of).collect::<anyhow::Result<Vec<_>>>()?;
        monitoring::check_syntax(&promtool, &scrapes, &cluster.scratch("promtool")?)
    });
}

fn after_known_work(check: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
    let spec = Spec::new(1, 2)
        .with_registry()
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.group.lag.interval.ms", 100)
        .set("group.initial.rebalance.delay.ms", 0)
        .set("offsets.topic.num.partitions", 1)
        .set("offsets.topic.replication.factor", 2)
        .set("share.coordinator.state.topic.num.partitions", 1)
        .set("transaction.state.log.num.partitions", 1)
        .set("transaction.state.log.replication.factor", 2);
    spec.run(|cluster| {
        values::traffic(cluster).context("traffic")?;
        values::errors(cluster).context("errors")?;
        values::groups(cluster).context("groups")?;
        values::transactions(cluster).context("transactions")?;
        values::reassignment(cluster).context("reassignment")?;
        values::share_groups(cluster).context("share groups")?;
        check(cluster)
    });
}

#[test]
fn series_are_bounded_and_gauges_forget_closed_connections() {
    Spec::new(1, 1)
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.metrics.topics.max", 2)
        .set("odradek.metrics.partitions.max", 3)
        .run(values::connections_and_bounds);
}

#[test]
fn nodes_tell_what_they_have_and_what_is_missing() {
    Spec::new(1, 2).set("odradek.metrics.listener", "127.0.0.1:0").set("min.insync.replicas", 2).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("told", &[&[1, 2], &[2, 1], &[1, 2]]))?;
        let first = cluster.broker(1);
        let second = cluster.broker(2);
        wait_value(first, "kafka_server_replicamanager_leadercount", 2.0)?;
        wait_value(second, "kafka_server_replicamanager_leadercount", 1.0)?;
        for (name, expected) in [
            ("kafka_server_replicamanager_partitioncount", 3.0),
            ("kafka_server_replicamanager_underreplicatedpartitions", 0.0),
            ("kafka_server_replicamanager_underminisrpartitioncount", 0.0),
            ("kafka_server_replicamanager_offlinereplicacount", 0.0),
            ("kafka_log_logmanager_offlinelogdirectorycount", 0.0),
            ("kafka_log_logcleanermanager_uncleanable_partitions_count", 0.0),
        ] {
            wait_value(first, name, expected)?;
        }
        let controller = cluster.active_controller()?;
        for (name, expected) in [
            ("kafka_controller_kafkacontroller_activecontrollercount", 1.0),
            ("kafka_controller_kafkacontroller_globaltopiccount", 1.0),
            ("kafka_controller_kafkacontroller_globalpartitioncount", 3.0),
            ("kafka_controller_kafkacontroller_activebrokercount", 2.0),
            ("kafka_controller_kafkacontroller_offlinepartitionscount", 0.0),
        ] {
            wait_value(controller, name, expected)?;
        }
        second.kill()?;
        wait_value(controller, "kafka_controller_kafkacontroller_fencedbrokercount", 1.0)?;
        wait_value(controller, "kafka_controller_kafkacontroller_preferredreplicaimbalancecount", 1.0)?;
        wait_value(first, "kafka_server_replicamanager_underreplicatedpartitions", 3.0)?;
        wait_value(first, "kafka_server_replicamanager_underminisrpartitioncount", 3.0)?;
        let shrinks = "kafka_server_replicamanager_isrshrinks_total";
        let expands = "kafka_server_replicamanager_isrexpands_total";
        let partition = "kafka_cluster_partition_underreplicated{topic=told,partition=1}";
        wait_values(first, &[(shrinks, 3.0), (expands, 0.0), (partition, 1.0)])?;
        second.start()?;
        wait_value(first, "kafka_server_replicamanager_underreplicatedpartitions", 0.0)?;
        wait_values(first, &[(shrinks, 3.0), (expands, 3.0)]).map(drop)
    });
}

#[test]
fn a_partition_that_cannot_be_cleaned_is_told_until_it_can() {
    let spec = Spec::new(1, 1).set("odradek.metrics.listener", "127.0.0.1:0").set("log.cleaner.backoff.ms", 100);
    spec.run(|cluster| {
        let broker = cluster.broker(1);
        let mut client = cluster.client();
        let topic = NewTopic::new("sick", 1, 1).config("cleanup.policy", "compact").config("segment.ms", STEP_MS / 2);
        client.create_topic(&topic.config("min.cleanable.dirty.ratio", 1))?;
        for round in 0..4 {
            let mut builder = RecordBatchBuilder::new();
            let time = Timestamp(now_ms() - 600_000 + round * STEP_MS);
            builder.append(time, Some(b"key"), Some(format!("value {round}").as_bytes()));
            client.produce_batch("sick", 0, &builder.build()?)?;
        }
        let path = broker.data().join("sick-0/00000000000000000001.log");
        let sound = std::fs::read(&path).context("the second segment")?;
        let mut damaged = sound.clone();
        *damaged.last_mut().context("a batch")? ^= 1;
        std::fs::write(&path, &damaged)?;
        alter_topic(&mut client, &broker.address, "sick", "min.cleanable.dirty.ratio", "0")?;

        wait_value(broker, "kafka_log_logcleanermanager_uncleanable_partitions_count", 1.0)?;
        let directory = format!("logDirectory=\"{}\"", broker.data().display());
        let text = scraped(broker)?;
        ensure!(text.contains(&directory), "{directory}\n{text}");
        ensure!(Scrape::of(broker)?.sum("kafka_log_logcleanermanager_uncleanable_bytes")? > 0.0, "{text}");
        let told = broker.log_text();
        let line = told.lines().find(|line| line.contains("cannot be compacted")).context("a line of the log")?;
        ensure!(
            line.contains("ERROR") && line.contains("sick-0") && line.contains("00000000000000000001.log"),
            "{line}"
        );
        // The broker goes on serving, and repeats the attempt without a restart.
        let mut builder = RecordBatchBuilder::new();
        builder.append(Timestamp(now_ms()), Some(b"key"), Some(b"another"));
        client.produce_batch("sick", 0, &builder.build()?)?;

        std::fs::write(&path, &sound)?;
        wait_value(broker, "kafka_log_logcleanermanager_uncleanable_partitions_count", 0.0)?;
        wait_value(broker, "kafka_log_logcleanermanager_uncleanable_bytes", 0.0)?;
        ensure!(broker.log_text().contains("can be compacted again"), "the log tells of it");
        Ok(())
    });
}
