//! A file of fixed-size entries in ascending order: Kafka's offset and time indexes.
//!
//! Files are not mapped into memory. The newest entries of an active segment are buffered and written in groups, when
//! the buffer is full or the segment is idle, flushed, rolled or closed: after a crash the index of unflushed records
//! is rebuilt anyway. `begin_file` writes the first entries early. Older entries are searched with `pread`. A new
//! segment has no index files yet, which saves two files for each new partition.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use odradek_common::fs::{File, OpenMode, is_full, is_out_of_descriptors};

use crate::log_file::LazyFile;
use crate::partition_dir::{PartitionDir, UnsyncedFile};
use crate::read_mode::{FileRole, ReadMode};

/// The number of index entries that are buffered before they are written. They take 768 bytes for a time index and 512
/// for an offset index.
const PENDING_ENTRIES_MAX: usize = 64;
/// The number of entries that a search reads at once, both around its hint and at the end of its binary search. They
/// cover more than a usual fetch of 1 MiB.
const BLOCK_ENTRIES: usize = 320;

/// The number of the entry that the last search found. A sequential reader's next search ends shortly after it.
#[derive(Debug, Default)]
struct SearchHint(AtomicU32);

impl Clone for SearchHint {
    fn clone(&self) -> Self {
        Self(AtomicU32::new(self.0.load(Ordering::Relaxed)))
    }
}

/// An index with entries of `N` bytes.
#[derive(Clone, Debug)]
pub(crate) struct IndexFile<const N: usize> {
    pub base: i64,
    file: LazyFile,
    /// Number of entries in the file.
    stored: u32,
    pending: Vec<[u8; N]>,
    dirty: bool,
    /// True if the file has not been created yet.
    is_missing: bool,
    hint: SearchHint,
}

impl<const N: usize> IndexFile<N> {
    /// The file name suffix. It is derived from the entry size, so that no partition has to store it.
    pub const SUFFIX: &str = match N {
        8 => ".index",
        12 => ".timeindex",
        _ => panic!("no index has such entries"),
    };

    /// Creates the index for an existing file of `bytes` bytes, without opening the file.
    pub fn existing(base: i64, bytes: u64) -> Self {
        let stored = u32::try_from(bytes / N as u64).unwrap_or(u32::MAX);
        Self { dirty: false, is_missing: false, stored, ..Self::new(base) }
    }

    /// Creates the index of a new segment. Its file is not created yet.
    pub fn new(base: i64) -> Self {
        Self {
            base,
            file: LazyFile::default(),
            stored: 0,
            pending: Vec::new(),
            dirty: true,
            is_missing: true,
            hint: SearchHint::default(),
        }
    }

    /// Returns true if a file of this length has no partial entry at its end.
    pub fn holds_whole_entries(bytes: u64) -> bool {
        bytes.is_multiple_of(N as u64)
    }

    pub fn path(&self, dir: &PartitionDir) -> std::path::PathBuf {
        dir.file(self.base, Self::SUFFIX)
    }

    fn open(&self, dir: &PartitionDir, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.file.get(&dir.log_dir, || dir.open(self.base, Self::SUFFIX, mode))
    }

    /// Closes the file. The next lookup opens it again.
    pub fn release(&self) {
        self.file.release();
    }

    /// Releases the unused capacity of the buffer of pending entries.
    pub fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }

    /// Returns true if the file's length matches the number of stored entries, so that it has no partial entry at its
    /// end.
    pub fn is_whole(&self, dir: &PartitionDir) -> io::Result<bool> {
        match self.open(dir, OpenMode::ReadWrite) {
            Ok(file) => Ok(file.len()? == u64::from(self.stored) * N as u64),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(self.stored == 0),
            Err(error) => Err(error),
        }
    }

    /// Returns the length of the file, or `None` if it has not been created.
    pub fn stored_bytes(&self) -> Option<u64> {
        (!self.is_missing).then(|| u64::from(self.stored) * N as u64)
    }

    pub fn count(&self) -> usize {
        self.stored as usize + self.pending.len()
    }

    pub fn entry(&self, dir: &PartitionDir, index: usize) -> io::Result<Option<[u8; N]>> {
        let stored = self.stored as usize;
        if let Some(pending) = index.checked_sub(stored) {
            return Ok(self.pending.get(pending).copied());
        }
        let mut entry = [0; N];
        self.open(dir, OpenMode::ReadWrite)?.read_exact_at(&mut entry, (index * N) as u64)?;
        Ok(Some(entry))
    }

    pub fn last(&self, dir: &PartitionDir) -> io::Result<Option<[u8; N]>> {
        match self.count() {
            0 => Ok(None),
            count => self.entry(dir, count - 1),
        }
    }

    /// Creates the file and writes its first entries, so that tools such as Kafka's `DumpLogSegments` find them. The
    /// broker needs neither yet. The file is therefore closed again, and a full disk or a failure to open the file is
    /// no error.
    pub fn begin_file(&mut self, dir: &PartitionDir) -> io::Result<()> {
        let is_due = self.is_missing || (self.stored == 0 && !self.pending.is_empty());
        if !is_due || self.open(dir, OpenMode::Create).is_err() {
            return Ok(());
        }
        (self.dirty, self.is_missing) = (true, false);
        let written = self.write_pending(dir);
        self.release();
        written.or_else(|error| if is_full(&error) { Ok(()) } else { Err(error) })
    }

    pub fn append(&mut self, dir: &PartitionDir, entry: [u8; N]) -> io::Result<()> {
        self.pending.push(entry);
        if self.pending.len() < PENDING_ENTRIES_MAX {
            return Ok(());
        }
        // Without a descriptor the entries stay buffered, which is no reason to undo the append of their batches.
        self.write_pending(dir).or_else(|error| if is_out_of_descriptors(&error) { Ok(()) } else { Err(error) })
    }

    /// Writes the buffered entries to the file, without an fsync.
    pub fn write_pending(&mut self, dir: &PartitionDir) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let file = self.open(dir, OpenMode::Create)?;
        // The file needs an fsync even if the write fails on a full disk, or the truncated partial write could reappear
        // after a crash.
        (self.dirty, self.is_missing) = (true, false);
        let end = u64::from(self.stored) * N as u64;
        if let Err(error) = file.write_all_at(&[IoSlice::new(self.pending.as_flattened())], end) {
            // Removes the partial write of a full disk.
            if is_full(&error) {
                file.set_len(end)?;
            }
            return Err(error);
        }

        self.stored += self.pending.len() as u32;
        self.pending.clear();
        Ok(())
    }

    /// Writes the buffered entries, and returns the file if it needs an fsync. If `make` is true, a missing file is
    /// created.
    pub fn take_unsynced(&mut self, dir: &PartitionDir, make: bool) -> io::Result<Option<UnsyncedFile>> {
        self.write_pending(dir)?;
        if !self.dirty || (self.is_missing && !make) {
            return Ok(None);
        }
        if self.is_missing {
            self.open(dir, OpenMode::Create)?;
        }
        (self.dirty, self.is_missing) = (false, false);
        Ok(Some(self.file.unsynced(self.path(dir))))
    }

    pub fn mark_unsynced(&mut self) {
        self.dirty = true;
    }

    /// Discards the buffered entries and the pending fsync. Call it before the file is deleted.
    pub fn discard_unsynced(&mut self) {
        self.pending.clear();
        self.dirty = false;
    }

    /// Returns true if [`IndexFile::take_unsynced`] would write entries or return a file.
    pub fn is_unsynced(&self, make: bool) -> bool {
        !self.pending.is_empty() || (self.dirty && (make || !self.is_missing))
    }

    /// Keeps the first `count` entries.
    pub fn truncate(&mut self, dir: &PartitionDir, count: usize) -> io::Result<()> {
        assert!(count <= self.count(), "a truncation does not lengthen an index");
        let stored = self.stored as usize;
        if let Some(pending) = count.checked_sub(stored) {
            self.pending.truncate(pending);
            return Ok(());
        }
        self.pending.clear();
        self.open(dir, OpenMode::Create)?.set_len((count * N) as u64)?;
        self.stored = count as u32;
        (self.dirty, self.is_missing) = (true, false);
        Ok(())
    }

    /// Removes all entries and the content of the file.
    pub fn reset(&mut self, dir: &PartitionDir) -> io::Result<()> {
        self.pending.clear();
        if self.is_missing {
            return Ok(());
        }
        match self.open(dir, OpenMode::ReadWrite) {
            Ok(file) => {
                file.set_len(0)?;
                self.is_missing = false;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.is_missing = true,
            Err(error) => return Err(error),
        }
        self.stored = 0;
        self.dirty = true;
        Ok(())
    }

    /// Finds the last entry for which `holds` is true, and its number. `holds` must be true for a prefix of the
    /// entries.
    pub fn last_where(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        holds: impl Fn(&[u8; N]) -> bool,
    ) -> io::Result<Option<(usize, [u8; N])>> {
        if self.pending.first().is_some_and(&holds) {
            let within = self.pending.partition_point(&holds);
            let index = within.saturating_sub(1);
            return Ok(self.pending.get(index).map(|entry| (self.stored as usize + index, *entry)));
        }

        let stored = self.stored as usize;
        if stored == 0 {
            return Ok(None);
        }

        let file = self.open(dir, OpenMode::ReadWrite)?;
        let file = mode.reader(&file, FileRole::Index);
        let last_in = |entries: Range<usize>| -> io::Result<Option<(usize, [u8; N])>> {
            let mut block = [[0; N]; BLOCK_ENTRIES + 1];
            let (block, _) = block.split_at_mut(entries.len());
            file.read_exact_at(block.as_flattened_mut(), (entries.start * N) as u64)?;
            let within = block.partition_point(&holds).checked_sub(1);
            let found = within.and_then(|within| block.get(within).map(|entry| (entries.start + within, *entry)));
            Ok(found.inspect(|(number, _)| self.hint.0.store(*number as u32, Ordering::Relaxed)))
        };

        // Invariant: `holds` is true below `low` and false from `high` on.
        let mut low = 0;
        let mut high = stored;

        // Try the block at the previous result first, where a sequential reader finds its entry.
        if stored > BLOCK_ENTRIES {
            let start = (self.hint.0.load(Ordering::Relaxed) as usize).min(stored - BLOCK_ENTRIES);
            let end = start + BLOCK_ENTRIES;
            match last_in(start..end)? {
                None => high = start,
                Some((number, _)) if number + 1 == end && end < stored => low = end,
                found => return Ok(found),
            }
        }

        let mut entry = [0; N];
        while high - low > BLOCK_ENTRIES {
            let middle = low + (high - low) / 2;
            file.read_exact_at(&mut entry, (middle * N) as u64)?;
            if holds(&entry) { low = middle + 1 } else { high = middle }
        }
        // The final block starts one entry before `low`, because the result may be the entry that was compared last.
        last_in(low.saturating_sub(1)..high)
    }
}
