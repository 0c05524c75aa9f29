//! ListOffsets for one partition, across the local and remote tiers. Timestamp lookups run on the blocking pool in
//! small pieces, so that they do not hold up other work.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::remote::RemoteHead;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition};
use odradek_node::world::DiskWork;

use crate::ReplicaManager;
use crate::partition::{OldestUnread, Partition};
use crate::remote::{RemoteError, RemoteReader};
use crate::requests::{ListedOffset, PartitionError, timestamp};

/// The parameters of one partition's offset lookup.
struct OffsetLookup {
    partition: Arc<Partition>,
    reader: Reader,
    current_leader_epoch: LeaderEpoch,
    wanted: i64,
}

impl ReplicaManager {
    /// Looks up an offset in both tiers. `wanted` is a timestamp or one of the special values in [`timestamp`].
    /// `timeout` overrides `remote.list.offsets.request.timeout.ms`.
    pub async fn look_up_offset(
        &self,
        id: TopicIdPartition,
        reader: Reader,
        current_leader_epoch: LeaderEpoch,
        wanted: i64,
        timeout: Option<Duration>,
    ) -> Result<ListedOffset, PartitionError> {
        let partition = self.partition_map.required(id)?;
        if let Some(listed) = partition.list_offset_now(current_leader_epoch, wanted, reader)? {
            return Ok(listed);
        }

        let lookup = Arc::new(OffsetLookup { partition, reader, current_leader_epoch, wanted });
        // Search the local log first. Anything that retention removes from it in the meantime is covered by the remote
        // head, which is read afterwards.
        let local = self.look_up_locally(&lookup).await;
        let (Some(remote), Some(head)) = (&self.remote, lookup.partition.remote_records()) else { return local };
        if local.as_ref().is_err_and(|error| error.code != ErrorCode::OffsetNotAvailable) {
            return local;
        }

        let timeout = timeout.unwrap_or(self.configs.live().remote.list_offsets_timeout);
        match self.world.timeout(timeout, look_up_remotely(&remote.reader, &lookup, &head, &local)).await {
            Ok(Ok(found)) => found.map_or(local, Ok),
            Ok(Err(error)) => Err(PartitionError::new(ErrorCode::KafkaStorageError, error.to_string())),
            Err(elapsed) => Err(PartitionError::new(ErrorCode::RequestTimedOut, elapsed.to_string())),
        }
    }

    async fn look_up_locally(&self, lookup: &Arc<OffsetLookup>) -> Result<ListedOffset, PartitionError> {
        let lane = lookup.partition.lane(DiskWork::Request);
        loop {
            let on = lookup.clone();
            let piece = move || on.partition.list_offset_piece(on.current_leader_epoch, on.wanted, on.reader);
            if let Some(listed) = self.world.spawn_blocking_on(lane, piece).await? {
                return Ok(listed);
            }
        }
    }

    /// Returns the producer snapshot at a partition's first local offset, for a follower that restarts its log there.
    pub async fn start_producers(&self, id: TopicIdPartition, start: Offset) -> Option<bytes::Bytes> {
        let partition = self.partition_map.get(id)?;
        self.world.spawn_blocking_on(partition.lane(DiskWork::Request), move || partition.start_producers(start)).await
    }

    /// Returns the leader epoch of the local log's last record, and its log end offset.
    pub fn log_end(&self, id: TopicIdPartition) -> Option<(LeaderEpoch, Offset)> {
        self.partition_map.get(id)?.reach()
    }

    /// Returns the header of the local batch at `offset`, or of the next one, for a follower that checks its log for
    /// divergence.
    pub async fn batch_header(&self, id: TopicIdPartition, offset: Offset) -> Option<bytes::Bytes> {
        let partition = self.partition_map.get(id)?;
        let header = self
            .world
            .spawn_blocking_on(partition.lane(DiskWork::Request), move || partition.verified_header_at(offset));
        Some(bytes::Bytes::copy_from_slice(&header.await?))
    }

    /// Returns the timestamp of the first record at or after `offset` that a client may read. Blocks on disk I/O. For a
    /// remote record the timestamp is an estimate, and the call fails until its segment's footer has been downloaded.
    pub fn oldest_unread(
        &self,
        id: TopicIdPartition,
        current_leader_epoch: LeaderEpoch,
        offset: Offset,
        isolation: Isolation,
    ) -> Result<OldestUnread, PartitionError> {
        let partition = self.partition_map.required(id)?;
        let local = partition.oldest_unread(current_leader_epoch, offset, isolation)?;
        let (Some(remote), Some(head), Some(tiers)) = (&self.remote, partition.remote_records(), partition.led_tiers())
        else {
            return Ok(local);
        };
        let offset = offset.max(head.start);
        if offset >= tiers.local_start {
            return Ok(local);
        }
        match remote.reader.estimate_timestamp(id, &head, offset).now_or_never() {
            Some(Ok(estimate)) => Ok(estimate.map_or(local, OldestUnread::At)),
            _ => Err(PartitionError::new(ErrorCode::OffsetNotAvailable, "the record is in the store: try again")),
        }
    }
}

/// Looks the offset up in the object store. Returns `None` if the `local` result applies.
async fn look_up_remotely(
    reader: &RemoteReader,
    lookup: &OffsetLookup,
    head: &RemoteHead,
    local: &Result<ListedOffset, PartitionError>,
) -> Result<Option<ListedOffset>, RemoteError> {
    let id = lookup.partition.id;
    let mut time = Timestamp(lookup.wanted);
    if lookup.wanted == timestamp::MAX {
        time = reader.max_timestamp(id, head).await?;
        if time.0 < 0 || local.as_ref().map_or(true, |local| local.timestamp > time) {
            return Ok(None);
        }
    }
    let found = reader.offset_for_timestamp(id, head, time).await?;
    Ok(found.map(|found| ListedOffset {
        timestamp: found.timestamp,
        offset: found.offset,
        leader_epoch: found.leader_epoch,
    }))
}
