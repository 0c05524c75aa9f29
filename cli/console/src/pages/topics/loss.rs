//! Describes, for a preview, the records that an action deletes, the groups that have not read them, and the clients
//! that are writing.

use std::collections::BTreeSet;

use odradek_operations::cluster::record_loss::{RecordLoss, UnreadRecords};

use crate::pages::groups::queue::discarded;
use crate::prelude::*;
use crate::watch::TopicSummary;

/// The maximum number of groups whose unread records are described individually.
const GROUPS_SHOWN_MAX: usize = 5;
/// A producer that has been idle for this long is not mentioned in a preview.
const PRODUCER_IDLE_MS_MAX: u64 = 600_000;

/// Describes a loss of records for a preview. Set `is_retention` for a loss through retention, which deletes only
/// whole segments and so may delete less.
pub fn effects(v: &Reader, loss: &RecordLoss, is_retention: bool) -> Vec<ActionEffect> {
    let mut effects: Vec<_> =
        loss.unread.iter().take(GROUPS_SHOWN_MAX).map(|unread| unread_effect(v, unread)).collect();
    if let Some(others) = loss.unread.get(GROUPS_SHOWN_MAX..).filter(|others| !others.is_empty()) {
        let groups = ui::some_of(v, others.iter().map(|unread| ui::group(&unread.group)));
        let text = say!(v, { "Further groups lose unread records: "(groups) }, {
            "其他丢失未读记录的消费组："(groups)
        });
        effects.push(ActionEffect::bad(v.t("unread", "未读"), text));
    }

    effects.extend(loss.unfinished.iter().filter_map(|(group, counts)| discarded(v, group, *counts)));
    effects.extend(amount(v, loss, is_retention));

    if loss.unknown_partitions > 0 {
        let count = v.counted(loss.unknown_partitions, "partition", "个分区");
        let text = tr!(
            v,
            "The loss of {count} is unknown, because offsets or sizes cannot be read.",
            "无法读取{count}的位移或大小，损失未知。"
        );
        effects.push(ActionEffect::warn(v.t("unknown", "未知"), text));
    }
    if loss.has_unknown_groups {
        let text = v.t(
            "Only the groups that you can read now were checked. Others may have unread records.",
            "只检查了你当前可以读取的消费组，其他消费组可能还有未读记录。",
        );
        effects.push(ActionEffect::warn(v.t("unknown", "未知"), text));
    }
    effects
}

fn amount(v: &Reader, loss: &RecordLoss, is_retention: bool) -> Option<ActionEffect> {
    let tag = v.t("records", "记录");
    if loss.records == 0 {
        let text = v.t("No present record is deleted.", "现有记录不会被删除。");
        return (loss.unknown_partitions == 0).then(|| ActionEffect::plain(tag, text));
    }
    let count = v.counted(loss.records, "record is|records are", "条记录");
    let text = match loss.bytes.map(|bytes| v.bytes(bytes)) {
        Some(size) => {
            tr!(v, "Up to {count} deleted, about {size} on all replicas", "最多 {count}将被删除，所有副本共约 {size}")
        }
        None => tr!(v, "Up to {count} deleted", "最多 {count}将被删除"),
    };
    let note = if is_retention {
        v.t("Brokers delete whole segments, within minutes.", "Broker 会在几分钟内按整段删除。")
    } else {
        v.t(
            "The counts include any transaction markers, and aborted or compacted records.",
            "计数包含事务标记，以及已中止或已被压缩掉的记录。",
        )
    };
    Some(ActionEffect::bad(tag, html! { b { (text) } }).note(note))
}

fn unread_effect(v: &Reader, unread: &UnreadRecords) -> ActionEffect {
    let group = ui::group(&unread.group);
    let records = v.counted(unread.records, "record", "条记录");
    let records = tr!(v, "Up to {records}", "最多 {records}");
    let span = unread.span_ms.filter(|ms| *ms >= 2000).map(|ms| v.span_words(ms as i64));
    let amount = span.as_ref().unwrap_or(&records);
    let verb = if amount.trim_start_matches("Up to ").starts_with("1 ") { " is deleted" } else { " are deleted" };
    let text = say!(v,
            { b { (amount) " that " (group) " has not read" (verb) } },
            { b { (group) " 尚未读取的 " (amount) @if span.is_some() { "的记录" } "将被删除" } });
    let effect = ActionEffect::bad(v.t("unread", "未读"), text);
    if span.is_some() { effect.note(records) } else { effect }
}

/// Describes the clients that write to `topics`, with the `consequence` for them. Returns `None` if there are no
/// writes. Apache Kafka does not report clients, so only the rate is known there.
pub fn writers(v: &Reader, topics: &[TopicSummary], consequence: &str) -> Option<ActionEffect> {
    let active = topics.iter().flat_map(|topic| &topic.producers).filter(|one| one.idle_ms < PRODUCER_IDLE_MS_MAX);
    let clients: BTreeSet<&str> = active.map(|one| one.client_id.as_deref().unwrap_or("…")).collect();
    let rate: f64 = topics.iter().filter_map(|topic| topic.rates.records_in).sum();
    let names = ui::some_of(v, clients.iter().map(ui::name));
    let records = v.rate(rate);
    let text = match (clients.is_empty(), rate > 0.0) {
        (true, false) => return None,
        (true, true) => say!(v, { "Records arrive at " (records) "." }, { "记录正以 " (records) " 的速率写入。" }),
        (false, true) => {
            say!(v, { "Records arrive at " (records) " from " (names) "." }, { (names) " 正以 " (records) " 写入。" })
        }
        (false, false) => {
            say!(v, { "Written in the last 10 minutes by " (names) "." }, { (names) " 在最近 10 分钟内写入过。" })
        }
    };
    Some(ActionEffect::warn(v.t("producers", "生产者"), text).note(consequence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_effect_names_the_time_and_the_group() {
        let mut loss = RecordLoss::default();
        loss.unread.push(UnreadRecords { group: "billing".to_owned(), records: 400, span_ms: Some(7_200_000) });
        let text = effects(&Reader::fixed(Language::English, 0), &loss, true).remove(0).text.into_string();
        assert!(text.starts_with("<b>2 hours that ") && text.contains("billing"), "{text}");
        assert!(text.contains("has not read are deleted") && text.contains("400 records"), "{text}");
    }
}
