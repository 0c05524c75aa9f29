//! Restarts that may have lost records, and the evidence by which the ledger knows whether they have.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use super::identities::reboot;
use crate::values;

const LIMIT: Duration = Duration::from_secs(60);
const WRITE_CACHING: &str = "odradek.write.caching";

/// Each entry as its topic, its two offsets, and whether it is resolved, in the order of the topics.
fn await_ledger(cluster: &Cluster, expected: &Value) -> Result<()> {
    wait_for("the ledger is complete", LIMIT, || {
        let listed = cluster.cli().json("loss list --all")?;
        let losses = listed["losses"].as_array().context("losses")?.iter();
        let brief = losses.map(|loss| json!([loss["topic"], loss["from_offset"], loss["to_offset"], loss["resolved"]]));
        let mut brief = Vec::from_iter(brief);
        brief.sort_by_key(Value::to_string);
        ensure_eq!(&json!(brief), expected);
        Ok(Some(()))
    })
}

#[test]
fn an_unclean_election_resolves_itself_unless_a_replica_truncates_or_has_lost_its_log() {
    Spec::new(1, 2).set("odradek.controlled.shutdown.linger.ms", 0).run(|cluster| {
        let mut client = cluster.client();
        let topics = ["busy", "idle", "wiped"];
        for topic in topics {
            let unclean = NewTopic::assigned(topic, &[&[1, 2]]).config("unclean.leader.election.enable", true);
            client.create_topic(&unclean.config("min.insync.replicas", 1))?;
            client.produce(topic, 0, &values("early", 10, 20))?;
        }
        cluster.broker(1).stop()?;
        for topic in ["busy", "wiped"] {
            client.produce(topic, 0, &values("late", 5, 20))?;
        }
        cluster.broker(2).stop()?;
        std::fs::remove_dir_all(cluster.broker(2).partition_dir("wiped-0"))?;
        cluster.broker(1).start()?;
        await_ledger(cluster, &json!(topics.map(|topic| json!([topic, 10, null, false]))))?;
        cluster.broker(2).start()?;
        topics.iter().try_for_each(|topic| client.wait_isr(topic, 0, &[1, 2]).map(drop))?;
        let expected = json!([["busy", 10, 15, false], ["idle", 10, 10, true], ["wiped", 10, null, false]]);
        await_ledger(cluster, &expected)?;
        cluster.cli().says("loss list --all", 0, "resolved")?;
        // A broker looks for such evidence once a second.
        std::thread::sleep(Duration::from_secs(2));
        await_ledger(cluster, &expected)?;
        cluster.cli().says("loss ack --all", 0, "acknowledged 2 losses")
    });
}

#[test]
fn a_reboot_leaves_a_doubt_only_about_a_topic_with_cached_writes() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        let cached = |name| NewTopic::new(name, 1, 1).config(WRITE_CACHING, true);
        client.create_topic(&cached("cached"))?;
        client.create_topic(&cached("flushed").config("flush.messages", 1))?;
        client.create_topic(&NewTopic::new("default", 1, 1))?;
        let topics = ["cached", "flushed", "default"];
        topics.iter().try_for_each(|topic| client.produce(topic, 0, &values("record", 10, 20)).map(drop))?;
        let broker = cluster.broker(1);
        broker.kill()?;
        reboot(&broker.data())?;
        broker.start()?;
        cluster.wait_served()?;
        await_ledger(cluster, &json!([["cached", 10, null, false]]))
    });
}

#[test]
fn the_last_process_decides_whether_writes_were_cached() {
    for (is_cached, mark) in [(true, None), (false, Some("00000000-0000-4000-8000-000000000000"))] {
        Spec::new(1, 1).set(WRITE_CACHING, is_cached).run(|cluster| {
            let mut client = cluster.client();
            client.create_topic(&NewTopic::new("t", 1, 1))?;
            client.produce("t", 0, &values("record", 10, 20))?;
            let broker = cluster.broker(1);
            broker.kill()?;
            let config = std::fs::read_to_string(broker.config())?;
            std::fs::write(broker.config(), config.replace("caching=true", "caching=false"))?;
            // Release 0.6.0 writes a boot ID into this file.
            if let Some(boot_id) = mark {
                let path = broker.data().join("page-cache-mark");
                std::fs::write(
                    &path,
                    std::fs::read_to_string(&path)?.replace("durable", boot_id).replace(" running", ""),
                )?;
            }
            reboot(&broker.data())?;
            broker.start()?;
            await_ledger(cluster, &json!([["t", 10, null, false]]))
        });
    }
}

#[test]
fn two_brokers_of_three_recover_from_repeated_power_failures_without_a_doubt() {
    Spec::new(1, 3).set("min.insync.replicas", 2).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("t", 3, 3))?;
        (0..3).try_for_each(|partition| client.produce("t", partition, &values("record", 10, 20)).map(drop))?;
        for _ in 0..2 {
            cluster.nodes().iter().filter(|node| node.is_running()).try_for_each(|node| node.kill())?;
            cluster.brokers().try_for_each(|broker| reboot(&broker.data()))?;
            cluster.node("controller-1").start()?;
            [1, 2].into_iter().try_for_each(|id| cluster.broker(id).start())?;
        }
        let mut client = cluster.client();
        (0..3).try_for_each(|partition| client.wait_isr("t", partition, &[1, 2]).map(drop))?;
        await_ledger(cluster, &json!([]))
    });
}

/// The copies get new times.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    // A running broker may rename a file meanwhile.
    wait_for("the volume is copied", LIMIT, || {
        if to.exists() {
            std::fs::remove_dir_all(to)?;
        }
        ensure!(Command::new("cp").arg("-r").args([from, to]).status()?.success());
        Ok(Some(()))
    })
}

/// The copy shows a broker as little of its origin as a volume snapshot does.
fn copy_volume(from: &Path, to: &Path) -> Result<()> {
    copy_files(from, to)?;
    let modified = std::fs::metadata(from.join("meta.properties"))?.modified()?;
    Ok(std::fs::File::open(to.join("meta.properties"))?.set_modified(modified)?)
}

/// Broker 1 starts from a `copy` of its directory that was made while it ran, and lacks five records.
fn check_rollback(copy: fn(&Path, &Path) -> Result<()>, pause: Duration, expected: &Value) {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("t", 1, 1))?;
        client.produce("t", 0, &values("early", 10, 20))?;
        let broker = cluster.broker(1);
        let backup = cluster.scratch("backup")?;
        copy(&broker.data(), &backup)?;
        client.produce("t", 0, &values("late", 5, 20))?;
        std::thread::sleep(pause);
        broker.kill()?;
        copy(&backup, &broker.data())?;
        broker.start()?;
        await_ledger(cluster, expected)
    });
}

#[test]
fn a_copy_with_new_times_is_no_power_failure() {
    check_rollback(copy_files, Duration::ZERO, &json!([["t", 10, null, false]]));
}

#[test]
fn the_reported_high_watermark_reveals_a_snapshot() {
    // A broker reports every two seconds.
    check_rollback(copy_volume, Duration::from_secs(5), &json!([["t", 10, 15, false]]));
}
