//! Ties the object store to this cluster through a *claim*. While the claim is unconfirmed, no new objects are
//! committed, and nothing is deleted from the store.
//!
//! The first broker with tiered storage work picks a random ID, the *incarnation*. It writes the object
//! `owners/INCARNATION`, and commits the incarnation to the metadata. All other keys that the cluster writes start with
//! it, so not even a cluster with the same cluster ID can touch them. Each broker checks for that object when it first
//! needs the claim, because a store without it is the wrong one.
//!
//! The claim is a lease. A store may be unmounted or taken over at any time, so a broker reads the object again before
//! each commit of new objects and each deletion. It also renews the claim on a timer, and then checks for backups that
//! are newer than its metadata.
//!
//! A restored cluster shares the store with its ancestor, and reads the ancestor's objects in place. It deletes none of
//! them until `odradek remote take-over` has permitted that by writing an object under `inherited/`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_broker_core::tiering::evidence::{self, ClaimStatus};
use odradek_common::Uuid;
use odradek_common::remote::{StoreError, StoreErrorKind};
use odradek_common::time::Instant;
use odradek_node::problems::ProblemKind;
use odradek_node::world::Backoff;
use odradek_node::{World, report_problem};
use odradek_remote::{
    BackupKey, OWNERS, backups_prefix, inherited_incarnation, inherited_prefix, owner_key, owner_text,
};
use tokio::sync::{Mutex, Notify, watch};

use super::bucket::{Bucket, StoreAccess};
use super::proposals::ClaimProposals;
use super::{RemoteError, RemoteTier};
use crate::controller::{ControllerChannel, RemoteCommit};

const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct StoreClaim {
    confirmed: watch::Sender<Option<Uuid>>,
    wanted: Notify,
    /// The number of calls of [`Bucket::renew_claim`]. One read of the claim serves all calls that were made before it
    /// began.
    calls: AtomicU64,
    last_read: Mutex<Option<ClaimReading>>,
}

#[derive(Debug)]
struct ClaimReading {
    calls: u64,
    began: Instant,
    is_there: Result<bool, StoreError>,
}

#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("it lacks the object {0}, which is in the store of this cluster")]
    Missing(String),
    #[error("another cluster has claimed it by the object {0}")]
    Foreign(String),
    #[error("the backup {0} is newer than this broker's metadata")]
    Outdated(BackupKey),
    #[error("it lacks the latest backups of this cluster, so the brokers have different stores")]
    StaleCopy,
}

impl StoreClaim {
    /// Waits until the store is confirmed to be this cluster's, and returns the ID that prefixes the cluster's keys.
    pub async fn incarnation(&self) -> Uuid {
        let mut confirmed = self.confirmed.subscribe();
        loop {
            if let Some(incarnation) = *confirmed.borrow_and_update() {
                return incarnation;
            }
            self.check_soon();
            // This cannot fail, because `self` owns the sender.
            let _ = confirmed.changed().await;
        }
    }

    pub fn is_confirmed(&self) -> bool {
        self.confirmed.borrow().is_some()
    }

    pub fn check_soon(&self) {
        self.wanted.notify_one();
    }

    /// Blocks commits of new objects and deletions until the next check of the claim has passed.
    pub fn suspend(&self) {
        self.confirmed.send_replace(None);
        self.check_soon();
    }
}

impl Bucket {
    /// Verifies that the store still belongs to this cluster. Succeeds only if a read that began after this call has
    /// found the claim.
    pub async fn renew_claim(&self) -> Result<(), RemoteError> {
        let claim = &self.claim;
        let Some(incarnation) = *claim.confirmed.borrow() else {
            claim.check_soon();
            return Err(RemoteError::Unclaimed);
        };

        let number = claim.calls.fetch_add(1, Ordering::Relaxed);
        let mut last = claim.last_read.lock().await;
        let reading = match last.take_if(|last| last.calls > number) {
            Some(reading) => reading,
            None => ClaimReading {
                calls: claim.calls.load(Ordering::Relaxed),
                began: self.world.instant(),
                is_there: self.read_claim(&owner_key(incarnation)).await.map(|text| text.is_some()),
            },
        };
        let reading = last.insert(reading);

        if !reading.is_there.clone()? {
            claim.suspend();
        }
        // The reading may be stale if the process has been paused since.
        let is_fresh = self.world.instant().saturating_since(reading.began) <= self.landing_time();
        if is_fresh && claim.is_confirmed() { Ok(()) } else { Err(RemoteError::Unclaimed) }
    }

    async fn read_claim(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match self.track_result(StoreAccess::Claim, self.client().load(key, None).await) {
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(None),
            claim => claim.map(Some),
        }
    }
}

impl RemoteTier {
    /// Confirms the claim when it is first needed, and then renews it until the broker shuts down.
    pub(super) async fn keep_claim(self: Arc<Self>, controller: Arc<dyn ControllerChannel>) {
        let world = &self.context.world;
        let claim = &self.bucket.claim;
        let mut proposals = ClaimProposals::load(&self.context).await;
        if proposals.is_empty() {
            claim.wanted.notified().await;
        }

        // All attempts propose the same ID, so that failed ones leave at most one object behind.
        let proposed = world.random_uuid();
        let mut backoff = Backoff::PEER;
        loop {
            let result = match self.context.partition_map.image().remote_incarnation() {
                Some(incarnation) => self.confirm(incarnation).await.map(|()| Some(incarnation)),
                None => self.propose(proposed, &mut proposals, &*controller).await.map(|()| None),
            };
            match result {
                Ok(Some(incarnation)) => {
                    world.problems.end(ProblemKind::RemoteWrongStore, "", "the store is that of this cluster");
                    world.problems.end(
                        ProblemKind::RemoteNewerBackup,
                        "",
                        "the store has no backup that is newer than the metadata",
                    );
                    claim.confirmed.send_if_modified(|known| known.replace(incarnation).is_none());
                    // After an error, the next renewal retries.
                    let _ = proposals.withdraw(&self.bucket, incarnation).await;
                    backoff.reset();
                }
                Ok(None) | Err(ClaimError::Store(_)) => {}
                Err(error) => {
                    claim.confirmed.send_replace(None);
                    report(world, &error);
                }
            }

            world.back_off(&mut backoff).await;
            if claim.is_confirmed() {
                let interval = self.bucket.config().remote.task_interval.max(RENEWAL_INTERVAL_MIN);
                let _ = world.timeout(interval, claim.wanted.notified()).await;
            }
        }
    }

    /// Returns the key prefixes (*incarnations*) whose objects this cluster may delete: its own first, then those it
    /// has taken over.
    pub(super) async fn owned_incarnations(&self) -> Result<Vec<Uuid>, StoreError> {
        let own = self.bucket.claim.incarnation().await;
        let mut owned = vec![own];
        if self.context.partition_map.image().remote_ancestor().is_some() {
            owned.extend(self.bucket.list(&inherited_prefix(own), |key| inherited_incarnation(own, key)).await?);
        }
        Ok(owned)
    }

    /// Checks that the store has this cluster's claim, and that its backups match the metadata. The check for newer
    /// backups reads the metadata after the listing, because each backup is reserved there
    /// before it is written.
    async fn confirm(&self, incarnation: Uuid) -> Result<(), ClaimError> {
        let key = owner_key(incarnation);
        let before = self.context.partition_map.image();
        let has_claim = self.bucket.read_claim(&key).await?.is_some();
        let backups = self.bucket.list(&backups_prefix(incarnation), BackupKey::parse).await?;
        match evidence::claim_status(has_claim, &backups, self.context.partition_map.image().backup_horizon()) {
            // The broker that writes the backups skips the check for missing ones, because it is about to replace them.
            ClaimStatus::Held
                if self.does_cluster_wide_work(&before) || self.bucket.config().remote.backup_interval().is_none() =>
            {
                Ok(())
            }
            ClaimStatus::Held if evidence::is_stale_copy(&backups, before.backup_horizon()) => {
                Err(ClaimError::StaleCopy)
            }
            ClaimStatus::Held => Ok(()),
            ClaimStatus::Missing => Err(ClaimError::Missing(key)),
            ClaimStatus::Outdated(backup) => Err(ClaimError::Outdated(backup)),
        }
    }

    async fn propose(
        &self,
        incarnation: Uuid,
        proposals: &mut ClaimProposals<'_>,
        controller: &dyn ControllerChannel,
    ) -> Result<(), ClaimError> {
        let own = owner_text(self.context.dirs.cluster_id());
        if let Some(ancestor) = self.context.partition_map.image().remote_ancestor() {
            let key = owner_key(ancestor);
            self.bucket.read_claim(&key).await?.ok_or(ClaimError::Missing(key))?;
        } else {
            for key in self.bucket.list(OWNERS, |key| Some(key.to_owned())).await? {
                if self.bucket.read_claim(&key).await?.is_some_and(|text| text != own.as_bytes()) {
                    return Err(ClaimError::Foreign(key));
                }
            }
        }

        proposals.record(incarnation).await;
        self.bucket.put(&owner_key(incarnation), own.into_bytes()).await?;
        // The result is ignored, because the metadata will show which broker's claim has won.
        let _ = controller.commit_remote(RemoteCommit { claim: Some(incarnation), ..RemoteCommit::default() }).await;
        Ok(())
    }
}

fn report(world: &World, error: &ClaimError) {
    if let ClaimError::Outdated(_) = error {
        return report_problem!(
            world, ERROR, ProblemKind::RemoteNewerBackup, ongoing = "", grace_ms = 5_000, because error = error,
            remedy = "if this broker is disconnected from the controllers, wait until it has caught up; if the cluster \
                      was restored from old snapshots, stop it, and run `odradek cluster restore --from-bucket` in an \
                      empty one; `odradek remote discard-newer` deletes the newer records instead",
            "the object store has a newer state of this cluster: this broker uploads and deletes nothing"
        );
    }
    report_problem!(
        world, ERROR, ProblemKind::RemoteWrongStore, ongoing = "", because error = error,
        remedy = "mount the store, or give all brokers the same odradek.remote.url, with a prefix that no other cluster uses; \
                  `odradek cluster restore --from-bucket` continues that other cluster; a cluster that was taken over must stop",
        "this broker does not use its object store: segments stay on the local disks"
    );
}
