//! Renders the recent rebalances that a group's coordinator keeps in memory, as sentences.

use odradek_proto::admin::{DescribeGroupResponse, PartitionMove, Rebalance, RebalanceCause};

use crate::prelude::*;

/// How many of the newest rebalances are visible. Older ones are collapsed.
const UNFOLDED_MAX: usize = 8;
/// The maximum number of causes named in one rebalance's description.
const CAUSES_MAX: usize = 3;

pub fn section(v: &Visit, group: &DescribeGroupResponse) -> Html {
    let title = v.t("Rebalances", "再均衡");
    let Some(history) = &group.history else {
        let absent = v.t("Only Odradek brokers keep a rebalance history.", "只有 Odradek 的 broker 会记录再均衡日志。");
        return ui::section(title, "", html! { p #rebalances .soft { (absent) } });
    };

    let (older, newer) = history.rebalances.split_at(history.rebalances.len().saturating_sub(UNFOLDED_MAX));
    let list = |part: &[Rebalance]| html! { ul .timeline { @for one in part.iter().rev() { (entry(v, one)) } } };
    let since = v.time(history.since_ms);
    let dropped = v.number(history.dropped);
    let folded = v.number(older.len());
    let aside = html! {
        span .soft {
            (say!(v, { "known since " (since) }, { "记录始于 " (since) }))
            @if history.dropped > 0 { (tr!(v, ", without the {dropped} oldest", "，最早的 {dropped} 次已丢弃")) }
        }
    };

    let body = html! {
        div #rebalances {
            @if newer.is_empty() {
                p .soft { (v.t("The group has not rebalanced since then.", "此后该组没有再均衡。")) }
            } @else { (list(newer)) }
            @if !older.is_empty() {
                details { summary { (tr!(v, "Show {folded} older", "显示更早的 {folded} 次")) } (list(older)) }
            }
        }
    };
    ui::section(title, aside, body)
}

/// Returns the rebalances, except coordinator loads, as `(time, description)` markers for a chart.
pub fn events(v: &Reader, group: &DescribeGroupResponse) -> impl Iterator<Item = (i64, String)> {
    let rebalances = group.history.iter().flat_map(|history| &history.rebalances);
    rebalances.filter(|one| one.outcome != "loaded").map(|one| (one.at_ms, sentence(v, one)))
}

fn entry(v: &Visit, one: &Rebalance) -> Html {
    let details = || one.causes.iter().filter(|cause| !cause.detail.is_empty());
    let from = one.from_epoch;
    let to = one.to_epoch;
    html! {
        li {
            span .soft { (v.time(one.at_ms)) }
            @if one.moves.is_empty() && details().next().is_none() { span { (sentence(v, one)) } } @else {
                details {
                    summary { (sentence(v, one)) }
                    ul .soft {
                        @for cause in details() { li { (ui::text_up_to(&cause.detail, 300)) } }
                        @for moved in &one.moves { li { (movement(v, moved)) } }
                    }
                }
            }
            span .soft { (tr!(v, "epoch {from} → {to}", "纪元 {from} → {to}")) }
        }
    }
}

fn sentence(v: &Reader, one: &Rebalance) -> String {
    if one.outcome == "loaded" {
        return v.t("A coordinator took over the group", "新的协调者接管了该组").to_owned();
    }
    let mut parts: Vec<String> = one.causes.iter().take(CAUSES_MAX).map(|one| cause(v, one)).collect();
    let more = one.causes.len().saturating_sub(CAUSES_MAX) + one.causes_left_out.max(0) as usize;
    parts.extend((more > 0).then(|| v.counted(more, "more cause", "个其他原因")));
    let took = v.span(one.took_ms);
    parts.push(match one.outcome.as_str() {
        "stable" => tr!(v, "stable after {took}", "{took}后恢复稳定"),
        "empty" => v.t("no member remained", "没有成员留下").to_owned(),
        "open" => tr!(v, "still running after {took}", "已持续 {took}，尚未结束"),
        _ => tr!(v, "the next rebalance began after {took}", "{took}后又开始了下一次再均衡"),
    });
    let moved = v.counted(one.moved, "partition", "个分区");
    parts.extend((one.moved > 0).then(|| tr!(v, "{moved} moved", "{moved}换了归属")));
    parts.join(v.t("; ", "；"))
}

fn cause(v: &Reader, cause: &RebalanceCause) -> String {
    let client = Some(cause.client_id.as_str()).filter(|id| !id.is_empty());
    let name = ui::plain(cause.instance_id.as_deref().or(client).unwrap_or(&cause.member_id));
    let words = match cause.why.as_str() {
        "join" => v.t("joined", "加入"),
        "leave" => v.t("left", "离开"),
        "removal" => v.t("was removed", "被移除"),
        "away" => v.t("left, and is expected back", "暂时离开"),
        "session-timeout" => v.t("missed its session timeout", "会话超时"),
        "rebalance-timeout" => v.t("did not rejoin in time", "未能及时重新加入"),
        "subscription" => v.t("changed its subscription", "更改了订阅"),
        "leader-rejoin" => v.t("requested a new assignment", "请求重新分配"),
        "static-replacement" => v.t("was replaced by a new process", "被新进程取代"),
        "topics" => v.t("the group's topics changed", "该组的主题发生变化"),
        "group-max-size" => v.t("exceeded the group's size limit", "超出了组的成员上限"),
        "not-stored" => v.t("the assignment could not be stored", "分配结果未能保存"),
        "to-consumer-protocol" => v.t("switched the group to the consumer protocol", "使该组改用 consumer 协议"),
        "to-classic-protocol" => v.t("switched the group to the classic protocol", "使该组改用 classic 协议"),
        "to-streams-protocol" => v.t("the group changed to the streams protocol", "该组改用 streams 协议"),
        "settings" => v.t("the group's configs changed", "该组的配置发生变化"),
        "member-change" => v.t("changed its process, rack, tags or endpoint", "更改了进程、机架、标签或端点"),
        "coordinator-load" => v.t("a coordinator took over the group", "新的协调者接管了该组"),
        other => other,
    };
    format!("{name} {words}").trim_start().to_owned()
}

fn movement(v: &Reader, moved: &PartitionMove) -> Html {
    let member = |id: &str| {
        if id.is_empty() {
            html! { (v.t("no member", "无成员")) }
        } else {
            ui::name(id)
        }
    };
    let partitions = Vec::from_iter(moved.partitions.iter().map(i32::to_string)).join(", ");
    html! {
        (ui::topic(&moved.topic)) " " (partitions) ": "
        (member(&moved.from_member_id)) " → " (member(&moved.to_member_id))
    }
}
