//! Controllers with another history than the brokers: put back from a copy, formatted, lost, or overtaken by the old majority.

use std::fs;
use std::os::unix::fs::FileExt;

use anyhow::ensure;
use odradek_tests::Cli;
use odradek_tests::cli::odradek;
use odradek_tests::cluster::{Node, format_storage};
use odradek_tests::console::Console;
use odradek_tests::disk::copy;
use odradek_tests::process::run;
use odradek_tests::verdicts::{self, DataVerdict};
use odradek_tests::{Cluster, Spec, wait_for};

use super::recovery::{broker_configs, count, recover};
use super::{LIMIT, expect, fill, wait_members};
use crate::console::outages;
use crate::remote::tiering::files;
use crate::values;

const REMEDY: &str = "odradek quorum recover";

/// Copies the only controller's directory, writes the topic `newer`, and starts the controller from the copy.
fn put_back(cluster: &Cluster) -> anyhow::Result<&Node> {
    let controller = cluster.node("controller-1");
    let old = controller.dir.join("copy");
    fill(cluster, "known")?;
    controller.kill()?;
    copy(&controller.data(), &old)?;
    controller.start()?;
    fill_configured(cluster, "newer")?;
    controller.kill()?;
    fs::remove_dir_all(controller.data())?;
    copy(&old, &controller.data())?;
    controller.start()?;
    Ok(controller)
}

/// A topic with a config, which no partition's directory shows. Returns when every broker has the config on its disk.
fn fill_configured(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    fill(cluster, topic)?;
    expect(cluster, &format!("config set topic/{topic} retention.bytes=123456789"), true, "")?;
    wait_for("every broker stores the config", LIMIT, || {
        let has_config = |broker: &Node| {
            let bytes = fs::read(broker.data().join("metadata.image")).unwrap_or_default();
            bytes.windows(9).any(|window| window == b"123456789")
        };
        Ok(cluster.brokers().all(has_config).then_some(()))
    })
}

fn check_whole(cluster: &Cluster, topic: &str, records: usize) -> anyhow::Result<()> {
    cluster.wait_served()?;
    fill(cluster, "afterwards")?;
    assert_eq!(count(cluster, topic)?, records);
    expect(cluster, &format!("config get topic/{topic}"), true, "123456789")?;
    wait_for("the cluster is healthy", LIMIT, || expect(cluster, "status", true, "all data is safe").map(Some))
}

fn wait_logged(node: &Node, words: &[&str]) -> anyhow::Result<()> {
    wait_for(&format!("{} logs {words:?}", node.name), LIMIT, || {
        Ok(node.log_text().lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(()))
    })
}

#[test]
fn brokers_serve_on_beside_a_controller_that_was_put_back_until_it_is_recovered() {
    Spec::new(1, 2).run(|cluster| {
        let controller = put_back(cluster)?;
        wait_for("the status names the remedy", LIMIT, || expect(cluster, "status", false, REMEDY).map(Some))?;
        expect(cluster, "status", false, "the state of the data is unknown")?;
        cluster.brokers().try_for_each(|broker| wait_logged(broker, &["metadata.other_history", REMEDY]))?;
        wait_logged(controller, &["broker.other_history", REMEDY])?;
        expect(cluster, "topic create refused --timeout 2s", false, "odradek quorum status")?;
        expect(cluster, "quorum status", false, REMEDY)?;
        let console = Console::start(cluster, &["--interval", "500ms"])?;
        verdicts::hasten_alarms(&console)?;
        outages::check(cluster, &console, DataVerdict::Unknown, "quorum")?;
        ["/", "/cluster", "/alarms"].iter().try_for_each(|path| console.wait_for(path, REMEDY).map(drop))?;
        verdicts::photograph(&console, "other-history", &["/", "/cluster", "/alarms"])?;

        // The controller's log overtakes the brokers' offset.
        for number in 0..30 {
            Cli::admin(&controller.address)
                .ok(&format!("config set topic/known retention.bytes={}", 1_000_000 + number))?;
        }
        cluster.client().produce("newer", 0, &values("meanwhile", 1, 20))?;

        recover(cluster, controller, " --execute", false, "is in use by another process")?;
        controller.kill()?;
        recover(cluster, controller, " --execute", true, "it has diverged from the brokers'")?;
        controller.start()?;
        check_whole(cluster, "newer", 11)?;
        ensure!(cluster.brokers().all(Node::is_running), "no broker has to restart");
        Ok(())
    });
}

#[test]
fn a_broker_that_starts_does_not_join_a_controller_that_was_put_back() {
    Spec::new(1, 2).run(|cluster| {
        let controller = put_back(cluster)?;
        cluster.brokers().try_for_each(Node::kill)?;
        cluster.broker(1).start()?;
        wait_logged(cluster.broker(1), &["metadata.other_history", REMEDY])?;
        let status = Cli::admin(&controller.address).run("status")?.text();
        ensure!(status.contains("metadata that the controllers lack") && status.contains(REMEDY), "{status}");

        // A recovery without the brokers' metadata must not make them give it up.
        cluster.broker(1).kill()?;
        controller.kill()?;
        recover(cluster, controller, " --execute", true, "a broker with newer metadata will not join")?;
        controller.start()?;
        cluster.broker(2).start()?;
        wait_logged(cluster.broker(2), &["metadata.other_history", REMEDY])?;

        controller.kill()?;
        recover(cluster, controller, &(broker_configs(cluster) + " --execute"), true, "stopped: 1,2")?;
        controller.start()?;
        cluster.broker(1).start()?;
        check_whole(cluster, "newer", 10)
    });
}

/// Broker 2 takes two records. Broker 1 takes `forked` others in the same leader epoch, beside a controller that was put back.
/// In the end the controller is recovered, and only broker 2 runs.
fn fork_and_recover(cluster: &Cluster, forked: usize) -> anyhow::Result<()> {
    let controller = cluster.node("controller-1");
    let old = controller.dir.join("copy");
    fill(cluster, "orders")?;
    [3, 2, 1].iter().try_for_each(|id| cluster.broker(*id).stop().map(drop))?;
    controller.stop()?;
    copy(&controller.data(), &old)?;
    let mut epochs = Vec::new();
    for (id, name, records) in [(2, "first", 2), (1, "second", forked)] {
        controller.start()?;
        cluster.broker(id).start()?;
        let mut client = cluster.client();
        epochs.push(client.wait_isr("orders", 0, &[id])?.leader_epoch);
        values(name, records, 20).chunks(1).try_for_each(|one| client.produce("orders", 0, one).map(drop))?;
        cluster.broker(id).stop()?;
        controller.stop()?;
        fs::remove_dir_all(controller.data())?;
        copy(&old, &controller.data())?;
    }
    assert_eq!(epochs[0], epochs[1]);
    recover(cluster, controller, &(broker_configs(cluster) + " --execute"), true, "stopped: 1,2,3")?;
    controller.start()?;
    cluster.broker(2).start()?;
    cluster.client().wait_isr("orders", 0, &[2])?;
    Ok(())
}

fn check_fork_is_set_aside(cluster: &Cluster, forked: usize) -> anyhow::Result<()> {
    cluster.client().wait_isr("orders", 0, &[1, 2, 3])?;
    let log = |id| fs::read(cluster.broker(id).data().join("orders-0/00000000000000000000.log"));
    ensure!(log(1)? == log(2)? && log(2)? == log(3)?, "the replicas differ");
    assert_eq!(String::from_utf8_lossy(&log(1)?).matches("first").count(), 2);
    let kept = files(&cluster.broker(1).data(), "log")?.into_iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
    assert_eq!(String::from_utf8_lossy(&kept.concat()).matches("second").count(), forked, "the cut records are kept");
    Ok(())
}

#[test]
fn replicas_agree_after_two_histories_have_used_one_leader_epoch() {
    for forked in [1, 3] {
        Spec::new(1, 3).set("unclean.leader.election.enable", true).set("min.insync.replicas", 1).run(|cluster| {
            fork_and_recover(cluster, forked)?;
            [1, 3].iter().try_for_each(|id| cluster.broker(*id).start())?;
            check_fork_is_set_aside(cluster, forked)
        });
    }
}

#[test]
fn a_follower_finds_its_fork_when_its_permission_comes_late() {
    // Only the leader applies ACLs to the nodes.
    let spec = Spec::new(1, 3)
        .set("min.insync.replicas", 1)
        .set("unclean.leader.election.enable", true)
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("allow.everyone.if.no.acl.found", true)
        .set("super.users", "User:ANONYMOUS")
        .set_broker(2, "super.users", "User:admin");
    spec.run(|cluster| {
        let leader = Cli::bootstrap(cluster.broker(2).advertised());
        fork_and_recover(cluster, 1)?;
        leader.ok("acl grant ANONYMOUS --cluster --operation alter")?;
        wait_for("the leader has the ACL", LIMIT, || Ok(leader.ok("acl list")?.contains("ANONYMOUS").then_some(())))?;
        [1, 3].iter().try_for_each(|id| cluster.broker(*id).start())?;
        wait_logged(cluster.broker(1), &["leader.refused", "CLUSTER_AUTHORIZATION_FAILED"])?;
        leader.ok("acl grant ANONYMOUS --cluster --operation cluster-action")?;
        check_fork_is_set_aside(cluster, 1)
    });
}

#[test]
fn a_damaged_batch_of_the_leader_is_not_taken_for_another_history() {
    Spec::new(1, 2).run(|cluster| {
        let controller = cluster.node("controller-1");
        fill(cluster, "orders")?;
        let segment = cluster.broker(1).data().join("orders-0/00000000000000000000.log");
        let segment = fs::File::options().write(true).open(segment)?;
        // The checksum, and a part of the first timestamp.
        [17, 31].into_iter().try_for_each(|position| segment.write_all_at(&[0; 4], position))?;
        controller.kill()?;
        recover(cluster, controller, " --execute", true, "running: 1,2")?;
        controller.start()?;
        fill(cluster, "afterwards")?;
        cluster.client().produce("orders", 0, &values("later", 1, 20))?;
        cluster.broker(1).stop()?;
        assert_eq!(count(cluster, "orders")?, 11);
        Ok(())
    });
}

#[test]
fn running_brokers_replace_the_lost_disk_of_the_only_controller() {
    let spec = Spec::new(1, 2).set("offsets.topic.replication.factor", 2).set("offsets.topic.num.partitions", 2);
    spec.run(|cluster| {
        let controller = cluster.node("controller-1");
        fill_configured(cluster, "orders")?;
        expect(cluster, "group reset-offsets billing --topic orders --to-offset 7 --execute", true, "")?;
        controller.kill()?;
        fs::remove_dir_all(controller.data())?;
        format_storage(&cluster.cluster_id, &controller.config())?;
        controller.start()?;
        wait_for("the status names the remedy", LIMIT, || expect(cluster, "status", false, REMEDY).map(Some))?;

        controller.kill()?;
        fs::remove_dir_all(controller.data())?;
        let mut without_brokers = odradek("quorum recover --execute --config");
        without_brokers.arg(controller.config());
        let refusal = run(without_brokers, LIMIT)?.output;
        ensure!(refusal.contains("Name a running broker with -b"), "{refusal}");
        recover(cluster, controller, "", true, "is empty")?;
        ensure!(!controller.data().exists(), "a preview formats nothing");
        recover(cluster, controller, " --execute", true, "only changes that no broker has seen")?;
        controller.start()?;
        check_whole(cluster, "orders", 10)?;
        ensure!(cluster.brokers().all(Node::is_running), "no broker has to restart");
        let unread = cluster.broker_cli().run("consume orders --group billing --exit-at-end")?.text();
        assert_eq!(unread.lines().count(), 3, "{unread}");
        Ok(())
    });
}

#[test]
fn the_file_of_one_stopped_broker_replaces_the_lost_disk_of_the_only_controller() {
    Spec::new(1, 2).run(|cluster| {
        let controller = cluster.node("controller-1");
        fill(cluster, "deleted")?;
        expect(cluster, "topic delete deleted", true, "")?;
        fill_configured(cluster, "orders")?;
        cluster.kill_all()?;
        fs::remove_dir_all(controller.data())?;
        let file = |name| format!(" --broker-metadata {} --execute", cluster.broker(2).data().join(name).display());
        recover(cluster, controller, &file("missing"), false, "does not exist")?;
        recover(cluster, controller, &file("meta.properties"), false, "no metadata snapshot")?;
        recover(cluster, controller, &file("metadata.image"), true, "metadata.image")?;
        cluster.start_all()?;
        check_whole(cluster, "orders", 10)?;
        expect(cluster, "topic undelete deleted", true, "is restored")?;
        assert_eq!(count(cluster, "deleted")?, 10);
        Ok(())
    });
}

/// Recovers the first controller without starting it. The two others return, and write the topic `newer`.
fn recover_beside_the_majority(cluster: &Cluster) -> anyhow::Result<[&Node; 3]> {
    let [survivor, second, third] = ["controller-1", "controller-2", "controller-3"].map(|name| cluster.node(name));
    fill(cluster, "known")?;
    cluster.controllers().try_for_each(Node::kill)?;
    recover(cluster, survivor, " --execute", true, "the only voter now")?;
    second.start()?;
    third.start()?;
    fill_configured(cluster, "newer")?;
    Ok([survivor, second, third])
}

#[test]
fn a_recovery_leaves_a_majority_alone_that_has_returned_before_the_survivor_starts() {
    Spec::new(3, 2).run(|cluster| {
        let [survivor, second, third] = recover_beside_the_majority(cluster)?;
        survivor.start()?;
        ensure!(!survivor.wait_exit(LIMIT)?.success());
        wait_logged(survivor, &["has returned (controllers 102,103)"])?;
        ensure!(second.is_running() && third.is_running(), "the old majority goes on");

        fs::remove_dir_all(survivor.data())?;
        format_storage(&cluster.cluster_id, &survivor.config())?;
        survivor.start()?;
        wait_members(&survivor.address, &[101, 102, 103], &[])?;
        check_whole(cluster, "newer", 10)
    });
}

#[test]
fn brokers_that_went_on_with_the_old_majority_refuse_the_recovered_quorum() {
    Spec::new(3, 2).run(|cluster| {
        let [survivor, second, third] = recover_beside_the_majority(cluster)?;
        second.kill()?;
        third.kill()?;
        survivor.start()?;
        wait_for("the status names the remedy", LIMIT, || expect(cluster, "status", false, REMEDY).map(Some))?;
        assert_eq!(count(cluster, "newer")?, 10);

        survivor.kill()?;
        recover(cluster, survivor, " --execute", true, "it has diverged from the brokers'")?;
        survivor.start()?;
        check_whole(cluster, "newer", 10)
    });
}
