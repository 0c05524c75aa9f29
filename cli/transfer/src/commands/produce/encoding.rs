//! `produce --encode`: turns the text of keys and values into the bytes that the topic's consumers expect.

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::producer::ProducerRecord;
use odradek_operations::Client;
use odradek_records::Record;
use odradek_schemas::{ContentEncoder, EncoderChoice, EncoderError, RecordPart, SchemaStore};
use odradek_terminal::output::{self, quote};

use crate::args::ProduceArgs;
use crate::args::records::{EncodedFormat, EncodingArgs};

/// Encodes the key and the value of each record. The default encoder leaves both unchanged.
#[derive(Default)]
pub struct RecordEncoder {
    key: PartEncoder,
    value: PartEncoder,
}

#[derive(Default)]
enum PartEncoder {
    #[default]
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

impl RecordEncoder {
    pub async fn new(
        args: &EncodingArgs,
        store: Option<SchemaStore>,
        cluster: &TopicClient,
    ) -> Result<Self, ClientError> {
        let Some(store) = store else { return Ok(Self::default()) };
        let topic = &cluster.topic;
        let wants_schema = [args.key_as, args.value_as].contains(&Some(EncodedFormat::Schema));
        let recent = if args.follows_topic() || wants_schema { cluster.recent_records().await } else { Vec::new() };
        let key = PartEncoder::new(args, &store, topic, RecordPart::Key, &recent).await?;
        let value = PartEncoder::new(args, &store, topic, RecordPart::Value, &recent).await?;

        // Fail if no schema was found, so that a mistyped topic or schema registry does not silently produce plain
        // JSON.
        let has_key_encoder = matches!(key, PartEncoder::Content(_)) && args.key_as.is_none();
        let expects_schema = args.message.is_some() || args.follows_topic() && !has_key_encoder;
        if expects_schema && args.value_as.is_none() && matches!(value, PartEncoder::Text) {
            return Err(no_schema(&store, topic, RecordPart::Value).await);
        }
        Ok(Self { key, value })
    }

    /// Returns true if `line` is blank and values are encoded with a schema or as numbers. A blank line is neither JSON
    /// nor a number, so it yields no record.
    pub fn skips(&self, line: &[u8]) -> bool {
        matches!(self.value, PartEncoder::Content(_)) && line.trim_ascii().is_empty()
    }

    pub fn encode(&self, record: &mut ProducerRecord) -> Result<(), ClientError> {
        let parts =
            [(RecordPart::Key, &self.key, &mut record.key), (RecordPart::Value, &self.value, &mut record.value)];
        for (part, encoder, content) in parts {
            let Some(text) = content else { continue };
            let invalid =
                |reason: &str| ClientError::failed(format!("the {} cannot be encoded: {reason}", part.name()));
            match encoder {
                PartEncoder::Text => {}
                PartEncoder::Hexadecimal => {
                    let bytes = hex::decode(text.trim_ascii()).map(Bytes::from);
                    *text = bytes.map_err(|_| invalid("it takes two hexadecimal digits for each byte, as 00ff"))?;
                }
                PartEncoder::Content(encoder) => {
                    *text = Bytes::from(encoder.encode(text).map_err(|error| invalid(&error.to_string()))?);
                    // Drop the old schema ID header, which an export from `consume --decode` contains. Consumers would
                    // prefer it to the new ID.
                    record.headers.retain(|(name, _)| name != part.id_header());
                }
            }
        }
        Ok(())
    }
}

impl PartEncoder {
    async fn new(
        args: &EncodingArgs,
        store: &SchemaStore,
        topic: &str,
        part: RecordPart,
        recent: &[Record],
    ) -> Result<Self, ClientError> {
        let of_values =
            EncoderChoice { subject: args.subject.as_deref(), message: args.message.as_deref(), id_of_file: None };
        let (format, file, choice) = match part {
            RecordPart::Key => (args.key_as, &args.schemas.key_schema, EncoderChoice::default()),
            RecordPart::Value => (args.value_as, &args.schemas.schema, of_values),
        };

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
