"""`roll`: restarts nodes one at a time, while the others serve. `odradek cluster roll` orders them and waits for each.

A node is due while its process differs from the installed version or from the inventory, so a repeated roll continues by itself.
`--all` enters the running processes into the record, which makes them due too.
"""

from __future__ import annotations

import contextlib
import json
import shlex

from . import health
from .inventory import BROKER, CONSOLE, CONTROLLER
from .nodes import NodeControl, supervisor
from .output import FleetError, counted, say, some_of, warn
from .placement import Node, adopt_host
from .record import ACTIVE
from .survey import Fleet


def roll(fleet: Fleet, names: list[str], everything: bool, force: bool, with_doctor: bool) -> None:
    fleet.lock("roll")
    fleet.place()
    fleet.require_cluster()
    fleet.report_failures()
    control, record, selected = NodeControl(fleet), fleet.placement.record, fleet.select(names)
    _check_members(fleet)
    chosen = [node for node in selected if node.entry.state == ACTIVE and fleet.is_running(node)]
    incarnations = {node.name: process.incarnation for node in chosen if (process := fleet.process_of(node))}
    chosen = [node for node in chosen if node.role != CONSOLE]
    if everything and not record.rolling.keys() & incarnations.keys():
        record.rolling |= {node.name: incarnations[node.name] for node in chosen}
    due = [node for node in chosen if control.changes(node) or record.rolling.get(node.name) == incarnations[node.name]]
    if due:
        if not force:
            _check_spares(fleet, due)
        _prepare(control, due, with_doctor)
        fleet.save()
        _restart_in_turn(control, list(due), force)
    # The entries of unreachable nodes stay for the next roll.
    record.rolling = {name: process for name, process in record.rolling.items() if name not in incarnations}
    fleet.save()
    if not names or CONSOLE in incarnations:
        control.update_console(may_start=False)
    if due:
        say(f"{counted(len(due), 'node')} restarted; all replicas are in sync.")
    else:
        say("No node has to restart; deploy/hosts roll --all restarts them anyway.")


def _check_members(fleet: Fleet) -> None:
    """A node on an unreachable machine may still serve, which the cluster shows later."""
    for node in fleet.placement.members():
        if node.entry.state != ACTIVE:
            raise FleetError(f"{node} is retiring; deploy/hosts retire {node.name} comes first")
        if not node.host:
            raise FleetError(f"{node}: the inventory lacks its host; restore it, or retire the node")
        if obstacle := node.obstacle():
            raise FleetError(f"{node}: {obstacle}")
        if fleet.machine_of(node) and not fleet.is_running(node):
            raise FleetError(
                f"{node} does not run, and another stop could end the service; deploy/hosts up comes first"
            )


def _check_spares(fleet: Fleet, due: list[Node]) -> None:
    remedy = "--force accepts the interruption"
    count = len(fleet.placement.of_role(CONTROLLER))
    if count < 3 and any(node.role == CONTROLLER for node in due):
        raise FleetError(f"with {counted(count, 'controller')}, a restart ends the majority for a moment; {remedy}")
    # A dry run prints its plan, also if it refuses the roll.
    words = ("cluster", "roll", "--dry-run", "--start-over", f"--node={_ids(due)}", "--output=json")
    result = health.odradek(fleet, *words)
    risks = json.loads(result.output or health.text_of(result))["risks"]
    short = (f"{risk['topic']}-{risk['partition']}" for risk in risks if risk["cause"] == "too_few_replicas")
    if names := list(dict.fromkeys(short)):
        raise FleetError(
            f"a restart would interrupt {some_of(names, 3)}: no replica is spare beyond {health.MIN_ISR}. "
            f"Add replicas with `odradek topic alter TOPIC --replication-factor N`; {remedy}"
        )


def _prepare(control: NodeControl, due: list[Node], with_doctor: bool) -> None:
    """Finds mistakes in the configs before the first node stops."""

    def prepare(node: Node) -> None:
        supervisor(control.fleet.at(node))
        control.stage(node)
        if with_doctor:
            # The running node holds its ports and locks.
            for warning in control.examine(node, ("config.", "certificate.")):
                warn(f"warning: {node}: {warning}")

    if control.fleet.each(control.supply(due), prepare) != due:
        raise FleetError("no node is restarted")


def _ids(nodes: list[Node]) -> str:
    return ",".join(str(node.entry.id) for node in nodes)


def _await_in_sync(fleet: Fleet) -> None:
    brokers = fleet.placement.of_role(BROKER)
    health.wait_until(fleet, lambda: health.service_obstacle(fleet, brokers, True), [], fleet.cluster_timeout())


def _restart_in_turn(control: NodeControl, due: list[Node], force: bool) -> None:
    fleet = control.fleet
    try:
        _await_in_sync(fleet)
        _follow_roll(control, due, force)
        _await_in_sync(fleet)
    except FleetError as error:
        # The roll's own advice is for those who type its command.
        warn(str(error).removeprefix("odradek: ").partition(". The roll stops with")[0])
        left = f"; not restarted: {some_of(node.name for node in due)}" if due else ""
        raise FleetError(
            f"the roll has stopped{left}. deploy/hosts status shows the cause; a repetition continues"
        ) from None


def _follow_roll(control: NodeControl, due: list[Node], force: bool) -> None:
    """Runs `odradek cluster roll` on a machine, restarts each node that it names, and removes that node from `due`."""
    fleet, nodes = control.fleet, {node.entry.id: node for node in due}
    machine, flags = next(health.vantage_points(fleet, None, 15))
    flags += [f"--node={_ids(due)}", f"--step-timeout={fleet.timeout:.0f}s", *["--allow-unavailable"] * force]
    active: set[int] = set()
    with machine.ssh.running(shlex.join(["sh", machine.path("machine.sh"), "roll", *flags])) as (answers, lines):
        # The login shell may print a greeting.
        for event in (json.loads(line) for line in lines if line.startswith(b"{")):
            node = nodes.get(event.get("node"))
            if event["event"] == "plan":
                active = {one["node"] for one in event["nodes"] if one["state"] == "active"}
            elif event["event"] == "waiting":
                health.check_running(fleet, [node] if node and node not in due else [])
                say(event["message"])
            elif event["event"] == "restarting" and node:
                _restart(control, node, node.entry.id in active)
                due.remove(node)
                # The exit code explains a roll that has ended meanwhile.
                with contextlib.suppress(BrokenPipeError):
                    answers.write(b"\n")


def _restart(control: NodeControl, node: Node, is_active: bool) -> None:
    fleet, reason = control.fleet, some_of(control.changes(node), 3) or "--all"
    say(f"{node}{', the active controller,' * is_active} restarts for {reason}")
    if node.unformatted:
        control.format(node)
        fleet.save()
    control.restart(node)
    fleet.at(node).survey()
    adopt_host(node, fleet.facts())
