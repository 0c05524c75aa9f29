"""The cluster's record: its id, and every node that it ever had. Each machine stores a copy as DIR/cluster.json.

The copy with the highest revision counts. A change is read from and written to a majority of the controllers' machines, so two
operators never assign one id twice. A retired node stays in the record, which keeps its id out of use.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field

from .inventory import BROKER, CONTROLLER, CONTROLLERS_MAX
from .output import FleetError

FORMAT = 1
CONTROLLER_ID_BASE = 100
ACTIVE, RETIRING, RETIRED = "active", "retiring", "retired"


@dataclass
class NodeEntry:
    role: str
    id: int
    # The name and address find the node's host only while its machine is unreachable or empty.
    host: str
    address: str
    # The host's setting `port`.
    port: int
    # The content of DIR/machine.
    machine: str = ""
    state: str = ACTIVE
    # Paths by directory.id. An entry is saved before the node's first start with that directory.
    directories: dict[str, str] = field(default_factory=dict)
    # The ids of directories that were replaced. They hold an outdated state, and must not return.
    replaced: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        if self.role == CONTROLLER:
            return f"{CONTROLLER}-{self.id - CONTROLLER_ID_BASE}"
        return f"{BROKER}-{self.id}" if self.role == BROKER else self.role


@dataclass
class ClusterRecord:
    cluster_id: str
    secure: bool
    revision: int = 0
    nodes: list[NodeEntry] = field(default_factory=list)
    # The processes that an unfinished `roll --all` replaces, by the names of their nodes.
    rolling: dict[str, str] = field(default_factory=dict)

    def next_broker_id(self, taken: frozenset[int] = frozenset()) -> int:
        candidate = max((node.id for node in self.nodes if node.role == BROKER), default=0) + 1
        taken |= {node.id for node in self.nodes}
        while candidate in taken or 0 < candidate - CONTROLLER_ID_BASE <= CONTROLLERS_MAX:
            candidate += 1
        return candidate

    def next_controller_id(self) -> int:
        taken, candidate = {node.id for node in self.nodes}, CONTROLLER_ID_BASE + 1
        while candidate in taken:
            candidate += 1
        return candidate

    def text(self) -> str:
        return json.dumps({"format": FORMAT, **asdict(self)}, sort_keys=True) + "\n"

    @staticmethod
    def parse(text: str) -> ClusterRecord:
        try:
            fields = json.loads(text)
            if fields.pop("format") != FORMAT:
                raise FleetError("its cluster.json is from a newer deploy/hosts; use that one")
            record = ClusterRecord(**fields | {"nodes": [NodeEntry(**node) for node in fields["nodes"]]})
            record.revision = int(record.revision)
            return record
        except (ValueError, TypeError, KeyError, AttributeError):
            raise FleetError("its cluster.json is damaged; delete it, and `up` copies another machine's") from None


def newest(copies: dict[str, ClusterRecord]) -> ClusterRecord | None:
    """Chooses among the copies of the hosts. Hosts of several clusters are an error."""
    clusters: dict[str, list[str]] = {}
    for host, copy in copies.items():
        clusters.setdefault(copy.cluster_id, []).append(host)
    if len(clusters) > 1:
        groups = "; ".join(f"{', '.join(hosts)} to {cluster}" for cluster, hosts in clusters.items())
        raise FleetError(f"the hosts belong to different clusters ({groups}); an inventory describes one")
    chosen = max(copies.values(), key=lambda copy: (copy.revision, copy.text()), default=None)
    return ClusterRecord.parse(chosen.text()) if chosen else None
