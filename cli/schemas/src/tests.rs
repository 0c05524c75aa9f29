//! Decodes what the libraries encode, encodes it again, and feeds the decoders bombs and damaged data.

mod round_trips;

use std::borrow::Cow;
use std::sync::Arc;

use apache_avro::types::Value as AvroValue;
use apache_avro::writer::datum::GenericDatumWriter;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use super::output::{TOO_DEEP, TOO_LARGE};
use super::*;

const AVRO: &str = r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [
    {"name": "id", "type": "long"}, {"name": "note", "type": ["null", "string"], "default": null},
    {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}},
    {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
    {"name": "sizes", "type": {"type": "array", "items": "double"}},
    {"name": "next", "type": ["null", "Order"], "default": null}]}"#;
const PROTO: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "to.proto";
    message Order { uint64 id = 1; string note = 2; repeated sint64 sizes = 3; map<int32, string> tags = 4; To to = 5;
        google.protobuf.Timestamp at = 6; Order next = 7; State state = 8; message Line { bytes sku = 1; } }
    enum State { OPEN = 0; PAID = 1; }"#;

fn compile(language: SchemaLanguage, text: &str, references: &[(&str, &str)], message: Option<&str>) -> Arc<Schema> {
    let references = references.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    Arc::new(Schema::compile(&SchemaSource { language, text: text.to_owned(), references }, message).unwrap())
}

fn avro(text: &str) -> Arc<Schema> {
    compile(SchemaLanguage::Avro, text, &[], None)
}

fn proto(message: Option<&str>) -> Arc<Schema> {
    let to = [("to.proto", "\u{feff}syntax = \"proto3\";\r\nmessage To { string city = 1; }")];
    compile(SchemaLanguage::Protobuf, PROTO, &to, message)
}

fn read<'a>(decoder: &ContentDecoder, raw: &'a [u8], registry: &RegistrySchemas) -> Result<Content<'a>, MissingSchema> {
    decoder.decode(raw, None, std::iter::empty(), registry)
}

#[test]
fn avro_has_references_logical_types_and_clear_errors() {
    let to = r#"{"type": "enum", "name": "a.City", "symbols": ["BONN", "ULM"]}"#;
    let text = r#"{"type": "record", "name": "R", "fields": [
        {"name": "to", "type": {"type": "map", "values": "a.City"}},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
        {"name": "id", "type": {"type": "string", "logicalType": "uuid"}},
        {"name": "rate", "type": {"type": "fixed", "name": "F", "size": 4,
            "logicalType": "decimal", "precision": 6, "scale": 4}}]}"#;
    let schema = compile(SchemaLanguage::Avro, text, &[("a.City", to)], None);
    let json = r#"{"to":{"a":"ULM"},"day":"2026-01-31","id":"123e4567-e89b-12d3-a456-426614174000","rate":-0.0120}"#;
    assert_eq!(schema.decode(&schema.encode(json, None).unwrap()).as_deref(), Ok(json));
    for (old, new, problem) in [
        ("ULM", "ROM", "$.to.a must be one of BONN, ULM"),
        ("0.0120", "0.00001", "$.rate must be a number with at most 6 digits, 4 of them after the point"),
        (r#""day":"2026-01-31","#, "", "$.day is missing"),
        ("day", "dya", "$.dya is not a field of R"),
    ] {
        assert_eq!(schema.encode(&json.replace(old, new), None).unwrap_err().to_string(), problem);
    }
}

#[test]
fn a_value_of_a_union_may_name_its_branch() {
    let schema = avro(
        r#"["null", "string", "long", "double", "bytes", {"type": "map", "values": "int"},
        {"type": "record", "name": "a.R", "fields": [{"name": "n", "type": ["null", "int"]}]}]"#,
    );
    for (json, bytes) in [
        (r#"{"string": "hi"}"#, &b"\x02\x04hi"[..]),
        (r#"{"double": 0.5}"#, b"\x06\0\0\0\0\0\0\xe0\x3f"),
        (r#"{"bytes": "\u00ffa"}"#, b"\x08\x04\xffa"),
        (r#"{"map": {"k": 1}}"#, b"\x0a\x02\x02k\x02\0"),
        (r#"{"a.R": {"n": {"int": 1}}}"#, b"\x0c\x02\x02"),
        (r#"{"R": {"n": null}}"#, b"\x0c\0"),
        // The decoder shows a map like this.
        (r#"{"long": 1}"#, b"\x0a\x02\x08long\x02\0"),
    ] {
        assert_eq!(schema.encode(json, None).unwrap(), bytes, "{json}");
    }
    assert_eq!(schema.encode(r#"{"string": true}"#, None).unwrap_err().to_string(), "$ must be a string");
}

#[test]
fn a_value_that_fits_two_branches_must_name_one() {
    let record = |name| json!({"type": "record", "name": name, "fields": [{"name": "sign", "type": "bytes"}]});
    let date = json!({"type": "int", "logicalType": "date"});
    let schema = avro(&json!([record("a.Paid"), record("a.Refunded"), "string", "bytes", date, "long"]).to_string());
    let refunded = r#"{"@type":"a.Refunded","sign":"YQ=="}"#;
    assert_eq!(schema.decode(b"\x02\x02a").as_deref(), Ok(refunded));
    assert_eq!(schema.encode(refunded, None).unwrap(), b"\x02\x02a");
    assert_eq!(schema.decode(b"\x06\x02a").as_deref(), Ok(r#""YQ==""#));
    for (json, problem) in [
        (r#"{"sign": ""}"#, r#"$ fits both a.Paid and a.Refunded; name its branch, as in {"@type": "a.Paid", …}"#),
        (r#""YQ==""#, "$ fits both string and bytes"),
        ("5", "$ fits both int and long"),
        (r#"{"@type": "Payed", "sign": ""}"#, "$.@type must be one of a.Paid, a.Refunded"),
        (r#"{"@type": "Paid", "sign": "", "sign": ""}"#, "$.sign must be given only once"),
    ] {
        let found = schema.encode(json, None).unwrap_err().to_string();
        assert!(found.starts_with(problem), "{found}");
    }
}

#[test]
fn protobuf_accepts_its_json_mapping() {
    let text = r#"syntax = "proto3"; import "google/protobuf/field_mask.proto"; import "google/protobuf/timestamp.proto";
        message M { int64 big_id = 1; bytes b = 2; google.protobuf.FieldMask m = 3; google.protobuf.Timestamp at = 4;
        oneof o { int32 x = 5; int32 y = 6; } map<bool, int32> flags = 7; }"#;
    let schema = compile(SchemaLanguage::Protobuf, text, &[], None);
    for (json, bytes) in [
        (r#"{"b": "_w", "bigId": "5"}"#, &b"\x08\x05\x12\x01\xff"[..]),
        (r#"{"big_id": 1e1, "at": null, "x": null, "y": 0}"#, b"\x08\x0a\x30\0"),
        (r#"{"m": "a,b"}"#, b"\x1a\x06\x0a\x01a\x0a\x01b"),
        (r#"{"at": "9999-12-31T23:59:59Z"}"#, b"\x22\x07\x08\xff\x82\xd1\xff\xaf\x07"),
        (r#"{"flags": {"true": 1, "false": 0}}"#, b"\x3a\x04\x08\x01\x10\x01\x3a\x04\x08\0\x10\0"),
    ] {
        assert_eq!(schema.encode(json, None).unwrap(), bytes, "{json}");
    }
    for (json, problem) in [
        (r#"{"x": 1, "y": 2}"#, "$.y must be the only value of its field or oneof"),
        (r#"{"big_id": 1, "bigId": 2}"#, "$.big_id must be the only value"),
        (r#"{"at": 1769860800}"#, "$.at must be a valid Timestamp"),
        (r#"{"9": 1}"#, "$.9 is not a field of M"),
        (r#"{"x": 1} 2"#, "trailing characters"),
    ] {
        let found = schema.encode(json, None).unwrap_err().to_string();
        assert!(found.starts_with(problem), "{found}");
    }
}

#[test]
fn bytes_in_a_default_have_one_character_each() {
    let schema = avro(
        r#"{"type": "record", "name": "R", "fields": [{"name": "a", "type": ["bytes", "null"], "default": "abcd"},
        {"name": "b", "type": {"type": "array", "items": "bytes"}, "default": ["abcd"]}, {"name": "c", "type": "bytes"}]}"#,
    );
    assert_eq!(schema.encode(r#"{"c": "YQ=="}"#, None).unwrap(), b"\0\x08abcd\x02\x08abcd\0\x02a");
}

#[test]
fn a_number_takes_a_branch_that_holds_it() {
    let schema = avro(r#"["null", "float", "double", "long"]"#);
    for (json, index) in [("0.10", 1), ("0.1234567890123", 2), ("1e300", 2), ("16777217", 2), ("9007199254740993", 3)] {
        assert_eq!(schema.encode(json, None).unwrap()[0], 2 * index, "{json}");
    }
    let problem = avro(r#""float""#).encode("1e300", None).unwrap_err().to_string();
    assert_eq!(problem, "$ must be a number between -3.4e38 and 3.4e38");
}

#[test]
fn a_mistyped_object_is_no_string() {
    let mixed = avro(r#"["string", {"type": "map", "values": "int"}]"#);
    assert_eq!(["plain", r#"{"a": 1"#].map(|text| mixed.may_be_string(text)), [true, false]);
    assert!(avro(r#"["null", "string"]"#).may_be_string(r#"{"a": 1"#));
}

#[test]
fn a_required_field_of_protobuf_must_be_set() {
    let schema = compile(SchemaLanguage::Protobuf, "message M { required int32 a = 1; repeated M m = 2; }", &[], None);
    assert_eq!(schema.encode(r#"{"a": 0}"#, None).unwrap(), b"\x08\0");
    for (json, problem) in [("{}", "$.a is missing"), (r#"{"a": 1, "m": [{"a": 1}, {}]}"#, "$.m[1].a is missing")] {
        assert_eq!(schema.encode(json, None).unwrap_err().to_string(), problem);
    }
}

#[test]
fn a_timestamp_in_a_coarser_unit_is_refused() {
    for (logical, number, remedy) in [
        ("timestamp-millis", 1_769_860_800_i64, "seconds, multiply it by 1000,"),
        ("local-timestamp-millis", 1_769_860_800, "seconds, multiply it by 1000,"),
        ("timestamp-micros", 1_769_860_800, "seconds, multiply it by 1000000,"),
        ("timestamp-micros", 1_769_860_800_000, "milliseconds, multiply it by 1000,"),
        ("local-timestamp-nanos", 1_769_860_800_000_000, "microseconds, multiply it by 1000,"),
    ] {
        let schema = avro(&format!(
            r#"{{"type": "record", "name": "R", "fields": [{{"name": "at", "default": {number},
            "type": [{{"type": "long", "logicalType": "{logical}"}}, "null"]}}]}}"#
        ));
        let encode = |at: &str| schema.encode(&format!(r#"{{"at": {at}}}"#), None).map_err(|error| error.to_string());
        let problem = encode(&number.to_string()).unwrap_err();
        assert!(problem.contains(&format!("if it counts {remedy}")), "{problem}");
        assert_eq!(encode(&format!(r#"{{"long": {number}}}"#)).unwrap_err(), problem);
        // The message ends with the string that means this number.
        assert_eq!(encode(problem.rsplit(' ').next().unwrap()).unwrap(), schema.encode("{}", None).unwrap());
        for harmless in ["0", "-1769860800", "86400000", "1769860800000000000"] {
            encode(harmless).unwrap();
        }
    }
}

#[test]
fn the_framing_selects_the_schema_and_the_message() {
    let encoded = proto(Some("Order.Line")).encode(r#"{"sku": "YQ=="}"#, Some(7)).unwrap();
    let raw = b"\0\0\0\0\x07\x04\0\x02\x0a\x01a";
    assert_eq!(encoded, raw);
    let decoder = ContentDecoder::default();
    let mut registry = RegistrySchemas::default();
    assert_eq!(
        read(&decoder, raw, &registry).unwrap().problem,
        Some(DecodeProblem::NoRegistry { id: SchemaId::Number(7) })
    );
    let guessing = ContentDecoder { format: ContentFormat::Protobuf, ..Default::default() };
    assert_eq!(read(&guessing, raw, &registry).unwrap().readable(), br#"{"1":"a"}"#);
    let of_file = ContentDecoder { schema: Some(proto(None)), ..Default::default() };
    assert_eq!(read(&of_file, raw, &registry).unwrap().readable(), br#"{"sku":"YQ=="}"#);
    registry.others = OtherSchemas::Request;
    assert_eq!(read(&decoder, raw, &registry).err(), Some(MissingSchema::Id(SchemaId::Number(7))));
    registry.by_id.insert(SchemaId::Number(7), Ok(proto(None)));
    assert_eq!(read(&decoder, raw, &registry).unwrap().readable(), br#"{"sku":"YQ=="}"#);
}

#[test]
fn a_message_after_a_map_is_found_by_both_counts() {
    let declared = "message O { map<string, string> m = 1; message A { string a = 1; } message B { string b = 2; } }";
    // Confluent's registry prints a descriptor like this.
    let printed = "message O { repeated .O.MEntry m = 1; message MEntry { option map_entry = true; string key = 1;
        string value = 2; } message A { string a = 1; } message B { string b = 2; } }";
    for text in [declared, printed] {
        let schema = compile(SchemaLanguage::Protobuf, &format!("syntax = \"proto3\"; {text}"), &[], None);
        let decoder = ContentDecoder { schema: Some(schema), ..Default::default() };
        for (index, data, json) in [
            (1, &b"\x0a\x01x"[..], r#"{"a":"x"}"#),
            (1, b"", r#"{"a":""}"#),
            (2, b"\x12\x01x", r#"{"b":"x"}"#),
            (0, b"\x0a\x01x", r#"{"a":"x"}"#),
            (1, b"\x12\x01x", r#"{"b":"x"}"#),
        ] {
            let raw = [&[0, 0, 0, 0, 1, 4, 0, 2 * index], data].concat();
            let content = read(&decoder, &raw, &RegistrySchemas::default()).unwrap();
            assert_eq!(content.display().1.as_deref(), Some(json), "{index} in {text}");
        }
    }
}

#[test]
fn avro_schemas_are_not_validated() {
    let schema = avro(
        r#"/* a "comment" */ {"type": "record", "name": "1st-row", "namespace": "db-1", "doc": 5, "fields": [ // another
        {"name": "a//b \"c", "type": "string", "default": null},
        {"name": "state", "type": {"type": "enum", "name": "S", "symbols": ["in-use", "2"], "default": "none"}},
        {"name": "again", "type": {"type": "enum", "name": "S", "symbols": ["in-use", "2"]}},
        {"name": "at", "type": ["long", {"type": "long", "logicalType": "timestamp-millis"}, "null"], "default": null},
        {"name": "odd", "type": {"type": "int", "logicalType": 7}, "order": "any"},
        {"name": "named", "type": {"type": "db-1.S"}}]}"#,
    );
    let json = r#"{"a//b \"c":"x","state":"2","again":"in-use","at":"1970-01-01T00:00:00.001Z","odd":1,"named":"2"}"#;
    let bytes = b"\x02x\x02\0\x02\x02\x02\x02";
    assert_eq!((schema.decode(bytes).as_deref(), &schema.encode(json, None).unwrap()[..]), (Ok(json), &bytes[..]));
    assert_eq!(schema.encode("{}", None).unwrap_err().to_string(), r#"$.a//b "c is missing"#);
    for (text, problem) in [
        (r#"{"type": "record", "name": "R"}"#, r#"R lacks a valid "fields""#),
        (r#"{"type": "array", "items": "Absent"}"#, "the type Absent is not defined"),
        (r#"["null", {"type": ["int"]}]"#, "a union contains a union"),
    ] {
        let source = SchemaSource { language: SchemaLanguage::Avro, text: text.to_owned(), references: Vec::new() };
        assert_eq!(Schema::compile(&source, None).err().map(|error| error.to_string()).as_deref(), Some(problem));
    }
}

#[test]
fn a_key_is_an_integer_unless_it_is_text_or_a_schema_decodes_it() {
    let decoder = ContentDecoder { part: RecordPart::Key, ..Default::default() };
    let mut registry = RegistrySchemas { others: OtherSchemas::Request, ..Default::default() };
    registry.by_id.insert(SchemaId::Number(1), Ok(avro(r#""string""#)));
    let unknown = b"\0\0\0\0\x02\0\0\0";
    assert_eq!(read(&decoder, unknown, &registry).err(), Some(MissingSchema::Id(SchemaId::Number(2))));
    // A refusal does not show that the schema is absent.
    registry.by_id.insert(SchemaId::Number(2), Err("forbidden".into()));
    assert_eq!(read(&decoder, unknown, &registry).unwrap().named_schema(), Some(SchemaId::Number(2)));
    registry.absent.insert(SchemaId::Number(2));
    assert_eq!(read(&decoder, unknown, &registry).unwrap().readable(), b"33554432");
    registry.by_id.remove(&SchemaId::Number(2));
    // Integer keys must not use up the requests that values need.
    registry.failures = 4;
    for (raw, text) in [
        (&b"\0\0\0\x2a"[..], "42"),
        (b"\xff\xff\xff\xfe", "-2"),
        (b"\x01\0\0\0", "16777216"),
        (b"user", "user"),
        (b"\0\0\0\0\x01\x04ab", "ab"),
        (b"\0\0\0\0\x01\0\0\0", "16777216"),
        (unknown, "33554432"),
    ] {
        assert_eq!(read(&decoder, raw, &registry).unwrap().readable(), text.as_bytes());
    }

    // These bytes are both 17064290 and "ab", so a search finds them as either.
    for sought in ["17064290", "ab"] {
        let decoder = decoder.clone().seeking(Some(sought.as_bytes()));
        assert_eq!(read(&decoder, b"\0\0\0\0\x01\x04ab", &registry).unwrap().readable(), sought.as_bytes());
        assert_eq!(read(&decoder, b"\0\0\0\0\x01\x04cd", &registry).unwrap().readable(), b"cd");
    }
}

#[test]
fn a_decimal_may_be_wider_than_any_integer() {
    let schema = avro(r#"{"type": "bytes", "logicalType": "decimal", "precision": 76, "scale": 38}"#);
    let nines = "9".repeat(38);
    for json in [format!("{nines}.{nines}"), format!("-{nines}.{nines}"), format!("12.{:0<38}", 5)] {
        assert_eq!(schema.decode(&schema.encode(&json, None).unwrap()), Ok(json));
    }
    let problem = schema.encode(&format!("1{nines}"), None).unwrap_err().to_string();
    assert!(problem.contains("at most 76 digits"), "{problem}");

    let whole = avro(r#"{"type": "bytes", "logicalType": "decimal", "precision": 3}"#);
    for (json, bytes) in [("0", &b"\x02\0"[..]), ("128", b"\x04\0\x80"), ("-128", b"\x02\x80"), ("-1", b"\x02\xff")] {
        assert_eq!(whole.encode(json, None).unwrap(), bytes, "{json}");
    }
}

#[test]
fn a_former_name_is_no_other_event_type() {
    let schema = avro(r#"{"type": "record", "name": "v2.Order", "aliases": ["v1.Order", "Cart"], "fields": []}"#);
    let names = ["v2.Order", "v1.Order", "v2.Cart", "v1.Cart", "v3.Order"];
    assert_eq!(names.map(|name| schema.is_other_than(name)), [false, false, false, true, true]);
}

#[test]
fn formats_are_recognised() {
    for (raw, format, text) in [
        (&b"{\"a\": 1.10}"[..], ContentFormat::Json, Some("{\"a\": 1.10}")),
        ("ܐ text".as_bytes(), ContentFormat::Text, Some("ܐ text")),
        (
            b"\x82\x01\xd6\xff\0\0\0\x01\xa1b\xc4\x01a",
            ContentFormat::MessagePack,
            Some(r#"{"1":"1970-01-01T00:00:01Z","b":"YQ=="}"#),
        ),
        (b"\x82\x01", ContentFormat::Bytes, None),
        (b"\0\0\0\0\0\0\0\x05", ContentFormat::Bytes, None),
    ] {
        let content = read(&ContentDecoder::default(), raw, &RegistrySchemas::default()).unwrap();
        assert_eq!((content.display(), &content.problem), ((format, text.map(Cow::from)), &None));
    }
}

#[test]
fn bombs_are_refused() {
    let huge = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f";
    assert_eq!(avro(r#"{"type": "array", "items": "null"}"#).decode(huge), Err(TOO_LARGE));
    assert_eq!(avro(r#""bytes""#).decode(huge), Err(input::TRUNCATED));
    assert_eq!(
        avro(r#"{"type": "record", "name": "R", "fields": [{"name": "r", "type": "R"}]}"#).decode(b""),
        Err(TOO_DEEP)
    );
    assert_eq!(message_pack::decode(&[0x91; 100_000]), Err(TOO_DEEP));
    assert_eq!(message_pack::decode(b"\xdd\xff\xff\xff\xff"), Err(input::TRUNCATED));
    // Each map is the key of the next, whose escapes double.
    assert_eq!(message_pack::decode(&[vec![0x81; 60], vec![0; 61]].concat()), Err(TOO_LARGE));
    assert_eq!(protobuf::decode(None, &[0x0b; 100_000]), Err(TOO_DEEP));
    let nested = (0..1000).fold(Vec::new(), |inner, _| {
        let mut outer = Vec::new();
        prost::encoding::bytes::encode(7, &inner, &mut outer);
        outer
    });
    assert_eq!(proto(None).decode(&nested), Err(TOO_DEEP));
}

#[test]
fn indenting_keeps_strings_and_digits() {
    let expected = "{\n  \"a\\\"{\": [\n    1.10,\n    {}\n  ],\n  \"b\": []\n}";
    assert_eq!(indented(r#"{"a\"{" : [1.10,{ }],"b":[]}"#, 100), (expected.to_owned(), true));
    assert!(!indented(&"[".repeat(1000), 100).1);
}

fn json_values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        "(?s).{0,40}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 40, 20, |inner| {
        let object = prop::collection::btree_map(".{0,4}", inner.clone(), 0..20);
        prop_oneof![prop::collection::vec(inner, 0..20).prop_map(Value::from), object.prop_map(Value::from_iter)]
    })
}

fn packed(json: &Value) -> rmpv::Value {
    match json {
        Value::Null => rmpv::Value::Nil,
        Value::Bool(truth) => (*truth).into(),
        Value::Number(number) => number.as_i64().map_or_else(|| number.as_u64().unwrap().into(), Into::into),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => rmpv::Value::Array(items.iter().map(packed).collect()),
        Value::Object(map) => rmpv::Value::Map(map.iter().map(|(name, v)| (name.as_str().into(), packed(v))).collect()),
    }
}

/// Damaged data yields valid JSON or an error.
fn check_damaged(bytes: &[u8], (at, byte): (usize, u8), decode: impl Fn(&[u8]) -> Result<String, Malformed>) {
    let at = at % bytes.len();
    let mut changed = bytes.to_vec();
    changed[at] = byte;
    for json in [decode(&changed), decode(&bytes[..at])].into_iter().flatten() {
        assert!(is_json(&json), "{json}");
    }
}

proptest! {
    #![proptest_config(Config { cases: 200, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn message_pack_of_the_library_is_decoded(value in json_values(), damage: (usize, u8)) {
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, &packed(&value)).unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(&message_pack::decode(&bytes).unwrap()).unwrap(), value);
        check_damaged(&bytes, damage, message_pack::decode);
    }

    #[test]
    fn avro_of_the_library_is_decoded_and_encoded(
        id: i64, note in "(?s).{0,20}", cents: i64, at: i64, sizes in prop::collection::vec(any::<f64>(), 0..4),
        damage: (usize, u8),
    ) {
        let sign_bits = if cents < 0 { cents.leading_ones() } else { cents.leading_zeros() };
        let fields = [
            ("id", AvroValue::Long(id)),
            ("note", AvroValue::Union(1, Box::new(note.clone().into()))),
            ("total", AvroValue::Bytes(cents.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec())),
            ("at", AvroValue::TimestampMillis(at >> (at & 31))),
            ("sizes", AvroValue::Array(sizes.into_iter().map(AvroValue::Double).collect())),
            ("next", AvroValue::Union(0, Box::new(AvroValue::Null))),
        ];
        let record = AvroValue::Record(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect());
        let parsed = apache_avro::Schema::parse_str(&AVRO.replace("\"decimal\"", "\"none\"")).unwrap();
        let bytes = GenericDatumWriter::builder(&parsed).build().unwrap().write_value_to_vec(record).unwrap();
        let (schema, sign, amount) = (avro(AVRO), if cents < 0 { "-" } else { "" }, cents.unsigned_abs());
        let json = schema.decode(&bytes).unwrap();
        let total = format!("\"total\":{sign}{}.{:02},", amount / 100, amount % 100);
        let value: Value = serde_json::from_str(&json).unwrap();
        prop_assert!(value["id"] == id && value["note"] == note && json.contains(&total), "{}", json);
        prop_assert_eq!(&schema.encode(&json, None).unwrap(), &bytes);
        check_damaged(&bytes, damage, |bytes| schema.decode(bytes));
    }

    #[test]
    fn protobuf_of_the_library_is_decoded(
        id: u64, note in "(?s).{0,20}", sizes in prop::collection::vec(any::<i64>(), 0..4), tag: i32,
        damage: (usize, u8),
    ) {
        static SCHEMA: std::sync::LazyLock<Arc<Schema>> = std::sync::LazyLock::new(|| proto(None));
        let value = json!({
            "id": id, "note": note, "sizes": sizes, "tags": {tag.to_string(): ""}, "to": {"city": "Köln"},
            "at": "2026-01-31T12:00:00.25Z", "state": if id % 2 == 0 { "OPEN" } else { "PAID" },
        });
        let bytes = SCHEMA.encode(&value.to_string(), None).unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(&SCHEMA.decode(&bytes).unwrap()).unwrap(), value);
        check_damaged(&bytes, damage, |bytes| SCHEMA.decode(bytes));
        check_damaged(&bytes, damage, |bytes| protobuf::decode(None, bytes));
    }
}
