//! A log with batches that a mirror has copied from another cluster.
//!
//! A producer of that cluster may have the same id as one of this cluster. Its epoch would fence the local producer, and its
//! sequences would make new batches look like duplicates. So copied batches leave no producer state but their open transactions.
//!
//! Copied batches are those below the log's first own leader epoch. Only the metadata has that epoch, and recovery runs before there
//! is metadata. Its result is corrected afterwards.

use std::ops::Range;

use odradek_common::{LeaderEpoch, Offset, ProducerId, time::Timestamp};
use odradek_records::BatchHeader;

use crate::error::{AppendError, LogError};
use crate::log::append::read_marker;
use crate::log::retention::remove_snapshots;
use crate::log::{Log, ReplicatedBatches};
use crate::producer_entry::ActiveProducer;

impl Log {
    /// The first own epoch while a mirror writes the log.
    pub const NO_OWN_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX);

    /// `None`: no batch is known to be copied.
    pub fn first_own_epoch(&self) -> Option<LeaderEpoch> {
        self.producers.first_own_epoch
    }

    /// Treats the batches below `epoch` as copied.
    pub fn set_first_own_epoch(&mut self, epoch: LeaderEpoch) {
        if self.producers.first_own_epoch.replace(epoch) == Some(epoch) {
            return;
        }
        if epoch == Self::NO_OWN_EPOCH {
            // A former leader may have announced an epoch that the source does not know.
            self.epochs.truncate_end(self.log_end);
        }
        self.forget_copied_producers(self.log_end);
    }

    /// As [`Log::set_first_own_epoch`], for a log that may just have been opened. If recovery has replayed both copied and own
    /// batches, this reads their headers again.
    pub fn recover_first_own_epoch(&mut self, epoch: LeaderEpoch, now: Timestamp) -> Result<(), LogError> {
        let was_known = self.first_own_epoch().is_some();
        self.set_first_own_epoch(epoch);
        let from = self.producers.replayed_from;
        if was_known || !self.is_copied_before(Offset(from)) || self.is_copied_before(self.log_end) {
            return Ok(());
        }
        remove_snapshots(&self.dir, |offset| offset > from)?;
        let recovered = self.producers.clone();
        self.reload_producers(now).inspect_err(|_| self.producers = recovered)
    }

    /// The producers of the last copied batches since the log was opened, the latest first.
    pub fn copied_producers(&self) -> &[ActiveProducer] {
        self.producers.copied()
    }

    /// Whether the producer has an open transaction that began at the source.
    pub fn has_copied_transaction(&self, producer: ProducerId) -> bool {
        self.producers.has_copied_transaction(producer)
    }

    /// Reduces the producer state at `offset` to its open transactions, if copied batches alone have led to it.
    pub(super) fn forget_copied_producers(&mut self, offset: Offset) {
        if self.is_copied_before(offset) {
            self.producers.producers.retain(|_, entry| entry.reduce_to_transaction());
        }
    }

    fn is_copied_before(&self, offset: Offset) -> bool {
        let last = self.epoch_at(offset.plus(-1).max(self.log_start));
        self.first_own_epoch().is_some_and(|own| own == Self::NO_OWN_EPOCH || last.is_some_and(|last| last < own))
    }
}

impl ReplicatedBatches<'_> {
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.headers.last().map(|header| header.leader_epoch)
    }

    /// The leader epoch and the offsets of each batch.
    pub fn spans(&self) -> impl Iterator<Item = (LeaderEpoch, Range<Offset>)> {
        self.headers.iter().map(|header| (header.leader_epoch, header.base_offset..header.next_offset()))
    }

    /// The first offsets from `offset` on that lie before a batch and in none.
    pub fn first_gap(&self, mut offset: Offset) -> Option<Range<Offset>> {
        let before = |header: &BatchHeader| std::mem::replace(&mut offset, header.next_offset())..header.base_offset;
        self.headers.iter().map(before).find(|gap| !gap.is_empty())
    }

    /// Checks what a leader of this cluster would guarantee: each batch has a leader epoch, and each marker can be read.
    pub fn check_copied(self) -> Result<Self, AppendError> {
        let mut rest = self.records;
        for header in &self.headers {
            let (batch, later) = rest.split_at(header.size);
            rest = later;
            // Without epochs, replicas could not find where their logs differ after a failover.
            if header.leader_epoch.0 < 0 {
                let message = format!("the batch at offset {} has no leader epoch", header.base_offset);
                return Err(AppendError::InvalidRecord(message));
            }
            if header.attributes.is_control() {
                read_marker(header, batch)?;
            }
        }
        Ok(self)
    }
}
