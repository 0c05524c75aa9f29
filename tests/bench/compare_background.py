"""The loads `background/*` of `compare`: the latency of one light load (compare_live.py) while the brokers do other work.

Each round begins with a window at rest, by which the others are divided. The catch-ups follow all other rounds, because they leave
one of Kafka's brokers cold. The idle partitions have a cluster of their own.

The object store and the consumers of old records would run on other machines, so they get only idle processors. Linux compares
priorities only within a session (its "autogroup"), and `deploy/cluster` gives each node its own. So the nodes are started again in
the benchmark's session, in which Kafka's run too.
"""

import argparse
import contextlib
import json
import os
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import compare_live as live
import slow_store
from clusters import MIB, Failed, Figures, started
from compare_live import FOLLOWER, LiveWindow, Work, WorkDone, create, odradek, wait_until
from compare_machine import REPLICATED
from compare_side import GIB, Load, Phase, Side, Site, Variant
from network import Network, inside

REST, CATCH_UP = "background/rest", "background/catch-up"
FEW, MANY = "background/partitions/few", "background/partitions/many"
TIERED = ("background/tiered/upload", "background/tiered/read")
BROKERS = 3
# The default of odradek.balance.bytes.per.second.
BALANCER_BYTES_PER_SECOND = 50 * MIB
MOVED, ARCHIVED, UPLOADED, COMPACTED, REPLAYED, BEHIND = "moved", "archived", "uploaded", "compacted", "old", "behind"
# A record of `sat produce` with a key has about so many bytes.
KEYED_RECORD_BYTES = 120
TOPIC_PARTITIONS_MAX = 1_000
# The least value of odradek.remote.cache.bytes.
CACHE_BYTES_MIN = 64 * MIB


def data_bytes(side: Side) -> int:
    return int(side.options.background_mib * MIB)


def tiered_bytes(side: Side) -> int:
    """Four segments, of which the cache holds one."""
    return max(data_bytes(side), 4 * CACHE_BYTES_MIN)


def fill(side: Side, topic: str, size: int, *words: Any) -> None:
    side.sat("produce", "--topic", topic, "--bytes", size, "--seconds", 600, *words, seconds=600)


def provide(side: Side, topic: str, assignment: str, size: int, *configs: str) -> None:
    """Creates and fills a topic unless it exists. All partitions get about the same share."""
    if not side.files(topic):
        create(side, topic, assignment, "min.insync.replicas=1", *configs)
        fill(side, topic, size, "--connections", assignment.count(",") + 1)
        os.sync()


def replica(side: Side, broker: int, topic: str, partition: int = 0) -> Path:
    return side.cluster.dir / f"broker-{broker}/data/{topic}-{partition}"


def segments(directory: Path) -> dict[int, int]:
    """The bytes of each by its first offset."""
    found = {}
    with contextlib.suppress(FileNotFoundError):
        for name in os.listdir(directory):
            if name.endswith(".log"):
                with contextlib.suppress(FileNotFoundError):
                    found[int(name.removesuffix(".log"))] = (directory / name).stat().st_size
    return found


def log_bytes(directory: Path) -> int:
    return sum(segments(directory).values())


class ReplicaCopies:
    """Replicas that grow from nothing to the size of their sources."""

    # Replicas may differ in their padding.
    COMPLETE_SHARE = 0.98

    def __init__(self, sources: dict[Path, Path]) -> None:
        self.sizes = {target: log_bytes(source) for target, source in sources.items()}

    def copied(self) -> int:
        return sum(map(log_bytes, self.sizes))

    def are_complete(self) -> list[bool]:
        return [log_bytes(target) >= self.COMPLETE_SHARE * size for target, size in self.sizes.items()]

    def measure(self, window: LiveWindow, is_working: Callable[[], bool]) -> WorkDone:
        wait_until("the first bytes of a copy", lambda: self.copied() > 0)
        before = self.copied()
        seconds = window.during(is_working)
        return WorkDone(self.copied() - before, seconds)


# ---- the work


def move(bytes_per_second: int) -> Work:
    """Each broker sends one partition to another, and receives one."""

    def work(side: Side, window: LiveWindow) -> WorkDone:
        def holders() -> list[list[int]]:
            ids = range(1, BROKERS + 1)
            return [[id for id in ids if replica(side, id, MOVED, number).exists()] for number in range(BROKERS)]

        roles = ("leader", "follower")
        throttled = (f"{role}.replication.throttled.replicas=*" for role in roles)
        provide(side, MOVED, "1,2,3", BROKERS * data_bytes(side) // 2, *throttled)
        rates = (f"{role}.replication.throttled.rate={bytes_per_second}" for role in roles)
        odradek(side, "config", "set", "brokers", *rates)
        homes = [ids[0] for ids in holders()]
        # A cancellation may have come too late for some partitions.
        turns = ([(number + turn) % BROKERS + 1 for number in range(BROKERS)] for turn in range(BROKERS))
        targets = next(ids for ids in turns if all(id != home for id, home in zip(ids, homes, strict=True)))
        moves = list(enumerate(zip(homes, targets, strict=True)))
        copies = ReplicaCopies(
            {replica(side, to, MOVED, at): replica(side, home, MOVED, at) for at, (home, to) in moves}
        )
        odradek(side, "reassign", "run", *(f"{MOVED}:{at}={to}" for at, (_, to) in moves))
        done = copies.measure(window, lambda: not any(copies.are_complete()))
        if window.is_full():
            odradek(side, "reassign", "cancel", "--all")
        wait_until("the end of the moves", lambda: all(len(ids) == 1 for ids in holders()))
        return WorkDone(done.bytes / BROKERS, done.seconds)

    return work


def begin_upload(side: Side, topic: str) -> Callable[[], bool]:
    """Returns a function that tells whether records are left on the disk."""
    provide(side, topic, "1", tiered_bytes(side), f"segment.bytes={tiered_bytes(side) // 4}")
    odradek(side, "config", "set", "--yes", f"topic/{topic}", "remote.storage.enable=true", "local.retention.ms=1")
    return lambda: log_bytes(replica(side, 1, topic)) > 0


def upload(side: Side, window: LiveWindow) -> WorkDone:
    """The first topic stays, for the reads."""
    topic = UPLOADED if side.files(ARCHIVED) else ARCHIVED
    store = store_of(side)
    before = store.uploaded_bytes
    is_local = begin_upload(side, topic)
    wait_until("the first bytes of an upload", lambda: store.uploaded_bytes > before + MIB)
    before = store.uploaded_bytes
    seconds = window.during(is_local)
    done = WorkDone(store.uploaded_bytes - before, seconds)
    if topic == ARCHIVED:
        wait_until("the end of the upload", lambda: not is_local())
    else:
        side.delete(topic)
    return done


def store_of(side: Side) -> slow_store.SlowProxy:
    assert side.site.store
    return side.site.store


def read_once(side: Side, window: LiveWindow, topic: str, source: str, source_bytes: Callable[[], int]) -> WorkDone:
    words = ["--bootstrap", side.cluster.bootstrap, "--topic", topic, "--connections", 1, "--once", 1]
    words += ["--seconds", max(window.seconds - window.measured_seconds(), 0) + 1]
    before = source_bytes()
    with started(*slow_store.IDLE_PRIORITY, side.options.tools / "sat", "fetch", *words) as reader:
        window.during(lambda: reader.poll() is None)
        said, _ = reader.communicate(timeout=60)
    if reader.returncode != 0:
        raise Failed(f"the consumer of {topic} has failed; its error is printed above")
    found = json.loads(said)
    done = WorkDone(found["mib_s"] * found["seconds"] * MIB, found["seconds"])
    if (came := source_bytes() - before) < done.bytes / 2:
        raise Failed(f"of {done.bytes / MIB:.0f} MiB that were read, only {came / MIB:.0f} came from {source}")
    return done


def read_tiered(side: Side, window: LiveWindow) -> WorkDone:
    if not side.files(ARCHIVED):
        is_local = begin_upload(side, ARCHIVED)
        wait_until("the end of the upload", lambda: not is_local())
    return read_once(side, window, ARCHIVED, "the store", lambda: store_of(side).downloaded_bytes)


def replay(side: Side, window: LiveWindow) -> WorkDone:
    provide(side, REPLAYED, "1", 2 * data_bytes(side))
    side.evict(REPLAYED)
    return read_once(side, window, REPLAYED, "a disk", side.disk_bytes_read)


def compact(side: Side, window: LiveWindow) -> WorkDone:
    """A segment of new values is closed, and the cleaner writes the whole log again without the old ones."""
    log, segment_bytes = replica(side, 1, COMPACTED), max(data_bytes(side) // 8, 2 * MIB)
    keys = ["--keys", 4 * segment_bytes // KEYED_RECORD_BYTES]

    def is_dirty() -> bool:
        with contextlib.suppress(FileNotFoundError):
            for line in (log.parent / "cleaner-offset-checkpoint").read_text().splitlines():
                if line.startswith(f"{COMPACTED} "):
                    return int(line.split()[2]) < max(segments(log))
        return True

    if not side.files(COMPACTED):
        create(
            side, COMPACTED, "1", "min.insync.replicas=1", "cleanup.policy=compact", f"segment.bytes={segment_bytes}"
        )
        odradek(side, "config", "set", f"topic/{COMPACTED}", "min.cleanable.dirty.ratio=1")
        fill(side, COMPACTED, 3 * segment_bytes, *keys)
        odradek(side, "config", "set", f"topic/{COMPACTED}", "min.cleanable.dirty.ratio=0.01")
        wait_until("the first compaction", lambda: not is_dirty())
    # The segment is closed by the last few batches, so the cleaner does not begin before the window.
    active = max(segments(log))
    fill(side, COMPACTED, segment_bytes - segments(log)[active] + MIB // 4, *keys)
    if not is_dirty():
        raise Failed("the compacted topic has no new segment")
    begun, size = time.monotonic(), log_bytes(log)
    window.during(is_dirty)
    wait_until("the end of the compaction", lambda: not is_dirty())
    return WorkDone(size, time.monotonic() - begun)


def catch_up(side: Side, window: LiveWindow) -> WorkDone:
    """The broker's replicas are removed while it is stopped, which is quicker than producing as much again."""
    provide(side, BEHIND, "1:3,2:3", 2 * data_bytes(side))
    copies = ReplicaCopies({replica(side, 3, BEHIND, at): replica(side, at + 1, BEHIND, at) for at in range(2)})
    side.cluster.end(FOLLOWER)
    for directory in copies.sizes:
        shutil.rmtree(directory)
    side.cluster.again(FOLLOWER)
    done = copies.measure(window, lambda: not all(copies.are_complete()))
    side.sat("settle", "--topic", f"{BEHIND},{live.TOPIC}", "--seconds", live.WAIT_SECONDS_MAX, seconds=60)
    return done


# ---- the rounds


def window_seconds(options: argparse.Namespace) -> float:
    return float(options.background_seconds)


def beside_rest(side: Side, work: Work, number: int) -> Figures:
    if work is live.rest:
        side.at_rest[number] = live.measure(side, work, window_seconds(side.options))
        return side.at_rest[number]
    if number not in side.at_rest:
        raise Failed("its round has no window at rest")
    return live.beside(live.measure(side, work, window_seconds(side.options)), side.at_rest[number])


def in_round(work: Work) -> Callable[[Side, str, float], Figures]:
    """The topic's name ends with the round."""
    return lambda side, topic, _: beside_rest(side, work, int(topic.rsplit("-", 1)[1]))


def catch_ups(sides: list[Side], _names: list[str], rounds: int) -> Iterator[tuple[str, Side, int, Figures]]:
    for number in range(rounds):
        for side in sides:
            side.wake()
            yield CATCH_UP, side, number, beside_rest(side, catch_up, number)


def idle_partitions(sides: list[Side], _names: list[str], rounds: int) -> Iterator[tuple[str, Side, int, Figures]]:
    """The cluster grows once, because deleting so many partitions takes minutes. The last round of each size has its times."""
    (side,) = sides
    few = side.options.background_partitions
    each = next(count for count in range(TOPIC_PARTITIONS_MAX, 0, -1) if few % count == 0)
    topics: list[str] = []
    times = {"create_s": 0.0}
    for name, size in [(FEW, few), (MANY, 10 * few)]:
        new = [f"idle-{number}" for number in range(len(topics), size // each)]
        topics += new
        created = side.sat("create", "--topic", ",".join(new), "--partitions", each, *REPLICATED, seconds=600)
        times_of_few, times = times, {"create_s": times["create_s"] + created["seconds"]}
        for number in range(rounds):
            found = live.measure(side, live.rest, window_seconds(side.options))
            found |= {"partitions": size, "peak_mib": side.take_peak()}
            if name == FEW:
                side.at_rest[number] = found
            else:
                found = live.beside(found, side.at_rest[number])
            if number == rounds - 1:
                times["full_isrs_s"] = seconds_to_full_isrs(side, topics, each)
                found |= times
                if name == MANY:
                    found |= {f"{what}_over_few": times[what] / times_of_few[what] for what in times}
            yield name, side, number, found


def seconds_to_full_isrs(side: Side, topics: list[str], partitions: int) -> float:
    """From the start of a broker that was killed, after others have taken its partitions over."""
    every = ["--topic", ",".join(topics), "--partitions", partitions, "--seconds", 600]
    side.cluster.end(FOLLOWER, kill=True)
    side.sat("ready", *every, seconds=600)
    begun = time.monotonic()
    side.cluster.again(FOLLOWER)
    side.sat("settle", *every, seconds=600)
    return time.monotonic() - begun


# ---- the clusters


@contextlib.contextmanager
def with_store(options: argparse.Namespace, network: Network) -> Iterator[Site]:
    site = Site(options.dir)
    with contextlib.ExitStack() as stack:
        if options.has_store:
            uploaded = slow_store.CONNECTION_BYTES_PER_SECOND * window_seconds(options) * options.rounds
            with inside(network.servers) if network.servers else contextlib.nullcontext():
                port, pid = stack.enter_context(slow_store.seaweed(int(uploaded) + 2 * GIB))
                site.store, site.helpers = slow_store.SlowProxy(port), {"store": pid}
        yield site


def join_session(side: Side) -> None:
    """Restarts Odradek's nodes as children of the benchmark, with the store's settings if there is one."""
    if side.is_kafka:
        return
    settings = {}
    if side.site.store:
        settings = dict(line.split("=", 1) for line in side.site.store.settings(side.name)) | {
            "remote.log.manager.task.interval.ms": "200",
            "log.retention.check.interval.ms": "200",
            # Each read of the topic downloads it again, and evicts from the cache.
            "odradek.remote.cache.bytes": str(tiered_bytes(side) // 4),
            # A backup would upload the compacted topic in other windows.
            "odradek.remote.max.loss.ms": "-1",
        }
    for node in side.cluster.pids():
        side.cluster.reconfigure(node, settings)
        side.wait_until_ready()


def completed(chosen: list[str]) -> set[str]:
    """The names of these loads, and of those by which they are divided."""
    names = set(chosen)
    if names & {FEW, MANY}:
        names |= {FEW, MANY}
    if any(load.name in names for load in LOADS if load.phase == PHASE):
        names.add(REST)
    return names


def add_arguments(parser: argparse.ArgumentParser, positive: Callable[[type], Callable[[str], Any]]) -> None:
    for name, kind, default, unit, about in [
        ("seconds", float, 30, "SECONDS", "of each window of the background loads"),
        ("batch", int, 5, "RECORDS", "in each batch of their live load"),
        ("mib", int, 1_024, "MIB", "of the tiered topic; the other topics of the background loads grow with it"),
        ("partitions", int, 5_000, "N", "that are idle in background/partitions/few; many are ten times as many"),
    ]:
        parser.add_argument(
            f"--background-{name}", type=positive(kind), default=default, metavar=unit, help=f"{about} ({default})"
        )


PHASE = Phase(
    "background",
    BROKERS,
    Variant(("log.cleaner.backoff.ms=100",), prepare=join_session),
    restarts_kafka=True,
    site=with_store,
)
PARTITIONS = Phase("partitions", BROKERS, Variant(prepare=join_session), is_in_turn=True)
ROUND: list[tuple[str, str, Work]] = [
    (REST, "at rest", live.rest),
    ("background/move/15", "while each broker sends and receives 15 MB/s for a reassignment", move(15_000_000)),
    ("background/move/default", "the same at the balancer's default rate", move(BALANCER_BYTES_PER_SECOND)),
    (TIERED[0], "while a broker uploads segments to an object store", upload),
    (TIERED[1], "while a consumer reads from the object store", read_tiered),
    ("background/compaction", "while a broker compacts a log", compact),
    ("background/replay", "while a consumer reads from the disk", replay),
]


def live_load(name: str, about: str, phase: Phase, **more: Any) -> Load:
    return Load(name, f"a light load with RF 3 {about}", phase, own_seconds=window_seconds, overhead=8, **more)


LOADS = [
    *(live_load(name, about, PHASE, run=in_round(work), has_kafka=name not in TIERED) for name, about, work in ROUND),
    live_load(CATCH_UP, "while a restarted broker catches up", PHASE, series=catch_ups),
    # Kafka keeps a descriptor and a mapping for each replica, and its default heap is not meant for so many.
    live_load(FEW, "beside 5,000 idle partitions", PARTITIONS, series=idle_partitions, has_kafka=False),
    live_load(MANY, "beside 50,000 idle partitions", PARTITIONS, series=idle_partitions, has_kafka=False),
]
