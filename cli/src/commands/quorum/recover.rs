//! `odradek quorum recover` is the disaster recovery for a lost controller majority. It forms a new quorum from one
//! stopped controller's log and the brokers' copies of the metadata.

mod brokers;
mod report;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use odradek_client::admin::{error_of, refused_connection};
use odradek_client::error::ClientError;
use odradek_common::config::{ControllerConfig, HostPort};
use odradek_common::fs::Fs;
use odradek_common::meta_properties;
use odradek_controller::ControllerOptions;
use odradek_controller::raft::recovery::SurvivingLog;
use odradek_launch::combined::controller_address;
use odradek_metadata::ControllerRegistration;
use odradek_node::{World, grpc};
use odradek_operations::cluster::identity::wrong_protocol;
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
use odradek_proto::call::send;
use odradek_terminal::output::{self, ids};
use tonic::Code;

use self::brokers::RecoveryEvidence;
use self::report::RecoveryReport;
use super::Context;
use crate::args::GlobalArgs;
use crate::args::quorum::QuorumRecoverArgs;
use crate::commands::storage::first_quorum::FirstQuorum;
use crate::commands::storage::{is_controller, read_roles};

/// A node that does not respond within this timeout is considered stopped.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Creates the command's context. If no flag selects a cluster, the controller's own address from its config file is
/// used.
pub async fn context(mut global: GlobalArgs, command: &QuorumRecoverArgs) -> Result<Context, ClientError> {
    if !global.cluster.names_cluster() {
        let world = World::real();
        global.cluster.admin = Some(controller_address(&world, &read_config(&*world.fs, command)?).to_string());
    }
    Context::new(global).with_credentials().await
}

fn read_config(fs: &dyn Fs, command: &QuorumRecoverArgs) -> Result<ControllerConfig, ClientError> {
    let properties = read_roles(fs, &command.config, &command.set)?.remove(0).without_need_of_secrets();
    if !is_controller(&properties) {
        return Err(ClientError::usage(format!("{} is not the file of a controller", command.config.display())));
    }
    let read = ControllerConfig::from_properties(&properties);
    read.map(|(config, _)| config).map_err(|errors| ClientError::failed(errors.to_string()))
}

/// Fails if the command runs as root but another user owns `dir`. Even a preview creates the directory's lock file, and
/// the controller could not open files that belong to root.
fn check_user(dir: &Path) -> Result<(), ClientError> {
    let nearest = dir.join(meta_properties::FILE_NAME).ancestors().find_map(|path| std::fs::metadata(path).ok());
    let owner = nearest.map_or(0, |file| file.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        let dir = dir.display();
        return Err(ClientError::usage(format!(
            "{dir} belongs to user {owner}, which could not open the files of root; run the command with sudo -u '#{owner}'"
        )));
    }
    Ok(())
}

fn failed(error: impl std::fmt::Display) -> ClientError {
    ClientError::failed(format!("{error:#}"))
}

async fn open_log(context: &Context, config: &ControllerConfig) -> Result<SurvivingLog, ClientError> {
    SurvivingLog::open(&context.world, config, &ControllerOptions::default()).await.map_err(failed)
}

pub async fn execute(context: &Context, command: QuorumRecoverArgs) -> Result<(), ClientError> {
    let fs = &*context.world.fs;
    let config = read_config(fs, &command)?;
    let dir = &config.metadata_log_dir;
    check_user(dir)?;

    // The directory has been used if it is formatted or has snapshots, which every controller that has run leaves
    // behind. Otherwise it is a new disk.
    let is_used =
        [meta_properties::FILE_NAME, "snapshots"].iter().any(|name| fs.exists(&dir.join(name)).unwrap_or(true));
    let mut log = if is_used { Some(open_log(context, &config).await?) } else { None };
    check_others(context, &config, log.as_ref()).await?;

    let RecoveryEvidence { metadata, cluster_id } = brokers::gather(context, &command, dir, log.as_ref()).await?;
    let Some(cluster_id) = cluster_id.filter(|_| !metadata.is_empty()) else {
        return Err(ClientError::failed(format!(
            "{} holds no metadata, and no broker has provided any. Name a running broker with -b HOST:PORT, or stopped \
             ones with --broker-config or --broker-metadata",
            dir.display()
        )));
    };

    if command.execute && log.is_none() {
        FirstQuorum::joining(&context.world).format(fs, dir, &cluster_id, config.node_id.0)?;
        log = Some(open_log(context, &config).await?);
    }

    let HostPort { host, port } = config.advertised.clone();
    let configured = ControllerRegistration { id: config.node_id.0.into(), host, port, has_moved: false };
    let plan =
        metadata.plan(&cluster_id, &log.as_ref().map_or(configured, SurvivingLog::registration)).map_err(failed)?;
    let report = RecoveryReport::of(&command, config.node_id.0, log.as_ref(), &plan);

    if command.execute
        && let Some(log) = log
    {
        let replaced = log.replace_quorum(&plan).await;
        replaced
            .map_err(|error| ClientError::failed(format!("{error:#}; repair the disk, and run the command again")))?;
    }

    output::print(context.output, &report, |report| report.page(context.output))
}

/// Queries the other controllers, and fails if the quorum needs no recovery, if a running controller has a longer log,
/// or if running controllers have a log that the brokers reject.
async fn check_others(
    context: &Context,
    config: &ControllerConfig,
    log: Option<&SurvivingLog>,
) -> Result<(), ClientError> {
    let own = config.node_id.0;
    let members: Vec<_> = log.into_iter().flat_map(SurvivingLog::members).collect();
    let mut addresses: BTreeMap<_, _> = members.iter().map(|(it, _)| (it.address.clone(), Some(it.id))).collect();
    if members.is_empty() {
        addresses.extend(config.bootstrap_servers.iter().map(|address| (address.clone(), None)));
        addresses.extend(config.voters.iter().map(|voter| (voter.address.clone(), Some(voter.id))));
    }

    let others = addresses.iter().filter(|(_, id)| **id != Some(own));
    let asking = others.map(|(address, id)| async move {
        let status = status_at(&context.world, address).await?;
        let status = status.filter(|status| log.is_none_or(|log| *status.cluster_id == *log.cluster_id));
        Ok(status.map(|status| (*id, status)))
    });
    let answers: Vec<Result<_, ClientError>> = join_all(asking).await;
    let answers: Vec<_> = answers.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;

    if answers.iter().any(|(_, status)| !status.diverged_brokers.is_empty()) {
        return Err(ClientError::failed(
            "other controllers are running with a metadata log that the brokers reject: stop all of them first",
        ));
    }
    if let Some(leader) = answers.iter().map(|(_, status)| status.leader_id).find(|leader| *leader >= 0) {
        let remedy = "start this controller, or remove it with `odradek quorum remove`";
        return Err(ClientError::failed(format!("the quorum works, and controller {leader} is active: {remedy}")));
    }

    let log_ends = answers.iter().filter_map(|(id, status)| {
        let own = status.controllers.iter().find(|one| Some(one.controller_id) == *id)?;
        Some((own.controller_id, own.log_end_offset))
    });
    let log_ends: Vec<(i32, i64)> = log_ends.collect();
    let voters: Vec<i32> = members.iter().filter_map(|(member, is_voter)| is_voter.then_some(member.id)).collect();
    let running: Vec<i32> = log_ends.iter().map(|(id, _)| *id).filter(|id| voters.contains(id)).collect();
    if !running.is_empty() && (running.len() + usize::from(voters.contains(&own))) * 2 > voters.len() {
        let running = ids(&running);
        return Err(ClientError::failed(format!(
            "this controller has a majority with the running {running}: start it instead"
        )));
    }

    let own_end = log.map_or(-1, |log| log.copy.image.offset());
    match log_ends.iter().find(|(_, end)| *end > own_end) {
        Some((id, end)) => Err(ClientError::failed(format!(
            "the log of controller {id} reaches offset {end}, and this one only {own_end}: stop that controller, and recover there"
        ))),
        None => Ok(()),
    }
}

/// Returns the quorum status of the controller at `address`, or `None` if nothing responds there. An authentication or
/// authorization failure is an error, because that controller is running and may belong to a working quorum.
async fn status_at(world: &World, address: &HostPort) -> Result<Option<QuorumStatusResponse>, ClientError> {
    let channel = grpc::channel(world, &address.host, address.port);
    let ask = async |local| {
        let asked = send(channel.clone(), tonic::Request::new(QuorumStatusRequest { local }));
        match world.timeout(world.with_handshake(ANSWER_MAX), asked).await {
            Ok(Ok(status)) => Ok(Some(status)),
            Ok(Err(status)) if status.code() == Code::PermissionDenied => Err(error_of("quorum", &status)),
            Ok(Err(status)) => match refused_connection(address, &status) {
                Some(refusal) => Err(refusal),
                // A listener that expects another security protocol just closes the connection, which would look like a
                // stopped controller.
                None => wrong_protocol(world, std::slice::from_ref(address)).await.map_or(Ok(None), Err),
            },
            Err(_) => Ok(None),
        }
    };

    let status = ask(true).await?;
    // For an unauthorized caller, the local status merely omits the members. Request the cluster-wide status too, which
    // fails with a proper authorization error.
    if status.as_ref().is_some_and(|status| status.controllers.is_empty()) {
        ask(false).await?;
    }
    Ok(status)
}
