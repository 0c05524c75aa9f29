//! `odradek cluster restore`.

use odradek_client::cluster::backup::contents::{ClusterContents, ContentCounts};
use odradek_client::cluster::backup::file;
use odradek_client::cluster::backup::restore::{RestoreOptions, RestoreOutcome, restore};
use odradek_client::error::ClientError;
use odradek_client::text::some_of;
use odradek_common::Uuid;
use odradek_remote::{InterruptedProducer, PartitionLoss, RestoreSurvey, hex};
use odradek_terminal::output::{self, OutputFormat, Page, Table, number};
use serde::Serialize;

use crate::args::cluster::RestoreArgs;
use crate::commands::Context;
use crate::commands::remote::{self, ClusterClaims};

#[derive(Serialize)]
struct BucketRestoreReport {
    #[serde(flatten)]
    outcome: RestoreOutcome,
    incarnation: String,
    backup_created: String,
    logs: Vec<PartitionLoss>,
    interrupted_producers: Vec<InterruptedProducer>,
}

pub async fn execute(context: &Context, args: RestoreArgs) -> Result<(), ClientError> {
    let Some(path) = &args.file else { return from_bucket(context, &args).await };
    let outcome = write(context, &args, file::read(path, args.edited, &args.without)?, None).await?;
    output::print(context.output, &outcome, |outcome| {
        Page::of(summary(outcome, &file::name(path))).lines(outcome.notes.iter().cloned())
    })
}

async fn from_bucket(context: &Context, args: &RestoreArgs) -> Result<(), ClientError> {
    let url = format!("odradek.remote.url={}", args.from_bucket.as_deref().unwrap_or_default());
    let sets = [&args.set[..], &["remote.log.storage.system.enable=true".to_owned(), url]].concat();
    let store = remote::open(context, args.config.as_deref(), &sets)?;
    let ClusterClaims { own, ancestor } = ClusterClaims::read(context, "cluster restore").await?;
    // A restore that was interrupted goes on with its cluster.
    let RestoreSurvey { incarnation, mut contents, partitions, producers, notes } =
        store.survey(args.incarnation.or(ancestor), own).await?;
    contents.leave_out(&args.without);
    let backup_created = contents.header.created.clone();
    let mut outcome = write(context, args, contents, Some(incarnation)).await?;
    outcome.notes.extend(notes);
    let incarnation = hex(incarnation);
    let report = BucketRestoreReport {
        outcome,
        incarnation,
        backup_created,
        logs: partitions,
        interrupted_producers: producers,
    };
    output::print(context.output, &report, |report| page(report, context.output))
}

async fn write(
    context: &Context,
    args: &RestoreArgs,
    saved: ClusterContents,
    source: Option<Uuid>,
) -> Result<RestoreOutcome, ClientError> {
    let RestoreArgs { dry_run, zero_offsets, reduce_replicas, merge, .. } = *args;
    let options = RestoreOptions { source, dry_run, zero_offsets, reduce_replicas, merge };
    restore(context, saved, &options, |doubt| output::note(&format!("warning: {doubt}"))).await
}

fn summary(RestoreOutcome { cluster_id, counts, dry_run, .. }: &RestoreOutcome, source: &str) -> String {
    let verb = if *dry_run { "would restore" } else { "restored" };
    if *counts == ContentCounts::default() {
        format!("nothing of {source} is left to restore into cluster {cluster_id}")
    } else {
        format!("{verb} {counts} from {source} into cluster {cluster_id}")
    }
}

fn page(report: &BucketRestoreReport, format: OutputFormat) -> Page {
    let row = |one: &PartitionLoss| {
        let last = number(one.last_timestamp_ms.map(|time| format.time(time)));
        let lost = one.lost_offsets.map_or("unknown".to_owned(), |lost| lost.to_string());
        [
            one.topic.clone(),
            one.partition.to_string(),
            one.start_offset.to_string(),
            one.end_offset.to_string(),
            lost,
            last,
        ]
    };
    let table =
        Table::new(&["TOPIC", "PARTITION", "EARLIEST", "LATEST", "LOST", "LAST RECORD"], report.logs.iter().map(row));
    let problems = report.logs.iter().filter_map(|PartitionLoss { topic, partition, problem, .. }| {
        Some(format!("{topic}-{partition}: the object {}.", problem.as_ref()?))
    });
    let producers = report.interrupted_producers.iter().map(|one| {
        let name = one
            .transactional_id
            .as_deref()
            .map_or(format!("producer {}", one.producer_id), odradek_client::text::quote);
        format!(
            "The last transactions of {name} may come back in part: they lack records in {}.",
            some_of(&one.partitions)
        )
    });
    Page::from(table)
        .line(summary(&report.outcome, &format!("the backup of {}", report.backup_created)))
        .line("LOST counts the offsets up to that time. All that was written later is lost too.".to_owned())
        .lines(problems.chain(producers).chain(report.outcome.notes.iter().cloned()))
}
