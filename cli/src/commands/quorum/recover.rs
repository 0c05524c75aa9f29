//! `odradek quorum recover`: a new quorum from one stopped controller and the metadata of the running brokers.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use odradek_broker_storage::{checkpoints, parse_partition, verify};
use odradek_common::BrokerId;
use odradek_common::config::{BrokerConfig, ControllerConfig, HostPort};
use odradek_common::fs::Fs;
use odradek_common::meta_properties::{self, MetaProperties};
use odradek_controller::ControllerOptions;
use odradek_controller::raft::recovery::SurvivingLog;
use odradek_controller_core::recovery::{FoundLog, add_found_logs};
use odradek_metadata::{Image, snapshot};
use odradek_node::diagnostics::{NodeQuery, NodeRole};
use odradek_node::{World, grpc};
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
use odradek_proto::call::{AdminVersion, send};
use serde::Serialize;
use tonic::Code;

use super::Context;
use crate::admin::{error_of, refused_connection};
use crate::args::GlobalArgs;
use crate::args::quorum::QuorumRecoverArgs;
use crate::cluster::identity::wrong_protocol;
use crate::commands::report::nodes::{self, NodeAddress, NodeClient};
use crate::commands::storage::{is_controller, read_properties};
use crate::error::CliError;
use crate::output::{self, OutputFormat, Page, ids};

/// A node that does not answer within this time counts as stopped.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Each answer is a whole copy of the metadata.
const BROKERS_AT_ONCE: usize = 4;

#[derive(Serialize)]
struct RecoveryReport {
    cluster_id: String,
    controller_id: i32,
    former_voters: Vec<i32>,
    log_end_epoch: u64,
    log_end_offset: i64,
    log_end_timestamp_ms: i64,
    /// The offset of the newest metadata.
    metadata_offset: i64,
    /// The broker that had it. `None`: the controller's own log.
    metadata_from_broker: Option<i32>,
    topics: usize,
    partitions: usize,
    /// The topics of which only the directories of `--broker-config` knew partitions.
    topics_from_disks: Vec<String>,
    running_brokers: Vec<i32>,
    silent_brokers: Vec<i32>,
    /// The partitions with too few running replicas.
    waiting_partitions: usize,
    recovered: bool,
}

/// The newest metadata that is left.
struct NewestMetadata {
    image: Image,
    from: Option<BrokerId>,
    /// The brokers that have shown their metadata.
    running: BTreeSet<BrokerId>,
}

/// The controller's file names the cluster, so the command needs no address.
pub async fn context(mut global: GlobalArgs, command: &QuorumRecoverArgs) -> Result<Context, CliError> {
    if !global.names_cluster() {
        let world = World::real();
        let mut address = read_config(&*world.fs, command)?.advertised;
        if address.host.is_empty() {
            address.host = world.host_name();
        }
        global.admin = Some(address.to_string());
    }
    Context::new(global).with_credentials().await
}

fn read_config(fs: &dyn Fs, command: &QuorumRecoverArgs) -> Result<ControllerConfig, CliError> {
    let properties = read_properties(fs, &command.config, &command.set)?.without_need_of_secrets();
    if !is_controller(&properties) {
        return Err(CliError::usage(format!("{} is not the file of a controller", command.config.display())));
    }
    let read = ControllerConfig::from_properties(&properties);
    read.map(|(config, _)| config).map_err(|errors| CliError::failed(errors.to_string()))
}

/// Even a preview writes into the directory, and the controller could not open root's files.
fn check_user(dir: &Path) -> Result<(), CliError> {
    let owner = std::fs::metadata(dir.join(meta_properties::FILE_NAME)).map_or(0, |file| file.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        let dir = dir.display();
        return Err(CliError::usage(format!(
            "{dir} belongs to user {owner}, which could not open the files of root; run the command with sudo -u '#{owner}'"
        )));
    }
    Ok(())
}

pub async fn execute(context: &Context, command: QuorumRecoverArgs) -> Result<(), CliError> {
    let failed = |error: &dyn std::fmt::Display| CliError::failed(format!("{error:#}"));
    let config = read_config(&*context.world.fs, &command)?;
    check_user(&config.metadata_log_dir)?;
    let log = SurvivingLog::open(&context.world, &config, &ControllerOptions::default()).await;
    let log = log.map_err(|error| failed(&error))?;
    check_others(context, &config, &log).await?;
    let mut newest = ask_brokers(context, log.image.clone()).await?;
    let mut logs = Vec::new();
    for file in &command.broker_config {
        logs.extend(found_logs(&*context.world.fs, file, log.image.cluster_id())?);
    }
    let topics_from_disks = add_found_logs(&mut newest.image, &logs).map_err(|error| failed(&error))?;
    let plan = log.plan(&newest.image, &newest.running).map_err(|error| failed(&error))?;
    let registered = newest.image.brokers().map(|broker| broker.id);
    let report = RecoveryReport {
        cluster_id: log.image.cluster_id().to_owned(),
        controller_id: config.node_id.0,
        former_voters: log.membership.voters.iter().filter_map(|id| (*id).try_into().ok()).collect(),
        log_end_epoch: log.last_term,
        log_end_offset: log.image.offset(),
        log_end_timestamp_ms: log.last_timestamp_ms,
        metadata_offset: newest.image.offset(),
        metadata_from_broker: newest.from.map(|id| id.0),
        topics: newest.image.topics_by_name().count(),
        partitions: newest.image.partition_count(),
        topics_from_disks,
        running_brokers: newest.running.iter().map(|id| id.0).collect(),
        silent_brokers: registered.filter(|id| !newest.running.contains(id)).map(|id| id.0).collect(),
        waiting_partitions: plan.waiting_partitions,
        recovered: command.execute,
    };
    if command.execute {
        let replaced = log.replace_quorum(plan.image).await;
        replaced.map_err(|error| CliError::failed(format!("{error:#}; repair the disk, and run the command again")))?;
    }
    output::print(context.global.output, &report, |report| report.page(context.global.output))
}

/// Refuses a recovery that is not needed, or that another running controller would do better.
async fn check_others(context: &Context, config: &ControllerConfig, log: &SurvivingLog) -> Result<(), CliError> {
    let others = log.membership.members.iter().filter_map(|(id, member)| {
        let number = i32::try_from(*id).ok().filter(|id| *id != config.node_id.0)?;
        let configured = config.voters.iter().find(|voter| voter.id == number && !member.has_moved);
        Some((number, log.membership.voters.contains(id), configured.map_or(&member.address, |voter| &voter.address)))
    });
    let asking = others.map(|(id, is_voter, address)| async move {
        let status = status_at(&context.world, address).await?;
        Ok(status.filter(|status| status.cluster_id == log.image.cluster_id()).and_then(|status| {
            let own = status.controllers.iter().find(|one| one.controller_id == id)?;
            Some((id, is_voter, own.log_end_offset, status.leader_id))
        }))
    });
    let answers: Vec<Result<_, CliError>> = join_all(asking).await;
    let running: Vec<_> = answers.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
    let voters: Vec<i32> = running.iter().filter(|(_, is_voter, ..)| *is_voter).map(|(id, ..)| *id).collect();
    let is_voter = log.membership.voters.contains(&config.node_id.0.unsigned_abs().into());
    if let Some((.., leader)) = running.iter().find(|(.., leader)| *leader >= 0) {
        let remedy = "start this controller, or remove it with `odradek quorum remove`";
        return Err(CliError::failed(format!("the quorum works, and controller {leader} is active: {remedy}")));
    }
    if !voters.is_empty() && (voters.len() + usize::from(is_voter)) * 2 > log.membership.voters.len() {
        let running = ids(&voters);
        return Err(CliError::failed(format!(
            "this controller has a majority with the running {running}: start it instead"
        )));
    }
    match running.iter().find(|(_, _, end, _)| *end > log.image.offset()) {
        Some((id, _, end, _)) => Err(CliError::failed(format!(
            "the log of controller {id} reaches offset {end}, and this one only {}: stop that controller, and recover there",
            log.image.offset()
        ))),
        None => Ok(()),
    }
}

/// `None` if no controller responds. One that refuses the caller runs, and may belong to a quorum that works.
async fn status_at(world: &World, address: &HostPort) -> Result<Option<QuorumStatusResponse>, CliError> {
    let channel = grpc::channel(world, &address.host, address.port);
    let ask = async |local| {
        let asked = send(channel.clone(), AdminVersion::V1, tonic::Request::new(QuorumStatusRequest { local }));
        match world.timeout(ANSWER_MAX, asked).await {
            Ok(Ok(status)) => Ok(Some(status)),
            Ok(Err(status)) if status.code() == Code::PermissionDenied => Err(error_of("quorum", &status)),
            Ok(Err(status)) => match refused_connection(address, &status) {
                Some(refusal) => Err(refusal),
                // A listener with another security protocol only closes the connection.
                None => wrong_protocol(world, std::slice::from_ref(address)).await.map_or(Ok(None), Err),
            },
            Err(_) => Ok(None),
        }
    };
    let status = ask(true).await?;
    // The local view hides the members from a caller without the permission. The other view refuses that caller.
    if status.as_ref().is_some_and(|status| status.controllers.is_empty()) {
        ask(false).await?;
    }
    Ok(status)
}

/// Asks the registered brokers, and all that they name.
async fn ask_brokers(context: &Context, image: Image) -> Result<NewestMetadata, CliError> {
    let seeds = image.brokers().flat_map(|broker| {
        broker.endpoints.iter().map(|endpoint| NodeAddress {
            role: NodeRole::Broker,
            id: Some(broker.id.0),
            address: HostPort { host: endpoint.host.clone(), port: endpoint.port },
        })
    });
    let found = nodes::discover(&context.world, seeds.collect(), ANSWER_MAX).await;
    let is_running = |node: &&nodes::FoundNode| node.at.role == NodeRole::Broker && node.version.is_ok();
    let running: Vec<&NodeAddress> = found.nodes.iter().filter(is_running).map(|node| &node.at).collect();
    if running.is_empty() {
        // Brokers that refuse the connection or the login are not stopped.
        let silence = found.unreachable(&context.world, "").await;
        if silence.denial.is_some() {
            return Err(silence);
        }
    }
    let asking = running.into_iter().map(|node| async move {
        let answer = NodeClient::new(&context.world, context.global.timeout).query(node, NodeQuery::Metadata).await;
        (node, answer.and_then(|bytes| snapshot::read(&mut &bytes[..]).map_err(std::io::Error::other)))
    });
    let mut answers = futures::stream::iter(asking).buffered(BROKERS_AT_ONCE);
    let mut newest = NewestMetadata { image, from: None, running: BTreeSet::new() };
    while let Some((node, answer)) = answers.next().await {
        let (_, image) = answer.map_err(|error| {
            CliError::failed(format!(
                "{} runs and does not show its metadata ({error}); the command needs ALTER and CLUSTER_ACTION on the \
                 cluster, and a broker of an older version must be stopped",
                node.name()
            ))
        })?;
        let Some(id) = node.id.map(BrokerId).filter(|_| image.cluster_id() == newest.image.cluster_id()) else {
            continue;
        };
        newest.running.insert(id);
        if image.offset() > newest.image.offset() {
            (newest.image, newest.from) = (image, Some(id));
        }
    }
    Ok(newest)
}

/// The partitions in the log directories of a stopped broker.
fn found_logs(fs: &dyn Fs, file: &Path, cluster_id: &str) -> Result<Vec<FoundLog>, CliError> {
    let properties = read_properties(fs, file, &[])?.without_need_of_secrets();
    let (config, _) =
        BrokerConfig::from_properties(&properties).map_err(|errors| CliError::failed(errors.to_string()))?;
    let mut logs = Vec::new();
    for dir in &config.log_dirs {
        let failed = |error: &dyn std::fmt::Display| CliError::failed(format!("{}: {error}", dir.display()));
        if verify::is_in_use(fs, dir).map_err(|error| failed(&error))? {
            return Err(failed(&"the broker runs; --broker-config is only for stopped ones"));
        }
        let meta = MetaProperties::read(fs, dir).map_err(|error| CliError::failed(error.to_string()))?;
        let checked = meta.ok_or_else(|| failed(&"the directory is not formatted"))?.check(
            dir,
            config.node_id.0,
            Some(cluster_id),
        );
        checked.map_err(|error| CliError::failed(error.to_string()))?;
        for entry in fs.read_dir(dir).map_err(|error| failed(&error))? {
            let Some(partition) = parse_partition(&entry.name).filter(|_| entry.is_dir) else { continue };
            let topic_id = checkpoints::read_topic_id(fs, &dir.join(&entry.name)).map_err(|error| failed(&error))?;
            logs.extend(topic_id.map(|topic_id| FoundLog { broker: config.node_id, topic_id, partition }));
        }
    }
    Ok(logs)
}

impl RecoveryReport {
    fn page(&self, format: OutputFormat) -> Page {
        let (id, time) = (self.controller_id, format.time(self.log_end_timestamp_ms));
        let source = self.metadata_from_broker.map_or("this log".to_owned(), |broker| format!("broker {broker}"));
        let fields = [
            ("cluster", self.cluster_id.clone()),
            ("voters", ids(&self.former_voters)),
            (
                "this log",
                format!("ends at offset {} of epoch {}, written {time}", self.log_end_offset, self.log_end_epoch),
            ),
            ("metadata", format!("offset {}, from {source}", self.metadata_offset)),
            ("topics", format!("{}, with {} partitions", self.topics, self.partitions)),
            ("brokers", format!("running: {}; silent: {}", ids(&self.running_brokers), ids(&self.silent_brokers))),
        ];
        let last = match self.recovered {
            true => format!(
                "Controller {id} is the only voter now. Start it. Then format further controllers with \
                 --no-initial-controllers, start them, and run `odradek quorum add`."
            ),
            false => {
                "Nothing is changed yet. Compare the logs of all survivors, and repeat with --execute on the newest."
                    .to_owned()
            }
        };
        Page::default().fields(fields).lines(self.losses(&time)).line(last)
    }

    /// What may be missing.
    fn losses(&self, log_end_time: &str) -> Vec<String> {
        let mut lines = vec![match (self.running_brokers.is_empty(), self.silent_brokers.is_empty()) {
            (false, true) => "May be missing: only changes that no broker has seen.".to_owned(),
            (false, false) => "May be missing: changes that only the silent brokers have seen.".to_owned(),
            (true, _) => {
                format!("May be missing: all changes of topics, configs, users and ACLs after {log_end_time}.")
            }
        }];
        if !self.topics_from_disks.is_empty() {
            let names = self.topics_from_disks.join(", ");
            lines.push(format!(
                "Found only on the brokers' disks: {names}. A missing topic returns without its configs."
            ));
        } else if !self.silent_brokers.is_empty() {
            lines.push(
                "A silent broker sets the logs of missing topics aside, as *-stray. With --broker-config such topics return.".to_owned(),
            );
        }
        if self.waiting_partitions > 0 {
            lines.push(format!(
                "{} partitions have too few running replicas. The longest log leads when all their brokers are back; for a lost \
                 broker, run `odradek elect unclean`.",
                self.waiting_partitions
            ));
        }
        lines
    }
}
