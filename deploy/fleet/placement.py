"""Decides which node runs on which host, and which node must not start. No function here reaches a machine.

A new cluster is placed from the inventory. An existing one is placed from its record: a node's host is the one with its
directories, else the one with its machine's token. Names decide only for machines that are unreachable or empty.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from .facts import EMPTY, FORMATTED, DirectoryFacts, MachineFacts
from .inventory import BROKER, CONTROLLER, CONTROLLERS_MAX, Host, Inventory, endpoint
from .output import FleetError, UsageError, counted, some_of
from .record import ACTIVE, CONTROLLER_ID_BASE, RETIRED, ClusterRecord, NodeEntry

# By the names of the reachable hosts.
FleetFacts = Mapping[str, MachineFacts]


@dataclass(eq=False)
class Node:
    entry: NodeEntry
    # `None` if the inventory has no host for the node.
    host: Host | None
    reason: str = ""
    # The reason why the node must not start.
    problem: str | None = None
    # Paths by directory.id: recorded directories that the machine does not show.
    lost: dict[str, str] = field(default_factory=dict)
    unformatted: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        return self.entry.name

    @property
    def role(self) -> str:
        return self.entry.role

    @property
    def host_name(self) -> str:
        return self.host.name if self.host else self.entry.host

    def __str__(self) -> str:
        return f"{self.name} on {self.host_name}"

    def obstacle(self) -> str | None:
        if self.problem or not self.lost:
            return self.problem
        return (
            f"its data in {', '.join(self.lost.values())} is missing. Mount the disk, or restore its line in the "
            f"inventory; if the data is lost for good: deploy/hosts up --replace {self.name}"
        )


@dataclass
class Placement:
    record: ClusterRecord
    nodes: list[Node]
    # Hosts that `add` can make brokers.
    candidates: list[Host] = field(default_factory=list)
    # The hosts on which `up` starts a further controller, each with the reason, and the controllers that it removes.
    joining: list[tuple[Host, str]] = field(default_factory=list)
    leaving: list[Node] = field(default_factory=list)
    # Lines of the inventory that cannot take effect.
    conflicts: list[str] = field(default_factory=list)

    def of_role(self, role: str) -> list[Node]:
        return [node for node in self.nodes if node.role == role and node.entry.state != RETIRED]

    def members(self) -> list[Node]:
        return self.of_role(CONTROLLER) + self.of_role(BROKER)

    def has_successor(self, node: Node) -> bool:
        """Whether the node is retired, and another one of its role has taken its machine."""
        return node.entry.state == RETIRED and any(other.host == node.host for other in self.of_role(node.role))


def choose_controllers(inventory: Inventory) -> dict[str, str]:
    """Returns the reason for each host that gets a controller."""
    chosen = [host for host in inventory.hosts if CONTROLLER in (host.roles or ())]
    free = [host for host in inventory.hosts if host.roles is None]
    reasons = {host.name: "named in the inventory" for host in chosen}
    possible = len(chosen) + len(free)
    wanted = inventory.controllers or max(len(chosen), 3 if possible >= 3 else 1)
    if not len(chosen) <= wanted <= min(possible, CONTROLLERS_MAX):
        raise UsageError(
            f"the cluster needs {counted(wanted, 'controller')} (at most {CONTROLLERS_MAX}), but the roles of the "
            f"inventory name {len(chosen)} and leave {counted(len(free), 'host')} open; change roles or controllers"
        )
    return reasons | _spread(chosen, free, wanted - len(chosen))


def _spread(taken: list[Host], free: list[Host], count: int) -> dict[str, str]:
    """Chooses further hosts for controllers, each in the rack with the fewest. Returns the reason for each."""
    chosen, free, reasons = list(taken), list(free), {}
    for _ in range(count):
        load = Counter(host.rack for host in chosen)
        host = min(free, key=lambda host: load[host.rack])
        if not host.rack:
            reasons[host.name] = "first free host by name"
        elif load[host.rack]:
            reasons[host.name] = f"no rack with a free host has fewer controllers than {host.rack}"
        else:
            reasons[host.name] = f"first controller in rack {host.rack}"
        chosen.append(host)
        free.remove(host)
    return reasons


def plan_quorum(placement: Placement, inventory: Inventory, facts: FleetFacts, retiring: Node | None = None) -> None:
    """Sets `joining` and `leaving`. A controller stays unless its host has lost the role, or the inventory wants fewer."""
    present = placement.of_role(CONTROLLER)
    staying = [node for node in present if node is not retiring and (not node.host or _may_be_controller(node.host))]
    # The directory of a retired controller occupies its host until it is wiped.
    taken = {
        node.host_name
        for node in placement.nodes
        if node.role == CONTROLLER and (node in present or node.entry.directories)
    }
    open_hosts = [host for host in inventory.hosts if host.name not in taken and _may_be_controller(host)]
    named = [host for host in open_hosts if host.roles]
    free = [host for host in open_hosts if not host.roles and host.name in facts]
    movable = [node for node in staying if node.host and not node.host.roles]
    count = len(staying) + len(named)
    least, most = count - len(movable), min(count + len(free), CONTROLLERS_MAX)
    wanted = inventory.controllers or max(count, min(len(present), 3, most))
    placement.joining, placement.leaving = [], []
    if not max(least, 1) <= wanted <= most:
        placement.conflicts.append(
            f"the cluster needs {counted(max(wanted, 1), 'controller')} (at most {CONTROLLERS_MAX}), but the roles of "
            f"the inventory name {least} and leave {counted(len(movable) + len(free), 'usable host')} open; change "
            "roles or controllers"
        )
        return

    def hosts() -> list[Host]:
        return named + [node.host for node in staying if node.host]

    def dispensability(node: Node) -> tuple[bool, int, int]:
        in_rack = sum(host.rack == node.host.rack for host in hosts() if node.host)
        return node.host_name not in facts, in_rack, node.entry.id

    for _ in range(count - wanted):
        staying.remove(max((node for node in movable if node in staying), key=dispensability))
    reasons = {host.name: "named in the inventory" for host in named} | _spread(hosts(), free, wanted - count)
    placement.joining = [(host, reasons[host.name]) for host in open_hosts if host.name in reasons]
    placement.leaving = [node for node in present if node not in staying]


def _may_be_controller(host: Host) -> bool:
    return host.roles is None or CONTROLLER in host.roles


def _may_be_broker(host: Host) -> bool:
    return host.roles is None or BROKER in host.roles


def new_entry(role: str, node_id: int, host: Host, facts: FleetFacts) -> NodeEntry:
    token = facts[host.name].token if host.name in facts else ""
    return NodeEntry(role, node_id, host.name, host.address, host.port, token)


def place_new(inventory: Inventory, facts: FleetFacts) -> Placement:
    """The record has no cluster id yet."""
    placement = Placement(ClusterRecord("", secure=inventory.secure is not False), [])
    reasons = choose_controllers(inventory)
    for index, host in enumerate((host for host in inventory.hosts if host.name in reasons), 1):
        entry = new_entry(CONTROLLER, CONTROLLER_ID_BASE + index, host, facts)
        _admit(placement, Node(entry, host, reasons[host.name]), facts)
    for host in filter(_may_be_broker, inventory.hosts):
        add_broker(placement, host, facts)
    if not placement.of_role(BROKER):
        raise UsageError("no host of the inventory has the role broker")
    return placement


def add_broker(placement: Placement, host: Host, facts: FleetFacts, taken: frozenset[int] = frozenset()) -> Node:
    entry = new_entry(BROKER, placement.record.next_broker_id(taken), host, facts)
    node = Node(entry, host, "named in the inventory" if host.roles else "every host with open roles")
    _admit(placement, node, facts)
    return node


def add_controller(placement: Placement, host: Host, reason: str, facts: FleetFacts) -> Node:
    node = Node(new_entry(CONTROLLER, placement.record.next_controller_id(), host, facts), host, reason)
    _admit(placement, node, facts)
    return node


def _admit(placement: Placement, node: Node, facts: FleetFacts) -> None:
    placement.record.nodes.append(node.entry)
    placement.nodes.append(node)
    check_directories(node, placement.record, facts)


def place_existing(inventory: Inventory, facts: FleetFacts, record: ClusterRecord) -> Placement:
    """Updates the record's names, addresses and tokens to those found."""
    if inventory.secure not in (None, record.secure):
        state, value = ("secure", "yes") if record.secure else ("open", "no")
        raise FleetError(f"the cluster is {state}, and that does not change; set secure = {value} in [all]")
    hosts = _find_hosts(inventory, facts, record)
    placement = Placement(record, [Node(entry, hosts.get(entry.id), "recorded") for entry in record.nodes])
    for node in placement.members():
        if node.host:
            check_directories(node, record, facts)
            _follow_inventory(node, node.host, facts)
    used = {(node.host.name, node.role) for node in placement.members() if node.host}
    for host in inventory.hosts:
        if _may_be_broker(host) and (host.name, BROKER) not in used:
            placement.candidates.append(host)
    plan_quorum(placement, inventory, facts)
    return placement


def _find_hosts(inventory: Inventory, facts: FleetFacts, record: ClusterRecord) -> dict[int, Host]:
    def token(host: Host) -> str:
        return facts[host.name].token if host.name in facts else ""

    def has_data(entry: NodeEntry, host: Host) -> bool:
        found = facts[host.name].directories.values() if host.name in facts else ()
        return any(directory.directory_id in entry.directories for directory in found)

    def has_token(entry: NodeEntry, host: Host) -> bool:
        return bool(entry.machine) and entry.machine == token(host)

    rules: list[Callable[[NodeEntry, Host], bool]] = [
        lambda entry, host: has_data(entry, host) and has_token(entry, host),
        has_data,
        has_token,
        lambda entry, host: (entry.address, entry.port) == (host.address, host.port),
        lambda entry, host: entry.host == host.name,
    ]
    found: dict[int, Host] = {}
    # A host may have had several nodes of a role, of which only one is not retired.
    for is_retired in (False, True):
        entries = [entry for entry in reversed(record.nodes) if (entry.state == RETIRED) == is_retired]
        taken = {(found[entry.id].name, entry.role) for entry in record.nodes if entry.id in found}
        for rule in rules:
            for entry in (entry for entry in entries if entry.id not in found):
                free = (host for host in inventory.hosts if (host.name, entry.role) not in taken)
                if host := next((host for host in free if rule(entry, host)), None):
                    found[entry.id] = host
                    taken.add((host.name, entry.role))
    return found


def _follow_inventory(node: Node, host: Host, facts: FleetFacts) -> None:
    entry = node.entry
    if entry.role == CONTROLLER and (entry.address, entry.port) != (host.address, host.port):
        node.problem = (
            f"deploy/hosts changes no controller's address; set address = {entry.address} and port = {entry.port}, or "
            f"make way for a new controller by: deploy/hosts retire {node.name} --wipe"
        )
    elif entry.role == BROKER and not _may_be_broker(host) and entry.state == ACTIVE:
        remedy = f"or run: deploy/hosts retire {node.name}"
        node.problem = f"its host lacks the role broker in the inventory; restore the role ({remedy})"
    elif host.name in facts and not node.obstacle():
        adopt_host(node, facts)


def adopt_host(node: Node, facts: FleetFacts) -> None:
    """Records the node's host, and the directories on it."""
    assert node.host
    entry, machine = node.entry, facts[node.host.name]
    entry.host, entry.machine = node.host.name, machine.token or entry.machine
    # A running broker keeps its address until its restart.
    process = machine.processes.get(node.role)
    if not process or f"://{endpoint(node.host.address, node.host.port)}" in process.config:
        entry.address, entry.port = node.host.address, node.host.port
    found = {path: machine.directories[path] for path in node.host.data_dirs(node.role)}
    entry.directories |= {one.directory_id: path for path, one in found.items() if one.state == FORMATTED}


def check_directories(node: Node, record: ClusterRecord, facts: FleetFacts) -> None:
    """Sets `problem`, `lost` and `unformatted`."""
    if not node.host or node.host.name not in facts:
        return
    disks = node.host.data_dirs(node.role)
    found = {path: facts[node.host.name].directories[path] for path in disks}
    problems = (_directory_problem(path, disks[path], one, node.entry, record) for path, one in found.items())
    node.problem = next(filter(None, problems), None)
    present = {one.directory_id for one in found.values()}
    node.lost = {one: path for one, path in node.entry.directories.items() if one not in present}
    node.unformatted = [path for path, one in found.items() if one.state == EMPTY]


def _directory_problem(
    path: str, disk: str, found: DirectoryFacts, entry: NodeEntry, record: ClusterRecord
) -> str | None:
    if found.state != FORMATTED:
        return {
            EMPTY: None,
            "unmounted": f"/etc/fstab lists the file system of {disk}, but it is not mounted; mount it",
            "diskless": f"the disk {disk} does not exist; mount or create it",
            "unreadable": f"{path} cannot be read; check its disk and its owner",
        }.get(found.state, f"{path} has files but no valid meta.properties; restore that file, or move them away")
    if found.cluster_id != record.cluster_id:
        return (
            f"{path} belongs to node {found.node_id} of the cluster {found.cluster_id}, whose record is on no host; "
            "check the setting dir, or move the directory away"
        )
    if found.node_id != entry.id:
        owner = next((one for one in record.nodes if one.id == found.node_id and one.state == RETIRED), None)
        remedy = f"deploy/hosts retire {owner.name} --wipe deletes it" if owner else "check the disks of this host"
        return f"{path} has the data of node {found.node_id}; {remedy}"
    if found.directory_id in entry.replaced:
        return f"{path} was replaced, and its content is out of date; mount its successor, or move it away"
    return None


def warnings(placement: Placement) -> list[str]:
    """The risks of a placement."""
    controllers, brokers = placement.of_role(CONTROLLER), placement.of_role(BROKER)
    count, found = len(controllers), []
    if count == 1:
        found.append("one controller: no leader changes while it is down, and its disk has the only metadata")
    elif count % 2 == 0:
        found.append(f"{count} controllers survive no more failures than {count - 1}; use an odd number")
    if len(brokers) < 3:
        risk = "records have no second copy" if len(brokers) == 1 else "a record may be acknowledged with one copy"
        found.append(f"{counted(len(brokers), 'broker')}: {risk}; use three or more")
    racks = Counter(node.host.rack for node in brokers if node.host)
    if len(racks) > 1 and (bare := [node.host_name for node in brokers if node.host and not node.host.rack]):
        found.append(f"no rack is set for {some_of(bare)}, so replicas may share one")
    elif len(racks) == 1 and len(brokers) > 1:
        place = f"all brokers are in rack {next(iter(racks))}" if all(racks) else "no host has a rack"
        found.append(f"{place}: one failure of power or network can stop all replicas")
    elif len(racks) == 2 and len(brokers) > 2:
        found.append("two racks: one has two of a partition's three replicas, and its failure stops acks=all")
    for rack, held in Counter(node.host.rack for node in controllers if node.host and node.host.rack).items():
        if count > 1 and 2 * held >= count:
            found.append(f"rack {rack} has {held} of {count} controllers: its failure ends the majority")
    if not placement.record.secure:
        found.append("the cluster is open: everybody who reaches its ports can read and change everything")
    return found
