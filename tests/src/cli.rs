//! Runs the command line, `odradek`. A line is split at its blanks; no shell reads it.

use std::ffi::OsString;
use std::fmt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::cluster::program;
use crate::process;

/// Ends a command that hangs. Its own `--timeout` is shorter.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// The command with these words, without the developer's profiles and addresses.
pub fn odradek(line: &str) -> Command {
    Cli::default().command(line)
}

/// The flags that precede the words of each command.
#[derive(Clone, Debug, Default)]
pub struct Cli {
    flags: Vec<OsString>,
}

impl Cli {
    pub fn bootstrap(address: &str) -> Self {
        Self::default().flag("--bootstrap", address)
    }

    pub fn admin(address: &str) -> Self {
        Self::default().flag("--admin", address)
    }

    /// With the address and the login of a `client.properties`.
    pub fn logged_in(file: impl AsRef<Path>) -> Self {
        Self::default().flag("--command-config", file.as_ref())
    }

    pub fn flag(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.flags.extend([name.into(), value.into()]);
        self
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = program("odradek");
        command.args(&self.flags).args(line.split(' ').filter(|word| !word.is_empty()));
        command.env("XDG_CONFIG_HOME", "/nonexistent");
        command
    }

    pub fn run(&self, line: &str) -> anyhow::Result<CliOutput> {
        CliOutput::of(self.command(line))
    }

    /// Fails unless the command succeeds. Returns its output and then its errors.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?.expect(0, "")
    }

    /// Fails unless the command ends with this code and prints these words.
    pub fn says(&self, line: &str, code: i32, words: &str) -> anyhow::Result<()> {
        self.run(line)?.expect(code, words).map(drop)
    }

    /// Fails unless the command succeeds and prints one JSON value, without a warning.
    pub fn json(&self, line: &str) -> anyhow::Result<Value> {
        let text = self.ok(&format!("{line} --output json"))?;
        serde_json::from_str(&text).with_context(|| format!("odradek {line}: {text}"))
    }
}

/// A command that has ended. Its `Display` shows all of it.
#[derive(Debug)]
pub struct CliOutput {
    line: String,
    /// `None` after a signal.
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl CliOutput {
    pub fn of(mut command: Command) -> anyhow::Result<Self> {
        let line = Vec::from_iter(command.get_args().map(|word| word.to_string_lossy())).join(" ");
        let errors = tempfile::NamedTempFile::new()?;
        command.stderr(errors.reopen()?);
        let ended = process::run_for_stdout(command, COMMAND_TIMEOUT);
        let err = String::from_utf8_lossy(&std::fs::read(&errors)?).into_owned();
        let ended = ended.with_context(|| format!("odradek {line}\n{err}"))?;
        Ok(Self { line, code: ended.status.code(), out: ended.output, err })
    }

    /// The output and then the errors.
    pub fn text(&self) -> String {
        format!("{}{}", self.out, self.err)
    }

    /// Fails unless the command has ended with this code and printed these words. Returns [`Self::text`].
    pub fn expect(&self, code: i32, words: &str) -> anyhow::Result<String> {
        let text = self.text();
        ensure!(self.code == Some(code) && text.contains(words), "expected code {code} and {words:?}: {self}");
        Ok(text)
    }
}

impl fmt::Display for CliOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "odradek {}: exit code {:?}\n{}{}", self.line, self.code, self.out, self.err)
    }
}
