//! The balancer: when it moves, when it waits, and what it says.

#[path = "balance/remedies.rs"]
mod remedies;
#[path = "balance/safety.rs"]
mod safety;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_common::time::{Now, Timestamp};
use odradek_common::{BrokerId, ErrorCode, PartitionIndex, TopicIdPartition, TopicPartition, Uuid};
use odradek_controller_core::alter_partition::{AlterPartition, IsrChange};
use odradek_controller_core::balance::BalancerState::*;
use odradek_controller_core::balance::{BalanceReport, Balancer, BalancerState, FindingLevel, UsageReport};
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::configs::{ConfigChange, ConfigOperation};
use odradek_controller_core::decommission::DecommissionProgress;
use odradek_controller_core::directories::AssignDirectories;
use odradek_controller_core::heartbeat::Heartbeat;
use odradek_controller_core::reassignment::Reassignment;
use odradek_controller_core::topics::{NewTopic, TopicRef};
use odradek_controller_core::{ApiError, Context, Decider, Decision, Settings};
use odradek_metadata::ConfigResource;
use odradek_metadata::balance::{Goal, HoldSubject};
use odradek_metadata::plan::{DiskUsage, FindingKind, Plan, PlanRequest, PlannedMove, ReplicaUsage, plan};

use crate::cluster::{Broker, Cluster, code, settings};

const GIB: u64 = 1 << 30;
const HOUR_MS: i64 = 3_600_000;
/// Longer than the absence and than the time to settle.
const LONG: u64 = 25;

/// A cluster with its balancer. A replica has 10 GiB, unless `sizes` names its topic.
struct Scene {
    cluster: Cluster,
    settings: Settings,
    balancer: Balancer,
    running: BTreeMap<i32, Broker>,
    racks: Vec<&'static str>,
    /// The brokers whose disks other files have filled.
    full: BTreeSet<i32>,
    /// The bytes of other files on the disks that also count their replicas.
    foreign: BTreeMap<i32, u64>,
    sizes: BTreeMap<&'static str, u64>,
    /// The size of the replicas that are out of sync on these brokers.
    lagging: BTreeMap<i32, u64>,
    /// The bytes of replicas that have left these brokers, and whose files are still there.
    leaving: BTreeMap<i32, u64>,
    /// The moves that have begun.
    moves: usize,
    wall_ahead_ms: i64,
}

impl Scene {
    /// An empty rack stands for none.
    fn new(mode: &str, racks: &[&'static str]) -> Self {
        let mode = format!("odradek.balance.mode={mode}");
        let lines =
            ["min.insync.replicas=2", "odradek.balance.absence.ms=20000", "odradek.balance.settle.ms=10000", &mode];
        let mut this = Self {
            cluster: Cluster::new(settings(&lines)),
            settings: settings(&lines),
            balancer: Balancer::default(),
            running: BTreeMap::new(),
            racks: racks.to_vec(),
            full: BTreeSet::new(),
            foreign: BTreeMap::new(),
            sizes: BTreeMap::new(),
            lagging: BTreeMap::new(),
            leaving: BTreeMap::new(),
            moves: 0,
            wall_ahead_ms: 0,
        };
        (1..=racks.len() as i32).for_each(|id| this.start(id));
        this
    }

    fn run<R>(&mut self, decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R>) -> R {
        let wall = self.now().wall;
        self.cluster.run(|decider, context| {
            context.now.wall = wall;
            decide(decider, context)
        })
    }

    /// After a clean stop. The broker has two log directories.
    fn start(&mut self, id: i32) {
        let rack = self.racks.get(id as usize - 1).filter(|rack| !rack.is_empty()).map(|rack| (*rack).to_owned());
        let known = self.cluster.image.broker(BrokerId(id)).map(|broker| broker.epoch);
        let fresh = self.cluster.registration(id);
        let previous_broker_epoch = known.unwrap_or(fresh.previous_broker_epoch);
        let log_dirs = vec![Uuid([100 + id as u8; 16]), Uuid([200 + id as u8; 16])];
        let request = RegisterBroker { rack, previous_broker_epoch, log_dirs, ..fresh };
        let epoch = self.cluster.register(&request).expect("registered");
        let mut broker = Broker { id: BrokerId(id), epoch, incarnation: request.incarnation, stream: epoch.0 as u64 };
        self.cluster.beat(&mut broker).expect("registered");
        self.running.insert(id, broker);
    }

    fn kill(&mut self, ids: &[i32]) {
        ids.iter().for_each(|id| self.cluster.kill(&self.running.remove(id).expect("it runs")));
    }

    fn create(&mut self, name: &str, lists: &[&[i32]], configs: &[(&str, &str)]) {
        let assignments = (0..).zip(lists).map(|(index, ids)| (PartitionIndex(index), brokers(ids))).collect();
        let configs = configs.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect();
        let topic = NewTopic { name: name.to_owned(), partitions: -1, replication_factor: -1, assignments, configs };
        self.cluster.create(topic).expect("created");
    }

    fn set(&mut self, resource: ConfigResource, name: &str, value: &str) -> Result<(), ApiError> {
        let change =
            ConfigChange { resource, operations: vec![(name.to_owned(), ConfigOperation::Set(value.to_owned()))] };
        self.run(|decider, context| decider.incremental_alter_configs(context, &[change], false)).remove(0).result
    }

    fn reassign(&mut self, topic: &str, replicas: Option<&[i32]>) -> Result<(), ApiError> {
        let wanted = [Reassignment { partition: TopicPartition::new(topic, 0), replicas: replicas.map(brokers) }];
        self.run(|decider, context| decider.alter_partition_reassignments(context, &wanted, true)).remove(0).result
    }

    /// The plan of an operator who names these brokers.
    fn plan_for(&self, named: &[i32]) -> Plan {
        let request = PlanRequest { brokers: brokers(named), ..PlanRequest::default() };
        plan(&self.cluster.image, &self.cluster.decider.plan_facts(self.now()), &request).expect("a plan")
    }

    /// Returns the refusals.
    fn run_plan(&mut self, plan: &Plan) -> Vec<ApiError> {
        let wanted =
            |one: &PlannedMove| Reassignment { partition: one.partition.clone(), replicas: Some(one.target.clone()) };
        let wanted = Vec::from_iter(plan.moves.iter().map(wanted));
        let outcomes = self.run(|decider, context| decider.reassign_and_empty(context, &wanted, true, &plan.emptied));
        outcomes.into_iter().filter_map(|one| one.result.err()).collect()
    }

    fn decommission(&mut self, id: i32, is_dry_run: bool) -> Result<DecommissionProgress, ApiError> {
        self.run(|decider, context| decider.decommission_broker(context, BrokerId(id), is_dry_run))
    }

    fn recommission(&mut self, id: i32) {
        self.run(|decider, context| decider.recommission_broker(context, BrokerId(id))).expect("registered");
    }

    fn hold(&mut self, subject: HoldSubject, seconds: Option<u64>) -> Result<Option<Timestamp>, ApiError> {
        self.run(|decider, context| decider.hold_balancer(context, subject, seconds.map(Duration::from_secs)))
    }

    fn fail_over(&mut self) {
        self.cluster.change_leader(self.settings.clone());
        self.balancer = Balancer::default();
    }

    fn report_usage(&mut self) {
        // A decommissioned broker stops.
        self.running.retain(|_, broker| self.cluster.image.broker(broker.id).is_some());
        for (id, broker) in self.running.clone() {
            let held =
                self.cluster.image.partitions().filter(|(.., partition)| partition.replicas.contains(&broker.id));
            let replicas = held.map(|(topic, partition, found)| {
                let size = self.sizes.get(&*topic.name).copied().unwrap_or(10 * GIB);
                let lagging = self.lagging.get(&id).copied().filter(|_| !found.isr.contains(&broker.id));
                let bytes = if found.adding.contains(&broker.id) { GIB } else { lagging.unwrap_or(size) };
                (TopicIdPartition { topic_id: topic.id, partition }, Some(ReplicaUsage { disk: 0, bytes }))
            });
            let replicas = Vec::from_iter(replicas);
            let own: u64 = replicas.iter().filter_map(|(_, usage)| *usage).map(|usage| usage.bytes).sum();
            let free_bytes = match self.foreign.get(&id) {
                Some(foreign) => 1_000 * GIB - foreign - own,
                None if self.full.contains(&id) => 100 * GIB,
                None => 900 * GIB,
            };
            let report = UsageReport {
                broker_id: broker.id,
                broker_epoch: broker.epoch,
                disks: vec![DiskUsage {
                    total_bytes: 1_000 * GIB,
                    free_bytes,
                    free_bytes_min: GIB,
                    leaving_bytes: self.leaving.get(&id).copied().unwrap_or(0),
                    ..DiskUsage::default()
                }],
                replicas,
                ..UsageReport::default()
            };
            assert_eq!(self.run(|decider, _| decider.report_usage(report)), Ok(false));
        }
    }

    fn now(&self) -> Now {
        Now { instant: self.cluster.now, wall: Timestamp((self.cluster.now.0 / 1_000_000) as i64 + self.wall_ahead_ms) }
    }

    fn round(&mut self) -> BalanceReport {
        let now = self.now();
        let (orders, report) = self.balancer.round(&self.cluster.decider.survey(now));
        let before = self.cluster.image.clone();
        self.run(|decider, context| decider.carry_out(context, &orders));
        for ((.., old), (.., new)) in before.partitions().zip(self.cluster.image.partitions()) {
            assert_eq!(BTreeSet::from_iter(&old.isr), BTreeSet::from_iter(&new.isr), "the balancer changes no ISR");
            self.moves += usize::from(!old.is_reassigning() && new.is_reassigning());
        }
        report
    }

    /// Time passes with a round each second, and nothing is copied. Returns the last report.
    fn pass(&mut self, seconds: u64) -> BalanceReport {
        for _ in 0..seconds {
            self.cluster.pass(Duration::from_secs(1), &mut Vec::from_iter(self.running.values_mut()));
            self.report_usage();
            self.round();
        }
        self.round()
    }

    /// The replicas of running brokers catch up, except those of `slow`.
    fn catch_up(&mut self, slow: &[i32]) {
        let image = self.cluster.image.clone();
        for (topic, partition, found) in image.partitions().filter(|(.., found)| found.has_leader()) {
            let follows = |id: &&BrokerId| self.running.contains_key(&id.0) && !slow.contains(&id.0);
            let change = IsrChange {
                topic_id: topic.id,
                partition,
                leader_epoch: found.leader_epoch,
                new_isr: found.replicas.iter().filter(follows).map(|id| (*id, self.running[&id.0].epoch)).collect(),
                leader_recovery_state: found.leader_recovery_state,
                partition_epoch: found.partition_epoch,
            };
            let leader = &self.running[&found.leader.0];
            let request = AlterPartition { broker_id: leader.id, broker_epoch: leader.epoch, partitions: vec![change] };
            self.run(|decider, context| decider.alter_partition(context, &request)).expect("registered");
        }
    }

    /// Rounds and copies, until nothing moves.
    fn finish(&mut self) -> BalanceReport {
        for _ in 0..20 {
            self.catch_up(&[]);
            let report = self.pass(1);
            if report.state != Moving {
                return report;
            }
        }
        panic!("the moves do not end");
    }

    /// Other files change their size on these brokers, and the moves end.
    fn swing_to(&mut self, gibibytes: &[(i32, u64)]) -> BalanceReport {
        self.foreign.extend(gibibytes.iter().map(|(id, size)| (*id, size * GIB)));
        self.pass(1);
        self.finish()
    }

    /// The wall clock alone goes on.
    fn skip_hours(&mut self, hours: i64) {
        self.wall_ahead_ms += hours * HOUR_MS;
    }

    /// The hours for which a broker that has been too full still waits.
    fn wait_of(&self, id: i32) -> Option<i64> {
        let until = self.cluster.image.relief(BrokerId(id))?.until;
        Some((until.0 - self.now().wall.0 + HOUR_MS / 2) / HOUR_MS)
    }

    fn replicas(&self, topic: &str) -> Vec<i32> {
        self.cluster.partition(topic).replicas.iter().map(|id| id.0).collect()
    }

    fn count_on(&self, id: i32) -> usize {
        self.cluster.image.partitions().filter(|(.., partition)| partition.replicas.contains(&BrokerId(id))).count()
    }
}

fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn summary(report: &BalanceReport) -> (BalancerState, Vec<FindingKind>) {
    let findings = report.findings.iter().map(|(_, finding)| finding.kind);
    (report.state, findings.filter(|kind| !matches!(kind, FindingKind::Uneven | FindingKind::Oversized)).collect())
}

#[test]
fn a_dead_broker_is_replaced_after_its_absence_and_stays_registered() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    let waiting = it.pass(18);
    assert_eq!((summary(&waiting), it.moves), ((Waiting, vec![FindingKind::Absent]), 0));
    assert_eq!(waiting.findings[0].1.until, Some(Timestamp(it.now().wall.0 + 2_000)));
    let moving = it.pass(3);
    assert_eq!((moving.state, moving.goals[0].bytes_left), (Moving, Some(9 * GIB)));
    assert_eq!(it.cluster.partition("t").balance_goal, Some(Goal::Replicas));
    assert_eq!(summary(&it.finish()), (Balanced, vec![]));
    assert_eq!((it.replicas("t"), it.cluster.partition("t").balance_goal), (vec![1, 4, 3], None));
    assert!(it.cluster.image.broker(BrokerId(2)).is_some());
}

#[test]
fn the_default_only_advises_and_the_mode_is_dynamic() {
    assert_eq!(settings(&[]).balance.mode.name(), "advise");
    let mut it = Scene::new("advise", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    let report = it.pass(LONG);
    assert_eq!((summary(&report), it.moves), ((Advising, vec![FindingKind::Advice, FindingKind::Lost]), 0));
    assert!(report.findings.iter().all(|(level, _)| *level != FindingLevel::Problem));
    let for_one = it.set(ConfigResource::broker(BrokerId(1)), "odradek.balance.mode", "repair");
    assert_eq!(code(for_one), ErrorCode::InvalidConfig);
    it.set(ConfigResource::cluster(), "odradek.balance.mode", "off").expect("valid");
    assert_eq!(summary(&it.pass(1)), (Off, vec![]));
    it.set(ConfigResource::cluster(), "odradek.balance.mode", "repair").expect("valid");
    assert_eq!((it.pass(1).state, it.moves), (Moving, 1));
}

#[test]
fn new_brokers_get_their_share_when_all_have_settled() {
    for (mode, expected) in [("repair", (Advising, 0)), ("full", (Balanced, 4))] {
        let mut it = Scene::new(mode, &[""; 2]);
        it.create("t", &[&[1, 2], &[2, 1], &[1, 2], &[2, 1], &[1, 2], &[2, 1]], &[]);
        it.pass(LONG);
        it.start(3);
        let report = it.pass(8);
        assert_eq!((summary(&report).1.contains(&FindingKind::Settling), it.moves), (mode == "full", 0));
        it.pass(5);
        assert_eq!((it.finish().state, it.count_on(3)), expected);
        assert_eq!(it.moves, expected.1, "moves under way count at their targets");
    }
}

#[test]
fn sizes_that_swing_stop_moving_a_partition_back_and_forth() {
    let mut it = Scene::new("full", &[""; 2]);
    for (topic, broker, size) in [("saw", 1, 20), ("steady", 2, 20), ("small", 1, 2)] {
        it.create(topic, &[&[broker]], &[("min.insync.replicas", "1")]);
        it.sizes.insert(topic, size * GIB);
    }
    it.pass(LONG);
    let mut swing = |times: usize| {
        for size in [15, 25].repeat(times) {
            it.sizes.insert("saw", size * GIB);
            it.pass(1);
            it.finish();
        }
        it.moves
    };
    let moves = swing(5);
    assert_eq!((moves, swing(20)), (3, 3));
    assert_eq!(summary(&it.round()), (Balanced, vec![]));
    it.sizes.insert("saw", 15 * GIB);
    assert_eq!(summary(&it.pass(1)), (Waiting, vec![FindingKind::Relieved]));
}

#[test]
fn the_partner_of_a_broker_whose_sizes_swing_gets_no_wait() {
    let mut it = Scene::new("full", &[""; 2]);
    for (topic, broker, size) in [("saw", 1, 22), ("steady", 2, 20), ("small", 2, 2)] {
        it.create(topic, &[&[broker]], &[("min.insync.replicas", "1")]);
        it.sizes.insert(topic, size * GIB);
    }
    it.pass(LONG);
    // The first move comes in a trough, and leaves the steady broker.
    for size in [15, 25].repeat(10) {
        it.sizes.insert("saw", size * GIB);
        it.pass(1);
        it.finish();
    }
    let waits = [1, 2].map(|id| it.cluster.image.relief(BrokerId(id)).is_some());
    assert_eq!((waits, it.moves), ([true, false], 4));
}

#[test]
fn a_copy_that_ends_before_its_report_counts_with_the_size_of_its_source() {
    let mut it = Scene::new("full", &[""; 2]);
    it.create("t", &[&[1][..]; 10], &[("min.insync.replicas", "1")]);
    it.pass(LONG);
    it.catch_up(&[]);
    // No broker reports between these rounds.
    for _ in 0..10 {
        it.round();
        it.catch_up(&[]);
    }
    assert_eq!((it.moves, it.count_on(2)), (5, 5));
    assert_eq!((summary(&it.finish()), it.moves), ((Balanced, vec![]), 5));
}

/// Three even brokers with four replicas each.
fn even_scene(mode: &str) -> Scene {
    let mut it = Scene::new(mode, &[""; 3]);
    it.create("t", &[&[1][..], &[2], &[3]].repeat(4), &[("min.insync.replicas", "1")]);
    assert_eq!(it.pass(LONG).state, Balanced);
    it
}

#[test]
fn a_disk_that_swings_across_its_limit_is_relieved_once_also_across_failovers() {
    let mut it = even_scene("full");
    for _ in 0..30 {
        it.swing_to(&[(1, 785)]);
        it.skip_hours(12);
        it.fail_over();
        it.foreign.insert(1, 0);
        it.pass(LONG);
        it.skip_hours(12);
    }
    let report = it.finish();
    assert_eq!((summary(&report), it.moves, it.count_on(1)), ((Waiting, vec![FindingKind::Relieved]), 3, 1));
    let (level, finding) = &report.findings[0];
    assert_eq!((*level, &finding.brokers), (FindingLevel::Note, &brokers(&[1])));
    assert_eq!(finding.until, it.cluster.image.relief(BrokerId(1)).map(|relief| relief.until));
    let mut restored = odradek_metadata::Image::new();
    restored.apply_records(&Vec::from_iter(it.cluster.image.to_records()), it.cluster.image.offset()).expect("valid");
    assert_eq!(restored, it.cluster.image, "a snapshot has the wait");

    it.hold(HoldSubject::Cluster, Some(0)).expect("resumed");
    assert_eq!((it.swing_to(&[]).state, it.count_on(1), it.wait_of(1)), (Balanced, 4, None));
}

#[test]
fn the_wait_of_a_broker_grows_until_it_outlasts_the_swing() {
    let mut it = even_scene("full");
    let mut waits = Vec::new();
    for _ in 0..8 {
        let before = it.moves;
        it.swing_to(&[(1, 785)]);
        waits.extend(it.wait_of(1).map(|hours| (hours / 24, it.moves - before)));
        it.swing_to(&[(1, 0)]);
        for hours in [6 * 24, 24] {
            it.skip_hours(hours);
            it.swing_to(&[]);
        }
    }
    assert_eq!(waits, [(2, 3), (4, 3), (8, 3), (8, 0), (8, 0), (8, 0), (8, 0), (8, 0)], "days, and moves at each peak");
    assert_eq!((it.moves, it.wait_of(2), it.wait_of(3)), (15, None, None), "its partners have not been too full");
}

#[test]
fn a_relieved_broker_still_gets_repairs_and_the_others_are_still_evened_out() {
    let mut it = even_scene("full");
    it.swing_to(&[(1, 805)]);
    it.swing_to(&[(1, 0)]);
    it.start(4);
    it.pass(LONG);
    it.finish();
    assert_eq!([1, 2, 3, 4].map(|id| it.count_on(id)), [0, 4, 4, 4]);
    it.create("wide", &[&[2, 3, 4]], &[]);
    it.kill(&[4]);
    it.pass(LONG);
    it.finish();
    assert_eq!(BTreeSet::from_iter(it.replicas("wide")), [1, 2, 3].into());
}

#[test]
fn two_disks_that_peak_in_turn_stop_relieving_each_other_and_need_a_person() {
    let mut it = Scene::new("repair", &[""; 2]);
    it.create("t", &[&[1]], &[("min.insync.replicas", "1")]);
    for _ in 0..10 {
        it.swing_to(&[(1, 795), (2, 0)]);
        it.swing_to(&[(1, 0), (2, 795)]);
    }
    let report = it.swing_to(&[(1, 795), (2, 0)]);
    assert_eq!((summary(&report), it.moves), ((Stuck, vec![FindingKind::DiskFull, FindingKind::Relieved]), 4));
}

#[test]
fn a_copy_that_each_peak_withdraws_is_not_begun_again_and_again() {
    let mut it = even_scene("full");
    it.start(4);
    it.pass(LONG);
    let begun = it.moves;
    for size in [850, 0].repeat(10) {
        it.foreign.insert(4, size * GIB);
        it.pass(2);
    }
    assert_eq!((begun, it.moves, it.count_on(4)), (3, 3, 0));
}

#[test]
fn a_wait_ends_when_the_limit_is_raised_or_the_broker_has_a_new_disk() {
    let mut it = even_scene("full");
    it.swing_to(&[(1, 830), (2, 830), (3, 830)]);
    it.kill(&[1, 2]);
    it.pass(LONG);
    it.start(1);
    let replaced = RegisterBroker { log_dirs: vec![Uuid([77; 16])], ..it.cluster.registration(2) };
    it.cluster.register(&replaced).expect("registered");
    assert_eq!([1, 2, 3].map(|id| it.wait_of(id)), [Some(48), None, Some(48)]);
    for (percent, wait) in [("70", Some(48)), ("100", None)] {
        it.set(ConfigResource::cluster(), "odradek.balance.disk.percent", percent).expect("valid");
        assert_eq!([1, 3].map(|id| it.wait_of(id)), [wait; 2], "{percent}");
    }
}

#[test]
fn repairs_and_the_refilling_of_returned_brokers_are_no_swing() {
    let mut it = even_scene("full");
    it.create("wide", &[&[1, 2, 3][..]; 8], &[]);
    it.set(ConfigResource::topic("t"), "odradek.balance.enable", "false").expect("valid");
    it.start(4);
    for id in [4, 1, 4, 1] {
        it.pass(LONG);
        it.finish();
        it.kill(&[id]);
        it.pass(LONG);
        it.finish();
        it.start(id);
    }
    assert!(it.moves > 20, "{} moves", it.moves);
    assert_eq!(it.cluster.image.balance_holds().count(), 0);
}

#[test]
fn lapses_of_one_leadership_do_not_restart_an_absence() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    for moves in [0, 0, 1] {
        it.pass(8);
        assert_eq!(it.moves, moves);
        let memory = it.cluster.decider.balance_memory(it.cluster.now);
        it.cluster.now = it.cluster.now + Duration::from_secs(60);
        it.fail_over();
        it.cluster.decider.resume_balancer(memory);
    }
}

#[test]
fn a_repair_without_a_target_names_the_broker_in_maintenance() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.hold(HoldSubject::Broker(BrokerId(4)), Some(3_600)).expect("registered");
    it.kill(&[2]);
    let (_, finding) = it.pass(LONG).findings.remove(0);
    assert_eq!((finding.kind, finding.brokers), (FindingKind::NoBroker, brokers(&[4])));
}

#[test]
fn the_mode_advise_stores_no_wait() {
    let mut it = even_scene("advise");
    it.swing_to(&[(1, 900)]);
    assert_eq!(it.cluster.image.balance_holds().count(), 0);
}

#[test]
fn moves_to_a_broker_turn_to_another_when_its_maintenance_begins() {
    for is_repair in [true, false] {
        let mut it = Scene::new("repair", &[""; 4]);
        it.create("t", &[&[1, 2]], &[]);
        if is_repair {
            it.kill(&[2]);
        } else {
            it.run(|decider, context| decider.decommission_broker(context, BrokerId(2), false)).expect("there is room");
        }
        it.pass(LONG);
        assert_eq!(it.replicas("t"), [1, 3, 2]);
        it.hold(HoldSubject::Broker(BrokerId(3)), Some(3_600)).expect("registered");
        it.pass(3);
        it.catch_up(&[3]);
        assert_eq!(it.replicas("t"), [1, 4]);
    }
}

#[test]
fn a_rolling_restart_moves_nothing() {
    let mut it = Scene::new("full", &["a", "a", "b", "b"]);
    it.create("t", &[&[1, 3], &[3, 2], &[2, 4], &[4, 1]], &[]);
    assert_eq!(it.pass(LONG).state, Balanced);
    for id in 1..=4 {
        it.kill(&[id]);
        it.pass(15);
        it.start(id);
        it.pass(2);
        it.catch_up(&[]);
    }
    assert_eq!((it.pass(LONG).state, it.moves), (Balanced, 0));
}

#[test]
fn a_new_controller_counts_absences_anew_and_continues_the_moves() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    it.pass(15);
    it.fail_over();
    assert_eq!((it.pass(15).state, it.moves), (Waiting, 0));
    it.pass(6);
    it.fail_over();
    assert_eq!(it.pass(2).running.len(), 1);
    it.finish();
    assert_eq!((it.replicas("t"), it.moves), (vec![1, 4, 3], 1));
}

#[test]
fn nothing_moves_while_a_rack_or_a_third_is_silent() {
    use FindingKind::{Outage, RackSilent};
    for (racks, dead, expected) in [
        (&[""; 6][..], &[1, 2][..], (Stuck, vec![Outage])),
        (&["a", "a", "b", "b", "b", "c", "c", "c"], &[1, 2], (Stuck, vec![Outage, RackSilent])),
        (&[""; 7], &[1, 2], (Balanced, vec![])),
        (&["a", "b", "c", "c"], &[1], (Balanced, vec![])),
    ] {
        let mut it = Scene::new("repair", racks);
        it.create("t", &[&[3, 1]], &[]);
        it.create("u", &[&[4, 2]], &[]);
        it.kill(dead);
        it.pass(LONG);
        let report = it.finish();
        assert_eq!(
            (summary(&report), it.count_on(1)),
            (expected.clone(), usize::from(expected.0 == Stuck)),
            "{racks:?}"
        );
        assert_eq!(report.findings.iter().any(|(level, _)| *level == FindingLevel::Problem), expected.0 == Stuck);
    }
}

#[test]
fn an_outage_is_no_absence_so_the_broker_that_boots_last_keeps_its_replicas() {
    let mut it = Scene::new("repair", &["a", "a", "b", "b", "c", "c"]);
    it.create("t", &[&[1, 3, 5], &[2, 4, 6]], &[]);
    it.kill(&[5, 6]);
    it.pass(3 * LONG);
    it.start(5);
    it.catch_up(&[]);
    assert_eq!((summary(&it.pass(15)), it.moves), ((Waiting, vec![FindingKind::Absent]), 0));
    assert_eq!((it.pass(10).state, it.moves), (Moving, 1));
}

#[test]
fn short_outages_do_not_keep_a_dead_broker_from_being_replaced() {
    let mut it = Scene::new("repair", &[""; 5]);
    it.create("t", &[&[1, 2], &[3, 4]], &[]);
    it.kill(&[2]);
    for _ in 0..5 {
        it.pass(6);
        it.kill(&[4]);
        it.pass(3);
        it.start(4);
    }
    assert_eq!(it.moves, 1);
}

#[test]
fn a_reassignment_by_hand_to_a_lost_broker_needs_a_person() {
    let mut it = Scene::new("repair", &[""; 5]);
    it.create("t", &[&[1, 2]], &[]);
    it.reassign("t", Some(&[1, 5])).expect("valid");
    it.kill(&[5]);
    it.fail_over();
    assert_eq!(
        (summary(&it.pass(LONG)), it.moves),
        ((Stuck, vec![FindingKind::Blocked, FindingKind::Lost, FindingKind::Emptied]), 0)
    );
    it.reassign("t", None).expect("it moves");
    assert_eq!(summary(&it.pass(1)), (Balanced, vec![]));
}

#[test]
fn a_resumption_releases_a_cancelled_repair() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 3, 2]], &[]);
    it.kill(&[2]);
    it.pass(LONG);
    it.reassign("t", None).expect("it moves");
    assert_eq!(it.pass(5).state, Waiting);
    it.hold(HoldSubject::Cluster, Some(0)).expect("the level allows it");
    assert_eq!((it.pass(1).state, it.moves), (Moving, 2));
}

#[test]
fn new_partitions_and_decommissions_avoid_a_broker_in_maintenance() {
    let mut it = Scene::new("advise", &[""; 4]);
    it.create("t", &[&[1, 2], &[1, 2], &[1, 2], &[1, 2]], &[]);
    it.hold(HoldSubject::Broker(BrokerId(4)), Some(3_600)).expect("registered");
    let topic = NewTopic {
        name: "new".to_owned(),
        partitions: 8,
        replication_factor: 2,
        assignments: Vec::new(),
        configs: Vec::new(),
    };
    let topics = Vec::from_iter((0..50).map(|number| NewTopic { name: format!("new-{number}"), ..topic.clone() }));
    let outcomes = it.run(|decider, context| decider.create_topics(context, &topics, false));
    assert_eq!((outcomes.iter().filter(|one| one.result.is_ok()).count(), it.count_on(4)), (50, 0));
    it.run(|decider, context| decider.decommission_broker(context, BrokerId(2), false)).expect("there is room");
    assert_eq!(it.count_on(4), 0);
    it.create("wide", &[&[1, 3]], &[]);
    let refusal =
        it.run(|decider, context| decider.decommission_broker(context, BrokerId(1), false)).expect_err("no target");
    assert!(refusal.message.contains("End the maintenance of broker 4, add a broker"), "{refusal:?}");
}

#[test]
fn a_repair_that_waits_for_the_removal_of_files_says_so() {
    let mut it = Scene::new("repair", &[""; 3]);
    it.create("t", &[&[1, 2]], &[]);
    it.full.insert(3);
    it.kill(&[2]);
    it.pass(LONG);
    it.leaving.insert(3, 500 * GIB);
    it.report_usage();
    assert_eq!((summary(&it.round()), it.moves), ((Waiting, vec![FindingKind::Lost, FindingKind::Freeing]), 0));
}

#[test]
fn a_withdrawn_copy_is_not_mistaken_for_the_next_one() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    it.pass(LONG);
    let broker = it.running[&4].clone();
    let topic_id = it.cluster.image.topic_id("t").expect("created");
    let disk = |free_bytes| DiskUsage { total_bytes: 1_000 * GIB, free_bytes, ..DiskUsage::default() };
    let report = UsageReport {
        broker_id: broker.id,
        broker_epoch: broker.epoch,
        disks: vec![disk(GIB), disk(900 * GIB)],
        replicas: vec![(
            TopicIdPartition { topic_id, partition: PartitionIndex(0) },
            Some(ReplicaUsage { disk: 0, bytes: GIB }),
        )],
        ..UsageReport::default()
    };
    it.run(|decider, _| decider.report_usage(report)).expect("registered");
    for _ in 0..10 {
        it.round();
    }
    assert_eq!((it.replicas("t"), it.moves), (vec![1, 4, 3, 2], 2));
}

#[test]
fn a_replacement_is_undone_where_the_returned_replica_catches_up_first() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[2, 1, 3]], &[]);
    it.kill(&[2]);
    it.pass(LONG);
    it.start(2);
    assert_eq!(it.pass(2).state, Moving, "it has not caught up");
    it.catch_up(&[4]);
    it.pass(1);
    assert_eq!((it.replicas("t"), it.cluster.partition("t").isr.len()), (vec![2, 1, 3], 3));
    assert_eq!((it.pass(LONG).state, it.moves), (Balanced, 1));
}

#[test]
fn a_partition_without_a_living_replica_in_sync_is_not_touched() {
    let mut it = Scene::new("full", &[""; 4]);
    it.create("t", &[&[1]], &[("min.insync.replicas", "1")]);
    it.kill(&[1]);
    assert_eq!(summary(&it.pass(LONG)), (Stuck, vec![FindingKind::NoSource, FindingKind::Lost]));
    assert_eq!((it.replicas("t"), it.cluster.partition("t").has_leader()), (vec![1], false));
}

#[test]
fn an_eligible_leader_goes_only_if_enough_are_in_sync_afterwards() {
    let mut it = Scene::new("repair", &[""; 7]);
    it.create("t", &[&[1, 2, 3]], &[("min.insync.replicas", "3")]);
    it.full.extend([5, 6, 7]);
    it.kill(&[2, 3]);
    assert!(summary(&it.pass(LONG)).1.contains(&FindingKind::EligibleLeader));
    assert_eq!((it.cluster.partition("t").elr.to_vec(), it.moves), (brokers(&[2, 3]), 0));
    it.full.remove(&5);
    it.finish();
    assert_eq!((it.replicas("t"), it.cluster.partition("t").isr.len()), (vec![1, 4, 5], 3));
}

#[test]
fn three_brokers_need_a_fourth_and_still_repair_topics_with_two_replicas() {
    let mut it = Scene::new("repair", &[""; 3]);
    it.create("three", &[&[1, 2, 3]], &[]);
    it.create("two", &[&[1, 3]], &[]);
    it.kill(&[3]);
    it.pass(LONG);
    assert_eq!(summary(&it.finish()), (Stuck, vec![FindingKind::NoBroker, FindingKind::Lost]));
    assert_eq!((it.replicas("three"), it.replicas("two")), (vec![1, 2, 3], vec![1, 2]));
}

#[test]
fn a_target_that_dies_or_fills_up_is_replaced() {
    for dies in [true, false] {
        let mut it = Scene::new("repair", &[""; 7]);
        it.create("t", &[&[1, 2, 3]], &[]);
        it.kill(&[2]);
        it.pass(LONG);
        assert_eq!(it.replicas("t"), [1, 4, 3, 2]);
        if dies {
            it.kill(&[4]);
        } else {
            it.full.insert(4);
        }
        it.pass(LONG);
        it.finish();
        assert_eq!((it.replicas("t"), it.moves), (vec![1, 5, 3], 2));
    }
}

#[test]
fn a_move_that_copies_nothing_needs_a_person() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    assert_eq!(it.pass(300).state, Moving);
    assert_eq!(summary(&it.pass(LONG)), (Stuck, vec![FindingKind::Stalled, FindingKind::Lost]));
}

#[test]
fn a_broker_in_maintenance_keeps_its_replicas_while_another_is_repaired() {
    let mut it = Scene::new("repair", &[""; 5]);
    it.create("t", &[&[3, 1]], &[]);
    it.create("u", &[&[4, 2]], &[]);
    assert_eq!(code(it.hold(HoldSubject::Broker(BrokerId(9)), Some(60))), ErrorCode::BrokerIdNotRegistered);
    it.hold(HoldSubject::Broker(BrokerId(1)), Some(60)).expect("registered");
    it.kill(&[1, 2]);
    it.pass(LONG);
    assert_eq!(summary(&it.finish()).1, [FindingKind::Maintenance]);
    assert_eq!((it.count_on(1), it.count_on(2)), (1, 0));
    it.pass(40);
    it.finish();
    assert_eq!(it.count_on(1), 0, "the maintenance is over");
}

#[test]
fn a_pause_survives_a_failover_and_stops_orders_that_were_planned_before_it() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    it.cluster.pass(Duration::from_secs(LONG), &mut Vec::from_iter(it.running.values_mut()));
    let now = it.now();
    let (orders, _) = it.balancer.round(&it.cluster.decider.survey(now));
    assert!(!orders.is_empty());
    assert_eq!(it.hold(HoldSubject::Cluster, None), Ok(None));
    it.run(|decider, context| decider.carry_out(context, &orders));
    assert_eq!(it.replicas("t"), [1, 2, 3]);
    let mut restored = odradek_metadata::Image::new();
    restored.apply_records(&Vec::from_iter(it.cluster.image.to_records()), it.cluster.image.offset()).expect("valid");
    assert_eq!(restored, it.cluster.image, "a snapshot has the pause");
    it.fail_over();
    assert_eq!((it.pass(LONG).state, it.moves), (Paused, 0));
    it.hold(HoldSubject::Cluster, Some(0)).expect("resumed");
    assert_eq!((it.pass(1).state, it.cluster.image.balance_holds().count()), (Moving, 0));
}

#[test]
fn a_cancelled_move_rests_for_an_hour_also_after_a_failover() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 3, 2]], &[]);
    it.kill(&[2]);
    it.pass(LONG);
    it.reassign("t", None).expect("it moves");
    it.fail_over();
    assert_eq!((summary(&it.pass(3_590)), it.moves), ((Waiting, vec![FindingKind::Lost, FindingKind::Held]), 1));
    assert_eq!((it.pass(11).state, it.moves), (Moving, 2));
}

#[test]
fn a_person_wins_over_the_balancer() {
    let mut it = Scene::new("full", &["a", "a", "b", "b"]);
    it.create("t", &[&[1, 2]], &[]);
    it.create("pinned", &[&[3, 4]], &[("odradek.balance.enable", "false")]);
    it.pass(LONG);
    assert_eq!((it.cluster.partition("t").balance_goal, it.moves), (Some(Goal::Racks), 1));
    it.reassign("t", Some(&[4, 3])).expect("valid");
    assert_eq!(it.cluster.partition("t").balance_goal, None, "it is no longer throttled as the balancer's");
    it.finish();
    it.pass(LONG);
    assert_eq!((it.replicas("t"), it.replicas("pinned")), (vec![4, 3], vec![3, 4]));
    // A lost replica is replaced in both.
    it.kill(&[4]);
    it.pass(LONG);
    it.finish();
    assert_eq!(it.count_on(4), 0);
}

#[test]
fn evenness_waits_for_a_decommission() {
    let mut it = Scene::new("full", &[""; 3]);
    it.create("t", &[&[1, 2], &[1, 2], &[1, 2], &[1, 3]], &[]);
    it.start(4);
    it.run(|decider, context| decider.decommission_broker(context, BrokerId(3), false)).expect("there is room");
    assert_eq!((summary(&it.pass(LONG)), it.moves), ((Waiting, vec![FindingKind::Decommission]), 0));
}

#[test]
fn the_replicas_of_a_failed_disk_are_replaced_at_once() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    let broker = it.running[&2].clone();
    let failed = Uuid([202; 16]);
    let at =
        TopicIdPartition { topic_id: it.cluster.image.topic_id("t").expect("created"), partition: PartitionIndex(0) };
    let request = AssignDirectories { broker_id: broker.id, broker_epoch: broker.epoch, replicas: vec![(at, failed)] };
    it.run(|decider, context| decider.assign_directories(context, &request)).expect("registered");
    it.cluster
        .heartbeat(&broker, Heartbeat { offline_log_dirs: vec![failed], ..Heartbeat::default() })
        .expect("registered");
    it.pass(1);
    assert_eq!(it.replicas("t"), [1, 4, 3, 2]);
}

#[test]
fn a_deleted_topic_takes_its_moves_along() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.kill(&[2]);
    assert_eq!(it.pass(LONG).running.len(), 1);
    it.run(|decider, context| decider.delete_topics(context, &[TopicRef::Name("t".to_owned())]));
    assert_eq!(summary(&it.pass(1)), (Balanced, vec![]));
}

#[test]
fn a_topic_with_fewer_replicas_than_its_minimum_is_balanced_too() {
    let mut it = Scene::new("full", &[""; 2]);
    it.create("single", &[&[1], &[1], &[1], &[1]], &[]);
    it.pass(LONG);
    assert_eq!((summary(&it.finish()), it.count_on(2)), ((Balanced, vec![]), 2), "min.insync.replicas is 2");
}

#[test]
fn new_partitions_and_decommissions_avoid_full_and_cordoned_brokers() {
    let mut it = Scene::new("advise", &[""; 5]);
    it.full.insert(3);
    it.report_usage();
    it.set(ConfigResource::broker(BrokerId(4)), "cordoned.log.dirs", "*").expect("valid");
    let topic = |name: &str, replication_factor| NewTopic {
        name: name.to_owned(),
        partitions: 6,
        replication_factor,
        ..NewTopic::default()
    };
    it.cluster.create(topic("t", 2)).expect("created");
    it.run(|decider, context| decider.decommission_broker(context, BrokerId(5), false)).expect("there is room");
    assert_eq!((it.count_on(3), it.count_on(4)), (0, 0));
    it.cluster.create(topic("u", 3)).expect("the full broker is the last resort");
    let refusal = it.cluster.create(topic("v", 4)).expect_err("too few brokers");
    assert!(refusal.message.ends_with("all their log directories cordoned."), "{refusal:?}");
    assert_eq!(code(it.reassign("t", Some(&[1, 4]))), ErrorCode::InvalidReplicaAssignment);
}

#[test]
fn a_controller_that_lacks_a_report_asks_for_all() {
    let mut it = Scene::new("advise", &[""]);
    let broker = it.running[&1].clone();
    let report = |it: &mut Scene, sequence| {
        let report =
            UsageReport { broker_id: broker.id, broker_epoch: broker.epoch, sequence, ..UsageReport::default() };
        it.run(|decider, _| decider.report_usage(report)).expect("registered")
    };
    assert_eq!([1, 0, 1, 1, 3, 2].map(|sequence| report(&mut it, sequence)), [true, false, false, false, true, false]);
    let now = it.now();
    assert_eq!(it.cluster.decider.survey(now).usage_version, 1, "reports without news cause no round");
    it.fail_over();
    assert!(report(&mut it, 3));
}
