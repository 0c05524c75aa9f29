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

use std::cmp::Reverse;

use super::layout::{Layout, Node, TopicSpan};
use super::usage::FILLING_SECONDS;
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

impl StepRule {
    /// What a step of this kind levels.
    fn load(self, node: &Node) -> i64 {
        match self {
            Self::Topic => node.topic_replicas,
            Self::BytesAndTopic | Self::Bytes | Self::CoarseBytes => node.excess(),
            Self::Count => node.replicas,
        }
    }
}

/// The hosts that may get replicas in a sweep. Only the least loaded ones are looked at, and in an even cluster none.
struct SweepTargets {
    rule: StepRule,
    /// The loads of a step's two hosts differ by more.
    margin: i64,
    /// Loads and nodes, ascending.
    ranked: Vec<(i64, usize)>,
}

impl SweepTargets {
    fn rank(&mut self, nodes: &[Node]) {
        self.ranked.iter_mut().for_each(|(load, node)| *load = self.rule.load(&nodes[*node]));
        self.ranked.sort_by_key(|(load, _)| *load);
    }

    /// The nodes whose loads are far enough below that of `from`.
    fn below(&self, from: &Node) -> &[(i64, usize)] {
        let limit = self.rule.load(from).saturating_sub(self.margin);
        match self.ranked.first() {
            Some((least, _)) if from.is_host && *least < limit => {
                &self.ranked[..self.ranked.partition_point(|(load, _)| *load < limit)]
            }
            _ => &[],
        }
    }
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

    pub(super) fn order_by_weight(&mut self) {
        let weight_of = |part: &usize| self.parts[*part].weight;
        let mut spans: Vec<&TopicSpan<'_>> = self.topics.iter().collect();
        spans.sort_by_cached_key(|span| {
            (Reverse(span.parts.clone().map(|part| weight_of(&part)).sum::<i64>()), span.topic.name.clone())
        });
        let ordered = |sign: i64| {
            let mut order = Vec::with_capacity(self.parts.len());
            for span in &spans {
                let start = order.len();
                order.extend(span.parts.clone());
                order[start..].sort_by_cached_key(|part| sign * weight_of(part));
            }
            order.into()
        };
        (self.heaviest_first, self.lightest_first) = (ordered(-1), ordered(1));
    }

    /// By node. Hosts are alike unless all have reported their disks.
    fn capacities(&self) -> Vec<i128> {
        let is_known = self.nodes.iter().all(|node| !node.is_host || !node.disks.is_empty());
        let open = |node: &Node| -> i128 {
            node.disks.iter().filter(|disk| !disk.is_cordoned).map(|disk| i128::from(disk.total)).sum()
        };
        let capacity = |node: &Node| if is_known { open(node).max(1) } else { 1 };
        self.nodes.iter().map(|node| if node.is_host { capacity(node) } else { 0 }).collect()
    }

    fn share_out(&mut self, total: i64) {
        let capacities = self.capacities();
        let all = capacities.iter().sum::<i128>().max(1);
        for (node, capacity) in self.nodes.iter_mut().zip(capacities) {
            node.share = (i128::from(total) * capacity / all) as i64;
        }
        let floor = i64::try_from(self.facts.config.floor_bytes).unwrap_or(i64::MAX);
        self.tolerance = (self.mean_of_hosts(|node| node.weight) / 10).max(floor);
    }

    pub(super) fn mean_of_hosts(&self, measure: fn(&Node) -> i64) -> i64 {
        let hosts = self.nodes.iter().filter(|node| node.is_host);
        hosts.clone().map(measure).sum::<i64>() / hosts.count().max(1) as i64
    }

    /// The difference between the fullest host and the emptiest.
    pub(super) fn gap(&self) -> i64 {
        let excesses = self.nodes.iter().filter(|node| node.is_host).map(Node::excess);
        excesses.clone().max().unwrap_or(0) - excesses.min().unwrap_or(0)
    }

    /// [`Goal::Bytes`], and the replicas of [`Goal::Spread`].
    pub(super) fn even_out(&mut self) {
        self.share_out(self.nodes.iter().filter(|node| node.is_host).map(|node| node.weight).sum());
        use StepRule::*;
        for rule in [Topic, BytesAndTopic, Bytes, CoarseBytes, Count] {
            loop {
                // Large copies are worth their bytes only while these are needed elsewhere.
                let needs_bytes =
                    !matches!(rule, CoarseBytes | Count) && self.gap() > self.mean_of_hosts(|node| node.weight) / 10;
                let order = if needs_bytes { self.heaviest_first.clone() } else { self.lightest_first.clone() };
                if !self.sweep(rule, &order) {
                    break;
                }
            }
        }
    }

    /// Takes at most one step for each partition. Returns whether it has taken any.
    fn sweep(&mut self, rule: StepRule, order: &[usize]) -> bool {
        let before = self.steps;
        let mut targets = self.targets(rule);
        if rule != StepRule::Topic && self.nodes.iter().all(|node| targets.below(node).is_empty()) {
            return false;
        }
        let mut ranked_span = None;
        for part in order.iter().copied() {
            if rule == StepRule::Topic {
                let span = self.parts[part].span;
                self.count_topic(span);
                if self.parts[part].slots.iter().all(|slot| self.nodes[slot.node].topic_replicas <= targets.margin) {
                    continue;
                }
                if ranked_span.replace(span) != Some(span) {
                    targets.rank(&self.nodes);
                }
            }
            if let Some((position, node)) = self.best_step(part, &targets) {
                let gap = self.nodes[self.parts[part].slots[position].node].excess() - self.nodes[node].excess();
                let is_for_bytes = self.parts[part].weight > 0 && gap > self.tolerance;
                self.step(part, position, node, if is_for_bytes { Goal::Bytes } else { Goal::Spread });
                targets.rank(&self.nodes);
            }
        }
        self.steps > before
    }

    fn targets(&self, rule: StepRule) -> SweepTargets {
        let margin = match rule {
            StepRule::Topic => 1,
            StepRule::BytesAndTopic | StepRule::Bytes | StepRule::CoarseBytes => self.tolerance,
            StepRule::Count => (self.mean_of_hosts(|node| node.replicas) / 10).max(1),
        };
        let takes = |node: &Node| node.admits(Goal::Bytes) && (self.is_crowded || node.has_ample_room(0));
        let ranked = (0..self.nodes.len()).filter(|node| takes(&self.nodes[*node])).map(|node| (0, node)).collect();
        let mut targets = SweepTargets { rule, margin, ranked };
        targets.rank(&self.nodes);
        targets
    }

    /// The position of the replica to move, and its target.
    fn best_step(&mut self, part: usize, targets: &SweepTargets) -> Option<(usize, usize)> {
        let weight = self.parts[part].weight;
        let bytes = self.parts[part].bytes;
        if weight == 0 && !matches!(targets.rule, StepRule::Topic | StepRule::Count) {
            return None;
        }
        let mut best = None;
        for position in 0..self.parts[part].slots.len() {
            let source = self.parts[part].slots[position].node;
            let below = targets.below(&self.nodes[source]);
            if below.is_empty() || !self.parts[part].is_free() {
                continue;
            }
            self.count_topic(self.parts[part].span);
            let from = &self.nodes[source];
            for (_, target) in below.iter().copied() {
                let to = &self.nodes[target];
                if !self.improves(targets.rule, from, to, weight) {
                    continue;
                }
                let gains = (
                    to.topic_replicas - from.topic_replicas,
                    weight.signum() * (to.excess() - from.excess()),
                    to.replicas - from.replicas,
                );
                let candidate = Some((gains, from.topic_leaders * -i64::from(position == 0), position, target));
                let fills_sooner = to.seconds_until_full < from.seconds_until_full.min(FILLING_SECONDS);
                if (best.is_none() || candidate < best)
                    && self.is_new_to(part, target)
                    && self.rack_mates(part, position, target) <= self.rack_mates(part, position, source)
                    && (self.is_crowded && weight == 0 || to.has_ample_room(bytes) && !fills_sooner)
                {
                    best = candidate;
                }
            }
        }
        best.map(|(_, _, position, target)| (position, target))
    }

    /// For two hosts whose loads differ by more than the rule's margin.
    fn improves(&self, rule: StepRule, from: &Node, to: &Node, weight: i64) -> bool {
        let gap = from.excess() - to.excess();
        let slack = self.tolerance / 4;
        let keeps_shares = to.excess() + weight <= slack && from.excess() - weight >= -slack;
        // Racks or room may keep a group of hosts above or below their shares for good.
        let levels_group = 2 * weight <= gap && (from.excess() < 0 || to.excess() > 0);
        let keeps_bytes = weight == 0 || keeps_shares || levels_group;
        let has_fewer = to.topic_replicas < from.topic_replicas;
        match rule {
            StepRule::Topic => keeps_bytes,
            StepRule::BytesAndTopic => has_fewer && keeps_shares,
            StepRule::Bytes => keeps_shares,
            StepRule::CoarseBytes => 3 * weight <= 2 * gap,
            StepRule::Count => has_fewer && keeps_bytes,
        }
    }

    /// The preferred leaders of [`Goal::Spread`]. Another order of the replicas copies nothing.
    pub(super) fn even_leaders(&mut self) {
        let order = self.heaviest_first.clone();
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
