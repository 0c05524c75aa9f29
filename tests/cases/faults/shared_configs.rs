//! A broker whose file lacks the line that keeps the cluster's records.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, bin_dir, format_storage_by, released_bin_dir};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

use super::mistakes::await_status;
use crate::protocol::transactions::producer;

const LIMIT: Duration = Duration::from_secs(60);
const MONTH_MS: i64 = 30 * 86_400_000;
const KEEPING_LINE: &str = "log.retention.ms=-1\n";
const WEEK_LINE: &str = "log.retention.ms=604800000\n";

fn spec() -> Spec {
    Spec::new(1, 2)
        .small_internal_topics()
        .set("log.retention.check.interval.ms", 50)
        .set("transaction.remove.expired.transaction.cleanup.interval.ms", 50)
}

/// Both topics have their only replica on broker 2. `probe` has a retention of its own.
fn create_topics(cluster: &Cluster) -> Result<()> {
    cluster.client().create_topic(&NewTopic::assigned("probe", &[&[2]]).config("retention.ms", 60_000))?;
    cluster.client().create_topic(&NewTopic::assigned("archive", &[&[2]]))?;
    produce_old_record(cluster, "archive")
}

fn produce_old_record(cluster: &Cluster, topic: &str) -> Result<()> {
    let mut batch = RecordBatchBuilder::new();
    batch.append(Timestamp(now_ms() - MONTH_MS), None, Some(b"old".as_slice()));
    cluster.client().produce_batch(topic, 0, &batch.build()?).map(drop)
}

fn record_count(cluster: &Cluster, topic: &str) -> Result<usize> {
    Ok(cluster.broker_cli().ok(&format!("consume {topic} --from earliest --exit-at-end"))?.matches("old").count())
}

fn await_deletion(cluster: &Cluster, topic: &str) -> Result<()> {
    wait_for(&format!("retention empties {topic}"), LIMIT, || Ok((record_count(cluster, topic)? == 0).then_some(())))
}

/// Checks `archive` after a whole pass of retention, which lies between two deletions from `probe`.
fn check_kept(cluster: &Cluster) -> Result<()> {
    for _ in 0..2 {
        produce_old_record(cluster, "probe")?;
        await_deletion(cluster, "probe")?;
    }
    ensure_eq!(record_count(cluster, "archive")?, 1);
    Ok(())
}

fn restart(cluster: &Cluster, broker: &Node, edit: impl FnOnce(String) -> String) -> Result<()> {
    broker.stop()?;
    fs::write(broker.config(), edit(fs::read_to_string(broker.config())?))?;
    broker.start()?;
    cluster.wait_served()
}

#[test]
fn no_broker_deletes_by_a_default_that_another_lacks() {
    spec().set_broker(1, "log.retention.ms", -1).run(|cluster| {
        let [keeper, odd] = [1, 2].map(|id| cluster.broker(id));
        create_topics(cluster)?;
        check_kept(cluster)?;
        let status = await_status(cluster, 1, "log.retention.ms: -1 on broker 1, but 604800000 on broker 2")?;
        ensure!(status.contains("log.retention.ms=-1"), "{status}");

        // The only file with the line loses it.
        restart(cluster, keeper, |text| text.replace(KEEPING_LINE, ""))?;
        check_kept(cluster)?;
        await_status(cluster, 1, "the line log.retention.ms=-1 was in use, but is missing on brokers 1")?;

        // The default is shortened on purpose, and then lengthened again.
        restart(cluster, keeper, |text| text + WEEK_LINE)?;
        restart(cluster, odd, |text| text + WEEK_LINE)?;
        await_deletion(cluster, "archive")?;
        await_status(cluster, 0, "all data is safe")?;
        restart(cluster, keeper, |text| text.replace(WEEK_LINE, KEEPING_LINE))?;
        produce_old_record(cluster, "archive")?;
        cluster.cli().ok("config set broker/2 log.retention.bytes=1")?;
        check_kept(cluster)?;
        await_status(cluster, 1, "odradek config unset broker/2 log.retention.bytes")?;
        cluster.cli().ok("config unset broker/2 log.retention.bytes")?;

        // The odd broker starts while it is the only one.
        keeper.stop()?;
        restart(cluster, odd, |text| text.replace(WEEK_LINE, "transactional.id.expiration.ms=1\n"))?;
        drop(producer(cluster, "billing")?);
        let has_id = || anyhow::Ok(cluster.broker_cli().ok("txn list")?.contains("billing"));
        check_kept(cluster)?;
        ensure!(has_id()?, "the transactional ID has expired");
        await_status(cluster, 1, "odradek broker unregister 1")?;
        for line in ["broker unregister 1", "broker unregister 1 --dry-run"] {
            cluster.broker_cli().says(line, 1, "which deletes more")?;
        }
        cluster.broker_cli().ok("broker unregister 1 --force")?;
        wait_for("the transactional ID expires", LIMIT, || Ok((!has_id()?).then_some(())))?;
        check_kept(cluster)
    });
}

#[test]
fn the_defaults_of_the_last_release_are_unknown_until_it_is_upgraded() {
    let Some(released) = released_bin_dir() else { return };
    let prepare = |cluster: &Cluster| {
        cluster.broker(1).set_bin(&released);
        let format = |node: &Node| format_storage_by(Some(&released), &cluster.cluster_id, &node.config());
        cluster.nodes().iter().try_for_each(format)
    };
    spec().run_prepared(prepare, |cluster| {
        create_topics(cluster)?;
        check_kept(cluster)?;
        await_status(cluster, 1, "the defaults of broker 1 are unknown")?;

        cluster.broker(1).set_bin(&bin_dir());
        restart(cluster, cluster.broker(1), |text| text)?;
        await_deletion(cluster, "archive")
    });
}
