//! Restarts that may have lost records, and the evidence by which the ledger knows whether they have.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result};
use odradek_tests::client::NewTopic;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use crate::values;

const LIMIT: Duration = Duration::from_secs(60);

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
fn a_reboot_raises_a_doubt_even_about_a_topic_that_syncs_each_record() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        for (topic, messages) in [("cached", i64::MAX), ("synced", 1)] {
            client.create_topic(&NewTopic::new(topic, 1, 1).config("flush.messages", messages))?;
            client.produce(topic, 0, &values("record", 10, 20))?;
        }
        let broker = cluster.broker(1);
        broker.kill()?;
        // Like a reboot from a snapshot, this changes the id by which the controller knows the files and their page cache.
        std::fs::set_permissions(broker.data().join("meta.properties"), std::fs::Permissions::from_mode(0o640))?;
        broker.start()?;
        await_ledger(cluster, &json!([["cached", 10, null, false], ["synced", 10, null, false]]))
    });
}
