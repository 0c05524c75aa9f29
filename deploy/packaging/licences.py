"""Collects the licence texts of the crates that are linked into the programs."""

from __future__ import annotations

import json
import os
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from .tools import PackageError, run

LICENCE_FILE = re.compile(r"(un)?licen[cs]e|notice|copyright|copying", re.IGNORECASE)
# Bundled C libraries bring programs and tests under other licences, which are not linked.
UNLINKED_DIRECTORIES = {"benches", "contrib", "examples", "programs", "target", "tests"}
INTRODUCTION = """\
Odradek's programs contain Rust's standard library (MIT OR Apache-2.0) and the
crates below, unmodified. The source of each crate is on crates.io, under its
name and version. The licence texts follow the list. A crate without a text of
its own is used under the Apache License 2.0, as Odradek is.
"""

Crate = dict[str, Any]


def notices(root: Path, packages: Iterable[str], target: str) -> str:
    crates = linked_crates(root, packages, target)
    spellings: dict[str, str] = {}
    users: dict[str, list[str]] = defaultdict(list)
    listing = []
    for crate in crates:
        own = list(licence_texts(crate))
        # The workspace's crates contribute only the notices of files that they took from other projects.
        if crate["source"] is not None:
            listing.append(f"{label(crate)}: {crate['license'] or 'see its text'}\n")
            if not own and "Apache-2.0" not in (crate["license"] or ""):
                own = sibling_texts(crate, crates)
        # Most texts differ only in their blanks.
        for text in dict.fromkeys(spellings.setdefault(" ".join(text.split()), text) for text in own):
            users[text].append(label(crate))
    sections = [
        f"{'=' * 78}\n{textwrap.fill(', '.join(names), 78, break_on_hyphens=False)}\n{'-' * 78}\n{text}\n"
        for text, names in users.items()
    ]
    return "\n".join([INTRODUCTION, "".join(listing), *sections])


def label(crate: Crate) -> str:
    return f"{crate['name']} {crate['version']}"


def linked_crates(root: Path, packages: Iterable[str], target: str) -> list[Crate]:
    """`cargo tree` selects the crates, because `cargo metadata` also follows the features that only tests enable."""
    selection = [f"--package={package}" for package in packages]
    flags = ["--locked", "--color=never", f"--target={target}", "--edges=normal,no-proc-macro", "--prefix=none"]
    lines = run(["cargo", "tree", *flags, *selection], cwd=root).decode().splitlines()
    linked = {tuple(line.split()[:2]) for line in lines}
    metadata = run(["cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"], cwd=root)
    crates = json.loads(metadata)["packages"]
    return sorted((crate for crate in crates if (crate["name"], f"v{crate['version']}") in linked), key=label)


def licence_texts(crate: Crate) -> Iterator[str]:
    top = os.path.dirname(crate["manifest_path"])
    for directory, below, files in os.walk(top):
        below[:] = sorted(set(below) - UNLINKED_DIRECTORIES)
        for name in sorted(files):
            # In a bundled library, COPYING is the GPL alternative to the licence beside it.
            alternative = name == "COPYING" and directory != top and "LICENSE" in files
            if LICENCE_FILE.match(name) and not name.endswith(".rs") and not alternative:
                text = Path(directory, name).read_text(encoding="utf-8-sig", errors="replace")
                yield "\n".join(line.rstrip() for line in text.splitlines()).strip("\n")


def sibling_texts(crate: Crate, crates: list[Crate]) -> list[str]:
    """Some projects publish their licence with only one of their crates."""
    for other in crates:
        same_project = crate["repository"] and other["repository"] == crate["repository"]
        if same_project and other["license"] == crate["license"] and (texts := list(licence_texts(other))):
            return texts
    raise PackageError(f"the crate {label(crate)} ({crate['license']}) has no licence text that a package could carry")
