//! The tar archive, and the portable build on the oldest glibc that it promises.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use odradek_tests::cluster::repository;
use odradek_tests::install::has;
use odradek_tests::process::{on_path, run_ok};
use odradek_tests::skip;

use super::page::{UserShell, quoted};
use super::{COMMAND_LIMIT, package, package_command, portable_package, printed_path};

const PROGRAMS: [&str; 4] = ["odradek", "odradek-broker", "odradek-controller", "odradek-console"];

#[test]
#[ignore = "long: builds packages"]
fn the_archive_serves_records_outside_the_repository() -> anyhow::Result<()> {
    if !has("python3") {
        return Ok(());
    }
    let mut shell = UserShell::start()?;
    package("tar", shell.dir());
    shell.follow("Tar archive")?;
    check_contents(&mut shell)?;
    shell.follow_main_job()
}

#[test]
#[ignore = "long: builds packages"]
fn the_portable_build_runs_on_glibc_2_28() -> anyhow::Result<()> {
    let mut shell = UserShell::start()?;
    let archive = portable_package("tar", shell.dir());
    ensure!(archive.to_string_lossy().ends_with("-linux-x86_64.tar.gz"), "{}", archive.display());
    let again = portable_package("tar", &shell.dir().join("again"));
    ensure!(fs::read(archive)? == fs::read(again)?, "two archives of the same programs differ");
    shell.follow("Tar archive")?;
    check_contents(&mut shell)?;

    let home = format!("-e {}/ -e \"${{CARGO_HOME:-$HOME/.cargo}}/\" -e /.rustup/", quoted(&repository()));
    let leaks = shell.run(&format!("strings odradek/bin/* | grep -F {home} | head || true"))?;
    ensure!(leaks.is_empty(), "the programs contain paths of this machine:\n{leaks}");

    let Some(libraries) = old_glibc()? else { return Ok(()) };
    let loader = format!("{0}/ld-linux-x86-64.so.2 --inhibit-cache --library-path {0}", quoted(&libraries));
    shell.run("mv odradek/bin programs && mkdir odradek/bin")?;
    for name in PROGRAMS {
        let command = format!("{loader} {}", quoted(&shell.dir().join("programs").join(name)));
        let loaded = shell.run(&format!("LD_TRACE_LOADED_OBJECTS=1 {command}"))?;
        let is_old = |line: &str| line.contains("linux-vdso") || line.contains(&*libraries.to_string_lossy());
        ensure!(loaded.contains("libc.so.6") && loaded.lines().all(is_old), "{name} loads:\n{loaded}");
        wrap(&mut shell, name, &command)?;
    }
    shell.follow_main_job()
}

/// ODRADEK_ARM64_DIR names programs that are built already.
#[test]
#[ignore = "long: builds packages"]
fn the_archive_for_arm64_serves_records_in_an_emulator() -> anyhow::Result<()> {
    let mut shell = UserShell::start()?;
    let built = std::env::var_os("ODRADEK_ARM64_DIR");
    let library = "test -d \"$(rustc --print=target-libdir --target=aarch64-unknown-linux-gnu)\"";
    if on_path("qemu-aarch64").is_none() || (built.is_none() && shell.run(library).is_err()) {
        skip("the tools for arm64 are missing (docs/guide/building.md#arm64)");
        return Ok(());
    }
    let mut command = package_command("tar", shell.dir());
    command.args(["--arch=arm64", "--fast"]).envs(built.map(|dir| ("ODRADEK_BIN_DIR", dir)));
    let archive = printed_path(command);
    ensure!(archive.to_string_lossy().ends_with("-linux-aarch64.tar.gz"), "{}", archive.display());
    shell.follow("Tar archive")?;
    shell.run("mv odradek/bin programs && mkdir odradek/bin")?;
    for name in PROGRAMS {
        let program = quoted(&shell.dir().join("programs").join(name));
        wrap(&mut shell, name, &format!("qemu-aarch64 -L /usr/aarch64-linux-gnu {program}"))?;
    }
    shell.follow_main_job()
}

/// Puts a script that runs `command` in the place of a program.
fn wrap(shell: &mut UserShell, name: &str, command: &str) -> anyhow::Result<()> {
    fs::write(shell.dir().join("odradek/bin").join(name), format!("#!/bin/sh\nexec {command} \"$@\"\n"))?;
    shell.run(&format!("chmod +x odradek/bin/{name} && {name} --version")).map(drop)
}

fn check_contents(shell: &mut UserShell) -> anyhow::Result<()> {
    let top = shell.dir().join("odradek");
    for (path, text) in [
        ("LICENSE", "Apache License"),
        ("THIRD-PARTY-NOTICES", "\ntokio 1."),
        // The author of the C libraries in zstd-sys and lz4-sys.
        ("THIRD-PARTY-NOTICES", "Yann Collet"),
        ("share/man/man1/odradek-topic.1", ".TH"),
        ("share/bash-completion/completions/odradek", "complete "),
        ("share/zsh/site-functions/_odradek", "#compdef"),
        ("share/fish/vendor_completions.d/odradek.fish", "complete "),
        ("share/odradek/systemd/odradek-broker.service", "ExecStart=/usr/local/bin/odradek-broker "),
        ("share/odradek/config/broker.properties", "process.roles=broker"),
        ("share/odradek/monitoring/alerts.yml", "alert:"),
        ("share/doc/odradek/docs/guide/installing.md", "# Installing"),
    ] {
        ensure!(fs::read_to_string(top.join(path)).is_ok_and(|found| found.contains(text)), "{path} lacks {text:?}");
    }
    ensure!(!fs::read_to_string(top.join("THIRD-PARTY-NOTICES"))?.contains("rdkafka"), "only tests link librdkafka");
    for name in PROGRAMS {
        let sections = shell.run(&format!("readelf -SW odradek/bin/{name}"))?;
        ensure!(!sections.contains(".debug_info") && !sections.contains(".debug_line"), "{name}:\n{sections}");
        // `odradek report` unwinds and names the stacks of nodes by these.
        let has_stacks = sections.contains(".symtab") && sections.contains(".eh_frame_hdr");
        ensure!(has_stacks || name == "odradek-console", "{name}:\n{sections}");
    }
    Ok(())
}

/// Installs conda-forge's glibc 2.28 below `target`, and returns the directory of its libraries.
fn old_glibc() -> anyhow::Result<Option<PathBuf>> {
    let top = repository().join("target/interop/glibc");
    let libraries = top.join("2.28/x86_64-conda-linux-gnu/sysroot/lib64");
    if !libraries.join("libc-2.28.so").exists()
        && let Err(error) = install_sysroot(&top)
    {
        eprintln!("{error:#}");
        skip("glibc 2.28 cannot be installed");
        return Ok(None);
    }
    Ok(Some(libraries))
}

fn install_sysroot(top: &Path) -> anyhow::Result<String> {
    let mut command = Command::new("micromamba");
    command.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge", "--prefix"]);
    command.arg(top.join("2.28")).arg("sysroot_linux-64=2.28");
    // micromamba records each environment below HOME. The developer's config may name a mirror.
    command.env("HOME", top).env("MAMBA_ROOT_PREFIX", top.join("cache"));
    if let Some(config) = std::env::home_dir().map(|home| home.join(".condarc")).filter(|config| config.is_file()) {
        command.env("MAMBARC", config);
    }
    run_ok(command, COMMAND_LIMIT)
}
