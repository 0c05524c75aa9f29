//! Ties the store to this cluster. Nothing is written to it or deleted from it before the claim is confirmed.
//!
//! The first broker with tiered work picks a random *incarnation*, writes `owners/INCARNATION`, and commits the incarnation to the
//! metadata. All keys of the cluster start with it, so not even a cluster with the same id can touch them. Every broker then looks
//! for that object: a store without it is the wrong one.
//!
//! A restored cluster shares the store with its ancestor, and reads the objects of that one in place. It deletes none of them before
//! `odradek remote take-over` has said so by an object below `inherited/`.

use std::sync::Arc;

use odradek_common::Uuid;
use odradek_common::remote::{StoreError, StoreErrorKind};
use odradek_node::log;
use odradek_node::world::Backoff;
use odradek_remote::{OWNERS, inherited_incarnation, inherited_prefix, owner_key, owner_text};
use tokio::sync::{Notify, watch};

use super::RemoteTier;
use super::bucket::StoreAccess;
use crate::controller::{ControllerChannel, RemoteCommit};

#[derive(Debug, Default)]
pub(super) struct StoreClaim {
    confirmed: watch::Sender<Option<Uuid>>,
    wanted: Notify,
}

#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("it lacks the object {0}, which is in the store of this cluster")]
    Missing(String),
    #[error("another cluster has claimed it by the object {0}")]
    Foreign(String),
}

impl StoreClaim {
    /// Waits until the store is known to be this cluster's.
    pub async fn incarnation(&self) -> Uuid {
        let mut confirmed = self.confirmed.subscribe();
        loop {
            if let Some(incarnation) = *confirmed.borrow_and_update() {
                return incarnation;
            }
            self.wanted.notify_one();
            // The sender is a field of `self`.
            let _ = confirmed.changed().await;
        }
    }
}

impl RemoteTier {
    /// Confirms the claim when it is needed for the first time.
    pub(super) async fn keep_claim(self: Arc<Self>, controller: Arc<dyn ControllerChannel>) {
        self.claim.wanted.notified().await;
        // The same for all attempts, so that failed ones leave one object at most.
        let proposed = self.context.world.random_uuid();
        let mut is_proposed = false;
        let mut backoff = Backoff::PEER;
        let incarnation = loop {
            let result = match self.context.registry.image().remote_incarnation() {
                Some(incarnation) => self.confirm(incarnation).await.map(|()| Some(incarnation)),
                None => self.propose(proposed, &mut is_proposed, &*controller).await.map(|()| None),
            };
            match result {
                Ok(Some(incarnation)) => break incarnation,
                Ok(None) | Err(ClaimError::Store(_)) => {}
                Err(error) => tracing::error!(
                    event = "remote.wrong_store", ongoing = "", %error,
                    remedy = "give all brokers the same odradek.remote.url, with a prefix that no other cluster uses; \
                              `odradek cluster restore --from-bucket` continues that other cluster",
                    "this broker does not use its store: segments stay on the local disks"
                ),
            }
            self.context.world.back_off(&mut backoff).await;
        };
        log::ended("remote.wrong_store", "", "the store is that of this cluster");
        self.claim.confirmed.send_replace(Some(incarnation));
        while is_proposed && incarnation != proposed {
            let request = self.bucket.store.delete(vec![owner_key(proposed)]);
            is_proposed = self.bucket.ask(StoreAccess::Delete, request).await.is_err();
            self.context.world.back_off(&mut backoff).await;
        }
    }

    /// The incarnations whose objects this cluster may delete, its own first.
    pub(super) async fn owned_incarnations(&self) -> Result<Vec<Uuid>, StoreError> {
        let own = self.claim.incarnation().await;
        let mut owned = vec![own];
        if self.context.registry.image().remote_ancestor().is_some() {
            owned.extend(self.bucket.list(&inherited_prefix(own), |key| inherited_incarnation(own, key)).await?);
        }
        Ok(owned)
    }

    async fn confirm(&self, incarnation: Uuid) -> Result<(), ClaimError> {
        let key = owner_key(incarnation);
        self.read_claim(&key).await?.map(drop).ok_or(ClaimError::Missing(key))
    }

    async fn propose(
        &self,
        incarnation: Uuid,
        is_proposed: &mut bool,
        controller: &dyn ControllerChannel,
    ) -> Result<(), ClaimError> {
        let own = owner_text(self.context.dirs.cluster_id());
        if let Some(ancestor) = self.context.registry.image().remote_ancestor() {
            self.confirm(ancestor).await?;
        } else {
            for key in self.bucket.list(OWNERS, |key| Some(key.to_owned())).await? {
                if self.read_claim(&key).await?.is_some_and(|text| text != own.as_bytes()) {
                    return Err(ClaimError::Foreign(key));
                }
            }
        }
        *is_proposed = true;
        self.bucket.put(&owner_key(incarnation), own.into_bytes()).await?;
        // The metadata shows which claim has won.
        let _ = controller.commit_remote(RemoteCommit { claim: Some(incarnation), ..RemoteCommit::default() }).await;
        Ok(())
    }

    async fn read_claim(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match self.bucket.ask(StoreAccess::Read, self.bucket.store.get(key, None)).await {
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(None),
            download => self.bucket.receive_all(download?).await.map(Some),
        }
    }
}
