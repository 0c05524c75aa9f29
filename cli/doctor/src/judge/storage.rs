//! Findings about data directories: access rights, node and cluster identity, file system, free space and fsync
//! latency.

use std::path::Path;
use std::time::Duration;

use odradek_broker_storage::LOCK;

use super::files::is_one_cluster;
use super::{MIB, cannot_start};
use crate::diagnosis::{Diagnosis, Severity};
use crate::facts::{DirFacts, DiskRoom, Facts, Mount, NodeFacts};
use crate::node::{Node, NodeConfig};

/// The free bytes below which a controller's directory causes an error, and a warning. Its snapshots and log take tens
/// of MiB.
const CONTROLLER_ROOM: (u64, u64) = (8 * MIB, 64 * MIB);
/// The inodes per partition: its directory, a log file, two indexes, two metadata files and a journal link.
const INODES_OF_PARTITION: u64 = 7;
const INODES_SPARE: u64 = 1000;
/// The longest acceptable fsync on a broker. A healthy hard disk needs a few tens of milliseconds.
const BROKER_SYNC_MAX: Duration = Duration::from_millis(100);
/// The limit with write caching, where only checkpoints and shutdowns wait for an fsync.
const CACHING_BROKER_SYNC_MAX: Duration = Duration::from_secs(1);
const LOCAL_DISK: &str = "put the directory on a disk with ext4 or XFS";

pub fn judge(facts: &Facts, node: &NodeFacts, earlier: &[NodeFacts], out: &mut Diagnosis) {
    let mut details = Vec::new();
    for (place, (path, dir)) in node.dirs.iter().enumerate() {
        let dir = match dir {
            Ok(dir) => dir,
            Err(limit) => {
                let problem = format!("{} did not respond within {}", path.display(), out.span(*limit));
                let remedy = "look for errors of the disk or the file server in `dmesg`";
                out.error("storage.hangs", &problem, "the node hangs in the same way", remedy);
                continue;
            }
        };

        judge_access(facts, &node.node, path, dir, out);
        let is_combined = facts.nodes.iter().any(|other| other.node.shares_process(&node.node));
        judge_identity(node, is_combined, path, dir, out);

        let own = node.dirs.iter().take(place).filter_map(|(path, dir)| Some((node, (path, dir.as_ref().ok()?))));
        let others = earlier.iter().flat_map(|other| other.usable_dirs().map(move |dir| (other, dir)));
        for (owner, other) in others.chain(own) {
            judge_pair((node, path, dir), (owner, other.0, other.1), out);
        }

        if let Some(mount) = &dir.mount {
            judge_mount(path, mount, out);
        }
        if let Some(room) = dir.space {
            let planned = facts.load.partitions.unwrap_or(0) / node.dirs.len() as u64;
            judge_room(&node.node, path, room, planned.saturating_sub(dir.partitions), out);
        }
        judge_sync(&node.node, path, dir, out);

        details.push(detail(path, dir, out));
    }
    out.pass("storage", details.join("; "));
}

fn detail(path: &Path, dir: &DirFacts, out: &Diagnosis) -> String {
    let parts = [
        dir.mount.as_ref().map(|mount| mount.kind.clone()),
        dir.space.map(|room| format!("{} free", out.bytes(room.free_bytes))),
        dir.sync_time.map(|time| format!("fsync takes {:.1} ms", time.as_secs_f64() * 1000.0)),
        dir.valid_meta().map(|meta| format!("cluster {}", meta.cluster_id)),
    ];
    format!("{}: {}", path.display(), parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

/// Returns the consequence of an unusable directory. A broker with several directories keeps running without the failed
/// one.
fn loss(node: &Node) -> String {
    if node.dirs().len() > 1 { "the directory goes offline with its replicas".to_owned() } else { cannot_start(node) }
}

fn judge_access(facts: &Facts, node: &Node, path: &Path, dir: &DirFacts, out: &mut Diagnosis) {
    let shown = path.display();
    let word = out.path(path);
    let user = &facts.machine.user;

    let is_read_only = dir.mount.as_ref().filter(|mount| mount.options.iter().any(|option| option == "ro"));
    if let Some(mount) = is_read_only {
        let problem = format!("{shown} is on {}, which is mounted read-only", mount.point.display());
        let remedy = "look for disk errors in `dmesg`; in a unit add ReadWritePaths, and in a container mount a volume";
        return out.error("storage.read_only", &problem, &loss(node), remedy);
    }

    if let Some(fault) = &dir.access_fault {
        let name = out.word(&user.name);
        let command =
            if dir.exists { format!("chown -R {name} {word}") } else { format!("install -d -o {name} {word}") };
        let remedy = format!(
            "if the node has another user, run this check as that user; else correct the path, or run `{command}` as root"
        );
        return out.error(
            "storage.access",
            &format!("the user {} cannot use {shown}: {fault}", user.name),
            &loss(node),
            &remedy,
        );
    }

    if let Some(fault) = &dir.write_fault {
        let remedy = "check the free space, the user's quota, the mount's options, and `dmesg`";
        out.error("storage.write", &format!("in {shown}, {fault}"), &loss(node), remedy);
    }

    let owner = if user.id == 0 { &dir.owner } else { user };
    if let Some((entry, other)) = &dir.foreign_entry {
        out.add(
            if entry.ends_with(LOCK) { Severity::Error } else { Severity::Warning },
            "storage.owner",
            &format!("{} belongs to {}, and is not accessible to {}", entry.display(), other.name, owner.name),
            "the node fails where it needs this file; starting or formatting it as another user leaves such files",
            &format!("run `chown -R {} {word}` as root", out.word(&owner.name)),
        );
    } else if user.id == 0 && dir.exists && dir.owner.id == 0 && dir.parent_owner.id != 0 && dir.lock_holder.is_none() {
        let parent = &dir.parent_owner.name;
        out.warning(
            "storage.owner",
            &format!("{shown} belongs to root, and its parent to {parent}"),
            &format!("a node that runs as {parent} cannot write there"),
            &format!("run `chown -R {} {word}`", out.word(parent)),
        );
    }

    if path.is_relative() {
        let problem = format!("{shown} is a relative path, and was checked as {}", dir.real_path.display());
        out.note(
            "storage.relative",
            &problem,
            "a node with another working directory does not find its data",
            "write the absolute path",
        );
    }
}

/// Checks the directory's lock and `meta.properties` by the same rules as a broker's `LogDirs::open` and a controller's
/// `meta_properties::read_all`.
fn judge_identity(facts: &NodeFacts, is_combined: bool, path: &Path, dir: &DirFacts, out: &mut Diagnosis) {
    let node = &facts.node;
    let shown = path.display();
    let id = node.identity().id;
    let effect = cannot_start(node);

    if let Some(holder) = dir.lock_holder.as_ref().filter(|_| dir.holder_as(id).is_none()) {
        let remedy = "stop that process, or give this node a directory of its own";
        out.error("storage.locked", &format!("{shown} is locked by {}", holder.text()), &effect, remedy);
    }

    match &dir.meta {
        _ if dir.access_fault.is_some() => {}
        Some(Ok(meta)) if meta.node_id == id => {}
        Some(Ok(meta)) => out.error(
            "storage.other_node",
            &format!("{shown} belongs to node {}", meta.node_id),
            &effect,
            "correct node.id or the directory; do not format it, because it holds that node's data",
        ),
        Some(Err(error)) => out.error("storage.meta", &error.to_string(), &effect, "restore meta.properties, or make it readable"),
        None if dir.partitions > 0 => out.error(
            "storage.meta",
            &format!("{shown} has partitions, and no meta.properties"),
            &effect,
            "restore the file from a backup; or empty the directory, and let the replicas be copied again",
        ),
        None if facts.usable_dirs().any(|(_, other)| other.valid_meta().is_some()) => out.warning(
            "storage.new_dir",
            &format!("{shown} is not formatted, unlike the broker's other directories"),
            "the broker formats it as a new, empty disk",
            "if it had data, mount its disk before the broker starts",
        ),
        None if is_combined => out.note(
            "storage.unformatted",
            &format!("{shown} is not formatted"),
            "`odradek container` formats it at the first start",
            "for a node that has run, mount its disk",
        ),
        None => out.note(
            "storage.unformatted",
            &format!("{shown} is not formatted{}", if dir.exists { "" } else { ", and does not exist yet" }),
            &format!("{effect} yet"),
            &format!(
                "for a new node run `odradek storage format --cluster-id ID --config {}{}`; for one that has run, mount its disk",
                out.path(&node.path),
                if node.controller().is_some() && !node.is_founder() { " --no-initial-controllers" } else { "" }
            ),
        ),
    }
}

type PlacedDir<'a> = (&'a NodeFacts, &'a Path, &'a DirFacts);

fn judge_pair((node, path, dir): PlacedDir<'_>, (owner, other_path, other): PlacedDir<'_>, out: &mut Diagnosis) {
    let is_own = std::ptr::eq(node, owner);
    let of_owner = if is_own { String::new() } else { format!(" of {}", owner.node.name()) };
    let both = format!("{} and {}{of_owner}", path.display(), other_path.display());
    let apart = "choose directories that are not nested";

    if dir.real_path == other.real_path {
        return out.error(
            "storage.shared",
            &format!("{both} are the same directory"),
            &cannot_start(&node.node),
            apart,
        );
    }

    let is_nested = dir.real_path.starts_with(&other.real_path) || other.real_path.starts_with(&dir.real_path);
    // A combined node keeps its metadata inside its first log directory by default.
    if is_nested && !node.node.shares_process(&owner.node) {
        let effect = "emptying or replacing the outer directory destroys the inner one";
        out.warning("storage.nested", &format!("one of {both} is inside the other"), effect, apart);
    } else if is_own && !dir.device.is_empty() && dir.device == other.device {
        out.warning(
            "storage.same_disk",
            &format!("{both} are on the same device, {}", dir.device),
            "they fail together and share one queue, although the broker treats them as two disks",
            "list one directory for each disk in log.dirs; check whether a disk is not mounted",
        );
    }

    let Some((meta, other_meta)) = dir.valid_meta().zip(other.valid_meta()) else { return };
    if meta.cluster_id != other_meta.cluster_id && is_one_cluster(&node.node, &owner.node) {
        out.error(
            "storage.other_cluster",
            &format!("{both} belong to two clusters, {} and {}", meta.cluster_id, other_meta.cluster_id),
            "a node with a directory of another cluster fails to start",
            "correct the paths; if one of them has never held data, empty it and format it with the other's cluster id",
        );
    } else if is_own && meta.directory_id.is_some() && meta.directory_id == other_meta.directory_id {
        let problem = format!("{both} have the same directory.id, so one is a copy");
        out.error("storage.copied", &problem, &cannot_start(&node.node), "remove one of them from log.dirs");
    }
}

fn judge_mount(path: &Path, Mount { kind, options, .. }: &Mount, out: &mut Diagnosis) {
    let unfit = match kind.as_str() {
        "tmpfs" | "ramfs" | "devtmpfs" => Some(("the data takes memory, and is lost at a reboot", LOCAL_DISK)),
        "overlay" | "aufs" => Some(("the data is lost with the container", "mount a volume at this directory")),
        "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "ceph" | "virtiofs" | "vboxsf" => Some((
            "the node stalls whenever the file server does, and an outage of that server may affect several replicas at once",
            LOCAL_DISK,
        )),
        "vfat" | "exfat" | "msdos" => {
            Some(("topics that differ only in case share files, and a crash can corrupt directories", LOCAL_DISK))
        }
        kind if kind.starts_with("fuse") => {
            Some(("fsync, renames and locks are only as reliable as the FUSE driver", LOCAL_DISK))
        }
        _ => None,
    };
    if let Some((effect, remedy)) = unfit {
        out.warning("storage.file_system", &format!("{} is on {kind}", path.display()), effect, remedy);
    }

    if kind == "zfs" {
        let effect = "the broker treats all data as if it were in the page cache, so a consumer of old records delays its other clients";
        let remedy = "if consumers often read old records, use ext4 or XFS";
        out.note("storage.file_system", &format!("{} is on ZFS", path.display()), effect, remedy);
    }

    for option in options {
        let effect = match option.as_str() {
            "nobarrier" | "barrier=0" | "volatile" | "fsync=volatile" => {
                "fsync does not make data durable, so a power failure can lose or corrupt acknowledged writes"
            }
            "sync" => "every append waits for the disk, and all clients wait with it",
            "soft" | "softerr" => "a slow file server causes failed writes, which take the directory offline",
            "local_lock=all" | "nolock" => "the directory's lock does not exclude a node on another machine",
            _ => continue,
        };
        let problem = format!("{} is mounted with {option}", path.display());
        out.warning("storage.mount_option", &problem, effect, "mount it without this option, and correct /etc/fstab");
    }
}

/// Checks the free space and inodes. For a broker, space below its soft mark (`LogManagerConfig::soft_mark`) is an
/// error, and below twice that mark a warning.
fn judge_room(node: &Node, path: &Path, room: DiskRoom, new_partitions: u64, out: &mut Diagnosis) {
    let mark = |bytes: u64, percent: u32| bytes.min((room.total_bytes / 100).saturating_mul(percent.into()));
    let ((full, low), effect, remedy) = match &node.config {
        NodeConfig::Broker(config) => {
            let soft = mark(config.log.free_soft_bytes, config.log.free_soft_percent);
            let remedy = "free or add space, lower the retention of large topics, or move partitions away";
            ((soft, soft.saturating_mul(2)), "the broker refuses records with KAFKA_STORAGE_ERROR", remedy)
        }
        NodeConfig::Controller(_) => {
            (CONTROLLER_ROOM, "the controller may fail to write its log and snapshots", "free or add space")
        }
    };

    if room.free_bytes < low {
        out.add(
            if room.free_bytes < full { Severity::Error } else { Severity::Warning },
            "storage.space",
            &format!("{} has {} free", path.display(), out.bytes(room.free_bytes)),
            &format!("below {} {effect}", out.bytes(full)),
            remedy,
        );
    }

    let needed = new_partitions.saturating_mul(INODES_OF_PARTITION).saturating_add(INODES_SPARE);
    if let Some(free) = room.free_inodes.filter(|free| *free < needed) {
        out.add(
            if free < INODES_OF_PARTITION { Severity::Error } else { Severity::Warning },
            "storage.inodes",
            &format!("{} has {free} free inodes", path.display()),
            &format!(
                "each partition needs {INODES_OF_PARTITION}, and without one no segment or checkpoint can be written"
            ),
            "delete small files of other programs, or use a file system with more inodes",
        );
    }
}

fn judge_sync(node: &Node, path: &Path, dir: &DirFacts, out: &mut Diagnosis) {
    let topics = node.topic_defaults();
    let (limit, effect) = match &node.config {
        // An election needs four fsyncs within its timeout: a vote and a first log entry, each on two machines.
        NodeConfig::Controller(config) => {
            (config.quorum.election_timeout / 4, "every metadata change waits for it, and elections may time out")
        }
        NodeConfig::Broker(_) if topics.write_caching && topics.flush_messages > 1 => {
            (CACHING_BROKER_SYNC_MAX, "checkpoints, new partitions and clean shutdowns are slow")
        }
        NodeConfig::Broker(_) => (BROKER_SYNC_MAX, "producers with acks=all and consumers wait for it"),
    };
    if let Some(time) = dir.sync_time.filter(|time| *time > limit) {
        let problem = format!("fsync in {} takes {}", path.display(), out.span(time));
        out.warning("storage.slow_sync", &problem, effect, "use a faster disk, or one that no busy program shares");
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::Uuid;

    use super::super::tests::{BROKER, CONTROLLER, check, check_all};
    use super::*;
    use crate::facts::{Holder, UserName};

    #[test]
    fn access_and_owners() {
        let root = || UserName { id: 0, name: "root".into() };
        check(BROKER, |facts| facts.nodes[0].dirs[0].1 = Err(Duration::from_secs(15)), "error storage.hangs");
        check(BROKER, |facts| facts.dir().access_fault = Some("denied".into()), "error storage.access");
        check(BROKER, |facts| facts.dir().write_fault = Some("a lock fails".into()), "error storage.write");
        check(BROKER, |facts| facts.dir().foreign_entry = Some(("t-0".into(), root())), "warning storage.owner");
        check(BROKER, |facts| facts.dir().foreign_entry = Some((LOCK.into(), root())), "error storage.owner");
        check(
            BROKER,
            |facts| (facts.machine.user, facts.dir().parent_owner.id) = (root(), 998),
            "warning storage.owner",
        );
        check(&format!("{BROKER}log.dirs=data"), |_| (), "note storage.relative");
    }

    #[test]
    fn identities_and_locks() {
        check(BROKER, |facts| facts.dir().meta = None, "note storage.unformatted");
        check(BROKER, |facts| (facts.dir().meta, facts.dir().partitions) = (None, 1), "error storage.meta");
        let damaged = || odradek_common::meta_properties::MetaProperties::parse("", "m".as_ref()).map_err(Into::into);
        check(BROKER, |facts| facts.dir().meta = Some(damaged()), "error storage.meta");
        check(BROKER, |facts| facts.meta().node_id = 2, "error storage.other_node");
        for (program, expected) in [("odradek-broker", ""), ("java", "error storage.locked")] {
            let holder = Holder { pid: Some(7), program: Some(program.into()), user: None };
            check(BROKER, |facts| facts.dir().lock_holder = Some(holder), expected);
        }
        check_all(
            &[CONTROLLER, BROKER],
            |facts| facts.meta().cluster_id = "other".into(),
            "error storage.other_cluster",
        );
    }

    #[test]
    fn several_directories() {
        let two = format!("{BROKER}log.dirs=/a,/b");
        check(&two, |_| (), "");
        check(&two, |facts| facts.dir().meta = None, "warning storage.new_dir");
        check(&two, |facts| facts.dir().device = "/b".into(), "warning storage.same_disk");
        check(&two, |facts| facts.dir().real_path = "/b".into(), "error storage.shared");
        check(&two, |facts| facts.dir().real_path = "/b/a".into(), "warning storage.nested");
        check(&two, |facts| facts.meta().cluster_id = "other".into(), "error storage.other_cluster");
        let copy = |facts: &mut Facts| {
            facts.meta().directory_id = Some(Uuid::ONE);
            facts.nodes[0].dirs[1].1.as_mut().unwrap().meta = facts.dir().meta.clone();
        };
        check(&two, copy, "error storage.copied");
        check_all(&[CONTROLLER, BROKER], |facts| facts.dir().device = "/data/broker".into(), "");
        check_all(&[CONTROLLER, BROKER], |facts| facts.dir().real_path = "/data/broker".into(), "error storage.shared");
    }

    #[test]
    fn file_systems_and_their_options() {
        for (kind, option, expected) in [
            ("xfs", "noatime", ""),
            ("btrfs", "relatime", ""),
            ("ext4", "errors=remount-ro", ""),
            ("ext4", "ro", "error storage.read_only"),
            ("ext4", "nobarrier", "warning storage.mount_option"),
            ("ext4", "sync", "warning storage.mount_option"),
            ("tmpfs", "rw", "warning storage.file_system"),
            ("overlay", "rw", "warning storage.file_system"),
            ("fuse.s3fs", "rw", "warning storage.file_system"),
            ("zfs", "rw", "note storage.file_system"),
            ("vfat", "rw", "warning storage.file_system"),
            ("nfs4", "soft", "warning storage.file_system, warning storage.mount_option"),
        ] {
            let mount = Mount { point: "/".into(), kind: kind.into(), options: vec![option.into()] };
            check(BROKER, |facts| facts.dir().mount = Some(mount), expected);
        }
    }

    #[test]
    fn free_space_and_inodes() {
        for (config, total_mib, free_mib, inodes, expected) in [
            (BROKER, 500_000, 3000, None, ""),
            (BROKER, 500_000, 1500, None, "warning storage.space"),
            (BROKER, 500_000, 900, None, "error storage.space"),
            (BROKER, 1000, 900, Some(5000), ""),
            (BROKER, 1000, 900, Some(500), "warning storage.inodes"),
            (BROKER, 1000, 900, Some(0), "error storage.inodes"),
            (CONTROLLER, 500_000, 900, None, ""),
            (CONTROLLER, 500_000, 1, None, "error storage.space"),
        ] {
            let room = DiskRoom { total_bytes: total_mib * MIB, free_bytes: free_mib * MIB, free_inodes: inodes };
            check(config, |facts| facts.dir().space = Some(room), expected);
        }
    }

    #[test]
    fn slow_fsync() {
        let caching = format!("{BROKER}odradek.write.caching=true\n");
        let flushing_each = format!("{caching}log.flush.interval.messages=1");
        let flushing_later = format!("{caching}log.flush.interval.messages=1000");
        for (config, sync_ms, expected) in [
            (BROKER, 40, ""),
            (BROKER, 300, "warning storage.slow_sync"),
            (caching.as_str(), 300, ""),
            (caching.as_str(), 2000, "warning storage.slow_sync"),
            (flushing_each.as_str(), 300, "warning storage.slow_sync"),
            (flushing_later.as_str(), 300, ""),
            (CONTROLLER, 300, "warning storage.slow_sync"),
        ] {
            check(config, |facts| facts.dir().sync_time = Some(Duration::from_millis(sync_ms)), expected);
        }
    }
}
