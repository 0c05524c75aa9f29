//! Reads the bytes and variable-length integers that records, Avro and Protobuf consist of.

use super::Malformed;

pub const TRUNCATED: Malformed = "the data ends too early";

/// The bytes that are still to be read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByteInput<'a>(pub &'a [u8]);

impl<'a> ByteInput<'a> {
    #[inline]
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..length).ok_or(TRUNCATED)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED)
    }

    #[inline]
    pub fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28, 35, 42, 49, 56, 63] {
            let byte = *self.0.split_off_first().ok_or(TRUNCATED)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err("a number has too many bytes")
    }

    #[inline]
    pub fn zigzag(&mut self) -> Result<i64, Malformed> {
        self.varint().map(signed)
    }

    pub fn finish(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err("bytes follow the end of the data") }
    }
}

/// Undoes the zigzag encoding.
#[inline]
pub fn signed(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

#[inline]
pub fn write_zigzag(out: &mut Vec<u8>, number: i64) {
    prost::encoding::encode_varint((number << 1 ^ number >> 63) as u64, out);
}
