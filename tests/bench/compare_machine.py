"""The loads of `compare` that show how Odradek uses a machine: its cores, its threads, its memory, and its time while little happens."""

import os
import time
from collections.abc import Callable, Iterator
from typing import Any

import compare_secure as secure
from clusters import Failed, Figures, usage
from compare_side import BYTES_MAX, GIB, Load, Phase, Side, Variant, growth

REPLICATED = ["--rf", 3, "--min-isr", 2]
REPLAY_TOPIC, REPLAY_BYTES = "replayed", GIB
# For this long, a broker sends what it has verified without another check.
VERIFIED_SECONDS = 3
FETCHED_TOPIC = "fetched"
SELECTOR = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"
# Slow enough that a follower's fetch waits between two records.
FOLLOWER_RATE = 20
# The console reads all metadata after its start.
IDLE_AFTER_SECONDS = 5
# A fixed rate is not carried if its last record or its median record is later than this.
LATE_SECONDS_MAX, MEDIAN_US_MAX = 0.5, 100_000


def at_rate(side: Side, *words: Any, seconds: float) -> Figures:
    """A run of `sat e2e`. It has no throughput, as the rate is given."""
    found = side.measured("e2e", *words, seconds=seconds)
    found["is_rate_carried"] = found["seconds"] <= seconds + LATE_SECONDS_MAX and found["p50_us"] <= MEDIAN_US_MAX
    found["worst_us"] = found["max_us"]
    found["records"] = found["records_s"] * found["seconds"]
    return {name: value for name, value in found.items() if name not in ("mib_s", "records_s", "cpu_s_per_gib")}


def end_to_end(side: Side, topic: str, seconds: float) -> Figures:
    """1,000 records of 1 KiB a second, with a replica on each broker and one consumer."""
    words = ["--topic", topic, *(REPLICATED if side.phase.brokers == 3 else [])]
    side.sat("create", *words)
    before = side.switches()
    found = at_rate(side, *words, "--rate", 1_000, "--record-bytes", 1_024, seconds=seconds)
    return found | {"switches_per_record": growth(before, side.switches()) / found["records"]}


def replay(side: Side, _topic: str, seconds: float) -> Figures:
    """Reads a topic once from the disk, and counts what the second replay reads there. Further ones give the throughput."""
    if not side.files(REPLAY_TOPIC):
        side.fill(REPLAY_TOPIC, REPLAY_BYTES)
    side.evict(REPLAY_TOPIC)
    words = ["--topic", REPLAY_TOPIC, "--connections", 1]
    evicted = side.disk_bytes_read()
    first = side.measured("fetch", *words, "--once", 1, seconds=120)
    before = side.disk_bytes_read()
    if before - evicted < REPLAY_BYTES / 2:
        raise Failed("the first replay did not come from a disk; --dir takes a directory on one")
    time.sleep(VERIFIED_SECONDS)
    second = side.measured("fetch", *words, "--once", 1, seconds=120)
    share = (side.disk_bytes_read() - before) / REPLAY_BYTES
    found = side.measured("fetch", *words, seconds=seconds)
    replays = {"first": first, "second": second}
    once = {
        f"{replay}_{name}": figures[name] for replay, figures in replays.items() for name in ("mib_s", "cpu_s_per_gib")
    }
    return found | once | {"disk_share": share}


# ---- a cluster beside its twin


def on_both(side: Side, topic: str, measure: Callable[[Side], Figures]) -> tuple[Figures, Figures]:
    """The figures of the side, and those of its twin. The round, which ends the topic's name, decides which is first."""
    assert side.twin
    found = {}
    for each in [side, side.twin] if int(topic[-1]) % 2 == 0 else [side.twin, side]:
        each.wake()
        try:
            found[each] = measure(each)
        finally:
            each.delete(topic)
    return found[side], found[side.twin]


def scaling(measure: Callable[[Side, str, float], Figures]) -> Callable[[Side, str, float], Figures]:
    def load(side: Side, topic: str, seconds: float) -> Figures:
        machine = len(os.sched_getaffinity(0))
        if machine < 2:
            raise Failed("this load needs two cores")
        two, one = on_both(side, topic, lambda each: measure(each, topic, seconds / 2))
        # Of the broker's two cores, the load generator takes what the machine's other cores cannot give it.
        left = min(2, machine - two["client_cpu_s"] / two["seconds"])
        return {
            "mib_s": two["mib_s"],
            "one_core_mib_s": one["mib_s"],
            "times_one_core": two["mib_s"] / one["mib_s"],
            "times_one_core_net": two["mib_s"] / one["mib_s"] * 2 / left,
            "clients_share": two["client_cpu_s"] / (two["client_cpu_s"] + two["server_cpu_s"]),
            "broker_cores": two["server_cpu_s"] / two["seconds"],
            "mib_per_cpu_s": 1024 / two["cpu_s_per_gib"],
            "one_core_mib_per_cpu_s": 1024 / one["cpu_s_per_gib"],
        }

    return load


def zstd_produce(side: Side, topic: str, seconds: float) -> Figures:
    return side.measured("produce", "--topic", topic, "--codec", "zstd", "--bytes", BYTES_MAX, seconds=seconds)


def tls_fetch(side: Side, _topic: str, seconds: float) -> Figures:
    if not side.files(FETCHED_TOPIC):
        side.fill(FETCHED_TOPIC, GIB // 4)
    return side.measured("fetch", *secure.over_tls(side), "--topic", FETCHED_TOPIC, seconds=seconds)


def threading_cost(measure: Callable[[Side, str, float], Figures]) -> Callable[[Side, str, float], Figures]:
    def load(side: Side, topic: str, seconds: float) -> Figures:
        many, one = on_both(side, topic, lambda each: measure(each, topic, seconds / 2))
        return many | {
            "one_thread_cpu_s_per_million": one["cpu_s_per_million"],
            "times_one_thread": many["cpu_s_per_million"] / one["cpu_s_per_million"],
        }

    return load


def saturating(side: Side, topic: str, seconds: float) -> Figures:
    """Each broker has as many connections as threads."""
    words = ["--topic", topic, "--partitions", 48, "--connections", 48, "--batch-bytes", 4_096, *REPLICATED]
    return side.measured("produce", *words, "--bytes", BYTES_MAX // 3, seconds=seconds)


# ---- a consumer at a follower, and an idle cluster


def assign_racks(side: Side) -> None:
    for node in side.brokers():
        side.cluster.reconfigure(node, {"broker.rack": node})
        side.wait_until_ready()


def at_follower(side: Side, topic: str, seconds: float) -> Figures:
    words = ["--topic", topic, "--partitions", 1, *REPLICATED, "--rate", FOLLOWER_RATE]
    found = side.measured("e2e", *words, "--rack", ",".join(side.brokers()), seconds=seconds)
    return {"p50_us": found["p50_us"], "p99_us": found["p99_us"], "worst_us": found["max_us"]}


def idle(sides: list[Side], names: list[str], rounds: int) -> Iterator[tuple[str, Side, int, Figures]]:
    """The rounds follow each other without a pause, so together they contain the console's longer intervals."""
    for side in sides:
        pids = side.cluster.pids()
        if "console" not in pids:
            raise Failed(f"no console runs; {side.cluster.bin} needs an odradek-console")
        time.sleep(IDLE_AFTER_SECONDS)
        for number in range(rounds):
            begun, before = time.monotonic(), usage(pids)
            time.sleep(side.options.seconds or 10)
            after, took = usage(pids), time.monotonic() - begun
            cores = {node: (after[node][0] - before[node][0]) / took for node in pids}
            roles = ("controller", "broker", "console")
            parts = {f"idle_{role}": sum(cores[node] for node in pids if node.startswith(role)) for role in roles}
            yield names[0], side, number, {"idle_cores": sum(cores.values()), **parts}


def idle_memory(sides: list[Side], names: list[str], rounds: int) -> Iterator[tuple[str, Side, int, Figures]]:
    """Each round adds its traffic to that of the former ones."""
    for side in sides:
        for number in range(rounds):
            topic = ["--topic", f"traffic-{number}", "--connections", 3, "--seconds", 300]
            side.sat("produce", *topic, *REPLICATED, "--bytes", GIB, seconds=300)
            side.sat("fetch", *topic, "--once", 1, seconds=300)
            time.sleep(side.options.seconds or 10)
            mib = {node: resident for node, (_, resident) in usage(side.cluster.pids()).items()}
            roles = ("controller", "broker")
            parts = {f"idle_{role}_mib": max(mib[node] for node in mib if node.startswith(role)) for role in roles}
            yield names[0], side, number, {"idle_mib": max(parts.values()), **parts}
            side.delete(f"traffic-{number}")


CORES = Phase("cores", 1, Variant(cores=2, prepare=secure.add_tls), twin=Variant(cores=1, prepare=secure.add_tls))
THREADS = Phase("threads", 3, Variant(("odradek.network.threads=16",)), twin=Variant(("odradek.network.threads=1",)))
RACKS = Phase("racks", 3, Variant((SELECTOR,), prepare=assign_racks))
IDLE = Phase("idle", 3, controllers=3, has_console=True, is_in_turn=True)
MEMORY = Phase("memory", 3, controllers=3, is_in_turn=True)


def own_load(name: str, about: str, phase: Phase, run: Callable[[Side, str, float], Figures], weight: float) -> Load:
    return Load(name, about, phase, run, is_standard=True, has_kafka=False, weight=weight)


LOADS = [
    own_load("cores/zstd", "zstd produce, the broker on two cores and on one", CORES, scaling(zstd_produce), 0.6),
    own_load(
        "cores/tls", "four consumers over TLS, the broker on two cores and on one", CORES, scaling(tls_fetch), 0.6
    ),
    own_load("threads/quiet", "e2e/rf3 with 16 network threads and with one", THREADS, threading_cost(end_to_end), 0.8),
    own_load("threads/full", "the same for 48 producers of 4k batches", THREADS, threading_cost(saturating), 0.6),
    own_load(
        "follower", f"{FOLLOWER_RATE} records a second, from due to a consumer at a follower", RACKS, at_follower, 0.5
    ),
    Load("idle/cluster", "3 + 3 nodes and the console", IDLE, series=idle, is_standard=True, has_kafka=False),
    Load(
        "idle/memory",
        "3 + 3 nodes after 1 GiB with RF 3 was produced and consumed",
        MEMORY,
        series=idle_memory,
        is_standard=True,
        has_kafka=False,
        overhead=15,
    ),
]
