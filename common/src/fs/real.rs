//! [`RealFs`]: the files of the operating system.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use super::direct::{self, DirectReads};
use super::lock::{self, LockMode};
use super::page_cache::{PageCacheView, PageSource};
use super::writeback::WrittenRange;
use super::{
    Advice, DirEntry, DiskSpace, File, Fs, OpenMode, WholeFs, cache_budget, cache_mark, cached_pages, kernel, pipes,
    steps,
};
use crate::bulk;
use crate::time::Timestamp;

/// A log directory's journal may take one part in this many of its file system.
const JOURNAL_SHARE: u64 = 100;

/// The magic numbers of tmpfs and ramfs.
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58F6];

/// A file with a random ID that Linux generates at each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The files of the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealFs;

#[derive(Debug)]
struct RealFile {
    file: std::fs::File,
    cache: PageCacheView,
    written: WrittenRange,
    direct: OnceLock<DirectReads>,
}

impl RealFile {
    fn shared(file: std::fs::File) -> Arc<dyn File> {
        Arc::new(Self {
            file,
            cache: PageCacheView::default(),
            written: WrittenRange::default(),
            direct: OnceLock::new(),
        })
    }

    fn write_at_once(&self, buffers: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        // The kernel accepts at most IOV_MAX buffers per call.
        const BUFFERS_MAX: usize = 1024;
        for chunk in buffers.chunks(BUFFERS_MAX) {
            let mut left: usize = chunk.iter().map(|buffer| buffer.len()).sum();
            self.written.note(offset..offset.saturating_add(left as u64));

            let mut skip = 0;
            while left > 0 {
                // After a short write, which a signal or a nearly full disk can cause, continue with the rest of the
                // current buffer.
                let written = if skip == 0 {
                    rustix::io::pwritev(&self.file, chunk, offset)
                } else {
                    let mut passed = 0;
                    let rest = chunk.iter().find_map(|buffer| {
                        passed += buffer.len();
                        (passed > skip).then(|| buffer.get(buffer.len() - (passed - skip)..).unwrap_or_default())
                    });
                    rustix::io::pwrite(&self.file, rest.unwrap_or_default(), offset)
                };
                match written {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        left -= written;
                        skip += written;
                        offset += written as u64;
                    }
                    Err(rustix::io::Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

/// An open directory, whose descriptor is passed to `syncfs` to sync its file system.
#[derive(Debug)]
struct RealWhole(std::fs::File);

impl WholeFs for RealWhole {
    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.0)?)
    }
}

impl RealFs {
    /// Sets the umask so that all files and directories that this process creates from now on, including through
    /// libraries, are private to their owner.
    pub fn keep_new_files_private() {
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    }

    /// Like [`Self::keep_new_files_private`], but keeps an inherited umask that denies other users everything. With such
    /// a umask, as 027, the operator has chosen what the group may do.
    pub fn keep_new_files_from_others() {
        let inherited = rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        if inherited.contains(rustix::fs::Mode::RWXO) {
            rustix::process::umask(inherited);
        }
    }

    /// Denies other users access to `dir`, and so to the files that were created in it under a wider umask. Leaves a
    /// directory alone that several users share, such as `/tmp`, or that this user may not change.
    pub fn close_to_others(dir: &Path) {
        const OTHERS: u32 = 0o007;
        const STICKY: u32 = 0o1000;
        if let Ok(mode) = std::fs::metadata(dir).map(|metadata| metadata.mode())
            && mode & OTHERS != 0
            && mode & STICKY == 0
        {
            let _ = std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode & !OTHERS));
        }
    }
}

impl Fs for RealFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        if mode == OpenMode::Read
            && let Some(copy) = pipes::open(path)
        {
            return copy.map(RealFile::shared);
        }
        let mut options = std::fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::Create => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        Ok(RealFile::shared(options.open(path)?))
    }

    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = std::fs::OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        Ok(RealFile::shared(file))
    }

    fn exclude_others(&self, path: &Path) -> io::Result<()> {
        match std::fs::metadata(path)?.permissions().mode() & 0o7777 {
            mode if mode & 0o007 == 0 => Ok(()),
            mode => std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode & !0o007)),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            // Other names can be skipped, because Odradek creates only UTF-8 names.
            if let Ok(name) = entry.file_name().into_string() {
                let kind = match entry.file_type() {
                    // Where directory entries carry no type, as on XFS with `ftype=0`, `file_type` looks up the name,
                    // which may have been deleted by now.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    kind => kind?,
                };
                // A dangling link is not a directory.
                let is_dir = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
                entries.push(DirEntry { name, is_dir });
            }
        }
        entries.sort();
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if bulk::may_give_way() {
            steps::release_pages(path);
        }
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        if bulk::may_give_way()
            && let Ok(entries) = std::fs::read_dir(path)
        {
            entries.map_while(Result::ok).for_each(|entry| steps::release_pages(&entry.path()));
        }

        if !path.is_symlink() {
            return std::fs::remove_dir_all(path);
        }

        // The link is removed last, so that after a crash the remaining files can still be found.
        if let Ok(target) = std::fs::canonicalize(path) {
            for entry in std::fs::read_dir(&target)? {
                let entry = entry?;
                if !entry.file_type()?.is_dir() {
                    std::fs::remove_file(entry.path())?;
                }
            }
            // This fails for a mount point, and for a directory that has subdirectories. Both are left in place.
            let _ = std::fs::remove_dir(&target);
        }
        std::fs::remove_file(path)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        std::fs::canonicalize(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        std::fs::File::open(path)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = std::fs::OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        lock::take(&file, LockMode::Exclusive)?;
        Ok(Box::new(file))
    }

    fn lock_when_free(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = std::fs::OpenOptions::new().write(true).open(path)?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive)?;
        Ok(Box::new(file))
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        let file = match std::fs::File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            result => result?,
        };
        lock::is_refused(lock::take(&file, LockMode::Shared))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            total: stat.f_blocks * stat.f_frsize,
            available: stat.f_bavail * stat.f_frsize,
            reserved: stat.f_bfree.saturating_sub(stat.f_bavail) * stat.f_frsize,
            device: std::os::unix::fs::MetadataExt::dev(&std::fs::metadata(path)?),
            inodes_total: stat.f_files,
            inodes_available: stat.f_favail,
        })
    }

    fn journal_bytes_max(&self, dir: &Path) -> io::Result<u64> {
        if MEMORY_FILE_SYSTEMS.contains(&(rustix::fs::statfs(dir)?.f_type as u32)) {
            return Ok(0);
        }
        Ok(self.space(dir)?.total / JOURNAL_SHARE)
    }

    fn is_copy(&self, path: &Path) -> io::Result<bool> {
        let file = std::fs::metadata(path)?;
        Ok(file.created()? > file.modified()?)
    }

    fn identity(&self, path: &Path) -> io::Result<u64> {
        let file = std::fs::metadata(path)?;
        // File systems reuse the inodes of deleted files, so the creation time is included too.
        let born = file.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        let boot = std::fs::read(BOOT_ID).unwrap_or_default();
        // Overwriting the file with a copy keeps its inode and creation time, but no program can preserve its ctime.
        let changed = [file.ctime(), file.ctime_nsec()].map(i64::cast_unsigned);
        let parts = [file.dev(), file.ino(), born.map_or(0, |born| born.as_nanos() as u64), changed[0], changed[1]];
        Ok(crate::rng::mix(parts.into_iter().chain(boot.into_iter().map(u64::from))))
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        Ok(std::fs::metadata(path)?.len())
    }

    fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
        whole_by(dir, kernel::syncfs_reports_failures())
    }
}

fn whole_by(dir: &Path, syncfs_reports_failures: bool) -> io::Result<Arc<dyn WholeFs>> {
    if !syncfs_reports_failures {
        let message = "syncfs of this kernel does not report failed writes: each file is synced by itself";
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    Ok(Arc::new(RealWhole(std::fs::File::open(dir)?)))
}

impl PageSource for std::fs::File {
    fn page_bytes(&self) -> u64 {
        cached_pages::page_bytes()
    }

    fn count(&self, offset: u64, len: u64) -> io::Result<cached_pages::PageCounts> {
        cached_pages::count(self, offset, len)
    }

    fn ready_bytes(&self, offset: u64, len: usize) -> io::Result<usize> {
        cached_pages::ready_bytes(self, offset, len)
    }

    fn read_nowait(&self, buffer: &mut [u8], offset: u64) -> rustix::io::Result<usize> {
        rustix::io::preadv2(self, &mut [io::IoSliceMut::new(buffer)], offset, rustix::io::ReadWriteFlags::NOWAIT)
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }

    fn is_without_data(&self, offset: u64) -> bool {
        next_data(self, offset).is_ok_and(|data| data != Some(offset))
    }
}

fn next_data(file: &std::fs::File, offset: u64) -> io::Result<Option<u64>> {
    // This moves the descriptor's file position, which is harmless because all I/O uses absolute offsets.
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(offset)) {
        Ok(data) => Ok(Some(data)),
        Err(rustix::io::Errno::NXIO) => Ok(None),
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::OPNOTSUPP) => Ok(Some(offset)),
        Err(error) => Err(error.into()),
    }
}

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if let Some(direct) = self.direct.get() {
            bulk::give_way();
            direct.read(&self.file, buffer, offset)
        } else if bulk::may_give_way() {
            steps::read(buffer, offset, |step, start| self.cache.read(&self.file, step, start))
        } else {
            self.cache.read(&self.file, buffer, offset)
        }
    }

    fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.cache.read_now(&self.file, buffer, offset)
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        if bulk::may_give_way() {
            steps::write(buffers, offset, |step, start| self.write_at_once(step, start))
        } else {
            self.write_at_once(buffers, offset)
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.written.sync(&self.file)
    }

    fn begin_direct_writes(&self) -> usize {
        direct::enable_writes(&self.file)
    }

    fn write_durably(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            match rustix::io::pwritev2(&self.file, &[IoSlice::new(bytes)], offset, rustix::io::ReadWriteFlags::DSYNC) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = bytes.split_at(written).1;
                    offset += written as u64;
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn write_back(&self, offset: u64) -> io::Result<bool> {
        self.written.write_piece(&self.file, offset)
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) -> io::Result<()> {
        bulk::give_way();
        let advice = match advice {
            Advice::Passed if cache_budget::admits(len) => return Ok(()),
            Advice::DontNeed | Advice::Passed => rustix::fs::Advice::DontNeed,
            Advice::Sequential => rustix::fs::Advice::Sequential,
        };
        Ok(rustix::fs::fadvise(&self.file, offset, std::num::NonZeroU64::new(len), advice)?)
    }

    fn bypass_cache(&self) {
        self.direct.get_or_init(|| DirectReads::enable(&self.file));
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        next_data(&self.file, offset)
    }

    fn is_cached(&self, offset: u64, len: usize) -> bool {
        self.cache.is_cached(&self.file, offset, len)
    }

    fn page_bytes(&self) -> u64 {
        cached_pages::page_bytes()
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }

    fn modified(&self) -> Option<Timestamp> {
        let since = self.file.metadata().ok()?.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        i64::try_from(since.as_millis()).ok().map(Timestamp)
    }

    fn set_cache_mark(&self, is_set: bool) -> io::Result<()> {
        cache_mark::set(&self.file, is_set)
    }

    fn has_cache_mark(&self) -> bool {
        cache_mark::is_set(&self.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_many_buffers_are_read_back() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = RealFs.open(&dir.path().join("f"), OpenMode::CreateNew).expect("created");
        let parts: Vec<Vec<u8>> = (0..3000u32).map(|n| n.to_be_bytes().to_vec()).collect();
        let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        file.write_all_at(&slices, 7).expect("written");
        let mut back = vec![0; 12_000];
        file.read_exact_at(&mut back, 7).expect("read");
        assert_eq!(back, parts.concat());
        assert!(file.is_cached(0, 12_007));
        let mut now = [0; 4];
        assert_eq!(file.read_at_now(&mut now, 7 + 4 * 2999).expect("in memory"), 4);
        assert_eq!(u32::from_be_bytes(now), 2999);
        assert_eq!(file.read_exact_at(&mut back, 8).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_lock_is_exclusive_and_ends_with_its_guard() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(".lock");
        let held = RealFs.lock(&path).expect("first");
        assert_eq!(RealFs.lock(&path).err().map(|error| error.kind()), Some(io::ErrorKind::WouldBlock));
        assert!(RealFs.is_locked(&path).expect("looked at"));
        drop(held);
        assert!(!RealFs.is_locked(&path).expect("looked at"));
        assert!(!RealFs.is_locked(&dir.path().join("none")).expect("looked at"));
        RealFs.lock(&path).expect("free again");
    }

    #[test]
    fn syncfs_is_used_only_where_it_reports_failed_writes() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        whole_by(dir.path(), true).expect("supported").sync().expect("synced");
        let refused = whole_by(dir.path(), false).expect_err("not supported");
        assert_eq!(refused.kind(), io::ErrorKind::Unsupported);
        assert_eq!(RealFs.whole(dir.path()).is_ok(), kernel::syncfs_reports_failures());
    }

    #[test]
    fn a_link_to_a_directory_is_removed_with_its_files() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let far = dir.path().join("far");
        let near = dir.path().join("near");
        std::fs::create_dir_all(far.join("t-0")).expect("made");
        std::fs::create_dir_all(far.join("others")).expect("made");
        std::fs::create_dir(&near).expect("made");
        for (name, target) in [("t-0", "t-0"), ("shared", "."), ("nowhere", "nowhere")] {
            std::os::unix::fs::symlink(far.join(target), near.join(name)).expect("linked");
        }
        std::fs::write(far.join("t-0/segment"), "records").expect("written");
        std::fs::write(far.join("segment"), "records").expect("written");
        let found: Vec<_> = RealFs.read_dir(&near).expect("read").into_iter().map(|entry| entry.is_dir).collect();
        assert_eq!(found, [false, true, true], "nowhere, shared, t-0");
        assert_eq!(RealFs.real_path(&near.join("t-0")).ok(), far.join("t-0").canonicalize().ok());
        for name in ["t-0", "shared", "nowhere"] {
            RealFs.remove_dir_all(&near.join(name)).expect("removed");
        }
        assert!(RealFs.read_dir(&near).expect("read").is_empty());
        let left: Vec<_> = RealFs.read_dir(&far).expect("read").into_iter().map(|entry| entry.name).collect();
        assert_eq!(left, ["others"], "what a partition's directory never has stays");
    }
}
