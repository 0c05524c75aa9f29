"""A Kafka client that sends single requests, including those that a real client would not."""

from __future__ import annotations

import socket
import struct
import time

PRODUCE, OFFSET_COMMIT, JOIN_GROUP, LEAVE_GROUP, SYNC_GROUP, API_VERSIONS = 0, 8, 11, 13, 14, 18
FIND_COORDINATOR, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN = 10, 22, 24
NULL = b"\xff\xff"


def text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


def sized(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def one(item: bytes) -> bytes:
    """An array with one item."""
    return struct.pack(">i", 1) + item


def varint(value: int) -> bytes:
    rest, encoded = value << 1, b""
    while rest > 127:
        encoded += bytes([rest & 127 | 128])
        rest >>= 7
    return encoded + bytes([rest])


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def batch(
    value: bytes = b"value", key: bytes = b"key", age: float = 0, producer: tuple[int, int] | None = None
) -> bytes:
    """A batch of one record that is `age` seconds old. With a producer's ID and epoch, it opens a transaction."""
    record = b"\0\0\0" + varint(len(key)) + key + varint(len(value)) + value + b"\0"
    at = int((time.time() - age) * 1000)
    origin = (*producer, 0) if producer else (-1, -1, -1)
    body = struct.pack(">hiqqqhii", 0x10 if producer else 0, 0, at, at, *origin, 1) + varint(len(record)) + record
    return bytes(8) + sized(struct.pack(">ibI", -1, 2, crc32c(body)) + body)


def frame(key: int, version: int, body: bytes) -> bytes:
    return sized(struct.pack(">hhi", key, version, 0) + text("alerts") + body)


def call(port: int, key: int, version: int, body: bytes) -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(frame(key, version, body))
        response = connection.makefile("rb")
        return response.read(int.from_bytes(response.read(4)))[4:]


def error_at(response: bytes, position: int) -> int:
    return int.from_bytes(response[position:][:2], signed=True)


def produce(port: int, topic: str, records: bytes, partition: int = 0, transaction: str | None = None) -> int:
    """Writes with acks=all, and returns the error code."""
    data = one(text(topic) + one(struct.pack(">i", partition) + sized(records)))
    response = call(
        port, PRODUCE, 3, (text(transaction) if transaction else NULL) + struct.pack(">hi", -1, 30_000) + data
    )
    return error_at(response, 14 + len(topic))


def commit(port: int, group: str, topic: str, offset: int) -> int:
    data = one(text(topic) + one(struct.pack(">iq", 0, offset) + NULL))
    return error_at(call(port, OFFSET_COMMIT, 5, text(group) + struct.pack(">i", -1) + text("") + data), -2)


def join(port: int, group: str, topic: str, stays: bool) -> int:
    """Joins an empty group, and takes the topic's first partition without reading it."""
    protocols = text("consumer") + one(text("range") + sized(bytes(2) + one(text(topic)) + sized(b"")))
    joined = call(port, JOIN_GROUP, 2, text(group) + struct.pack(">ii", 600_000, 600_000) + text("") + protocols)
    if error_at(joined, 4):
        return error_at(joined, 4)
    leader = joined[10 + len(text("range")) :]
    member = leader[: 2 + int.from_bytes(leader[:2])]
    assignment = bytes(2) + one(text(topic) + one(bytes(4))) + sized(b"")
    synced = call(port, SYNC_GROUP, 0, text(group) + joined[6:10] + member + one(member + sized(assignment)))
    return error_at(synced if stays else call(port, LEAVE_GROUP, 0, text(group) + member), 0)


def begin_transaction(port: int, name: str, topic: str) -> tuple[int, int] | None:
    """Returns the producer's ID and epoch, or None if this broker is not the transaction's coordinator."""
    response = call(port, INIT_PRODUCER_ID, 0, text(name) + struct.pack(">i", 900_000))
    if error_at(response, 4):
        return None
    added = call(port, ADD_PARTITIONS_TO_TXN, 0, text(name) + response[6:16] + one(text(topic) + one(bytes(4))))
    return None if error_at(added, -2) else struct.unpack(">qh", response[6:16])
