"""Runs pods as plain processes, in place of a kubelet, a network plugin and kube-proxy.

Each pod has a network namespace, and each container a read-only root with the programs and its volumes. Commands, variables, mounts
and probes come from the pod's spec. Users, capabilities and resource limits are not applied.

The caller must be root in user, mount, network and pid namespaces of its own, so that nothing outlives it.
"""

from __future__ import annotations

import base64
import contextlib
import ctypes
import http.client
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol, TypeVar

Object = dict[str, Any]
T = TypeVar("T")

# The address of the API server and of all nodes, on the bridge between the pods.
GATEWAY = "10.0.0.1"
API_PORT = 6443
LIMIT = 120
PROGRAMS = ("odradek", "odradek-console")
MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC = 1, 32, 4096, 16384


class ApiServer(Protocol):
    def read(self, namespace: str, plural: str, name: str) -> Object: ...

    def token(self, namespace: str, account: str) -> str: ...


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, timeout=LIMIT)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def wait_for(subject: str, attempt: Callable[[], T]) -> T:
    deadline = time.monotonic() + LIMIT
    while not (result := attempt()):
        assert time.monotonic() < deadline, f"{subject}: not within {LIMIT} s"
        time.sleep(0.05)
    return result


def mount(source: str | Path, target: str | Path, flags: int, kind: str = "") -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), None):
        raise OSError(ctypes.get_errno(), f"mount of {source} on {target}")


def bind(source: Path, target: Path, is_read_only: bool = False) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        target.mkdir(exist_ok=True)
    else:
        target.touch()
    mount(source, target, MS_BIND | MS_REC)
    if is_read_only:
        protect(target)


def protect(target: Path) -> None:
    # A user namespace may not drop these flags, whose values are the same in both calls.
    kept = os.statvfs(target).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    mount("", target, MS_REMOUNT | MS_BIND | MS_RDONLY | kept)


def node_objects() -> list[Object]:
    return [
        {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": f"node-{number}", "labels": {"topology.kubernetes.io/zone": f"zone-{zone}"}},
            "status": {"addresses": [{"type": "InternalIP", "address": GATEWAY}]},
        }
        for number, zone in enumerate("abc")
    ]


def node_of(labels: Object) -> str:
    return f"node-{int(labels.get('apps.kubernetes.io/pod-index', 0)) % 3}"


class Machine:
    """The network, the names and the disks that all pods share."""

    def __init__(self, directory: Path, programs: Path) -> None:
        assert os.getpid() == 1, "this needs namespaces of its own"
        self.directory, self.programs = directory, programs
        self.addresses: dict[str, str] = {}
        self.routes: dict[int, list[tuple[str, int]]] = {}
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        mount("tmpfs", "/run", 0, "tmpfs")
        lines = ["link add name pods type bridge", f"address add {GATEWAY}/24 dev pods", "link set dev pods up"]
        run("ip", "-batch", "-", stdin="\n".join([*lines, "link set dev lo up\n"]))
        certificates = directory / "api"
        run(programs / "odradek", "cert", "init", "--dir", certificates)
        run(programs / "odradek", "cert", "issue", "broker:1", "--host", GATEWAY, "--dir", certificates)
        self.authority, self.key_store = certificates / "ca.pem", certificates / "broker-1.pem"

    def address(self, pod: str) -> str:
        """Returns the address of the pod with this name, which also names its network namespace."""
        if pod not in self.addresses:
            number = len(self.addresses) + 2
            address = self.addresses[pod] = f"10.0.0.{number}"
            link = f"link add name v{number} type veth peer name eth0 netns {address}"
            run("ip", "-batch", "-", stdin=f"netns add {address}\n{link}\nlink set dev v{number} master pods up\n")
            inner = f"address add {address}/24 dev eth0\nlink set dev eth0 up\nlink set dev lo up\n"
            run("ip", "-netns", address, "-batch", "-", stdin=inner)
        return self.addresses[pod]

    def publish(self, service: Object, pods: list[Pod]) -> None:
        """Gives a service its names, and its node port. Names are never withdrawn."""
        metadata, spec = service["metadata"], service["spec"]
        name = f"{metadata['name']}.{metadata['namespace']}.svc.cluster.local"
        selected = [
            pod
            for pod in pods
            if pod.namespace == metadata["namespace"]
            and spec["selector"].items() <= pod.labels.items()
            and (pod.is_ready or spec.get("publishNotReadyAddresses"))
        ]
        lines = [f"{pod.address} {name}\n" for pod in selected]
        if spec.get("clusterIP") == "None":
            members = [pod for pod in selected if pod.spec.get("subdomain") == metadata["name"]]
            lines += [f"{pod.address} {pod.name}.{name}\n" for pod in members]
        known = self.hosts.read_text()
        with self.hosts.open("a") as hosts:
            hosts.write("".join(line for line in lines if line not in known))
        for port in spec["ports"]:
            if "nodePort" in port:
                if port["nodePort"] not in self.routes:
                    listener = socket.create_server((GATEWAY, port["nodePort"]))
                    threading.Thread(target=self.forward, args=(listener,), daemon=True).start()
                # A pod of an earlier revision may lack the port.
                targets = [(pod.address, pod.ports.get(port["targetPort"], 0)) for pod in selected]
                self.routes[port["nodePort"]] = [target for target in targets if target[1]]

    def forward(self, listener: socket.socket) -> None:
        def copy(source: socket.socket, target: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(65536):
                    target.sendall(data)
                target.shutdown(socket.SHUT_WR)

        while True:
            client = listener.accept()[0]
            try:
                server = socket.create_connection(self.routes[listener.getsockname()[1]][0])
            except (OSError, LookupError):
                client.close()
                continue
            for pair in (client, server), (server, client):
                threading.Thread(target=copy, args=pair, daemon=True).start()


class Pod:
    """A pod with init containers and one further container. `step` advances it."""

    def __init__(self, machine: Machine, api: ApiServer, pod: Object) -> None:
        self.machine, self.api, self.spec = machine, api, pod["spec"]
        self.name, self.namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        self.labels = pod["metadata"]["labels"]
        self.address = machine.address(f"{self.namespace}/{self.name}")
        self.directory = Path(tempfile.mkdtemp(prefix=f"pod-{self.name}-", dir=machine.directory))
        self.log = self.directory / "log"
        self.log.touch()
        self.main = self.spec["containers"][0]
        self.ports = {port["name"]: port["containerPort"] for port in self.main.get("ports", [])}
        self.waiting = [*self.spec.get("initContainers", []), self.main]
        self.process: subprocess.Popen[bytes] | None = None
        self.exit_code: int | None = None
        self.has_started = self.is_ready = False
        self.restarts = 0
        self.probed_at = 0.0
        # The start of the present series of passed readiness probes.
        self.passes_since: float | None = None
        # The output of the last probe that failed.
        self.obstacle = ""
        volumes = {volume["name"]: self.provide(volume) for volume in self.spec["volumes"]}
        for container in self.waiting:
            self.make_root(container, volumes)

    def field(self, path: str) -> str:
        fields = {"metadata.namespace": self.namespace, "spec.nodeName": self.spec["nodeName"]}
        return {**fields, **{f"metadata.labels['{name}']": value for name, value in self.labels.items()}}[path]

    def provide(self, volume: Object) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            disk = self.machine.directory / "claims" / self.namespace / claim["claimName"]
            (disk / "lost+found").mkdir(parents=True, exist_ok=True)
            return disk
        files: dict[str, str] = {}
        for source in volume["projected"]["sources"] if "projected" in volume else [volume]:
            if part := source.get("configMap"):
                data = self.api.read(self.namespace, "configmaps", part["name"])["data"]
                files.update({item["path"]: data[item["key"]] for item in part["items"]} if "items" in part else data)
            elif part := source.get("secret"):
                data = self.api.read(self.namespace, "secrets", part["secretName"])["data"]
                files.update({name: base64.b64decode(value).decode() for name, value in data.items()})
            elif part := source.get("serviceAccountToken"):
                files[part["path"]] = self.api.token(self.namespace, self.spec["serviceAccountName"])
            elif part := source.get("downwardAPI"):
                files.update({item["path"]: self.field(item["fieldRef"]["fieldPath"]) for item in part["items"]})
            else:
                assert "emptyDir" in source, source
        directory = self.directory / "volumes" / volume["name"]
        directory.mkdir(parents=True)
        # The kubelet, too, links each name into a hidden directory.
        for name, text in files.items():
            (directory / "..data").mkdir(exist_ok=True)
            (directory / "..data" / name).write_text(text, encoding="utf-8")
            (directory / name).symlink_to(f"..data/{name}")
        return directory

    def make_root(self, container: Object, volumes: dict[str, Path]) -> None:
        root = self.directory / container["name"]
        root.mkdir()
        bind(root, root)
        for name in "lib", "lib64", "usr/lib", "usr/lib64", "proc", "dev":
            if Path("/", name).exists():
                bind(Path("/", name), root / name)
        for name in PROGRAMS:
            bind(self.machine.programs / name, root / "usr/bin" / name)
        bind(self.machine.hosts, root / "etc/hosts")
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (root / "etc/host.conf").write_text("multi on\n")
        for volume in container["volumeMounts"]:
            bind(volumes[volume["name"]], root / volume["mountPath"].lstrip("/"), volume.get("readOnly", False))
        if container["securityContext"]["readOnlyRootFilesystem"]:
            protect(root)

    def variables(self, container: Object) -> dict[str, str]:
        variables = {"PATH": "/usr/bin", "KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        for entry in container.get("env", []):
            path = entry.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            variables[entry["name"]] = self.field(path) if path else expand(entry["value"], variables)
        return variables

    def entrance(self, container: Object) -> list[str]:
        """Returns the words that run a command in the container."""
        root = self.directory / container["name"]
        variables = [f"{name}={value}" for name, value in self.variables(container).items()]
        nsenter = [shutil.which("nsenter") or "nsenter", f"--net=/run/netns/{self.address}"]
        return ["env", "-i", *variables, *nsenter, f"--root={root}", f"--wd={root}", "--"]

    def step(self) -> None:
        """Starts the next container or the same one again, and probes it."""
        if self.process and (code := self.process.poll()) is not None:
            self.process, self.has_started, self.is_ready = None, False, False
            if code == 0 and len(self.waiting) > 1:
                self.waiting.pop(0)
            elif self.spec.get("restartPolicy") == "Never":
                self.exit_code = code
            else:
                self.restarts += 1
                assert self.restarts < 10, f"{self.name} keeps ending:\n{self.log.read_text()}"
        container = self.waiting[0]
        if not self.process and self.exit_code is None:
            command = [expand(word, self.variables(container)) for word in container["command"]]
            with self.log.open("a") as log:
                words = self.entrance(container) + command
                self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        elif self.process and container is self.main:
            self.has_started = self.has_started or self.probe("startupProbe")
            passes = self.has_started and self.probe("livenessProbe") and self.probe("readinessProbe")
            self.probed_at = time.monotonic()
            self.passes_since = (self.passes_since or self.probed_at) if passes else None
            needed = (self.main.get("readinessProbe", {}).get("successThreshold", 1) - 1) * self.period()
            self.is_ready = self.passes_since is not None and self.probed_at - self.passes_since >= needed

    def period(self) -> float:
        return self.main.get("readinessProbe", {}).get("periodSeconds", 10)

    def is_due(self) -> bool:
        """Whether `step` has work. A pod that is not ready is probed more often than its period says."""
        is_running = self.process is not None and self.process.poll() is None
        return not is_running or time.monotonic() - self.probed_at >= (self.period() if self.is_ready else 0.5)

    def probe(self, name: str) -> bool:
        probe = self.main.get(name)
        if not probe:
            return True
        if "exec" in probe:
            done = self.execute(*probe["exec"]["command"])
            self.obstacle = done.stderr
            return done.returncode == 0
        with contextlib.suppress(OSError):
            return self.get(probe["httpGet"])[0] == 200
        return False

    def get(self, target: Object) -> tuple[int, bytes]:
        """Sends the request of an `httpGet`. Like the kubelet, it does not check the certificate."""
        port = self.ports[target["port"]]
        connection = http.client.HTTPConnection(self.address, port, timeout=LIMIT)
        if target.get("scheme") == "HTTPS":
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(self.address, port, timeout=LIMIT, context=tls)
        with contextlib.closing(connection):
            connection.request("GET", target["path"])
            response = connection.getresponse()
            return response.status, response.read()

    def execute(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        words = [*self.entrance(self.main), *command]
        return subprocess.run(words, check=False, input=stdin, capture_output=True, text=True, timeout=LIMIT)

    def stop(self, is_orderly: bool = True) -> int:
        self.is_ready = False
        if not self.process:
            return 0
        self.process.send_signal(signal.SIGTERM if is_orderly else signal.SIGKILL)
        return self.process.wait(LIMIT)


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) and $$ as Kubernetes does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)
