"""The loads of `compare` for TLS, SCRAM, ACLs and quotas, and the clusters that they need.

Each broker keeps its PLAINTEXT listener, where the meter is User:ANONYMOUS under 10,000 ACLs and 1,000 quotas. It gets a second
listener with TLS 1.3 and SCRAM-SHA-512, where the meter is a super user without a quota. Both sides choose AES-256-GCM. The
key exchange is X25519, to which Odradek adds ML-KEM.
"""

import contextlib
import re
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

from clusters import MIB, Figures, run
from compare_side import BYTES_MAX, Load, Phase, Side, Variant

USER = "bench"
# Every topic of these loads begins with it.
PREFIX = "secure-"
# The nodes are User:ANONYMOUS, too. They only use the cluster's resource, which has no ACL.
SETTINGS = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
    f"super.users=User:{USER}",
)
MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required"
TLS_PORT_OFFSET = 10
IDLE_CONNECTIONS, JOINING_CONNECTIONS = 2_000, 1_000
# Each block runs on one cluster, twice on the other, and on the first again, so that a steady drift cancels out.
BLOCKS = 15


def home_of(side: Side) -> Path:
    """The broker's directory, which is deleted with the cluster."""
    return Path(side.cluster.dir) / "broker-1"


def tls_address(side: Side) -> str:
    host, port = side.cluster.bootstrap.rsplit(":", 1)
    return f"{host}:{int(port) + TLS_PORT_OFFSET}"


def over_tls(side: Side) -> list[object]:
    """Arguments of sat that replace its plaintext address."""
    return ["--bootstrap", tls_address(side), "--command-config", home_of(side) / "bench.properties"]


def prepare(side: Side) -> None:
    side.sat("rules", "--topic", PREFIX, "--acls", 10_000)
    add_tls(side)


def add_tls(side: Side) -> None:
    """Creates the user, and restarts the broker with the second listener."""
    home, sat, password = home_of(side), side.options.tools / "sat", secrets.token_hex(16)
    run([sat, "certify", "--dir", home, "--host", side.cluster.network.host])
    run([sat, "user", "--bootstrap", side.cluster.bootstrap, "--user", USER], input=password)
    client = [
        "security.protocol=SASL_SSL",
        "sasl.mechanism=SCRAM-SHA-512",
        f'sasl.jaas.config={MODULE} username="{USER}" password="{password}";',
        "ssl.truststore.type=PEM",
        f"ssl.truststore.location={home / 'ca.pem'}",
    ]
    (home / "bench.properties").touch(mode=0o600)
    (home / "bench.properties").write_text("\n".join(client) + "\n")
    listeners = f"PLAINTEXT://{side.cluster.bootstrap},SASL_SSL://{tls_address(side)}"
    broker = {
        "listeners": listeners,
        "advertised.listeners": listeners,
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
        "listener.name.sasl_ssl.sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": f"{MODULE};",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": home / "server.pem",
    }
    side.cluster.reconfigure("broker-1", broker)
    wait_until_served(side)


def wait_until_served(side: Side) -> None:
    words = [side.options.tools / "sat", "first", *over_tls(side), "--topic", f"{PREFIX}first"]
    until = time.monotonic() + 120
    while (
        done := subprocess.run([str(word) for word in words], check=False, capture_output=True, text=True)
    ).returncode != 0:
        if time.monotonic() > until:
            raise SystemExit(f"{side.name} does not serve TLS: {done.stderr}{side.cluster.log('broker-1')[-2000:]}")
        time.sleep(0.5)


def warm_up(side: Side, until_steady: Callable[..., None]) -> None:
    topic = ["--topic", f"{PREFIX}warm"]
    until_steady(side, "produce", "produce", *over_tls(side), *topic, "--bytes", 1024 * MIB)
    until_steady(side, "fetch", "fetch", *over_tls(side), *topic)
    for each in filter(None, [side, side.twin]):
        each.sat("produce", *topic, "--batch-bytes", 4_096, "--bytes", 512 * MIB, "--seconds", 5)
    # The JVM compiles the handshake after some thousand. Odradek stays fresh for the measurement of memory.
    for _ in range(0 if side.twin else 5):
        side.sat("join", *over_tls(side), *topic, "--connections", JOINING_CONNECTIONS)
    for each in filter(None, [side, side.twin]):
        each.delete(f"{PREFIX}warm")
    side.take_peak()


def produce(side: Side, topic: str, seconds: float) -> Figures:
    return side.measured("produce", *over_tls(side), "--topic", topic, "--bytes", BYTES_MAX, seconds=seconds)


def fetch(side: Side, topic: str, seconds: float) -> Figures:
    side.sat("produce", "--topic", topic, "--bytes", 512 * MIB, "--seconds", 120, seconds=120)
    return side.measured("fetch", *over_tls(side), "--topic", topic, "--connections", 1, seconds=seconds)


def join(side: Side, topic: str, _: float) -> Figures:
    """The CPU time includes closing the connections."""
    side.sat("create", "--topic", topic)
    before = side.cpu()
    found = side.sat("join", *over_tls(side), "--topic", topic, "--connections", JOINING_CONNECTIONS)
    time.sleep(0.3)
    return {"join_s": found["seconds"], "join_cpu_s": side.cpu() - before}


def cost_per_gib(side: Side, topic: str, batch_bytes: int, mib: int) -> float:
    before = side.cpu()
    side.sat("produce", "--topic", topic, "--batch-bytes", batch_bytes, "--bytes", mib * MIB, "--seconds", 60)
    return (side.cpu() - before) / (mib / 1024)


def with_rules(batch_bytes: int, mib: int) -> Callable[[Side, str, float], Figures]:
    """Odradek alternates with its twin, which has no authorizer and no quota."""

    def load(side: Side, topic: str, _: float) -> Figures:
        side.wake(with_twin=True)
        order = [side, side.twin, side.twin, side] if side.twin else [side]
        try:
            for each in order[:2]:
                each.sat("create", "--topic", topic)
            blocks = [[cost_per_gib(each, topic, batch_bytes, mib) for each in order] for _ in range(BLOCKS)]
        finally:
            if side.twin:
                side.twin.delete(topic)
        found = {"cpu_s_per_gib": median((block[0] + block[-1]) / 2 for block in blocks)}
        if side.twin:
            found["times_open"] = median((first + last) / (second + third) for first, second, third, last in blocks)
        return found

    return load


def memory_kib(side: Side) -> float | None:
    """Odradek's resident memory. A JVM's does not grow within its heap, so the peer's live objects are counted instead."""
    if side.twin:
        return side.resident() * 1024
    if not shutil.which("jcmd"):
        return None
    words = ["jcmd", *map(str, side.brokers().values()), "GC.class_histogram"]
    total = re.search(
        r"^Total\s+\d+\s+(\d+)", subprocess.run(words, check=False, capture_output=True, text=True).stdout, re.MULTILINE
    )
    return int(total[1]) / 1024 if total else None


@contextlib.contextmanager
def idle_connections(side: Side) -> Iterator[None]:
    words = [str(word) for word in [side.options.tools / "sat", "idle", *over_tls(side)]]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [*words, "--connections", str(IDLE_CONNECTIONS)], stdin=pipe, stdout=pipe, stderr=pipe
    ) as sat:
        try:
            if not sat.stdout or sat.stdout.readline().strip() != b"READY":
                raise ValueError(f"idle connections: {sat.communicate()[1].decode().strip()}")
            yield
            said = sat.communicate()[1].decode().strip()
        finally:
            sat.kill()
    if sat.returncode != 0:
        raise ValueError(f"idle connections: {said}")


def idle(side: Side, _topic: str, _seconds: float) -> Figures:
    before = memory_kib(side)
    with idle_connections(side):
        after = memory_kib(side)
    return {"connection_kib": max(after - before, 0) / IDLE_CONNECTIONS} if before and after else {}


PHASE = Phase("secure", 1, Variant(SETTINGS, prepare=prepare), twin=Variant())
LOADS = [
    Load(name, about, PHASE, load, weight=weight, overhead=overhead)
    for name, about, load, weight, overhead in [
        ("secure/idle", f"memory of {IDLE_CONNECTIONS:,} idle connections with TLS and SCRAM", idle, 0, 6),
        ("secure/produce", "64k batches to 6 partitions over TLS, acks=all, replication factor 1", produce, 1, 3),
        ("secure/fetch", "one consumer over TLS, from the page cache", fetch, 1, 5),
        ("secure/join", f"{JOINING_CONNECTIONS:,} new connections with TLS and SCRAM, one record each", join, 0, 4),
        ("secure/acls/64k", "64k batches in plaintext with 10,000 ACLs and quotas", with_rules(65_536, 96), 0, 7),
        ("secure/acls/4k", "the same with 4k batches", with_rules(4_096, 48), 0, 7),
    ]
]
