//! Plans: what they move and why, and that they end.

#[path = "plan/safety.rs"]
mod safety;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::config::BalanceConfig;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::{BrokerId, PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::Image;
use odradek_metadata::balance::Goal;
use odradek_metadata::plan::{
    BrokerUsage, DiskUsage, FindingKind, Plan, PlanFacts, PlanRequest, PlannedMove, ReplicaUsage, RoundRequest, Takers,
    exposed_to_one_rack, plan, plan_round,
};
use odradek_metadata::proto::{self, record::Kind};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::generator::{id, record, topic};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

#[derive(Clone, Debug, Default)]
struct SceneBroker {
    rack: Option<&'static str>,
    total: u64,
    /// Used by other files.
    foreign: u64,
    growth: u64,
    is_down: bool,
    is_lost: bool,
    is_cordoned: bool,
}

#[derive(Clone, Debug)]
struct ScenePartition {
    replicas: Vec<i32>,
    /// Of a move under way.
    target: Option<Vec<i32>>,
    bytes: u64,
}

/// Broker `n` is at position `n - 1`.
#[derive(Clone, Debug, Default)]
struct Scene {
    brokers: Vec<SceneBroker>,
    topics: Vec<Vec<ScenePartition>>,
    config: BalanceConfig,
}

fn at(topic: usize, partition: usize) -> TopicIdPartition {
    let topic_id = Uuid(id(topic as u32).try_into().expect("16 bytes"));
    TopicIdPartition { topic_id, partition: PartitionIndex(partition as i32) }
}

impl Scene {
    fn of(racks: &[Option<&'static str>]) -> Self {
        let broker =
            |rack: &Option<&'static str>| SceneBroker { rack: *rack, total: 1_000 * GIB, ..Default::default() };
        Self { brokers: racks.iter().map(broker).collect(), ..Self::default() }
    }

    /// A topic whose replicas go round robin over the first `brokers`.
    fn add(&mut self, brokers: usize, factor: usize, sizes: impl IntoIterator<Item = u64>) {
        let start = self.topics.len();
        let partition = |(index, bytes): (usize, u64)| {
            let replicas = (0..factor).map(|step| ((start + index + step) % brokers) as i32 + 1).collect();
            ScenePartition { replicas, target: None, bytes }
        };
        self.topics.push(sizes.into_iter().enumerate().map(partition).collect());
    }

    fn add_on(&mut self, replicas: &[i32], sizes: &[u64]) {
        let partition = |bytes: &u64| ScenePartition { replicas: replicas.to_vec(), target: None, bytes: *bytes };
        self.topics.push(sizes.iter().map(partition).collect());
    }

    fn partitions(&self) -> impl Iterator<Item = (TopicIdPartition, &ScenePartition)> {
        let topics = self.topics.iter().enumerate();
        topics.flat_map(|(topic, all)| all.iter().enumerate().map(move |(index, one)| (at(topic, index), one)))
    }

    fn image(&self) -> Image {
        let mut records = Vec::new();
        for (broker_id, broker) in (1..).zip(&self.brokers) {
            records.push(record(Kind::RegisterBroker(proto::RegisterBrokerRecord {
                broker_id,
                incarnation_id: id(1),
                rack: broker.rack.map(str::to_owned),
                fenced: broker.is_down,
                ..Default::default()
            })));
        }
        records.extend((0..self.topics.len() as u32).map(topic));
        for (at, ScenePartition { replicas, target, .. }) in self.partitions() {
            let target = target.as_ref().unwrap_or(replicas);
            let lacking =
                |all: &[i32], other: &[i32]| Vec::from_iter(all.iter().copied().filter(|id| !other.contains(id)));
            let isr = Vec::from_iter(replicas.iter().copied().filter(|id| !self.brokers[*id as usize - 1].is_down));
            records.push(record(Kind::Partition(proto::PartitionRecord {
                topic_id: at.topic_id.0.to_vec(),
                partition: at.partition.0,
                replicas: [target.clone(), lacking(replicas, target)].concat(),
                adding_replicas: lacking(target, replicas),
                removing_replicas: lacking(replicas, target),
                leader: isr.first().copied().unwrap_or(-1),
                isr,
                ..Default::default()
            })));
        }
        let mut image = Image::new();
        image.apply_records(&records, 1).expect("records that fit");
        image
    }

    fn facts(&self) -> PlanFacts {
        let mut usage = BTreeMap::new();
        for (id, broker) in (1..).zip(&self.brokers) {
            let of_broker = |(at, one): (TopicIdPartition, &ScenePartition)| {
                let is_copied = one.target.as_ref().is_some_and(|target| target.contains(&id));
                let bytes =
                    if one.replicas.contains(&id) { Some(one.bytes) } else { is_copied.then_some(one.bytes / 3) };
                Some((at, ReplicaUsage { disk: 0, bytes: bytes? }))
            };
            let replicas: BTreeMap<_, _> = self.partitions().filter_map(of_broker).collect();
            let used = broker.foreign + replicas.values().map(|replica| replica.bytes).sum::<u64>();
            let disk = DiskUsage {
                total_bytes: broker.total,
                free_bytes: broker.total.checked_sub(used).expect("no plan fills a disk beyond its size"),
                growth_bytes_per_second: broker.growth,
                is_cordoned: broker.is_cordoned,
                ..Default::default()
            };
            usage.insert(BrokerId(id), Arc::new(BrokerUsage { disks: vec![disk], replicas, is_complete: true }));
        }
        let lost = (1..).zip(&self.brokers).filter(|(_, broker)| broker.is_lost).map(|(id, _)| BrokerId(id));
        PlanFacts { usage: Arc::new(usage), config: self.config.clone(), lost: lost.collect(), ..Default::default() }
    }

    fn plan(&self) -> Plan {
        plan(&self.image(), &self.facts(), &PlanRequest::default()).expect("a plan")
    }

    fn round(&self, at_once: usize) -> Plan {
        let room = at_once.saturating_sub(self.partitions().filter(|(_, one)| one.target.is_some()).count());
        let request = RoundRequest {
            goals: &Goal::ALL,
            repairs_max: room,
            copies_max: room,
            reorders_max: if room == at_once { 1_000 } else { 0 },
            held: &BTreeMap::new(),
            min_in_sync: &|_| 1,
        };
        plan_round(&self.image(), &self.facts(), &request)
    }

    fn start(&mut self, moves: &[PlannedMove]) {
        for planned in moves {
            let topic = (0..self.topics.len()).find(|topic| at(*topic, 0).topic_id == planned.at.topic_id);
            let partition = &mut self.topics[topic.expect("a topic")][planned.at.partition.0 as usize];
            partition.target = Some(planned.target.iter().map(|id| id.0).collect());
            if planned.target.iter().all(|id| partition.replicas.contains(&id.0)) {
                partition.replicas = partition.target.take().expect("it was set");
            }
        }
    }

    fn finish(&mut self, mut is_done: impl FnMut() -> bool) {
        for partition in self.topics.iter_mut().flatten().filter(|one| one.target.is_some() && is_done()) {
            partition.replicas = partition.target.take().expect("it moves");
        }
    }

    /// Runs the operator's plan, and returns it.
    fn run(&mut self) -> Plan {
        let plan = self.plan();
        self.start(&plan.moves);
        self.finish(|| true);
        plan
    }

    /// Runs the balancer's rounds until none is left, and returns their moves. Between two rounds some moves end.
    fn balance(&mut self, at_once: usize, rng: &mut SplitMix64) -> Vec<PlannedMove> {
        let mut all = Vec::new();
        for _ in 0..2_000 {
            let first = self.round(at_once).first;
            if first.is_empty() && self.partitions().all(|(_, one)| one.target.is_none()) {
                return all;
            }
            self.start(&first);
            self.finish(|| rng.below(2) == 0);
            all.extend(first);
        }
        panic!("the moves do not end: {:?}", &all[all.len().saturating_sub(10)..]);
    }

    fn bytes(&self) -> Vec<u64> {
        let on = |id| self.partitions().filter(|(_, one)| one.replicas.contains(&id)).map(|(_, one)| one.bytes).sum();
        (1..=self.brokers.len() as i32).map(on).collect()
    }

    fn racks_of(&self, partition: &ScenePartition) -> usize {
        BTreeSet::from_iter(partition.replicas.iter().map(|id| self.brokers[*id as usize - 1].rack.ok_or(*id))).len()
    }
}

fn kinds(plan: &Plan) -> Vec<FindingKind> {
    plan.findings.iter().map(|finding| finding.kind).collect()
}

fn copied(moves: &[PlannedMove]) -> u64 {
    moves.iter().map(|planned| planned.bytes_to_copy().expect("a known size")).sum()
}

#[test]
fn a_busy_topic_moves_to_new_brokers_beside_the_offsets_of_groups() {
    let mut scene = Scene::of(&[None; 5]);
    scene.add(3, 3, [100; 50]);
    scene.add(3, 3, [29 * MIB; 6]);
    scene.run();
    assert_eq!(Vec::from_iter(scene.bytes().iter().map(|bytes| bytes / (29 * MIB)).collect::<BTreeSet<_>>()), [3, 4]);
    assert_eq!(scene.plan().moves, []);
}

#[test]
fn three_brokers_grow_to_five_with_few_bytes_more_than_the_least() {
    for seed in 0..40 {
        let rng = &mut SplitMix64::new(seed);
        let mut scene = Scene::of(&[None; 5]);
        scene.add(3, 3, [1_000; 50]);
        for rank in 1..=8 {
            let sizes = Vec::from_iter((0..12).map(|_| (2 * GIB + rng.below(8 * GIB)) / (rank * rank)));
            scene.add(3, 2 + (seed + rank) as usize % 2, sizes);
        }
        let mean = scene.bytes().iter().sum::<u64>() / 5;
        let mut by_hand = scene.clone();
        let planned = by_hand.run().moves;
        let begun = scene.balance(20, rng);
        for (scene, moves) in [(by_hand, planned), (scene, begun)] {
            let bytes = scene.bytes();
            let spread = bytes.iter().max().unwrap() - bytes.iter().min().unwrap();
            assert!(spread <= mean / 10, "seed {seed}: {bytes:?}");
            assert!(copied(&moves) <= 2 * mean * 115 / 100, "seed {seed}: {} for {}", copied(&moves), 2 * mean);
        }
    }
}

#[test]
fn replicas_in_one_rack_are_named_and_parted() {
    let mut scene = Scene::of(&[Some("a"), Some("a"), Some("b"), Some("b")]);
    scene.add_on(&[1, 2], &[GIB; 2]);
    scene.add_on(&[3, 4], &[GIB; 2]);
    assert_eq!(exposed_to_one_rack(&scene.image()).map(|finding| finding.count), Some(4));
    let moves = scene.run().moves;
    assert!(
        moves.len() == 4 && moves.iter().all(|one| one.goal == Goal::Racks && one.adding().count() == 1),
        "{moves:?}"
    );
    assert_eq!(exposed_to_one_rack(&scene.image()), None);
}

#[test]
fn racks_that_conflict_with_room_wait_and_are_explained() {
    let mut scene = Scene::of(&[Some("a"), Some("a"), Some("b")]);
    scene.brokers[2].foreign = 795 * GIB;
    scene.add(2, 2, [10 * GIB; 2]);
    let plan = scene.plan();
    assert_eq!((plan.moves.len(), kinds(&plan)[0]), (0, FindingKind::RackFull));
}

#[test]
fn a_broker_without_room_or_soon_full_gets_nothing() {
    let full = SceneBroker { total: 1_000 * GIB, foreign: 810 * GIB, ..Default::default() };
    let filling = SceneBroker { total: 1_000 * GIB, growth: 400 * MIB, ..Default::default() };
    let cordoned = SceneBroker { total: 1_000 * GIB, is_cordoned: true, ..Default::default() };
    for (broker, reason) in
        [(full, Some(FindingKind::DiskFull)), (filling, Some(FindingKind::LittleRoom)), (cordoned, None)]
    {
        let mut scene = Scene::of(&[None; 3]);
        scene.brokers.push(broker);
        scene.add(3, 2, [58 * MIB; 12]);
        assert_eq!(kinds(&scene.run()), Vec::from_iter(reason));
        assert_eq!(scene.bytes()[3], 0, "{:?}", scene.brokers[3]);
        let takers = |replicas| Takers::of(&scene.image(), &scene.facts()).for_replicas(replicas).len();
        assert_eq!((takers(3), takers(4)), (3, if scene.brokers[3].is_cordoned { 3 } else { 4 }));
    }
}

#[test]
fn a_filling_broker_gets_nothing_from_one_that_lasts_longer_even_if_most_are_filling() {
    let mut scene = Scene::of(&[None; 3]);
    scene.brokers[1].growth = 400 * MIB;
    scene.brokers[2].growth = 400 * MIB;
    scene.add_on(&[1], &[58 * MIB; 12]);
    assert_eq!((kinds(&scene.run()), scene.bytes()), (vec![FindingKind::LittleRoom], vec![696 * MIB, 0, 0]));
    scene.brokers[0].growth = 800 * MIB;
    scene.run();
    assert_eq!(scene.bytes(), [232 * MIB; 3]);
}

#[test]
fn a_broker_in_maintenance_gets_new_partitions_only_if_the_others_are_too_few() {
    let mut scene = Scene::of(&[Some("a"), Some("a"), Some("a"), Some("b"), Some("c")]);
    scene.brokers[2].foreign = 900 * GIB;
    scene.brokers[3].foreign = 900 * GIB;
    let takers = Takers::of(&scene.image(), &PlanFacts { resting: [BrokerId(5)].into(), ..scene.facts() });
    let ids = |replicas| Vec::from_iter(takers.for_replicas(replicas).iter().map(|broker| broker.id.0));
    assert_eq!([1, 2, 3, 4, 5].map(ids), [&[1, 2][..], &[1, 2, 4], &[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 3, 4, 5]]);
}

#[test]
fn a_plan_that_empties_a_broker_moves_no_other_replica() {
    let mut scene = Scene::of(&[None; 3]);
    scene.add_on(&[1], &[GIB; 6]);
    scene.add_on(&[3], &[GIB]);
    let request = PlanRequest { brokers: [1, 2].map(BrokerId).to_vec(), ..Default::default() };
    let plan = plan(&scene.image(), &scene.facts(), &request).expect("a plan");
    let moves = Vec::from_iter(plan.moves.iter().map(|one| (&one.current[..], &one.target[..])));
    assert_eq!(moves, [(&[BrokerId(3)][..], &[BrokerId(2)][..])]);
    assert_eq!(plan.emptied, [BrokerId(3)]);
}

#[test]
fn a_plan_gives_a_broker_in_maintenance_nothing_even_if_it_is_named() {
    let mut scene = Scene::of(&[None; 3]);
    scene.add_on(&[1], &[GIB; 6]);
    let facts = PlanFacts { resting: [BrokerId(3)].into(), ..scene.facts() };
    for brokers in [vec![], [1, 2, 3].map(BrokerId).to_vec()] {
        let plan = plan(&scene.image(), &facts, &PlanRequest { brokers, ..Default::default() }).expect("a plan");
        assert_eq!(Vec::from_iter(plan.moves.iter().flat_map(PlannedMove::adding)), [BrokerId(2); 3]);
        assert_eq!(kinds(&plan), [FindingKind::Maintenance]);
    }
}

#[test]
fn a_full_broker_gets_new_partitions_if_their_racks_would_be_uneven_without_it() {
    let mut scene = Scene::of(&[Some("a"), Some("a"), Some("a"), Some("b"), Some("b")]);
    scene.brokers[4].foreign = 900 * GIB;
    let takers = Takers::of(&scene.image(), &scene.facts());
    assert_eq!([3, 4].map(|replicas| takers.for_replicas(replicas).len()), [4, 5]);
}

#[test]
fn fewer_replicas_are_taken_from_the_most_crowded_rack() {
    let mut scene = Scene::of(&[Some("a"), Some("a"), Some("a"), Some("b"), Some("b")]);
    scene.add_on(&[1, 2, 3, 4, 5], &[GIB]);
    let request = PlanRequest { replication_factor: Some(4), ..Default::default() };
    let moves = plan(&scene.image(), &scene.facts(), &request).expect("a plan").moves;
    assert_eq!(moves[0].target, [1, 2, 4, 5].map(BrokerId));
}

#[test]
fn a_broker_whose_room_is_too_small_for_any_partition_is_named() {
    let mut scene = Scene::of(&[None; 3]);
    scene.brokers[2].foreign = 730 * GIB;
    scene.add(2, 2, [50 * GIB; 7]);
    let plan = scene.run();
    let named = plan.findings.iter().find(|finding| finding.kind == FindingKind::LittleRoom).expect("a reason");
    assert_eq!((scene.bytes()[2], &named.brokers[..]), (0, &[BrokerId(3)][..]));
}

#[test]
fn copies_that_begin_together_fit_on_one_disk_of_their_broker() {
    let mut scene = Scene::of(&[None; 3]);
    scene.add_on(&[1, 2], &[15 * GIB; 8]);
    scene.brokers[1].is_down = true;
    scene.brokers[1].is_lost = true;
    let mut facts = scene.facts();
    let disk = DiskUsage { total_bytes: 100 * GIB, free_bytes: 100 * GIB, ..Default::default() };
    let usage = BrokerUsage { disks: vec![disk; 2], is_complete: true, ..Default::default() };
    Arc::make_mut(&mut facts.usage).insert(BrokerId(3), Arc::new(usage));
    let request = RoundRequest {
        goals: &[Goal::Replicas],
        repairs_max: 20,
        copies_max: 20,
        reorders_max: 0,
        held: &BTreeMap::new(),
        min_in_sync: &|_| 1,
    };
    let plan = plan_round(&scene.image(), &facts, &request);
    assert_eq!((plan.first.len(), plan.moves.len()), (5, 8));
    scene.start(&plan.first);
    assert_eq!(plan_round(&scene.image(), &facts, &request).first, [], "until the broker has reported their disk");
}

#[test]
fn a_full_disk_loses_no_more_than_it_must() {
    let mut scene = Scene::of(&[None; 2]);
    scene.config.floor_bytes = 10_000 * GIB;
    scene.brokers[0].foreign = 700 * GIB;
    for bytes in [100, 20, 8, 3] {
        scene.add_on(&[1], &[bytes * GIB]);
    }
    let for_room = Vec::from_iter(scene.plan().moves.into_iter().filter(|one| one.goal == Goal::Room));
    assert_eq!(copied(&for_room), 31 * GIB);
}

#[test]
fn a_restarting_broker_keeps_its_replicas_and_a_lost_one_does_not() {
    let mut scene = Scene::of(&[None; 4]);
    scene.add(4, 3, [GIB; 8]);
    scene.brokers[1].is_down = true;
    let plan = scene.plan();
    assert_eq!((plan.moves.len(), kinds(&plan)), (0, vec![FindingKind::Absent]));
    scene.brokers[1].is_lost = true;
    assert_eq!(kinds(&scene.run()), [FindingKind::Lost]);
    assert_eq!(scene.bytes(), [8 * GIB, 0, 8 * GIB, 8 * GIB]);
}

#[test]
fn an_oversized_partition_is_named_and_the_rest_is_balanced() {
    let mut scene = Scene::of(&[None; 4]);
    scene.add_on(&[1], &[500 * GIB]);
    scene.add(2, 1, [5 * GIB; 30]);
    let plan = scene.run();
    assert_eq!(scene.bytes(), [500 * GIB, 50 * GIB, 50 * GIB, 50 * GIB]);
    assert_eq!(
        (kinds(&plan), plan.findings[0].partitions[0].topic.as_str()),
        (vec![FindingKind::Oversized], "topic-0")
    );
}

#[test]
fn a_larger_disk_gets_a_larger_share() {
    let mut scene = Scene::of(&[None; 3]);
    scene.brokers[2].total *= 2;
    scene.add(2, 1, [5 * GIB; 40]);
    scene.run();
    assert_eq!(scene.bytes(), [50 * GIB, 50 * GIB, 100 * GIB]);
}

#[test]
fn sizes_that_drift_move_nothing() {
    let rng = &mut SplitMix64::new(5);
    let mut scene = Scene::of(&[None; 5]);
    scene.add(3, 3, [20 * GIB; 6]);
    scene.add(3, 2, [2 * GIB; 12]);
    scene.balance(20, rng);
    let sizes = scene.clone();
    let mut moves = 0;
    for _ in 0..200 {
        for (now, before) in scene.topics.iter_mut().flatten().zip(sizes.topics.iter().flatten()) {
            now.bytes = before.bytes + rng.below(before.bytes / 25);
        }
        moves += scene.balance(20, rng).len();
    }
    assert!(moves <= 2, "{moves} moves");
}

/// Racks of unequal size, small and full disks, dead brokers, and topics that are placed anyhow.
fn any_scene(rng: &mut SplitMix64, factor_max: usize) -> Scene {
    let racks = [None, Some("a"), Some("b"), Some("c")];
    let kinds_of_racks = 1 + rng.below(4);
    let mut scene =
        Scene::of(&Vec::from_iter((0..2 + rng.below(7)).map(|_| racks[rng.below(kinds_of_racks) as usize])));
    let brokers = scene.brokers.len();
    scene.config.floor_bytes = [0, GIB, 50 * GIB][rng.below(3) as usize];
    for _ in 0..1 + rng.below(5) {
        let used = 1 + rng.below(brokers as u64) as usize;
        let largest = [1, 10 * MIB, 5 * GIB, 100 * GIB][rng.below(4) as usize];
        let sizes = Vec::from_iter((0..1 + rng.below(12)).map(|_| rng.below(largest)));
        scene.add(used, 1 + rng.below(used.min(factor_max) as u64) as usize, sizes);
    }
    let held = scene.bytes();
    for (broker, held) in scene.brokers.iter_mut().zip(held) {
        broker.foreign = rng.below(2) * rng.below(900 * GIB);
        broker.total = held + broker.foreign + 200 * GIB + rng.below(2) * rng.below(2_000 * GIB);
        broker.is_cordoned = rng.below(12) == 0;
        broker.is_down = rng.below(8) == 0;
        broker.is_lost = broker.is_down && rng.below(3) > 0;
    }
    scene
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500, rng_seed: RngSeed::Fixed(3), failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn a_plan_on_its_own_result_is_empty(seed in any::<u64>()) {
        let rng = &mut SplitMix64::new(seed);
        let mut scene = any_scene(rng, 3);
        // Other moves are under way already.
        let earlier = scene.round(rng.below(4) as usize).first;
        scene.start(&earlier);
        let plan = scene.plan();
        scene.start(&plan.moves);
        prop_assert_eq!(scene.plan().moves, vec![], "while the moves run");
        scene.finish(|| rng.below(2) == 0);
        prop_assert_eq!(scene.plan().moves, vec![], "when some have ended");
        scene.finish(|| true);
        prop_assert_eq!(scene.plan().moves, vec![], "at their end");
    }

    #[test]
    fn the_balancer_ends_and_no_lower_goal_undoes_a_higher_one(seed in any::<u64>()) {
        let rng = &mut SplitMix64::new(seed);
        let before = any_scene(rng, 3);
        let mut scene = before.clone();
        let moves = scene.balance(1 + rng.below(20) as usize, rng);
        prop_assert_eq!(scene.round(20).moves, vec![]);
        for ((at, old), (_, new)) in before.partitions().zip(scene.partitions()) {
            let is_repaired = moves.iter().any(|one| one.at == at && one.goal == Goal::Replicas);
            prop_assert_eq!(old.replicas.len(), BTreeSet::from_iter(&new.replicas).len());
            prop_assert!(is_repaired || scene.racks_of(new) >= before.racks_of(old), "{old:?} became {new:?}");
        }
        for planned in &moves {
            for target in planned.adding().map(|id| &scene.brokers[id.0 as usize - 1]) {
                prop_assert!(!target.is_down && !target.is_cordoned, "{planned:?}");
            }
        }
        for ((broker, old), new) in scene.brokers.iter().zip(before.bytes()).zip(scene.bytes()) {
            prop_assert!(new <= old || (broker.foreign + new) * 100 <= broker.total * 80, "{broker:?} has {new}");
        }
    }
}
