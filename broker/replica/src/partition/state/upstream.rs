//! What a replica replicates from, how far it has got, and why replication can fail.

use odradek_broker_core::partition::mirrored::MirrorHold;
use odradek_broker_core::reconcile::{TruncationRefusal, Upstream};
use odradek_broker_storage::{Log, LogError, NoRoomForCopy, StorageError};
use odradek_common::{LeaderEpoch, Offset};

use super::disk_space::NoRoom;

/// The upstream that a partition replicates from, and the leader epoch of this cluster in which it does so.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Following {
    pub upstream: Upstream,
    pub epoch: LeaderEpoch,
}

impl Following {
    pub fn is_source(self) -> bool {
        self.upstream == Upstream::Source
    }
}

/// The position that a fetcher sends to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FetchPosition {
    pub log_start: Offset,
    pub log_end: Offset,
    /// The leader epoch of the last record, or -1 if there is none. For a mirror, that record may be in tiered storage.
    pub last_epoch: LeaderEpoch,
    /// True if the leader may be told `log_end`. In a durable topic, that requires the whole log to be on disk, unless
    /// it ends below the leader's high watermark.
    pub is_flushed: bool,
    /// True if the log is compacted and the segment files of its first offsets are missing.
    pub lacks_start: bool,
}

/// Returns the position that a fetch for `log` sends to the leader.
pub fn fetch_position(log: &Log, is_durable: bool) -> FetchPosition {
    let log_start = log.log_start();
    let log_end = log.log_end();
    // The log's latest epoch would be wrong here, because this replica may have led an epoch without appending.
    let last_epoch = if log_end > log_start { log.epoch_at(log_end.plus(-1)) } else { None };
    let is_flushed = !is_durable || log.durable_end() >= log_end;
    let lacks_start = log.missing_start().is_some() && log.was_compacted();
    FetchPosition { log_start, log_end, last_epoch: last_epoch.unwrap_or(LeaderEpoch::NONE), is_flushed, lacks_start }
}

/// The end of a follower's log when it sent a fetch. The response is used only if the log still ends there. The offset
/// alone is not enough, because after a truncation the log may have reached it again with different records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FetchedFrom {
    pub fetch_offset: Offset,
    pub last_epoch: LeaderEpoch,
}

impl FetchedFrom {
    /// Returns true if `log` still ends where it did when the fetch was sent.
    pub(in crate::partition) fn is_current(self, log: &Log) -> bool {
        let position = fetch_position(log, false);
        // A mirror whose local log is empty may have sent the epoch of its last record in tiered storage.
        let is_emptied = position.log_start == position.log_end && log.first_own_epoch() == Some(Log::NO_OWN_EPOCH);
        position.log_end == self.fetch_offset && (position.last_epoch == self.last_epoch || is_emptied)
    }
}

/// The leader's offsets in a fetch response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderBounds {
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// The leader's compaction horizon. `None` unless the leader of a compacted log has sent one.
    pub compaction_horizon: Option<Offset>,
}

/// Why fetched records were not appended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    /// The partition's role, leader epoch or log end has changed since the fetch was sent, or it was deleted. Also
    /// returned for a batch of a later leader epoch, and if the metadata changed during a truncation.
    #[error("the partition does not follow this leader epoch any more")]
    Superseded,
    #[error(transparent)]
    Append(#[from] odradek_broker_storage::AppendError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error(transparent)]
    NoRoomForCopy(#[from] NoRoomForCopy),
    #[error(transparent)]
    Held(#[from] MirrorHold),
    #[error("{}", TruncationRefusal::Electable)]
    InSync,
}

impl From<TruncationRefusal> for FollowError {
    fn from(refusal: TruncationRefusal) -> Self {
        match refusal {
            TruncationRefusal::Mirror(hold) => Self::Held(hold),
            TruncationRefusal::Electable => Self::InSync,
        }
    }
}

impl FollowError {
    /// Returns true if a write was refused or failed because the disk is full. `NoRoomForCopy` does not count.
    pub fn is_full(&self) -> bool {
        match self {
            Self::NoRoom(_) => true,
            Self::Append(odradek_broker_storage::AppendError::Log(error)) | Self::Log(error) => error.is_full(),
            Self::Storage(error) => error.is_full(),
            Self::Superseded | Self::Append(_) | Self::NoRoomForCopy(_) | Self::Held(_) | Self::InSync => false,
        }
    }
}
