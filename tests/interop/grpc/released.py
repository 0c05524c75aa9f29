"""A client of the files of release 0.1.0, which sends no zero. The arguments are those of present.py."""

import sys
import time
from typing import Any

import grpc
from odradek import admin_pb2 as pb
from odradek import admin_pb2_grpc


def call(method: str, request: object) -> Any:
    """Finds the active controller as that release describes it."""
    address = sys.argv[-1]
    while True:
        try:
            with grpc.insecure_channel(address) as channel:
                return getattr(admin_pb2_grpc.AdminServiceStub(channel), method)(request, timeout=30)
        except grpc.RpcError as error:
            if error.code() not in (grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.UNAVAILABLE):
                raise
            address = dict(error.trailing_metadata()).get("odradek-leader", address).split("@")[-1]
            time.sleep(0.1)


def main() -> None:
    first = pb.ReplicaAssignment(partition=0, brokers=[0, 1])
    call("CreateTopic", pb.CreateTopicRequest(name="old", partitions=-1, replication_factor=-1, assignments=[first]))
    empty = pb.ConfigChange(name="leader.replication.throttled.replicas", value="")
    call("AlterConfigs", pb.AlterConfigsRequest(resource=pb.ConfigResource(type=pb.TOPIC, name="old"), changes=[empty]))
    moved = pb.Reassignment(topic="old", partition=0, replicas=[1, 0])
    call("AlterReassignments", pb.AlterReassignmentsRequest(reassignments=[moved]))
    call("ElectLeaders", pb.ElectLeadersRequest(partitions=[pb.PartitionName(topic="old", partition=0)]))
    described = call("DescribeTopic", pb.DescribeTopicRequest(name="old"))
    assert (described.partitions[0].leader, dict(described.configs)) == (1, {empty.name: ""}), described

    rewind = pb.OffsetReset(topic="old", kind=pb.OFFSET, value=0)
    call("ResetOffsets", pb.ResetOffsetsRequest(group="billing", resets=[rewind]))
    assert call("DescribeGroup", pb.DescribeGroupRequest(group="billing")).offsets[0].HasField("committed")

    call("FenceBroker", pb.FenceBrokerRequest(broker_id=0, force=True))
    call("UnregisterBroker", pb.UnregisterBrokerRequest(broker_id=0))
    assert [broker.broker_id for broker in call("ListBrokers", pb.ListBrokersRequest()).brokers] == [1]


if __name__ == "__main__":
    main()
