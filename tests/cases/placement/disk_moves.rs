//! Replicas move between the log directories of a broker, by a plan and by `odradek reassign disk`.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::{Spec, ensure_eq};
use serde_json::{Value, json};

use crate::faults::disks::restart_on;
use crate::values;

pub const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

fn entry(topic: &str, partition: i32, replicas: &[i32], log_dirs: Value) -> Value {
    json!({"topic": topic, "partition": partition, "replicas": replicas, "log_dirs": log_dirs})
}

#[test]
fn replicas_reach_the_directories_that_were_named() {
    Spec::new(1, 2).run(|cluster| {
        let first = cluster.broker(1).data();
        let second = cluster.scratch("second")?;
        restart_on(cluster, 1, &[&first, &second])?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("moved", &[&[1, 2]]))?;
        client.create_topic(&NewTopic::assigned("new", &[&[2], &[2]]))?;
        for _ in 0..8 {
            client.produce("moved", 0, &values("before", 100, 5000))?;
        }
        let cli = cluster.broker_cli();
        let is_in = |dir: &Path, partition: &str| dir.join(partition).is_dir();
        let (from, to) = if is_in(&first, "moved-0") { (&first, &second) } else { (&second, &first) };
        let file = cluster.scratch("plan")?.join("moves.json");
        let run = |partitions: Value, exit, words| {
            fs::write(&file, json!({"version": 1, "partitions": partitions}).to_string())?;
            cli.says(&format!("reassign run --plan {} --watch", file.display()), exit, words)
        };

        run(json!([entry("new", 0, &[2, 1], json!(["any"]))]), 1, "for each replica")?;
        run(json!([entry("new", 0, &[2, 1], json!(["any", "/nowhere"]))]), 1, "not a log directory of broker 1")?;
        cli.says(&format!("reassign disk new --broker 1 --to {}", to.display()), 4, "has no replica of new")?;
        run(
            json!([{"topic": "moved", "partition": 0, "replicas": [1, 2], "logdirs": []}]),
            0,
            "logdirs has no effect",
        )?;

        let plan = json!([
            entry("moved", 0, &[1, 2], json!([format!("{}/", to.display()), "any"])),
            entry("new", 0, &[2, 1], json!(["any", to])),
            entry("new", 1, &[1], json!([to])),
        ]);
        fs::write(&file, json!({"version": 1, "partitions": plan}).to_string())?;
        let dry_run = format!("reassign run --plan {} --dry-run", file.display());
        let moves = [("moved", 0), ("new", 0), ("new", 1)]
            .map(|(topic, partition)| json!({"topic": topic, "partition": partition, "broker": 1, "directory": to}));
        ensure_eq!(&cli.json(&dry_run)?["disk_moves"], &json!(moves), "the previewed moves");
        cli.says(&dry_run, 0, "TO DIRECTORY")?;
        ensure!(is_in(from, "moved-0"), "a preview moves nothing");

        run(plan, 0, "done")?;
        ensure_eq!(["moved-0", "new-0", "new-1"].map(|name| is_in(to, name)), [true; 3], "the plan's directories");

        // Slowly, so that it can be listed and cancelled.
        cli.ok(&format!("config set broker/1 {RATE}=20000"))?;
        let back = format!("reassign disk moved --broker 1 --to {}", from.display());
        cli.says(&back, 0, "begun")?;
        ensure_eq!(&cli.json("reassign list")?["disk_moves"][0]["directory"], &json!(from), "the running move");
        cli.says("reassign cancel moved", 0, "cancelled")?;
        cli.says("reassign list", 0, "no partition is being reassigned")?;
        ensure!(is_in(to, "moved-0"), "a cancelled move leaves the replica where it is");

        cli.ok(&format!("config unset broker/1 {RATE}"))?;
        cli.ok(&back)?;
        cli.says("reassign watch", 0, "done")?;
        ensure!(is_in(from, "moved-0"), "done means that the replica is there");
        ensure_eq!(client.read_all("moved", 0, 0)?.len(), 800, "all records");
        Ok(())
    });
}
