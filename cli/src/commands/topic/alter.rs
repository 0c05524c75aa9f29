//! `odradek topic alter`: more partitions, or another number of replicas.

use odradek_proto::admin::{
    CreatePartitionsRequest, DescribeTopicRequest, PlanReassignmentRequest, PlannedMove, Reassignment,
    ReplicaAssignment,
};
use serde::Serialize;

use crate::args::TopicAlterArgs;
use crate::cluster::ClusterAdmin;
use crate::commands::{Context, reassign, selection};
use crate::error::CliError;
use crate::output::{self, Page, counted};

#[derive(Serialize)]
struct TopicChangeReport<'a> {
    topic: &'a str,
    partitions: i32,
    partitions_before: i32,
    altered: bool,
    /// Absent unless a change was requested.
    replication_factor: Option<i32>,
    partitions_reassigned: usize,
}

pub async fn alter(context: &Context, command: TopicAlterArgs) -> Result<(), CliError> {
    let (mut admin, mut failures) = (context.admin()?, Vec::new());
    for topic in selection::topic_names(&mut admin, vec![command.topic.clone()]).await? {
        match alter_one(context, &mut admin, &topic, &command).await {
            Ok(report) => output::print_verdict(context.global.output, &report, page)?,
            Err(error) if topic == command.topic || error.exit == crate::error::Exit::Unreachable => return Err(error),
            Err(error) => failures.push(CliError::new(error.exit, format!("{topic}: {error}"))),
        }
    }
    CliError::of_all(failures)
}

async fn alter_one<'a>(
    context: &Context,
    admin: &mut ClusterAdmin,
    topic: &'a str,
    command: &TopicAlterArgs,
) -> Result<TopicChangeReport<'a>, CliError> {
    let TopicAlterArgs { partitions, replication_factor, validate_only, .. } = *command;
    let partitions_before = count_partitions(admin, topic).await?;
    // An impossible factor is refused before partitions are added, which cannot be undone.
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
        match admin.call(topic, request).await {
            Ok(_) => {}
            // An earlier attempt, whose response was lost, may have succeeded.
            Err(_) if admin.in_doubt() && count_partitions(admin, topic).await? == partitions => {}
            Err(error) => return Err(error),
        }
        moves = plan(admin, topic, replication_factor).await?;
    }
    let partitions_reassigned = moves.len();
    if !validate_only {
        start(context, moves).await?;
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

async fn count_partitions(admin: &mut ClusterAdmin, topic: &str) -> Result<i32, CliError> {
    Ok(admin.call(topic, DescribeTopicRequest { name: topic.to_owned(), ..Default::default() }).await?.partitions.len()
        as i32)
}

async fn plan(admin: &mut ClusterAdmin, topic: &str, factor: Option<i32>) -> Result<Vec<PlannedMove>, CliError> {
    let Some(replication_factor) = factor else { return Ok(Vec::new()) };
    let mut moves = admin
        .call(
            topic,
            PlanReassignmentRequest { topics: vec![topic.to_owned()], replication_factor, ..Default::default() },
        )
        .await?
        .moves;
    // A plan also balances the brokers, which nobody requested for a partition with the right number of replicas.
    moves.retain(|one| one.target.len() != one.current.len());
    Ok(moves)
}

async fn start(context: &Context, moves: Vec<PlannedMove>) -> Result<(), CliError> {
    let moves = moves.into_iter().map(|one| Reassignment {
        topic: one.topic,
        partition: Some(one.partition),
        replicas: one.target,
        cancel: false,
    });
    match reassign::alter(context, moves.collect(), false).await?.into_iter().find(|one| !one.error.is_empty()) {
        None => Ok(()),
        Some(one) => Err(CliError::failed(format!(
            "{}:{}: {} ({}); `odradek reassign list` shows the partitions that move",
            one.topic, one.partition, one.message, one.error
        ))),
    }
}

fn page(report: &TopicChangeReport<'_>) -> Page {
    let TopicChangeReport { topic, partitions, partitions_before, altered, .. } = *report;
    let (verb, moved) =
        (if altered { "has" } else { "could have" }, counted(report.partitions_reassigned, "partition"));
    let added = (partitions != partitions_before)
        .then(|| format!("topic {topic} {verb} {partitions} partitions, {partitions_before} before"));
    let copied = report.replication_factor.map(|factor| match report.partitions_reassigned {
        0 => format!("topic {topic} has replication factor {factor} already"),
        _ if altered => format!("topic {topic} is changing to replication factor {factor} in {moved}; `odradek reassign watch {topic}` shows the progress"),
        _ => format!("topic {topic} could change to replication factor {factor} in {moved}"),
    });
    Page::default().lines(added).lines(copied)
}
