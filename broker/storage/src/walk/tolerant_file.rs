//! A segment's file whose reads pass over the blocks that the disk cannot deliver, so that a walk finds the batches behind them.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_common::fs::{Advice, File};
use parking_lot::Mutex;

use crate::partition_dir::PartitionDir;

/// Unreadable pages read as zeros. Ask [`TolerantFile::failure_in`] before you believe any bytes.
#[derive(Debug)]
pub(super) struct TolerantFile {
    file: Arc<dyn File>,
    pub dir: Arc<PartitionDir>,
    bypasses_cache: AtomicBool,
    /// The errors of unreadable pages, by their positions. A failing disk takes seconds for each attempt, so each is tried once.
    failures: Mutex<BTreeMap<u64, io::Error>>,
}

impl TolerantFile {
    pub fn new(file: Arc<dyn File>, dir: Arc<PartitionDir>) -> Self {
        Self { file, dir, bypasses_cache: AtomicBool::new(false), failures: Mutex::default() }
    }

    /// The error of the first page among these bytes that could not be read.
    pub fn failure_in(&self, bytes: Range<u64>) -> Option<io::Error> {
        let failures = self.failures.lock();
        if failures.is_empty() || bytes.is_empty() {
            return None;
        }
        let (_, error) = failures.range(bytes.start - bytes.start % self.file.page_bytes()..bytes.end).next()?;
        Some(error.raw_os_error().map_or_else(|| io::Error::other(error.to_string()), io::Error::from_raw_os_error))
    }

    /// Makes the next read of this range come from the disk. If reads do that anyway, the cached pages stay: they may be the last
    /// intact copy.
    pub fn drop_cached(&self, position: u64, len: u64) {
        if !self.bypasses_cache.load(Ordering::Relaxed) && self.failures.lock().is_empty() {
            let _ = self.file.advise(position - position % self.file.page_bytes(), len, Advice::DontNeed);
        }
    }

    fn read_by_pages(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let page_bytes = self.file.page_bytes();
        let mut filled = 0;
        while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            let at = offset + filled as u64;
            let (page, _) = rest.split_at_mut(rest.len().min((page_bytes - at % page_bytes) as usize));
            match self.read_page(page, at)? {
                0 => break,
                read => filled += read,
            }
        }
        Ok(filled)
    }

    fn read_page(&self, page: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.failure_in(offset..offset + 1).is_none() {
            match self.file.read_at(page, offset) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    self.failures.lock().insert(offset - offset % self.file.page_bytes(), error);
                    self.dir.log_dir.probes.want();
                }
                result => return result,
            }
        }
        // The probe takes the directory offline if the whole disk has failed.
        self.dir.check_failure().map_err(io::Error::other)?;
        page.fill(0);
        Ok(page.len())
    }
}

impl File for TolerantFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.failure_in(offset..offset + buffer.len() as u64).is_none() {
            match self.file.read_at(buffer, offset) {
                // A read through the page cache fails for a whole folio, which may have hundreds of readable pages.
                Err(error) if error.kind() != io::ErrorKind::Interrupted => self.bypass_cache(),
                result => return result,
            }
        }
        self.read_by_pages(buffer, offset)
    }

    fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn bypass_cache(&self) {
        self.bypasses_cache.store(true, Ordering::Relaxed);
        self.file.bypass_cache();
    }
}
