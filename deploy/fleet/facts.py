"""The state of one machine, parsed from the output of `survey` in machine.sh."""

from __future__ import annotations

from dataclasses import dataclass, field

from .inventory import BROKER, CONSOLE, CONTROLLER
from .record import ClusterRecord

EMPTY, FORMATTED = "empty", "formatted"


@dataclass(frozen=True)
class DirectoryFacts:
    # empty, formatted, foreign (files without a valid meta.properties), unreadable, unmounted or diskless
    state: str = EMPTY
    cluster_id: str = ""
    node_id: int = -1
    directory_id: str = ""


@dataclass(frozen=True)
class ProcessFacts:
    # The pid with the start time and the boot's id, which no later process has.
    incarnation: str
    version: str
    config: str
    is_stopping: bool = False

    @property
    def pid(self) -> str:
        return self.incarnation.partition(".")[0]


@dataclass
class MachineFacts:
    # Random, and created with DIR. Empty on a machine that no command has changed yet.
    token: str = ""
    user: str = ""
    architecture: str = ""
    # system, user, or empty without a systemd that runs this user's services at boot.
    systemd: str = ""
    tools: list[str] = field(default_factory=list)
    version: str = ""
    versions: list[str] = field(default_factory=list)
    record: ClusterRecord | None = None
    # Other values of `dir` with which this user runs a cluster here.
    other_dirs: list[str] = field(default_factory=list)
    directories: dict[str, DirectoryFacts] = field(default_factory=dict)
    processes: dict[str, ProcessFacts] = field(default_factory=dict)

    @staticmethod
    def parse(text: str, paths: list[str]) -> MachineFacts:
        """Each line has a key, a blank and a value. `paths` are the surveyed directories."""
        values: dict[str, list[str]] = {}
        for line in text.split("\n"):
            key, _, value = line.partition(" ")
            values.setdefault(key, []).append(value)

        def one(key: str) -> str:
            return "\n".join(values.get(key, []))

        facts = MachineFacts(
            token=one("token"),
            user=one("user"),
            architecture=one("architecture"),
            systemd=one("systemd"),
            tools=values.get("tool", []),
            version=one("version"),
            versions=values.get("installed", []),
            record=ClusterRecord.parse(one("record")) if "record" in values else None,
            other_dirs=values.get("other", []),
        )
        for index, path in enumerate(paths):
            facts.directories[path] = _directory(one(f"directory{index}"), one(f"meta{index}"))
        for role in (CONTROLLER, BROKER, CONSOLE):
            if role in values:
                config, is_stopping = one(f"{role}.config") + "\n", f"{role}.stopping" in values
                facts.processes[role] = ProcessFacts(one(role), one(f"{role}.version"), config, is_stopping)
        return facts


def assignments(text: str) -> dict[str, str]:
    """Reads the lines NAME=VALUE of a file that a program wrote."""
    lines = (line.partition("=") for line in text.split("\n") if line and not line.startswith("#"))
    return {name: value for name, _, value in lines}


def _directory(state: str, meta: str) -> DirectoryFacts:
    if state != FORMATTED:
        return DirectoryFacts(state)
    values = assignments(meta)
    try:
        return DirectoryFacts(state, values["cluster.id"], int(values["node.id"]), values["directory.id"])
    except (KeyError, ValueError):
        return DirectoryFacts("foreign")
