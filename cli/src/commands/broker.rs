//! `odradek broker`.

use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::some_of;
use odradek_operations::cluster::partitions::elections;
use odradek_operations::cluster::{BrokerClient, ClusterAdmin, brokers, evidence};
use odradek_proto::admin::{BrokerDescription, FenceBrokerRequest, UnfenceBrokerRequest, UnregisterBrokerRequest};
use odradek_terminal::output::{self, Page, Table};
use serde::Serialize;

use super::{Context, question};
use crate::args::{BrokerCommand, LossFlags};

/// How often `odradek broker wait` polls the list of brokers.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SILENT: &str = "silent";

pub async fn execute(context: &Context, command: BrokerCommand) -> Result<(), ClientError> {
    let admin = || context.admin();
    let listing = |brokers: Vec<BrokerDescription>| BrokersReport {
        brokers: brokers.into_iter().map(BrokerEntry::from).collect(),
    };
    match command {
        BrokerCommand::Decommission(command) => super::decommission::decommission(context, command).await,
        BrokerCommand::LogDirs { ids, topic } => {
            let topics = odradek_operations::cluster::selection::topic_names(&mut admin()?, topic).await?;
            super::log_dirs::execute(context, &ids, &topics).await
        }
        BrokerCommand::Strays(args) => super::strays::execute(context, args.command).await,
        BrokerCommand::Maintenance(args) => super::balance::maintenance(context, args).await,
        BrokerCommand::Recommission { id } => super::decommission::recommission(context, id).await,
        BrokerCommand::List => {
            let mut admin = admin()?;
            let mut report = listing(brokers::list(&mut admin).await?);
            admin.stale_warning().into_iter().for_each(output::note);
            mark_silent(context, &mut report.brokers).await;
            output::print(context.output, &report, text)
        }
        BrokerCommand::Describe { id } => {
            let mut admin = admin()?;
            let mut broker = BrokerEntry::from(find(&mut admin, id).await?);
            admin.stale_warning().into_iter().for_each(output::note);
            mark_silent(context, std::slice::from_mut(&mut broker)).await;
            output::print(context.output, &broker, |broker| description(context, broker))
        }
        BrokerCommand::Unregister { id, force, flags } => unregister(context, &mut admin()?, id, force, flags).await,
        BrokerCommand::Fence { id, force } => fence(context, id, force).await,
        BrokerCommand::Unfence { id } => unfence(context, id).await,
        BrokerCommand::Wait { count } => {
            let brokers = wait(context, &mut admin()?, count).await?;
            match context.output {
                // Scripts need only the exit code.
                output::OutputFormat::Text | output::OutputFormat::Tsv => Ok(()),
                output::OutputFormat::Json => output::print(context.output, &listing(brokers), text),
            }
        }
    }
}

/// Contacts the unfenced brokers that are listed without a broker epoch, and marks those that do not respond as
/// `silent`. Such a list comes from a broker's cached metadata, in which a dead broker stays unfenced for as long as no
/// controller is active.
async fn mark_silent(context: &Context, entries: &mut [BrokerEntry]) {
    let unconfirmed = entries.iter().filter(|entry| entry.broker_epoch.is_none() && !entry.fenced);
    let address = |entry: &BrokerEntry| Some((entry.broker_id, brokers::address_of(entry.endpoints.first()?)?));
    let mut brokers = BrokerClient::new(&context.world, Vec::new(), context.options.timeout);
    let responses = evidence::roll_call(&mut brokers, unconfirmed.filter_map(address).collect()).await;
    for entry in entries.iter_mut().filter(|entry| responses.get(&entry.broker_id) == Some(&false)) {
        entry.state = SILENT;
    }
}

async fn find(admin: &mut ClusterAdmin, id: i32) -> Result<BrokerDescription, ClientError> {
    let found = brokers::list(admin).await?.into_iter().find(|broker| broker.broker_id == id);
    let missing = || format!("no broker {id} is registered; `odradek broker list` shows all");
    found.ok_or_else(|| ClientError::new(ErrorKind::NotFound, missing()))
}

#[derive(Serialize)]
struct UnregistrationReport {
    broker_id: i32,
    unregistered: bool,
    /// The number of partitions that still have a replica assigned to the broker.
    replicas: i32,
    /// The partitions, as `topic:partition`, that wait for this broker as their last leader, and may lose records
    /// written with `acks=1`.
    losing_partitions: Vec<String>,
}

async fn unregister(
    context: &Context,
    admin: &mut ClusterAdmin,
    id: i32,
    force: bool,
    flags: LossFlags,
) -> Result<(), ClientError> {
    let broker = find(admin, id).await?;
    if !broker.fenced && !force {
        return Err(ClientError::failed(format!(
            "broker {id} is serving; stop it first, or remove it while it runs with --force"
        )));
    }

    let subject = format!("broker {id}");
    let ask = UnregisterBrokerRequest { broker_id: Some(id), force, ..Default::default() };
    admin.call(&subject, UnregisterBrokerRequest { validate_only: true, ..ask.clone() }).await?;

    let replicas = output::counted(broker.replicas as usize, "partition");
    let preview = Page::of(format!("Broker {id} has replicas of {replicas}, which stay missing until a reassignment."));
    let losing_partitions = elections::awaiting(admin, id).await?;
    let losing = (!losing_partitions.is_empty()).then(|| some_of(&losing_partitions));
    let preview = preview.lines(losing.iter().map(|names| {
        format!("Acknowledged acks=1 records of {names} will be lost, because only this broker has them. To keep them, start it.")
    }));
    let report =
        UnregistrationReport { broker_id: id, unregistered: false, replicas: broker.replicas, losing_partitions };

    if flags.dry_run {
        return output::print(context.output, &report, |_| preview.line(question::NOT_DONE));
    }
    if broker.replicas > 0 && question::is_due(flags.yes) {
        question::confirm(preview, "Unregister it?")?;
    }

    match admin.call(&subject, ask).await {
        Ok(_) => {}
        // An earlier attempt, whose response was lost, may have succeeded.
        Err(error) if error.kind == ErrorKind::NotFound && admin.in_doubt() => {}
        Err(error) => return Err(error),
    }

    let done = UnregistrationReport { unregistered: true, ..report };
    let loss = losing.map(|names| format!("; the last acks=1 records of {names} are lost")).unwrap_or_default();
    output::print(context.output, &done, |done| match done.replicas {
        0 => format!("broker {} is unregistered", done.broker_id),
        replicas => format!(
            "broker {} is unregistered; it stays a missing replica of {} until a reassignment{loss}",
            done.broker_id,
            output::counted(replicas as usize, "partition")
        ),
    })
}

#[derive(Serialize)]
struct FencingReport {
    broker_id: i32,
    fenced_by_operator: bool,
}

async fn fence(context: &Context, id: i32, force: bool) -> Result<(), ClientError> {
    let ask = FenceBrokerRequest { broker_id: Some(id), force, ..Default::default() };
    context.controllers("broker fence").await?.call(&format!("broker {id}"), ask).await?;
    output::print(context.output, &FencingReport { broker_id: id, fenced_by_operator: true }, |_| {
        format!("broker {id} is fenced, and stays so until `odradek broker unfence {id}`")
    })
}

async fn unfence(context: &Context, id: i32) -> Result<(), ClientError> {
    let ask = UnfenceBrokerRequest { broker_id: Some(id), ..Default::default() };
    context.controllers("broker unfence").await?.call(&format!("broker {id}"), ask).await?;
    output::print(context.output, &FencingReport { broker_id: id, fenced_by_operator: false }, |_| {
        format!("broker {id} is unfenced, and serves clients as soon as it is running and has caught up")
    })
}

fn description(context: &Context, broker: &BrokerEntry) -> Page {
    let until = |at_ms| format!(" until {}", super::balance::time(context, at_ms));
    let rows = [
        ("broker", broker.broker_id.to_string()),
        ("state", broker.state_text() + &broker.maintenance_until_timestamp_ms.map(until).unwrap_or_default()),
        ("endpoints", broker.endpoints.join(" ")),
        ("rack", broker.rack.clone().unwrap_or_else(|| "-".to_owned())),
        ("leaders", broker.leaders.to_string()),
        ("replicas", broker.replicas.to_string()),
        ("epoch", output::number(broker.broker_epoch)),
        ("incarnation", output::number(broker.incarnation_id.as_ref())),
    ];
    Page::default().fields(rows)
}

async fn wait(
    context: &Context,
    admin: &mut ClusterAdmin,
    count: usize,
) -> Result<Vec<BrokerDescription>, ClientError> {
    let deadline = context.world.instant() + context.options.timeout;
    loop {
        let brokers = brokers::list(admin).await?;
        let serving = brokers.iter().filter(|broker| !broker.fenced && !broker.in_controlled_shutdown).count();
        if serving >= count {
            return Ok(brokers);
        }
        if context.world.instant() >= deadline {
            return Err(ClientError::failed(format!(
                "only {serving} of {count} brokers are serving after {} s ({} are registered)",
                context.options.timeout.as_secs_f64(),
                brokers.len()
            )));
        }
        context.world.sleep(POLL_INTERVAL).await;
    }
}

#[derive(Serialize)]
struct BrokersReport {
    brokers: Vec<BrokerEntry>,
}

#[derive(Serialize)]
struct BrokerEntry {
    broker_id: i32,
    state: &'static str,
    endpoints: Vec<String>,
    rack: Option<String>,
    leaders: i32,
    replicas: i32,
    /// The broker epoch and the incarnation ID are `None` if the command has no access to Odradek's controllers.
    broker_epoch: Option<i64>,
    incarnation_id: Option<String>,
    fenced: bool,
    in_controlled_shutdown: bool,
    decommissioning: bool,
    fenced_by_operator: bool,
    maintenance_until_timestamp_ms: Option<i64>,
    emptied: bool,
}

impl BrokerEntry {
    fn state_text(&self) -> String {
        let maintenance = if self.maintenance_until_timestamp_ms.is_some() { ", in maintenance" } else { "" };
        let emptied = if self.emptied { ", kept empty" } else { "" };
        format!("{}{emptied}{maintenance}", self.state)
    }
}

impl From<BrokerDescription> for BrokerEntry {
    fn from(broker: BrokerDescription) -> Self {
        let state = match (broker.fenced, broker.in_controlled_shutdown) {
            (true, _) if broker.fenced_by_operator => "fenced by hand",
            (true, _) => "fenced",
            (false, true) => "shutting down",
            (false, false) if broker.decommissioning => "decommissioning",
            (false, false) => "serving",
        };
        Self {
            broker_id: broker.broker_id,
            state,
            endpoints: broker.endpoints,
            rack: broker.rack,
            leaders: broker.leaders,
            replicas: broker.replicas,
            broker_epoch: Some(broker.broker_epoch).filter(|epoch| *epoch >= 0),
            incarnation_id: Some(broker.incarnation_id).filter(|id| !id.is_empty()),
            fenced: broker.fenced,
            in_controlled_shutdown: broker.in_controlled_shutdown,
            decommissioning: broker.decommissioning,
            fenced_by_operator: broker.fenced_by_operator,
            maintenance_until_timestamp_ms: broker.maintenance_until_timestamp_ms,
            emptied: broker.emptied,
        }
    }
}

fn text(listing: &BrokersReport) -> Table {
    let row = |broker: &BrokerEntry| {
        vec![
            broker.broker_id.to_string(),
            broker.state_text(),
            broker.endpoints.join(" "),
            broker.rack.clone().unwrap_or_else(|| "-".to_owned()),
            broker.leaders.to_string(),
            broker.replicas.to_string(),
            output::number(broker.broker_epoch),
        ]
    };
    let rows: Vec<Vec<String>> = listing.brokers.iter().map(row).collect();
    Table::new(&["BROKER", "STATE", "ENDPOINTS", "RACK", "LEADERS", "REPLICAS", "EPOCH"], &rows)
        .optional(&["EPOCH", "RACK", "REPLICAS"])
        .alarms(listing.brokers.iter().map(|broker| broker.fenced || broker.state == SILENT))
        .if_empty("no broker has registered")
}
