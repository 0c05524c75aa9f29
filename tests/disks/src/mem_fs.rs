//! [`MemFs`]: a file system in memory that knows what a crash may lose.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_common::fs::{DirEntry, DiskSpace, File, Fs, OpenMode, WholeFs};
use odradek_common::rng::Rng;
use odradek_common::time::Timestamp;
use parking_lot::Mutex;

use crate::state::{ContentChange, DiskState, Inode, NameChange, Node, tear, write};

const JOURNAL_BYTES_MAX: u64 = 64 * 1024;

/// A call, as a [`Fault`] sees it before it is carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Open,
    Create,
    Read,
    Write {
        bytes: usize,
    },
    SetLen,
    Sync,
    SyncDir,
    Rename,
    Remove,
    List,
    /// `exists`, `len` by name, or `space`.
    Look,
}

impl Operation {
    /// Whether it changes names or bytes, or makes them durable.
    pub fn is_mutation(self) -> bool {
        !matches!(self, Self::Open | Self::Read | Self::List | Self::Look)
    }
}

/// Runs before each call. An error that it returns replaces the call.
pub type Fault = Box<dyn FnMut(Operation, &Path) -> Option<io::Error> + Send>;

/// What happens to bytes and names that were not synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// The process is killed: the page cache survives, nothing is lost.
    Process,
    /// The power fails: everything that was not synced is lost.
    PowerLosesAll,
    /// The power fails: any part of what was not synced may have reached the disk.
    PowerTears,
    /// The file system shuts down and is mounted again: everything that was not synced is lost, but the machine has not rebooted.
    Remount,
}

/// A file system in memory. Clones share it.
///
/// - Writes to a file are durable after its `sync_data`. Until then each may survive whole, in part (cut at a sector) or not at
///   all, independently of the others.
/// - Creations, renames and removals are durable after `sync_dir` of their directory. Of the others a prefix survives, as with a
///   journal.
/// - A failed sync gives up what it should have made durable, as Linux does: the bytes can be read until the crash, and a later
///   sync that succeeds does not save them.
/// - Handles that were opened before a crash fail after it.
#[derive(Clone, Default)]
pub struct MemFs {
    state: Arc<Mutex<DiskState>>,
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

impl MemFs {
    pub fn new() -> Self {
        Self::default()
    }

    /// Ends this life: unsynced changes survive as `crash` says, handles and locks are void, the power is on again. `rng` decides
    /// what is torn.
    pub fn crash(&self, crash: Crash, rng: &mut dyn Rng) {
        let state = &mut *self.state.lock();
        state.life += 1;
        state.locks.clear();
        state.power_off_after = None;
        if crash == Crash::Process {
            return;
        }
        if crash != Crash::Remount {
            state.identity = None;
        }
        let pending = std::mem::take(&mut state.pending_names);
        let kept = match crash {
            Crash::PowerTears => rng.below(pending.len() as u64 + 1) as usize,
            Crash::Process | Crash::PowerLosesAll | Crash::Remount => 0,
        };
        for change in pending.iter().take(kept) {
            change.apply(&mut state.durable_names);
        }
        for inode in state.inodes.values_mut() {
            for change in std::mem::take(&mut inode.pending) {
                if crash == Crash::PowerTears {
                    tear(&change, &mut inode.durable, rng);
                }
            }
            inode.content = inode.durable.clone();
            inode.has_cache_mark = false;
        }
        state.names = state.durable_names.clone();
        let linked: BTreeSet<u64> =
            state.names.values().filter_map(|node| if let Node::File(id) = node { Some(*id) } else { None }).collect();
        state.inodes.retain(|id, _| linked.contains(id));
    }

    /// Installs a fault, or removes the present one.
    pub fn set_fault(&self, fault: Option<Fault>) {
        let state = &mut *self.state.lock();
        state.is_damaged |= fault.is_some();
        state.fault = fault;
    }

    /// Whether the disk has ever had a fault, corrupted a file or been put back from a copy. Crashes do not count.
    pub fn is_damaged(&self) -> bool {
        self.state.lock().is_damaged
    }

    /// Sets the source of [`File::modified`]. Without one, files have no time.
    pub fn set_clock(&self, clock: impl Fn() -> Option<Timestamp> + Send + 'static) {
        self.state.lock().clock = Some(Box::new(clock));
    }

    /// Lets so many more mutations succeed. All others fail until `crash`.
    pub fn power_off_after(&self, mutations: u64) {
        let state = &mut *self.state.lock();
        state.power_off_after = Some(state.mutations + mutations);
    }

    /// The number of mutations so far.
    pub fn mutations(&self) -> u64 {
        self.state.lock().mutations
    }

    /// Limits the total length of all files. A write beyond it stores what fits and fails with `StorageFull`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// An image of this disk: another one with the same content, all of it durable, nothing open and nothing locked.
    pub fn copy(&self) -> Self {
        let state = &*self.state.lock();
        let inodes = state.inodes.iter().map(|(id, inode)| {
            let content = inode.content.clone();
            let durable = inode.content.clone();
            (*id, Inode { content, durable, modified: inode.modified, ..Inode::default() })
        });
        let names = state.names.clone();
        let durable_names = state.names.clone();
        let copy = DiskState {
            names,
            durable_names,
            inodes: inodes.collect(),
            next_inode: state.next_inode,
            ..DiskState::default()
        };
        Self { state: Arc::new(Mutex::new(copy)) }
    }

    /// Replaces the disk by an empty one. No node may run on it.
    pub fn wipe(&self) {
        let state = &mut *self.state.lock();
        let life = state.life + 1;
        let mutations = state.mutations;
        *state = DiskState { life, mutations, is_damaged: state.is_damaged, ..DiskState::default() };
    }

    /// Replaces the content by that of a copy. No node may run on the disk.
    pub fn put_back(&self, copy: &Self) {
        let copy = std::mem::take(&mut *copy.copy().state.lock());
        let state = &mut *self.state.lock();
        *state = DiskState { life: state.life + 1, mutations: state.mutations + 1, is_damaged: true, ..copy };
    }

    /// Changes the bytes of a file durably, as a decaying disk does.
    pub fn corrupt(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let Some(Node::File(id)) = state.names.get(path).copied() else { return Err(not_found(path)) };
        let inode = state.inodes.get_mut(&id).ok_or_else(|| not_found(path))?;
        change(&mut inode.content);
        inode.durable = inode.content.clone();
        inode.pending.clear();
        state.is_damaged = true;
        Ok(())
    }

    /// The content of a file as readers see it now.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = &*self.state.lock();
        match state.names.get(path) {
            Some(Node::File(id)) => Ok(state.inodes.get(id).map(|inode| inode.content.clone()).unwrap_or_default()),
            _ => Err(not_found(path)),
        }
    }

    /// All files, by path.
    pub fn files(&self) -> Vec<PathBuf> {
        let state = &*self.state.lock();
        state.names.iter().filter(|(_, node)| matches!(node, Node::File(_))).map(|(path, _)| path.clone()).collect()
    }
}

impl Fs for MemFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let state = &mut *self.state.lock();
        state.check(Operation::Open, path)?;
        let id = match (state.names.get(path).copied(), mode) {
            (Some(Node::Dir), _) => {
                return Err(io::Error::new(io::ErrorKind::IsADirectory, path.display().to_string()));
            }
            (Some(Node::File(_)), OpenMode::CreateNew) => {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, path.display().to_string()));
            }
            (Some(Node::File(id)), _) => id,
            (None, OpenMode::Read | OpenMode::ReadWrite) => return Err(not_found(path)),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                let parent = path.parent().unwrap_or(Path::new(""));
                if !parent.as_os_str().is_empty() && state.names.get(parent) != Some(&Node::Dir) {
                    return Err(not_found(parent));
                }
                state.check(Operation::Create, path)?;
                state.next_inode += 1;
                let id = state.next_inode;
                state.inodes.insert(id, Inode { modified: state.now(), ..Inode::default() });
                state.change_name(NameChange::Link(path.to_path_buf(), Node::File(id)));
                id
            }
        };
        Ok(Arc::new(MemFile { fs: self.clone(), id, path: path.to_path_buf(), life: state.life, mode }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let mut missing: Vec<&Path> = path
            .ancestors()
            .filter(|dir| !dir.as_os_str().is_empty())
            .take_while(|dir| state.names.get(*dir) != Some(&Node::Dir))
            .collect();
        missing.reverse();
        for dir in missing {
            if state.names.contains_key(dir) {
                return Err(io::Error::new(io::ErrorKind::NotADirectory, dir.display().to_string()));
            }
            state.check(Operation::Create, dir)?;
            state.change_name(NameChange::Link(dir.to_path_buf(), Node::Dir));
        }
        Ok(())
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = &mut *self.state.lock();
        state.check(Operation::List, path)?;
        if state.names.get(path) != Some(&Node::Dir) {
            return Err(not_found(path));
        }
        let below = state.names.range(path.to_path_buf()..).take_while(|(name, _)| name.starts_with(path));
        let mut entries: Vec<DirEntry> = below
            .filter(|(name, _)| name.parent() == Some(path))
            .filter_map(|(name, node)| {
                Some(DirEntry { name: name.file_name()?.to_str()?.to_owned(), is_dir: *node == Node::Dir })
            })
            .collect();
        entries.sort();
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let state = &mut *self.state.lock();
        state.check(Operation::Rename, from)?;
        if !state.names.contains_key(from) {
            return Err(not_found(from));
        }
        state.change_name(NameChange::Rename(from.to_path_buf(), to.to_path_buf()));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.state.lock();
        state.check(Operation::Remove, path)?;
        if !matches!(state.names.get(path), Some(Node::File(_))) {
            return Err(not_found(path));
        }
        state.change_name(NameChange::Unlink(path.to_path_buf()));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.state.lock();
        state.check(Operation::Remove, path)?;
        if state.names.get(path) != Some(&Node::Dir) {
            return Err(not_found(path));
        }
        state.change_name(NameChange::Unlink(path.to_path_buf()));
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = &mut *self.state.lock();
        state.check(Operation::Look, path)?;
        Ok(state.names.contains_key(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let state = &mut *self.state.lock();
        state.check(Operation::SyncDir, path)?;
        let (durable, pending) = std::mem::take(&mut state.pending_names).into_iter().partition(|c| c.is_in(path));
        state.pending_names = pending;
        let durable: Vec<NameChange> = durable;
        for change in durable {
            change.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let state = &mut *self.state.lock();
        if !state.locks.insert(path.to_path_buf()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(LockGuard { fs: self.clone(), path: path.to_path_buf(), life: state.life }))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let state = &mut *self.state.lock();
        state.check(Operation::Look, path)?;
        let total = state.capacity_bytes.unwrap_or(1 << 40);
        Ok(DiskSpace { total, available: total.saturating_sub(state.used_bytes()), ..DiskSpace::default() })
    }

    /// The journal is small, so that short runs reuse it many times.
    fn journal_bytes_max(&self, _dir: &Path) -> io::Result<u64> {
        Ok(JOURNAL_BYTES_MAX)
    }

    fn identity(&self, _path: &Path) -> io::Result<u64> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Ok(*self.state.lock().identity.get_or_insert_with(|| NEXT.fetch_add(1, Ordering::Relaxed)))
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        let state = &mut *self.state.lock();
        state.check(Operation::Look, path)?;
        let Some(Node::File(id)) = state.names.get(path) else { return Err(not_found(path)) };
        Ok(state.inodes.get(id).map_or(0, |inode| inode.content.len() as u64))
    }

    fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
        let state = &mut *self.state.lock();
        state.check(Operation::Open, dir)?;
        Ok(Arc::new(MemWhole { fs: self.clone(), dir: dir.to_path_buf(), life: state.life }))
    }
}

#[derive(Debug)]
struct MemWhole {
    fs: MemFs,
    dir: PathBuf,
    life: u64,
}

impl WholeFs for MemWhole {
    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.fs.state.lock();
        if state.life != self.life {
            return Err(io::Error::other("the node that opened this file system has crashed"));
        }
        if let Err(error) = state.check(Operation::Sync, &self.dir) {
            if !state.is_off() {
                state.inodes.values_mut().for_each(|inode| inode.pending.clear());
            }
            return Err(error);
        }
        for change in std::mem::take(&mut state.pending_names) {
            change.apply(&mut state.durable_names);
        }
        for inode in state.inodes.values_mut() {
            inode.pending.clear();
            inode.durable = inode.content.clone();
        }
        Ok(())
    }
}

impl fmt::Debug for MemFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemFs")
    }
}

struct LockGuard {
    fs: MemFs,
    path: PathBuf,
    life: u64,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let state = &mut *self.fs.state.lock();
        if state.life == self.life {
            state.locks.remove(&self.path);
        }
    }
}

struct MemFile {
    fs: MemFs,
    id: u64,
    path: PathBuf,
    life: u64,
    mode: OpenMode,
}

impl fmt::Debug for MemFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemFile {}", self.path.display())
    }
}

impl MemFile {
    fn with<T>(&self, operation: Operation, work: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        let state = &mut *self.fs.state.lock();
        if state.life != self.life {
            return Err(io::Error::other("the node that opened this file has crashed"));
        }
        if self.mode == OpenMode::Read && operation.is_mutation() && operation != Operation::Sync {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "opened for reading"));
        }
        state.check(operation, &self.path)?;
        let modified =
            if matches!(operation, Operation::Write { .. } | Operation::SetLen) { state.now() } else { None };
        // An unlinked file lives on for whoever has it open.
        let inode = state.inodes.entry(self.id).or_default();
        inode.modified = modified.or(inode.modified);
        Ok(work(inode))
    }
}

impl File for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with(Operation::Read, |inode| {
            let rest = inode.content.get(offset as usize..).unwrap_or_default();
            let len = rest.len().min(buffer.len());
            buffer[..len].copy_from_slice(&rest[..len]);
            len
        })
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let mut data = buffers.iter().map(|buffer| &**buffer).collect::<Vec<&[u8]>>().concat();
        let bytes = data.len();
        let room = self.fs.state.lock().room();
        let is_full = self.with(Operation::Write { bytes }, |inode| {
            let growth = (offset + bytes as u64).saturating_sub(inode.content.len() as u64);
            let missing = room.map_or(0, |room| growth.saturating_sub(room));
            data.truncate(bytes.saturating_sub(missing as usize));
            write(&mut inode.content, offset as usize, &data);
            inode.pending.push(ContentChange::Write(offset as usize, data));
            missing > 0
        })?;
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn len(&self) -> io::Result<u64> {
        self.with(Operation::Read, |inode| inode.content.len() as u64)
    }

    fn modified(&self) -> Option<Timestamp> {
        self.fs.state.lock().inodes.get(&self.id)?.modified
    }

    fn set_cache_mark(&self, is_set: bool) -> io::Result<()> {
        let state = &mut *self.fs.state.lock();
        if state.life == self.life
            && let Some(inode) = state.inodes.get_mut(&self.id)
        {
            inode.has_cache_mark = is_set;
        }
        Ok(())
    }

    fn has_cache_mark(&self) -> bool {
        self.fs.state.lock().inodes.get(&self.id).is_some_and(|inode| inode.has_cache_mark)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(Operation::SetLen, |inode| {
            inode.content.resize(len as usize, 0);
            inode.pending.push(ContentChange::SetLen(len as usize));
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let synced = self.with(Operation::Sync, |inode| {
            for change in std::mem::take(&mut inode.pending) {
                change.apply(&mut inode.durable);
            }
        });
        let state = &mut *self.fs.state.lock();
        if synced.is_err()
            && state.life == self.life
            && !state.is_off()
            && let Some(inode) = state.inodes.get_mut(&self.id)
        {
            inode.pending.clear();
        }
        synced
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::rng::SplitMix64;

    use super::*;
    use crate::state::SECTOR_BYTES;

    fn put(fs: &MemFs, path: &str, bytes: &[u8]) -> Arc<dyn File> {
        let file = fs.open(Path::new(path), OpenMode::Create).expect("opened");
        file.write_all_at(&[IoSlice::new(bytes)], 0).expect("written");
        file
    }

    #[test]
    fn a_power_failure_keeps_what_was_synced() {
        let fs = MemFs::new();
        let dir = Path::new("/data/log");
        fs.create_dir_all(dir).expect("made");
        fs.sync_dir(Path::new("/data")).expect("synced");
        put(&fs, "/data/log/a", b"durable").sync_data().expect("synced");
        put(&fs, "/data/log/b", b"no name").sync_data().expect("synced");
        fs.sync_dir(dir).expect("synced");
        put(&fs, "/data/log/a", b"DURABLE and more");
        put(&fs, "/data/log/c", b"nothing");
        fs.remove_file(Path::new("/data/log/b")).expect("removed");
        fs.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));
        assert_eq!(fs.content(Path::new("/data/log/a")).expect("there"), b"durable");
        assert_eq!(fs.content(Path::new("/data/log/b")).expect("its removal was not durable"), b"no name");
        assert!(!fs.exists(Path::new("/data/log/c")).expect("asked"));
    }

    #[test]
    fn later_syncs_do_not_save_the_writes_of_a_failed_one() {
        let fs = MemFs::new();
        let file = put(&fs, "a", b"old");
        file.sync_data().expect("synced");
        fs.sync_dir(Path::new("")).expect("synced");
        put(&fs, "a", b"new");
        fs.set_fault(Some(Box::new(|operation, _| (operation == Operation::Sync).then(|| io::Error::other("EIO")))));
        assert!(file.sync_data().is_err());
        fs.set_fault(None);
        assert_eq!(fs.content(Path::new("a")).expect("there"), b"new");
        file.sync_data().expect("nothing is left to be synced");
        fs.crash(Crash::PowerTears, &mut SplitMix64::new(1));
        assert_eq!(fs.content(Path::new("a")).expect("there"), b"old");
    }

    #[test]
    fn copies_and_wiped_disks_are_independent() {
        let fs = MemFs::new();
        let file = put(&fs, "a", b"1");
        let copy = fs.copy();
        fs.wipe();
        assert!(file.len().is_err() && fs.files().is_empty());
        copy.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));
        assert_eq!(copy.content(Path::new("a")).expect("there"), b"1");
    }

    #[test]
    fn a_killed_process_loses_nothing_but_its_handles_and_locks() {
        let fs = MemFs::new();
        let file = put(&fs, "a", b"page cache");
        let lock = fs.lock(Path::new(".lock")).expect("free");
        assert!(fs.lock(Path::new(".lock")).is_err());
        fs.crash(Crash::Process, &mut SplitMix64::new(1));
        assert_eq!(fs.content(Path::new("a")).expect("there"), b"page cache");
        assert!(file.len().is_err());
        let again = fs.lock(Path::new(".lock")).expect("free after the crash");
        drop(lock);
        assert!(fs.lock(Path::new(".lock")).is_err(), "the old life's guard does not free the new life's lock");
        drop(again);
    }

    #[test]
    fn a_torn_write_survives_by_sectors() {
        let mut kept = BTreeSet::new();
        for seed in 0..64 {
            let fs = MemFs::new();
            put(&fs, "a", &[0; 2048]).sync_data().expect("synced");
            fs.sync_dir(Path::new("")).expect("synced");
            put(&fs, "a", &[1; 2048]);
            fs.crash(Crash::PowerTears, &mut SplitMix64::new(seed));
            let content = fs.content(Path::new("a")).expect("there");
            for sector in content.chunks(SECTOR_BYTES) {
                assert!(sector.iter().all(|byte| byte == &sector[0]));
            }
            kept.insert(content.iter().map(|byte| usize::from(*byte)).sum::<usize>() / SECTOR_BYTES);
        }
        assert!(kept.contains(&0) && kept.contains(&4) && kept.len() > 2, "{kept:?}");
    }

    #[test]
    fn faults_capacity_and_a_rename_of_a_directory() {
        let fs = MemFs::new();
        fs.create_dir_all(Path::new("t-0")).expect("made");
        put(&fs, "t-0/x", b"1");
        fs.rename(Path::new("t-0"), Path::new("t-0.gone")).expect("renamed");
        assert_eq!(fs.files(), [PathBuf::from("t-0.gone/x")]);
        fs.set_capacity(Some(4));
        let file = fs.open(Path::new("t-0.gone/x"), OpenMode::ReadWrite).expect("there");
        assert_eq!(file.write_all_at(&[IoSlice::new(b"12345")], 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
        fs.set_fault(Some(Box::new(|operation, _| (operation == Operation::Sync).then(|| io::Error::other("EIO")))));
        assert!(file.sync_data().is_err());
        fs.set_fault(None);
        fs.power_off_after(1);
        file.set_len(0).expect("the last one");
        assert!(file.set_len(1).is_err());
    }
}
