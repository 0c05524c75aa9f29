//! Locks as NFS implements them, a restrictive seccomp filter, and the page cache of overlayfs, tmpfs and XFS.

use std::fs;
use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::ensure;
use odradek_common::fs::{Advice, File, Fs, OpenMode, RealFs};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, free_port};
use odradek_tests::disk::ImageDisk;
use odradek_tests::install::{is_permitted, tool};
use odradek_tests::process::{Process, run, run_ok};
use odradek_tests::{Spec, wait_for};
use rustix::fs::{FlockOperation, fcntl_lock};

use super::mock_host::MockHost;
use super::{LIMIT, configure, port};
use crate::values;

const FILE_BYTES: usize = 4 << 20;

/// Takes the lock of a node's directory as Kafka's virtual machine does. `None` if it is refused.
fn lock_as_java(node: &Node) -> anyhow::Result<Option<fs::File>> {
    let file = fs::File::options().write(true).open(node.data().join(".lock"))?;
    Ok(fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).is_ok().then_some(file))
}

fn expect_refusal(node: &Node) -> anyhow::Result<()> {
    let ended = run(node.command(), LIMIT)?;
    ensure!(!ended.status.success() && ended.output.contains("another process"), "{}: {}", node.name, ended.output);
    Ok(())
}

#[test]
fn nodes_run_on_nfs_in_a_sandbox_without_ipv6_and_exclude_others() {
    let Some(host) = MockHost::build() else { return };
    Spec::new(1, 1).run_prepared(
        |cluster| {
            let broker = cluster.broker(1);
            configure(broker, &format!("listeners=PLAINTEXT://:{}", port(broker)))?;
            broker.set_environment(host.environment("nfs no-ipv6 no-nowait"));
            cluster.node("controller-1").set_environment(host.environment("nfs no-ofd"));
            cluster.format()
        },
        |cluster| {
            let mut client = cluster.client();
            client.create_topic(&NewTopic::new("orders", 1, 1))?;
            // Several batches, so that a fetch has to search the file.
            (0..20).try_for_each(|_| client.produce("orders", 0, &values("a", 5, 200)).map(drop))?;
            ensure!(client.read_all("orders", 0, 35)?.len() == 65);
            for node in [cluster.broker(1), cluster.node("controller-1")] {
                ensure!(lock_as_java(node)?.is_none(), "{} admits Kafka", node.name);
                // Another port, so that only the lock can refuse a second process.
                let listener = if node.id == 1 { "PLAINTEXT" } else { "CONTROLLER" };
                configure(node, &format!("listeners={listener}://127.0.0.2:{}", free_port()))?;
                expect_refusal(node)?;
                node.kill()?;
                let java = lock_as_java(node)?;
                ensure!(java.is_some(), "the lock of {} outlasts it", node.name);
                expect_refusal(node)?;
            }
            Ok(())
        },
    );
}

/// A file system in a mount namespace that ends with this value.
struct PrivateMount {
    /// Keeps the namespace. Declared first, so that it ends before its directory is removed.
    holder: Process,
    dir: tempfile::TempDir,
}

impl PrivateMount {
    /// Runs a script in `dir` that mounts something on `mounted`. `None`, reported as skipped, if that is not permitted.
    fn new(dir: tempfile::TempDir, script: &str) -> anyhow::Result<Option<Self>> {
        fs::create_dir(dir.path().join("mounted"))?;
        let mut command = Command::new("unshare");
        command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
        command.args(["--mount", "sh", "-c", &format!("{script} && : >ready && exec sleep 600")]).current_dir(&dir);
        let mut holder = None;
        let is_mounted = is_permitted(|| {
            let holder = holder.insert(Process::start(command, &dir.path().join("log"))?);
            let is_ready = || dir.path().join("ready").exists();
            wait_for("the mount", LIMIT, || Ok((is_ready() || holder.exited().is_some()).then_some(())))?;
            ensure!(is_ready(), "`{script}` failed: {}", fs::read_to_string(holder.log())?);
            Ok(())
        });
        Ok(holder.filter(|_| is_mounted).map(|holder| Self { holder, dir }))
    }

    /// The mount point, as seen from outside the namespace.
    fn path(&self) -> PathBuf {
        format!("/proc/{}/cwd/mounted", self.holder.pid()).into()
    }
}

fn written_file(dir: &Path) -> anyhow::Result<Arc<dyn File>> {
    let file = RealFs.open(&dir.join("segment"), OpenMode::CreateNew)?;
    file.write_all_at(&[IoSlice::new(&vec![7; FILE_BYTES])], 0)?;
    Ok(file)
}

fn is_warm(file: &dyn File) -> bool {
    let mut byte = [0];
    file.is_cached(100, FILE_BYTES - 100) && file.read_at_now(&mut byte, 5000).is_ok() && byte == [7]
}

/// Evicts a file, and returns whether it then counts as cold.
fn turns_cold(file: &dyn File) -> anyhow::Result<bool> {
    file.sync_data()?;
    file.advise(0, FILE_BYTES as u64, Advice::DontNeed)?;
    Ok(!file.is_cached(0, FILE_BYTES))
}

#[test]
fn data_on_overlayfs_is_cached_until_it_is_evicted() -> anyhow::Result<()> {
    let script = "mkdir low up work && mount -t overlay -o lowerdir=low,upperdir=up,workdir=work overlay mounted";
    let Some(mount) = PrivateMount::new(tempfile::tempdir()?, script)? else { return Ok(()) };
    let file = written_file(&mount.path())?;
    ensure!(is_warm(&*file));
    ensure!(file.read_at_now(&mut [0; 10], 2 * FILE_BYTES as u64)? == 0);
    // The layer below may be in memory, where nothing is evicted.
    if turns_cold(&*written_file(mount.dir.path())?)? {
        wait_for("the eviction", LIMIT, || Ok(turns_cold(&*file)?.then_some(())))?;
        let kind = file.read_at_now(&mut [0], 0).map_err(|error| error.kind());
        ensure!(kind == Err(ErrorKind::WouldBlock), "{kind:?}");
        file.read_exact_at(&mut vec![0; FILE_BYTES], 0)?;
        ensure!(is_warm(&*file));
    } else {
        odradek_tests::skip("the temporary directory is in memory");
    }
    Ok(())
}

#[test]
fn data_and_holes_on_tmpfs_are_read_at_once() -> anyhow::Result<()> {
    let Some(mount) = PrivateMount::new(tempfile::tempdir()?, "mount -t tmpfs tmpfs mounted")? else { return Ok(()) };
    let file = written_file(&mount.path())?;
    file.set_len(4 * FILE_BYTES as u64)?;
    ensure!(is_warm(&*file));
    ensure!(file.read_at_now(&mut [1; 10], 3 * FILE_BYTES as u64)? == 10);
    Ok(())
}

#[test]
fn data_on_xfs_stays_cached_while_a_writer_holds_the_inode() -> anyhow::Result<()> {
    let Some(mkfs) = tool("mkfs.xfs") else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    // The least size that mkfs.xfs accepts.
    fs::File::create(dir.path().join("image"))?.set_len(300 << 20)?;
    let mut command = Command::new(mkfs);
    command.arg("-q").arg(dir.path().join("image"));
    run_ok(command, LIMIT)?;
    let Some(mount) = PrivateMount::new(dir, "mount -o loop image mounted")? else { return Ok(()) };
    let file = written_file(&mount.path())?;
    let bytes = vec![7; FILE_BYTES];
    let mut cold = 0;
    std::thread::scope(|scope| {
        // Rewriting keeps the pages dirty, so the kernel cannot evict them.
        let writer = scope.spawn(|| (0..50).try_for_each(|_| file.write_all_at(&[IoSlice::new(&bytes)], 0)));
        while !writer.is_finished() {
            cold += usize::from(!is_warm(&*file));
        }
        writer.join().expect("no panic")
    })?;
    ensure!(cold == 0, "{cold} checks found cached data cold");
    wait_for("the eviction", LIMIT, || Ok(turns_cold(&*file)?.then_some(())))
}

#[test]
fn a_listing_without_file_types_skips_files_that_are_removed_meanwhile() -> anyhow::Result<()> {
    let Some(disk) = ImageDisk::new(&["-O", "^filetype"]) else { return Ok(()) };
    let dir = disk.path();
    let files = Vec::from_iter((0..2_000).map(|n| dir.join(n.to_string())));
    files.iter().try_for_each(|file| fs::write(file, ""))?;
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let remover = scope.spawn(|| files.iter().try_for_each(fs::remove_file));
        while !remover.is_finished() {
            RealFs.read_dir(&dir)?;
        }
        Ok(remover.join().expect("no panic")?)
    })
}
