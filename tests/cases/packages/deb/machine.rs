//! A machine with a running systemd, on which packages can be installed. The script `boot` describes its isolation.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use odradek_tests::cluster::repository;
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::process::{Process, run, run_ok};
use odradek_tests::wait_for;
use tempfile::TempDir;

use crate::administration::guide::{GuideReader, reader_bash};

const LIMIT: Duration = Duration::from_secs(300);

/// Ends with all its processes and mounts when it is dropped. The fields are dropped in their order.
pub struct PrivateMachine {
    _process: Process,
    /// The id of its systemd on this machine.
    init: String,
    _cgroup: OwnCgroup,
    _dir: TempDir,
}

struct OwnCgroup(PathBuf);

impl PrivateMachine {
    /// Shows `shared` as /mnt. `None`: this machine cannot boot one, and the skip is logged.
    pub fn boot(shared: &Path) -> anyhow::Result<Option<Self>> {
        let dir = tempfile::tempdir()?;
        let mut cgroup = None;
        let is_possible = is_permitted(|| {
            check_host(dir.path())?;
            cgroup = Some(OwnCgroup::create(dir.path())?);
            Ok(())
        });
        let Some(cgroup) = cgroup.filter(|_| is_possible && has("python3")) else { return Ok(None) };
        let Some(analyze) = tool("systemd-analyze") else { return Ok(None) };
        let top = dir.path().join("top");
        let log = dir.path().join("log");
        fs::create_dir(&top)?;
        let mut command = Command::new(repository().join("tests/cases/packages/deb/boot"));
        command.arg(&cgroup.0).arg(top).arg(shared);
        // A copy of the tool is a wrapper beside the unpacked packages.
        let unpacked = analyze.parent().map(|bin| bin.with_file_name("debian-systemd"));
        command.args(unpacked.filter(|tree| tree.is_dir()));
        let mut process = Process::start(command, &log)?;
        let children = format!("/proc/{0}/task/{0}/children", process.pid());
        let init = wait_for("systemd", LIMIT, || {
            if let Some(status) = process.exited() {
                bail!("the boot ended with {status}:\n{}", fs::read_to_string(&log)?);
            }
            let init = fs::read_to_string(&children).unwrap_or_default().trim().to_owned();
            let root = Path::new("/proc").join(&init).join("root/run");
            Ok((root.join("private-root").exists() && root.join("systemd/private").exists()).then_some(init))
        })?;
        Ok(Some(Self { _process: process, init, _cgroup: cgroup, _dir: dir }))
    }

    /// A shell of root in /mnt.
    pub fn shell(&self) -> anyhow::Result<GuideReader> {
        let path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin";
        let wrapper = ["nsenter", "--all", "--target", &self.init, "env", "-i", path, "HOME=/run", "LC_ALL=C"];
        let mut shell = GuideReader::start(reader_bash(&wrapper))?;
        shell.set_limit(LIMIT);
        shell.run("test -e /run/private-root").context("the shell is not on the private machine")?;
        // This machine may lack sudo.
        shell.run(r#"sudo() { if [[ $1 == -u ]]; then runuser -u "$2" -- "${@:3}"; else "$@"; fi; }"#)?;
        shell.run("cd /mnt; systemctl is-system-running --wait")?;
        Ok(shell)
    }

    pub fn journal(&self) -> String {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init, "journalctl", "--no-pager", "--lines=60"]);
        run(command, LIMIT).map_or_else(|error| format!("{error:#}"), |ended| ended.output)
    }
}

fn check_host(dir: &Path) -> anyhow::Result<()> {
    let script = r#"test -e /etc/debian_version && mount -t tmpfs tmpfs "$1" && cd "$1" && mkdir upper work root &&
        mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root && test -x root/usr/bin/dpkg"#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "--pid", "--net", "--cgroup", "--fork", "sh", "-ec", script, "sh"]).arg(dir);
    run_ok(command, LIMIT).map(drop)
}

impl OwnCgroup {
    /// Creates a child of this process's cgroup, named after the unique `dir`.
    fn create(dir: &Path) -> anyhow::Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let mut mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let top = mounts.find(|fields| fields.get(2) == Some(&"cgroup2")).context("no cgroup2 is mounted")?[1];
        let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).context("no cgroup of version 2")?;
        let name = dir.file_name().unwrap_or_default().to_string_lossy().replace('.', "");
        let path = Path::new(top).join(own).join(format!("odradek-{name}"));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for OwnCgroup {
    fn drop(&mut self) {
        // A cgroup is busy until the kernel has ended its processes.
        if let Err(error) = wait_for("an empty cgroup", LIMIT, || Ok(remove_cgroup(&self.0).ok())) {
            eprintln!("{} remains: {error:#}", self.0.display());
        }
    }
}

fn remove_cgroup(path: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(path)? {
        let child = entry?.path();
        if child.is_dir() {
            remove_cgroup(&child)?;
        }
    }
    fs::remove_dir(path)
}
