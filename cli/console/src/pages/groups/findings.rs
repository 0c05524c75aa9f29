//! The groups' contribution to the overview page: clauses for its headline, and entries for its "Needs attention" list.

use odradek_operations::insight::group_findings::GroupTrouble;

use super::reasons::{predicate, why};
use crate::prelude::*;
use crate::watch::ClusterSnapshot;

/// Returns the headline clauses for groups that have lost records or whose lag is unknown. Lagging groups get their
/// clause elsewhere.
pub fn clauses(v: &Reader, snapshot: &ClusterSnapshot) -> Vec<String> {
    let clause = |trouble, english, chinese| {
        let count = snapshot.groups.iter().filter(|group| group.trouble == Some(trouble)).count();
        (count > 0).then(|| v.counted(count, english, chinese))
    };
    let lost = clause(GroupTrouble::Lost, "group has lost records|groups have lost records", "个消费组丢失了记录");
    let unknown = clause(GroupTrouble::Unknown, "group may be lagging|groups may be lagging", "个消费组可能落后");
    lost.into_iter().chain(unknown).collect()
}

pub fn tag(v: &Reader, trouble: GroupTrouble) -> (Tone, &'static str) {
    match trouble {
        GroupTrouble::Lost => (Tone::Bad, v.t("lost", "丢失")),
        GroupTrouble::Late => (Tone::Bad, v.t("late", "落后")),
        GroupTrouble::Unknown => (Tone::Warn, v.t("unknown", "未知")),
    }
}

pub fn concern(v: &Reader, snapshot: &ClusterSnapshot, name: &str, trouble: GroupTrouble) -> Option<Html> {
    let lag = &snapshot.group(name)?.lag;
    let group = ui::group(name);
    let headline = match lag.topic.as_deref().filter(|_| trouble == GroupTrouble::Late && lag.age.is_exact()) {
        Some(topic) => {
            let span = v.span_words(lag.age.min_ms);
            let topic = ui::topic(topic);
            say!(v, { (group) " is " (span) " behind on " (topic) }, { (group) " 在 " (topic) " 上落后 " (span) })
        }
        None => html! { (group) " " (predicate(v, lag)) },
    };
    let (tone, tag) = tag(v, trouble);
    let next = ui::button(&links::group(name), v.t("See why", "查看原因"));
    Some(ui::concern(tone, tag, headline, ui::text_up_to(why(v, lag), 500), next))
}

pub fn more_concern(v: &Reader, snapshot: &ClusterSnapshot, count: usize, trouble: GroupTrouble) -> Html {
    let span = v.exact_span_words(snapshot.late_ms.unsigned_abs());
    let groups = |english| v.counted(count, english, "个消费组");
    let headline = match trouble {
        GroupTrouble::Lost => {
            let count = groups("more group has|more groups have");
            tr!(v, "{count} lost records", "另有 {count}丢失了记录")
        }
        GroupTrouble::Late => {
            let count = groups("more group is|more groups are");
            tr!(v, "{count} at least {span} behind", "另有 {count}落后至少 {span}")
        }
        GroupTrouble::Unknown => {
            let count = groups("more group");
            tr!(v, "{count} may be lagging", "另有 {count}可能落后")
        }
    };
    let (tone, tag) = tag(v, trouble);
    ui::concern(tone, tag, headline, "", ui::button(&links::groups(), v.t("Groups", "消费组")))
}
