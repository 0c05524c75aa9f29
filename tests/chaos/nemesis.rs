//! Faults of nodes, links and disks, in an order and for durations drawn from a seed. Every kind of fault occurs once
//! before any kind repeats. After a few faults everything is healed, and the cluster must recover within a bound.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::cluster::{Node, Role, bin_dir};
use odradek_tests::disk::SmallDisk;
use odradek_tests::faults::LinkEnd;
use odradek_tests::process::Process;
use odradek_tests::seaweed::SeaweedServer;
use odradek_tests::slow_disk::SlowDisk;
use odradek_tests::{Cluster, wait_for};
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::admin::wait_well;
use crate::consumers::check_committed;
use crate::history::History;
use crate::verdicts::VerdictOracle;
use crate::{LIVE_LIMIT, quorum, recovery};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// SIGKILL to one node or two.
    Kill,
    /// SIGSTOP to one node or two.
    Pause,
    /// The link between two nodes is cut.
    Part,
    /// The link between two nodes is cut in one direction.
    PartOneWay,
    /// A node is cut off from all others and from clients.
    Isolate,
    /// Every link is slow.
    Slow,
    /// A log directory is full to the last byte.
    FullDisk,
    /// A disk or a log directory of a broker stalls.
    StalledDisk,
    /// Each call to a disk or a log directory of a broker is slow.
    SlowDisk,
    /// SIGSTOP to the S3 server.
    StalledStore,
    /// A controller is cut off from the other controllers, but not from brokers.
    Lonely,
    /// Every node in turn is shut down cleanly and started again.
    Roll,
    KillAll,
    /// All controllers are put back from copies, and the quorum is recovered from the brokers.
    PutBack,
    /// All controllers lose their disks, and the quorum is recovered from the brokers.
    AllControllerDisks,
    /// The old majority returns between a recovery and the survivor's start.
    EarlyMajority,
    /// Two of three controllers are killed.
    Majority,
    /// A node is stopped, and starts with a random version of the program.
    Exchange,
    /// A broker is stopped or killed, and an operator changes its files before it starts.
    Files,
    /// A controller is removed from the voters, and added again.
    Voter,
    /// A controller is stopped or killed, and starts with an empty disk.
    ControllerDisk,
    /// A controller's directory is copied, and a second process starts on the copy.
    ControllerTwin,
    /// One controller is put back from a copy of its directory.
    ControllerCopy,
}

const ALL_KINDS: [Fault; 24] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Part,
    Fault::PartOneWay,
    Fault::Isolate,
    Fault::Slow,
    Fault::FullDisk,
    Fault::StalledDisk,
    Fault::SlowDisk,
    Fault::StalledStore,
    Fault::Lonely,
    Fault::Roll,
    Fault::KillAll,
    Fault::PutBack,
    Fault::AllControllerDisks,
    Fault::EarlyMajority,
    Fault::Majority,
    Fault::Exchange,
    Fault::Files,
    Fault::Files,
    Fault::Voter,
    Fault::ControllerDisk,
    Fault::ControllerTwin,
    Fault::ControllerCopy,
];
/// Faults that may overlap another one.
const SMALL_KINDS: [Fault; 5] = [Fault::StalledStore, Fault::Kill, Fault::Pause, Fault::PartOneWay, Fault::Slow];
/// Faults between two recoveries.
const ROUND: usize = 3;
/// Longer than the sessions of brokers and group members, and than the time after which a lagging follower leaves the ISR.
const SILENCE_MS: std::ops::Range<u64> = 8_000..12_000;

pub struct Nemesis<'a> {
    pub cluster: &'a Cluster,
    pub history: &'a History,
    /// The disk of one broker, where mounting is permitted.
    pub disk: Option<&'a SmallDisk>,
    /// Controls the disk of broker 2, where a C compiler is installed.
    pub slow: Option<&'a SlowDisk>,
    store: Option<&'a SeaweedServer>,
    /// The programs of the two versions, the one under test first.
    pub bins: [PathBuf; 2],
    random: SmallRng,
    deck: Vec<Fault>,
}

impl<'a> Nemesis<'a> {
    pub fn new(
        cluster: &'a Cluster,
        history: &'a History,
        (disk, slow): (Option<&'a SmallDisk>, Option<&'a SlowDisk>),
        store: Option<&'a SeaweedServer>,
        other_bin: Option<PathBuf>,
        seed: u64,
    ) -> Self {
        let bins = [bin_dir(), other_bin.unwrap_or_else(bin_dir)];
        Self { cluster, history, disk, slow, store, bins, random: SmallRng::seed_from_u64(seed), deck: Vec::new() }
    }

    /// Applies faults and heals them until `until`, or until a rule is broken.
    pub fn run(&mut self, until: Instant, oracle: &VerdictOracle<'_>) -> anyhow::Result<()> {
        let mut client = self.cluster.client();
        while Instant::now() < until && !self.history.is_broken() {
            for _ in 0..ROUND {
                if Instant::now() < until {
                    self.one()?;
                }
            }
            let healed = Instant::now();
            crate::liveness::check(self.cluster, self.history, &mut client, healed)?;
            oracle.await_safe(crate::liveness::SLACK)?;
            check_committed(self.cluster, self.history)?;
        }
        Ok(())
    }

    fn one(&mut self) -> anyhow::Result<()> {
        if self.deck.is_empty() {
            self.deck = ALL_KINDS.to_vec();
            self.deck.shuffle(&mut self.random);
        }
        let fault = self.deck.pop().context("the deck was filled")?;
        if self.history.is_left_out(&format!("{fault:?}")) {
            return Ok(());
        }
        match fault {
            Fault::PutBack | Fault::AllControllerDisks | Fault::EarlyMajority => return self.recover_quorum(fault),
            Fault::Files => return self.change_files(),
            Fault::Voter | Fault::ControllerDisk | Fault::ControllerTwin | Fault::ControllerCopy => {
                return self.change_quorum(fault);
            }
            _ => self.apply(fault)?,
        }
        let mut silence = self.random.random_range(500..6_000);
        if matches!(
            fault,
            Fault::Pause
                | Fault::Part
                | Fault::PartOneWay
                | Fault::Isolate
                | Fault::StalledDisk
                | Fault::StalledStore
                | Fault::Lonely
        ) {
            silence = self.random.random_range(SILENCE_MS);
        }
        if self.random.random_bool(0.3) {
            sleep(self.random.random_range(0..2_000));
            let more = *SMALL_KINDS.choose(&mut self.random).context("some kinds")?;
            self.apply(more)?;
        }
        sleep(silence);
        self.heal()?;
        sleep(self.random.random_range(200..3_000));
        // Killed nodes run again, so a node that does not run has ended by itself.
        for node in self.cluster.nodes() {
            ensure!(node.is_running(), "liveness: {} ended by itself", node.name);
        }
        Ok(())
    }

    /// Changes a broker's files. All other brokers have every record before that, and the broker has them again before the
    /// next fault.
    fn change_files(&mut self) -> anyhow::Result<()> {
        let mut client = self.cluster.client();
        wait_well(self.cluster, &mut client)?;
        let brokers: Vec<&Node> = self.cluster.brokers().collect();
        let broker = *brokers.choose(&mut self.random).context("a broker")?;
        if self.random.random_bool(0.5) {
            broker.kill()?
        } else {
            stop(broker, self.history)
        }
        sleep(self.random.random_range(0..3_000));
        let done = crate::files::change_files(broker, &mut self.random, |kind| self.history.is_left_out(kind))?;
        self.history.note(format_args!("Files: {done}"));
        let kind = done.split(' ').next().unwrap_or_default();
        self.history.count(&format!("fault: Files, {kind}"), 1);
        wait_well(self.cluster, &mut client)
    }

    /// Changes the quorum, in half of the cases beside another fault. All controllers vote before and after that.
    fn change_quorum(&mut self, fault: Fault) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let history = self.history;
        quorum::wait_whole(cluster, history)?;
        let controller = if self.random.random_bool(0.5) {
            cluster.active_controller()?
        } else {
            cluster.controllers().choose(&mut self.random).context("a controller")?
        };
        history.note(format_args!("{fault:?} {}", controller.name));
        let directory = quorum::directory_of(controller)?;
        let twin = self.begin_change(fault, controller)?;
        sleep(self.random.random_range(0..1_000));
        if self.random.random_bool(0.5) {
            let more = *SMALL_KINDS.choose(&mut self.random).context("some kinds")?;
            self.apply(more)?;
        }
        sleep(self.random.random_range(500..4_000));
        self.heal()?;
        if fault == Fault::Voter {
            quorum::add_voter(cluster, history, controller)?;
        }
        if twin.is_some() {
            quorum::wait_refused(cluster, history, controller)?;
        }
        let is_new = matches!(fault, Fault::ControllerDisk | Fault::ControllerCopy);
        wait_for("rule 11: only a new disk or a copy has a new directory id", LIVE_LIMIT, || {
            Ok(((quorum::directory_of(controller)? != directory) == is_new).then_some(()))
        })?;
        quorum::wait_whole(cluster, history)?;
        history.count(&format!("fault: {fault:?}"), 1);
        Ok(())
    }

    /// Makes a mistake with all controllers, and mends it. All controllers vote before and after that.
    fn recover_quorum(&mut self, fault: Fault) -> anyhow::Result<()> {
        let Self { cluster, history, .. } = *self;
        quorum::wait_whole(cluster, history)?;
        let survivor = cluster.controllers().choose(&mut self.random).context("a controller")?;
        history.note(format_args!("{fault:?}, recovered on {}", survivor.name));
        if fault == Fault::PutBack {
            recovery::copy_controllers(cluster)?;
        }
        let more = *SMALL_KINDS.choose(&mut self.random).context("some kinds")?;
        self.apply(more)?;
        sleep(self.random.random_range(500..4_000));
        self.heal()?;
        wait_well(cluster, &mut cluster.client())?;
        sleep(3_000);
        match fault {
            Fault::PutBack => recovery::put_back(cluster)?,
            Fault::AllControllerDisks => recovery::lose_disks(cluster)?,
            _ => recovery::kill_controllers(cluster)?,
        }
        sleep(self.random.random_range(500..8_000));
        recovery::recover(cluster, history, survivor)?;
        if fault == Fault::EarlyMajority {
            cluster.controllers().filter(|node| node.id != survivor.id).try_for_each(Node::start)?;
            sleep(self.random.random_range(2_000..8_000));
            recovery::yield_to_majority(cluster, survivor)?;
        } else {
            recovery::regrow(cluster, history, survivor)?;
        }
        quorum::wait_whole(cluster, history)?;
        history.count(&format!("fault: {fault:?}"), 1);
        Ok(())
    }

    /// Returns the process of a twin, which ends when it is dropped.
    fn begin_change(&mut self, fault: Fault, controller: &Node) -> anyhow::Result<Option<Process>> {
        if fault == Fault::Voter {
            return quorum::remove_voter(self.cluster, self.history, controller).map(|()| None);
        }
        if self.random.random_bool(0.5) {
            controller.kill()?;
        } else {
            stop(controller, self.history);
        }
        if fault == Fault::ControllerDisk {
            return quorum::replace_disk(self.cluster, controller).map(|()| None);
        }
        let copy = quorum::take_copy(self.cluster, controller)?;
        sleep(self.random.random_range(0..3_000));
        if fault == Fault::ControllerTwin {
            return quorum::start_twin(controller, &copy).map(Some);
        }
        quorum::put_back(controller, &copy).map(|()| None)
    }

    /// Picks one or two nodes, without those that an earlier fault has killed.
    fn some_nodes(&mut self) -> Vec<&'a Node> {
        let count = if self.random.random_bool(0.3) { 2 } else { 1 };
        let mut some: Vec<&Node> = self.cluster.nodes().sample(&mut self.random, count).collect();
        some.retain(|node| node.is_running());
        some
    }

    fn apply(&mut self, fault: Fault) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let on = match fault {
            Fault::Kill => {
                let victims = self.some_nodes();
                victims.iter().try_for_each(|node| node.kill())?;
                names(&victims)
            }
            Fault::Pause => {
                let victims = self.some_nodes();
                victims.iter().try_for_each(|node| node.pause())?;
                names(&victims)
            }
            Fault::Part | Fault::PartOneWay => {
                let places: Vec<usize> = (0..cluster.nodes().len()).collect();
                let pair: Vec<usize> = places.sample(&mut self.random, 2).copied().collect();
                let [one, other] = pair[..] else { return Ok(()) };
                cluster.network().block(LinkEnd::Node(one), LinkEnd::Node(other));
                if fault == Fault::Part {
                    cluster.network().block(LinkEnd::Node(other), LinkEnd::Node(one));
                }
                names(&[&cluster.nodes()[one], &cluster.nodes()[other]])
            }
            Fault::Isolate => {
                let place = self.random.random_range(0..cluster.nodes().len());
                cluster.network().isolate(place);
                cluster.nodes()[place].name.clone()
            }
            Fault::Slow => {
                let delay = self.random.random_range(5..80);
                cluster.network().delay(Duration::from_millis(delay));
                format!("by {delay} ms")
            }
            Fault::FullDisk => {
                // Reported as skipped at the start.
                let Some(disk) = self.disk else { return Ok(()) };
                disk.fill()?;
                "of broker-1".to_owned()
            }
            Fault::StalledDisk | Fault::SlowDisk => {
                // `SlowDisk::build` has reported why it is missing.
                let Some(disk) = self.slow else { return Ok(()) };
                // `data` is a prefix of `data-2`, so it selects both directories.
                let broker = cluster.broker(2);
                let below = if self.random.random_bool(0.5) { broker.dir.join("data-2") } else { broker.data() };
                match fault {
                    Fault::StalledDisk => disk.stall(&below)?,
                    _ => disk.slow(&below, Duration::from_millis(self.random.random_range(1..60)))?,
                }
                format!("of broker-2, {}", below.display())
            }
            Fault::StalledStore => {
                let Some(store) = self.store else { return Ok(()) };
                store.set_paused(true)?;
                String::new()
            }
            Fault::Lonely => {
                let places =
                    || (0..cluster.nodes().len()).filter(|place| cluster.nodes()[*place].role == Role::Controller);
                let lonely = places().choose(&mut self.random).context("a controller")?;
                for other in places().filter(|other| *other != lonely) {
                    cluster.network().block(LinkEnd::Node(lonely), LinkEnd::Node(other));
                    cluster.network().block(LinkEnd::Node(other), LinkEnd::Node(lonely));
                }
                cluster.nodes()[lonely].name.clone()
            }
            Fault::Roll => {
                let mut order: Vec<&Node> = cluster.nodes().iter().collect();
                order.shuffle(&mut self.random);
                for node in &order {
                    stop(node, self.history);
                    node.start()?;
                    sleep(self.random.random_range(300..2_500));
                }
                names(&order)
            }
            Fault::KillAll => {
                self.history.all_killed.fetch_add(1, Ordering::SeqCst);
                cluster.kill_all()?;
                String::new()
            }
            Fault::Majority => {
                let all: Vec<&Node> = cluster.controllers().collect();
                let victims: Vec<&Node> = all.sample(&mut self.random, all.len() / 2 + 1).copied().collect();
                victims.iter().try_for_each(|node| node.kill())?;
                names(&victims)
            }
            Fault::Files | Fault::Voter | Fault::ControllerDisk | Fault::ControllerTwin | Fault::ControllerCopy => {
                anyhow::bail!("{fault:?} begins while all else is well")
            }
            Fault::PutBack | Fault::AllControllerDisks | Fault::EarlyMajority => {
                anyhow::bail!("{fault:?} ends with a recovery")
            }
            Fault::Exchange => {
                let node = cluster.nodes().choose(&mut self.random).context("a node")?;
                stop(node, self.history);
                node.set_bin(self.bins.choose(&mut self.random).context("two versions")?);
                node.start()?;
                node.name.clone()
            }
        };
        self.history.note(format_args!("{fault:?} {on}"));
        self.history.count(&format!("fault: {fault:?}"), 1);
        Ok(())
    }

    /// Undoes everything that `apply` can do.
    fn heal(&mut self) -> anyhow::Result<()> {
        let reset = self.random.random_bool(0.5);
        self.cluster.network().heal(reset);
        if let Some(disk) = self.disk {
            disk.clear()?;
        }
        if let Some(disk) = self.slow {
            disk.recover()?;
        }
        if let Some(store) = self.store {
            store.set_paused(false)?;
        }
        for node in self.cluster.nodes() {
            if node.pid().is_some() {
                node.resume()?;
            } else {
                node.start()?;
            }
        }
        self.history.note(format_args!("healed{}", if reset { ", what hung is reset" } else { "" }));
        Ok(())
    }
}

/// Requests a clean shutdown. A node that cannot complete it, for example without controllers, is killed after a while, as
/// operators' tools do.
fn stop(node: &Node, history: &History) {
    if node.is_running()
        && let Err(error) = node.stop()
    {
        history.note(format_args!("{}: {error:#}", node.name));
        history.count("nodes that did not stop in time", 1);
    }
}

fn names(nodes: &[&Node]) -> String {
    nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn sleep(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}
