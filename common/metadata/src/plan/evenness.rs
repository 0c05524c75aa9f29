//! The steps for the last two goals: equally full brokers, and evenly spread topics.
//!
//! Each host has a *share* of the bytes, by the size of its disks. Its *excess* is what it has above that. Two hosts are equally full
//! if their excesses differ by at most the *tolerance*: a tenth of the mean, or `odradek.balance.floor.bytes`.
//!
//! The steps end, because each lowers the first of these sums that it changes, taken over all hosts:
//! 1. the squares of the distances by which excesses lie beyond a quarter of the tolerance
//! 2. the squares of each topic's numbers of replicas
//! 3. the squares of the numbers of all replicas
//!
//! Sizes drift. A step for the spread therefore stays well within the tolerance, and one for bytes must close much of its gap.

use super::layout::{Layout, Node};
use crate::balance::Goal;

/// A partition below this part of the floor has no weight, so that small topics are spread whatever the bytes are.
const WEIGHTLESS_PER_FLOOR: u64 = 256;
/// The passes that find the weight of oversized partitions.
const CAP_PASSES: usize = 16;

/// A kind of step, in the order in which they are tried. The first ones serve both goals with one copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StepRule {
    /// To a host with at least two fewer replicas of the topic.
    Topic,
    /// To a much emptier host with fewer replicas of the topic. Neither passes its share by much.
    BytesAndTopic,
    /// The same, whatever the numbers are.
    Bytes,
    /// To a much emptier host, past a share if need be.
    CoarseBytes,
    /// To a host with far fewer replicas of all topics.
    Count,
}

/// The least values among the hosts with room. A replica whose host is close to them cannot move.
#[derive(Clone, Copy)]
struct LeastLoad {
    excess: i64,
    replicas: i64,
    topic_replicas: i64,
    /// Hosts whose numbers of replicas differ by no more are even.
    count_tolerance: i64,
}

impl Layout<'_> {
    /// Gives each partition its weight. None weighs more than a share, so that the others are balanced around an oversized one.
    pub(super) fn weigh(&mut self) {
        let is_measured = self.nodes.iter().all(|node| !node.is_host || self.facts.has_sizes(node.id));
        let weightless = self.facts.config.floor_bytes / WEIGHTLESS_PER_FLOOR;
        for part in &mut self.parts {
            part.weight = if is_measured && part.size >= Some(weightless) { part.bytes } else { 0 };
        }
        let capacities = self.capacities();
        let largest = capacities.iter().copied().max().unwrap_or(0);
        let all = capacities.iter().sum::<i128>().max(1);
        for _ in 0..CAP_PASSES {
            let total: i64 = self.parts.iter().map(|part| part.weight * part.slots.len() as i64).sum();
            let cap = (i128::from(total) * largest / all) as i64 + 1;
            if self.parts.iter().all(|part| part.weight <= cap) {
                break;
            }
            self.parts.iter_mut().for_each(|part| part.weight = part.weight.min(cap));
        }
        for part in &self.parts {
            part.slots.iter().for_each(|slot| self.nodes[slot.node].weight += part.weight);
        }
        // The hosts are about to get what the others lose.
        self.share_out(self.nodes.iter().map(|node| node.weight).sum());
    }

    /// By node. Hosts are alike unless all have reported their disks.
    fn capacities(&self) -> Vec<i128> {
        let is_known = self.nodes.iter().all(|node| !node.is_host || !node.disks.is_empty());
        let open = |node: &Node<'_>| -> i128 {
            node.disks.iter().filter(|disk| !disk.is_cordoned).map(|disk| i128::from(disk.total)).sum()
        };
        let capacity = |node: &Node<'_>| if is_known { open(node).max(1) } else { 1 };
        self.nodes.iter().map(|node| if node.is_host { capacity(node) } else { 0 }).collect()
    }

    fn share_out(&mut self, total: i64) {
        let capacities = self.capacities();
        let all = capacities.iter().sum::<i128>().max(1);
        for (node, capacity) in self.nodes.iter_mut().zip(capacities) {
            node.share = (i128::from(total) * capacity / all) as i64;
        }
        let floor = i64::try_from(self.facts.config.floor_bytes).unwrap_or(i64::MAX);
        self.tolerance = (self.mean_weight() / 10).max(floor);
    }

    pub(super) fn mean_weight(&self) -> i64 {
        let hosts = self.nodes.iter().filter(|node| node.is_host);
        hosts.clone().map(|node| node.weight).sum::<i64>() / hosts.count().max(1) as i64
    }

    /// The difference between the fullest host and the emptiest.
    pub(super) fn gap(&self) -> i64 {
        let excesses = self.nodes.iter().filter(|node| node.is_host).map(Node::excess);
        excesses.clone().max().unwrap_or(0) - excesses.min().unwrap_or(0)
    }

    /// [`Goal::Bytes`], and the replicas of [`Goal::Spread`].
    pub(super) fn even_out(&mut self) {
        self.share_out(self.nodes.iter().filter(|node| node.is_host).map(|node| node.weight).sum());
        let heaviest_first = self.by_weight();
        let mut lightest_first = heaviest_first.clone();
        for of_topic in lightest_first.chunk_by_mut(|a, b| self.parts[*a].span == self.parts[*b].span) {
            of_topic.sort_by_key(|part| self.parts[*part].weight);
        }
        use StepRule::*;
        for rule in [Topic, BytesAndTopic, Bytes, CoarseBytes, Count] {
            loop {
                // Large copies are worth their bytes only while these are needed elsewhere.
                let needs_bytes = !matches!(rule, CoarseBytes | Count) && self.gap() > self.mean_weight() / 10;
                if !self.sweep(rule, if needs_bytes { &heaviest_first } else { &lightest_first }) {
                    break;
                }
            }
        }
    }

    /// Takes at most one step for each partition. Returns whether it has taken any.
    fn sweep(&mut self, rule: StepRule, order: &[usize]) -> bool {
        let before = self.steps;
        let mut least = self.least_load();
        let mut span = None;
        for part in order.iter().copied() {
            if !self.parts[part].is_free() {
                continue;
            }
            let own_span = self.parts[part].span;
            if rule == StepRule::Topic && span.replace(own_span) != Some(own_span) && self.has_siblings(part) {
                self.count_topic(own_span);
                least = self.least_load();
            }
            if let Some((position, node)) = self.best_step(part, rule, least) {
                let gap = self.nodes[self.parts[part].slots[position].node].excess() - self.nodes[node].excess();
                let is_for_bytes = self.parts[part].weight > 0 && gap > self.tolerance;
                self.step(part, position, node, if is_for_bytes { Goal::Bytes } else { Goal::Spread });
                least = self.least_load();
            }
        }
        self.steps > before
    }

    fn has_siblings(&self, part: usize) -> bool {
        self.topics[self.parts[part].span].parts.len() > 1
    }

    fn least_load(&self) -> LeastLoad {
        const NONE: i64 = i64::MAX / 2;
        let mut least = LeastLoad { excess: NONE, replicas: NONE, topic_replicas: NONE, count_tolerance: 1 };
        let mut hosts = 0;
        let mut replicas = 0;
        for node in self.nodes.iter().filter(|node| node.is_host) {
            hosts += 1;
            replicas += node.replicas;
            if self.is_crowded || node.has_ample_room(0) {
                least.excess = least.excess.min(node.excess());
                least.replicas = least.replicas.min(node.replicas);
                least.topic_replicas = least.topic_replicas.min(node.topic_replicas);
            }
        }
        LeastLoad { count_tolerance: (replicas / (10 * hosts).max(1)).max(1), ..least }
    }

    /// The position of the replica to move, and its target.
    fn best_step(&mut self, part: usize, rule: StepRule, least: LeastLoad) -> Option<(usize, usize)> {
        let weight = self.parts[part].weight;
        let bytes = self.parts[part].bytes;
        let mut best = None;
        for position in 0..self.parts[part].slots.len() {
            let source = self.parts[part].slots[position].node;
            let from = &self.nodes[source];
            let may_give = match rule {
                StepRule::Topic => self.has_siblings(part) && from.topic_replicas > least.topic_replicas + 1,
                StepRule::Count => from.replicas - least.replicas > least.count_tolerance,
                _ => weight > 0 && from.excess() - least.excess > self.tolerance,
            };
            if !from.is_host || !may_give {
                continue;
            }
            self.count_topic(self.parts[part].span);
            let from = &self.nodes[source];
            let shared_before = self.shares_rack(part, position, source);
            for (target, to) in self.nodes.iter().enumerate() {
                if !to.is_host || !self.improves(rule, from, to, weight, least) {
                    continue;
                }
                let gains = (
                    to.topic_replicas - from.topic_replicas,
                    weight.signum() * (to.excess() - from.excess()),
                    to.replicas - from.replicas,
                );
                let candidate = Some((gains, from.topic_leaders * -i64::from(position == 0), position, target));
                if (best.is_none() || candidate < best)
                    && self.is_new_to(part, target)
                    && (shared_before || !self.shares_rack(part, position, target))
                    && (self.is_crowded && weight == 0 || to.has_ample_room(bytes))
                {
                    best = candidate;
                }
            }
        }
        best.map(|(_, _, position, target)| (position, target))
    }

    fn improves(&self, rule: StepRule, from: &Node<'_>, to: &Node<'_>, weight: i64, least: LeastLoad) -> bool {
        let gap = from.excess() - to.excess();
        let slack = self.tolerance / 4;
        let keeps_shares = to.excess() + weight <= slack && from.excess() - weight >= -slack;
        // Racks or room may keep a group of hosts above or below their shares for good.
        let levels_group = 2 * weight <= gap && (from.excess() < 0 || to.excess() > 0);
        let keeps_bytes = weight == 0 || keeps_shares || levels_group;
        let fewer = from.topic_replicas - to.topic_replicas;
        match rule {
            StepRule::Topic => fewer > 1 && keeps_bytes,
            StepRule::BytesAndTopic => gap > self.tolerance && fewer > 0 && keeps_shares,
            StepRule::Bytes => gap > self.tolerance && keeps_shares,
            StepRule::CoarseBytes => gap > self.tolerance && 3 * weight <= 2 * gap,
            StepRule::Count => fewer > 0 && from.replicas - to.replicas > least.count_tolerance && keeps_bytes,
        }
    }

    /// The preferred leaders of [`Goal::Spread`]. Another order of the replicas copies nothing.
    pub(super) fn even_leaders(&mut self) {
        let order = self.by_weight();
        loop {
            let before = self.steps;
            for part in order.iter().copied() {
                if !self.parts[part].is_free() {
                    continue;
                }
                self.count_topic(self.parts[part].span);
                if let Some(position) = self.better_leader(part) {
                    let is_first_step = self.parts[part].goal.is_none();
                    self.edit(part, Goal::Spread, |slots| slots.swap(0, position));
                    self.offer(part, Goal::Spread, false, is_first_step);
                }
            }
            if self.steps == before {
                return;
            }
        }
    }

    fn better_leader(&self, part: usize) -> Option<usize> {
        let slots = &self.parts[part].slots;
        let node = |position: usize| &self.nodes[slots[position].node];
        let hosts = (1..slots.len()).filter(|position| node(*position).is_host);
        let best = hosts.min_by_key(|position| (node(*position).topic_leaders, node(*position).leaders))?;
        let fewer = node(0).topic_leaders - node(best).topic_leaders;
        let is_better = fewer > 1 || fewer == 1 && node(0).leaders > node(best).leaders + 1;
        (node(0).is_host && is_better).then_some(best)
    }
}
