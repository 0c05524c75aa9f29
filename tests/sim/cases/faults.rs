//! Faults that broke a rule once, as scripts.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_sim::cluster::Cluster;
use odradek_sim::entropy::on_seeded_thread;
use odradek_sim::faults::flip_bit;
use odradek_sim::workload::{self, Topic};
use odradek_test_disks::Crash;

const TOPIC: Topic =
    Topic { name: "topic", partitions: 1, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the topic, produces this number of records, and stops.
fn produce(cluster: &mut Cluster<'_>, count: usize) {
    let hosts = cluster.bootstrap();
    let shared = cluster.history.clone();
    cluster.client(move |world| workload::create_topic(world, hosts, TOPIC, shared));
    for producer in 0..2 {
        let hosts = cluster.bootstrap();
        let shared = cluster.history.clone();
        cluster.client(move |world| workload::produce(world, hosts, TOPIC, 0, producer, shared));
    }
    cluster.run_until("records are acknowledged", TIMEOUT, |history| history.acknowledged_count() >= count);
    cluster.history.stop.store(true, Ordering::Relaxed);
    cluster.run_for(Duration::from_secs(5));
}

/// Reads everything and checks rule 1.
fn check(cluster: &mut Cluster<'_>) {
    let hosts = cluster.bootstrap();
    let shared = cluster.history.clone();
    let done = Arc::new(AtomicBool::new(false));
    let finished = done.clone();
    cluster.client(move |world| async move {
        let records = workload::read_all(&world, hosts, TOPIC.name, 0, TIMEOUT).await;
        workload::check(0, &records.expect("the partition is served"), &shared);
        finished.store(true, Ordering::Relaxed);
    });
    cluster.run_until("the partition is read", TIMEOUT * 2, |_| done.load(Ordering::Relaxed));
    cluster.run_for(Duration::from_millis(10));
    let broken = cluster.history.broken.lock().clone();
    assert!(broken.is_empty(), "{broken:#?}");
}

/// After a controller's disk was replaced, the leader must send all entries again, also those that the controller had
/// acknowledged before. The controller then forms a majority with either of the others.
#[test]
fn a_controller_with_an_empty_disk_receives_all_entries() {
    on_seeded_thread(1, || {
        let mut cluster = Cluster::start(1, 3, 3, &[]);
        produce(&mut cluster, 40);
        for emptied in ["controller-1", "controller-2", "controller-3"] {
            cluster.kill(emptied, Crash::Process);
            cluster.run_for(Duration::from_secs(5));
            cluster.replace_disk(emptied);
            cluster.restart(emptied);
            cluster.run_for(Duration::from_secs(10));
        }
        // By now each controller has received every entry from another one.
        for down in ["controller-1", "controller-2", "controller-3"] {
            cluster.kill(down, Crash::Process);
            cluster.run_for(Duration::from_secs(5));
            cluster.await_full_isr(TIMEOUT);
            check(&mut cluster);
            cluster.restart(down);
            cluster.run_for(Duration::from_secs(5));
        }
    });
}

/// For a second and a half all messages between controllers arrive, but too late. The leader stays leader, and Raft refuses
/// its proposals meanwhile. When messages are fast again, it makes decisions again.
#[test]
fn controllers_decide_again_after_slow_messages() {
    on_seeded_thread(1, || {
        let mut cluster = Cluster::start(1, 3, 3, &[]);
        produce(&mut cluster, 40);
        let controllers = cluster.node_names("controller-");
        let pairs = || controllers.iter().flat_map(|a| controllers.iter().map(move |b| (a, b))).filter(|(a, b)| a < b);
        for round in 0..5 {
            let latency = (Duration::from_millis(300), Duration::from_millis(350));
            pairs().for_each(|(a, b)| cluster.set_latency(a, b, Some(latency)));
            cluster.run_for(Duration::from_millis(600));
            // The death of a broker requires a decision.
            cluster.kill("broker-1", Crash::Process);
            cluster.run_for(Duration::from_millis(900));
            pairs().for_each(|(a, b)| cluster.set_latency(a, b, None));
            cluster.restart("broker-1");
            cluster.await_full_isr(Duration::from_secs(20));
            cluster.note(format_args!("round {round} is over"));
        }
        check(&mut cluster);
    });
}

/// The position of the last batch in a segment.
fn last_batch(segment: &[u8]) -> u64 {
    let mut last = 0;
    let mut at = 0;
    while let Some(length) = segment.get(at + 8..at + 12) {
        last = at;
        at += 12 + u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
    }
    last as u64
}

/// All brokers shut down cleanly. Then the last batch of the broker that stopped last is damaged, and the broker truncates
/// it when it starts. The clean shutdown must not make this broker leader, because the others have all records.
#[test]
fn a_clean_shutdown_elects_no_replica_with_a_truncated_log() {
    on_seeded_thread(1, || {
        let mut cluster = Cluster::start(1, 3, 3, &[]);
        produce(&mut cluster, 40);
        for broker in ["broker-1", "broker-3", "broker-2"] {
            cluster.shut_down(broker, TIMEOUT);
            cluster.run_for(Duration::from_secs(2));
        }
        let segment = PathBuf::from("/data/topic-0/00000000000000000000.log");
        let content = cluster.disk("broker-2").content(&segment).expect("there");
        let at = last_batch(&content);
        // The magic byte determines the format of the rest.
        flip_bit(&mut cluster, "broker-2", &segment, (at + 16) * 8 + 3);
        cluster.restart("broker-2");
        cluster.run_for(Duration::from_secs(5));
        cluster.restart("broker-3");
        cluster.restart("broker-1");
        cluster.await_full_isr(TIMEOUT);
        check(&mut cluster);
        assert!(cluster.replicas_agree(TOPIC.name, 0, 0));
    });
}

/// Nobody sets a replication factor or a minimum ISR size. The brokers join under load, and the first one's disk is lost
/// after a time in which it was the only one in sync.
#[test]
fn a_topic_of_the_first_broker_survives_it_once_the_cluster_has_grown() {
    for seed in 1..=5 {
        on_seeded_thread(seed, move || {
            let topic = Topic { replicas: -1, configs: &[], ..TOPIC };
            let mut cluster = Cluster::start(seed, 1, 3, &[]);
            let later = ["broker-2", "broker-3"];
            later.into_iter().for_each(|name| cluster.kill(name, Crash::Process));
            let hosts = cluster.bootstrap();
            let shared = cluster.history.clone();
            cluster.client(move |world| workload::create_topic(world, hosts, topic, shared));
            let hosts = cluster.bootstrap();
            let shared = cluster.history.clone();
            cluster.client(move |world| workload::produce(world, hosts, topic, 0, 0, shared));
            cluster.run_until("one broker acknowledges", TIMEOUT, |history| history.acknowledged_count() >= 20);

            for name in later {
                cluster.restart(name);
                cluster.run_until_so("the broker has a replica", |it| !it.log_bytes(name, topic.name, 0).is_empty());
            }
            cluster.run_for(Duration::from_secs(5));
            cluster.await_full_isr(TIMEOUT);

            later.into_iter().for_each(|name| cluster.shut_down(name, TIMEOUT));
            cluster.run_for(Duration::from_secs(5));
            cluster.kill("broker-1", Crash::Process);
            cluster.replace_disk("broker-1");
            ["broker-2", "broker-3", "broker-1"].into_iter().for_each(|name| cluster.restart(name));
            let count = cluster.history.acknowledged_count() + 20;
            cluster.run_until("writes go on", TIMEOUT, |history| history.acknowledged_count() >= count);
            cluster.history.stop.store(true, Ordering::Relaxed);
            cluster.run_for(Duration::from_secs(5));
            check(&mut cluster);
        });
    }
}
