"""Checks that the example's channel options notice a frozen controller. The arguments are its address and its pid."""

import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc


def main(address: str, pid: int) -> None:
    os.chdir(Path(__file__).parents[3] / "proto/examples")
    example: dict[str, Any] = {}
    exec(Path("first_call.py").read_text().partition("\nwith grpc.")[0], example)  # noqa: S102
    channel = grpc.insecure_channel(f"ipv4:{address}", example["options"])
    stream = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest(), timeout=30)
    next(stream)
    # The pings that measure the bandwidth of a new connection would notice the freeze too.
    time.sleep(1)

    os.kill(pid, signal.SIGSTOP)
    try:
        assert stream.code() == grpc.StatusCode.UNAVAILABLE, stream.code()
    finally:
        os.kill(pid, signal.SIGCONT)


main(sys.argv[1], int(sys.argv[2]))
