//! Handles running out of file descriptors (`ulimit -n`), which is not a disk failure: idle files are closed, and the
//! operation is retried.
//!
//! If there is still no descriptor, the operation fails, and its caller can retry later
//! ([`StorageError::is_full`](crate::StorageError::is_full)). An fsync waits for a descriptor instead, because after a
//! failed fsync the state of the disk is unknown. So does a change that cannot be given up halfway, such as a truncation.
//!
//! To make this rare, operations keep only a few files open. Files that await an fsync are passed by path
//! (`UnsyncedFile`).

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use odradek_common::fs::{self, DirEntry, File, Fs, OpenMode, WholeFs, is_out_of_descriptors, wait_for_descriptor};

use crate::open_files::OpenFiles;

/// How often an operation is tried while idle files are being closed. One retry is not enough, because other operations
/// may take the freed descriptors.
const ATTEMPTS_MAX: usize = 8;

thread_local! {
    /// True while this thread runs [`waiting_for_descriptors`].
    static MUST_WAIT: Cell<bool> = const { Cell::new(false) };
}

/// Runs `change`, whose calls to the file system wait for a free descriptor instead of failing.
pub(crate) fn waiting_for_descriptors<T>(change: impl FnOnce() -> T) -> T {
    let before = MUST_WAIT.replace(true);
    let outcome = change();
    MUST_WAIT.set(before);
    outcome
}

/// A file system layer, shared by all logs of a broker, that closes idle files and retries when no descriptor is free.
#[derive(Debug)]
pub(crate) struct DescriptorRetryFs {
    inner: Arc<dyn Fs>,
    files: Arc<OpenFiles>,
}

impl DescriptorRetryFs {
    pub fn new(inner: Arc<dyn Fs>, files: Arc<OpenFiles>) -> Self {
        Self { inner, files }
    }

    fn attempt<T>(&self, path: &Path, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let attempt = || self.close_and_retry(&operation);
        if MUST_WAIT.get() { retry_until_descriptor_is_free(path, attempt) } else { attempt() }
    }

    fn close_and_retry<T>(&self, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        for _ in 1..ATTEMPTS_MAX {
            match operation() {
                Err(error) if is_out_of_descriptors(&error) && self.files.close_some() => {}
                result => return result,
            }
        }
        operation()
    }
}

/// Retries `operation` until it no longer fails for lack of a file descriptor.
pub(crate) fn retry_until_descriptor_is_free<T>(path: &Path, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
    wait_for_descriptor(operation, || {
        let path = path.display();
        tracing::error!(
            event = "descriptors.exhausted",
            recurring = "files",
            "{path} waits to be opened: this process has no descriptor left, raise `ulimit -n`"
        );
    })
}

impl fs::FsLayer for DescriptorRetryFs {
    fn beneath(&self) -> &dyn Fs {
        &*self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.attempt(path, || self.inner.open(path, mode))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.attempt(path, || self.inner.read_dir(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.attempt(path, || self.inner.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        waiting_for_descriptors(|| self.attempt(path, || self.inner.sync_dir(path)))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.attempt(path, || self.inner.lock(path))
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.attempt(path, || self.inner.is_locked(path))
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        self.attempt(path, || self.inner.len(path))
    }

    fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
        self.attempt(dir, || self.inner.whole(dir))
    }
}
