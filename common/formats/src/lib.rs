//! The languages of schemas: Avro, Protobuf and JSON Schema, for the registry, the commands and the console.
//!
//! - A [`ParsedSchema`] is what the one parser of a language makes of a [`SchemaSource`]. It gives the text that a registry stores.
//! - A [`CompatibilityLevel`] says whether one schema reads all data of another, and names each field at which it does not.
//! - A [`SchemaFrame`] is the id with which a key or value names its schema.
//!
//! Nothing here does I/O or reads a clock. Every function accepts arbitrary input: sizes, nesting and the steps of a comparison
//! are limited, and a thread's stack of [`STACK_BYTES`] suffices. `memory` tells what a schema takes before it is parsed.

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
pub use self::protobuf::{ProtobufFile, declared_name, protobuf_imports};
pub use self::schema::{ParsedSchema, SchemaError, SchemaLanguage, SchemaSource};

/// The longest text of one schema.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// The texts of a schema and of its references together.
pub const SOURCE_BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;
/// The schemas that one schema may refer to, also through others.
pub const REFERENCES_MAX: usize = 64;
/// The deepest nesting of objects and lists in data.
pub const NESTING_MAX: usize = 64;
/// The stack that any function of this crate needs at most, also in a build without optimisation.
pub const STACK_BYTES: usize = 2 << 20;
/// The longest full name of a type. Each definition repeats the names of those around it.
const NAME_BYTES_MAX: usize = 512;

/// The reason why bytes are not of a format, as the end of a sentence.
pub type Malformed = &'static str;
