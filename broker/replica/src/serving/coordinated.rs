//! The operations that a coordinator needs on the partition that stores its state: appending, watching the high
//! watermark, and reading the whole log.

use std::sync::Arc;

use odradek_broker_core::coordinator::AppendKind;
use odradek_broker_core::partition::Reader;
use odradek_broker_storage::UnverifiedBatch;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition, VerificationGuard};
use tokio::sync::watch;

use super::reads::COLD_ROUNDS_MAX;
use crate::ReplicaManager;
use crate::partition::FetchResult;
use crate::requests::{FetchEntry, FetchParams, PartitionError, ResponseBudget};

impl ReplicaManager {
    /// Appends one batch as the leader of `epoch`, and returns its first offset. On an error, nothing was appended.
    pub fn append_as_coordinator(
        self: &Arc<Self>,
        id: TopicIdPartition,
        epoch: LeaderEpoch,
        records: &[u8],
        kind: AppendKind,
    ) -> Result<Offset, PartitionError> {
        let partition = self.partition_map.required(id)?;
        let image = self.partition_map.image();
        let (result, effects) =
            partition.append_as_coordinator(epoch, records, kind, self.partition_map.context(&image));
        self.flusher.carry_out(&partition, effects);
        result
    }

    /// Returns the size of the largest batch that the partition accepts: the smaller of `max.message.bytes` and
    /// `segment.bytes`.
    pub fn batch_bytes_max(&self, id: TopicIdPartition) -> Option<usize> {
        let config = self.partition_map.get(id)?.log_config();
        Some(config.max_message_bytes.min(config.segment_bytes as usize))
    }

    /// Returns true if this broker leads the partition, and its ISR is smaller than both `min.insync.replicas` and the
    /// replication factor.
    pub fn leads_under_min_isr(&self, id: TopicIdPartition) -> bool {
        self.partition_map.get(id).is_some_and(|partition| partition.leads_under_min_isr())
    }

    /// Begins verifying a transaction's first batch in a partition that this broker leads (KIP-890). Returns the guard
    /// under which the batch must then be appended, or `None` if it needs no verification.
    pub fn begin_verification(
        &self,
        id: TopicIdPartition,
        batch: UnverifiedBatch,
    ) -> Result<Option<VerificationGuard>, PartitionError> {
        let image = self.partition_map.image();
        self.partition_map.required(id)?.begin_verification(batch, self.partition_map.context(&image))
    }

    /// Subscribes to the high watermark of a partition that this broker leads in `epoch`. The channel closes when this
    /// broker stops leading, but not when only the epoch changes.
    pub fn watch_commits(
        &self,
        id: TopicIdPartition,
        epoch: LeaderEpoch,
    ) -> Result<watch::Receiver<Offset>, PartitionError> {
        self.partition_map.required(id)?.watch_commits(epoch)
    }

    /// Reads up to the log end offset, as the leader of `epoch`. May block on disk I/O.
    pub fn read_as_coordinator(
        self: &Arc<Self>,
        id: TopicIdPartition,
        epoch: LeaderEpoch,
        fetch_offset: Offset,
        bytes_max: usize,
    ) -> Result<FetchResult, ErrorCode> {
        let mut params = FetchParams::local(Reader::Follower, bytes_max);
        let entry = FetchEntry::local(id, epoch, fetch_offset, bytes_max);
        let partition = self.partition_map.required(id).map_err(|error| error.code)?;

        for round in 0.. {
            params.waits_for_disk = round >= COLD_ROUNDS_MAX;
            let mut room = ResponseBudget { bytes: bytes_max, min_one: true, files: 1 };
            let image = self.partition_map.image();
            let context = self.partition_map.context(&image);
            let mut result = self.reads.read_entry(
                Some(&partition),
                &entry,
                &params,
                &mut room,
                &mut Default::default(),
                false,
                None,
                context,
            );

            match result.cold.take() {
                // Load the missing pages on this thread, without holding the partition's lock.
                Some(range) => range.warm(),
                None if result.error.is_error() => return Err(result.error),
                None => return Ok(result),
            }
        }
        Err(ErrorCode::RequestTimedOut)
    }
}
