//! The disks of a layout: their room for further replicas, the guard of an operator's moves, and the usage that previews show.
//!
//! A disk has two bounds. Its *limit* is `odradek.balance.disk.percent`, which only an operator's demand may pass. No move passes its
//! *ceiling*, just below the usage at which the broker refuses records.

use odradek_common::{BrokerId, TopicIdPartition};

use super::findings::{Finding, FindingKind};
use super::layout::{Layout, Node, Slot, SlotState};
use super::{DiskUsage, PlanFacts};
use crate::Image;

/// Reported sizes are cut to this, so that no sum overflows.
const DISK_BYTES_MAX: u64 = 1 << 54;

/// One file system before and after some moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskOutlook {
    pub broker: BrokerId,
    /// A position among the broker's disks.
    pub disk: usize,
    pub total_bytes: u64,
    pub used_bytes: u64,
    pub resulting_bytes: u64,
    pub is_above_limit: bool,
    pub is_above_ceiling: bool,
}

impl DiskOutlook {
    /// Rounded up.
    pub fn percent(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(100).div_ceil(self.total_bytes.max(1))
    }

    /// Whether the moves add at least a hundredth of its size.
    fn is_growing(&self) -> bool {
        self.resulting_bytes >= self.used_bytes + self.total_bytes / 100
    }
}

/// The disks that an operator's reassignments change if all of them run, and the findings of those that would be refused, or that pass a
/// limit.
pub fn preview_moves<'a>(
    image: &Image,
    facts: &PlanFacts,
    moves: impl IntoIterator<Item = (TopicIdPartition, &'a [BrokerId])>,
) -> (Vec<DiskOutlook>, Vec<Finding>) {
    let mut layout = Layout::of(image, facts);
    let mut refused = Vec::new();
    let mut short = Vec::new();
    for (at, target) in moves {
        if let Some((disk, part)) = layout.shortage(at, target).zip(layout.part_at(at)) {
            refused.push(layout.name_of(part));
            short.push(disk.broker);
        }
        layout.reassign(at, target);
    }
    short.sort_unstable();
    short.dedup();
    let disks = layout.changed_disks();
    let passes_limit = |disk: &&DiskOutlook| disk.is_above_limit && disk.is_growing() && !short.contains(&disk.broker);
    let mut crowded = Vec::from_iter(disks.iter().filter(passes_limit).map(|disk| disk.broker));
    crowded.dedup();
    let crowded = Finding::of_brokers(FindingKind::PassesLimit, crowded);
    let refused =
        Finding::of_partitions(FindingKind::StopsWrites, refused).map(|one| Finding { brokers: short, ..one });
    (disks, refused.into_iter().chain(crowded).collect())
}

#[derive(Debug)]
pub(super) struct Disk {
    pub total: i64,
    /// Invariant: `limit <= ceiling`.
    pub limit: i64,
    pub ceiling: i64,
    /// At the last report.
    pub reported: i64,
    /// After all moves.
    pub used: i64,
    /// What it holds beside `used` until the moves are over.
    pub leaving: i64,
    /// The replicas that it has or is getting.
    pub replicas: usize,
    pub is_cordoned: bool,
    /// The broker gives it new logs last.
    is_filling: bool,
    /// A move in the layout takes a replica from it or gives it one.
    pub is_changed: bool,
    /// Such a move gives it records.
    has_received: bool,
}

impl Disk {
    pub fn of(usage: &DiskUsage, percent: u64) -> Self {
        let cut = |bytes: u64| bytes.min(DISK_BYTES_MAX) as i64;
        let reported = cut(usage.used_bytes());
        let leaving = reported.min(cut(usage.leaving_bytes));
        Self {
            total: cut(usage.total_bytes),
            limit: cut(usage.limit_bytes(percent)),
            ceiling: cut(usage.ceiling_bytes()),
            reported,
            used: reported - leaving,
            leaving,
            replicas: 0,
            is_cordoned: usage.is_cordoned,
            is_filling: usage.is_filling(percent),
            is_changed: false,
            has_received: false,
        }
    }

    pub fn receive(&mut self, bytes: i64) {
        self.used += bytes;
        self.replicas += 1;
        self.is_changed = true;
        self.has_received |= bytes > 0;
    }

    fn outlook(&self, broker: BrokerId, disk: usize, resulting: i64) -> DiskOutlook {
        DiskOutlook {
            broker,
            disk,
            total_bytes: self.total.unsigned_abs(),
            used_bytes: self.reported.unsigned_abs(),
            resulting_bytes: resulting.max(0).unsigned_abs(),
            is_above_limit: resulting > self.limit,
            is_above_ceiling: resulting > self.ceiling,
        }
    }
}

impl Node {
    /// The disk that a broker chooses for a replica that the balancer or a decommission moves to it.
    pub fn roomiest(&self) -> Option<usize> {
        let open = self.disks.iter().enumerate().filter(|(_, disk)| !disk.is_cordoned);
        open.max_by_key(|(_, disk)| disk.limit - disk.used).map(|(index, _)| index)
    }

    /// The disk that it chooses for any other new replica.
    fn least_populated(&self) -> Option<usize> {
        let all = self.disks.iter().enumerate();
        all.min_by_key(|(_, disk)| (disk.is_cordoned, disk.is_filling, disk.replicas, disk.ceiling - disk.used))
            .map(|(index, _)| index)
    }

    /// A broker does not know the sizes of the copies that it gets, and puts each on the disk with the most room at that moment. So
    /// copies that begin together must fit on one disk, and on each that the copies under way may make the roomiest.
    pub fn least_landing_room(&self, bound: fn(&Disk) -> i64) -> i64 {
        let open = || self.disks.iter().filter(|disk| !disk.is_cordoned);
        let most = open().map(|disk| disk.limit - disk.used - disk.leaving).max().unwrap_or(0);
        let candidates = open().filter(|disk| disk.limit - disk.reported >= most);
        candidates.map(|disk| bound(disk) - disk.used - disk.leaving).min().unwrap_or(i64::MAX)
    }

    pub fn is_overfull(&self) -> bool {
        self.disks.iter().any(|disk| disk.used > disk.limit)
    }

    /// Whether further bytes keep it within its limit. An unknown disk has room, because a repair needs no measurements.
    pub fn has_room(&self, bytes: i64) -> bool {
        self.roomiest().is_none_or(|index| self.disks[index].used + bytes <= self.disks[index].limit)
    }

    /// As [`Node::has_room`], with a margin, so that a little growth does not move the replica on.
    pub fn has_ample_room(&self, bytes: i64) -> bool {
        let fits = |disk: &Disk| disk.used + bytes <= disk.limit - disk.limit / 16;
        !self.is_filling && self.roomiest().is_none_or(|index| fits(&self.disks[index]))
    }

    /// As [`Node::has_room`], for its ceiling.
    pub fn can_hold(&self, bytes: i64) -> bool {
        self.roomiest().is_none_or(|index| self.disks[index].used + bytes <= self.disks[index].ceiling)
    }
}

impl Layout<'_> {
    /// The disk that an operator's reassignment would take above its ceiling, with its usage at the peak. The replicas that leave a disk
    /// make no room, because they may leave last.
    pub fn shortage(&self, at: TopicIdPartition, target: &[BrokerId]) -> Option<DiskOutlook> {
        let part = &self.parts[self.part_at(at)?];
        let has_replica = |id: BrokerId| part.registration.replicas.contains(&id);
        let mut copying = self.nodes.iter().filter(|node| target.contains(&node.id) && !has_replica(node.id));
        copying.find_map(|node| {
            let index = node.least_populated()?;
            let disk = &node.disks[index];
            let peak = disk.used + disk.leaving + part.bytes;
            (part.bytes > 0 && peak > disk.ceiling).then(|| disk.outlook(node.id, index, peak))
        })
    }

    /// Enters an operator's reassignment in the disks. The other counts are not kept up, so no step may follow.
    pub fn reassign(&mut self, at: TopicIdPartition, target: &[BrokerId]) {
        let Some(part) = self.part_at(at) else { return };
        for position in (0..self.parts[part].slots.len()).rev() {
            if !target.contains(&self.nodes[self.parts[part].slots[position].node].id) {
                self.release(part, position);
                self.parts[part].slots.remove(position);
            }
        }
        let bytes = self.parts[part].bytes;
        for id in target {
            let node = self.node(*id);
            if self.parts[part].slots.iter().any(|slot| slot.node == node) {
                continue;
            }
            // A replica that was leaving stays where it is.
            let kept = self.facts.replica(*id, at).filter(|replica| replica.disk < self.nodes[node].disks.len());
            let index = kept.map(|replica| replica.disk).or_else(|| self.nodes[node].least_populated());
            if let Some(index) = index {
                let disk = &mut self.nodes[node].disks[index];
                disk.receive(bytes);
                disk.leaving -= kept.map_or(0, |replica| replica.bytes.min(bytes.unsigned_abs()) as i64);
            }
            self.parts[part].slots.push(Slot { node, disk: index, state: SlotState::Sound });
        }
    }

    /// The disks that the moves in this layout change, by broker.
    pub fn changed_disks(&self) -> Vec<DiskOutlook> {
        self.outlooks(|disk| disk.is_changed)
    }

    /// Those that the moves take above their ceilings.
    pub fn overfilled_disks(&self) -> Vec<DiskOutlook> {
        self.outlooks(|disk| disk.has_received && disk.used > disk.ceiling)
    }

    fn outlooks(&self, is_wanted: fn(&Disk) -> bool) -> Vec<DiskOutlook> {
        let mut outlooks = Vec::new();
        for node in &self.nodes {
            let wanted = node.disks.iter().enumerate().filter(|(_, disk)| is_wanted(disk));
            outlooks.extend(wanted.map(|(index, disk)| disk.outlook(node.id, index, disk.used)));
        }
        outlooks
    }
}
