//! What a plan knows beside the metadata: the brokers' reports of disks and sizes, the limits, and who is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::config::BalanceConfig;
use odradek_common::{BrokerId, TopicIdPartition};

use crate::{BrokerRegistration, ConfigResource, Image, PartitionRegistration};

/// A broker that is full within this time gets no replicas that can go elsewhere.
const FILLING_SECONDS: u64 = 3_600;

/// One file system of a broker, with one log directory or several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Of replicas that have left, and whose files are about to be removed.
    pub leaving_bytes: u64,
    pub growth_bytes_per_second: u64,
    pub is_cordoned: bool,
}

impl DiskUsage {
    pub fn used_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }

    pub fn is_above(&self, percent: u64) -> bool {
        u128::from(self.used_bytes()) * 100 > u128::from(self.total_bytes) * u128::from(percent)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaUsage {
    /// A position in [`BrokerUsage::disks`].
    pub disk: usize,
    /// Without the records that only the object store has.
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerUsage {
    /// Empty: unknown.
    pub disks: Vec<DiskUsage>,
    pub replicas: BTreeMap<TopicIdPartition, ReplicaUsage>,
    /// `replicas` has all that were open at the last report.
    pub is_complete: bool,
}

impl BrokerUsage {
    fn open_disks(&self) -> impl Iterator<Item = &DiskUsage> {
        self.disks.iter().filter(|disk| !disk.is_cordoned)
    }

    fn seconds_until_full(&self) -> u64 {
        let seconds = |disk: &DiskUsage| disk.free_bytes.checked_div(disk.growth_bytes_per_second).unwrap_or(u64::MAX);
        self.open_disks().map(seconds).max().unwrap_or(u64::MAX)
    }
}

/// The reports of all brokers. Cheap to clone.
pub type Usage = Arc<BTreeMap<BrokerId, Arc<BrokerUsage>>>;

#[derive(Clone, Debug, Default)]
pub struct PlanFacts {
    pub usage: Usage,
    pub config: BalanceConfig,
    /// The brokers that have been silent for `odradek.balance.absence.ms`.
    pub lost: BTreeSet<BrokerId>,
    /// The brokers in maintenance. They keep their replicas, and get no others.
    pub resting: BTreeSet<BrokerId>,
    /// Brokers without a registration may still come, as after a restore. Otherwise they are lost.
    pub awaits_unregistered: bool,
}

impl PlanFacts {
    /// Whether all log directories of the broker are in `cordoned.log.dirs`.
    pub fn is_cordoned(&self, image: &Image, id: BrokerId) -> bool {
        let is_reported = |usage: &Arc<BrokerUsage>| !usage.disks.is_empty() && usage.open_disks().next().is_none();
        // The metadata is ahead of the next report.
        let config = image.config(&ConfigResource::broker(id), "cordoned.log.dirs");
        config.is_some_and(|dirs| dirs.trim() == "*") || self.usage.get(&id).is_some_and(is_reported)
    }

    pub fn has_sizes(&self, id: BrokerId) -> bool {
        self.usage.get(&id).is_some_and(|usage| usage.is_complete)
    }

    pub fn replica(&self, id: BrokerId, at: TopicIdPartition) -> Option<ReplicaUsage> {
        self.usage.get(&id)?.replicas.get(&at).copied()
    }

    /// The size of the largest replica in sync.
    pub fn size(&self, at: TopicIdPartition, partition: &PartitionRegistration) -> Option<u64> {
        partition.isr.iter().filter_map(|id| self.replica(*id, at)).map(|replica| replica.bytes).max()
    }

    /// The brokers that are full soon, and much sooner than most. Retention is not foreseen, so only that comparison counts.
    pub(super) fn filling(&self) -> BTreeSet<BrokerId> {
        let mut all: Vec<u64> = self.usage.values().map(|usage| usage.seconds_until_full()).collect();
        all.sort_unstable();
        let limit = all.get(all.len() / 2).map_or(0, |median| FILLING_SECONDS.min(median / 4));
        self.usage.iter().filter(|(_, usage)| usage.seconds_until_full() < limit).map(|(id, _)| *id).collect()
    }

    /// Those of `brokers` that get new partitions: none that is cordoned, and none in maintenance or without room if the others
    /// suffice for `replicas` in as many racks.
    pub fn takers<'a>(
        &self,
        image: &Image,
        mut brokers: Vec<&'a BrokerRegistration>,
        replicas: usize,
    ) -> Vec<&'a BrokerRegistration> {
        brokers.retain(|broker| !self.is_cordoned(image, broker.id));
        let filling = self.filling();
        let has_room = |broker: &BrokerRegistration| {
            let usage = self.usage.get(&broker.id).filter(|usage| !usage.disks.is_empty())?;
            let is_below = usage.open_disks().any(|disk| !disk.is_above(self.config.disk_percent));
            Some(is_below && !filling.contains(&broker.id))
        };
        let has_any_room = brokers.iter().any(|broker| broker.is_active() && has_room(broker) == Some(true));
        let reach = |brokers: &[&BrokerRegistration]| {
            let active = brokers.iter().filter(|broker| broker.is_active());
            let racks: BTreeSet<_> = active.clone().map(|broker| broker.rack.clone()).collect();
            (active.count().min(replicas), racks.len().min(replicas), brokers.len().min(replicas))
        };
        let wanted = reach(&brokers);
        let full = brokers.iter().filter(|one| has_any_room && has_room(one) == Some(false)).map(|one| one.id);
        for id in Vec::from_iter(full.chain(self.resting.iter().copied())) {
            let others: Vec<_> = brokers.iter().copied().filter(|broker| broker.id != id).collect();
            if reach(&others) == wanted {
                brokers = others;
            }
        }
        brokers
    }
}
