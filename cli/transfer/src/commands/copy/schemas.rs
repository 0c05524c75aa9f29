//! Keeps `topic copy` from changing the meaning of records. A record names its schema by an ID, and another cluster's
//! schema registry may have a different schema under that ID, or may assign the ID to one later.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_client::error::ClientError;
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
}

/// The schemas that one ID has in the two schema registries.
struct IdMeanings {
    source: Option<Arc<Schema>>,
    target: Option<Arc<Schema>>,
}

impl SchemaComparison {
    /// Returns `None` if the user has turned the check off. The schema registries are contacted only once a record
    /// names a schema.
    pub fn new(source: &Client, target: &Client, command: &TopicCopyArgs) -> Result<Option<Self>, ClientError> {
        let target = match command.to_schema_registry.as_deref().map(str::trim) {
            Some("") => return Ok(None),
            Some(urls) => RegistryFinder::new(target, Some(urls))
                .map_err(|error| error.reworded(|message| message.replacen("--", "--to-", 1)))?,
            None => RegistryFinder::of_cluster(target),
        };
        let source = RegistryFinder::new(source, command.schema_registry.as_deref())?;
        Ok(Some(Self { source: SchemaStore::new(source), target: SchemaStore::new(target), known: BTreeMap::new() }))
    }

    /// Fails if one of the records would have another schema in the target cluster, or none.
    pub async fn check(&mut self, found: &[FetchedRecords]) -> Result<(), ClientError> {
        for fetched in found {
            for record in &fetched.records {
                for part in [RecordPart::Key, RecordPart::Value] {
                    let Some(frame) = named_schema(part, record) else { continue };
                    if !self.known.contains_key(&frame.id) {
                        self.look_up(frame.id).await?;
                    }
                    let Some(problem) = self.known[&frame.id].problem(frame) else { continue };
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
    fn problem(&self, frame: SchemaFrame<'_>) -> Option<&'static str> {
        let problem = match (&self.source, &self.target) {
            (Some(source), Some(target)) if source.fingerprint() == target.fingerprint() => return None,
            (None, None) => return None,
            (Some(_), Some(_)) => {
                "which is another schema in the target's registry; register the schemas there, and pipe `odradek \
                 consume --decode -o json` into `odradek produce --format json --encode`"
            }
            (Some(_), None) => {
                "which the target cluster lacks; copy the schemas with `odradek schema import`, or name the registry \
                 of the target's consumers with --to-schema-registry"
            }
            (None, Some(_)) => {
                "which only the target cluster has; name the registry of the source's producers with --schema-registry"
            }
        };
        // Bytes that neither schema reads, such as an integer, only happen to begin like a schema ID.
        let mut schemas = self.source.iter().chain(&self.target);
        schemas.any(|schema| schema.decode_framed(frame, UnionStyle::Readable).is_ok()).then_some(problem)
    }
}
