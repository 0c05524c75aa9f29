//! A disk with a gate: calls of a chosen kind wait there until the test opens it. Syncs are counted. The disk can also stand still
//! as a whole.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use odradek_common::fs::{DirEntry, DiskSpace, File, Fs, OpenMode};
use odradek_test_disks::MemFs;
use parking_lot::{Condvar, Mutex};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskCall {
    Sync,
    Rename,
    Read,
    Write,
}

#[derive(Debug, Default)]
struct GateState {
    /// Calls of this kind wait if their path contains this text.
    closed: Option<(DiskCall, String)>,
    waiting: usize,
    synced: Vec<PathBuf>,
    /// All operations on paths that contain this text wait.
    held: Option<String>,
    holding: usize,
    /// Writes to paths that contain this text take this long.
    slow: Option<(String, Duration)>,
    /// No page stays in the page cache.
    is_uncached: bool,
}

#[derive(Debug, Clone)]
pub struct GateFs {
    inner: MemFs,
    state: Arc<(Mutex<GateState>, Condvar)>,
}

impl GateFs {
    pub fn new(inner: &MemFs) -> Self {
        Self { inner: inner.clone(), state: Arc::default() }
    }

    /// Syncs of files below this path wait.
    pub fn close(&self, below: &str) {
        self.close_to(DiskCall::Sync, below);
    }

    pub fn close_to(&self, call: DiskCall, path_part: &str) {
        self.state.0.lock().closed = Some((call, path_part.to_owned()));
    }

    pub fn slow_down_writes(&self, path_part: &str, time: Duration) {
        self.state.0.lock().slow = Some((path_part.to_owned(), time));
    }

    pub fn set_uncached(&self, is_uncached: bool) {
        self.state.0.lock().is_uncached = is_uncached;
    }

    pub fn open_gate(&self) {
        self.state.0.lock().closed = None;
        self.state.1.notify_all();
    }

    /// All operations on paths that contain `part` wait until [`GateFs::go_on`].
    pub fn hold(&self, part: &str) {
        self.state.0.lock().held = Some(part.to_owned());
    }

    pub fn go_on(&self) {
        self.state.0.lock().held = None;
        self.state.1.notify_all();
    }

    /// Operations that are held now.
    pub fn holding(&self) -> usize {
        self.state.0.lock().holding
    }

    fn take_time(&self, path: &Path) {
        let (state, changed) = &*self.state;
        let mut state = state.lock();
        state.holding += 1;
        while state.held.as_ref().is_some_and(|part| path.to_string_lossy().contains(part)) {
            changed.wait(&mut state);
        }
        state.holding -= 1;
    }

    /// Calls that wait now.
    pub fn waiting(&self) -> usize {
        self.state.0.lock().waiting
    }

    /// The files that were synced since the last call, with this ending.
    pub fn take_synced(&self, ending: &str) -> Vec<PathBuf> {
        let synced = std::mem::take(&mut self.state.0.lock().synced);
        synced.into_iter().filter(|path| path.to_string_lossy().ends_with(ending)).collect()
    }

    fn pass(&self, call: DiskCall, path: &Path) {
        let (state, changed) = &*self.state;
        let mut state = state.lock();
        let path_text = path.to_string_lossy();
        let slow = state.slow.as_ref().filter(|(part, _)| call == DiskCall::Write && path_text.contains(part));
        if let Some(time) = slow.map(|(_, time)| *time) {
            changed.wait_for(&mut state, time);
        }
        state.waiting += 1;
        while state.closed.as_ref().is_some_and(|(closed, part)| *closed == call && path_text.contains(part)) {
            changed.wait(&mut state);
        }
        state.waiting -= 1;
        if call == DiskCall::Sync {
            state.synced.push(path.to_owned());
        }
    }
}

impl Fs for GateFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.take_time(path);
        Ok(Arc::new(GateFile { inner: self.inner.open(path, mode)?, path: path.to_owned(), gate: self.clone() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.take_time(path);
        self.inner.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.take_time(path);
        self.inner.read_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.take_time(from);
        self.pass(DiskCall::Rename, to);
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.take_time(path);
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.take_time(path);
        self.inner.remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.take_time(path);
        self.inner.exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.take_time(path);
        self.inner.sync_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.take_time(path);
        self.inner.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.take_time(path);
        self.inner.space(path)
    }

    fn journal_bytes_max(&self, dir: &Path) -> io::Result<u64> {
        self.inner.journal_bytes_max(dir)
    }
}

#[derive(Debug)]
struct GateFile {
    inner: Arc<dyn File>,
    path: PathBuf,
    gate: GateFs,
}

impl File for GateFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.gate.take_time(&self.path);
        self.gate.pass(DiskCall::Read, &self.path);
        self.inner.read_at(buffer, offset)
    }

    fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.gate.state.0.lock().is_uncached {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.read_at(buffer, offset)
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.gate.take_time(&self.path);
        self.gate.pass(DiskCall::Write, &self.path);
        self.inner.write_all_at(buffers, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.gate.take_time(&self.path);
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.gate.take_time(&self.path);
        self.inner.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.gate.take_time(&self.path);
        self.gate.pass(DiskCall::Sync, &self.path);
        self.inner.sync_data()
    }
}
