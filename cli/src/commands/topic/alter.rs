//! `odradek topic alter` adds partitions to a topic, or changes its replication factor.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::partitions::moves;
use odradek_operations::cluster::selection;
use odradek_operations::cluster::topics::changes::add_partitions_to_each;
use odradek_operations::cluster::topics::descriptions::describe_each;
use odradek_proto::admin::{CreatePartitionsRequest, PlannedMove, Reassignment, ReplicaAssignment};
use odradek_terminal::output::{self, Page, counted};
use serde::Serialize;

use crate::args::TopicAlterArgs;
use crate::commands::{Context, denials};

/// Each topic's partition count before the change, or why the topic has failed.
type PartitionCounts = BTreeMap<String, Result<i32, ClientError>>;

#[derive(Serialize)]
struct TopicChangeReport<'a> {
    topic: &'a str,
    partitions: i32,
    partitions_before: i32,
    altered: bool,
    /// The new replication factor, or `None` if no change of it was requested.
    replication_factor: Option<i32>,
    partitions_reassigned: usize,
}

/// Each step is one request for all topics. A topic that fails a step takes no part in the later ones.
pub async fn alter(context: &Context, command: TopicAlterArgs) -> Result<(), ClientError> {
    let TopicAlterArgs { partitions, replication_factor, validate_only, .. } = command;
    let admin = &mut context.admin()?;
    let names = selection::topic_names(admin, vec![command.topic.clone()]).await?;
    let counts = describe_each(admin, &names).await?.into_iter().map(|found| Ok(found?.partitions.len() as i32));
    let mut topics: PartitionCounts = names.into_iter().zip(counts).collect();

    // Plan the new replication factor first, so that an impossible one is rejected before partitions are added, which
    // cannot be undone.
    let mut planned = plan(admin, &mut topics, replication_factor).await?;
    if let Some(partitions) = partitions {
        let lists = command.assignment.as_ref().map_or(&[][..], |lists| &lists.0);
        // A repeated run must reach the replication factor of a topic that has its partitions already.
        let may_keep_count = replication_factor.is_some() && lists.is_empty();
        let growing = remaining(&topics).filter(|(_, before)| !may_keep_count || *before != partitions);
        let requests = growing.map(|(topic, before)| growth(topic, before..partitions, lists)).collect();
        let errors = add_partitions_to_each(admin, requests, validate_only).await?;
        topics.extend(errors.into_iter().map(|(topic, error)| (topic, Err(error))));
        planned = plan(admin, &mut topics, replication_factor).await?;
    }
    let requests = Vec::from_iter(planned.iter().map(moves::start_of));
    crate::commands::pace::warn_of_throttle(moves::inherited_throttle(context, &requests).await);
    if !validate_only {
        start(context, &mut topics, &requests).await?;
    }

    let mut failures = Vec::new();
    for (topic, outcome) in topics {
        match outcome {
            Ok(partitions_before) => {
                let partitions_reassigned = planned.iter().filter(|one| one.topic == topic).count();
                let report = TopicChangeReport {
                    topic: &topic,
                    partitions: partitions.unwrap_or(partitions_before),
                    partitions_before,
                    altered: !validate_only
                        && (partitions.is_some_and(|count| count != partitions_before) || partitions_reassigned > 0),
                    replication_factor,
                    partitions_reassigned,
                };
                output::print_verdict(context.output, &report, page)?;
            }
            Err(error) if topic == command.topic => return Err(error),
            Err(error) => failures.push(error.reworded(|error| format!("{topic}: {error}"))),
        }
    }
    output::fail_with_all(failures)
}

/// Returns the topics that have not failed, with their partition counts.
fn remaining(topics: &PartitionCounts) -> impl Iterator<Item = (&String, i32)> {
    topics.iter().filter_map(|(topic, count)| Some((topic, *count.as_ref().ok()?)))
}

fn growth(topic: &str, added: Range<i32>, lists: &[Vec<i32>]) -> CreatePartitionsRequest {
    let assignments = (added.start..)
        .zip(lists)
        .map(|(index, brokers)| ReplicaAssignment { partition: Some(index), brokers: brokers.clone() });
    CreatePartitionsRequest {
        name: topic.to_owned(),
        partitions: added.end,
        assignments: assignments.collect(),
        ..Default::default()
    }
}

async fn plan(
    admin: &mut ClusterAdmin,
    topics: &mut PartitionCounts,
    factor: Option<i32>,
) -> Result<Vec<PlannedMove>, ClientError> {
    let names = Vec::from_iter(remaining(topics).map(|(topic, _)| topic.clone()));
    let Some(factor) = factor else { return Ok(Vec::new()) };
    if names.len() > 1 {
        match moves::plan_factors(admin, &names, factor).await {
            Err(error) if error.kind != ErrorKind::Unreachable => {}
            planned => return planned,
        }
    }

    // A plan fails as a whole, so separate ones show which topics are at fault.
    let mut planned = Vec::new();
    for topic in names {
        match moves::plan_factor(admin, &topic, factor).await {
            Ok(moves) => planned.extend(moves),
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) => drop(topics.insert(topic, Err(error))),
        }
    }
    Ok(planned)
}

async fn start(context: &Context, topics: &mut PartitionCounts, requests: &[Reassignment]) -> Result<(), ClientError> {
    let outcomes = moves::start(context, requests, moves::MoveOptions::default()).await?;
    // The reverse order leaves each topic with its first error.
    for one in outcomes.into_iter().rev().filter(|one| !one.error.is_empty()) {
        let message = format!(
            "{}:{}: {} ({}); `odradek reassign list` shows the partitions that move",
            one.topic, one.partition, one.message, one.error
        );
        topics.insert(one.topic, Err(denials::of_items([one.error.as_str()], message)));
    }
    Ok(())
}

fn page(report: &TopicChangeReport<'_>) -> Page {
    let TopicChangeReport { topic, partitions, partitions_before, altered, .. } = *report;
    let verb = if altered { "has" } else { "could have" };
    let moved = counted(report.partitions_reassigned, "partition");
    let added = (partitions != partitions_before)
        .then(|| format!("topic {topic} {verb} {partitions} partitions, {partitions_before} before"));
    let copied = report.replication_factor.map(|factor| match report.partitions_reassigned {
        0 => format!("topic {topic} has replication factor {factor} already"),
        _ if altered => format!("topic {topic} is changing to replication factor {factor} in {moved}; `odradek reassign watch {topic}` shows the progress"),
        _ => format!("topic {topic} could change to replication factor {factor} in {moved}"),
    });
    Page::default().lines(added).lines(copied)
}
