//! The flags that control decoding in `odradek consume` and encoding in `odradek produce`.

use clap::{Args as ClapArgs, ValueEnum};
use odradek_client::error::ClientError;
use odradek_operations::Client;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{ContentFormat, EncoderChoice, RecordPart, SchemaFile, SchemaStore};

#[derive(Debug, ClapArgs)]
pub struct SchemaArgs {
    /// A schema registry with Confluent's API; several URLs with commas, or '' for none. USER:PASSWORD@ in a URL is
    /// used for authentication. Default: ODRADEK_SCHEMA_REGISTRY, SCHEMA_REGISTRY, or the cluster's own.
    #[arg(long, value_name = "URL,...")]
    schema_registry: Option<String>,
    /// An .avsc, .proto or .json file for the values; FILE#NAME names the Protobuf message.
    #[arg(long, alias = "value-schema", value_name = "FILE")]
    pub schema: Option<SchemaFile>,
    /// Like --schema, for the keys.
    #[arg(long, value_name = "FILE")]
    pub key_schema: Option<SchemaFile>,
}

impl SchemaArgs {
    pub fn is_given(&self) -> bool {
        self.schema_registry.is_some() || self.schema.is_some() || self.key_schema.is_some()
    }

    /// Creates the schema store for `topic`, and loads the schema files into it. It does not contact the schema
    /// registry.
    pub fn store(&self, client: &Client, topic: &str) -> Result<SchemaStore, ClientError> {
        let mut store = SchemaStore::new(RegistryFinder::new(client, self.schema_registry.as_deref())?);
        let files =
            [("--schema", RecordPart::Value, &self.schema), ("--key-schema", RecordPart::Key, &self.key_schema)];
        for (flag, part, file) in files {
            let Some(file) = file else { continue };
            let added = store.add_file(topic, part, file);
            added.map_err(|error| ClientError::usage(format!("{flag} {}: {error}", file.path.display())))?;
        }
        Ok(store)
    }
}

#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Decoding, which each of these flags turns on")]
pub struct DecodingArgs {
    /// Print Avro, Protobuf, MessagePack and the records of internal topics as JSON, and integer keys as numbers.
    /// Filters see the same text.
    #[arg(long)]
    decode: bool,
    /// The format of the keys.
    #[arg(long, value_enum, value_name = "FORMAT", ignore_case = true)]
    pub key_as: Option<DecodedFormat>,
    /// The format of the values.
    #[arg(long, value_enum, value_name = "FORMAT", ignore_case = true)]
    pub value_as: Option<DecodedFormat>,
    #[command(flatten)]
    pub schemas: SchemaArgs,
}

impl DecodingArgs {
    pub fn is_on(&self) -> bool {
        self.decode || self.key_as.is_some() || self.value_as.is_some() || self.schemas.is_given()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum DecodedFormat {
    Auto,
    Json,
    Avro,
    Protobuf,
    #[value(alias = "msgpack")]
    Messagepack,
    #[value(alias = "int")]
    Int32,
    #[value(alias = "long")]
    Int64,
    #[value(alias = "string")]
    Text,
    #[value(alias = "bytes")]
    Hex,
}

impl From<DecodedFormat> for ContentFormat {
    fn from(format: DecodedFormat) -> Self {
        match format {
            DecodedFormat::Auto => Self::Automatic,
            DecodedFormat::Json => Self::Json,
            DecodedFormat::Avro => Self::Avro,
            DecodedFormat::Protobuf => Self::Protobuf,
            DecodedFormat::Messagepack => Self::MessagePack,
            DecodedFormat::Int32 => Self::Int32,
            DecodedFormat::Int64 => Self::Int64,
            DecodedFormat::Text => Self::Text,
            DecodedFormat::Hex => Self::Bytes,
        }
    }
}

#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Encoding")]
pub struct EncodingArgs {
    /// Encode keys and values in the topic's existing format: JSON with its schemas, and numbers as integer keys. Lines
    /// of `consume --decode -o json` get their own formats back. Each flag that names a schema or a registry implies it.
    #[arg(long)]
    encode: bool,
    /// Encode the keys in this format, regardless of the topic's existing format.
    #[arg(long, value_enum, value_name = "FORMAT", ignore_case = true)]
    pub key_as: Option<EncodedFormat>,
    /// Encode the values in this format, regardless of the topic's existing format.
    #[arg(long, value_enum, value_name = "FORMAT", ignore_case = true)]
    pub value_as: Option<EncodedFormat>,
    #[command(flatten)]
    pub schemas: SchemaArgs,
    /// The registry's subject whose latest schema encodes the values. Default: TOPIC-value.
    #[arg(long, value_name = "SUBJECT", conflicts_with = "schema")]
    pub subject: Option<String>,
    /// The Protobuf message of the values. Default: that of the topic's newest record, or the first.
    #[arg(long, value_name = "MESSAGE")]
    pub message: Option<String>,
}

impl EncodingArgs {
    /// Returns true if keys and values without an explicit format should be encoded like the topic's existing records.
    pub fn follows_topic(&self) -> bool {
        self.encode || self.schemas.is_given() || self.subject.is_some() || self.message.is_some()
    }

    pub fn format_of(&self, part: RecordPart) -> Option<EncodedFormat> {
        if part == RecordPart::Key { self.key_as } else { self.value_as }
    }

    pub fn choice_for(&self, part: RecordPart) -> EncoderChoice<'_> {
        match part {
            RecordPart::Key => EncoderChoice::default(),
            RecordPart::Value => {
                EncoderChoice { subject: self.subject.as_deref(), message: self.message.as_deref(), id_of_file: None }
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum EncodedFormat {
    #[value(aliases = ["avro", "protobuf"])]
    Schema,
    #[value(alias = "int")]
    Int32,
    #[value(alias = "long")]
    Int64,
    #[value(alias = "string")]
    Text,
    #[value(alias = "bytes")]
    Hex,
}
