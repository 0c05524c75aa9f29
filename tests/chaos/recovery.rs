//! An operator's mistakes with all controllers, and `odradek quorum recover` as their remedy. The brokers run throughout.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::Cluster;
use odradek_tests::cluster::Node;
use odradek_tests::disk::copy_over;
use odradek_tests::process::run_ok;

use crate::LIVE_LIMIT;
use crate::history::History;
use crate::quorum::{add_voter, replace_disk};

/// The time in which a committed change reaches a broker, also over the slowest link.
const DELIVERY_MAX: Duration = Duration::from_secs(2);

pub fn kill_controllers(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.controllers().filter(|node| node.is_running()).try_for_each(Node::kill)
}

/// A recovery cannot restore a change that no broker has. Alone, the active controller commits nothing more, and sends what it has.
fn kill_active_controller_last(cluster: &Cluster) -> anyhow::Result<()> {
    let active = cluster.active_controller()?;
    cluster.controllers().filter(|node| node.id != active.id && node.is_running()).try_for_each(Node::kill)?;
    std::thread::sleep(DELIVERY_MAX);
    kill_controllers(cluster)
}

/// Copies the directories of all controllers, while they are stopped.
pub fn copy_controllers(cluster: &Cluster) -> anyhow::Result<()> {
    kill_controllers(cluster)?;
    cluster.controllers().try_for_each(|node| copy_over(&node.data(), &node.dir.join("data-of-all")))?;
    cluster.controllers().try_for_each(Node::start)
}

/// Starts all controllers from their copies.
pub fn put_back(cluster: &Cluster) -> anyhow::Result<()> {
    kill_active_controller_last(cluster)?;
    cluster.controllers().try_for_each(|node| copy_over(&node.dir.join("data-of-all"), &node.data()))?;
    cluster.controllers().try_for_each(Node::start)
}

pub fn lose_disks(cluster: &Cluster) -> anyhow::Result<()> {
    kill_active_controller_last(cluster)?;
    cluster.controllers().try_for_each(|node| Ok(fs::remove_dir_all(node.data())?))
}

/// Stops all controllers, and replaces the quorum in the survivor's directory.
pub fn recover(cluster: &Cluster, history: &History, survivor: &Node) -> anyhow::Result<()> {
    kill_controllers(cluster)?;
    let mut command = crate::admin::cli(cluster, history)?.command("quorum recover --execute --config");
    command.arg(survivor.config());
    let report = run_ok(command, LIVE_LIMIT)?;
    ensure!(report.contains("only changes that no broker has seen"), "{report}");
    Ok(())
}

/// Starts the survivor, and adds the others with new disks.
pub fn regrow(cluster: &Cluster, history: &History, survivor: &Node) -> anyhow::Result<()> {
    survivor.start()?;
    cluster.controllers().filter(|node| node.id != survivor.id).try_for_each(|node| {
        fs::create_dir_all(node.data())?;
        replace_disk(cluster, node)?;
        add_voter(cluster, history, node)
    })
}

/// Starts the survivor after the old majority has returned. It must leave that one alone, and then joins it with a new disk.
pub fn yield_to_majority(cluster: &Cluster, survivor: &Node) -> anyhow::Result<()> {
    survivor.start()?;
    ensure!(!survivor.wait_exit(LIVE_LIMIT)?.success(), "{} has replaced a working quorum", survivor.name);
    replace_disk(cluster, survivor)
}
