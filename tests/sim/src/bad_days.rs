//! Faults of all kinds, one at a time and overlapping, under idempotent producers with acks=all, readers, and a group of
//! the newer protocol (KIP-848). After each round of faults, every producer is served again and every replica is in sync.
//!
//! The cost of a fault ([`FaultCost`]) determines where it is allowed. With three replicas and `min.insync.replicas=2`, an
//! acknowledged record is in at least two page caches. One broker may therefore lose its unsynced records, and another one
//! after all replicas are in sync again. A power failure of all brokers is allowed unless the topic has write caching.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::rng::Rng;

use crate::cluster::Cluster;
use crate::faults::{self, Fault, FaultCost};
use crate::mixes;
use crate::oracle::power::PowerCutOracle;
use crate::oracle::{liveness, replicas};
use crate::workload::consumers::Consumers;
use crate::workload::{self, Topic, Workload};

const PARTITIONS: i32 = 3;
const PRODUCERS: usize = 3;
const MEMBERS: usize = 2;
const ROUNDS: usize = 3;

/// Segments are closed every few seconds, so that faults find closed ones to damage. Indexes have an entry for every few
/// batches.
const DURABLE: Topic = Topic {
    name: "durable",
    partitions: PARTITIONS,
    replicas: 3,
    acks: -1,
    configs: &[("min.insync.replicas", "2"), ("segment.ms", "3000"), ("index.interval.bytes", "300")],
};

const CACHED: Topic = Topic {
    name: "cached",
    configs: &[
        ("min.insync.replicas", "2"),
        ("segment.ms", "3000"),
        ("index.interval.bytes", "300"),
        ("odradek.write.caching", "true"),
    ],
    ..DURABLE
};

/// Allows for a session timeout, a connection that lost a message, and elections, one after the other.
const SERVED_AGAIN_MAX: Duration = Duration::from_secs(90);

pub fn run(cluster: &mut Cluster<'_>) {
    // The seed selects the first fault in turn, so that consecutive seeds cover all kinds.
    let in_turn = Fault::ALL[(cluster.seed() % Fault::ALL.len() as u64) as usize];
    let is_durable = in_turn.cost() == FaultCost::AllUnsynced || cluster.rng.below(3) > 0;
    let topic = if is_durable { DURABLE } else { CACHED };
    start_work(cluster, topic);
    until_served(cluster, Duration::from_secs(30));
    let group = Consumers::new(topic, "consumers", MEMBERS);
    let work = group.clone();
    let consumed = mixes::ask(cluster, move |place| work.jobs(&place));
    let admissible: Vec<Fault> =
        Fault::ALL.iter().copied().filter(|fault| is_durable || fault.cost() != FaultCost::AllUnsynced).collect();
    for round in 1..=ROUNDS {
        let power_cuts = PowerCutOracle::begin(cluster);
        if round == 1 {
            faults::inject(cluster, &[in_turn]);
        } else if cluster.rng.below(2) == 0 {
            faults::inject(cluster, &admissible);
        } else {
            let count = 2 + cluster.rng.below(2) as usize;
            faults::overlap(cluster, &admissible, count);
        }
        if round == ROUNDS {
            liveness::check(cluster);
        }
        heal(cluster);
        power_cuts.check(cluster, &[]);
    }
    finish(cluster, topic, (group, consumed));
}

/// Liveness: after the faults every producer is served, every replica is whole, and every ISR is full.
fn heal(cluster: &mut Cluster<'_>) {
    until_served(cluster, SERVED_AGAIN_MAX);
    replicas::await_repairs(cluster);
    cluster.await_full_isr(faults::HEALING_MAX);
}

fn start_work(cluster: &mut Cluster<'_>, topic: Topic) {
    let hosts = cluster.bootstrap();
    let shared = cluster.history.clone();
    cluster.client(move |world| workload::create_topic(world, hosts, topic, shared));
    for producer in 0..PRODUCERS {
        let hosts = cluster.bootstrap();
        let shared = cluster.history.clone();
        let partition = producer as i32 % PARTITIONS;
        cluster.client(move |world| workload::produce(world, hosts, topic, partition, producer, shared));
    }
    for partition in 0..PARTITIONS {
        let hosts = cluster.bootstrap();
        let shared = cluster.history.clone();
        cluster.client(move |world| workload::watch(world, hosts, topic.name, partition, shared));
    }
}

/// Liveness: each producer is served again.
fn until_served(cluster: &mut Cluster<'_>, limit: Duration) {
    let mut seen = cluster.history.acknowledged_count();
    let mut served = BTreeSet::new();
    cluster.run_until("every producer is served", limit, |history| {
        let acknowledged = history.acknowledged.lock();
        served.extend(acknowledged.iter().skip(seen).map(|record| record.producer));
        seen = acknowledged.len();
        served.len() == PRODUCERS
    });
}

/// Stops the clients. Then checks the group, the records of each partition, and that the replicas are equal.
fn finish(cluster: &mut Cluster<'_>, topic: Topic, (group, consumed): (Rc<Consumers>, Arc<AtomicBool>)) {
    cluster.run_for(Duration::from_secs(5));
    let history = cluster.history.clone();
    history.stop.store(true, Ordering::Relaxed);
    cluster.run_for(Duration::from_secs(10));
    cluster.run_until("the members end", Duration::from_secs(120), |_| consumed.load(Ordering::Relaxed));
    let done = mixes::ask(cluster, move |place| vec![group.verdict(place)]);
    cluster.run_until("the group's verdict", Duration::from_secs(200), |_| done.load(Ordering::Relaxed));
    for partition in 0..PARTITIONS {
        let hosts = cluster.bootstrap();
        let shared = history.clone();
        let done = Arc::new(AtomicBool::new(false));
        let finished = done.clone();
        cluster.client(move |world| async move {
            match workload::read_all(&world, hosts, topic.name, partition, Duration::from_secs(60)).await {
                Some(records) => workload::check(partition, &records, &shared),
                None => shared.broken(format!("liveness: partition {partition} cannot be read in the end")),
            }
            finished.store(true, Ordering::Relaxed);
        });
        cluster
            .run_until("the partition is read to its end", Duration::from_secs(90), |_| done.load(Ordering::Relaxed));
    }
    // The next step reports a rule that the last check found broken.
    cluster.run_for(Duration::from_millis(10));
    for partition in 0..PARTITIONS {
        let agree =
            cluster.wait_for(Duration::from_secs(60), |cluster| cluster.replicas_agree(topic.name, partition, 0));
        assert!(agree, "rule 2: the replicas of partition {partition} differ");
    }
}
