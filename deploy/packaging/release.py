"""The contents that all kinds of packages share: programs, version, licences, man pages and completions."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterable
from functools import cached_property
from pathlib import Path

from . import elf, licences, portable
from .architectures import Architecture
from .tools import PackageError, note, run
from .training import TrainingChoice

__all__ = ["PROGRAMS", "PackageError", "Release", "note", "run"]

CRATES = {
    "odradek": "odradek-cli",
    "odradek-broker": "odradek-broker",
    "odradek-controller": "odradek-controller",
    "odradek-console": "odradek-console",
}
PROGRAMS = tuple(CRATES)
COMPLETIONS = {
    "bash": "bash-completion/completions/odradek",
    "zsh": "zsh/site-functions/_odradek",
    "fish": "fish/vendor_completions.d/odradek.fish",
}


class Release:
    """One version of Odradek. The programs are built when the first one is requested."""

    def __init__(
        self,
        root: Path,
        target: Path,
        programs: Path | None,
        scratch: Path,
        fast: bool,
        training: TrainingChoice,
        arch: Architecture,
    ) -> None:
        self.root = root
        self.arch = arch
        self.scratch = scratch
        self.fast = fast
        self.version = workspace_version(root)
        self.epoch = source_time(root)
        self._target = target
        self._given = programs
        self._training = training
        self._stripped: dict[str, Path] = {}

    @cached_property
    def commit(self) -> str:
        """The commit of the given programs, or else of the source tree."""
        if self._given is None:
            return git(self.root, "rev-parse", "--short=12", "HEAD") or "unknown"
        found = re.search(
            r"\(commit (\S+)\)", run([*self.arch.emulator(), self.program("odradek"), "--version"]).decode()
        )
        return found[1] if found else "unknown"

    @cached_property
    def _directory(self) -> Path:
        return self._given or portable.build(self.root, self._target / "portable", CRATES, self._training, self.arch)

    def has_program(self, name: str) -> bool:
        return (self._directory / name).is_file()

    def program(self, name: str) -> Path:
        """Returns a copy of a program without debug sections. `odradek report` needs the symbol table for stacks."""
        if name not in self._stripped:
            source, copy = self._directory / name, self.scratch / "programs" / name
            if not self.has_program(name):
                raise PackageError(
                    f"{source} does not exist; build it with `cargo build --release --bin {name}`, "
                    "or omit --programs and ODRADEK_BIN_DIR"
                )
            elf.requirements(source, self.arch)
            copy.parent.mkdir(exist_ok=True)
            shutil.copyfile(source, copy)
            elf.reduce_symbols(copy)
            run([self.arch.strip(), "--strip-debug", copy])
            copy.chmod(0o755)
            reported = run([*self.arch.emulator(), copy, "--version"]).decode(errors="replace").strip()
            if reported.split()[:2] != [name, self.version]:
                raise PackageError(f"{source} is `{reported}`, but this source tree packs {name} {self.version}")
            self._stripped[name] = copy
        return self._stripped[name]

    def glibc(self, names: Iterable[str] = PROGRAMS) -> tuple[int, int]:
        """Returns the oldest glibc that runs the programs, but none before that of the portable build."""
        return max([portable.GLIBC, *(elf.requirements(self.program(name), self.arch).glibc for name in names)])

    def libraries(self, names: Iterable[str] = PROGRAMS) -> list[str]:
        return sorted(
            {library for name in names for library in elf.requirements(self.program(name), self.arch).libraries}
        )

    def licence(self) -> bytes:
        return (self.root / "LICENSE").read_bytes()

    def notices(self) -> bytes:
        """Returns the licences of the libraries that are linked into the programs."""
        return self._notices

    @cached_property
    def _notices(self) -> bytes:
        return licences.notices(self.root, CRATES.values(), self.arch.target).encode()

    def manual(self) -> dict[str, bytes]:
        """Returns the man pages by file name."""
        directory = self.scratch / "manual"
        if not directory.exists():
            directory.mkdir()
            run([*self.arch.emulator(), self._beside_console(), "manual", directory], env=self._environment())
        return {page.name: page.read_bytes() for page in sorted(directory.iterdir())}

    def _beside_console(self) -> Path:
        """Returns `odradek` beside a console that it can start. The emulator does not follow into child processes."""
        program = self.program("odradek")
        console = program.with_name("odradek-console")
        if self.arch.is_native or not console.exists():
            return program
        script = self.scratch / "emulated" / console.name
        script.parent.mkdir()
        script.write_text(f'#!/bin/sh\nexec {shlex.join([*self.arch.emulator(), str(console)])} "$@"\n')
        script.chmod(0o755)
        os.link(program, script.with_name(program.name))
        return script.with_name(program.name)

    def completion(self, shell: str) -> bytes:
        return run([*self.arch.emulator(), self.program("odradek"), "completions", shell], env=self._environment())

    def completions(self) -> dict[str, bytes]:
        """Returns the completion scripts by their paths below `share`."""
        return {path: self.completion(shell) for shell, path in COMPLETIONS.items()}

    def _environment(self) -> dict[str, str]:
        """The builder's variables and profiles must not appear in generated files."""
        return {"HOME": str(self.scratch), "SOURCE_DATE_EPOCH": str(self.epoch)}


def workspace_version(root: Path) -> str:
    manifest = (root / "Cargo.toml").read_text(encoding="utf-8-sig")
    found = re.search(r'^\[workspace\.package\]\n(?:[^\[\n].*\n|\n)*?version\s*=\s*"([^"]+)"', manifest, re.MULTILINE)
    if not found:
        raise PackageError(f"{root / 'Cargo.toml'} has no version in [workspace.package]")
    return found[1]


def source_time(root: Path) -> int:
    """Returns the time for all files of a package. `git archive` gives each file the commit's time."""
    given = os.environ.get("SOURCE_DATE_EPOCH", "").strip()
    if not given:
        return int(
            git(root, "log", "-1", "--no-show-signature", "--format=%ct") or (root / "Cargo.toml").stat().st_mtime
        )
    if not re.fullmatch(r"[0-9]{1,10}", given) or int(given) >= 2**32:
        raise PackageError(f"SOURCE_DATE_EPOCH is {given!r}; set it to seconds since 1970, as `date +%s` prints them")
    return int(given)


def git(root: Path, *arguments: str) -> str | None:
    # A source archive may be unpacked inside another project's repository.
    if not (root / ".git").exists():
        return None
    try:
        return run(["git", *arguments], cwd=root).decode().strip()
    except PackageError:
        return None
