//! Writes the backups from which `odradek cluster restore --from-bucket` builds a cluster: its metadata with the heads, and the
//! committed offsets. One broker reads all of it with the client of `odradek cluster backup`, and stores it as one object.
//!
//! **Invariant:** every object that a backup in the store names exists. The store keeps the last two backups, so that a restore has
//! time to read one while the cluster goes on. The metadata has the offset of the older one, and leaders delete only what was given up
//! before it.

use std::sync::Arc;
use std::time::Duration;

use odradek_client::cluster::backup::contents::ClusterContents;
use odradek_client::cluster::backup::file;
use odradek_client::relay::{BrokerRoute, Relay};
use odradek_common::ApiError;
use odradek_common::remote::StoreError;
use odradek_metadata::Image;
use odradek_metadata::features::REMOTE_RECORD_LEVEL;
use odradek_node::log;
use odradek_node::world::Backoff;
use odradek_remote::{BackupKey, backups_prefix};

use super::RemoteTier;
use super::bucket::StoreAccess;
use crate::controller::{ControllerChannel, RemoteCommit};

/// The longest time until a broker notices that the backups are its task.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The wait for coordinators and leaders that do not answer.
const READ_TIMEOUT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{}", .0.message)]
    Cluster(ApiError),
    #[error(transparent)]
    Encoding(#[from] serde_json::Error),
    #[error("the cluster's metadata has the level of a release without tiered storage")]
    RecordLevel,
}

impl RemoteTier {
    /// Runs for as long as the broker.
    pub(super) async fn write_backups(self: Arc<Self>, controller: Arc<dyn ControllerChannel>) {
        let world = &self.context.world;
        let Some(interval) = self.bucket.config().remote.backup_interval() else { return };
        let check_interval = interval.min(CHECK_INTERVAL_MAX);
        let mut backoff = Backoff::new(check_interval / 8, check_interval);
        let mut pause = check_interval;
        loop {
            world.sleep(pause).await;
            let began = world.instant();
            if !self.is_to_back_up(&self.context.registry.image()) {
                log::ended("remote.no_backup", "", "the backups are no longer the task of this broker");
                pause = check_interval;
            } else if let Err(error) = self.back_up(interval, &*controller).await {
                report(&error, interval);
                pause = backoff.next_pause();
            } else {
                log::ended("remote.no_backup", "", "the store gets backups of the cluster again");
                backoff.reset();
                pause = (began + interval).saturating_since(world.instant()).max(interval / 2);
            }
        }
    }

    /// A cluster that has never had a topic may wait for its restore, and leaves the store alone.
    fn is_to_back_up(&self, image: &Image) -> bool {
        self.is_steward(image) && (image.remote_incarnation().is_some() || image.topics().any(|one| !one.is_internal()))
    }

    async fn back_up(&self, interval: Duration, controller: &dyn ControllerChannel) -> Result<(), BackupError> {
        if self.context.registry.image().record_level() < REMOTE_RECORD_LEVEL {
            return Err(BackupError::RecordLevel);
        }
        let world = &self.context.world;
        let incarnation = self.claim.incarnation().await;
        // Before the metadata is read: a broker that stands still in between cannot put old metadata behind newer.
        let mut stored = self.bucket.list(&backups_prefix(incarnation), BackupKey::parse).await?;
        stored.sort();
        let relay = self.relay(interval.min(READ_TIMEOUT_MAX));
        let mut contents = ClusterContents::read_with_logs(&relay).await.map_err(BackupError::Cluster)?;
        contents.header.interval_ms = u64::try_from(interval.as_millis()).ok();
        let previous = stored.pop();
        let key = BackupKey {
            incarnation,
            sequence: previous.map_or(1, |key| key.sequence.saturating_add(1)),
            metadata_offset: contents.header.metadata_offset,
            random: world.entropy.next_u64(),
        };
        let text = world.on_disk(move || file::encode(&contents)).await?;
        self.bucket.put(&key.to_string(), text.into_bytes()).await?;
        if !stored.is_empty() {
            let request = self.bucket.store.delete(stored.iter().map(BackupKey::to_string).collect());
            // The failure has an alarm of its own, and more backups would not mend it.
            let Ok(()) = self.bucket.ask(StoreAccess::Delete, request).await else { return Ok(()) };
        }
        let oldest_backup_offset = key.metadata_offset.min(previous.unwrap_or(key).metadata_offset);
        // The next backup makes up for a report that is lost.
        let _ = controller.commit_remote(RemoteCommit { oldest_backup_offset, ..RemoteCommit::default() }).await;
        Ok(())
    }

    /// It fails unless this broker has the metadata of the active controller.
    fn relay(&self, timeout: Duration) -> Relay {
        let registry = self.context.registry.clone();
        let listener = self.bucket.config().inter_broker_listener.clone();
        let protocol = registry.image().endpoint(registry.local(), &listener).map(|own| own.security_protocol);
        let route = protocol.map(|protocol| BrokerRoute { listener: Some(listener), protocol });
        let relay = Relay::new(&self.context.world, move || Image::clone(&registry.image()), timeout);
        relay.by_route(route.unwrap_or_default()).awaiting_metadata(true)
    }
}

fn report(error: &BackupError, interval: Duration) {
    let remedy = match error {
        BackupError::RecordLevel => "run `odradek quorum features upgrade --execute`",
        BackupError::Cluster(_) => {
            "all coordinators of groups must serve; with ACLs, brokers need node certificates or a place in super.users"
        }
        BackupError::Store(_) | BackupError::Encoding(_) => "`odradek doctor --config FILE` tries the store",
    };
    let grace_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(5_000);
    tracing::error!(
        event = "remote.no_backup", ongoing = "", grace_ms, %error, remedy,
        "the store gets no backup of the cluster: a restore would lose more, and expired objects stay"
    );
}
