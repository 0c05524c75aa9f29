//! `odradek dev`: its features, its ports, and its data in memory and in a directory.

mod command;
mod console;
mod page;

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;

use anyhow::{Context, ensure};
use odradek_tests::cli::{self, Cli};
use odradek_tests::client::{Client, Connection, NewTopic};
use odradek_tests::cluster::Permit;
use odradek_tests::process::{run, run_ok, spawn};
use odradek_tests::real::GroupMember;
use odradek_tests::{real, wait_for};
use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, Producer};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::protocol::transactions::{LIMIT, send};
use crate::values;

/// `odradek dev`, without the developer's profiles.
fn dev(flags: &str) -> Command {
    cli::odradek(&format!("dev {flags}"))
}

/// A process of `odradek dev` with pipes for its input and output. It is killed when dropped.
struct DevProcess {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl DevProcess {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = spawn(command)?;
        let (sender, lines) = mpsc::channel();
        let output = BufReader::new(child.stdout.take().context("a pipe")?);
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Self { child, lines })
    }

    /// Starts a cluster on free ports, and returns it with its line of readiness.
    fn ready(mut command: Command) -> anyhow::Result<(Self, Value)> {
        command.args(["--port", "0", "--output", "json"]);
        let process = Self::start(command)?;
        let ready = serde_json::from_str(&process.line()?)?;
        Ok((process, ready))
    }

    fn line(&self) -> anyhow::Result<String> {
        self.lines.recv_timeout(LIMIT).context("the next line of `odradek dev`")
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    fn end(&mut self) -> anyhow::Result<ExitStatus> {
        wait_for("`odradek dev` ends", LIMIT, || Ok(self.child.try_wait()?))
    }

    fn anonymous_kib(&self) -> anyhow::Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
        Ok(line.trim_end_matches("kB").trim().parse()?)
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn bootstrap(ready: &Value) -> &str {
    ready["bootstrap"].as_str().unwrap_or_default()
}

fn odradek(ready: &Value, words: &str) -> anyhow::Result<String> {
    Cli::bootstrap(bootstrap(ready)).flag("--admin", ready["admin"].as_str().unwrap_or_default()).ok(words)
}

fn open_files(pid: u32) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(format!("/proc/{pid}/fd"))?.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    Ok(paths.filter(|path| path.is_absolute() && !path.starts_with("/proc") && !path.starts_with("/sys")).collect())
}

fn stored(ready: &Value, topic: &str) -> anyhow::Result<Vec<String>> {
    Ok(odradek(ready, &format!("consume {topic} --from earliest --exit-at-end"))?.lines().map(str::to_owned).collect())
}

#[test]
fn transactions_and_all_kinds_of_groups_work_with_one_and_three_brokers() -> anyhow::Result<()> {
    let _permit = Permit::take();
    for brokers in [1, 3] {
        let (mut process, ready) =
            DevProcess::ready(dev(&format!("--brokers {brokers} --topic orders:2 --stop-on-eof")))?;
        // The line of readiness holds for every broker, without a retry.
        for address in bootstrap(&ready).split(',') {
            let metadata = Connection::open(address)?.metadata(None, false)?;
            assert_eq!((metadata.brokers.len(), metadata.topics["orders"].partitions.len()), (brokers, 2));
            assert_eq!(ready["cluster_id"], metadata.cluster_id);
        }
        let producer: BaseProducer = real::config(bootstrap(&ready)).set("transactional.id", "shop").create()?;
        producer.init_transactions(LIMIT)?;
        for (value, commits) in [("aborted", false), ("committed", true)] {
            producer.begin_transaction()?;
            send(&producer, "orders", 0, value)?;
            producer.flush(LIMIT)?;
            if commits { producer.commit_transaction(LIMIT)? } else { producer.abort_transaction(LIMIT)? }
        }
        for protocol in ["classic", "consumer"] {
            let mut config = real::config(bootstrap(&ready));
            config.set("group.id", protocol).set("group.protocol", protocol).set("auto.offset.reset", "earliest");
            let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "20").create()?;
            let consumer = GroupMember::subscribe(consumer, &["orders"])?;
            // A poll also returns after a rebalance.
            let message = wait_for("a record", LIMIT, || Ok(consumer.poll(LIMIT).transpose()?))?;
            assert_eq!(message.payload(), Some(&b"committed"[..]), "{protocol}");
            consumer.commit_message(&message, CommitMode::Sync)?;
        }
        odradek(&ready, "group reset-offsets workers --share --topic orders --to-earliest --execute")?;
        let state: Value = serde_json::from_str(&odradek(&ready, "topic describe __share_group_state --output json")?)?;
        assert_eq!(state["partitions"][0]["replicas"].as_array().map(Vec::len), Some(brokers));
        let minimum = odradek(&ready, "config get topic/__share_group_state min.insync.replicas --output tsv")?;
        assert!(minimum.contains(&format!("\t{}\t", brokers.div_ceil(2))), "{minimum}");
        drop(process.child.stdin.take());
        assert!(process.end()?.success());
        assert!(process.line().is_err(), "nothing follows the line of readiness");
    }
    Ok(())
}

#[test]
fn each_node_answers_a_report_for_itself() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let dir = tempfile::tempdir()?;
    let (_process, ready) = DevProcess::ready(dev("--brokers 8"))?;
    let archive = dir.path().join("report.tar.gz");
    odradek(&ready, &format!("report {} --stack-seconds 1", archive.display()))?;
    let mut unpack = Command::new("tar");
    unpack.arg("-xzOf").arg(archive);
    let report = run_ok(unpack, LIMIT)?;
    for setting in
        ["log.dirs=/in-memory/broker-1", "log.dirs=/in-memory/broker-2", "metadata.log.dir=/in-memory/controller"]
    {
        assert!(report.lines().any(|line| line == setting), "{setting}");
    }
    assert!(!report.contains("another report"), "the nodes share the sampler and the threads of reports");
    let loggers = odradek(&ready, "log-level --node 1 --all")?;
    assert!(loggers.contains("odradek_broker.replica") && loggers.contains("odradek_controller.raft"), "{loggers}");
    Ok(())
}

#[test]
fn memory_is_compacted_and_freed_and_leaves_no_file() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let dir = tempfile::tempdir()?;
    let mut command = dev("--set log.retention.check.interval.ms=50");
    command.args(["--set", "log.segment.delete.delay.ms=0", "--set", "log.cleaner.backoff.ms=50"]);
    command.current_dir(dir.path()).env("TMPDIR", dir.path()).env("HOME", dir.path());
    let (mut process, ready) = DevProcess::ready(command)?;
    let created = Connection::open(bootstrap(&ready))?.metadata(Some(&["large"]), true)?;
    assert_eq!(created.topics["large"].error, 0, "the first response has the new topic");

    let mut client = Client::new(bootstrap(&ready));
    let table = NewTopic::new("table", 1, 1).config("cleanup.policy", "compact").config("segment.ms", 1);
    client.create_topic(&table.config("min.cleanable.dirty.ratio", 0))?;
    let producer: BaseProducer = real::config(bootstrap(&ready)).create()?;
    let put = |key: &str, value: &str| {
        producer
            .send(rdkafka::producer::BaseRecord::to("table").key(key).payload(value))
            .map_err(|(error, _)| error)?;
        producer.flush(LIMIT)
    };
    put("a", "old").and_then(|()| put("a", "new"))?;
    wait_for("the old value is compacted", LIMIT, || {
        // Each record starts a segment, and the active one is never compacted.
        put("b", "other")?;
        Ok(stored(&ready, "table")?.first().is_some_and(|value| value == "new").then_some(()))
    })?;

    // More than a container's /dev/shm.
    let record = values("large", 1, 1_000_000);
    let mib = 80;
    (0..mib).try_for_each(|_| client.produce("large", 0, &record).map(drop))?;
    let full_kib = process.anonymous_kib()?;
    odradek(&ready, "config set topic/large retention.ms=1")?;
    wait_for("retention frees the memory", LIMIT, || {
        Ok((process.anonymous_kib()? + mib * 800 < full_kib).then_some(()))
    })?;

    client.create_topic(&NewTopic::new("deleted", 1, 1))?;
    (0..mib).try_for_each(|_| client.produce("deleted", 0, &record).map(drop))?;
    let full_kib = process.anonymous_kib()?;
    odradek(&ready, "topic delete deleted")?;
    wait_for("the deletion frees the memory", LIMIT, || {
        Ok((process.anonymous_kib()? + mib * 800 < full_kib).then_some(()))
    })?;

    let inherited = open_files(std::process::id())?;
    for path in open_files(process.child.id())? {
        ensure!(inherited.contains(&path), "{} is open", path.display());
    }
    process.signal(Signal::KILL)?;
    process.end()?;
    assert!(fs::read_dir(dir.path())?.next().is_none() && !Path::new("/in-memory").exists());
    Ok(())
}

#[test]
fn full_memory_is_reported_without_verbose() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let errors = tempfile::NamedTempFile::new()?;
    let mut command =
        dev("--set odradek.disk.free.soft.percent=100 --set odradek.disk.free.soft.bytes=9000000000000000");
    command.stderr(errors.reopen()?);
    let _process = DevProcess::ready(command)?;
    wait_for("the warning", LIMIT, || Ok(fs::read_to_string(&errors)?.contains("records are refused").then_some(())))
}

#[test]
fn a_directory_is_reopened_after_a_stop_and_after_a_kill_by_one_process() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let dir = tempfile::tempdir()?;
    let in_dir = |flags: &str| {
        let mut command = dev(flags);
        command.args(["--dir", "my data"]).current_dir(dir.path());
        command
    };
    let mut ids = Vec::new();
    let mut expected = Vec::new();
    for (flags, signal) in
        [("--topic orders", Signal::TERM), ("--topic orders --brokers 2", Signal::KILL), ("", Signal::INT)]
    {
        let (mut process, ready) = DevProcess::ready(in_dir(flags))?;
        assert_eq!(stored(&ready, "orders")?, expected);
        assert_eq!(ready["brokers"], if expected.is_empty() { 1 } else { 2 });
        let second = run(in_dir("--port 0"), LIMIT)?;
        assert!(second.status.code() == Some(1) && second.output.contains("is in use by another"), "{second:?}");
        expected.push(format!("before {signal:?}"));
        Client::new(bootstrap(&ready)).produce("orders", 0, &[format!("before {signal:?}").into_bytes()])?;
        process.signal(signal)?;
        assert_eq!(process.end()?.success(), signal != Signal::KILL);
        ids.push(ready["cluster_id"].clone());
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    Ok(())
}

#[test]
fn each_cluster_in_memory_tiers_into_its_own_part_of_one_store() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let store = tempfile::tempdir()?;
    for _ in 0..2 {
        let mut command = dev("--set remote.log.storage.system.enable=true --set log.retention.check.interval.ms=100");
        command.args(["--set", "remote.log.manager.task.interval.ms=100", "--set"]);
        command.arg(format!("odradek.remote.url=file://{}", store.path().display()));
        let (_process, ready) = DevProcess::ready(command)?;
        odradek(&ready, "topic create old --config remote.storage.enable=true --config local.retention.ms=1")?;
        Client::new(bootstrap(&ready)).produce("old", 0, &[b"uploaded".to_vec()])?;
        let own = store.path().join(format!("dev-{}", ready["cluster_id"].as_str().unwrap_or_default()));
        wait_for("an object has the record", LIMIT, || {
            let mut search = Command::new("grep");
            search.args(["-rq", "uploaded"]).arg(&own);
            Ok(run(search, LIMIT)?.status.success().then_some(()))
        })?;
        assert_eq!(stored(&ready, "old")?, ["uploaded"]);
    }
    assert_eq!(fs::read_dir(store.path())?.count(), 2);
    Ok(())
}

#[test]
fn mistakes_are_refused_in_one_line_before_anything_is_written() -> anyhow::Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("notes.txt"), "mine")?;
    for (flags, status, expected) in [
        (format!("--dir new --port {}", taken.local_addr()?.port()).as_str(), 1, "is in use; choose another --port"),
        ("--dir new --port 0 --set num.partitions=many", 1, "num.partitions"),
        ("--dir new --port 0 --set log.dirs=x", 1, "use --dir"),
        ("--dir . --port 0", 1, "holds other files, such as notes.txt"),
        ("--port 0 --topic a/b", 1, "--topic"),
        ("--topic a:0", 2, "NAME:PARTITIONS"),
        ("--brokers 0", 2, "--brokers"),
        ("--stop-on-eof -- true", 2, "--stop-on-eof"),
        ("-b 127.0.0.1:1", 2, "--host and --port"),
    ] {
        let mut command = dev(flags);
        command.current_dir(dir.path());
        let ended = run(command, LIMIT)?;
        let is_one_line = ended.output.lines().count() == 1 && ended.output.starts_with("odradek: ");
        assert!(
            ended.status.code() == Some(status) && is_one_line && ended.output.contains(expected),
            "{flags}: {ended:?}"
        );
    }
    assert_eq!(fs::read_dir(dir.path())?.count(), 1);
    Ok(())
}
