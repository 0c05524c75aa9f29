//! `deploy/hosts`, on machines that are network namespaces with an `sshd`. `hosts/lab` builds them.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use odradek_tests::cluster::{Permit, bin_dir, repository};
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::is_long;
use odradek_tests::process::run_ok;

use crate::administration::guide::{GuidePage, GuideReader, reader_bash};

/// For one command of the page, or one whole trouble.
const LIMIT: Duration = Duration::from_secs(600);

fn helper(name: &str) -> PathBuf {
    repository().join("tests/cases/packages/hosts").join(name)
}

/// The operator's shell among five machines.
struct Lab {
    // The machines end before their files are deleted.
    shell: GuideReader,
    dir: tempfile::TempDir,
    _permit: Permit,
}

impl Lab {
    /// `None` has logged the skip.
    fn enter(further_tools: &[&str]) -> anyhow::Result<Option<Self>> {
        let mut probe = Command::new("unshare");
        probe.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "true"]);
        if !is_permitted(|| run_ok(probe, LIMIT).map(drop)) {
            return Ok(None);
        }
        let names = ["sshd", "ssh", "ssh-keygen", "ip"].iter().chain(further_tools);
        let tools: Option<Vec<PathBuf>> = names.copied().map(tool).collect();
        let Some(tools) = tools.filter(|_| has("python3")) else { return Ok(None) };
        let mut path: Vec<PathBuf> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
        path.extend(tools.iter().filter_map(|tool| tool.parent()).map(Path::to_owned));
        let permit = Permit::take();
        let dir = tempfile::Builder::new().prefix("odradek-hosts-").tempdir()?;
        let words = [helper("lab"), "enter".into(), dir.path().to_owned(), bin_dir().canonicalize()?];
        let words = words.map(|word| word.display().to_string());
        let mut bash = reader_bash(&words.each_ref().map(String::as_str));
        bash.current_dir(dir.path()).env("PATH", env::join_paths(path)?).env("REPOSITORY", repository());
        let mut shell = GuideReader::start(bash)?;
        shell.set_limit(LIMIT);
        Ok(Some(Self { shell, dir, _permit: permit }))
    }
}

impl Drop for Lab {
    /// The processes of a killed namespace may still write while its directory is deleted.
    fn drop(&mut self) {
        let _ = self.shell.run("lab power-off-all");
    }
}

#[test]
fn inventories_are_read_and_nodes_are_placed() -> anyhow::Result<()> {
    if has("python3") {
        let mut command = Command::new("python3");
        command.arg("-B").arg(helper("hosts_decisions.py"));
        run_ok(command, LIMIT)?;
    }
    Ok(())
}

#[test]
#[ignore = "long: takes minutes"]
fn one_machine_fails_one_joins_and_one_retires_as_the_page_shows() -> anyhow::Result<()> {
    let Some(mut lab) = Lab::enter(&[])? else { return Ok(()) };
    let page = GuidePage::read("machines.md")?;
    let shell = &mut lab.shell;
    shell.run(
        r#"deploy/hosts() { lab twice "$REPOSITORY/deploy/hosts" "$@"; }
        ARCHIVE=first.tar.gz NEW_ARCHIVE=second.tar.gz
        lab archive $ARCHIVE first && lab archive $NEW_ARCHIVE second"#,
    )?;
    if is_long() {
        std::fs::rename(super::archives::package("tar", lab.dir.path()), lab.dir.path().join("first.tar.gz"))?;
    }
    shell.follow(&page.section("Create the cluster")?)?;
    // A cut link is noticed only after the brokers' session timeout.
    shell.run(&format!("lab write orders && lab power-off node4 {}", if is_long() { "silently" } else { "" }))?;
    shell.follow(&page.section("Check the cluster after a machine failure")?)?;
    shell.run("lab await-writes && lab power-on node4")?;
    let changes = ["Restart nodes after an outage", "Add a machine", "Decommission a machine", "Move a controller"];
    for section in changes.into_iter().chain(["Upgrade, or change a config"]) {
        shell.follow(&page.section(section)?)?;
        shell.run("lab await-writes")?;
    }
    shell.run("lab check-writes orders")?;
    shell.follow(&page.section("Shut down the cluster")?)?;
    let left = shell.run("grep -hs '^odradek' /proc/[0-9]*/comm || true")?;
    anyhow::ensure!(left.is_empty(), "these still run:\n{left}");
    Ok(())
}

/// Runs one test of `hosts/hosts_troubles.py`.
fn trouble(name: &str, further_tools: &[&str]) -> anyhow::Result<()> {
    if let Some(mut lab) = Lab::enter(further_tools)? {
        let script = "\"$REPOSITORY/tests/cases/packages/hosts/hosts_troubles.py\"";
        lab.shell.run(&format!("python3 -B {script} TroubleTest.test_{name}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "long: takes minutes"]
fn mistakes_and_a_second_operator_create_no_second_cluster() -> anyhow::Result<()> {
    trouble("first_start", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn lost_disks_are_formatted_only_on_request() -> anyhow::Result<()> {
    trouble("lost_disks", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn a_dead_machine_retires_and_its_id_stays_unused() -> anyhow::Result<()> {
    trouble("retirements", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn the_controllers_of_a_secure_cluster_follow_the_inventory() -> anyhow::Result<()> {
    trouble("controllers", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn a_roll_refuses_stops_and_resumes() -> anyhow::Result<()> {
    trouble("rolls", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn a_secure_cluster_runs_with_odd_names() -> anyhow::Result<()> {
    trouble("secure_cluster_with_odd_names", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn the_authority_is_replaced_on_all_machines() -> anyhow::Result<()> {
    trouble("authority", &[])
}

#[test]
#[ignore = "long: takes minutes"]
fn nodes_become_units_where_systemd_runs() -> anyhow::Result<()> {
    trouble("systemd_units", &["systemd-analyze"])
}
