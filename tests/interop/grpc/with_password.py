"""A client with TLS and a password. The arguments are the authority's certificate and the controllers.

The user admin may do everything, alice may describe the cluster, and bob may not.
"""

import base64
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from odradek import admin_pb2 as pb
from odradek import admin_pb2_grpc

SERVICE_CONFIG = Path(__file__).parents[3] / "proto/examples/service_config.json"


def connect(authority: bytes, controllers: list[str], login: str | None) -> grpc.Channel:
    """Returns a channel to the active controller. `login` is USER:PASSWORD."""
    credentials = grpc.ssl_channel_credentials(authority)
    if login is not None:
        header = (("authorization", "Basic " + base64.b64encode(login.encode()).decode()),)
        per_call = grpc.metadata_call_credentials(lambda _, callback: callback(header, None))
        credentials = grpc.composite_channel_credentials(credentials, per_call)
    options = [("grpc.service_config", SERVICE_CONFIG.read_text()), ("grpc.default_authority", "localhost")]
    return grpc.secure_channel("ipv4:" + ",".join(controllers), credentials, options)


def code_of(call: Callable[[], object]) -> str:
    try:
        call()
    except grpc.RpcError as error:
        return error.code().name
    return "OK"


def main(authority: bytes, controllers: list[str]) -> None:
    for login, creation, reflection in [
        ("admin:admin-secret", "OK", "OK"),
        ("alice:alice-secret", "PERMISSION_DENIED", "OK"),
        ("bob:bob-secret", "PERMISSION_DENIED", "PERMISSION_DENIED"),
        ("admin:wrong", "UNAUTHENTICATED", "UNAUTHENTICATED"),
        (None, "UNAUTHENTICATED", "UNAUTHENTICATED"),
    ]:
        with connect(authority, controllers, login) as channel:
            create = admin_pb2_grpc.AdminServiceStub(channel).CreateTopic
            assert code_of(partial(create, pb.CreateTopicRequest(name="from-python"), timeout=30)) == creation, login
            assert code_of(ProtoReflectionDescriptorDatabase(channel).get_services) == reflection, login
            health = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=30)
            assert health.status == health_pb2.HealthCheckResponse.SERVING, login


if __name__ == "__main__":
    main(Path(sys.argv[1]).read_bytes(), sys.argv[2:])
