"""The mixed load of `compare`: many real clients with small batches, on three brokers.

250 Java and 250 librdkafka producers (linger.ms=5, zstd, keys, acks=all) write to ten compacted topics of 30 partitions with three
replicas. Two groups of librdkafka consumers read each topic; one of the twenty reads a backlog and stays far behind. `mix/steady`
has a fixed rate, for processor time and latency. In `mix/full` each producer keeps 20 records unacknowledged, for throughput.
"""

import contextlib
import json
import select
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass

from clusters import MIB, ROOT, Failed, Figures, started, usage
from compare_side import Side

TOPICS = [f"mix-{number}" for number in range(10)]
# Segments close during the run, so that the cleaner works.
TOPIC_WORDS = ["--partitions", 30, "--rf", 3, "--min-isr", 2, "--config",
               "cleanup.policy=compact,segment.ms=30000,min.cleanable.dirty.ratio=0.1"]  # fmt: skip
PRODUCERS_OF_EACH_KIND, GROUPS = 250, 20
BACKLOG_BYTES, BACKLOG_KEYS = 64 * MIB, 100_000_000
# Records a second of all producers; 0: as many as are acknowledged.
RATES = {"mix/steady": 500, "mix/full": 0}
RUN_SECONDS, WARM_UP_SECONDS, ANSWER_SECONDS = 10, 30, 180
# The fixed rate is not carried if the median record is later than this.
MEDIAN_US_MAX = 100_000
# For the plan: one run with the wait for its last records, and its share of the clients' start and of the warm-up.
RUN_OVERHEAD = RUN_SECONDS + 10.0


@dataclass
class MixClient:
    """A process that answers each line of its input with a line of JSON."""

    name: str
    process: "subprocess.Popen[str]"

    def send(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def line(self) -> str:
        assert self.process.stdout
        if not select.select([self.process.stdout], [], [], ANSWER_SECONDS)[0]:
            raise Failed(f"the {self.name} did not answer within {ANSWER_SECONDS} s")
        if not (line := self.process.stdout.readline()):
            raise Failed(f"the {self.name} ended with exit status {self.process.wait()}")
        return line

    def answer(self) -> Figures:
        figures: Figures = json.loads(self.line())
        if figures["errors"]:
            raise Failed(f"the {self.name} had {figures['errors']} errors")
        return figures


class MixClients:
    """The topics and the clients of one side. `stack` removes them."""

    def __init__(self, side: Side, stack: contextlib.ExitStack) -> None:
        self.side = side
        stack.callback(side.delete, *TOPICS)
        side.sat("create", "--topic", ",".join(TOPICS), *TOPIC_WORDS)
        backlog = ["--bytes", BACKLOG_BYTES, "--keys", BACKLOG_KEYS, "--connections", 3, "--seconds", 120]
        side.sat("produce", "--topic", TOPICS[0], *backlog, seconds=120)
        place = [side.cluster.bootstrap, ",".join(TOPICS)]
        librdkafka, project = side.options.tools / "librdkafka-mix", ROOT / "tests/interop/java/target"
        # The quick compiler alone: the other one would take a core from the brokers for minutes.
        java = [
            "java",
            "-Xmx2g",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            f"{project}/classes:{project}/lib/*",
            "interop.Main",
        ]
        self.clients: list[MixClient] = []
        for name, words in {
            "consumers": [librdkafka, "consumers", *place, GROUPS],
            "librdkafka producers": [librdkafka, "producers", *place, PRODUCERS_OF_EACH_KIND],
            "Java producers": [*java, "mix", *place, PRODUCERS_OF_EACH_KIND],
        }.items():
            self.clients.append(MixClient(name, stack.enter_context(started(*words))))
        for client in self.clients:
            client.line()

    def cpu(self) -> float:
        return sum(cpu for cpu, _ in usage({client.name: client.process.pid for client in self.clients}).values())

    def run(self, rate: int, seconds: int) -> Figures:
        consumers, *producers = self.clients
        consumers.send("start")
        consumers.answer()
        self.side.take_peak()
        begun, brokers_before, clients_before = time.time(), self.side.cpu(), self.cpu()
        for client in producers:
            client.send(f"{rate // len(producers)} {seconds}")
        records = sum(client.answer()["records"] for client in producers)
        consumers.send("end")
        read = consumers.answer()
        brokers, clients = self.side.cpu() - brokers_before, self.cpu() - clients_before
        # All groups but one read each record of their topic.
        if read["records"] < 0.9 * records * (GROUPS - 1) / len(TOPICS) or not read["behind_records"]:
            raise Failed(f"the consumers received {read['records']} and {read['behind_records']} of {records} records")
        figures = {
            "cpu_s_per_million": brokers / records * 1e6,
            "clients_share": clients / (clients + brokers),
            "peak_mib": self.side.take_peak(),
            **{name: read[name] for name in ("p50_us", "p99_us", "p999_us")},
        }
        if rate:
            return figures | {"is_rate_carried": read["p50_us"] <= MEDIAN_US_MAX}
        return figures | {"records_s": records / (read["last_at_us"] / 1e6 - begun)}


def series(sides: list[Side], names: list[str], rounds: int) -> Iterator[tuple[str, Side, int, Figures]]:
    """Makes all rounds on one side, then on the other: the clients of a frozen side would lose their groups."""
    for side in sides:
        side.wake()
        with contextlib.ExitStack() as stack:
            clients = MixClients(side, stack)
            clients.run(0, WARM_UP_SECONDS)
            for number in range(rounds):
                for name in names:
                    yield name, side, number, clients.run(RATES[name], RUN_SECONDS)
