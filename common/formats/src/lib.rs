//! The schema languages Avro, Protobuf and JSON Schema, shared by the schema registry, the CLI and the console.
//!
//! - A [`ParsedSchema`] is the result of parsing a [`SchemaSource`]. It provides the text that a schema registry
//!   stores.
//! - A [`CompatibilityLevel`] checks whether one schema can read all data of another, and names each field where it
//!   cannot.
//! - A [`JsonValidator`] checks data against a JSON Schema.
//! - A [`SchemaFrame`] holds the schema ID that a key or value carries.
//!
//! Nothing here performs I/O or reads a clock. Every function is safe on arbitrary input: sizes, nesting and the steps
//! of a comparison are limited, and a thread stack of [`STACK_BYTES`] suffices. `memory` estimates a schema's memory
//! use before it is parsed.

pub mod avro;
mod compatibility;
mod decimal;
mod framing;
pub mod input;
mod json;
mod json_schema;
mod memory;
mod protobuf;
mod schema;
#[cfg(test)]
mod tests;

pub use self::compatibility::{CompatibilityLevel, Direction, Incompatibility};
pub use self::framing::{RecordPart, SchemaFrame, SchemaId};
pub use self::json::JsonValue;
pub use self::json_schema::{JsonValidator, JsonViolation};
pub use self::protobuf::{ProtobufFile, declared_name, protobuf_imports};
pub use self::schema::{ParsedSchema, SchemaError, SchemaLanguage, SchemaSource};

/// The maximum size of one schema's text.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// The maximum total size of a schema's text and those of its references.
pub const SOURCE_BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;
/// The maximum number of schemas that one schema may reference, directly or indirectly.
pub const REFERENCES_MAX: usize = 64;
/// The maximum nesting depth of objects and lists in data.
pub const NESTING_MAX: usize = 64;
/// The stack size that suffices for any function of this crate, even in an unoptimised build.
pub const STACK_BYTES: usize = 2 << 20;
/// The maximum length of a type's full name. It must be limited, because each nested definition repeats the names that
/// enclose it.
const NAME_BYTES_MAX: usize = 512;

/// The reason why bytes cannot be decoded, worded to complete an error message.
pub type Malformed = &'static str;
