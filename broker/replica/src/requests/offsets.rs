//! The results of ListOffsets and DeleteRecords for one partition.

use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};

/// ListOffsets' special timestamps.
pub mod timestamp {
    pub const LATEST: i64 = -1;
    pub const EARLIEST: i64 = -2;
    pub const MAX: i64 = -3;
    pub const EARLIEST_LOCAL: i64 = -4;
    pub const LATEST_TIERED: i64 = -5;
    pub const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

/// A looked-up offset; all -1 when there is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedOffset {
    pub timestamp: Timestamp,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

impl ListedOffset {
    pub const NONE: Self = Self { timestamp: Timestamp::NONE, offset: Offset::NONE, leader_epoch: LeaderEpoch::NONE };
}

/// The result of a deletion of records in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeletedRecords {
    pub error: ErrorCode,
    /// The least log start of the living replicas; -1 when unknown.
    pub low_watermark: Offset,
}

impl DeletedRecords {
    pub fn failed(error: ErrorCode) -> Self {
        Self { error, low_watermark: Offset::NONE }
    }
}
