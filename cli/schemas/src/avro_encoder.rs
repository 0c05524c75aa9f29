//! Encodes JSON in Avro's binary encoding. It accepts the JSON form that the `avro` decoder produces, so a displayed
//! value can be edited and sent again. The exceptions are decimals with an exponent,
//! and values that violate their type, such as a malformed UUID.
//!
//! A missing field takes its default, and `avro_union` chooses the branch of a union.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odradek_formats::NESTING_MAX;
use odradek_formats::avro::{AvroField, AvroRecord, AvroSchema, AvroType, BytesLayout, TimeStyle};
use uuid::Uuid;

use super::EncodeError;
use super::input::write_zigzag;
use super::json_input::{self, Member};
use super::output::{DECODED_BYTES_MAX, timestamp};

/// The most digits that always fit into the bytes of a decimal that the decoder accepts.
const DECIMAL_DIGITS_MAX: usize = 307;

/// The timestamp units, each with its length in nanoseconds.
const TIME_UNITS: [(&str, i64); 4] =
    [("seconds", 1_000_000_000), ("milliseconds", 1_000_000), ("microseconds", 1000), ("nanoseconds", 1)];
const YEAR_NANOSECONDS: i128 = 365 * 86_400 * 1_000_000_000;

pub type Encoded = Result<(), EncodeError>;

pub fn encode(schema: &AvroSchema, json: &str, out: &mut Vec<u8>) -> Encoded {
    AvroEncoder::new(schema, json, out).value(&schema.root, json, 0)
}

pub struct AvroEncoder<'a> {
    pub schema: &'a AvroSchema,
    pub out: &'a mut Vec<u8>,
    /// The remaining budget of JSON bytes to parse. Without it, nested unions could try exponentially many branches.
    work_left: usize,
    pub is_in_default: bool,
    /// True while encoding a value in Avro's own JSON encoding, where bytes are a string with one character per byte.
    is_native: bool,
}

impl<'a> AvroEncoder<'a> {
    pub fn new(schema: &'a AvroSchema, json: &str, out: &'a mut Vec<u8>) -> Self {
        let work_left = json.len().saturating_mul(NESTING_MAX).saturating_add(1 << 20);
        Self { schema, out, work_left, is_in_default: false, is_native: false }
    }

    pub fn value(&mut self, schema: &AvroType, json: &str, depth: usize) -> Encoded {
        self.work_left = self.work_left.saturating_sub(json.len());
        if depth > NESTING_MAX || self.work_left == 0 || self.out.len() > DECODED_BYTES_MAX {
            return Err(EncodeError::TooLarge);
        }

        let avro = self.schema;
        let schema = avro.resolve(schema);
        let mismatch = || EncodeError::mismatch(description(schema));
        if self.is_native
            && let Some(layout) = schema.layout()
            && let Some(text) = json_input::string(json)
        {
            let bytes: Option<Vec<u8>> = text.chars().map(|letter| letter.try_into().ok()).collect();
            let expected = r"a string with one character from \u0000 to \u00ff for each of its bytes";
            let written = bytes.and_then(|bytes| write_bytes(self.out, layout, &bytes));
            return written.ok_or_else(|| EncodeError::mismatch(expected));
        }

        match schema {
            AvroType::Record(record) => self.record(record, json_input::members(json).ok_or_else(mismatch)?, depth),
            AvroType::Array(of_items) => {
                let items = json_input::items(json).ok_or_else(mismatch)?;
                self.begin_block(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(of_items, item.get(), depth + 1).map_err(|error| error.in_item(index))?;
                }
                self.out.push(0);
                Ok(())
            }
            AvroType::Map(of_values) => {
                let members = json_input::members(json).ok_or_else(mismatch)?;
                self.begin_block(members.len());
                for (name, member) in members {
                    write_sized(self.out, name.as_bytes());
                    self.value(of_values, member, depth + 1).map_err(|error| error.in_member(&name))?;
                }
                self.out.push(0);
                Ok(())
            }
            AvroType::Union(branches) => self.union(branches, json, depth),
            AvroType::Time(unit, style @ (TimeStyle::Utc | TimeStyle::Local)) if !self.is_in_default => {
                match json.parse().ok().and_then(|number| wrong_time_unit(number, *unit, *style)) {
                    Some(error) => Err(error),
                    None => scalar(schema, json, self.out).ok_or_else(mismatch),
                }
            }
            _ => scalar(schema, json, self.out).ok_or_else(mismatch),
        }
    }

    fn begin_block(&mut self, count: usize) {
        if count > 0 {
            write_zigzag(self.out, count as i64);
        }
    }

    pub fn record(&mut self, record: &AvroRecord, members: Vec<Member<'_>>, depth: usize) -> Encoded {
        let fields = &record.fields;
        let is_in_order =
            members.len() == fields.len() && members.iter().zip(fields).all(|((name, _), field)| field.name == **name);
        if is_in_order {
            return fields.iter().zip(members).try_for_each(|(field, (_, json))| self.field(field, Some(json), depth));
        }
        fields.iter().zip(arranged(record, members)?).try_for_each(|(field, json)| self.field(field, json, depth))
    }

    fn field(&mut self, field: &AvroField, json: Option<&str>, depth: usize) -> Encoded {
        let outcome = match (json, &field.default) {
            (Some(json), _) => self.value(&field.schema, json, depth + 1),
            (None, Some(default)) => {
                let was_in_default = std::mem::replace(&mut self.is_in_default, true);
                let outcome = self.native(&field.schema, &default.to_string(), depth + 1);
                self.is_in_default = was_in_default;
                // Schema registries accept defaults that do not match their type. Treat such a field as having no
                // default.
                if matches!(outcome, Err(EncodeError::Mismatch { .. })) {
                    return Err(EncodeError::missing_field(&field.name));
                }
                outcome
            }
            (None, None) => return Err(EncodeError::missing_field(&field.name)),
        };
        outcome.map_err(|error| error.in_member(&field.name))
    }

    pub fn native(&mut self, schema: &AvroType, json: &str, depth: usize) -> Encoded {
        let was_native = std::mem::replace(&mut self.is_native, true);
        let outcome = self.value(schema, json, depth);
        self.is_native = was_native;
        outcome
    }
}

/// Returns the JSON for each of the record's fields, in their order. Fails for a member that would be left over.
fn arranged<'a>(record: &AvroRecord, mut members: Vec<Member<'a>>) -> Result<Vec<Option<&'a str>>, EncodeError> {
    members.sort_unstable();
    if let Some([(name, _), _]) = members.array_windows::<2>().find(|[one, next]| one.0 == next.0) {
        return Err(EncodeError::mismatch("given only once").in_member(name));
    }

    let mut is_used = vec![false; members.len()];
    let values = Vec::from_iter(record.fields.iter().map(|field| {
        let index = members.binary_search_by(|(name, _)| (**name).cmp(field.name.as_str())).ok()?;
        is_used[index] = true;
        Some(members[index].1)
    }));
    match is_used.iter().position(|is_used| !is_used) {
        Some(index) => Err(EncodeError::unknown_field(&members[index].0, &record.name)),
        None => Ok(values),
    }
}

/// Detects a timestamp that was probably given in too coarse a unit: in the field's unit it lies before 1971, but in a
/// coarser one it lies in 1973 or later.
fn wrong_time_unit(number: i64, unit_nanoseconds: i128, style: TimeStyle) -> Option<EncodeError> {
    let nanoseconds = i128::from(number) * unit_nanoseconds;
    if nanoseconds >= YEAR_NANOSECONDS {
        return None;
    }
    let (unit, length) = TIME_UNITS.into_iter().find(|(_, length)| i128::from(*length) == unit_nanoseconds)?;
    let is_likely = |(_, length): &(&str, i64)| i128::from(number) * i128::from(*length) >= 3 * YEAR_NANOSECONDS;
    let (likely_unit, likely_length) = TIME_UNITS.into_iter().rfind(is_likely)?;
    let time = timestamp(nanoseconds)?.to_string();
    let time = if style == TimeStyle::Local { time.replace('Z', "") } else { time };
    let factor = likely_length / length;
    Some(EncodeError::WrongTimeUnit { path: String::new(), number, unit, likely_unit, factor, time })
}

fn scalar(schema: &AvroType, json: &str, out: &mut Vec<u8>) -> Option<()> {
    let string = json_input::string(json);
    let float = || string.as_deref().filter(|text| ["NaN", "Infinity", "-Infinity"].contains(text)).unwrap_or(json);
    match schema {
        AvroType::Null if json == "null" => {}
        AvroType::Boolean => out.push(json.parse::<bool>().ok()?.into()),
        AvroType::Int | AvroType::TimeMillis => write_zigzag(out, json.parse::<i32>().ok()?.into()),
        AvroType::Long | AvroType::TimeMicros => write_zigzag(out, json.parse().ok()?),
        AvroType::Float => {
            out.extend(float().parse::<f32>().ok().filter(|it| it.is_finite() || string.is_some())?.to_le_bytes())
        }
        AvroType::Double => {
            out.extend(float().parse::<f64>().ok().filter(|it| it.is_finite() || string.is_some())?.to_le_bytes())
        }
        AvroType::String => write_sized(out, string?.as_bytes()),
        AvroType::Bytes(layout) => write_bytes(out, *layout, &STANDARD.decode(&*string?).ok()?)?,
        AvroType::Enum(symbols) => {
            let name = string?;
            write_zigzag(out, symbols.iter().position(|symbol| *symbol == name)? as i64);
        }
        AvroType::Time(_, TimeStyle::Date) if string.is_none() => write_zigzag(out, json.parse::<i32>().ok()?.into()),
        AvroType::Time(unit, style) => {
            write_zigzag(out, string.map_or_else(|| json.parse().ok(), |text| time(&text, *unit, *style))?);
        }
        AvroType::UuidText => write_sized(out, string.filter(|text| Uuid::parse_str(text).is_ok())?.as_bytes()),
        AvroType::Uuid(layout) => write_bytes(out, *layout, Uuid::parse_str(&string?).ok()?.as_bytes())?,
        AvroType::Decimal { precision, scale, layout } => {
            let bytes = unscaled(string.as_deref().unwrap_or(json), *scale, *precision)?;
            match layout {
                BytesLayout::Sized => write_sized(out, &bytes),
                BytesLayout::Fixed(size) => {
                    let padding = size.checked_sub(bytes.len()).filter(|padding| *padding <= 128)?;
                    out.extend(std::iter::repeat_n(if bytes[0] >= 0x80 { 0xff } else { 0 }, padding).chain(bytes));
                }
            }
        }
        AvroType::BigDecimal => {
            let text = string.as_deref().unwrap_or(json);
            let mut inner = Vec::new();
            let scale = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
            write_sized(&mut inner, &unscaled(text, scale, DECIMAL_DIGITS_MAX)?);
            write_zigzag(&mut inner, scale as i64);
            write_sized(out, &inner);
        }
        _ => return None,
    }
    Some(())
}

pub fn description(schema: &AvroType) -> String {
    let text = match schema {
        AvroType::Enum(symbols) => return format!("one of {}", symbols.join(", ")),
        AvroType::Bytes(BytesLayout::Fixed(size)) => return format!("{size} bytes in Base64"),
        AvroType::Decimal { precision, scale, .. } => {
            let digits = DECIMAL_DIGITS_MAX.min(*precision);
            return format!("a number with at most {digits} digits, {scale} of them after the point");
        }
        AvroType::Bytes(BytesLayout::Sized) => "a string in Base64",
        AvroType::Record(_) | AvroType::Map(_) => "an object",
        AvroType::Array(_) => "a list",
        AvroType::Null | AvroType::Union(_) | AvroType::Named(_) => "null",
        AvroType::Boolean => "true or false",
        AvroType::Int | AvroType::TimeMillis => "an integer of 32 bits",
        AvroType::Long | AvroType::TimeMicros => "an integer of 64 bits",
        AvroType::Float => "a number between -3.4e38 and 3.4e38",
        AvroType::Double | AvroType::BigDecimal => "a number",
        AvroType::String => "a string",
        AvroType::UuidText | AvroType::Uuid(_) => "a UUID",
        AvroType::Time(_, TimeStyle::Date) => r#"a date such as "2026-01-31""#,
        AvroType::Time(_, TimeStyle::Utc) => r#"a time such as "2026-01-31T12:00:00Z""#,
        AvroType::Time(_, TimeStyle::Local) => r#"a time such as "2026-01-31T12:00:00""#,
    };
    text.to_owned()
}

fn write_bytes(out: &mut Vec<u8>, layout: BytesLayout, bytes: &[u8]) -> Option<()> {
    match layout {
        BytesLayout::Sized => write_sized(out, bytes),
        BytesLayout::Fixed(size) if size == bytes.len() => out.extend(bytes),
        BytesLayout::Fixed(_) => return None,
    }
    Some(())
}

fn write_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    write_zigzag(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

fn time(text: &str, unit: i128, style: TimeStyle) -> Option<i64> {
    let time: jiff::Timestamp = match style {
        TimeStyle::Utc => text.parse().ok()?,
        TimeStyle::Date | TimeStyle::Local => jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok()?,
    };
    i64::try_from(time.as_nanosecond() / unit).ok().filter(|_| time.as_nanosecond() % unit == 0)
}

/// Returns the decimal `text` multiplied by 10^`scale`, in the shortest big-endian two's complement. Returns `None` if
/// it is invalid, has an exponent or more than `precision` digits, or would have to be rounded.
fn unscaled(text: &str, scale: usize, precision: usize) -> Option<Vec<u8>> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = Some(fraction.trim_end_matches('0')).filter(|fraction| fraction.len() <= scale && scale <= 1000)?;
    let digits = format!("{whole}{fraction:0<scale$}");
    let digits = digits.trim_start_matches(['-', '+']).trim_start_matches('0');
    if digits.len() > precision.min(DECIMAL_DIGITS_MAX) || !odradek_filter::number::is_number(text) {
        return None;
    }

    // Two digits fit into a byte, and one more byte holds the sign.
    let mut bytes = vec![0_u8; digits.len() / 2 + 2];
    let sign = if text.starts_with('-') { -1 } else { 1 };
    for digit in digits.chars() {
        let mut carry = sign * digit.to_digit(10)? as i32;
        for byte in bytes.iter_mut().rev() {
            carry += i32::from(*byte) * 10;
            *byte = carry as u8;
            carry >>= 8;
        }
    }
    let padding = bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..=0x7f] | [0xff, 0x80..=0xff])).count();
    bytes.drain(..padding);
    Some(bytes)
}
