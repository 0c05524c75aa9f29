//! The action that resets a group's offsets. The preview shows how many records, and how much time, the group would
//! skip or read again. The confirmation commits exactly the previewed offsets.

use odradek_client::error::ErrorKind;
use odradek_client::relay::groups::SHARE;
use odradek_common::TopicPartition;
use odradek_operations::backlog::Backlog;
use odradek_operations::insight::lag::LagReason;
use odradek_operations::reset::{OffsetMove, RecordStretch, ResetPreview, SHARE_RESET_NOTE, commit_without_member};
use odradek_proto::admin::{OffsetReset, ResetKind};

use super::{describe, offset_title, reset_config, topics_of};
use crate::pages::timeline;
use crate::prelude::*;

/// The maximum number of rows in the preview's table, which is not paginated.
const ROWS_MAX: usize = 50;
/// The maximum number of partitions that one effect lists by name.
const NAMED_MAX: usize = 4;

pub struct ResetOffsets;

/// The target of a reset in three forms: `kind` and `value` for the admin API, `flags` for the command line, and
/// `words` for the headline.
struct ResetPosition {
    kind: ResetKind,
    value: i64,
    flags: Vec<String>,
    words: String,
}

impl Action for ResetOffsets {
    const PATH: &str = "/groups/reset";
    const NAME: &str = "group.reset_offsets";
    type Plan = ResetPreview;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let group = describe(v).await?;
        let name = ui::name(&group.group);
        let topics = topics_of(&group);
        let all = ("", v.t("All with a committed offset", "所有已提交位移的主题"));
        let choices = [all].into_iter().chain(topics.iter().map(|topic| (*topic, *topic)));
        let positions = [
            ("earliest", v.t("The oldest record", "最早的记录")),
            ("latest", v.t("The end", "末端")),
            ("time", v.t("A time", "某个时间")),
            ("offset", v.t("An offset", "某个位移")),
            ("shift", v.t("A number of records from here", "从当前位置移动若干条")),
        ];
        let hint = v.t(
            "A time such as -1h or 2026-01-31 12:00, an offset, or records such as -100.",
            "时间（如 -1h 或 2026-01-31 12:00）、位移，或条数（如 -100）。",
        );

        let fields = html! {
            @if topics.is_empty() { (Field::text(v, "topic", v.t("Topic", "主题")).required()) }
            @else { (Field::select(v, "topic", v.t("Topic", "主题"), choices)) }
            (Field::text(v, "partitions", v.t("Partitions", "分区"))
                .hint(v.t("Such as 0,3. Empty: all.", "例如 0,3。留空表示全部。")))
            (Field::select(v, "to", v.t("Continue at", "从何处继续"), positions))
            (Field::text(v, "value", v.t("Time, offset or records", "时间、位移或条数")).hint(hint))
            (ui::submit(v.t("Preview", "预览")))
        };

        let headline = say!(v, { "Reset offsets of " (name) }, { "重置 " (name) " 的位移" });
        let lead = v.t(
            "The next page shows the effect. Nothing changes before you confirm it.",
            "下一页会显示影响。确认之前不会有任何改变。",
        );
        Ok(Some(Page::new(v.t("Reset offsets", "重置位移"), headline).lead(lead).body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<ResetPreview>> {
        let topic = v.param("topic").trim();
        let partitions = partitions(v)?;
        let position = position(v)?;
        let group = describe(v).await?;
        let name = group.group.as_str();

        let listed = Vec::from_iter(partitions.iter().map(i32::to_string)).join(",");
        let selection = match (topic, listed.as_str()) {
            ("", _) => "--all-topics".to_owned(),
            (_, "") => format!("--topic={topic}"),
            _ => format!("--topic={topic}:{listed}"),
        };

        let kind = position.kind.into();
        let value = Some(position.value);
        let reset = OffsetReset { topic: Some(topic.to_owned()), partitions, kind, value, ..Default::default() };
        let mut brokers = v.cluster().await?.brokers().await?;
        let plan = ResetPreview::read(&mut brokers, name, group.r#type == SHARE, &[reset]).await;
        let plan = plan.map_err(|error| match error.kind {
            ErrorKind::Unreachable => error.into(),
            _ => PageError::invalid(error.message),
        })?;

        let shown = ui::name(name);
        let words = &position.words;
        let of = html! { @if !topic.is_empty() { (v.t(" of ", "（主题 ")) (ui::name(topic)) (v.t("", "）")) } };
        let headline = say!(v, { "Move " (shown) " " (words) (of) }, { "将 " (shown) " " (words) (of) });
        let flags: Vec<&str> = [&selection].into_iter().chain(&position.flags).map(String::as_str).collect();
        let audit = format!("group {name}: {}; {} partitions", flags.join(" "), plan.changes().count());
        let before = Vec::from_iter(plan.moves.iter().map(|one| (one.topic_id, one.partition, one.old_offset)));

        let mut unfinished = None;
        if plan.is_share {
            let new_offset = |at: &TopicPartition| {
                plan.moves.iter().find(|one| one.topic == at.topic && one.partition == at.partition.0)?.new_offset
            };
            unfinished = super::queue::discarded(v, name, Backlog::count(&v.cluster().await?, name, new_offset).await);
        }
        let future = (position.kind == ResetKind::Timestamp && position.value > v.now_ms).then(|| {
            let english = "This time is in the future. Where no record is that late, the group moves to the end.";
            ActionEffect::warn(
                v.t("future", "未来"),
                v.t(english, "该时间在未来。没有这么晚的记录时，该组将移到末端。"),
            )
        });

        let preview = Preview::new(plan.clone(), headline, audit).effects(running_job(v, name).await?).effects(future);
        let preview = with_moves(v, preview, &plan)
            .effects(unfinished)
            .undo(undo_note(v).await)
            .command(v.console.command_on(&["group", "reset-offsets"], &[name], &[&flags[..], &["--execute"]].concat()))
            .facts(before)
            .destructive(name)
            .button(button(v, &plan))
            .back(links::group(name));

        let members = v.counted(group.members.len(), "active member", "个活跃成员");
        Ok(match (group.members.is_empty(), plan.changes().next()) {
            (false, _) => preview.refuse(tr!(
                v,
                "The group has {members}. Stop its consumers first: the reset is refused while they run.",
                "该组有 {members}。请先停止消费者：它们运行时无法重置。"
            )),
            (true, None) => preview.refuse(v.t("No offset would change.", "没有位移会改变。")),
            (true, Some(_)) => preview,
        })
    }

    async fn apply(v: &Visit, plan: ResetPreview) -> PageResult<Done> {
        let recorded = plan.commit(&mut v.cluster().await?.admin()?).await?;
        v.console.watcher.refresh().await;
        let name = ui::name(&plan.group);
        let count = v.counted(plan.changes().count(), "partition", "个分区");
        let flash = html! {
            (say!(v,
                { "The offsets of " (name) " are reset in " (count) ". " },
                { "已重置 " (name) " 在 " (count) "上的位移。" }))
            @match recorded {
                Some(change) => (timeline::undo_link(v, change)),
                None => (v.t("No controller has kept the former offsets.", "没有控制器保存原来的位移。")),
            }
        };
        Ok(Done::new(links::group(&plan.group), flash))
    }
}

/// Warns if something that is no member commits offsets for the group, and would overwrite a change of them.
async fn running_job(v: &Visit, group: &str) -> PageResult<Option<ActionEffect>> {
    let snapshot = v.console.watcher.snapshot();
    let at_ms = match snapshot.group(group).map(|known| &known.lag.reason) {
        Some(LagReason::Standalone { committed_at_ms, .. }) if snapshot.is_kafka() => *committed_at_ms,
        _ => commit_without_member(&v.cluster().await?, group).await,
    };
    Ok(at_ms.map(|at_ms| {
        let age = v.span_words((v.now_ms - at_ms).max(1000));
        let text =
            tr!(v, "A client that is no member committed offsets {age} ago", "{age}前有非成员的客户端提交了位移");
        let note = v.t(
            "If it is a job that uses assign(), as Flink does, stop it first: its next commit undoes this change.",
            "如果是使用 assign() 的作业（如 Flink），请先停止它：它的下一次提交会覆盖此更改。",
        );
        ActionEffect::bad(v.t("in use", "使用中"), html! { b { (text) } }).note(note)
    }))
}

fn partitions(v: &Visit) -> PageResult<Vec<i32>> {
    let items = v.param("partitions").split([',', '，', ' ']).filter(|item| !item.is_empty());
    let indexes: Option<Vec<i32>> = items.map(|item| item.parse().ok().filter(|index| *index >= 0)).collect();
    let wrong = |text: &str| PageError::field("partitions", text);
    match indexes {
        None => Err(wrong(v.t("Give numbers from 0, such as 0,3.", "请输入从 0 开始的编号，例如 0,3。"))),
        Some(indexes) if !indexes.is_empty() && v.param("topic").trim().is_empty() => {
            Err(wrong(v.t("Choose the topic of these partitions.", "请选择这些分区所属的主题。")))
        }
        Some(indexes) => Ok(indexes),
    }
}

fn position(v: &Visit) -> PageResult<ResetPosition> {
    let typed = v.param("value").trim();
    let wrong = |text: &str| PageError::field("value", text);
    let number = || typed.replace(',', "").parse::<i64>().ok();
    let (kind, value, flags, words) = match v.param("to") {
        "earliest" | "latest" if !typed.is_empty() => {
            return Err(wrong(
                v.t("Leave this empty, or choose a position that uses it.", "请留空，或选择需要此值的位置。"),
            ));
        }
        "earliest" => {
            (ResetKind::Earliest, 0, vec!["--to-earliest".into()], v.t("to the oldest record", "移到最早的记录").into())
        }
        "latest" => (ResetKind::Latest, 0, vec!["--to-latest".into()], v.t("to the end", "移到末端").into()),
        "time" => {
            let at_ms = v.time_param("value")?.max(0);
            let flags = vec!["--to-datetime".into(), odradek_client::text::time::format(at_ms)];
            let time = v.time_both(at_ms);
            (
                ResetKind::Timestamp,
                at_ms,
                flags,
                tr!(v, "to the first record since {time}", "移到 {time} 之后的第一条记录"),
            )
        }
        "offset" => {
            let offset = number().filter(|offset| *offset >= 0);
            let offset = offset.ok_or_else(|| wrong(v.t("Give an offset from 0 on.", "请输入不小于 0 的位移。")))?;
            let flags = vec!["--to-offset".into(), offset.to_string()];
            let shown = v.number(offset);
            (ResetKind::Offset, offset, flags, tr!(v, "to offset {shown}", "移到位移 {shown}"))
        }
        "shift" => {
            let by = number().ok_or_else(|| wrong(v.t("Give a number such as -100.", "请输入条数，例如 -100。")))?;
            let records = v.counted(by.unsigned_abs(), "record", "条记录");
            let words = if by < 0 {
                tr!(v, "back by {records} in each partition", "在每个分区后退 {records}")
            } else {
                tr!(v, "forward by {records} in each partition", "在每个分区前进 {records}")
            };
            (ResetKind::Shift, by, vec!["--shift-by".into(), by.to_string()], words)
        }
        _ => return Err(PageError::field("to", v.t("Choose a position.", "请选择位置。"))),
    };
    Ok(ResetPosition { kind, value, flags, words })
}

async fn undo_note(v: &Visit) -> Html {
    if timeline::is_recorded(v).await {
        let link = html! { a href=(links::timeline()) { (v.t("timeline", "时间线")) } };
        return say!(v,
            { "The former offsets are kept for 7 days: use the " (link) " or " code { "odradek undo" } "." },
            { "原来的位移会保留 7 天：可在" (link) "中或用 " code { "odradek undo" } " 撤销。" });
    }
    html! {
        (v.t(
            "The former offsets are not kept, because no controller of Odradek responds. Note them from the table.",
            "没有 Odradek 控制器响应，原来的位移不会被保留。请从表格中记下它们。",
        ))
    }
}

fn button(v: &Visit, plan: &ResetPreview) -> String {
    let [skipped, repeated] = [plan.skipped, plan.repeated].map(|one| v.counted(one.records, "record", "条记录"));
    match (plan.skipped.records, plan.repeated.records) {
        (1.., 0) => tr!(v, "Skip up to {skipped}", "跳过最多 {skipped}"),
        (0, 1..) => tr!(v, "Read up to {repeated} again", "重新读取最多 {repeated}"),
        _ => v.t("Reset offsets", "重置位移").to_owned(),
    }
}

/// Adds the effects of an offset reset, and a table of the changed offsets, to a preview.
pub fn with_moves<P>(v: &Visit, mut preview: Preview<P>, plan: &ResetPreview) -> Preview<P> {
    if plan.skipped.records > 0 {
        let records = stretch(v, plan.skipped);
        let effect = tr!(v, "This group never reads {records}", "该组将永远不会读到{records}");
        preview = preview.effect(Tone::Bad, v.t("skipped", "跳过"), largest(v, effect, plan, 1));
    }
    if plan.repeated.records > 0 {
        let records = stretch(v, plan.repeated);
        let effect = tr!(v, "This group rereads {records}", "该组将重新读取{records}");
        preview = preview.effect(Tone::Warn, v.t("read again", "重读"), largest(v, effect, plan, -1));
    }
    if plan.is_share {
        let effect = v.t(SHARE_RESET_NOTE, "该共享组将投递新位移之后的所有记录，包括已处理完的记录。");
        preview = preview.effect(Tone::Warn, v.t("finished", "已处理"), effect);
    }

    let partitions = |is_counted: fn(&OffsetMove) -> bool| {
        let count = plan.moves.iter().filter(|one| is_counted(one)).count();
        (count > 0).then(|| v.counted(count, "partition", "个分区"))
    };
    if let Some(count) = partitions(|one| one.asked_offset.is_some_and(|asked| Some(asked) < one.new_offset)) {
        let effect = tr!(
            v,
            "In {count}, the log starts later: deleted records cannot be restored, and the group starts at the oldest one.",
            "在 {count}中，日志的起点更靠后：已删除的记录不会恢复，该组将从最早的记录开始。"
        );
        preview = preview.effect(Tone::Warn, v.t("deleted", "已删除"), effect);
    }
    if let Some(count) = partitions(|one| one.asked_offset.is_some_and(|asked| Some(asked) > one.new_offset)) {
        let effect = tr!(
            v,
            "In {count}, the log ends earlier: the group starts at its end.",
            "在 {count}中，日志更早结束：该组将从末端开始。"
        );
        preview = preview.effect(Tone::Plain, v.t("end", "末端"), effect);
    }
    if let Some(count) = partitions(|one| one.old_offset.is_none() && one.new_offset.is_some()) {
        let effect = tr!(v, "The group receives its first offset in {count}.", "该组将在 {count}中首次获得位移。");
        preview = preview.effect(Tone::Plain, v.t("new", "新增"), effect);
    }
    if let Some(count) = partitions(|one| one.old_offset.is_some() && one.new_offset.is_none()) {
        let config = reset_config(plan.is_share);
        let effect = tr!(
            v,
            "The group loses its offset in {count}. There, {config} chooses the start.",
            "该组将失去 {count}的位移，起点由 {config} 决定。"
        );
        preview = preview.effect(Tone::Warn, v.t("no offset", "无位移"), effect);
    }

    preview.detail(table(v, plan))
}

/// Describes a range of records by count and time, such as `up to 517,161 records of the last 14 minutes`.
fn stretch(v: &Visit, stretch: RecordStretch) -> String {
    let records = super::reasons::at_most(v, stretch.records);
    match (stretch.from_ms, stretch.until_ms) {
        (Some(from), None) if from < v.now_ms => {
            let span = v.span_words(v.now_ms - from);
            tr!(v, "{records} of the last {span}", "最近 {span}的 {records}")
        }
        (Some(from), Some(until)) if from < until => {
            let span = v.span_words(until - from);
            let from = v.time_text(from);
            tr!(v, "{records} of the {span} since {from}", "自 {from} 起 {span}内的 {records}")
        }
        (Some(from), _) => {
            let from = v.time_text(from);
            tr!(v, "{records} of {from}", " {from} 的 {records}")
        }
        (None, _) => tr!(v, "{records}", " {records}"),
    }
}

/// Renders `effect`, followed by the partitions that it affects most. `direction` is 1 for skipped records, and -1 for
/// records that are read again.
fn largest(v: &Visit, effect: String, plan: &ResetPreview, direction: i64) -> Html {
    let mut moves: Vec<&OffsetMove> = plan.moves.iter().filter(|one| one.records.signum() == direction).collect();
    moves.sort_by_key(|one| -one.records.abs());
    let named = |one: &&OffsetMove| format!("{}-{}: {}", one.topic, one.partition, v.number(one.records.abs()));
    let parts: Vec<String> = moves.iter().take(NAMED_MAX).map(named).collect();
    html! { b { (effect) } br; span .soft { (parts.join(" · ")) @if moves.len() > NAMED_MAX { " · …" } } }
}

fn table(v: &Visit, plan: &ResetPreview) -> Html {
    let mut moves: Vec<&OffsetMove> = plan.changes().collect();
    let hidden = moves.len().saturating_sub(ROWS_MAX);
    moves.truncate(ROWS_MAX);
    let offset = |offset: Option<i64>| offset.map_or_else(|| "–".to_owned(), |offset| v.number(offset));
    html! {
        @if !moves.is_empty() {
            (Table::new(v, v.t("Offsets", "位移"), moves)
                .text(v.t("Topic", "主题"), |one| ui::text(&one.topic))
                .number(v.t("Partition", "分区"), |one| one.partition)
                .number(offset_title(v, plan.is_share), |one| offset(one.old_offset))
                .number(v.t("Afterwards", "之后"), |one| offset(one.new_offset))
                .render())
        }
        @if hidden > 0 { p .soft { (v.counted(hidden, "more partition", "个其他分区")) } }
    }
}
