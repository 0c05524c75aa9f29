//! The facts that explain a plan or a wait of the balancer. `odradek_operations::cluster::balance` puts them into words.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, TopicPartition};

use super::Freedom;
use super::layout::{Layout, Node, SlotState};
use super::repair::{HostsByRack, hosts_by_rack};
use super::usage::FILLING_SECONDS;
use crate::Image;

/// Further partitions of a finding are only counted.
const NAMED_MAX: usize = 3;

/// The gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    /// So many brokers are silent that nothing moves.
    Outage,
    /// All brokers of a rack are silent.
    RackSilent,
    /// The record level is too low for moves of the balancer.
    OldLevel,
    /// A lost replica stays: its partition has no leader to copy from.
    NoSource,
    /// The same, because every broker that may take one has a replica.
    NoBroker,
    /// The same, because none of the other brokers has room.
    NoRoom,
    /// The same, because it is an eligible leader and too few others would be in sync.
    EligibleLeader,
    /// Moves have copied nothing for a long time.
    Stalled,
    /// An operator's reassignment waits for a lost broker.
    Blocked,
    /// A decommission has no target for the remaining replicas.
    NoTarget,
    /// Some moves of an operator's plan would be refused, because they would fill disks until records are refused.
    StopsWrites,
    /// One rack has more of a partition's replicas than it must, because the other racks have no room.
    RackFull,
    /// A disk stays above its limit.
    DiskFull,
    Paused,
    /// Brokers are down, and keep their replicas for now.
    Absent,
    /// The replicas of these brokers are replaced.
    Lost,
    /// Replicas on serving brokers are replaced, because they do not catch up.
    NoProgress,
    Maintenance,
    /// An operator has emptied these brokers, and they get no replicas.
    Emptied,
    /// Partitions are left alone after a cancellation.
    Held,
    /// Partitions are only repaired after a reassignment by hand.
    Placed,
    /// Moves wait for the end of an operator's reassignment.
    Reassigning,
    Decommission,
    /// Moves wait for the room that other replicas are about to free.
    Freeing,
    /// The brokers have not all served for long enough.
    Settling,
    /// Moves wait, because their targets have lately been too full.
    Relieved,
    /// Brokers have not reported their sizes.
    Unmeasured,
    /// All replicas of partitions are in one rack.
    OneRack,
    /// The mode does not act on moves that a repair needs.
    Advice,
    /// An operator's plan takes disks above their limits.
    PassesLimit,
    /// Brokers stay below their shares, because they are nearly full or soon will be.
    LittleRoom,
    /// Partitions are larger than a broker's share.
    Oversized,
    /// The brokers stay unequally full.
    Uneven,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: FindingKind,
    /// The number of partitions, and the first of them.
    pub count: usize,
    pub partitions: Vec<TopicPartition>,
    pub brokers: Vec<BrokerId>,
    pub rack: Option<String>,
    pub bytes: u64,
    /// The time at which the wait ends by itself.
    pub until: Option<Timestamp>,
}

impl Finding {
    pub fn new(kind: FindingKind) -> Self {
        Self { kind, count: 0, partitions: Vec::new(), brokers: Vec::new(), rack: None, bytes: 0, until: None }
    }

    /// `None` without brokers.
    pub fn of_brokers(kind: FindingKind, brokers: impl IntoIterator<Item = BrokerId>) -> Option<Self> {
        let brokers = Vec::from_iter(brokers);
        (!brokers.is_empty()).then(|| Self { brokers, ..Self::new(kind) })
    }

    /// `None` without partitions.
    pub fn of_partitions(kind: FindingKind, partitions: impl IntoIterator<Item = TopicPartition>) -> Option<Self> {
        let mut partitions = Vec::from_iter(partitions);
        let count = partitions.len();
        partitions.sort_by(|a, b| (a.topic.starts_with("__"), &a.topic).cmp(&(b.topic.starts_with("__"), &b.topic)));
        partitions.truncate(NAMED_MAX);
        (count > 0).then(|| Self { count, partitions, ..Self::new(kind) })
    }
}

/// The partitions whose several replicas are all in one rack now, in a cluster with more racks.
pub fn exposed_to_one_rack(image: &Image) -> Option<Finding> {
    let racks: BTreeMap<BrokerId, &str> =
        image.brokers().filter_map(|broker| Some((broker.id, broker.rack.as_deref()?))).collect();
    if racks.values().collect::<BTreeSet<_>>().len() < 2 {
        return None;
    }
    let exposed = image.partitions().filter(|(_, _, partition)| {
        let mut own = partition.replicas.iter().filter(|id| !partition.adding.contains(id)).map(|id| racks.get(id));
        let first = own.next().flatten();
        first.is_some() && own.clone().next().is_some() && own.all(|rack| rack == first)
    });
    let names = exposed.map(|(topic, index, _)| TopicPartition::new(&*topic.name, index.0));
    Finding::of_partitions(FindingKind::OneRack, names)
}

impl Layout<'_> {
    /// What is still wrong after all steps.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let racks = hosts_by_rack(&self.nodes);
        let mut by_kind = BTreeMap::<FindingKind, Vec<TopicPartition>>::new();
        for part in (0..self.parts.len()).filter(|part| self.parts[*part].freedom != Freedom::None) {
            if let Some(kind) = self.trouble_of(part, &racks) {
                by_kind.entry(kind).or_default().push(self.name_of(part));
            }
        }
        let is_uneven = self.gap() > self.tolerance && !by_kind.contains_key(&FindingKind::Oversized);
        let hosts = || self.nodes.iter().filter(|node| node.is_host);
        let full = self.nodes.iter().filter(|node| node.is_active && node.is_overfull());
        let mean_bytes = self.parts.iter().map(|part| part.bytes).sum::<i64>() / self.parts.len().max(1) as i64;
        let mean_replicas = self.mean_of_hosts(|node| node.replicas);
        let is_short = |node: &Node| node.replicas < mean_replicas - 1 || node.excess() < -self.tolerance / 2;
        let is_tight = |node: &Node| {
            !node.is_overfull() && (!node.has_ample_room(mean_bytes) || node.seconds_until_full < FILLING_SECONDS)
        };
        let tight = hosts().filter(|node| !self.is_crowded && is_short(node) && is_tight(node));
        let unmeasured = hosts().filter(|node| !self.facts.has_sizes(node.id));
        let ends = [hosts().max_by_key(|node| node.excess()), hosts().min_by_key(|node| node.excess())];
        let uneven = Finding {
            brokers: ends.into_iter().flatten().map(|node| node.id).collect(),
            bytes: self.gap().unsigned_abs(),
            ..Finding::new(FindingKind::Uneven)
        };
        let of_brokers = [
            Finding::of_brokers(FindingKind::DiskFull, full.map(|node| node.id)),
            Finding::of_brokers(FindingKind::Unmeasured, unmeasured.map(|node| node.id)),
            Finding::of_brokers(FindingKind::LittleRoom, tight.map(|node| node.id)),
            is_uneven.then_some(uneven),
        ];
        let of_partitions = by_kind.into_iter().filter_map(|(kind, names)| Finding::of_partitions(kind, names));
        of_partitions.chain(of_brokers.into_iter().flatten()).collect()
    }

    fn trouble_of(&self, index: usize, racks: &HostsByRack) -> Option<FindingKind> {
        let part = &self.parts[index];
        if part.slots.iter().any(|slot| slot.state == SlotState::Lost) {
            Some(if !part.has_source {
                FindingKind::NoSource
            } else if self.new_brokers(index).next().is_none() {
                FindingKind::NoBroker
            } else if !self.new_brokers(index).any(|node| node.has_room(part.bytes)) {
                FindingKind::NoRoom
            } else {
                FindingKind::EligibleLeader
            })
        } else if part.is_free() && self.crowding_replica(index, racks).is_some() {
            Some(FindingKind::RackFull)
        } else {
            (part.weight > 0 && part.bytes - part.weight > self.tolerance).then_some(FindingKind::Oversized)
        }
    }

    /// For an operator: the brokers that are down and keep their replicas, those that lose them without a request, and those that
    /// get none because they are in maintenance or emptied.
    pub(super) fn warnings(&self) -> Vec<Finding> {
        let down = || self.nodes.iter().filter(|node| !node.is_active && node.id != BrokerId::NONE);
        let kept = down().filter(|node| !node.is_vacated && node.replicas > 0).map(|node| node.id);
        let moved: BTreeSet<BrokerId> = (self.parts.iter().filter(|part| part.goal.is_some()))
            .flat_map(|part| part.registration.replicas.iter().copied())
            .collect();
        let lost = down().filter(|node| node.is_vacated && moved.contains(&node.id) && !self.is_demand);
        let lost = Finding::of_brokers(FindingKind::Lost, lost.map(|node| node.id));
        let resting = self.nodes.iter().filter(|node| !node.is_vacated && self.facts.resting.contains(&node.id));
        let resting = Finding::of_brokers(FindingKind::Maintenance, resting.map(|node| node.id));
        let emptied =
            self.nodes.iter().filter(|node| !node.is_vacated && !node.may_take && self.image.is_emptied(node.id));
        let emptied = Finding::of_brokers(FindingKind::Emptied, emptied.map(|node| node.id));
        [Finding::of_brokers(FindingKind::Absent, kept), lost, resting, emptied].into_iter().flatten().collect()
    }
}
