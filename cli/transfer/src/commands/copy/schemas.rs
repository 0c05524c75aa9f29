//! Keeps `topic copy` from changing the meaning of records. A record names its schema by an ID, and another cluster's
//! schema registry may have a different schema under that ID, or may assign the ID to one later.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_operations::Client;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{RecordPart, Schema, SchemaFrame, SchemaId, SchemaStore, UnionStyle, named_schema};

use crate::args::records::TopicCopyArgs;

/// Binary data can look like any number of schema IDs, so the results of lookups are dropped at this count.
const KNOWN_IDS_MAX: usize = 10_000;
const UNCHECKED: &str = "--to-schema-registry '' copies the bytes without this check";

pub struct SchemaComparison {
    source: SchemaStore,
    target: SchemaStore,
    known: BTreeMap<SchemaId, IdMeanings>,
    /// The length of the source's keys, if they are binary data without a schema.
    bare_key_length: Option<usize>,
    /// The parts that name a schema in most of the source's recent records.
    framed_parts: Vec<RecordPart>,
}

/// The schemas that one ID has in the two schema registries.
struct IdMeanings {
    source: Option<Arc<Schema>>,
    target: Option<Arc<Schema>>,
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
        let source = SchemaStore::new(RegistryFinder::new(source, command.schema_registry.as_deref())?);

        let recent = topic.recent_records().await;
        let mut schemas = source.none_yet(&topic.topic);
        source.sample_keys(&recent, &mut schemas).await;
        let mut framed_parts = vec![RecordPart::Key, RecordPart::Value];
        framed_parts.retain(|part| {
            let framed = recent.iter().filter_map(|record| named_schema(*part, record)).count();
            2 * framed > recent.iter().filter_map(|record| part.of(record)).count()
        });
        Ok(Some(Self {
            source,
            target: SchemaStore::new(target),
            known: BTreeMap::new(),
            bare_key_length: schemas.bare_key_length,
            framed_parts,
        }))
    }

    /// Fails if one of the records would have another schema in the target cluster, or none.
    pub async fn check(&mut self, found: &[FetchedRecords]) -> Result<(), ClientError> {
        for fetched in found {
            for record in &fetched.records {
                for part in [RecordPart::Key, RecordPart::Value] {
                    let Some(frame) = named_schema(part, record) else { continue };
                    let is_in_header = frame.header_rest.is_some();
                    if part == RecordPart::Key
                        && !is_in_header
                        && part.of(record).map(<[u8]>::len) == self.bare_key_length
                    {
                        continue;
                    }
                    if !self.known.contains_key(&frame.id) {
                        self.look_up(frame.id).await?;
                    }
                    let is_meant = is_in_header || self.framed_parts.contains(&part);
                    let Some(problem) = self.known[&frame.id].problem(frame, is_meant) else { continue };
                    return Err(ClientError::failed(format!(
                        "partition {}, offset {}: the {} names schema {}, {problem}; {UNCHECKED}",
                        fetched.partition,
                        record.offset.0,
                        part.name(),
                        frame.id
                    )));
                }
            }
        }
        Ok(())
    }

    async fn look_up(&mut self, id: SchemaId) -> Result<(), ClientError> {
        // A denial becomes a plain failure, because no permission on either topic need be what is missing.
        let failed = |side: &str, error: ClientError| {
            ClientError::failed(format!(
                "schema {id} cannot be looked up in the {side}'s registry: {error}; {UNCHECKED}"
            ))
        };
        let source = self.source.fetch(id).await.map_err(|error| failed("source", error))?;
        let target = self.target.fetch(id).await.map_err(|error| failed("target", error))?;
        if self.known.len() == KNOWN_IDS_MAX {
            self.known.clear();
        }
        self.known.insert(id, IdMeanings { source, target });
        Ok(())
    }
}

impl IdMeanings {
    /// `is_meant` is true if the frame is known to name a schema, even if no schema at hand reads its data.
    fn problem(&self, frame: SchemaFrame<'_>, is_meant: bool) -> Option<&'static str> {
        let problem = match (&self.source, &self.target) {
            (Some(source), Some(target)) if source.fingerprint() == target.fingerprint() => return None,
            (Some(_), Some(_)) => {
                "which is another schema in the target's registry; register the schemas there, and pipe `odradek \
                 consume --decode -o json` into `odradek produce --format json --encode`"
            }
            (Some(_), None) => {
                "which the target cluster lacks; copy the schemas with `odradek schema import`, or name the registry \
                 of the target's consumers with --to-schema-registry"
            }
            (None, _) => "which the source cluster lacks; name the registry of its producers with --schema-registry",
        };
        // Other bytes that neither schema reads only happen to begin like a schema ID.
        let mut schemas = self.source.iter().chain(&self.target);
        (is_meant || schemas.any(|schema| schema.decode_framed(frame, UnionStyle::Readable).is_ok())).then_some(problem)
    }
}
