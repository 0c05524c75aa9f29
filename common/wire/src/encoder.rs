//! Encodes messages into a growing buffer. Large records are referenced instead of copied.
//!
//! The generated code calls one method per field. `Message::encode` sets whether the version has compact lengths.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::cell::Cell;

use bytes::Bytes;
use odradek_common::{ErrorCode, Uuid};
use smallvec::SmallVec;

use crate::message::{Element, RawTaggedField};
use crate::records::Records;
use crate::string::Str;
use crate::{EncodeError, EncodeErrorKind};

/// Records of at least this size are referenced instead of copied into the buffer. Copying smaller ones is cheaper than
/// sending them as a separate part.
const REFERENCE_BYTES_MIN: usize = 512;

/// A buffer of up to this capacity is reused for the thread's next frame, after its content has been copied out.
const SPARE_BYTES_MAX: usize = 1024;

thread_local! {
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The parts of an encoded frame. The inline capacity fits one partition's records and the bytes before and after them.
pub type MessageParts = SmallVec<MessagePart, 3>;

/// A contiguous part of an encoded message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MessagePart {
    Bytes(Bytes),
    /// A gap of this length, which the sender fills with the records of a `Records::Outside`. Gaps appear in message
    /// order.
    Outside(usize),
}

impl MessagePart {
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Outside(len) => *len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Collects encoded messages, such as a header and a body.
#[derive(Debug, Default)]
pub struct Encoder {
    buffer: Vec<u8>,
    /// Parts outside the buffer, each with its position in the buffer, in ascending order.
    inserts: SmallVec<(usize, MessagePart), 1>,
    inserts_bytes: usize,
    /// Whether the buffer starts with four bytes reserved for the frame's length.
    framed: bool,
    message: &'static str,
    version: i16,
    flexible: bool,
    /// True if an array element that cannot be encoded is replaced by one with an error code. See
    /// `Message::encode_with_errors`.
    replaces_elements: bool,
}

/// Converts `buffer` to `Bytes`. A small buffer is copied and kept for reuse, because converting a `Vec` with spare
/// capacity costs an allocation anyway.
fn freeze(mut buffer: Vec<u8>) -> Bytes {
    if buffer.capacity() > SPARE_BYTES_MAX {
        return buffer.into();
    }
    let bytes = Bytes::copy_from_slice(&buffer);
    buffer.clear();
    SPARE_BUFFER.set(buffer);
    bytes
}

impl Encoder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an encoder whose buffer has room for `bytes`. Gaps and referenced records take no room in it.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { buffer: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Creates an encoder for a frame. It starts with four bytes for the frame's length, which `into_parts` fills in.
    pub fn for_frame(capacity_bytes: usize) -> Self {
        let mut encoder = Self { buffer: SPARE_BUFFER.take(), ..Self::default() };
        encoder.buffer.reserve(capacity_bytes + 4);
        encoder.u32(0);
        encoder.framed = true;
        encoder
    }

    /// Returns the total encoded length, including gaps, referenced records and the frame's length prefix.
    pub fn len(&self) -> usize {
        self.buffer.len() + self.inserts_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the non-empty parts in order. The frame's length covers all bytes after it, gaps included. The caller
    /// must have checked that it fits 31 bits (`frame` does).
    pub fn into_parts(mut self) -> MessageParts {
        self.write_frame_length();
        let mut parts = MessageParts::with_capacity(2 * self.inserts.len() + 1);
        let mut rest = freeze(self.buffer);
        let mut taken = 0;
        for (position, part) in self.inserts {
            if position > taken {
                parts.push(MessagePart::Bytes(rest.split_to(position - taken)));
                taken = position;
            }
            parts.push(part);
        }
        if !rest.is_empty() {
            parts.push(MessagePart::Bytes(rest));
        }
        parts
    }

    /// Returns the message as one buffer, copying referenced records into it. Returns `None` if the message has a gap
    /// for `Records::Outside`.
    pub fn into_bytes(mut self) -> Option<Bytes> {
        if self.inserts.is_empty() {
            self.write_frame_length();
            return Some(self.buffer.into());
        }
        let mut whole = Vec::with_capacity(self.len());
        for part in self.into_parts() {
            match part {
                MessagePart::Bytes(bytes) => whole.extend_from_slice(&bytes),
                MessagePart::Outside(_) => return None,
            }
        }
        Some(whole.into())
    }

    fn write_frame_length(&mut self) {
        if self.framed {
            let length = u32::try_from(self.len() - 4).unwrap_or(u32::MAX);
            if let Some(first) = self.buffer.first_chunk_mut() {
                *first = length.to_be_bytes();
            }
        }
    }

    pub(crate) fn begin_message(&mut self, message: &'static str, version: i16, flexible: bool) {
        self.message = message;
        self.version = version;
        self.flexible = flexible;
    }

    pub fn is_flexible(&self) -> bool {
        self.flexible
    }

    #[cold]
    pub(crate) fn error(&self, kind: EncodeErrorKind) -> EncodeError {
        EncodeError { message: self.message, version: self.version, kind }
    }

    #[cold]
    pub(crate) fn unsupported_version(&self) -> EncodeError {
        self.error(EncodeErrorKind::UnsupportedVersion)
    }

    #[cold]
    pub fn not_in_version(&self, field: &'static str) -> EncodeError {
        self.error(EncodeErrorKind::FieldNotInVersion { field })
    }

    pub fn bool(&mut self, value: bool) {
        self.buffer.push(u8::from(value));
    }

    pub fn i8(&mut self, value: i8) {
        self.buffer.push(value as u8);
    }

    pub fn i16(&mut self, value: i16) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub fn u16(&mut self, value: u16) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i32(&mut self, value: i32) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub fn u32(&mut self, value: u32) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i64(&mut self, value: i64) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub fn f64(&mut self, value: f64) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Appends bytes that are encoded already.
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub fn uuid(&mut self, value: Uuid) {
        self.buffer.extend_from_slice(&value.0);
    }

    /// Writes an unsigned varint: one to five bytes of seven bits each, least significant first.
    pub fn uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.buffer.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.buffer.push(value as u8);
    }

    /// Writes the length prefix of bytes, records or an array: a varint of the length plus one in flexible versions, or
    /// else an `i32`.
    fn length(&mut self, length: usize, field: &'static str) -> Result<(), EncodeError> {
        let Ok(small) = i32::try_from(length) else {
            return Err(self.error(EncodeErrorKind::TooLong { field, length }));
        };
        if self.flexible {
            self.uvarint(small as u32 + 1);
        } else {
            self.i32(small);
        }
        Ok(())
    }

    fn null(&mut self, nullable: bool, field: &'static str) -> Result<(), EncodeError> {
        if !nullable {
            return Err(self.error(EncodeErrorKind::UnexpectedNull { field }));
        }
        if self.flexible {
            self.uvarint(0);
        } else {
            self.i32(-1);
        }
        Ok(())
    }

    pub fn string(&mut self, value: &Str, field: &'static str) -> Result<(), EncodeError> {
        let bytes = value.as_bytes();
        let Ok(length) = i16::try_from(bytes.len()) else { return self.long_string(value, field) };
        if self.flexible {
            self.uvarint(length as u32 + 1);
        } else {
            self.i16(length);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Handles a string that is too long for the protocol. An `ErrorMessage` is truncated, since it may quote an
    /// oversized value. Any other field fails.
    #[cold]
    fn long_string(&mut self, value: &Str, field: &'static str) -> Result<(), EncodeError> {
        if field != "ErrorMessage" {
            return Err(self.error(EncodeErrorKind::TooLong { field, length: value.len() }));
        }
        let (beginning, _) = value.split_at(value.floor_char_boundary(i16::MAX as usize));
        self.string(&Str::from(beginning), field)
    }

    pub fn optional_string(
        &mut self,
        value: &Option<Str>,
        nullable: bool,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => self.string(value, field),
            None if nullable && !self.flexible => {
                self.i16(-1);
                Ok(())
            }
            None => self.null(nullable, field),
        }
    }

    /// Writes a nullable string with a 16-bit length, even in a flexible version.
    pub fn legacy_optional_string(&mut self, value: &Option<Str>, field: &'static str) -> Result<(), EncodeError> {
        let flexible = std::mem::replace(&mut self.flexible, false);
        let result = self.optional_string(value, true, field);
        self.flexible = flexible;
        result
    }

    pub fn bytes(&mut self, value: &Bytes, field: &'static str) -> Result<(), EncodeError> {
        self.length(value.len(), field)?;
        self.buffer.extend_from_slice(value);
        Ok(())
    }

    pub fn optional_bytes(
        &mut self,
        value: &Option<Bytes>,
        nullable: bool,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => self.bytes(value, field),
            None => self.null(nullable, field),
        }
    }

    pub fn records(&mut self, value: &Records, field: &'static str) -> Result<(), EncodeError> {
        self.length(value.len(), field)?;
        let part = match value {
            Records::Bytes(bytes) if bytes.len() < REFERENCE_BYTES_MIN => {
                self.buffer.extend_from_slice(bytes);
                return Ok(());
            }
            Records::Outside(0) => return Ok(()),
            Records::Bytes(bytes) => MessagePart::Bytes(bytes.clone()),
            Records::Outside(len) => MessagePart::Outside(*len),
        };
        self.inserts_bytes += part.len();
        self.inserts.push((self.buffer.len(), part));
        Ok(())
    }

    pub fn optional_records(
        &mut self,
        value: &Option<Records>,
        nullable: bool,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => self.records(value, field),
            None => self.null(nullable, field),
        }
    }

    pub fn array<T: Element>(&mut self, value: &[T], field: &'static str, v: i16) -> Result<(), EncodeError> {
        self.length(value.len(), field)?;
        if self.replaces_elements {
            return value.iter().try_for_each(|element| self.element_or_error(element, v));
        }
        value.iter().try_for_each(|element| element.write(self, v))
    }

    /// Writes `element`. If that fails, writes a stripped-down copy with UNKNOWN_SERVER_ERROR instead. The error goes
    /// to the innermost array element that has an error code, or else to `element`. Fails if that has none either.
    pub(crate) fn element_or_error<T: Element>(&mut self, element: &T, v: i16) -> Result<(), EncodeError> {
        let buffer = self.buffer.len();
        let inserts = self.inserts.len();
        let inserts_bytes = self.inserts_bytes;
        let replaces = std::mem::replace(&mut self.replaces_elements, true);
        let result = element.write(self, v).or_else(|error| {
            let failed = element.with_error(ErrorCode::UnknownServerError.code()).ok_or(error)?;
            self.buffer.truncate(buffer);
            self.inserts.truncate(inserts);
            self.inserts_bytes = inserts_bytes;
            failed.write(self, v)
        });
        self.replaces_elements = replaces;
        result
    }

    pub fn optional_array<T: Element>(
        &mut self,
        value: &Option<Vec<T>>,
        nullable: bool,
        field: &'static str,
        v: i16,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => self.array(value, field, v),
            None => self.null(nullable, field),
        }
    }

    /// Writes a nullable struct. If `nullable`, a marker byte comes first: 1 for a value, or -1 for null.
    pub fn optional_structure<T: Element>(
        &mut self,
        value: &Option<T>,
        nullable: bool,
        field: &'static str,
        v: i16,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => {
                if nullable {
                    self.i8(1);
                }
                value.write(self, v)
            }
            None if nullable => {
                self.i8(-1);
                Ok(())
            }
            None => Err(self.error(EncodeErrorKind::UnexpectedNull { field })),
        }
    }

    /// Writes a nullable struct in a tagged field, where the marker is an unsigned varint: 1 for a value, or 0 for
    /// null.
    pub fn optional_tagged_structure<T: Element>(&mut self, value: &Option<T>, v: i16) -> Result<(), EncodeError> {
        match value {
            Some(value) => {
                self.uvarint(1);
                value.write(self, v)
            }
            None => {
                self.uvarint(0);
                Ok(())
            }
        }
    }

    /// Writes the tagged fields of a struct whose schema defines none, so that all of them are `raw`.
    pub fn unknown_tags(&mut self, raw: &[RawTaggedField]) -> Result<(), EncodeError> {
        if self.flexible {
            let raw = self.begin_tags(raw, 0)?;
            self.end_tags(raw)
        } else if raw.is_empty() {
            Ok(())
        } else {
            Err(self.not_in_version("unknown_tagged_fields"))
        }
    }

    /// Starts a struct's tagged fields by writing their count: `known` fields from the schema, plus the `raw` ones that
    /// are merged in by tag.
    pub fn begin_tags<'a>(&mut self, raw: &'a [RawTaggedField], known: usize) -> Result<RawTags<'a>, EncodeError> {
        let length = raw.len() + known;
        let Ok(count) = u32::try_from(length) else {
            return Err(self.error(EncodeErrorKind::TooLong { field: "unknown_tagged_fields", length }));
        };
        self.uvarint(count);
        Ok(RawTags { rest: raw, next: 0 })
    }

    /// Starts a tagged field. Returns the position of its value.
    pub fn begin_tag(&mut self, raw: &mut RawTags<'_>, tag: u32) -> Result<usize, EncodeError> {
        self.raw_tags_below(raw, Some(tag))?;
        if u64::from(tag) < raw.next {
            return Err(self.error(EncodeErrorKind::TagOrder { tag }));
        }
        raw.next = u64::from(tag) + 1;
        self.uvarint(tag);
        Ok(self.len())
    }

    /// Ends a tagged field: inserts the length before its value, which starts at `start`.
    pub fn end_tag(&mut self, start: usize) -> Result<(), EncodeError> {
        // No tagged field of the protocol has records, so the whole value is in the buffer.
        let value_start = start - self.inserts_bytes;
        let length = self.buffer.len() - value_start;
        let Ok(small) = u32::try_from(length) else {
            return Err(self.error(EncodeErrorKind::TooLong { field: "tagged field", length }));
        };
        self.uvarint(small);
        let length_bytes = self.buffer.len() - value_start - length;
        if let Some(tail) = self.buffer.get_mut(value_start..) {
            tail.rotate_right(length_bytes);
        }
        Ok(())
    }

    /// Ends a struct's tagged fields by writing the remaining raw ones.
    pub fn end_tags(&mut self, mut raw: RawTags<'_>) -> Result<(), EncodeError> {
        self.raw_tags_below(&mut raw, None)
    }

    fn raw_tags_below(&mut self, raw: &mut RawTags<'_>, bound: Option<u32>) -> Result<(), EncodeError> {
        while let Some((field, rest)) = raw.rest.split_first() {
            if bound.is_some_and(|bound| field.tag >= bound) {
                break;
            }
            if u64::from(field.tag) < raw.next {
                return Err(self.error(EncodeErrorKind::TagOrder { tag: field.tag }));
            }
            let length = field.data.len();
            let Ok(small) = u32::try_from(length) else {
                return Err(self.error(EncodeErrorKind::TooLong { field: "unknown_tagged_fields", length }));
            };
            self.uvarint(field.tag);
            self.uvarint(small);
            self.buffer.extend_from_slice(&field.data);
            raw.next = u64::from(field.tag) + 1;
            raw.rest = rest;
        }
        Ok(())
    }
}

/// The undecoded tagged fields of a struct that have not been written yet.
#[derive(Debug)]
pub struct RawTags<'a> {
    rest: &'a [RawTaggedField],
    /// The lowest valid tag for the next field.
    next: u64,
}
