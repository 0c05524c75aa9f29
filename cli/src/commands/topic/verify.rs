//! `odradek topic verify` checks replicas for corruption and compares them. It only succeeds if all replicas of every
//! selected partition are intact and equal.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::kafka::no_partition;
use odradek_client::text::some_of;
use odradek_operations::cluster::selection;
use odradek_operations::cluster::topics::verification::{
    ReplicaVerdict, TopicVerifier, VerificationProgress, VerifiedReplica,
};
use odradek_operations::cluster::usage::DiskUsage;
use odradek_terminal::output::{self, OutputFormat, Page, Table, bytes, counted};
use serde::Serialize;

use super::Context;

const REDRAW_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct VerificationReport {
    topics: Vec<String>,
    partitions: usize,
    intact: bool,
    replicas: Vec<ReplicaEntry>,
}

#[derive(Serialize)]
struct ReplicaEntry {
    #[serde(flatten)]
    replica: VerifiedReplica,
    /// The replica's log directory. `None` if unknown, for example without the permission to describe the cluster.
    directory: Option<String>,
}

pub async fn verify(context: &Context, typed: Vec<String>, only: &[i32]) -> Result<(), ClientError> {
    let mut topics = selection::topic_names(&mut context.admin()?, typed).await?;
    topics.sort();
    topics.dedup();

    let mut brokers = context.each_broker().await?;
    let image = brokers.read_image().await?;
    let mut partitions = Vec::new();
    for name in &topics {
        let Some(topic) = image.topic_by_name(name) else {
            // Looking the topic up by name distinguishes a missing permission from a missing topic.
            context.topic(name).await?;
            return Err(ClientError::no_topic(name));
        };
        let count = topic.partitions().count();
        if let Some(missing) = only.iter().find(|index| **index as usize >= count) {
            return Err(no_partition(name, count, *missing));
        }
        let chosen = topic.partitions().filter(|(index, _)| only.is_empty() || only.contains(&index.0));
        partitions.extend(chosen.map(|(index, partition)| (&**topic, index.0, &**partition)));
    }

    // The directories and sizes are only for the report, the progress line and the pace, so a failure is ignored.
    let directories = DiskUsage::read(&mut brokers).await.map(|usage| usage.directories).unwrap_or_default();
    let mut places = BTreeMap::new();
    let mut sizes = BTreeMap::<(&str, i32), u64>::new();
    for directory in &directories {
        for replica in &directory.replicas {
            if topics.binary_search(&replica.topic).is_ok() && (only.is_empty() || only.contains(&replica.partition)) {
                places.insert((replica.topic.clone(), replica.partition, directory.broker), &directory.path);
                *sizes.entry((&replica.topic, replica.partition)).or_default() += replica.bytes;
            }
        }
    }

    let total_bytes = sizes.values().sum();
    let count = partitions.len();
    let progress = Cell::default();
    let verifier = TopicVerifier { brokers: &brokers, progress: &progress };
    let verified = tokio::select! {
        biased;
        verified = verifier.verify(partitions, &sizes) => verified,
        never = show_progress(context, &progress, count, total_bytes) => match never {},
    };
    output::progress("");

    let intact = verified.iter().all(|replica| replica.verdict == ReplicaVerdict::Intact);
    let replicas = verified.into_iter().map(|replica| {
        let directory = places.get(&(replica.topic.clone(), replica.partition, replica.broker));
        ReplicaEntry { directory: directory.map(|path| (*path).clone()), replica }
    });
    let report = VerificationReport { replicas: replicas.collect(), topics, partitions: count, intact };
    output::print_verdict(context.output, &report, |report| page(report, context.output))?;
    if intact { Ok(()) } else { Err(output::reported()) }
}

async fn show_progress(
    context: &Context,
    progress: &Cell<VerificationProgress>,
    partitions: usize,
    total_bytes: u64,
) -> std::convert::Infallible {
    loop {
        context.world.sleep(REDRAW_INTERVAL).await;
        let VerificationProgress { finished_partitions, checked_bytes, compared_bytes } = progress.get();
        let of_total = if total_bytes > checked_bytes { format!(" of {}", bytes(total_bytes)) } else { String::new() };
        output::progress(&format!(
            "{finished_partitions} of {} verified; {}{of_total} checked, {} compared",
            counted(partitions, "partition"),
            bytes(checked_bytes),
            bytes(compared_bytes)
        ));
    }
}

fn word(verdict: ReplicaVerdict) -> &'static str {
    match verdict {
        ReplicaVerdict::Intact => "intact",
        ReplicaVerdict::Corrupt => "corrupt",
        ReplicaVerdict::Different => "different",
        ReplicaVerdict::Unverified => "unverified",
    }
}

fn page(report: &VerificationReport, format: OutputFormat) -> Page {
    use ReplicaVerdict::{Corrupt, Different, Intact, Unverified};
    let count = |verdict| report.replicas.iter().filter(|one| one.replica.verdict == verdict).count();
    let faults = [Corrupt, Different, Unverified].into_iter().filter(|verdict| count(*verdict) > 0).map(|verdict| {
        let verb = if count(verdict) == 1 { "is" } else { "are" };
        format!("{} {verb} {}", counted(count(verdict), "replica"), word(verdict))
    });
    let answer = faults.reduce(|first, second| format!("{first}, {second}"));
    let headline = format!(
        "{}: {}; {} of {}, {} checked",
        some_of(&report.topics),
        answer.as_deref().unwrap_or("all replicas are intact and equal"),
        counted(report.replicas.len(), "replica"),
        counted(report.partitions, "partition"),
        bytes(report.replicas.iter().map(|one| one.replica.checked_bytes).sum())
    );

    let listed = report.replicas.iter().filter(|one| format == OutputFormat::Tsv || one.replica.verdict != Intact);
    let rows = Vec::from_iter(listed.map(|ReplicaEntry { replica, directory }| {
        [
            replica.topic.clone(),
            replica.partition.to_string(),
            replica.broker.to_string(),
            word(replica.verdict).to_owned(),
            output::dash(directory.as_deref().unwrap_or_default()),
            output::dash(&replica.reason),
        ]
    }));
    if rows.is_empty() {
        return Page::of(headline);
    }

    let advice = [
        (Corrupt, "The brokers repair corrupt replicas automatically; `odradek status` shows a repair that waits."),
        (
            Different,
            "Nothing repairs valid replicas that differ. Compare them with `odradek log dump`, and rebuild the wrong one.",
        ),
    ];
    let table = Table::new(&["TOPIC", "PARTITION", "BROKER", "RESULT", "DIRECTORY", "WHY"], &rows);
    Page::of(headline)
        .table(table.alarms(vec![true; rows.len()]))
        .lines(advice.into_iter().filter(|(verdict, _)| count(*verdict) > 0).map(|(_, text)| text.to_owned()))
}
