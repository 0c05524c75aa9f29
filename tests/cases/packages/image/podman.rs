//! The image under Podman, with a service and storage of its own. `podman_stories.py` has the stories.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::cluster::{Permit, bin_dir, repository};
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::process::{ProcessOutput, run, run_ok};
use odradek_tests::skip;

use super::super::archives::package;
use super::has_base;

/// A first run installs Testcontainers and a compose tool.
const LIMIT: Duration = Duration::from_secs(1800);
/// The script's exit code if this machine lacks something. Its last line says what.
const MISSING: i32 = 3;

fn story(name: &str) -> anyhow::Result<()> {
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "true"]);
    if !(has_base() && is_permitted(|| run_ok(unshare, LIMIT).map(drop)) && has("python3")) {
        return Ok(());
    }
    let Some(podman) = tool("podman") else { return Ok(()) };
    let _permit = Permit::take();
    let out = tempfile::tempdir()?;
    let mut command = Command::new("python3");
    command.arg("-B").arg(repository().join("tests/cases/packages/image/podman_stories.py"));
    command.arg(name).arg(podman).arg(package("image", out.path())).arg(std::path::absolute(bin_dir())?);
    let ProcessOutput { status, output } = run(command, LIMIT)?;
    if status.code() == Some(MISSING) {
        skip(output.lines().last().unwrap_or_default());
        return Ok(());
    }
    ensure!(status.success(), "{status}\n{output}");
    Ok(())
}

#[test]
#[ignore = "long: runs Podman"]
fn a_node_starts_by_a_script_and_keeps_its_topic_on_bitnamis_volume() -> anyhow::Result<()> {
    story("quick")
}

#[test]
#[ignore = "long: runs Podman"]
fn kafkas_tools_work_or_refuse() -> anyhow::Result<()> {
    story("tools")
}

#[test]
#[ignore = "long: runs Podman"]
fn compose_files_serve_a_group_and_a_transaction_and_keep_their_data() -> anyhow::Result<()> {
    story("compose")
}

#[test]
#[ignore = "long: runs Podman"]
fn the_java_modules_of_testcontainers_start_the_image() -> anyhow::Result<()> {
    story("java")
}

#[test]
#[ignore = "long: runs Podman"]
fn the_python_module_of_testcontainers_starts_the_image() -> anyhow::Result<()> {
    story("python")
}

#[test]
#[ignore = "long: runs Podman"]
fn the_scripts_of_testcontainers_for_dotnet_start_the_image() -> anyhow::Result<()> {
    story("dotnet")
}

#[test]
#[ignore = "long: runs Podman"]
fn the_script_of_testcontainers_for_rust_starts_the_image() -> anyhow::Result<()> {
    story("rust")
}
