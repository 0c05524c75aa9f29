//! The planner of moves, for `reassign plan`, decommissions, new partitions and the balancer.
//!
//! A plan is a series of steps, each of which moves one replica or changes one preferred leader. A step serves one [`Goal`] and harms
//! none before it. Steps are taken until none is left, so a plan on its own result is empty. Any beginning of the series is an
//! improvement too, and the balancer runs one such beginning after the other.
//!
//! - `usage`: what brokers report of their disks
//! - `layout`: the cluster as it will be after the moves under way, and one step in it
//! - `disks`: the room on its disks, also for the moves and previews of operators
//! - `repair`: the steps for replicas, racks and room; `evenness`: those for bytes and spread
//! - `findings`: what a plan leaves out or cannot reach
//! - `takers`: the brokers for new partitions

mod disks;
mod evenness;
mod findings;
mod layout;
mod repair;
mod takers;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::{ApiError, BrokerId, ErrorCode, TopicIdPartition, TopicPartition};

pub use self::disks::{DiskOutlook, preview_moves};
pub use self::findings::{Finding, FindingKind, exposed_to_one_rack};
pub use self::layout::Layout;
use self::layout::{FirstMoves, SlotState};
pub use self::takers::Takers;
pub use self::usage::{BrokerUsage, DiskUsage, PlanFacts, ReplicaUsage, StalledReplicas, Usage};
use crate::balance::Goal;
use crate::{Image, Topic};

/// The config of a topic that keeps its placement.
const BALANCE_ENABLE: &str = "odradek.balance.enable";

/// What an operator asks of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanRequest {
    /// Empty: all topics.
    pub topics: Vec<String>,
    /// The brokers for their replicas. Empty: every active broker that is not being decommissioned.
    pub brokers: Vec<BrokerId>,
    /// `None`: unchanged.
    pub replication_factor: Option<usize>,
}

/// The limits of one round of the balancer.
pub struct RoundRequest<'a> {
    /// The goals for which moves may begin now.
    pub goals: &'a [Goal],
    /// The numbers of partitions that may begin: repairs, other copies, and changes of the preferred leader.
    pub repairs_max: usize,
    pub copies_max: usize,
    pub reorders_max: usize,
    /// The partitions that operators have reserved.
    pub held: &'a BTreeMap<TopicIdPartition, Freedom>,
    /// A topic's `min.insync.replicas`, also if it has fewer replicas.
    pub min_in_sync: &'a dyn Fn(&Topic) -> usize,
}

/// The goals for which a partition may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Freedom {
    None,
    /// Only [`Goal::Replicas`].
    Repair,
    Any,
}

/// The change of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub at: TopicIdPartition,
    pub partition: TopicPartition,
    pub current: Vec<BrokerId>,
    pub target: Vec<BrokerId>,
    /// The highest one that it serves.
    pub goal: Goal,
    /// The size of one replica, if a broker has reported it.
    pub replica_bytes: Option<u64>,
}

impl PlannedMove {
    /// The brokers that must copy the partition.
    pub fn adding(&self) -> impl Iterator<Item = BrokerId> {
        self.target.iter().copied().filter(|id| !self.current.contains(id))
    }

    /// `None` if unknown.
    pub fn bytes_to_copy(&self) -> Option<u64> {
        self.adding().map(|_| self.replica_bytes).sum()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// By topic and index, without the partitions that do not change.
    pub moves: Vec<PlannedMove>,
    /// For the balancer: the beginning of the plan that may start now.
    pub first: Vec<PlannedMove>,
    pub findings: Vec<Finding>,
    /// For an operator: the disks that the moves change, and the brokers that the request takes all replicas from.
    pub disks: Vec<DiskOutlook>,
    pub emptied: Vec<BrokerId>,
}

/// The plan for an operator. A broker that is down keeps its replicas, unless it is lost or the request leaves it out.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION, BROKER_ID_NOT_REGISTERED, INVALID_REPLICATION_FACTOR.
pub fn plan(image: &Image, facts: &PlanFacts, request: &PlanRequest) -> Result<Plan, ApiError> {
    if let Some(unknown) = request.brokers.iter().find(|id| image.broker(**id).is_none()) {
        let message = format!("Broker {unknown} is not registered.");
        return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, message));
    }
    if let Some(unknown) = request.topics.iter().find(|name| image.topic_by_name(name).is_none()) {
        let message = format!("There is no topic {unknown}.");
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message));
    }
    let is_demand = !request.brokers.is_empty() || request.replication_factor.is_some();
    let names: BTreeSet<&str> = request.topics.iter().map(String::as_str).collect();
    let mut layout = Layout::for_operator(image, facts, &request.brokers, is_demand);
    let empties = names.is_empty() && !request.brokers.is_empty();
    let left_out = layout.nodes.iter().filter(|node| empties && node.is_vacated && node.replicas > 0);
    let emptied = Vec::from_iter(left_out.map(|node| node.id).filter(|id| image.broker(*id).is_some()));
    for span in 0..layout.topics.len() {
        let topic = layout.topics[span].topic;
        let freedom = if names.is_empty() {
            freedom_of(topic, image)
        } else if names.contains(&*topic.name) {
            Freedom::Any
        } else {
            Freedom::None
        };
        for part in layout.topics[span].parts.clone() {
            layout.parts[part].freedom = freedom;
            if let Some(wanted) = request.replication_factor
                && freedom != Freedom::None
            {
                check_factor(&layout, part, wanted, wanted > 0 && wanted <= layout.nodes.len())?;
                layout.resize(part, wanted);
            }
        }
    }
    layout.run(&Goal::ALL);
    for (index, part) in layout.parts.iter().enumerate().filter(|(_, part)| part.freedom != Freedom::None) {
        let is_whole = part.slots.iter().all(|slot| slot.state != SlotState::Lost);
        check_factor(&layout, index, part.slots.len(), is_whole || !is_demand)?;
    }
    let warnings = layout.warnings();
    let mut plan = layout.into_plan(warnings);
    let (disks, of_disks) = preview_moves(image, facts, plan.moves.iter().map(|one| (one.at, &one.target[..])));
    // The advice for a disk that is full already does not fit one that the plan fills.
    let is_filled = |id: &BrokerId| of_disks.iter().any(|finding| finding.brokers.contains(id));
    plan.findings.retain(|finding| finding.kind != FindingKind::DiskFull || !finding.brokers.iter().all(is_filled));
    plan.findings.extend(of_disks);
    Ok(Plan { disks, emptied, ..plan })
}

/// The plan of one round of the balancer.
pub fn plan_round(image: &Image, facts: &PlanFacts, request: &RoundRequest<'_>) -> Plan {
    let mut layout = Layout::of(image, facts);
    for span in &mut layout.topics {
        span.min_in_sync = (request.min_in_sync)(span.topic);
        let of_topic = freedom_of(span.topic, image);
        for part in &mut layout.parts[span.parts.clone()] {
            let of_part = if part.size.is_none() { Freedom::Repair } else { Freedom::Any };
            part.freedom = request.held.get(&part.at).map_or(of_part, |held| of_part.min(*held)).min(of_topic);
        }
    }
    layout.first = FirstMoves::up_to(request.repairs_max, request.copies_max, request.reorders_max);
    layout.run(request.goals);
    layout.into_plan(None)
}

fn freedom_of(topic: &Topic, image: &Image) -> Freedom {
    let value = image.topic_config(&topic.name, BALANCE_ENABLE);
    if value.is_some_and(|value| value.trim().eq_ignore_ascii_case("false")) { Freedom::Repair } else { Freedom::Any }
}

fn check_factor(layout: &Layout<'_>, part: usize, wanted: usize, is_possible: bool) -> Result<(), ApiError> {
    if is_possible {
        return Ok(());
    }
    let TopicPartition { topic, partition } = layout.name_of(part);
    let takers = layout.nodes.iter().filter(|node| node.may_take).count();
    let message = format!("{topic}-{partition} is to have {wanted} replica(s), and {takers} broker(s) may take them.");
    Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message))
}

impl Layout<'_> {
    /// Takes the steps for `goals` that leave the moves under way alone, and then all others.
    fn run(&mut self, goals: &[Goal]) {
        self.weigh();
        self.order_by_weight();
        self.improve(goals);
        self.first.close();
        if goals.len() < Goal::ALL.len() || self.parts.iter().any(|part| part.is_busy) {
            self.parts.iter_mut().for_each(|part| part.is_busy = false);
            self.improve(&Goal::ALL);
        }
    }

    fn into_plan(mut self, more: impl IntoIterator<Item = Finding>) -> Plan {
        let moves = self.moves();
        let mut findings = self.findings();
        if let Some(relieved) = self.withheld() {
            findings.retain(|finding| finding.kind != FindingKind::Uneven);
            findings.push(relieved);
        }
        findings.extend(more);
        Plan { moves, findings, first: self.first.moves, ..Plan::default() }
    }

    /// The relieved brokers that would get replicas without their waits. It takes those steps, so it comes last.
    fn withheld(&mut self) -> Option<Finding> {
        let barred = Vec::from_iter((0..self.nodes.len()).filter(|node| self.nodes[*node].barred_from.is_some()));
        for node in &mut self.nodes {
            node.barred_from = None;
            node.has_gained = false;
        }
        if !barred.is_empty() {
            self.improve(&Goal::ALL);
        }
        let waiting = barred.iter().map(|node| &self.nodes[*node]).filter(|node| node.has_gained).map(|node| node.id);
        let until = waiting.clone().filter_map(|id| Some(self.facts.relieved.get(&id)?.until)).min();
        Some(Finding { until, ..Finding::of_brokers(FindingKind::Relieved, waiting)? })
    }

    /// A step for a lower goal may free the room that a higher one has waited for, so all are tried again after it.
    fn improve(&mut self, goals: &[Goal]) {
        loop {
            let before = self.steps;
            for goal in goals {
                match goal {
                    Goal::Replicas => self.replace_lost(),
                    Goal::Racks => self.spread_over_racks(),
                    Goal::Room => self.relieve_disks(),
                    Goal::Bytes => self.even_out(),
                    // Its moves of replicas are part of `even_out`, where they serve both goals.
                    Goal::Spread => {}
                }
            }
            if self.steps == before {
                break;
            }
        }
        if goals.contains(&Goal::Spread) {
            self.even_leaders();
        }
    }
}
