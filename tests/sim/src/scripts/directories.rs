//! Manual changes to the directories of brokers: copied, duplicate and missing logs, deleted indexes, and full disks. A
//! topic with one replica shows the effect on its broker. With several replicas, no damage may spread to the others.

use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_test_disks::Crash;

use super::plain::{WRITE_CACHING, check_kept, create_assigned, found, insist, send};
use super::{PartitionWatcher, Script, broker, replicas_agree};
use crate::cluster::Cluster;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "copied-directory",
        about: "an operator copies a partition's directory beside it, under another name, and restarts the broker",
        controllers: 1,
        brokers: 1,
        settings: &[],
        play: copied_directory,
    },
    Script {
        name: "two-directories",
        about: "an old copy of a partition's directory lies in another log directory",
        controllers: 1,
        brokers: 1,
        settings: &["log.dirs=/data,/data-2"],
        play: two_directories,
    },
    Script {
        name: "missing-log",
        about: "the broker that stopped last comes back first, and has lost a partition's directory",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: missing_log,
    },
    Script {
        name: "missing-indexes",
        about: "an operator deletes all indexes after a crash",
        controllers: 1,
        brokers: 1,
        settings: &[],
        play: missing_indexes,
    },
    Script {
        name: "unopened-log",
        about: "a log cannot be opened for want of room, and its broker is stopped properly",
        controllers: 1,
        brokers: 1,
        settings: &["log.flush.start.offset.checkpoint.interval.ms=1000"],
        play: unopened_log,
    },
];

const TOPIC: &str = "story";
const SMALL_SEGMENTS: &[(&str, &str)] = &[("internal.segment.bytes", "500"), ("index.interval.bytes", "100")];
const TIMEOUT: Duration = Duration::from_secs(30);

fn stop(cluster: &mut Cluster<'_>) {
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

fn restart(cluster: &mut Cluster<'_>) {
    cluster.shut_down("broker-1", TIMEOUT);
    cluster.restart("broker-1");
}

/// Only the directory with the topic's name is served, whether its copies sort before or after it.
fn copied_directory(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1], &[]);
    let mut acknowledged = send(cluster, TOPIC, -1, 15);
    let dir = PathBuf::from("/data/story-0");
    for copy in ["/data/backup-0", "/data/story.old-0"] {
        cluster.copy_dir("broker-1", &dir, Path::new(copy));
        acknowledged.extend(send(cluster, TOPIC, -1, 10));
        restart(cluster);
        check_kept(cluster, TOPIC, &acknowledged);
    }
    stop(cluster);
}

/// The metadata has the log directory of each partition. An older copy in another one is no replica.
fn two_directories(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1], &[]);
    let mut acknowledged = send(cluster, TOPIC, -1, 15);
    let dir = cluster.dirs_of_partition("broker-1", TOPIC, 0).remove(0);
    let (own, other) = if dir.starts_with("/data-2") { ("/data-2", "/data") } else { ("/data", "/data-2") };
    cluster.copy_dir("broker-1", &dir, &Path::new(other).join("story-0"));
    acknowledged.extend(send(cluster, TOPIC, -1, 10));
    // The log directory with the copy is now the first one.
    cluster.edit("broker-1", &[&format!("log.dirs={other},{own}")]);
    cluster.allow_stop("broker-1", true);
    restart(cluster);
    // The broker may also refuse to start, until an operator has decided which directory counts.
    cluster.run_for(Duration::from_secs(10));
    if !cluster.is_up("broker-1") {
        cluster.remove_dir("broker-1", &Path::new(other).join("story-0"));
        cluster.restart("broker-1");
    }
    cluster.allow_stop("broker-1", false);
    check_kept(cluster, TOPIC, &acknowledged);
    stop(cluster);
}

/// A clean shutdown does not make a replica a leader if its log is missing. A replica that has the records leads instead.
/// (Rules 1, 5.)
fn missing_log(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[2, 1, 3], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    let acknowledged = send(cluster, TOPIC, -1, 20);
    for id in [1, 3, 2] {
        cluster.shut_down(&broker(id), TIMEOUT);
        cluster.run_for(Duration::from_secs(2));
    }
    cluster.remove_dir("broker-2", Path::new("/data/story-0"));
    cluster.restart("broker-2");
    cluster.run_for(Duration::from_secs(5));
    cluster.restart("broker-3");
    cluster.restart("broker-1");
    cluster.await_full_isr(super::LONG);
    check_kept(cluster, TOPIC, &acknowledged);
    replicas_agree(cluster, TOPIC, 0);
    stop(cluster);
}

/// Indexes are derived from the records. A search by time has the same result without them.
fn missing_indexes(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1], SMALL_SEGMENTS);
    let acknowledged = send(cluster, TOPIC, -1, 30);
    for (is_crash, is_removed) in [(false, true), (true, true), (true, false)] {
        if is_crash {
            cluster.kill("broker-1", Crash::Process);
        } else {
            cluster.shut_down("broker-1", TIMEOUT);
        }
        let is_index = |name: &str| name.ends_with("index");
        if is_removed {
            cluster.remove_files("broker-1", Path::new("/data"), is_index);
        } else {
            empty_files(cluster, is_index);
        }
        cluster.restart("broker-1");
        // Any time before that of the first record.
        let found = insist(cluster, "an offset is looked up by its time", TOPIC, async |client| {
            client.offset_of(TOPIC, 0, 1).await
        });
        assert_eq!(
            found, 0,
            "the first record by its time, when indexes were removed: {is_removed}, after a crash: {is_crash}"
        );
        check_kept(cluster, TOPIC, &acknowledged);
    }
    stop(cluster);
}

fn empty_files(cluster: &mut Cluster<'_>, is_chosen: impl Fn(&str) -> bool) {
    let disk = cluster.disk("broker-1");
    for path in disk.files().into_iter().filter(|path| is_chosen(&path.to_string_lossy())) {
        cluster.note(format_args!("{} of broker-1 is emptied", path.display()));
        disk.corrupt(&path, Vec::clear).expect("it is there");
    }
}

/// A clean shutdown covers only logs that were open. A log that could not be opened on a full disk is recovered when there
/// is space, and keeps its checkpoints. That holds whether the broker restarts in between or not.
fn unopened_log(cluster: &mut Cluster<'_>) {
    // Without write caching, the journal's replay would meet the fault before the log is opened.
    create_assigned(cluster, TOPIC, &[1], WRITE_CACHING);
    let acknowledged = send(cluster, TOPIC, -1, 20);
    insist(cluster, "records are deleted", TOPIC, async |client| client.delete_records(TOPIC, 0, 10).await);
    cluster.run_for(Duration::from_secs(3));
    for is_stopped in [true, false] {
        cluster.kill("broker-1", Crash::Process);
        cluster.disk("broker-1").set_fault(Some(Box::new(|_, path| {
            let is_log = path.starts_with("/data/story-0") && path.extension().is_some_and(|end| end == "log");
            is_log.then(|| std::io::Error::from(std::io::ErrorKind::StorageFull))
        })));
        cluster.note("broker-1 finds no room for a log");
        cluster.restart("broker-1");
        cluster.run_for(Duration::from_secs(5));
        cluster.disk("broker-1").set_fault(None);
        cluster.note("broker-1 has room again");
        if is_stopped {
            restart(cluster);
        }
        check_kept(cluster, TOPIC, &acknowledged[10..]);
        let first = found(cluster, TOPIC).keys().next().copied();
        assert_eq!(first, Some(10), "records that were deleted are back");
    }
    stop(cluster);
}
