//! `odradek quorum recover`, on a survivor whose log lacks the last changes.

use std::fs;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, format_storage};
use odradek_tests::{Cluster, Spec, ensure_eq};

use super::{LIMIT, expect, fill, wait_members};
use crate::values;

pub fn recover(cluster: &Cluster, node: &Node, flags: &str, succeeds: bool, words: &str) -> anyhow::Result<()> {
    expect(cluster, &format!("quorum recover --config {}{flags}", node.config().display()), succeeds, words)
}

pub fn broker_configs(cluster: &Cluster) -> String {
    cluster.brokers().map(|broker| format!(" --broker-config {}", broker.config().display())).collect()
}

pub fn count(cluster: &Cluster, topic: &str) -> anyhow::Result<usize> {
    Ok(cluster.client().read_all(topic, 0, 0)?.len())
}

#[test]
fn running_brokers_fill_in_the_missing_changes_and_the_old_majority_cannot_return() {
    Spec::new(3, 2).run(|cluster| {
        let [survivor, second, third] = ["controller-1", "controller-2", "controller-3"].map(|name| cluster.node(name));
        fill(cluster, "known")?;
        recover(cluster, survivor, "", false, "is in use by another process")?;
        recover(cluster, cluster.broker(1), "", false, "is not the file of a controller")?;
        ensure!(survivor.stop()?.success());
        fill(cluster, "missed")?;
        recover(cluster, survivor, " --execute", false, "the quorum works")?;
        second.kill()?;
        recover(cluster, survivor, " --execute", false, "")?;
        third.kill()?;

        recover(cluster, survivor, "", true, "Nothing is changed yet")?;
        recover(cluster, survivor, " --execute", true, "May be missing: only changes that no broker has seen")?;
        survivor.start()?;
        fill(cluster, "after")?;
        for topic in ["known", "missed"] {
            cluster.client().produce(topic, 0, &values("later", 1, 20))?;
            ensure_eq!(count(cluster, topic)?, 11, "{topic}");
        }
        ensure!(cluster.brokers().all(Node::is_running), "no broker has to restart");

        second.start()?;
        third.start()?;
        for node in [second, third] {
            ensure!(!node.wait_exit(LIMIT)?.success());
            ensure!(node.log_text().contains("has replaced the quorum of this controller"), "{}", node.log_text());
        }
        for node in [second, third] {
            fs::remove_dir_all(node.data())?;
            format_storage(&cluster.cluster_id, &node.config())?;
            node.start()?;
            expect(cluster, &format!("quorum add {}", node.id), true, "votes")?;
        }
        wait_members(&third.address, &[101, 102, 103], &[])?;
        survivor.kill()?;
        fill(cluster, "without-the-survivor")?;
        ensure_eq!(count(cluster, "after")?, 10);
        Ok(())
    });
}

#[test]
fn after_a_loss_of_power_the_longest_log_leads_and_missing_topics_return_from_the_disks() {
    Spec::new(3, 2).run(|cluster| {
        let survivor = cluster.node("controller-1");
        fill(cluster, "known")?;
        cluster.client().wait_isr("known", 0, &[1, 2])?;
        ensure!(survivor.stop()?.success());
        // The survivor takes broker 1 for the leader, which lacks these records.
        ensure!(cluster.broker(1).stop()?.success());
        cluster.client().produce("known", 0, &values("later", 5, 20))?;
        cluster.client().create_topic(&NewTopic::assigned("missed", &[&[2]]))?;
        cluster.client().produce("missed", 0, &values("missed", 5, 20))?;
        cluster.nodes().iter().filter(|node| node.is_running()).try_for_each(Node::kill)?;

        recover(cluster, survivor, "", true, "May be missing: all changes of topics")?;
        remove_images(cluster)?;
        recover(cluster, survivor, &(broker_configs(cluster) + " --execute"), true, "on the brokers' disks: missed.")?;
        survivor.start()?;
        cluster.brokers().try_for_each(Node::start)?;
        cluster.wait_served()?;
        cluster.client().wait_isr("known", 0, &[1, 2])?;
        ensure_eq!(count(cluster, "known")?, 15);
        ensure_eq!(count(cluster, "missed")?, 5);
        Ok(())
    });
}

/// Leaves the log directories as version 0.2.0 has them.
fn remove_images(cluster: &Cluster) -> anyhow::Result<()> {
    for path in cluster.brokers().map(|broker| broker.data().join("metadata.image")).filter(|path| path.exists()) {
        fs::remove_file(path)?;
    }
    Ok(())
}

#[test]
fn the_disks_correct_a_missed_reassignment_a_topic_made_again_and_a_restoration() {
    Spec::new(3, 2).run(|cluster| {
        let survivor = cluster.node("controller-1");
        for topic in ["moved", "again", "restored"] {
            cluster.client().create_topic(&NewTopic::assigned(topic, &[&[1]]))?;
            cluster.client().produce(topic, 0, &values(topic, 3, 20))?;
        }
        expect(cluster, "topic delete restored", true, "")?;
        expect(cluster, &format!("topic list --deleted --admin {}", survivor.address), true, "restored")?;
        ensure!(survivor.stop()?.success());
        let plan = cluster.scratch("plan")?.join("plan.json");
        fs::write(&plan, r#"{"version":1,"partitions":[{"topic":"moved","partition":0,"replicas":[2]}]}"#)?;
        expect(cluster, &format!("reassign run --plan {}", plan.display()), true, "")?;
        expect(cluster, "topic delete again", true, "")?;
        cluster.client().create_topic(&NewTopic::assigned("again", &[&[1]]))?;
        cluster.client().produce("again", 0, &values("second", 5, 20))?;
        expect(cluster, "topic undelete restored", true, "")?;
        cluster.client().produce("restored", 0, &values("later", 4, 20))?;
        cluster.nodes().iter().filter(|node| node.is_running()).try_for_each(Node::kill)?;

        remove_images(cluster)?;
        let flags = broker_configs(cluster);
        recover(cluster, survivor, &flags, true, "Moved to other brokers, according to their disks: moved.")?;
        recover(cluster, survivor, &flags, true, "Recreated, according to the disks: again.")?;
        recover(
            cluster,
            survivor,
            &(flags + " --execute"),
            true,
            "Restored after a deletion, according to the disks: restored.",
        )?;
        survivor.start()?;
        cluster.brokers().try_for_each(Node::start)?;
        assert_eq!([count(cluster, "moved")?, count(cluster, "again")?, count(cluster, "restored")?], [3, 5, 7]);
        Ok(())
    });
}
