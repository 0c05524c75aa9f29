"""`add` and `retire`: brokers join, and brokers and controllers leave."""

from __future__ import annotations

import json
import math

from . import health, lifecycle, placement, quorum
from .inventory import BROKER, CONTROLLER, suggestion
from .nodes import NodeControl
from .output import FleetError, UsageError, counted, say, some_of, warn
from .placement import Node
from .record import ACTIVE, RETIRED, RETIRING
from .survey import Fleet


def add(fleet: Fleet, names: list[str], rebalance: bool, with_doctor: bool) -> None:
    for name in names:
        if name not in fleet.machines:
            hint = suggestion(name, fleet.machines)
            raise UsageError(f"the inventory has no host {name}; write [host {name}] into it first, or {hint}")
    fleet.lock("add")
    fleet.place()
    fleet.require_cluster()
    fleet.report_failures()
    for conflict in fleet.placement.conflicts:
        fleet.report(conflict)
    fleet.save()
    # A broker that was started by hand has an id too.
    brokers, control = health.registered(fleet), NodeControl(fleet)
    nodes = [_broker_for(fleet, name, frozenset(brokers)) for name in dict.fromkeys(names)]
    for node in nodes:
        if node.entry.state == RETIRING:
            if node.entry.id in brokers:
                health.query(fleet, "broker", "recommission", str(node.entry.id))
            node.entry.state = ACTIVE
    started = lifecycle.start(control, nodes, lifecycle.StartOptions(with_doctor))
    lifecycle.await_service(fleet, started)
    control.update_console(may_start=False)
    serving = [node for node in nodes if node in fleet.placement.nodes and fleet.is_running(node)]
    for node in serving:
        say(f"{node} serves")
    lifecycle.advise(control)
    if rebalance and len(serving) == len(nodes):
        _rebalance(fleet)
    elif serving and not rebalance:
        say("Existing replicas stay where they are; repeat with --rebalance to spread them.")


def _broker_for(fleet: Fleet, name: str, taken: frozenset[int]) -> Node:
    machine = fleet.machines[name]
    for node in fleet.placement.of_role(BROKER):
        if node.host_name == name and node.host:
            return node
    if machine.failure:
        raise FleetError(f"{name} is not added: {machine.failure}")
    if machine.host not in fleet.placement.candidates:
        raise FleetError(f"{name} lacks the role broker; deploy/hosts up adds controllers")
    if BROKER in machine.facts.processes:
        raise FleetError(f"a former broker still runs on {name}; deploy/hosts retire {name} comes first")
    node = placement.add_broker(fleet.placement, machine.host, fleet.facts(), taken)
    if node.problem:
        raise FleetError(f"{name} is not added: {node.problem}")
    fleet.placement.candidates.remove(machine.host)
    return node


def _rebalance(fleet: Fleet) -> None:
    def moving() -> str | None:
        count = len(health.text_of(health.odradek(fleet, "reassign", "list", "--output=tsv")).splitlines())
        return f"{counted(count, 'partition')} to go" if count else None

    health.wait_until(fleet, moving, [], math.inf)
    plan = health.query(fleet, "reassign", "plan")
    if plan["partitions"]:
        say(f"moving {counted(len(plan['partitions']), 'partition')}; the cluster continues after an interrupt")
        health.text_of(health.odradek(fleet, "reassign", "run", "--plan=-", stdin=json.dumps(plan)))
        health.wait_until(fleet, moving, [], math.inf)
    say("The replicas are spread over all brokers.")


def retire(fleet: Fleet, name: str, wipe: bool) -> None:
    fleet.lock("retire")
    fleet.place()
    fleet.require_cluster()
    control = NodeControl(fleet)
    for node in _choose(fleet, name):
        was_retired = node.entry.state == RETIRED
        if node.role == BROKER:
            _retire_broker(fleet, node)
        else:
            _retire_controller(control, node)
        say(f"{node} {'was already' if was_retired else 'is'} retired")
        _clear_machine(control, node, wipe)
    control.update_console(may_start=False)
    lifecycle.advise(control)


def _retire_broker(fleet: Fleet, node: Node) -> None:
    # The machine of a retired broker may have returned, and started it.
    if node.entry.id in health.registered(fleet):
        _decommission(fleet, node)
    elif held := [name for name, one in health.all_partitions(fleet) if node.entry.id in one["replicas"]]:
        raise FleetError(
            f"{node} is not registered, but is still a replica of {some_of(held, 3)}; start it, or move those by "
            "`odradek reassign plan --brokers ...`"
        )
    node.entry.state = RETIRED
    fleet.save()


def _retire_controller(control: NodeControl, node: Node) -> None:
    if node.entry.state == RETIRED:
        quorum.dismiss(control, node)
    else:
        lifecycle.change_quorum(control, lifecycle.StartOptions())


def _clear_machine(control: NodeControl, node: Node, wipe: bool) -> None:
    fleet = control.fleet
    if not (machine := fleet.machine_of(node)):
        message = (
            f"{node.host_name} cannot be reached; if it returns, repeat this command to keep its {node.role} stopped"
        )
        if wipe:
            fleet.report(f"nothing is deleted: {message}")
        else:
            warn(message)
    elif fleet.placement.has_successor(node):
        if wipe and node.entry.directories:
            fleet.report(
                f"nothing is deleted, because {machine.name} has a new {node.role}; remove the directories by hand"
            )
    else:
        control.stop(machine, node.role)
        machine.facts.processes.pop(node.role, None)
        if wipe:
            for path in lifecycle.wipe_node(fleet, node):
                say(f"{path} is deleted")
            node.entry.directories = {}
            fleet.save()
        elif node.entry.directories:
            say(f"Its directories stay: {', '.join(node.entry.directories.values())}; --wipe deletes them.")


def _choose(fleet: Fleet, name: str) -> list[Node]:
    """The newest broker and the newest controller with this name or on this host. Refuses before anything changes."""
    nodes = sorted(fleet.select([name]), key=lambda node: (node.entry.state == RETIRED, -node.entry.id))
    broker, controller = (next((node for node in nodes if node.role == role), None) for role in (BROKER, CONTROLLER))
    if not broker and not controller:
        raise UsageError("the console does not retire; delete [console] and run deploy/hosts up")
    if broker and broker.entry.state == ACTIVE and len(health.active_brokers(fleet)) == 1:
        raise FleetError(f"{broker} is the last broker; deploy/hosts down ends the cluster")
    if controller and controller.entry.state == ACTIVE:
        placement.plan_quorum(fleet.placement, fleet.inventory, fleet.facts(), controller)
        if controller not in fleet.placement.leaving:
            raise FleetError(f"{controller} cannot retire: {fleet.placement.conflicts[-1]}")
        quorum.require_changeable(fleet)
    return [node for node in (broker, controller) if node]


def _decommission(fleet: Fleet, node: Node) -> None:
    broker_id = node.entry.id

    def check_copies() -> None:
        if stuck := [name for name, one in health.leaderless(fleet) if broker_id in one["replicas"]]:
            raise FleetError(
                f"{node} cannot retire: no running broker has all records of {some_of(stuck, 3)}. Start it, delete "
                "those topics, or accept a loss with `odradek elect unclean`"
            )

    def remaining() -> str | None:
        if not (broker := health.registered(fleet).get(broker_id)):
            return None
        if not broker["decommissioning"]:
            raise FleetError(f"{node} was recommissioned meanwhile; deploy/hosts add {node.host_name} keeps it")
        if broker["fenced"]:
            check_copies()
        return f"{counted(broker['replicas'], 'replica')} to go"

    check_copies()
    try:
        count = health.query(fleet, "broker", "decommission", str(broker_id), "--dry-run")["partitions_left"]
    except FleetError as error:
        raise FleetError(f"{node} cannot retire: {error}") from None
    if node.entry.state == ACTIVE:
        node.entry.state = RETIRING
    fleet.save()
    say(f"{node}: moving {counted(count, 'replica')} away; the cluster continues after an interrupt")
    health.query(fleet, "broker", "decommission", str(broker_id), "--no-wait")
    health.wait_until(fleet, remaining, [], math.inf)
