//! Copies of one controller's directory, and an announced address at which no controller answers.

use std::fs;
use std::net::TcpListener;

use anyhow::{Context, ensure};
use odradek_proto::admin::QuorumStatusResponse;
use odradek_tests::cluster::{Node, free_port};
use odradek_tests::disk;
use odradek_tests::process::Process;
use odradek_tests::real::quorum_status;
use odradek_tests::{Cluster, Spec, wait_for};

use super::{LIMIT, expect, fill, program, wait_members};

const VOTERS: [i32; 3] = [101, 102, 103];

/// The view of the active controller, which may run on another machine than its node.
fn status_of_leader(cluster: &Cluster) -> anyhow::Result<QuorumStatusResponse> {
    let through = |node: &Node| {
        let status = quorum_status(&node.address).ok()?;
        let leader = status.controllers.iter().find(|one| one.controller_id == status.leader_id)?;
        if leader.controller_id == node.id {
            return Some(status);
        }
        quorum_status(&format!("{}:{}", leader.host, leader.port)).ok()
    };
    wait_for("an active controller", LIMIT, || Ok(cluster.controllers().find_map(through)))
}

/// A member's address and directory id, as the active controller has them.
fn registration(cluster: &Cluster, id: i32) -> anyhow::Result<(String, String)> {
    let status = status_of_leader(cluster)?;
    let member = status.controllers.into_iter().find(|one| one.controller_id == id).context("a member")?;
    Ok((format!("{}:{}", member.host, member.port), member.directory_id))
}

fn follower(cluster: &Cluster) -> anyhow::Result<&Node> {
    let active = cluster.active_controller()?.id;
    cluster.controllers().find(|one| one.id != active).context("a follower")
}

/// Waits until `odradek quorum status` has these words.
fn wait_status(cluster: &Cluster, words: &str) -> anyhow::Result<()> {
    wait_for("the words in the status", LIMIT, || expect(cluster, "quorum status -o json", true, words).map(Some))
}

fn wait_logged(log: impl Fn() -> String, words: &str) -> anyhow::Result<()> {
    wait_for("the words in the log", LIMIT, || {
        let text = log();
        ensure!(text.contains(words), "`{words}` is not in:\n{text}");
        Ok(Some(()))
    })
}

/// Copies a controller's directory and file to another machine. Returns the address there, and a function that starts it.
fn copy_machine(
    cluster: &Cluster,
    node: &Node,
) -> anyhow::Result<(String, impl Fn() -> anyhow::Result<Process> + use<>)> {
    let machine = cluster.scratch("new-machine")?;
    disk::copy(&node.data(), &machine)?;
    let address = format!("127.0.0.1:{}", free_port());
    let config = fs::read_to_string(node.config())?.replace(&node.address, &address);
    let file = machine.join("server.properties");
    fs::write(&file, config.replace(&*node.dir.to_string_lossy(), &machine.to_string_lossy()))?;
    let start = move || {
        let mut command = program("odradek-controller");
        command.arg("--config").arg(&file);
        Process::start(command, &machine.join("log"))
    };
    Ok((address, start))
}

/// The copy wins unless the original has written an entry since.
#[test]
fn one_process_continues_when_a_copy_of_the_active_controller_starts_beside_it() {
    Spec::new(3, 1).run(|cluster| {
        fill(cluster, "before")?;
        let original = cluster.active_controller()?;
        original.pause()?;
        let (address, start) = copy_machine(cluster, original)?;
        original.resume()?;
        let _twin = start()?;
        fill(cluster, "meanwhile")?;
        let other = cluster.controllers().find(|one| one.id != original.id).context("another")?;
        wait_for("one of the two votes, and one is refused", LIMIT, || {
            let status = status_of_leader(cluster)?;
            let member = status.controllers.iter().find(|one| one.controller_id == original.id).context("a member")?;
            let mut both = vec![address.clone(), original.address.clone()];
            both.retain(|one| *one != format!("{}:{}", member.host, member.port));
            let is_refused = status.refused.iter().map(|one| &one.address).eq(&both);
            ensure!(member.voter && member.lag == 0 && is_refused, "{status:?}");
            Ok(Some(()))
        })?;
        other.kill()?;
        fill(cluster, "after")?;
        expect(cluster, "topic list", true, "meanwhile")
    });
}

#[test]
fn the_old_machine_of_a_moved_controller_takes_no_part() {
    Spec::new(3, 1).run(|cluster| {
        fill(cluster, "before")?;
        let old = follower(cluster)?;
        let (_, directory) = registration(cluster, old.id)?;
        ensure!(old.stop()?.success());
        let (address, start) = copy_machine(cluster, old)?;
        let mut moved = start()?;
        let registered = (address, directory);
        wait_for("the new address", LIMIT, || Ok((registration(cluster, old.id)? == registered).then_some(())))?;

        old.start()?;
        wait_status(cluster, &format!("the process at {} runs on an outdated copy", old.address))?;
        expect(cluster, "quorum status", true, &format!("{}  refused   {}", old.id, old.address))?;
        fill(cluster, "beside")?;
        // The old machine waits in vain for the place of the new one, and its own restart changes nothing.
        moved.kill();
        old.kill()?;
        old.start()?;
        wait_logged(|| old.log_text(), "Stop that process and delete the copy")?;
        ensure!(!old.log_text().contains("quorum recover"), "{}", old.log_text());
        let found = registration(cluster, old.id)?;
        ensure!(found == registered, "{found:?}");

        let _moved = start()?;
        wait_members(&registered.0, &VOTERS, &[])?;
        old.kill()?;
        cluster.controllers().find(|one| one.id != old.id).context("another")?.kill()?;
        fill(cluster, "after")?;
        expect(cluster, "topic list", true, "beside")
    });
}

#[test]
fn a_controller_that_is_put_back_elects_none_that_lags_and_catches_up() {
    Spec::new(3, 1).run(|cluster| {
        let [behind, restored, complete] = VOTERS.map(|id| cluster.node(&format!("controller-{}", id - 100)));
        let (_, former) = registration(cluster, restored.id)?;
        let copy = cluster.scratch("copy")?;
        ensure!(restored.stop()?.success());
        disk::copy(&restored.data(), &copy)?;
        restored.start()?;
        wait_members(&restored.address, &VOTERS, &[])?;
        fill(cluster, "before")?;
        behind.stop()?;
        fill(cluster, "committed")?;
        restored.kill()?;
        complete.kill()?;
        fs::remove_dir_all(restored.data())?;
        fs::rename(copy.join("data"), restored.data())?;
        // These two would be a majority without the topic.
        behind.start()?;
        restored.start()?;
        wait_logged(|| restored.log_text(), "start a majority of the other controllers")?;
        let leader = quorum_status(&behind.address)?.leader_id;
        ensure!(leader < 0, "controller {leader} is active");

        complete.start()?;
        wait_for("a new directory id", LIMIT, || Ok((registration(cluster, restored.id)?.1 != former).then_some(())))?;
        for node in [complete, behind, restored] {
            wait_members(&node.address, &VOTERS, &[])?;
        }
        complete.kill()?;
        fill(cluster, "after")?;
        expect(cluster, "topic list", true, "committed")
    });
}

#[test]
fn an_address_at_which_the_controller_does_not_answer_is_not_registered() {
    Spec::new(3, 1).run(|cluster| {
        // It accepts connections and never answers, as behind a firewall.
        let silent = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0")).into_iter().collect::<Result<Vec<_>, _>>()?;
        for (node, silent) in cluster.controllers().zip(&silent) {
            let wrong = silent.local_addr()?.to_string();
            ensure!(node.stop()?.success());
            let own = |address: &str| format!("@{address}");
            fs::write(node.config(), fs::read_to_string(node.config())?.replace(&own(&node.address), &own(&wrong)))?;
            node.start()?;
            wait_status(cluster, &format!("Controller {} is not at {wrong}", node.id))?;
        }
        let first = cluster.node("controller-1");
        wait_logged(|| first.log_text(), "Correct its advertised.listeners")?;
        for node in cluster.controllers() {
            let (address, _) = registration(cluster, node.id)?;
            ensure!(address == node.address || node.id == cluster.active_controller()?.id, "{address}");
        }
        cluster.active_controller()?.kill()?;
        fill(cluster, "after")
    });
}
