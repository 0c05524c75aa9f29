//! A disk small enough to be filled, one that can be shut down and mounted again, and copies of files.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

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
        crate::wait_for("the disk is full", Duration::from_secs(10), || {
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

/// A file system in a file, mounted on a loop device until this is dropped.
#[derive(Debug)]
pub struct ImageDisk {
    dir: tempfile::TempDir,
    mount_options: &'static str,
}

impl ImageDisk {
    /// An ext4 file system. `options` are those of `mkfs.ext4`. `None`, reported as skipped, if mounting is not permitted.
    pub fn new(options: &[&str]) -> Option<Self> {
        let options = [options, &["-J", "size=4", "-N", "4096"]].concat();
        let mut disk = None;
        is_permitted(|| Self::create(4 << 30, Path::new("mkfs.ext4"), &options).map(|mounted| disk = Some(mounted)));
        disk
    }

    /// Formats a sparse image with the program `mkfs`, and mounts it.
    pub fn create(bytes: u64, mkfs: &Path, options: &[&str]) -> anyhow::Result<Self> {
        // XFS would refuse the copy that `mount_after_shutdown` may make, because the original has the same UUID.
        let mount_options = if mkfs.ends_with("mkfs.xfs") { "loop,nouuid" } else { "loop" };
        let disk = Self { dir: tempfile::tempdir()?, mount_options };
        std::fs::create_dir(disk.path())?;
        File::create(disk.dir.path().join("image"))?.set_len(bytes)?;
        disk.run(mkfs, &[options, &["-q", "image"]].concat())?;
        disk.mount()?;
        Ok(disk)
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    /// Unmounts the file system, and mounts it again.
    pub fn remount(&self) -> anyhow::Result<()> {
        self.run("umount", &["mounted"])?;
        self.mount()
    }

    /// Shuts the file system down without a flush. What has not reached the device is lost, and all further I/O fails.
    #[allow(unsafe_code)]
    pub fn shut_down(&self) -> anyhow::Result<()> {
        /// `EXT4_IOC_SHUTDOWN`, which is also `XFS_IOC_GOINGDOWN`.
        const SHUTDOWN: libc::Ioctl = 0x8004_587D_u32 as libc::Ioctl;
        const WITHOUT_FLUSH: u32 = 2;

        let root = File::open(self.path())?;
        // Without a mount, the call would shut down the machine's own file system.
        ensure!(root.metadata()?.dev() != self.dir.path().metadata()?.dev(), "the image is not mounted");
        let flags = WITHOUT_FLUSH;
        // SAFETY: the call reads one `u32`, which outlives it.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &raw const flags) };
        ensure!(result == 0, "the file system is not shut down: {}", std::io::Error::last_os_error());
        Ok(())
    }

    /// Mounts what [`Self::shut_down`] has left on the device, as soon as no process has files open there.
    pub fn mount_after_shutdown(&self) -> anyhow::Result<()> {
        crate::wait_for("the image is unmounted", Duration::from_secs(30), || {
            self.run("umount", &["mounted"]).map(Some)
        })?;
        // A mount namespace that another case has created meanwhile keeps the dead file system and its loop device. `mount`
        // would reuse both, so it gets a copy of the image.
        if !self.run("losetup", &["--associated", "image"])?.is_empty() {
            self.run("cp", &["--sparse=always", "image", "copy"])?;
            self.run("mv", &["copy", "image"])?;
        }
        self.mount()
    }

    fn mount(&self) -> anyhow::Result<()> {
        self.run("mount", &["-o", self.mount_options, "image", "mounted"]).map(drop)
    }

    /// Returns the standard output.
    fn run(&self, program: impl AsRef<Path>, arguments: &[&str]) -> anyhow::Result<Vec<u8>> {
        let program = program.as_ref();
        let output = Command::new(program).args(arguments).current_dir(&self.dir).output();
        let output = output.with_context(|| program.display().to_string())?;
        ensure!(output.status.success(), "{}: {}", program.display(), String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }
}

impl Drop for ImageDisk {
    fn drop(&mut self) {
        let _ = self.run("umount", &["-l", "mounted"]);
    }
}
