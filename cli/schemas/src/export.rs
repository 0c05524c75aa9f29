//! Lets `produce --encode` restore what `consume --decode --output json` has exported.
//!
//! Each decoded key and value names its schema by ID and by fingerprint. The ID alone would not do, because it means
//! another schema in another schema registry.

use std::sync::Arc;

use futures::{StreamExt, stream};
use odradek_client::text::json::{self, RecordEncodings, StoredEncoding};
use odradek_records::Record;

use crate::encoder::default_subject;
use crate::registry::{CONCURRENCY, RegistryClient, RegistryFailure, if_present};
use crate::store::compiled;
use crate::{
    Content, ContentDecoder, ContentEncoder, ContentFormat, EncodeError, EncoderChoice, EncoderError, RecordPart,
    RegistrySchemas, Schema, SchemaId, SchemaStore, named_schema,
};

/// Appends a line of `consume --output json`. The writer is generic, and this function compiles it in an optimised crate.
#[inline(never)]
pub fn append_json_line(out: &mut Vec<u8>, topic: &str, partition: i32, record: &Record, encodings: &RecordEncodings) {
    json::write_decoded(out, topic, partition, record, encodings).expect("memory accepts every write");
}

impl ContentDecoder {
    /// Describes how `content`, which this decoder has returned for `record`, is stored. Returns `None` if it was not
    /// decoded.
    pub fn stored_encoding(
        &self,
        content: &Content<'_>,
        record: &Record,
        registry: &RegistrySchemas,
    ) -> Option<StoredEncoding> {
        let format = content.decoded_format()?;
        let registered = content.schema_id.and_then(|id| registry.by_id.get(&id)?.as_deref().ok());
        let schema = registered.or(self.schema.as_deref()).filter(|schema| schema.format() == format);
        if format == ContentFormat::Json && content.schema_id.is_none() && !content.is_string {
            // The text is what is stored.
            return None;
        }

        let frame = content.schema_id.and_then(|_| named_schema(self.part, record));
        let message = schema.zip(frame).and_then(|(schema, frame)| schema.message_in(frame));
        let mut encoding = StoredEncoding {
            format: format.name().to_owned(),
            fingerprint: schema.map(|schema| schema.fingerprint().to_owned()),
            name: message.or_else(|| Some(schema?.name()?.to_owned())),
            is_string: content.is_string,
            ..Default::default()
        };
        match content.schema_id {
            Some(SchemaId::Number(id)) => encoding.schema_id = Some(id),
            Some(SchemaId::Guid(guid)) => encoding.schema_guid = Some(guid.to_string()),
            None => {}
        }
        Some(encoding)
    }
}

impl ContentEncoder {
    /// Encodes `text`, which was decoded from `encoding`.
    pub fn encode_exported(&self, text: &[u8], encoding: &StoredEncoding) -> Result<Vec<u8>, EncodeError> {
        if !encoding.is_string {
            return self.encode(text);
        }
        let Self::Schema { schema, id, .. } = self else { return self.encode(text) };
        schema.encode(&serde_json::to_string(str::from_utf8(text).map_err(|_| EncodeError::NoText)?)?, *id)
    }
}

impl SchemaStore {
    /// Returns the encoder for text that was stored in `encoding`.
    ///
    /// If the user has named a schema, by a file or in `choice`, the topic's `usual` encoder takes the place of the
    /// original. Its record name must still be the same, so that no event becomes one of another type.
    pub async fn encoder_for(
        &self,
        topic: &str,
        part: RecordPart,
        encoding: &StoredEncoding,
        choice: EncoderChoice<'_>,
        usual: Option<&ContentEncoder>,
    ) -> Result<ContentEncoder, EncoderError> {
        let is_chosen =
            choice.subject.is_some() || choice.message.is_some() || self.files.contains_key(&(topic.to_owned(), part));
        let format = ContentFormat::ALL.into_iter().find(|format| format.name() == encoding.format);
        let (schema, id) = match (usual, format) {
            (Some(ContentEncoder::Schema { schema, id, .. }), _) if is_chosen => (schema.clone(), *id),
            (_, Some(ContentFormat::Int32)) => return Ok(ContentEncoder::Int32),
            (_, Some(ContentFormat::Int64)) => return Ok(ContentEncoder::Int64),
            (_, Some(ContentFormat::Avro | ContentFormat::Protobuf | ContentFormat::Json)) => {
                let (schema, id) = self.original(&default_subject(topic, part), encoding).await?;
                (schema, Some(id))
            }
            _ => return Err(EncoderError::NoEncoder(encoding.format.clone())),
        };

        let schema = match &encoding.name {
            Some(name) if choice.message.is_none() && schema.message().is_some() => Arc::new(schema.select(name)?),
            _ => schema,
        };
        if let Some((exported, chosen)) = encoding.name.as_deref().zip(schema.name())
            && exported != chosen
        {
            return Err(EncoderError::OtherName { exported: exported.to_owned(), chosen: chosen.to_owned(), part });
        }
        Ok(ContentEncoder::Schema { schema, id, rivals: Vec::new() })
    }

    /// Finds the schema that `encoding` names, with its ID in this schema registry.
    async fn original(&self, subject: &str, encoding: &StoredEncoding) -> Result<(Arc<Schema>, u32), EncoderError> {
        let guid = encoding.schema_guid.as_deref().and_then(|guid| guid.parse().ok());
        let id = encoding.schema_id.map(SchemaId::Number).or(guid.map(SchemaId::Guid));
        let (id, fingerprint) = id.zip(encoding.fingerprint.as_deref()).ok_or(EncoderError::NoOriginal)?;
        let registry = self.registry.find().await?.ok_or(EncoderError::NoRegistry(id))?;
        let found = find(&registry, subject, id, fingerprint).await;
        found
            .map_err(|failure| EncoderError::Subject { subject: subject.to_owned(), failure })?
            .ok_or_else(|| EncoderError::OtherOriginal { id, subject: subject.to_owned() })
    }
}

/// Looks for the schema with this `fingerprint` under `id`, and then among the versions of `subject`.
async fn find(
    registry: &RegistryClient,
    subject: &str,
    id: SchemaId,
    fingerprint: &str,
) -> Result<Option<(Arc<Schema>, u32)>, RegistryFailure> {
    let is_original = |(schema, id): &(Arc<Schema>, u32)| *id != 0 && schema.fingerprint() == fingerprint;
    let by_id = match if_present(compiled(registry, registry.by_id(id)).await) {
        // The ID may belong to a subject that the user may not read.
        Err(RegistryFailure::Denied { .. }) => None,
        found => found?.filter(is_original),
    };
    if by_id.is_some() {
        return Ok(by_id);
    }

    let versions = registry.versions(subject, false).await?.into_iter().rev();
    let requests = versions.map(|version| compiled(registry, registry.version(subject, Some(version))));
    let mut schemas = stream::iter(requests).buffered(CONCURRENCY);
    while let Some(found) = schemas.next().await.transpose()? {
        if is_original(&found) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
