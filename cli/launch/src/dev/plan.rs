//! Prepares a development cluster: its runtime, ports, files and configs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use odradek_common::config::{BrokerConfig, ConfigWarning, ControllerConfig, HostPort, Properties, joint_warnings};
use odradek_common::fs::RealFs;
use odradek_common::meta_properties;
use odradek_common::meta_properties::MetaPropertiesError;
use odradek_common::remote::StoreLocation;
use odradek_node::diagnostics::memory;
use odradek_node::program::{NodeProgram, config_sources};
use odradek_node::runtime::NodeRuntime;
use odradek_node::world::DiskThreads;
use odradek_node::{World, diagnostics, log};
use tokio::sync::oneshot;

use super::args::DevArgs;
use super::cluster::DevCluster;
use super::config::{ClusterLayout, with_own_store};
use super::directory::DevDirectory;
use super::memory_fs::MemoryFs;
use super::ports::{BrokerPort, ReservingNet};

/// The path under which tools and logs show the files in memory.
const MEMORY_ROOT: &str = "/in-memory";

/// A cluster with bound ports and valid configs. [`DevPlan::format`] precedes [`DevPlan::start`].
pub struct DevPlan {
    /// The world of the nodes.
    world: World,
    pub warnings: Vec<ConfigWarning>,
    /// The brokers' addresses for clients on this machine.
    pub bootstrap: Vec<HostPort>,
    pub admin: HostPort,
    /// The URLs of the registry, with commas.
    pub registry: Option<String>,
    /// Whether other machines can reach the brokers.
    pub is_exposed: bool,
    /// Absolute. `None`: in memory.
    pub dir: Option<PathBuf>,
    /// The id of the cluster, unless its directories have one.
    new_cluster_id: String,
    programs: Vec<NodeProgram>,
    controller: ControllerConfig,
    brokers: Vec<BrokerConfig>,
    lock: Option<Box<dyn Send + Sync>>,
}

impl DevPlan {
    /// Makes this process one of nodes: starts their threads, raises its limit of descriptors, and makes its new files private.
    /// Call this once, after the start of the log. Nothing is written unless all options are valid.
    pub async fn prepare(args: DevArgs) -> anyhow::Result<Self> {
        // A failure only costs memory.
        let _ = memory::refuse_huge_pages();
        log::declare_loggers(crate::LOGGERS);
        let directory = args.dir.as_deref().map(|dir| DevDirectory::inspect(&RealFs, dir)).transpose()?;
        let count = match &directory {
            Some(directory) => directory.brokers(args.brokers)?,
            None => args.brokers.unwrap_or(1),
        };
        let world = NodeRuntime::start_for_brokers("node", DiskThreads::new(count.into()))?.detach();
        // A listener belongs to the runtime that binds it.
        let (sender, planned) = oneshot::channel();
        world.clone().spawn("plan", async move {
            let _ = sender.send(Self::on_own_runtime(world, args, directory, count).await);
        });
        planned.await?
    }

    async fn on_own_runtime(
        mut world: World,
        args: DevArgs,
        directory: Option<DevDirectory>,
        count: u16,
    ) -> anyhow::Result<Self> {
        let ip = address_of(&world, &args.host).await?;
        let net = ReservingNet::new(world.net.clone());
        let dir = directory.as_ref().map(|directory| directory.path.clone());
        // Several test suites may run at the same time, and none must be taken for the developer's cluster.
        let port = args.port.or((!args.command.is_empty()).then_some(0));
        let listeners = net.reserve_for_brokers(BrokerPort::KAFKA, ip, port, count).await?;
        let registry_port = args.registry_port.or((port == Some(0) || !args.command.is_empty()).then_some(0));
        let registry_count = if args.registry || args.registry_port.is_some() { count } else { 0 };
        let layout = ClusterLayout {
            root: dir.clone().unwrap_or_else(|| MEMORY_ROOT.into()),
            is_in_memory: dir.is_none(),
            brokers: listeners,
            registries: net.reserve_for_brokers(BrokerPort::REGISTRY, ip, registry_port, registry_count).await?,
            controller: net.reserve_for_controller().await?,
            advertised_host: if ip.is_unspecified() { String::new() } else { args.host.clone() },
        };
        let new_cluster_id = world.random_uuid().to_string();
        let sets = if layout.is_in_memory { with_own_store(&args.set, &new_cluster_id) } else { args.set };
        let (of_controller, of_brokers) = layout.properties(&sets)?;
        let resolved = [of_controller].into_iter().chain(of_brokers).map(|node| node.resolve(&config_sources(&RealFs)));
        let properties: Vec<Properties> = resolved.collect::<Result<_, _>>()?;
        let (program, controller) = odradek_controller::load(&properties[0])?;
        let mut programs = vec![program];
        let mut brokers = Vec::new();
        for node in &properties[1..] {
            let (program, config) = odradek_broker::load(node)?;
            programs.push(program);
            brokers.push(config);
        }
        let warnings = joint_warnings(programs[0].warnings.clone(), programs[1].warnings.clone());
        // The Raft log and the snapshots hold credentials.
        RealFs::keep_new_files_private();
        let lock = directory.map(|directory| directory.claim(&RealFs)).transpose()?;
        world.net = Arc::new(net);
        if dir.is_none() {
            world.fs = Arc::new(MemoryFs::new(MEMORY_ROOT.into(), MemoryFs::capacity_of_machine()));
            // A report describes the disks of these directories.
            programs.iter_mut().for_each(|program| program.data_dirs.clear());
        }
        let host = match ip {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.to_string(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.to_string(),
            _ => args.host,
        };
        let bootstrap = layout.brokers.iter().map(|bound| HostPort { host: host.clone(), port: bound.port }).collect();
        let registries = brokers.iter().filter_map(|broker| broker.registry.as_ref());
        let registry = registries.map(|it| it.url(&host, it.address.port)).reduce(|all, next| format!("{all},{next}"));
        let admin = layout.controller;
        let is_exposed = !ip.is_loopback();
        Ok(Self {
            world,
            warnings,
            bootstrap,
            admin,
            registry,
            is_exposed,
            dir,
            new_cluster_id,
            programs,
            controller,
            brokers,
            lock,
        })
    }

    /// The place where a cluster in memory leaves objects that no later cluster reads.
    pub fn temporary_store(&self) -> Option<StoreLocation> {
        let store = self.brokers.first()?.remote_store().filter(|_| self.dir.is_none())?;
        Some(store.location)
    }

    /// Formats the directories that lack `meta.properties`, and returns the cluster's id: that of the formatted directories, or a new
    /// one. If any belongs to another cluster or node, none is written.
    pub fn format(&self) -> Result<String, MetaPropertiesError> {
        let fs = &*self.world.fs;
        let mut nodes = vec![(self.controller.node_id.0, std::slice::from_ref(&self.controller.metadata_log_dir))];
        nodes.extend(self.brokers.iter().map(|broker| (broker.node_id.0, &broker.log_dirs[..])));
        let mut cluster_id: Option<String> = None;
        for &(node_id, dirs) in &nodes {
            if let Some((_, found)) = meta_properties::read_formatted(fs, dirs, node_id, cluster_id.as_deref())?.pop() {
                cluster_id = Some(found.cluster_id);
            }
        }
        let cluster_id = cluster_id.unwrap_or_else(|| self.new_cluster_id.clone());
        let mut rng = self.world.rng();
        for (node_id, dirs) in nodes {
            meta_properties::format_all(fs, dirs, &cluster_id, node_id, true, &mut rng)?;
        }
        Ok(cluster_id)
    }

    /// Starts the nodes, and returns before they serve.
    pub fn start(mut self) -> DevCluster {
        if let Ok(format) = self.controller.logging.format.parse() {
            log::set_format(format);
        }
        diagnostics::declare_nodes(self.programs);
        // The runtime has its disk threads already.
        odradek_broker::share_process(&mut self.brokers);
        DevCluster::start(&self.world, self.controller, self.brokers, self.lock)
    }
}

/// Prefers IPv4, which some clients try alone.
async fn address_of(world: &World, host: &str) -> anyhow::Result<IpAddr> {
    if let Ok(address) = host.parse() {
        return Ok(address);
    }
    let unknown = || format!("--host {host} has no address");
    let addresses = world.net.resolve(host).await.with_context(unknown)?;
    addresses.into_iter().min_by_key(IpAddr::is_ipv6).with_context(unknown)
}
