//! A file system that waits for a free file descriptor instead of failing.
//!
//! A controller stops after any failed write of its Raft log or snapshots, because the state of its disk is then
//! unknown. A lack of descriptors says nothing about the disk, and passes. Meanwhile the controller looks like one with
//! a slow disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

use odradek_common::fs::{self, DirEntry, File, Fs, OpenMode, WholeFs, wait_for_descriptor};

#[derive(Debug)]
pub struct PatientFs(pub Arc<dyn Fs>);

fn wait<T>(path: &Path, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
    wait_for_descriptor(operation, || {
        tracing::error!(
            event = "descriptors.exhausted",
            recurring = "files",
            "{} waits to be opened: this process has no descriptor left, raise `ulimit -n`",
            path.display()
        );
    })
}

impl fs::FsLayer for PatientFs {
    fn beneath(&self) -> &dyn Fs {
        &*self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        wait(path, || self.0.open(path, mode))
    }

    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        wait(path, || self.0.create_private(path))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        wait(path, || self.0.read_dir(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        wait(path, || self.0.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        wait(path, || self.0.sync_dir(path))
    }

    fn lock_when_free(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        wait(path, || self.0.lock_when_free(path))
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        wait(path, || self.0.len(path))
    }

    fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
        self.0.whole(dir)
    }
}
