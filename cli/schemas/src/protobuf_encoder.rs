//! Encodes JSON in Protobuf's wire format. It accepts Protobuf's JSON mapping, and the form that the `protobuf` decoder
//! produces.
//!
//! The bytes are those of Google's libraries: fields in the order of their numbers, and map entries in the given order,
//! each with its key and its value.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use prost_reflect::{DynamicMessage, Kind};

use super::input::write_zigzag;
use super::output::timestamp;
use super::protobuf_layout::{FieldLayout, FieldShape, JsonForm, MessageType, packed_wire_type};
use super::{EncodeError, NESTING_MAX, json_input};

const LENGTH_DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const SECOND_NANOSECONDS: i128 = 1_000_000_000;

type Encoded = Result<(), EncodeError>;

pub fn encode(message: MessageType<'_>, json: &str, out: &mut Vec<u8>) -> Encoded {
    ProtobufEncoder { out, depth: 0 }.message(message, json)
}

struct ProtobufEncoder<'a> {
    out: &'a mut Vec<u8>,
    depth: usize,
}

impl ProtobufEncoder<'_> {
    fn message(&mut self, message: MessageType<'_>, json: &str) -> Encoded {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(EncodeError::TooLarge);
        }
        match message.layout.form {
            JsonForm::Object => self.object(message, json)?,
            JsonForm::Wrapper => self.field(message, &message.layout.fields[0], json)?,
            JsonForm::Timestamp => match epoch_nanoseconds(json) {
                Some(time) => self.seconds(time.div_euclid(SECOND_NANOSECONDS), time.rem_euclid(SECOND_NANOSECONDS))?,
                None => self.by_library(message, json)?,
            },
            JsonForm::Duration => {
                let length = json_input::string(json).and_then(|text| duration_nanoseconds(&text));
                let length = length.ok_or_else(|| EncodeError::mismatch(r#"a duration such as "1.5s""#))?;
                self.seconds(length / SECOND_NANOSECONDS, length % SECOND_NANOSECONDS)?;
            }
            JsonForm::Value => {
                let number = match json.as_bytes().first() {
                    Some(b'n') => 1,
                    Some(b'"') => 3,
                    Some(b't' | b'f') => 4,
                    Some(b'{') => 5,
                    Some(b'[') => 6,
                    _ => 2,
                };
                let field = message.field(number).ok_or_else(|| EncodeError::mismatch("a value of another type"))?;
                self.field(message, field, json)?;
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn object(&mut self, message: MessageType<'_>, json: &str) -> Encoded {
        let layout = message.layout;
        let Some(members) = json_input::members(json) else {
            let is_mask = layout.descriptor.full_name() == "google.protobuf.FieldMask";
            return if is_mask { self.by_library(message, json) } else { Err(EncodeError::mismatch("an object")) };
        };

        // Members usually come in the order of the fields, which saves looking up their names.
        let mut given = Vec::with_capacity(members.len());
        let mut next = 0;
        for (name, value) in &members {
            let is_next = layout.fields.get(next).is_some_and(|field| field.name == **name);
            let Some(index) = (if is_next { Some(next) } else { layout.by_name.get(&**name).copied() }) else {
                if layout.descriptor.full_name() == "google.protobuf.Any" {
                    return self.by_library(message, json);
                }
                return Err(EncodeError::unknown_field(name, layout.descriptor.name()));
            };
            next = index + 1;
            if *value != "null" || takes_null(message, &layout.fields[index]) {
                given.push((index, *value));
            }
        }
        given.sort_by_key(|(index, _)| *index);

        let is_missing = |index: &&usize| given.binary_search_by_key(*index, |(index, _)| *index).is_err();
        if let Some(index) = layout.required.iter().find(is_missing) {
            return Err(EncodeError::missing_field(&layout.fields[*index].name));
        }

        // A reader would keep only the last of two values for one field or one `oneof`.
        let mut oneofs = std::collections::BTreeSet::new();
        let mut previous = None;
        for (index, value) in given {
            let field = &layout.fields[index];
            if previous.replace(index) == Some(index) || field.oneof.is_some_and(|oneof| !oneofs.insert(oneof)) {
                return Err(EncodeError::mismatch("the only value of its field or oneof").in_member(&field.name));
            }
            self.field(message, field, value).map_err(|error| error.in_member(&field.name))?;
        }
        Ok(())
    }

    fn field(&mut self, owner: MessageType<'_>, field: &FieldLayout, json: &str) -> Encoded {
        match (field.shape, owner.of(field)) {
            (FieldShape::Optional, _) => self.tagged(owner, field, json),
            (FieldShape::Implicit, _) => {
                let start = self.out.len();
                self.tagged(owner, field, json)?;
                // Each default is encoded as zeros, and is left out.
                let tag_bytes = encoded_len_varint(u64::from(field.number) << 3);
                if self.out[start + tag_bytes..].iter().all(|byte| *byte == 0) {
                    self.out.truncate(start);
                }
                Ok(())
            }
            (FieldShape::Map, Some(entry)) if let [key, value] = entry.layout.fields.as_slice() => {
                for (name, member) in json_input::members(json).ok_or_else(|| EncodeError::mismatch("an object"))? {
                    self.tag(field.number, LENGTH_DELIMITED);
                    let written = self.sized(|this| {
                        this.map_key(key, &name)?;
                        this.tagged(entry, value, member)
                    });
                    written.map_err(|error| error.in_member(&name))?;
                }
                Ok(())
            }
            (shape, _) => {
                let items = json_input::items(json).ok_or_else(|| EncodeError::mismatch("a list"))?;
                let is_packed = shape == FieldShape::PackedList && !items.is_empty();
                let write = |this: &mut Self| {
                    items.iter().enumerate().try_for_each(|(index, item)| {
                        let json = item.get();
                        let written =
                            if is_packed { this.scalar(&field.kind, json) } else { this.tagged(owner, field, json) };
                        written.map_err(|error| error.in_item(index))
                    })
                };
                if !is_packed {
                    return write(self);
                }
                self.tag(field.number, LENGTH_DELIMITED);
                self.sized(write)
            }
        }
    }

    /// Writes one value of `field`, with its tag.
    fn tagged(&mut self, owner: MessageType<'_>, field: &FieldLayout, json: &str) -> Encoded {
        match owner.of(field) {
            Some(message) if field.is_group => {
                self.tag(field.number, START_GROUP);
                self.message(message, json)?;
                self.tag(field.number, END_GROUP);
                Ok(())
            }
            Some(message) => {
                self.tag(field.number, LENGTH_DELIMITED);
                self.sized(|this| this.message(message, json))
            }
            None => {
                self.tag(field.number, packed_wire_type(&field.kind).unwrap_or(LENGTH_DELIMITED));
                self.scalar(&field.kind, json)
            }
        }
    }

    fn map_key(&mut self, key: &FieldLayout, name: &str) -> Encoded {
        self.tag(key.number, packed_wire_type(&key.kind).unwrap_or(LENGTH_DELIMITED));
        if !matches!(key.kind, Kind::String) {
            return self.scalar(&key.kind, name);
        }
        write_sized(self.out, name.as_bytes());
        Ok(())
    }

    fn scalar(&mut self, kind: &Kind, json: &str) -> Encoded {
        scalar(kind, json, self.out).ok_or_else(|| EncodeError::mismatch(description(kind)))
    }

    fn tag(&mut self, number: u32, wire_type: u64) {
        encode_varint(u64::from(number) << 3 | wire_type, self.out);
    }

    /// Precedes what `write` appends with its length.
    fn sized(&mut self, write: impl FnOnce(&mut Self) -> Encoded) -> Encoded {
        let start = self.out.len();
        write(self)?;
        let length = (self.out.len() - start) as u64;
        encode_varint(length, self.out);
        self.out[start..].rotate_right(encoded_len_varint(length));
        Ok(())
    }

    /// Writes the two fields of a `Timestamp` or a `Duration`.
    fn seconds(&mut self, seconds: i128, nanoseconds: i128) -> Encoded {
        for (number, value) in [(1, seconds), (2, nanoseconds)].into_iter().filter(|(_, value)| *value != 0) {
            self.tag(number, 0);
            encode_varint(i64::try_from(value).map_err(|_| EncodeError::TooLarge)? as u64, self.out);
        }
        Ok(())
    }

    /// Encodes the forms of the JSON mapping that the decoder does not produce: an `Any` with `@type`, a `FieldMask` as
    /// a string, and a time on the last day of the year 9999.
    fn by_library(&mut self, message: MessageType<'_>, json: &str) -> Encoded {
        let descriptor = &message.layout.descriptor;
        let parsed = DynamicMessage::deserialize(descriptor.clone(), &mut serde_json::Deserializer::from_str(json));
        let parsed =
            parsed.map_err(|error| EncodeError::mismatch(format!("a valid {}: {error}", descriptor.name())))?;
        self.out.extend(parsed.encode_to_vec());
        Ok(())
    }
}

/// Returns true if `null` is a value of `field`. Otherwise it means that the field is not set.
fn takes_null(owner: MessageType<'_>, field: &FieldLayout) -> bool {
    field.shape == FieldShape::Optional
        && (is_null_value(&field.kind) || owner.of(field).is_some_and(|message| message.layout.form == JsonForm::Value))
}

fn is_null_value(kind: &Kind) -> bool {
    kind.as_enum().is_some_and(|names| names.full_name() == "google.protobuf.NullValue")
}

fn scalar(kind: &Kind, json: &str, out: &mut Vec<u8>) -> Option<()> {
    let string = json_input::string(json);
    let text = string.as_deref().unwrap_or(json);
    let is_special = || ["NaN", "Infinity", "-Infinity"].contains(&text);
    match kind {
        Kind::Int32 => encode_varint(integer::<i32>(text)? as u64, out),
        Kind::Int64 => encode_varint(integer::<i64>(text)? as u64, out),
        Kind::Uint32 => encode_varint(integer::<u32>(text)?.into(), out),
        Kind::Uint64 => encode_varint(integer(text)?, out),
        Kind::Sint32 => write_zigzag(out, integer::<i32>(text)?.into()),
        Kind::Sint64 => write_zigzag(out, integer(text)?),
        Kind::Fixed32 => out.extend(integer::<u32>(text)?.to_le_bytes()),
        Kind::Fixed64 => out.extend(integer::<u64>(text)?.to_le_bytes()),
        Kind::Sfixed32 => out.extend(integer::<i32>(text)?.to_le_bytes()),
        Kind::Sfixed64 => out.extend(integer::<i64>(text)?.to_le_bytes()),
        Kind::Float => out.extend(text.parse::<f32>().ok().filter(|it| it.is_finite() || is_special())?.to_le_bytes()),
        Kind::Double => out.extend(text.parse::<f64>().ok().filter(|it| it.is_finite() || is_special())?.to_le_bytes()),
        Kind::Bool => out.push(json.parse::<bool>().ok()?.into()),
        Kind::String => write_sized(out, string.as_deref()?.as_bytes()),
        Kind::Bytes => {
            let digits = string.as_deref()?.trim_end_matches('=');
            let url_safe = |_| STANDARD_NO_PAD.decode(digits.replace('-', "+").replace('_', "/"));
            write_sized(out, &STANDARD_NO_PAD.decode(digits).or_else(url_safe).ok()?);
        }
        Kind::Enum(_) if json == "null" && is_null_value(kind) => out.push(0),
        Kind::Enum(names) if string.is_some() => encode_varint(names.get_value_by_name(text)?.number() as u64, out),
        Kind::Enum(_) => encode_varint(integer::<i32>(text)? as u64, out),
        Kind::Message(_) => return None,
    }
    Some(())
}

/// Parses an integer. The JSON mapping also allows `1.0` and `1e3`, which are accepted while an `f64` is exact.
fn integer<T: FromStr + TryFrom<i64>>(text: &str) -> Option<T> {
    text.parse().ok().or_else(|| {
        let number = text.parse::<f64>().ok().filter(|number| number.fract() == 0.0 && number.abs() < 1e15)?;
        T::try_from(number as i64).ok()
    })
}

fn description(kind: &Kind) -> String {
    let text = match kind {
        Kind::Enum(names) => {
            let names = Vec::from_iter(names.values().map(|value| value.name().to_owned()));
            return format!("one of {}", names.join(", "));
        }
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "an integer of 32 bits",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "an integer of 64 bits",
        Kind::Uint32 | Kind::Fixed32 => "an unsigned integer of 32 bits",
        Kind::Uint64 | Kind::Fixed64 => "an unsigned integer of 64 bits",
        Kind::Float => "a number between -3.4e38 and 3.4e38",
        Kind::Double => "a number",
        Kind::Bool => "true or false",
        Kind::String => "a string",
        Kind::Bytes => "a string in Base64",
        Kind::Message(_) => "an object",
    };
    text.to_owned()
}

fn write_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Parses a time. A number is accepted only where the decoder writes one, so that seconds are not taken for
/// nanoseconds.
fn epoch_nanoseconds(json: &str) -> Option<i128> {
    match json_input::string(json) {
        Some(text) => text.parse::<jiff::Timestamp>().ok().map(|time| time.as_nanosecond()),
        None => json.parse().ok().filter(|number| timestamp(*number).is_none()),
    }
}

fn duration_nanoseconds(text: &str) -> Option<i128> {
    let seconds = text.strip_suffix('s')?;
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    let is_valid = whole.ends_with(|last: char| last.is_ascii_digit()) && fraction.len() <= 9;
    is_valid.then(|| format!("{whole}{fraction:0<9}"))?.parse().ok()
}
