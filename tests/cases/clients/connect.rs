//! Kafka Connect and Debezium, as `docs/guide/connect.md` sets them up.
//!
//! The case starts the cluster, PostgreSQL, and a worker with the page's properties. The page's commands then create the
//! connectors and change the table. What they print is compared with the page: the sink's file, and each change event.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::cluster::{Cluster, bin_dir, free_port};
use odradek_tests::install::{has, install, is_permitted, tool};
use odradek_tests::process::{Process, run_ok};
use odradek_tests::{Spec, http, java, wait_for};
use rustix::process::{Signal, geteuid};

use crate::administration::guide::{GuidePage, GuideReader, reader_bash};

const TIMEOUT: Duration = Duration::from_secs(180);
const SHOWN_BROKERS: &str = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094";
const SHOWN_WORKER: &str = "127.0.0.1:8083";
const SHOWN_PLUGINS: &str = "/opt/connect/plugins";
/// With its quotes, because the digits may also occur in a free port.
const SHOWN_DATABASE_PORT: &str = "\"5432\"";

#[test]
#[ignore = "long: further clients and frameworks"]
fn connectors_copy_a_file_and_capture_changes_from_postgresql() -> Result<()> {
    let Some(project) = install("connect") else { return Ok(()) };
    let [Some(initdb), Some(postgres), Some(psql)] = ["initdb", "postgres", "psql"].map(tool) else { return Ok(()) };
    if !has("curl")
        || (geteuid().is_root() && !is_permitted(|| run_ok(unprivileged("true".as_ref()), TIMEOUT).map(drop)))
    {
        return Ok(());
    }
    let page = GuidePage::read("connect.md")?;
    Spec::new(1, 3).set("offsets.topic.num.partitions", 1).set("group.initial.rebalance.delay.ms", 0).run(|cluster| {
        let dir = cluster.scratch("connect")?;
        let database = PostgresServer::start(&initdb, &postgres, &dir)?;
        let worker_address = format!("127.0.0.1:{}", free_port());
        let worker = start_worker(&page, &project, cluster, &worker_address, &dir)?;

        let mut bash = reader_bash(&[]);
        bash.current_dir(&dir).env("ODRADEK_BOOTSTRAP", cluster.bootstrap());
        let mut reader = GuideReader::start(bash)?;
        reader.replace(SHOWN_WORKER, &worker_address);
        reader.replace(SHOWN_DATABASE_PORT, format!("\"{}\"", database.port));
        reader.run(&format!("PATH='{}':$PATH", fs::canonicalize(bin_dir())?.display()))?;
        let login = format!("-X -h 127.0.0.1 -p {} -U postgres", database.port);
        reader.run(&format!("psql() {{ '{}' {login} \"$@\"; }}", psql.display()))?;
        wait_for("PostgreSQL", TIMEOUT, || Ok((reader.run("psql -Atc 'SELECT 1' || true")? == "1\n").then_some(())))
            .with_context(|| log_of(&database.process))?;
        reader.follow(&page).with_context(|| log_of(&worker))
    });
    Ok(())
}

/// Starts a worker with the page's properties, and returns when it accepts connectors.
fn start_worker(page: &GuidePage, project: &Path, cluster: &Cluster, address: &str, dir: &Path) -> Result<Process> {
    let target = project.join("target").display().to_string();
    let plugins = format!("{target}/plugins");
    let mut properties = page.section("Start a distributed worker")?.blocks_of("properties").concat();
    for (shown, real) in
        [(SHOWN_BROKERS, cluster.bootstrap()), (SHOWN_WORKER, address), (SHOWN_PLUGINS, plugins.as_str())]
    {
        ensure!(properties.contains(shown), "the worker's properties lack {shown}");
        properties = properties.replace(shown, real);
    }
    fs::write(dir.join("worker.properties"), properties)?;
    let class = "org.apache.kafka.connect.cli.ConnectDistributed";
    let mut command = java::java(&format!("{target}/lib/*"), class, &["worker.properties"]);
    command.current_dir(dir);
    let mut worker = Process::start(command, &dir.join("worker.log"))?;
    let is_healthy = wait_for("the worker", TIMEOUT, || {
        if worker.exited().is_some() {
            return Ok(Some(false));
        }
        Ok((http::get(address, "/health", &[])?.status == 200).then_some(true))
    });
    ensure!(is_healthy.with_context(|| log_of(&worker))?, "the worker has exited. {}", log_of(&worker));
    Ok(worker)
}

fn log_of(process: &Process) -> String {
    format!("{}:\n{}", process.log().display(), fs::read_to_string(process.log()).unwrap_or_default())
}

/// PostgreSQL refuses to run as root. In a user namespace, root has another user ID and can still read its own directories.
fn unprivileged(program: &Path) -> Command {
    if !geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("unshare");
    command.args(["--map-user=1000", "--map-group=1000"]).arg(program);
    command
}

/// A server with logical replication, on a loopback port. Dropping it stops the server.
struct PostgresServer {
    process: Process,
    port: u16,
}

impl PostgresServer {
    fn start(initdb: &Path, postgres: &Path, dir: &Path) -> Result<Self> {
        let data = dir.join("postgres");
        let mut command = unprivileged(initdb);
        command.args(["--no-sync", "--auth=trust", "--username=postgres"]).arg(&data);
        run_ok(command, TIMEOUT)?;
        let port = free_port();
        let mut command = unprivileged(postgres);
        command.arg("-D").arg(&data).args(["-h", "127.0.0.1", "-p", &port.to_string()]);
        command.args(["--wal_level=logical", "--fsync=off", "--unix_socket_directories="]);
        Ok(Self { process: Process::start(command, &dir.join("postgres.log"))?, port })
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        // After SIGKILL, its shared memory would remain.
        let _ = self.process.signal(Signal::QUIT);
        let _ = self.process.wait(TIMEOUT);
    }
}
