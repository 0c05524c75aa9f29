//! The page of a single record, and the download of its key or value.

use odradek_client::kafka::Isolation;
use odradek_client::kafka::bounds::{LEADER_CHANGE_TIMEOUT, check_gaps};
use odradek_client::kafka::consumer::{Consumer, FetchLimits};
use odradek_records::{Record, RecordHeader};
use odradek_schemas::{Content, RecordPart};
use odradek_search::HeaderNumber;
use tokio::sync::OwnedSemaphorePermit;

use super::produce::SendAgain;
use super::request::{RecordReading, choice};
use super::rows::{self, RecordLinks};
use super::{DOWNLOAD_PATH, STYLE_PATH, schemas};
use crate::prelude::*;

const SHOWN_BYTES: usize = 64 << 10;
const HEADERS_SHOWN: usize = 200;
const HEADER_LINE_CHARS: usize = 1000;

/// A record fetched by the topic, partition and offset in the request's URL.
pub struct StoredRecord {
    pub links: RecordLinks,
    pub partition: i32,
    pub record: Record,
    _slot: OwnedSemaphorePermit,
}

impl StoredRecord {
    pub async fn fetch(v: &Visit) -> PageResult<Self> {
        let topic = v.required("topic")?;
        let reading = RecordReading::of(v)?;
        let (Some(partition), Some(offset)) = (v.parsed::<i32>("partition")?, v.parsed::<i64>("offset")?) else {
            return Err(PageError::invalid(
                v.t("Give a `partition` and an `offset`.", "请指定 `partition` 和 `offset`。"),
            ));
        };

        let mut cluster = super::open_topic(v, topic).await?;
        super::check_identity(v, &cluster, v.param("id"))?;
        let partitions = cluster.select_partitions(&[partition])?;
        let bounds = cluster.bounds(reading.isolation, &partitions, LEADER_CHANGE_TIMEOUT).await?;
        let (start, end) = bounds.logs.get(&partition).map_or((0, 0), |log| (log.start, log.end));
        if offset >= end {
            check_gaps(topic, &bounds.gaps)?;
        }
        if !(start..end).contains(&offset) {
            let start = v.number(start);
            let end = v.number(end);
            return Err(PageError::not_found(tr!(
                v,
                "The record is deleted, or not committed yet: the partition begins at {start} and ends before {end}.",
                "该记录已被删除或尚未提交：此分区始于 {start}，止于 {end} 之前。"
            )));
        }

        let links = RecordLinks { topic: topic.to_owned(), topic_id: cluster.topic_id.to_string(), reading };
        let slot = v.console.messages.records.clone().acquire_owned().await.expect("the semaphore is never closed");
        let mut consumer = Consumer::new(cluster, reading.isolation);
        // A limit of one byte fetches exactly one batch, because a broker always returns the first batch in full.
        consumer.limit(FetchLimits { bytes_max: 1, partition_bytes_max: 1 });
        consumer.assign([(partition, offset..offset + 1)].into());
        let retries = consumer.cluster.brokers.retries();
        while let Some(fetched) = consumer.next().await? {
            if let Some(record) = fetched.into_iter().flat_map(|fetched| fetched.records).next() {
                return Ok(Self { links, partition, record, _slot: slot });
            }
            if retries.is_over() {
                return Err(PageError::new(503, v.t("The leader did not return the record.", "Leader 未返回该记录。")));
            }
        }
        let english = "This offset has no record: it was compacted or aborted, or it ends a transaction.";
        Err(PageError::not_found(v.t(english, "此偏移量处没有记录：它已被压缩清理或已中止，或是事务的结束标记。")))
    }

    pub fn url(&self, path: &str) -> Url {
        self.links.at(path, self.partition, self.record.offset.0)
    }

    /// Returns the `odradek consume` command that prints this record as JSON.
    pub fn command(&self, v: &Visit) -> String {
        let partition = self.partition;
        let offset = self.record.offset.0;
        let is_uncommitted = self.links.reading.isolation == Isolation::ReadUncommitted;
        let isolation = if is_uncommitted { " --isolation read-uncommitted" } else { "" };
        let flags = format!("--partition {partition} --from {offset} --until {} -o json{isolation}", offset + 1);
        v.console.command_on(&["consume"], &[&self.links.topic], &Vec::from_iter(flags.split(' ')))
    }

    pub async fn content(&self, v: &Visit, part: RecordPart) -> Option<Content<'_>> {
        let reading = self.links.reading;
        let format = if part == RecordPart::Key { reading.key_format } else { reading.value_format };
        schemas::decode(v, &self.links.topic, &self.record, part, format).await
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let stored = StoredRecord::fetch(v).await?;
    let key = stored.content(v, RecordPart::Key).await;
    let value = stored.content(v, RecordPart::Value).await;

    let record = &stored.record;
    let partition = stored.partition;
    let topic = ui::name(&stored.links.topic);
    let offset = v.number(record.offset.0);
    let size = v.bytes(record.value.as_ref().map_or(0, |value| value.len()));
    let headline = match &value {
        Some(value) => {
            let format = rows::format_name(v, value.display().0);
            say!(v, { "Record " (offset) " of " (topic) " holds " (size) " of " (format) },
                { (topic) " 的记录 " (offset) "：" (size) " " (format) })
        }
        None => {
            say!(v, { "Record " (offset) " of " (topic) " is a tombstone" }, { (topic) " 的记录 " (offset) " 是墓碑" })
        }
    };

    let onwards = links::messages(&stored.links.topic).with("partition", partition).with("from", "offset");
    let onwards = stored.links.reading.add_to(onwards.with("at", record.offset.0));
    let body = html! {
        p.actions {
            (ui::action(v, &stored.url(SendAgain::PATH), v.t("Send again…", "重新发送…")))
            (ui::button(&onwards, v.t("Read on from here", "从此处继续读")))
        }
        (part_section(v, &stored, RecordPart::Key, key.as_ref()))
        (part_section(v, &stored, RecordPart::Value, value.as_ref()))
        @if !record.headers.is_empty() { (headers_section(v, record)) }
        (ui::same(v, &stored.command(v)))
    };

    let time = if record.timestamp.0 < 0 {
        rows::time(v, -1)
    } else {
        html! { (v.time_both(record.timestamp.0)) }
    };
    let title = format!("{} {partition}/{}", ui::plain(&stored.links.topic), record.offset.0);
    let lead = say!(v, { "Partition " (partition) ", " (time) }, { "分区 " (partition) "，" (time) });
    Ok(Page::new(title, headline).lead(lead).body(body).style(STYLE_PATH))
}

fn part_section(v: &Visit, stored: &StoredRecord, part: RecordPart, content: Option<&Content<'_>>) -> Html {
    let (title, label) = match part {
        RecordPart::Key => (v.t("Key", "键"), v.t("Download key", "下载键")),
        RecordPart::Value => (v.t("Value", "值"), v.t("Download value", "下载值")),
    };
    let Some(content) = content else { return ui::section(title, "", html! { p.soft { "null" } }) };
    let download = stored.url(DOWNLOAD_PATH).with("part", part.name());
    let links = html! {
        span.links {
            a href=(download) { (label) }
            @if content.is_decoded() { a href=(download.with("decoded", 1)) { (v.t("Download decoded", "下载解码结果")) } }
        }
    };
    ui::section(title, links, html! { div.content { (rows::block(v, content, SHOWN_BYTES)) } })
}

fn headers_section(v: &Visit, record: &Record) -> Html {
    let title = v.t("Headers", "消息头");
    let count = record.headers.len();
    let table = html! {
        table {
            thead { tr { th { (v.t("Name", "名称")) } th { (v.t("Value", "值")) } } }
            tbody {
                @for header in record.headers.iter().take(HEADERS_SHOWN) {
                    tr {
                        td.mono { (rows::raw_line(v, Some(&header.key), 120)) }
                        td.mono.cell.header { (header_value(v, header)) }
                    }
                }
            }
        }
    };
    let cut = tr!(v, "the first {HEADERS_SHOWN} of {count}", "共 {count} 个，显示前 {HEADERS_SHOWN} 个");
    ui::section(title, if count > HEADERS_SHOWN { cut } else { String::new() }, ui::scroll(title, table))
}

/// Renders a header's value. Multi-line text such as a stack trace keeps its lines, and a recognised binary number is
/// decoded.
fn header_value(v: &Visit, header: &RecordHeader) -> Html {
    let Some(value) = header.value.as_deref() else { return rows::raw_line(v, None, 0) };
    let content = Content::plain(value);
    let text = content.display().1;
    match (HeaderNumber::of(&header.key, value), text.as_deref()) {
        (Some(HeaderNumber::Time(at)), _) if at >= 0 => html! { (at) " " span.soft { (v.time_both(at)) } },
        (None, Some(text)) if text.contains('\n') || text.len() > HEADER_LINE_CHARS => {
            ui::block(text.replace("\r\n", "\n"), SHOWN_BYTES)
        }
        _ => rows::header_line(v, &header.key, Some(value), HEADER_LINE_CHARS),
    }
}

/// Serves a record's key or value as a download. The content type and the file extension keep a browser from rendering
/// the untrusted bytes.
pub async fn download(v: &Visit) -> PageResult<Reply> {
    let part = choice(v, "part", &[("value", RecordPart::Value), ("key", RecordPart::Key)])?;
    let stored = StoredRecord::fetch(v).await?;
    let (bytes, extension) = match (v.has("decoded"), part) {
        (true, _) => (stored.content(v, part).await.map(|content| content.readable().to_vec().into()), "txt"),
        (false, RecordPart::Key) => (stored.record.key.clone(), "bin"),
        (false, RecordPart::Value) => (stored.record.value.clone(), "bin"),
    };
    let bytes = bytes
        .ok_or_else(|| PageError::not_found(v.t("This part of the record is null.", "记录的这一部分为 null。")))?;
    let name =
        format!("{}-{}-{}-{}.{extension}", stored.links.topic, stored.partition, stored.record.offset.0, part.name());
    Ok(Reply::bytes("application/octet-stream", bytes).download(name))
}
