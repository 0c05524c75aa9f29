//! Filters the alarms down to those that one user may see. Alarms are evaluated with the console's own account, for all
//! topics.
//!
//! A user who may not describe every topic sees no alarms of the hidden topics, and no alarms of groups, because a
//! group's lag may be in any topic. Rules and silences whose pattern is not `*` and matches only hidden names are
//! removed too.

use std::sync::Arc;

use crate::alarms::AlarmsView;
use crate::alarms::rule::{AlarmRule, SubjectFilter, SubjectKind};
use crate::prelude::*;

pub fn view(v: &Visit) -> AlarmsView {
    let mut view = v.console.alarms.view();
    if !v.rights().sees_all_topics {
        let snapshot = v.console.watcher.snapshot();
        restrict(&mut view, &Vec::from_iter(snapshot.topics.iter().map(|topic| topic.name.as_str())));
    }
    view
}

/// Renders a notice that some alarms may be hidden, if the user cannot see all topics.
pub fn notice(v: &Visit) -> Html {
    let text = v.t(
        "Alarms of groups, and of topics that your user may not describe, are hidden. They need the permission `DESCRIBE` on \
         all topics.",
        "消费组的告警，以及你的用户无权查看的主题的告警，已被隐藏。查看它们需要所有主题的 `DESCRIBE` 权限。",
    );
    html! { @if !v.rights().sees_all_topics { (ui::notice(Tone::Plain, ui::message(text))) } }
}

/// Removes from `view` everything that a user who can see only `topics` must not see. `topics` must be sorted.
fn restrict(view: &mut AlarmsView, topics: &[&str]) {
    let is_visible = |kind, name: &str| match kind {
        SubjectKind::Topic => topics.binary_search(&name).is_ok(),
        SubjectKind::Group => false,
        SubjectKind::Cluster
        | SubjectKind::Broker
        | SubjectKind::Controller
        | SubjectKind::Node
        | SubjectKind::Mirror
        | SubjectKind::Disk => true,
    };
    let is_shown = |rule: &AlarmRule| match rule.kind.subject() {
        _ if rule.pattern == "*" => true,
        SubjectKind::Topic => matches_any(&rule.pattern, topics.iter().copied()),
        kind => is_visible(kind, &rule.pattern),
    };

    let state = &mut view.state;
    state.engine.rules.retain(|_, known| is_shown(&known.rule));
    for known in state.engine.rules.values_mut() {
        let kind = known.rule.kind;
        known.alarms.retain(|_, alarm| is_visible(kind.subject_named(&alarm.name), &alarm.name));
    }

    state.history.retain_mut(|event| {
        let kind = event.rule.kind;
        if matches!(kind.subject(), SubjectKind::Topic | SubjectKind::Group) {
            event.subjects.retain(|subject| is_visible(kind.subject_named(&subject.name), &subject.name));
            event.count = event.subjects.len();
        }
        event.count > 0 && is_shown(&event.rule)
    });

    let settings = Arc::make_mut(&mut view.settings);
    settings.rules.retain(is_shown);
    settings.silences.retain(|silence| {
        let alarms = state.engine.alarms().map(|(_, alarm)| alarm.name.as_str());
        silence.rule.as_ref().is_none_or(|name| settings.rules.iter().any(|rule| rule.name == *name))
            && (silence.pattern == "*" || matches_any(&silence.pattern, alarms.chain(topics.iter().copied())))
    });
}

fn matches_any<'a>(pattern: &str, mut names: impl Iterator<Item = &'a str>) -> bool {
    let filter = SubjectFilter::new(pattern);
    names.any(|name| filter.matches(name))
}
