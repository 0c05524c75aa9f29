//! What releases keep from 0.2.0 on: users, ACLs, quotas, a deleted topic, a backup, and the console's directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_tests::cluster::bin_dir;
use odradek_tests::console::Console;
use odradek_tests::process::run_ok;
use odradek_tests::real::quorum_status;
use odradek_tests::{Cluster, wait_for};

use super::requests::LIMIT;
use super::{ShiftedClock, top};
use crate::console::overview::highest;

/// Beside the nodes' directories in an archive.
pub const BACKUP: &str = "cluster.backup";
pub const CONSOLE: &str = "console";

/// The commands of the recording, each with a command of the present version and the words that show its effect.
const CHANGES: [(&str, &str, &str); 5] = [
    ("user create shop --password-file password", "user list", "shop SCRAM-SHA-256"),
    ("acl grant shop --producer --topic orders", "acl list", "User:shop ALLOW WRITE topic orders"),
    ("acl deny shop --operation read --topic pay*", "acl list", "User:shop DENY READ topic pay*"),
    ("quota set --user shop producer_byte_rate=1048576", "quota list", "shop"),
    (
        "console alarm add billing --kind lag --threshold 2m --match billing-* --dir console",
        "console alarm list --dir console",
        "billing",
    ),
];

/// Runs the command line of `programs` beside the nodes' directories. Returns its words with single spaces.
fn odradek(cluster: &Cluster, programs: &Path, line: &str) -> anyhow::Result<String> {
    let mut command = Command::new(fs::canonicalize(programs)?.join("odradek"));
    command.args(line.split(' ')).env("ODRADEK_BOOTSTRAP", cluster.bootstrap()).current_dir(top(cluster)?);
    let output = run_ok(command, LIMIT).with_context(|| format!("odradek {line}"))?;
    Ok(output.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn says(cluster: &Cluster, line: &str, words: &str) -> anyhow::Result<()> {
    let output = odradek(cluster, &bin_dir(), line)?;
    ensure!(output.contains(words), "odradek {line} lacks `{words}`: {output}");
    Ok(())
}

pub fn start_console(cluster: &Cluster, programs: &Path, clock: ShiftedClock) -> anyhow::Result<Console> {
    let program = programs.join("odradek-console");
    let command = move || {
        let mut command = Command::new(&program);
        command.envs(clock.environment());
        command
    };
    Console::start_in(top(cluster)?.join(CONSOLE), command, cluster.bootstrap(), &["--interval", "200ms"])
}

fn wait_traffic(console: &Console) -> anyhow::Result<()> {
    wait_for("the chart shows the recorded traffic", LIMIT, || {
        let page = console.get("/?range=1h")?;
        ensure!(highest(&page, "Written") > Some(0.0), "{}", page.text());
        Ok(Some(()))
    })
}

/// Follows `writing::fill`, which the console has watched.
pub fn fill(cluster: &Cluster, released: &Path, console: &Console) -> anyhow::Result<()> {
    fs::write(top(cluster)?.join("password"), "correct horse battery")?;
    for (change, ..) in CHANGES {
        odradek(cluster, released, change)?;
    }
    odradek(cluster, released, &format!("cluster backup {BACKUP}"))?;
    wait_traffic(console)?;
    console.stop().map(drop)
}

/// Called while no node runs, so the chart can only come from the console's files.
pub fn check_console(cluster: &Cluster, clock: ShiftedClock) -> anyhow::Result<()> {
    let console = start_console(cluster, &bin_dir(), clock)?;
    wait_traffic(&console)?;
    console.get("/alarms")?.expect("billing-*").map(drop)
}

/// The ids of the controllers' directories.
pub fn directories(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let ids = cluster.controllers().map(|controller| {
        let meta = fs::read_to_string(controller.data().join("meta.properties"))?;
        Ok(meta.lines().find_map(|line| line.strip_prefix("directory.id=")).context("an id")?.to_owned())
    });
    ids.collect()
}

/// The backup also compares the users' keys. `directories` are those of the archive.
pub fn check(cluster: &Cluster, directories: &[String]) -> anyhow::Result<()> {
    for (_, line, words) in CHANGES {
        says(cluster, line, words)?;
    }
    says(cluster, &format!("cluster diff {BACKUP}"), "the cluster agrees with")?;
    wait_for("the recorded voters at their new addresses", LIMIT, || {
        let members = quorum_status(&cluster.active_controller()?.address)?.controllers;
        let found = members.iter().filter(|one| one.voter && one.lag == 0).map(|one| &one.directory_id);
        ensure!(found.eq(directories), "{members:?}");
        Ok(Some(()))
    })
}

/// The topic that `writing::fill` has deleted returns with its records.
pub fn undelete(cluster: &Cluster) -> anyhow::Result<()> {
    says(cluster, "topic undelete deleted", "is restored")?;
    wait_for("the records of the restored topic", LIMIT, || {
        let records = cluster.client().read_all("deleted", 0, 0)?;
        ensure!(records.len() == 3, "{} records", records.len());
        Ok(Some(()))
    })
}
