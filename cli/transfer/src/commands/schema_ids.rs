//! Keeps records from changing their meaning on the way to another cluster. A record names its schema by an ID, and
//! another cluster's schema registry may have a different schema under that ID, or may assign the ID to one later.
//!
//! `topic copy` asks both registries, in a [`SchemaComparison`]. In a pipe, `consume` adds the source's answer to each
//! line with [`ExportedSchemas`], and `produce` compares that with the target's in [`ImportedSchemas`].

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::kafka::producer::ProducerRecord;
use odradek_client::text::json::{RAW_FORMAT, RecordEncodings, StoredEncoding};
use odradek_operations::Client;
use odradek_records::Record;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{
    MissingSchema, OtherSchemas, RecordPart, RegistrySchemas, Schema, SchemaFrame, SchemaId, SchemaStore, UnionStyle,
    named_schema,
};

use crate::args::records::TopicCopyArgs;

/// Binary data can look like any number of schema IDs, so the results of lookups are dropped at this count.
const KNOWN_IDS_MAX: usize = 10_000;
const PARTS: [RecordPart; 2] = [RecordPart::Key, RecordPart::Value];
const UNCHECKED: &str = "--to-schema-registry '' copies the bytes without this check";

/// The reason why a schema ID may not mean in the target cluster what it meant in the source.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum SchemaMismatch {
    #[error(
        "which is another schema in the target's registry; register the schemas there, and pipe `odradek consume \
         --decode -o json` into `odradek produce --format json --encode`"
    )]
    Other,
    #[error(
        "which the target cluster lacks; copy the schemas with `odradek schema import`, or name the registry of the \
         target's consumers with {0}"
    )]
    NotInTarget(&'static str),
    #[error("which the source cluster lacks; name the registry of its producers with {0}")]
    NotInSource(&'static str),
}

impl SchemaMismatch {
    /// Compares the fingerprint of an ID's schema in the source with its schema in the target. `options` says how the
    /// user names the registry of each.
    fn between(source: Option<&str>, target: Option<&Schema>, options: [&'static str; 2]) -> Option<Self> {
        match (source, target) {
            (Some(source), Some(target)) => (source != target.fingerprint()).then_some(Self::Other),
            (Some(_), None) => Some(Self::NotInTarget(options[1])),
            (None, _) => Some(Self::NotInSource(options[0])),
        }
    }
}

/// Returns false if the data only happens to begin like the ID of `schema`.
fn reads(schema: &Schema, frame: SchemaFrame<'_>) -> bool {
    schema.decode_framed(frame, UnionStyle::Readable).is_ok()
}

/// One schema registry, with its answers so far.
struct SchemaLookup {
    store: SchemaStore,
    side: &'static str,
    known: BTreeMap<SchemaId, Option<Arc<Schema>>>,
}

impl SchemaLookup {
    fn new(registry: RegistryFinder, side: &'static str) -> Self {
        Self { store: SchemaStore::new(registry), side, known: BTreeMap::new() }
    }

    async fn get(&mut self, id: SchemaId) -> Result<Option<&Schema>, ClientError> {
        if !self.known.contains_key(&id) {
            // A denial becomes a plain failure, because no permission on either topic need be what is missing.
            let schema = Box::pin(self.store.fetch(id)).await.map_err(|error| {
                ClientError::failed(format!("schema {id} cannot be looked up in the {}'s registry: {error}", self.side))
            })?;
            if self.known.len() == KNOWN_IDS_MAX {
                self.known.clear();
            }
            self.known.insert(id, schema);
        }
        Ok(self.known[&id].as_deref())
    }
}

/// What a topic's recent records show about data that begins like a schema ID.
struct TopicFraming {
    /// The length of the keys, if they are binary data without a schema.
    bare_key_length: Option<usize>,
    /// The parts that name a schema in most records.
    framed_parts: Vec<RecordPart>,
}

impl TopicFraming {
    async fn sample(store: &SchemaStore, topic: &TopicClient) -> Self {
        let recent = topic.recent_records().await;
        let mut schemas = store.none_yet(&topic.topic);
        store.sample_keys(&recent, &mut schemas).await;
        let mut framed_parts = PARTS.to_vec();
        framed_parts.retain(|part| {
            let framed = recent.iter().filter_map(|record| named_schema(*part, record)).count();
            2 * framed > recent.iter().filter_map(|record| part.of(record)).count()
        });
        Self { bare_key_length: schemas.bare_key_length, framed_parts }
    }

    fn frame<'a>(&self, part: RecordPart, record: &'a Record) -> Option<SchemaFrame<'a>> {
        let frame = named_schema(part, record)?;
        let is_bare = part == RecordPart::Key && part.of(record).map(<[u8]>::len) == self.bare_key_length;
        (frame.header_rest.is_some() || !is_bare).then_some(frame)
    }

    /// Returns true if `frame` is taken to name a schema, even if no schema at hand reads its data.
    fn is_meant(&self, part: RecordPart, frame: SchemaFrame<'_>) -> bool {
        frame.header_rest.is_some() || self.framed_parts.contains(&part)
    }
}

pub struct SchemaComparison {
    source: SchemaLookup,
    target: SchemaLookup,
    framing: TopicFraming,
}

impl SchemaComparison {
    /// Returns `None` if the user has turned the check off. The schema registries are contacted only once a record
    /// names a schema.
    pub async fn new(
        source: &Client,
        topic: &TopicClient,
        target: &Client,
        command: &TopicCopyArgs,
    ) -> Result<Option<Self>, ClientError> {
        let target = match command.to_schema_registry.as_deref().map(str::trim) {
            Some("") => return Ok(None),
            Some(urls) => RegistryFinder::new(target, Some(urls))
                .map_err(|error| error.reworded(|message| message.replacen("--", "--to-", 1)))?,
            None => RegistryFinder::of_cluster(target),
        };
        let source = SchemaLookup::new(RegistryFinder::new(source, command.schema_registry.as_deref())?, "source");
        let framing = TopicFraming::sample(&source.store, topic).await;
        Ok(Some(Self { source, target: SchemaLookup::new(target, "target"), framing }))
    }

    /// Fails if one of the records would have another schema in the target cluster, or none.
    pub async fn check(&mut self, found: &[FetchedRecords]) -> Result<(), ClientError> {
        for fetched in found {
            for record in &fetched.records {
                for part in PARTS {
                    let Some(frame) = self.framing.frame(part, record) else { continue };
                    let source = self.source.get(frame.id).await.map_err(|error| error.with_remedy(UNCHECKED))?;
                    let target = self.target.get(frame.id).await.map_err(|error| error.with_remedy(UNCHECKED))?;
                    let options = ["--schema-registry", "--to-schema-registry"];
                    if let Some(mismatch) = SchemaMismatch::between(source.map(Schema::fingerprint), target, options)
                        && (self.framing.is_meant(part, frame)
                            || source.into_iter().chain(target).any(|schema| reads(schema, frame)))
                    {
                        return Err(ClientError::failed(format!(
                            "partition {}, offset {}: the {} names schema {}, {mismatch}; {UNCHECKED}",
                            fetched.partition,
                            record.offset.0,
                            part.name(),
                            frame.id
                        )));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Describes the schema IDs in an export of stored bytes. A failing schema registry does not fail the export: its lines
/// then lack the fingerprints, and only an import into another cluster is refused.
pub struct ExportedSchemas {
    store: SchemaStore,
    schemas: RegistrySchemas,
    cluster: String,
    framing: TopicFraming,
    /// The fingerprints of the schemas that have read a record. Later records with their IDs are not decoded.
    confirmed: BTreeMap<SchemaId, String>,
}

impl ExportedSchemas {
    /// Returns true if the record may name a schema, so that its export needs a description.
    #[inline]
    pub fn applies_to(record: &Record) -> bool {
        PARTS.iter().any(|part| named_schema(*part, record).is_some())
    }

    pub async fn new(client: &Client, topic: &str) -> Result<Self, ClientError> {
        let store = SchemaStore::new(RegistryFinder::new(client, None)?);
        let cluster = client.topic(topic).await?;
        Ok(Self {
            schemas: store.none_yet(topic),
            framing: TopicFraming::sample(&store, &cluster).await,
            cluster: cluster.brokers.cluster_id.clone().unwrap_or_default(),
            confirmed: BTreeMap::new(),
            store,
        })
    }

    pub async fn describe(&mut self, record: &Record) -> RecordEncodings {
        let key = self.describe_part(RecordPart::Key, record).await;
        RecordEncodings { key, value: self.describe_part(RecordPart::Value, record).await }
    }

    async fn describe_part(&mut self, part: RecordPart, record: &Record) -> Option<StoredEncoding> {
        let frame = self.framing.frame(part, record)?;
        if !self.schemas.by_id.contains_key(&frame.id) && matches!(self.schemas.others, OtherSchemas::Request) {
            Box::pin(self.store.add(MissingSchema::Id(frame.id), &mut self.schemas)).await;
        }

        let has_answered = match self.schemas.by_id.get(&frame.id) {
            Some(Ok(schema)) => {
                if !self.confirmed.contains_key(&frame.id) && reads(schema, frame) {
                    self.confirmed.insert(frame.id, schema.fingerprint().to_owned());
                }
                true
            }
            Some(Err(_)) => self.schemas.absent.contains(&frame.id),
            // Binary data has used up the lookups, or there is no schema registry to ask.
            None => !self.schemas.absent.is_empty(),
        };
        // Data is binary if the schema registry has no schema that reads it.
        let fingerprint = self.confirmed.get(&frame.id).cloned();
        (fingerprint.is_some() || !has_answered && self.framing.is_meant(part, frame)).then(|| StoredEncoding {
            format: RAW_FORMAT.to_owned(),
            fingerprint,
            cluster: Some(self.cluster.clone()),
            ..Default::default()
        })
    }
}

/// Checks the lines that [`ExportedSchemas`] has described in another cluster.
pub struct ImportedSchemas {
    client: Client,
    cluster: Option<String>,
    /// `None` until a line needs the schema registry.
    target: Option<SchemaLookup>,
}

impl ImportedSchemas {
    pub fn new(client: &Client, topic: &TopicClient) -> Self {
        Self { client: client.clone(), cluster: topic.brokers.cluster_id.clone(), target: None }
    }

    /// Fails if this part of `record` would have another schema here than in its `origin`, or none.
    pub async fn check(
        &mut self,
        part: RecordPart,
        record: &ProducerRecord,
        origin: &StoredEncoding,
    ) -> Result<(), ClientError> {
        let content = if part == RecordPart::Key { &record.key } else { &record.value };
        let headers = record.headers.iter().map(|(name, value)| (name.as_ref(), value.as_deref()));
        let frame = content
            .as_deref()
            .and_then(|raw| SchemaFrame::in_headers(part, raw, headers).or_else(|| SchemaFrame::in_prefix(raw)));
        let Some(frame) = frame else { return Ok(()) };
        if origin.cluster == self.cluster {
            return Ok(());
        }

        let name = part.name();
        let unchecked = || format!("--{name}-as text stores the bytes without this check");
        let lookup = match &mut self.target {
            Some(lookup) => lookup,
            none => none.insert(SchemaLookup::new(RegistryFinder::new(&self.client, None)?, "target")),
        };
        // If neither cluster has a schema registry, their applications share one or use none.
        if origin.fingerprint.is_none() && matches!(Box::pin(lookup.store.registry.find()).await, Ok(None)) {
            return Ok(());
        }
        let target = lookup.get(frame.id).await.map_err(|error| error.with_remedy(&unchecked()))?;
        let options = ["ODRADEK_SCHEMA_REGISTRY when you export", "ODRADEK_SCHEMA_REGISTRY"];
        let Some(mismatch) = SchemaMismatch::between(origin.fingerprint.as_deref(), target, options) else {
            return Ok(());
        };
        Err(ClientError::failed(format!("the {name} names schema {}, {mismatch}; {}", frame.id, unchecked())))
    }
}
