//! Gives a restored cluster the objects of all other clusters in its store, so that its retention deletes them.
//!
//! **Invariant:** a claim is deleted last, so the same command completes a take-over that was interrupted. A former cluster that starts
//! again then misses its claim, and leaves the store alone.

use std::collections::BTreeSet;

use odradek_client::error::ClientError;
use odradek_client::text::time;
use odradek_common::{TopicId, Uuid};

use crate::client::{StoreClaim, StoreClient};
use crate::{BackupKey, ObjectKey, incarnation_prefix, inherited_key, owner_key};

/// A cluster that has missed this many backups counts as stopped.
const MISSED_BACKUPS: u64 = 2;
/// For a backup that is being written, and for clocks that differ.
const MARGIN_MS: u64 = 5_000;

pub struct TakeOver {
    heir: Uuid,
    pub former: Vec<StoreClaim>,
    /// Those of `former`, and those that they or the heir have taken over.
    incarnations: BTreeSet<Uuid>,
    /// The objects of topics that the heir has.
    pub kept_objects: usize,
    pub kept_bytes: u64,
    /// The backups, and the objects of other topics.
    pub deleted: Vec<String>,
    pub deleted_bytes: u64,
}

impl StoreClient {
    /// `topics` are those that the heir has or can undelete. Changes nothing.
    pub async fn plan_take_over(&self, heir: Uuid, mut topics: BTreeSet<TopicId>) -> Result<TakeOver, ClientError> {
        let mut former = Vec::new();
        let mut incarnations = BTreeSet::from_iter(self.inherited(heir).await?);
        for incarnation in self.incarnations(Some(heir)).await?.into_iter().filter(|one| *one != heir) {
            former.push(self.claim(incarnation).await?);
            incarnations.insert(incarnation);
            incarnations.extend(self.inherited(incarnation).await?);
        }
        if incarnations.contains(&heir) {
            return Err(ClientError::failed("another cluster is taking over this one; complete that command"));
        }
        if let Some(running) = former.iter().find(|claim| self.is_running(claim)) {
            return Err(ClientError::failed(format!(
                "{running} may still run; stop it for good, and repeat this when it has missed {MISSED_BACKUPS} backups"
            )));
        }
        let own = self.claim(heir).await?.backups;
        if own.is_empty() && former.iter().any(|claim| !claim.backups.is_empty()) {
            return Err(ClientError::failed(
                "the store has no backup of this cluster yet, and would be left without any; repeat this after a quarter of \
                 odradek.remote.max.loss.ms",
            ));
        }
        // They also have the topics that the caller may not describe.
        topics
            .extend(own.iter().flat_map(|backup| &backup.topics).filter_map(|topic| topic.id.parse::<TopicId>().ok()));
        let mut plan = TakeOver {
            heir,
            former,
            incarnations,
            kept_objects: 0,
            kept_bytes: 0,
            deleted: Vec::new(),
            deleted_bytes: 0,
        };
        for incarnation in &plan.incarnations {
            let deleted = |key: &str| match ObjectKey::parse(key) {
                Some(object) => Some((!topics.contains(&object.partition.topic_id)).then(|| key.to_owned())),
                None => BackupKey::parse(key).map(|_| Some(key.to_owned())),
            };
            for (deleted, bytes) in self.list(&incarnation_prefix(*incarnation), deleted).await? {
                plan.kept_objects += usize::from(deleted.is_none());
                *(if deleted.is_some() { &mut plan.deleted_bytes } else { &mut plan.kept_bytes }) += bytes;
                plan.deleted.extend(deleted);
            }
        }
        Ok(plan)
    }

    pub async fn take_over(&self, plan: &TakeOver) -> Result<(), ClientError> {
        for former in &plan.incarnations {
            self.put(&inherited_key(plan.heir, *former), "version=1\n").await?;
        }
        self.delete(&plan.deleted).await?;
        for StoreClaim { incarnation, .. } in &plan.former {
            let marks =
                self.inherited(*incarnation).await?.into_iter().map(|earlier| inherited_key(*incarnation, earlier));
            self.delete(&Vec::from_iter(marks)).await?;
            self.delete(&[owner_key(*incarnation)]).await?;
        }
        Ok(())
    }

    fn is_running(&self, claim: &StoreClaim) -> bool {
        claim.backups.first().is_some_and(|backup| {
            let quiet_ms =
                backup.header.interval_ms.unwrap_or(0).saturating_mul(MISSED_BACKUPS).saturating_add(MARGIN_MS);
            let until = time::parse(&backup.header.created).map(|created| created.saturating_add_unsigned(quiet_ms));
            until.is_none_or(|until| self.world.timestamp().0 < until)
        })
    }
}
