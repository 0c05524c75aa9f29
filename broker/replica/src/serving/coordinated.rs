//! What a coordinator needs of the partition under it: to append, to see what is committed, and to read all of it.

use std::sync::Arc;

use odradek_broker_core::coordinator::AppendKind;
use odradek_broker_core::partition::Reader;
use odradek_broker_storage::UnverifiedBatch;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition, VerificationGuard};
use tokio::sync::watch;

use super::reads::COLD_ROUNDS_MAX;
use crate::ReplicaManager;
use crate::partition::FetchResult;
use crate::requests::{AnswerRoom, FetchEntry, FetchParams, PartitionError};

impl ReplicaManager {
    /// Appends one batch as the leader of `epoch` and answers its first offset. With an error nothing was appended.
    pub fn append_as_coordinator(
        self: &Arc<Self>,
        id: TopicIdPartition,
        epoch: LeaderEpoch,
        records: &[u8],
        kind: AppendKind,
    ) -> Result<Offset, PartitionError> {
        let partition = self.registry.required(id)?;
        let image = self.registry.image();
        let (result, effects) = partition.append_as_coordinator(epoch, records, kind, self.registry.context(&image));
        self.flusher.carry_out(&partition, effects);
        result
    }

    /// `max.message.bytes`, and what a segment may hold: a batch above it is refused.
    pub fn batch_bytes_max(&self, id: TopicIdPartition) -> Option<usize> {
        let config = self.registry.get(id)?.log_config();
        Some(config.max_message_bytes.min(config.segment_bytes as usize))
    }

    /// Whether this broker leads the partition, and has fewer in-sync replicas than `min.insync.replicas`.
    pub fn leads_under_min_isr(&self, id: TopicIdPartition) -> bool {
        self.registry.get(id).is_some_and(|partition| partition.leads_under_min_isr())
    }

    /// Begins the verification of a transaction's first batch in a partition that is led here (KIP-890); the batch is
    /// then appended under the guard. `None`: the transaction is open there.
    pub fn begin_verification(
        &self,
        id: TopicIdPartition,
        batch: UnverifiedBatch,
    ) -> Result<Option<VerificationGuard>, PartitionError> {
        let image = self.registry.image();
        self.registry.required(id)?.begin_verification(batch, self.registry.context(&image))
    }

    /// The high watermark of a partition that this broker leads in `epoch`. It ends with the leadership.
    pub fn watch_commits(
        &self,
        id: TopicIdPartition,
        epoch: LeaderEpoch,
    ) -> Result<watch::Receiver<Offset>, PartitionError> {
        self.registry.required(id)?.watch_commits(epoch)
    }

    /// Reads as the leader of `epoch`, up to the log's end. It may wait for the disk.
    pub fn read_as_coordinator(
        self: &Arc<Self>,
        id: TopicIdPartition,
        epoch: LeaderEpoch,
        fetch_offset: Offset,
        bytes_max: usize,
    ) -> Result<FetchResult, ErrorCode> {
        let mut params = FetchParams::local(Reader::Follower, bytes_max);
        let entry = FetchEntry::local(id, epoch, fetch_offset, bytes_max);
        let partition = self.registry.required(id).map_err(|error| error.code)?;
        for round in 0.. {
            params.waits_for_disk = round >= COLD_ROUNDS_MAX;
            let mut room = AnswerRoom { bytes: bytes_max, min_one: true };
            let image = self.registry.image();
            let context = self.registry.context(&image);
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
                // On this thread, while the partition serves others.
                Some(range) => range.warm(),
                None if result.error.is_error() => return Err(result.error),
                None => return Ok(result),
            }
        }
        Err(ErrorCode::RequestTimedOut)
    }
}
