"""Evicts and updates the chart's brokers under `control_plane.py`, and checks the pause between two pods.

Usage: disruptions.py CHART
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from datetime import datetime

from pods import run, wait_for

BROKERS = "shop-odradek-broker"
WAIT_SECONDS = 20


def evict(ordinal: int, query: str = "") -> bool:
    """Returns whether the disruption budget admits the eviction, as a drain requests it."""
    name = f"{BROKERS}-{ordinal}"
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
    command = ["kubectl", "create", "--raw", f"/api/v1/namespaces/kafka/pods/{name}/eviction{query}", "-f-"]
    done = subprocess.run(command, check=False, input=eviction, capture_output=True, text=True)
    assert done.returncode == 0 or "disruption budget" in done.stderr, done.stderr
    return done.returncode == 0


def creation(ordinal: int) -> float:
    """Returns the time at which the pod was created, or 0 while there is none."""
    field = "-ojsonpath={.metadata.creationTimestamp}"
    text = run("kubectl", "get", "pod", f"{BROKERS}-{ordinal}", "-nkafka", "--ignore-not-found", field)
    return datetime.strptime(text, "%Y-%m-%dT%H:%M:%S%z").timestamp() if text else 0


def slowly(result: bool) -> bool:
    """Leaves the processors to the control plane between two attempts."""
    time.sleep(0 if result else 1)
    return result


def main(chart: str) -> None:
    values = f"security.enabled=false,controllers.replicas=1,brokers.minReadySeconds={WAIT_SECONDS}"
    run("helm", "install", "shop", chart, "-nkafka", "--create-namespace", "--set", values)
    wait_for("the pods", lambda: slowly(creation(2) > 0))
    run("kubectl", "rollout", "status", f"statefulset/{BROKERS}", "-nkafka")
    run("kubectl", "exec", "-n", "kafka", "shop-odradek-controller-0", "--", "odradek", "topic", "create", "orders")

    wait_for("the first eviction", lambda: slowly(evict(2)))
    assert not evict(1, "?dryRun=All")
    wait_for("room for a second eviction", lambda: slowly(evict(1, "?dryRun=All")))
    assert time.time() - creation(2) >= WAIT_SECONDS, "a drain does not wait"

    before = creation(1)
    run("kubectl", "rollout", "restart", f"statefulset/{BROKERS}", "-nkafka")
    wait_for("the update of the second pod", lambda: slowly(creation(1) > before))
    assert creation(1) - creation(2) >= WAIT_SECONDS, "an update does not wait"


if __name__ == "__main__":
    main(*sys.argv[1:])
