//! Decodes Avro's binary encoding to JSON.
//!
//! A union is written as its value, with the name of its branch where [`UnionStyle`] requires one. Decimals become exact
//! numbers, dates and timestamps ISO 8601, and bytes Base64. A date or timestamp that is out of range remains a number.

use odradek_formats::avro::{AvroRecord, AvroSchema, AvroType, BytesLayout, TimeStyle};
use uuid::Uuid;

use super::Malformed;
use super::avro_union::{TYPE_MEMBER, VALUE_MEMBER, has_choice, plain_branch};
use super::input::ByteInput;
use super::output::{DECODED_BYTES_MAX, JsonOutput, Written, timestamp};

/// The largest decimal that is decoded, about 308 digits. The limit exists because the conversion takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 128;
const SCALE_MAX: usize = 1000;

/// Which values of a union name their branch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UnionStyle {
    /// Only records do, if the union has another record or a map. Every value is then where a filter expects it.
    #[default]
    Readable,
    /// Other values do too, if the encoder would not find their branch otherwise.
    Exact,
}

pub fn decode(schema: &AvroSchema, bytes: &[u8], style: UnionStyle) -> Result<String, Malformed> {
    let mut decoder = AvroDecoder { schema, style, input: ByteInput(bytes), out: JsonOutput::new(bytes.len()) };
    decoder.value(&schema.root)?;
    decoder.input.finish()?;
    Ok(decoder.out.finish())
}

struct AvroDecoder<'a> {
    schema: &'a AvroSchema,
    style: UnionStyle,
    input: ByteInput<'a>,
    out: JsonOutput,
}

impl AvroDecoder<'_> {
    fn value(&mut self, schema: &AvroType) -> Written {
        let avro = self.schema;
        match avro.resolve(schema) {
            AvroType::Record(record) => {
                self.out.open('{')?;
                self.fields(record)?;
                self.out.close('}')
            }
            AvroType::Array(items) => {
                self.out.open('[')?;
                self.blocks(|this| this.value(items))?;
                self.out.close(']')
            }
            AvroType::Map(values) => {
                self.out.open('{')?;
                self.blocks(|this| {
                    this.out.name_from(|out| out.utf8(sized(&mut this.input)?))?;
                    this.value(values)
                })?;
                self.out.close('}')
            }
            // This recursion is bounded: a union cannot directly contain a union, and every other nested type opens a
            // bracket, which counts towards the depth limit.
            AvroType::Union(branches) => self.union(branches),
            other => scalar(other, &mut self.input, &mut self.out),
        }
    }

    fn fields(&mut self, record: &AvroRecord) -> Written {
        record.fields.iter().try_for_each(|field| {
            self.out.name(&field.name)?;
            self.value(&field.schema)
        })
    }

    fn union(&mut self, branches: &[AvroType]) -> Written {
        let avro = self.schema;
        let index = chosen(branches.len(), &mut self.input)?;
        let branch = &branches[index];
        if !has_choice(branches) || !self.needs_name(branches, index)? {
            return self.value(branch);
        }

        self.out.open('{')?;
        self.out.name(TYPE_MEMBER)?;
        self.out.string(avro.name(branch))?;
        if let AvroType::Record(record) = avro.resolve(branch) {
            self.fields(record)?;
        } else {
            self.out.name(VALUE_MEMBER)?;
            self.value(branch)?;
        }
        self.out.close('}')
    }

    /// Returns true if the next value, which has the branch `index`, must name that branch.
    fn needs_name(&self, branches: &[AvroType], index: usize) -> Result<bool, Malformed> {
        let avro = self.schema;
        let is_object = |branch: &&AvroType| matches!(avro.resolve(branch), AvroType::Record(_) | AvroType::Map(_));
        Ok(match avro.resolve(&branches[index]) {
            AvroType::Record(_) => branches.iter().filter(is_object).nth(1).is_some(),
            _ if self.style == UnionStyle::Readable => false,
            AvroType::Null | AvroType::Array(_) => false,
            // A map may have a key that looks like the name of a branch.
            AvroType::Map(_) => true,
            other => {
                let mut input = self.input;
                let mut json = JsonOutput::with_limit(DECODED_BYTES_MAX);
                scalar(other, &mut input, &mut json)?;
                plain_branch(avro, branches, &json.finish()) != Some(index)
            }
        })
    }

    /// Reads the blocks of an array or a map, calling `item` for each item. A negative count is followed by the block's
    /// size in bytes.
    fn blocks(&mut self, mut item: impl FnMut(&mut Self) -> Written) -> Written {
        loop {
            let count = self.input.zigzag()?;
            match count {
                0 => return Ok(()),
                ..0 => drop(self.input.zigzag()?),
                _ => {}
            }
            (0..count.unsigned_abs()).try_for_each(|_| item(self))?;
        }
    }
}

fn scalar(schema: &AvroType, input: &mut ByteInput<'_>, out: &mut JsonOutput) -> Written {
    match schema {
        AvroType::Null => out.null(),
        AvroType::Boolean => match input.array()? {
            [byte @ (0 | 1)] => out.value(byte == 1),
            _ => Err("a boolean is neither 0 nor 1"),
        },
        AvroType::Int | AvroType::Long | AvroType::TimeMillis | AvroType::TimeMicros => out.value(input.zigzag()?),
        AvroType::Float => out.float(f32::from_le_bytes(input.array()?)),
        AvroType::Double => out.float(f64::from_le_bytes(input.array()?)),
        AvroType::String | AvroType::UuidText => out.utf8(sized(input)?),
        AvroType::Bytes(layout) => out.base64(bytes(*layout, input)?),
        AvroType::Enum(symbols) => out.string(&symbols[chosen(symbols.len(), input)?]),
        AvroType::Uuid(layout) => {
            out.quoted(Uuid::from_slice(bytes(*layout, input)?).map_err(|_| "a UUID does not have 16 bytes")?)
        }
        AvroType::Time(unit, style) => {
            let number = input.zigzag()?;
            let nanoseconds = i128::from(number) * unit;
            match (style, timestamp(nanoseconds).map(|time| jiff::tz::Offset::UTC.to_datetime(time))) {
                (TimeStyle::Date, Some(civil)) => out.quoted(civil.date()),
                (TimeStyle::Local, Some(civil)) => out.quoted(civil),
                _ => out.time(nanoseconds, number),
            }
        }
        AvroType::Decimal { scale, layout, .. } => out.raw(decimal(bytes(*layout, input)?, *scale)?),
        AvroType::BigDecimal => {
            let mut inner = ByteInput(sized(input)?);
            let unscaled = sized(&mut inner)?;
            let scale = inner.zigzag()?;
            match usize::try_from(scale) {
                Ok(scale) => out.raw(decimal(unscaled, scale)?),
                Err(_) => out.raw(format_args!("{}e{}", decimal(unscaled, 0)?, scale.unsigned_abs())),
            }
        }
        _ => Err("the schema has an unsupported type"),
    }
}

fn bytes<'a>(layout: BytesLayout, input: &mut ByteInput<'a>) -> Result<&'a [u8], Malformed> {
    match layout {
        BytesLayout::Sized => sized(input),
        BytesLayout::Fixed(size) => input.take(size),
    }
}

fn sized<'a>(input: &mut ByteInput<'a>) -> Result<&'a [u8], Malformed> {
    let length = usize::try_from(input.zigzag()?).map_err(|_| "a length is negative")?;
    input.take(length)
}

/// Reads the index of one of `count` branches or symbols.
fn chosen(count: usize, input: &mut ByteInput<'_>) -> Result<usize, Malformed> {
    let index = usize::try_from(input.zigzag()?).ok();
    index.filter(|index| *index < count).ok_or("the index of a union or an enum is out of range")
}

/// Formats a big-endian two's complement integer as a decimal number with `scale` digits after the point.
fn decimal(unscaled: &[u8], scale: usize) -> Result<String, Malformed> {
    if unscaled.len() > DECIMAL_BYTES_MAX || scale > SCALE_MAX {
        return Err("a decimal has too many digits");
    }

    let is_negative = unscaled.first().is_some_and(|first| *first >= 0x80);
    let digits = match 16_usize.checked_sub(unscaled.len()) {
        Some(padding) => {
            let mut wide = [if is_negative { 0xff } else { 0 }; 16];
            wide[padding..].copy_from_slice(unscaled);
            i128::from_be_bytes(wide).unsigned_abs().to_string()
        }
        None => long_magnitude(unscaled, is_negative),
    };

    let mut text = "0".repeat((scale + 1).saturating_sub(digits.len())) + &digits;
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if is_negative {
        text.insert(0, '-');
    }
    Ok(text)
}

/// Returns the decimal digits of a big-endian two's complement integer of any length, without its sign.
fn long_magnitude(unscaled: &[u8], is_negative: bool) -> String {
    // The least significant digit comes first. A negative number is negated by inverting its bytes and adding one.
    let mut digits = vec![0_u8];
    let mut multiply_and_add = |factor: u32, mut carry: u32| {
        for digit in &mut digits {
            carry += u32::from(*digit) * factor;
            (*digit, carry) = ((carry % 10) as u8, carry / 10);
        }
        while carry > 0 {
            digits.push((carry % 10) as u8);
            carry /= 10;
        }
    };
    unscaled.iter().for_each(|byte| multiply_and_add(256, u32::from(if is_negative { !byte } else { *byte })));
    multiply_and_add(1, is_negative.into());
    digits.iter().rev().map(|digit| char::from(b'0' + digit)).collect()
}
