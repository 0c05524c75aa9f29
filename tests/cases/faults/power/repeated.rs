//! Many power cuts under load, each aimed at one kind of work that changes a log's files.
//!
//! The cuts come in series of one for each [`Moment`], in an order that the seed determines. Each series has its own topics, which are
//! compared with the clients' histories at its end, on every replica. Some of them have one replica, because replication would hide what
//! a single disk has lost.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, Permit};
use odradek_tests::history::compare_replicas;
use odradek_tests::power::{FileSystem, Machines};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::load::{Flow, Load};
use super::promises::Promises;
use super::{
    check_no_damage_logged, check_no_loss_reported, check_stopped_directories, find_files, is_journal_link,
    patient_client, start, stop,
};
use crate::protocol::transactions::LIMIT;
use crate::values;

const BROKERS: [i32; 3] = [1, 2, 3];
const DISKS_PER_BROKER: usize = 2;
/// If the work that a cut is aimed at has not begun after this time, the power is cut anyway.
const AIM_TIMEOUT: Duration = Duration::from_secs(10);
/// The topic that is deleted and created again.
const REMADE: &str = "remade";

/// What the cluster is doing when it loses its power.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Moment {
    Acknowledgement,
    Roll,
    Truncation,
    Compaction,
    DiskMove,
    BrokerMove,
    Deletion,
    Recreation,
    /// This and [`Self::Start`] follow another cut at once.
    Replay,
    Start,
}

impl Moment {
    const WHILE_SERVING: [Self; 8] = [
        Self::Acknowledgement,
        Self::Roll,
        Self::Truncation,
        Self::Compaction,
        Self::DiskMove,
        Self::BrokerMove,
        Self::Deletion,
        Self::Recreation,
    ];

    fn series(rng: &mut SmallRng) -> Vec<Self> {
        let mut series = Self::WHILE_SERVING.to_vec();
        series.shuffle(rng);
        for moment in [Self::Start, Self::Replay] {
            series.insert(rng.random_range(1..=series.len()), moment);
        }
        series
    }
}

#[test]
#[ignore = "long: a hundred restarts"]
fn nothing_acknowledged_is_lost_doubled_or_torn() {
    let Some(ext4) = FileSystem::ext4() else { return };
    Permit::count_as_heavy();
    Machines::run_prepared(spec(), &ext4, DISKS_PER_BROKER, |_| Ok(()), cut_repeatedly);
}

fn spec() -> Spec {
    Spec::new(1, BROKERS.len() as u16)
        .with_registry()
        // After each cut, the controller waits this long for the brokers' former processes.
        .set("odradek.fence.silent.min.ms", 500)
        .set("offsets.topic.num.partitions", 1)
        .set("transaction.state.log.num.partitions", 1)
        .set("share.coordinator.state.topic.num.partitions", 1)
        .set("log.cleaner.backoff.ms", 100)
        .set("log.segment.delete.delay.ms", 100)
}

fn cut_repeatedly(machines: &Machines) -> anyhow::Result<()> {
    let cuts: usize = std::env::var("ODRADEK_POWER_CUTS").map_or(Ok(100), |text| text.parse())?;
    let seed = std::env::var("ODRADEK_POWER_SEED").map_or(Ok(now_ms() as u64), |text| text.parse())?;
    report(&format!("ODRADEK_POWER_SEED={seed}, {cuts} cuts"));
    let cluster = machines.cluster;
    let mut run = CutRun {
        machines,
        cluster,
        rng: SmallRng::seed_from_u64(seed),
        promises: Promises::new(cluster, 3)?,
        cuts: 0,
        series: 0,
        remade: None,
        hits: BTreeMap::new(),
    };
    while run.cuts < cuts {
        let mut series = Moment::series(&mut run.rng);
        series.truncate(cuts - run.cuts);
        let outcome = run.cut_series(&series);
        outcome.with_context(|| format!("ODRADEK_POWER_SEED={seed}, after {} cuts, in {series:?}", run.cuts))?;
    }

    report(&format!("cuts that have met their moment: {:?}", run.hits));
    ensure!(run.hits.values().all(|hits| *hits > 0), "some work was never interrupted: {:?}", run.hits);
    stop(cluster)?;
    check_stopped_directories(cluster)
}

struct CutRun<'a> {
    machines: &'a Machines<'a>,
    cluster: &'a Cluster,
    rng: SmallRng,
    promises: Promises<'a>,
    cuts: usize,
    series: usize,
    /// The values of [`REMADE`], while it exists.
    remade: Option<Vec<Vec<u8>>>,
    /// How often the work that a cut was aimed at had begun.
    hits: BTreeMap<Moment, usize>,
}

impl CutRun<'_> {
    /// The name of a topic in this series.
    fn topic(&self, kind: &str) -> String {
        format!("{kind}-{}", self.series)
    }

    fn flows(&self) -> Vec<Flow> {
        let topic = |kind: &str, replicas: &[&[i32]], segment_bytes: usize| {
            let topic = NewTopic::assigned(&self.topic(kind), replicas).config("internal.segment.bytes", segment_bytes);
            topic.config("min.cleanable.dirty.ratio", 0.01)
        };
        vec![
            Flow::small(
                topic("replicated", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], 16 << 10).config("min.insync.replicas", 2),
            ),
            Flow::small(topic("single", &[&[1], &[2], &[3]], 64 << 10)),
            Flow::mixed(topic("mixed", &[&[2, 3]], 2 << 20)),
            Flow::mixed(topic("mixed-single", &[&[1]], 2 << 20)),
            Flow::compacted(topic("compacted", &[&[3, 1, 2]], 16 << 10)),
            Flow::compacted(topic("compacted-single", &[&[2]], 16 << 10)),
            Flow::with_acks_of_one(topic("unconfirmed", &[&[1, 2, 3]], 1 << 20)),
            Flow::with_acks_of_one(topic("unconfirmed-single", &[&[3]], 1 << 20)),
        ]
    }

    fn cut_series(&mut self, series: &[Moment]) -> anyhow::Result<()> {
        self.series += 1;
        let load = Load::start(self.cluster.bootstrap(), self.flows(), &self.topic("shop"), 3)?;
        load.await_progress()?;
        for (index, moment) in series.iter().enumerate() {
            let is_hit = self.await_moment(*moment).with_context(|| format!("{moment:?}"))?;
            self.machines.cut_power()?;
            self.cuts += 1;
            *self.hits.entry(*moment).or_default() += usize::from(is_hit);
            report(&format!("cut {}: {moment:?}{}", self.cuts, if is_hit { "" } else { ", which had not begun" }));

            if !matches!(series.get(index + 1), Some(Moment::Replay | Moment::Start)) {
                self.recover(&load)?;
            }
        }
        self.check_series(load)
    }

    fn recover(&mut self, load: &Load) -> anyhow::Result<()> {
        let began = Instant::now();
        start(self.cluster)?;
        let served = began.elapsed();
        self.promises.check()?;
        self.check_remade()?;
        let checked = began.elapsed();
        load.await_progress()?;
        report(&format!(
            "served after {served:.1?}, checked after {checked:.1?}, resumed after {:.1?}",
            began.elapsed()
        ));
        check_no_damage_logged(self.cluster)?;
        check_no_loss_reported(&self.cluster.cli())
    }

    fn check_series(&self, load: Load) -> anyhow::Result<()> {
        let flows = load.flows.clone();
        let topics = load.topics();
        load.finish()?;

        self.wait_settled()?;
        let mut client = patient_client(self.cluster.bootstrap());
        // Replicas compact at different times, so only `topic verify` can compare those logs.
        for flow in flows.iter().filter(|flow| !flow.is_compacted()) {
            compare_replicas(self.cluster, &mut client, &flow.topic.name, flow.partitions())?;
        }
        for topic in &topics {
            self.cluster.cli().ok(&format!("topic verify {topic}"))?;
            self.cluster.cli().ok(&format!("topic delete {topic} --purge --execute"))?;
        }
        check_no_damage_logged(self.cluster)?;
        check_no_loss_reported(&self.cluster.cli())
    }

    /// Waits until all moves have ended and all replicas are in sync.
    fn wait_settled(&self) -> anyhow::Result<()> {
        wait_for("all replicas are in sync", LIMIT, || {
            for (name, topic) in self.cluster.client().metadata(None)?.topics {
                for (index, partition) in topic.partitions {
                    ensure_eq!(partition.isr.len(), partition.replicas.len(), "{name}-{index}: {partition:?}");
                }
            }
            self.cluster.cli().says("reassign list", 0, "no partition is being reassigned").map(Some)
        })
    }

    /// Starts the work of this moment, and returns when the power is to be cut. The result is whether that work has begun.
    fn await_moment(&mut self, moment: Moment) -> anyhow::Result<bool> {
        if Moment::WHILE_SERVING.contains(&moment) {
            self.promises.obtain()?;
        }
        let is_hit = match moment {
            Moment::Acknowledgement => return Ok(true),
            Moment::Roll => self.await_roll(),
            Moment::Truncation => self.await_truncation()?,
            Moment::Compaction => self.await_compaction(),
            Moment::DiskMove => self.await_disk_move()?,
            Moment::BrokerMove => self.await_broker_move()?,
            Moment::Deletion => self.remake_topic().and_then(|()| self.delete_topic()).map(|()| true)?,
            Moment::Recreation => self.remake_topic().and_then(|()| self.remake_topic()).map(|()| true)?,
            Moment::Replay => self.await_replay()?,
            Moment::Start => self.await_start()?,
        };
        // Most steps take a few milliseconds, but some faults show only after further appends.
        let delay_micros_max = *[1, 3_000, 30_000, 150_000].choose(&mut self.rng).context("a delay")?;
        let delay = Duration::from_micros(self.rng.random_range(0..delay_micros_max));
        if moment != Moment::Replay {
            std::thread::sleep(delay);
        }
        Ok(is_hit)
    }

    fn random_broker(&mut self) -> i32 {
        BROKERS[self.rng.random_range(0..BROKERS.len())]
    }

    fn await_roll(&mut self) -> bool {
        let broker = self.cluster.broker(self.random_broker());
        let dirs = Vec::from_iter((0..3).map(|index| format!("{}-{index}", self.topic("replicated"))));
        let dirs = Vec::from_iter(dirs.iter().map(|name| broker.partition_dir(name)));
        let segments = || file_names(&dirs).filter(|name| name.ends_with(".log")).count();
        let before = segments();
        aim(|| segments() > before)
    }

    fn await_compaction(&self) -> bool {
        let names = ["compacted", "compacted-single"].map(|kind| format!("{}-0", self.topic(kind)));
        let dirs = names.iter().flat_map(|name| self.cluster.brokers().map(|broker| broker.partition_dir(name)));
        let dirs = Vec::from_iter(dirs);
        aim(|| file_names(&dirs).any(|name| name.ends_with(".cleaned") || name.ends_with(".swap")))
    }

    /// Lets a leader append records that its followers never get, and replaces it. Its process keeps running, so that its journal
    /// still has those records when it truncates them.
    fn await_truncation(&mut self) -> anyhow::Result<bool> {
        self.wait_settled()?;
        let topic = self.topic("unconfirmed");
        let mut client = patient_client(self.cluster.bootstrap());
        let leader = self.cluster.broker(client.leader(&topic, 0)?.0);
        let followers = Vec::from_iter(self.cluster.brokers().filter(|broker| broker.id != leader.id));
        let mut truncation = EventWatch::new(leader, "log.truncated")?;

        followers.iter().try_for_each(|follower| follower.pause())?;
        std::thread::sleep(Duration::from_millis(self.rng.random_range(100..300)));
        leader.pause()?;
        followers.iter().try_for_each(|follower| follower.resume())?;

        let mut client = patient_client(&followers[0].address);
        wait_for("another broker leads", LIMIT, || Ok((client.leader(&topic, 0)?.0 != leader.id).then_some(())))?;
        leader.resume()?;
        Ok(aim(|| truncation.has_happened()))
    }

    /// A partition with few replicas, and the brokers that have them.
    fn choose_moved_partition(&mut self) -> anyhow::Result<(String, i32, Vec<i32>)> {
        self.wait_settled()?;
        let candidates = [("single", 0), ("single", 1), ("mixed", 0), ("mixed-single", 0)];
        let (kind, index) = *candidates.choose(&mut self.rng).context("a partition")?;
        let topic = self.topic(kind);
        let metadata = self.cluster.client().metadata(Some(&[&topic]))?;
        let replicas = metadata.partition(&topic, index).context("the partition")?.replicas.clone();
        Ok((topic, index, replicas))
    }

    fn await_disk_move(&mut self) -> anyhow::Result<bool> {
        let (topic, index, replicas) = self.choose_moved_partition()?;
        let broker = self.cluster.broker(replicas[0]);
        let dirs = broker.log_dirs();
        let target = dirs.iter().find(|dir| !dir.join(format!("{topic}-{index}")).exists()).context("another disk")?;
        let event = *["move.started", "move.completed"].choose(&mut self.rng).context("an event")?;
        let mut watch = EventWatch::new(broker, event)?;
        self.cluster.cli().ok(&format!(
            "reassign disk {topic}:{index} --broker {} --to {}",
            broker.id,
            target.display()
        ))?;
        Ok(aim(|| watch.has_happened()))
    }

    fn await_broker_move(&mut self) -> anyhow::Result<bool> {
        let (topic, index, mut replicas) = self.choose_moved_partition()?;
        let added = self.cluster.brokers().find(|broker| !replicas.contains(&broker.id)).context("another broker")?;
        let removed = self.cluster.broker(std::mem::replace(&mut replicas[0], added.id));
        let replicas = Vec::from_iter(replicas.iter().map(i32::to_string)).join(",");
        self.cluster.cli().ok(&format!("reassign run {topic}:{index}={replicas}"))?;

        let name = format!("{topic}-{index}");
        if self.rng.random_bool(0.5) {
            Ok(aim(|| added.partition_dir(&name).exists()))
        } else {
            Ok(aim(|| !removed.partition_dir(&name).exists()))
        }
    }

    fn delete_topic(&mut self) -> anyhow::Result<()> {
        if self.remade.take().is_some() {
            let purge = if self.rng.random_bool(0.5) { "--purge" } else { "" };
            self.cluster.cli().ok(&format!("topic delete {REMADE} {purge} --execute"))?;
        }
        Ok(())
    }

    /// Creates the topic anew on the same broker, with other records at the same positions.
    fn remake_topic(&mut self) -> anyhow::Result<()> {
        self.delete_topic()?;
        self.check_remade()?;
        let mut client = patient_client(self.cluster.bootstrap());
        client.create_topic(&NewTopic::assigned(REMADE, &[&[1]]))?;
        let written = values(&self.rng.random::<u32>().to_string(), self.rng.random_range(1..20), 500);
        written.chunks(5).try_for_each(|batch| client.produce(REMADE, 0, batch).map(drop))?;
        self.remade = Some(written);
        Ok(())
    }

    fn check_remade(&self) -> anyhow::Result<()> {
        let mut client = patient_client(self.cluster.bootstrap());
        let Some(written) = &self.remade else {
            let is_gone = || Ok((!client.metadata(None)?.topics.contains_key(REMADE)).then_some(()));
            return wait_for("the deleted topic is gone", LIMIT, is_gone);
        };
        let found = Vec::from_iter(client.read_all(REMADE, 0, 0)?.into_iter().map(|record| record.value));
        ensure_eq!(&found, written, "the records of {REMADE}");
        Ok(())
    }

    /// Starts the nodes, and returns when a replay has changed a segment.
    fn await_replay(&self) -> anyhow::Result<bool> {
        let links = Vec::from_iter(self.cluster.brokers().flat_map(|broker| find_files(broker, is_journal_link)));
        let lengths = || Vec::from_iter(links.iter().map(|link| link.metadata().map(|file| file.len()).ok()));
        let before = lengths();
        self.cluster.start_all()?;
        Ok(!links.is_empty() && aim(|| lengths() != before))
    }

    /// Starts the nodes, and returns at one of the later steps of a broker's start.
    fn await_start(&mut self) -> anyhow::Result<bool> {
        let broker = self.cluster.broker(self.random_broker());
        let event =
            *["log.loading", "broker.registered", "broker.unfenced"].choose(&mut self.rng).context("an event")?;
        let mut watch = EventWatch::new(broker, event)?;
        self.cluster.start_all()?;
        Ok(aim(|| watch.has_happened()))
    }
}

/// Waits for a condition that may hold for less than a millisecond. Returns whether it was seen within [`AIM_TIMEOUT`].
fn aim(mut has_begun: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + AIM_TIMEOUT;
    while Instant::now() < deadline {
        if has_begun() {
            return true;
        }
        std::thread::sleep(Duration::from_micros(200));
    }
    false
}

fn file_names(dirs: &[PathBuf]) -> impl Iterator<Item = String> {
    let entries = dirs.iter().flat_map(std::fs::read_dir).flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

/// Follows a node's log from its present end.
struct EventWatch {
    log: std::fs::File,
    event: &'static str,
    text: Vec<u8>,
}

impl EventWatch {
    fn new(node: &Node, event: &'static str) -> anyhow::Result<Self> {
        let mut log = std::fs::File::open(node.dir.join("log"))?;
        log.seek(SeekFrom::End(0))?;
        Ok(Self { log, event, text: Vec::new() })
    }

    fn has_happened(&mut self) -> bool {
        self.log.read_to_end(&mut self.text).is_ok() && String::from_utf8_lossy(&self.text).contains(self.event)
    }
}

/// Prints a line with the time of day in UTC, as the nodes' logs have it. The test runner would hold back that of `eprintln!`.
fn report(line: &str) {
    let now = now_ms() % 86_400_000;
    let time = format!("{:02}:{:02}:{:02}.{:03}", now / 3_600_000, now / 60_000 % 60, now / 1_000 % 60, now % 1_000);
    let _ = std::io::stderr().write_all(format!("power {time} {line}\n").as_bytes());
}
