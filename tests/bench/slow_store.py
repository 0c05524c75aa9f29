"""An S3 server as far away as a cloud's: SeaweedFS on loopback, behind a proxy that delays each request and limits each connection."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from clusters import MIB, ROOT, run

BUCKET, KEY_ID, SECRET = "odradek", "bench", "bench-secret"
PARTS = ("s3", "filer", "master", "volume")
START_SECONDS = 90
PIECE_BYTES = MIB // 4
DELAY_SECONDS, CONNECTION_BYTES_PER_SECOND = 0.05, 80 * MIB
# The words before a command that is to get only the processors which other processes of its session leave idle.
IDLE_PRIORITY = ("chrt", "--idle", "0")
MEMORY = "/dev/shm"


def yield_to_others() -> None:
    """This thread and its descendants get only idle processors, because a real store does not share the broker's."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))


class SlowProxy:
    """Forwards HTTP/1.1 without pipelining, so a request begins with the client's first bytes after a response."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.uploaded_bytes = 0
        self.downloaded_bytes = 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        # The method of each request so far.
        self.methods: list[bytes] = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        yield_to_others()
        while True:
            threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        is_answered = threading.Event()
        is_answered.set()
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as server:
            responses = threading.Thread(target=self.forward, args=(server, client, is_answered, False), daemon=True)
            responses.start()
            self.forward(client, server, is_answered, True)
            responses.join()

    def forward(
        self, source: socket.socket, sink: socket.socket, is_answered: threading.Event, is_request: bool
    ) -> None:
        buffer = memoryview(bytearray(PIECE_BYTES))
        free_at = 0.0
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while count := source.recv_into(buffer):
                if not is_request:
                    is_answered.set()
                elif is_answered.is_set():
                    is_answered.clear()
                    self.methods.append(bytes(buffer[:8]).split(b" ")[0])
                    time.sleep(DELAY_SECONDS)
                # A late wake-up is made up for, but a pause earns no more than one piece.
                earliest = time.monotonic() - PIECE_BYTES / CONNECTION_BYTES_PER_SECOND
                free_at = max(free_at, earliest) + count / CONNECTION_BYTES_PER_SECOND
                time.sleep(max(0.0, free_at - time.monotonic()))
                sink.sendall(buffer[:count])
                if is_request:
                    self.uploaded_bytes += count
                else:
                    self.downloaded_bytes += count
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def settings(self, prefix: str) -> list[str]:
        """The configs of a broker that uses the store through this proxy."""
        return [
            "remote.log.storage.system.enable=true",
            f"odradek.remote.url=s3://{BUCKET}/{prefix}",
            f"odradek.remote.endpoint=http://127.0.0.1:{self.listener.getsockname()[1]}",
            f"odradek.remote.access.key.id={KEY_ID}",
            f"odradek.remote.secret.key={SECRET}",
        ]


def install() -> None:
    run([ROOT / "tests/interop/install", "seaweedfs"])


@contextlib.contextmanager
def seaweed(expected_bytes: int) -> Iterator[tuple[int, int]]:
    """Starts the server, with its files in memory if they fit. Yields its port for S3 and its pid when the bucket accepts writes."""
    parent = MEMORY if os.path.isdir(MEMORY) and shutil.disk_usage(MEMORY).free > expected_bytes else None
    names = [f"{part}.port{suffix}" for part in PARTS for suffix in ("", ".grpc")]
    with contextlib.ExitStack() as held:
        ports = {name: held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for name in names}
    user = {"name": KEY_ID, "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
    words = [
        *IDLE_PRIORITY,
        str(ROOT / "tests/interop/seaweedfs/run"),
        *("-master.volumeSizeLimitMB=1024", "-volume.max=256"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    with (
        tempfile.TemporaryDirectory(prefix="odradek-seaweed-", dir=parent) as home,
        open(Path(home, "log"), "w") as log,
    ):
        Path(home, "users.json").write_text(json.dumps({"identities": [user]}))
        with subprocess.Popen(words, cwd=home, stdout=log, stderr=log) as server:
            try:
                if not is_writable(ports):
                    sys.exit(f"SeaweedFS accepts no write:\n{Path(log.name).read_text()}")
                yield ports["s3.port"], server.pid
            finally:
                server.kill()
                # No option moves these sockets.
                for part in PARTS:
                    Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)


def is_writable(ports: dict[str, int]) -> bool:
    """Waits for the first write, which creates the bucket."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    url = f"http://127.0.0.1:{ports['filer.port']}/buckets/{BUCKET}/first"
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            direct.open(urllib.request.Request(url, bytes(4096), method="PUT"), timeout=30).close()
            socket.create_connection(("127.0.0.1", ports["s3.port"])).close()
            return True
        time.sleep(0.2)
    return False
