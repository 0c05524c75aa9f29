//! Controllers that join, leave, move, stop, lose their disk, or have a slow one.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::cluster::{Node, format_storage, free_port, random_uuid};
use odradek_tests::real::quorum_status;
use odradek_tests::slow_disk::SlowDisk;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

use super::{AddedController, LIMIT, VOTERS, expect, fill, wait_members};

fn directory_of(cluster: &Cluster, id: i32) -> anyhow::Result<String> {
    let status = quorum_status(&cluster.active_controller()?.address)?;
    Ok(status.controllers.into_iter().find(|one| one.controller_id == id).context("a member")?.directory_id)
}

/// Gives a controller another port, in its own file only. The second controller's list of voters stays as it is.
fn move_away(node: &Node) -> anyhow::Result<String> {
    let address = format!("127.0.0.1:{}", free_port());
    let before = if node.id == 102 { "://" } else { "" };
    let old = format!("{before}{}", node.address);
    let new = format!("{before}{address}");
    fs::write(node.config(), fs::read_to_string(node.config())?.replace(&old, &new))?;
    Ok(address)
}

#[test]
fn all_controllers_are_replaced_while_the_brokers_serve() {
    Spec::new(1, 2).run(|cluster| {
        fill(cluster, "before")?;
        let first = cluster.node("controller-1");
        expect(cluster, "quorum remove 101", false, "is the only voter")?;
        expect(cluster, "quorum add 102 --timeout 2s", false, "Controller 102 has not contacted the quorum")?;
        expect(cluster, "quorum remove 102", false, "is not currently registered")?;
        let added = [102, 103, 104].map(|id| AddedController::new(cluster, id));
        let [second, third, fourth] = added.map(|one| one.expect("a directory"));
        let mut processes = vec![second.join(cluster, &first.address, "")?];
        expect(cluster, "quorum add 102 --dry-run", true, "can be added; the voters would be 101,102")?;
        wait_members(&first.address, &[101], &[102])?;
        expect(cluster, "quorum add 102", true, "2 voters tolerate no more failures than 1")?;
        expect(cluster, "quorum add 102", true, "already votes")?;
        // A follower names the leader.
        processes.push(third.join(cluster, &second.address, "controller.quorum.auto.join.enable=true")?);
        wait_members(&third.address, &[101, 102, 103], &[])?;

        processes[1].kill();
        expect(cluster, "quorum remove 102", false, "would lose the quorum's majority")?;
        processes[1] = third.start()?;
        processes.push(fourth.join(cluster, &first.address, "")?);
        expect(cluster, "quorum add 104", true, "the voters are 101,102,103,104")?;
        expect(cluster, "quorum remove 101", true, "still runs as an observer")?;
        ensure!(first.stop()?.success());
        expect(cluster, "quorum remove 101", true, "is removed; the voters are 102,103,104")?;
        wait_members(&fourth.address, &[102, 103, 104], &[])?;

        // No file of a broker names a controller that runs.
        let active = quorum_status(&fourth.address)?.leader_id;
        processes[usize::try_from(active - 102)?].kill();
        fill(cluster, "after")?;
        ensure_eq!(cluster.client().read_all("before", 0, 0)?.len(), 10);
        Ok(())
    });
}

#[test]
fn a_quorum_forms_from_the_flags_of_its_format() {
    Spec::new(1, 0).run_prepared(odradek_tests::Cluster::format, |cluster| {
        let [one, two] = [1, 2].map(|id| AddedController::new(cluster, id).expect("a directory"));
        let servers = format!("controller.quorum.bootstrap.servers={},{}", one.address, two.address);
        let directories = [random_uuid()?, random_uuid()?];
        let list = format!("1@{}:{},2@{}:{}", one.address, directories[0], two.address, directories[1]);
        let without_own = format!("2@{}:{}", two.address, directories[1]);
        for (lines, flags, words) in [
            (servers.clone(), &[][..], "it needs --standalone"),
            (servers.clone(), &["--initial-controllers", "1@h:1"], "is not ID@HOST:PORT:DIRECTORY_ID"),
            (servers.clone(), &["--initial-controllers", &without_own], "the list lacks controller 1"),
            (servers.clone(), &["--standalone", "--no-initial-controllers"], "cannot be used with"),
            (format!("controller.quorum.voters=1@{}", one.address), &["--no-initial-controllers"], "no quorum to join"),
            (
                format!("controller.quorum.voters=1@{}", one.address),
                &["--standalone"],
                "contradict controller.quorum.voters",
            ),
        ] {
            let refused = one.format(cluster, &lines, flags)?;
            ensure!(!refused.status.success() && refused.output.contains(words), "{flags:?}: {}", refused.output);
        }
        let mut processes = Vec::new();
        for controller in [&one, &two] {
            ensure!(controller.format(cluster, &servers, &["--initial-controllers", &list])?.status.success());
            processes.push(controller.start()?);
        }
        wait_members(&two.address, &[1, 2], &[])?;
        let registered = quorum_status(&two.address)?.controllers.into_iter().map(|one| one.directory_id);
        ensure!(registered.eq(directories.clone()));

        // The same flag for a later controller forms no second quorum.
        let three = AddedController::new(cluster, 3)?;
        let alone = AddedController::new(cluster, 4)?;
        ensure!(three.format(cluster, &servers, &["--standalone"])?.status.success());
        processes.push(three.start()?);
        wait_members(&three.address, &[1, 2], &[3])?;
        let own = format!("controller.quorum.bootstrap.servers={}", alone.address);
        ensure!(alone.format(cluster, &own, &["--standalone"])?.status.success());
        processes.push(alone.start()?);
        wait_members(&alone.address, &[4], &[])?;

        // A replaced disk that is formatted as at first does not pass for the lost one.
        Cli::admin(&one.address).ok("quorum add 3")?;
        processes[1].kill();
        fs::remove_dir_all(two.dir.join("data"))?;
        ensure!(two.format(cluster, &servers, &["--initial-controllers", &list])?.status.success());
        processes[1] = two.start()?;
        wait_for("a new directory id", LIMIT, || {
            let second = quorum_status(&one.address)?.controllers.into_iter().find(|one| one.controller_id == 2);
            Ok(second.filter(|second| second.voter && second.directory_id != directories[1]).map(drop))
        })
    });
}

#[test]
fn a_new_disk_counts_only_after_it_has_caught_up() {
    Spec::new(3, 1).run(|cluster| {
        let [behind, lost, complete] = ["controller-1", "controller-2", "controller-3"].map(|name| cluster.node(name));
        let former = directory_of(cluster, lost.id)?;
        behind.stop()?;
        fill(cluster, "committed")?;
        lost.kill()?;
        complete.kill()?;
        fs::remove_dir_all(lost.data())?;
        format_storage(&cluster.cluster_id, &lost.config())?;
        // These two would be a majority without the topic.
        behind.start()?;
        lost.start()?;
        wait_for("the new disk waits", LIMIT, || {
            Ok(lost.log_text().contains("has not joined its quorum").then_some(()))
        })?;
        ensure!(quorum_status(&behind.address)?.leader_id < 0);
        // The controller that knows no members leaves the answer to the next one.
        let status = Cli::admin(&format!("{},{}", lost.address, behind.address)).run("quorum status")?;
        ensure!(status.out.contains(&behind.address), "{status}");
        // The new disk answers, but not as the voter.
        let is_unreachable = |line: &str| line.contains(&lost.address) && line.contains("unreachable");
        ensure!(status.out.lines().any(is_unreachable), "{status}");

        complete.start()?;
        wait_for("the new directory", LIMIT, || Ok((directory_of(cluster, lost.id)? != former).then_some(())))?;
        // The new disk passes through the old memberships.
        for node in [complete, behind, lost] {
            wait_members(&node.address, &[101, 102, 103], &[])?;
        }
        complete.kill()?;
        fill(cluster, "after")?;
        expect(cluster, "topic list", true, "committed")
    });
}

#[test]
fn controllers_are_found_at_their_new_addresses() {
    Spec::new(3, 1).run(|cluster| {
        fill(cluster, "before")?;
        let mut addresses = Vec::new();
        for node in cluster.controllers() {
            let noted =
                || Ok(fs::read_to_string(node.data().join("quorum.properties"))?.contains("listener=").then_some(()));
            wait_for("the controller has noted its listener", LIMIT, noted)?;
            ensure!(node.stop()?.success());
            let address = move_away(node)?;
            node.start()?;
            wait_for("the quorum reaches the new address", LIMIT, || {
                let status = quorum_status(&address)?;
                let own = status.controllers.iter().find(|one| one.controller_id == node.id).context("a member")?;
                Ok((status.leader_id >= 0 && format!("{}:{}", own.host, own.port) == address).then_some(()))
            })?;
            fill(cluster, &node.name)?;
            addresses.push(address);
        }
        expect(cluster, &format!("quorum move 101 --to {}", addresses[1]), false, "Controller 102 answers there")?;
        let by_name = addresses[0].replace("127.0.0.1", "localhost");
        expect(cluster, &format!("quorum move 101 --to {by_name}"), true, "is registered at localhost")?;
        // Each file names two addresses that nobody has any more.
        for node in cluster.controllers() {
            node.kill()?;
        }
        cluster.controllers().try_for_each(Node::start)?;
        fill(cluster, "after")
    });
}

#[test]
fn brokers_follow_the_only_controller_to_an_address_that_was_registered_before() {
    Spec::new(1, 1).run(|cluster| {
        let node = cluster.node("controller-1");
        let address = move_away(node)?;
        expect(cluster, &format!("quorum move 101 --to {address}"), true, "is registered at")?;
        fill(cluster, "before")?;
        ensure!(node.stop()?.success());
        node.start()?;
        fill(cluster, "after")
    });
}

#[test]
fn a_wrong_address_in_one_file_is_named_and_misleads_no_command() {
    Spec::new(3, 1).run(|cluster| {
        let active = cluster.active_controller()?;
        let node = cluster.controllers().find(|node| node.id != active.id).context("a follower")?;
        ensure!(node.stop()?.success());
        let wrong = format!("127.0.0.1:{}", free_port());
        fs::write(node.config(), fs::read_to_string(node.config())?.replace(&active.address, &wrong))?;
        node.start()?;
        wait_for("the follower names the active controller", LIMIT, || {
            Ok((quorum_status(&node.address)?.leader_id == active.id).then_some(()))
        })?;

        let cli = Cli::admin(&node.address);
        cli.ok("topic create orders")?;
        let endpoints = cli.json("quorum status")?.to_string();
        ensure!(endpoints.contains(&active.address) && !endpoints.contains(&wrong), "{endpoints}");
        let words = format!("has {0}@{wrong}, but controller {0} answers only at {1}", active.id, active.address);
        wait_for("the cause", LIMIT, || cluster.broker_cli().says("status", 1, &words).map(Some))
    });
}

#[test]
fn a_controller_that_a_wrong_address_keeps_from_joining_is_named() {
    Spec::new(1, 1).run(|cluster| {
        let first = cluster.node("controller-1");
        let added = AddedController::new(cluster, 102)?;
        let voters = format!("{VOTERS}{}", cluster.voters());
        let longer = format!("{voters},102@{}", added.address);
        ensure!(first.stop()?.success());
        fs::write(first.config(), fs::read_to_string(first.config())?.replace(&voters, &longer))?;
        first.start()?;
        let wrong = format!("127.0.0.1:{}", free_port());
        ensure!(added.format(cluster, &longer.replace(&first.address, &wrong), &[])?.status.success());
        let _process = added.start()?;

        let words = format!("has no answer from 101@{wrong} in its controller.quorum.voters");
        wait_for("the cause", LIMIT, || cluster.broker_cli().says("status", 1, &words).map(Some))?;
        Cli::admin(&added.address).says("quorum status --timeout 2s", 3, &words)?;
        expect(cluster, "quorum add 102 --timeout 2s", false, "check the other controllers' addresses in its file")
    });
}

#[test]
fn a_clean_stop_hands_over_without_an_error() {
    Spec::new(3, 1).run(|cluster| {
        let active = cluster.active_controller()?;
        fill(cluster, "before")?;
        ensure!(active.stop()?.success());
        ensure!(active.log_text().contains("transferred leadership"), "{}", active.log_text());
        fill(cluster, "after")?;
        for node in cluster.controllers() {
            ensure!(!node.log_text().contains("ERROR"), "{}", node.log_text());
        }
        Ok(())
    });
}

#[test]
fn metadata_changes_while_two_of_three_disks_are_slow() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(disk) = SlowDisk::build(dir.path()).expect("compiled") else { return };
    let spec = Spec::new(3, 1).set("odradek.quorum.log.store", "segments");
    spec.run(|cluster| {
        let slow = cluster.scratch("slow")?;
        for node in cluster.controllers().skip(1) {
            ensure!(node.stop()?.success());
            fs::rename(node.data(), slow.join(&node.name))?;
            let line = format!("metadata.log.dir={}\n", slow.join(&node.name).display());
            fs::write(node.config(), fs::read_to_string(node.config())? + &line)?;
            node.set_environment(disk.environment());
            node.start()?;
            wait_members(&node.address, &[101, 102, 103], &[])?;
        }
        let epoch = || anyhow::Ok(quorum_status(&cluster.active_controller()?.address)?.leader_epoch);
        let before = epoch()?;
        // An append is a write and a sync.
        disk.slow(&slow, Duration::from_millis(300))?;
        for topic in ["a", "b", "c"] {
            fill(cluster, topic)?;
        }
        disk.recover()?;
        ensure_eq!(epoch()?, before, "a slow disk is no reason for an election");
        Ok(())
    });
}
