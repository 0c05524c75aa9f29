//! The ledger of losses: committed records that are gone, or may be (`docs/decisions/0036-losses.md`).
//!
//! Health is judged by the present, which shows no trace of a loss. An entry therefore stays until the ledger needs its place, and
//! only an acknowledged one gives way. The controller's core decides what is entered; a record replaces one entry whole.

use std::sync::Arc;

use imbl::OrdMap;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition};
pub use odradek_proto::metadata::{LossCause, LossCopy};
use odradek_proto::metadata::{LossRecord, record::Kind};

use crate::replay::uuid;
use crate::{Image, ReplayError};

/// Every node holds the ledger in memory, at about 300 bytes for each entry.
pub const LOSSES_MAX: usize = 4_096;
/// A longer name of a group or a mirror is cut.
pub const READER_BYTES_MAX: usize = 256;

/// One entry. `odradek.admin.v2.Loss` describes the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// 0 until the controller has entered it.
    pub id: i64,
    pub cause: LossCause,
    pub partition: TopicIdPartition,
    pub topic: String,
    pub from: Option<Offset>,
    pub to: Option<Offset>,
    /// The lost records were written in earlier epochs. 0 for a cause without an election or a cut.
    pub leader_epoch: LeaderEpoch,
    pub reader: String,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
    pub count: u32,
    pub copies: Vec<LossCopy>,
    pub is_acknowledged: bool,
    /// The replicas that had every committed record at an unclean election or on disk at a reboot, and have lost no file since.
    pub witnesses: Vec<BrokerId>,
}

impl Loss {
    /// The partition of the entry with the cause [`LossCause::Overflow`].
    pub const NO_PARTITION: TopicIdPartition =
        TopicIdPartition { topic_id: TopicId::ZERO, partition: PartitionIndex(0) };

    /// A loss of unknown offsets that is yet to be entered.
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
            witnesses: Vec::new(),
        }
    }

    pub fn of_range(cause: LossCause, partition: TopicIdPartition, range: std::ops::Range<Offset>) -> Self {
        Self { from: Some(range.start), to: Some(range.end), ..Self::new(cause, partition) }
    }

    /// Whether the partition went on with a log that may lack committed records.
    pub fn is_of_election(&self) -> bool {
        matches!(self.cause, LossCause::UncleanElection | LossCause::LostReplicas)
    }

    /// Whether a witness has shown that the election lost nothing. Such an entry has an empty range, and counts as acknowledged.
    pub fn is_resolved(&self) -> bool {
        self.is_of_election() && self.is_acknowledged && self.from.is_some() && self.from == self.to
    }

    /// Whether it names records that this group has missed. The ledger cuts a long name.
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
            witnesses: loss.witnesses.iter().map(|id| id.0).collect(),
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
            witnesses: record.witnesses.iter().copied().map(BrokerId).collect(),
        })
    }
}

/// Invariant: both maps have the same entries, and the newest entry is never removed, so that no id is used twice.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LossLedger {
    by_id: OrdMap<i64, Arc<Loss>>,
    by_partition: OrdMap<(TopicIdPartition, i64), Arc<Loss>>,
    /// The entries that are not acknowledged.
    open_count: usize,
}

impl LossLedger {
    /// The oldest first.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Loss> {
        self.by_id.values().map(|loss| &**loss)
    }

    pub fn get(&self, id: i64) -> Option<&Loss> {
        self.by_id.get(&id).map(|loss| &**loss)
    }

    /// The oldest first.
    pub fn of_partition(&self, at: TopicIdPartition) -> impl DoubleEndedIterator<Item = &Loss> {
        self.by_partition.range((at, i64::MIN)..=(at, i64::MAX)).map(|(_, loss)| &**loss)
    }

    /// The first offset that is lost if a partition goes on with this log. A log from before an earlier loss has that one's records,
    /// and lacks those that have taken their offsets since.
    pub fn first_lost(&self, at: TopicIdPartition, last_epoch: LeaderEpoch, end: Offset) -> Offset {
        let later = self.of_partition(at).filter(|loss| loss.leader_epoch > last_epoch);
        later.filter_map(|loss| loss.from).fold(end, Offset::min)
    }

    /// The number of entries that nobody has acknowledged.
    pub fn open_count(&self) -> usize {
        self.open_count
    }

    pub fn next_id(&self) -> i64 {
        self.by_id.get_max().map_or(1, |(id, _)| id.saturating_add(1))
    }

    /// The open entry that stands for the losses without a place.
    pub fn overflow(&self) -> Option<&Loss> {
        self.of_partition(Loss::NO_PARTITION).find(|loss| !loss.is_acknowledged)
    }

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

    /// Whether the cluster has a ledger. Its brokers then also report their logs after an unclean stop.
    pub fn records_losses(&self) -> bool {
        self.record_level() >= crate::features::LOSS_RECORD_LEVEL
    }
}
