//! A soak test: a cluster whose files nobody damages must never report corruption.
//!
//! Four brokers on small disks compact, expire and upload their logs, and scrub them every few seconds. Meanwhile brokers are killed
//! and rolled, and replicas move between brokers and disks. `load` writes the topics and checks what was acknowledged, `findings`
//! watches for reports of corruption, and `usage` measures the processes.
//!
//! The controller and one broker are never restarted, because a restart would hide a leak. All topics have a bounded size, so the
//! memory, descriptors and threads of those two nodes should level off.
//!
//! A finding is printed at once, and fails the test at its end. `ODRADEK_SOAK_SECONDS` sets the minimum duration, and `ODRADEK_SOAK_SEED`
//! repeats the choices of an earlier run, but not its timing.

mod findings;
mod load;
mod usage;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::disk::SmallDisk;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, ensure_eq, seconds_from_env, wait_for};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use self::findings::Findings;
use self::load::{PARTITIONS, TOMBSTONE_RETENTION, TOPICS, TopicLoad};
use crate::administration::roll::roll_with;
use crate::remote::tiering::files;

const BROKERS: [i32; 4] = [1, 2, 3, 4];
/// The broker that is never restarted.
const SURVIVOR: i32 = 1;
const DISKS_PER_BROKER: usize = 2;
/// A broker's replicas fill up to half of one disk.
const DISK_MEBIBYTES: u32 = 16;
/// At this rate, a broker needs several seconds to copy its new replicas, so restarts interrupt it.
const MOVE_BYTES_PER_SECOND: u32 = 120_000;
/// The longest wait for anything, on a machine that is heavily overloaded.
const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Kill,
    /// The broker stays down until the leaders have dropped tombstones, and uploaded records, that it has not received.
    Outage,
    Roll,
    Move,
    MoveDuringKill,
    MoveDuringRoll,
    DiskMove,
}

impl Disturbance {
    const ALL: [Self; 7] =
        [Self::Kill, Self::Outage, Self::Roll, Self::Move, Self::MoveDuringKill, Self::MoveDuringRoll, Self::DiskMove];

    fn apply(self, cluster: &Cluster, rng: &mut SmallRng) -> anyhow::Result<()> {
        if matches!(self, Self::Move | Self::MoveDuringKill | Self::MoveDuringRoll) {
            begin_moves(cluster, rng)?;
        }
        match self {
            Self::Kill | Self::MoveDuringKill => kill(cluster, Duration::from_millis(rng.random_range(0..3_000)), rng),
            Self::Outage => kill(cluster, 4 * TOMBSTONE_RETENTION, rng),
            Self::Roll | Self::MoveDuringRoll => roll_with(cluster, &format!("--role broker --skip {SURVIVOR}")),
            Self::Move => Ok(()),
            Self::DiskMove => move_to_other_disk(cluster, rng),
        }
    }
}

#[test]
#[ignore = "long: minutes of restarts and moves"]
fn a_cluster_without_damage_never_reports_corruption() {
    if !SmallDisk::is_available() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let store = dir.path().join("store");
    std::fs::create_dir(&store).expect("a directory for the object store");
    let disks = BROKERS.map(|broker| mount_disks(dir.path(), broker).expect("the disks are mounted"));

    let mut spec = spec(&store);
    for (broker, disks) in BROKERS.into_iter().zip(&disks) {
        let paths = Vec::from_iter(disks.iter().map(|disk| disk.path().display().to_string()));
        spec = spec.set_broker(broker, "log.dirs", paths.join(","));
    }
    spec.run(|cluster| soak(cluster, &store));
}

fn mount_disks(dir: &Path, broker: i32) -> anyhow::Result<Vec<SmallDisk>> {
    let mut disks = Vec::new();
    for number in 1..=DISKS_PER_BROKER {
        let path = dir.join(format!("broker-{broker}-disk-{number}"));
        std::fs::create_dir(&path)?;
        disks.push(SmallDisk::mount(path, DISK_MEBIBYTES)?);
    }
    Ok(disks)
}

fn spec(store: &Path) -> Spec {
    Spec::new(1, BROKERS.len() as u16)
        .set("min.insync.replicas", 2)
        .set("odradek.scrub.interval.ms", 5_000)
        .set("log.retention.check.interval.ms", 1_000)
        .set("log.segment.delete.delay.ms", 1_000)
        .set("log.cleaner.backoff.ms", 1_000)
        .set("offsets.topic.num.partitions", 1)
        .set("transaction.state.log.num.partitions", 1)
        .set("transaction.state.log.segment.bytes", 1 << 20)
        .set("remote.log.storage.system.enable", true)
        .set("remote.log.manager.task.interval.ms", 1_000)
        .set("odradek.remote.url", format!("file://{}", store.display()))
        .set("odradek.remote.delete.delay.ms", 5_000)
        .set("odradek.remote.max.loss.ms", 60_000)
}

fn soak(cluster: &Cluster, store: &Path) -> anyhow::Result<()> {
    let duration = seconds_from_env("ODRADEK_SOAK_SECONDS", 120);
    let seed = std::env::var("ODRADEK_SOAK_SEED").map_or(Ok(now_ms() as u64), |text| text.parse())?;
    report(&format!("ODRADEK_SOAK_SEED={seed}, {duration:?}"));
    let loads = TOPICS.iter().map(|topic| TopicLoad::create(cluster, topic, seed));
    let loads = loads.collect::<anyhow::Result<Vec<_>>>()?;

    let findings = Findings::default();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for load in loads {
            scope.spawn(|| load.run(&findings, &stop));
        }
        scope.spawn(|| findings.watch(cluster, &stop));
        scope.spawn(|| usage::sample(cluster, duration, &stop));
        disturb(cluster, Instant::now() + duration, seed, &findings);
        stop.store(true, Ordering::Relaxed);
    });

    let has_uploads = || Ok((!files(store, "segment")?.is_empty()).then_some(()));
    findings.check(wait_for("segments are uploaded", TIMEOUT, has_uploads));
    findings.check(wait_for("no stray log is left", TIMEOUT, || check_no_strays(cluster).map(Some)));
    for topic in TOPICS {
        // Retention may move the start of a log while its replicas are compared.
        let verify = || cluster.cli().ok(&format!("topic verify {}", topic.name)).map(Some);
        findings.check(wait_for("the replicas are equal", TIMEOUT, verify).map(drop));
    }
    findings.conclude(cluster)
}

/// Applies all disturbances in random order, one at a time, and repeats that until `end`.
fn disturb(cluster: &Cluster, end: Instant, seed: u64, findings: &Findings) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut disturbances = Disturbance::ALL;
    while Instant::now() < end {
        disturbances.shuffle(&mut rng);
        for disturbance in disturbances {
            std::thread::sleep(Duration::from_millis(rng.random_range(5_000..20_000)));
            report(&format!("{disturbance:?}"));
            let outcome = disturbance.apply(cluster, &mut rng).and_then(|()| wait_settled(cluster));
            findings.check(outcome.with_context(|| format!("{disturbance:?}")));
            // A roll that has failed may have left a broker down.
            findings.check(cluster.start_all());
        }
    }
}

fn kill(cluster: &Cluster, downtime: Duration, rng: &mut SmallRng) -> anyhow::Result<()> {
    let victims = Vec::from_iter(cluster.brokers().filter(|broker| broker.id != SURVIVOR));
    let victim = victims.choose(rng).context("a broker")?;
    victim.kill()?;
    std::thread::sleep(downtime);
    victim.start()
}

/// Gives one partition of each topic three random replicas.
fn begin_moves(cluster: &Cluster, rng: &mut SmallRng) -> anyhow::Result<()> {
    let mut command = format!("reassign run --throttle {MOVE_BYTES_PER_SECOND}");
    for topic in TOPICS {
        let mut brokers = BROKERS;
        brokers.shuffle(rng);
        let [first, second, third, _] = brokers;
        command += &format!(" {}:{}={first},{second},{third}", topic.name, rng.random_range(0..PARTITIONS));
    }
    cluster.cli().ok(&command).map(drop)
}

/// Moves one replica of each topic to the other disk of its broker.
fn move_to_other_disk(cluster: &Cluster, rng: &mut SmallRng) -> anyhow::Result<()> {
    for topic in TOPICS {
        let metadata = cluster.client().metadata(Some(&[topic.name]))?;
        let replicas = &metadata.partition(topic.name, 0).context("the first partition")?.replicas;
        let broker = cluster.broker(*replicas.choose(rng).context("a replica")?);
        let is_free = |dir: &&PathBuf| !dir.join(format!("{}-0", topic.name)).exists();
        let dirs = broker.log_dirs();
        let target = dirs.iter().find(is_free).context("another disk")?.display();
        cluster.cli().ok(&format!("reassign disk {}:0 --broker {} --to {target} --watch", topic.name, broker.id))?;
    }
    Ok(())
}

/// Waits until all moves have ended and all replicas are in sync, and gives the preferred leaders their partitions back.
fn wait_settled(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    wait_for("all replicas are in sync", TIMEOUT, || {
        // The pause also lets the controller notice a broker that has just been killed.
        std::thread::sleep(Duration::from_secs(1));
        for broker in cluster.brokers() {
            let metadata = client.connection(&broker.address).and_then(|connection| connection.metadata(None, false));
            let metadata = metadata.inspect_err(|_| client.forget(&broker.address))?;
            ensure_eq!(metadata.brokers.len(), BROKERS.len());
            for (name, topic) in &metadata.topics {
                for (index, partition) in &topic.partitions {
                    ensure!(partition.replicas.len() == 3 && partition.isr.len() == 3, "{name}-{index}: {partition:?}");
                }
            }
        }
        Ok(Some(()))
    })?;
    cluster.cli().run("elect preferred --all").map(drop)
}

fn check_no_strays(cluster: &Cluster) -> anyhow::Result<()> {
    let listing = cluster.cli().json("broker strays")?;
    ensure!(listing["strays"].as_array().is_some_and(Vec::is_empty), "{listing}");
    Ok(())
}

/// Prints a line with the time of day in UTC, as the nodes' logs have it. The test runner would hold back that of `eprintln!`.
fn report(line: &str) {
    let seconds = now_ms() / 1_000 % 86_400;
    let line = format!("soak {:02}:{:02}:{:02} {line}\n", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    let _ = std::io::stderr().write_all(line.as_bytes());
}
