//! Losses that any part of the broker has found, until `ledger` reports them.

use std::collections::BTreeMap;

use odradek_common::{LeaderEpoch, TopicIdPartition};
use odradek_metadata::losses::{LOSSES_MAX, Loss};
use parking_lot::Mutex;

/// Findings that wait for their report.
#[derive(Debug, Default)]
pub struct PendingLosses {
    /// More than the ledger holds would only be counted there.
    losses: Mutex<Vec<Loss>>,
    /// Followers in the ISR or the ELR that have to copy their logs again, with the leader epoch in which they have found that.
    short: Mutex<BTreeMap<TopicIdPartition, LeaderEpoch>>,
}

impl PendingLosses {
    pub fn add(&self, loss: Loss) {
        let mut pending = self.losses.lock();
        if pending.len() < LOSSES_MAX && !pending.contains(&loss) {
            pending.push(loss);
        }
    }

    pub fn take(&self) -> Vec<Loss> {
        std::mem::take(&mut *self.losses.lock())
    }

    pub fn add_short(&self, partition: TopicIdPartition, epoch: LeaderEpoch) {
        self.short.lock().insert(partition, epoch);
    }

    pub fn take_short(&self) -> BTreeMap<TopicIdPartition, LeaderEpoch> {
        std::mem::take(&mut *self.short.lock())
    }
}
