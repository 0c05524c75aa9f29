"""Errors and messages, in the form of those of deploy/cluster."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence


class FleetError(Exception):
    """Ends a command, or its work on one machine. The message names the remedy."""

    exit_code = 1


class UsageError(FleetError):
    """The command line or the inventory is invalid."""

    exit_code = 2


def say(text: str) -> None:
    # One write keeps the lines of several threads apart.
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def warn(text: str) -> None:
    sys.stderr.write(f"deploy/hosts: {text}\n")
    sys.stderr.flush()


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def some_of(names: Iterable[str], shown: int = 5) -> str:
    every = list(names)
    return ", ".join(every[:shown]) + (f" and {len(every) - shown} more" if len(every) > shown else "")


def indented(text: str) -> str:
    return "\n".join("    " + line for line in text.strip("\n").splitlines())


def table(rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*rows)]
    return "\n".join("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip() for row in rows)
