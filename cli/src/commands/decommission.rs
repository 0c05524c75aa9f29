//! `odradek broker decommission` and `recommission`.

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
use odradek_operations::cluster::brokers;
use odradek_operations::cluster::partitions::moves::MovePace;
use odradek_proto::admin::DecommissionStatus;
use odradek_terminal::output::{self, Page};
use serde::Serialize;

use super::Context;
use super::disk_outlook::{self, DiskOutlookEntry};
use super::pace;
use crate::args::DecommissionArgs;

/// The interval at which the progress is read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Serialize, PartialEq)]
struct DecommissionProgress {
    broker_id: i32,
    state: &'static str,
    partitions_left: usize,
    /// The number of partitions that are not moving yet, because they have no target broker at the moment or are
    /// queued.
    partitions_waiting: usize,
    /// The number of the remaining partitions that give up their replica instead of moving it.
    partitions_shrinking: usize,
    /// The remaining partitions that have no leader, as `TOPIC:PARTITION`. The decommission cannot finish while there
    /// are any.
    offline: Vec<String>,
    /// The brokers that the remaining partitions wait for, although they are down.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    absent_brokers: Vec<i32>,
    /// The bytes that remain to be copied, or `None` if that is unknown.
    bytes_left: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
    /// The projected disk usage after all moves. Only present in a dry run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    disks: Vec<DiskOutlookEntry>,
}

pub async fn decommission(context: &Context, command: DecommissionArgs) -> Result<(), ClientError> {
    let id = command.id;
    let mut admin = context.controllers("broker decommission").await?;
    let Some(status) = brokers::decommission(&mut admin, id, command.dry_run).await? else { return done(context, id) };
    pace::warn_of_throttle(brokers::throttle(context, &status).await);
    let before = brokers::bytes_left(context, &status).await;
    if command.dry_run || command.no_wait {
        let state = if command.dry_run { "could be decommissioned" } else { "decommissioning" };
        let progress = progress(&mut admin, state, &status, before).await;
        if command.dry_run && !progress.offline.is_empty() {
            return Err(ClientError::failed(format!(
                "the decommission of broker {id} could not complete: {}",
                obstacle(&progress)
            )));
        }
        let page = |progress: &DecommissionProgress| {
            disk_outlook::append(Page::of(text(progress)), &progress.disks, context.output)
        };
        return output::print(context.output, &progress, page);
    }
    watch(context, admin, status, before).await
}

async fn watch(
    context: &Context,
    mut admin: Admin,
    mut status: DecommissionStatus,
    first: Option<u64>,
) -> Result<(), ClientError> {
    let id = status.broker_id;
    let pace = MovePace::new(context.world.instant(), first);
    let mut bytes = first;
    let mut last: Option<DecommissionProgress> = None;

    loop {
        let mut progress = progress(&mut admin, "decommissioning", &status, bytes).await;
        if last.as_ref() != Some(&progress) {
            last = Some(progress.clone());
            progress.seconds_left = pace.seconds_left(bytes, context.world.instant());
            output::print(context.output, &progress, text)?;
        }

        context.world.sleep(POLL_INTERVAL).await;
        status = match brokers::decommission_status(&mut admin, id).await? {
            Some(status) if status.decommissioning => status,
            Some(_) => return Err(ClientError::failed(format!("broker {id} was recommissioned meanwhile"))),
            None => return done(context, id),
        };
        bytes = brokers::bytes_left(context, &status).await;
    }
}

fn done(context: &Context, broker_id: i32) -> Result<(), ClientError> {
    let progress = DecommissionProgress {
        broker_id,
        state: "decommissioned",
        partitions_left: 0,
        partitions_waiting: 0,
        partitions_shrinking: 0,
        offline: Vec::new(),
        absent_brokers: Vec::new(),
        bytes_left: Some(0),
        seconds_left: None,
        disks: Vec::new(),
    };
    output::print(context.output, &progress, text)
}

async fn progress(
    admin: &mut Admin,
    state: &'static str,
    status: &DecommissionStatus,
    bytes_left: Option<u64>,
) -> DecommissionProgress {
    DecommissionProgress {
        broker_id: status.broker_id,
        state,
        partitions_left: status.partitions.len(),
        partitions_waiting: status.partitions.iter().filter(|partition| !partition.moving).count(),
        partitions_shrinking: status.partitions.iter().filter(|partition| partition.shrinks).count(),
        offline: brokers::offline_partitions(status),
        absent_brokers: brokers::awaited_absentees(admin, status).await,
        bytes_left,
        seconds_left: None,
        disks: disk_outlook::entries(&status.disks),
    }
}

fn obstacle(DecommissionProgress { offline, .. }: &DecommissionProgress) -> String {
    format!(
        "there is no leader to copy from for {}. Start a broker that has the records, or accept their loss with \
         `odradek elect unclean` during the decommission",
        odradek_client::text::some_of(offline)
    )
}

fn text(progress: &DecommissionProgress) -> String {
    let id = progress.broker_id;
    let size = progress.bytes_left.map_or_else(|| "of unknown size".to_owned(), output::bytes);
    match progress.state {
        "decommissioned" => format!(
            "broker {id} is decommissioned: it has no replicas, is unregistered, and its process exits; if restarted, \
             it rejoins the cluster"
        ),
        "could be decommissioned" => {
            let moving = output::counted(progress.partitions_left - progress.partitions_shrinking, "partition");
            let shrinking = match progress.partitions_shrinking {
                0 => String::new(),
                count => format!(
                    "; {} with the default replication factor would lose a replica",
                    output::counted(count, "partition")
                ),
            };
            format!("broker {id} could be decommissioned: {moving}, {size}, would move{shrinking}")
        }

        _ => {
            let eta = pace::text(progress.seconds_left);
            let obstacle = if !progress.offline.is_empty() {
                format!("; {}", obstacle(progress))
            } else if let Some(absent) = progress.absent_brokers.first() {
                format!(
                    "; it waits for broker {absent}, which is down. Start it, or if it is gone for good, also run \
                     `odradek broker decommission {absent} --no-wait`"
                )
            } else if progress.partitions_waiting == progress.partitions_left && progress.partitions_left > 0 {
                "; no move can begin now, and `odradek balance` shows why".to_owned()
            } else {
                String::new()
            };
            format!(
                "broker {id}: {} to go ({} waiting), {size}{eta}{obstacle}",
                output::counted(progress.partitions_left, "partition"),
                progress.partitions_waiting
            )
        }
    }
}

#[derive(Serialize)]
struct RecommissionReport {
    broker_id: i32,
    undone: i32,
    was_emptied: bool,
}

pub async fn recommission(context: &Context, id: i32) -> Result<(), ClientError> {
    let outcome = brokers::recommission(context, id).await?;
    let report = RecommissionReport { broker_id: id, undone: outcome.undone, was_emptied: outcome.was_emptied };
    output::print(context.output, &report, |kept| {
        if kept.was_emptied && kept.undone == 0 {
            return format!("broker {id} receives replicas again");
        }
        format!(
            "broker {} stays; {} moves were undone. Replicas that have already moved do not return: `odradek reassign \
             plan` rebalances them",
            kept.broker_id, kept.undone
        )
    })
}
