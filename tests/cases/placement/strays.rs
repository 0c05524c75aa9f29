//! Logs that the metadata does not know: they are listed, adopted and removed by the command line.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rdkafka::producer::Producer;
use serde_json::Value;

use crate::backups::undelete::read_values;
use crate::placement::reassignment::ok;
use crate::protocol::transactions::{LIMIT, producer, read, send};
use crate::values;

/// Starts the cluster with new metadata. The brokers keep only their checkpoints, and the logs of the topics whose names begin with
/// `log` or `_schemas`.
pub fn forget_metadata(cluster: &Cluster) -> anyhow::Result<()> {
    for node in cluster.brokers().chain(cluster.controllers()) {
        if node.is_running() {
            node.stop()?;
        }
        for entry in fs::read_dir(node.data())? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with("log") && !name.starts_with("_schemas") && !name.ends_with("-checkpoint") {
                fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path()))?;
            }
        }
    }
    cluster.format()?;
    cluster.start_all()?;
    cluster.wait_served()
}

pub fn wait_strays(cluster: &Cluster, count: usize) -> anyhow::Result<Vec<Value>> {
    wait_for(&format!("{count} logs are set aside"), LIMIT, || {
        let strays = ok(cluster, "broker strays")?["strays"].as_array().context("a list")?.clone();
        ensure!(strays.len() == count, "{strays:?}");
        Ok(Some(strays))
    })
}

/// Fills the topic `logs`. Its preferred leader, broker 1, misses the last records, which have a later leader epoch.
fn fill_unevenly(cluster: &Cluster) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned("logs", &[&[1, 2]]).config("retention.ms", 999_999_999))?;
    client.wait_isr("logs", 0, &[1, 2])?;
    let written = values("old", 30, 100);
    client.produce("logs", 0, &written[..10])?;
    ok(cluster, "records delete logs --before 5")?;
    cluster.broker(1).stop()?;
    client.produce("logs", 0, &written[10..])?;
    Ok(written[5..].to_vec())
}

fn check_whole(cluster: &Cluster, topic: &str, written: &[Vec<u8>]) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.wait_isr(topic, 0, &[1, 2])?;
    let found = read_values(cluster, topic, 0, 5)?;
    ensure!(found == written, "{} of {} records have returned", found.len(), written.len());
    let ends = ok(cluster, &format!("topic offsets {topic}"))?;
    ensure!(ends["partitions"][0]["earliest"] == 5, "deleted records have returned: {ends}");
    ensure_eq!(client.produce(topic, 0, &values("new", 1, 10))?, 30);
    // The replica that was shorter has all records now.
    cluster.broker(2).stop()?;
    let found = read_values(cluster, topic, 0, 5)?;
    ensure!(found.len() == written.len() + 1 && found.starts_with(written), "broker 1 has {} records", found.len());
    Ok(())
}

#[test]
fn unknown_logs_are_listed_and_adopted_or_removed() {
    Spec::new(1, 2).run(|cluster| {
        cluster.client().create_topic(&NewTopic::assigned("log-waste", &[&[2], &[2]]))?;
        cluster.client().produce("log-waste", 1, &values("waste", 10, 1000))?;
        let written = fill_unevenly(cluster)?;
        let id = ok(cluster, "topic describe logs")?["topic_id"].clone();
        forget_metadata(cluster)?;
        let strays = wait_strays(cluster, 4)?;
        let of_second = strays.iter().filter(|stray| stray["broker_id"] == 2);
        let bytes: u64 = of_second.filter_map(|stray| stray["bytes"].as_u64()).sum();
        let directories = ok(cluster, "broker log-dirs 2")?;
        ensure!(bytes > 13_000 && directories["directories"][0]["stray_bytes"] == bytes, "{bytes}: {directories}");

        cluster.broker_cli().says("broker strays remove nothing --execute", 4, "`odradek broker strays` shows all")?;
        ok(cluster, "broker strays remove log-waste")?;
        ok(cluster, "broker strays adopt *")?;
        wait_strays(cluster, 4)?;
        ok(cluster, "broker strays remove log-w* --execute")?;
        wait_strays(cluster, 2)?;
        let names = fs::read_dir(cluster.broker(2).data())?.flatten().map(|entry| entry.file_name());
        let left = Vec::from_iter(names.filter(|name| name.to_string_lossy().starts_with("log-waste")));
        ensure!(left.is_empty(), "{left:?}");

        ok(cluster, "topic create logs")?;
        cluster.broker_cli().says("broker strays adopt logs --execute", 5, "--as")?;
        cluster.broker(2).stop()?;
        cluster.broker_cli().says("broker strays adopt logs --as former --execute", 1, "broker 2 is not serving")?;
        cluster.broker(2).start()?;
        cluster.wait_served()?;
        ok(cluster, "broker strays adopt logs --as former --execute")?;
        wait_strays(cluster, 0)?;
        let adopted = ok(cluster, "topic describe former")?;
        ensure!(adopted["topic_id"] == id, "{adopted}");
        check_whole(cluster, "former", &written)
    });
}

#[test]
fn a_restored_backup_takes_the_strays_of_its_topics() {
    Spec::new(1, 2).set("offsets.topic.replication.factor", 1).set("offsets.topic.num.partitions", 1).run(|cluster| {
        let written = fill_unevenly(cluster)?;
        let file = cluster.scratch("backup")?.join("backup.jsonl");
        ok(cluster, &format!("cluster backup {}", file.display()))?;
        // The backup has an offset beyond the records that the strays hold.
        let id = ok(cluster, "topic describe logs")?["topic_id"].clone();
        let partitions = serde_json::json!([{"partition": 0, "offset": 45}]);
        let offsets = serde_json::json!({"type": "offsets", "group": "g", "topic": "logs", "topic_id": id, "partitions": partitions});
        let end = r#"{"type":"end""#;
        std::fs::write(&file, std::fs::read_to_string(&file)?.replace(end, &format!("{offsets}\n{end}")))?;

        forget_metadata(cluster)?;
        ok(cluster, &format!("cluster restore {} --edited", file.display()))?;
        ensure_eq!(ok(cluster, "group describe g")?["partitions"][0]["committed"], 30);
        let restored = ok(cluster, "topic describe logs")?;
        ensure!(restored["configs"].to_string().contains("999999999"), "{restored}");
        check_whole(cluster, "logs", &written)
    });
}

#[test]
fn an_adopted_log_neither_swallows_a_new_producer_nor_hangs_in_a_transaction() {
    let spec = Spec::new(1, 1).set("transaction.state.log.num.partitions", 1);
    spec.set("transaction.state.log.replication.factor", 1).set("transaction.state.log.min.isr", 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("logs", 1, 1))?;
        let commit = |producer: &_, value| {
            Producer::begin_transaction(producer)?;
            send(producer, "logs", 0, value)?;
            anyhow::Ok(producer.commit_transaction(LIMIT)?)
        };
        commit(&producer(cluster, "first")?, "committed")?;
        let interrupted = producer(cluster, "second")?;
        interrupted.begin_transaction()?;
        send(&interrupted, "logs", 0, "open")?;
        interrupted.flush(Duration::from_secs(20))?;
        drop(interrupted);
        forget_metadata(cluster)?;
        // The new metadata gives it the id of the first producer.
        let namesake = producer(cluster, "third")?;
        wait_strays(cluster, 1)?;
        ok(cluster, "broker strays adopt logs --execute")?;
        cluster.client().wait_isr("logs", 0, &[1])?;
        commit(&namesake, "later")?;
        wait_for("the last commit is readable", LIMIT, || {
            let found = read(cluster, "logs", 0, "read_committed")?;
            ensure!(found == ["committed", "later"], "{found:?}");
            Ok(Some(()))
        })
    });
}
