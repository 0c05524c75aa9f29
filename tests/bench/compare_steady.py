"""The loads `steady/*` of `compare`: three replicas with acks=all at a fixed rate, with consumers, while retention deletes.

One producer writes records of 1 KiB without keys to six partitions: sat in batches of 60, or Java's or librdkafka's with default
settings. `sat watch` has a consumer at each leader, and times each record from when it was due. So a real producer's linger.ms
of 5 counts, on both sides. compare_site.py describes the file system and the delay between the brokers.

Each round has a new topic, and begins with some seconds that are not measured. Segments are so small that each replica closes two
in a round, and deletes them. A round in which a replica deleted none yields no ratio.
"""

import argparse
import contextlib
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import compare_site
from clusters import MIB, ROOT, Failed, Figures, started, usage
from compare_failover import separate_brokers
from compare_machine import LATE_SECONDS_MAX, MEDIAN_US_MAX, REPLICATED
from compare_side import GIB, PATIENT, TICKS_A_SECOND, Load, Phase, Side, Variant, growth

PARTITIONS, RECORD_BYTES, BATCH_RECORDS = 6, 1_024, 60
# A segment holds this share of a partition's records in a round. Retention keeps that share of a segment.
SEGMENT_SHARE, RETAINED_SHARE = 0.4, 0.25
# The JVM compiles what it has called often, so further producers of small batches join Kafka's warm-up.
WARM_UP_PRODUCERS, WARM_UP_RATE = 4, 400
# The producers of the loads take part with this rate, so that the JVM sees their kinds of requests.
WARM_UP_REAL_RATE = 600
WARM_UP_INTERVAL_SECONDS, WARM_UP_SEGMENT_BYTES, WARM_UP_NICE = 6, 4 * MIB, -10
END_SECONDS_MAX = 60


@dataclass(frozen=True)
class Producer:
    """A program that sends marked records at a rate."""

    about: str
    # Its command, for a topic, records a second, and a number of records.
    command: Callable[[Side, str, int, int], list[Any]]
    # The option that has its MB/s.
    option: str
    # Until it has its connections, and its code is compiled.
    unmeasured_seconds: int
    tools: tuple[str, ...] = ()

    def rate(self, options: argparse.Namespace) -> int:
        return max(1, round(getattr(options, self.option) * 1e6 / RECORD_BYTES))


def sat(side: Side, topic: str, rate: int, records: int, batch_records: int = BATCH_RECORDS) -> list[Any]:
    words = ["--rate", rate, "--records", records, "--record-bytes", RECORD_BYTES, "--batch-records", batch_records]
    return [side.options.tools / "sat", "pace", "--bootstrap", side.cluster.bootstrap, "--topic", topic, *words]


def java(side: Side, topic: str, rate: int, records: int) -> list[Any]:
    project = ROOT / "tests/interop/java/target"
    # The quick compiler alone, and a small young generation: the producer's JVM is to take little from the brokers.
    flags = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xms256m", "-Xmx256m", "-Xmn32m"]
    program = ["-cp", f"{project}/classes:{project}/lib/*", "interop.Pace"]
    return ["java", *flags, *program, side.cluster.bootstrap, topic, rate, records, RECORD_BYTES]


def librdkafka(side: Side, topic: str, rate: int, records: int) -> list[Any]:
    return [side.options.tools / "librdkafka-perf", "pace", side.cluster.bootstrap, topic, rate, records, RECORD_BYTES]


PRODUCERS = {
    "steady/sat": Producer(f"sat, in batches of {BATCH_RECORDS}", sat, "steady_mb", 1),
    "steady/java": Producer("Java's producer with default settings", java, "steady_client_mb", 4),
    "steady/librdkafka": Producer(
        "librdkafka's producer with default settings", librdkafka, "steady_client_mb", 1, ("librdkafka-perf",)
    ),
}


def create(side: Side, topic: str, segment_bytes: int) -> None:
    configs = f"segment.bytes={segment_bytes},retention.bytes={int(RETAINED_SHARE * segment_bytes)}"
    side.sat("create", "--topic", topic, "--partitions", PARTITIONS, *REPLICATED, "--config", configs)
    side.sat("settle", "--topic", topic)


def next_line(watcher: "subprocess.Popen[str]") -> str:
    """`sat watch` ends by itself when no records come."""
    assert watcher.stdout
    if not (line := watcher.stdout.readline()):
        raise Failed("the consumers have failed, or records did not come; their error is printed above")
    return line


def last_figures(watcher: "subprocess.Popen[str]") -> Figures:
    """Waits for the end of `sat watch`."""
    while not (line := next_line(watcher)).startswith("{"):
        pass
    found: Figures = json.loads(line)
    return found


def consumers(
    side: Side, topic: str, records: int, skipped: int, stack: contextlib.ExitStack
) -> "subprocess.Popen[str]":
    words = ["--bootstrap", side.cluster.bootstrap, "--topic", topic, "--records", records, "--skip", skipped]
    watcher = stack.enter_context(started(side.options.tools / "sat", "watch", *words))
    next_line(watcher)
    return watcher


def watched(side: Side, topic: str, command: list[Any], records: int, skipped: int) -> Figures:
    """Runs a producer, and measures from the first record after those skipped until the last one is consumed."""
    with contextlib.ExitStack() as stack:
        watcher = consumers(side, topic, records, skipped, stack)
        producer = stack.enter_context(started(*command))
        next_line(watcher)
        cpu, helpers = side.cpu(), usage(side.site.helpers)
        compilers, idle = side.compiler_cpu(), idle_seconds()
        found = last_figures(watcher)
        cpu, seconds = side.cpu() - cpu, max(found["seconds"], 0.01)
        found |= {"broker_cores": cpu / seconds, "free_cores": (idle_seconds() - idle) / seconds}
        for name, (used, _) in usage(side.site.helpers).items():
            found[f"{name}_cores"] = (used - helpers[name][0]) / seconds
        if side.is_kafka:
            found["compiler_share"] = growth(compilers, side.compiler_cpu()) / cpu
        if status := producer.wait(END_SECONDS_MAX):
            raise Failed(f"the producer ended with exit status {status}; its error is printed above")
    return found | {"cpu_s_per_gib": cpu / ((records - skipped) * RECORD_BYTES / GIB)}


def idle_seconds() -> float:
    """Of all cores together."""
    with open("/proc/stat") as file:
        return sum(map(int, file.readline().split()[4:6])) / TICKS_A_SECOND


def deleted_records(side: Side, topic: str) -> list[int]:
    """The first offset that each replica still has on its disk."""
    return [min(int(file.stem) for file in replica.glob("*.log")) for replica in side.files(topic)]


def measure(producer: Producer) -> Callable[[Side, str, float], Figures]:
    def run(side: Side, topic: str, seconds: float) -> Figures:
        rate = producer.rate(side.options)
        skipped = rate * producer.unmeasured_seconds
        # Whole batches of sat.
        records = math.ceil((skipped + rate * seconds) / BATCH_RECORDS) * BATCH_RECORDS
        create(side, topic, int(min(max(SEGMENT_SHARE * records * RECORD_BYTES / PARTITIONS, MIB), GIB)))
        delay = {"round_trip_us": compare_site.round_trip_us(side.site)} if side.site.machines else {}
        found = watched(side, topic, producer.command(side, topic, rate, records), records, skipped)
        deleted = deleted_records(side, topic)
        found |= delay | {
            "offered_mb_s": rate * RECORD_BYTES / 1e6,
            "worst_us": found["max_us"],
            "deleted_share": sum(deleted) / (side.phase.brokers * records),
            "is_retention_deleting": min(deleted, default=0) > 0,
            "is_rate_carried": found["seconds"] <= seconds + LATE_SECONDS_MAX and found["p50_us"] <= MEDIAN_US_MAX,
        }
        if delay:
            found["p99_over_delay_us"] = found["p99_us"] - found["round_trip_us"]
        return {name: value for name, value in found.items() if name not in ("mib_s", "records_s")}

    return run


@contextlib.contextmanager
def compilers_first(side: Side) -> Iterator[None]:
    """On a busy machine the JVM's compilers wait for the slow code that they are to replace. Only root can prefer them."""
    threads = {
        int(thread): os.getpriority(os.PRIO_PROCESS, int(thread)) for thread, cpu in side.compiler_cpu().items() if cpu
    }

    def renice(by: int) -> None:
        for thread, nice in threads.items():
            with contextlib.suppress(PermissionError, ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, thread, nice + by)

    renice(WARM_UP_NICE)
    try:
        yield
    finally:
        renice(0)


def warm_up(side: Side, names: list[str], compiler_share_max: float) -> bool:
    """Runs all producers at once until Kafka compiles little, and returns whether it got there in time."""
    topic, limit = "warm-steady", side.options.steady_warm_up
    # The programs are ended before they run out of records.
    seconds = int(limit) + END_SECONDS_MAX
    commands = [sat(side, topic, WARM_UP_RATE, WARM_UP_RATE * seconds, batch_records=1)] * WARM_UP_PRODUCERS
    commands += [PRODUCERS[name].command(side, topic, WARM_UP_REAL_RATE, WARM_UP_REAL_RATE * seconds) for name in names]
    create(side, topic, WARM_UP_SEGMENT_BYTES)
    is_steady = False
    with contextlib.ExitStack() as stack:
        stack.enter_context(compilers_first(side))
        programs = [
            consumers(side, topic, 1 << 62, 0, stack),
            *(stack.enter_context(started(*words)) for words in commands),
        ]
        until = time.monotonic() + limit
        while not is_steady and time.monotonic() < until:
            cpu, compilers = side.cpu(), side.compiler_cpu()
            # The JVM discards compiled code at a branch that it has not seen, such as those for a topic that comes or goes.
            create(side, "warm-brief", MIB)
            time.sleep(min(WARM_UP_INTERVAL_SECONDS, limit))
            side.delete("warm-brief")
            if any(program.poll() is not None for program in programs):
                raise Failed("a client of Kafka's warm-up has ended; its error is printed above")
            share = growth(compilers, side.compiler_cpu()) / (side.cpu() - cpu)
            print(f"      Kafka's warm-up: its compilers take {share:.0%} of its CPU", file=sys.stderr)
            is_steady = share <= compiler_share_max
    side.delete(topic)
    return is_steady


def place_brokers(side: Side) -> None:
    """Kafka's script has started its brokers on their machines."""
    if side.site.machines and not side.is_kafka:
        separate_brokers(side, list(side.site.machines))


def add_arguments(parser: argparse.ArgumentParser, positive: Callable[[type], Callable[[str], Any]]) -> None:
    for name, kind, default, unit, about in [
        ("seconds", float, 600, "SECONDS", "of each steady load on each side, all rounds together"),
        ("mb", float, 10, "MB", "a second of steady/sat"),
        ("client-mb", float, 5, "MB", "a second of steady/java and steady/librdkafka"),
        ("round-trip-us", int, 1_000, "US", "that are added between two brokers"),
        ("warm-up", float, 240, "SECONDS", "after which Kafka's warm-up ends, if it still compiles"),
    ]:
        parser.add_argument(
            f"--steady-{name}", type=positive(kind), default=default, metavar=unit, help=f"{about} ({default})"
        )


def round_seconds(options: argparse.Namespace) -> float:
    return options.steady_seconds / options.rounds


PHASE = Phase(
    "steady",
    compare_site.BROKERS,
    Variant(("log.retention.check.interval.ms=1000",), prepare=place_brokers),
    # Kafka's retention would begin 30 s after its start.
    kafka_settings=(*PATIENT, "log.initial.task.delay.ms=1000"),
    site=compare_site.provided,
)
LOADS = [
    Load(
        name,
        f"RF 3 at a fixed rate, with a journal, retention and a delay between brokers: {producer.about}",
        PHASE,
        measure(producer),
        own_seconds=round_seconds,
        overhead=producer.unmeasured_seconds + 2,
        tools=producer.tools,
    )
    for name, producer in PRODUCERS.items()
]
