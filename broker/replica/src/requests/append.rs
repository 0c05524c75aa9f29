//! One partition's part of a produce request, and its result.

use bytes::Bytes;
use odradek_broker_storage::AppendInfo;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, Offset, TopicIdPartition, VerificationGuard};

use super::{CurrentLeader, PartitionError};

/// One partition of a produce request: one batch.
#[derive(Clone, Debug)]
pub struct AppendEntry {
    pub partition: TopicIdPartition,
    pub records: Bytes,
    /// The guard under which the transaction that begins with this batch was verified.
    pub guard: Option<VerificationGuard>,
    /// An earlier batch of the same producer was refused and has not come again.
    pub follows_refusal: bool,
    /// The producer has given up the batch before this one, and does not reuse its sequences.
    pub follows_failure: bool,
    /// The client has named the topic without its id, and so cannot tell it from a deleted one of that name.
    pub is_by_name: bool,
}

impl AppendEntry {
    pub fn new(partition: TopicIdPartition, records: Bytes) -> Self {
        Self { partition, records, guard: None, follows_refusal: false, follows_failure: false, is_by_name: false }
    }
}

/// The result of an [`AppendEntry`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendResult {
    pub error: ErrorCode,
    pub message: Option<String>,
    /// Of the first record; for a duplicate that of its first copy. -1 when nothing was appended. An error may follow
    /// an append.
    pub base_offset: Offset,
    /// The offset behind the last record, which the high watermark must reach for acks=all. -1 when nothing was
    /// appended.
    pub next_offset: Offset,
    /// The leader's time if the topic has log append time, else -1.
    pub log_append_time: Timestamp,
    pub log_start: Offset,
    /// The index of each rejected record in the batch, and what is wrong with it (KIP-467).
    pub record_errors: Vec<(i32, String)>,
    /// With NOT_LEADER_OR_FOLLOWER.
    pub current_leader: Option<CurrentLeader>,
}

impl AppendResult {
    pub(crate) fn appended(info: &AppendInfo) -> Self {
        Self {
            error: ErrorCode::None,
            message: None,
            base_offset: info.first_offset,
            next_offset: info.last_offset.plus(1),
            log_append_time: info.log_append_time,
            log_start: info.log_start,
            record_errors: Vec::new(),
            current_leader: None,
        }
    }

    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            message: None,
            base_offset: Offset::NONE,
            next_offset: Offset::NONE,
            log_append_time: Timestamp::NONE,
            log_start: Offset::NONE,
            record_errors: Vec::new(),
            current_leader: None,
        }
    }
}

impl From<PartitionError> for AppendResult {
    fn from(PartitionError { code, message, current_leader }: PartitionError) -> Self {
        Self { message: Some(message), current_leader, ..Self::failed(code) }
    }
}

impl From<ErrorCode> for AppendResult {
    fn from(error: ErrorCode) -> Self {
        Self::failed(error)
    }
}
