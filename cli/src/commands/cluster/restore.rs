//! `odradek cluster restore`.

use odradek_client::backup::contents::{ClusterContents, ContentCounts};
use odradek_client::backup::file;
use odradek_client::error::ClientError;
use odradek_client::text::{quote, some_of};
use odradek_common::Uuid;
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_operations::cluster::backup::restore::{RestoreOptions, RestoreOutcome, restore};
use odradek_remote::{GroupRewind, InterruptedProducer, PartitionLoss, RestoreSurvey, hex};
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
    safe_offsets: Vec<GroupRewind>,
    rewound_groups: Vec<String>,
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

    // Without `--incarnation`, an interrupted restore resumes from the same source cluster.
    let mut survey = store.survey(args.incarnation.or(ancestor), own).await?;
    let mut contents = std::mem::take(&mut survey.contents);
    contents.leave_out(&args.without);
    if contents.offsets.is_empty() {
        survey.rewinds.clear();
    }
    let backup_created = contents.header.created.clone();

    if !args.dry_run {
        store.write_rebuilt(&survey).await?;
    }
    let mut outcome = write(context, args, contents, Some(survey.incarnation)).await?;
    super::restored::read_outcome(&mut survey, context, &outcome.absent_topics).await?;
    let RestoreSurvey { incarnation, partitions, producers, rewinds, notes, .. } = survey;
    outcome.notes.extend(notes);

    let options = options(args, None);
    let mut rewound_groups = Vec::from_iter(rewinds.iter().map(|one| one.group.clone()));
    rewound_groups.dedup();
    rewound_groups.retain(|group| options.rewinds(group));
    if !args.rewind.is_empty() && rewound_groups.is_empty() {
        outcome.notes.push("--rewind changes nothing: the store has all that was written before those offsets, in the topics that it has.".to_owned());
    }
    rewound_groups.retain(|group| !outcome.moved_groups.contains(group));
    outcome.notes.extend(outcome.moved_groups.iter().map(|group| {
        format!(
            "Group {} is not rewound, because it has committed other offsets since the restore. `odradek group reset-offsets \
             --to-offset` sets its safe ones.",
            quote(group)
        )
    }));

    let report = BucketRestoreReport {
        outcome,
        incarnation: hex(incarnation),
        backup_created,
        logs: partitions,
        interrupted_producers: producers,
        safe_offsets: rewinds,
        rewound_groups,
    };
    output::print(context.output, &report, |report| page(report, context.output))
}

async fn write(
    context: &Context,
    args: &RestoreArgs,
    saved: ClusterContents,
    source: Option<Uuid>,
) -> Result<RestoreOutcome, ClientError> {
    restore(context, saved, &options(args, source), |doubt| output::note(&format!("warning: {doubt}"))).await
}

fn options(args: &RestoreArgs, source: Option<Uuid>) -> RestoreOptions {
    let RestoreArgs { dry_run, zero_offsets, keep_offsets, reduce_replicas, merge, force, .. } = *args;
    RestoreOptions {
        source,
        dry_run,
        zero_offsets,
        keep_offsets,
        reduce_replicas,
        merge,
        force,
        rewind: args.rewind.clone(),
    }
}

fn rewind_lines(report: &BucketRestoreReport) -> Vec<String> {
    let mut lines = Vec::new();
    let mut has_other = false;
    for of_group in report.safe_offsets.chunk_by(|a, b| a.group == b.group) {
        let group = &of_group[0].group;
        let places = some_of(of_group.iter().map(|GroupRewind { topic, partition, offset, safe_offset, .. }| {
            if safe_offset == offset {
                format!("{topic}-{partition} at {offset} without its last finished records")
            } else {
                format!("{topic}-{partition} at {safe_offset} instead of {offset}")
            }
        }));
        let is_rewound = report.rewound_groups.binary_search(group).is_ok();
        has_other |= !is_rewound;
        let verb = if is_rewound { "is rewound to" } else { "is safe from" };
        lines.push(format!("Group {} {verb} {places}.", quote(group)));
    }
    lines.extend(has_other.then(|| {
        "The offsets are newer than the records, so a job that writes to this cluster would skip inputs whose outputs are lost. \
         Repeat this command with --rewind GROUP before you start it. It then writes some outputs twice."
            .to_owned()
    }));
    lines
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
        Some(format!("{topic}-{partition}: {}.", problem.as_ref()?))
    });
    let producers = report.interrupted_producers.iter().map(|one| {
        let name = one.transactional_id.as_deref().map_or(format!("producer {}", one.producer_id), quote);
        format!(
            "The last transactions of {name} may be restored only partially: they lack records in {}.",
            some_of(&one.partitions)
        )
    });
    let schemas = report.logs.iter().any(|one| one.topic == SCHEMAS_TOPIC).then(|| {
        "The newest records may name schemas that are lost. Import those with their ids; no other schema gets these ids.".to_owned()
    });

    Page::from(table)
        .line(summary(&report.outcome, &format!("the backup of {}", report.backup_created)))
        .line("LOST counts the offsets up to that time. Everything written later is lost too.".to_owned())
        .lines(
            problems
                .chain(producers)
                .chain(schemas)
                .chain(rewind_lines(report))
                .chain(report.outcome.notes.iter().cloned()),
        )
}
