//! Chooses how to encode new keys and values of a topic, so that its existing consumers can read them.
//!
//! The choice is based on the topic's recent records. If they carry a schema ID, a record without one would break the
//! consumers, so a schema file alone is not enough. The records also reveal the Protobuf message type, and the schema
//! of a topic that has no subject. Conversely, a schema ID would break consumers of plain Avro, so none is added merely
//! because a schema registry exists.

use std::sync::Arc;

use odradek_client::error::ClientError;
use odradek_records::Record;

use crate::draft::{RegisteredVersion, SchemaDraft};
use crate::registry::{RegistryFailure, RegistryOrigin, if_present};
use crate::rivals::registered_event_types;
use crate::store::compiled;
use crate::{
    ContentDecoder, ContentFormat, EncodeError, RecordPart, Schema, SchemaError, SchemaId, SchemaStore, named_schema,
};

#[derive(Clone)]
pub enum ContentEncoder {
    /// Encodes with a schema. If `id` is set, the data is prefixed with Confluent's framing.
    Schema {
        schema: Arc<Schema>,
        id: Option<u32>,
        /// The schemas of the topic's other event types, if the user has not chosen among them. A value that one of
        /// them also accepts is refused.
        rivals: Vec<Arc<Schema>>,
    },
    Int32,
    Int64,
}

impl ContentEncoder {
    /// Encodes `text`, which has the form that the decoder produces: JSON, except that a lone string has no quotes.
    pub fn encode(&self, text: &[u8]) -> Result<Vec<u8>, EncodeError> {
        let text = std::str::from_utf8(text).map_err(|_| EncodeError::NoText)?;
        let no_integer = |bits| EncodeError::NoInteger { text: format!("{text:.40}"), bits };
        match self {
            Self::Int32 => {
                text.trim().parse().map(|number| i32::to_be_bytes(number).into()).map_err(|_| no_integer(32))
            }
            Self::Int64 => {
                text.trim().parse().map(|number| i64::to_be_bytes(number).into()).map_err(|_| no_integer(64))
            }
            Self::Schema { schema, id, rivals } => {
                let bytes = encode_with(schema, text, *id)?;
                let Some(rival) = rivals.iter().find(|rival| encode_with(rival, text, None).is_ok()) else {
                    return Ok(bytes);
                };
                let [first, second] = [schema, rival].map(|schema| schema.name().unwrap_or_default().to_owned());
                Err(EncodeError::AmbiguousSchema { first, second })
            }
        }
    }

    pub fn format(&self) -> ContentFormat {
        match self {
            Self::Schema { schema, .. } => schema.format(),
            Self::Int32 => ContentFormat::Int32,
            Self::Int64 => ContentFormat::Int64,
        }
    }

    pub fn schema_id(&self) -> Option<u32> {
        if let Self::Schema { id, .. } = self { *id } else { None }
    }
}

fn encode_with(schema: &Schema, text: &str, id: Option<u32>) -> Result<Vec<u8>, EncodeError> {
    schema.encode(text, id).or_else(|error| {
        if !schema.may_be_string(text) {
            return Err(error);
        }
        schema.encode(&serde_json::Value::from(text).to_string(), id).map_err(|_| error)
    })
}

/// The encoding options that the user has chosen. Everything else is derived from the topic.
#[derive(Clone, Copy, Default)]
pub struct EncoderChoice<'a> {
    /// The subject whose latest schema is used. The default is `TOPIC-key` or `TOPIC-value`.
    pub subject: Option<&'a str>,
    pub message: Option<&'a str>,
    /// The schema ID that [`SchemaStore::register_file`] returned for the schema file.
    pub id_of_file: Option<u32>,
}

#[derive(Debug, thiserror::Error)]
pub enum EncoderError {
    #[error("the topic's records name schema {0} of a registry, and no --schema-registry is given")]
    NoRegistry(SchemaId),
    #[error("the subject {0} needs a --schema-registry")]
    SubjectWithoutRegistry(String),
    #[error("the registry has no subject {0}; `odradek schema list` shows all")]
    NoSubject(String),
    #[error("{subject}: {failure}")]
    Subject { subject: String, failure: RegistryFailure },
    #[error(
        "{subject} may exist, and its consumers then need schema ids: {failure}; --schema-registry '' writes without them"
    )]
    UnknownSubject { subject: String, failure: RegistryFailure },
    #[error("the topic's records name schema {id}: {failure}")]
    OfRecords { id: SchemaId, failure: RegistryFailure },
    #[error("the cluster's registry cannot be found: {0}")]
    Search(#[from] ClientError),
    #[error("the registry's response lacks the schema's id")]
    NoNumber,
    #[error("it was decoded from {0}, which cannot be written; export it without decoding")]
    NoEncoder(String),
    #[error("it was not decoded with a registry's schema; give its schema file")]
    NoOriginal,
    #[error(
        "its schema had the id {id}, and this registry has it neither under that id nor in {subject}; register it \
         there, or choose another schema with --subject or a schema file"
    )]
    OtherOriginal { id: SchemaId, subject: String },
    #[error(
        "it was exported as {exported}, and the chosen schema is {chosen}; to convert it, remove its {}_encoding",
        part.name()
    )]
    OtherName { exported: String, chosen: String, part: RecordPart },
    #[error(transparent)]
    Message(#[from] SchemaError),
}

impl From<EncoderError> for ClientError {
    fn from(error: EncoderError) -> Self {
        let message = error.to_string();
        match error {
            EncoderError::Subject { failure: failure @ RegistryFailure::Denied { right: Some(_), .. }, .. } => {
                Self::from(failure).reworded(|_| message)
            }
            _ => Self::failed(message),
        }
    }
}

/// How a topic's recent records are encoded.
enum TopicHabit {
    /// The schema ID of the newest record that has one, and the full name of that record's Protobuf message.
    Registry {
        id: SchemaId,
        message: Option<String>,
        /// One schema for each record name among the recent records.
        event_types: Vec<Arc<Schema>>,
    },
    Integer(ContentEncoder),
    Other,
}

impl SchemaStore {
    /// Registers the schema file under the topic's subject unless it is already there, as Confluent's tools do. The
    /// last result is for the file itself, after those for its imports.
    ///
    /// Returns nothing if there is no schema file or no schema registry. It also returns nothing if the user has not
    /// asked for a schema registry, the `recent` records have no ID, and the topic has no subject.
    pub async fn register_file(
        &self,
        topic: &str,
        part: RecordPart,
        recent: &[Record],
    ) -> Result<Vec<RegisteredVersion>, EncoderError> {
        let Some((_, source)) = self.files.get(&(topic.to_owned(), part)) else { return Ok(Vec::new()) };
        let subject = default_subject(topic, part);

        let is_chosen = match self.registry.origin {
            RegistryOrigin::Flag => true,
            RegistryOrigin::Variable => recent.iter().all(|record| part.of(record).is_none()),
            RegistryOrigin::Surroundings => false,
        };
        let decoder = self.decoder(topic, part, ContentFormat::Automatic);
        let is_meant = is_chosen
            || matches!(self.habit(topic, &decoder, recent).await, TopicHabit::Registry { .. })
            || self.has_subject(&subject, recent).await?;

        let registry = if is_meant { self.registry.find().await? } else { None };
        let Some(registry) = registry else { return Ok(Vec::new()) };
        let registered = SchemaDraft::from(source.as_ref().clone()).register(&registry, &subject).await;
        registered.map_err(|failure| EncoderError::Subject { subject, failure })
    }

    /// Returns true if the schema registry has `subject`. If the schema registry fails, `recent` records without a
    /// schema ID are taken as a no, so that producing plain records does not depend on it.
    async fn has_subject(&self, subject: &str, recent: &[Record]) -> Result<bool, EncoderError> {
        let found = match self.registry.find().await {
            Ok(Some(registry)) => if_present(compiled(&registry, registry.version(subject, None)).await),
            Ok(None) => Ok(None),
            Err(error) => Err(RegistryFailure::Unreachable(error.message)),
        };
        match found {
            Ok(latest) => Ok(latest.is_some()),
            Err(_) if !recent.is_empty() => Ok(false),
            Err(failure) => Err(EncoderError::UnknownSubject { subject: subject.to_owned(), failure }),
        }
    }

    /// Chooses the encoder for the topic's keys or values, based on `recent` records, newest first. Returns `None` if
    /// nothing indicates that this part is encoded.
    pub async fn encoder(
        &self,
        topic: &str,
        part: RecordPart,
        choice: EncoderChoice<'_>,
        recent: &[Record],
    ) -> Result<Option<ContentEncoder>, EncoderError> {
        let decoder = self.decoder(topic, part, ContentFormat::Automatic);
        let habit = self.habit(topic, &decoder, recent).await;
        let (used_id, used_message) = match &habit {
            TopicHabit::Registry { id, message, .. } => (Some(*id), message.as_deref()),
            _ => (None, None),
        };

        // If the user gave a schema file only for the other part of the record, a schema registry that was merely
        // discovered must not fail the command.
        let is_beside_file =
            self.registry.origin == RegistryOrigin::Surroundings && self.files.keys().any(|(other, _)| other == topic);
        let is_plain = used_id.is_none() && choice.subject.is_none() && (decoder.schema.is_some() || is_beside_file);
        let has_file = decoder.schema.is_some();
        let is_chosen = choice.subject.is_some() || choice.message.is_some() || has_file;
        let found = match decoder.schema {
            Some(file) if choice.id_of_file.is_some() => Some((file, choice.id_of_file)),
            file if is_plain && !self.has_subject(&default_subject(topic, part), recent).await? => {
                file.map(|file| (file, None))
            }
            _ => self.registered(topic, part, choice, used_id).await?.map(|(schema, id)| (schema, Some(id))),
        };

        let Some((schema, id)) = found else {
            return Ok(if let TopicHabit::Integer(encoder) = habit { Some(encoder) } else { None });
        };

        // A subject may be named after one of the messages in its schema.
        let of_subject = choice.subject.and_then(|subject| schema.select(subject.rsplit('-').next()?).ok());
        let is_message_chosen = choice.message.is_some() || of_subject.is_some() || has_file;
        let selected = match choice.message {
            Some(name) => Some(schema.select(name)?),
            None => of_subject.or_else(|| schema.select(used_message?).ok()),
        };
        let schema = selected.map_or(schema, Arc::new);

        let mut rivals = Vec::new();
        if !is_chosen && let TopicHabit::Registry { event_types, .. } = habit {
            rivals = event_types;
        }
        if part == RecordPart::Value && !is_message_chosen {
            rivals.extend(schema.event_messages());
            if !is_chosen && let Some(registry) = self.registry.find().await? {
                rivals.extend(Box::pin(registered_event_types(&registry, topic, &schema)).await?);
            }
        }
        rivals.retain(|rival| rival.name().is_some_and(|name| schema.is_other_than(name)));
        Ok(Some(ContentEncoder::Schema { schema, id, rivals }))
    }

    /// Returns the subject's latest schema with its ID or, if the default subject does not exist, the schema `used_id`
    /// that the topic's records use. A chosen subject must exist.
    async fn registered(
        &self,
        topic: &str,
        part: RecordPart,
        choice: EncoderChoice<'_>,
        used_id: Option<SchemaId>,
    ) -> Result<Option<(Arc<Schema>, u32)>, EncoderError> {
        let subject = choice.subject.map_or_else(|| default_subject(topic, part), str::to_owned);
        let Some(registry) = self.registry.find().await? else {
            return match used_id {
                Some(id) => Err(EncoderError::NoRegistry(id)),
                None if choice.subject.is_some() => Err(EncoderError::SubjectWithoutRegistry(subject)),
                None => Ok(None),
            };
        };

        let (schema, id) = match (if_present(compiled(&registry, registry.version(&subject, None)).await), used_id) {
            (Ok(Some(latest)), _) => latest,
            (Ok(None), _) if choice.subject.is_some() => return Err(EncoderError::NoSubject(subject)),
            (Ok(None), None) => return Ok(None),
            (Ok(None), Some(id)) => {
                let used = compiled(&registry, registry.by_id(id)).await;
                used.map_err(|failure| EncoderError::OfRecords { id, failure })?
            }
            (Err(failure), _) => return Err(EncoderError::Subject { subject, failure }),
        };
        if id == 0 { Err(EncoderError::NoNumber) } else { Ok(Some((schema, id))) }
    }

    /// Infers the topic's encoding from its `recent` records. Any record with a schema ID decides, so that one wrongly
    /// written record does not hide the schema of the others.
    async fn habit(&self, topic: &str, decoder: &ContentDecoder, recent: &[Record]) -> TopicHabit {
        let mut schemas = self.none_yet(topic);
        if decoder.part == RecordPart::Key && decoder.schema.is_none() {
            self.sample_keys(recent, &mut schemas).await;
        }
        let mut formats = Vec::new();
        let mut newest = None;
        let mut event_types: Vec<Arc<Schema>> = Vec::new();
        for record in recent {
            let Some(content) = self.decode(decoder, record, &mut schemas).await else { continue };
            let Some(id) = content.named_schema() else {
                formats.push(content.display().0);
                continue;
            };
            let frame = named_schema(decoder.part, record);
            let schema = schemas.by_id.get(&id).and_then(|schema| schema.as_ref().ok());
            let message = schema.zip(frame).and_then(|(schema, frame)| schema.message_in(frame));
            if let Some(schema) = schema
                && let name = message.as_deref().or_else(|| schema.name())
                && event_types.iter().all(|known| known.name() != name)
            {
                let selected = message.as_deref().and_then(|name| schema.select(name).ok());
                event_types.push(selected.map_or_else(|| schema.clone(), Arc::new));
            }
            newest.get_or_insert((id, message));
        }
        if let Some((id, message)) = newest {
            return TopicHabit::Registry { id, message, event_types };
        }

        let is_usual = |encoder: &ContentEncoder| {
            2 * formats.iter().filter(|format| **format == encoder.format()).count() > formats.len()
        };
        [ContentEncoder::Int32, ContentEncoder::Int64]
            .into_iter()
            .find(is_usual)
            .map_or(TopicHabit::Other, TopicHabit::Integer)
    }
}

pub(crate) fn default_subject(topic: &str, part: RecordPart) -> String {
    format!("{topic}-{}", part.name())
}
