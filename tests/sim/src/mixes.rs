//! The workloads of each scenario, and the course of a run: clients work while faults are injected, the clients stop, the
//! cluster heals, and each workload and each oracle gives its verdict.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use odradek_common::rng::Rng;

use crate::cluster::Cluster;
use crate::faults::{self, Fault, FaultCost};
use crate::oracle::power::PowerCutOracle;
use crate::oracle::{balance, liveness, metadata::Metadata, replicas, restore, store};
use crate::quorum_changes;
use crate::workload::access::{self, AsUser};
use crate::workload::admin::Admin;
use crate::workload::aging::Aging;
use crate::workload::consumers::Consumers;
use crate::workload::early::Early;
use crate::workload::epochs::Epochs;
use crate::workload::greedy::Greedy;
use crate::workload::groups::Groups;
use crate::workload::handovers::Handovers;
use crate::workload::keyed::Keyed;
use crate::workload::lives::Lives;
use crate::workload::moves::Moves;
use crate::workload::pipeline::Pipeline;
use crate::workload::plain::Plain;
use crate::workload::produce::Produce;
use crate::workload::queues::{LETTERS, Queue, until_pruned};
use crate::workload::recreated::Recreated;
use crate::workload::relocations::Relocations;
use crate::workload::restores::Restores;
use crate::workload::schemas::Schemas;
use crate::workload::settings::Settings;
use crate::workload::steady::Steady;
use crate::workload::store_faults::StoreFaults;
use crate::workload::transactions::Transactions;
use crate::workload::{self, Job, JobContext, Topic, Workload};

pub(crate) const fn topic(name: &'static str, acks: i16, configs: &'static [(&'static str, &'static str)]) -> Topic {
    Topic { name, partitions: 2, replicas: 3, acks, configs }
}

const TWO_IN_SYNC: &[(&str, &str)] = &[("min.insync.replicas", "2")];
const SIMULATED: Topic = Topic { partitions: 3, ..topic("simulated", -1, TWO_IN_SYNC) };
const PLAIN_ALL: Topic = topic("plain-all", -1, TWO_IN_SYNC);
const PLAIN_ONE: Topic = topic("plain-one", 1, TWO_IN_SYNC);
const PLAIN_NONE: Topic = topic("plain-none", 0, TWO_IN_SYNC);
const WHOLE: Topic = Topic { partitions: 3, ..topic("whole", -1, TWO_IN_SYNC) };
const TRANSFORMED: Topic = Topic { partitions: 3, ..topic("transformed", -1, TWO_IN_SYNC) };
const COMPACTED: &[(&str, &str)] = &[
    ("min.insync.replicas", "2"),
    ("cleanup.policy", "compact"),
    ("internal.segment.bytes", "6000"),
    ("min.cleanable.dirty.ratio", "0.1"),
    // `Fault::LongAbsence` lasts several times as long.
    ("delete.retention.ms", "3000"),
];
const KEYED: Topic = topic("keyed", -1, COMPACTED);
const KEYED_WHOLE: Topic = Topic { partitions: 1, ..topic("keyed-whole", -1, COMPACTED) };
const RETENTION_MS: i64 = 12_000;
const AGING: Topic = topic(
    "aging",
    -1,
    &[
        ("min.insync.replicas", "2"),
        ("retention.ms", "12000"),
        ("internal.segment.bytes", "6000"),
        ("file.delete.delay.ms", "1000"),
    ],
);
/// Keeps its records for ever, whatever other configs the `Settings` workload changes.
const KEPT: Topic = topic(
    "kept",
    -1,
    &[
        ("min.insync.replicas", "2"),
        ("retention.ms", "-1"),
        ("min.compaction.lag.ms", "600000"),
        ("internal.segment.bytes", "3000"),
    ],
);
const TIERED_CONFIGS: &[(&str, &str)] = &[
    ("min.insync.replicas", "2"),
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "1000"),
    ("internal.segment.bytes", "3000"),
];
const TIERED: Topic = topic("tiered", -1, TIERED_CONFIGS);
const TIERED_WHOLE: Topic = Topic { partitions: 3, ..topic("tiered-whole", -1, TIERED_CONFIGS) };
const TIERED_AGING: Topic = topic(
    "tiered-aging",
    -1,
    &[
        ("min.insync.replicas", "2"),
        ("remote.storage.enable", "true"),
        ("retention.ms", "12000"),
        ("local.retention.ms", "1000"),
        ("internal.segment.bytes", "3000"),
    ],
);
const SEGMENTED_CONFIGS: &[(&str, &str)] =
    &[("min.insync.replicas", "2"), ("internal.segment.bytes", "3000"), ("index.interval.bytes", "300")];
const SEGMENTED: Topic = topic("segmented", -1, SEGMENTED_CONFIGS);
const SEGMENTED_WHOLE: Topic = Topic { partitions: 1, ..topic("segmented-whole", -1, SEGMENTED_CONFIGS) };
const JOBS: Topic = topic("jobs", -1, TWO_IN_SYNC);
const DELAYED: Topic = topic("delayed", -1, TWO_IN_SYNC);
const SHARE_STATE: Topic = topic("__share_group_state", -1, &[]);
const UNRELIABLE: Topic = topic("unreliable", 1, &[("unclean.leader.election.enable", "true")]);
const LIMITED: Topic = Topic { partitions: 1, ..topic("limited", 1, TWO_IN_SYNC) };
/// Topics that administrators create and delete.
const CHANGING: &[&str] = &["changing-1", "changing-2", "changing-3"];

/// Configs of the nodes.
pub const SETTINGS: &[&str] = &[
    "min.insync.replicas=2",
    // The faults rely on three replicas, also if a client is there before the last broker.
    "offsets.topic.replication.factor=3",
    "transaction.state.log.replication.factor=3",
    "offsets.topic.num.partitions=2",
    "transaction.state.log.num.partitions=2",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
    // TCP sends lost segments again. The simulated network does not, so that a connection which lost a message stays
    // silent.
    "replica.socket.timeout.ms=10000",
    "group.initial.rebalance.delay.ms=200",
    "group.consumer.min.session.timeout.ms=6000",
    "group.consumer.session.timeout.ms=6000",
    "group.consumer.min.heartbeat.interval.ms=1000",
    "group.consumer.heartbeat.interval.ms=1000",
    "group.share.min.session.timeout.ms=6000",
    "group.share.session.timeout.ms=6000",
    "group.share.min.record.lock.duration.ms=2000",
    "group.share.record.lock.duration.ms=2000",
    "share.coordinator.state.topic.num.partitions=2",
    "share.coordinator.snapshot.update.records.per.snapshot=5",
    "log.retention.check.interval.ms=2000",
    "log.cleaner.backoff.ms=1000",
    "odradek.scrub.interval.ms=5000",
    "odradek.scrub.bytes.per.second=1073741824",
    "odradek.repair.partitions.per.day=1000",
];

pub fn produce(cluster: &mut Cluster<'_>) {
    play(cluster, mix_produce);
}

pub fn admin(cluster: &mut Cluster<'_>) {
    play(cluster, mix_admin);
}

pub fn groups(cluster: &mut Cluster<'_>) {
    play(cluster, mix_groups);
}

pub fn queues(cluster: &mut Cluster<'_>) {
    play(cluster, mix_queues);
    let done = ask(cluster, |context| vec![Box::pin(until_pruned(context, SHARE_STATE))]);
    cluster.run_until("the share state is pruned", Duration::from_secs(120), |_| done.load(Ordering::Relaxed));
}

pub fn transactions(cluster: &mut Cluster<'_>) {
    play(cluster, mix_transactions);
}

pub fn storage(cluster: &mut Cluster<'_>) {
    play(cluster, mix_storage);
}

pub fn repair(cluster: &mut Cluster<'_>) {
    play(cluster, mix_repair);
}

pub fn moves(cluster: &mut Cluster<'_>) {
    play(cluster, mix_moves);
}

pub fn balance(cluster: &mut Cluster<'_>) {
    play(cluster, mix_balance);
}

pub fn people(cluster: &mut Cluster<'_>) {
    play(cluster, mix_people);
}

pub fn secure(cluster: &mut Cluster<'_>) {
    let done = ask(cluster, |context| vec![Box::pin(access::grant(context))]);
    cluster.run_until("the users are there", Duration::from_secs(60), |_| done.load(Ordering::Relaxed));
    play(cluster, mix_secure);
}

pub fn quorum(cluster: &mut Cluster<'_>) {
    play(cluster, mix_quorum);
}

pub fn recovery(cluster: &mut Cluster<'_>) {
    play(cluster, mix_recovery);
}

pub fn history(cluster: &mut Cluster<'_>) {
    play(cluster, mix_history);
}

pub fn restore(cluster: &mut Cluster<'_>) {
    play(cluster, mix_restore);
}

pub fn tiered(cluster: &mut Cluster<'_>) {
    play(cluster, mix_tiered);
    assert!(cluster.store.keys().iter().any(|key| key.ends_with(".segment")), "liveness: nothing was uploaded");
    store::until_tidy(cluster);
    let has_transactions =
        cluster.disk("broker-1").files().iter().any(|path| path.to_string_lossy().contains(TIERED_WHOLE.name));
    restore::check(cluster, &[TIERED, TIERED_WHOLE][..1 + usize::from(has_transactions)]);
    store::until_tidy(cluster);
}

/// Plays one workload beside a slow producer.
pub(crate) fn beside_producer(cluster: &mut Cluster<'_>, part: Rc<dyn Workload>) {
    play(cluster, |mix| {
        mix.produce(1, 100);
        mix.with(&[], part);
    });
}

pub fn all(cluster: &mut Cluster<'_>) {
    play(cluster, mix_all);
}

/// The seed selects the workloads, so that consecutive seeds cover all APIs that the simulation's clients use.
pub fn late_requests(cluster: &mut Cluster<'_>) {
    let mixes = [mix_groups, mix_transactions, mix_queues, mix_produce, mix_admin, mix_storage, mix_people];
    play(cluster, |mix| {
        mixes[mix.cluster.seed() as usize % mixes.len()](mix);
        crate::late_requests::start(mix.cluster);
    });
}

/// The seed selects the workloads. Seeds 1 to 4 have transactions, offset commits, queues and schemas.
pub fn power(cluster: &mut Cluster<'_>) {
    let mixes = [
        mix_produce,
        mix_transactions,
        mix_groups,
        mix_queues,
        mix_schemas,
        mix_storage,
        mix_admin,
        mix_people,
        mix_tiered,
    ];
    play(cluster, |mix| {
        mixes[mix.cluster.seed() as usize % mixes.len()](mix);
        mix.usual = &Fault::OF_POWER;
        mix.only = Some(&Fault::OF_POWER);
    });
}

fn mix_schemas(mix: &mut Mix<'_, '_>) {
    mix.produce(1, 100);
    mix.with(&[], Rc::<Schemas>::default());
}

fn mix_produce(mix: &mut Mix<'_, '_>) {
    mix.produce(4, 5);
    for (topic, pace_ms) in [(PLAIN_ALL, 30), (PLAIN_ONE, 20), (PLAIN_NONE, 20)] {
        if mix.draws(2) {
            mix.with(&[topic], Plain::new(topic, Duration::from_millis(pace_ms)));
        }
    }
    if mix.draws(2) {
        mix.with(&[], Rc::new(Greedy { topic: SIMULATED, connections: 2 }));
    }
    if mix.draws(2) {
        mix.with(&[], Early::new(Duration::from_millis(500)));
    }
}

fn mix_admin(mix: &mut Mix<'_, '_>) {
    mix.produce(1, 40);
    let pace = Duration::from_millis(100 + mix.cluster.rng.below(400));
    mix.with(&[], Admin::new(CHANGING, 3, pace));
    mix.with(&[], Recreated::new(CHANGING));
    mix.with(&[], Early::new(pace * 2));
    mix.with(&[], Rc::new(Steady { idle_partitions: 40, pace: Duration::from_millis(400) }));
}

fn mix_groups(mix: &mut Mix<'_, '_>) {
    mix.produce(3, 30);
    let members = 2 + mix.cluster.rng.below(3) as usize;
    mix.with(&[], Groups::new(SIMULATED, "readers", members));
    mix.with(&[], Consumers::new(SIMULATED, "consumers", members));
    mix.raise_epochs();
}

fn mix_queues(mix: &mut Mix<'_, '_>) {
    mix.with(&[JOBS, LETTERS], Rc::new(Produce { topic: JOBS, producers: 2, pace: Duration::from_millis(100) }));
    mix.share(Queue::new(JOBS, 4, false));
    let second = [TIERED_WHOLE, DELAYED, KEYED][mix.cluster.seed() as usize % 3];
    match second {
        TIERED_WHOLE => mix.with(&[second], Transactions::new(second, 1)),
        KEYED => mix.with(&[second], Keyed::new(second, 12, Duration::from_millis(60))),
        _ => mix.topics.push(second),
    }
    mix.share(Queue::new(second, 3, second == DELAYED));
    // Each new leader starts from the stored state.
    mix.with(&[], Rc::new(Handovers(vec![JOBS, second, SHARE_STATE])));
}

fn mix_transactions(mix: &mut Mix<'_, '_>) {
    mix.produce(3, 60);
    mix.with(&[WHOLE], Transactions::new(WHOLE, 3));
    mix.with(&[TRANSFORMED], Pipeline::new(SIMULATED, TRANSFORMED));
    mix.raise_epochs();
}

fn mix_storage(mix: &mut Mix<'_, '_>) {
    if mix.draws(2) {
        mix.usual = &Fault::OF_ABSENCE;
    }
    mix.produce(1, 60);
    mix.with(&[KEYED], Keyed::new(KEYED, 12, Duration::from_millis(25)));
    mix.with(&[KEYED_WHOLE], Transactions::new(KEYED_WHOLE, 3));
    mix.with(&[AGING], Aging::new(AGING, RETENTION_MS, Duration::from_millis(35)));
}

fn mix_repair(mix: &mut Mix<'_, '_>) {
    mix.round = Some(damage_round);
    mix.rounds = 2 * ROUNDS;
    let plain = if mix.draws(2) { SEGMENTED } else { TIERED };
    mix.with(&[plain], Rc::new(Produce { topic: plain, producers: 2, pace: Duration::from_millis(60) }));
    mix.with(&[KEYED], Keyed::new(KEYED, 12, Duration::from_millis(60)));
    let whole = [SEGMENTED_WHOLE, KEYED_WHOLE, TIERED_WHOLE][mix.cluster.rng.below(3) as usize];
    mix.with(&[whole], Transactions::new(whole, 2));
    let topics = mix.topics.clone();
    mix.relocate(topics.clone());
    if mix.draws(2) {
        mix.operate(topics, None, Duration::from_secs(2));
    }
}

/// Damages files, in half of the rounds during a fault that costs no records.
fn damage_round(cluster: &mut Cluster<'_>, _: &[Fault]) {
    let harmless = Vec::from_iter(Fault::BRIEF.into_iter().filter(|fault| fault.cost() == FaultCost::Nothing));
    let count = cluster.rng.below(2) as usize;
    faults::overlap_with(cluster, &harmless, count, |cluster| faults::inject(cluster, &Fault::OF_DAMAGE));
}

fn mix_moves(mix: &mut Mix<'_, '_>) {
    mix.produce(3, 20);
    let pace = Duration::from_millis(500 + mix.cluster.rng.below(3_000));
    mix.operate(vec![SIMULATED], Some(UNRELIABLE), pace);
}

fn mix_balance(mix: &mut Mix<'_, '_>) {
    // The other verdicts need a cluster at rest.
    mix.parts.insert(0, Rc::new(balance::Stillness));
    mix.produce(3, 30);
    if mix.draws(2) {
        mix.with(&[WHOLE], Transactions::new(WHOLE, 1));
    } else {
        mix.with(&[], Admin::new(CHANGING, 2, Duration::from_millis(700)));
    }
    if mix.draws(3) {
        mix.operate(vec![SIMULATED], None, Duration::from_secs(8));
    }
}

fn mix_people(mix: &mut Mix<'_, '_>) {
    mix.usual = &Fault::BY_HAND;
    mix.produce(2, 60);
    mix.with(&[], Lives::new("many-lives", "lives"));
    let brokers = 3;
    let controllers = mix.cluster.node_names("controller-").len();
    mix.with(&[KEPT], Settings::new(KEPT, brokers, controllers));
    if mix.draws(2) {
        mix.with(&[KEYED], Keyed::new(KEYED, 12, Duration::from_millis(60)));
    }
    if mix.draws(2) {
        mix.with(&[], Groups::new(SIMULATED, "readers", 2));
    } else {
        mix.with(&[], Consumers::new(SIMULATED, "consumers", 2));
    }
    let topics = mix.topics.clone();
    mix.relocate(topics.clone());
    let pace = Duration::from_millis(500 + mix.cluster.rng.below(3_000));
    mix.with(&[], Rc::new(Moves { topics, expendable: None, brokers, pace, controllers, retires: false }));
}

fn mix_secure(mix: &mut Mix<'_, '_>) {
    mix.only = Some(&SECURE_FAULTS);
    let produce = Rc::new(Produce { topic: SIMULATED, producers: 2, pace: Duration::from_millis(60) });
    mix.with(&[SIMULATED], AsUser::allowed(mix.cluster, produce));
    mix.with(&[WHOLE], AsUser::allowed(mix.cluster, Transactions::new(WHOLE, 1)));
    mix.with(&[], AsUser::denied(mix.cluster, SIMULATED));
    mix.with(&[LIMITED], AsUser::limited(mix.cluster, LIMITED));
}

/// Faults that leave the certificates and the clocks intact, in addition to [`Fault::BRIEF`].
const SECURE_FAULTS: [Fault; 9] = [
    Fault::KillAllBrokers,
    Fault::KillAllNodes,
    Fault::PowerOffAllNodes,
    Fault::RestartAllInTurn,
    Fault::LoseMajorityOfControllers,
    Fault::LoseMessages,
    Fault::IsolateNode,
    Fault::PartHalves,
    Fault::PauseController,
];

fn mix_quorum(mix: &mut Mix<'_, '_>) {
    mix.round = Some(quorum_changes::change);
    mix.produce(2, 100);
    mix.with(&[], Admin::new(CHANGING, 2, Duration::from_millis(400)));
}

/// A recovery may lose the last changes of topics, so no administrator works here.
fn mix_recovery(mix: &mut Mix<'_, '_>) {
    mix.round = Some(quorum_changes::recover);
    // A round is long. Every third seed recovers a recovered quorum again.
    mix.rounds = if mix.cluster.seed().is_multiple_of(3) { ROUNDS } else { 1 };
    mix.produce(3, 100);
    if mix.draws(2) {
        mix.with(&[WHOLE], Transactions::new(WHOLE, 1));
    } else {
        mix.with(&[], Consumers::new(SIMULATED, "consumers", 2));
    }
}

/// The brokers have every acknowledged change of a topic, so administrators lose none.
fn mix_history(mix: &mut Mix<'_, '_>) {
    mix.round = Some(crate::lost_history::round);
    mix.rounds = if mix.cluster.seed().is_multiple_of(3) { ROUNDS } else { 1 };
    mix.produce(2, 100);
    mix.with(&[], Admin::new(CHANGING, 2, Duration::from_millis(400)));
    if mix.draws(2) {
        mix.with(&[WHOLE], Transactions::new(WHOLE, 1));
    }
}

fn mix_restore(mix: &mut Mix<'_, '_>) {
    mix.usual = &Fault::OF_QUORUM;
    mix.produce(1, 100);
    mix.with(&[], Rc::new(Restores::default()));
}

fn mix_tiered(mix: &mut Mix<'_, '_>) {
    mix.with(&[TIERED], Rc::new(Produce { topic: TIERED, producers: 2, pace: Duration::from_millis(100) }));
    if mix.draws(2) {
        mix.with(&[TIERED_WHOLE], Transactions::new(TIERED_WHOLE, 2));
    } else {
        mix.with(&[TIERED_AGING], Aging::new(TIERED_AGING, RETENTION_MS, Duration::from_millis(100)));
    }
    let store = mix.cluster.store.clone();
    mix.with(&[], Rc::new(StoreFaults(store)));
}

fn mix_all(mix: &mut Mix<'_, '_>) {
    mix.produce(2, 60);
    // Draws one workload of each pair: runs stay small, and many runs cover all combinations.
    if mix.draws(2) {
        mix.with(&[WHOLE], Transactions::new(WHOLE, 2));
    } else {
        mix.with(&[TRANSFORMED], Pipeline::new(SIMULATED, TRANSFORMED));
    }
    if mix.draws(2) {
        mix.with(&[KEYED], Keyed::new(KEYED, 12, Duration::from_millis(60)));
    } else {
        mix.with(&[AGING], Aging::new(AGING, RETENTION_MS, Duration::from_millis(80)));
    }
    if mix.draws(2) {
        mix.with(&[], Admin::new(CHANGING, 2, Duration::from_millis(700)));
    } else {
        mix.with(&[], Groups::new(SIMULATED, "readers", 2));
        mix.with(&[], Consumers::new(SIMULATED, "consumers", 2));
    }
    let topics = mix.topics.clone();
    mix.operate(topics, None, Duration::from_secs(3));
}

/// The workloads of one run.
struct Mix<'m, 'c> {
    cluster: &'m mut Cluster<'c>,
    topics: Vec<Topic>,
    parts: Vec<Rc<dyn Workload>>,
    /// One of these faults is injected in half of the rounds.
    usual: &'static [Fault],
    /// Replaces the faults of the other rounds.
    only: Option<&'static [Fault]>,
    /// Plays each round, and draws its faults from the given ones.
    round: Option<fn(&mut Cluster<'_>, &[Fault])>,
    rounds: usize,
}

impl Mix<'_, '_> {
    fn with(&mut self, topics: &[Topic], part: Rc<dyn Workload>) {
        self.topics.extend(topics);
        self.parts.push(part);
    }

    /// Returns true with a probability of 1 in `times`.
    fn draws(&mut self, times: u64) -> bool {
        self.cluster.rng.below(times) == 0
    }

    /// Adds an operator who moves partitions and, in half of the runs, decommissions the last broker at the end.
    fn operate(&mut self, topics: Vec<Topic>, expendable: Option<Topic>, pace: Duration) {
        let retires = self.draws(2);
        let moves = Moves {
            topics,
            expendable,
            brokers: self.cluster.node_names("broker-").len() as i32,
            pace,
            controllers: self.cluster.node_names("controller-").len(),
            retires,
        };
        let expendable: Vec<Topic> = expendable.into_iter().collect();
        self.with(&expendable, Rc::new(moves));
    }

    /// Adds an operator who moves logs between the directories of their brokers, if those have several.
    fn relocate(&mut self, topics: Vec<Topic>) {
        let dirs = Vec::from_iter(self.cluster.dirs_of("broker-1").iter().map(|dir| dir.display().to_string()));
        if dirs.len() > 1 {
            let brokers = self.cluster.node_names("broker-").len() as i32;
            self.with(&[], Rc::new(Relocations { topics, brokers, dirs }));
        }
    }

    fn share(&mut self, queue: Rc<Queue>) {
        self.with(&[], queue.clone());
        let done = ask(self.cluster, |context| vec![Box::pin(queue.configure(context))]);
        self.cluster.run_until("a group is configured", Duration::from_secs(60), |_| done.load(Ordering::Relaxed));
    }

    fn raise_epochs(&mut self) {
        let brokers = self.cluster.node_names("broker-").len() as i32;
        self.with(&[], Rc::new(Epochs { brokers, pace: Duration::from_secs(2) }));
    }

    fn produce(&mut self, producers: usize, pace_ms: u64) {
        let produce = Produce { topic: SIMULATED, producers, pace: Duration::from_millis(pace_ms) };
        self.with(&[SIMULATED], Rc::new(produce));
    }
}

/// Runs the workloads under faults, stops them, lets the cluster heal, and collects the verdicts.
fn play(cluster: &mut Cluster<'_>, draw: impl FnOnce(&mut Mix<'_, '_>)) {
    let metadata = Metadata::new();
    let mut mix = Mix {
        cluster,
        topics: Vec::new(),
        parts: vec![metadata.clone()],
        usual: &Fault::BRIEF,
        only: None,
        round: None,
        rounds: ROUNDS,
    };
    draw(&mut mix);
    let Mix { topics, parts, usual, only, round: own_round, rounds, .. } = mix;
    let made = topics.clone();
    let done = ask(cluster, move |context| {
        vec![Box::pin(async move {
            for topic in made {
                let JobContext { world, bootstrap, history } = context.clone();
                workload::create_topic(world, bootstrap, topic, history).await;
            }
        })]
    });
    cluster.run_until("the topics are there", Duration::from_secs(60), |_| done.load(Ordering::Relaxed));
    let working = parts.clone();
    let ended = ask(cluster, move |context| working.into_iter().flat_map(|part| part.jobs(&context)).collect());
    cluster.run_until("50 records are acknowledged", Duration::from_secs(60), |history| {
        history.acknowledged_count() >= 50
    });
    let faults = only.map_or_else(|| admissible(cluster, &topics), <[Fault]>::to_vec);
    let mut recovered = Duration::MAX;
    for round in 1..=rounds {
        // A scenario's own rounds include mistakes for which the ledger has entries.
        let power_cuts = own_round.is_none().then(|| PowerCutOracle::begin(cluster));
        match (own_round, cluster.rng.below(4)) {
            (Some(own_round), _) => own_round(cluster, &faults),
            (None, 0 | 1) => drop(faults::inject(cluster, usual)),
            (None, 2) => drop(faults::inject(cluster, &faults)),
            _ => drop(faults::overlap(cluster, &faults, 2)),
        }
        if round == rounds {
            liveness::check(cluster);
            recovered = cluster.elapsed();
        }
        // Rule: after a fault, the cluster acknowledges records again.
        let before = cluster.history.acknowledged_count();
        cluster.run_until("records are acknowledged again after a fault", SERVED_AGAIN_MAX, |history| {
            history.acknowledged_count() > before + 10
        });
        // All replicas must be whole and in sync before another broker may lose data.
        replicas::await_repairs(cluster);
        let oracle = metadata.clone();
        let done = ask(cluster, move |context| vec![Box::pin(oracle.in_sync(context))]);
        cluster.run_until("all replicas are in sync", Duration::from_secs(200), |_| done.load(Ordering::Relaxed));
        let rest = Duration::from_millis(cluster.rng.below(3_000));
        cluster.run_for(rest);
        if let Some(oracle) = power_cuts {
            oracle.check(cluster, &[UNRELIABLE.name]);
        }
    }
    cluster.run_for(Duration::from_secs(3));
    cluster.history.stop.store(true, Ordering::Relaxed);
    cluster.run_until("the clients end", Duration::from_secs(120), |_| ended.load(Ordering::Relaxed));
    // The verdicts run one after the other. The first one, of the metadata, waits until all replicas are in sync.
    for part in parts {
        let done = ask(cluster, move |context| vec![part.verdict(context)]);
        cluster.run_until("a verdict", Duration::from_secs(400), |_| done.load(Ordering::Relaxed));
        // One more step reports a broken rule.
        cluster.run_for(Duration::from_millis(10));
    }
    compare_replicas(cluster, &topics);
    if let Some(unanswered) = crate::client::unanswered_since(recovered) {
        cluster.fail(&format!("liveness: {unanswered}"));
    }
}

/// Rounds of faults in one run.
const ROUNDS: usize = 3;
/// Covers session timeouts, connections that lost a message, and elections, one after the other.
const SERVED_AGAIN_MAX: Duration = Duration::from_secs(90);

/// The faults that these topics survive. With write caching, not all brokers may lose power at once. Retention and
/// delays depend on the brokers' clocks, so a topic with either excludes faults of clocks.
pub(crate) fn admissible(cluster: &Cluster<'_>, topics: &[Topic]) -> Vec<Fault> {
    let needs_clocks = [AGING, TIERED_AGING, DELAYED].iter().any(|topic| topics.contains(topic));
    let is_clock = |fault: &Fault| matches!(fault, Fault::ClockForward | Fault::ClockBackward | Fault::ClockDrift);
    let all =
        Fault::ALL.iter().copied().filter(|fault| !cluster.caches_writes() || fault.cost() != FaultCost::AllUnsynced);
    all.filter(|fault| !(needs_clocks && is_clock(fault))).collect()
}

/// Runs jobs in one client. The returned flag becomes true when all have ended.
pub(crate) fn ask(cluster: &mut Cluster<'_>, jobs: impl FnOnce(JobContext) -> Vec<Job> + 'static) -> Arc<AtomicBool> {
    let bootstrap = cluster.bootstrap();
    let history = cluster.history.clone();
    let done = Arc::new(AtomicBool::new(false));
    let finished = done.clone();
    cluster.client(move |world| async move {
        join_all(jobs(JobContext { world, bootstrap, history })).await;
        finished.store(true, Ordering::Relaxed);
    });
    done
}

/// Checks rule 2. The replicas may differ for a while, because a connection that lost a message is closed only after
/// `replica.socket.timeout.ms`.
pub(crate) fn compare_replicas(cluster: &mut Cluster<'_>, topics: &[Topic]) {
    for topic in topics {
        let is_compacted = topic.configs.contains(&("cleanup.policy", "compact"));
        for partition in 0..topic.partitions {
            let mut seconds = 0;
            while let Some(difference) = replicas::difference(cluster, topic.name, partition, is_compacted) {
                assert!(seconds < 60, "{difference}");
                cluster.run_for(Duration::from_secs(1));
                seconds += 1;
            }
            cluster.history.count_work("partition compared on all disks");
        }
    }
}
