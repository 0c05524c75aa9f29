//! Starts replicas at the end of their head, with the producer state from the store.
//!
//! A follower does so to copy only what the store lacks, and when its leader no longer has the records that it needs. Until then it
//! fetches as before, so a store that is down stops no follower that its leader can serve. A new leader does so if its log is shorter
//! than the head or contradicts it, and serves nobody before.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_broker_storage::{LogDir, is_producer_snapshot};
use odradek_common::TopicIdPartition;
use odradek_common::remote::RemoteHead;
use odradek_node::world::{Backoff, DiskWork};
use odradek_remote::ObjectKind;

use super::{RemoteContext, RemoteError, RemoteTier};
use crate::replica::partition::{Cut, FetchedFrom, FollowError, HeadCut, MovedBack, Partition, RemoteRestart};

/// Replicas that restart at once.
const AT_ONCE: usize = 32;
/// A leader serves nobody before its restart, so the longest pause is short.
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));

/// A broker without a store has one too, for the partitions that were tiered once: their heads still say where they start.
pub(in crate::replica) struct RemoteRestarts {
    pub context: RemoteContext,
    pub tier: Option<Arc<RemoteTier>>,
}

impl RemoteRestarts {
    /// Runs for as long as the broker.
    pub async fn run(self) {
        let requests = self.context.fetchers.restart_requests();
        // The replicas that restart. One that is requested meanwhile is looked at again afterwards.
        let mut again: BTreeMap<TopicIdPartition, bool> = BTreeMap::new();
        // The next pauses of the replicas whose last attempt has failed.
        let mut pauses: BTreeMap<TopicIdPartition, Backoff> = BTreeMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < AT_ONCE
                && let Some((id, refused)) = requests.take()
            {
                if let Some(is_requested) = again.get_mut(&id) {
                    *is_requested = true;
                    continue;
                }
                let backoff = pauses.remove(&id).unwrap_or(RETRY);
                if let Some(partition) = self.context.registry.get(id) {
                    again.insert(id, false);
                    running.push(self.restart(partition, refused, backoff));
                }
            }
            tokio::select! {
                biased;
                Some((id, backoff)) = running.next() => {
                    let has_failed = backoff.is_some();
                    pauses.extend(backoff.map(|backoff| (id, backoff)));
                    // A leader that refuses a follower does so again, so the reason need not be kept.
                    if again.remove(&id) == Some(true) || has_failed {
                        requests.push(id, None);
                    }
                }
                () = requests.filled() => {}
            }
        }
    }

    /// After a failure it pauses, and returns the pauses for further ones.
    async fn restart(
        &self,
        partition: Arc<Partition>,
        refused: Option<FetchedFrom>,
        mut backoff: Backoff,
    ) -> (TopicIdPartition, Option<Backoff>) {
        let Some(restart) = self.needed(&partition, refused) else { return (partition.id, None) };
        let result = self.restart_at(&partition, restart, refused).await;
        if let Some(tier) = &self.tier {
            tier.counters().restarts.count(&result);
        }
        if let Err(error) = &result {
            super::bucket::report(error);
            self.context.world.back_off(&mut backoff).await;
        }
        (partition.id, result.is_err().then_some(backoff))
    }

    fn needed(&self, partition: &Partition, refused: Option<FetchedFrom>) -> Option<RemoteRestart> {
        let skips_uploaded = self.context.configs.live().remote.follower_last_tiered_offset_enable;
        partition.remote_restart(self.context.registry.local(), refused, skips_uploaded)
    }

    async fn restart_at(
        &self,
        partition: &Arc<Partition>,
        restart: RemoteRestart,
        refused: Option<FetchedFrom>,
    ) -> Result<(), RemoteError> {
        let context = &self.context;
        let RemoteRestart { following, head } = restart;
        let producers = match self.producer_snapshot(partition.id, &head).await {
            Err(RemoteError::Object { key, reason })
                if self.needed(partition, refused).is_some_and(|now| now.head == head) =>
            {
                // If the store is the right one, waiting would leave the partition without this replica for ever.
                if let Some(tier) = &self.tier {
                    tier.claim.incarnation().await;
                }
                tracing::error!(
                    event = "remote.producers_lost", partition = %partition.name, %key, reason,
                    "a replica starts without the state of earlier producers: it cannot recognise their duplicates"
                );
                Bytes::new()
            }
            result => result?,
        };
        if self.needed(partition, refused).is_none_or(|now| now.following != following) {
            return Err(RemoteError::Superseded);
        }
        let on = partition.clone();
        let checkpoints = context.checkpoints.clone();
        let now = context.world.timestamp();
        let cut = context.world.on_lane(partition.lane(DiskWork::Open), move || {
            let checkpoint = |dir: &LogDir, moved: MovedBack| checkpoints.write_truncated(dir, moved);
            on.cut(following, Cut::AtHead(Box::new(HeadCut { head, producers, refused })), checkpoint, now)
        });
        let result = cut.await;
        context.fetchers.apply_metadata(partition);
        match result {
            Ok(_) => Ok(()),
            Err(FollowError::Superseded) => Err(RemoteError::Superseded),
            Err(error) => Err(RemoteError::local(error)),
        }
    }

    /// The producer state at the head's end. Empty if the head has no records.
    async fn producer_snapshot(&self, id: TopicIdPartition, head: &RemoteHead) -> Result<Bytes, RemoteError> {
        let Some(tier) = &self.tier else { return Ok(Bytes::new()) };
        let manifest = tier.reader.manifest(id, head).await?;
        let Some(last) = manifest.segments.last() else { return Ok(Bytes::new()) };
        let key = ObjectKind::Segment.key(id, last.id);
        let bytes = tier.bucket.load(key, Some(last.snapshot_range())).await?;
        if is_producer_snapshot(&bytes) {
            Ok(bytes.into())
        } else {
            Err(RemoteError::damaged(key, "its producer snapshot fails its checksum"))
        }
    }
}
