//! Whole clusters of real processes in a directory of their own.
//!
//! `Spec::new(3, 3).run(|cluster| ...)` formats storage, starts every node, waits until all brokers are known and
//! answer, runs the body, and stops everything. When the body fails or panics, the last lines of each node's log are
//! printed and the directory is kept. Nodes are named as `deploy/cluster` names them: `controller-1` has node id 101,
//! `broker-1` node id 1.
//!
//! With `ODRADEK_TEST_ATTACH=HOST:PORT,...` the body runs against that cluster instead, whichever software it runs; with
//! `ODRADEK_TEST_ATTACH_DIR` (holding `<node>/pid`) its nodes can be killed too. So the tests themselves can be tested
//! against another implementation of the protocol.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use odradek_common::security::{NodeKind, NodeName};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};

use crate::client::{Client, Connection};
use crate::faults::{LinkEnd, Network};
pub use crate::permit::Permit;
pub use crate::ports::{free_port, free_port_range};
use crate::process::{self, Process};
use crate::registry::RegistryClient;
use crate::secure::{Secured, Security};
use crate::{Cli, wait_for};

/// The longest start of a cluster, on a machine that compiles something at the same time.
const START_LIMIT: Duration = Duration::from_secs(30);
/// The longest orderly stop.
const STOP_LIMIT: Duration = Duration::from_secs(20);
/// Lines of each log that are shown when a test fails.
const LOG_LINES: usize = 40;
const REGISTRY_LISTENER: &str = "odradek.registry.listener";
const SHUTDOWN_LINGER: &str = "odradek.controlled.shutdown.linger.ms";

/// The directory with the binaries under test.
pub fn bin_dir() -> PathBuf {
    std::env::var_os("ODRADEK_BIN_DIR").map_or_else(|| repository().join("target/release"), PathBuf::from)
}

/// The directory with the programs of the last release: `ODRADEK_RELEASED_DIR`, or else those that `tests/compat/build` makes. A
/// long run builds them. `None`, reported as skipped, if they do not exist.
pub fn released_bin_dir() -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os("ODRADEK_RELEASED_DIR") {
        return Some(std::path::absolute(dir).expect("ODRADEK_RELEASED_DIR names a directory"));
    }
    let version = "0.6.0";
    let dir = repository().join("target/released").join(version);
    if !dir.exists() && crate::is_long() {
        let mut build = Command::new(repository().join("tests/compat/build"));
        build.arg(version);
        process::run_ok(build, Duration::from_secs(3_600)).expect("the release is built");
    }
    if !dir.exists() {
        crate::skip(&format!("needs an earlier release: tests/compat/build {version}"));
        return None;
    }
    Some(dir)
}

/// The top of the repository.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ stands in the repository").to_owned()
}

/// One of the product's programs.
pub fn program(name: &str) -> Command {
    program_in(&bin_dir(), name)
}

fn program_in(bin: &Path, name: &str) -> Command {
    let path = bin.join(name);
    assert!(path.is_file(), "{} is missing: build it (cargo build --release) or set ODRADEK_BIN_DIR", path.display());
    let mut command = Command::new(path);
    command.env("RUST_BACKTRACE", "1");
    command
}

// ---------------------------------------------------------------- what to start

#[derive(Clone, Debug)]
pub struct Spec {
    controllers: u16,
    brokers: u16,
    properties: Vec<(String, String)>,
    broker_properties: Vec<(i32, String, String)>,
    proxied: bool,
    security: Option<Security>,
}

impl Spec {
    pub fn new(controllers: u16, brokers: u16) -> Self {
        Self {
            controllers,
            brokers,
            properties: Vec::new(),
            broker_properties: Vec::new(),
            proxied: false,
            security: None,
        }
    }

    /// A property of every node.
    pub fn set(mut self, name: &str, value: impl ToString) -> Self {
        self.properties.push((name.to_owned(), value.to_string()));
        self
    }

    /// A property of one broker.
    pub fn set_broker(mut self, id: i32, name: &str, value: impl ToString) -> Self {
        self.broker_properties.push((id, name.to_owned(), value.to_string()));
        self
    }

    /// Internal topics of one partition and one replica.
    pub fn small_internal_topics(self) -> Self {
        self.set("offsets.topic.replication.factor", 1)
            .set("offsets.topic.num.partitions", 1)
            .set("transaction.state.log.replication.factor", 1)
            .set("transaction.state.log.num.partitions", 1)
            .set("transaction.state.log.min.isr", 1)
            .set("share.coordinator.state.topic.replication.factor", 1)
            .set("share.coordinator.state.topic.num.partitions", 1)
            .set("share.coordinator.state.topic.min.isr", 1)
    }

    /// Each broker serves the schema registry, for [`Cluster::registry`].
    pub fn with_registry(self) -> Self {
        let brokers = 1..=i32::from(self.brokers);
        brokers.fold(self, |spec, id| spec.set_broker(id, REGISTRY_LISTENER, format!("127.0.0.1:{}", free_port())))
    }

    /// Puts a proxy in front of each node, for `Cluster::isolate` and `Cluster::network`.
    pub fn proxied(mut self) -> Self {
        self.proxied = true;
        self
    }

    /// Gives the cluster TLS, users and an authorizer. The properties of `set` and `set_broker` override these.
    pub fn secured(self, security: Security) -> Self {
        Self { security: Some(security), ..self }
    }

    /// Starts the cluster, runs `body`, checks that no node panicked, and stops it all.
    pub fn run(self, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
        let permit = Arc::new(Permit::take());
        let cluster = self.start(permit).unwrap_or_else(|error| panic!("the cluster did not start: {error:#}"));
        let outcome = body(&cluster).and_then(|()| cluster.check_logs());
        if let Err(error) = outcome {
            cluster.keep_evidence(&error);
            panic!("{error:#}");
        }
    }

    /// As [`Spec::run`], with proxies whose links `shape` sets before any node starts.
    pub fn run_shaped(self, shape: impl FnOnce(&Network), body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
        let prepare = |cluster: &Cluster| {
            shape(cluster.network());
            cluster.format()
        };
        self.proxied().run_prepared(prepare, body);
    }

    /// Runs a second cluster in the body of [`Spec::run`]. Both count as one, or the second would wait for the end of the first.
    pub fn run_beside(self, first: &Cluster, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let cluster = self.start(first.permit.clone()).context("the second cluster did not start")?;
        body(&cluster).and_then(|()| cluster.check_logs()).inspect_err(|error| cluster.keep_evidence(error))
    }

    /// As [`Spec::run`], of a cluster whose storage `prepare` makes ready, from the files of the nodes that are laid out.
    pub fn run_prepared(
        self,
        prepare: impl FnOnce(&Cluster) -> anyhow::Result<()>,
        body: impl FnOnce(&Cluster) -> anyhow::Result<()>,
    ) {
        let permit = Arc::new(Permit::take());
        let cluster = Cluster::lay_out(&self, permit).unwrap_or_else(|error| panic!("{error:#}"));
        let started = prepare(&cluster).and_then(|()| cluster.start_all()).and_then(|()| cluster.wait_served());
        let outcome = started.and_then(|()| body(&cluster)).and_then(|()| cluster.check_logs());
        if let Err(error) = outcome {
            cluster.keep_evidence(&error);
            panic!("{error:#}");
        }
    }

    fn start(self, permit: Arc<Permit>) -> anyhow::Result<Cluster> {
        if let Ok(bootstrap) = std::env::var("ODRADEK_TEST_ATTACH") {
            return Cluster::attach(bootstrap, &self, permit);
        }
        let mut cluster = Cluster::lay_out(&self, permit)?;
        cluster.format()?;
        let started = cluster.start_all().and_then(|()| cluster.wait_served());
        if let Err(error) = started {
            cluster.keep_evidence(&error);
            return Err(error);
        }
        cluster.spec = self;
        Ok(cluster)
    }
}

// ---------------------------------------------------------------- nodes

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Controller,
    Broker,
}

/// One node: its files, and its process while it runs.
#[derive(Debug)]
pub struct Node {
    pub name: String,
    pub id: i32,
    pub role: Role,
    /// Where it listens itself (a proxy may stand before it).
    pub address: String,
    /// Holds `server.properties`, `log`, `data/`.
    pub dir: PathBuf,
    /// Where its program is, if not in `bin_dir()`.
    bin: Mutex<Option<PathBuf>>,
    /// Variables that only its process has.
    environment: Mutex<Vec<(&'static str, PathBuf)>>,
    /// The network that it is in, and its place there.
    seat: Option<(Arc<Network>, usize)>,
    process: Mutex<Option<Process>>,
    /// The id of a process that [`Node::stop`] waits for. It serves until it has handed its partitions over.
    stopping: Mutex<Option<u32>>,
}

impl Node {
    fn kind(&self) -> NodeKind {
        match self.role {
            Role::Controller => NodeKind::Controller,
            Role::Broker => NodeKind::Broker,
        }
    }

    /// Where others reach it.
    pub fn advertised(&self) -> &str {
        self.seat.as_ref().map_or(&self.address, |(network, place)| network.address(*place))
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("server.properties")
    }

    /// The first of its `log.dirs`, and the only one unless its file says otherwise.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Its `log.dirs`, as its file says.
    pub fn log_dirs(&self) -> Vec<PathBuf> {
        let properties = fs::read_to_string(self.config()).unwrap_or_default();
        let line = properties.lines().rev().find_map(|line| line.strip_prefix("log.dirs="));
        line.unwrap_or_default().split(',').map(PathBuf::from).collect()
    }

    /// Where the replica of a partition is, `orders-0`.
    pub fn partition_dir(&self, name: &str) -> PathBuf {
        let dirs = self.log_dirs().into_iter().map(|dir| dir.join(name));
        dirs.into_iter().find(|dir| dir.exists()).unwrap_or_else(|| self.data().join(name))
    }

    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join("log")).unwrap_or_default()).into_owned()
    }

    /// The address of its metrics, by its last line about them.
    pub fn metrics_address(&self) -> anyhow::Result<String> {
        let log = self.log_text();
        let line = log.lines().rfind(|line| line.contains("metrics.listening")).context("a line of the log")?;
        Ok(line.split_whitespace().find_map(|word| word.strip_prefix("address=")).context("an address")?.to_owned())
    }

    pub fn is_running(&self) -> bool {
        match self.process.lock().as_mut() {
            Some(process) => process.exited().is_none(),
            None => self.stranger().is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists()),
        }
    }

    pub fn pid(&self) -> Option<u32> {
        match self.process.lock().as_ref() {
            Some(process) => Some(process.pid()),
            None => self.stopping.lock().or_else(|| self.stranger()),
        }
    }

    /// The process of a node of a cluster that was not started here.
    fn stranger(&self) -> Option<u32> {
        fs::read_to_string(self.dir.join("pid")).ok()?.trim().parse().ok()
    }

    /// The command that runs this node.
    pub fn command(&self) -> Command {
        let name = match self.role {
            Role::Controller => "odradek-controller",
            Role::Broker => "odradek-broker",
        };
        let bin = self.bin.lock().clone();
        let mut command = program_in(&bin.unwrap_or_else(bin_dir), name);
        command.arg("--config").arg(self.config());
        command.envs(self.environment.lock().iter().cloned());
        command
    }

    /// Sets variables of its environment, from its next start on.
    pub fn set_environment(&self, variables: Vec<(&'static str, PathBuf)>) {
        *self.environment.lock() = variables;
    }

    /// Runs the program of this directory from the node's next start on.
    pub fn set_bin(&self, bin: &Path) {
        *self.bin.lock() = Some(bin.to_owned());
    }

    /// Starts it; does nothing when it runs.
    pub fn start(&self) -> anyhow::Result<()> {
        let mut process = self.process.lock();
        if process.as_mut().is_none_or(|process| process.exited().is_some()) {
            let started = Process::start(self.command(), &self.dir.join("log"))?;
            if let Some((network, place)) = &self.seat {
                network.set_pid(*place, started.pid());
            }
            *process = Some(started);
        }
        Ok(())
    }

    /// SIGKILL: gone at once.
    pub fn kill(&self) -> anyhow::Result<()> {
        match self.process.lock().take() {
            Some(mut process) => process.kill(),
            None => self.signal_stranger(Signal::KILL)?,
        }
        Ok(())
    }

    /// SIGTERM, and waits for the end.
    pub fn stop(&self) -> anyhow::Result<ExitStatus> {
        let mut process = self.process.lock().take().with_context(|| format!("{} does not run", self.name))?;
        *self.stopping.lock() = Some(process.pid());
        let status = process.signal(Signal::TERM).and_then(|()| process.wait(STOP_LIMIT));
        *self.stopping.lock() = None;
        status.with_context(|| format!("stop {}", self.name))
    }

    /// SIGSTOP: alive, and silent.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)
    }

    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Waits until the process has exited by itself.
    pub fn wait_exit(&self, limit: Duration) -> anyhow::Result<ExitStatus> {
        let mut process = self.process.lock().take().with_context(|| format!("{} does not run", self.name))?;
        process.wait(limit).with_context(|| self.name.clone())
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        match self.process.lock().as_mut() {
            Some(process) => process.signal(signal),
            None => self.signal_stranger(signal),
        }
    }

    fn signal_stranger(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.stranger().with_context(|| format!("{} does not run", self.name))?;
        let pid = Pid::from_raw(i32::try_from(pid)?).context("a pid")?;
        Ok(rustix::process::kill_process(pid, signal)?)
    }

    /// Resident memory, in bytes.
    pub fn resident(&self) -> anyhow::Result<u64> {
        let pid = self.pid().with_context(|| format!("{} does not run", self.name))?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find(|line| line.starts_with("VmRSS")).context("VmRSS")?;
        Ok(line.split_whitespace().nth(1).context("a number")?.parse::<u64>()? << 10)
    }
}

// ---------------------------------------------------------------- clusters

#[derive(Debug)]
pub struct Cluster {
    // Before `dir`, so that processes are gone when their files go.
    nodes: Vec<Node>,
    network: Option<Arc<Network>>,
    bootstrap: String,
    pub cluster_id: String,
    dir: Option<tempfile::TempDir>,
    spec: Spec,
    secured: Option<Secured>,
    permit: Arc<Permit>,
}

impl Cluster {
    fn lay_out(spec: &Spec, permit: Arc<Permit>) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("odradek-test-").tempdir()?;
        let node = |role, number: u16| {
            let (word, id) = match role {
                Role::Controller => ("controller", 100 + i32::from(number)),
                Role::Broker => ("broker", i32::from(number)),
            };
            let name = format!("{word}-{number}");
            let address = format!("127.0.0.1:{}", free_port());
            let dir = dir.path().join(&name);
            let bin = Mutex::default();
            let environment = Mutex::default();
            let process = Mutex::default();
            Node { name, id, role, address, dir, bin, environment, seat: None, process, stopping: Mutex::default() }
        };
        let mut nodes: Vec<Node> = (1..=spec.controllers).map(|number| node(Role::Controller, number)).collect();
        nodes.extend((1..=spec.brokers).map(|number| node(Role::Broker, number)));
        let mut cluster = Self {
            nodes,
            network: None,
            bootstrap: String::new(),
            cluster_id: random_uuid()?,
            dir: Some(dir),
            spec: spec.clone(),
            secured: None,
            permit,
        };
        if spec.proxied {
            let target = |node: &Node| (node.name.clone(), free_port(), node.address.clone());
            let network = Arc::new(Network::start(&cluster.nodes.iter().map(target).collect::<Vec<_>>())?);
            for (place, node) in cluster.nodes.iter_mut().enumerate() {
                node.seat = Some((network.clone(), place));
            }
            cluster.network = Some(network);
        }
        let advertised: Vec<String> = cluster.brokers().map(|broker| broker.advertised().to_owned()).collect();
        cluster.bootstrap = advertised.join(",");
        if let Some(security) = &spec.security {
            let mut secured = Secured::create(security.clone(), &cluster.scratch("security")?)?;
            for node in &cluster.nodes {
                secured.add(
                    &node.name,
                    NodeName { kind: node.kind(), id: node.id },
                    &node.address,
                    node.advertised(),
                )?;
            }
            cluster.secured = Some(secured);
        }
        for node in &cluster.nodes {
            fs::create_dir_all(&node.dir)?;
            fs::write(node.config(), cluster.properties(spec, node))?;
        }
        Ok(cluster)
    }

    fn attach(bootstrap: String, spec: &Spec, permit: Arc<Permit>) -> anyhow::Result<Self> {
        let dir = PathBuf::from(std::env::var_os("ODRADEK_TEST_ATTACH_DIR").unwrap_or_default());
        let nodes = bootstrap.split(',').zip(1..).map(|(address, id)| {
            let name = format!("broker-{id}");
            let address = address.to_owned();
            let dir = dir.join(&name);
            let bin = Mutex::default();
            let environment = Mutex::default();
            let process = Mutex::default();
            Node {
                name,
                id,
                role: Role::Broker,
                address,
                dir,
                bin,
                environment,
                seat: None,
                process,
                stopping: Mutex::default(),
            }
        });
        let nodes: Vec<Node> = nodes.collect();
        Ok(Self {
            nodes,
            network: None,
            bootstrap,
            cluster_id: String::new(),
            dir: None,
            spec: spec.clone(),
            secured: None,
            permit,
        })
    }

    /// Whether the cluster was started elsewhere: its files and restarts are then out of reach.
    pub fn is_attached(&self) -> bool {
        self.dir.is_none()
    }

    /// `id@host:port,...` as all nodes are to reach the controllers.
    pub fn voters(&self) -> String {
        let each = self.controllers().map(|controller| format!("{}@{}", controller.id, controller.advertised()));
        each.collect::<Vec<_>>().join(",")
    }

    fn properties(&self, spec: &Spec, node: &Node) -> String {
        let mut out = format!("node.id={}\ncontroller.quorum.voters={}\n", node.id, self.voters());
        out += "controller.listener.names=CONTROLLER\n";
        out += &match &self.secured {
            Some(secured) => secured.properties(&node.name, node.kind()),
            None => "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n".to_owned(),
        };
        let _ = match node.role {
            Role::Controller => {
                // On a crowded machine a broker may not run for half a second. A written minimum also binds its witnesses.
                if spec.properties.iter().all(|(name, _)| name != "odradek.fence.silent.min.ms") {
                    out += "odradek.fence.silent.min.ms=3000\n";
                }
                write!(out, "process.roles=controller\nlisteners=CONTROLLER://{}\n", node.address)
            }
            Role::Broker => {
                // Many cases stop a broker that has a client, and would each wait two seconds.
                if spec.properties.iter().all(|(name, _)| name != SHUTDOWN_LINGER) {
                    let _ = writeln!(out, "{SHUTDOWN_LINGER}=0");
                }
                let open = || [&node.address, node.advertised()].map(|address| format!("PLAINTEXT://{address}"));
                let [bound, advertised] = self.secured.as_ref().map_or_else(open, |secured| secured.listeners(node.id));
                write!(out, "process.roles=broker\nlisteners={bound}\nadvertised.listeners={advertised}\n")
            }
        };
        let _ = writeln!(out, "log.dirs={}", node.data().display());
        let own = spec.broker_properties.iter().filter(|(id, ..)| *id == node.id).map(|(_, name, value)| (name, value));
        for (name, value) in spec.properties.iter().map(|(name, value)| (name, value)).chain(own) {
            let _ = writeln!(out, "{name}={value}");
        }
        out
    }

    /// Formats the storage of all nodes, with the users of a secured cluster. For `Spec::run_prepared`.
    pub fn format(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            let users = self.secured.as_ref().filter(|_| node.role == Role::Controller).map(Secured::format_arguments);
            let mut arguments = users.unwrap_or_default();
            if !arguments.is_empty() {
                // Many cases have users and an open controller on purpose.
                arguments.extend(["--set".to_owned(), "odradek.controller.plaintext.enable=true".to_owned()]);
            }
            format_storage_with(&bin_dir(), &self.cluster_id, &node.config(), &arguments)?;
        }
        Ok(())
    }

    pub fn start_all(&self) -> anyhow::Result<()> {
        self.nodes.iter().try_for_each(Node::start)
    }

    pub fn kill_all(&self) -> anyhow::Result<()> {
        self.nodes.iter().try_for_each(Node::kill)
    }

    /// Waits until every running broker knows all running brokers, and knows them as unfenced: a fenced one gets no replicas of new
    /// topics. Metadata alone does not tell, as it lists all brokers while none is unfenced.
    pub fn wait_served(&self) -> anyhow::Result<()> {
        let expected: Vec<i32> = self.brokers().filter(|b| b.is_running()).map(|b| b.id).collect();
        for broker in self.brokers().filter(|broker| broker.is_running()) {
            let deadline = Instant::now() + START_LIMIT;
            wait_for(&format!("{} serves", broker.name), START_LIMIT, || {
                for node in &self.nodes {
                    let status = node.process.lock().as_mut().and_then(Process::exited);
                    if let Some(status) = status
                        && Instant::now() < deadline
                    {
                        bail!("{} ended by itself: {status}", node.name);
                    }
                }
                let unfenced = match self.closed_to(NodeKind::Broker) {
                    Some(secured) => secured.unfenced_brokers(broker.id)?,
                    None => {
                        let known = Connection::open(&broker.address)?.metadata(Some(&[]), false)?.brokers;
                        let known: Vec<i32> = known.into_keys().collect();
                        ensure!(known == expected, "it knows the brokers {known:?}");
                        crate::real::unfenced_brokers(&broker.address)?
                    }
                };
                ensure!(unfenced == expected, "it knows the unfenced brokers {unfenced:?}");
                Ok(Some(()))
            })?;
        }
        Ok(())
    }

    /// # Panics
    /// If the cluster was not made with `Spec::secured`.
    pub fn secured(&self) -> &Secured {
        self.secured.as_ref().expect("the cluster was made with Spec::secured")
    }

    fn closed_to(&self, kind: NodeKind) -> Option<&Secured> {
        self.secured.as_ref().filter(|secured| secured.is_closed_to(kind))
    }

    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// The controllers' own addresses, as `--admin` takes them.
    pub fn admin(&self) -> String {
        Vec::from_iter(self.controllers().map(|controller| controller.address.as_str())).join(",")
    }

    /// The command line, with the addresses of controllers and brokers.
    pub fn cli(&self) -> Cli {
        self.broker_cli().flag("--admin", self.admin())
    }

    /// The command line, with only the addresses of brokers.
    pub fn broker_cli(&self) -> Cli {
        Cli::bootstrap(&self.bootstrap)
    }

    pub fn client(&self) -> Client {
        Client::new(&self.bootstrap)
    }

    /// A client of one broker's schema registry, without TLS.
    ///
    /// # Panics
    /// If the cluster was not made with `Spec::with_registry`.
    pub fn registry(&self, broker: i32) -> RegistryClient {
        let mut properties = self.spec.broker_properties.iter();
        let listener = properties.find(|(id, name, _)| *id == broker && name == REGISTRY_LISTENER);
        RegistryClient::new(&listener.expect("the cluster was made with Spec::with_registry").2)
    }

    /// The URLs of all brokers' registries, as serializers take them.
    pub fn registry_urls(&self) -> String {
        Vec::from_iter(self.brokers().map(|broker| self.registry(broker.id).url())).join(",")
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub fn brokers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role == Role::Broker)
    }

    pub fn controllers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role == Role::Controller)
    }

    pub fn broker(&self, id: i32) -> &Node {
        self.brokers().find(|broker| broker.id == id).expect("a broker of this cluster")
    }

    pub fn node(&self, name: &str) -> &Node {
        self.nodes.iter().find(|node| node.name == name).expect("a node of this cluster")
    }

    /// The active controller, as the controllers themselves tell it.
    pub fn active_controller(&self) -> anyhow::Result<&Node> {
        let id = wait_for("an active controller", START_LIMIT, || {
            for controller in self.controllers().filter(|controller| controller.is_running()) {
                let status = match self.closed_to(NodeKind::Controller) {
                    Some(secured) => secured.quorum_status(&controller.address),
                    None => crate::real::quorum_status(&controller.address),
                };
                if let Ok(status) = status
                    && status.leader_id >= 0
                    && self.controllers().any(|c| c.id == status.leader_id && c.is_running())
                {
                    return Ok(Some(status.leader_id));
                }
            }
            Ok(None)
        })?;
        self.controllers().find(|controller| controller.id == id).context("the leader is one of the controllers")
    }

    /// The network between the nodes of a `proxied` cluster; it numbers them by their index in `nodes`.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster was made with Spec::proxied")
    }

    /// A node as an end of links.
    pub fn link_end(&self, node: &Node) -> LinkEnd {
        LinkEnd::Node(self.nodes.iter().position(|other| other.name == node.name).expect("a node of this cluster"))
    }

    /// The number of lines of all controllers' logs that have this event.
    pub fn controllers_logged(&self, event: &str) -> usize {
        self.controllers().map(|node| node.log_text().lines().filter(|line| line.contains(event)).count()).sum()
    }

    /// Cuts a broker off from everybody. Its own address stays reachable for the test.
    pub fn isolate(&self, broker: i32) {
        let place = self.nodes.iter().position(|node| node.role == Role::Broker && node.id == broker);
        self.network().isolate(place.expect("a broker of this cluster"));
    }

    /// A directory for the test's own files, gone with the cluster.
    pub fn scratch(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.dir.as_ref().context("an attached cluster has no directory")?.path().join(name);
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// No node may ever panic, whatever was done to it.
    pub fn check_logs(&self) -> anyhow::Result<()> {
        for node in self.nodes.iter().filter(|_| !self.is_attached()) {
            let text = node.log_text();
            if let Some(line) = text.lines().find(|line| line.contains("panicked at")) {
                bail!("{} panicked: {line}", node.name);
            }
        }
        Ok(())
    }

    /// Shows the end of each log and keeps the files. The file `failure` names the case and its error.
    fn keep_evidence(&self, error: &anyhow::Error) {
        for node in self.nodes.iter().filter(|_| !self.is_attached()) {
            let text = node.log_text();
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("---- {} (running: {}) ----", node.name, node.is_running());
            lines[lines.len().saturating_sub(LOG_LINES)..].iter().for_each(|line| eprintln!("{line}"));
        }
        let Some(dir) = &self.dir else { return };
        let case = std::thread::current().name().unwrap_or_default().to_owned();
        let _ = fs::write(dir.path().join("failure"), format!("{case}\n{error:#}\n"));
        let kept = std::env::temp_dir().join("odradek-failed").join(dir.path().file_name().unwrap_or_default());
        let _ = fs::create_dir_all(kept.parent().unwrap_or(&kept));
        // A node that has ended already is no error.
        self.nodes.iter().for_each(|node| drop(node.kill()));
        match fs::rename(dir.path(), &kept) {
            Ok(()) => eprintln!("---- files kept in {}", kept.display()),
            Err(error) => eprintln!("---- the files of {} are not kept: {error}", dir.path().display()),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() && self.dir.as_ref().is_some_and(|dir| dir.path().exists()) {
            self.keep_evidence(&anyhow::anyhow!("the case panicked"));
        }
    }
}

/// A fresh cluster id from the product's own command.
pub fn random_uuid() -> anyhow::Result<String> {
    Ok(Cli::default().ok("storage random-uuid")?.trim().to_owned())
}

pub fn format_storage(cluster_id: &str, config: &Path) -> anyhow::Result<()> {
    format_storage_by(None, cluster_id, config)
}

/// By the command of another directory than `bin_dir()`.
pub fn format_storage_by(bin: Option<&Path>, cluster_id: &str, config: &Path) -> anyhow::Result<()> {
    format_storage_with(bin.unwrap_or(&bin_dir()), cluster_id, config, &[])
}

fn format_storage_with(bin: &Path, cluster_id: &str, config: &Path, arguments: &[String]) -> anyhow::Result<()> {
    let mut command = program_in(bin, "odradek");
    command.args(["storage", "format", "--cluster-id", cluster_id, "--config"]).arg(config).args(arguments);
    process::run_ok(command, Duration::from_secs(10))?;
    Ok(())
}
