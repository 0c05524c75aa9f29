//! The action that undoes a config change or an offset reset. `odradek_operations::undo` makes the plan, and this
//! module describes it.

use odradek_operations::undo::{RetentionNote, UndoObstacle, UndoPlan, owner, present_value};

use super::{undo_link, words};
use crate::pages::groups::with_moves;
use crate::prelude::*;

/// The maximum number of configs, and of obstacles, that a preview lists.
const ITEMS_MAX: usize = 12;
const REASON_CHARS_MAX: usize = 500;

pub struct TakeBack;

impl Action for TakeBack {
    const PATH: &str = "/timeline/undo";
    const NAME: &str = "change.undo";
    /// The undo plan, and whether to force it despite obstacles.
    type Plan = (UndoPlan, bool);

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        if v.console.watcher.ready().await.is_kafka() {
            let reason =
                v.t("Apache Kafka keeps no former values to return to.", "Apache Kafka 不保存可供恢复的旧值。");
            return Err(PageError::unsupported(reason));
        }

        let missing = || PageError::invalid(v.t("Choose a change in the timeline.", "请在时间线中选择一项变更。"));
        let offset: i64 = v.parsed("change")?.ok_or_else(missing)?;
        let force = v.has("force");
        let plan = UndoPlan::read(&v.cluster().await?, offset).await?;

        let number = offset.to_string();
        let line = ["undo", &number, "--execute"].into_iter().chain(force.then_some("--force"));
        let moves = plan.reset.iter().flat_map(|reset| &reset.moves);
        let offsets = Vec::from_iter(moves.map(|one| (one.topic_id, one.partition, one.old_offset, one.new_offset)));
        let audit = format!("change {offset}{}", if force { ", forced" } else { "" });
        let again = v.t("This is a change too, and can be undone for 7 days.", "这本身也是一次变更，可在 7 天内撤销。");
        let mut preview = with_effects(v, Preview::new((plan.clone(), force), headline(v, &plan), audit), &plan)
            .undo(again)
            .command(v.console.command(line))
            .facts((plan.assessment.clone(), offsets))
            .button(v.t("Undo the change", "撤销此变更"))
            .back(links::timeline());
        if let Some(name) = endangered(&plan) {
            preview = preview.destructive(&name);
        }

        let Some(refusal) = plan.assessment.refusal(force) else {
            let passed = plan.assessment.obstacles.iter().take(ITEMS_MAX);
            let forced = v.t("forced", "强制");
            return Ok(passed.map(|one| obstacle(v, one)).fold(preview, |preview, reason| {
                preview.effect(
                    Tone::Warn,
                    forced,
                    tr!(v, "This is done although {reason}.", "将强制执行，尽管{reason}"),
                )
            }));
        };

        let label = match refusal {
            UndoObstacle::Secret { .. } | UndoObstacle::TopicGone { .. } => v.t("Undo the rest…", "撤销其余部分…"),
            _ => v.t("Undo it anyway…", "仍然撤销…"),
        };
        let forced = Url::new(Self::PATH).with("change", offset).with("force", 1);
        Ok(preview.refuse(html! {
            @let reason = obstacle(v, refusal);
            (tr!(v, "This change cannot be undone: {reason}.", "无法撤销：{reason}"))
            @if plan.assessment.refusal(true).is_none() { " " a href=(forced) { (label) } }
        }))
    }

    async fn apply(v: &Visit, (plan, force): Self::Plan) -> PageResult<Done> {
        let recorded = plan.apply(&v.cluster().await?, force).await?;
        let owners = plan.assessment.configs.iter().filter(|config| !config.topic_id.is_empty());
        v.console.watcher.note_changed_configs(owners.filter_map(|config| config.resource.as_ref()?.name.clone()));
        v.console.watcher.refresh().await;
        let offset = plan.change.offset;
        let flash = html! {
            (tr!(v, "Change {offset} is undone. ", "变更 {offset} 已撤销。"))
            @if let Some(change) = recorded { (undo_link(v, change)) }
        };
        Ok(Done::new(links::timeline(), flash))
    }
}

fn headline(v: &Visit, plan: &UndoPlan) -> Html {
    let time = v.time(plan.change.timestamp_ms);
    let by = words::author(v, plan.change.author.as_ref(), false);
    match plan.change.reset.as_ref().map(|reset| ui::name(&reset.group)) {
        Some(group) => say!(v,
            { "Undo the reset of " (group) " that " (by) " made at " (time) },
            { "撤销 " (by) " 于 " (time) " 对 " (group) " 的位移重置" }),
        None => say!(v,
            { "Undo the config change that " (by) " made at " (time) },
            { "撤销 " (by) " 于 " (time) " 所做的配置变更" }),
    }
}

/// Returns the group or resource name that the user must type to confirm, if the undo may skip or delete records, or
/// remove committed offsets.
fn endangered(plan: &UndoPlan) -> Option<String> {
    if let Some(reset) = &plan.reset {
        let loses_offsets = reset.changes().any(|one| one.new_offset.is_none());
        return (reset.skipped.records > 0 || loses_offsets).then(|| reset.group.clone());
    }
    let resource = owner(&plan.assessment.configs.first()?.resource);
    let name = resource.split_once('/').map_or(resource.as_str(), |(_, name)| name);
    plan.retention.iter().any(|note| note.is_loss()).then(|| name.to_owned())
}

fn with_effects<P>(v: &Visit, mut preview: Preview<P>, plan: &UndoPlan) -> Preview<P> {
    let configs = &plan.assessment.configs;
    let tag = v.t("setting", "配置");
    for one in configs.iter().take(ITEMS_MAX) {
        let from = present_value(one);
        let to = one.old_value.as_deref();
        preview = preview.effect(Tone::Plain, tag, words::config(v, &owner(&one.resource), &one.name, from, to, true));
    }
    if configs.len() > ITEMS_MAX {
        preview = preview.effect(Tone::Plain, tag, v.counted(configs.len() - ITEMS_MAX, "more setting", "项其他配置"));
    }

    for note in &plan.retention {
        let (tone, chinese) = match note {
            RetentionNote::DeletedRecordsStayDeleted => (Tone::Warn, "因保留期较短而已被删除的记录不会恢复。"),
            RetentionNote::Shortens => (Tone::Bad, "原来的保留期更短：超出它的记录将被删除。"),
            RetentionNote::MayShorten => (Tone::Warn, "如果原来的保留期更短，超出它的记录将被删除。"),
            RetentionNote::PurgedTopicsStayPurged => (Tone::Warn, "因期限较短而已被清除的已删除主题无法恢复。"),
            RetentionNote::Purges => (Tone::Bad, "原来的期限更短：超出它的已删除主题及其记录将被清除。"),
            RetentionNote::MayPurge => (Tone::Warn, "如果原来的期限更短，超出它的已删除主题及其记录将被清除。"),
        };
        preview = preview.effect(tone, v.t("records", "记录"), v.t(note.to_string(), chinese.to_owned()));
    }

    match &plan.reset {
        Some(reset) => with_moves(v, preview, reset),
        None => preview,
    }
}

fn obstacle(v: &Reader, obstacle: &UndoObstacle) -> String {
    if !v.is_chinese() {
        return ui::plain_up_to(obstacle.to_string(), REASON_CHARS_MAX);
    }

    let later = |by: &Option<i64>, otherwise: &str| by.map_or(otherwise.to_owned(), |by| format!("之后的变更 {by} "));
    match obstacle {
        UndoObstacle::TooOld => "此变更已超过 7 天。".to_owned(),
        UndoObstacle::TooLarge => "此变更的值超过 2 MiB，未被保留。".to_owned(),
        UndoObstacle::AlreadyUndone => "原来的值已经重新生效。".to_owned(),
        UndoObstacle::RecordsGone => "原来位移处的记录已被删除。".to_owned(),
        UndoObstacle::ActiveGroup { group, members } => {
            format!("消费组 {} 有 {members} 个活跃成员，请先停止消费者。", ui::plain(group))
        }
        UndoObstacle::Invalid { message } => {
            format!("集群拒绝了原来的值：{}", ui::plain_up_to(message, REASON_CHARS_MAX))
        }
        UndoObstacle::Secret { resource, config } => {
            format!("{} 的 {} 是机密，历史中不保存机密。", ui::plain(resource), ui::plain(config))
        }
        UndoObstacle::TopicGone { topic } => format!("主题 {topic} 此后已被删除或重建。"),
        UndoObstacle::Replaced { resource, config, by } => {
            format!("{}已覆盖 {} 的 {}。", later(by, "之后的变更"), ui::plain(resource), ui::plain(config))
        }
        UndoObstacle::OffsetsMoved { group, partitions, by } => {
            format!("{}已覆盖消费组 {} 的 {partitions} 个位移。", later(by, "之后的提交或删除"), ui::plain(group))
        }
    }
}
