"""One machine: its connection and its latest facts. `in_parallel` works on many."""

from __future__ import annotations

import queue
import shlex
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TypeVar

from .facts import MachineFacts
from .inventory import BROKER, CONTROLLER, Host
from .output import FleetError
from .ssh import CallResult, ShellSession, SshTarget, UnreachableError

SCRIPT = Path(__file__).with_name("machine.sh").read_text(encoding="utf-8")
CALL_SECONDS = 60
# A jump host's sshd refuses connections from ten unauthenticated ones on (MaxStartups).
PARALLEL_MAX = 10

Item = TypeVar("Item")


class Machine:
    def __init__(self, host: Host, ssh_config: str | None) -> None:
        self.host, self.name = host, host.name
        self.ssh = SshTarget(host, ssh_config)
        self.facts = MachineFacts()
        # The reason why the machine cannot be used.
        self.failure: FleetError | None = None
        self._session: ShellSession | None = None
        # The threads of the machine's two nodes must not store their surveys out of order.
        self._surveying = threading.Lock()

    def path(self, name: str) -> str:
        return f"{self.host.dir}/{name}"

    def attempt(self, *words: str, seconds: float = CALL_SECONDS) -> CallResult:
        """Calls a function of machine.sh. A lost connection is never opened again, because the lock has ended with it."""
        if self.failure:
            raise self.failure
        self._session = self._session or ShellSession(self.ssh, f"{SCRIPT}\ndir={shlex.quote(self.host.dir)}")
        try:
            return self._session.call(list(words), seconds)
        except UnreachableError as error:
            self.failure = error
            raise

    def call(self, *words: str, seconds: float = CALL_SECONDS) -> str:
        result = self.attempt(*words, seconds=seconds)
        if result.code:
            raise FleetError(result.message())
        return result.output

    def put(self, name: str, text: str) -> None:
        self.call("put", self.path(name), text)

    def get(self, name: str) -> str:
        return self.call("get", self.path(name))

    def survey(self) -> None:
        disks = self.host.data_dirs(CONTROLLER) | self.host.data_dirs(BROKER)
        with self._surveying:
            output = self.call("survey", *(word for pair in disks.items() for word in pair))
            self.facts = MachineFacts.parse(output, list(disks))

    def close(self) -> None:
        if self._session:
            self._session.close()


def in_parallel(items: Iterable[Item], work: Callable[[Item], object]) -> dict[Item, FleetError]:
    """Returns the failures in the order of the items. The threads are daemons, so that an interrupt waits for none."""
    every = list(items)
    waiting: queue.SimpleQueue[Item] = queue.SimpleQueue()
    failures: dict[Item, Exception] = {}
    for item in every:
        waiting.put(item)

    def serve() -> None:
        while True:
            try:
                item = waiting.get_nowait()
            except queue.Empty:
                return
            try:
                work(item)
            except Exception as error:  # noqa: BLE001 - the calling thread raises it
                failures[item] = error

    threads = [threading.Thread(target=serve, daemon=True) for _ in every[:PARALLEL_MAX]]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    expected: dict[Item, FleetError] = {}
    for item in filter(failures.__contains__, every):
        if not isinstance(failure := failures[item], FleetError):
            raise failure
        expected[item] = failure
    return expected
