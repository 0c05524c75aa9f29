"""A client of the present files. The arguments are the controllers of a cluster with a broker 0."""

import sys
import uuid
from collections.abc import Callable
from pathlib import Path

import grpc
from google.rpc import error_details_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_status import rpc_status
from odradek import admin_pb2 as pb
from odradek import admin_pb2_grpc

SERVICE = "odradek.admin.v2.AdminService"
SERVICE_CONFIG = Path(__file__).parents[3] / "proto/examples/service_config.json"


def refusal(call: Callable[[object], object], request: object) -> tuple[str, list[str]]:
    """Returns the code and the named fields of a call that must fail."""
    try:
        call(request)
    except grpc.RpcError as error:
        status, bad = rpc_status.from_call(error), error_details_pb2.BadRequest()
        for detail in status.details if status else []:
            detail.Unpack(bad)
        return error.code().name, [violation.field for violation in bad.field_violations]
    raise AssertionError(f"accepted: {request}")


def main(controllers: list[str]) -> None:
    options = [
        ("grpc.service_config", SERVICE_CONFIG.read_text()),
        ("grpc.absolute_max_metadata_size", 8192),
        ("grpc.default_authority", "odradek"),
    ]
    channel = grpc.insecure_channel("ipv4:" + ",".join(controllers), options, grpc.Compression.Gzip)
    admin = admin_pb2_grpc.AdminServiceStub(channel)

    assert refusal(admin.UnregisterBroker, pb.UnregisterBrokerRequest()) == ("INVALID_ARGUMENT", ["broker_id"])
    assert refusal(admin.UnregisterBroker, pb.UnregisterBrokerRequest(broker_id=0)) == ("FAILED_PRECONDITION", [])
    # The status quotes these texts, and must still fit into the trailers.
    assert refusal(admin.DescribeTopic, pb.DescribeTopicRequest(name="\u20ac" * 10_000)) == ("NOT_FOUND", [])
    wrong = pb.CreateTopicRequest(name="t", configs={"\u20ac" * 100_000: "1"})
    assert refusal(admin.CreateTopic, wrong) == ("INVALID_ARGUMENT", ["configs"])
    # Small on the wire, and above the limit after decompression.
    assert refusal(admin.DescribeTopic, pb.DescribeTopicRequest(name="x" * (17 << 20)))[0] == "RESOURCE_EXHAUSTED"

    topics = [pb.CreateTopicRequest(name=f"topic-{index:02}") for index in range(20)]
    created = admin.BatchCreateTopics(pb.BatchCreateTopicsRequest(topics=topics, request_id=str(uuid.uuid4())))
    for address in controllers:
        direct = grpc.insecure_channel(address, compression=grpc.Compression.Gzip)
        request = pb.DescribeTopicsRequest(min_metadata_offset=created.metadata_offset)
        stream = admin_pb2_grpc.AdminServiceStub(direct).DescribeTopics(request)
        assert [one.topic_id for part in stream for one in part.topics] == [one.topic_id for one in created.topics]
        reflection = ProtoReflectionDescriptorDatabase(direct)
        assert SERVICE in reflection.get_services()
        assert reflection.FindFileContainingSymbol(SERVICE).options.go_package == "odradek/admin/v2;adminv2"
        health = health_pb2_grpc.HealthStub(direct).Watch(health_pb2.HealthCheckRequest(service=SERVICE), timeout=30)
        assert any(response.status == response.SERVING for response in health)


if __name__ == "__main__":
    main(sys.argv[1:])
