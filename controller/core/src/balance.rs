//! The balancer: the moves that the cluster makes by itself.
//!
//! 1. [`Decider::survey`] judges the brokers, and copies what a round needs. It is cheap.
//! 2. [`Balancer::round`] plans on that copy. It may take a second, so the shell runs it on another thread.
//! 3. [`Decider::carry_out`] begins the round's moves, unless the [`Situation`] or their partitions have changed meanwhile.
//!
//! Each move is an ordinary reassignment that carries its goal. Beside that only the holds are stored. A new active
//! controller has heard nobody, so all absences begin anew, and otherwise it simply continues.

mod holds;
mod lagging;
mod reliefs;
mod reports;
mod round;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use odradek_common::api_error::ApiError;
use odradek_common::config::BalanceConfig;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, PartitionEpoch, TopicIdPartition};
use odradek_metadata::balance::{Goal, HoldSubject};
use odradek_metadata::features::BALANCE_RECORD_LEVEL;
use odradek_metadata::plan::{Finding, FindingKind, PlanFacts, PlannedMove, StalledReplicas, Takers};
use odradek_metadata::{BrokerRegistration, ConfigResource, Image};

pub use self::holds::HOLD_AFTER_OPERATOR;
use self::reliefs::Departure;
pub use self::reports::UsageReport;
use self::reports::UsageReports;
pub use self::round::{BalanceReport, Balancer, BalancerState, FindingLevel, GoalProgress};
use self::withdrawals::Withdrawal;
use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::settings::Settings;

/// Soft state of the active controller. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct BalanceState {
    pub reports: UsageReports,
    /// The time since which `reports` are collected, and the brokers that served then.
    reports_since: Instant,
    inherited: Vec<BrokerId>,
    /// As the last round has found them.
    stalled: StalledReplicas,
    began: Instant,
    /// The brokers that are not in maintenance, and whether each was active at the last survey.
    members: Vec<(BrokerId, BrokerEpoch, bool)>,
    /// The last change of `members`.
    calm_since: Instant,
    /// The part of each broker's silence that fell into outages. Machines do not boot together, so it is no absence.
    excused: BTreeMap<BrokerId, Duration>,
    /// The time of the last survey, if that has found an outage.
    outage_at: Option<Instant>,
    /// The partitions that operators have reassigned, and when.
    placed_by_hand: OrdMap<TopicIdPartition, Instant>,
    /// Not after the oldest of these times.
    first_placed: Option<Instant>,
    /// The replicas that have left for room or evenness, since the brokers last changed or the wait of one began.
    pub departures: OrdMap<(BrokerId, TopicIdPartition), Departure>,
    /// The absences that fenced brokers had when this leadership last lapsed.
    earlier_absences: BTreeMap<(BrokerId, BrokerEpoch), Duration>,
}

/// What the balancer keeps while a controller is out of touch with the quorum, if it then continues in the same term.
pub struct BalanceMemory {
    state: BalanceState,
    lapsed_at: Instant,
}

impl BalanceState {
    pub fn new(image: &Image, now: Instant) -> Self {
        Self {
            reports: UsageReports::default(),
            reports_since: now,
            inherited: image.alive_brokers().map(|broker| broker.id).collect(),
            stalled: StalledReplicas::default(),
            began: now,
            members: Vec::new(),
            calm_since: now,
            excused: BTreeMap::new(),
            outage_at: None,
            placed_by_hand: OrdMap::new(),
            first_placed: None,
            departures: OrdMap::new(),
            earlier_absences: BTreeMap::new(),
        }
    }

    /// The cluster is changing, as during a restore.
    pub fn unsettle(&mut self, now: Instant) {
        self.calm_since = now;
        self.departures.clear();
    }
}

/// What the balancer expects of a registered broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Serving,
    /// Not fenced, but this controller has not heard it yet.
    Unheard,
    /// In maintenance, or it runs and an operator has fenced it.
    Resting,
    Decommissioning,
    /// It does not serve, and may come back.
    Absent,
    Lost,
}

/// All that decides whether moves may begin, except for partitions and sizes.
#[derive(Clone, Debug, PartialEq)]
pub struct Situation {
    config: BalanceConfig,
    brokers: Vec<(Arc<BrokerRegistration>, Standing)>,
    /// The brokers that a move should no longer wait for.
    gone: BTreeSet<BrokerId>,
    /// Those that have not ended.
    holds: BTreeMap<HoldSubject, Timestamp>,
    placed_by_hand: usize,
    is_settled: bool,
    awaits_unregistered: bool,
    awaits_reports: bool,
    has_level: bool,
}

/// The input of a round.
#[derive(Clone)]
pub struct Survey {
    pub situation: Situation,
    pub image: Image,
    /// Rises with each report that brings news.
    pub usage_version: u64,
    facts: PlanFacts,
    /// The findings of silent racks, and of an outage.
    outage: Vec<Finding>,
    settings: Settings,
    placed_by_hand: OrdMap<TopicIdPartition, Instant>,
    now: Now,
    /// For how long brokers have been absent. One without a registration is absent since this controller began.
    absences: BTreeMap<BrokerId, Duration>,
    leading_for: Duration,
    calm_for: Duration,
}

/// The output of a round. Each partition has the epoch that the round has seen.
#[derive(Clone, Debug)]
pub struct BalanceOrders {
    situation: Situation,
    starts: Vec<(PlannedMove, PartitionEpoch)>,
    withdrawals: Vec<Withdrawal>,
    /// `None`: they are the same as before.
    stalled: Option<StalledReplicas>,
    /// The brokers whose waits begin or are renewed, each with the number of its wait.
    peaks: Vec<(BrokerId, u32)>,
    /// The size of all partitions, which tells a peak from a trough.
    stored_bytes: u64,
}

impl BalanceOrders {
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty() && self.withdrawals.is_empty() && self.peaks.is_empty() && self.stalled.is_none()
    }
}

/// The serving brokers that an operator has closed to new replicas, by a maintenance or a cordon, or by emptying them.
pub fn closed_brokers(image: &Image, facts: &PlanFacts) -> Vec<BrokerId> {
    let serving = image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.id);
    serving.filter(|id| facts.resting.contains(id) || facts.is_cordoned(image, *id) || image.is_emptied(*id)).collect()
}

/// The configs in force.
pub fn balance_config(of_file: &BalanceConfig, image: &Image) -> BalanceConfig {
    let dynamic = image.resource_configs(&ConfigResource::cluster());
    of_file.with_dynamic(|name| Some(&**dynamic?.get(name)?))
}

impl Decider {
    pub fn balance_memory(&self, now: Instant) -> BalanceMemory {
        let fenced = self.overlay.brokers().filter(|broker| broker.fenced);
        let earlier_absences = fenced.map(|broker| ((broker.id, broker.epoch), self.absence(broker.id, now))).collect();
        let state = BalanceState {
            reports: UsageReports::default(),
            excused: BTreeMap::new(),
            outage_at: None,
            earlier_absences,
            ..self.balancer.clone()
        };
        BalanceMemory { state, lapsed_at: now }
    }

    /// For a new decider. The time of the lapse counts neither as absence nor as calm.
    pub fn resume_balancer(&mut self, BalanceMemory { state, lapsed_at }: BalanceMemory) {
        let lapse = self.balancer.began.saturating_since(lapsed_at);
        self.balancer = BalanceState {
            reports_since: self.balancer.reports_since,
            inherited: std::mem::take(&mut self.balancer.inherited),
            began: state.began + lapse,
            calm_since: state.calm_since + lapse,
            ..state
        };
    }

    /// The input of a round. It is called at least once a second, and notes whether the brokers have changed.
    pub fn survey(&mut self, now: Now) -> Survey {
        let holds = holds::in_force(&self.overlay, now.wall);
        let watched = self.overlay.brokers().filter(|broker| !holds.contains_key(&HoldSubject::Broker(broker.id)));
        let members: Vec<_> = watched.map(|broker| (broker.id, broker.epoch, broker.is_active())).collect();
        if members != self.balancer.members {
            self.balancer.members = members;
            self.balancer.unsettle(now.instant);
        }
        self.balancer.forget_old_placements(now.instant);
        self.excuse_outage(now.instant);
        let situation = self.situation(now);
        let outage = situation.outage(|id| self.replicas.held(&self.overlay, id).next().is_some());
        self.balancer.outage_at = outage.iter().any(|one| one.kind == FindingKind::Outage).then_some(now.instant);
        Survey {
            outage,
            image: self.overlay.clone(),
            usage_version: self.balancer.reports.version,
            facts: self.facts_of(&situation, now),
            settings: self.settings.clone(),
            placed_by_hand: self.balancer.placed_by_hand.clone(),
            now,
            absences: self.overlay.brokers().map(|broker| (broker.id, self.absence(broker.id, now.instant))).collect(),
            leading_for: now.instant.saturating_since(self.balancer.began),
            calm_for: now.instant.saturating_since(self.balancer.calm_since),
            situation,
        }
    }

    /// The facts for an operator's plan, which replaces brokers without a registration at once.
    pub fn plan_facts(&self, now: Now) -> PlanFacts {
        PlanFacts { awaits_unregistered: false, ..self.facts_of(&self.situation(now), now) }
    }

    fn facts_of(&self, situation: &Situation, now: Now) -> PlanFacts {
        PlanFacts {
            lost: situation.brokers_in(Standing::Lost).collect(),
            stalled: self.balancer.stalled.clone(),
            awaits_unregistered: situation.awaits_unregistered,
            ..PlanFacts::new(&self.overlay, self.balancer.reports.usage.clone(), situation.config.clone(), now.wall)
        }
    }

    fn silence(&self, id: BrokerId, now: Instant) -> Duration {
        self.liveness.silence(id, now).min(now.saturating_since(self.balancer.began))
    }

    fn absence(&self, id: BrokerId, now: Instant) -> Duration {
        let absence = self.silence(id, now).saturating_sub(self.balancer.excused.get(&id).copied().unwrap_or_default());
        match self.overlay.broker(id).and_then(|broker| self.balancer.earlier_absences.get(&(id, broker.epoch))) {
            Some(earlier) if !self.liveness.has_heard(id) => absence.saturating_add(*earlier),
            _ => absence,
        }
    }

    /// Whether a move should no longer wait for this broker. A target is awaited as long as any other broker that is down.
    pub(crate) fn is_gone(&self, image: &Image, id: BrokerId, now: Now) -> bool {
        let Some(broker) = image.broker(id) else { return true };
        let is_lost = || self.absence(id, now.instant) >= balance_config(&self.settings.balance, image).absence;
        let is_closed = image.maintenance_end(id, now.wall).is_some() || image.is_emptied(id);
        is_closed || broker.fenced && (broker.fenced_by_operator || is_lost()) && !active(Bug::DeadTargetAwaited)
    }

    fn excuse_outage(&mut self, now: Instant) {
        let passed = self.balancer.outage_at.map(|at| now.saturating_since(at)).unwrap_or_default();
        let excuse = |id: BrokerId| {
            let before = self.balancer.excused.get(&id).copied().unwrap_or_default();
            (id, (before + passed).min(self.silence(id, now)))
        };
        let fenced = self.overlay.brokers().filter(|broker| broker.fenced);
        self.balancer.excused = fenced.map(|broker| excuse(broker.id)).collect();
    }

    fn situation(&self, now: Now) -> Situation {
        let image = &self.overlay;
        let config = balance_config(&self.settings.balance, image);
        let holds = holds::in_force(image, now.wall);
        let standing = |broker: &BrokerRegistration| match broker {
            BrokerRegistration { decommissioning: true, .. } => Standing::Decommissioning,
            _ if holds.contains_key(&HoldSubject::Broker(broker.id)) => Standing::Resting,
            _ if broker.is_active() && self.liveness.has_heard(broker.id) => Standing::Serving,
            _ if broker.is_active() => Standing::Unheard,
            _ if broker.fenced_by_operator && self.liveness.is_connected(broker.id, now.instant) => Standing::Resting,
            _ if broker.fenced && self.absence(broker.id, now.instant) >= config.absence => Standing::Lost,
            _ => Standing::Absent,
        };
        let brokers: Vec<_> = image.brokers().map(|broker| (broker.clone(), standing(broker))).collect();
        Situation {
            gone: image.brokers().map(|broker| broker.id).filter(|id| self.is_gone(image, *id, now)).collect(),
            placed_by_hand: self.balancer.placed_by_hand.len(),
            is_settled: now.instant.saturating_since(self.balancer.calm_since) >= config.settle,
            awaits_unregistered: now.instant.saturating_since(self.balancer.began) < config.absence,
            awaits_reports: self.awaits_reports(now.instant),
            has_level: image.record_level() >= BALANCE_RECORD_LEVEL,
            brokers,
            holds,
            config,
        }
    }

    /// Carries out the orders of a round, as far as their facts still hold.
    pub fn carry_out(&mut self, context: &mut Context<'_>, orders: &BalanceOrders) -> Decision<()> {
        if let Some(stalled) = &orders.stalled {
            self.balancer.stalled = stalled.clone();
            self.balancer.reports.version += 1;
        }
        if orders.situation != self.situation(context.now) {
            return self.answer(());
        }
        let mut draft = self.draft(context);
        let is_as_seen = |at: TopicIdPartition, epoch| {
            self.overlay.partition(at.topic_id, at.partition).is_some_and(|found| found.partition_epoch == epoch)
        };
        let mut withdrawn = 0;
        let mut departures = Vec::new();
        for withdrawal in orders.withdrawals.iter().filter(|one| is_as_seen(one.at, one.epoch)) {
            if withdrawal.is_for_room {
                departures.push((withdrawal.target, withdrawal.at));
            }
            if let Some(kept) = draft.withdraw(withdrawal, &self.settings) {
                self.balancer.departures.remove(&(kept, withdrawal.at));
                withdrawn += 1;
            }
        }
        if withdrawn > 0 {
            draft.event(Event::MovesWithdrawn { partitions: withdrawn });
        }
        let mut begun = BTreeMap::<Goal, usize>::new();
        let mut has_skipped = false;
        for (planned, epoch) in &orders.starts {
            if !is_as_seen(planned.at, *epoch) || has_skipped && planned.goal != Goal::Replicas {
                has_skipped = true;
                continue;
            }
            // A report of an earlier copy would be taken for this one.
            planned.adding().for_each(|id| self.balancer.reports.forget(id, planned.at));
            draft.reassign(&planned.partition, &planned.target, Some(planned.goal), &self.settings);
            *begun.entry(planned.goal).or_default() += 1;
            if planned.goal >= Goal::Room {
                let leaving = planned.current.iter().filter(|id| !planned.target.contains(id));
                departures.extend(leaving.map(|id| (*id, planned.at)));
                planned.adding().for_each(|id| self.balancer.note_arrival(id, planned.at, orders.stored_bytes));
            }
            if planned.adding().next().is_none() {
                // The new preferred leader is elected with the next tick, if `auto.leader.rebalance.enable` allows it.
                self.balance_due = self.balance_due.min(context.now.instant);
            }
        }
        begun.into_iter().for_each(|(goal, partitions)| draft.event(Event::MovesBegun { goal, partitions }));
        self.balancer.note_reliefs(&mut draft, orders, &departures);
        self.decide(draft, ())
    }
}

impl Situation {
    /// A broker that this controller has not heard may be one of many that have died.
    fn is_unsure(&self) -> bool {
        self.brokers_in(Standing::Unheard).next().is_some()
    }

    fn brokers_in(&self, wanted: Standing) -> impl Iterator<Item = BrokerId> {
        self.brokers.iter().filter(move |(_, standing)| *standing == wanted).map(|(broker, _)| broker.id)
    }

    /// The findings of silent racks, and of an outage. A broker without replicas is missed by nobody.
    fn outage(&self, has_replicas: impl Fn(BrokerId) -> bool) -> Vec<Finding> {
        let silent = self.brokers_in(Standing::Absent).chain(self.brokers_in(Standing::Lost));
        let silent: BTreeSet<BrokerId> = silent.filter(|id| has_replicas(*id)).collect();
        let counted = self.brokers.iter().map(|(broker, _)| broker);
        let counted = Vec::from_iter(counted.filter(|broker| broker.is_active() || has_replicas(broker.id)));
        let mut racks = BTreeMap::<&str, Vec<BrokerId>>::new();
        for broker in &counted {
            broker.rack.iter().for_each(|rack| racks.entry(rack).or_default().push(broker.id));
        }
        let mut findings = Vec::new();
        for (rack, brokers) in racks.iter().filter(|(_, ids)| ids.iter().all(|id| silent.contains(id))) {
            let finding = Finding { brokers: brokers.clone(), ..Finding::new(FindingKind::RackSilent) };
            findings.extend((racks.len() > 1).then(|| Finding { rack: Some((*rack).to_owned()), ..finding }));
        }
        let is_rack_out = findings.iter().any(|rack| rack.brokers.len() > 1);
        if silent.len() > 1 && (is_rack_out || silent.len() * 3 >= counted.len()) && !active(Bug::OutageIsRepaired) {
            findings.extend(Finding::of_brokers(FindingKind::Outage, silent));
        }
        findings
    }
}

impl Draft {
    /// The facts for placements and decommissions, which do not depend on absences.
    pub(crate) fn plan_facts(&self) -> PlanFacts {
        PlanFacts::new(&self.image, self.usage.clone(), balance_config(&self.balance, &self.image), self.time)
    }

    pub(crate) fn takers(&self) -> &Takers {
        self.takers.get_or_init(|| Takers::of(&self.image, &self.plan_facts()))
    }

    /// # Errors
    /// INVALID_REPLICA_ASSIGNMENT if one of these brokers takes no new replica.
    pub(crate) fn check_cordons<'a>(&self, mut brokers: impl Iterator<Item = &'a BrokerId>) -> Result<(), ApiError> {
        let Some(id) = brokers.find(|id| self.takers().cordoned.contains(id)) else { return Ok(()) };
        let message =
            format!("The manual partition assignment includes broker {id}, but all its log directories are cordoned.");
        Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message))
    }
}
