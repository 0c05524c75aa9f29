//! `odradek topic delete`. Topics given by name are deleted right away. At a terminal, the command first asks for
//! confirmation if they may have records. With a pattern, it only shows a preview. `--execute` skips both steps.

use std::io::IsTerminal;
use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::names::is_pattern;
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::record_loss::RecordLoss;
use odradek_operations::cluster::selection::TopicSelection;
use odradek_operations::cluster::topics::changes::{self, check_deletable, delete_each};
use odradek_operations::cluster::usage::{DiskUsage, recently_read};
use odradek_proto::admin::{DeleteTopicRequest, TopicListing};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted, number, some_of};
use serde::Serialize;

use super::deleted::restorable_until;
use crate::args::TopicDeleteArgs;
use crate::commands::{Context, question};

/// The timeout for fetching the topics' sizes and recent readers, which are only informational.
const USAGE_MAX: Duration = Duration::from_secs(5);
/// The timeout for checking whether a deleted topic can be restored, which is only needed for a hint about
/// `odradek topic undelete`.
const HINT_MAX: Duration = Duration::from_millis(500);

pub async fn delete(context: &Context, command: TopicDeleteArgs) -> Result<(), ClientError> {
    // This check also applies to a preview, so that it refuses an internal topic as the deletion would.
    command.topics.iter().try_for_each(|topic| check_deletable(topic, command.force))?;
    let is_preview = command.dry_run || !command.execute && command.topics.iter().any(|text| is_pattern(text));
    match command.topics.as_slice() {
        [topic] if !is_preview && !is_pattern(topic) => delete_one(context, topic, &command).await,
        _ => delete_many(context, &command, is_preview).await,
    }
}

/// Returns the client for the deletion. `--purge` needs a connection to a controller, because Kafka's protocol cannot
/// request it.
async fn admin_for(context: &Context, command: &TopicDeleteArgs) -> Result<ClusterAdmin, ClientError> {
    if command.purge {
        Ok(ClusterAdmin::Controllers(Box::new(context.controllers("topic delete --purge").await?)))
    } else {
        context.admin()
    }
}

fn request(name: &str, topic_id: &str, command: &TopicDeleteArgs) -> DeleteTopicRequest {
    let name = name.to_owned();
    let topic_id = topic_id.to_owned();
    DeleteTopicRequest { name, topic_id, force: command.force, purge: command.purge, ..Default::default() }
}

/// At a terminal, prints how to restore the deleted topic, if the cluster has kept it.
async fn note_restorable(context: &Context, command: &TopicDeleteArgs, topic: &str) {
    if !command.purge
        && std::io::stderr().is_terminal()
        && let Some(expiry_ms) = restorable_until(&context.within(HINT_MAX), topic).await
    {
        let until = context.output.time(expiry_ms);
        output::note(&format!(
            "`odradek topic undelete {topic}` restores it until {until}, unless a disk needs the space"
        ));
    }
}

/// Prompts for confirmation of the deletion, unless the topics have no records.
async fn confirm(context: &Context, command: &TopicDeleteArgs, topics: &[String]) -> Result<(), ClientError> {
    let loss = RecordLoss::of_topics(context, topics).await;
    if loss.is_nothing() {
        return Ok(());
    }
    let way_back = if command.purge || topics.iter().any(|topic| changes::internal_contents(topic).is_some()) {
        "This cannot be undone."
    } else {
        "Only Odradek keeps a deleted topic, by default for a day."
    };
    let preview = Page::default().lines(question::lost_records(&loss)).line(way_back);
    question::confirm(preview, &format!("Delete {}?", output::escape(&some_of(topics))))
}

#[derive(Serialize)]
struct TopicDeletionReport<'a> {
    topic: &'a str,
    deleted: bool,
    cluster: String,
}

async fn delete_one(context: &Context, topic: &str, command: &TopicDeleteArgs) -> Result<(), ClientError> {
    let mut topic_id = String::new();
    if question::is_due(command.execute) {
        let found = TopicSelection::read(&mut context.admin()?, &command.topics, false).await?.topics.pop();
        if let Some(found) = found {
            confirm(context, command, &[found.name]).await?;
            topic_id = found.topic_id;
        }
    }

    let mut admin = admin_for(context, command).await?;
    let deleted = match changes::delete(&mut admin, request(topic, &topic_id, command)).await {
        Ok(()) => true,
        Err(error) if error.kind == ErrorKind::NotFound && command.if_exists => false,
        Err(error) => return Err(error),
    };

    let report = TopicDeletionReport { topic, deleted, cluster: context.target()?.label() };
    output::print(context.output, &report, |report| {
        if deleted {
            Page::of(format!("topic {topic} is deleted on {}", report.cluster))
        } else {
            Page::of(format!("there is no topic {topic}"))
        }
    })?;
    if deleted {
        note_restorable(context, command, topic).await;
    }
    Ok(())
}

#[derive(Serialize)]
struct BulkDeletionReport {
    cluster: String,
    executed: bool,
    /// The total size of all replicas of all topics, or `None` if it is unknown.
    bytes: Option<u64>,
    topics: Vec<BulkDeletionEntry>,
    /// The records that the deletion would remove. Only set in a preview.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<RecordLoss>,
}

#[derive(Serialize)]
struct BulkDeletionEntry {
    topic: String,
    topic_id: String,
    bytes: Option<u64>,
    /// True if the brokers' traffic counters show a read of the topic within the last hour. `None` unless every broker
    /// reports its counters.
    read_within_hour: Option<bool>,
    deleted: bool,
}

async fn delete_many(context: &Context, command: &TopicDeleteArgs, is_preview: bool) -> Result<(), ClientError> {
    let selection = TopicSelection::read(&mut context.admin()?, &command.topics, false).await?;
    let chosen = if command.if_exists { selection.topics } else { selection.complete()? };
    let names = Vec::from_iter(chosen.iter().map(|topic| topic.name.clone()));

    let mut loss = None;
    if is_preview {
        loss = Some(RecordLoss::of_topics(context, &names).await);
    } else if question::is_due(command.execute) {
        confirm(context, command, &names).await?;
    }

    let mut topics = with_usage(&context.within(USAGE_MAX), chosen).await;
    let outcome = if is_preview { Ok(()) } else { delete_all(context, &mut topics, command).await };

    let bytes = topics.iter().map(|topic| topic.bytes).sum();
    let report = BulkDeletionReport { cluster: context.target()?.label(), executed: !is_preview, bytes, topics, loss };
    output::print_verdict(context.output, &report, |report| match context.output {
        OutputFormat::Tsv => {
            let row = |one: &BulkDeletionEntry| [one.topic.clone(), number(one.bytes), one.deleted.to_string()];
            Table::new(&["TOPIC", "SIZE", "DELETED"], report.topics.iter().map(row)).into()
        }
        _ => summary(report, command.dry_run),
    })?;
    if let Some(first) = report.topics.iter().find(|one| one.deleted) {
        note_restorable(context, command, &first.topic).await;
    }
    outcome
}

async fn with_usage(context: &Context, topics: Vec<TopicListing>) -> Vec<BulkDeletionEntry> {
    let sizes = async {
        let usage = DiskUsage::read(&mut context.brokers().await.ok()?).await.ok()?;
        usage.gaps.is_empty().then(|| usage.by_topic(|replica| replica.bytes))
    };
    let (sizes, read) = tokio::join!(sizes, async { recently_read(&mut context.each_broker().await.ok()?).await });
    let entry = |topic: TopicListing| BulkDeletionEntry {
        // The size is unknown if a partition is offline, because its replicas may all be on brokers that are down.
        bytes: match &sizes {
            Some(sizes) if topic.offline == 0 => Some(sizes.get(&topic.name).copied().unwrap_or(0)),
            _ => None,
        },
        read_within_hour: read.as_ref().map(|read| read.contains(&topic.name)),
        topic: topic.name,
        topic_id: topic.topic_id,
        deleted: false,
    };
    topics.into_iter().map(entry).collect()
}

async fn delete_all(
    context: &Context,
    topics: &mut [BulkDeletionEntry],
    command: &TopicDeleteArgs,
) -> Result<(), ClientError> {
    let requests = topics.iter().map(|one| request(&one.topic, &one.topic_id, command)).collect();
    let (gone, outcome) = delete_each(&mut admin_for(context, command).await?, requests).await;
    topics.iter_mut().for_each(|entry| entry.deleted = gone.contains(&entry.topic));
    outcome
}

fn summary(report: &BulkDeletionReport, is_dry_run: bool) -> Page {
    let names = |is_chosen: fn(&&BulkDeletionEntry) -> bool| {
        Vec::from_iter(report.topics.iter().filter(is_chosen).map(|one| &one.topic))
    };
    let all = names(|_| true);
    let read = names(|one| one.read_within_hour == Some(true));
    let left = names(|one| !one.deleted);
    if all.is_empty() {
        return Page::of("no topic matches");
    }

    let size = report.bytes.map_or_else(|| "of unknown size".to_owned(), output::bytes);
    let verb = if read.len() == 1 { "was" } else { "were" };
    Page::of(format!("{}, {size}, on {}", counted(all.len(), "topic"), report.cluster))
        .line(format!("  {}", some_of(&all)))
        .lines(
            (!read.is_empty())
                .then(|| format!("  {} of them {verb} read within the last hour: {}", read.len(), some_of(&read))),
        )
        .lines(report.loss.iter().filter(|loss| !loss.is_nothing()).flat_map(question::lost_records))
        .line(if !report.executed {
            output::preview_hint(is_dry_run)
        } else if left.is_empty() {
            format!("Deleted {}.", counted(all.len(), "topic"))
        } else {
            format!("Deleted {}, but not {}.", counted(all.len() - left.len(), "topic"), some_of(&left))
        })
}
