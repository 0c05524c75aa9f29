//! A quorum whose controllers run the last release and this version, as during a rolling upgrade.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_proto::admin::QuorumStatusRequest;
use odradek_proto::call;
use odradek_tests::cluster::{Node, bin_dir, format_storage_by, released_bin_dir};
use odradek_tests::real::block_on;
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};
use tonic::Request;
use tonic::transport::Endpoint;

use super::{LIMIT, fill, wait_members};

fn logged(node: &Node, event: &str) -> usize {
    node.log_text().matches(event).count()
}

fn newest_snapshot(node: &Node) -> anyhow::Result<Option<String>> {
    let names =
        fs::read_dir(node.data().join("snapshots"))?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter(|name| name.ends_with(".snapshot")).max())
}

/// Each running controller gets the status of all others. Release 0.6.0 asks for it through admin API version 1.
fn check_status(cluster: &Cluster, active: &Node) -> anyhow::Result<()> {
    let running = || cluster.controllers().filter(|controller| controller.is_running());
    running().try_for_each(|asked| {
        wait_for("the status of the quorum", LIMIT, || {
            let endpoint = Endpoint::from_shared(format!("http://{}", asked.address))?.timeout(LIMIT);
            let request = Request::new(QuorumStatusRequest { local: false });
            let status = block_on(async { call::send(endpoint.connect_lazy(), request).await })?;
            let reached = status.controllers.iter().filter(|one| one.reachable == Some(true));
            ensure_eq!(
                Vec::from_iter(reached.map(|one| one.controller_id)),
                Vec::from_iter(running().map(|one| one.id))
            );
            ensure_eq!(status.leader_id, active.id, "{}", asked.name);
            Ok(Some(()))
        })
    })
}

/// Runs two controllers with the programs in `majority`, and the third with those in `minority`.
fn check_direction(cluster: &Cluster, majority: &Path, minority: &Path, name: &str) -> anyhow::Result<()> {
    let single = cluster.node("controller-3");
    for controller in cluster.controllers() {
        ensure!(controller.stop()?.success());
        controller.set_bin(if controller.id == single.id { minority } else { majority });
        controller.start()?;
        wait_members(&controller.address, &[101, 102, 103], &[])?;
    }

    // Each snapshot purges the entries up to the previous one, so the stopped controller then needs a snapshot.
    ensure!(single.stop()?.success());
    let leader = cluster.active_controller()?;
    for round in 0..3 {
        let before = newest_snapshot(leader)?;
        fill(cluster, &format!("{name}-{round}"))?;
        wait_for("another snapshot", LIMIT, || Ok((newest_snapshot(leader)? > before).then_some(())))?;
    }
    let installed = logged(single, "raft.snapshot_installed");
    single.start()?;
    wait_for("the snapshot is installed", LIMIT, || {
        Ok((logged(single, "raft.snapshot_installed") > installed).then_some(()))
    })?;

    // Only the single controller has the last entry, so the other version has to elect it.
    let leader = cluster.active_controller()?;
    check_status(cluster, leader)?;
    let behind = cluster.controllers().find(|other| ![leader.id, single.id].contains(&other.id)).context("a third")?;
    behind.kill()?;
    fill(cluster, &format!("{name}-last"))?;
    leader.kill()?;
    behind.start()?;
    wait_for(
        "the single controller leads",
        LIMIT,
        || Ok((cluster.active_controller()?.id == single.id).then_some(())),
    )?;
    check_status(cluster, single)?;
    let topics = Cli::admin(&single.address).ok("topic list")?;
    ensure_eq!(topics.matches(name).count(), 4, "{topics}");

    // The successor needs the vote of the controller that hands over.
    let handovers = logged(single, "controller.handed_over");
    fill(cluster, &format!("{name}-led"))?;
    ensure!(single.stop()?.success());
    ensure_eq!(logged(single, "controller.handed_over"), handovers + 1);
    cluster.start_all()?;
    fill(cluster, &format!("{name}-after"))
}

#[test]
fn each_version_elects_the_other_installs_its_snapshots_and_reads_its_status() {
    let Some(released) = released_bin_dir() else { return };
    let prepare = |cluster: &Cluster| {
        for node in cluster.nodes() {
            node.set_bin(&released);
            format_storage_by(Some(&released), &cluster.cluster_id, &node.config())?;
        }
        Ok(())
    };
    Spec::new(3, 1).set("metadata.log.max.record.bytes.between.snapshots", 1).run_prepared(prepare, |cluster| {
        check_direction(cluster, &bin_dir(), &released, "to-release")?;
        check_direction(cluster, &released, &bin_dir(), "from-release")
    });
}
