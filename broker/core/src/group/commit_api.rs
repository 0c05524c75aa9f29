//! The error codes of refused commits, which depend on the request's kind and version.

use odradek_common::ErrorCode;

/// The request that commits offsets, with its version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CommitApi {
    OffsetCommit { version: i16 },
    TxnOffsetCommit { version: i16 },
}

impl CommitApi {
    /// The first version of OffsetCommit with member epochs, and with errors of its own for them and for missing groups.
    const OFFSET_COMMIT_EPOCHS: i16 = 9;

    /// As `OFFSET_COMMIT_EPOCHS`, of TxnOffsetCommit.
    const TXN_OFFSET_COMMIT_EPOCHS: i16 = 6;

    /// The first version of TxnOffsetCommit whose transactions each have a producer epoch of their own (KIP-890).
    pub const TXN_OFFSET_COMMIT_BUMPS_EPOCH: i16 = 5;

    pub fn is_transactional(self) -> bool {
        matches!(self, Self::TxnOffsetCommit { .. })
    }

    /// Whether members of the consumer protocol may use this version.
    pub fn serves_consumer_protocol(self) -> bool {
        self.is_transactional() || self.has_own_errors()
    }

    fn has_own_errors(self) -> bool {
        match self {
            Self::OffsetCommit { version } => version >= Self::OFFSET_COMMIT_EPOCHS,
            Self::TxnOffsetCommit { version } => version >= Self::TXN_OFFSET_COMMIT_EPOCHS,
        }
    }

    /// The request names a generation or epoch of a group that does not exist.
    pub fn group_not_found(self) -> ErrorCode {
        if self.has_own_errors() { ErrorCode::GroupIdNotFound } else { ErrorCode::IllegalGeneration }
    }

    /// The epoch is not one in which this member of the consumer protocol may commit.
    pub fn stale_member_epoch(self) -> ErrorCode {
        if self.has_own_errors() { ErrorCode::StaleMemberEpoch } else { ErrorCode::IllegalGeneration }
    }
}
