"""Producers for tests/cases/clients/differences.rs, which describes what they do and print."""

import argparse
import asyncio
from collections.abc import Callable
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka

CLIENT_ERRORS = (aiokafka.errors.KafkaError, confluent_kafka.KafkaException, kafka.errors.KafkaError)


def send_lines(send: Callable[[bytes], Callable[[], object]], file: Path) -> None:
    """`send` returns a function that waits for the outcome."""
    for line in file.read_bytes().split(b"\n"):
        for wait in [send(value) for value in line.split(b" ")]:
            try:
                wait()
            except CLIENT_ERRORS as error:
                print("FAILED", error, flush=True)
            else:
                print("ACKED", flush=True)


def with_librdkafka(args: argparse.Namespace) -> None:
    settings = {"bootstrap.servers": args.bootstrap, "enable.idempotence": True, "batch.num.messages": 1}
    producer = confluent_kafka.Producer(settings)

    def send(value: bytes) -> Callable[[], None]:
        errors: list[confluent_kafka.KafkaError | None] = []
        producer.produce(args.topic, value, on_delivery=lambda error, _: errors.append(error))

        def wait() -> None:
            producer.flush()
            if errors[0]:
                raise confluent_kafka.KafkaException(errors[0])

        return wait

    send_lines(send, args.file)


def with_kafka_python(args: argparse.Namespace) -> None:
    producer = kafka.KafkaProducer(bootstrap_servers=args.bootstrap.split(","), enable_idempotence=False)
    send_lines(lambda value: producer.send(args.topic, value).get, args.file)
    producer.close()


def with_aiokafka(args: argparse.Namespace) -> None:
    async def start() -> aiokafka.AIOKafkaProducer:
        producer = aiokafka.AIOKafkaProducer(bootstrap_servers=args.bootstrap)
        await producer.start()
        return producer

    def send(value: bytes) -> Callable[[], object]:
        outcome = runner.run(producer.send(args.topic, value))
        return lambda: runner.get_loop().run_until_complete(outcome)

    with asyncio.Runner() as runner:
        producer = runner.run(start())
        send_lines(send, args.file)
        runner.run(producer.stop())


def main() -> None:
    clients = {"aiokafka": with_aiokafka, "kafka-python": with_kafka_python, "librdkafka": with_librdkafka}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=clients)
    for name in ["bootstrap", "topic"]:
        parser.add_argument(name)
    parser.add_argument("file", type=Path)
    args = parser.parse_args()
    clients[args.client](args)


if __name__ == "__main__":
    main()
