//! Finds out which schema IDs in a topic's stored bytes name a schema, and which are binary data that only begins like
//! one. An export of those bytes says what each ID means, so that an import into another cluster can check it.

use std::collections::BTreeMap;

use odradek_client::kafka::TopicClient;
use odradek_client::text::json::{RAW_FORMAT, RecordEncodings, StoredEncoding};
use odradek_records::Record;

use crate::{
    MissingSchema, OtherSchemas, RecordPart, RegistrySchemas, SchemaFrame, SchemaId, SchemaStore, named_schema,
};

const PARTS: [RecordPart; 2] = [RecordPart::Key, RecordPart::Value];

pub struct SchemaOrigin {
    cluster: String,
    schemas: RegistrySchemas,
    /// The parts that name a schema in most of the topic's recent records.
    framed_parts: Vec<RecordPart>,
    /// The fingerprints of the schemas that have read a record. Later records with their IDs are not decoded.
    confirmed: BTreeMap<SchemaId, String>,
}

impl SchemaOrigin {
    /// Returns true if the record may name a schema.
    #[inline]
    pub fn applies_to(record: &Record) -> bool {
        PARTS.iter().any(|part| named_schema(*part, record).is_some())
    }

    /// Samples the topic's recent records, and looks up their schemas.
    pub async fn sample(store: &SchemaStore, topic: &TopicClient) -> Self {
        let recent = topic.recent_records().await;
        let mut schemas = store.none_yet(&topic.topic);
        store.sample_keys(&recent, &mut schemas).await;
        let mut framed_parts = PARTS.to_vec();
        framed_parts.retain(|part| {
            let framed = recent.iter().filter_map(|record| named_schema(*part, record)).count();
            2 * framed > recent.iter().filter_map(|record| part.of(record)).count()
        });

        let cluster = topic.brokers.cluster_id.clone().unwrap_or_default();
        let mut origin = Self { cluster, schemas, framed_parts, confirmed: BTreeMap::new() };
        for record in &recent {
            origin.look_up(store, record).await;
        }
        origin
    }

    /// Returns the part's schema frame, unless it is a key and the topic's keys are binary data without a schema.
    pub fn frame<'a>(&self, part: RecordPart, record: &'a Record) -> Option<SchemaFrame<'a>> {
        let frame = named_schema(part, record)?;
        let is_bare = part == RecordPart::Key && part.of(record).map(<[u8]>::len) == self.schemas.bare_key_length;
        (frame.header_rest.is_some() || !is_bare).then_some(frame)
    }

    /// Returns true if `frame` is taken to name a schema, even if no schema at hand reads its data.
    pub fn is_meant(&self, part: RecordPart, frame: SchemaFrame<'_>) -> bool {
        frame.header_rest.is_some() || self.framed_parts.contains(&part)
    }

    /// Fetches the schemas that `record` names, for [`Self::describe`].
    pub async fn look_up(&mut self, store: &SchemaStore, record: &Record) {
        for part in PARTS {
            let Some(frame) = self.frame(part, record) else { continue };
            if !self.schemas.by_id.contains_key(&frame.id) && matches!(self.schemas.others, OtherSchemas::Request) {
                Box::pin(store.add(MissingSchema::Id(frame.id), &mut self.schemas)).await;
            }
            if !self.confirmed.contains_key(&frame.id)
                && let Some(Ok(schema)) = self.schemas.by_id.get(&frame.id)
                && schema.reads(frame)
            {
                self.confirmed.insert(frame.id, schema.fingerprint().to_owned());
            }
        }
    }

    /// Describes the parts that name a schema. If that schema has not been fetched, the description lacks its
    /// fingerprint, so that a failing schema registry fails only an import into another cluster.
    pub fn describe(&self, record: &Record) -> RecordEncodings {
        let [key, value] = PARTS.map(|part| self.describe_part(part, record));
        RecordEncodings { key, value }
    }

    fn describe_part(&self, part: RecordPart, record: &Record) -> Option<StoredEncoding> {
        let frame = self.frame(part, record)?;
        let fingerprint = self.confirmed.get(&frame.id).cloned();
        // Data is binary if the schema registry has answered, and has no schema that reads it.
        let has_answered = match self.schemas.by_id.get(&frame.id) {
            Some(found) => found.is_ok() || self.schemas.absent.contains(&frame.id),
            // The IDs in binary data are too many to look up, so the others speak for this one.
            None => !self.schemas.absent.is_empty(),
        };
        (fingerprint.is_some() || !has_answered && self.is_meant(part, frame)).then(|| StoredEncoding {
            format: RAW_FORMAT.to_owned(),
            fingerprint,
            cluster: Some(self.cluster.clone()),
            ..Default::default()
        })
    }
}
