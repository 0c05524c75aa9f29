"""A member of a share group, by librdkafka. tests/cases/clients/share_workers.rs describes what it does and prints."""

import sys
import time

from confluent_kafka import AcknowledgeType, Message, ShareConsumer


def say(line: str) -> None:
    """One write, so that no line of librdkafka's log gets between the text and its end."""
    print(f"{line}\n", end="", flush=True)


def work(job: Message) -> AcknowledgeType:
    name = job.value().decode()
    say(f"DELIVERED {name} {job.delivery_count()}")
    time.sleep(0.001)
    if name.startswith("release") and job.delivery_count() == 1:
        return AcknowledgeType.RELEASE
    return AcknowledgeType.REJECT if name.startswith("reject") else AcknowledgeType.ACCEPT


def main(bootstrap: str) -> None:
    settings = {"share.acknowledgement.mode": "explicit", "max.poll.records": 10, "fetch.wait.max.ms": 100}
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": "workers", **settings})
    consumer.subscribe(["jobs"])
    while True:
        outcomes = [(job, work(job)) for job in consumer.poll(0.1)]
        for job, outcome in outcomes:
            consumer.acknowledge(job, outcome)
        confirmed = {place.partition for place, error in consumer.commit_sync().items() if error is None}
        for job, outcome in outcomes:
            if outcome != AcknowledgeType.RELEASE and job.partition() in confirmed:
                say(f"CONFIRMED {job.value().decode()}")


if __name__ == "__main__":
    main(sys.argv[1])
