//! Decoders and encoders for record keys and values, and a schema registry client, for the `odradek` CLI and the
//! console.
//!
//! - A [`ContentDecoder`] turns Avro, Protobuf, MessagePack, integers and the records of [`internal`] topics into text.
//! - A [`ContentEncoder`] turns that text back into Avro, Protobuf and integers.
//! - The [`SchemaStore`] holds schemas from files, and fetches others from a schema [`registry`].
//! - [`draft`] checks and registers local schemas, [`import`] copies a whole registry, and [`comparison`] prints diffs.
//!
//! The usual libraries decode into a complete tree, for which a few bytes of input can demand hundreds of megabytes.
//! The Avro, Protobuf and MessagePack decoders here write JSON as they read, within the limits of `output`, so they are
//! safe on arbitrary bytes.

mod avro;
mod avro_encoder;
mod avro_union;
pub mod comparison;
mod content;
pub mod draft;
mod encode_error;
mod encoder;
mod export;
mod file;
pub mod import;
pub mod internal;
mod json_input;
mod message_pack;
mod origin;
mod output;
mod protobuf;
mod protobuf_encoder;
mod protobuf_layout;
mod protobuf_schema;
pub mod registry;
mod rivals;
mod schema;
mod store;
#[cfg(test)]
mod tests;

pub use odradek_formats::{
    CompatibilityLevel, Malformed, NESTING_MAX, ParsedSchema, RecordPart, SchemaError, SchemaFrame, SchemaId,
    SchemaLanguage, SchemaSource, input,
};

pub use self::avro::UnionStyle;
pub use self::content::{
    Content, ContentDecoder, ContentFormat, DecodeProblem, MissingSchema, OtherSchemas, RegistrySchemas, is_json,
    is_text,
};
pub use self::encode_error::EncodeError;
pub use self::encoder::{ContentEncoder, EncoderChoice, EncoderError};
pub use self::export::append_json_line;
pub use self::file::{SchemaFile, SchemaFileError};
pub use self::origin::SchemaOrigin;
pub use self::output::{DECODED_BYTES_MAX, indented};
pub use self::schema::Schema;
pub use self::store::{SchemaStore, named_schema};
