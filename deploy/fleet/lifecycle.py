"""`up` and `down`."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from functools import partial

from . import configs, health, programs, quorum, ssh
from .inventory import BROKER, CONSOLE, CONTROLLER, endpoint
from .machine import Machine
from .nodes import NodeControl, supervisor
from .output import FleetError, UsageError, counted, indented, say, some_of, warn
from .placement import Node, add_controller, warnings
from .record import ACTIVE, RETIRED, RETIRING
from .survey import Fleet


@dataclass(frozen=True)
class StartOptions:
    with_doctor: bool = True
    # The nodes whose missing directories are given up.
    replaced: tuple[str, ...] = ()
    # Allows a cluster on machines that have one in another `dir`.
    is_new: bool = False


def up(fleet: Fleet, names: list[str], options: StartOptions) -> None:
    fleet.lock("up")
    fleet.place()
    fleet.report_failures()
    control, chosen = NodeControl(fleet), fleet.select(names)
    for name in options.replaced:
        if name not in (node.name for node in chosen):
            raise UsageError(f"--replace takes a node that this command starts, as broker-1; {name} is none")
    if not fleet.exists:
        _check_creation(fleet, names, options)
    for conflict in fleet.placement.conflicts:
        fleet.report(conflict)
    for node in chosen:
        if node.entry.state == RETIRED and node.name in names:
            hint = f"; deploy/hosts add {node.host_name} makes a new broker" * (node.role == BROKER)
            raise FleetError(f"{node.name} is retired{hint}")
    started = start(control, [node for node in chosen if node.entry.state == ACTIVE and node.role != CONSOLE], options)
    started += _start_retiring(control, chosen, options)
    if names and not _may_serve(fleet):
        return
    await_service(fleet, started)
    if not names:
        change_quorum(control, options)
    elif any(node.role == CONTROLLER for node in started):
        quorum.complete(fleet)
    if any(node.role == CONSOLE for node in chosen) or not names:
        control.update_console(may_start=True)
    advise(control)
    _print_addresses(fleet)


def change_quorum(control: NodeControl, options: StartOptions) -> None:
    """Carries out `joining` and `leaving`, one controller at a time. A running one leaves only after all successors vote."""
    fleet, placed = control.fleet, control.fleet.placement
    if placed.joining or placed.leaving:
        quorum.require_changeable(fleet)
    absent = quorum.complete(fleet)

    def dismiss(nodes: list[Node]) -> None:
        for node in nodes:
            quorum.dismiss(control, node)
            placed.leaving.remove(node)
            say(f"{node} has left the quorum")

    # A dead voter only makes the majority larger.
    dismiss([node for node in placed.leaving if not fleet.is_running(node)])
    while placed.joining:
        host, reason = placed.joining.pop(0)
        node = add_controller(placed, host, reason, fleet.facts())
        if not start(control, [node], options):
            raise FleetError(f"no controller is added on {host.name}, so the quorum changes no further")
        absent = quorum.complete(fleet)
    if absent and placed.leaving:
        raise FleetError(f"{placed.leaving[0]} stays in the quorum until {absent[0]} runs and votes, or is retired")
    dismiss(list(placed.leaving))


def _check_creation(fleet: Fleet, names: list[str], options: StartOptions) -> None:
    if fleet.problems:
        raise FleetError("no cluster is made while a host cannot be used, because that host may have one already")
    if names:
        fleet.require_cluster()
    for machine in fleet.usable():
        if machine.facts.other_dirs and not options.is_new:
            raise FleetError(
                f"{machine.name} has a cluster in {machine.facts.other_dirs[0]}; set dir to that, or make a second "
                "cluster with another port by: deploy/hosts up --new"
            )
    for warning in warnings(fleet.placement):
        warn(f"warning: {warning}")


def _start_retiring(control: NodeControl, chosen: list[Node], options: StartOptions) -> list[Node]:
    """A retiring broker is needed while it has replicas. Afterwards a start would register it again."""
    fleet = control.fleet
    idle = [node for node in chosen if node.entry.state == RETIRING and not fleet.is_running(node)]
    if not idle:
        return []
    brokers = health.registered(fleet)
    return start(control, [node for node in idle if node.entry.id in brokers], options)


def start(control: NodeControl, nodes: list[Node], options: StartOptions) -> list[Node]:
    """Starts those of the nodes that do not run, and returns them. A new cluster starts completely or not at all."""
    fleet = control.fleet
    # The failure of a machine is reported already.
    nodes = [node for node in nodes if not node.host or fleet.machine_of(node)]
    nodes = fleet.each(nodes, lambda node: _admit(fleet, node, options))
    _check_complete(fleet)
    nodes = programs.provide(fleet, nodes)
    _check_complete(fleet)
    idle = fleet.each((node for node in control.supply(nodes) if not fleet.is_running(node)), control.stage)
    if options.with_doctor:
        fresh = [node for node in idle if node.unformatted or not fleet.at(node).facts.record]
        idle = [node for node in idle if node not in fresh] + _examine(control, fresh)
    _check_complete(fleet)
    if not fleet.exists:
        fleet.placement.record.cluster_id = fleet.at(nodes[0]).call("odradek", "storage", "random-uuid").strip()
    # The ids are saved before the format, and the directories before the start.
    if fleet.may_save():
        _save_without_rejected(fleet, idle)
        if not fleet.exists:
            say(f"cluster {fleet.placement.record.cluster_id} is created")
        fleet.exists = True
        fleet.each([node for node in idle if node.unformatted or node.lost], control.format)
        fleet.save()
    started = fleet.each((node for node in idle if not node.unformatted and not node.lost), control.start)
    fleet.each(dict.fromkeys(map(fleet.at, started)), Machine.survey)
    for node in sorted(started, key=fleet.placement.members().index):
        say(f"{node} is started")
    return started


def _save_without_rejected(fleet: Fleet, admitted: list[Node]) -> None:
    """A new node that was rejected leaves no trace in the record."""
    placement = fleet.placement
    saved = {entry.id for facts in fleet.facts().values() if facts.record for entry in facts.record.nodes}
    placement.nodes = [node for node in placement.nodes if node.entry.id in saved or node in admitted]
    placement.record.nodes = [node.entry for node in placement.nodes]
    fleet.save()


def _check_complete(fleet: Fleet) -> None:
    if not fleet.exists and fleet.problems:
        raise FleetError("no cluster is made, and nothing is formatted")


def _admit(fleet: Fleet, node: Node, options: StartOptions) -> None:
    supervisor(fleet.at(node))
    if node.problem or (node.lost and node.name not in options.replaced):
        raise FleetError(node.obstacle())
    if node.lost and fleet.process_of(node):
        raise FleetError(f"it still runs; deploy/hosts down {node.name} comes first")
    if (node.unformatted or node.lost) and not fleet.may_save():
        raise FleetError("it is not formatted until a majority of the controllers' machines is reachable")
    if node.lost and node.role == CONTROLLER and not quorum.admits_new_disk(fleet):
        _check_other_controllers(fleet, node)


def _check_other_controllers(fleet: Fleet, emptied: Node) -> None:
    """At kraft.version 0 an empty controller votes at once, and has forgotten its vote and the entries that it acknowledged."""
    others = [node for node in fleet.placement.of_role(CONTROLLER) if node is not emptied]
    if len(others) < 2:
        raise FleetError(
            "the other controllers are no majority; restore its disk, or see `odradek quorum recover` in disasters.md"
        )
    if absent := [node.name for node in others if not fleet.is_running(node) or node.obstacle()]:
        raise FleetError(
            "an empty controller joins only a quorum that serves, and at kraft.version 0 only while all others run with "
            f"their data; {some_of(absent)} does not"
        )
    health.wait_until(fleet, health.QuorumWatch(fleet, others).obstacle, others, fleet.timeout)


def _examine(control: NodeControl, nodes: list[Node]) -> list[Node]:
    found: dict[Node, list[str]] = {}
    passed = control.fleet.each(nodes, lambda node: found.update({node: control.examine(node)}))
    hosts: dict[str, dict[str, None]] = {}
    for node in passed:
        for warning in found[node]:
            hosts.setdefault(warning, {})[node.host_name] = None
    for warning, names in hosts.items():
        warn(f"warning: {some_of(names)}: {warning}")
    return passed


def _may_serve(fleet: Fleet) -> bool:
    """A node on an unreachable machine may run."""
    controllers = fleet.placement.of_role(CONTROLLER)
    stopped = [node for node in controllers if fleet.machine_of(node) and not fleet.is_running(node)]
    return 2 * len(stopped) < len(controllers) and any(map(fleet.is_running, health.active_brokers(fleet)))


def await_service(fleet: Fleet, started: list[Node]) -> None:
    brokers = list(filter(fleet.is_running, health.active_brokers(fleet)))
    controllers = list(filter(fleet.is_running, fleet.placement.of_role(CONTROLLER)))
    watched = [node for node in started if node.entry.state == ACTIVE]
    fleet.each(watched, lambda node: fleet.at(node).call("check_running", node.role))
    watched = list(filter(fleet.is_running, watched))
    if not _may_serve(fleet):
        raise FleetError("the cluster does not serve: it needs a majority of its controllers, and a broker")
    try:
        health.wait_until(
            fleet, lambda: health.service_obstacle(fleet, brokers, False), watched, fleet.cluster_timeout()
        )
        if any(node.role == CONTROLLER for node in watched):
            health.wait_until(fleet, health.QuorumWatch(fleet, controllers).obstacle, watched, fleet.cluster_timeout())
    except FleetError as error:
        warn(str(error))
        raise FleetError("the cluster does not serve fully; deploy/hosts logs NODE says more") from None


def advise(control: NodeControl) -> None:
    """Names the commands that would bring the cluster closer to the inventory."""
    fleet = control.fleet
    if outdated := [node for node in fleet.placement.members() if not node.obstacle() and control.changes(node)]:
        warn(f"{some_of(node.name for node in outdated)}: an older version or config runs until: deploy/hosts roll")
    if fleet.placement.joining or fleet.placement.leaving:
        warn("the controllers differ from the inventory until: deploy/hosts up")
    retired = {node.host_name for node in fleet.placement.nodes if node.entry.state == RETIRED and node.role == BROKER}
    if waiting := [host.name for host in fleet.placement.candidates if host.name not in retired]:
        warn(f"{some_of(waiting)}: no broker runs there until: deploy/hosts add {' '.join(waiting)}")
    for node in fleet.placement.nodes:
        if node.entry.state == RETIRING or (node.entry.state == RETIRED and fleet.is_running(node)):
            warn(f"{node} is not completely retired until: deploy/hosts retire {node.name}")


def _print_addresses(fleet: Fleet) -> None:
    placement = fleet.placement
    controllers = list(filter(fleet.is_running, placement.of_role(CONTROLLER)))
    brokers = list(filter(fleet.is_running, health.active_brokers(fleet)))
    say(
        f"{counted(len(controllers), 'controller')} and {counted(len(brokers), 'broker')} serve. Bootstrap servers:\n\n"
        + indented(configs.addresses(brokers))
    )
    if urls := configs.registry_urls(fleet.inventory, brokers, placement.record.secure):
        say(f"\nSchema registry: {urls}")

    def login(machine: Machine, *options: str) -> str:
        words = [word for word in ssh.arguments(machine.host, machine.ssh.config) if word != "--"]
        return shlex.join(["ssh", *options, *words])

    if placement.record.secure and controllers:
        machine = fleet.at(controllers[0])
        command = shlex.quote(f"cat {shlex.quote(machine.path('client.properties'))}")
        say("\nClients need TLS and a login. This copies the settings of the user admin:\n")
        say(indented(f"(umask 077 && {login(machine)} {command} >client.properties)"))
    if (console := fleet.console()) and (found := fleet.machine_of(console)):
        host, _, port = configs.console_listener(fleet.inventory, found.host).rpartition(":")
        scheme = "https" if "tls-store" in fleet.inventory.console_flags else "http"
        if host in ("127.0.0.1", "localhost", "[::1]"):
            say(f"\nConsole: {scheme}://127.0.0.1:{port}, through: {login(found, '-NL', f'{port}:{host}:{port}')}")
        else:
            say(f"\nConsole: {scheme}://{endpoint(found.host.address, int(port))}")


def down(fleet: Fleet, names: list[str], wipe: bool, execute: bool) -> None:
    if wipe and names:
        raise UsageError("--wipe deletes the whole cluster, and takes no node; see retire --wipe")
    if execute and not wipe:
        raise UsageError("--execute confirms --wipe")
    fleet.lock("down")
    fleet.place()
    fleet.report_failures()
    if not fleet.exists:
        say("There is no cluster on the reachable hosts.")
        return
    chosen = [node for node in fleet.select(names) if not fleet.placement.has_successor(node)]
    for node in chosen:
        if not node.host and node.entry.state != RETIRED:
            fleet.report(f"{node}: the inventory lacks its host; restore [host {node.host_name}]")
    if wipe and not _confirm_wipe(fleet, execute):
        return
    control, stopped = NodeControl(fleet), 0
    # The console would raise alarms. Brokers hand over their leaderships while the controllers run.
    for role in (CONSOLE, BROKER, CONTROLLER):
        owners = {fleet.machine_of(node): node for node in reversed(chosen) if node.role == role}
        machines = [machine for machine in fleet.usable() if machine in owners or not names]
        for machine in fleet.each(machines, partial(control.stop, role=role)):
            if machine.facts.processes.pop(role, None):
                say(f"{owners.get(machine) or f'{role} on {machine.name}'} is stopped")
                stopped += 1
    if wipe:
        _wipe(fleet)
    elif not stopped:
        say("Nothing had to be stopped.")


def _confirm_wipe(fleet: Fleet, execute: bool) -> bool:
    if fleet.problems:
        raise FleetError("nothing is deleted while a host cannot be used; retire its broker, or bring it back")
    if not execute:
        say(f"All topics and all metadata of the cluster {fleet.placement.record.cluster_id}:")
        for node in filter(fleet.machine_of, fleet.placement.nodes):
            if node.entry.directories:
                say(indented(f"{node}: {', '.join(node.entry.directories.values())}"))
        say("Nothing is stopped or deleted yet. Repeat with --execute.")
    return execute


def wipe_node(fleet: Fleet, node: Node) -> list[str]:
    """Returns the deleted directories. The machine deletes only those that are formatted for this node."""
    machine = fleet.at(node)
    paths = dict.fromkeys([*node.entry.directories.values(), *machine.host.data_dirs(node.role)])
    identity = fleet.placement.record.cluster_id, str(node.entry.id)
    return machine.call("wipe", node.role, *identity, *paths, seconds=3600).splitlines()


def _wipe(fleet: Fleet) -> None:
    if not fleet.problems:
        fleet.each(filter(fleet.machine_of, fleet.placement.nodes), lambda node: wipe_node(fleet, node))
    if not fleet.problems:
        fleet.each((one for one in fleet.usable() if one.facts.record), lambda machine: machine.call("forget"))
    if not fleet.problems:
        say(f"cluster {fleet.placement.record.cluster_id} is deleted; the programs stay installed")
