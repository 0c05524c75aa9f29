//! Nodes with a wrong identity or history: a second process with the same id, an empty disk, files of another version.

use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_common::fs::Fs as _;
use odradek_common::meta_properties::FILE_NAME as META_PROPERTIES;
use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::{ActiveFault, Fault, damage, pick, revive};
use crate::cluster::Cluster;

/// Longer than a broker's session and the time that a second process waits beyond it.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(40);

/// Bytes of a Raft log file before the lowest byte of its format's version.
const RAFT_LOG_VERSION_AT: usize = 11;

/// Part of the last message of a decommissioned broker.
const UNREGISTERED: &str = "is not registered (any more)";

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    match fault {
        Fault::DuplicateBroker => beside(cluster, victim),
        Fault::ReplaceByDuplicate => instead(cluster, victim),
        Fault::WipeBroker => {
            let node = pick(cluster, "broker-", victim)?;
            cluster.kill(&node, Crash::Process);
            Some(ActiveFault::new(vec![node.clone()], move |cluster| damage::replace(cluster, &node)))
        }
        Fault::WipeController => damage::wipe_controller(cluster, victim),
        Fault::OlderFiles => older(cluster, victim),
        Fault::NewerFiles => newer(cluster, victim),
        _ => None,
    }
}

/// Starts a second process with the id of a live broker, on a copy of its disk. The second one must be refused, and the
/// first one must continue.
fn beside(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    // A decommissioned broker has stopped, and its id is free.
    let node = pick(cluster, "broker-", victim).filter(|node| cluster.is_up(node))?;
    let twin = cluster.start_twin(&node, None);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        if !cluster.wait_for(REFUSAL_TIMEOUT, |cluster| !cluster.is_up(&twin)) {
            cluster.fail(&format!("{twin} was not refused, though {node} lives"));
        }
        let is_retired = cluster.stopped(&node).is_some_and(|why| why.contains(UNREGISTERED));
        if !cluster.is_up(&node) && !is_retired {
            cluster.fail(&format!("{node} was driven out by {twin}"));
        }
    }))
}

/// Cuts a broker off from the controllers, but not from brokers and clients. A second process with its id takes over, on a
/// copy of its disk. One of them must stop when the first one reaches the controllers again.
fn instead(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim)?;
    let controllers = cluster.node_names("controller-");
    controllers.iter().for_each(|controller| cluster.part(&node, controller));
    let twin = cluster.start_twin(&node, None);
    cluster.allow_stop(&node, true);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        let has_joined = cluster.is_up(&twin);
        controllers.iter().for_each(|controller| cluster.heal(&node, controller));
        if has_joined && !cluster.wait_for(REFUSAL_TIMEOUT, |cluster| !cluster.is_up(&node) || !cluster.is_up(&twin)) {
            cluster.fail(&format!("{node} and {twin} both go on"));
        }
        // The cluster continues with one of the two disks, and gives up the twin's.
        cluster.run_for(Duration::from_secs(5));
        if cluster.is_up(&twin) {
            cluster.kill(&twin, Crash::Process);
        }
        cluster.allow_stop(&node, false);
        revive(cluster, &node);
    }))
}

/// Rewrites a broker's files as an older Kafka leaves them: no directory ids, a clean-shutdown file without a broker epoch,
/// and in half of the cases no leader epochs.
fn older(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim)?;
    super::crash::stop(cluster, &node);
    let disk = cluster.disk(&node);
    let without_epochs = cluster.rng.below(2) == 0;
    for path in disk.files() {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let changed = match name {
            META_PROPERTIES => disk.corrupt(&path, |bytes| {
                let text = String::from_utf8_lossy(bytes).into_owned();
                let lines = text.lines().filter(|line| !line.starts_with("directory.id"));
                *bytes = lines.flat_map(|line| [line, "\n"]).collect::<String>().into_bytes();
            }),
            ".kafka_cleanshutdown" => disk.corrupt(&path, Vec::clear),
            "leader-epoch-checkpoint" if without_epochs => disk.remove_file(&path),
            _ => continue,
        };
        changed.expect("the file is there");
    }
    cluster.note(format_args!("{node} has the files of an older version"));
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node], |_| ()))
}

/// Marks a file as written by a newer version. The node must refuse to start, and must not change the file.
fn newer(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "", victim)?;
    cluster.kill(&node, Crash::Process);
    let disk = cluster.disk(&node);
    let raft_log = disk.files().into_iter().rfind(|path| path.extension().is_some_and(|end| end == "raftlog"));
    let path = match raft_log {
        Some(path) if cluster.rng.below(2) == 0 => path,
        _ => PathBuf::from("/data").join(META_PROPERTIES),
    };
    let before = disk.content(&path).ok()?;
    set_version(&mut cluster.disk(&node), &path);
    let changed = disk.content(&path).ok()?;
    cluster.note(format_args!("{} of {node} is of a newer version", path.display()));
    cluster.allow_stop(&node, true);
    cluster.restart(&node);
    if !cluster.wait_for(REFUSAL_TIMEOUT, |cluster| !cluster.is_up(&node)) {
        cluster.fail(&format!("{node} has started on files of a newer version"));
    }
    if disk.content(&path).ok().as_ref() != Some(&changed) {
        cluster.fail(&format!("{node} has changed {} of a newer version", path.display()));
    }
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        let restored = cluster.disk(&node).corrupt(&path, |bytes| *bytes = before);
        restored.expect("the file is there");
        cluster.allow_stop(&node, false);
        revive(cluster, &node);
    }))
}

fn set_version(disk: &mut odradek_test_disks::MemFs, path: &Path) {
    let is_raft_log = path.extension().is_some_and(|end| end == "raftlog");
    let changed = disk.corrupt(path, |bytes| {
        if is_raft_log {
            bytes[RAFT_LOG_VERSION_AT] = 9;
        } else {
            *bytes = String::from_utf8_lossy(bytes).replace("version=1", "version=9").into_bytes();
        }
    });
    changed.expect("the file is there");
}
