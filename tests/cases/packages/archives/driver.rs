//! `deploy/package` itself: its decisions, and its answers to wrong input.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use odradek_tests::cluster::repository;
use odradek_tests::install::has;
use odradek_tests::process::{run, run_ok};

use super::{COMMAND_LIMIT, package_command};

#[test]
fn archives_tags_and_versions_are_right() -> anyhow::Result<()> {
    if !has("python3") {
        return Ok(());
    }
    let mut python = Command::new("python3");
    python.arg("-B").arg(repository().join("tests/cases/packages/archives/test_packaging.py"));
    python.env("PYTHONPATH", repository().join("deploy"));
    run_ok(python, COMMAND_LIMIT).map(drop)
}

#[test]
fn wrong_input_is_named_and_leaves_no_file() -> anyhow::Result<()> {
    if !has("python3") {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let programs = dir.path().join("my programs");
    let out = dir.path().join("out");
    fs::create_dir(&programs)?;
    fs::create_dir(&out)?;
    let check = |kind: &str, epoch: &str, code: i32, message: &str| {
        let mut command = package_command(kind, &out);
        command.env("ODRADEK_BIN_DIR", &programs).env("SOURCE_DATE_EPOCH", epoch);
        let ended = run(command, COMMAND_LIMIT)?;
        let is_clear = ended.output.contains(message) && !ended.output.contains("Traceback");
        ensure!(ended.status.code() == Some(code) && is_clear, "expected {message:?}: {ended:?}");
        ensure!(fs::read_dir(&out)?.next().is_none(), "{message}: a file is left");
        Ok(())
    };
    check("rpm", "", 2, "wheel")?;
    check("tar", "yesterday", 1, "SOURCE_DATE_EPOCH is 'yesterday'")?;
    check("tar", "", 1, "my programs/odradek does not exist")?;
    let other = fs::read("/bin/bash")?;
    for (content, message) in [
        (&b""[..], "is not a program for x86-64 Linux"),
        (&other[..4096], "is damaged or incomplete"),
        (&other[..], "but this source tree packs odradek"),
    ] {
        fs::write(programs.join("odradek"), content)?;
        check("wheel", "", 1, message)?;
    }
    Ok(())
}
