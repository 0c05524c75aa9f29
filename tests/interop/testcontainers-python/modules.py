"""Starts the image that the argument names with Testcontainers' Kafka module, in both of its modes."""

import sys

from orders import run_round
from testcontainers.community.kafka import KafkaContainer

IMAGE = sys.argv[1]
# The module compares the tag with Confluent's versions.
KRAFT = KafkaContainer(IMAGE.rsplit(":", 1)[0] + ":8.0.0").with_kraft()
# It lowers only the replication factor of the offsets, so transactions need these with Kafka too.
KRAFT.with_env("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1")
KRAFT.with_env("KAFKA_TRANSACTION_STATE_LOG_MIN_ISR", "1")

for name, container in (("zookeeper", KafkaContainer(IMAGE)), ("kraft", KRAFT)):
    with container as kafka:
        code, output = kafka.exec(
            "kafka-topics --bootstrap-server localhost:9092 --create --topic orders --partitions 3"
        )
        assert code == 0, output
        run_round(kafka.get_bootstrap_server(), 1)
        print(f"passed: {name}")
