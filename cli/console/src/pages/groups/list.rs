//! The list of all groups, worst first, built from the cluster watcher's snapshot.

use odradek_client::relay::groups::{SHARE, STREAMS};
use odradek_operations::insight::evidence::HealthVerdict;
use odradek_operations::insight::group_findings::GroupTrouble;
use odradek_operations::insight::lag::LagReason;

use super::reasons::{predicate, why};
use super::type_tag;
use crate::prelude::*;
use crate::watch::{ClusterPart, ClusterSnapshot, GroupSummary};

pub async fn show(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let wanted = v.param("q").trim().to_lowercase();
    let is_named = |name: &String| name.to_lowercase().contains(&wanted);
    let is_shown = |group: &&GroupSummary| match v.param("show") {
        "late" => needs_person(group),
        "active" => group.lag.members > 0,
        "empty" => group.lag.members == 0,
        kind @ (SHARE | STREAMS) => group.group_type.eq_ignore_ascii_case(kind),
        _ => true,
    };
    let matches =
        |group: &&GroupSummary| wanted.is_empty() || is_named(&group.name) || group.topics.iter().any(is_named);
    let rows: Vec<&GroupSummary> = snapshot.groups.iter().filter(is_shown).filter(matches).collect();

    let (headline, lead) = verdict(v, &snapshot);
    Ok(Page::new(v.t("Groups", "消费组"), headline).lead(lead).body(html! {
        @if let Some(gap) = snapshot.outage().or(snapshot.gap(ClusterPart::Groups)) {
            @let (since, message) = (v.time(gap.since_ms), ui::message(&gap.message));
            (ui::notice(Tone::Warn, say!(v,
                { "Some groups cannot be read since " (since) ", so this list may be out of date: " (message) },
                { "自 " (since) " 起部分消费组无法读取，此列表可能已过时：" (message) })))
        }
        @if !snapshot.groups.is_empty() { (filters(v)) (table(v, rows)) }
    }))
}

/// Returns true if the group needs attention. That includes an active group with an unreadable partition, whose unknown
/// lag may be the worst.
fn needs_person(group: &GroupSummary) -> bool {
    group.trouble.is_some()
        || group.lag.members > 0 && matches!(group.lag.reason, LagReason::Unavailable { .. } | LagReason::NotReady)
}

fn rank(group: &GroupSummary) -> (bool, bool, Option<i64>, Option<i64>) {
    (group.trouble == Some(GroupTrouble::Lost), needs_person(group), group.lag.lag_ms, group.lag.lag)
}

fn verdict(v: &Visit, snapshot: &ClusterSnapshot) -> (Html, String) {
    let late: Vec<_> = snapshot.groups.iter().filter(|group| needs_person(group)).collect();
    let text = |text: &str| html! { (text) };
    if let Some(worst) = late.iter().max_by_key(|group| rank(group)) {
        let others =
            (late.len() > 1).then(|| v.counted(late.len() - 1, "more group needs|more groups need", "个消费组"));
        let others = others.map(|others| tr!(v, " {others} a look.", "另有 {others}需要关注。")).unwrap_or_default();
        return (html! { (ui::name(&worst.name)) " " (predicate(v, &worst.lag)) }, why(v, &worst.lag) + &others);
    }

    if !snapshot.is_fresh(ClusterPart::Groups) {
        return (text(v.t("The lag of the groups is unknown", "消费组的积压未知")), String::new());
    }
    if snapshot.groups.is_empty() {
        let lead = v.t("A consumer creates its group when it joins.", "消费者加入时会自动创建它的组。");
        return (text(v.t("There are no groups", "还没有消费组")), lead.to_owned());
    }

    let all = v.counted(snapshot.groups.len(), "group", "个消费组");
    let active = v.number(snapshot.groups.iter().filter(|group| group.lag.members > 0).count());
    let limit = v.exact_span_words(snapshot.late_ms.unsigned_abs());
    let lead = tr!(
        v,
        "{all}, {active} with members. A group counts as lagging from {limit} on.",
        "共 {all}，其中 {active} 个有成员。落后 {limit}及以上才算落后。"
    );
    let is_unknown = |group: &&GroupSummary| {
        matches!(group.lag.reason, LagReason::Unavailable { .. })
            || group.lag.members > 0 && group.lag.verdict(snapshot.late_ms) == HealthVerdict::Unknown
    };
    let idle = snapshot.groups.iter().filter(|it| it.lag.lateness(snapshot.late_ms) == HealthVerdict::Bad).count();
    if idle > 0 {
        let groups = v.counted(idle, "group without members is|groups without members are", "个没有成员的消费组");
        return (text(&tr!(v, "{groups} lagging", "{groups}落后")), lead);
    }
    match snapshot.groups.iter().filter(is_unknown).count() {
        0 => (text(v.t("No group is lagging", "没有消费组落后")), lead),
        unknown => {
            let groups = v.counted(unknown, "group", "个消费组");
            (
                text(&tr!(
                    v,
                    "The lag of {groups} is unknown; no other is lagging",
                    "{groups}的积压未知，其余没有落后"
                )),
                lead,
            )
        }
    }
}

fn filters(v: &Visit) -> Html {
    let choices = [
        ("", v.t("All", "全部")),
        ("late", v.t("Late", "落后的")),
        ("active", v.t("With members", "有成员的")),
        ("empty", v.t("Without members", "没有成员的")),
        (SHARE, v.t("Share groups", "共享组")),
        (STREAMS, v.t("Streams groups", "Streams 组")),
    ];
    let fields = html! {
        (Field::text(v, "q", v.t("Group or topic", "消费组或主题")).grow())
        (Field::select(v, "show", v.t("Show", "显示"), choices))
        (ui::submit(v.t("Search", "搜索")))
    };
    ui::filters(&v.url().without("q").without("show").without("page"), fields)
}

fn table(v: &Visit, rows: Vec<&GroupSummary>) -> Html {
    let marked = |group: &GroupSummary, text: Option<String>| {
        html! { span .bad[needs_person(group)] { (text.as_deref().unwrap_or("–")) } }
    };
    let has_news = |group: &GroupSummary| {
        needs_person(group) || group.lag.delayed.is_some() || group.lag.deleted_on_request.is_some()
    };
    let reason = |group: &GroupSummary| match group.lag.reason {
        LagReason::CaughtUp | LagReason::Reading if !has_news(group) => html! {},
        _ => html! { span .soft[!needs_person(group)] { (why(v, &group.lag)) } },
    };
    Table::new(v, v.t("Groups", "消费组"), rows)
        .text(v.t("Group", "消费组"), |group| html! { (ui::group(&group.name)) " " (type_tag(v, &group.group_type)) })
        .sort("name", |group| &group.name)
        .number(v.t("Lag in time", "落后时间"), |group| marked(group, group.lag.lag_ms.map(|age| v.span(age))))
        .sort("behind", rank)
        .number(v.t("Lag in records", "积压记录"), |group| marked(group, group.lag.lag.map(|lag| v.number(lag))))
        .sort("records", |group| group.lag.lag)
        .number(v.t("Members", "成员"), |group| v.number(group.lag.members))
        .sort("members", |group| group.lag.members)
        .text(v.t("Topics", "主题"), |group| topics(v, &group.topics))
        .prose(v.t("Why is it lagging?", "为什么落后？"), reason)
        .sorted("behind")
        .empty(v.t("No group matches.", "没有匹配的消费组。"))
        .render()
}

fn topics(v: &Visit, topics: &[String]) -> Html {
    html! {
        @if let Some(first) = topics.first() { (ui::topic(first)) }
        @if topics.len() > 1 { span .soft { " +" (v.number(topics.len() - 1)) } }
    }
}
