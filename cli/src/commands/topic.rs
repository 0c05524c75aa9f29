//! `odradek topic`.

mod alter;
mod delete;
mod deleted;
mod list;
mod partitions;
mod verify;

use std::collections::BTreeMap;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_metadata::is_under_replicated;
use odradek_operations::cluster::selection;
use odradek_operations::cluster::topics::changes;
use odradek_operations::cluster::topics::descriptions::describe_each;
use odradek_operations::cluster::topics::tiers::{PartitionTiers, TierSurvey};
use odradek_operations::insight::lag::command;
use odradek_proto::admin::{CreateTopicRequest, DescribeTopicResponse, ReplicaAssignment};
use odradek_terminal::output::{self, Page, Table, id, ids};
use serde::Serialize;

use super::Context;
use crate::args::{ReplicaLists, TopicCommand, TopicCreateArgs};

pub async fn execute(context: &Context, command: TopicCommand) -> Result<(), ClientError> {
    match command {
        TopicCommand::Create(command) => create(context, command).await,
        TopicCommand::List(command) if command.deleted => deleted::list(context, &command.topics, command.sort).await,
        TopicCommand::List(command) => list::list(context, command).await,
        TopicCommand::Describe { topics } => describe(context, topics).await,
        TopicCommand::Alter(command) => alter::alter(context, command).await,
        TopicCommand::Offsets { topic, at, partition } => partitions::offsets(context, &topic, at, &partition).await,
        TopicCommand::Producers { topic, partition } => partitions::producers(context, &topic, &partition).await,
        TopicCommand::Verify { topics, partition } => verify::verify(context, topics, &partition).await,
        TopicCommand::Copy(command) => odradek_transfer::copy(context, command).await,
        TopicCommand::Undelete(command) => deleted::undelete(context, command).await,
        TopicCommand::Delete(command) if command.deleted => deleted::purge(context, command).await,
        TopicCommand::Delete(command) => delete::delete(context, command).await,
    }
}

#[derive(Serialize)]
struct TopicCreationReport {
    topic: String,
    topic_id: Option<String>,
    partitions: Option<i32>,
    replication_factor: Option<i32>,
    created: bool,
    /// What the new topic prevents by taking its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    risk: Option<String>,
}

async fn create(context: &Context, command: TopicCreateArgs) -> Result<(), ClientError> {
    let assignment = command.assignment.unwrap_or(ReplicaLists(Vec::new()));
    let assignments =
        (0..).zip(assignment.0).map(|(partition, brokers)| ReplicaAssignment { partition: Some(partition), brokers });
    let request = CreateTopicRequest {
        name: command.topic.clone(),
        partitions: command.partitions,
        replication_factor: command.replication_factor,
        assignments: assignments.collect(),
        configs: command.config.into_iter().collect(),
        validate_only: command.validate_only,
        ..Default::default()
    };

    let mut admin = context.admin()?;
    if !command.validate_only && super::question::is_due(command.yes) {
        let dry_run = changes::create(&mut admin, CreateTopicRequest { validate_only: true, ..request.clone() }).await;
        match dry_run.map(|checked| changes::creation_risk(&command.topic, &checked?)) {
            Ok(Some(risk)) => super::question::confirm(Page::of(format!("The new topic {risk}.")), "Create it?")?,
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            _ => {}
        }
    }

    let (answer, created) = match changes::create(&mut admin, request).await {
        Err(error) if error.kind == ErrorKind::Exists && command.if_not_exists => (None, false),
        answer => (answer?, !command.validate_only),
    };

    let created = TopicCreationReport {
        risk: answer.as_ref().and_then(|answer| changes::creation_risk(&command.topic, answer)),
        topic: command.topic,
        // Brokers report the counts as -1 if the user lacks DESCRIBE_CONFIGS on the topic.
        partitions: answer.as_ref().map(|answer| answer.partitions).filter(|count| *count >= 0),
        replication_factor: answer.as_ref().map(|answer| answer.replication_factor).filter(|count| *count >= 0),
        topic_id: answer.map(|answer| answer.topic_id),
        created,
    };

    let line = match (created.created, created.partitions) {
        (true, Some(partitions)) => format!(
            "topic {} is created: {}, replication factor {}",
            created.topic,
            output::counted(partitions as usize, "partition"),
            created.replication_factor.unwrap_or(-1)
        ),
        (true, None) => format!("topic {} is created", created.topic),
        (false, Some(partitions)) => format!(
            "topic {} could be created with {}",
            created.topic,
            output::counted(partitions as usize, "partition")
        ),
        (false, None) if created.topic_id.is_some() => format!("topic {} could be created", created.topic),
        (false, None) => format!("topic {} exists already", created.topic),
    };
    output::print(context.output, &created, |created| {
        Page::of(line).lines(created.risk.as_ref().map(|risk| format!("The new topic {risk}.")))
    })
}

#[derive(Serialize)]
struct TopicReport {
    topic: String,
    topic_id: String,
    internal: bool,
    configs: BTreeMap<String, String>,
    /// True if `configs` is empty because the user lacks the permission to read them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    configs_hidden: bool,
    /// The mirror that replicates into this topic from another cluster. `None` if there is none, or if the command has
    /// no access to Odradek's controllers.
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<MirrorEntry>,
    partitions: Vec<PartitionEntry>,
}

#[derive(Serialize)]
struct MirrorEntry {
    name: String,
    state: String,
}

#[derive(Serialize)]
struct PartitionEntry {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    /// `None` if the command has no access to Odradek's controllers.
    partition_epoch: Option<i32>,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    elr: Vec<i32>,
    last_known_elr: Vec<i32>,
    adding_replicas: Vec<i32>,
    removing_replicas: Vec<i32>,
    /// The partition's local and remote sizes and its upload lag. Only set for a topic with tiered storage.
    #[serde(flatten)]
    tiers: Option<PartitionTiers>,
}

impl TopicReport {
    fn new(answer: DescribeTopicResponse, tiers: &BTreeMap<i32, PartitionTiers>) -> Self {
        let state = super::mirror::state_word(answer.mirror_state());
        let partitions = answer.partitions.into_iter().map(|partition| PartitionEntry {
            partition: partition.partition,
            leader: (partition.leader >= 0).then_some(partition.leader),
            leader_epoch: partition.leader_epoch,
            partition_epoch: Some(partition.partition_epoch).filter(|epoch| *epoch >= 0),
            replicas: partition.replicas,
            isr: partition.isr,
            elr: partition.elr,
            last_known_elr: partition.last_known_elr,
            adding_replicas: partition.adding_replicas,
            removing_replicas: partition.removing_replicas,
            tiers: tiers.get(&partition.partition).copied(),
        });
        let mut partitions: Vec<PartitionEntry> = partitions.collect();
        partitions.sort_by_key(|partition| partition.partition);

        Self {
            topic: answer.name,
            topic_id: answer.topic_id,
            internal: answer.internal,
            configs: answer.configs.into_iter().collect(),
            configs_hidden: answer.configs_hidden,
            mirror: (!answer.mirror.is_empty()).then_some(MirrorEntry { name: answer.mirror, state }),
            partitions,
        }
    }
}

async fn describe(context: &Context, typed: Vec<String>) -> Result<(), ClientError> {
    let mut admin = context.admin()?;
    let names = selection::topic_names(&mut admin, typed).await?;
    let outcomes = describe_each(&mut admin, &names).await?;
    let survey = TierSurvey::read(context, outcomes.iter().flatten()).await;
    let failures = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).cloned());
    for (position, answer) in outcomes.into_iter().flatten().enumerate() {
        let tiers = survey.of(&answer);
        let report = TopicReport::new(answer, &tiers);
        let format = context.output;
        output::print(format, &report, |report| page(report, format).apart(position > 0))?;
    }
    admin.stale_warning().into_iter().for_each(output::note);
    output::fail_with_all(failures)
}

fn page(description: &TopicReport, format: output::OutputFormat) -> Page {
    let configs: Vec<String> = description.configs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let absent = if description.configs_hidden { "hidden without DESCRIBE_CONFIGS" } else { "none set" };
    let configs = if configs.is_empty() { absent.to_owned() } else { configs.join(" ") };
    let row = |partition: &PartitionEntry| {
        vec![
            partition.partition.to_string(),
            id(partition.leader.unwrap_or(-1)),
            partition.leader_epoch.to_string(),
            ids(&partition.replicas),
            ids(&partition.isr),
            ids(&partition.elr),
        ]
    };
    let mut rows: Vec<Vec<String>> = description.partitions.iter().map(row).collect();
    if format == output::OutputFormat::Tsv {
        // In TSV, the rows of several topics follow each other without a heading, so each row names its topic.
        rows.iter_mut().for_each(|row| row.push(description.topic.clone()));
    }

    let mut head = vec!["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR"];
    if description.partitions.iter().any(|one| one.tiers.is_some()) {
        head.extend(["LOCAL", "REMOTE", "UPLOAD LAG"]);
        for (row, partition) in rows.iter_mut().zip(&description.partitions) {
            row.extend(tier_cells(partition.tiers.unwrap_or_default(), format));
        }
    }

    let is_short = |one: &PartitionEntry| is_under_replicated(one.isr.len(), &one.replicas, &one.adding_replicas);
    let alarms = description.partitions.iter().map(|one| one.leader.is_none() || is_short(one));
    let mirror = description.mirror.as_ref().map(|MirrorEntry { name, state }| {
        format!("read-only copy of mirror {name} ({state}); `{}` shows its lag", command("mirror status", name))
    });
    Page::of(format!("topic {}  id {}  configs: {configs}", description.topic, description.topic_id))
        .lines(mirror)
        .table(Table::new(&head, rows).alarms(alarms))
}

fn tier_cells(tiers: PartitionTiers, format: output::OutputFormat) -> [String; 3] {
    let size = |bytes: Option<u64>| output::number(bytes.map(|bytes| format.bytes(bytes)));
    let remote_bytes = tiers.remote_bytes.map(i64::unsigned_abs);
    [size(tiers.local_bytes), size(remote_bytes), output::number(tiers.upload_lag_records)]
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::PartitionDescription;

    use super::*;

    fn report(tiers: Option<PartitionTiers>) -> TopicReport {
        let partition = PartitionDescription { leader: 1, replicas: vec![1], isr: vec![1], ..Default::default() };
        let answer = DescribeTopicResponse { partitions: vec![partition], ..Default::default() };
        TopicReport::new(answer, &tiers.map(|tiers| (0, tiers)).into_iter().collect())
    }

    /// The rows of the text, with single spaces.
    fn table(report: &TopicReport) -> Vec<String> {
        let text = page(report, output::OutputFormat::Text).plain();
        text.lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect()
    }

    #[test]
    fn only_a_tiered_topic_is_described_with_its_tiers() {
        let json = |report: &TopicReport| serde_json::to_value(report).expect("JSON")["partitions"][0].clone();
        let plain = report(None);
        assert_eq!(table(&plain), ["PARTITION LEADER EPOCH REPLICAS ISR ELR", "0 1 0 1 1 -"]);
        assert_eq!(json(&plain).get("remote_bytes"), None);

        let tiers = PartitionTiers { remote_bytes: Some(900), upload_lag_records: Some(40), ..Default::default() };
        let tiered = report(Some(tiers));
        let head = "PARTITION LEADER EPOCH REPLICAS ISR ELR LOCAL REMOTE UPLOAD LAG";
        assert_eq!(table(&tiered), [head, "0 1 0 1 1 - - 900 B 40"]);
        let json = json(&tiered);
        assert_eq!([&json["remote_bytes"], &json["upload_lag_records"]], [900, 40]);
        assert_eq!(json.get("local_bytes"), Some(&serde_json::Value::Null));
    }
}
