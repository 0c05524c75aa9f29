"""Producers with aiokafka 0.12 and librdkafka 2.0 that print their delivery reports.

    produce.py aiokafka   BOOTSTRAP TOPIC NAME idempotent|acks1|transactional END_FILE
    produce.py librdkafka BOOTSTRAP TOPIC NAME idempotent|acks1 END_FILE

They produce until END_FILE exists. tests/cases/clients/old_clients.rs describes the output.
"""

import argparse
import asyncio
import functools
import itertools
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import confluent_kafka
from aiokafka import AIOKafkaProducer
from aiokafka.errors import KafkaError

RECORD_INTERVAL_S = 0.004
FLUSH_TIMEOUT_S = 60
TRANSACTIONAL_PRODUCERS = 18
TRANSACTION_RECORDS = 3
TRANSACTION_INTERVAL_S = 0.1


def values_until(end_file: Path, name: str) -> Iterator[str]:
    for number in itertools.count():
        if end_file.exists():
            return
        yield f"{name}:{number}"


def report(value: str, error: object) -> None:
    print(f"ACKED {value}" if error is None else f"FAILED {value} {error!r}", flush=True)


def report_future(value: str, delivery: asyncio.Future) -> None:
    report(value, delivery.exception())


def with_librdkafka(args: argparse.Namespace) -> None:
    guarantee = {"enable.idempotence": True} if args.mode == "idempotent" else {"acks": 1}
    producer = confluent_kafka.Producer({"bootstrap.servers": args.bootstrap, "client.id": args.name, **guarantee})
    for value in values_until(args.end_file, args.name):
        producer.produce(args.topic, value, on_delivery=lambda error, record: report(record.value().decode(), error))
        producer.poll(0)
        time.sleep(RECORD_INTERVAL_S)
    if waiting := producer.flush(FLUSH_TIMEOUT_S):
        sys.exit(f"{waiting} records have no delivery report")


async def with_aiokafka(args: argparse.Namespace) -> None:
    # Without idempotence, the default is acks=1.
    is_idempotent = args.mode == "idempotent"
    producer = AIOKafkaProducer(bootstrap_servers=args.bootstrap, client_id=args.name, enable_idempotence=is_idempotent)
    async with producer:
        for value in values_until(args.end_file, args.name):
            try:
                delivery = await producer.send(args.topic, value.encode())
                delivery.add_done_callback(functools.partial(report_future, value))
            except KafkaError as error:
                report(value, error)
            await asyncio.sleep(RECORD_INTERVAL_S)


async def commit_transactions(args: argparse.Namespace, name: str) -> None:
    """Raises the first error: aiokafka retries all errors from which it can recover."""
    values = values_until(args.end_file, name)
    async with AIOKafkaProducer(bootstrap_servers=args.bootstrap, client_id=name, transactional_id=name) as producer:
        while records := list(itertools.islice(values, TRANSACTION_RECORDS)):
            async with producer.transaction():
                deliveries = [await producer.send(args.topic, value.encode()) for value in records]
                await asyncio.gather(*deliveries)
            for value in records:
                report(value, None)
            await asyncio.sleep(TRANSACTION_INTERVAL_S)


async def with_transactions(args: argparse.Namespace) -> None:
    failed = []

    async def run(name: str) -> None:
        try:
            await commit_transactions(args, name)
        except Exception as error:  # noqa: BLE001 - aiokafka also fails with AssertionError.
            print(f"FATAL {name} {error!r}", flush=True)
            failed.append(name)

    await asyncio.gather(*(run(f"{args.name}-{index}") for index in range(TRANSACTIONAL_PRODUCERS)))
    if failed:
        sys.exit(f"{len(failed)} of {TRANSACTIONAL_PRODUCERS} producers have failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("client", choices=["aiokafka", "librdkafka"])
    for name in ["bootstrap", "topic", "name"]:
        parser.add_argument(name)
    parser.add_argument("mode", choices=["idempotent", "acks1", "transactional"])
    parser.add_argument("end_file", type=Path)
    args = parser.parse_args()
    if args.client == "aiokafka":
        asyncio.run(with_transactions(args) if args.mode == "transactional" else with_aiokafka(args))
    elif args.mode == "transactional":
        parser.error("only aiokafka has the mode transactional")
    else:
        with_librdkafka(args)
    print("DONE")


if __name__ == "__main__":
    main()
