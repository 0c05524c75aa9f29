//! The Debian package, its units and its man pages.

mod machine;
mod manual;
mod notifications;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{bin_dir, repository};
use odradek_tests::install::tool;
use odradek_tests::process::run_ok;

use self::machine::PrivateMachine;
use super::archives::{package, portable_package};
use crate::administration::guide::{GuidePage, GuideReader};

const LIMIT: Duration = Duration::from_secs(900);
const UNITS: [&str; 3] = ["odradek-controller", "odradek-broker", "odradek-console"];

#[test]
fn the_units_are_valid_and_hardened() -> anyhow::Result<()> {
    let Some(analyze) = tool("systemd-analyze") else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    // `verify` requires the programs, and the path of a clone may contain characters that a unit would have to escape.
    std::os::unix::fs::symlink(bin_dir(), dir.path().join("bin"))?;
    let mut units: Vec<PathBuf> = Vec::new();
    for unit in UNITS.map(|name| format!("{name}.service")) {
        let text = fs::read_to_string(repository().join("deploy/packaging/debian").join(&unit))?;
        fs::write(dir.path().join(&unit), text.replace("/usr/bin/", &format!("{}/bin/", dir.path().display())))?;
        units.push(dir.path().join(unit));
    }
    let analyse = |arguments: &[&str]| {
        let mut command = Command::new(&analyze);
        command.args(arguments).args(&units);
        run_ok(command, LIMIT)
    };
    // Unknown settings only warn. Older versions of libseccomp lack `cachestat`.
    let warnings = analyse(&["verify", "--man=no"])?;
    ensure!(!warnings.lines().any(|line| line.contains("odradek-") && !line.contains("cachestat")), "{warnings}");
    // An exposure of at most 2 of 10.
    analyse(&["security", "--offline=true", "--threshold=20", "--no-pager"]).map(drop)
}

#[test]
#[ignore = "long: builds packages"]
fn the_package_is_installed_run_upgraded_and_purged_under_systemd() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let Some(machine) = PrivateMachine::boot(dir.path())? else { return Ok(()) };
    package("deb", dir.path());
    live_through(&machine)
}

#[test]
#[ignore = "long: builds packages"]
fn the_portable_package_passes_lintian_and_runs() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = portable_package("deb", dir.path());
    if let Some(lintian) = tool("lintian") {
        lint(&lintian, &path)?;
    }
    PrivateMachine::boot(dir.path())?.map_or(Ok(()), |machine| live_through(&machine))
}

fn lint(lintian: &Path, package: &Path) -> anyhow::Result<()> {
    let mut command = Command::new(lintian);
    command.args(["--no-cfg", "--allow-root", "--fail-on", "error,warning"]).arg(package);
    run_ok(command, LIMIT).map(drop)
}

/// Follows the guide, and checks each state between its sections.
fn live_through(machine: &PrivateMachine) -> anyhow::Result<()> {
    let page = GuidePage::read("installing.md")?;
    let mut shell = machine.shell()?;
    let shell = &mut shell;
    let lived = (|| {
        shell.follow(&page.section("Install the package")?)?;
        check_fresh_installation(shell)?;
        shell.follow(&page.section("Start the services")?)?;
        check_confined_services(shell)?;
        add_disk(shell, &page.section("Add a disk to the service")?)?;
        upgrade(shell, &page.section("Upgrade the package")?)?;
        check_removed_broker_stays_down(shell)?;
        remove(shell, &page.section("Remove the package")?)
    })();
    lived.with_context(|| format!("the journal:\n{}", machine.journal()))
}

/// Compares the words that a command prints.
fn expect(shell: &mut GuideReader, command: &str, expected: &str) -> anyhow::Result<()> {
    let printed = shell.run(command)?.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(printed == expected, "{command}\n printed: {printed}\nexpected: {expected}");
    Ok(())
}

/// The command that prints one property of each unit.
fn show(property: &str, units: &[&str]) -> String {
    format!("systemctl show --value --property {property} {}", units.join(" "))
}

fn check_fresh_installation(shell: &mut GuideReader) -> anyhow::Result<()> {
    expect(shell, &show("ActiveState", &UNITS), "inactive inactive inactive")?;
    expect(shell, &show("UnitFileState", &UNITS), "disabled disabled disabled")?;
    expect(shell, "dpkg --verify odradek; ls -A /var/lib/odradek", "")?;
    expect(shell, "stat -c %U:%G:%a /var/lib/odradek /etc/odradek", "odradek:odradek:750 root:odradek:750")?;
    expect(shell, "stat -c %U:%G:%a /etc/odradek/* | sort -u", "root:odradek:640")?;
    shell.run(
        "cd /usr/share && ls man/man1/odradek{,-console}.1.gz man/man8/odradek-{broker,controller}.8.gz \
         bash-completion/completions/odradek zsh/vendor-completions/_odradek fish/vendor_completions.d/odradek.fish && cd /mnt",
    )?;
    // A start before the format fails once, and formats nothing.
    let nodes = &UNITS[..2];
    shell.run("if systemctl start odradek-controller odradek-broker; then false; fi")?;
    expect(shell, &show("ExecMainStatus", nodes), "78 78")?;
    expect(shell, &show("SubState", nodes), "failed failed")?;
    expect(shell, &format!("{} | grep -c 'not formatted'", show("StatusText", nodes)), "2")?;
    expect(shell, "find /var/lib/odradek -name meta.properties", "")
}

fn check_confined_services(shell: &mut GuideReader) -> anyhow::Result<()> {
    for unit in UNITS {
        shell.run(&format!("pid=$({})", show("MainPID", &[unit])))?;
        let facts = "stat -c %U /proc/$pid; grep -E '^(CapBnd|NoNewPrivs|Seccomp):' /proc/$pid/status";
        expect(shell, facts, "odradek CapBnd: 0000000000000000 NoNewPrivs: 1 Seccomp: 2")?;
        shell.run("if touch /proc/$pid/root/srv/file; then false; fi")?;
    }
    expect(shell, &format!("{} | cut -d: -f1", show("StatusText", &UNITS[1..])), "serving serving")?;
    let request = r"printf 'GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n'";
    let status = format!("({request} >&7; head -n 1 <&7) 7<>/dev/tcp/127.0.0.1/9191");
    expect(shell, &status, "HTTP/1.1 200 OK")?;
    // One broker suffices for groups.
    shell.run("odradek group reset-offsets readers --topic greetings --to-earliest --execute").map(drop)
}

fn add_disk(shell: &mut GuideReader, section: &GuidePage) -> anyhow::Result<()> {
    let drop_in = section.blocks_of("ini").concat();
    let dir = "/etc/systemd/system/odradek-broker.service.d";
    shell.run(&format!("mkdir {dir} && printf %s '{drop_in}' >{dir}/override.conf && systemctl daemon-reload"))?;
    shell.follow(section)?;
    shell.run("odradek topic create spread --partitions 8 && echo far | odradek produce spread")?;
    shell.run("ls -d /srv/disk1/odradek/spread-*")?;
    expect(shell, "odradek consume greetings --from earliest --exit-at-end", "hello")
}

fn upgrade(shell: &mut GuideReader, section: &GuidePage) -> anyhow::Result<()> {
    let state = format!("{}; cat /etc/odradek/*; stat -c %U:%G:%a /etc/odradek/*", show("MainPID", &UNITS));
    let before = shell.run(&state)?;
    // The test has only one version of the package.
    shell.replace("install --yes ./", "install --yes --reinstall ./");
    shell.follow(section)?;
    ensure!(shell.run(&state)? == before, "the upgrade has restarted a service or changed a config");
    shell.run(&format!("readlink /proc/$({})/exe | grep deleted", show("MainPID", &["odradek-broker"])))?;
    // The profiler needs its system calls, and the symbols of a program that was replaced.
    let load = "odradek perf produce spread --records 6000 --record-bytes 100 --throughput 4000 --linger-ms 0";
    let report = "rm -f /tmp/report.tar.gz; odradek report /tmp/report.tar.gz --stack-seconds 1";
    let stacks = "tar -xOf /tmp/report.tar.gz --wildcards '*broker-1/stacks.folded' | grep -c ';odradek_broker::'";
    shell.run(&format!("until {load} & {report}; wait; {stacks}; do :; done"))?;
    shell.run("systemctl restart odradek-console odradek-broker odradek-controller && odradek wait --in-sync")?;
    expect(shell, "odradek consume greetings --from earliest --exit-at-end", "hello")
}

fn check_removed_broker_stays_down(shell: &mut GuideReader) -> anyhow::Result<()> {
    let broker = ["odradek-broker"];
    shell.run("odradek broker unregister 1 --force --admin 127.0.0.1:9093")?;
    shell.run("while systemctl is-active --quiet odradek-broker; do sleep 0.05; done")?;
    shell.run(&format!("while [[ $({}) == deactivating ]]; do sleep 0.05; done", show("ActiveState", &broker)))?;
    expect(shell, &format!("{}; {}", show("SubState", &broker), show("ExecMainStatus", &broker)), "failed 78")?;
    shell.run("systemctl start odradek-broker").map(drop)
}

fn remove(shell: &mut GuideReader, section: &GuidePage) -> anyhow::Result<()> {
    shell.run("dpkg --remove odradek")?;
    expect(shell, &show("MainPID", &UNITS), "0 0 0")?;
    shell.run("test ! -e /usr/bin/odradek && grep disk1 /etc/odradek/broker.properties && journalctl --sync")?;
    let stops = "journalctl --output cat | grep -oE '(broker|controller)[.]stopped' | tail -n 2";
    expect(shell, stops, "broker.stopped controller.stopped")?;
    expect(shell, "journalctl --output cat | sed -n /stop_timed_out/p", "")?;
    let data = "find /var/lib/odradek /srv/disk1 -type f -printf '%p %u %s\\n' | sort";
    let before = shell.run(data)?;
    ensure!(before.contains("greetings-0"), "{before}");
    shell.follow(section)?;
    ensure!(shell.run(data)? == before, "the purge has changed the data");
    let leftovers = "find /etc /var/lib/systemd -name 'odradek*' ! -name '*.service.d'; dpkg-statoverride --list | sed -n /odradek/p";
    expect(shell, leftovers, "")
}
