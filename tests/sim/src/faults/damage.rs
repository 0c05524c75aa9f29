//! Single bits that flip on a disk while its node is down. `segments` damages the records themselves.
//!
//! Guarantees:
//! - Indexes and producer snapshots are derived data. They are rebuilt, and all rules hold without exception.
//! - Checkpoints are lines of numbers without a checksum, as Kafka's. A wrong number may make the replica copy its log again,
//!   but costs the partition no record.
//! - A damaged journal may cost its broker the last records of each log, which the other replicas have.
//! - A controller with a damaged log or snapshot refuses to start, because it might have lost a vote or an acknowledged
//!   entry. An operator replaces its disk.

use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::{ActiveFault, Fault, pick};
use crate::cluster::Cluster;

/// Upper bound for the refusal of a damaged disk.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    match fault {
        Fault::DamageIndex => broker(cluster, victim, ".index"),
        Fault::DamageTimeIndex => broker(cluster, victim, ".timeindex"),
        Fault::DamageAbortIndex => broker(cluster, victim, ".txnindex"),
        Fault::DamageCheckpoint => broker(cluster, victim, "-checkpoint"),
        Fault::DamageProducerSnapshot => broker(cluster, victim, ".snapshot"),
        Fault::DamageJournal => journal(cluster, victim),
        Fault::DamageControllerSnapshot => controller(cluster, victim, ".snapshot"),
        Fault::DamageRaftLog => controller(cluster, victim, ".raftlog"),
        _ => None,
    }
}

/// The files of a node with this suffix, without empty ones.
fn files(cluster: &Cluster<'_>, node: &str, suffix: &str) -> Vec<PathBuf> {
    let disk = cluster.disk(node);
    let fits = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.ends_with(suffix) && disk.content(path).is_ok_and(|content| !content.is_empty())
    };
    disk.files().into_iter().filter(fits).collect()
}

/// Flips a random bit in one of these files. `None`: no such file exists.
fn flip(cluster: &mut Cluster<'_>, node: &str, suffix: &str) -> Option<()> {
    let files = files(cluster, node, suffix);
    let path = files.get(cluster.rng.below(files.len().max(1) as u64) as usize)?.clone();
    let disk = cluster.disk(node);
    let bits = disk.content(&path).ok()?.len() as u64 * 8;
    let bit = cluster.rng.below(bits);
    flip_bit(cluster, node, &path, bit);
    Some(())
}

/// Flips the given bit of a file.
pub fn flip_bit(cluster: &mut Cluster<'_>, node: &str, path: &Path, bit: u64) {
    cluster.note(format_args!("bit {} of byte {} of {} of {node} flips", bit % 8, bit / 8, path.display()));
    let flipped = cluster.disk(node).corrupt(path, |bytes| {
        if let Some(byte) = bytes.get_mut((bit / 8) as usize) {
            *byte ^= 1 << (bit % 8);
        }
    });
    flipped.expect("the file is there");
}

fn broker(cluster: &mut Cluster<'_>, victim: Option<&str>, suffix: &str) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim)?;
    super::crash::stop(cluster, &node);
    let flipped = flip(cluster, &node, suffix);
    cluster.restart(&node);
    flipped?;
    Some(ActiveFault::new(vec![node], |_| ()))
}

fn journal(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim)?;
    cluster.kill(&node, Crash::PowerTears);
    let half = format!("journal.{}", cluster.rng.below(2));
    let flipped = flip(cluster, &node, &half);
    cluster.restart(&node);
    flipped?;
    Some(ActiveFault::new(vec![node], |_| ()))
}

/// Kills a node, replaces its disk by an empty one, and starts it.
pub(super) fn replace(cluster: &mut Cluster<'_>, node: &str) {
    if cluster.is_up(node) {
        cluster.kill(node, Crash::Process);
    }
    cluster.replace_disk(node);
    cluster.restart(node);
}

fn controller(cluster: &mut Cluster<'_>, victim: Option<&str>, suffix: &str) -> Option<ActiveFault> {
    let node = pick(cluster, "controller-", victim)?;
    if files(cluster, &node, suffix).is_empty() || !cluster.can_lose_a_controller() {
        return None;
    }
    cluster.kill(&node, Crash::Process);
    let flipped = flip(cluster, &node, suffix);
    cluster.allow_stop(&node, true);
    cluster.restart(&node);
    flipped?;
    let has_refused = cluster.wait_for(REFUSAL_TIMEOUT, |cluster| !cluster.is_up(&node));
    if !has_refused {
        cluster.fail(&format!("{node} has started with a damaged {suffix}"));
    }
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.allow_stop(&node, false);
        replace(cluster, &node);
    }))
}

/// Replaces the disk of a controller by an empty one. The others may be down or lag, but must have their disks.
pub(super) fn wipe_controller(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "controller-", victim).filter(|_| cluster.can_lose_a_controller())?;
    cluster.kill(&node, Crash::Process);
    cluster.replace_disk(&node);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| cluster.restart(&node)))
}
