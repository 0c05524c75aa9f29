"""Checks that every shipped alert is silent on a healthy cluster, and fires in a staged fault.

Usage: faults.py separate|combined brief|clients|machines DIRECTORY ODRADEK PROMETHEUS RULES
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import resource
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import client
from stage import DISK_BYTES, IDS, SPEED, Stage, port, until

HOUR = 3600
# More corrupt replicas than a sound disk is allowed.
CORRUPT_REPLICAS = 21


def at_any_broker(what: str, request: Callable[[int], int]) -> None:
    until(what, lambda: any(request(port(id)) == 0 for id in IDS))


def write(topic: str, records: bytes, partition: int = 0) -> None:
    at_any_broker(f"a write to {topic}", lambda at: client.produce(at, topic, records, partition))


def commit(group: str, topic: str, offset: int) -> None:
    at_any_broker(f"a commit of {group}", lambda at: client.commit(at, group, topic, offset))


def create(stage: Stage, topic: str, replicas: str, *configs: str) -> None:
    stage.odradek(f"topic create {topic} --assignment {replicas} {' '.join(f'-c {one}' for one in configs)}")


def corrupt(segment: Path) -> None:
    with segment.open("r+b") as file:
        # The first record follows the 61 bytes of its batch's header.
        file.seek(66)
        file.write(b"\xff\xff")


@contextlib.contextmanager
def repeating(work: Callable[[], object]) -> Iterator[None]:
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.is_set():
            work()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    yield
    is_over.set()
    thread.join()


def prepare_clients(stage: Stage) -> None:
    create(stage, "tiered", "1", "remote.storage.enable=true", "segment.ms=1000")
    create(stage, "jobs", "1:2:3")
    write("jobs", client.batch())
    stage.odradek("config set group/workers share.auto.offset.reset=earliest")
    stage.odradek("consume jobs --share workers -n 1")
    stage.odradek("consume jobs --group billing --from earliest -n 1")
    client.call(port(1), client.FIND_COORDINATOR, 1, client.text("open") + b"\1")
    schema = json.dumps({"schema": '"int"'}).encode()
    request = urllib.request.Request(
        "http://127.0.0.1:8081/subjects/a/versions", schema, {"content-type": "application/json"}
    )
    until("a schema", lambda: urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))


def health(stage: Stage) -> None:
    """Works for longer than any rule waits."""
    seconds = 1800 // SPEED + 15
    for written in range(1, seconds + 1):
        write("orders", client.batch())
        write("tiered", client.batch())
        commit("billing", "orders", written)
        time.sleep(1)
    assert not (fired := stage.firing(HOUR)), f"a healthy cluster has fired {fired}"


def object_store_beside_groups(stage: Stage) -> None:
    """The rules of the store wait longest, so the faults of groups are staged meanwhile."""
    with stage.fault("UploadsStalled", "BackupOld"):
        aside = stage.store.rename(stage.store.with_suffix(".aside"))
        stage.store.touch()
        for _ in range(3):
            write("tiered", client.batch())
            time.sleep(1.5)
        groups(stage)
    stage.store.unlink()
    aside.rename(stage.store)


def groups(stage: Stage) -> None:
    with stage.fault("GroupLate"):
        create(stage, "backlog", "1:2:3")
        for age in (2 * HOUR, HOUR, 0):
            write("backlog", client.batch(age=age))
        commit("late", "backlog", 0)

    with stage.fault("QueueGivesUp"):
        write("jobs", client.batch())
        stage.odradek("consume jobs --share workers -n 1 --ack reject")

    def rejoin() -> None:
        at_any_broker("a join", lambda at: client.join(at, "loop", "orders", stays=False))

    with stage.fault("RebalanceLoop", meanwhile=rejoin):
        pass

    with stage.fault("HangingTransaction"):
        begin = client.begin_transaction
        producer = until(
            "a transaction", lambda: next(filter(None, (begin(port(id), "open", "jobs") for id in IDS)), None)
        )
        at_any_broker(
            "a write", lambda at: client.produce(at, "jobs", client.batch(age=HOUR, producer=producer), 0, "open")
        )

    with stage.fault("ForeignRegistry"):
        key = {"keytype": "SCHEMA", "subject": "b", "version": 1, "magic": 1}
        value = {"subject": "b", "version": 1, "id": 9, "schema": '"bytes"', "deleted": False}
        write("_schemas", client.batch(json.dumps(value).encode(), json.dumps(key).encode()))

    with stage.fault("GroupLostRecords", "RecordsLost"):
        at_any_broker("a join", lambda at: client.join(at, "late", "backlog", stays=True))
        stage.odradek("config set topic/backlog retention.ms=1000 segment.ms=1000")


def requests(stage: Stage) -> None:
    with stage.fault("ProduceErrors", meanwhile=lambda: client.produce(port(1), "orders", client.batch()[:-1] + b"!")):
        pass

    def write_slowly() -> None:
        writer = threading.Thread(target=write, args=("orders", client.batch()))
        with stage.brokers[2].paused():
            writer.start()
            time.sleep(1.2)
        writer.join()

    with stage.fault("ProduceSlow", meanwhile=write_slowly):
        pass


def overload(stage: Stage) -> None:
    first = stage.brokers[1]
    count = 20_000
    burst = client.frame(client.API_VERSIONS, 0, b"") * count
    response_bytes = 8 + len(client.call(port(1), client.API_VERSIONS, 0, b""))

    def flood() -> None:
        with socket.create_connection(("127.0.0.1", port(1))) as connection:
            threading.Thread(target=connection.sendall, args=(burst,)).start()
            connection.makefile("rb").read(response_bytes * count)

    with repeating(flood), repeating(flood), stage.fault("BrokerBusy"):
        pass

    limits = resource.prlimit(first.pid, resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as leak, stage.fault("FewDescriptors"):
        for _ in range(500):
            leaked = leak.enter_context(socket.create_connection(("127.0.0.1", port(1))))
            leaked.sendall(client.frame(client.API_VERSIONS, 0, b""))
            leaked.recv(1)
        # Above the rule's 90%, but below the last sixteenth, in which the broker accepts no new scrape.
        limit = int(len(os.listdir(f"/proc/{first.pid}/fd")) / 0.915)
        resource.prlimit(first.pid, resource.RLIMIT_NOFILE, (limit, limits[1]))
    resource.prlimit(first.pid, resource.RLIMIT_NOFILE, limits)


def corruption(stage: Stage) -> None:
    with stage.fault("DiskCorrupt", "DiskFailing", "ReplicaNotRepaired"):
        create(stage, "rotten", ",".join("1" * CORRUPT_REPLICAS))
        for partition in range(CORRUPT_REPLICAS):
            write("rotten", client.batch(), partition)
            corrupt(stage.brokers[1].segment(f"rotten-{partition}"))

    # The broker has used up its repairs for the day, so this segment stays corrupt.
    with stage.fault("CompactionFails"):
        create(stage, "compacted", "1", "cleanup.policy=compact", "segment.ms=1000", "min.cleanable.dirty.ratio=1")
        for age in (600, 598, 596, 594):
            write("compacted", client.batch(age=age))
        corrupt(stage.brokers[1].segment("compacted-0", 1))
        stage.odradek("config set topic/compacted min.cleanable.dirty.ratio=0")


def disks(stage: Stage) -> None:
    disk = stage.brokers[2].home / "disk"

    def fill(leaving: int) -> None:
        room = os.statvfs(disk)
        with (disk / "ballast").open("ab") as ballast:
            ballast.write(bytes(max(0, min(8 << 20, room.f_bavail * room.f_frsize - leaving))))

    with stage.fault("DiskFullSoon", "DiskFillingUp", meanwhile=lambda: fill(DISK_BYTES // 5)):
        pass
    with stage.fault("DiskFull", meanwhile=lambda: fill(DISK_BYTES // 30)):
        pass
    (disk / "ballast").unlink()


def lost_disk(stage: Stage) -> None:
    with stage.fault("LogDirectoryOffline"):
        data = stage.brokers[3].home / "disk2/data"
        data.rename(data.with_suffix(".aside"))
        data.touch()
        with contextlib.suppress(subprocess.CalledProcessError):
            create(stage, "homeless", "3,3,3,3")


def lost_broker(stage: Stage) -> None:
    second, third = stage.brokers[2], stage.brokers[3]
    create(stage, "lone", "3")
    create(stage, "strict", "1:3", "min.insync.replicas=2")
    create(stage, "risky", "2:3", "unclean.leader.election.enable=true", "min.insync.replicas=1")

    def has_isr(topic: str, size: int) -> bool:
        return bool(stage.query(f'kafka_cluster_partition_insyncreplicascount{{topic="{topic}"}} == {size}'))

    def flap() -> None:
        third.kill()
        until("a smaller ISR", lambda: has_isr("strict", 1))
        third.start()
        until("a full ISR", lambda: has_isr("strict", 2))

    with stage.fault("IsrFlapping", meanwhile=flap):
        pass

    with stage.fault("UncleanElection"):
        third.kill()
        until("a smaller ISR", lambda: has_isr("risky", 1))
        write("risky", client.batch())
        second.kill()
        third.start()
    second.start()

    with stage.fault(
        "NodeDown", "BrokerFenced", "OfflinePartitions", "UnderMinIsr", "UnderReplicated", "BalancerStuck"
    ):
        third.kill()
    third.start()
    until("a full ISR", lambda: has_isr("strict", 2))


def lost_coordinator(stage: Stage) -> None:
    with stage.fault("CoordinatorNotLoaded"):
        for broker in stage.brokers.values():
            broker.stop()
        for broker in stage.brokers.values():
            corrupt(broker.segment("__consumer_offsets-0"))
            broker.start()


def lost_targets(stage: Stage) -> None:
    with stage.fault("NodeUnseen"):
        stage.discover(stage.nodes[:-1])
    with stage.fault("ClusterUnseen"):
        stage.discover([])
    stage.discover(stage.nodes)


def lost_quorum(stage: Stage) -> None:
    with stage.fault("NoActiveController"):
        for id in IDS[1:]:
            stage.controllers[id].kill()


def brief(stage: Stage) -> None:
    """Checks only the rules that need a controller's metrics most."""
    create(stage, "lone", "3")
    time.sleep(300 // SPEED + 2)
    assert stage.firing(HOUR).isdisjoint({"NoActiveController", "NodeUnseen", "OfflinePartitions"}), stage.firing(HOUR)
    with stage.fault("OfflinePartitions"):
        stage.brokers[3].kill()
    lost_quorum(stage)


PARTS: dict[str, list[Callable[[Stage], None]]] = {
    "brief": [brief],
    "clients": [prepare_clients, health, object_store_beside_groups, requests, overload, lost_targets],
    "machines": [prepare_clients, disks, lost_broker, corruption, lost_coordinator, lost_disk, lost_quorum],
}


def main() -> None:
    nodes, part, home, program, prometheus, rules = sys.argv[1:]
    # A rule without a fault would otherwise go unnoticed, because each part checks only its own.
    for alert in re.findall(r"alert: Odradek(\w+)", Path(rules).read_text()):
        assert f'"{alert}"' in Path(__file__).read_text(), f"no fault is staged for {alert}"

    stage = Stage(nodes == "combined", Path(home), Path(program), Path(rules))
    until("three brokers", lambda: stage.odradek("broker list -o tsv").count("\n") == len(IDS))
    until("the first topic", lambda: stage.odradek("topic create orders --assignment 1:2:3"))
    stage.start_prometheus(Path(prometheus))
    for step in PARTS[part]:
        step(stage)


if __name__ == "__main__":
    main()
