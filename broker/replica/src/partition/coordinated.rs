//! What coordinators need of a partition beside appends: verified transactions, and the high watermark as it moves.

use odradek_broker_storage::UnverifiedBatch;
use odradek_common::{LeaderEpoch, Offset, VerificationGuard};
use tokio::sync::watch;

use super::{Partition, PartitionContext, Reader, Role};
use crate::requests::PartitionError;

/// The offsets that one kind of reader may read at a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadableOffsets {
    pub leader_epoch: LeaderEpoch,
    /// In either tier.
    pub start: Offset,
    pub end: Offset,
}

impl Partition {
    pub fn leader_bounds(&self, reader: Reader) -> Result<ReadableOffsets, PartitionError> {
        let inner = self.inner.lock();
        let (leader, log) = inner.leader(LeaderEpoch::NONE)?;
        let end = inner.bound(log, reader);
        Ok(ReadableOffsets { leader_epoch: leader.leader_epoch(), start: inner.log_start(log), end })
    }

    /// Begins the verification of a transaction's first batch, as the leader. `None`: the transaction is open here.
    pub fn begin_verification(
        &self,
        batch: UnverifiedBatch,
        context: PartitionContext<'_>,
    ) -> Result<Option<VerificationGuard>, PartitionError> {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        inner.leader(LeaderEpoch::NONE)?;
        inner.check_writable()?;
        match (&inner.role, &mut inner.log) {
            (Role::Leader(_), Some(log)) => log
                .begin_verification(batch, context.now.wall)
                .map_err(|error| PartitionError::new(error.code(), error.to_string())),
            _ => Err(inner.refusal()),
        }
    }

    /// The high watermark as it moves, while this replica leads. It ends with the leadership.
    pub fn watch_commits(&self, epoch: LeaderEpoch) -> Result<watch::Receiver<Offset>, PartitionError> {
        let mut guard = self.inner.lock();
        let high_watermark = guard.leader(epoch)?.0.high_watermark();
        let commits = guard.commits.get_or_insert_with(|| watch::Sender::new(high_watermark));
        Ok(commits.subscribe())
    }
}
