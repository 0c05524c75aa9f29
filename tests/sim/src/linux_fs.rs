//! Adds two limits of Linux to `MemFs`: names have at most 255 bytes, and a rename does not replace a directory with
//! entries. Shows each erasure of a log, and each new name of a file, to the oracles.

use std::io;
use std::path::Path;
use std::sync::Arc;

use odradek_common::fs::{self, File, Fs, OpenMode, WholeFs};
use odradek_test_disks::MemFs;

use crate::oracle::{erasures, healthy};
use crate::slow_disk::{SlowDisk, SlowFile};

/// Length of one component of a path, in bytes.
const NAME_MAX: usize = 255;

/// A disk as a node sees it.
#[derive(Debug)]
pub struct LinuxFs {
    pub fs: MemFs,
    pub disk: Arc<SlowDisk>,
}

fn check(path: &Path) -> io::Result<()> {
    if path.components().any(|part| part.as_os_str().len() > NAME_MAX) {
        Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG))
    } else {
        Ok(())
    }
}

impl fs::FsLayer for LinuxFs {
    fn beneath(&self) -> &dyn Fs {
        &self.fs
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        check(path)?;
        if mode == OpenMode::Create {
            self.disk.call(path);
        }
        let file = self.fs.open(path, mode)?;
        Ok(Arc::new(SlowFile { file, path: path.to_owned(), disk: self.disk.clone() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        check(path)?;
        self.disk.call(path);
        self.fs.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        check(to)?;
        self.disk.call(to);
        if from != to && self.fs.read_dir(to).is_ok_and(|entries| !entries.is_empty()) {
            return Err(io::Error::from_raw_os_error(libc::ENOTEMPTY));
        }
        if to.to_string_lossy().ends_with("-delete") {
            erasures::check(&self.fs, from);
        }
        healthy::on_rename(&self.fs, from, to);
        self.fs.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.call(path);
        self.fs.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.call(path);
        erasures::check(&self.fs, path);
        self.fs.remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        check(path)?;
        self.fs.exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.call(path);
        self.fs.sync_dir(path)
    }

    /// Forwarded explicitly: a layer refuses it by default.
    fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> {
        self.fs.whole(dir)
    }
}
