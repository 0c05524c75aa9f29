//! An upgrade of a cluster that uses what the last release has brought, and gets what this version brings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::cluster::{bin_dir, released_bin_dir};
use odradek_tests::history::{Ledger, parse_value};
use odradek_tests::writer::Writer;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::load::UpgradeLoad;
use super::replicas::{await_scrubs, with_aged_logs};
use super::{replace, run_released};
use crate::protocol::transactions::LIMIT;
use crate::remote::tiering::disasters::{begin_without_records, with_backups};

/// Both are tiered. A mirror writes the second one.
const TOPICS: [&str; 2] = ["own", "copied"];

/// A producer for each topic, and a share group that works on both.
#[derive(Default)]
struct QueueLoad {
    ledgers: [Arc<Ledger>; 2],
    /// The records of each topic that the group has accepted, without repetitions.
    accepted: [AtomicU64; 2],
    stops_producers: AtomicBool,
    stops_workers: AtomicBool,
}

impl QueueLoad {
    fn during(cluster: &Cluster, source: &Cluster, body: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        begin_without_records(cluster, source, "10s")?;
        let load = &Self::default();
        let write = |at: usize| {
            let mut writer = Writer::new([cluster, source][at].bootstrap(), 1, 1, TOPICS[at], &load.ledgers[at])?;
            writer.pause = Duration::from_millis(50);
            writer.run(&load.stops_producers)
        };
        std::thread::scope(|scope| {
            let writing = [0, 1].map(|at| scope.spawn(move || write(at)));
            let working = [0, 1].map(|at| scope.spawn(move || load.work(cluster, at)));
            let outcome = load.await_progress().and_then(|()| body(load));
            load.stops_producers.store(true, Relaxed);
            let written = writing.map(|writer| writer.join().expect("no panic"));
            let drained = wait_for("the group to accept all", LIMIT, || {
                ensure_eq!(load.counts(), load.ledgers.each_ref().map(|ledger| ledger.count()));
                Ok(Some(()))
            });
            load.stops_workers.store(true, Relaxed);
            let worked = working.map(|worker| worker.join().expect("no panic"));
            // The failure of a client is the cause of any other.
            written.into_iter().chain(worked).chain([outcome, drained]).collect::<Result<()>>()
        })?;
        for (topic, ledger) in TOPICS.into_iter().zip(&load.ledgers) {
            ledger.check(&mut cluster.client(), topic, 1)?;
        }
        Ok(())
    }

    fn counts(&self) -> [u64; 2] {
        self.accepted.each_ref().map(|count| count.load(Relaxed))
    }

    fn await_progress(&self) -> Result<()> {
        let before = self.counts();
        wait_for("the progress of the queue", LIMIT, || {
            ensure!(self.counts().iter().zip(before).all(|(now, before)| *now > before), "still {before:?}");
            Ok(Some(()))
        })
    }

    fn work(&self, cluster: &Cluster, at: usize) -> Result<()> {
        let mut seen = BTreeSet::new();
        while !self.stops_workers.load(Relaxed) {
            let backlog = self.ledgers[at].count().saturating_sub(seen.len() as u64).max(20);
            let ended =
                cluster.cli().run(&format!("consume {} --share workers -n {backlog} --exit-at-end", TOPICS[at]))?;
            // A leader that has just been replaced refuses the acknowledgements.
            ended.expect(0, "").or_else(|_| ended.expect(1, "the group may receive"))?;
            for line in ended.out.lines() {
                seen.insert(parse_value(line.as_bytes())?);
            }
            self.accepted[at].store(seen.len() as u64, Relaxed);
        }
        Ok(())
    }
}

/// No broker has the first segment of a topic, so readers get it from the store.
fn check_start_is_remote(cluster: &Cluster) -> Result<()> {
    for broker in cluster.brokers() {
        for topic in TOPICS {
            let first = broker.partition_dir(&format!("{topic}-0")).join(format!("{:020}.log", 0));
            ensure!(!first.exists(), "{} has the start of {topic} on its disk", broker.name);
        }
    }
    Ok(())
}

/// Registers a schema at broker 1. Each broker must then know all of them, each by an id of its own.
fn register(cluster: &Cluster, known: &mut Vec<(u32, String)>) -> Result<()> {
    let text = format!(r#"{{"type":"fixed","name":"F{}","size":1}}"#, known.len());
    let subject = format!("s{}", known.len());
    known.push((wait_for("a registration", LIMIT, || cluster.registry(1).register(&subject, &text).map(Some))?, text));
    for broker in cluster.brokers().filter(|broker| broker.is_running()) {
        for (id, text) in known.iter() {
            let path = format!("/schemas/ids/{id}");
            let found = wait_for(&path, LIMIT, || cluster.registry(broker.id).get(&path).map(Some))?;
            ensure_eq!(found["schema"], json!(text));
        }
    }
    Ok(())
}

/// The balancer has kept its pause through all versions. Afterwards it replaces the replicas of a dead broker.
fn finalize_and_lose_a_broker(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    cli.ok("quorum features upgrade --execute")?;
    ensure_eq!(cli.json("balance")?["state"], json!("paused"));
    cli.ok("balance resume")?;
    cluster.broker(4).kill()?;
    cli.ok("config set brokers odradek.balance.absence.ms=1s")?;
    wait_for("the replacement of all replicas", LIMIT, || {
        ensure_eq!(cli.json("broker describe 4")?["replicas"], json!(0));
        Ok(Some(()))
    })
}

#[test]
fn compacted_and_tiered_topics_a_queue_a_mirror_and_schemas_go_up_and_back_and_up_under_load() -> Result<()> {
    let Some(released) = released_bin_dir() else { return Ok(()) };
    let store = tempfile::tempdir()?;
    let spec = with_backups(Spec::new(3, 4), store.path()).with_registry().set("default.replication.factor", 3);
    let spec = spec.set("share.coordinator.state.topic.num.partitions", 3).set("odradek.balance.mode", "full");
    let spec = spec.set("odradek.balance.settle.ms", 0).set("odradek.balance.disk.percent", 100);
    // The release's programs are not optimised, and cannot close several segments a second.
    let spec = spec.set("remote.log.manager.task.interval.ms", 1_000).set("log.retention.check.interval.ms", 1_000);
    let spec = spec.set("odradek.remote.max.loss.ms", 40_000).set("odradek.remote.delete.delay.ms", 10_000);
    // Followers close a busy segment only for its age or size.
    let spec =
        spec.set("log.roll.ms", 5_000).set("log.cleaner.backoff.ms", 200).set("odradek.scrub.interval.ms", 5_000);
    let roll = |cluster: &Cluster, load: &UpgradeLoad, queue: &QueueLoad| {
        wait_for("the release has tiered records", LIMIT, || check_start_is_remote(cluster).map(Some))?;
        let present = bin_dir();
        let mut schemas = Vec::new();
        with_aged_logs(cluster, || {
            register(cluster, &mut schemas)?;
            for programs in [&present, &released, &present] {
                for node in cluster.nodes() {
                    replace(cluster, load, node, programs)?;
                    queue.await_progress().with_context(|| format!("after the restart of {}", node.name))?;
                }
                if *programs == present {
                    await_scrubs(cluster)?;
                }
                register(cluster, &mut schemas)?;
            }
            Ok(())
        })?;
        finalize_and_lose_a_broker(cluster)?;
        register(cluster, &mut schemas)?;
        load.await_progress().and_then(|()| queue.await_progress())
    };
    run_released(spec, &released, |cluster| {
        // A move would be a reason to copy a log.
        cluster.cli().ok("balance pause")?;
        Spec::new(1, 1).run_beside(cluster, |source| {
            QueueLoad::during(cluster, source, |queue| UpgradeLoad::during(cluster, |load| roll(cluster, load, queue)))
        })?;
        check_start_is_remote(cluster)?;
        ensure_eq!(cluster.cli().json("loss list")?["losses"], json!([]));
        cluster
            .cli()
            .ok(&format!("remote verify --records --config {}", cluster.broker(1).config().display()))
            .map(drop)
    });
    Ok(())
}
