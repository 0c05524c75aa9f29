"""A cluster of three brokers and three controllers, and a Prometheus that watches it with the shipped rules.

The ports are fixed and the disks are mounted, so this needs namespaces of its own.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import signal
import socket
import struct
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

# The rules run this many times faster than they are shipped.
SPEED = 30
LIMIT_SECONDS = 240
DISK_BYTES = 256 << 20
IDS = (1, 2, 3)
SIOCSIFFLAGS, IFF_UP = 0x8914, 1

BROKER = f"""
offsets.topic.num.partitions=1
transaction.state.log.num.partitions=1
share.coordinator.state.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
log.retention.check.interval.ms=1000
log.cleaner.backoff.ms=500
odradek.network.threads=1
odradek.group.lag.interval.ms=500
odradek.scrub.interval.ms=5000
remote.log.storage.system.enable=true
odradek.remote.max.loss.ms={3_600_000 // SPEED}
"""


def accelerated(rules: str) -> str:
    """Shortens the rules' durations, their forecasts, and their thresholds for the age of uploads and backups."""
    units = {"m": 60, "h": 3600, "d": 86400}
    rules = re.sub(
        r"(for: |offset |\[)(\d+)([mhd])\b", lambda it: f"{it[1]}{int(it[2]) * units[it[3]] // SPEED}s", rules
    )
    return re.sub(r"\b(1800|3600)\b", lambda it: str(int(it[1]) // SPEED), rules)


def until[T](what: str, attempt: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + LIMIT_SECONDS
    failure = None
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except (OSError, subprocess.CalledProcessError) as error:
            failure = error
        time.sleep(0.2)
    raise TimeoutError(f"{what}: not after {LIMIT_SECONDS} s (last error: {failure})")


def port(broker: int) -> int:
    return 9090 + broker


@dataclass
class Node:
    id: int
    home: Path
    program: Path
    process: subprocess.Popen[bytes] | None = None

    @property
    def target(self) -> str:
        return f"127.0.0.1:{9400 + self.id}"

    @property
    def pid(self) -> int:
        assert self.process
        return self.process.pid

    def start(self) -> None:
        command = [str(self.program), "container", "--config", str(self.home / "server.properties")]
        environment = {"PATH": os.environ["PATH"], "CLUSTER_ID": "q1Sh-9_ISia_zwGINzRvyQ"}
        with (self.home / "log").open("ab") as log:
            self.process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        self.process.wait()

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        os.kill(self.pid, signal.SIGSTOP)
        yield
        os.kill(self.pid, signal.SIGCONT)

    def segment(self, partition: str, offset: int = 0) -> Path:
        return next(self.home.glob(f"disk*/data/{partition}/{offset:020}.log"))


class Stage:
    def __init__(self, is_combined: bool, home: Path, program: Path, rules: Path) -> None:
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", IFF_UP))
        self.home, self.program, self.store = home, program, home / "store"
        self.rules = accelerated(rules.read_text())
        self.brokers = {id: Node(id, home / f"node-{id}", program) for id in IDS}
        separate = {id: Node(100 + id, home / f"node-{100 + id}", program) for id in IDS}
        self.controllers = self.brokers if is_combined else separate
        self.nodes = [*self.brokers.values(), *([] if is_combined else separate.values())]
        self.store.mkdir()
        for node in self.nodes:
            node.home.mkdir()
            (node.home / "server.properties").write_text(self._config(node))
            node.start()

    def _config(self, node: Node) -> str:
        voters = ",".join(f"{one.id}@127.0.0.1:{9200 + one.id}" for one in self.controllers.values())
        lines = [f"node.id={node.id}", f"controller.quorum.voters={voters}", f"odradek.metrics.listener={node.target}"]
        lines += ["controller.listener.names=CONTROLLER"]
        listeners = {}
        if node in self.brokers.values():
            listeners["broker"] = f"PLAINTEXT://127.0.0.1:{port(node.id)}"
            # The last broker has a second disk, which it can lose.
            disks = [node.home / name for name in ("disk", "disk2")[: 2 if node.id == IDS[-1] else 1]]
            for disk in disks:
                disk.mkdir()
                subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "disk", disk], check=True)
            lines += [BROKER, f"log.dirs={','.join(f'{disk}/data' for disk in disks)}"]
            lines += [
                f"odradek.remote.url=file://{self.store}",
                f"odradek.registry.listener=127.0.0.1:{8080 + node.id}",
            ]
        if node in self.controllers.values():
            listeners["controller"] = f"CONTROLLER://127.0.0.1:{9200 + node.id}"
            lines += [f"metadata.log.dir={node.home}/metadata", "odradek.balance.mode=repair"]
            lines += [f"odradek.balance.absence.ms={1_800_000 // SPEED}"]
        return "\n".join(
            [*lines, f"process.roles={','.join(listeners)}", f"listeners={','.join(listeners.values())}\n"]
        )

    def odradek(self, line: str) -> str:
        brokers = ",".join(f"127.0.0.1:{port(id)}" for id in IDS)
        command = [str(self.program), "-b", brokers, "--timeout=60", *line.split()]
        # Without a terminal, no command asks for confirmation.
        return subprocess.check_output(command, text=True, stdin=subprocess.DEVNULL, start_new_session=True)

    def start_prometheus(self, program: Path) -> None:
        self.discover(self.nodes)
        (self.home / "alerts.yml").write_text(self.rules)
        job = {"job_name": "odradek", "file_sd_configs": [{"files": ["targets.json"], "refresh_interval": "1s"}]}
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = self.home / "prometheus.yml"
        config.write_text(json.dumps({"global": intervals, "rule_files": ["alerts.yml"], "scrape_configs": [job]}))
        flags = [
            f"--config.file={config}",
            f"--storage.tsdb.path={self.home}/tsdb",
            "--web.listen-address=127.0.0.1:9090",
        ]
        with (self.home / "prometheus.log").open("wb") as log:
            subprocess.Popen([str(program), *flags], stdout=log, stderr=log)
        until("all targets", lambda: len(self.query("up == 1")) == len(self.nodes))

    def discover(self, nodes: list[Node]) -> None:
        (self.home / "targets.json").write_text(json.dumps([{"targets": [node.target]} for node in nodes]))

    def query(self, expression: str) -> list[dict[str, str]]:
        """Returns the labels of the series in the result."""
        url = f"http://127.0.0.1:9090/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
            return [series["metric"] for series in json.load(response)["data"]["result"]]

    def firing(self, seconds: int | None = None) -> set[str]:
        """Returns the alerts that fire now, or that have fired within these seconds."""
        alerts = self.query('ALERTS{alertstate="firing"}' + (f"[{seconds}s]" if seconds else ""))
        return {labels["alertname"].removeprefix("Odradek") for labels in alerts}

    @contextlib.contextmanager
    def fault(self, *alerts: str, meanwhile: Callable[[], object] = lambda: None) -> Iterator[None]:
        """Checks that the alerts are silent, and that each fires after the body has staged the fault."""
        until(f"the silence of {alerts}", lambda: self.firing().isdisjoint(alerts))
        began = time.monotonic()
        yield
        missing = set(alerts)

        def have_fired() -> bool:
            meanwhile()
            missing.difference_update(self.firing(max(1, int(time.monotonic() - began))))
            return not missing

        try:
            until("the alerts", have_fired)
        finally:
            print(f"{alerts} after {time.monotonic() - began:.0f} s; missing: {missing or 'none'}", flush=True)
