//! The table of silences, and the actions that start and end them.

use super::*;
use crate::alarms::rule::{PATTERN_BYTES_MAX, SubjectFilter, duration_text};
use crate::alarms::settings::{AlarmSilence, SilenceDraft};

/// Renders a button that opens the silence form, prefilled with a rule and optionally one of its subjects.
pub fn button(v: &Visit, rule: &AlarmRule, subject: Option<&str>) -> Html {
    // A form field cannot hold control characters, and a pattern has a length limit, so substitute wildcards for what
    // does not fit.
    let pattern = subject.filter(|name| !name.is_empty()).map(|name| {
        let start = &name[..name.floor_char_boundary(PATTERN_BYTES_MAX - 1)];
        start.replace(char::is_control, "?") + if start.len() < name.len() { "*" } else { "" }
    });
    let url = Url::new(Silence::PATH).with("of", &rule.name).with_some("subject", pattern);
    ui::action(v, &url, v.t("Silence…", "静默…"))
}

pub fn section(v: &Visit, view: &AlarmsView) -> Html {
    let silences: Vec<_> = view.settings.active_silences(v.now_ms).collect();
    let end = |id| ui::action(v, &Url::new(Unsilence::PATH).with("id", id), v.t("End…", "结束…"));
    let table = Table::new(v, v.t("Silences", "静默"), &silences)
        .prose(v.t("Silenced", "静默范围"), |silence| scope(v, silence.rule.as_deref(), &silence.pattern))
        .prose(v.t("Reason", "原因"), |silence| ui::text_up_to(&silence.reason, 200))
        .number(v.t("Firing", "触发中"), |silence| {
            v.number(covered(view, silence.rule.as_deref(), &silence.pattern, &SilenceFilter::default()))
        })
        .text(v.t("Until", "结束时间"), |silence| v.time(silence.until_ms))
        .text(v.t("Action", "操作"), |silence| end(silence.id))
        .prefix("silences")
        .empty(v.t("Nothing is silenced.", "没有静默。"));
    let add = ui::action(v, &Url::new(Silence::PATH), v.t("Add a silence…", "添加静默…"));
    ui::section(v.t("Silences", "静默"), add, table.render())
}

fn scope(v: &Visit, rule: Option<&str>, pattern: &str) -> Html {
    html! {
        @match rule {
            Some(name) => (tr!(v, "the rule {name}", "规则 {name}")),
            None => (v.t("all rules", "所有规则")),
        }
        @if pattern != "*" { (v.t(" for ", "，对象 ")) (ui::name(pattern)) }
    }
}

/// Counts the firing alarms that a silence with this rule and pattern would cover, and that `others` do not.
fn covered(view: &AlarmsView, rule: Option<&str>, pattern: &str, others: &SilenceFilter<'_>) -> usize {
    let filter = SubjectFilter::new(pattern);
    let of_rule = view.state.engine.alarms().filter(|(of, _)| rule.is_none_or(|name| name == of.name));
    of_rule.filter(|(of, it)| it.is_firing() && filter.matches(&it.name) && !others.covers(of, &it.name)).count()
}

pub struct Silence;

impl Action for Silence {
    const PATH: &str = "/alarms/silence";
    const NAME: &str = "alarm.silence";
    type Plan = SettingsChange;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let settings = fresh_settings(v).await?;
        let named = settings.rules.iter().map(|rule| (rule.name.as_str(), rule.name.as_str()));
        let rules = [("", v.t("all rules", "所有规则"))].into_iter().chain(named);
        let pattern = v.t("* matches any text, ? one character.", "* 匹配任意文本，? 匹配一个字符。");
        let fields = html! {
            (Field::select(v, "rule", v.t("Rule", "规则"), rules).value(v.param("of")))
            (Field::text(v, "match", v.t("Only for", "仅限")).value(v.param("subject")).placeholder("*").hint(pattern))
            (Field::text(v, "for", v.t("Duration", "时长")).value("2h").hint("30m, 2h, 7d").required())
            (Field::text(v, "reason", v.t("Reason", "原因")).required())
            (ui::submit(v.t("Preview", "预览")))
        };
        let title = v.t("Silence alarms", "静默告警");
        let lead = v
            .t("Silenced alarms stay on this page, and notify nobody.", "被静默的告警仍显示在页面上，但不会发出通知。");
        Ok(Some(Page::new(title, title).lead(lead).body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<SettingsChange>> {
        let settings = fresh_settings(v).await?;
        let draft = SilenceDraft {
            rule: Some(v.param("rule").to_owned()).filter(|rule| !rule.is_empty()),
            pattern: v.param("match").to_owned(),
            duration: v.param("for").to_owned(),
            reason: v.param("reason").to_owned(),
        };
        let plan = draft.check().map_err(|refusal| refused(v, refusal))?;

        let scope = scope(v, plan.rule.as_deref(), &plan.pattern);
        let until = v.time(v.now_ms + plan.duration_ms);
        let headline = say!(v, { "Silence " (scope) " until " (until) }, { "静默" (scope) "，直到 " (until) });
        let count = covered(&visibility::view(v), plan.rule.as_deref(), &plan.pattern, &SilenceFilter::default());
        let count = v.counted(count, "firing alarm", "个正在触发的告警");
        let span = language(v).span(plan.duration_ms);
        let tone = if plan.rule.is_none() && plan.pattern == "*" { Tone::Bad } else { Tone::Warn };
        let withheld = tr!(
            v,
            "For {span}, new alarms that match notify nobody. Those that still fire afterwards notify then.",
            "{span}内，匹配的新告警不会发出通知；届时仍在触发的告警会补发通知。"
        );

        Ok(preview_of(v, &settings, SettingsChange::Silence(plan), headline)?
            .effect(Tone::Plain, v.t("now", "当前"), tr!(v, "The silence covers {count}.", "该静默覆盖 {count}。"))
            .effect(tone, v.t("withheld", "暂不通知"), withheld)
            .undo(v.t("A silence can be ended at any time.", "静默可随时结束。"))
            .button(tr!(v, "Silence for {span}", "静默 {span}")))
    }

    async fn apply(v: &Visit, change: SettingsChange) -> PageResult<Done> {
        apply_change(v, change, v.t("The silence has started.", "静默已开始。")).await
    }
}

pub struct Unsilence;

impl Action for Unsilence {
    const PATH: &str = "/alarms/unsilence";
    const NAME: &str = "alarm.unsilence";
    type Plan = SettingsChange;

    async fn preview(v: &Visit) -> PageResult<Preview<SettingsChange>> {
        let settings = fresh_settings(v).await?;
        let id = v.parsed::<u64>("id")?.unwrap_or_default();
        let silence = settings.active_silences(v.now_ms).find(|silence| silence.id == id);
        let AlarmSilence { rule, pattern, until_ms, .. } =
            silence.ok_or_else(|| refused(v, AlarmRefusal::NoSilence(id)))?;
        let scope = scope(v, rule.as_deref(), pattern);
        let headline = say!(v, { "End the silence of "(scope) }, { "结束静默："(scope) });
        let others = Vec::from_iter(settings.silences.iter().filter(|other| other.id != id).cloned());
        let count = covered(&visibility::view(v), rule.as_deref(), pattern, &SilenceFilter::new(&others, v.now_ms));
        let tone = if count > 0 { Tone::Warn } else { Tone::Plain };
        let count = v.counted(count, "firing alarm", "个正在触发的告警");
        let effect = tr!(
            v,
            "It covers {count} that no other silence does. Their withheld notifications are sent.",
            "它覆盖 {count}（不含其他静默也覆盖的），其被暂缓的通知将会发出。"
        );
        let left = duration_text((until_ms - v.now_ms + 59_999) / 60_000 * 60_000);
        Ok(preview_of(v, &settings, SettingsChange::Unsilence(id), headline)?
            .effect(tone, v.t("now", "当前"), effect)
            .undo(tr!(v, "Add the silence again for {left}.", "重新添加时长为 {left} 的静默即可。"))
            .button(v.t("End the silence", "结束静默")))
    }

    async fn apply(v: &Visit, change: SettingsChange) -> PageResult<Done> {
        apply_change(v, change, v.t("The silence has ended.", "静默已结束。")).await
    }
}
