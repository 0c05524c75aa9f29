//! A person with a shell, in which `odradek` reaches the test's cluster and no other.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::bin_dir;
use odradek_tests::process::{run, spawn};
use odradek_tests::{Client, skip, wait_for};
use rustix::process::{Pid, Signal, kill_process};

pub const LIMIT: Duration = Duration::from_secs(60);

pub struct Operator {
    pub bootstrap: String,
    home: tempfile::TempDir,
}

impl Operator {
    pub fn new(bootstrap: &str) -> anyhow::Result<Self> {
        Ok(Self { bootstrap: bootstrap.to_owned(), home: tempfile::tempdir()? })
    }

    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn create(&self, topic: &str, partitions: i32) -> anyhow::Result<()> {
        self.create_as(NewTopic::new(topic, partitions, 1))
    }

    /// The stories have records with old timestamps, which must not expire.
    pub fn create_as(&self, topic: NewTopic) -> anyhow::Result<()> {
        Client::new(&self.bootstrap).create_topic(&topic.config("retention.ms", -1))
    }

    /// Returns standard output and standard error together.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        let ended = run(self.shell(line)?, LIMIT)?;
        ensure!(ended.status.success(), "{line}: {}\n{}", ended.status, ended.output);
        Ok(ended.output)
    }

    /// Compares the output with its lines joined by spaces.
    pub fn prints(&self, line: &str, expected: &str) -> anyhow::Result<()> {
        let printed = self.ok(line)?.split_terminator('\n').collect::<Vec<_>>().join(" ");
        ensure!(printed == expected, "{line}\nprinted:  {printed:?}\nexpected: {expected:?}");
        Ok(())
    }

    pub fn mentions(&self, line: &str, exit: i32, words: &str) -> anyhow::Result<()> {
        let ended = run(self.shell(line)?, LIMIT)?;
        let is_expected = ended.status.code() == Some(exit) && ended.output.contains(words);
        ensure!(is_expected, "{line}: expected {exit} and {words:?}; {}\n{}", ended.status, ended.output);
        Ok(())
    }

    /// Starts one command in the background.
    pub fn start(&self, line: &str) -> anyhow::Result<RunningCommand> {
        let (file, output): (File, PathBuf) = tempfile::NamedTempFile::new_in(self.home())?.keep()?;
        let mut command = self.shell(&format!("exec {line}"))?;
        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file);
        Ok(RunningCommand { child: spawn(command)?, output })
    }

    /// Starts one command at a terminal of 24 rows. `line` must not contain a single quote.
    pub fn start_at_terminal(&self, columns: usize, line: &str) -> anyhow::Result<RunningCommand> {
        self.start(&format!("script -qefc 'stty rows 24 cols {columns}; exec {line}' /dev/null"))
    }

    /// Reports the test as skipped if a program is missing.
    pub fn has(&self, program: &str) -> bool {
        self.ok(&format!("command -v {program}")).inspect_err(|_| skip(&format!("`{program}` is missing"))).is_ok()
    }

    fn shell(&self, line: &str) -> anyhow::Result<Command> {
        let path = format!("{}:{}", fs::canonicalize(bin_dir())?.display(), std::env::var("PATH")?);
        let mut command = Command::new("bash");
        command
            .args(["--norc", "-eo", "pipefail", "-c", &format!("exec 2>&1; {line}")])
            .current_dir(self.home())
            .env_clear();
        command.env("PATH", path).env("HOME", self.home()).env("BOOTSTRAP", &self.bootstrap);
        command.envs([("TZ", "CET-1"), ("LANG", "C.UTF-8"), ("TERM", "vt100"), ("SHELL", "/bin/sh")]);
        Ok(command)
    }
}

/// Ends with its owner.
pub struct RunningCommand {
    child: Child,
    output: PathBuf,
}

impl RunningCommand {
    pub fn type_in(&mut self, keys: &str) -> anyhow::Result<()> {
        Ok(self.child.stdin.as_mut().context("a pipe")?.write_all(keys.as_bytes())?)
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()).into_owned()
    }

    /// Waits for these words, and returns the output so far.
    pub fn shows(&self, words: &str) -> anyhow::Result<String> {
        let found = wait_for(words, LIMIT, || Ok(Some(self.output()).filter(|output| output.contains(words))));
        found.with_context(|| format!("the output is {:?}", self.output()))
    }

    pub fn interrupt(&mut self) -> anyhow::Result<String> {
        kill_process(Pid::from_child(&self.child), Signal::INT)?;
        self.ends_with(130)
    }

    /// Waits for this exit code, and returns the output.
    pub fn ends_with(&mut self, exit: i32) -> anyhow::Result<String> {
        let status = wait_for("the command ends", LIMIT, || Ok(self.child.try_wait()?))?;
        ensure!(status.code() == Some(exit), "{status}, not {exit}: {}", self.output());
        Ok(self.output())
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
