//! `produce --encode`: turns the text of keys and values into the bytes that the topic's consumers expect.
//!
//! A line of an export says how its key and value were stored, and they are encoded in that way again. Other text is
//! encoded like the topic's records.

use std::collections::BTreeMap;

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::producer::ProducerRecord;
use odradek_client::text::json::{RAW_FORMAT, RecordEncodings, StoredEncoding};
use odradek_operations::Client;
use odradek_records::Record;
use odradek_schemas::{
    ContentEncoder, ContentFormat, EncoderChoice, EncoderError, RecordPart, SchemaFrame, SchemaStore,
};
use odradek_terminal::output::{self, quote};

use super::plain_text::PlainTextGuard;
use crate::args::records::{EncodedFormat, EncodingArgs};
use crate::args::{ProduceArgs, ProduceFormat};
use crate::commands::schema_ids::ImportedSchemas;

/// Encodes the key and the value of each record. Without any flag, it leaves both unchanged.
pub struct RecordEncoder<'a> {
    command: &'a ProduceArgs,
    store: Option<SchemaStore>,
    key: PartEncoder,
    value: PartEncoder,
    /// The encoders for the encodings that lines have named.
    exported: BTreeMap<(RecordPart, StoredEncoding), PartEncoder>,
    /// The error for a line that names no encoding, if the topic has no schema either.
    no_schema: Option<ClientError>,
    guard: PlainTextGuard,
    imported: ImportedSchemas,
}

enum PartEncoder {
    Text,
    Hexadecimal,
    Content(ContentEncoder),
}

/// Loads the schema files. Returns `None` if no flag enables encoding.
pub fn open_store(client: &Client, command: &ProduceArgs) -> Result<Option<SchemaStore>, ClientError> {
    let args = &command.encoding;
    let is_on = args.follows_topic() || args.key_as.is_some() || args.value_as.is_some();
    is_on.then(|| args.schemas.store(client, command.topic())).transpose()
}

impl<'a> RecordEncoder<'a> {
    pub async fn new(
        client: &Client,
        command: &'a ProduceArgs,
        store: Option<SchemaStore>,
        cluster: &TopicClient,
    ) -> Result<Self, ClientError> {
        let args = &command.encoding;
        let plain = Self {
            command,
            store: None,
            key: PartEncoder::Text,
            value: PartEncoder::Text,
            exported: BTreeMap::new(),
            no_schema: None,
            guard: PlainTextGuard::new(client, cluster, command),
            imported: ImportedSchemas::new(client, cluster),
        };
        let Some(store) = store else { return Ok(plain) };

        let topic = &cluster.topic;
        let wants_schema = [args.key_as, args.value_as].contains(&Some(EncodedFormat::Schema));
        let recent = if args.follows_topic() || wants_schema { cluster.recent_records().await } else { Vec::new() };
        let key = PartEncoder::new(args, &store, topic, RecordPart::Key, &recent).await?;
        let value = PartEncoder::new(args, &store, topic, RecordPart::Value, &recent).await?;

        // Fail if no schema was found, so that a mistyped topic or schema registry does not silently produce plain
        // JSON.
        let has_key_encoder = matches!(key, PartEncoder::Content(_)) && args.key_as.is_none();
        let expects_schema = args.message.is_some() || args.follows_topic() && !has_key_encoder;
        let lacks_schema = expects_schema && args.value_as.is_none() && matches!(value, PartEncoder::Text);
        let no_schema = if lacks_schema { Some(no_schema(&store, topic, RecordPart::Value).await) } else { None };
        match no_schema {
            // Only JSON lines can name their own schemas.
            Some(error) if command.format != ProduceFormat::Json => Err(error),
            no_schema => Ok(Self { store: Some(store), key, value, no_schema, ..plain }),
        }
    }

    /// Returns true if `line` is blank and values are encoded with a schema or as numbers. A blank line is neither JSON
    /// nor a number, so it yields no record.
    pub fn skips(&self, line: &[u8]) -> bool {
        matches!(self.value, PartEncoder::Content(_)) && line.trim_ascii().is_empty()
    }

    pub async fn encode(
        &mut self,
        record: &mut ProducerRecord,
        mut encodings: RecordEncodings,
    ) -> Result<(), ClientError> {
        // The origin of stored bytes does not say how to encode them.
        for (part, encoding) in [(RecordPart::Key, &mut encodings.key), (RecordPart::Value, &mut encodings.value)] {
            if let Some(origin) = encoding.take_if(|encoding| encoding.cluster.is_some())
                && matches!(self.usual(part), PartEncoder::Text)
                && self.command.encoding.format_of(part).is_none()
            {
                self.imported.check(part, record, &origin).await?;
            }
        }

        if let Some(error) = &self.no_schema
            && record.value.is_some()
            && encodings == RecordEncodings::default()
        {
            return Err(error.clone());
        }

        let parts = [
            (RecordPart::Key, &mut record.key, encodings.key),
            (RecordPart::Value, &mut record.value, encodings.value),
        ];
        for (part, content, encoding) in parts {
            let Some(text) = content else { continue };
            if encoding.is_none() && self.guard.applies_to(part, text, &record.headers) {
                Box::pin(self.guard.check(part, text)).await?;
            }
            let invalid = |reason: &str| format!("the {} cannot be encoded: {reason}", part.name());
            let (encoder, exported) = match encoding {
                Some(encoding) if !self.has_fixed_format(part) => {
                    let wanted = (part, encoding);
                    if !self.exported.contains_key(&wanted) {
                        let encoder = Box::pin(self.encoder_for(part, &wanted.1)).await;
                        self.exported.insert(wanted.clone(), encoder.map_err(|error| error.reworded(invalid))?);
                    }
                    (&self.exported[&wanted], Some(wanted.1))
                }
                _ => (self.usual(part), None),
            };

            *text = encoder.encode(text, exported.as_ref()).map_err(|error| error.reworded(invalid))?;
            if matches!(encoder, PartEncoder::Content(_)) {
                // Drop the old schema ID header, which an export from `consume --decode` contains. Consumers would
                // prefer it to the new ID.
                record.headers.retain(|(name, _)| name != part.id_header());
            }
        }
        Ok(())
    }

    fn usual(&self, part: RecordPart) -> &PartEncoder {
        if part == RecordPart::Key { &self.key } else { &self.value }
    }

    /// Returns true if a flag names a format without a schema, which overrides the encoding of an export.
    fn has_fixed_format(&self, part: RecordPart) -> bool {
        self.command.encoding.format_of(part).is_some_and(|format| format != EncodedFormat::Schema)
    }

    async fn encoder_for(&self, part: RecordPart, encoding: &StoredEncoding) -> Result<PartEncoder, ClientError> {
        if encoding.format == RAW_FORMAT {
            return Ok(PartEncoder::Text);
        }
        let args = &self.command.encoding;
        let store = match &self.store {
            Some(store) if args.follows_topic() || args.format_of(part).is_some() => store,
            _ => {
                return Err(ClientError::failed(format!(
                    "it was decoded from {:.40}; add --encode, or --{}-as text to store its text",
                    encoding.format,
                    part.name()
                )));
            }
        };
        if encoding.format == ContentFormat::Bytes.name() {
            return Ok(PartEncoder::Hexadecimal);
        }

        let usual = if let PartEncoder::Content(encoder) = self.usual(part) { Some(encoder) } else { None };
        let encoder = store.encoder_for(self.command.topic(), part, encoding, args.choice_for(part), usual).await?;
        Ok(PartEncoder::Content(encoder))
    }
}

impl PartEncoder {
    /// Encodes `text`, which was decoded from `exported` if that is given.
    fn encode(&self, text: &Bytes, exported: Option<&StoredEncoding>) -> Result<Bytes, ClientError> {
        let encoded = match (self, exported) {
            (Self::Text, _) => return Ok(text.clone()),
            (Self::Hexadecimal, _) => {
                let bytes = hex::decode(text.trim_ascii()).map(Bytes::from);
                return bytes
                    .map_err(|_| ClientError::failed("it takes two hexadecimal digits for each byte, as 00ff"));
            }
            (Self::Content(encoder), Some(exported)) => encoder.encode_exported(text, exported),
            // A schema of strings would accept these bytes, and frame them a second time.
            (Self::Content(_), None) if SchemaFrame::in_prefix(text).is_some() => {
                return Err(ClientError::failed("it begins with a schema id already; write it without --encode"));
            }
            (Self::Content(encoder), None) => encoder.encode(text),
        };
        encoded.map(Bytes::from).map_err(|error| ClientError::failed(error.to_string()))
    }

    async fn new(
        args: &EncodingArgs,
        store: &SchemaStore,
        topic: &str,
        part: RecordPart,
        recent: &[Record],
    ) -> Result<Self, ClientError> {
        let format = args.format_of(part);
        let choice = args.choice_for(part);
        let file = if part == RecordPart::Key { &args.schemas.key_schema } else { &args.schemas.schema };

        let name = part.name();
        let names_schema = file.is_some() || choice.subject.is_some() || choice.message.is_some();
        let evidence = match format {
            None if !args.follows_topic() => return Ok(Self::Text),
            // The user explicitly wants the schema file, so the recent records must not select another schema.
            Some(EncodedFormat::Schema) if file.is_some() => &[],
            None | Some(EncodedFormat::Schema) => recent,
            Some(_) if names_schema => {
                return Err(ClientError::usage(format!("this --{name}-as uses no schema; leave out one of the two")));
            }
            Some(EncodedFormat::Int32) => return Ok(Self::Content(ContentEncoder::Int32)),
            Some(EncodedFormat::Int64) => return Ok(Self::Content(ContentEncoder::Int64)),
            Some(EncodedFormat::Text) => return Ok(Self::Text),
            Some(EncodedFormat::Hex) => return Ok(Self::Hexadecimal),
        };

        let message = choice.message.or(file.as_ref().and_then(|file| file.message.as_deref()));
        let failed = |error: EncoderError| {
            ClientError::from(error).reworded(|message| format!("the {name}s cannot be encoded: {message}"))
        };
        let registered = store.register_file(topic, part, recent).await.map_err(failed)?;
        registered.iter().filter(|one| one.created).for_each(|one| output::note(&one.to_string()));
        let choice = EncoderChoice { message, id_of_file: registered.last().map(|one| one.id), ..choice };
        let encoder = store.encoder(topic, part, choice, evidence).await.map_err(failed)?;

        if let (Some(file), Some(ContentEncoder::Schema { id: None, .. })) = (file, &encoder)
            && let Ok(Some(_)) = store.registry.find().await
        {
            output::note(&format!(
                "warning: the {name}s get no schema id, which a registry's consumers need; `odradek schema register {topic}-{name} \
                 {}` changes that, and --schema-registry '' ends this warning",
                quote(&file.path.to_string_lossy())
            ));
        }

        match encoder {
            Some(encoder @ ContentEncoder::Schema { .. }) => Ok(Self::Content(encoder)),
            _ if format.is_some() => Err(no_schema(store, topic, part).await),
            encoder => Ok(encoder.map_or(Self::Text, Self::Content)),
        }
    }
}

async fn no_schema(store: &SchemaStore, topic: &str, part: RecordPart) -> ClientError {
    let name = part.name();
    let remedy = match (part, store.can_encode(topic, part).await) {
        (RecordPart::Value, true) => {
            "register one with `odradek schema register`, or give --subject, --schema FILE or --value-as text"
        }
        (RecordPart::Value, false) => "give --schema-registry URL or --schema FILE, or --value-as text",
        (RecordPart::Key, true) => "give --key-schema FILE",
        (RecordPart::Key, false) => "give --schema-registry URL or --key-schema FILE",
    };
    ClientError::failed(format!("no schema is known for {topic}-{name}; {remedy}"))
}
