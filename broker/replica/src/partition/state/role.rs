//! The role of a replica, with the state that exists only in that role.

use odradek_broker_core::partition::LeaderState;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};
use tokio::sync::watch;

use super::upstream::Following;
use crate::requests::PartitionError;

pub enum Role {
    /// The log is being opened. The metadata is applied when it is open.
    Opening,
    Leader(Box<LeaderRole>),
    Follower(FollowerState),
    /// The log cannot be used, for example because it is damaged or missing, or its directory is offline or was too
    /// full to open it.
    Offline(Box<PartitionError>),
    /// The partition was deleted or, if `is_moved` is set, reassigned to other brokers.
    Gone {
        is_moved: bool,
        /// True if this broker replayed the metadata record of the removal, instead of inferring it from a snapshot,
        /// and no acknowledged records were lost in a handover.
        is_replayed: bool,
    },
}

impl Role {
    pub fn offline(reason: impl Into<String>) -> Self {
        Self::Offline(Box::new(PartitionError::new(ErrorCode::KafkaStorageError, reason)))
    }
}

/// The state that only a leader has. It is kept if this broker leads again in the next leader epoch.
pub struct LeaderRole {
    /// The state machine for the ISR and the high watermark.
    pub state: LeaderState,
    /// Publishes the high watermark to the coordinator that stores its state in this partition. Dropping it notifies
    /// the coordinator that the leadership has ended.
    pub commits: Option<watch::Sender<Offset>>,
    /// Set while a new leader has yet to end the transactions whose markers may never arrive, as in a restored or
    /// promoted topic. In a restored topic, those began before this epoch. Other appends are refused meanwhile.
    pub restored_epoch: Option<LeaderEpoch>,
    /// The highest offset that DeleteRecords has requested as the log start. It takes effect once it is committed.
    pub requested_start: Offset,
}

/// The state that only a follower has.
#[derive(Clone, Copy, Debug)]
pub struct FollowerState {
    pub following: Following,
    /// True if this replica is in the ISR or the ELR, and so can be elected without an unclean election.
    pub is_electable: bool,
    /// The high watermark in the leader's last fetch response, or 0 before the first one in this leader epoch.
    pub leader_high_watermark: Offset,
    /// The size of the leader's log, used to reserve space for a full resync. The leader sends it only when it warns
    /// that this follower has not reached its compaction horizon.
    pub leader_log_bytes: Option<u64>,
}
