//! Gathers the facts from the machine. This leaves no changes behind, except for the probe's objects in an object store
//! that fails to delete them or misses the deadline.
//!
//! Each directory is read, and each host name resolved, on its own thread, because a dead file server or resolver
//! blocks a call for minutes. A thread that misses the deadline is abandoned, and ends with the process.

mod certificates;
mod kerberos;
mod network;
mod process;
mod remote;
mod storage;
mod system;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use odradek_common::config::{HostPort, is_secret_config};

pub use self::network::look_up;
use crate::facts::{ExpectedLoad, Facts, KerberosFacts, Lookup, NodeFacts, RemoteFacts};
use crate::node::{LoadedFile, Node, NodeFile};

/// Gathers the facts about this machine and the nodes that `files` configure. Waits at most `limit` for data
/// directories, resolvers and remote services. Other files, such as key stores, are read without a time limit.
pub fn gather(files: Vec<NodeFile>, load: ExpectedLoad, limit: Duration) -> Facts {
    let deadline = Deadline { began: Instant::now(), limit };
    let (files, nodes): (Vec<_>, Vec<_>) = files.into_iter().map(NodeFile::load).unzip();
    let files = LoadedFile::joined(files);
    let nodes: Vec<Node> = nodes.into_iter().flatten().collect();
    let mut facts = Facts { machine: system::read(), files, load, ..Facts::default() };

    // Start the probes that may block, so that they run in parallel and share one deadline.
    let start_dirs = |node: &Node| -> Vec<_> {
        node.dirs().iter().cloned().map(|dir| (dir.clone(), start(move || storage::read(&dir)))).collect()
    };
    let pending_dirs: Vec<_> = nodes.iter().map(start_dirs).collect();
    let pending_kerberos: Vec<_> = nodes.iter().map(kerberos::start).collect();
    let pending_remote: Vec<_> = nodes.iter().map(|node| remote::start(node, deadline)).collect();

    facts.lookups = look_up_all(&nodes, &facts.machine.host_name, deadline);
    let addresses = facts.lookups.values().flat_map(Lookup::addresses).copied();
    facts.own_addresses = addresses.filter(|address| network::is_own(*address)).collect();
    facts.controller_faults = dial_controllers(&nodes, &facts.lookups, deadline);

    for (((node, dirs), kerberos), remote) in
        nodes.into_iter().zip(pending_dirs).zip(pending_kerberos).zip(pending_remote)
    {
        let dirs = dirs.into_iter().map(|(path, pending)| (path, deadline.wait(&pending).ok_or(limit))).collect();
        let mut of_node = NodeFacts {
            dirs,
            ports: network::read_ports(&node, &facts.lookups),
            stores: certificates::read(&node, &facts),
            kerberos: kerberos
                .map_or(KerberosFacts::Unused, |pending| deadline.wait(&pending).unwrap_or(KerberosFacts::Silent)),
            remote: remote
                .map_or(RemoteFacts::Untried, |pending| deadline.wait(&pending).unwrap_or(RemoteFacts::Silent)),
            exposed_files: exposed_files(&node).into_iter().map(Path::to_owned).collect(),
            log_file_fault: node.logging().file.as_deref().and_then(|file| storage::append_fault(Path::new(file))),
            running: None,
            serves_network: false,
            node,
        };

        let holder = of_node.usable_dirs().find_map(|(_, dir)| dir.holder_as(of_node.node.identity().id));
        of_node.running = holder.map(|holder| process::read_running(holder.pid));
        of_node.serves_network = of_node.running.is_some() && of_node.ports.iter().any(network::is_on_all_interfaces);
        facts.nodes.push(of_node);
    }

    // Read the clock last, so that no file of a running node appears to be from the future.
    facts.machine.clock = system::read_clock();
    facts
}

fn look_up_all(nodes: &[Node], host_name: &str, deadline: Deadline) -> BTreeMap<String, Lookup> {
    let mut hosts = BTreeSet::new();
    for node in nodes {
        let own = [node.bound(), node.advertised()].concat().into_iter().map(|(_, address)| address);
        hosts.extend(own.chain(node.controllers()).map(|address| address.host.as_str()));
    }
    hosts.remove("");
    // The machine's name matters only if a node advertises it, or if no node is known.
    if nodes.is_empty() || nodes.iter().flat_map(Node::advertised).any(|(_, address)| address.host.is_empty()) {
        hosts.insert(host_name);
    }

    let start_one = |host: String| (host.clone(), start(move || look_up(&host)));
    let pending: Vec<_> = hosts.into_iter().map(str::to_owned).map(start_one).collect();
    let silence = || Lookup { outcome: None, time: deadline.limit };
    pending.into_iter().map(|(host, pending)| (host, deadline.wait(&pending).unwrap_or_else(silence))).collect()
}

/// Connects to the brokers' controllers, and returns the addresses that fail, each with the reason. Skips a host that
/// does not resolve, because that is reported separately.
fn dial_controllers(
    nodes: &[Node],
    lookups: &BTreeMap<String, Lookup>,
    deadline: Deadline,
) -> BTreeMap<HostPort, String> {
    let dialed: BTreeSet<&HostPort> =
        nodes.iter().filter_map(Node::broker).flat_map(|config| &config.controllers).collect();
    let start_one = |address: &HostPort| {
        let found = lookups.get(&address.host)?.addresses().to_vec();
        let port = address.port;
        Some((address.clone(), start(move || network::connect_fault(&found, port))))
    };
    let pending: Vec<_> = dialed.into_iter().filter_map(start_one).collect();
    pending.into_iter().filter_map(|(address, pending)| Some((address, deadline.wait(&pending)??))).collect()
}

fn exposed_files(node: &Node) -> Vec<&Path> {
    let has_secret = node.properties.entries().iter().any(|entry| {
        let is_known = odradek_common::config::dynamic_definition(&entry.name).is_some();
        let is_public = entry.name.ends_with("certificates") || entry.name.ends_with("certificate.chain");
        let is_literal = entry.position.line.is_some() && !entry.as_written().contains("${");
        is_known && !is_public && is_literal && !entry.as_written().is_empty() && is_secret_config(&entry.name)
    });
    let mut files = certificates::open_key_files(node);
    let services = odradek_node::security::sasl::kerberos::services(node.security());
    files.extend(BTreeSet::from_iter(services.into_iter().map(|(_, service)| service.keytab.path.as_path())));
    files.extend(has_secret.then_some(node.path.as_path()));
    files.retain(|file| storage::is_readable_by_all(file));
    files
}

#[derive(Clone, Copy)]
struct Deadline {
    began: Instant,
    limit: Duration,
}

impl Deadline {
    fn wait<T>(self, pending: &Receiver<T>) -> Option<T> {
        pending.recv_timeout(self.limit.saturating_sub(self.began.elapsed())).ok()
    }
}

/// Runs `work` on a new thread, and returns a receiver for the result. If no thread can be spawned, for example under a
/// low process limit, the work runs on the calling thread.
fn start<T: Send + 'static>(work: impl Fn() -> T + Send + Sync + 'static) -> Receiver<T> {
    let (sender, receiver) = mpsc::channel();
    let run = Arc::new(move || drop(sender.send(work())));
    let of_thread = run.clone();
    if std::thread::Builder::new().name("doctor".to_owned()).spawn(move || of_thread()).is_err() {
        run();
    }
    receiver
}

/// Returns the trimmed contents of a small text file, such as one in `/proc` or `/sys`.
fn text(path: impl AsRef<Path>) -> Option<String> {
    std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Reads a number from a kernel file. Returns `None` if that fails, and also for `max` and `-1`, which mean unlimited.
fn number(path: impl AsRef<Path>) -> Option<u64> {
    text(path)?.parse().ok()
}

/// Returns the size called `name` in a table such as `/proc/meminfo`, converted to bytes.
fn size_in(table: &str, name: &str) -> Option<u64> {
    let value = table.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}
