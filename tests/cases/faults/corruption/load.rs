//! A hundred places are damaged while a producer writes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::rng::{Rng as _, SplitMix64};
use odradek_tests::client::NewTopic;
use odradek_tests::wire::{batches, now_ms};
use odradek_tests::{Cluster, ensure_eq, wait_for};

use super::damage::{Damage, segments};
use super::{LIMIT, SEGMENT_BYTES, read_replica, with_scrub};
use crate::values;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 4;
const PLACES: usize = 100;

/// The partition, the first offset and the values of an acknowledged batch.
type Acknowledged = (i32, i64, Vec<Vec<u8>>);

fn produce(cluster: &Cluster, stop: &AtomicBool) -> anyhow::Result<Vec<Acknowledged>> {
    let mut client = cluster.client();
    let mut acknowledged = Vec::new();
    for partition in (0..PARTITIONS).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        let batch = values(&format!("batch-{}", acknowledged.len()), 40, 100);
        acknowledged.push((partition, client.produce(TOPIC, partition, &batch)?, batch));
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(acknowledged)
}

/// No two places share a batch, so each record stays whole on two replicas.
fn damage_places(cluster: &Cluster, rng: &mut SplitMix64) -> anyhow::Result<()> {
    let mut struck = BTreeSet::new();
    for damage in Damage::ALL.into_iter().cycle().take(PLACES) {
        wait_for("a closed segment that is whole on all replicas", LIMIT, || {
            let mut below = |limit: usize| rng.next_u64() as usize % limit.max(1);
            let partition = below(PARTITIONS as usize) as i32;
            let mut closed = segments(cluster, 1 + below(3) as i32, TOPIC, partition)?;
            // A follower may still be copying the last segments.
            closed.truncate(closed.len().saturating_sub(2));
            let segment = closed.get(below(closed.len())).context("no closed segment yet")?;
            let bytes = std::fs::read(segment)?;
            let places = Vec::from_iter(batches(&bytes)?.iter().map(|batch| (partition, batch.base_offset)));
            ensure!(places.iter().all(|place| !struck.contains(place)), "it was damaged before");
            damage.apply(segment)?;
            struck.extend(places);
            Ok(Some(()))
        })?;
    }
    Ok(())
}

#[test]
fn every_replica_has_every_acknowledged_record_after_damage_in_a_hundred_places() {
    with_scrub(3).run(|cluster| {
        let topic = NewTopic::new(TOPIC, PARTITIONS, 3).config("internal.segment.bytes", SEGMENT_BYTES);
        cluster.client().create_topic(&topic.config("min.insync.replicas", 2))?;
        (0..PARTITIONS).try_for_each(|partition| cluster.client().wait_isr(TOPIC, partition, &[1, 2, 3]).map(drop))?;
        let seed = now_ms() as u64;
        eprintln!("the seed of the damage is {seed}");
        let stop = AtomicBool::new(false);
        let acknowledged = std::thread::scope(|scope| {
            let producer = scope.spawn(|| produce(cluster, &stop));
            let damaged = damage_places(cluster, &mut SplitMix64::new(seed));
            stop.store(true, Ordering::Relaxed);
            producer
                .join()
                .expect("the producer does not panic")
                .and_then(|acknowledged| damaged.map(|()| acknowledged))
        })?;
        wait_for("all replicas are repaired", LIMIT * 2, || cluster.cli().ok("topic verify orders").map(Some))?;
        // The exit code varies, because so much damage may make a disk count as failing.
        wait_for("nothing is marked or lost", LIMIT, || {
            let status = cluster.cli().run("status")?;
            ensure!(status.out.contains("all data is safe"), "{status}");
            Ok(Some(()))
        })?;

        // After a restart, the brokers know only what their files have.
        cluster.brokers().try_for_each(|broker| broker.stop().map(drop))?;
        for broker in cluster.brokers() {
            cluster.cli().ok(&format!("log verify {}", broker.data().display()))?;
            broker.start()?;
        }
        for (broker, partition) in (1..=3).flat_map(|broker| (0..PARTITIONS).map(move |partition| (broker, partition)))
        {
            wait_for(&format!("broker {broker} has all records of partition {partition}"), LIMIT, || {
                let records = read_replica(cluster, broker, TOPIC, partition)?;
                for (_, first, batch) in acknowledged.iter().filter(|(of, ..)| *of == partition) {
                    for (offset, value) in (*first..).zip(batch) {
                        let found = records.get(offset as usize).map(|record| (record.offset, &record.value));
                        ensure_eq!(found, Some((offset, value)));
                    }
                }
                Ok(Some(()))
            })?;
        }
        Ok(())
    });
}
