//! A disk small enough to be filled, one that can be mounted again, and copies of files.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::install::is_permitted;

/// As `cp -a`: a directory that exists receives the copy inside.
pub fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let output = Command::new("cp").arg("-a").args([from, to]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// As [`copy`], in the place of a directory that exists.
pub fn copy_over(from: &Path, to: &Path) -> anyhow::Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    copy(from, to)
}

/// A file system in memory, mounted until this is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
    mebibytes: u32,
}

impl SmallDisk {
    /// Whether mounting is permitted. If not, the test is reported as skipped.
    pub fn is_available() -> bool {
        is_permitted(|| {
            let dir = tempfile::tempdir()?;
            Self::mount(dir.path().to_owned(), 1).map(drop)
        })
    }

    pub fn mount(path: PathBuf, mebibytes: u32) -> anyhow::Result<Self> {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "odradek-test"]).arg(&path);
        let output = command.output().context("mount")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Self { path, mebibytes })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves no page free: shrinks the disk to the size of its files, which takes no memory, however large they are.
    pub fn fill(&self) -> anyhow::Result<()> {
        // A concurrent write makes the computed size too small.
        crate::wait_for("the disk is full", std::time::Duration::from_secs(10), || {
            let used = rustix::fs::statvfs(&self.path)?;
            let pages = used.f_blocks - used.f_bfree;
            self.remount(&format!("size={}", pages * used.f_frsize)).map(Some)
        })
    }

    pub fn clear(&self) -> anyhow::Result<()> {
        self.resize(self.mebibytes)
    }

    pub fn resize(&self, mebibytes: u32) -> anyhow::Result<()> {
        self.remount(&format!("size={mebibytes}m"))
    }

    pub fn limit_inodes(&self, count: u32) -> anyhow::Result<()> {
        self.remount(&format!("nr_inodes={count}"))
    }

    fn remount(&self, option: &str) -> anyhow::Result<()> {
        let mut command = Command::new("mount");
        command.args(["-o", &format!("remount,{option}")]).arg(&self.path);
        let output = command.output().context("mount")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a broker that is about to be killed may still have files open there.
        let _ = Command::new("umount").arg("-l").arg(&self.path).output();
    }
}

/// An ext4 file system in a file, mounted until this is dropped.
#[derive(Debug)]
pub struct ImageDisk {
    dir: tempfile::TempDir,
}

impl ImageDisk {
    /// `options` are those of `mkfs.ext4`. `None`, reported as skipped, if mounting is not permitted.
    pub fn new(options: &[&str]) -> Option<Self> {
        let mut disk = None;
        let is_mounted = is_permitted(|| {
            let disk = disk.insert(Self { dir: tempfile::tempdir()? });
            std::fs::create_dir(disk.path())?;
            std::fs::File::create(disk.dir.path().join("image"))?.set_len(4 << 30)?;
            disk.run("mkfs.ext4", &[options, &["-q", "-J", "size=4", "-N", "4096", "image"]].concat())?;
            disk.run("mount", &["-o", "loop", "image", "mounted"])
        });
        disk.filter(|_| is_mounted)
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    /// Unmounts the file system, and mounts it again.
    pub fn remount(&self) -> anyhow::Result<()> {
        self.run("umount", &["mounted"])?;
        self.run("mount", &["-o", "loop", "image", "mounted"])
    }

    fn run(&self, program: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let output =
            Command::new(program).args(arguments).current_dir(&self.dir).output().context(program.to_owned())?;
        ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

impl Drop for ImageDisk {
    fn drop(&mut self) {
        let _ = self.run("umount", &["-l", "mounted"]);
    }
}
