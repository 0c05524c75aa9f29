//! Planned changes of leaders under a producer with acks=1 (rule 22).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_test_disks::Crash;
use parking_lot::Mutex;

use super::plain::{create_assigned, elect, found, insist};
use super::{PartitionWatcher, Script, ask, broker};
use crate::client::{BatchOptions, Client, RecordToSend};
use crate::cluster::Cluster;

const fn script(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    // A crash is then detected long before a handover times out.
    let settings = &["odradek.fence.disconnected.ms=100"];
    Script { name, about, controllers: CONTROLLERS, brokers: 4, settings, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    script("planned-changes", "each kind of planned change replaces a leader that is ahead", planned_changes),
    Script {
        settings: &["replica.fetch.min.bytes=16384", "replica.fetch.wait.max.ms=5000"],
        ..script(
            "waiting-followers",
            "leaders change while the fetches of followers wait for more bytes",
            waiting_followers,
        )
    },
    Script {
        settings: &["replica.fetch.min.bytes=16384", "replica.fetch.wait.max.ms=5000"],
        ..script("controllers-stop-first", "a leader stops gracefully after all controllers", controllers_stop_first)
    },
    script("last-leader", "all replicas stop gracefully, and the last leader returns last", last_leader),
    script("stuck-handovers", "a handover that cannot end meets a crash, and loses its controllers", stuck_handovers),
];

const CONTROLLERS: usize = 3;
const TOPIC: &str = "story";
const SECOND: Duration = Duration::from_secs(1);

/// A producer with acks=1 that sends one record after another.
struct EagerProducer {
    /// The offset and value of each acknowledged record.
    acknowledged: Arc<Mutex<Vec<(i64, String)>>>,
    stops: Arc<AtomicBool>,
}

impl EagerProducer {
    fn start(cluster: &mut Cluster<'_>) -> Self {
        let producer = Self { acknowledged: Arc::default(), stops: Arc::default() };
        let acknowledged = producer.acknowledged.clone();
        let stops = producer.stops.clone();
        let hosts = cluster.bootstrap();
        cluster.client(move |world| async move {
            let mut client = Client::new(world.clone(), hosts);
            for number in (0_u64..).take_while(|_| !stops.load(Ordering::Relaxed)) {
                let value = format!("record {number}");
                let records = vec![RecordToSend::of_value(value.clone())];
                match client.send(TOPIC, 0, &BatchOptions { acks: 1, records, ..Default::default() }).await {
                    Ok(offset) => acknowledged.lock().push((offset, value)),
                    Err(_) => {
                        world.sleep(Duration::from_millis(5)).await;
                        let _ = client.refresh(TOPIC).await;
                    }
                }
            }
        });
        producer
    }

    fn until_acknowledged(&self, cluster: &mut Cluster<'_>, more: usize) {
        let wanted = self.acknowledged.lock().len() + more;
        cluster.run_until_so("more records are acknowledged", |_| self.acknowledged.lock().len() >= wanted);
    }

    /// Checks the records that are acknowledged so far. A new leader reuses the offsets of lost ones, so the values are compared.
    fn check_kept(&self, cluster: &mut Cluster<'_>) {
        self.stop(cluster);
        let found = found(cluster, TOPIC);
        let acknowledged = self.acknowledged.lock();
        let is_lost = |(offset, value): &&(i64, String)| {
            found.get(offset).and_then(|record| record.value.as_deref()) != Some(value.as_bytes())
        };
        let lost: Vec<_> = acknowledged.iter().filter(is_lost).collect();
        cluster.history.count_checked(acknowledged.len() as u64);
        assert!(lost.is_empty(), "rule 22: planned changes have lost {} acknowledged records: {lost:?}", lost.len());
    }

    fn stop(&self, cluster: &mut Cluster<'_>) {
        self.stops.store(true, Ordering::Relaxed);
        cluster.run_for(SECOND * 2);
    }
}

fn reassign(cluster: &mut Cluster<'_>, replicas: Vec<i32>) {
    insist(cluster, "the partition is reassigned", TOPIC, async move |client| {
        client.reassign(TOPIC, 0, Some(replicas.clone())).await
    });
}

fn set_fenced(cluster: &mut Cluster<'_>, id: i32, is_fenced: bool) {
    let hosts = cluster.bootstrap();
    ask(cluster, "an operator changes the fencing", move |world| async move {
        Client::new(world, hosts).set_fenced(CONTROLLERS, id, is_fenced).await.expect("the controllers live");
    });
}

/// The brokers are far from each other and near the controllers, so each leader has records that no follower has yet.
fn planned_changes(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[("min.insync.replicas", "2")]);
    for (a, b) in (1..=4).flat_map(|a| (1..a).map(move |b| (a, b))) {
        cluster.set_latency(&broker(a), &broker(b), Some((Duration::from_millis(30), Duration::from_millis(50))));
    }
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    let producer = EagerProducer::start(cluster);
    let settle = |cluster: &mut Cluster<'_>, leader| {
        watcher.until_led_by(cluster, leader);
        watcher.until_in_sync(cluster, 3);
        producer.until_acknowledged(cluster, 30);
    };
    settle(cluster, 1);

    reassign(cluster, vec![2, 1, 3]);
    elect(cluster, TOPIC, false);
    settle(cluster, 2);

    set_fenced(cluster, 2, true);
    set_fenced(cluster, 2, false);
    settle(cluster, 1);

    cluster.shut_down(&broker(1), SECOND * 30);
    cluster.restart(&broker(1));
    settle(cluster, 2);

    reassign(cluster, vec![4, 1, 3]);
    settle(cluster, 4);

    producer.check_kept(cluster);
    cluster.history.stop.store(true, Ordering::Relaxed);
}

fn waiting_followers(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    let producer = EagerProducer::start(cluster);
    for replicas in [[2, 3, 1], [3, 1, 2], [1, 2, 3], [2, 3, 1]] {
        watcher.until_in_sync(cluster, 3);
        producer.until_acknowledged(cluster, 30);
        reassign(cluster, replicas.to_vec());
        elect(cluster, TOPIC, false);
        watcher.until_led_by(cluster, replicas[0]);
    }

    producer.stop(cluster);
    cluster.run_for(SECOND * 15);
    producer.check_kept(cluster);
    cluster.history.stop.store(true, Ordering::Relaxed);
}

/// The followers lack the leader's last records when it is told to stop. One of them leads before it returns.
fn controllers_stop_first(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    let producer = EagerProducer::start(cluster);
    let controllers = cluster.node_names("controller-");
    controllers.iter().for_each(|name| cluster.shut_down(name, SECOND * 30));
    producer.until_acknowledged(cluster, 30);
    for id in 1..=3 {
        expect_within(cluster, SECOND * 7, "a broker stops", |cluster| cluster.shut_down(&broker(id), SECOND * 60));
    }
    producer.stop(cluster);

    controllers.iter().for_each(|name| cluster.restart(name));
    for id in [2, 3, 1] {
        cluster.restart(&broker(id));
        cluster.run_for(SECOND * 20);
    }
    cluster.await_full_isr(super::LONG);
    producer.check_kept(cluster);
    cluster.history.stop.store(true, Ordering::Relaxed);
}

/// The last leader acknowledges records alone. It restarts once more while it is alone. Broker 2 is eligible too, and returns
/// long before it.
fn last_leader(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    let producer = EagerProducer::start(cluster);
    for id in 1..=3 {
        producer.until_acknowledged(cluster, 30);
        cluster.shut_down(&broker(id), SECOND * 30);
    }
    producer.stop(cluster);
    cluster.restart(&broker(3));
    cluster.run_for(SECOND * 3);
    cluster.shut_down(&broker(3), SECOND * 30);
    for id in 1..=3 {
        cluster.restart(&broker(id));
        cluster.run_for(SECOND * 10);
    }
    cluster.await_full_isr(super::LONG);

    producer.check_kept(cluster);
    cluster.history.stop.store(true, Ordering::Relaxed);
}

/// Requests the election of `successor`, and returns while the handover is under way. Broker 3 receives nothing from the leader,
/// so the handover cannot end.
fn begin_stuck_handover(cluster: &mut Cluster<'_>, producer: &EagerProducer, leader: i32, successor: i32) {
    reassign(cluster, vec![successor, leader, 3]);
    cluster.block_sending(&broker(leader), &broker(3));
    producer.until_acknowledged(cluster, 10);
    let hosts = vec![(broker(successor), 9092)];
    cluster.client(move |world| async move {
        let _ = Client::new(world, hosts).elect(TOPIC, 0, false).await;
    });
    cluster.run_for(SECOND / 5);
    let before = producer.acknowledged.lock().len();
    cluster.run_for(SECOND / 10);
    assert_eq!(producer.acknowledged.lock().len(), before, "rule 22: broker {leader} appends during its handover");
}

fn expect_within(cluster: &mut Cluster<'_>, limit: Duration, what: &str, wait: impl FnOnce(&mut Cluster<'_>)) {
    let start = cluster.elapsed();
    wait(cluster);
    let took = cluster.elapsed() - start;
    assert!(took <= limit, "liveness: {what} only after {took:?}");
}

fn stuck_handovers(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[]);
    create_assigned(cluster, "other", &[4, 3], &[]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    let other = PartitionWatcher::start(cluster, "other");
    let producer = EagerProducer::start(cluster);
    watcher.until_led_by(cluster, 1);
    other.until_led_by(cluster, 4);

    begin_stuck_handover(cluster, &producer, 1, 2);
    expect_within(cluster, SECOND, "the election takes place", |cluster| drop(watcher.until_led_by(cluster, 2)));
    cluster.unblock_sending(&broker(1), &broker(3));

    begin_stuck_handover(cluster, &producer, 2, 1);
    cluster.kill(&broker(4), Crash::Process);
    expect_within(cluster, SECOND / 3, "a killed leader is replaced", |cluster| drop(other.until_led_by(cluster, 3)));
    cluster.unblock_sending(&broker(2), &broker(3));
    cluster.restart(&broker(4));
    watcher.until_led_by(cluster, 1);

    begin_stuck_handover(cluster, &producer, 1, 2);
    let controllers = cluster.node_names("controller-");
    controllers.iter().for_each(|name| cluster.kill(name, Crash::Process));
    expect_within(cluster, SECOND * 2, "the leader appends again", |cluster| producer.until_acknowledged(cluster, 1));
    cluster.unblock_sending(&broker(1), &broker(3));
    controllers.iter().for_each(|name| cluster.restart(name));

    producer.stop(cluster);
    cluster.history.stop.store(true, Ordering::Relaxed);
}
