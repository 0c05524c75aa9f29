//! The controller's directory: its checks, its lock, and the options with which Raft opens it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use odradek_common::config::ControllerConfig;
use odradek_common::fs::Fs;
use odradek_common::meta_properties::{self, MetaPropertiesError};
use odradek_metadata::{Image, bootstrap};
use odradek_node::World;
use odradek_node::metrics::Metrics;

use super::startup_check::{refusal, with_remedy};
use super::types::NodeId;
use super::{LogStoreKind, RaftOptions, with_path};

/// The name of the file that a process locks while it uses the directory.
const LOCK_FILE: &str = ".lock";

/// Options for tests, simulations and combined nodes, which the configuration does not have.
#[derive(Clone, Debug)]
pub struct ControllerOptions {
    /// Overrides the kind of Raft log store. `None` uses the configured one.
    pub log_store: Option<LogStoreKind>,
    /// A snapshot is taken after this many entries, whatever their size, so that a restart stays quick.
    pub snapshot_interval_entries: u64,
    /// Receives the controller's metrics, if a broker in the same process serves them.
    pub shared_metrics: Option<Metrics>,
}

impl Default for ControllerOptions {
    fn default() -> Self {
        Self { log_store: None, snapshot_interval_entries: 20_000, shared_metrics: None }
    }
}

/// Checks and locks the metadata directory. Returns the Raft options, the bootstrap metadata for a new cluster, and the
/// lock's guard.
pub(crate) async fn open_directory(
    world: &World,
    config: &ControllerConfig,
    options: &ControllerOptions,
) -> anyhow::Result<(RaftOptions, Option<Image>, Box<dyn Send + Sync>)> {
    let inner = world.clone();
    let config = config.clone();
    let options = options.clone();
    let opening = world.spawn_blocking(move || {
        let (cluster_id, bootstrap, lock) = open_dir(&*inner.fs, &config.metadata_log_dir, config.node_id.0)?;
        let mut raft_options = raft_options(&config, &options, cluster_id.into(), bootstrap.as_ref())?;
        if raft_options.address.host.is_empty() {
            raft_options.address.host = inner.host_name();
        }
        Ok((raft_options, bootstrap, lock))
    });
    opening.await
}

/// Checks and locks `dir`. Returns the cluster ID, the bootstrap metadata for a new cluster, and the lock's guard.
fn open_dir(fs: &dyn Fs, dir: &Path, node_id: i32) -> anyhow::Result<(String, Option<Image>, Box<dyn Send + Sync>)> {
    let properties = meta_properties::read_all(fs, &[dir.to_owned()], node_id).map_err(|error| match &error {
        MetaPropertiesError::Io { path, source } => refusal(dir, &with_path(path, source)),
        MetaPropertiesError::Malformed { .. } => {
            odradek_node::program::refuse_restart();
            with_remedy(dir, error)
        }
        _ => error.into(),
    })?;
    let cluster_id = properties.into_iter().next().map(|meta| meta.cluster_id).context("no directory is configured")?;

    match fs.lock(&dir.join(LOCK_FILE)) {
        Ok(lock) => Ok((cluster_id, read_bootstrap(fs, dir)?, lock)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            bail!("{} is in use by another process; stop that one first", dir.display())
        }
        Err(error) => Err(error).with_context(|| format!("{} cannot be locked", dir.display())),
    }
}

/// Revokes other users' access to `dir`, which older versions made world-readable. A failure is not fatal, because the
/// volume may belong to another user.
pub(super) fn exclude_others(fs: &dyn Fs, dir: &Path) {
    if let Err(error) = fs.exclude_others(dir) {
        tracing::warn!(
            event = "storage.readable_by_others", dir = %dir.display(), %error,
            "other users may read the credentials in this directory: run chmod o-rwx on it"
        );
    }
}

fn read_bootstrap(fs: &dyn Fs, dir: &Path) -> anyhow::Result<Option<Image>> {
    bootstrap::read(fs, dir).map_err(|error| {
        let error =
            if error.kind() == io::ErrorKind::InvalidData { error } else { with_path(&dir.join(bootstrap::FILE_NAME), &error) };
        anyhow!(
            "{error}. Once the quorum has formed, the file is no longer needed: remove it. Before that, copy it from another \
             controller"
        )
    })
}

fn raft_options(
    config: &ControllerConfig,
    options: &ControllerOptions,
    cluster_id: Arc<str>,
    bootstrap: Option<&Image>,
) -> anyhow::Result<RaftOptions> {
    let node_id = |id: i32| NodeId::try_from(id).with_context(|| format!("node.id {id} is negative"));
    let mut voters = BTreeMap::new();
    for voter in &config.voters {
        voters.insert(node_id(voter.id)?, voter.address.clone());
    }

    let store = match config.quorum.log_store.as_str() {
        "segments" => LogStoreKind::Segments,
        _ => LogStoreKind::Sled,
    };
    Ok(RaftOptions {
        node_id: node_id(config.node_id.0)?,
        cluster_id,
        address: config.advertised.clone(),
        listener: config.listener.address.clone(),
        stated_address: config.stated_address.clone(),
        voters,
        bootstrap_servers: config.bootstrap_servers.clone(),
        has_bootstrap: bootstrap.is_some_and(bootstrap::is_adopted),
        has_first_users: bootstrap.is_some_and(|image| !bootstrap::is_adopted(image)),
        dir: config.metadata_log_dir.clone(),
        store: options.log_store.unwrap_or(store),
        cache_bytes: config.quorum.log_cache_bytes,
        heartbeat_interval_ms: millis(config.quorum.heartbeat_interval),
        election_timeout_ms: millis(config.quorum.election_timeout),
        leader_timeout_ms: millis(config.quorum.leader_timeout),
        request_timeout_ms: millis(config.quorum.request_timeout),
        snapshot_interval_entries: options.snapshot_interval_entries,
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
