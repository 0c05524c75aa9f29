//! Reads what `odradek status`, the console's overview and its alarms claim, so that a test can compare that with the truth.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cli::{CliOutput, odradek};
use crate::cluster::repository;
use crate::console::Console;
use crate::install::install;
use crate::{Cli, process, wait_for};

/// The time within which all must say "safe" after the data is.
pub const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// The default rules about nodes and partitions.
const RULES: [&str; 6] = ["unreachable", "broker-down", "quorum", "controller-down", "offline", "under-replicated"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataVerdict {
    Safe,
    SingleCopy,
    AtRisk,
    Unavailable,
    Unknown,
}

/// The verdict of `status`, with the whole output. Fails if its exit code calls anything but safe data healthy.
pub fn of_status(cli: &Cli) -> Result<(DataVerdict, CliOutput)> {
    let output = cli.run("status --output json")?;
    let report: Value = serde_json::from_str(&output.out).unwrap_or_default();
    let verdict = match report["data"].as_str() {
        Some("safe") => DataVerdict::Safe,
        Some("single_copy") => DataVerdict::SingleCopy,
        Some("at_risk") => DataVerdict::AtRisk,
        Some("unavailable") => DataVerdict::Unavailable,
        _ => DataVerdict::Unknown,
    };
    ensure!(verdict == DataVerdict::Safe || output.code != Some(0), "{output}");
    Ok((verdict, output))
}

/// The verdict of the overview, with its headline.
pub fn of_overview(console: &Console) -> Result<(DataVerdict, String)> {
    let headline = console.get("/")?.headline();
    let sentences = [
        ("All data is safe", DataVerdict::Safe),
        ("Some data has only one copy", DataVerdict::SingleCopy),
        ("Some data is under-replicated", DataVerdict::AtRisk),
        ("Some data cannot be read", DataVerdict::Unavailable),
    ];
    let found = sentences.into_iter().find(|(sentence, _)| headline.starts_with(sentence));
    Ok((found.map_or(DataVerdict::Unknown, |(_, verdict)| verdict), headline))
}

fn alarm_command(console: &Console, line: &str) -> Result<String> {
    let mut command = odradek(&format!("console alarm {line}"));
    command.arg("--dir").arg(console.dir());
    CliOutput::of(command)?.expect(0, "")
}

/// Makes the rules about nodes and partitions fire and resolve at once. Deletes the one that depends on this machine's disk.
pub fn hasten_alarms(console: &Console) -> Result<()> {
    alarm_command(console, "delete disk-used")?;
    // These fire at once by default, and would be counted below.
    alarm_command(console, "delete lost")?;
    alarm_command(console, "delete letters")?;
    alarm_command(console, "delete disk-corrupt")?;
    for rule in RULES {
        alarm_command(console, &format!("add {rule} --kind {rule} --for 0s --level critical"))?;
    }
    wait_for("the console applies the rules", RECOVERY_MAX, || {
        let rows = console.get("/alarms")?.rows();
        Ok((rows.iter().filter(|row| row.iter().any(|cell| cell == "0 s")).count() == RULES.len()).then_some(()))
    })
}

/// Those of the hastened rules that fire.
pub fn firing(console: &Console) -> Result<BTreeSet<&'static str>> {
    let rows = console.get("/alarms")?.rows();
    let fires = |rule: &&str| {
        rows.iter().any(|row| {
            row.first().is_some_and(|name| name == rule) && row.last().is_some_and(|now| now.contains(" firing"))
        })
    };
    Ok(RULES.into_iter().filter(fires).collect())
}

/// The number of events in which an alarm of this rule has ended.
pub fn endings(console: &Console, rule: &str) -> Result<usize> {
    let history: Value = serde_json::from_str(&alarm_command(console, "history --output json")?)?;
    let events = history["events"].as_array().context("events")?;
    Ok(events.iter().filter(|event| event["rule"] == rule && event["status"] != "firing").count())
}

/// Saves pictures of these pages, if `ODRADEK_SCREENSHOTS` names a directory.
pub fn photograph(console: &Console, name: &str, paths: &[&str]) -> Result<()> {
    let Some(project) = std::env::var_os("ODRADEK_SCREENSHOTS").and_then(|_| install("browser")) else { return Ok(()) };
    let chromium = process::on_path("chromium").context("pictures need chromium")?;
    let plan =
        json!({ "chromium": chromium, "origin": format!("http://{}", console.address), "name": name, "paths": paths });
    let mut node = Command::new("node");
    node.env("NODE_PATH", repository().join("target/interop/browser/node_modules"));
    node.arg(project.join("photograph.js")).arg(plan.to_string());
    process::run_ok(node, Duration::from_secs(300)).map(drop)
}
