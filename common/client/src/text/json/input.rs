//! Parses a JSON line into a record. A line that contradicts itself, as one may after an edit, is refused.
//!
//! JSON other than a string or null in a key, value or header is stored exactly as it was typed, because parsing would
//! round its numbers and sort its fields.
//!
//! The output of `kcat -J` is accepted too: `payload` is the value, `ts` is the timestamp, and headers alternate
//! between names and values.

use std::fmt;

use bytes::Bytes;
use odradek_common::time::Timestamp;
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::{RAW_FORMAT, RecordEncodings, StoredEncoding, hex_marker};
use crate::kafka::producer::ProducerRecord;
use crate::text::time;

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
    #[error("timestamp is {timestamp}, and timestamp_ms is {}; remove the one that is not meant", time::format(*milliseconds))]
    TwoTimes { timestamp: Box<RawValue>, milliseconds: i64 },
    #[error("the {field} is binary, and the line has lost {field}_hex, which holds it")]
    LostHex { field: &'static str },
    #[error("the value is null, but value_encoding describes one; remove that too if a tombstone is meant")]
    EncodedNull,
    #[error("{field} and {field}_hex are both given")]
    BothForms { field: &'static str },
    #[error("{field}_hex is not hexadecimal")]
    NoHex { field: &'static str },
    #[error("{field}: {error}")]
    NoText { field: &'static str, error: serde_json::Error },
}

/// A record to write, with what its line says about it.
#[derive(Debug, Default, PartialEq)]
pub struct ParsedLine {
    pub record: ProducerRecord,
    pub partition: Option<i32>,
    pub encodings: RecordEncodings,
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
    key_encoding: Option<StoredEncoding>,
    #[serde(default)]
    value_encoding: Option<StoredEncoding>,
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
    _topic: Option<IgnoredAny>,
    #[serde(default, rename = "offset")]
    _offset: Option<IgnoredAny>,
    #[serde(default, rename = "tstype")]
    _timestamp_type: Option<IgnoredAny>,
    #[serde(default, rename = "broker")]
    _broker: Option<IgnoredAny>,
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

pub fn read(line: &[u8]) -> Result<ParsedLine, JsonRecordError> {
    // Require an object, because serde would also accept an array of the field values.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(JsonRecordError::NoObject);
    }
    let input: InputRecord = serde_json::from_slice(line).map_err(JsonRecordError::Syntax)?;
    if input.value.is_none() && input.value_hex.is_none() {
        return Err(JsonRecordError::NoValue);
    }

    let timestamp = match (input.timestamp_ms, input.timestamp) {
        (milliseconds, None) => milliseconds,
        (None, Some(given)) => Some(time_of(&given).ok_or(JsonRecordError::NoTime(given))?),
        // Compare the text first, because a year after 9999 is printed but not parsed.
        (Some(milliseconds), Some(given))
            if given.get().trim_matches('"') == time::format(milliseconds) || time_of(&given) == Some(milliseconds) =>
        {
            Some(milliseconds)
        }
        (Some(milliseconds), Some(timestamp)) => return Err(JsonRecordError::TwoTimes { timestamp, milliseconds }),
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
    if record.value.is_none() && input.value_encoding.as_ref().is_some_and(|stored| stored.format != RAW_FORMAT) {
        return Err(JsonRecordError::EncodedNull);
    }
    let encodings = RecordEncodings { key: input.key_encoding, value: input.value_encoding };
    Ok(ParsedLine { record, partition: input.partition, encodings })
}

fn time_of(given: &RawValue) -> Option<i64> {
    let negative = given.get().parse().ok().filter(|number: &i64| *number < 0);
    negative.or_else(|| time::parse(given.get().trim_matches('"')))
}

/// Converts a JSON value or hexadecimal string to bytes. A JSON string yields its contents, null yields `None`, and any
/// other value yields its JSON text.
fn bytes(
    field: &'static str,
    value: Option<Box<RawValue>>,
    hex: Option<String>,
) -> Result<Option<Bytes>, JsonRecordError> {
    let is_marker = |json: &RawValue| {
        let text = json.get();
        text.starts_with('{')
            && text.len() < 64
            && text.split_ascii_whitespace().collect::<String>() == hex_marker(field)
    };
    match (value, hex) {
        (Some(json), None) if is_marker(&json) => Err(JsonRecordError::LostHex { field }),
        (Some(json), Some(_)) if !is_marker(&json) => Err(JsonRecordError::BothForms { field }),
        (_, Some(hex)) => {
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
