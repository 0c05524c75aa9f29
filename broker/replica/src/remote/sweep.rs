//! Deletes objects that nobody remembers: those of failed attempts and former leaders, and those of deleted topics.
//!
//! **Invariant:** age is no proof. An object is deleted only if its key is one that brokers write, and if the metadata shows that no
//! head can ever reach it. An object is written for the successor of one head. So it is garbage if a head of at least its generation
//! does not reach it, unless this leader is about to commit it; and a leader does not upload while it sweeps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::tiering;
use odradek_common::TopicId;
use odradek_common::remote::RemoteHead;
use odradek_common::time::Instant;
use odradek_node::world::Backoff;
use odradek_remote::{ObjectKey, ObjectKind, partition_prefix, topic_prefix};

use super::bucket::StoreAccess;
use super::leader::LeaderTurn;
use super::{RemoteError, RemoteTier};
use crate::controller::{ControllerChannel, RemoteCommit};

/// The time between two sweeps of a partition in which nothing has failed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

impl LeaderTurn<'_> {
    pub async fn sweep(&mut self) -> Result<(), RemoteError> {
        let began = self.tier.context.world.instant();
        let mut stored = BTreeSet::new();
        for incarnation in self.tier.owned_incarnations().await? {
            stored.extend(
                self.tier.bucket.list(&partition_prefix(incarnation, self.partition.id), ObjectKey::parse).await?,
            );
        }
        let (_, head) = self.head()?;
        self.remove_reached(&head, &mut stored).await?;
        for key in self.memory.garbage.keys() {
            stored.remove(key);
        }
        // Nobody commits the objects of a cluster that was taken over.
        let own = self.incarnation;
        if stored.iter().any(|key| key.id.incarnation == own && key.id.generation > head.generation) {
            // Their commit may still be on its way. After this one it is refused.
            self.commit(tiering::with_start(&head, head.start)).await?;
        }
        // Later generations are those of a successor, or of metadata that a recovery has given up.
        self.discard(
            stored.into_iter().filter(|key| key.id.incarnation != own || key.id.generation <= head.generation + 1),
        );
        self.memory.sweep_at =
            if began < self.memory.landed_at { self.memory.landed_at } else { began + SWEEP_INTERVAL };
        Ok(())
    }

    async fn remove_reached(&self, head: &RemoteHead, stored: &mut BTreeSet<ObjectKey>) -> Result<(), RemoteError> {
        let id = self.partition.id;
        let Some(manifest_id) = head.manifest else { return Ok(()) };
        stored.remove(&ObjectKind::Manifest.key(id, manifest_id));
        let manifest = self.tier.reader.manifest(id, head).await?;
        for entry in &manifest.pages {
            stored.remove(&ObjectKind::Page.key(id, entry.id));
            let page = self.tier.reader.page(id, entry).await?;
            for segment in page.segments.iter().filter(|segment| segment.end > manifest.start) {
                stored.remove(&ObjectKind::Segment.key(id, segment.id));
            }
        }
        for segment in &manifest.segments {
            stored.remove(&ObjectKind::Segment.key(id, segment.id));
        }
        Ok(())
    }
}

/// Deletes the objects of the topics that the metadata names for it. It waits until no backup has them.
pub(super) struct TopicPurges(pub Arc<RemoteTier>);

struct PurgeProgress {
    /// The topic was gone at this metadata offset.
    offset: i64,
    /// When it is looked at again. A former leader's last write may land after the first pass.
    last_pass: Option<Instant>,
}

impl TopicPurges {
    /// Runs for as long as the broker.
    pub async fn run(self, controller: Arc<dyn ControllerChannel>) {
        let world = &self.0.context.world;
        let mut purges: BTreeMap<TopicId, PurgeProgress> = BTreeMap::new();
        let mut backoff = Backoff::RESOURCE;
        loop {
            world.sleep(PURGE_INTERVAL).await;
            let image = self.0.context.registry.image();
            let topics = if self.0.is_steward(&image) { Vec::from_iter(image.remote_purges()) } else { Vec::new() };
            purges.retain(|topic, _| topics.binary_search(topic).is_ok());
            let mut purged = Vec::new();
            for topic in topics {
                let PurgeProgress { offset, last_pass } =
                    purges.entry(topic).or_insert(PurgeProgress { offset: image.offset(), last_pass: None });
                if *offset > self.0.released_offset() || last_pass.is_some_and(|at| world.instant() < at) {
                    continue;
                }
                if self.delete_objects(topic).await.is_err() {
                    world.back_off(&mut backoff).await;
                    break;
                }
                backoff.reset();
                match last_pass {
                    Some(_) => purged.push(topic),
                    None => *last_pass = Some(world.instant() + self.0.bucket.landing_time()),
                }
            }
            if !purged.is_empty() {
                // The metadata goes on naming a topic whose report was lost.
                let _ = controller.commit_remote(RemoteCommit { purged, ..RemoteCommit::default() }).await;
            }
        }
    }

    async fn delete_objects(&self, topic: TopicId) -> Result<(), RemoteError> {
        let bucket = &self.0.bucket;
        for incarnation in self.0.owned_incarnations().await? {
            let mut listing = bucket.store.list(&topic_prefix(incarnation, topic));
            while let objects @ [_, ..] = &bucket.ask(StoreAccess::List, listing.next()).await?[..] {
                bucket
                    .delete(&Vec::from_iter(objects.iter().filter_map(|object| ObjectKey::parse(&object.key))))
                    .await?;
            }
        }
        Ok(())
    }
}
