"""Errors, progress messages, and calls of other programs."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

REMEDIES = {
    "cargo": "install Rust from rustup",
    "rustc": "install Rust from rustup",
    "strip": "install binutils",
}


class PackageError(Exception):
    """A failure that is printed without a traceback. The text names the remedy."""


def note(text: str) -> None:
    print(f"deploy/package: {text}", file=sys.stderr, flush=True)


def run(command: Sequence[str | os.PathLike[str]], **options: Any) -> bytes:
    """Runs a command and returns its standard output. `options` are those of `subprocess.run`."""
    words = [os.fspath(word) for word in command]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    if "input" not in options:
        options.setdefault("stdin", subprocess.DEVNULL)
    try:
        result = subprocess.run(words, check=False, **options)
    except OSError as error:
        remedy = f"; {REMEDIES[words[0]]}" if words[0] in REMEDIES else ""
        raise PackageError(f"cannot run {words[0]}: {error.strerror}{remedy}") from error
    if result.returncode != 0:
        status = f"status {result.returncode}" if result.returncode > 0 else f"signal {-result.returncode}"
        message = (result.stderr or b"").decode(errors="replace").rstrip()
        raise PackageError(f"`{shlex.join(words)}` ended with {status}" + (f":\n{message}" if message else ""))
    return result.stdout or b""
