//! `odradek status`. This module collects facts from the cluster, and the `insight` module of `odradek-operations`
//! evaluates them.
//!
//! A check that fails is reported as a finding, so the command still works while parts of the cluster are down. A check
//! for which the user lacks the permission is omitted instead. There is no report if the brokers refuse to provide the
//! metadata, or if neither they nor the controllers can be read.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_metadata::{Image, Topic};
use odradek_operations::cluster::evidence;
use odradek_operations::cluster::facts::{self, MIN_ISR, MinIsr};
use odradek_operations::cluster::lag::LagSurvey;
use odradek_operations::cluster::transactions::ProducerSurvey;
use odradek_operations::cluster::usage::{DiskUsage, byte_rates};
use odradek_operations::cluster::{BrokerClient, ClusterCall, configs, losses, partitions};
use odradek_operations::insight::evidence::{
    BrokerState, ControllerReport, HealthVerdict, MetadataDoubt, NodeEvidence, NodeStates, ReadingTime, RollCall,
};
use odradek_operations::insight::health::{
    ClusterFacts, DataSafety, HangingTransaction, HealthFinding, HealthNote, TopicFacts,
};
use odradek_operations::insight::node_troubles::NodeTrouble;
use odradek_operations::insight::quorum::QuorumHealth;
use odradek_operations::insight::{integrity, span};
use odradek_proto::admin::{BalanceFinding, ConfigResourceType, OngoingReassignment, OpenLosses, QuorumStatusRequest};
use odradek_terminal::output::{self, OutputFormat, Page, Table, bytes, counted};
use serde::Serialize;

use super::{Context, denials};
use crate::args::StatusArgs;

/// The timeout for each check. A node that takes longer is reported as a problem.
const CHECK_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct StatusReport {
    cluster: String,
    cluster_id: Option<String>,
    healthy: bool,
    /// The most severe verdict among `data` and all `findings`.
    verdict: HealthVerdict,
    data: DataSafety,
    /// The numbers of brokers and of voting controllers that respond.
    brokers: usize,
    controllers: Option<usize>,
    /// The number of topics, excluding internal ones.
    topics: Option<usize>,
    /// The number of topics that the user gave partitions with one replica.
    unreplicated_topics: usize,
    bytes_in_per_second: Option<u64>,
    bytes_out_per_second: Option<u64>,
    /// The age of the newest metadata backup in the object store.
    backup_age_ms: Option<i64>,
    /// Every log directory has been completely checked for corruption (scrubbed) within this time. `None` if any has
    /// not been checked yet, or its state is unknown.
    scrub_age_ms: Option<i64>,
    findings: Vec<HealthFinding>,
    /// Informational notes, which do not make the cluster unhealthy.
    notes: Vec<HealthNote>,
    /// True if some checks were skipped because the user lacks the permissions for them.
    is_partial: bool,
}

/// What the controllers have reported for `odradek status`, with their cluster ID.
struct ControllerReading {
    cluster_id: String,
    report: ControllerReport,
    node_troubles: Vec<NodeTrouble>,
    refused_peers: Vec<NodeTrouble>,
    open_losses: Option<OpenLosses>,
    balance: Vec<BalanceFinding>,
    /// When the newest backup was written to the object store, or 0 if there is none.
    backup_timestamp_ms: i64,
    time: ReadingTime,
}

/// One broker's copy of the metadata, and which of the brokers listed in it have responded (`roll_call`).
struct MetadataReading {
    image: Image,
    roll_call: RollCall,
    time: ReadingTime,
    moves: Vec<OngoingReassignment>,
    /// `min.insync.replicas` by topic, only for topics with replicas that are out of sync or on an unresponsive broker.
    min_isrs: BTreeMap<String, MinIsr>,
}

pub async fn execute(context: &Context, command: StatusArgs) -> Result<(), ClientError> {
    let context = &context.within(CHECK_MAX);
    let rates = async { byte_rates(&mut context.each_broker().await.ok()?).await };
    let (mut controllers, read, rates) = tokio::join!(from_controllers(context), from_brokers(context), rates);
    let (mut metadata, mut facts, mut gaps) = match read {
        Ok((metadata, facts, gaps)) => (Some(metadata), facts, gaps),
        Err(error) if controllers.is_err() || error.denial().is_some() => return Err(error),
        Err(error) => (None, ClusterFacts::default(), vec![error]),
    };

    // If the broker's metadata turns out to be stale, read it again from a broker that is up to date.
    facts.nodes = judge_nodes(context, &controllers, metadata.as_ref());
    if facts.nodes.doubt == Some(MetadataDoubt::Outdated)
        && let Some(outdated) = &metadata
    {
        let (again, newer) = tokio::join!(from_controllers(context), from_follower(context, outdated, &facts.nodes));
        controllers = again;
        metadata = newer.or(metadata);
        facts.nodes = judge_nodes(context, &controllers, metadata.as_ref());
    }

    facts.topics = metadata.map(|metadata| metadata.topics(&facts.nodes));
    facts.node_troubles = controllers.as_ref().map(|reading| reading.node_troubles.clone()).unwrap_or_default();
    facts.refused_peers = controllers.as_ref().map(|reading| reading.refused_peers.clone()).unwrap_or_default();
    facts.open_losses = controllers.as_ref().ok().and_then(|reading| reading.open_losses.clone());
    facts.balance = controllers.as_ref().map(|reading| reading.balance.clone()).unwrap_or_default();
    if facts.topics.is_some() && facts.nodes.quorum.as_ref().is_some_and(|it| it.active.is_some()) {
        facts.hanging_transactions = hanging_transactions(context, &mut gaps).await;
    }

    gaps.extend(controllers.as_ref().err().cloned());
    let is_partial = gaps.iter().any(ClientError::lacks_permission);
    facts.gaps.extend(gaps.into_iter().filter(|gap| !gap.lacks_permission()).map(|gap| gap.message));
    facts.gaps.sort();
    facts.gaps.dedup();

    let findings = facts.findings(i64::try_from(command.late.as_millis()).unwrap_or(i64::MAX), context.clock());
    let target = context.target()?;
    let backed_up_ms = controllers.as_ref().ok().map(|reading| reading.backup_timestamp_ms).filter(|time| *time > 0);
    let scrubbed_ms = integrity::all_scrubbed_since(&facts.directories).filter(|_| facts.gaps.is_empty());
    let report = StatusReport {
        backup_age_ms: backed_up_ms.map(|time| context.clock().now_ms.saturating_sub(time).max(0)),
        scrub_age_ms: scrubbed_ms.map(|time| context.clock().now_ms.saturating_sub(time).max(0)),
        cluster: target.profile.clone().unwrap_or_else(|| target.label()),
        cluster_id: controllers.ok().map(|reading| reading.cluster_id),
        healthy: findings.is_empty(),
        verdict: findings.iter().map(|one| one.verdict).fold(facts.safety().verdict(), HealthVerdict::max),
        data: facts.safety(),
        notes: facts.notes(context.clock()),
        unreplicated_topics: facts.unreplicated_topics(),
        brokers: facts.nodes.brokers_in(BrokerState::Responding).len(),
        controllers: facts.nodes.quorum.map(|quorum| quorum.voters - quorum.silent.len()),
        topics: facts.topics.map(|topics| topics.iter().filter(|topic| !topic.is_internal).count()),
        bytes_in_per_second: rates.map(|[produced, _]| produced),
        bytes_out_per_second: rates.map(|[_, fetched]| fetched),
        findings,
        is_partial,
    };

    let omitted = is_partial.then(|| {
        format!(
            "Only the topics, groups and checks that this user is authorized for are included; `{}` allows all.",
            denials::command(context, denials::OBSERVER)
        )
    });
    output::print_verdict(context.output, &report, |report| page(report, context.output).lines(omitted))?;
    if report.healthy { Ok(()) } else { Err(output::reported()) }
}

fn judge_nodes(
    context: &Context,
    controllers: &Result<ControllerReading, ClientError>,
    metadata: Option<&MetadataReading>,
) -> NodeStates {
    let evidence = NodeEvidence {
        stored: metadata.map(|metadata| evidence::stored_brokers(&metadata.image)),
        controllers: controllers.as_ref().ok().map(|reading| (&reading.report, reading.time)),
        expects_controllers: !controllers.as_ref().is_err_and(ClientError::lacks_permission),
        roll_call: metadata.map(|metadata| (&metadata.roll_call, metadata.time)),
    };
    evidence.judge(context.clock().now_ms)
}

fn just_read(context: &Context) -> ReadingTime {
    ReadingTime::new(context.clock().now_ms, Duration::ZERO)
}

async fn from_controllers(context: &Context) -> Result<ControllerReading, ClientError> {
    let mut admin = context.admin()?;
    let (report, status) = match super::quorum::read_through(context, &mut admin).await {
        Ok(status) => (evidence::controller_report(&mut admin, &status).await?, status),
        // Without the permission, try through a broker. If that fails too, return the first denial.
        Err(denial) if denial.lacks_permission() => {
            let Ok(mut brokers) = context.brokers().await else { return Err(denial) };
            let status = QuorumStatusRequest::default().through_brokers(&mut brokers).await.map_err(|_| denial)?;
            (ControllerReport { quorum: QuorumHealth::of(&status), unfenced: None }, status)
        }
        Err(error) => return Err(error),
    };
    let node_troubles = NodeTrouble::all_of(&status.node_conditions);
    Ok(ControllerReading {
        cluster_id: status.cluster_id,
        report,
        node_troubles,
        refused_peers: NodeTrouble::of_peers(&status.node_conditions),
        open_losses: status.open_losses,
        balance: status.balance.map(|balance| balance.findings).unwrap_or_default(),
        backup_timestamp_ms: status.remote_backup_timestamp_ms,
        time: just_read(context),
    })
}

/// Reads the metadata again, from a broker that still follows the controllers, after the first copy has turned out to
/// be stale.
async fn from_follower(context: &Context, outdated: &MetadataReading, nodes: &NodeStates) -> Option<MetadataReading> {
    let mut addresses = evidence::addresses_of(&outdated.image);
    addresses.retain(|id, _| nodes.broker(*id) == BrokerState::Responding);
    let addresses = Some(Vec::from_iter(addresses.into_values())).filter(|addresses| !addresses.is_empty())?;
    let mut brokers = BrokerClient::new(&context.world, addresses, context.options.timeout);
    let image = brokers.read_image().await.ok()?;
    MetadataReading::of(context, &mut brokers, image).await.ok()
}

/// Queries the brokers. Returns the metadata, the facts about disks and consumer groups, and an error for each part
/// that could not be read.
async fn from_brokers(context: &Context) -> Result<(MetadataReading, ClusterFacts, Vec<ClientError>), ClientError> {
    let mut for_topics = context.brokers().await?;
    let mut for_disks = context.brokers().await?;
    let mut for_groups = context.brokers().await?;
    let image = for_topics.recent_image().await?;
    for_disks.remember(image.clone());
    for_groups.remember(image.clone());
    let (metadata, disks, groups) = tokio::join!(
        MetadataReading::of(context, &mut for_topics, image),
        DiskUsage::read_with_forecast(&mut for_disks),
        LagSurvey::read(&mut for_groups, &[], None)
    );

    let (directories, mut gaps) =
        disks.map_or_else(|error| (Vec::new(), vec![error]), |usage| (usage.directories, usage.gaps));
    let (groups, of_groups) =
        groups.map_or_else(|error| (Vec::new(), vec![error]), |survey| (survey.groups, survey.gaps));
    // Only the first error is kept, because an unresponsive coordinator causes the same error for all its groups.
    gaps.extend(of_groups.into_iter().next());
    Ok((metadata?, ClusterFacts { directories, groups, ..Default::default() }, gaps))
}

/// Searches for hanging transactions. This queries every partition, so it only runs if the data loss ledger has an
/// entry for `__transaction_state`, acknowledged or not.
async fn hanging_transactions(context: &Context, gaps: &mut Vec<ClientError>) -> Vec<HangingTransaction> {
    let ledger = async { losses::list(&mut context.controllers("status").await?, true).await };
    if !ledger.await.is_ok_and(|all| all.iter().any(|loss| loss.topic == "__transaction_state")) {
        return Vec::new();
    }

    let survey = async { ProducerSurvey::hanging(&mut context.brokers().await?, None, context.clock().now_ms).await };
    let survey = survey.await;
    let survey = survey.unwrap_or_else(|error| ProducerSurvey { producers: Vec::new(), gaps: vec![error] });
    gaps.extend(survey.gaps.into_iter().next());
    let hanging = survey.producers.into_iter().filter_map(|one| {
        let start_offset = one.producer.transaction_start_offset?;
        Some(HangingTransaction { topic: one.topic, partition: one.partition, start_offset })
    });
    hanging.collect()
}

impl MetadataReading {
    async fn of(context: &Context, brokers: &mut BrokerClient, image: Image) -> Result<Self, ClientError> {
        let roll_call = evidence::roll_call(brokers, evidence::addresses_of(&image)).await;
        let time = just_read(context);
        let has_silent_replica = |topic: &Topic| {
            topic.partitions().flat_map(|(_, one)| one.isr.iter()).any(|id| roll_call.get(&id.0) == Some(&false))
        };
        let short = image.topics_by_name().filter(|topic| facts::lacks_replicas(topic) || has_silent_replica(topic));
        let short: Vec<_> = short.map(|topic| (ConfigResourceType::Topic, topic.name.to_string())).collect();
        let may_move = image.topics().any(|topic| facts::lacks_replicas(topic));
        let moves = if may_move { partitions::ongoing_if_known(brokers).await.unwrap_or_default() } else { Vec::new() };
        let described = configs::describe(brokers, &short, &[MIN_ISR]).await?;
        let min_isrs =
            described.iter().filter_map(|one| Some((one.resource_name.to_string(), facts::min_isr_of(one)?)));
        Ok(Self { image, roll_call, time, moves, min_isrs: min_isrs.collect() })
    }

    fn topics(&self, nodes: &NodeStates) -> Vec<TopicFacts> {
        let min_isr = |topic: &Topic| self.min_isrs.get(&*topic.name).copied();
        facts::of_topics(&self.image, nodes, &self.moves, min_isr)
    }
}

fn page(report: &StatusReport, format: OutputFormat) -> Page {
    let summary = match report.findings.len() {
        0 => {
            let counts =
                [(Some(report.brokers), "broker"), (report.controllers, "controller"), (report.topics, "topic")];
            let counts: Vec<String> =
                counts.into_iter().filter_map(|(count, noun)| Some(counted(count?, noun))).collect();
            let rates = report.bytes_in_per_second.zip(report.bytes_out_per_second);
            let rates =
                rates.map(|(produced, fetched)| format!("; {}/s in, {}/s out", bytes(produced), bytes(fetched)));
            counts.join(", ") + &rates.unwrap_or_default()
        }
        1 => "1 thing needs you".to_owned(),
        count => format!("{count} things need you"),
    };

    let backup = report.backup_age_ms.map(|age| format!("; the last backup is {} old", span(age)));
    let scrub = report.scrub_age_ms.map(|age| format!("; every disk was checked within the last {}", span(age)));
    let unreplicated = match report.unreplicated_topics {
        0 => String::new(),
        1 => "; 1 topic has one replica".to_owned(),
        count => format!("; {count} topics have one replica"),
    };
    let summary = summary + &unreplicated + &backup.unwrap_or_default() + &scrub.unwrap_or_default();
    // Findings with a written remedy are too long for table columns, so they are printed below the table.
    let is_apart = |one: &&HealthFinding| one.remedy.is_some() && format != OutputFormat::Tsv;
    let (apart, listed): (Vec<_>, Vec<_>) = report.findings.iter().partition(is_apart);
    let next = |one: &HealthFinding| one.remedy.as_ref().unwrap_or(&one.next_command).clone();
    let rows = listed.iter().map(|one| [one.kind.to_owned(), one.problem.clone(), next(one)]);
    let fields = apart.iter().flat_map(|one| [(one.kind, one.problem.clone()), ("remedy", next(one))]);
    Page::of(format!("{}: {}; {summary}", report.cluster, report.data.text()))
        .table(Table::list(rows).alarms(vec![true; listed.len()]))
        .fields(fields)
        .lines(report.notes.iter().map(|note| format!("note: {}; see `{}`", note.text, note.next_command)))
}
