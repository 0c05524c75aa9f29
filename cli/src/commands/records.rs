//! `odradek records delete`. The deletion is irreversible, so at a terminal the command shows its extent and prompts
//! for confirmation.

use std::collections::BTreeMap;

use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::leaders::LATEST;
use odradek_client::text::time;
use odradek_operations::backlog::UnfinishedCounts;
use odradek_operations::cluster::record_loss::RecordLoss;
use odradek_operations::cluster::topics::logs;
use odradek_proto::admin::DeletedRecords;
use odradek_terminal::output::{self, Page, Table, counted, number};
use serde::Serialize;

use super::{Context, denials, question};
use crate::args::{RecordsCommand, RecordsDeleteArgs, StartPosition};

pub async fn execute(context: &Context, command: RecordsCommand) -> Result<(), ClientError> {
    match command {
        RecordsCommand::Delete(command) => delete(context, command).await,
    }
}

#[derive(Serialize)]
struct RecordDeletionReport<'a> {
    topic: &'a str,
    dry_run: bool,
    partitions: Vec<RecordDeletionEntry>,
    /// The unfinished records that each share group would lose. Only set in a preview.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unfinished: BTreeMap<String, UnfinishedCounts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<RecordLoss>,
}

/// The result for one partition. `deleted` and `kept` count offsets, which include transaction markers and the gaps
/// left by compaction.
#[derive(Serialize)]
struct RecordDeletionEntry {
    partition: i32,
    /// The new log start offset, which all live replicas have reached unless this is a preview. `None` after an error.
    log_start: Option<i64>,
    deleted: Option<i64>,
    kept: Option<i64>,
    error: Option<String>,
    /// The error message, if there is an error.
    #[serde(skip_serializing_if = "String::is_empty")]
    message: String,
}

impl<'a> RecordDeletionReport<'a> {
    fn new(command: &'a RecordsDeleteArgs, rows: &[DeletedRecords], ends: &BTreeMap<i32, i64>) -> Self {
        let entry = |one: &DeletedRecords| {
            let log_start = one.error.is_empty().then_some(one.log_start);
            RecordDeletionEntry {
                partition: one.partition,
                log_start,
                deleted: log_start.map(|start| start - one.old_log_start),
                kept: log_start.zip(ends.get(&one.partition)).map(|(start, end)| (end - start).max(0)),
                error: Some(one.error.clone()).filter(|error| !error.is_empty()),
                message: one.message.clone(),
            }
        };
        Self {
            topic: &command.topic,
            dry_run: command.dry_run,
            partitions: rows.iter().map(entry).collect(),
            unfinished: BTreeMap::new(),
            loss: None,
        }
    }

    fn deleted(&self) -> usize {
        self.partitions.iter().filter_map(|one| one.deleted).sum::<i64>() as usize
    }

    /// Describes the size of the deletion, as in `120 records in 2 partitions of orders, and keeps 3`.
    fn extent(&self) -> String {
        let kept = match self.partitions.iter().filter_map(|one| one.kept).sum::<i64>() {
            0 => "none".to_owned(),
            kept => odradek_client::text::units::count(kept as u64),
        };
        let partitions = counted(self.partitions.iter().filter(|one| one.error.is_none()).count(), "partition");
        format!("{} in {partitions} of {}, and keeps {kept}", counted(self.deleted(), "record"), self.topic)
    }
}

async fn delete(context: &Context, command: RecordsDeleteArgs) -> Result<(), ClientError> {
    let mut cluster = context.topic(&command.topic).await?;
    let partitions = cluster.select_partitions(&command.partition)?;
    // This waits for the partitions' leaders. The end offsets are read before a timestamp is looked up, so that records
    // which arrive in between are kept.
    let ends = cluster.offsets(&partitions, LATEST).await?;
    let wanted = first_kept(&mut cluster, &ends, command.before).await?;
    let mut brokers = context.brokers().await?;
    let plan = logs::plan_deletion(&mut brokers, &command.topic, wanted).await?;
    let mut report = RecordDeletionReport::new(&command, &plan, &ends);

    let asks = report.deleted() > 0 && question::is_due(command.yes);
    if command.dry_run || asks {
        let loss = RecordLoss::of_plan(context, &plan, &ends).await;
        report.unfinished.clone_from(&loss.unfinished);
        report.loss = Some(loss);
    }

    if command.dry_run {
        output::print(context.output, &report, |report| {
            preview(report).line("Nothing is deleted yet. Repeat without --dry-run.")
        })?;
    } else {
        if asks {
            question::confirm(preview(&report), "This cannot be undone. Delete them?")?;
        }
        report = RecordDeletionReport::new(&command, &logs::delete_records(&mut brokers, plan).await?, &ends);
        output::print(context.output, &report, text)?;
    }

    let failed = report.partitions.iter().filter(|partition| partition.error.is_some()).count();
    if failed == 0 {
        return Ok(());
    }
    let errors = report.partitions.iter().filter_map(|partition| partition.error.as_deref());
    let error = denials::of_items(errors, format!("{failed} of {} partitions failed", report.partitions.len()));
    let error =
        match report.partitions.iter().find(|partition| partition.error.is_some() && !partition.message.is_empty()) {
            Some(first) => error.reworded(|count| format!("{count}: {}", first.message)),
            None => error,
        };
    Err(match command.before {
        StartPosition::Offset(offset) if offset >= time::EPOCH_SECONDS.start => {
            error.with_remedy(&format!("write @{offset} if the number is a time"))
        }
        _ => error,
    })
}

/// Resolves `--before` to the first offset to keep in each partition.
async fn first_kept(
    cluster: &mut TopicClient,
    ends: &BTreeMap<i32, i64>,
    before: StartPosition,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let offset = match before {
        StartPosition::Earliest => 0,
        StartPosition::Latest => LATEST,
        StartPosition::Offset(offset) => offset,
        StartPosition::Time(time) => {
            let first_kept = logs::first_kept_at(cluster, time, ends).await?;
            output::note(&format!("selecting the records before {}", time::both(time)));
            return Ok(first_kept);
        }
    };
    Ok(ends.keys().map(|partition| (*partition, offset)).collect())
}

fn preview(report: &RecordDeletionReport<'_>) -> Page {
    let row = |one: &RecordDeletionEntry| {
        let start = one.error.clone().unwrap_or_else(|| number(one.log_start));
        [one.partition.to_string(), number(one.deleted), number(one.kept), start]
    };
    let table = Table::new(&["PARTITION", "DELETES", "KEEPS", "NEW LOG START"], report.partitions.iter().map(row));
    let losses = report.loss.iter().flat_map(question::losing_groups);
    Page::from(table).line(format!("This deletes up to {}.", report.extent())).line(question::COUNTS_NOTE).lines(losses)
}

fn text(deleted: &RecordDeletionReport<'_>) -> Page {
    let row = |partition: &RecordDeletionEntry| {
        let (start, result) = match (partition.log_start, partition.error.as_deref()) {
            (Some(start), _) => (start.to_string(), "deleted before".to_owned()),
            (None, error) => ("-".to_owned(), error.unwrap_or("").to_owned()),
        };
        vec![partition.partition.to_string(), start, result]
    };
    let table = Table::new(&["PARTITION", "LOG START", "RESULT"], deleted.partitions.iter().map(row));
    Page::of(format!("topic {}", deleted.topic)).table(table)
}
