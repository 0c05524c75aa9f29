//! The transaction index (`.txnindex`): the aborted transactions that end in a segment, for read-committed consumers. An
//! entry has `version: i16, producer id: i64, first offset: i64, last offset: i64, last stable offset: i64`. The file is
//! created with its first entry.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_common::fs::{File, OpenMode, is_full};
use odradek_common::{Offset, ProducerId};

use crate::partition_dir::{PartitionDir, Unsynced};
use crate::read_mode::{FileRole, ReadMode};

pub(crate) const SUFFIX: &str = ".txnindex";
pub(crate) const ENTRY_BYTES: usize = 34;
const VERSION: i16 = 0;
/// A segment has at most one aborted transaction per marker of 78 bytes, so valid files never reach this length.
const FILE_BYTES_MAX: u64 = 1 << 31;

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTxn {
    pub producer_id: ProducerId,
    /// Offset of its first record in this partition.
    pub first_offset: Offset,
    /// Offset of its abort marker.
    pub last_offset: Offset,
    /// The last stable offset when the marker was written.
    pub last_stable_offset: Offset,
}

impl AbortedTxn {
    fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut entry = [0; ENTRY_BYTES];
        let (version, numbers) = entry.split_at_mut(2);
        version.copy_from_slice(&VERSION.to_be_bytes());
        let values = [self.producer_id.0, self.first_offset.0, self.last_offset.0, self.last_stable_offset.0];
        for (target, value) in numbers.chunks_exact_mut(8).zip(values) {
            target.copy_from_slice(&value.to_be_bytes());
        }
        entry
    }

    pub(crate) fn decode(entry: &[u8]) -> Option<Self> {
        let (version, numbers) = entry.split_first_chunk()?;
        if i16::from_be_bytes(*version) != VERSION {
            return None;
        }
        let mut values = numbers.chunks_exact(8).filter_map(|bytes| Some(i64::from_be_bytes(bytes.try_into().ok()?)));
        Some(Self {
            producer_id: ProducerId(values.next()?),
            first_offset: Offset(values.next()?),
            last_offset: Offset(values.next()?),
            last_stable_offset: Offset(values.next()?),
        })
    }
}

#[derive(Debug)]
pub(crate) struct TxnIndex {
    base: i64,
    /// Bytes in the file.
    bytes: u64,
    dirty: bool,
    /// The file exists.
    exists: bool,
    /// The file could not be read, or its content is invalid.
    is_damaged: AtomicBool,
    /// Its entries contradict the batches. It stays so until the index is made anew.
    is_distrusted: AtomicBool,
}

impl Clone for TxnIndex {
    fn clone(&self) -> Self {
        let is_damaged = AtomicBool::new(self.is_damaged.load(Ordering::Relaxed));
        let is_distrusted = AtomicBool::new(self.is_distrusted());
        Self { is_damaged, is_distrusted, ..*self }
    }
}

impl TxnIndex {
    /// The index of a new segment. Its file is created with the first entry.
    pub fn new(base: i64) -> Self {
        Self {
            base,
            bytes: 0,
            dirty: false,
            exists: false,
            is_damaged: AtomicBool::new(false),
            is_distrusted: AtomicBool::new(false),
        }
    }

    /// An index with an existing file of this length.
    pub fn existing(base: i64, bytes: u64) -> Self {
        Self { bytes, exists: true, ..Self::new(base) }
    }

    /// Length of the file; `None`: there is none.
    pub fn stored_bytes(&self) -> Option<u64> {
        self.exists.then_some(self.bytes)
    }

    /// Whether the file has entries, all of them complete and readable.
    pub fn has_entries(&self) -> bool {
        self.bytes > 0
            && self.bytes.is_multiple_of(ENTRY_BYTES as u64)
            && !self.is_damaged.load(Ordering::Relaxed)
            && !self.is_distrusted()
    }

    pub fn count(&self) -> usize {
        self.bytes as usize / ENTRY_BYTES
    }

    /// Readers then take the aborted transactions from the batches.
    pub fn distrust(&self) {
        self.is_distrusted.store(true, Ordering::Relaxed);
    }

    pub fn is_distrusted(&self) -> bool {
        self.is_distrusted.load(Ordering::Relaxed)
    }

    fn open(&self, dir: &PartitionDir) -> io::Result<Arc<dyn File>> {
        Ok(dir.open(self.base, SUFFIX, OpenMode::Create)?.0)
    }

    pub fn append(&mut self, dir: &PartitionDir, txn: &AbortedTxn) -> io::Result<()> {
        let file = self.open(dir)?;
        // Also if the disk is full: the partial write that is cut off must not reappear after a crash.
        (self.dirty, self.exists) = (true, true);
        if let Err(error) = file.write_all_at(&[IoSlice::new(&txn.encode())], self.bytes) {
            if is_full(&error) {
                file.set_len(self.bytes)?;
            }
            return Err(error);
        }
        self.bytes += ENTRY_BYTES as u64;
        Ok(())
    }

    /// Reads all entries, in the order of the markers. A damaged file causes `InvalidData`.
    pub fn entries(&self, dir: &PartitionDir) -> io::Result<Vec<AbortedTxn>> {
        self.entries_with(dir, ReadMode::Blocking)
    }

    /// As [`TxnIndex::entries`], with a choice whether to wait for the disk.
    pub fn entries_with(&self, dir: &PartitionDir, mode: ReadMode<'_>) -> io::Result<Vec<AbortedTxn>> {
        if self.is_distrusted() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the transaction index contradicts the batches"));
        }
        if self.bytes == 0 {
            return Ok(Vec::new());
        }
        let entries = self.read(dir, mode);
        match &entries {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            entries => self.is_damaged.store(entries.is_err(), Ordering::Relaxed),
        }
        entries
    }

    fn read(&self, dir: &PartitionDir, mode: ReadMode<'_>) -> io::Result<Vec<AbortedTxn>> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the transaction index is corrupt");
        let (file, _) = dir.open(self.base, SUFFIX, OpenMode::Read)?;
        let len = file.len()?;
        if !(self.bytes..=FILE_BYTES_MAX).contains(&len) {
            return Err(invalid());
        }
        let mut bytes = vec![0; len as usize];
        mode.reader(&file, FileRole::Index).read_exact_at(&mut bytes, 0)?;
        bytes.chunks_exact(ENTRY_BYTES).map(|entry| AbortedTxn::decode(entry).ok_or_else(invalid)).collect()
    }

    pub fn truncate_to(&mut self, dir: &PartitionDir, offset: i64) -> io::Result<()> {
        let entries = if self.bytes == 0 { Vec::new() } else { self.read(dir, ReadMode::Blocking)? };
        let kept = entries.iter().take_while(|txn| txn.last_offset.0 < offset).count();
        self.set_bytes(dir, (kept * ENTRY_BYTES) as u64)
    }

    /// Removes all entries. An empty file has to be synced, too: a process that was killed may have emptied it without a
    /// sync, and the old content would reappear after a power failure.
    pub fn reset(&mut self, dir: &PartitionDir) -> io::Result<()> {
        self.mark_unsynced();
        self.set_bytes(dir, 0)
    }

    fn set_bytes(&mut self, dir: &PartitionDir, bytes: u64) -> io::Result<()> {
        assert!(bytes.is_multiple_of(ENTRY_BYTES as u64), "an index is cut between two entries");
        if bytes != self.bytes {
            self.open(dir)?.set_len(bytes)?;
            self.bytes = bytes;
            self.dirty = true;
        }
        Ok(())
    }

    pub fn mark_unsynced(&mut self) {
        self.dirty |= self.exists;
    }

    /// Call before the file is removed.
    pub fn forget_unsynced(&mut self) {
        self.dirty = false;
    }

    /// Whether [`TxnIndex::take_unsynced`] would return a file.
    pub fn is_unsynced(&self) -> bool {
        self.dirty
    }

    pub fn take_unsynced(&mut self, dir: &PartitionDir) -> Option<Unsynced> {
        std::mem::take(&mut self.dirty).then(|| Unsynced::new(dir.file(self.base, SUFFIX)))
    }
}
