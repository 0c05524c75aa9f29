//! Renders the state of a search: its headline, its progress, and the links that continue it.

use odradek_client::kafka::bounds::ReadGap;
use odradek_search::sql::QueryBounds;
use odradek_search::{SearchOrder, SkippedBatch};

use super::range::{SearchRange, offset_count};
use super::request::{SearchRequest, search_url};
use super::rows::explain;
use super::run::{RunEnd, RunReport, time_max};
use super::{LIST_PATH, STREAM_PATH};
use crate::prelude::*;

pub fn headline(v: &Visit, request: &SearchRequest, range: &SearchRange, report: &RunReport) -> Html {
    let topic = ui::name(&request.topic);
    let found = report.cursor.found;
    let records = v.counted(found, "record", "条记录");
    let number = v.number(found);
    let is_complete = report.end == Some(RunEnd::Complete) && !report.cursor.is_in_doubt();
    let is_all = is_complete && report.cursor.rest.is_empty();
    let is_whole_log =
        range.wanted == range.logs && request.partitions.is_empty() && range.bounds.times == QueryBounds::ALL.times;

    if request.follows() {
        return match found {
            0 => say!(v, { "No new record in " (topic) " yet" }, { (topic) " 尚无新记录" }),
            _ => say!(v, { (v.counted(found, "new record", "")) " in " (topic) }, { (topic) " 新增 " (records) }),
        };
    }

    let verb = if found == 1 { "matches" } else { "match" };
    match (request.is_filtered(), found) {
        (true, 0) if is_complete => say!(v, { "No record of " (topic) " matches" }, { (topic) " 中没有匹配的记录" }),
        (_, 0) if report.end == Some(RunEnd::Complete) && !is_complete => {
            say!(v, { "The search of " (topic) " is incomplete, and found nothing" }, { "对 " (topic) " 的搜索不完整，未找到记录" })
        }
        (true, 0) => say!(v, { "No record of " (topic) " matches so far" }, { (topic) " 中暂未找到匹配的记录" }),
        (true, _) if is_all => say!(v, { (records) " of " (topic) " " (verb) }, { (topic) " 中有 " (records) "匹配" }),
        (true, _) => {
            say!(v, { "At least " (records) " of " (topic) " " (verb) }, { (topic) " 中至少有 " (records) "匹配" })
        }
        (false, 0) if is_complete && is_whole_log => say!(v, { (topic) " has no records" }, { (topic) " 没有记录" }),
        (false, _) if is_all && is_whole_log => say!(v, { (topic) " has " (records) }, { (topic) " 共有 " (records) }),
        (false, _) if is_all => {
            say!(v, { (topic) " has " (records) " in this range" }, { (topic) " 在此范围内有 " (records) })
        }
        (false, _) if request.counts() => {
            say!(v, { (topic) " has at least " (records) }, { (topic) " 至少有 " (records) })
        }
        (false, 0) => say!(v, { "No record of " (topic) " is read yet" }, { "尚未读到 " (topic) " 的记录" }),
        (false, _) if range.cursor.found >= request.page_rows as u64 && report.counts.found > 0 => {
            let first = v.number(range.cursor.found + 1);
            say!(v, { "Records " (first) " to " (number) " of " (topic) },
                { (topic) " 的第 " (first) " 至 " (number) " 条记录" })
        }
        (false, _) if request.order == SearchOrder::NewestFirst => {
            say!(v, { "The newest " (records) " of " (topic) }, { (topic) " 最新的 " (records) })
        }
        (false, _) => {
            say!(v, { "The first " (records) " of " (topic) " in this range" }, { (topic) " 在此范围内的前 " (records) })
        }
    }
}

/// Returns the URL at `path` that continues the search from where `report` ends.
fn continued(v: &Visit, path: &str, request: &SearchRequest, report: &RunReport) -> Url {
    search_url(v, path).with_some("follow", request.follows().then_some(1)).with("rest", &report.cursor)
}

/// Renders the search's progress, the reason if it ended early, and the "Continue" link. `shown` is the number of rows
/// already on the page.
pub fn progress(v: &Visit, request: &SearchRequest, report: &RunReport, shown: usize) -> Html {
    let cursor = &report.cursor;
    let budget = &v.console.messages.budget;
    let is_open = !matches!(report.end, Some(RunEnd::Complete | RunEnd::Full));
    let searched = cursor.offsets.saturating_sub(offset_count(&cursor.rest));
    let bytes = v.bytes(cursor.bytes);
    let seconds = report.elapsed.as_secs_f64();
    let found = v.number(cursor.found);
    let bytes_max = v.bytes(budget.bytes);
    let time_max = v.span(time_max(v, request).as_millis() as i64);
    let stream = continued(v, STREAM_PATH, request, report).with("shown", shown);

    html! {
        @if is_open && !request.follows() {
            progress value=(searched) max=(cursor.offsets.max(1)) aria-label=(v.t("Searched part", "已搜索的部分")) {}
        }
        span {
            @if let Some(at) = report.counts.reached.filter(|at| *at >= 0 && is_open) {
                @let is_backward = request.order == SearchOrder::NewestFirst;
                (if is_backward { v.t("Back to ", "已回溯到 ") } else { v.t("Up to ", "已读到 ") }) (v.time(at)) " · "
            }
            (tr!(v, "{found} found in {bytes}", "已读取 {bytes}，找到 {found} 条"))
            @if seconds >= 0.2 && report.counts.bytes > 0 { " · " (v.byte_rate(report.counts.bytes as f64 / seconds)) }
            @if report.counts.omitted > 0 {
                @let omitted = v.number(report.counts.omitted);
                " · " (tr!(v, "{omitted} arrived too fast to be shown", "{omitted} 条因到达过快而未显示"))
            }
        }
        @match &report.end {
            Some(RunEnd::Complete | RunEnd::Full) => {}
            Some(RunEnd::Failed(reason)) => span.bad { (ui::message(reason)) },
            Some(RunEnd::Budget) => span.warn {
                (tr!(v, "The budget of {bytes_max} or {time_max} is used up.", "已用完 {bytes_max} 或 {time_max} 的额度。"))
            },
            None | Some(RunEnd::Paused) => span.faint.running {
                (tr!(v, "ends at {bytes_max} or {time_max}", "上限为 {bytes_max} 或 {time_max}"))
            },
        }
        @if is_open {
            a.button.resume href=(continued(v, LIST_PATH, request, report).with("wait", 1)) data-stream=(stream)
                data-paused[report.end == Some(RunEnd::Paused)] { (v.t("Continue", "继续")) }
        }
        (warnings(v, report))
    }
}

/// Renders warnings about undecoded records and skipped batches, in which the search may have missed matches.
fn warnings(v: &Visit, report: &RunReport) -> Html {
    html! {
        @if report.cursor.undecoded > 0 {
            @let records = v.counted(report.cursor.undecoded, "record was|records were", "条记录");
            span.warn.line {
                (tr!(v, "{records} not decoded, so the result may be incomplete. ", "{records}未能解码，结果可能不完整。"))
                @if let Some(problem) = &report.first_problem { (ui::message(explain(v, problem))) }
            }
        }
        @if report.cursor.skipped_batches > 0 {
            @let count = v.number(report.cursor.skipped_batches);
            span.bad.line {
                (tr!(v, "Unreadable batches were skipped: {count}. ", "已跳过 {count} 个无法读取的批次。"))
                @if let Some(SkippedBatch { partition, offset, reason }) = &report.counts.first_skipped {
                    (tr!(v, "Partition {partition}, offset {offset}: ", "分区 {partition}，偏移量 {offset}："))
                    (ui::message(reason))
                }
            }
        }
    }
}

/// Renders a link to the next page of results, if this page is full.
pub fn onwards(v: &Visit, request: &SearchRequest, report: &RunReport) -> Html {
    let label = match request.order {
        SearchOrder::NewestFirst => v.t("Older records", "更早的记录"),
        _ => v.t("Newer records", "更新的记录"),
    };
    html! { @if report.end == Some(RunEnd::Full) { (ui::button(&continued(v, LIST_PATH, request, report), label)) } }
}

/// Renders notices about records that the search cannot see: those in partitions that cannot be read completely, and
/// those after an open transaction.
pub fn notices(v: &Visit, range: &SearchRange) -> Html {
    let list = |partitions: &[i32]| ui::plain_up_to(v.list(partitions), 80);
    let with_gap = |is_chosen: fn(&ReadGap) -> bool| {
        let partitions = Vec::from_iter(range.gaps.iter().filter(|(_, gap)| is_chosen(gap)).map(|(index, _)| *index));
        (!partitions.is_empty()).then(|| list(&partitions))
    };
    let all = search_url(v, LIST_PATH).with("txn", "all");
    let why = links::overview();
    html! {
        @if let Some(leaderless) = with_gap(|gap| *gap == ReadGap::NoLeader) {
            (ui::notice(Tone::Bad, say!(v,
                { "Partitions without a leader are left out: " (leaderless) ". " a href=(why) { "See why" } },
                { "以下分区没有 Leader，未被读取：" (leaderless) "。" a href=(why) { "查看原因" } })))
        }
        @if let Some(failing) = with_gap(|gap| matches!(gap, ReadGap::LeaderFails(_))) {
            (ui::notice(Tone::Bad, say!(v,
                { "Partitions whose leader cannot be read are left out: " (failing) ". " a href=(why) { "See why" } },
                { "以下分区的 Leader 无法读取，未被包含：" (failing) "。" a href=(why) { "查看原因" } })))
        }
        @if let Some(unconfirmed) = with_gap(|gap| *gap == ReadGap::UnconfirmedEnd) {
            (ui::notice(Tone::Warn, say!(v,
                { "The newest records of partition " (unconfirmed) " cannot be read until enough replicas are in sync. "
                    a href=(why) { "See why" } },
                { "在足够多的副本同步之前，无法读取分区 " (unconfirmed) " 的最新记录。" a href=(why) { "查看原因" } })))
        }
        @if let Some(hidden) = with_gap(|gap| *gap == ReadGap::OpenTransaction) {
            (ui::notice(Tone::Warn, say!(v,
                { "An open transaction hides the newest records of partition " (hidden) ". "
                    a href=(all) { "Show them" } },
                { "未结束的事务遮住了分区 " (hidden) " 的最新记录。" a href=(all) { "显示这些记录" } })))
        }
    }
}
