//! An ext4 file system whose device really fails: a loop device on a FUSE file that answers EIO for chosen blocks.
//!
//! A simulated error would skip the page cache, the kernel's read-ahead, and the reads that a write needs.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::Node;
use odradek_tests::install::is_permitted;
use odradek_tests::{Cluster, Spec, wait_for};
use parking_lot::Mutex;

const BLOCK_BYTES: u64 = 4096;
/// The image is sparse. A smaller disk would count as nearly full.
const DISK_BYTES: u64 = 4 << 30;
const WRITE_BYTES_MAX: u32 = 128 << 10;

pub struct FailingDisk {
    dir: tempfile::TempDir,
    device: Arc<FailingDevice>,
}

struct FailingDevice {
    image: File,
    /// A write heals a block, as a real disk remaps the sector.
    unreadable: Mutex<BTreeSet<u64>>,
}

/// Runs a cluster in which the nodes with these names store their data on one failing disk. Without root and FUSE, the test is
/// reported as skipped.
pub fn run_on_disk(spec: Spec, nodes: &[&str], body: impl FnOnce(&Cluster, &FailingDisk) -> anyhow::Result<()>) {
    let mut disk = None;
    if !is_permitted(|| FailingDisk::mount().map(|mounted| disk = Some(mounted))) {
        return;
    }
    let disk = disk.expect("it is mounted");
    let prepare = |cluster: &Cluster| {
        nodes.iter().try_for_each(|name| disk.take_data_of(cluster.node(name)))?;
        cluster.format()
    };
    spec.run_prepared(prepare, |cluster| body(cluster, &disk));
}

impl FailingDisk {
    fn mount() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let image = OpenOptions::new().read(true).write(true).create_new(true).open(dir.path().join("image"))?;
        image.set_len(DISK_BYTES)?;
        let disk = Self { dir, device: Arc::new(FailingDevice { image, unreadable: Mutex::default() }) };
        disk.run("mkfs.ext4", &["-q", "-b", "4096", "-J", "size=4", "-N", "4096", "image"], Stdio::null())?;

        File::create(disk.dir.path().join("device"))?;
        let fuse = OpenOptions::new().read(true).write(true).open("/dev/fuse").context("/dev/fuse")?;
        let options = "fd=0,rootmode=100000,user_id=0,group_id=0";
        disk.run("mount", &["-i", "-t", "fuse", "-o", options, "odradek-test", "device"], fuse.try_clone()?.into())?;
        let device = disk.device.clone();
        std::thread::spawn(move || device.serve(fuse));

        fs::create_dir(disk.path())?;
        disk.run("mount", &["-t", "ext4", "-o", "loop", "device", "mounted"], Stdio::null())?;
        Ok(disk)
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    fn take_data_of(&self, node: &Node) -> anyhow::Result<()> {
        let data = self.path().join(&node.name);
        fs::create_dir(&data)?;
        let _ = fs::remove_dir(node.data());
        Ok(std::os::unix::fs::symlink(data, node.data())?)
    }

    /// Makes the block with this byte of a file unreadable, and evicts the file from the page cache.
    pub fn spoil(&self, path: &Path, position: u64) -> anyhow::Result<()> {
        let file = File::open(path)?;
        // A running node may write the block again, and a socket may still hold its page.
        wait_for(&format!("{} is unreadable", path.display()), Duration::from_secs(20), || {
            let block = block_of(&file, position)?;
            self.device.unreadable.lock().insert(block);
            evict(path)?;
            Ok(file.read_at(&mut [0], position).err().map(drop))
        })
    }

    /// Spoils the last block that is not only zeros, because a file may end with unused space.
    pub fn spoil_last_data(&self, path: &Path) -> anyhow::Result<()> {
        self.spoil(path, fs::read(path)?.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64)
    }

    /// All blocks read as before.
    pub fn recover(&self) {
        self.device.unreadable.lock().clear();
    }

    /// Changes a bit of a file on the device. The page cache keeps what it has.
    pub fn flip(&self, path: &Path, position: u64) -> anyhow::Result<()> {
        let at = block_of(&File::open(path)?, position)? * BLOCK_BYTES + position % BLOCK_BYTES;
        let mut byte = [0];
        self.device.image.read_exact_at(&mut byte, at)?;
        Ok(self.device.image.write_all_at(&[byte[0] ^ 1], at)?)
    }

    fn run(&self, program: &str, arguments: &[&str], input: Stdio) -> anyhow::Result<()> {
        let output = Command::new(program).args(arguments).current_dir(&self.dir).stdin(input).output();
        let output = output.context(program.to_owned())?;
        ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

impl Drop for FailingDisk {
    /// The server ends when the loop device has let go of its file.
    fn drop(&mut self) {
        for mount in ["mounted", "device"] {
            let _ = self.run("umount", &["-l", mount], Stdio::null());
        }
    }
}

pub fn evict(path: &Path) -> anyhow::Result<()> {
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// The device's block with this byte of a file, once the file is written back.
#[allow(unsafe_code)]
fn block_of(file: &File, position: u64) -> anyhow::Result<u64> {
    const FIBMAP: libc::Ioctl = 1;
    file.sync_all()?;
    let mut block = libc::c_int::try_from(position / BLOCK_BYTES)?;
    // SAFETY: the call reads and writes one `int`, which outlives it.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), FIBMAP, &raw mut block) };
    ensure!(result == 0 && block > 0, "byte {position} has no block: {}", std::io::Error::last_os_error());
    Ok(block as u64)
}

/// The kernel's FUSE protocol (`linux/fuse.h`), as far as a file system of one file needs it.
impl FailingDevice {
    const GETATTR: u32 = 3;
    const OPEN: u32 = 14;
    const READ: u32 = 15;
    const WRITE: u32 = 16;
    const STATFS: u32 = 17;
    const INIT: u32 = 26;
    /// RELEASE, FSYNC, FLUSH and DESTROY.
    const WITHOUT_EFFECT: [u32; 4] = [18, 20, 25, 38];
    /// FORGET, INTERRUPT and BATCH_FORGET.
    const WITHOUT_REPLY: [u32; 3] = [2, 36, 42];
    const HEADER_BYTES: usize = 40;

    fn serve(&self, mut fuse: File) {
        let mut buffer = vec![0; 2 * WRITE_BYTES_MAX as usize];
        loop {
            let len = match fuse.read(&mut buffer) {
                Ok(len) => len,
                // The request was interrupted.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => continue,
                Err(_) => return,
            };
            let (header, body) = buffer[..len].split_at(Self::HEADER_BYTES);
            let operation = u32::from_ne_bytes(field(header, 4));
            if Self::WITHOUT_REPLY.contains(&operation) {
                continue;
            }

            let (error, data) = self.reply(operation, body).map_or_else(|errno| (-errno, Vec::new()), |data| (0, data));
            let len = 16 + data.len() as u32;
            let _ = fuse.write(&[&len.to_ne_bytes()[..], &error.to_ne_bytes(), &header[8..16], &data].concat());
        }
    }

    fn reply(&self, operation: u32, body: &[u8]) -> Result<Vec<u8>, i32> {
        match operation {
            // Version 7.31, large writes, and their limit.
            Self::INIT => Ok(record(64, &[(0, 7), (4, 31), (12, 1 << 5), (20, WRITE_BYTES_MAX)])),
            Self::GETATTR => {
                let mut attributes = record(104, &[(76, libc::S_IFREG | 0o600), (80, 1)]);
                attributes[16..24].copy_from_slice(&1_u64.to_ne_bytes());
                attributes[24..32].copy_from_slice(&DISK_BYTES.to_ne_bytes());
                Ok(attributes)
            }
            // `FOPEN_DIRECT_IO`: there is no page cache below the loop device.
            Self::OPEN => Ok(record(16, &[(8, 1)])),
            Self::STATFS => Ok(record(80, &[(40, BLOCK_BYTES as u32), (44, 255)])),
            Self::READ | Self::WRITE => {
                let offset = u64::from_ne_bytes(field(body, 8));
                let len = u32::from_ne_bytes(field(body, 16));
                let blocks = offset / BLOCK_BYTES..(offset + u64::from(len)).div_ceil(BLOCK_BYTES);
                let mut unreadable = self.unreadable.lock();
                if operation == Self::WRITE {
                    unreadable.retain(|block| !blocks.contains(block));
                    self.image.write_all_at(&body[body.len() - len as usize..], offset).map_err(|_| libc::EIO)?;
                    return Ok(record(8, &[(0, len)]));
                }

                if unreadable.range(blocks).next().is_some() {
                    return Err(libc::EIO);
                }
                let mut data = vec![0; len as usize];
                self.image.read_exact_at(&mut data, offset).map_err(|_| libc::EIO)?;
                Ok(data)
            }
            _ if Self::WITHOUT_EFFECT.contains(&operation) => Ok(Vec::new()),
            _ => Err(libc::ENOSYS),
        }
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the kernel sends whole requests")
}

/// A structure of `len` bytes that is zero except for these fields, by their positions.
fn record(len: usize, fields: &[(usize, u32)]) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for (at, value) in fields {
        bytes[*at..at + 4].copy_from_slice(&value.to_ne_bytes());
    }
    bytes
}
