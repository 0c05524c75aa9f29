//! What the metadata stores of the balancer: the goal of each of its moves, and the holds that operators have put on it.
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
    /// They are in as many racks as possible.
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
            Self::Racks => "to use more racks",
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
    /// A partition whose move was cancelled.
    Partition(TopicIdPartition),
}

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
            return Ok(record.broker_id.map_or(Self::Cluster, |id| Self::Broker(BrokerId(id))));
        }
        let topic_id = uuid("topic_id", &record.topic_id)?;
        Ok(Self::Partition(TopicIdPartition { topic_id, partition: PartitionIndex(record.partition) }))
    }
}

impl Image {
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
