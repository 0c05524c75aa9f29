//! File system access through two small traits, [`Fs`] and [`File`], so that a test can tear, drop, corrupt, delay or
//! fail any single operation.
//!
//! `RealFs` is the implementation for the operating system's files. Calls may block, so a task that serves requests
//! should make them directly only where they are fast (an append to the page cache), and otherwise on the blocking
//! pool. Durability follows POSIX: data is durable after `File::sync_data`, and a file's name after `Fs::sync_dir` on
//! its directory.

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::Uuid;
use crate::time::Timestamp;

mod cache_budget;
mod cache_mark;
mod cached_pages;
mod direct;
mod kernel;
mod layer;
mod lock;
mod page_cache;
pub mod pipes;
mod real;
mod steps;
mod writeback;

pub use cached_pages::{FOLIO_BYTES, has_cachestat};
pub use direct::{DIRECT_ALIGNMENT, SECTOR_BYTES};
pub use layer::{FileLayer, FsLayer};
pub use real::RealFs;
pub use writeback::WRITE_BACK_BYTES;

/// How `Fs::open` treats existing and missing files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Opens an existing file read-only. The file may be a [pipe](pipes).
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates the file if it is missing. An existing file keeps its content.
    Create,
    /// Creates the file, and fails if it already exists.
    CreateNew,
}

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DirEntry {
    pub name: String,
    /// True for a directory, and for a symbolic link to a directory, which operators use to move a large partition to
    /// another disk.
    pub is_dir: bool,
}

/// Size of a file system and its free space, in bytes and in inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskSpace {
    pub total: u64,
    pub available: u64,
    /// Free bytes that the file system reserves for privileged users. They are not included in `available`.
    pub reserved: u64,
    /// The device ID, which is the same for all paths in one file system.
    pub device: u64,
    /// The total number of inodes, or 0 if the file system has no fixed limit.
    pub inodes_total: u64,
    pub inodes_available: u64,
}

impl DiskSpace {
    /// Returns the size without the reserved bytes. As in `df`, the used share of a disk is a share of this.
    pub fn capacity(&self) -> u64 {
        self.total.saturating_sub(self.reserved)
    }
}

/// Intended use of a range of a file, as a hint for the page cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice {
    DontNeed,
    /// Old data that was loaded for one reader, which has now read past it. It is evicted if memory is short.
    Passed,
    /// Doubles the kernel's read-ahead for this handle.
    Sequential,
}

/// A file system.
pub trait Fs: Send + Sync + Debug {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Creates a file that only its owner may read and write. The file must not exist.
    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path, OpenMode::CreateNew)
    }
    /// Removes all permissions on a file or directory from users other than its owner and its group.
    fn exclude_others(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the entries of a directory, sorted by name. Names that are not UTF-8 are omitted.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames `from` to `to`, replacing an existing `to`. The rename is durable after `sync_dir` on both parent
    /// directories.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its content. For a symbolic link to a directory, removes the files in the target and
    /// then the link.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the canonical path, with symbolic links resolved.
    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Makes creations, renames and removals in this directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Locks a file until the guard is dropped. Fails with `WouldBlock` if the lock is held, by this or another
    /// process.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Locks an existing file, and waits until the lock is free if the implementation supports that. Unlike with
    /// `lock`, `RealFs` takes only an `flock`, which Kafka ignores.
    fn lock_when_free(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.lock(path)
    }
    /// Returns true if the lock on `path` is held. This never creates the file, but briefly takes the lock if it is
    /// free.
    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        if !self.exists(path)? {
            return Ok(false);
        }
        match self.lock(path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            result => result.map(|_| false),
        }
    }
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// Returns the most disk space that the journal of the log directory `dir` may take. It is 0 if the files are in
    /// memory, where a sync costs nothing.
    fn journal_bytes_max(&self, _dir: &Path) -> io::Result<u64> {
        Ok(0)
    }
    /// Returns true if the file was created after its modification time, as is a copy made by `cp -a`, `rsync -a` or
    /// `tar`.
    fn is_copy(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }
    /// Returns a fingerprint that stays the same until the file or its metadata changes, or the machine reboots. A copy
    /// of the file has a different one. 0 means unknown.
    fn identity(&self, _path: &Path) -> io::Result<u64> {
        Ok(0)
    }
    /// Returns the length of the file at `path`.
    fn len(&self, path: &Path) -> io::Result<u64> {
        self.open(path, OpenMode::Read)?.len()
    }
    /// Opens a handle for syncing the whole file system that contains `dir`. Fails with `Unsupported` if such a sync
    /// would not report every failed write.
    fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
        not_whole(dir)
    }
}

fn not_whole(dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, format!("{}: not to be synced whole", dir.display())))
}

/// A handle for syncing a whole file system (`syncfs`). For thousands of files this takes one pass over the disk,
/// whereas syncing each file takes minutes.
pub trait WholeFs: Send + Sync + Debug {
    /// Makes all earlier writes of all processes durable, names included. Fails if a write to this file system has
    /// failed since the handle was opened or last synced, so open it before the first write.
    fn sync(&self) -> io::Result<()>;
}

/// An open file. All positions are absolute, so that any number of threads can share a handle.
pub trait File: Send + Sync + Debug {
    /// Reads at most `buffer.len()` bytes. Returns 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Reads like [`File::read_at`], but fails with `WouldBlock` instead of waiting for the disk. It does block if the
    /// file system does not reveal whether the data is cached.
    fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }
    /// Writes all buffers consecutively from `offset` on.
    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Truncates the file to length 0, unless it is already empty. A needless truncation is avoided because it makes
    /// ext4 flush the file when it is closed.
    fn clear(&self) -> io::Result<()> {
        if self.is_empty()? { Ok(()) } else { self.set_len(0) }
    }
    /// Makes the bytes and the length durable. After an error the file's state is unknown, and a retry may report
    /// success although bytes were lost.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes later writes bypass the page cache, as far as the file system allows, and returns the unit of their
    /// offsets and lengths. It is a multiple of [`SECTOR_BYTES`] that divides [`DIRECT_ALIGNMENT`], to which the buffers
    /// must be aligned in memory. The handle must not be read from.
    fn begin_direct_writes(&self) -> usize {
        SECTOR_BYTES
    }
    /// Writes `bytes` and makes them durable, in one request to the disk if it supports that.
    fn write_durably(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(&[IoSlice::new(bytes)], offset)?;
        self.sync_data()
    }
    /// Writes [`WRITE_BACK_BYTES`] starting at `offset` from the page cache to the disk, and waits for completion. This
    /// does not make them durable.
    ///
    /// Returns `false` if the file system does not support it. After an error, every later sync of this handle fails.
    fn write_back(&self, _offset: u64) -> io::Result<bool> {
        Ok(false)
    }
    fn advise(&self, _offset: u64, _len: u64, _advice: Advice) -> io::Result<()> {
        Ok(())
    }
    /// Makes later calls of [`File::read_at`] read from the device instead of the page cache, as far as the file system
    /// allows. The handle must not be written to.
    fn bypass_cache(&self) {}
    /// Returns true if the log that owns this file has recently written or verified this range, so that it may be sent
    /// without validation. A file that no log owns always returns true.
    fn is_verified(&self, _offset: u64, _len: usize) -> bool {
        true
    }
    /// Notifies the file's owner that a reader has found corrupt data in it.
    fn report_corruption(&self) {}
    /// Returns the first position at or after `offset` that is not in a hole of a sparse file, or `None` if there is no
    /// further data.
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        Ok(Some(offset))
    }
    /// Returns true if this range can be read without waiting for the disk, or if that is unknown. The result may be
    /// based on sampling.
    fn is_cached(&self, _offset: u64, _len: usize) -> bool {
        true
    }
    /// Returns the page size, which is the granularity of caching and of read errors.
    fn page_bytes(&self) -> u64 {
        4096
    }
    /// Returns the file descriptor, for `sendfile`. Simulated files have none.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Returns the ID of the file's log directory, if known. It selects the threads of the blocking pool that perform
    /// I/O on this file.
    fn disk(&self) -> Option<Uuid> {
        None
    }
    /// Returns the file's modification time, if known.
    fn modified(&self) -> Option<Timestamp> {
        None
    }
    /// Sets or clears a mark on the file that exists only in kernel memory, without disk I/O. The mark survives a
    /// process restart, but not a reboot or an unmount. The kernel may also drop it while the file is not open.
    fn set_cache_mark(&self, _is_set: bool) -> io::Result<()> {
        Ok(())
    }
    /// Returns true if the file has the mark set by [`File::set_cache_mark`], and false if it does not or that is
    /// unknown.
    fn has_cache_mark(&self) -> bool {
        false
    }

    /// Fills the whole buffer. Fails with `UnexpectedEof` if the file ends first.
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.read_at(buffer, offset) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => {
                    buffer = buffer.split_at_mut(read).1;
                    offset += read as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Adapts a [`File`] to `std::io::Read` and `std::io::Write`, starting at position 0.
pub struct FileCursor {
    file: Arc<dyn File>,
    position: u64,
}

impl FileCursor {
    pub fn new(file: Arc<dyn File>) -> Self {
        Self { file, position: 0 }
    }

    pub fn file(&self) -> &dyn File {
        &*self.file
    }

    /// Returns the number of bytes read or written so far.
    pub fn position(&self) -> u64 {
        self.position
    }
}

impl io::Read for FileCursor {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(bytes, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl io::Write for FileCursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(&[IoSlice::new(bytes)], self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a whole file. Fails if it is larger than `bytes_max`.
pub fn read_file(fs: &dyn Fs, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > bytes_max {
        let message = format!("{} has {len} bytes, more than the {bytes_max} it can have", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Replaces a small file so that a crash leaves either the old or the new one: writes and syncs a `.tmp` file, renames
/// it, and syncs the directory.
pub fn write_file_atomically(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_file(fs, path, |temporary| write_temporary(fs, temporary, bytes, true))
}

/// Like [`write_file_atomically`], but for secrets: the file is readable only by its owner from the moment it is
/// created.
pub fn write_private_file_atomically(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_private_file(fs, path, |out| io::Write::write_all(out, bytes)).map(drop)
}

/// Like [`write_private_file_atomically`], but the callback `write` streams the content. Returns a cursor at the end of
/// the new file.
pub fn replace_private_file(
    fs: &dyn Fs,
    path: &Path,
    write: impl FnOnce(&mut FileCursor) -> io::Result<()>,
) -> io::Result<FileCursor> {
    replace_file(fs, path, |temporary| {
        if fs.exists(temporary)? {
            fs.remove_file(temporary)?;
        }
        let mut out = FileCursor::new(fs.create_private(temporary)?);
        if let Err(error) = write(&mut out).and_then(|()| out.file.sync_data()) {
            // Free the space of the partial file, since the disk may be full.
            let _ = fs.remove_file(temporary);
            return Err(error);
        }
        Ok(out)
    })
}

fn replace_file<T>(fs: &dyn Fs, path: &Path, write: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = Path::new(&temporary);
    let written = write(temporary)?;
    fs.rename(temporary, path)?;
    path.parent().map_or(Ok(()), |parent| fs.sync_dir(parent))?;
    Ok(written)
}

/// Writes a temporary file that the caller will rename. If the write itself fails because the disk is full, the partial
/// file is removed to free its space.
pub fn write_temporary(fs: &dyn Fs, path: &Path, bytes: &[u8], sync: bool) -> io::Result<()> {
    let file = fs.open(path, OpenMode::Create)?;
    file.clear()?;
    match file.write_all_at(&[IoSlice::new(bytes)], 0) {
        Err(error) if is_full(&error) => {
            drop(file);
            let _ = fs.remove_file(path);
            return Err(error);
        }
        result => result?,
    }
    if sync { file.sync_data() } else { Ok(()) }
}

/// Returns true if `error` means that the disk or a quota is full, or that file descriptors are exhausted. Such errors
/// do not indicate a failed disk.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) || is_out_of_descriptors(error)
}

/// Returns true if a read failed because the device could not deliver a block. The data may be intact, and a retry may
/// succeed.
pub fn is_unreadable(error: &io::Error) -> bool {
    use rustix::io::Errno;
    // Direct I/O reports a medium error as ENODATA, and a failed integrity check as EILSEQ.
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::NODATA | Errno::ILSEQ))
}

/// Returns true if `error` means that the process or the system has reached its limit of open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    let code = rustix::io::Errno::from_io_error(error);
    matches!(code, Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE))
}

/// Repeats `operation` until it no longer fails for lack of a file descriptor, and blocks meanwhile. Calls `report`
/// about once a second.
pub fn wait_for_descriptor<T>(operation: impl Fn() -> io::Result<T>, report: impl Fn()) -> io::Result<T> {
    /// The attempts that are made without a pause, because other threads hold many descriptors only for a moment.
    const QUICK_ATTEMPTS: u64 = 32;
    const PAUSE: std::time::Duration = std::time::Duration::from_millis(10);
    const ATTEMPTS_PER_REPORT: u64 = 100;

    let mut attempts = 0_u64;
    loop {
        match operation() {
            Err(error) if is_out_of_descriptors(&error) => attempts += 1,
            result => return result,
        }
        if attempts.is_multiple_of(ATTEMPTS_PER_REPORT) {
            report();
        }
        if attempts < QUICK_ATTEMPTS { std::thread::yield_now() } else { std::thread::sleep(PAUSE) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_file_does_not_inherit_the_mode_of_a_former_attempt() {
        use std::os::unix::fs::PermissionsExt;
        let mode = |path: &Path| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).expect("set");
        std::fs::write(dir.path().join("keys.tmp"), "left over").expect("written");
        write_private_file_atomically(&RealFs, &dir.path().join("keys"), b"new").expect("written");
        assert_eq!(read_file(&RealFs, &dir.path().join("keys"), 100).expect("read"), b"new");
        RealFs.exclude_others(dir.path()).expect("changed");
        assert_eq!([mode(&dir.path().join("keys")), mode(dir.path())], [0o600, 0o750]);
    }

    #[test]
    fn an_atomic_write_replaces_the_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("meta.properties");
        for text in ["longer than the next", "short"] {
            write_file_atomically(&RealFs, &path, text.as_bytes()).expect("written");
            assert_eq!(read_file(&RealFs, &path, 100).expect("read"), text.as_bytes());
        }
        assert_eq!(read_file(&RealFs, &path, 3).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
