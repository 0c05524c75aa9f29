//! The facts of a machine and its nodes, as plain values. `None` stands for a fact that cannot be read, and causes no finding.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_common::meta_properties::{MetaProperties, MetaPropertiesError};
use odradek_common::remote::StoreError;
use odradek_common::security::NodeName;
use odradek_common::time::Timestamp;
use odradek_node::security::sasl::kerberos::KerberosError;
use odradek_stores::ProbeFailure;

use crate::node::{LoadedFile, Node};

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub(crate) machine: MachineFacts,
    pub(crate) files: Vec<LoadedFile>,
    pub(crate) nodes: Vec<NodeFacts>,
    /// By host, for this machine's name and all hosts of the configs.
    pub(crate) lookups: BTreeMap<String, Lookup>,
    /// Those addresses of `lookups` that belong to this machine.
    pub(crate) own_addresses: Vec<IpAddr>,
    /// The brokers' addresses of controllers that accept no connection, each with the reason.
    pub(crate) controller_faults: BTreeMap<HostPort, String>,
    pub(crate) load: ExpectedLoad,
}

/// The load that the user plans for each broker.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpectedLoad {
    /// `None`: the replicas in its directories.
    pub partitions: Option<u64>,
    pub connections: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct MachineFacts {
    pub host_name: String,
    /// The caller.
    pub user: UserName,
    pub is_container: bool,
    pub kernel: KernelFacts,
    pub clock: ClockFacts,
    pub memory_bytes: Option<u64>,
    pub memory_available_bytes: Option<u64>,
    /// The caller's limits, which a node that it starts inherits.
    pub limits: ProcessLimits,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserName {
    pub id: u32,
    /// The number, for a user without a name.
    pub name: String,
}

#[derive(Clone, Debug, Default)]
pub struct KernelFacts {
    pub release: String,
    pub page_bytes: usize,
    /// The calls that nodes need, and that the kernel or a filter of system calls refuses.
    pub refused_calls: Vec<&'static str>,
    pub has_cachestat: bool,
    pub backlog_max: Option<u64>,
    /// `vm.dirty_bytes`, or `vm.dirty_ratio` of the available memory.
    pub dirty_bytes_max: Option<u64>,
    pub writeback_centiseconds: Option<u64>,
    pub ephemeral_ports: Option<RangeInclusive<u16>>,
    pub reserved_ports: Vec<RangeInclusive<u16>>,
    pub unprivileged_port_min: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct ClockFacts {
    pub now_ms: i64,
    pub is_synchronised: Option<bool>,
    pub source: Option<String>,
}

/// The limits of a process and of its control groups. `None` also stands for no limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProcessLimits {
    pub descriptors_soft: Option<u64>,
    pub descriptors_hard: Option<u64>,
    pub processes: Option<u64>,
    pub file_bytes: Option<u64>,
    pub group_tasks: Option<u64>,
    pub group_memory_bytes: Option<u64>,
    pub group_cores: Option<f64>,
}

#[derive(Clone, Debug)]
pub struct Lookup {
    /// `None`: the resolver did not respond within `time`.
    pub outcome: Option<Result<Vec<IpAddr>, LookupFailure>>,
    pub time: Duration,
}

#[derive(Clone, Debug)]
pub struct LookupFailure {
    pub reason: String,
    /// The resolver has failed, so the name may be correct.
    pub is_temporary: bool,
}

#[derive(Clone, Debug)]
pub struct NodeFacts {
    pub node: Node,
    /// In the order of the config. The error is the time for which a directory did not respond.
    pub dirs: Vec<(PathBuf, Result<DirFacts, Duration>)>,
    pub ports: Vec<PortFacts>,
    pub stores: Vec<StoreFacts>,
    pub kerberos: KerberosFacts,
    pub remote: RemoteFacts,
    /// Files with a password or a private key that every user can read.
    pub exposed_files: Vec<PathBuf>,
    /// The reason why `odradek.logging.file` cannot be written.
    pub log_file_fault: Option<String>,
    /// The process that runs this node.
    pub running: Option<RunningNode>,
}

/// The outcome of a probe of a broker's object store.
#[derive(Clone, Debug, Default)]
pub enum RemoteFacts {
    /// The node has no store, or its secrets are not at hand.
    #[default]
    Untried,
    /// The settings prevent the start.
    Unusable(StoreError),
    /// The steps that have failed.
    Probed(Vec<ProbeFailure>),
    Silent,
}

#[derive(Clone, Debug, Default)]
pub enum KerberosFacts {
    #[default]
    Unused,
    Usable,
    /// The library, its config or a keytab prevents the start.
    Unusable(KerberosError),
    NoTicket(KerberosError),
    /// The deadline has passed.
    Silent,
}

#[derive(Clone, Debug, Default)]
pub struct RunningNode {
    pub pid: Option<u32>,
    pub limits: Option<ProcessLimits>,
    pub descriptors: Option<u64>,
    pub resident_bytes: Option<u64>,
    pub swapped_bytes: Option<u64>,
}

/// A process that holds a lock or a port. Processes of other users and of other containers reveal less.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    pub pid: Option<u32>,
    pub program: Option<String>,
    pub user: Option<UserName>,
}

/// A data directory. For one that does not exist, the facts of the file system are those of its nearest ancestor.
#[derive(Clone, Debug, Default)]
pub struct DirFacts {
    /// Absolute, and without links.
    pub real_path: PathBuf,
    pub exists: bool,
    /// The reason why the caller cannot use or create the directory.
    pub access_fault: Option<String>,
    pub owner: UserName,
    pub parent_owner: UserName,
    /// An entry that the node's user cannot write, with its owner.
    pub foreign_entry: Option<(PathBuf, UserName)>,
    pub mount: Option<Mount>,
    /// The name of the whole disk, or else the number of the file system's device.
    pub device: String,
    pub space: Option<DiskRoom>,
    pub meta: Option<Result<MetaProperties, Arc<MetaPropertiesError>>>,
    /// A controller's directory that belongs to a changeable quorum, or was formatted with a quorum of its own.
    pub ignores_voters: bool,
    pub partitions: u64,
    pub newest_file: Option<(PathBuf, Timestamp)>,
    pub lock_holder: Option<Holder>,
    /// The reason why a file cannot be written, synced or locked.
    pub write_fault: Option<String>,
    /// The shortest of several syncs of one page.
    pub sync_time: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    pub point: PathBuf,
    pub kind: String,
    /// Those of the mount, then those of the file system.
    pub options: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct DiskRoom {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// `None` for a file system without a fixed number of inodes.
    pub free_inodes: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct PortFacts {
    pub listener: String,
    pub host: String,
    pub port: u16,
    pub state: PortState,
}

#[derive(Clone, Debug)]
pub enum PortState {
    Free,
    Listening(Holder),
    /// An outgoing connection has it as its local port.
    HeldByConnection,
    Privileged,
    NotOfThisMachine,
    Failed(String),
}

/// The key store and the trust store of a listener, or of the connections to other nodes.
#[derive(Clone, Debug, Default)]
pub struct StoreFacts {
    /// As `the listener SSL`.
    pub purpose: String,
    pub fault: Option<String>,
    /// The certificates of both stores whose expiry matters.
    pub certificates: Vec<CertificateFacts>,
    /// The advertised host and the certificate's own hosts, if a client would refuse the certificate for that host.
    pub wrong_host: Option<(String, Vec<String>)>,
    /// Whether other nodes dial this listener and check its name.
    pub is_verified_by_nodes: bool,
    /// The reason why a node with the same stores would refuse the connection.
    pub peer_refusal: Option<String>,
    /// The certificates in the stores that Kafka accepts and Odradek refuses.
    pub obstacles: Vec<String>,
    /// Whether this listener asks for certificates that `odradek cert` may not have issued.
    pub has_foreign_clients: bool,
    pub list_problems: Vec<odradek_tls::ListProblem>,
    /// The reason why other nodes refuse the extended key usage of the certificate.
    pub wrong_purpose: Option<String>,
    /// The node that the certificate names, for a store that must name one.
    pub named_node: Option<Option<NodeName>>,
}

#[derive(Clone, Debug)]
pub struct CertificateFacts {
    pub subject: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Lookup {
    pub fn addresses(&self) -> &[IpAddr] {
        self.outcome.as_ref().and_then(|outcome| outcome.as_deref().ok()).unwrap_or_default()
    }

    /// Whether the name leads only to the machine that looks it up.
    pub fn is_loopback(&self) -> bool {
        !self.addresses().is_empty() && self.addresses().iter().all(|address| address.to_canonical().is_loopback())
    }

    /// The addresses, with commas.
    pub(crate) fn listed(&self) -> String {
        self.addresses().iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ")
    }
}

impl Facts {
    /// The nodes with a valid config, as `broker 1 (running)`.
    pub fn node_names(&self) -> Vec<String> {
        let name = |facts: &NodeFacts| facts.node.name() + if facts.running.is_some() { " (running)" } else { "" };
        self.nodes.iter().map(name).collect()
    }

    /// An empty host stands for this machine's name, as in `advertised.listeners`.
    pub(crate) fn host<'a>(&'a self, host: &'a str) -> &'a str {
        if host.is_empty() { &self.machine.host_name } else { host }
    }

    pub(crate) fn is_loopback(&self, host: &str) -> bool {
        self.lookups.get(host).is_some_and(Lookup::is_loopback)
    }

    /// Whether an address of the host belongs to this machine.
    pub(crate) fn is_here(&self, host: &str) -> bool {
        let addresses = self.lookups.get(host).map(Lookup::addresses).unwrap_or_default();
        addresses.iter().any(|address| self.own_addresses.contains(address))
    }

    /// Whether the host has addresses, and none of them belongs to this machine.
    pub(crate) fn is_elsewhere(&self, host: &str) -> bool {
        let addresses = self.lookups.get(host).map(Lookup::addresses).unwrap_or_default();
        !addresses.is_empty() && !self.is_here(host)
    }

    /// Whether a controller of the node's cluster is on another machine.
    pub(crate) fn spans_machines(&self, node: &Node) -> bool {
        node.controllers().iter().any(|address| self.is_elsewhere(&address.host))
    }

    /// The replicas that a broker has or expects.
    pub(crate) fn partitions(&self, node: &NodeFacts) -> u64 {
        let present = node.usable_dirs().map(|(_, dir)| dir.partitions).sum();
        self.load.partitions.unwrap_or(0).max(present)
    }
}

impl NodeFacts {
    /// The directories that responded.
    pub fn usable_dirs(&self) -> impl Iterator<Item = (&PathBuf, &DirFacts)> {
        self.dirs.iter().filter_map(|(path, facts)| Some((path, facts.as_ref().ok()?)))
    }
}

impl DirFacts {
    pub fn valid_meta(&self) -> Option<&MetaProperties> {
        self.meta.as_ref()?.as_ref().ok()
    }

    /// The holder of the lock, if it is this node: a program of Odradek in a directory with this id. A program that hides its
    /// name counts as one.
    pub fn holder_as(&self, node_id: i32) -> Option<&Holder> {
        let is_own = self.valid_meta().is_some_and(|meta| meta.node_id == node_id);
        let is_node = |holder: &&Holder| holder.program.as_ref().is_none_or(|name| name.starts_with("odradek"));
        self.lock_holder.as_ref().filter(|_| is_own).filter(is_node)
    }
}

impl Holder {
    /// As `nginx (pid 12)`.
    pub fn text(&self) -> String {
        match (&self.program, self.pid, &self.user) {
            (Some(program), Some(pid), _) => format!("{program} (pid {pid})"),
            (_, Some(pid), _) => format!("the process {pid}"),
            (_, None, Some(user)) => format!("a process of the user {}", user.name),
            (_, None, None) => "another process".to_owned(),
        }
    }
}
