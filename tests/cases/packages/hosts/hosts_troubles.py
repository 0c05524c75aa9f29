"""deploy/hosts with lost disks, mistakes, interrupts and security. Runs inside `lab enter`, one test in each lab."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
HOSTS = str(HERE.parents[3] / "deploy/hosts")
MACHINES = Path("/run/lab/machines")
SECURE = "[all]\nuser = odradek\ndisks = /srv/disk1, /srv/disk2\n"
ALL = SECURE + "secure = no\n"
THREE = "[host node1]\n[host node2]\n[host node3]\n"


def run(*words: str, code: int = 0, stdin: str = "") -> str:
    done = subprocess.run(words, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    print("$", *words, "\n" + done.stdout, flush=True)
    assert done.returncode == code and "Traceback" not in done.stdout, f"exit code {done.returncode}, not {code}"
    return done.stdout


def hosts(line: str, code: int = 0) -> str:
    return run(HOSTS, *line.split(), code=code)


def describe(text: str) -> None:
    Path("hosts.ini").write_text(text)


def create(text: str) -> str:
    describe(text)
    hosts("install a.tar.gz")
    return hosts("up")


def reinstall(host: str) -> None:
    for command in ("power-off", "reinstall", "power-on"):
        run("lab", command, host)


def formatted() -> dict[Path, str]:
    return {path: path.read_text() for path in MACHINES.glob("*/srv/**/meta.properties")}


def starts() -> dict[Path, str]:
    return {path: path.read_text() for path in MACHINES.glob("*/srv/*/*/started.process")}


class TroubleTest(unittest.TestCase):
    def setUp(self) -> None:
        os.chdir(tempfile.mkdtemp())
        run("lab", "archive", "a.tar.gz", "first")
        os.environ["BOOTSTRAP"] = "node1:9092,node2:9092,node3:9092"

    def refused(self, line: str, expected: str, code: int = 1) -> None:
        before = formatted()
        self.assertIn(expected, hosts(line, code))
        self.assertEqual(formatted(), before)

    def test_first_start(self) -> None:
        describe(ALL + THREE)
        self.refused("up", "no programs are installed")
        Path("cut.tar.gz").write_bytes(Path("a.tar.gz").read_bytes()[:100])
        self.refused("install cut.tar.gz", "it is damaged", 2)
        run("lab", "power-off", "node3")
        self.refused("install a.tar.gz", "is installed on node1, node2")
        self.refused("up", "no cluster is made while a host cannot be used")
        run("lab", "power-on", "node3")
        Path("strict").write_text("UserKnownHostsFile /dev/null\n")
        self.refused("-F strict plan", "Host key verification failed")
        describe(ALL + THREE + "[host again]\nssh = 192.0.2.1\n")
        self.refused("up", "are one machine")
        describe(ALL + "num.partitions = many\n" + THREE)
        self.refused("up", "num.partitions")
        describe(ALL + THREE + "disks = /srv/absent\n")
        self.refused("up", "the disk /srv/absent does not exist")

        describe(ALL + THREE)
        both = [subprocess.Popen([HOSTS, "up"], stdout=subprocess.PIPE, text=True) for _ in range(2)]
        said = "".join(process.communicate()[0] for process in both)
        self.assertEqual(([process.returncode for process in both], said.count("is created")), ([0, 0], 1))
        with subprocess.Popen([HOSTS, "logs", "broker-1", "--follow"], stdout=subprocess.PIPE, text=True) as following:
            assert following.stdout
            self.assertIn("node.started", following.stdout.readline())
            following.send_signal(signal.SIGINT)
        while not subprocess.run("grep -qsx tail /proc/[0-9]*/comm", shell=True, check=False).returncode:
            time.sleep(0.1)
        hosts("down")
        describe("[all]\nuser = odradek\ndir = /srv/disk1/other\n" + THREE)
        self.refused("up", "node1 has a cluster in /srv/odradek")
        describe(ALL + THREE)
        before = formatted()
        self.assertIn("Repeat with --execute", hosts("down --wipe"))
        self.assertEqual(formatted(), before)
        hosts("down --wipe --execute")
        self.assertEqual(formatted(), {})
        self.refused("status", "there is no cluster")

    def test_lost_disks(self) -> None:
        create(ALL + THREE + "[host node4]\n")
        run("odradek", "topic", "create", "orders", "--partitions", "4")
        run("lab", "write", "orders")

        before = formatted()
        reinstall("node4")
        self.assertIn("broker-4 on node4 is started", hosts("up"))
        self.assertEqual(formatted(), before)

        hosts("down broker-4")
        disk = MACHINES / "node4/srv/disk2/odradek-broker"
        disk.rename(disk.with_name("away"))
        self.refused("up", "up --replace broker-4")
        hosts("up --replace broker-4")
        hosts("down broker-4")
        disk.rename(disk.with_name("successor"))
        disk.with_name("away").rename(disk)
        self.refused("up --replace broker-4", "was replaced")
        shutil.rmtree(disk)
        disk.with_name("successor").rename(disk)
        run("lab", "power-off", "node4")
        (fstab := MACHINES / "node4/root/etc/fstab").parent.mkdir(parents=True)
        fstab.write_text("LABEL=data /srv/disk2 xfs nofail 0 2\n")
        run("lab", "power-on", "node4")
        self.refused("up --replace broker-4", "it is not mounted")
        fstab.write_text("")
        hosts("up")

        reinstall("node1")
        self.refused("up", "up --replace controller-1")
        hosts("down controller-2")
        self.refused("up controller-1 --replace controller-1", "only while all others run")
        hosts("up controller-2")
        self.assertIn("controller-1 on node1 is started", hosts("up --replace controller-1"))
        run("lab", "check-writes", "orders")

    def test_retirements(self) -> None:
        create(ALL + THREE)
        run("odradek", "topic", "create", "orders", "--partitions", "4")
        self.refused("retire broker-3", "no further broker could take one")
        describe(ALL + THREE + "[host node4]\n[host node5]\n")
        hosts("add node4 node5 --rebalance")
        run("odradek", "topic", "create", "single", "--assignment", "5")
        run("lab", "write", "orders")
        run("lab", "power-off", "node5")
        while "no leader" not in hosts("status", 1):
            time.sleep(0.1)
        self.refused("retire node5", "no running broker has all records of single-0")
        run("odradek", "topic", "delete", "single", "--execute")
        self.assertIn("node5 cannot be reached", hosts("retire node5"))

        run("lab", "power-on", "node5")
        run("ssh", "odradek@node5", "sh /srv/odradek/machine.sh boot")
        run("odradek", "broker", "wait", "--count", "5", "--timeout", "60")
        self.assertRegex(hosts("status", 1), "broker-5 +node5 +retired")
        self.assertIn("was already retired", hosts("retire node5"))
        self.refused("add node5", "retire broker-5 --wipe")
        hosts("retire node5 --wipe")
        self.assertIn("broker-6 on node5 serves", hosts("add node5"))
        describe(ALL + THREE + "[host node4]\nport = 9500\n[host node5]\n")
        self.assertIn("1 node restarted", hosts("roll"))
        self.assertIn("node4:9500", run("odradek", "broker", "list"))
        hosts("down broker-5")
        self.assertNotIn("broker-5", hosts("up") + hosts("status"))
        listed = json.loads(run("odradek", "broker", "list", "--output", "json"))["brokers"]
        self.assertEqual([broker["broker_id"] for broker in listed], [1, 2, 3, 4, 6])
        run("lab", "check-writes", "orders")

    def test_controllers(self) -> None:
        def voters() -> list[int]:
            listed = json.loads(run("odradek", "quorum", "status", "--output", "json"))["controllers"]
            return [one["controller_id"] for one in listed if one["voter"]]

        said = create(SECURE + "controllers = 1\n" + THREE)
        run("sh", "-c", next(line for line in said.splitlines() if "umask" in line))
        os.environ["ODRADEK_COMMAND_CONFIG"] = "client.properties"
        run("odradek", "topic", "create", "orders")
        run("lab", "write", "orders")
        describe(SECURE + "controllers = 5\n" + THREE)
        self.refused("up", "the cluster needs 5 controllers")

        further = "[host node4]\nroles = controller\n"
        describe(SECURE + "controllers = 3\n" + THREE + further)
        self.assertIn("up: adds a controller on node4", hosts("plan"))
        with subprocess.Popen([HOSTS, "up"], stdout=subprocess.PIPE, text=True) as growing:
            assert growing.stdout
            next(line for line in growing.stdout if "controller-2 on node2 is started" in line)
            growing.send_signal(signal.SIGINT)
        hosts("up")
        self.assertEqual(voters(), [101, 102, 103])

        run("lab", "power-off", "node4")
        self.assertIn("controller-4 on node3 votes", hosts("retire node4"))
        self.assertEqual(voters(), [101, 102, 104])
        describe(SECURE + "controllers = 1\n" + THREE.replace("[host node1]", "[host node1]\nroles = broker"))
        hosts("up")
        self.assertEqual(voters(), [102])
        self.assertEqual([path.parts[4] for path in MACHINES.glob("node[123]/srv/odradek/authority")], ["node2"])
        self.refused("retire controller-2", "cannot retire: the cluster needs 1 controller")
        run("lab", "check-writes", "orders")
        hosts("down")
        self.assertIn("1 controller and 3 brokers serve", hosts("up"))

    def test_rolls(self) -> None:
        create(ALL + THREE)
        run("odradek", "topic", "create", "orders", "--partitions", "3")
        run("odradek", "topic", "create", "pair", "--replication-factor", "2")
        run("lab", "write", "orders")
        before = starts()
        self.refused("roll --all", "a restart would interrupt pair-0")
        run("odradek", "topic", "delete", "pair", "--execute")
        describe(ALL + "num.partitions = many\n" + THREE)
        self.refused("roll", "no node is restarted")
        self.assertEqual(starts(), before)
        describe(ALL + THREE)
        hosts("down broker-2")
        self.refused("roll --all", "broker-2 on node2 does not run")
        hosts("up")

        with subprocess.Popen([HOSTS, "roll", "--all"], stdout=subprocess.PIPE, text=True) as rolling:
            assert rolling.stdout
            lines = (line for line in rolling.stdout if "restarts" in line)
            finished = [next(lines).split()[0] for _ in range(3)][:2]
            rolling.send_signal(signal.SIGINT)
        self.assertEqual(rolling.returncode, 130)
        resumed = re.findall(r"^(\S+) .*restarts", hosts("roll --all"), re.MULTILINE)
        self.assertTrue(len(resumed) in (3, 4) and not set(resumed) & set(finished), resumed)

        describe(ALL + "[brokers]\nodradek.metrics.listener = 192.0.2.200:9292\n" + THREE)
        self.refused("roll --no-doctor", "not restarted: broker-2, broker-3")
        describe(ALL + THREE + "disks = /srv/disk1, /srv/disk2, /srv/odradek\n")
        hosts("up")
        self.assertIn("1 node restarted", hosts("roll"))
        self.assertIn("/srv/odradek/odradek-broker", run("odradek", "broker", "log-dirs", "3"))
        run("lab", "check-writes", "orders")

    def test_secure_cluster_with_odd_names(self) -> None:
        rack = "r 'a' \"b\" $(c) \\d ü"
        text = f"[all]\nuser = odradek\nsecure = yes\ndir = /srv/odradek/it's $HOME; `x`\nrack = {rack}\n{THREE}"
        said = create(text + "[console]\nhost = node2\n")
        run("sh", "-c", next(line for line in said.splitlines() if "umask" in line))
        os.environ["ODRADEK_COMMAND_CONFIG"] = "client.properties"
        run("odradek", "topic", "create", "orders")
        run("lab", "write", "orders")
        describe(text + "[host node5]\n[console]\nhost = node5\n[brokers]\nlog.retention.hours = 72\n")
        said += hosts("plan") + hosts("add node5 --rebalance") + hosts("up") + hosts("roll") + hosts("retire broker-2")
        said += hosts("logs broker-4") + hosts("logs console")
        run("lab", "check-writes", "orders")
        self.assertEqual(json.loads(run("odradek", "broker", "describe", "4", "--output", "json"))["rack"], rack)
        del os.environ["ODRADEK_COMMAND_CONFIG"]
        self.assertIn("requires TLS", run("odradek", "topic", "list", code=1))
        password = re.findall(r'password="(\w+)"', Path("client.properties").read_text())[0]
        self.assertNotIn(password, said)
        self.assertEqual(list(MACHINES.glob("node5/srv/**/authority")), [])
        files = (path for path in MACHINES.glob("*/srv/odradek/*/*") if not path.is_symlink())
        self.assertEqual([path for path in files if path.stat().st_mode & 0o077], [])

    def test_authority(self) -> None:
        said = create(SECURE + THREE + "[console]\nhost = node2\n")
        copy = next(line for line in said.splitlines() if "umask" in line)
        run("sh", "-c", copy)
        os.environ["ODRADEK_COMMAND_CONFIG"] = "client.properties"
        run("odradek", "topic", "create", "orders")
        trusted = MACHINES / "node3/srv/odradek/ca.pem"
        old = trusted.read_text()
        self.assertIn("Nothing is changed", hosts("rotate-authority"))
        self.assertIn("no rotation is under way", hosts("rotate-authority --until drop --execute", code=2))
        self.assertIn("--until reissue", hosts("rotate-authority --execute"))
        run("sh", "-c", copy)
        run("lab", "write", "orders")
        hosts("down broker-3")
        self.assertIn("--until drop", hosts("rotate-authority --until reissue --execute"))
        # Another machine's directory has nothing of the rotation.
        shutil.rmtree(MACHINES / "node1/srv/odradek/authority/rotation")
        hosts("up")
        self.assertIn("refuse the old authority", hosts("rotate-authority --until drop --execute"))
        self.assertEqual(trusted.read_text().count("BEGIN"), 1)
        self.assertNotEqual(trusted.read_text().strip(), old.strip())
        hosts("up")
        hosts("roll broker-1 controller-1 --all")
        run("lab", "check-writes", "orders")

    def test_systemd_units(self) -> None:
        machine = MACHINES / "node1"
        describe(ALL + "service = systemd\n[host node1]\n")
        hosts("install a.tar.gz")
        self.refused("up", "loginctl enable-linger odradek")
        run("lab", "power-off", "node1")
        for path in ("root/run/systemd/system", "root/var/lib/systemd/linger/odradek", "home/bin"):
            (machine / path).mkdir(parents=True)
        shutil.copy(HERE / "systemctl", machine / "home/bin")
        run("lab", "power-on", "node1")
        hosts("up")
        units = sorted((machine / "home/.config/systemd/user").iterdir())
        self.assertEqual([unit.stem for unit in units], ["odradek-broker-9092", "odradek-controller-9092"])
        self.assertEqual(run("systemd-analyze", "verify", *map(str, units)), "")
        self.refused("roll --all", "--force accepts the interruption")
        self.assertIn("2 nodes restarted", hosts("roll --all --force"))
        hosts("down")
        calls = (machine / "home/systemctl.log").read_text()
        self.assertEqual((calls.count(" enable "), calls.count(" disable ")), (4, 4))
        self.assertFalse(any(unit.exists() for unit in units))


if __name__ == "__main__":
    # A run in a shell's background ignores SIGINT, and the commands that these tests interrupt would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    unittest.main()
