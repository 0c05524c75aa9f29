//! `odradek group reset-offsets` and `delete-offsets`: change and delete committed offsets.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::join_all;
use odradek_client::error::{ClientError, MissingName};
use odradek_client::text::input::read_text_or_stdin;
use odradek_common::TopicPartition;
use odradek_operations::backlog::{Backlog, UnfinishedCounts};
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::groups::OffsetLoss;
use odradek_operations::insight::span;
use odradek_operations::reset::{SHARE_RESET_NOTE, commits_without_member, reset_offsets};
use odradek_proto::admin::{
    DeleteOffsetsRequest, GroupOffset, OffsetReset, ResetKind, ResetOffset, ResetOffsetsResponse, TopicPartitions,
};
use odradek_terminal::output::{self, OutputFormat, Page, Table, id};
use serde::Serialize;

use super::super::{Context, question};
use super::{SelectedGroups, csv, number};
use crate::args::{GroupSelection, LossFlags, PartitionSelection, ResetOffsetsArgs, ResetTarget};

const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The most groups that are reset at a time.
const GROUPS_AT_ONCE: usize = 50;
/// A chunk of groups that is reset within this time has not overloaded the cluster.
const QUICK_CHUNK_TIME: Duration = Duration::from_millis(500);
/// A reset through the brokers asks each leader for up to three offsets at once, and also needs the metadata, the
/// coordinator and a controller.
const CONNECTIONS_PER_BROKER: usize = 3;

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
    let task = ResetTask { is_single, plan: plan(context, &command)?, command };
    let is_all = groups.all_groups;
    let SelectedGroups { names, mut failures } =
        SelectedGroups::read(&mut context.admin()?, GroupSelection { groups: names, ..groups }).await?;

    let mut selected = Vec::new();
    for group in names {
        match task.resets_of(&group, is_all) {
            Ok(resets) if resets.is_empty() => {}
            Ok(resets) => selected.push((group, resets)),
            Err(error) => failures.push(error),
        }
    }
    if !task.command.export || task.command.execute {
        warn_of_running_jobs(context, selected.iter().map(|(group, _)| group.clone()).collect()).await;
    }

    // Kafka's commit and the controllers' record for an undo are both for one group, so the calls overlap instead.
    let at_once = if selected.len() > 1 { groups_at_once(context).await? } else { 1 };
    let mut admins: Vec<ClusterAdmin> =
        selected.iter().take(at_once).map(|_| context.admin()).collect::<Result<_, _>>()?;
    let mut pace = ResetPace { groups: 1, groups_max: at_once, first_time: None };
    let mut rest = selected.as_slice();
    let mut follows = false;
    // A chunk is finished before it is printed, so that a slow reader of the output lets no call time out.
    while !rest.is_empty() {
        let (chunk, later) = rest.split_at(pace.groups.min(rest.len()));
        rest = later;
        let began = Instant::now();
        let calls = chunk.iter().zip(&mut admins).map(|((group, resets), admin)| {
            reset_offsets(admin, group, task.command.share, resets.clone(), !task.command.execute)
        });
        let outcomes = join_all(calls).await;
        pace.on_chunk(began.elapsed());

        for ((group, _), outcome) in chunk.iter().zip(outcomes) {
            let reported = async { report(context, &task, group, outcome?, follows).await };
            match reported.await {
                Err(error) if error.is_broken_pipe() => return Err(error),
                reported => failures.extend(reported.err()),
            }
            follows = true;
        }
    }
    output::fail_with_all(failures)
}

/// Raises the number of simultaneous resets only while they wait for the network. Once they wait for each other, more
/// of them would delay the controller's heartbeats, and time out.
struct ResetPace {
    groups: usize,
    groups_max: usize,
    /// How long the first group took, on its own.
    first_time: Option<Duration>,
}

impl ResetPace {
    fn on_chunk(&mut self, time: Duration) {
        let is_quick = time <= QUICK_CHUNK_TIME.max(2 * *self.first_time.get_or_insert(time));
        self.groups = if is_quick { self.groups * 4 } else { self.groups / 2 }.clamp(1, self.groups_max);
    }
}

/// Returns how many resets may run at a time without using up the file descriptors.
async fn groups_at_once(context: &Context) -> Result<usize, ClientError> {
    if matches!(context.admin()?, ClusterAdmin::Controllers(_)) {
        return Ok(GROUPS_AT_ONCE);
    }
    let connections = CONNECTIONS_PER_BROKER * (context.each_broker().await?.addresses.len() + 1);
    let descriptors = context.world.net.descriptors_max().unwrap_or(usize::MAX);
    Ok((descriptors / 2 / connections).clamp(1, GROUPS_AT_ONCE))
}

/// The reset that is applied to each group.
struct ResetTask {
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

impl ResetTask {
    /// Returns nothing for a group that only `--all-groups` has selected, and that the file does not mention.
    fn resets_of(&self, group: &str, is_all: bool) -> Result<Vec<OffsetReset>, ClientError> {
        let text = match &self.plan {
            ResetPlan::Resets(resets) => return Ok(resets.clone()),
            ResetPlan::File(text) => text,
        };
        let path = self.command.to.from_file.as_deref().unwrap_or(Path::new("-")).display();
        let rows = csv::read(text, group, self.is_single);
        let rows = rows.map_err(|error| ClientError::failed(format!("{path}: {error}")))?;
        if rows.is_empty() && !is_all {
            return Err(ClientError::failed(format!("{path}: the file has no offsets for group {group}")));
        }
        Ok(rows.into_iter().map(OffsetReset::from).collect())
    }
}

async fn report(
    context: &Context,
    ResetTask { is_single, command, .. }: &ResetTask,
    group: &str,
    ResetOffsetsResponse { offsets, is_new, is_share, change_offset, .. }: ResetOffsetsResponse,
    follows: bool,
) -> Result<(), ClientError> {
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

async fn warn_of_running_jobs(context: &Context, groups: Vec<String>) {
    for (group, at_ms) in commits_without_member(context, groups).await {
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

    #[test]
    fn resets_overlap_while_they_wait_for_the_network() {
        let sizes = |latency_ms: u64, work_ms: u64| {
            let mut pace = ResetPace { groups: 1, groups_max: GROUPS_AT_ONCE, first_time: None };
            [(); 6].map(|()| {
                pace.on_chunk(Duration::from_millis(latency_ms + work_ms * pace.groups as u64));
                pace.groups
            })
        };
        assert_eq!(sizes(2000, 1), [4, 16, 50, 50, 50, 50]);
        assert_eq!(sizes(0, 300), [4, 2, 8, 4, 2, 8]);
    }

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
