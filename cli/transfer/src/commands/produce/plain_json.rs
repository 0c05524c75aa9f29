//! Refuses JSON text for a topic whose consumers expect a schema ID, which is the result of a forgotten `--encode`.
//! Such a record stops those consumers, and cannot be removed.

use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::producer::ProducerRecord;
use odradek_operations::Client;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{ContentFormat, EncoderChoice, RecordPart, SchemaStore, named_schema};

/// How long the schema registry may delay the first record of an empty topic.
const SUBJECT_TIMEOUT: Duration = Duration::from_secs(3);

pub struct PlainJsonGuard {
    client: Client,
    topic: TopicClient,
}

impl PlainJsonGuard {
    pub fn new(client: &Client, topic: &TopicClient) -> Self {
        Self { client: client.clone(), topic: topic.sibling() }
    }

    /// Returns true if the value looks like a JSON object or list, and no header names its schema.
    pub fn applies_to(record: &ProducerRecord) -> bool {
        record.value.as_ref().is_some_and(|value| matches!(value.trim_ascii_start().first(), Some(b'{' | b'[')))
            && record.headers.iter().all(|(name, _)| name != RecordPart::Value.id_header())
    }

    /// Fails if most recent values name a schema or, without any, if the topic's subject has a binary format. What
    /// cannot be read is no reason to fail, because a producer need not have that permission.
    pub async fn check(self) -> Result<(), ClientError> {
        let mut recent = self.topic.recent_records().await;
        recent.retain(|record| record.value.is_some());
        let framed = recent.iter().filter(|record| named_schema(RecordPart::Value, record).is_some()).count();
        if 2 * framed > recent.len() || recent.is_empty() && self.has_binary_subject().await {
            return Err(ClientError::failed(format!(
                "the values of {} have a schema, and this one is JSON text; add --encode, or --value-as text to store \
                 it as it is",
                self.topic.topic
            )));
        }
        Ok(())
    }

    async fn has_binary_subject(&self) -> bool {
        let Ok(registry) = RegistryFinder::new(&self.client, None) else { return false };
        let store = SchemaStore::new(registry);
        let encoder = store.encoder(&self.topic.topic, RecordPart::Value, EncoderChoice::default(), &[]);
        let found = self.client.world.timeout(SUBJECT_TIMEOUT, Box::pin(encoder)).await;
        matches!(found, Ok(Ok(Some(encoder))) if encoder.format() != ContentFormat::Json)
    }
}
