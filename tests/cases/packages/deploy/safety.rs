//! `deploy/cluster` in an outage: other spellings of its directory, lost pid files, commands at the same time, edited configs.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::client::{Client, Connection, NewTopic};
use odradek_tests::cluster::{Permit, free_port, free_port_range, program, repository};
use odradek_tests::install::is_permitted;
use odradek_tests::process::{Process, run, run_ok};
use odradek_tests::wait_for;
use rustix::process::{Pid, Signal, kill_process};

use super::{ClusterGuard, LIMIT, is_alive, pids, script};
use crate::values;

pub struct Deployment {
    pub dir: PathBuf,
    pub port: u16,
}

impl Deployment {
    pub fn run(flags: &str, body: impl FnOnce(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let _permit = Permit::take();
        let parent = tempfile::tempdir()?;
        let deployment = Self { dir: parent.path().join("a cluster"), port: free_port_range(3) };
        let _down = ClusterGuard(&deployment.dir);
        deployment.ok(&format!("up --port {} {flags}", deployment.port))?;
        body(&deployment)
    }

    pub fn ok(&self, words: &str) -> anyhow::Result<String> {
        self.ok_as(&self.dir, words)
    }

    /// Runs the script inside the directory, with another spelling of it.
    fn ok_as(&self, dir: &Path, words: &str) -> anyhow::Result<String> {
        let mut command = script(dir, &words.split(' ').collect::<Vec<_>>());
        if self.dir.exists() {
            command.current_dir(&self.dir);
        }
        run_ok(command, LIMIT)
    }

    pub fn pid(&self, node: &str) -> anyhow::Result<u32> {
        pids(&self.dir)?.remove(node).with_context(|| format!("{node} has no pid file"))
    }

    fn signal(&self, node: &str, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_raw(self.pid(node)?.try_into()?).context("a pid")?, signal)?)
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn edit(&self, node: &str, change: impl Fn(String) -> Vec<u8>) -> anyhow::Result<()> {
        let file = self.dir.join(node).join("server.properties");
        Ok(fs::write(&file, change(fs::read_to_string(&file)?))?)
    }
}

const SMALL: &str = "--controllers 1 --brokers 1";

#[test]
fn nodes_are_found_by_any_path_and_without_a_pid_file() -> anyhow::Result<()> {
    Deployment::run(SMALL, |cluster| {
        let link = cluster.dir.with_file_name("link");
        symlink(&cluster.dir, &link)?;
        for dir in [".".into(), link, cluster.dir.display().to_string().replace('/', "//").into()] {
            let pid = cluster.pid("broker-1")?;
            cluster.ok_as(&dir, "status")?;
            cluster.ok_as(&dir, "stop broker-1")?;
            ensure!(!is_alive(pid), "--dir {} left the broker running", dir.display());
            cluster.ok_as(&dir, "start broker-1")?;
        }
        let running = pids(&cluster.dir)?;
        let mut sleep = Command::new("sleep");
        sleep.arg("600");
        let mut stranger = Process::start(sleep, &cluster.dir.with_file_name("sleep"))?;
        fs::write(cluster.dir.join("broker-1/pid"), stranger.pid().to_string())?;
        fs::remove_file(cluster.dir.join("controller-1/pid"))?;
        cluster.ok_as(Path::new("."), "down --wipe")?;
        ensure!(running.values().all(|pid| !is_alive(*pid)), "data was deleted under {running:?}");
        ensure!(stranger.exited().is_none() && !cluster.dir.exists());
        Ok(())
    })
}

#[test]
fn a_node_that_was_started_by_hand_is_known_by_its_lock() -> anyhow::Result<()> {
    Deployment::run(SMALL, |cluster| {
        cluster.ok("stop broker-1")?;
        let copy = cluster.dir.with_file_name("copy.properties");
        fs::copy(cluster.dir.join("broker-1/server.properties"), &copy)?;
        let mut command = program("odradek-broker");
        command.arg("--config").arg(&copy);
        let mut broker = Process::start(command, &copy.with_extension("log"))?;
        wait_for("the broker's port", LIMIT, || Connection::open(&cluster.address()).map(Some))?;
        ensure!(cluster.ok("status")?.contains(&format!("pid {}", broker.pid())));
        cluster.ok("stop broker-1")?;
        ensure!(broker.wait(LIMIT)?.success());

        let lock = fs::File::open(cluster.dir.join("broker-1/data/.lock"))?;
        lock.lock()?;
        let wipe = run(script(&cluster.dir, &["down", "--wipe"]), LIMIT)?;
        ensure!(!wipe.status.success() && wipe.output.contains("is locked by"), "{}", wipe.output);
        ensure!(is_alive(cluster.pid("controller-1")?) && cluster.dir.join("broker-1/data").exists());
        Ok(())
    })
}

#[test]
fn another_user_sees_the_nodes_and_changes_nothing() -> anyhow::Result<()> {
    const NOBODY: u32 = 65_534;
    if !is_permitted(|| rustix::process::geteuid().is_root().then_some(()).context("only root can become another user"))
    {
        return Ok(());
    }
    Deployment::run(SMALL, |cluster| {
        // The repository may be closed to that user.
        let parent = cluster.dir.parent().context("a parent")?;
        fs::set_permissions(parent, fs::Permissions::from_mode(0o755))?;
        ensure!(Command::new("cp").arg("-r").arg(repository().join("deploy")).arg(parent).status()?.success());
        let running = pids(&cluster.dir)?;
        for words in ["status", "stop broker-1", "kill broker-1", "down --wipe"] {
            let mut command = Command::new(parent.join("deploy/cluster"));
            command.args(words.split(' ')).args(["--dir", "."]).current_dir(&cluster.dir).uid(NOBODY).gid(NOBODY);
            let done = run(command, LIMIT)?;
            let is_refused = !done.status.success() && done.output.contains("belongs to the user root");
            ensure!(if words == "status" { done.status.success() } else { is_refused }, "{words}: {}", done.output);
        }
        ensure!(pids(&cluster.dir)? == running && running.values().all(|pid| is_alive(*pid)));
        Ok(())
    })
}

#[test]
fn commands_at_the_same_time_take_turns() -> anyhow::Result<()> {
    Deployment::run(SMALL, |cluster| {
        cluster.ok("kill broker-1")?;
        std::thread::scope(|scope| {
            let threads =
                ["start broker-1", "up", "start broker-1", "up"].map(|words| scope.spawn(|| cluster.ok(words)));
            threads.into_iter().try_for_each(|thread| thread.join().expect("no panic").map(drop))
        })?;
        let log = cluster.ok("logs broker-1")?;
        ensure!(is_alive(cluster.pid("broker-1")?) && log.matches("node.started").count() == 2, "{log}");
        Ok(())
    })
}

#[test]
fn start_waits_for_a_node_that_still_stops() -> anyhow::Result<()> {
    Deployment::run(&format!("{SMALL} --set odradek.controlled.shutdown.timeout.ms=3000"), |cluster| {
        // Without a controller, the broker's stop takes the whole timeout.
        cluster.ok("kill controller-1")?;
        let old = cluster.pid("broker-1")?;
        cluster.signal("broker-1", Signal::TERM)?;
        cluster.ok("start broker-1")?;
        ensure!(!is_alive(old) && is_alive(cluster.pid("broker-1")?), "no new broker was started");
        Ok(())
    })
}

#[test]
fn up_after_a_crash_of_all_nodes_means_that_clients_are_served() -> anyhow::Result<()> {
    Deployment::run("--controllers 1 --brokers 3", |cluster| {
        for round in 0..4 {
            // A single connection retries nothing.
            let mut connection = Connection::open(&cluster.address())?;
            let metadata = connection.metadata(None, false)?;
            let is_led = |topic: &String| metadata.partition(topic, 0).is_some_and(|partition| partition.leader >= 0);
            ensure!(metadata.brokers.len() == 3 && metadata.topics.keys().all(is_led), "{metadata:?}");
            let topic = format!("round-{round}");
            let (code, message) = connection.create_topic(&NewTopic::new(&topic, 1, 3))?;
            ensure!(code == 0, "{message}");
            Client::new(&cluster.address()).produce(&topic, 0, &values("kept", 1, 10))?;
            // The controller dies first, so that it cannot fence the brokers.
            pids(&cluster.dir)?.keys().rev().try_for_each(|node| cluster.signal(node, Signal::KILL))?;
            cluster.ok("up")?;
        }
        ensure!(Client::new(&cluster.address()).read_all("round-3", 0, 0)?.len() == 1);
        Ok(())
    })
}

#[test]
fn changed_ports_are_used() -> anyhow::Result<()> {
    Deployment::run("--controllers 2 --brokers 1", |cluster| {
        cluster.ok("down")?;
        let controllers = [100, 101].map(|offset| (format!(":{}", cluster.port + offset), format!(":{}", free_port())));
        for node in ["controller-1", "controller-2", "broker-1"] {
            cluster
                .edit(node, |text| controllers.iter().fold(text, |text, (old, new)| text.replace(old, new)).into())?;
        }
        cluster.ok("up")?;
        for (_, port) in &controllers {
            ensure!(
                Cli::admin(&format!("127.0.0.1{port}")).ok("quorum status")?.contains(port)
                    && cluster.ok("status")?.contains(port)
            );
        }

        let moved = format!("127.0.0.1:{}", free_port());
        cluster.edit("broker-1", |text| {
            let text = format!("\u{feff}{text}listeners = \\\n  PLAINTEXT://{moved}\n").replace('\n', "\r\n");
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        })?;
        ensure!(cluster.ok("status")?.contains(&cluster.address()), "the running broker keeps its port");
        cluster.ok("stop broker-1")?;
        cluster.ok("start broker-1")?;
        ensure!(
            cluster.ok("status")?.contains(&moved) && fs::read_to_string(cluster.dir.join("env"))?.contains(&moved)
        );
        ensure!(cluster.ok("up")?.contains(&moved));
        Ok(())
    })
}

#[test]
fn up_warns_of_a_port_in_the_ephemeral_range() -> anyhow::Result<()> {
    Deployment::run(SMALL, |cluster| {
        let ephemeral = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        cluster.ok("kill broker-1")?;
        cluster.edit("broker-1", |text| text.replace(&cluster.address(), &ephemeral.to_string()).into())?;
        let said = String::from_utf8(script(&cluster.dir, &["up"]).output()?.stderr)?;
        ensure!(
            said.lines().any(|line| line.contains("ephemeral") && line.contains(&ephemeral.port().to_string())),
            "{said}"
        );
        Ok(())
    })
}

#[test]
fn logs_rotate_within_their_limit_and_sighup_reopens_them() -> anyhow::Result<()> {
    let limits = "--set odradek.logging.file.bytes.max=131072 --set odradek.logging.files.max=2";
    Deployment::run(&format!("{SMALL} {limits}"), |cluster| {
        let path = |name: &str| cluster.dir.join("broker-1").join(name);
        let continues = |name| {
            let text = fs::read_to_string(path(name)).unwrap_or_default();
            text.lines().next().is_some_and(|line| line.contains("node.log_continued") && line.contains("commit"))
        };
        wait_for("two rotations", LIMIT, || {
            cluster.signal("broker-1", Signal::QUIT)?;
            Ok(continues("log.1").then_some(()))
        })?;
        ensure!(fs::metadata(path("log.1"))?.len() <= 131_072 && !path("log.2").exists());
        wait_for("the new file", LIMIT, || Ok(continues("log").then_some(())))?;
        ensure!(cluster.ok("logs broker-1")?.matches("node.log_continued").count() == 2, "`logs` prints both files");

        fs::rename(path("log"), path("moved"))?;
        cluster.signal("broker-1", Signal::HUP)?;
        wait_for("the reopened file", LIMIT, || Ok(continues("log").then_some(())))?;
        let stderr = fs::read_link(format!("/proc/{}/fd/2", cluster.pid("broker-1")?))?;
        ensure!(stderr.ends_with("log"), "the message of a crash would go to {}", stderr.display());
        cluster.ok("status").map(drop)
    })
}
