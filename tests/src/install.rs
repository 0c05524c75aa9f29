//! What the programs of `interop/` need: `interop/install` fetches and builds it once, and waits for no server for long.
//! `interop/tool` does the same for programs of others, such as `sshd` or `helm`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::cluster::repository;
use crate::process::{ProcessOutput, run};
use crate::skip;

/// More than all attempts of an installer together, and those of another caller that holds the lock.
const LIMIT: Duration = Duration::from_secs(1800);
/// The exit code that says that this machine lacks a tool.
const MISSING: i32 = 3;

/// The folder of a project in `interop/`, with everything that it needs; `None`, reported as skipped, on a machine that
/// lacks a tool for it.
///
/// # Panics
/// When the installation fails.
pub fn install(project: &str) -> Option<PathBuf> {
    let folder = repository().join("tests/interop");
    match install_by(&folder.join("install"), project, &[]) {
        Ok(ProcessOutput { status, .. }) if status.success() => Some(folder.join(project)),
        Ok(ProcessOutput { status, output }) if status.code() == Some(MISSING) => {
            skip(&format!("interop/{project}: {}", output.lines().last().unwrap_or_default()));
            None
        }
        Ok(ProcessOutput { status, output }) => panic!("interop/{project} is not installed: {status}\n{output}"),
        Err(error) => panic!("interop/{project} is not installed: {error:#}"),
    }
}

/// The path of a program that `interop/tool` knows: the one in `PATH`, or else a wrapper around a copy below `target`.
/// `None`, reported as skipped, on a machine that cannot install it.
///
/// # Panics
/// When the script does not know the name.
pub fn tool(name: &str) -> Option<PathBuf> {
    let ended = install_by(&repository().join("tests/interop/tool"), name, &[]);
    let ProcessOutput { status, output } = ended.unwrap_or_else(|error| panic!("{name} is not installed: {error:#}"));
    let last = output.lines().last().unwrap_or_default();
    if status.code() == Some(MISSING) {
        skip(&format!("{}: {last}", std::thread::current().name().unwrap_or("a case")));
        return None;
    }
    assert!(status.success(), "{name} is not installed: {status}\n{output}");
    Some(last.into())
}

/// Runs a copy of `interop/install` with further variables of the environment, whatever comes of it.
pub fn install_by(script: &Path, project: &str, environment: &[(&str, String)]) -> anyhow::Result<ProcessOutput> {
    let mut command = Command::new(script);
    command.arg(project).envs(environment.iter().map(|(name, value)| (name, value)));
    run(command, LIMIT)
}
