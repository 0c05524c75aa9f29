//! Partitions move under load, records are deleted, leaders chosen, a broker retired: by the command line, as an operator
//! would.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::wire::{Batch, error};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::Value;

use crate::values;

fn cli(cluster: &Cluster) -> Cli {
    cluster.cli().flag("--output", "json").flag("--timeout", "20")
}

/// The last of the lines of JSON that a successful command prints.
pub(crate) fn ok(cluster: &Cluster, line: &str) -> anyhow::Result<Value> {
    let ended = cli(cluster).run(line)?;
    ended.expect(0, "")?;
    let lines: Result<Vec<Value>, _> = ended.out.lines().map(serde_json::from_str).collect();
    Ok(lines.with_context(|| ended.to_string())?.pop().unwrap_or_default())
}

fn refused(cluster: &Cluster, line: &str, words: &str) -> anyhow::Result<()> {
    let ended = cli(cluster).run(line)?;
    let is_json = ended.out.lines().all(|line| serde_json::from_str::<Value>(line).is_ok());
    ensure!(is_json && ended.code != Some(0) && ended.text().contains(words), "expected {words}: {ended}");
    Ok(())
}

/// Runs `change` while one producer for each topic writes to partition 0 with acks=1, and checks that no acknowledged record is lost.
pub(super) fn keeping_acks_1<T>(
    cluster: &Cluster,
    topics: &[&str],
    change: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let stop = AtomicBool::new(false);
    let produce = |topic: &str| {
        let mut client = cluster.client();
        let mut acknowledged = Vec::new();
        while acknowledged.is_empty() || !stop.load(Ordering::Relaxed) {
            let value = acknowledged.len().to_string().into_bytes();
            let batch = Batch::of(std::slice::from_ref(&value)).encode();
            let (code, offset) = client.at_leader(topic, 0, |connection| {
                connection.produce(topic, 0, &batch, 1).map(|answer| (answer.error, answer.base_offset))
            })?;
            ensure_eq!(code, error::NONE, "a produce to {topic}");
            acknowledged.push((offset, value));
        }
        // This commits all earlier records.
        client.produce(topic, 0, &values("last", 1, 10))?;
        let records = client.read_all(topic, 0, acknowledged[0].0)?;
        let stored = BTreeSet::from_iter(records.into_iter().map(|record| (record.offset, record.value)));
        let lost =
            Vec::from_iter(acknowledged.iter().filter(|record| !stored.contains(*record)).map(|record| record.0));
        ensure!(lost.is_empty(), "{topic} has lost the acknowledged records at {lost:?}");
        Ok(())
    };
    std::thread::scope(|scope| {
        let produce = &produce;
        let producers = Vec::from_iter(topics.iter().map(|topic| scope.spawn(move || produce(topic))));
        let changed = change();
        stop.store(true, Ordering::Relaxed);
        producers.into_iter().try_for_each(|producer| producer.join().expect("no panic"))?;
        changed
    })
}

#[test]
fn a_partition_moves_under_load_and_a_broker_retires() {
    Spec::new(1, 4).set("min.insync.replicas", 2).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("moved", &[&[1, 2, 3]]))?;
        client.create_topic(&NewTopic::assigned("kept", &[&[1, 2]]).config("min.insync.replicas", 1))?;
        client.produce("moved", 0, &values("before", 200, 1000))?;

        // From 1,2,3 to 2,3,4, the leader among those who leave, while records are acknowledged.
        let stop = AtomicBool::new(false);
        let acknowledged = std::thread::scope(|scope| {
            let producing = scope.spawn(|| {
                let mut client = cluster.client();
                let mut acknowledged = 0;
                while !stop.load(Ordering::Relaxed) {
                    client.produce("moved", 0, &values(&format!("during-{acknowledged}"), 1, 500))?;
                    acknowledged += 1;
                }
                anyhow::Ok(acknowledged)
            });
            let moved = ok(cluster, "reassign run moved:0=2,3,4 --watch").and_then(|last| {
                ensure!(last["partitions_left"] == 0, "{last}");
                client.wait_isr("moved", 0, &[2, 3, 4])
            });
            stop.store(true, Ordering::Relaxed);
            let acknowledged = producing.join().expect("no panic")?;
            ensure_eq!(moved?.replicas, [2, 3, 4], "the replicas are as asked");
            anyhow::Ok(acknowledged)
        })?;
        let records = client.read_all("moved", 0, 0)?;
        ensure!(records.len() >= 200 + acknowledged, "{} of {} records", records.len(), 200 + acknowledged);
        wait_for("broker 1 lets go of its log", Duration::from_secs(10), || {
            Ok((!cluster.broker(1).data().join("moved-0").exists()).then_some(()))
        })?;

        deletes_and_elects(cluster)?;
        undoes(cluster)?;
        retires(cluster)
    });
}

fn deletes_and_elects(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    let deleted = ok(cluster, "records delete moved --before 150")?;
    ensure!(deleted["partitions"][0]["log_start"] == 150, "{deleted}");
    let (_, start) = client.at_leader("moved", 0, |connection| {
        let (code, _, offset, _) = connection.list_offset("moved", 0, -2)?;
        Ok((code, offset))
    })?;
    ensure!(start == 150, "the log starts at {start}");
    refused(cluster, "records delete moved --before 1000000", "OFFSET_OUT_OF_RANGE")?;

    let leader = client.leader("moved", 0)?.0;
    let preferred = if leader == 3 { 4 } else { 3 };
    let rest: Vec<i32> = [2, 3, 4].into_iter().filter(|id| *id != preferred).collect();
    ok(cluster, &format!("reassign run moved:0={preferred},{},{}", rest[0], rest[1]))?;
    ensure_eq!(client.leader("moved", 0)?.0, leader, "another order changes no leader");
    let elected = ok(cluster, "elect preferred moved:0")?;
    ensure!(elected["elections"][0]["error"].is_null(), "{elected}");
    wait_for("the preferred leader", Duration::from_secs(30), || {
        Ok((client.leader("moved", 0)?.0 == preferred).then_some(()))
    })?;
    let again = ok(cluster, "elect preferred moved:0")?;
    ensure!(again["elections"][0]["error"] == "ELECTION_NOT_NEEDED", "{again}");
    Ok(())
}

fn undoes(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    cluster.broker(4).kill()?;
    ok(cluster, "reassign run kept:0=4,1")?;
    let listed = ok(cluster, "reassign list kept")?;
    ensure!(listed["reassignments"][0]["adding"] == serde_json::json!([4]), "{listed}");
    ensure!(client.metadata(Some(&["kept"]))?.partition("kept", 0).is_some_and(|one| one.replicas == [4, 1, 2]));
    ok(cluster, "reassign cancel kept:0")?;
    refused(cluster, "reassign cancel kept:0", "NO_REASSIGNMENT_IN_PROGRESS")?;
    wait_for("the old replicas", Duration::from_secs(30), || {
        let metadata = client.metadata(Some(&["kept"]))?;
        Ok(metadata.partition("kept", 0).filter(|one| one.replicas == [1, 2]).map(|_| ()))
    })?;
    cluster.broker(4).start()?;
    client.wait_isr("moved", 0, &[2, 3, 4]).map(drop)
}

fn retires(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    let plan = ok(cluster, "reassign plan --topic moved --brokers 1,2,3")?;
    ensure!(plan["partitions"][0]["bytes"].as_u64().is_some_and(|bytes| bytes > 50_000), "{plan}");
    let dry = ok(cluster, "broker decommission 4 --dry-run")?;
    ensure!(dry["partitions_left"] == 1, "{dry}");
    ok(cluster, "reassign run moved:0=4,2,3")?;
    wait_for("broker 4 leads", Duration::from_secs(30), || {
        ok(cluster, "elect preferred moved:0")?;
        Ok((client.leader("moved", 0)?.0 == 4).then_some(()))
    })?;
    let done = keeping_acks_1(cluster, &["moved"], || ok(cluster, "broker decommission 4"))?;
    ensure!(done["state"] == "decommissioned", "{done}");
    let state = client.wait_isr("moved", 0, &[1, 2, 3])?;
    ensure!(!state.replicas.contains(&4), "{state:?}");
    let status = cluster.broker(4).wait_exit(Duration::from_secs(10))?;
    let log = cluster.broker(4).log_text();
    ensure!(
        status.success() && log.contains("broker.decommissioned") && !log.contains("node.failed"),
        "{status}: {log}"
    );
    let brokers = ok(cluster, "broker list")?;
    ensure!(brokers["brokers"].as_array().is_some_and(|all| all.len() == 3), "{brokers}");
    refused(cluster, "broker decommission 3", "INVALID_REPLICATION_FACTOR")?;
    Ok(())
}
