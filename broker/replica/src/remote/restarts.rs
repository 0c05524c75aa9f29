//! Restarts a replica's log after the records that only the object store has. *The head* is the metadata entry that
//! describes those records.
//!
//! - A follower restarts when its leader no longer has the records that it needs. It starts where the leader's local
//!   log does, with producer state from the leader, so it works without the store. With
//!   `follower.fetch.last.tiered.offset.enable`, it starts at the end of the head instead, if the store responds. It
//!   also starts there if the leader cannot supply that producer state.
//! - A new leader restarts at the end of the head if its log is shorter than the head or contradicts it. It serves no
//!   requests until then.
//! - The leader of a restored compacted partition copies its backup into its log instead (a *refill*), and its
//!   followers fetch those records from it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_broker_core::reconcile::{StoreEvidence, TruncationCause};
use odradek_broker_storage::{LogDir, is_producer_snapshot, snapshot_producers};
use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::{Offset, ProducerId, TopicIdPartition};
use odradek_node::world::{Backoff, DiskWork};
use odradek_records::EndTxnMarker;
use odradek_records::header::{BatchHeader, HEADER_BYTES};
use odradek_remote::ObjectKind;

use super::bucket::StoreAccess;
use super::{RemoteContext, RemoteError, RemoteTier};
use crate::partition::{
    FetchedFrom, FollowError, LeaderBounds, MovedBack, Partition, RefusedFetch, RemoteRestart, RestartPoint, Truncation,
};

/// The most replicas that restart their logs concurrently.
const AT_ONCE: usize = 32;
/// The backoff after a failed restart. Its maximum is short, because a leader serves no requests until it has restarted
/// its log.
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));
/// How long to wait for the claim on the object store to be confirmed. A broker that has just started manages that in
/// this time, unless the store is down.
const CLAIM_WAIT: Duration = Duration::from_secs(5);

/// The task that restarts replicas' logs after their remote records. It also runs on a broker without an object store,
/// because the heads of formerly tiered partitions still determine where they start.
pub(crate) struct RemoteRestarts {
    pub context: RemoteContext,
    pub tier: Option<Arc<RemoteTier>>,
}

impl RemoteRestarts {
    /// Serves restart requests until the broker shuts down.
    pub async fn run(self) {
        let requests = self.context.fetchers.restart_requests();
        // The replicas that are restarting, each with any request that has arrived since and is handled afterwards.
        let mut again: BTreeMap<TopicIdPartition, Option<Option<RefusedFetch>>> = BTreeMap::new();
        // The backoff state of the replicas whose last attempt has failed.
        let mut pauses: BTreeMap<TopicIdPartition, Backoff> = BTreeMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < AT_ONCE
                && let Some((id, refused)) = requests.take()
            {
                if let Some(request) = again.get_mut(&id) {
                    *request = Some(refused.or(request.take().flatten()));
                    continue;
                }
                let backoff = pauses.remove(&id).unwrap_or(RETRY);
                if let Some(partition) = self.context.partition_map.get(id) {
                    again.insert(id, None);
                    running.push(self.restart(partition, refused, backoff));
                }
            }

            tokio::select! {
                biased;
                Some((id, backoff)) = running.next() => {
                    let has_failed = backoff.is_some();
                    pauses.extend(backoff.map(|backoff| (id, backoff)));
                    let request = again.remove(&id).flatten();
                    if request.is_some() || has_failed {
                        requests.push(id, request.flatten());
                    }
                }
                () = requests.wait_for_request() => {}
            }
        }
    }

    /// Makes one restart attempt for a partition. After a failure, it waits and returns the backoff for the next
    /// attempt.
    async fn restart(
        &self,
        partition: Arc<Partition>,
        refused: Option<RefusedFetch>,
        mut backoff: Backoff,
    ) -> (TopicIdPartition, Option<Backoff>) {
        let result = match (self.required_restart(&partition, refused.as_ref().map(|refused| refused.from)), &self.tier)
        {
            (Some(restart), _) if restart.head.kind != RemoteHeadKind::Refill => {
                self.restart_at(&partition, restart, refused).await
            }
            (Some(restart), Some(tier)) => self.refill(tier, &partition, restart).await,
            (Some(_), None) => Err(RemoteError::local("this broker has no store")),
            (None, _) => match partition.outcome_request() {
                Some(request) => self.load_transaction_outcomes(&partition, request).await,
                None => return (partition.id, None),
            },
        };

        if let Some(tier) = &self.tier {
            tier.counters().restarts.count(&result);
        }
        if let Err(error) = &result {
            super::bucket::report(&self.context.world, error);
            self.context.world.back_off(&mut backoff).await;
        }
        (partition.id, result.is_err().then_some(backoff))
    }

    fn required_restart(&self, partition: &Partition, refused: Option<FetchedFrom>) -> Option<RemoteRestart> {
        partition.remote_restart(refused, self.skips_uploaded())
    }

    fn skips_uploaded(&self) -> bool {
        self.context.configs.live().remote.follower_last_tiered_offset_enable
    }

    /// Returns true if an object that a read found missing is really lost: the store is still this cluster's, and
    /// `head` is still current. Waiting for it would then leave the partition without this replica forever.
    async fn is_lost(&self, partition: &Partition, head: &RemoteHead) -> Result<bool, RemoteError> {
        if let Some(tier) = &self.tier {
            tier.bucket.renew_claim().await?;
        }
        Ok(partition.remote_records().is_some_and(|now| now == *head))
    }

    async fn head_end(&self, partition: &Partition, head: &RemoteHead) -> Result<RestartPoint, RemoteError> {
        let producers = match self.producer_snapshot(partition.id, head).await {
            Err(RemoteError::Object { key, reason }) if self.is_lost(partition, head).await? => {
                tracing::error!(
                    event = "remote.producers_lost", partition = %partition.name, %key, reason,
                    "a replica starts without the state of earlier producers: it cannot recognise their duplicates"
                );
                Bytes::new()
            }
            result => result?,
        };
        Ok(RestartPoint { offset: head.end, producers })
    }

    /// Returns the first local offset in `head.start..end` that the object store lacks, if any. The checkpointed high
    /// watermark may be stale, so every offset is treated as possibly committed. A broker without a store returns
    /// `None`.
    async fn first_unstored(
        &self,
        partition: &Partition,
        head: &RemoteHead,
        end: Offset,
    ) -> Result<Option<Offset>, RemoteError> {
        let (Some(tier), Some(offsets)) = (&self.tier, partition.local_offsets()) else { return Ok(None) };
        let offsets = offsets.start.max(head.start)..offsets.end.min(end);
        if offsets.is_empty() {
            return Ok(None);
        }
        let _ = self.context.world.timeout(CLAIM_WAIT, tier.bucket.claim.incarnation()).await;
        let stored_end = tier.stored_end(partition.id, head, offsets.clone()).await?;
        if stored_end == offsets.end {
            return Ok(None);
        }
        if self.is_lost(partition, head).await? { Ok(Some(stored_end)) } else { Err(RemoteError::Superseded) }
    }

    /// Restarts the log at the leader's local start or at the head's end. If the broker has an object store, local
    /// records that it should but is not verified to have are passed on as `unstored`, so that they are not destroyed.
    async fn restart_at(
        &self,
        partition: &Arc<Partition>,
        restart: RemoteRestart,
        refused: Option<RefusedFetch>,
    ) -> Result<(), RemoteError> {
        let context = &self.context;
        let RemoteRestart { following, head } = restart;
        let (refused, leader_start) = refused.map(|refused| (refused.from, refused.leader_start)).unzip();
        let leader_start = leader_start.flatten();
        let is_down = self.tier.as_ref().is_some_and(|tier| tier.bucket.is_failing(StoreAccess::Claim));

        let by_store = async {
            let at = match &leader_start {
                Some(start) if !self.skips_uploaded() => start.clone(),
                _ => self.head_end(partition, &head).await?,
            };
            Ok((self.first_unstored(partition, &head, at.offset).await?, at))
        };
        // If the store cannot be checked, all local records from the head's start on count as missing from it.
        let without_store = |start: &RestartPoint| {
            let offsets = partition.local_offsets().map(|local| local.start.max(head.start)..local.end);
            (offsets.filter(|offsets| !offsets.is_empty()).map(|offsets| offsets.start), start.clone())
        };
        let (unstored, at) = match &leader_start {
            Some(start) if is_down => without_store(start),
            Some(start) => match by_store.await {
                Err(RemoteError::Store(_) | RemoteError::Unclaimed) => without_store(start),
                found => found?,
            },
            None => by_store.await?,
        };

        // The store checks may have taken long, so make sure that the restart is still needed.
        if self.required_restart(partition, refused).is_none_or(|now| now.following != following) {
            return Err(RemoteError::Superseded);
        }

        let on = partition.clone();
        let checkpoints = context.checkpoints.clone();
        let image = self.context.partition_map.image();
        let now = context.world.timestamp();
        let store = StoreEvidence { head, restart: at.offset, unstored, is_refused: refused.is_some() };
        let truncation =
            Truncation { cause: TruncationCause::InObjectStore(store), fetched_from: refused, producers: at.producers };
        let truncation = context.world.spawn_blocking_on(partition.lane(DiskWork::Open), move || {
            let checkpoint = |dir: &LogDir, moved: MovedBack| checkpoints.write_truncated(dir, &on, moved);
            on.truncate(following, truncation, checkpoint, &image, now)
        });
        let result = truncation.await;
        context.fetchers.apply_metadata(partition);
        result.map(drop).map_err(remote_error)
    }

    /// Gives a new leader the outcomes of the transactions that span the end of its remote records: which of them were
    /// aborted.
    async fn load_transaction_outcomes(
        &self,
        partition: &Arc<Partition>,
        request: RemoteRestart,
    ) -> Result<(), RemoteError> {
        let aborted = match &self.tier {
            Some(tier) => match aborted_across_end(tier, partition.id, &request.head).await {
                Err(RemoteError::Object { .. }) if self.is_lost(partition, &request.head).await? => None,
                aborted => Some(aborted?),
            },
            None => None,
        };
        partition.set_stored_outcomes(request.following.epoch, aborted);
        self.context.fetchers.apply_metadata(partition);
        Ok(())
    }

    /// Appends to the local log the records of a restored backup that it still lacks.
    async fn refill(
        &self,
        tier: &RemoteTier,
        partition: &Arc<Partition>,
        restart: RemoteRestart,
    ) -> Result<(), RemoteError> {
        let context = &self.context;
        let RemoteRestart { following, head } = restart;
        // Do not advance the high watermark, because the records are replicated only once the followers have them too.
        let bounds = LeaderBounds { high_watermark: head.start, log_start: head.start, compaction_horizon: None };
        while let Some(end) = partition.fetched_from().filter(|end| end.fetch_offset < head.end) {
            let from = end.fetch_offset.max(head.start);
            let place = tier.reader.find(partition.id, head, from).await?;
            let _memory = tier.uploads.parts.acquire().await.map_err(RemoteError::local)?;
            let batches = match place {
                Some(place) => tier.reader.batches(&place, from).await?,
                None => self.recreate_markers(tier, partition.id, &head, from).await?,
            };

            let on = partition.clone();
            let partition_map = context.partition_map.clone();
            let append = context.world.spawn_blocking_on(partition.lane(DiskWork::Open), move || {
                on.append_as_follower(following, end, &batches, bounds, partition_map.context(&partition_map.image()))
            });
            context.flusher.carry_out(partition, append.await.map_err(remote_error)?.1);
        }
        context.fetchers.apply_metadata(partition);
        Ok(())
    }

    /// Recreates, from offset `from` on, the markers of the transactions that are open at the end of a restored backup.
    /// The head reserves its last offsets for them. Each transaction keeps its original outcome, because the cleaner
    /// may have removed the values that a committed one replaces.
    async fn recreate_markers(
        &self,
        tier: &RemoteTier,
        id: TopicIdPartition,
        head: &RemoteHead,
        from: Offset,
    ) -> Result<Vec<u8>, RemoteError> {
        let aborted = aborted_across_end(tier, id, head).await?;
        let mut open = snapshot_producers(&self.producer_snapshot(id, head).await?).unwrap_or_default();
        open.retain(|producer| producer.txn_start_offset.is_some());

        let mut batches = Vec::new();
        for (offset, producer) in (head.end.0 - open.len() as i64..).zip(open).filter(|(offset, _)| *offset >= from.0) {
            let is_aborted = aborted.contains(&producer.producer_id);
            let marker = EndTxnMarker { is_commit: !is_aborted, coordinator_epoch: producer.coordinator_epoch.max(0) };
            let batch = marker.batch(producer.producer_id, producer.epoch, producer.last_timestamp);
            let header = BatchHeader::parse(&batch).map_err(RemoteError::local)?;
            batches
                .extend(BatchHeader { base_offset: Offset(offset), leader_epoch: head.last_epoch, ..header }.encode());
            batches.extend(batch.slice(HEADER_BYTES..));
        }
        if batches.is_empty() { Err(RemoteError::local("a restored backup ends before its head")) } else { Ok(batches) }
    }

    /// Returns the producer snapshot at the end of the remote records. It is empty if there are none, or if this broker
    /// has no object store.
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

/// Returns the producers whose transactions in the last remote segment were aborted by a marker after that segment.
async fn aborted_across_end(
    tier: &RemoteTier,
    id: TopicIdPartition,
    head: &RemoteHead,
) -> Result<Vec<ProducerId>, RemoteError> {
    let manifest = tier.reader.manifest(id, head).await?;
    let last = manifest.segments.last().ok_or(RemoteError::Superseded)?;
    let footer = tier.reader.footer(id, last).await?;
    Ok(footer.aborted.iter().filter(|txn| txn.last_offset >= last.end).map(|txn| txn.producer_id).collect())
}

fn remote_error(error: FollowError) -> RemoteError {
    if matches!(error, FollowError::Superseded) { RemoteError::Superseded } else { RemoteError::local(error) }
}
