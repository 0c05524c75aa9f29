//! The balancer, which reassigns partitions automatically.
//!
//! 1. [`Decider::survey`] classifies the brokers, and takes a cheap snapshot of the inputs of a planning round.
//! 2. [`Balancer::round`] plans on that snapshot. This may take a second, so it runs on another thread.
//! 3. [`Decider::carry_out`] starts the planned moves, unless the [`Situation`] or their partitions have changed
//!    meanwhile.
//!
//! Each move is an ordinary reassignment that is tagged with its goal. The only other persistent state is the holds,
//! such as a pause. After a controller failover, the moves and holds continue, but the absence timers of all brokers
//! restart from zero, and recent manual reassignments are forgotten.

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
use odradek_metadata::plan::{Finding, FindingKind, PlanFacts, PlannedMove, StalledReplicas, Takers};
use odradek_metadata::{BrokerRegistration, ConfigResource, Image};

pub use self::holds::HOLD_AFTER_OPERATOR;
use self::reliefs::Departure;
pub use self::reports::UsageReport;
use self::reports::UsageReports;
pub use self::round::{BalanceReport, Balancer, BalancerState, FindingLevel, GoalProgress};
use self::withdrawals::Withdrawal;
use crate::decider::{Context, Decider, Decision, Draft, Event};

/// The balancer's in-memory state on the active controller. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct BalanceState {
    pub reports: UsageReports,
    /// When this controller began to collect `reports`. `inherited` lists the brokers that were alive at that time.
    reports_since: Instant,
    inherited: Vec<BrokerId>,
    /// The out-of-sync replicas that the last round found to be making no progress.
    stalled: StalledReplicas,
    began: Instant,
    /// The brokers that are not in maintenance, and whether each was active at the last survey.
    members: Vec<(BrokerId, BrokerEpoch, bool)>,
    /// When `members` last changed, or the cluster was otherwise marked as unsettled.
    calm_since: Instant,
    /// For each fenced broker, the downtime that fell within a cluster-wide outage. It does not count as absence,
    /// because machines do not all boot at the same time.
    excused: BTreeMap<BrokerId, Duration>,
    /// The time of the last survey, if that survey found an outage.
    outage_at: Option<Instant>,
    /// The partitions that operators have recently reassigned, and when.
    placed_by_hand: OrdMap<TopicIdPartition, Instant>,
    /// A lower bound on the oldest time in `placed_by_hand`.
    first_placed: Option<Instant>,
    /// The replicas that were moved off a broker to free disk space or to even out the cluster, used to detect
    /// oscillation. Cleared on several occasions, such as when the brokers change or a broker's cooldown begins.
    pub departures: OrdMap<(BrokerId, TopicIdPartition), Departure>,
    /// How long each fenced broker had been absent when this controller last lost contact with the quorum.
    earlier_absences: BTreeMap<(BrokerId, BrokerEpoch), Duration>,
}

/// The balancer state that a controller saves when it loses contact with the quorum, and restores if it resumes in the
/// same term.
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

    /// Restarts the settling period and clears the departures, because the cluster is changing (for example during a
    /// restore).
    pub fn unsettle(&mut self, now: Instant) {
        self.calm_since = now;
        self.departures.clear();
    }
}

/// The balancer's classification of a registered broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Serving,
    /// Not fenced, but this controller has not received a heartbeat from it yet.
    Unheard,
    /// In maintenance, or running but fenced by an operator.
    Resting,
    Decommissioning,
    /// Not serving, but not yet down for long enough to count as lost.
    Absent,
    Lost,
}

/// The cluster-wide conditions that decide whether moves may begin. Partition states and sizes are not included.
#[derive(Clone, Debug, PartialEq)]
pub struct Situation {
    config: BalanceConfig,
    brokers: Vec<(Arc<BrokerRegistration>, Standing)>,
    /// The registered brokers that a move should no longer wait for.
    gone: BTreeSet<BrokerId>,
    /// The holds that have not expired, each with its end time.
    holds: BTreeMap<HoldSubject, Timestamp>,
    placed_by_hand: usize,
    is_settled: bool,
    awaits_unregistered: bool,
    awaits_reports: bool,
}

/// A snapshot of the cluster, which is the input of one planning round of the balancer.
#[derive(Clone)]
pub struct Survey {
    pub situation: Situation,
    pub image: Image,
    /// Incremented when a report changes the disk usage data, or when the stalled replicas change.
    pub usage_version: u64,
    facts: PlanFacts,
    /// The findings about racks whose brokers are all down, and about a cluster-wide outage.
    outage: Vec<Finding>,
    placed_by_hand: OrdMap<TopicIdPartition, Instant>,
    now: Now,
    /// How long each registered broker has been absent. An unregistered broker counts as absent since this controller
    /// became active.
    absences: BTreeMap<BrokerId, Duration>,
    leading_for: Duration,
    calm_for: Duration,
}

/// The actions that a planning round has decided on. Each partition carries the epoch that the round saw, so that stale
/// actions can be skipped.
#[derive(Clone, Debug)]
pub struct BalanceOrders {
    situation: Situation,
    starts: Vec<(PlannedMove, PartitionEpoch)>,
    withdrawals: Vec<Withdrawal>,
    /// The new set of stalled replicas, or `None` if it is unchanged.
    stalled: Option<StalledReplicas>,
    /// The brokers whose full-disk cooldown begins or is renewed, each with its count of cooldowns including this one.
    peaks: Vec<(BrokerId, u32)>,
    /// The total size of all partitions, used to distinguish a peak in disk usage from a trough.
    stored_bytes: u64,
}

impl BalanceOrders {
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty() && self.withdrawals.is_empty() && self.peaks.is_empty() && self.stalled.is_none()
    }
}

/// Returns the active brokers that an operator has closed to new replicas by putting them in maintenance, cordoning
/// them or emptying them.
pub fn closed_brokers(image: &Image, facts: &PlanFacts) -> Vec<BrokerId> {
    let serving = image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.id);
    serving.filter(|id| facts.resting.contains(id) || facts.is_cordoned(image, *id) || image.is_emptied(*id)).collect()
}

/// Returns the effective balancer configuration: the values from the file, overridden by dynamic cluster configs.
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

    /// Restores saved balancer state into a new decider. The time without quorum counts towards neither broker absence
    /// nor the settling period.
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

    /// Takes the snapshot for a planning round, and restarts the settling period if the brokers have changed. Called
    /// periodically, and after metadata changes.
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
            placed_by_hand: self.balancer.placed_by_hand.clone(),
            now,
            absences: self.overlay.brokers().map(|broker| (broker.id, self.absence(broker.id, now.instant))).collect(),
            leading_for: now.instant.saturating_since(self.balancer.began),
            calm_for: now.instant.saturating_since(self.balancer.calm_since),
            situation,
        }
    }

    /// Returns the planning inputs for an operator's plan. Unlike the balancer, such a plan does not wait before it
    /// replaces unregistered brokers.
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

    /// Returns true if a move should stop waiting for this broker, because it is unregistered, in maintenance, emptied,
    /// fenced by an operator or lost. A move's target gets the same absence timeout as any other broker.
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
            brokers,
            holds,
            config,
        }
    }

    /// Applies the orders of a planning round, skipping those whose preconditions have changed since the survey. After
    /// a skipped move, only repairs are started.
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
            // Otherwise the size reported for an earlier replica on the same broker would be mistaken for this move's
            // progress.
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
    /// Returns true if an unfenced broker has not yet sent this controller a heartbeat. It may be one of many that have
    /// died.
    fn is_unsure(&self) -> bool {
        self.brokers_in(Standing::Unheard).next().is_some()
    }

    fn brokers_in(&self, wanted: Standing) -> impl Iterator<Item = BrokerId> {
        self.brokers.iter().filter(move |(_, standing)| *standing == wanted).map(|(broker, _)| broker.id)
    }

    /// Returns findings for racks whose brokers are all down, if there are several racks, and for a cluster-wide
    /// outage. Brokers that are down but have no replicas are ignored.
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
    /// Returns the planning inputs for replica placement and decommissions, which do not depend on broker absences.
    pub(crate) fn plan_facts(&self) -> PlanFacts {
        PlanFacts::new(&self.image, self.usage.clone(), balance_config(&self.balance, &self.image), self.time)
    }

    pub(crate) fn takers(&self) -> &Takers {
        self.takers.get_or_init(|| Takers::of(&self.image, &self.plan_facts()))
    }

    /// Checks that a manual assignment uses no cordoned broker.
    ///
    /// # Errors
    /// INVALID_REPLICA_ASSIGNMENT if all log directories of one of the `brokers` are cordoned.
    pub(crate) fn check_cordons<'a>(&self, mut brokers: impl Iterator<Item = &'a BrokerId>) -> Result<(), ApiError> {
        let Some(id) = brokers.find(|id| self.takers().cordoned.contains(id)) else { return Ok(()) };
        let message =
            format!("The manual partition assignment includes broker {id}, but all its log directories are cordoned.");
        Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message))
    }
}
