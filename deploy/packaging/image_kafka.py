"""The image's scripts and directories at the paths of the images of Apache, Confluent, Bitnami and wurstmeister.

Testcontainers, health checks and set-up steps call them by these paths. All of them lead to `odradek`.
"""

from __future__ import annotations

from .archive import File

# `odradek` acts as the tool by whose name it is called.
TOOLS = (
    "kafka-acls",
    "kafka-broker-api-versions",
    "kafka-cluster",
    "kafka-configs",
    "kafka-console-consumer",
    "kafka-console-producer",
    "kafka-consumer-groups",
    "kafka-metadata-quorum",
    "kafka-server-start",
    "kafka-storage",
    "kafka-topics",
)
TOOL_DIRS = ("usr/bin", "opt/kafka/bin", "opt/bitnami/kafka/bin")
# Where other images, or their examples, keep data. A new volume inherits the mode, so any user id can write to it.
VOLUME_DIRS = ("bitnami/kafka", "bitnami/kafka/data", "kafka", "tmp/kafka-logs", "tmp/kraft-combined-logs")

LAUNCH = "exec odradek container"
NO_STEP = "# `odradek container` does this step when it starts."
STEPS = ("bash-config", "configure", "ensure")
# Testcontainers starts this beside the broker, and some of its modules wait until the port is open.
ZOOKEEPER = 'echo "Odradek needs no ZooKeeper; port 2181 only accepts connections"\nexec nc -d -k -l 2181 >/dev/null'


def script(path: str, text: str, uid: int = 0) -> File:
    return File(path, f"#!/bin/bash\n{text}\n".encode(), 0o755, uid=uid)


def start_scripts(directory: str, uid: int) -> list[File]:
    """Testcontainers edits the steps, and appends commands to them, so they belong to the container's user."""
    run = f"set -e\n. /{directory}/bash-config\n/{directory}/configure\n/{directory}/ensure\nexec /{directory}/launch"
    return [
        File.directory(directory, 0o755, uid),
        *(script(f"{directory}/{step}", NO_STEP, uid) for step in STEPS),
        script(f"{directory}/launch", LAUNCH, uid),
        script(f"{directory}/run", run, uid),
    ]


def kafka_files(uid: int) -> list[File]:
    links = [f"{directory}/{tool}.sh" for directory in TOOL_DIRS for tool in TOOLS]
    links += [f"usr/bin/{tool}" for tool in (*TOOLS, "cub", "ub")]
    return [
        *(File(path, link="/usr/bin/odradek") for path in links),
        script("usr/bin/zookeeper-server-start", ZOOKEEPER),
        *(
            File(f"{directory}/zookeeper-server-start.sh", link="/usr/bin/zookeeper-server-start")
            for directory in TOOL_DIRS
        ),
        # Testcontainers for Rust writes its start script here, as the container's user.
        File.directory("opt/kafka", 0o755, uid),
        *start_scripts("etc/kafka/docker", uid),
        *start_scripts("etc/confluent/docker", uid),
        script("opt/bitnami/scripts/kafka/entrypoint.sh", 'exec "$@"'),
        script("opt/bitnami/scripts/kafka/setup.sh", NO_STEP),
        script("opt/bitnami/scripts/kafka/run.sh", LAUNCH),
        *(File(name, link=f"opt/bitnami/scripts/kafka/{name}") for name in ("entrypoint.sh", "run.sh")),
        script("usr/bin/start-kafka.sh", LAUNCH),
        *(File.directory(path, 0o1777, uid) for path in VOLUME_DIRS),
    ]
