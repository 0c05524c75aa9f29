//! Clusters with nodes of a release and of the present version: the way up, the way back, and the upgrade of features.

mod features;
mod load;
mod mixed;
mod remedies;
mod replicas;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, bin_dir, first_release_bin_dir, format_storage_by, released_bin_dir, repository};
use odradek_tests::{Cluster, Spec, real, wait_for};

use self::load::UpgradeLoad;
use crate::operations::guide::{GuideDirectory, follow_with};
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
        let directories = crate::operations::compat::later::directories(cluster)?;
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
        let after = crate::operations::compat::later::directories(cluster)?;
        ensure!(after == directories, "a controller was taken for a copy: {directories:?} became {after:?}");
        Ok(())
    });
}

#[test]
fn a_cluster_of_the_first_release_goes_up_and_back_and_up_for_good() {
    let Some(released) = first_release_bin_dir() else { return };
    run_released(Spec::new(3, 3), &released, |cluster| {
        UpgradeLoad::during(cluster, |load| {
            let present = bin_dir();
            let upgrade = "quorum features upgrade --execute";
            let replace = |name, programs: &Path| replace(cluster, load, cluster.node(name), programs);
            let replace_all =
                |programs: &Path| cluster.nodes().iter().try_for_each(|node| replace(&node.name, programs));
            cluster.cli().says(upgrade, 1, "is too old")?;
            // Controllers first, in both directions: brokers of each version meet controllers of the other.
            replace_all(&present)?;
            cluster.cli().says("quorum features upgrade", 0, "This cannot be undone")?;
            cluster.cli().says(
                "quota set --user alice producer_byte_rate=1000000",
                1,
                "odradek quorum features upgrade",
            )?;
            cluster.cli().says(
                "config set topic/plain max.decompressed.message.bytes=1000000",
                1,
                "features upgrade",
            )?;
            let create = "topic create new --config max.decompressed.message.bytes=1000000";
            cluster.cli().says(create, 1, "features upgrade")?;
            cluster.cli().ok("topic create deleted")?;
            cluster.cli().ok("topic delete deleted --execute")?;
            replace_all(&released)?;

            for name in ["broker-1", "broker-2", "controller-1", "controller-2"] {
                replace(name, &present)?;
            }
            if cluster.active_controller()?.id != 103 {
                cluster.cli().says(upgrade, 1, "Broker 3 is too old")?;
            }
            replace("broker-3", &present)?;
            cluster.cli().says(upgrade, 1, "Controller 103 is too old")?;
            cluster.node("controller-3").stop()?;
            cluster.cli().says(upgrade, 1, "Controller 103 does not answer")?;
            cluster.node("controller-3").set_bin(&present);
            cluster.node("controller-3").start()?;
            wait_for("the upgrade of features", LIMIT, || {
                cluster.cli().says(upgrade, 0, "The upgrade is complete").map(Some)
            })?;
            cluster.cli().ok("quota set --user alice producer_byte_rate=1000000")?;
            cluster.cli().ok(create)?;
            load.await_progress()
        })?;
        let broker = cluster.broker(3);
        broker.stop()?;
        broker.set_bin(&released);
        broker.start()?;
        ensure!(!broker.wait_exit(LIMIT)?.success(), "a broker of the release runs after the upgrade of features");
        Ok(())
    });
}

#[test]
fn a_new_quorum_with_a_controller_of_the_first_release_stays_at_its_levels() {
    let Some(released) = first_release_bin_dir() else { return };
    let prepare = |cluster: &Cluster| {
        cluster.node("controller-3").set_bin(&released);
        cluster.broker(1).set_bin(&released);
        cluster
            .nodes()
            .iter()
            .try_for_each(|node| format_storage_by(Some(&released), &cluster.cluster_id, &node.config()))
    };
    Spec::new(3, 1).run_prepared(prepare, |cluster| cluster.cli().says("quorum features upgrade", 1, "is too old"));
}

#[test]
fn the_guide_runs_as_printed() -> anyhow::Result<()> {
    follow_guide(None)
}

#[test]
fn the_guide_runs_as_printed_from_the_first_release() -> anyhow::Result<()> {
    first_release_bin_dir().map_or(Ok(()), |released| follow_guide(Some(&released)))
}

/// Without the released programs, the present ones start on the directories that the release wrote for `compat`.
fn follow_guide(released: Option<&std::path::Path>) -> anyhow::Result<()> {
    let mut is_prepared = false;
    follow_with("upgrading.md", |place, command| {
        if released.is_none() && command.starts_with("restart=") {
            // The archive's topic with one replica would stop the roll.
            Cli::bootstrap(&format!("127.0.0.1:{}", place.port)).ok("topic delete compacted --execute")?;
        }
        if std::mem::replace(&mut is_prepared, true) {
            return Ok(());
        }
        symlink(fs::canonicalize(released.unwrap_or(&bin_dir()))?, place.dir.path().join("old"))?;
        symlink(fs::canonicalize(bin_dir())?, place.dir.path().join("new"))?;
        if released.is_some() { Ok(()) } else { unpack_cluster(place) }
    })
}

fn unpack_cluster(place: &GuideDirectory) -> anyhow::Result<()> {
    let dir = place.dir.path().join(".odradek");
    fs::create_dir(&dir)?;
    crate::operations::compat::unpack(&repository().join("tests/compat/0.1.0/sled.tar.gz"), &dir)?;
    let properties = fs::read_to_string(dir.join("broker-1/data/meta.properties"))?;
    let id = properties.lines().find(|line| line.starts_with("cluster.id=")).context("a cluster id")?;
    Ok(fs::write(dir.join("cluster"), format!("{id}\ncontrollers=1\nbrokers=3\nport={}\n", place.port))?)
}
