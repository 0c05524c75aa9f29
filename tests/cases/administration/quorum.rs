//! The controller quorum: its members change by commands and announcements, and never by `controller.quorum.voters`.

mod changes;
mod copied_directories;
mod corrupt_files;
mod history;
mod mixed_versions;
mod recovery;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::Cli;
use odradek_tests::cli::odradek;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, free_port, program};
use odradek_tests::faults::LinkEnd;
use odradek_tests::process::{Process, ProcessOutput, run};
use odradek_tests::real::quorum_status;
use odradek_tests::{Client, Cluster, Spec, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
const VOTERS: &str = "controller.quorum.voters=";

/// A further controller's files, beside those of the cluster.
struct AddedController {
    id: i32,
    address: String,
    dir: PathBuf,
}

impl AddedController {
    fn new(cluster: &Cluster, id: i32) -> anyhow::Result<Self> {
        Ok(Self { id, address: format!("127.0.0.1:{}", free_port()), dir: cluster.scratch(&format!("added-{id}"))? })
    }

    /// Writes the controller's file with these further lines, and formats its directory with these flags.
    fn format(&self, cluster: &Cluster, lines: &str, flags: &[&str]) -> anyhow::Result<ProcessOutput> {
        let file = self.dir.join("server.properties");
        let data = self.dir.join("data");
        let id = self.id;
        let address = &self.address;
        let data = data.display();
        fs::write(
            &file,
            format!(
                "process.roles=controller\nnode.id={id}\nlisteners=CONTROLLER://{address}\nlog.dirs={data}\n{lines}\n"
            ),
        )?;
        let mut command = odradek("storage format --cluster-id");
        command.args([&cluster.cluster_id, "--config"]).arg(file).args(flags);
        run(command, LIMIT)
    }

    fn start(&self) -> anyhow::Result<Process> {
        let mut command = program("odradek-controller");
        command.arg("--config").arg(self.dir.join("server.properties"));
        Process::start(command, &self.dir.join("log"))
    }

    /// Formats and starts the controller as one that looks for its quorum at this address.
    fn join(&self, cluster: &Cluster, quorum: &str, more: &str) -> anyhow::Result<Process> {
        let lines = format!("controller.quorum.bootstrap.servers={quorum}\n{more}");
        let formatted = self.format(cluster, &lines, &["--no-initial-controllers"])?;
        ensure!(formatted.status.success(), "{}", formatted.output);
        self.start()
    }
}

/// Fails unless the command prints these words and ends as expected.
fn expect(cluster: &Cluster, line: &str, succeeds: bool, words: &str) -> anyhow::Result<()> {
    let ended = cluster.broker_cli().run(line)?;
    ensure!((ended.code == Some(0)) == succeeds && ended.text().contains(words), "expected {words:?}: {ended}");
    Ok(())
}

/// Waits until the controller at this address knows an active one, and these voters and observers.
fn wait_members(address: &str, voters: &[i32], observers: &[i32]) -> anyhow::Result<()> {
    wait_for(&format!("the voters {voters:?} and the observers {observers:?}"), LIMIT, || {
        let status = quorum_status(address)?;
        let ids = |voter| status.controllers.iter().filter(move |one| one.voter == voter).map(|one| one.controller_id);
        ensure!(
            ids(true).eq(voters.to_vec()) && ids(false).eq(observers.to_vec()) && status.leader_id >= 0,
            "{status:?}"
        );
        Ok(Some(()))
    })
}

/// Creates a topic on all brokers, and writes to it.
fn fill(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    let mut client = cluster.client();
    let brokers = Vec::from_iter(cluster.brokers().map(|broker| broker.id));
    client.create_topic(&NewTopic::assigned(topic, &[&brokers]))?;
    client.produce(topic, 0, &crate::values(topic, 10, 20)).map(drop)
}

/// An operator's attempt to grow a quorum: all files get the longer list, and the one controller with data restarts beside two
/// new ones.
#[test]
fn a_longer_list_in_the_files_makes_no_second_quorum() {
    Spec::new(1, 1).run(|cluster| {
        fill(cluster, "orders")?;
        let first = cluster.node("controller-1");
        let added = [AddedController::new(cluster, 102)?, AddedController::new(cluster, 103)?];
        let before = fs::read_to_string(first.config())?;
        let voters = cluster.voters();
        let longer = added.iter().fold(voters.clone(), |list, one| format!("{list},{}@{}", one.id, one.address));
        ensure!(first.stop()?.success(), "a clean stop");
        let mut processes = Vec::new();
        for one in &added {
            ensure!(one.format(cluster, &format!("{VOTERS}{longer}"), &[])?.status.success());
            processes.push(one.start()?);
        }
        fs::write(first.config(), before.replace(&format!("{VOTERS}{voters}"), &format!("{VOTERS}{longer}")))?;
        first.start()?;
        for one in &added {
            wait_members(&one.address, &[101], &[102, 103])?;
            let log = fs::read_to_string(one.dir.join("log"))?;
            ensure!(!log.contains("this is the active controller"), "{log}");
        }
        fill(cluster, "more")?;
        let topics = Cli::admin(&added[1].address).ok("topic list")?;
        ensure!(topics.contains("orders") && topics.contains("more"), "{topics}");
        Ok(())
    });
}

/// The old leader reaches every broker, and no other controller.
#[test]
fn brokers_leave_a_controller_that_is_cut_off_from_its_quorum() {
    Spec::new(3, 3).proxied().run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("before", &[&[1, 2, 3]]))?;
        client.wait_isr("before", 0, &[1, 2, 3])?;
        let old = cluster.active_controller()?;
        let place = |node: &Node| cluster.nodes().iter().position(|one| one.name == node.name).expect("one of them");
        for other in cluster.controllers().filter(|other| other.id != old.id) {
            let old = LinkEnd::Node(place(old));
            let other = LinkEnd::Node(place(other));
            cluster.network().block(old, other);
            cluster.network().block(other, old);
        }
        let new = wait_for("another active controller", LIMIT, || {
            let others = cluster.controllers().filter(|other| other.id != old.id);
            let leaders = others.filter_map(|other| Some(quorum_status(&other.address).ok()?.leader_id));
            Ok(leaders.into_iter().find(|leader| *leader >= 0 && *leader != old.id))
        })?;
        client.create_topic(&NewTopic::assigned("after", &[&[1, 2, 3]]))?;
        for broker in cluster.brokers() {
            wait_for("the new topic is known everywhere", LIMIT, || {
                let known = Client::new(broker.advertised()).metadata(Some(&["after"]))?;
                Ok(known.topics.get("after").is_some_and(|topic| topic.partitions.len() == 1).then_some(()))
            })?;
        }
        // Brokers learn of the election as well.
        cluster.broker(1).kill()?;
        wait_for("another leader", LIMIT, || Ok((client.leader("after", 0)?.0 != 1).then_some(())))?;
        client.produce("after", 0, &crate::values("meanwhile", 10, 100))?;
        ensure!(quorum_status(&old.address)?.leader_id < 0, "the old leader names nobody, {new} is active");
        cluster.network().heal(true);
        wait_for("one leader for all", LIMIT, || {
            let leaders = cluster.controllers().filter_map(|one| Some(quorum_status(&one.address).ok()?.leader_id));
            let leaders: Vec<i32> = leaders.collect();
            Ok((leaders.len() == 3 && leaders[0] >= 0 && leaders.iter().all(|id| *id == leaders[0])).then_some(()))
        })
    });
}
