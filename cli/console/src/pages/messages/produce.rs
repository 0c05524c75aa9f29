//! The two actions that produce a record: one takes it from a form, and one sends a stored record again. `writing`
//! previews and produces for both.

mod encodings;
mod writing;

use bytes::Bytes;
use odradek_client::kafka::producer::ProducerRecord;
use odradek_client::text::json;
use odradek_client::text::quote;
use odradek_schemas::{ContentEncoder, EncodeError, EncoderChoice, RecordPart};

use self::encodings::TopicEncodings;
use self::writing::RecordWrite;
use super::record::StoredRecord;
use super::request::choice;
use super::{STYLE_PATH, rows};
use crate::prelude::*;

/// The size limit of a key or value entered in the form.
const CONTENT_BYTES_MAX: usize = 8 << 20;
/// The largest record that is inlined in the preview's equivalent command. For a larger one, the command reads a file.
const COMMAND_BYTES_MAX: usize = 4 << 10;
const HEADERS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum InputForm {
    Text,
    Hexadecimal,
    Schema,
    Int32,
    Int64,
    Null,
}

const INPUT_FORMS: [(&str, InputForm); 6] = [
    ("text", InputForm::Text),
    ("hex", InputForm::Hexadecimal),
    ("schema", InputForm::Schema),
    ("int32", InputForm::Int32),
    ("int64", InputForm::Int64),
    ("null", InputForm::Null),
];

pub struct ProduceRecord;

impl Action for ProduceRecord {
    const PATH: &str = "/messages/produce";
    const NAME: &str = "record.produce";
    // URL encoding turns a byte into up to three, and a line break into six.
    const BODY_BYTES_MAX: usize = 4 * CONTENT_BYTES_MAX;
    type Plan = RecordWrite;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let topic = v.required("topic")?;
        let encodings = TopicEncodings::read(v, topic, EncoderChoice::default()).await?;
        let has_key_schema = v.console.schemas.can_encode(topic, RecordPart::Key).await;
        let has_value_schema = v.console.schemas.can_encode(topic, RecordPart::Value).await;

        let forms = |part: RecordPart| {
            let can_encode = if part == RecordPart::Key { has_key_schema } else { has_value_schema };
            let schema = can_encode
                .then(|| ("schema", v.t("JSON, encoded with the topic's schema", "JSON，按主题的 Schema 编码")));
            let null = (part == RecordPart::Value).then(|| ("null", v.t("tombstone (null)", "墓碑（null）")));
            [("text", v.t("text", "文本")), ("hex", v.t("hexadecimal digits", "十六进制"))]
                .into_iter()
                .chain(schema)
                .chain([
                    ("int32", v.t("integer of 32 bits", "32 位整数")),
                    ("int64", v.t("integer of 64 bits", "64 位整数")),
                ])
                .chain(null)
        };
        let select = |part: RecordPart, label| {
            Field::select(v, &format!("{}_as", part.name()), label, forms(part)).value(encodings.preselected(part))
        };

        let fields = html! {
            (encodings.notices(v))
            div.filters {
                (Field::text(v, "key", v.t("Key", "键")).placeholder(v.t("none", "无")).grow())
                (select(RecordPart::Key, v.t("Key as", "键的形式")))
                (partition_field(v, "partition"))
            }
            (Field::area(v, "value", v.t("Value", "值")))
            div.filters {
                (select(RecordPart::Value, v.t("Value as", "值的形式")))
                @if let Some(message) = encodings.message() {
                    (Field::text(v, "message", v.t("Protobuf message", "Protobuf 消息")).value(message))
                }
                @if encodings.has_event_types() {
                    (Field::text(v, "subject", v.t("Subject", "Subject")).placeholder(v.t("automatic", "自动")))
                }
                label.field {
                    span { (v.t("Take the value from a file", "从文件读取值")) }
                    input type="file" data-into="value";
                }
            }
            (Field::area(v, "headers", v.t("Headers, one on each line", "消息头，每行一个")).placeholder("source=console"))
            (ui::submit(v.t("Preview", "预览")))
        };

        let headline = say!(v, { "Write a record to " (ui::name(topic)) }, { "向 " (ui::name(topic)) " 写入一条记录" });
        let page = Page::new(v.t("Produce", "写入记录"), headline)
            .lead(v.t("The next page shows the record before it is written.", "写入之前，下一页会先显示该记录。"));
        Ok(Some(page.body(html! { div.produce { (ui::form(v, &v.url(), fields)) } }).style(STYLE_PATH)))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<RecordWrite>> {
        let topic = v.required("topic")?;
        let named = |field: &str| Some(v.param(field).trim()).filter(|name| !name.is_empty());
        let chosen = EncoderChoice { subject: named("subject"), message: named("message"), id_of_file: None };
        let encodings = TopicEncodings::read(v, topic, chosen).await?;
        let (key, key_schema) = content(v, &encodings, RecordPart::Key)?;
        let (value, value_schema) = content(v, &encodings, RecordPart::Value)?;
        let record = ProducerRecord { key, value, headers: headers(v)?, timestamp: None };
        let write = RecordWrite::plan(v, topic, "partition", None, record).await?;

        // The command refuses text for a topic with a schema unless it is told to store it.
        let mut flags = Vec::new();
        if key_schema.is_none() && write.record.key.is_some() && !matches!(encodings.of(RecordPart::Key), Ok(None)) {
            flags.extend(["--key-as", "text"]);
        }
        if value_schema.is_none() && !matches!(encodings.of(RecordPart::Value), Ok(None)) {
            flags.extend(["--value-as", "text"]);
        }
        let mut produce = write.command(v, &flags);
        match json::line_of(&write.record, COMMAND_BYTES_MAX) {
            Some(line) => produce = format!("printf '%s\\n' {} | {produce}", quote(&line)),
            None => produce += " < record.jsonl",
        }
        let is_in_file = produce.ends_with("record.jsonl");
        let mut preview = write.preview(v, &encodings, "", (key_schema, value_schema)).await.command(produce);
        if is_in_file {
            let english =
                "For the command, put the record into `record.jsonl` as `{\"key\": …, \"value\": …}` on one line.";
            let chinese = "使用该命令时，请把记录以 `{\"key\": …, \"value\": …}` 的形式写成一行，存入 `record.jsonl`。";
            preview = preview.effect(Tone::Plain, v.t("command", "命令"), ui::message(v.t(english, chinese)));
        }
        Ok(preview)
    }

    async fn apply(v: &Visit, write: RecordWrite) -> PageResult<Done> {
        write.apply(v).await
    }
}

fn partition_field<'a>(v: &'a Visit, name: &str) -> Field<'a> {
    Field::number(v, name, v.t("Partition", "分区")).placeholder(v.t("automatic", "自动"))
}

/// Encodes the key or value entered in the form. Returns its bytes, or `None` for null, and the ID of the schema that
/// was used, if any.
fn content(v: &Visit, encodings: &TopicEncodings, part: RecordPart) -> PageResult<(Option<Bytes>, Option<u32>)> {
    let name = part.name();
    let text = v.multiline(part.name());
    let invalid = |message: String| PageError::field(name, message);
    let encode = |encoder: &ContentEncoder| match encoder.encode(text.as_bytes()) {
        Ok(bytes) => Ok((Bytes::from(bytes), encoder.schema_id())),
        Err(EncodeError::AmbiguousSchema { first, second }) if part == RecordPart::Value => {
            let first = ui::plain(&first);
            let second = ui::plain(&second);
            Err(invalid(tr!(
                v,
                "The JSON fits both {first} and {second}. Give the subject of the one that is meant.",
                "JSON 同时符合 {first} 和 {second}。请填写所需类型的 Subject。"
            )))
        }
        Err(reason) if matches!(encoder, ContentEncoder::Schema { .. }) => {
            Err(invalid(tr!(v, "The JSON does not fit the schema: {reason}.", "JSON 与 Schema 不符：{reason}。")))
        }
        Err(reason) => Err(invalid(tr!(v, "Give a whole number: {reason}.", "请填写整数：{reason}。"))),
    };

    let (bytes, id) = match choice(v, &format!("{name}_as"), &INPUT_FORMS)? {
        InputForm::Null if !text.is_empty() => {
            return Err(invalid(
                v.t("A tombstone has no value. Clear the field.", "墓碑没有值。请清空此栏。").to_owned(),
            ));
        }
        form if text.is_empty() && (part == RecordPart::Key || form == InputForm::Null) => return Ok((None, None)),
        InputForm::Text | InputForm::Null => (Bytes::copy_from_slice(text.as_bytes()), None),
        InputForm::Hexadecimal => {
            let digits: String = text.trim().trim_start_matches("0x").split_whitespace().collect();
            let problem =
                v.t("Give two hexadecimal digits for each byte, as 00ff.", "每个字节请写两位十六进制数，例如 00ff。");
            (hex::decode(digits).map_err(|_| invalid(problem.to_owned()))?.into(), None)
        }
        InputForm::Int32 => encode(&ContentEncoder::Int32)?,
        InputForm::Int64 => encode(&ContentEncoder::Int64)?,
        InputForm::Schema => match encodings.of(part) {
            Ok(Some(encoder @ ContentEncoder::Schema { .. })) => encode(encoder)?,
            Ok(_) => {
                let subject = format!("{}-{name}", ui::plain(v.param("topic")));
                return Err(invalid(tr!(
                    v,
                    "The registry has no subject {subject}, and the topic's records name no schema.",
                    "注册中心没有 Subject {subject}，该主题的记录也未引用 Schema。"
                )));
            }
            Err(reason) => {
                return Err(invalid(tr!(v, "The schema is unavailable: {reason}.", "无法获取 Schema：{reason}。")));
            }
        },
    };

    if bytes.len() > CONTENT_BYTES_MAX {
        let limit = v.bytes(CONTENT_BYTES_MAX);
        return Err(invalid(tr!(
            v,
            "Give at most {limit}, or use `odradek produce`.",
            "最多 {limit}；更大的记录请用 `odradek produce`。"
        )));
    }
    Ok((Some(bytes), id))
}

fn headers(v: &Visit) -> PageResult<Vec<(Bytes, Option<Bytes>)>> {
    let lines = v.param("headers").lines().filter(|line| !line.trim().is_empty());
    let owned = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let header = |line: &str| line.split_once('=').map(|(name, value)| (owned(name), Some(owned(value))));
    let headers: Option<Vec<_>> = lines.take(HEADERS_MAX + 1).map(header).collect();
    headers.filter(|headers| headers.len() <= HEADERS_MAX).ok_or_else(|| {
        let message = tr!(
            v,
            "Write NAME=VALUE on each line, at most {HEADERS_MAX}.",
            "每行请写 名称=值，最多 {HEADERS_MAX} 行。"
        );
        PageError::field("headers", message)
    })
}

pub struct SendAgain;

impl Action for SendAgain {
    const PATH: &str = "/messages/again";
    const NAME: &str = "record.send_again";
    type Plan = RecordWrite;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let stored = StoredRecord::fetch(v).await?;
        let topic = ui::name(&stored.links.topic);
        let offset = v.number(stored.record.offset.0);
        let fields = html! {
            div.filters {
                (Field::text(v, "to", v.t("To topic", "目标主题")).value(&stored.links.topic).required())
                (partition_field(v, "to_partition"))
                (ui::submit(v.t("Preview", "预览")))
            }
        };
        let value = stored.content(v, RecordPart::Value).await;
        let body = html! {
            (ui::form(v, &stored.url(Self::PATH), fields))
            @if let Some(value) = &value { div.content { (rows::block(v, value, 2 << 10)) } }
        };
        let headline =
            say!(v, { "Send record " (offset) " of " (topic) " again" }, { "重新发送 " (topic) " 的记录 " (offset) });
        let english = "Key, value and headers keep their bytes. The timestamp is new.";
        let page = Page::new(v.t("Send again", "重新发送"), headline)
            .lead(v.t(english, "键、值和消息头的字节保持不变，时间戳为新的。"));
        Ok(Some(page.body(body).style(STYLE_PATH)))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<RecordWrite>> {
        let stored = StoredRecord::fetch(v).await?;
        let target = v.required("to")?.trim();
        let source = &stored.record;
        let links = &stored.links;
        // The plan is stored until its confirmation, and a slice would keep the record's whole batch in memory.
        let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
        let headers = source.headers.iter();
        let headers =
            headers.map(|header| (Bytes::copy_from_slice(&header.key), copy(header.value.as_deref()))).collect();
        let record = ProducerRecord {
            key: copy(source.key.as_deref()),
            value: copy(source.value.as_deref()),
            headers,
            timestamp: None,
        };

        // Within the same topic, default to the original's partition, because its producer may have used a different
        // partitioner.
        let usual = (target == links.topic).then_some(stored.partition);
        let write = RecordWrite::plan(v, target, "to_partition", usual, record).await;
        let write =
            write.map_err(|error| if error.status == 404 { PageError::field("to", error.message) } else { error })?;

        let command = format!("{} | {}", stored.command(v), write.command(v, &["--new-timestamps"]));
        let origin = format!(", a copy of {}-{} at offset {}", links.topic, stored.partition, source.offset.0);
        let english = "Consumers that have read the original process its contents a second time.";
        let encodings = TopicEncodings::read(v, target, EncoderChoice::default()).await?;
        let preview = write.preview(v, &encodings, &origin, &links.topic_id).await.command(command);
        let preview = preview.back(links.page(stored.partition, source.offset.0));
        Ok(match usual {
            Some(_) => preview.effect(
                Tone::Warn,
                v.t("twice", "重复"),
                v.t(english, "已读过原记录的消费者会再处理一次其内容。"),
            ),
            None => preview,
        })
    }

    async fn apply(v: &Visit, write: RecordWrite) -> PageResult<Done> {
        write.apply(v).await
    }
}
