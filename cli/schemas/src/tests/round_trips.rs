//! Exports generated records as JSON lines, and imports them again. The bytes must be the same, or the import refused.

use bytes::Bytes;
use odradek_client::text::json::{self, RecordEncodings};
use odradek_common::Offset;
use odradek_common::time::Timestamp;
use odradek_formats::avro::{AvroSchema, AvroType, BytesLayout, TimeStyle};
use odradek_records::Record;
use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value as ProtoValue};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{Arc, avro, compile};
use crate::input::write_zigzag;
use crate::protobuf_schema::ProtobufSchema;
use crate::{
    ContentDecoder, ContentEncoder, RegistrySchemas, Schema, SchemaId, SchemaLanguage, SchemaSource, UnionStyle,
};

const FRAME: &[u8] = b"\0\0\0\0\x07";
/// Strings that could be taken for something else.
const TEXTS: [&str; 16] = [
    "",
    "A",
    "abcd",
    "YQ==",
    "12",
    "null",
    "NaN",
    "\"a\"",
    "{\"a\":1}",
    "2026-01-31",
    "2026-01-31T12:00:00Z",
    "@type",
    "value",
    "long",
    "Köln\r\n\0",
    "123e4567-e89b-12d3-a456-426614174000",
];
const PROTO: &str = r#"syntax = "proto3"; package shop; import "google/protobuf/any.proto";
    import "google/protobuf/duration.proto"; import "google/protobuf/field_mask.proto";
    import "google/protobuf/struct.proto"; import "google/protobuf/timestamp.proto";
    import "google/protobuf/wrappers.proto";
    message Paid { int64 cents = 1; } message Refunded { int64 cents = 1; }
    enum State { OPEN = 0; PAID = 1; }
    message All { int32 a = 1; uint32 b = 2; sint32 c = 3; sint64 d = 4; uint64 e = 5; fixed32 f = 6; fixed64 g = 7;
        sfixed32 h = 8; sfixed64 i = 9; float j = 10; double k = 11; bool l = 12; string snake_case = 13; bytes n = 14;
        State o = 300; optional int32 p = 16; repeated double q = 17; repeated State r = 18 [packed = false];
        repeated string s = 19; repeated All t = 20; map<string, int32> u = 21; map<sint64, Paid> v = 22;
        oneof event { Paid paid = 23; Refunded refunded = 24; string note = 25; }
        google.protobuf.Timestamp at = 26; google.protobuf.Duration span = 27; google.protobuf.Value any_value = 28;
        google.protobuf.Struct object = 29; google.protobuf.Int64Value wrapped = 30; google.protobuf.Any packed = 31;
        google.protobuf.FieldMask mask = 32; }"#;
const PROTO2: &str = r#"package shop; message All { required int32 a = 1 [default = 5]; repeated int64 b = 2;
    optional group Part = 3 { optional string c = 4; } repeated bool d = 5 [packed = true]; }"#;

/// Returns the line that exports `stored`, or `None` if it cannot be decoded.
fn export(schema: &Arc<Schema>, stored: &[u8]) -> Option<Vec<u8>> {
    let registry = RegistrySchemas { by_id: [(SchemaId::Number(7), Ok(schema.clone()))].into(), ..Default::default() };
    let decoder = ContentDecoder { unions: UnionStyle::Exact, ..Default::default() };
    let value = Some(Bytes::copy_from_slice(stored));
    let record = Record { offset: Offset(0), timestamp: Timestamp(0), sequence: -1, key: None, value, headers: vec![] };
    let content = decoder.decode(stored, None, std::iter::empty(), &registry).unwrap();
    let encodings = RecordEncodings { key: None, value: Some(decoder.stored_encoding(&content, &record, &registry)?) };
    let decoded = Record { value: content.into_decoded().map(Bytes::from), ..record };
    let mut line = Vec::new();
    json::write_decoded(&mut line, "t", 0, &decoded, &encodings).unwrap();
    Some(line)
}

fn import(schema: &Arc<Schema>, line: &[u8]) -> Result<Vec<u8>, crate::EncodeError> {
    let parsed = json::read(line).unwrap();
    let encoding = parsed.encodings.value.unwrap();
    let selected = encoding.name.as_deref().and_then(|name| schema.select(name).ok());
    let schema = selected.map_or_else(|| schema.clone(), Arc::new);
    let encoder = ContentEncoder::Schema { schema, id: encoding.schema_id, rivals: Vec::new() };
    encoder.encode_exported(&parsed.record.value.unwrap(), &encoding)
}

/// A serializer's record gets its bytes back. A damaged one may have several spellings, so it must keep its export.
fn check(schema: &Arc<Schema>, body: &[u8], rng: &mut SmallRng, source: &str) {
    let mut stored = [FRAME, body].concat();
    let line = export(schema, &stored).unwrap_or_else(|| panic!("{body:?} of {source}"));
    let imported = import(schema, &line).map_err(|error| error.to_string());
    assert_eq!(imported.as_ref(), Ok(&stored), "{} of {source}", String::from_utf8_lossy(&line));

    if !body.is_empty() {
        stored[FRAME.len() + rng.random_range(0..body.len())] = rng.random();
    }
    if let Some(line) = export(schema, &stored)
        && let Ok(imported) = import(schema, &line)
    {
        let again = export(schema, &imported).unwrap();
        assert_eq!(String::from_utf8_lossy(&again), String::from_utf8_lossy(&line), "{source}");
    }
}

fn text(rng: &mut SmallRng) -> &'static str {
    TEXTS[rng.random_range(0..TEXTS.len())]
}

fn long(rng: &mut SmallRng) -> i64 {
    rng.random::<i64>() >> rng.random_range(0..64_u32)
}

fn double(rng: &mut SmallRng) -> f64 {
    let any = f64::from_bits(rng.random());
    let choices = [5.0, 0.1, f64::NAN, f64::NEG_INFINITY, if any.is_nan() { 0.0 } else { any }];
    choices[rng.random_range(0..choices.len())]
}

/// Draws a type that is no union. Records have few field names, so that those of a union often have the same.
fn avro_branch(rng: &mut SmallRng, depth: usize) -> Value {
    let name = format!("shop.N{}", rng.random::<u32>());
    let logical =
        |kind: &str, logical: &str| json!({"type": kind, "logicalType": logical, "precision": 30, "scale": 2});
    match rng.random_range(0..if depth < 3 { 23_usize } else { 16 }) {
        kind @ 0..8 => json!(["null", "boolean", "int", "long", "float", "double", "string", "bytes"][kind]),
        8 => logical("int", "date"),
        9 => logical("long", "timestamp-millis"),
        10 => logical("long", "local-timestamp-nanos"),
        11 => logical("int", "time-millis"),
        12 => logical("bytes", "decimal"),
        13 => json!({"type": "fixed", "name": name, "size": 16, "logicalType": "uuid"}),
        14 => json!({"type": "fixed", "name": name, "size": 3}),
        15 => json!({"type": "enum", "name": name, "symbols": ["A", "abcd", "NaN"]}),
        16 => json!({"type": "array", "items": avro_type(rng, depth + 1)}),
        17 => json!({"type": "map", "values": avro_type(rng, depth + 1)}),
        _ => {
            let names = &["value", "long"][..rng.random_range(0..3_usize)];
            let fields = names.iter().map(|name| json!({"name": name, "type": avro_type(rng, depth + 1)}));
            json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)})
        }
    }
}

fn avro_type(rng: &mut SmallRng, depth: usize) -> Value {
    if rng.random() {
        return avro_branch(rng, depth);
    }
    let mut branches = Vec::from_iter((0..rng.random_range(1..6)).map(|_| avro_branch(rng, depth)));
    let mut seen = std::collections::BTreeSet::new();
    branches.retain(|branch| seen.insert(branch.get("name").or(branch.get("type")).unwrap_or(branch).to_string()));
    Value::Array(branches)
}

fn write_avro(avro: &AvroSchema, schema: &AvroType, rng: &mut SmallRng, out: &mut Vec<u8>) {
    let sized = |out: &mut Vec<u8>, bytes: &[u8]| {
        write_zigzag(out, bytes.len() as i64);
        out.extend(bytes);
    };
    match avro.resolve(schema) {
        AvroType::Boolean => out.push(rng.random_range(0..2)),
        AvroType::Int | AvroType::TimeMillis | AvroType::Time(_, TimeStyle::Date) => write_zigzag(out, long(rng) >> 32),
        AvroType::Long | AvroType::Time(..) => write_zigzag(out, long(rng)),
        AvroType::Float => out.extend((double(rng) as f32).to_le_bytes()),
        AvroType::Double => out.extend(double(rng).to_le_bytes()),
        AvroType::Bytes(BytesLayout::Fixed(size)) | AvroType::Uuid(BytesLayout::Fixed(size)) => {
            out.extend((0..*size).map(|_| rng.random::<u8>()));
        }
        AvroType::String | AvroType::Bytes(_) => sized(out, text(rng).as_bytes()),
        AvroType::Decimal { .. } => {
            let number = long(rng);
            let sign_bits = if number < 0 { number.leading_ones() } else { number.leading_zeros() };
            sized(out, &number.to_be_bytes()[(sign_bits as usize - 1) / 8..]);
        }
        AvroType::Enum(symbols) => write_zigzag(out, rng.random_range(0..symbols.len() as i64)),
        collection @ (AvroType::Array(inner) | AvroType::Map(inner)) => {
            let count = rng.random_range(0..3);
            if count > 0 {
                write_zigzag(out, count);
            }
            for _ in 0..count {
                if matches!(collection, AvroType::Map(_)) {
                    sized(out, text(rng).as_bytes());
                }
                write_avro(avro, inner, rng, out);
            }
            out.push(0);
        }
        AvroType::Union(branches) => {
            let index = rng.random_range(0..branches.len());
            write_zigzag(out, index as i64);
            write_avro(avro, &branches[index], rng, out);
        }
        AvroType::Record(record) => record.fields.iter().for_each(|field| write_avro(avro, &field.schema, rng, out)),
        _ => {}
    }
}

fn source(language: SchemaLanguage, text: &str) -> SchemaSource {
    SchemaSource { language, text: text.to_owned(), references: Vec::new() }
}

#[test]
fn avro_keeps_its_bytes() {
    for seed in 0..1500 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let text = avro_type(rng, 0).to_string();
        let parsed = AvroSchema::parse(&source(SchemaLanguage::Avro, &text)).unwrap();
        let schema = avro(&text);
        for _ in 0..10 {
            let mut body = Vec::new();
            write_avro(&parsed, &parsed.root, rng, &mut body);
            if matches!(parsed.root.layout(), Some(BytesLayout::Sized)) {
                // The length has one byte, which Confluent's format leaves out.
                body.remove(0);
            }
            check(&schema, &body, rng, &text);
        }
    }
}

fn proto_value(kind: &Kind, rng: &mut SmallRng, depth: usize) -> ProtoValue {
    match kind {
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ProtoValue::I32(long(rng) as i32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ProtoValue::I64(long(rng)),
        Kind::Uint32 | Kind::Fixed32 => ProtoValue::U32(long(rng) as u32),
        Kind::Uint64 | Kind::Fixed64 => ProtoValue::U64(long(rng) as u64),
        Kind::Float => ProtoValue::F32(double(rng) as f32),
        Kind::Double => ProtoValue::F64(double(rng)),
        Kind::Bool => ProtoValue::Bool(rng.random()),
        Kind::String => ProtoValue::String(text(rng).to_owned()),
        Kind::Bytes => ProtoValue::Bytes(text(rng).into()),
        Kind::Enum(names) if names.name() == "NullValue" => ProtoValue::EnumNumber(0),
        Kind::Enum(_) => ProtoValue::EnumNumber(rng.random_range(-1..3)),
        Kind::Message(message) => ProtoValue::Message(proto_message(message, rng, depth + 1)),
    }
}

fn proto_message(descriptor: &MessageDescriptor, rng: &mut SmallRng, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    if ["Timestamp", "Duration"].contains(&descriptor.name()) {
        let seconds = long(rng) >> 26;
        let sign = if descriptor.name() == "Duration" && seconds < 0 { -1 } else { 1 };
        message.set_field_by_number(1, ProtoValue::I64(seconds));
        message.set_field_by_number(2, ProtoValue::I32(sign * rng.random_range(0..1_000_000_000)));
        return message;
    }
    if descriptor.name() == "Value" {
        let field = descriptor.get_field(rng.random_range(1..if depth < 5 { 7 } else { 5 })).unwrap();
        let value = if field.number() == 2 {
            ProtoValue::F64(long(rng) as f64 / 8.0)
        } else {
            proto_value(&field.kind(), rng, depth)
        };
        message.set_field(&field, value);
        return message;
    }

    for field in descriptor.fields() {
        if !field.is_required() && (depth > 5 || rng.random_range(0..=depth + 1) > 0) {
            continue;
        }
        let value = match field.kind() {
            // This library shuffles the entries of a map, and unlike Google's leaves out their defaults.
            Kind::Message(entry) if field.is_map() => {
                let kinds = [entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind()];
                let [key, value] = kinds.each_ref().map(|kind| proto_value(kind, rng, depth));
                if key.is_default(&kinds[0]) || value.is_default(&kinds[1]) {
                    continue;
                }
                ProtoValue::Map([(key.into_map_key().unwrap(), value)].into())
            }
            kind if field.is_list() => {
                ProtoValue::List((0..rng.random_range(0..3)).map(|_| proto_value(&kind, rng, depth)).collect())
            }
            kind => proto_value(&kind, rng, depth),
        };
        message.set_field(&field, value);
    }
    message
}

#[test]
fn protobuf_keeps_its_bytes() {
    for (text, name, indexes) in
        [(PROTO, "All", &b"\x02\x04"[..]), (PROTO, "Refunded", b"\x02\x02"), (PROTO2, "All", b"\0")]
    {
        let schema = compile(SchemaLanguage::Protobuf, text, &[], None);
        let descriptor = ProtobufSchema::compile(&source(SchemaLanguage::Protobuf, text)).unwrap();
        let descriptor = descriptor.select(name).unwrap().message;
        for seed in 0..500 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let body = [indexes, &proto_message(&descriptor, rng, 0).encode_to_vec()].concat();
            check(&schema, &body, rng, name);
        }
    }
}

fn json_text(rng: &mut SmallRng, depth: usize) -> String {
    match rng.random_range(0..if depth < 3 { 5 } else { 3 }) {
        0 => json!(text(rng)).to_string(),
        1 => ["1.10", "1e999", "-0", r#""K\u00f6ln""#, "null", " true "][rng.random_range(0..6_usize)].to_owned(),
        2 => long(rng).to_string(),
        3 => format!("[{}, {}]\r\n", json_text(rng, depth + 1), json_text(rng, depth + 1)),
        _ => format!("{{\"z\": {},\n\"a\":{}}}", json_text(rng, depth + 1), json_text(rng, depth + 1)),
    }
}

#[test]
fn json_keeps_its_bytes_unless_it_breaks_its_schema() {
    let any = compile(SchemaLanguage::Json, "{}", &[], None);
    let objects = compile(SchemaLanguage::Json, r#"{"type": "object"}"#, &[], None);
    for seed in 0..1000 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let body = json_text(rng, 0);
        check(&any, body.as_bytes(), rng, "any JSON");
        let line = export(&objects, &[FRAME, body.as_bytes()].concat()).unwrap();
        assert_eq!(import(&objects, &line).is_ok(), body.starts_with('{'), "{body}");
    }
}
