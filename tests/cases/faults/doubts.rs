//! Restarts that may have lost records, and the evidence by which the ledger knows whether they have.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use crate::commands::undo::{commit, consumer};
use crate::values;

const LIMIT: Duration = Duration::from_secs(60);

/// Makes the directory look as if its broker had last registered in an earlier boot of the machine.
fn reboot(data: &Path) -> Result<()> {
    let mark = data.join("page-cache-mark");
    let line = std::fs::read_to_string(&mark)?;
    let (_, modified) = line.split_once(' ').context("a boot id")?;
    std::fs::write(mark, format!("00000000-0000-4000-8000-000000000000 {modified}"))?;
    super::identities::reboot(data)
}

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
fn a_reboot_leaves_no_doubt_about_a_topic_that_syncs_each_record() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        for (topic, messages) in [("cached", i64::MAX), ("synced", 1)] {
            client.create_topic(&NewTopic::new(topic, 1, 1).config("flush.messages", messages))?;
            client.produce(topic, 0, &values("record", 10, 20))?;
        }
        let broker = cluster.broker(1);
        broker.kill()?;
        reboot(&broker.data())?;
        broker.start()?;
        await_ledger(cluster, &json!([["cached", 10, null, false], ["synced", 10, 10, true]]))
    });
}

#[test]
fn a_power_failure_of_all_nodes_leaves_no_doubt_about_a_replicated_topic_that_syncs_each_record() {
    Spec::new(1, 3).set("min.insync.replicas", 2).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("synced", 1, 3).config("flush.messages", 1))?;
        client.produce("synced", 0, &values("record", 10, 20))?;
        cluster.kill_all()?;
        cluster.brokers().try_for_each(|broker| reboot(&broker.data()))?;
        cluster.start_all()?;
        await_ledger(cluster, &json!([["synced", 10, 10, true]]))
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

#[test]
fn a_copy_with_new_times_and_a_snapshot_without_a_reboot_are_no_power_failure() {
    for has_rebooted in [true, false] {
        let copy = if has_rebooted { copy_files } else { copy_volume };
        Spec::new(1, 1).run(|cluster| {
            let mut client = cluster.client();
            client.create_topic(&NewTopic::new("synced", 1, 1).config("flush.messages", 1))?;
            client.produce("synced", 0, &values("early", 10, 20))?;
            let broker = cluster.broker(1);
            let backup = cluster.scratch("backup")?;
            copy(&broker.data(), &backup)?;
            client.produce("synced", 0, &values("late", 5, 20))?;
            broker.kill()?;
            copy(&backup, &broker.data())?;
            if has_rebooted {
                reboot(&broker.data())?;
            }
            broker.start()?;
            await_ledger(cluster, &json!([["synced", 10, null, false]]))?;
            // A broker looks for the evidence that resolves an entry once a second.
            std::thread::sleep(Duration::from_secs(3));
            await_ledger(cluster, &json!([["synced", 10, null, false]]))
        });
    }
}

/// Broker 1 starts from a snapshot that was taken while it ran, and lacks five records. `crash` ends its process.
fn check_snapshot_is_reported(spec: Spec, crash: impl FnOnce(&Cluster) -> Result<()>) {
    spec.run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("synced", &[&[1]]).config("flush.messages", 1))?;
        client.produce("synced", 0, &values("early", 10, 20))?;
        let broker = cluster.broker(1);
        let snapshot = cluster.scratch("snapshot")?;
        copy_volume(&broker.data(), &snapshot)?;
        client.produce("synced", 0, &values("late", 5, 20))?;
        crash(cluster)?;
        copy_volume(&snapshot, &broker.data())?;
        reboot(&broker.data())?;
        broker.start()?;
        await_ledger(cluster, &json!([["synced", 10, 15, false]]))
    });
}

#[test]
fn the_reported_high_watermark_reveals_a_snapshot() {
    check_snapshot_is_reported(Spec::new(1, 1), |cluster| {
        // A broker reports every two seconds.
        std::thread::sleep(Duration::from_secs(5));
        cluster.broker(1).kill()
    });
}

#[test]
fn a_committed_offset_reveals_a_snapshot_to_a_new_controller() {
    let spec = Spec::new(1, 2)
        .set("odradek.group.lag.interval.ms", 200)
        .set("min.insync.replicas", 1)
        .set("offsets.topic.num.partitions", 1)
        .set("offsets.topic.replication.factor", 2);
    check_snapshot_is_reported(spec, |cluster| {
        commit(&consumer(cluster.bootstrap(), "billing", "billing")?, "synced", &[15])?;
        cluster.broker(1).kill()?;
        let controller = cluster.active_controller()?;
        controller.kill()?;
        controller.start()
    });
}
