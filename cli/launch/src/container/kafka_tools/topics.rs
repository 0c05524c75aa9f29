//! `kafka-topics`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::ParseIntError;

use clap::ArgGroup;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::BrokerClient;
use odradek_operations::Client;
use odradek_operations::cluster::configs;
use odradek_operations::cluster::kafka_tools::{self, check};
use odradek_operations::cluster::selection::all_topics;
use odradek_operations::cluster::topics::changes;
use odradek_proto::admin::{
    ConfigResourceType, CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, ReplicaAssignment,
};
use odradek_terminal::output;
use odradek_wire::describe_topic_partitions_response::{
    DescribeTopicPartitionsResponsePartition as Partition, DescribeTopicPartitionsResponseTopic as Topic,
};
use odradek_wire::list_partition_reassignments_response::OngoingPartitionReassignment as Reassignment;

use super::configs::DEFAULT_SOURCE;
use super::{assignment, join, plain_name};

#[derive(clap::Args)]
#[command(group = ArgGroup::new("action").required(true))]
pub struct TopicsArgs {
    #[arg(long, group = "action", requires = "topic")]
    create: bool,
    #[arg(long, group = "action", requires_all = ["topic", "partitions"])]
    alter: bool,
    #[arg(long, group = "action", requires = "topic")]
    delete: bool,
    #[arg(long, group = "action")]
    list: bool,
    #[arg(long, group = "action")]
    describe: bool,
    #[arg(long, value_parser = plain_name)]
    topic: Option<String>,
    #[arg(long, allow_negative_numbers = true, conflicts_with_all = ["delete", "list", "describe"])]
    partitions: Option<i32>,
    #[arg(long, allow_negative_numbers = true, conflicts_with_all = NOT_CREATE)]
    replication_factor: Option<i32>,
    #[arg(long, value_delimiter = ',', value_parser = replicas, conflicts_with_all = NOT_CREATE)]
    replica_assignment: Vec<ReplicaAssignment>,
    #[arg(long, value_parser = assignment, conflicts_with_all = NOT_CREATE)]
    config: Vec<(String, String)>,
    #[arg(long, conflicts_with_all = NOT_CREATE)]
    if_not_exists: bool,
    #[arg(long, conflicts_with_all = ["create", "alter", "list", "describe"])]
    if_exists: bool,
    #[arg(long, conflicts_with_all = ["create", "alter", "delete", "describe"])]
    exclude_internal: bool,
    #[arg(long, conflicts_with_all = ["create", "alter", "delete", "list"])]
    under_replicated_partitions: bool,
}

const NOT_CREATE: [&str; 4] = ["alter", "delete", "list", "describe"];

fn replicas(text: &str) -> Result<ReplicaAssignment, ParseIntError> {
    let brokers = text.split(':').map(|id| id.trim().parse()).collect::<Result<_, _>>()?;
    Ok(ReplicaAssignment { partition: None, brokers })
}

pub async fn run(client: &Client, args: &TopicsArgs) -> Result<String, ClientError> {
    let name = args.topic.clone().unwrap_or_default();
    let error = match act(client, name.clone(), args).await {
        Err(error) if error.kind == ErrorKind::Exists && args.if_not_exists => return Ok(String::new()),
        Err(error) if error.kind == ErrorKind::NotFound && args.if_exists => return Ok(String::new()),
        Err(error) => error,
        text => return text,
    };

    // Scripts look for these words on standard output.
    let code = error.code.map(|code| format!(" ({})", code.name())).unwrap_or_default();
    let reason = match error.kind {
        ErrorKind::NotFound => format!("Topic '{name}' does not exist as expected"),
        ErrorKind::Exists => format!("Topic '{name}' already exists."),
        _ => error.message.strip_suffix(&code).unwrap_or(&error.message).to_owned(),
    };
    output::verbatim(&format!("Error while executing topic command : {reason}\n"))?;
    Err(error)
}

async fn act(client: &Client, name: String, args: &TopicsArgs) -> Result<String, ClientError> {
    if args.describe {
        return describe(&mut client.brokers().await?, args).await;
    }
    let admin = &mut client.admin()?;
    if args.list {
        let names = all_topics(admin, !args.exclude_internal).await?.into_iter().map(|topic| topic.name);
        return Ok(join(names.filter(|found| name.is_empty() || *found == name).collect::<BTreeSet<_>>(), "\n") + "\n");
    }

    if args.delete {
        changes::delete(admin, DeleteTopicRequest { name, ..Default::default() }).await?;
    } else if args.alter {
        let partitions = args.partitions.unwrap_or_default();
        changes::add_partitions(admin, CreatePartitionsRequest { name, partitions, ..Default::default() }).await?;
    } else {
        if name.contains(['.', '_']) {
            output::verbatim(
                "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could \
                 collide. To avoid issues it is best to use either, but not both.\n",
            )?;
        }
        let numbered = |(index, replicas)| ReplicaAssignment { partition: Some(index), ..replicas };
        let request = CreateTopicRequest {
            name: name.clone(),
            partitions: args.partitions,
            replication_factor: args.replication_factor,
            assignments: (0..).zip(args.replica_assignment.clone()).map(numbered).collect(),
            configs: args.config.iter().cloned().collect(),
            ..Default::default()
        };
        changes::create(admin, request).await?;
        return Ok(format!("Created topic {name}.\n"));
    }
    Ok(String::new())
}

async fn describe(brokers: &mut BrokerClient, args: &TopicsArgs) -> Result<String, ClientError> {
    let topics = kafka_tools::topics(brokers, args.topic.as_deref()).await?;
    let reassignments = kafka_tools::reassignments(brokers).await.unwrap_or_else(|error| {
        if !error.lacks_permission() {
            output::note(&error.message);
        }
        BTreeMap::new()
    });
    let configs =
        if args.under_replicated_partitions { BTreeMap::new() } else { read_configs(brokers, &topics).await? };

    let mut text = String::new();
    for (name, topic) in &topics {
        let reassignment = |partition: &Partition| reassignments.get(&(name.clone(), partition.partition_index));
        // The replicas that a reassignment adds do not count until it has finished.
        let factor = |partition: &Partition| match reassignment(partition) {
            Some(ongoing) => ongoing.replicas.len().saturating_sub(ongoing.adding_replicas.len()),
            None => partition.replica_nodes.len(),
        };

        if let Some(configs) = configs.get(name) {
            text += &format!(
                "Topic: {name}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {configs}\n",
                topic.topic_id,
                topic.partitions.len(),
                topic.partitions.first().map_or(0, factor)
            );
        }
        for partition in &topic.partitions {
            if !args.under_replicated_partitions || partition.isr_nodes.len() < factor(partition) {
                text += &partition_line(name, partition, reassignment(partition));
            }
        }
    }
    Ok(text)
}

fn partition_line(topic: &str, partition: &Partition, reassignment: Option<&Reassignment>) -> String {
    let ids = |ids: &[i32]| join(ids, ",");
    let leader = if partition.leader_id < 0 { "none".to_owned() } else { partition.leader_id.to_string() };
    let moving = reassignment.map(|ongoing| {
        let [adding, removing] = [&ongoing.adding_replicas, &ongoing.removing_replicas].map(|list| ids(list));
        format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
    });
    format!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{}\tElr: {}\tLastKnownElr: {}\n",
        partition.partition_index,
        ids(&partition.replica_nodes),
        ids(&partition.isr_nodes),
        moving.unwrap_or_default(),
        ids(partition.eligible_leader_replicas.as_deref().unwrap_or_default()),
        ids(partition.last_known_elr.as_deref().unwrap_or_default()),
    )
}

/// Only metadata is read, so an offline partition causes no delay.
pub async fn is_missing(brokers: &mut BrokerClient, name: &str) -> bool {
    kafka_tools::topics(brokers, Some(name)).await.is_err_and(|error| error.kind == ErrorKind::NotFound)
}

/// Returns, for each topic, a comma-separated `name=value` list of its configs whose source is not `DEFAULT_CONFIG`.
async fn read_configs(
    brokers: &mut BrokerClient,
    topics: &BTreeMap<String, Topic>,
) -> Result<BTreeMap<String, String>, ClientError> {
    let resources: Vec<_> = topics.keys().map(|name| (ConfigResourceType::Topic, name.clone())).collect();
    let mut lists = BTreeMap::new();
    for result in configs::describe(brokers, &resources, &[]).await? {
        check(&result.resource_name, result.error_code, result.error_message.as_deref())?;
        let changed = result.configs.iter().filter(|config| config.config_source != DEFAULT_SOURCE);
        let pairs = changed.map(|config| format!("{}={}", config.name, config.value.as_deref().unwrap_or("null")));
        lists.insert(result.resource_name.to_string(), join(pairs, ","));
    }
    Ok(lists)
}
