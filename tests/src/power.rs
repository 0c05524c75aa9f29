//! Power cuts on a real kernel.
//!
//! Each log directory has a file system of its own on a loop device, so that one node's sync never saves the files of another. A
//! [`cut`] loses the page cache and the uncommitted part of the file system's journal. It keeps whatever had reached the device, also
//! without a flush of the device's cache.

use std::cell::OnceCell;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{Node, Role};
use crate::disk::{self, ImageDisk};
use crate::install::{is_permitted, tool};
use crate::{Cluster, Spec};

/// Small, because the size of a broker's journal follows that of its disk, and the cases should fill it.
const DISK_BYTES: u64 = 512 << 20;
/// The longest wait for a process to be suspended.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(30);

/// A kind of file system that this machine can mount.
#[derive(Debug)]
pub struct FileSystem {
    mkfs: PathBuf,
    options: &'static [&'static str],
}

impl FileSystem {
    /// ext4 with a journal. `None`, reported as skipped, if mounting is not permitted.
    pub fn ext4() -> Option<Self> {
        Self { mkfs: "mkfs.ext4".into(), options: &["-b", "4096", "-J", "size=8", "-N", "32768"] }.if_permitted()
    }

    /// `None`, reported as skipped, without `mkfs.xfs` or if mounting is not permitted.
    pub fn xfs() -> Option<Self> {
        Self { mkfs: tool("mkfs.xfs")?, options: &[] }.if_permitted()
    }

    fn if_permitted(self) -> Option<Self> {
        is_permitted(|| self.new_disk().map(drop)).then_some(self)
    }

    pub fn new_disk(&self) -> anyhow::Result<ImageDisk> {
        ImageDisk::create(DISK_BYTES, &self.mkfs, self.options)
    }
}

/// A cluster whose nodes all lose their power together.
pub struct Machines<'a> {
    pub cluster: &'a Cluster,
    disks: &'a [ImageDisk],
}

impl Machines<'_> {
    /// As [`Spec::run`], with one disk for each node.
    pub fn run(spec: Spec, file_system: &FileSystem, body: impl FnOnce(&Machines) -> anyhow::Result<()>) {
        Self::run_prepared(spec, file_system, 1, |_| Ok(()), body);
    }

    /// As [`Self::run`]. `configure` may change the nodes' configs before their storage is formatted.
    pub fn run_prepared(
        spec: Spec,
        file_system: &FileSystem,
        disks_per_broker: usize,
        configure: impl FnOnce(&Cluster) -> anyhow::Result<()>,
        body: impl FnOnce(&Machines) -> anyhow::Result<()>,
    ) {
        // The disks outlive the cluster, so that they are unmounted after its processes have ended.
        let disks = OnceCell::new();
        let prepare = |cluster: &Cluster| {
            let mut all = Vec::new();
            for node in cluster.nodes() {
                let count = if node.role == Role::Broker { disks_per_broker } else { 1 };
                all.extend(mount_disks(node, file_system, count)?);
            }
            disks.get_or_init(|| all);
            configure(cluster)?;
            cluster.format()
        };
        spec.run_prepared(prepare, |cluster| {
            let machines = Machines { cluster, disks: disks.get().context("the disks are mounted")? };
            body(&machines).inspect_err(|_| drop(machines.keep_files()))
        });
    }

    /// Cuts the power of all nodes, and mounts their disks again. It starts no node.
    pub fn cut_power(&self) -> anyhow::Result<()> {
        let running = Vec::from_iter(self.running_nodes());
        cut(&Vec::from_iter(running.iter().filter_map(|node| node.pid())), self.disks)?;
        // This collects the exit statuses.
        running.into_iter().try_for_each(Node::kill)
    }

    fn running_nodes(&self) -> impl Iterator<Item = &Node> {
        self.cluster.nodes().iter().filter(|node| node.is_running())
    }

    /// Copies the disks' files into the cluster's directory, which is kept after a failure.
    fn keep_files(&self) -> anyhow::Result<()> {
        self.running_nodes().try_for_each(Node::kill)?;
        let kept = self.cluster.scratch("disks")?;
        for node in self.cluster.nodes() {
            let dirs = (0..).map(|index| (index, log_dir(node, index)));
            for (index, dir) in dirs.take_while(|(_, dir)| dir.exists()) {
                disk::copy(&fs::canonicalize(dir)?, &kept.join(format!("{}.{index}", node.name)))?;
            }
        }
        Ok(())
    }
}

/// The symbolic link to one of a node's disks.
fn log_dir(node: &Node, index: usize) -> PathBuf {
    if index == 0 { node.data() } else { node.dir.join(format!("data-{index}")) }
}

/// Gives a node `count` log directories, each on a new disk.
fn mount_disks(node: &Node, file_system: &FileSystem, count: usize) -> anyhow::Result<Vec<ImageDisk>> {
    let mut disks = Vec::new();
    let mut log_dirs = Vec::new();
    for index in 0..count {
        let disk = file_system.new_disk()?;
        let target = disk.path().join("data");
        fs::create_dir(&target)?;
        fs::File::open(disk.path())?.sync_all()?;

        let link = log_dir(node, index);
        std::os::unix::fs::symlink(target, &link)?;
        log_dirs.push(link.display().to_string());
        disks.push(disk);
    }
    writeln!(fs::OpenOptions::new().append(true).open(node.config())?, "log.dirs={}", log_dirs.join(","))?;
    Ok(disks)
}

/// Ends these processes and these disks as a power cut would, and mounts the disks again.
///
/// The processes are suspended first, so that none of them sees an I/O error or the end of another. They are killed last, because
/// closing a file may start its write-back.
pub fn cut(pids: &[u32], disks: &[ImageDisk]) -> anyhow::Result<()> {
    let suspended = signal_all(pids, Signal::STOP).and_then(|()| pids.iter().try_for_each(|pid| wait_suspended(*pid)));
    let shut_down = suspended.and_then(|()| disks.iter().try_for_each(ImageDisk::shut_down));
    let killed = signal_all(pids, Signal::KILL);
    shut_down.and(killed)?;

    std::thread::scope(|scope| {
        let mounts = Vec::from_iter(disks.iter().map(|disk| scope.spawn(|| disk.mount_after_shutdown())));
        mounts.into_iter().try_for_each(|mount| mount.join().expect("a mount does not panic"))
    })
}

/// Signals all processes, even if one of them is gone.
fn signal_all(pids: &[u32], signal: Signal) -> anyhow::Result<()> {
    let outcomes = Vec::from_iter(pids.iter().map(|pid| signal_one(*pid, signal)));
    outcomes.into_iter().collect()
}

fn signal_one(pid: u32, signal: Signal) -> anyhow::Result<()> {
    kill_process(Pid::from_raw(pid.try_into()?).context("a pid")?, signal).with_context(|| format!("process {pid}"))
}

/// Waits until the main thread is suspended. From then on no other thread returns from the kernel, but their syncs may still be under
/// way, and the cut should interrupt those.
fn wait_suspended(pid: u32) -> anyhow::Result<()> {
    let deadline = Instant::now() + SUSPEND_TIMEOUT;
    loop {
        let stat = fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"))?;
        if stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['T', 'Z'])) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "process {pid} is not suspended: {stat}");
        std::thread::sleep(Duration::from_micros(100));
    }
}
