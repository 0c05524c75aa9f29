//! Evicts the local segments of tiered partitions once their local retention has expired. Each replica first verifies
//! that the object store has them, by reading their manifest and footers. It checks the cluster's claim on the store
//! before and after.
//!
//! **Invariant:** eviction keeps all records from the first one that the store lacks.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use odradek_broker_core::log_fate;
use odradek_broker_core::tiering::evidence;
use odradek_common::remote::RemoteHead;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{Offset, TopicIdPartition};
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;
use odradek_node::world::{BoxFuture, DiskWork};
use odradek_remote::ObjectKind;

use super::bucket::StoreAccess;
use super::{RemoteError, RemoteTier};
use crate::logs::UploadedRecords;

const PARTITIONS_AT_ONCE: usize = 32;
/// The pause before a failed eviction is retried. The next retention round may be minutes away.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl RemoteTier {
    /// Serves the eviction requests of retention, until the broker shuts down.
    pub(super) async fn run_evictions(self: Arc<Self>) {
        let world = &self.context.world;
        let retention = &self.context.retention;
        let mut failed = BTreeSet::new();
        let mut retry_at = world.instant();
        loop {
            let mut due = tokio::select! {
                biased;
                () = world.clock.sleep_until(retry_at), if !failed.is_empty() => std::mem::take(&mut failed),
                requested = retention.next_evictions() => requested,
            };
            due.retain(|id| !failed.contains(id));
            let is_waiting = !failed.is_empty();
            let evictions = futures::stream::iter(due).map(|id| self.evict(id));
            let mut evictions = evictions.buffer_unordered(PARTITIONS_AT_ONCE);
            while let Some(result) = evictions.next().await {
                failed.extend(result.err());
            }
            if !is_waiting {
                retry_at = world.instant() + RETRY_PAUSE;
            }
        }
    }

    /// Deletes those of a partition's expired local segments that the object store is verified to have. Returns
    /// `Err(id)` if it must be retried.
    async fn evict(&self, id: TopicIdPartition) -> Result<(), TopicIdPartition> {
        let context = &self.context;
        let Some(partition) = context.partition_map.get(id) else { return Ok(()) };
        let lane = partition.lane(DiskWork::Maintenance);
        let now = context.partition_map.deletion_time();
        let on = partition.clone();
        let Some((head, offsets)) = context.world.spawn_blocking_on(lane, move || on.evictable(now)).await else {
            return Ok(());
        };

        let stored_end = self.stored_end(id, &head, offsets.clone()).await.map_err(|_| id)?;
        let on = partition.clone();
        let retention = context.retention.clone();
        let deletion =
            context.world.spawn_blocking_on(lane, move || retention.delete_stored_segments(&on, stored_end, now));
        if let Some(deferred) = deletion.await {
            context.retention.remove_later(deferred);
            context.retention.request_eviction(id);
        }

        if stored_end == offsets.end {
            return Ok(());
        }
        report_problem!(
            context.world, ERROR, ProblemKind::RemoteOnlyCopy, recurring = "", grace_ms = 20_000,
            because reason = format_args!("{} from offset {stored_end} on", partition.name),
            remedy = "make this broker the leader of the partition, so that it uploads them again; or restore the objects",
            "the object store lacks uploaded records, and this broker keeps them beyond the local retention"
        );
        Err(id)
    }

    /// Reads the manifest and the footers of the segments that cover `offsets`, and returns the offset up to which they
    /// are present and intact. If any are not, schedules a repair, which runs if this broker leads the partition.
    pub async fn stored_end(
        &self,
        id: TopicIdPartition,
        head: &RemoteHead,
        offsets: Range<Offset>,
    ) -> Result<Offset, RemoteError> {
        let Some(manifest) = head.manifest else { return Ok(offsets.start) };
        if active(Bug::HeadProvesObjects) {
            return Ok(offsets.end);
        }

        // Check the claim before and after, because the store may be unmounted or swapped in between.
        self.bucket.renew_claim().await?;
        let probed = self.bucket.client().probe_segments(ObjectKind::Manifest.key(id, manifest), offsets.clone()).await;
        let probed = self.bucket.track_result(StoreAccess::Read, probed)?;
        self.bucket.renew_claim().await?;

        let sound = probed.iter().filter(|(_, is_sound)| *is_sound).map(|(segment, _)| segment.offsets());
        let end = evidence::stored_end(offsets.clone(), sound);
        if end < offsets.end {
            let damaged = probed.iter().filter(|(_, is_sound)| !is_sound).map(|(segment, _)| segment.id);
            self.schedule.check_objects(id, damaged);
        }
        Ok(end)
    }
}

impl UploadedRecords for RemoteTier {
    fn has_uploaded(self: Arc<Self>, id: TopicIdPartition, offsets: Range<Offset>) -> BoxFuture<bool> {
        Box::pin(async move {
            let Some((head, offsets)) = log_fate::uploaded_offsets(id, offsets, &self.context.partition_map.image())
            else {
                return true;
            };
            self.stored_end(id, &head, offsets.clone()).await.is_ok_and(|end| end == offsets.end)
        })
    }
}
