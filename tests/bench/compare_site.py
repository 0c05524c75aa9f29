"""The site of the steady loads: a file system with a journal, and three machines for brokers with a delay between them.

Where the directory's file system has no journal, the data goes to an ext4 image. It has no name, and is mounted in a namespace of
this process, so the kernel removes it with its last user. The loop device uses direct I/O, so no page is cached twice.

Packets between brokers leave through a TUN device, and `sat delay` holds each for half the round trip. Clients and controllers
reach the brokers over veth, without a delay. What cannot be provided is left out with a warning, which the report repeats.
"""

import argparse
import contextlib
import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from clusters import KAFKA, Failed
from compare_side import GIB, Site, ask
from network import Network, VethNetwork, call_libc, inside

BROKERS = 3
# The image is sparse. It takes at most this size, and at most this share of the free space.
IMAGE_BYTES_MAX, IMAGE_SHARE_MAX = 32 * GIB, 0.9
CLONE_NEWNS = 0x20000
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
PINGS = 50
# Nodes are detached, and would keep the image after a kill -9 of the benchmark. The end of the input is the sign for both cases.
CLEAN_UP = """read -r _
for file in "$0"/*/*/pid "$0"/*/run/*/pid; do
    [ -f "$file" ] && read -r pid <"$file" && grep -qaF "$0" "/proc/$pid/cmdline" && kill -KILL "$pid"
done 2>/dev/null
umount --lazy "$0" 2>/dev/null
rmdir "$0"
"""


@contextlib.contextmanager
def provided(options: argparse.Namespace, network: Network) -> Iterator[Site]:
    site = Site(options.dir)
    with contextlib.ExitStack() as stack:
        for provide, lack in [(add_journal, "the file system has NO JOURNAL"), (add_delay, "there is NO DELAY")]:
            try:
                site.facts.append(provide(site, options, network, stack))
            except (Failed, OSError) as error:
                site.facts.append(f"WARNING: {lack} in the steady loads ({error}).")
                print(site.facts[-1], file=sys.stderr)
        yield site


# ---- the file system


def has_journal(directory: Path) -> bool:
    kind = ask(["findmnt", "--noheadings", "--output", "FSTYPE", "--target", directory], 10).split()[-1]
    number = directory.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve().name
    return kind == "xfs" or any(Path("/proc/fs/jbd2").glob(f"{device}-*"))


def add_journal(site: Site, options: argparse.Namespace, _network: Network, stack: contextlib.ExitStack) -> str:
    parent = Path(options.dir).resolve().parent if options.dir else Path(tempfile.gettempdir())
    parent.mkdir(parents=True, exist_ok=True)
    if has_journal(parent):
        return "The data is on the directory's own file system, which has a journal."
    if options.peer and (options.peer != KAFKA or "PEER_HOME" in os.environ):
        raise Failed("the peer chooses its own directory, and both sides need the same file system")
    try:
        point = private_mount_point(parent, stack)
        mount_image(parent, point)
    except (Failed, OSError) as error:
        raise Failed(f"an image needs root, mkfs.ext4 and a loop device with direct I/O: {error}") from None
    site.dir = f"{point}/odradek"
    return "The data is on ext4 with a journal, in an image on a loop device with direct I/O."


def private_mount_point(parent: Path, stack: contextlib.ExitStack) -> str:
    """Creates a directory for clusters. When the stack or this process ends, their nodes are killed and its mounts go."""
    call_libc("unshare", CLONE_NEWNS)
    ask(["mount", "--make-rprivate", "/"], 10)
    point = tempfile.mkdtemp(prefix="odradek-bench-", dir=parent)
    stack.enter_context(subprocess.Popen(["sh", "-c", CLEAN_UP, point], stdin=subprocess.PIPE, start_new_session=True))
    return point


def mount_image(
    parent: Path, point: str, kind: str = "ext4", size: int = IMAGE_BYTES_MAX, inodes: int = 65_536
) -> None:
    """`kind` is ext4 or xfs. Only ext4 has a fixed number of inodes."""
    with tempfile.TemporaryFile(dir=parent) as image:
        image.truncate(min(size, int(IMAGE_SHARE_MAX * shutil.disk_usage(parent).free)) // 4096 * 4096)
        path = f"/proc/{os.getpid()}/fd/{image.fileno()}"
        # Lazy tables of inodes would be written during the run. A new image is all zeros, so its journal is clean.
        eager = "lazy_itable_init=0,lazy_journal_init=1"
        ext4 = ["-F", "-b", 4096, "-m", 0, "-N", inodes, "-O", "has_journal", "-E", eager]
        ask([f"mkfs.{kind}", "-q", *(ext4 if kind == "ext4" else ["-s", "size=4096"]), path], 60)
        ask(["mount", "--no-canonicalize", "-t", kind, "-o", "loop", path, point], 60)
    device = ask(["findmnt", "--noheadings", "--output", "SOURCE", point], 10).strip()
    ask(["losetup", "--direct-io=on", device], 10)


# ---- the delay


def add_delay(site: Site, options: argparse.Namespace, network: Network, stack: contextlib.ExitStack) -> str:
    if not isinstance(network, VethNetwork):
        raise Failed("it needs network namespaces")
    if options.peer and b"PEER_MACHINES" not in options.peer.read_bytes():
        raise Failed(f"{options.peer.name} does not take its brokers' places from PEER_MACHINES")
    hosts = [network.add_machine() for _ in range(BROKERS)]
    devices = {host: open_tun(network, host, hosts, stack) for host in hosts}
    words = ["--devices", ",".join(f"{host}={device}" for host, device in devices.items())]
    words += ["--micros", str(options.steady_round_trip_us // 2)]
    pipe = subprocess.PIPE
    relay = stack.enter_context(
        subprocess.Popen(
            [options.tools / "sat", "delay", *words], stdin=pipe, stdout=pipe, pass_fds=[*devices.values()]
        )
    )
    assert relay.stdout
    if not relay.stdout.readline():
        raise Failed("`sat delay` has ended; --tools DIR names another sat")
    priority = "The relay has real-time priority."
    try:
        os.sched_setscheduler(relay.pid, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        priority = "The relay has NO real-time priority, so a busy machine lengthens the delay."
    site.machines = {host: network.namespace_of(host) for host in hosts}
    site.helpers = {"relay": relay.pid}
    return (
        f"Each broker has a network namespace. A relay adds {options.steady_round_trip_us:,} µs to the "
        f"round trip between two brokers. Clients and the controller have no delay. {priority}"
    )


def open_tun(network: VethNetwork, host: str, hosts: list[str], stack: contextlib.ExitStack) -> int:
    """Routes a machine's packets for the other hosts to a new device, and returns its descriptor."""
    namespace = network.namespace_of(host)
    with inside(namespace):
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far0", IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    way = f"dev far0 src {host} congctl lock {network.congestion}"
    routes = (f"route add {other} {way}" for other in hosts if other != host)
    network.ip(namespace, "link set far0 txqueuelen 10000 up", *routes)
    return device


def round_trip_us(site: Site) -> float:
    """The median time of a byte from one broker's machine to another and back, over TCP."""
    (_, near_namespace), (far_host, far_namespace), *_ = site.machines.items()
    with contextlib.ExitStack() as stack:
        with inside(far_namespace):
            listener = stack.enter_context(socket.create_server((far_host, 0)))
        with inside(near_namespace):
            near = stack.enter_context(socket.create_connection(listener.getsockname(), 5))
        far = stack.enter_context(listener.accept()[0])
        far.settimeout(5)
        times = []
        for _ in range(PINGS):
            begun = time.perf_counter()
            near.send(b".")
            far.send(far.recv(1))
            near.recv(1)
            times.append(time.perf_counter() - begun)
    return median(times) * 1e6
