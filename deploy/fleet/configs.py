"""Renders the files of nodes: server.properties, the console's flags, and systemd units.

Ports and defaults are those of deploy/cluster.
"""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass

from .facts import assignments
from .inventory import BROKER, CONSOLE, CONTROLLER, LISTENERS, Host, Inventory, endpoint
from .placement import Node, Placement
from .record import NodeEntry

PORT_OFFSETS = {BROKER: 0, CONSOLE: 99, CONTROLLER: 100}
INTERNAL_OFFSET = 110
METRICS_OFFSET = 200
REGISTRY_OFFSET = 320
REGISTRY_LISTENER = "odradek.registry.listener"
# A broker hands over its leaderships within 30 s, and then flushes its logs.
STOP_SECONDS_MAX = 120
PROVIDERS = "config.providers"
RACK_SELECTOR = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required"


@dataclass(frozen=True, repr=False)
class ClusterSecrets:
    admin_password: str
    token_key: str
    metrics_password: str
    authority: str
    authority_key: str
    # Both with their keys, and only while the authority is being replaced.
    former_authority: str = ""
    next_authority: str = ""

    def text(self) -> str:
        return json.dumps({"format": 1} | {name: value for name, value in asdict(self).items() if value}) + "\n"


def address_of(entry: NodeEntry, is_internal: bool = False) -> str:
    return endpoint(entry.address, entry.port + (INTERNAL_OFFSET if is_internal else PORT_OFFSETS[entry.role]))


def addresses(nodes: list[Node], is_internal: bool = False) -> str:
    return ",".join(address_of(node.entry, is_internal) for node in nodes)


def properties(values: dict[str, str], comment: str) -> str:
    def escaped(value: str) -> str:
        return value.replace("\\", "\\\\").replace("\n", "\\n")

    return f"# {comment}\n" + "".join(f"{name}={escaped(value)}\n" for name, value in values.items())


def key_stores(host: Host, role: str) -> dict[str, str]:
    return {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": f"{host.dir}/{role}/node.pem",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": f"{host.dir}/ca.pem",
    }


def _security(host: Host, role: str, secrets: ClusterSecrets) -> dict[str, str]:
    values = key_stores(host, role) | {
        "listener.security.protocol.map": "CONTROLLER:SSL,INTERNAL:SSL,CLIENTS:SASL_SSL",
        "inter.broker.listener.name": "INTERNAL",
        "odradek.node.certificates": "true",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "false",
        "super.users": "User:admin",
        "delegation.token.secret.key": secrets.token_key,
        "odradek.metrics.ssl.enable": "true",
        "odradek.metrics.password": secrets.metrics_password,
    }
    if role == CONTROLLER:
        return values | {"listener.name.controller.ssl.client.auth": "requested"}
    return values | {
        "listener.name.internal.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,SCRAM-SHA-256",
        "listener.name.clients.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE};",
        "listener.name.clients.scram-sha-256.sasl.jaas.config": f"{SCRAM_MODULE};",
    }


def _store(settings: dict[str, str]) -> dict[str, str]:
    values = {"remote.log.storage.system.enable": "true"}
    values |= {f"odradek.remote.{name}": value for name, value in sorted(settings.items()) if name != "keys_file"}
    if path := settings.get("keys_file"):
        names = ["access.key.id", "secret.key"] if settings["url"].lower().startswith("s3:") else ["secret.key"]
        values |= {f"odradek.remote.{name}": f"${{store:{path}:{name}}}" for name in names}
        values |= {
            PROVIDERS: "store",
            f"{PROVIDERS}.store.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
            f"{PROVIDERS}.store.param.allowed.paths": path,
        }
    return values


def own_configs(inventory: Inventory, host: Host, role: str) -> dict[str, str]:
    values = inventory.configs[role] | host.configs
    return {name: value for name, value in values.items() if role == BROKER or name not in LISTENERS}


def _registry(inventory: Inventory, host: Host, is_secure: bool) -> dict[str, str]:
    """Names the listener, so that a further one of the inventory does not change the registry's logins."""
    listener = f"{'CLIENTS' if is_secure else 'PLAINTEXT'}://:{host.port + REGISTRY_OFFSET}"
    return {REGISTRY_LISTENER: listener} if inventory.registry else {}


def registry_urls(inventory: Inventory, brokers: list[Node], is_secure: bool) -> str:
    urls = []
    for host in (node.host for node in brokers if node.host):
        values = _registry(inventory, host, is_secure) | own_configs(inventory, host, BROKER)
        port = values.get(REGISTRY_LISTENER, "").rpartition(":")[2]
        urls += [f"{'https' if is_secure else 'http'}://{endpoint(host.address, int(port))}"] if port.isdigit() else []
    return ",".join(urls)


def server_properties(inventory: Inventory, placement: Placement, node: Node, secrets: ClusterSecrets | None) -> str:
    host, role = node.host, node.role
    assert host and bool(secrets) == placement.record.secure
    port = host.port + PORT_OFFSETS[role]
    ports = {"CONTROLLER" if role == CONTROLLER else "CLIENTS" if secrets else "PLAINTEXT": port}
    if secrets and role == BROKER:
        ports["INTERNAL"] = host.port + INTERNAL_OFFSET
    voters = (f"{one.entry.id}@{address_of(one.entry)}" for one in placement.of_role(CONTROLLER))
    values = {
        "process.roles": role,
        "node.id": str(node.entry.id),
        "controller.quorum.voters": ",".join(voters),
        "controller.listener.names": "CONTROLLER",
        "listeners": ",".join(f"{name}://:{number}" for name, number in ports.items()),
        "log.dirs" if role == BROKER else "metadata.log.dir": ",".join(host.data_dirs(role)),
        "odradek.logging.file": f"{host.dir}/{role}/log",
        "odradek.metrics.listener": f":{port + METRICS_OFFSET}",
    }
    if role == BROKER:
        advertised = (f"{name}://{endpoint(host.address, number)}" for name, number in ports.items())
        values["advertised.listeners"] = ",".join(advertised)
        values |= {"broker.rack": host.rack, "replica.selector.class": RACK_SELECTOR} if host.rack else {}
        values |= _store(inventory.store) if inventory.store else {}
        values |= _registry(inventory, host, bool(secrets))
    values |= _security(host, role, secrets) if secrets else {}
    for name, value in sorted(own_configs(inventory, host, role).items()):
        values[name] = f"{values[name]},{value}" if name in (*LISTENERS, PROVIDERS) and name in values else value
    return properties(values, f"{node.name}. deploy/hosts replaces this file; edit the inventory.")


def admin_properties(placement: Placement, secrets: ClusterSecrets) -> str:
    values = {
        "bootstrap.servers": addresses(placement.of_role(BROKER)),
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{SCRAM_MODULE} username="admin" password="{secrets.admin_password}";',
        "ssl.truststore.type": "PEM",
        "ssl.truststore.certificates": secrets.authority.strip(),
    }
    return properties(values, "The user admin, for the --command-config of odradek and of Kafka's tools.")


def with_authority(settings: str, secrets: ClusterSecrets) -> str:
    """Client settings whose copy of the trusted certificates is up to date."""
    line = "ssl.truststore.certificates=" + secrets.authority.strip().replace("\n", "\\n")
    return re.sub(r"^ssl\.truststore\.certificates=(.*\\\n)*.*", lambda _: line, settings, flags=re.MULTILINE)


def console_listener(inventory: Inventory, host: Host) -> str:
    return inventory.console_flags.get("listen", f"127.0.0.1:{host.port + PORT_OFFSETS[CONSOLE]}")


def console_flags(inventory: Inventory, placement: Placement, host: Host) -> str:
    """One argument on each line."""
    flags = inventory.console_flags | {
        "listen": console_listener(inventory, host),
        "bootstrap": addresses(placement.of_role(BROKER)),
        "admin": addresses(placement.of_role(CONTROLLER)),
        "dir": f"{host.dir}/{CONSOLE}/data",
        "log-file": f"{host.dir}/{CONSOLE}/log",
    }
    flags |= {"command-config": f"{host.dir}/client.properties"} if placement.record.secure else {}
    return "".join(f"--{name}={value}\n" if value else f"--{name}\n" for name, value in sorted(flags.items()))


def changed_names(old: str, new: str) -> list[str]:
    """Values are left out, because they may be secrets."""
    before, after = assignments(old), assignments(new)
    return sorted(name for name in before.keys() | after.keys() if before.get(name) != after.get(name))


def unit(host: Host, role: str, scope: str) -> str:
    """`scope` is system or user."""

    def quoted(path: str) -> str:
        return '"' + path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'

    disks = [host.dir] if role == CONSOLE else dict.fromkeys([host.dir, *host.data_dirs(role).values()])
    lines = ["# deploy/hosts replaces this file.", "[Unit]", f"Description=Odradek {role}", "StartLimitIntervalSec=0"]
    if scope == "system":
        lines += ["Wants=network-online.target", "After=network-online.target"]
        lines += [f"RequiresMountsFor={' '.join(map(quoted, disks))}"]
    # At a shutdown the order is reversed, so the broker still reaches its controller.
    lines += [f"After={unit_name(host, CONTROLLER)}"] if role == BROKER else []
    script = quoted(f"{host.dir}/machine.sh").replace("$", "$$")
    lines += ["", "[Service]", f"ExecStart=/bin/sh {script} run {role}"]
    lines += ["Restart=on-failure", "RestartSec=5", f"TimeoutStopSec={STOP_SECONDS_MAX}", "NoNewPrivileges=yes"]
    # With a socket for notifications, an unregistered broker ends with 78. A restart would register it again.
    lines += ["NotifyAccess=main", "RestartPreventExitStatus=78"] if role == BROKER else []
    lines += ["LimitNOFILE=1048576"] if scope == "system" else []
    lines += ["", "[Install]", f"WantedBy={'multi-user' if scope == 'system' else 'default'}.target"]
    return "\n".join(lines) + "\n"


def unit_name(host: Host, role: str) -> str:
    """The port keeps the units of two clusters apart, and apart from those of the Debian package."""
    return f"odradek-{role}-{host.port}.service"
