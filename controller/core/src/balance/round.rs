//! One planning round of the balancer. It decides which goals may act now, plans their moves, and reports why any move
//! has to wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_common::config::BalanceMode;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{BrokerId, TopicIdPartition, TopicPartition};
use odradek_metadata::balance::{Goal, HoldSubject};
use odradek_metadata::plan::{
    Finding, FindingKind, Freedom, Plan, PlannedMove, RoundRequest, exposed_to_one_rack, plan_round,
};
use odradek_metadata::{PartitionRegistration, Topic};

use super::holds::{HOLD_AFTER_OPERATOR, after};
use super::lagging::LaggingReplicas;
use super::{BalanceOrders, Standing, Survey, closed_brokers};
use crate::decommission::MOVES_AT_ONCE;
use crate::effective::configured_min_insync;
use crate::elections::ELECTIONS_PER_BALANCE_MAX;
use crate::reassignment::original_replicas;

/// A move whose targets are active and that copies nothing for this long is reported as stalled, and needs an operator.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalancerState {
    Off,
    Balanced,
    /// Moves would help, but the configured mode does not start them automatically.
    Advising,
    Waiting,
    Moving,
    Paused,
    /// The balancer cannot make progress without an operator.
    Stuck,
}

impl BalancerState {
    pub const ALL: [Self; 7] =
        [Self::Off, Self::Balanced, Self::Advising, Self::Waiting, Self::Moving, Self::Paused, Self::Stuck];

    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Balanced => "balanced",
            Self::Advising => "advising",
            Self::Waiting => "waiting",
            Self::Moving => "moving",
            Self::Paused => "paused",
            Self::Stuck => "stuck",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingLevel {
    /// The finding makes the cluster unhealthy.
    Problem,
    /// The finding is shown by `odradek status`, but does not affect health.
    Note,
    Detail,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GoalProgress {
    pub goal: Goal,
    pub running: usize,
    pub planned: usize,
    /// The bytes that remain to be copied, or `None` if the size of a partition is unknown.
    pub bytes_left: Option<u64>,
    pub is_automatic: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalanceReport {
    pub mode: BalanceMode,
    pub state: BalancerState,
    /// The goals that have running or planned moves.
    pub goals: Vec<GoalProgress>,
    /// The findings, most severe first.
    pub findings: Vec<(FindingLevel, Finding)>,
    pub running: Vec<PlannedMove>,
}

/// Runs the planning rounds during one term of the active controller.
#[derive(Debug, Default)]
pub struct Balancer {
    /// For each running move, the bytes copied so far and when that number last changed.
    copied: BTreeMap<TopicIdPartition, (u64, Instant)>,
    lagging: LaggingReplicas,
}

/// A reassignment that the balancer has started and that is still in progress.
pub(super) struct RunningMove<'a> {
    pub planned: PlannedMove,
    pub partition: &'a PartitionRegistration,
    copied_bytes: u64,
    /// True if a target broker is not active. The move then does not count towards the limit on concurrent moves.
    pub awaits_target: bool,
}

impl Balancer {
    /// Returns true if out-of-sync replicas are being timed, so that a later round may differ even if only time has
    /// passed.
    pub fn is_waiting(&self) -> bool {
        !self.lagging.is_empty()
    }

    pub fn round(&mut self, survey: &Survey) -> (BalanceOrders, BalanceReport) {
        let mode = survey.situation.config.mode;
        let (running, holders) = survey.scan();
        let mut findings = survey.silences(&holders);
        findings.extend(exposed_to_one_rack(&survey.image));
        findings.extend(self.stalled(&running, survey.now.instant));
        let stalled = self.lagging.watch(survey);
        findings.extend(survey.finding_of_stalled(&stalled));
        findings.extend(survey.stuck_decommissions());

        let mut plan = Plan::default();
        let mut open = Vec::new();
        if mode == BalanceMode::Off {
            use FindingKind::{NoTarget, OneRack, RackSilent};
            findings.retain(|finding| matches!(finding.kind, RackSilent | OneRack | NoTarget));
        } else {
            let (held, hold) = survey.held_partitions();
            findings.extend(hold.into_iter().chain(survey.waits(&holders)));
            if !survey.situation.is_unsure() {
                open = open_goals(mode, &findings);
            }
            plan = survey.plan(&open, &running, &held);
            if running.is_empty() && plan.first.is_empty() {
                findings.extend(survey.awaited_room(&plan, &open));
            }
            // In `repair` mode, a broker's cooldown is only worth reporting if it blocks moves for rack spread or disk
            // space.
            let is_stuck =
                plan.findings.iter().any(|one| matches!(one.kind, FindingKind::RackFull | FindingKind::DiskFull));
            findings.extend(plan.findings.drain(..).filter(|one| match one.kind {
                FindingKind::Unmeasured => false,
                FindingKind::Relieved => mode != BalanceMode::Repair || is_stuck,
                _ => true,
            }));
            survey.name_closed_brokers(&mut findings);
        }

        let goals = progress(mode, &running, &plan.moves);
        let pending = || plan.moves.iter().filter(|one| goals_of(mode).contains(&one.goal));
        findings.extend(survey.awaited_reassignments(pending()));
        let needs_calm = pending().any(|one| !matches!(one.goal, Goal::Replicas | Goal::Room));
        findings.retain(|one| needs_calm || !matches!(one.kind, FindingKind::Settling | FindingKind::Decommission));
        let advised = plan.moves.iter().filter(|one| one.goal <= Goal::Room && !goals_of(mode).contains(&one.goal));
        findings.extend(Finding::of_partitions(FindingKind::Advice, advised.map(|one| one.partition.clone())));

        let state =
            state_of(mode, &findings, &goals, running.iter().any(|one| !one.awaits_target) || !plan.first.is_empty());
        let mut findings = Vec::from_iter(findings.into_iter().map(|finding| (level_of(&finding, mode), finding)));
        findings.sort_by_key(|(level, finding)| (*level, finding.kind));

        let with_epoch = |planned: PlannedMove| {
            let epoch = survey.image.partition(planned.at.topic_id, planned.at.partition)?.partition_epoch;
            Some((planned, epoch))
        };
        let orders = BalanceOrders {
            situation: survey.situation.clone(),
            withdrawals: survey.withdrawals(&running, &plan, &open),
            starts: plan.first.into_iter().filter_map(with_epoch).collect(),
            stalled: (stalled != survey.facts.stalled).then_some(stalled),
            peaks: survey.peaks(),
            stored_bytes: survey.stored_bytes(),
        };
        let running = running.into_iter().map(|one| one.planned).collect();
        (orders, BalanceReport { mode, state, goals, findings, running })
    }

    fn stalled(&mut self, running: &[RunningMove<'_>], now: Instant) -> Option<Finding> {
        let before = std::mem::take(&mut self.copied);
        let mut stalled = Vec::new();
        for RunningMove { planned, copied_bytes, .. } in running.iter().filter(|one| !one.awaits_target) {
            let unchanged = before.get(&planned.at).filter(|(bytes, _)| bytes == copied_bytes);
            let since = unchanged.map_or(now, |(_, since)| *since);
            self.copied.insert(planned.at, (*copied_bytes, since));
            stalled.extend((now.saturating_since(since) >= STALL_TIMEOUT).then(|| planned.partition.clone()));
        }
        Finding::of_partitions(FindingKind::Stalled, stalled)
    }
}

impl Survey {
    /// Returns the balancer's running moves, and the brokers that have at least one replica.
    fn scan(&self) -> (Vec<RunningMove<'_>>, BTreeSet<BrokerId>) {
        let mut running = Vec::new();
        let mut holders = BTreeSet::new();
        for (topic, index, partition) in self.image.partitions() {
            holders.extend(partition.replicas.iter().copied());
            let Some(goal) = partition.balance_goal else { continue };
            let at = TopicIdPartition { topic_id: topic.id, partition: index };
            let planned = PlannedMove {
                at,
                partition: TopicPartition::new(&*topic.name, index.0),
                current: original_replicas(partition).to_vec(),
                target: partition.target_replicas().to_vec(),
                goal,
                replica_bytes: self.facts.size(at, partition),
            };
            let copies = partition.adding.iter().filter_map(|id| self.facts.replica(*id, at));
            let copied_bytes = copies.fold(0, |sum, replica| replica.bytes.saturating_add(sum));
            let awaits_target = partition.adding.iter().any(|id| !self.image.is_active(*id));
            running.push(RunningMove { planned, partition, copied_bytes, awaits_target });
        }
        (running, holders)
    }

    fn in_time(&self, limit: Duration, passed: Duration) -> Timestamp {
        after(self.now.wall, limit.saturating_sub(passed))
    }

    /// Returns the findings about brokers that are down. Brokers without replicas are ignored.
    fn silences(&self, holders: &BTreeSet<BrokerId>) -> Vec<Finding> {
        let situation = &self.situation;
        let holding = |standing| situation.brokers_in(standing).filter(|id| holders.contains(id));
        let mut findings = self.outage.clone();
        if findings.iter().any(|finding| finding.kind == FindingKind::Outage) {
            return findings;
        }

        let unregistered = || holders.iter().copied().filter(|id| self.image.broker(*id).is_none());
        let mut absent = Vec::from_iter(holding(Standing::Absent));
        if situation.awaits_unregistered {
            absent.extend(unregistered());
        }
        let longest = absent.iter().map(|id| self.absences.get(id).copied().unwrap_or(self.leading_for)).max();
        let until = longest.map(|passed| self.in_time(situation.config.absence, passed));
        let lost = holding(Standing::Lost).chain(unregistered().filter(|id| !absent.contains(id)));
        findings.extend(Finding::of_brokers(FindingKind::Lost, lost));
        findings.extend(Finding::of_brokers(FindingKind::Absent, absent).map(|one| Finding { until, ..one }));
        findings
    }

    /// Returns findings for the reasons to wait other than broker failures: holds, decommissions,
    /// missing usage reports and the settling period.
    fn waits(&self, holders: &BTreeSet<BrokerId>) -> Vec<Finding> {
        let situation = &self.situation;
        let mut findings = Vec::new();
        for (subject, until) in &situation.holds {
            let finding = match subject {
                HoldSubject::Cluster => Some(Finding::new(FindingKind::Paused)),
                HoldSubject::Broker(id) if self.image.broker(*id).is_some() => {
                    Finding::of_brokers(FindingKind::Maintenance, [*id])
                }
                HoldSubject::Emptied(id) => Some(self.finding_of_emptied(*id, holders)),
                _ => None,
            };
            let until = Some(*until).filter(|until| *until != HoldSubject::FOR_EVER);
            findings.extend(finding.map(|finding| Finding { until, ..finding }));
        }

        let leaving = situation.brokers_in(Standing::Decommissioning).filter(|id| holders.contains(id));
        findings.extend(Finding::of_brokers(FindingKind::Decommission, leaving));
        let unmeasured = situation.brokers_in(Standing::Serving).filter(|id| !self.facts.has_sizes(*id));
        let unmeasured = unmeasured.chain(situation.brokers_in(Standing::Unheard));
        findings.extend(Finding::of_brokers(FindingKind::Unmeasured, unmeasured));
        if !situation.is_settled {
            let until = Some(self.in_time(situation.config.settle, self.calm_for));
            findings.push(Finding { until, ..Finding::new(FindingKind::Settling) });
        }
        findings
    }

    /// Returns the finding for an emptied broker. It lists the partitions that remain on the broker, such as those
    /// created after the operator's plan.
    fn finding_of_emptied(&self, id: BrokerId, holders: &BTreeSet<BrokerId>) -> Finding {
        let staying = if holders.contains(&id) { self.staying_on(id) } else { Vec::new() };
        let finding = Finding::of_partitions(FindingKind::Emptied, staying);
        Finding { brokers: vec![id], ..finding.unwrap_or_else(|| Finding::new(FindingKind::Emptied)) }
    }

    /// Returns the partitions that have a replica on the broker that no reassignment is removing.
    fn staying_on(&self, id: BrokerId) -> Vec<TopicPartition> {
        let held =
            self.image.partitions().filter(|(.., one)| one.replicas.contains(&id) && !one.removing.contains(&id));
        held.map(|(topic, index, _)| TopicPartition::new(&*topic.name, index.0)).collect()
    }

    /// Returns a finding for each decommissioning broker that still has replicas but no running move. Once the first
    /// usage reports are in, a decommission starts each move as soon as it can, so this means that no other broker can
    /// take those replicas.
    fn stuck_decommissions(&self) -> Vec<Finding> {
        let is_moving = |id: &BrokerId| self.image.partitions().any(|(.., partition)| partition.removing.contains(id));
        let idle = self
            .situation
            .brokers_in(Standing::Decommissioning)
            .filter(|id| !self.situation.awaits_reports && !is_moving(id));
        let finding = |id| {
            Some(Finding { brokers: vec![id], ..Finding::of_partitions(FindingKind::NoTarget, self.staying_on(id))? })
        };
        idle.filter_map(finding).collect()
    }

    /// Returns the partitions that the balancer must leave alone, and findings for them. A cancelled move blocks even
    /// repairs, whereas a manual reassignment still lets lost replicas be replaced.
    fn held_partitions(&self) -> (BTreeMap<TopicIdPartition, Freedom>, Vec<Finding>) {
        let by_hand = self.placed_by_hand.iter().map(|(at, time)| {
            (*at, (Freedom::Repair, self.in_time(HOLD_AFTER_OPERATOR, self.now.instant.saturating_since(*time))))
        });
        let cancelled = self.situation.holds.iter().filter_map(|(subject, end)| match subject {
            HoldSubject::Partition(at) => Some((*at, (Freedom::None, *end))),
            _ => None,
        });
        // Holds are ignored in the modes that start no moves, so that the advice does not hide a problem.
        let acts = self.situation.config.mode >= BalanceMode::Repair;
        let held: BTreeMap<_, _> = if acts { by_hand.chain(cancelled).collect() } else { BTreeMap::new() };

        let name =
            |at: &TopicIdPartition| Some(TopicPartition::new(&*self.image.topic(at.topic_id)?.name, at.partition.0));
        let finding = |(kind, wanted): (FindingKind, Freedom)| {
            let own = || held.iter().filter(|(_, (freedom, _))| *freedom == wanted);
            let until = own().map(|(_, (_, end))| *end).max();
            Some(Finding { until, ..Finding::of_partitions(kind, own().filter_map(|(at, _)| name(at)))? })
        };
        let kinds = [(FindingKind::Held, Freedom::None), (FindingKind::Placed, Freedom::Repair)];
        let findings = kinds.into_iter().filter_map(finding).collect();
        (held.into_iter().map(|(at, (freedom, _))| (at, freedom)).collect(), findings)
    }

    /// Adds the serving brokers that are closed to new replicas to the findings of repairs without a target.
    fn name_closed_brokers(&self, findings: &mut [Finding]) {
        use FindingKind::{EligibleLeader, NoBroker, NoRoom};
        for finding in findings.iter_mut().filter(|one| matches!(one.kind, NoBroker | NoRoom | EligibleLeader)) {
            finding.brokers = closed_brokers(&self.image, &self.facts);
        }
    }

    /// Returns a finding for the planned moves that are only waiting for a target broker to free disk space. Called
    /// when no move is running and the round starts none.
    fn awaited_room(&self, plan: &Plan, open: &[Goal]) -> Option<Finding> {
        let is_busy = |at: TopicIdPartition| {
            self.image.partition(at.topic_id, at.partition).is_none_or(|one| one.is_reassigning())
        };
        let targets: BTreeSet<BrokerId> =
            plan.moves.iter().filter(|one| open.contains(&one.goal)).flat_map(PlannedMove::adding).collect();
        let freeing: BTreeSet<BrokerId> = targets.into_iter().filter(|id| self.is_freeing(*id)).collect();
        let waits = |one: &&PlannedMove| {
            open.contains(&one.goal) && !is_busy(one.at) && one.adding().any(|id| freeing.contains(&id))
        };
        Finding::of_partitions(FindingKind::Freeing, plan.moves.iter().filter(waits).map(|one| one.partition.clone()))
    }

    /// Whether the broker has files of replicas that have left it, or are leaving.
    fn is_freeing(&self, id: BrokerId) -> bool {
        let has_left = |at: &TopicIdPartition| {
            self.image.partition(at.topic_id, at.partition).is_none_or(|one| !one.target_replicas().contains(&id))
        };
        let usage = self.facts.usage.get(&id);
        usage.is_some_and(|usage| {
            usage.disks.iter().any(|disk| disk.leaving_bytes > 0) || usage.replicas.keys().any(has_left)
        })
    }

    /// Returns findings for the manual reassignments that block `pending` moves. Decommissions are left out, because
    /// they have their own finding.
    fn awaited_reassignments<'a>(&self, pending: impl Iterator<Item = &'a PlannedMove>) -> Vec<Finding> {
        let is_leaving = |id: &BrokerId| self.image.broker(*id).is_some_and(|broker| broker.decommissioning);
        let is_lost = |id: &BrokerId| self.facts.lost.contains(id) || self.image.broker(*id).is_none();
        let mut lost = BTreeSet::new();
        let mut blocked = Vec::new();
        let mut running = Vec::new();
        for planned in pending {
            let Some(partition) = self.image.partition(planned.at.topic_id, planned.at.partition) else { continue };
            if partition.balance_goal.is_some()
                || !partition.is_reassigning()
                || partition.removing.iter().any(is_leaving)
            {
                continue;
            }
            lost.extend(partition.adding.iter().copied().filter(is_lost));
            let list = if partition.adding.iter().any(is_lost) { &mut blocked } else { &mut running };
            list.push(planned.partition.clone());
        }
        let blocked = Finding::of_partitions(FindingKind::Blocked, blocked);
        let blocked = blocked.map(|finding| Finding { brokers: lost.into_iter().collect(), ..finding });
        blocked.into_iter().chain(Finding::of_partitions(FindingKind::Reassigning, running)).collect()
    }

    fn plan(&self, goals: &[Goal], running: &[RunningMove<'_>], held: &BTreeMap<TopicIdPartition, Freedom>) -> Plan {
        let at_once = MOVES_AT_ONCE.max(2 * self.situation.brokers.len());
        let copying = || running.iter().filter(|one| !one.awaits_target);
        let repairs = copying().filter(|one| one.planned.goal == Goal::Replicas).count();
        let request = RoundRequest {
            goals,
            repairs_max: at_once.saturating_sub(repairs),
            // No other copy starts while a repair is running, so that repairs get the whole replication throttle.
            copies_max: if repairs > 0 { 0 } else { at_once.saturating_sub(copying().count()) },
            reorders_max: if running.is_empty() { ELECTIONS_PER_BALANCE_MAX } else { 0 },
            held,
            min_in_sync: &|topic: &Topic| configured_min_insync(topic, &self.image).of(usize::MAX),
        };
        plan_round(&self.image, &self.facts, &request)
    }
}

fn goals_of(mode: BalanceMode) -> &'static [Goal] {
    match mode {
        BalanceMode::Off | BalanceMode::Advise => &[],
        BalanceMode::Repair => &[Goal::Replicas, Goal::Racks, Goal::Room],
        BalanceMode::Full => &Goal::ALL,
    }
}

/// Returns the goals that `mode` acts on and that no finding blocks.
fn open_goals(mode: BalanceMode, findings: &[Finding]) -> Vec<Goal> {
    let holds_back = |finding: &Finding, goal: Goal| match finding.kind {
        FindingKind::Outage | FindingKind::Paused => true,
        FindingKind::Unmeasured => goal != Goal::Replicas,
        FindingKind::Absent | FindingKind::Settling | FindingKind::Decommission => {
            !matches!(goal, Goal::Replicas | Goal::Room)
        }
        _ => false,
    };
    goals_of(mode).iter().copied().filter(|goal| !findings.iter().any(|finding| holds_back(finding, *goal))).collect()
}

fn progress(mode: BalanceMode, running: &[RunningMove<'_>], planned: &[PlannedMove]) -> Vec<GoalProgress> {
    let of_goal = |goal: Goal| {
        let running = running.iter().filter(move |one| one.planned.goal == goal);
        let planned = planned.iter().filter(move |one| one.goal == goal);
        let rests = running.clone().map(|one| Some(one.planned.bytes_to_copy()?.saturating_sub(one.copied_bytes)));
        let mut all = rests.chain(planned.clone().map(PlannedMove::bytes_to_copy));
        GoalProgress {
            goal,
            running: running.count(),
            planned: planned.count(),
            bytes_left: all.try_fold(0, |sum, bytes| Some(bytes?.saturating_add(sum))),
            is_automatic: goals_of(mode).contains(&goal),
        }
    };
    Goal::ALL.into_iter().map(of_goal).filter(|goal| goal.running + goal.planned > 0).collect()
}

fn needs_person(kind: FindingKind) -> bool {
    use FindingKind::*;
    matches!(kind, NoSource | NoBroker | NoRoom | EligibleLeader | NoTarget | RackFull | DiskFull)
        || matches!(kind, Outage | Stalled | Blocked)
}

/// Returns the severity of a finding. The balancer's own problems make the cluster unhealthy only in a mode that starts
/// moves, so that an upgrade does not change the cluster's health.
fn level_of(finding: &Finding, mode: BalanceMode) -> FindingLevel {
    use FindingKind::*;
    match finding.kind {
        RackSilent if finding.brokers.len() > 1 => FindingLevel::Problem,
        RackSilent | OneRack | Advice | Emptied => FindingLevel::Note,
        NoTarget if mode < BalanceMode::Repair => FindingLevel::Note,
        Placed | Unmeasured | LittleRoom | Oversized | Uneven => FindingLevel::Detail,
        _ if mode < BalanceMode::Repair => FindingLevel::Detail,
        kind if needs_person(kind) => FindingLevel::Problem,
        _ => FindingLevel::Note,
    }
}

fn state_of(mode: BalanceMode, findings: &[Finding], goals: &[GoalProgress], is_moving: bool) -> BalancerState {
    use FindingKind::*;
    let has = |kinds: &[FindingKind]| findings.iter().any(|finding| kinds.contains(&finding.kind));
    if mode == BalanceMode::Off {
        BalancerState::Off
    } else if has(&[Paused]) {
        BalancerState::Paused
    } else if is_moving && !has(&[Stalled, Outage]) {
        BalancerState::Moving
    } else if findings.iter().any(|finding| needs_person(finding.kind)) {
        BalancerState::Stuck
    } else if has(&[Absent, Held, Relieved, Unmeasured]) || goals.iter().any(|goal| goal.is_automatic) {
        BalancerState::Waiting
    } else if goals.is_empty() {
        BalancerState::Balanced
    } else {
        BalancerState::Advising
    }
}
