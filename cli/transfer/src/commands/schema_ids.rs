//! Keeps records from changing their meaning on the way to another cluster. A record names its schema by an ID, and
//! another cluster's schema registry may have a different schema under that ID, or may assign the ID to one later.
//!
//! `topic copy` asks both registries, in a [`SchemaComparison`]. In a pipe, `consume` adds the source's answer to each
//! line with [`SchemaOrigin`], and `produce` compares that with the target's in [`ImportedSchemas`].

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::kafka::producer::ProducerRecord;
use odradek_client::text::json::StoredEncoding;
use odradek_operations::Client;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{RecordPart, Schema, SchemaFrame, SchemaId, SchemaOrigin, SchemaStore};

use crate::args::records::TopicCopyArgs;

/// Binary data can look like any number of schema IDs, so the results of lookups are dropped at this count.
const KNOWN_IDS_MAX: usize = 10_000;
const UNCHECKED: &str = "--to-schema-registry '' copies the bytes without this check";

/// The reason why a schema ID may not mean in the target cluster what it meant in the source.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum SchemaMismatch {
    #[error(
        "which is another schema in the target's registry; register the schemas there, and pipe `odradek consume \
         --decode -o json` into `odradek produce --format json --encode`"
    )]
    Other,
    #[error("which the target cluster lacks; copy the schemas with `odradek schema import`")]
    NotInTarget,
    #[error("whose meaning in the source cluster is unknown")]
    NotInSource,
}

impl SchemaMismatch {
    /// Compares the fingerprint of an ID's schema in the source with its schema in the target. Unless `frame`
    /// `is_meant` to name a schema in the source, it is binary data, and only at risk if the target's schema reads it.
    fn between(
        source: Option<&str>,
        target: Option<&Schema>,
        frame: SchemaFrame<'_>,
        is_meant: impl FnOnce() -> bool,
    ) -> Option<Self> {
        let mismatch = match (source, target) {
            (Some(source), Some(target)) if source == target.fingerprint() => return None,
            (Some(_), Some(_)) => Self::Other,
            (Some(_), None) => Self::NotInTarget,
            (None, _) => Self::NotInSource,
        };
        (is_meant() || target.is_some_and(|schema| schema.reads(frame))).then_some(mismatch)
    }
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

pub struct SchemaComparison {
    source: SchemaLookup,
    target: SchemaLookup,
    origin: SchemaOrigin,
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
        let origin = SchemaOrigin::sample(&source.store, topic).await;
        Ok(Some(Self { source, target: SchemaLookup::new(target, "target"), origin }))
    }

    /// Fails if one of the records would have another schema in the target cluster, or none.
    pub async fn check(&mut self, found: &[FetchedRecords]) -> Result<(), ClientError> {
        for fetched in found {
            for record in &fetched.records {
                for part in [RecordPart::Key, RecordPart::Value] {
                    let Some(frame) = self.origin.frame(part, record) else { continue };
                    let source = self.source.get(frame.id).await.map_err(|error| error.with_remedy(UNCHECKED))?;
                    let target = self.target.get(frame.id).await.map_err(|error| error.with_remedy(UNCHECKED))?;
                    let is_meant =
                        || self.origin.is_meant(part, frame) || source.is_some_and(|schema| schema.reads(frame));
                    if let Some(mismatch) =
                        SchemaMismatch::between(source.map(Schema::fingerprint), target, frame, is_meant)
                    {
                        let remedy = match mismatch {
                            SchemaMismatch::Other => "",
                            SchemaMismatch::NotInTarget => {
                                ", or name the registry of the target's consumers with --to-schema-registry"
                            }
                            SchemaMismatch::NotInSource => {
                                "; name the registry of its producers with --schema-registry"
                            }
                        };
                        return Err(ClientError::failed(format!(
                            "partition {}, offset {}: the {} names schema {}, {mismatch}{remedy}; {UNCHECKED}",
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

/// Checks the lines that [`SchemaOrigin`] has described in another cluster.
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
        let is_meant = || origin.format != SchemaOrigin::DOUBTFUL_FORMAT;
        let Some(mismatch) = SchemaMismatch::between(origin.fingerprint.as_deref(), target, frame, is_meant) else {
            return Ok(());
        };
        let remedy = match mismatch {
            SchemaMismatch::Other => "",
            SchemaMismatch::NotInTarget => ", or set ODRADEK_SCHEMA_REGISTRY to the registry of the target's consumers",
            SchemaMismatch::NotInSource => {
                "; export with `odradek consume`, and ODRADEK_SCHEMA_REGISTRY set to the registry of its producers"
            }
        };
        Err(ClientError::failed(format!("the {name} names schema {}, {mismatch}{remedy}; {}", frame.id, unchecked())))
    }
}
