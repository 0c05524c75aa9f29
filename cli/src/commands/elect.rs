//! `odradek elect`.

use std::collections::BTreeSet;

use odradek_client::error::ClientError;
use odradek_common::PartitionIndex;
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::partitions::elections::{self, UncleanCandidate, UncleanPreview};
use odradek_proto::admin::{DescribeTopicRequest, ElectionType, PartitionName, PartitionOutcome};
use odradek_terminal::output::{self, Page, Table, counted};
use serde::Serialize;

use super::{Context, question};
use crate::args::{ElectCommand, ElectUncleanArgs, TopicOrPartition};

pub async fn execute(context: &Context, command: ElectCommand) -> Result<(), ClientError> {
    let (election, selection, is_dry_run, asks) = match command {
        ElectCommand::Preferred(selection) => (ElectionType::Preferred, selection, false, false),
        ElectCommand::Unclean(ElectUncleanArgs { selection, dry_run, yes }) => {
            (ElectionType::Unclean, selection, dry_run, question::is_due(yes))
        }
    };

    let mut admin = context.admin()?;
    let mut chosen = if selection.all { None } else { Some(partitions(&mut admin, &selection.targets).await?) };
    let mut preview = UncleanPreview::default();
    if is_dry_run || asks {
        preview = preview_unclean(context, chosen.as_deref()).await?;
    }
    if is_dry_run {
        return output::print(context.output, &preview, unclean_page);
    }
    if asks {
        if !preview.candidates.is_empty() {
            question::confirm(unclean_page(&preview), "This cannot be undone. Elect them?")?;
        }
        // Elect only the previewed partitions. The user has not confirmed one that lost its leader after the preview.
        chosen = Some(preview.partitions());
        admin = context.admin()?;
    }

    let outcomes = elections::elect(&mut admin, election, chosen.as_deref(), asks).await?;
    let elections = ElectionsReport { elections: outcomes.into_iter().map(OutcomeEntry::from).collect() };
    output::print(context.output, &elections, |report| {
        let nothing = if preview.stranded > 0 { "no leader was elected" } else { "no partition needs an election" };
        outcome_table(&report.elections, "elected").if_empty(nothing)
    })?;

    let refused = elections.elections.iter().filter(|one| one.is_refused()).count();
    match refused {
        0 if preview.stranded > 0 => {
            Err(ClientError::failed(format!("all replicas of {} are down", counted(preview.stranded, "partition"))))
        }
        0 => Ok(()),
        refused => {
            Err(failure(&elections.elections, format!("{refused} of {} elections failed", elections.elections.len())))
        }
    }
}

async fn preview_unclean(context: &Context, chosen: Option<&[PartitionName]>) -> Result<UncleanPreview, ClientError> {
    let named = BTreeSet::from_iter(chosen.into_iter().flatten().map(|one| (one.topic.as_str(), one.partition())));
    let mut brokers = context.brokers().await?;
    let image = brokers.recent_image().await?;
    for (topic, index) in &named {
        if image.partition_by_name(topic, PartitionIndex(*index)).is_none() {
            return Err(ClientError::failed(format!("there is no partition {topic}:{index}")));
        }
    }
    UncleanPreview::read(&mut brokers, |topic, index| chosen.is_none() || named.contains(&(topic, index))).await
}

fn unclean_page(preview: &UncleanPreview) -> Page {
    let row = |one: &UncleanCandidate| {
        [one.topic.clone(), one.partition.to_string(), one.broker.to_string(), output::number(one.end)]
    };
    let table =
        Table::new(&["TOPIC", "PARTITION", "NEW LEADER", "LOSES FROM OFFSET"], preview.candidates.iter().map(row));
    let mut page = Page::from(table.if_empty("no partition needs and is eligible for an unclean election"));
    let absent = preview.absent();
    if !absent.is_empty() {
        page = page.line(format!(
            "If you can, start the missing brokers instead, which may have more records: {}.",
            output::ids(&absent)
        ));
    }
    if preview.stranded > 0 {
        page = page.line(format!("All replicas of {} are down.", counted(preview.stranded, "partition")));
    }
    page
}

/// Expands `targets` into individual partitions. A topic without a partition number stands for all its partitions.
pub async fn partitions(
    admin: &mut ClusterAdmin,
    targets: &[TopicOrPartition],
) -> Result<Vec<PartitionName>, ClientError> {
    let mut partitions = Vec::new();
    for target in targets {
        let topic = target.topic.clone();
        match target.partition {
            Some(partition) => partitions.push(PartitionName { topic, partition: Some(partition) }),
            None => {
                let ask = DescribeTopicRequest { name: topic.clone(), ..Default::default() };
                let described = admin.call(&topic, ask).await?;
                let named = described.partitions.iter();
                partitions
                    .extend(named.map(|one| PartitionName { topic: topic.clone(), partition: Some(one.partition) }));
            }
        }
    }
    Ok(partitions)
}

#[derive(Serialize)]
struct ElectionsReport {
    elections: Vec<OutcomeEntry>,
}

/// The outcome of an election or a reassignment for one partition.
#[derive(Serialize)]
pub struct OutcomeEntry {
    topic: String,
    partition: i32,
    /// The name of the Kafka error code, or `None` on success.
    error: Option<String>,
    message: Option<String>,
}

impl OutcomeEntry {
    pub fn is_refused(&self) -> bool {
        self.error.as_deref().is_some_and(|error| error != elections::NOT_NEEDED)
    }
}

impl From<PartitionOutcome> for OutcomeEntry {
    fn from(PartitionOutcome { topic, partition, error, message }: PartitionOutcome) -> Self {
        let some = |text: String| (!text.is_empty()).then_some(text);
        Self { topic, partition, error: some(error), message: some(message) }
    }
}

pub fn failure(outcomes: &[OutcomeEntry], message: String) -> ClientError {
    super::denials::of_items(outcomes.iter().filter_map(|one| one.error.as_deref()), message)
}

/// Renders one row per partition. `done` is the text to show for a partition that succeeded, such as "elected".
pub fn outcome_table(outcomes: &[OutcomeEntry], done: &str) -> Table {
    let row = |one: &OutcomeEntry| {
        let result = match (&one.error, &one.message) {
            (None, _) => done.to_owned(),
            (Some(_), _) if !one.is_refused() => "not needed".to_owned(),
            (Some(error), Some(message)) => format!("{message} ({error})"),
            (Some(error), None) => error.clone(),
        };
        vec![one.topic.clone(), one.partition.to_string(), result]
    };
    Table::new(&["TOPIC", "PARTITION", "RESULT"], outcomes.iter().map(row))
}
