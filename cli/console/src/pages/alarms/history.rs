//! The alarm history: the latest events on the alarms page, and all events on a separate page.

use super::*;
use crate::alarms::engine::{AlarmChange, AlarmEvent};
use crate::alarms::state::HISTORY_MAX;

pub const PATH: &str = "/alarms/history";
const RECENT_EVENTS: usize = 8;

pub fn section(v: &Visit, view: &AlarmsView) -> Html {
    let history = &view.state.history;
    let all = html! { @if history.len() > RECENT_EVENTS { a href=(Url::new(PATH)) { (v.t("Show all", "显示全部")) } } };
    ui::section(v.t("History", "历史"), all, table(v, history.iter().take(RECENT_EVENTS)))
}

pub async fn show(v: &Visit) -> PageResult {
    let history = visibility::view(v).state.history;
    let headline = match history.iter().find(|event| event.change == AlarmChange::Firing) {
        Some(event) => {
            let ago = v.ago(event.at_ms);
            tr!(v, "The last alarm fired {ago}", "最近一次告警触发于 {ago}")
        }
        None => v.t("No alarm has fired", "尚无告警触发").to_owned(),
    };
    let lead = tr!(v, "The history keeps the last {HISTORY_MAX} events.", "历史记录保留最近 {HISTORY_MAX} 个事件。");
    Ok(Page::new(v.t("Alarm history", "告警历史"), headline).lead(lead).body(html! {
        (visibility::notice(v))
        (table(v, history.iter()))
    }))
}

fn table<'a>(v: &'a Visit, events: impl Iterator<Item = &'a AlarmEvent>) -> Html {
    let change = |event: &AlarmEvent| {
        let is_loud = event.change == AlarmChange::Firing && !event.is_silenced;
        html! {
            (ui::tag(if is_loud { tone(event.rule.level) } else { Tone::Plain }, language(v).change(event.change)))
            @if event.is_silenced { " " span.soft { (v.t("silenced", "已静默")) } }
        }
    };
    let lasted = |event: &AlarmEvent| match event.change {
        AlarmChange::Firing => String::new(),
        _ => language(v).measured_span(event.at_ms - event.since_ms),
    };
    Table::new(v, v.t("History", "历史"), events)
        .text(v.t("Time", "时间"), |event| v.time(event.at_ms))
        .text(v.t("Event", "事件"), change)
        .text(v.t("Rule", "规则"), |event| event.rule.name.clone())
        .prose(v.t("Concerns", "对象"), |event| subjects(v, event))
        .number(v.t("Lasted", "持续"), lasted)
        .prefix("history")
        .empty(v.t("No alarm has fired.", "尚无告警触发。"))
        .render()
}

fn subjects(v: &Visit, event: &AlarmEvent) -> Html {
    let kind = event.rule.kind;
    let more = event.count.saturating_sub(SUBJECTS_SHOWN);
    html! {
        @for (position, one) in event.subjects.iter().take(SUBJECTS_SHOWN).enumerate() {
            @if position > 0 { br; }
            @if event.change == AlarmChange::Firing {
                (subject_state(v, kind, &one.name, one.value))
            } @else {
                (subject(v, kind, &one.name))
            }
        }
        @if more > 0 {
            @let more = v.number(more);
            br; span.soft { (tr!(v, "and {more} more", "另有 {more} 个")) }
        }
    }
}
