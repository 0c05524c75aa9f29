//! Converts records to and from JSON lines. `consume --output json` prints them, and `produce --format json` reads
//! them.
//!
//! UTF-8 data is written as a string (`"value": ...`), and other bytes as hexadecimal under another key (`"value_hex":
//! ...`). JSON other than a string or null in a key, value or header is stored exactly as it was typed, because parsing
//! would round its numbers and sort its fields.
//!
//! The output of `kcat -J` is accepted too: `payload` is the value, `ts` is the timestamp, and headers alternate
//! between names and values.

use std::fmt;
use std::io::{self, Write};

use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_records::Record;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::time;
use crate::kafka::producer::ProducerRecord;

const EXAMPLE: &str = r#"it takes an object as {"key": "k", "value": "v", "headers": {"h": "x"}}"#;

/// The reason why a JSON line is not a valid record. In the variants, `field` is "key" or "value".
#[derive(Debug, thiserror::Error)]
pub enum JsonRecordError {
    #[error("{EXAMPLE}")]
    NoObject,
    #[error("{0}; {EXAMPLE}")]
    Syntax(serde_json::Error),
    #[error("there is no \"value\"; null makes a tombstone")]
    NoValue,
    #[error("the timestamp {0} is before 1970")]
    BeforeEpoch(i64),
    #[error("{0} is not a valid time; it takes seconds or milliseconds since 1970, or \"2026-01-31T12:00:00Z\"")]
    NoTime(Box<RawValue>),
    #[error("{field} and {field}_hex are both given")]
    BothForms { field: &'static str },
    #[error("{field}_hex is not hexadecimal")]
    NoHex { field: &'static str },
    #[error("{field}: {error}")]
    NoText { field: &'static str, error: serde_json::Error },
}

#[derive(Serialize)]
struct RecordLine<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp_ms: i64,
    timestamp: Option<String>,
    #[serde(flatten)]
    key: JsonField,
    #[serde(flatten)]
    value: JsonField,
    headers: Vec<JsonHeader>,
}

/// A record header in its JSON form.
#[derive(Serialize)]
pub struct JsonHeader {
    pub name: String,
    #[serde(flatten)]
    pub value: JsonField,
}

impl JsonHeader {
    pub fn new(header: &odradek_records::RecordHeader) -> Self {
        let name = String::from_utf8_lossy(&header.key).into_owned();
        Self { name, value: JsonField::value(header.value.clone()) }
    }
}

/// Bytes that are serialised as a string under `name` if they are UTF-8, and otherwise as hexadecimal under `hex_name`.
pub struct JsonField {
    name: &'static str,
    hex_name: &'static str,
    bytes: Option<Bytes>,
}

impl JsonField {
    pub fn key(bytes: Option<Bytes>) -> Self {
        Self { name: "key", hex_name: "key_hex", bytes }
    }

    pub fn value(bytes: Option<Bytes>) -> Self {
        Self { name: "value", hex_name: "value_hex", bytes }
    }

    pub fn bytes(&self) -> Option<&Bytes> {
        self.bytes.as_ref()
    }
}

impl Serialize for JsonField {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;
        let mut map = serializer.serialize_map(Some(1))?;
        match self.bytes.as_deref().map(|bytes| (bytes, std::str::from_utf8(bytes))) {
            None => map.serialize_entry(self.name, &None::<&str>)?,
            Some((_, Ok(text))) => map.serialize_entry(self.name, text)?,
            Some((bytes, Err(_))) => map.serialize_entry(self.hex_name, &hex::encode(bytes))?,
        }
        map.end()
    }
}

pub fn write(out: &mut impl Write, topic: &str, partition: i32, record: &Record) -> io::Result<()> {
    let timestamp = record.timestamp.0;
    let line = RecordLine {
        topic,
        partition,
        offset: record.offset.0,
        timestamp_ms: timestamp,
        timestamp: (timestamp >= 0).then(|| time::format(timestamp)),
        key: JsonField::key(record.key.clone()),
        value: JsonField::value(record.value.clone()),
        headers: record.headers.iter().map(JsonHeader::new).collect(),
    };
    serde_json::to_writer(&mut *out, &line)?;
    out.write_all(b"\n")
}

/// Returns the JSON line that `read` would parse into this record, without its timestamp. Returns `None` if the record
/// is larger than `bytes_max`.
pub fn line_of(record: &ProducerRecord, bytes_max: usize) -> Option<String> {
    #[derive(Serialize)]
    struct NewRecordLine {
        #[serde(flatten)]
        key: JsonField,
        #[serde(flatten)]
        value: JsonField,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        headers: Vec<JsonHeader>,
    }
    let record = Some(record).filter(|record| record.size() <= bytes_max)?.clone();
    let header = |(key, value)| JsonHeader::new(&odradek_records::RecordHeader { key, value });
    let headers = record.headers.into_iter().map(header).collect();
    let line = NewRecordLine { key: JsonField::key(record.key), value: JsonField::value(record.value), headers };
    serde_json::to_string(&line).ok()
}

/// One JSON line of input. An absent `value` is distinguished from null, which is a tombstone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InputRecord {
    #[serde(default)]
    key: Option<Box<RawValue>>,
    #[serde(default)]
    key_hex: Option<String>,
    #[serde(default, alias = "payload", deserialize_with = "present")]
    value: Option<Box<RawValue>>,
    #[serde(default)]
    value_hex: Option<String>,
    #[serde(default)]
    headers: Option<InputHeaders>,
    #[serde(default)]
    partition: Option<i32>,
    #[serde(default)]
    timestamp_ms: Option<i64>,
    #[serde(default, alias = "ts")]
    timestamp: Option<Box<RawValue>>,
    // These fields are accepted because `consume` and kcat print them, but they have no meaning for a new record.
    #[serde(default, rename = "topic")]
    _topic: Option<Value>,
    #[serde(default, rename = "offset")]
    _offset: Option<Value>,
    #[serde(default, rename = "tstype")]
    _timestamp_type: Option<Value>,
    #[serde(default, rename = "broker")]
    _broker: Option<Value>,
}

/// Headers parsed from a JSON list or object, in their original order. Names may repeat.
#[derive(Default)]
struct InputHeaders(Vec<InputHeader>);

impl<'de> Deserialize<'de> for InputHeaders {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for InputHeaders {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("headers as an object or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        while let Some(item) = list.next_element::<Box<RawValue>>()? {
            self.0.push(match serde_json::from_str::<String>(item.get()) {
                Ok(name) => {
                    let unpaired = || A::Error::custom(format!("the header {name} has no value after it"));
                    InputHeader { value: list.next_element()?.ok_or_else(unpaired)?, name, value_hex: None }
                }
                Err(_) => serde_json::from_str(item.get()).map_err(A::Error::custom)?,
            });
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = object.next_entry()? {
            self.0.push(InputHeader { name, value, value_hex: None });
        }
        Ok(self)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InputHeader {
    name: String,
    #[serde(default)]
    value: Option<Box<RawValue>>,
    #[serde(default)]
    value_hex: Option<String>,
}

fn present<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

/// Parses a JSON line into a record, and its partition if the line specifies one.
pub fn read(line: &[u8]) -> Result<(ProducerRecord, Option<i32>), JsonRecordError> {
    // Require an object, because serde would also accept an array of the field values.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(JsonRecordError::NoObject);
    }
    let input: InputRecord = serde_json::from_slice(line).map_err(JsonRecordError::Syntax)?;
    if input.value.is_none() && input.value_hex.is_none() {
        return Err(JsonRecordError::NoValue);
    }

    let timestamp = match (input.timestamp_ms, input.timestamp) {
        (Some(milliseconds), _) => Some(milliseconds),
        (None, None) => None,
        (None, Some(given)) => {
            let negative = given.get().parse().ok().filter(|number: &i64| *number < 0);
            let milliseconds = negative.or_else(|| time::parse(given.get().trim_matches('"')));
            Some(milliseconds.ok_or(JsonRecordError::NoTime(given))?)
        }
    };
    if let Some(negative) = timestamp.filter(|timestamp| *timestamp < Timestamp::NONE.0) {
        return Err(JsonRecordError::BeforeEpoch(negative));
    }

    let header = |header: InputHeader| Ok((Bytes::from(header.name), bytes("value", header.value, header.value_hex)?));
    let headers =
        input.headers.unwrap_or_default().0.into_iter().map(header).collect::<Result<_, JsonRecordError>>()?;
    let record = ProducerRecord {
        key: bytes("key", input.key, input.key_hex)?,
        value: bytes("value", input.value, input.value_hex)?,
        headers,
        timestamp: timestamp.map(Timestamp),
    };
    Ok((record, input.partition))
}

/// Converts a JSON value or hexadecimal string to bytes. A JSON string yields its contents, null yields `None`, and any
/// other value yields its JSON text.
fn bytes(
    field: &'static str,
    value: Option<Box<RawValue>>,
    hex: Option<String>,
) -> Result<Option<Bytes>, JsonRecordError> {
    match (value, hex) {
        (Some(_), Some(_)) => Err(JsonRecordError::BothForms { field }),
        (None, Some(hex)) => {
            hex::decode(hex).map(|bytes| Some(bytes.into())).map_err(|_| JsonRecordError::NoHex { field })
        }
        (None, None) => Ok(None),
        (Some(json), None) if json.get() == "null" => Ok(None),
        (Some(json), None) if json.get().starts_with('"') => {
            let text: String =
                serde_json::from_str(json.get()).map_err(|error| JsonRecordError::NoText { field, error })?;
            Ok(Some(text.into()))
        }
        (Some(json), None) => Ok(Some(Bytes::copy_from_slice(json.get().as_bytes()))),
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::Offset;

    use super::*;

    #[test]
    fn printed_records_can_be_read() {
        let header =
            |key: &str, value: Option<Bytes>| odradek_records::RecordHeader { key: key.to_owned().into(), value };
        let record = Record {
            offset: Offset(7),
            timestamp: Timestamp(1_763_793_600_250),
            sequence: -1,
            key: Some("k".into()),
            value: Some(vec![0xff, 0].into()),
            headers: vec![header("h", None), header("h", Some(vec![0x80].into()))],
        };
        let mut out = Vec::new();
        write(&mut out, "t", 3, &record).expect("written");
        assert_eq!(
            String::from_utf8_lossy(&out),
            "{\"topic\":\"t\",\"partition\":3,\"offset\":7,\"timestamp_ms\":1763793600250,\
             \"timestamp\":\"2025-11-22T06:40:00.250Z\",\"key\":\"k\",\"value_hex\":\"ff00\",\
             \"headers\":[{\"name\":\"h\",\"value\":null},{\"name\":\"h\",\"value_hex\":\"80\"}]}\n"
        );
        let headers = record.headers.iter().map(|header| (header.key.clone(), header.value.clone())).collect();
        let expected = ProducerRecord {
            key: record.key.clone(),
            value: record.value.clone(),
            headers,
            timestamp: Some(record.timestamp),
        };
        assert_eq!(read(&out).expect("read"), (expected, Some(3)));
    }

    #[test]
    fn lines_of_kcat_are_records() {
        let line = br#"{"topic":"t","partition":2,"offset":3,"tstype":"create","ts":1797602400000,"broker":1,
            "headers":["h","v","h",null],"key":"a","payload":"b"}"#;
        let expected = ProducerRecord {
            key: Some("a".into()),
            value: Some("b".into()),
            headers: vec![("h".into(), Some("v".into())), ("h".into(), None)],
            timestamp: Some(Timestamp(1_797_602_400_000)),
        };
        assert_eq!(read(line).expect("read"), (expected, Some(2)));
    }

    #[test]
    fn lines_of_json_are_records() {
        let some = |text: &str| Some(Bytes::from(text.to_owned()));
        for (line, key, value, timestamp) in [
            (r#"{"value": "v"}"#, None, some("v"), None),
            (r#"{"key": "k", "value": null}"#, some("k"), None, None),
            (r#"{"key": 5, "value": {"a": [1]}}"#, some("5"), some(r#"{"a": [1]}"#), None),
            (r#"{"key": 1.10, "value": 1e999 }"#, some("1.10"), some("1e999"), None),
            (r#"{"value": "\u00f6", "timestamp_ms": -1}"#, None, some("ö"), Some(-1)),
            (r#"{"value_hex": "6F6f", "timestamp": "1970-01-02"}"#, None, some("oo"), Some(86_400_000)),
            (r#"{"value": "", "timestamp": 1797602400}"#, None, some(""), Some(1_797_602_400_000)),
            (r#"{"value": "", "timestamp": "1797602400"}"#, None, some(""), Some(1_797_602_400_000)),
            (r#"{"value": "", "timestamp": 1797602400.2504}"#, None, some(""), Some(1_797_602_400_250)),
            (r#"{"value": "", "timestamp_ms": 1797602400}"#, None, some(""), Some(1_797_602_400)),
            (r#"{"payload": null, "timestamp": null}"#, None, None, None),
            (r#"{"value": "", "timestamp": 5, "timestamp_ms": 6}"#, None, some(""), Some(6)),
        ] {
            let timestamp = timestamp.map(Timestamp);
            let expected = ProducerRecord { key, value, headers: Vec::new(), timestamp };
            assert_eq!(read(line.as_bytes()).expect(line), (expected, None), "{line}");
        }
        let (record, partition) =
            read(br#"{"value": "v", "headers": {"b": 1.0, "a": "1", "b": null}, "partition": 2}"#).expect("read");
        assert_eq!(record.headers, [("b".into(), some("1.0")), ("a".into(), some("1")), ("b".into(), None)]);
        assert_eq!(partition, Some(2));
        for (wrong, words) in [
            ("v", "it takes an object"),
            ("[]", "it takes an object"),
            (r#"{"key": "k"}"#, "tombstone"),
            (r#"{"value": "v", "vaule": 1}"#, "vaule"),
            (r#"{"value": "v", "value_hex": "00"}"#, "both"),
            (r#"{"value": "v", "payload": "w"}"#, "duplicate"),
            (r#"{"value": "v", "headers": ["h"]}"#, "h has no value"),
            (r#"{"payload": null, "payload_error": "no schema"}"#, "payload_error"),
            (r#"{"value_hex": "0"}"#, "hexadecimal"),
            (r#"{"value": "v", "timestamp": "soon"}"#, "not a valid time"),
            (r#"{"value": "v", "timestamp_ms": -5}"#, "before 1970"),
        ] {
            let problem = read(wrong.as_bytes()).expect_err(wrong).to_string();
            assert!(problem.contains(words), "{wrong}: {problem}");
        }
    }
}
