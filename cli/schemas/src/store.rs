//! Holds the schemas from files named on the command line, and caches those fetched from the schema registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odradek_client::error::ClientError;
use odradek_operations::Client;
use odradek_records::Record;
use parking_lot::Mutex;

use crate::internal::InternalTopic;
use crate::registry::{RegistryClient, RegistryFailure, RegistryFinder, SchemaVersion, if_present};
use crate::{
    Content, ContentDecoder, ContentFormat, MissingSchema, OtherSchemas, RecordPart, RegistrySchemas, Schema,
    SchemaFile, SchemaFileError, SchemaFrame, SchemaId, SchemaLanguage, SchemaSource, is_text,
};

/// A reader stops requesting schemas after this many failures, because arbitrary binary data can look like any number
/// of schema IDs.
const FAILURES_MAX: usize = 32;
/// The size of the cache that readers share. Each reader also keeps the schemas that its own records name.
const CACHED_SCHEMAS_MAX: usize = 256;
/// How long a schema is cached. Entries must expire, because a recreated schema registry assigns its IDs to other
/// schemas.
const CACHE_AGE_MAX: Duration = Duration::from_secs(300);
/// The timeout for fetching a schema with all its references.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(5);

pub struct SchemaStore {
    pub registry: RegistryFinder,
    pub(crate) files: BTreeMap<(String, RecordPart), (Arc<Schema>, Arc<SchemaSource>)>,
    cache: Mutex<BTreeMap<SchemaId, (Instant, Arc<Schema>)>>,
}

impl SchemaStore {
    pub fn new(registry: RegistryFinder) -> Self {
        Self { registry, files: BTreeMap::new(), cache: Mutex::default() }
    }

    /// Returns a store with the same files and schema registry for another user. The cache is not shared, because that
    /// user may not be allowed to see its schemas.
    pub fn for_client(&self, client: &Client) -> Self {
        Self { files: self.files.clone(), ..Self::new(self.registry.for_client(client)) }
    }

    pub fn add_file(&mut self, topic: &str, part: RecordPart, file: &SchemaFile) -> Result<(), SchemaFileError> {
        let source = file.source(None)?;
        let schema = Schema::compile(&source, file.message.as_deref())?;
        match self.files.insert((topic.to_owned(), part), (Arc::new(schema), Arc::new(source))) {
            Some(_) => Err(SchemaFileError::Repeated { topic: topic.to_owned() }),
            None => Ok(()),
        }
    }

    pub fn decoder(&self, topic: &str, part: RecordPart, format: ContentFormat) -> ContentDecoder {
        let schema = self.files.get(&(topic.to_owned(), part)).map(|(schema, _)| schema.clone());
        ContentDecoder { part, format, schema, internal: InternalTopic::named(topic), ..Default::default() }
    }

    /// Returns true if there may be a schema with which to encode JSON for this topic: a schema file, or a schema
    /// registry.
    pub async fn can_encode(&self, topic: &str, part: RecordPart) -> bool {
        self.files.contains_key(&(topic.to_owned(), part)) || !matches!(self.registry.find().await, Ok(None))
    }

    /// Returns the empty schema set with which a reader of `topic` starts. The schema registry is contacted only once a
    /// record names a schema.
    pub fn none_yet(&self, topic: &str) -> RegistrySchemas {
        RegistrySchemas { others: OtherSchemas::Request, unsampled_topic: Some(topic.to_owned()), ..Default::default() }
    }

    /// Adds what is missing to a reader's `schemas`.
    pub async fn add(&self, missing: MissingSchema, schemas: &mut RegistrySchemas) {
        match missing {
            MissingSchema::Id(id) => self.add_schema(id, schemas).await,
            MissingSchema::OfKeys => {
                let topic = schemas.unsampled_topic.clone().unwrap_or_default();
                let recent = Box::pin(self.recent_records(&topic)).await;
                self.sample_keys(&recent, schemas).await;
            }
        }
    }

    /// Returns a few of the topic's newest records, or none if it cannot be read.
    pub async fn recent_records(&self, topic: &str) -> Vec<Record> {
        match self.registry.client.topic(topic).await {
            Ok(topic) => topic.recent_records().await,
            Err(_) => Vec::new(),
        }
    }

    /// Notes in `schemas` whether most `recent` keys are binary data of one length without a schema. Some keys of such
    /// a topic begin like a schema ID, and another topic's schema may even decode them.
    pub async fn sample_keys(&self, recent: &[Record], schemas: &mut RegistrySchemas) {
        schemas.unsampled_topic = None;
        let decoder = ContentDecoder { part: RecordPart::Key, ..Default::default() };
        let mut keys = 0_usize;
        let mut bare_by_length = BTreeMap::<usize, usize>::new();
        for record in recent {
            let Some(raw) = record.key.as_deref() else { continue };
            let decode = |schemas: &RegistrySchemas| decoder.decode(raw, Some(raw), headers_of(record), schemas);
            let missing = decode(schemas).err();
            if let Some(MissingSchema::Id(id)) = missing {
                self.add_schema(id, schemas).await;
            }
            keys += 1;
            if !is_text(raw) && decode(schemas).is_ok_and(|content| content.named_schema().is_none()) {
                *bare_by_length.entry(raw.len()).or_default() += 1;
            }
        }
        schemas.bare_key_length =
            bare_by_length.into_iter().find(|(_, bare)| 2 * *bare > keys).map(|(length, _)| length);
    }

    /// Fetches the schema `id`, and adds it or the failure to a reader's `schemas`. Failures are not cached, so the
    /// next reader retries.
    async fn add_schema(&self, id: SchemaId, schemas: &mut RegistrySchemas) {
        let cached =
            self.cache.lock().get(&id).filter(|(at, _)| at.elapsed() < CACHE_AGE_MAX).map(|(_, schema)| schema.clone());
        let found = match cached {
            Some(schema) => Ok(schema),
            None => match self.registry.find().await {
                Ok(Some(registry)) => self.request(&registry, id).await,
                Ok(None) => {
                    schemas.others = OtherSchemas::NoRegistry;
                    return;
                }
                Err(error) => Err(RegistryFailure::Unreachable(error.message)),
            },
        };

        // A server error does not show that there is no such schema.
        if let Err(failure) = &found
            && (failure.is_general() || matches!(failure, RegistryFailure::Refused { status: 500.., .. }))
        {
            schemas.others = OtherSchemas::Unusable(failure.to_string().into());
        } else if found.is_err() {
            schemas.failures += 1;
            if schemas.failures >= FAILURES_MAX {
                schemas.others = OtherSchemas::TooMany;
            }
        }
        if found.as_ref().is_err_and(RegistryFailure::is_absent) {
            schemas.absent.insert(id);
        }
        schemas.by_id.insert(id, found.map_err(|failure| failure.to_string().into()));
    }

    /// Fetches a schema for decoding. Returns `None` if there is no schema registry, or if it lacks that ID.
    pub async fn fetch(&self, id: SchemaId) -> Result<Option<Arc<Schema>>, ClientError> {
        let Some(registry) = self.registry.find().await? else { return Ok(None) };
        Ok(if_present(self.request(&registry, id).await)?)
    }

    async fn request(&self, registry: &RegistryClient, id: SchemaId) -> Result<Arc<Schema>, RegistryFailure> {
        let request = async {
            let mut found = registry.by_id(id).await?;
            if found.text.language() == Some(SchemaLanguage::Json) {
                // The data of a JSON Schema is already JSON, so decoding needs no references.
                found.text.references.clear();
            }
            Ok::<_, RegistryFailure>(found)
        };
        let (schema, _) = compiled(registry, request).await?;
        let mut cache = self.cache.lock();
        if cache.len() == CACHED_SCHEMAS_MAX {
            cache.clear();
        }
        cache.insert(id, (Instant::now(), schema.clone()));
        Ok(schema)
    }

    /// Decodes the key or the value of a record, fetching its schema if `schemas` lacks it. Returns `None` if that part
    /// is null.
    pub async fn decode<'a>(
        &self,
        decoder: &ContentDecoder,
        record: &'a Record,
        schemas: &mut RegistrySchemas,
    ) -> Option<Content<'a>> {
        let raw = decoder.part.of(record)?;
        loop {
            match decoder.decode(raw, record.key.as_deref(), headers_of(record), schemas) {
                Ok(content) => return Some(content),
                Err(missing) => self.add(missing, schemas).await,
            }
        }
    }
}

/// Awaits `request`, fetches the schema's references and compiles it. Also returns its ID, which is 0 if a lookup by
/// GUID did not include one.
pub(crate) async fn compiled(
    registry: &RegistryClient,
    request: impl Future<Output = Result<SchemaVersion, RegistryFailure>>,
) -> Result<(Arc<Schema>, u32), RegistryFailure> {
    let with_references = async {
        let found = request.await?;
        Ok::<_, RegistryFailure>((registry.source(&found.text).await?, found.id))
    };
    let late =
        |_| RegistryFailure::Unreachable(format!("{registry} did not return a schema within {SCHEMA_TIMEOUT:?}"));
    let (source, id) = registry.world.timeout(SCHEMA_TIMEOUT, Box::pin(with_references)).await.map_err(late)??;
    Ok((Arc::new(Schema::compile(&source, None)?), id))
}

/// Returns the schema frame of a record's key or value, if a header or its first bytes appear to name a schema.
pub fn named_schema(part: RecordPart, record: &Record) -> Option<SchemaFrame<'_>> {
    let raw = part.of(record)?;
    SchemaFrame::in_headers(part, raw, headers_of(record)).or_else(|| SchemaFrame::in_prefix(raw))
}

fn headers_of(record: &Record) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    record.headers.iter().map(|header| (header.key.as_ref(), header.value.as_deref()))
}
