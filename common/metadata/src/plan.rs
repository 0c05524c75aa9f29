//! The planner of replica moves, used by `reassign plan`, decommissions, the placement of new partitions and the
//! balancer.
//!
//! A plan is a series of steps, each of which moves one replica or changes one preferred leader. A step serves one
//! [`Goal`], and harms no goal of higher priority. Steps are taken until none is left, so planning again on the result
//! yields an empty plan. Every prefix of the series is an improvement too, and the balancer executes one such prefix
//! per round, although a repair need not wait for earlier steps.
//!
//! - `usage`: the brokers' reports of their disks
//! - `layout`: a model of the cluster after all running moves, and the application of one step to it
//! - `disks`: disk space accounting, also for operators' moves and previews
//! - `repair`: the steps for lost replicas, rack spread and full disks
//! - `evenness`: the steps that even out bytes and topics
//! - `findings`: explanations of what a plan leaves out or cannot achieve
//! - `takers`: the brokers that may receive new partitions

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

/// The topic config that, if false, stops the balancer from moving the topic's replicas except to replace lost ones. It
/// also applies to an operator's plan that names no topics, except that such a plan still changes the replication
/// factor and empties the brokers that it leaves out.
const BALANCE_ENABLE: &str = "odradek.balance.enable";

/// An operator's request for a reassignment plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanRequest {
    /// The topics to plan for. Empty means all topics.
    pub topics: Vec<String>,
    /// The brokers on which to place the replicas. Empty means the active brokers that are open to new replicas.
    pub brokers: Vec<BrokerId>,
    /// The new replication factor, or `None` to leave it unchanged.
    pub replication_factor: Option<usize>,
}

/// The limits of one round of the balancer.
pub struct RoundRequest<'a> {
    /// The goals for which moves may begin now.
    pub goals: &'a [Goal],
    /// The maximum number of repairs that may start in this round. The next two fields limit other copies, and changes
    /// of the preferred leader.
    pub repairs_max: usize,
    pub copies_max: usize,
    pub reorders_max: usize,
    /// The partitions whose moves are restricted because of an operator's cancellation or manual reassignment.
    pub held: &'a BTreeMap<TopicIdPartition, Freedom>,
    /// Returns a topic's configured `min.insync.replicas`, not capped at its replication factor.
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
    /// The highest-priority goal that the move serves.
    pub goal: Goal,
    /// The largest size that an in-sync replica has reported, if any has.
    pub replica_bytes: Option<u64>,
}

impl PlannedMove {
    /// The brokers that must copy the partition.
    pub fn adding(&self) -> impl Iterator<Item = BrokerId> {
        self.target.iter().copied().filter(|id| !self.current.contains(id))
    }

    /// Returns the total number of bytes that the new replicas must copy, or `None` if there are new replicas and the
    /// partition's size is unknown.
    pub fn bytes_to_copy(&self) -> Option<u64> {
        self.adding().map(|_| self.replica_bytes).sum()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The moves of all partitions that change, ordered by topic and partition.
    pub moves: Vec<PlannedMove>,
    /// In the balancer's plans, the moves that may start now.
    pub first: Vec<PlannedMove>,
    pub findings: Vec<Finding>,
    /// In an operator's plan, the projected usage of the affected disks. `emptied` lists the brokers from which the
    /// request removes all replicas.
    pub disks: Vec<DiskOutlook>,
    pub emptied: Vec<BrokerId>,
}

/// Computes the reassignment plan for an operator's request. A broker that is down keeps its replicas, unless it counts
/// as lost, is being decommissioned, or the request leaves it out or lowers the replication factor. A plan that empties
/// brokers moves only their replicas.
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
    if !emptied.is_empty() {
        // A broker that is down has to be named to keep its replicas, which is no wish to give it more.
        layout.nodes.iter_mut().for_each(|node| node.may_take &= node.is_active);
    }

    for span in 0..layout.topics.len() {
        let topic = layout.topics[span].topic;
        let freedom = if !emptied.is_empty() {
            Freedom::Repair
        } else if names.is_empty() {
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
    // If the plan itself fills a disk, report only that, because the advice for an already full disk would not apply.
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
    /// First plans the steps that may start now: those for `goals` on partitions that are not being reassigned. Then
    /// plans all remaining steps.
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

    /// Returns a finding for the brokers that would receive replicas if they were not in a cooldown after being too
    /// full. It finds them by applying those steps to the layout, so it must be called last.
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

    /// Takes steps for `goals` until none is left. A step for a lower-priority goal may free disk space that a higher
    /// one needs, so all goals are retried after any progress.
    fn improve(&mut self, goals: &[Goal]) {
        loop {
            let before = self.steps;
            for goal in goals {
                match goal {
                    Goal::Replicas => self.replace_lost(),
                    Goal::Racks => self.spread_over_racks(),
                    Goal::Room => self.relieve_disks(),
                    Goal::Bytes => self.even_out(),
                    // `even_out` makes the replica moves for this goal too.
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
