//! Controllers and brokers as hosts of one simulation, and the operations that faults and scripts apply to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use odradek_broker::BrokerOptions;
use odradek_common::config::{BrokerConfig, ControllerConfig};
use odradek_common::meta_properties::format_all;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_node::{Shutdown, World};
use odradek_test_disks::{Crash, MemFs};
use parking_lot::Mutex;

use self::security::ClusterAuthority;
pub use self::sites::Site;
use crate::links::NodeLinks;
use crate::linux_fs::LinuxFs;
use crate::oracle::quorum::QuorumOracle;
use crate::slow_disk::SlowDisk;
use crate::store::{self, SimStore};
use crate::workload::History;
use crate::world::{NodeWorld, SocketFaults};

mod copies;
mod hands;
mod quorum;
pub mod security;
mod sites;

pub(crate) const CONTROLLER_PORT: u16 = 9192;
const BROKER_PORT: u16 = 9092;
pub(crate) const CLUSTER_ID: &str = "c2ltdWxhdGVkLWNsdXN0ZQ";
const WRITE_CACHING: &str = "odradek.write.caching=true";
const TWIN_PREFIX: &str = "twin-";

/// Bounds of the latency of a message, without faults.
pub(crate) const LATENCY_MIN: Duration = Duration::from_micros(100);
pub(crate) const LATENCY_MAX: Duration = Duration::from_millis(2);

/// The size of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    pub controllers: usize,
    pub brokers: usize,
    /// Number of log directories of each broker.
    pub log_dirs: usize,
    /// Number of entries after which a controller writes a snapshot.
    pub snapshot_interval_entries: u64,
}

impl Shape {
    /// Draws three or five controllers, and three brokers with one or two log directories.
    pub fn drawn(seed: u64) -> Self {
        let mut rng = SplitMix64::new(seed ^ 0x7368_6170_6521);
        Self {
            controllers: if rng.below(4) == 0 { 5 } else { 3 },
            brokers: 3,
            log_dirs: 1 + rng.below(2) as usize,
            snapshot_interval_entries: 20 + rng.below(100),
        }
    }
}

/// The process of a node.
#[derive(Default)]
struct Process {
    /// The process may stop by itself: a fault under way makes that correct.
    may_stop: AtomicBool,
    /// The reason of its end, until the next start.
    stopped: Mutex<Option<String>>,
    /// Requests a controlled shutdown of the current run.
    shutdown: Mutex<Shutdown>,
}

/// Lines that an operator has added to a node's configuration file.
type Edits = Arc<Mutex<Vec<String>>>;

/// One node, with its disk and its process.
struct Node {
    id: i32,
    fs: MemFs,
    world: Arc<NodeWorld>,
    process: Arc<Process>,
    dirs: Vec<PathBuf>,
    edits: Edits,
    is_up: bool,
}

/// The config line that lists this number of controllers.
pub(crate) fn voters(site: Site, controllers: usize) -> String {
    let voters: Vec<String> =
        (1..=controllers).map(|n| format!("{}@{}:{CONTROLLER_PORT}", 100 + n, site.controller(n))).collect();
    format!("controller.quorum.voters={}", voters.join(","))
}

/// A simulated cluster and its clients. All durations are simulated time.
pub struct Cluster<'a> {
    sim: turmoil::Sim<'a>,
    nodes: BTreeMap<String, Node>,
    failure: Arc<Mutex<Option<String>>>,
    pub history: Arc<History>,
    /// The histories of clients that stop before the run ends.
    branches: Vec<Arc<History>>,
    pub rng: SplitMix64,
    /// Brokers use it if their configs turn tiered storage on.
    pub store: SimStore,
    /// Number of faults so far, by kind.
    pub faults: BTreeMap<String, u64>,
    /// The partitions of each site that a fault has damaged, until their replicas were seen to be whole again.
    damaged: [BTreeSet<(String, i32)>; 2],
    /// Nodes that a fault has reserved.
    busy: BTreeSet<String>,
    /// Nodes that are out of service.
    retired: BTreeSet<String>,
    /// The site whose nodes faults, clients and oracles choose.
    site: Site,
    /// By site.
    quorums: [QuorumOracle; 2],
    quorum_checked_at: Duration,
    clients: usize,
    twins: usize,
    shape: Shape,
    links: NodeLinks,
    /// The number of controllers that the file of a new node lists.
    listed_voters: usize,
    settings: Vec<String>,
    /// `None` in an open cluster.
    authority: Option<ClusterAuthority>,
    seed: u64,
}

impl<'a> Cluster<'a> {
    /// Formats and starts the nodes, with one log directory each. `settings` (`name=value`) apply to every node.
    pub fn start(seed: u64, controllers: usize, brokers: usize, settings: &[&str]) -> Self {
        let shape = Shape { controllers, brokers, log_dirs: 1, snapshot_interval_entries: 20_000 };
        Self::of_shape(seed, shape, settings)
    }

    /// As `start`, for any shape.
    pub fn of_shape(seed: u64, shape: Shape, settings: &[&str]) -> Self {
        Self::build(seed, shape, settings, None)
    }

    /// As `of_shape`. With every fourth seed, write caching is the brokers' default.
    pub fn sometimes_caching(seed: u64, shape: Shape, settings: &[&str]) -> Self {
        let caching: &[&str] = if seed.is_multiple_of(4) { &[WRITE_CACHING] } else { &[] };
        Self::of_shape(seed, shape, &[settings, caching].concat())
    }

    /// As `of_shape`, with tiered storage.
    pub fn tiered(seed: u64, shape: Shape, settings: &[&str]) -> Self {
        Self::of_shape(seed, shape, &[store::SETTINGS, settings].concat())
    }

    /// As `of_shape`, with TLS, SASL and an authorizer. Clients are super users, unless they take other credentials.
    pub fn secured(seed: u64, shape: Shape, settings: &[&str]) -> Self {
        Self::build(seed, shape, settings, Some(ClusterAuthority::new()))
    }

    fn build(seed: u64, shape: Shape, settings: &[&str], authority: Option<ClusterAuthority>) -> Self {
        crate::stall::clear();
        crate::links::clear();
        crate::addresses::clear();
        crate::oracle::erasures::clear();
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(100_000))
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_MAX)
            .tcp_capacity(4096)
            .enable_random_order();
        let mut cluster = Self {
            sim: builder.build(),
            nodes: BTreeMap::new(),
            failure: Arc::default(),
            history: Arc::default(),
            branches: Vec::new(),
            rng: SplitMix64::new(seed),
            store: SimStore::new(seed),
            faults: BTreeMap::new(),
            damaged: Default::default(),
            busy: BTreeSet::new(),
            retired: BTreeSet::new(),
            site: Site::Primary,
            quorums: Default::default(),
            quorum_checked_at: Duration::ZERO,
            clients: 0,
            twins: 0,
            shape,
            links: NodeLinks::default(),
            listed_voters: shape.controllers,
            settings: settings.iter().map(|setting| (*setting).to_owned()).collect(),
            authority,
            seed,
        };
        cluster.add_nodes();
        cluster
    }

    fn add_nodes(&mut self) {
        let Shape { controllers, brokers, .. } = self.shape;
        (1..=controllers)
            .for_each(|n| crate::addresses::set_controller(&self.site.controller(n), Some(CONTROLLER_PORT)));
        for n in 1..=controllers {
            let fs = MemFs::new();
            self.format(&fs, 100 + n as i32, &[PathBuf::from("/data")]);
            self.add_controller(&self.site.controller(n), 100 + n as i32, fs);
        }
        for n in 1..=brokers {
            let fs = MemFs::new();
            let dirs = self.log_dirs();
            self.format(&fs, n as i32, &dirs);
            self.add_broker(&self.site.broker(n), n as i32, fs);
        }
    }

    /// Config lines of all nodes.
    fn common_lines(&self) -> String {
        let security = if self.authority.is_some() { security::common_lines() } else { String::new() };
        format!("{}\n{security}", voters(self.site, self.listed_voters))
    }

    fn log_dirs(&self) -> Vec<PathBuf> {
        if let Some(dirs) = hands::log_dirs_in(&self.settings) {
            return dirs;
        }
        let name = |n| if n == 1 { PathBuf::from("/data") } else { PathBuf::from(format!("/data-{n}")) };
        (1..=self.shape.log_dirs).map(name).collect()
    }

    fn format(&mut self, fs: &MemFs, id: i32, dirs: &[PathBuf]) {
        let mut rng = SplitMix64::new(self.rng.next_u64());
        format_all(fs, dirs, self.site.cluster_id(), id, false, &mut rng).expect("an empty disk is formatted");
    }

    fn controller_file(&self, name: &str, id: i32) -> String {
        format!(
            "{}process.roles=controller\nnode.id={id}\nlisteners=CONTROLLER://{name}:{CONTROLLER_PORT}\n\
             controller.listener.names=CONTROLLER\nmetadata.log.dir=/data\nlog.dirs=/data\n\
             odradek.quorum.log.store=segments\n",
            self.common_lines()
        )
    }

    fn add_controller(&mut self, name: &str, id: i32, fs: MemFs) {
        let text = self.controller_file(name, id);
        let snapshot_interval_entries = self.shape.snapshot_interval_entries;
        self.add_node(name, id, fs, vec![PathBuf::from("/data")], move |world, shutdown, settings| {
            let loaded = ControllerConfig::load(&text, "simulated", &settings);
            let options = odradek_controller::ControllerOptions { snapshot_interval_entries, ..Default::default() };
            async move {
                let (config, _) = loaded?;
                odradek_controller::run(world, config, options, shutdown).await
            }
        });
    }

    fn add_broker(&mut self, name: &str, id: i32, fs: MemFs) {
        let dirs = self.log_dirs();
        let names: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        let listeners = match self.authority {
            Some(_) => security::broker_lines(name),
            None => format!("listeners=PLAINTEXT://{name}:{BROKER_PORT}\n"),
        };
        // The simulated clients need no redirection, and scripts rely on the time that a stop takes. A run is too short to
        // wait a day for deletions after a clock jump.
        let text = format!(
            "{}process.roles=broker\nnode.id={id}\n{listeners}controller.listener.names=CONTROLLER\nlog.dirs={}\n\
             odradek.controlled.shutdown.linger.ms=0\nodradek.clock.doubt.ms=30000\n",
            self.common_lines(),
            names.join(",")
        );
        let store = self.store.clone();
        self.add_node(name, id, fs, dirs, move |world, shutdown, settings| {
            let loaded = BrokerConfig::load(&text, "simulated", &settings);
            let options = BrokerOptions { remote_store: Some(Arc::new(store.clone())), ..BrokerOptions::default() };
            async move {
                let (config, _) = loaded?;
                odradek_broker::run_with(world, config, options, shutdown).await
            }
        });
    }

    fn add_node<F>(
        &mut self,
        name: &str,
        id: i32,
        fs: MemFs,
        dirs: Vec<PathBuf>,
        software: impl Fn(World, Shutdown, Vec<String>) -> F + 'a,
    ) where
        F: Future<Output = anyhow::Result<()>> + 'static,
    {
        if let Some(authority) = &self.authority {
            authority.install(name, id, &fs, self.sim.elapsed());
        }
        let seed = self.rng.next_u64();
        let world = NodeWorld::new(|disk| Arc::new(LinuxFs { fs: fs.clone(), disk }), seed, self.failure.clone());
        let process = Arc::new(Process::default());
        let node = world.clone();
        let failure = self.failure.clone();
        let history = self.history.clone();
        let host = name.to_owned();
        let life = process.clone();
        let settings = self.settings.clone();
        let edits = Edits::default();
        let edited = edits.clone();
        let founders = self.shape.controllers;
        let disk = fs.clone();
        self.sim.host(name, move || {
            let shutdown = Shutdown::new();
            *life.shutdown.lock() = shutdown.clone();
            let mut settings = [&settings[..], &edited.lock()].concat();
            settings.extend(quorum::bootstrap_line(Site::of(&host), founders));
            let booted = node.boot();
            let clock = Arc::downgrade(&booted.clock);
            // A script writes from outside the host, where the node's clock cannot be read.
            disk.set_clock(move || turmoil::sim_elapsed().and(clock.upgrade()).map(|clock| clock.now().wall));
            let running = node.gate.clone().pass(software(booted, shutdown.clone(), settings));
            let running = node.disk.clone().pass(false, running);
            let failure = failure.clone();
            let history = history.clone();
            let host = host.clone();
            let life = life.clone();
            async move {
                history.note(format_args!("{host} starts"));
                let outcome = running.await;
                let text = match &outcome {
                    Ok(()) => format!("{host} has stopped as it was told"),
                    Err(error) => format!("{host} stopped: {error:#}"),
                };
                history.note(&text);
                let leaves = history.leaving.lock().contains(&host);
                if leaves {
                    history.left.lock().insert(host);
                }
                let is_right = leaves || shutdown.is_cancelled() || life.may_stop.load(Ordering::Relaxed);
                if outcome.is_err() && !is_right {
                    failure.lock().get_or_insert(text.clone());
                }
                *life.stopped.lock() = Some(text);
                // The next step ends the rest of the process (`end_stopped`).
                std::future::pending().await
            }
        });
        self.nodes.insert(name.to_owned(), Node { id, fs, world, process, dirs, edits, is_up: true });
        if self.links != NodeLinks::default() {
            self.link_node(name);
        }
    }

    pub fn count_fault(&mut self, name: &str) {
        *self.faults.entry(name.to_owned()).or_default() += 1;
    }

    /// Whether write caching is the brokers' default.
    pub fn caches_writes(&self) -> bool {
        self.settings.iter().any(|setting| setting == WRITE_CACHING)
    }

    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Simulated time since the start.
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// The brokers' addresses.
    pub fn bootstrap(&self) -> Vec<(String, u16)> {
        (1..=self.shape.brokers).map(|n| (self.site.broker(n), BROKER_PORT)).collect()
    }

    /// The site's nodes in service whose names begin with `prefix`.
    pub fn node_names(&self, prefix: &str) -> Vec<String> {
        let of_site = self.nodes.keys().filter(|name| Site::of(name) == self.site);
        of_site.filter(|name| name.starts_with(prefix) && !self.retired.contains(*name)).cloned().collect()
    }

    /// As [`Self::node_names`], without the second processes that [`Self::start_twin`] has started.
    pub fn original_node_names(&self, prefix: &str) -> Vec<String> {
        self.node_names(prefix).into_iter().filter(|name| !name.starts_with(TWIN_PREFIX)).collect()
    }

    /// Starts a client, which runs beside all others until its future ends.
    pub fn client<F>(&mut self, client: impl FnOnce(World) -> F + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        self.boxed_client(Box::new(|world| Box::pin(client(world))));
    }

    /// Not generic, because tokio's code for a task is compiled again for each type of future.
    fn boxed_client(&mut self, client: Box<dyn FnOnce(World) -> LocalBoxFuture<'static, ()>>) {
        self.clients += 1;
        let node = NodeWorld::new(|_| Arc::new(MemFs::new()), self.seed ^ self.clients as u64, self.failure.clone());
        let credentials = self.authority.as_ref().map(ClusterAuthority::operator);
        self.sim.client(format!("client-{}", self.clients), async move {
            // Called inside the host, so that the world uses the host's clock.
            let mut world = node.boot();
            if let Some(credentials) = &credentials {
                world = security::with_credentials(&world, credentials).await;
            }
            client(world).await;
            Ok(())
        });
    }

    /// A history for clients that stop before the others. Its events, counts and broken rules become those of the run.
    pub fn branch_history(&mut self) -> Arc<History> {
        let branch = Arc::<History>::default();
        self.branches.push(branch.clone());
        branch
    }

    /// Runs the simulation for `duration`. Panics with the seed and the end of the trace if a rule is broken or a node
    /// fails.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.step();
        }
    }

    /// Runs the simulation until `done` returns true. Panics as `run_for` does, and when `limit` is reached.
    pub fn run_until(&mut self, what: &str, limit: Duration, mut done: impl FnMut(&History) -> bool) {
        let end = self.sim.elapsed() + limit;
        while !done(&self.history) {
            if self.sim.elapsed() >= end {
                self.fail(&format!("liveness: not within {limit:?}: {what}"));
            }
            self.step();
        }
    }

    fn step(&mut self) {
        if let Err(error) = self.sim.step() {
            self.fail(&format!("a host failed: {error}"));
        }
        self.branches.iter().for_each(|branch| self.history.absorb(branch));
        self.store.advance(self.sim.elapsed());
        crate::entropy::set_time(self.sim.elapsed());
        self.end_stopped();
        self.renew_certificates();
        if self.sim.elapsed() >= self.quorum_checked_at + quorum::CHECK_INTERVAL {
            self.quorum_checked_at = self.sim.elapsed();
            self.check_quorum();
        }
        if let Some(finding) = crate::oracle::healthy::take_finding()
            && !self.nodes.values().any(|node| node.fs.is_damaged())
        {
            self.fail(&finding);
        }
        let failure = self.failure.lock().clone();
        let broken = self.history.broken.lock().first().cloned();
        if let Some(text) = failure.or(broken).or_else(crate::oracle::erasures::broken).or_else(|| self.store.broken())
        {
            self.fail(&text);
        }
    }

    /// Ends the run because of a broken rule. Panics with the seed and the end of the trace.
    pub fn fail(&self, what: &str) -> ! {
        // Cloned, so that no lock is held during the panic: the trace is reported afterwards.
        let trace = self.history.trace.lock().clone();
        let tail = trace.iter().rev().take(40).rev().cloned().collect::<Vec<_>>().join("\n");
        panic!("seed {}: {what}\nthe end of the trace:\n{tail}", self.seed);
    }

    /// Ends the remaining tasks of processes that have stopped, and closes their sockets.
    fn end_stopped(&mut self) {
        for (name, node) in &mut self.nodes {
            if node.is_up && node.process.stopped.lock().is_some() {
                node.is_up = false;
                self.sim.crash(name.as_str());
                node.fs.crash(Crash::Process, &mut self.rng);
            }
        }
    }

    /// Kills a node's process. `crash` determines which writes survive.
    pub fn kill(&mut self, name: &str, crash: Crash) {
        self.history.note_at(self.sim.elapsed(), format_args!("{name} is killed ({crash:?})"));
        self.sim.crash(name);
        if let Some(node) = self.nodes.get_mut(name) {
            node.is_up = false;
            node.fs.crash(crash, &mut self.rng);
        }
    }

    /// Starts a node that is down.
    pub fn restart(&mut self, name: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{name} is started again"));
        self.history.left.lock().remove(name);
        if let Some(node) = self.nodes.get_mut(name) {
            node.is_up = true;
            node.world.gate.open();
            *node.process.stopped.lock() = None;
        }
        self.sim.bounce(name);
    }

    /// Requests a controlled shutdown, as SIGTERM does, and waits for its end. Kills the node after `timeout`.
    pub fn shut_down(&mut self, name: &str, timeout: Duration) {
        self.history.note_at(self.sim.elapsed(), format_args!("{name} is told to stop"));
        let Some(node) = self.nodes.get(name) else { return };
        node.process.shutdown.lock().cancel();
        let end = self.sim.elapsed() + timeout;
        while self.is_up(name) && self.sim.elapsed() < end {
            self.step();
        }
        if self.is_up(name) {
            self.kill(name, Crash::Process);
        }
    }

    /// Whether the node's process runs.
    pub fn is_up(&self, name: &str) -> bool {
        self.nodes.get(name).is_some_and(|node| node.is_up)
    }

    /// Sets whether the node may stop by itself. If not, its end fails the run.
    pub fn allow_stop(&self, name: &str, may: bool) {
        if let Some(node) = self.nodes.get(name) {
            node.process.may_stop.store(may, Ordering::Relaxed);
        }
    }

    /// The reason why a node's process has ended, until the node is started again.
    pub fn stopped(&self, name: &str) -> Option<String> {
        self.nodes.get(name)?.process.stopped.lock().clone()
    }

    /// Pauses the whole node until `resume`.
    pub fn pause(&self, name: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{name} is paused"));
        if let Some(node) = self.nodes.get(name) {
            node.world.gate.shut();
        }
    }

    pub fn resume(&self, name: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{name} goes on"));
        if let Some(node) = self.nodes.get(name) {
            node.world.gate.open();
        }
    }

    /// Drops all messages between two hosts until `heal`.
    pub fn part(&mut self, a: &str, b: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{a} and {b} are parted"));
        self.sim.partition(a, b);
    }

    /// Drops all messages from `from` to `to` until `heal`. The other direction works.
    pub fn part_one_way(&mut self, from: &str, to: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{from} is not heard by {to}"));
        self.sim.partition_oneway(from, to);
    }

    pub fn heal(&mut self, a: &str, b: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{a} and {b} are healed"));
        self.sim.repair(a, b);
    }

    /// Holds back all messages between two hosts until `release`, which delivers them at once.
    pub fn hold(&mut self, a: &str, b: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("messages between {a} and {b} are held"));
        self.sim.hold(a, b);
    }

    pub fn release(&mut self, a: &str, b: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("messages between {a} and {b} are released"));
        self.sim.release(a, b);
    }

    /// Sets the links between all nodes, present and later ones.
    pub fn set_links(&mut self, links: NodeLinks) {
        if std::mem::replace(&mut self.links, links) != links {
            self.note(format_args!("{links}"));
            Vec::from_iter(self.nodes.keys().cloned()).iter().for_each(|name| self.link_node(name));
        }
    }

    fn link_node(&mut self, name: &str) {
        let others = Vec::from_iter(self.nodes.keys().filter(|other| *other != name).cloned());
        others.iter().for_each(|other| self.set_latency(name, other, None));
        let addresses = self.nodes.keys().map(|name| self.sim.lookup(name.as_str())).collect();
        crate::links::set(self.links, addresses, self.seed ^ self.nodes.len() as u64);
    }

    /// Sets the minimum and maximum latency between two hosts. `None` restores the usual one.
    pub fn set_latency(&mut self, a: &str, b: &str, bounds: Option<(Duration, Duration)>) {
        let (min, max) = bounds.unwrap_or_else(|| {
            let are_nodes = self.nodes.contains_key(a) && self.nodes.contains_key(b);
            let delay = if are_nodes { self.links.delay(a, b) } else { Duration::ZERO };
            (delay + LATENCY_MIN, delay + LATENCY_MAX)
        });
        self.sim.set_link_latency(a, b, min);
        self.sim.set_link_max_message_latency(a, b, max);
    }

    /// Sets the share of the messages between two hosts that are lost, each with all others in flight between them. A
    /// connection that has lost a message stays silent.
    pub fn set_loss(&mut self, a: &str, b: &str, rate: f64) {
        self.sim.set_link_fail_rate(a, b, rate);
        if rate == 0.0 {
            self.sim.repair(a, b);
        }
    }

    /// The names of the clients' hosts. The nodes of the other site are clients too.
    pub fn client_names(&self) -> Vec<String> {
        let foreign = self.nodes.keys().filter(|name| Site::of(name) != self.site).cloned();
        (1..=self.clients).map(|n| format!("client-{n}")).chain(foreign).collect()
    }

    /// Starts a second process with a node's id on a disk of its own: `old`, or a copy of the node's current disk. The
    /// process may stop by itself. Returns its name.
    pub fn start_twin(&mut self, name: &str, old: Option<MemFs>) -> String {
        let node = self.nodes.get(name).expect("a node of the cluster");
        let id = node.id;
        let fs = old.unwrap_or_else(|| node.fs.copy());
        self.twins += 1;
        let twin = format!("{TWIN_PREFIX}{}-of-{name}", self.twins);
        self.history.note_at(self.sim.elapsed(), format_args!("{twin} is started"));
        if name.starts_with("controller-") {
            self.add_controller(&twin, id, fs);
        } else {
            self.add_broker(&twin, id, fs);
        }
        self.allow_stop(&twin, true);
        twin
    }

    /// Keeps the sockets from `from` to `to` full until `unblock_sending`.
    pub fn block_sending(&self, from: &str, to: &str) {
        self.note(format_args!("{from} sends nothing to {to}"));
        crate::stall::hold(self.sim.lookup(from), self.sim.lookup(to));
    }

    pub fn unblock_sending(&self, from: &str, to: &str) {
        self.note(format_args!("{from} sends to {to} again"));
        crate::stall::release(self.sim.lookup(from), self.sim.lookup(to));
    }

    /// Whether `block_sending` holds back any data from `from` to `to`.
    pub fn is_held(&self, from: &str, to: &str) -> bool {
        crate::stall::is_waiting(self.sim.lookup(from), self.sim.lookup(to))
    }

    /// As `run_until`, with a condition on the cluster and a limit of one minute.
    pub fn run_until_so(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        if !self.wait_for(Duration::from_secs(60), |cluster| is_so(cluster)) {
            self.fail(&format!("liveness: not within a minute: {what}"));
        }
    }

    /// Replaces the disk of a stopped node by an empty, formatted one.
    pub fn replace_disk(&mut self, name: &str) {
        self.history.note_at(self.sim.elapsed(), format_args!("{name} gets an empty disk"));
        let Some(node) = self.nodes.get(name) else { return };
        let fs = node.fs.clone();
        let id = node.id;
        let dirs = node.dirs.clone();
        fs.wipe();
        fs.set_fault(None);
        fs.set_capacity(None);
        self.format(&fs, id, &dirs);
    }

    /// The disk of a node.
    pub fn disk(&self, name: &str) -> MemFs {
        self.nodes.get(name).map(|node| node.fs.clone()).unwrap_or_default()
    }

    /// The `log.dirs` of a node.
    pub fn dirs_of(&self, name: &str) -> Vec<PathBuf> {
        self.nodes.get(name).map(|node| node.dirs.clone()).unwrap_or_default()
    }

    /// Makes disk work of a node take longer.
    pub fn slow_disk(&self, name: &str, delay: Duration) {
        self.history.note_at(self.sim.elapsed(), format_args!("the disk of {name} takes {delay:?} more"));
        if let Some(node) = self.nodes.get(name) {
            node.world.disk_delay_micros.store(delay.as_micros() as u64, Ordering::Relaxed);
        }
    }

    /// Controls the speed of a node's disk.
    pub fn disk_speed(&self, name: &str) -> Arc<SlowDisk> {
        self.nodes.get(name).map(|node| node.world.disk.clone()).unwrap_or_default()
    }

    /// Controls the faults of a node's sockets.
    pub fn sockets(&self, name: &str) -> Arc<SocketFaults> {
        self.nodes.get(name).map(|node| node.world.sockets.clone()).unwrap_or_default()
    }

    /// Sets the drift of a node's clocks in parts per million, from its next start on. Positive: too fast.
    pub fn set_drift(&self, name: &str, ppm: i64) {
        self.history.note_at(self.sim.elapsed(), format_args!("the clock of {name} drifts by {ppm} ppm"));
        if let Some(node) = self.nodes.get(name) {
            node.world.drift_ppm.store(ppm, Ordering::Relaxed);
        }
    }

    /// The present site's partitions that may await a repair. No replica may lose further records meanwhile.
    pub(crate) fn damaged_partitions(&mut self) -> &mut BTreeSet<(String, i32)> {
        &mut self.damaged[self.site as usize]
    }

    /// Reserves a node for one fault, or releases it.
    pub fn set_busy(&mut self, name: &str, is_busy: bool) {
        if is_busy {
            self.busy.insert(name.to_owned());
        } else {
            self.busy.remove(name);
        }
    }

    /// Whether a fault has reserved the node.
    pub fn is_busy(&self, name: &str) -> bool {
        self.busy.contains(name)
    }

    pub fn note(&self, event: impl std::fmt::Display) {
        self.history.note_at(self.sim.elapsed(), event);
    }

    /// Runs the simulation until `done` returns true, at most for `limit`. Returns whether it did.
    pub fn wait_for(&mut self, limit: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.sim.elapsed() + limit;
        while !done(self) {
            if self.sim.elapsed() >= end {
                return false;
            }
            self.step();
        }
        true
    }

    /// Waits until the brokers report every replica of every partition in sync. Liveness: fails after `limit`.
    pub fn await_full_isr(&mut self, limit: Duration) {
        let hosts = self.bootstrap();
        let done = Arc::new(AtomicBool::new(false));
        let finished = done.clone();
        let history = self.history.clone();
        self.client(move |world| async move {
            let has_left = |host: &str| history.left.lock().contains(host);
            crate::client::until_in_sync(&world, &hosts, has_left).await;
            finished.store(true, Ordering::Relaxed);
        });
        self.run_until("every replica is in sync", limit, |_| done.load(Ordering::Relaxed));
    }

    /// Moves a node's wall clock.
    pub fn skew(&mut self, name: &str, milliseconds: i64) {
        self.history.note_at(self.sim.elapsed(), format_args!("the clock of {name} is {milliseconds} ms off"));
        if let Some(node) = self.nodes.get(name) {
            node.world.wall_skew_ms.store(milliseconds, Ordering::Relaxed);
        }
    }

    /// The bytes of a partition's log on one broker, all segments in order.
    pub fn log_bytes(&self, broker: &str, topic: &str, partition: i32) -> Vec<u8> {
        let Some(node) = self.nodes.get(broker) else { return Vec::new() };
        let name = format!("{topic}-{partition}");
        // Brokers do not read a log without a topic id, because it may belong to another topic.
        let has_id = |dir: &PathBuf| node.fs.content(&dir.join("partition.metadata")).is_ok_and(|id| !id.is_empty());
        let dirs: Vec<PathBuf> = node.dirs.iter().map(|dir| dir.join(&name)).filter(has_id).collect();
        let is_log = |path: &Path| path.extension().is_some_and(|extension| extension == "log");
        let segments = node
            .fs
            .files()
            .into_iter()
            .filter(|path| dirs.iter().any(|dir| path.parent() == Some(dir)) && is_log(path));
        segments.flat_map(|path| node.fs.content(&path).unwrap_or_default()).collect()
    }

    /// Whether all brokers have the same bytes of a partition that each of them replicates. Their files may differ before
    /// `log_start`. Panics if no broker has any.
    pub fn replicas_agree(&self, topic: &str, partition: i32, log_start: i64) -> bool {
        let brokers = self.node_names("broker-");
        let from_start = |mut log: Vec<u8>| {
            let deleted =
                odradek_records::slices(&log).flatten().take_while(|it| it.header.last_offset().0 < log_start);
            let deleted_bytes = deleted.map(|slice| slice.bytes.len()).sum();
            log.split_off(deleted_bytes)
        };
        let logs = Vec::from_iter(brokers.iter().map(|broker| from_start(self.log_bytes(broker, topic, partition))));
        assert!(logs.iter().any(|log| !log.is_empty()), "{topic}-{partition} has no log");
        logs.windows(2).all(|pair| pair[0] == pair[1])
    }
}
