//! Brokers that fall silent without closing a connection, and brokers that only seem to.

use std::time::Duration;

use odradek_test_disks::Crash;

use super::membership::roles;
use super::plain::create_assigned;
use super::{PartitionLoad, PartitionWatcher, Script, broker, others};
use crate::cluster::Cluster;
use crate::workload::Topic;

const fn script(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 3, brokers: 3, settings: &[], play }
}

pub(super) const SCRIPTS: &[Script] = &[
    script("frozen-broker", "leaders and followers freeze or are cut off, also with a controller", frozen_broker),
    script("killed-machine", "a follower or a leader is killed together with the active controller", killed_machine),
    script("single-signs", "pauses, slow disks and single cut links fence no broker", single_signs),
];

const STORY: Topic =
    Topic { name: "story", partitions: 1, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };
const SECOND: Duration = Duration::from_secs(1);

fn start(cluster: &mut Cluster<'_>) -> (PartitionLoad, PartitionWatcher) {
    create_assigned(cluster, STORY.name, &[1, 2, 3], STORY.configs);
    (PartitionLoad::start(cluster, STORY, 2), PartitionWatcher::start(cluster, STORY.name))
}

/// Waits until records flow to all replicas. Returns the leader and a follower.
fn settle(cluster: &mut Cluster<'_>, load: &PartitionLoad, watcher: &PartitionWatcher) -> (i32, i32) {
    watcher.until_in_sync(cluster, 3);
    load.until_acknowledged(cluster, 20);
    cluster.run_for(SECOND);
    let leader = watcher.until_in_sync(cluster, 3).leader;
    (leader, others(1..=3, &[leader])[0])
}

/// Checks the time until the partition's leader knows an ISR without this broker.
fn expect_replaced(cluster: &mut Cluster<'_>, watcher: &PartitionWatcher, id: i32, limit: Duration) {
    let start = cluster.elapsed();
    watcher.until(cluster, "the silent broker has left the ISR", |view| !view.isr.contains(&id));
    let took = cluster.elapsed() - start;
    cluster.note(format_args!("broker {id} is replaced after {took:?}"));
    assert!(took <= limit, "liveness: the silent broker {id} was replaced after {took:?}");
}

/// The follower leads no partition, so only its leader can report it.
fn frozen_broker(cluster: &mut Cluster<'_>) {
    let (load, watcher) = start(cluster);
    for is_leader in [true, false] {
        let (leader, follower) = settle(cluster, &load, &watcher);
        let id = if is_leader { leader } else { follower };
        cluster.pause(&broker(id));
        expect_replaced(cluster, &watcher, id, SECOND);
        cluster.resume(&broker(id));
    }

    let (leader, _) = settle(cluster, &load, &watcher);
    let mut nodes = cluster.node_names("controller-");
    nodes.extend(others(1..=3, &[leader]).into_iter().map(broker));
    nodes.iter().for_each(|node| cluster.hold(node, &broker(leader)));
    expect_replaced(cluster, &watcher, leader, SECOND);
    nodes.iter().for_each(|node| cluster.release(node, &broker(leader)));

    // The machine of the active controller, and then that of the former one, which brokers may take their metadata from.
    let [first, ..] = roles(cluster);
    for limit in [SECOND * 5 / 2, SECOND * 3 / 2] {
        let (leader, _) = settle(cluster, &load, &watcher);
        let machine = [broker(leader), first.clone()];
        machine.iter().for_each(|node| cluster.pause(node));
        expect_replaced(cluster, &watcher, leader, limit);
        machine.iter().for_each(|node| cluster.resume(node));
        cluster.run_for(SECOND * 3);
    }
    load.finish(cluster);
}

/// The next controller has not seen the broker's stream end, so it needs a witness. The follower leads no partition.
fn killed_machine(cluster: &mut Cluster<'_>) {
    let (load, watcher) = start(cluster);
    for is_leader in [false, true] {
        let (leader, follower) = settle(cluster, &load, &watcher);
        let id = if is_leader { leader } else { follower };
        let [active, ..] = roles(cluster);
        let machine = [active, broker(id)];
        machine.iter().for_each(|node| cluster.kill(node, Crash::Process));
        expect_replaced(cluster, &watcher, id, SECOND * 5 / 2);
        machine.iter().for_each(|node| cluster.restart(node));
    }
    load.finish(cluster);
}

/// A fenced leader would show in the leader epoch.
fn single_signs(cluster: &mut Cluster<'_>) {
    let (load, watcher) = start(cluster);
    let (leader, follower) = settle(cluster, &load, &watcher);
    let [leader, follower] = [leader, follower].map(broker);
    let [active, ..] = roles(cluster);
    let epoch = watcher.until_in_sync(cluster, 3).epoch;
    let expect_kept = |cluster: &mut Cluster<'_>, fault: &str| {
        cluster.run_for(SECOND);
        let view = watcher.until_in_sync(cluster, 3);
        assert_eq!(view.epoch, epoch, "liveness: the leader was fenced for {fault}");
    };
    for (other, fault) in [(&follower, "its link to a follower"), (&active, "its link to the controller")] {
        cluster.hold(&leader, other);
        cluster.run_for(SECOND * 2);
        cluster.release(&leader, other);
        expect_kept(cluster, fault);
    }

    cluster.slow_disk(&leader, SECOND);
    cluster.run_for(SECOND * 3);
    cluster.slow_disk(&leader, Duration::ZERO);
    expect_kept(cluster, "its slow disk");

    cluster.pause(&leader);
    cluster.run_for(SECOND * 2 / 5);
    cluster.resume(&leader);
    expect_kept(cluster, "a short pause");

    // The follower reports the leader all the time.
    cluster.hold(&leader, &follower);
    cluster.run_for(SECOND);
    let nodes = [cluster.node_names("controller-"), cluster.node_names("broker-")].concat();
    for (paused, time) in [(std::slice::from_ref(&active), SECOND * 3 / 5), (nodes.as_slice(), SECOND * 2)] {
        paused.iter().for_each(|node| cluster.pause(node));
        cluster.run_for(time);
        paused.iter().for_each(|node| cluster.resume(node));
        expect_kept(cluster, "a pause of the controller");
    }
    cluster.release(&leader, &follower);
    load.finish(cluster);
}
