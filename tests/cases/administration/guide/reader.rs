//! A shell that runs the commands of a guide page and compares their output.
//!
//! Commands and output pass through the shell's standard input and output only. The shell may therefore run in another namespace,
//! root directory or machine.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use odradek_tests::process::spawn;

use super::page::{GuidePage, GuideStep, is_as_shown};

/// The slowest command restarts six nodes in turn, which takes a minute on a busy machine.
pub(super) const COMMAND_LIMIT: Duration = Duration::from_secs(180);
/// The longest wait for output that a script marks with `# until`.
const UNTIL_LIMIT: Duration = Duration::from_secs(30);
const UNTIL_PAUSE: Duration = Duration::from_millis(100);
/// The interval of the check whether the shell has ended. Its background processes may keep its output open.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Follows the output of each command, before its status.
const END_MARK: &str = "end-of-the-guide's-command:";

/// The command for [`GuideReader::start`]: bash behind `wrapper`.
pub fn reader_bash(wrapper: &[&str]) -> Command {
    let words = [wrapper, &["bash", "--norc", "--noprofile"]].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]);
    command
}

/// One shell with `set -eo pipefail` that is given command after command.
pub struct GuideReader {
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    limit: Duration,
    /// Replacements of text, in their order.
    pub(super) in_commands: Vec<(String, String)>,
    pub(super) in_output: Vec<(String, String)>,
    /// In place of the developer's profiles.
    _profiles: tempfile::TempDir,
}

impl GuideReader {
    pub fn start(mut bash: Command) -> anyhow::Result<Self> {
        let profiles = tempfile::tempdir()?;
        if !bash.get_envs().any(|(name, _)| name == "XDG_CONFIG_HOME") {
            bash.env("XDG_CONFIG_HOME", profiles.path());
        }
        bash.env("XDG_STATE_HOME", profiles.path());
        // The errors of a wrapper arrive with the output of the first command.
        let (output, writer) = std::io::pipe()?;
        bash.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let mut child = spawn(bash)?;
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                    break;
                }
            }
        });
        let input = child.stdin.take().context("a pipe")?;
        let (in_commands, in_output) = Default::default();
        let mut reader =
            Self { child, input, lines, limit: COMMAND_LIMIT, in_commands, in_output, _profiles: profiles };
        reader.run("set -eo pipefail").context("the shell does not start")?;
        // The shell's own notes on background jobs belong to no command.
        writeln!(reader.input, "exec 2>/dev/null")?;
        Ok(reader)
    }

    /// Writes `real` for `shown` in the page's commands, and `shown` for `real` in their output.
    pub fn replace(&mut self, shown: impl AsRef<str>, real: impl AsRef<std::ffi::OsStr>) {
        let shown = shown.as_ref().to_owned();
        let real = real.as_ref().to_string_lossy().into_owned();
        self.in_commands.push((shown.clone(), real.clone()));
        self.in_output.push((real, shown));
    }

    /// Sets the time limit of each command.
    pub fn set_limit(&mut self, limit: Duration) {
        self.limit = limit;
    }

    /// Runs a command of the test's own, without replacements, and returns its output.
    pub fn run(&mut self, command: &str) -> anyhow::Result<String> {
        let (printed, status) = self.execute(command, false).with_context(|| command.to_owned())?;
        ensure!(status == Some(0), "{command}: it failed, and printed:\n{printed}");
        Ok(printed)
    }

    pub fn follow(&mut self, page: &GuidePage) -> anyhow::Result<()> {
        self.follow_if(page, |_| true)
    }

    /// Runs the commands that `is_run` selects.
    pub fn follow_if(&mut self, page: &GuidePage, mut is_run: impl FnMut(&str) -> bool) -> anyhow::Result<()> {
        ensure!(!page.steps.is_empty(), "this part of {} has no command", page.name);
        page.steps.iter().filter(|step| is_run(&step.command)).try_for_each(|step| self.take(page, step))
    }

    pub(super) fn take(&mut self, page: &GuidePage, step: &GuideStep) -> anyhow::Result<()> {
        self.compare(step).with_context(|| format!("{}: {}", page.origin(step), step.command))
    }

    fn compare(&mut self, step: &GuideStep) -> anyhow::Result<()> {
        let deadline = Instant::now() + UNTIL_LIMIT;
        loop {
            let may_fail = step.is_repeated || step.status != 0;
            let (printed, status) = self.execute(&replaced(&step.command, &self.in_commands), may_fail)?;
            let is_well = status == Some(step.status);
            let mut printed = replaced(&printed, &self.in_output);
            if step.command.contains("odradek perf ") {
                printed = printed.split_inclusive('\n').filter(|line| !is_progress(line)).collect();
            }
            let is_as_shown = step.shown.as_ref().is_none_or(|shown| is_as_shown(shown, &printed));
            if is_well && is_as_shown {
                return Ok(());
            }
            if step.is_repeated && Instant::now() < deadline {
                std::thread::sleep(UNTIL_PAUSE);
                continue;
            }
            let end = status.map_or("it failed".to_owned(), |status| format!("it exited with {status}"));
            ensure!(is_well, "{end}, should have exited with {}, and printed:\n{printed}", step.status);
            let shown = step.shown.as_deref().unwrap_or_default().join("\n");
            bail!("the page shows:\n{shown}\n--- and it printed:\n{printed}");
        }
    }

    /// Returns a command's output, and its exit status. Unless `may_fail`, a failure ends the shell, and has no status.
    fn execute(&mut self, command: &str, may_fail: bool) -> anyhow::Result<(String, Option<u8>)> {
        let run = format!("eval '{}' 2>&1 </dev/null", command.replace('\'', r"'\''"));
        let line = if may_fail {
            format!("if {run}; then echo \"{END_MARK}0\"; else echo \"{END_MARK}$?\"; fi")
        } else {
            format!("{run}; echo \"{END_MARK}0\"")
        };
        // The last output of a shell that has ended explains more than this error.
        let _ = writeln!(self.input, "{line}");
        let deadline = Instant::now() + self.limit;
        let mut printed = String::new();
        while Instant::now() < deadline {
            match self.lines.recv_timeout(END_CHECK_INTERVAL) {
                Ok(line) => match line.split_once(END_MARK) {
                    Some((last, status)) => return Ok((printed + last, status.parse().ok())),
                    None => printed = printed + &line + "\n",
                },
                Err(RecvTimeoutError::Timeout) if self.child.try_wait()?.is_none() => {}
                Err(_) => return Ok((printed, None)),
            }
        }
        bail!("it does not end; so far it printed:\n{printed}")
    }
}

impl Drop for GuideReader {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether this is a line that `odradek perf` prints at intervals, before its result.
fn is_progress(line: &str) -> bool {
    is_as_shown(&["… records, … records/s, … MB/s…".to_owned()], line)
}

fn replaced(text: &str, replacements: &[(String, String)]) -> String {
    replacements.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

#[test]
fn a_reader_keeps_its_shell_and_reports_differences() -> anyhow::Result<()> {
    let page = |text: &str| GuidePage::parse("page.md", format!("```console\n{text}\n```\n"));
    let mut reader = GuideReader::start(reader_bash(&["env", "WORD=it's"]))?;
    reader.replace("/shown", "/real");
    reader.set_limit(COMMAND_LIMIT);
    reader.follow(&page("$ dir=/shown\n$ printf '%s %s' \"$WORD\" $dir >&2\nit's /shown")?)?;
    assert_eq!(reader.run("echo $dir")?, "/real\n");
    assert!(reader.follow(&page("$ echo one\ntwo")?).is_err());
    let mut failing = page("$ (exit 3)")?;
    for (status, is_expected) in [(3, true), (4, false)] {
        failing.steps[0].status = status;
        assert_eq!(reader.follow(&failing).is_ok(), is_expected, "{status}");
    }
    let failure = reader.run("echo the cause; false | true").expect_err("a failed command");
    assert!(failure.to_string().ends_with("printed:\nthe cause\n"), "{failure}");
    Ok(())
}

#[test]
fn progress_is_told_from_results() {
    assert!(is_progress("4100 records, 820.0 records/s, 0.08 MB/s, latency in ms: avg 1.00, max 2.00\n"));
    assert!(is_progress("0 records, 0.0 records/s, 0.00 MB/s\n"));
    assert!(!is_progress("5000 records in 6.10 s: 820.0 records/s, 0.08 MB/s; the first after 3 ms\n"));
    assert!(!is_progress("500 records, produced and consumed; latency in ms: avg 1.00\n"));
}
