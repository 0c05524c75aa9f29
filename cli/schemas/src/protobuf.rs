//! Decodes Protobuf's wire format to JSON.
//!
//! The result resembles Protobuf's JSON mapping, but fields keep their names from the schema, 64-bit integers are
//! numbers, fields without presence show their defaults, and `Any` and `FieldMask` are ordinary messages. A field that
//! the schema lacks is keyed by its number.

use prost_reflect::Kind;

use super::input::{ByteInput, signed};
use super::output::{JsonOutput, TOO_DEEP, TOO_LARGE, Written};
use super::protobuf_layout::{FieldLayout, FieldShape, JsonForm, MessageType, packed_wire_type};
use super::{Malformed, NESTING_MAX};

/// The maximum number of fields in one key or value. Each takes 32 bytes of memory, and packed numbers count as one
/// field.
const FIELDS_MAX: usize = 1 << 20;
const WRONG_TYPE: Malformed = "a field has another type than in the schema";

#[derive(Clone, Copy)]
enum WireValue<'a> {
    Varint(u64),
    Fixed64([u8; 8]),
    Fixed32([u8; 4]),
    /// A string, bytes, a message, a group, or packed numbers.
    Bytes(&'a [u8]),
}

type WireField<'a> = (u32, WireValue<'a>);

pub fn decode(message: Option<MessageType<'_>>, bytes: &[u8]) -> Result<String, Malformed> {
    let mut decoder = ProtobufDecoder { fields_left: FIELDS_MAX, depth: 0 };
    let mut out = JsonOutput::new(bytes.len());
    decoder.message(message, &[(0, WireValue::Bytes(bytes))], &mut out)?;
    Ok(out.finish())
}

/// Returns true if `message` declares every top-level field in `bytes`, and the data can be decoded with it.
pub fn fits(message: MessageType<'_>, bytes: &[u8]) -> bool {
    let fields = ProtobufDecoder { fields_left: FIELDS_MAX, depth: 0 }.fields(&[(0, WireValue::Bytes(bytes))]);
    fields.is_ok_and(|fields| fields.iter().all(|(number, _)| message.field(*number).is_some()))
        && decode(Some(message), bytes).is_ok()
}

struct ProtobufDecoder {
    fields_left: usize,
    /// The message nesting depth. The output's own depth limit is not enough, because wrapper types and `Value` nest
    /// without brackets.
    depth: usize,
}

impl ProtobufDecoder {
    /// Parses a message into its fields, sorted by field number. If it occurs in several `parts`, they are merged, as
    /// Protobuf requires.
    fn fields<'a>(&mut self, parts: &[WireField<'a>]) -> Result<Vec<WireField<'a>>, Malformed> {
        let mut fields = Vec::with_capacity(16);
        for (_, part) in parts {
            let WireValue::Bytes(bytes) = *part else { return Err(WRONG_TYPE) };
            let mut input = ByteInput(bytes);
            while !input.0.is_empty() {
                self.fields_left = self.fields_left.checked_sub(1).ok_or(TOO_LARGE)?;
                fields.push(read_field(&mut input, 0)?.ok_or("a group ends that has not begun")?);
            }
        }
        fields.sort_by_key(|(number, _)| *number);
        Ok(fields)
    }

    fn message(&mut self, message: Option<MessageType<'_>>, parts: &[WireField<'_>], out: &mut JsonOutput) -> Written {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(TOO_DEEP);
        }
        let fields = self.fields(parts)?;
        match message {
            Some(message) if message.layout.form != JsonForm::Object => self.well_known(message, &fields, out)?,
            _ => self.object(message, &fields, out)?,
        }
        self.depth -= 1;
        Ok(())
    }

    fn object(&mut self, message: Option<MessageType<'_>>, fields: &[WireField<'_>], out: &mut JsonOutput) -> Written {
        out.open('{')?;

        // The fields of the data and those of the schema are both sorted by number.
        let mut given = fields.chunk_by(|a, b| a.0 == b.0).peekable();
        let mut unknown = Vec::new();
        if let Some(message) = message {
            for field in &message.layout.fields {
                while let Some(values) = given.next_if(|values| values[0].0 < field.number) {
                    unknown.push(values);
                }
                let values = given.next_if(|values| values[0].0 == field.number);
                if values.is_some() || field.shape != FieldShape::Optional {
                    out.name(&field.name)?;
                    self.field(message, field, values.unwrap_or_default(), out)?;
                }
            }
        }

        for values in unknown.into_iter().chain(given) {
            out.name(&values[0].0.to_string())?;
            self.unknown(values, out)?;
        }
        out.close('}')
    }

    fn field(
        &mut self,
        owner: MessageType<'_>,
        field: &FieldLayout,
        values: &[WireField<'_>],
        out: &mut JsonOutput,
    ) -> Written {
        let kind = &field.kind;
        match (field.shape, owner.of(field)) {
            (FieldShape::Map, Some(entry)) if let [key, value] = entry.layout.fields.as_slice() => {
                out.open('{')?;
                for part in values.chunks(1) {
                    let pair = self.fields(part)?;
                    out.name_from(|out| self.field(entry, key, numbered(&pair, 1), out))?;
                    self.field(entry, value, numbered(&pair, 2), out)?;
                }
                out.close('}')
            }
            (FieldShape::Map | FieldShape::List | FieldShape::PackedList, message) => {
                out.open('[')?;
                for part in values.chunks(1) {
                    match (message, part[0].1, packed_wire_type(kind)) {
                        (Some(_), ..) => self.message(message, part, out)?,
                        (_, WireValue::Bytes(bytes), Some(wire_type)) => {
                            let mut input = ByteInput(bytes);
                            while !input.0.is_empty() {
                                scalar(kind, read_value(&mut input, wire_type)?, out)?;
                            }
                        }
                        (_, value, _) => scalar(kind, value, out)?,
                    }
                }
                out.close(']')
            }
            (_, Some(message)) => self.message(Some(message), values, out),
            (_, None) => match (values.last(), packed_wire_type(kind)) {
                (Some((_, value)), _) => scalar(kind, *value, out),
                (None, Some(wire_type)) => scalar(kind, read_value(&mut ByteInput(&[0; 8]), wire_type)?, out),
                (None, None) => scalar(kind, WireValue::Bytes(&[]), out),
            },
        }
    }

    /// Writes one of Google's well-known types in its special JSON form.
    fn well_known(&mut self, message: MessageType<'_>, fields: &[WireField<'_>], out: &mut JsonOutput) -> Written {
        let last = |number| numbered(fields, number).last().map(|(_, value)| *value);
        let integer = |number| if let Some(WireValue::Varint(value)) = last(number) { value as i64 } else { 0 };
        let nanoseconds = i128::from(integer(1)) * 1_000_000_000 + i128::from(integer(2) as i32);
        match message.layout.form {
            JsonForm::Timestamp => out.time(nanoseconds, nanoseconds),
            JsonForm::Duration => {
                let sign = if nanoseconds < 0 { "-" } else { "" };
                let length = nanoseconds.unsigned_abs();
                let seconds = format!("{}.{:09}", length / 1_000_000_000, length % 1_000_000_000);
                out.quoted(format_args!("{sign}{}s", seconds.trim_end_matches('0').trim_end_matches('.')))
            }
            JsonForm::Value => match fields.last() {
                // As in Protobuf's JSON mapping, because the text would mean a string.
                Some((_, WireValue::Fixed64(bytes))) if !f64::from_le_bytes(*bytes).is_finite() => {
                    Err("a google.protobuf.Value holds a number that JSON lacks")
                }
                Some((number @ 2.., _)) if let Some(field) = message.field(*number) => {
                    self.field(message, field, numbered(fields, *number), out)
                }
                _ => out.null(),
            },
            JsonForm::Wrapper | JsonForm::Object => {
                self.field(message, &message.layout.fields[0], numbered(fields, 1), out)
            }
        }
    }

    /// Writes a field that has no schema. Length-delimited bytes are shown as a message if they parse as one and are
    /// not printable text. Otherwise they are shown as text if they are UTF-8, or else as Base64.
    fn unknown(&mut self, values: &[WireField<'_>], out: &mut JsonOutput) -> Written {
        let is_list = values.len() > 1;
        if is_list {
            out.open('[')?;
        }
        for part in values.chunks(1) {
            match part[0].1 {
                WireValue::Varint(number) => out.raw(number as i64)?,
                WireValue::Fixed64(bytes) => out.raw(u64::from_le_bytes(bytes))?,
                WireValue::Fixed32(bytes) => out.raw(u32::from_le_bytes(bytes))?,
                WireValue::Bytes(bytes) => match std::str::from_utf8(bytes) {
                    Ok(text) if !text.contains(char::is_control) => out.string(text)?,
                    _ if self.fields(part).is_ok() => self.message(None, part, out)?,
                    Ok(text) => out.string(text)?,
                    Err(_) => out.base64(bytes)?,
                },
            }
        }
        if is_list { out.close(']') } else { Ok(()) }
    }
}

fn numbered<'f, 'a>(fields: &'f [WireField<'a>], number: u32) -> &'f [WireField<'a>] {
    &fields[fields.partition_point(|field| field.0 < number)..fields.partition_point(|field| field.0 <= number)]
}

/// Reads one field. Returns `None` for the tag that ends a group.
fn read_field<'a>(input: &mut ByteInput<'a>, depth: usize) -> Result<Option<WireField<'a>>, Malformed> {
    let tag = input.varint()?;
    let number = u32::try_from(tag >> 3).ok().filter(|number| *number > 0).ok_or("a field's number is invalid")?;
    match tag & 7 {
        3 if depth == NESTING_MAX => Err(TOO_DEEP),
        3 => {
            let start = input.0;
            let mut rest = input.0;
            while read_field(input, depth + 1)?.is_some() {
                rest = input.0;
            }
            Ok(Some((number, WireValue::Bytes(&start[..start.len() - rest.len()]))))
        }
        4 => Ok(None),
        wire_type => Ok(Some((number, read_value(input, wire_type)?))),
    }
}

fn read_value<'a>(input: &mut ByteInput<'a>, wire_type: u64) -> Result<WireValue<'a>, Malformed> {
    match wire_type {
        0 => input.varint().map(WireValue::Varint),
        1 => input.array().map(WireValue::Fixed64),
        2 => {
            let length = usize::try_from(input.varint()?).unwrap_or(usize::MAX);
            input.take(length).map(WireValue::Bytes)
        }
        5 => input.array().map(WireValue::Fixed32),
        _ => Err("a field's wire type is invalid"),
    }
}

fn scalar(kind: &Kind, value: WireValue<'_>, out: &mut JsonOutput) -> Written {
    match (kind, value) {
        (Kind::Int32, WireValue::Varint(number)) => out.value(number as i32),
        (Kind::Int64, WireValue::Varint(number)) => out.value(number as i64),
        (Kind::Uint32 | Kind::Uint64, WireValue::Varint(number)) => out.value(number),
        (Kind::Sint32 | Kind::Sint64, WireValue::Varint(number)) => out.value(signed(number)),
        (Kind::Bool, WireValue::Varint(number)) => out.value(number != 0),
        (Kind::Enum(names), WireValue::Varint(number)) => match names.get_value(number as i32) {
            Some(known) => out.string(known.name()),
            None => out.value(number as i32),
        },
        (Kind::Double, WireValue::Fixed64(bytes)) => out.float(f64::from_le_bytes(bytes)),
        (Kind::Fixed64, WireValue::Fixed64(bytes)) => out.value(u64::from_le_bytes(bytes)),
        (Kind::Sfixed64, WireValue::Fixed64(bytes)) => out.value(i64::from_le_bytes(bytes)),
        (Kind::Float, WireValue::Fixed32(bytes)) => out.float(f32::from_le_bytes(bytes)),
        (Kind::Fixed32, WireValue::Fixed32(bytes)) => out.value(u32::from_le_bytes(bytes)),
        (Kind::Sfixed32, WireValue::Fixed32(bytes)) => out.value(i32::from_le_bytes(bytes)),
        (Kind::String, WireValue::Bytes(bytes)) => out.utf8(bytes),
        (Kind::Bytes, WireValue::Bytes(bytes)) => out.base64(bytes),
        _ => Err(WRONG_TYPE),
    }
}
