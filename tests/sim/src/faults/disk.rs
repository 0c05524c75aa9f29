//! Disks that are full, slow, stalled, read-only or failing, and the failure of one of several log directories.
//!
//! A broker stops when its only directory fails, and a controller when its disk fails. Both are correct, because the
//! content of the disk is unknown then. A broker with a full disk, or with another directory, continues.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use odradek_common::fs::Fs as _;
use odradek_common::meta_properties::MetaProperties;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_test_disks::{Crash, Operation};

use super::{ActiveFault, Fault, pick, revive};
use crate::cluster::Cluster;

/// Upper bound for the space that is left on a full disk, in bytes.
const ROOM_MAX: u64 = 40_000;
const DELAY_MS_MAX: u64 = 3_000;
/// Upper bound for the duration of one call to a slow directory.
const CALL_MS_MAX: u64 = 60;

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    match fault {
        Fault::FullDisk => full(cluster, victim),
        Fault::SlowDisk => {
            let node = pick(cluster, "", victim)?;
            let delay = Duration::from_millis(5 + cluster.rng.below(DELAY_MS_MAX));
            cluster.slow_disk(&node, delay);
            Some(ActiveFault::new(Vec::new(), move |cluster| cluster.slow_disk(&node, Duration::ZERO)))
        }
        Fault::SlowCalls | Fault::StalledDirectory => {
            let node = pick(cluster, "", victim)?;
            let dirs = cluster.dirs_of(&node);
            let dir = dirs.get(cluster.rng.below(dirs.len() as u64) as usize)?;
            let id = MetaProperties::read(&cluster.disk(&node), dir).ok()?.and_then(|of_dir| of_dir.directory_id);
            let disk = cluster.disk_speed(&node);
            if fault == Fault::StalledDirectory {
                cluster.note(format_args!("{} of {node} is stalled", dir.display()));
                disk.stall(dir, id);
            } else {
                let call = Duration::from_millis(1 + cluster.rng.below(CALL_MS_MAX));
                cluster.note(format_args!("each call of {} of {node} takes {call:?}", dir.display()));
                disk.slow(dir, id, call);
            }
            Some(ActiveFault::new(Vec::new(), move |cluster| {
                cluster.note(format_args!("the disk of {node} is as fast as before"));
                disk.recover();
            }))
        }
        Fault::FailedReads => failing(cluster, victim, |operation| operation == Operation::Read, io::ErrorKind::Other),
        Fault::FailedWrites => {
            let is_write = |operation| matches!(operation, Operation::Write { .. } | Operation::SetLen);
            failing(cluster, victim, is_write, io::ErrorKind::Other)
        }
        Fault::FailedSync => {
            let is_sync = |operation| matches!(operation, Operation::Sync | Operation::SyncDir);
            failing(cluster, victim, is_sync, io::ErrorKind::Other)
        }
        Fault::ReadOnlyDisk => failing(cluster, victim, Operation::is_mutation, io::ErrorKind::ReadOnlyFilesystem),
        Fault::FailedLogDir => one_directory(cluster, victim),
        Fault::NoDescriptors => no_descriptors(cluster, victim),
        _ => None,
    }
}

/// Open files and connections keep working. The node must neither stop nor take its disk for failed.
///
/// A call that must not fail, such as an fsync, blocks its thread until it gets a descriptor, which here would stop the
/// clock. A path therefore gets a few after many attempts, as it would from another thread that closes a file.
fn no_descriptors(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "", victim)?;
    cluster.note(format_args!("{node} has no free descriptor"));
    cluster.sockets(&node).lacks_descriptors.store(true, Ordering::Relaxed);
    let mut attempts = BTreeMap::<PathBuf, u32>::new();
    cluster.disk(&node).set_fault(Some(Box::new(move |operation, path| {
        if !matches!(operation, Operation::Open | Operation::Create | Operation::List | Operation::SyncDir) {
            return None;
        }
        let count = attempts.entry(path.to_owned()).or_default();
        *count += 1;
        (*count % 28 < 25).then(|| io::Error::from_raw_os_error(libc::EMFILE))
    })));
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.note(format_args!("{node} has descriptors again"));
        cluster.sockets(&node).lacks_descriptors.store(false, Ordering::Relaxed);
        cluster.disk(&node).set_fault(None);
    }))
}

fn full(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "", victim)?;
    let disk = cluster.disk(&node);
    let space = disk.space(Path::new("/data")).ok()?;
    let room = cluster.rng.below(ROOM_MAX);
    cluster.note(format_args!("the disk of {node} has {room} bytes left"));
    disk.set_capacity(Some(space.total - space.available + room));
    cluster.allow_stop(&node, node.starts_with("controller-"));
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.note(format_args!("the disk of {node} has room again"));
        cluster.disk(&node).set_capacity(None);
        cluster.allow_stop(&node, false);
        revive(cluster, &node);
    }))
}

/// Fails some or all operations of a kind. The node then restarts on a disk that works.
fn failing(
    cluster: &mut Cluster<'_>,
    victim: Option<&str>,
    kind: impl Fn(Operation) -> bool + Send + 'static,
    error: io::ErrorKind,
) -> Option<ActiveFault> {
    let node = pick(cluster, "", victim)?;
    let is_unsynced = kind(Operation::Sync);
    // Either all operations fail, or one in a few, as on a dying disk.
    let one_in = if cluster.rng.below(2) == 0 { 1 } else { 2 + cluster.rng.below(20) };
    let mut rng = SplitMix64::new(cluster.rng.next_u64());
    cluster.note(format_args!("one in {one_in} operations of {node}'s disk fails ({error})"));
    cluster.allow_stop(&node, true);
    cluster.disk(&node).set_fault(Some(Box::new(move |operation, path| {
        let fails = kind(operation) && rng.below(one_in) == 0;
        fails.then(|| io::Error::new(error, format!("{}: input/output error", path.display())))
    })));
    let left = if is_unsynced { Crash::PowerLosesAll } else { Crash::Process };
    Some(ActiveFault::new(vec![node.clone()], move |cluster| repair(cluster, &node, left)))
}

fn one_directory(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim)?;
    let dirs = cluster.dirs_of(&node);
    if dirs.len() < 2 {
        return None;
    }
    let dir: PathBuf = dirs[cluster.rng.below(dirs.len() as u64) as usize].clone();
    cluster.note(format_args!("{} of {node} fails", dir.display()));
    cluster.disk(&node).set_fault(Some(Box::new(move |_, path| {
        path.starts_with(&dir).then(|| io::Error::other(format!("{}: input/output error", path.display())))
    })));
    Some(ActiveFault::new(vec![node.clone()], move |cluster| repair(cluster, &node, Crash::PowerLosesAll)))
}

/// Repairs the disk and restarts the node, because a directory that went offline stays so until the next start. After a
/// failed sync the machine has to reboot: its page cache still shows data that the disk lacks, and no later sync writes it.
fn repair(cluster: &mut Cluster<'_>, node: &str, left: Crash) {
    cluster.kill(node, left);
    cluster.note(format_args!("the disk of {node} works again"));
    cluster.disk(node).set_fault(None);
    cluster.allow_stop(node, false);
    revive(cluster, node);
}
