//! What the metadata stores of the balancer: the goal of each of its moves, and its holds.
//!
//! No plan is stored. Each round of the balancer decides from the present state.

use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, PartitionIndex, TopicIdPartition};
use odradek_proto::metadata::{BalanceHoldRecord, record::Kind};

use crate::replay::uuid;
use crate::{Image, ReplayError};

/// The reason for a move. No move undoes a goal that stands before its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// Each partition has its replicas on living brokers and disks.
    Replicas = 1,
    /// They are spread over the racks as evenly as possible.
    Racks,
    /// No disk is above `odradek.balance.disk.percent`.
    Room,
    /// The brokers are equally full.
    Bytes,
    /// Each topic's replicas and preferred leaders are spread evenly.
    Spread,
}

impl Goal {
    pub const ALL: [Self; 5] = [Self::Replicas, Self::Racks, Self::Room, Self::Bytes, Self::Spread];

    pub fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::Racks => "racks",
            Self::Room => "room",
            Self::Bytes => "bytes",
            Self::Spread => "spread",
        }
    }

    /// Completes the sentence "Partitions move ...".
    pub fn purpose(self) -> &'static str {
        match self {
            Self::Replicas => "to replace lost replicas",
            Self::Racks => "to spread replicas across racks",
            Self::Room => "to relieve full disks",
            Self::Bytes => "to fill the brokers equally",
            Self::Spread => "to spread topics evenly",
        }
    }

    /// The number in records.
    pub fn number(goal: Option<Self>) -> u32 {
        goal.map_or(0, |goal| goal as u32)
    }

    pub fn of_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|goal| *goal as u32 == number)
    }
}

/// What the balancer has to leave alone for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HoldSubject {
    /// A pause.
    Cluster,
    /// A broker in maintenance.
    Broker(BrokerId),
    /// A broker that has been too full, and how often: at least once. It gets no replicas for evenness.
    Relieved(BrokerId, u32),
    /// A broker that an operator has emptied. It gets no replicas.
    Emptied(BrokerId),
    /// A partition whose move was cancelled.
    Partition(TopicIdPartition),
}

/// The value of `BalanceHoldRecord::reliefs` that stands for [`HoldSubject::Emptied`].
const EMPTIED: u32 = u32::MAX;

impl HoldSubject {
    /// The end of a pause that lasts until an operator ends it.
    pub const FOR_EVER: Timestamp = Timestamp(i64::MAX);
    /// The time in a record that ends a hold.
    pub const ENDED: Timestamp = Timestamp(0);

    pub fn record(self, until: Timestamp) -> Kind {
        let mut record = BalanceHoldRecord { until_timestamp_ms: until.0, ..BalanceHoldRecord::default() };
        match self {
            Self::Cluster => {}
            Self::Broker(id) => record.broker_id = Some(id.0),
            Self::Relieved(id, times) => {
                record.broker_id = Some(id.0);
                record.reliefs = times;
            }
            Self::Emptied(id) => {
                record.broker_id = Some(id.0);
                record.reliefs = EMPTIED;
            }
            Self::Partition(at) => {
                record.topic_id = at.topic_id.0.to_vec();
                record.partition = at.partition.0;
            }
        }
        Kind::BalanceHold(record)
    }

    /// # Errors
    /// A malformed topic id.
    pub fn of(record: &BalanceHoldRecord) -> Result<Self, ReplayError> {
        if record.topic_id.is_empty() {
            return Ok(match (record.broker_id, record.reliefs) {
                (None, _) => Self::Cluster,
                (Some(id), 0) => Self::Broker(BrokerId(id)),
                (Some(id), EMPTIED) => Self::Emptied(BrokerId(id)),
                (Some(id), times) => Self::Relieved(BrokerId(id), times),
            });
        }
        let topic_id = uuid("topic_id", &record.topic_id)?;
        Ok(Self::Partition(TopicIdPartition { topic_id, partition: PartitionIndex(record.partition) }))
    }
}

/// The wait of a broker that has been too full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relief {
    pub times: u32,
    pub until: Timestamp,
}

impl Relief {
    /// The highest goal for which the broker gets no replicas. A full disk elsewhere is worth one more try.
    pub fn barred_from(self) -> Goal {
        if self.times > 1 { Goal::Racks } else { Goal::Bytes }
    }
}

impl Image {
    /// `None` unless the broker is in maintenance.
    pub fn maintenance_end(&self, id: BrokerId, now: Timestamp) -> Option<Timestamp> {
        self.balance_holds.get(&HoldSubject::Broker(id)).copied().filter(|until| *until > now)
    }

    /// Whether an operator has emptied the broker, and has not released it since.
    pub fn is_emptied(&self, id: BrokerId) -> bool {
        self.balance_holds.contains_key(&HoldSubject::Emptied(id))
    }

    /// The broker's last wait, which may have ended.
    pub fn relief(&self, id: BrokerId) -> Option<Relief> {
        match self.balance_holds.get_next(&HoldSubject::Relieved(id, 0))? {
            (HoldSubject::Relieved(other, times), until) if *other == id => {
                Some(Relief { times: *times, until: *until })
            }
            _ => None,
        }
    }

    /// The holds with their ends, which may have passed.
    pub fn balance_holds(&self) -> impl Iterator<Item = (HoldSubject, Timestamp)> + Send {
        self.balance_holds.iter().map(|(subject, until)| (*subject, *until))
    }

    pub(crate) fn replay_balance_hold(&mut self, record: &BalanceHoldRecord) -> Result<(), ReplayError> {
        let subject = HoldSubject::of(record)?;
        let until = Timestamp(record.until_timestamp_ms);
        if until == HoldSubject::ENDED {
            self.balance_holds.remove(&subject);
        } else {
            self.balance_holds.insert(subject, until);
        }
        Ok(())
    }
}
