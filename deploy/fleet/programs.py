"""`install`: copies an archive of `deploy/package tar` to the machines.

A version's directory is named after the archive's top directory and checksum, so two builds of one release stand side by side.
"""

from __future__ import annotations

import gzip
import hashlib
import re
import secrets
import shlex
import shutil
import subprocess
import tarfile
import tempfile
import threading
import zlib
from collections import Counter
from pathlib import Path, PurePosixPath

from .machine import Machine
from .output import FleetError, UsageError, counted, say, some_of
from .placement import Node
from .survey import Fleet

PROGRAMS = ("odradek", "odradek-broker", "odradek-controller")
UNPACK_SECONDS = 900


def top_directory(path: Path) -> str:
    """Checks that the archive has the programs, and unpacks to one directory only."""
    remedy = "`deploy/package tar` builds an archive"
    try:
        with tarfile.open(path, "r:gz" if _is_compressed(path) else "r:") as archive:
            members = archive.getmembers()
    except (OSError, tarfile.TarError, EOFError, zlib.error) as error:
        reason = getattr(error, "strerror", None) or "it is damaged, or no .tar or .tar.gz"
        raise UsageError(f"cannot read {path}: {reason}; {remedy}") from None
    names = {PurePosixPath(member.name): member for member in members if PurePosixPath(member.name).parts}
    top = next((name.parts[0] for name in names), "")
    for name, member in names.items():
        if name.parts[0] != top or ".." in name.parts or not (member.isfile() or member.isdir()):
            raise UsageError(f"{path} contains {str(name)!r}, which is no plain file below one top directory; {remedy}")
    for program in PROGRAMS:
        if not re.fullmatch(r"\w[\w.+~-]*", top, re.ASCII) or PurePosixPath(top, "bin", program) not in names:
            raise UsageError(f"{path} lacks bin/{program} below its top directory; {remedy}")
    return top


def _is_compressed(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(2) == b"\x1f\x8b"


def _checksum(program: str, path: Path) -> str:
    with path.open("rb") as file:
        if program == "cksum":
            return subprocess.run(["cksum"], stdin=file, capture_output=True, check=True, text=True).stdout.split()[0]
        digest = hashlib.sha256()
        while block := file.read(1 << 20):
            digest.update(block)
        return digest.hexdigest()


class ProgramArchive:
    def __init__(self, path: Path, scratch: Path, version: str | None = None) -> None:
        self._path, self._plain, self._top = path, scratch / "plain.tar", top_directory(path)
        self._sha256, self._unpacking = _checksum("sha256sum", path), threading.Lock()
        self.version = version or f"{self._top}-{self._sha256[:8]}"

    def _payload(self, machine: Machine) -> Path:
        """A machine without gzip receives the archive uncompressed."""
        if "gzip" in machine.facts.tools or not _is_compressed(self._path):
            return self._path
        with self._unpacking:
            if not self._plain.exists():
                with gzip.open(self._path) as source, self._plain.open("wb") as target:
                    shutil.copyfileobj(source, target)
        return self._plain

    def copy_to(self, machine: Machine) -> None:
        if self.version in machine.facts.versions:
            return
        payload, upload = self._payload(machine), machine.path(f".upload.{secrets.token_hex(4)}")
        tool = "sha256sum" if "sha256sum" in machine.facts.tools else "cksum"
        checksum = self._sha256 if (tool, payload) == ("sha256sum", self._path) else _checksum(tool, payload)
        with payload.open("rb") as source:
            # Interrupted uploads are deleted first, because they may have filled the disk.
            machine.ssh.stream(f"rm -f {shlex.quote(machine.path('.upload.'))}* && cat >{shlex.quote(upload)}", source)
        flags = "-xozf" if _is_compressed(payload) else "-xof"
        machine.call("unpack", upload, self._top, self.version, tool, checksum, flags, seconds=UNPACK_SECONDS)
        machine.facts.versions.append(self.version)


def _switch(machine: Machine, version: str) -> None:
    machine.call("switch_version", version)
    machine.facts.version = version


def install(fleet: Fleet, path: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="odradek-hosts-") as scratch:
        archive = ProgramArchive(path, Path(scratch))
        fleet.lock("install")
        fleet.place()
        fleet.report_failures()
        present = [machine for machine in fleet.usable() if machine.facts.version == archive.version]

        def deliver(machine: Machine) -> None:
            archive.copy_to(machine)
            _switch(machine, archive.version)

        done = fleet.each((machine for machine in fleet.usable() if machine not in present), deliver)
    if done:
        say(f"{archive.version} is installed on {some_of(machine.name for machine in done)}")
    if present:
        say(f"{archive.version} was already installed on {some_of(machine.name for machine in present)}")
    running = [process for machine in done + present for process in machine.facts.processes.values()]
    if older := sum(process.version != archive.version for process in running):
        say(f"Another version runs in {counted(older, 'node')} until: deploy/hosts roll")


def provide(fleet: Fleet, nodes: list[Node]) -> list[Node]:
    """Copies the version of most machines to those without programs. Returns the nodes whose machines have programs."""
    bare = list(dict.fromkeys(machine for machine in map(fleet.at, nodes) if not machine.facts.version))
    versions = Counter(machine.facts.version for machine in fleet.usable() if machine.facts.version)
    if bare and not versions:
        raise FleetError("no programs are installed; run: deploy/hosts install ARCHIVE (from `deploy/package tar`)")
    if bare:
        version = versions.most_common(1)[0][0]
        source = next(machine for machine in fleet.usable() if machine.facts.version == version)
        with tempfile.TemporaryDirectory(prefix="odradek-hosts-") as scratch:
            path, directory = Path(scratch, "version.tar"), shlex.quote(source.path("versions"))
            with path.open("wb") as file:
                # The login shell may print a greeting before the archive.
                source.ssh.stream(f"cd {directory} && printf '\\0' && tar -cf - {shlex.quote(version)}", output=file)
            path.write_bytes(path.read_bytes().partition(b"\0")[2])
            archive = ProgramArchive(path, Path(scratch), version)

            def deliver(machine: Machine) -> None:
                archive.copy_to(machine)
                _switch(machine, version)
                say(f"{version} is copied from {source.name} to {machine.name}")

            fleet.each(bare, deliver)
    return [node for node in nodes if (machine := fleet.machine_of(node)) and machine.facts.version]
