//! Renders records as table rows, and keys and values in readable form. Contents are truncated, so a row stays small
//! however large its record is.

use odradek_schemas::{Content, ContentFormat, DecodeProblem, SchemaId, indented};
use odradek_search::sql::SqlValue;
use odradek_search::{DecodedRecord, HeaderNumber, RowWriter, readable_json};

use super::DOWNLOAD_PATH;
use super::produce::SendAgain;
use super::request::{RecordReading, SearchRequest};
use crate::prelude::*;

const KEY_CHARS: usize = 48;
const LINE_CHARS: usize = 200;
const DETAIL_BYTES: usize = 1 << 10;
const HEADERS_SHOWN: usize = 8;

/// Builds the URLs for the records of one topic.
#[derive(Clone)]
pub struct RecordLinks {
    pub topic: String,
    pub topic_id: String,
    pub reading: RecordReading,
}

impl RecordLinks {
    pub fn page(&self, partition: i32, offset: i64) -> Url {
        self.reading.add_to(links::record(&self.topic, partition, offset).with("id", &self.topic_id))
    }

    /// Returns a URL at `path` with the query parameters that identify the record.
    pub fn at(&self, path: &str, partition: i32, offset: i64) -> Url {
        self.page(partition, offset).query().iter().fold(Url::new(path), |url, (name, value)| url.and(name, value))
    }
}

pub fn head(v: &Reader, request: &SearchRequest) -> Html {
    let columns = request.columns();
    html! {
        tr {
            @if columns.is_empty() {
                th { (v.t("Time", "时间")) }
                th.num { (v.t("Partition", "分区")) }
                th.num { (v.t("Offset", "偏移量")) }
                th { (v.t("Key", "键")) }
                th.content { (v.t("Value", "值")) }
            } @else {
                @for name in &columns { th { (ui::name(name)) } }
                th.num { (v.t("Record", "记录")) }
            }
        }
    }
}

pub fn writer(v: &Visit, request: &SearchRequest, topic_id: String) -> RowWriter {
    let reader = Reader::clone(v);
    let may_write = !v.console.is_read_only;
    let links = RecordLinks { topic: request.topic.clone(), topic_id, reading: request.reading };
    let query = request.query.clone().filter(|_| !request.columns().is_empty());
    Box::new(move |record| {
        let row = match &query {
            Some(query) => selected_row(&reader, &links, record, &Vec::from_iter(query.row(record))),
            None => record_row(&reader, &links, record, may_write),
        };
        row.into_string().into_bytes()
    })
}

fn selected_row(v: &Reader, links: &RecordLinks, record: &DecodedRecord<'_>, cells: &[SqlValue<'_>]) -> Html {
    let partition = record.view.partition;
    let offset = record.view.offset;
    html! {
        tr {
            @for cell in cells {
                @match cell {
                    SqlValue::Null => td.faint { "null" },
                    SqlValue::Time(at) => td.soft.mono { (time(v, *at)) },
                    SqlValue::Bytes(bytes) => td.mono { (hex_line(bytes, KEY_CHARS)) },
                    other => td.mono.cell { (ui::text_up_to(readable_json(&other.text()), LINE_CHARS)) },
                }
            }
            td.num { a href=(links.page(partition, offset)) { (partition) " / " (v.number(offset)) } }
        }
    }
}

fn record_row(v: &Reader, links: &RecordLinks, record: &DecodedRecord<'_>, may_write: bool) -> Html {
    let view = &record.view;
    let at = |path| links.at(path, view.partition, view.offset);
    let page = links.page(view.partition, view.offset);
    let header_count = view.headers.count();
    html! {
        tr {
            td.soft.mono { (time(v, view.timestamp)) }
            td.num { (view.partition) }
            td.num { a href=(page) { (v.number(view.offset)) } }
            td.mono { (line(v, record.key.as_ref(), KEY_CHARS, v.t("none", "无"))) }
            td.content {
                details {
                    summary.mono { (line(v, record.value.as_ref(), LINE_CHARS, v.t("tombstone", "墓碑"))) }
                    @if let Some(value) = &record.value { (block(v, value, DETAIL_BYTES)) }
                    @if header_count > 0 {
                        p.soft {
                            (v.t("Headers:", "消息头："))
                            @for (name, value) in view.headers.take(HEADERS_SHOWN) {
                                " " code { (raw_line(v, Some(name), KEY_CHARS)) "=" (header_line(v, name, value, KEY_CHARS)) }
                            }
                            @if header_count > HEADERS_SHOWN { " …" }
                        }
                    }
                    p.links {
                        a href=(page) { (v.t("Open", "打开")) }
                        @if record.value.is_some() { a href=(at(DOWNLOAD_PATH)) { (v.t("Download", "下载")) } }
                        @if may_write { a href=(at(SendAgain::PATH)) { (v.t("Send again…", "重新发送…")) } }
                    }
                }
            }
        }
    }
}

pub fn time(v: &Reader, timestamp: i64) -> Html {
    if timestamp < 0 {
        html! { (v.t("no time", "无时间")) }
    } else {
        v.time_exact(timestamp)
    }
}

/// Renders the start of a key or value on one line, or the label `absent` if it is null.
pub fn line(v: &Reader, content: Option<&Content<'_>>, chars_max: usize, absent: &str) -> Html {
    let Some(content) = content else { return ui::tag(Tone::Plain, absent) };
    html! {
        @if content.raw.len() > 64 << 10 { (ui::tag(Tone::Plain, v.bytes(content.raw.len()))) " " }
        @if content.problem.is_some() { (ui::tag(Tone::Plain, v.t("not decoded", "未解码"))) " " }
        @match content.display().1 {
            _ if content.readable().is_empty() => (ui::tag(Tone::Plain, v.t("empty", "空"))),
            Some(text) => (ui::text_up_to(readable_json(&text), chars_max)),
            None => (hex_line(content.raw, chars_max)),
        }
    }
}

/// Renders the start of a byte string, such as a header, without applying a schema.
pub fn raw_line(v: &Reader, bytes: Option<&[u8]>, chars_max: usize) -> Html {
    line(v, bytes.map(Content::plain).as_ref(), chars_max, "null")
}

/// Renders the start of a header's value, or the decoded number if the header is known to hold a binary one.
pub fn header_line(v: &Reader, name: &[u8], value: Option<&[u8]>, chars_max: usize) -> Html {
    match value.and_then(|value| HeaderNumber::of(name, value)) {
        Some(number) => html! { (number.value()) },
        None => raw_line(v, value, chars_max),
    }
}

fn hex_line(bytes: &[u8], chars_max: usize) -> Html {
    ui::text_up_to(format!("0x{}", hex::encode(&bytes[..bytes.len().min(chars_max / 2)])), chars_max)
}

/// Renders up to `bytes_max` bytes of a key or value, with its format, its size, and the reason if it could not be
/// decoded.
pub fn block(v: &Reader, content: &Content<'_>, bytes_max: usize) -> Html {
    let (format, text) = content.display();
    let (shown, is_whole) = match text {
        Some(json) if format != ContentFormat::Text && json.trim_start().starts_with(['{', '[']) => {
            indented(&readable_json(&json), bytes_max)
        }
        Some(text) => (text[..text.floor_char_boundary(bytes_max)].to_owned(), text.len() <= bytes_max),
        None => (dump(&content.raw[..content.raw.len().min(bytes_max / 4)]), content.raw.len() <= bytes_max / 4),
    };
    html! {
        (ui::block(if is_whole { shown } else { shown + "…" }, usize::MAX))
        p.soft {
            (format_name(v, format)) " · " (v.bytes(content.raw.len()))
            @if let Some(id) = content.schema_id {
                @let name = tr!(v, "schema {id}", "Schema {id}");
                " · " @if let SchemaId::Number(id) = id { a href=(links::schemas().with("id", id)) { (name) } } @else { (name) }
            }
            @if !is_whole { " · " (v.t("only the start is shown", "仅显示开头部分")) }
        }
        @if let Some(problem) = &content.problem { p.soft { (ui::message(explain(v, problem))) } }
    }
}

pub fn format_name(v: &Reader, format: ContentFormat) -> &'static str {
    match format {
        ContentFormat::Automatic => v.t("automatic", "自动识别"),
        ContentFormat::Text => v.t("text", "文本"),
        ContentFormat::Bytes => v.t("bytes", "字节"),
        ContentFormat::Internal => v.t("Kafka's internal format", "Kafka 内部格式"),
        other => other.name(),
    }
}

/// Formats a hex dump with 16 bytes per line: position, hexadecimal digits and ASCII characters.
fn dump(bytes: &[u8]) -> String {
    let line = |(index, bytes): (usize, &[u8])| {
        let digits = bytes.chunks(1).map(hex::encode).collect::<Vec<_>>().join(" ");
        let letter = |byte: &u8| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '.' };
        format!("{:04x}  {digits:47}  {}", index * 16, bytes.iter().map(letter).collect::<String>())
    };
    bytes.chunks(16).enumerate().map(line).collect::<Vec<_>>().join("\n")
}

pub fn explain(v: &Reader, problem: &DecodeProblem) -> String {
    match problem {
        DecodeProblem::NoRegistry { id } => tr!(
            v,
            "These bytes seem to name schema {id} of a registry. Start the console with `--schema-registry URL` to \
             decode them.",
            "这些字节似乎引用了注册中心的 Schema {id}。用 `--schema-registry URL` 启动控制台即可解码。"
        ),
        DecodeProblem::Unavailable { id, reason } => {
            let reason = ui::plain_up_to(reason, 300);
            tr!(v, "Schema {id} is unavailable: {reason}.", "无法获取 Schema {id}：{reason}。")
        }
        DecodeProblem::NoSchema(format) => {
            let name = format.name();
            tr!(
                v,
                "{name} needs a schema. Start the console with `--schema TOPIC=FILE` or `--key-schema TOPIC=FILE`.",
                "{name} 需要 Schema。请用 `--schema TOPIC=FILE` 或 `--key-schema TOPIC=FILE` 启动控制台。"
            )
        }
        DecodeProblem::Malformed(format, reason) => {
            let name = format.name();
            tr!(v, "These bytes cannot be read as {name}: {reason}.", "无法按 {name} 解析这些字节：{reason}。")
        }
    }
}
