//! The shipped alert rules, with a real Prometheus and real nodes. `alerts/faults.py` stages the faults.

use std::process::Command;
use std::time::Duration;

use odradek_tests::cluster::{Permit, bin_dir, repository};
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::process::run_ok;

const LIMIT: Duration = Duration::from_secs(570);

fn in_namespaces(program: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["-Urnmpf", "--kill-child", "--mount-proc", program]).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Runs a part of the script with separate or combined `nodes`.
fn stage(nodes: &str, part: &str) -> anyhow::Result<()> {
    if !(has("python3") && is_permitted(|| run_ok(in_namespaces("true"), LIMIT).map(drop))) {
        return Ok(());
    }
    let Some(prometheus) = tool("prometheus") else { return Ok(()) };
    let _permit = Permit::take();
    let home = tempfile::tempdir()?;
    let mut script = in_namespaces("python3");
    script.arg(repository().join("tests/cases/monitoring/alerts/faults.py")).args([nodes, part]).arg(home.path());
    script.arg(bin_dir().canonicalize()?.join("odradek")).arg(prometheus);
    script.arg(repository().join("deploy/monitoring/alerts.yml"));
    run_ok(script, LIMIT).map(drop)
}

#[test]
fn combined_nodes_report_their_active_controller_and_offline_partitions() -> anyhow::Result<()> {
    stage("combined", "brief")
}

#[test]
#[ignore = "long: waits for each rule"]
fn separate_nodes_alert_on_faults_of_clients() -> anyhow::Result<()> {
    stage("separate", "clients")
}

#[test]
#[ignore = "long: waits for each rule"]
fn separate_nodes_alert_on_faults_of_machines() -> anyhow::Result<()> {
    stage("separate", "machines")
}

#[test]
#[ignore = "long: waits for each rule"]
fn combined_nodes_alert_on_faults_of_clients() -> anyhow::Result<()> {
    stage("combined", "clients")
}

#[test]
#[ignore = "long: waits for each rule"]
fn combined_nodes_alert_on_faults_of_machines() -> anyhow::Result<()> {
    stage("combined", "machines")
}
