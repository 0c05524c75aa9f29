"""The container image: an OCI archive with two layers, the base and the programs.

The archive also has Docker's `manifest.json`, which engines before Docker 25 need. Paths, user id and command follow
Apache Kafka's image, so that its volumes and compose files fit.
"""

from __future__ import annotations

import hashlib
import json
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .architectures import X86_64
from .archive import File, compressed, write_tar
from .image_base import PROGRAMS, base_files
from .image_kafka import kafka_files
from .release import Release, note

# `odradek` contains broker and controller, whose own programs would double the size.
USER_ID = 1000
HOME = "/home/odradek"
DATA_DIR = "/var/lib/kafka/data"
PORTS = (8081, 9092, 9093, 9404)
MEDIA_TYPE = "application/vnd.oci.image."
SECOND_NS = 10**9

SYSTEM_FILES = {
    "etc/passwd": f"root:x:0:0:root:/root:/sbin/nologin\nodradek:x:{USER_ID}:{USER_ID}:Odradek:{HOME}:/sbin/nologin\n",
    "etc/group": f"root:x:0:\nodradek:x:{USER_ID}:\n",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    # Without it, a name with several lines in /etc/hosts yields only the first address.
    "etc/host.conf": "multi on\n",
    # An engine mounts its own files over these three.
    "etc/hosts": "127.0.0.1 localhost\n::1 localhost\n",
    "etc/hostname": "",
    "etc/resolv.conf": "",
}


@dataclass(frozen=True)
class Blob:
    kind: str
    content: bytes | Path
    digest: str

    @staticmethod
    def of_json(kind: str, value: Any) -> Blob:
        content = json_bytes(value)
        return Blob(kind, content, "sha256:" + hashlib.sha256(content).hexdigest())

    @property
    def file(self) -> File:
        return File("blobs/" + self.digest.replace(":", "/"), self.content)

    @property
    def descriptor(self) -> dict[str, Any]:
        return {"mediaType": MEDIA_TYPE + self.kind, "digest": self.digest, "size": self.file.size}


@dataclass(frozen=True)
class Layer:
    name: str
    blob: Blob
    # The digest before compression.
    diff_id: str


class HashingWriter:
    """Passes bytes on to a stream, and computes their digest."""

    def __init__(self, stream: Any) -> None:
        self.stream = stream
        self.hash = hashlib.sha256()

    def write(self, data: bytes) -> int:
        self.hash.update(data)
        self.stream.write(data)
        return len(data)

    def flush(self) -> None:
        self.stream.flush()

    @property
    def digest(self) -> str:
        return "sha256:" + self.hash.hexdigest()


def build(release: Release, out: Path) -> Path:
    layers = [
        layer(release, "base", [*base_files(release), *system_files(), *kafka_files(USER_ID)]),
        layer(release, "programs", program_files(release)),
    ]
    config = Blob.of_json("config.v1+json", image_config(release, layers))
    manifest = Blob.of_json(
        "manifest.v1+json",
        {
            "schemaVersion": 2,
            "mediaType": MEDIA_TYPE + "manifest.v1+json",
            "config": config.descriptor,
            "layers": [one.blob.descriptor for one in layers],
            "annotations": labels(release),
        },
    )
    # A tag cannot contain the plus sign of a version's build part.
    tag = release.version.replace("+", "_")
    # Engines expand the name odradek:TAG to this form, and containerd stores the annotation unchanged.
    names = {"io.containerd.image.name": f"docker.io/library/odradek:{tag}", "org.opencontainers.image.ref.name": tag}
    index = {
        "schemaVersion": 2,
        "mediaType": MEDIA_TYPE + "index.v1+json",
        "manifests": [{**manifest.descriptor, "platform": platform(release), "annotations": names}],
    }
    of_docker = {
        "Config": config.file.path,
        "RepoTags": [f"odradek:{tag}"],
        "Layers": [one.blob.file.path for one in layers],
    }
    files = [
        File("oci-layout", json_bytes({"imageLayoutVersion": "1.0.0"})),
        File("index.json", json_bytes(index)),
        File("manifest.json", json_bytes([of_docker])),
        *(blob.file for blob in (config, manifest, *(one.blob for one in layers))),
    ]
    suffix = "" if release.arch == X86_64 else f"-{release.arch.name}"
    path = out / f"odradek-{release.version}{suffix}.oci.tar"
    with path.open("wb") as stream:
        write_tar(stream, files, release.epoch)
    sizes = ", ".join(f"{one.name} {one.blob.file.size / 2**20:.1f}" for one in layers)
    note(f"the image odradek:{tag} has {path.stat().st_size / 2**20:.1f} MiB ({sizes})")
    return path


def system_files() -> list[File]:
    return [
        *(File(path, text.encode()) for path, text in SYSTEM_FILES.items()),
        *(File.directory(path) for path in ("dev", "proc", "run", "sys", "etc/kafka/secrets", "mnt/shared/config")),
        # Testcontainers for Go copies its script here.
        File.directory("usr/sbin"),
        File.directory(HOME, 0o755, USER_ID, USER_ID),
        # Kafka's examples keep their logs below /tmp.
        File.directory("tmp", 0o1777),
        # A new volume inherits this mode, so a container can run under any user id.
        File.directory(DATA_DIR, 0o1777, USER_ID),
    ]


def program_files(release: Release) -> list[File]:
    return [
        *(File(f"usr/bin/{name}", release.program(name), 0o755) for name in PROGRAMS),
        # The entry point writes the node's address there, and `odradek` looks for it here. The root may be read-only.
        File(".odradek/env", link="/dev/shm/odradek.env"),
        # `kafka-storage format` passes its id to the entry point.
        File(".odradek/cluster-id", link="/dev/shm/odradek.cluster-id"),
        File("usr/share/doc/odradek/LICENSE", release.licence()),
        File("usr/share/doc/odradek/THIRD-PARTY-NOTICES", release.notices()),
    ]


def layer(release: Release, name: str, files: list[File]) -> Layer:
    path = release.scratch / f"{name}.tar.gz"
    with path.open("wb") as file:
        outer: Any = HashingWriter(file)
        with compressed(outer, "gz", release.fast) as stream:
            inner: Any = HashingWriter(stream)
            write_tar(inner, files, release.epoch)
    return Layer(name, Blob("layer.v1.tar+gzip", path, outer.digest), inner.digest)


def image_config(release: Release, layers: list[Layer]) -> dict[str, Any]:
    return {
        **platform(release),
        "created": created(release),
        "config": {
            "User": f"{USER_ID}:{USER_ID}",
            "Env": ["PATH=/usr/bin", f"HOME={HOME}"],
            "WorkingDir": "/",
            # Without an Entrypoint, `docker run IMAGE odradek ...` runs any other command.
            "Cmd": ["odradek", "container"],
            "StopSignal": "SIGTERM",
            "ExposedPorts": {f"{port}/tcp": {} for port in PORTS},
            "Volumes": {DATA_DIR: {}},
            "Labels": labels(release),
            # Docker's extension. Failures do not count during the start period, which must outlast a recovery.
            "Healthcheck": {
                "Test": ["CMD", "odradek", "container", "health"],
                "Interval": 10 * SECOND_NS,
                "Timeout": 5 * SECOND_NS,
                "Retries": 3,
                "StartPeriod": 600 * SECOND_NS,
                "StartInterval": SECOND_NS,
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [one.diff_id for one in layers]},
        "history": [{"created": created(release), "created_by": f"deploy/package image: {one.name}"} for one in layers],
    }


def platform(release: Release) -> dict[str, str]:
    return {"architecture": release.arch.debian, "os": "linux"}


def labels(release: Release) -> dict[str, str]:
    values = {
        "title": "Odradek",
        "description": "A broker and controller of Apache Kafka's protocol",
        "version": release.version,
        "revision": release.commit,
        "created": created(release),
        "licenses": "Apache-2.0",
    }
    return {f"org.opencontainers.image.{name}": value for name, value in values.items()}


def created(release: Release) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(release.epoch))


def json_bytes(value: Any) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
