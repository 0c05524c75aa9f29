//! The formats of keys and values, and the client of schema registries, for `odradek` and the console.
//!
//! - A [`ContentDecoder`] turns Avro, Protobuf, MessagePack, integers and the records of [`internal`] topics into text.
//! - A [`ContentEncoder`] turns that text back into Avro, Protobuf and integers.
//! - The [`SchemaStore`] holds the schemas of files, and requests those of a [`registry`].
//! - A [`draft`] is checked and registered there, [`import`] copies a whole registry, and [`comparison`] shows schemas to people.
//!
//! The libraries' decoders build whole trees, in which a few bytes can claim hundreds of megabytes. The decoders here write JSON
//! while they read, within the limits of `output`, and accept arbitrary bytes.

mod avro;
mod avro_encoder;
pub mod comparison;
mod content;
pub mod draft;
mod encoder;
mod file;
pub mod import;
pub mod internal;
mod message_pack;
mod output;
mod protobuf;
mod protobuf_schema;
pub mod registry;
mod schema;
mod store;
#[cfg(test)]
mod tests;

pub use odradek_formats::{
    CompatibilityLevel, Malformed, NESTING_MAX, ParsedSchema, RecordPart, SchemaError, SchemaFrame, SchemaId,
    SchemaLanguage, SchemaSource, input,
};

pub use self::content::{
    Content, ContentDecoder, ContentFormat, DecodeProblem, MissingSchema, OtherSchemas, RegistrySchemas, is_json,
};
pub use self::encoder::{ContentEncoder, EncoderChoice, EncoderError};
pub use self::file::{SchemaFile, SchemaFileError};
pub use self::output::{DECODED_BYTES_MAX, indented};
pub use self::schema::{EncodeError, Schema};
pub use self::store::{SchemaStore, named_schema};
