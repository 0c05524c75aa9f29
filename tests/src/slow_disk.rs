//! A slow or stalled disk for a single process, without special permissions: a small library (`slow_disk.c`), compiled by the C
//! compiler of this machine, is preloaded into the process.

use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;

use crate::preload;

/// Layout of `struct control` in the library.
const CONTROL_BYTES: usize = 1024;
const STALLED_AT: u64 = 0;
const CALL_MICROS_AT: u64 = 4;
const BELOW_AT: u64 = 8;

#[derive(Debug)]
pub struct SlowDisk {
    library: PathBuf,
    control: PathBuf,
    file: File,
}

impl SlowDisk {
    /// Compiles the library into `dir`. `None`, with a report of the reason, where that is not possible.
    pub fn build(dir: &Path) -> anyhow::Result<Option<Self>> {
        let Some(library) = preload::compile(dir, "slow_disk", include_str!("slow_disk.c"))? else { return Ok(None) };
        let control = dir.join("slow_disk.control");
        std::fs::write(&control, [0; CONTROL_BYTES])?;
        let file = File::options().write(true).open(&control)?;
        Ok(Some(Self { library, control, file }))
    }

    /// Environment variables for the process.
    pub fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![("LD_PRELOAD", self.library.clone()), ("ODRADEK_SLOW_DISK", self.control.clone())]
    }

    /// Blocks all calls for paths that start with `below`, until `recover`.
    pub fn stall(&self, below: &Path) -> anyhow::Result<()> {
        self.select(below)?;
        Ok(self.file.write_all_at(&1u32.to_ne_bytes(), STALLED_AT)?)
    }

    /// Delays each call for paths that start with `below`.
    pub fn slow(&self, below: &Path, call: Duration) -> anyhow::Result<()> {
        self.select(below)?;
        self.set_delay(call)
    }

    fn set_delay(&self, call: Duration) -> anyhow::Result<()> {
        Ok(self.file.write_all_at(&(call.as_micros() as u32).to_ne_bytes(), CALL_MICROS_AT)?)
    }

    fn select(&self, below: &Path) -> anyhow::Result<()> {
        let name = below.as_os_str().as_bytes();
        ensure!(BELOW_AT as usize + name.len() < CONTROL_BYTES, "{}: the path is too long", below.display());
        Ok(self.file.write_all_at(&[name, &[0]].concat(), BELOW_AT)?)
    }

    /// Ends all delays. Blocked calls return without an error.
    pub fn recover(&self) -> anyhow::Result<()> {
        self.set_delay(Duration::ZERO)?;
        Ok(self.file.write_all_at(&0u32.to_ne_bytes(), STALLED_AT)?)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, Instant};

    use super::*;

    /// `dd` creates a file and syncs it.
    fn write(disk: &SlowDisk, file: &Path) -> Command {
        let mut command = Command::new("dd");
        command.args(["if=/dev/zero", "bs=1", "count=1", "conv=fdatasync", "status=none"]);
        command.arg(format!("of={}", file.display())).envs(disk.environment());
        command
    }

    #[test]
    fn calls_for_a_stalled_directory_wait_and_succeed() {
        let dir = tempfile::tempdir().expect("a directory");
        let slow = dir.path().join("slow");
        std::fs::create_dir(&slow).expect("created");
        let Some(disk) = SlowDisk::build(dir.path()).expect("built") else { return };
        disk.stall(&slow).expect("told");
        let elsewhere = write(&disk, &dir.path().join("elsewhere")).status().expect("run");
        assert!(elsewhere.success(), "other directories are not affected");
        let mut waiting = write(&disk, &slow.join("file")).spawn().expect("run");
        std::thread::sleep(Duration::from_millis(300));
        assert!(waiting.try_wait().expect("asked").is_none(), "the call waits");
        disk.recover().expect("told");
        assert!(waiting.wait().expect("ended").success(), "the call succeeds");
        disk.slow(&slow, Duration::from_millis(50)).expect("told");
        let began = Instant::now();
        assert!(write(&disk, &slow.join("file")).status().expect("run").success());
        // At least two calls: the file is opened and synced.
        assert!(began.elapsed() >= Duration::from_millis(100), "each call is delayed");
    }
}
