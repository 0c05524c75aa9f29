//! Parses a request's JSON body with bounded memory.
//!
//! A parsed tree of tiny objects takes about a hundred times the size of its text. A schema arrives as a single string,
//! so no legitimate request needs many values, and they are counted before the tree is built.

use odradek_formats::TEXT_BYTES_MAX;
use serde_json::{Map, Value};

use crate::{Problem, RegistryError, RegistryRequest};

/// The size limit of a request body. The largest allowed schema fits even if every character is escaped.
pub const BODY_BYTES_MAX: usize = 8 * TEXT_BYTES_MAX;
/// Reading a large body takes at most this multiple of its size in memory.
pub const BODY_MEMORY_FACTOR: usize = 4;
const VALUES_MAX: usize = 10_000;
pub(crate) const SCHEMA_FIELD: &str = "schema";

impl RegistryRequest {
    /// Parses the body as a JSON object. Only the [`SCHEMA_FIELD`] may be large: the number of values and the total
    /// size of the other fields are limited.
    pub(crate) fn json(&self) -> Result<Map<String, Value>, RegistryError> {
        let (text, false) = encoding_rs::UTF_8.decode_with_bom_removal(&self.body) else {
            return Err(malformed("it is not UTF-8"));
        };
        let body = text.as_bytes();
        let too_large = || {
            Problem::TooLarge.because(format!(
                "Invalid schema: beside the text of a schema, a request may have {VALUES_MAX} JSON values with {TEXT_BYTES_MAX} bytes"
            ))
        };
        if count_values(body) > VALUES_MAX {
            return Err(too_large());
        }
        let Value::Object(fields) = serde_json::from_slice(body).map_err(malformed)? else {
            return Err(malformed("it is no object"));
        };
        let others = fields.iter().filter(|(name, _)| *name != SCHEMA_FIELD);
        let bytes: usize = others.map(|(name, value)| name.len() + text_bytes(value)).sum();
        if bytes > TEXT_BYTES_MAX { Err(too_large()) } else { Ok(fields) }
    }
}

pub(crate) fn malformed(reason: impl ToString) -> RegistryError {
    let reason = reason.to_string();
    Problem::BadRequest.because(format!("The body is not the JSON object that this route takes: {reason:.300}"))
}

/// Estimates the number of values without parsing. Each array item and object member follows a comma or an opening
/// bracket.
fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn text_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(text_bytes).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| name.len() + text_bytes(value)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}
