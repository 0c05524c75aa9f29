"""Finds the program that was installed with this package."""

from __future__ import annotations

import functools
from importlib import metadata
from pathlib import Path


class OdradekError(RuntimeError):
    """A cluster or a command failed. The text contains the program's own message."""


@functools.cache
def find_program() -> Path:
    """Returns the path of `odradek`. PATH is not searched, because it may lead to another version."""
    site = Path(__file__).parent.parent
    # `pip install --target` puts scripts here, and records another path.
    candidates = [site / "bin/odradek"]
    for distribution in metadata.distributions(name="odradek", path=[str(site)]):
        candidates += [site / file for file in distribution.files or [] if file.name == "odradek"]
    for path in candidates:
        if path.is_file():
            return path.resolve()
    raise OdradekError(f"the program odradek is missing from the installation in {site}; install the wheel again")
