"""Transactional producers for tests/cases/clients/late_requests.rs, which run until END_FILE exists.

Each transaction has a few records and a group's offset. Any error that the client does not retry ends the program.
"""

import argparse
import asyncio
import itertools
import time
from collections.abc import Iterator
from pathlib import Path

import aiokafka
import confluent_kafka

RECORDS = 3
ABORT_EVERY = 5
PAUSE_S = 0.05
TIMEOUT_S = 60


def transactions(end_file: Path) -> Iterator[tuple[int, list[str], bool]]:
    """Yields the number, the values and the outcome of each transaction, and reports it when the caller has ended it."""
    for number in itertools.takewhile(lambda _: not end_file.exists(), itertools.count()):
        values = [f"{number}.{index}" for index in range(RECORDS)]
        commits = number % ABORT_EVERY != 0
        yield number, values, commits
        for value in values:
            print("ACKED" if commits else "ABORTED", value, flush=True)


def with_librdkafka(args: argparse.Namespace) -> None:
    common = {"bootstrap.servers": args.bootstrap, "client.id": args.name}
    group = confluent_kafka.Consumer({**common, "group.id": args.name})
    # docs/COMPATIBILITY.md explains why producers that send offsets need the idle timeout.
    producer = confluent_kafka.Producer({**common, "transactional.id": args.name, "connections.max.idle.ms": 10_000})
    producer.init_transactions(TIMEOUT_S)
    for number, values, commits in transactions(args.end_file):
        producer.begin_transaction()
        for value in values:
            producer.produce(args.topic, key=value, value=value)
        producer.flush(TIMEOUT_S)
        offsets = [confluent_kafka.TopicPartition(args.topic, 0, number)]
        producer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), TIMEOUT_S)
        if commits:
            producer.commit_transaction(TIMEOUT_S)
        else:
            producer.abort_transaction(TIMEOUT_S)
        time.sleep(PAUSE_S)


async def with_aiokafka(args: argparse.Namespace) -> None:
    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=args.bootstrap, client_id=args.name, transactional_id=args.name
    )
    async with producer:
        for number, values, commits in transactions(args.end_file):
            await producer.begin_transaction()
            await asyncio.gather(*[await producer.send(args.topic, value.encode(), value.encode()) for value in values])
            await producer.send_offsets_to_transaction({aiokafka.TopicPartition(args.topic, 0): number}, args.name)
            await (producer.commit_transaction() if commits else producer.abort_transaction())
            await asyncio.sleep(PAUSE_S)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=["aiokafka", "librdkafka"])
    for name in ["bootstrap", "topic", "name"]:
        parser.add_argument(name)
    parser.add_argument("end_file", type=Path)
    args = parser.parse_args()
    if args.client == "aiokafka":
        asyncio.run(with_aiokafka(args))
    else:
        with_librdkafka(args)
    print("DONE")


if __name__ == "__main__":
    main()
