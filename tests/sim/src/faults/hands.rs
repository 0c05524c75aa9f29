//! Manual changes to a broker's directories and configuration file, while it is stopped or while it runs: partition
//! directories that are copied, moved, emptied or removed, files that are missing or old, and a start on a disk that fills
//! up at any step.
//!
//! A copy is no replica, and derived files are rebuilt, so neither costs a record. A log that is missing or in the wrong
//! directory costs its replica all records.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::{Crash, Operation};

use super::crash::stop;
use super::{ActiveFault, Fault, pick, revive};
use crate::cluster::Cluster;

/// Upper bound for the number of steps that need space before the disk is full.
const STEPS_MAX: u64 = 60;

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim).filter(|node| cluster.is_up(node))?;
    match fault {
        Fault::CopiedDirectory => copied(cluster, node),
        Fault::OldCopy => old_copy(cluster, node),
        Fault::MovedDirectory => moved(cluster, node),
        Fault::MissingDirectory => missing(cluster, node, true),
        Fault::EmptiedDirectory => missing(cluster, node, false),
        Fault::MissingIndexes => {
            stop(cluster, &node);
            for dir in cluster.dirs_of(&node) {
                cluster.remove_files(&node, &dir, |name| name.ends_with("index"));
            }
            cluster.restart(&node);
            Some(ActiveFault::new(vec![node], |_| ()))
        }
        Fault::OldCheckpoints => old_checkpoints(cluster, node),
        Fault::EditedFile => edited(cluster, node),
        Fault::FullAtStart => full_at_start(cluster, node),
        _ => None,
    }
}

/// A random partition directory of a node.
fn partition_dir(cluster: &mut Cluster<'_>, node: &str) -> Option<PathBuf> {
    let logs = cluster.disk(node).files().into_iter().filter(|path| path.extension().is_some_and(|end| end == "log"));
    let mut dirs: Vec<PathBuf> = logs.filter_map(|path| path.parent().map(Path::to_path_buf)).collect();
    dirs.dedup();
    dirs.retain(|dir| {
        odradek_broker_storage::parse_partition(&dir.file_name().unwrap_or_default().to_string_lossy()).is_some()
    });
    if dirs.is_empty() { None } else { Some(dirs.swap_remove(cluster.rng.below(dirs.len() as u64) as usize)) }
}

/// The path that `dir` would have in another log directory of the node.
fn elsewhere(cluster: &Cluster<'_>, node: &str, dir: &Path) -> Option<PathBuf> {
    let other = cluster.dirs_of(node).into_iter().find(|other| dir.parent() != Some(other.as_path()))?;
    Some(other.join(dir.file_name()?))
}

/// Copies a partition directory to a new name beside it, while the broker runs. The broker finds the copy at its next
/// start.
fn copied(cluster: &mut Cluster<'_>, node: String) -> Option<ActiveFault> {
    let dir = partition_dir(cluster, &node)?;
    let number = dir.file_name()?.to_str()?.rsplit_once('-')?.1.to_owned();
    let prefix = if cluster.rng.below(2) == 0 { "a-copy" } else { "z-copy" };
    let copy = dir.with_file_name(format!("{prefix}-{number}"));
    cluster.copy_dir(&node, &dir, &copy);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        stop(cluster, &node);
        cluster.restart(&node);
    }))
}

/// Copies a partition directory into another log directory. By the next start the copy is older than the partition. The
/// broker may refuse to start until its operator has decided which one counts.
fn old_copy(cluster: &mut Cluster<'_>, node: String) -> Option<ActiveFault> {
    let dir = partition_dir(cluster, &node)?;
    let copy = elsewhere(cluster, &node, &dir)?;
    cluster.copy_dir(&node, &dir, &copy);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        stop(cluster, &node);
        cluster.allow_stop(&node, true);
        cluster.restart(&node);
        cluster.run_for(Duration::from_secs(3));
        if !cluster.is_up(&node) {
            cluster.remove_dir(&node, &copy);
            cluster.restart(&node);
        }
        cluster.allow_stop(&node, false);
    }))
}

fn moved(cluster: &mut Cluster<'_>, node: String) -> Option<ActiveFault> {
    let dir = partition_dir(cluster, &node)?;
    let to = elsewhere(cluster, &node, &dir)?;
    stop(cluster, &node);
    // The broker may have moved or deleted the directory meanwhile.
    let is_there = cluster.disk(&node).files().iter().any(|path| path.starts_with(&dir));
    let is_free = !cluster.disk(&node).files().iter().any(|path| path.starts_with(&to));
    if is_there && is_free {
        cluster.move_dir(&node, &dir, &to);
    }
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node], |_| ()))
}

fn missing(cluster: &mut Cluster<'_>, node: String, is_whole: bool) -> Option<ActiveFault> {
    stop(cluster, &node);
    if let Some(dir) = partition_dir(cluster, &node) {
        if is_whole {
            cluster.remove_dir(&node, &dir);
        } else {
            cluster.remove_files(&node, &dir, |_| true);
        }
    }
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node], |_| ()))
}

/// Restores the checkpoints of the beginning of the fault, as if the broker had not written any since.
fn old_checkpoints(cluster: &mut Cluster<'_>, node: String) -> Option<ActiveFault> {
    let disk = cluster.disk(&node);
    let in_log_dir = |path: &PathBuf| cluster.dirs_of(&node).iter().any(|dir| path.parent() == Some(dir));
    let checkpoints =
        disk.files().into_iter().filter(in_log_dir).filter(|path| path.to_string_lossy().ends_with("-checkpoint"));
    let old: Vec<(PathBuf, Vec<u8>)> =
        checkpoints.filter_map(|path| disk.content(&path).ok().map(|content| (path, content))).collect();
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.kill(&node, Crash::Process);
        cluster.note(format_args!("the checkpoints of {node} are those of some time ago"));
        for (path, content) in old {
            // A file that was deleted meanwhile stays deleted.
            let _ = cluster.disk(&node).corrupt(&path, |bytes| *bytes = content);
        }
        cluster.restart(&node);
    }))
}

/// Lines for the configuration file. Some contradict configs that may be set for all brokers.
const LINES: &[&str] = &[
    "log.cleaner.threads=4",
    "log.cleaner.dedupe.buffer.size=4000000",
    "log.cleaner.max.compaction.lag.ms=2000",
    "log.retention.ms=-1",
    "log.retention.hours=100",
    "num.recovery.threads.per.data.dir=1",
    "num.replica.fetchers=2",
    "log.flush.start.offset.checkpoint.interval.ms=500",
    "log.flush.offset.checkpoint.interval.ms=500",
    "message.max.bytes=2000000",
];

fn edited(cluster: &mut Cluster<'_>, node: String) -> Option<ActiveFault> {
    let count = 1 + cluster.rng.below(3);
    let mut lines: Vec<&str> = (0..count).map(|_| LINES[cluster.rng.below(LINES.len() as u64) as usize]).collect();
    // The first two lines contradict each other, and a broker refuses such a file.
    if lines.contains(&LINES[0]) {
        lines.retain(|line| *line != LINES[1]);
    }
    stop(cluster, &node);
    cluster.edit(&node, &lines);
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node], |_| ()))
}

/// Restarts the broker on a disk that is full from a random step on.
fn full_at_start(cluster: &mut Cluster<'_>, node: String) -> Option<ActiveFault> {
    stop(cluster, &node);
    let mut steps = cluster.rng.below(STEPS_MAX);
    cluster.note(format_args!("the disk of {node} is full after {steps} steps of its start"));
    cluster.disk(&node).set_fault(Some(Box::new(move |operation, path| {
        if !matches!(operation, Operation::Create | Operation::Write { .. }) {
            return None;
        }
        match steps.checked_sub(1) {
            Some(left) => {
                steps = left;
                None
            }
            None => Some(io::Error::new(io::ErrorKind::StorageFull, format!("{}: no room", path.display()))),
        }
    })));
    // A broker that cannot open its directories reports that and stops.
    cluster.allow_stop(&node, true);
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.note(format_args!("the disk of {node} has room again"));
        cluster.disk(&node).set_fault(None);
        cluster.allow_stop(&node, false);
        revive(cluster, &node);
    }))
}
