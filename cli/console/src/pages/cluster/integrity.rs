//! Shows corrupt replicas and the progress of background scrubbing: a warning on the overview, and a section on a
//! broker's page.

use odradek_operations::insight::integrity;
use odradek_proto::admin::{CorruptReplica, LogDirIntegrity};

use crate::prelude::*;
use crate::watch::DiskSummary;

/// The maximum number of corrupt replicas that a warning lists by name. The rest are only counted.
const NAMES_MAX: usize = 3;

pub fn concern(v: &Reader, id: i32, path: &str, reported: &LogDirIntegrity) -> Html {
    let broker = ui::broker(id);
    let path = ui::name(path);
    let stuck = integrity::first_stuck(reported);
    let headline = if reported.is_failing {
        say!(v, { "A disk of broker " (broker) " keeps failing" }, { "Broker " (broker) " 有一块磁盘反复出错" })
    } else {
        let replicas = v.counted(reported.marked_count as usize, "corrupt replica", "个损坏的副本");
        say!(v, { "Broker " (broker) " has " (replicas) }, { "Broker " (broker) " 有 " (replicas) })
    };

    let detail = html! {
        @if reported.is_failing {
            @let repaired = v.counted(reported.repaired_last_day as usize, "replica", "个副本");
            (say!(
                v,
                { (path) " needed the repair of " (repaired) " within a day. Move its replicas away, and replace the disk. " },
                { (path) " 一天内已修复 " (repaired) "。请迁走其副本并更换磁盘。" }
            ))
        }
        @if reported.marked_count > 0 {
            @let names = ui::first_of(v, NAMES_MAX, reported.marked.iter().map(name));
            (say!(v, { "Corrupt in " (path) ": " (names) ". " }, { (path) " 中损坏的副本：" (names) "。" }))
            @match stuck {
                Some(replica) => { (v.t("A repair waits: ", "修复正在等待：")) (ui::message(&replica.obstacle)) ". " }
                None => (v.t("The broker is repairing it from the other replicas. ", "该 Broker 正在从其他副本修复。")),
            }
        }
        (v.t("Last full check: ", "上次完整检查：")) (last_check(v, reported)) (v.t(".", "。"))
    };

    let tone = if reported.is_failing || stuck.is_some() { Tone::Bad } else { Tone::Warn };
    ui::concern(tone, v.t("corrupt", "损坏"), headline, detail, ui::button(&links::broker(id), v.t("Details", "详情")))
}

/// Renders the corruption section of a broker's page, or nothing if the broker reports no integrity checks.
pub fn section(v: &Visit, disks: &[DiskSummary]) -> Html {
    let reported = Vec::from_iter(disks.iter().filter_map(|disk| Some((&disk.path, disk.integrity.as_ref()?))));
    if reported.is_empty() {
        return Html::default();
    }

    let directories = Table::new(v, v.t("Checks for corruption", "损坏检查"), &reported)
        .text(v.t("Directory", "目录"), |(path, one)| {
            html! { (ui::name(path)) @if one.is_failing { " " (ui::tag(Tone::Bad, v.t("keeps failing", "反复出错"))) } }
        })
        .number(v.t("Corrupt replicas", "损坏的副本"), |(_, one)| v.number(one.marked_count))
        .number(v.t("Repaired within a day", "一天内已修复"), |(_, one)| v.number(one.repaired_last_day))
        .text(v.t("Last full check", "上次完整检查"), |(_, one)| last_check(v, one))
        .prose(v.t("Scrub", "后台检查"), |(_, one)| scrub(v, one))
        .prefix("scrubs");

    let marked = Vec::from_iter(reported.iter().flat_map(|(_, one)| &one.marked));
    let replicas = Table::new(v, v.t("Corrupt replicas", "损坏的副本"), &marked)
        .text(v.t("Replica", "副本"), |one| name(one))
        .number(v.t("From offset", "起始位移"), |one| v.number(one.from_offset))
        .number(v.t("Before offset", "结束位移"), |one| html! { @if !one.is_log_closed { (v.number(one.to_offset)) } })
        .text(v.t("Found", "发现时间"), |one| v.time(one.since_timestamp_ms))
        .prose(v.t("Repair", "修复"), |one| {
            html! { @if one.obstacle.is_empty() { (v.t("in progress", "进行中")) } @else { (ui::message(&one.obstacle)) } }
        })
        .prefix("corrupt");

    html! {
        (ui::section(v.t("Corruption and repair", "损坏与修复"), "", directories.render()))
        @if !marked.is_empty() { (ui::section(v.t("Corrupt replicas", "损坏的副本"), "", replicas.render())) }
    }
}

fn name(replica: &CorruptReplica) -> Html {
    html! { (ui::topic(&replica.topic)) "-" (replica.partition) }
}

fn last_check(v: &Reader, reported: &LogDirIntegrity) -> Html {
    reported.last_scrub_timestamp_ms.map_or_else(|| html! { (v.t("not yet", "尚未完成")) }, |time_ms| v.time(time_ms))
}

fn scrub(v: &Reader, reported: &LogDirIntegrity) -> Html {
    if reported.scrub_interval_ms == 0 {
        return html! { (v.t("off", "已关闭")) };
    }
    let duration = v.span(reported.scrub_duration_ms);
    let interval = v.span(reported.scrub_interval_ms);
    html! {
        @if integrity::is_scrub_slow(reported) {
            (tr!(v, "a round takes {duration}, more than its interval of {interval}", "每轮需要 {duration}，超过了 {interval} 的间隔"))
        } @else {
            (tr!(v, "every {interval}; a round takes {duration}", "每 {interval} 一轮，每轮需要 {duration}"))
        }
        @if let Some(percent) = integrity::scrubbed_percent(reported) {
            (tr!(v, "; now at {percent}%", "；当前进度 {percent}%"))
        }
    }
}
