//! The page of one group, read live from the cluster: the cause of its lag, what to do, charts, partitions, members and
//! rebalances.

use std::collections::BTreeMap;

use odradek_client::relay::groups::{SHARE, STREAMS};
use odradek_operations::cluster::groups::task_names;
use odradek_operations::cluster::lag::LagSurvey;
use odradek_operations::insight::evidence::HealthVerdict;
use odradek_operations::insight::group_findings::GroupTrouble;
use odradek_operations::insight::group_watch::GroupWatch;
use odradek_operations::insight::lag::{GroupLag, LagReason, OpenTransaction, unread_records};
use odradek_proto::admin::{DescribeGroupResponse, GroupMember, GroupOffset};

use super::reasons::{predicate, remedy, why};
use super::removal::{DeleteGroup, DeleteOffsets, RemoveMember};
use super::reset::ResetOffsets;
use super::{
    findings, group_error, group_name, journal, letters, member_name, offset_title, queue, settings, topology,
};
use crate::history::{SeriesMeasure, SeriesSubject};
use crate::pages::charts::SubjectCharts;
use crate::pages::timeline::{self, ChangeSubject};
use crate::prelude::*;

const CHANGES_SHOWN: usize = 5;
const TASKS_SHOWN: usize = 12;

pub async fn show(v: &Visit) -> PageResult {
    let name = group_name(v)?;
    let snapshot = v.console.watcher.snapshot();
    let earlier = snapshot.group(name).map(|known| LagSurvey::of_watch(name, known.watch.clone()));
    let mut brokers = v.cluster().await?.brokers().await?;
    let mut survey = LagSurvey::read(&mut brokers, &[name.to_owned()], earlier.as_ref()).await?;
    let (Some(lag), Some(group)) = (survey.groups.first(), survey.description(name)) else {
        let error = survey.gaps.pop().unwrap_or_else(|| ClientError::failed("the coordinator returned no group"));
        return Err(group_error(v, name, error));
    };

    let mut lag = lag.clone();
    // A diagnosis based on rates needs two readings over time, so take it from the cluster watcher's snapshot.
    if let Some(known) = snapshot.group(name).filter(|known| lag.needs_rates() && has_rates(&known.lag.reason)) {
        lag.reason = known.lag.reason.clone();
    }

    let late_ms = snapshot.late_ms;
    let link = html! { a href=(timeline::link(ChangeSubject::Group(name))) { (v.t("Timeline", "时间线")) } };
    let changes = timeline::recent(v, ChangeSubject::Group(name), CHANGES_SHOWN).await;
    let headline = html! { (ui::name(name)) " " (predicate(v, &lag)) };
    Ok(Page::new(ui::plain(name), headline).lead(why(v, &lag)).body(html! {
        (next_step(v, group, &lag, late_ms))
        (charts(v, group, lag.verdict(late_ms) == HealthVerdict::Bad).await)
        (partitions(v, group, &survey.watches[name], late_ms))
        @if lag.is_share {
            (queue::deliveries(v, &lag))
            (letters::section(v, name).await)
            (queue::delayed(v, group).await)
        }
        (members(v, group))
        (topology::section(v, &mut brokers, group).await)
        (settings::section(v, &mut brokers, group).await)
        (journal::section(v, group))
        @if !snapshot.is_kafka() { (ui::section(v.t("Resets and settings", "重置与配置变更"), link, changes)) }
        (about(v, group))
    }))
}

fn has_rates(reason: &LagReason) -> bool {
    use LagReason::*;
    matches!(reason, OneMember { rate: Some(_), .. } | Stalled { .. } | TooSlow { .. } | CatchingUp { .. })
}

fn action_url<A: Action>(group: &DescribeGroupResponse) -> Url {
    Url::new(A::PATH).with("name", &group.group)
}

fn removal(v: &Visit, group: &DescribeGroupResponse, member: &GroupMember) -> Html {
    ui::action(v, &action_url::<RemoveMember>(group).with("member", &member.member_id), v.t("Remove…", "移除…"))
}

fn next_step(v: &Visit, group: &DescribeGroupResponse, lag: &GroupLag, late_ms: i64) -> Html {
    let loss = lag.loss.as_ref().map(|_| against_loss(v, group, lag));
    let steps: Vec<Html> = loss.into_iter().chain(against_lag(v, group, lag, late_ms)).collect();
    html! { @if !steps.is_empty() { (ui::section(v.t("What to do", "该怎么做"), "", ui::attention(steps))) } }
}

fn against_loss(v: &Visit, group: &DescribeGroupResponse, lag: &GroupLag) -> Html {
    let (step, detail) = v.t(
        (
            "Have the records produced again if they are needed, and lengthen the retention",
            "Consumers continue where their auto.offset.reset says; latest also skips all that is left. Reset the offsets to \
             the earliest record to prevent that, and to end this notice.",
        ),
        (
            "如仍需要这些记录，请重新生产，并延长保留时间",
            "消费者会按 auto.offset.reset 继续；latest 还会跳过所有剩余记录。将位移重置到最早的记录可避免这一点，并消除此提示。",
        ),
    );
    let of_share = v.t("The group continues at the oldest record that is left.", "该组会从剩余的最早记录继续。");
    let of_stopped = v.t(
        (
            "Delete the group if nobody uses it",
            "If its consumers return, or its offsets are reset, the missed records are recorded as data loss.",
        ),
        ("如果无人使用该组，请将其删除", "如果其消费者恢复运行或位移被重置，错过的记录将被记为数据丢失。"),
    );
    let (step, detail) = if group.r#type == SHARE {
        (step, of_share)
    } else if lag.members == 0 && !lag.has_lost() {
        of_stopped
    } else {
        (step, detail)
    };

    let (tone, tag) =
        if lag.has_lost() { findings::tag(v, GroupTrouble::Lost) } else { (Tone::Plain, v.t("missed", "错过")) };
    let reset = ui::action(v, &action_url::<ResetOffsets>(group), v.t("Reset offsets…", "重置位移…"));
    ui::concern(tone, tag, step, detail, reset)
}

fn against_lag(v: &Visit, group: &DescribeGroupResponse, lag: &GroupLag, late_ms: i64) -> Option<Html> {
    let (step, detail) = remedy(v, lag)?;
    let topic = lag.topic.as_deref().unwrap_or_default();
    let rebalances =
        ui::button(&links::group(&group.group).fragment("rebalances"), v.t("Show the rebalances", "查看再均衡"));
    let next = match &lag.reason {
        LagReason::Unavailable { .. } => ui::button(&links::topic(topic), v.t("Show the topic", "查看主题")),
        LagReason::OpenTransaction(OpenTransaction { transactional_id, .. }) => {
            let url = transactional_id.as_deref().map_or_else(links::transactions, links::transaction);
            ui::button(&url, v.t("Show the transaction", "查看事务"))
        }
        LagReason::Rebalancing { .. } => rebalances,
        LagReason::Unassigned => {
            let url = action_url::<DeleteOffsets>(group).with("topic", topic);
            ui::action(v, &url, v.t("Delete offsets…", "删除位移…"))
        }
        _ if lag.recent_rebalances.is_some() => rebalances,
        _ => html! {},
    };

    let (tone, tag) = match lag.lateness(late_ms) {
        HealthVerdict::Bad => findings::tag(v, GroupTrouble::Late),
        HealthVerdict::Unknown => findings::tag(v, GroupTrouble::Unknown),
        HealthVerdict::Good => (Tone::Plain, v.t("lag", "积压")),
    };
    Some(ui::concern(tone, tag, step, detail, next))
}

async fn charts(v: &Visit, group: &DescribeGroupResponse, is_late: bool) -> Html {
    let mut charts = SubjectCharts::read(v, SeriesSubject::Group(group.group.clone())).await;
    charts.events.extend(journal::events(v, group));
    charts.tone = if is_late { Tone::Bad } else { Tone::Plain };
    charts.section(v, v.t("Lag", "积压"), &[SeriesMeasure::LagSeconds, SeriesMeasure::LagRecords]).await
}

/// Renders a number, or a dash if it is unknown, in red if `is_late` is set.
fn marked(text: Option<String>, is_late: bool) -> Html {
    html! { span .bad[is_late] { (text.as_deref().unwrap_or("–")) } }
}

/// Maps each member ID to a display name. Members whose names would collide are shown by member ID.
fn distinct_names(members: &[GroupMember]) -> BTreeMap<&str, &str> {
    let mut uses = BTreeMap::<&str, usize>::new();
    members.iter().for_each(|member| *uses.entry(member_name(member)).or_default() += 1);
    let names = members.iter().map(|member| (member.member_id.as_str(), member_name(member)));
    names.map(|(id, name)| (id, if uses[name] == 1 { name } else { id })).collect()
}

fn partitions(v: &Visit, group: &DescribeGroupResponse, watch: &GroupWatch, late_ms: i64) -> Html {
    let names = distinct_names(&group.members);
    let is_share = group.r#type == SHARE;
    let is_late = |one: &GroupOffset| one.lag_ms >= Some(late_ms);
    let committed = |one: &GroupOffset| match one.committed {
        Some(offset) if one.lag > Some(0) && watch.standing(one).lost <= Some(0) => html! {
            a href=(links::record(&one.topic, one.partition, offset)) title=(v.t("The next record", "下一条记录")) {
                (v.number(offset))
            }
        },
        offset => marked(offset.map(|offset| v.number(offset)), false),
    };
    let end = |one: &GroupOffset| match one.log_end {
        Some(end) => html! { (v.number(end)) },
        None => ui::tag(Tone::Bad, &one.error),
    };
    let records = |one: &GroupOffset| {
        let lost = watch.standing(one).lost.filter(|lost| *lost > 0).map(|lost| v.number(lost));
        let delayed = one.delayed.filter(|records| *records > 0).map(|records| v.number(records));
        html! {
            @if let Some(count) = delayed { (ui::tag(Tone::Plain, tr!(v, "{count} not due", "{count} 条未到期"))) " " }
            @if let Some(lost) = lost { (ui::tag(Tone::Bad, tr!(v, "{lost} deleted", "{lost} 条已删除"))) " " }
            @if one.uncommitted > Some(0) { "≤ " }
            (marked(unread_records(one).map(|records| v.number(records)), is_late(one)))
        }
    };
    let behind = |one: &GroupOffset| {
        let bound = if watch.standing(one).age.is_exact() { "" } else { "≥ " };
        marked(one.lag_ms.map(|age| format!("{bound}{}", v.span(age))), is_late(one))
    };

    let table = Table::new(v, v.t("Partitions", "分区"), &group.offsets)
        .text(v.t("Topic", "主题"), |one| ui::topic(&one.topic))
        .sort("topic", |one| (&one.topic, one.partition))
        .number(v.t("Partition", "分区"), |one| one.partition);
    let table = if is_share {
        table.number(v.t("Members", "成员数"), |one| v.number(one.members))
    } else {
        table
            .text(v.t("Member", "成员"), |one| ui::text(names.get(&*one.member_id).unwrap_or(&"–")))
            .sort("member", |one| &one.member_id)
    };
    let table = table
        .number(offset_title(v, is_share), committed)
        .number(v.t("End", "末端"), end)
        .number(v.t("Lag in records", "积压记录"), records)
        .sort("records", unread_records)
        .number(v.t("Lag in time", "落后时间"), behind)
        .sort("behind", |one| (one.log_end.is_none(), !watch.standing(one).age.is_exact(), one.lag_ms, one.lag))
        .sorted("behind")
        .page_size(25)
        .empty(v.t("No offset is committed, and no member has a partition.", "没有已提交的位移，也没有成员分到分区。"))
        .render();

    let actions = html! {
        span {
            (ui::action(v, &action_url::<ResetOffsets>(group), v.t("Reset offsets…", "重置位移…")))
            @if !group.offsets.is_empty() {
                " " (ui::action(v, &action_url::<DeleteOffsets>(group), v.t("Delete offsets…", "删除位移…")))
            }
        }
    };
    ui::section(v.t("Partitions", "分区"), actions, table)
}

/// The combined lag of one member's partitions: the sum in records, and the maximum in time.
#[derive(Clone, Copy, Default)]
struct MemberLag {
    records: Option<i64>,
    age_ms: Option<i64>,
}

fn members(v: &Visit, group: &DescribeGroupResponse) -> Html {
    let mut lags = BTreeMap::<&str, MemberLag>::new();
    for offset in &group.offsets {
        let sum = lags.entry(&offset.member_id).or_default();
        sum.records = sum.records.into_iter().chain(unread_records(offset)).reduce(i64::saturating_add);
        sum.age_ms = sum.age_ms.max(offset.lag_ms);
    }

    // If the lag of one of a member's partitions is unknown, a total of 0 proves nothing, so show it as unknown.
    for offset in group.offsets.iter().filter(|offset| offset.lag_ms.is_none()) {
        let sum = lags.entry(&offset.member_id).or_default();
        sum.records = sum.records.filter(|records| *records > 0);
        sum.age_ms = sum.age_ms.filter(|age| *age > 0);
    }

    let lag = |member: &GroupMember| lags.get(&*member.member_id).copied().unwrap_or_default();
    let partitions = |member: &GroupMember| member.assigned.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    let tasks = |member: &GroupMember, role| {
        let names = task_names(member, role);
        html! { @if names.is_empty() { "–" } @else { (ui::first_of(v, TASKS_SHOWN, names.iter().map(ui::text))) } }
    };

    let table = Table::new(v, v.t("Members", "成员"), &group.members)
        .text(v.t("Member", "成员"), |one| ui::text(member_name(one)))
        .sort("name", member_name)
        .text(v.t("Host", "主机"), |one| ui::text(one.host.trim_start_matches('/')));
    let table = if group.r#type == STREAMS {
        table
            .prose(v.t("Active tasks", "活动任务"), |one| tasks(one, "active"))
            .prose(v.t("Standby tasks", "备用任务"), |one| tasks(one, "standby"))
    } else {
        table
            .text(v.t("Member id", "成员 ID"), |one| html! { span .soft { (ui::name(&one.member_id)) } })
            .number(v.t("Partitions", "分区数"), |one| v.number(partitions(one)))
    };
    // In a share group, members share partitions, so lag cannot be attributed to a single member.
    let table = if group.r#type == SHARE {
        table.sorted("name")
    } else {
        table
            .number(v.t("Lag in records", "积压记录"), |one| {
                marked(lag(one).records.map(|lag| v.number(lag)), false)
            })
            .number(v.t("Lag in time", "落后时间"), |one| marked(lag(one).age_ms.map(|age| v.span(age)), false))
            .sort("behind", |one| lag(one).age_ms)
            .sorted("behind")
    };
    let table = table
        .text(v.t("Action", "操作"), |one| removal(v, group, one))
        .prefix("members")
        .page_size(25)
        .empty(v.t("The group has no members.", "该组没有成员。"))
        .render();
    ui::section(v.t("Members", "成员"), "", table)
}

fn about(v: &Visit, group: &DescribeGroupResponse) -> Html {
    let or_dash = |text: &str| ui::text(if text.is_empty() { "–" } else { text });
    let facts = ui::facts([
        (v.t("Type", "类型"), or_dash(&group.r#type)),
        (v.t("State", "状态"), or_dash(&group.state)),
        (v.t("Protocol", "协议"), or_dash(&group.protocol_type)),
        (v.t("Assignor", "分配策略"), or_dash(&group.protocol)),
        (
            v.t("Coordinator", "协调者"),
            html! { (ui::broker(group.coordinator)) " " (ui::text(&group.coordinator_address)) },
        ),
    ]);
    let delete = ui::action(v, &action_url::<DeleteGroup>(group), v.t("Delete group…", "删除消费组…"));
    ui::section(v.t("Group", "消费组"), delete, facts)
}
