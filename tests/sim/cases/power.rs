//! All nodes lose power at once. By default that loses nothing that was acknowledged with `acks=all`, and with `flush.messages=1`
//! nothing that was acknowledged with `acks=1`. With write caching, records are lost, as in Kafka.
//! `tests/sim/src/scripts/power.rs` describes the stories.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_sim::cluster::Cluster;
use odradek_sim::entropy::on_seeded_thread;
use odradek_sim::workload::{self, History, Topic};
use odradek_test_disks::Crash;

use crate::{one, play};

const PARTITIONS: i32 = 2;

const REPLICATED: Topic = Topic {
    name: "replicated",
    partitions: PARTITIONS,
    replicas: 3,
    acks: -1,
    configs: &[("min.insync.replicas", "2")],
};

const ALONE: Topic = Topic { name: "alone", replicas: 1, configs: &[], ..REPLICATED };

/// `flush.messages=1` takes precedence over write caching.
const FLUSHED: Topic =
    Topic { name: "flushed", acks: 1, configs: &[("flush.messages", "1"), ("odradek.write.caching", "true")], ..ALONE };

const CACHED: Topic =
    Topic { name: "cached", configs: &[("min.insync.replicas", "2"), ("odradek.write.caching", "true")], ..REPLICATED };

struct Run {
    topic: Topic,
    history: Arc<History>,
}

impl Run {
    fn start(cluster: &mut Cluster<'_>, topic: Topic) -> Self {
        let history = Arc::new(History::default());
        let hosts = cluster.bootstrap();
        let shared = history.clone();
        cluster.client(move |world| workload::create_topic(world, hosts, topic, shared));
        for producer in 0..4 {
            let hosts = cluster.bootstrap();
            let shared = history.clone();
            let partition = producer as i32 % PARTITIONS;
            cluster.client(move |world| workload::produce(world, hosts, topic, partition, producer, shared));
        }
        Self { topic, history }
    }

    /// Waits until this number of further records is acknowledged.
    fn until_acknowledged(&self, cluster: &mut Cluster<'_>, more: usize) {
        let before = self.history.acknowledged_count();
        let what = format!("{more} more records of {} are acknowledged", self.topic.name);
        cluster.run_until(&what, Duration::from_secs(90), |_| self.history.acknowledged_count() >= before + more);
    }

    /// The records of each partition at the end.
    fn read_all(&self, cluster: &mut Cluster<'_>) -> Vec<Vec<(i64, Vec<u8>)>> {
        (0..PARTITIONS)
            .map(|partition| {
                let hosts = cluster.bootstrap();
                let name = self.topic.name;
                let found = Arc::new(parking_lot::Mutex::new(None));
                let done = Arc::new(AtomicBool::new(false));
                let slot = found.clone();
                let finished = done.clone();
                cluster.client(move |world| async move {
                    let read = workload::read_all(&world, hosts, name, partition, Duration::from_secs(60)).await;
                    *slot.lock() = read;
                    finished.store(true, Ordering::Relaxed);
                });
                cluster.run_until("the partition is read to its end", Duration::from_secs(90), |_| {
                    done.load(Ordering::Relaxed)
                });
                let records = found.lock().take();
                records.unwrap_or_else(|| panic!("{name}-{partition} cannot be read in the end"))
            })
            .collect()
    }

    fn lost(&self, read: &[Vec<(i64, Vec<u8>)>]) -> usize {
        read.iter().enumerate().map(|(at, records)| workload::lost(at as i32, records, &self.history)).sum()
    }
}

/// Runs one seed, and returns the number of acknowledged records of `CACHED` that were lost.
fn lose_power(seed: u64) -> usize {
    if std::env::var_os("RUST_LOG").is_some() {
        odradek_node::log::init();
    }
    on_seeded_thread(seed, move || {
        let mut cluster = Cluster::start(seed, 3, 3, &[]);
        let durable = [REPLICATED, ALONE, FLUSHED].map(|topic| Run::start(&mut cluster, topic));
        let cached = Run::start(&mut cluster, CACHED);
        for run in durable.iter().chain([&cached]) {
            run.until_acknowledged(&mut cluster, 50);
        }
        for round in 0..3 {
            let moment = Duration::from_micros(cluster.rng.below(300_000));
            cluster.run_for(moment);
            let crash = if round == 0 { Crash::PowerLosesAll } else { Crash::PowerTears };
            let nodes = cluster.node_names("");
            nodes.iter().for_each(|node| cluster.kill(node, crash));
            let pause = Duration::from_millis(100 + cluster.rng.below(3_000));
            cluster.run_for(pause);
            nodes.iter().for_each(|node| cluster.restart(node));
            for run in &durable {
                run.until_acknowledged(&mut cluster, 20);
            }
        }
        for run in durable.iter().chain([&cached]) {
            run.history.stop.store(true, Ordering::Relaxed);
        }
        cluster.run_for(Duration::from_secs(10));
        for run in &durable {
            let read = run.read_all(&mut cluster);
            for (partition, records) in read.iter().enumerate() {
                workload::check(partition as i32, records, &run.history);
            }
            let broken = run.history.broken.lock().clone();
            assert!(broken.is_empty(), "seed {seed}, topic {}: {broken:#?}", run.topic.name);
            assert_eq!(run.lost(&read), 0);
            println!("seed {seed}, {}: {} acknowledged", run.topic.name, run.history.acknowledged_count());
        }
        let read = cached.read_all(&mut cluster);
        cached.lost(&read)
    })
}

#[test]
fn only_topics_with_write_caching_lose_acknowledged_records() {
    let seeds = if std::env::var_os("ODRADEK_LONG").is_some() { 0..30 } else { 0..2u64 };
    let lost: usize = seeds.map(lose_power).sum();
    assert!(lost > 0, "the power failures have not cost the topic with write caching any record");
}

#[test]
fn offset_commits_queues_and_schemas_survive() {
    // Seed 1, with transactions, runs like the first seed of every scenario.
    (2..=4).for_each(|seed| drop(one("power", seed)));
}

#[test]
fn no_acknowledged_or_consumed_record_is_taken_back() {
    play("power-cuts");
}

#[test]
fn nothing_is_lost_if_one_disk_never_returns() {
    play("power-cut-and-lost-disk");
}

#[test]
fn a_torn_write_is_not_reported_as_data_loss() {
    play("torn-writes");
}

#[test]
fn a_replay_does_not_undo_a_truncation() {
    play("entries-outlive-truncation");
}

#[test]
fn a_missing_journal_is_detected() {
    play("missing-journal-ignored");
}

#[test]
fn a_reused_journal_is_replayed_to_its_newest_frame() {
    play("former-lap-counts");
}

#[test]
fn a_corrupt_journal_is_not_taken_for_a_torn_write() {
    play("journal-rot-ignored");
}

#[test]
fn records_in_new_partitions_and_segments_survive() {
    play("journaled-before-names");
}

#[test]
fn a_replay_can_be_interrupted_at_any_step() {
    play("replay-not-synced");
}

#[test]
fn a_killed_broker_starts_on_a_full_disk() {
    play("replay-without-room");
}

#[test]
fn the_journal_restores_a_segment_whose_sync_has_failed() {
    play("failed-checkpoint-frees");
}

#[test]
fn offline_verification_mentions_the_journal() {
    play("journal-hidden-from-tools");
}
