//! The table of rules, the page of one rule, and the actions that save and delete rules.

use clap::ValueEnum;

use super::*;
use crate::alarms::rule::{RuleDraft, word};

pub const RULE_PATH: &str = "/alarms/rule";

pub fn url(name: &str) -> Url {
    Url::new(RULE_PATH).with("name", name)
}

pub fn section(v: &Visit, standings: &[RuleStanding<'_>]) -> Html {
    let snapshot = v.console.watcher.snapshot();
    let table = Table::new(v, v.t("Rules", "规则"), standings)
        .text(v.t("Rule", "规则"), |row| html! { a href=(url(&row.rule.name)) { (row.rule.name) } })
        .prose(v.t("Fires when", "触发条件"), |row| condition(v, row.rule))
        .number(v.t("For", "持续"), |row| language(v).span(row.rule.duration_ms))
        .text(v.t("Level", "级别"), |row| language(v).level(row.rule.level))
        .text(v.t("Now", "当前"), |row| {
            let states = [
                (&row.firing, tone(row.rule.level), v.t("firing", "触发中")),
                (&row.silenced, Tone::Plain, v.t("silenced", "已静默")),
                (&row.pending, Tone::Plain, v.t("pending", "待定")),
            ];
            html! {
                @for (alarms, tone, state) in states.iter().filter(|(alarms, ..)| !alarms.is_empty()) {
                    (ui::tag(*tone, format!("{} {state}", v.number(alarms.len())))) " "
                }
                @if row.firing.is_empty() && RuleReadings::is_blind(&snapshot, row.rule.kind) {
                    span.soft { (v.t("no data", "无数据")) }
                } @else if states.iter().all(|(alarms, ..)| alarms.is_empty()) {
                    span.soft { (v.t("quiet", "正常")) }
                }
            }
        })
        .prefix("rules")
        .empty(v.t("There are no rules.", "没有规则。"));
    let add = ui::action(v, &Url::new(SaveRule::PATH), v.t("Add a rule…", "添加规则…"));
    ui::section(v.t("Rules", "规则"), add, table.render())
}

fn condition(v: &Visit, rule: &AlarmRule) -> Html {
    html! {
        (language(v).condition(rule))
        @if rule.pattern != "*" { span.soft { (v.t(", only ", "，仅限 ")) } (ui::name(&rule.pattern)) }
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let view = visibility::view(v);
    let rule = view.settings.rule(v.required("name")?).map_err(|refusal| refused(v, refusal))?;
    let standings = RuleStanding::all(&view, v.now_ms);
    let standing = standings.iter().find(|standing| standing.rule.id == rule.id);
    let standing = standing.ok_or_else(|| refused(v, AlarmRefusal::NoRule(rule.name.clone())))?;

    let states = [
        (&standing.firing, v.t("firing", "触发中")),
        (&standing.silenced, v.t("silenced", "已静默")),
        (&standing.pending, v.t("pending", "待定")),
    ];
    let rows: Vec<_> = states.iter().flat_map(|(alarms, state)| alarms.iter().map(|alarm| (*alarm, *state))).collect();
    let table = Table::new(v, v.t("Alarms", "告警"), &rows)
        .prose(v.t("Alarm", "告警"), |(alarm, _)| subject_state(v, rule.kind, &alarm.name, alarm.value))
        .text(v.t("State", "状态"), |(alarm, state)| {
            html! {
                (state)
                @if !alarm.is_current { span.soft { (v.t(", no data", "，无数据")) } }
                @else if alarm.is_gone { span.soft { (v.t(", removed", "，已移除")) } }
                @else if alarm.is_settling() { span.soft { (v.t(", normal again", "，已恢复正常")) } }
            }
        })
        .text(v.t("Since", "开始时间"), |(alarm, _)| v.time(alarm.since_ms))
        .text(v.t("Action", "操作"), |(alarm, _)| silences::button(v, rule, Some(&alarm.name)))
        .empty(v.t("Nothing meets the condition.", "没有对象满足条件。"));

    let name = &rule.name;
    let headline = match (standing.firing.is_empty(), standing.silenced.is_empty()) {
        (false, _) => standing.sentence(v),
        (true, false) => html! { (tr!(v, "The rule {name} fires, and is silenced", "规则 {name} 正在触发，已静默")) },
        (true, true) if RuleReadings::is_blind(&v.console.watcher.snapshot(), rule.kind) => {
            html! { (tr!(v, "The rule {name} has no data", "规则 {name} 没有数据")) }
        }
        (true, true) => html! { (tr!(v, "The rule {name} does not fire", "规则 {name} 未触发")) },
    };

    let actions = html! {
        span {
            (ui::action(v, &Url::new(SaveRule::PATH).with("rule", name), v.t("Change…", "修改…"))) " "
            (ui::action(v, &Url::new(DeleteRule::PATH).with("name", name), v.t("Delete…", "删除…")))
        }
    };
    let facts = ui::facts([
        (v.t("Fires when", "触发条件"), condition(v, rule)),
        (v.t("For", "持续"), html! { (language(v).span(rule.duration_ms)) }),
        (v.t("Level", "级别"), html! { (language(v).level(rule.level)) }),
        (v.t("Notifies", "通知"), html! { (receivers(v, &view.settings, rule).unwrap_or_else(|| nobody(v).into())) }),
        (v.t("What to do", "处理建议"), html! { (language(v).advice(rule.kind)) }),
    ]);

    Ok(Page::new(name, headline).body(html! {
        (visibility::notice(v))
        (ui::section(tr!(v, "Rule {name}", "规则 {name}"), actions, facts))
        (ui::section(v.t("Alarms", "告警"), "", table.render()))
    }))
}

fn receivers(v: &Visit, settings: &AlarmSettings, rule: &AlarmRule) -> Option<String> {
    let channels = settings.channels.iter().filter(|channel| channel.receives(rule));
    let names: Vec<&str> = channels.map(|channel| channel.name.as_str()).collect();
    (!names.is_empty()).then(|| v.list(names))
}

fn nobody(v: &Visit) -> &'static str {
    v.t("No channel receives this rule; its alarms appear only here.", "没有渠道接收此规则，其告警只显示在这里。")
}

pub struct SaveRule;

impl Action for SaveRule {
    const PATH: &str = "/alarms/save-rule";
    const NAME: &str = "alarm.save_rule";
    type Plan = SettingsChange;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let settings = fresh_settings(v).await?;
        let draft = match v.param("rule") {
            "" => RuleDraft {
                name: String::new(),
                kind: RuleKind::Lag,
                threshold: String::new(),
                pattern: String::new(),
                duration: "1m".to_owned(),
                level: AlarmLevel::Warning,
                channels: Vec::new(),
            },
            name => RuleDraft::of(settings.rule(name).map_err(|refusal| refused(v, refusal))?),
        };

        let name = &draft.name;
        let title = if name.is_empty() {
            v.t("Add a rule", "添加规则").to_owned()
        } else {
            tr!(v, "Change the rule {name}", "修改规则 {name}")
        };
        let lead = v.t("The preview shows whether the rule would fire now.", "预览会显示该规则现在会对哪些对象触发。");
        Ok(Some(Page::new(&title, &title).lead(lead).body(ui::form(v, &v.url(), fields(v, &draft, &settings)))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<SettingsChange>> {
        let settings = fresh_settings(v).await?;
        let is_ticked = |name: &&String| !v.param(&format!("channel-{name}")).is_empty();
        let draft = RuleDraft {
            name: v.param(if v.has("rule") { "rule" } else { "name" }).to_owned(),
            kind: chosen(v, "kind", "")?,
            threshold: v.param("threshold").to_owned(),
            pattern: v.param("match").to_owned(),
            duration: v.param("for").to_owned(),
            level: chosen(v, "level", "warning")?,
            channels: settings.channels.iter().map(|channel| &channel.name).filter(is_ticked).cloned().collect(),
        };
        let rule = draft.check().map_err(|refusal| refused(v, refusal))?;

        let name = &rule.name;
        let span = language(v).span(rule.duration_ms);
        let earlier = settings.rule(&rule.name).ok();
        let headline = say!(
            v,
            { "Fire " (name) " when " (condition(v, &rule)) @if rule.duration_ms > 0 { ", for " (span) } },
            { "当" (condition(v, &rule)) @if rule.duration_ms > 0 { "，持续 " (span) } "时触发 " (name) }
        );

        let (tone, forecast) = forecast(v, &rule).await;
        let mut preview = preview_of(v, &settings, SettingsChange::PutRule(rule.clone()), headline)?
            .effect(tone, v.t("now", "当前"), forecast)
            .facts(earlier)
            .button(v.t("Save the rule", "保存规则"));
        preview = match receivers(v, &settings, &rule) {
            Some(names) => preview.effect(Tone::Plain, v.t("notifies", "通知"), names),
            None => preview.effect(Tone::Warn, v.t("notifies", "通知"), nobody(v)),
        };

        let Some(earlier) = earlier else {
            return Ok(preview.undo(undo(v, &SettingsChange::DeleteRule(name.clone()))));
        };
        let replaced = html! { (condition(v, earlier)) " (" (language(v).span(earlier.duration_ms)) ")" };
        let preview = preview.effect(Tone::Plain, v.t("replaces", "替换"), replaced);
        Ok(preview.undo(undo(v, &SettingsChange::PutRule(earlier.clone()))))
    }

    async fn apply(v: &Visit, change: SettingsChange) -> PageResult<Done> {
        apply_change(v, change, v.t("The rule is saved.", "规则已保存。")).await
    }
}

fn fields(v: &Visit, draft: &RuleDraft, settings: &AlarmSettings) -> Html {
    let kinds = RuleKind::value_variants().iter().map(|kind| (word(kind), language(v).condition_with(*kind, "…")));
    let threshold = v.t(
        "Replaces the … above: 5m of lag, 85% of a disk, 3d until full, 100 records a second, or 100GiB.",
        "对应上面的 …：落后 5m、磁盘 85%、3d 内写满、每秒 100 条，或 100GiB。",
    );
    let pattern = v.t(
        "Topics, groups, ids of nodes, or disks as BROKER:PATH. * matches any text, ? one character.",
        "主题、消费组、节点 ID，或形如 BROKER:PATH 的磁盘。* 匹配任意文本，? 匹配一个字符。",
    );
    let duration = v.t("The condition must hold this long: 0s, 30s, 5m.", "条件须持续这么久才触发：0s、30s、5m。");

    html! {
        @if draft.name.is_empty() {
            (Field::text(v, "name", v.t("Name", "名称")).placeholder("billing-lag").required())
        }
        (Field::select(v, "kind", v.t("Fires when", "触发条件"), kinds).value(word(&draft.kind)))
        (Field::text(v, "threshold", v.t("Threshold", "阈值")).value(&draft.threshold).hint(threshold))
        (Field::text(v, "match", v.t("Only for", "仅限")).value(&draft.pattern).placeholder("*").hint(pattern))
        (Field::text(v, "for", v.t("Duration", "持续时间")).value(&draft.duration).hint(duration).required())
        (Field::select(v, "level", v.t("Level", "级别"), level_options(v)).value(word(&draft.level)))
        @for channel in &settings.channels {
            @let name = &channel.name;
            @let (field, label) = (format!("channel-{name}"), tr!(v, "Notify {name}", "通知 {name}"));
            (Field::checkbox(v, &field, &label).value(draft.channels.contains(name)))
        }
        @if !settings.channels.is_empty() {
            p.soft { (v.t("Without a tick, all channels are notified.", "不勾选则通知所有渠道。")) }
        }
        (ui::submit(v.t("Preview", "预览")))
    }
}

/// Evaluates a rule against the cluster's current values, to show in a preview whether it would fire now.
async fn forecast(v: &Visit, rule: &AlarmRule) -> (Tone, Html) {
    let snapshot = v.console.watcher.refresh().await;
    let subjects = RuleReadings::of(&snapshot, rule).subjects;
    let known: Vec<_> = subjects.iter().filter_map(|subject| Some((&subject.name, subject.value?))).collect();
    let mut breached: Vec<_> = known.iter().filter(|(_, value)| rule.is_breached_by(*value)).collect();
    breached.sort_by(|a, b| rule.kind.badness(b.1).total_cmp(&rule.kind.badness(a.1)));

    if !RuleReadings::is_readable(&snapshot, rule.kind) || known.is_empty() && !subjects.is_empty() {
        let text = v.t("The values for this rule are unknown at present.", "该规则所需的数值目前未知。");
        return (Tone::Warn, html! { (text) });
    }
    if subjects.is_empty() && rule.pattern != "*" && rule.kind != RuleKind::ControllerDown {
        return (Tone::Warn, html! { (v.t("Nothing matches the pattern at present.", "目前没有对象匹配该模式。")) });
    }
    if breached.is_empty() {
        return (Tone::Plain, html! { (v.t("This rule would not fire now.", "此规则现在不会触发。")) });
    }

    let count = language(v).counted(rule.kind, breached.len());
    let text = html! {
        b { (tr!(v, "This rule would fire now for {count}", "此规则现在会对 {count}触发")) }
        @for (name, value) in breached.iter().take(SUBJECTS_SHOWN) {
            br; span.soft { (subject_state(v, rule.kind, name, *value)) }
        }
    };
    (Tone::Warn, text)
}

fn undo(v: &Visit, change: &SettingsChange) -> Html {
    html! { code { (command(v, &change.words())) } }
}

pub struct DeleteRule;

impl Action for DeleteRule {
    const PATH: &str = "/alarms/delete-rule";
    const NAME: &str = "alarm.delete_rule";
    type Plan = SettingsChange;

    async fn preview(v: &Visit) -> PageResult<Preview<SettingsChange>> {
        let settings = fresh_settings(v).await?;
        let rule = settings.rule(v.required("name")?).map_err(|refusal| refused(v, refusal))?;
        let name = &rule.name;
        let headline = tr!(v, "Delete the rule {name}", "删除规则 {name}");
        let when = condition(v, rule);
        let blind = say!(v, { "The rule no longer notifies when " (when) "." }, { (when) "时不再通知。" });
        let mut preview = preview_of(v, &settings, SettingsChange::DeleteRule(name.clone()), headline)?.effect(
            Tone::Warn,
            v.t("unwatched", "失去监控"),
            blind,
        );
        let view = visibility::view(v);
        let firing = view.state.engine.alarms().filter(|(of, alarm)| of.id == rule.id && alarm.is_firing()).count();
        if firing > 0 {
            let count = language(v).counted(rule.kind, firing);
            let text = tr!(v, "It fires for {count}. These alarms end.", "它正对 {count}触发，这些告警将结束。");
            preview = preview.effect(Tone::Bad, v.t("firing", "触发中"), text);
        }
        let preview = preview.undo(undo(v, &SettingsChange::PutRule(rule.clone()))).facts(rule);
        Ok(preview.destructive(name).button(v.t("Delete the rule", "删除规则")))
    }

    async fn apply(v: &Visit, change: SettingsChange) -> PageResult<Done> {
        apply_change(v, change, v.t("The rule is deleted.", "规则已删除。")).await
    }
}
