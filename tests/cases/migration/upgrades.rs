//! Clusters with nodes of a release and of the present version: the way up, the way back, and the upgrade of features.

mod features;
mod load;
mod mixed;
mod refusals;
mod remedies;
mod replicas;
mod too_old;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, bin_dir, format_storage_by, released_bin_dir};
use odradek_tests::{Cluster, Spec, real, wait_for};

use self::load::UpgradeLoad;
use crate::administration::guide::follow_with;
use crate::protocol::transactions::LIMIT;

/// Restarts a node with other programs, and waits until it has caught up and every client has got further.
fn replace(cluster: &Cluster, load: &UpgradeLoad, node: &Node, programs: &Path) -> anyhow::Result<()> {
    let status = node.stop()?;
    ensure!(status.success(), "{} ended with {status}", node.name);
    node.set_bin(programs);
    node.start()?;
    // A change of the metadata that every node must read.
    let topic = format!("after-{}-{}", node.name, node.pid().context("it runs")?);
    cluster.wait_served()?;
    cluster.client().create_topic(&NewTopic::new(&topic, 1, 3).config("retention.ms", -1))?;
    wait_for("all replicas and controllers to be in sync", LIMIT, || {
        let metadata = cluster.client().metadata(None)?;
        let mut partitions = metadata.topics.values().flat_map(|topic| topic.partitions.values());
        ensure!(partitions.all(|partition| partition.isr.len() == 3), "a replica is behind");
        let quorum = real::quorum_status(&cluster.active_controller()?.address)?;
        ensure!(quorum.controllers.iter().all(|one| one.log_end_offset >= quorum.high_watermark), "{quorum:?}");
        Ok(Some(()))
    })?;
    load.await_progress().with_context(|| format!("after the restart of {}", node.name))
}

/// Runs `body` on a cluster that a release has formatted and started.
fn run_released(spec: Spec, released: &Path, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
    // Frequent snapshots, so that each version reads those of the other.
    let spec = spec.set("metadata.log.max.record.bytes.between.snapshots", 4_000);
    let spec = spec.set("offsets.topic.num.partitions", 3).set("transaction.state.log.num.partitions", 3);
    let prepare = |cluster: &Cluster| {
        cluster.nodes().iter().try_for_each(|node| {
            node.set_bin(released);
            format_storage_by(Some(released), &cluster.cluster_id, &node.config())
        })
    };
    spec.set("group.initial.rebalance.delay.ms", 0).run_prepared(prepare, body);
}

#[test]
fn a_cluster_of_the_last_release_goes_up_and_back_and_up_under_load() {
    let Some(released) = released_bin_dir() else { return };
    run_released(Spec::new(3, 3), &released, |cluster| {
        let directories = crate::migration::compat::later::directories(cluster)?;
        UpgradeLoad::during(cluster, |load| {
            let present = bin_dir();
            // Controllers first, in both directions: brokers of each version meet controllers of the other.
            for (round, programs) in [&present, &released, &present].into_iter().enumerate() {
                cluster.cli().ok(&format!("topic create kept-{round} --replication-factor 3"))?;
                cluster.cli().ok(&format!("topic delete kept-{round} --execute"))?;
                cluster.cli().ok(&format!("quota set --user user-{round} producer_byte_rate=1000000"))?;
                cluster.nodes().iter().try_for_each(|node| replace(cluster, load, node, programs))?;
                cluster.cli().says(&format!("topic undelete kept-{round}"), 0, "is restored")?;
                cluster.cli().says("quota list", 0, &format!("user-{round}"))?;
            }
            cluster.cli().ok("quorum features upgrade --execute")?;
            load.await_progress()
        })?;
        let after = crate::migration::compat::later::directories(cluster)?;
        ensure!(after == directories, "a controller was taken for a copy: {directories:?} became {after:?}");
        Ok(())
    });
}

#[test]
fn below_the_record_level_the_controllers_are_upgraded_first() {
    let Some(released) = released_bin_dir() else { return };
    let prepare = |cluster: &Cluster| {
        cluster.nodes().iter().for_each(|node| node.set_bin(&released));
        let top = cluster.broker(1).dir.parent().context("the cluster's directory")?;
        crate::migration::compat::unpack(
            &odradek_tests::cluster::repository().join("tests/compat/0.4.0/sled.tar.gz"),
            top,
        )
    };
    // The recorded cluster has ACLs, which these nodes do not enforce.
    let spec = Spec::new(3, 3).set("odradek.quorum.log.store", "sled").set("odradek.authorizer.required", false);
    spec.run_prepared(prepare, |cluster| {
        cluster.broker_cli().says("cluster roll --dry-run --command true", 1, "features upgrade` of release 0.6.0")?;
        let broker = cluster.broker(1);
        broker.stop()?;
        broker.set_bin(&bin_dir());
        broker.start()?;
        wait_for("the refusal", LIMIT, || {
            Ok((broker.log_text().contains("with release 0.6.0 again") && !broker.is_running()).then_some(()))
        })?;

        for controller in cluster.controllers() {
            controller.stop()?;
            controller.set_bin(&bin_dir());
            controller.start()?;
            cluster.active_controller()?;
        }
        broker.start()?;
        cluster.wait_served()?;
        // Brokers of the last release go on at the new level.
        cluster.client().create_topic(&NewTopic::new("t", 1, 3))?;
        cluster.cli().ok("topic delete t --execute")?;
        cluster.cli().says("topic undelete t", 0, "is restored")
    });
}

#[test]
fn the_guide_runs_as_printed() -> anyhow::Result<()> {
    follow_guide(&bin_dir())
}

#[test]
fn the_guide_runs_as_printed_from_the_last_release() -> anyhow::Result<()> {
    released_bin_dir().map_or(Ok(()), |released| follow_guide(&released))
}

fn follow_guide(old: &Path) -> anyhow::Result<()> {
    let mut is_prepared = false;
    follow_with("upgrading.md", |place, _| {
        if !std::mem::replace(&mut is_prepared, true) {
            symlink(fs::canonicalize(old)?, place.dir.path().join("old"))?;
            symlink(fs::canonicalize(bin_dir())?, place.dir.path().join("new"))?;
        }
        Ok(())
    })
}
