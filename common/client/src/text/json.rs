//! Converts records to and from JSON lines. `consume --output json` prints them, and `produce --format json` reads
//! them.
//!
//! UTF-8 data is written as a string (`"value": ...`), and other bytes as hexadecimal under another key (`"value_hex":
//! ...`). The line of such a record also has `"value": {"see": "value_hex"}`. Without it, a script that picks `value`
//! would get null, and turn the record into a tombstone.

mod input;

use std::io::{self, Write};

use bytes::Bytes;
use odradek_records::Record;
use serde::{Deserialize, Serialize};

pub use self::input::{JsonRecordError, ParsedLine, read};
use super::time;
use crate::kafka::producer::ProducerRecord;

/// The format that an export names for a key or value that has kept its bytes, although it or others of its topic are
/// encoded.
pub const RAW_FORMAT: &str = "raw";

/// How a key or value was stored before it was exported.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredEncoding {
    /// The name of the format, such as `Avro` or `int32`.
    pub format: String,
    /// The Avro type, the Protobuf message, or the title of the JSON Schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_guid: Option<String>,
    /// A hash of the schema, which is the same in every schema registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The ID of the cluster that the bytes come from, if they still have their schema ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// True if the text is a string without its quotes, even if it looks like JSON.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_string: bool,
}

/// The encodings of a record's key and value. A plain part has none.
#[derive(Debug, Default, PartialEq)]
pub struct RecordEncodings {
    pub key: Option<StoredEncoding>,
    pub value: Option<StoredEncoding>,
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

/// Writes a record whose key and value were stored in `encodings`.
pub fn write_decoded(
    out: &mut impl Write,
    topic: &str,
    partition: i32,
    record: &Record,
    encodings: &RecordEncodings,
) -> io::Result<()> {
    let timestamp = record.timestamp.0;
    write_after(out, r#"{"topic":"#, topic)?;
    write_after(out, r#","partition":"#, partition)?;
    write_after(out, r#","offset":"#, record.offset.0)?;
    write_after(out, r#","timestamp_ms":"#, timestamp)?;
    write_after(out, r#","timestamp":"#, (timestamp >= 0).then(|| time::format(timestamp)))?;

    for (name, bytes, encoding) in [("key", &record.key, &encodings.key), ("value", &record.value, &encodings.value)] {
        write_bytes(out, name, bytes.as_deref())?;
        if let Some(encoding) = encoding {
            out.write_all(b",\"")?;
            out.write_all(name.as_bytes())?;
            write_after(out, "_encoding\":", encoding)?;
        }
    }

    out.write_all(br#","headers":["#)?;
    for (position, header) in record.headers.iter().enumerate() {
        let prefix = if position == 0 { r#"{"name":"# } else { r#",{"name":"# };
        write_after(out, prefix, String::from_utf8_lossy(&header.key))?;
        write_bytes(out, "value", header.value.as_deref())?;
        out.write_all(b"}")?;
    }
    out.write_all(b"]}\n")
}

/// Writes a comma and the member `name`, or its marker and its hexadecimal form.
fn write_bytes(out: &mut impl Write, name: &str, bytes: Option<&[u8]>) -> io::Result<()> {
    out.write_all(b",\"")?;
    out.write_all(name.as_bytes())?;
    match bytes.map(str::from_utf8).transpose() {
        Ok(text) => write_after(out, "\":", text),
        Err(_) => write!(out, r#"":{},"{name}_hex":"{}""#, hex_marker(name), hex::encode(bytes.unwrap_or_default())),
    }
}

fn write_after(out: &mut impl Write, prefix: &str, value: impl Serialize) -> io::Result<()> {
    out.write_all(prefix.as_bytes())?;
    Ok(serde_json::to_writer(out, &value)?)
}

/// Returns the JSON that stands in for a binary key, value or header.
fn hex_marker(field: &str) -> String {
    format!(r#"{{"see":"{field}_hex"}}"#)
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

#[cfg(test)]
mod tests {
    use odradek_common::Offset;
    use odradek_common::time::Timestamp;

    use super::*;

    fn read(line: &[u8]) -> Result<(ProducerRecord, Option<i32>), JsonRecordError> {
        super::read(line).map(|parsed| (parsed.record, parsed.partition))
    }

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
        write_decoded(&mut out, "t", 3, &record, &RecordEncodings::default()).expect("written");
        assert_eq!(
            String::from_utf8_lossy(&out),
            "{\"topic\":\"t\",\"partition\":3,\"offset\":7,\"timestamp_ms\":1763793600250,\
             \"timestamp\":\"2025-11-22T06:40:00.250Z\",\"key\":\"k\",\
             \"value\":{\"see\":\"value_hex\"},\"value_hex\":\"ff00\",\
             \"headers\":[{\"name\":\"h\",\"value\":null},\
             {\"name\":\"h\",\"value\":{\"see\":\"value_hex\"},\"value_hex\":\"80\"}]}\n"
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
            (r#"{"value": "", "timestamp": 6, "timestamp_ms": 6}"#, None, some(""), Some(6)),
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
            (r#"{"key": "k", "value": {"see": "value_hex"}, "headers": []}"#, "has lost value_hex"),
            (r#"{"key": {"see": "key_hex"}, "value": "v"}"#, "has lost key_hex"),
            (r#"{"value": "v", "headers": {"h": {"see": "value_hex"}}}"#, "has lost value_hex"),
            (r#"{"value": "v", "timestamp": "2026-01-31T12:00:00Z", "timestamp_ms": 6}"#, "remove the one"),
            (r#"{"value": null, "value_encoding": {"format": "Avro"}}"#, "if a tombstone is meant"),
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
