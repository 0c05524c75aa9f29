//! Collects the surviving copies of the metadata for a quorum recovery: from running brokers, from the log directories
//! of stopped brokers, and from copied files.

use std::path::Path;

use futures::StreamExt;
use odradek_broker_storage::{checkpoints, files, parse_partition};
use odradek_client::error::ClientError;
use odradek_common::BrokerId;
use odradek_common::config::{BrokerConfig, HostPort, Properties};
use odradek_common::fs::Fs;
use odradek_common::meta_properties::MetaProperties;
use odradek_common::security::NodeKind;
use odradek_controller::raft::recovery::SurvivingLog;
use odradek_controller_core::recovery::{FoundLog, MetadataSource, SurvivingMetadata};
use odradek_metadata::{MetadataCopy, broker_copy};
use odradek_node::diagnostics::NodeQuery;
use odradek_operations::cluster::discovery::{self, NodeAddress, NodeClient};

use super::{ANSWER_MAX, Context, failed};
use crate::args::quorum::QuorumRecoverArgs;
use crate::commands::storage::read_roles;

/// How many brokers are queried concurrently. The number is small, because each response is a complete copy of the
/// metadata.
const BROKERS_AT_ONCE: usize = 4;

pub struct RecoveryEvidence {
    pub metadata: SurvivingMetadata,
    /// The cluster ID from the controller's directory, or else from the first broker or file that provided one.
    pub cluster_id: Option<String>,
}

/// Collects the metadata from all sources. `log` is the metadata log in the controller's directory `dir`, or `None` if
/// that is a new disk.
pub async fn gather(
    context: &Context,
    command: &QuorumRecoverArgs,
    dir: &Path,
    log: Option<&SurvivingLog>,
) -> Result<RecoveryEvidence, ClientError> {
    let fs = &*context.world.fs;
    let cluster_id = log.map(|log| log.cluster_id.to_string());
    let mut evidence = RecoveryEvidence { metadata: SurvivingMetadata::default(), cluster_id };
    let own = log.map(|log| log.copy.clone()).unwrap_or_default();

    let named = context.target()?.addresses.brokers;
    let registered = own.image.brokers().flat_map(|broker| {
        let endpoints = broker.endpoints.iter();
        endpoints.map(|endpoint| (Some(broker.id.0), HostPort { host: endpoint.host.clone(), port: endpoint.port }))
    });
    let seeds = registered.chain(named.iter().map(|address| (None, address.clone())));
    let seeds = seeds.map(|(id, address)| NodeAddress { role: NodeKind::Broker, id, address }).collect();
    evidence.metadata.add_copy(MetadataSource::Log, own);
    evidence.ask_brokers(context, seeds, (!named.is_empty()).then_some(dir)).await?;

    // The broker of a combined node has stopped together with its controller. On a new machine it has no data.
    if let [_, own] = &read_roles(fs, &command.config, &command.set)?[..] {
        let mut config = broker_config(own.clone())?;
        config.log_dirs.retain(|dir| !matches!(MetaProperties::read(fs, dir), Ok(None)));
        if !config.log_dirs.is_empty() {
            evidence.read_disks(fs, &config)?;
        }
    }
    for file in &command.broker_config {
        evidence.read_disks(fs, &broker_config(read_roles(fs, file, &[])?.pop().expect("a file has a role"))?)?;
    }
    for (number, file) in command.broker_metadata.iter().enumerate() {
        let copy =
            read_copy(fs, file)?.ok_or_else(|| ClientError::usage(format!("{} does not exist", file.display())))?;
        if !evidence.is_of_cluster(copy.image.cluster_id()) {
            return Err(ClientError::failed(format!(
                "{} belongs to another cluster, {}",
                file.display(),
                copy.image.cluster_id()
            )));
        }
        evidence.metadata.add_copy(MetadataSource::File(number), copy);
    }
    Ok(evidence)
}

impl RecoveryEvidence {
    fn is_of_cluster(&mut self, cluster_id: &str) -> bool {
        self.cluster_id.get_or_insert_with(|| cluster_id.to_owned()) == cluster_id
    }

    /// Fetches the metadata of the running brokers: the `seeds`, and all brokers discovered through them.
    ///
    /// `named_for` is the controller's directory if the user has named a broker explicitly. It is then an error if
    /// discovery reports another cluster's ID. In all other cases, brokers of another cluster are ignored.
    async fn ask_brokers(
        &mut self,
        context: &Context,
        seeds: Vec<NodeAddress>,
        named_for: Option<&Path>,
    ) -> Result<(), ClientError> {
        let found = discovery::discover(&context.world, seeds, ANSWER_MAX).await;
        let is_running = |node: &&discovery::FoundNode| node.at.role == NodeKind::Broker && node.version.is_ok();
        let running: Vec<&NodeAddress> = found.nodes.iter().filter(is_running).map(|node| &node.at).collect();
        if running.is_empty() {
            // An authentication or authorization failure is an error, because such brokers are running and must not be
            // treated as stopped.
            let silence = found.unreachable(&context.world, "").await;
            return if silence.denial().is_some() { Err(silence) } else { Ok(()) };
        }

        if let Some(other) = found.id.as_deref().filter(|id| !self.is_of_cluster(id)) {
            let Some(dir) = named_for else { return Ok(()) };
            return Err(ClientError::failed(format!(
                "{} is formatted for another cluster than the brokers', {other}. If that was a mistake, empty the directory, and \
                 run the command again",
                dir.display()
            )));
        }

        let asking = running.into_iter().map(|node| async move {
            let answer =
                NodeClient::new(&context.world, context.options.timeout).query(node, NodeQuery::Metadata).await;
            (node, answer.and_then(|bytes| broker_copy::read(&mut &bytes[..]).map_err(failed)))
        });
        let mut answers = futures::stream::iter(asking).buffered(BROKERS_AT_ONCE);
        while let Some((node, answer)) = answers.next().await {
            let copy = answer.map_err(|error| {
                error.into_failure().reworded(|cause| format!(
                    "{} runs and does not show its metadata ({cause}); the command needs ALTER and CLUSTER_ACTION on the \
                     cluster",
                    node.name()
                ))
            })?;
            if let Some(id) = node.id
                && self.is_of_cluster(copy.image.cluster_id())
            {
                self.metadata.add_copy(MetadataSource::RunningBroker(BrokerId(id)), copy);
            }
        }
        Ok(())
    }

    /// Reads the metadata and the partition logs in the log directories of the broker with this `config`, unless
    /// that broker has already responded over the network. Its process may be running, and waiting to register.
    fn read_disks(&mut self, fs: &dyn Fs, config: &BrokerConfig) -> Result<(), ClientError> {
        let sources = [MetadataSource::RunningBroker(config.node_id), MetadataSource::StoppedBroker(config.node_id)];
        if sources.into_iter().any(|source| self.metadata.has(source)) {
            return Ok(());
        }

        let mut logs = Vec::new();
        let mut newest: Option<MetadataCopy> = None;
        for dir in &config.log_dirs {
            let in_dir = |error| ClientError::of_path(dir, error);
            let meta = MetaProperties::read(fs, dir).map_err(failed)?;
            let meta =
                meta.ok_or_else(|| ClientError::failed(format!("{}: the directory is not formatted", dir.display())))?;
            let cluster_id = self.cluster_id.get_or_insert_with(|| meta.cluster_id.clone());
            meta.check(dir, config.node_id.0, Some(cluster_id)).map_err(failed)?;
            let copy =
                read_copy(fs, &dir.join(broker_copy::FILE_NAME))?.filter(|it| it.image.cluster_id() == cluster_id);
            newest = newest.into_iter().chain(copy).max_by_key(|copy| copy.image.offset());
            for entry in fs.read_dir(dir).map_err(in_dir)? {
                let Some(partition) = parse_partition(&entry.name).filter(|_| entry.is_dir) else { continue };
                let path = dir.join(&entry.name);
                let Some(topic_id) = checkpoints::read_topic_id(fs, &path).map_err(in_dir)? else { continue };
                logs.push(FoundLog { topic_id, partition, last_epoch: files::last_leader_epoch(fs, &path) });
            }
        }
        self.metadata.add_disks(config.node_id, newest, logs);
        Ok(())
    }
}

fn broker_config(properties: Properties) -> Result<BrokerConfig, ClientError> {
    BrokerConfig::from_properties(&properties.without_need_of_secrets()).map(|(config, _)| config).map_err(failed)
}

/// Reads a broker's saved copy of the metadata, or returns `None` if the file does not exist.
fn read_copy(fs: &dyn Fs, path: &Path) -> Result<Option<MetadataCopy>, ClientError> {
    let file = broker_copy::open(fs, path).map_err(|error| ClientError::of_path(path, error))?;
    file.map(|mut file| broker_copy::read(&mut file)).transpose().map_err(|error| {
        ClientError::failed(format!("{}: {error}; to recover without this file, move it away", path.display()))
    })
}
