//! Reads the facts of a data directory and of its file system.
//!
//! The write probe uses an unnamed file (`O_TMPFILE`), which no node sees and no crash leaves behind. A node's
//! directory lock is only queried, because a probe that acquired it could prevent the node from starting.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use odradek_broker_storage::{LOCK, parse_partition};
use odradek_common::fs::{Fs, RealFs};
use odradek_common::meta_properties::{self, MetaProperties};
use odradek_common::quorum_properties::QuorumProperties;
use odradek_common::time::Timestamp;
use odradek_metadata::broker_copy;
use rustix::fs::{Access, Mode, OFlags};

use super::{process, text};
use crate::facts::{DirFacts, DiskRoom, Holder, Mount};

/// The maximum number of files examined inside subdirectories. The data directory's own entries do not count.
const INNER_FILES_MAX: usize = 20_000;
const SYNCS: usize = 3;
/// No further fsync is measured once the earlier ones have taken this long in total.
const SYNCS_TIME_MAX: Duration = Duration::from_secs(1);

pub fn read(dir: &Path) -> DirFacts {
    let (present, real_path) = resolve(dir);
    let mut facts = DirFacts { exists: present == real_path, real_path, ..DirFacts::default() };
    facts.mount = mount_of(&fs::read("/proc/self/mountinfo").unwrap_or_default(), &present);
    facts.access_fault = access_fault(dir, &present, facts.exists);

    let Ok(status) = fs::metadata(&present) else { return facts };
    facts.owner = process::user_name(status.uid());
    facts.parent_owner = process::user_name(fs::metadata(present.join("..")).map_or(0, |parent| parent.uid()));
    facts.device = disk_of(status.dev());
    facts.space = rustix::fs::statvfs(&present).ok().filter(|stat| stat.f_blocks > 0).map(|stat| DiskRoom {
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        free_inodes: (stat.f_files > 0).then_some(stat.f_favail),
    });

    if facts.exists && status.is_dir() {
        facts.meta = MetaProperties::read(&RealFs, dir).map_err(Into::into).transpose();
        let quorum = QuorumProperties::read(&RealFs, dir).unwrap_or_default();
        facts.ignores_voters = quorum.generation.is_some() || quorum.initial_controllers.is_some();
        facts.has_lock_file = present.join(LOCK).exists();
        facts.lock_holder = lock_holder(&present.join(LOCK));
        read_entries(&mut facts, &present);
        if let Ok(file) = File::open(dir.join(broker_copy::FILE_NAME))
            && let Ok(copy) = broker_copy::read(&mut io::BufReader::new(file))
        {
            facts.add_metadata(&copy.image);
        }
    }

    if facts.access_fault.is_none() {
        match probe_writes(&present) {
            Ok(time) => facts.sync_time = time,
            Err(error) => facts.write_fault = Some(error.to_string()),
        }
    }
    facts
}

/// Returns the reason why the current user cannot create or append to `file`, if there is one.
pub fn append_fault(file: &Path) -> Option<String> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (path, access) =
        if file.exists() { (file, Access::WRITE_OK) } else { (dir, Access::WRITE_OK | Access::EXEC_OK) };
    rustix::fs::access(path, access).err().map(|error| format!("{}: {error}", path.display()))
}

pub fn is_readable_by_all(file: &Path) -> bool {
    let permits = |path: &Path, bit| fs::metadata(path).is_ok_and(|status| status.mode() & bit != 0);
    fs::canonicalize(file)
        .is_ok_and(|file| permits(&file, 0o004) && file.ancestors().skip(1).all(|dir| permits(dir, 0o001)))
}

/// Returns the nearest existing ancestor of `dir` (or `dir` itself if it exists), and the path of `dir`. Both are
/// absolute, with symlinks resolved.
fn resolve(dir: &Path) -> (PathBuf, PathBuf) {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let found = dir.ancestors().find_map(|ancestor| Some((fs::canonicalize(ancestor).ok()?, ancestor)));
    let Some((present, ancestor)) = found else { return (PathBuf::new(), dir) };
    let mut real = present.clone();
    for part in dir.components().skip(ancestor.components().count()) {
        match part {
            Component::ParentDir => drop(real.pop()),
            part => real.push(part),
        }
    }
    (present, real)
}

fn access_fault(dir: &Path, present: &Path, exists: bool) -> Option<String> {
    if !present.is_dir() {
        return Some(format!("{} is not a directory", present.display()));
    }
    if let Some(link) = dir.ancestors().find(|path| !exists && path.is_symlink() && !path.exists()) {
        return Some(format!("the symlink {} is broken", link.display()));
    }
    let access = Access::WRITE_OK | Access::EXEC_OK | if exists { Access::READ_OK } else { Access::empty() };
    let error = rustix::fs::access(present, access).err()?;
    Some(if exists { error.to_string() } else { format!("it cannot be created in {}: {error}", present.display()) })
}

/// Returns the deepest mount that contains `path`, and the last one listed if several share a mount point.
/// `proc_pid_mountinfo(5)` defines the table.
fn mount_of(table: &[u8], path: &Path) -> Option<Mount> {
    let mounts = table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ');
        let point = unescape(fields.nth(4)?);
        let own = fields.next()?;
        let mut rest = fields.skip_while(|field| *field != b"-").skip(1).map(String::from_utf8_lossy);
        let kind = rest.next()?.into_owned();
        let options = format!("{},{}", String::from_utf8_lossy(own), rest.nth(1)?);
        path.starts_with(&point).then(|| Mount {
            point,
            kind,
            options: options.split(',').map(str::to_owned).collect(),
        })
    });
    mounts.max_by_key(|mount| mount.point.components().count())
}

/// Decodes a path in `mountinfo`, where the kernel escapes whitespace and backslashes as three octal digits.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((first, rest)) = field.split_first() {
        let digits = rest.split_at_checked(3).filter(|_| *first == b'\\');
        let escaped =
            digits.and_then(|(digits, rest)| Some((u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?, rest)));
        let (byte, rest) = escaped.unwrap_or((*first, rest));
        bytes.push(byte);
        field = rest;
    }
    OsString::from_vec(bytes).into()
}

fn disk_of(device: u64) -> String {
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let Ok(mut block) = fs::canonicalize(format!("/sys/dev/block/{number}")) else { return number };
    if block.join("partition").exists() {
        block.pop();
    }
    block.file_name().map_or(number, |name| name.to_string_lossy().into_owned())
}

/// Counts the partitions, and finds the newest file and an entry that the node's user may not access. Skips files that
/// a running node deletes in the meantime.
fn read_entries(facts: &mut DirFacts, dir: &Path) {
    let list = |dir: &Path| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.path(), fs::metadata(entry.path()).ok()?)))
    };
    let outer: Vec<_> = list(dir).filter(|(path, _)| !path.ends_with("lost+found")).collect();
    let dirs = || outer.iter().filter(|(_, status)| status.is_dir()).map(|(path, _)| path.as_path());
    facts.partitions = dirs().filter_map(|path| parse_partition(path.file_name()?.to_str()?)).count() as u64;
    let inner: Vec<_> = dirs().flat_map(list).take(INNER_FILES_MAX).collect();
    let all = || outer.iter().chain(&inner);
    let newest = all().max_by_key(|(_, status)| status.mtime());
    facts.newest_file = newest.map(|(path, status)| (path.clone(), Timestamp(status.mtime().saturating_mul(1000))));
    let foreign = all().find(|(path, status)| is_foreign(path, status, facts.owner.id));
    facts.foreign_entry = foreign.map(|(path, status)| (path.clone(), process::user_name(status.uid())));
}

/// Returns true if the node's user lacks the access that it needs to `path`. Root may write everything, so when run as
/// root this checks on behalf of the directory's owner.
fn is_foreign(path: &Path, status: &Metadata, dir_owner: u32) -> bool {
    let is_only_read = path.ends_with(meta_properties::FILE_NAME);
    if rustix::process::geteuid().is_root() {
        let shared = if is_only_read { 0o044 } else { 0o022 };
        return dir_owner != 0 && status.uid() != dir_owner && status.mode() & shared == 0;
    }
    rustix::fs::access(path, if is_only_read { Access::READ_OK } else { Access::WRITE_OK })
        == Err(rustix::io::Errno::ACCESS)
}

/// Returns the process that holds the lock file. Both Odradek and Kafka take a lock that `fcntl` reports, even across
/// containers and over NFS.
fn lock_holder(path: &Path) -> Option<Holder> {
    let file = File::open(path).ok();
    let queried = file.as_ref().and_then(conflicting_lock);
    drop(file);

    let inode = format!(":{}", fs::metadata(path).ok()?.ino());
    // `/proc/locks` also works for a user who may not open the file. Only the inode is compared, because on btrfs the
    // device numbers in that table differ from those of `stat`.
    let table = text("/proc/locks").unwrap_or_default();
    let listed = table.lines().filter_map(|line| match *line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [_, _, _, "WRITE", pid, file, ..] if file.ends_with(&inode) => pid.parse::<u32>().ok(),
        _ => None,
    });
    let listed = listed.map(|pid| process::holder(Some(pid))).find(|holder| {
        holder.program.as_ref().is_some_and(|program| program.starts_with("odradek") || program == "java")
    });

    match queried {
        Some(None) => None,
        Some(Some(pid @ 1..)) => Some(process::holder(u32::try_from(pid).ok())),
        Some(Some(_)) => listed.or_else(|| Some(process::holder(process::with_descriptor(path)))),
        None => listed,
    }
}

/// Queries the write lock on `file`. Returns `Some(None)` if there is no such lock, and `None` if the query fails. The
/// holder's process ID is not positive if it is unknown.
fn conflicting_lock(file: &File) -> Option<Option<libc::pid_t>> {
    // SAFETY: `flock` consists of integers, and outlives the call. The descriptor is open. `F_GETLK` takes no lock.
    #[allow(unsafe_code)]
    let (result, lock) = unsafe {
        let mut lock: libc::flock = std::mem::zeroed();
        lock.l_type = libc::F_RDLCK as libc::c_short;
        (libc::fcntl(file.as_raw_fd(), libc::F_GETLK, &raw mut lock), lock)
    };
    (result == 0).then(|| (lock.l_type != libc::F_UNLCK as libc::c_short).then_some(lock.l_pid))
}

#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("a write fails: {0}")]
    Write(io::Error),
    #[error("fsync fails: {0}")]
    Sync(io::Error),
    #[error("a lock fails: {0}")]
    Lock(io::Error),
}

/// Writes, syncs and locks a temporary file, and returns the shortest fsync time. Returns `None` if the file cannot be
/// opened, as on a file system without `O_TMPFILE`.
fn probe_writes(dir: &Path) -> Result<Option<Duration>, ProbeError> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let Ok(file) = rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR).map(File::from) else { return Ok(None) };
    let mut times = Vec::new();
    while times.len() < SYNCS && times.iter().sum::<Duration>() < SYNCS_TIME_MAX {
        file.write_all_at(&[1; 4096], 0).map_err(ProbeError::Write)?;
        let began = Instant::now();
        file.sync_data().map_err(ProbeError::Sync)?;
        times.push(began.elapsed());
    }
    match RealFs.lock(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd()))) {
        Err(error) if error.raw_os_error() == Some(libc::ENOLCK) || error.kind() == io::ErrorKind::Unsupported => {
            Err(ProbeError::Lock(error))
        }
        _ => Ok(times.into_iter().min()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deepest_and_latest_mount_counts() {
        let table = b"32 2 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard\n\
            33 32 0:29 / /my\\040data rw - xfs /dev/vdb rw\n\
            34 33 0:30 / /my\\040data ro master:2 shared:3 - nfs4 server:/a rw,soft\n";
        let found = |path: &str| mount_of(table, Path::new(path)).map(|mount| (mount.kind, mount.options.join(",")));
        assert_eq!(found("/my data/logs"), Some(("nfs4".to_owned(), "ro,rw,soft".to_owned())));
        assert_eq!(found("/my database"), Some(("ext4".to_owned(), "rw,relatime,rw,discard".to_owned())));
    }

    #[test]
    fn a_directory_is_read_and_stays_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let missing = read(&dir.path().join("a/b"));
        assert!(!missing.exists && missing.access_fault.is_none() && missing.write_fault.is_none());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        for name in ["orders-0", "orders-1", "other"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join(LOCK), "").unwrap();
        let present = read(dir.path());
        assert!(present.exists && present.meta.is_none() && present.lock_holder.is_none());
        assert_eq!(present.partitions, 2);
        assert!(read(&dir.path().join(LOCK).join("below")).access_fault.unwrap().ends_with("is not a directory"));
    }
}
