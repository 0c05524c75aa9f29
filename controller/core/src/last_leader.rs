//! The wait for a partition's last leader after all replicas were stopped gracefully.
//!
//! A leader acknowledges `acks=1` even below `min.insync.replicas`, and the last one to stop has no successor to hand over to. It may
//! therefore have records that the other eligible leader replicas lack. A broker that is unfenced leaves such partitions without a
//! leader for [`LAST_LEADER_TIMEOUT`], and is elected only if their last leader has not returned by then. Nothing waits for a leader
//! that has crashed or frozen, and an unclean election does not wait either.
//!
//! The deadlines are soft state. A new active controller cannot know how long a partition has waited, so it ends all waits.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::{Image, PartitionRegistration};

use crate::decider::{Draft, Event};
use crate::elections::{IsrDeparture, can_lead};
use crate::settings::Settings;

/// The longest time for which an eligible leader replica that could lead waits for the last leader.
pub const LAST_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The brokers that wait for the last leader of some partition, each with its deadline.
#[derive(Clone, Debug)]
pub(crate) struct LastLeaderWaits(BTreeMap<BrokerId, Instant>);

impl LastLeaderWaits {
    /// The waits that a former active controller has begun. They end with the first tick.
    pub(crate) fn inherited(image: &Image, now: Instant) -> Self {
        let mut deadlines = BTreeMap::new();
        for (_, _, partition) in image.partitions() {
            for id in partition.elr.iter().filter(|id| is_passed_over(image, partition, **id)) {
                deadlines.insert(*id, now);
            }
        }
        Self(deadlines)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }

    /// Whether the broker has to wait for the last leader of this partition.
    pub(crate) fn holds_back(&self, image: &Image, partition: &PartitionRegistration, id: BrokerId) -> bool {
        self.0.contains_key(&id) && partition.last_known_elr.iter().any(|last| is_expected_back(image, *last))
    }
}

/// Whether a broker has shut down gracefully, or has registered again and is not unfenced yet. A registration after a crash does not
/// count, because it removes the broker from every ELR.
fn is_expected_back(image: &Image, id: BrokerId) -> bool {
    image.broker(id).is_some_and(|broker| {
        let is_starting = broker.fenced && broker.past.fenced_offset == 0;
        (broker.in_controlled_shutdown || is_starting) && !broker.fenced_by_operator
    })
}

/// Whether the partition has no leader although this eligible leader replica could lead it.
fn is_passed_over(image: &Image, partition: &PartitionRegistration, id: BrokerId) -> bool {
    !partition.has_leader() && partition.elr.contains(&id) && can_lead(image, partition, id)
}

impl Draft {
    /// Elects leaders after a broker was unfenced, except where it has to wait for the last leader.
    pub(crate) fn elect_or_await_last_leaders(&mut self, broker: BrokerId, now: Instant, settings: &Settings) {
        self.last_leader_waits.0.insert(broker, now + LAST_LEADER_TIMEOUT);
        self.elect_after_return(broker, settings);
        if self.select_passed_over(broker).is_empty() {
            self.last_leader_waits.0.remove(&broker);
        }
    }

    /// Elects the brokers that have waited in vain.
    pub(crate) fn end_expired_last_leader_waits(&mut self, now: Instant, settings: &Settings) {
        let expired = self.last_leader_waits.0.iter().filter(|(_, deadline)| **deadline <= now);
        let expired: Vec<BrokerId> = expired.map(|(id, _)| *id).collect();
        for broker in expired {
            self.last_leader_waits.0.remove(&broker);
            let partitions = self.select_passed_over(broker);
            if !partitions.is_empty() {
                self.event(Event::LastLeaderTimedOut { successor: broker, partitions: partitions.len() });
                self.update(partitions, IsrDeparture::None, settings);
            }
        }
    }

    fn select_passed_over(&self, broker: BrokerId) -> Vec<TopicIdPartition> {
        self.select_held(broker, |partition| is_passed_over(&self.image, partition, broker))
    }
}
