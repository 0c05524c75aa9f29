//! The key and value encodings that a topic's consumers expect. The produce form preselects them, and a preview warns
//! about a record that does not match.

use odradek_records::Record;
use odradek_schemas::{ContentEncoder, ContentFormat, EncoderChoice, EncoderError, RecordPart};

use crate::pages::messages::{open_topic, schemas};
use crate::prelude::*;

/// The detected encoding of a topic's keys or values. `Ok(None)` if there is no sign of any particular encoding.
pub type PartEncoding = Result<Option<ContentEncoder>, EncoderError>;

pub struct TopicEncodings {
    topic: String,
    key: PartEncoding,
    value: PartEncoding,
}

impl TopicEncodings {
    /// Detects the topic's encodings from its schemas and recent records. `choice` applies to the value.
    pub async fn read(v: &Visit, topic: &str, choice: EncoderChoice<'_>) -> PageResult<Self> {
        let recent = open_topic(v, topic).await?.recent_records().await;
        let store = &v.console.schemas;
        let (key, value) = tokio::join!(
            biased;
            store.encoder(topic, RecordPart::Key, EncoderChoice::default(), &recent),
            store.encoder(topic, RecordPart::Value, choice, &recent),
        );
        Ok(Self { topic: topic.to_owned(), key, value })
    }

    pub fn of(&self, part: RecordPart) -> &PartEncoding {
        if part == RecordPart::Key { &self.key } else { &self.value }
    }

    /// Returns the option to preselect in the form's *Key as* or *Value as* field.
    pub fn preselected(&self, part: RecordPart) -> &'static str {
        match self.of(part) {
            Ok(Some(ContentEncoder::Schema { .. })) => "schema",
            Ok(Some(integer)) => integer.format().name(),
            Ok(None) | Err(_) => "text",
        }
    }

    /// Returns the Protobuf message type of the topic's values, if they use Protobuf.
    pub fn message(&self) -> Option<&str> {
        if let Ok(Some(ContentEncoder::Schema { schema, .. })) = &self.value { schema.message() } else { None }
    }

    /// Returns true if the topic's values have several event types, so that a value may have to name its subject.
    pub fn has_event_types(&self) -> bool {
        matches!(&self.value, Ok(Some(ContentEncoder::Schema { rivals, .. })) if !rivals.is_empty())
    }

    /// Renders the notices above the form that state the detected encodings.
    pub fn notices(&self, v: &Visit) -> Html {
        html! {
            @for part in [RecordPart::Key, RecordPart::Value] {
                @match self.of(part) {
                    Ok(Some(encoder)) => (ui::notice(Tone::Plain, expectation(v, part, encoder))),
                    Ok(None) => {}
                    Err(error) => (ui::notice(Tone::Warn, ui::message(unknown(v, part, error)))),
                }
            }
        }
    }

    /// Returns a warning for each reason why the topic's consumers might fail to deserialize `record`.
    pub async fn warnings(&self, v: &Visit, record: &Record) -> Vec<Html> {
        let mut warnings = Vec::new();
        for part in [RecordPart::Key, RecordPart::Value] {
            let Some(content) = schemas::decode(v, &self.topic, record, part, ContentFormat::Automatic).await else {
                continue;
            };
            let encoder = match self.of(part) {
                Ok(Some(encoder)) => encoder,
                // Bytes that start with a schema ID came from a serializer, so they need no warning.
                Err(error) if content.named_schema().is_none() => {
                    warnings.push(ui::message(unknown(v, part, error)));
                    continue;
                }
                Ok(None) | Err(_) => continue,
            };

            let fits = match encoder {
                ContentEncoder::Schema { id, .. } => {
                    content.is_decoded()
                        && content.display().0 == encoder.format()
                        && content.schema_id.is_some() == id.is_some()
                }
                ContentEncoder::Int32 => content.raw.len() == 4,
                ContentEncoder::Int64 => content.raw.len() == 8,
            };
            if !fits {
                let english = " This one is not. Consumers that cannot read a record usually stop at it.";
                let chinese = "这一条不是。消费者遇到无法读取的记录通常会停止。";
                warnings.push(html! { (expectation(v, part, encoder)) (v.t(english, chinese)) });
            }
        }
        warnings
    }
}

fn plural(v: &Visit, part: RecordPart) -> &'static str {
    if part == RecordPart::Key { v.t("keys", "键") } else { v.t("values", "值") }
}

fn expectation(v: &Visit, part: RecordPart, encoder: &ContentEncoder) -> String {
    let parts = plural(v, part);
    let format = encoder.format().name();
    match encoder.schema_id() {
        Some(id) => tr!(
            v,
            "The topic's {parts} are {format} with schema {id}.",
            "该主题的{parts}是使用 Schema {id} 的 {format}。"
        ),
        None => tr!(v, "The topic's {parts} are {format}.", "该主题的{parts}是 {format}。"),
    }
}

fn unknown(v: &Visit, part: RecordPart, error: &EncoderError) -> String {
    let parts = plural(v, part);
    if let EncoderError::NoRegistry(id) = error {
        return tr!(
            v,
            "The topic's {parts} name schema {id} of a registry, and plain text would stop their consumers. Start the console \
             with `--schema-registry URL` to encode them.",
            "该主题的{parts}引用了注册中心的 Schema {id}，写入纯文本会使其消费者停止。用 `--schema-registry URL` 启动控制台即可编码。"
        );
    }
    let reason = ui::plain_up_to(error.to_string(), 300);
    tr!(
        v,
        "The schema of the {parts} is unknown: {reason}. If they have one, plain text stops their consumers.",
        "{parts}的 Schema 未知：{reason}。如果它们有 Schema，写入纯文本会使其消费者停止。"
    )
}
