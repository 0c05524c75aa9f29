//! The planner's model of the cluster as it will be after all running moves, and the operation that moves one replica
//! in that model.
//!
//! A replica that is moving counts at its target, with its full size. The disk that it is leaving still holds it too,
//! so the balancer does not start a move that needs that space.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;

use odradek_common::remote::RemoteHeadKind;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, TopicIdPartition, TopicPartition};
use smallvec::SmallVec;

use super::disks::Disk;
use super::{BrokerUsage, DiskUsage, Freedom, PlanFacts, PlannedMove, ReplicaUsage};
use crate::balance::Goal;
use crate::{BrokerRegistration, Image, PartitionRegistration, Topic};

/// Reported replica sizes are capped at this, so that no sum overflows.
const REPLICA_BYTES_MAX: u64 = 1 << 43;

/// A broker in the planner's model. It need not be registered.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub id: BrokerId,
    /// An index that identifies the broker's rack, if it has one.
    pub rack: Option<usize>,
    pub is_active: bool,
    /// True if the broker may receive replicas that have to move anyway.
    pub may_take: bool,
    /// True if the broker may receive any replica, and has a fair share of the cluster's data. Implies `may_take`.
    pub is_host: bool,
    /// True if all of the broker's replicas have to move elsewhere.
    pub is_vacated: bool,
    pub is_filling: bool,
    pub seconds_until_full: u64,
    /// Set during a cooldown after the broker was too full. It then receives no replicas for this goal or those of
    /// lower priority.
    pub barred_from: Option<Goal>,
    /// True if a planning step has moved a replica to the broker.
    pub has_gained: bool,
    /// The broker's disks. Empty if it has not reported them.
    pub disks: Vec<Disk>,
    /// How many bytes of further copies may start now within the limit of the broker's disks. `ceiling_room` is the
    /// same for their hard ceiling.
    pub landing_room: i64,
    pub ceiling_room: i64,
    /// The total weight (capped size) of the broker's replicas. `share` is its fair share of the cluster's weight.
    pub weight: i64,
    pub share: i64,
    pub replicas: i64,
    pub leaders: i64,
    /// The broker's number of replicas of the topic in [`Layout::counted`]. `topic_leaders` counts its preferred
    /// leaders of that topic.
    pub topic_replicas: i64,
    pub topic_leaders: i64,
}

impl Node {
    pub fn excess(&self) -> i64 {
        self.weight - self.share
    }

    /// Returns true if the broker may receive replicas for `goal`, which must not be [`Goal::Replicas`].
    pub fn admits(&self, goal: Goal) -> bool {
        self.is_host && self.barred_from.is_none_or(|first| goal < first)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotState {
    /// In sync, or new.
    Sound,
    /// Out of sync or on an inactive broker, and expected to catch up.
    Lagging,
    Lost,
}

/// One position in a partition's replica list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub node: usize,
    pub disk: Option<usize>,
    pub state: SlotState,
}

pub(super) struct Part<'a> {
    pub at: TopicIdPartition,
    pub span: usize,
    pub registration: &'a PartitionRegistration,
    pub slots: SmallVec<Slot, 3>,
    /// The partition's size in bytes, or `None` if no in-sync replica has reported it.
    pub size: Option<u64>,
    /// The size to plan with: `size` if known, or else the mean of the topic's partitions.
    pub bytes: i64,
    /// The size that counts towards a broker's fair share. It is capped for oversized partitions. It is 0 for tiny or
    /// unmeasured ones, and for all until every host has reported its sizes.
    pub weight: i64,
    pub freedom: Freedom,
    /// True if the partition is being reassigned. It is cleared once the steps that may start now have been planned.
    pub is_busy: bool,
    /// True if the partition has a leader with data that a new replica could copy.
    pub has_source: bool,
    /// The highest-priority goal of the steps planned for the partition, or `None` if there are none.
    pub goal: Option<Goal>,
}

impl Part<'_> {
    /// Returns true if the partition may move for any goal, provided that the states of its replicas allow it.
    pub fn is_unheld(&self) -> bool {
        self.freedom == Freedom::Any && !self.is_busy && self.has_source
    }

    /// Whether any of its replicas may move for any goal.
    pub fn is_free(&self) -> bool {
        self.is_unheld() && self.slots.iter().all(|slot| slot.state == SlotState::Sound)
    }
}

pub(super) struct TopicSpan<'a> {
    pub topic: &'a Topic,
    pub parts: Range<usize>,
    /// The topic's `min.insync.replicas`, or 0 in an operator's plan.
    pub min_in_sync: usize,
}

/// The steps of a plan that may start now.
///
/// Repairs are independent of each other. Any other step relies on all steps before it, so the first step that cannot
/// start blocks all later ones. A repair blocks them too, so that it does not share the replication throttle with other
/// copies. Any copy blocks later changes of the preferred leader.
#[derive(Default)]
pub(super) struct FirstMoves {
    pub moves: Vec<PlannedMove>,
    repairs_left: usize,
    copies_left: usize,
    reorders_left: usize,
}

impl FirstMoves {
    pub fn up_to(repairs_left: usize, copies_left: usize, reorders_left: usize) -> Self {
        Self { moves: Vec::new(), repairs_left, copies_left, reorders_left }
    }

    pub fn close(&mut self) {
        self.repairs_left = 0;
        self.copies_left = 0;
        self.reorders_left = 0;
    }

    fn admits(&mut self, goal: Goal, is_copy: bool, can_begin: bool) -> bool {
        let left = match goal {
            Goal::Replicas => &mut self.repairs_left,
            _ if is_copy => &mut self.copies_left,
            _ => &mut self.reorders_left,
        };
        let is_admitted = can_begin && *left > 0;
        *left -= usize::from(is_admitted);
        if !is_admitted || goal == Goal::Replicas {
            self.copies_left = 0;
        }
        if is_copy || !is_admitted {
            self.reorders_left = 0;
        }
        is_admitted
    }
}

/// The planner's working model of all brokers, disks and partitions, as they will be after the running and planned
/// moves.
pub struct Layout<'a> {
    pub(super) image: &'a Image,
    pub(super) facts: &'a PlanFacts,
    pub(super) nodes: Vec<Node>,
    node_of: BTreeMap<BrokerId, usize>,
    pub(super) topics: Vec<TopicSpan<'a>>,
    /// All partitions, ordered by topic ID and index.
    pub(super) parts: Vec<Part<'a>>,
    /// The indexes of all partitions, with the heaviest topic first. Within a topic, this list has the heaviest
    /// partition first, and `lightest_first` the lightest.
    pub(super) heaviest_first: Arc<[usize]>,
    pub(super) lightest_first: Arc<[usize]>,
    /// The topic that the nodes' `topic_replicas` and `topic_leaders` currently describe.
    counted: Option<usize>,
    /// True if an operator has demanded the moves for [`Goal::Replicas`], so that they may use a broker without room if
    /// there is no other.
    pub(super) is_demand: bool,
    /// True in an operator's plan if all reported disks are nearly full even without their replicas, as on a
    /// developer's machine, or if none is reported. The plan then spreads small partitions anyway.
    pub(super) is_crowded: bool,
    /// Brokers whose excess bytes differ by no more than this count as equally full.
    pub(super) tolerance: i64,
    pub(super) first: FirstMoves,
    pub(super) steps: usize,
}

type Reports<'a> = Peekable<std::collections::btree_map::Iter<'a, TopicIdPartition, ReplicaUsage>>;

impl<'a> Layout<'a> {
    /// The layout in which a decommission chooses its targets.
    pub fn for_decommission(image: &'a Image, facts: &'a PlanFacts) -> Self {
        let mut layout = Self { is_demand: true, ..Self::of(image, facts) };
        layout.weigh();
        layout
    }

    pub fn of(image: &'a Image, facts: &'a PlanFacts) -> Self {
        Self::with_nodes(image, facts, |_, _| {})
    }

    /// Creates the layout for an operator's plan. If `named` is not empty, replicas may be placed only on those
    /// brokers.
    pub(super) fn for_operator(image: &'a Image, facts: &'a PlanFacts, named: &[BrokerId], is_demand: bool) -> Self {
        let mut layout = Self::with_nodes(image, facts, |node, broker| {
            if named.is_empty() {
                node.is_vacated |= broker.decommissioning;
            } else {
                node.is_vacated = !named.contains(&node.id);
                node.may_take = !node.is_vacated && !is_closed(image, facts, node.id);
                node.barred_from = None;
            }
        });

        let is_crowded = |usage: &BrokerUsage| {
            let own = usage.replicas.values().fold(0, |sum, replica| replica.bytes.saturating_add(sum));
            let without =
                |disk: &DiskUsage| DiskUsage { free_bytes: disk.free_bytes.saturating_add(own), ..disk.clone() };
            usage.disks.iter().all(|disk| without(disk).is_near(facts.config.disk_percent))
        };
        layout.is_crowded = facts.usage.values().all(|usage| is_crowded(usage));
        layout.is_demand = is_demand;
        layout
    }

    fn with_nodes(image: &'a Image, facts: &'a PlanFacts, adjust: impl Fn(&mut Node, &BrokerRegistration)) -> Self {
        let filling = facts.filling();
        let racks: BTreeMap<&str, usize> = image.brokers().filter_map(|one| one.rack.as_deref()).zip(0..).collect();

        let mut nodes = Vec::new();
        for broker in image.brokers() {
            let id = broker.id;
            let disks = facts.usage.get(&id).into_iter().flat_map(|usage| &usage.disks);
            let is_leaving = broker.decommissioning || image.is_emptied(id);
            let mut node = Node {
                id,
                rack: broker.rack.as_deref().and_then(|rack| racks.get(rack).copied()),
                is_active: broker.is_active(),
                may_take: broker.is_active() && !is_leaving && !is_closed(image, facts, id),
                is_vacated: facts.lost.contains(&id),
                is_filling: filling.contains(&id),
                seconds_until_full: facts.seconds_until_full(id),
                barred_from: facts.relieved.get(&id).map(|relief| relief.barred_from()),
                disks: disks.map(|disk| Disk::of(disk, facts.config.disk_percent)).collect(),
                ..Node::default()
            };
            adjust(&mut node, broker);
            node.is_host = node.may_take && node.is_active;
            nodes.push(node);
        }

        let mut layout = Self {
            image,
            facts,
            node_of: nodes.iter().enumerate().map(|(index, node)| (node.id, index)).collect(),
            nodes,
            topics: Vec::with_capacity(image.topic_count()),
            parts: Vec::with_capacity(image.partition_count()),
            heaviest_first: Arc::default(),
            lightest_first: Arc::default(),
            counted: None,
            is_demand: false,
            is_crowded: false,
            tolerance: 0,
            first: FirstMoves::default(),
            steps: 0,
        };
        layout.add_topics();
        layout
    }

    /// Adds all topics and partitions to the layout. Usage reports are sorted like the partitions, so each broker's
    /// report is read in a single pass.
    fn add_topics(&mut self) {
        let image = self.image;
        let facts = self.facts;
        let of_node = |node: &Node| facts.usage.get(&node.id).map(|usage| usage.replicas.iter().peekable());
        let mut reports: Vec<Option<Reports<'a>>> = self.nodes.iter().map(of_node).collect();
        for topic in image.topics() {
            let start = self.parts.len();
            for (index, registration) in topic.partitions() {
                self.add_part(TopicIdPartition { topic_id: topic.id, partition: index }, registration, &mut reports);
            }

            let parts = &mut self.parts[start..];
            let known = parts.iter().filter(|part| part.size.is_some()).count().max(1) as i64;
            let mean = parts.iter().map(|part| part.bytes).sum::<i64>() / known;
            parts.iter_mut().filter(|part| part.size.is_none()).for_each(|part| part.bytes = mean);
            self.topics.push(TopicSpan { topic, parts: start..self.parts.len(), min_in_sync: 0 });
        }

        for (node, rest) in self.nodes.iter_mut().zip(reports) {
            rest.into_iter().flatten().for_each(|(_, replica)| note_leaving(node, replica));
            node.landing_room += node.least_landing_room(|disk| disk.limit);
            node.ceiling_room += node.least_landing_room(|disk| disk.ceiling);
        }
    }

    fn add_part(
        &mut self,
        at: TopicIdPartition,
        registration: &'a PartitionRegistration,
        reports: &mut [Option<Reports<'a>>],
    ) {
        let uncounted = if active(Bug::MovesUnderWayUncounted) { &registration.adding } else { &registration.removing };
        let mut members = SmallVec::<(usize, Option<ReplicaUsage>), 4>::new();
        let mut size = None;
        for id in &registration.replicas {
            let node = self.node(*id);
            let report =
                reports.get_mut(node).and_then(|reports| read_on(reports.as_mut()?, at, &mut self.nodes[node]));
            if registration.isr.contains(id) {
                size = size.max(report.map(|report| report.bytes.min(REPLICA_BYTES_MAX)));
            }
            if uncounted.contains(id) {
                report.iter().for_each(|report| note_leaving(&mut self.nodes[node], report));
            } else {
                members.push((node, report));
            }
        }

        let bytes = size.unwrap_or(0) as i64;
        let mut slots = SmallVec::<Slot, 3>::new();
        for (index, report) in members {
            let state = self.state_of(index, at, registration);
            let is_unreachable = state == SlotState::Lost && self.has_failed_disk(self.nodes[index].id, registration);
            let node = &mut self.nodes[index];
            let disk = match report {
                _ if is_unreachable && !node.is_vacated => None,
                Some(report) => Some(report.disk).filter(|disk| *disk < node.disks.len()),
                None => node.roomiest(),
            };
            if let Some(disk) = disk {
                // A replica that catches up will have the whole size.
                node.disks[disk].used += (bytes - report.map_or(0, |report| bytes_of(&report))).max(0);
                node.disks[disk].replicas += 1;
            }
            if report.is_none() && node.disks.len() > 1 && registration.adding.contains(&node.id) {
                // It is not yet known which disk this new replica is on.
                node.landing_room -= bytes;
                node.ceiling_room -= bytes;
            }
            node.replicas += 1;
            node.leaders += i64::from(slots.is_empty());
            slots.push(Slot { node: index, disk, state });
        }

        let is_refilled = registration.remote.as_ref().is_some_and(|head| head.kind == RemoteHeadKind::Refill);
        self.parts.push(Part {
            at,
            span: self.topics.len(),
            registration,
            slots,
            size,
            bytes,
            weight: 0,
            freedom: Freedom::Any,
            is_busy: registration.is_reassigning(),
            has_source: registration.has_leader() && !is_refilled,
            goal: None,
        });
    }

    fn state_of(&self, node: usize, at: TopicIdPartition, partition: &PartitionRegistration) -> SlotState {
        let Node { id, is_active, is_vacated, .. } = self.nodes[node];
        if is_vacated {
            SlotState::Lost
        } else if is_active && partition.isr.contains(&id) {
            SlotState::Sound
        } else if is_active && self.has_lost_replica(id, at, partition) {
            SlotState::Lost
        } else if is_active && partition.adding.contains(&id) {
            SlotState::Sound
        } else {
            SlotState::Lagging
        }
    }

    /// Whether the replica is lost although its broker serves.
    fn has_lost_replica(&self, id: BrokerId, at: TopicIdPartition, partition: &PartitionRegistration) -> bool {
        self.has_failed_disk(id, partition) || self.facts.stalled.contains(&(at, id))
    }

    fn has_failed_disk(&self, id: BrokerId, partition: &PartitionRegistration) -> bool {
        let is_online = |directory| self.image.broker(id).is_none_or(|broker| broker.has_online_directory(directory));
        partition.directory(id).is_some_and(|directory| !is_online(directory))
    }

    /// Returns the index of the broker's node. Adds a node first if the broker is not registered.
    pub(super) fn node(&mut self, id: BrokerId) -> usize {
        *self.node_of.entry(id).or_insert_with(|| {
            self.nodes.push(Node { id, is_vacated: !self.facts.awaits_unregistered, ..Node::default() });
            self.nodes.len() - 1
        })
    }

    /// Recomputes each node's `topic_replicas` and `topic_leaders` for this topic.
    pub(super) fn count_topic(&mut self, span: usize) {
        if self.counted == Some(span) {
            return;
        }
        for (span, change) in self.counted.replace(span).map(|former| (former, -1)).into_iter().chain([(span, 1)]) {
            for part in &self.parts[self.topics[span].parts.clone()] {
                for (position, slot) in part.slots.iter().enumerate() {
                    self.nodes[slot.node].topic_replicas += change;
                    self.nodes[slot.node].topic_leaders += if position == 0 { change } else { 0 };
                }
            }
        }
    }

    /// Applies `change` to a partition's replica list, and updates the nodes' weights and counts, but not their disks.
    pub(super) fn edit(&mut self, part: usize, goal: Goal, change: impl FnOnce(&mut SmallVec<Slot, 3>)) {
        self.count_topic(self.parts[part].span);
        self.count_part(part, -1);
        change(&mut self.parts[part].slots);
        self.count_part(part, 1);
        let part = &mut self.parts[part];
        part.goal = Some(part.goal.map_or(goal, |earlier| earlier.min(goal)));
        self.steps += 1;
    }

    fn count_part(&mut self, part: usize, change: i64) {
        let part = &self.parts[part];
        for (position, slot) in part.slots.iter().enumerate() {
            let node = &mut self.nodes[slot.node];
            let as_leader = if position == 0 { change } else { 0 };
            node.weight += change * part.weight;
            node.replicas += change;
            node.topic_replicas += change;
            node.leaders += as_leader;
            node.topic_leaders += as_leader;
        }
    }

    /// Takes a replica's bytes off its disk.
    pub(super) fn release(&mut self, part: usize, position: usize) {
        let Part { slots, size, .. } = &self.parts[part];
        if let Slot { node, disk: Some(disk), .. } = slots[position] {
            let disk = &mut self.nodes[node].disks[disk];
            disk.used -= size.unwrap_or(0) as i64;
            disk.leaving += size.unwrap_or(0) as i64;
            disk.is_changed = true;
        }
    }

    /// Moves the replica at `position` to `node`. Returns true if the target has the space now, without waiting for
    /// other moves to finish.
    pub(super) fn shift(&mut self, part: usize, position: usize, node: usize, goal: Goal) -> bool {
        self.release(part, position);
        self.nodes[node].has_gained = true;
        let disk = self.nodes[node].roomiest();
        self.edit(part, goal, |slots| slots[position] = Slot { node, disk, state: SlotState::Sound });
        let Some(disk) = disk else { return true };
        let node = &mut self.nodes[node];
        node.disks[disk].receive(self.parts[part].bytes);
        node.landing_room -= self.parts[part].bytes;
        node.ceiling_room -= self.parts[part].bytes;
        node.landing_room >= 0
    }

    /// Moves one replica as a complete planning step, and adds it to the moves that start now if possible.
    pub(super) fn step(&mut self, part: usize, position: usize, node: usize, goal: Goal) {
        let is_first_step = self.parts[part].goal.is_none();
        let has_room = self.shift(part, position, node, goal);
        self.offer(part, goal, true, is_first_step && has_room);
    }

    /// Adds the partition's change to the moves that start now, if the round's limits allow it.
    pub(super) fn offer(&mut self, part: usize, goal: Goal, is_copy: bool, can_begin: bool) {
        if self.first.admits(goal, is_copy, can_begin) {
            let planned = self.move_of(part);
            self.first.moves.extend(planned);
        }
    }

    /// Returns how many of the partition's other replicas, excluding the one at `position` and lost ones, are in the
    /// rack of `node`. A move never reduces rack fault tolerance if this count is no higher for its target than for its
    /// source.
    pub(super) fn rack_mates(&self, part: usize, position: usize, node: usize) -> usize {
        let Some(rack) = self.nodes[node].rack else { return 0 };
        let is_beside = |(other, slot): &(usize, &Slot)| {
            *other != position && slot.state != SlotState::Lost && self.nodes[slot.node].rack == Some(rack)
        };
        self.parts[part].slots.iter().enumerate().filter(is_beside).count()
    }

    /// Returns true if the broker can receive a replica of the partition. It must not have one already, nor have lost
    /// one, because it would not create that replica again.
    pub(super) fn is_new_to(&self, part: usize, node: usize) -> bool {
        let Part { at, slots, registration, goal, .. } = &self.parts[part];
        let has_lost_it =
            *goal == Some(Goal::Replicas) && self.has_lost_replica(self.nodes[node].id, *at, registration);
        !has_lost_it && slots.iter().all(|slot| slot.node != node)
    }

    pub(super) fn part_at(&self, at: TopicIdPartition) -> Option<usize> {
        self.parts.binary_search_by_key(&at, |part| part.at).ok()
    }

    pub(super) fn name_of(&self, part: usize) -> TopicPartition {
        let Part { span, at, .. } = &self.parts[part];
        TopicPartition::new(&*self.topics[*span].topic.name, at.partition.0)
    }

    pub(super) fn target_of(&self, part: usize) -> Vec<BrokerId> {
        self.parts[part].slots.iter().map(|slot| self.nodes[slot.node].id).collect()
    }

    fn move_of(&self, index: usize) -> Option<PlannedMove> {
        let part = &self.parts[index];
        let goal = part.goal?;
        let current = part.registration.target_replicas().to_vec();
        let target = self.target_of(index);
        let partition = self.name_of(index);
        let planned = PlannedMove { at: part.at, partition, current, target, goal, replica_bytes: part.size };
        (planned.target != planned.current).then_some(planned)
    }

    pub(super) fn moves(&self) -> Vec<PlannedMove> {
        let mut moves: Vec<PlannedMove> = (0..self.parts.len()).filter_map(|part| self.move_of(part)).collect();
        moves.sort_by(|a, b| a.partition.topic.cmp(&b.partition.topic));
        moves
    }
}

/// Whether the broker is in maintenance or cordoned, and so closed to new replicas.
fn is_closed(image: &Image, facts: &PlanFacts, id: BrokerId) -> bool {
    facts.resting.contains(&id) || facts.is_cordoned(image, id)
}

fn bytes_of(replica: &ReplicaUsage) -> i64 {
    replica.bytes.min(REPLICA_BYTES_MAX) as i64
}

/// Advances a broker's report to partition `at`, and returns its entry if there is one. The entries skipped on the way
/// are replicas that the broker is no longer assigned, and are counted as leaving.
fn read_on(reports: &mut Reports<'_>, at: TopicIdPartition, node: &mut Node) -> Option<ReplicaUsage> {
    while let Some((reported, replica)) = reports.next_if(|(reported, _)| **reported <= at) {
        if *reported == at {
            return Some(*replica);
        }
        note_leaving(node, replica);
    }
    None
}

fn note_leaving(node: &mut Node, replica: &ReplicaUsage) {
    if let Some(disk) = node.disks.get_mut(replica.disk) {
        disk.used -= bytes_of(replica);
        disk.leaving += bytes_of(replica);
    }
}
