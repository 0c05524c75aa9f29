"""Runs `odradek dev` as a child process."""

from __future__ import annotations

import json
import os
import selectors
import shlex
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping
from typing import IO, Any, Self

from ._program import OdradekError, find_program

ConfigValue = str | int | float | bool

# These would direct a command to another cluster, or add a login.
FOREIGN_VARIABLES = ("ODRADEK_PROFILE", "ODRADEK_COMMAND_CONFIG", "ODRADEK_SCHEMA_REGISTRY", "SCHEMA_REGISTRY")


class Cluster:
    """A cluster in one child process, which also ends if this process is killed.

    Use it in a `with` statement, or call `start` and `stop`.

    Args:
        topics: Topics that exist from the start: their names, or a mapping from name to number of partitions.
        config: Configs of the cluster by Kafka's names, such as {"auto.create.topics.enable": False}.
        brokers: The number of brokers.
        registry: Whether the brokers serve a schema registry, at `schema_registry`.
        port: The first broker's port. The default, 0, takes a free one.
        directory: Keeps the data for a later cluster. By default the data is in memory.
        timeout: The longest wait, in seconds, for the start, the stop and each command.
    """

    def __init__(
        self,
        *,
        topics: Iterable[str] | Mapping[str, int] = (),
        config: Mapping[str, ConfigValue] | None = None,
        brokers: int = 1,
        registry: bool = False,
        port: int = 0,
        directory: str | os.PathLike[str] | None = None,
        timeout: float = 60,
    ) -> None:
        if isinstance(topics, Mapping):
            topics = [f"{name}:{partitions}" for name, partitions in topics.items()]
        self._flags = [
            f"--port={port}",
            f"--brokers={brokers}",
            *(["--registry"] if registry else []),
            *(f"--topic={topic}" for topic in ([topics] if isinstance(topics, str) else topics)),
            *config_flags("--set", config),
            *([] if directory is None else [f"--dir={os.fspath(directory)}"]),
        ]
        self._timeout = timeout
        self._child: ClusterProcess | None = None
        self._facts: dict[str, Any] = {}

    @property
    def bootstrap(self) -> str:
        """The value for a client's bootstrap.servers: HOST:PORT,..."""
        return str(self._fact("bootstrap"))

    @property
    def admin(self) -> str:
        """The address of the controller's gRPC API."""
        return str(self._fact("admin"))

    @property
    def schema_registry(self) -> str:
        """The value for a serializer's schema.registry.url: URL,..."""
        try:
            return str(self._fact("schema_registry"))
        except KeyError:
            remedy = "pass registry=True, or let the fixture odradek_registry return True"
            raise OdradekError(f"the cluster has no schema registry; {remedy}") from None

    @property
    def cluster_id(self) -> str:
        return str(self._fact("cluster_id"))

    @property
    def pid(self) -> int:
        return int(self._fact("pid"))

    @property
    def environment(self) -> dict[str, str]:
        """The variables that `odradek dev -- COMMAND` sets, for child processes."""
        variables = {"BOOTSTRAP": self.bootstrap, "ADMIN": self.admin}
        if "schema_registry" in self._facts:
            variables["SCHEMA_REGISTRY"] = self.schema_registry
        return {**variables, **{f"ODRADEK_{name}": value for name, value in variables.items()}}

    def start(self) -> Self:
        """Returns when clients can write. Raises `OdradekError` with the reason of a failure."""
        if self._child is not None:
            raise OdradekError("the cluster is running already")
        child = ClusterProcess(self._flags)
        try:
            self._facts = child.wait_until_ready(self._timeout)
        except BaseException:
            child.close()
            raise
        self._child = child
        return self

    def stop(self) -> None:
        """Stops the cluster if it runs. Raises `OdradekError` if it has crashed."""
        child, self._child = self._child, None
        if child is not None:
            try:
                child.stop(self._timeout)
            finally:
                child.close()

    def run(self, *arguments: str, input: str = "") -> str:
        """Runs a command of `odradek` against this cluster, and returns its output: run("topic", "list")."""
        inherited = {name: value for name, value in os.environ.items() if name not in FOREIGN_VARIABLES}
        shown = shlex.join(["odradek", *arguments])
        try:
            result = subprocess.run(
                [str(find_program()), *arguments],
                input=input.encode(errors="surrogateescape"),
                env={**inherited, **self.environment},
                capture_output=True,
                # Without the terminal of the test run, a destructive command does not ask for confirmation.
                start_new_session=True,
                timeout=self._timeout,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise OdradekError(f"`{shown}` did not end within {self._timeout} s") from None
        if result.returncode != 0:
            message = (result.stderr or result.stdout).decode(errors="replace").strip()
            raise OdradekError(f"`{shown}` {describe_exit(result.returncode)}:\n{message}")
        return result.stdout.decode(errors="surrogateescape")

    def create_topic(
        self, name: str, partitions: int | None = None, config: Mapping[str, ConfigValue] | None = None
    ) -> None:
        """Creates a topic. `partitions` defaults to the cluster's num.partitions."""
        count = [] if partitions is None else [f"--partitions={partitions}"]
        self.run("topic", "create", *count, *config_flags("--config", config), "--", name)

    def delete_topic(self, name: str) -> None:
        """Deletes a topic if it exists. A name with * or ? deletes all topics that match."""
        self.run("topic", "delete", "--if-exists", "--execute", "--", name)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exception: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<odradek.Cluster {'at ' + self.bootstrap if self._child else 'not running'}>"

    def _fact(self, name: str) -> Any:
        if self._child is None:
            raise OdradekError("the cluster is not running; use `with Cluster() as cluster:`, or call start()")
        return self._facts[name]


class ClusterProcess:
    """The child process. It stops at the end of its standard input, which the kernel closes when its parent dies."""

    def __init__(self, flags: list[str]) -> None:
        command = [str(find_program()), "dev", "--output=json", "--stop-on-eof", *flags]
        # A file, because an unread pipe would block the cluster.
        self._log: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 (`close` closes it)
        try:
            # In its own session, the cluster outlasts Ctrl-C until its clients have been closed.
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._log, start_new_session=True
            )
        except OSError as error:
            self._log.close()
            raise OdradekError(f"cannot run {command[0]}: {error.strerror}") from None

    def wait_until_ready(self, timeout: float) -> dict[str, Any]:
        """Returns the line of JSON that the cluster prints when it is ready."""
        assert self._process.stdout is not None
        deadline, line = time.monotonic() + timeout, b""
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            while not line.endswith(b"\n"):
                if not selector.select(deadline - time.monotonic()):
                    raise self._failure(f"the cluster was not ready within {timeout} s")
                part = os.read(self._process.stdout.fileno(), 4096)
                if not part:
                    raise self._failure(f"the cluster did not start; it {describe_exit(self._process.wait())}")
                line += part
        return dict(json.loads(line))

    def stop(self, timeout: float) -> None:
        # Closing the input is not enough, because a forked child of this process holds it too.
        self._process.terminate()
        try:
            status = self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise self._failure(f"the cluster did not stop within {timeout} s, and was killed") from None
        if status != 0:
            raise self._failure(f"the cluster {describe_exit(status)}")

    def close(self) -> None:
        with self._log, self._process:
            self._process.kill()

    def _failure(self, summary: str) -> OdradekError:
        self._log.seek(0)
        log = self._log.read().decode(errors="replace").strip()
        return OdradekError(f"{summary}:\n{log}" if log else summary)


def config_flags(flag: str, config: Mapping[str, ConfigValue] | None) -> list[str]:
    return [
        f"{flag}={name}={str(value).lower() if isinstance(value, bool) else value}"
        for name, value in (config or {}).items()
    ]


def describe_exit(status: int) -> str:
    return f"ended with status {status}" if status >= 0 else f"was ended by signal {-status}"
