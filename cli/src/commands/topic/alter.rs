//! `odradek topic alter` adds partitions to a topic, or changes its replication factor.

use odradek_client::error::ClientError;
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::partitions::moves;
use odradek_operations::cluster::selection;
use odradek_operations::cluster::topics::changes::{add_partitions, count_partitions};
use odradek_proto::admin::{CreatePartitionsRequest, PlannedMove, ReplicaAssignment};
use odradek_terminal::output::{self, Page, counted};
use serde::Serialize;

use crate::args::TopicAlterArgs;
use crate::commands::{Context, denials};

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

pub async fn alter(context: &Context, command: TopicAlterArgs) -> Result<(), ClientError> {
    let mut admin = context.admin()?;
    let mut failures = Vec::new();
    for topic in selection::topic_names(&mut admin, vec![command.topic.clone()]).await? {
        match alter_one(context, &mut admin, &topic, &command).await {
            Ok(report) => output::print_verdict(context.output, &report, page)?,
            Err(error) if topic == command.topic || error.kind == odradek_client::error::ErrorKind::Unreachable => {
                return Err(error);
            }
            Err(error) => failures.push(error.reworded(|error| format!("{topic}: {error}"))),
        }
    }
    output::fail_with_all(failures)
}

async fn alter_one<'a>(
    context: &Context,
    admin: &mut ClusterAdmin,
    topic: &'a str,
    command: &TopicAlterArgs,
) -> Result<TopicChangeReport<'a>, ClientError> {
    let TopicAlterArgs { partitions, replication_factor, validate_only, .. } = *command;
    let partitions_before = count_partitions(admin, topic).await?;

    // Plan the new replication factor first, so that an impossible one is rejected before partitions are added, which
    // cannot be undone.
    let mut moves = plan(admin, topic, replication_factor).await?;
    if let Some(partitions) = partitions {
        let lists = command.assignment.iter().flat_map(|lists| lists.0.clone());
        let assignments = (partitions_before..)
            .zip(lists)
            .map(|(index, brokers)| ReplicaAssignment { partition: Some(index), brokers });
        let request = CreatePartitionsRequest {
            name: topic.to_owned(),
            partitions,
            assignments: assignments.collect(),
            validate_only,
            ..Default::default()
        };
        add_partitions(admin, request).await?;
        moves = plan(admin, topic, replication_factor).await?;
    }

    let partitions_reassigned = moves.len();
    if !validate_only {
        start(context, &moves).await?;
    }

    let altered = !validate_only && (partitions.is_some() || partitions_reassigned > 0);
    Ok(TopicChangeReport {
        topic,
        partitions: partitions.unwrap_or(partitions_before),
        partitions_before,
        altered,
        replication_factor,
        partitions_reassigned,
    })
}

async fn plan(admin: &mut ClusterAdmin, topic: &str, factor: Option<i32>) -> Result<Vec<PlannedMove>, ClientError> {
    let Some(factor) = factor else { return Ok(Vec::new()) };
    moves::plan_factor(admin, topic, factor).await
}

async fn start(context: &Context, planned: &[PlannedMove]) -> Result<(), ClientError> {
    let requests = Vec::from_iter(planned.iter().map(moves::start_of));
    crate::commands::pace::warn_of_throttle(moves::inherited_throttle(context, &requests).await);
    let outcomes = moves::start(context, &requests, moves::MoveOptions::default()).await?;
    let Some(one) = outcomes.into_iter().find(|one| !one.error.is_empty()) else { return Ok(()) };
    Err(denials::of_items(
        [one.error.as_str()],
        format!(
            "{}:{}: {} ({}); `odradek reassign list` shows the partitions that move",
            one.topic, one.partition, one.message, one.error
        ),
    ))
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
