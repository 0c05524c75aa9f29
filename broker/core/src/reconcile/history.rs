//! What the leader epochs of a partition say about its past.
//!
//! An election raises the leader epoch by one. A recovery of the quorum and the promotion of a mirror skip many epochs.

use odradek_common::{LeaderEpoch, TopicIdPartition};
use odradek_metadata::{Image, RECOVERY_EPOCH_GAP};

/// The leader epochs that this cluster has given out for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartitionHistory {
    /// The epochs from `first` to `current`.
    Own { first: LeaderEpoch, current: LeaderEpoch },
    /// The log has only the epochs of a mirror's source, or the metadata lacks the partition.
    Foreign,
}

impl PartitionHistory {
    pub fn of(id: TopicIdPartition, image: &Image) -> Self {
        let Some(topic) = image.topic(id.topic_id).filter(|topic| topic.mirrored().is_none()) else {
            return Self::Foreign;
        };
        // The epochs that a promotion has skipped are no recovery.
        let first = topic.promotion().map_or(LeaderEpoch(0), |promotion| promotion.leader_epoch);
        topic.partition(id.partition).map_or(Self::Foreign, |found| Self::Own { first, current: found.leader_epoch })
    }

    /// Whether the quorum may have been recovered since a record of this epoch was written. The recovery may have missed elections,
    /// and the commit of that record.
    pub fn has_recovery_after(self, last_epoch: LeaderEpoch) -> bool {
        let Self::Own { first, current } = self else { return false };
        last_epoch != LeaderEpoch::NONE && has_epoch_gap(last_epoch.max(first), current)
    }
}

/// Whether more than elections lie between a follower's last record and its leader's epoch. Equal epochs then do not prove equal
/// records, so the follower compares its last batch.
pub fn has_epoch_gap(last_epoch: LeaderEpoch, leader_epoch: LeaderEpoch) -> bool {
    last_epoch != LeaderEpoch::NONE && leader_epoch.0.saturating_sub(last_epoch.0) >= RECOVERY_EPOCH_GAP / 2
}
