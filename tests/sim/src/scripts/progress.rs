//! Checks that no single fault stalls the cluster: while at most one node is faulty, `acks=all` writes, offset commits and
//! transactions on three replicas make progress within 10 s.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::rng::Rng;
use odradek_node::World;

use super::membership::roles;
use super::plain::{elect, insist};
use super::{Script, broker};
use crate::client::{BatchOptions, Client, Membership, RecordToSend, RequestFailure, Transactional};
use crate::cluster::Cluster;
use crate::faults::{self, Fault, HEALING_MAX};
use crate::workload::{self, History, Topic};

const SETTINGS: &[&str] = &["offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3"];

const fn script(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 3, brokers: 3, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    script("half-working-nodes", "one node at a time half works, or its name leads to another one", half_working_nodes),
    script("firewalls", "a firewall blocks some links, or covers a broker and the active controller", firewalls),
    script("cut-link", "two brokers cannot reach each other, and then one's clock is hours behind", cut_link),
    script("failing-nodes", "one node at a time dies, freezes, is cut off or has a full disk", failing_nodes),
    script("any-single-fault", "the seed draws faults of one node or link, and their victims", any_single_fault),
];

const TOPIC: Topic =
    Topic { name: "progress", partitions: 3, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };
const STALL_MAX: Duration = Duration::from_secs(10);
const FAULT_TIME: Duration = Duration::from_secs(13);
/// A probe gives up an attempt early, so that the stall is the cluster's and not that of a client's timeout.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_PAUSE: Duration = Duration::from_millis(300);

const DRAWN_FAULTS: usize = 5;
const SINGLE_FAULTS: &[Fault] = &[
    Fault::KillBroker,
    Fault::KillController,
    Fault::PowerOffBroker,
    Fault::PowerOffController,
    Fault::RemountBroker,
    Fault::WipeBroker,
    Fault::WipeController,
    Fault::PauseBroker,
    Fault::PauseController,
    Fault::IsolateNode,
    Fault::ClosedPort,
    Fault::LonelyController,
    Fault::PartBrokerAndController,
    Fault::PartControllers,
    Fault::PartBrokers,
    Fault::PartOneWay,
    Fault::HoldMessages,
    Fault::FullDisk,
    Fault::FailedReads,
    Fault::FailedWrites,
    Fault::FailedSync,
    Fault::ReadOnlyDisk,
    Fault::FailedLogDir,
    Fault::StalledDirectory,
    Fault::NoDescriptors,
    Fault::ClockForward,
    Fault::ClockBackward,
    Fault::ClockDrift,
];

fn half_working_nodes(cluster: &mut Cluster<'_>) {
    let faults = [Fault::ClosedPort, Fault::NoDescriptors, Fault::ClockForward];
    // Nobody can reach a broker until its name is right again, so the name is stale only briefly.
    let timed = faults.map(|fault| (fault, FAULT_TIME)).into_iter().chain([(Fault::StaleName, Duration::from_secs(3))]);
    survive(cluster, timed.map(|(fault, time)| (fault, fault, time)));
}

fn firewalls(cluster: &mut Cluster<'_>) {
    under_probes(cluster, |cluster| {
        let [active, ..] = roles(cluster);
        let brokers = cluster.node_names("broker-");
        block(cluster, &brokers, &[active]);

        let leader = first_leader(cluster);
        let others = Vec::from_iter(brokers.into_iter().filter(|other| *other != leader));
        block(cluster, &[leader], &others);

        // On a combined node, one firewall covers both.
        let leader = first_leader(cluster);
        let [active, ..] = roles(cluster);
        let of_controller = faults::start(cluster, Fault::ClosedPort, Some(&active)).expect("the controller runs");
        assert!(faults::on(cluster, Fault::ClosedPort, &leader, FAULT_TIME), "{leader} runs");
        of_controller.end(cluster);
        await_recovery(cluster);

        // Each broker is now the only replica of some partition, and so cannot be fenced without harm.
        let scratch = Topic { name: "scratch", replicas: 1, configs: &[], ..TOPIC };
        let hosts = cluster.bootstrap();
        let history = cluster.history.clone();
        cluster.client(move |world| workload::create_topic(world, hosts, scratch, history));
        cluster.run_for(Duration::from_secs(2));
        let leader = first_leader(cluster);
        apply(cluster, Fault::ClosedPort, &leader, FAULT_TIME);
    });
}

fn cut_link(cluster: &mut Cluster<'_>) {
    under_probes(cluster, |cluster| {
        let leader = first_leader(cluster);
        let cut = faults::start(cluster, Fault::PartBrokers, Some(&leader)).expect("the broker runs");
        cluster.run_for(FAULT_TIME * 2);
        // The followers of a leader that returns now cannot even connect to it.
        elect(cluster, TOPIC.name, false);
        cluster.run_for(FAULT_TIME);
        cut.end(cluster);
        await_recovery(cluster);

        let leader = first_leader(cluster);
        cluster.skew(&leader, -2 * 3_600_000);
        cluster.run_for(FAULT_TIME);
        cluster.skew(&leader, 0);
    });
}

/// Drops what the `senders` send to the ports of the `receivers`, for a while.
fn block(cluster: &mut Cluster<'_>, senders: &[String], receivers: &[String]) {
    cluster.note(format_args!("nothing from {senders:?} arrives at the ports of {receivers:?}"));
    let mut gates = Vec::new();
    for receiver in receivers {
        gates.extend(senders.iter().map(|sender| cluster.sockets(receiver).ports_for(sender)));
    }
    gates.iter().for_each(|gate| gate.shut());
    cluster.run_for(FAULT_TIME);
    gates.iter().for_each(|gate| gate.open());
    await_recovery(cluster);
}

fn failing_nodes(cluster: &mut Cluster<'_>) {
    let faults = [
        (Fault::KillBroker, Fault::KillController),
        (Fault::PauseBroker, Fault::PauseController),
        (Fault::IsolateNode, Fault::IsolateNode),
        (Fault::FullDisk, Fault::FullDisk),
    ];
    survive(cluster, faults.into_iter().map(|(of_broker, of_controller)| (of_broker, of_controller, FAULT_TIME)));
}

fn any_single_fault(cluster: &mut Cluster<'_>) {
    under_probes(cluster, |cluster| {
        for _ in 0..DRAWN_FAULTS {
            let fault = SINGLE_FAULTS[cluster.rng.below(SINGLE_FAULTS.len() as u64) as usize];
            if let Some(begun) = faults::start(cluster, fault, None) {
                cluster.run_for(FAULT_TIME);
                begun.end(cluster);
                await_recovery(cluster);
            }
        }
    });
}

/// Applies the first fault of each row to a partition's leader, and then the second to the active controller.
fn survive(cluster: &mut Cluster<'_>, rows: impl Iterator<Item = (Fault, Fault, Duration)>) {
    under_probes(cluster, |cluster| {
        for (of_broker, of_controller, time) in rows {
            let leader = first_leader(cluster);
            apply(cluster, of_broker, &leader, time);
            let [active, ..] = roles(cluster);
            apply(cluster, of_controller, &active, time);
        }
    });
}

/// Returns the name of the broker that leads the first partition.
fn first_leader(cluster: &mut Cluster<'_>) -> String {
    broker(insist(cluster, "the leader is known", TOPIC.name, async |client| {
        let leader = client.leaders.get(&0).map(|leader| leader.broker).filter(|leader| *leader >= 0);
        leader.ok_or(RequestFailure::Kafka(odradek_common::ErrorCode::LeaderNotAvailable))
    }))
}

/// Runs `disturb` while probes check the progress of each kind of work.
fn under_probes(cluster: &mut Cluster<'_>, disturb: impl FnOnce(&mut Cluster<'_>)) {
    let hosts = cluster.bootstrap();
    let history = cluster.history.clone();
    cluster.client(move |world| workload::create_topic(world, hosts, TOPIC, history));
    for work in ProbeWork::ALL {
        insist(cluster, "the topics exist", TOPIC.name, async move |client| work.attempt(client, 0).await);
    }
    cluster.await_full_isr(HEALING_MAX);

    let hosts = cluster.bootstrap();
    let history = cluster.branch_history();
    let probes = history.clone();
    cluster.client(move |world| async move {
        let all = ProbeWork::ALL.into_iter().flat_map(|work| (0..TOPIC.partitions).map(move |index| (work, index)));
        join_all(all.map(|(work, index)| probe(&world, hosts.clone(), &probes, work, index))).await;
    });

    disturb(cluster);
    cluster.run_for(STALL_MAX);
    history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
    cluster.run_for(ATTEMPT_TIMEOUT * 2);
}

fn apply(cluster: &mut Cluster<'_>, fault: Fault, victim: &str, time: Duration) {
    assert!(faults::on(cluster, fault, victim, time), "{fault:?} is possible on {victim}");
    await_recovery(cluster);
}

/// Returns once the cluster has recovered from a fault, so that the next one is again the only one.
fn await_recovery(cluster: &mut Cluster<'_>) {
    cluster.await_whole_quorum();
    cluster.await_full_isr(HEALING_MAX);
    cluster.run_for(Duration::from_secs(2));
}

#[derive(Clone, Copy, Debug)]
enum ProbeWork {
    Write,
    OffsetCommit,
    Transaction,
}

impl ProbeWork {
    const ALL: [Self; 3] = [Self::Write, Self::OffsetCommit, Self::Transaction];

    /// The names for consecutive values of `index` belong to different coordinator partitions.
    async fn attempt(self, client: &mut Client, index: i32) -> Result<(), RequestFailure> {
        let name = format!("probe-{index}");
        let batch = BatchOptions { acks: -1, records: vec![RecordToSend::of_value("probe")], ..Default::default() };
        match self {
            Self::Write => client.send(TOPIC.name, index, &batch).await.map(drop),
            Self::OffsetCommit => {
                let member = Membership { group: name, member_id: String::new(), generation: -1, is_consumer: false };
                client.commit(&member, TOPIC.name, &BTreeMap::from([(index, 1)])).await
            }
            // The initialization succeeds only once the previous transaction has its markers.
            Self::Transaction => {
                let producer = client.init_transactional(&name).await?;
                let who = Transactional { id: name.clone(), producer, is_second_version: true };
                let batch =
                    BatchOptions { producer: Some((producer, 0)), transactional_id: Some(name), joins: true, ..batch };
                client.send(TOPIC.name, index, &batch).await?;
                client.end_transaction(&who, true).await.map(drop)
            }
        }
    }
}

/// Repeats one kind of work until the history stops, and reports a stall.
async fn probe(world: &World, hosts: Vec<(String, u16)>, history: &Arc<History>, work: ProbeWork, index: i32) {
    let mut client = Client::new(world.clone(), hosts);
    let mut succeeded_at = world.instant();
    while !history.stops() {
        if matches!(world.timeout(ATTEMPT_TIMEOUT, work.attempt(&mut client, index)).await, Ok(Ok(()))) {
            succeeded_at = world.instant();
            history.count_work(&format!("{work:?} probes"));
        } else {
            client.forget_coordinators();
            let _ = world.timeout(ATTEMPT_TIMEOUT / 4, client.refresh(TOPIC.name)).await;
        }
        if world.instant().saturating_since(succeeded_at) > STALL_MAX {
            return history.broken(format!("liveness: {work:?} {index} has made no progress for {STALL_MAX:?}"));
        }
        world.sleep(PROBE_PAUSE).await;
    }
}
