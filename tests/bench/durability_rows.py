"""The rows of `durability`. Each measures one side once, on a topic with three replicas and acks=all."""

import argparse
import contextlib
import json
import math
import mmap
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import compare_steady as steady
from clusters import MIB, Failed, Figures, started
from compare_machine import LATE_SECONDS_MAX, REPLICATED
from compare_side import Side, ask, growth
from compare_steady import RECORD_BYTES
from network import call_libc

REPLICAS = 3
SECTOR_BYTES = 512
KEYED_RATE = 2_000
# Retention keeps one closed segment of this size, so that a minute at full speed fits on the disks.
SUSTAINED_SEGMENT_BYTES = 256 * MIB
QUEUE_BYTES = 128 * MIB
# `sat grow --state offsets` creates it.
OFFSETS_TOPIC = "growth"
RESTARTED = "broker-3"
WAIT_SECONDS_MAX, POLL_SECONDS = 120, 0.05
# The file that a bare sync overwrites in a circle.
RING_BYTES = 16 * MIB


class Disks:
    """A directory for each broker, and the devices below them."""

    def __init__(self, directories: list[Path]) -> None:
        self.directories = directories
        numbers = {directory.stat().st_dev for directory in directories}
        self.statistics = [Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}/stat") for number in numbers]
        if not all(path.exists() for path in self.statistics):
            raise Failed(f"{directories[0].parent} is not on a block device: choose another --dir or --fs")

    def counters(self) -> list[Figures]:
        """The share of one log directory in each device's counters."""
        share = len(self.statistics) / len(self.directories)
        devices = ([int(field) * share for field in path.read_text().split()] for path in self.statistics)
        return [{"writes": fields[4], "bytes": fields[6] * SECTOR_BYTES, "flushes": fields[15]} for fields in devices]

    def since(self, before: list[Figures], name: str) -> list[float]:
        return [now[name] - then[name] for now, then in zip(self.counters(), before, strict=True)]

    def sync(self) -> None:
        for directory in self.directories:
            descriptor = os.open(directory, os.O_RDONLY)
            try:
                call_libc("syncfs", descriptor)
            finally:
                os.close(descriptor)


@dataclass
class Trial:
    """One run of a row on one side."""

    side: Side
    disks: Disks
    options: argparse.Namespace
    topic: str
    # Of each topic of this side.
    configs: tuple[str, ...]
    # Returns a cluster of one broker, for a mirror to copy.
    source: Callable[[], Side]

    def create(self, partitions: int, segment_bytes: int = 0) -> None:
        """Each partition gets a first record. With `segment_bytes`, retention deletes all closed segments but one."""
        retention = [f"segment.bytes={segment_bytes}", f"retention.bytes={segment_bytes}"] if segment_bytes else []
        words = ["--topic", self.topic, "--partitions", partitions, *REPLICATED]
        self.side.sat("create", *words, "--config", ",".join([*self.configs, *retention]))
        self.side.sat("settle", "--topic", self.topic)

    @contextlib.contextmanager
    def window(self, found: Figures) -> Iterator[None]:
        """Adds what the brokers use during the block. The block sets `seconds`, and `units` to the work that was done."""
        side, disks = self.side, self.disks
        compilers, counters = side.compiler_cpu(), disks.counters()
        cpu, idle, begun = side.cpu(), steady.idle_seconds(), time.monotonic()
        yield
        cpu, idle, took = side.cpu() - cpu, steady.idle_seconds() - idle, time.monotonic() - begun
        seconds = found.setdefault("seconds", took)
        for name in ("writes", "flushes"):
            found[f"{name}_s"] = max(disks.since(counters, name)) / seconds
        compiling = growth(compilers, side.compiler_cpu())
        found |= {
            "rate": found["units"] / seconds,
            "broker_cores": (cpu - compiling) / seconds,
            "cpu_us_each": (cpu - compiling) / found["units"] * 1e6,
            "machine_cores": (os.cpu_count() or 1) - idle / took,
        }
        if side.is_kafka:
            found["compiler_share"] = compiling / cpu

    @contextlib.contextmanager
    def written(self, found: Figures) -> Iterator[None]:
        """Adds what reached the disks, with what was dirty at the end. The block sets `payload_bytes` of one replica."""
        self.disks.sync()
        counters = self.disks.counters()
        yield
        begun = time.monotonic()
        self.disks.sync()
        found["last_sync_s"] = time.monotonic() - begun
        written = self.disks.since(counters, "bytes")
        found["over_payload"] = sum(written) / len(written) / found["payload_bytes"]


def latencies(micros: list[float]) -> Figures:
    micros = sorted(micros)
    shares = {"p50_us": 0.5, "p99_us": 0.99, "p999_us": 0.999, "max_us": 1}
    return {name: micros[math.ceil(share * len(micros)) - 1] for name, share in shares.items()}


def latencies_of(reported: Figures) -> Figures:
    return {name: value for name, value in reported.items() if name.endswith("_us")}


# ---- records


def at_rate(trial: Trial, rate: int, records: int, command: list[Any], has_consumers: bool) -> Figures:
    """The first second's records are not measured, except as bytes written."""
    found: Figures = {"units": records - rate, "payload_bytes": records * RECORD_BYTES}
    with trial.written(found), contextlib.ExitStack() as stack:
        watcher = steady.consumers(trial.side, trial.topic, records, rate, stack) if has_consumers else None
        producer = stack.enter_context(started(*command))
        steady.next_line(watcher or producer)
        with trial.window(found):
            found |= latencies_of(steady.last_figures(watcher or producer))
        if status := producer.wait(WAIT_SECONDS_MAX):
            raise Failed(f"the producer ended with exit status {status}; its error is printed above")
    return found | {"is_rate_carried": found["seconds"] <= found["units"] / rate + LATE_SECONDS_MAX}


def paced(rate: int, batch_records: int) -> Callable[[Trial], Figures]:
    def run(trial: Trial) -> Figures:
        records = math.ceil(rate * (1 + trial.options.seconds) / batch_records) * batch_records
        trial.create(steady.PARTITIONS, trial.options.segment_mib * MIB)
        return at_rate(trial, rate, records, steady.sat(trial.side, trial.topic, rate, records, batch_records), True)

    return run


def keyed(partitions: int) -> Callable[[Trial], Figures]:
    """It has no consumer: those of sat name every partition in each fetch, which would cost more than the records."""

    def run(trial: Trial) -> Figures:
        records = math.ceil(KEYED_RATE * (1 + trial.options.seconds))
        trial.create(partitions, trial.options.segment_mib * MIB)
        words = ["keyed", trial.side.cluster.bootstrap, trial.topic, KEYED_RATE, records, RECORD_BYTES]
        return at_rate(trial, KEYED_RATE, records, [trial.options.tools / "librdkafka-perf", *words], False)

    return run


def sustained(trial: Trial) -> Figures:
    seconds = trial.options.sustained_seconds
    trial.create(steady.PARTITIONS, SUSTAINED_SEGMENT_BYTES)
    words = ["--topic", trial.topic, "--connections", 2 * REPLICAS, "--seconds", seconds]
    found: Figures = {}
    with trial.written(found), trial.window(found):
        sent = trial.side.sat("produce", *words, seconds=seconds)
        mib = sent["mib_s"] * sent["seconds"]
        found |= latencies_of(sent) | {"seconds": sent["seconds"], "units": mib, "payload_bytes": mib * MIB}
    return found


# ---- coordinators


def transactions(producers: int) -> Callable[[Trial], Figures]:
    def run(trial: Trial) -> Figures:
        trial.create(steady.PARTITIONS)
        words = ["--topic", trial.topic, "--producers", producers, "--seconds"]
        if not trial.side.files("__transaction_state"):
            trial.side.sat("transactions", *words, 0)
        found: Figures = {}
        with trial.window(found):
            done = trial.side.sat("transactions", *words, math.ceil(trial.options.short_seconds))
            found |= latencies_of(done) | {
                "seconds": done["seconds"],
                "units": done["transactions_s"] * done["seconds"],
            }
        return found

    return run


def offset_commits(trial: Trial) -> Figures:
    words = ["grow", "--bootstrap", trial.side.cluster.bootstrap, "--state", "offsets"]
    found: Figures = {}
    micros: list[float] = []
    try:
        with started(trial.options.tools / "sat", *words) as meter:
            answer(meter)
            answer(meter, "grow 100")
            until = time.monotonic() + trial.options.short_seconds
            with trial.window(found):
                while (begun := time.monotonic()) < until:
                    answer(meter, "run commit 0")
                    micros.append((time.monotonic() - begun) * 1e6)
                found["units"] = len(micros)
    finally:
        trial.side.delete(OFFSETS_TOPIC)
    return found | latencies(micros)


def answer(meter: "subprocess.Popen[str]", command: str = "") -> None:
    assert meter.stdout
    if command:
        print(command, file=meter.stdin, flush=True)
    if not meter.stdout.readline():
        raise Failed("sat grow has ended; its error is printed above")


def queue(trial: Trial) -> Figures:
    trial.create(1)
    trial.side.sat("produce", "--topic", trial.topic, "--bytes", QUEUE_BYTES, "--batch-bytes", 16_384, "--seconds", 60)
    words = ["--topic", trial.topic, "--members", 1, "--max-records", 100, "--seconds"]
    if not trial.side.files("__share_group_state"):
        trial.side.sat("queue", *words, 0.2)
    trial.disks.sync()
    found: Figures = {}
    with trial.window(found):
        done = trial.side.sat("queue", *words, trial.options.short_seconds)
        found |= latencies_of(done) | {"seconds": done["seconds"], "units": done["records_s"] * done["seconds"]}
    return found


# ---- copies and new partitions


def fill(side: Side, topic: str, mib: int) -> None:
    side.sat("produce", "--topic", topic, "--bytes", mib * MIB, "--seconds", WAIT_SECONDS_MAX, seconds=WAIT_SECONDS_MAX)


def catch_up(trial: Trial) -> Figures:
    """The time counts from the start of the broker's process."""
    side, mib = trial.side, trial.options.backlog_mib
    trial.create(steady.PARTITIONS)
    side.cluster.end(RESTARTED)
    try:
        fill(side, trial.topic, mib)
        trial.disks.sync()
    finally:
        side.cluster.again(RESTARTED)
    found: Figures = {"units": mib}
    with trial.window(found):
        side.sat("settle", "--topic", trial.topic, "--seconds", WAIT_SECONDS_MAX, seconds=WAIT_SECONDS_MAX)
    return found


def committed(side: Side, topic: str) -> int:
    """The sum of the topic's high watermarks, or 0 while it is not served."""
    words = ["--bootstrap", side.cluster.bootstrap, "--output", "json", "topic", "offsets", topic]
    try:
        partitions = json.loads(ask([side.cluster.bin / "odradek", *words], 60))["partitions"]
    except Failed:
        return 0
    return sum(partition.get("latest", 0) for partition in partitions)


def mirror(trial: Trial) -> Figures:
    """The rate is that of a backlog, from the mirror's creation on. The latency is that of 10,000 records a second after it."""
    side, source, topic, mib = trial.side, trial.source(), trial.topic, trial.options.backlog_mib
    fill(source, topic, mib)
    if not (records := committed(source, topic)):
        raise Failed(f"the source does not serve {topic}")
    os.sync()
    found: Figures = {"units": mib}
    side.cluster.ask("mirror", "create", topic, "--source", source.cluster.bootstrap, "--topics", topic)
    try:
        until = time.monotonic() + WAIT_SECONDS_MAX
        with trial.window(found):
            while committed(side, topic) < records:
                if time.monotonic() > until:
                    raise Failed(f"{topic} was not copied within {WAIT_SECONDS_MAX} s")
                time.sleep(POLL_SECONDS)
        trial.disks.sync()
        words = ["--topic", topic, "--mirror", side.cluster.bootstrap, "--batch-records", 10, "--record-bytes", 100]
        return found | latencies_of(source.sat("e2e", *words, "--seconds", math.ceil(trial.options.short_seconds)))
    finally:
        side.cluster.ask("mirror", "delete", topic, "--force", "--yes")
        source.delete(topic)


def creation(trial: Trial) -> Figures:
    count = trial.options.partitions
    each = next(size for size in range(1_000, 0, -1) if count % size == 0)
    topics = ",".join(f"{trial.topic}-{number}" for number in range(count // each))
    trial.disks.sync()
    found: Figures = {"units": count}
    with trial.window(found):
        done = trial.side.sat("create", "--topic", topics, "--partitions", each, *REPLICATED, seconds=WAIT_SECONDS_MAX)
    return found | {"served_s": done["known_s"], "first_writes_s": done["seconds"] - done["known_s"]}


@dataclass(frozen=True)
class Row:
    name: str
    about: str
    # What its rate and its CPU time count.
    unit: str
    run: Callable[[Trial], Figures]
    # Its warm-up covers only produce and fetch requests.
    has_kafka: bool = False
    # It has one round.
    is_once: bool = False


ROWS = [
    Row("batches", "12 MB/s in batches of 60 KiB, until consumed", "record", paced(11_719, 60), has_kafka=True),
    Row("singles", "1,000 single records a second, until consumed", "record", paced(1_000, 1), has_kafka=True),
    Row("keyed-6", "librdkafka, 2,000 keyed records a second, 6 partitions", "record", keyed(6), has_kafka=True),
    Row("keyed-1000", "the same with 1,000 partitions", "record", keyed(1_000), has_kafka=True),
    Row("sustained", "batches of 64 KiB at full speed, with retention", "MiB", sustained, has_kafka=True, is_once=True),
    Row("transactions-1", "one producer commits one record after the other", "transaction", transactions(1)),
    Row("transactions-16", "the same with 16 producers", "transaction", transactions(16)),
    Row("offsets", "one client commits 100 offsets, over and over", "commit", offset_commits),
    Row("queue", "one member of a share group; each fetch acknowledges the one before", "record", queue),
    Row("mirror", "a mirror copies a backlog, and then follows its source", "MiB", mirror),
    Row("catch-up", "a restarted broker copies a backlog", "MiB", catch_up),
    # Last, because its topics stay: deleting them would take longer than the row.
    Row("create", "new partitions, and a first record in each", "partition", creation, is_once=True),
]


# ---- the disk alone


def bare_sync(disks: Disks, seconds: float, size: int, rate: int, is_append: bool) -> Figures:
    """Times a write with its fdatasync. It appends through the page cache, or overwrites zeros with direct I/O."""
    path = disks.directories[0] / "bare"
    path.write_bytes(bytes(0 if is_append else RING_BYTES))
    disks.sync()
    descriptor = os.open(path, os.O_WRONLY | (0 if is_append else os.O_DIRECT))
    micros: list[float] = []
    try:
        # A mapping is aligned, as direct I/O requires.
        with mmap.mmap(-1, size) as block:
            block.write(os.urandom(size))
            counters, first = disks.counters(), time.monotonic()
            while (elapsed := time.monotonic() - first) < seconds:
                time.sleep(max(len(micros) / rate - elapsed, 0))
                at = len(micros) * size
                begun = time.monotonic()
                os.pwrite(descriptor, block, at if is_append else at % RING_BYTES)
                os.fdatasync(descriptor)
                micros.append((time.monotonic() - begun) * 1e6)
        # On a shared device, only one of the directories was written.
        sharers = len(disks.directories) / len(disks.statistics)
        used = {f"{name}_s": max(disks.since(counters, name)) * sharers / elapsed for name in ("writes", "flushes")}
    finally:
        os.close(descriptor)
        path.unlink()
    return latencies(micros) | used | {"rate": len(micros) / elapsed}


# The bytes, the rate, and whether they are appended. The first is what `singles` asks of a disk, the second what `batches` does.
BARE_SYNCS = {"overwrite 4 KiB": (4_096, 1_000, False), "append 60 KiB": (61_440, 195, True)}
