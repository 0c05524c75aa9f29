"""`plan`, `status` and `logs`. They change nothing and take no lock, so they answer while another command works."""

from __future__ import annotations

import shlex
import sys

from . import configs, health
from .inventory import BROKER, CONSOLE, CONTROLLER
from .nodes import NodeControl, supervisor
from .output import FleetError, UsageError, counted, indented, say, some_of, table
from .placement import Node, warnings
from .record import RETIRED, RETIRING
from .ssh import UnreachableError
from .survey import Fleet


def _address(fleet: Fleet, node: Node) -> str:
    if node.role == CONSOLE and node.host:
        return configs.console_listener(fleet.inventory, node.host)
    return configs.address_of(node.entry)


def _changes(control: NodeControl, node: Node) -> str:
    try:
        return some_of(control.changes(node), 3)
    except FleetError:
        # The secrets are out of reach, so the configs cannot be compared.
        return ""


def _is_shown(fleet: Fleet, node: Node) -> bool:
    return node.entry.state != RETIRED or fleet.is_running(node)


def _pending(control: NodeControl, node: Node) -> str | None:
    """The command that would change the node, with its effect."""
    fleet = control.fleet
    if node.entry.state in (RETIRING, RETIRED):
        return f"retire {node.name}: finishes its retirement"
    if not node.host:
        return f"retire {node.name}: its host is not in the inventory"
    if node in fleet.placement.leaving:
        return f"up: removes {node} from the quorum"
    if not fleet.machine_of(node) or node.obstacle():
        return None
    formats = f"formats {', '.join(node.unformatted)}, and " if node.unformatted else ""
    if not fleet.is_running(node):
        return f"up: {formats}starts {node}"
    changes = _changes(control, node)
    return f"roll: {formats}restarts {node} for {changes}" if changes else None


def plan(fleet: Fleet, is_offline: bool) -> None:
    if is_offline:
        for machine in fleet.machines.values():
            machine.failure = UnreachableError("--offline")
    else:
        fleet.survey()
    fleet.place()
    placement, control = fleet.placement, NodeControl(fleet)
    nodes = [node for node in fleet.select([]) if _is_shown(fleet, node)]
    cluster = f"cluster {placement.record.cluster_id}" if fleet.exists else "a new cluster"
    counts = (counted(len(placement.of_role(role)), role) for role in (CONTROLLER, BROKER))
    say(f"{cluster}: {' and '.join(counts)}\n")
    rows = [["NODE", "ID", "HOST", "RACK", "ADDRESS", "WHY"]]
    for node in nodes:
        node_id, rack = "-" if node.role == CONSOLE else str(node.entry.id), node.host.rack if node.host else None
        rows.append([node.name, node_id, node.host_name, rack or "-", _address(fleet, node), node.reason])
    say(table(rows))
    _list("Warnings", warnings(placement) + _machine_warnings(fleet))
    if is_offline:
        return
    changes = list(filter(None, (_pending(control, node) for node in nodes)))
    if not fleet.exists:
        changes = [f"up: creates the cluster, formats {counted(len(placement.nodes), 'node')} and starts them"]
        changes = ["unknown: a host that cannot be used may have a cluster already"] if fleet.failures() else changes
    if bare := [machine.name for machine in fleet.usable() if not machine.facts.version]:
        changes.insert(0, f"install ARCHIVE: copies the programs to {some_of(bare)}")
    changes += [f"up: adds a controller on {host.name} ({reason})" for host, reason in placement.joining]
    retired = {node.host_name for node in placement.nodes if node.entry.state == RETIRED and node.role == BROKER}
    changes += [f"add {host.name}: starts a new broker" for host in placement.candidates if host.name not in retired]
    _list("Changes", changes or ["none"])
    _report_obstacles(fleet, nodes)


def _list(title: str, lines: list[str]) -> None:
    if lines:
        say(f"\n{title}:\n" + indented("\n".join(lines)))


def _machine_warnings(fleet: Fleet) -> list[str]:
    used = {node.host_name for node in fleet.placement.members()}
    machines, found = [machine for machine in fleet.usable() if machine.name in used], []
    detached = [machine.name for machine in fleet.each(machines, supervisor) if not supervisor(machine)]
    if detached:
        found.append(f"{some_of(detached)}: without systemd, nodes stay down after a reboot or crash until `up`")
    if as_root := [machine.name for machine in machines if machine.facts.user == "root"]:
        found.append(f"{some_of(as_root)}: nodes run as root; set user")
    if len({machine.facts.version for machine in machines} - {""}) > 1:
        found.append("the hosts have different versions installed; repeat `install`")
    return found


def _report_obstacles(fleet: Fleet, nodes: list[Node]) -> None:
    fleet.report_failures()
    for conflict in fleet.placement.conflicts:
        fleet.report(conflict)
    for node in nodes:
        if not node.host:
            fleet.report(f"{node}: the inventory lacks its host")
        elif obstacle := node.obstacle():
            fleet.report(f"{node}: {obstacle}")


def _state(fleet: Fleet, node: Node) -> str:
    if not fleet.machine_of(node):
        return "unreachable" if node.host else "unknown"
    if node.entry.state in (RETIRING, RETIRED):
        return node.entry.state
    return "running" if fleet.is_running(node) else "stopping" if fleet.process_of(node) else "stopped"


def status(fleet: Fleet, names: list[str]) -> bool:
    """Returns whether all the nodes run, and the cluster is healthy. The console does not count."""
    fleet.survey()
    fleet.place()
    fleet.require_cluster()
    control = NodeControl(fleet)
    nodes = [node for node in fleet.select(names) if names or _is_shown(fleet, node)]
    rows = [["NODE", "HOST", "STATE", "PID", "ADDRESS", "VERSION", ""]]
    for node in nodes:
        process = fleet.process_of(node)
        pid, version = (process.pid, process.version) if process else ("-", "-")
        note = "needs a roll" if process and node.entry.state != RETIRED and _changes(control, node) else ""
        rows.append([node.name, node.host_name, _state(fleet, node), pid, _address(fleet, node), version, note])
    say(table(rows))
    is_well = all(_state(fleet, node) == "running" for node in nodes if node.role != CONSOLE or names)
    if names:
        return is_well
    _report_obstacles(fleet, nodes)
    if not any(map(fleet.is_running, fleet.placement.members())):
        return False
    brokers = list(filter(fleet.is_running, fleet.placement.of_role(BROKER)))
    verdict = health.odradek(fleet, "status", brokers=brokers, seconds=5)
    # The first line begins with an address in place of the cluster's name.
    text = verdict.output.partition(": ")[2].rstrip() or verdict.message()
    say(f"\ncluster {fleet.placement.record.cluster_id}: {text}")
    return is_well and not verdict.code


def logs(fleet: Fleet, name: str, follow: bool) -> None:
    fleet.survey()
    fleet.place()
    fleet.require_cluster()
    node, *others = fleet.select([name])
    if any(other.role != node.role for other in others):
        raise UsageError(f"{name} has several nodes; choose one of {some_of(one.name for one in [node, *others])}")
    try:
        machine = fleet.at(node)
        machine.call("has_log", node.role)
        fleet.close()
        script = shlex.quote(machine.path("machine.sh"))
        machine.ssh.stream(
            f"exec sh {script} {'follow_log' if follow else 'print_log'} {node.role}", output=sys.stdout.buffer
        )
    except FleetError as error:
        raise FleetError(f"{node}: {error}") from None
