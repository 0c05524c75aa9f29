//! Nodes that are far apart, with the default settings and without faults. `ODRADEK_LONG` runs more seeds for longer.

use std::time::Duration;

use odradek_sim::cluster::{Cluster, Shape};
use odradek_sim::entropy::on_seeded_thread;
use odradek_sim::links::NodeLinks;
use odradek_sim::workload::{self, Topic};
use odradek_test_disks::Crash;

const TOPIC: Topic =
    Topic { name: "topic", partitions: 1, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };
const SHAPE: Shape = Shape { controllers: 3, brokers: 3, log_dirs: 1, snapshot_interval_entries: 20_000 };
const MINUTE: Duration = Duration::from_secs(60);
const FAR: NodeLinks = NodeLinks {
    round_trip: Duration::from_millis(300),
    has_near_nodes: false,
    bytes_per_second: None,
    lifetime_max: None,
};

fn is_long() -> bool {
    std::env::var_os("ODRADEK_LONG").is_some()
}

/// Plays a story in an open cluster and in a secured one, while a producer writes.
fn with_load(links: NodeLinks, story: fn(&mut Cluster<'_>)) {
    for seed in 1..=if is_long() { 10 } else { 2 } {
        on_seeded_thread(seed, move || {
            let start = if seed % 2 == 0 { Cluster::secured } else { Cluster::of_shape };
            let mut cluster = start(seed, SHAPE, &[]);
            cluster.set_links(links);
            let hosts = cluster.bootstrap();
            let history = cluster.history.clone();
            cluster.client(move |world| async move {
                workload::create_topic(world.clone(), hosts.clone(), TOPIC, history.clone()).await;
                workload::produce(world, hosts, TOPIC, 0, 0, history).await;
            });
            cluster.run_until("records are acknowledged", MINUTE, |history| history.acknowledged_count() >= 10);
            story(&mut cluster);
        });
    }
}

/// Each election, fencing and change of an ISR would be an entry.
fn metadata_stays(cluster: &mut Cluster<'_>) {
    cluster.run_for(Duration::from_secs(10));
    let before = (cluster.last_elected(), cluster.committed_entries());
    cluster.run_for(if is_long() { 10 * MINUTE } else { MINUTE });
    assert_eq!((cluster.last_elected(), cluster.committed_entries()), before, "seed {}", cluster.seed());
}

#[test]
fn far_nodes_elect_and_fence_nobody() {
    with_load(FAR, metadata_stays);
}

#[test]
fn resets_between_far_nodes_elect_and_fence_nobody() {
    with_load(NodeLinks { lifetime_max: Some(2 * MINUTE), ..FAR }, metadata_stays);
}

#[test]
fn far_controllers_replace_their_leader() {
    with_load(FAR, |cluster| {
        for _ in 0..3 {
            let (leader, term) = cluster.last_elected().expect("a leader");
            let entries = cluster.committed_entries();
            let killed_at = cluster.elapsed();
            cluster.kill(&leader, Crash::Process);
            cluster.run_until_so("a successor has committed an entry", |cluster| cluster.committed_entries() > entries);
            let took = cluster.elapsed() - killed_at;
            assert!(took < Duration::from_secs(8), "seed {}: {took:?}", cluster.seed());
            cluster.restart(&leader);
            cluster.run_for(Duration::from_secs(10));
            assert_eq!(cluster.last_elected().map(|(_, term)| term), Some(term + 1), "seed {}", cluster.seed());
        }
    });
}
