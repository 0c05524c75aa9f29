//! Follows the pages on security. During enabling-security.md two producers write: one in plaintext until that is closed, and one
//! with a login from its creation on. During authority.md one producer writes.
//!
//! A producer fails if a record stays without an acknowledgement for [`OUTAGE_SECONDS`]. At the end each record must be there once.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::program;
use odradek_tests::process::{run_ok, spawn};
use odradek_tests::wait_for;

use super::{COMMAND_LIMIT, GuideDirectory, follow, follow_with};

const OUTAGE_SECONDS: &str = "10";
const RECORD_INTERVAL: Duration = Duration::from_millis(10);

struct RunningProducer {
    name: &'static str,
    child: Child,
    /// Dropping the sender ends the input. The thread returns the number of records.
    feeder: Option<(Sender<()>, JoinHandle<u64>)>,
}

impl RunningProducer {
    fn start(place: &GuideDirectory, name: &'static str, flags: &[&str]) -> anyhow::Result<Self> {
        let mut command = odradek(place);
        let output = File::create(place.dir.path().join(name))?;
        command.args(["produce", "payments", "--key-separator", ":", "--timeout", OUTAGE_SECONDS]).args(flags);
        command.stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        let mut child = spawn(command)?;
        let mut input = child.stdin.take().context("a pipe")?;
        let (stop, stopped) = mpsc::channel();
        let feeder = std::thread::spawn(move || {
            let mut count = 0;
            // The keys spread the records over all partitions.
            while writeln!(input, "{count}:{name} {count}").is_ok() {
                count += 1;
                if stopped.recv_timeout(RECORD_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
            count
        });
        Ok(Self { name, child, feeder: Some((stop, feeder)) })
    }

    /// Returns the values of all records, each of which is acknowledged.
    fn finish(mut self, place: &GuideDirectory) -> anyhow::Result<Vec<String>> {
        let (stop, feeder) = self.feeder.take().context("a feeder")?;
        drop(stop);
        let status = wait_for("the producer ends", COMMAND_LIMIT, || Ok(self.child.try_wait()?))?;
        let output = fs::read_to_string(place.dir.path().join(self.name))?;
        ensure!(status.success(), "the producer {} failed: {output}", self.name);
        let count = feeder.join().ok().context("the feeder ends")?;
        Ok((0..count).map(|number| format!("{} {number}", self.name)).collect())
    }
}

impl Drop for RunningProducer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn odradek(place: &GuideDirectory) -> Command {
    let mut command = program("odradek");
    command.current_dir(place.dir.path()).env_clear();
    command
}

fn ensure_all_once(place: &GuideDirectory, mut written: Vec<String>) -> anyhow::Result<()> {
    let mut consume = odradek(place);
    consume.args(["consume", "payments", "--from", "earliest", "--exit-at-end"]);
    let mut read: Vec<String> = run_ok(consume, COMMAND_LIMIT)?.lines().map(str::to_owned).collect();
    read.sort();
    written.sort();
    ensure!(read == written, "{} records were acknowledged, and {} were read", written.len(), read.len());
    Ok(())
}

/// The producer writes with `acks=all` through the rotation, and through the restart of every node after it.
#[test]
#[ignore = "long: takes minutes"]
fn authority() -> anyhow::Result<()> {
    let mut producer = None;
    let mut is_checked = false;
    follow_with("authority.md", |place, next| {
        if next.trim() == "odradek cert rotate-authority" {
            producer = Some(RunningProducer::start(place, "shop", &["--command-config", "shop.properties"])?);
        } else if next.contains("topic list") {
            let written = producer.take().context("a running producer")?.finish(place)?;
            ensure!(written.len() > 100, "only {} records were written", written.len());
            ensure_all_once(place, written)?;
            is_checked = true;
        }
        Ok(())
    })?;
    ensure!(is_checked, "the page lacks a step that this test waits for");
    Ok(())
}

#[test]
fn securing() -> anyhow::Result<()> {
    if !odradek_tests::may_use("more time") {
        return Ok(());
    }
    follow("securing.md")
}

#[test]
#[ignore = "long: takes minutes"]
fn enabling_security() -> anyhow::Result<()> {
    if !odradek_tests::may_use("more time") {
        return Ok(());
    }
    odradek_tests::cluster::Permit::count_as_heavy();
    let mut plain = None;
    let mut secured = None;
    let mut written = Vec::new();
    let mut is_checked = false;
    follow_with("enabling-security.md", |place, next| {
        let finished = |producer: Option<RunningProducer>| producer.context("a running producer")?.finish(place);
        if next.contains("cert init") {
            plain = Some(RunningProducer::start(place, "plain", &[])?);
        } else if next.contains("allow.everyone.if.no.acl.found=false") {
            secured = Some(RunningProducer::start(place, "secured", &["--command-config", "checkout.properties"])?);
        } else if next.contains("odradek.controller.plaintext.enable=false") {
            written = finished(plain.take())?;
        } else if next.contains("check ANONYMOUS") {
            written.extend(finished(secured.take())?);
            ensure_all_once(place, std::mem::take(&mut written))?;
            is_checked = true;
        }
        Ok(())
    })?;
    ensure!(is_checked, "the page lacks a step that this test waits for");
    Ok(())
}
