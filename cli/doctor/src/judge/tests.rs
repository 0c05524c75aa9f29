//! A sound machine, which each test spoils in one way.
//!
//! It has the address 10.0.0.1 and the name `here`. The name `debian` resolves to 127.0.1.1, and other names do not resolve.

use std::net::IpAddr;
use std::time::Duration;

use odradek_common::config::{ConfigSources, Properties};
use odradek_common::fs::RealFs;
use odradek_common::meta_properties::MetaProperties;
use odradek_common::security::NodeKind;

use crate::facts::{DirFacts, Facts, Holder, Lookup, NodeFacts, PortFacts, PortState, RunningNode, UserName};
use crate::node::{Node, NodeFile};
use crate::{Wording, judge};

pub const NOW_MS: i64 = 1_800_000_000_000;
pub const BROKER: &str = "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=101@10.0.0.1:9093\n\
    listeners=PLAINTEXT://10.0.0.1:9092\nlog.dirs=/data/broker\n";
pub const SECOND_BROKER: &str = "process.roles=broker\nnode.id=2\ncontroller.quorum.voters=101@10.0.0.1:9093\n\
    listeners=PLAINTEXT://10.0.0.1:9094\nlog.dirs=/data/second\n";
pub const CONTROLLER: &str = "process.roles=controller\nnode.id=101\ncontroller.quorum.voters=101@10.0.0.1:9093\nmetadata.log.dir=/data/controller\n\
    advertised.listeners=CONTROLLER://10.0.0.1:9093\n";

/// An empty config stands for a machine without nodes.
#[track_caller]
pub fn check(config: &str, spoil: impl FnOnce(&mut Facts), expected: &str) {
    check_all(if config.is_empty() { &[] } else { std::slice::from_ref(&config) }, spoil, expected);
}

#[track_caller]
pub fn check_configs(configs: &[&str], expected: &str) {
    check_all(configs, |_| (), expected);
}

#[track_caller]
pub fn check_all(configs: &[&str], spoil: impl FnOnce(&mut Facts), expected: &str) {
    let mut facts = sound(configs);
    spoil(&mut facts);
    let diagnosis = judge(&facts, Wording::PLAIN);
    assert_eq!(diagnosis.outline(), expected, "{configs:#?}\n{:#?}", diagnosis.findings);
}

impl Facts {
    /// The first directory of the first node.
    pub(super) fn dir(&mut self) -> &mut DirFacts {
        self.nodes[0].dirs[0].1.as_mut().unwrap()
    }

    pub(super) fn meta(&mut self) -> &mut MetaProperties {
        self.dir().meta.as_mut().unwrap().as_mut().unwrap()
    }

    /// Lets the first node run.
    pub(super) fn run(&mut self, running: RunningNode) {
        for port in &mut self.nodes[0].ports {
            port.state = PortState::Listening(Holder { pid: running.pid, ..Default::default() });
        }
        self.nodes[0].running = Some(running);
    }
}

fn sound(configs: &[&str]) -> Facts {
    let mut facts = Facts::default();
    let machine = &mut facts.machine;
    (machine.host_name, machine.user) = ("here".into(), UserName { id: 1000, name: "you".into() });
    (machine.memory_bytes, machine.memory_available_bytes) = (Some(8 << 30), Some(4 << 30));
    (machine.limits.descriptors_soft, machine.limits.descriptors_hard) = (Some(1024), Some(524_288));
    (machine.kernel.release, machine.kernel.ephemeral_ports) = ("6.8.0-45-generic".into(), Some(32768..=60999));
    (machine.clock.now_ms, machine.clock.is_synchronised) = (NOW_MS, Some(true));
    facts.own_addresses = ["10.0.0.1", "127.0.0.1", "127.0.1.1", "0.0.0.0"].map(|text| text.parse().unwrap()).into();
    facts.lookups.insert("here".into(), lookup("here"));
    for (place, text) in configs.iter().enumerate() {
        let kind = if text.contains("process.roles=controller") { NodeKind::Controller } else { NodeKind::Broker };
        let properties = Properties::parse(&without_overridden(text), "file").unwrap();
        let properties = properties.resolve(&ConfigSources { fs: &RealFs, variable: &|_| None }).unwrap();
        let (file, node) = NodeFile { path: format!("/file-{place}").into(), content: Ok((kind, properties)) }.load();
        facts.files.push(file);
        let Some(node) = node else { continue };
        let own = [node.bound(), node.advertised()].concat().into_iter().map(|(_, address)| address);
        let hosts = own.chain(node.controllers()).map(|address| &address.host).filter(|host| !host.is_empty());
        facts.lookups.extend(hosts.map(|host| (host.clone(), lookup(host))));
        facts.nodes.push(sound_node(node));
    }
    facts
}

/// Tests change a config by appending lines, and the loader would report each repeated name.
fn without_overridden(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let is_last = |place: usize| {
        let name = lines[place].split('=').next();
        !lines[place + 1..].iter().any(|later| later.split('=').next() == name)
    };
    (0..lines.len()).filter(|place| is_last(*place)).map(|place| lines[place]).collect::<Vec<_>>().join("\n")
}

fn lookup(host: &str) -> Lookup {
    let address = match host {
        "here" => "10.0.0.1",
        "debian" => "127.0.1.1",
        "localhost" => "127.0.0.1",
        other => other,
    };
    let outcome = address
        .parse::<IpAddr>()
        .map(|address| vec![address])
        .map_err(|_| crate::LookupFailure { reason: "unknown".to_owned(), is_temporary: false });
    Lookup { outcome: Some(outcome), time: Duration::from_millis(1) }
}

fn sound_node(node: Node) -> NodeFacts {
    let meta = MetaProperties { cluster_id: "ours".into(), node_id: node.identity().id, directory_id: None };
    let dirs = node.dirs().iter().map(|path| {
        let real_path = path.clone();
        let device = path.display().to_string();
        let meta = Some(Ok(meta.clone()));
        (path.clone(), Ok(DirFacts { real_path, device, meta, exists: true, ..Default::default() }))
    });
    let ports = node.sockets().into_iter().map(|(listener, address)| PortFacts {
        listener: listener.into(),
        host: address.host,
        port: address.port,
        state: PortState::Free,
    });
    let dirs = dirs.collect();
    let ports = ports.collect();
    NodeFacts {
        node,
        dirs,
        ports,
        stores: Vec::new(),
        kerberos: Default::default(),
        remote: Default::default(),
        exposed_files: Vec::new(),
        log_file_fault: None,
        running: None,
        serves_network: false,
    }
}

#[test]
fn a_sound_machine_has_no_finding() {
    for configs in [&[][..], &[BROKER], &[CONTROLLER], &[CONTROLLER, BROKER, SECOND_BROKER]] {
        check_configs(configs, "");
    }
    let areas: Vec<_> = judge(&sound(&[BROKER]), Wording::PLAIN).passed.iter().map(|passed| passed.area).collect();
    assert_eq!(areas, ["kernel", "clock", "memory", "config", "storage", "limit", "memory", "port"]);
}

#[test]
fn the_example_configs_lack_only_their_names() {
    let controller = include_str!("../../../../deploy/config/controller.properties");
    let broker = include_str!("../../../../deploy/config/broker.properties");
    check_configs(&[controller, broker], "note name.example, note name.example");
}
