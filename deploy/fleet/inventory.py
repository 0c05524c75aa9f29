"""Reads the inventory. Each error names its line; deploy/config/hosts.ini shows all settings.

`configparser` is not used, because it keeps no line numbers and joins indented lines.
"""

from __future__ import annotations

import codecs
import difflib
import ipaddress
import posixpath
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .output import UsageError

BROKER, CONTROLLER, CONSOLE = "broker", "controller", "console"
FILE_BYTES_MAX = 1 << 20
CONTROLLERS_MAX = 9
# The schema registry is 320 above the broker's port.
PORT_MAX = 65200

# Configs that follow from the inventory, each with the setting to use instead.
DERIVED = {
    "node.id": None,
    "broker.id": None,
    "process.roles": "roles",
    "controller.quorum.voters": "roles",
    "controller.quorum.bootstrap.servers": "roles",
    "controller.listener.names": None,
    "log.dir": "disks",
    "log.dirs": "disks",
    "metadata.log.dir": "controller-disk",
    "broker.rack": "rack",
    "odradek.logging.file": "dir",
}
DERIVED_FLAGS = ("bootstrap", "admin", "dir", "log-file", "command-config")
# These add to the listeners that a broker has anyway.
LISTENERS = ("listeners", "advertised.listeners")


@dataclass(frozen=True)
class Host:
    """A section `[host NAME]`, with the defaults of `[all]`."""

    name: str
    ssh: str
    address: str
    user: str | None = None
    ssh_port: int | None = None
    # `None` leaves the roles to the placement.
    roles: frozenset[str] | None = None
    rack: str | None = None
    disks: tuple[str, ...] = ()
    controller_disk: str | None = None
    dir: str = "/srv/odradek"
    port: int = 9092
    service: str = "auto"
    configs: dict[str, str] = field(default_factory=dict, compare=False)

    def data_dirs(self, role: str) -> dict[str, str]:
        """Maps each directory of a node to its disk."""
        disks = self.disks if role == BROKER else [self.controller_disk] if self.controller_disk else []
        return {f"{disk}/odradek-{role}": disk for disk in disks} or {f"{self.dir}/{role}/data": self.dir}


@dataclass(frozen=True)
class Inventory:
    # Sorted by name, so that the order of the file has no effect.
    hosts: list[Host]
    controllers: int | None
    # `None` makes a new cluster secure, and leaves an existing one as it is.
    secure: bool | None
    registry: bool
    # By role: the configs of `[all]`, overridden by those of `[brokers]` and `[store]`, or of `[controllers]`.
    configs: dict[str, dict[str, str]]
    console_host: str | None
    console_flags: dict[str, str]
    # The settings of `[store]`. Empty: no tiered storage.
    store: dict[str, str]


def endpoint(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def suggestion(word: str, known: Iterable[str]) -> str:
    names = list(known)
    close = difflib.get_close_matches(word, names, 1)
    return f"did you mean {close[0]}?" if close else f"the choices are {', '.join(names)}"


def _choice(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"takes one of {', '.join(choices)}")
        return text.lower()

    return parse


def _yes_or_no(text: str) -> bool:
    return _choice("yes", "no", "true", "false")(text) in ("yes", "true")


def _number(most: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not re.fullmatch(r"[0-9]{1,5}", text) or not 1 <= int(text) <= most:
            raise ValueError(f"takes a number from 1 to {most}")
        return int(text)

    return parse


def _address(text: str) -> str:
    try:
        return str(ipaddress.ip_address(text.removeprefix("[").removesuffix("]")))
    except ValueError:
        if not re.fullmatch(r"\w[\w.-]{0,252}", text, re.ASCII):
            raise ValueError("takes a host's name or IP address, without a user, a port or a leading -") from None
        return text


def _advertised(text: str) -> str:
    if _address(text) in ("0.0.0.0", "::"):
        raise ValueError("takes the address at which others reach the machine")
    return _address(text)


def _user(text: str) -> str:
    if not re.fullmatch(r"\w[\w.@-]*", text):
        raise ValueError("takes a user's name")
    return text


def _path(text: str) -> str:
    if not text.startswith("/") or "," in text or "${" in text or not posixpath.normpath(text).strip("/"):
        raise ValueError("takes an absolute path below /, without a comma or ${")
    return "/" + posixpath.normpath(text).lstrip("/")


def _paths(text: str) -> tuple[str, ...]:
    paths = tuple(_path(part.strip()) for part in text.split(",") if part.strip())
    if len(set(paths)) < len(paths):
        raise ValueError("names a disk twice")
    return paths


def _store_url(text: str) -> str:
    if not re.fullmatch(r"(s3|gs|az|file)://[^@?]+", text, re.IGNORECASE):
        raise ValueError("takes s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY")
    return text


def _keys_file(text: str) -> str:
    # These would end the path in a placeholder.
    if ":" in text or "}" in text:
        raise ValueError("takes a path without : or }")
    return _path(text)


def _roles(text: str) -> frozenset[str] | None:
    roles = frozenset(text.lower().replace(",", " ").split())
    if roles == {"auto"}:
        return None
    if not roles or not roles <= {BROKER, CONTROLLER}:
        raise ValueError("takes broker, controller, both with a comma, or auto")
    return roles


SHARED_SETTINGS: dict[str, Callable[[str], Any]] = {
    "user": _user,
    "ssh-port": _number(65535),
    "roles": _roles,
    "rack": str,
    "disks": _paths,
    "controller-disk": _path,
    "dir": _path,
    "port": _number(PORT_MAX),
    "service": _choice("auto", "systemd", "none"),
}
SETTINGS: dict[str, dict[str, Callable[[str], Any]]] = {
    "all": {
        **SHARED_SETTINGS,
        "controllers": _number(CONTROLLERS_MAX),
        "secure": _yes_or_no,
        "registry": _yes_or_no,
    },
    "host": {**SHARED_SETTINGS, "ssh": _address, "address": _advertised},
    "brokers": {},
    "controllers": {},
    "console": {"host": str},
    "store": {
        "url": _store_url,
        "endpoint": str,
        "region": str,
        "credentials": _choice("keys", "environment", "web-identity", "instance-role"),
        "keys-file": _keys_file,
    },
}


@dataclass
class InventorySection:
    kind: str
    name: str
    line: int
    settings: dict[str, Any] = field(default_factory=dict)
    # Configs of nodes, or flags of the console.
    configs: dict[str, str] = field(default_factory=dict)
    lines: dict[str, int] = field(default_factory=dict)

    def add(self, text: str, line: int) -> None:
        """Adds a line `name = value`. No error quotes a value, which may be a password."""
        name, equals, value = (part.strip() for part in text.partition("="))
        if not re.fullmatch(r"[\w.-]+", name) or not (equals or self.kind == "console"):
            raise ValueError("a line is NAME = VALUE, a [section] or a # comment")
        is_config = "." in name and self.kind != "console"
        name = name if is_config else name.lower().replace("_", "-").lstrip("-")
        if name in self.lines:
            raise ValueError(f"{name} is already set in line {self.lines[name]}")
        self.lines[name] = line
        if is_config:
            self._add_config(name, value)
            return
        value, known = re.sub(r"(^|\s)#.*", "", value).strip(), SETTINGS[self.kind]
        if len(value) > 1 and value[0] == value[-1] and value[0] in "\"'" and value[0] not in value[1:-1]:
            value = value[1:-1]
        if name in known:
            try:
                self.settings[name.replace("-", "_")] = known[name](value)
            except ValueError as error:
                raise ValueError(f"{name} {error}") from None
        elif self.kind == "console" and name not in DERIVED_FLAGS:
            self.configs[name] = value
        elif self.kind == "console":
            raise ValueError(f"deploy/hosts sets the console's --{name} itself; remove the line")
        elif places := [f"[{kind}]" for kind, names in SETTINGS.items() if name in names]:
            raise ValueError(f"{name} belongs in {' or '.join(places).replace('[host]', '[host NAME]')}")
        else:
            raise ValueError(f"{name} is no setting; {suggestion(name, known or SETTINGS['host'])}")

    def _add_config(self, name: str, value: str) -> None:
        if name in DERIVED:
            remedy = f"use the setting {DERIVED[name]}" if DERIVED[name] else "remove the line"
            raise ValueError(f"deploy/hosts sets {name} itself; {remedy}")
        if name in LISTENERS and self.kind == "controllers":
            raise ValueError("only brokers take further listeners")
        self.configs[name] = value


def _open_section(text: str, line: int, earlier: list[InventorySection]) -> InventorySection:
    header = re.fullmatch(r"\[\s*(\w+)\s*(.*?)\s*\]\s*([#;].*)?", text)
    kind, name = (header[1].lower(), header[2]) if header else ("", "")
    if kind not in SETTINGS or bool(name) != (kind == "host"):
        raise ValueError("the sections are [all], [brokers], [controllers], [store], [console] and [host NAME]")
    if name and not re.fullmatch(r"\w[\w.-]{0,252}", name, re.ASCII):
        raise ValueError("a host's name has letters, digits and . _ -, and no leading -; see ssh, user and ssh-port")
    if re.fullmatch(r"console|(broker|controller)-[0-9]+", name):
        raise ValueError(f"{name} is the name of a node; give the section another name, and set ssh = {name}")
    for other in earlier:
        if (other.kind, other.name.lower()) == (kind, name.lower()):
            raise ValueError(f"this section already begins in line {other.line}")
    return InventorySection(kind, name, line)


def natural_order(name: str) -> list[str]:
    """Sorts node2 before node10."""
    return [part.zfill(20) if part.isdigit() else part for part in re.split(r"([0-9]+)", name)]


def _read_sections(text: str, source: str) -> list[InventorySection]:
    sections: list[InventorySection] = []
    for line, content in enumerate(re.split(r"\r\n|\r|\n", text), 1):
        content = content.strip()
        try:
            if not content or content[0] in "#;":
                continue
            if re.search(r"[\x00-\x08\x0b-\x1f\x7f\x85\u2028\u2029]", content):
                raise ValueError("the line contains a control character")
            if content[0] == "[":
                sections.append(_open_section(content, line, sections))
            elif not sections:
                raise ValueError("a section such as [all] or [host NAME] comes first")
            else:
                sections[-1].add(content, line)
        except ValueError as error:
            raise UsageError(f"{source}:{line}: {error}") from None
    return sections


def _check_store(store: InventorySection, source: str) -> None:
    if "url" not in store.settings:
        raise UsageError(f"{source}:{store.line}: [store] needs a url, as s3://BUCKET/PREFIX")
    needs_keys = store.settings.get("credentials", "keys") == "keys"
    if not store.settings["url"].lower().startswith("file:") and needs_keys != ("keys_file" in store.settings):
        sources = "environment, web-identity or instance-role"
        raise UsageError(f"{source}:{store.line}: [store] needs either a keys-file, or the credentials {sources}")


def parse(text: str, source: str) -> Inventory:
    sections = _read_sections(text, source)
    single = {kind: InventorySection(kind, "", 0) for kind in SETTINGS} | {one.kind: one for one in sections}
    defaults = dict(single["all"].settings)
    controllers, secure = defaults.pop("controllers", None), defaults.pop("secure", None)
    registry = defaults.pop("registry", False)
    hosts: list[Host] = []
    for section in (one for one in sections if one.kind == "host"):
        settings = {"ssh": section.name, **defaults, **section.settings}
        settings.setdefault("address", settings["ssh"])
        host = Host(name=section.name, configs=section.configs, **settings)
        for other in hosts:
            if (other.address.lower(), other.port) == (host.address.lower(), host.port):
                line = section.lines.get("address", section.line)
                raise UsageError(f"{source}:{line}: {host.name} has the address and port of {other.name}")
        hosts.append(host)
    if not hosts:
        raise UsageError(f"{source} has no section [host NAME]; deploy/config/hosts.ini is an example")
    hosts.sort(key=lambda host: natural_order(host.name))
    console, names = single["console"], [host.name for host in hosts]
    if console.line and console.settings.get("host") not in names:
        line, hint = console.lines.get("host", console.line), suggestion(console.settings.get("host", ""), names)
        raise UsageError(f"{source}:{line}: [console] takes host = NAME, with a host of this file; {hint}")
    configs = {role: single["all"].configs | single[role + "s"].configs for role in (BROKER, CONTROLLER)}
    store = single["store"]
    if store.line:
        _check_store(store, source)
        configs[BROKER] |= store.configs
    console_host = console.settings.get("host")
    return Inventory(hosts, controllers, secure, registry, configs, console_host, console.configs, store.settings)


def decode(data: bytes, source: str) -> str:
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return data.decode("utf-16" if is_wide else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data[: error.start].count(b"\n") + 1
        raise UsageError(f"{source}:{line}: the text is not in UTF-8") from None


def load(path: Path) -> Inventory:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        remedy = "--inventory names another file, and deploy/config/hosts.ini is an example"
        raise UsageError(f"cannot read the inventory {path}: {error.strerror}; {remedy}") from None
    if len(data) > FILE_BYTES_MAX:
        raise UsageError(f"{path} is larger than 1 MiB, the limit of an inventory")
    return parse(decode(data, str(path)), str(path))
