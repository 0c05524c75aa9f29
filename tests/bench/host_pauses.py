"""A thread that only sleeps, and records when it wakes late: such pauses delay every program of the machine.

It has a process of its own, so it never waits for the benchmark's interpreter. With real-time priority, which needs root, it does not
wait for other programs either. It cannot tell a pause of the host from a long system call in a kernel without preemption.
"""

import contextlib
import json
import os
import select
import signal
import sys
import time
from collections.abc import Iterator

from clusters import started

SLEEP_SECONDS, PAUSE_SECONDS_MIN = 0.002, 0.001
# Its beginning and its end, by `time.monotonic`.
Interval = tuple[float, float]


@contextlib.contextmanager
def recorded() -> Iterator[list[Interval]]:
    """The list has the pauses when the block has ended."""
    pauses: list[Interval] = []
    with started(sys.executable, "-B", __file__) as sleeper:
        assert sleeper.stdout
        sleeper.stdout.readline()
        yield pauses
        pauses += map(tuple, json.loads(sleeper.communicate()[0]))


def stolen_seconds() -> float:
    """The time that the hypervisor reports to have withheld from all cores together."""
    with open("/proc/stat") as file:
        return int(file.readline().split()[8]) / os.sysconf("SC_CLK_TCK")


def sleep_until_input_ends() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    print("READY", flush=True)
    pauses = []
    due = time.monotonic() + SLEEP_SECONDS
    while not select.select([sys.stdin], [], [], SLEEP_SECONDS)[0]:
        now = time.monotonic()
        if now - due >= PAUSE_SECONDS_MIN:
            pauses.append((due, now))
        due = now + SLEEP_SECONDS
    print(json.dumps(pauses))


if __name__ == "__main__":
    sleep_until_input_ends()
