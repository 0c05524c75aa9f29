//! Shows a share group's records: those being delivered, those that are delayed, and those that an action would
//! discard.

use odradek_operations::backlog::{Backlog, DelayedRecords, UnfinishedCounts};
use odradek_operations::insight::lag::GroupLag;
use odradek_proto::admin::DescribeGroupResponse;

use crate::prelude::*;

const DELAYED_SHOWN: usize = 10;
/// The scan for delayed records stops fetching once it has read this many bytes. The limit is small because every page
/// load repeats the scan.
const DELAYED_BYTES_MAX: usize = 4 << 20;
const CELL_CHARS_MAX: usize = 60;

pub(super) fn deliveries(v: &Visit, lag: &GroupLag) -> Html {
    let Some(queue) = lag.queue else { return html! {} };
    let number = |count: i64, is_bad: bool| html! { span .bad[is_bad && count > 0] { (v.number(count)) } };
    let facts = ui::facts([
        (v.t("In flight", "处理中"), number(queue.locked, false)),
        (v.t("Failed, and delivered again", "失败后重新投递"), number(queue.retrying, false)),
        (v.t("Held for dead letters", "等待写入死信"), number(queue.held, true)),
        (v.t("Locks expired in 10 minutes", "10 分钟内过期的锁"), number(queue.expired, false)),
        (v.t("Dropped in an hour", "一小时内丢弃"), number(queue.dropped, true)),
    ]);
    ui::section(v.t("Deliveries", "投递"), "", facts)
}

/// Renders the start of a record's key or value for a table cell.
pub(super) fn cell(bytes: Option<&[u8]>) -> Html {
    let start = bytes.map(|bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(4 * CELL_CHARS_MAX + 4)]));
    html! { span .mono { (ui::text_up_to(start.as_deref().unwrap_or("–"), CELL_CHARS_MAX)) } }
}

pub(super) fn record_link(topic: &str, partition: i32, offset: i64) -> Html {
    html! { a href=(links::record(topic, partition, offset)) { (ui::text(format!("{topic}-{partition}@{offset}"))) } }
}

pub(super) async fn delayed(v: &Visit, group: &DescribeGroupResponse) -> Html {
    if group.offsets.iter().all(|offset| offset.delayed.is_none()) {
        return html! {};
    }

    let title = v.t("Delayed records", "延迟记录");
    let read = async {
        let client = v.cluster().await?;
        Backlog::read(&client, &group.group)
            .await?
            .unwrap_or_default()
            .delayed(&client, DELAYED_SHOWN, DELAYED_BYTES_MAX)
            .await
    };
    let DelayedRecords { first, count, is_partial } = match read.await {
        Ok(found) => found,
        Err(error) => return ui::section(title, "", html! { p .soft { (ui::message(&error.message)) } }),
    };

    let table = Table::new(v, title, &first)
        .text(v.t("Due", "到期时间"), |one| v.time(one.due.0))
        .text(v.t("Record", "记录"), |one| record_link(&one.at.topic, one.at.partition.0, one.record.offset.0))
        .text(v.t("Key", "键"), |one| cell(one.record.key.as_deref()))
        .prose(v.t("Value", "值"), |one| cell(one.record.value.as_deref()))
        .prefix("delayed")
        .empty(v.t("Found no delayed records.", "没有找到等待到期的记录。"))
        .render();

    let command = v.console.command_on(&["group", "delayed"], &[group.group.as_str()], &[]);
    let all = v.number(count);
    let body = html! {
        (table)
        @if is_partial {
            p .soft { (v.t("Only some records were read. All of them: ", "仅读取了部分记录。查看全部：")) code { (command) } }
        } @else if count > first.len() as i64 {
            p .soft { (tr!(v, "All {all}: ", "查看全部 {all} 条：")) code { (command) } }
        }
    };
    ui::section(title, "", body)
}

/// Describes the unfinished records that a share group would never receive after an action. Returns `None` if there are
/// certainly none.
pub fn discarded(v: &Reader, group: &str, counts: UnfinishedCounts) -> Option<ActionEffect> {
    counts.text()?;
    let group = ui::group(group);
    let records = v.counted(counts.records, "unfinished record", "条未处理完的记录");
    let [delayed, held] = [counts.delayed, counts.held].map(|count| v.number(count));
    let text = say!(v, { b { (group) " gives up " (records) } }, { b { (group) " 将放弃 " (records) } });
    let parts = tr!(v, "Delayed: {delayed}. Held for dead letters: {held}.", "延迟：{delayed}。等待写入死信：{held}。");
    let doubt = if counts.is_partial { v.t(" Not all could be examined.", "部分记录无法检查。") } else { "" };
    Some(ActionEffect::bad(v.t("unfinished", "未处理完"), text).note(parts + doubt))
}
