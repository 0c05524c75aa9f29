//! Reads by the broker itself, acting as a consumer of a partition that it leads, for example for share partitions and
//! their dead-letter queues.

use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition};

use crate::ReplicaManager;
use crate::partition::{FetchResult, ReadableOffsets};
use crate::requests::{FetchEntry, FetchParams, PartitionError};
use crate::traffic::Recipient;

impl ReplicaManager {
    pub fn leader_bounds(&self, id: TopicIdPartition, isolation: Isolation) -> Result<ReadableOffsets, PartitionError> {
        self.partition_map.required(id)?.leader_bounds(Reader::Client(isolation))
    }

    /// Reads records from either tier, and returns the first batch whatever its size. It does not wait for new records.
    /// The result is empty if a download takes longer than `remote.fetch.max.wait.ms`.
    pub async fn read_as_consumer(
        &self,
        id: TopicIdPartition,
        isolation: Isolation,
        fetch_offset: Offset,
        bytes_max: usize,
    ) -> FetchResult {
        let bytes_min = bytes_max.max(1) as u64;
        let params = FetchParams { bytes_min, ..FetchParams::local(Reader::Client(isolation), bytes_max) };
        let entry = FetchEntry::local(id, LeaderEpoch::NONE, fetch_offset, bytes_max);
        let result = self.fetch(params, vec![entry]).wait().await.pop();
        result.unwrap_or_else(|| FetchResult::failed(ErrorCode::RequestTimedOut))
    }

    /// Returns the number of partitions from which one response may take records, because it holds a file for each.
    pub fn files_per_response(&self) -> usize {
        self.reads.files_per_response()
    }

    /// Adds to the traffic metrics the bytes of an internal read that are passed on to a client.
    pub fn count_consumed(&self, id: TopicIdPartition, bytes: usize) {
        if let Some(partition) = self.partition_map.get(id) {
            partition.traffic.count_sent(Recipient::Consumer, bytes as u64);
        }
    }

    /// Returns the partition's `retention.ms`, or `None` if its records do not expire by age.
    pub fn retention_ms(&self, id: TopicIdPartition) -> Option<i64> {
        let config = self.partition_map.get(id)?.log_config();
        (config.cleanup_delete && config.retention_ms >= 0).then_some(config.retention_ms)
    }
}

impl FetchResult {
    /// Returns true if repeating the read after new appends could return more records.
    pub fn may_grow(&self) -> bool {
        !self.is_urgent() && self.remote.is_none()
    }
}
