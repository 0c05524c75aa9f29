//! `odradek changes` shows the history of metadata changes, which it fetches from the controllers.

use odradek_client::error::ClientError;
use odradek_client::text::names::NamePattern;
use odradek_client::text::time;
use odradek_operations::changes::{concerns, is_churn};
use odradek_proto::admin::{Change, ChangeAuthor, ListChangesRequest};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted, number};
use serde::Serialize;

use super::Context;
use crate::args::ChangesArgs;

/// The changes that go to brokers, and so never appear in the history.
const NOT_LISTED: &str = "not listed: deletions of records, groups and offsets, and offset resets by other tools; the brokers log who \
                          asked for them (admin.destructive, admin.offsets_set)";

#[derive(Serialize)]
struct ChangesReport {
    since_ms: i64,
    /// Changes before this time may be missing, because the history no longer has them. `None` if the list is complete.
    complete_since_ms: Option<i64>,
    /// The number of automatic leader and ISR changes that were omitted because `--all` was not given.
    left_out: usize,
    /// Says which kinds of changes the history never has.
    not_listed: &'static str,
    /// The changes, oldest first.
    changes: Vec<ChangeEntry>,
}

#[derive(Serialize)]
struct ChangeEntry {
    at_ms: i64,
    at: String,
    offset: i64,
    kind: String,
    resource: Option<String>,
    summary: String,
    topics: Vec<String>,
    config: Option<String>,
    old_value: Option<String>,
    new_value: Option<String>,
    /// The user who made the change. `None` if the cluster made it automatically, or if release 0.1.0 recorded it.
    author: Option<AuthorEntry>,
}

#[derive(Serialize)]
pub(super) struct AuthorEntry {
    user: String,
    client_id: String,
    address: String,
    tool: String,
}

impl From<ChangeAuthor> for AuthorEntry {
    fn from(ChangeAuthor { user, client_id, address, tool }: ChangeAuthor) -> Self {
        Self { user, client_id, address, tool }
    }
}

impl AuthorEntry {
    pub(super) fn name(&self) -> String {
        format!("{}@{}", odradek_operations::changes::author_name(&self.user, &self.client_id), self.address)
    }
}

impl From<Change> for ChangeEntry {
    fn from(change: Change) -> Self {
        let some = |text: String| (!text.is_empty()).then_some(text);
        Self {
            at_ms: change.timestamp_ms,
            at: time::format(change.timestamp_ms),
            offset: change.offset,
            kind: change.kind().as_str_name().to_lowercase(),
            resource: some(change.resource),
            summary: change.summary,
            topics: change.topics,
            config: some(change.config),
            old_value: change.old_value,
            new_value: change.new_value,
            author: change.author.map(Into::into),
        }
    }
}

pub async fn execute(context: &Context, ChangesArgs { of, since, until, all }: ChangesArgs) -> Result<(), ClientError> {
    let until = until.unwrap_or(i64::MAX);
    if until < since {
        return Err(ClientError::usage(format!(
            "--until is before --since, {}; give an earlier --since",
            time::both(since)
        )));
    }

    let of = of.unwrap_or_else(|| "*".to_owned());
    let pattern = NamePattern::parse(&of)?;
    let is_named = |name: &str| name == of || pattern.as_ref().is_some_and(|pattern| pattern.matches(name));

    let mut admin = context.controllers("changes").await?;
    let mut report = ChangesReport {
        since_ms: since,
        complete_since_ms: None,
        left_out: 0,
        not_listed: NOT_LISTED,
        changes: Vec::new(),
    };
    let mut next = Some(0);
    while let Some(after_offset) = next {
        admin.renew();
        let page =
            admin.call("changes", ListChangesRequest { since_ms: since, after_offset, ..Default::default() }).await?;
        next = page.changes.last().filter(|last| page.more && last.timestamp_ms <= until).map(|last| last.offset);
        report.complete_since_ms = Some(page.complete_since_ms).filter(|complete| *complete > since);
        for change in page.changes.into_iter().filter(|one| one.timestamp_ms <= until && concerns(one, is_named)) {
            if !all && is_churn(&change) {
                report.left_out += 1;
            } else {
                report.changes.push(change.into())
            }
        }
    }

    output::print(context.output, &report, |report| page(report, context.output))
}

fn page(report: &ChangesReport, format: OutputFormat) -> Page {
    let row = |one: &ChangeEntry| {
        let by = one.author.as_ref().map(AuthorEntry::name);
        let at = if format == OutputFormat::Tsv { one.at.clone() } else { time::local(one.at_ms) };
        let tool = one.author.as_ref().map(|by| &by.tool).filter(|tool| !tool.is_empty());
        [at, number(by), number(tool), one.summary.clone()]
    };
    let table = Table::new(&["TIME", "BY", "TOOL", "CHANGE"], report.changes.iter().map(row));
    let left_out = (report.left_out > 0).then(|| counted(report.left_out, "automatic change"));
    Page::of(format!("since {}", time::both(report.since_ms)))
        .lines(report.complete_since_ms.map(|time| format!("changes before {} are no longer kept", time::both(time))))
        .table(table.optional(&["TOOL"]).if_empty("no changes of the metadata"))
        .lines(left_out.map(|changes| format!("and {changes} of leaders and ISRs (--all)")))
        .line(report.not_listed)
}
