//! Warnings about unintended side effects: a topic or group that a mistyped name creates, and records that expire as
//! soon as they arrive.
//!
//! They go to standard error, even in a script, and never make a command fail.

use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::producer::Producer;
use odradek_client::text::names::suggestion;
use odradek_client::text::{time, units};
use odradek_operations::cluster::selection;
use odradek_operations::cluster::topics::changes;
use odradek_proto::admin::CreateTopicRequest;
use odradek_terminal::output;

use super::Context;

/// The timeout for the topic and group lookups that are made only to decide on a warning.
const NOTE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a topic for writing, and tells the user if the cluster auto-creates it.
pub async fn topic_to_write(context: &Context, name: &str) -> Result<TopicClient, ClientError> {
    match context.topic(name).await {
        Err(error) if error.kind == ErrorKind::NotFound => {}
        opened => return opened,
    }
    let mut admin = context.within(NOTE_TIMEOUT).admin()?;
    // The broker may not know yet about a topic that was just created, so check with a dry run on the controller.
    let dry_run = CreateTopicRequest { name: name.to_owned(), validate_only: true, ..Default::default() };
    let exists = changes::create(&mut admin, dry_run).await.is_err_and(|error| error.kind == ErrorKind::Exists);
    let topic = context.topic_to_write(name).await?;
    if !exists {
        let others = selection::all_topics(&mut admin, false).await.unwrap_or_default();
        let partitions = output::counted(topic.partitions.len(), "partition");
        let fact = format!("topic {name} did not exist, and is created with {partitions}");
        note(&fact, name, others.iter().map(|other| &other.name));
    }
    Ok(topic)
}

/// Warns if `group` does not exist yet. Call it before joining the group.
pub async fn note_if_new_group(context: &Context, group: &str) {
    if let Some(all) = groups(context).await.filter(|all| all.iter().all(|other| other != group)) {
        note_group(group, &all);
    }
}

pub async fn note_created_group(context: &Context, group: &str) {
    note_group(group, &groups(context).await.unwrap_or_default());
}

async fn groups(context: &Context) -> Option<Vec<String>> {
    selection::all_groups(&mut context.within(NOTE_TIMEOUT).admin().ok()?).await.ok()
}

fn note_group(group: &str, all: &[String]) {
    note(&format!("group {group} did not exist, and is created"), group, all.iter());
}

fn note<'a>(fact: &str, typed: &str, names: impl Iterator<Item = &'a String>) {
    output::note(&suggestion(typed, names).map_or(fact.to_owned(), |near| format!("{fact}; {near}")));
}

/// Warns once when a producer writes a record that is older than its topic's retention.
pub struct RetentionWarning {
    topic: String,
    /// The topic's retention time. `None` once the warning has been given, or if it is unknown, unlimited, or
    /// independent of the producer's timestamps.
    retention: Option<Duration>,
    now_ms: i64,
    hint: &'static str,
}

impl RetentionWarning {
    /// Reads the topic's retention. `hint` is appended to the warning.
    pub async fn new(topic: &mut TopicClient, hint: &'static str) -> Self {
        let now_ms = topic.brokers.world.timestamp().0;
        Self { topic: topic.topic.clone(), retention: topic.retention().await, now_ms, hint }
    }

    pub fn check(&mut self, producer: &Producer) {
        let Some((oldest, retention)) = producer.oldest_timestamp().zip(self.retention) else { return };
        if u128::try_from(self.now_ms.saturating_sub(oldest.0)).is_ok_and(|age_ms| age_ms > retention.as_millis()) {
            self.retention = None;
            output::note(&format!(
                "warning: a record of {} is older than the {} that {} keeps (retention.ms), and may be deleted within minutes; {}",
                time::both(oldest.0),
                units::exact_span(retention),
                self.topic,
                self.hint
            ));
        }
    }
}
