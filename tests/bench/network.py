"""The network of a benchmark: the clients in one network namespace, the servers in another, and a veth pair between them.

The calling process moves into the clients' namespace, so it must have fetched all that it needs. No namespace has a route to the
host. The namespaces have no names: the kernel removes them and their links when their last process has ended.
"""

import argparse
import contextlib
import ctypes
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
# RFC 2544 reserves these addresses for benchmarks. Link N is 198.18.N.0/24, with the servers' namespace at .1.
PREFIX = "198.18"
# No interface has this address, so frames to it vanish.
NOBODY = "02:00:00:00:00:00"
LIBC = ctypes.CDLL(None, use_errno=True)


class Network:
    """Loopback, with the host's congestion control."""

    host = "127.0.0.1"
    # The file of the servers' namespace.
    servers: str | None = None

    def __str__(self) -> str:
        control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
        return f"LOOPBACK, congestion control {control}"


def entering(namespace: str | None) -> list[str]:
    """The words before a command that is to run in the namespace."""
    return ["nsenter", f"--net={namespace}"] if namespace else []


def call_libc(name: str, *arguments: int) -> None:
    if getattr(LIBC, name)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")


def hold_namespace() -> str:
    """Returns a path of this thread's namespace, which keeps it until the process ends."""
    return f"/proc/{os.getpid()}/fd/{os.open('/proc/thread-self/ns/net', os.O_RDONLY)}"


def move_to(namespace: str) -> None:
    with open(namespace, "rb") as file:
        call_libc("setns", file.fileno(), CLONE_NEWNET)


@contextlib.contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves this thread there for a block. A socket or device that it opens stays there."""
    with open("/proc/thread-self/ns/net", "rb") as before:
        move_to(namespace)
        try:
            yield
        finally:
            call_libc("setns", before.fileno(), CLONE_NEWNET)


def become_root_of_user_namespace() -> None:
    files = {"setgroups": "deny", "uid_map": f"0 {os.geteuid()} 1", "gid_map": f"0 {os.getegid()} 1"}
    call_libc("unshare", CLONE_NEWUSER)
    for name, text in files.items():
        Path("/proc/self", name).write_text(text)


class VethNetwork(Network):
    """Routes select the congestion control. The sysctl of a namespace takes only what the host allows to every user."""

    host = f"{PREFIX}.0.1"
    servers: str

    def __init__(self, ip: str, congestion: str) -> None:
        self.ip_program = ip
        self.congestion = congestion
        # The namespace at the other end of each link.
        self.links: list[str] = []
        call_libc("unshare", CLONE_NEWNET)
        self.servers = hold_namespace()
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self.ip(self.servers, "link set lo up")
        self.clients = self.namespace_of(self.add_machine())
        # Servers reach each other by this route.
        self.ip(self.servers, f"route replace local {self.host} dev link0 table local congctl lock {congestion}")
        move_to(self.clients)
        self.verify()
        # No proxy can be reached from here.
        os.environ.update(NO_PROXY="*", no_proxy="*")

    def __str__(self) -> str:
        return f"clients and servers in two network namespaces, over veth, congestion control {self.congestion}"

    def ip(self, namespace: str, *commands: str) -> None:
        words = [*entering(namespace), self.ip_program, "-batch", "-"]
        done = subprocess.run(words, input="\n".join(commands), capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(f"ip {'; '.join(commands)}: {done.stderr}")

    def add_machine(self) -> str:
        """Creates a namespace with a link to that of the servers, which routes between all. Returns its address."""
        number = len(self.links)
        with open("/proc/thread-self/ns/net", "rb") as before:
            call_libc("unshare", CLONE_NEWNET)
            namespace = hold_namespace()
            call_libc("setns", before.fileno(), CLONE_NEWNET)
        self.links.append(namespace)
        subnet = f"{PREFIX}.{number}"
        control = f"congctl lock {self.congestion}"
        self.ip(
            self.servers,
            f"link add link{number} type veth peer name eth0 netns {namespace}",
            f"address add {subnet}.1/24 dev link{number}",
            f"link set link{number} up",
            f"route replace {subnet}.0/24 dev link{number} {control}",
        )
        self.ip(
            namespace,
            f"address add {subnet}.2/24 dev eth0",
            "link set lo up",
            "link set eth0 up",
            f"route replace {subnet}.0/24 dev eth0 {control}",
            f"route add {PREFIX}.0.0/16 via {subnet}.1 {control}",
        )
        return f"{subnet}.2"

    def namespace_of(self, address: str) -> str:
        return self.links[int(address.split(".")[2])]

    @contextlib.contextmanager
    def cut(self, address: str) -> Iterator[None]:
        """Drops all frames from and to a machine. Unlike a link that is down, this gives no sender an error."""
        number = address.split(".")[2]
        ends = {
            self.servers: f"{address} dev link{number}",
            self.namespace_of(address): f"{PREFIX}.{number}.1 dev eth0",
        }
        for namespace, neighbour in ends.items():
            self.ip(namespace, f"neighbour replace {neighbour} lladdr {NOBODY} nud permanent")
        try:
            yield
        finally:
            for namespace, neighbour in ends.items():
                self.ip(namespace, f"neighbour delete {neighbour}")

    def verify(self) -> None:
        """Both ends of a connection must have the congestion control: one from a client, and one between servers."""
        move_to(self.servers)
        with socket.create_server((self.host, 0)) as listener:
            for origin in (self.servers, self.clients):
                move_to(origin)
                with socket.create_connection(listener.getsockname(), 5) as near, listener.accept()[0] as far:
                    for end in (near, far):
                        name = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0").decode()
                        if name != self.congestion:
                            sys.exit(f"a connection has the congestion control {name}, not {self.congestion}")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--congestion", default="cubic", metavar="NAME", help="the congestion control of TCP (cubic)")
    parser.add_argument("--loopback", action="store_true", help="no namespaces, and the host's congestion control")


def loopback_because(reason: str) -> Network:
    network = Network()
    print(f"WARNING: {reason}.\nWARNING: this run uses {network}; its figures do not show a network.", file=sys.stderr)
    return network


def enter(options: argparse.Namespace) -> Network:
    """Must be called while the process has one thread."""
    if options.loopback:
        return Network()
    available = Path("/proc/sys/net/ipv4/tcp_available_congestion_control").read_text().split()
    if options.congestion not in available:
        sys.exit(f"--congestion takes {', '.join(available)}; `modprobe tcp_{options.congestion}` may add that one")
    tool = Path(__file__).resolve().parents[1] / "interop/tool"
    found = subprocess.run([tool, "ip"], capture_output=True, text=True, check=False)
    if found.returncode != 0:
        return loopback_because(f"`ip` is missing: {(found.stdout + found.stderr).strip()}")
    ip = found.stdout.strip().splitlines()[-1]
    # A child tries it first, because this process could not return from a user namespace.
    trial = ["sh", "-c", '"$0" link add name near type veth peer name far && echo 1 >/proc/sys/net/ipv4/ip_forward', ip]
    for flags in ([], ["--map-root-user"]):
        tried = subprocess.run(["unshare", "--net", *flags, *trial], capture_output=True, text=True, check=False)
        if tried.returncode == 0:
            if flags:
                become_root_of_user_namespace()
            return VethNetwork(ip, options.congestion)
    return loopback_because(f"network namespaces need root or user namespaces ({tried.stderr.strip()})")
