//! Damage on either side of a move of the only replica costs no record.

use std::path::{Path, PathBuf};

use super::*;
use crate::faults::disks::restart_on;
use crate::placement::disk_moves::RATE;
use crate::placement::strays::wait_strays;

/// Starts a slow move to the broker's other directory. Returns the copy's segments once it has four.
pub fn begin_disk_move(cluster: &Cluster, topic: &str, dirs: [&Path; 2]) -> anyhow::Result<Vec<PathBuf>> {
    let to = dirs.into_iter().find(|dir| !dir.join(format!("{topic}-0")).exists()).context("a directory")?;
    cluster.cli().ok(&format!("config set broker/1 {RATE}=10000"))?;
    cluster.cli().ok(&format!("reassign disk {topic} --broker 1 --to {}", to.display()))?;
    wait_for("the first segments of the copy", LIMIT, || {
        let mut copied = files(to, "log")?;
        copied.retain(|path| path.parent().is_some_and(|dir| dir.to_string_lossy().ends_with("-future")));
        Ok((copied.len() >= 4).then_some(copied))
    })
}

pub fn end_disk_move(cluster: &Cluster, topic: &str, event: &str) -> anyhow::Result<()> {
    cluster.cli().ok(&format!("config unset broker/1 {RATE}"))?;
    wait_for(event, LIMIT, || {
        let log = cluster.broker(1).log_text();
        Ok(log.lines().any(|line| line.contains(event) && line.contains(topic)).then_some(()))
    })?;
    check_records(&read_replica(cluster, 1, topic, 0)?)
}

#[test]
fn a_damaged_copy_on_another_disk_does_not_replace_its_log() {
    without_scrub(1).run(|cluster| {
        let dirs = [cluster.broker(1).data(), cluster.scratch("second")?];
        let dirs = [&*dirs[0], &*dirs[1]];
        restart_on(cluster, 1, &dirs)?;

        fill(cluster, "headless", &[1])?;
        let copied = begin_disk_move(cluster, "headless", dirs)?;
        cluster.broker(1).stop()?;
        Damage::MissingSegment.apply(&copied[0])?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;
        end_disk_move(cluster, "headless", "move.completed")?;

        fill(cluster, "flipped", &[1])?;
        Damage::FlippedBit.apply(&begin_disk_move(cluster, "flipped", dirs)?[1])?;
        end_disk_move(cluster, "flipped", "move.failed")?;
        check_no_loss(cluster)
    });
}

#[test]
fn a_move_to_another_disk_waits_for_the_repair_of_its_log() {
    without_scrub(2).run(|cluster| {
        fill(cluster, "orders", &[1, 2])?;
        let second = cluster.scratch("second")?;
        Damage::FlippedBit.apply(&segments(cluster, 1, "orders", 0)?[3])?;
        restart_on(cluster, 1, &[&cluster.broker(1).data(), &second])?;
        cluster.client().wait_isr("orders", 0, &[1, 2])?;
        cluster.cli().says(&format!("reassign disk orders --broker 1 --to {} --watch", second.display()), 0, "done")?;
        wait_whole(cluster, "orders", &[1, 2])
    });
}

#[test]
fn a_new_replica_that_is_damaged_during_its_copy_is_repaired_before_it_becomes_the_only_one() {
    without_scrub(2).run(|cluster| {
        fill(cluster, "orders", &[1])?;
        cluster.cli().ok("reassign run orders:0=2 --throttle 10000")?;
        let copied = wait_for("the first segments of the copy", LIMIT, || {
            Ok(Some(segments(cluster, 2, "orders", 0)?).filter(|copied| copied.len() >= 2))
        })?;
        Damage::FlippedBit.apply(&copied[0])?;
        cluster.client().wait_isr("orders", 0, &[2])?;
        wait_whole(cluster, "orders", &[2])
    });
}

#[test]
fn a_stray_log_stays_while_the_replicas_of_its_partition_are_corrupt() {
    without_scrub(3).set("log.segment.delete.delay.ms", 0).run(|cluster| {
        const LIMIT_OF_REPAIRS: &str = "config set brokers odradek.repair.partitions.per.day";
        fill(cluster, "orders", &[1, 2, 3])?;
        cluster.broker(1).stop()?;
        cluster.cli().says("reassign run orders:0=2,3 --watch", 0, "done")?;
        cluster.cli().ok(&format!("{LIMIT_OF_REPAIRS}=0"))?;
        for broker in [2, 3] {
            Damage::FlippedBit.apply(&segments(cluster, broker, "orders", 0)?[broker as usize])?;
        }
        cluster.cli().says("topic verify orders", 1, "2 replicas are corrupt")?;

        cluster.broker(1).start()?;
        wait_strays(cluster, 1)?;
        // The broker looks at its strays every two seconds.
        std::thread::sleep(Duration::from_secs(6));
        wait_strays(cluster, 1)?;

        cluster.cli().ok(&format!("{LIMIT_OF_REPAIRS}=10"))?;
        wait_whole(cluster, "orders", &[2, 3])?;
        wait_strays(cluster, 0).map(drop)
    });
}
