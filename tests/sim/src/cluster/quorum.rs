//! The machines of a changing quorum: controllers that are commissioned, moved and retired, the recovery of a lost majority, and the
//! state of the quorum according to its disks.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::config::ControllerConfig;
use odradek_common::quorum_properties::QuorumProperties;
use odradek_controller::ControllerOptions;
use odradek_controller::raft::recovery::SurvivingLog;
use odradek_controller::raft::types::{Membership, NodeId};
use odradek_controller_core::recovery::{MetadataSource, SurvivingMetadata};
use odradek_metadata::broker_copy;
use odradek_test_disks::{Crash, MemFs};

use super::{CONTROLLER_PORT, Cluster, Site, voters};
use crate::addresses;
use crate::client::Client;
use crate::faults::HEALING_MAX;
use crate::oracle::quorum::ControllerDisk;
use crate::scripts::ask;

/// The interval at which the controllers' disks are read.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The config line with the present addresses of the controllers, once they differ from the first `controllers` ones.
pub(super) fn bootstrap_line(site: Site, controllers: usize) -> Option<String> {
    let present = addresses::controllers(site);
    let first = (1..=controllers).map(|n| (site.controller(n), CONTROLLER_PORT));
    let servers: Vec<String> = present.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    (!first.eq(present)).then(|| format!("controller.quorum.bootstrap.servers={}", servers.join(",")))
}

impl Cluster<'_> {
    /// A node's `node.id`.
    pub fn id_of(&self, name: &str) -> i32 {
        self.nodes.get(name).expect("a node of the cluster").id
    }

    fn member_id(&self, name: &str) -> NodeId {
        self.id_of(name).unsigned_abs().into()
    }

    /// Formats and starts a controller with a new id, which only joins. `lines` are added to its file. Returns its name.
    pub fn commission_controller(&mut self, lines: &[&str]) -> String {
        let n = self.nodes.keys().filter(|name| name.starts_with("controller-")).count() + 1;
        let fs = MemFs::new();
        let name = self.site.controller(n);
        let id = 100 + n as i32;
        self.note(format_args!("{name} is commissioned"));
        self.format(&fs, id, &[PathBuf::from("/data")]);
        addresses::set_controller(&name, Some(CONTROLLER_PORT));
        self.add_controller(&name, id, fs);
        self.forbid_formation(&name);
        self.edit(&name, lines);
        // A host reads its file when it is created.
        self.sim.bounce(name.as_str());
        name
    }

    /// Adds `--no-initial-controllers` to the format of an empty disk.
    pub fn forbid_formation(&self, name: &str) {
        let properties = QuorumProperties { initial_controllers: Some(Vec::new()), ..QuorumProperties::default() };
        properties.write(&self.disk(name), Path::new("/data")).expect("the disk works");
    }

    /// Switches a node off for good, or until `reinstate`. Faults and clients no longer know it.
    pub fn retire(&mut self, name: &str) {
        if self.is_up(name) {
            self.kill(name, Crash::Process);
        }
        self.note(format_args!("{name} is retired"));
        self.retired.insert(name.to_owned());
        addresses::set_controller(name, None);
    }

    /// Starts a retired controller at its first address.
    pub fn reinstate(&mut self, name: &str) {
        self.retired.remove(name);
        self.set_port(name, CONTROLLER_PORT);
        self.restart(name);
    }

    /// Gives a controller a new port, from its next start on.
    pub fn relocate(&mut self, name: &str) {
        let port = addresses::controllers(self.site).iter().map(|(_, port)| *port).max().unwrap_or(CONTROLLER_PORT) + 1;
        self.set_port(name, port);
    }

    fn set_port(&mut self, name: &str, port: u16) {
        addresses::set_controller(name, Some(port));
        // A controller announces its own entry of the voters. The other entries stay out of date.
        let own = |port| format!("@{name}:{port}");
        let voters = voters(self.site, self.shape.controllers).replace(&own(CONTROLLER_PORT), &own(port));
        self.edit(name, &[&format!("listeners=CONTROLLER://{name}:{port}"), &voters]);
    }

    pub fn controller_disk(&self, name: &str) -> Option<ControllerDisk> {
        ControllerDisk::read(&self.disk(name))
    }

    /// The leader of the highest term on the disks of the controllers in service, and that term.
    pub fn last_elected(&self) -> Option<(String, u64)> {
        let names = self.node_names("controller-");
        let (term, id) = names.iter().filter_map(|name| self.controller_disk(name)?.elected()).max()?;
        Some((self.site.controller(id as usize - 100), term))
    }

    /// The number of entries that the site's controllers have committed.
    pub fn committed_entries(&self) -> usize {
        self.quorums[self.site as usize].committed_count()
    }

    /// The membership, if all controllers in service have stored the same one, and it names their directories and ports.
    pub fn settled_membership(&self) -> Option<Membership> {
        let mut agreed = None;
        for (name, port) in addresses::controllers(self.site) {
            let disk = self.controller_disk(&name)?;
            let membership = disk.membership()?;
            let own = membership.get_node(&self.member_id(&name))?;
            let is_current = own.directory == disk.directory() && own.address.port == port && !own.is_joining;
            let is_outdated = self.quorums[self.site as usize].outdated.get(&name).copied() == disk.directory();
            if !is_current || is_outdated || *agreed.get_or_insert_with(|| membership.clone()) != membership {
                return None;
            }
        }
        agreed
    }

    /// Whether the voters are exactly the controllers in service.
    pub fn all_controllers_vote(&self) -> bool {
        let ids = self.node_names("controller-").into_iter().map(|name| self.member_id(&name));
        self.settled_membership()
            .is_some_and(|membership| membership.voter_ids().collect::<BTreeSet<_>>() == ids.collect())
    }

    /// Whether the other voters keep a majority if any one controller loses its disk.
    pub fn can_lose_a_controller(&self) -> bool {
        self.settled_membership().is_some_and(|membership| membership.voter_ids().count() >= 3)
    }

    /// Liveness: every controller in service becomes a voter, with its present disk and address.
    pub fn await_whole_quorum(&mut self) {
        let end = self.elapsed() + HEALING_MAX;
        while !self.all_controllers_vote() {
            if self.elapsed() >= end {
                let describe = |name: String| {
                    format!("{name}: {:?}", self.controller_disk(&name).and_then(|disk| disk.membership()))
                };
                let memberships: Vec<String> = self.node_names("controller-").into_iter().map(describe).collect();
                self.fail(&format!("liveness: not all controllers vote: {}", memberships.join("; ")));
            }
            self.run_for(CHECK_INTERVAL);
        }
    }

    /// Checks rule 11 on the disks of all controllers.
    pub(super) fn check_quorum(&mut self) {
        for (name, node) in self.nodes.iter().filter(|(name, _)| name.starts_with("controller-")) {
            let quorum = &mut self.quorums[Site::of(name) as usize];
            let before = quorum.committed_count();
            if let Err(rule) = quorum.check(name, &node.fs) {
                return self.history.broken(rule);
            }
            self.history.count_work_by("committed metadata entry compared", (quorum.committed_count() - before) as u64);
        }
    }

    /// Tells the oracles that the disks of all controllers are about to be replaced.
    pub fn begin_other_history(&mut self) {
        self.quorums[self.site as usize].forget_entries();
        self.history.has_other_history.store(true, Ordering::Relaxed);
    }

    /// Does the work of `odradek quorum recover --execute` on a stopped controller. Returns the brokers that have to start again:
    /// those that did not answer, and those that have not heard of this controller.
    pub fn recover_quorum(&mut self, survivor: &str) -> Vec<String> {
        self.recover(survivor, Vec::new())
    }

    /// As [`Cluster::recover_quorum`], with the copy of the metadata on the disks of each broker that does not answer.
    pub fn recover_quorum_with_disks(&mut self, survivor: &str) {
        let files = self.node_names("broker-").into_iter().flat_map(|name| {
            let disk = self.disk(&name);
            let id = BrokerId(self.id_of(&name));
            self.dirs_of(&name)
                .into_iter()
                .filter_map(move |dir| Some((id, disk.content(&dir.join(broker_copy::FILE_NAME)).ok()?)))
        });
        self.recover(survivor, files.collect());
    }

    fn recover(&mut self, survivor: &str, files: Vec<(BrokerId, Vec<u8>)>) -> Vec<String> {
        self.note(format_args!("the quorum is recovered on {survivor}"));
        let node = self.nodes.get(survivor).expect("a node of the cluster");
        let mut settings = [&self.settings[..], &node.edits.lock()].concat();
        settings.extend(bootstrap_line(self.site, self.shape.controllers));
        let loaded = ControllerConfig::load(&self.controller_file(survivor, node.id), "simulated", &settings);
        let (config, _) = loaded.expect("a valid file");
        let cluster_id = self.site.cluster_id();
        let machine = node.world.clone();
        let hosts = self.bootstrap();
        let history = self.history.clone();
        ask(self, "the quorum is recovered", move |world| async move {
            let log = SurvivingLog::open(&machine.boot(), &config, &ControllerOptions::default()).await;
            let log = log.expect("the survivor's log is sound");
            let mut metadata = SurvivingMetadata::default();
            metadata.add_copy(MetadataSource::Log, log.copy.clone());
            let mut client = Client::new(world, Vec::new());
            let mut silent = Vec::new();
            let mut uninformed = Vec::new();
            for (id, (host, port)) in (1..).map(BrokerId).zip(hosts) {
                if let Ok(copy) = client.copy_of(&host, port).await {
                    let known = Vec::from_iter(copy.image.controllers().map(|controller| controller.id));
                    if !known.is_empty() && !known.contains(&log.registration().id) {
                        uninformed.push(host);
                    }
                    metadata.add_copy(MetadataSource::RunningBroker(id), copy);
                    continue;
                }
                silent.push(host);
                for (_, file) in files.iter().filter(|(broker, _)| *broker == id) {
                    let copy = broker_copy::read(&mut &file[..]).expect("the broker's copy is sound");
                    metadata.add_copy(MetadataSource::StoppedBroker(id), copy);
                }
            }
            let plan = metadata.plan(cluster_id, &log.registration()).expect("the newest metadata is consistent");
            history.note(format_args!(
                "the log ends at {}, the metadata of {:?} at {}; silent: {silent:?}",
                log.copy.image.offset(),
                plan.source,
                plan.recovered.lineage.position().offset
            ));
            log.replace_quorum(&plan).await.expect("the disk works");
            [silent, uninformed].concat()
        })
    }
}
