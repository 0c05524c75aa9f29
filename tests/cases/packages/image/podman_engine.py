"""A Podman of its own: its storage is a temporary directory, and it runs in new network, mount and PID namespaces.

Bridges, firewall rules, published ports, mounts and processes therefore end with the script, and meet none of this machine's.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import resource
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NoReturn

INTEROP = Path(__file__).resolve().parents[3] / "interop"
IMAGE = "odradek:test"
TIMEOUT = 240
MISSING = 3
HELPERS = ("conmon", "runc", "netavark", "aardvark-dns", "iptables-nft")
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def missing(reason: str) -> NoReturn:
    print(reason.strip().splitlines()[-1])
    sys.exit(MISSING)


def run(*command: str | Path, code: int | None = 0, text: str = "") -> str:
    """Returns standard output and standard error. `code` is the required exit code, and `text` the input."""
    words = [str(word) for word in command]
    # A pipe would stay open in the daemons that Podman starts.
    with tempfile.TemporaryFile("w+") as output:
        done = subprocess.run(words, input=text, stdout=output, stderr=output, text=True, timeout=TIMEOUT, check=False)
        output.seek(0)
        printed = output.read()
    assert code in (None, done.returncode), f"{words} ended with {done.returncode}, and not {code}:\n{printed}"
    return printed


def provide(script: str, name: str) -> str:
    """Runs `tool` or `install` of tests/interop, and returns its last line."""
    done = subprocess.run(
        [INTEROP / script, name], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    if done.returncode == MISSING:
        missing(done.stdout)
    assert done.returncode == 0, done.stdout
    return done.stdout.strip().rpartition("\n")[2]


def wait_for(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.5)


def run_isolated(podman: str, programs: list[str], command: list[str]) -> int:
    """Runs a command, which receives the directory of its `Podman` as a further argument."""
    if os.geteuid() != 0:
        missing("needs root")
    with tempfile.TemporaryDirectory(prefix="podman-") as name:
        directory = Path(name)
        (directory / "bin").mkdir()
        (directory / "bin/podman").symlink_to(podman)
        for program in (*HELPERS, *programs):
            (directory / "bin" / program).symlink_to(provide("tool", program))
        # Netavark asks ip6tables for its version even if all networks use IPv4.
        for alias in ("iptables", "ip6tables"):
            (directory / "bin" / alias).symlink_to("iptables-nft")
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # The shell stays the first process, and reaps the orphans.
        code = subprocess.run([*unshare, "bash", "-c", '"$@"; exit $?', "-", *command, name], check=False).returncode
    remove_control_groups()
    return code


def remove_control_groups() -> None:
    """The kernel has no namespace that would take them along."""
    top = Path("/sys/fs/cgroup")
    for parent in (*top.glob("libpod_parent"), *top.glob("*/libpod_parent")):
        for group in (*parent.glob("libpod-*"), parent / "conmon", parent):
            # One that has processes belongs to another engine, and cannot be removed.
            with contextlib.suppress(OSError):
                group.rmdir()


class Podman:
    def __init__(self, directory: Path, archive: str) -> None:
        self.directory = directory
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
        # Podman has fixed paths below these.
        for shared in ("/run", "/dev/shm", "/var/lib", "/var/tmp"):
            if not any(Path(path).resolve().is_relative_to(shared) for path in (directory, archive, INTEROP)):
                run("mount", "-t", "tmpfs", "tmpfs", shared)
        self.configure()
        loaded = self("load", "--quiet", "--input", archive).split()[-1]
        for tag in (IMAGE, "odradek:8.0.0"):
            self("tag", loaded, f"docker.io/library/{tag}")
        probe = self("run", "--rm", "--publish", "9092", IMAGE, "true", code=None)
        if any(words in probe.lower() for words in ("not permitted", "not supported", "read-only file system")):
            missing(f"Podman cannot run a container on this machine: {' '.join(probe.split())}")
        assert not probe, probe

    def configure(self) -> None:
        top = self.directory
        # Podman's own limits may be above this machine's.
        limits = {"nofile": resource.RLIMIT_NOFILE, "nproc": resource.RLIMIT_NPROC}
        ulimits = ["{0}={1}:{1}".format(name, resource.getrlimit(limit)[1]) for name, limit in limits.items()]
        files = {
            "containers.conf": f"""
                [containers]
                default_ulimits = {json.dumps(ulimits)}
                log_driver = "k8s-file"
                http_proxy = false
                [network]
                network_backend = "netavark"
                network_config_dir = "{top}/networks"
                [engine]
                # crun refuses hybrid control groups.
                runtime = "runc"
                cgroup_manager = "cgroupfs"
                events_logger = "file"
                conmon_path = ["{top}/bin/conmon"]
                helper_binaries_dir = ["{top}/bin"]
                [engine.runtimes]
                runc = ["{top}/bin/runc"]
            """,
            "storage.conf": f'[storage]\ndriver = "overlay"\ngraphroot = "{top}/storage"\nrunroot = "{top}/run"\n',
            "registries.conf": "",
            ".config/containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
        }
        for name, text in files.items():
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            (top / name).write_text(text)
        for name in [name for name in os.environ if name.startswith(("CONTAINER", "DOCKER", "TESTCONTAINERS", "XDG_"))]:
            del os.environ[name]
        os.environ.update(
            PATH=f"{top}/bin:{os.environ['PATH']}",
            HOME=str(top),
            CONTAINERS_CONF=f"{top}/containers.conf",
            CONTAINERS_STORAGE_CONF=f"{top}/storage.conf",
            CONTAINERS_REGISTRIES_CONF=f"{top}/registries.conf",
            DOCKER_HOST=f"unix://{top}/socket",
            # Both would need an image from a registry.
            TESTCONTAINERS_RYUK_DISABLED="true",
            TESTCONTAINERS_CHECKS_DISABLE="true",
            TESTCONTAINERS_HOST_OVERRIDE="127.0.0.1",
            TESTCONTAINERS_CONNECTION_MODE="docker_host",
        )

    def __call__(self, *words: str, code: int | None = 0, text: str = "") -> str:
        return run("podman", "--log-level=error", *words, code=code, text=text)

    def containers(self, *filters: str) -> list[str]:
        return self("ps", "--all", "--format={{.Names}}", *(f"--filter={one}" for one in filters)).split()

    def serve(self) -> None:
        """Starts the service with Docker's API."""
        with (self.directory / "service.log").open("w") as log:
            command = ["podman", "system", "service", "--time=0", os.environ["DOCKER_HOST"]]
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_for("Podman's socket", (self.directory / "socket").exists)

    @contextlib.contextmanager
    def checking_health(self) -> Iterator[None]:
        """Runs the health checks of starting containers, for which Podman otherwise needs the timers of systemd."""
        is_over = threading.Event()

        def check() -> None:
            while not is_over.wait(0.5):
                for name in self.containers("status=running", "health=starting"):
                    self("healthcheck", "run", name, code=None)

        thread = threading.Thread(target=check, daemon=True)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def print_logs(self) -> None:
        for name in self.containers():
            print(f"The log of {name}:\n{self('logs', '--tail=60', name, code=None)}")
