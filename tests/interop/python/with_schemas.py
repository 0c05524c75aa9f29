"""Writes and reads records with Confluent's serializers.

with_schemas.py write BOOTSTRAP REGISTRY   fills the topics; REGISTRY mock:// prints what a registry would serve
with_schemas.py read BOOTSTRAP REGISTRY TOPIC...   prints each record's key and value as a line of JSON
"""

import io
import json
import sys
import tempfile
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.common.protobuf import _create_index_array
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.schema_registry.serde import SchemaId
from confluent_kafka.serialization import IntegerDeserializer, IntegerSerializer, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc

BY_TOPIC = {"subject.name.strategy.type": "TOPIC"}
IMPORTS = [
    "google/protobuf/descriptor.proto",
    "confluent/meta.proto",
    "confluent/type/decimal.proto",
    "google/type/date.proto",
    "google/type/money.proto",
]
NOTE = {"$schema": "http://json-schema.org/draft-07/schema#", "title": "Note", "type": "object", "required": ["text"]}
AMOUNT = [{"name": "cents", "type": "long"}, {"name": "tags", "type": {"type": "map", "values": "string"}}]
EVENTS = [{"type": "record", "name": name, "fields": AMOUNT} for name in ("Paid", "Refunded")]
PAYMENT = {"type": "record", "name": "Payment", "fields": [{"name": "event", "type": EVENTS}]}
USER = {"type": "record", "name": "User", "fields": [{"name": "name", "type": "string"}]}
# Avro's specification forbids this namespace and the second name.
LAX = {
    "type": "record",
    "name": "Row",
    "namespace": "db-1.shop",
    "fields": [
        {"name": "order_id", "type": "long"},
        {"name": "größe", "type": ["null", "string"], "default": None},
    ],
}


def compile_protobuf() -> None:
    """Adds shop.proto to the default pool, which has its imports."""
    pool = descriptor_pool.Default()
    imports = descriptor_pb2.FileDescriptorSet()
    for name in IMPORTS:
        pool.FindFileByName(name).CopyToProto(imports.file.add())
    with tempfile.TemporaryDirectory() as directory:
        given, compiled = Path(directory, "in"), Path(directory, "out")
        given.write_bytes(imports.SerializeToString())
        sources = Path(__file__).with_name("schemas")
        code = protoc.main(["protoc", f"-I{sources}", f"--descriptor_set_in={given}", f"-o{compiled}", "shop.proto"])
        assert code == 0
        pool.AddSerializedFile(
            descriptor_pb2.FileDescriptorSet.FromString(compiled.read_bytes()).file[0].SerializeToString()
        )


def message_class(name: str) -> Any:
    return message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(f"shop.{name}"))


def write(bootstrap: str, registry: Any, is_mock: bool) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})

    def send(topic: str, serializer: Any, value: Any, key_serializer: Any = None, key: Any = None) -> None:
        headers: list[Any] = []
        key_bytes = key_serializer and key_serializer(key, SerializationContext(topic, "key", headers))
        value_bytes = serializer(value, SerializationContext(topic, "value", headers))
        producer.produce(topic, value_bytes, key_bytes, headers=headers)

    def send_protobuf(topic: str, name: str, value: Any, settings: dict[str, Any]) -> None:
        kind = message_class(name)
        send(topic, ProtobufSerializer(kind, registry, settings), json_format.ParseDict(value, kind()))

    send_protobuf("payments", "Order.Payment", {"paid_by": "Ada"}, BY_TOPIC)
    invoice = {
        "total": {"currency_code": "EUR", "units": 12},
        "due": {"year": 2026, "month": 1, "day": 31},
        "rate": {"value": "Ew==", "scale": 2},
    }
    send_protobuf("invoices", "Invoice", invoice, BY_TOPIC)
    send("users", AvroSerializer(registry, json.dumps(USER), conf=BY_TOPIC), {"name": "Ada"}, IntegerSerializer(), 42)
    send("rows", AvroSerializer(registry, json.dumps(LAX), conf=BY_TOPIC), {"order_id": 7, "größe": "XL"})
    send("notes", JSONSerializer(json.dumps(NOTE), registry, conf=BY_TOPIC), {"text": "hi"})
    send("blobs", AvroSerializer(registry, '"bytes"', conf=BY_TOPIC), b"paid")
    refund = {"event": ("Refunded", {"cents": 5, "tags": {"z": "", "a": "Köln"}})}
    send("refunds", AvroSerializer(registry, json.dumps(PAYMENT), conf=BY_TOPIC), refund)
    by_record = {"subject.name.strategy.type": "RECORD"}
    send("events", AvroSerializer(registry, json.dumps(USER), conf=by_record), {"name": "Eve"})
    if is_mock:
        # Headers carry GUIDs, which only Confluent's registry has.
        # The deserializer refuses fewer than six bytes, even without a prefix.
        in_header = {**BY_TOPIC, "schema.id.serializer": header_schema_id_serializer}
        keys = AvroSerializer(registry, '"string"', conf=in_header)
        send("headed", AvroSerializer(registry, json.dumps(USER), conf=in_header), {"name": "Roberta"}, keys, "b")
        send_protobuf("headed-payments", "Order.Payment", {"paid_by": "Bob"}, in_header)
    assert producer.flush(60) == 0


def responses(registry: Any) -> dict[str, Any]:
    served = {}
    for subject in registry.get_subjects():
        latest = registry.get_latest_version(subject)
        body = {"id": latest.schema_id, "schema": latest.schema.schema_str, "schemaType": latest.schema.schema_type}
        served[f"/subjects/{subject}/versions/latest"] = body
        served[f"/schemas/ids/{latest.schema_id}"] = body
        served[f"/schemas/guids/{latest.guid}"] = body
    return served


def read(bootstrap: str, registry: Any, topic: str) -> None:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False})
    partition = TopicPartition(topic, 0, 0)
    consumer.assign([partition])
    for _ in range(consumer.get_watermark_offsets(partition, 60)[1]):
        record: Any = consumer.poll(60)
        context = SerializationContext(topic, "value", record.headers())
        if topic == "payments":
            # The deserializer takes the message from its class, and ignores the indexes.
            kind = message_class("Order.Payment")
            named = SchemaId("PROTOBUF")
            named.from_bytes(io.BytesIO(record.value()))
            assert named.message_indexes == _create_index_array(kind.DESCRIPTOR), named.message_indexes
            value: Any = json_format.MessageToDict(ProtobufDeserializer(kind, BY_TOPIC)(record.value(), context))
        elif topic == "notes":
            value = JSONDeserializer(None, schema_registry_client=registry, conf=BY_TOPIC)(record.value(), context)
        else:
            value = AvroDeserializer(registry, conf=BY_TOPIC)(record.value(), context)
        key = IntegerDeserializer()(record.key()) if topic == "users" else None
        print(json.dumps([key, value], ensure_ascii=False, separators=(",", ":"), default=bytes.decode))
    consumer.close()


def main(action: str, bootstrap: str, url: str, *topics: str) -> None:
    compile_protobuf()
    registry = SchemaRegistryClient.new_client({"url": url})
    is_mock = url.startswith("mock://")
    if action == "write":
        write(bootstrap, registry, is_mock)
        print(json.dumps(responses(registry) if is_mock else {}))
    for topic in topics:
        read(bootstrap, registry, topic)


if __name__ == "__main__":
    main(*sys.argv[1:])
