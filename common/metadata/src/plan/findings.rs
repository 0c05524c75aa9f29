//! Findings, which explain a plan or why the balancer is waiting. `odradek_operations::cluster::balance` formats them
//! for operators.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, TopicPartition};

use super::Freedom;
use super::layout::{Layout, Node, SlotState};
use super::repair::{HostsByRack, hosts_by_rack};
use super::usage::FILLING_SECONDS;
use crate::Image;

/// The maximum number of partitions that a finding names. Further ones are only counted.
const NAMED_MAX: usize = 3;

/// The kinds of findings. The balancer lists findings of the same severity in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    /// So many brokers are down that the balancer moves nothing.
    Outage,
    /// All brokers of a rack are down.
    RackSilent,
    /// A lost replica cannot be replaced, because its partition has no leader to copy from, or is still being refilled
    /// from the object store.
    NoSource,
    /// A lost replica cannot be replaced, because every eligible broker already has a replica of the partition.
    NoBroker,
    /// A lost replica cannot be replaced, because no other broker has enough disk space.
    NoRoom,
    /// A lost replica is not replaced, because it is in the ELR and too few other replicas would be in sync.
    EligibleLeader,
    /// Moves have copied nothing for a long time.
    Stalled,
    /// An operator's reassignment waits for a lost broker.
    Blocked,
    /// A decommission has no target for the remaining replicas.
    NoTarget,
    /// Some moves of an operator's plan would be rejected, because they would fill disks to the point of rejecting
    /// writes.
    StopsWrites,
    /// A rack has more of a partition's replicas than necessary, because the brokers in the other racks have no disk
    /// space or are in a cooldown.
    RackFull,
    /// A disk stays above its limit.
    DiskFull,
    Paused,
    /// Brokers are down, and keep their replicas for now.
    Absent,
    /// These brokers are unregistered, or have been down for so long that their replicas count as lost.
    Lost,
    /// Replicas on serving brokers count as lost, because they do not catch up.
    NoProgress,
    Maintenance,
    /// An operator has emptied these brokers, and they get no replicas.
    Emptied,
    /// The balancer leaves these partitions alone, because an operator has cancelled their moves.
    Held,
    /// The balancer only replaces lost replicas of these partitions, because an operator has recently reassigned them.
    Placed,
    /// Moves wait for the end of an operator's reassignment.
    Reassigning,
    Decommission,
    /// Moves are waiting for disk space that departing replicas are about to free.
    Freeing,
    /// The set of serving brokers has not been stable for long enough.
    Settling,
    /// Moves wait, because their targets have lately been too full.
    Relieved,
    /// Brokers have not reported their sizes.
    Unmeasured,
    /// All replicas of partitions are in one rack.
    OneRack,
    /// Moves are needed to repair replicas, rack spread or full disks, but the balancer's mode does not start them.
    Advice,
    /// An operator's plan takes disks above their limits.
    PassesLimit,
    /// Brokers stay below their fair share of the data, because their disks are nearly full or soon will be.
    LittleRoom,
    /// Some partitions are larger than a broker's fair share of the data.
    Oversized,
    /// The brokers stay unequally full.
    Uneven,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: FindingKind,
    /// The number of affected partitions. `partitions` lists only the first few.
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

    /// Creates a finding about these brokers, or returns `None` if there are none.
    pub fn of_brokers(kind: FindingKind, brokers: impl IntoIterator<Item = BrokerId>) -> Option<Self> {
        let brokers = Vec::from_iter(brokers);
        (!brokers.is_empty()).then(|| Self { brokers, ..Self::new(kind) })
    }

    /// Creates a finding about these partitions, or returns `None` if there are none.
    pub fn of_partitions(kind: FindingKind, partitions: impl IntoIterator<Item = TopicPartition>) -> Option<Self> {
        let mut partitions = Vec::from_iter(partitions);
        let count = partitions.len();
        partitions.sort_by(|a, b| (a.topic.starts_with("__"), &a.topic).cmp(&(b.topic.starts_with("__"), &b.topic)));
        partitions.truncate(NAMED_MAX);
        (count > 0).then(|| Self { count, partitions, ..Self::new(kind) })
    }
}

/// Returns a finding for the replicated partitions whose replicas are all in one rack, although the cluster has several
/// racks.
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
    /// Returns findings for the problems that remain after all planning steps.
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

    /// Returns warnings for an operator's plan about brokers that are down but keep their replicas, lost brokers whose
    /// replicas move without being requested, and brokers that receive none because they are in maintenance or emptied.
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
