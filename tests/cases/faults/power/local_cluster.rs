//! The cluster of `deploy/cluster up`, whose configs, logs and pid files are on the same disk as its data.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use odradek_tests::cli::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Permit, bin_dir, free_port_range, repository};
use odradek_tests::power::{self, FileSystem};
use odradek_tests::process::run_ok;

use super::check_no_loss_reported;
use super::load::{Flow, Load};
use crate::protocol::transactions::LIMIT;

const NODES: [&str; 6] = ["controller-1", "controller-2", "controller-3", "broker-1", "broker-2", "broker-3"];

/// Its nodes are detached processes, so dropping it stops them.
struct LocalCluster {
    dir: PathBuf,
}

impl LocalCluster {
    fn run(&self, subcommand: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(repository().join("deploy/cluster"));
        command.args([subcommand, "--dir"]).arg(&self.dir).args(arguments).env("ODRADEK_BIN_DIR", bin_dir());
        run_ok(command, LIMIT)
    }

    fn pid(&self, node: &str) -> anyhow::Result<u32> {
        Ok(fs::read_to_string(self.dir.join(node).join("pid"))?.trim().parse()?)
    }

    fn variable(&self, name: &str) -> anyhow::Result<String> {
        let text = fs::read_to_string(self.dir.join("env"))?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Ok(value.with_context(|| format!("{name} in {text:?}"))?.to_owned())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = self.run("down", &["--wipe"]);
    }
}

#[test]
fn up_brings_the_cluster_back_with_all_records() -> anyhow::Result<()> {
    let Some(ext4) = FileSystem::ext4() else { return Ok(()) };
    Permit::count_as_heavy();
    let _permit = Permit::take();
    let disks = [ext4.new_disk()?];
    let cluster = LocalCluster { dir: disks[0].path().join("cluster") };
    let port = free_port_range(3).to_string();
    let up = ["--port", &port, "--no-console"];
    cluster.run("up", &up)?;
    let flows = vec![Flow::small(NewTopic::new("small", 3, 3))];
    let load = Load::start(&cluster.variable("BOOTSTRAP")?, flows, "shop", 3)?;
    load.await_progress()?;

    let pids = NODES.iter().map(|node| cluster.pid(node)).collect::<anyhow::Result<Vec<_>>>()?;
    power::cut(&pids, &disks)?;
    cluster.run("up", &up).context("after the power cut")?;
    load.await_progress()?;
    load.finish()?;
    check_no_loss_reported(&Cli::bootstrap(&cluster.variable("BOOTSTRAP")?).flag("--admin", cluster.variable("ADMIN")?))
}
