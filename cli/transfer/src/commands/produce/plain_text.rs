//! Refuses text for a topic whose consumers expect a schema ID or an integer key, which is the result of a forgotten
//! `--encode`. Such a record stops those consumers, and as a tombstone it deletes nothing.

use std::time::Duration;

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_operations::Client;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{ContentFormat, EncoderChoice, RecordPart, SchemaStore, is_text, named_schema};

use crate::args::{ProduceArgs, ProduceFormat};

/// How long the schema registry may delay the first record of an empty topic.
const SUBJECT_TIMEOUT: Duration = Duration::from_secs(3);

pub struct PlainTextGuard {
    client: Client,
    topic: TopicClient,
    /// The parts for which the user has chosen no format, until they have passed the check.
    unchecked: Vec<RecordPart>,
    reads_json_lines: bool,
}

impl PlainTextGuard {
    pub fn new(client: &Client, topic: &TopicClient, command: &ProduceArgs) -> Self {
        let mut unchecked = vec![RecordPart::Key, RecordPart::Value];
        unchecked.retain(|part| !command.encoding.follows_topic() && command.encoding.format_of(*part).is_none());
        let reads_json_lines = command.format == ProduceFormat::Json;
        Self { client: client.clone(), topic: topic.sibling(), unchecked, reads_json_lines }
    }

    /// Returns true if `content` is text that may have been decoded, and no header names its schema. A plain line as a
    /// value is not checked, so that writing one needs no read.
    pub fn applies_to(&self, part: RecordPart, content: &[u8], headers: &[(Bytes, Option<Bytes>)]) -> bool {
        self.unchecked.contains(&part)
            && (part == RecordPart::Key || self.reads_json_lines || is_structure(content))
            && is_text(content)
            && headers.iter().all(|(name, _)| name != part.id_header())
    }

    /// Fails if most recent records encode this part or, without any, if its subject has a binary format. What cannot be
    /// read is no reason to fail, because a producer need not have that permission.
    pub async fn check(&mut self, part: RecordPart, text: &[u8]) -> Result<(), ClientError> {
        self.unchecked.retain(|other| *other != part);
        let mut recent = self.topic.recent_records().await;
        recent.retain(|record| part.of(record).is_some());
        let framed = recent.iter().filter(|record| named_schema(part, record).is_some()).count();
        let keys = recent.iter().filter_map(|record| record.key.as_deref());
        let integers = keys.filter(|key| has_integer_size(key) && !is_text(key)).count();

        let encoding = if part == RecordPart::Key && 2 * integers > recent.len() {
            // The bytes of an integer can happen to be letters, but eight bytes may also be a schema ID with its data.
            if has_integer_size(text)
                && framed < recent.len()
                && !text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-'))
            {
                return Ok(());
            }
            "are binary"
        } else if 2 * framed > recent.len() || recent.is_empty() && self.has_binary_subject(part).await {
            "have a schema"
        } else {
            return Ok(());
        };
        let name = part.name();
        let kind = if is_structure(text) { "JSON text" } else { "text" };
        Err(ClientError::failed(format!(
            "the {name}s of {} {encoding}, and this one is {kind}; add --encode, or --{name}-as text to store it as it is",
            self.topic.topic
        )))
    }

    async fn has_binary_subject(&self, part: RecordPart) -> bool {
        let Ok(registry) = RegistryFinder::new(&self.client, None) else { return false };
        let store = SchemaStore::new(registry);
        let encoder = store.encoder(&self.topic.topic, part, EncoderChoice::default(), &[]);
        let found = self.client.world.timeout(SUBJECT_TIMEOUT, Box::pin(encoder)).await;
        matches!(found, Ok(Ok(Some(encoder))) if encoder.format() != ContentFormat::Json)
    }
}

/// Returns true if `content` looks like a JSON object or list.
fn is_structure(content: &[u8]) -> bool {
    matches!(content.trim_ascii_start().first(), Some(b'{' | b'['))
}

fn has_integer_size(key: &[u8]) -> bool {
    matches!(key.len(), 4 | 8)
}
