//! `odradek group reset-offsets` and `delete-offsets`: change and delete committed offsets.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::Path;

use odradek_client::error::{ClientError, MissingName};
use odradek_client::text::input::read_text_or_stdin;
use odradek_common::TopicPartition;
use odradek_operations::backlog::{Backlog, UnfinishedCounts};
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::groups::OffsetLoss;
use odradek_operations::insight::span;
use odradek_operations::reset::{SHARE_RESET_NOTE, commit_without_member, reset_offsets};
use odradek_proto::admin::{
    DeleteOffsetsRequest, GroupOffset, OffsetReset, ResetKind, ResetOffset, ResetOffsetsResponse, TopicPartitions,
};
use odradek_terminal::output::{self, OutputFormat, Page, Table, id};
use serde::Serialize;

use super::super::{Context, question};
use super::{csv, number};
use crate::args::{GroupSelection, LossFlags, PartitionSelection, ResetOffsetsArgs, ResetTarget};

const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

// ---------------------------------------------------------------- reset

#[derive(Serialize)]
struct ResetReport {
    group: String,
    /// False if the reset was only planned, selected no partition, or failed for any partition.
    executed: bool,
    /// True if the group did not exist before the reset.
    is_new: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_share: bool,
    /// The change number that `odradek undo` takes to revert this reset. `None` unless a controller has recorded the
    /// reset.
    change_offset: Option<i64>,
    /// The unfinished records that a share group would skip, because they lie before the new offsets. Only set in a
    /// preview.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<UnfinishedCounts>,
    offsets: Vec<ResetEntry>,
}

#[derive(Serialize)]
struct ResetEntry {
    topic: String,
    partition: i32,
    old_offset: Option<i64>,
    new_offset: Option<i64>,
    /// The offset that was requested, if it was outside the log's range and has been clamped.
    asked_offset: Option<i64>,
    error: Option<String>,
}

impl From<&ResetOffset> for ResetEntry {
    fn from(offset: &ResetOffset) -> Self {
        let error = (!offset.error.is_empty()).then(|| offset.error.clone());
        Self {
            topic: offset.topic.clone(),
            partition: offset.partition,
            old_offset: offset.old_offset,
            new_offset: error.is_none().then_some(offset.new_offset),
            asked_offset: offset.asked_offset,
            error,
        }
    }
}

pub async fn reset(context: &Context, mut command: ResetOffsetsArgs) -> Result<(), ClientError> {
    if command.export && context.output == OutputFormat::Json {
        return Err(ClientError::usage("--export prints CSV; leave out --output json"));
    }
    let groups = std::mem::take(&mut command.groups);
    let names = odradek_operations::cluster::selection::group_names(&mut context.admin()?, &groups.groups).await?;
    // Unless exactly one group was named, CSV files need a group column.
    let is_single = names.len() == 1 && names == groups.groups;
    let task = ResetTask { is_all: groups.all_groups, is_single, plan: plan(context, &command)?, command };
    let one =
        async |admin: &mut ClusterAdmin, group: &str, follows| reset_one(context, admin, &task, group, follows).await;
    super::for_each_group(&mut context.admin()?, GroupSelection { groups: names, ..groups }, one).await
}

/// The reset that is applied to each group.
struct ResetTask {
    is_all: bool,
    is_single: bool,
    plan: ResetPlan,
    command: ResetOffsetsArgs,
}

enum ResetPlan {
    /// The text of the CSV file from `--from-file`, which can list different offsets for each group.
    File(String),
    /// Resets from the command line, which are the same for every group.
    Resets(Vec<OffsetReset>),
}

async fn reset_one(
    context: &Context,
    admin: &mut ClusterAdmin,
    ResetTask { is_all, is_single, plan, command }: &ResetTask,
    group: &str,
    follows: bool,
) -> Result<(), ClientError> {
    let resets = match plan {
        ResetPlan::Resets(resets) => resets.clone(),
        ResetPlan::File(text) => {
            let path = command.to.from_file.as_deref().unwrap_or(Path::new("-")).display();
            let rows = csv::read(text, group, *is_single);
            let rows = rows.map_err(|error| ClientError::failed(format!("{path}: {error}")))?;
            if rows.is_empty() && *is_all {
                return Ok(());
            }
            if rows.is_empty() {
                return Err(ClientError::failed(format!("{path}: the file has no offsets for group {group}")));
            }
            rows.into_iter().map(OffsetReset::from).collect()
        }
    };

    if !command.export || command.execute {
        warn_of_running_job(context, group).await;
    }
    let ResetOffsetsResponse { offsets, is_new, is_share, change_offset, .. } =
        reset_offsets(admin, group, command.share, resets, !command.execute).await?;
    for offset in &offsets {
        if let (Some(asked), true) = (offset.asked_offset, offset.error.is_empty()) {
            output::note(&format!(
                "warning: group {group}: {}-{}: offset {asked} is out of the log's range; {} is the nearest in it",
                offset.topic, offset.partition, offset.new_offset
            ));
        }
    }

    let failed: Vec<&ResetOffset> = offsets.iter().filter(|offset| !offset.error.is_empty()).collect();
    let mut skipped = None;
    if is_share && !is_new && !command.execute && !command.export {
        let new_offset = |at: &TopicPartition| {
            offsets
                .iter()
                .find(|one| one.topic == at.topic && one.partition == at.partition.0)
                .map(|one| one.new_offset)
        };
        skipped = Some(Backlog::count(context, group, new_offset).await);
    }

    let reset = ResetReport {
        skipped,
        executed: command.execute && failed.is_empty() && !offsets.is_empty(),
        is_new,
        is_share,
        change_offset,
        offsets: offsets.iter().map(ResetEntry::from).collect(),
        group: group.to_owned(),
    };
    if !command.export {
        output::print(context.output, &reset, |reset| {
            let time = command.to.to_datetime.map(|time| format!("to {}", odradek_client::text::time::both(time)));
            text(Page::default().lines((!is_single).then(|| format!("group {group}"))).lines(time), reset)
                .apart(follows)
        })?;
    } else if failed.is_empty() {
        let rows = offsets.iter().map(|offset| (offset.topic.as_str(), offset.partition, offset.new_offset));
        output::verbatim(&csv::write((!is_single).then_some(group), rows))?;
    }

    if reset.executed && is_new {
        odradek_transfer::commands::unasked::note_created_group(context, group).await;
    }
    let has_moved = reset.executed && offsets.iter().any(|offset| offset.old_offset != Some(offset.new_offset));
    if has_moved && std::io::stderr().is_terminal() {
        output::note(&match change_offset {
            Some(change) => format!("`odradek undo {change}` reverts this reset, within seven days"),
            None => "`odradek undo` cannot revert this reset: no active controller of Odradek recorded it".to_owned(),
        });
    }

    let Some(first) = failed.first() else { return Ok(()) };
    // A failed partition without a new offset means that nothing was committed. Otherwise the commits themselves
    // failed, and some may have succeeded.
    let what = if failed.iter().any(|offset| offset.new_offset < 0) { "nothing is reset" } else { "not all is reset" };
    let others = match failed.len() {
        1 => String::new(),
        count => format!("; so {} partitions", count),
    };
    let message = format!("group {group}: {what}: {} ({}){others}", first.message, first.error);
    let mut error = ClientError::named(&first.error, message);
    error.missing = (first.partition < 0).then(|| MissingName::Topic(first.topic.clone()));
    Err(error)
}

async fn warn_of_running_job(context: &Context, group: &str) {
    if let Some(at_ms) = commit_without_member(context, group).await {
        output::note(&format!(
            "warning: group {group}: a client that is no member committed offsets {} ago; if it is a job that uses \
             assign(), stop it, or its next commit undoes this change",
            span((context.world.timestamp().0 - at_ms).max(1000))
        ));
    }
}

impl From<csv::OffsetRow> for OffsetReset {
    fn from(row: csv::OffsetRow) -> Self {
        Self {
            topic: Some(row.topic),
            partitions: vec![row.partition],
            kind: ResetKind::Offset.into(),
            value: Some(row.offset),
            ..Default::default()
        }
    }
}

/// Translates the flags into the resets to request. `--by-duration` counts back from the current time on this machine's
/// clock.
fn plan(context: &Context, command: &ResetOffsetsArgs) -> Result<ResetPlan, ClientError> {
    let to = &command.to;
    if let Some(path) = &to.from_file {
        return read_text_or_stdin(&*context.world.fs, path, FILE_BYTES_MAX).map(ResetPlan::File);
    }

    let now_ms = context.world.timestamp().0;
    let (kind, value) = kind_and_value(to, now_ms);
    if kind == ResetKind::Timestamp && value > now_ms {
        output::note(&format!(
            "warning: {} is in the future; a partition without such records is reset to its present end, and the group \
             does not wait for that time",
            odradek_client::text::time::both(value)
        ));
    }

    let reset = |selection: &PartitionSelection| OffsetReset {
        topic: Some(selection.topic.clone()),
        partitions: selection.partitions.clone(),
        kind: kind.into(),
        value: Some(value),
        ..Default::default()
    };
    // An empty topic name selects all partitions for which the group has a committed offset.
    let everything = PartitionSelection { topic: String::new(), partitions: Vec::new() };
    let selected = if command.all_topics { std::slice::from_ref(&everything) } else { command.topic.as_slice() };
    Ok(ResetPlan::Resets(selected.iter().map(reset).collect()))
}

fn kind_and_value(to: &ResetTarget, now_ms: i64) -> (ResetKind, i64) {
    match to {
        ResetTarget { to_earliest: true, .. } => (ResetKind::Earliest, 0),
        ResetTarget { to_latest: true, .. } => (ResetKind::Latest, 0),
        ResetTarget { to_offset: Some(offset), .. } => (ResetKind::Offset, *offset),
        ResetTarget { shift_by: Some(by), .. } => (ResetKind::Shift, *by),
        ResetTarget { to_datetime: Some(at), .. } => (ResetKind::Timestamp, *at),
        ResetTarget { by_duration: Some(duration), .. } => {
            let millis = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
            (ResetKind::Timestamp, now_ms.saturating_sub(millis).max(0))
        }
        // clap requires one of the fields, so this is `to_current`.
        ResetTarget { .. } => (ResetKind::Current, 0),
    }
}

fn text(page: Page, reset: &ResetReport) -> Page {
    if reset.offsets.is_empty() {
        let nothing = format!("group {} has committed nothing: name topics by --topic", reset.group);
        return page.table(Table::default().if_empty(nothing));
    }

    let row = |offset: &ResetEntry| {
        let change = offset.new_offset.zip(offset.old_offset).map(|(new, old)| new.saturating_sub(old));
        vec![
            offset.topic.clone(),
            id(offset.partition),
            number(offset.old_offset),
            offset.error.clone().unwrap_or_else(|| number(offset.new_offset)),
            change.map_or_else(|| "-".to_owned(), |change| format!("{change:+}")),
        ]
    };
    let rows: Vec<Vec<String>> = reset.offsets.iter().map(row).collect();
    let rows = Table::new(&["TOPIC", "PARTITION", "OLD OFFSET", "NEW OFFSET", "CHANGE"], &rows);

    let end = match reset.executed {
        true => format!("group {} resumes from these offsets", reset.group),
        false if reset.is_new => {
            let kind = if reset.is_share { " as a share group" } else { "" };
            format!("nothing is changed: there is no group {}, and --execute creates it{kind}", reset.group)
        }
        false => "nothing is changed: repeat with --execute to apply these offsets".to_owned(),
    };
    let forgets = (reset.is_share && !reset.is_new).then(|| SHARE_RESET_NOTE.to_owned());
    let skips =
        reset.skipped.and_then(|skipped| skipped.text()).map(|records| format!("The share group skips {records}."));
    // Failures are reported as the command's error.
    page.table(rows)
        .lines(skips)
        .lines(forgets)
        .lines(reset.offsets.iter().all(|offset| offset.error.is_none()).then_some(end))
}

// ---------------------------------------------------------------- delete

#[derive(Serialize)]
struct OffsetDeletionReport {
    group: String,
    partitions: Vec<OffsetDeletionEntry>,
    /// The committed offsets that would be deleted. Only set in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<OffsetLoss>,
}

#[derive(Serialize)]
struct OffsetDeletionEntry {
    topic: String,
    partition: i32,
    deleted: bool,
    error: Option<String>,
}

pub async fn delete(
    context: &Context,
    group: String,
    topics: Vec<PartitionSelection>,
    flags: LossFlags,
) -> Result<(), ClientError> {
    let topics = topics.into_iter().map(|one| TopicPartitions { topic: one.topic, partitions: one.partitions });
    let request = DeleteOffsetsRequest { group: Some(group.clone()), topics: topics.collect(), ..Default::default() };
    let subject = format!("group {group}");
    let mut admin = context.admin()?;
    let mut outcomes = Vec::new();
    let mut loss = None;

    if flags.dry_run || question::is_due(flags.yes) {
        outcomes =
            admin.call(&subject, DeleteOffsetsRequest { validate_only: true, ..request.clone() }).await?.partitions;
        let planned = outcomes.iter().filter(|one| one.error.is_empty());
        let planned = BTreeSet::from_iter(planned.map(|one| (one.topic.as_str(), one.partition)));
        let is_lost = |offset: &GroupOffset| planned.contains(&(offset.topic.as_str(), offset.partition));
        loss = OffsetLoss::read(context, std::slice::from_ref(&group), is_lost).await.remove(&group);
        if !flags.dry_run && loss.is_none_or(|loss| loss.partitions > 0) {
            question::confirm(
                Page::of(question::lost_offsets(&group, loss.as_ref())),
                "This cannot be undone. Delete?",
            )?;
        }
    }

    if !flags.dry_run {
        outcomes = admin.call(&subject, request).await?.partitions;
        loss = None;
    }

    let partitions = outcomes.iter().map(|outcome| OffsetDeletionEntry {
        topic: outcome.topic.clone(),
        partition: outcome.partition,
        deleted: outcome.error.is_empty() && !flags.dry_run,
        error: (!outcome.error.is_empty()).then(|| outcome.error.clone()),
    });
    let deleted = OffsetDeletionReport { group, partitions: partitions.collect(), loss };
    output::print(context.output, &deleted, |deleted| {
        let row = |one: &OffsetDeletionEntry| {
            let result =
                one.error.as_deref().unwrap_or(if one.deleted { "deleted" } else { "can be deleted" }).to_owned();
            vec![one.topic.clone(), id(one.partition), result]
        };
        let page = Page::from(Table::new(&["TOPIC", "PARTITION", "RESULT"], deleted.partitions.iter().map(row)));
        if flags.dry_run {
            page.line(question::lost_offsets(&deleted.group, deleted.loss.as_ref())).line(question::NOT_DONE)
        } else {
            page
        }
    })?;

    let mut failed = outcomes.iter().filter(|outcome| !outcome.error.is_empty());
    let Some(first) = failed.next() else { return Ok(()) };
    let message = if first.message.is_empty() { "it was refused" } else { first.message.as_str() };
    let others = match failed.count() {
        0 => String::new(),
        count => format!("; {count} more partitions failed"),
    };
    Err(ClientError::named(&first.error, format!("{message} ({}){others}", first.error)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NONE: ResetTarget = ResetTarget {
        to_earliest: false,
        to_latest: false,
        to_current: false,
        to_offset: None,
        shift_by: None,
        to_datetime: None,
        by_duration: None,
        from_file: None,
    };

    fn text(reset: &ResetReport) -> String {
        super::text(Page::default(), reset).plain()
    }

    #[test]
    fn each_target_has_its_kind() {
        for (to, expected) in [
            (ResetTarget { to_earliest: true, ..NONE }, (ResetKind::Earliest, 0)),
            (ResetTarget { to_latest: true, ..NONE }, (ResetKind::Latest, 0)),
            (ResetTarget { to_current: true, ..NONE }, (ResetKind::Current, 0)),
            (ResetTarget { to_offset: Some(7), ..NONE }, (ResetKind::Offset, 7)),
            (ResetTarget { shift_by: Some(-7), ..NONE }, (ResetKind::Shift, -7)),
            (ResetTarget { to_datetime: Some(9_000), ..NONE }, (ResetKind::Timestamp, 9_000)),
            (ResetTarget { by_duration: Some(Duration::from_secs(2)), ..NONE }, (ResetKind::Timestamp, 8_000)),
            // There are no records from before 1970, and negative numbers have other meanings.
            (ResetTarget { by_duration: Some(Duration::from_secs(20)), ..NONE }, (ResetKind::Timestamp, 0)),
        ] {
            assert_eq!(kind_and_value(&to, 10_000), expected, "{to:?}");
        }
    }

    #[test]
    fn a_plan_shows_old_and_new() {
        let offset = |partition, old_offset, new_offset| ResetEntry {
            topic: "orders".to_owned(),
            partition,
            old_offset,
            new_offset: Some(new_offset),
            asked_offset: None,
            error: None,
        };
        let mut reset = ResetReport {
            is_share: false,
            group: "g".to_owned(),
            executed: false,
            is_new: false,
            change_offset: None,
            skipped: None,
            offsets: vec![offset(0, Some(12), 2), offset(1, None, 5)],
        };
        assert_eq!(
            text(&reset),
            "TOPIC   PARTITION  OLD OFFSET  NEW OFFSET  CHANGE\n\
             orders          0          12           2     -10\n\
             orders          1           -           5       -\n\
             nothing is changed: repeat with --execute to apply these offsets"
        );
        reset.is_new = true;
        assert!(text(&reset).ends_with("there is no group g, and --execute creates it"));
        reset.executed = true;
        assert!(text(&reset).ends_with("group g resumes from these offsets"));
        reset.offsets.clear();
        assert_eq!(text(&reset), "group g has committed nothing: name topics by --topic");
    }
}
