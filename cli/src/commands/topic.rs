//! `odradek topic`.

mod partitions;

use std::collections::BTreeMap;

use odradek_proto::admin::{
    CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, DescribeTopicRequest, DescribeTopicResponse,
    ListTopicsRequest, ReplicaAssignment, TopicListing,
};
use serde::Serialize;

use super::Context;
use crate::admin::{Admin, PAGE};
use crate::args::{ReplicaLists, TopicAlterArgs, TopicCommand, TopicCreateArgs};
use crate::error::{CliError, Exit};
use crate::output::{self, id, ids, table};

pub async fn execute(context: &Context, command: TopicCommand) -> Result<(), CliError> {
    match command {
        TopicCommand::Create(command) => create(context, command).await,
        TopicCommand::List { internal } => list(context, internal).await,
        TopicCommand::Describe { topic } => describe(context, topic).await,
        TopicCommand::Alter(command) => alter(context, command).await,
        TopicCommand::Offsets { topic, at, partition } => partitions::offsets(context, &topic, at, &partition).await,
        TopicCommand::Producers { topic, partition } => partitions::producers(context, &topic, &partition).await,
        TopicCommand::Copy(command) => super::copy::execute(context, command).await,
        TopicCommand::Delete { topic, if_exists } => delete(context, topic, if_exists).await,
    }
}

#[derive(Serialize)]
struct TopicCreationReport {
    topic: String,
    topic_id: Option<String>,
    partitions: Option<i32>,
    replication_factor: Option<i32>,
    created: bool,
}

async fn create(context: &Context, command: TopicCreateArgs) -> Result<(), CliError> {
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
    let topic = command.topic;
    let mut admin = context.admin()?;
    let answer = admin.call(&topic, request).await;
    let created = match answer {
        Ok(answer) => TopicCreationReport {
            topic,
            topic_id: Some(answer.topic_id),
            partitions: Some(answer.partitions),
            replication_factor: Some(answer.replication_factor),
            created: !command.validate_only,
        },
        // An earlier attempt, whose response was lost, may have created the topic.
        Err(error) if error.exit == Exit::Exists && (command.if_not_exists || admin.in_doubt) => TopicCreationReport {
            topic,
            topic_id: None,
            partitions: None,
            replication_factor: None,
            created: admin.in_doubt,
        },
        Err(error) => return Err(error),
    };
    output::print(context.global.output, &created, |created| match (created.created, created.partitions) {
        (true, Some(partitions)) => format!(
            "topic {} is created: {partitions} partitions, replication factor {}",
            created.topic,
            created.replication_factor.unwrap_or(-1)
        ),
        (true, None) => format!("topic {} is created", created.topic),
        (false, Some(partitions)) => format!("topic {} could be created with {partitions} partitions", created.topic),
        (false, None) => format!("topic {} exists already", created.topic),
    })
}

#[derive(Serialize)]
struct TopicsReport {
    topics: Vec<TopicEntry>,
}

#[derive(Serialize)]
struct TopicEntry {
    topic: String,
    topic_id: String,
    partitions: i32,
    replication_factor: i32,
    internal: bool,
    under_replicated_partitions: i32,
    offline_partitions: i32,
}

/// Lists all topics by name.
async fn all_topics(admin: &mut Admin, include_internal: bool) -> Result<Vec<TopicListing>, CliError> {
    let (mut found, mut more) = (Vec::<TopicListing>::new(), true);
    while more {
        let after = found.last().map(|last| last.name.clone()).unwrap_or_default();
        let ask =
            ListTopicsRequest { include_internal, limit: PAGE as i32, after: after.clone(), ..Default::default() };
        let page = admin.call("topics", ask).await?;
        more = page.more;
        found.extend(page.topics);
    }
    Ok(found)
}

async fn list(context: &Context, include_internal: bool) -> Result<(), CliError> {
    let found = all_topics(&mut context.admin()?, include_internal).await?;
    let topics = found.into_iter().map(|topic| TopicEntry {
        topic: topic.name,
        topic_id: topic.topic_id,
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        internal: topic.internal,
        under_replicated_partitions: topic.under_replicated,
        offline_partitions: topic.offline,
    });
    let mut listing = TopicsReport { topics: topics.collect() };
    listing.topics.sort_by(|a, b| a.topic.cmp(&b.topic));
    output::print(context.global.output, &listing, |listing| {
        if listing.topics.is_empty() {
            return "there are no topics; `odradek topic create NAME` makes one".to_owned();
        }
        let row = |topic: &TopicEntry| {
            vec![
                topic.topic.clone(),
                topic.partitions.to_string(),
                topic.replication_factor.to_string(),
                topic.under_replicated_partitions.to_string(),
                topic.offline_partitions.to_string(),
                topic.topic_id.clone(),
            ]
        };
        let rows: Vec<Vec<String>> = listing.topics.iter().map(row).collect();
        table(&["TOPIC", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "OFFLINE", "ID"], &rows)
    })
}

#[derive(Serialize)]
struct TopicReport {
    topic: String,
    topic_id: String,
    internal: bool,
    configs: BTreeMap<String, String>,
    partitions: Vec<PartitionEntry>,
}

#[derive(Serialize)]
struct PartitionEntry {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    partition_epoch: i32,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    elr: Vec<i32>,
    last_known_elr: Vec<i32>,
    adding_replicas: Vec<i32>,
    removing_replicas: Vec<i32>,
}

impl From<DescribeTopicResponse> for TopicReport {
    fn from(answer: DescribeTopicResponse) -> Self {
        let partitions = answer.partitions.into_iter().map(|partition| PartitionEntry {
            partition: partition.partition,
            leader: (partition.leader >= 0).then_some(partition.leader),
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            replicas: partition.replicas,
            isr: partition.isr,
            elr: partition.elr,
            last_known_elr: partition.last_known_elr,
            adding_replicas: partition.adding_replicas,
            removing_replicas: partition.removing_replicas,
        });
        let mut partitions: Vec<PartitionEntry> = partitions.collect();
        partitions.sort_by_key(|partition| partition.partition);
        Self {
            topic: answer.name,
            topic_id: answer.topic_id,
            internal: answer.internal,
            configs: answer.configs.into_iter().collect(),
            partitions,
        }
    }
}

async fn describe(context: &Context, topic: String) -> Result<(), CliError> {
    let ask = DescribeTopicRequest { name: topic.clone(), ..Default::default() };
    let description = TopicReport::from(context.admin()?.call(&topic, ask).await?);
    output::print(context.global.output, &description, |description| {
        let configs: Vec<String> = description.configs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let configs = if configs.is_empty() { "none set".to_owned() } else { configs.join(" ") };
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
        let rows: Vec<Vec<String>> = description.partitions.iter().map(row).collect();
        let head = ["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR"];
        format!("topic {}  id {}  configs: {configs}\n{}", description.topic, description.topic_id, table(&head, &rows))
    })
}

#[derive(Serialize)]
struct TopicChangeReport {
    topic: String,
    partitions: i32,
    partitions_before: usize,
    altered: bool,
}

async fn alter(context: &Context, command: TopicAlterArgs) -> Result<(), CliError> {
    let (topic, partitions, validate_only) = (command.topic, command.partitions, command.validate_only);
    let mut admin = context.admin()?;
    // The first new partition has this number.
    let existing = count_partitions(&mut admin, &topic).await?;
    let assignments = command.assignment.map_or(Vec::new(), |assignment| assignment.0).into_iter();
    let assignments = (existing as i32..)
        .zip(assignments)
        .map(|(partition, brokers)| ReplicaAssignment { partition: Some(partition), brokers })
        .collect::<Vec<_>>();
    let answer = admin
        .call(&topic, {
            let (name, assignments) = (topic.clone(), assignments.clone());
            CreatePartitionsRequest { name, partitions, assignments, validate_only, ..Default::default() }
        })
        .await;
    match answer {
        Ok(_) => {}
        // An earlier attempt, whose response was lost, may have succeeded.
        Err(_) if admin.in_doubt && count_partitions(&mut admin, &topic).await? == partitions as usize => {}
        Err(error) => return Err(error),
    }
    let altered = TopicChangeReport { topic, partitions, partitions_before: existing, altered: !validate_only };
    output::print(context.global.output, &altered, |altered| {
        let verb = if altered.altered { "has" } else { "could have" };
        format!(
            "topic {} {verb} {} partitions, {} before",
            altered.topic, altered.partitions, altered.partitions_before
        )
    })
}

async fn count_partitions(admin: &mut crate::admin::Admin, topic: &str) -> Result<usize, CliError> {
    let ask = DescribeTopicRequest { name: topic.to_owned(), ..Default::default() };
    Ok(admin.call(topic, ask).await?.partitions.len())
}

#[derive(Serialize)]
struct TopicDeletionReport {
    topic: String,
    deleted: bool,
}

async fn delete(context: &Context, topic: String, if_exists: bool) -> Result<(), CliError> {
    let mut admin = context.admin()?;
    let answer = admin.call(&topic, DeleteTopicRequest { name: topic.clone(), ..Default::default() }).await;
    let deleted = match answer {
        Ok(_) => true,
        // An earlier attempt, whose response was lost, may have deleted the topic.
        Err(error) if error.exit == Exit::NotFound && (if_exists || admin.in_doubt) => admin.in_doubt,
        Err(error) => return Err(error),
    };
    output::print(context.global.output, &TopicDeletionReport { topic, deleted }, |result| match result.deleted {
        true => format!("topic {} is deleted", result.topic),
        false => format!("there is no topic {}", result.topic),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use odradek_node::World;
    use odradek_proto::admin::ListTopicsResponse;

    use super::*;
    use crate::admin::tests::serve_topics;

    fn named(numbers: std::ops::Range<usize>) -> Vec<TopicListing> {
        // The longest valid names.
        let name = |number| format!("{number:0>249}");
        numbers.map(|number| TopicListing { name: name(number), ..TopicListing::default() }).collect()
    }

    #[tokio::test]
    async fn lists_are_read_in_pages_or_whole_from_older_controllers() {
        const TOPICS: usize = 20_000;
        let pages = serve_topics(|request| {
            let first = request.after.parse::<usize>().map_or(0, |last| last + 1);
            let last = TOPICS.min(first + request.limit as usize);
            Ok(ListTopicsResponse { topics: named(first..last), more: last < TOPICS, ..Default::default() })
        });
        let whole =
            serve_topics(|_| Ok(ListTopicsResponse { topics: named(0..TOPICS), more: false, ..Default::default() }));
        for controller in [pages.await, whole.await] {
            let mut admin = Admin::new(&World::real(), vec![controller], Duration::from_secs(60));
            let topics = all_topics(&mut admin, false).await.expect("listed");
            assert_eq!(topics, named(0..TOPICS));
        }
    }
}
