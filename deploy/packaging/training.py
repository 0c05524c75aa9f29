"""The training of `deploy/package`: runs usual loads on instrumented programs, and merges what they have counted.

Code that no load reaches is optimised for size. A load that matters to users therefore belongs here.
"""

from __future__ import annotations

import contextlib
import os
import random
import shlex
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .architectures import Architecture
from .tools import PackageError, note, run

# Requests pass through these crates. The others would only lose by the training.
CRATES = (
    "odradek-broker",
    *(f"odradek-broker-{name}" for name in ("core", "replica", "storage")),
    *(f"odradek-{name}" for name in ("common", "metadata", "node", "records", "tls", "wire")),
)
PROGRAMS = ("odradek", "odradek-broker", "odradek-controller")
PROFILE_MAGIC = b"\xfflprofi\x81"
# The ports of `deploy/cluster` lie within this distance of its first one.
PORTS = 310
KEYED_LINES = "".join(f"key-{number % 5000}:value {number}\n" for number in range(200_000)).encode()
# Small segments, so that logs roll, and a cleaner that does not wait.
SETTINGS = ("log.segment.bytes=16777216", "log.cleaner.backoff.ms=500", "group.initial.rebalance.delay.ms=0")


@dataclass(frozen=True)
class TrainingChoice:
    """Without any of these, the programs are trained if this machine can do that."""

    is_required: bool
    is_refused: bool
    profile: Path | None

    def merger(self, sysroot: str, arch: Architecture) -> str | None:
        """The llvm-profdata for a training, if there is to be one. Only that of the compiler's own LLVM reads its counts."""
        if self.is_refused:
            return None
        named = os.environ.get("LLVM_PROFDATA")
        found = shutil.which(named or f"{sysroot}/lib/rustlib/{arch.target}/bin/llvm-profdata")
        if self.profile:
            if found:
                # The compiler only warns of a file that is cut off.
                run([found, "show", self.profile])
            return None
        if not arch.is_native:
            note(f"the programs are not trained, as that needs a machine with {arch.name}; --profile takes its profile")
            return None
        if not found:
            remedy = (
                "needs llvm-profdata: run `rustup component add llvm-tools`, "
                "or set LLVM_PROFDATA to that of the LLVM which `rustc -vV` names"
            )
            if self.is_required or named:
                raise PackageError(f"the training {remedy}")
            note(f"the programs are not trained, so brokers need more processor time. A training {remedy}")
        return found


def is_profile(path: Path) -> bool:
    """The compiler only warns of a file that is none, and then builds untrained programs."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        return file.read(len(PROFILE_MAGIC)) == PROFILE_MAGIC
    return False


def train(root: Path, programs: Path, merger: str, profile: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="training-", dir=profile.parent) as scratch:
        counts = Path(scratch, "counts")
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("ODRADEK_")},
            "HOME": scratch,
            "ODRADEK_BIN_DIR": str(programs),
            "LLVM_PROFILE_FILE": str(counts / "%m.profraw"),
        }
        for name, flags in (("plain", []), ("secure", ["--secure"])):
            note(f"training on a {name} cluster")
            with cluster(root, Path(scratch, name), environment, flags) as trained:
                trained.write_and_read()
                trained.use_groups_and_restart()
        run([merger, "merge", f"--output={profile}", counts])


class TrainingCluster:
    def __init__(self, script: Path, directory: Path, environment: dict[str, str]) -> None:
        self.script = script
        self.directory = directory
        self.environment = environment

    def manage(self, *words: str) -> None:
        run([self.script, *words, "--dir", self.directory], env=self.environment)

    def command(self, line: str) -> list[str]:
        places = dict(word.split("=", 1) for word in shlex.split((self.directory / "env").read_text(encoding="utf-8")))
        login = ["--command-config", places["COMMAND_CONFIG"]] if "COMMAND_CONFIG" in places else []
        program = os.path.join(self.environment["ODRADEK_BIN_DIR"], "odradek")
        return [program, *line.split(), "--bootstrap", places["BOOTSTRAP"], *login]

    def odradek(self, line: str, lines: bytes = b"") -> None:
        run(self.command(line), env=self.environment, input=lines, stdout=subprocess.DEVNULL)

    def write_and_read(self) -> None:
        for topic, replicas in (("alone", 1), ("replicated", 3)):
            self.odradek(f"topic create {topic} -p 6 -r {replicas} -c min.insync.replicas={min(replicas, 2)}")
            produce = f"perf produce {topic} --record-bytes 100"
            self.odradek(f"{produce} --records 30000 --batch-bytes 200 --linger-ms 0")
            self.odradek(f"{produce} --records 5000 --batch-bytes 200 --linger-ms 0 --acks 1")
            self.odradek(f"{produce} --records 300000 --batch-bytes 4096")
            self.odradek(f"{produce} --records 500000 --batch-bytes 65536")
            for codec in ("gzip", "snappy", "lz4", "zstd"):
                self.odradek(f"{produce} --records 50000 --compression {codec}")
            self.odradek(f"perf e2e {topic} --records 5000")
            self.odradek(f"perf e2e {topic} --records 2000 --record-bytes 60000")
            self.odradek(f"perf consume {topic}")
            self.odradek(f"perf consume {topic} --partition-bytes 8192")

    def use_groups_and_restart(self) -> None:
        self.odradek("topic create keyed -p 3 -r 3 -c cleanup.policy=compact -c segment.bytes=1048576")
        self.odradek("produce keyed --key-separator : --header source=training", KEYED_LINES)
        self.odradek("topic create wide -p 1000 -r 3")
        self.odradek("perf produce wide --records 50000 --record-bytes 100 --batch-bytes 1000")
        for topic in ("keyed", "wide"):
            self.odradek(f"consume {topic} --group training --from earliest --exit-at-end")
        self.manage("restart", "broker-1")


@contextlib.contextmanager
def cluster(root: Path, directory: Path, environment: dict[str, str], flags: list[str]) -> Iterator[TrainingCluster]:
    """The nodes write their counts when they stop."""
    trained = TrainingCluster(root / "deploy/cluster", directory, environment)
    settings = [word for setting in SETTINGS for word in ("--set", setting)]
    try:
        trained.manage("up", "--controllers", "1", "--no-console", "--port", str(free_ports()), *settings, *flags)
        yield trained
    finally:
        if (directory / "cluster").exists():
            trained.manage("down")


def free_ports() -> int:
    """Returns the first of a range of free ports, below those that the kernel hands out."""
    for first in random.sample(range(20_000, 32_000, PORTS), 20):
        with contextlib.suppress(OSError):
            for port in range(first, first + PORTS):
                socket.create_server(("127.0.0.1", port)).close()
            return first
    raise PackageError(f"the training needs {PORTS} free ports in a row between 20000 and 32000")
