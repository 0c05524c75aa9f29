"""Consumers for tests/cases/clients/rereading.rs, which describes what they do and print."""

import argparse
import asyncio
from collections.abc import Callable
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka

POLL_MS = 100
SETTINGS = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "isolation_level": "read_committed"}


def reread(
    poll: Callable[[], list[bytes]], commit: Callable[[], object], rewind: Callable[[], object], go: Path
) -> None:
    def has_read_last() -> bool:
        values = poll()
        for value in values:
            print("READ", value.decode(), flush=True)
        return b"last" in values

    while not has_read_last():
        pass
    commit()
    print("WAITING", flush=True)
    while not go.exists():
        has_read_last()
    rewind()
    commit()
    while not has_read_last():
        pass


def with_librdkafka(args: argparse.Namespace) -> None:
    settings = {name.replace("_", "."): value for name, value in SETTINGS.items()}
    consumer = confluent_kafka.Consumer({**settings, "bootstrap.servers": args.bootstrap, "group.id": args.group})
    consumer.subscribe([args.topic])
    position = confluent_kafka.TopicPartition(args.topic, 0, 0)

    def poll() -> list[bytes]:
        message = consumer.poll(POLL_MS / 1000)
        if message is None:
            return []
        if message.error():
            raise confluent_kafka.KafkaException(message.error())
        position.offset = message.offset() + 1
        return [message.value()]

    def rewind() -> None:
        position.offset = 0
        consumer.seek(position)

    reread(poll, lambda: consumer.commit(offsets=[position], asynchronous=False), rewind, args.go)


def with_kafka_python(args: argparse.Namespace) -> None:
    consumer = kafka.KafkaConsumer(
        args.topic, bootstrap_servers=args.bootstrap.split(","), group_id=args.group, **SETTINGS
    )
    # If it joins before it knows the partitions, it may hang: see docs/COMPATIBILITY.md.
    consumer.partitions_for_topic(args.topic)

    def poll() -> list[bytes]:
        return [record.value for records in consumer.poll(POLL_MS).values() for record in records]

    reread(poll, consumer.commit, lambda: consumer.seek(kafka.TopicPartition(args.topic, 0), 0), args.go)
    consumer.close()


def with_aiokafka(args: argparse.Namespace) -> None:
    async def start() -> aiokafka.AIOKafkaConsumer:
        consumer = aiokafka.AIOKafkaConsumer(
            args.topic, bootstrap_servers=args.bootstrap, group_id=args.group, **SETTINGS
        )
        await consumer.start()
        return consumer

    async def rewind() -> None:
        consumer.seek(aiokafka.TopicPartition(args.topic, 0), 0)

    def poll() -> list[bytes]:
        fetched = runner.run(consumer.getmany(timeout_ms=POLL_MS))
        return [record.value for records in fetched.values() for record in records]

    with asyncio.Runner() as runner:
        consumer = runner.run(start())
        reread(poll, lambda: runner.run(consumer.commit()), lambda: runner.run(rewind()), args.go)
        runner.run(consumer.stop())


def main() -> None:
    clients = {"aiokafka": with_aiokafka, "kafka-python": with_kafka_python, "librdkafka": with_librdkafka}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=clients)
    for name in ["bootstrap", "topic", "group"]:
        parser.add_argument(name)
    parser.add_argument("go", type=Path)
    args = parser.parse_args()
    clients[args.client](args)


if __name__ == "__main__":
    main()
