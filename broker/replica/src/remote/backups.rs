//! Writes the backups from which `odradek cluster restore --from-bucket` rebuilds a cluster: its metadata, including
//! the remote heads, and the groups' committed offsets. One broker reads all of it with the client of
//! `odradek cluster backup`, and stores it as one object.
//!
//! **Invariant:** while backups are enabled, no object that the last two backups refer to is deleted. The store keeps
//! two, so that a restore has time to read one while the cluster keeps running. The metadata holds the offset of the
//! older one, and leaders delete only objects that were released before it.
//!
//! **Invariant:** a backup's sequence number is reserved in the metadata before the backup is
//! written. So a cluster that was restored to an earlier state finds backups that are newer than its metadata, however
//! far its metadata offset has grown since.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::tiering::evidence::{self, ClaimStatus};
use odradek_client::backup::contents::ClusterContents;
use odradek_client::backup::file;
use odradek_client::backup::safe_offsets::SafeOffsets;
use odradek_client::relay::{BrokerRoute, Relay};
use odradek_common::ApiError;
use odradek_common::config::{TopicConfig, broker_synonym};
use odradek_common::remote::StoreError;
use odradek_metadata::Image;
use odradek_metadata::replication::{MIN_INSYNC_REPLICAS, MinIsr};
use odradek_node::problems::ProblemKind;
use odradek_node::world::Backoff;
use odradek_node::{World, report_problem};
use odradek_remote::{BackupKey, backups_prefix};

use super::bucket::StoreAccess;
use super::{RemoteError, RemoteTier};
use crate::controller::{ControllerChannel, RemoteCommit};

/// The longest time until a broker notices that it has become responsible for the backups.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The longest time after which a backup stops retrying unresponsive coordinators and leaders.
const READ_TIMEOUT_MAX: Duration = Duration::from_secs(30);
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Claim(#[from] RemoteError),
    #[error("the controllers have not reserved its number")]
    Unreserved,
    #[error("{}", .0.message)]
    Cluster(ApiError),
    #[error(transparent)]
    Encoding(#[from] serde_json::Error),
}

impl RemoteTier {
    /// Writes periodic backups whenever this broker is responsible for them, until it shuts down.
    pub(super) async fn write_backups(self: Arc<Self>, controller: Arc<dyn ControllerChannel>) {
        let world = &self.context.world;
        let Some(interval) = self.bucket.config().remote.backup_interval() else { return };
        let check_interval = interval.min(CHECK_INTERVAL_MAX);
        let mut backoff = Backoff::new(check_interval / 8, check_interval);
        let mut pause = check_interval;
        let mut safe_offsets = None;

        loop {
            world.sleep(pause).await;
            let began = world.instant();
            if !self.should_back_up(&self.context.partition_map.image()) {
                world.problems.end(
                    ProblemKind::RemoteNoBackup,
                    "",
                    "the backups are no longer the task of this broker",
                );
                pause = check_interval;
                safe_offsets = None;
            } else if let Err(error) = self.back_up(interval, &mut safe_offsets, &*controller).await {
                report(world, &error, interval);
                pause = backoff.next_pause();
            } else {
                world.problems.end(ProblemKind::RemoteNoBackup, "", "cluster backups reach the object store again");
                backoff.reset();
                pause = (began + interval).saturating_since(world.instant()).max(interval / 2);
            }
        }
    }

    /// Returns true if this broker should write backups. A cluster that has not claimed the store and has only internal
    /// topics writes none, because it may be waiting to be restored from this store.
    fn should_back_up(&self, image: &Image) -> bool {
        self.does_cluster_wide_work(image)
            && (image.remote_incarnation().is_some() || image.topics().any(|one| !one.is_internal()))
    }

    async fn back_up(
        &self,
        interval: Duration,
        safe_offsets: &mut Option<SafeOffsets>,
        controller: &dyn ControllerChannel,
    ) -> Result<(), BackupError> {
        // Check that the store is still this cluster's, and reserve the next sequence number.
        let world = &self.context.world;
        let incarnation = self.bucket.claim.incarnation().await;
        // List before reading the metadata, so that a broker that stalls in between cannot give old metadata a higher
        // sequence number than a newer backup.
        let mut stored = self.bucket.list(&backups_prefix(incarnation), BackupKey::parse).await?;
        stored.sort();
        let horizon = self.context.partition_map.image().backup_horizon();
        if evidence::claim_status(true, &stored, horizon) != ClaimStatus::Held {
            self.bucket.claim.suspend();
        }
        self.bucket.renew_claim().await?;
        let previous = stored.pop();
        let sequence = previous.map_or(1, |key| key.sequence.saturating_add(1)).max(horizon.sequence);
        self.reserve(sequence, controller).await?;

        // Read the cluster's state.
        let safe_offsets = match safe_offsets {
            Some(known) => known,
            None => safe_offsets.insert(self.safe_offsets_after(previous).await),
        };
        let relay = self.relay(interval.min(READ_TIMEOUT_MAX));
        let backup_timestamp_ms = world.timestamp().0;
        let mut contents = ClusterContents::read_with_logs(&relay).await.map_err(BackupError::Cluster)?;
        contents.header.interval_ms = u64::try_from(interval.as_millis()).ok();
        let config = self.bucket.config();
        let inherited = TopicConfig::NAMES.iter().filter(|name| broker_synonym(name).next().is_some());
        let defaults = inherited.filter_map(|name| Some(((*name).to_owned(), config.topics.get(name)?.0.to_owned())));
        contents.header.topic_defaults = defaults.collect();
        // An unset minimum has no single value, because it depends on each partition's replication factor.
        if MinIsr::of_defaults(&config.topics) == MinIsr::Unset {
            contents.header.topic_defaults.remove(MIN_INSYNC_REPLICAS);
        }

        // Encode and upload it.
        let metadata_offset = contents.header.metadata_offset;
        let key = BackupKey { incarnation, sequence, metadata_offset, random: world.entropy.next_u64() };
        let mut memory = std::mem::take(safe_offsets);
        let encoding = world.spawn_blocking(move || {
            memory.annotate(&mut contents);
            (memory, file::encode(&contents))
        });
        let text;
        (*safe_offsets, text) = encoding.await;
        self.bucket.put(&key.to_string(), text?.into_bytes()).await?;

        // Delete all earlier backups but the latest.
        self.bucket.renew_claim().await?;
        let mut news = RemoteCommit { backup_timestamp_ms, ..RemoteCommit::default() };
        // A failed deletion raises its own alert, and does not fail the backup, because writing more backups would not
        // fix it.
        if self.bucket.delete(&stored).await.is_ok() {
            news.oldest_backup_offset = metadata_offset.min(previous.unwrap_or(key).metadata_offset);
        }
        // If this report is lost, the next backup's report replaces it.
        let _ = controller.commit_remote(news).await;
        Ok(())
    }

    /// Reserves a backup's sequence number with the controller, and waits until this broker's metadata shows it.
    async fn reserve(&self, sequence: u32, controller: &dyn ControllerChannel) -> Result<(), BackupError> {
        let is_reserved = || self.context.partition_map.image().backup_horizon().sequence >= sequence;
        let mut applied = self.context.applied.clone();
        if !is_reserved() {
            let request = RemoteCommit { backup_sequence: sequence, ..RemoteCommit::default() };
            controller.commit_remote(request).await.map_err(|_| BackupError::Unreserved)?;
        }
        let reserved = async { while !is_reserved() && applied.changed().await.is_ok() {} };
        let _ = self.context.world.timeout(RESERVATION_TIMEOUT, reserved).await;
        if is_reserved() { Ok(()) } else { Err(BackupError::Unreserved) }
    }

    /// Loads the tracking of safe offsets from the `previous` backup. If that cannot be read, tracking starts afresh,
    /// which only delays the first safe offsets.
    async fn safe_offsets_after(&self, previous: Option<BackupKey>) -> SafeOffsets {
        let read = async {
            let loaded = self.bucket.client().load(&previous?.to_string(), None).await;
            let bytes = self.bucket.track_result(StoreAccess::Read, loaded).ok()?;
            let decode = move || Some(SafeOffsets::after(&file::decode(str::from_utf8(&bytes).ok()?, false).ok()?));
            self.context.world.spawn_blocking(decode).await
        };
        read.await.unwrap_or_default()
    }

    /// Builds the client that reads the cluster's state. Each of its connections first waits for its broker to catch up
    /// with the active controller's metadata.
    fn relay(&self, timeout: Duration) -> Relay {
        let partition_map = self.context.partition_map.clone();
        let listener = self.bucket.config().inter_broker_listener.clone();
        let protocol =
            partition_map.image().endpoint(partition_map.local(), &listener).map(|own| own.security_protocol);
        let route = protocol.map(|protocol| BrokerRoute { listener: Some(listener), protocol });
        let relay = Relay::new(&self.context.world, move || Image::clone(&partition_map.image()), timeout);
        relay.by_route(route.unwrap_or_default()).awaiting_metadata(true)
    }
}

fn report(world: &World, error: &BackupError, interval: Duration) {
    let remedy = match error {
        BackupError::Cluster(_) => {
            "all group coordinators must be available; with ACLs, brokers need node certificates or an entry in super.users"
        }
        BackupError::Unreserved => "see `odradek quorum status`",
        BackupError::Store(_) | BackupError::Claim(_) | BackupError::Encoding(_) => {
            "`odradek doctor --config FILE` tests the object store"
        }
    };
    let grace_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(5_000);
    report_problem!(
        world, ERROR, ProblemKind::RemoteNoBackup, ongoing = "", grace_ms = grace_ms, because error = error,
        remedy = remedy,
        "cluster backups do not reach the object store: a restore would lose more data, and expired objects are not deleted"
    );
}
