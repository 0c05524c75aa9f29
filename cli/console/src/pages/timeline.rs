//! The timeline: the history of metadata changes, and the action that undoes one. Other pages embed parts of it with
//! [`recent`] and [`events`].

mod feed;
mod list;
mod marks;
mod undo;
mod words;

use std::time::Duration;

use odradek_operations::changes::{CachedChange, ChangeCache, is_churn};
use odradek_proto::admin::Change;

pub use self::feed::ChangeFeed;
use self::feed::FeedStatus;
use self::list::TimelineEntry;
use self::marks::ChartEvent;
use crate::incidents::{Incident, IncidentKind};
use crate::prelude::*;

/// How long a page that only embeds recent changes waits for the newest ones.
const PART_WAIT_MAX: Duration = Duration::from_millis(300);
/// How long a page that depends on the change history, such as the timeline, waits for the newest changes.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(6);

pub fn routes(routes: &mut Routes) {
    routes.page("/timeline", list::show);
    routes.action::<undo::TakeBack>();
}

/// Selects the metadata changes of one topic, group or broker, or all changes.
#[derive(Clone, Copy, Debug)]
pub enum ChangeSubject<'a> {
    All,
    Topic(&'a str),
    Group(&'a str),
    Broker(i32),
}

impl ChangeSubject<'_> {
    fn resource(self) -> String {
        match self {
            Self::All => String::new(),
            Self::Topic(name) => format!("topic/{name}"),
            Self::Group(name) => format!("group/{name}"),
            Self::Broker(id) => format!("broker/{id}"),
        }
    }

    /// Returns the subject's changes, newest first. A cheap text check comes first, so that unrelated changes are not
    /// decoded.
    fn changes(self, cache: &ChangeCache) -> impl Iterator<Item = &CachedChange> {
        let resource = self.resource();
        let is_own = move |change: Change| match self {
            Self::Topic(name) => change.resource == resource || change.topics.iter().any(|topic| topic == name),
            Self::Broker(_) => change.resource == resource || change.resource == "brokers",
            Self::All | Self::Group(_) => change.resource == resource,
        };
        cache.newest_first().filter(move |cached| match self {
            Self::All => true,
            Self::Topic(name) | Self::Group(name) => cached.may_mention(name) && is_own(cached.decode()),
            Self::Broker(_) => cached.may_mention("broker") && is_own(cached.decode()),
        })
    }
}

/// Returns the URL of the timeline, filtered to one subject.
pub fn link(subject: ChangeSubject<'_>) -> Url {
    links::timeline().with_some("subject", Some(subject.resource()).filter(|resource| !resource.is_empty()))
}

/// Renders a link to the preview for undoing a change, or nothing if the console is read-only.
pub fn undo_link(v: &Visit, change: i64) -> Html {
    let url = Url::new(undo::TakeBack::PATH).with("change", change);
    html! { @if !v.console.is_read_only { a href=(url) { (v.t("Undo…", "撤销…")) } } }
}

/// Returns true if the controllers' change history can be read, which shows that new changes are being recorded.
pub async fn is_recorded(v: &Visit) -> bool {
    feed::read(v, PAGE_WAIT_MAX).await.status == FeedStatus::Current
}

/// Renders the subject's latest changes as a list, or a sentence that explains their absence. For `ChangeSubject::All`,
/// the cluster's automatic leader and ISR changes are left out.
pub async fn recent(v: &Visit, subject: ChangeSubject<'_>, limit: usize) -> Html {
    let reading = feed::read(v, PART_WAIT_MAX).await;
    let changes = subject.changes(&reading.cache).map(CachedChange::decode);
    let changes = changes.filter(|change| !(matches!(subject, ChangeSubject::All) && is_churn(change)));
    let entries: Vec<_> = TimelineEntry::group(changes, 1).take(limit).collect();
    let nothing = || v.t("No change is recorded.", "没有变更记录。").to_owned();
    let note = reading.status.sentence(v).or_else(|| entries.is_empty().then(nothing));
    html! {
        @if !entries.is_empty() { ul .timeline { @for entry in &entries { (entry.brief(v)) } } }
        @if let Some(note) = note { p .soft { (ui::message(note)) } }
        @if matches!(subject, ChangeSubject::Group(_) | ChangeSubject::Topic(_)) { (unlisted(v)) }
    }
}

/// Names the changes that bypass the metadata, so that their absence is not taken as proof.
fn unlisted(v: &Reader) -> Html {
    let text = v.t(
        "Not listed: deletions of records, groups and offsets, and offset resets by other tools. The brokers log who asked for them.",
        "未列出：记录、消费组和位移的删除，以及其他工具执行的位移重置。发起者见 Broker 的日志。",
    );
    html! { p .soft { (text) } }
}

/// Returns the metadata changes and incidents in a time range, as `(time, description)` markers for a chart.
pub async fn events(v: &Visit, subject: ChangeSubject<'_>, from_ms: i64, to_ms: i64) -> Vec<(i64, String)> {
    let reading = feed::read(v, PART_WAIT_MAX).await;
    let changes = subject.changes(&reading.cache).filter(|change| (from_ms..=to_ms).contains(&change.timestamp_ms));
    let mut events: Vec<_> =
        changes.map(|change| (change.timestamp_ms, ChartEvent::Change(Box::new(change.decode())))).collect();
    events.reverse();
    let is_shown = |incident: &Incident| match (subject, incident.kind) {
        (ChangeSubject::Broker(own), IncidentKind::BrokerLost(id)) if own != id => false,
        _ => (from_ms..=to_ms).contains(&incident.at_ms),
    };
    events.extend(visible_incidents(v).filter(is_shown).map(|one| (one.at_ms, ChartEvent::Incident(one.kind))));
    marks::of(v, events, to_ms.saturating_sub(from_ms))
}

/// Renders a section with the latest incidents, or nothing if there are none.
pub fn incidents(v: &Visit, limit: usize) -> Html {
    let mut incidents = visible_incidents(v).take(limit).peekable();
    if incidents.peek().is_none() {
        return html! {};
    }
    let list = html! {
        ul .timeline {
            @for Incident { at_ms, kind } in incidents {
                li { span .soft { (v.time(at_ms)) } span { (words::of_incident(v, kind)) } }
            }
        }
    };
    ui::section(v.t("What the console saw", "控制台观察到的事件"), "", list)
}

fn visible_incidents(v: &Visit) -> impl Iterator<Item = Incident> {
    v.rights().may_describe.then(|| v.console.incidents.newest_first()).into_iter().flatten()
}
