//! The result of a read of one partition.

use std::sync::Arc;

use odradek_broker_core::fetch_session::PartitionFacts;
use odradek_broker_core::partition::EpochEnd;
use odradek_broker_storage::{AbortedTxn, ColdRange};
use odradek_common::{BrokerId, ErrorCode, Offset};

use super::Partition;
use crate::requests::{CurrentLeader, FileRange, RemoteRead};
use crate::traffic::Recipient;

/// The result of a fetch in one partition.
#[derive(Clone, Debug)]
pub struct FetchResult {
    pub error: ErrorCode,
    /// -1 with an error.
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start: Offset,
    /// Where the reader's history diverges from the leader's (KIP-595).
    pub diverging_epoch: Option<EpochEnd>,
    /// For a follower that may lack deletions which this log has forgotten: they lie before this offset.
    pub forgotten_to: Option<Offset>,
    /// With `forgotten_to`: the size of the local log.
    pub log_bytes: i64,
    /// For a follower whose records may have gaps from compaction.
    pub compaction_horizon: Option<Offset>,
    /// With NOT_LEADER_OR_FOLLOWER and FENCED_LEADER_EPOCH (KIP-951).
    pub current_leader: Option<CurrentLeader>,
    /// For a read-committed reader: the aborted transactions within the records.
    pub aborted: Option<Vec<AbortedTxn>>,
    pub records: Option<FileRange>,
    /// The replica that the client should read from instead; then nothing was read here.
    pub preferred_replica: Option<BrokerId>,
    /// Pages that the look-up needs and did not find in memory. The rest of the result is unknown until they are
    /// loaded.
    pub(crate) cold: Option<ColdRange>,
    /// The records are in the store, and are not read yet.
    pub(crate) remote: Option<Box<RemoteRead>>,
    /// The offset before which this reader may read now.
    pub(crate) bound: Offset,
    /// The partition's count of appended bytes at the end of the records.
    pub(crate) read_to: u64,
    /// Readable bytes that were left out because the first batch does not fit into the response. They count towards the fetch's
    /// minimum, as in Kafka: waiting would not make the batch fit.
    pub(crate) left_out_bytes: usize,
    /// Later segments have more to read. A read never spans segments, so waiting would not help.
    pub(crate) continues: bool,
    /// The follower has asked for a higher high watermark than it knows, and this is one.
    pub(crate) has_wanted_high_watermark: bool,
    /// There is no more for this reader now; its fetch set will be notified of the partition's next event.
    pub(crate) is_idle: bool,
    /// A throttle of the leader has held records back.
    pub(crate) is_throttled: bool,
    /// Present with records. A fetch that waits reads them again, so they count only when they are sent.
    pub(crate) counted_in: Option<(Arc<Partition>, Recipient)>,
}

impl FetchResult {
    /// Counts the records for metrics, as they go into a response.
    pub fn count_as_sent(&self) {
        if let Some((partition, recipient)) = &self.counted_in {
            partition.traffic.count_sent(*recipient, self.len() as u64);
        }
    }

    /// The facts by which a fetch session decides whether its response includes the partition.
    pub fn facts(&self) -> PartitionFacts {
        PartitionFacts {
            error: self.error,
            has_records: !self.is_empty(),
            high_watermark: self.high_watermark,
            log_start: self.log_start,
            has_diverging_epoch: self.diverging_epoch.is_some(),
            has_preferred_replica: self.preferred_replica.is_some(),
        }
    }

    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            high_watermark: Offset::NONE,
            last_stable_offset: Offset::NONE,
            log_start: Offset::NONE,
            diverging_epoch: None,
            forgotten_to: None,
            log_bytes: 0,
            compaction_horizon: None,
            current_leader: None,
            aborted: None,
            records: None,
            preferred_replica: None,
            cold: None,
            remote: None,
            bound: Offset::NONE,
            read_to: 0,
            left_out_bytes: 0,
            continues: false,
            has_wanted_high_watermark: false,
            is_idle: false,
            is_throttled: false,
            counted_in: None,
        }
    }

    /// Bytes of records.
    pub fn len(&self) -> usize {
        self.records.as_ref().map_or(0, |range| range.len)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the response is sent at once, however few bytes it has.
    pub(crate) fn is_urgent(&self) -> bool {
        self.error.is_error()
            || self.diverging_epoch.is_some()
            || self.preferred_replica.is_some()
            || self.continues
            || self.has_wanted_high_watermark
    }
}
