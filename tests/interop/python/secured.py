"""Logs in to a secured cluster in several ways, and produces and consumes after each login.

secured.py kafka-python|aiokafka|librdkafka PLAN

PLAN is a JSON file with the authority's certificate, a topic and the logins. The program prints `login N accepted` or
`login N refused` for each; the latter only for the client's own error of authentication. Any other error ends it.
"""

import asyncio
import json
import logging
import ssl
import sys
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

LIMIT_S = 60


@dataclass(frozen=True)
class Login:
    """`mechanism` is empty for a certificate. With OAUTHBEARER, `password` is the token."""

    authority: str
    topic: str
    bootstrap: str
    mechanism: str
    user: str
    password: str
    key_store: str
    is_token: bool

    def common_settings(self) -> dict[str, Any]:
        """The settings of kafka-python, which aiokafka has too."""
        context = ssl.create_default_context(cafile=self.authority)
        settings = {"bootstrap_servers": self.bootstrap.split(","), "ssl_context": context}
        if not self.mechanism:
            context.load_cert_chain(self.key_store)
            return {**settings, "security_protocol": "SSL"}
        sasl = {"sasl_mechanism": self.mechanism, "sasl_plain_username": self.user}
        return {**settings, **sasl, "security_protocol": "SASL_SSL", "sasl_plain_password": self.password}


class Refused(Exception):
    """The client has reported its error of authentication."""


class RefusalWatch(logging.Handler):
    """Raises `Refused` at once. kafka-python and aiokafka only log the reason of a failed bootstrap."""

    def __init__(self, logger: str, error: type[Exception]) -> None:
        super().__init__()
        self.error = error
        logging.getLogger(logger).handlers = [self]

    def emit(self, record: logging.LogRecord) -> None:
        if "bootstrap" in record.funcName and any(isinstance(it, self.error) for it in record.args or ()):
            raise Refused


def with_kafka_python(login: Login, value: bytes) -> bytes:
    from kafka import KafkaConsumer, KafkaProducer, TopicPartition
    from kafka.errors import SaslAuthenticationFailedError
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Tokens(AbstractTokenProvider):
        def token(self) -> str:
            return login.password

    settings = {**login.common_settings(), "sasl_oauth_token_provider": Tokens()}
    RefusalWatch("kafka", SaslAuthenticationFailedError)
    producer = KafkaProducer(**settings)
    offset = producer.send(login.topic, value, partition=0).get(LIMIT_S).offset
    producer.close()
    consumer = KafkaConsumer(**settings, consumer_timeout_ms=LIMIT_S * 1000, fetch_max_wait_ms=50)
    partition = TopicPartition(login.topic, 0)
    consumer.assign([partition])
    consumer.seek(partition, offset)
    record = next(consumer)
    consumer.close()
    return bytes(record.value)


async def with_aiokafka(login: Login, value: bytes) -> bytes:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
    from aiokafka.abc import AbstractTokenProvider
    from aiokafka.errors import SaslAuthenticationFailed

    class Tokens(AbstractTokenProvider):
        async def token(self) -> str:
            return login.password

    RefusalWatch("aiokafka", SaslAuthenticationFailed)
    settings = {**login.common_settings(), "sasl_oauth_token_provider": Tokens()}
    producer = AIOKafkaProducer(**settings)
    try:
        await producer.start()
        offset = (await producer.send_and_wait(login.topic, value, partition=0)).offset
    finally:
        await producer.stop()
    async with AIOKafkaConsumer(**settings, fetch_max_wait_ms=50) as consumer:
        partition = TopicPartition(login.topic, 0)
        consumer.assign([partition])
        consumer.seek(partition, offset)
        return bytes((await asyncio.wait_for(consumer.getone(), LIMIT_S)).value)


def with_librdkafka(login: Login, value: bytes) -> bytes:
    from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

    errors: list[Any] = []
    settings: dict[str, Any] = {"bootstrap.servers": login.bootstrap, "ssl.ca.location": login.authority}
    settings |= {"security.protocol": "SASL_SSL", "error_cb": errors.append, "log_level": 0}
    if not login.mechanism:
        settings |= {"ssl.certificate.location": login.key_store, "ssl.key.location": login.key_store}
        settings |= {"security.protocol": "SSL"}
    elif login.mechanism == "OAUTHBEARER":
        settings |= {"sasl.mechanism": login.mechanism, "oauth_cb": lambda _: (login.password, time.time() + 3600)}
    else:
        settings |= {"sasl.mechanism": login.mechanism, "sasl.username": login.user, "sasl.password": login.password}
    reports: list[Any] = []
    producer = Producer(settings)
    producer.produce(login.topic, value, partition=0, on_delivery=lambda _, message: reports.append(message))
    deadline = time.monotonic() + LIMIT_S
    while not reports:
        producer.poll(0.05)
        if any(error.code() == KafkaError._AUTHENTICATION for error in errors):
            producer.purge()
            producer.flush(0)
            raise Refused
        if time.monotonic() > deadline:
            raise TimeoutError(errors)
    if reports[0].error():
        raise KafkaException(reports[0].error())
    consumer = Consumer(
        {**settings, "group.id": f"{login.topic}-librdkafka", "enable.auto.commit": False, "fetch.wait.max.ms": 50}
    )
    consumer.assign([TopicPartition(login.topic, 0, reports[0].offset())])
    message = consumer.poll(LIMIT_S)
    consumer.close()
    if message is None or message.error():
        raise KafkaException(message.error() if message else errors)
    return bytes(message.value() or b"")


CLIENTS: dict[str, Callable[[Login, bytes], bytes]] = {
    "kafka-python": with_kafka_python,
    "aiokafka": lambda login, value: asyncio.run(with_aiokafka(login, value)),
    "librdkafka": with_librdkafka,
}


def main(client: str, plan_path: str) -> None:
    with open(plan_path, encoding="utf-8") as file:
        plan = json.load(file)
    for number, fields in enumerate(plan["logins"]):
        value = uuid.uuid4().bytes
        try:
            consumed = CLIENTS[client](Login(plan["authority"], plan["topic"], **fields), value)
        except Refused:
            print(f"login {number} refused", flush=True)
            continue
        if consumed != value:
            sys.exit(f"login {number} has produced {value!r} and consumed {consumed!r}")
        print(f"login {number} accepted", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
