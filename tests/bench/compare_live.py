"""The live load of `background/*`: 1,000 records of 1 KiB a second with RF 3 and acks=all, timed from due to consumed.

They come in batches of five by default, as from a producer with linger.ms=5. Kafka serves one request of a connection at a time, so
with single records it would have to replicate each within 2 ms, or fall behind even at rest.

Its consumers stay for a whole window, but its producer runs only while the background work does. So work that ends early is repeated
until the window is full, and no sample comes from the time in between.
"""

import os
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import compare_steady as steady
import host_pauses
from clusters import MIB, Failed, Figures, started
from compare_machine import MEDIAN_US_MAX
from compare_side import Side, ask

TOPIC, RATE = "live", 1_000
# The third broker leads nothing, so it can be restarted while the clients keep their connections.
ASSIGNMENT, FOLLOWER = "1:2:3,2:3:1,1:3:2,2:1:3,1:2:3,2:3:1", "broker-3"
POLL_SECONDS, WAIT_SECONDS_MAX = 0.05, 180
# A window is given up when it has taken twice its time and so much more.
LATE_SECONDS = 5


def odradek(side: Side, *words: Any) -> str:
    """The command line speaks Kafka's protocol, so it serves both sides."""
    return ask([side.options.odradek_bin / "odradek", "--bootstrap", side.cluster.bootstrap, *words], 120)


def create(side: Side, topic: str, assignment: str, *configs: str) -> None:
    odradek(side, "topic", "create", topic, "--assignment", assignment, *(f"--config={line}" for line in configs))
    side.sat("settle", "--topic", topic)


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    until = time.monotonic() + WAIT_SECONDS_MAX
    while not is_so():
        if time.monotonic() > until:
            raise Failed(f"not within {WAIT_SECONDS_MAX} s: {what}")
        time.sleep(POLL_SECONDS)


@dataclass
class WorkDone:
    bytes: float = 0
    seconds: float = 0


class LiveWindow:
    def __init__(self, side: Side, seconds: float, stack: ExitStack) -> None:
        self.side = side
        self.seconds = seconds
        self.stack = stack
        self.consumers: subprocess.Popen[str] | None = None
        self.measured: list[host_pauses.Interval] = []
        self.is_overrun = False
        self.idle_seconds = 0.0
        self.stolen_seconds = 0.0

    def measured_seconds(self) -> float:
        return sum(end - begin for begin, end in self.measured)

    def is_full(self) -> bool:
        return self.is_overrun or bool(self.consumers and self.consumers.poll() is not None)

    def during(self, is_working: Callable[[], bool]) -> float:
        """Produces until the work has ended or the window is full. Returns the seconds."""
        begun, idle, stolen = time.monotonic(), steady.idle_seconds(), host_pauses.stolen_seconds()
        if not self.consumers:
            self.consumers = steady.consumers(self.side, TOPIC, round(RATE * self.seconds), 0, self.stack)
        limit = 2 * self.seconds + LATE_SECONDS
        late_at = begun + limit - self.measured_seconds()
        command = steady.sat(self.side, TOPIC, RATE, round(2 * limit * RATE), self.side.options.background_batch)
        with started(*command) as producer:
            while is_working() and not self.is_full():
                if producer.poll() is not None:
                    raise Failed("the live producer has ended; its error is printed above")
                if time.monotonic() > late_at:
                    self.is_overrun = True
                time.sleep(POLL_SECONDS)
        self.idle_seconds += steady.idle_seconds() - idle
        self.stolen_seconds += host_pauses.stolen_seconds() - stolen
        self.measured.append((begun, time.monotonic()))
        return time.monotonic() - begun

    def figures(self, pauses: list[host_pauses.Interval]) -> Figures:
        assert self.consumers
        if self.is_overrun:
            raise Failed(
                f"it fell behind the live load, with {self.idle_seconds / self.measured_seconds():.2f} idle cores"
            )
        found = steady.last_figures(self.consumers)
        seconds = self.measured_seconds()
        overlaps = [min(end, to) - max(begin, since) for begin, end in pauses for since, to in self.measured]
        return {name: found[name] for name in ("p50_us", "p99_us", "p999_us")} | {
            "worst_us": found["max_us"],
            "seconds": seconds,
            "is_rate_carried": found["p50_us"] <= MEDIAN_US_MAX,
            "free_cores": self.idle_seconds / seconds,
            "stolen_cores": self.stolen_seconds / seconds,
            "paused_share": sum(overlap for overlap in overlaps if overlap > 0) / seconds,
            "longest_pause_us": 1e6 * max([0, *overlaps]),
        }


# Starts some work, calls `during`, and leaves the cluster at rest. It fails unless it finds that the work was done.
Work = Callable[[Side, LiveWindow], WorkDone]


def rest(_side: Side, window: LiveWindow) -> WorkDone:
    return WorkDone(0, window.during(lambda: True))


def measure(side: Side, work: Work, seconds: float) -> Figures:
    if not side.files(TOPIC):
        create(side, TOPIC, ASSIGNMENT, "min.insync.replicas=2")
    # The writes of a former window are not this one's work.
    os.sync()
    done = []
    with ExitStack() as stack:
        window = LiveWindow(side, seconds, stack)
        with host_pauses.recorded() as pauses:
            while not window.is_full():
                done.append(work(side, window))
        found = window.figures(pauses)
    if work is rest:
        return found
    if not (mib_s := sum(each.bytes for each in done) / MIB / sum(each.seconds for each in done)):
        raise Failed("the background work made no progress")
    return found | {"background_mib_s": mib_s, "repetitions": len(done)}


def beside(found: Figures, base: Figures) -> Figures:
    """Adds how the latency compares with that of a window without the work."""
    if not base["is_rate_carried"]:
        return found
    return found | {"p99_over_rest": found["p99_us"] / base["p99_us"], "p99_more_us": found["p99_us"] - base["p99_us"]}
