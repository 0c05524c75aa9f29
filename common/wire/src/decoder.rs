//! Decodes messages from a frame without copying and without trusting its lengths.
//!
//! Before an array reserves memory, its claimed number of elements is checked against two bounds: the remaining bytes (an
//! element has at least `Element::LEAST_BYTES`), and the memory for all arrays of a frame, which is a constant times the
//! frame's length. The depth is bounded because schemas are not recursive.
//!
//! The decoder accepts what Kafka's generated readers accept, because clients rely on it: any negative length is null, bytes
//! that are not UTF-8 are replaced, and the size of a known tagged field is ignored.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use bytes::Bytes;
use odradek_common::Uuid;

use crate::message::{Element, RawTaggedField};
use crate::records::Records;
use crate::string::Str;
use crate::{DecodeError, DecodeErrorKind};

/// Memory for all arrays of a frame, per byte of the frame. Real clients need less than ten. An array of empty strings needs
/// sixteen (32 bytes in memory for two in the frame).
pub(crate) const MEMORY_PER_FRAME_BYTE: usize = 32;
/// Memory for arrays that each frame may use in addition, for small frames with many short elements.
pub(crate) const MEMORY_ANYWAY: usize = 1 << 20;

/// A position in a frame. Invariant: position <= frame.len().
#[derive(Clone, Debug)]
pub struct Decoder {
    frame: Bytes,
    position: usize,
    /// Remaining memory for arrays of this frame.
    memory_left: usize,
    message: &'static str,
    version: i16,
    flexible: bool,
}

impl Decoder {
    pub fn new(frame: Bytes) -> Self {
        let memory_left = frame.len().saturating_mul(MEMORY_PER_FRAME_BYTE).saturating_add(MEMORY_ANYWAY);
        Self { frame, position: 0, memory_left, message: "bytes", version: 0, flexible: false }
    }

    /// Number of bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.frame.len() - self.position
    }

    /// Number of bytes read.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Reads all remaining bytes.
    pub fn take_rest(&mut self) -> Bytes {
        let rest = self.frame.slice(self.position..);
        self.position = self.frame.len();
        rest
    }

    /// Fails if bytes remain.
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(self.error(DecodeErrorKind::TrailingBytes { left })),
        }
    }

    pub(crate) fn begin_message(&mut self, message: &'static str, version: i16, flexible: bool) {
        self.message = message;
        self.version = version;
        self.flexible = flexible;
    }

    #[cold]
    pub(crate) fn error(&self, kind: DecodeErrorKind) -> DecodeError {
        DecodeError { message: self.message, version: self.version, position: self.position, kind }
    }

    #[cold]
    pub(crate) fn unsupported_version(&self) -> DecodeError {
        self.error(DecodeErrorKind::UnsupportedVersion)
    }

    #[cold]
    pub fn tag_not_in_version(&self, tag: u32) -> DecodeError {
        self.error(DecodeErrorKind::UnexpectedTag { tag })
    }

    #[cold]
    fn invalid_length(&self, field: &'static str, length: i64) -> DecodeError {
        self.error(DecodeErrorKind::InvalidLength { field, length })
    }

    #[cold]
    fn unexpected_null(&self, field: &'static str) -> DecodeError {
        self.error(DecodeErrorKind::UnexpectedNull { field })
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        if let Some(bytes) = self.frame.get(self.position..).and_then(|rest| rest.first_chunk::<N>()) {
            self.position += N;
            return Ok(*bytes);
        }
        Err(self.error(DecodeErrorKind::Truncated { wanted: N, left: self.remaining() }))
    }

    fn slice(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        let left = self.remaining();
        if length > left {
            return Err(self.error(DecodeErrorKind::Truncated { wanted: length, left }));
        }
        let slice = self.frame.slice(self.position..self.position + length);
        self.position += length;
        Ok(slice)
    }

    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        self.fixed::<1>().map(|[byte]| byte != 0)
    }

    pub fn i8(&mut self) -> Result<i8, DecodeError> {
        self.fixed().map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Result<i16, DecodeError> {
        self.fixed().map(i16::from_be_bytes)
    }

    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.fixed().map(u16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.fixed().map(i32::from_be_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.fixed().map(u32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.fixed().map(i64::from_be_bytes)
    }

    pub fn f64(&mut self) -> Result<f64, DecodeError> {
        self.fixed().map(f64::from_be_bytes)
    }

    pub fn uuid(&mut self) -> Result<Uuid, DecodeError> {
        self.fixed().map(Uuid)
    }

    /// An unsigned number in one to five bytes, of seven bits each, lowest first. Bits beyond the 32nd are dropped.
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.fixed::<1>()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.error(DecodeErrorKind::InvalidVarint))
    }

    /// The length of bytes, records or an array. `None`: null.
    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        let length = if self.flexible { self.uvarint()?.cast_signed().wrapping_sub(1) } else { self.i32()? };
        Ok(usize::try_from(length).ok())
    }

    pub fn optional_string(&mut self, nullable: bool, field: &'static str) -> Result<Option<Str>, DecodeError> {
        let length = if self.flexible { self.length()? } else { usize::try_from(self.i16()?).ok() };
        match length {
            Some(length) if length > Str::BYTES_MAX => Err(self.invalid_length(field, length as i64)),
            Some(length) => self.slice(length).map(|bytes| Some(Str::from_utf8_lossy(bytes))),
            None if nullable => Ok(None),
            None => Err(self.unexpected_null(field)),
        }
    }

    pub fn string(&mut self, field: &'static str) -> Result<Str, DecodeError> {
        self.optional_string(false, field)?.ok_or_else(|| self.unexpected_null(field))
    }

    /// A string with a 16-bit length, even in a flexible version.
    pub fn legacy_optional_string(&mut self, field: &'static str) -> Result<Option<Str>, DecodeError> {
        let flexible = std::mem::replace(&mut self.flexible, false);
        let result = self.optional_string(true, field);
        self.flexible = flexible;
        result
    }

    pub fn optional_bytes(&mut self, nullable: bool, field: &'static str) -> Result<Option<Bytes>, DecodeError> {
        match self.length()? {
            Some(length) => self.slice(length).map(Some),
            None if nullable => Ok(None),
            None => Err(self.unexpected_null(field)),
        }
    }

    pub fn bytes(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        self.optional_bytes(false, field)?.ok_or_else(|| self.unexpected_null(field))
    }

    pub fn optional_records(&mut self, nullable: bool, field: &'static str) -> Result<Option<Records>, DecodeError> {
        Ok(self.optional_bytes(nullable, field)?.map(Records::Bytes))
    }

    pub fn records(&mut self, field: &'static str) -> Result<Records, DecodeError> {
        self.bytes(field).map(Records::Bytes)
    }

    /// Checks an allocation for `claimed` values, each of which has at least `least` bytes in the frame.
    fn take_memory<T>(&mut self, claimed: usize, least: usize, field: &'static str) -> Result<(), DecodeError> {
        let left = self.remaining();
        let memory = claimed.saturating_mul(size_of::<T>());
        if claimed > left / least || memory > self.memory_left {
            return Err(self.error(DecodeErrorKind::TooManyElements { field, claimed, left }));
        }
        self.memory_left -= memory;
        Ok(())
    }

    pub fn optional_array<T: Element>(
        &mut self,
        nullable: bool,
        field: &'static str,
        v: i16,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(claimed) = self.length()? else {
            return if nullable { Ok(None) } else { Err(self.unexpected_null(field)) };
        };
        self.take_memory::<T>(claimed, if T::LEAST_BYTES == 0 { 1 } else { T::LEAST_BYTES }, field)?;
        let mut elements = Vec::with_capacity(claimed);
        for _ in 0..claimed {
            elements.push(T::read(self, v)?);
        }
        Ok(Some(elements))
    }

    pub fn array<T: Element>(&mut self, field: &'static str, v: i16) -> Result<Vec<T>, DecodeError> {
        self.optional_array(false, field, v)?.ok_or_else(|| self.unexpected_null(field))
    }

    /// A nullable struct. If this version allows null, a byte before the struct is negative for null.
    pub fn optional_structure<T: Element>(
        &mut self,
        nullable: bool,
        _field: &'static str,
        v: i16,
    ) -> Result<Option<T>, DecodeError> {
        if nullable && self.i8()? < 0 { Ok(None) } else { T::read(self, v).map(Some) }
    }

    /// As `nullable_struct`, for a tagged field, in which the marker is a variable-length number.
    pub fn optional_tagged_structure<T: Element>(&mut self, v: i16) -> Result<Option<T>, DecodeError> {
        if self.uvarint()? == 0 { Ok(None) } else { T::read(self, v).map(Some) }
    }

    /// The tagged fields of a struct whose schema has none.
    pub fn unknown_tags(&mut self) -> Result<Vec<RawTaggedField>, DecodeError> {
        let mut raw = Vec::new();
        let count = self.tag_count()?;
        for _ in 0..count {
            let (tag, size) = self.tag()?;
            self.keep_raw_tag(tag, size, count, &mut raw)?;
        }
        Ok(raw)
    }

    /// The number of tagged fields. Versions that are not flexible have none.
    pub fn tag_count(&mut self) -> Result<usize, DecodeError> {
        if !self.flexible {
            return Ok(0);
        }
        let claimed = self.uvarint()? as usize;
        if claimed > 0 {
            // A tagged field has at least two bytes.
            self.take_memory::<RawTaggedField>(claimed, 2, "tagged fields")?;
        }
        Ok(claimed)
    }

    /// Reads the tag and the size of a tagged field. A known field is read by its type, whatever its size says.
    pub fn tag(&mut self) -> Result<(u32, usize), DecodeError> {
        Ok((self.uvarint()?, self.uvarint()? as usize))
    }

    /// Keeps the value of an unknown tagged field, one of `count`, undecoded.
    pub fn keep_raw_tag(
        &mut self,
        tag: u32,
        size: usize,
        count: usize,
        raw: &mut Vec<RawTaggedField>,
    ) -> Result<(), DecodeError> {
        if raw.is_empty() {
            // `tag_count` has checked this allocation.
            raw.reserve_exact(count);
        }
        raw.push(RawTaggedField { tag, data: self.slice(size)? });
        Ok(())
    }
}
