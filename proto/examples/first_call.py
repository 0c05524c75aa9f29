"""Creates a topic. The argument lists the controllers: IP:PORT,IP:PORT."""

import sys
import uuid
from pathlib import Path

import grpc
from odradek import admin_pb2, admin_pb2_grpc

options = [
    ("grpc.service_config", Path("service_config.json").read_text()),
    ("grpc.default_authority", "odradek"),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
]
with grpc.insecure_channel(f"ipv4:{sys.argv[1]}", options) as channel:
    admin = admin_pb2_grpc.AdminServiceStub(channel)
    request = admin_pb2.CreateTopicRequest(name="from-python", partitions=3, request_id=str(uuid.uuid4()))
    created = admin.CreateTopic(request, timeout=15)
    print(f"created {created.partitions} partitions at offset {created.metadata_offset}")
