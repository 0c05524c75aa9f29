//! Stories of one partition and its replicas.

use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::plain::{create_assigned, elect, send, send_padded};
use super::{PartitionLoad, PartitionWatcher, Script, broker, others, replicas_agree};
use crate::cluster::Cluster;
use crate::workload::Topic;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "fast-failovers",
        about: "KIP-101: the leader dies, and so does its successor before the third replica could follow it",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: fast_failovers,
    },
    Script {
        name: "rejoin",
        about: "a replica catches up in small pieces, and leads as soon as it is counted as in sync",
        controllers: 1,
        brokers: 2,
        settings: &["replica.fetch.max.bytes=300"],
        play: rejoin,
    },
    Script {
        name: "unheard-leader",
        about: "each leader dies after a while in which it could send its followers nothing",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: unheard_leader,
    },
    Script {
        name: "replaced-log",
        about: "KAFKA-18723: a leader is deposed, and its log replaced, while it answers a follower",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: replaced_log,
    },
];

const REPLICATED: Topic = Topic { name: "story", partitions: 1, replicas: 3, acks: -1, configs: &[] };

/// KIP-101, scenario 1: a new follower has acknowledged records above its high watermark. If it truncated its log to that
/// offset and then became leader, these records would be lost. (Rules 1 and 4.)
fn fast_failovers(cluster: &mut Cluster<'_>) {
    let load = PartitionLoad::start(cluster, REPLICATED, 3);
    let watcher = PartitionWatcher::start(cluster, REPLICATED.name);
    for _ in 0..3 {
        let first = watcher.until_in_sync(cluster, 3).leader;
        load.until_acknowledged(cluster, 50);
        let rest = others(1..=3, &[first]);
        let a = broker(rest[0]);
        let b = broker(rest[1]);
        let pause = Duration::from_micros(cluster.rng.below(40_000));
        cluster.run_for(pause);
        cluster.part(&a, &b);
        cluster.kill(&broker(first), Crash::Process);
        let second = watcher.until_led_by_another(cluster, &[first]).leader;
        let pause = Duration::from_millis(20 + cluster.rng.below(200));
        cluster.run_for(pause);
        cluster.kill(&broker(second), Crash::Process);
        watcher.until_led_by_another(cluster, &[first, second]);
        cluster.heal(&a, &b);
        cluster.restart(&broker(first));
        cluster.restart(&broker(second));
        load.until_acknowledged(cluster, 20);
    }
    watcher.until_in_sync(cluster, 3);
    load.finish(cluster);
}

/// A replica that lags joins the ISR only after it has reached the high watermark. From then on it may be the only live
/// replica. (Rules 1 and 4.)
fn rejoin(cluster: &mut Cluster<'_>) {
    let topic = Topic { replicas: 2, ..REPLICATED };
    let load = PartitionLoad::start(cluster, topic, 4);
    let watcher = PartitionWatcher::start(cluster, topic.name);
    for _ in 0..2 {
        let leader = watcher.until_in_sync(cluster, 2).leader;
        let follower = others(1..=2, &[leader])[0];
        load.until_acknowledged(cluster, 20);
        cluster.kill(&broker(follower), Crash::Process);
        load.until_acknowledged(cluster, 300);
        cluster.restart(&broker(follower));
        watcher.until_in_sync(cluster, 2);
        cluster.kill(&broker(leader), Crash::Process);
        watcher.until_led_by_another(cluster, &[leader]);
        cluster.restart(&broker(leader));
        load.until_acknowledged(cluster, 20);
    }
    watcher.until_in_sync(cluster, 2);
    load.finish(cluster);
}

/// Every member of the ISR has an acknowledged record already, and is not just about to receive it. (Rules 1 and 3.)
fn unheard_leader(cluster: &mut Cluster<'_>) {
    let load = PartitionLoad::start(cluster, REPLICATED, 2);
    let watcher = PartitionWatcher::start(cluster, REPLICATED.name);
    for _ in 0..6 {
        let leader = watcher.until_in_sync(cluster, 3).leader;
        load.until_acknowledged(cluster, 10);
        let followers = others(1..=3, &[leader]);
        followers.iter().for_each(|follower| cluster.block_sending(&broker(leader), &broker(*follower)));
        let pause = Duration::from_millis(20 + cluster.rng.below(300));
        cluster.run_for(pause);
        cluster.kill(&broker(leader), Crash::Process);
        followers.iter().for_each(|follower| cluster.unblock_sending(&broker(leader), &broker(*follower)));
        watcher.until_led_by_another(cluster, &[leader]);
        cluster.restart(&broker(leader));
        load.until_acknowledged(cluster, 10);
    }
    watcher.until_in_sync(cluster, 3);
    load.finish(cluster);
}

/// KAFKA-18723: the records of a fetch response are read from the log while it is sent. Leader 2 has a tail of records that
/// broker 3 has in part, and broker 1 not at all. Leader 2 responds to a fetch of 3. Before the bytes are sent, 1 becomes
/// leader, and 2 replaces its tail by the records of 1. Broker 3 then receives records of an epoch that it does not know,
/// at offsets after the tail that it must truncate. If it appended them, the last epoch of its log would match the new
/// leader's, and the earlier divergence would never be found. (Rules 2 and 4.)
fn replaced_log(cluster: &mut Cluster<'_>) {
    const TOPIC: &str = "story";
    // A broker copies smaller ranges of a file before it sends them.
    const LARGE_BYTES: usize = 40_000;
    let one = broker(1);
    let two = broker(2);
    let three = broker(3);
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 1);
    cluster.kill(&one, Crash::Process);
    watcher.until_led_by(cluster, 2);
    cluster.restart(&one);
    watcher.until_in_sync(cluster, 3);
    send(cluster, TOPIC, -1, 10);
    cluster.part(&one, &two);
    send(cluster, TOPIC, 1, 6);
    let has_all = |cluster: &Cluster<'_>, broker: &str, of: &str| {
        cluster.log_bytes(broker, TOPIC, 0) == cluster.log_bytes(of, TOPIC, 0)
    };
    cluster.run_until_so("3 has the tail", |cluster| has_all(cluster, &three, &two));
    cluster.block_sending(&two, &three);
    send_padded(cluster, TOPIC, 1, 4, LARGE_BYTES);
    cluster.run_until_so("2 answers 3", |cluster| cluster.is_held(&two, &three));
    for controller in cluster.node_names("controller-") {
        cluster.part(&three, &controller);
    }
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 1);
    cluster.heal(&one, &two);
    send(cluster, TOPIC, 1, 6);
    send_padded(cluster, TOPIC, 1, 6, LARGE_BYTES);
    cluster.run_until_so("2 has the log of 1", |cluster| has_all(cluster, &two, &one));
    cluster.unblock_sending(&two, &three);
    let pause = Duration::from_millis(100 + cluster.rng.below(500));
    cluster.run_for(pause);
    for controller in cluster.node_names("controller-") {
        cluster.heal(&three, &controller);
    }
    watcher.until_in_sync(cluster, 3);
    send(cluster, TOPIC, -1, 5);
    replicas_agree(cluster, TOPIC, 0);
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}
