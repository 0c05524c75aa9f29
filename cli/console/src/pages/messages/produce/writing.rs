//! Plans and performs the write of one record: its partition, its compression, its effects, and any reason why the
//! topic would reject it.

use std::fmt::Debug;
use std::time::Duration;

use odradek_client::kafka::partitioner::KeyPartitioner;
use odradek_client::kafka::placement::{KeyPlacement, PlacementEvidence};
use odradek_client::kafka::producer::{Producer, ProducerRecord, ProducerSettings};
use odradek_common::Offset;
use odradek_common::time::Timestamp;
use odradek_operations::cluster::topics::changes::internal_contents;
use odradek_records::{Codec, Record, RecordBatchBuilder, RecordHeader};
use odradek_schemas::{ContentFormat, RecordPart};

use super::encodings::TopicEncodings;
use crate::pages::messages::{check_identity, open_topic, rows, schemas};
use crate::prelude::*;

const SHOWN_BYTES: usize = 2 << 10;

pub struct RecordWrite {
    pub record: ProducerRecord,
    topic: String,
    topic_id: String,
    partition: i32,
    partition_count: usize,
    /// The partitioner that the topic's producers appear to use. `None` unless the partition was derived from the key.
    placement: Option<KeyPlacement>,
    is_compacted: bool,
    codec: Codec,
    /// The topic's `max.message.bytes`, if the record exceeds it even when compressed.
    exceeded_limit: Option<usize>,
}

impl RecordWrite {
    /// Plans the write. The partition is the first available of: the value of the form field named `field`, `usual`,
    /// the key's partition, and a random partition that has a leader.
    pub async fn plan(
        v: &Visit,
        topic: &str,
        field: &str,
        usual: Option<i32>,
        record: ProducerRecord,
    ) -> PageResult<Self> {
        let mut cluster = open_topic(v, topic).await?;
        let partition_count = cluster.partitions.len();

        let named: Option<i32> = v.parsed(field)?.or(usual);
        let key = record.key.clone().filter(|_| named.is_none());
        let placement = if key.is_some() { Some(KeyPlacement::detect(&cluster).await) } else { None };
        let of_key = key.zip(placement).map(|(key, found)| found.partitioner.partition_of(&key, partition_count));
        let led: Vec<i32> =
            cluster.partitions.iter().filter(|(_, known)| known.leader >= 0).map(|(index, _)| *index).collect();
        let any = led.get(v.console.world.entropy.next_u64() as usize % led.len().max(1)).copied();
        let partition = named.or(of_key).or(any).unwrap_or(0);
        if !cluster.partitions.contains_key(&partition) {
            let last = partition_count - 1;
            return Err(PageError::field(
                field,
                tr!(v, "The topic's partitions are 0 to {last}.", "该主题的分区为 0 到 {last}。"),
            ));
        }

        // Compress only if the record would otherwise exceed the topic's size limit.
        let limit = cluster.topic_config("max.message.bytes").await.and_then(|limit| limit.parse::<usize>().ok());
        let fits = |codec: &Codec| limit.is_none_or(|limit| batch_bytes(&record, *codec) <= limit);
        let codec = [Codec::None, Codec::Zstd].into_iter().find(fits);

        Ok(Self {
            topic: topic.to_owned(),
            topic_id: cluster.topic_id.to_string(),
            partition,
            partition_count,
            placement,
            is_compacted: cluster.topic_config("cleanup.policy").await.is_some_and(|policy| policy.contains("compact")),
            codec: codec.unwrap_or(Codec::None),
            exceeded_limit: limit.filter(|_| codec.is_none()),
            record,
        })
    }

    /// Returns the equivalent `odradek produce` command, which reads the record from stdin as a line of JSON.
    pub fn command(&self, v: &Visit, flags: &[&str]) -> String {
        let partition = self.partition.to_string();
        let codec: &[&str] = if self.codec == Codec::None { &[] } else { &["-z", "zstd"] };
        let flags = [&["--format", "json", "--partition", &partition], codec, flags].concat();
        v.console.command_on(&["produce"], &[&self.topic], &flags)
    }

    /// Builds the preview. `origin` is appended to the audit line, which never contains the record's contents.
    pub async fn preview(
        self,
        v: &Visit,
        encodings: &TopicEncodings,
        origin: &str,
        facts: impl Debug,
    ) -> Preview<Self> {
        let topic = self.topic.clone();
        let name = ui::name(&self.topic);
        let partition = self.partition;
        let record_bytes = self.record.size();
        let size = v.bytes(record_bytes);
        let is_tombstone = self.record.value.is_none();
        let kind = if is_tombstone { v.t("a tombstone", "一个墓碑") } else { v.t("a record", "一条记录") };
        let headline = say!(v, { "Append " (kind) " to " (name) }, { "向 " (name) " 追加" (kind) });
        let noun = if is_tombstone { "tombstone" } else { "record" };
        let audit = format!("topic {topic}: a {noun} of {} bytes to partition {partition}{origin}", self.record.size());

        let placement = self.placement.and_then(|placement| placement_effect(v, placement));
        let of_key = self.placement.map(|_| partition);
        let facts = format!("{:?}", (&self.topic_id, self.partition_count, of_key, self.is_compacted, facts));
        let refusal = self.refusal(v);
        let stored = self.stored();
        let detail = self.detail(v, &stored).await;
        let is_compacted = self.is_compacted;
        let is_compressed = self.codec != Codec::None;

        let appended = tr!(v, "{size} go to partition {partition}.", "{size} 将写入分区 {partition}。");
        let english = "A write cannot be undone. Write another record that corrects it.";
        let mut preview = Preview::new(self, headline, audit)
            .effect(Tone::Plain, v.t("written", "写入"), appended)
            .effects(placement)
            .effect(Tone::Plain, v.t("readers", "消费者"), readers(v, &topic))
            .undo(v.t(english, "记录写入后无法撤回。如需更正，请再写入一条。"))
            .facts(facts)
            .holding(record_bytes)
            .detail(detail)
            .button(if is_tombstone {
                v.t("Write the tombstone", "写入墓碑")
            } else {
                v.t("Write the record", "写入记录")
            })
            .back(links::messages(&topic));

        for warning in encodings.warnings(v, &stored).await {
            preview = preview.effect(Tone::Bad, v.t("format", "格式"), warning);
        }
        if is_compressed {
            let english = "The record is compressed with zstd, because it would otherwise exceed `max.message.bytes`.";
            let text = v.t(english, "该记录将以 zstd 压缩，否则会超过 `max.message.bytes`。");
            preview = preview.effect(Tone::Plain, v.t("size", "大小"), ui::message(text));
        }
        if is_compacted {
            let english =
                "The topic is compacted: the earlier records with this key in this partition will be deleted.";
            let text = v.t(english, "该主题已启用压缩清理：此分区中键相同的旧记录将被删除。");
            preview = preview.effect(if is_tombstone { Tone::Bad } else { Tone::Warn }, v.t("deleted", "删除"), text);
        }

        match refusal {
            Some(reason) => preview.refuse(ui::message(reason)),
            None if is_compacted && is_tombstone => preview.destructive(topic),
            None => preview,
        }
    }

    fn refusal(&self, v: &Visit) -> Option<String> {
        if internal_contents(&self.topic).is_some() {
            return Some(v.t("Only brokers write to this topic.", "只有 Broker 才能写入此主题。").to_owned());
        }
        if self.is_compacted && self.record.key.is_none() {
            return Some(
                v.t("A compacted topic needs a key. Give one.", "启用压缩清理的主题需要键。请填写键。").to_owned(),
            );
        }
        let limit = v.bytes(self.exceeded_limit?);
        Some(tr!(
            v,
            "The topic accepts records of up to {limit}. Raise its `max.message.bytes`, or write a smaller record.",
            "该主题最多接受 {limit} 的记录。请调高其 `max.message.bytes`，或写入较小的记录。"
        ))
    }

    /// Returns the record as a consumer will receive it, except for its offset and timestamp.
    fn stored(&self) -> Record {
        let ProducerRecord { key, value, headers, .. } = self.record.clone();
        let headers = headers.into_iter().map(|(key, value)| RecordHeader { key, value }).collect();
        Record { offset: Offset(0), timestamp: Timestamp::NONE, sequence: -1, key, value, headers }
    }

    /// Renders the record as the console's message browser will show it.
    async fn detail(&self, v: &Visit, stored: &Record) -> Html {
        let key = schemas::decode(v, &self.topic, stored, RecordPart::Key, ContentFormat::Automatic).await;
        let value = schemas::decode(v, &self.topic, stored, RecordPart::Value, ContentFormat::Automatic).await;
        let headers = html! {
            @for (name, value) in self.record.headers.iter().take(20) {
                code { (rows::raw_line(v, Some(name), 48)) "=" (rows::header_line(v, name, value.as_deref(), 48)) } " "
            }
            @if self.record.headers.is_empty() { (v.t("none", "无")) } @else if self.record.headers.len() > 20 { "…" }
        };
        let key = html! { span.mono { (rows::line(v, key.as_ref(), 120, v.t("none", "无"))) } };
        html! {
            (ui::facts([(v.t("Key", "键"), key), (v.t("Headers", "消息头"), headers)]))
            @if let Some(value) = &value { (rows::block(v, value, SHOWN_BYTES)) }
        }
    }

    pub async fn apply(self, v: &Visit) -> PageResult<Done> {
        let cluster = open_topic(v, &self.topic).await?;
        check_identity(v, &cluster, &self.topic_id)?;

        let timeout = v.cluster().await?.options.timeout;
        let settings = ProducerSettings {
            acks: -1,
            codec: self.codec,
            batch_bytes: 0,
            linger: Duration::ZERO,
            in_flight: 1,
            timeout,
        };
        let mut producer = Producer::new(cluster, settings).await?;
        producer.append(self.partition, &self.record)?;
        producer.flush().await.map_err(|error| {
            let english = "The record may have been written nevertheless. Look at the topic before you try again.";
            PageError::failed(format!("{error}. {}", v.t(english, "该记录仍有可能已写入。重试之前请先查看主题。")))
        })?;

        let partition = self.partition;
        let offset = producer.take_written().first().map_or(-1, |batch| batch.base_offset);
        // The offset may be unknown, because a broker does not always return it for a batch that was retried.
        let url = links::record(&self.topic, partition, offset);
        let label = tr!(v, "Offset {offset}", "偏移量 {offset}");
        let message = html! {
            (tr!(v, "The record is in partition {partition}.", "记录已写入分区 {partition}。"))
            @if offset >= 0 { " " a href=(url) { (label) } }
        };
        Ok(Done::new(links::messages(&self.topic), message))
    }
}

fn batch_bytes(record: &ProducerRecord, codec: Codec) -> usize {
    let headers: Vec<_> = record.headers.iter().map(|(name, value)| (name.as_ref(), value.as_deref())).collect();
    let mut builder = RecordBatchBuilder::new().compression(codec);
    builder.append_with_headers(Timestamp(0), record.key.as_deref(), record.value.as_deref(), &headers);
    builder.build().map_or(usize::MAX, |batch| batch.len())
}

/// Describes how the key was mapped to a partition, with a warning if earlier records with this key may be in another
/// partition. Returns `None` if the topic has one partition, or clearly uses Java's default partitioner.
fn placement_effect(v: &Visit, placement: KeyPlacement) -> Option<ActionEffect> {
    let tag = v.t("key", "键");
    let partitioner = placement.partitioner;
    let doubt = match placement.evidence {
        PlacementEvidence::Inconsistent => v.t(
            "The topic has grown, or its producers place keys in different ways.",
            "该主题增加过分区，或其生产者分配键的方式不一致。",
        ),
        PlacementEvidence::Unreadable => v.t(
            "The topic cannot be read to see how its producers place keys.",
            "无法读取该主题，不知其生产者如何分配键。",
        ),
        PlacementEvidence::Guessed => v.t(
            "The topic has too few keys to be sure how its producers place them.",
            "该主题的键太少，无法确定其生产者如何分配键。",
        ),
        PlacementEvidence::NoKeys => {
            let text = tr!(
                v,
                "The topic has no keys yet, so the key is placed by {partitioner}, as in Java. Other clients may differ.",
                "该主题还没有键，因此与 Java 客户端一样按 {partitioner} 分配键。其他客户端可能不同。"
            );
            return Some(ActionEffect::plain(tag, text));
        }
        _ if partitioner == KeyPartitioner::Murmur2 => return None,
        _ => {
            let text = tr!(
                v,
                "The key is placed by {partitioner}, as the topic's producers do.",
                "与该主题的生产者一致，按 {partitioner} 分配键。"
            );
            return Some(ActionEffect::plain(tag, text));
        }
    };
    Some(ActionEffect::warn(tag, doubt).note(tr!(
        v,
        "The key is placed by {partitioner}. This record does not replace or delete records in other partitions: \
         search for the key, and name its partition.",
        "按 {partitioner} 分配键。此记录不会替换或删除其他分区中的记录：请先搜索该键，再指定其所在分区。"
    )))
}

fn readers(v: &Visit, topic: &str) -> Html {
    let snapshot = v.console.watcher.snapshot();
    let groups = snapshot.topic(topic).map_or(&[][..], |topic| &topic.groups);
    if groups.is_empty() {
        return html! { (v.t("No consumer group is known to read this topic.", "目前没有已知的消费组读取此主题。")) };
    }
    html! {
        (v.counted(groups.len(), "group reads|groups read", "个消费组读取")) (v.t(" this topic: ", "此主题："))
        @for (index, group) in groups.iter().take(5).enumerate() { @if index > 0 { ", " } (ui::group(group)) }
        @if groups.len() > 5 { ", …" }
    }
}
