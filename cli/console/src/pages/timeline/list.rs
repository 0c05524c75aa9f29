//! The timeline page: metadata changes, newest first, with filters, pagination and a marker where the retained history
//! begins.

use std::collections::VecDeque;

use odradek_client::text::names::NamePattern;
use odradek_operations::changes::{CachedChange, ChangeCache, concerns};
use odradek_operations::undo::UNDO_WINDOW_MS;
use odradek_proto::admin::{Change, ChangeKind};

use super::feed::{self, FeedStatus};
use super::{PAGE_WAIT_MAX, undo_link, words};
use crate::prelude::*;

const INCIDENTS_MAX: usize = 8;
const ENTRIES_PER_PAGE: usize = 50;
/// How many changes of one entry the timeline lists. `ALONE_MAX` applies instead when only that entry is shown.
const LISTED_MAX: usize = 4;
const ALONE_MAX: usize = 1_000;

/// One entry of the timeline: the changes that share a metadata offset, because one controller operation made them.
pub struct TimelineEntry {
    /// The entry's first changes, at least one. `more` counts the rest.
    changes: VecDeque<Change>,
    more: usize,
}

impl TimelineEntry {
    /// Groups `changes`, which must be ordered newest first, into entries that keep at most `shown_max` changes each.
    pub fn group(changes: impl Iterator<Item = Change>, shown_max: usize) -> impl Iterator<Item = Self> {
        let mut changes = changes.peekable();
        std::iter::from_fn(move || {
            let mut entry = Self { changes: VecDeque::from([changes.next()?]), more: 0 };
            while let Some(earlier) = changes.next_if(|next| next.offset == entry.changes[0].offset) {
                entry.changes.push_front(earlier);
                entry.more += entry.changes.len().saturating_sub(shown_max);
                entry.changes.truncate(shown_max);
            }
            Some(entry)
        })
    }

    fn first(&self) -> &Change {
        &self.changes[0]
    }

    fn undo(&self, v: &Visit) -> Option<Html> {
        let is_recent = v.now_ms - self.first().timestamp_ms <= UNDO_WINDOW_MS;
        let is_offered = is_recent && !v.console.is_read_only && self.changes.iter().any(|change| change.reversible);
        is_offered.then(|| undo_link(v, self.first().offset))
    }

    /// Renders an "and N more" link to all changes of this entry, if some are not shown.
    fn rest(&self, v: &Visit) -> Html {
        let url = links::timeline().with("change", self.first().offset);
        let more = v.number(self.more);
        html! { @if self.more > 0 { a href=(url) { (tr!(v, "and {more} more", "另有 {more} 项")) } } }
    }

    /// Renders the entry as a single line, for embedding in other pages.
    pub fn brief(&self, v: &Visit) -> Html {
        html! {
            li {
                span .soft { (v.time(self.first().timestamp_ms)) }
                span {
                    (words::of(v, self.first())) " " (self.rest(v))
                    @if let Some(undo) = self.undo(v) { " · " (undo) }
                }
                span .soft { (words::author(v, self.first().author.as_ref(), false)) }
            }
        }
    }

    fn full(&self, v: &Visit) -> Html {
        let Change { offset, timestamp_ms, author, .. } = self.first();
        html! {
            li {
                span .soft { (v.time(*timestamp_ms)) }
                div {
                    @for change in &self.changes { div { (words::of(v, change)) } }
                    div { (self.rest(v)) }
                    div .soft {
                        (words::author(v, author.as_ref(), true))
                        @if let Some(undo) = self.undo(v) { " · " (undo) }
                    }
                }
                span .soft { (tr!(v, "change {offset}", "变更 {offset}")) }
            }
        }
    }
}

/// The filter that the user has set on the timeline.
struct TimelineFilter<'a> {
    kind: &'a str,
    subject: &'a str,
    pattern: Option<NamePattern>,
    since_ms: Option<i64>,
    until_ms: Option<i64>,
    /// Selects only changes with a lower metadata offset. Used for pagination.
    before: Option<i64>,
    /// Selects only the changes at this metadata offset.
    change: Option<i64>,
}

impl<'a> TimelineFilter<'a> {
    fn read(v: &'a Visit) -> PageResult<Self> {
        let time = |name: &'static str| match v.param(name).trim() {
            "" => Ok(None),
            _ => v.time_param(name).map(Some),
        };
        let subject = v.param("subject");
        let since_ms = time("since")?;
        let until_ms = time("until")?;
        if since_ms.zip(until_ms).is_some_and(|(since, until)| until < since) {
            return Err(PageError::field("until", v.t("The end lies before the start.", "结束时间早于开始时间。")));
        }
        let pattern = NamePattern::parse(subject.trim()).map_err(|error| PageError::field("subject", error.message))?;
        let before = v.parsed("before")?;
        let change = v.parsed("change")?;
        Ok(Self { kind: v.param("kind"), subject, pattern, since_ms, until_ms, before, change })
    }

    fn is_set(&self) -> bool {
        !self.kind.is_empty() || !self.subject.is_empty() || self.since_ms.or(self.until_ms).or(self.change).is_some()
    }

    fn select<'c>(&self, cache: &'c ChangeCache) -> impl Iterator<Item = Change> + use<'a, 'c, '_> {
        let is_in_range = |change: &&CachedChange| {
            (self.since_ms.unwrap_or(i64::MIN)..=self.until_ms.unwrap_or(i64::MAX)).contains(&change.timestamp_ms)
                && self.before.is_none_or(|before| change.offset < before)
                && self.change.is_none_or(|only| change.offset == only)
        };
        cache.newest_first().filter(is_in_range).map(CachedChange::decode).filter(|change| self.matches(change))
    }

    fn matches(&self, change: &Change) -> bool {
        use ChangeKind::*;
        let is_of_kind = match self.kind {
            "requested" => change.author.is_some(),
            "settings" => matches!(change.kind(), ConfigChanged | FeatureChanged),
            "topics" => matches!(change.kind(), TopicCreated | TopicDeleted | PartitionsAdded),
            "partitions" => change.kind() == PartitionsChanged,
            "brokers" => matches!(change.kind(), BrokerRegistered | BrokerChanged | BrokerUnregistered),
            "resets" => change.kind() == OffsetsReset,
            "access" => {
                matches!(change.kind(), AclCreated | AclDeleted | CredentialChanged | QuotaChanged | TokenChanged)
            }
            _ => true,
        };
        let is_named = |name: &str| {
            name == self.subject
                || name == self.subject.trim()
                || self.pattern.as_ref().is_some_and(|one| one.matches(name))
        };
        is_of_kind && (self.subject.is_empty() || concerns(change, is_named))
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let reading = feed::read(v, PAGE_WAIT_MAX).await;
    let title = v.t("Timeline", "时间线");
    if reading.status == FeedStatus::Unsupported {
        let lead = v.t(
            "The timeline, and undoing changes, need Odradek controllers.",
            "时间线和撤销变更需要 Odradek 的控制器。",
        );
        return Ok(Page::new(title, v.t("Apache Kafka keeps no history of changes", "Apache Kafka 不保存变更历史"))
            .lead(lead)
            .body(super::incidents(v, ENTRIES_PER_PAGE)));
    }

    let filter = match TimelineFilter::read(v) {
        Ok(filter) => filter,
        Err(error) => {
            let page = Page::new(title, v.t("The filter is not valid", "筛选条件无效"));
            return Ok(page.body(filters(&v.with_error(error.clone()))).with_error(&error));
        }
    };

    let shown_max = if filter.change.is_some() { ALONE_MAX } else { LISTED_MAX };
    let entries = TimelineEntry::group(filter.select(&reading.cache), shown_max);
    let mut entries: Vec<_> = entries.take(ENTRIES_PER_PAGE + 1).collect();
    let has_older = entries.drain(ENTRIES_PER_PAGE.min(entries.len())..).count() > 0;
    let older = entries.last().filter(|_| has_older).map(|last| v.url().with("before", last.first().offset));

    let lead = v.t(
        "Every metadata change, whichever tool made it. Config changes and offset resets can be undone for 7 days.",
        "集群元数据的每一次变更，无论由哪个工具发起。配置和位移重置可在 7 天内撤销。",
    );
    Ok(Page::new(title, headline(v, &filter, entries.first(), &reading.status)).lead(lead).body(html! {
        @if let Some(problem) = reading.status.sentence(v) { (ui::notice(Tone::Warn, ui::message(problem))) }
        @if !filter.is_set() && filter.before.is_none() { (super::incidents(v, INCIDENTS_MAX)) }
        (filters(v))
        (super::unlisted(v))
        (list(v, &entries, gap(&reading.cache, &filter), has_older))
        p {
            @if filter.before.is_some() { (ui::button(&v.url().without("before"), v.t("Newest", "最新"))) " " }
            @if let Some(older) = older { (ui::button(&older, v.t("Older", "更早"))) }
        }
    }))
}

fn headline(v: &Visit, filter: &TimelineFilter<'_>, newest: Option<&TimelineEntry>, status: &FeedStatus) -> String {
    match newest.map(|entry| entry.first().timestamp_ms) {
        None if *status != FeedStatus::Current => v.t("The history cannot be read", "无法读取变更历史").to_owned(),
        None => v.t("No change matches", "没有匹配的变更").to_owned(),
        Some(at_ms) => {
            let ago = v.ago(at_ms);
            let time = v.time_text(at_ms);
            match (filter.before, filter.is_set()) {
                (Some(_), _) => tr!(v, "Changes up to {time}", "截至 {time} 的变更"),
                (None, true) => tr!(v, "The last such change was {ago}", "最近一次此类变更：{ago}"),
                (None, false) => tr!(v, "The cluster last changed {ago}", "集群最近一次变更：{ago}"),
            }
        }
    }
}

/// Returns the time before which the history may be incomplete, if the filter's time range reaches back that far.
fn gap(cache: &ChangeCache, filter: &TimelineFilter<'_>) -> Option<i64> {
    Some(cache.complete_since_ms).filter(|until_ms| *until_ms > filter.since_ms.unwrap_or(0))
}

/// Renders the entries, with a marker at `gap_ms`, before which the history is incomplete. Requested and automatic
/// changes are retained separately, so some entries may be older than the marker.
fn list(v: &Visit, entries: &[TimelineEntry], gap_ms: Option<i64>, has_older: bool) -> Html {
    let complete = entries.iter().take_while(|entry| Some(entry.first().timestamp_ms) > gap_ms).count();
    let (newer, older) = entries.split_at(complete);
    let gap_ms = gap_ms.filter(|_| !older.is_empty() || !has_older);
    let gap = v.t(
        "Changes up to this time may be missing: the controllers keep a limited history.",
        "此时间之前的变更可能缺失：控制器只保留有限的历史。",
    );
    html! {
        @if !entries.is_empty() || gap_ms.is_some() {
            ul .timeline {
                @for entry in newer { (entry.full(v)) }
                @if let Some(until_ms) = gap_ms {
                    li { span .soft { (v.time(until_ms)) } span .warn { (gap) } }
                }
                @for entry in older { (entry.full(v)) }
            }
        }
    }
}

fn filters(v: &Visit) -> Html {
    let kinds = [
        ("", v.t("All", "全部")),
        ("requested", v.t("Made by a person or tool", "由人或工具发起的")),
        ("settings", v.t("Settings", "配置")),
        ("topics", v.t("Topics", "主题")),
        ("partitions", v.t("Leaders, ISRs and replicas", "Leader、ISR 与副本")),
        ("brokers", v.t("Brokers", "Broker")),
        ("resets", v.t("Offset resets", "位移重置")),
        ("access", v.t("Users, ACLs and quotas", "用户、ACL 与配额")),
    ];
    let fields = html! {
        (Field::text(v, "subject", v.t("Topic, group, broker or user", "主题、消费组、broker 或用户"))
            .placeholder("orders, test-*, broker/2").grow())
        (Field::select(v, "kind", v.t("Kind", "类别"), kinds))
        (Field::text(v, "since", v.t("From", "从")).placeholder("-2h"))
        (Field::text(v, "until", v.t("Until", "到")).placeholder("2026-01-31 12:00"))
        (Field::zone(v))
        (ui::submit(v.t("Filter", "筛选")))
    };
    ui::filters(&links::timeline(), fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_keeps_the_first_changes_of_its_offset() {
        let change = |(offset, name): (i64, &str)| Change { offset, config: name.to_owned(), ..Default::default() };
        let newest_first = [(9, "z"), (7, "d"), (7, "c"), (7, "b"), (7, "a"), (3, "y")].into_iter().map(change);
        let entries = TimelineEntry::group(newest_first, 2)
            .map(|entry| (String::from_iter(entry.changes.into_iter().map(|change| change.config)), entry.more));
        assert_eq!(Vec::from_iter(entries), [("z".to_owned(), 0), ("ab".to_owned(), 2), ("y".to_owned(), 0)]);
    }
}
