//! `odradek quorum`.

mod features;
mod members;
pub(super) mod recover;

use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_common::config::HostPort;
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::insight::quorum::{QuorumHealth, RECOVER_COMMAND};
use odradek_operations::insight::span;
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
use odradek_terminal::output::{self, OutputFormat, Page, Table, dash, number};
use serde::Serialize;

use super::Context;
use crate::args::QuorumCommand;

/// How long to wait for a controller election before reporting that there is no active controller. An election normally
/// takes about a second, and should not be reported as an outage.
const ELECTION_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct QuorumReport {
    cluster_id: String,
    leader_id: Option<i32>,
    has_majority: bool,
    leader_epoch: i64,
    high_watermark: i64,
    controllers: Vec<ControllerEntry>,
    observers: Vec<ObserverEntry>,
    /// The brokers whose metadata has diverged from the controllers' log, for example after the controllers were
    /// restored from a backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    diverged_brokers: Vec<i32>,
    refused: Vec<RefusedEntry>,
}

/// A controller process that has tried to register with the quorum, and was rejected.
#[derive(Serialize)]
struct RefusedEntry {
    controller_id: i32,
    endpoint: String,
    reason: String,
}

#[derive(Serialize)]
struct ControllerEntry {
    controller_id: i32,
    endpoint: String,
    directory_id: Option<String>,
    voter: bool,
    reachable: bool,
    log_end_offset: Option<i64>,
    lag: Option<i64>,
    last_fetch_timestamp_ms: Option<i64>,
    last_caught_up_timestamp_ms: Option<i64>,
}

/// A broker in its role as an observer of the metadata log, with its replication progress.
#[derive(Serialize)]
struct ObserverEntry {
    broker_id: i32,
    metadata_offset: Option<i64>,
    lag: Option<i64>,
    last_fetch_timestamp_ms: Option<i64>,
    last_caught_up_timestamp_ms: Option<i64>,
}

pub async fn execute(context: &Context, command: QuorumCommand) -> Result<(), ClientError> {
    match command {
        QuorumCommand::Status => status(context).await,
        QuorumCommand::Add(command) => members::add(context, command).await,
        QuorumCommand::Remove(command) => members::remove(context, command).await,
        QuorumCommand::Move(command) => members::relocate(context, command).await,
        QuorumCommand::Recover(command) => recover::execute(context, command).await,
        QuorumCommand::Features(command) => features::execute(context, command).await,
    }
}

/// Converts the API's -1, which stands for an unknown value, to `None`.
fn known(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

/// Reads the status of the controller quorum. If an election is in progress, waits briefly for it to finish.
pub async fn read(context: &Context) -> Result<QuorumStatusResponse, ClientError> {
    read_through(context, &mut context.admin()?).await
}

pub async fn read_through(context: &Context, admin: &mut ClusterAdmin) -> Result<QuorumStatusResponse, ClientError> {
    let deadline = context.world.instant() + ELECTION_MAX.min(context.options.timeout);
    loop {
        let status = admin.call("quorum", QuorumStatusRequest::default()).await?;
        let health = QuorumHealth::of(&status);
        if health.active.is_some() || !health.has_majority() || context.world.instant() >= deadline {
            return Ok(status);
        }
        context.world.sleep(POLL_INTERVAL).await;
    }
}

async fn status(context: &Context) -> Result<(), ClientError> {
    let status = read(context).await?;
    let health = QuorumHealth::of(&status);
    output::print_verdict(context.output, &QuorumReport::from(status), |status| page(context, status))?;
    if let Some(divergence) = health.divergence() {
        return Err(ClientError::failed(format!("{divergence}, and run `{RECOVER_COMMAND}`")));
    }
    health.outage().map_or(Ok(()), |outage| {
        Err(ClientError::failed(format!("{outage}; topics and leaders cannot change without an active controller")))
    })
}

fn page(context: &Context, status: &QuorumReport) -> Page {
    let heard = |time: Option<i64>| {
        number(time.map(|time| match context.output {
            OutputFormat::Text => format!("{} ago", span(context.clock().now_ms - time)),
            format => format.time(time),
        }))
    };

    let controllers = status.controllers.iter().map(|one| {
        let role = match status.leader_id {
            _ if !one.voter => "observer",
            _ if !one.reachable => "unreachable",
            Some(leader) if leader == one.controller_id => "active",
            Some(_) => "follower",
            None => "waiting",
        };
        [
            one.controller_id.to_string(),
            role.to_owned(),
            dash(&one.endpoint),
            number(one.log_end_offset),
            number(one.lag),
            heard(one.last_fetch_timestamp_ms),
        ]
    });

    let brokers = status.observers.iter().map(|one| {
        [
            one.broker_id.to_string(),
            "broker".to_owned(),
            dash(""),
            number(one.metadata_offset),
            number(one.lag),
            heard(one.last_fetch_timestamp_ms),
        ]
    });
    let refused = status.refused.iter().map(|one| {
        [one.controller_id.to_string(), "refused".to_owned(), dash(&one.endpoint), dash(""), dash(""), dash("")]
    });

    let rows = controllers.chain(refused).chain(brokers);
    let table = Table::new(&["NODE", "ROLE", "ENDPOINT", "LOG END", "LAG", "LAST HEARD"], rows)
        .optional(&["LOG END", "ENDPOINT"])
        .alarms(status.controllers.iter().map(|one| !one.reachable).chain(status.refused.iter().map(|_| true)))
        .if_empty("no controller responds");

    let state = match status.leader_id {
        Some(leader) => format!("active controller {leader}"),
        None if status.has_majority => "electing".to_owned(),
        None if status.controllers.is_empty() => "state unknown".to_owned(),
        None => "no majority responds".to_owned(),
    };
    let epoch = number(known(status.leader_epoch));
    let committed = number(known(status.high_watermark));
    let page = Page::of(format!("cluster {}  {state}  epoch {epoch}  high watermark {committed}", status.cluster_id));
    status.refused.iter().fold(page.table(table), |page, one| page.line(&one.reason))
}

impl From<QuorumStatusResponse> for QuorumReport {
    fn from(answer: QuorumStatusResponse) -> Self {
        let health = QuorumHealth::of(&answer);
        let is_reachable = |id| !health.silent.contains(&id);
        let controllers = answer.controllers.into_iter().map(|controller| ControllerEntry {
            controller_id: controller.controller_id,
            endpoint: if controller.port == 0 {
                String::new()
            } else {
                HostPort::text(&controller.host, controller.port)
            },
            reachable: is_reachable(controller.controller_id) && controller.reachable != Some(false),
            voter: controller.voter,
            directory_id: Some(controller.directory_id).filter(|id| !id.is_empty()),
            log_end_offset: known(controller.log_end_offset),
            lag: known(controller.lag)
                .filter(|_| controller.log_end_offset >= 0 && is_reachable(controller.controller_id)),
            last_fetch_timestamp_ms: known(controller.last_fetch_timestamp_ms),
            last_caught_up_timestamp_ms: known(controller.last_caught_up_timestamp_ms),
        });
        let mut controllers: Vec<ControllerEntry> = controllers.collect();
        controllers.sort_by_key(|controller| controller.controller_id);

        let observers = answer.observers.into_iter().map(|broker| ObserverEntry {
            broker_id: broker.broker_id,
            metadata_offset: known(broker.metadata_offset),
            lag: known(broker.lag),
            last_fetch_timestamp_ms: known(broker.last_fetch_timestamp_ms),
            last_caught_up_timestamp_ms: known(broker.last_caught_up_timestamp_ms),
        });
        let refused = answer.refused.into_iter().map(|one| RefusedEntry {
            controller_id: one.controller_id,
            endpoint: one.address,
            reason: one.reason,
        });

        Self {
            cluster_id: answer.cluster_id,
            leader_id: health.active,
            has_majority: health.has_majority(),
            leader_epoch: answer.leader_epoch,
            high_watermark: answer.high_watermark,
            controllers,
            observers: observers.collect(),
            diverged_brokers: answer.diverged_brokers,
            refused: refused.collect(),
        }
    }
}
