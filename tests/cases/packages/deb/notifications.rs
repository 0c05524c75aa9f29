//! The notifications that a service manager receives from nodes whose cluster is incomplete. These cases need no root.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cli::odradek;
use odradek_tests::cluster::{free_port, program};
use odradek_tests::process::{Process, run, run_ok};
use odradek_tests::wait_for;
use rustix::process::Signal;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(120);

/// One formatted node, and the socket of its service manager.
struct ManagedNode {
    role: &'static str,
    dir: TempDir,
    socket: UnixDatagram,
}

impl ManagedNode {
    /// The other controllers never start.
    fn format(role: &'static str) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let port = free_port();
        let voters = format!("101@127.0.0.1:{port},102@127.0.0.1:{},103@127.0.0.1:{}", free_port(), free_port());
        let own = match role {
            "broker" => "node.id=1\nlisteners=PLAINTEXT://127.0.0.1:0".to_owned(),
            _ => format!("node.id=101\nlisteners=CONTROLLER://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER"),
        };
        let config = format!("process.roles={role}\ncontroller.quorum.voters={voters}\nlog.dirs=data\n{own}\n");
        fs::write(dir.path().join("node.properties"), config)?;
        let socket = UnixDatagram::bind(dir.path().join("notify"))?;
        socket.set_read_timeout(Some(LIMIT))?;
        let mut format = odradek("storage format --cluster-id q1Sh-9_ISia_zwGINzRvyQ --config node.properties");
        format.current_dir(&dir);
        run_ok(format, LIMIT)?;
        Ok(Self { role, dir, socket })
    }

    fn command(&self) -> Command {
        let mut command = program(&format!("odradek-{}", self.role));
        command.args(["--config", "node.properties"]).current_dir(&self.dir);
        command.env("NOTIFY_SOCKET", self.dir.path().join("notify"));
        command
    }

    /// Returns the assignments up to the notification with one that begins with `last`.
    fn receive_until(&self, last: &str) -> anyhow::Result<Vec<String>> {
        let mut lines = Vec::<String>::new();
        let mut buffer = [0; 4096];
        while !lines.iter().any(|line| line.starts_with(last)) {
            let size = self.socket.recv(&mut buffer).with_context(|| format!("no {last} after {lines:?}"))?;
            lines.extend(String::from_utf8_lossy(&buffer[..size]).lines().map(str::to_owned));
        }
        Ok(lines)
    }
}

fn starts_alone_and_stops(role: &'static str, status: &str) -> anyhow::Result<()> {
    let node = ManagedNode::format(role)?;
    let mut process = Process::start(node.command(), &node.dir.path().join("log"))?;
    let start = node.receive_until("READY=1")?;
    ensure!(start.iter().any(|line| line.starts_with("EXTEND_TIMEOUT_USEC=")), "{start:?}");
    ensure!(start.iter().rfind(|line| line.starts_with("STATUS=")).is_some_and(|line| line == status), "{start:?}");
    process.signal(Signal::TERM)?;
    node.receive_until("STOPPING=1")?;
    ensure!(process.wait(LIMIT)?.success());
    Ok(())
}

#[test]
fn the_first_controller_of_three_is_started_without_a_quorum() -> anyhow::Result<()> {
    starts_alone_and_stops("controller", "STATUS=not serving: the quorum has no leader")
}

/// The manager's socket is full, so the node has stopped before it can send its last notification.
#[test]
fn a_quick_stop_waits_for_its_notification() -> anyhow::Result<()> {
    let node = ManagedNode::format("controller")?;
    let log = node.dir.path().join("log");
    let mut process = Process::start(node.command(), &log)?;
    node.receive_until("STATUS=not serving")?;
    // A sender's own buffer may be full before the queue is, so each datagram has its own socket.
    loop {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        if sender.send_to(b"X=1", node.dir.path().join("notify")).is_err() {
            break;
        }
    }
    process.signal(Signal::TERM)?;
    let exit = wait_for("an early exit", Duration::from_secs(1), || Ok(process.exited()));
    ensure!(exit.is_err(), "the node has ended without STOPPING=1");
    node.receive_until("STOPPING=1")?;
    ensure!(process.wait(LIMIT)?.success());
    Ok(())
}

#[test]
#[ignore = "long: waits for timeouts"]
fn a_broker_is_started_without_controllers() -> anyhow::Result<()> {
    let status = "STATUS=not serving: this broker is waiting to register with the active controller";
    starts_alone_and_stops("broker", status)
}

#[test]
fn a_wrong_config_has_its_own_status_only_under_a_service_manager() -> anyhow::Result<()> {
    let node = ManagedNode::format("broker")?;
    let [mut managed, mut alone] = [node.command(), node.command()];
    managed.args(["--set", "num.partitions=many"]);
    alone.args(["--set", "num.partitions=many"]).env_remove("NOTIFY_SOCKET");
    ensure!(run(alone, LIMIT)?.status.code() == Some(1));
    let mut process = Process::start(managed, &node.dir.path().join("log"))?;
    let lines = node.receive_until("STATUS=failed")?;
    ensure!(lines.iter().any(|line| line.contains("num.partitions")) && !lines.contains(&"READY=1".to_owned()));
    ensure!(process.wait(LIMIT)?.code() == Some(78));
    Ok(())
}

#[test]
fn an_abstract_socket_is_notified() -> anyhow::Result<()> {
    let mut node = ManagedNode::format("controller")?;
    let name = node.dir.path().display().to_string();
    node.socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    node.socket.set_read_timeout(Some(LIMIT))?;
    let mut command = node.command();
    command.env("NOTIFY_SOCKET", format!("@{name}"));
    let _process = Process::start(command, &node.dir.path().join("log"))?;
    node.receive_until("STATUS=").map(drop)
}
