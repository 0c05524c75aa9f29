"""One round of work on the topic `orders`, which has three partitions: `orders.py BOOTSTRAP ROUND`, with rounds from 1."""

import sys
import time

from confluent_kafka import Consumer, Producer

PARTITIONS = 3
TIMEOUT = 120


def values(round_number: int) -> list[str]:
    return [f"{round_number}-{partition}" for partition in range(PARTITIONS)]


def write(servers: str, round_number: int) -> None:
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "writer"})
    producer.init_transactions(TIMEOUT)
    for batch, end in (
        (["aborted"] * PARTITIONS, producer.abort_transaction),
        (values(round_number), producer.commit_transaction),
    ):
        producer.begin_transaction()
        for partition, value in enumerate(batch):
            producer.produce("orders", value.encode(), partition=partition)
        assert producer.flush(TIMEOUT) == 0, "records were not delivered"
        end(TIMEOUT)


def expect(servers: str, group: str, expected: list[str]) -> None:
    consumer = Consumer({"bootstrap.servers": servers, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    read: list[str] = []
    deadline = time.monotonic() + TIMEOUT
    while not set(expected) <= set(read) and time.monotonic() < deadline:
        message = consumer.poll(0.2)
        if message is not None and message.error() is None:
            read.append((message.value() or b"").decode())
    assert sorted(read) == expected, f"group {group} read {read}, and not {expected}"
    consumer.commit(asynchronous=False)
    consumer.close()


def run_round(servers: str, round_number: int) -> None:
    """The group of earlier rounds continues at its offsets, and a new group finds the records of all rounds."""
    write(servers, round_number)
    expect(servers, "readers", values(round_number))
    if round_number > 1:
        expect(servers, f"new-{round_number}", [value for n in range(round_number) for value in values(n + 1)])


if __name__ == "__main__":
    run_round(sys.argv[1], int(sys.argv[2]))
