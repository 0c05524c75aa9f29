//! The planning steps for the three highest-priority goals: replacing lost replicas, spreading replicas over racks, and
//! relieving full disks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use odradek_common::{BrokerId, TopicIdPartition};

use super::Freedom;
use super::layout::{Layout, Node, Slot, SlotState};
use crate::balance::Goal;

impl Layout<'_> {
    /// Replaces the replica on `leaving` at the same position, and returns the new replica list. Returns `None` if no
    /// broker may take it. This is for forecasts, so it accepts a broker with too little disk space if there is no
    /// other.
    pub fn replace(&mut self, at: TopicIdPartition, leaving: BrokerId) -> Option<Vec<BrokerId>> {
        self.replace_if(at, leaving, |_, _| true)
    }

    /// Like [`Layout::replace`], but for a move that starts now, so it also returns `None` while the best broker lacks
    /// the space.
    pub fn begin_replacement(&mut self, at: TopicIdPartition, leaving: BrokerId) -> Option<Vec<BrokerId>> {
        self.replace_if(at, leaving, |node, bytes| bytes == 0 || bytes <= node.ceiling_room)
    }

    /// Adds one replica at the end, and returns the new replica list. Returns `None` if no broker may take it, or while
    /// the best one lacks the space.
    pub fn begin_addition(&mut self, at: TopicIdPartition) -> Option<Vec<BrokerId>> {
        let part = self.part_at(at)?;
        self.resize(part, self.parts[part].slots.len() + 1);
        self.begin_replacement(at, BrokerId::NONE)
    }

    fn replace_if(
        &mut self,
        at: TopicIdPartition,
        leaving: BrokerId,
        fits: fn(&Node, i64) -> bool,
    ) -> Option<Vec<BrokerId>> {
        let part = self.part_at(at)?;
        let position = self.parts[part].slots.iter().position(|slot| self.nodes[slot.node].id == leaving)?;
        let node = self.best_target(part, position, |_, _| true)?;
        if !fits(&self.nodes[node], self.parts[part].bytes) {
            return None;
        }
        self.shift(part, position, node, Goal::Replicas);
        Some(self.target_of(part))
    }

    /// Changes a partition's number of replicas. New positions are marked as lost, so that the repair step assigns
    /// brokers to them.
    pub(super) fn resize(&mut self, part: usize, wanted: usize) {
        while self.parts[part].slots.len() > wanted {
            let slots = &self.parts[part].slots;
            let dispensable = |position: &usize| {
                let Slot { node, state, .. } = slots[*position];
                (state == SlotState::Lost, state == SlotState::Lagging, self.rack_mates(part, *position, node))
            };
            let position = (0..slots.len()).max_by_key(dispensable).unwrap_or(0);
            self.release(part, position);
            self.edit(part, Goal::Replicas, |slots| _ = slots.remove(position));
        }
        while self.parts[part].slots.len() < wanted {
            let node = self.node(BrokerId::NONE);
            self.edit(part, Goal::Replicas, |slots| slots.push(Slot { node, disk: None, state: SlotState::Lost }));
        }
    }

    /// Returns the best broker to receive the replica at `position`, among those that `allowed` accepts. `allowed` is
    /// also given the number of the partition's other replicas in that broker's rack.
    fn best_target(&mut self, part: usize, position: usize, allowed: impl Fn(&Node, usize) -> bool) -> Option<usize> {
        self.count_topic(self.parts[part].span);
        let bytes = self.parts[part].bytes;
        let weight = self.parts[part].weight;
        let rank = |(index, node): (usize, &Node)| {
            if !node.may_take || !self.is_new_to(part, index) {
                return None;
            }
            let mates = self.rack_mates(part, position, index);
            let danger = (!node.can_hold(bytes), !node.is_host, mates);
            let harm = (danger, !node.has_room(bytes), node.is_filling, node.barred_from.is_some());
            let is_over = weight > 0 && node.excess() + weight > self.tolerance / 4;
            let leaders = if position == 0 { node.leaders } else { 0 };
            let load = (is_over, node.topic_replicas, weight.signum() * node.excess(), node.replicas, leaders);
            allowed(node, mates).then_some((harm, load, index))
        };
        self.nodes.iter().enumerate().filter_map(rank).min().map(|(_, _, index)| index)
    }

    /// Replaces lost replicas ([`Goal::Replicas`]), starting with the partitions that have the smallest ISR.
    pub(super) fn replace_lost(&mut self) {
        let is_due = |part: &usize| {
            let part = &self.parts[*part];
            let may_move = part.freedom != Freedom::None && !part.is_busy && (part.has_source || self.is_demand);
            may_move && part.slots.iter().any(|slot| slot.state == SlotState::Lost)
        };
        let mut due: Vec<usize> = (0..self.parts.len()).filter(is_due).collect();
        due.sort_by_key(|part| self.parts[*part].registration.isr.len());

        for part in due {
            let before = self.steps;
            let is_first_step = self.parts[part].goal.is_none();
            let bytes = self.parts[part].bytes;
            let is_demand = self.is_demand;
            let mut has_room = true;
            for position in self.replaceable(part) {
                if let Some(node) = self.best_target(part, position, |node, _| is_demand || node.has_room(bytes)) {
                    has_room &= self.shift(part, position, node, Goal::Replicas);
                }
            }
            if self.steps > before {
                self.offer(part, Goal::Replicas, true, is_first_step && has_room);
            }
        }
    }

    /// Returns the positions of the lost replicas that may be replaced. ELR members come last, and are included only if
    /// enough replicas would be in sync afterwards.
    fn replaceable(&self, index: usize) -> Vec<usize> {
        let part = &self.parts[index];
        let is_eligible = |position: &usize| part.registration.elr.contains(&self.nodes[part.slots[*position].node].id);
        let mut lost = Vec::from_iter((0..part.slots.len()).filter(|at| part.slots[*at].state == SlotState::Lost));
        lost.sort_by_key(is_eligible);
        if lost.last().is_some_and(is_eligible) {
            let targets = self.new_brokers(index).filter(|node| node.has_room(part.bytes)).count();
            if !self.has_enough_with(index, lost.len().min(targets)) {
                lost.retain(|position| !is_eligible(position));
            }
        }
        lost
    }

    /// Returns true if `new` additional replicas would bring the partition up to its `min.insync.replicas`, capped at
    /// its replication factor.
    fn has_enough_with(&self, part: usize, new: usize) -> bool {
        let part = &self.parts[part];
        let sound = part.slots.iter().filter(|slot| slot.state == SlotState::Sound).count();
        sound + new >= self.topics[part.span].min_in_sync.min(part.slots.len())
    }

    /// Returns the brokers that could receive a replica of the partition, ignoring disk space.
    pub(super) fn new_brokers(&self, part: usize) -> impl Iterator<Item = &Node> {
        let is_new = move |(index, node): &(usize, &Node)| node.may_take && self.is_new_to(part, *index);
        self.nodes.iter().enumerate().filter(is_new).map(|(_, node)| node)
    }

    /// Returns the position of a replica in the partition's most crowded rack, if an available broker is in a rack with
    /// at least two fewer of its replicas.
    pub(super) fn crowding_replica(&self, part: usize, racks: &HostsByRack) -> Option<usize> {
        let slots = &self.parts[part].slots;
        let mates = |position: usize| self.rack_mates(part, position, slots[position].node);
        let load = |position: &usize| {
            let node = &self.nodes[slots[*position].node];
            (mates(*position), node.excess(), node.replicas)
        };
        let position = (0..slots.len()).max_by_key(load)?;
        let most = mates(position);
        let is_better = |(rack, hosts): (&usize, &usize)| {
            let own = slots.iter().map(|slot| &self.nodes[slot.node]).filter(|node| node.rack == Some(*rack));
            own.clone().count() < most && own.filter(|node| node.is_host).count() < *hosts
        };
        (most > 0 && racks.iter().any(is_better)).then_some(position)
    }

    /// Spreads each partition's replicas over the racks ([`Goal::Racks`]).
    pub(super) fn spread_over_racks(&mut self) {
        let racks = hosts_by_rack(&self.nodes);
        for part in 0..self.parts.len() {
            while self.parts[part].is_free() {
                let Some(position) = self.crowding_replica(part, &racks) else { break };
                let mates_before = self.rack_mates(part, position, self.parts[part].slots[position].node);
                let bytes = self.parts[part].bytes;
                let needs_room = !self.is_crowded || self.parts[part].weight > 0;
                let is_emptier_rack = |node: &Node, mates: usize| {
                    node.admits(Goal::Racks)
                        && node.rack.is_some()
                        && mates < mates_before
                        && (!needs_room || node.has_room(bytes))
                };
                let Some(node) = self.best_target(part, position, is_emptier_rack) else { break };
                self.step(part, position, node, Goal::Racks);
            }
        }
    }

    /// Moves replicas off disks that are above their limit ([`Goal::Room`]). It first moves the largest replicas that
    /// free no more than is needed, and then the smallest of the rest.
    pub(super) fn relieve_disks(&mut self) {
        if !self.nodes.iter().any(Node::is_overfull) {
            return;
        }

        let mut crowding = Vec::new();
        for (index, part) in self.parts.iter().enumerate().filter(|(_, part)| part.size > Some(0)) {
            let positions =
                (0..part.slots.len()).filter(|at| self.overfill(index, *at) > 0 && self.may_relieve(index, *at));
            crowding.extend(positions.map(|position| (index, position)));
        }
        crowding.sort_by_key(|(part, _)| Reverse(self.parts[*part].bytes));

        let largest_first = crowding.iter().map(|replica| (*replica, true));
        for ((part, position), must_fit) in largest_first.chain(crowding.iter().rev().map(|one| (*one, false))) {
            let bytes = self.parts[part].bytes;
            if self.overfill(part, position) < if must_fit { bytes } else { 1 } {
                continue;
            }

            let mates_before = self.rack_mates(part, position, self.parts[part].slots[position].node);
            let is_roomy = |node: &Node, mates: usize| {
                node.admits(Goal::Room) && node.has_ample_room(bytes) && mates <= mates_before
            };
            if let Some(node) = self.best_target(part, position, is_roomy) {
                self.step(part, position, node, Goal::Room);
            }
        }
    }

    /// Returns true if a replica may be moved off its full disk. A lagging replica may be too, because it cannot catch
    /// up until the disk has space.
    fn may_relieve(&self, index: usize, position: usize) -> bool {
        let part = &self.parts[index];
        let Slot { node, state, .. } = part.slots[position];
        let node = &self.nodes[node];
        let is_needed = part.registration.elr.contains(&node.id) && !self.has_enough_with(index, 1);
        part.is_free() || part.is_unheld() && state == SlotState::Lagging && node.is_active && !is_needed
    }

    /// The bytes by which a replica's disk is above its limit.
    fn overfill(&self, part: usize, position: usize) -> i64 {
        let Slot { node, disk, .. } = self.parts[part].slots[position];
        disk.map_or(0, |disk| self.nodes[node].disks[disk].used - self.nodes[node].disks[disk].limit)
    }
}

/// For each rack, the number of brokers that may receive any replica.
pub(super) type HostsByRack = BTreeMap<usize, usize>;

pub(super) fn hosts_by_rack(nodes: &[Node]) -> HostsByRack {
    let mut racks = HostsByRack::new();
    for rack in nodes.iter().filter(|node| node.is_host).filter_map(|node| node.rack) {
        *racks.entry(rack).or_default() += 1;
    }
    racks
}
