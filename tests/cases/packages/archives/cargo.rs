//! `cargo install` from a git URL and from a path.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use odradek_tests::cluster::repository;
use odradek_tests::process::run_ok;
use odradek_tests::skip;

use super::page::{UserShell, quoted};
use super::{BUILD_LIMIT, COMMAND_LIMIT};

const CRATES: [&str; 3] = ["odradek-cli", "odradek-controller", "odradek-broker"];

#[test]
#[ignore = "long: builds packages"]
fn programs_from_a_git_url_serve_records() -> anyhow::Result<()> {
    if !repository().join(".git").exists() {
        skip("the source tree is not a git repository");
        return Ok(());
    }
    let shell = UserShell::start()?;
    let mut install = cargo("install", shell.dir())?;
    // In a directory that has built an earlier commit, cargo would reuse that commit's code.
    install.arg("--target-dir").arg(shell.dir().join("build"));
    install.arg("--git").arg(format!("file://{}", repository().display())).args(CRATES);
    run_ok(install, BUILD_LIMIT)?;
    use_and_remove(shell)
}

#[test]
#[ignore = "long: builds packages"]
fn programs_from_a_path_serve_records() -> anyhow::Result<()> {
    let shell = UserShell::start()?;
    for path in ["cli", "controller", "broker"] {
        let mut install = cargo("install", shell.dir())?;
        install.arg("--path").arg(repository().join(path));
        run_ok(install, BUILD_LIMIT)?;
    }
    use_and_remove(shell)
}

/// A command of cargo that installs into `dir/odradek/bin`. Without --locked, it selects the newest libraries.
fn cargo(subcommand: &str, dir: &Path) -> anyhow::Result<Command> {
    let shared = repository().join("target/cargo-install");
    let mut command = Command::new("cargo");
    command.arg(subcommand).arg("--root").arg(dir.join("odradek")).current_dir(dir);
    // A home of its own keeps the clone out of the developer's. The developer's config may name a mirror.
    command.env("CARGO_HOME", shared.join("home")).env("CARGO_TARGET_DIR", shared.join("build"));
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    if let Some(config) = home.map(|home| home.join("config.toml")).filter(|config| config.is_file()) {
        std::fs::create_dir_all(shared.join("home"))?;
        std::fs::copy(config, shared.join("home/config.toml"))?;
    }
    // Optimisation would add many minutes, and other cases cover it.
    if subcommand == "install" {
        command.args(["--debug", "--config=profile.dev.debug=false", "--config=profile.dev.package.'*'.opt-level=0"]);
        command.env("CARGO_INCREMENTAL", "0");
    }
    Ok(command)
}

fn use_and_remove(mut shell: UserShell) -> anyhow::Result<()> {
    let examples = quoted(&repository().join("deploy/packaging/debian"));
    shell.run(&format!("mkdir -p odradek/share/odradek && cp -r {examples} odradek/share/odradek/etc"))?;
    shell.run("export PATH=\"$PWD/odradek/bin:$PATH\"")?;
    let installed = shell.run("LC_ALL=C ls odradek/bin")?;
    ensure!(installed.lines().eq(["odradek", "odradek-broker", "odradek-controller"]), "{installed}");
    shell.follow_main_job()?;

    let mut uninstall = cargo("uninstall", shell.dir())?;
    uninstall.args(CRATES);
    run_ok(uninstall, COMMAND_LIMIT)?;
    let left = shell.run("ls odradek/bin")?;
    ensure!(left.is_empty(), "cargo uninstall leaves:\n{left}");
    Ok(())
}
