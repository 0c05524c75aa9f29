"""Configures, checks, formats, starts and stops nodes, for the commands that hold the machines' locks."""

from __future__ import annotations

import json
from functools import cached_property

from . import configs, placement, security
from .configs import STOP_SECONDS_MAX, ClusterSecrets
from .health import wait_until
from .inventory import CONSOLE, CONTROLLER
from .machine import Machine
from .output import FleetError, indented, say, warn
from .placement import Node
from .survey import Fleet

STOP_CALL_SECONDS = 2 * STOP_SECONDS_MAX + 60


class NodeControl:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet

    @cached_property
    def secrets(self) -> ClusterSecrets | None:
        if self.fleet.exists or not self.fleet.placement.record.secure:
            return security.load(self.fleet)
        return security.create(self.fleet)

    def config(self, node: Node) -> str:
        assert node.host
        if node.role == CONSOLE:
            return configs.console_flags(self.fleet.inventory, self.fleet.placement, node.host)
        return configs.server_properties(self.fleet.inventory, self.fleet.placement, node, self.secrets)

    def changes(self, node: Node) -> list[str]:
        """The differences between a running node and its next start."""
        if not (process := self.fleet.process_of(node)):
            return []
        version = self.fleet.at(node).facts.version
        names = configs.changed_names(process.config, self.config(node))
        return ([version] if version != process.version else []) + names

    def supply(self, nodes: list[Node]) -> list[Node]:
        return security.distribute(self.fleet, nodes, self.secrets) if self.secrets else nodes

    def stage(self, node: Node) -> None:
        """Writes the config of the next start by a command. A reboot still uses the old one."""
        self.fleet.at(node).put(f"{node.role}/config.next", self.config(node))

    def examine(self, node: Node, areas: tuple[str, ...] = ("",)) -> list[str]:
        """Runs `odradek doctor` on the staged config. Fails for errors in these areas, and returns the warnings."""
        machine = self.fleet.at(node)
        result = machine.attempt("odradek", "doctor", f"--config={self._staged(node)}", "--output=json")
        try:
            findings = [one for one in json.loads(result.output)["findings"] if one["check"].startswith(areas)]
        except (ValueError, KeyError):
            raise FleetError(f"odradek doctor failed: {result.message()}; --no-doctor skips it") from None
        errors = [one for one in findings if one["severity"] == "error"]
        if errors:
            text = "\n".join(one[part] for one in errors for part in ("problem", "consequence", "remedy"))
            raise FleetError(f"odradek doctor found errors (--no-doctor skips it):\n{indented(text)}")
        # A quorum that grows by two has an even size for a moment; `plan` warns of the final one. The doctor sees one
        # file of the inventory's nodes, and the controllers may start later.
        expected = ("config.even_quorum", "config.too_few_brokers", "config.no_controller")
        warnings = (one for one in findings if one["severity"] == "warning" and one["check"] not in expected)
        return [f"{one['problem']} ({one['remedy']})" for one in warnings]

    def _staged(self, node: Node) -> str:
        return self.fleet.at(node).path(f"{node.role}/config.next")

    def format(self, node: Node) -> None:
        """Formats the node's empty directories, and enters all of its directories into the record."""
        machine, cluster_id = self.fleet.at(node), self.fleet.placement.record.cluster_id
        users = security.first_users(self.secrets) if self.secrets and node.role == CONTROLLER else ""
        flags = [f"--cluster-id={cluster_id}", f"--config={self._staged(node)}", "--ignore-formatted"]
        machine.call("odradek_with_input", users, "storage", "format", *flags, *["--add-scram-file=-"] * bool(users))
        machine.survey()
        node.entry.replaced += node.lost
        node.entry.directories = {one: path for one, path in node.entry.directories.items() if one not in node.lost}
        node.lost, node.unformatted = {}, []
        placement.adopt_host(node, self.fleet.facts())

    def _start_arguments(self, node: Node) -> list[str]:
        machine = self.fleet.at(node)
        words, scope = [node.role, str(STOP_SECONDS_MAX)], supervisor(machine)
        if scope:
            words += [scope, configs.unit_name(machine.host, node.role), configs.unit(machine.host, node.role, scope)]
        return words

    def start(self, node: Node) -> None:
        self.fleet.at(node).call("start", *self._start_arguments(node), seconds=STOP_CALL_SECONDS)

    def restart(self, node: Node) -> None:
        if remark := self.fleet.at(node).call("restart", *self._start_arguments(node), seconds=STOP_CALL_SECONDS):
            warn(f"{node}: {remark.strip()}")

    def stop(self, machine: Machine, role: str) -> None:
        if remark := machine.call("stop", role, str(STOP_SECONDS_MAX), seconds=STOP_CALL_SECONDS):
            warn(f"the {role} on {machine.name}: {remark.strip()}")

    def update_console(self, may_start: bool) -> None:
        """Restarts a console whose flags or version have changed, and stops those on other hosts."""
        fleet, console = self.fleet, self.fleet.console()
        others = (machine for machine in fleet.usable() if machine.name != fleet.inventory.console_host)
        fleet.each((one for one in others if CONSOLE in one.facts.processes), lambda one: self.stop(one, CONSOLE))
        if not console or not fleet.machine_of(console):
            return
        if self.changes(console) if fleet.is_running(console) else may_start:
            fleet.each(self.supply([console]), self._start_console)

    def restart_console(self) -> None:
        """A running console reads its client settings only at its start."""
        if (console := self.fleet.console()) and self.fleet.is_running(console):
            self.fleet.each([console], self._start_console)

    def _start_console(self, console: Node) -> None:
        machine = self.fleet.at(console)
        self.stage(console)
        self.restart(console)

        def obstacle() -> str | None:
            return "the console does not listen" if machine.attempt("listens", CONSOLE).code else None

        wait_until(self.fleet, obstacle, [console], self.fleet.timeout)
        say(f"{console} is started")


def supervisor(machine: Machine) -> str:
    """The scope of the machine's systemd units. Empty for detached processes."""
    if machine.host.service == "systemd" and not machine.facts.systemd:
        remedy = f"run there: sudo loginctl enable-linger {machine.facts.user}"
        raise FleetError(f"service = systemd, but no systemd starts this user's services at boot; {remedy}")
    return "" if machine.host.service == "none" else machine.facts.systemd
