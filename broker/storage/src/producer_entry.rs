//! State of a single producer in a partition.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::VecDeque;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, time::Timestamp};
use odradek_records::BatchHeader;
use odradek_records::header::sequence_minus;

use crate::error::ProducerError;

/// Number of batches that are kept per producer: the maximum that a client has in flight to one broker.
pub(crate) const BATCHES_KEPT: usize = 5;

/// Number of batches that are kept from earlier leader epochs: those of the last three leader changes.
const LEADER_CHANGE_BATCHES_MAX: usize = 3 * BATCHES_KEPT;

/// Sequences wrap at 2^31. Only a distance below half of that identifies an older sequence.
const SEQUENCES_BEFORE_MAX: i32 = 1 << 30;

/// A batch in the state of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMetadata {
    pub last_sequence: i32,
    pub last_offset: i64,
    pub offset_delta: i32,
    pub timestamp: i64,
    /// The checksum of the stored batch. `None` for a batch that was loaded from a snapshot, whose format has no checksums.
    pub crc: Option<u32>,
}

impl BatchMetadata {
    pub(crate) fn has_sequences_of(&self, header: &BatchHeader) -> bool {
        self.first_sequence() == header.base_sequence && self.last_sequence == header.last_sequence()
    }

    pub fn first_offset(&self) -> i64 {
        self.last_offset - i64::from(self.offset_delta)
    }

    pub fn first_sequence(&self) -> i32 {
        if self.last_sequence < 0 { -1 } else { sequence_minus(self.last_sequence, self.offset_delta) }
    }
}

/// State of one producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    /// `-1`: none yet.
    pub epoch: i16,
    /// `-1`: none yet.
    pub coordinator_epoch: i32,
    pub last_timestamp: i64,
    /// First offset of its open transaction.
    pub txn_first_offset: Option<i64>,
    /// Oldest first, at most [`BATCHES_KEPT`], all of `epoch`.
    pub batches: VecDeque<BatchMetadata>,
    /// The leader epoch of the last batch. `NONE` if it is not known.
    pub leader_epoch: LeaderEpoch,
    /// The batches that were the producer's last ones when the leader changed. The former leader may not have acknowledged them.
    /// Oldest first, at most [`LEADER_CHANGE_BATCHES_MAX`], all of `epoch` and with a checksum.
    pub leader_change_batches: Vec<BatchMetadata>,
    /// The last marker that this leader has appended.
    pub applied_marker: Option<AppliedMarker>,
}

impl Default for ProducerEntry {
    fn default() -> Self {
        Self {
            epoch: -1,
            coordinator_epoch: -1,
            last_timestamp: -1,
            txn_first_offset: None,
            batches: VecDeque::new(),
            leader_epoch: LeaderEpoch::NONE,
            leader_change_batches: Vec::new(),
            applied_marker: None,
        }
    }
}

/// The newest marker of a producer that a leader has appended. One that is not newer is a duplicate of it or of an earlier
/// one. It must not end the next transaction, which has the same epoch in the first protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppliedMarker {
    pub coordinator_epoch: i32,
    /// [`TransactionDecision::offset`].
    pub decided: Offset,
    /// Offset of the marker.
    pub at: Offset,
}

impl ProducerEntry {
    pub fn last_sequence(&self) -> i32 {
        self.batches.back().map_or(-1, |batch| batch.last_sequence)
    }

    pub fn describe(&self, producer: i64) -> ActiveProducer {
        ActiveProducer {
            producer_id: ProducerId(producer),
            epoch: ProducerEpoch(self.epoch),
            last_sequence: self.last_sequence(),
            last_timestamp: Timestamp(self.last_timestamp),
            coordinator_epoch: self.coordinator_epoch,
            txn_start_offset: self.txn_first_offset.map(Offset),
        }
    }

    pub fn set_epoch(&mut self, epoch: i16) {
        if self.epoch != epoch {
            self.batches.clear();
            self.leader_change_batches = Vec::new();
            self.epoch = epoch;
        }
    }

    /// Drops the sequences of another cluster's producer. Returns whether the entry is still needed, for an open transaction.
    pub fn reduce_to_transaction(&mut self) -> bool {
        self.batches.clear();
        self.leader_change_batches = Vec::new();
        self.txn_first_offset.is_some()
    }

    /// Whether the producer has passed this sequence in its current epoch. A batch that starts there is never appended: it is a
    /// duplicate, or out of order.
    pub fn has_passed(&self, epoch: ProducerEpoch, sequence: i32) -> bool {
        let last = self.last_sequence();
        epoch.0 == self.epoch && sequence >= 0 && last >= 0 && sequence_minus(last, sequence) < SEQUENCES_BEFORE_MAX
    }

    /// Call this before each batch is added. In a new leader epoch, it saves the last batches of the previous one.
    pub fn set_leader_epoch(&mut self, leader_epoch: LeaderEpoch) {
        if self.leader_epoch == leader_epoch {
            return;
        }
        self.leader_epoch = leader_epoch;
        let saved_until = self.leader_change_batches.last().map_or(-1, |batch| batch.last_offset);
        let unsaved = self.batches.iter().filter(|batch| batch.crc.is_some() && batch.last_offset > saved_until);
        self.leader_change_batches.extend(unsaved);
        let excess = self.leader_change_batches.len().saturating_sub(LEADER_CHANGE_BATCHES_MAX);
        self.leader_change_batches.drain(..excess);
        self.leader_change_batches.shrink_to_fit();
    }

    pub fn push_batch(&mut self, batch: BatchMetadata) {
        if self.batches.len() == BATCHES_KEPT {
            self.batches.pop_front();
        } else {
            // A log may have 100,000 producers, so the queue must not double its capacity.
            self.batches.reserve_exact(1);
        }
        self.batches.push_back(batch);
    }
}

/// A producer for DescribeProducers (KIP-664).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub producer_id: ProducerId,
    pub epoch: ProducerEpoch,
    /// `-1`: none.
    pub last_sequence: i32,
    pub last_timestamp: Timestamp,
    /// `-1`: none.
    pub coordinator_epoch: i32,
    pub txn_start_offset: Option<Offset>,
}

/// Checks that a batch continues the producer's sequence.
pub(crate) fn check_sequence(entry: &ProducerEntry, header: &BatchHeader) -> Result<(), ProducerError> {
    let producer = header.producer_id;
    let epoch = header.producer_epoch;
    let sequence = header.base_sequence;
    if epoch.0 != entry.epoch {
        // Without a known epoch any sequence is valid: retention has deleted the producer's records.
        if sequence != 0 && entry.epoch != -1 {
            return Err(ProducerError::EpochBeginsLate { producer, epoch, sequence });
        }
        return Ok(());
    }
    let last = entry.last_sequence();
    let follows = i64::from(sequence) == i64::from(last) + 1 || (sequence == 0 && last == i32::MAX);
    let follows = follows || (active(Bug::DuplicateSequenceAccepted) && sequence <= last);
    if follows { Ok(()) } else { Err(ProducerError::OutOfOrderSequence { producer, epoch, sequence, last }) }
}
