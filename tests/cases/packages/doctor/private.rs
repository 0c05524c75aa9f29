//! Faults that need a machine of the test's own: mounts, limits, a resolver, a network. The guide's page runs there too.
//!
//! The machine consists of namespaces. It is called kafka1, has the address 10.9.0.1, and has no way to any other network.

use std::process::Command;

use anyhow::Context;
use odradek_tests::cluster::{Permit, bin_dir, repository};
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::process::run_ok;

use super::{LIMIT, Verdict};
use crate::administration::guide::{GuidePage, GuideReader, reader_bash};

const UNSHARE: [&str; 6] = ["unshare", "--map-root-user", "--net", "--uts", "--pid", "--mount-proc"];

/// Packets to 10.9.0.2 go to a card that nobody has, as behind a firewall that drops them.
const SET_UP: &str = r#"
echo kafka1 > /proc/sys/kernel/hostname || hostname kafka1
printf '127.0.0.1 localhost\n10.9.0.1 kafka1\n10.9.0.1 both\n::1 both\n' > .hosts
printf 'nameserver 127.0.0.1\noptions timeout:30 attempts:5\n' > .resolv.conf
echo 'hosts: files' > .nsswitch.conf
for file in hosts resolv.conf nsswitch.conf; do mount --bind ".$file" "/etc/$file"; done
for dir in /run/nscd /etc/odradek; do if [ -d $dir ]; then mount -t tmpfs none $dir; fi; done
"$IP" link set lo up
"$IP" link add own type veth peer name other
"$IP" address add 10.9.0.1/24 dev own
"$IP" link set own up
"$IP" link set other up
"$IP" neighbour add 10.9.0.2 lladdr 02:00:00:00:00:02 dev own
unset container KUBERNETES_SERVICE_HOST
"#;

const BROKER: &str = r"printf '%s\n' node.id=1 controller.quorum.voters=101@kafka1:9093 log.dirs=$PWD/data listeners=PLAINTEXT://:9092 > broker.properties";

struct PrivateMachine {
    shell: GuideReader,
    dir: tempfile::TempDir,
    _permit: Permit,
}

impl PrivateMachine {
    /// `None` has logged the skip.
    fn start() -> anyhow::Result<Option<Self>> {
        let Some(ip) = tool("ip") else { return Ok(None) };
        let wrapper = [&UNSHARE[..], &["--kill-child"]].concat();
        let mut probe = Command::new(wrapper[0]);
        probe.args(&wrapper[1..]).args(["unshare", "--map-user=1000"]).arg("true");
        if !is_permitted(|| run_ok(probe, LIMIT).map(drop)) || !has("python3") {
            return Ok(None);
        }
        let permit = Permit::take();
        let dir = tempfile::tempdir()?;
        let path = format!("{}:{}", std::path::absolute(bin_dir())?.display(), std::env::var("PATH")?);
        let mut bash = reader_bash(&wrapper);
        bash.current_dir(dir.path()).env("PATH", path).env("IP", ip).env("REPOSITORY", repository());
        let mut shell = GuideReader::start(bash)?;
        shell.set_limit(LIMIT);
        shell.run(SET_UP)?;
        Ok(Some(Self { shell, dir, _permit: permit }))
    }

    /// Runs a command that ends with a call of `odradek doctor`, in a subshell.
    fn examine(&mut self, command: &str) -> anyhow::Result<Verdict> {
        let printed = self.shell.run(&format!("({command} --output json) && echo 0 || echo $?"))?;
        let (output, code) = printed.trim_end().rsplit_once('\n').with_context(|| format!("{command}: {printed}"))?;
        Verdict::parse(code.parse()?, output)
    }

    fn broker_with(&mut self, arguments: &str) -> anyhow::Result<Verdict> {
        self.examine(&format!("odradek doctor --config broker.properties {arguments}"))
    }
}

#[test]
fn mounts_limits_and_ports() -> anyhow::Result<()> {
    let Some(mut machine) = PrivateMachine::start()? else { return Ok(()) };
    machine.shell.run(BROKER)?;
    machine.examine("odradek doctor")?.errors(&[]).passes("kafka1 is 10.9.0.1");
    machine.broker_with("")?.errors(&[]).lacks("name.").lacks("port.");

    machine.shell.run("mkdir data && mount -t tmpfs -o size=1m,nr_inodes=50 none data")?;
    machine.broker_with("")?.errors(&[]).finds("storage.file_system", "tmpfs").finds("storage.inodes", "free inodes");
    machine.broker_with("--set log.dirs=data/a,data/b")?.finds("storage.same_disk", "data/b and data/a");
    machine.shell.run("head -c 1020000 /dev/zero > data/filler")?;
    machine.broker_with("")?.errors(&["storage.space"]);
    machine.shell.run("rm data/filler && mount -o remount,bind,ro data")?;
    machine.broker_with("")?.errors(&["storage.read_only"]);
    machine.shell.run("umount data && chmod 500 data")?;
    let as_user = "unshare --map-user=1000 odradek doctor --config broker.properties --set listeners=PLAINTEXT://:443";
    machine.examine(as_user)?.errors(&["storage.access", "port.privileged"]);

    let limited =
        machine.examine("ulimit -n 256 -f 1000; odradek doctor --config broker.properties --partitions 500")?;
    limited.errors(&["limit.file_size"]).finds("limit.connections", "256").finds("limit.partitions", "500 partitions");
    machine.broker_with("--set listeners=PLAINTEXT://10.9.0.2:9092")?.errors(&["port.address"]);
    machine
        .shell
        .run("echo 9000 9999 > /proc/sys/net/ipv4/ip_local_port_range; echo 16 > /proc/sys/net/core/somaxconn")?;
    machine.broker_with("")?.finds("port.ephemeral", "9000 to 9999").finds("kernel.backlog", "to 16");
    Ok(())
}

#[test]
fn resolvers_and_firewalls_end_within_the_timeout() -> anyhow::Result<()> {
    let Some(mut machine) = PrivateMachine::start()? else { return Ok(()) };
    let examples = r#"odradek doctor --config "$REPOSITORY/deploy/config/controller.properties""#;
    let examples = machine.examine(&format!("{examples} --set metadata.log.dir=$PWD/data"))?;
    examples.errors(&[]).finds("name.example", "controller2.example.com").lacks("config.").lacks("name.unresolved");

    machine.shell.run(BROKER)?;
    machine.shell.run(
        r#"python3 "$REPOSITORY/tests/cases/packages/doctor/resolver.py"; echo 'hosts: files dns' > .nsswitch.conf"#,
    )?;
    let voters = "--set controller.quorum.voters=101@slow.test:9093,102@absent.test:9093,103@kafka1:9093";
    machine
        .broker_with(&format!("{voters} --timeout 60"))?
        .finds("name.slow", "slow.test")
        .finds("name.unresolved", "absent.test");
    // Without the deadline, these lookups would take longer than the shell's limit.
    let silent = machine.broker_with("--set listeners=PLAINTEXT://silent.test:9092 --timeout 0.5")?;
    silent.finds("name.unresolved", "silent.test got no response");
    let silent = machine.examine("odradek doctor client -b silent.test:9092 --timeout 0.5")?;
    silent.errors(&["client.lookup"]).finds("client.lookup", "no response");
    machine.examine("odradek doctor client -b 10.9.0.2:9092 --timeout 2")?.finds("client.connect", "a firewall");
    Ok(())
}

#[test]
fn the_guide_runs_as_printed() -> anyhow::Result<()> {
    let Some(mut machine) = PrivateMachine::start()? else { return Ok(()) };
    machine.shell.replace("/home/you", machine.dir.path());
    machine.shell.follow_if(&GuidePage::read("doctor.md")?, |command| !command.starts_with("kill $(jobs"))?;

    // The page leaves a healthy cluster. Its listener has no host, so it serves both addresses of a name.
    machine.examine("odradek doctor client -b both:9092 --timeout 60")?.errors(&[]);
    machine.shell.run("kill -9 $!; wait $! || true")?;
    let listeners = "listeners=PLAINTEXT://10.9.0.1:9092,LOCAL://127.0.0.1:9094 \
        advertised.listeners=PLAINTEXT://localhost:9094,LOCAL://localhost:9094 \
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,LOCAL:PLAINTEXT";
    machine.shell.run(&format!("printf '%s\\n' {listeners} >> broker.properties"))?;
    machine.shell.run("odradek-broker --config broker.properties 2> broker.log &")?;
    machine.shell.run("until odradek -b kafka1:9092 broker ls | grep localhost; do sleep 0.05; done")?;
    let local = machine.examine("odradek doctor client -b kafka1:9092 --timeout 60")?;
    local.errors(&[]).finds("client.loopback", "works only because");
    if machine.shell.run(r#""$IP" -6 address show dev lo"#)?.contains("::1") {
        let verdict = machine.examine("odradek doctor client -b both:9092 --timeout 60")?;
        verdict.errors(&[]).finds("client.first_address", "[::1]:9092 refuses");
    }
    Ok(())
}
