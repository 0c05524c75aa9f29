//! `deploy/cluster` and the quorum: further controllers, interrupted attempts, lost directories, and a recovered quorum.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::cli::odradek;
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::cluster::{Permit, free_port_range, repository};
use odradek_tests::process::{run, run_ok};
use serde_json::Value;

use super::safety::Deployment;
use super::{ClusterGuard, LIMIT, pids, script};
use crate::values;

const SMALL: &str = "--controllers 1 --brokers 1 --no-console";

impl Deployment {
    fn odradek(&self, words: &str) -> anyhow::Result<String> {
        let login = self.dir.join("client.properties");
        let admin: Vec<String> = (100..103).map(|offset| format!("127.0.0.1:{}", self.port + offset)).collect();
        let mut command = Cli::admin(&admin.join(",")).command(words);
        command.current_dir(&self.dir);
        if login.exists() {
            command.arg("--command-config").arg(login);
        }
        run_ok(command, LIMIT)
    }

    fn refusal(&self, words: &str) -> anyhow::Result<String> {
        let done = run(script(&self.dir, &words.split(' ').collect::<Vec<_>>()), LIMIT)?;
        ensure!(!done.status.success(), "`{words}` has succeeded:\n{}", done.output);
        Ok(done.output)
    }

    /// Three controllers vote with their present directories, and every node's file lists them.
    fn check_three_voters(&self) -> anyhow::Result<()> {
        let status: Value = serde_json::from_str(&self.odradek("quorum status --output json")?)?;
        let members = status["controllers"].as_array().context("controllers")?;
        ensure!(members.len() == 3, "{status}");
        for (member, number) in members.iter().zip(1..) {
            let meta = fs::read_to_string(self.dir.join(format!("controller-{number}/data/meta.properties")))?;
            let has_directory = member["directory_id"].as_str().is_some_and(|id| meta.contains(id));
            ensure!(member["voter"] == true && has_directory, "{meta}{status}");
        }
        let voters = [1, 2, 3].map(|number| format!("{}@127.0.0.1:{}", 100 + number, self.port + 99 + number));
        for node in pids(&self.dir)?.keys() {
            let text = fs::read_to_string(self.dir.join(node).join("server.properties"))?;
            let lines: Vec<_> =
                text.lines().filter_map(|line| line.strip_prefix("controller.quorum.voters=")).collect();
            ensure!(lines == [voters.join(",")], "{node}:\n{text}");
        }
        Ok(())
    }

    fn lose_disk(&self, node: &str) -> anyhow::Result<()> {
        self.ok(&format!("kill {node}"))?;
        Ok(fs::remove_dir_all(self.dir.join(node).join("data"))?)
    }
}

#[test]
fn a_running_cluster_grows_and_outlives_its_first_controller() -> anyhow::Result<()> {
    Deployment::run(&format!("{SMALL} --set num.partitions=5"), |cluster| {
        let mut client = Client::new(&cluster.address());
        client.create_topic(&NewTopic::new("kept", 1, 1))?;
        client.produce("kept", 0, &values("kept", 10, 10))?;
        let before = pids(&cluster.dir)?;

        let taken = TcpListener::bind(("127.0.0.1", cluster.port + 102))?;
        ensure!(cluster.refusal("up --controllers 3 --no-console")?.contains("(for controller-3)"));
        drop(taken);
        ensure!(cluster.ok("up --no-console")?.starts_with("1 controllers"), "a refused growth leaves no trace");

        ensure!(cluster.ok("up --controllers 3 --no-console")?.starts_with("3 controllers"));
        cluster.check_three_voters()?;
        ensure!(before.iter().all(|(node, pid)| cluster.pid(node).ok() == Some(*pid)), "a node was restarted");
        ensure!(cluster.refusal("up --controllers 1")?.contains("only adds nodes"));

        cluster.lose_disk("controller-1")?;
        client.create_topic(&NewTopic::new("later", -1, -1))?;
        let partitions = client.metadata(Some(&["later"]))?.topics["later"].partitions.len();
        ensure!(partitions == 5, "the new controllers lack the settings of the first");
        cluster.ok("up --no-console")?;
        cluster.check_three_voters()?;
        ensure!(client.read_all("kept", 0, 0)?.len() == 10);
        Ok(())
    })
}

#[test]
fn a_stopped_cluster_of_the_first_release_starts_and_grows_after_the_upgrade_of_its_features() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let dir = tempfile::tempdir()?;
    let cluster = Deployment { dir: dir.path().to_owned(), port: free_port_range(3) };
    let _down = ClusterGuard(&cluster.dir);
    crate::migration::compat::unpack(&repository().join("tests/compat/0.1.0/sled.tar.gz"), &cluster.dir)?;
    let meta = fs::read_to_string(cluster.dir.join("broker-1/data/meta.properties"))?;
    let id = meta.lines().find(|line| line.starts_with("cluster.id=")).context("a cluster id")?;
    fs::write(cluster.dir.join("cluster"), format!("{id}\ncontrollers=1\nbrokers=3\nport={}\n", cluster.port))?;
    cluster.ok("up --no-console")?;
    ensure!(cluster.refusal("up --controllers 3 --no-console")?.contains("odradek quorum features upgrade"));
    ensure!(!cluster.dir.join("controller-2").exists());
    cluster.odradek("quorum features upgrade --execute")?;
    cluster.ok("up --controllers 3 --no-console")?;
    cluster.check_three_voters()
}

#[test]
fn a_stopped_secure_cluster_grows() -> anyhow::Result<()> {
    Deployment::run(&format!("{SMALL} --secure"), |cluster| {
        cluster.ok("down")?;
        cluster.ok("up --controllers 3 --no-console")?;
        cluster.check_three_voters()?;

        for node in ["controller-1", "controller-2", "controller-3"] {
            ensure!(cluster.dir.join(node).join("audit").exists(), "{node} has no audit trail of its own");
        }

        // The secrets survive in the files of the others.
        let secret = |node: &str| -> anyhow::Result<String> {
            let text = fs::read_to_string(cluster.dir.join(node).join("server.properties"))?;
            Ok(text.lines().find(|line| line.starts_with("delegation.token")).context("a key")?.to_owned())
        };
        cluster.ok("kill controller-1")?;
        fs::remove_dir_all(cluster.dir.join("controller-1"))?;
        cluster.odradek("topic create orders")?;
        cluster.ok("up --no-console")?;
        ensure!(secret("controller-1")? == secret("broker-1")?);
        cluster.check_three_voters()
    })
}

#[test]
fn a_recovery_takes_no_secured_node_for_a_stopped_one() -> anyhow::Result<()> {
    Deployment::run("--brokers 1 --no-console --secure", |cluster| {
        let config = cluster.dir.join("controller-1/server.properties");
        let login = cluster.dir.join("client.properties");
        // No address, and a working directory without a cluster.
        let elsewhere = tempfile::tempdir()?;
        let recover = |login: Option<&Path>, succeeds: bool, words: &str| {
            let mut command = odradek("quorum recover --execute --config");
            command.current_dir(&elsewhere).arg(&config);
            command.args(login.into_iter().flat_map(|path| [Path::new("--command-config"), path]));
            let done = run(command, LIMIT)?;
            ensure!(done.status.success() == succeeds && done.output.contains(words), "{}", done.output);
            Ok(())
        };
        cluster.ok("stop controller-1")?;
        cluster.odradek("topic create missed")?;
        cluster.ok("stop broker-1")?;
        recover(None, false, "--command-config")?;
        recover(Some(&login), false, "the quorum works")?;

        cluster.ok("up --no-console")?;
        cluster.ok("stop controller-1")?;
        ["controller-2", "controller-3"].into_iter().try_for_each(|node| cluster.lose_disk(node))?;
        recover(None, false, "--command-config")?;
        // Only root can give a file away.
        let meta = cluster.dir.join("controller-1/data/meta.properties");
        if fs::metadata(&meta)?.uid() == 0 && chown(&meta, Some(65_534), None).is_ok() {
            recover(Some(&login), false, "sudo -u '#65534'")?;
            chown(&meta, Some(0), None)?;
        } else {
            odradek_tests::skip("one step needs root");
        }
        recover(Some(&login), true, "running: 1;")?;
        cluster.ok("up --no-console")?;
        cluster.check_three_voters()?;
        ensure!(cluster.odradek("topic list")?.contains("missed"));
        Ok(())
    })
}

#[test]
fn up_completes_an_interrupted_growth_and_a_recovered_quorum() -> anyhow::Result<()> {
    Deployment::run(SMALL, |cluster| {
        // An `up` that ended after it had saved the shape, and one that ended before the last vote.
        let shape = cluster.dir.join("cluster");
        fs::write(&shape, fs::read_to_string(&shape)?.replace("controllers=1", "controllers=3"))?;
        cluster.ok("up --no-console")?;
        cluster.odradek("quorum remove 103")?;
        cluster.ok("up --no-console")?;
        cluster.check_three_voters()?;

        cluster.lose_disk("controller-2")?;
        cluster.ok("start controller-2")?;
        cluster.ok("up --no-console")?;
        cluster.check_three_voters()?;

        cluster.odradek("topic create kept")?;
        ["controller-1", "controller-3"].into_iter().try_for_each(|node| cluster.lose_disk(node))?;
        cluster.ok("stop controller-2")?;
        cluster.odradek("quorum recover --config controller-2/server.properties --execute")?;
        cluster.ok("up --no-console")?;
        cluster.check_three_voters()?;
        ensure!(cluster.odradek("topic list")?.contains("kept"));
        Ok(())
    })
}
