//! The facts gathered about a machine and its nodes, as plain values. Unless its field says otherwise, a fact that
//! cannot be read is `None`, and causes no finding.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::{Admission, Authorization, ControllerConfig, HostPort};
use odradek_common::meta_properties::{MetaProperties, MetaPropertiesError};
use odradek_common::remote::StoreError;
use odradek_common::security::NodeName;
use odradek_common::time::Timestamp;
use odradek_metadata::Image;
use odradek_node::security::sasl::kerberos::KerberosError;
use odradek_stores::ProbeFailure;

use crate::node::{LoadedFile, Node};

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub(crate) machine: MachineFacts,
    pub(crate) files: Vec<LoadedFile>,
    pub(crate) nodes: Vec<NodeFacts>,
    /// The DNS lookups by host name, for the hosts in the configs and, where it matters, this machine's own name.
    pub(crate) lookups: BTreeMap<String, Lookup>,
    /// The IP addresses in `lookups` that belong to this machine.
    pub(crate) own_addresses: Vec<IpAddr>,
    /// The controller addresses in the brokers' configs that accept no connection, each with the reason. Those that do
    /// not resolve, or whose check misses the deadline, are left out.
    pub(crate) controller_faults: BTreeMap<HostPort, String>,
    pub(crate) load: ExpectedLoad,
    /// What each running controller says about its quorum, by the path of its config file.
    pub(crate) quorums: BTreeMap<PathBuf, QuorumFacts>,
    /// What the metadata of each controller says about its next start, by the path of its config file.
    pub(crate) metadata: BTreeMap<PathBuf, MetadataFacts>,
}

/// The facts from a controller's metadata that are not those of its directory.
#[derive(Clone, Debug)]
pub enum MetadataFacts {
    /// The running mirrors that need a source without an authorizer, by name.
    Mirrors(Vec<(String, SourceFacts)>),
    /// The reason why the metadata could not be read.
    Unknown(String),
}

/// What a mirror's source says about its authorizer.
#[derive(Clone, Debug)]
pub enum SourceFacts {
    Open,
    Protected,
    /// The reason why the source could not be asked.
    Unknown(String),
}

/// A controller that has run on this machine, and so has metadata.
pub struct UsedController {
    pub file: PathBuf,
    pub config: ControllerConfig,
    pub is_running: bool,
}

#[derive(Clone, Debug)]
pub enum QuorumFacts {
    /// The controllers that must become voters for the quorum to tolerate a failure, each with the command for that.
    MissingVoters(Vec<(i32, String)>),
    /// The reason why the controller could not be asked.
    Unknown(String),
}

/// The load that the user plans for each broker.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpectedLoad {
    /// The planned number of replicas. The number in the broker's directories is used if this is `None` or smaller.
    pub partitions: Option<u64>,
    pub connections: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct MachineFacts {
    pub host_name: String,
    /// The user who runs `odradek doctor`.
    pub user: UserName,
    pub is_container: bool,
    pub kernel: KernelFacts,
    pub clock: ClockFacts,
    pub memory_bytes: Option<u64>,
    pub memory_available_bytes: Option<u64>,
    /// The limits of the doctor's own process, which a node started from the same shell would inherit.
    pub limits: ProcessLimits,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserName {
    pub id: u32,
    /// The user's name, or the numeric ID as text if `/etc/passwd` does not list the user.
    pub name: String,
}

#[derive(Clone, Debug, Default)]
pub struct KernelFacts {
    pub release: String,
    pub page_bytes: usize,
    /// The system calls that nodes need, and that the kernel or a seccomp filter rejects.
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

/// The resource limits of a process and of its cgroups. A limit is `None` if it is unknown or unlimited.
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
    /// The resolved addresses or the failure, or `None` if the resolver did not respond within `time`.
    pub outcome: Option<Result<Vec<IpAddr>, LookupFailure>>,
    pub time: Duration,
}

#[derive(Clone, Debug)]
pub struct LookupFailure {
    pub reason: String,
    /// True if the resolver itself failed temporarily, in which case the name may still be correct.
    pub is_temporary: bool,
}

#[derive(Clone, Debug)]
pub struct NodeFacts {
    pub node: Node,
    /// The data directories, in the order of the config. If reading one timed out, the error is the timeout.
    pub dirs: Vec<(PathBuf, Result<DirFacts, Duration>)>,
    pub ports: Vec<PortFacts>,
    pub stores: Vec<StoreFacts>,
    pub kerberos: KerberosFacts,
    pub remote: RemoteFacts,
    /// Files with a password or a private key that every user can read.
    pub exposed_files: Vec<PathBuf>,
    /// The reason why `odradek.logging.file` cannot be written.
    pub log_file_fault: Option<String>,
    /// The process that is running this node, if there is one.
    pub running: Option<RunningNode>,
    /// True if the running process has one of the node's ports on all interfaces.
    pub serves_network: bool,
}

/// The outcome of a probe of a broker's object store.
#[derive(Clone, Debug, Default)]
pub enum RemoteFacts {
    /// The node has no object store, or the secrets in its config are not available.
    #[default]
    Untried,
    /// The object store's settings would prevent the broker from starting.
    Unusable(StoreError),
    /// The probe ran. Lists the steps that failed, so it is empty on success.
    Probed(Vec<ProbeFailure>),
    Silent,
}

#[derive(Clone, Debug, Default)]
pub enum KerberosFacts {
    #[default]
    Unused,
    Usable,
    /// A problem with the Kerberos library, its config or a keytab would prevent the node from starting.
    Unusable(KerberosError),
    NoTicket(KerberosError),
    /// The Kerberos check timed out.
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

/// A process that holds a file lock or a TCP port. Less is known about processes of other users or containers.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    pub pid: Option<u32>,
    pub program: Option<String>,
    pub user: Option<UserName>,
}

/// The facts about a data directory. If it does not exist, the file system facts are those of its nearest existing
/// ancestor.
#[derive(Clone, Debug, Default)]
pub struct DirFacts {
    /// The absolute path, with symlinks resolved.
    pub real_path: PathBuf,
    pub exists: bool,
    /// The reason why the current user cannot use or create the directory.
    pub access_fault: Option<String>,
    pub owner: UserName,
    pub parent_owner: UserName,
    /// A file or subdirectory that the node's user may not access, with its owner.
    pub foreign_entry: Option<(PathBuf, UserName)>,
    pub mount: Option<Mount>,
    /// The name of the whole disk, without the partition. If that is unknown, the `major:minor` number of the file
    /// system's device.
    pub device: String,
    pub space: Option<DiskRoom>,
    pub meta: Option<Result<MetaProperties, Arc<MetaPropertiesError>>>,
    /// True if this controller directory overrides the configured voters, because it belongs to a dynamic quorum or was
    /// formatted with initial controllers.
    pub ignores_voters: bool,
    /// The authorization of each registered broker, from a broker's copy of the metadata or a controller's own.
    pub authorizations: Vec<(NodeName, Option<Authorization>)>,
    /// The admission of each registered broker, from that metadata.
    pub admissions: Vec<(i32, Admission)>,
    /// True if that metadata has an ACL.
    pub has_acls: bool,
    pub partitions: u64,
    pub newest_file: Option<(PathBuf, Timestamp)>,
    pub has_lock_file: bool,
    pub lock_holder: Option<Holder>,
    /// The reason why a file cannot be written, synced or locked.
    pub write_fault: Option<String>,
    /// The shortest of up to three fsync times, each measured after writing one page.
    pub sync_time: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    pub point: PathBuf,
    pub kind: String,
    /// The mount options, followed by the file system's own options.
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
    /// The port is in use without a listener, as when it is the local port of an outgoing connection.
    HeldByConnection,
    Privileged,
    NotOfThisMachine,
    Failed(String),
}

/// The key store and the trust store of a listener, or of the connections to other nodes.
#[derive(Clone, Debug, Default)]
pub struct StoreFacts {
    /// What the stores are used for, such as `the listener SSL`.
    pub purpose: String,
    pub fault: Option<String>,
    /// The certificates of both stores whose expiry matters.
    pub certificates: Vec<CertificateFacts>,
    /// The advertised host and the hosts in the certificate, if a client's hostname verification would fail.
    pub wrong_host: Option<(String, Vec<String>)>,
    /// True if other nodes connect to this listener and verify its host name.
    pub is_verified_by_nodes: bool,
    /// The reason why a TLS handshake would fail for another node that uses the same stores.
    pub peer_refusal: Option<String>,
    /// One sentence for each kind of certificate in the stores that works with Kafka but not with Odradek.
    pub obstacles: Vec<String>,
    /// True if this listener requests client certificates that may come from an issuer other than `odradek cert`.
    pub has_foreign_clients: bool,
    pub list_problems: Vec<odradek_tls::ListProblem>,
    /// The reason why other nodes refuse the extended key usage of the certificate.
    pub wrong_purpose: Option<String>,
    /// The node identity in the certificate, or `Some(None)` if it has none. Set only for the connections to
    /// controllers, if node certificates are enabled and the key store has a certificate.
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

    /// Returns true if the name resolves, and only to loopback addresses.
    pub fn is_loopback(&self) -> bool {
        !self.addresses().is_empty() && self.addresses().iter().all(|address| address.to_canonical().is_loopback())
    }

    /// Returns the addresses as a comma-separated list.
    pub(crate) fn listed(&self) -> String {
        self.addresses().iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ")
    }
}

impl Facts {
    /// Returns the names of the nodes with a valid config, such as `broker 1 (running)`.
    pub fn node_names(&self) -> Vec<String> {
        let name = |facts: &NodeFacts| facts.node.name() + if facts.running.is_some() { " (running)" } else { "" };
        self.nodes.iter().map(name).collect()
    }

    /// Returns the config file and the config of each controller that is running.
    pub fn running_controllers(&self) -> Vec<(PathBuf, ControllerConfig)> {
        let running = self.nodes.iter().filter(|facts| facts.running.is_some());
        running.filter_map(|facts| Some((facts.node.path.clone(), facts.node.controller()?.clone()))).collect()
    }

    /// Returns the controllers that have metadata, which decides whether they start and their mirrors continue.
    pub fn used_controllers(&self) -> Vec<UsedController> {
        let controllers = self.nodes.iter().filter_map(|facts| {
            let config = facts.node.controller()?;
            let has_run = facts.usable_dirs().any(|(_, dir)| dir.has_lock_file);
            let is_running = facts.running.is_some();
            has_run.then(|| UsedController { file: facts.node.path.clone(), config: config.clone(), is_running })
        });
        controllers.collect()
    }

    /// Adds the metadata of the controller with this config file. `image` is `None` if it could not be read.
    pub fn add_metadata(&mut self, file: PathBuf, image: Option<&Image>, facts: MetadataFacts) {
        let controllers = self.nodes.iter_mut().filter(|own| own.node.path == file && own.node.controller().is_some());
        for (_, dir) in controllers.flat_map(|own| &mut own.dirs) {
            if let (Ok(dir), Some(image)) = (dir, image) {
                dir.add_metadata(image);
            }
        }
        self.metadata.insert(file, facts);
    }

    /// Adds what the running controller with this config file says about its quorum.
    pub fn add_quorum(&mut self, file: PathBuf, quorum: QuorumFacts) {
        self.quorums.insert(file, quorum);
    }

    /// Returns `host`, or this machine's name if `host` is empty, as `advertised.listeners` interprets it.
    pub(crate) fn host<'a>(&'a self, host: &'a str) -> &'a str {
        if host.is_empty() { &self.machine.host_name } else { host }
    }

    pub(crate) fn is_loopback(&self, host: &str) -> bool {
        self.lookups.get(host).is_some_and(Lookup::is_loopback)
    }

    /// Returns true if one of the host's addresses belongs to this machine.
    pub(crate) fn is_here(&self, host: &str) -> bool {
        let addresses = self.lookups.get(host).map(Lookup::addresses).unwrap_or_default();
        addresses.iter().any(|address| self.own_addresses.contains(address))
    }

    /// Returns true if the host resolves, and none of its addresses belongs to this machine.
    pub(crate) fn is_elsewhere(&self, host: &str) -> bool {
        let addresses = self.lookups.get(host).map(Lookup::addresses).unwrap_or_default();
        !addresses.is_empty() && !self.is_here(host)
    }

    /// Returns true if a controller of the node's cluster is on another machine.
    pub(crate) fn spans_machines(&self, node: &Node) -> bool {
        node.controllers().iter().any(|address| self.is_elsewhere(&address.host))
    }

    /// Returns the number of replicas that a broker has, or the number planned for it if that is larger.
    pub(crate) fn partitions(&self, node: &NodeFacts) -> u64 {
        let present = node.usable_dirs().map(|(_, dir)| dir.partitions).sum();
        self.load.partitions.unwrap_or(0).max(present)
    }
}

impl NodeFacts {
    /// Returns the directories whose facts were read before the timeout.
    pub fn usable_dirs(&self) -> impl Iterator<Item = (&PathBuf, &DirFacts)> {
        self.dirs.iter().filter_map(|(path, facts)| Some((path, facts.as_ref().ok()?)))
    }
}

impl DirFacts {
    pub(crate) fn add_metadata(&mut self, image: &Image) {
        if !image.admits_missing_authorizers() {
            self.authorizations = image.broker_authorizations().collect();
        }
        self.admissions = image.broker_admissions().collect();
        self.has_acls = image.acl_count() > 0;
    }

    pub fn valid_meta(&self) -> Option<&MetaProperties> {
        self.meta.as_ref()?.as_ref().ok()
    }

    /// Returns the holder of the directory's lock, if it is the node `node_id`: the directory has that ID, and the
    /// holder is an Odradek binary. A process whose name is unknown is assumed to be one.
    pub fn holder_as(&self, node_id: i32) -> Option<&Holder> {
        let is_own = self.valid_meta().is_some_and(|meta| meta.node_id == node_id);
        let is_node = |holder: &&Holder| holder.program.as_ref().is_none_or(|name| name.starts_with("odradek"));
        self.lock_holder.as_ref().filter(|_| is_own).filter(is_node)
    }
}

impl Holder {
    /// Describes the process, such as `nginx (pid 12)`.
    pub fn text(&self) -> String {
        match (&self.program, self.pid, &self.user) {
            (Some(program), Some(pid), _) => format!("{program} (pid {pid})"),
            (_, Some(pid), _) => format!("the process {pid}"),
            (_, None, Some(user)) => format!("a process of the user {}", user.name),
            (_, None, None) => "another process".to_owned(),
        }
    }
}
