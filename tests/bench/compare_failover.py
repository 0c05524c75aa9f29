"""The loads `failover/*` of `compare`: a leader fails under full load, with a timeline of each failure.

Three connections produce batches of 64 KiB as fast as three replicas acknowledge them. Another client sends one record at a time to
a partition of its own, whose leader is killed, frozen or cut off. While an answer is late, it asks the other brokers for a new
leader. The gap is the time between two acknowledgements of that client. All nodes share one disk.
"""

import contextlib
import json
import os
import random
import re
import signal
import time
from collections.abc import Callable, Iterator
from datetime import datetime

from clusters import Failed, Figures, started
from compare_side import BYTES_MAX, Load, Phase, Side, Variant
from network import VethNetwork, entering

# Closed segments are synced, so the disk is busy from the first second on.
LOAD_WORDS = ["--rf", 3, "--min-isr", 2, "--connections", 3, "--follow", 1, "--config", "segment.bytes=67108864"]
LOAD_SECONDS_MIN, LIMIT_SECONDS = 1.5, 60
# Lasts as long as its block, and gets the broker's address.
Fault = Callable[[Side, str], contextlib.AbstractContextManager[None]]


@contextlib.contextmanager
def killed(side: Side, address: str) -> Iterator[None]:
    """Kafka's broker stays dead."""
    node = side.cluster.broker_at(address)
    side.cluster.end(node, kill=True)
    yield
    if side.cluster.can_restart:
        side.cluster.again(node)


@contextlib.contextmanager
def frozen(side: Side, address: str) -> Iterator[None]:
    pid = side.brokers()[side.cluster.broker_at(address)]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def cut_off(side: Side, address: str) -> contextlib.AbstractContextManager[None]:
    return veth_of(side).cut(address.rsplit(":", 1)[0])


def veth_of(side: Side) -> VethNetwork:
    if not isinstance(side.cluster.network, VethNetwork):
        raise Failed("a link can only be cut between network namespaces")
    return side.cluster.network


def separate_brokers(side: Side, hosts: list[str] | None = None) -> None:
    """Moves each broker to a machine of its own: to these, or to new ones."""
    network = veth_of(side)
    addresses = side.cluster.bootstrap.split(",")
    for old, host in zip(addresses, hosts or [network.add_machine() for _ in addresses], strict=True):
        node, port = side.cluster.broker_at(old), int(old.rsplit(":", 1)[1])
        new, metrics = f"{host}:{port}", f"{host}:{port + 200}"
        side.cluster.prefixes[node] = entering(network.namespace_of(host))
        side.cluster.reconfigure(node, {"listeners": f"PLAINTEXT://{new}", "odradek.metrics.listener": metrics})
        side.cluster.bootstrap = side.cluster.bootstrap.replace(old, new)


FAULTS: dict[str, Fault] = {"failover/kill": killed, "failover/freeze": frozen, "failover/cut": cut_off}


def series(sides: list[Side], names: list[str], rounds: int) -> Iterator[tuple[str, Side, int, Figures]]:
    """Kafka is killed once: it waits for its session timeout whatever the fault is."""
    for side in sides:
        if side.is_kafka:
            yield "failover/kill", side, 0, fail_leader(side, killed, "failover-load", "failover-probe")
            continue
        for name in names:
            for number in range(side.options.kills if FAULTS[name] is killed else rounds):
                load, probe = (f"{name.replace('/', '-')}-{topic}-{number}" for topic in ("load", "probe"))
                yield name, side, number, fail_leader(side, FAULTS[name], load, probe)
                side.wait_until_ready()
                side.delete(load, probe)


def fail_leader(side: Side, fault: Fault, load: str, probe: str) -> Figures:
    side.sat("create", "--topic", load, *LOAD_WORDS)
    sat, common = side.options.tools / "sat", ["--bootstrap", side.cluster.bootstrap, "--seconds", LIMIT_SECONDS]
    # The fault ends after the clients.
    with contextlib.ExitStack() as faults, started(sat, "gap", *common, "--topic", probe, "--once", 1) as prober:
        assert prober.stdout
        if not (leader := prober.stdout.readline().split()):
            raise Failed("the probe found no leader")
        with started(sat, "produce", *common, "--topic", load, "--bytes", BYTES_MAX // 3, *LOAD_WORDS) as loader:
            time.sleep(LOAD_SECONDS_MIN + random.random())
            if loader.poll() is not None or prober.poll() is not None:
                raise Failed("the load ended, or the leader changed, before the fault")
            failed_at = time.time()
            faults.enter_context(fault(side, leader[-1]))
            seen = json.loads(prober.stdout.readline())
    if not seen["failover_us"]:
        raise Failed(f"no other leader acknowledged a record within {LIMIT_SECONDS} s")
    moments = {name: seen[f"{name}_at_us"] / 1e6 for name in ("lost", "named", "acknowledged")}
    if side.cluster.can_restart:
        moments["decided"] = logged_at(side, "controller-", "broker.fenced", failed_at)
        moments["published"] = logged_at(side, "broker-", "leaders.elected", failed_at)
    timeline = {f"{name}_us": (at - failed_at) * 1e6 for name, at in moments.items() if at}
    return {"gap_us": seen["failover_us"], **timeline}


def logged_at(side: Side, role: str, event: str, since: float) -> float | None:
    """When a node of this role first logged the event, from `since` on. A log omits repetitions of a line after the fifth."""
    line = re.compile(rf"^(\S+)Z +\w+ {re.escape(event)}:", re.MULTILINE)
    logs = (side.cluster.log(node) for node in side.cluster.pids() if node.startswith(role))
    times = (datetime.fromisoformat(f"{text}+00:00").timestamp() for log in logs for text in line.findall(log))
    return min((at for at in times if at >= since), default=None)


FAILURES = Phase("failures", 3, controllers=3, is_in_turn=True)
MACHINES = Phase("machines", 3, Variant(prepare=separate_brokers), controllers=3, is_in_turn=True)
LOADS = [
    Load(name, f"{about}, under full load", phase, None, series, True, has_kafka, weight=0, overhead=seconds)
    for name, about, phase, has_kafka, seconds in [
        ("failover/kill", "kill -9 of a leader", FAILURES, True, 15),
        ("failover/freeze", "SIGSTOP of a leader", FAILURES, False, 5),
        ("failover/cut", "the link of a leader drops all frames", MACHINES, False, 5),
    ]
]
