//! The data loss ledger: a list in the cluster metadata of committed records that were lost, or may have been
//! (`docs/decisions/0036-losses.md`).
//!
//! Health checks see only the present, and a partition looks healthy again seconds after losing data. The ledger keeps
//! the evidence until an operator has seen it. `odradek loss list` shows it. Replicas also consult it before they
//! truncate, and keep the affected records on disk.
//!
//! # Entries
//!
//! A [`Loss`] names a partition, a [`LossCause`], the affected offsets as far as they are known, and places where the
//! records may still exist. The cause may be an election without a replica known to be complete, a truncation, a
//! corrupt segment, a missing remote object, a restore, a mirror failover, or records that were deleted before a group
//! or mirror read them.
//!
//! Only the active controller writes entries, from its own decisions and from brokers' reports. The rules are in the
//! `ledger` module of the controller's core. Each metadata record replaces one entry as a whole.
//!
//! # States of an entry
//!
//! - **Open.** An entry normally starts unacknowledged. Repeats of the same loss are merged into it.
//! - **Acknowledged.** An operator has accepted the loss, afterwards or in the preview of the operation that caused it.
//!   The truncation of a mirrored log is acknowledged automatically.
//! - **Resolved.** An election is only a *possible* loss, so its entry lists the *complete replicas*, which had every
//!   committed record at the time. If one of them rejoins the ISR without truncating, nothing was lost. The entry then
//!   gets an empty offset range and counts as acknowledged. It is reopened if a replica later reports truncated records
//!   after all.
//!
//! # Size
//!
//! The ledger holds at most [`LOSSES_MAX`] entries. When it is full, the oldest acknowledged entry is evicted. Open
//! entries never are. If there is no room left, one entry with the cause [`LossCause::Overflow`] counts further open
//! losses.

use std::sync::Arc;

use imbl::OrdMap;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition};
pub use odradek_proto::metadata::{LossCause, LossCopy};
use odradek_proto::metadata::{LossRecord, record::Kind};

use crate::replay::uuid;
use crate::{Image, ReplayError};

/// The maximum number of entries in the data loss ledger. Every node holds it in memory, at about 300 bytes per entry.
pub const LOSSES_MAX: usize = 4_096;
/// The maximum length of a group or mirror name in a ledger entry. Longer names are truncated.
pub const READER_BYTES_MAX: usize = 256;

/// One entry of the data loss ledger: records of one partition that were lost, or may have been.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The entry's ID, which increases with each new entry. 0 until the controller has added the entry to the ledger.
    pub id: i64,
    pub cause: LossCause,
    pub partition: TopicIdPartition,
    pub topic: String,
    /// The first lost offset. For an election, it is `None` until the new leader's log end is known.
    pub from: Option<Offset>,
    /// The offset after the last record that is or may be lost, or `None` while nothing has shown how far the log went.
    /// Offsets after it may be lost too.
    pub to: Option<Offset>,
    /// The lost records were written in leader epochs before this one. 0 if the cause is neither an election nor a
    /// truncation.
    pub leader_epoch: LeaderEpoch,
    /// The consumer group or mirror that has missed the records, if any.
    pub reader: String,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
    /// The number of occurrences merged into this entry, or 1 for an election or a truncation. Offsets between them may
    /// be intact.
    pub count: u32,
    /// Places where the records may still exist: brokers' logs, or truncated tails that they have kept.
    pub copies: Vec<LossCopy>,
    pub is_acknowledged: bool,
    /// The replicas that can prove that nothing was lost. They had every committed record at the unclean election, and
    /// have lost no files since.
    pub complete_replicas: Vec<BrokerId>,
}

impl Loss {
    /// The placeholder partition of the [`LossCause::Overflow`] entry, which belongs to no partition.
    pub const NO_PARTITION: TopicIdPartition =
        TopicIdPartition { topic_id: TopicId::ZERO, partition: PartitionIndex(0) };

    /// Creates a loss with unknown offsets that is not in the ledger yet.
    pub fn new(cause: LossCause, partition: TopicIdPartition) -> Self {
        Self {
            id: 0,
            cause,
            partition,
            topic: String::new(),
            from: None,
            to: None,
            leader_epoch: LeaderEpoch(0),
            reader: String::new(),
            first_at: Timestamp(0),
            last_at: Timestamp(0),
            count: 1,
            copies: Vec::new(),
            is_acknowledged: false,
            complete_replicas: Vec::new(),
        }
    }

    pub fn of_range(cause: LossCause, partition: TopicIdPartition, range: std::ops::Range<Offset>) -> Self {
        Self { from: Some(range.start), to: Some(range.end), ..Self::new(cause, partition) }
    }

    /// Returns true if the partition continues with a log that may lack committed records: after an unclean election,
    /// or after its last complete replica may have lost writes.
    pub fn is_caused_by_election(&self) -> bool {
        matches!(self.cause, LossCause::UncleanElection | LossCause::LostReplicas)
    }

    /// Returns true if a complete replica has proved that the election lost nothing. Such an entry has an empty offset
    /// range, and counts as acknowledged.
    pub fn is_resolved(&self) -> bool {
        self.is_caused_by_election() && self.is_acknowledged && self.from.is_some() && self.from == self.to
    }

    /// Returns true if the entry is about records that were deleted before `group` read them. Long names are compared
    /// as truncated in the ledger.
    pub fn is_unread_by(&self, group: &str) -> bool {
        self.cause == LossCause::Unread && self.reader == group[..group.floor_char_boundary(READER_BYTES_MAX)]
    }

    pub fn record(&self) -> Kind {
        Kind::Loss(Box::new(self.into()))
    }
}

impl From<&Loss> for LossRecord {
    fn from(loss: &Loss) -> Self {
        Self {
            id: loss.id,
            cause: loss.cause.into(),
            topic_id: loss.partition.topic_id.0.to_vec(),
            topic: loss.topic.clone(),
            partition: loss.partition.partition.0,
            from_offset: loss.from.map(|offset| offset.0),
            to_offset: loss.to.map(|offset| offset.0),
            leader_epoch: loss.leader_epoch.0,
            reader: loss.reader.clone(),
            first_timestamp_ms: loss.first_at.0,
            last_timestamp_ms: loss.last_at.0,
            count: loss.count,
            copies: loss.copies.clone(),
            is_acknowledged: loss.is_acknowledged,
            witnesses: loss.complete_replicas.iter().map(|id| id.0).collect(),
        }
    }
}

impl TryFrom<&LossRecord> for Loss {
    type Error = ReplayError;

    fn try_from(record: &LossRecord) -> Result<Self, ReplayError> {
        let unknown = |_| ReplayError::OutOfRange { field: "cause", value: record.cause.into() };
        let topic_id = uuid("topic_id", &record.topic_id)?;
        Ok(Self {
            id: record.id,
            cause: record.cause.try_into().map_err(unknown)?,
            partition: TopicIdPartition { topic_id, partition: PartitionIndex(record.partition) },
            topic: record.topic.clone(),
            from: record.from_offset.map(Offset),
            to: record.to_offset.map(Offset),
            leader_epoch: LeaderEpoch(record.leader_epoch),
            reader: record.reader.clone(),
            first_at: Timestamp(record.first_timestamp_ms),
            last_at: Timestamp(record.last_timestamp_ms),
            count: record.count,
            copies: record.copies.clone(),
            is_acknowledged: record.is_acknowledged,
            complete_replicas: record.witnesses.iter().copied().map(BrokerId).collect(),
        })
    }
}

/// The entries of the data loss ledger, indexed by ID and by partition.
///
/// Invariant: both maps have the same entries. The newest entry is never evicted, so that no ID is used twice.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LossLedger {
    by_id: OrdMap<i64, Arc<Loss>>,
    by_partition: OrdMap<(TopicIdPartition, i64), Arc<Loss>>,
    /// The number of entries that are not acknowledged.
    open_count: usize,
}

impl LossLedger {
    /// Returns all entries, oldest first.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Loss> {
        self.by_id.values().map(|loss| &**loss)
    }

    pub fn get(&self, id: i64) -> Option<&Loss> {
        self.by_id.get(&id).map(|loss| &**loss)
    }

    /// Returns the entries of one partition, oldest first.
    pub fn of_partition(&self, at: TopicIdPartition) -> impl DoubleEndedIterator<Item = &Loss> {
        self.by_partition.range((at, i64::MIN)..=(at, i64::MAX)).map(|(_, loss)| &**loss)
    }

    /// Returns the first offset that is lost if the partition continues with a log that has this last epoch and `end`
    /// offset.
    ///
    /// That is usually `end`. However, a log from before an earlier loss still has the records lost then, and lacks
    /// those that were committed at the same offsets since:
    ///
    /// ```text
    /// offset      7    8    9    10
    /// this log    e1   e1   e1   e1    offline during an earlier loss, which began at 9 in epoch 2
    /// committed   e1   e1   e2   e2    so the new loss also begins at 9, not at 11
    /// ```
    pub fn first_lost_offset(&self, at: TopicIdPartition, last_epoch: LeaderEpoch, end: Offset) -> Offset {
        let later = self.of_partition(at).filter(|loss| loss.leader_epoch > last_epoch);
        later.filter_map(|loss| loss.from).fold(end, Offset::min)
    }

    /// Returns the number of unacknowledged entries.
    pub fn open_count(&self) -> usize {
        self.open_count
    }

    pub fn next_id(&self) -> i64 {
        self.by_id.get_max().map_or(1, |(id, _)| id.saturating_add(1))
    }

    /// Returns the unacknowledged entry that counts the losses for which the full ledger had no room.
    pub fn overflow(&self) -> Option<&Loss> {
        self.of_partition(Loss::NO_PARTITION).find(|loss| !loss.is_acknowledged)
    }

    /// Inserts or replaces an entry. If the ledger is full, first evicts the oldest acknowledged entry.
    pub(crate) fn replay(&mut self, record: &LossRecord) -> Result<(), ReplayError> {
        let loss = Arc::new(Loss::try_from(record)?);
        self.remove(loss.id);
        if self.by_id.len() >= LOSSES_MAX {
            let newest = self.next_id().max(loss.id.saturating_add(1)) - 1;
            let oldest = self.all().find(|old| old.is_acknowledged && old.id != newest).map(|old| old.id);
            oldest.into_iter().for_each(|id| self.remove(id));
        }
        self.open_count += usize::from(!loss.is_acknowledged);
        self.by_partition.insert((loss.partition, loss.id), loss.clone());
        self.by_id.insert(loss.id, loss);
        Ok(())
    }

    fn remove(&mut self, id: i64) {
        if let Some(old) = self.by_id.remove(&id) {
            self.by_partition.remove(&(old.partition, id));
            self.open_count -= usize::from(!old.is_acknowledged);
        }
    }
}

impl Image {
    pub fn losses(&self) -> &LossLedger {
        &self.losses
    }
}
