//! What a plan knows beside the metadata: the brokers' reports of disks and sizes, the limits, and who is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::config::BalanceConfig;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, TopicIdPartition};

use crate::balance::Relief;
use crate::{ConfigResource, Image, PartitionRegistration};

/// A disk that is full within this time gets no replicas that can go elsewhere.
pub(super) const FILLING_SECONDS: u64 = 3_600;

/// One file system of a broker, with one log directory or several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub total_bytes: u64,
    /// With the logs of deleted topics, which give way.
    pub free_bytes: u64,
    /// With less, the broker refuses records.
    pub free_bytes_min: u64,
    /// Of replicas that have left, and whose files are about to be removed.
    pub leaving_bytes: u64,
    pub growth_bytes_per_second: u64,
    pub is_cordoned: bool,
}

impl DiskUsage {
    pub fn used_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }

    /// The usage that no move may exceed. It stays clear of `free_bytes_min` by as much again, because logs grow while they move.
    pub fn ceiling_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes_min.saturating_mul(2))
    }

    /// The usage that the planner aims to stay below.
    pub fn limit_bytes(&self, percent: u64) -> u64 {
        let share = u128::from(self.total_bytes) * u128::from(percent) / 100;
        u64::try_from(share).unwrap_or(u64::MAX).min(self.ceiling_bytes())
    }

    pub fn is_above(&self, percent: u64) -> bool {
        self.used_bytes() > self.limit_bytes(percent)
    }

    /// Whether it is within a sixteenth of the limit, or above it.
    pub fn is_near(&self, percent: u64) -> bool {
        self.is_above(percent * 15 / 16)
    }

    /// Whether it is above the limit, or will be full soon.
    pub fn is_filling(&self, percent: u64) -> bool {
        self.is_above(percent) || self.seconds_until_full() < FILLING_SECONDS
    }

    fn seconds_until_full(&self) -> u64 {
        self.free_bytes.checked_div(self.growth_bytes_per_second).unwrap_or(u64::MAX)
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

    /// The disk that the broker chooses for a replica that moves to it.
    fn roomiest(&self, percent: u64) -> Option<&DiskUsage> {
        self.open_disks().max_by_key(|disk| i128::from(disk.limit_bytes(percent)) - i128::from(disk.used_bytes()))
    }
}

/// The reports of all brokers. Cheap to clone.
pub type Usage = Arc<BTreeMap<BrokerId, Arc<BrokerUsage>>>;

/// Replicas on serving brokers that are out of sync and have copied nothing for `odradek.balance.absence.ms`. Cheap to clone.
pub type StalledReplicas = Arc<BTreeSet<(TopicIdPartition, BrokerId)>>;

#[derive(Clone, Debug, Default)]
pub struct PlanFacts {
    pub usage: Usage,
    pub config: BalanceConfig,
    /// The brokers that have been silent for `odradek.balance.absence.ms`.
    pub lost: BTreeSet<BrokerId>,
    /// They count as lost too.
    pub stalled: StalledReplicas,
    /// The brokers in maintenance. They keep their replicas, and get no others.
    pub resting: BTreeSet<BrokerId>,
    /// The brokers that wait after they have been too full.
    pub relieved: BTreeMap<BrokerId, Relief>,
    /// Brokers without a registration may still come, as after a restore. Otherwise they are lost.
    pub awaits_unregistered: bool,
}

impl PlanFacts {
    /// The facts that do not depend on absences.
    pub fn new(image: &Image, usage: Usage, config: BalanceConfig, now: Timestamp) -> Self {
        let ids = || image.brokers().map(|broker| broker.id);
        let relief = |id| Some((id, image.relief(id).filter(|relief| relief.until > now)?));
        Self {
            usage,
            config,
            lost: BTreeSet::new(),
            stalled: StalledReplicas::default(),
            resting: ids().filter(|id| image.maintenance_end(*id, now).is_some()).collect(),
            relieved: ids().filter_map(relief).collect(),
            awaits_unregistered: true,
        }
    }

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

    /// The disk that gets the broker's next copy. `None` if unknown.
    pub fn roomiest(&self, id: BrokerId) -> Option<&DiskUsage> {
        self.usage.get(&id)?.roomiest(self.config.disk_percent)
    }

    pub(super) fn seconds_until_full(&self, id: BrokerId) -> u64 {
        self.roomiest(id).map_or(u64::MAX, DiskUsage::seconds_until_full)
    }

    /// The brokers that are full soon, and much sooner than most. Retention is not foreseen, so only that comparison counts.
    pub(super) fn filling(&self) -> BTreeSet<BrokerId> {
        let mut all: Vec<u64> = self.usage.keys().map(|id| self.seconds_until_full(*id)).collect();
        all.sort_unstable();
        let limit = all.get(all.len() / 2).map_or(0, |median| FILLING_SECONDS.min(median / 4));
        self.usage.keys().copied().filter(|id| self.seconds_until_full(*id) < limit).collect()
    }
}
