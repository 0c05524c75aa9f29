//! An operator's changes of the quorum: a voter leaves and returns, or a controller gets a new disk.
//!
//! A change begins and ends while all controllers vote. Other faults may strike in between.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{Node, format_storage};
use odradek_tests::process::run_ok;
use odradek_tests::{Cluster, wait_for};
use serde_json::Value;

use crate::LIVE_LIMIT;
use crate::history::History;

const COMMAND_LIMIT: Duration = Duration::from_secs(30);

fn quorum_command(cluster: &Cluster, history: &History, words: &[&str]) -> anyhow::Result<Value> {
    let mut command = crate::admin::odradek(cluster, history)?;
    command.args(["--output", "json", "quorum"]).args(words);
    Ok(serde_json::from_str(&run_ok(command, COMMAND_LIMIT)?)?)
}

/// Takes a controller out of the voters. It continues as an observer.
pub fn remove_voter(cluster: &Cluster, history: &History, controller: &Node) -> anyhow::Result<()> {
    let report = wait_for(&format!("liveness: {} leaves the voters", controller.name), LIVE_LIMIT, || {
        quorum_command(cluster, history, &["remove", &controller.id.to_string()]).map(Some)
    })?;
    let voters = report["voters"].as_array().context("voters")?;
    let is_removed = voters.len() + 1 == cluster.controllers().count() && !voters.contains(&controller.id.into());
    ensure!(is_removed, "after the removal of {}: {report}", controller.name);
    Ok(())
}

/// Starts a stopped controller on an empty disk.
pub fn replace_disk(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    fs::remove_dir_all(controller.data())?;
    format_storage(&cluster.cluster_id, &controller.config())?;
    controller.start()
}

/// Adds a removed controller again. A new disk needs no command.
pub fn add_voter(cluster: &Cluster, history: &History, controller: &Node) -> anyhow::Result<()> {
    wait_for(&format!("liveness: {} is added to the voters", controller.name), LIVE_LIMIT, || {
        quorum_command(cluster, history, &["add", &controller.id.to_string()]).map(|_| Some(()))
    })
}

/// Waits until every controller answers, and votes with the directory that it has now.
pub fn wait_whole(cluster: &Cluster, history: &History) -> anyhow::Result<()> {
    wait_for("liveness: all controllers vote", LIVE_LIMIT, || {
        let status = quorum_command(cluster, history, &["status"])?;
        let members = status["controllers"].as_array().context("controllers")?;
        for controller in cluster.controllers() {
            let meta = fs::read_to_string(controller.data().join("meta.properties"))?;
            let votes = members.iter().any(|member| {
                let has_directory = member["directory_id"].as_str().is_some_and(|id| meta.contains(id));
                has_directory && member["voter"] == true && member["reachable"] == true
            });
            ensure!(votes, "{} does not: {status}", controller.name);
        }
        Ok(Some(()))
    })
}
