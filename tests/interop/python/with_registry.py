"""Confluent's serializers and their client, against the registry of a cluster. Prints OK at its end.

with_registry.py BOOTSTRAP URLS

The brokers validate each topic. Every record is read with a new client, so that no cache stands in for the registry.
"""

import json
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc_tools
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    SchemaRegistryError,
    header_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc

SOURCES = Path(__file__).with_name("schemas")
IN_HEADER = {"schema.id.serializer": header_schema_id_serializer}
NAME = {"name": "name", "type": "string"}


def record(name: str, *fields: dict[str, Any]) -> str:
    return json.dumps({"type": "record", "name": name, "namespace": "shop", "fields": fields}, indent=2)


def equal(found: Any, expected: Any) -> None:
    assert found == expected, f"found {found!r}, expected {expected!r}"


def refused(code: int, words: str, call: Callable[[], Any]) -> None:
    try:
        result = call()
    except SchemaRegistryError as error:
        assert error.error_code == code and words in error.error_message, error
        return
    raise AssertionError(f"{result!r} in place of error {code}")


class Application:
    def __init__(self, bootstrap: str, urls: str) -> None:
        self.urls = urls
        self.settings = {"bootstrap.servers": bootstrap, "linger.ms": 0}
        self.producer = Producer(self.settings)

    def registry(self) -> Any:
        return SchemaRegistryClient({"url": self.urls})

    def create(self, topic: str, strategy: str = "TopicNameStrategy") -> None:
        config = {
            "confluent.value.schema.validation": "true",
            "confluent.value.subject.name.strategy": f"io.confluent.kafka.serializers.subject.{strategy}",
        }
        admin = AdminClient(self.settings)
        admin.create_topics([NewTopic(topic, 1, 1, config=config)])[topic].result(60)

    def send(self, topic: str, value: bytes, headers: list[Any]) -> tuple[Any, Any]:
        """Returns the error and the message of the delivery report."""
        reports: list[tuple[Any, Any]] = []
        self.producer.produce(topic, value, headers=headers, on_delivery=lambda *report: reports.append(report))
        equal(self.producer.flush(60), 0)
        return reports[0]

    def pass_through(self, topic: str, serializer: Any, value: Any, deserializer: Any) -> Any:
        """Writes a value, and returns what a consumer makes of it."""
        headers: list[Any] = []
        error, sent = self.send(topic, serializer(value, SerializationContext(topic, "value", headers)), headers)
        equal(error, None)
        consumer = Consumer({**self.settings, "group.id": "unused", "fetch.wait.max.ms": 10, "log_level": 3})
        consumer.assign([TopicPartition(topic, 0, sent.offset())])
        received: Any = consumer.poll(60)
        consumer.close()
        return deserializer(received.value(), SerializationContext(topic, "value", received.headers()))


def avro(application: Application) -> None:
    registry = application.registry
    application.create("users")
    first = record("User", NAME)
    second = record("User", NAME, {"name": "age", "type": "int", "default": 7})
    for conf in {}, IN_HEADER, {"auto.register.schemas": False}, {"use.latest.version": True}:
        conf = {"auto.register.schemas": "use.latest.version" not in conf, **conf}
        serializer = AvroSerializer(registry(), first, conf=conf)
        read = application.pass_through("users", serializer, {"name": "Roberta"}, AvroDeserializer(registry(), second))
        equal(read, {"name": "Roberta", "age": 7})
    equal(registry().get_versions("users-value"), [1])
    context = SerializationContext("users", "value")
    AvroSerializer(registry(), second)({"name": "Ada"}, context)
    breaking = record("User", NAME, {"name": "email", "type": "string"})
    equal(registry().test_compatibility("users-value", Schema(breaking)), False)
    words = "Schema being registered is incompatible with an earlier schema"
    refused(409, words, lambda: AvroSerializer(registry(), breaking)({"name": "Ada", "email": ""}, context))
    refused(409, "email", lambda: registry().register_schema("users-value", Schema(breaking)))
    refused(42201, "Invalid schema", lambda: registry().register_schema("users-value", Schema('{"type": "strnig"}')))

    application.create("teams")
    team = record("Team", {"name": "lead", "type": "shop.User"})
    with_reference = Schema(team, references=[SchemaReference("shop.User", "users-value", 1)])
    serializer = AvroSerializer(registry(), with_reference, conf=IN_HEADER)
    value = {"lead": {"name": "Roberta"}}
    equal(application.pass_through("teams", serializer, value, AvroDeserializer(registry())), value)
    equal(registry().get_referenced_by("users-value", 1), [registry().get_latest_version("teams-value").schema_id])
    refused(42206, "", lambda: registry().delete_version("users-value", 1))

    # The schema of another topic's subject.
    error, _ = application.send(
        "users", AvroSerializer(registry(), '"long"')(1, SerializationContext("x", "value")), []
    )
    equal(error and error.code(), KafkaError.INVALID_RECORD)

    for strategy, kind in ("RecordNameStrategy", "RECORD"), ("TopicRecordNameStrategy", "TOPIC_RECORD"):
        application.create(kind, strategy)
        conf = {"subject.name.strategy.type": kind}
        serializer = AvroSerializer(registry(), record("Visit", NAME), conf=conf)
        read = application.pass_through(kind, serializer, {"name": "Eve"}, AvroDeserializer(registry(), conf=conf))
        equal(read, {"name": "Eve"})
    visit = registry().get_latest_version("shop.Visit").schema_id
    equal(sorted(registry().get_subjects_by_schema_id(visit)), ["TOPIC_RECORD-shop.Visit", "shop.Visit"])


def compile_protobuf() -> Any:
    with tempfile.TemporaryDirectory() as directory:
        compiled = Path(directory, "out")
        paths = [f"-I{SOURCES}", f"-I{Path(grpc_tools.__file__).with_name('_proto')}"]
        equal(protoc.main(["protoc", *paths, "--include_imports", f"-o{compiled}", "delivery.proto"]), 0)
        files = descriptor_pb2.FileDescriptorSet.FromString(compiled.read_bytes()).file
    pool = descriptor_pool.DescriptorPool()
    for file in files:
        pool.Add(file)
    return pool


def protobuf(application: Application) -> None:
    registry = application.registry
    pool = compile_protobuf()
    application.create("parcels")
    parcel = {"weights": {"box": 3}, "recipient": {"name": "Ada"}, "extras": {"fragile": True}, "note": "", "locker": 4}
    latest = {"auto.register.schemas": False, "use.latest.version": True}
    for name, value, conf in [
        ("Parcel", parcel, {}),
        ("Parcel.Scan", {"depot": "north"}, IN_HEADER),
        ("Letter", {"postage": "FIRST"}, {"auto.register.schemas": False}),
        ("Parcel", parcel, latest),
    ]:
        kind = message_factory.GetMessageClass(pool.FindMessageTypeByName(f"post.{name}"))
        message = json_format.ParseDict(value, kind())
        # With a client, the deserializer builds the writer's descriptor from the registry's.
        deserializer = ProtobufDeserializer(kind, schema_registry_client=registry())
        read = application.pass_through("parcels", ProtobufSerializer(kind, registry(), conf), message, deserializer)
        equal(json_format.MessageToDict(read), value)
    equal(registry().get_versions("parcels-value"), [1])

    # The serializer has sent descriptors. The files' text is the same schema, also in another subject.
    stored = registry().get_latest_version("parcels-value")
    references = [SchemaReference("common/customer.proto", "common/customer.proto", 1)]
    text = Schema((SOURCES / "delivery.proto").read_text(), "PROTOBUF", references)
    equal(registry().lookup_schema("parcels-value", text).schema_id, stored.schema_id)
    equal(registry().register_schema("returns-value", text), stored.schema_id)
    shown = stored.schema.schema_str
    assert shown.index("message Parcel") < shown.index("message Letter"), shown
    retyped = Schema(str(text.schema_str).replace("string depot", "double depot"), "PROTOBUF", references)
    refused(409, "depot", lambda: registry().register_schema("parcels-value", retyped))


def json_schema(application: Application) -> None:
    registry = application.registry
    application.create("notes")
    author = {"type": "object", "properties": {"name": {"type": "string"}}, "additionalProperties": False}
    registry().register_schema("author", Schema(json.dumps(author), "JSON"))
    references = [SchemaReference("author.json", "author", 1)]
    note: dict[str, Any] = {"title": "Note", "type": "object", "properties": {"by": {"$ref": "author.json"}}}
    value = {"by": {"name": "Ada"}}
    for conf in {}, IN_HEADER:
        serializer = JSONSerializer(Schema(json.dumps(note), "JSON", references), registry(), conf=conf)
        deserializer = JSONDeserializer(None, schema_registry_client=registry())
        equal(application.pass_through("notes", serializer, value, deserializer), value)
    note["properties"]["text"] = {"type": "string"}
    grown = Schema(json.dumps(note), "JSON", references)
    refused(409, "additionalProperties", lambda: registry().register_schema("notes-value", grown))
    author["properties"] = {"name": {"type": "string"}, "email": {"type": "string"}}
    equal(registry().test_compatibility_all_versions("author", Schema(json.dumps(author), "JSON")), True)


def administration(application: Application) -> None:
    registry = application.registry
    equal(sorted(registry().get_schema_types()), ["AVRO", "JSON", "PROTOBUF"])
    subject = "größe/1 +?"
    registered = registry().register_schema_full_response(subject, Schema('{"type": "bytes"}'))
    equal(registry().get_schema_by_guid(registered.guid).schema_str, '"bytes"')
    equal(registry().get_subjects(subject_prefix="grö"), [subject])
    registry().set_compatibility(subject, "FULL_TRANSITIVE")
    equal([registry().get_compatibility(subject), registry().get_compatibility()], ["FULL_TRANSITIVE", "BACKWARD"])
    equal(registry().update_mode(subject, "READONLY"), "READONLY")
    refused(42205, "", lambda: registry().register_schema(subject, Schema('"string"')))
    registry().delete_mode(subject)
    equal(registry().delete_subject(subject), [1])
    equal(registry().get_schema(registered.schema_id).schema_str, '"bytes"')
    equal([registry().get_subjects("grö", deleted) for deleted in (False, True)], [[], [subject]])
    refused(40401, "", lambda: registry().get_latest_version(subject))


def main(bootstrap: str, urls: str) -> None:
    application = Application(bootstrap, urls)
    for part in avro, protobuf, json_schema, administration:
        part(application)
    print("OK")


if __name__ == "__main__":
    main(*sys.argv[1:])
