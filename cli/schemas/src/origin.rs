//! Finds out which schema IDs in a topic's stored bytes name a schema, and which are binary data that only begins like
//! one. An export of those bytes says what each ID means, so that an import into another cluster can check it.

use std::collections::BTreeMap;

use odradek_client::kafka::TopicClient;
use odradek_client::text::json::{RAW_FORMAT, RecordEncodings, StoredEncoding};
use odradek_records::Record;

use crate::{
    MissingSchema, OtherSchemas, RecordPart, RegistrySchemas, SchemaFrame, SchemaId, SchemaStore, is_text, named_schema,
};

const PARTS: [RecordPart; 2] = [RecordPart::Key, RecordPart::Value];
const INT64_BYTES: usize = size_of::<i64>();

pub struct SchemaOrigin {
    cluster: String,
    schemas: RegistrySchemas,
    /// The parts that name a schema in most of the topic's recent records.
    framed_parts: Vec<RecordPart>,
    /// True if the topic's values are 64-bit integers, which begin like a schema ID from 2^24 upwards.
    has_integer_values: bool,
    /// The fingerprints of the schemas that have read a record. Later records with their IDs are not decoded.
    confirmed: BTreeMap<SchemaId, String>,
}

impl SchemaOrigin {
    /// The format that an export names for a part of which nothing but its first bytes suggests that it has a schema.
    pub const DOUBTFUL_FORMAT: &'static str = "binary";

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
        let mut origin = Self { cluster, schemas, framed_parts, has_integer_values: false, confirmed: BTreeMap::new() };
        for record in &recent {
            origin.look_up(store, record).await;
        }
        origin.has_integer_values = origin.are_integers(&recent);
        origin
    }

    /// Returns true if most `recent` values have the size of an integer, and no schema. Small Avro records have that
    /// size too, so an unknown ID counts as an integer only beside a value of that size without any ID.
    fn are_integers(&self, recent: &[Record]) -> bool {
        let has_size =
            |record: &&Record| record.value.as_deref().is_some_and(|raw| raw.len() == INT64_BYTES && !is_text(raw));
        let frames: Vec<_> =
            recent.iter().filter(has_size).map(|record| named_schema(RecordPart::Value, record)).collect();
        let unframed = frames.iter().filter(|frame| frame.is_none()).count();
        let refuted = frames.iter().flatten().filter(|frame| match self.schemas.by_id.get(&frame.id) {
            Some(Ok(schema)) => !schema.reads(**frame),
            _ => unframed > 0,
        });
        2 * (unframed + refuted.count()) > recent.iter().filter(|record| record.value.is_some()).count()
    }

    /// Returns the part's schema frame, unless the topic has binary data of its length without a schema there.
    pub fn frame<'a>(&self, part: RecordPart, record: &'a Record) -> Option<SchemaFrame<'a>> {
        let frame = named_schema(part, record)?;
        let bare_length = match part {
            RecordPart::Key => self.schemas.bare_key_length,
            RecordPart::Value => self.has_integer_values.then_some(INT64_BYTES),
        };
        let is_bare = part.of(record).map(<[u8]>::len) == bare_length;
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

    /// Describes the parts that may name a schema. If that schema has not been fetched, the description lacks its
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
        let is_meant = fingerprint.is_some() || !has_answered && self.is_meant(part, frame);
        Some(StoredEncoding {
            format: if is_meant { RAW_FORMAT } else { Self::DOUBTFUL_FORMAT }.to_owned(),
            fingerprint,
            cluster: Some(self.cluster.clone()),
            ..Default::default()
        })
    }
}
